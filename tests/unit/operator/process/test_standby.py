"""A whole operator takes over from one that is lost, on virtual time. The test plays the brokers and the lost operator."""

import asyncio
import contextlib
import random
import time
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from tests.harness.open_cluster import opened
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.membership.lease_keeper import LeaseKeeper
from strandline_cluster.model import (
    API_VERSION,
    CLUSTER,
    PARTITION_SET,
    TOPIC,
    BrokerLease,
    BrokerPhase,
    PartitionSet,
    new_object,
)
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import Unavailable
from strandline_operator.controller.runtime import broker_probe
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.settings import OperatorSettings
from strandline_operator.process import application, standby
from strandline_operator.process.application import Application
from strandline_operator.process.lock import DURATION_S, OperatorLock, Waiter

pytestmark = run_with(run_with_virtual_threads)


CLUSTER_PATH = f"/apis/{API_VERSION}/namespaces/shop/clusters/demo"
CLUSTER_LABELS = {"cluster_namespace": "shop", "cluster_name": "demo"}
BROKER_LEASE_S = 10.0
BROKER_RENEWAL_S = 3.0


def now():
    return asyncio.get_running_loop().time()


class Store(SqliteStore):
    """Lists and patches hang while `running` is clear, and fail while `available` is false."""

    def __init__(self):
        super().__init__(":memory:")
        self.running = asyncio.Event()
        self.running.set()
        self.available = True

    async def _admit(self):
        await self.running.wait()
        if not self.available:
            raise Unavailable("unavailable")

    async def list(self, *arguments):
        await self._admit()
        return await super().list(*arguments)

    async def patch_if(self, *arguments, **options):
        await self._admit()
        return await super().patch_if(*arguments, **options)


class Stage:
    """Three brokers that each lead one partition, an active operator, and `second`, the operator under test."""

    def __init__(self, monkeypatch):
        self.api, self.store = FakeApi(), Store()
        monkeypatch.setattr(application, "KubernetesApi", lambda *_: self.api)
        monkeypatch.setattr(application, "KubernetesStore", lambda *_: self.store)
        monkeypatch.setattr(application, "time", SimpleNamespace(monotonic=now, time_ns=time.time_ns))
        self.second = Application(Mock(), OperatorSettings(identity="second", namespace="shop"))
        self.deleted = asyncio.Event()
        self.tasks: dict[Any, asyncio.Task[None]] = {}

    async def start(self, controller_delay_s):
        await self.api.put(CLUSTER_PATH, {"metadata": {"namespace": "shop", "name": "demo"}})
        await self.store.create(CLUSTER, new_object(CLUSTER, "demo", opened({"replicas": 3})))
        spec = {"clusterRef": {"name": "demo"}, "partitions": 3, "replicas": 3}
        await self.store.create(TOPIC, new_object(TOPIC, "orders", spec))
        for broker_id in range(3):
            lease = BrokerLease(broker_id, "a", 5, {}, state=BrokerPhase.RUNNING, cluster="demo")
            keeper = LeaseKeeper(
                self.store, lease, on_lost=Mock(), rng=random.Random(broker_id), now=lambda: str(now())
            )
            await keeper.acquire()
            self.tasks[broker_id] = asyncio.create_task(keeper.run())
        lock = OperatorLock(KubernetesClient(self.api), "default", "first", now)
        await lock.acquire()
        controller = Controller(
            self.store, "demo", monotonic=now, now_ms=lambda: 0, hooks=Hooks(notify=Mock())
        )
        self.tasks["lock"] = asyncio.create_task(lock.hold())
        self.tasks["controller"] = asyncio.create_task(controller.run())
        self.tasks["second"] = asyncio.create_task(self._run_second(controller_delay_s))
        await asyncio.sleep(15)
        assert await self.leaders() == {0, 1, 2}

    async def _run_second(self, controller_delay_s):
        await self.second.start()
        # Kopf discovers resources and lists Clusters before it starts their daemons.
        await asyncio.sleep(controller_delay_s)
        await self.second.operate("shop", "demo", self.deleted.wait)

    def lose(self, *brokers):
        """Stop the active operator and these brokers without releasing their Leases."""
        for name in ("lock", "controller", *brokers):
            self.tasks[name].cancel()

    async def partitions(self):
        objects, _ = await SqliteStore.list(self.store, PARTITION_SET)
        (orders,) = (one for one in map(PartitionSet.from_object, objects) if one.topic_name == "orders")
        return orders.partitions

    async def leaders(self):
        return {state.leader for state in await self.partitions()}

    async def failover_s(self, broker_id):
        started_at = now()
        while broker_id in await self.leaders():
            await asyncio.sleep(0.1)
        return now() - started_at

    def metric(self, name, labels=None):
        return self.second.metrics.registry.get_sample_value(f"strandline_operator_{name}", labels)


