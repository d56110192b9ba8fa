"""A broker of a large cluster lists the PartitionSets only if the probe cannot confirm its watch."""

import asyncio
import contextlib
import random
from collections import defaultdict
from dataclasses import replace
from uuid import UUID

import pytest
from tests.harness.brokers.in_process import now
from tests.harness.cluster.support import partition, partition_set
from tests.virtual.loop import VirtualLoop
from tests.virtual.store import MemoryStore
from tests.virtual.store_server import StoreServer
from tests.virtual.virtual_run import run_with_processes

from strandline_broker.server.registration import wait_for_cluster_state
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    LEASE,
    PARTITION_SET,
    BrokerLease,
    BrokerPhase,
    new_object,
)
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.stores.patches import swap_annotation
from strandline_cluster.stores.store import Gone, Unavailable
from strandline_cluster.views.cache import LARGE_SLICE_COUNT
from strandline_cluster.views.view import ClusterView
from strandline_cluster.views.watch_probe import ANNOTATION_WATCH_PROBE
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.runtime.probe_writer import write_probes
from strandline_operator.controller.world import ANNOTATION_PAUSED

MINUTE = 60


class BrokerStore(MemoryStore):
    """Records the times of lists. Its watches can lag, or drop events and end when idle, as a hung one does."""

    def __init__(self, server):
        super().__init__(server)
        self.lists = defaultdict(list)
        self.is_stalled = False
        self.lag_s = self.list_s = 0.0

    async def list(self, kind, label=None):
        self.lists[kind].append(now())
        listed = await super().list(kind, label)
        await asyncio.sleep(self.list_s if kind == PARTITION_SET else 0)
        return listed

    async def watch(self, kind, version):
        if self.is_stalled:
            await asyncio.sleep(75)
            return
        async with contextlib.aclosing(super().watch(kind, version)) as events:
            async for event in events:
                await asyncio.sleep(self.lag_s)
                if not self.is_stalled:
                    yield event


class Fleet:
    def __init__(self):
        self.server = StoreServer(random.Random(0), now_ms=self.now_ms, time=now)
        self.store = MemoryStore(self.server)
        self.tasks = []

    def now_ms(self):
        return int(now() * 1000)

    async def fill(self, slices, annotations=None):
        await self.store.create(CLUSTER, new_object(CLUSTER, "dev", {"replicas": 3}, annotations=annotations))
        for number in range(slices):
            await self.create(f"t{number}" if number else CONSUMER_OFFSETS, number)

    async def create(self, name, number=1000):
        part = partition_set(partition(1, 2), name=name, topic_id=UUID(int=number + 1))
        return await self.store.create(PARTITION_SET, part.to_object())

    def start(self, coroutine):
        self.tasks.append(asyncio.create_task(coroutine))
        return self.tasks[-1]

    async def broker(self, broker_id=0):
        store = BrokerStore(self.server)
        view = ClusterView(store, "dev", rng=random.Random(broker_id), broker_id=broker_id)
        self.start(view.run())
        await view.wait_fresh()
        return view, store

    def operator(self):
        view = ClusterView(self.store, "dev", rng=random.Random(0))
        self.start(view.run())
        return self.start(write_probes(self.store, view, self.now_ms))


def run(scenario, slices=LARGE_SLICE_COUNT, annotations=None):
    async def main(_):
        fleet = Fleet()
        await fleet.fill(slices, annotations)
        try:
            await scenario(fleet)
        finally:
            for task in fleet.tasks:
                task.cancel()
            await asyncio.gather(*fleet.tasks, return_exceptions=True)

    run_with_processes(main, VirtualLoop())


def test_the_controller_saves_brokers_their_lists_of_partition_sets_and_no_others():
    async def scenario(fleet):
        controller = Controller(
            fleet.store,
            "dev",
            monotonic=now,
            now_ms=fleet.now_ms,
            hooks=Hooks(notify=lambda _: None),
            rng=random.Random(0),
        )
        fleet.start(controller.run())
        view, store = await fleet.broker()
        await asyncio.sleep(MINUTE)
        version = view.version
        await asyncio.sleep(12 * MINUTE)
        assert len(store.lists[PARTITION_SET]) == 1
        assert len(store.lists[ACCESS_RULES]) >= 3
        assert view.version == version, "a probe causes no write to the broker's disk"
        assert await view.refresh(PARTITION_SET)
        assert len(store.lists[PARTITION_SET]) == 2

    run(scenario)


