"""What a coordinator's state machine takes and gives, so that it can be pure while somebody else does the work.

A state machine (a *shard*) holds the state of one partition of an internal topic. It is rebuilt by replaying that
partition, and then takes inputs: requests, timers that fire, the outcome of appends. It does nothing itself. Each input
returns `Effects`, and the runtime carries them out in this order: append `records` (if any) as one batch, send `replies`,
set `timers`, and once the batch is committed send `committed` and call `append_committed(token)`. If the append fails,
the runtime drops `committed` and calls `append_failed(token, error)` instead, whose replies answer those tickets. Appends
of one shard must commit in the order in which they were returned.

`append_failed` means that the records are not, and will not come to be, in the log. Where that is unknown (a write that
timed out), the runtime keeps waiting or unloads the shard.

With `producer`, the batch belongs to the open transaction of that producer, and counts once its marker is committed:
`replay_end_transaction` tells the shard, as it does while it is loaded. Each of `decided` goes to the leaders of its
partitions, again and again until every one of them has confirmed it.

Timers are many and move often: a heartbeat moves its member's deadline back, thousands of times per second in a large
cluster. So a `TimerTable` only notes a later deadline, and sets the timer that fires too early once more; it announces at
once only an earlier one.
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


class Replayed(Protocol):
    """A state machine that can be rebuilt from its log."""

    def replay(
        self, key: bytes, value: bytes | None, *, offset: int, timestamp_ms: int, producer_id: int = -1
    ) -> None:
        """Take one record. Raises ValueError."""
        ...

    def replay_end_transaction(self, producer_id: int, *, committed: bool) -> None:
        """Take the end of a transaction."""
        ...


class Ticket(Hashable, Protocol):
    """Somebody who waits for an answer; made by the API handlers."""

    def answer(self, body: Mapping[str, Any], /) -> None:
        """Send the response body; does nothing when an answer was given already or nobody waits any more."""
        ...

    def refuse(self, code: ErrorCode, /) -> None:
        """Send the response that says `code`; does nothing when `answer` would not."""
        ...


class ProducerEpoch(NamedTuple):
    """A producer at one time of its life."""

    producer_id: int
    epoch: int


NO_TOPIC_ID: Final = UUID(int=0)
_ID_SEPARATOR: Final = "+"  # not legal in a topic name


class TxnPartition(NamedTuple):
    """A partition of a transaction.

    `topic_id` is `NO_TOPIC_ID` for internal topics, which are never deleted, and before format version 3.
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
    """A transaction whose outcome is committed, and the partitions that may not have its marker yet.

    `producer` is as the markers name it. `transaction_version` is the client's: from 2 on, markers have a newer epoch than
    the records that they end.
    """

    transactional_id: str
    producer: ProducerEpoch
    committed: bool
    transaction_version: int
    partitions: frozenset[TxnPartition]


@dataclass(slots=True)
class Effects:
    """The outcome of one input.

    `token` is not None exactly when there are records. A timer's deadline is in milliseconds of the clock that `now_ms`
    comes from; None cancels. A timer that is set again replaces its former deadline. `notes` are sentences for the log.
    """

    records: list[tuple[bytes, bytes | None]] = field(default_factory=list)
    replies: list[tuple[Ticket, Body]] = field(default_factory=list)
    committed: list[tuple[Ticket, Body]] = field(default_factory=list)
    timers: list[tuple[TimerKey, int | None]] = field(default_factory=list)
    token: object = None
    notes: list[str] = field(default_factory=list)
    producer: ProducerEpoch | None = None
    decided: list[Decision] = field(default_factory=list)


class StateMachine(Replayed, Protocol):
    """A shard: the state of one partition of an internal topic (`group.shard.GroupShard` is one).

    Every input carries `now_ms`; what it wants done comes back as `Effects`.
    """

    def loaded(self, now_ms: int) -> Effects:
        """End the replay."""
        ...

    def unload(self) -> Sequence[Ticket]:
        """Forget everything; return the tickets without an answer."""
        ...

    def on_timer(self, key: Any, now_ms: int) -> Effects:
        """Take note that a timer fired."""
        ...

    def append_committed(self, token: object, now_ms: int) -> Effects:
        """Take note that records are committed."""
        ...

    def append_failed(self, token: object, error: ErrorCode, now_ms: int) -> Effects:
        """Take note that records were not appended."""
        ...


class TimerTable:
    """Deadlines in milliseconds by key. Methods return the announcement to make, if any."""

    __slots__ = ("_timers",)

    def __init__(self) -> None:
        # key -> [true deadline, announced deadline]
        self._timers: dict[TimerKey, list[int]] = {}

    def __contains__(self, key: TimerKey) -> bool:
        return key in self._timers

    def arm(self, key: TimerKey, deadline_ms: int) -> tuple[TimerKey, int | None] | None:
        """Set or move a timer."""
        timer = self._timers.get(key)
        if timer is not None and timer[1] <= deadline_ms:
            timer[0] = deadline_ms
            return None
        self._timers[key] = [deadline_ms, deadline_ms]
        return key, deadline_ms

    def cancel(self, key: TimerKey) -> tuple[TimerKey, int | None] | None:
        """Forget a timer."""
        return None if self._timers.pop(key, None) is None else (key, None)

    def fire(self, key: TimerKey, now_ms: int) -> tuple[bool, tuple[TimerKey, int | None] | None]:
        """Return whether `key` is due (and forget it then), and the announcement of its true deadline if it is not."""
        timer = self._timers.get(key)
        if timer is None:
            return False, None
        if now_ms < timer[0]:
            timer[1] = timer[0]
            return False, (key, timer[0])
        del self._timers[key]
        return True, None

    def clear(self) -> None:
        """Forget everything without announcements."""
        self._timers.clear()
