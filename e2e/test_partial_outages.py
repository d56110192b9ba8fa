"""A control plane or network that works only in part stops no client that healthy brokers could serve.

The tests share a Cluster, which has ten Topics at first and 300 for the last tests. Each test checks the clients before
the status, so that a missing condition cannot hide an outage.
"""

import contextlib
import json
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from confluent_kafka import Producer

from e2e import documented, operators
from e2e.api_faults import applied, broken_webhook, throttled
from e2e.demo import READY_S, BrokerPod, Demo
from e2e.environment import CHART, INSIDE_LISTENER, Hooks
from e2e.installation import RELEASE, remove_namespace
from e2e.kube import Kube, condition, is_ready, wait_for
from e2e.names import SYSTEM
from e2e.writers import writing

pytestmark = pytest.mark.e2e

NAMESPACE = "strandline-partial"
TOPIC, PARTITIONS = "orders", range(6)
FAULT_S = 45.0
# Longer than the two Lease durations for which the operator stays cautious after a fault.
AFTERMATH_S = 25.0
# A pause of this length is an outage, although the clients' retries hide it.
STALL_S = 8.0
DEMOTION_S = 20.0


class StatusLog:
    """Records when the Cluster's status first shows each problem, in seconds since the start of a `with` block."""

    def __init__(self, cluster: Demo) -> None:
        self.began = time.monotonic()
        self._cluster = cluster
        self._seen_after_s: dict[str, float] = {}
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._poll)

    def __enter__(self) -> StatusLog:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def _poll(self) -> None:
        while not self._ended.wait(1.0):
            status = self._cluster.cluster()["status"]
            for entry in (*status["conditions"], *status.get("problems", ())):
                text = f"{entry['reason']}: {entry['message']}"
                if entry["message"] and text not in self._seen_after_s:
                    self._seen_after_s[text] = time.monotonic() - self.began
                    print(f"{self._seen_after_s[text]:5.0f} s  {text}")

    def sleep_until(self, elapsed_s: float) -> None:
        """Return `elapsed_s` after the start."""
        time.sleep(max(0.0, self.began + elapsed_s - time.monotonic()))

    def assert_named(self, *words: str) -> None:
        """Check that one problem had all these words within `FAULT_S`."""
        in_time = [text for text, after_s in self._seen_after_s.items() if after_s <= FAULT_S]
        assert any(all(word in text for word in words) for text in in_time), f"the status lacks {words}"


