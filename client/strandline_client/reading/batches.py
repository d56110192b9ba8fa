"""Finds the batches of a Fetch response that are intact and in order. This module does no I/O.

A broker sends its files without verifying them, so a response can have a damaged batch. A reader takes the batches before
the damage, and then fetches again. Repeated fetches of one offset make a Strandline broker verify and repair the batches
there (docs/design/log.md#damage-on-the-volume).

A batch's checksum does not cover its offset. If a flipped bit turns the offset 2 into 1026, the batch seems to follow a
gap that compaction has left, and a reader would skip the offsets up to 1025. Only the neighbouring batches contradict such
an offset. The first and the last batch of a response each lack a neighbour, so `probes` checks those if they are in doubt.
"""

from collections.abc import Iterator
from typing import NamedTuple

from strandline_protocol.batch import (
    LENGTH_OFFSET,
    LOG_OVERHEAD,
    MAGIC,
    MAGIC_OFFSET,
    BatchHeader,
    crc_ok,
    iter_batches,
    read_header,
)
from strandline_protocol.errors import DecodeError
from strandline_protocol.primitives import Buffer


class OldFormatError(DecodeError):
    """The records have a message format from before Kafka 0.11."""


class LogOffsets(NamedTuple):
    """What a successful fetch reports about a partition. These offsets can be older or newer than the records."""

    log_start: int
    stable_end: int
    """The last stable offset."""
    high_watermark: int


class IntactBatches(NamedTuple):
    """One or more consecutive batches at the start of a response."""

    data: memoryview
    first: BatchHeader
    last: BatchHeader
    is_last_in_doubt: bool
    """Whether the last batch begins at an unexpected offset, and has no successor that confirms this offset."""

    def surely_begin_at(self, offset: int) -> bool:
        """Return whether the first batch begins at `offset`, or contains it and ends where the second batch begins."""
        first = self.first
        if first.base_offset < offset < first.next_offset and first != self.last:
            return read_header(self.data, first.size).base_offset == first.next_offset
        return first.base_offset == offset


def intact_batches(data: Buffer, offset: int, log: LogOffsets) -> IntactBatches | None:
    """Return the batches before any damage in the response to a fetch of `offset`, or None if no batch is complete.

    Raises DecodeError if damage leaves no batch that reaches `offset`.
    """
    view = memoryview(data)
    previous: BatchHeader | None = None
    last: BatchHeader | None = None
    size, expected_offset, is_last_in_doubt = 0, offset, False
    try:
        for header in checked_headers(view):
            is_unexpected = header.base_offset != expected_offset
            if is_unexpected:
                if last is not None and header.base_offset < expected_offset:
                    # Either of the two batches may have the wrong offset, so the earlier one is dropped too.
                    size -= last.size
                    last, is_last_in_doubt = previous, True
                    raise DecodeError("its offsets overlap those of another batch")
                _check_within_log(header, offset, log)
            previous, last, is_last_in_doubt = last, header, is_unexpected
            size += header.size
            expected_offset = header.next_offset
    except DecodeError:
        if last is None or last.next_offset <= offset:
            raise
    if last is None:
        return None
    return IntactBatches(view[:size], read_header(view), last, is_last_in_doubt)


def _check_within_log(header: BatchHeader, fetched_offset: int, log: LogOffsets) -> None:
    if header.base_offset > fetched_offset and header.next_offset > log.high_watermark:
        raise DecodeError("its offset is beyond the end of the partition")
    if header.base_offset < 0 or header.next_offset <= min(log.log_start, fetched_offset):
        raise DecodeError("its offset is before the start of the partition")


def checked_headers(data: memoryview) -> Iterator[BatchHeader]:
    """Yield the header of each complete batch. Raises DecodeError at a wrong checksum, length or format version."""
    check_format(data, 0)
    for position, header in iter_batches(data):
        end = position + header.size
        if not crc_ok(data[position:end]):
            raise DecodeError("wrong checksum")
        yield header
        check_format(data, end)


def check_format(data: Buffer, position: int) -> None:
    """Raise DecodeError if the batch at `position` has another format than version 2."""
    if position + MAGIC_OFFSET >= len(data) or data[position + MAGIC_OFFSET] == MAGIC:
        return
    batch = memoryview(data)[position:]
    size = LOG_OVERHEAD + int.from_bytes(batch[LENGTH_OFFSET:LOG_OVERHEAD])
    # The checksum does not cover the format version, so a correct checksum reveals a damaged version.
    if batch[MAGIC_OFFSET] > MAGIC or crc_ok(batch[:size]):
        raise DecodeError(f"format version {batch[MAGIC_OFFSET]}")
    raise OldFormatError("a batch is damaged, or has the message format of Kafka 0.10 or older")
