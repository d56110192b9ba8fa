"""Tracks which records of one share partition are delivered, locked or done. It runs on the partition's leader.

A share group hands out single records instead of whole partitions. A member *acquires* records, which locks them for a
while, and then *acknowledges* each one by accepting, releasing or rejecting it:

                  ┌────── released, or the lock expired ─────┐
                  ▼                                          │
    log ──▶ AVAILABLE ──acquired: delivery count + 1──▶ ACQUIRED ──accepted──▶ ACKNOWLEDGED
                  │                                          │
                  └──not for consumers──▶ ARCHIVED ◀──rejected, a gap, or released at the delivery limit

If the group has a dead-letter topic, a record that is rejected or reaches the limit is ARCHIVING until a letter about it
is written to that topic. Otherwise a record that reaches the limit is *dropped*, and the update that archives it also
lists it for a requeue (`share.exhausted`).

Neighbouring offsets usually have the same state, so they are kept as *ranges*, which cover `[start_offset, end_offset)`
without holes. The group is done with the records below `start_offset`, and has never been given those from `end_offset`
on. The offsets in between are *in flight*, and the *in-flight window* is the limit on their number.

The share coordinator stores the states, but this module does no I/O. `SharePartitionLeader` drives each change through
three steps:

1. A method such as `SharePartition.acknowledge` changes a range in memory. The range is now *pending*.
2. `SharePartition.begin_update` returns an *update* with all pending ranges, which the leader sends to the coordinator.
3. `SharePartition.commit_update` notes that the coordinator has committed it. Only now does `start_offset` move.

If the write fails, the change is not rolled back, because the write may still be committed. The next update repeats it. A
pending range is not delivered, so a record is delivered again only when its delivery count is durable. While writes fail,
`start_offset` cannot move, so the in-flight window fills up and deliveries stop.

Acquisitions are not stored. A new leader therefore counts only the deliveries that have ended: with a release, with an
expired lock, or with the member's session.

To isolate a record that crashes its consumers, each attempt gets half as many records as the one before, once half of the
delivery limit is used. The last attempt has one record.

Source: Apache Kafka 4.2, `SharePartition`, `InFlightState`; KIP-932, KIP-1206, KIP-1222.
"""

import math
import re
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from strandline_broker.share import exhausted
from strandline_broker.share.exhausted import Span
from strandline_broker.share.lineage import with_epochs
from strandline_broker.share.state import COMPLETE_STATES, DeliveryState, EpochStart, ShareState, StateBatch
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_protocol.share import AcknowledgementBatch, AcquiredRecords

MAX_WINDOW_OVERSHOOT: Final = 8_000
"""Most offsets by which an acquisition may exceed the in-flight window to end at a batch boundary.

It keeps the ranges of the largest window within the limit of the share coordinator."""

_AVAILABLE: Final = DeliveryState.AVAILABLE
_ACQUIRED: Final = DeliveryState.ACQUIRED
_ACKNOWLEDGED: Final = DeliveryState.ACKNOWLEDGED
_ARCHIVING: Final = DeliveryState.ARCHIVING
_ARCHIVED: Final = DeliveryState.ARCHIVED
_EQUAL_BYTES: Final = re.compile(rb"(.)\1*", re.DOTALL)
_END: Final = attrgetter("end")
_MAX_INT32: Final = (1 << 31) - 1

EpochLookup = Callable[[int], Sequence[EpochStart]]
"""Returns the last leader epochs of the records below an offset, as `lineage.epochs_below` does."""


class AcknowledgeType(IntEnum):
    """What a member reports about an offset. GAP means that the offset has no record."""

    GAP = 0
    ACCEPT = 1
    RELEASE = 2
    REJECT = 3
    RENEW = 4


_RENEW: Final = int(AcknowledgeType.RENEW)
_STATE_AFTER: Final = (_ARCHIVED, _ACKNOWLEDGED, _AVAILABLE, _ARCHIVED, _ACQUIRED)
"""The state after each acknowledge type."""


