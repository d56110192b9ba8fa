"""Does the slow part of compacting a log: reading its segments and copying the retained records to new ones.

`cleaner.py` chooses a log, describes the work in a `Job`, and calls a `Worker` in two phases:

1. `build` reads the *dirty* part of the log, which no earlier cleaning has covered. It fills the *offset map*, which has
   the latest offset of each key.
2. `write` is called for each `Group` of consecutive segments. It copies them into one new segment, the *replacement*, and
   omits every record for whose key the map has a later offset.

`InlineWorker` does the work in the calling thread. A broker uses a child process instead (`ChildWorker`), because CPU-bound
Python code in a thread would make every request on the event loop wait for the GIL.

The input is sealed segments, which never change, and the output is `.cleaned` files, which have no readers. The worker
therefore need not know whether the log still exists.

A tombstone must stay long enough for consumers to see it. The first cleaning gives its batch a *delete horizon*, which lies
`delete.retention.ms` in the future. After that time the tombstone has *expired*, and a cleaning may remove it.

Records of aborted transactions are removed, and those of committed transactions are compacted normally. A marker is
retained while any batch of its transaction remains, and then for `delete.retention.ms` like a tombstone, because a consumer
may have read the records but not yet the marker. Tombstones and markers from `Job.removable_below` on are also retained,
because a replica may still need them. A job can give markers a shorter retention (`marker_retention.py`).

A log can have millions of batches with one record each. The record scanner therefore handles the *routine* batches of each
chunk, and stops at every other one, which this module then handles. The output is the same as without the scanner.

An entry of the offset map needs up to `ENTRY_BYTES` of memory: 80 bytes for the key or its digest, 32 for the offset, and
90 for its share of the hash table during a resize. When the map is full, the cleaning stops at that offset and the next one
continues from there, as in Kafka. The worker also holds one chunk of input (or one batch, if that is larger) and its
decompressed records.

The child process runs this module at the lowest priority. It is stopped after a large or failed cleaning, which frees its
memory, and may be reused after a small one (`cleaner_process.py`). It exchanges one JSON object per line over standard
input and output. The requests are `{"build": job}` and then `{"write": sources}` for each group. A response is
`{"result": ...}` or `{"error": kind, ...}`, and includes the CPU seconds used since the previous response. The child exits
when its input is closed or its parent dies.

Source: Kafka `Cleaner` (LogCleaner.scala), `SkimpyOffsetMap`, `Throttler`.
"""

import errno
import json
import logging
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Protocol, TextIO

from strandline_broker.log.compaction.cleaner_process import SpareProcess, start_process, stop_process
from strandline_broker.log.compaction.cleaner_records import (
    empty_batch,
    index_keys,
    rewrite_batch,
    select_records,
)
from strandline_broker.log.compaction.marker_retention import MarkerRun, add_marker, marker_expiry_ms
from strandline_broker.log.config import LONG_MAX, LogConfig
from strandline_broker.log.disk.files import FileCache
from strandline_broker.log.names import (
    CLEANED_SUFFIX,
    LOG_SUFFIX,
    SEGMENT_SUFFIXES,
    TXN_INDEX_SUFFIX,
    file_name,
)
from strandline_broker.log.segments.scan import CorruptBatch, check_header
from strandline_broker.log.segments.segment import MAX_POSITION, MAX_RELATIVE_OFFSET, Segment
from strandline_broker.log.state.transactions import AbortedTransaction, decode_aborted
from strandline_broker.seams.disk import Disk, DiskError, File
from strandline_broker.seams.local_disk import LocalDisk
from strandline_protocol.batch import HEADER_SIZE, NO_TIMESTAMP, BatchHeader, crc_ok, read_header
from strandline_protocol.compression import decompress
from strandline_protocol.copy_limits import CopyLimits
from strandline_protocol.errors import DecodeError
from strandline_protocol.scanner import BatchScanner, CopyScanner, KeyScanner

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class SourceSegment:
    """A sealed, and therefore immutable, segment that the cleaner reads."""

    path: str
    base_offset: int
    next_offset: int
    """Base offset of the next segment."""
    size: int
    start_position: int = 0
    """Where reading begins. It is above 0 to skip damaged batches that lie below the log start."""
    aborted_count: int = 0
    """The number of entries that the file of the segment's transaction index must have."""
    window: int = 0
    """The window of the segment's newest record (`log.housekeeping.fragmentation`), or 0 if records never expire."""


@dataclass(frozen=True, slots=True)
class Group:
    """Consecutive segments that are replaced by a single segment."""

    sources: tuple[SourceSegment, ...]

    @property
    def base_offset(self) -> int:
        """Base offset of the first segment, and of the replacement."""
        return self.sources[0].base_offset

    @property
    def next_offset(self) -> int:
        """Base offset of the segment after the group."""
        return self.sources[-1].next_offset


MAX_GROUP_SEGMENTS = 64
"""Maximum segments in a group. The log's later file changes wait for the renames of a whole group."""
_TIME_INDEX_ENTRY_BYTES = 12


