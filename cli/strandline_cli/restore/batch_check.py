"""Streaming validation of a segment's record batches, for the `--deep` option of `strandline tier`."""

from __future__ import annotations

from strandline_broker.wire.batch import HEADER_SIZE, MAGIC, crc_ok, read_header
from strandline_tiered.envelope import FormatError
from strandline_tiered.manifest import Entry


class BatchCheck:
    """A `LogCheck` that verifies each batch's checksum, offsets and leader epoch.

    Offsets may have gaps, because of compaction, but must not repeat. At most one chunk and one batch are in memory.
    """

    def __init__(self, entry: Entry) -> None:
        self._entry = entry
        self._rest = b""
        self._position = 0
        self._next_offset = entry.name.base_offset
        self._epoch = -1
        self._start_seen = False

    def feed(self, data: memoryview) -> None:
        """See `LogCheck.feed`."""
        view = memoryview(self._rest + bytes(data)) if self._rest else data
        at = 0
        while at + HEADER_SIZE <= len(view):
            size = self._check_header(view, at)
            if at + size > len(view):
                break
            if not crc_ok(view[at : at + size]):
                raise FormatError(f"the batch at {self._position} does not match its checksum")
            at += size
            self._position += size
        self._rest = bytes(view[at:])

    def _check_header(self, view: memoryview, at: int) -> int:
        """Validate the next batch's header and return the batch size. Runs again if the batch is still incomplete."""
        header = read_header(view, at)
        entry, where = self._entry, f"the batch at {self._position}"
        if header.magic != MAGIC or header.size < HEADER_SIZE or header.last_offset_delta < 0:
            raise FormatError(f"there is no batch at {self._position}")
        if self._position + header.size > entry.log_bytes:
            raise FormatError(f"{where} extends past the end of the log")
        if at + header.size > len(view):
            return header.size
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
