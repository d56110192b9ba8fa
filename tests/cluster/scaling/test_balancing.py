"""`spec.rebalance: Continuous` with real brokers, their load reports, the poller and the controller."""

import asyncio
import contextlib
import random
from collections import Counter, defaultdict

import pytest
from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.load_polls import ModelledLoad
from tests.harness.brokers.raw_client import PRODUCE_V, batch, produce, row
from tests.harness.brokers.trio import TOPIC, patch_spec, states, trio

from strandline_broker.monitoring import load_report
from strandline_cluster.model import CLUSTER, REBALANCE, new_object
from strandline_cluster.settings.cluster_settings import LEADER_IMBALANCE_CHECK_INTERVAL, LOAD_WINDOW
from strandline_operator.controller.runtime.tier_poller import TierPoller
from strandline_protocol.apis import ApiKey

WINDOW_S = 10
WRITES_PER_S = 1


@pytest.fixture(autouse=True)
def slow_brokers(monkeypatch):
    """A write per second costs a leader 15 %, and each of its two followers 5 %."""
    monkeypatch.setattr(load_report, "_TRANSFER_S", 0.05)


class Site:
    """Three brokers with a topic of nine partitions, and a producer for each `busy` partition."""

    def __init__(self, three):
        self.three = three
        self.load = ModelledLoad(slowdown=1)
        self.busy = {}
        """The writes per second of each partition."""
        self.acknowledged = defaultdict(list)

    async def fetch(self, lease, _path):
        return self.load.tiers_of(self.three.brokers[lease.broker_id])

    async def write(self, index):
        clients = {}
        while True:
            await asyncio.sleep(1 / self.busy.get(index, 1))
            if index not in self.busy or (leader := self.three.leader(index)) is None:
                continue
            if leader not in clients:
                clients[leader] = await self.three.made.connect(leader)
            value = f"{index} at {now()}".encode()
            response = await clients[leader].ask(
                ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {index: batch(value)}, acks=-1)
            )
            if not row(response).error_code:
                self.acknowledged[index].append(value)

    def led_by(self, broker_id):
        return [index for index, state in enumerate(states(self.three)) if state.leader == broker_id]

    def rebalances(self):
        return sorted(self.three.made.controller.view.rebalances(), key=lambda rebalance: rebalance.name)

    def condition(self, kind):
        conditions = self.three.made.controller.view.cluster.status["conditions"]
        return next((condition for condition in conditions if condition["type"] == kind), None)

    async def preview(self):
        spec = {"clusterRef": {"name": "test"}, "mode": "DryRun"}
        await self.three.made.store.create(REBALANCE, new_object(REBALANCE, "view", spec))
        await until(
            lambda: any(found.name == "view" and found.plan is not None for found in self.rebalances())
        )
        return self.rebalances()[-1].status


@contextlib.asynccontextmanager
async def site(directory, mode="Continuous"):
    async with trio(directory, rebalance=True) as three:
        store = three.made.store
        config = (await store.get(CLUSTER, "test"))["spec"]["config"]
        config |= {LOAD_WINDOW: str(WINDOW_S), LEADER_IMBALANCE_CHECK_INTERVAL: "1"}
        await patch_spec(store, CLUSTER, "test", "config", config)
        await patch_spec(store, CLUSTER, "test", "rebalance", mode)
        await three.made.create_topic(TOPIC, 9, {"retention.ms": "-1"}, replicas=3)
        for index in range(9):
            await three.in_sync(3, index)
        made = Site(three)
        poller = TierPoller(three.made.controller, made.fetch, interval_s=2, rng=random.Random(1))
        tasks = [asyncio.create_task(work) for work in (poller.run(), *map(made.write, range(9)))]
        try:
            yield made
        finally:
            for task in tasks:
                task.cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)
            assert all(isinstance(result, asyncio.CancelledError) for result in results), results


