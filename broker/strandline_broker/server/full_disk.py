"""Frees space on a full disk. `DiskHealthWatch` repeats this until the disk is writable again.

A user frees a full disk by lowering a retention or by purging a topic. A broker normally saves a new cluster state before
it applies that state, which a full disk prevents. Deleting segments also needs space, because the new log starts are
written first. The broker therefore applies these changes without saving them, and takes the space from its reserve file.

The last part of the reserve (`minimum_reserve_bytes`) is only *lent*: the broker releases it, does the work that
needs space, and reclaims it. Meanwhile it appends no record and creates no log. The work replaces small files,
so the same space serves any number of starts, elections, reopened logs and deletions.

If the leader is full too, a full follower may complete its minimum ISR, because retention frees nothing above the high
watermark.
"""

import logging
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.server.disk_health import RESERVE_FILE, release_most_of_reserve, resize_reserve
from strandline_broker.server.volume import minimum_reserve_bytes
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from strandline_broker.log.disk.file_worker import FileWorker
    from strandline_broker.log.disk.flusher import Flusher
    from strandline_broker.log.housekeeping.upkeep import LogUpkeep
    from strandline_broker.log.manager import LogManager
    from strandline_broker.replica.isr_keeper import IsrKeeper
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk
    from strandline_broker.server.log_failures import LogFailures
    from strandline_broker.tiering.bucket import Tiering

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class SpaceReserve:
    """The reserve file of a full disk. `run_blocking` runs a job in the disk thread."""

    disk: Disk
    logs: LogManager
    flusher: Flusher
    file_worker: FileWorker
    run_blocking: Callable[[Callable[[], object]], Awaitable[object]]

    async def resize_to_minimum(self) -> None:
        """Release the space above the minimum, or reclaim what the minimum lacks. Raises OSError."""
        await self.run_blocking(lambda: resize_reserve(self.disk, minimum_reserve_bytes(self.disk)))

    @asynccontextmanager
    async def lent(self, *, is_for_retention: bool = False) -> AsyncIterator[None]:
        """Release the reserve for the block and for the writes that the block schedules. Raises OSError."""
        with self.logs.appends_paused():
            if is_for_retention:
                await self.run_blocking(partial(self.disk.remove, RESERVE_FILE))
            else:
                await self.run_blocking(partial(release_most_of_reserve, self.disk))
            try:
                yield
            except OSError:
                await self._reclaim()
                raise
            # A cancelled task does not wait for the disk. The next start then restores the reserve.
            await self._reclaim()

    async def _reclaim(self) -> None:
        await self.file_worker.wait()
        for log in self.logs:
            # A later sync would find no space for the leader epochs, and would take the log offline.
            if not log.failed and log.epochs.dirty:
                log.sync_soon()
        await self.flusher.drain()
        await self.resize_to_minimum()


async def free_full_disk(
    reserve: SpaceReserve,
    *,
    upkeep: LogUpkeep,
    manager: ReplicaManager,
    isr_keeper: IsrKeeper,
    log_failures: LogFailures,
    tiering: Tiering | None,
    clock: Clock,
) -> None:
    """Make one attempt to free space, by applying the retention settings and purges of the newest cluster state.

    This may pause all appends meanwhile. Calls must not overlap. Raises OSError.
    """
    # Give the logs their newest settings, so that a retention that the user has just lowered takes effect.
    manager.configure()
    if tiering is not None:
        tiering.retention.expire_soon()

    is_retention_due = upkeep.is_retention_due(clock.now_ms(), manager.table.high_watermark_of)
    is_retention_due |= any(_unwritten_log_start(partition) is not None for partition in manager.table)
    # Retention skips a failed log, and needs the high watermark that a replica gets with its role.
    is_recovery_due = manager.has_unsaved_state or bool(manager.table.failed())
    # Below the minimum ISR, the high watermark needs a follower that joins.
    is_join_due = isr_keeper.has_unpersisted_attempts
    # The deletion of a former replica is recorded first, and the store confirms it only after the state has been saved.
    is_deletion_due = manager.has_failed_deletions
    if not (is_retention_due or is_recovery_due or is_join_due or is_deletion_due):
        await reserve.resize_to_minimum()
        await _delete_expendable_data(reserve, upkeep, manager, clock)
        return
    async with reserve.lent(is_for_retention=is_retention_due):
        _retry_log_starts(manager)
        await _delete_expendable_data(reserve, upkeep, manager, clock)
        if is_recovery_due:
            await log_failures.retry()
            await manager.reconcile()
        if is_join_due:
            await isr_keeper.persist_attempts()


def _unwritten_log_start(partition: Partition) -> int | None:
    """Return the log start that the bucket has recorded and that this replica could not write, if there is one."""
    tier = partition.log.tier
    if tier is None or partition.log.failed:
        return None
    offset = min(tier.failed_start, partition.high_watermark)
    return offset if offset > tier.log_start else None


def _retry_log_starts(manager: ReplicaManager) -> None:
    for partition in manager.table:
        offset = _unwritten_log_start(partition)
        if offset is None:
            continue
        try:
            partition.raise_log_start(offset)
        except KafkaError as error:
            logger.error("%r: cannot raise the log start offset: %s", partition, error)


async def _delete_expendable_data(
    reserve: SpaceReserve, upkeep: LogUpkeep, manager: ReplicaManager, clock: Clock
) -> None:
    upkeep.apply_retention(clock.now_ms(), manager.table.high_watermark_of)
    await reserve.file_worker.wait()
    await manager.purge()
