"""Searches segments by timestamp: for the first record at or after a time, and for the largest timestamp.

`Log` uses these searches to serve ListOffsets. A search first finds the right batch from the time indexes and the batch
headers, and then has `inspection.py` find the record inside that batch. Throughout this module, `floor` is the lowest
offset that is still of interest, and `upper_offset` is the first offset that the client may not see.

A search may scan millions of batch headers on the event loop, so it runs in steps. Each step scans at most
`_HEADERS_PER_STEP` headers and returns the offset at which to resume. Between steps the log may roll, be truncated or lose
old segments. An offset stays meaningful through these changes, so each step receives the current segments and carries over
only the best batch so far.

Source: Kafka `UnifiedLog.fetchOffsetByTimestamp`, `LogSegment.findOffsetByTimestamp`.
"""

import asyncio
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, Protocol

from strandline_broker.log.batches.inspection import first_record
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_protocol.errors import DecodeError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from strandline_broker.log.disk.files import FileCache
    from strandline_broker.log.segments.segment import Segment
    from strandline_broker.seams.disk import File
    from strandline_protocol.batch import BatchHeader

OffsetAt = tuple[int, int, int]
"""Timestamp, offset and leader epoch of a record."""

_HEADERS_PER_STEP = 2_000
"""The most batch headers that a step scans before other clients get a turn on the event loop."""
_BYTES_PER_STEP = 1 << 20
"""The most bytes of a segment that a step passes over.

A step that needs data outside the page cache is abandoned and repeated after a thread has loaded the data (see
`cold_reads.py`). This limit keeps the repeated work small.
"""


class SearchedLog(Protocol):
    """The part of `Log` that a search uses."""

    segments: list[Segment]
    files: FileCache

    @property
    def start_offset(self) -> int:
        """The first offset on this broker."""
        ...

    def segment_of(self, offset: int) -> int:
        """Return the index in `segments` of the segment that contains `offset`."""
        ...

    async def when_cached[Result](self, read: Callable[[], Result]) -> Result:
        """Return the result of `read`, which is repeated until it needs nothing from the disk."""
        ...


class BatchAt(NamedTuple):
    """The location of a batch. Its file remains readable even if the segment is deleted."""

    file: File
    position: int
    header: BatchHeader

    async def first_record(self, timestamp_ms: int, floor: int) -> OffsetAt | None:
        """Return the first record at or after both `timestamp_ms` and the offset `floor`. Raises CorruptBatch."""
        file, position, header = self
        try:
            record = await first_record(
                header, partial(file.pread, header.size, position), timestamp_ms, floor
            )
        except DecodeError as error:
            raise CorruptBatch(file.path, position, str(error)) from error
        if record is None:
            return None
        record_timestamp, offset = record
        return record_timestamp, offset, header.leader_epoch


async def find_first_record(log: SearchedLog, timestamp_ms: int, upper_offset: int) -> OffsetAt | None:
    """Return the first record at or after `timestamp_ms`, or None if there is none below `upper_offset`.

    Raises CorruptBatch, KafkaError(KAFKA_STORAGE_ERROR).
    """
    resume_offset = 0

    def run_step() -> tuple[BatchAt | None, int]:
        floor = max(resume_offset, log.start_offset)
        return _scan_for_first_batch(log.segments[log.segment_of(floor) :], timestamp_ms, floor, upper_offset)

    while True:
        batch, searched_end = await log.when_cached(run_step)
        if batch is not None:
            # The batch may have no match, for example if its matching records lie below the log start.
            record = await batch.first_record(timestamp_ms, max(resume_offset, log.start_offset))
            if record is not None:
                _, offset, _ = record
                return record if offset < upper_offset else None
        if searched_end >= upper_offset:
            return None
        resume_offset = searched_end
        await asyncio.sleep(0)


async def find_latest_record(log: SearchedLog, upper_offset: int) -> OffsetAt | None:
    """Return the first record with the largest timestamp below `upper_offset`, or None if no record has a timestamp.

    Raises CorruptBatch, KafkaError(KAFKA_STORAGE_ERROR).
    """
    best: BatchAt | None = None
    resume_offset = log.start_offset

    def run_step() -> tuple[BatchAt | None, int]:
        segments = log.segments[log.segment_of(resume_offset) :]
        return _scan_for_latest_batch(segments, best, resume_offset, log.start_offset, upper_offset)

    while resume_offset < upper_offset:
        best, resume_offset = await log.when_cached(run_step)
        if resume_offset < upper_offset:
            await asyncio.sleep(0)
    if best is None or best.header.max_timestamp < 0:
        return None

    header = best.header
    await log.when_cached(partial(log.files.cold_reads.require_range, best.file, best.position, header.size))
    record = await best.first_record(header.max_timestamp, log.start_offset)
    if record is None:
        # No record has the timestamp that the header claims, so fall back to the batch's last offset.
        return header.max_timestamp, header.last_offset, header.leader_epoch
    return record


def _scan_for_first_batch(
    segments: Iterable[Segment], timestamp_ms: int, floor: int, upper_offset: int
) -> tuple[BatchAt | None, int]:
    """Run one step. Return the first batch whose maximum timestamp reaches `timestamp_ms`, and the offset to resume at.

    The batch is None if this step has found none. The search is then over if the returned offset is `upper_offset` or
    higher, and otherwise the step has only reached its limit.

    The first of `segments` must contain `floor`. The search stops at `upper_offset`. Raises CorruptBatch.
    """
    scanned_headers = 0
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
            scanned_headers += 1
            if scanned_headers == _HEADERS_PER_STEP or position - start >= _BYTES_PER_STEP:
                return None, header.next_offset
    return None, upper_offset


def _scan_for_latest_batch(
    segments: Iterable[Segment], best: BatchAt | None, floor: int, start_offset: int, upper_offset: int
) -> tuple[BatchAt | None, int]:
    """Run one step. Return the batch with the largest timestamp so far, and the offset to resume at.

    `best` is the result of the earlier steps, or None. The search is over when the returned offset reaches
    `upper_offset`.

    The first of `segments` must contain `floor`. `start_offset` is the log start. Raises CorruptBatch.
    """
    scanned_headers = 0
    for segment in segments:
        if segment.base_offset >= upper_offset:
            break
        best_timestamp = -1 if best is None else best.header.max_timestamp
        if segment.max_timestamp <= best_timestamp:
            continue
        if start_offset <= segment.max_timestamp_offset < upper_offset:
            # The segment's latest batch lies within the searched range, so its other batches need no scan.
            position = segment.position_of(segment.max_timestamp_offset)
            best = _batch_with_later_time(segment, position, segment.header_at(position), best)
            continue
        start = segment.position_of(floor)
        for position, header in segment.headers(start):
            if header.base_offset >= upper_offset:
                return best, upper_offset
            best = _batch_with_later_time(segment, position, header, best)
            scanned_headers += 1
            if scanned_headers == _HEADERS_PER_STEP or position - start >= _BYTES_PER_STEP:
                return best, header.next_offset
    return best, upper_offset


def _batch_with_later_time(
    segment: Segment, position: int, header: BatchHeader, best: BatchAt | None
) -> BatchAt:
    """Return the batch at `position` if its timestamp is larger than that of `best`, and otherwise `best`."""
    if best is not None and header.max_timestamp <= best.header.max_timestamp:
        return best
    return BatchAt(segment.file, position, header)
