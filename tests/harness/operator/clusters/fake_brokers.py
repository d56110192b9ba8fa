"""The kubelets and the brokers of `FakeKubernetes`. The brokers hold Leases and join ISRs, but store no records."""

import contextlib
import itertools
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, datetime

from tests.harness.operator.clusters.fake_kubernetes import (
    NAME,
    NAMESPACE,
    FakeKubernetes,
    is_terminating,
    pod_path,
    zone_of,
)
from tests.virtual.store import MemoryStore

from strandline_broker.membership.leaving import retirement_round
from strandline_cluster.formats import FORMAT_VERSION, MIN_FORMAT
from strandline_cluster.model import (
    LEASE,
    PARTITION_SET,
    BrokerLease,
    BrokerPhase,
    ClusterState,
    Object,
    PartitionSet,
)
from strandline_cluster.model.slow_peers import SlowCause, SlowPeer
from strandline_cluster.partitions import transitions
from strandline_cluster.partitions.demotions import with_demotion
from strandline_cluster.stores.patches import patch_partitions
from strandline_cluster.stores.store import StoreError
from strandline_operator.kubernetes.config_maps import mounted_config, stored_settings

RENEWAL_MS = 3_000
HANDOVER_MS = 2_000
# How long the pods of a dead node look ready.
NODE_GRACE_MS = 40_000
# Brokers with these images announce format 9, and do not start with a setting of tails.
OLD_IMAGE = "example.org/strandline:0.8.0"


@dataclass
class Run:
    """One process of a broker."""

    lease: BrokerLease
    renewed_at_ms: int = 0
    draining_since_ms: int | None = None


