"""The interface between a coordinator's pure state machine and the runtime that performs its I/O.

A state machine (a *shard*) holds the state of one partition of an internal topic. It is rebuilt by replaying that partition
and then processes inputs: requests, expired timers and append results. Each input returns `Effects`, which the runtime
applies in this order:

1. Append `records`, if any, as one batch.
2. Send `replies` and set `timers`.
3. Once the batch is committed, send `committed` and call `append_committed(token)`.

If the append fails, the runtime drops `committed` and calls `append_failed(token, error)`, whose replies complete those
tickets. The appends of one shard must commit in the order in which they were returned.

`append_failed` guarantees that the records are not in the log and never will be. If the outcome is unknown, as after a
timeout, the runtime keeps waiting or unloads the shard.

If `producer` is set, the batch belongs to that producer's open transaction. It takes effect when the marker is committed,
which the runtime reports with `replay_end_transaction`, just as during loading. Each entry of `decided` is sent to the
leaders of its partitions and retried until all of them have confirmed it.

Every heartbeat postpones its member's deadline, thousands of times per second in a large cluster. `TimerTable` therefore
only records a later deadline, and rearms the timer when it fires early. Only an earlier deadline is passed to the runtime
immediately.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, Protocol, TypeAlias
from uuid import UUID

from strandline_broker.errors import ErrorCode

#: A whole response body (for `wire.cold.encode_response`).
Body: TypeAlias = Mapping[str, Any]
TimerKey: TypeAlias = tuple[str, ...]
#: A timer and its new deadline in milliseconds, or None to cancel the timer.
TimerUpdate: TypeAlias = tuple[TimerKey, int | None]


class Replayed(Protocol):
    """A state machine that can be rebuilt from its log."""

    def replay(
        self, key: bytes, value: bytes | None, *, offset: int, timestamp_ms: int, producer_id: int = -1
    ) -> None:
        """Apply one record. Raises ValueError."""
        ...

    def replay_end_transaction(self, producer_id: int, *, committed: bool) -> None:
        """Apply a transaction marker."""
        ...


class Ticket(Hashable, Protocol):
    """A request that is waiting for its response. The API handlers create tickets."""

    def respond(self, body: Mapping[str, Any], /) -> None:
        """Send the response body. Does nothing if a response was already sent or the client no longer waits."""
        ...

    def reject(self, code: ErrorCode, /) -> None:
        """Send an error response with `code`, under the same conditions as `respond`."""
        ...


class ProducerEpoch(NamedTuple):
    """A producer id and one of its epochs."""

    producer_id: int
    epoch: int


NO_TOPIC_ID: Final = UUID(int=0)
_ID_SEPARATOR: Final = "+"  # not legal in a topic name


class TxnPartition(NamedTuple):
    """A partition of a transaction.

    `topic_id` is `NO_TOPIC_ID` for internal topics, which are never deleted, and before format version 5.
    """

    topic: str
    partition: int
    topic_id: UUID = NO_TOPIC_ID

    @property
    def has_id(self) -> bool:
        """Whether the topic id is known."""
        return self.topic_id != NO_TOPIC_ID

    @property
    def by_name(self) -> TxnPartition:
        """The same partition without its topic id."""
        return TxnPartition(self.topic, self.partition)

    @property
    def qualified_name(self) -> str:
        """The topic as inter-broker requests name it. Kafka's transaction APIs have no field for a topic id."""
        return f"{self.topic}{_ID_SEPARATOR}{self.topic_id.hex}" if self.has_id else self.topic

    @classmethod
    def parse(cls, qualified_name: str, partition: int) -> TxnPartition:
        """Return the partition that an inter-broker request names. A malformed id stays part of the name."""
        topic, _, digits = qualified_name.partition(_ID_SEPARATOR)
        try:
            return cls(topic, partition, UUID(digits))
        except ValueError:
            return cls(qualified_name, partition)


