"""Uses librdkafka's share consumers to read a topic as a work queue."""

import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from confluent_kafka import KafkaException, Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource  # type: ignore[attr-defined]
from tests.real.clients.load import LoadError

RECORD_BYTES = 100
_TIMEOUT_S = 60.0


def configure_group(bootstrap: str, group: str, configs: Mapping[str, str]) -> None:
    """Set group configs, such as `share.auto.offset.reset`. Raises LoadError."""
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    entries = [
        ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        for name, value in configs.items()
    ]
    resource = ConfigResource(ConfigResource.Type.GROUP, group, incremental_configs=entries)
    try:
        admin.incremental_alter_configs([resource])[resource].result(_TIMEOUT_S)
    except KafkaException as error:
        raise LoadError(f"the configs of the group {group} were rejected: {error}") from error


def fill(bootstrap: str, topic: str, partitions: int, batches: int, batch_records: int) -> None:
    """Write `batches` full batches to each partition. Raises LoadError."""
    failures: list[object] = []
    producer = Producer(
        {
            "bootstrap.servers": bootstrap,
            "linger.ms": 1000,
            "batch.num.messages": batch_records,
            "queue.buffering.max.messages": 0,
            "delivery.report.only.error": True,
            "on_delivery": lambda error, _: failures.append(error),
        }
    )
    value = bytes(RECORD_BYTES)
    for partition in range(partitions):
        for _ in range(batches * batch_records):
            producer.produce(topic, value, partition=partition)
    if producer.flush(_TIMEOUT_S) or failures:
        raise LoadError(f"the topic {topic} did not take all records: {failures[:3]}")


@contextmanager
def joined_members(
    bootstrap: str, group: str, topic: str, members: int, batch_records: int
) -> Iterator[list[ShareConsumer]]:
    """Yield the members of a group in implicit mode, once each has received its first records. Raises LoadError."""
    settings = {
        "bootstrap.servers": bootstrap,
        "group.id": group,
        "max.poll.records": batch_records,
        "log_level": 3,
    }
    with ExitStack() as stack:
        consumers = [stack.enter_context(ShareConsumer(settings)) for _ in range(members)]
        for consumer in consumers:
            consumer.subscribe([topic])
        consume(consumers, 1)
        yield consumers


def consume(consumers: Sequence[ShareConsumer], records_each: int) -> int:
    """Let each consumer accept at least this many records in its own thread, and return the total. Raises LoadError."""
    with ThreadPoolExecutor(len(consumers)) as pool:
        return sum(pool.map(lambda consumer: _consume(consumer, records_each), consumers))


def _consume(consumer: ShareConsumer, wanted: int) -> int:
    received = 0
    deadline = time.monotonic() + _TIMEOUT_S
    try:
        while received < wanted:
            if time.monotonic() > deadline:
                raise LoadError(f"a share consumer got {received} of {wanted} records in {_TIMEOUT_S} s")
            records = consumer.poll(0.1)
            # A broker must not look cheap by losing acknowledgements and serving the same records again.
            if records and (records[0].error() or records[0].delivery_count() != 1):
                raise LoadError(f"offset {records[0].offset()} was redelivered or unreadable")
            received += len(records)
        if errors := [error for error in consumer.commit_sync(_TIMEOUT_S).values() if error]:
            raise LoadError(f"an acknowledgement failed: {errors[0]}")
    except KafkaException as error:
        raise LoadError(f"a share consumer failed: {error}") from error
    return received
