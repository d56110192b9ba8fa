"""Derives the producer state that a log had at any of its offsets.

Recovery, truncations and repairs need the state at the log end. Uploads and new replicas need it at an earlier offset.
Each of them starts from a *base*, which is a known state, and replays the batches after it:

| the log has | the base is |
|---|---|
| a recent copy in memory, for a truncation | that copy (`memory_snapshots.py`) |
| a snapshot between its first segment and the offset | the newest such snapshot (`snapshot_files.py`) |
| all batches from offset 0 | the empty state |
| none of these | an *estimate*: what a later state shows of the batches below the first segment |

**A tiered log has a snapshot at its first segment**, because it cannot replay offloaded batches. Each roll writes the
snapshot of the new segment, and `housekeeping/start_snapshot.py` rebuilds a missing one before the log start moves there.
A tiered log therefore needs an estimate only after an upgrade, damage or a full volume. An estimate is stored only if it
replaces the last snapshot, because the log's whole state then derives from it. See docs/design/log.md#producer-history.

Every log keeps its newest 16 snapshots, and a tiered log keeps the others as long as their segments. Old snapshots take
at most about as much space as their segments, or 16 KiB each, so a log with many producers and small segments keeps only
some. A replay verifies each marker's checksum, and a damaged marker is a replay gap.
"""

import logging
from bisect import bisect_right
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.log.producers import (
    NO_OFFSET,
    SNAPSHOTS_KEPT,
    CorruptSnapshot,
    ProducerEntry,
    ProducerState,
    decode,
    encode,
    replay_segment,
)
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.log.state.memory_snapshots import MemorySnapshots
from strandline_broker.log.state.transactions import AbortedTransaction, DamagedIndex
from strandline_broker.seams.threads import sharing_gil

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from strandline_broker.log.segments.segment import Segment
    from strandline_broker.log.state.snapshot_files import SnapshotFiles
    from strandline_protocol.batch import BatchHeader

logger = logging.getLogger(__name__)


class Base(NamedTuple):
    """The producer state below `offset`, from which a replay starts."""

    offset: int
    entries: list[ProducerEntry]
    is_exact: bool = True
    encoded: bytes | None = None
    """The snapshot from which `base_at` has read the entries, if any."""


