"""`kubectl scale` from three brokers to five and back under load loses no record and barely disrupts clients."""

import time
from collections.abc import Callable, Iterator

import pytest

from e2e.demo import Demo
from e2e.kube import Kube, condition, wait_for
from e2e.load import Underway
from e2e.measured import Measured

pytestmark = pytest.mark.e2e

BROKERS, MORE = 3, 5
SCALED_S = 300.0
CLAIMS = [f"data-demo-broker-{broker_id}" for broker_id in range(BROKERS, MORE)]


def test_a_cluster_grows_and_shrinks_under_load(demo: Demo, kube: Kube, measured: Measured) -> None:
    seen = Seen(demo, kube)
    with Underway(demo) as load:
        began = time.monotonic()
        with demo.staying_ready():
            up_s = seen.scale(MORE, lambda: seen.spread_over() == set(range(MORE)))
        assert {b for replicas in seen.replicas() for b in replicas} == set(range(MORE))
        down_s = seen.scale(BROKERS, lambda: not seen.leaving())
        gap_s = load.longest_gap(began, load.recovery(range(load.partitions), time.monotonic()))
    measured.saw("scaling", seen.lines)
    measured.note("scale-up", up_s)
    measured.note("scale-down", down_s)
    measured.note("scaling", gap_s, load.summary)
    reasons = [reason for reason, _ in kube.events(demo.namespace, demo.name)]
    assert "BrokersRemoved" in reasons
    kube.kubectl("delete", "persistentvolumeclaims", "--namespace", demo.namespace, *CLAIMS, "--timeout=60s")


class Seen:
    """The progress that a user sees, with one line for each change of the Cluster's status."""

    def __init__(self, demo: Demo, kube: Kube) -> None:
        self._demo = demo
        self._kube = kube
        self.lines: list[str] = []

    def scale(self, replicas: int, done: Callable[[], bool]) -> float:
        """Request a number of brokers, and return the seconds until `done` is true and the Cluster is healthy."""
        arguments = ("scale", "clusters.strandline.io", self._demo.name, f"--replicas={replicas}")
        self.lines.append(f"$ kubectl {' '.join(arguments)}")
        self._kube.kubectl(*arguments, "--namespace", self._demo.namespace)
        began, said = time.monotonic(), ""

        def look() -> bool:
            nonlocal said
            cluster = self._demo.cluster()
            status = cluster.get("status") or {}
            text = condition(cluster, "Reconciling").get("message") or condition(cluster, "Ready").get(
                "message"
            )
            if text != said:
                said = text or ""
                self.lines.append(
                    f"{time.monotonic() - began:5.1f} s  {status['readyReplicas']} brokers  {said}"
                )
            assert not list(self.sharing()), "two copies on one node"
            return done() and self._demo.is_well()

        wait_for(look, SCALED_S, f"{replicas} brokers", interval_s=0.5)
        return time.monotonic() - began

    def replicas(self) -> Iterator[tuple[int, ...]]:
        """Yield the replicas of each partition that is not being reassigned."""
        selector = f"strandline.io/cluster={self._demo.name}"
        for slice_ in self._kube.customs(self._demo.namespace, "partitionsets", selector):
            for state in slice_["spec"]["partitions"]:
                if not state.get("adding") and not state.get("removing"):
                    yield tuple(state["replicas"])

    def sharing(self) -> Iterator[tuple[int, ...]]:
        """Yield the brokers of partitions that have two copies on one node."""
        nodes = {pod.broker_id: pod.node for pod in self._demo.brokers()}
        for replicas in self.replicas():
            known = [nodes[broker_id] for broker_id in replicas if nodes.get(broker_id)]
            if len(set(known)) < len(known):
                yield replicas

    def spread_over(self) -> set[int]:
        """Return the brokers over which partitions were last spread."""
        return set(self._state().get("spreadOver") or ())

    def leaving(self) -> set[str]:
        """Return the brokers that are leaving."""
        return set(self._state().get("leaving") or ())

    def _state(self) -> dict[str, object]:
        (state,) = self._kube.customs(self._demo.namespace, "clusterstates")
        spec: dict[str, object] = state["spec"]
        return spec
