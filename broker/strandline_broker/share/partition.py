"""The in-flight records of one share partition on its leader, as ranges of offsets. Pure.

                  ┌────── released, or the lock expired ─────┐
                  ▼                                          │
    log ──▶ AVAILABLE ──acquired: delivery count + 1──▶ ACQUIRED ──accepted──▶ ACKNOWLEDGED
                  │                                          │
                  └──not for consumers──▶ ARCHIVED ◀──rejected, a gap, or released at the delivery limit

With a dead-letter topic, a record that is rejected or reaches the limit is ARCHIVING until its letter is written.

A share group hands out single records instead of whole partitions. A member *acquires* records, which locks them for a
while, and then *acknowledges* them. The *in-flight window* limits how many offsets from `start_offset` on may be
delivered. An *update* is a write to the share coordinator, which stores the states.

The ranges cover `[start_offset, end_offset)` without holes. Records from `end_offset` on have never been delivered.

A change takes effect in memory at once and is never rolled back, because a write that failed may still be committed. The
changed range is *pending* until a write that contains it is committed. Every update repeats all pending ranges. A pending
range is not delivered, so a record is delivered again only when its delivery count is durable. `start_offset` moves only
with a commit, so the in-flight window also limits what a leader can deliver while its writes fail.

Acquisitions are not stored. A new leader therefore knows only the deliveries that have ended: with a release, with an
expired lock, or with the member's session.

Source: Apache Kafka 4.2, `SharePartition`, `InFlightState`; KIP-932, KIP-1206, KIP-1222.
"""

from __future__ import annotations

import math
import re
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.share.lineage import with_epochs
from strandline_broker.share.state import COMPLETE_STATES, DeliveryState, EpochStart, ShareState, StateBatch

if TYPE_CHECKING:
    from strandline_broker.wire.share import AcknowledgementBatch, AcquiredRecords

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
    """Only those without a dead letter."""
    dead_letters: int = 0


@dataclass(slots=True)
class Demand:
    """What a fetch may still acquire. Acquisitions from each of its partitions reduce `records`.

    Without `is_exact`, an acquisition continues to the end of a batch. `batch_size` is the preferred size of one range.
    """

    member_id: str
    records: int
    batch_size: int
    is_exact: bool
    lock_deadline: float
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


