"""The parts of Kubernetes that decide where a Cluster's pods run, and when they may be evicted.

`FakeKubernetes` adds graceful deletion and the eviction API to `FakeApi`. Its `step` plays the StatefulSet controller and
the scheduler with the rules of production.yaml: each broker needs its own node, and its volume stays in one zone.
"""

from collections.abc import Callable

import orjson
from tests.harness.operator.clusters.rollout import revision_of
from tests.harness.operator.kubernetes.fake_api import FakeApi, matches

from strandline_cluster.model import Object
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.validation.quantity import format_time

NAMESPACE = "kafka"
NAME = "production"
PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
STATEFUL_SET = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{NAME}-broker"
BUDGET = f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/{NAME}-broker"
NODES = "/api/v1/nodes"
ZONE_LABEL = "topology.kubernetes.io/zone"
NODE_COUNT = 9
GRACE_PERIOD_MS = 60_000


def pod_path(broker_id: int) -> str:
    return f"{PODS}/{NAME}-broker-{broker_id}"


def zone_of(node: str) -> str:
    return "abc"[int(node.removeprefix("node-")) % 3]


def is_ready(pod: Object) -> bool:
    return not is_terminating(pod) and {"type": "Ready", "status": "True"} in pod["status"].get(
        "conditions", ()
    )


def is_terminating(pod: Object) -> bool:
    return "deletionTimestamp" in pod["metadata"]


