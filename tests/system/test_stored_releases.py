"""The data directories of the releases with formats 10 and 11 start, and their buckets are restored.

`data/write_release.py` wrote each `data/dev-<commit>.tar.xz` with `strandline dev --brokers 3` of that commit, and with
librdkafka as the client. Never write them again. `orders` has 40 committed records and an aborted transaction, `table` is
compacted, and the group `readers` has offsets. The bucket has the last 20 records and the offsets only in tails.
"""

from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from tests.crash.transactions import read_all
from tests.harness.cli.commands import strandline
from tests.harness.restore.stored_clusters import stored_leases
from tests.real.archives import extract_archive
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

FORMATS = {"12eae4a2": 10, "5e1f9ebd": 11}


@pytest.fixture(params=FORMATS)
def data_dir(request, tmp_path):
    directory = tmp_path / "stored"
    extract_archive(Path(__file__).with_name("data") / f"dev-{request.param}.tar.xz", directory)
    assert [lease.format_version for lease in stored_leases(directory)] == [FORMATS[request.param]] * 3
    return directory


def orders(cluster):
    return sorted(
        (message.partition(), message.value()) for message in read_all(cluster.bootstrap, "orders", 2)
    )


def assert_complete(cluster):
    expected = sorted((number % 2, b"order %d" % number) for number in range(40))
    assert orders(cluster) == expected
    assert {(entry.key(), entry.value()) for entry in read_all(cluster.bootstrap, "table", 1)} == {
        (b"key", b"value")
    }
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "readers"})
    offsets = consumer.committed([TopicPartition("orders", 0), TopicPartition("orders", 1)], HANG_TIMEOUT_S)
    consumer.close()
    assert [partition.offset for partition in offsets] == [7, 20]

    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "payer"})
    producer.init_transactions(HANG_TIMEOUT_S)
    producer.begin_transaction()
    producer.produce("orders", b"order new", partition=1)
    producer.commit_transaction(HANG_TIMEOUT_S)
    wait_for(lambda: orders(cluster) == [*expected, (1, b"order new")])


def test_the_cluster_starts_with_all_its_data(data_dir):
    with DevCluster(
        data_dir, brokers=3, options=("--config", "auto.leader.rebalance.enable=false")
    ) as cluster:
        assert_complete(cluster)


def test_the_bucket_alone_is_restored(data_dir, tmp_path):
    bucket = (data_dir / "bucket").rename(tmp_path / "bucket")
    (source,) = bucket.glob("*-*")
    strandline("tier", "verify", "--bucket", bucket, "--deep")
    options = ("--bucket", bucket, "--from", source.name, "--data-dir", tmp_path / "new", "--brokers", 1)
    strandline("tier", "restore", *options)
    with DevCluster(tmp_path / "new") as cluster:
        assert_complete(cluster)
