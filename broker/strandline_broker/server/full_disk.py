"""Frees space on a full disk. `DiskHealthWatch` repeats this until the disk is writable again.

A user frees a full disk by lowering a retention or by purging a topic. A broker normally saves a new cluster state before
it applies that state, which a full disk prevents. Deleting segments also needs space, because the new log starts are
written first. The broker therefore applies these changes without saving them, and takes the space from its reserve file.
"""

from __future__ import annotations

from contextlib import nullcontext
from typing import TYPE_CHECKING

from strandline_broker.server.disk_health import RETENTION_RESERVE_BYTES

if TYPE_CHECKING:
    from strandline_broker.log.file_worker import FileWorker
    from strandline_broker.log.manager import LogManager
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.server.disk_health import DiskHealthWatch
    from strandline_broker.tiering.bucket import Tiering


async def free_full_disk(
    *,
    logs: LogManager,
    replicas: ReplicaManager,
    tiering: Tiering | None,
    storage: DiskHealthWatch,
    file_worker: FileWorker,
    clock: Clock,
) -> None:
    """Make one attempt to free space, by applying the retention settings and purges of the newest cluster state.

    This shrinks or deletes the reserve file of `storage`, and may pause all appends meanwhile. Raises OSError.
    """
    # Give the logs their newest settings, so that a retention that the user has just lowered takes effect.
    replicas.configure()
    if tiering is not None:
        tiering.expire_soon()

    is_retention_due = logs.is_retention_due(clock.now_ms(), replicas.high_watermark_of)
    # Give up the whole reserve only if retention can delete something now. Otherwise keep a part for the time when a
    # user lowers a retention.
    kept_bytes = 0 if is_retention_due else RETENTION_RESERVE_BYTES
    # Appends would use up the reserve before the threads have written the new log starts.
    must_pause_appends = storage.can_release_reserve(kept_bytes)
    with logs.appends_paused() if must_pause_appends else nullcontext():
        await storage.release_reserve(kept_bytes)
        logs.apply_retention(clock.now_ms(), replicas.high_watermark_of)
        await file_worker.wait()
    await replicas.purge()
