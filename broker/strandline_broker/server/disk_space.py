"""Keeps the disk of a broker with tiered storage from filling up.

A segment can be deleted locally once it has been uploaded to the bucket. A log's active segment must first be sealed.
*Local retention* is the setting that decides how long uploaded segments stay on the disk. The disk has two thresholds:
producers are throttled at the first and rejected at the second.

`DiskSpace` applies local retention promptly, measures the disk every second, and takes these steps as the disk fills:

1. When active segments take too much of the free space, their leaders seal and upload the largest ones
   (`log.housekeeping.sealing`).
2. When the disk is about to reach the first threshold, the oldest segments that are in the bucket are deleted. Their
   leaders first check the objects once more, because these become the only copies.
3. If the checks are too slow or the bucket is unavailable, those segments are deleted without the check.
4. If that is not enough, producers are throttled or rejected (`replica.disk_pressure`). Each change of level is logged.

This module does not run without a bucket, because waiting would free no space. Producers then write until the disk is
full (ADR 0010).
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final, cast

from strandline_broker.log.housekeeping.retention import LocalRetention
from strandline_broker.log.housekeeping.sealing import MIN_SEAL_BYTES, LocalBytes, measure_log, plan_seals
from strandline_broker.replica.disk_pressure import NEVER, DiskPressure, Pressure
from strandline_broker.tasks import in_groups
from strandline_cluster.model.storage_report import (
    FILLED_BY_BACKLOG,
    FILLED_BY_LOCAL_DATA,
    FILLED_BY_TRANSACTIONS,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.log import Log
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)

CHECK_INTERVAL_S: Final = 1.0
ROOM_INTERVAL_S: Final = 5.0
"""How long a sufficient deletion is not repeated, because a thread removes the files gradually."""
LOOKAHEAD_S: Final = ROOM_INTERVAL_S + 3 * CHECK_INTERVAL_S
"""Room is made for the writes of this period, which lasts until the next deletion has taken effect."""
CHECK_LOOKAHEAD_S: Final = 30.0
"""The last check of a segment is requested this much earlier than its deletion is expected."""
MAX_CHECK_AHEAD_SHARE: Final = 0.1
"""Limits those early checks to this share of the volume, because a check is outdated if the growth was only a burst."""
GROWTH_HALF_LIFE_S: Final = 10.0
"""How fast a peak of the growth rate is forgotten. Deletions hide the growth from the measurements that include them."""

_LEVEL_MESSAGES: Final = {
    Pressure.FREE: "producers are no longer throttled",
    Pressure.THROTTLED: "producers are throttled to keep the disk from filling up",
    Pressure.REFUSED: "produce requests are rejected until space is freed; replication, commits and reads continue",
}


class Growth:
    """Estimates how fast the usage of bytes or inodes grows. The estimate rises to a peak at once, and decays slowly."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._measured_at = clock.monotonic()
        self._per_s = 0.0

    def note(self, change: int) -> None:
        """Record by how much the usage has changed since the previous call."""
        now = self._clock.monotonic()
        elapsed_s = max(now - self._measured_at, CHECK_INTERVAL_S)
        self._measured_at = now
        decayed_peak = self._per_s * 0.5 ** (elapsed_s / GROWTH_HALF_LIFE_S)
        self._per_s = max(change / elapsed_s, decayed_peak)

    def within(self, period_s: float) -> float:
        """Return the growth to expect within a period."""
        return self._per_s * period_s

    @property
    def expected(self) -> float:
        """The growth to expect within `LOOKAHEAD_S`."""
        return self.within(LOOKAHEAD_S)


