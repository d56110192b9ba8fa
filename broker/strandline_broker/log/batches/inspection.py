"""Reads the records inside batches without blocking the event loop.

Most of the broker needs only batch headers. Validation and searches by timestamp need the records, which means
decompressing and scanning the batch. A small batch may decompress to a large size, so that can take long.

A batch within `INLINE_RECORDS` and `MAX_INLINE_BYTES` is inspected *inline*, that is, directly on the event loop. Any
other batch goes through `in_thread` to the *inspection thread*, of which a process has one. Decompression and the
compiled record scanner release the GIL there. The scanner calls `pause` regularly, so that a job can be cancelled.

The thread runs its jobs in order. A job covers roughly one batch, and each connection waits for its job before it
submits the next. Connections therefore take turns, and the queue is no longer than their number.
"""

import asyncio
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, cast

from strandline_broker.log.config import LONG_MAX
from strandline_protocol.batch import BatchHeader, crc_ok, scan_batch
from strandline_protocol.compression import MAX_DECOMPRESSED_BYTES
from strandline_protocol.errors import DecodeError, TooLargeError
from strandline_protocol.scanner import IS_COMPILED

if TYPE_CHECKING:
    from strandline_protocol.primitives import Buffer

MAX_INLINE_RECORDS = 1_000
"""The most records that the pure Python scanner reads inline."""
MAX_INLINE_BYTES = 1 << 20
"""The most decompressed bytes that are read inline. Either limit corresponds to one or a few milliseconds of work."""
COMPILED_SPEEDUP = 40
"""The factor by which the limits on records rise if the faster, compiled scanner is installed."""
_SPEEDUP = COMPILED_SPEEDUP if IS_COMPILED else 1
INLINE_RECORDS = MAX_INLINE_RECORDS * _SPEEDUP
"""The most records that the installed scanner reads inline."""
_RECORDS_PER_PAUSE = 256 * _SPEEDUP
_PAUSE_S = 50e-6

Pause = Callable[[], int] | None
"""The callback that a scanner calls between records: `pause` in a thread, or None on the event loop."""

_executor = ThreadPoolExecutor(1, "batches")


class _JobCancelled(Exception):  # noqa: N818 # a cancellation, not an error
    """The caller no longer waits for the result."""


class _Job:
    """A job for the inspection thread."""

    __slots__ = ("cancelled", "work")

    def __init__(self, work: Callable[[], object]) -> None:
        self.work = work
        self.cancelled = False


# `_current.job` is the job that this thread is running. It lets `pause` see a cancellation without an argument.
_current = threading.local()


def _run(job: _Job) -> object:
    _current.job = job
    return job.work()


async def in_thread[Result](work: Callable[[], Result]) -> Result:
    """Run `work` in the inspection thread after all earlier jobs, and return its result or raise its exception.

    If the caller is cancelled, the work stops at its next `pause`.
    """
    job = _Job(work)
    try:
        result = await asyncio.get_running_loop().run_in_executor(_executor, _run, job)
    except asyncio.CancelledError:
        job.cancelled = True
        raise
    return cast("Result", result)


def pause() -> int:
    """Interrupt a long scan briefly, and return how many records the scanner may read before it calls this again.

    If the job's caller was cancelled, this raises an exception that ends the job.
    """
    job = getattr(_current, "job", None)
    if job is not None and job.cancelled:
        raise _JobCancelled
    if not IS_COMPILED:
        time.sleep(_PAUSE_S)  # a busy thread would otherwise hold the GIL for 5 ms at a time
    return _RECORDS_PER_PAUSE


async def first_record(
    header: BatchHeader, read: Callable[[], Buffer], timestamp_ms: int, floor: int
) -> tuple[int, int] | None:
    """Return (timestamp, offset) of a batch's first record at or after both `timestamp_ms` and the offset `floor`.

    `read` returns the whole batch and may run in any thread. If the producer wrote records that are malformed or too large
    to read, they count as having the header's time. Raises DecodeError for a damaged batch, and any exception of `read`.
    """
    record = await _search(header, read, timestamp_ms, floor, header.next_offset)
    if record is None:
        return None
    record_timestamp, _ = record
    return record if record_timestamp >= timestamp_ms else None


async def latest_record(
    header: BatchHeader, read: Callable[[], Buffer], floor: int, end: int
) -> tuple[int, int] | None:
    """Return (timestamp, offset) of the first record with the largest timestamp among the offsets [floor, end).

    See `first_record`.
    """
    return await _search(header, read, LONG_MAX, floor, end)


async def _search(
    header: BatchHeader, read: Callable[[], Buffer], timestamp_ms: int, floor: int, end: int
) -> tuple[int, int] | None:
    """Return the record that `Scanner.search` finds among the offsets [floor, end).

    That is the first record at or after `timestamp_ms`, or, if there is none, the first one with the largest timestamp.
    `latest_record` passes `LONG_MAX` in order to get the second kind of result.
    """
    floor, end = max(floor, header.base_offset), min(end, header.next_offset)
    if floor >= end:
        return None
    if header.is_log_append_time:
        if header.record_count == header.last_offset_delta + 1:
            return header.max_timestamp, floor  # every offset of the batch has a record
        # Some offsets have no record, so the batch must be scanned for the first one that has. With LogAppendTime all
        # records count as having the header's time, so search for the lowest time, which any record matches.
        timestamp_ms = -LONG_MAX - 1

    def search(max_bytes: int, pause: Pause) -> tuple[int, int] | None:
        batch = read()
        try:
            scanner = scan_batch(batch, max_bytes)
            scanner.search(timestamp_ms, floor - header.base_offset, end - header.base_offset, pause)
        except DecodeError as error:
            needs_thread = pause is None and isinstance(error, TooLargeError)
            if needs_thread:
                raise
            is_damaged = len(batch) < header.size or not crc_ok(memoryview(batch))
            if is_damaged:
                raise
            # The producer wrote these unreadable records, so they count as having the header's time.
            return header.max_timestamp, floor
        if scanner.max_timestamp_offset_delta < 0:
            return None
        timestamp = header.max_timestamp if header.is_log_append_time else scanner.max_timestamp
        return timestamp, header.base_offset + scanner.max_timestamp_offset_delta

    if header.record_count <= INLINE_RECORDS and header.size <= MAX_INLINE_BYTES:
        try:
            return search(MAX_INLINE_BYTES, None)
        except TooLargeError:
            pass  # too large when decompressed, so use the thread
    return await in_thread(partial(search, MAX_DECOMPRESSED_BYTES, pause))
