"""The producers and consumers that disturb a broker. They all use one topic."""

import ctypes
import itertools
import random
import selectors
import time
from collections.abc import Mapping
from typing import NamedTuple

from confluent_kafka import Consumer, TopicPartition
from tests.real.children import Shared
from tests.real.clients import requests
from tests.real.clients.load import LoadError
from tests.real.clients.raw_client import IN_FLIGHT, RawClient
from tests.real.systems import HOST

from strandline_protocol.batch import Record, build_batch
from strandline_protocol.compression import Compression

TOPIC = "bulk"
ClientConfig = dict[str, str | int | bool]
CONSUMER_CONFIG: ClientConfig = {
    "group.id": "unused",
    "enable.auto.commit": False,
    "fetch.queue.backoff.ms": 10,
}
_PRODUCE_VERSION = 7  # the first one that allows zstd


class Progress(Shared):
    """The work of a load: bytes for producers and consumers, and logins for a storm."""

    _fields_ = (("completed", ctypes.c_int64), ("failed", ctypes.c_int64))


class Flood(NamedTuple):
    """Producers on raw sockets that repeat one batch with acks=all, which costs them little CPU."""

    connections: int
    in_flight: int = IN_FLIGHT
    partitions: int = 24
    batches_per_request: int = 1
    records_per_batch: int = 1
    value_bytes: int = 100
    compression: Compression = Compression.NONE
    offered_bytes_per_s: float = float("inf")

    def batch(self) -> bytes:
        """Return the batch. A fifth of each value is random, so zstd shrinks it to about a quarter."""
        source, now_ms = random.Random(1), int(1000 * time.time())
        records = []
        for _ in range(self.records_per_batch):
            value = source.randbytes(self.value_bytes // 5).ljust(self.value_bytes, b"x")
            records.append(Record(timestamp=now_ms, key=source.randbytes(8), value=value))
        return bytes(build_batch(records, compression=self.compression))


def produce(flood: Flood, port: int, progress: Progress) -> None:
    """Keep the requests in flight, and count the bytes of acknowledged batches. Raises LoadError."""
    batch, width = flood.batch(), flood.batches_per_request
    frames = itertools.cycle(
        requests.produce_to_many({TOPIC: range(first, first + width)}, batch, 0, _PRODUCE_VERSION)
        for first in range(0, flood.partitions, width)
    )
    sockets = [RawClient(HOST, port).socket for _ in range(flood.connections)]
    selector = selectors.DefaultSelector()
    progress.await_start()
    began = time.monotonic()
    for connection in sockets:
        connection.settimeout(None)  # A timeout would add a poll to every call.
        selector.register(connection, selectors.EVENT_READ, (connection, bytearray()))
        connection.sendall(b"".join(itertools.islice(frames, flood.in_flight)))
    while True:
        for key, _ in selector.select():
            connection, received = key.data
            if not (data := connection.recv(1 << 16)):
                raise LoadError("the broker closed a producer's connection")
            received += data
            responses = _remove_responses(received, width)
            progress.completed += responses * width * len(batch)
            if (early_s := began + progress.completed / flood.offered_bytes_per_s - time.monotonic()) > 0:
                time.sleep(early_s)
            connection.sendall(b"".join(itertools.islice(frames, responses)))


def _remove_responses(received: bytearray, partitions: int) -> int:
    """Remove the complete Produce responses and return their number. Raises LoadError if a batch was rejected."""
    rows_at = 4 + 4 + 4 + 2 + len(TOPIC) + 4  # length, correlation id, topics, name, partitions
    row_bytes = 4 + 2 + 3 * 8  # index, error code, base offset, append time, log start offset
    size = rows_at + partitions * row_bytes + 4  # The throttle time comes last.
    count = len(received) // size
    for row in range(partitions):
        # Every error code has a low byte other than zero.
        codes = received[rows_at + row * row_bytes + 5 : count * size : size]
        if any(codes):
            raise LoadError(f"the broker rejected a batch with error {max(codes)}")
    del received[: count * size]
    return count


def consume(config: ClientConfig, offsets: Mapping[int, int], progress: Progress) -> None:
    """Read from these offsets by partition with librdkafka's default fetch sizes, and count the bytes of the values."""
    consumer = Consumer(config | CONSUMER_CONFIG | {"auto.offset.reset": "error"})
    consumer.list_topics(TOPIC)  # Connecting is not part of the load.
    progress.await_start()
    consumer.assign([TopicPartition(TOPIC, partition, offset) for partition, offset in offsets.items()])
    while True:
        for message in consumer.consume(200, 0.1):
            if (error := message.error()) is not None:
                raise LoadError(f"fetch failed: {error}")
            progress.completed += len(message)
