"""Producers and consumers on raw sockets, in one thread. They leave nearly all of the machine to the brokers."""

from __future__ import annotations

import random
import selectors
import socket
import struct
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing

from benchmarks import fetch_client, requests
from benchmarks.cluster_view import topic_of
from benchmarks.clusters import BROKERS, Cluster
from benchmarks.experiment import Values, percentile
from benchmarks.java_clients import VALUE_BYTES, Shape
from benchmarks.load import LoadError
from benchmarks.raw_client import RawClient, RequestFailedError
from benchmarks.systems import HOST

Readers = Mapping[socket.socket, Callable[[], None]]
"""The function to call when a socket is readable."""

_MAX_WAIT_MS = 500
_DRAIN_S = 30


def send_at_random(
    send: Callable[[float], None], readers: Readers, records: int, per_s: int, is_done: Callable[[], bool]
) -> None:
    """Call `send` with each record's due time, and serve the readers until `is_done`. Raises LoadError."""
    rng, due, sent = random.Random(1), time.monotonic(), 0
    with selectors.SelectSelector() as selector:  # epoll would round the waits up to milliseconds
        for connection, reader in readers.items():
            selector.register(connection, selectors.EVENT_READ, reader)
        while sent < records or not is_done():
            if sent < records and time.monotonic() >= due:
                send(due)
                due, sent = due + rng.expovariate(per_s), sent + 1
            elif time.monotonic() > due + _DRAIN_S:
                raise LoadError(f"records are missing after {_DRAIN_S} s")
            for key, _ in selector.select(due - time.monotonic() if sent < records else 0.1):
                key.data()


def latency(cluster: Cluster, topic: str, shape: Shape, records: int, per_s: int) -> Values:
    """Send one record per request to an empty topic, and return the end-to-end latency. Raises LoadError.

    The first second is not counted, because the brokers accept the connections and create the segments then.
    """
    leaders = {partition.number: partition.leader for partition in topic_of(cluster, topic)}
    due_times: dict[int, list[float]] = {partition: [] for partition in leaders}
    latencies_ms: list[float] = []
    readers: dict[socket.socket, Callable[[], None]] = {}
    batch = requests.batch([bytes(VALUE_BYTES)], int(time.time() * 1000)).data
    rng = random.Random(2)
    with ExitStack() as stack:

        def connect(broker: int) -> RawClient:
            return stack.enter_context(closing(RawClient(HOST, cluster.port(broker))))

        producers = [[_Producer(connect(n), topic) for n in range(BROKERS)] for _ in range(shape.producers)]
        readers |= {producer.socket: producer.read for row in producers for producer in row}
        per_member = shape.partitions // shape.members
        for first in [*range(0, shape.partitions, per_member)] * shape.groups:
            for broker in range(BROKERS):
                if own := [index for index in range(first, first + per_member) if leaders[index] == broker]:
                    times = {index: due_times[index] for index in own}
                    consumer = _Consumer(connect(broker), topic, times, latencies_ms.append)
                    readers[consumer.socket] = consumer.read

        def send(due: float) -> None:
            partition = rng.randrange(shape.partitions)
            due_times[partition].append(due)
            rng.choice(producers)[leaders[partition]].send(partition, batch)

        total = per_s + records
        send_at_random(send, readers, total, per_s, lambda: len(latencies_ms) == total * shape.groups)
    counted_ms = latencies_ms[per_s * shape.groups :]
    return {f"p{percent}_ms": percentile(counted_ms, percent) for percent in (50, 99)}


class _Producer:
    """One connection of a producer."""

    def __init__(self, client: RawClient, topic: str) -> None:
        self.socket = client.socket
        self._client = client
        self._topic = topic.encode()
        self._error_at = requests.produce_answer(self._topic).error_at

    def send(self, partition: int, batch: bytes) -> None:
        self.socket.sendall(requests.produce(self._topic, partition, batch, 1))

    def read(self) -> None:
        if code := struct.unpack_from(">h", self._client.receive(), self._error_at)[0]:
            raise RequestFailedError(f"Produce: error {code}")


class _Consumer:
    """One connection of a consumer, which always has a Fetch in flight. `due_times` is by partition and offset."""

    def __init__(
        self,
        client: RawClient,
        topic: str,
        due_times: Mapping[int, list[float]],
        note_latency_ms: Callable[[float], None],
    ) -> None:
        self.socket = client.socket
        self._client = client
        self._topic = topic.encode()
        self._due_times = due_times
        self._note_latency_ms = note_latency_ms
        self._offsets = dict.fromkeys(due_times, 0)
        self._fetch()

    def read(self) -> None:
        for row in fetch_client.parse(memoryview(self._client.receive())):
            if row.error:
                raise RequestFailedError(f"Fetch from partition {row.partition}: error {row.error}")
            for offset in range(self._offsets[row.partition], row.next_offset):
                self._note_latency_ms(1000 * (time.monotonic() - self._due_times[row.partition][offset]))
                self._offsets[row.partition] = offset + 1
        self._fetch()

    def _fetch(self) -> None:
        self.socket.sendall(
            requests.fetch(
                self._topic,
                self._offsets,
                1,
                max_wait_ms=_MAX_WAIT_MS,
                max_bytes=fetch_client.FETCH_MAX_BYTES,
                partition_max_bytes=fetch_client.PARTITION_MAX_BYTES,
            )
        )