@dataclass(slots=True)
class DeliveryCounters:
    """Numbers of offsets since the broker started, over all share partitions."""

    acknowledged: list[int] = field(default_factory=lambda: [0] * len(AcknowledgeType))
    """Indexed by `AcknowledgeType`."""
    lock_expiries: int = 0
    archived_at_limit: int = 0
    """Offsets that reached the delivery limit and were dropped without a dead letter."""
    dead_letters: int = 0


@dataclass(slots=True)
class Demand:
    """What one fetch may still acquire. The fetch passes the same object to each of its partitions, which update it."""

    member_id: str
    records: int
    """How many more records the fetch wants."""
    batch_size: int
    """The preferred number of records in one acquired range."""
    is_exact: bool
    """Whether `records` is a strict limit. Otherwise an acquisition continues to the end of a record batch."""
    lock_deadline: float
    """The time at which the locks of this fetch expire."""
    has_records: bool = False
    """Whether the fetch has acquired any records yet."""


class BatchSource(Protocol):
    """The record batches of a partition from some offset on. The offsets of successive calls never decrease."""

    def seek(self, offset: int) -> int:
        """Return an offset such that no record from `offset` up to it is for consumers. It may equal `offset`."""
        ...

    def take(self, offset: int, stop: int) -> int:
        """Add consecutive batches to the response, from `offset` until they reach `stop`, and return their end offset.

        The end is below `stop` at a gap or when the response is full. It is `offset` if nothing was added.
        """
        ...


class _Offer(NamedTuple):
    """Offsets that may be acquired: `[first, end)`, or up to `limit` to finish a batch."""

    first: int
    end: int
    limit: int
    is_isolated: bool
    """The offsets have failed often, so a fetch gets them without any other records (see `_offer_again`)."""


class _Failure(NamedTuple):
    """The offsets `[first, end)`, which were rejected or else reached the delivery limit."""

    first: int
    end: int
    is_rejected: bool


@dataclass(slots=True)
class _Range:
    """The offsets `[first, end)`, which have the same state."""

    first: int
    end: int
    state: DeliveryState
    delivery_count: int
    first_delivery_size: int
    """The size of the range in which these offsets were first delivered or loaded. `_offer_again` halves it."""
    version: int = 0
    """The number of the first update that contains the range's last change. It is pending until that is committed."""
    member_id: str | None = None
    """The holder of the lock, or the member whose acknowledgement is pending."""
    lock_deadline: float = 0.0


