"""Tracks the transactions of one log, so that `read_committed` consumers receive only committed records.

Such a consumer needs two facts. `Transactions` keeps the undecided transactions in memory, which determine how far the
consumer may read. `TransactionIndex` stores the aborted transactions of a segment, whose records the consumer must skip.

A transaction begins with its first batch and ends with its marker. The transaction is *settled* when its marker is below
the high watermark:

    begin ──▶ open ──marker appended──▶ ended ──marker replicated─▶ settled
               ▲                          │
               └─── the append failed ────┘

`read_committed` consumers see only the records below the first offset of the oldest unsettled transaction. Appending a
marker is not enough to advance that offset. A failover could lose the marker, and the last stable offset would then move
backward.

Transactions begin and end in offset order, so the oldest one is the first entry of an ordered dictionary.

As in Kafka, a segment that contains abort markers has a `.txnindex` file, sorted by marker offset. An entry has 34 bytes,
big-endian: the version (i16, 0), then the producer id, first offset, marker offset and last stable offset (i64 each). The
last field is the log's last stable offset once the marker is settled. Every aborted transaction that begins below it has
this entry or an earlier one, so a search can stop there.

New entries are buffered in memory and written in blocks, at the latest before a producer snapshot. After a crash,
`recovery.py` restores missing entries by replaying the log from that snapshot. `abort_counts.py` detects a lost file.

Source: Kafka `ProducerStateManager` (`ongoingTxns`, `unreplicatedTxns`), `AbortedTxn`, `TransactionIndex`.
"""

import errno
import struct
from bisect import bisect_left
from collections import OrderedDict
from typing import TYPE_CHECKING, ClassVar, Final, NamedTuple

from mypy_extensions import mypyc_attr

from strandline_broker.log.segments.index_file import IndexFile
from strandline_broker.seams.disk import Buffer, DiskError
from strandline_protocol.errors import DecodeError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from strandline_broker.log.disk.changes import FileChanges
    from strandline_broker.log.disk.files import ClosedFile, FileCache

ALL_SETTLED: Final = (1 << 63) - 1
"""The first unstable offset of a log that has no unsettled transaction."""


class AbortedTransaction(NamedTuple):
    """A transaction whose records `read_committed` consumers must skip. `last_offset` is the offset of its marker."""

    producer_id: int
    first_offset: int
    last_offset: int
    last_stable_offset: int


_ENTRY: Final = struct.Struct(">hqqqq")
_BLOCK_ENTRIES: Final = 512
"""The number of entries that a search reads at once, and that are buffered before a write."""


def encode_aborted(transactions: Iterable[AbortedTransaction]) -> bytes:
    """Return the bytes of a `.txnindex` file."""
    return b"".join([_ENTRY.pack(0, *transaction) for transaction in transactions])


def decode_aborted(data: Buffer) -> list[AbortedTransaction]:
    """Return the entries of a `.txnindex` file. Raises DecodeError."""
    if len(data) % _ENTRY.size:
        raise DecodeError(f"{len(data)} bytes is not a valid size for a transaction index")
    entries = []
    for version, *fields in _ENTRY.iter_unpack(data):
        if version != 0:
            raise DecodeError(f"unknown transaction index version {version}")
        if not any(fields):
            # A write to a removed file creates the file again, with zeros in place of the earlier entries.
            raise DecodeError("the transaction index has lost entries")
        entries.append(AbortedTransaction(*fields))
    return entries


@mypyc_attr(native_class=False)
class DamagedIndex(DiskError):  # noqa: N818 # named for the condition
    """The file of a transaction index is missing, too short or invalid. A verification of its segment rebuilds it."""


