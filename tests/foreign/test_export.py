"""`strandline.read` gives the rows of Java's `read_committed` consumer, from brokers, buckets and Apache Kafka."""

import json
import random
import subprocess
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.foreign.cluster import run, show
from tests.harness.cli import commands
from tests.real.dev_cluster import DevCluster
from tests.real.kafka.java_programs import program_command
from tests.real.kafka.kafka_jars import KafkaUnavailableError, ensure_jars
from tests.real.systems import Kafka
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

import strandline

pytestmark = pytest.mark.foreign
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
PARTITIONS = 2
DELETED_OFFSETS = 37
SMALL_SEGMENTS = {"internal.segment.bytes": "20000", "retention.ms": "-1"}
TOPICS = {
    "shop.plain": {},
    "shop.appended": {"message.timestamp.type": "LogAppendTime"},
    "shop.trimmed": {},
    "shop.compacted": {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"},
}
"""The compacted topic is the last, so that its requests can be left out without renumbering the others."""
NO_CLEANER = ("--config", "log.cleaner.enable=false")


class Request(NamedTuple):
    """A read of one partition up to its end. `start` is an offset, or a time such as `@1700000000000`."""

    topic: str
    partition: int
    start: int | str


def fill(server: str) -> None:
    """Write the interleaved transactions of one producer for each codec, of which a third are aborted."""
    client, rng = {"bootstrap.servers": server, "log_level": 0}, random.Random(1)
    admin = AdminClient(client)
    topics = [
        NewTopic(name, PARTITIONS, 1, config=SMALL_SEGMENTS | config) for name, config in TOPICS.items()
    ]
    for future in admin.create_topics(topics).values():
        future.result(HANG_TIMEOUT_S)
    plain = Producer(client)
    producers = [
        Producer({**client, "transactional.id": codec, "compression.type": codec}) for codec in CODECS
    ]
    for producer in producers:
        producer.init_transactions(HANG_TIMEOUT_S)
        producer.begin_transaction()
    for _ in range(60):
        producer = rng.choice([plain, *producers])
        write_records(producer, rng)
        if producer is not plain and rng.random() < 0.5:
            (producer.abort_transaction if rng.random() < 1 / 3 else producer.commit_transaction)(
                HANG_TIMEOUT_S
            )
            producer.begin_transaction()
    for producer in producers:
        producer.commit_transaction(HANG_TIMEOUT_S)
    deletions = [TopicPartition("shop.trimmed", number, DELETED_OFFSETS) for number in range(PARTITIONS)]
    for future in admin.delete_records(deletions).values():
        future.result(HANG_TIMEOUT_S)


def write_records(producer: Producer, rng: random.Random) -> None:
    """Write null, empty and compressible fields, repeated header names, and timestamps that are out of order."""

    def field() -> bytes | None:
        return rng.choice((None, b"", rng.randbytes(40) * rng.randint(1, 20)))

    for topic in TOPICS:
        for _ in range(40):
            key = b"%d" % rng.randrange(150) if topic == "shop.compacted" else field()
            headers = [(rng.choice(("trace", "ü")), field()) for _ in range(rng.randrange(3))]
            timestamp = time.time_ns() // 10**6 - rng.randrange(500)
            producer.produce(
                topic, field(), key, rng.randrange(PARTITIONS), timestamp=timestamp, headers=headers
            )
    assert producer.flush(HANG_TIMEOUT_S) == 0


def wait_for_the_cleaner(server: str) -> None:
    """Wait until the compacted topic has shrunk and no longer changes."""
    counts = []

    def is_clean() -> bool:
        time.sleep(1)
        counts.append(len(pa.table(strandline.read("shop.compacted", server=server))))
        return counts[-3:] == [counts[-1]] * 3 and counts[-1] < 1000

    wait_for(is_clean)


def choose_requests(server: str) -> list[Request]:
    """Return each partition from its beginning, from random offsets and from random times."""
    rng, requests = random.Random(2), []
    for topic in TOPICS:
        records = strandline.read(topic, server=server)
        times_us = pa.table(records)["timestamp"].cast(pa.int64()).to_pylist()
        for partition, start, end, _ in records.ranges:
            assert start == (DELETED_OFFSETS if topic == "shop.trimmed" else 0)
            offsets = rng.sample(range(start, end), 2)
            times = [f"@{time_us // 1000}" for time_us in rng.sample(times_us, 1)]
            requests += [Request(topic, partition, position) for position in (start, *offsets, *times)]
    return requests


def read_with_java(server: str, requests: Iterable[Request]) -> list[str]:
    lines = "".join(f"{topic} {partition} {start}\n" for topic, partition, start in requests)
    return run(program_command("PrintCommitted", server), stdin=lines.encode()).decode().splitlines()


def lines_of(requests: Iterable[Request], source: Mapping[str, Any]) -> Iterator[str]:
    """Yield our rows in the format of the Java program."""
    for number, (topic, partition, start) in enumerate(requests):
        table = pa.table(strandline.read(topic, partitions=partition, start=start, **source))
        times_us = table["timestamp"].cast(pa.int64()).to_pylist()
        for row, time_us in zip(table.drop_columns("timestamp").to_pylist(), times_us, strict=True):
            assert (row["partition"], row["error"], row["raw"]) == (partition, None, None)
            fields = [row["key"], row["value"]]
            for header in row["headers"]:
                fields += [header["name"].encode(), header["value"]]
            shown = " ".join("null" if field is None else f"x{field.hex()}" for field in fields)
            yield f"{number} {row['offset']} {time_us // 1000} {shown}"


def compare(name: str, requests: Sequence[Request], expected: Sequence[str], **source: Any) -> None:
    assert len(expected) > 5_000
    for actual_line, expected_line in zip(lines_of(requests, source), expected, strict=True):
        assert actual_line == expected_line
    show(f"{name}: {len(expected):,} rows of {len(requests)} reads are equal")


def compare_brokers(name: str, server: str) -> tuple[list[Request], list[str]]:
    """Compare a running cluster with Java. Return the requests and Java's rows."""
    requests = choose_requests(server)
    expected = read_with_java(server, requests)
    compare(name, requests, expected, server=server)
    return requests, expected


def test_brokers_and_buckets_before_and_after_a_restore(tmp_path: Path) -> None:
    bucket = tmp_path / "first" / "bucket"
    with DevCluster(tmp_path / "first", options=("--config", "log.cleaner.backoff.ms=200")) as first:
        fill(first.bootstrap)
        wait_for_the_cleaner(first.bootstrap)
        commands.strandline("tier", "flush", "--data-dir", first.data_dir)
        wait_for_the_cleaner(first.bootstrap)
        requests, expected = compare_brokers("first cluster", first.bootstrap)
    # The bucket's copy of a compacted topic lags the cleaner. The restored cluster below serves exactly that copy.
    requests = [request for request in requests if request.topic != "shop.compacted"]
    expected = [line for line in expected if int(line.partition(" ")[0]) < len(requests)]
    compare("its bucket", requests, expected, bucket=bucket)

    (stored,) = json.loads(commands.strandline("tier", "ls", "--json", "--bucket", bucket))["clusters"]
    first_id, folder = stored["clusterId"], tmp_path / "restored"
    commands.strandline(
        "tier", "restore", "--bucket", bucket, "--from", first_id, "--data-dir", folder, "--brokers", 1
    )
    with DevCluster(folder, options=(*NO_CLEANER, "--bucket", str(bucket))) as restored:
        requests, expected = compare_brokers("restored cluster", restored.bootstrap)
    compare("its bucket", requests, expected, bucket=bucket)
    compare("the first cluster's bucket", requests, expected, bucket=bucket, cluster=first_id)
    compacted, plain = (
        pa.table(strandline.read(topic, bucket=bucket)) for topic in ("shop.compacted", "shop.plain")
    )
    assert len(compacted) < len(plain)
    assert plain.schema.metadata[b"strandline.cluster_id"].decode() != first_id


@contextmanager
def apache_kafka(folder: Path) -> Iterator[str]:
    try:
        ensure_jars()
    except KafkaUnavailableError as missing:
        pytest.skip(str(missing))
    kafka = Kafka(
        folder, config={"log.cleaner.backoff.ms": "200", "transaction.state.log.num.partitions": "1"}
    )
    try:
        kafka.prepare()
        kafka.start()
        yield kafka.bootstrap
    finally:
        kafka.discard()


def test_apache_kafka_and_its_mirror(tmp_path: Path) -> None:
    with (
        apache_kafka(tmp_path / "kafka") as kafka,
        DevCluster(tmp_path / "mirror", options=NO_CLEANER) as target,
    ):
        fill(kafka)
        wait_for_the_cleaner(kafka)
        compare_brokers("Apache Kafka", kafka)

        def is_copied(topic: str) -> bool:
            try:
                return (
                    strandline.read(topic, server=target.bootstrap).ranges
                    == strandline.read(topic, server=kafka).ranges
                )
            except strandline.ReadError, strandline.ReadWarning:
                return False

        (tmp_path / "mirror.yaml").write_text("kind: Mirror\nspec: {topics: [{prefix: shop.}]}\n")
        clusters = ("--source", kafka, "--server", target.bootstrap)
        with subprocess.Popen(
            [commands.PROGRAM, "mirror", "run", "-f", tmp_path / "mirror.yaml", *clusters]
        ) as copier:
            try:
                wait_for(lambda: copier.poll() is not None or all(map(is_copied, TOPICS)))
                assert copier.poll() is None
            finally:
                copier.terminate()
        commands.strandline("tier", "flush", "--data-dir", target.data_dir)
        requests, expected = compare_brokers("mirror", target.bootstrap)
    compare("its bucket", requests, expected, bucket=target.data_dir / "bucket")
