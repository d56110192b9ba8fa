"""Retention: deletes the segments of a log that are too old, exceed the size limit or lie below the log start.

A local segment of a tiered log is *released* when it ends at or below `log.tier.deletable_end`, which means that its
records are in the bucket or below the log start. Deleting the local copy of an uploaded segment is called *offloading*.

Every deletion takes the same steps:

1. Count the oldest segments that should go, by the settings (`obsolete_segments`) or by the need for space (`plan_room`).
2. Move the log start past them, and wait until a thread has synced the new start (`_remove_first`).
3. Take the segments out of the log, and have threads rename and remove their files (`_remove_below_start`).

Segments are deleted oldest first and without gaps, and never at or above the high watermark. The active segment is deleted
only if all its records are obsolete, and a new one is rolled first. A segment whose age is unknown does not expire until
`log.segments.record_times` has read it.

**Tiered logs** delete only local segments that are in the bucket. They use `local.retention.ms` and
`local.retention.bytes`, even if `cleanup.policy` is empty. The log start across both tiers is decided elsewhere, and
segments below it are deleted too. Above that log start, all segments that are not in the bucket are kept, also while
uploads are switched off or failing. Future timestamps do not keep a segment on the local disk, because it ages from its
sealing at the latest. As in Kafka, they do delay total retention and the retention of untiered logs.

**Schedule.** Every log is checked each `log.retention.check.interval.ms` (five minutes, as in Kafka). A busy broker writes
gigabytes in that time, so `LocalRetention` also checks tiered logs once a second. It acts when more segments have been
released for deletion (the leader advanced `tieredThrough`) or a released segment has expired. `may_delete_released`
detects both with two comparisons. If the disk still fills up, `LocalRetention.make_room` deletes released segments
regardless of the retention settings, as `free_inodes` does for a volume with too many files. `log.housekeeping.sealing`
chooses the active segments that should be uploaded early, and `log.housekeeping.small_segments` the small ones that should
be offloaded early.

**The last check.** A local copy is deleted only after the leader has checked its object once more (`_checked_segments`).
`make_room` and `free_inodes` never wait for that check. They request it, and their callers try again or skip it.

**The producer snapshot** at the new start precedes an offloading (`start_snapshot.py`). If it must be rebuilt, a later call
deletes the segments. An *urgent* deletion, which frees a nearly full volume or removes damage, never waits for that.

**Pace.** Segments leave the log only when a thread has synced the new log start. These syncs compete with those of
producers, so `LocalRetention` handles one log at a time and then pauses for `PAUSE_FACTOR` times as long as the log took.

Source: Kafka `UnifiedLog.deletableSegments` and its predicates; KIP-405.
"""

import asyncio
import heapq
import logging
import math
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.log.config import LONG_MAX
from strandline_broker.log.housekeeping.fragmentation import small_below_bytes
from strandline_broker.log.housekeeping.sealing import seal_if_released
from strandline_broker.log.housekeeping.start_snapshot import prepare_start
from strandline_broker.log.segments.record_times import is_older, read_hidden_times
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.seams.clock import Clock, unconfirmed_ms
from strandline_broker.seams.disk import is_out_of_descriptors
from strandline_protocol.batch import NO_TIMESTAMP
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from strandline_broker.log.log import Log
    from strandline_broker.log.segments.segment import Segment

logger = logging.getLogger(__name__)


def apply_retention(
    log: Log, now_ms: int, high_watermark: int, delay_ms: int = 0, *, is_urgent: bool = False
) -> int:
    """Start deleting the segments that time, size or the log start make obsolete, and return their size in bytes.

    `delay_ms` postpones deletion by age: every record is treated as if it were that much younger. If the active segment
    is obsolete too, the log is rolled first. Nothing is deleted while the log is offline or in the middle of another
    change. If that change is a compaction, the cleaner calls this function afterwards. Raises
    KafkaError(KAFKA_STORAGE_ERROR).
    """
    if _is_busy(log):
        return 0
    if log.tier is None and log.config.delete and log.config.retention_ms >= 0:
        # A batch header can show an older time than its records have. Deleting the only copy by that time would lose
        # records too early, so have the records read for the segments that look expired.
        readable = takewhile(_has_readable_time, log.segments)
        read_hidden_times(log, readable, now_ms - delay_ms - log.config.retention_ms, now_ms)
    count = _checked_segments(log, obsolete_segments(log, now_ms - delay_ms, high_watermark))
    if count == 0:
        return 0
    if count == len(log.segments):
        # The active segment is obsolete too, but it can be deleted only after a roll.
        has_rolled = log.roll(now_ms)
        if not has_rolled:
            count -= 1
    if count == 0:
        return 0
    return _remove_first(log, count, is_urgent=is_urgent)