def _manifest(kind: str, name: str, **spec: Any) -> dict[str, Any]:
    metadata = {"name": name, "namespace": NAMESPACE}
    return {"apiVersion": "strandline.io/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec}


def _partitions(cluster: Demo) -> dict[str, dict[str, Any]]:
    """Return the stored state of every partition, including those of internal topics."""
    return {
        f"{slice_['metadata']['name']}/{index}": state
        for slice_ in cluster.kube.customs(NAMESPACE, "partitionsets")
        for index, state in enumerate(slice_["spec"]["partitions"])
    }


def _leaderships(cluster: Demo) -> dict[str, tuple[int, int]]:
    return {name: (state["leader"], state["leaderEpoch"]) for name, state in _partitions(cluster).items()}


def _prepare(cluster: Demo, *, topic_count: int) -> BrokerPod:
    """Add Topics, wait for a stable Cluster, and return a leader that is not on the active operator's node."""
    kube = cluster.kube
    cluster.wait_until_ready()
    nodes = [pod.node for pod in cluster.brokers()]
    assert len(set(nodes)) == len(nodes), f"a node's fault would affect several brokers: {nodes}"
    for_cluster = {"clusterRef": {"name": cluster.name}}
    numbers = range(len(kube.customs(NAMESPACE, "topics")), topic_count)
    if numbers:
        kube.with_objects(
            [_manifest("Topic", f"idle-{number}", partitions=1, **for_cluster) for number in numbers],
            "create",
        )
    wait_for(lambda: all(map(is_ready, kube.customs(NAMESPACE, "topics"))), READY_S, "the Topics", 2.0)

    def is_stable() -> bool:
        states = _partitions(cluster).values()
        return all(state["leader"] == state["replicas"][0] and len(state["isr"]) == 3 for state in states)

    wait_for(is_stable, READY_S, "preferred leaders and full ISRs", 2.0)
    wait_for(
        lambda: condition(cluster.cluster(), "Ready")["reason"] == "Ready", READY_S, "earlier warnings to end"
    )
    active, _ = operators.active_and_standby(kube)
    victim, _ = cluster.victim(TOPIC, spared_node=active.node)
    return victim


def _wait_for_failover(cluster: Demo, victim: BrokerPod, timeout_s: float) -> None:
    """Wait until every partition has a leader and an ISR without the victim."""

    def has_failed_over(state: dict[str, Any]) -> bool:
        return state["leader"] not in (-1, victim.broker_id) and len(state["isr"]) == 2

    began = time.monotonic()
    wait_for(lambda: all(map(has_failed_over, _partitions(cluster).values())), timeout_s, "the failover", 1.0)
    print(f"the failover took {time.monotonic() - began:.0f} s")


def _write_to_every_topic(cluster: Demo) -> None:
    errors: list[object] = []
    producer = Producer({"bootstrap.servers": cluster.outside(), "log_level": 2})
    topics = cluster.kube.customs(NAMESPACE, "topics")
    for topic in topics:
        producer.produce(topic["metadata"]["name"], b"x", on_delivery=lambda error, _: errors.append(error))
    producer.flush(20)
    assert errors == [None] * len(topics)


@contextlib.contextmanager
def _cut(hooks: Hooks, verb: str, node: str, *addresses: str) -> Iterator[None]:
    try:
        hooks(verb, node, *addresses)
        yield
    finally:
        hooks("heal", node)


@pytest.fixture(scope="module")
def cluster(operator: Kube) -> Iterator[Demo]:
    if not operator.environment.is_lab:
        pytest.skip("these faults need the lab: `make e2e-lab`")
    spec = {
        "replicas": 3,
        "podSpread": "Required",
        "config": {"min.insync.replicas": "2"},
        "listeners": [INSIDE_LISTENER, operator.environment.outside_listener()],
    }
    topic = _manifest("Topic", TOPIC, clusterRef={"name": "demo"}, partitions=len(PARTITIONS))
    cluster = Demo(operator, NAMESPACE)
    operator.kubectl("create", "namespace", NAMESPACE)
    try:
        operator.with_objects([_manifest("Cluster", cluster.name, **spec), topic], "create")
        yield cluster
    finally:
        if not operator.environment.keep:
            remove_namespace(operator, NAMESPACE)


def _assert_harmless(cluster: Demo, fault: contextlib.AbstractContextManager[None]) -> None:
    """Check that neither a fault nor its end changes a leader or delays a write."""
    _prepare(cluster, topic_count=10)
    with writing(cluster.outside(), TOPIC, PARTITIONS) as writers:
        before = _leaderships(cluster)
        with fault, StatusLog(cluster) as status:
            status.sleep_until(FAULT_S)
        time.sleep(AFTERMATH_S)
        writers.assert_no_gap(status.began, STALL_S)
        changed = before.items() - _leaderships(cluster).items()
        assert not changed, f"{len(changed)} of {len(before)} leaderships changed"
    status.assert_named("LeasesOverdue", "API server")


def test_throttled_brokers_keep_their_leaderships(cluster: Demo) -> None:
    _assert_harmless(cluster, throttled(cluster.kube, NAMESPACE, f"{cluster.name}-broker"))


def test_a_webhook_that_rejects_all_writes_changes_no_leader(cluster: Demo, tmp_path: Path) -> None:
    _assert_harmless(cluster, broken_webhook(cluster.kube, tmp_path, hangs=False))


def test_the_documented_exemption_covers_what_a_failover_writes(cluster: Demo, tmp_path: Path) -> None:
    def is_writable(resource: str) -> bool:
        try:
            cluster.kube.kubectl(
                "annotate", resource, "--all", "--namespace", NAMESPACE, "--dry-run=server", "a=b"
            )
        except AssertionError as error:
            if "failed calling webhook" not in str(error):
                raise
            return False
        return True

    _prepare(cluster, topic_count=10)
    exemption = yaml.safe_load(documented.sample("matchConditions:"))["matchConditions"]
    with broken_webhook(cluster.kube, tmp_path, hangs=False, match_conditions=exemption):
        wait_for(lambda: not is_writable("topics.strandline.io"), FAULT_S, "the webhook to reject Topics")
        assert all(map(is_writable, ("leases", "partitionsets", "clusterstates")))


def test_a_broker_that_is_cut_from_its_peers_is_demoted(cluster: Demo, hooks: Hooks) -> None:
    cluster.patch({"config": {"slow.broker.demotion.enable": "true"}})
    victim = _prepare(cluster, topic_count=10)
    peers = [pod.ip for pod in cluster.brokers() if pod.name != victim.name]
    with (
        writing(cluster.outside(), TOPIC, PARTITIONS) as writers,
        _cut(hooks, "cut-pods", victim.node, *peers),
        StatusLog(cluster) as status,
    ):
        _wait_for_failover(cluster, victim, DEMOTION_S)
        writers.wait_for_progress()
        writers.assert_no_gap(status.began, DEMOTION_S)
        status.sleep_until(DEMOTION_S + 5)
    status.assert_named("BrokerDemoted", f"the network of broker {victim.broker_id}")


def test_new_clients_start_while_a_broker_is_cut_from_its_peers(cluster: Demo, hooks: Hooks) -> None:
    cluster.patch(
        {"config": {"slow.broker.demotion.enable": "false"}}
    )  # A demotion would keep the peers ready.
    victim = _prepare(cluster, topic_count=10)
    peers = [pod.ip for pod in cluster.brokers() if pod.name != victim.name]
    of_peers = sorted(set(PARTITIONS) - set(cluster.led_by(TOPIC, victim.broker_id)))
    service = cluster.kube.core.read_namespaced_service(f"{cluster.name}-bootstrap", NAMESPACE)
    with (
        writing(cluster.outside(), TOPIC, PARTITIONS),  # The ISR of an idle partition does not shrink.
        _cut(hooks, "cut-pods", victim.node, *peers),
        StatusLog(cluster) as status,
    ):
        wait_for(lambda: not any(pod.ready for pod in cluster.brokers()), 90.0, "all pods to be unready", 1.0)
        time.sleep(5.0)  # The nodes must have seen the change of the endpoints.
        with writing(cluster.outside(), TOPIC, of_peers):
            socket.create_connection((service.spec.cluster_ip, 9092), timeout=5).close()
        status.sleep_until(FAULT_S)
    status.assert_named("LeaderUnreachable", f"cannot fetch from broker {victim.broker_id}")
    cluster.patch({"config": {"slow.broker.demotion.enable": None}})


def _assert_slow_failover(
    cluster: Demo, hooks: Hooks, folder: Path, victim: BrokerPod, limit_s: float
) -> None:
    """Power a leader's node off while every write to the API server takes 10 s."""
    try:
        with (
            # A lost node closes no connection, and librdkafka would wait 60 s for its response by default.
            writing(cluster.outside(), TOPIC, PARTITIONS, request_timeout_ms=10_000) as writers,
            broken_webhook(cluster.kube, folder, hangs=True),
            StatusLog(cluster) as status,
        ):
            status.sleep_until(5.0)
            hooks("node-off", victim.node)
            _wait_for_failover(cluster, victim, limit_s)
            writers.wait_for_progress()
            writers.assert_no_gap(status.began, limit_s)
            status.sleep_until(FAULT_S)
    finally:
        hooks("node-on", victim.node)
    status.assert_named("API server")


def test_ten_topics_fail_over_while_a_webhook_hangs(cluster: Demo, hooks: Hooks, tmp_path: Path) -> None:
    _assert_slow_failover(cluster, hooks, tmp_path, _prepare(cluster, topic_count=10), limit_s=60.0)


def _flow_schema(kube: Kube, release: str, *broker_accounts: str) -> list[dict[str, Any]]:
    values = json.dumps({"enabled": True, "brokerAccounts": broker_accounts})
    text = kube.helm(
        "template", release, str(CHART), "--namespace", SYSTEM, "--show-only=templates/flow-schema.yaml",
        "--set-json", f"flowSchema={values}",
    )  # fmt: skip
    return list(yaml.safe_load_all(text))


def _request_count(kube: Kube, release: str) -> float:
    series = f'apiserver_flowcontrol_dispatched_requests_total{{flow_schema="{SYSTEM}-{release}"'
    lines = kube.kubectl("get", "--raw", "/metrics").splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(series))


