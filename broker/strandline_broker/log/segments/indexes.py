"""The two sparse indexes of a segment, which let a lookup by offset or by time start near its batch.

A segment file is a plain sequence of batches, so finding an offset in it would take a scan from the start. An index is
*sparse* because it lists only some batches. For example, if the offset index lists the offsets 100 and 200, a read of
offset 150 scans the batch headers from the position of offset 100.

The indexes have exactly Kafka's format: sorted, fixed-size, big-endian entries, one per `index.interval.bytes` of log.

| index | entry | meaning |
|-------|-------|---------|
| `OffsetIndex` | offset (u32), position (u32) | the batch that ends with this offset starts at this position |
| `TimeIndex` | timestamp in ms (i64), offset (u32) | no record up to this offset has a later timestamp |

Offsets are relative to the base offset. Timestamps increase strictly, and the last entry of a sealed segment holds its
largest timestamp, which time-based retention uses.

New entries are buffered in memory and written in blocks. They are synced only when the segment is sealed or the log is
closed, because an index can always be rebuilt from its segment. Lookups search the buffer first, since most readers are
near the log end, and then the file with a few small reads. An index is never memory-mapped or loaded whole.
"""

import errno
import logging
import struct
from contextlib import closing
from typing import TYPE_CHECKING, ClassVar, Final, cast

from strandline_broker.log.segments.index_file import IndexFile
from strandline_broker.seams.disk import DiskError

if TYPE_CHECKING:
    from strandline_broker.log.disk.changes import FileChanges
    from strandline_broker.log.disk.files import FileCache

logger = logging.getLogger(__name__)
NO_TIMESTAMP: Final = -1
MAX_OFFSET: Final = (1 << 63) - 1
"""The largest 64-bit offset, which stands for "no upper bound"."""
_SPILL_AT_ENTRIES: Final = 1024
"""When the buffer has this many entries, its older half is written to the file."""
_BLOCK_ENTRIES: Final = 512
"""A lookup reads about this many entries of the file at once."""
IndexEntry = tuple[int, int]
"""The two columns of the table above. It is a plain tuple, because appends create entries."""