def clock_delay_ms(log: Log, clock: Clock) -> int:
    """Return the `delay_ms` that protects a log from a clock that may be ahead. Offloading needs none."""
    return unconfirmed_ms(clock) if log.tier is None else 0


async def load_timestamps(log: Log, now_ms: int) -> None:
    """Load the timestamps that retention compares, so that it reads no index on the event loop. Segments keep them."""

    def load() -> None:
        retention_ms = log.config.retention_ms if log.tier is None else log.config.local_retention[0]
        if retention_ms >= 0 and not log.config.only_compact:
            for segment in log.segments:
                # Reading `max_timestamp` loads it. Retention stops at the first segment that has not expired.
                if segment.max_timestamp >= now_ms - retention_ms:
                    break
        if log.active.size:
            log.active.load_first_timestamp()

    if not log.failed:
        with suppress(CorruptBatch, KafkaError):  # retention reports the errors of the segments that it needs
            await log.when_cached(load)


def obsolete_segments(log: Log, now_ms: int, high_watermark: int) -> int:
    """Return how many of the oldest segments are due for deletion."""
    config, tier = log.config, log.tier
    expires, retention_ms, retention_bytes = config.delete, config.retention_ms, config.retention_bytes
    limit_offset = high_watermark
    if tier is not None:
        expires = not config.only_compact
        retention_ms, retention_bytes = config.local_retention
        limit_offset = min(limit_offset, tier.deletable_end)
    # The bytes above the size limit. It is negative if the log is within the limit or has none.
    excess_bytes = log.size_bytes - retention_bytes if expires and retention_bytes >= 0 else -1
    by_time = expires and retention_ms >= 0
    count = 0
    segments = log.segments
    for index, segment in enumerate(segments):
        is_last = index + 1 == len(segments)
        end_offset = log.end_offset if is_last else segments[index + 1].base_offset
        if end_offset > limit_offset or (is_last and segment.size == 0):
            break
        below_start = not is_last and end_offset <= log.start_offset
        over_size_limit = excess_bytes >= segment.size
        is_surplus = tier is not None and end_offset <= tier.offload_below
        is_obsolete = below_start or over_size_limit or is_surplus
        if not is_obsolete and by_time:
            is_obsolete = _has_expired(log, index, now_ms - retention_ms)
        if not is_obsolete:
            break
        excess_bytes -= segment.size
        count += 1
    return count


def _checked_segments(log: Log, count: int) -> int:
    """Return how many of the oldest `count` segments may be deleted now, and request a check for the others.

    After a local deletion, the object in the bucket is the only copy. The leader therefore checks the objects once more
    beforehand, and `tier.guard.checked_through` is the offset that its check has reached. If the deletion would go
    further, this function sets `tier.wanted_check` and returns a smaller count, so that a later call can delete the
    rest. An untiered log needs no check.
    """
    tier = log.tier
    if tier is None or count == 0:
        return count
    end_offset = log.segments[count].base_offset if count < len(log.segments) else log.end_offset
    checked_through, removed_below = tier.guard.checked_through, log.compaction.offsets.removed_below
    if tier.log_start < end_offset < removed_below:
        # The segments below `removed_below` leave together (`_without_splitting_removals`), so all need the check.
        last_segment = log.segments[log.segment_of(removed_below - 1)]
        end_offset = max(end_offset, min(last_segment.next_offset, tier.tiered_through))
    if end_offset <= max(checked_through, tier.log_start):
        return count
    tier.wanted_check = end_offset
    deletable_below = tier.log_start  # records below the log start need no check
    if checked_through >= removed_below:
        deletable_below = max(deletable_below, checked_through)
    return min(count, log.segment_of(deletable_below))


def _has_readable_time(segment: Segment) -> bool:
    """Load the largest timestamp of a segment. A failure is only logged, so that retention continues in other logs."""
    try:
        _ = segment.max_timestamp
    except OSError as error:
        logger.error("retention cannot read the time of %s: %s", segment.path, error)
        return False
    return True


