"""Streaming validation of a segment's record batches, for brokers and for the `--deep` option of `strandline tier`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline_broker.wire.batch import HEADER_SIZE, MAGIC, crc_ok, read_header
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.reading.segment_check import WrongIndex

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline_broker.wire.batch import BatchHeader
    from strandline_tiered.formats.manifest import Entry
    from strandline_tiered.formats.segment_object import Tail


class BatchCheck:
    """A `LogCheck` that verifies each batch's checksum, offsets and leader epoch.

    Offsets may have gaps, because of compaction, but must not repeat. At most one chunk and one batch are in memory.
    """

    def __init__(self, entry: Entry) -> None:
        self._entry = entry
        # The bytes of an incomplete batch at the end of the last chunk.
        self._rest = bytearray()
        # The position of the next batch in the log, and the lowest offset and leader epoch that it may have.
        self._position = 0
        self._next_offset = entry.name.base_offset
        self._epoch = -1
        # Whether a batch begins at the entry's start position, without skipping any of the entry's records.
        self._start_seen = False
        self._indexes: _IndexCheck | None = None

    def expect_indexes(self, tail: Tail) -> None:
        """See `LogCheck.expect_indexes`."""
        self._indexes = _IndexCheck(*tail.index_entries())

    def feed(self, data: memoryview) -> None:
        """See `LogCheck.feed`."""
        if not self._rest:
            checked_bytes = self._check_batches(data)
            self._rest += data[checked_bytes:]
            return
        # The buffer grows in place, so that a large batch is not copied again for each chunk.
        self._rest += data
        with memoryview(self._rest) as view:
            checked_bytes = self._check_batches(view)
        del self._rest[:checked_bytes]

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
        """Validate the next batch's header and return the batch size. Runs again if the batch is still incomplete."""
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
            # Compaction may have removed the first batches of an object.
            self._start_seen = self._position == 0 or header.base_offset <= entry.start_offset
        self._next_offset, self._epoch = header.next_offset, header.leader_epoch
        if self._indexes is not None:
            self._indexes.add(self._position, header)
        return header.size

    def end(self) -> None:
        """See `LogCheck.end`."""
        if self._rest:
            raise FormatError(f"its log ends within the batch at {self._position}")
        if not self._start_seen:
            entry = self._entry
            raise FormatError(
                f"no batch that leads to offset {entry.start_offset} begins at {entry.start_position}"
            )
        if self._indexes is not None:
            self._indexes.end()


class _IndexCheck:
    """Matches the entries of both indexes with the batches, in order. A wrong entry stays unmatched until the end."""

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