class SharePartition:
    """Decides which records each member gets, and what the share coordinator must store."""

    def __init__(
        self,
        stored: ShareState,
        *,
        delivery_limit: int,
        max_in_flight: int,
        counters: DeliveryCounters,
        on_limit: Callable[[int, int], None] | None = None,
        on_rejected: Callable[[int], None] | None = None,
        needs_letters: Callable[[], bool] = lambda: False,
    ) -> None:
        """Continue from a stored state, which must have a start offset.

        `on_limit` gets the first and the last offset of each range that is dropped at the delivery limit.
        `on_rejected` gets the size of each rejected range. `needs_letters` returns whether both get dead letters instead.
        """
        self._state_epoch, self._generation = stored.state_epoch, stored.generation
        self.set_limits(delivery_limit, max_in_flight)
        self._counters = counters
        self._on_limit = on_limit
        self._on_rejected = on_rejected
        self._needs_letters = needs_letters
        self._failures: list[_Failure] = []
        """The ranges that have failed since the latest update. The next update decides whether they get letters."""
        self._dropped: list[Span] = []
        """The pending ranges that were dropped, in the order of their changes."""
        self._dropped_in_update = 0
        """How many of them the latest update has."""
        self.archiving_count = 0
        """The number of offsets that wait for a dead letter."""
        self.start_offset = self.end_offset = stored.start_offset
        self._ranges: list[_Range] = []
        for first, last, state, delivery_count in stored.batches:
            if first > self.end_offset:
                self._append(first, _AVAILABLE, 0)
            self._append(last + 1, state, delivery_count)
            if state == _ARCHIVING:
                self.archiving_count += last + 1 - first
        # The end of the offsets that the stored state, with the pending changes, describes.
        self._described_end = self.end_offset
        # Updates are numbered from 1. A change marks its range with `_next_version`, the number of the update that will
        # carry it. The range is pending while that number is above `_committed_version`.
        self._next_version = 1
        self._committed_version = 0
        self._changed_version = 0
        """The highest version of any range."""
        self._in_flight = 0
        """The number of offsets that count towards the in-flight window."""
        self._may_have_available = True
        """False if no range can be offered again, which lets `_offer` skip its search."""
        self._advance_and_merge(self._first_unfinished_offset())

    def set_limits(self, delivery_limit: int, max_in_flight: int) -> None:
        """Change the limits. An available record that has reached a lowered delivery limit gets one more delivery."""
        self._delivery_limit = delivery_limit
        self._isolate_from = math.ceil(delivery_limit / 2)
        """The delivery count from which a range is offered in smaller parts."""
        self._max_in_flight = max_in_flight

    @property
    def range_count(self) -> int:
        """The number of ranges in memory."""
        return len(self._ranges)

    @property
    def acquired_count(self) -> int:
        """The number of offsets that members hold a lock on."""
        return sum(entry.end - entry.first for entry in self._ranges if entry.state is _ACQUIRED)

    @property
    def has_pending_changes(self) -> bool:
        """Whether a change is not committed yet."""
        return self._changed_version > self._committed_version

    @property
    def has_failures_without_letters(self) -> bool:
        """Whether the next update would archive failed records without dead letters."""
        return bool(self._failures) and not self._needs_letters()

    # -- acquiring -----------------------------------------------------------------------------------------------------

    def next_offset(self) -> int | None:
        """Return the lowest offset that may be acquired, or None if the in-flight window is full."""
        offer = self._offer(self.start_offset)
        return offer.first if offer is not None else None

    def acquire(self, source: BatchSource, demand: Demand) -> list[AcquiredRecords]:
        """Lock records for a member, lowest offsets first, and return the locked ranges.

        Each range is (first offset, last offset, delivery count). The batches with those records are added to the
        response through `source`, and `demand` is reduced. Offsets that have no record for consumers, such as transaction
        markers, are archived on the way.
        """
        acquired: list[AcquiredRecords] = []
        offset = self.start_offset
        while demand.records > 0:
            offer = self._offer(offset)
            if offer is None:
                break  # the in-flight window is full
            first = offer.first
            offset = source.seek(first)
            if offset > first:
                self.skip(first, offset)  # these offsets have no records for consumers
                continue
            if offer.is_isolated and demand.has_records:
                break  # a later fetch gets these offsets alone
            stop = min(offer.end, first + demand.records)
            if demand.is_exact:
                offset = min(source.take(first, stop), stop)
            else:
                # The range continues to the end of its last batch, as far as the offer allows.
                preferred_stop = min(stop, first + demand.batch_size)
                offset = min(source.take(first, preferred_stop), offer.limit)
            if offset == first:
                break  # the source has no more batches, or the response is full
            delivery_count = self._lock(first, offset, demand)
            acquired.append((first, offset - 1, delivery_count))
            if offer.is_isolated:
                demand.records = 0
            else:
                demand.records -= offset - first
            demand.has_records = True
        return acquired

    def _offer(self, offset: int) -> _Offer | None:
        """Return the next offsets that may be acquired from `offset` on, or None if the in-flight window is full.

        Released records come before records that were never delivered. They are already in flight, so they need no room
        in the window.
        """
        if self._may_have_available:
            ranges = self._ranges
            for index in range(bisect_right(ranges, offset, key=_END), len(ranges)):
                entry = ranges[index]
                if entry.state is _AVAILABLE and entry.version <= self._committed_version:
                    return self._offer_again(entry)
        room = self._max_in_flight - self._in_flight
        if room <= 0:
            return None
        end = self.end_offset + room
        return _Offer(self.end_offset, end, end + MAX_WINDOW_OVERSHOOT, is_isolated=False)

    def _offer_again(self, entry: _Range) -> _Offer:
        """Offer an available range, or a part of it.

        Once half of the delivery limit is used, each attempt gets half as many records as the one before, and the last
        attempt gets one. A record that makes its consumer fail therefore does not take its neighbours to the limit.
        """
        halvings = entry.delivery_count - self._isolate_from + 1
        if halvings <= 0:
            return _Offer(entry.first, entry.end, entry.end, is_isolated=False)
        is_last_attempt = entry.delivery_count + 1 >= self._delivery_limit
        size = 1 if is_last_attempt else max(1, entry.first_delivery_size >> halvings)
        end = min(entry.end, entry.first + size)
        return _Offer(entry.first, end, end, is_isolated=True)

    def _lock(self, first: int, end: int, demand: Demand) -> int:
        """Lock offsets of one offer, and return their delivery count."""
        if first == self.end_offset:
            entry = self._append(end, _AVAILABLE, 0)
            self._in_flight += end - first
        else:
            (entry,) = self._cut(first, end)
        entry.state = _ACQUIRED
        entry.member_id = demand.member_id
        entry.lock_deadline = demand.lock_deadline
        entry.delivery_count += 1
        return entry.delivery_count

    def skip(self, first: int, end: int) -> int:
        """Archive the offsets in `[first, end)` that no member holds, because they have no record. Return their number."""
        count = max(0, end - self.end_offset)
        if first < self.end_offset:
            for entry in self._overlapping(first, end):
                if entry.state is _AVAILABLE:
                    (skipped,) = self._cut(max(first, entry.first), min(end, entry.end))
                    self._set_pending_state(skipped, _ARCHIVED)
                    count += skipped.end - skipped.first
                    # An offset that is archived without any delivery does not count towards the window.
                    if not skipped.delivery_count:
                        self._in_flight -= skipped.end - skipped.first
        if end > self.end_offset:
            self._set_pending_state(self._append(end, _AVAILABLE, 0), _ARCHIVED)
        return count

    # -- ending a delivery ---------------------------------------------------------------------------------------------

    def acknowledge(
        self, member_id: str, batches: Sequence[AcknowledgementBatch], renewed_deadline: float
    ) -> bool:
        """Apply all of a member's acknowledgements or none. Return whether the confirmation must wait for an update.

        The batches must have passed `check_acknowledgements`. Offsets below the start offset are ignored, as in Kafka. A
        member may repeat a pending acknowledgement. Raises KafkaError INVALID_RECORD_STATE or INVALID_REQUEST.
        """
        _, last_offset, _ = batches[-1]
        if last_offset >= self.end_offset:
            code = ErrorCode.INVALID_REQUEST if self._ranges else ErrorCode.INVALID_RECORD_STATE
            raise KafkaError(code, f"Offset {last_offset} has not been acquired.")
        runs = list(_acknowledgement_runs(batches, self.start_offset))
        # Check every run before applying the first. An offset passes if the member holds its lock, or if the member
        # repeats a pending acknowledgement. In that case the offset already has the state that would result.
        for first, end, kind in runs:
            for entry in self._overlapping(first, end):
                # For the member, a record that waits for its dead letter is already archived.
                state = _ARCHIVED if entry.state is _ARCHIVING else entry.state
                if entry.member_id != member_id or (
                    state is not _ACQUIRED and state is not self._state_after(kind, entry)
                ):
                    raise KafkaError(
                        ErrorCode.INVALID_RECORD_STATE,
                        f"The member holds no lock on offset {max(first, entry.first)}. The lock may have expired.",
                    )
        must_wait = False
        for first, end, kind in runs:
            if kind != _RENEW:
                must_wait = True
            for entry in self._cut(first, end):
                if entry.state is not _ACQUIRED:
                    continue  # a repeated acknowledgement
                self._counters.acknowledged[kind] += entry.end - entry.first
                if kind == _RENEW:
                    entry.lock_deadline = renewed_deadline
                else:
                    self._end_delivery(entry, kind)
        return must_wait

    def expire_locks(self, now: float) -> int:
        """Release the records whose locks have expired, and return their number."""
        count = 0
        for entry in self._ranges:
            if entry.state is _ACQUIRED and entry.lock_deadline <= now:
                count += entry.end - entry.first
                entry.member_id = None
                self._end_delivery(entry, AcknowledgeType.RELEASE)
        self._counters.lock_expiries += count
        return count

    def release_member(self, member_id: str) -> int:
        """Release the records of a member whose session has ended, and return their number.

        The deliveries count, so that a record that crashes its consumer reaches the delivery limit (KAFKA-19972).
        """
        count = 0
        for entry in self._ranges:
            if entry.state is _ACQUIRED and entry.member_id == member_id:
                count += entry.end - entry.first
                entry.member_id = None
                self._end_delivery(entry, AcknowledgeType.RELEASE)
        return count

    def next_lock_deadline(self) -> float | None:
        """Return the time at which the first lock expires, or None if no record is acquired."""
        return min((entry.lock_deadline for entry in self._ranges if entry.state is _ACQUIRED), default=None)

    def withdraw(self, member_id: str, first: int, end: int) -> None:
        """Undo a member's acquisitions in `[first, end)`, which must not begin or end inside an acquisition.

        Use it only for records that are not sent. It restores the stored state, so it needs no update.
        """
        for entry in self._overlapping(first, end):
            if entry.state is _ACQUIRED and entry.member_id == member_id:
                entry.state, entry.member_id = _AVAILABLE, None
                entry.delivery_count -= 1
                self._may_have_available = True

    def _state_after(self, kind: int, entry: _Range) -> DeliveryState:
        """Return the state to which an acknowledge type leads. A release at the delivery limit archives the range."""
        state = _STATE_AFTER[kind]
        if state is _AVAILABLE and entry.delivery_count >= self._delivery_limit:
            return _ARCHIVED
        return state

    def _end_delivery(self, entry: _Range, kind: int) -> None:
        """Move an acquired range to the state that the acknowledge type `kind` leads to."""
        state = self._state_after(kind, entry)
        if state is _ARCHIVED and kind != AcknowledgeType.GAP:
            self._failures.append(
                _Failure(entry.first, entry.end, is_rejected=kind == AcknowledgeType.REJECT)
            )
        self._set_pending_state(entry, state)

    def _settle_failures(self) -> None:
        """Let the ranges that have failed wait for their dead letters, or else count them."""
        failures, self._failures = self._failures, []
        needs_letters = self._needs_letters()
        for first, end, is_rejected in failures:
            if needs_letters:
                self.archiving_count += end - first
                for entry in self._cut(first, end):
                    self._set_pending_state(entry, _ARCHIVING)
            elif not is_rejected:
                self._counters.archived_at_limit += end - first
                self._dropped.append(Span.exact(first, end - 1))
                if self._on_limit is not None:
                    self._on_limit(first, end - 1)
            elif self._on_rejected is not None:
                self._on_rejected(end - first)

    def _set_pending_state(self, entry: _Range, state: DeliveryState) -> None:
        """Set a range's state, and make the range pending."""
        entry.state = state
        entry.version = self._changed_version = self._next_version
        self._described_end = max(self._described_end, entry.end)

    # -- dead letters --------------------------------------------------------------------------------------------------

    def last_attempts_from(self, offset: int) -> list[int]:
        """Return the offsets from `offset` on whose next delivery is their last. `GapSearch` examines them first.

        The result is empty if `offset` itself is not such an offset, because no search is needed before its delivery.
        """
        offsets: list[int] = []
        for entry in self._overlapping(offset, self.end_offset):
            if entry.state is _AVAILABLE and entry.delivery_count + 1 >= self._delivery_limit:
                offsets += range(max(offset, entry.first), entry.end)
            elif not offsets:
                break
        return offsets

    def due_letters(self, max_count: int) -> dict[int, int]:
        """Return the lowest offsets whose dead letters are due, at most `max_count`, with their delivery counts.

        A letter is due once the state ARCHIVING is committed. Before that, a new leader could deliver the record again.
        """
        delivery_counts: dict[int, int] = {}
        for entry in self._ranges:
            if entry.state is _ARCHIVING and entry.version <= self._committed_version:
                end = min(entry.end, entry.first + max_count - len(delivery_counts))
                delivery_counts |= dict.fromkeys(range(entry.first, end), entry.delivery_count)
                if len(delivery_counts) == max_count:
                    break
        return delivery_counts

    def finish_archiving(self, offsets: Sequence[int], *, has_letters: bool = True) -> None:
        """Archive offsets that `due_letters` has returned. Those without letters are dropped."""
        if not has_letters:
            self._dropped += (Span.exact(offset, offset) for offset in offsets)
        for offset in offsets:
            (entry,) = self._cut(offset, offset + 1)
            assert entry.state is _ARCHIVING, "nothing else ends this state"
            self._set_pending_state(entry, _ARCHIVED)
        self.archiving_count -= len(offsets)

    # -- storing -------------------------------------------------------------------------------------------------------

    def begin_update(self, epochs_below: EpochLookup) -> ShareState:
        """Return an update with all pending changes, for the caller to write to the share coordinator.

        Changes after this call belong to the next update. Call `commit_update` if the write succeeds. If it fails, call
        this method again.
        """
        if self._failures:
            self._settle_failures()
        self._next_version += 1
        self._dropped_in_update = len(self._dropped)
        start_offset = self._first_unfinished_offset()
        complete_count = 0
        batches: list[StateBatch] = []
        for entry in self._overlapping(start_offset, self.end_offset):
            state, count, first = entry.state, entry.delivery_count, entry.first
            if state in COMPLETE_STATES:
                complete_count += entry.end - first
            if entry.version > self._committed_version:
                # Extend the previous batch if it adjoins this range and has the same state and count.
                if batches and batches[-1][1:] == (first - 1, state, count):
                    first = batches.pop().first_offset
                batches.append(StateBatch(first, entry.end - 1, state, count))
        epochs = epochs_below(self._described_end)
        epoch, epoch_start = epochs[-1]
        return ShareState(
            state_epoch=self._state_epoch,
            start_offset=start_offset,
            record_epoch=epoch,
            delivery_complete_count=min(complete_count, _MAX_INT32),
            batches=batches,
            generation=self._generation,
            record_epoch_start=epoch_start,
            earlier_epochs=epochs[:-1],
            exhausted=exhausted.encode(sorted(self._dropped)) if self._dropped else b"",
        )

    def commit_update(self, update: ShareState) -> None:
        """Note that the latest result of `begin_update` is committed."""
        self._committed_version = self._next_version - 1
        del self._dropped[: self._dropped_in_update]
        self._advance_and_merge(update.start_offset)

    def _first_unfinished_offset(self) -> int:
        """Return the first offset that is neither acknowledged nor archived."""
        for entry in self._ranges:
            if entry.state not in COMPLETE_STATES:
                return entry.first
        return self.end_offset

    def _advance_and_merge(self, start_offset: int) -> None:
        """Drop the ranges below a new start offset, join equal neighbours and count the offsets in flight."""
        kept: list[_Range] = []
        in_flight = 0
        has_available = False
        # The previous range, unless it is locked or pending. An equal range that follows is joined to it.
        joinable: _Range | None = None
        for entry in self._overlapping(start_offset, self.end_offset):
            state = entry.state
            # Skipped offsets are not in flight, so the gaps of a compacted log do not close the window.
            if state is not _ARCHIVED or entry.delivery_count:
                in_flight += entry.end - entry.first
            if state is _ACQUIRED or entry.version > self._committed_version:
                joinable = None
            elif joinable and joinable.state is state and joinable.delivery_count == entry.delivery_count:
                joinable.end = entry.end
                joinable.first_delivery_size = max(joinable.first_delivery_size, entry.first_delivery_size)
                continue
            else:
                joinable = entry
                entry.member_id = None  # its acknowledgement is no longer pending
                if state is _AVAILABLE:
                    has_available = True
            kept.append(entry)
        self.start_offset, self._ranges = start_offset, kept
        self._in_flight, self._may_have_available = in_flight, has_available

    # -- ranges --------------------------------------------------------------------------------------------------------

    def _append(self, end: int, state: DeliveryState, delivery_count: int) -> _Range:
        entry = _Range(self.end_offset, end, state, delivery_count, end - self.end_offset)
        self._ranges.append(entry)
        self.end_offset = end
        return entry

    def _overlapping(self, first: int, end: int) -> list[_Range]:
        """Return the whole ranges that have an offset in `[first, end)`."""
        ranges = self._ranges
        first_index = bisect_right(ranges, first, key=_END)
        last_index = bisect_right(ranges, end - 1, key=_END)
        return ranges[first_index : last_index + 1]

    def _cut(self, first: int, end: int) -> list[_Range]:
        """Split the ranges at both offsets, and return the ranges between them."""
        low = self._split(first)
        high = self._split(end)
        return self._ranges[low:high]

    def _split(self, offset: int) -> int:
        """Make a range begin at `offset`, unless it is the end offset, and return the index of that range."""
        ranges = self._ranges
        index = bisect_right(ranges, offset, key=_END)
        if index == len(ranges):
            return index
        entry = ranges[index]
        if entry.first == offset:
            return index
        rest = _Range(
            offset, entry.end, entry.state, entry.delivery_count, entry.first_delivery_size,
            entry.version, entry.member_id, entry.lock_deadline,
        )  # fmt: skip
        entry.end = offset
        ranges.insert(index + 1, rest)
        return index + 1


