"""Sends records at one rate, reads them back, and accounts for each of them.

Every record has a time at which it is *due*, whatever happens to the records before it. Its latency runs from that time
until the consumer returns the record. If a broker pauses for two seconds, all records that were due meanwhile therefore
show the pause, even if the producer could not accept them yet.

One thread sends and reads in turns. If that thread cannot keep up, it sends records late although the producer has room.
This *tool delay* is part of the latency, and is also counted separately, so that the cluster is not blamed for it.
"""

import math
import random
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple, Protocol

from strandline_cli.perf.latencies import Latencies

DELIVERY_TIMEOUT_S: Final = 30
"""A producer gives up on a record after this time. A trial stops sending if it is this far behind its schedule."""
_DRAIN_TIMEOUT_S: Final = DELIVERY_TIMEOUT_S + 5
_MAX_IN_FLIGHT: Final = 500_000
_MAX_SENDS_PER_TURN: Final = 200
_POLL_INTERVAL_S: Final = 0.02
_FULL_QUEUE_WAIT_S: Final = 0.002
_NEGLIGIBLE_DELAY_MS: Final = 2.0
_SIGNIFICANT_SHARE: Final = 1 / 3
"""The share of the p99 from which a delay is considered its cause."""
_MAX_LIBRDKAFKA_PRODUCER_PARTITIONS: Final = 10
"""Up to this many partitions on a leader, a batch waits for at most one more round trip than in Java's producer."""
_MAX_CHEAP_FETCH_PARTITIONS: Final = 100


class Write(NamedTuple):
    """An acknowledged batch. Its latency starts when its first record was queued."""

    record_count: int
    latency_s: float


@dataclass(slots=True)
class ClientEvents:
    """What the clients have reported since the last poll, apart from records."""

    errors: dict[int, str] = field(default_factory=dict)
    """The reason for each record that could not be written, by the record's id."""
    is_throttled: bool = False
    writes: list[Write] = field(default_factory=list)
    """Only the built-in producer reports these."""

    def merge(self, other: ClientEvents) -> None:
        """Add the events of another client."""
        self.errors |= other.errors
        self.is_throttled |= other.is_throttled
        self.writes += other.writes


class Clients(Protocol):
    """The producers and the consumer of one topic."""

    def send(self) -> int | None:
        """Queue a record and return its unique id, or None if the producer's queue is full."""

    def receive(self, timeout_s: float) -> list[int]:
        """Return the ids of the records that have arrived. If there are none, wait for up to about `timeout_s`."""

    def poll(self) -> ClientEvents:
        """Process the brokers' responses to the producers."""

    def is_drained(self) -> bool:
        """Return whether no write is pending, and the consumer is known to be at the end of every partition."""


class Limit(StrEnum):
    """What prevented a better result. The values appear in the JSON output."""

    CLUSTER = "cluster"
    QUOTA = "quota"
    TOOL = "tool"
    MAX_BYTES = "max-bytes"


class ToolLimit(Enum):
    """Why a latency is not attributed to the cluster."""

    LATE_SENDS = auto()
    LINGER = auto()
    PRODUCER = auto()
    """librdkafka's producer serves a leader's partitions in turns."""
    CONSUMER = auto()
    """Writes were fast, and librdkafka's consumer lists all partitions in every fetch, unlike Java's."""


@dataclass(frozen=True, slots=True)
class ClientSetup:
    """The properties of the clients that can add latency."""

    linger_ms: float = 0.0
    partitions_per_leader: int = 1
    """For the broker that leads the most."""
    uses_librdkafka_producer: bool = False


@dataclass(slots=True)
class Measurement:
    """The state of a running trial, and then its result."""

    rate: int
    """The requested records per second."""
    duration_s: float
    target_p99_ms: float
    setup: ClientSetup = field(default_factory=ClientSetup)
    elapsed_s: float = 0.0
    sent: int = 0
    received: int = 0
    slow: int = 0
    """The received records whose latency exceeds the target."""
    lost: int = 0
    """The acknowledged records that were missing when the consumer had reached the end of the topic."""
    duplicates: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    """The number of records that could not be written, by reason."""
    latencies: Latencies = field(default_factory=Latencies)
    """A record that never arrived counts with the time for which the trial waited for it."""
    write_latencies: Latencies = field(default_factory=Latencies)
    tool_delays: Latencies = field(default_factory=Latencies)
    is_throttled: bool = False
    is_interrupted: bool = False

    @property
    def planned(self) -> int:
        """The number of records that a complete trial sends."""
        return math.ceil(self.rate * self.duration_s)

    @property
    def unconfirmed(self) -> int:
        """The number of records that have not arrived, but are not known to have failed or to be lost."""
        return self.sent - self.received - self.lost - self.errors.total()

    @property
    def has_missed_target(self) -> bool:
        """Whether the p99 exceeds the target, however fast the remaining records are."""
        return self.slow > self.planned / 100

    @property
    def has_passed(self) -> bool:
        """Whether the cluster carried the whole load. A quota tolerates a short burst, so throttling fails a trial."""
        return self.received == self.planned and not self.has_missed_target and not self.is_throttled

    @property
    def limit(self) -> Limit:
        """The main cause of the p99."""
        if self.is_throttled:
            return Limit.QUOTA
        return Limit.CLUSTER if self.tool_limit is None else Limit.TOOL

    @property
    def tool_limit(self) -> ToolLimit | None:
        """The part of the command that can explain the p99, if there is one."""
        delay_ms, latency_ms = self.tool_delays.percentile_ms(99), self.latencies.percentile_ms(99)
        if delay_ms is None or latency_ms is None:
            return None
        significant_ms = _SIGNIFICANT_SHARE * latency_ms
        # A thread that sends late also reads late, so it causes more of the latency than the measured delay.
        if delay_ms > max(_NEGLIGIBLE_DELAY_MS, significant_ms):
            return ToolLimit.LATE_SENDS
        if not self.has_missed_target:
            return None
        if self.setup.linger_ms > significant_ms:
            return ToolLimit.LINGER
        partitions = self.setup.partitions_per_leader
        if self.setup.uses_librdkafka_producer and partitions > _MAX_LIBRDKAFKA_PRODUCER_PARTITIONS:
            return ToolLimit.PRODUCER
        write_ms = self.write_latencies.percentile_ms(99)
        were_writes_fast = write_ms is not None and write_ms < min(significant_ms, self.target_p99_ms)
        if were_writes_fast and partitions > _MAX_CHEAP_FETCH_PARTITIONS:
            return ToolLimit.CONSUMER
        return None


