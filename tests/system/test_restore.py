"""A cluster whose volumes and store are all lost comes back from its bucket: see `restore_run`."""

import asyncio
import shutil
import time
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from tests.crash.restore_run import OPTIONS, READ_S, SEGMENT_BYTES, in_bucket, restore, run
from tests.crash.tiering_run import TOPIC, create_topic
from tests.real.dev_cluster import DevCluster

pytestmark = pytest.mark.long_running
LAST = b"last"
FILLING = bytes(SEGMENT_BYTES // 8)


def test_a_bucket_alone_brings_a_cluster_back(tmp_path: Path) -> None:
    outcome = run(tmp_path, mb=12)
    assert not outcome.findings, str(outcome)
    assert len(outcome.ends) == 3
    assert all(end >= outcome.written[number] // 2 for number, end in outcome.ends.items())


def test_aborted_records_stay_hidden_after_a_restore(tmp_path: Path) -> None:
    bucket, before, after = tmp_path / "bucket", tmp_path / "before", tmp_path / "after"
    options = (*OPTIONS, "--bucket", str(bucket))
    with DevCluster(before, brokers=3, options=options) as cluster:
        create_topic(cluster.bootstrap, 1, SEGMENT_BYTES, SEGMENT_BYTES)
        write_transactions(cluster.bootstrap)
        everything = read(cluster.bootstrap, "read_uncommitted", 0)
        source = asyncio.run(in_bucket(bucket, (), {0: everything[-1][0] + 1}))
    committed = [(offset, key) for offset, key in everything if key != b"aborted"]
    assert (len(everything), len(committed)) == (49, 25)
    shutil.rmtree(before)
    restore(bucket, after, source, "--recovery-target", "newest")
    with DevCluster(after, brokers=3, options=options) as cluster:
        assert read(cluster.bootstrap, "read_uncommitted", 0) == everything
        for start in (0, 9, 30):
            expected = [one for one in committed if one[0] >= start]
            assert read(cluster.bootstrap, "read_committed", start) == expected


def write_transactions(bootstrap: str) -> None:
    """Let two producers write in turns, in transactions that span segments. Each commits one and aborts one."""
    producers = [Producer({"bootstrap.servers": bootstrap, "transactional.id": name}) for name in "ab"]
    for producer in producers:
        producer.init_transactions(READ_S)
    for aborting, committing in (producers, producers[::-1]):
        aborting.begin_transaction()
        committing.begin_transaction()
        for _ in range(12):
            for producer, key in ((aborting, b"aborted"), (committing, b"committed")):
                producer.produce(TOPIC, FILLING, key)
                producer.flush(READ_S)
        aborting.abort_transaction(READ_S)
        committing.commit_transaction(READ_S)
    plain = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    plain.produce(TOPIC, FILLING, LAST)
    plain.flush(READ_S)
    # Markers are written after a transaction's response, and must be in the segment that is sealed next.
    read(bootstrap, "read_committed", 0)
    for _ in range(10):
        plain.produce(TOPIC, FILLING, b"seals the segment")
        plain.flush(READ_S)


def read(bootstrap: str, isolation: str, start: int) -> list[tuple[int, bytes]]:
    """Return offsets and keys from `start` up to the record `LAST`."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader", "isolation.level": isolation})
    seen = []
    deadline = time.monotonic() + READ_S
    try:
        consumer.assign([TopicPartition(TOPIC, 0, start)])
        while not seen or seen[-1][1] != LAST:
            assert time.monotonic() < deadline, seen
            if (message := consumer.poll(0.2)) is not None:
                assert message.error() is None
                seen.append((message.offset(), message.key()))
    finally:
        consumer.close()
    return seen