def retention_blocker(log: Log) -> str | None:
    """Return why `retention.ms` cannot delete the oldest segment of an untiered log, if the disk is the cause."""
    if log.tier is not None or not log.config.delete or log.config.retention_ms < 0:
        return None
    oldest = log.segments[0]
    try:
        _ = oldest.max_timestamp
    except OSError as error:
        if not is_out_of_descriptors(error):
            return f"retention has stopped, because the time of segment {oldest.base_offset} cannot be read: {error}"
    return None


def _local_copy_time_ms(segment: Segment) -> int:
    """Return the time from which a local copy ages. The bucket has the records, so an estimate is safe."""
    return segment.age_timestamp if _has_readable_time(segment) else segment.created_ms


def _has_expired(log: Log, index: int, cutoff_ms: int) -> bool:
    """Return whether the segment at `index` is known to be older than `cutoff_ms`."""
    segment = log.segments[index]
    if log.tier is None and not _has_readable_time(segment):
        return False
    # No record is lost with the local copy of a tiered segment, or with a segment that has only empty batches.
    if log.tier is not None or segment.newest_timestamp == NO_TIMESTAMP:
        return _age_start_ms(log, index) < cutoff_ms
    return is_older(segment, cutoff_ms)


def _age_start_ms(log: Log, index: int) -> int:
    """Return the time (ms) that a segment's age counts from."""
    timestamp = _local_copy_time_ms(log.segments[index])
    if log.tier is None or index + 1 == len(log.segments):
        return timestamp
    # The segment was sealed when the next one was created, and a future timestamp does not keep it longer.
    return min(timestamp, log.segments[index + 1].created_ms)


def _without_splitting_removals(log: Log, count: int) -> int:
    """Return `count`, raised or lowered so that the deletion does not end among segments that may lack tombstones.

    Compaction may have removed tombstones from the local segments below `removed_below`. Suppose that only the first of
    them were offloaded. A consumer could then read a key's value from the bucket, continue in the local log, and never
    see the tombstone that deleted the key. These segments are therefore offloaded together if all are released, and
    otherwise they all stay.
    """
    tier, removed_below = log.tier, log.compaction.offsets.removed_below
    if tier is None or not tier.log_start < log.segments[count].base_offset < removed_below:
        return count
    last_index = log.segment_of(removed_below - 1)
    if _is_released(log, last_index, tier.deletable_end):
        return last_index + 1
    return log.segment_of(tier.log_start)


def _with_start_snapshot(log: Log, count: int) -> int:
    """Return how many of the oldest `count` segments can go without a loss of producer state. The others are retried."""
    ready_count = log.segment_of(prepare_start(log, log.segments[count].base_offset))
    if ready_count == count:
        return count
    assert log.tier is not None, "only a tiered log waits for a snapshot"
    log.tier.sweep_at_ms = 0
    return _without_splitting_removals(log, ready_count) if ready_count else 0


def _remove_first(log: Log, count: int, *, is_urgent: bool) -> int:
    """Start removing the oldest `count` segments, never the active one; return their size.

    The new log start is synced first, so a crash cannot bring back some of the segments. The steps that write and sync
    the producer snapshot there are earlier in the same queue.
    """
    segments = log.segments
    assert 0 < count < len(segments)
    count = _without_splitting_removals(log, count)
    if count > 0 and not is_urgent:
        count = _with_start_snapshot(log, count)
    if count == 0:
        return 0
    log.history.cancel_rebuild()
    log.snapshots.keep_for_start(segments[count].base_offset)
    size = sum(segment.size for segment in segments[:count])
    log.advance_start(max(segments[count].base_offset, log.start_offset), partial(_remove_below_start, log))
    return size


def _remove_below_start(log: Log) -> None:
    """Remove the segments below the log start. If a cleaning has started meanwhile, the cleaner removes them later."""
    count = log.segment_of(log.start_offset)
    if log.failed or log.cleaning is not None or count == 0:
        return
    removed = log.segments[:count]
    log.set_segments(log.segments[count:])
    log.snapshots.remove_below(log.segments[0].base_offset)
    for segment in removed:
        log.changes.add(
            partial(_delete, log, segment.retire()), failed=partial(_warn_kept, segment.path), background=True
        )
    size = sum(segment.size for segment in removed)
    logger.info(
        "%s: deleted segments: %d (%d bytes), log start is %d", log.directory, count, size, log.start_offset
    )


