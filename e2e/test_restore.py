"""After a Cluster, its volumes and its state are deleted, a restore from the bucket has the same records and offsets."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from confluent_kafka import Consumer
from confluent_kafka import TopicPartition as Place
from tests.crash.kill_load import CLIENT
from tests.real.clients.offsets import committed_offsets

from e2e.bucketed import PARTITIONS, TOPIC, Bucket, Tier, cluster, produce, read_all, secret, topic
from e2e.demo import Demo
from e2e.environment import Environment
from e2e.kube import Kube, wait_for
from e2e.measured import Measured
from strandline_cluster.partitions.internal_topics import partition_for

pytestmark = pytest.mark.e2e

LOST, RESTORED = "lost", "restored"
SHARE = 4000
"""Records of a partition: 8 MB, of which the last segment stays local."""
ENOUGH = 3000
HALFWAY = 1500
IN_BUCKET_S = 240.0
GROUPS = {"halfway": HALFWAY, "all": SHARE}


@pytest.fixture
def prefix() -> str:
    return f"e2e-restore-{time.time_ns()}"


@pytest.fixture
def lost(operator: Kube, demo: Demo, bucket: Bucket, prefix: str, tmp_path: Path) -> Iterator[Demo]:
    """The Cluster that the test loses. The remains of both Clusters are deleted at the end."""
    _apply(
        operator,
        demo.namespace,
        tmp_path,
        [secret(bucket), cluster(operator.environment, LOST, bucket, prefix), topic(LOST)],
    )
    made = Demo(operator, demo.namespace, LOST)
    made.wait_until_ready()
    yield made
    for kind, name in (("topics", TOPIC), ("clusters", LOST), ("clusters", RESTORED)):
        operator.kubectl(
            "delete", f"{kind}.strandline.io", name, "--namespace", demo.namespace,
            "--timeout=120s", "--ignore-not-found",
        )  # fmt: skip


def _apply(kube: Kube, namespace: str, folder: Path, objects: list[dict[str, Any]]) -> None:
    manifest = folder / "objects.yaml"
    manifest.write_text(yaml.safe_dump_all(objects))
    kube.kubectl("apply", "--namespace", namespace, "--filename", str(manifest))


def test_a_cluster_comes_back_from_its_bucket(
    lost: Demo,
    environment: Environment,
    bucket: Bucket,
    prefix: str,
    measured: Measured,
    tmp_path: Path,
) -> None:
    tier = Tier(environment, bucket, prefix)
    kube, namespace = lost.kube, lost.namespace
    source = lost.cluster()["status"]["clusterId"]
    produce(lost, {partition: range(SHARE) for partition in range(PARTITIONS)})
    _commit(lost, GROUPS)
    wait_for(lambda: _in_bucket(tier), IN_BUCKET_S, "segments and offsets in the bucket", 5.0)

    kube.kubectl("delete", "clusters.strandline.io", LOST, "--namespace", namespace, "--timeout=120s")
    wait_for(lambda: not _left(kube, namespace), 120.0, "volumes and cluster state to be erased")
    kube.kubectl("delete", "topics.strandline.io", TOPIC, "--namespace", namespace, "--timeout=60s")

    began = time.monotonic()
    report = tier(
        "restore", "--from", source, "--namespace", namespace, "--cluster-name", RESTORED, "--brokers", "3"
    )
    measured.note("restored", time.monotonic() - began)
    (found,) = (one for one in report["topics"] if one["topic"] == TOPIC)
    ends = {one["partition"]: one["endOffset"] for one in found["partitions"]}
    assert all(ENOUGH <= end <= SHARE for end in ends.values())
    assert all(one["highWatermark"] - one["endOffset"] == one["gap"] for one in found["partitions"])
    assert tier("verify", "--cluster", report["clusterId"], "--deep")["damaged"] == 0

    began = time.monotonic()
    _apply(kube, namespace, tmp_path, [cluster(environment, RESTORED, bucket, prefix)])
    restored = Demo(kube, namespace, RESTORED)
    restored.wait_until_ready()
    measured.note("restored-ready", time.monotonic() - began)
    assert restored.cluster()["status"]["clusterId"] == report["clusterId"] != source
    read_all(restored, ends)
    for group, offset in GROUPS.items():
        assert _committed(restored, group) == {number: min(offset, end) for number, end in ends.items()}
    produce(restored, {number: range(end, end + 200) for number, end in ends.items()})
    read_all(restored, {number: end + 200 for number, end in ends.items()})


def _commit(where: Demo, groups: dict[str, int]) -> None:
    for group, offset in groups.items():
        consumer = Consumer(CLIENT | {"bootstrap.servers": where.outside(), "group.id": group})
        try:
            places = [Place(TOPIC, number, offset) for number in range(PARTITIONS)]
            consumer.commit(offsets=places, asynchronous=False)
        finally:
            consumer.close()


def _committed(where: Demo, group: str) -> dict[int, int]:
    consumer = Consumer(CLIENT | {"bootstrap.servers": where.outside(), "group.id": group})
    try:
        asked = [Place(TOPIC, number) for number in range(PARTITIONS)]
        return committed_offsets(consumer, asked, 60)
    finally:
        consumer.close()


def _in_bucket(tier: Tier) -> bool:
    """Return whether the bucket has enough segments, the topic manifest and some offsets."""
    topics = {topic["topic"]: topic for one in tier("ls")["clusters"] for topic in one["topics"]}
    offsets = topics.get("__consumer_offsets", {"partitions": ()})["partitions"]
    snapshots = {one["partition"] for one in offsets if one["offsetsSnapshot"]}
    found = topics.get(TOPIC)
    if found is None or found["manifest"] is None or not snapshots >= {partition_for(g, 50) for g in GROUPS}:
        return False
    ends = [one["endOffset"] for one in found["partitions"]]
    return len(ends) == PARTITIONS and min(ends) >= ENOUGH


def _left(kube: Kube, namespace: str) -> list[str]:
    """Return what is left of the lost Cluster."""
    label = f"strandline.io/cluster={LOST}"
    kinds = "partitionsets.strandline.io,clusterstates.strandline.io,persistentvolumeclaims,pods"
    return kube.kubectl(
        "get", kinds, "--namespace", namespace, "--selector", label, "--output", "name"
    ).split()
