"""Checks that a segment object in the bucket contains valid record batches.

A segment object consists of the segment's log, which is a series of record batches, followed by its indexes. The object's
entry in the manifest says what offsets to expect in it. A broker's scrub and the `--deep` option of the command line
compare the two with a `BatchCheck`.

An object can be large, so the check takes the log in chunks, which may end in the middle of a batch:

    check = BatchCheck(entry)
    check.expect_indexes(trailer)    # optional: also compare the indexes with the batches
    for chunk in chunks:
        check.feed(chunk)
    check.end()

`BatchCheck.feed` and `BatchCheck.end` raise FormatError for an invalid log. A wrong index raises WrongIndex at the end.
"""

from typing import TYPE_CHECKING

from strandline_protocol.batch import HEADER_SIZE, MAGIC, BatchHeader, crc_ok, read_header
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.reading.segment_check import WrongIndex

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline_tiered.formats.manifest import Entry
    from strandline_tiered.formats.segment_object import Trailer


class BatchCheck:
    """A `LogCheck` that verifies each batch's checksum, offsets and leader epoch.

    Offsets may have gaps, because of compaction, but must not repeat. At most one chunk and one batch are in memory.
    """

    def __init__(self, entry: Entry) -> None:
        self._entry = entry
        # The bytes of an incomplete batch at the end of the last chunk.
        self._incomplete_batch = bytearray()
        # The position of the next batch in the log, and the lowest offset and leader epoch that it may have.
        self._position = 0
        self._next_offset = entry.name.base_offset
        self._epoch = -1
        # An entry may use only the later part of its object, so it gives readers a byte position at which to start. This
        # becomes true if a batch begins exactly there, and starting there skips none of the entry's records.
        self._start_seen = False
        self._indexes: _IndexCheck | None = None

    def expect_indexes(self, trailer: Trailer) -> None:
        """Also compare the batches with the indexes in the object's `trailer`. Call this before `feed`."""
        self._indexes = _IndexCheck(*trailer.index_entries())

    def feed(self, data: memoryview) -> None:
        """Check the batches that the next chunk of the log completes, and keep the remaining bytes. Raises FormatError."""
        if not self._incomplete_batch:
            checked_bytes = self._check_batches(data)
            self._incomplete_batch += data[checked_bytes:]
            return
        # The buffer grows in place, so that a large batch is not copied again for each chunk.
        self._incomplete_batch += data
        with memoryview(self._incomplete_batch) as view:
            checked_bytes = self._check_batches(view)
        del self._incomplete_batch[:checked_bytes]

    def _check_batches(self, view: memoryview) -> int:
        """Check the complete batches, and return their size."""
        at = 0
        while at + HEADER_SIZE <= len(view):
            size = self._check_header(view, at)
            if at + size > len(view):
                break
            if not crc_ok(view[at : at + size]):
                raise FormatError(f"the batch at {self._position} does not match its checksum")
            at += size
            self._position += size
        return at

    def _check_header(self, view: memoryview, at: int) -> int:
        """Validate the header of the batch at `at`, and return the batch's size.

        If `view` has the whole batch, this also records the batch's offsets and epoch for the check of the next one.
        Otherwise it changes nothing, and is called for the same batch again when more bytes have arrived.
        """
        header = read_header(view, at)
        entry, where = self._entry, f"the batch at {self._position}"
        if header.magic != MAGIC or header.size < HEADER_SIZE or header.last_offset_delta < 0:
            raise FormatError(f"there is no batch at {self._position}")
        if self._position + header.size > entry.log_bytes:
            raise FormatError(f"{where} extends past the end of the log")
        if at + header.size > len(view):
            return header.size  # the other checks change the state, so they wait for the complete batch
        if header.base_offset < self._next_offset or header.next_offset > entry.end_offset:
            raise FormatError(
                f"{where} has offsets {header.base_offset} to {header.last_offset}, outside the expected range "
                f"{self._next_offset} to {entry.end_offset - 1}"
            )
        if not self._epoch <= header.leader_epoch <= entry.name.leader_epoch:
            raise FormatError(f"{where} has leader epoch {header.leader_epoch}, after {self._epoch}")
        if self._position == entry.start_position:
            # A start at position 0 skips nothing, even if compaction has removed the records at the entry's first
            # offsets. Any later batch must begin at or before the entry's first offset.
            self._start_seen = self._position == 0 or header.base_offset <= entry.start_offset
        self._next_offset, self._epoch = header.next_offset, header.leader_epoch
        if self._indexes is not None:
            self._indexes.add(self._position, header)
        return header.size

    def end(self) -> None:
        """Make the checks that need the whole log. Call this after the last chunk. Raises FormatError, WrongIndex."""
        if self._incomplete_batch:
            raise FormatError(f"its log ends within the batch at {self._position}")
        if not self._start_seen:
            entry = self._entry
            raise FormatError(
                f"no batch that leads to offset {entry.start_offset} begins at {entry.start_position}"
            )
        if self._indexes is not None:
            self._indexes.end()


class _IndexCheck:
    """Checks that every entry of the offset index and the time index points to a real batch.

    The indexes are sparse and in the order of the log, so each batch is compared only with the next unmatched entry of
    each index. A wrong entry never matches. It is therefore still the next entry when `end` is called, which reports it.
    """

    def __init__(self, offsets: Iterator[tuple[int, int]], times: Iterator[tuple[int, int]]) -> None:
        """`offsets` yields (last offset, position), and `times` yields (max timestamp, last offset)."""
        self._offsets, self._times = offsets, times
        # The first unmatched entry of each index, or None once all have matched.
        self._offset_entry = next(offsets, None)
        self._time_entry = next(times, None)

    def add(self, position: int, header: BatchHeader) -> None:
        if self._offset_entry == (header.last_offset, position):
            self._offset_entry = next(self._offsets, None)
        if self._time_entry == (header.max_timestamp, header.last_offset):
            self._time_entry = next(self._times, None)

    def end(self) -> None:
        if self._offset_entry is not None:
            offset, position = self._offset_entry
            raise WrongIndex(f"no batch at {position} ends with offset {offset}, as its offset index says")
        if self._time_entry is not None:
            timestamp, offset = self._time_entry
            raise WrongIndex(
                f"no batch ends with offset {offset} at time {timestamp}, as its time index says"
            )
