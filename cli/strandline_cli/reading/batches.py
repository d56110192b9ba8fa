"""Finds the batches of a Fetch response that a reader can trust. This module does no I/O.

A broker sends its files without verifying them, so a response can have a damaged batch. A reader takes the batches before
the damage, and then fetches again. Repeated fetches of one offset make a Strandline broker verify and repair the batches
there (design 6.7).

A batch's checksum does not cover its offset. If a flipped bit turns the offset 2 into 1026, the batch seems to follow a
gap that compaction has left, and a reader would skip the offsets up to 1025. Only the next batch or the high watermark
can contradict such an offset.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from strandline_broker.errors import DecodeError
from strandline_broker.wire.batch import crc_ok, iter_batches
from strandline_broker.wire.primitives import Buffer
from strandline_cli.reading.source import check_format


class _Batch(NamedTuple):
    """A batch with a correct checksum."""

    offsets: range
    end_position: int
    """Where the batch ends in the response, in bytes."""
    follows_gap: bool
    """Whether wanted offsets are missing before the batch."""


def intact_batches(data: Buffer, wanted: range, high_watermark: int) -> Buffer:
    """Return the trusted batches at the start of a response to a fetch of the offsets `wanted`.

    Raises DecodeError if damage leaves no batch with a wanted offset.
    """
    trusted: list[_Batch] = []
    try:
        for batch in _checked_batches(data, wanted.start, high_watermark):
            previous_end = trusted[-1].offsets.stop if trusted else 0
            if batch.offsets.start < previous_end:
                del trusted[-1:]  # Either of the two batches may have the wrong offset.
                raise DecodeError("the offsets of two batches overlap")
            if previous_end >= wanted.stop:
                return data[: trusted[-1].end_position]
            trusted.append(batch)
    except DecodeError:
        if not trusted or trusted[-1].offsets.stop <= wanted.start:
            raise
    if not trusted:
        return b""
    can_advance_without_last = len(trusted) > 1 and trusted[-2].offsets.stop > wanted.start
    if trusted[-1].follows_gap and can_advance_without_last:
        trusted.pop()  # The next response begins with this batch, and may have a successor that confirms the gap.
    return data[: trusted[-1].end_position]


def _checked_batches(data: Buffer, start_offset: int, high_watermark: int) -> Iterator[_Batch]:
    """Yield the complete batches. Raises DecodeError at the first one that is damaged in itself."""
    view = memoryview(data)
    expected_offset = start_offset
    check_format(view, 0)
    for position, header in iter_batches(view):
        end_position = position + header.size
        if not crc_ok(view[position:end_position]):
            raise DecodeError("a batch fails its checksum")
        follows_gap = header.base_offset > expected_offset
        if follows_gap and header.next_offset > high_watermark:
            raise DecodeError("a batch has an offset beyond the end of the partition")
        yield _Batch(range(header.base_offset, header.next_offset), end_position, follows_gap)
        expected_offset = max(header.next_offset, start_offset)
        check_format(view, end_position)