def _delete(log: Log, retire: Callable[[], list[str]]) -> None:
    """Rename the files of a deleted segment with `retire`, and then have them removed in the background. Blocks."""
    # Freeing a large file takes long, and the log's later steps should not wait for it.
    retired_paths = retire()
    removals = {path: log.disk.gradual_removal(path) for path in retired_paths}
    log.in_background(partial(_remove_all, removals))


def _warn_kept(path: str, error: OSError) -> None:
    logger.warning("cannot remove %s until the next start: %s", path, error)


def _remove_all(removals: dict[str, Callable[[], None]]) -> None:
    """Remove the files of deleted segments. The next start removes any that remain."""
    for path, remove in removals.items():
        try:
            remove()
        except OSError as error:
            _warn_kept(path, error)


CHECK_INTERVAL_S: Final = 1.0
"""The shortest time between two passes of `LocalRetention` over all logs."""
PAUSE_FACTOR: Final = 3.0
"""The pause after a deletion, as a multiple of its duration. The pause leaves the disk to the producers' syncs."""
MAX_PAUSE_S: Final = 0.1
"""Limits the pause on a slow disk, where deletions could otherwise fall behind the producers."""
RETRY_MS: Final = 10_000
"""Delay before retrying a log whose new start offset could not be written."""
_CHECK_INTERVAL_PER_LOG_S: Final = 0.0005
"""Check interval per log. With thousands of logs it exceeds the minimum interval."""
_FILES_PER_SEGMENT: Final = 4
_MAX_SEGMENTS_PER_DELETION: Final = 64
"""How many segments `free_inodes` takes from one log. The log's next roll waits for the renames of their files."""
_SMALL_SEGMENTS_PER_TIME: Final = 32
"""`plan_room` reads the time of one in this many small segments, because each read may wait for the disk."""


