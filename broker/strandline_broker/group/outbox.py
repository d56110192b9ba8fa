"""Collects what a group shard wants done after one input, because the shard itself does no I/O.

An *input* is a request, a timer, or the outcome of an earlier append. `GroupShard` creates an `Outbox` for each input and
passes it, always named `out`, to the code that handles the input. That code adds records, responses and timers. The shard
then returns them to the runtime as `Effects`.

The records of one input are appended as one batch, which is committed or fails some time later. Everything that depends on
this outcome is kept in an `Append`, which outlives the outbox. For example:

    out.record(key, value)                            # append this record
    out.on_undo(restore_previous_state)               # runs if the append fails
    out.reply_when_committed(ticket, body, failure)   # sends body after the commit, or else failure(error)

The outcome is an input of its own, so callbacks receive a new outbox and must use that one.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Protocol

from strandline_broker.group.config import GroupConfig
from strandline_broker.group.progress import ID_SUFFIX_LENGTH
from strandline_broker.group.rebalances import MAX_TEXT_LENGTH, Cause, Trigger
from strandline_broker.group.records import OffsetKey, OffsetValue
from strandline_broker.machine import EXPIRY, Body, Effects, ProducerEpoch, Ticket, TimerKey
from strandline_broker.timer_table import TimerTable
from strandline_protocol.errors import ErrorCode

#: Errors of an append that this coordinator may recover from, so the client should retry.
_RETRY_LATER = frozenset(
    {
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.REQUEST_TIMED_OUT,
    }
)
#: Errors that mean that this broker cannot lead the partition any more, so the client should look for the new coordinator.
_RETRY_ELSEWHERE = frozenset(
    {ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH, ErrorCode.KAFKA_STORAGE_ERROR}
)
#: Errors that mean that the batch exceeds a size limit, so a retry would fail in the same way.
_TOO_LARGE = frozenset(
    {ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE, ErrorCode.INVALID_FETCH_SIZE}
)

#: Builds the error response of a particular API from an error code.
type FailureBody = Callable[[ErrorCode], Body]
type OnCommitted = "Callable[[Outbox], None]"
type OnFailed = "Callable[[ErrorCode, Outbox], None]"


def response_error(error: ErrorCode) -> ErrorCode:
    """Map the error of a failed append to the error for the group's client.

    The log reports the errors of Produce, which a client does not expect in the response to a group request.

    Source: Kafka 4.2, `GroupMetadataManager.appendGroupMetadataErrorToResponseError`.
    """
    if error in _RETRY_LATER:
        return ErrorCode.COORDINATOR_NOT_AVAILABLE
    if error in _RETRY_ELSEWHERE:
        return ErrorCode.NOT_COORDINATOR
    if error in _TOO_LARGE:
        return ErrorCode.UNKNOWN_SERVER_ERROR
    return error


class Committer(Enum):
    """The sender of an offset commit, as far as the coordinator can tell.

    `group.losses` needs this to tell a consumer's progress from a deliberate reset of the offset.
    """

    MEMBER = auto()
    """A member of the group, or a transactional producer."""
    TOOL = auto()
    """A client outside a group whose members have all left."""
    UNKNOWN = auto()
    """A tool or a consumer that assigns its own partitions, in a group that never had members."""


@dataclass(slots=True, eq=False)
class Append:
    """Uncommitted records, with the responses and callbacks that wait for their outcome."""

    started_ms: int
    """The time of the input that produced the records."""
    replies: list[tuple[Ticket, Body]]
    """The responses to send after the commit.

    This is the same list object as the `Effects.committed` that the runtime holds. A later input can therefore add a
    response that should wait for this append.
    """
    undo: list[Callable[[], None]] = field(default_factory=list)
    """Functions that revert the changes that were applied before their commit, oldest first."""
    tickets: list[tuple[Ticket, FailureBody]] = field(default_factory=list)
    """The waiting requests, each with the function that builds its response if the append fails."""
    offsets: list[tuple[OffsetKey, tuple[int, OffsetValue | None]]] = field(default_factory=list)
    """The written offsets as (key, (write order, value)). A value of None is a removal."""
    transaction: int = -1
    """The producer id of the transaction in which the offsets are written, or -1."""
    committer: Committer = Committer.MEMBER
    """The sender of these offsets."""
    on_committed: list[OnCommitted] = field(default_factory=list)
    on_failed: list[OnFailed] = field(default_factory=list)
    """The callbacks for a failed append. They run after `undo`, and receive the error as `response_error` has mapped it."""
    changed_group_ids: set[str] = field(default_factory=set)
    """The groups whose members, epochs or assignments these records change before their commit."""
    early_replies: list[tuple[Ticket, Body]] = field(default_factory=list)
    """Those `replies` that do not depend on uncommitted records, and wait only for a proof of leadership."""

    def add_reply(self, ticket: Ticket, body: Body, failure: FailureBody) -> None:
        """Respond with `body` once the records are committed, or with `failure(error)` if the append fails."""
        self.replies.append((ticket, body))
        self.tickets.append((ticket, failure))

    def revert(self, error: ErrorCode, out: Outbox) -> None:
        """Undo the changes and run the callbacks for records that are not written."""
        for undo in reversed(self.undo):
            undo()
        for callback in self.on_failed:
            callback(error, out)


class Client(Protocol):
    """The fields that identify the client of a member, with either protocol."""

    @property
    def client_id(self) -> str:
        """The client's `client.id`."""

    @property
    def client_host(self) -> str:
        """The address from which the client connects."""