class ProducerHistory:
    """The earlier producer states of one log. Methods that read a snapshot or a segment raise DiskError."""

    __slots__ = ("copies", "rebuilding_offset", "rebuilt_offset", "revision", "snapshots")

    def __init__(self, snapshots: SnapshotFiles) -> None:
        self.snapshots = snapshots
        self.copies = MemorySnapshots()
        self.revision = 0
        """Rises whenever stored batches may have changed, which outdates a running replay."""
        self.rebuilding_offset: int | None = None
        """The offset of the missing snapshot that is being rebuilt."""
        self.rebuilt_offset: int | None = None
        """The offset of the last rebuild, even if it has failed. Offloading does not wait for it again."""

    def check(self, first_offset: int, log_start: int) -> None:
        """Assert that a log with offloaded batches has the snapshot at its first segment, or has recorded the loss."""
        if first_offset > max(log_start, self.snapshots.lost_through):
            assert first_offset in self.snapshots.offsets, f"no producer snapshot at offset {first_offset}"

    def begin_rebuild(self, offset: int) -> None:
        """Record that the snapshot at `offset` is being rebuilt."""
        self.rebuilding_offset = offset

    def end_rebuild(self) -> None:
        """Record that the running rebuild has succeeded or failed."""
        self.rebuilt_offset, self.rebuilding_offset = self.rebuilding_offset, None

    def cancel_rebuild(self) -> None:
        """Keep a running rebuild from writing its snapshot."""
        self.revision += 1
        self.rebuilding_offset = self.rebuilt_offset = None

    # -- earlier states, for any thread ------------------------------------------------------------------------

    def base_at(self, segments: list[Segment], offset: int, snapshots: list[int] | None = None) -> Base:
        """Return the newest base at or below `offset`. `snapshots` limits the choice to those ascending offsets."""
        first_offset = segments[0].base_offset
        if snapshots is None:
            snapshots = list(self.snapshots.offsets)
        earlier = [candidate for candidate in snapshots if first_offset <= candidate <= offset]
        return self._first_readable(reversed(earlier)) or self._base_without_snapshot(first_offset, snapshots)

    def state_at(
        self, segments: list[Segment], offset: int, base: Base, *, is_concurrent: bool = False
    ) -> ProducerState:
        """Return the state below `offset`, with the aborts and the gaps since `base`.

        `is_concurrent` means that the event loop uses the segments meanwhile.
        """
        producers = ProducerState()
        producers.load(base.entries, base.offset)
        _replay(producers, segments, base.offset, offset, is_concurrent=is_concurrent)
        return producers

    def _first_readable(self, offsets: Iterable[int]) -> Base | None:
        for offset in offsets:
            try:
                encoded = self.snapshots.read(offset)
                return Base(offset, decode(encoded), encoded=encoded)
            except FileNotFoundError, CorruptSnapshot:
                continue  # the scrub reports and removes a damaged file
        return None

    def _base_without_snapshot(
        self, first_offset: int, snapshots: list[int], current: Iterable[ProducerEntry] = ()
    ) -> Base:
        """Estimate the state at the first segment from the oldest readable snapshot, or else from the `current` state."""
        if first_offset == 0:
            return Base(0, [])
        later = self._first_readable(offset for offset in snapshots if offset > first_offset)
        entries = entries_below(current if later is None else later.entries, first_offset)
        return Base(first_offset, entries, is_exact=False)

    # -- the state at the log end ------------------------------------------------------------------------------

    def recover(self, producers: ProducerState, segments: list[Segment], snapshots: list[int]) -> None:
        """Load the state of a log that is being opened, and that has the snapshot files `snapshots`."""
        self.cancel_rebuild()
        self.copies.clear()
        self.snapshots.reset(snapshots, segments[0].base_offset)
        self._load(producers, segments, None, self.copies.copy_at_high_watermark)

    def truncate(
        self, producers: ProducerState, segments: list[Segment], compacted_below: int, *, is_tiered: bool
    ) -> None:
        """Take `producers` back to the end of the truncated `segments`, and drop the later states."""
        active = segments[-1]
        fallback = self._discard_above(
            active.next_offset, producers, segments, compacted_below, is_tiered=is_tiered
        )
        newest_snapshot = max(self.snapshots, default=0)
        gaps = [gap for gap in producers.replay_gaps if gap.end_offset > segments[0].base_offset]
        if gaps:
            self.copies.clear()
        copy = self.copies.truncate(active, producers.committed_end)
        if copy is not None and copy.offset > newest_snapshot:
            producers.load(copy.entries, copy.offset)
            _replay(producers, segments, copy.offset, active.next_offset)
            return
        self._load(producers, segments, fallback)
        # Recovery may have found gaps below the newest snapshot, when it rebuilt a transaction index.
        earlier_gaps = [gap for gap in gaps if gap.end_offset <= newest_snapshot]
        if earlier_gaps:
            producers.add_earlier_gaps(earlier_gaps)

    def repair(
        self,
        previous: ProducerState,
        segments: list[Segment],
        offset: int,
        *,
        high_watermark: int,
        compacted_below: int,
        is_tiered: bool,
    ) -> ProducerState:
        """Return a replacement for `previous`, and drop all states that depend on the damaged batch at `offset`."""
        fallback = self._discard_above(offset, previous, segments, compacted_below, is_tiered=is_tiered)
        self.copies.clear()
        producers = ProducerState(expiration_ms=previous.expiration_ms, max_producers=previous.max_producers)
        producers.settle_transactions(high_watermark)
        self._load(producers, segments, fallback)
        if not producers.replay_gaps:
            _forget_ended_transactions(producers, previous, min(offset, compacted_below))
        return producers

    def _discard_above(
        self,
        offset: int,
        current: ProducerState,
        segments: list[Segment],
        compacted_below: int,
        *,
        is_tiered: bool,
    ) -> Base | None:
        """Remove the snapshots above `offset`. If no usable one remains, return the base at the first segment."""
        self.cancel_rebuild()
        first_offset, snapshots = segments[0].base_offset, self.snapshots.offsets
        remaining = [snapshot for snapshot in snapshots if first_offset <= snapshot <= offset]
        has_later_snapshot = max(snapshots, default=0) > offset
        if has_later_snapshot and self._first_readable(reversed(remaining)) is None:
            # Damage must be found now, while the later snapshots can still supply an estimate.
            while remaining:
                self._drop(remaining.pop(), "it is damaged or missing")
        fallback = None
        if not remaining:
            fallback = self._base_without_snapshot(first_offset, snapshots, current)
            fallback = _without_outdated(fallback, current, compacted_below)
            if is_tiered and not fallback.is_exact:
                fallback = _with_aborted_transactions(fallback, segments)
            if is_tiered and fallback.entries:
                # Without any snapshot, recovery, uploads and new replicas would know no offloaded batch.
                self.snapshots.insert(first_offset, encode(fallback.entries))
        self.snapshots.remove_above(offset)
        return fallback

    def _load(
        self,
        producers: ProducerState,
        segments: list[Segment],
        fallback: Base | None,
        at_high_watermark: Callable[[ProducerState, Segment, int], None] | None = None,
    ) -> None:
        """Load the state at the log end from the newest usable snapshot, or else from `fallback`.

        Batches below the log start are replayed while they exist, so their producers keep their sequences.
        """
        first_offset = segments[0].base_offset
        snapshots = self._usable_snapshots(first_offset)
        newest = next(snapshots, None) or fallback or self._base_without_snapshot(first_offset, [])
        base = newest
        # The limit keeps a log that has lost its high watermark from replaying all of its segments.
        for _ in range(SNAPSHOTS_KEPT - 1):
            if base.offset == first_offset or not _may_hide_unsettled(base, producers.committed_end):
                break
            base = next(snapshots, None) or self._base_without_snapshot(first_offset, [base.offset])
        producers.load(base.entries, base.offset)
        if base.offset < newest.offset:
            _replay_unsettled_markers(producers, segments, base, newest)
        _replay(producers, segments, producers.map_end_offset, segments[-1].next_offset, at_high_watermark)

    def _usable_snapshots(self, first_offset: int) -> Iterator[Base]:
        """Yield the snapshots, newest first, and remove the unusable ones on the way.

        A snapshot below the first segment misses deleted batches, so it would cause valid sequences to be rejected.
        """
        for offset in self.snapshots.offsets[::-1]:
            try:
                if offset < first_offset:
                    raise CorruptSnapshot(f"the log starts at {first_offset}")
                entries = decode(self.snapshots.read(offset))
            except (FileNotFoundError, CorruptSnapshot) as error:
                self._drop(offset, str(error))
            else:
                yield Base(offset, entries)

    def _drop(self, offset: int, reason: str) -> None:
        logger.warning("%s/%d: dropping the producer snapshot: %s", self.snapshots.directory, offset, reason)
        self.snapshots.remove(offset)