class SparseIndex(IndexFile[IndexEntry]):
    """A list of pairs that is sorted by both columns. Subclasses define the format of an entry."""

    __slots__ = ("_block", "_block_end", "_block_start", "base_offset", "max_entries")

    def __init__(
        self, files: FileCache, changes: FileChanges, path: str, base_offset: int, max_bytes: int
    ) -> None:
        super().__init__(files, changes, path)
        self.base_offset = base_offset
        self.max_entries = max_bytes // self.entry_format.size
        # The block that was last read from the file. It serves many lookups of a sequential reader.
        self._block = b""
        # `_block` holds the entries with the numbers `[_block_start, _block_end)`.
        self._block_start = self._block_end = 0

    def load(self) -> bool:
        """Load the size of the index file. Return False if the file is missing or corrupt and must be rebuilt."""
        self._files.require_name(self.path)
        try:
            size = self._files.open(self.path).size()
        except FileNotFoundError:
            return False
        self._stored, partial_entry_bytes = divmod(size, self.entry_format.size)
        self._tail.clear()
        self._forget_block()
        if partial_entry_bytes:
            self._stored = 0
            return False
        return self._looks_sorted()

    def _looks_sorted(self) -> bool:
        """Check that the first and last entries are in order, which preallocated zeros and garbage rarely are."""
        count = len(self)
        if count == 0:
            return True
        first, last = self.entry(0), self.entry(count - 1)
        if count == 1:
            return first[0] >= 0 and first[1] >= 0
        before_last = self.entry(count - 2)
        keys_increase = 0 <= first[0] <= before_last[0] < last[0]
        values_are_sorted = 0 <= first[1] <= before_last[1] <= last[1]
        return keys_increase and values_are_sorted

    def _forget_block(self) -> None:
        self._block_start = self._block_end = 0

    def _load_block(self, start: int, end: int) -> None:
        """Read the entries `[start, end)` of the file."""
        size = self.entry_format.size
        data = self._files.read(self.path, (end - start) * size, start * size)
        if len(data) != (end - start) * size:
            raise DiskError(errno.EIO, "the index file was truncated unexpectedly", self.path)
        self._block, self._block_start, self._block_end = data, start, end

    def entry(self, number: int) -> IndexEntry:
        """Return one entry, offsets relative to the base offset. Raises DiskError."""
        if number >= self._stored:
            return self._tail[number - self._stored]
        if not self._block_start <= number < self._block_end:
            start = max(0, number - _BLOCK_ENTRIES + 1)
            self._load_block(start, min(self._stored, start + _BLOCK_ENTRIES))
        return cast(
            "IndexEntry",
            self.entry_format.unpack_from(self._block, (number - self._block_start) * self.entry_format.size),
        )

    def to_bytes(self) -> bytes:
        """Return the complete index in its file format, including buffered entries. Raises DiskError."""
        size = self._stored * self.entry_format.size
        stored = self._files.read(self.path, size, 0) if size else b""
        if len(stored) != size:
            raise DiskError(errno.EIO, "the index file was truncated unexpectedly", self.path)
        return stored + self._encode(self._tail)

    def _count_at_most(self, column: int, limit: int) -> int:
        """Return how many entries have at most `limit` in a column.

        `column` is 0 or 1, the first or second value of an `IndexEntry`. Both columns are sorted, so the result minus
        one is the number of the last such entry. The file is searched only if the buffer has no such entry.
        """
        tail = self._tail
        if tail and tail[0][column] <= limit:
            low, high = 0, len(tail)
            while low < high:
                middle = (low + high) >> 1
                if tail[middle][column] <= limit:
                    low = middle + 1
                else:
                    high = middle
            return self._stored + low
        return self._count_stored(column, limit) if self._stored else 0

    def _count_stored(self, column: int, limit: int) -> int:
        """Do the search of `_count_at_most` among the entries in the file, with few reads.

        The binary search first narrows `[low, high)` to the size of one block, either with the cached block or by
        reading single entries. It then loads that range unless it is cached, and finishes in memory.
        """
        size = self.entry_format.size
        unpack = self.entry_format.unpack_from
        start, end = self._block_start, self._block_end
        low, high = 0, self._stored
        if (
            start < end
            and unpack(self._block)[column] <= limit < unpack(self._block, (end - start - 1) * size)[column]
        ):
            low, high = start, end  # the cached block has entries on both sides of `limit`
        elif high > _BLOCK_ENTRIES:
            while high - low > _BLOCK_ENTRIES:
                middle = (low + high) >> 1
                data = self._files.read(self.path, size, middle * size)
                if len(data) != size:
                    raise DiskError(errno.EIO, "the index file was truncated unexpectedly", self.path)
                if unpack(data)[column] <= limit:
                    low = middle + 1
                else:
                    high = middle
        is_range_cached = start <= low and high <= end
        if low < high and not is_range_cached:
            # Include one more entry on each side, so that a nearby search can tell that this block covers it.
            low_read, high_read = max(0, low - 1), min(self._stored, high + 1)
            self._load_block(low_read, high_read)
            start = low_read
        block = self._block
        while low < high:
            middle = (low + high) >> 1
            if unpack(block, (middle - start) * size)[column] <= limit:
                low = middle + 1
            else:
                high = middle
        return low

    def _add(self, entry: IndexEntry) -> None:
        """Buffer an entry, and write the older half of a large buffer. Readers at the log end need the newer half."""
        tail = self._tail
        tail.append(entry)
        # The buffer keeps growing while writes fail. The modulo limits the retries to one per `_SPILL_AT_ENTRIES`.
        if len(tail) % _SPILL_AT_ENTRIES == 0:
            self._spill(len(tail) // 2)

    def _mark_incomplete(self, path: str) -> None:
        """Make the file end inside an entry, so that `load` rejects it after a crash. The next write removes the mark.

        Extending a file by truncation needs no free block, and it keeps the entries that lookups are reading.
        """
        try:
            with closing(self._files.disk.open(path)) as file:
                if file.size() % self.entry_format.size == 0:
                    file.truncate(file.size() + 1)
        except FileNotFoundError:
            pass  # a missing index is rebuilt too
        except OSError as error:
            logger.warning("%s: cannot mark the index as incomplete: %s", path, error)

    def _truncate_file(self) -> None:
        self._forget_block()
        super()._truncate_file()

    def clear(self) -> None:
        """Remove all entries from the buffer and the file. Raises DiskError."""
        self._stored = 0
        self._tail.clear()
        self._truncate_file()


class OffsetIndex(SparseIndex):
    """Maps offsets to file positions."""

    __slots__ = ()

    entry_format: ClassVar[struct.Struct] = struct.Struct(">II")

    @property
    def is_full(self) -> bool:
        """Whether the segment must roll before the next entry."""
        return len(self) >= self.max_entries

    @property
    def last_offset(self) -> int:
        """The last indexed offset, or the base offset."""
        return self.base_offset + (self.entry(len(self) - 1)[0] if len(self) else 0)

    def append(self, last_offset: int, position: int) -> None:
        """Index the batch at `position` that ends with `last_offset`, unless the index already reaches that offset."""
        relative = last_offset - self.base_offset
        tail = self._tail
        if tail:
            if relative <= tail[-1][0]:
                return
        elif self._stored and relative <= self.entry(self._stored - 1)[0]:
            return
        self._add((relative, position))

    def lookup(self, offset: int) -> tuple[int, int]:
        """Return (offset, position) of the last entry at or below `offset`, or the start of the segment."""
        count = self._count_at_most(0, offset - self.base_offset)
        if count == 0:
            return self.base_offset, 0
        relative, position = self.entry(count - 1)
        return self.base_offset + relative, position

    def entry_at_most(self, limit: int) -> tuple[int, int]:
        """Return (last offset, position) of the last entry not beyond position `limit`, or the segment's start.

        This is the reverse of `lookup`. It searches by byte position, and so finds a batch boundary near `limit` without
        reading the segment.
        """
        count = self._count_at_most(1, limit)
        if count == 0:
            return self.base_offset, 0
        relative, position = self.entry(count - 1)
        return self.base_offset + relative, position

    def first_offset_from(self, position: int) -> int:
        """Return the last offset of the first indexed batch at or after `position`, or `MAX_OFFSET` if there is none."""
        count = self._count_at_most(1, position - 1)
        return self.base_offset + self.entry(count)[0] if count < len(self) else MAX_OFFSET

    def truncate_to(self, offset: int) -> None:
        """Drop entries at or above `offset`."""
        self._cut(self._count_at_most(0, offset - self.base_offset - 1))


class TimeIndex(SparseIndex):
    """Maps timestamps to offsets."""

    __slots__ = ()

    entry_format: ClassVar[struct.Struct] = struct.Struct(">qI")

    @property
    def is_full(self) -> bool:
        """Whether the segment must roll; one slot stays free for the entry made at sealing."""
        return len(self) >= self.max_entries - 1

    @property
    def last_entry(self) -> tuple[int, int]:
        """(timestamp, offset) of the last entry, or (-1, base offset)."""
        if not len(self):
            return NO_TIMESTAMP, self.base_offset
        timestamp, relative = self.entry(len(self) - 1)
        return timestamp, self.base_offset + relative

    def maybe_append(self, timestamp: int, offset: int) -> None:
        """Add an entry if its timestamp is later than that of the last entry."""
        if timestamp > (self._tail[-1][0] if self._tail else self.last_entry[0]):
            self._add((timestamp, offset - self.base_offset))

    def lookup(self, timestamp: int) -> tuple[int, int]:
        """Return the last entry (timestamp, offset) at or before `timestamp`, or (-1, base offset)."""
        count = self._count_at_most(0, timestamp)
        if count == 0:
            return NO_TIMESTAMP, self.base_offset
        entry_timestamp, relative = self.entry(count - 1)
        return entry_timestamp, self.base_offset + relative

    def truncate_to(self, offset: int) -> None:
        """Drop entries at or above `offset`."""
        self._cut(self._count_at_most(1, offset - self.base_offset - 1))
