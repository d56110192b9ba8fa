"""The format of a segment object, which holds a sealed segment and all its metadata in one immutable object.

docs/formats.md describes every byte. The log comes first, in Kafka's format, so a tool that reads `.log` files can read
the beginning of an object. The *trailer* follows the log:

    log | block checksums | offset index | time index | aborted transactions | leader epochs | producers | footer

A store checksums at most whole objects, but readers fetch ranges, so each block of the log has its own CRC-32C. A reader
with the manifest entry fetches the trailer, [log_bytes, object_bytes), in one request. A reader that knows only the
object's size first fetches the fixed-length footer.
"""

import copy
import errno
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple
from uuid import UUID

from crc32c import crc32c

from strandline_tiered.formats.envelope import FormatError, UnsupportedVersion
from strandline_tiered.formats.epochs import History, history_of
from strandline_tiered.stores.object_store import PIECE_BYTES, PartsSource, Source, pieces, read_exactly

Buffer = bytes | bytearray | memoryview

MAGIC = b"STRNDSEG"
VERSION = 1
BLOCK_BYTES = 1 << 20
"""Size of a checksummed block of the log."""
_PIECES_PER_BLOCK = BLOCK_BYTES // PIECE_BYTES
"""A *piece* is the unit in which a `Source` is read for an upload. A block is a whole number of pieces."""

# The magic comes last, because the end of an object is read first. The CRC, version and magic keep their positions in all
# versions.
_HEAD = struct.Struct(">16siiqqqqQI")
_SECTION = struct.Struct(">QI")
_END = struct.Struct(">IHH8s")
# The trailer has six *sections* before the footer. The footer consists of `_HEAD` (the `SegmentInfo`, the log size and the
# block size), one `_SECTION` (length and CRC-32C) for each section, and `_END` (CRC-32C, length, version and magic).
_SECTIONS = 6
# The positions of the sections in the trailer. The last section has the producers.
_BLOCK_CHECKSUMS, _OFFSET_INDEX, _TIME_INDEX, _ABORTED, _EPOCHS = range(5)
FOOTER_BYTES = _HEAD.size + _SECTIONS * _SECTION.size + _END.size

_PARSED_TRAILER_BYTES = 4096
"""Approximate memory of the Python objects in a `Trailer`."""
_CHECKSUM = struct.Struct(">I")
_EPOCH = struct.Struct(">iq")
_OFFSET_ENTRY = struct.Struct(">II")
_TIME_ENTRY = struct.Struct(">qI")
ABORTED_ENTRY_BYTES = 34
"""Bytes of an entry of Kafka's `.txnindex`: version i16, producer id, first, last and last stable offset i64."""


class SegmentInfo(NamedTuple):
    """Identifies a segment. `leader_epoch` is the uploader's, offsets are [base, end), and timestamps are in ms or -1."""

    topic_id: UUID
    partition: int
    leader_epoch: int
    base_offset: int
    end_offset: int
    base_timestamp: int
    max_timestamp: int


class Companions(NamedTuple):
    """The files that accompany a log file, in Kafka's formats (docs/formats.md). A missing file is empty.

    `aborted_transactions` lists all aborted transactions that overlap the segment, even if their markers are in a later
    segment. `epochs` and `producers` are the leader epoch history and the producer snapshot at the segment's end.

    The indexes store *relative offsets*, which count from the segment's base offset.
    """

    offset_index: bytes = b""
    time_index: bytes = b""
    aborted_transactions: bytes = b""
    epochs: History = ()
    producers: bytes = b""


class ChecksummedLog:
    """A `Source` that detects whether a log file changes while it is being uploaded.

    The leader reads the file several times: to compute the block checksums, to verify the batches, and to upload them.
    The store checksums only the bytes of the last read, so it would accept a file that was damaged after the
    verification. This class records checksums during the first read, and raises OSError if a later read differs.
    """

    __slots__ = ("_log", "_running_crcs", "size")

    def __init__(self, log: Source) -> None:
        """Read the log once. Blocks. Raises SourceFailed."""
        self._log = log
        self.size = log.size
        # For each piece, the CRC-32C from the beginning of its block to the end of the piece.
        self._running_crcs: list[int] = []
        for number, piece in enumerate(pieces(log)):
            self._running_crcs.append(crc32c(piece, self._crc_before(number)))

    def reading_from(self, log: Source) -> ChecksummedLog:
        """Return a copy that enforces the same checksums on another source of the same bytes."""
        other = copy.copy(self)
        other._log = log
        return other

    def _crc_before(self, number: int) -> int:
        """Return the CRC-32C from which piece `number` continues. It is 0 for the first piece of a block."""
        return self._running_crcs[number - 1] if number % _PIECES_PER_BLOCK else 0

    @property
    def block_checksums(self) -> list[int]:
        """The CRC-32C of each block, which is the running checksum after the block's last piece."""
        count = len(self._running_crcs)
        ends = range(_PIECES_PER_BLOCK, count + _PIECES_PER_BLOCK, _PIECES_PER_BLOCK)
        return [self._running_crcs[min(end, count) - 1] for end in ends]

    def read(self, start: int, length: int) -> bytes | memoryview:
        """See `Source.read`."""
        # Checksums cover whole pieces, so the range is widened to piece boundaries.
        first_piece = start // PIECE_BYTES
        end_piece = _divide_rounding_up(start + length, PIECE_BYTES)
        data_start = first_piece * PIECE_BYTES
        data_end = min(end_piece * PIECE_BYTES, self.size)
        data = memoryview(read_exactly(self._log, data_start, data_end - data_start))
        for number in range(first_piece, end_piece):
            at = number * PIECE_BYTES - data_start
            if crc32c(data[at : at + PIECE_BYTES], self._crc_before(number)) != self._running_crcs[number]:
                raise OSError(
                    errno.EIO, f"the log has changed near byte {data_start + at} since it was first read"
                )
        return data[start - data_start : start - data_start + length]


