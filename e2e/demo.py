"""The Cluster under test: its brokers' locations, its partition leaders, and its addresses for external clients."""

import contextlib
import uuid
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from e2e.environment import INSIDE_LISTENER
from e2e.kube import Kube, is_ready, wait_for

CONTAINER = "broker"
READY_S = 300.0


@dataclass(frozen=True, slots=True)
class BrokerPod:
    """The status of a broker's pod. `container_id` is the id in the node's runtime, or empty while no container runs."""

    broker_id: int
    name: str
    uid: str
    node: str
    ip: str
    ready: bool
    container_id: str
    restarts: int
    revision: str
    image: str


@dataclass(frozen=True, slots=True)
class Demo:
    """One Cluster in one namespace."""

    kube: Kube
    namespace: str
    name: str = "demo"

    def add_outside_listener(self) -> None:
        """Add a listener for external clients, which causes a rolling restart."""
        self.patch({"listeners": [INSIDE_LISTENER, self.kube.environment.outside_listener()]})
        wait_for(self._has_outside_service, READY_S, "the Service of the listener")
        self.wait_until_ready()

    def _has_outside_service(self) -> bool:
        names = self.kube.kubectl("get", "services", "--namespace", self.namespace, "--output", "name")
        return f"service/{self.name}-bootstrap-outside" in names.split()

    def patch(self, spec: dict[str, Any]) -> None:
        """Merge a patch into the Cluster's spec."""
        self.kube.patch(self.namespace, "clusters", self.name, {"spec": spec})

    def cluster(self) -> dict[str, Any]:
        """Return the Cluster."""
        found = self.kube.custom(self.namespace, "clusters", self.name)
        assert found is not None, f"the Cluster {self.namespace}/{self.name} is gone"
        return found

    def flush(self) -> None:
        """Request a flush, and wait until it is complete."""
        request = uuid.uuid4().hex
        annotations = {"strandline.io/flush": request}
        self.kube.patch(self.namespace, "clusters", self.name, {"metadata": {"annotations": annotations}})

        def is_flushed() -> bool:
            return bool(self.cluster()["status"].get("flush", {}).get("completedRequest") == request)

        wait_for(is_flushed, READY_S, "the flush", interval_s=1.0)

    def wait_until_ready(self, timeout_s: float = READY_S) -> None:
        """Wait until the Cluster is ready, all replicas are in sync, and all pods are ready and up to date."""
        wait_for(self.is_well, timeout_s, f"{self.name} to be well: {self._doing()}")

    def is_well(self) -> bool:
        """Return whether the Cluster is ready, all replicas are in sync, and no change is in progress."""
        cluster = self.cluster()
        status = cluster.get("status") or {}
        if not is_ready(cluster) or status.get("underReplicated") or status.get("offline"):
            return False
        if any(one["type"] == "Reconciling" and one["status"] == "True" for one in status["conditions"]):
            return False
        stateful_set = self.kube.apps.read_namespaced_stateful_set(
            f"{self.name}-broker", self.namespace, _request_timeout=15
        )
        if stateful_set.status.observed_generation != stateful_set.metadata.generation:
            return False
        newest = stateful_set.status.update_revision
        brokers = self.brokers()
        return len(brokers) == cluster["spec"]["replicas"] and all(
            broker.ready and broker.revision == newest for broker in brokers
        )

    @contextlib.contextmanager
    def staying_ready(self) -> Iterator[None]:
        """Watch every version of the Cluster during the block, and fail if its condition `Ready` was ever not true."""
        ready = '.status.conditions[?(@.type=="Ready")]'
        output = f'--output=jsonpath={{{ready}.status}} {{{ready}.message}}{{"\\n"}}'
        with self.kube.start_kubectl(
            "get", "cluster.strandline.io", self.name, "--namespace", self.namespace, "--watch", output
        ) as watch:
            assert watch.stdout is not None
            try:
                seen = [watch.stdout.readline()]
                yield
                assert watch.poll() is None, "the watch ended early"
            finally:
                watch.terminate()
            seen += watch.stdout.readlines()
        print(f"Ready in {len(seen)} versions of the Cluster:\n", *dict.fromkeys(seen), end="")
        assert len(seen) > 1, "the Cluster did not change"
        assert all(line.startswith("True ") for line in seen), seen

    def _doing(self) -> str:
        return f"kubectl -n {self.namespace} describe cluster {self.name}"

    def brokers(self) -> list[BrokerPod]:
        """Return the brokers' pods by broker id. Terminating pods count as not ready."""
        pods = self.kube.core.list_namespaced_pod(
            self.namespace, label_selector=f"strandline.io/cluster={self.name}", _request_timeout=15
        ).items
        found = [_broker_pod(pod) for pod in pods if "apps.kubernetes.io/pod-index" in pod.metadata.labels]
        return sorted(found, key=lambda pod: pod.broker_id)

    def broker(self, broker_id: int) -> BrokerPod:
        """Return one broker's pod."""
        return next(pod for pod in self.brokers() if pod.broker_id == broker_id)

    def delete_pod(self, pod: BrokerPod, *options: str) -> None:
        """Request the deletion of a pod."""
        self.kube.kubectl("delete", "pod", "--namespace", self.namespace, pod.name, "--wait=false", *options)

    def leaderships(self, topic: str) -> dict[int, tuple[int, int]]:
        """Return the leader (-1 for none) and the leader epoch of every partition of a topic."""
        slices = self.kube.customs(self.namespace, "partitionsets", f"strandline.io/cluster={self.name}")
        found: dict[int, tuple[int, int]] = {}
        for slice_ in slices:
            spec = slice_["spec"]
            if spec["topicName"] == topic and not spec.get("deleting"):
                first = spec["slice"] * 100
                found |= {
                    first + i: (state["leader"], state["leaderEpoch"])
                    for i, state in enumerate(spec["partitions"])
                }
        return found

    def led_by(self, topic: str, broker_id: int) -> list[int]:
        """Return the partitions of a topic that a broker leads."""
        return [
            partition for partition, (leader, _) in self.leaderships(topic).items() if leader == broker_id
        ]

    def victim(self, topic: str, spared_node: str = "") -> tuple[BrokerPod, list[int]]:
        """Return the broker outside `spared_node` that leads the most partitions of a topic, and those partitions."""
        counts = Counter(leader for leader, _ in self.leaderships(topic).values())
        pods = [pod for pod in self.brokers() if pod.node != spared_node]
        pod = max(pods, key=lambda pod: counts[pod.broker_id])
        partitions = self.led_by(topic, pod.broker_id)
        assert partitions, f"{pod.name} leads nothing of {topic}"
        return pod, partitions

    def outside(self) -> str:
        """Return the bootstrap address for external clients: the mapped ports, or a port on every node."""
        spec = self.cluster()["spec"]
        for listener in spec["listeners"]:
            if "advertisedPort" in listener:
                host, first = listener["advertisedHost"], listener["advertisedPort"]
                return ",".join(f"{host}:{first + broker_id}" for broker_id in range(spec["replicas"]))
        service = self.kube.core.read_namespaced_service(
            f"{self.name}-bootstrap-outside", self.namespace, _request_timeout=15
        )
        port = service.spec.ports[0].node_port
        return ",".join(f"{address}:{port}" for address in self.node_addresses())

    def node_addresses(self) -> list[str]:
        """Return the IP addresses of the nodes."""
        nodes = self.kube.core.list_node(_request_timeout=15).items
        return [
            address.address
            for node in nodes
            for address in node.status.addresses
            if address.type == "InternalIP"
        ]

    def inside(self) -> str:
        """Return the bootstrap address for clients in pods."""
        return f"{self.name}-bootstrap.{self.namespace}.svc:9092"


def _broker_pod(pod: Any) -> BrokerPod:
    statuses = [one for one in pod.status.container_statuses or () if one.name == CONTAINER]
    running = [one for one in statuses if one.state.running is not None]
    conditions = {one.type: one.status for one in pod.status.conditions or ()}
    return BrokerPod(
        broker_id=int(pod.metadata.labels["apps.kubernetes.io/pod-index"]),
        name=pod.metadata.name,
        uid=pod.metadata.uid,
        node=pod.spec.node_name or "",
        ip=pod.status.pod_ip or "",
        ready=conditions.get("Ready") == "True" and pod.metadata.deletion_timestamp is None,
        container_id=running[0].container_id.rpartition("/")[2] if running else "",
        restarts=sum(one.restart_count for one in statuses),
        revision=pod.metadata.labels.get("controller-revision-hash", ""),
        image=next(one.image for one in pod.spec.containers if one.name == CONTAINER),
    )
