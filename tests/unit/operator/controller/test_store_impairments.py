"""The controller with a store that works only in part, on virtual time. The brokers are Leases that respond to probes."""

import asyncio
import random
from unittest.mock import AsyncMock, Mock

import pytest
from tests.virtual.async_plugin import run_with
from tests.virtual.network import SimNetwork
from tests.virtual.store import Impairment, MemoryStore, StoreFaults, StorePath
from tests.virtual.store_server import StoreServer
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.membership.lease_keeper import LeaseKeeper
from strandline_cluster.model import (
    CLUSTER,
    PARTITION_SET,
    TOPIC,
    BrokerLease,
    BrokerPhase,
    PartitionSet,
    new_object,
)
from strandline_operator.controller.runtime import writer
from strandline_operator.controller.runtime.broker_probe import is_holder_responding
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller

BROKERS = (0, 1, 2)
CONTROLLER = "controller"


class Stage:
    """Three brokers and a controller, each with its own path to the store."""

    def __init__(self, loop):
        self.loop = loop
        self.server = StoreServer(random.Random(1), now_ms=lambda: 0, time=loop.time)
        links = SimNetwork(loop, random.Random(2)).links
        self.paths = {
            party: StorePath(loop, links, str(party), random.Random(3), StoreFaults())
            for party in (*BROKERS, CONTROLLER)
        }
        self.controller = Controller(
            MemoryStore(self.server, self.paths[CONTROLLER]),
            "demo",
            monotonic=loop.time,
            now_ms=lambda: round(loop.time() * 1000),
            hooks=Hooks(notify=Mock(), probe=self._probe),
            rng=random.Random(4),
            check_interval_s=1.0,
        )
        self.tasks = {}

    async def _probe(self, lease):
        if self.tasks[lease.broker_id].done():
            await asyncio.Event().wait()  # A lost node does not reject the connection.
        return True

    async def start(self, topics):
        self.server.create(CLUSTER, new_object(CLUSTER, "demo", {"replicas": 3}))
        spec = {"clusterRef": {"name": "demo"}, "partitions": 3, "replicas": 3}
        for number in range(topics):
            self.server.create(TOPIC, new_object(TOPIC, f"topic-{number}", spec))
        for broker_id in BROKERS:
            lease = BrokerLease(broker_id, "a", 1, {}, state=BrokerPhase.RUNNING, cluster="demo")
            store = MemoryStore(self.server, self.paths[broker_id])
            keeper = LeaseKeeper(
                store, lease, on_lost=Mock(), rng=random.Random(broker_id), now=lambda: str(self.loop.time())
            )
            await keeper.acquire()
            self.tasks[broker_id] = self.loop.create_task(keeper.run())
        self.tasks[CONTROLLER] = self.loop.create_task(self.controller.run())
        await asyncio.sleep(20)
        assert self.leaders() == {*BROKERS}

    def impair(self, how, *parties):
        for party in parties:
            self.paths[party].impairment = how

    def partitions(self):
        objects, _ = self.server.list_objects(PARTITION_SET)
        return [state for obj in objects for state in PartitionSet.from_object(obj).partitions]

    def leaders(self):
        return {state.leader for state in self.partitions()}

    def conditions(self):
        return {entry["type"]: entry for entry in self.server.get(CLUSTER, "demo")["status"]["conditions"]}


def on_stage(act, topics=1):
    async def main():
        stage = Stage(asyncio.get_running_loop())
        try:
            await stage.start(topics)
            await act(stage)
            assert stage.controller.fallbacks == 0
        finally:
            for task in stage.tasks.values():
                task.cancel()
            await asyncio.wait(stage.tasks.values())

    run_with_virtual_threads(main())


