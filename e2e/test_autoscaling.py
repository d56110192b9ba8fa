"""Real load makes the example's HorizontalPodAutoscaler grow a Cluster from three brokers to five, and back afterwards.

The brokers have a CPU limit, so that one machine can saturate them. The test lowers the HPA's maximum and shortens its
windows. Its metric and its target are those of the example.
"""

import time
from collections.abc import Iterator
from typing import Any

import pytest
import yaml
from tests.harness.brokers.flood import assert_stored, flood

from e2e import installation, metrics_adapter
from e2e.demo import Demo
from e2e.environment import INSIDE_LISTENER, ROOT
from e2e.kube import Kube, condition, is_ready, wait_for
from e2e.measured import Measured

pytestmark = pytest.mark.e2e

EXAMPLE = ROOT / "manifests" / "examples" / "autoscaling"
NAMESPACE = "strandline-autoscaling"
TOPIC, PARTITIONS = "impressions", 10
BROKERS, MORE = 3, 5
CPU_LIMIT = "150m"
HTTP_PORT = 10092
STEP_S = 240.0
"""The limit for each change of size."""
STEADY_S = 32.0
"""How long the size must stay, which is two decisions of the HPA."""


@pytest.fixture
def elastic(operator: Kube) -> Iterator[Demo]:
    """The example's Cluster, with a CPU limit and a listener for this machine."""
    if operator.environment.port_mapping is not None or "/lab/" not in getattr(
        operator.environment.hooks, "program", ""
    ):
        pytest.skip(
            "the metrics adapter needs the API server and the pods on this machine, as with `make e2e-lab`"
        )
    cluster, topic = yaml.safe_load_all((EXAMPLE / "cluster.yaml").read_text())
    cluster["spec"] |= {
        "pod": {"resources": {"requests": {"cpu": "100m"}, "limits": {"cpu": CPU_LIMIT}}},
        "flush": "Replicated",
        "listeners": [INSIDE_LISTENER, operator.environment.outside_listener()],
    }
    cluster["spec"]["config"] |= {"offsets.topic.num.partitions": "3"}
    topic["spec"]["partitions"] = PARTITIONS
    operator.kubectl("create", "namespace", NAMESPACE)
    operator.with_objects([cluster, topic], "apply", "--namespace", NAMESPACE)
    demo = Demo(operator, NAMESPACE, cluster["metadata"]["name"])
    demo.wait_until_ready()
    wait_for(lambda: is_ready(operator.custom(NAMESPACE, "topics", TOPIC)), STEP_S, "the topic")
    yield demo
    if not operator.environment.keep:
        installation.remove_namespace(operator, NAMESPACE)


def autoscaler() -> dict[str, Any]:
    hpa: dict[str, Any] = yaml.safe_load((EXAMPLE / "hpa.yaml").read_text())
    hpa["spec"]["maxReplicas"] = MORE
    # The window for scaling up stays longer than a drain, whose copying would otherwise bring the broker back.
    for direction, window_s, period_s in (("scaleUp", 60, 60), ("scaleDown", 30, 45)):
        behavior = hpa["spec"]["behavior"][direction]
        behavior["stabilizationWindowSeconds"], behavior["policies"][0]["periodSeconds"] = window_s, period_s
    return hpa


class Timeline:
    """The sizes that the HPA has requested, with the loads that it saw."""

    def __init__(self, demo: Demo, rates: metrics_adapter.Rates) -> None:
        self._demo, self._rates, self._began = demo, rates, time.monotonic()
        self._changed_at = self._printed_at = self._began
        self.sizes = [BROKERS]
        self.lines: list[str] = []

    def note(self, what: str) -> None:
        """Record an event."""
        self.lines.append(f"{time.monotonic() - self._began:4.0f} s  {what}; loads {self._loads()}")
        print(self.lines[-1], flush=True)

    def _loads(self) -> str:
        return " ".join(f"{load:.2f}" for _, load in sorted(self._rates.latest.items()))

    def reach(self, size: int) -> None:
        """Wait until the Cluster has settled at a size, and then watch it for `STEADY_S`."""
        self._changed_at = time.monotonic()
        while self._observe() != size or not self._demo.is_well():
            if time.monotonic() > self._changed_at + STEP_S:
                kinds = "horizontalpodautoscalers.autoscaling,clusters.strandline.io,rebalances.strandline.io"
                details = self._demo.kube.kubectl("describe", kinds, "--namespace", NAMESPACE)
                pytest.fail(f"no progress towards {size} brokers for {STEP_S:.0f} s\n{details}")
            time.sleep(2.0)
        self.note(f"{size} brokers have their partitions")
        until = time.monotonic() + STEADY_S
        while time.monotonic() < until:
            assert self._observe() == size, self.lines
            time.sleep(2.0)

    def _observe(self) -> int:
        cluster = self._demo.cluster()
        size: int = cluster["spec"]["replicas"]
        if time.monotonic() > self._printed_at + 20:
            self._printed_at = time.monotonic()
            print(" ", self._loads(), condition(cluster, "Reconciling").get("message", ""), flush=True)
        if size != self.sizes[-1]:
            self.sizes.append(size)
            self._changed_at = time.monotonic()
            self.note(f"the HPA requests {size} brokers")
        return size


def test_an_hpa_follows_the_load_without_flapping(elastic: Demo, kube: Kube, measured: Measured) -> None:
    rates = metrics_adapter.Rates(
        lambda: {pod.name: f"http://{pod.ip}:{HTTP_PORT}/metrics" for pod in elastic.brokers() if pod.ip}
    )
    with metrics_adapter.serving(kube, NAMESPACE, rates):
        kube.with_objects([autoscaler()], "apply", "--namespace", NAMESPACE)
        hpa = ("--namespace", NAMESPACE, f"horizontalpodautoscalers.autoscaling/{elastic.name}")
        kube.kubectl("wait", *hpa, "--for=condition=ScalingActive", "--timeout=100s")
        timeline = Timeline(elastic, rates)
        timeline.note("the load starts")
        with flood(elastic.outside(), TOPIC, range(PARTITIONS)) as acknowledged:
            timeline.reach(MORE)
            leaders = sorted(leader for leader, _ in elastic.leaderships(TOPIC).values())
            timeline.note(f"the load ends; the leaders are {leaders}")
        timeline.reach(BROKERS)
        timeline.note(f"{len(acknowledged):,} records were acknowledged")
        measured.saw("autoscaling", timeline.lines)
        assert timeline.sizes == [3, 4, 5, 4, 3]
        assert [pod.restarts for pod in elastic.brokers()] == [0] * BROKERS
        kube.kubectl("delete", *hpa)
    assert_stored(elastic.outside(), TOPIC, acknowledged)
    assert set(leaders) == set(range(MORE))