class Decision(NamedTuple):
    """A transaction whose outcome is committed, and the partitions that may still lack its marker.

    `producer` holds the id and epoch for the markers. `transaction_version` is the client's version. From version 2 on, a
    marker has a newer epoch than the transaction's records.
    """

    transactional_id: str
    producer: ProducerEpoch
    committed: bool
    transaction_version: int
    partitions: frozenset[TxnPartition]


@dataclass(slots=True)
class Effects:
    """The outcome of one input. The module's docstring gives the order in which the runtime applies it."""

    records: list[tuple[bytes, bytes | None]] = field(default_factory=list)
    """The keys and values to append. A value of None is a tombstone."""
    replies: list[tuple[Ticket, Body]] = field(default_factory=list)
    """The responses that do not wait for the records."""
    committed: list[tuple[Ticket, Body]] = field(default_factory=list)
    """The responses to send once the records are committed. The shard may add more until it has learned the outcome."""
    timers: list[TimerUpdate] = field(default_factory=list)
    """Deadlines on the clock of `now_ms`. Setting a timer again replaces its deadline."""
    token: object = None
    """Identifies the records in `append_committed` and `append_failed`. It is set if and only if there are records."""
    notes: list[str] = field(default_factory=list)
    """Messages to log."""
    producer: ProducerEpoch | None = None
    """The producer to whose open transaction the records belong, if any."""
    decided: list[Decision] = field(default_factory=list)
    """The transactions whose markers must be sent."""


class StateMachine(Replayed, Protocol):
    """A shard: the state of one partition of an internal topic, such as `group.shard.GroupShard`.

    Every input carries `now_ms` and returns the `Effects` for the runtime to apply.
    """

    def loaded(self, now_ms: int) -> Effects:
        """Finish loading after the last record has been replayed."""
        ...

    def unload(self) -> Sequence[Ticket]:
        """Discard all state, and return the tickets that still need a response."""
        ...

    def on_timer(self, key: Any, now_ms: int) -> Effects:
        """Handle an expired timer."""
        ...

    def append_committed(self, token: object, now_ms: int) -> Effects:
        """Handle the commit of the records that belong to `token`."""
        ...

    def append_failed(self, token: object, error: ErrorCode, now_ms: int) -> Effects:
        """Handle the failure to append the records that belong to `token`."""
        ...


@dataclass(slots=True)
class _Timer:
    deadline_ms: int
    fires_at_ms: int
    """When the runtime fires the timer. It is earlier than `deadline_ms` if the timer was postponed since."""


class TimerTable:
    """Deadlines in milliseconds, by key. Methods return the entry to add to `Effects.timers`, if any."""

    __slots__ = ("_timers",)

    def __init__(self) -> None:
        self._timers: dict[TimerKey, _Timer] = {}

    def __contains__(self, key: TimerKey) -> bool:
        return key in self._timers

    def arm(self, key: TimerKey, deadline_ms: int) -> TimerUpdate | None:
        """Set or move a timer."""
        timer = self._timers.get(key)
        if timer is not None and timer.fires_at_ms <= deadline_ms:
            timer.deadline_ms = deadline_ms
            return None
        self._timers[key] = _Timer(deadline_ms, fires_at_ms=deadline_ms)
        return key, deadline_ms

    def cancel(self, key: TimerKey) -> TimerUpdate | None:
        """Cancel a timer."""
        if key not in self._timers:
            return None
        del self._timers[key]
        return key, None

    def fire(self, key: TimerKey, now_ms: int) -> tuple[bool, TimerUpdate | None]:
        """Handle a fired timer. Return (True, None) and remove it if it is due, or else (False, the update to rearm it)."""
        timer = self._timers.get(key)
        if timer is None:
            return False, None
        if now_ms < timer.deadline_ms:
            timer.fires_at_ms = timer.deadline_ms
            return False, (key, timer.deadline_ms)
        del self._timers[key]
        return True, None

    def clear(self) -> None:
        """Remove all timers without notifying the runtime."""
        self._timers.clear()