@dataclass(slots=True)
class _Range:
    """The offsets `[first, end)`, which have the same state."""

    first: int
    end: int
    state: DeliveryState
    delivery_count: int
    first_delivery_size: int
    """The size of the range in which these offsets were first delivered or loaded."""
    version: int = 0
    """The number of the first update that contains the last change."""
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
        needs_letters: Callable[[], bool] = lambda: False,
    ) -> None:
        """Continue from a stored state, which must have a start offset.

        `on_limit` gets the first and the last offset of each range that is dropped at the delivery limit.
        `needs_letters` returns whether records get a dead letter instead.
        """
        self._state_epoch, self._generation = stored.state_epoch, stored.generation
        self.set_limits(delivery_limit, max_in_flight)
        self._counters = counters
        self._on_limit = on_limit
        self._needs_letters = needs_letters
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
        # Updates are numbered. A range is pending while its `version` is above `_committed_version`.
        self._next_version = 1
        self._committed_version = 0
        self._changed_version = 0
        """The highest version of any range."""
        self._in_flight = 0
        """The number of offsets that count towards the in-flight window."""
        self._may_have_available = True
        """False if no range can be offered again, which lets `_offer` skip its search."""
        self._compact(self._done_until())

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

    # -- acquiring -----------------------------------------------------------------------------------------------------

    def next_offset(self) -> int | None:
        """Return the lowest offset that may be acquired, or None if the in-flight window is full."""
        offer = self._offer(self.start_offset)
        return offer.first if offer is not None else None

    def acquire(self, source: BatchSource, demand: Demand) -> list[AcquiredRecords]:
        """Lock records for a member, lowest offsets first, and archive the offsets that `source` skips."""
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
        """Return the first offsets from `offset` on that may be acquired."""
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
                    self._change(skipped, _ARCHIVED)
                    count += skipped.end - skipped.first
                    if not skipped.delivery_count:
                        self._in_flight -= skipped.end - skipped.first
        if end > self.end_offset:
            self._change(self._append(end, _AVAILABLE, 0), _ARCHIVED)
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
        runs = list(_runs(batches, self.start_offset))
        # Check every run before applying the first. An offset passes if the member holds its lock, or if the member
        # repeats a pending acknowledgement. In that case the offset already has the state that would result.
        for first, end, kind in runs:
            for entry in self._overlapping(first, end):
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

    def expire_locks(self, now: float) -> None:
        """Release the records whose locks have expired."""
        for entry in self._ranges:
            if entry.state is _ACQUIRED and entry.lock_deadline <= now:
                self._counters.lock_expiries += entry.end - entry.first
                entry.member_id = None
                self._end_delivery(entry, AcknowledgeType.RELEASE)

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
        state = self._state_after(kind, entry)
        if state is _ARCHIVED and kind != AcknowledgeType.GAP and self._needs_letters():
            state = _ARCHIVING
            self.archiving_count += entry.end - entry.first
        elif state is not _STATE_AFTER[kind]:
            # The range was released at the delivery limit, and is dropped without a letter.
            self._counters.archived_at_limit += entry.end - entry.first
            if self._on_limit is not None:
                self._on_limit(entry.first, entry.end - 1)
        self._change(entry, state)

    def _change(self, entry: _Range, state: DeliveryState) -> None:
        """Set a range's state, and make the range pending."""
        entry.state = state
        entry.version = self._changed_version = self._next_version
        self._described_end = max(self._described_end, entry.end)

    # -- dead letters --------------------------------------------------------------------------------------------------

    def last_attempts_from(self, offset: int) -> list[int]:
        """Return the available offsets that have one delivery left, or none unless `offset` is the first of them."""
        offsets: list[int] = []
        for entry in self._overlapping(offset, self.end_offset):
            if entry.state is _AVAILABLE and entry.delivery_count + 1 >= self._delivery_limit:
                offsets += range(max(offset, entry.first), entry.end)
            elif not offsets:
                break
        return offsets

    def due_letters(self, max_count: int) -> dict[int, int]:
        """Return the delivery counts of the lowest offsets whose state ARCHIVING is committed, in ascending order."""
        delivery_counts: dict[int, int] = {}
        for entry in self._ranges:
            if entry.state is _ARCHIVING and entry.version <= self._committed_version:
                end = min(entry.end, entry.first + max_count - len(delivery_counts))
                delivery_counts |= dict.fromkeys(range(entry.first, end), entry.delivery_count)
                if len(delivery_counts) == max_count:
                    break
        return delivery_counts

    def finish_archiving(self, offsets: Sequence[int]) -> None:
        """Archive offsets that `due_letters` has returned."""
        for offset in offsets:
            (entry,) = self._cut(offset, offset + 1)
            assert entry.state is _ARCHIVING, "nothing else ends this state"
            self._change(entry, _ARCHIVED)
        self.archiving_count -= len(offsets)

    # -- storing -------------------------------------------------------------------------------------------------------

    def begin_update(self, epochs_below: EpochLookup) -> ShareState:
        """Return an update with all pending changes."""
        self._next_version += 1
        start_offset = self._done_until()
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
        )

    def commit_update(self, update: ShareState) -> None:
        """Note that the latest result of `begin_update` is committed."""
        self._committed_version = self._next_version - 1
        self._compact(update.start_offset)

    def _done_until(self) -> int:
        """Return the first offset that is neither acknowledged nor archived."""
        for entry in self._ranges:
            if entry.state not in COMPLETE_STATES:
                return entry.first
        return self.end_offset

    def _compact(self, start_offset: int) -> None:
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


def _runs(batches: Sequence[AcknowledgementBatch], start_offset: int) -> Iterator[tuple[int, int, int]]:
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
    )
    return with_epochs(kept, epochs_below(described_end(kept)))