class FakeKubernetes(FakeApi):
    """`on_stop` is called with a broker's id just before its pod begins to terminate."""

    def __init__(self, now_ms: Callable[[], int], on_stop: Callable[[int], None]) -> None:
        super().__init__()
        self._now_ms = now_ms
        self._on_stop = on_stop
        # The zone of each broker's volume, which is created when its first pod is scheduled.
        self.volume_zones: dict[int, str] = {}

    def pods(self) -> dict[int, Object]:
        paths = {broker_id: pod_path(broker_id) for broker_id in range(NODE_COUNT)}
        return {broker_id: self.objects[path] for broker_id, path in paths.items() if path in self.objects}

    def node_of(self, broker_id: int) -> str | None:
        pod = self.objects.get(pod_path(broker_id))
        return pod["spec"].get("nodeName") if pod is not None else None

    def max_unavailable(self) -> int:
        return self.objects[BUDGET]["spec"]["maxUnavailable"]

    async def add_missing_nodes(self) -> None:
        for node in (f"node-{number}" for number in range(NODE_COUNT)):
            if f"{NODES}/{node}" not in self.objects:
                metadata = {"name": node, "labels": {ZONE_LABEL: zone_of(node)}}
                await self.put(f"{NODES}/{node}", {"metadata": metadata, "spec": {}})

    async def remove_free_nodes(self) -> None:
        for node in self._free_nodes():
            await self.remove(f"{NODES}/{node}")

    async def set_node_spec(self, node: str, spec: Object) -> None:
        await self.put(f"{NODES}/{node}", self.objects[f"{NODES}/{node}"] | {"spec": spec})

    async def set_pod_status(self, broker_id: int, **fields: object) -> None:
        pod = self.objects[pod_path(broker_id)]
        if pod["status"] | fields != pod["status"]:
            await self.put(pod_path(broker_id), pod | {"status": pod["status"] | fields})

    async def request(self, method, path, **options):
        is_eviction = path.endswith("/eviction")
        if not path.startswith(PODS) or not (is_eviction or method == "DELETE"):
            return await super().request(method, path, **options)
        pod = self._found(path.removesuffix("/eviction"))
        broker_id = int(pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"])
        if is_eviction and not self.allows_eviction(broker_id):
            raise Unavailable("429: Cannot evict pod as it would violate the pod's disruption budget")
        await self.terminate(broker_id)
        return pod

    async def _list(self, path, query):
        """List without a deep copy, which would take most of a scenario's time."""
        items = [obj for where, obj in self.objects.items() if where.startswith(path) and matches(obj, query)]
        version = str(next(self._versions))
        return {"items": orjson.loads(orjson.dumps(items)), "metadata": {"resourceVersion": version}}

    def allows_eviction(self, broker_id: int) -> bool:
        """Apply the rules of the eviction API for a Cluster with several brokers."""
        pods = self.pods()
        pod = pods[broker_id]
        if is_terminating(pod) or pod["status"]["phase"] == "Pending":
            return True
        healthy = sum(map(is_ready, pods.values()))
        desired = self.objects[STATEFUL_SET]["spec"]["replicas"] - self.max_unavailable()
        return healthy > desired if is_ready(pod) else healthy >= desired

    async def terminate(self, broker_id: int) -> None:
        """Delete a pod. If it has a node, it stays until its kubelet removes it."""
        pod = self.pods()[broker_id]
        if is_terminating(pod):
            return
        self._on_stop(broker_id)
        if not self.node_of(broker_id):
            await self.remove(pod_path(broker_id))
            return
        metadata = pod["metadata"] | {"deletionTimestamp": format_time(self._now_ms() + GRACE_PERIOD_MS)}
        await self.put(pod_path(broker_id), pod | {"metadata": metadata})

    async def step(self) -> None:
        """Schedule the existing pods first, so that a pod that was waiting gets a free node before a new pod does."""
        if STATEFUL_SET not in self.objects:
            return
        for broker_id in self.pods():
            if not self.node_of(broker_id):
                await self._schedule(broker_id)
        await self._follow_stateful_set()

    async def _follow_stateful_set(self) -> None:
        stateful_set = self.objects[STATEFUL_SET]
        replicas, template = stateful_set["spec"]["replicas"], stateful_set["spec"]["template"]
        generation = stateful_set["metadata"]["generation"]
        status = stateful_set.get("status") or {}
        revision = (
            status["updateRevision"]
            if status.get("observedGeneration") == generation
            else revision_of(template)
        )
        pods = self.pods()
        for broker_id in sorted(set(range(replicas)) - pods.keys()):
            await self._create_pod(broker_id, template, revision)
        for broker_id in pods.keys() - range(replicas):
            await self.terminate(broker_id)
        new_status = {
            "observedGeneration": generation,
            "replicas": len(self.pods()),
            "updateRevision": revision,
        }
        if new_status != status:
            await self.put(STATEFUL_SET, stateful_set | {"status": new_status})

    async def _create_pod(self, broker_id: int, template: Object, revision: str) -> None:
        labels = {"apps.kubernetes.io/pod-index": str(broker_id), "controller-revision-hash": revision}
        metadata = template["metadata"] | {
            "name": f"{NAME}-broker-{broker_id}",
            "namespace": NAMESPACE,
            "labels": template["metadata"]["labels"] | labels,
            "creationTimestamp": format_time(self._now_ms()),
        }
        await self.put(
            pod_path(broker_id),
            {"metadata": metadata, "spec": template["spec"], "status": {"phase": "Pending"}},
        )

    def _free_nodes(self) -> list[str]:
        used = set(map(self.node_of, self.pods()))
        nodes = [obj for path, obj in sorted(self.objects.items()) if path.startswith(NODES)]
        return [
            node["metadata"]["name"]
            for node in nodes
            if node["metadata"]["name"] not in used and not node["spec"]
        ]

    async def _schedule(self, broker_id: int) -> None:
        volume_zone = self.volume_zones.get(broker_id)
        nodes = [node for node in self._free_nodes() if volume_zone in (None, zone_of(node))]
        if not nodes:
            condition = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}
            await self.set_pod_status(broker_id, conditions=[condition])
            return
        used_zones = [zone_of(node) for node in map(self.node_of, self.pods()) if node]
        node = min(nodes, key=lambda node: used_zones.count(zone_of(node)))
        self.volume_zones[broker_id] = zone_of(node)
        pod = self.pods()[broker_id]
        status = {"phase": "Pending", "startTime": format_time(self._now_ms())}
        await self.put(
            pod_path(broker_id), pod | {"spec": pod["spec"] | {"nodeName": node}, "status": status}
        )
