"""After `strandline tier flush` with a stopped application, a restore loses nothing and exactly-once holds."""

import json
import time
from uuid import UUID

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from tests.harness.cli.commands import invoke, strandline
from tests.real.bucket_copy import copy_live_bucket
from tests.real.dev_cluster import DevCluster

pytestmark = pytest.mark.long_running
TIMEOUT_S = 60.0
RECORDS = 30
PER_TRANSACTION = 5


def poll(consumer, count):
    found, deadline = [], time.monotonic() + TIMEOUT_S
    while len(found) < count:
        assert time.monotonic() < deadline, found
        if (message := consumer.poll(0.2)) is not None:
            assert message.error() is None
            found.append(message)
    return found


def reader(bootstrap, group, topic):
    settings = {"bootstrap.servers": bootstrap, "group.id": group, "auto.offset.reset": "earliest"}
    consumer = Consumer({**settings, "enable.auto.commit": False, "isolation.level": "read_committed"})
    consumer.assign([TopicPartition(topic, 0)])
    return consumer


class Copier:
    """Copies `input` to `output` from the group's committed offset, and commits the offsets in its transactions."""

    def __init__(self, bootstrap):
        self.consumer = reader(bootstrap, "copier", "input")
        self.producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "copier"})
        self.producer.init_transactions(TIMEOUT_S)

    def begin(self):
        self.producer.begin_transaction()
        messages = poll(self.consumer, PER_TRANSACTION)
        for message in messages:
            self.producer.produce("output", message.value(), message.value())
        offsets = [TopicPartition("input", 0, messages[-1].offset() + 1)]
        self.producer.send_offsets_to_transaction(offsets, self.consumer.consumer_group_metadata(), TIMEOUT_S)
        self.producer.flush(TIMEOUT_S)

    def copy(self, transactions):
        for _ in range(transactions):
            self.begin()
            self.producer.commit_transaction(TIMEOUT_S)

    def close(self):
        self.consumer.close()
        del self.producer


def test_a_copier_continues_exactly_once_in_a_cluster_restored_after_a_flush(tmp_path):
    bucket, before, after = tmp_path / "bucket", tmp_path / "before", tmp_path / "after"
    values = [b"%d" % number for number in range(RECORDS)]
    with DevCluster(before, brokers=1, options=("--bucket", str(bucket))) as cluster:
        strandline("topics", "create", "output", "--config", "cleanup.policy=compact", "--data-dir", before)
        strandline(
            "topics", "create", "scratch", "--config", "remote.storage.enable=false", "--data-dir", before
        )
        strandline("produce", "input", "--data-dir", before, stdin=b"\n".join(values))
        copier = Copier(cluster.bootstrap)
        copier.copy(2)
        copier.begin()
        blocked = invoke("tier", "flush", "--data-dir", before, "--blocked-timeout", "2")
        assert blocked.exit_code == 1
        assert "open transaction of producer" in blocked.stderr
        assert "output:0" in blocked.stderr
        assert "opted out, whose records are not uploaded: scratch" in blocked.stdout
        # The commit is acknowledged before its markers are written, and they are the last entries of both logs.
        copier.producer.commit_transaction(TIMEOUT_S)
        assert json.loads(strandline("tier", "flush", "--data-dir", before, "--json"))["quiescent"]
        copier.close()
        # A graceful shutdown would save the group offsets by itself.
        copy_live_bucket([cluster.wait_for_broker()], bucket, tmp_path / "flushed")
    assert "is not running" in invoke("tier", "flush", "--data-dir", before).stderr

    bucket = tmp_path / "flushed"
    (source,) = json.loads(strandline("tier", "ls", "--bucket", bucket, "--json"))["clusters"]
    source_id = UUID(source["clusterId"])
    strandline(
        "tier", "restore", "--bucket", bucket, "--from", source_id, "--data-dir", after, "--brokers", 1
    )
    with DevCluster(after, brokers=1, options=("--bucket", str(bucket))) as cluster:
        copier = Copier(cluster.bootstrap)
        copier.copy(RECORDS // PER_TRANSACTION - 3)
        copier.close()
        output = reader(cluster.bootstrap, "checker", "output")
        assert [message.value() for message in poll(output, RECORDS)] == values
        output.close()
