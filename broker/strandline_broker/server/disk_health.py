"""Tracks whether the disk is writable, so that other brokers can take over while it is not (ADR 0010).

    writable ──a write fails──▶ not writable ──the cooldown has passed, space is free, a trial write succeeds──▶ writable

The Lease reports an unwritable disk. The controller then moves leadership away and leaders remove the broker from their
ISRs, as if it were draining. The broker keeps leading the partitions that no other broker can lead. If the disk fails again
soon after it recovered, the cooldown doubles, up to `COOLDOWN_MAX_S`, so that leadership does not flap.

A *trial write* writes, syncs and deletes a small file. The *cooldown* is the least time for which the disk counts as
unwritable after a failure, even if a trial would succeed earlier.

Deleting data needs a little free space, because the new start of each log is written first. While the disk is healthy,
this module therefore keeps a *reserve file* of zeros, which `server.full_disk` shrinks when the disk is full.

A disk that has stalled (`disk_deadline.py`) is unwritable in the same way, until it meets its deadline again.

A write that fails because too many files are open is not a disk failure. Other brokers have the same limit, so moving
leadership would not help.

Kafka instead takes a log directory offline at the first failed write, until the broker restarts (KIP-112).
"""

import asyncio
import errno
import logging
from contextlib import closing
from typing import TYPE_CHECKING, Final

from strandline_broker.limits import RateLimitedLog
from strandline_broker.seams.disk import OUT_OF_SPACE_ERRNOS, Disk, is_out_of_descriptors, is_out_of_space

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)

TRIAL_FILE: Final = "write-trial.tmp"
# The trial writes of `DiskDeadline` use a file of their own.
TIMED_TRIAL_FILE: Final = "deadline-trial.tmp"
RESERVE_FILE: Final = "space-reserve"
RESERVE_BYTES: Final = 1 << 20
"""Space reserved for the small files that are written before a deletion. Without it, a full disk could not be freed."""
RETENTION_RESERVE_BYTES: Final = 256 << 10
"""The part that appends never get, in addition to the room for a copy of the cluster state."""
TRIAL_INTERVAL_S: Final = 1.0
COOLDOWN_FIRST_S: Final = 1.0
COOLDOWN_MAX_S: Final = 30.0
# A failure within this time after a recovery doubles the cooldown.
RELAPSE_S: Final = 30.0
# Free space required for recovery, or 1% of the disk if that is less.
FREE_BYTES: Final = 16 << 20

_BLOCK_BYTES = 4096
_ANNOUNCE_TIMEOUT_S = 10.0
# The errors that only a write can cause: the disk is full, or the file system has become read-only.
_WRITE_ONLY_ERRNOS = (*OUT_OF_SPACE_ERRNOS, errno.EROFS)


class DiskHealth:
    """The health of one disk and its cooldown after a failure. `now` is in seconds of a monotonic clock."""

    __slots__ = ("_cooldown_ends_at", "_cooldown_s", "_recovered_at", "failures", "full", "writable")

    def __init__(self) -> None:
        self.writable = True
        self.full = False
        """Whether the disk is unwritable because it is full."""
        self.failures = 0
        """How often the disk stopped being writable."""
        # The current cooldown, its end, and when the disk last became writable again.
        self._cooldown_s = 0.0
        self._cooldown_ends_at = 0.0
        self._recovered_at = float("-inf")

    def failed(self, now: float, *, full: bool = False) -> bool:
        """Record a failed write, caused by lack of space if `full`. Return whether the disk was writable until now."""
        self.full |= full  # a full disk may first show as a stall or as an offline log
        if not self.writable:
            return False
        relapsed = self.failures > 0 and now - self._recovered_at < RELAPSE_S
        self._cooldown_s = min(2 * self._cooldown_s, COOLDOWN_MAX_S) if relapsed else COOLDOWN_FIRST_S
        self._cooldown_ends_at = now + self._cooldown_s
        self.writable = False
        self.failures += 1
        return True

    def next_trial_s(self, now: float) -> float:
        """Return the seconds until a trial may show that the disk is writable again."""
        return max(TRIAL_INTERVAL_S, self._cooldown_ends_at - now)

    def succeeded(self, now: float) -> None:
        """Record a successful trial write."""
        self.writable = True
        self.full = False
        self._recovered_at = now


