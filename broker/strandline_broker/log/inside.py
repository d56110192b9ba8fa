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
from strandline_broker.wire.batch import iter_heads
from strandline_broker.wire.compression import MAX_DECOMPRESSED_BYTES

if TYPE_CHECKING:
    from strandline_broker.wire.batch import BatchHeader
    from strandline_broker.wire.primitives import Buffer

SHORT_LOOK_RECORDS = 1_000
SHORT_LOOK_BYTES = 1 << 20
"""Limits on the records and decompressed bytes that are inspected inline."""
_RECORDS_AT_ONE_GO = 256
_BREATH_S = 50e-6

_Item = TypeVar("_Item")
_Result = TypeVar("_Result")

_executor = ThreadPoolExecutor(1, "batches")


class _Unwanted(Exception):  # noqa: N818 # a cancellation, not an error
    """The caller no longer waits for the result."""


class _Look:
    """A job for the inspection thread."""

    __slots__ = ("unwanted", "work")

    def __init__(self, work: Callable[[], object]) -> None:
        self.work = work
        self.unwanted = False


_in_work = threading.local()


def _run(look: _Look) -> object:
    _in_work.look = look
    return look.work()


async def in_thread(work: Callable[[], _Result]) -> _Result:
    """Run `work` in the inspection thread after all earlier jobs, and return its result or raise its exception.

    If the caller is cancelled, the work stops at the next pause in `breathing`.
    """
    look = _Look(work)
    try:
        result = await asyncio.get_running_loop().run_in_executor(_executor, _run, look)
    except asyncio.CancelledError:
        look.unwanted = True
        raise
    return cast("_Result", result)


def breathing(items: Iterable[_Item]) -> Iterator[_Item]:
    """Yield the items and release the GIL regularly. A busy thread would otherwise hold it for 5 ms at a time."""
    look = getattr(_in_work, "look", None)
    for number, item in enumerate(items):
        if not number % _RECORDS_AT_ONE_GO:
            if look is not None and look.unwanted:
                raise _Unwanted
            time.sleep(_BREATH_S)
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
    return await _look(header, partial(_first, read, timestamp_ms, floor))


async def latest_record(
    header: BatchHeader, read: Callable[[], Buffer], floor: int, end: int
) -> tuple[int, int] | None:
    """Return (timestamp, offset) of the first record with the largest timestamp among the offsets [floor, end).

    See `first_record`.
    """
    if header.is_log_append_time and header.record_count == header.last_offset_delta + 1:
        offset = max(header.base_offset, floor)
        return (header.max_timestamp, offset) if offset < min(end, header.next_offset) else None
    return await _look(header, partial(_latest, read, floor, end))


async def _look(header: BatchHeader, work: Callable[[int, Callable[[Heads], Heads]], _Result]) -> _Result:
    if header.record_count <= SHORT_LOOK_RECORDS and header.size <= SHORT_LOOK_BYTES:
        try:
            return work(SHORT_LOOK_BYTES, iter)
        except TooLargeError:
            pass  # too large when decompressed, so use the thread
    return await in_thread(partial(work, MAX_DECOMPRESSED_BYTES, breathing))


Heads = Iterator[tuple[int, int, bool]]


def _first(
    read: Callable[[], Buffer], timestamp_ms: int, floor: int, max_bytes: int, pace: Callable[[Heads], Heads]
) -> tuple[int, int] | None:
    for offset, timestamp, _ in pace(iter_heads(read(), max_bytes)):
        if timestamp >= timestamp_ms and offset >= floor:
            return timestamp, offset
    return None


def _latest(
    read: Callable[[], Buffer], floor: int, end: int, max_bytes: int, pace: Callable[[Heads], Heads]
) -> tuple[int, int] | None:
    best: tuple[int, int] | None = None
    for offset, timestamp, _ in pace(iter_heads(read(), max_bytes)):
        if floor <= offset < end and (best is None or timestamp > best[0]):
            best = timestamp, offset
    return best
