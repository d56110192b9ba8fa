"""A Cluster that scales, with the real controller and `ResourceLoop` on virtual time.

Kubernetes and the brokers are fakes: pods follow the StatefulSet, leaders add followers to the ISR, and empty brokers
that are leaving retire.
"""

import asyncio
import contextlib
import contextvars
import dataclasses
import random
from collections.abc import Callable, Coroutine
from typing import Any, cast

from tests.harness.open_cluster import opened
from tests.harness.operator.kubernetes.builders import SETTINGS
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.loop import Process, VirtualLoop, current_process
from tests.virtual.seams import SimThreads
from tests.virtual.store import MemoryStore
from tests.virtual.store_server import StoreServer
from tests.virtual.virtual_run import run_with_processes

from strandline_broker.membership.leaving import has_replica_on, retirement_round
from strandline_cluster.lifecycle.suspension import suspension_of
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    LEASE,
    PARTITION_SET,
    TOPIC,
    BrokerLease,
    BrokerPhase,
    ClusterState,
    Object,
    PartitionSet,
    new_object,
)
from strandline_cluster.partitions import transitions
from strandline_cluster.stores.kubernetes_api import KubernetesApi
from strandline_cluster.stores.patches import patch_partitions
from strandline_cluster.stores.store import StoreError
from strandline_operator.clusters.resources import ResourceLoop
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.brokers.scaling import may_remove
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.kubernetes.client import KubernetesClient

STATEFUL_SET = "/apis/apps/v1/namespaces/shop/statefulsets/demo-broker"
ROLE = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/roles/demo-broker"
PODS = "/api/v1/namespaces/shop/pods"
PARTITIONS = 10
# Virtual seconds.
LIMIT_S = 240.0
STEP_S = 0.1
END_S = 0.3
RENEWAL_S = 1.0


