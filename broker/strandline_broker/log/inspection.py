"""Inspects the records inside batches without blocking the event loop.

Inspection takes a microsecond or two per record, and a small batch may decompress to a large size. Small batches are
inspected inline, and all others in a thread. There is one such thread per process, because the work holds the GIL. Its
queue is unbounded, so callers must limit how much they submit.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, TypeVar, cast

from strandline_broker.errors import TooLargeError
from strandline_broker.wire.batch import iter_record_summaries
from strandline_broker.wire.compression import MAX_DECOMPRESSED_BYTES

if TYPE_CHECKING:
    from strandline_broker.wire.batch import BatchHeader
    from strandline_broker.wire.primitives import Buffer

MAX_INLINE_RECORDS = 1_000
MAX_INLINE_BYTES = 1 << 20
"""Limits on the records and decompressed bytes that are inspected inline."""
_RECORDS_PER_PAUSE = 256
_PAUSE_S = 50e-6

_Item = TypeVar("_Item")
_Result = TypeVar("_Result")

_executor = ThreadPoolExecutor(1, "batches")


class _JobCancelled(Exception):  # noqa: N818 # a cancellation, not an error
    """The caller no longer waits for the result."""


class _Job:
    """A job for the inspection thread."""

    __slots__ = ("cancelled", "work")

    def __init__(self, work: Callable[[], object]) -> None:
        self.work = work
        self.cancelled = False


_current = threading.local()


def _run(job: _Job) -> object:
    _current.job = job
    return job.work()


async def in_thread(work: Callable[[], _Result]) -> _Result:
    """Run `work` in the inspection thread after all earlier jobs, and return its result or raise its exception.

    If the caller is cancelled, the work stops at the next pause in `releasing_gil`.
    """
    job = _Job(work)
    try:
        result = await asyncio.get_running_loop().run_in_executor(_executor, _run, job)
    except asyncio.CancelledError:
        job.cancelled = True
        raise
    return cast("_Result", result)


def releasing_gil(items: Iterable[_Item]) -> Iterator[_Item]:
    """Yield the items and release the GIL regularly. A busy thread would otherwise hold it for 5 ms at a time."""
    job = getattr(_current, "job", None)
    for number, item in enumerate(items):
        if not number % _RECORDS_PER_PAUSE:
            if job is not None and job.cancelled:
                raise _JobCancelled
            time.sleep(_PAUSE_S)
        yield item


async def first_record(
    header: BatchHeader, read: Callable[[], Buffer], timestamp_ms: int, floor: int
) -> tuple[int, int] | None:
    """Return (timestamp, offset) of a batch's first record at or after both `timestamp_ms` and the offset `floor`.

    `read` returns the whole batch and may run in any thread. Raises DecodeError and any exception of `read`.
    """
    if header.is_log_append_time and header.record_count == header.last_offset_delta + 1:
        if header.max_timestamp < timestamp_ms or header.last_offset < floor:
            return None
        return header.max_timestamp, max(header.base_offset, floor)
    return await _inspect(header, partial(_first, read, timestamp_ms, floor))


async def latest_record(
    header: BatchHeader, read: Callable[[], Buffer], floor: int, end: int
) -> tuple[int, int] | None:
    """Return (timestamp, offset) of the first record with the largest timestamp among the offsets [floor, end).

    See `first_record`.
    """
    if header.is_log_append_time and header.record_count == header.last_offset_delta + 1:
        offset = max(header.base_offset, floor)
        return (header.max_timestamp, offset) if offset < min(end, header.next_offset) else None
    return await _inspect(header, partial(_latest, read, floor, end))


async def _inspect(
    header: BatchHeader, work: Callable[[int, Callable[[RecordSummaries], RecordSummaries]], _Result]
) -> _Result:
    if header.record_count <= MAX_INLINE_RECORDS and header.size <= MAX_INLINE_BYTES:
        try:
            return work(MAX_INLINE_BYTES, iter)
        except TooLargeError:
            pass  # too large when decompressed, so use the thread
    return await in_thread(partial(work, MAX_DECOMPRESSED_BYTES, releasing_gil))


RecordSummaries = Iterator[tuple[int, int, bool]]


def _first(
    read: Callable[[], Buffer],
    timestamp_ms: int,
    floor: int,
    max_bytes: int,
    pace: Callable[[RecordSummaries], RecordSummaries],
) -> tuple[int, int] | None:
    for offset, timestamp, _ in pace(iter_record_summaries(read(), max_bytes)):
        if timestamp >= timestamp_ms and offset >= floor:
            return timestamp, offset
    return None


def _latest(
    read: Callable[[], Buffer],
    floor: int,
    end: int,
    max_bytes: int,
    pace: Callable[[RecordSummaries], RecordSummaries],
) -> tuple[int, int] | None:
    best: tuple[int, int] | None = None
    for offset, timestamp, _ in pace(iter_record_summaries(read(), max_bytes)):
        if floor <= offset < end and (best is None or timestamp > best[0]):
            best = timestamp, offset
    return best
