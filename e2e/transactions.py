"""Transactional producers for the end-to-end tests, and a reader that shows which records were committed."""

import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from tests.crash.kill_load import CLIENT

PARTITIONS = 3
_TIMEOUT_S = 400.0


def transactional_producer(bootstrap: str, transactional_id: str, timeout_ms: int = 900_000) -> Producer:
    """Return a producer whose transactions may stay open for `timeout_ms`."""
    settings = {"transactional.id": transactional_id, "transaction.timeout.ms": timeout_ms}
    producer = Producer(CLIENT | settings | {"bootstrap.servers": bootstrap})
    _retry(producer.init_transactions)
    return producer


def write(producer: Producer, topic: str, label: str) -> list[str]:
    """Write one record to each partition in the open transaction, and return the values."""
    values = [f"{label}/{partition}" for partition in range(PARTITIONS)]
    for partition, value in enumerate(values):
        producer.produce(topic, value.encode(), partition=partition)
    assert producer.flush(_TIMEOUT_S) == 0
    return values


def end(producer: Producer, *, commit: bool) -> None:
    """Commit or abort the open transaction."""
    _retry(producer.commit_transaction if commit else producer.abort_transaction)


def _retry(call: Callable[[float], None]) -> None:
    """Repeat a call after retriable errors, as librdkafka requires of applications."""
    deadline = time.monotonic() + _TIMEOUT_S
    while True:
        try:
            return call(_TIMEOUT_S)
        except KafkaException as error:
            if not error.args[0].retriable() or time.monotonic() > deadline:
                raise


@contextlib.contextmanager
def transacting(bootstrap: str, topic: str) -> Iterator[list[str]]:
    """Run a transaction every second and abort every third one. The yielded list collects the committed values."""
    producer = transactional_producer(bootstrap, f"{topic}-writer")
    committed: list[str] = []
    stop = threading.Event()

    def run() -> None:
        for number in itertools.count():
            producer.begin_transaction()
            values = write(producer, topic, str(number))
            commit = number % 3 != 2
            end(producer, commit=commit)
            committed.extend(values if commit else ())
            if stop.wait(1.0):
                return

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run)
        try:
            yield committed
        finally:
            stop.set()
        running.result()


def read_committed(bootstrap: str, topic: str, count: int) -> list[str]:
    """Return the sorted values of a topic, once there are at least `count` and every partition is at its end."""
    settings = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer(
        CLIENT | settings | {"bootstrap.servers": bootstrap, "isolation.level": "read_committed"}
    )
    values: list[str] = []
    at_end: dict[int | None, bool] = {}
    deadline = time.monotonic() + _TIMEOUT_S
    with contextlib.closing(consumer):
        consumer.assign(
            [TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)]
        )
        while len(values) < count or sum(at_end.values()) < PARTITIONS:
            assert time.monotonic() < deadline, f"read {len(values)} of {count} committed records of {topic}"
            for message in consumer.consume(1000, timeout=0.5):
                error = message.error()
                assert error is None or error.code() == KafkaError._PARTITION_EOF, error
                at_end[message.partition()] = error is not None
                if error is None:
                    values.append((message.value() or b"").decode())
    return sorted(values)
