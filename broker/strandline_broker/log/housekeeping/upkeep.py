"""Expires what has grown too old in the open logs: segments, and the state of idle producers.

Every method runs on the event loop. `server/upkeep.py` calls them on a timer, and `server/full_disk.py` to free space.
"""

import logging
from typing import TYPE_CHECKING

from strandline_broker.log.housekeeping.retention import (
    apply_retention,
    clock_delay_ms,
    obsolete_segments,
    retention_blocker,
)
from strandline_broker.log.producers import MAX_ALL_PRODUCERS, evict_excess_producers
from strandline_broker.problems import Kind, Problems
from strandline_broker.seams.clock import Clock, unconfirmed_ms
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from strandline_broker.log.directory.catalog import Catalog
    from strandline_broker.log.log import Log

logger = logging.getLogger(__name__)
_CLOCK_STEP_MS = 1000
"""A smaller change between the wall clock and the monotonic clock is drift or scheduling delay."""


class LogUpkeep:
    """Applies retention and the limits on producers to the open logs of a catalog."""

    def __init__(
        self, catalog: Catalog, clock: Clock, problems: Problems, retention_delay_ms: Callable[[Log], int]
    ) -> None:
        """`retention_delay_ms` returns the time that does not count towards a record's age. A full disk ignores it."""
        self._catalog = catalog
        self._clock = clock
        self._problems = problems
        self._retention_delay_ms = retention_delay_ms
        # The wall clock minus the monotonic clock. `follow_clock` detects a step of the wall clock by a change in this.
        self._clock_offset_ms = self._read_clock_offset_ms()

    def sweep(
        self, now_ms: int, high_watermark_of: Callable[[Log], int], logs: Iterable[Log] | None = None
    ) -> list[Log]:
        """Apply retention, roll old segments and expire idle producers. Return the logs that need a sync.

        Call it every `log.retention.check.interval.ms`. A log that fails is reported and skipped. By default the call
        covers all open logs. Each rolled log holds its files open until it is synced, so a caller with many logs should
        pass them in portions as `logs`, and sync in between.
        """
        unsynced: list[Log] = []
        if logs is None:
            logs = self._catalog.open_logs()
        for log in logs:
            if log.failed:
                continue  # a thread may be reopening the log
            try:
                log.roll_if_older(now_ms, log.config.roll_ms)
                apply_retention(log, now_ms, high_watermark_of(log), self._retention_delay_ms(log))
            except KafkaError as error:
                logger.error("retention failed for %s: %s", log.directory, error)
            self._report_retention(log)
            log.producers.expire(now_ms, unconfirmed_ms(self._clock))
            if log.wants_sync and not log.failed:
                unsynced.append(log)
        return unsynced

    def _report_retention(self, log: Log) -> None:
        """Report that an unreadable segment stops the retention of a log, or clear that problem."""
        partition_id = self._catalog.partition_id_of(log)
        if partition_id is None:
            return
        cause = retention_blocker(log)
        if cause is None:
            self._problems.clear(Kind.REPLICA_DAMAGED, partition_id, key="retention")
        else:
            next_step = (
                "delete the segment's records with `strandline topics delete-records`, or replace the volume"
            )
            self._problems.report(
                Kind.REPLICA_DAMAGED, cause, partition_id, key="retention", next_step=next_step
            )

    def follow_clock(self) -> None:
        """Keep the age of records if the wall clock was set back since the last call.

        A record's age is the wall clock minus its recorded append time. After a step back, records would look younger,
        so the append times are moved back by the same amount.

        A step forward is ignored, because the machine may have been suspended. At worst, segments are sealed early.
        """
        before_ms, self._clock_offset_ms = self._clock_offset_ms, self._read_clock_offset_ms()
        step_ms = self._clock_offset_ms - before_ms
        if step_ms < -_CLOCK_STEP_MS:
            logger.warning("the wall clock was set back by %d ms", -step_ms)
            for log in self._catalog.open_logs():
                if not log.failed:
                    log.append_times.shift(step_ms)

    def _read_clock_offset_ms(self) -> int:
        return self._clock.now_ms() - round(1000 * self._clock.monotonic())

    def is_retention_due(self, now_ms: int, high_watermark_of: Callable[[Log], int]) -> bool:
        """Return whether any log has segments to delete."""
        return any(
            obsolete_segments(log, now_ms - clock_delay_ms(log, self._clock), high_watermark_of(log))
            for log in self._catalog.open_logs()
            if not log.failed
        )

    def apply_retention(self, now_ms: int, high_watermark_of: Callable[[Log], int]) -> None:
        """Apply retention without the rest of `sweep`, whose rolls and syncs would fail on a full disk."""
        for log in self._catalog.open_logs():
            try:
                apply_retention(
                    log, now_ms, high_watermark_of(log), clock_delay_ms(log, self._clock), is_urgent=True
                )
            except KafkaError as error:
                logger.error("retention failed for %s: %s", log.directory, error)

    def refresh_memory_snapshots(self, high_watermark_of: Callable[[Log], int]) -> None:
        """Copy the producer state of the logs that have grown, to keep a truncation short. Call it every few seconds."""
        for log in self._catalog.open_logs():
            if not log.failed and not log.staged:
                log.history.copies.refresh(log.producers, log.active, high_watermark_of(log))

    def evict_excess_producers(self, max_producers: int = MAX_ALL_PRODUCERS) -> None:
        """Evict idempotent producers until all logs together have at most `max_producers`. Call it every few seconds."""
        evict_excess_producers(
            (log.producers for log in self._catalog.open_logs() if not log.failed), max_producers
        )
