"""Buckets that released versions wrote are restored by `spec.bootstrap`, although they do not record the Cluster's name.

Each `data/bucket-<commit>.tar.xz` is the bucket of `strandline dev` of that commit, with librdkafka as the client. It has
40 records in the two partitions of `orders`, the compacted topic `table`, and the group `readers`. Never write them again.
"""

import json
import tarfile
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition
from tests.crash.transactions import read_all
from tests.harness.dev_cluster import DevCluster
from tests.harness.pages import run

MANIFEST = """
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata: {name: events}
spec: {replicas: 1, bootstrap: {fromBucket: Required}}
"""


@pytest.mark.parametrize("commit", ["b037290", "633f285"])
def test_the_only_cluster_of_an_old_bucket_is_restored(tmp_path, commit):
    with tarfile.open(Path(__file__).with_name("data") / f"bucket-{commit}.tar.xz") as archive:
        archive.extractall(tmp_path / "bucket", filter="data")
    (tmp_path / "git").mkdir()
    (tmp_path / "git" / "cluster.yaml").write_text(MANIFEST)
    options = ("--bucket", str(tmp_path / "bucket"), "--manifests", str(tmp_path / "git"))
    with DevCluster(tmp_path / ".strandline", options=options) as cluster:
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "readers"})
        committed = consumer.committed([TopicPartition("orders", 0), TopicPartition("orders", 1)], timeout=60)
        consumer.close()
        records = [
            (one.partition(), one.offset(), one.value()) for one in read_all(cluster.bootstrap, "orders", 2)
        ]
        status = json.loads(run(tmp_path, "strandline describe cluster -o json").stdout)["status"]["restore"]
    assert sorted(records) == sorted((number % 2, number // 2, b"order %d" % number) for number in range(40))
    assert [one.offset for one in committed] == [7, 20]
    assert (status["topics"], status["exactlyOnce"], status["emptyTopics"]) == (2, False, ["table"])
    assert "an older release wrote the source" in status["warnings"][0]
