"""A Cluster is suspended and woken with open transactions and a share group. Nothing is lost, and no alert fires."""

import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import KafkaException

from e2e import bucketed, installation, transactions
from e2e.bucketed import TOPIC, Bucket
from e2e.demo import READY_S, Demo
from e2e.jobs import Jobs
from e2e.kube import Kube, condition, is_ready, wait_for
from e2e.names import DEPLOYMENT, SYSTEM
from e2e.prometheus import Prometheus, monitoring

pytestmark = pytest.mark.e2e

NAMESPACE = "strandline-suspension"
CLUSTER = "sleeper"
POINT_INTERVAL_S = 60
SUSPENDED_S = 150
"""Longer than StrandlineAllBrokersDown waits, and than the two intervals that StrandlineRestorePointOld allows."""
AWAKE_S = 70
"""Longer than the alerts with the shortest delay wait."""


@pytest.fixture
def sleeper(operator: Kube, bucket: Bucket) -> Iterator[Demo]:
    """A Cluster with a bucket and restore points, which was created suspended."""
    if operator.environment.port_mapping is not None or not shutil.which("prometheus"):
        pytest.skip("this needs prometheus, on a machine that reaches the pods")
    cluster = bucketed.cluster(operator.environment, CLUSTER, bucket, f"e2e-{time.time_ns()}")
    cluster["spec"]["brokerConfig"]["tiering_restore_point_interval_ms"] = POINT_INTERVAL_S * 1000
    cluster["spec"]["suspended"] = True
    operator.kubectl("create", "namespace", NAMESPACE)
    objects = [bucketed.secret(bucket), cluster, bucketed.topic(CLUSTER)]
    operator.with_objects(objects, "apply", "--namespace", NAMESPACE)
    yield Demo(operator, NAMESPACE, CLUSTER)
    installation.remove_namespace(operator, NAMESPACE)


def test_a_suspension_loses_nothing_and_raises_no_alert(sleeper: Demo, kube: Kube, tmp_path: Path) -> None:
    _wait_until_suspended(sleeper)
    assert not _names(kube, "persistentvolumeclaims"), "a broker was started"
    _wake(sleeper)
    with monitoring(kube, (SYSTEM, NAMESPACE), tmp_path) as prometheus:
        jobs, first, second = Jobs(sleeper), range(300), range(300, 600)
        jobs.produce(first)
        assert jobs.consume(len(first)) == jobs.work(len(first)) == list(first)
        jobs.produce(second)
        lasting = transactions.transactional_producer(sleeper.outside(), "lasting")
        expiring = transactions.transactional_producer(sleeper.outside(), "expiring", SUSPENDED_S * 1000)
        wait_for(lambda: prometheus.query("strandline_restore_point_age_seconds"), READY_S, "restore points")
        for producer in (lasting, expiring):
            producer.begin_transaction()
        committed = transactions.write(lasting, TOPIC, "before")
        transactions.write(expiring, TOPIC, "expired")

        _suspend_and_wake(sleeper, kube)
        woke_at = time.monotonic()

        committed += transactions.write(lasting, TOPIC, "after")
        transactions.end(lasting, commit=True)
        assert transactions.read_committed(sleeper.outside(), TOPIC, len(committed)) == sorted(committed)
        with pytest.raises(KafkaException):
            transactions.end(expiring, commit=True)
        assert jobs.consume(len(second)) == jobs.work(len(second)) == list(second)
        time.sleep(max(0.0, woke_at + AWAKE_S - time.monotonic()))
        _check_alerts(prometheus)
    events = [reason for reason, _ in kube.events(NAMESPACE, CLUSTER)]
    print("Events:", *events)
    assert "FlushIncomplete" in events, "the open transactions did not block the flush"
    assert not {"BrokersRemoved", "BrokerRestarted", "WakeIncomplete"}.intersection(events)


def test_deleting_a_suspended_cluster_marks_the_bucket(sleeper: Demo, kube: Kube) -> None:
    _wait_until_suspended(sleeper)
    _wake(sleeper)
    sleeper.patch({"suspended": True})
    _wait_until_suspended(sleeper)
    kube.kubectl("delete", "clusters.strandline.io", CLUSTER, "--namespace", NAMESPACE, timeout_s=READY_S)
    wait_for(lambda: not _names(kube, "pods,persistentvolumeclaims"), READY_S, "the removal of the volumes")
    events = [reason for reason, _ in kube.events(NAMESPACE, CLUSTER)]
    print("Events:", *events)
    assert "RestartingToMark" in events
    assert "DeletionNotMarked" not in events


def _suspend_and_wake(sleeper: Demo, kube: Kube) -> None:
    """Keep the Cluster suspended while it is scaled and the operator restarts."""
    kinds = "persistentvolumeclaims,services,leases.coordination.k8s.io"
    kept = _names(kube, kinds)
    sleeper.patch({"suspended": True})
    _wait_until_suspended(sleeper)
    stopped_at = time.monotonic()
    print(condition(sleeper.cluster(), "Ready")["message"])
    partitions = kube.customs(NAMESPACE, "partitionsets")
    scale = ("scale", "clusters.strandline.io", CLUSTER, "--namespace", NAMESPACE)
    kube.kubectl(*scale, "--replicas=1")
    kube.kubectl("rollout", "restart", f"deployment/{DEPLOYMENT}", "--namespace", SYSTEM)
    while time.monotonic() < stopped_at + SUSPENDED_S:
        assert not sleeper.brokers()
        time.sleep(2)
    kube.kubectl(*scale, "--replicas=3")
    _wait_until_suspended(sleeper)
    assert _names(kube, kinds) == kept
    assert kube.customs(NAMESPACE, "partitionsets") == partitions
    _wake(sleeper)


def _check_alerts(prometheus: Prometheus) -> None:
    pending = prometheus.alerts("pending", NAMESPACE)
    oldest_s = prometheus.value("max(max_over_time(strandline_restore_point_age_seconds[1h]))")
    live = f'max(strandline_operator_live_brokers{{cluster_namespace="{NAMESPACE}"}})'
    without_brokers_s = prometheus.value(f"count_over_time(({live} == 0)[1h:1s])")
    print(
        f"pending: {sorted(pending)}; oldest point: {oldest_s} s; scraped without brokers: {without_brokers_s} s"
    )
    assert prometheus.alerts("firing", NAMESPACE) == set()
    assert (without_brokers_s or 0) > 120, "Prometheus did not see the suspension"
    assert prometheus.value('count(up{job="broker"} == 1)') == 3
    assert not pending & {"StrandlineAllBrokersDown", "StrandlineResourceStalled"}
    assert oldest_s is not None
    assert oldest_s < SUSPENDED_S, "the suspension counted towards the age of the restore point"


def _wait_until_suspended(sleeper: Demo) -> None:
    def is_suspended() -> bool:
        objects = (sleeper.cluster(), sleeper.kube.custom(NAMESPACE, "topics", TOPIC))
        states = {
            (condition(obj, "Ready").get("reason"), condition(obj, "Reconciling").get("status"))
            for obj in objects
        }
        return states == {("Suspended", "False")} and not sleeper.brokers()

    wait_for(is_suspended, READY_S, "the Cluster and its Topic to be suspended")


def _wake(sleeper: Demo) -> None:
    sleeper.patch({"suspended": False})
    sleeper.wait_until_ready()
    wait_for(lambda: is_ready(sleeper.kube.custom(NAMESPACE, "topics", TOPIC)), READY_S, "the Topic")


def _names(kube: Kube, kinds: str) -> list[str]:
    return kube.kubectl("get", kinds, "--namespace", NAMESPACE, "--output=name").split()