class Outbox:
    """Collects the effects of one input at `now_ms`."""

    __slots__ = ("_timers", "append", "assigned_group_id", "config", "effects", "now_ms", "triggers")

    def __init__(self, config: GroupConfig, timers: TimerTable, now_ms: int) -> None:
        self.config = config
        self.now_ms = now_ms
        self.effects = Effects()
        self.append = Append(now_ms, self.effects.committed)
        self._timers = timers
        self.assigned_group_id: str | None = None
        self.triggers: list[tuple[str, Trigger]] = []

    def note_assignment(self, group_id: str) -> None:
        """Report that members of a group may have received partitions."""
        self.assigned_group_id = group_id

    def note_trigger(
        self,
        group_id: str,
        cause: Cause,
        member_id: str,
        client: Client,
        client_reason: str | None = None,
        *,
        detection_ms: int = 0,
    ) -> None:
        """Report a change of a member that makes its group rebalance."""
        client_id, reason = client.client_id[:MAX_TEXT_LENGTH], (client_reason or "")[:MAX_TEXT_LENGTH]
        suffix = member_id[-ID_SUFFIX_LENGTH:]
        trigger = Trigger(
            cause, client_id, client.client_host, reason, member_id_suffix=suffix, detection_ms=detection_ms
        )
        self.triggers.append((group_id, trigger))

    def note(self, sentence: str) -> None:
        """Add a log message. Pass any text from clients through `errors.quoted` first."""
        self.effects.notes.append(sentence)

    def reply(self, ticket: Ticket, body: Body) -> None:
        """Respond immediately."""
        self.effects.replies.append((ticket, body))

    def reply_when_committed(self, ticket: Ticket, body: Body, failure: FailureBody) -> None:
        """Respond with `body` once this input's records are committed, or with `failure(error)` if the append fails."""
        self.append.add_reply(ticket, body, failure)

    def record(self, key: bytes, value: bytes | None) -> None:
        """Add a record to this input's batch. A `value` of None is a tombstone, which deletes the key."""
        self.effects.records.append((key, value))

    def note_change(self, group_id: str) -> None:
        """Report that this input changes a group in memory, so that its members must wait for the commit."""
        self.append.changed_group_ids.add(group_id)

    def in_transaction(self, producer: ProducerEpoch) -> None:
        """Write this input's records in the open transaction of a producer."""
        self.effects.producer = producer
        self.append.transaction = producer.producer_id

    def when_committed(self, callback: OnCommitted) -> None:
        """Call back when this input's records are committed."""
        self.append.on_committed.append(callback)

    def when_failed(self, callback: OnFailed) -> None:
        """Call back when this input's records were not written."""
        self.append.on_failed.append(callback)

    def on_undo(self, undo: Callable[[], None]) -> None:
        """Register how to revert a change if this input's records are not written. Changes are reverted newest first."""
        self.append.undo.append(undo)

    def abort(self, error: ErrorCode) -> None:
        """Drop the records of an input that was rejected halfway, and revert its changes.

        Log messages are dropped too, because they describe changes that did not happen. Immediate responses and timers
        stay. The caller can continue to use the outbox, usually to send the error response.
        """
        aborted = self.append
        self.append = Append(self.now_ms, self.effects.committed)
        self.effects.records.clear()
        self.effects.notes.clear()
        self.triggers.clear()
        aborted.revert(error, self)

    def is_armed(self, key: TimerKey) -> bool:
        """Whether the timer `key` is set."""
        return key in self._timers

    def arm(self, key: TimerKey, delay_ms: int) -> None:
        """Set the timer `key` to fire in `delay_ms`."""
        self._forward_timer_update(self._timers.arm(key, self.now_ms + delay_ms))

    def schedule_sweep(self, delay_ms: int) -> None:
        """Set the timer of the shard's next sweep."""
        self.effects.timers.append((EXPIRY, self.now_ms + delay_ms))

    def cancel(self, key: TimerKey) -> None:
        """Cancel the timer `key`."""
        self._forward_timer_update(self._timers.cancel(key))

    def due(self, key: TimerKey) -> bool:
        """Handle the firing of the timer `key`, and return whether its deadline has really passed.

        Postponing a timer does not inform the runtime, so a timer may fire early. This method then sets it again for the
        remaining time. A timer that is due is removed.
        """
        due, update = self._timers.fire(key, self.now_ms)
        self._forward_timer_update(update)
        return due

    def finish(self) -> tuple[Effects, Append | None]:
        """End the input. Return its effects and its `Append`, which is None if the input wrote no records."""
        effects = self.effects
        if effects.records:
            effects.token = self.append
            return effects, self.append
        assert not self.append.on_committed, "callbacks wait for records that are not there"
        # Nothing is written, so the responses that would wait for the commit are sent at once.
        effects.replies += effects.committed
        effects.committed = []
        return effects, None

    def _forward_timer_update(self, update: tuple[TimerKey, int | None] | None) -> None:
        """Pass a timer's new deadline to the runtime. `TimerTable` returns None if the runtime need not know."""
        if update is not None:
            self.effects.timers.append(update)
