"""Maintenance that meets a fault, or other maintenance, on the production Cluster.

The tests check what waits for what, and what the status says. They set no limit on pauses. They share the Cluster and its
applications, and `-k` selects any of them. To save time, the last two leave a fourth broker and an update behind.
"""

import contextlib
import json
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import Any

import pytest

from e2e import installation
from e2e.demo import READY_S, BrokerPod
from e2e.kube import GROUP, VERSION, Kube, condition, wait_for
from e2e.live.cluster import LiveCluster, own_installation, running
from e2e.live.timeline import watching
from e2e.production import CLUSTER, HOME, SPARE_NODE, WORKING_S, ZONE

pytestmark = pytest.mark.e2e

# The StatefulSet and the disruption budget have this name.
BROKERS = f"{CLUSTER}-broker"
# The spare node is in the same zone.
FIRST_NODE = "node-1"
BUDGET_REJECTION = "would violate the pod's disruption budget"


@pytest.fixture(scope="module")
def live(
    kube: Kube, bucket: dict[str, str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[LiveCluster]:
    with own_installation(kube):
        installation.install_image(kube, kube.environment.image)
        with running(kube, bucket, tmp_path_factory.mktemp("overlaps")) as cluster:
            yield cluster


@pytest.fixture(autouse=True)
def ready(live: LiveCluster, request: pytest.FixtureRequest) -> Iterator[None]:
    """Begin with a healthy Cluster, and end when every client makes progress."""
    live.kube.wait_for_nodes()
    live.cluster.wait_until_ready()
    with live.observing(request.node.name):
        yield


def _broker_on(live: LiveCluster, node: str) -> BrokerPod:
    return next(pod for pod in live.cluster.brokers() if pod.node == node)


def _unchanged(live: LiveCluster, pods: list[BrokerPod]) -> list[BrokerPod]:
    """Return those of the pods that still exist and are not being deleted."""
    current = live.kube.core.list_namespaced_pod(HOME).items
    uids = {pod.metadata.uid for pod in current if pod.metadata.deletion_timestamp is None}
    return [pod for pod in pods if pod.uid in uids]


def _wait_for_condition(live: LiveCluster, kind: str, words: str) -> None:
    def is_shown() -> bool:
        entry = condition(live.cluster.cluster(), kind)
        return entry.get("status") == "True" and words in entry["message"]

    wait_for(is_shown, WORKING_S, f"the condition {kind} to say {words!r}", interval_s=1.0)


def _wait_for_open_budget(live: LiveCluster) -> None:
    query = ("get", "pdb", BROKERS, "--namespace", HOME, "--output=jsonpath={.status.disruptionsAllowed}")
    wait_for(lambda: live.kube.kubectl(*query) == "1", WORKING_S, "an open budget", interval_s=2.0)


def _drain(live: LiveCluster, node: str, *options: str, timeout_s: float = WORKING_S) -> None:
    """Evict the broker of a node, and uncordon the node. Raises AssertionError with the output of kubectl."""
    selection = ("--delete-emptydir-data", f"--pod-selector=strandline.io/cluster={CLUSTER}")
    live.timeline.note(f"draining {node}")
    try:
        live.kube.kubectl("drain", node, *selection, *options, f"--timeout={timeout_s}s", timeout_s=READY_S)
    finally:
        live.kube.kubectl("uncordon", node)


def _assert_drain_is_rejected(live: LiveCluster, node: str) -> None:
    with pytest.raises(AssertionError, match=BUDGET_REJECTION):
        _drain(live, node, timeout_s=8)


def _scale(live: LiveCluster, count: int) -> None:
    live.timeline.note(f"scaling to {count} brokers")
    live.cluster.patch({"replicas": count})


def _request_restart(live: LiveCluster) -> None:
    live.kube.kubectl("rollout", "restart", "statefulset", BROKERS, "--namespace", HOME)


@contextlib.contextmanager
def _requested_restart(live: LiveCluster) -> Iterator[None]:
    """Request a rolling restart, and withdraw the request after the block."""
    _request_restart(live)
    try:
        yield
    finally:
        metadata = {"annotations": {"kubectl.kubernetes.io/restartedAt": None}}
        patch = json.dumps({"spec": {"template": {"metadata": metadata}}})
        live.kube.kubectl("patch", "statefulset", BROKERS, "--namespace", HOME, "--patch", patch)

    def is_withdrawn() -> bool:
        return condition(live.cluster.cluster(), "RollingUpdate").get("status") != "True"

    wait_for(is_withdrawn, WORKING_S, "the end of the update", interval_s=1.0)


@contextlib.contextmanager
def _repeating(action: Callable[[], None], interval_s: float) -> Iterator[None]:
    """Call `action` in a thread until the block ends."""
    stop = threading.Event()

    def repeat() -> None:
        action()
        while not stop.wait(interval_s):
            action()

    with ThreadPoolExecutor(1) as pool:
        repeating = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        repeating.result()


@contextlib.contextmanager
def _powered_off(live: LiveCluster, node: str) -> Iterator[None]:
    live.timeline.note(f"{node} loses power")
    live.hooks("node-off", node)
    try:
        yield
    finally:
        live.hooks("node-on", node)


def test_failing_dns_holds_drains_and_updates(live: LiveCluster) -> None:
    words = "DNS does not respond to lookups of the brokers' Service"
    pods = live.cluster.brokers()
    _wait_for_open_budget(live)
    live.hooks("dns-pause")
    try:
        _wait_for_condition(live, "EvictionsBlocked", words)
        with _requested_restart(live):
            _assert_drain_is_rejected(live, FIRST_NODE)
            _wait_for_condition(live, "RollingUpdate", words)
    finally:
        live.hooks("dns-resume")
    _wait_for_open_budget(live)
    assert _unchanged(live, pods) == pods


def test_a_pending_broker_holds_an_update(live: LiveCluster) -> None:
    pods = live.cluster.brokers()
    live.kube.kubectl("cordon", SPARE_NODE)
    try:
        _scale(live, 4)
        _wait_for_condition(live, "EvictionsBlocked", "no node has room for broker 3")
        with _requested_restart(live):
            _wait_for_condition(live, "RollingUpdate", "no node has room for broker 3; add a node")
            assert _unchanged(live, pods) == pods
    finally:
        _scale(live, 3)
        live.cluster.wait_until_ready()
        live.kube.kubectl("uncordon", SPARE_NODE)
    assert _unchanged(live, pods) == pods


def test_the_node_of_a_crashing_broker_can_be_drained(live: LiveCluster) -> None:
    _wait_for_open_budget(live)
    victim = _broker_on(live, "node-2")
    others = [pod for pod in live.cluster.brokers() if pod.uid != victim.uid]

    def kill() -> None:
        for pod in live.cluster.brokers():
            if pod.uid == victim.uid and pod.container_id:
                with contextlib.suppress(subprocess.CalledProcessError):  # The pod's status lags.
                    live.hooks("signal", pod.node, pod.container_id, "KILL")

    def is_crashing() -> bool:
        pod = live.cluster.broker(victim.broker_id)
        return pod.restarts > victim.restarts and not pod.ready

    with _repeating(kill, interval_s=1.0):
        wait_for(is_crashing, WORKING_S, "a crash loop", interval_s=1.0)
        _drain(live, victim.node)
    assert _unchanged(live, [victim, *others]) == others


def test_a_dead_node_holds_every_drain_but_its_own(live: LiveCluster) -> None:
    _wait_for_open_budget(live)
    victim = _broker_on(live, "node-3")
    others = [pod for pod in live.cluster.brokers() if pod.uid != victim.uid]

    def renew_node_lease() -> None:
        """Keep the node and its pod ready, as Kubernetes does for 50 s by default. The lab notices an outage sooner."""
        patch = json.dumps({"spec": {"renewTime": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")}})
        live.kube.kubectl("patch", "lease", victim.node, "--namespace=kube-node-lease", "--patch", patch)

    with _powered_off(live, victim.node):
        with _repeating(renew_node_lease, interval_s=3.0):
            _wait_for_condition(live, "EvictionsBlocked", f"broker {victim.broker_id} has no Lease")
            _assert_drain_is_rejected(live, FIRST_NODE)
            assert live.cluster.broker(victim.broker_id).ready, "Kubernetes itself has rejected the drain"
        # Only the node's kubelet could confirm that the evicted pod is gone.
        _drain(live, victim.node, "--skip-wait-for-delete-timeout=1")
        assert _unchanged(live, [victim, *others]) == others


def test_a_scale_up_beside_a_dead_broker_keeps_every_zone(live: LiveCluster) -> None:
    kube = live.kube
    zone_of_node = {node.metadata.name: node.metadata.labels[ZONE] for node in kube.core.list_node().items}
    zones = {pod.broker_id: zone_of_node[pod.node] for pod in live.cluster.brokers()}
    zones[3] = zone_of_node[SPARE_NODE]
    victim = _broker_on(live, FIRST_NODE)
    placements: set[frozenset[int]] = set()

    def note_placements(slice_: dict[str, Any]) -> None:
        for state in slice_["spec"]["partitions"]:
            placements.add(frozenset(state["replicas"]).difference(state.get("removing", ())))

    def has_planned_without_victim() -> bool:
        statuses = [rebalance.get("status", {}) for rebalance in kube.customs(HOME, "rebalances")]
        done = [status["brokers"] for status in statuses if status.get("phase") == "Done"]
        return any(3 in brokers and victim.broker_id not in brokers for brokers in done)

    def has_spread() -> bool:
        return any(3 in state["replicas"] for state in live.partitions()) and live.cluster.is_well()

    slices = (kube.custom_objects.list_namespaced_custom_object, GROUP, VERSION, HOME, "partitionsets")
    with watching(note_placements, *slices):
        with _powered_off(live, victim.node):
            # A new broker can start before the victim's Lease expires, and the plan would then include the victim.
            _wait_for_condition(live, "Reconciling", "2 of 3 brokers run")
            _scale(live, 4)
            wait_for(has_planned_without_victim, READY_S, "a Rebalance during the outage", interval_s=2.0)
            assert live.cluster.broker(3).node == SPARE_NODE
        wait_for(has_spread, 2 * READY_S, "replicas on the new broker", interval_s=2.0)
    assert any(3 in replicas for replicas in placements)
    assert all(len({zones[broker_id] for broker_id in replicas}) == 3 for replicas in placements), placements


def test_an_update_yields_to_a_waiting_drain(live: LiveCluster) -> None:
    pods = live.cluster.brokers()
    old_uids = {pod.uid for pod in pods}
    began = time.time()
    _request_restart(live)

    def has_restarted_one() -> bool:
        return any(pod.uid not in old_uids and pod.node for pod in live.cluster.brokers())

    wait_for(has_restarted_one, READY_S, "the first restart", interval_s=1.0)
    # The update goes from the lowest id up, so it would reach this broker last.
    *others, drained = _unchanged(live, pods)
    assert len(others) == len(pods) - 2
    _drain(live, drained.node)
    assert _unchanged(live, others) == others, "the update has taken the budget's opening"
    assert live.timeline.find(began, "EvictionsBlocked=True", "the new address of broker")
