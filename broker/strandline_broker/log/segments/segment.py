"""A log segment: a file of record batches, its two sparse indexes, and caches of file positions.

A partition's log is a list of segments, each named after its *base offset*, the lowest offset that it may contain. Only
the last one, the *active* segment, grows. When the log *rolls*, it starts a new segment and *seals* the old one, which
completes its indexes. `Log` owns the segments, and high watermarks, leader epochs and durability are handled there or
above.

Readers ask for an *offset*, the number of a record, but the file is read by *position*, a number of bytes.
`Segment.position_of` translates between them, and tries the cheapest source first:

1. `marks` has the positions at which recent appends ended. It serves readers that follow the end of the log.
2. `hints` has the positions at which recent reads stopped. It serves readers that work through older records.
3. The offset index (`indexes.py`) gives a nearby earlier batch, and the batch headers are scanned from there.

Segments are used on the event loop, which must not wait for the disk. Appends and reads use the file directly, because
the kernel's page cache normally serves them. Every other change to a file is queued as a *step* of the log's
`FileChanges`, and a thread runs the steps in order. Inside `with cold_reads:`, a method that would have to read uncached
bytes raises `ColdRead` instead, and the caller repeats the call when a thread has loaded them. A *tick* is about a
second on the counter of `log.disk.cold_reads`, which saves appends and reads from reading a clock.
"""

import logging
import struct
import threading
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, ClassVar, Final

from mypy_extensions import mypyc_attr

from strandline_broker.log.disk.changes import FileChanges
from strandline_broker.log.disk.cold_reads import ColdRead
from strandline_broker.log.disk.files import ClosedFile, FileCache, write_file
from strandline_broker.log.names import (
    DELETED_SUFFIX,
    INDEX_SUFFIX,
    LOG_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    file_name,
    parse_log_directory,
)
from strandline_broker.log.segments.indexes import (
    MAX_OFFSET,
    NO_TIMESTAMP,
    IndexEntry,
    OffsetIndex,
    TimeIndex,
)
from strandline_broker.log.segments.scan import CorruptBatch, check_header, iter_headers
from strandline_broker.log.state.transactions import TransactionIndex
from strandline_protocol.batch import (
    ATTRIBUTES_OFFSET,
    BASE_TIMESTAMP_OFFSET,
    DELETE_HORIZON_FLAG,
    HEADER_SIZE,
    BatchHeader,
    crc_ok,
    read_header,
)
from strandline_protocol.file_range import FileRange, ReadableFile

if TYPE_CHECKING:
    from strandline_broker.log.config import LogConfig
    from strandline_broker.log.integrity.damage import DamagedRange
    from strandline_broker.seams.disk import Buffer, Disk, File

logger = logging.getLogger(__name__)
MAX_RELATIVE_OFFSET: Final = (1 << 31) - 1
"""The largest distance of an offset from the base offset. The indexes store that distance in 32 bits."""
MAX_POSITION: Final = (1 << 31) - 1
"""The largest file position that the offset index can store."""
_unpack_timestamp: Final = struct.Struct(">q").unpack_from
_NEVER: Final = -2
"""The append tick of a segment without appends. It is never the current tick or the one before."""
_MAX_MARKS: Final = 256
"""The size limit of `Segment.marks`."""
_MAX_HINTS: Final = 128
"""The size limit of `Segment.hints`. The oldest entry is dropped first."""
MAX_SHARED_READ_BYTES: Final = 4096
"""The largest read that `Segment.share_read` may keep."""
MIN_BACKFILL_SEGMENT_BYTES: Final = 1 << 20
"""Minimum size at which a segment of backfilled records is rolled because of their timestamps."""
_ALLOCATE_FROM_BYTES: Final = 1 << 20
"""A segment preallocates disk blocks once it reaches this size."""
_MAX_ALLOCATE_AHEAD_BYTES: Final = 16 << 20
_MAX_UNTRIMMED_BYTES: Final = 1 << 20
"""The most preallocated but unused bytes that `Segment.release` leaves allocated."""
_STAGGER_FROM_BYTES: Final = 1 << 20
"""With a smaller `segment.bytes`, the first segment does not roll early (see `Segment._size_limit`)."""
_GOLDEN_RATIO: Final = (1 + 5**0.5) / 2
_INDEX_CHECK_ENTRIES: Final = 1024
"""Appends check whether an index is nearly full after this many new entries."""
# More entries than can be added to an index between two checks of its size.
_INDEX_MARGIN: Final = 4096
Batch = tuple["Buffer", int, int, int, int]
"""A batch to append: (bytes, base offset, last offset, largest timestamp, size)."""


def _stagger(directory: str) -> float:
    """Return a fraction from 0 to 1 that determines how early the first segment of a log rolls.

    Partitions that are created together and written evenly would otherwise all roll at the same moment. Multiples of the
    golden ratio spread any number of consecutive partitions evenly, whereas hashes form clusters.
    """
    name = directory.rpartition("/")[2]
    topic, partition = parse_log_directory(name) or (name, 0)
    return (zlib.crc32(topic.encode()) / (1 << 32) + partition * _GOLDEN_RATIO) % 1


