"""The Cluster of production.yaml with the real operator, on virtual time. Kubernetes and the brokers are fakes.

The stage judges every stop of a broker and every change of replicas by what is really running, and shares no code with the
operator's rules. A broken rule raises `Violation` in the scenario.
"""

import asyncio
import random
from collections.abc import Callable, Coroutine
from dataclasses import replace
from pathlib import Path
from typing import Any

import yaml
from tests.harness.operator.clusters.fake_brokers import FakeBrokers
from tests.harness.operator.clusters.fake_kubernetes import (
    NAME,
    NAMESPACE,
    STATEFUL_SET,
    FakeKubernetes,
    is_ready,
    is_terminating,
)
from tests.harness.operator.kubernetes.builders import SETTINGS
from tests.virtual.loop import Process, VirtualLoop, current_process
from tests.virtual.seams import SimThreads
from tests.virtual.store import MemoryStore
from tests.virtual.store_server import StoreServer
from tests.virtual.virtual_run import run_with_processes

from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    PARTITION_SET,
    TOPIC,
    ClusterState,
    Object,
    PartitionSet,
    PartitionState,
    new_object,
)
from strandline_operator.clusters.resources import ResourceLoop
from strandline_operator.clusters.rolling import Turns
from strandline_operator.controller.runtime.health_poller import HealthPoller
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.kubernetes.client import KubernetesClient

MANIFEST = Path(__file__).resolve().parents[4] / "manifests/examples/production.yaml"
(PRODUCTION, _) = yaml.safe_load_all(MANIFEST.read_text())
BROKERS_SERVICE = f"{NAME}-brokers.{NAMESPACE}.svc.cluster.local"
STEP_S = 1.0
# The operator cannot know of a fault until a Lease has expired or it has polled the brokers. Both take 10 s.
DETECTION_MS = 12_000
DNS_WAIT_MS = 300_000
DRAIN_RETRY_S = 5.0


class Violation(AssertionError):  # noqa: N818 - it names what happened
    """The operator, or its disruption budget, has broken a rule."""


class _ThriftyLoop(ResourceLoop):
    """Skips the comparison of the objects with the spec while neither changes. It takes most of a scenario's CPU time."""

    _last_inputs = _last_obstacles = None

    async def _apply_spec(self, blueprint, template, observed):
        inputs = (blueprint, dict(observed), list(self.pods.pods.values()))
        if inputs != self._last_inputs:
            self._last_inputs = inputs
            self._last_obstacles = await super()._apply_spec(blueprint, template, observed)
        return self._last_obstacles


