"""The periodic jobs of a broker: request timeouts, the limit on producers, retention and offset checkpoints."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from strandline_broker.log.record_times import has_unread_times, is_reading_times
from strandline_broker.log.retention import load_timestamps

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.log import Log
    from strandline_broker.log.manager import LogManager
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tasks import Tasks

EXPIRY_INTERVAL_S: Final = 0.25
"""Interval between checks for timed-out requests."""
_PRODUCERS_INTERVAL_S: Final = 5.0
# How often, and at what interval, a sweep checks whether the threads have read the segments' times.
_READ_POLLS = 20
_READ_POLL_S = 0.5
_LOGS_PER_SWEEP: Final = 16
_SYNC_PAUSE_S: Final = 0.05


class Upkeep:
    """The periodic jobs. `expire` fails timed-out requests, and `run_blocking` runs a job in the disk thread."""

    def __init__(
        self,
        config: BrokerConfig,
        *,
        logs: LogManager,
        replicas: ReplicaManager,
        expire: Callable[[], None],
        clock: Clock,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    ) -> None:
        self._retention_interval_s = config.log_retention_check_interval_ms / 1000
        self._checkpoint_interval_s = config.replica_high_watermark_checkpoint_interval_ms / 1000
        self._logs = logs
        self._replicas = replicas
        self._expire_requests = expire
        self._clock = clock
        self._run_blocking = run_blocking

    def start(self, tasks: Tasks) -> None:
        """Schedule the jobs on `tasks`."""
        tasks.every(EXPIRY_INTERVAL_S, self._expire)
        tasks.every(_PRODUCERS_INTERVAL_S, self._bound_producers)
        tasks.every(self._retention_interval_s, self._sweep)
        tasks.every(self._checkpoint_interval_s, self._checkpoint)

    async def _expire(self) -> None:
        self._expire_requests()
        self._logs.follow_clock()

    async def _bound_producers(self) -> None:
        self._logs.evict_excess_producers()

    async def _sweep(self) -> None:
        """Apply retention to all logs, and again to those whose segments' times had to be read first."""
        logs = list(self._logs)
        unread = [log for log in logs if log.tier is None and log.config.delete and has_unread_times(log)]
        await self._sweep_logs(logs)
        # A segment expires only after a thread has read its times. That should not take another check interval.
        for _ in range(_READ_POLLS):
            if not any(map(is_reading_times, unread)):
                break
            await asyncio.sleep(_READ_POLL_S)
        await self._sweep_logs(unread)

    async def _sweep_logs(self, logs: list[Log]) -> None:
        """Apply retention to a few logs at a time, so that other tasks run in between."""
        for start in range(0, len(logs), _LOGS_PER_SWEEP):
            group = logs[start : start + _LOGS_PER_SWEEP]
            for log in group:
                await load_timestamps(log, self._clock.now_ms())
            unsynced = self._logs.sweep(self._clock.now_ms(), self._replicas.high_watermark_of, group)
            for log in unsynced:
                log.sync_soon()
            for log in group:
                await log.changes.wait()
            # Partitions that were created together roll together, and keep their files open until they are synced.
            await asyncio.sleep(_SYNC_PAUSE_S if unsynced else 0)

    async def _checkpoint(self) -> None:
        checkpoint = self._logs.checkpoint(self._replicas.high_watermarks())
        await self._run_blocking(checkpoint.write)
