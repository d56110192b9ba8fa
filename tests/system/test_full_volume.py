"""Deleting a topic or lowering its retention frees space on a full volume."""

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from tests.crash import volumes
from tests.harness.cli.commands import strandline
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

MIB = 1 << 20
pytestmark = [
    pytest.mark.long_running,
    pytest.mark.skipif(not volumes.available(), reason="needs root and loop devices"),
]


@pytest.fixture
def volume(tmp_path: Path) -> Iterator[volumes.Volume]:
    with contextlib.closing(volumes.Volume(tmp_path / "image", tmp_path / "mounted", 256 * MIB)) as made:
        yield made


def produce(bootstrap: str, topic: str, count: int, timeout_s: float) -> int:
    """Write records of 100 KB; return how many were acknowledged."""
    acked: list[object] = []
    producer = Producer({"bootstrap.servers": bootstrap, "message.timeout.ms": int(timeout_s * 1000)})
    for _ in range(count):
        producer.produce(
            topic, os.urandom(100_000), on_delivery=lambda error, _: error or acked.append(error)
        )
        producer.poll(0)
    producer.flush(timeout_s + 5)
    return len(acked)


def wait_for_reserves(cluster: DevCluster) -> None:
    """Wait until the supervisor has reserved space. It creates this file after the store's own reserve."""
    wait_for((cluster.data_dir / "space-reserve").exists, cluster.tail)


def fill_until_writes_fail(volume: volumes.Volume, cluster: DevCluster) -> None:
    """Take the volume's space, and then what the cluster releases, until no record is acknowledged.

    The bucket is on the same volume. Each upload that finds it full removes its temporary file, which frees space again.
    """

    def is_full() -> bool:
        volume.fill(0)
        return produce(cluster.bootstrap, "live", 10, 3) == 0

    wait_for(is_full, cluster.tail)
    volume.fill(0)


def wait_until_writable(cluster: DevCluster) -> None:
    """Wait until the cluster has accepted 5 MB, which is more than a broker's reserve makes room for."""
    counts: list[int] = []

    def has_accepted_enough() -> bool:
        counts.append(produce(cluster.bootstrap, "live", 10, 2))
        return sum(counts) >= 50

    wait_for(has_accepted_enough, cluster.tail)


def delete(cluster: DevCluster, _: Path) -> None:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.delete_topics(["old"])["old"].result(HANG_TIMEOUT_S)


def lower_retention(cluster: DevCluster, scratch: Path) -> None:
    manifest = scratch / "old.yaml"
    manifest.write_text(
        "apiVersion: strandline.io/v1alpha1\nkind: Topic\nmetadata: {name: old}\n"
        "spec: {clusterRef: {name: demo}, config: {segment.bytes: '1048576', retention.bytes: '1048576'}}\n"
    )
    assert "old" in strandline("apply", "-f", manifest, "--yes", "--data-dir", cluster.data_dir)


@pytest.mark.parametrize("relieve", [delete, lower_retention])
def test_a_full_disk_recovers_soon_after_space_is_freed(
    volume: volumes.Volume, tmp_path: Path, relieve: Callable[[DevCluster, Path], None]
) -> None:
    data = volume.path / "cluster"
    with DevCluster(data) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        config = {"segment.bytes": str(MIB)}
        for name in ("old", "live"):
            admin.create_topics([NewTopic(name, 1, 1, config=config)])[name].result(HANG_TIMEOUT_S)
        assert produce(cluster.bootstrap, "old", 500, HANG_TIMEOUT_S) == 500
        assert produce(cluster.bootstrap, "live", 1, HANG_TIMEOUT_S) == 1
        wait_for_reserves(cluster)
        fill_until_writes_fail(volume, cluster)
        relieve(cluster, tmp_path)
        wait_until_writable(cluster)
        assert "live" in strandline("topics", "--data-dir", data)


def test_a_cluster_starts_on_a_full_disk_and_accepts_deletions(
    volume: volumes.Volume, tmp_path: Path
) -> None:
    data = volume.path / "cluster"
    with DevCluster(data) as cluster:
        assert produce(cluster.bootstrap, "old", 300, HANG_TIMEOUT_S) == 300
        wait_for_reserves(cluster)
    volume.fill(0)
    with DevCluster(data) as cluster:
        delete(cluster, tmp_path)
        wait_until_writable(cluster)