def test_a_confirmed_watch_is_still_checked_by_a_list_eventually(monkeypatch):
    monkeypatch.setattr("strandline_cluster.views.view._MAX_POSTPONED_INTERVALS", 4)

    async def scenario(fleet):
        fleet.operator()
        _, store = await fleet.broker()
        await asyncio.sleep(25 * MINUTE)
        first, second = store.lists[PARTITION_SET]
        assert second - first > 15 * MINUTE

    run(scenario)


def test_the_probe_notices_a_stalled_watch_before_a_list_is_due():
    async def scenario(fleet):
        fleet.operator()
        view, store = await fleet.broker()
        await asyncio.sleep(10 * MINUTE)
        store.is_stalled = True
        await fleet.create("new")
        await view.wait_until(lambda view: "new" in view.topics, 3 * MINUTE)
        assert len(store.lists[PARTITION_SET]) == 2

    run(scenario)


def test_a_lagging_watch_causes_no_list():
    async def scenario(fleet):
        fleet.operator()
        _, store = await fleet.broker()
        store.lag_s = 30
        await asyncio.sleep(20 * MINUTE)
        assert len(store.lists[PARTITION_SET]) == 1

    run(scenario)


def test_a_watch_that_stalls_when_the_operator_stops_probing_is_replaced_in_time():
    async def scenario(fleet):
        probes = fleet.operator()
        view, store = await fleet.broker()
        await asyncio.sleep(10 * MINUTE)
        probes.cancel()  # as after a rollback to an older operator
        store.is_stalled = True
        await fleet.create("new")
        await view.wait_until(lambda view: "new" in view.topics, 6 * MINUTE)

    run(scenario)


@pytest.mark.parametrize(
    ("slices", "annotations"),
    [(LARGE_SLICE_COUNT - 1, None), (LARGE_SLICE_COUNT, {ANNOTATION_PAUSED: "true"})],
    ids=["small", "paused"],
)
def test_without_probes_brokers_list_periodically(slices, annotations):
    async def scenario(fleet):
        fleet.operator()
        view, store = await fleet.broker()
        probed = view.topics[CONSUMER_OFFSETS]
        await asyncio.sleep(13 * MINUTE)
        assert view.topics[CONSUMER_OFFSETS] is probed
        assert len(store.lists[PARTITION_SET]) >= 3

    run(scenario, slices, annotations)


def test_a_hung_watch_that_ends_when_idle_does_not_put_off_the_list():
    async def scenario(fleet):
        _, store = await fleet.broker()
        store.is_stalled = True
        store.end_watches()
        await asyncio.sleep(6.1 * MINUTE)
        assert len(store.lists[ACCESS_RULES]) == len(store.lists[PARTITION_SET]) == 2

    run(scenario, slices=1)


@pytest.mark.parametrize("error", [Gone("compacted"), Unavailable("restarted")])
def test_brokers_spread_their_lists_when_all_watches_fail(error, monkeypatch):
    monkeypatch.setattr("strandline_cluster.views.view._SPREAD_S_PER_SLICE", 0.025)

    async def scenario(fleet):
        lease = BrokerLease(0, "start", 1, {}, cluster="dev")
        for broker_id in range(4):
            await fleet.store.create(LEASE, replace(lease, broker_id=broker_id).to_object())
        stores = [(await fleet.broker(broker_id))[1] for broker_id in range(4)]
        await asyncio.sleep(1)
        for store in stores:
            store.end_watches(error)
        await asyncio.sleep(10)
        spreads = {}
        for kind in (LEASE, PARTITION_SET):
            times = [store.lists[kind][1] for store in stores]
            spreads[kind] = max(times) - min(times)
        assert spreads[LEASE] < 0.5 < spreads[PARTITION_SET]

    run(scenario)


def test_changes_arrive_during_a_slow_list_and_the_list_does_not_undo_them():
    async def scenario(fleet):
        doomed = (await fleet.create("doomed", 2000))["metadata"]
        view, store = await fleet.broker()
        store.is_stalled = True
        await fleet.create("missed", 2001)
        await asyncio.sleep(1)
        store.is_stalled = False
        await fleet.create("seen", 2002)
        await view.wait_until(lambda view: "seen" in view.topics, 1)
        store.list_s = 15
        refreshing = fleet.start(view.refresh(PARTITION_SET))
        await asyncio.sleep(1)
        await fleet.create("new")
        await fleet.store.delete_if(PARTITION_SET, doomed["name"], uid=doomed["uid"])
        await view.wait_until(lambda view: "new" in view.topics and "doomed" not in view.topics, 1)
        changes = []
        view.on_change(changes.append)
        assert await refreshing
        await asyncio.sleep(1)
        assert [(change.old, change.new.topic_name) for change in changes] == [(None, "missed")]

    run(scenario)