def due_times(count: int, start: float, duration_s: float) -> Iterator[float]:
    """Yield `count` independent random times within the duration, in rising order and without storing them.

    Even spacing would give every batch the same size, which real traffic does not.
    """
    rng = random.Random(count)  # noqa: S311 - a repeatable load
    remaining_s = duration_s
    for remaining_count in range(count, 0, -1):
        # The largest of n uniform numbers is distributed like the n-th root of one such number.
        remaining_s *= rng.random() ** (1 / remaining_count)
        yield start + duration_s - remaining_s


class Trial:
    """Fills in one `Measurement`. With `fail_fast`, it stops sending as soon as it cannot pass any more."""

    def __init__(
        self, clients: Clients, result: Measurement, monotonic: Callable[[], float], *, fail_fast: bool
    ) -> None:
        self._clients = clients
        self._result = result
        self._monotonic = monotonic
        self._fail_fast = fail_fast
        self._started_at = monotonic()
        self._schedule = due_times(result.planned, self._started_at, result.duration_s)
        self._next_due_at = next(self._schedule)
        """Infinite when nothing more will be sent."""
        self._in_flight: dict[int, float] = {}
        """The due time of each record that was sent and has neither arrived nor failed, by id."""
        self._sent_at = self._started_at
        self._blocked_at = self._started_at
        """When a full queue last prevented a send. The delay until then is not the tool's."""

    def run(self, should_stop: Callable[[], bool], on_progress: Callable[[Measurement], None]) -> None:
        """Run until every record is accounted for, the wait for the last records times out, or `should_stop`."""
        while self._is_sending or self._is_draining:
            if should_stop():
                self._result.is_interrupted = True
                break
            poll_at = self._monotonic() + _POLL_INTERVAL_S
            while self._monotonic() < poll_at:
                self._receive(timeout_s=self._send_due_records())
            self._poll()
            if self._should_give_up():
                self._next_due_at = math.inf
            self._result.elapsed_s = self._monotonic() - self._started_at
            on_progress(self._result)
        self._count_missing_records()

    @property
    def _is_sending(self) -> bool:
        return self._next_due_at < math.inf

    @property
    def _is_draining(self) -> bool:
        return bool(self._in_flight) and self._monotonic() < self._sent_at + _DRAIN_TIMEOUT_S

    def _send_due_records(self) -> float:
        """Send some of the records that are due, and return the seconds until the next call has work."""
        now = self._monotonic()
        for _ in range(_MAX_SENDS_PER_TURN):
            due_at = self._next_due_at
            if due_at > now:
                return min(due_at - now, _POLL_INTERVAL_S)
            record_id = self._clients.send() if len(self._in_flight) < _MAX_IN_FLIGHT else None
            if record_id is None:
                self._blocked_at = now
                return _FULL_QUEUE_WAIT_S
            self._in_flight[record_id] = due_at
            self._sent_at = now
            self._result.sent += 1
            self._result.tool_delays.add(now - max(due_at, self._blocked_at))
            self._next_due_at = next(self._schedule, math.inf)
        return 0.0

    def _receive(self, timeout_s: float) -> None:
        result = self._result
        record_ids = self._clients.receive(timeout_s)
        now = self._monotonic()
        target_s = result.target_p99_ms / 1000
        for record_id in record_ids:
            due_at = self._in_flight.pop(record_id, None)
            if due_at is None:
                # A write that timed out may still arrive, and is then no duplicate.
                if not result.errors:
                    result.duplicates += 1
                continue
            result.received += 1
            result.latencies.add(now - due_at)
            if now - due_at > target_s:
                result.slow += 1

    def _poll(self) -> None:
        events = self._clients.poll()
        self._result.is_throttled |= events.is_throttled
        for write in events.writes:
            self._result.write_latencies.add(write.latency_s, write.record_count)
        for record_id, reason in events.errors.items():
            due_at = self._in_flight.pop(record_id, None)
            if due_at is None:
                continue
            self._result.errors[reason] += 1
            # A timeout must show in the latency, but a quick rejection must not improve it.
            waited_s = self._monotonic() - due_at
            if waited_s > self._result.target_p99_ms / 1000:
                self._result.latencies.add(waited_s)

    def _should_give_up(self) -> bool:
        result = self._result
        is_far_behind = self._monotonic() - self._next_due_at > DELIVERY_TIMEOUT_S
        if result.errors or is_far_behind:
            return True
        return self._fail_fast and (result.has_missed_target or result.is_throttled)

    def _count_missing_records(self) -> None:
        now = self._monotonic()
        for due_at in self._in_flight.values():
            self._result.latencies.add(now - due_at)
        if self._in_flight and not self._result.is_interrupted and self._clients.is_drained():
            self._result.lost = len(self._in_flight)
