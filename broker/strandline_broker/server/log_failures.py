"""Returns failed or unopened logs to service, or stops the process if a log has lost records.

A log *fails* when a write or a sync fails, and is *unopened* if the broker could not open it. `LogFailures` retries both
every few seconds. An ISR lists each member with its log generation, so a broker that takes a new generation gives up its
claim to have the records that it once reported.

Reopening a log truncates it to its synced end. With `flush: Fsync`, nothing beyond that was reported to other brokers. With
`flush: Replicated`, this broker may be in the ISR, and be elected, because it reported the truncated records. It must not
continue under the same log generation in that case:

    log failed ──▶ keeps all reported records ──▶ reopened, in service
              └──▶ loses some ──▶ out of service ──▶ new log generation on disk ──▶ the process exits with code 1

After the supervisor restarts the broker, its Lease announces the new generation, and the controller removes the old one
from every ISR (docs/design/cluster.md#log-generations-and-election-eligibility). If the new generation cannot be written,
the process continues without that log, because a restart would reuse the old generation.
"""

import asyncio
import logging
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tasks import Tasks

logger = logging.getLogger(__name__)

RETRY_INTERVAL_S = 5.0


class LogFailures:
    """Retries failed logs. `stop_process` stops the process with a reason, and `renew_generation` may raise DiskError.

    `before_retry` lets coordinators unload state that came from failed logs. `after_retry` is called when partitions may
    have returned to service.
    """

    def __init__(
        self,
        manager: ReplicaManager,
        *,
        before_retry: Callable[[], None],
        after_retry: Callable[[], None],
        renew_generation: Callable[[], Awaitable[object]],
        stop_process: Callable[[str], None],
        clock: Clock,
    ) -> None:
        self._manager = manager
        self._before_retry = before_retry
        self._after_retry = after_retry
        self._renew_generation = renew_generation
        self._stop_process = stop_process
        self._clock = clock
        # True once a new log generation is on disk. The process is about to exit, so no further log is reopened.
        self._is_stopping = False
        # Keeps the periodic retry, an immediate retry and `before_stop` from overlapping.
        self._retrying = asyncio.Lock()

    def start(self, tasks: Tasks) -> None:
        """Retry failed logs periodically, until `tasks` is cancelled."""
        tasks.every(RETRY_INTERVAL_S, self.retry)

    async def retry(self) -> None:
        """Retry every failed or unopened log. A reopened log loses its unsynced records.

        Call this immediately when a log has lost records or the disk has become writable again.
        """
        self._before_retry()
        async with self._retrying:
            had_unusable = any(self._manager.unusable())
            try:
                await self._manager.open_unopened()
            except OSError as error:
                logger.warning("cannot retry unopened logs until the cluster state is saved: %s", error)
            failed = self._manager.table.failed()
            for partition in failed:
                if not partition.log.failed or self._is_stopping:
                    continue
                has_kept_records = await self._manager.revive(partition, self._clock.now_ms())
                if not has_kept_records:
                    await self._restart_after_loss(partition.topic, partition.index)
        if failed or had_unusable:
            self._after_retry()

    async def before_stop(self) -> None:
        """Write a new log generation if a log has lost records and that has not been recorded yet.

        Call this during shutdown. The next start could not detect the loss, and would continue under the old
        generation.
        """
        async with self._retrying:
            lost = self._manager.lost()
            if lost is not None and not self._is_stopping:
                self._is_stopping = await self._record_loss(lost.topic, lost.index)

    async def _record_loss(self, topic: str, index: int) -> bool:
        """Persist a new log generation. Return False if the disk prevents that."""
        try:
            await self._renew_generation()
        except OSError as error:
            logger.critical(
                "cannot persist a new log generation after %s-%d lost records: %s", topic, index, error
            )
            return False
        return True

    async def _restart_after_loss(self, topic: str, index: int) -> None:
        is_recorded = await self._record_loss(topic, index)
        if not is_recorded:
            return  # a restart would reuse the old generation
        self._is_stopping = True
        self._stop_process(
            f"the log of {topic}-{index} failed and lost records that other brokers rely on; this broker exits and "
            "will restart with a new log generation"
        )