@pytest.mark.parametrize("dead", [{0}, {0, 1}])
@pytest.mark.parametrize("is_throttled", [False, True])
def test_dead_brokers_are_replaced_within_one_lease_duration(dead, is_throttled):
    async def act(stage):
        if is_throttled:
            stage.impair(Impairment.THROTTLED, *BROKERS)
            await asyncio.sleep(30)
        for broker_id in dead:
            stage.tasks[broker_id].cancel()
        await asyncio.sleep(10.1)
        assert stage.leaders() == {*BROKERS} - dead
        await asyncio.sleep(30)
        assert ("LeasesOverdue" in stage.conditions()) == is_throttled

    on_stage(act)


def test_a_disconnected_broker_is_replaced_and_named():
    async def act(stage):
        stage.impair(Impairment.UNREACHABLE, 0)
        await asyncio.sleep(11)
        assert stage.leaders() == {1, 2}
        ready = stage.conditions()["Ready"]
        assert (ready["status"], ready["reason"]) == ("False", "ApiServerUnreachable")
        stage.tasks[0].cancel()
        await asyncio.sleep(10)
        assert "ApiServerUnreachable" not in stage.conditions()

    on_stage(act)


def test_a_move_waits_until_the_brokers_have_renewed_for_a_while():
    async def act(stage):
        before = stage.partitions()
        stage.impair(Impairment.THROTTLED, *BROKERS)
        await asyncio.sleep(10)
        uid = stage.server.get(TOPIC, "topic-0")["metadata"]["uid"]
        stage.server.patch_if(
            TOPIC, "topic-0", uid, [], [{"op": "add", "path": "/spec/replicas", "value": 2}], None
        )
        await asyncio.sleep(60)
        stage.impair(None, 0, 1)
        await asyncio.sleep(15)
        stage.impair(None, 2)
        assert stage.partitions() == before
        await asyncio.sleep(20)
        assert "LeasesOverdue" not in stage.conditions()
        assert any(len(state.replicas) == 2 for state in stage.partitions())

    on_stage(act)


@pytest.mark.parametrize(("outage_s", "healed", "leaders"), [(13, [0], {0, 1, 2}), (25, [], {1, 2})])
def test_an_election_that_cannot_be_written_gives_a_responding_broker_one_more_duration(
    outage_s, healed, leaders
):
    async def act(stage):
        stage.impair(Impairment.READ_ONLY, 0, CONTROLLER)
        await asyncio.sleep(outage_s)
        assert set(stage.controller.live()) == leaders
        stage.impair(None, CONTROLLER, *healed)
        await asyncio.sleep(10)
        assert stage.leaders() == leaders

    on_stage(act)


def test_the_status_reports_slow_writes_while_elections_continue(monkeypatch):
    monkeypatch.setattr(writer, "WRITE_CONCURRENCY", 1)
    monkeypatch.setattr(writer, "SLOW_ELECTION_CONCURRENCY", 1)

    async def act(stage):
        stage.impair(Impairment.SLOW, CONTROLLER)
        stage.tasks[0].cancel()
        await asyncio.sleep(40)
        assert 0 in stage.leaders()
        assert {"ApiServerSlow", "PartitionsOffline"} <= stage.conditions().keys()
        stage.impair(None, CONTROLLER)
        await asyncio.sleep(40)
        assert stage.leaders() == {1, 2}
        assert "ApiServerSlow" not in stage.conditions()

    on_stage(act, topics=15)


@pytest.mark.parametrize(
    ("responses", "expected"),
    [
        pytest.param([{"broker": 1, "incarnation": "a"}], True, id="the holder"),
        pytest.param([{"broker": 1, "incarnation": "b"}], False, id="a restarted broker"),
        pytest.param([ValueError("status 404")], False, id="another program"),
        pytest.param([ConnectionError()], False, id="no response"),
    ],
)
@run_with(run_with_virtual_threads)
async def test_a_probe_recognizes_the_holder_of_a_lease(responses, expected):
    assert (
        await is_holder_responding(AsyncMock(side_effect=responses), BrokerLease(1, "a", 1, {})) == expected
    )
