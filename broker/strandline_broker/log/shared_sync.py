"""Syncs many logs at once, with two syncs of the file system instead of several syncs for each log.

Each small file is first written under a temporary name. The first sync of the file system makes those files and all records
durable. The files are then renamed, and the second sync makes the renames durable.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.log.changes import attempt
from strandline_broker.log.files import write_file
from strandline_broker.log.names import TEMPORARY_SUFFIX

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.log.log import SyncWork
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)

SYNC_TOGETHER_FROM_LOGS: Final = 16
"""From this many logs on, syncs of the file system replace those of their small files and directories.

Such a sync also waits for unrelated writes, so it is used only at startup, at shutdown and after many elections.
"""


def sync_together(disk: Disk, works: Sequence[SyncWork]) -> None:
    """Perform all `works` like `SyncWork.run`, but with far fewer waits for the disk. Blocks."""

    def write(path: str, data: bytes) -> None:
        write_file(disk, path + TEMPORARY_SUFFIX, data)

    def rename(path: str, _: bytes) -> None:
        disk.rename(path + TEMPORARY_SUFFIX, path)

    for work in works:
        work.log.changes.run(work.after_step)
        work.error = work.log.changes.error
        if work.error is None:
            work.error = attempt(partial(work.for_small_files, write))
    error = attempt(disk.sync_all)
    if error is None:
        for work in works:
            # `sync_all` does not tell which file failed, and before Linux 5.8 it reports no write errors at all.
            if work.error is None:
                work.error = attempt(work.sync_records)
            if work.error is None:
                work.error = attempt(partial(work.for_small_files, rename))
        if any(work.small_files for work in works):
            error = attempt(disk.sync_all)
    if error is not None:
        logger.warning("cannot sync the file system, so each log is synced separately: %s", error)
        for work in works:
            if work.error is None:
                work.run()