class ProductionStage:
    def __init__(self, loop: VirtualLoop, address_wait_s: int) -> None:
        self.loop = loop
        loop._default_executor = SimThreads(loop, lambda: 0.01).pool("plans")
        self.settings = replace(SETTINGS, address_wait_s=address_wait_s)
        self._server = StoreServer(random.Random(1), now_ms=self.now_ms, time=loop.time)
        self._server.on_change = self._on_store_change
        self.store = MemoryStore(self._server)
        self.kubernetes = FakeKubernetes(self.now_ms, self._check_stop)
        self.brokers = FakeBrokers(self.kubernetes, self.store, self.now_ms)
        self.operator: Process | None = None
        self.turns = Turns(1)
        self._operator_count = 0
        self.state: ClusterState | None = None
        self._slices: dict[str, PartitionSet] = {}
        # Each partition's replicas before its current reassignment.
        self._settled_replicas: dict[str, tuple[int, ...]] = {}
        self._dns_hangs_since_ms: int | None = None
        self.violations: list[str] = []
        # The running brokers that were stopped, each with the cause: "update", "drain" or "scale-down".
        self.stops: list[tuple[int, str]] = []
        # The nodes of the brokers that an update has stopped, until their next pods are scheduled.
        self._vacated_nodes: dict[int, str] = {}
        self.drains: list[asyncio.Task[None]] = []

    def now_ms(self) -> int:
        return 1_700_000_000_000 + round(self.loop.time() * 1000)

    # -- what users and faults do --

    async def create(self, brokers: int, topics: dict[str, Object], fields: Object) -> None:
        """Create the Cluster without a restore and without tenants, which need a bucket and other namespaces.

        `fields` replace those of production.yaml, and None removes one.
        """
        spec = PRODUCTION["spec"] | {"bootstrap": {"fromBucket": "Never"}, "tenants": None} | fields
        spec = {key: value for key, value in spec.items() if value is not None}
        spec |= {
            "replicas": brokers,
            "config": spec.get("config", {}) | {"offsets.topic.num.partitions": "3"},
        }
        await self.kubernetes.add_missing_nodes()
        await self.store.create(CLUSTER, new_object(CLUSTER, NAME, spec))
        for name, topic in topics.items():
            await self.apply(TOPIC, name, topic)

    async def apply(
        self, kind: str, name: str, spec: Object, annotations: dict[str, str] | None = None
    ) -> None:
        """Create an object that refers to the Cluster."""
        obj = new_object(kind, name, {"clusterRef": {"name": NAME}, **spec})
        obj["metadata"]["annotations"] = annotations or {}
        await self.store.create(kind, obj)

    async def delete(self, kind: str, name: str) -> None:
        await self.store.delete_if(kind, name, uid=self._server.get(kind, name)["metadata"]["uid"])

    def start_operator(self) -> None:
        self._operator_count += 1
        self.operator = Process(self.loop, f"operator-{self._operator_count}")
        self.turns = Turns(1)
        rng = random.Random(self._operator_count)
        controller = Controller(
            MemoryStore(self._server),
            NAME,
            monotonic=self.loop.time,
            now_ms=self.now_ms,
            hooks=Hooks(notify=lambda notice: None),
            rng=rng,
            address_wait_s=self.settings.address_wait_s,
        )
        resources = _ThriftyLoop(
            KubernetesClient(self.kubernetes),
            controller,
            NAMESPACE,
            NAME,
            self.settings,
            notify=lambda notice: None,
            rng=rng,
            turns=self.turns,
            now_ms=self.now_ms,
        )
        poller = HealthPoller(controller, self.brokers.report_problems, self.loop.time)
        for work in (controller.run, resources.run, resources.pods.run, poller.run):
            self.operator.spawn(work())

    def stop_operator(self) -> None:
        self.operator.kill()
        self.operator = None

    def restart_operator(self) -> None:
        self.stop_operator()
        self.start_operator()

    def change_operator(self, **settings: Any) -> None:
        self.settings = replace(self.settings, **settings)
        self.restart_operator()

    async def patch_spec(self, kind: str, name: str, **fields: object) -> None:
        obj = self._server.get(kind, name)
        operations = [{"op": "replace", "path": "/spec", "value": obj["spec"] | fields}]
        await self.store.patch_if(kind, name, uid=obj["metadata"]["uid"], tests=[], operations=operations)

    async def scale_by(self, brokers: int) -> None:
        await self.patch_spec(CLUSTER, NAME, replicas=self.spec["replicas"] + brokers)

    async def change_setting(self) -> None:
        """Cause a rolling update."""
        config = self.spec["brokerConfig"]
        interval = "tiering_restore_point_interval_ms"
        await self.patch_spec(
            CLUSTER, NAME, brokerConfig=config | {interval: config.get(interval, 600_000) + 1000}
        )

    def power_off(self, node: str) -> None:
        self.brokers.dead_nodes[node] = self.now_ms()

    def hang_dns(self) -> None:
        self.brokers.hanging_hosts = [BROKERS_SERVICE]
        self._dns_hangs_since_ms = self.now_ms()

    def repair_dns(self) -> None:
        self.brokers.hanging_hosts = []
        self._dns_hangs_since_ms = None

    async def drain(self, node: str) -> asyncio.Task[None]:
        """Begin a `kubectl drain`. The task ends when the node's broker has been evicted."""

        async def evict() -> None:
            while broker_ids := [
                key for key in self.kubernetes.pods() if self.kubernetes.node_of(key) == node
            ]:
                if self.kubernetes.allows_eviction(broker_ids[0]):
                    await self.kubernetes.terminate(broker_ids[0])
                    return
                await asyncio.sleep(DRAIN_RETRY_S)

        await self.kubernetes.set_node_spec(node, {"unschedulable": True})
        self.drains.append(self.loop.create_task(evict()))
        return self.drains[-1]

    # -- time --

    async def until(self, condition: Callable[[], object], limit_s: float = 900.0) -> float:
        """Run Kubernetes and the brokers until a condition holds. Return the seconds that this took."""
        began_at = self.loop.time()
        while not condition():
            assert self.loop.time() < began_at + limit_s, (
                f"still waiting after {limit_s} s: {self.conditions()}"
            )
            await self.kubernetes.step()
            self._check_vacated_nodes()
            await self.brokers.step(self.state, list(self._slices.values()))
            await asyncio.sleep(STEP_S)
            if self.violations:
                raise Violation(self.violations[0])
        return self.loop.time() - began_at

    async def wait(self, duration_s: float) -> None:
        ends_at = self.loop.time() + duration_s
        await self.until(lambda: self.loop.time() >= ends_at)

    # -- what users see --

    @property
    def spec(self) -> Object:
        return self._server.get(CLUSTER, NAME)["spec"]

    def objects(self, kind: str) -> dict[str, Object]:
        return {obj["metadata"]["name"]: obj for obj in self._server.list_objects(kind)[0]}

    def conditions(self) -> dict[str, str]:
        """Return the messages of the Cluster's conditions that are True, by type."""
        status = self._server.get(CLUSTER, NAME).get("status") or {}
        return {
            entry["type"]: entry["message"]
            for entry in status.get("conditions", ())
            if entry["status"] == "True"
        }

    def has_outdated_pod(self) -> bool:
        revision = self.kubernetes.objects[STATEFUL_SET].get("status", {}).get("updateRevision")
        pods = self.kubernetes.pods().values()
        return any(pod["metadata"]["labels"]["controller-revision-hash"] != revision for pod in pods)

    def is_finished(self) -> bool:
        """Return whether every change and drain is complete, the status says so, and the next drain could begin."""
        cluster, pods = self._server.get(CLUSTER, NAME), self.kubernetes.pods()
        wanted_ids = set(range(cluster["spec"]["replicas"]))
        if pods.keys() != wanted_ids or not all(map(is_ready, pods.values())) or self.has_outdated_pod():
            return False
        factors = {
            topic["metadata"]["name"]: topic["spec"]["replicas"]
            for topic in self._server.list_objects(TOPIC)[0]
        }
        partitions = [
            (slice_.topic_name, state) for slice_ in self._slices.values() for state in slice_.partitions
        ]
        conditions = self.conditions()
        return (
            all(len(state.replicas) == len(state.isr) == factors.get(topic, 3) for topic, state in partitions)
            and {broker_id for _, state in partitions for broker_id in state.replicas} == wanted_ids
            and all(drain.done() for drain in self.drains)
            and cluster["status"]["observedGeneration"] == cluster["metadata"]["generation"]
            and "Ready" in conditions
            and conditions.keys().isdisjoint(("Reconciling", "Stalled", "EvictionsBlocked"))
            and self.kubernetes.max_unavailable() == 1
        )

    # -- the rules --

    def _is_available(self, broker_id: int) -> bool:
        """Return whether a broker runs, or has failed too recently for the operator to know."""
        if broker_id in self.brokers.runs:
            return not is_terminating(self.kubernetes.pods()[broker_id])
        return self.now_ms() < self.brokers.failed_at_ms.get(broker_id, 0) + DETECTION_MS

    def _available_isr(self, state: PartitionState) -> set[int]:
        return set(filter(self._is_available, state.isr_ids))

    def _check_stop(self, broker_id: int) -> None:
        is_suspension = not self.kubernetes.objects[STATEFUL_SET]["spec"]["replicas"]
        if broker_id not in self.brokers.runs or is_suspension:
            return
        cause = "update" if current_process() is not None else "drain"
        if broker_id >= self.kubernetes.objects[STATEFUL_SET]["spec"]["replicas"]:
            cause = "scale-down"
        self.stops.append((broker_id, cause))
        stop = f"the {cause} stopped broker {broker_id}"
        for slice_ in self._slices.values():
            for state in slice_.partitions:
                others = self._available_isr(state) - {broker_id}
                if broker_id in state.isr_ids and len(others) < slice_.min_insync_replicas:
                    self.violations.append(f"{stop}, and took {slice_.topic_name} below min.insync.replicas")
        if cause == "scale-down":
            return
        if cause == "update":
            self._vacated_nodes[broker_id] = self.kubernetes.node_of(broker_id)
        hang_ms = self.now_ms() - (self._dns_hangs_since_ms or self.now_ms())
        if DETECTION_MS < hang_ms < DNS_WAIT_MS:
            self.violations.append(f"{stop} while DNS hung")
        if not all(map(self.kubernetes.node_of, self.kubernetes.pods())):
            self.violations.append(f"{stop}, and freed its node for a pending pod")

    def _check_vacated_nodes(self) -> None:
        pods = self.kubernetes.pods()
        for broker_id, node in list(self._vacated_nodes.items()):
            if not self.kubernetes.node_of(broker_id):
                if node in map(self.kubernetes.node_of, pods):
                    self.violations.append(
                        f"another pod took the node of broker {broker_id} during its restart"
                    )
            elif not is_terminating(pods[broker_id]):
                del self._vacated_nodes[broker_id]

    def _on_store_change(self, kind: str, old: Any, new: Any) -> None:
        if kind == CLUSTER_STATE:
            self.state = ClusterState.from_object(new)
        if kind != PARTITION_SET:
            return
        slice_ = PartitionSet.from_object(new)
        before = self._slices.get(slice_.name, slice_)
        self._slices[slice_.name] = slice_
        for number, (old_state, state) in enumerate(zip(before.partitions, slice_.partitions, strict=True)):
            self._check_replicas(
                f"{slice_.topic_name}-{number}", old_state, state, slice_.min_insync_replicas
            )

    def _check_replicas(self, name: str, old: PartitionState, new: PartitionState, min_isr: int) -> None:
        has_lost_replica = not set(old.replicas) <= set(new.replicas)
        if has_lost_replica and len(self._available_isr(new)) < min(
            min_isr, len(new.replicas), len(self._available_isr(old))
        ):
            self.violations.append(f"a move took {name} below min.insync.replicas")
        if new.adding or new.removing:
            return
        former = self._settled_replicas.get(name, new.replicas)
        self._settled_replicas[name] = new.replicas
        # Brokers 0 to 2 always remain, each in another zone.
        if len(self._zones(new.replicas)) < min(len(self._zones(former)), len(new.replicas)):
            self.violations.append(f"a move of {name} from {former} to {new.replicas} gave up a zone")

    def _zones(self, broker_ids: tuple[int, ...]) -> set[str | None]:
        return {self.kubernetes.volume_zones.get(broker_id) for broker_id in broker_ids}


def on_production(
    scenario: Callable[[ProductionStage], Coroutine[Any, Any, None]],
    *,
    brokers: int = 3,
    topics: dict[str, Object] | None = None,
    address_wait_s: int = 60,
    fields: Object | None = None,
) -> None:
    """Run a scenario on a healthy Cluster, in which broker N is on node-N. The topic `orders` always exists."""

    async def main(loop: VirtualLoop) -> None:
        stage = ProductionStage(loop, address_wait_s)
        await stage.create(
            brokers, {"orders": {"partitions": 6, "replicas": 3}, **(topics or {})}, fields or {}
        )
        stage.start_operator()
        await stage.until(stage.is_finished)
        await scenario(stage)

    run_with_processes(main, VirtualLoop(limit_s=3_600.0))
