"""An application that has only its User's Secret, in `/var/run/kafka`. Each command prints its result as JSON.

create                 creates the topic, and returns its min.insync.replicas
write [NAME=VALUE...]  writes to each partition with these extra settings, and returns the errors
read COUNT             returns the first values
fill TOPIC COUNT       writes the numbers below COUNT to a topic, and returns the errors
numbers TOPIC          returns all values of a topic with one partition, as numbers
retention TOPIC        returns the topic's retention.ms, as the brokers describe it
add TOPIC              creates a topic, and returns the name of the error, if any
remove TOPIC           deletes a topic, and returns the name of the error, if any
steady RUN TOPIC...    writes to the topics forever, and prints `TOPIC VALUE` for each acknowledged record
transact TOPIC         writes a number to every partition in each transaction, and prints `NUMBER TIME` for each commit
values TOPIC...        returns all values of each topic
offsets GROUP TOPIC    returns the offsets that a group has committed in a topic
reconnect              connects to every broker again and again until the file /data/stop exists
"""

import itertools
import json
import socket
import ssl
import sys
import time
from collections import Counter, defaultdict
from concurrent.futures import Future
from contextlib import closing
from pathlib import Path
from typing import Any

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

SECRET, TOPIC, PARTITIONS, TIMEOUT_S = Path("/var/run/kafka"), "shop.orders", 4, 60.0
SETTINGS: dict[str, Any] = {
    **{
        name: (SECRET / name).read_text()
        for name in ("bootstrap.servers", "security.protocol", "sasl.mechanism")
    },
    **{f"sasl.{name}": (SECRET / name).read_text() for name in ("username", "password")},
    "ssl.ca.pem": (SECRET / "ca.crt").read_text(),
}
COORDINATOR_ERRORS = (
    KafkaError.NOT_COORDINATOR,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
)


def create() -> str:
    """Create the topic with the cluster's defaults."""
    admin, topic = AdminClient(SETTINGS), ConfigResource("topic", TOPIC)
    admin.create_topics([NewTopic(TOPIC, PARTITIONS)])[TOPIC].result(TIMEOUT_S)
    assert not write()
    return str(admin.describe_configs([topic])[topic].result(TIMEOUT_S)["min.insync.replicas"].value)


def write(*overrides: str) -> list[str]:
    """Write with a new client, until the first error."""
    errors: list[object] = []
    settings = (
        SETTINGS
        | {"message.timeout.ms": int(TIMEOUT_S * 1000)}
        | dict(override.split("=") for override in overrides)
    )
    producer = Producer(settings | {"error_cb": errors.append})
    for partition in range(PARTITIONS):
        producer.produce(
            TOPIC, "librdkafka", partition=partition, on_delivery=lambda error, _: errors.append(error)
        )
    while producer.flush(0.2) and not any(errors):
        pass
    return [str(error) for error in errors if error]


def read(count: str) -> list[str]:
    """Read as a member of a group."""
    with closing(
        Consumer(SETTINGS | {"group.id": "shop.readers", "auto.offset.reset": "earliest"})
    ) as consumer:
        consumer.subscribe([TOPIC])
        return [(message.value() or b"").decode() for message in consumer.consume(int(count), TIMEOUT_S)]


def fill(topic: str, count: str) -> list[str]:
    """Write with the client's default settings."""
    errors: list[object] = []
    producer = Producer(SETTINGS)
    for number in range(int(count)):
        producer.produce(topic, str(number), on_delivery=lambda error, _: errors.append(error))
    if producer.flush(TIMEOUT_S):
        errors.append("not all records were acknowledged")
    return [str(error) for error in errors if error]


def numbers(topic: str) -> list[int]:
    """Read from the log start to the high watermark."""
    with closing(Consumer(SETTINGS | {"group.id": "shop.numbers"})) as consumer:
        start, end = consumer.get_watermark_offsets(TopicPartition(topic, 0), TIMEOUT_S)
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        return [int(message.value() or b"") for message in consumer.consume(end - start, TIMEOUT_S)]


def retention(topic: str) -> int:
    """Describe the topic's settings."""
    admin, resource = AdminClient(SETTINGS), ConfigResource("topic", topic)
    return int(admin.describe_configs([resource])[resource].result(TIMEOUT_S)["retention.ms"].value)


def add(topic: str) -> str:
    """Create a topic with the cluster's defaults."""
    admin = AdminClient(SETTINGS)
    return _error_name(admin.create_topics([NewTopic(topic, 1)])[topic])


def remove(topic: str) -> str:
    """Delete a topic."""
    admin = AdminClient(SETTINGS)
    return _error_name(admin.delete_topics([topic])[topic])


def _error_name(result: Future[None]) -> str:
    error = result.exception(TIMEOUT_S)
    return str(error.args[0].name()) if error else ""