def test_the_flow_schema_of_the_chart_matches_the_operator_and_the_brokers(cluster: Demo) -> None:
    kube, window_s = cluster.kube, 60.0
    _prepare(cluster, topic_count=300)
    # The brokers get a second copy, so that the API server counts their requests separately.
    objects = _flow_schema(kube, RELEASE) + _flow_schema(
        kube, "brokers", f"{NAMESPACE}/{cluster.name}-broker"
    )
    with applied(kube, objects), writing(cluster.outside(), TOPIC, PARTITIONS):
        time.sleep(AFTERMATH_S)  # The new Topics get their sizes.
        before = {release: _request_count(kube, release) for release in (RELEASE, "brokers")}
        time.sleep(window_s)
        rates = {
            release: (_request_count(kube, release) - count) / window_s for release, count in before.items()
        }
    print(f"requests per second: operators {rates[RELEASE]:.2f}, brokers {rates['brokers']:.2f}")
    assert all(rates.values())


def test_clients_leave_a_leader_whose_node_lost_the_api_server(cluster: Demo, hooks: Hooks) -> None:
    victim = _prepare(cluster, topic_count=300)
    with (
        writing(cluster.outside(), TOPIC, PARTITIONS) as writers,
        _cut(hooks, "cut-api", victim.node),
        StatusLog(cluster) as status,
    ):
        status.sleep_until(30.0)
        resumed_by, settled = time.monotonic(), _partitions(cluster)
        status.sleep_until(FAULT_S)
        writers.assert_no_gap(status.began, 30.0)
        writers.assert_no_gap(resumed_by, STALL_S)
        _write_to_every_topic(cluster)
        status.sleep_until(65.0)
        changed = [name for name, state in _partitions(cluster).items() if state != settled[name]]
        assert not changed, f"the state of {len(changed)} partitions changed after 30 s"
    status.assert_named("ApiServerUnreachable", f"broker {victim.broker_id}")


def test_300_topics_fail_over_while_a_webhook_hangs(cluster: Demo, hooks: Hooks, tmp_path: Path) -> None:
    # The limit is the Java producer's default delivery.timeout.ms, after which its writes fail.
    _assert_slow_failover(cluster, hooks, tmp_path, _prepare(cluster, topic_count=300), limit_s=120.0)