def check_acknowledgements(batches: Sequence[AcknowledgementBatch], *, may_renew: bool) -> None:
    """Raise KafkaError(INVALID_REQUEST) unless the batches of one partition are well-formed and ascending."""
    previous_last = -1
    for first, last, types in batches:
        if not previous_last < first <= last:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                "The offsets of acknowledgement batches must be ascending and must not overlap.",
            )
        if len(types) not in (1, last - first + 1):
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                "An acknowledgement batch needs one acknowledge type, or one for each offset.",
            )
        highest = max(types)
        if highest > _RENEW:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown acknowledge type {highest}.")
        if highest == _RENEW and not may_renew:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, "The acknowledge type Renew requires version 2 and IsRenewAck."
            )
        previous_last = last


def _acknowledgement_runs(
    batches: Sequence[AcknowledgementBatch], start_offset: int
) -> Iterator[tuple[int, int, int]]:
    """Yield (first, end, acknowledge type) for each run of equal types from `start_offset` on."""
    for first, last, types in batches:
        if last < start_offset:
            continue
        if len(types) == 1:
            yield max(first, start_offset), last + 1, types[0]
            continue
        # `types` has one byte for each offset. The regular expression finds the runs without a Python loop per offset.
        for run in _EQUAL_BYTES.finditer(types, max(start_offset - first, 0)):
            yield first + run.start(), first + run.end(), types[run.start()]


def described_end(state: ShareState) -> int:
    """Return the first offset about which a stored state says nothing."""
    return state.batches[-1].last_offset + 1 if state.batches else state.start_offset


def truncated(state: ShareState, end: int, epochs_below: EpochLookup) -> ShareState:
    """Return a stored state without the offsets from `end` on."""
    batches = [
        batch._replace(last_offset=min(batch.last_offset, end - 1))
        for batch in state.batches
        if batch.first_offset < end
    ]
    complete_count = sum(last - first + 1 for first, last, kind, _ in batches if kind in COMPLETE_STATES)
    kept = state._replace(
        start_offset=min(state.start_offset, end),
        delivery_complete_count=min(complete_count, _MAX_INT32),
        batches=batches,
        exhausted=b"",  # the coordinator shortens its own list
    )
    return with_epochs(kept, epochs_below(described_end(kept)))