class LocalRetention:
    """Deletes the local copies of tiered segments, never at or above the offset that `high_watermark_of` returns.

    `request_check` is `Replication.request_check`, with which a follower requests the last check from its leader.
    """

    def __init__(
        self,
        logs: Iterable[Log],
        *,
        clock: Clock,
        high_watermark_of: Callable[[Log], int],
        request_check: Callable[[Log, int], None],
    ) -> None:
        self._logs = logs
        self._clock = clock
        self._high_watermark_of = high_watermark_of
        self._request_check = request_check
        self._log_count = 0
        self.freed_bytes = 0
        """Metric: the bytes that this object deleted, excluding those of the periodic retention check."""

    async def run(self) -> None:
        """Check all logs periodically until cancelled."""
        while True:
            await asyncio.sleep(max(CHECK_INTERVAL_S, self._log_count * _CHECK_INTERVAL_PER_LOG_S))
            await self.check_logs()

    async def check_logs(self) -> None:
        """Apply local retention to the logs that have newly released or expired segments."""
        now_ms = self._clock.now_ms()
        logs = tuple(self._logs)
        self._log_count = len(logs)
        due_logs = [log for log in logs if may_delete_released(log, now_ms)]
        for log in due_logs:
            await load_timestamps(log, now_ms)
            # Another task may have closed or swept the log during the pause.
            if not may_delete_released(log, now_ms):
                continue
            started_s = self._clock.monotonic()
            freed_bytes = await self._apply_to(log)
            if freed_bytes:
                await self._pause(started_s)

    async def _pause(self, started_s: float) -> None:
        await asyncio.sleep(min((self._clock.monotonic() - started_s) * PAUSE_FACTOR, MAX_PAUSE_S))

    def request_checks(self, wanted_bytes: int) -> None:
        """Request the last check of the segments that `make_room` would delete to free `wanted_bytes`."""
        for log, count in plan_room(self._logs, wanted_bytes, self._high_watermark_of).items():
            self._limit_to_checked(log, count)

    def _limit_to_checked(self, log: Log, count: int) -> int:
        """Return how many of a log's oldest `count` segments have had their last check, and request it for the others."""
        checked_count = _checked_segments(log, count)
        if checked_count < count:
            assert log.tier is not None, "only a tiered log needs checks"
            self._request_check(log, log.tier.wanted_check - 1)
        return checked_count

    async def make_room(self, wanted_bytes: int, *, skips_check: bool = False) -> int:
        """Free `wanted_bytes` by deleting released segments, ignoring `local.retention.*`. Return the bytes freed.

        Segments that have not had their last check stay, unless `skips_check` is set.
        """
        freed = 0
        for log in tuple(self._logs):
            try:
                seal_if_released(log, self._clock.now_ms())
            except KafkaError as error:
                logger.error("cannot free disk space in %s: %s", log.directory, error)
        chosen = plan_room(self._logs, wanted_bytes, self._high_watermark_of)
        for log, planned_count in chosen.items():
            started_s = self._clock.monotonic()
            # Another task may have closed the log or deleted segments during the pause.
            current_plan = plan_room([log], wanted_bytes, self._high_watermark_of)
            count = min(planned_count, current_plan.get(log, 0))
            if not skips_check:
                count = self._limit_to_checked(log, count)
            if count == 0:
                continue
            try:
                oldest = log.segments[0]
                size = delete_oldest(log, count, is_urgent=skips_check)
                freed += await _wait_for_deletion(log, oldest, size)
            except KafkaError as error:
                logger.error("cannot free disk space in %s: %s", log.directory, error)
            await self._pause(started_s)
        self.freed_bytes += freed
        return freed

    async def free_inodes(self, wanted: int, *, is_exhausted: bool, skips_check: bool = False) -> int:
        """Delete released segments of the logs that have the most, and return about how many inodes that frees.

        `is_exhausted` means that the volume may have no inode for the file with a new log start. Segments that have
        not had their last check stay, unless `skips_check` is set.
        """
        freed = 0
        # These inodes count as found, so that checks are not requested for more segments than necessary.
        awaiting_check = 0
        for log in sorted(filter(self._released_count, self._logs), key=self._released_count, reverse=True):
            missing_segments = math.ceil((wanted - freed - awaiting_check) / _FILES_PER_SEGMENT)
            count = min(self._released_count(log), missing_segments, _MAX_SEGMENTS_PER_DELETION)
            if count > 0 and not skips_check:
                checked_count = self._limit_to_checked(log, count)
                awaiting_check += (count - checked_count) * _FILES_PER_SEGMENT
                count = checked_count
            if count > 0:
                count = _without_splitting_removals(log, count)
            if count <= 0:
                continue
            started_s, oldest = self._clock.monotonic(), log.segments[0]
            try:
                if is_exhausted:
                    for segment in log.segments[:count]:
                        segment.remove_time_index()
                size = _remove_first(log, count, is_urgent=is_exhausted or skips_check)
                self.freed_bytes += await _wait_for_deletion(log, oldest, size)
                if size:
                    freed += count * _FILES_PER_SEGMENT
            except KafkaError as error:
                logger.error("cannot free inodes in %s: %s", log.directory, error)
            await self._pause(started_s)
        return freed

    def _released_count(self, log: Log) -> int:
        """Return how many of a log's oldest segments may be offloaded now."""
        if log.tier is None or _is_busy(log):
            return 0
        return log.segment_of(min(log.tier.deletable_end, self._high_watermark_of(log)))

    async def _apply_to(self, log: Log) -> int:
        """Apply local retention to one log, wait for the deletion, and return the bytes freed."""
        now_ms, oldest = self._clock.now_ms(), log.segments[0]
        try:
            size = delete_released(log, now_ms, self._high_watermark_of(log))
            freed = await _wait_for_deletion(log, oldest, size)
        except KafkaError as error:
            logger.error("local retention failed for %s: %s", log.directory, error)
            assert log.tier is not None, "local retention applies only to tiered logs"
            # Mark the released segments as considered, or `may_delete_released` would retry the failure every second.
            log.tier.swept_through = log.tier.deletable_end
            log.tier.sweep_at_ms = self._clock.now_ms() + RETRY_MS
            return 0
        self.freed_bytes += freed
        return freed


async def _wait_for_deletion(log: Log, oldest: Segment, size: int) -> int:
    """Wait for a deletion of `size` bytes to take effect. Return `size`, or 0 if the log has gone offline.

    `oldest` was the log's first segment before the deletion began. If it still is, and no compaction has postponed the
    removal, the new log start could not be written, and KafkaError is raised.
    """
    if size:
        await log.changes.wait()
        if log.failed:
            return 0  # the log was closed, or its failure has been reported
        if log.segments[0] is oldest and log.cleaning is None:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "the new log start was not recorded")
    return size


def may_delete_released(log: Log, now_ms: int) -> bool:
    """Return whether `delete_released` may find new work in this log. The test is cheap enough to run every second.

    `delete_released` leaves two notes: `tier.swept_through` is the offset up to which it has considered the segments,
    and `tier.sweep_at_ms` is when the oldest released segment expires. There is new work only if more has been released
    since, or if that time has come.
    """
    tier = log.tier
    if tier is None or log.failed or log.is_moving_start:
        return False
    return tier.deletable_end > tier.swept_through or now_ms >= tier.sweep_at_ms


