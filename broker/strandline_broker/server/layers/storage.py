"""The logs on a broker's volume, the workers that write them outside the event loop, and the volume's health."""

import asyncio
import errno
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.log.disk.file_worker import FileWorker, SpareSupply
from strandline_broker.log.disk.flusher import Flusher
from strandline_broker.log.housekeeping.upkeep import LogUpkeep
from strandline_broker.log.manager import LogManager
from strandline_broker.rollback.guard import StoreGuard
from strandline_broker.rollback.stamp import VolumeStamp
from strandline_broker.server.disk_health import DiskHealthWatch
from strandline_broker.server.full_disk import SpaceReserve
from strandline_broker.server.journal_keeper import JournalKeeper
from strandline_broker.server.volume import Volume
from strandline_broker.tasks import OPENING_THREADS

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from strandline_broker.log.log import Log
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.server.layers.base import Base


@dataclass(frozen=True, slots=True)
class Storage:
    """The layer that knows logs, but no replicas."""

    logs: LogManager
    upkeep: LogUpkeep
    watch: DiskHealthWatch
    """Receives every failed write."""
    flusher: Flusher
    file_worker: FileWorker
    spare_supply: SpareSupply
    reserve: SpaceReserve


def create_storage(
    base: Base,
    *,
    retention_delay_ms: Callable[[Log], int],
    announce: Callable[[bool], Awaitable[None]],
    free_space: Callable[[], Awaitable[None]],
    on_synced: Callable[[Sequence[Log]], None],
    on_sync_failed: Callable[[Log], None],
) -> Storage:
    """Create the layer without opening a log. `announce` receives whether the volume is writable."""
    loop, threads = asyncio.get_running_loop(), base.disk_threads
    logs = LogManager(
        base.disk,
        base.clock,
        max_open_files=base.config.log_open_files_max,
        producer_expiration_ms=base.config.producer_id_expiration_ms,
        in_background=threads.removals.submit,
    )
    upkeep = LogUpkeep(logs.catalog, base.clock, base.problems, retention_delay_ms)
    watch = DiskHealthWatch(
        base.disk, clock=base.clock, run_blocking=threads.run, announce=announce, free_space=free_space
    )
    flusher = Flusher(loop, threads.syncs, on_synced=on_synced, on_failed=on_sync_failed)
    file_worker = FileWorker(loop, threads.file_change_pool, on_failed=on_sync_failed)

    threads.on_error = watch.out_of_space
    logs.keeper.on_write_failed = watch.write_failed
    logs.request_sync = flusher.request
    logs.request_changes = file_worker.request
    logs.cold_reads.start(threads.reads)

    spare_supply = SpareSupply(loop, threads.spare_file_pool, logs.spares)
    reserve = SpaceReserve(base.disk, logs, flusher, file_worker, threads.run)
    return Storage(logs, upkeep, watch, flusher, file_worker, spare_supply, reserve)


def start_journal_keeper(base: Base, storage: Storage) -> JournalKeeper:
    """Start the task that maintains the journal. Call it early, because a broker also serves without the store."""
    keeper = JournalKeeper(
        base.config,
        disk=base.disk,
        logs=storage.logs,
        problems=base.problems,
        flusher=storage.flusher,
        storage=storage.watch,
        clock=base.clock,
        rng=base.rng,
        run_blocking=base.disk_threads.run,
    )
    base.tasks.keep(keeper.run)
    return keeper


def create_guard(base: Base, storage: Storage, volume: Volume) -> StoreGuard:
    """Create the guard that detects a volume or a store that was restored from a backup (`rollback.stamp`)."""

    async def save_stamp(stamp: int) -> None:
        if storage.watch.health.full:
            raise OSError(errno.ENOSPC, "the last free space is reserved for deletions")
        loop = asyncio.get_running_loop()
        await loop.run_in_executor(base.disk_threads.serial_pool, volume.save_stamp, stamp)

    async def exit_with_old_volume() -> None:
        """Stop the process because its volume is an older copy, which may lack records that this broker acknowledged."""
        try:
            await base.disk_threads.run(lambda: volume.disown_history(base.rng))
        finally:
            base.stop_process("the volume is an older copy; the next start rejoins with a new log generation")

    return StoreGuard(
        base.config.broker_id,
        base.unguarded_store,
        base.view,
        VolumeStamp(volume.identity.volume_id, volume.identity.stamp, save_stamp),
        on_old_volume=lambda: base.tasks.spawn(exit_with_old_volume()),
    )


async def close_logs(base: Base, logs: LogManager, manager: ReplicaManager) -> bool:
    """Close the logs in several threads, and then the log manager. Return whether the stop was clean."""
    high_watermarks = manager.high_watermarks()
    open_logs = tuple(logs)
    closings = []
    for thread_index in range(min(OPENING_THREADS, len(open_logs))):
        logs_of_thread = open_logs[thread_index::OPENING_THREADS]
        closings.append(base.disk_threads.open_or_close_logs(partial(logs.close_logs, logs_of_thread)))
    closed = all(await asyncio.gather(*closings))
    return bool(await base.disk_threads.run(lambda: logs.close(high_watermarks, closed=closed)))