class FakeBrokers:
    """A test causes faults by changing the public fields. `step` makes them take effect."""

    def __init__(self, kubernetes: FakeKubernetes, store: MemoryStore, now_ms: Callable[[], int]) -> None:
        self._kubernetes = kubernetes
        self._store = store
        self._now_ms = now_ms
        self._incarnations = itertools.count(1)
        self._slices: list[PartitionSet] = []
        self.runs: dict[int, Run] = {}
        # When each dead node lost its power.
        self.dead_nodes: dict[str, int] = {}
        self.crashing_ids: set[int] = set()
        self.slow_ids: set[int] = set()
        # The hosts whose lookups hang.
        self.hanging_hosts: list[str] = []
        # When each broker last crashed or lost its node.
        self.failed_at_ms: dict[int, int] = {}

    async def report_problems(self, lease: BrokerLease, path: str) -> Object:
        """Respond to the operator's poll."""
        if lease.broker_id not in self.runs:
            raise OSError("connection refused")
        problem = {
            "sinceMs": 0,
            "reason": "DnsFailing",
            "partitions": [],
            # The message names no host, so that the operator cannot depend on its wording.
            "cause": "DNS does not respond",
            "subjects": list(self.hanging_hosts),
            "nextStep": "Check DNS.",
        }
        return {
            "problems": [problem] if self.hanging_hosts else [],
            "incidents": [],
            "moves": self._moves(lease),
        }

    def _moves(self, lease: BrokerLease) -> list[Object]:
        """Confirm that each move of a partition that the broker leads may drop its old replicas."""
        return [
            {
                "topicId": str(slice_.topic_id),
                "partition": slice_.first_partition + position,
                "partitionEpoch": state.partition_epoch,
                "waitsFor": None,
            }
            for slice_ in self._slices
            for position, state in enumerate(slice_.partitions)
            if state.removing and state.leader == lease.broker_id
        ]

    async def step(self, state: ClusterState | None, slices: list[PartitionSet]) -> None:
        self._slices = slices
        for broker_id, pod in self._kubernetes.pods().items():
            node = pod["spec"].get("nodeName")
            if node in self.dead_nodes:
                await self._stay_dead(broker_id, node)
            elif node and is_terminating(pod):
                await self._stop(broker_id)
            elif node and broker_id in self.crashing_ids:
                await self._crash(broker_id)
            elif node:
                await self._serve(broker_id, node, state, slices)
        for slice_ in slices:
            await self._replicate(slice_, state)

    def settings_of(self, broker_id: int) -> Object:
        name = mounted_config(self._kubernetes.pods()[broker_id])
        return stored_settings(self._kubernetes.objects[f"/api/v1/namespaces/{NAMESPACE}/configmaps/{name}"])

    def _is_old(self, broker_id: int) -> bool:
        image = self._kubernetes.pods()[broker_id]["spec"]["containers"][0]["image"]
        return image == OLD_IMAGE

    def _fail(self, broker_id: int) -> Run | None:
        if broker_id in self.runs:
            self.failed_at_ms[broker_id] = self._now_ms()
        return self.runs.pop(broker_id, None)

    async def _stay_dead(self, broker_id: int, node: str) -> None:
        self._fail(broker_id)
        if self._now_ms() >= self.dead_nodes[node] + NODE_GRACE_MS:
            await self._kubernetes.set_pod_status(
                broker_id, conditions=[{"type": "Ready", "status": "False"}]
            )

    async def _crash(self, broker_id: int) -> None:
        run = self._fail(broker_id)
        if run is None and self._kubernetes.pods()[broker_id]["status"]["phase"] == "Running":
            return
        message = f"incarnation={run.lease.incarnation}" if run is not None else ""
        container = {
            "restartCount": 1,
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 1, "message": message}},
        }
        await self._report(broker_id, container, is_ready=False)

    async def _stop(self, broker_id: int) -> None:
        run = self.runs.get(broker_id)
        if run is not None and run.draining_since_ms is None:
            run.draining_since_ms = self._now_ms()
            await self._renew(run, state=BrokerPhase.DRAINING)
        if run is not None and self._now_ms() < run.draining_since_ms + HANDOVER_MS:
            return
        if run is not None:
            await self._renew(self.runs.pop(broker_id), incarnation="")
        await self._kubernetes.remove(pod_path(broker_id))

    async def _serve(
        self, broker_id: int, node: str, state: ClusterState | None, slices: list[PartitionSet]
    ) -> None:
        is_new = broker_id not in self.runs
        if is_new:
            self.runs[broker_id] = Run(self._first_lease(broker_id, node))
        run = self.runs[broker_id]
        if self._now_ms() >= run.renewed_at_ms + RENEWAL_MS:
            slow_peers = tuple(
                SlowPeer(peer_id, self.runs[peer_id].lease.incarnation, SlowCause.VOLUME)
                for peer_id in sorted(self.slow_ids & self.runs.keys() - {broker_id})
            )
            retired = retirement_round(state, broker_id, slices) or run.lease.retired
            await self._renew(run, slow_peers=slow_peers, retired=retired)
        is_in_sync = all(
            broker_id in partition.isr_ids
            for slice_ in slices
            for partition in slice_.partitions
            if broker_id in partition.replicas and broker_id not in partition.adding
        )
        await self._report(
            broker_id, {"started": True, "state": {"running": {}}}, is_ready=is_in_sync and not is_new
        )

    def _first_lease(self, broker_id: int, node: str) -> BrokerLease:
        return BrokerLease(
            broker_id,
            f"run-{next(self._incarnations)}",
            1,
            {},
            rack=zone_of(node),
            node=node,
            state=BrokerPhase.RUNNING,
            format_version=MIN_FORMAT if self._is_old(broker_id) else FORMAT_VERSION,
            cluster=NAME,
            acquire_time=self._micro_time(),
        )

    def _micro_time(self) -> str:
        return datetime.fromtimestamp(self._now_ms() / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")

    async def _report(self, broker_id: int, container: Object, *, is_ready: bool) -> None:
        await self._kubernetes.set_pod_status(
            broker_id,
            phase="Running",
            conditions=[{"type": "Ready", "status": str(is_ready)}],
            containerStatuses=[{"name": "broker", "ready": is_ready, **container}],
        )

    async def _renew(self, run: Run, **changes: object) -> None:
        run.lease = replace(run.lease, renew_time=self._micro_time(), **changes)
        run.renewed_at_ms = self._now_ms()
        obj = run.lease.to_object()
        try:
            stored = await self._store.get(LEASE, run.lease.name)
        except StoreError:
            await self._store.create(LEASE, obj)
            return
        operations = [
            {"op": "replace", "path": "/spec", "value": obj["spec"]},
            {"op": "replace", "path": "/metadata/annotations", "value": obj["metadata"]["annotations"]},
        ]
        await self._store.patch_if(
            LEASE, run.lease.name, uid=stored["metadata"]["uid"], tests=[], operations=operations
        )

    async def _replicate(self, slice_: PartitionSet, state: ClusterState | None) -> None:
        """Let the leaders of a slice add their followers to the ISR."""
        live = {broker_id: with_demotion(run.lease.identity, state) for broker_id, run in self.runs.items()}
        changed = {}
        for number, partition in enumerate(slice_.partitions, slice_.first_partition):
            lagging_ids = live.keys() & set(partition.replicas) - set(partition.isr_ids)
            if partition.leader not in live or not lagging_ids:
                continue
            grown = partition
            for broker_id in sorted(lagging_ids):
                follower = transitions.FollowerProgress(broker_id, 1, partition.leader_epoch, 5)
                grown = transitions.grow_isr(
                    grown,
                    follower,
                    live=live,
                    high_watermark=5,
                    epoch_start=5,
                    min_isr=slice_.min_insync_replicas,
                )
            if grown is not partition:
                changed[number] = grown
        if changed:
            tests, operations = patch_partitions(slice_, changed)
            with contextlib.suppress(StoreError):  # The next step retries with the newer state.
                await self._store.patch_if(
                    PARTITION_SET, slice_.name, uid=slice_.uid, tests=tests, operations=operations
                )
