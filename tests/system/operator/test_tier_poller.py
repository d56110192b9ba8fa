"""The operator polls brokers over HTTP. A missing or invalid response from one broker does not affect the others."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest
from aiohttp import web
from tests.harness.cluster.support import partition_set
from tests.harness.net.idle_clock import run_on_idle_clock
from tests.virtual.async_plugin import run_with

from strandline_cluster.model import (
    BrokerIdentity,
    BrokerLease,
    Endpoint,
    PartitionState,
    ReplicaRef,
    http_endpoint,
)
from strandline_operator.controller.brokers.load_history import Measurements
from strandline_operator.controller.runtime import broker_http
from strandline_operator.controller.runtime.tier_poller import TierPoller
from strandline_operator.controller.status.topic_sizes import TopicBytes, TopicProblems, TopicSizes
from strandline_operator.controller.world import TopicSets, group_sets

pytestmark = run_with(run_on_idle_clock)


Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def lease(broker_id: int, http: Endpoint | None) -> BrokerLease:
    listeners = {"PLAINTEXT": Endpoint("public", 9092), "INTERNAL": Endpoint("pod-0.brokers", 9093)}
    return BrokerLease(broker_id, "i", 1, listeners, http=http)


@pytest.mark.parametrize(
    ("http", "reached"),
    [
        (None, None),
        (Endpoint("127.0.0.1", 80), Endpoint("127.0.0.1", 80)),
        (Endpoint("host", 80), Endpoint("host", 80)),
        (Endpoint("0.0.0.0", 80), Endpoint("pod-0.brokers", 80)),
        (Endpoint("::", 80), Endpoint("pod-0.brokers", 80)),
    ],
)
def test_the_http_endpoint_comes_from_the_lease(http: Endpoint | None, reached: Endpoint | None) -> None:
    assert http_endpoint(lease(0, http), "INTERNAL") == reached


@contextlib.asynccontextmanager
async def serving(handler: Handler) -> AsyncIterator[Endpoint]:
    app = web.Application()
    app.router.add_get("/v1/tiers", handler)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    host, port = runner.addresses[0][:2]
    try:
        yield Endpoint(str(host), int(port))
    finally:
        await runner.cleanup()


class Brokers:
    """A controller that knows some brokers, of which the first leads as many partitions as there are brokers."""

    def __init__(self, *leaders: int) -> None:
        states = [
            PartitionState(replicas=(n,), isr=(ReplicaRef(n, 1),), leader=n, partition_epoch=1)
            for n in leaders
        ]
        self.part = partition_set(*states)
        self.view = SimpleNamespace(
            cluster=SimpleNamespace(
                spec={"tiering": {"bucket": "b"}}, config={}, replicas=3, drained=frozenset()
            ),
            state=None,
            leases={},
            rebalances=list,
        )
        self.reports = self
        self.figures: list[TopicSizes] = []
        self.poller = TierPoller(
            cast("Any", self),
            broker_http.BrokerHttp(lambda lease: http_endpoint(lease, "INTERNAL"), 0.3).fetch,
            rng=random.Random(1),
        )

    def holds(self, broker_id: int) -> bool:
        return broker_id < 8

    def live(self) -> dict[int, Any]:
        return {n: BrokerIdentity(n, 1, "run") for n in self.view.leases if self.holds(n)}

    def topics(self) -> tuple[TopicSets, ...]:
        return group_sets([self.part], {})

    def set_sizes(self, figures: TopicSizes, problems: TopicProblems, room: dict[int, int]) -> None:
        assert not problems
        self.room = room
        self.figures.append(figures)

    def set_measurements(self, measurements: Measurements) -> None:
        assert measurements == Measurements(), "these brokers report no load"

    def answer(self, stored: int, unprotected: int) -> Handler:
        async def handler(_: web.Request) -> web.Response:
            topic = {
                "topicId": str(self.part.topic_id),
                "partitions": 1,
                "sizeBytes": stored + unprotected,
                "storedBytes": stored,
                "unprotectedBytes": unprotected,
            }
            return web.json_response({"broker": 0, "topics": [topic], "copyRoomBytes": 10 * stored})

        return handler

    async def untiered(self, _: web.Request) -> web.Response:
        topic = {"topicId": str(self.part.topic_id), "partitions": 1, "sizeBytes": 1000}
        return web.json_response({"broker": 0, "topics": [], "untiered": [topic]})

    async def look(self) -> TopicBytes | None:
        await self.poller.poll()
        return self.figures[-1].get(self.part.topic_id)


async def hang(_: web.Request) -> web.Response:
    await asyncio.sleep(60)
    return web.Response()


async def refuse(_: web.Request) -> web.Response:
    return web.Response(status=404)


async def redirect(_: web.Request) -> web.Response:
    raise web.HTTPFound("/elsewhere")


async def garbage(_: web.Request) -> web.Response:
    return web.Response(body=b"<html>")


async def flood(_: web.Request) -> web.Response:
    return web.Response(body=bytes(3000))


async def test_the_sizes_of_two_brokers_are_summed() -> None:
    three = Brokers(0, 1)
    async with serving(three.answer(100, 10)) as one, serving(three.answer(50, 5)) as other:
        three.view.leases = {0: lease(0, one), 1: lease(1, other), 9: lease(9, one), 3: lease(3, None)}
        assert await three.look() == TopicBytes(165, 15, 150)
        assert three.room == {0: 1000, 1: 500}
        three.view.cluster = None
        assert await three.look() is None


def test_plans_get_the_room_that_includes_uploaded_segments() -> None:
    async def with_uploaded_segments(_: web.Request) -> web.Response:
        return web.json_response({"broker": 0, "topics": [], "roomBytes": 10, "copyRoomBytes": 700})

    async def scenario() -> None:
        one = Brokers(0)
        async with serving(with_uploaded_segments) as endpoint:
            one.view.leases = {0: lease(0, endpoint)}
            await one.look()
            assert one.room == {0: 700}

    run_on_idle_clock(scenario())


async def test_a_topic_without_a_bucket_has_a_size() -> None:
    one = Brokers(0)
    one.view.cluster.spec.clear()
    async with serving(one.untiered) as endpoint:
        one.view.leases = {0: lease(0, endpoint)}
        assert await one.look() == TopicBytes(1000)


@pytest.mark.parametrize("handler", [hang, refuse, redirect, garbage, flood])
def test_an_unresponsive_broker_keeps_its_last_known_sizes(
    handler: Handler, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(broker_http, "MAX_RESPONSE_BYTES", 2000)

    async def scenario() -> None:
        three = Brokers(0, 1)
        async with serving(three.answer(100, 10)) as one, serving(handler) as broken:
            three.view.leases = {0: lease(0, one), 1: lease(1, one)}
            assert await three.look() == TopicBytes(220, 20, 200)
            three.view.leases[1] = lease(1, broken)
            assert await three.look() == TopicBytes(220, 20, 200)
        assert await three.look() == TopicBytes(220, 20, 200), "nobody is there"

    run_on_idle_clock(scenario())
