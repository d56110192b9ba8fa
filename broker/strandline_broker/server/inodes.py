"""Keeps a broker's volume from running out of inodes, of which each file needs one.

A volume without a free inode is as full as one without a free byte. `InodeWatch` therefore deletes uploaded segments at the
same threshold as `disk_space` does for bytes, and reports a shortage that remains. It throttles no producer, because an
append needs no inode. Without a bucket, no segment may be deleted, but the watch still measures and reports.

A deletion first writes the new log start to a new file, and a broker's start creates files too. If hardly any inode is
free, both begin by removing the producer snapshots that only shorten a replay.

See docs/design/log.md#costs-do-not-grow-with-age.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final, cast

from strandline_broker.log.names import (
    LOG_SUFFIX,
    SNAPSHOT_SUFFIX,
    parse_hidden_directory,
    parse_log_directory,
    split_name,
)
from strandline_broker.log.producers import snapshot_path
from strandline_broker.log.state.snapshot_files import expendable_snapshots
from strandline_broker.problems import Kind, Problems
from strandline_broker.replica.disk_pressure import HYSTERESIS
from strandline_broker.server.disk_health import RESERVE_FILE
from strandline_broker.server.disk_space import CHECK_INTERVAL_S, ROOM_INTERVAL_S, DiskSpace, Growth
from strandline_broker.tasks import in_groups

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.log.manager import LogManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk, Inodes

logger = logging.getLogger(__name__)

_EXHAUSTED_BELOW: Final = 64
"""With fewer free inodes, the spare files and a few rolls could take the last one."""
_DEFAULT_REPORT_RATIO: Final = 0.85
"""The usage that is reported if the disk's thresholds are disabled."""


class InodeWatch:
    """Measures and frees the inodes of a volume. `run_blocking` runs a job in the disk thread and may raise OSError."""

    def __init__(
        self,
        disk: Disk,
        logs: LogManager,
        problems: Problems,
        space: DiskSpace,
        clock: Clock,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    ) -> None:
        self._disk = disk
        self._logs = logs
        self._problems = problems
        self._space = space
        self._run_blocking = run_blocking
        self._growth = Growth(clock)
        self.inodes: Inodes | None = None
        """The last measurement. None before the first one, and if the file system has no limit."""

    async def run(self) -> None:
        """Watch until cancelled, or return if the file system has no limit. Raises OSError."""
        while True:
            inodes = cast("Inodes | None", await self._run_blocking(self._disk.inodes))
            former, self.inodes = self.inodes, inodes
            if inodes is None:
                self._problems.clear(Kind.INODES_LOW)
                return
            if former is not None:
                self._growth.note(inodes.used - former.used)
            self._report(inodes)
            has_made_room = await self._make_room(inodes)
            # A thread removes the files gradually, so an earlier measurement would still count them.
            await asyncio.sleep(ROOM_INTERVAL_S if has_made_room else CHECK_INTERVAL_S)

    def _report(self, inodes: Inodes) -> None:
        threshold = self._space.pressure.first_threshold
        if threshold > 1:
            threshold = _DEFAULT_REPORT_RATIO
        used_ratio = inodes.used / inodes.total
        if used_ratio >= threshold:
            cause = f"over {threshold:.0%} of the volume's inodes are used, and writes stop when none is free"
            self._problems.report(Kind.INODES_LOW, cause)
        elif used_ratio < threshold - HYSTERESIS:
            self._problems.clear(Kind.INODES_LOW)

    async def _make_room(self, inodes: Inodes) -> bool:
        """Free inodes if they are about to reach the threshold. Return whether a deletion has freed enough."""
        is_exhausted = inodes.free < _EXHAUSTED_BELOW
        if is_exhausted:
            await self._remove_old_snapshots()
        expected_ratio = (inodes.used + self._growth.expected) / inodes.total
        wanted = round(self._space.pressure.wanted_ratio(expected_ratio) * inodes.total)
        if wanted == 0:
            return False
        skips_check = is_exhausted or self._space.pressure.is_near_threshold(expected_ratio)
        freed = await self._space.retention.free_inodes(
            wanted, is_exhausted=is_exhausted, skips_check=skips_check
        )
        return freed >= wanted

    async def _remove_old_snapshots(self) -> None:
        async for logs in in_groups(self._logs):
            for log in logs:
                # A queued snapshot may fail, and must not count as one of those that are kept.
                if not log.failed and not log.changes.pending:
                    log.snapshots.remove_expendable(log.segments[0].base_offset)


def free_inodes_for_start(disk: Disk) -> None:
    """Remove expendable files if the volume has hardly any free inode. No log may be open. Blocks. Raises DiskError."""
    inodes = disk.inodes()
    if inodes is None or inodes.free >= _EXHAUSTED_BELOW:
        return
    logger.warning(
        "only %d of %d inodes are free; removing old producer snapshots", inodes.free, inodes.total
    )
    disk.remove(RESERVE_FILE)
    for directory in disk.listdir(""):
        if not (parse_log_directory(directory) or parse_hidden_directory(directory)):
            continue
        try:
            _remove_expendable_snapshots(disk, directory)
        except OSError as error:
            logger.warning("%s: cannot remove old producer snapshots: %s", directory, error)


def _remove_expendable_snapshots(disk: Disk, directory: str) -> None:
    files = sorted(map(split_name, disk.listdir(directory)))
    first_segment_offset = next((offset for offset, suffix in files if suffix == LOG_SUFFIX), 0)
    snapshots = [offset for offset, suffix in files if suffix == SNAPSHOT_SUFFIX]
    for offset in expendable_snapshots(snapshots, first_segment_offset):
        disk.remove(snapshot_path(directory, offset))
