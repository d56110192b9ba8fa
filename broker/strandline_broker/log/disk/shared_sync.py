"""Makes many logs durable at once, with two syncs of the whole file system.

To sync one log, the broker syncs its records, each changed *small file* (a checkpoint such as the leader epochs), and
its directory. Each sync waits for the disk, which adds up when thousands of logs are due together. `sync_together` takes
one `SyncWork` for each log, which lists what that log needs, and shares the waits:

1. Write every small file under a temporary name.
2. Sync the file system, which makes those files and all records durable.
3. Rename the small files. Their contents are durable already, so a crash leaves either the old file or the new one.
4. Sync the file system again, which makes the renames durable.
"""

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.log.disk.changes import attempt
from strandline_broker.log.disk.files import write_file
from strandline_broker.log.names import TEMPORARY_SUFFIX
from strandline_broker.seams.disk import Disk, is_out_of_space

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.log.log import SyncWork

logger = logging.getLogger(__name__)

SYNC_TOGETHER_FROM_LOGS: Final = 16
"""From this many logs on, syncs of the file system replace those of their small files and directories.

Such a sync also waits for unrelated writes, so it is used only at startup, at shutdown and after many elections.
"""
CREATE_WITH_SHARED_SYNC_FROM_LOGS: Final = 64
"""From this many new logs on, `LogDirectories.create` also syncs the file system.

The number is higher, so that a new topic of an ordinary size does not wait for the unsynced records of other topics.
"""


def sync_together(disk: Disk, works: Sequence[SyncWork]) -> None:
    """Perform all `works` like `SyncWork.run`, but with far fewer waits for the disk. Blocks.

    A disk error is stored in the `error` of the affected work, and the other works continue. If the file system cannot
    be synced, each log is synced separately.
    """

    def write(path: str, data: bytes) -> None:
        write_file(disk, path + TEMPORARY_SUFFIX, data)

    def rename(path: str, _: bytes) -> None:
        disk.rename(path + TEMPORARY_SUFFIX, path)

    for work in works:
        # The sync must cover the file changes that the log had queued before it, so run those first.
        work.log.changes.run(work.after_step)
        work.error = work.log.changes.error
        if work.error is None:
            work.error = attempt(partial(work.for_small_files, write))
    without_room = [work for work in works if work.error is not None and is_out_of_space(work.error)]
    error = attempt(disk.sync_all)
    if error is None:
        for work in works:
            # `sync_all` does not tell which file failed, and before Linux 5.8 it reports no write errors at all.
            # Each log therefore syncs its own records too, in order to learn of an error.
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
    # A nearly full disk may have room for one temporary file at a time.
    for work in without_room:
        work.run()
