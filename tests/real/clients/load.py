"""Uses librdkafka to fill a topic with batches of a given size or with transactions, and to read it from the start.

Every function fails if a single record is missing, because a broker that loses or rejects records must not look fast.
"""

import random
import time
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

Settings = Mapping[str, str | int | bool]
"""Settings of librdkafka that override those of a load."""
RECORD_BYTES = 1024
_IDLE_TIMEOUT_S = 60.0
_CHUNK = 256  # consecutive records per partition
_CONSUME = 10_000  # records per call, which blocks until it has that many
_POOL = 1024  # distinct values


class LoadError(Exception):
    """Records were rejected or lost, or the load made no progress for a minute."""


class Moved(NamedTuple):
    """The data that one run transferred. Only record values count as bytes."""

    records: int
    value_bytes: int
    elapsed_s: float


def values(seed: int = 1) -> list[bytes]:
    """Return record values that do not compress, the same for every system."""
    source = random.Random(seed)
    return [source.randbytes(RECORD_BYTES) for _ in range(_POOL)]


def produce(
    bootstrap: str,
    topic: str,
    partitions: Sequence[int],
    records: int,
    batch_bytes: int,
    settings: Settings | None = None,
    pool: Sequence[bytes] = (),
) -> Moved:
    """Produce round-robin with acks=all, in batches of `batch_bytes`, and wait for all acknowledgements.

    A long linger time fills every batch. Explicit partitions exclude the cost and the randomness of a partitioner. Raises
    LoadError if a record is rejected or nothing is acknowledged for a minute. `pool` replaces the default values.
    """
    problems: list[KafkaError] = []
    producer = Producer(
        {
            "bootstrap.servers": bootstrap,
            "acks": "all",
            "linger.ms": 1000,
            "batch.size": batch_bytes,
            "batch.num.messages": 100_000,
            "message.max.bytes": 1_000_000,
            "queue.buffering.max.kbytes": 65_536,
            "queue.buffering.max.messages": 1_000_000,
            "compression.type": "none",
            "message.timeout.ms": 120_000,
            "error_cb": problems.append,
            **(settings or {}),
        }
    )
    pool = pool or values()
    sent = 0
    began = time.perf_counter()
    while sent < records:
        count = min(_CHUNK, records - sent)
        partition = partitions[sent // _CHUNK % len(partitions)]
        for offset in range(sent, sent + count):
            _enqueue(producer, topic, pool[offset % len(pool)], partition)
        sent += count
        producer.poll(0)
    left = producer.flush(_IDLE_TIMEOUT_S)
    elapsed_s = time.perf_counter() - began
    if left:
        raise LoadError(f"{left} of {records} records not acknowledged: {problems[-3:]}")
    return Moved(records, records * RECORD_BYTES, elapsed_s)


def commit(
    bootstrap: str, topic: str, partitions: Sequence[int], transactions: int, records: int
) -> list[float]:
    """Write consecutive transactions of the given size, spread over the partitions.

    Returns the duration of each commit in seconds, measured from the acknowledgement of the transaction's last record.
    Raises LoadError if the broker rejects a request.
    """
    producer = Producer(
        {
            "bootstrap.servers": bootstrap,
            "transactional.id": topic,
            "linger.ms": 5,
            "compression.type": "none",
            "log_level": 0,
        }
    )
    pool = values()
    took = []
    try:
        producer.init_transactions(_IDLE_TIMEOUT_S)
        for _ in range(transactions):
            producer.begin_transaction()
            for number in range(records):
                _enqueue(producer, topic, pool[number % _POOL], partitions[number % len(partitions)])
            producer.flush(_IDLE_TIMEOUT_S)
            began = time.perf_counter()
            producer.commit_transaction(_IDLE_TIMEOUT_S)
            took.append(time.perf_counter() - began)
    except KafkaException as refused:
        raise LoadError(f"after {len(took)} transactions: {refused}") from refused
    return took


def _enqueue(producer: Producer, topic: str, value: bytes, partition: int) -> None:
    deadline = time.monotonic() + _IDLE_TIMEOUT_S
    while True:
        try:
            producer.produce(topic, value, partition=partition)
        except BufferError:
            if time.monotonic() > deadline:
                raise LoadError("the producer's queue stayed full: the broker acknowledges nothing") from None
            producer.poll(0.01)
        else:
            return


def end_offsets(bootstrap: str, topic: str, partitions: Sequence[int]) -> list[int]:
    """Return the end offsets of the partitions."""
    consumer = _consumer(bootstrap)
    try:
        found = []
        for partition in partitions:
            _low, high = consumer.get_watermark_offsets(TopicPartition(topic, partition), timeout=30)
            found.append(high)
        return found
    finally:
        consumer.close()


def fetch(
    bootstrap: str, topic: str, partitions: Sequence[int], records: int, settings: Settings | None = None
) -> Moved:
    """Read the first `records` records of a topic with librdkafka's default fetch sizes.

    Raises LoadError after an error response, or after a minute without records.
    """
    consumer = _consumer(bootstrap, settings)
    seen = value_bytes = 0
    began = time.perf_counter()
    try:
        consumer.assign([TopicPartition(topic, partition, 0) for partition in partitions])
        while seen < records:
            messages = consumer.consume(min(_CONSUME, records - seen), timeout=_IDLE_TIMEOUT_S)
            if not messages:
                raise LoadError(f"{seen} of {records} records, then nothing for {_IDLE_TIMEOUT_S} s")
            for message in messages:
                if (error := message.error()) is not None:
                    raise LoadError(f"fetch failed: {error}")
                value_bytes += len(message)
            seen += len(messages)
    except KafkaException as refused:
        raise LoadError(str(refused)) from refused
    finally:
        elapsed_s = time.perf_counter() - began
        consumer.close()
    return Moved(seen, value_bytes, elapsed_s)


def _consumer(bootstrap: str, settings: Settings | None = None) -> Consumer:
    # The consumer never joins the group, but librdkafka requires a group id.
    return Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "strandline-benchmark",
            "enable.auto.commit": False,
            "auto.offset.reset": "error",
            **(settings or {}),
        }
    )
