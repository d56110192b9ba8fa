"""Searches segments by timestamp: for the first record at or after a time, and for the largest timestamp.

A search may scan millions of batch headers on the event loop, so it runs in steps. Each call scans at most
`_HEADERS_PER_STEP` headers and returns the offset at which to resume. Between steps the log may roll, be truncated or lose
old segments. An offset stays meaningful through these changes, so each step receives the current segments and carries over
only the best batch so far.

Source: Kafka `UnifiedLog.fetchOffsetByTimestamp`, `LogSegment.findOffsetByTimestamp`.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.errors import DecodeError
from strandline_broker.log.inspection import first_record
from strandline_broker.log.scan import CorruptBatch

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_broker.log.segment import Segment
    from strandline_broker.seams.disk import File
    from strandline_broker.wire.batch import BatchHeader

OffsetAt = tuple[int, int, int]
"""Timestamp, offset and leader epoch of a record."""

_HEADERS_PER_STEP = 2_000
_BYTES_PER_STEP = 1 << 20
"""A cold read makes a step start again, so a step covers only this much of a segment."""


class BatchAt(NamedTuple):
    """The location of a batch. Its file remains readable even if the segment is deleted."""

    file: File
    position: int
    header: BatchHeader

    async def first_record(self, timestamp_ms: int, floor: int) -> OffsetAt | None:
        """Return the first record at or after both `timestamp_ms` and the offset `floor`. Raises CorruptBatch."""
        file, position, header = self
        try:
            found = await first_record(
                header, partial(file.pread, header.size, position), timestamp_ms, floor
            )
        except DecodeError as error:
            raise CorruptBatch(file.path, position, str(error)) from error
        return None if found is None else (*found, header.leader_epoch)


def batch_from_time(
    segments: Iterable[Segment], timestamp_ms: int, floor: int, upper_offset: int
) -> tuple[BatchAt | None, int]:
    """Run one step. Return the first batch whose maximum timestamp reaches `timestamp_ms`, and the offset to resume at.

    The first of `segments` must contain `floor`. The search stops at `upper_offset`. Raises CorruptBatch.
    """
    headers = 0
    for segment in segments:
        if segment.base_offset >= upper_offset:
            break
        if segment.max_timestamp < timestamp_ms:
            continue
        _, indexed_offset = segment.time_index.lookup(timestamp_ms)
        start = segment.position_of(max(indexed_offset, floor))
        for position, header in segment.headers(start):
            if header.base_offset >= upper_offset:
                return None, upper_offset
            if header.max_timestamp >= timestamp_ms and header.last_offset >= floor:
                segment.require_cached(position, header.size)
                return BatchAt(segment.file, position, header), header.next_offset
            headers += 1
            if headers == _HEADERS_PER_STEP or position - start >= _BYTES_PER_STEP:
                return None, header.next_offset
    return None, upper_offset


def latest_batch(
    segments: Iterable[Segment], best: BatchAt | None, floor: int, start_offset: int, upper_offset: int
) -> tuple[BatchAt | None, int]:
    """Run one step. Return the batch with the largest timestamp so far, and the offset to resume at.

    The first of `segments` must contain `floor`. `start_offset` is the log start. Raises CorruptBatch.
    """
    headers = 0
    for segment in segments:
        if segment.base_offset >= upper_offset:
            break
        if segment.max_timestamp <= (-1 if best is None else best.header.max_timestamp):
            continue
        if start_offset <= segment.max_timestamp_offset < upper_offset:
            best = _later(segment, segment.position_of(segment.max_timestamp_offset), None, best)
            continue
        start = segment.position_of(floor)
        for position, header in segment.headers(start):
            if header.base_offset >= upper_offset:
                return best, upper_offset
            best = _later(segment, position, header, best)
            headers += 1
            if headers == _HEADERS_PER_STEP or position - start >= _BYTES_PER_STEP:
                return best, header.next_offset
    return best, upper_offset


def _later(segment: Segment, position: int, header: BatchHeader | None, best: BatchAt | None) -> BatchAt:
    header = header or segment.header_at(position)
    if best is not None and header.max_timestamp <= best.header.max_timestamp:
        return best
    return BatchAt(segment.file, position, header)