class HiddenTime:
    """The newest record timestamp in a segment that the batch headers do not show.

    A batch header should have the largest timestamp of its records, but some producers do not fill it in. Retention
    could then delete records too early, so `log.segments.record_times` reads the records in a thread and stores its result
    here.
    """

    __slots__ = ("is_queued", "known_bytes", "newest_ms")

    _lock: ClassVar[threading.Lock] = threading.Lock()

    def __init__(self) -> None:
        self.known_bytes = 0
        """How many bytes from the start of the segment have been examined."""
        self.newest_ms = NO_TIMESTAMP
        """The hidden time of the segment's first `known_bytes`, or -1 if they hide none."""
        self.is_queued = False
        """Whether a thread is about to read the segment."""

    def learn(self, known_bytes: int, newest_ms: int) -> None:
        """Add what a thread has read. The time changes first, because the event loop reads without the lock."""
        with self._lock:
            self.newest_ms = max(self.newest_ms, newest_ms)
            self.known_bytes = max(self.known_bytes, known_bytes)


class Segment:
    """One segment of a log.

    `next_offset` is exact for the active segment and an upper bound for sealed ones. A sealed segment loads
    `max_timestamp` and `max_timestamp_offset` from its time index on first use.

    `should_roll` is too slow to call for every batch, so the segment publishes three precomputed limits: `safe_size`,
    `max_next_offset` and `roll_timestamp`. An append that stays within all three cannot need a roll, and may skip the
    call.
    """

    __slots__ = (
        "_allocate_at",
        "_allocated",
        "_append_tick",
        "_changes",
        "_expected_bytes",
        "_file",
        "_files",
        "_indexes_loaded",
        "_jitter_ms",
        "_max_timestamp",
        "_max_timestamp_offset",
        "_offset_index",
        "_recent_from",
        "_suffix",
        "_tick_position",
        "_time_index",
        "_trim_lock",
        "_unchecked_entries",
        "base_offset",
        "bytes_since_index",
        "config",
        "created_ms",
        "damage",
        "directory",
        "first_timestamp",
        "hidden_time",
        "hints",
        "marks",
        "max_next_offset",
        "next_offset",
        "patch_count",
        "path",
        "roll_timestamp",
        "safe_size",
        "shared_read",
        "size",
        "transactions",
        "was_replayed",
    )

    def __init__(
        self,
        files: FileCache,
        directory: str,
        base_offset: int,
        config: LogConfig,
        now_ms: int,
        *,
        suffix: str = "",
        changes: FileChanges | None = None,
    ) -> None:
        """`suffix` (`.cleaned` or `.swap`) is appended to the file names of a segment that will replace others.

        Without `changes`, all file operations run immediately on the calling thread.
        """
        self._files = files
        self._changes = changes = changes or FileChanges()
        self._suffix = suffix
        self.directory = directory
        self.base_offset = base_offset
        self.config = config
        self.created_ms = now_ms
        self.path = self._sibling(LOG_SUFFIX)
        sizing = (base_offset, config.segment_index_bytes)
        self._offset_index = OffsetIndex(files, changes, self._sibling(INDEX_SUFFIX), *sizing)
        self._time_index = TimeIndex(files, changes, self._sibling(TIME_INDEX_SUFFIX), *sizing)
        self._indexes_loaded = False
        self.transactions: TransactionIndex | None = None
        """The index of aborted transactions, or None if there are none."""
        self.damage: tuple[DamagedRange, ...] = ()
        """The ranges that are known to be damaged, in order. Reads stop before them."""
        self.was_replayed = False
        """Whether producer state was derived from this file, whose damage may then have affected that state."""
        self.patch_count = 0
        """The number of repairs, each of which invalidates a verification in progress."""
        self._file: File | None = None
        # Preallocation: the end of the allocated blocks, the size that the file will probably reach (0 if unknown), and
        # the size at which the next allocation starts.
        self._allocated = self._expected_bytes = 0
        self._allocate_at = _ALLOCATE_FROM_BYTES
        # Keeps appends from resuming while a thread frees the preallocated blocks, which would cut the new records off.
        self._trim_lock = threading.Lock()
        # The tick of the last append (`log.disk.cold_reads`), and the position at which the appends of that tick began.
        self._append_tick, self._tick_position = _NEVER, 0
        # The bytes from this position on were written in that tick or the one before.
        self._recent_from = 0
        self.size = 0
        self.next_offset = base_offset
        self.max_next_offset = base_offset + MAX_RELATIVE_OFFSET + 1
        self.safe_size = 0
        """The size up to which the segment needs no roll. 0 makes every append call `should_roll`."""
        self._unchecked_entries = 0
        self.bytes_since_index = 0
        """The bytes appended since the last index entry. Beyond `index.interval.bytes`, the next batch gets an entry."""
        self.first_timestamp: int | None = None
        """The timestamp from which a roll by age is measured, or None until `load_first_timestamp` has read it."""
        self._max_timestamp: int | None = None
        self._max_timestamp_offset = NO_TIMESTAMP
        self.hidden_time = HiddenTime()
        """Replaced when stored batches change, so that a thread's outdated result is dropped."""
        self.marks: dict[int, int] = {}
        """The file position of each offset at which a recent append ended."""
        self.hints: dict[int, int] = {}
        """The file position of each offset at which a recent read began or stopped."""
        self.shared_read: tuple[int, int, FileRange, int] | None = None
        """The first offset, the upper offset, the result and the tick of the newest small read. See `share_read`."""
        # Kafka's jitter is random. A hash of the path also spreads the partitions, and is deterministic.
        jitter = min(config.segment_jitter_ms, config.roll_ms)
        self._jitter_ms = zlib.crc32(self.path.encode()) % jitter if jitter > 0 else 0
        self.roll_timestamp = NO_TIMESTAMP - 1
        """A batch with a later timestamp may need a roll. The initial value is below every timestamp, even a missing
        one.
        """

    def __repr__(self) -> str:
        return f"<Segment {self.path} size={self.size} next_offset={self.next_offset}>"

    def _sibling(self, kind: str) -> str:
        """Return the path of this segment's file with the extension `kind`, such as `INDEX_SUFFIX`."""
        return f"{self.directory}/{file_name(self.base_offset, kind)}{self._suffix}"

    # -- files and indexes -----------------------------------------------------------------------------------

    @property
    def disk(self) -> Disk:
        """The disk that holds the segment."""
        return self._files.disk

    @property
    def file(self) -> File:
        """The log file. A segment holds it while being appended to, and otherwise borrows it from the cache."""
        return self._file or self._files.open(self.path)

    @property
    def file_to_send(self) -> File:
        """The log file, for a response that holds it until it is sent. See `FileCache.open_to_send`."""
        if self._file is not None:
            return self._file
        if self._files.cold_reads.tick - self._append_tick > 1:
            self._files.require_name(self.path)
        return self._files.open_to_send(self.path)

    @property
    def unsynced_file(self) -> File | ClosedFile:
        """A handle for syncing the log file."""
        return self._file or ClosedFile(self._files.disk, self.path)

    def create(self) -> None:
        """Create an empty log file. Appends must wait for that step. Raises DiskError."""
        self._files.forget(self.path)
        self._changes.add(partial(write_file, self.disk, self.path, b""))
        self.start_indexing()

    def begin_in(self, spare: str) -> None:
        """Use the empty file `spare` as the log file. Appends need not wait for its rename."""
        self._rename(spare, self.path, may_be_missing=False)
        self._indexes_loaded = True
        self._max_timestamp = NO_TIMESTAMP

    def follow(self, previous: Segment) -> None:
        """Preallocate from the first append on if the previous segment has filled up, because this one probably will.

        A file that grows in small synced appends is fragmented, and each fragment costs a discard at its deletion.
        """
        if previous.size >= max(_ALLOCATE_FROM_BYTES, self.config.segment_bytes // 2):
            self._allocate_at, self._expected_bytes = 0, self.config.segment_bytes

    def hold(self) -> File:
        """Keep the file open until `release`."""
        if self._file is None:
            with self._trim_lock:
                self._file = self._files.open_uncached(self.path)
        return self._file

    def _hold_for_appends(self) -> File:
        """Hold the file for appends, until the cache needs the descriptor for a busier segment."""
        self._files.add_writer(self)
        return self.hold()

    def release(self) -> None:
        """Stop holding the file, and free the preallocated blocks. Written data may still need a sync."""
        self._drop_file()
        # A full segment has a small remainder, which is not worth a truncation while producers wait for the roll.
        if self._allocated - self.size > min(self.size // 64, _MAX_UNTRIMMED_BYTES):
            self._changes.add(partial(self._trim, self.path), failed=self._warn_untrimmed, background=True)
        self._forget_allocation()

    def _trim(self, path: str) -> None:
        """Free the blocks beyond the end of the file, unless appends have resumed. Blocks."""
        with self._trim_lock:
            if self._file is None:
                file = self.disk.open(path)
                try:
                    file.truncate(file.size())
                finally:
                    file.close()

    def _warn_untrimmed(self, error: OSError) -> None:
        logger.warning("cannot free the preallocated blocks of %s: %s", self.path, error)

    def _forget_allocation(self) -> None:
        self._allocated, self._allocate_at, self._expected_bytes = 0, _ALLOCATE_FROM_BYTES, 0

    def _drop_file(self) -> None:
        self.shared_read = None
        if self._file is not None:
            self._file = None
            self._files.remove_writer(self)

    @property
    def offset_index(self) -> OffsetIndex:
        """The offset index, loaded or rebuilt on first use.

        Raises CorruptBatch if it cannot be rebuilt.
        """
        if not self._indexes_loaded:
            self._load_indexes()
        return self._offset_index

    @property
    def time_index(self) -> TimeIndex:
        """The time index, loaded like `offset_index`."""
        if not self._indexes_loaded:
            self._load_indexes()
        return self._time_index

    def _load_indexes(self) -> None:
        """Load both indexes, and rebuild them if one is missing or does not match the segment."""
        times = self._time_index
        is_valid = self._offset_index.load() and times.load()
        if is_valid:
            is_valid = self._indexes_end_within_segment()
        # Set before `_confirms`, whose search would otherwise start another load.
        self._indexes_loaded = True
        try:
            if is_valid and self.size and len(times):
                is_valid = self._confirms(*times.last_entry)
            if not is_valid:
                self.require_cached(0, self.size)
        except ColdRead, OSError:
            self._indexes_loaded = False  # the next use starts again
            raise
        if not is_valid and self.size:
            logger.warning("%s: missing or inconsistent index, rebuilding it", self.path)
            try:
                self._files.cold_reads.run_waiting(self._build_indexes)
            except CorruptBatch as error:
                logger.error("%s; the rest of the segment cannot be read", error)
            except OSError:
                self._indexes_loaded, self._max_timestamp = False, None  # the next use starts again
                raise

    def _indexes_end_within_segment(self) -> bool:
        """Return whether the last entries of the loaded indexes are possible for this segment's size and offsets."""
        offsets, times = self._offset_index, self._time_index
        if len(offsets):
            relative, position = offsets.entry(len(offsets) - 1)
            if position + HEADER_SIZE > self.size or relative >= self.next_offset - self.base_offset:
                return False
        if not self.size:
            return True
        _, last_indexed_offset = times.last_entry
        if last_indexed_offset >= self.next_offset:
            return False
        # The time index of a sealed or cleanly closed segment always ends with the largest timestamp.
        return len(times) > 0 or not self._has_timestamp()

    def _has_timestamp(self) -> bool:
        """Return whether the first batch has a timestamp. A corrupt header probably has one."""
        try:
            return self.header_at(0).max_timestamp >= 0
        except CorruptBatch:
            return True

    def _confirms(self, timestamp: int, offset: int) -> bool:
        """Return whether the last entry of the time index, `(timestamp, offset)`, can be trusted.

        Retention deletes the segment by that timestamp, so the entry is compared with the header of the batch at
        `offset`. If that batch is damaged, it proves nothing against the index, and the result is True.
        """
        try:
            position = self._search(offset)
            if position >= self.size:
                return False
            header = self.header_at(position)
        except CorruptBatch:
            return True
        if header.max_timestamp == timestamp:
            return True
        # If the batch is damaged, its header may be wrong instead of the index.
        return not crc_ok(memoryview(self.pread(header.size, position)))

    def replace_indexes(
        self, offsets: list[IndexEntry], times: list[IndexEntry], largest: IndexEntry
    ) -> None:
        """Replace both indexes with entries that a verification has collected, with relative offsets. Raises DiskError."""
        self.start_indexing()
        self.hints.clear()
        self._max_timestamp, self._max_timestamp_offset = largest[0], self.base_offset + largest[1]
        self.bytes_since_index = self.size - (offsets[-1][1] if offsets else 0)
        for relative, position in offsets:
            self._offset_index.append(self.base_offset + relative, position)
        with self._time_index.rebuilding():
            for timestamp, relative in times:
                self._time_index.maybe_append(timestamp, self.base_offset + relative)
        self._offset_index.flush()

    def rebuild_indexes(self) -> None:
        """Rebuild both indexes from the batch headers, as far as they are readable. Raises DiskError."""
        self.hints.clear()
        with suppress(CorruptBatch):
            self._build_indexes()

    def _build_indexes(self) -> None:
        """Rebuild both indexes from the batch headers.

        Recovery trusts the indexes below the recovery point. A partial offset index only slows lookups down, but a partial
        time index would make retention delete the segment early, so the time index is written completely or not at all.

        Raises DiskError. Raises CorruptBatch, after indexing everything before the corrupt batch.
        """
        self.start_indexing()
        corruption = None
        with self._time_index.rebuilding():
            try:
                for position, header in self._checked_headers(0):
                    self.index_batch(position, header.last_offset, header.max_timestamp, header.size)
            except CorruptBatch as error:
                corruption = error
            self._time_index.maybe_append(self.max_timestamp, self._max_timestamp_offset)
        self._offset_index.flush()
        if corruption is not None:
            raise corruption

    def _checked_headers(self, start: int) -> Iterator[tuple[int, BatchHeader]]:
        """Like `headers`, but raise CorruptBatch for an offset that cannot belong to this segment."""
        for position, header in self.intact_headers(start):
            relative = header.base_offset - self.base_offset
            if relative < 0 or relative + header.last_offset_delta > MAX_RELATIVE_OFFSET:
                raise CorruptBatch(
                    self.path, position, f"offset {header.base_offset} cannot be in this segment"
                )
            yield position, header

    def load_transactions(self) -> bool:
        """Load the index of aborted transactions, if there is one. Return False if it is corrupt. Raises DiskError."""
        index = TransactionIndex(self._files, self._changes, self._sibling(TXN_INDEX_SUFFIX))
        try:
            is_valid = index.load(self.base_offset)
        except FileNotFoundError:
            return True
        self.transactions = index if is_valid else None
        return is_valid

    def index_for_transactions(self) -> TransactionIndex:
        """Return the index of aborted transactions, creating it if necessary."""
        if self.transactions is None:
            self.transactions = TransactionIndex(self._files, self._changes, self._sibling(TXN_INDEX_SUFFIX))
        return self.transactions

    def start_indexing(self) -> None:
        """Empty the indexes; `index_batch` fills them."""
        self._offset_index.clear()
        self._time_index.clear()
        self._indexes_loaded = True
        self.bytes_since_index = 0
        self._max_timestamp = NO_TIMESTAMP
        self._max_timestamp_offset = self.base_offset

    def index_batch(self, position: int, last_offset: int, max_timestamp: int, size: int) -> None:
        """Index the next batch during recovery or a rebuild. `append` inlines the same logic."""
        if max_timestamp > self.max_timestamp:
            self._max_timestamp = max_timestamp
            self._max_timestamp_offset = last_offset
        if self.bytes_since_index > self.config.index_interval_bytes:
            self._offset_index.append(last_offset, position)
            self._time_index.maybe_append(self.max_timestamp, self._max_timestamp_offset)
            self.bytes_since_index = 0
        self.bytes_since_index += size

    # -- timestamps ------------------------------------------------------------------------------------------

    @property
    def max_timestamp(self) -> int:
        """The largest timestamp in the segment, -1 for none."""
        if self._max_timestamp is None:
            return self._load_max_timestamp()
        return self._max_timestamp

    def _load_max_timestamp(self) -> int:
        # Using `time_index` may rebuild the indexes, which sets both fields itself. The second test needs a method of its
        # own, because compiled code raises TypeError if a field that it has seen as None has changed.
        timestamp, offset = self.time_index.last_entry
        if self._max_timestamp is None:
            self._max_timestamp, self._max_timestamp_offset = timestamp, offset
        return self._max_timestamp

    @property
    def max_timestamp_offset(self) -> int:
        """The last offset of the first batch that has the largest timestamp."""
        return self._max_timestamp_offset if self.max_timestamp >= 0 else self.base_offset

    @property
    def newest_timestamp(self) -> int | None:
        """The time from which the records age, -1 without records, or None until `record_times` has read it."""
        hidden = self.hidden_time
        return max(self.max_timestamp, hidden.newest_ms) if hidden.known_bytes >= self.size else None

    @property
    def age_timestamp(self) -> int:
        """The time from which a local copy ages: the largest timestamp, or else when the segment was created or opened."""
        timestamp = self.max_timestamp
        return timestamp if timestamp >= 0 else self.created_ms

    def load_first_timestamp(self) -> int:
        """Return the largest timestamp of the first batch, -1 for none. Raises CorruptBatch."""
        if self.first_timestamp is None:
            self.first_timestamp = next(
                (header.max_timestamp for _, header in self.intact_headers()), NO_TIMESTAMP
            )
        return self.first_timestamp

    def update_roll_limits(self) -> None:
        """Recompute `roll_timestamp` and `safe_size`, the limits within which an append may skip `should_roll`."""
        first_timestamp = self.load_first_timestamp() if self.size else NO_TIMESTAMP
        if first_timestamp >= 0:
            self.roll_timestamp = first_timestamp + self.config.roll_ms - self._jitter_ms
        else:
            # Without timestamps the wall clock decides, so every append must call `should_roll`.
            self.roll_timestamp = NO_TIMESTAMP - 1
        self._update_safe_size()

    def _update_safe_size(self) -> None:
        """Set `safe_size`. If an index is nearly full, every append must call `should_roll`."""
        self._unchecked_entries = 0
        room = self._time_index.max_entries - max(len(self._offset_index), len(self._time_index))
        self.safe_size = self._size_limit() if room > _INDEX_MARGIN else 0

    def _size_limit(self) -> int:
        """Return the size at which the segment rolls.

        The first segment of a partition rolls early. Partitions that fill at the same rate therefore roll at different
        times from then on, and the replicas of one partition still agree.
        """
        limit = min(self.config.segment_bytes, MAX_POSITION)
        if self.base_offset == 0 and limit >= _STAGGER_FROM_BYTES:
            shortest = max(limit // 16, _STAGGER_FROM_BYTES // 2)
            limit -= int(_stagger(self.directory) * (limit - shortest))
        return limit

    def can_hold(self, last_offset: int, byte_count: int) -> bool:
        """Return whether the index format can address `byte_count` more bytes that end with `last_offset`."""
        return self.size + byte_count <= MAX_POSITION and last_offset < self.max_next_offset

    def force_roll_check(self) -> None:
        """Force a full roll check on the next append, without reading the file now."""
        self.roll_timestamp = NO_TIMESTAMP - 1
        self.safe_size = 0

    def should_roll(
        self, size: int, last_offset: int, max_timestamp: int, now_ms: int, pending_bytes: int
    ) -> bool:
        """Return whether a batch needs a new segment, given that `pending_bytes` will be written before it.

        This follows Kafka's `LogSegment.shouldRoll`, except for backfilled records that are older than the segment. Their
        timestamps could otherwise create one file, and one object in the bucket, per record, so they share a segment until
        it reaches a minimum size.
        """
        filled_bytes = self.size + pending_bytes
        if filled_bytes == 0:
            return last_offset - self.base_offset > MAX_RELATIVE_OFFSET
        if filled_bytes + size > self._size_limit():
            return True
        if last_offset - self.base_offset > MAX_RELATIVE_OFFSET:
            return True
        if self._offset_index.is_full or self._time_index.is_full:
            return True
        first_timestamp = self.load_first_timestamp()
        age_ms = max_timestamp - first_timestamp if first_timestamp >= 0 else now_ms - self.created_ms
        if age_ms <= self.config.roll_ms - self._jitter_ms:
            return False
        is_backfill = 0 <= max_timestamp < self.created_ms and not self.config.compact
        if is_backfill:
            return filled_bytes >= min(MIN_BACKFILL_SEGMENT_BYTES, self.config.segment_bytes // 4)
        return True

    # -- writing ---------------------------------------------------------------------------------------------

    def append(self, batches: list[Batch], byte_count: int) -> None:
        """Write and index batches with a total size of `byte_count`, using one system call.

        Raises DiskError after restoring the file, or `TornAppend` if the file could not be restored.
        """
        file = self._file if self._file is not None else self._hold_for_appends()
        position = self.size
        if position + byte_count >= self._allocate_at:
            self._allocate(file, position + byte_count)
        try:
            file.append([batch[0] for batch in batches])
        except OSError:
            self._restore(file, position)
            raise
        tick = self._files.cold_reads.tick
        if tick != self._append_tick:
            # This is the first append of a tick. `require_cached` trusts the bytes of this tick and of the previous one.
            self._recent_from = self._tick_position if tick == self._append_tick + 1 else position
            self._append_tick, self._tick_position = tick, position
        if position == 0:
            self.first_timestamp = batches[0][3]
            self.update_roll_limits()
        interval = self.config.index_interval_bytes
        max_timestamp = self.max_timestamp
        bytes_since_index = self.bytes_since_index
        last_offset = self.next_offset - 1
        is_time_known = self.hidden_time.known_bytes == position
        for data, _, last_offset, timestamp, size in batches:
            # A header without its largest timestamp leaves the segment's age unknown (see `HiddenTime`).
            # The first two conditions rule out nearly all batches without decoding their headers.
            if (
                not 0 <= _unpack_timestamp(data, BASE_TIMESTAMP_OFFSET)[0] <= timestamp
                and (timestamp < 0 or not data[ATTRIBUTES_OFFSET + 1] & DELETE_HORIZON_FLAG)
                and read_header(data).lacks_max_timestamp
            ):
                is_time_known = False
            if timestamp > max_timestamp:
                self._max_timestamp = max_timestamp = timestamp
                self._max_timestamp_offset = last_offset
            if bytes_since_index > interval:
                self._offset_index.append(last_offset, position)
                self._time_index.maybe_append(max_timestamp, self._max_timestamp_offset)
                self._unchecked_entries += 1
                if self._unchecked_entries >= _INDEX_CHECK_ENTRIES:
                    self._update_safe_size()
                bytes_since_index = 0
            bytes_since_index += size
            position += size
        if is_time_known:
            self.hidden_time.known_bytes = position
        self.bytes_since_index = bytes_since_index
        self.size = position
        self.next_offset = last_offset + 1
        marks = self.marks
        marks[last_offset + 1] = position
        if len(marks) > _MAX_MARKS:
            del marks[next(iter(marks))]

    def _allocate(self, file: File, end: int) -> None:
        """Preallocate blocks beyond `end`, so that the file has few fragments to free when it is deleted.

        The next preallocation starts when half of them are used.
        """
        limit = self._size_limit()
        self._allocated = min(end + min(max(end, self._expected_bytes), _MAX_ALLOCATE_AHEAD_BYTES), limit)
        self._allocate_at = (end + self._allocated) // 2 if self._allocated < limit else MAX_OFFSET
        self._changes.add(partial(file.allocate, self._allocated), background=True)

    def _restore(self, file: File, position: int) -> None:
        """Add a step that removes what a failed append has written after `position`."""

        def truncate() -> None:
            try:
                file.truncate(position)
                # Otherwise a crash could bring back rejected batches among those that overwrite them.
                self._changes.sync_segment(file)
            except OSError as error:
                raise TornAppend(
                    f"{self.path}: cannot truncate a failed append to position {position}: {error}"
                ) from error

        if file.size() > position:
            self._changes.add(truncate)
            self._changes.block_appends()
            self._forget_allocation()

    def seal(self) -> list[File | ClosedFile]:
        """Complete and write the indexes, release the file, and return the files that need a sync, the log file first."""
        self._time_index.maybe_append(self.max_timestamp, self.max_timestamp_offset)
        files = [self.unsynced_file]
        for index in (self._offset_index, self._time_index, self.transactions):
            file = index.flush() if index is not None else None
            if file is not None:
                files.append(file)
        self.release()
        self.marks.clear()
        return files

    @property
    def has_unwritten_index(self) -> bool:
        """Whether a write of the offset index or the time index is unfinished or has failed."""
        return self._offset_index.is_unwritten or self._time_index.is_unwritten

    def retry_indexes(self) -> list[ClosedFile]:
        """Repeat the failed writes of the offset index and the time index, and return the files that need a sync."""
        files = [index.flush() for index in (self._offset_index, self._time_index) if index.write_failed]
        return [file for file in files if file is not None]

    def remove_failed_indexes(self) -> None:
        """Add a step that removes the offset index or the time index if its last write has failed. Raises DiskError.

        A start after a clean shutdown trusts an index that has lost its last entries, but it rebuilds a missing index.
        """
        indexes = [(index, index.path) for index in (self._offset_index, self._time_index)]

        def remove() -> None:
            for index, path in indexes:
                if index.write_failed:
                    self.disk.remove(path)

        if self.has_unwritten_index:
            self._changes.add(remove)

    def truncate_to(self, offset: int) -> None:
        """Drop all batches that end at or above `offset`. Appends must wait for that step.

        Raises DiskError, CorruptBatch.
        """
        position = self.position_of(offset)
        self.marks.clear()
        self.hints.clear()
        self.shared_read = None
        offsets, times = self.offset_index, self.time_index
        self._changes.add(partial(self.file.truncate, position))
        self._forget_allocation()
        self.size = position
        self.hidden_time = HiddenTime()
        self.damage = tuple(damaged for damaged in self.damage if damaged.start < position)
        self.next_offset = min(self.next_offset, offset)
        offsets.truncate_to(offset)
        times.truncate_to(offset)
        if self.transactions is not None:
            self.transactions.truncate_to(offset)
        self._reread_tail()

    def _reread_tail(self) -> None:
        """Recompute the end offset and the largest timestamp by scanning the batches from the last index entry on."""
        self._max_timestamp, self._max_timestamp_offset = self._time_index.last_entry
        count = len(self._offset_index)
        start = self._offset_index.entry(count - 1)[1] if count else 0
        self.bytes_since_index = 0
        self.first_timestamp = None
        self.next_offset = self.base_offset
        for _, header in self._checked_headers(start):
            if header.max_timestamp > self._max_timestamp:
                self._max_timestamp = header.max_timestamp
                self._max_timestamp_offset = header.last_offset
            self.bytes_since_index += header.size
            self.next_offset = header.last_offset + 1
        if self.damage:
            self.next_offset = max(self.next_offset, self.damage[-1].end_offset)
        self.force_roll_check()

    def patch(self, damaged: DamagedRange, batches: bytes) -> None:
        """Add a step that overwrites a damaged range with verified batches of the same size. Raises DiskError.

        The range counts as damaged until the step is done. A crash during the step changes no other byte. Call this
        through `Log.patch`.
        """
        assert damaged in self.damage
        assert len(batches) == damaged.end - damaged.start
        file = self.file

        def write() -> None:
            file.pwrite(batches, damaged.start)
            self._changes.sync_segment(file)

        def done() -> None:
            self.damage = tuple(other for other in self.damage if other != damaged)
            self.patch_count += 1
            self.hidden_time = HiddenTime()
            self.first_timestamp = self.shared_read = None
            self.hints.clear()

        self._changes.add(write, done, background=True)

    def find_end(self) -> None:
        """Find `next_offset` after a clean shutdown by scanning from the last index entry.

        Raises CorruptBatch if the file does not end with a whole batch.
        """
        self.next_offset = self.base_offset + MAX_RELATIVE_OFFSET + 1
        self._load_indexes()
        self._reread_tail()
        last_indexed_offset = max(self._offset_index.last_offset, self._time_index.last_entry[1])
        # An empty index reports the base offset, which is no error even in an empty segment.
        has_entries = len(self._offset_index) > 0 or len(self._time_index) > 0
        if has_entries and last_indexed_offset >= self.next_offset:
            logger.warning("%s: its index goes beyond its end, rebuilding it", self.path)
            self._build_indexes()
            self._reread_tail()

    # -- reading ---------------------------------------------------------------------------------------------

    def require_cached(self, position: int, length: int) -> None:
        """Raise ColdRead if the caller must not wait for the disk and a read of this range would. Raises DiskError.

        Bytes that were written in the last seconds count as cached, so readers at the log end make no system call here.
        """
        cold_reads = self._files.cold_reads
        if position >= self._recent_from and cold_reads.tick - self._append_tick <= 1:
            return
        if cold_reads.must_not_wait:
            if self._file is None:
                self._files.require_name(self.path)
            cold_reads.require_range(self.file, position, min(length, self.size - position))

    def pread(self, length: int, offset: int) -> bytes:
        """Read up to `length` bytes at a position of the log file. Raises DiskError."""
        self.require_cached(offset, length)
        return self.file.pread(length, offset)

    @property
    def _scanned(self) -> ReadableFile:
        """What a scan reads. A scan in a thread holds the file, because the segment may be deleted meanwhile."""
        return self if self._files.cold_reads.must_not_wait else self.file

    def header_at(self, position: int) -> BatchHeader:
        """Read the header of the batch at a position. Raises CorruptBatch."""
        data = self.pread(HEADER_SIZE, position)
        if len(data) < HEADER_SIZE:
            raise CorruptBatch(self.path, position, "the file ends within a batch header")
        header = read_header(data)
        check_header(header, self.path, position, self.size)
        return header

    def headers(self, position: int = 0) -> Iterator[tuple[int, BatchHeader]]:
        """Iterate over the batch headers from `position` on. Raises CorruptBatch, also at a damaged range."""
        if self.damage:
            return self._headers_until_damage(position)
        return iter_headers(self._scanned, position, self.size)

    def _headers_until_damage(self, position: int) -> Iterator[tuple[int, BatchHeader]]:
        damaged = next((damaged for damaged in self.damage if damaged.end > position), None)
        yield from iter_headers(self._scanned, position, damaged.start if damaged is not None else self.size)
        if damaged is not None:
            raise CorruptBatch(
                self.path, damaged.start, f"{damaged.records} are damaged and not repaired yet"
            )

    def intact_headers(self, position: int = 0) -> Iterator[tuple[int, BatchHeader]]:
        """Like `headers`, but skip the damaged ranges. A caller that serves records must not skip any."""
        for damaged in self.damage:
            yield from iter_headers(self._scanned, position, damaged.start)
            position = max(position, damaged.end)
        yield from iter_headers(self._scanned, position, self.size)

    def position_of(self, offset: int) -> int:
        """Return the position of the first batch that ends at or above `offset`, or `size` if there is none.

        Raises CorruptBatch.
        """
        if offset <= self.base_offset:
            return 0
        for damaged in self.damage:
            if damaged.first_offset <= offset <= damaged.end_offset:
                return damaged.start if offset < damaged.end_offset else damaged.end
        position = self.marks.get(offset)
        if position is None:
            position = self.hints.get(offset)
            if position is None:
                position = self._search(offset)
                self.remember(offset, position)
        return position

    def _search(self, offset: int) -> int:
        """Like `position_of`, but always use the offset index, and rebuild it if it is wrong."""
        indexed_offset, start = self.offset_index.lookup(offset)
        # An entry that points into a damaged range cannot be checked. The scan below begins after that range.
        points_into_damage = any(damaged.start <= start < damaged.end for damaged in self.damage)
        if start and not points_into_damage and not self._has_batch_at(indexed_offset, start):
            # Either the index or the segment is corrupt. Scan the segment first, because a rebuild would stop at a corrupt
            # batch and lose the valid index entries after it.
            self.require_cached(0, self.size)
            for _ in self.intact_headers():
                pass
            logger.warning("%s: the index is wrong about offset %d, rebuilding it", self.path, indexed_offset)
            self._files.cold_reads.run_waiting(self._build_indexes)
            _, start = self._offset_index.lookup(offset)
        for position, header in self.intact_headers(start):
            if header.base_offset + header.last_offset_delta >= offset:
                return position
        return self.size

    def _has_batch_at(self, last_offset: int, position: int) -> bool:
        """Return whether the batch at `position` ends with `last_offset`."""
        try:
            return self.header_at(position).last_offset == last_offset
        except CorruptBatch:
            return False

    def remember(self, offset: int, position: int) -> None:
        """Cache the `position` at which a read from `offset` starts."""
        hints = self.hints
        hints[offset] = position
        if len(hints) > _MAX_HINTS:
            del hints[next(iter(hints))]

    def share_read(self, offset: int, upper_offset: int, start: int, length: int) -> FileRange:
        """Return a small range of the file, and keep it for other readers of the same offsets. Raises DiskError.

        Followers and consumers at the log end all read the same batches, and a shared range reads its bytes only once. It
        is kept only while the segment holds its file, so the limit on open files also limits this cache.
        """
        records = FileRange(self._file or self.file_to_send, start, length)
        self.require_cached(start, length)
        if self._file is not None and not self.damage:
            self.shared_read = (offset, upper_offset, records, self._files.cold_reads.tick)
        return records

    def forget_shared_read(self) -> None:
        """Make the next reader read the file again. Damage, a repair, a truncation and a roll all end the sharing."""
        self.shared_read = None

    def cut(self, start: int, limit: int) -> int:
        """Return a position at which a read that begins at `start` can end without splitting a batch.

        The result is the highest batch boundary in `(start, limit]` that the offset index has, or `start` if there is
        none. It is added to `hints`, because the reader's next fetch will begin there.
        """
        indexed_offset, position = self.offset_index.entry_at_most(limit)
        if position <= start:
            return start
        try:
            header = self.header_at(position)
        except CorruptBatch:
            return start
        if header.last_offset != indexed_offset:
            return start  # the index is wrong; avoid splitting a batch and let `_search` rebuild it
        self.remember(header.base_offset, position)
        return position

    def offset_upper_bound(self, position: int) -> int:
        """Return an upper bound, as tight as the index allows, for the offsets of the batches before `position`."""
        return min(self.offset_index.first_offset_from(position), self.next_offset)

    # -- removing and renaming -------------------------------------------------------------------------------

    def paths(self) -> list[str]:
        """Return the paths of all files of this segment, with the log file last."""
        return [
            self._sibling(TXN_INDEX_SUFFIX),
            self._time_index.path,
            self._offset_index.path,
            self.path,
        ]

    def remove(self) -> None:
        """Remove the files. Responses that are still sending from them are unaffected. Raises DiskError."""
        self.forget_files()
        for path in self.paths():
            self._changes.add(partial(self.disk.remove, path))

    def remove_time_index(self) -> None:
        """Remove the time index of a sealed segment before its deletion. If the segment stays, a scrub rebuilds it."""
        path = self._time_index.path
        self._files.forget(path)
        warn = partial(logger.warning, "cannot remove %s: %s", path)
        self._changes.add(partial(self.disk.remove, path), failed=warn, background=True)

    def retire(self) -> Callable[[], list[str]]:
        """Release the files, and return a job that renames them to `.deleted` and returns the paths to remove.

        The rename is fast and frees the names. The job blocks and raises DiskError.
        """
        self.forget_files()
        disk, paths = self.disk, self.paths()

        def rename() -> list[str]:
            retired_paths = []
            for path in paths:
                with suppress(FileNotFoundError):
                    disk.rename(path, path + DELETED_SUFFIX)
                    retired_paths.append(path + DELETED_SUFFIX)
            return retired_paths

        return rename

    @property
    def suffix(self) -> str:
        """The suffix of the file names. It is empty unless the segment is replacing others."""
        return self._suffix

    def change_suffix(self, suffix: str) -> None:
        """Rename the files, the log file last. Raises DiskError, FileNotFoundError."""
        self._suffix = suffix
        for index, kind in ((self._time_index, TIME_INDEX_SUFFIX), (self._offset_index, INDEX_SUFFIX)):
            index.path = self._rename(index.path, self._sibling(kind))
        if self.transactions is not None:
            self.transactions.path = self._rename(self.transactions.path, self._sibling(TXN_INDEX_SUFFIX))
        self.path = self._rename(self.path, self._sibling(LOG_SUFFIX), may_be_missing=False)

    def _rename(self, path: str, target: str, *, may_be_missing: bool = True) -> str:
        def rename() -> None:
            try:
                self.disk.rename(path, target)
            except FileNotFoundError:
                if not may_be_missing:
                    raise

        if path != target:
            self._files.expect_rename(path, target)
            self._changes.add(rename, partial(self._files.end_rename, path, target))
        return target

    def forget_files(self) -> None:
        """Release all file descriptors without writing anything."""
        self._drop_file()
        for path in self.paths():
            self._files.forget(path)


@mypyc_attr(native_class=False)
class TornAppend(OSError):  # noqa: N818 # named for the condition
    """An append failed and could not be rolled back. The log must be recovered before it is used again."""