@contextlib.asynccontextmanager
async def staged(monkeypatch, controller_delay_s=0.5):
    stage = Stage(monkeypatch)
    try:
        await stage.start(controller_delay_s)
        yield stage
    finally:
        for task in stage.tasks.values():
            task.cancel()
        await asyncio.gather(*stage.tasks.values(), return_exceptions=True)
        await stage.second.stop()
        await stage.store.close()


@pytest.mark.parametrize("phase_s", [0.0, 1.1, 2.2, 3.3, 4.4])
async def test_the_waits_for_operator_and_broker_overlap(monkeypatch, phase_s):
    async with staged(monkeypatch) as stage:
        await asyncio.sleep(phase_s)
        stage.lose(0)
        assert BROKER_LEASE_S - BROKER_RENEWAL_S - 1 <= await stage.failover_s(0) <= BROKER_LEASE_S + 1
        assert await stage.leaders() == {1, 2}


def test_a_cluster_that_the_standby_did_not_watch_waits_for_both_leases(monkeypatch):
    monkeypatch.setattr(standby, "MAX_CLUSTERS", 0)

    async def scenario():
        async with staged(monkeypatch) as stage:
            stage.lose(0)
            assert 16 <= await stage.failover_s(0) <= DURATION_S + BROKER_LEASE_S + 3

    run_with_virtual_threads(scenario())


@pytest.mark.parametrize("controller_delay_s", [0.5, 15.0, standby.HANDOVER_S + 5])
async def test_a_takeover_does_not_disturb_live_brokers(monkeypatch, controller_delay_s):
    async with staged(monkeypatch, controller_delay_s) as stage:
        before = await stage.partitions()
        stage.lose()
        await asyncio.sleep(controller_delay_s + 25)
        assert stage.metric("live_brokers", CLUSTER_LABELS) == 3
        assert await stage.partitions() == before


@pytest.mark.parametrize("fault", ["stalls", "fails"])
@pytest.mark.parametrize("after_s", [0.0, 4.0, 7.0])
async def test_a_store_outage_during_the_takeover_does_not_look_like_dead_brokers(
    monkeypatch, fault, after_s
):
    async with staged(monkeypatch) as stage:
        before = await stage.partitions()
        stage.lose()
        await asyncio.sleep(after_s)
        if fault == "stalls":
            stage.store.running.clear()
        else:
            stage.store.available = False
        await asyncio.sleep(15)
        assert stage.metric("leader") == 1
        # The brokers are slower to come back than the operator.
        stage.tasks[0].cancel()
        stage.store.running.set()
        stage.store.available = True
        await asyncio.sleep(4)
        assert await stage.partitions() == before
        await stage.failover_s(0)


async def test_an_api_server_outage_causes_no_takeover(monkeypatch):
    async with staged(monkeypatch) as stage:
        for outage_s in (20.0, 20.5, 21.0, 21.5):
            stage.api.away = True
            await asyncio.sleep(outage_s)
            stage.api.away = False
            await asyncio.sleep(4)
        assert stage.metric("leader") == 0


