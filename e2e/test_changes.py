"""Planned changes: broker restarts under load, and the deletion of a Topic and of a Cluster."""

import json
import time
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition
from tests.crash.kill_load import CLIENT

from e2e import documented
from e2e.demo import Demo
from e2e.installation import apply_examples
from e2e.kube import Kube, wait_for
from e2e.load import PARTITIONS, Underway
from e2e.measured import Measured

pytestmark = pytest.mark.e2e

ROLLED_S = 300.0
SEEN_S = 60.0


def test_brokers_are_restarted_one_by_one(demo: Demo, kube: Kube, measured: Measured) -> None:
    before = {pod.uid for pod in demo.brokers()}
    with Underway(demo) as load, demo.staying_ready():
        began = time.monotonic()
        kube.kubectl("rollout", "restart", "--namespace", demo.namespace, f"statefulset/{demo.name}-broker")
        wait_for(lambda: before.isdisjoint(pod.uid for pod in demo.brokers()), ROLLED_S, "all pods to be new")
        demo.wait_until_ready()
        took_s = time.monotonic() - began
        gap_s = load.longest_gap(began, load.recovery(range(load.partitions), time.monotonic()))
    measured.note("rolling-update", gap_s, load.summary)
    measured.note("rolling-update-duration", took_s)
    restarts = [reason for reason, _ in kube.events(demo.namespace, demo.name) if reason == "BrokerRestarted"]
    assert restarts


def test_a_deleted_topic_is_gone_for_clients_too(demo: Demo, kube: Kube) -> None:
    with Underway(demo) as load:
        pass
    assert load.topic in _topics(demo)
    # With the default policy `Retain`, the topic would stay available to clients, unmanaged.
    kube.patch(demo.namespace, "topics", load.topic, {"spec": {"deletionPolicy": "Delete"}})
    kube.kubectl("delete", "topic.strandline.io", "--namespace", demo.namespace, load.topic, "--timeout=60s")
    wait_for(lambda: load.topic not in _topics(demo), SEEN_S, f"{load.topic} to be gone for clients")
    demo.wait_until_ready()


def test_a_cluster_deleted_and_applied_again_has_its_records(
    demo: Demo, kube: Kube, measured: Measured
) -> None:
    """Its `deletionPolicy` is `Retain`, the default."""
    with Underway(demo) as load:
        pass
    ends = _ends(demo, load.topic)
    assert sum(ends) > 0
    cluster_id = demo.cluster()["status"]["clusterId"]
    kube.kubectl(
        "delete", "cluster.strandline.io", "--namespace", demo.namespace, demo.name, "--timeout=180s"
    )
    wait_for(lambda: not demo.brokers(), ROLLED_S, "the brokers' pods to be gone")
    claims = kube.core.list_namespaced_persistent_volume_claim(demo.namespace, _request_timeout=15).items
    assert len(claims) == 3
    began = time.monotonic()
    apply_examples(kube, demo.namespace)
    demo.wait_until_ready()
    measured.note("applied-again", time.monotonic() - began)
    demo.add_outside_listener()
    assert demo.cluster()["status"]["clusterId"] == cluster_id
    assert _ends(demo, load.topic) == ends
    assert _count(demo, load.topic) == sum(ends)


def test_the_guide_changes_the_storage_class(demo: Demo, kube: Kube, tmp_path: Path) -> None:
    def claim_classes() -> list[str]:
        names = [f"data-{pod.name}" for pod in demo.brokers()]
        output = "--output=jsonpath={.items[*].spec.storageClassName}"
        return kube.kubectl("get", "pvc", *names, "--namespace", demo.namespace, output).split()

    def follow(block: str, **variables: str) -> None:
        documented.run(kube.environment, block, tmp_path, {"NAMESPACE": demo.namespace, **variables})

    def recreate(**storage: str) -> None:
        spec = original["spec"] | {"storage": original["spec"]["storage"] | storage}
        (tmp_path / "cluster.yaml").write_text(json.dumps(original | {"spec": spec}))
        follow("recreate-cluster")

    with Underway(demo) as load:
        pass
    ends = _ends(demo, load.topic)
    original = demo.cluster() | {"metadata": {"name": demo.name}, "status": {}}
    new_class = "strandline-e2e"
    old_class = json.loads(kube.kubectl("get", "storageclass", claim_classes()[0], "--output=json"))
    kube.with_objects([old_class | {"metadata": {"name": new_class}}], "apply")
    recreate(className=new_class)
    for broker_id in range(3):
        follow("replace-volume", BROKER=str(broker_id))
    demo.wait_until_ready()
    assert claim_classes() == [new_class] * 3
    assert _ends(demo, load.topic) == ends
    assert _count(demo, load.topic) == sum(ends) > 0
    recreate()  # Later tests apply the example, which names no class.
    kube.kubectl("delete", "storageclass", new_class)


def _consumer(demo: Demo) -> Consumer:
    return Consumer(
        CLIENT | {"bootstrap.servers": demo.outside(), "group.id": "e2e", "enable.auto.commit": False}
    )


def _topics(demo: Demo) -> set[str]:
    consumer = _consumer(demo)
    try:
        return set(consumer.list_topics(timeout=30).topics)
    finally:
        consumer.close()


def _ends(demo: Demo, topic: str) -> list[int]:
    """Return the offset after the last record, for each partition."""
    consumer = _consumer(demo)
    try:
        return [
            consumer.get_watermark_offsets(TopicPartition(topic, partition), timeout=30)[1]
            for partition in range(PARTITIONS)
        ]
    finally:
        consumer.close()


def _count(demo: Demo, topic: str) -> int:
    """Return how many records can be read from the start of each partition to its end."""
    ends = _ends(demo, topic)
    found = 0
    consumer = _consumer(demo)
    try:
        consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
        deadline = time.monotonic() + SEEN_S
        while found < sum(ends) and time.monotonic() < deadline:
            for message in consumer.consume(1000, timeout=1.0):
                assert message.error() is None, message.error()
                found += 1
    finally:
        consumer.close()
    return found
