"""Rows about millions of small records a second: 100 bytes each, 12 partitions of three replicas, `acks=all`.

A Kafka client that encodes so many records needs more processors than the brokers do. So the load sends batches that were
encoded before, as librdkafka forms them at the wanted rate with its default `linger.ms=5`, one in each request:

- without keys, all records of five milliseconds go to one partition, in batches of at most 1 MB;
- with keys, every partition gets its share of them, and the batches for one leader leave together.

Each round writes 1.7 GB with its copies, and begins without dirty memory.
"""

from __future__ import annotations

import math
import os
import random
import selectors
import statistics
import struct
import time
from collections import deque
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from benchmarks import raw_client, requests
from benchmarks.cluster_view import Partition, topic_of
from benchmarks.clusters import Cluster, KafkaCluster
from benchmarks.experiments import IN_FLIGHT, Numbers
from benchmarks.replicated import Scale, create_topics
from benchmarks.replicated_loads import cpu_of
from benchmarks.systems import HOST

WITHOUT_KEYS_PER_S = 2_000_000
WITH_KEYS_PER_S = 1_500_000
PACED_SHARE = 0.7
"""Latency is measured at so much of these rates."""
_TOPIC = b"small"
_PARTITIONS = 12
_VALUE_BYTES = 100
_LINGER_S = 0.005
_BATCH_RECORDS_MAX = 9_000
_WARM_ROUNDS = 3
"""A JVM needs them."""
_ROUNDS = 3
_TIMEOUT_S = 60.0
_CODE = struct.Struct(">h")


class _Turn(NamedTuple):
    """Requests that go to one leader together, one for each batch."""

    leader: int
    requests: bytes
    batches: int
    records: int


class _Round(NamedTuple):
    records_per_s: float
    cpu_s_per_million: float
    p50_ms: float
    p99_ms: float


def without_keys(cluster: Cluster, scale: Scale) -> Numbers:
    """Write as a producer does whose records have no keys."""
    return _measure(cluster, scale, WITHOUT_KEYS_PER_S, keyed=False)


def with_keys(cluster: Cluster, scale: Scale) -> Numbers:
    """Write as a producer does whose keys spread evenly over all partitions."""
    return _measure(cluster, scale, WITH_KEYS_PER_S, keyed=True)


def _measure(cluster: Cluster, scale: Scale, per_s: int, *, keyed: bool) -> Numbers:
    create_topics(cluster, [_TOPIC.decode()], _PARTITIONS)

    def rounds(count: int, rate: float, *, paced: bool) -> _Round:
        turns = _turns(topic_of(cluster, _TOPIC.decode()), rate, keyed=keyed)
        done = [
            _round(cluster, turns, scale.small_records, rate if paced else math.inf) for _ in range(count)
        ]
        return _Round(*map(statistics.median, zip(*done, strict=True)))

    rounds(_WARM_ROUNDS if isinstance(cluster, KafkaCluster) else 1, per_s, paced=False)
    most = rounds(_ROUNDS, per_s, paced=False)
    paced = rounds(_ROUNDS, PACED_SHARE * per_s, paced=True)
    return {
        "records_per_s": most.records_per_s,
        "cpu_s_per_million": most.cpu_s_per_million,
        "paced_records_per_s": paced.records_per_s,
        "paced_cpu_s_per_million": paced.cpu_s_per_million,
        "p50_ms": paced.p50_ms,
        "p99_ms": paced.p99_ms,
    }


def _turns(partitions: Sequence[Partition], per_s: float, *, keyed: bool) -> list[_Turn]:
    """Return what a producer sends, over and over again, while it gets so many records a second."""
    records = min(_BATCH_RECORDS_MAX, round(per_s * _LINGER_S / (len(partitions) if keyed else 1)))
    source = random.Random(1)
    values = [source.randbytes(_VALUE_BYTES) for _ in range(records)]
    batch = requests.batch(values, int(1000 * time.time())).data
    together: dict[tuple[int, int], list[bytes]] = {}
    for partition in partitions:
        request = requests.produce(_TOPIC, partition.number, batch, partition.number)
        together.setdefault((partition.leader, 0 if keyed else partition.number), []).append(request)
    return [
        _Turn(leader, b"".join(sent), len(sent), len(sent) * records)
        for (leader, _), sent in together.items()
    ]


def _round(cluster: Cluster, turns: Sequence[_Turn], records: int, per_s: float) -> _Round:
    """Send about so many records, at this rate or as fast as they are acknowledged."""
    times = max(1, records // sum(turn.records for turn in turns))
    lanes = {leader: _Lane(cluster.port(leader)) for leader in {turn.leader for turn in turns}}
    os.sync()
    try:
        with raw_client.quiet(), cpu_of(cluster) as use:
            took_s = sorted(_send(lanes, [*turns] * times, per_s))
    finally:
        for lane in lanes.values():
            lane.socket.close()
    sent = times * sum(turn.records for turn in turns)
    return _Round(
        sent / use.elapsed_s,
        1e6 * sum(use.brokers_s) / sent,
        1000 * took_s[len(took_s) // 2],
        1000 * took_s[int(len(took_s) * 0.99)],
    )


def _send(lanes: Mapping[int, _Lane], turns: Sequence[_Turn], per_s: float) -> list[float]:
    """Return the seconds from the moment at which each batch was due to its acknowledgement. Raises RequestFailedError."""
    took_s: list[float] = []
    batches = sum(turn.batches for turn in turns)
    waiting = deque(turns)
    # select(2) takes microseconds; the other selectors round a time-out up to the next millisecond.
    with selectors.SelectSelector() as selector:
        for lane in lanes.values():
            selector.register(lane.socket, selectors.EVENT_READ, lane)
        due = time.perf_counter()
        while len(took_s) < batches:
            may_send = bool(waiting) and lanes[waiting[0].leader].has_room_for(waiting[0])
            ready = selector.select(max(0.0, due - time.perf_counter()) if may_send else _TIMEOUT_S)
            if not ready and not may_send:
                raise raw_client.RequestFailedError(f"no answer for {_TIMEOUT_S} s")
            for key, _ in ready:
                took_s += key.data.receive()
            if may_send and time.perf_counter() >= due:
                turn = waiting.popleft()
                lanes[turn.leader].send(turn, due)
                due += turn.records / per_s
    return took_s


class _Lane:
    """The connection to one leader, with at most `IN_FLIGHT` turns under way."""

    def __init__(self, port: int) -> None:
        self.socket = raw_client.RawClient(HOST, port).socket
        self._layout = requests.produce_answer(_TOPIC)
        self._due: deque[float] = deque()
        self._received = bytearray()

    def has_room_for(self, turn: _Turn) -> bool:
        return len(self._due) + turn.batches <= IN_FLIGHT * turn.batches

    def send(self, turn: _Turn, due: float) -> None:
        self._due.extend([due] * turn.batches)
        self.socket.sendall(turn.requests)

    def receive(self) -> list[float]:
        """Return how long the requests took whose answers have come. Raises RequestFailedError."""
        part = self.socket.recv(1 << 16)
        if not part:
            raise raw_client.RequestFailedError("the broker closed the connection")
        now = time.perf_counter()
        self._received += part
        took_s = []
        while len(self._received) >= self._layout.size:
            (code,) = _CODE.unpack_from(self._received, 4 + self._layout.error_at)
            if code:
                raise raw_client.RequestFailedError(f"Produce was answered with error {code}")
            del self._received[: self._layout.size]
            took_s.append(now - self._due.popleft())
        return took_s
