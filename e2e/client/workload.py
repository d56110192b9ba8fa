"""A light application with librdkafka's default settings and its User's Secret. It runs until it is killed.

    workload.py TOPIC TRANSACTIONAL_TOPIC PARTITION_COUNT ROUND_SIZE TRANSACTION_PAUSE_MS RACK ROLE...

A round is one record for each of the next ROUND_SIZE partitions. Each role is a client:

    producer       writes five rounds a second to the first topic
    transactions   writes one round per transaction to the second topic
    consumer       reads the first topic in a group, with a rack
    commits        reads the second topic in a group, commits once a second, and reports the commits as partition 0

Each outcome is one line. All values differ, and end with the time at which the write, transaction or commit began:

    UNIX_MS CLIENT ok PARTITION LIBRARY-PARTITION-NUMBER-UNIX_MS
    UNIX_MS CLIENT failed ERROR

NUMBER counts the rounds. For a commit, it is the sum of the group's offsets in all partitions.
"""

import itertools
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial

from application import SETTINGS
from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

INTERVAL_S = 0.2
COMMIT_INTERVAL_S = 1.0


def report(role: str, outcome: str) -> None:
    """Print a line with one system call, so that the lines of threads and processes do not mix."""
    line = f"{time.time() * 1000:.0f} librdkafka-{role} {' '.join(outcome.split())}\n"
    os.write(sys.stdout.fileno(), line.encode())


def report_message(role: str, error: KafkaError | None, message: Message) -> None:
    if error is None:
        report(role, f"ok {message.partition()} {(message.value() or b'').decode()}")
    else:
        report(role, f"failed {error}")


def new_value(partition: int, number: int) -> str:
    return f"librdkafka-{partition}-{number}-{time.time() * 1000:.0f}"


def new_rounds(partition_count: int, round_size: int) -> Iterator[dict[int, str]]:
    """Yield the values of each round by partition."""
    partitions = itertools.cycle(range(partition_count))
    for number in itertools.count():
        yield {
            partition: new_value(partition, number) for partition in itertools.islice(partitions, round_size)
        }


def produce(topic: str, rounds: Iterator[dict[int, str]]) -> None:
    producer = Producer(SETTINGS | {"on_delivery": lambda *outcome: report_message("producer", *outcome)})
    for values in rounds:
        for partition, value in values.items():
            producer.produce(topic, value, partition=partition)
        next_round = time.monotonic() + INTERVAL_S
        while (remaining_s := next_round - time.monotonic()) > 0.001:
            producer.poll(remaining_s)


def transact(topic: str, rounds: Iterator[dict[int, str]], pause_s: float) -> None:
    def new_producer() -> Producer:
        producer = Producer(SETTINGS | {"transactional.id": f"{topic}.librdkafka"})
        producer.init_transactions()
        return producer

    producer = new_producer()
    for values in rounds:
        try:
            producer.begin_transaction()
            for partition, value in values.items():
                producer.produce(topic, value, partition=partition)
            producer.commit_transaction()
        except KafkaException as error:
            report("transactions", f"failed {error}")
            producer = new_producer()  # After a timeout, an abort can fail fatally.
        else:
            for partition, value in values.items():
                report("transactions", f"ok {partition} {value}")
        time.sleep(pause_s)


def subscribe(topic: str, rack: str) -> Consumer:
    group = {"group.id": f"{topic}.librdkafka", "client.rack": rack, "auto.offset.reset": "earliest"}
    consumer = Consumer(SETTINGS | group)
    consumer.subscribe([topic])
    return consumer


def consume(consumer: Consumer) -> None:
    while True:
        message = consumer.poll(1.0)
        if message is not None:
            report_message("consumer", message.error(), message)


def commit(consumer: Consumer, topic: str) -> None:
    positions: dict[int, int] = {}
    advanced: set[int] = set()
    next_commit = time.monotonic()
    while True:
        message = consumer.poll()
        if message.error() is not None:
            report("commits", f"failed {message.error()}")
            continue
        positions[message.partition()] = message.offset() + 1
        advanced.add(message.partition())
        if time.monotonic() >= next_commit:
            value = new_value(0, sum(positions.values()))
            error = commit_offsets(consumer, [TopicPartition(topic, n, positions[n]) for n in advanced])
            report("commits", f"failed {error}" if error else f"ok 0 {value}")
            if not error:
                advanced.clear()
            next_commit = time.monotonic() + COMMIT_INTERVAL_S


def commit_offsets(consumer: Consumer, offsets: list[TopicPartition]) -> KafkaError | KafkaException | None:
    """Return the first error, if any."""
    try:
        results = consumer.commit(offsets=offsets, asynchronous=False)
    except KafkaException as error:
        return error
    return next((result.error for result in results if result.error), None)


def start(role: str, client: Callable[[], None]) -> None:
    """Run a client in a thread, and report the error that stops it."""

    def run() -> None:
        try:
            client()
        except KafkaException as error:
            report(role, f"failed and stopped: {error}")

    threading.Thread(target=run).start()


def main(
    topic: str,
    transactional_topic: str,
    partition_count: str,
    round_size: str,
    pause_ms: str,
    rack: str,
    *roles: str,
) -> None:
    rounds = partial(new_rounds, int(partition_count), int(round_size))
    clients = {
        "producer": lambda: produce(topic, rounds()),
        "transactions": lambda: transact(transactional_topic, rounds(), int(pause_ms) / 1000),
        "consumer": lambda: consume(subscribe(topic, rack)),
        "commits": lambda: commit(subscribe(transactional_topic, rack=""), transactional_topic),
    }
    for role in roles:
        start(role, clients[role])


if __name__ == "__main__":
    main(*sys.argv[1:])