class DiskSpace:
    """Measures the disk and frees space.

    `run_blocking` runs a job in the disk thread and may raise OSError. `request_seal` and `request_check` are the
    methods of `Replication`.
    """

    def __init__(
        self,
        config: BrokerConfig,
        disk: Disk,
        logs: Iterable[Log],
        clock: Clock,
        high_watermark_of: Callable[[Log], int],
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
        request_seal: Callable[[Log, int], None],
        request_check: Callable[[Log, int], None],
    ) -> None:
        self._disk = disk
        self._logs = logs
        self._request_seal = request_seal
        self._has_threshold = config.tiering_disk_throttle_percent < NEVER
        self._growth = Growth(clock)
        self.filled_by = ""
        """See `StorageReport.filled_by`."""
        self._run_blocking = run_blocking
        # Whether the last measurement failed, so that a series of failures is logged only once.
        self._is_measuring_failing = False
        self._clock = clock
        # Connects the two tasks. `measure` sets the event, and `_make_room_when_measured` wakes up, deletes segments if
        # necessary, and clears it.
        self._has_measured = asyncio.Event()
        self._freeing_bytes = 0
        """The size of a recent deletion, which measurements may not show before `_freeing_until`."""
        self._freeing_until = clock.monotonic()
        self.pressure = DiskPressure(config.tiering_disk_throttle_percent, config.tiering_disk_refuse_percent)
        self.retention = LocalRetention(
            logs, clock=clock, high_watermark_of=high_watermark_of, request_check=request_check
        )

    async def run(self) -> None:
        """Watch until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.retention.run())
            group.create_task(self._measure_periodically())
            group.create_task(self._make_room_when_measured())

    async def _measure_periodically(self) -> None:
        while True:
            await self.measure()
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def measure(self) -> None:
        """Measure the disk, log a change of level and start freeing space. A failed measurement changes nothing."""
        try:
            measured = await self._run_blocking(lambda: (self._disk.free_bytes(), self._disk.total_bytes()))
        except OSError as error:
            if not self._is_measuring_failing:
                logger.warning("cannot measure disk usage: %s", error)
            self._is_measuring_failing = True
            return
        self._is_measuring_failing = False
        pressure = self.pressure
        free_bytes, total_bytes = cast("tuple[int, int]", measured)
        is_resized = total_bytes != pressure.total_bytes
        # After a resize of the volume, the change in free space says nothing about the rate of writes.
        self._growth.note(0 if is_resized else pressure.free_bytes - free_bytes)
        has_level_changed = pressure.measured(free_bytes, total_bytes)
        if has_level_changed:
            logger.log(
                logging.INFO if pressure.level is Pressure.FREE else logging.WARNING,
                "%.1f %% of the disk is used, %d bytes are free: %s",
                100 * pressure.used_ratio,
                pressure.free_bytes,
                _LEVEL_MESSAGES[pressure.level],
            )
        if not self._has_threshold:
            return
        sizes = await self._measure_logs()
        if pressure.level is Pressure.FREE:
            self.filled_by = ""
        else:
            self.filled_by = _filled_by(sizes, pressure.wanted_bytes)
        seal_offsets = plan_seals(sizes, pressure.room_bytes or 0, total_bytes)
        for log, offset in seal_offsets.items():
            self._request_seal(log, offset)
        self._has_measured.set()

    async def _measure_logs(self) -> list[LocalBytes]:
        """Measure the tiered logs. Those that are too small for a seal matter only as the cause of disk pressure."""
        min_bytes = MIN_SEAL_BYTES if self.pressure.level is Pressure.FREE else 1
        tiered = [log for log in self._logs if log.tier is not None and log.size_bytes >= min_bytes]
        sizes: list[LocalBytes] = []
        async for logs in in_groups(tiered):
            sizes += map(measure_log, logs)
        return sizes

    async def _make_room_when_measured(self) -> None:
        """Free space in a task of its own, so that slow deletions delay neither measurements nor seals."""
        while True:
            await self._has_measured.wait()
            await self._make_room()
            self._request_checks_ahead()
            self._has_measured.clear()  # a measurement during the deletions does not show their effect

    async def _make_room(self) -> None:
        """Delete uploaded segments before producers are throttled, even if local retention would keep them."""
        now = self._clock.monotonic()
        if now >= self._freeing_until:
            self._freeing_bytes = 0
        wanted_bytes = self.pressure.wanted_bytes_after(self._growth.expected) - self._freeing_bytes
        if wanted_bytes <= 0:
            return
        freed_bytes = await self._delete_segments(wanted_bytes)
        # The files disappear gradually, so the next measurements still count them. Remember their size for a while, or
        # the same shortage would cause a second deletion.
        if freed_bytes >= wanted_bytes and self._freeing_bytes == 0:
            self._freeing_bytes = freed_bytes
            self._freeing_until = now + ROOM_INTERVAL_S

    async def _delete_segments(self, wanted_bytes: int) -> int:
        """Delete checked segments, and unchecked ones if producers would otherwise be throttled. Return their size."""
        pressure = self.pressure
        # A measurement during the deletion may already show a part of it, so the usage is noted first.
        used_ratio = pressure.used_ratio
        freed_bytes = await self.retention.make_room(wanted_bytes)
        expected_ratio = used_ratio + (self._growth.expected - freed_bytes) / max(pressure.total_bytes, 1)
        if freed_bytes >= wanted_bytes or not pressure.is_near_threshold(expected_ratio):
            return freed_bytes
        unchecked_bytes = await self.retention.make_room(wanted_bytes - freed_bytes, skips_check=True)
        if unchecked_bytes:
            logger.info(
                "deleted %d bytes before their objects were checked, so that producers are not throttled",
                unchecked_bytes,
            )
        return freed_bytes + unchecked_bytes

    def _request_checks_ahead(self) -> None:
        """Have the objects checked whose segments the next deletions will need."""
        pressure, growth = self.pressure, self._growth
        ahead_bytes = min(growth.within(CHECK_LOOKAHEAD_S), MAX_CHECK_AHEAD_SHARE * pressure.total_bytes)
        wanted_bytes = pressure.wanted_bytes_after(growth.expected + ahead_bytes) - self._freeing_bytes
        if wanted_bytes > 0:
            self.retention.request_checks(wanted_bytes)


def _filled_by(sizes: Sequence[LocalBytes], wanted_bytes: int) -> str:
    """Return the cause of the disk pressure for the broker's status. Freeing `wanted_bytes` would end the pressure.

    If uploading and deleting all tiered data would not free that much, the cause is data that stays local. If it would
    suffice only with the data whose upload open transactions block, those transactions are the cause. Otherwise the
    uploads only have to catch up.
    """
    blocked_bytes = sum(size.blocked for size in sizes)
    tiered_bytes = sum(size.released + size.backlog + size.active for size in sizes)
    if tiered_bytes < wanted_bytes:
        return FILLED_BY_LOCAL_DATA
    if tiered_bytes - blocked_bytes < wanted_bytes:
        return FILLED_BY_TRANSACTIONS
    return FILLED_BY_BACKLOG