async def waiting_broker(fleet, error):
    """Return a broker that shares partitions with broker 2 but not with 3, and whose turn to list is far away."""
    lease = BrokerLease(0, "start", 1, {}, cluster="dev", state=BrokerPhase.RUNNING)
    renewals = {}

    async def renew(obj):
        while True:
            await asyncio.sleep(2)
            renewed = {"op": "add", "path": "/spec/renewTime", "value": str(now())}
            metadata = obj["metadata"]
            await fleet.store.patch_if(
                LEASE, metadata["name"], uid=metadata["uid"], tests=[], operations=[renewed]
            )

    for broker_id in (1, 2, 3):
        obj = await fleet.store.create(LEASE, replace(lease, broker_id=broker_id).to_object())
        renewals[broker_id] = fleet.start(renew(obj))
    view, store = await fleet.broker(1)
    await asyncio.sleep(1)
    store.end_watches(error)
    await asyncio.sleep(1)
    return view, store, renewals


@pytest.fixture
def long_turns(monkeypatch):
    monkeypatch.setattr("strandline_cluster.views.view._SPREAD_S_PER_SLICE", 1e3)
    monkeypatch.setattr("strandline_cluster.views.view._MAX_SPREAD_S", 1e5)


@pytest.mark.usefixtures("long_turns")
def test_a_broker_resumes_its_failed_watch_while_it_waits_for_its_turn():
    async def scenario(fleet):
        view, store, _ = await waiting_broker(fleet, Unavailable("overloaded"))
        await fleet.create("new")
        await view.wait_until(lambda view: "new" in view.topics, 1)
        assert len(store.lists[PARTITION_SET]) == 1
        assert view.fresh_since is None
        assert view.store_responds, "a stopping broker still hands over"

    run(scenario)


@pytest.mark.usefixtures("long_turns")
def test_a_broker_without_a_watch_lists_as_soon_as_a_peer_fails():
    async def scenario(fleet):
        _, store, renewals = await waiting_broker(fleet, Gone("compacted"))
        renewals[3].cancel()
        await asyncio.sleep(20)
        assert len(store.lists[PARTITION_SET]) == 1
        renewals[2].cancel()
        await asyncio.sleep(13)
        assert len(store.lists[PARTITION_SET]) == 2

    run(scenario)


def test_a_starting_broker_waits_for_a_long_list_instead_of_serving_its_saved_state():
    async def scenario(fleet):
        saved = (await fleet.broker())[0].to_bytes()
        store = BrokerStore(fleet.server)
        store.list_s = 3
        view = ClusterView(store, "dev", rng=random.Random(0), broker_id=0)
        view.from_bytes(saved)
        fleet.start(view.run())
        await wait_for_cluster_state(view, has_saved_state=True)
        assert view.fresh_since is not None

    run(scenario)


def test_brokers_catch_up_without_lists_and_share_a_write():
    async def scenario(fleet):
        brokers = [await fleet.broker(broker_id) for broker_id in range(5)]
        brokers[0][1].lag_s = 2
        writes = []
        brokers[1][0].on_change(lambda change: writes.append(change.substantial))
        await fleet.create("new")
        assert all(await asyncio.gather(*(view.probe.catch_up() for view, _ in brokers)))
        assert all("new" in view.topics and len(store.lists[PARTITION_SET]) == 1 for view, store in brokers)
        assert writes == [True, False]

    run(scenario)


def test_neither_an_earlier_probe_nor_a_stalled_watch_counts_as_catching_up():
    async def scenario(fleet):
        view, store = await fleet.broker()
        store.lag_s = 2
        probed = await fleet.store.get(PARTITION_SET, view.probed_slice.name)
        await swap_annotation(fleet.store, PARTITION_SET, probed, ANNOTATION_WATCH_PROBE, "earlier")
        await fleet.create("new")
        assert await view.probe.catch_up()
        assert "new" in view.topics
        store.is_stalled = True
        assert not await view.probe.catch_up()

    run(scenario)
