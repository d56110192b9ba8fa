"""Determines how old a segment's newest record is, even if the batch headers do not show it.

Retention deletes a segment when all of its records are old. It normally learns their age from the time index, which is
built from the largest timestamp in each batch header. Some producers do not fill in that field. The leader corrects
the header of every batch that is produced to it. But batches that an earlier version stored or that a mirror copies stay
as they were written. Trusting their headers could delete new records.

A segment's *hidden time* is the newest record timestamp in the batches for which `lacks_max_timestamp` is true. If such
a batch is unreadable or has no timestamps, the file's modification time is used, because it is no earlier than the
append. A segment counts as old only if its time index says so and its hidden time is known and old too.

The hidden time is kept in memory, and it stays known as long as only batches with complete headers are appended.
Otherwise, for example after a restart, it is found in these steps:

1. A retention check finds that the segment is old according to its headers, and calls `read_hidden_times`.
2. A background thread reads the segment and stores the result in `Segment.hidden_time`.
3. At a later check, `is_older` uses that result. Until then it returns False, so the segment is kept.
"""

import logging
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.log.batches.inspection import pause
from strandline_broker.log.config import LONG_MAX
from strandline_broker.log.segments.scan import CorruptBatch, iter_headers
from strandline_broker.seams.threads import sharing_gil
from strandline_protocol.batch import NO_TIMESTAMP, BatchHeader, crc_ok, scan_batch
from strandline_protocol.errors import DecodeError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from strandline_broker.log.log import Log
    from strandline_broker.log.segments.segment import HiddenTime, Segment
    from strandline_broker.seams.disk import File

logger = logging.getLogger(__name__)

_STEP_BYTES: Final = 16 << 20
"""One job reads about this much, because the thread also deletes files."""
RECORDS_WITHOUT_PAUSE: Final = 16
"""A batch with at most this many records is scanned without calls to `pause`."""


def is_older(segment: Segment, cutoff_ms: int) -> bool:
    """Return whether all records of a segment are known to be older than `cutoff_ms`. See `read_hidden_times`."""
    newest_ms = segment.newest_timestamp
    return newest_ms is not None and newest_ms < cutoff_ms


def has_unread_times(log: Log) -> bool:
    """Return whether the hidden time of any segment is unknown."""
    return any(segment.hidden_time.known_bytes < segment.size for segment in log.segments)


def is_reading_times(log: Log) -> bool:
    """Return whether the work of `read_hidden_times` is unfinished."""
    return not log.failed and any(segment.hidden_time.is_queued for segment in log.segments)


def read_hidden_times(log: Log, segments: Iterable[Segment], cutoff_ms: int, now_ms: int) -> None:
    """Start reading what `is_older` needs, up to the first segment that is not older. A later check sees the results."""
    # A truncation replaces `Segment.hidden_time` and an append changes the size, so both are captured here.
    unread: list[tuple[Segment, HiddenTime, int]] = []
    for segment in segments:
        hidden = segment.hidden_time
        if hidden.is_queued:
            return  # an earlier call is still reading this log
        if max(segment.max_timestamp, hidden.newest_ms) >= cutoff_ms:
            break
        if hidden.known_bytes < segment.size:
            unread.append((segment, hidden, segment.size))
    if not unread:
        return

    def steps() -> Iterator[int]:
        try:
            for segment, hidden, size in unread:
                with closing(segment.disk.open(segment.path)) as file:
                    yield from _scan_hidden_time(file, hidden, size, now_ms)
                if hidden.newest_ms >= cutoff_ms:
                    break
        except FileNotFoundError:
            pass  # the segment was deleted or is being renamed, and the next check starts again
        except OSError as error:
            logger.warning(
                "%s: records are kept, because their times cannot be read: %s", log.directory, error
            )
        finally:
            for _, hidden, _ in unread:
                hidden.is_queued = False

    for _, hidden, _ in unread:
        hidden.is_queued = True
    log.in_background(partial(_run_step, log, steps()))


def _run_step(log: Log, steps: Iterator[int]) -> None:
    """Read about `_STEP_BYTES`, and then queue another job for the rest. Blocks."""
    read_bytes = 0
    while not log.failed:
        size = next(steps, None)
        if size is None:
            return
        read_bytes += size
        if read_bytes >= _STEP_BYTES:
            log.in_background(partial(_run_step, log, steps))
            return


def hidden_time_reader(segment: Segment, now_ms: int) -> Callable[[], int]:
    """Return a function that a thread can call to get the segment's hidden time, or -1 if no batch hides a time.

    The uploader needs this time for the segment's copy in the bucket. This call opens the file and captures its size,
    and the returned function blocks while it reads. Both raise OSError.
    """
    hidden = segment.hidden_time
    steps = _scan_hidden_time(segment.file, hidden, segment.size, now_ms)

    def read() -> int:
        for _ in steps:
            pass
        return hidden.newest_ms

    return read


def _scan_hidden_time(file: File, hidden: HiddenTime, size: int, now_ms: int) -> Iterator[int]:
    """Read the unscanned batches within the first `size` bytes of `file`, and record their hidden time in `hidden`.

    This generator blocks. It yields the size of each batch, so that the caller can divide the work into jobs. `hidden`
    changes only when the generator is exhausted.
    """
    newest_ms, has_unknown_time = NO_TIMESTAMP, False
    try:
        for position, header in sharing_gil(iter_headers(file, hidden.known_bytes, size)):
            if header.lacks_max_timestamp:
                batch_ms = newest_record_ms(header, file.pread(header.size, position))
                newest_ms = max(newest_ms, batch_ms)
                if batch_ms < 0:
                    has_unknown_time = True
            yield header.size
    except (CorruptBatch, OSError) as error:
        logger.warning("%s ages from its modification time, because it cannot be read: %s", file.path, error)
        has_unknown_time = True
    if has_unknown_time:
        newest_ms = max(newest_ms, min(file.modified_ms(), now_ms))
    hidden.learn(size, newest_ms)


def newest_record_ms(header: BatchHeader, batch: bytes | memoryview) -> int:
    """Return the largest timestamp of a batch's records, or a negative number if it is unknown."""
    if not crc_ok(memoryview(batch)):
        return NO_TIMESTAMP
    try:
        scanner = scan_batch(batch)
        scanner.validate(
            header.last_offset_delta, LONG_MAX, pause if header.record_count > RECORDS_WITHOUT_PAUSE else None
        )
    except DecodeError:
        return NO_TIMESTAMP
    return scanner.max_timestamp
