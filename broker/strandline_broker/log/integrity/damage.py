"""Finds the damaged ranges of a segment file, and the intact batches around them.

A disk can corrupt stored bytes. A broker that knows exactly which batches are affected can repair just those from another
replica, and keep everything else. `scan_segment` therefore does not stop at a bad batch, but searches for the next intact
one. For example, if the second of three batches has a wrong checksum, it yields the first batch, a `DamagedRange` with
the bytes and offsets of the second one, and the third batch.

A batch's checksum does not cover the first fields of its header, so each of them needs another check:

| field | how damage shows |
|---|---|
| base offset | the batch does not begin where the previous one ends |
| length | the checksum is computed over the wrong bytes |
| leader epoch | it differs from the epoch that the log has recorded for this offset |
| magic byte | it is not 2 |

The base offset is the hard case, because compaction leaves legitimate *gaps* between the offsets of two batches. The scan
accepts a gap if the log may have one there, or if the following batch confirms the offset.

`flipped_batch` answers a second question, for recovery: whether a bad batch at the end of a log was damaged after it was
written, or was only partly written before a crash.
"""

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from crc32c import crc32c

from strandline_broker.log.segments.scan import CorruptBatch, check_header, iter_verified
from strandline_broker.log.state.checksums import find_flipped_bit
from strandline_protocol.batch import (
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

    from strandline_protocol.file_range import ReadableFile

MAX_BATCH_BYTES: Final = 256 << 20
"""The largest batch that any setting allows. A damaged length field is not followed beyond this size."""
#: How much of the file the search for the next header reads at a time.
_SEARCH_BYTES: Final = 1 << 20
_HEADER_START: Final = re.compile(rb"(?=\x00.{15}\x02)", re.DOTALL)
"""Matches where a header may begin: the highest byte of its base offset is 0, and its magic byte is 2.

The pattern is a lookahead and consumes nothing, so a false match cannot hide a real header that overlaps it.
"""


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
    """The offset at which the segment ends. All its records lie below this offset."""
    allows_gap: Callable[[int, BatchHeader], bool]
    """Takes the offset at which a batch should begin, and the header of a batch that begins later.

    Returns whether the offsets in between may be missing, for example because of compaction.
    """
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
        # The search for an intact batch normally begins at the damaged batch. One case below moves it further.
        search_from = 0
        try:
            for batch in iter_verified(file, position, end):
                position, header = batch
                base_offset = header.base_offset
                batch_end_offset = base_offset + header.last_offset_delta + 1
                if base_offset != next_offset or batch_end_offset > end_offset:
                    if not _follows_valid_gap(file, position, end, header, next_offset, expected):
                        reason = f"offset {base_offset} where {next_offset} was expected"
                        raise CorruptBatch(file.path, position, reason)
                    if _overlaps_next(file, position, end, header, next_offset):
                        # Either of the two batches may have the wrong offset, so the damaged range includes both.
                        search_from = position + header.size
                        raise CorruptBatch(
                            file.path, position, f"offset {base_offset} overlaps the next batch"
                        )

                epoch_fault = find_epoch_fault(header, epoch_of)
                if epoch_fault is not None:
                    raise CorruptBatch(file.path, position, epoch_fault)

                yield batch
                next_offset = batch_end_offset
        except CorruptBatch as error:
            search_from = max(error.position, search_from)
            position, intact_offset = _next_intact(file, search_from, end, next_offset, expected)
            yield DamagedRange(error.position, position, next_offset, intact_offset, error.reason)
            next_offset = intact_offset
        else:
            return


def find_epoch_fault(header: BatchHeader, epoch_of: Callable[[int], int]) -> str | None:
    """Return what is wrong with a batch's leader epoch, or None. `epoch_of` is that of `Expected`."""
    expected_epoch = epoch_of(header.base_offset)
    if expected_epoch < 0:
        # The known epochs begin at the log start, which may lie within this batch.
        expected_epoch = epoch_of(header.last_offset)
    both_epochs_known = expected_epoch >= 0 and header.leader_epoch != -1
    if both_epochs_known and header.leader_epoch != expected_epoch:
        return f"leader epoch {header.leader_epoch}, not {expected_epoch}"
    return None


def _follows_valid_gap(
    file: ReadableFile, position: int, end: int, header: BatchHeader, next_offset: int, expected: Expected
) -> bool:
    """Return whether a gap in the log, and not damage, explains why a batch does not have the expected offsets."""
    if header.base_offset < next_offset or header.next_offset > expected.end_offset:
        return False
    if expected.allows_gap(next_offset, header):
        return True
    return _is_offset_confirmed(file, position, end, header, expected.end_offset)


def _header_at(file: ReadableFile, position: int, end: int) -> BatchHeader | None:
    """Return the unchecked header at `position`, or None if there is no room for one before `end`."""
    if position + HEADER_SIZE > end:
        return None
    data = file.pread(HEADER_SIZE, position)
    return read_header(data) if len(data) == HEADER_SIZE else None


def _is_offset_confirmed(
    file: ReadableFile, position: int, end: int, header: BatchHeader, end_offset: int
) -> bool:
    """Return whether what follows a batch confirms its base offset, so that the gap before the batch is real.

    A log can have gaps that it does not know of, because earlier versions copied compacted logs without recording that.
    Such a gap can be told from damage. If damage had raised the base offset in a log without gaps, the batch would
    overlap the next one, or would not end where the segment ends.
    """
    next_header = _header_at(file, position + header.size, end)
    if next_header is None:
        return header.next_offset == end_offset
    if next_header.magic != MAGIC:
        return False
    overlaps = next_header.base_offset < header.next_offset
    return not overlaps and next_header.base_offset < end_offset


def _overlaps_next(
    file: ReadableFile, position: int, end: int, header: BatchHeader, lowest_offset: int
) -> bool:
    """Return whether a batch that follows a gap overlaps the next batch, in a way that a raised base offset explains.

    `lowest_offset` is where the batch would begin without the gap. If the two batches would overlap even then, the fault
    lies with the next batch alone, and the result is False.
    """
    next_header = _header_at(file, position + header.size, end)
    if next_header is None:
        return False
    overlaps = next_header.base_offset < header.next_offset
    would_fit = next_header.base_offset > lowest_offset + header.last_offset_delta
    return overlaps and would_fit


def _next_intact(
    file: ReadableFile, damaged: int, end: int, first_offset: int, expected: Expected
) -> tuple[int, int]:
    """Return the position and base offset of the first intact batch after the damaged one at the position `damaged`.

    `first_offset` is the first offset that the damage affects. If no intact batch follows, the result is `end` and the
    segment's end offset, so the damage extends over the rest of the segment.
    """
    for position in _possible_batch_positions(file, damaged, end):
        header = _header_at(file, position, end)
        if header is None:
            continue
        # The damaged batch had at least the offset `first_offset`, so an intact batch begins above it.
        if header.base_offset <= first_offset or header.last_offset >= expected.end_offset:
            continue
        try:
            check_header(header, file.path, position, min(end, position + MAX_BATCH_BYTES))
        except CorruptBatch:
            continue
        if expected.epoch_of(header.base_offset) not in (-1, header.leader_epoch):
            continue
        data = file.pread(header.size, position)
        if crc_ok(memoryview(data)):
            return position, header.base_offset
    return end, expected.end_offset


def _possible_batch_positions(file: ReadableFile, damaged: int, end: int) -> Iterator[int]:
    """Yield the positions after the batch at `damaged` at which another batch may begin.

    The position that the damaged batch's length gives comes first. A search for headers is less reliable, because a
    record's value may itself contain a batch.
    """
    header = _header_at(file, damaged, end)
    if header is not None and HEADER_SIZE <= header.size <= MAX_BATCH_BYTES:
        # If the checksum or the length is wrong by one bit, the true length is known.
        true_header = flipped_batch(file, damaged, end, header.base_offset)
        yield damaged + (header.size if true_header is None else true_header.size)
    for start in range(damaged + HEADER_SIZE, end, _SEARCH_BYTES):
        chunk = file.pread(min(_SEARCH_BYTES + HEADER_SIZE, end - start), start)
        for match in _HEADER_START.finditer(chunk):
            yield start + match.start()


def flipped_batch(file: ReadableFile, position: int, end: int, next_offset: int) -> BatchHeader | None:
    """Return the true header of a batch that differs from a valid one in exactly one bit, or None for other damage.

    A crash during a write loses whole sectors, so a batch with one wrong bit has all its records. It may have been
    acknowledged, so recovery must not truncate it. `next_offset` is the offset at which the batch should begin.

    The result only classifies the damage, and the batch still needs a repair. A checksum of 32 bits is too weak to
    correct the records of a large batch reliably.
    """
    header = _header_at(file, position, end)
    if header is None:
        return None

    data = _read_batch(file, position, end, header.length)
    if _has_valid_checksum(data):
        return _correct_unchecked_field(header, next_offset)
    if header.magic != MAGIC or header.base_offset < next_offset:
        return None  # the checksum fails too, so more than one bit is wrong

    # A flipped bit in the length makes the checksum cover the wrong bytes, so try each length that is one bit away.
    unsigned_length = header.length % (1 << 32)
    for bit in range(32):
        length = unsigned_length ^ (1 << bit)
        if _has_valid_checksum(_read_batch(file, position, end, length)):
            return header._replace(length=length)
    if data is None:
        return None
    return _correct_checked_bytes(header, data)


def _read_batch(file: ReadableFile, position: int, end: int, length: int) -> bytes | None:
    """Return the bytes that a batch with this length field would have, or None if the length is impossible."""
    size = LOG_OVERHEAD + length
    if size < HEADER_SIZE or size > min(end - position, MAX_BATCH_BYTES):
        return None
    return file.pread(size, position)


def _has_valid_checksum(data: bytes | None) -> bool:
    return data is not None and crc_ok(memoryview(data))


def _correct_unchecked_field(header: BatchHeader, next_offset: int) -> BatchHeader | None:
    """Undo one flipped bit in the magic byte or in the base offset, which the checksum does not cover."""
    # Both fields are signed. The remainders give their bits as they are stored.
    if header.magic != MAGIC:
        wrong_bits = (header.magic % 256) ^ MAGIC
        return header._replace(magic=MAGIC) if wrong_bits.bit_count() == 1 else None
    wrong_bits = (header.base_offset ^ next_offset) % (1 << 64)
    return header._replace(base_offset=next_offset) if wrong_bits.bit_count() == 1 else None


def _correct_checked_bytes(header: BatchHeader, data: bytes) -> BatchHeader | None:
    """Return the true header if one bit is flipped in the checksum or in the bytes that it covers."""
    covered = data[ATTRIBUTES_OFFSET:]
    if (crc32c(covered) ^ header.crc).bit_count() == 1:
        return header  # the flipped bit is in the stored checksum
    corrected = find_flipped_bit(covered, header.crc)
    if corrected is None:
        return None
    return read_header(data[:ATTRIBUTES_OFFSET] + corrected[:HEADER_SIZE])