async def test_hot_leaders_on_one_broker_spread_by_themselves(tmp_path):
    async with site(tmp_path) as demo:
        demo.busy = dict.fromkeys(demo.led_by(0), 2)
        assert len(demo.busy) == 3
        await asyncio.sleep(WINDOW_S - 1)
        assert demo.load.latest[0] > 0.7 > 0.4 > demo.load.latest[1]
        assert demo.rebalances() == [], "the overload has not lasted for a window"

        await asyncio.sleep(WINDOW_S / 2)
        await until(lambda: any(rebalance.ended for rebalance in demo.rebalances()))
        (rebalance,) = demo.rebalances()
        assert rebalance.is_for_overload
        assert (rebalance.status["phase"], rebalance.status["toCopy"]) == ("Done", "0 B")
        before, after = ([broker[key] for broker in rebalance.status["load"]] for key in ("before", "after"))
        assert max(before) - min(before) > 40 > 10 > max(after) - min(after)

        await asyncio.sleep(WINDOW_S)
        assert Counter(states(demo.three)[index].leader for index in demo.busy) == {0: 1, 1: 1, 2: 1}
        second = await demo.preview()
        assert second["plan"] == []
        assert all(40 < broker["before"] < 60 for broker in second["load"])
        for index in demo.busy:
            values = list(demo.acknowledged[index])
            assert len(values) > 40
            assert set(values) <= set(await demo.three.read(demo.three.leader(index), index))


async def test_without_continuous_a_hot_partition_is_reported_and_load_moves_nothing(tmp_path):
    async with site(tmp_path, "Automatic") as demo:
        hot, *others = demo.led_by(0)
        demo.busy = {hot: 5} | dict.fromkeys(others, 0.5)
        await asyncio.sleep(1.5 * WINDOW_S)
        assert (
            f"partition {TOPIC}-{hot} uses over 60 % of a broker" in demo.condition("HotPartition")["message"]
        )
        assert (demo.condition("Ready")["status"], demo.condition("Reconciling")["status"]) == (
            "True",
            "False",
        )
        assert demo.three.made.controller.reports.measurements.overloaded == {0}
        assert demo.rebalances() == []
        assert (await demo.preview())["plan"] == []
        demo.busy = {}
        await until(lambda: demo.condition("HotPartition") is None)


async def test_a_restart_starts_the_window_again(tmp_path):
    async with site(tmp_path) as demo:
        demo.busy = dict.fromkeys(demo.led_by(0), 2)
        await asyncio.sleep(WINDOW_S - 2)
        stopped = demo.three.brokers[2]
        await stopped.stop()
        await demo.three.start(2)
        await asyncio.sleep(WINDOW_S - 1)
        assert demo.rebalances() == []
        await until(demo.rebalances)


async def test_an_autoscaler_that_flaps_loses_nothing_and_cannot_go_below_the_replication_factor(tmp_path):
    async with site(tmp_path) as demo:
        view = demo.three.made.controller.view

        async def scale(replicas, seconds):
            await patch_spec(demo.three.made.store, CLUSTER, "test", "replicas", replicas)
            await asyncio.sleep(seconds)

        def on_new_broker():
            return sum(3 in state.replicas for state in states(demo.three))

        demo.busy = dict.fromkeys(range(9), 0.25)
        await scale(2, 2)
        assert (
            "topic t has 3 replicas, but only 2 brokers remain"
            in demo.condition("ScaleDownRefused")["message"]
        )
        await scale(4, 0)
        await demo.three.start(3)
        await asyncio.sleep(8)
        for replicas in (3, 4, 2, 4, 3):
            assert on_new_broker(), "the change interrupts a Rebalance"
            await scale(replicas, 0.5)
            assert not any(entry.removing for entry in view.state.leaving.values())
        await scale(4, 20)
        await until(lambda: view.state.spread_over == {0, 1, 2, 3})
        assert all(rebalance.ended for rebalance in demo.rebalances())
        assert (view.state.leaving, demo.condition("ScaleDownRefused")) == ({}, None)
        assert on_new_broker()
        for index in demo.busy:
            await demo.three.in_sync(3, index)
            values = set(demo.acknowledged[index])
            assert set() < values <= set(await demo.three.read(demo.three.leader(index), index))