class DiskHealthWatch:
    """Keeps a `DiskHealth` and the Lease up to date with the state of the disk.

    `announce` publishes in the Lease whether the disk is writable. It is cancelled if the store does not respond in time,
    and the next Lease renewal must then carry the change.
    """

    def __init__(
        self,
        disk: Disk,
        *,
        clock: Clock,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
        announce: Callable[[bool], Awaitable[None]],
        free_space: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """`free_space` deletes expendable data. It is called repeatedly while the disk is full."""
        self.health = DiskHealth()
        self._disk = disk
        self._clock = clock
        self._run_blocking = run_blocking
        self._announce = announce
        self._free_space = free_space
        # Wakes `run`. `write_failed` and `set_stalled` set the event when the disk becomes unwritable, and `run` clears
        # it once a trial write has succeeded.
        self._not_writable = asyncio.Event()
        self.is_stalled = False
        self._log = RateLimitedLog(logger, clock.monotonic)

    def write_failed(self, error: OSError) -> None:
        """Report any failed write. Call this on the event loop's thread."""
        if is_out_of_descriptors(error):
            self._log.log(
                logging.ERROR,
                "descriptors",
                f"a write failed because too many files are open; raise the limit (ulimit -n): {error}",
            )
            return
        was_writable = self.health.failed(self._clock.monotonic(), full=is_out_of_space(error))
        if was_writable:
            logger.error("the disk is not writable; other brokers will take over where they can: %s", error)
            self._not_writable.set()

    def set_stalled(self, is_stalled: bool) -> None:
        """Report whether calls to the disk are missing their deadline."""
        self.is_stalled = is_stalled
        if not is_stalled:
            return
        was_writable = self.health.failed(self._clock.monotonic())
        if was_writable:
            logger.error("the disk has stalled; other brokers will take over where they can")
            self._not_writable.set()

    def out_of_space(self, error: OSError) -> None:
        """Report the error of a disk job that may have been either a read or a write.

        The disk counts as unwritable only if the error must have come from a write, which means that the disk is full
        or read-only. Any other error is ignored here.
        """
        if error.errno in _WRITE_ONLY_ERRNOS:
            self.write_failed(error)

    async def run(self) -> None:
        """Publish each failure and recovery of the disk in the Lease, until cancelled.

        Each pass of the loop covers one failure: create the reserve file, wait for the failure, publish it, try to
        write until that succeeds, and publish the recovery.
        """
        while True:
            # The disk may stall while the reserve file is written. That write runs as a separate task, so that the
            # stall can still be published in the Lease.
            reserving = asyncio.ensure_future(self._create_reserve())
            try:
                await self._not_writable.wait()
                published_full = self.health.full
                await self._publish(writable=False)
                await reserving
            finally:
                reserving.cancel()
            await self._wait_until_writable(published_full=published_full)
            logger.warning("the disk is writable again")
            self._not_writable.clear()
            await self._publish(writable=True)

    async def _wait_until_writable(self, *, published_full: bool) -> None:
        """Free space and try to write, until a trial succeeds. `published_full` is whether the Lease shows a full disk."""
        while not self.health.writable:
            if self.health.full and not published_full:
                published_full = True
                await self._publish(writable=False)  # the controller then purges deleted topics
            await self._free_space_until_trial()
            if self.is_stalled:
                continue  # `DiskDeadline` decides when a stall is over
            try:
                await self._run_blocking(self._try_to_write)
            except OSError as error:
                logger.info("the disk is not writable yet: %s", error)
                self.health.failed(self._clock.monotonic(), full=is_out_of_space(error))
            else:
                self.health.succeeded(self._clock.monotonic())

    async def _free_space_until_trial(self) -> None:
        """Wait for the next trial. Meanwhile, delete expendable data every `TRIAL_INTERVAL_S` if the disk is full."""
        remaining_s = self.health.next_trial_s(self._clock.monotonic())
        while remaining_s > 0:
            if self.health.full and self._free_space is not None:
                try:
                    await self._free_space()
                except OSError as error:
                    logger.info("cannot free all expendable disk space: %s", error)
            await asyncio.sleep(min(remaining_s, TRIAL_INTERVAL_S))
            remaining_s -= TRIAL_INTERVAL_S

    async def _create_reserve(self) -> None:
        """Create the reserve file at its full size, unless the disk is nearly full."""

        def write() -> None:
            if (
                file_bytes(self._disk, RESERVE_FILE) >= RESERVE_BYTES
                or self._disk.free_bytes() < 4 * RESERVE_BYTES
            ):
                return
            self._disk.write_atomic(RESERVE_FILE, bytes(RESERVE_BYTES))

        if self._free_space is not None:
            try:
                await self._run_blocking(write)
            except OSError as error:
                logger.info("cannot create the space reserve: %s", error)

    async def _publish(self, *, writable: bool) -> None:
        try:
            async with asyncio.timeout(_ANNOUNCE_TIMEOUT_S):
                await self._announce(writable)
        except TimeoutError:
            logger.warning(
                "the Lease does not report yet that the disk is %swritable", "" if writable else "not "
            )

    def _try_to_write(self) -> None:
        """Write, sync and delete a small file. Raises OSError if that fails or too little space is free."""
        free = self._disk.free_bytes()
        wanted = min(FREE_BYTES, self._disk.total_bytes() // 100)
        if free < wanted:
            raise OSError(errno.ENOSPC, f"{free} bytes are free, but {wanted} are required")
        write_trial(self._disk, TRIAL_FILE)


def file_bytes(disk: Disk, name: str) -> int:
    """Return the size of a file, or 0 if it does not exist. Blocks. Raises OSError."""
    if not disk.exists(name):
        return 0
    with closing(disk.open(name)) as file:
        return file.size()


def resize_reserve(disk: Disk, wanted_bytes: int) -> None:
    """Shrink the reserve file to `wanted_bytes`, or extend it as far as there is room. Blocks. A failure is only logged."""
    try:
        with closing(disk.open(RESERVE_FILE, create=True)) as file:
            if file.size() > wanted_bytes:
                file.truncate(wanted_bytes)
            while file.size() < wanted_bytes:
                # A large write can fail as a whole, although a part of it would fit.
                file.append([bytes(min(wanted_bytes - file.size(), _BLOCK_BYTES))])
    except OSError as error:
        level = logging.DEBUG if is_out_of_space(error) else logging.INFO
        logger.log(level, "cannot resize %s: %s", RESERVE_FILE, error)


def release_most_of_reserve(disk: Disk) -> None:
    """Keep only a part for retention, in case another process takes the released space. Blocks. Raises OSError."""
    reserved_bytes = file_bytes(disk, RESERVE_FILE)
    if reserved_bytes:
        resize_reserve(disk, min(reserved_bytes, RETENTION_RESERVE_BYTES) // 2)


def write_trial(disk: Disk, name: str) -> None:
    """Write, sync and delete a small file. Blocks. Raises OSError."""
    file = disk.open(name, create=True)
    try:
        file.append([bytes(_BLOCK_BYTES)])
        file.datasync()
    finally:
        file.close()
        disk.remove(name)
