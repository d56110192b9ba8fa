"""Finds the damaged ranges of a segment file, and the intact batches around them.

A batch's checksum does not cover its base offset, length, leader epoch and magic byte. These fields are checked against
the neighbouring batches and the log's leader epochs. After a damaged batch, the scan searches for the next intact one, so
one flipped bit affects one batch and not the rest of the segment.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from crc32c import crc32c

from strandline_broker.log.checksums import find_flipped_bit
from strandline_broker.log.scan import CorruptBatch, check_header, iter_verified
from strandline_broker.wire.batch import (
    ATTRIBUTES_OFFSET,
    HEADER_SIZE,
    LOG_OVERHEAD,
    MAGIC,
    BatchHeader,
    crc_ok,
    read_header,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline_broker.seams.disk import ReadableFile

MAX_BATCH_BYTES: Final = 256 << 20
"""The largest batch that any setting allows. A damaged length field is not followed beyond this size."""
_SEARCH_BYTES: Final = 1 << 20
_HEADER_START: Final = re.compile(rb"(?=\x00.{15}\x02)", re.DOTALL)
"""The highest byte of a base offset, and the magic byte."""


class DamagedRange(NamedTuple):
    """The bytes `[start, end)` of a segment file, which held the offsets `[first_offset, end_offset)`."""

    start: int
    end: int
    first_offset: int
    end_offset: int
    reason: str

    @property
    def records(self) -> str:
        """The affected offsets, for messages."""
        return f"records {self.first_offset} to {max(self.end_offset - 1, self.first_offset)}"


@dataclass(frozen=True, slots=True)
class Expected:
    """What the log knows about a segment's batches without reading them."""

    end_offset: int
    """No batch reaches this offset."""
    allows_gap: Callable[[int, BatchHeader], bool]
    """Whether the offsets from the given one up to the batch may be missing, for example because of compaction."""
    epoch_of: Callable[[int], int] = lambda _: -1
    """Returns the leader epoch of an offset, or -1 if it is unknown."""


def scan_segment(
    file: ReadableFile, position: int, end: int, next_offset: int, expected: Expected
) -> Iterator[tuple[int, BatchHeader] | DamagedRange]:
    """Yield the position and header of each intact batch in `[position, end)`, and each damaged range, in order.

    `next_offset` is the offset at which the first batch should begin. Blocks. Raises DiskError.
    """
    end_offset, epoch_of = expected.end_offset, expected.epoch_of
    while position < end:
        search_from = 0
        try:
            for batch in iter_verified(file, position, end):
                position, header = batch
                base_offset = header.base_offset
                following = base_offset + header.last_offset_delta + 1
                if base_offset != next_offset or following > end_offset:
                    if (
                        base_offset < next_offset
                        or following > end_offset
                        or not (
                            expected.allows_gap(next_offset, header)
                            or _is_confirmed(file, position, end, header, end_offset)
                        )
                    ):
                        raise CorruptBatch(
                            file.path, position, f"offset {base_offset} where {next_offset} was expected"
                        )
                    if _overlaps_next(file, position, end, header, next_offset):
                        search_from = position + header.size  # either batch may have the wrong offset
                        raise CorruptBatch(
                            file.path, position, f"offset {base_offset} overlaps the next batch"
                        )
                if (epoch := epoch_of(base_offset)) < 0:
                    epoch = epoch_of(
                        following - 1
                    )  # the epochs begin at the log start, which may be in this batch
                if header.leader_epoch != epoch >= 0 and header.leader_epoch != -1:
                    raise CorruptBatch(
                        file.path, position, f"leader epoch {header.leader_epoch}, not {epoch}"
                    )
                yield batch
                next_offset = following
        except CorruptBatch as error:
            start = error.position
            position, following = _next_intact(file, max(start, search_from), end, next_offset, expected)
            yield DamagedRange(start, position, next_offset, following, error.reason)
            next_offset = following
        else:
            return


def _header_at(file: ReadableFile, position: int, end: int) -> BatchHeader | None:
    data = file.pread(HEADER_SIZE, position) if position + HEADER_SIZE <= end else b""
    return read_header(data) if len(data) == HEADER_SIZE else None


