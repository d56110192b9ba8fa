"""A load that keeps the leaders of some partitions busy and writes little data: one small record per request."""

import contextlib
import itertools
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

_OUTSTANDING = 500


@contextlib.contextmanager
def flood(
    bootstrap: str, topic: str, partitions: Sequence[int], *, pause_s: float = 0.0
) -> Iterator[list[tuple[int, int, bytes]]]:
    """Produce as fast as the slowest leader accepts, or with `pause_s` before each record.

    The list collects the acknowledged (partition, offset, value).
    """
    acknowledged, errors, stopped = [], [], threading.Event()

    def delivered(error, message):
        if error is None:
            acknowledged.append((message.partition(), message.offset(), message.value()))
        else:
            errors.append(error)

    def produce():
        # An idempotent producer would have only five requests in flight, and would leave the leader idle in between.
        settings = {"acks": "all", "linger.ms": 0, "batch.num.messages": 1, "log_level": 0}
        producer = Producer({"bootstrap.servers": bootstrap, **settings})
        for number, partition in enumerate(itertools.cycle(partitions)):
            while len(producer) >= _OUTSTANDING and not stopped.is_set():
                producer.poll(0.1)
            if stopped.wait(pause_s):
                break
            producer.produce(topic, b"%d" % number, partition=partition, on_delivery=delivered)
        assert producer.flush(120) == 0

    with ThreadPoolExecutor(1) as pool:
        producing = pool.submit(produce)
        try:
            yield acknowledged
        finally:
            stopped.set()
        producing.result()
    assert not errors, errors[:3]


def assert_stored(bootstrap: str, topic: str, acknowledged: Sequence[tuple[int, int, bytes]]) -> None:
    """Read the topic, and check that it holds each acknowledged record at its offset."""
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "unused",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
        }
    )
    unfinished, found = {partition for partition, _, _ in acknowledged}, []
    with contextlib.closing(consumer):
        consumer.assign([TopicPartition(topic, partition, 0) for partition in unfinished])
        while unfinished:
            message = consumer.poll(120)
            assert message is not None, f"partitions {unfinished} cannot be read"
            if message.error() is None:
                found.append((message.partition(), message.offset(), message.value()))
            else:
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                unfinished.discard(message.partition())
    lost = set(acknowledged).difference(found)
    assert (bool(acknowledged), sorted(lost)[:5]) == (True, [])
