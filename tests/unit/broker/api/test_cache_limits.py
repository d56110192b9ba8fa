"""A client cannot make a broker keep the names that the client makes up."""

import asyncio
import random
import tracemalloc
from types import SimpleNamespace

import pytest
from tests.harness.replica.managers import manager_of, view_of
from tests.virtual.async_plugin import run_with
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api.authorization import DESCRIBE_GROUP, WRITE_TOPIC, Access
from strandline_broker.api.fetch_sessions import FetchSessionCache
from strandline_broker.api.held_requests import HeldRequests
from strandline_broker.log.manager import LogManager
from strandline_cluster.model import ACCESS_RULES, CLUSTER, new_object
from strandline_cluster.views.view import ClusterView
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.primitives import encode_compact_string, encode_string

LIMIT_BYTES = 100_000
PARTITION = (0, -1, 0, -1, -1, 1 << 20)


class Client:
    principal, peer, listener, permissions = (
        "User:stranger",
        ("10.0.0.1", 1),
        SimpleNamespace(internal=False),
        None,
    )


def retained_bytes(use, length, count):
    """Return the memory that stays allocated after `use` was called with `count` different names."""
    tracemalloc.start()
    try:
        for number in range(count):
            use(str(number).ljust(length, "x"))
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("length", "count"), [(32_000, 50), (240, 1_000)])
@pytest.mark.parametrize("allow_everyone", [False, True])
def test_the_authorizer_does_not_cache_invalid_names(allow_everyone, length, count):
    view = ClusterView(None, "demo")
    spec = {"authorization": {"type": "simple", "allowEveryoneIfNoAclFound": allow_everyone}}
    view.replace(CLUSTER, [new_object(CLUSTER, "demo", spec)])
    view.replace(ACCESS_RULES, [])
    access, client = Access(view, None, lambda: 0.0), Client()

    def use(name):
        assert access.may(client, DESCRIBE_GROUP, name) is allow_everyone
        assert bool(access.denied_topics(client, WRITE_TOPIC, [name])) is not allow_everyone

    assert retained_bytes(use, length, count) < LIMIT_BYTES


@pytest.mark.parametrize("encode", [encode_string, encode_compact_string])
def test_long_names_in_responses_are_not_cached(encode):
    assert retained_bytes(encode, 32_000, 50) < LIMIT_BYTES


def test_a_fetch_session_keeps_no_name_that_is_too_long_for_a_topic():
    def fetch(name, session_id=0, epoch=0):
        request = SimpleNamespace(
            session_id=session_id, session_epoch=epoch, topics=[(name, [PARTITION])], forgotten=[]
        )
        return sessions.open(request, 12, 0.0)

    sessions = FetchSessionCache(random.Random(1))
    session, targets = fetch("x" * 250)
    assert (session, len(targets)) == (None, 1)
    session, _ = fetch("x" * 249)
    with pytest.raises(KafkaError) as raised:
        fetch("x" * 250, session.id, 1)
    assert (raised.value.code, len(sessions)) == (ErrorCode.FETCH_SESSION_ID_NOT_FOUND, 0)


@run_with(run_with_virtual_threads)
async def test_no_request_waits_for_a_name_that_is_too_long_for_a_topic():
    manager = manager_of(LogManager(SimDisk(), ManualClock()), view_of())
    held = HeldRequests(manager, asyncio.get_running_loop())
    assert not held.hold(Client(), 1, [("x" * 250, 0)], 5.0)
    assert held.hold(Client(), 1, [("x" * 249, 0)], 5.0)
