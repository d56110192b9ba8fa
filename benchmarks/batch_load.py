"""A load of millions of 100-byte records per second.

A Kafka client that encodes so many records needs more cores than the brokers do. This load therefore sends batches that
were encoded in advance, one per request, with the sizes that librdkafka produces with its default `linger.ms=5`:

- Without keys, all records of 5 ms go to one partition, in batches of at most 1 MB.
- With keys, each partition gets its share of these records, and the batches for one leader are sent together.
"""

import math
import random
import selectors
import struct
import time
from collections import deque
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from tests.real.clients import raw_client, requests
from tests.real.clients.cluster_view import Partition
from tests.real.clusters import Cluster
from tests.real.systems import HOST

TOPIC = b"small"
PARTITIONS = 12
WITHOUT_KEYS_PER_S = 2_000_000
WITH_KEYS_PER_S = 1_500_000
"""The rates that determine the batch sizes of an unpaced load: 9,000 records without keys, 625 with keys."""
_VALUE_BYTES = 100
_LINGER_S = 0.005
_BATCH_RECORDS_MAX = 9_000
_TIMEOUT_S = 60.0
_CODE = struct.Struct(">h")


class Burst(NamedTuple):
    """Requests that go to one leader together, one for each batch."""

    leader: int
    requests: bytes
    batches: int
    records: int


class Sent(NamedTuple):
    """The number of acknowledged records, and the latency of each batch."""

    records: int
    latencies_s: list[float]


def bursts(partitions: Sequence[Partition], per_s: float, *, keyed: bool) -> list[Burst]:
    """Return one cycle of the requests that a producer sends at this rate of records."""
    records = min(_BATCH_RECORDS_MAX, round(per_s * _LINGER_S / (len(partitions) if keyed else 1)))
    source = random.Random(1)
    values = [source.randbytes(_VALUE_BYTES) for _ in range(records)]
    batch = requests.batch(values, int(1000 * time.time())).data
    together: dict[tuple[int, int], list[bytes]] = {}
    for partition in partitions:
        request = requests.produce(TOPIC, partition.number, batch, partition.number)
        together.setdefault((partition.leader, 0 if keyed else partition.number), []).append(request)
    return [
        Burst(leader, b"".join(sent), len(sent), len(sent) * records)
        for (leader, _), sent in together.items()
    ]


def send(
    cluster: Cluster,
    cycle: Sequence[Burst],
    records: int,
    per_s: float = math.inf,
    in_flight: int = raw_client.IN_FLIGHT,
) -> Sent:
    """Send about `records` records at the given rate, with at most `in_flight` unacknowledged bursts for each leader."""
    ports = {burst.leader: cluster.port(burst.leader) for burst in cycle}
    return send_to(ports, cycle, records, per_s, in_flight)


def send_to(
    ports: Mapping[int, int],
    cycle: Sequence[Burst],
    records: int,
    per_s: float = math.inf,
    in_flight: int = raw_client.IN_FLIGHT,
) -> Sent:
    """Like `send`, given the port of each leader."""
    times = max(1, records // sum(burst.records for burst in cycle))
    lanes = {leader: _Lane(port, in_flight) for leader, port in ports.items()}
    try:
        with raw_client.quiet():
            latencies_s = _send(lanes, [*cycle] * times, per_s)
    finally:
        for lane in lanes.values():
            lane.socket.close()
    return Sent(times * sum(burst.records for burst in cycle), latencies_s)


def _send(lanes: Mapping[int, _Lane], schedule: Sequence[Burst], per_s: float) -> list[float]:
    """Return the seconds from each batch's due time to its acknowledgement. Raises RequestFailedError."""
    took_s: list[float] = []
    batches = sum(burst.batches for burst in schedule)
    waiting = deque(schedule)
    # select(2) takes microseconds; the other selectors round a time-out up to the next millisecond.
    with selectors.SelectSelector() as selector:
        for lane in lanes.values():
            selector.register(lane.socket, selectors.EVENT_READ, lane)
        due = time.perf_counter()
        while len(took_s) < batches:
            may_send = bool(waiting) and lanes[waiting[0].leader].has_room_for(waiting[0])
            ready = selector.select(max(0.0, due - time.perf_counter()) if may_send else _TIMEOUT_S)
            if not ready and not may_send:
                raise raw_client.RequestFailedError(f"no response for {_TIMEOUT_S} s")
            for key, _ in ready:
                took_s += key.data.receive()
            if may_send and time.perf_counter() >= due:
                burst = waiting.popleft()
                lanes[burst.leader].send(burst, due)
                due += burst.records / per_s
    return took_s


class _Lane:
    """The connection to one leader, with at most `in_flight` unacknowledged bursts."""

    def __init__(self, port: int, in_flight: int) -> None:
        self._in_flight = in_flight
        self.socket = raw_client.RawClient(HOST, port).socket
        self._layout = requests.produce_answer(TOPIC)
        self._due: deque[float] = deque()
        self._received = bytearray()

    def has_room_for(self, burst: Burst) -> bool:
        return len(self._due) + burst.batches <= self._in_flight * burst.batches

    def send(self, burst: Burst, due: float) -> None:
        self._due.extend([due] * burst.batches)
        self.socket.sendall(burst.requests)

    def receive(self) -> list[float]:
        """Return the latencies of the requests that have completed. Raises RequestFailedError."""
        part = self.socket.recv(1 << 16)
        if not part:
            raise raw_client.RequestFailedError("the broker closed the connection")
        now = time.perf_counter()
        self._received += part
        took_s = []
        while len(self._received) >= self._layout.size:
            (code,) = _CODE.unpack_from(self._received, 4 + self._layout.error_at)
            if code:
                raise raw_client.RequestFailedError(f"Produce failed with error {code}")
            del self._received[: self._layout.size]
            took_s.append(now - self._due.popleft())
        return took_s
