"""What people do first with a full disk helps: they delete a topic, or lower its retention. All on one small volume."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from tests.crash import volumes
from tests.harness.dev_cluster import DevCluster

MIB = 1 << 20
pytestmark = pytest.mark.skipif(not volumes.available(), reason="needs root and loop devices")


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


def strandline(data: Path, *arguments: str) -> str:
    program = str(Path(sys.executable).with_name("strandline"))
    done = subprocess.run(
        [program, *arguments, "--data-dir", str(data)], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def delete(cluster: DevCluster, _: Path) -> None:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.delete_topics(["old"])["old"].result(30)


def lower_retention(cluster: DevCluster, scratch: Path) -> None:
    manifest = scratch / "old.yaml"
    manifest.write_text(
        "apiVersion: strandline.io/v1alpha1\nkind: Topic\nmetadata: {name: old}\n"
        "spec: {clusterRef: {name: demo}, config: {segment.bytes: '1048576', retention.bytes: '1048576'}}\n"
    )
    assert "old" in strandline(cluster.data_dir, "apply", "-f", str(manifest))


@pytest.mark.parametrize("relieve", [delete, lower_retention])
def test_a_full_disk_has_room_again_soon_after(
    volume: volumes.Volume, tmp_path: Path, relieve: Callable[[DevCluster, Path], None]
) -> None:
    data = volume.path / "cluster"
    with DevCluster(data) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        config = {"segment.bytes": str(MIB)}
        for name in ("old", "live"):
            admin.create_topics([NewTopic(name, 1, 1, config=config)])[name].result(30)
        assert produce(cluster.bootstrap, "old", 500, 60) == 500
        assert produce(cluster.bootstrap, "live", 1, 30) == 1
        time.sleep(1)  # the store's reserve
        volume.fill(0)
        assert produce(cluster.bootstrap, "live", 40, 3) < 40
        began = time.monotonic()
        relieve(cluster, tmp_path)
        while produce(cluster.bootstrap, "live", 10, 2) < 10:
            assert time.monotonic() < began + 40, cluster.tail()
        assert "live" in strandline(data, "topics")


def test_a_cluster_starts_on_a_full_disk_and_can_be_told_to_delete(
    volume: volumes.Volume, tmp_path: Path
) -> None:
    data = volume.path / "cluster"
    with DevCluster(data) as cluster:
        assert produce(cluster.bootstrap, "old", 300, 60) == 300
        reserve = data / "space-reserve"
        until = time.monotonic() + 20
        while not reserve.exists():
            assert time.monotonic() < until
            time.sleep(0.05)
    volume.fill(0)
    with DevCluster(data) as cluster:
        delete(cluster, tmp_path)
        until = time.monotonic() + 40
        while produce(cluster.bootstrap, "live", 10, 2) < 10:
            assert time.monotonic() < until, cluster.tail()
