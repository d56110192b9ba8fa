"""Checks that real clients without retries lose none of the first records of a new topic.

    python -m tests.crash.first_records --brokers 1 3

A client writes to each topic as soon as it is visible, and every record must arrive. Topics are created in three ways: by
consecutive CreateTopics requests, by one request for many topics with several partitions each, and by auto-creation through
Metadata. A final phase pipelines small batches with retries but without idempotence, and none may be reordered.
"""

import argparse
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import KafkaProducer
from kafka.errors import KafkaError as PythonKafkaError
from tests.real.dev_cluster import DevCluster

TIMEOUT_S = 60.0
PARTITIONS = 4
PIPELINED = 50

Write = Callable[[str, int], str]
"""Writes one record to a partition, and returns the error or an empty string."""


def create(bootstrap: str, names: Iterable[str], partitions: int, replicas: int) -> None:
    """Create topics with one request. Raises KafkaException."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    topics = [NewTopic(name, partitions, replicas) for name in names]
    for outcome in admin.create_topics(
        topics, operation_timeout=TIMEOUT_S, request_timeout=TIMEOUT_S
    ).values():
        outcome.result()


def librdkafka(bootstrap: str, **settings: object) -> Producer:
    """Return a producer of librdkafka."""
    return Producer({"bootstrap.servers": bootstrap, "linger.ms": 0, **settings})


def by_librdkafka(bootstrap: str) -> Write:
    """Write with librdkafka, retries off."""
    producer = librdkafka(bootstrap, retries=0)

    def write(topic: str, partition: int) -> str:
        errors: list[KafkaError | None] = []
        producer.produce(
            topic, b"first", partition=partition, on_delivery=lambda error, _: errors.append(error)
        )
        producer.flush(TIMEOUT_S)
        if not errors:
            return "no answer"
        return errors[0].name() if errors[0] is not None else ""

    return write


def by_kafka_python(bootstrap: str) -> Write:
    """Write with kafka-python, retries off."""
    producer = KafkaProducer(
        bootstrap_servers=bootstrap.split(","), retries=0, enable_idempotence=False, acks="all"
    )

    def write(topic: str, partition: int) -> str:
        try:
            producer.send(topic, b"first", partition=partition).get(TIMEOUT_S)
        except PythonKafkaError as error:
            return type(error).__name__
        return ""

    return write


CLIENTS = {"librdkafka": by_librdkafka, "kafka-python": by_kafka_python}


def one_by_one(bootstrap: str, name: str, count: int, replicas: int) -> Iterator[tuple[str, int]]:
    """Yield topics, each created by its own request just before."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    for number in range(count):
        topic = f"{name}-{number}"
        admin.create_topics([NewTopic(topic, 1, replicas)], operation_timeout=TIMEOUT_S)[topic].result()
        yield topic, 0


def at_once(bootstrap: str, name: str, count: int, replicas: int) -> Iterator[tuple[str, int]]:
    """Yield a partition of each topic that one request created."""
    names = [f"{name}-{number}" for number in range(count)]
    create(bootstrap, names, PARTITIONS, replicas)
    for number, topic in enumerate(names):
        yield topic, number % PARTITIONS


def by_metadata(_: str, name: str, count: int, __: int) -> Iterator[tuple[str, int]]:
    """Yield the names of topics that do not exist yet."""
    for number in range(count):
        yield f"{name}-{number}", 0


WAYS = {"one by one": one_by_one, "at once": at_once, "by metadata": by_metadata}


def first_records(bootstrap: str, count: int, replicas: int) -> bool:
    """Write the first record of `count` topics for each creation method, and return whether all records arrived."""
    whole = True
    for client, connect in CLIENTS.items():
        for way, topics in WAYS.items():
            write = connect(bootstrap)
            errors: Counter[str] = Counter()
            slowest = 0.0
            for topic, partition in topics(bootstrap, f"{client}-{way.replace(' ', '-')}", count, replicas):
                began = time.monotonic()
                errors[write(topic, partition)] += 1
                slowest = max(slowest, time.monotonic() - began)
            arrived = errors.pop("", 0)
            whole = whole and arrived == count
            _say(
                f"  {client}, created {way}: {arrived} of {count}, slowest {slowest:.2f} s {dict(errors) or ''}"
            )
    return whole


def pipelined(bootstrap: str, count: int, replicas: int) -> bool:
    """Write many small batches to new topics, and return whether every topic has them in order."""
    producer = librdkafka(
        bootstrap, **{"batch.num.messages": 5, "retry.backoff.ms": 5, "retries": 1000, "linger.ms": 1}
    )
    producer.list_topics()  # connect in advance, so that the records can arrive before a slow leader is ready
    topics = [f"pipelined-{number}" for number in range(count)]
    create(bootstrap, topics, PARTITIONS, replicas)
    failed: list[KafkaError] = []

    def delivered(error: KafkaError | None, _: Message) -> None:
        if error is not None:
            failed.append(error)

    for number in range(PIPELINED):
        for topic in topics:
            producer.produce(topic, str(number).encode(), partition=0, on_delivery=delivered)
        producer.poll(0)
    producer.flush(TIMEOUT_S)
    found = read(bootstrap, topics)
    ordered = sum(numbers == list(range(PIPELINED)) for numbers in found.values())
    _say(f"  pipelined without idempotence: {ordered} of {count} in order, {len(failed)} records failed")
    return ordered == count


def read(bootstrap: str, topics: list[str]) -> dict[str, list[int]]:
    """Return the numbers in each topic."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader", "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, 0, 0) for topic in topics])
    found: dict[str, list[int]] = {topic: [] for topic in topics}
    open_topics = set(topics)
    deadline = time.monotonic() + TIMEOUT_S
    while open_topics and time.monotonic() < deadline:
        message = consumer.poll(1.0)
        if message is None:
            continue
        if message.error() is None:
            found[message.topic()].append(int(message.value() or b"-1"))
        elif message.error().code() == KafkaError._PARTITION_EOF:
            open_topics.discard(message.topic())
    consumer.close()
    return found


def _say(text: str) -> None:
    print(text, flush=True)  # noqa: T201 - what this program is for


def main() -> int:
    """Run for each number of brokers. Return 1 if a record was rejected or reordered."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--brokers", type=int, nargs="+", default=[1, 3])
    parser.add_argument("--topics", type=int, default=100)
    arguments = parser.parse_args()
    whole = True
    for brokers in arguments.brokers:
        _say(f"{brokers} broker{'s' if brokers > 1 else ''}:")
        with (
            tempfile.TemporaryDirectory(prefix="first-records-") as directory,
            DevCluster(Path(directory), brokers=brokers, internal_partitions=None) as cluster,
        ):
            whole = first_records(cluster.bootstrap, arguments.topics, brokers) and whole
            whole = pipelined(cluster.bootstrap, arguments.topics, brokers) and whole
    return 0 if whole else 1


if __name__ == "__main__":
    sys.exit(main())