def _is_confirmed(file: ReadableFile, position: int, end: int, header: BatchHeader, end_offset: int) -> bool:
    """Return whether what follows a batch confirms its offset, so that the gap before it is real.

    Earlier versions copied compacted logs without recording that they have gaps. In a log without gaps, a batch whose
    offset is too high overlaps the next one.
    """
    following = _header_at(file, position + header.size, end)
    if following is None:
        return header.next_offset == end_offset
    return following.magic == MAGIC and header.next_offset <= following.base_offset < end_offset


def _overlaps_next(
    file: ReadableFile, position: int, end: int, header: BatchHeader, lowest_offset: int
) -> bool:
    """Return whether the next batch begins below the end of this one, but would fit if this one began lower."""
    following = _header_at(file, position + header.size, end)
    return (
        following is not None
        and lowest_offset + header.last_offset_delta < following.base_offset < header.next_offset
    )


def _next_intact(
    file: ReadableFile, damaged: int, end: int, first_offset: int, expected: Expected
) -> tuple[int, int]:
    """Return the position and base offset of the first intact batch after `damaged`, or the ends of the segment."""
    for position in _candidates(file, damaged, end):
        header = _header_at(file, position, end)
        if (
            header is None
            or not first_offset < header.base_offset <= header.last_offset < expected.end_offset
        ):
            continue
        try:
            check_header(header, file.path, position, min(end, position + MAX_BATCH_BYTES))
        except CorruptBatch:
            continue
        if expected.epoch_of(header.base_offset) in (-1, header.leader_epoch) and crc_ok(
            memoryview(file.pread(header.size, position))
        ):
            return position, header.base_offset
    return end, expected.end_offset


def _candidates(file: ReadableFile, damaged: int, end: int) -> Iterator[int]:
    """Yield the positions at which a batch may begin. A record's value may contain a batch, so the length comes first."""
    header = _header_at(file, damaged, end)
    if header is not None and HEADER_SIZE <= header.size <= MAX_BATCH_BYTES:
        # If the checksum or the length is wrong by one bit, the true length is known.
        flipped = flipped_batch(file, damaged, end, header.base_offset)
        yield damaged + (flipped or header).size
    for start in range(damaged + HEADER_SIZE, end, _SEARCH_BYTES):
        chunk = file.pread(min(_SEARCH_BYTES + HEADER_SIZE, end - start), start)
        yield from (start + match.start() for match in _HEADER_START.finditer(chunk))


def flipped_batch(file: ReadableFile, position: int, end: int, next_offset: int) -> BatchHeader | None:
    """Return the true header of a batch that differs from a valid one in exactly one bit, or None for other damage.

    A crash tears a write into whole sectors, so such a batch was written completely. The result only classifies the
    damage. A checksum of 32 bits is too weak to correct the records of a large batch.
    """
    header = _header_at(file, position, end)
    if header is None:
        return None

    def read(length: int) -> bytes | None:
        fits = HEADER_SIZE <= LOG_OVERHEAD + length <= min(end - position, MAX_BATCH_BYTES)
        return file.pread(LOG_OVERHEAD + length, position) if fits else None

    def is_valid(data: bytes | None) -> bool:
        return data is not None and crc_ok(memoryview(data))

    data = read(header.length)
    if is_valid(data):
        if header.magic != MAGIC:
            return header._replace(magic=MAGIC) if (header.magic % 256 ^ MAGIC).bit_count() == 1 else None
        is_flip = ((header.base_offset ^ next_offset) % (1 << 64)).bit_count() == 1
        return header._replace(base_offset=next_offset) if is_flip else None
    if header.magic != MAGIC or header.base_offset < next_offset:
        return None
    for bit in range(32):
        if is_valid(read(length := header.length % (1 << 32) ^ 1 << bit)):
            return header._replace(length=length)
    if data is None:
        return None
    covered = data[ATTRIBUTES_OFFSET:]
    if (crc32c(covered) ^ header.crc).bit_count() == 1:
        return header
    corrected = find_flipped_bit(covered, header.crc)
    return read_header(data[:ATTRIBUTES_OFFSET] + corrected[:HEADER_SIZE]) if corrected is not None else None
