"""Verifies the segments of an open log: their batches, and their indexes against those batches.

A disk can damage data long after it was written. Finding that damage means reading whole files while the log stays in
use, so `check_segment` works in three phases:

1. The event loop captures the segment's size and indexes in a `SegmentCheck`.
2. A thread reads the file in steps, verifies each batch, and works out what the indexes should contain.
3. The event loop applies the result, unless the segment was truncated, repaired or removed meanwhile.

A wrong index is rebuilt at once. Damaged batches are recorded in `Segment.damage` and reported to `Log.watcher`, because
their repair needs another copy.

A segment can have a million small batches. The record scanner verifies them and passes over the routine ones, so that
Python sees about one batch per index interval. From the first batch that the scanner cannot confirm, `scan_segment` reads
the rest.

A transaction can begin in one segment and end in a later one with its marker. Segments are therefore checked in order, and
`SeenTransactions` carries the open transactions from one to the next. See docs/design/log.md#damage-on-the-volume.
"""

import asyncio
import time
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.log.integrity.damage import DamagedRange, Expected, find_epoch_fault, scan_segment
from strandline_broker.log.segments.indexes import NO_TIMESTAMP, IndexEntry, OffsetIndex, TimeIndex
from strandline_broker.log.state.epochs import LeaderEpochs
from strandline_broker.log.state.transactions import AbortedTransaction
from strandline_broker.seams.threads import sharing_gil
from strandline_protocol.batch import (
    TRANSACTIONAL_FLAG,
    BatchHeader,
    iter_records,
    read_end_txn_marker,
    read_header,
)
from strandline_protocol.errors import DecodeError, KafkaError
from strandline_protocol.scanner import VerifyScanner

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Mapping
    from concurrent.futures import Executor

    from strandline_broker.log.log import Log
    from strandline_broker.log.segments.segment import Segment
    from strandline_protocol.file_range import ReadableFile

STEP_BYTES: Final = 4 << 20
"""One job of a thread reads this much, so that a verification can be paced and cancelled."""
_CHUNK_BYTES: Final = 1 << 20
"""The size of one read."""
_ROUTINE_BYTES: Final = 8 << 10
"""The most that the scanner passes over in one call, during which it holds the GIL."""
_CALLS_PER_GIL_RELEASE: Final = 4
"""A call of the scanner passes over dozens of batches, so `sharing_gil` would release the GIL too rarely."""
MAX_RANGES: Final = 64
"""Damaged ranges that are recorded for one segment. The last one extends over all further damage."""
_MAX_MARKERS: Final = 100_000
"""Limits the size of `SeenTransactions.markers`."""
_NO_ENTRY: Final = (-1, -1)
"""Stands for the next entry of an index whose entries have all been matched. It matches no batch."""


@dataclass(slots=True)
class SeenTransactions:
    """The transactions of the segments that were verified so far, by producer id."""

    first_offsets: dict[int, int] = field(default_factory=dict)
    """The first batch with records of each open transaction, oldest first."""
    markers: dict[int, int] = field(default_factory=dict)
    """The offset of each producer's last marker."""
    is_complete: bool = False
    """Whether all earlier batches on the volume were read. Only then can a transaction index be rebuilt."""


async def verify_segment(
    log: Log, segment: Segment, executor: Executor, file: ReadableFile | None = None
) -> bool:
    """Verify a segment and the index entries of its aborted transactions. Return whether it is intact. Raises OSError.

    The result is also False if the log has changed meanwhile. The batches are read through `file`, if it is given.
    """
    start_offset, end_offset = segment.base_offset, segment.next_offset
    files = {segment: file} if file is not None else None
    is_intact = await verify_range(log, start_offset, end_offset, executor, files)
    if not is_intact and not segment.damage and log.segment_of(start_offset) > 0:
        # The batches are not damaged, so the transaction index may be wrong. Its rebuild needs a pass from the start.
        is_intact = await verify_range(log, 0, end_offset, executor, files)
    return is_intact and segment in log.segments


async def verify_range(
    log: Log,
    start_offset: int,
    end_offset: int,
    executor: Executor,
    files: Mapping[Segment, ReadableFile] | None = None,
) -> bool:
    """Like `verify_segment`, for all segments that overlap `[start_offset, end_offset)`."""
    try:
        aborted = await log.when_cached(partial(log.aborted_transactions, start_offset, end_offset))
        markers = [entry.last_offset for entry in aborted]
    except KafkaError:
        # A transaction index cannot be decoded, so the markers may be anywhere up to the end of the log.
        markers = [log.end_offset]
    first_index = log.segment_of(start_offset)
    seen = SeenTransactions(is_complete=first_index == 0)
    last_needed = max([end_offset - 1, *markers])
    for segment in log.segments[first_index:]:
        # The abort entry of a transaction is in the segment of its marker.
        has_open_transaction = min(seen.first_offsets.values(), default=end_offset) < end_offset
        if segment.base_offset > last_needed and not has_open_transaction:
            break
        file = files.get(segment) if files else None
        is_intact = await check_segment(log, segment, executor, seen, file=file)
        if not is_intact:
            return False
    return True


