"""The interface between a coordinator's pure state machine and the runtime that performs its I/O.

As in Kafka, the coordinators of groups and transactions store their state as records in internal topics. Strandline splits
each coordinator in two, so that its rules can be tested without a disk, a network or a clock:

- A shard is the state machine of one partition of an internal topic. It does no I/O.
- The *runtime* rebuilds the shard by replaying that partition. It then passes inputs to the shard: requests, expired
  timers and the results of appends.

A request reaches the shard with a `Ticket`, which stands for the waiting client. For each input, the shard returns
`Effects`, which the runtime applies in this order:

1. Append `records`, if any, as one batch.
2. Send `replies` and set `timers`.
3. Once the batch is committed, send `committed` and call `append_committed(token)`.

For an OffsetCommit, for example, the new offsets are in `records` and the response is in `committed`. The client thus
learns of success only after its offsets are replicated. The appends of one shard must commit in the order in which the
shard returned them.

If the append fails, the runtime drops the responses in `committed` and calls `append_failed(token, error)`. The shard then
returns error responses for those tickets. That call guarantees that the records are not in the log and never will be. If
the outcome is unknown, as after a timeout, the runtime keeps waiting or unloads the shard instead.

Transactions use two more fields of `Effects`:

- If `producer` is set, the batch belongs to that producer's open transaction. The batch takes effect when the
  transaction's marker is committed, which the runtime reports with `replay_end_transaction`, just as during loading.
- `decided` lists transactions whose outcome is final. The runtime sends their markers to the leaders of their partitions,
  and retries until every leader has confirmed its marker.
"""

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, Protocol
from uuid import UUID

from strandline_protocol.errors import ErrorCode

#: A whole response body (for `strandline_protocol.cold.encode_response`).
type Body = Mapping[str, Any]
#: Identifies a timer within its shard. The runtime passes the key back to `StateMachine.on_timer`.
type TimerKey = tuple[str, ...]
#: A timer and its new deadline in milliseconds, or None to cancel the timer.
type TimerUpdate = tuple[TimerKey, int | None]
#: The timer of a shard's *sweep*, which periodically deletes what has expired. Its `now_ms` is `Clock.earliest_ms`, which
#: can be before the deadline. This timer is therefore due whenever the runtime fires it, and is never postponed lazily.
EXPIRY: TimerKey = ("expiry",)


class Replayed(Protocol):
    """A state machine that can be rebuilt from its log."""

    def replay(
        self, key: bytes, value: bytes | None, *, offset: int, timestamp_ms: int, producer_id: int = -1
    ) -> None:
        """Apply one record of the log. Raises ValueError if the record is malformed.

        A `value` of None is a tombstone. `producer_id` is -1 unless the record belongs to that producer's transaction.
        """
        ...

    def replay_end_transaction(self, producer_id: int, *, committed: bool) -> None:
        """Apply a transaction marker, which makes the producer's pending records take effect or discards them."""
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
    """A partition that a transaction writes to.

    The topic id distinguishes the topic from a later one with the same name. It is `NO_TOPIC_ID` for internal topics,
    which are never deleted, and in clusters whose format version is below 5.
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
        """The topic's name with its id appended, as in `orders+<32 hex digits>`, or only the name if the id is unknown.

        Kafka's transaction APIs have no field for a topic id, so brokers send each other this string as the name.
        """
        return f"{self.topic}{_ID_SEPARATOR}{self.topic_id.hex}" if self.has_id else self.topic

    @classmethod
    def parse(cls, qualified_name: str, partition: int) -> TxnPartition:
        """Return the partition for a `qualified_name` from another broker. A malformed id stays part of the name."""
        topic, _, digits = qualified_name.partition(_ID_SEPARATOR)
        try:
            return cls(topic, partition, UUID(digits))
        except ValueError:
            return cls(qualified_name, partition)


class Decision(NamedTuple):
    """A transaction whose outcome is safely stored, so that its markers can be written."""

    transactional_id: str
    producer: ProducerEpoch
    """The producer id and the epoch to write into the markers."""
    committed: bool
    """True if the transaction commits, and False if it aborts."""
    transaction_version: int
    """The client's version. From version 2 on, a marker has a newer epoch than the transaction's records."""
    partitions: frozenset[TxnPartition]
    """The partitions that may still lack the marker."""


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
    """When the timer is really due."""
    fires_at_ms: int
    """When the runtime fires the timer. It is earlier than `deadline_ms` if the timer was postponed since."""


class TimerTable:
    """The deadlines of a shard's timers, kept so that postponing a timer costs the runtime nothing.

    Every heartbeat postpones its member's deadline, thousands of times per second in a large cluster. The table therefore
    only notes a later deadline, and lets the runtime's timer fire at the former time. For example:

        arm(key, 100)    returns (key, 100), so the runtime sets a timer
        arm(key, 130)    returns None, so the runtime's timer stays at 100
        fire(key, 100)   is not due, and returns the update (key, 130)
        fire(key, 130)   is due

    The shard must add each update that a method returns to `Effects.timers`.
    """

    __slots__ = ("_timers",)

    def __init__(self) -> None:
        self._timers: dict[TimerKey, _Timer] = {}

    def __contains__(self, key: TimerKey) -> bool:
        return key in self._timers

    def deadline_ms(self, key: TimerKey) -> int | None:
        """Return when a timer is due, or None if it is not set."""
        timer = self._timers.get(key)
        return None if timer is None else timer.deadline_ms

    def arm(self, key: TimerKey, deadline_ms: int) -> TimerUpdate | None:
        """Set or move a timer. Return an update only if the timer is new, or if the runtime would fire it too late."""
        timer = self._timers.get(key)
        if timer is not None and timer.fires_at_ms <= deadline_ms and key != EXPIRY:
            timer.deadline_ms = deadline_ms
            return None
        self._timers[key] = _Timer(deadline_ms, fires_at_ms=deadline_ms)
        return key, deadline_ms

    def cancel(self, key: TimerKey) -> TimerUpdate | None:
        """Cancel a timer. Return the update that cancels it in the runtime, or None if the timer was not set."""
        if key not in self._timers:
            return None
        del self._timers[key]
        return key, None

    def fire(self, key: TimerKey, now_ms: int) -> tuple[bool, TimerUpdate | None]:
        """Handle a timer that the runtime has fired. Return whether it is due, and an update for the runtime, if any.

        A timer that is due is removed. A timer that was postponed is not due, and the update sets it again. A timer that
        was cancelled is not due either, and needs no update.
        """
        timer = self._timers.get(key)
        if timer is None:
            return False, None
        if now_ms < timer.deadline_ms and key != EXPIRY:
            timer.fires_at_ms = timer.deadline_ms
            return False, (key, timer.deadline_ms)
        del self._timers[key]
        return True, None

    def clear(self) -> None:
        """Remove all timers without notifying the runtime."""
        self._timers.clear()