def entries_below(entries: Iterable[ProducerEntry], offset: int) -> list[ProducerEntry]:
    """Return what the `entries` of a later state show of the batches below `offset`.

    The result lacks the transactions that have ended since, and the producers that have written five batches since.
    """
    earlier_entries = []
    for entry in entries:
        batches = tuple(batch for batch in entry.batches if batch.last_offset < offset)
        if not batches:
            continue
        txn_first_offset = entry.txn_first_offset if entry.txn_first_offset < offset else NO_OFFSET
        earlier_entries.append(
            ProducerEntry(
                entry.producer_id,
                entry.epoch,
                batches,
                entry.last_timestamp,
                entry.coordinator_epoch,
                txn_first_offset,
            )
        )
    return earlier_entries


def _without_outdated(estimate: Base, current: ProducerState, compacted_below: int) -> Base:
    """Omit the producers that may have a later batch in an offloaded gap, or one that compaction has removed.

    A replay cannot update their entries, which would reject valid sequences or keep a finished transaction open.
    """
    offloaded_gaps = [gap for gap in current.replay_gaps if gap.first_offset < estimate.offset]
    complete_from = max((gap.end_offset for gap in offloaded_gaps), default=0)
    uncompacted_ids = {
        entry.producer_id
        for entry in current
        if not any(estimate.offset <= batch.last_offset < compacted_below for batch in entry.batches)
    }
    entries = [
        entry
        for entry in estimate.entries
        if entry.producer_id in uncompacted_ids and entry.last_offset >= complete_from
    ]
    return estimate._replace(entries=entries)


def _with_aborted_transactions(estimate: Base, segments: list[Segment]) -> Base:
    """Add the transactions that were open at the estimate's offset and have been aborted since.

    Recovery replaces index entries with those of its replay, which would otherwise not cover the offloaded records.
    """
    entries = {entry.producer_id: entry for entry in estimate.entries}
    for aborted in _aborted_across(segments, estimate.offset):
        entry = entries.get(aborted.producer_id) or ProducerEntry(aborted.producer_id)
        entries[entry.producer_id] = ProducerEntry(
            entry.producer_id,
            entry.epoch,
            entry.batches,
            entry.last_timestamp,
            entry.coordinator_epoch,
            aborted.first_offset,
        )
    return estimate._replace(entries=list(entries.values()))