def group_sources(sources: Sequence[SourceSegment], end_offset: int, config: LogConfig) -> list[Group]:
    """Group the segments below `end_offset` so that each group fits into one segment and its indexes.

    Index sizes are estimated from the segment sizes, so no index has to be opened. A group also ends before a later window,
    because new records would otherwise keep postponing the retention of the old ones.
    """
    max_size = min(config.segment_bytes, MAX_POSITION)
    groups: list[list[SourceSegment]] = []
    size = 0
    for source in sources:
        if source.base_offset >= end_offset:
            break
        group = groups[-1] if groups else None
        # Assume that compaction removes nothing, because the replacement must fit into one segment even then.
        if (
            group is None
            or len(group) >= MAX_GROUP_SEGMENTS
            or source.window > group[0].window
            or size + source.size > max_size
            or _index_bytes(size + source.size, config) > config.segment_index_bytes
            or source.next_offset - 1 - group[0].base_offset > MAX_RELATIVE_OFFSET
        ):
            groups.append([source])
            size = source.size
        else:
            group.append(source)
            size += source.size
    return [Group(tuple(group)) for group in groups]


def _index_bytes(size: int, config: LogConfig) -> int:
    """Return the maximum size of the larger index of a segment of `size` bytes."""
    # An index gets at most one entry per interval and per batch. The time index has the larger entries.
    return (size // max(config.index_interval_bytes, HEADER_SIZE) + 2) * _TIME_INDEX_ENTRY_BYTES


#: The most memory that one key in the offset map needs. The module's docstring has the calculation.
ENTRY_BYTES = 208
DEFAULT_DEDUPE_BUFFER_BYTES = 128 << 20
DEFAULT_IO_BUFFER_BYTES = 512 << 10


@dataclass(frozen=True, slots=True)
class Job:
    """Everything that a worker needs to clean a log, as plain values that can be sent to a child process.

    Fields without a comment are copies of the topic's settings or of `CleanerConfig`.
    """

    directory: str
    sources: tuple[SourceSegment, ...]
    """All segments that may be cleaned, including those that earlier cleanings have covered."""
    first_dirty_offset: int
    """Where the offset map begins. Below this offset, each key already occurs only once."""
    now_ms: int
    segment_bytes: int
    segment_index_bytes: int
    index_interval_bytes: int
    delete_retention_ms: int
    last_batches: dict[int, tuple[int, int]]
    """By the id of each active producer, the offset of its last record and its epoch.

    The batch with that record is retained, so that the producer's state can be rebuilt from the log. The offset is -1 if
    the producer has only a marker in this epoch.
    """
    aborted_later: tuple[AbortedTransaction, ...] = ()
    """Aborted transactions that begin in the sources but have their markers in later segments."""
    epoch_starts: Sequence[int] = ()
    """Offsets at which leader epochs begin. Their batches stay, because a new replica learns the epochs from them."""
    dedupe_buffer_bytes: int = DEFAULT_DEDUPE_BUFFER_BYTES
    io_buffer_bytes: int = DEFAULT_IO_BUFFER_BYTES
    max_bytes_per_second: int = 0
    """Combined limit for reads and writes; 0 for unlimited."""
    high_watermark: int = 0
    """The markers that decide which records of the sources are aborted lie below this offset."""
    removable_below: int = LONG_MAX
    """Expired tombstones and markers are removed only below this offset."""
    deleted_below: int = 0
    """The log start. Batches below it are dropped unread, because deletion is the remedy for a malformed batch."""
    unconfirmed_ms: int = 0
    """How far `now_ms` may be ahead of the true time. Tombstones and markers stay that much longer."""
    marker_retention_ms: int | None = None
    """The retention of markers, at most `delete_retention_ms`. None if markers are retained like tombstones.

    If it is set, each producer in `last_batches` keeps its last marker, and the results list the markers that will expire.
    """

    @property
    def delete_horizon_ms(self) -> int:
        """The delete horizon for the batches that get one in this cleaning.

        Record timestamps are stored as 64-bit differences from the horizon. It is capped so that they cannot overflow
        with a huge `delete.retention.ms`.
        """
        return min(self.now_ms + self.delete_retention_ms, LONG_MAX // 2)

    @property
    def marker_horizon_ms(self) -> int:
        """The delete horizon for the markers that get one in this cleaning."""
        if self.marker_retention_ms is None:
            return self.delete_horizon_ms
        return self.now_ms + self.marker_retention_ms

    def log_config(self) -> LogConfig:
        """Return the configuration for the new segments."""
        return LogConfig(
            segment_bytes=self.segment_bytes,
            segment_index_bytes=self.segment_index_bytes,
            index_interval_bytes=self.index_interval_bytes,
        )


@dataclass(frozen=True, slots=True)
class Mapped:
    """The result of building the offset map, which covers the records below `end_offset`."""

    end_offset: int
    bytes_read: int
    keys: int
    full: bool
    """Whether the map ran out of room before the end of the dirty part."""


@dataclass(slots=True)
class Cleaned:
    """The result of writing a replacement. If `changed` is false, the replacement was unnecessary and is discarded."""

    size: int = 0
    changed: bool = False
    bytes_read: int = 0
    records_read: int = 0
    records_kept: int = 0
    records_without_key: int = 0
    removed_below: int = 0
    """The offset after the last batch that may have lost a tombstone or marker; 0 if none did."""
    removals_deferred: int = 0
    """Batches whose expired tombstones or marker stay because of `Job.removable_below`."""
    transactional_batches_removed: int = 0
    """Data batches of transactions that were removed. The next cleaning may give as many markers a delete horizon."""
    marker_runs: list[MarkerRun] = field(default_factory=list)
    """The retained markers that wait only for their expiry or for the replicas. Empty without `Job.marker_retention_ms`."""


class Worker(Protocol):
    """Performs the blocking work of one cleaning. Only `cancel` may be called from another thread."""

    def build(self, job: Job) -> Mapped:
        """Build the offset map of the dirty part. Raises CorruptBatch, DecodeError, OSError, CleaningAborted."""
        ...

    def write(self, group: Group) -> Cleaned:
        """Write and sync the `.cleaned` replacement of a group. Raises like `build`, after removing its files."""
        ...

    def cancel(self) -> None:
        """Make the running call stop soon."""
        ...

    def close(self) -> None:
        """Free the offset map."""
        ...


class CleaningAborted(Exception):  # noqa: N818 # a cancellation, not an error
    """The log was truncated, closed or deleted during the cleaning, or the broker is stopping."""


class TransactionTracker:
    """Tells the cleaner which batches belong to aborted transactions, while it walks through a log.

    A batch does not say how its transaction ended. The tracker knows the offset range and the producer of each aborted
    transaction, and follows which of them are open at the current position. The caller must therefore pass every data
    batch to `is_aborted` and every marker to `end`, in offset order. The record scanner does that in place of these
    methods for the batches that no aborted transaction concerns, so it shares the two public fields.
    """

    __slots__ = ("_upcoming", "aborted", "with_batches")

    def __init__(self, aborted: Iterable[AbortedTransaction], start_offset: int) -> None:
        """`aborted` must include every aborted transaction that overlaps the batches from `start_offset` on."""
        overlapping = [transaction for transaction in aborted if transaction.last_offset >= start_offset]
        # Sorted in reverse, so that `pop` returns the next transaction.
        self._upcoming = sorted(overlapping, key=lambda transaction: transaction.first_offset, reverse=True)
        # The aborted transactions that have begun and whose markers are still ahead, by producer id.
        self.aborted: dict[int, AbortedTransaction] = {}
        # The producers whose current transaction has had a batch.
        self.with_batches: set[int] = set()

    @property
    def next_abort_offset(self) -> int:
        """The first offset of the next aborted transaction that has not begun yet."""
        return self._upcoming[-1].first_offset if self._upcoming else LONG_MAX

    def _advance(self, offset: int) -> None:
        """Begin the aborted transactions that start at or below `offset`."""
        while self._upcoming and self._upcoming[-1].first_offset <= offset:
            transaction = self._upcoming.pop()
            self.aborted[transaction.producer_id] = transaction

    def is_aborted(self, header: BatchHeader) -> bool:
        """Move on to a data batch, and return whether it belongs to an aborted transaction."""
        if not header.is_transactional:
            return False
        self._advance(header.last_offset)
        self.with_batches.add(header.producer_id)
        return header.producer_id in self.aborted

    def end(self, marker: BatchHeader) -> tuple[bool, AbortedTransaction | None]:
        """Move on to a marker, which ends its producer's transaction.

        Return whether the log still has batches of that transaction, and the transaction itself if it was aborted.
        """
        self._advance(marker.last_offset)
        had_batches = marker.producer_id in self.with_batches
        self.with_batches.discard(marker.producer_id)
        return had_batches, self.aborted.pop(marker.producer_id, None)


#: The size of the file cache for one replacement, which consists of a log file and its indexes.
_OPEN_FILES = 8
#: The most batches in one append. More than a system call accepts would take a much slower path.
_APPEND_BATCHES = 1000


class InlineWorker:
    """A `Worker` that runs in the calling thread. The child process of a `ChildWorker` uses it too.

    `build` must be called first, because it sets up the job, the rate limit and the transaction tracker for `write`. The
    groups must then be written in offset order.
    """

    def __init__(
        self,
        disk: Disk,
        *,
        check: Callable[[], None] | None = None,
        monotonic: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        """`check` is called for every chunk and may raise to stop the work."""
        self._disk = disk
        self._check = check
        self._monotonic = monotonic
        self._sleep = sleep
        self._cancelled = False
        # The offset map, which has the latest offset of each key. It covers the dirty records below `_mapped_end`.
        self._latest: dict[bytes, int] = {}
        self._mapped_end = 0
        # With `Job.marker_retention_ms`, the offset of each active producer's last marker in the sources.
        self._last_markers: dict[int, int] = {}

    def cancel(self) -> None:
        """Make the running call stop soon."""
        self._cancelled = True

    def close(self) -> None:
        """Free the offset map."""
        self._latest = {}
        self._last_markers = {}

    def _throttle_or_abort(self, byte_count: int) -> None:
        """Pause between two chunks: stop if the work was cancelled, and sleep if `byte_count` exceeds the rate limit.

        Raises CleaningAborted after `cancel`.
        """
        if self._check is not None:
            self._check()
        if self._cancelled:
            raise CleaningAborted
        self._throttle.account(byte_count)

    # -- the offset map --------------------------------------------------------------------------------------

    def build(self, job: Job) -> Mapped:
        """Read the dirty part and map every key to its latest offset."""
        self._job = job
        self._epoch_starts = frozenset(job.epoch_starts)
        self._throttle = Throttle(job.max_bytes_per_second, self._monotonic, self._sleep)
        self._latest = {}
        max_keys = max(1, job.dedupe_buffer_bytes // ENTRY_BYTES)
        self._mapped_end = job.first_dirty_offset
        aborted = [*job.aborted_later]
        for source in job.sources:
            aborted += self._aborted_in(source)
        self._transactions = TransactionTracker(aborted, job.first_dirty_offset)
        bytes_read = 0
        is_full = False
        for source in job.sources:
            if source.next_offset <= job.first_dirty_offset:
                continue
            for chunk, used_bytes in self._chunks(source):
                bytes_read += len(chunk)
                is_full = self._index_chunk(source, chunk, used_bytes, max_keys)
                if is_full:
                    break
            if is_full:
                break
            self._mapped_end = source.next_offset
        self._transactions = TransactionTracker(aborted, 0)  # now for `write`, which reads from the start
        self._last_markers = self._find_last_markers()
        self._limits = self._copy_limits()
        return Mapped(self._mapped_end, bytes_read, len(self._latest), is_full)

    def _find_last_markers(self) -> dict[int, int]:
        """Return the offset of each active producer's last marker, if the job must keep these markers."""
        job = self._job
        last_markers: dict[int, int] = {}
        if job.marker_retention_ms is None or not job.last_batches:
            return last_markers
        for source in job.sources:
            for chunk, _ in self._chunks(source):
                BatchScanner(chunk).find_last_markers(job.last_batches, last_markers)
        return last_markers

    def _copy_limits(self) -> CopyLimits:
        """Describe for the scanner every batch that may have to stay for another reason than its records."""
        job = self._job
        special_offsets = {*job.epoch_starts, *self._last_markers.values()}
        special_epochs = {}
        for producer_id, (last_offset, epoch) in job.last_batches.items():
            if last_offset >= 0:
                special_offsets.add(last_offset)
            elif producer_id not in self._last_markers:
                special_epochs[producer_id] = epoch
        return CopyLimits(
            self._mapped_end,
            job.deleted_below,
            job.removable_below,
            job.delete_retention_ms,
            frozenset(special_offsets),
            special_epochs,
        )

    def _aborted_in(self, source: SourceSegment) -> list[AbortedTransaction]:
        """Return the aborted transactions whose markers lie in a segment. Raises DecodeError, DiskError."""
        try:
            aborted = decode_aborted(
                self._disk.read_bytes(source.path.removesuffix(LOG_SUFFIX) + TXN_INDEX_SUFFIX)
            )
        except FileNotFoundError:
            if source.aborted_count:
                raise
            return []
        if len(aborted) < source.aborted_count:
            # Without the lost entries, aborted records would count as committed. They would then supersede committed
            # records with the same keys, and the cleaning would remove those.
            raise DecodeError(f"{source.path}: the transaction index has lost entries")
        return aborted

    def _index_chunk(self, source: SourceSegment, chunk: bytes, used_bytes: int, max_keys: int) -> bool:
        """Add the keys of a chunk to the offset map, and return whether the map is full."""
        first_dirty, transactions = self._job.first_dirty_offset, self._transactions
        scanner = KeyScanner(chunk, self._latest, transactions.aborted)
        while True:
            end_offset = scanner.index_routine(max_keys, first_dirty, transactions.next_abort_offset)
            self._mapped_end = max(self._mapped_end, end_offset)
            if scanner.position == used_bytes:
                return False
            header = read_header(chunk, scanner.position)
            end_offset = self._index_batch(source, chunk, scanner.position, header, max_keys)
            self._mapped_end = max(self._mapped_end, end_offset)
            if end_offset < header.next_offset:
                return True  # `index_keys` stopped within the batch, at a key that did not fit
            scanner.position += header.size

    def _index_batch(
        self, source: SourceSegment, chunk: bytes, start: int, header: BatchHeader, max_keys: int
    ) -> int:
        """Add the keys of a batch to the offset map, and return the offset up to which the map is now complete."""
        first_dirty = self._job.first_dirty_offset
        if header.last_offset < first_dirty:
            return header.next_offset
        if header.is_control:
            self._transactions.end(header)
        elif not self._transactions.is_aborted(header):
            data, position, end = _uncompressed_records(source, chunk, start, header)
            return index_keys(self._latest, max_keys, data, position, end, header, first_dirty)
        return header.next_offset

    # -- the replacement -------------------------------------------------------------------------------------

    def write(self, group: Group) -> Cleaned:
        """Copy the retained records of a group into a new segment, and sync it.

        If the new segment is empty, or is only a copy of a single source, it is removed again and `changed` is false.
        """
        job = self._job
        files = FileCache(self._disk, _OPEN_FILES)
        segment = Segment(
            files, job.directory, group.base_offset, job.log_config(), job.now_ms, suffix=CLEANED_SUFFIX
        )
        result = Cleaned()
        try:
            segment.create()
            rewritten = self._copy(group, segment, result)
            result.changed = rewritten or len(group.sources) > 1
            result.size = segment.size
            if result.changed and segment.size:
                for file in segment.seal():
                    file.datasync()
                # A segment does not raise an error if it cannot write an index, but keeps the entries in memory. That is
                # not enough here, because only the files of this segment reach the log.
                has_unwritten_aborts = bool(segment.transactions and segment.transactions.is_dirty)
                if segment.has_unwritten_index or has_unwritten_aborts:
                    raise DiskError(
                        errno.ENOSPC, "cannot write an index of the cleaned segment", segment.path
                    )
            else:
                result.changed = False
                segment.remove()
        except BaseException as error:
            _discard(segment, error)
            raise
        return result

    def _copy(self, group: Group, segment: Segment, result: Cleaned) -> bool:
        """Fill the new segment, and return whether any batch was changed or removed."""
        rewritten = False
        nonempty_sources = [source for source in group.sources if source.size]
        for source in nonempty_sources:
            position = source.start_position
            if position > 0:
                rewritten = True  # the batches before that position are dropped
            for chunk, used_bytes in self._chunks(source):
                position += used_bytes
                ends_group = source is nonempty_sources[-1] and position == source.size
                size_before = segment.size
                rewritten |= self._copy_chunk(
                    source, chunk, used_bytes, segment, result, ends_group=ends_group
                )
                result.bytes_read += len(chunk)
                self._throttle_or_abort(segment.size - size_before)
        return rewritten

    def _copy_chunk(
        self,
        source: SourceSegment,
        chunk: bytes,
        used_bytes: int,
        segment: Segment,
        result: Cleaned,
        *,
        ends_group: bool,
    ) -> bool:
        """Append what remains of a chunk to the new segment, and return whether any batch was changed or removed."""
        transactions = self._transactions
        scanner = CopyScanner(
            chunk, self._latest, transactions.aborted, transactions.with_batches, self._limits
        )
        output = scanner.output
        example = Cleaned()
        rewritten = False
        while scanner.position < used_bytes:
            scanner.copy_routine(used_bytes, transactions.next_abort_offset)
            _count_markers(scanner.marker_ends, example, result)
            scanner.marker_ends.clear()
            start = scanner.position
            header = read_header(chunk, start)
            batch = memoryview(chunk)[start : start + header.size]
            if scanner.needs_example:
                example = self._give_example(scanner, source, chunk, batch, header, segment)
                continue
            scanner.position += header.size
            # Two kinds of batch stay even without records. The group's last batch makes the new segment end where the next
            # one begins, and a new replica learns each leader epoch from the epoch's first batch.
            keep_if_empty = (
                ends_group and scanner.position == used_bytes
            ) or header.base_offset in self._epoch_starts
            cleaned_batch, timestamp = self._clean(
                source, chunk, batch, start, header, result, segment, keep_if_empty=keep_if_empty
            )
            if cleaned_batch is not batch:
                rewritten = True  # an unchanged batch is returned as the same object
            if cleaned_batch is not None:
                output.append(
                    (cleaned_batch, header.base_offset, header.last_offset, timestamp, len(cleaned_batch))
                )
        result.records_read += scanner.records_read
        result.records_kept += scanner.records_kept
        result.transactional_batches_removed += scanner.transactional_batches_removed
        for first in range(0, len(output), _APPEND_BATCHES):
            batches = output[first : first + _APPEND_BATCHES]
            segment.append(batches, sum([size for _, _, _, _, size in batches]))
        return rewritten or scanner.has_changes

    def _give_example(
        self,
        scanner: CopyScanner,
        source: SourceSegment,
        chunk: bytes,
        batch: memoryview,
        header: BatchHeader,
        segment: Segment,
    ) -> Cleaned:
        """Tell the scanner what happens to the marker at which it has stopped, and return the counts of that one marker.

        The marker ends no transaction that the tracker knows, so this trial changes nothing.
        """
        example = Cleaned()
        cleaned_batch, _ = self._clean_marker(
            source, chunk, batch, scanner.position, header, example, segment, keep_if_empty=False
        )
        new_horizon_ms = NO_TIMESTAMP
        if cleaned_batch is not None and cleaned_batch is not batch:
            new_horizon_ms = read_header(cleaned_batch).base_timestamp
        scanner.follow_example(cleaned_batch is None, new_horizon_ms)
        return example

    def _clean(
        self,
        source: SourceSegment,
        chunk: bytes,
        batch: memoryview,
        start: int,
        header: BatchHeader,
        result: Cleaned,
        segment: Segment,
        *,
        keep_if_empty: bool,
    ) -> tuple[memoryview | bytearray | None, int]:
        """Verify any batch, and return what replaces it, in the same way as `_clean_batch`. Raises CorruptBatch."""
        if not crc_ok(batch):
            raise CorruptBatch(source.path, -1, f"wrong checksum of the batch at offset {header.base_offset}")
        result.records_read += header.record_count
        if header.is_control:
            return self._clean_marker(
                source, chunk, batch, start, header, result, segment, keep_if_empty=keep_if_empty
            )
        cleaned_batch, timestamp = self._clean_batch(
            source, chunk, batch, start, header, result, keep_if_empty=keep_if_empty
        )
        if cleaned_batch is None and header.is_transactional:
            result.transactional_batches_removed += 1
        return cleaned_batch, timestamp

    def _clean_batch(
        self,
        source: SourceSegment,
        chunk: bytes,
        batch: memoryview,
        start: int,
        header: BatchHeader,
        result: Cleaned,
        *,
        keep_if_empty: bool,
    ) -> tuple[memoryview | bytearray | None, int]:
        """Return what replaces a data batch in the new segment, and its largest timestamp. Update the counts in `result`.

        The replacement is `batch` itself if nothing changes, a new batch if something does, or None if the batch is
        removed. `batch` is a view of `chunk` that begins at `start`.

        A batch that loses all its records stays as an empty batch if the caller sets `keep_if_empty`, or if it is the
        last batch of an active producer.
        """
        # The tracker must see every batch, so ask it before any early return.
        is_aborted = self._transactions.is_aborted(header)
        if header.base_offset >= self._mapped_end:
            # The offset map does not reach this batch, so a later cleaning will handle it.
            result.records_kept += header.record_count
            return batch, header.max_timestamp
        keep_if_empty = keep_if_empty or self._is_last_of_producer(header)
        if header.record_count == 0:
            return (batch if keep_if_empty else None), header.max_timestamp
        if is_aborted or header.next_offset <= self._job.deleted_below:
            return (empty_batch(header) if keep_if_empty else None), header.max_timestamp
        data, position, end = _uncompressed_records(source, chunk, start, header)
        job = self._job
        selection = select_records(
            self._latest,
            self._mapped_end,
            data,
            position,
            end,
            header,
            drop_tombstones=self._claim_removal(header, result),
        )
        if selection.tombstones and self._is_expired(header):
            # Expired tombstones are left only if `removable_below` has protected them.
            result.removals_deferred += 1
        result.records_kept += selection.kept
        result.records_without_key += selection.keyless
        if selection.kept == 0:
            return (empty_batch(header) if keep_if_empty else None), header.max_timestamp
        needs_horizon = selection.tombstones and not header.has_delete_horizon
        new_horizon = job.delete_horizon_ms if needs_horizon else None
        if selection.kept == header.record_count and new_horizon is None:
            return batch, header.max_timestamp
        return rewrite_batch(selection, header, new_horizon)

    def _clean_marker(
        self,
        source: SourceSegment,
        chunk: bytes,
        batch: memoryview,
        start: int,
        header: BatchHeader,
        result: Cleaned,
        segment: Segment,
        *,
        keep_if_empty: bool,
    ) -> tuple[memoryview | bytearray | None, int]:
        """Return what replaces a control batch, in the same way as `_clean_batch`.

        A marker goes through three stages, in separate cleanings:

        1. While batches of its transaction remain, it is copied. An abort is also added to the index of `segment`.
        2. When none remains, it gets a delete horizon.
        3. When it has expired, it is removed.

        The scanner repeats the decisions of stages 2 and 3 for other markers. If a decision comes to depend on another
        fact, add that fact to `CopyScanner._marker_facts` or to `_copy_limits`.
        """
        had_batches, aborted = self._transactions.end(header)
        is_still_needed = had_batches or not header.is_transactional or header.base_offset >= self._mapped_end
        if is_still_needed:
            if aborted is not None:
                segment.index_for_transactions().add((aborted,))
            result.records_kept += header.record_count
            return batch, header.max_timestamp

        if self._is_last_marker(header):
            # A replica that copies this log learns the producer's epoch and its coordinator's epoch from this marker.
            result.records_kept += header.record_count
            return batch, header.max_timestamp

        if not header.record_count:
            # An earlier cleaning has removed the marker and left this empty batch.
            keep_if_empty = keep_if_empty or self._is_last_of_producer(header)
            return (batch if keep_if_empty else None), header.max_timestamp

        expiry_ms = self._expiry_ms(header)
        if expiry_ms is None:
            # No batch of the transaction remains, so the retention of its marker starts now.
            horizon_ms = self._job.marker_horizon_ms
            data, position, end = _uncompressed_records(source, chunk, start, header)
            # With an empty map that ends at offset 0, the selection retains every record.
            everything = select_records({}, 0, data, position, end, header, drop_tombstones=False)
            result.records_kept += header.record_count
            self._list_marker(header, horizon_ms, result)
            return rewrite_batch(everything, header, horizon_ms)

        is_removed = self._claim_removal(header, result)
        if is_removed:
            keep_if_empty = keep_if_empty or self._is_last_of_producer(header)
            return (empty_batch(header) if keep_if_empty else None), header.max_timestamp

        if self._is_expired(header):
            result.removals_deferred += 1
        result.records_kept += header.record_count
        self._list_marker(header, expiry_ms, result)
        return batch, header.max_timestamp

    def _is_last_marker(self, header: BatchHeader) -> bool:
        """Return whether a marker stays for as long as its producer is active."""
        return self._last_markers.get(header.producer_id) == header.base_offset

    def _list_marker(self, header: BatchHeader, expiry_ms: int, result: Cleaned) -> None:
        """Note in `result` that a later cleaning can remove a marker, if the job asks for that."""
        if self._job.marker_retention_ms is not None:
            add_marker(result.marker_runs, header.next_offset, expiry_ms)

    def _expiry_ms(self, header: BatchHeader) -> int | None:
        """Return when the tombstones or the marker of a batch expire, or None if the batch needs a delete horizon."""
        job = self._job
        if not header.has_delete_horizon:
            return None
        if job.marker_retention_ms is None or not header.is_control:
            return header.base_timestamp
        return marker_expiry_ms(header, job.now_ms, job.marker_retention_ms, job.delete_retention_ms)

    def _is_expired(self, header: BatchHeader) -> bool:
        """Return whether the tombstones or the marker of a batch have expired."""
        expiry_ms = self._expiry_ms(header)
        return expiry_ms is not None and expiry_ms <= self._job.now_ms - self._job.unconfirmed_ms

    def _claim_removal(self, header: BatchHeader, result: Cleaned) -> bool:
        """Return whether the tombstones or the marker of a batch may be removed.

        They must have expired, and lie below `Job.removable_below`. If so, this also raises `result.removed_below`, from
        which the log learns that a replica may have missed them.
        """
        if not self._is_expired(header) or header.next_offset > self._job.removable_below:
            return False
        result.removed_below = header.next_offset
        return True

    def _is_last_of_producer(self, header: BatchHeader) -> bool:
        """Whether an active producer's last sequence, or its epoch, would be lost with this batch."""
        if header.producer_id < 0:
            return False
        last_batch = self._job.last_batches.get(header.producer_id)
        if last_batch is None:
            return False
        last_offset, epoch = last_batch
        if last_offset < 0:
            # The producer has no data batch in this epoch, so only a marker records the epoch. If its last marker is
            # kept whole, no other one is needed.
            has_last_marker = header.producer_id in self._last_markers
            return header.is_control and epoch == header.producer_epoch and not has_last_marker
        return last_offset == header.last_offset

    # -- reading ---------------------------------------------------------------------------------------------

    def _chunks(self, source: SourceSegment) -> Iterator[tuple[bytes, int]]:
        """Yield chunks of about one I/O buffer, each with the size of the whole batches with which it begins."""
        if not source.size:
            return
        file = self._disk.open(source.path)
        position = source.start_position
        while position < source.size:
            wanted = min(self._job.io_buffer_bytes, source.size - position)
            chunk, used_bytes = _read_batches(file, source, position, wanted)
            if not used_bytes:
                # The batch is larger than the buffer. Its size is unknown until the header has been read.
                wanted = read_header(chunk).size if len(chunk) >= HEADER_SIZE else HEADER_SIZE
                chunk, used_bytes = _read_batches(file, source, position, wanted)
            if not used_bytes:
                raise CorruptBatch(source.path, position, "the file ends within a batch")
            position += used_bytes
            self._throttle_or_abort(len(chunk))
            yield chunk, used_bytes


def _read_batches(file: File, source: SourceSegment, position: int, wanted: int) -> tuple[bytes, int]:
    """Read `wanted` bytes at `position`. Return them, and the size of the batches that lie completely within them."""
    chunk = file.pread(wanted, position)
    scanner = BatchScanner(chunk)
    scanner.skip_batches()
    used_bytes = scanner.position
    if used_bytes + HEADER_SIZE <= len(chunk):
        header = read_header(chunk, used_bytes)
        check_header(header, source.path, position + used_bytes, source.size)
        if header.next_offset > LONG_MAX:
            raise CorruptBatch(source.path, position + used_bytes, f"offset {header.base_offset} is too high")
    return chunk, used_bytes


def _count_markers(end_offsets: Sequence[int], example: Cleaned, result: Cleaned) -> None:
    """Add to `result` what the scanner does not count for the markers that have followed an example."""
    if not end_offsets:
        return
    if example.removed_below:
        result.removed_below = end_offsets[-1]
    result.removals_deferred += example.removals_deferred * len(end_offsets)
    for run in example.marker_runs:
        for end_offset in end_offsets:
            add_marker(result.marker_runs, end_offset, run.expiry_ms)


def _uncompressed_records(
    source: SourceSegment, chunk: bytes, start: int, header: BatchHeader
) -> tuple[bytes, int, int]:
    """Return (buffer, start, end) of the decompressed records of a batch."""
    if not header.compression:
        return chunk, start + HEADER_SIZE, start + header.size
    try:
        data = decompress(header.compression, memoryview(chunk)[start + HEADER_SIZE : start + header.size])
    except DecodeError as error:
        raise DecodeError(f"{source.path}, batch at offset {header.base_offset}: {error}") from error
    data = data if isinstance(data, bytes) else bytes(data)
    return data, 0, len(data)


def _discard(segment: Segment, error: BaseException) -> None:
    """Remove the files of a failed replacement. A disk error is only logged."""
    try:
        segment.remove()
    except OSError as remove_error:
        logger.warning(
            "cannot remove %s until the next start: %s (cleaning failed with %r)",
            segment.path,
            remove_error,
            error,
        )


class Throttle:
    """Limits the average I/O rate by sleeping."""

    __slots__ = ("_bytes", "_monotonic", "_rate", "_sleep", "_started")

    def __init__(
        self,
        bytes_per_second: int,
        monotonic: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self._rate = bytes_per_second
        self._monotonic = monotonic
        self._sleep = sleep
        self._bytes = 0
        self._started = monotonic()

    def account(self, byte_count: int) -> None:
        """Count bytes that were read or written, and sleep if the rate is exceeded."""
        if self._rate > 0:
            self._bytes += byte_count
            ahead_s = self._bytes / self._rate - (self._monotonic() - self._started)
            if ahead_s > 0:
                self._sleep(ahead_s)


#: The lowest scheduling priority, so that the child uses only CPU time that the broker does not need.
_NICENESS = 19
# A child is reused only after a cleaning within both limits, because Python rarely returns memory to the system.
_SMALL_JOB_BYTES = 8 << 20
_SMALL_JOB_KEYS = 50_000


class ChildWorker:
    """A `Worker` that delegates to a child process."""

    def __init__(self, disk: LocalDisk, spare: SpareProcess | None = None) -> None:
        """With `spare`, the worker takes its child from there, and returns it after a small cleaning."""
        self._disk = disk
        self._spare = spare
        self._is_reusable = False
        self._process: subprocess.Popen[str] | None = None
        self._cancelled = False
        self._directory = ""
        self.cpu_s = 0.0
        """CPU time that the child has used for this cleaning."""

    def build(self, job: Job) -> Mapped:
        """Let a spare or a new child build the offset map."""
        self._directory = job.directory
        spare_process = self._spare.take() if self._spare is not None else None
        self._process = spare_process or start_process(self._disk.root)
        mapped = Mapped(**self._request({"build": asdict(job)}))
        job_bytes = sum(source.size for source in job.sources)
        self._is_reusable = job_bytes <= _SMALL_JOB_BYTES and mapped.keys <= _SMALL_JOB_KEYS
        return mapped

    def write(self, group: Group) -> Cleaned:
        """Let the child write a replacement."""
        try:
            result = self._request({"write": [asdict(source) for source in group.sources]})
        except Exception as error:
            self._is_reusable = False
            if isinstance(error, CleaningAborted):
                self._discard(group)
            raise
        result["marker_runs"] = [MarkerRun(**run) for run in result["marker_runs"]]
        return Cleaned(**result)

    def _request(self, request: dict[str, Any]) -> dict[str, Any]:
        """Send one request to the child, and wait for its result.

        An error that the child reports is raised here. If the child exits without a response, this raises CleaningAborted
        after `cancel`, and otherwise ChildDied.
        """
        process = self._process
        assert process is not None, "`build` must be called first"
        assert process.stdin is not None
        assert process.stdout is not None
        if self._cancelled:
            process.kill()
            raise CleaningAborted
        try:
            process.stdin.write(json.dumps(request) + "\n")
            process.stdin.flush()
        except BrokenPipeError:
            line = ""
        else:
            line = process.stdout.readline()
        if not line:
            code = process.wait()
            if self._cancelled:
                raise CleaningAborted
            raise ChildDied(f"the cleaner process exited with code {code}")
        response = json.loads(line)
        self.cpu_s += response["cpu_s"]
        if "error" in response:
            raise _to_exception(response)
        result: dict[str, Any] = response["result"]
        return result

    def _discard(self, group: Group) -> None:
        """Remove the files that a killed child left."""
        for kind in SEGMENT_SUFFIXES:
            name = file_name(group.base_offset, kind) + CLEANED_SUFFIX
            self._disk.remove(f"{self._directory}/{name}")

    def cancel(self) -> None:
        """Kill the child. Any thread may call this."""
        self._cancelled = True
        process = self._process
        if process is not None:
            process.kill()

    def close(self) -> None:
        """Keep the child for the next cleaning, or stop it."""
        process, self._process = self._process, None
        if process is None:
            return
        if self._spare is not None and self._is_reusable and not self._cancelled:
            self._spare.keep(process)
        else:
            stop_process(process)


class ChildDied(OSError):  # noqa: N818 # named for the condition
    """The child exited without a response, for example because it ran out of memory. A later retry may succeed."""


def _to_exception(response: dict[str, Any]) -> Exception:
    """Rebuild, in the parent, the exception that `_to_error_response` has described in the child."""
    message = response["message"]
    match response["error"]:
        case "corrupt":
            return CorruptBatch(response["path"], response["position"], message)
        case "malformed":
            return DecodeError(message)
        case "disk":
            return DiskError(response["errno"], message, response["path"])
        case _:
            return RuntimeError(message)


def main() -> None:
    """Run the child process. The arguments are the data directory and the parent's process id."""
    # Ctrl-C reaches the whole process group, but the broker decides when this process stops.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    os.nice(_NICENESS)
    _serve(sys.argv[1], int(sys.argv[2]), sys.stdin, sys.stdout)


def _serve(root: str, parent: int, requests: TextIO, responses: TextIO) -> None:
    """Answer requests in the child until its input is closed. `parent` is the process id of the broker."""

    def check() -> None:
        if os.getppid() != parent:
            os._exit(1)  # the parent has died

    worker = InlineWorker(LocalDisk(root), check=check)
    reported_cpu_s = 0.0
    for line in requests:
        response: dict[str, Any]
        try:
            response = {"result": asdict(_handle_request(worker, json.loads(line)))}
        except Exception as error:  # noqa: BLE001 # the parent raises it
            response = _to_error_response(error)
        response["cpu_s"] = time.process_time() - reported_cpu_s
        reported_cpu_s += response["cpu_s"]
        responses.write(json.dumps(response) + "\n")
        responses.flush()


def _handle_request(worker: InlineWorker, request: dict[str, Any]) -> Mapped | Cleaned:
    if "build" in request:
        job = request["build"]
        # JSON has turned tuples into lists, dataclasses into objects and integer keys into strings. Undo that.
        job["sources"] = tuple(SourceSegment(**source) for source in job["sources"])
        job["aborted_later"] = tuple(AbortedTransaction(*transaction) for transaction in job["aborted_later"])
        job["last_batches"] = {int(key): tuple(value) for key, value in job["last_batches"].items()}
        return worker.build(Job(**job))
    return worker.write(Group(tuple(SourceSegment(**source) for source in request["write"])))


def _to_error_response(error: Exception) -> dict[str, Any]:
    if isinstance(error, CorruptBatch):
        return {
            "error": "corrupt",
            "path": error.path,
            "position": error.position,
            "message": error.reason,
        }
    if isinstance(error, DecodeError):
        return {"error": "malformed", "message": str(error)}
    if isinstance(error, OSError):
        return {
            "error": "disk",
            "errno": error.errno,
            "message": error.strerror or str(error),
            "path": error.filename,
        }
    if isinstance(error, MemoryError):
        # The cleaner retries after a disk error, and a shortage of memory may pass too.
        return {"error": "disk", "errno": None, "message": "out of memory", "path": None}
    return {"error": "other", "message": repr(error)}


if __name__ == "__main__":
    main()