async def test_readiness_and_metrics_follow_the_role_and_the_cluster(monkeypatch):
    async with staged(monkeypatch) as stage:
        assert stage.second.is_ready()
        assert (stage.metric("leader"), stage.metric("live_brokers", CLUSTER_LABELS)) == (0, None)
        stage.lose(0, 1, 2)
        await asyncio.sleep(25)
        assert (stage.metric("leader"), stage.metric("live_brokers", CLUSTER_LABELS)) == (1, 0)
        assert stage.metric("desired_brokers", CLUSTER_LABELS) == 3
        for loop in ("controller", "resources"):
            assert stage.metric("reconcile_duration_seconds_count", CLUSTER_LABELS | {"loop": loop}) > 0
            assert stage.metric("reconcile_errors_total", CLUSTER_LABELS | {"loop": loop}) == 0
        stage.store.available = False
        spec = {"clusterRef": {"name": "demo"}}
        await stage.store.create(TOPIC, new_object(TOPIC, "new", spec))
        await asyncio.sleep(2)
        assert stage.metric("reconcile_errors_total", CLUSTER_LABELS | {"loop": "controller"}) > 0
        stage.deleted.set()
        await stage.tasks["second"]
        samples = [one for metric in stage.second.metrics.registry.collect() for one in metric.samples]
        assert not [one for one in samples if "cluster_name" in one.labels]


async def test_an_operator_that_cannot_read_the_lease_is_not_ready(monkeypatch):
    stage = Stage(monkeypatch)
    stage.api.away = True
    starting = asyncio.create_task(stage.second.start())
    await asyncio.sleep(30)
    assert not stage.second.is_ready()
    starting.cancel()
    await asyncio.gather(starting, return_exceptions=True)
    assert asyncio.all_tasks() == {asyncio.current_task()}, "a cancelled standby leaves no task behind"
    await stage.store.close()


@pytest.mark.parametrize(("announced_s", "waits_s"), [(8, 8), (15, 15), (3600, 43)])
def test_a_standby_waits_as_long_as_the_holder_announces(announced_s, waits_s):
    spec = {"holderIdentity": "first", "leaseDurationSeconds": announced_s}
    lease, waiter = {"metadata": {"resourceVersion": "1"}, "spec": spec}, Waiter("second")
    assert [waiter.may_take(lease, at) for at in (0, waits_s - 0.1, waits_s)] == [False, False, True]


async def test_an_operator_that_starts_before_its_crds_waits_for_them(monkeypatch, caplog):
    stage = Stage(monkeypatch)
    stage.api.unserved.add("strandline.io/v1alpha1")
    starting = asyncio.create_task(stage.second.start())
    await asyncio.sleep(60)
    assert not stage.second.is_ready()
    assert "waiting for the CRDs of clusters, topics, users" in caplog.text
    stage.api.unserved.clear()
    await starting
    assert stage.second.is_ready()
    await stage.second.stop()


def test_a_takeover_does_not_depose_responding_brokers_that_cannot_renew(monkeypatch):
    monkeypatch.setattr(broker_probe, "is_holder_responding", AsyncMock(return_value=True))

    async def scenario():
        async with staged(monkeypatch) as stage:
            before = await stage.partitions()
            for name in ("controller", 0, 1, 2):
                stage.tasks[name].cancel()
            await asyncio.sleep(30)
            stage.lose()
            await asyncio.sleep(30)
            assert stage.metric("live_brokers", CLUSTER_LABELS) == 3
            assert await stage.partitions() == before

    run_with_virtual_threads(scenario())


@pytest.mark.parametrize("delays_s", [(3, 8), (10, 10), (30, 30)])
def test_the_active_operator_keeps_its_lease_while_writes_are_slow(delays_s):
    rng = random.Random(1)

    class SlowApi(FakeApi):
        async def request(self, method, path, **options):
            if method == "PATCH":
                async with asyncio.timeout(options.get("timeout_s") or 5):
                    await asyncio.sleep(rng.uniform(*delays_s))
            return await super().request(method, path, **options)

    async def scenario():
        client = KubernetesClient(SlowApi())
        first, second = (OperatorLock(client, "default", name, now) for name in ("first", "second"))
        await first.acquire()
        holding, waiting = asyncio.create_task(first.hold()), asyncio.create_task(second.acquire())
        ended, _ = await asyncio.wait([holding, waiting], timeout=300)
        assert not ended
        holding.cancel()
        await asyncio.wait_for(waiting, DURATION_S + 2 * max(delays_s) + 2)

    run_with_virtual_threads(scenario())
