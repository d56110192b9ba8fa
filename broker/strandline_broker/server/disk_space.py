"""Keeps the disk of a tiered broker from filling up, by measuring it every second and applying local retention promptly.

Segments that are safely in the bucket are deleted first. If that is not enough, producers are throttled or rejected
(`replica.disk_pressure`), and each change of level is logged.

This module does not run without a bucket, because waiting would free no space. Producers then write until the disk is
full (ADR 0010).
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final, cast

from strandline_broker.log.retention import LocalRetention
from strandline_broker.replica.disk_pressure import DiskPressure, Pressure

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.log import Log
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)

CHECK_INTERVAL_S: Final = 1.0
ROOM_INTERVAL_S: Final = 5.0
"""Minimum interval between attempts to free space."""

_LEVEL_MESSAGES: Final = {
    Pressure.FREE: "producers are no longer throttled",
    Pressure.THROTTLED: "producers are throttled to keep the disk from filling up",
    Pressure.REFUSED: "produce requests are rejected until space is freed; replication, commits and reads continue",
}


class DiskSpace:
    """Measures the disk and frees space. `run_blocking` runs a job in the disk thread and may raise OSError."""

    def __init__(
        self,
        config: BrokerConfig,
        disk: Disk,
        logs: Iterable[Log],
        clock: Clock,
        high_watermark_of: Callable[[Log], int],
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    ) -> None:
        self._disk = disk
        self._run_blocking = run_blocking
        self._failing = False
        self._clock = clock
        self._room_after = clock.monotonic()
        self.pressure = DiskPressure(config.tiering_disk_throttle_percent, config.tiering_disk_refuse_percent)
        self.retention = LocalRetention(logs, clock=clock, high_watermark_of=high_watermark_of)

    async def run(self) -> None:
        """Watch until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.retention.run())
            group.create_task(self._measure_periodically())

    async def _measure_periodically(self) -> None:
        while True:
            await self.measure()
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def measure(self) -> None:
        """Measure the disk, log a change of level and free space if needed. A failed measurement changes nothing."""
        try:
            measured = await self._run_blocking(lambda: (self._disk.free_bytes(), self._disk.total_bytes()))
        except OSError as error:
            if not self._failing:
                logger.warning("cannot measure disk usage: %s", error)
            self._failing = True
            return
        self._failing = False
        pressure = self.pressure
        changed = pressure.measured(*cast("tuple[int, int]", measured))
        if changed:
            logger.log(
                logging.INFO if pressure.level is Pressure.FREE else logging.WARNING,
                "%.1f %% of the disk is used, %d bytes are free: %s",
                100 * pressure.used_ratio,
                pressure.free_bytes,
                _LEVEL_MESSAGES[pressure.level],
            )
        await self._make_room()

    async def _make_room(self) -> None:
        """Delete uploaded segments before producers are throttled, even if local retention would keep them."""
        now = self._clock.monotonic()
        wanted = self.pressure.wanted_bytes
        if wanted > 0 and now >= self._room_after:
            # A thread removes the files, so the freed space appears only in a later measurement.
            self._room_after = now + ROOM_INTERVAL_S
            await self.retention.make_room(wanted)
