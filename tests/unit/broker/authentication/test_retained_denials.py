"""A broker enforces a deleted User's Deny rules for as long as it accepts the password."""

import asyncio

import pytest
from tests.harness.security.access_control import AccessWorld, Rule, Spec

from strandline_broker.authentication import sasl
from strandline_cluster.access.user_credentials import read_credentials
from strandline_cluster.stores.store import Unavailable


@pytest.fixture
def world():
    """All users except alice may read `orders`."""
    world = AccessWorld()
    world.set_client_rules([("*", Rule("orders"))])
    world.apply("a", Spec("alice", (Rule("orders", allow=False),)))
    world.converge()
    yield world
    world.close()


async def read_slowly(store, cluster):
    data = await read_credentials(store, cluster)
    await asyncio.sleep(0.4)
    return data


async def fail_to_read(_store, _cluster):
    raise Unavailable("too many requests")


@pytest.mark.parametrize("read", [read_slowly, fail_to_read])
def test_deny_rules_outlast_the_password(world, monkeypatch, read):
    monkeypatch.setattr(sasl, "read_credentials", read)
    world.apply("b", Spec("bob"))  # The broker begins a read that still finds alice.
    world.run(0.2)
    world.delete("a")
    world.run(0.5)
    assert not world.stored_rules("a")
    assert world.password_holder("alice")
    assert not world.allows("alice", "Read", "orders")
    monkeypatch.setattr(sasl, "read_credentials", read_credentials)
    world.run(3.0)
    assert not world.password_holder("alice")
    assert world.allows("alice", "Read", "orders")


def test_a_deny_rule_that_is_removed_from_a_user_ends_at_once(world):
    world.apply("a", Spec("alice"))
    world.run(0.5)
    assert world.allows("alice", "Read", "orders")