def steady(run: str, *topics: str) -> None:
    """Write two records a second to each topic. `run` makes the values differ from those of other producers."""

    def report(error: object, message: Message) -> None:
        if error is None:
            print(message.topic(), (message.value() or b"").decode(), flush=True)

    producer = Producer(SETTINGS | {"log_level": 0, "message.timeout.ms": int(TIMEOUT_S * 1000)})
    for number in itertools.count():
        for topic in topics:
            producer.produce(topic, f"{run}-{number}", on_delivery=report)
        time.sleep(0.5)
        producer.poll(0)


def transact(topic: str) -> None:
    """Commit about ten transactions a second."""
    producer = Producer(SETTINGS | {"transactional.id": topic})
    producer.init_transactions(TIMEOUT_S)
    partitions = producer.list_topics(topic, TIMEOUT_S).topics[topic].partitions
    for number in itertools.count():
        producer.begin_transaction()
        for partition in partitions:
            producer.produce(topic, str(number), partition=partition)
        producer.commit_transaction(TIMEOUT_S)
        print(number, time.time(), flush=True)
        time.sleep(0.1)


def values(*topics: str) -> dict[str, list[str]]:
    """Read every partition to its end. Fetches follow a change of the leader, whereas a query of the watermarks fails."""
    stored: dict[str, list[str]] = {topic: [] for topic in topics}
    with closing(Consumer(SETTINGS | {"group.id": "shop.values", "enable.partition.eof": True})) as consumer:
        partitions = [
            TopicPartition(topic, number, OFFSET_BEGINNING)
            for topic in topics
            for number in consumer.list_topics(topic, TIMEOUT_S).topics[topic].partitions
        ]
        consumer.assign(partitions)
        ended: set[tuple[str | None, int | None]] = set()
        deadline = time.monotonic() + TIMEOUT_S
        while len(ended) < len(partitions):
            assert time.monotonic() < deadline, f"only these partitions were read to their end: {ended}"
            for message in consumer.consume(1000, 0.2):
                error = message.error()
                if error is None:
                    stored[str(message.topic())].append((message.value() or b"").decode())
                    if (message.topic(), message.partition()) not in ended:
                        deadline = time.monotonic() + TIMEOUT_S
                else:
                    assert error.name() == "_PARTITION_EOF", error
                    ended.add((message.topic(), message.partition()))
    return stored


def offsets(group: str, topic: str) -> list[int]:
    """Leave out the partitions without a committed offset."""
    with closing(Consumer(SETTINGS | {"group.id": group})) as consumer:
        partitions = consumer.list_topics(topic, TIMEOUT_S).topics[topic].partitions
        committed = _committed_offsets(consumer, [TopicPartition(topic, number) for number in partitions])
    assert not any(partition.error for partition in committed), committed
    return [partition.offset for partition in committed if partition.offset >= 0]


def _committed_offsets(consumer: Consumer, partitions: list[TopicPartition]) -> list[TopicPartition]:
    """Retry while the coordinator moves, as it does after a restore. librdkafka leaves that to its caller."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return consumer.committed(partitions, TIMEOUT_S)
        except KafkaException as error:
            if error.args[0].code() not in COORDINATOR_ERRORS or time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def reconnect() -> dict[str, Any]:
    """Return the errors, and the number of handshakes by host and serial number."""
    context = ssl.create_default_context(cadata=SETTINGS["ssl.ca.pem"])
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    admin = AdminClient(SETTINGS)
    handshakes: dict[str, Counter[str]] = defaultdict(Counter)
    errors = []
    while not Path("/data/stop").exists():
        errors += write()
        for broker in admin.list_topics(timeout=TIMEOUT_S).brokers.values():
            try:
                with (
                    socket.create_connection((broker.host, broker.port), TIMEOUT_S) as connection,
                    context.wrap_socket(connection, server_hostname=broker.host) as stream,
                ):
                    handshakes[broker.host][str((stream.getpeercert() or {})["serialNumber"])] += 1
            except OSError as error:
                errors.append(f"{broker.host}: {error!r}")
        # Each broker's count of certificates tells the test when to stop.
        Path("/data/seen").write_text(" ".join(str(len(handshakes[host])) for host in sorted(handshakes)))
        time.sleep(0.5)
    return {"errors": errors, "handshakes": handshakes}


if __name__ == "__main__":
    functions: tuple[Any, ...] = (
        create,
        write,
        read,
        fill,
        numbers,
        retention,
        add,
        remove,
        steady,
        transact,
        values,
        offsets,
        reconnect,
    )
    commands = {function.__name__: function for function in functions}
    print(json.dumps(commands[sys.argv[1]](*sys.argv[2:])))