async def check_segment(
    log: Log,
    segment: Segment,
    executor: Executor,
    seen: SeenTransactions,
    pace: Callable[[int], Awaitable[None]] | None = None,
    *,
    file: ReadableFile | None = None,
) -> bool:
    """Verify one segment, and return whether it is intact and unchanged. `pace` is called with the bytes read.

    `seen` describes the preceding segments, if any were verified, and is updated. Raises OSError.
    """
    if log.failed or segment not in log.segments:
        return False
    # A truncation or reopening raises `sync_round`, and a repair raises `patch_count`. Either one outdates the check.
    version = (log.sync_round, segment.patch_count)

    def is_unchanged() -> bool:
        return not log.failed and segment in log.segments and version == (log.sync_round, segment.patch_count)

    def begin() -> SegmentCheck | None:
        if not is_unchanged():
            return None
        segment.require_cached(0, 0)
        return SegmentCheck(log, segment, seen, file or segment.file)

    if segment.transactions is not None:
        segment.transactions.reopen()
    check = await log.files.cold_reads.run(begin)
    if check is None:
        return False
    try:
        while check.position < check.size and is_unchanged():
            before = check.position
            await asyncio.get_running_loop().run_in_executor(executor, check.read_step)
            if pace is not None:
                await pace(check.position - before)
    except OSError:
        if is_unchanged():
            raise
    if not is_unchanged():
        return False
    check.finish()
    return _apply_check(log, segment, check, seen)


def _apply_check(log: Log, segment: Segment, check: SegmentCheck, seen: SeenTransactions) -> bool:
    """Record the damage that a finished check has found, or repair the indexes. Return whether the segment is intact."""
    was_damaged = bool(segment.damage)
    segment.damage = tuple(check.damage)
    if check.damage:
        # The transactions in the damaged batches are unknown.
        seen.first_offsets.clear()
        seen.markers.clear()
        # Damage below the log start affects only deleted records, so the segment still counts as intact.
        damage_end = check.damage[-1].end_offset
        if damage_end > log.start_offset:
            seen.is_complete = False
        log.watcher.damage_changed(log)
        return damage_end <= log.start_offset
    if was_damaged:
        log.watcher.damage_changed(log)
    if check.last_gap_end > max(log.compaction.offsets.compacted_below, log.start_offset):
        # Followers reject a gap until the leader's history explains it.
        log.changes.add(partial(log.compaction.cover_untracked_cleaning, check.last_gap_end), background=True)
    return _repair_indexes(log, segment, check, may_rebuild_aborted=seen.is_complete)


def _repair_indexes(log: Log, segment: Segment, check: SegmentCheck, *, may_rebuild_aborted: bool) -> bool:
    """Rebuild the indexes that are wrong, and return whether all are correct now."""
    if not check.has_valid_indexes:
        # The entries that the check collected are complete only if nothing was appended during the check.
        if segment.size == check.size:
            is_sealed = segment is not log.active
            times = [*check.time_entries, check.largest] if is_sealed else check.time_entries
            segment.replace_indexes(check.offset_entries, times, check.largest)
        else:
            segment.rebuild_indexes()
        log.sync_indexes(segment)
        log.watcher.repaired(log, f"the offset index and time index of segment {segment.base_offset}")
    if check.aborted != check.indexed_aborted:
        if not may_rebuild_aborted:
            return False
        segment.index_for_transactions().replace_first(len(check.indexed_aborted), check.aborted)
        log.flush_transactions()
        log.watcher.repaired(log, f"the transaction index of segment {segment.base_offset}")
    return True