def _aborted_across(segments: list[Segment], offset: int) -> Iterator[AbortedTransaction]:
    """Yield the indexed aborts whose transactions were open at `offset`. Raises DiskError."""
    for segment in segments:
        if segment.transactions is None:
            continue
        try:
            aborted, is_complete = segment.transactions.overlapping(offset, offset)
        except DamagedIndex as error:
            logger.warning("%s: estimating the producers without its aborts: %s", segment.path, error)
            continue
        yield from aborted
        if is_complete:
            return


def forget_compacted_transactions(
    producers: ProducerState, segments: list[Segment], removed_below: int
) -> None:
    """Forget the transactions that a replay from an old snapshot has left open, because their markers were compacted.

    Compaction removes a marker only after all batches of its transaction, and removes no batch of an open transaction.
    Markers may be missing below `removed_below`. Raises DiskError.
    """
    for entry in producers.open_transactions():
        is_in_range = segments[0].base_offset <= entry.txn_first_offset <= entry.last_offset < removed_below
        if is_in_range and _is_batch_removed(segments, entry.last_offset):
            producers.forget_transaction(entry)


def _is_batch_removed(segments: list[Segment], offset: int) -> bool:
    """Return whether no batch contains `offset`. Damage proves no removal."""
    segment = segments_between(segments, offset, offset + 1)[0]
    if segment.damage:
        return False
    try:
        position = segment.position_of(offset)
        return position == segment.size or segment.header_at(position).base_offset > offset
    except CorruptBatch as error:
        logger.warning("cannot find the last batch of an open transaction: %s", error)
        return False


def _forget_ended_transactions(producers: ProducerState, previous: ProducerState, offset: int) -> None:
    """Forget the transactions below `offset` that have ended in `previous`, because compaction removed their markers."""
    open_ids = {entry.producer_id for entry in previous.open_transactions()}
    for entry in producers.open_transactions():
        if entry.last_offset < offset and entry.producer_id not in open_ids:
            producers.forget_transaction(entry)


def _may_hide_unsettled(base: Base, high_watermark: int) -> bool:
    """Return whether a snapshot may show a transaction as finished although consumers must still wait for its marker."""
    return base.offset > high_watermark and any(entry.coordinator_epoch >= 0 for entry in base.entries)


def _replay_unsettled_markers(
    producers: ProducerState, segments: list[Segment], base: Base, newest: Base
) -> None:
    """Advance `producers` from `base` to the `newest` snapshot.

    The replay supplies only the transactions that wait for the high watermark. All else comes from the snapshot, because
    compaction may have removed batches and markers since it was taken.

    If the range is damaged, the state stays at `base`. The caller's replay then records the gaps, and holds back the
    transactions whose markers may be in them.
    """
    _replay(producers, segments, base.offset, newest.offset)
    if producers.replay_gaps:
        producers.load(base.entries, base.offset)
    else:
        producers.load_keeping_ended(newest.entries, newest.offset)


def segments_between(segments: list[Segment], start_offset: int, end_offset: int) -> list[Segment]:
    """Return the segments that overlap `[start_offset, end_offset)`."""
    if start_offset >= end_offset:
        return []
    first_index = max(0, bisect_right(segments, start_offset, key=lambda segment: segment.base_offset) - 1)
    return [segment for segment in segments[first_index:] if segment.base_offset < end_offset]


def _replay(
    producers: ProducerState,
    segments: list[Segment],
    start_offset: int,
    end_offset: int,
    at_high_watermark: Callable[[ProducerState, Segment, int], None] | None = None,
    *,
    is_concurrent: bool = False,
) -> None:
    for segment in segments_between(segments, start_offset, end_offset):
        if is_concurrent:
            headers = sharing_gil(segment.intact_headers())  # only the event loop may use the index
        else:
            segment.was_replayed = True
            headers = _headers_from(segment, start_offset)
        replay_segment(producers, segment, headers, start_offset, end_offset, at_high_watermark)
    producers.map_end_offset = end_offset


def _headers_from(segment: Segment, offset: int) -> Iterator[tuple[int, BatchHeader]]:
    """Yield the headers from `offset` on. The lookup is lazy, so that the replay handles its CorruptBatch too."""
    yield from segment.intact_headers(segment.position_of(offset))