class TransactionIndex(IndexFile[AbortedTransaction]):
    """The aborted transactions whose markers lie in one segment, in the order of the markers.

    The first `_stored` entries are in the file, and the newer ones are buffered in `_tail`. Entries are numbered across
    both parts, and `_read` hides the boundary.
    """

    __slots__ = ("_has_changed",)

    entry_format: ClassVar[struct.Struct] = _ENTRY

    def __init__(self, files: FileCache, changes: FileChanges, path: str) -> None:
        super().__init__(files, changes, path)
        self._has_changed = False

    @property
    def is_dirty(self) -> bool:
        """Whether the index needs a `flush`."""
        return self._has_changed or self.write_failed

    @property
    def flushed_count(self) -> int:
        """The number of entries that the file has once the queued writes have finished."""
        return self._stored if self.is_dirty else len(self)

    def _encode(self, entries: Sequence[AbortedTransaction]) -> bytes:
        return encode_aborted(entries)

    def load(self, base_offset: int) -> bool:
        """Load the size of the index file. Return False if it is not a valid index for a segment at `base_offset`."""
        self._tail = []
        self._stored, partial_entry_bytes = divmod(self._files.open(self.path).size(), _ENTRY.size)
        first_and_last: list[AbortedTransaction] = []
        if self._stored:
            try:
                first_and_last = self._read(0, 1) + self._read(self._stored - 1, self._stored)
            except DiskError:
                return False
        if partial_entry_bytes:
            return False
        for entry in first_and_last:
            is_ordered = 0 <= entry.first_offset < entry.last_offset
            if not is_ordered or entry.last_offset < base_offset:
                return False
        return True

    def _read(self, start: int, end: int) -> list[AbortedTransaction]:
        """Return the entries `[start, end)`. Raises DiskError."""
        file_end = min(end, self._stored)
        from_file: list[AbortedTransaction] = []
        if start < file_end:
            size = (file_end - start) * _ENTRY.size
            data = self._read_file(size, start * _ENTRY.size)
            if len(data) != size:
                raise DamagedIndex(errno.EIO, "the index file was removed or truncated", self.path)
            try:
                from_file = decode_aborted(data)
            except DecodeError as error:
                raise DamagedIndex(errno.EIO, str(error), self.path) from error
        from_buffer = self._tail[max(start - self._stored, 0) : max(end - self._stored, 0)]
        return from_file + from_buffer

    def _read_file(self, size: int, position: int) -> bytes:
        """Read up to `size` bytes. A removed file has none. Raises DiskError."""
        try:
            return self._files.read(self.path, size, position)
        except FileNotFoundError:
            return b""

    def reopen(self) -> None:
        """Make the next read open the file by its name, because a cached descriptor still reads a removed file."""
        self._files.evict(self.path)

    def unchecked_entries(self) -> list[AbortedTransaction]:
        """Return all entries for a verification. A lost or invalid entry matches no marker. Raises DiskError."""
        data = self._read_file(self._stored * _ENTRY.size, 0) if self._stored else b""
        # Lost bytes are replaced with 0xff, which decodes to -1 in every field.
        padded = data.ljust(self._stored * _ENTRY.size, b"\xff")
        entries = []
        for version, producer_id, *offsets in _ENTRY.iter_unpack(padded):
            entries.append(AbortedTransaction(producer_id if version == 0 else -1, *offsets))
        return entries + self._tail

    def replace_first(self, count: int, transactions: Sequence[AbortedTransaction]) -> None:
        """Replace the first `count` entries. Raises DiskError."""
        later = self._read(count, len(self))
        self._has_changed = True
        # The file is overwritten and not truncated first, because recovery trusts an index that has lost entries.
        self._cuts += 1
        self._stored, self._tail = 0, [*transactions, *later]

    def correct(self, transactions: Iterable[AbortedTransaction]) -> None:
        """Add transactions, replacing the entries that have the same markers. Raises DiskError."""
        by_marker = {entry.last_offset: entry for entry in (*self._read(0, len(self)), *transactions)}
        self.replace_first(len(self), [by_marker[offset] for offset in sorted(by_marker)])

    def _first_from(self, offset: int) -> int:
        """Return the number of the first entry whose marker is at or above an offset."""
        return bisect_left(
            range(len(self)), offset, key=lambda number: self._read(number, number + 1)[0].last_offset
        )

    def overlapping(self, start: int, end: int) -> tuple[list[AbortedTransaction], bool]:
        """Return the aborted transactions that overlap the offsets `[start, end)`, and whether that list is complete.

        A transaction is indexed in the segment of its marker, which may be far after its records. If the second value is
        False, the caller must therefore search the next segments too. Raises DiskError.
        """
        transactions: list[AbortedTransaction] = []
        number, count = self._first_from(start), len(self)
        while number < count:
            for entry in self._read(number, number + _BLOCK_ENTRIES):
                if entry.first_offset < end:
                    transactions.append(entry)
                # Every transaction that began below `end` had ended by this marker, so no later entry can overlap.
                if entry.last_stable_offset >= end:
                    return transactions, True
            number += _BLOCK_ENTRIES
        return transactions, False

    def add(self, transactions: Iterable[AbortedTransaction]) -> None:
        """Append transactions whose markers follow all indexed ones."""
        self._has_changed = True
        self._tail += transactions
        if len(self._tail) >= _BLOCK_ENTRIES:
            self._spill(len(self._tail))

    def merge(self, transactions: Sequence[AbortedTransaction]) -> None:
        """Add the transactions that are not yet indexed, keeping the order. Raises DiskError."""
        known = {entry.last_offset: entry for entry in self._read(0, len(self))}
        missing = [entry for entry in transactions if entry.last_offset not in known]
        if not missing:
            return
        to_append = missing
        if known and missing[0].last_offset < max(known):
            # A missing entry belongs before an indexed one, so the whole index is written again.
            to_append = sorted([*known.values(), *missing], key=lambda entry: entry.last_offset)
            self.truncate_to(0)
        self._has_changed = True
        self._tail += to_append

    def flush(self) -> ClosedFile | None:
        """See `IndexFile.flush`."""
        self._has_changed = False
        return super().flush()

    def truncate_to(self, offset: int) -> None:
        """Drop the entries of markers at or above an offset. Raises DiskError."""
        kept_count = self._first_from(offset) if offset else 0
        changes_file = self._cut(kept_count)
        if changes_file:
            self._has_changed = True  # without a sync, a power loss could bring the entries back

    def to_bytes(self) -> bytes:
        """Return the complete index in its file format, including buffered entries. Raises DiskError."""
        return encode_aborted(self._read(0, len(self)))