class SegmentCheck:
    """One pass over a segment. Create it on the event loop, run `read_step` in a thread, and then call `finish`."""

    def __init__(self, log: Log, segment: Segment, seen: SeenTransactions, file: ReadableFile) -> None:
        """Capture the segment and its indexes. Raises OSError."""
        self.size, self.position = segment.size, 0
        self._file = file
        self._base_offset = self._next_offset = segment.base_offset
        self._end_offset, self._log_start = segment.next_offset, log.start_offset
        self._is_sealed = segment is not log.active
        self._interval_bytes = log.config.index_interval_bytes
        self._seen = seen
        self._may_end_early = log.may_end_early(segment)
        self._gaps_below = gaps_below = log.gaps_below
        self._epochs = LeaderEpochs(log.epochs.entries)
        self._expected = Expected(
            segment.next_offset,
            lambda _, header: header.base_offset <= gaps_below,
            _epoch_finder(self._epochs),
        )
        # The general scan of the rest of the file, once the scanner has met a batch that it cannot confirm.
        self._rest: Iterator[tuple[int, BatchHeader] | DamagedRange] | None = None
        # Both indexes are read in step with the batches. `_offset_entry` is (relative offset, position) and `_time_entry`
        # is (timestamp, relative offset) of the next entry that has not met its batch yet.
        self._offsets = OffsetIndex.entry_format.iter_unpack(segment.offset_index.to_bytes())
        self._times = TimeIndex.entry_format.iter_unpack(segment.time_index.to_bytes())
        self._offset_entry, self._time_entry = next(self._offsets, _NO_ENTRY), next(self._times, _NO_ENTRY)
        self._indexed_timestamp = NO_TIMESTAMP
        self._indexed_position = 0
        index = segment.transactions
        self.indexed_aborted = index.unchecked_entries() if index is not None else []
        self._aborted_by_marker = {entry.last_offset: entry for entry in self.indexed_aborted}
        # The results. The entries are those of rebuilt indexes, with offsets relative to the base offset.
        self.damage: list[DamagedRange] = []
        self.last_gap_end = 0
        """The base offset of the last batch that follows a gap, or 0 if there is no gap."""
        self.has_valid_indexes = True
        self.offset_entries: list[IndexEntry] = []
        self.time_entries: list[IndexEntry] = []
        self.largest: IndexEntry = (NO_TIMESTAMP, 0)
        """The largest timestamp so far, and the relative last offset of the first batch that has it."""
        self.aborted: list[AbortedTransaction] = []

    def read_step(self) -> None:
        """Verify the next `STEP_BYTES`. Blocks. Raises OSError."""
        limit = min(self.position + STEP_BYTES, self.size)
        while self._rest is None and self.position < limit:
            self._read_chunk()
        if self._rest is None:
            return
        for item in self._rest:
            if isinstance(item, DamagedRange):
                self._note_damage(item)
                continue
            position, header = item
            self._note_batch(position, header)
            if position >= limit:
                self.position = position
                return
        self.position = self.size

    def _read_chunk(self) -> None:
        """Verify a chunk up to the first batch that the scanner cannot confirm. If that is the first one, set `_rest`."""
        chunk = bytes(self._file.pread(min(_CHUNK_BYTES, self.size - self.position), self.position))
        seen = self._seen
        scanner = VerifyScanner(
            chunk, self._end_offset, self._gaps_below, seen.first_offsets, seen.markers, _MAX_MARKERS
        )
        for header in self._batches_beyond_routine(scanner, chunk):
            if find_epoch_fault(header, self._expected.epoch_of) is not None:
                break
            self._note_batch(self.position + scanner.position, header)
            scanner.position += header.size
            if header.next_offset > scanner.epoch_end_offset:
                scanner.epoch = self._epochs.epoch_of(header.last_offset)
                _, scanner.epoch_end_offset = self._epochs.end_offset(scanner.epoch, self._end_offset)
        self.position += scanner.position
        if scanner.position == 0:
            self._rest = sharing_gil(
                scan_segment(self._file, self.position, self.size, self._next_offset, self._expected)
            )

    def _batches_beyond_routine(self, scanner: VerifyScanner, chunk: bytes) -> Iterator[BatchHeader]:
        """Yield each intact batch at which the scanner stops. The caller must move the scanner past that batch."""
        calls = 0
        while self._pass_routine(scanner):
            yield read_header(chunk, scanner.position)
            calls += 1
            if calls % _CALLS_PER_GIL_RELEASE == 0:
                time.sleep(0)

    def _pass_routine(self, scanner: VerifyScanner) -> bool:
        """Let the scanner continue up to the next batch that concerns an index. Return whether that batch is intact."""
        stop_position = min(
            self._indexed_position + self._interval_bytes + 1,
            self.position + scanner.position + _ROUTINE_BYTES,
        )
        if self._offset_entry is not _NO_ENTRY:
            stop_position = min(stop_position, self._offset_entry[1])
        stop_offset = self._end_offset
        if self._time_entry is not _NO_ENTRY:
            stop_offset = self._base_offset + self._time_entry[1]
        scanner.next_offset, scanner.last_gap_end = self._next_offset, self.last_gap_end
        scanner.largest_timestamp = self.largest[0]
        is_intact = scanner.pass_routine(stop_position - self.position, stop_offset)
        self._next_offset, self.last_gap_end = scanner.next_offset, scanner.last_gap_end
        if scanner.largest_timestamp > self.largest[0]:
            self.largest = (scanner.largest_timestamp, scanner.largest_timestamp_offset - self._base_offset)
        return is_intact

    def _note_batch(self, position: int, header: BatchHeader) -> None:
        """Check an intact batch against the indexes, and add the entries that it should have."""
        if header.base_offset > self._next_offset:
            self.last_gap_end = header.base_offset
        relative = header.base_offset + header.last_offset_delta - self._base_offset
        self._next_offset = self._base_offset + relative + 1
        if header.max_timestamp > self.largest[0]:
            self.largest = (header.max_timestamp, relative)
        if position == self._offset_entry[1]:
            self.has_valid_indexes &= relative == self._offset_entry[0]
            self._offset_entry = next(self._offsets, _NO_ENTRY)
        if relative == self._time_entry[1]:
            self._indexed_timestamp = self._time_entry[0]
            self.has_valid_indexes &= self._time_entry == self.largest
            self._time_entry = next(self._times, _NO_ENTRY)
        if position - self._indexed_position > self._interval_bytes:
            self._indexed_position = position
            self.offset_entries.append((relative, position))
            self.time_entries.append(self.largest)
        if header.attributes & TRANSACTIONAL_FLAG:
            self._note_transactional(position, header)

    def finish(self) -> None:
        """Check what only the end of the segment shows."""
        if self._is_sealed and self._next_offset < self._end_offset and not self._may_end_early:
            missing = DamagedRange(
                self.size, self.size, self._next_offset, self._end_offset, "the file ends early"
            )
            self._note_damage(missing)
        # Entries are matched in order, so an entry that matched no batch is still waiting at the end of the segment.
        self.has_valid_indexes &= self._offset_entry is _NO_ENTRY and self._time_entry is _NO_ENTRY
        if self._is_sealed:
            self.has_valid_indexes &= self._indexed_timestamp == self.largest[0]

    def _note_damage(self, damaged: DamagedRange) -> None:
        self._next_offset = damaged.end_offset
        if len(self.damage) == MAX_RANGES:
            # There is no room for another range, so extend the last one over it.
            damaged = self.damage.pop()._replace(end=damaged.end, end_offset=damaged.end_offset)
        self.damage.append(damaged)

    def _note_transactional(self, position: int, header: BatchHeader) -> None:
        """Track a transactional batch. For an abort marker, add the entry that the index should have to `aborted`."""
        seen, producer_id, offset = self._seen, header.producer_id, header.base_offset
        if not header.is_control:
            if header.record_count:
                seen.first_offsets.setdefault(producer_id, offset)
            return
        first_offset = seen.first_offsets.pop(producer_id, offset)
        previous_marker = seen.markers.pop(producer_id, -1)
        if len(seen.markers) >= _MAX_MARKERS:
            seen.markers.clear()  # only makes the check of first offsets less strict
        seen.markers[producer_id] = offset
        batch = self._file.pread(header.size, position)
        if _is_commit(batch):
            return
        stable_offset = next(iter(seen.first_offsets.values()), offset + 1)
        entry = self._aborted_by_marker.get(offset)
        # The transaction may have begun in records that were deleted, compacted or not read, so the limits are loose.
        if (
            entry is not None
            and entry.producer_id == producer_id
            and previous_marker < entry.first_offset <= max(first_offset, self._log_start)
            and entry.last_stable_offset <= max(stable_offset, self._log_start)
        ):
            self.aborted.append(entry)
            return
        # The entry is wrong or missing. A marker without records needs none, and a deleted marker gets no new one.
        has_records = first_offset < offset
        if has_records and (entry is not None or offset >= self._log_start):
            self.aborted.append(AbortedTransaction(producer_id, first_offset, offset, stable_offset))


def _is_commit(batch: bytes) -> bool:
    """Return whether a control batch is a commit marker. A batch without a readable marker is not."""
    try:
        record = next(iter_records(batch), None)
        marker = read_end_txn_marker(record) if record is not None else None
    except DecodeError:
        return False
    if marker is None:
        return False
    committed, _ = marker
    return committed


def _epoch_finder(epochs: LeaderEpochs) -> Callable[[int], int]:
    """Return `epochs.epoch_of` with a cache, because batches come in order."""
    # The offsets `[cached_from, cached_end)` are known to belong to `epoch`.
    cached_from = cached_end = epoch = -1

    def epoch_of(offset: int) -> int:
        nonlocal cached_from, cached_end, epoch
        if not cached_from <= offset < cached_end:
            cached_from, epoch = offset, epochs.epoch_of(offset)
            _, cached_end = epochs.end_offset(epoch, log_end_offset=1 << 63)
        return epoch

    return epoch_of
