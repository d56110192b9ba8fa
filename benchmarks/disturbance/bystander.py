"""The bystander: an idempotent librdkafka producer and a consumer, which time each record of one partition."""

import ctypes
import struct
import threading
import time

from confluent_kafka import Consumer, Producer, TopicPartition
from tests.real.children import Shared, wait_until

from benchmarks.disturbance.loads import CONSUMER_CONFIG, ClientConfig
from benchmarks.experiment import Values, percentile

TOPIC = "bystander"
RECORDS_PER_S = 100
WARM_UP_RECORDS_PER_S = 1000
_MAX_RECORDS = 200_000
_VALUE = struct.Struct("q192x")  # the record's number, padded to 200 bytes


class Timings(Shared):
    """The time.monotonic() at which each record was sent and received, or zero before that."""

    _fields_ = (("sent_at", ctypes.c_double * _MAX_RECORDS), ("received_at", ctypes.c_double * _MAX_RECORDS))

    def latency(self, began: float, ended: float) -> Values:
        """Wait for the records that were sent in this period, and return their latency. Raises LoadError."""
        numbers = [number for number, sent_at in enumerate(self.sent_at) if began <= sent_at < ended]
        wait_until(lambda: all(self.received_at[number] for number in numbers), "the bystander's records")
        latencies_ms = [1000 * (self.received_at[number] - self.sent_at[number]) for number in numbers]
        return {f"p{percent}_ms": percentile(latencies_ms, percent) for percent in (50, 99)}


def run(config: ClientConfig, timings: Timings) -> None:
    """Send and receive records. The rate is higher until the start, so that a JVM compiles its request path."""
    threading.Thread(target=_consume, args=(config, timings), daemon=True).start()
    producer = Producer(config | {"linger.ms": 0, "enable.idempotence": True})
    for number in range(_MAX_RECORDS):
        timings.sent_at[number] = time.monotonic()
        producer.produce(TOPIC, _VALUE.pack(number), partition=0)
        producer.poll(0)
        time.sleep(1 / (RECORDS_PER_S if timings.is_started else WARM_UP_RECORDS_PER_S))


def _consume(config: ClientConfig, timings: Timings) -> None:
    consumer = Consumer(config | CONSUMER_CONFIG)
    consumer.assign([TopicPartition(TOPIC, 0, 0)])
    while True:
        message = consumer.poll(1)
        if message is not None and not message.error() and (value := message.value()):
            timings.received_at[_VALUE.unpack(value)[0]] = time.monotonic()
            timings.is_ready = True