def delete_released(log: Log, now_ms: int, high_watermark: int) -> int:
    """Apply local retention to a tiered log, schedule its next check, and return the bytes that are being deleted.

    Raises KafkaError(KAFKA_STORAGE_ERROR).
    """
    tier = log.tier
    assert tier is not None, "only tiered logs have released segments"
    tier.sweep_at_ms = LONG_MAX  # a deletion that waits for a snapshot lowers it
    freed = apply_retention(log, now_ms, high_watermark)
    tier.swept_through = min(tier.deletable_end, high_watermark)
    tier.sweep_at_ms = min(tier.sweep_at_ms, _next_expiry_ms(log, tier.swept_through))
    return freed


def _next_expiry_ms(log: Log, released_end: int) -> int:
    """Return when the oldest segment expires locally, or `LONG_MAX` if it is not released or never expires."""
    retention_ms, _ = log.config.local_retention
    if log.config.only_compact or retention_ms < 0 or len(log.segments) < 2:
        return LONG_MAX
    if log.segments[1].base_offset > released_end:
        return LONG_MAX
    return _age_start_ms(log, 0) + retention_ms + 1


class _OldestSegment(NamedTuple):
    """A log in the heap of `plan_room`, which is ordered by the age of each log's oldest segment not yet chosen."""

    time_ms: int
    log_number: int
    """Breaks ties, because logs cannot be compared."""
    log: Log
    released_end: int


def plan_room(
    logs: Iterable[Log], wanted_bytes: int, high_watermark_of: Callable[[Log], int]
) -> dict[Log, int]:
    """Choose the oldest released segments across all tiered logs, up to a total of `wanted_bytes`.

    Returns the number of segments to delete from the start of each log, for `delete_oldest`.
    """
    heap: list[_OldestSegment] = []
    for number, log in enumerate(logs):
        if log.tier is None or _is_busy(log):
            continue
        released_end = min(log.tier.deletable_end, high_watermark_of(log))
        if _is_released(log, 0, released_end):
            heapq.heappush(
                heap, _OldestSegment(_local_copy_time_ms(log.segments[0]), number, log, released_end)
            )

    chosen: dict[Log, int] = {}
    while heap and wanted_bytes > 0:
        oldest = heapq.heappop(heap)
        log = oldest.log
        index = chosen.get(log, 0)
        wanted_bytes -= log.segments[index].size
        chosen[log] = index + 1
        if not _is_released(log, index + 1, oldest.released_end):
            continue
        following = log.segments[index + 1]
        if following.size >= small_below_bytes(log.config) or index % _SMALL_SEGMENTS_PER_TIME == 0:
            oldest = oldest._replace(time_ms=_local_copy_time_ms(following))
        heapq.heappush(heap, oldest)
    return chosen


def _is_busy(log: Log) -> bool:
    """Return whether a log is offline or in the middle of a change, so that no deletion may start."""
    return bool(log.failed or log.staged) or log.cleaning is not None or log.is_moving_start


def _is_released(log: Log, index: int, end: int) -> bool:
    """Return whether the segment at `index` is sealed and ends at or below `end`."""
    return index + 1 < len(log.segments) and log.segments[index + 1].base_offset <= end


def offload_through(log: Log, segment: Segment, high_watermark: int) -> bool:
    """Start deleting the local segments up to and including `segment`, once their objects have passed the last check.

    Returns whether the deletion has started. Raises KafkaError(KAFKA_STORAGE_ERROR).
    """
    if log.tier is None or _is_busy(log):
        return False
    count = log.segment_of(segment.base_offset) + 1
    if not _is_released(log, count - 1, min(log.tier.deletable_end, high_watermark)):
        return False
    checked_count = _checked_segments(log, count)
    if checked_count < count:
        return False  # the check of the other objects has now been requested
    if _without_splitting_removals(log, count) < count:
        return False
    _remove_first(log, count, is_urgent=True)
    return True


def delete_oldest(log: Log, count: int, *, is_urgent: bool = False) -> int:
    """Start deleting the first segments that `plan_room` chose; return their size. Raises KafkaError."""
    freed = _remove_first(log, count, is_urgent=is_urgent)
    if freed:
        logger.info("%s: deleting %d bytes of tiered segments to free disk space", log.directory, freed)
    return freed
