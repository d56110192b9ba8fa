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
from typing import Any, NamedTuple, Protocol

from strandline_broker.txn_partition import TxnPartition
from strandline_protocol.errors import ErrorCode

#: A whole response body (for `strandline_protocol.cold.encode_response`).
type Body = Mapping[str, Any]
#: Identifies a timer within its shard. The runtime passes the key back to `StateMachine.on_timer`.
type TimerKey = tuple[str, ...]
#: A timer and its new deadline in milliseconds, or None to cancel the timer.
type TimerUpdate = tuple[TimerKey, int | None]
#: The timer of a shard's *sweep*, which periodically deletes what has expired. Its `now_ms` is `Clock.earliest_ms`, which
#: can be before the deadline. This timer is therefore due whenever the runtime fires it, and is not in a `TimerTable`.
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
