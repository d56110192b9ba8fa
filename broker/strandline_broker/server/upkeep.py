"""The housekeeping that a broker does on a timer, because no request triggers it.

The broker calls `Upkeep.start` once, which schedules four independent jobs:

- Fail the waiting requests that have timed out, and notice if the wall clock was set back.
- Evict idempotent producers if all logs together remember too many of them.
- *Sweep* the logs: delete the segments that retention has expired, roll old segments, expire idle producers and close
  idle files.
- Write the offset checkpoints, the files from which the next start learns offsets such as the high watermarks.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from strandline_broker.log.housekeeping.retention import load_timestamps
from strandline_broker.log.segments.record_times import has_unread_times, is_reading_times

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.housekeeping.upkeep import LogUpkeep
    from strandline_broker.log.log import Log
    from strandline_broker.log.manager import LogManager
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tasks import Tasks

EXPIRY_INTERVAL_S: Final = 0.25
"""Interval between checks for timed-out requests."""
_PRODUCERS_INTERVAL_S: Final = 5.0
"""Interval between checks of the broker's limit on idempotent producers, and between copies of their state."""
# A sweep waits up to ten seconds, in this many pauses of this length, for threads that read the timestamps of segments.
_READ_POLLS = 20
_READ_POLL_S = 0.5
_LOGS_PER_GROUP: Final = 16
"""How many logs a sweep handles before it lets other tasks use the event loop."""
_SYNC_PAUSE_S: Final = 0.05
"""The pause after a group of logs that needed syncs, so that the syncs can keep up with the sweep."""
_MIN_FILE_IDLE_S: Final = 120.0
"""An unused file stays open for at least this long, however short the interval between sweeps is."""
_FILES_PER_GROUP: Final = 200


class Upkeep:
    """The periodic jobs. `expire` fails timed-out requests, and `run_blocking` runs a job in the disk thread."""

    def __init__(
        self,
        config: BrokerConfig,
        *,
        logs: LogManager,
        log_upkeep: LogUpkeep,
        manager: ReplicaManager,
        expire: Callable[[], None],
        clock: Clock,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    ) -> None:
        self._retention_interval_s = config.log_retention_check_interval_ms / 1000
        self._checkpoint_interval_s = config.replica_high_watermark_checkpoint_interval_ms / 1000
        self._logs = logs
        self._log_upkeep = log_upkeep
        self._manager = manager
        self._expire_requests = expire
        self._clock = clock
        self._run_blocking = run_blocking
        self._files_marked_at_s = clock.monotonic()

    def start(self, tasks: Tasks) -> None:
        """Schedule the jobs on `tasks`."""
        tasks.every(EXPIRY_INTERVAL_S, self._expire)
        tasks.every(_PRODUCERS_INTERVAL_S, self._maintain_producers)
        tasks.every(self._retention_interval_s, self._sweep)
        tasks.every(self._checkpoint_interval_s, self._checkpoint)

    async def _expire(self) -> None:
        self._expire_requests()
        self._log_upkeep.follow_clock()

    async def _maintain_producers(self) -> None:
        self._log_upkeep.evict_excess_producers()
        self._log_upkeep.refresh_memory_snapshots(self._manager.table.high_watermark_of)

    async def _sweep(self) -> None:
        await self._apply_retention()
        await self._close_idle_files()

    async def _close_idle_files(self) -> None:
        if self._clock.monotonic() - self._files_marked_at_s < _MIN_FILE_IDLE_S:
            return
        while self._logs.files.evict_idle(_FILES_PER_GROUP):  # noqa: ASYNC110 # it yields between groups
            await asyncio.sleep(0)
        self._logs.files.mark_idle()
        self._files_marked_at_s = self._clock.monotonic()

    async def _apply_retention(self) -> None:
        """Apply retention to all logs, and a second time to those for which the first time may have come too early.

        Batch headers can lack their largest timestamp. Before a segment that looks old is deleted, a thread must
        therefore read it to learn its real age (`log.segments.record_times`). The first sweep only starts those reads.
        """
        logs = list(self._logs)
        logs_with_unread_times = [
            log for log in logs if log.tier is None and log.config.delete and has_unread_times(log)
        ]
        await self._sweep_logs(logs)
        # Wait briefly for the reads. Otherwise the expired segments would stay for another whole check interval.
        for _ in range(_READ_POLLS):
            if not any(map(is_reading_times, logs_with_unread_times)):
                break
            await asyncio.sleep(_READ_POLL_S)
        await self._sweep_logs(logs_with_unread_times)

    async def _sweep_logs(self, logs: list[Log]) -> None:
        """Apply retention to a few logs at a time, so that other tasks run in between."""
        for start in range(0, len(logs), _LOGS_PER_GROUP):
            group = logs[start : start + _LOGS_PER_GROUP]
            for log in group:
                await load_timestamps(log, self._clock.now_ms())
            unsynced = self._log_upkeep.sweep(
                self._clock.now_ms(), self._manager.table.high_watermark_of, group
            )
            for log in unsynced:
                log.sync_soon()
            for log in group:
                await log.changes.wait()
            # Partitions that were created together roll at the same time, and a rolled segment keeps its files open until
            # it is synced. The pause keeps those open files from piling up.
            await asyncio.sleep(_SYNC_PAUSE_S if unsynced else 0)

    async def _checkpoint(self) -> None:
        """Capture the offsets on the event loop, where they change, and write them to the volume in the disk thread."""
        checkpoint = self._logs.checkpoints.capture(self._manager.high_watermarks())
        await self._run_blocking(checkpoint.write)