class Transactions:
    """The unsettled transactions of one log.

    The log calls `begin` and `end` before it writes the batches, and that write can fail. The log therefore follows up
    with `keep` after a successful write, or with `undo` to roll back all calls since the last `keep`.
    """

    __slots__ = ("_changes", "_ended", "_open", "_unsettled", "aborted")

    def __init__(self) -> None:
        self._open: OrderedDict[int, int] = OrderedDict()
        """First offset -> producer id of the transactions without a marker, oldest first."""
        self._ended: OrderedDict[int, int] = OrderedDict()
        """Marker offset -> first offset of the transactions whose marker is not yet replicated, in marker order."""
        self._unsettled: OrderedDict[int, None] = OrderedDict()
        """First offsets of the open and the ended transactions, oldest first."""
        self._changes: list[tuple[int, int, int]] = []
        """(producer id, first offset, marker offset) of each `begin` and `end` since `keep`. A `begin` has marker -1."""
        self.aborted: list[AbortedTransaction] = []
        """Newly aborted transactions that the log has not yet collected for its indexes."""

    @property
    def first_unstable_offset(self) -> int:
        """First offset of the oldest transaction that is not settled, `ALL_SETTLED` if there is none."""
        return next(iter(self._unsettled), ALL_SETTLED)

    @property
    def oldest_open(self) -> tuple[int, int] | None:
        """(first offset, producer id) of the oldest transaction without a marker."""
        return next(iter(self._open.items()), None)

    def open_producer_ids(self) -> Iterable[int]:
        """Return the producers whose transactions have no marker, oldest transaction first."""
        return self._open.values()

    def begin(self, producer_id: int, first_offset: int) -> None:
        """Record the first batch of a transaction."""
        self._open[first_offset] = producer_id
        self._unsettled[first_offset] = None
        self._changes.append((producer_id, first_offset, -1))

    def end(self, producer_id: int, first_offset: int, marker_offset: int, *, committed: bool) -> None:
        """Record the marker of an open transaction."""
        del self._open[first_offset]
        self._ended[marker_offset] = first_offset
        self._changes.append((producer_id, first_offset, marker_offset))
        if not committed:
            # Once this marker is settled, consumers can read up to the oldest open transaction, or else past the marker.
            last_stable_offset = next(iter(self._open), marker_offset + 1)
            self.aborted.append(
                AbortedTransaction(producer_id, first_offset, marker_offset, last_stable_offset)
            )

    def copy_ended(self, other: Transactions) -> None:
        """Replace the ended transactions with those of `other`. A transaction that is open here stays open."""
        self._ended = OrderedDict(
            (marker_offset, first_offset)
            for marker_offset, first_offset in other._ended.items()
            if first_offset not in self._open
        )
        self._unsettled = OrderedDict.fromkeys(sorted([*self._open, *self._ended.values()]))

    def forget(self, first_offset: int) -> None:
        """Drop an open transaction without a marker. `undo` does not bring it back."""
        del self._open[first_offset]
        del self._unsettled[first_offset]

    def settle(self, high_watermark: int) -> None:
        """Settle the transactions whose markers are below `high_watermark`."""
        ended = self._ended
        while ended:
            marker_offset, first_offset = next(iter(ended.items()))
            if marker_offset >= high_watermark:
                break
            del ended[marker_offset]
            del self._unsettled[first_offset]

    def keep(self) -> None:
        """Make all changes final after the batches have been written."""
        self._changes.clear()

    def undo(self) -> None:
        """Roll back all changes since the last `keep`."""
        reopened = False
        while self._changes:
            producer_id, first_offset, marker_offset = self._changes.pop()
            if marker_offset < 0:
                del self._open[first_offset]
                del self._unsettled[first_offset]
            else:
                del self._ended[marker_offset]
                self._open[first_offset] = producer_id
                reopened = True
                if self.aborted and self.aborted[-1].last_offset == marker_offset:
                    self.aborted.pop()
        if reopened:
            # A reopened transaction was added at the end, but the oldest one must come first.
            self._open = OrderedDict(sorted(self._open.items()))
