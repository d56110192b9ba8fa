"""The part of a sync that runs in a thread: for one log, or for many logs with two syncs of the file system."""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.log.changes import ATTEMPTS, attempt
from strandline_broker.log.files import write_file
from strandline_broker.log.names import LOG_SUFFIX, TEMPORARY_SUFFIX

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from strandline_broker.log.files import ClosedFile
    from strandline_broker.log.log import Log
    from strandline_broker.seams.disk import Disk, File

logger = logging.getLogger(__name__)

SYNC_TOGETHER_FROM_LOGS: Final = 16
"""From this many logs on, syncs of the file system replace those of their small files and directories.

Such a sync also waits for unrelated writes, so it is used only at startup, at shutdown and after many elections.
"""


class SyncWork:
    """One sync of one log: the files and directories to sync, the small files to replace and the resulting synced end.

    It is captured on the event loop and run in another thread. Running it does not modify the `Log` object.
    """

    __slots__ = (
        "after_step",
        "directories",
        "end_offset",
        "error",
        "files",
        "is_step",
        "log",
        "round",
        "small_files",
    )

    def __init__(
        self,
        log: Log,
        files: list[File | ClosedFile],
        small_files: Sequence[tuple[str, bytes]],
        directories: list[str],
    ) -> None:
        self.log = log
        self.files = files
        self.small_files = small_files
        self.directories = directories
        self.end_offset = log.end_offset
        self.round = log.sync_round
        self.after_step = log.changes.needed_for_sync
        """The step that must run first, such as the rename of a spare."""
        self.is_step = False
        """Whether the sync is itself a step of the log, instead of a job of the flusher."""
        self.error: OSError | None = None

    def run(self, attempts: int = ATTEMPTS) -> None:
        """Perform the sync. Blocks. A failure is stored in `error` for `finish_sync`, never raised."""
        changes = self.log.changes
        changes.run(self.after_step)
        self.error = changes.error or attempt(self.perform, attempts)

    def perform(self) -> None:
        """Make the disk calls. Blocks. Raises DiskError."""
        for file in self.files:
            file.datasync()
        disk = self.log.disk
        if self.small_files:
            self.for_small_files(disk.write_atomic)
        for directory in self.directories:
            disk.sync_dir(directory)

    def for_small_files(self, action: Callable[[str, bytes], None]) -> None:
        """Call `action` with the path and the contents of each small file that this sync must still write."""
        # Read `small_files` under the lock, because a later sync clears it and writes newer contents.
        with self.log.small_files_lock:
            # A failed log may have been deleted or moved, and its paths may belong to a new log of that name.
            if self.is_step or not self.log.failed:
                for path, data in self.small_files:
                    action(path, data)

    def sync_records(self) -> None:
        """Sync only the segment files, if they have new records. Blocks. Raises DiskError."""
        if self.end_offset > self.log.synced_end:
            for file in self.files:
                if file.path.endswith(LOG_SUFFIX):
                    file.datasync()


def sync_together(disk: Disk, works: Sequence[SyncWork]) -> None:
    """Have the effect of `run` on each of `works`, with far fewer waits for the disk. Blocks."""

    def write(path: str, data: bytes) -> None:
        write_file(disk, path + TEMPORARY_SUFFIX, data)

    def rename(path: str, _: bytes) -> None:
        disk.rename(path + TEMPORARY_SUFFIX, path)

    for work in works:
        work.log.changes.run(work.after_step)
        work.error = work.log.changes.error or attempt(partial(work.for_small_files, write))
    error = attempt(disk.sync_all)
    if error is None:
        for work in works:
            # `sync_all` does not tell which file failed, and before Linux 5.8 it reports no write errors at all.
            work.error = (
                work.error or attempt(work.sync_records) or attempt(partial(work.for_small_files, rename))
            )
        if any(work.small_files for work in works):
            error = attempt(disk.sync_all)
    if error is not None:
        logger.warning("cannot sync the file system, so each log is synced separately: %s", error)
        for work in works:
            if work.error is None:
                work.run()
