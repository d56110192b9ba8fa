"""Transactions: a Java client that reads, transforms and writes, and the tools that Apache Kafka has for them.

Librdkafka does the same in `tests/system/test_transactions.py`; Kafka Streams and Connect are in `test_exactly_once.py`.
"""

import random
import re
import time
import uuid
from pathlib import Path

import pytest
from confluent_kafka import Producer
from tests.crash.transactions import await_ends, read_all
from tests.foreign.cluster import Cluster
from tests.real.clusters import Cluster as ThreeBrokers
from tests.real.kafka.java_programs import JavaProgram
from tests.real.kafka.kafka_jars import TOOLS
from tests.real.kafka.kafka_tools import (
    DUMP_LOG,
    TRANSACTIONS,
)
from tests.real.waiting import wait_for

pytestmark = pytest.mark.foreign
PATIENCE_S = 300.0
PARTITIONS = 3


def test_a_java_client_reads_transforms_and_writes(three_brokers: ThreeBrokers, tmp_path: Path) -> None:
    """Each record once, although transactions are aborted, and a broker is killed while they are open."""
    cluster = Cluster(three_brokers.bootstrap, None, 3)
    source, target = (cluster.new_topic(partitions=PARTITIONS) for _ in range(2))
    settings = {
        "bootstrap.servers": cluster.bootstrap,
        "transactional.id": f"shout-{uuid.uuid4().hex[:8]}",
        "group.id": target,
        "auto.offset.reset": "earliest",
        "isolation.level": "read_committed",
        "enable.auto.commit": "false",
        "max.poll.records": "20",
        "key.serializer": "org.apache.kafka.common.serialization.StringSerializer",
        "value.serializer": "org.apache.kafka.common.serialization.StringSerializer",
        "key.deserializer": "org.apache.kafka.common.serialization.StringDeserializer",
        "value.deserializer": "org.apache.kafka.common.serialization.StringDeserializer",
    }
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    expected: list[list[str]] = [[] for _ in range(PARTITIONS)]
    with JavaProgram(tmp_path, "Shout", settings, source, target, pom=TOOLS) as program:
        for number in range(3000):
            expected[number % PARTITIONS].append(f"WORD {number}")
            producer.produce(source, f"word {number}", partition=number % PARTITIONS)
            producer.poll(0)
            if number == 1000:
                producer.flush(PATIENCE_S)
                await_records(cluster, target, 100)
                three_brokers.crash(random.randrange(3))
        assert producer.flush(PATIENCE_S) == 0
        await_records(cluster, target, 3000, program)
    found: list[list[str]] = [[] for _ in range(PARTITIONS)]
    for message in read_all(cluster.bootstrap, target, PARTITIONS):
        found[message.partition() or 0].append((message.value() or b"").decode())
    assert found == expected


def await_records(cluster: Cluster, topic: str, count: int, program: JavaProgram | None = None) -> None:
    """Wait until so many committed records are in a topic."""
    deadline = time.monotonic() + PATIENCE_S
    while (found := len(read_all(cluster.bootstrap, topic, PARTITIONS))) < count:
        if program is not None:
            program.check()
        assert time.monotonic() < deadline, f"{found} of {count} records: {program.said() if program else ''}"
        time.sleep(0.5)


@pytest.fixture
def open_transaction(cluster: Cluster) -> tuple[str, str, Producer]:
    """A topic and a transactional id; the transaction has written two records and goes on."""
    topic, transactional_id = cluster.new_topic(), f"tool-{uuid.uuid4().hex[:8]}"
    producer = Producer(
        {
            "bootstrap.servers": cluster.bootstrap,
            "transactional.id": transactional_id,
            "transaction.timeout.ms": 600_000,
        }
    )
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    for value in (b"one", b"two"):
        producer.produce(topic, value, partition=0)
    assert producer.flush(PATIENCE_S) == 0
    return topic, transactional_id, producer


def table(text: bytes) -> list[dict[str, str]]:
    """The rows of a table that Kafka's tools print, by the names of its columns."""
    head, *rows = (re.split(r"\s+", line.strip()) for line in text.decode().splitlines() if line.strip())
    return [dict(zip(head, row, strict=True)) for row in rows]


def test_kafka_transactions_shows_and_aborts_an_open_transaction(
    cluster: Cluster, open_transaction: tuple[str, str, Producer]
) -> None:
    topic, transactional_id, _producer = open_transaction
    by_id = {row["TransactionalId"]: row for row in table(cluster.java(TRANSACTIONS, "list"))}
    assert by_id[transactional_id]["TransactionState"] == "Ongoing"
    (shown,) = table(cluster.java(TRANSACTIONS, "describe", "--transactional-id", transactional_id))
    assert shown["ProducerId"] == by_id[transactional_id]["ProducerId"]
    assert shown["TransactionTimeoutMs"] == "600000"
    assert shown["TopicPartitions"] == f"{topic}-0"

    place = ("--topic", topic, "--partition", "0")
    (writer,) = table(cluster.java(TRANSACTIONS, "describe-producers", *place))
    assert (writer["ProducerId"], writer["CurrentTransactionStartOffset"]) == (shown["ProducerId"], "0")
    hanging = cluster.java(TRANSACTIONS, "find-hanging", "--topic", topic, "--max-transaction-timeout", "0")
    assert not table(hanging), "its coordinator knows it"

    assert read_all(cluster.bootstrap, topic, 1) == []
    cluster.java(TRANSACTIONS, "abort", *place, "--start-offset", "0")
    assert await_ends(cluster.bootstrap, topic, 1) == ""
    assert read_all(cluster.bootstrap, topic, 1) == []


def test_kafka_dump_log_reads_the_log_of_transactions(
    cluster: Cluster, open_transaction: tuple[str, str, Producer]
) -> None:
    if cluster.broker is None:
        pytest.skip("needs the broker's files")
    topic, transactional_id, producer = open_transaction
    producer.commit_transaction(PATIENCE_S)
    # A commit returns when its outcome is durable. The markers follow, and then the last state.
    assert await_ends(cluster.bootstrap, topic, 1) == ""
    assert [message.value() for message in read_all(cluster.bootstrap, topic, 1)] == [b"one", b"two"]
    describe = (TRANSACTIONS, "describe", "--transactional-id", transactional_id)
    wait_for(lambda: b"CompleteCommit" in cluster.java(*describe))
    data = cluster.broker.log_directory(topic, 0).parent
    logs = [
        log
        for log in data.glob("__transaction_state-*/*.log")
        if transactional_id.encode() in log.read_bytes()
    ]
    (log,) = logs
    said = cluster.java_alone(DUMP_LOG, "--transaction-log-decoder", "--files", str(log)).decode()
    states = re.findall(rf'"{transactional_id}".*?"transactionStatus":"(\w+)"', said)
    assert states == ["Empty", "Ongoing", "PrepareCommit", "CompleteCommit"], said