class Stage:
    """One Cluster with a fake Kubernetes and fake brokers.

    With `kill_at`, the first operator is killed at that write and a second one replaces it. With `pause_at`, the first of
    two operators stalls after that write.
    """

    def __init__(self, loop: VirtualLoop, kill_at: int = 0, pause_at: int = 0) -> None:
        self.loop = loop
        loop._default_executor = SimThreads(loop, lambda: 0.01).pool("plans")
        self.api = FakeApi()
        self.server = StoreServer(random.Random(1), now_ms=self.now_ms, time=loop.time)
        self.store = MemoryStore(self.server)
        self.server.on_change = lambda *_: self.written()
        self.api.on_write = self.object_written
        self.writes = 0
        self.kill_at = kill_at
        self.pause_at = pause_at
        self.operators: list[Process] = []
        self.notices: list[Notice] = []
        self.said: dict[str, None] = {}
        # The history of the StatefulSet's replica count.
        self.places: list[int] = []

    def now_ms(self) -> int:
        return 1_700_000_000_000 + round(self.loop.time() * 1000)

    def start_operator(self, *, serves_deleted: bool = False) -> None:
        """Start a process with all tasks that an operator runs for one Cluster."""
        number = len(self.operators)
        process = Process(self.loop, f"operator-{number}")
        rng = random.Random(number)
        controller = Controller(
            MemoryStore(self.server),
            "demo",
            monotonic=self.loop.time,
            now_ms=self.now_ms,
            hooks=Hooks(notify=self.notices.append),
            rng=rng,
        )
        client = KubernetesClient(cast(KubernetesApi, self.api))
        resources = ResourceLoop(
            client,
            controller,
            "shop",
            "demo",
            SETTINGS,
            notify=self.notices.append,
            rng=rng,
            now_ms=self.now_ms,
            serves_deleted=serves_deleted,
        )
        for work in (controller.run, resources.run, resources.pods.run):
            process.spawn(work())
        self.operators.append(process)

    def written(self) -> None:
        """Count an operator's write, and kill the operator if this is the chosen write."""
        process = current_process()
        if process is None or process is not self.operators[0]:
            return
        self.writes += 1
        if self.writes == self.pause_at:
            process.pause()
        if self.writes == self.kill_at:
            process.kill()
            self.loop.call_later(1.0, self.start_operator, context=contextvars.Context())

    def object_written(self, path: str, obj: Object) -> None:
        """Check that the StatefulSet drops no broker that is still referenced or may still take a role."""
        if path == STATEFUL_SET and obj["spec"]["replicas"] not in self.places[-1:]:
            places, state = obj["spec"]["replicas"], self.state()
            is_suspension = not places and suspension_of(state).is_stopped
            for broker_id in range(places, self.places[-1] if self.places and not is_suspension else 0):
                assert may_remove(state, broker_id)
                assert not [
                    one for part in self.parts() for one in part.partitions if has_replica_on(one, broker_id)
                ]
            self.places.append(places)
        self.written()

    # -- stored state --

    def parts(self) -> list[PartitionSet]:
        return [PartitionSet.from_object(obj) for obj in self.server.list_objects(PARTITION_SET)[0]]

    def state(self) -> ClusterState:
        (obj,) = self.server.list_objects(CLUSTER_STATE)[0] or [ClusterState("demo").to_object()]
        return ClusterState.from_object(obj)

    def leases(self) -> dict[int, BrokerLease]:
        found = map(BrokerLease.from_object, self.server.list_objects(LEASE)[0])
        return {lease.broker_id: lease for lease in found}

    def pods(self) -> dict[int, Object]:
        found = [obj for path, obj in self.api.objects.items() if path.startswith(f"{PODS}/")]
        return {int(pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"]): pod for pod in found}

    async def scale(self, replicas: int) -> None:
        obj = await self.store.get(CLUSTER, "demo")
        operations = [{"op": "replace", "path": "/spec/replicas", "value": replicas}]
        await self.store.patch_if(
            CLUSTER, "demo", uid=obj["metadata"]["uid"], tests=[], operations=operations
        )

    # -- fake Kubernetes --

    async def play(self) -> None:
        """Reconcile pods with the StatefulSet and run the fake brokers, until cancelled."""
        while True:
            await asyncio.sleep(STEP_S)
            stateful_set = self.api.objects.get(STATEFUL_SET)
            if stateful_set is not None:
                await self.follow(stateful_set)
            for broker_id, pod in self.pods().items():
                if not pod["metadata"].get("deletionTimestamp"):
                    await self.serve(broker_id, pod["metadata"]["uid"])
            for part in self.parts():
                await self.replicate(part)

    async def follow(self, stateful_set: Object) -> None:
        pods, places = self.pods(), stateful_set["spec"]["replicas"]
        status = {
            "observedGeneration": stateful_set["metadata"]["generation"],
            "replicas": len(pods),
            "updateRevision": "one",
        }
        if stateful_set.get("status") != status:
            await self.api.put(STATEFUL_SET, {**stateful_set, "status": status})
        for broker_id in range(places):
            if broker_id not in pods:
                await self.api.put(f"{PODS}/demo-broker-{broker_id}", running_pod(broker_id))
        for broker_id, pod in pods.items():
            if broker_id >= places and not pod["metadata"].get("deletionTimestamp"):
                ending = {**pod, "metadata": {**pod["metadata"], "deletionTimestamp": "2999-01-01T00:00:00Z"}}
                await self.api.put(f"{PODS}/demo-broker-{broker_id}", ending)
                self.loop.call_later(END_S, lambda one=broker_id: self.loop.create_task(self.end(one)))

    async def end(self, broker_id: int) -> None:
        await self.put_lease(broker_id, incarnation="")
        await self.api.remove(f"{PODS}/demo-broker-{broker_id}")

    async def serve(self, broker_id: int, life: str) -> None:
        """Renew a broker's Lease. A leaving broker retires once it is empty."""
        lease = self.leases().get(broker_id)
        entry = retirement_round(self.state(), broker_id, self.parts())
        retired = entry or (lease.retired if lease is not None else 0)
        renewed = float(lease.renew_time) if lease is not None else 0.0
        known = lease is not None and (lease.incarnation, lease.retired) == (life, retired)
        if not known or self.loop.time() >= renewed + RENEWAL_S:
            await self.put_lease(broker_id, incarnation=life, retired=retired)

    async def put_lease(self, broker_id: int, **changes: Any) -> None:
        """Write a Lease as its broker, which needs that permission until it exits."""
        rules = self.api.objects[ROLE]["rules"]
        assert any(f"demo-broker-{broker_id}" in rule.get("resourceNames", ()) for rule in rules)
        old = self.leases().get(broker_id)
        first = BrokerLease(broker_id, "", 1, {}, cluster="demo", state=BrokerPhase.RUNNING)
        lease = dataclasses.replace(old or first, renew_time=str(self.loop.time()), uid="", **changes)
        obj = lease.to_object()
        if old is None:
            await self.store.create(LEASE, obj)
            return
        operations = [
            {"op": "replace", "path": "/spec", "value": obj["spec"]},
            {"op": "replace", "path": "/metadata/annotations", "value": obj["metadata"]["annotations"]},
        ]
        await self.store.patch_if(LEASE, lease.name, uid=old.uid, tests=[], operations=operations)

    async def replicate(self, part: PartitionSet) -> None:
        """Let the leaders of a slice add their followers to the ISR."""
        live = {broker_id: lease.identity for broker_id, lease in self.leases().items() if lease.held}
        changed = {}
        for number, state in enumerate(part.partitions, part.first_partition):
            new = state
            for broker_id in state.replicas if state.leader in live else ():
                if broker_id in live:
                    follower = transitions.FollowerProgress(broker_id, 1, state.leader_epoch, 5)
                    new = transitions.grow_isr(
                        new, follower, live=live, high_watermark=5, epoch_start=5, min_isr=1
                    )
            if new is not state:
                changed[number] = new
        if changed:
            tests, operations = patch_partitions(part, changed)
            with contextlib.suppress(StoreError):  # the next pass retries with newer state
                await self.store.patch_if(
                    PARTITION_SET, part.name, uid=part.uid, tests=tests, operations=operations
                )

    # -- state that users see --

    async def until_scaled(self, brokers: int) -> None:
        """Wait until scaling is complete and the Cluster's status reports that."""
        while not self.is_scaled(brokers):
            await asyncio.sleep(STEP_S)

    def is_scaled(self, brokers: int) -> bool:
        wanted = set(range(brokers))
        cluster = self.server.get(CLUSTER, "demo")
        status = cluster.get("status") or {}
        conditions = {one["type"]: one for one in status.get("conditions") or ()}
        for one in conditions.values():
            if one["status"] == "True" and one["message"]:
                self.said[f"{one['type']}: {one['message']}"] = None
        used = {b for part in self.parts() for state in part.partitions for b in state.replicas}
        state = self.state()
        return (
            set(self.pods()) == set(self.leases()) == used == wanted == state.spread_over
            and self.places[-1] == brokers
            and not state.leaving
            and status.get("observedGeneration") == cluster["metadata"]["generation"]
            and status["replicas"] == status["readyReplicas"] == brokers
            and conditions["Ready"]["status"] == "True"
            and conditions["Reconciling"]["status"] == "False"
        )


def running_pod(broker_id: int) -> Object:
    labels = {
        "strandline.io/cluster": "demo",
        "apps.kubernetes.io/pod-index": str(broker_id),
        "controller-revision-hash": "one",
    }
    container = {"name": "broker", "state": {"running": {}}, "ready": True}
    return {
        "metadata": {"name": f"demo-broker-{broker_id}", "namespace": "shop", "labels": labels},
        "spec": {"nodeName": f"node-{broker_id % 3}", "containers": []},
        "status": {"containerStatuses": [container], "conditions": [{"type": "Ready", "status": "True"}]},
    }


def staged[T](
    scenario: Callable[[Stage], Coroutine[Any, Any, T]], *, kill_at: int = 0, pause_at: int = 0
) -> T:
    """Run a scenario on five brokers with a topic that spans all of them, and return its result."""

    async def main(loop: VirtualLoop) -> T:
        stage = Stage(loop, kill_at, pause_at)
        config = {"offsets.topic.num.partitions": "3"}
        await stage.store.create(
            CLUSTER, new_object(CLUSTER, "demo", opened({"replicas": 5, "config": config}))
        )
        spec = {"clusterRef": {"name": "demo"}, "partitions": PARTITIONS, "replicas": 2}
        await stage.store.create(TOPIC, new_object(TOPIC, "orders", spec))
        playing = loop.create_task(stage.play())
        for _ in range(2 if pause_at else 1):
            stage.start_operator()
        await stage.until_scaled(5)
        result = await scenario(stage)
        assert not playing.done()
        return result

    return run_with_processes(main, VirtualLoop(limit_s=LIMIT_S))


async def down_and_up(stage: Stage) -> None:
    for brokers in (3, 5):
        await stage.scale(brokers)
        await stage.until_scaled(brokers)


async def down_and_back(stage: Stage) -> None:
    """Scale down, and scale up again just before the brokers are removed."""
    await stage.scale(3)
    while not stage.state().leaving or not all(one.removing for one in stage.state().leaving.values()):
        await asyncio.sleep(STEP_S)
    await stage.scale(5)
    await stage.until_scaled(5)
