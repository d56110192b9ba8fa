"""Reads whole topics, so that a test can compare two clusters."""

from contextlib import closing

from confluent_kafka import Consumer, KafkaError, TopicPartition
from tests.real.waiting import HANG_TIMEOUT_S


def read(bootstrap: str, topic: str, isolation: str = "read_committed") -> list[tuple]:
    """Return every field of every record, ordered by partition and offset."""
    settings = {
        "bootstrap.servers": bootstrap,
        "group.id": "reader",
        "isolation.level": isolation,
        "log_level": 2,
    }
    found = []
    with closing(
        Consumer(settings | {"enable.partition.eof": True, "enable.auto.commit": False, "check.crcs": True})
    ) as consumer:
        remaining = set(consumer.list_topics(topic, HANG_TIMEOUT_S).topics[topic].partitions)
        consumer.assign([TopicPartition(topic, index, -2) for index in remaining])
        while remaining:
            record = consumer.poll(HANG_TIMEOUT_S)
            if record.error() and record.error().code() == KafkaError._PARTITION_EOF:
                remaining.discard(record.partition())
                continue
            assert not record.error(), record.error()
            fields = record.key(), record.value(), record.headers(), record.timestamp()
            found.append((record.partition(), record.offset(), *fields))
    return sorted(found, key=lambda record: record[:2])