class SegmentObject:
    """A `Source` for a segment object. Only the trailer is in memory, and the log is read from its own source."""

    __slots__ = ("_log", "_trailer", "log_bytes", "size")

    def __init__(self, log: Source, trailer: Sequence[bytes]) -> None:
        self._log = log
        self._trailer = PartsSource(trailer)
        self.log_bytes = log.size
        self.size = log.size + self._trailer.size

    def read(self, start: int, length: int) -> bytes | memoryview:
        """See `Source.read`."""
        # The range may lie in the log, in the trailer, or in both. This many of its bytes lie in the log.
        from_log = max(0, min(length, self.log_bytes - start))
        if from_log == length:
            return self._log.read(start, length)
        rest = self._trailer.read(max(0, start - self.log_bytes), length - from_log)
        return b"".join((self._log.read(start, from_log), rest)) if from_log else rest


def _divide_rounding_up(value: int, unit: int) -> int:
    return -(-value // unit)


def build(info: SegmentInfo, log: Source, companions: Companions) -> SegmentObject:
    """Return the object for a sealed segment. Blocks unless `log` is a `ChecksummedLog`. Raises SourceFailed."""
    if not isinstance(log, ChecksummedLog):
        log = ChecksummedLog(log)
    sections = (
        b"".join(map(_CHECKSUM.pack, log.block_checksums)),
        companions.offset_index,
        companions.time_index,
        companions.aborted_transactions,
        b"".join(_EPOCH.pack(*epoch) for epoch in companions.epochs),
        companions.producers,
    )
    return SegmentObject(log, (*sections, _footer(info, log.size, sections)))


def encode_indexes(
    base_offset: int, offset_entries: Sequence[tuple[int, int]], time_entries: Sequence[tuple[int, int]]
) -> tuple[bytes, bytes]:
    """Return the offset index and the time index with these entries. This is the inverse of `Trailer.index_entries`."""
    return (
        b"".join(_OFFSET_ENTRY.pack(offset - base_offset, position) for offset, position in offset_entries),
        b"".join(_TIME_ENTRY.pack(timestamp, offset - base_offset) for timestamp, offset in time_entries),
    )


def indexes_of(
    offset_index: bytes, time_index: bytes, offsets: range, positions: range
) -> tuple[bytes, bytes]:
    """Return the offset index and the time index for an object that holds only a range of a segment.

    `offsets` are the relative offsets of the range, and `positions` are its bytes in the log file. Entries outside the
    range are dropped, and the others are shifted to count from the beginning of the range.
    """
    return (
        b"".join(
            _OFFSET_ENTRY.pack(relative - offsets.start, at - positions.start)
            for relative, at in _OFFSET_ENTRY.iter_unpack(offset_index)
            if relative in offsets and at in positions
        ),
        b"".join(
            _TIME_ENTRY.pack(timestamp, relative - offsets.start)
            for timestamp, relative in _TIME_ENTRY.iter_unpack(time_index)
            if relative in offsets
        ),
    )


def indexes_below(companions: Companions, offsets: int) -> tuple[bytes, bytes, int]:
    """Return the indexes for a segment that is truncated to the relative offsets below `offsets`.

    A restore uses this when a restore point ends inside a segment. The result is the offset index, the time index, and
    the largest timestamp that remains in the time index, or -1 if that index is empty.
    """
    positions = [
        at for relative, at in _OFFSET_ENTRY.iter_unpack(companions.offset_index) if relative < offsets
    ]
    timestamps = [
        time for time, relative in _TIME_ENTRY.iter_unpack(companions.time_index) if relative < offsets
    ]
    return (
        companions.offset_index[: len(positions) * _OFFSET_ENTRY.size],
        companions.time_index[: len(timestamps) * _TIME_ENTRY.size],
        timestamps[-1] if timestamps else -1,
    )


def object_bytes_of(log_bytes: int, companions: Companions) -> int:
    """Return the size of the object that `build` returns."""
    offset_index, time_index, aborted, epochs, producers = companions
    block_count = _divide_rounding_up(log_bytes, BLOCK_BYTES)
    fixed_bytes = block_count * _CHECKSUM.size + len(epochs) * _EPOCH.size + FOOTER_BYTES
    return log_bytes + fixed_bytes + sum(map(len, (offset_index, time_index, aborted, producers)))


def _footer(info: SegmentInfo, log_bytes: int, sections: Sequence[bytes]) -> bytes:
    head = _HEAD.pack(info.topic_id.bytes, *info[1:], log_bytes, BLOCK_BYTES)
    body = head + b"".join(_SECTION.pack(len(section), crc32c(section)) for section in sections)
    return body + _END.pack(crc32c(body), FOOTER_BYTES, VERSION, MAGIC)


@dataclass(frozen=True, slots=True)
class Footer:
    """A parsed footer. `section_ranges` holds (start, end, CRC-32C) for each section of the object."""

    info: SegmentInfo
    log_bytes: int
    block_bytes: int
    section_ranges: tuple[tuple[int, int, int], ...]

    @property
    def has_aborted(self) -> bool:
        """Whether any aborted transaction overlaps the segment."""
        start, end, _ = self.section_ranges[_ABORTED]
        return end > start


def parse_footer(data: Buffer, object_bytes: int) -> Footer:
    """Parse the footer from at least the last FOOTER_BYTES of an object. Raises FormatError."""
    if len(data) < FOOTER_BYTES:
        raise FormatError(f"{len(data)} bytes are too few for a footer")
    data = memoryview(data)[-FOOTER_BYTES:]
    checksum, length, version, magic = _END.unpack(data[-_END.size :])
    if magic != MAGIC:
        raise FormatError("not a segment object: the magic bytes are missing at its end")
    if version != VERSION or length != FOOTER_BYTES:
        raise UnsupportedVersion(
            f"version {version} with a footer of {length} bytes is not supported by this release"
        )
    body = data[: -_END.size]
    if crc32c(body) != checksum:
        raise FormatError("the footer fails its checksum")
    topic_id, *numbers, log_bytes, block_bytes = _HEAD.unpack_from(body)
    position = log_bytes
    ranges = []
    for index in range(_SECTIONS):
        section_bytes, crc = _SECTION.unpack_from(body, _HEAD.size + index * _SECTION.size)
        ranges.append((position, position + section_bytes, crc))
        position += section_bytes
    if position + FOOTER_BYTES != object_bytes:
        raise FormatError(f"sections end at {position}, the object has {object_bytes} bytes")
    checksums_start, checksums_end, _ = ranges[_BLOCK_CHECKSUMS]
    checksum_bytes = checksums_end - checksums_start
    if block_bytes == 0 or checksum_bytes != _divide_rounding_up(log_bytes, block_bytes) * _CHECKSUM.size:
        raise FormatError("the number of checksums differs from the number of blocks")
    # Each remaining section consists of whole entries. The producer snapshot may have any length.
    entry_sizes = (_OFFSET_ENTRY.size, _TIME_ENTRY.size, ABORTED_ENTRY_BYTES, _EPOCH.size, 1)
    for (start, end, _), size in zip(ranges[1:], entry_sizes, strict=True):
        if (end - start) % size:
            raise FormatError(f"a section has {end - start} bytes, which is not a multiple of {size}")
    return Footer(SegmentInfo(UUID(bytes=topic_id), *numbers), log_bytes, block_bytes, tuple(ranges))


class Trailer:
    """The part of a segment object that follows the log. It locates offsets and timestamps, and verifies log bytes."""

    __slots__ = ("_sections", "footer", "size")

    def __init__(self, footer: Footer, sections: tuple[memoryview, ...], size: int) -> None:
        self.footer = footer
        self._sections = sections
        self.size = size
        """Approximate memory use in bytes."""

    @property
    def companions(self) -> Companions:
        """Copies of the segment's companion files."""
        _, offsets, times, aborted, epochs, producers = self._sections
        return Companions(bytes(offsets), bytes(times), bytes(aborted), _history(epochs), bytes(producers))

    @property
    def aborted_transactions(self) -> memoryview:
        """See `Companions.aborted_transactions`."""
        return self._sections[_ABORTED]

    def summary(self) -> Trailer:
        """Return a small copy with only the block checksums and the aborted transactions.

        A consumer that reads sequentially needs nothing else, so the cache can evict the indexes. The copy behaves as
        if its other sections were empty.
        """
        checksums, _, _, aborted, _, _ = self._sections
        sections = (bytes(checksums), b"", b"", bytes(aborted), b"", b"")
        size = len(checksums) + len(aborted) + _PARSED_TRAILER_BYTES
        return Trailer(self.footer, tuple(map(memoryview, sections)), size)

    def offset_entry(self, offset: int) -> tuple[int, int] | None:
        """Return (last offset, position) of the last indexed batch that ends at or below `offset`, if there is one."""
        base, index = self.footer.info.base_offset, self._sections[_OFFSET_INDEX]
        entries = range(len(index) // _OFFSET_ENTRY.size)
        count = bisect_right(entries, offset - base, key=_field(_OFFSET_ENTRY, index, 0))
        if count == 0:
            return None
        relative, position = _OFFSET_ENTRY.unpack_from(index, (count - 1) * _OFFSET_ENTRY.size)
        return base + relative, min(position, self.footer.log_bytes)

    def time_entry(self, timestamp: int) -> tuple[int, int] | None:
        """Return (largest timestamp, last offset) of the last indexed batch that is older than `timestamp` (ms)."""
        index = self._sections[_TIME_INDEX]
        entries = range(len(index) // _TIME_ENTRY.size)
        count = bisect_left(entries, timestamp, key=_field(_TIME_ENTRY, index, 0))
        if count == 0:
            return None
        indexed, relative = _TIME_ENTRY.unpack_from(index, (count - 1) * _TIME_ENTRY.size)
        return indexed, self.footer.info.base_offset + relative

    def index_entries(self) -> tuple[Iterator[tuple[int, int]], Iterator[tuple[int, int]]]:
        """Return all entries of both indexes, in the forms of `offset_entry` and `time_entry`."""
        base = self.footer.info.base_offset
        offset_entries = _OFFSET_ENTRY.iter_unpack(self._sections[_OFFSET_INDEX])
        time_entries = _TIME_ENTRY.iter_unpack(self._sections[_TIME_INDEX])
        return (
            ((base + relative, at) for relative, at in offset_entries),
            ((time, base + relative) for time, relative in time_entries),
        )

    def position_of(self, offset: int) -> int:
        """Return the position of a batch at or before the one that holds `offset`, provided that the index is correct.

        The result is 0 for an offset below the segment, and the last indexed position for an offset above it.
        """
        entry = self.offset_entry(offset)
        return entry[1] if entry is not None else 0

    def check(self, start: int, data: Buffer) -> None:
        """Verify the complete blocks in `data`, which begins at position `start` of the log. Raises FormatError."""
        block_bytes, log_bytes = self.footer.block_bytes, self.footer.log_bytes
        view = memoryview(data)
        if start + len(view) > log_bytes:
            raise FormatError(f"bytes up to {start + len(view)} of a log of {log_bytes}")
        first = -(-start // block_bytes)  # Rounds up, to the first block that begins within `data`.
        for block in range(first, len(self._sections[_BLOCK_CHECKSUMS]) // _CHECKSUM.size):
            begin, end = block * block_bytes, min((block + 1) * block_bytes, log_bytes)
            if end > start + len(view):
                return
            (expected,) = _CHECKSUM.unpack_from(self._sections[_BLOCK_CHECKSUMS], block * _CHECKSUM.size)
            if crc32c(view[begin - start : end - start]) != expected:
                raise FormatError(f"the log's bytes [{begin}, {end}) fail their checksum")


def _field(entry: struct.Struct, index: memoryview, field: int) -> Callable[[int], int]:
    """Return a function that reads one field of the n-th entry of an index, as the key of a binary search."""

    def read(number: int) -> int:
        value: int = entry.unpack_from(index, number * entry.size)[field]
        return value

    return read


def parse_trailer(data: Buffer, object_bytes: int) -> Trailer:
    """Parse the end of an object. `data` must include everything after the log. Raises FormatError."""
    footer = parse_footer(data, object_bytes)
    # The footer gives positions in the whole object, but `data` lacks this many bytes at the beginning.
    skipped = object_bytes - len(data)
    if footer.log_bytes < skipped:
        raise FormatError(f"the trailer begins at {footer.log_bytes}, before what was read ({skipped})")
    view = memoryview(data).toreadonly()
    sections = tuple(view[start - skipped : end - skipped] for start, end, _ in footer.section_ranges)
    for section, (start, _, checksum) in zip(sections, footer.section_ranges, strict=True):
        if crc32c(section) != checksum:
            raise FormatError(f"the section at {start} fails its checksum")
    _history(sections[_EPOCHS])  # Only validates the epochs.
    return Trailer(footer, sections, len(data))


def _history(section: memoryview) -> History:
    try:
        return history_of(_EPOCH.iter_unpack(section))
    except ValueError as error:
        raise FormatError(str(error)) from error
