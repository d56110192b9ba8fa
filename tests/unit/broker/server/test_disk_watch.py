"""Disk usage is sampled and reported."""

import asyncio
import errno
import logging
from collections.abc import Callable

import pytest
from tests.harness.replica.tiered_support import LoopClock
from tests.virtual.sim_disk import SimDisk
from tests.virtual.virtual_time import virtually

from strandline_broker.config.broker import load
from strandline_broker.monitoring.reports import storage_report
from strandline_broker.replica.disk_pressure import Pressure
from strandline_broker.seams.disk import DiskError
from strandline_broker.server.disk_health import DiskHealth
from strandline_broker.server.disk_space import CHECK_INTERVAL_S, ROOM_INTERVAL_S, DiskSpace

SIZE = 1000


class Sized(SimDisk):
    """A disk as full as a test wants, or one that says nothing."""

    used = 0
    broken = False

    def free_bytes(self) -> int:
        if self.broken:
            raise DiskError(errno.EIO, "the test broke it")
        return SIZE - self.used

    def total_bytes(self) -> int:
        return SIZE


def watch_of(disk: Sized, *assignments: str) -> DiskSpace:
    async def blocking(work: Callable[[], object]) -> object:
        return work()

    return DiskSpace(
        load(None, ["broker_id=0", "data_dir=/d", "store=sqlite:/s", *assignments], {}),
        disk,
        [],
        LoopClock(),
        lambda log: 0,
        blocking,
        lambda log, offset: None,
        lambda log, offset: None,
    )


def test_the_level_follows_the_disk_and_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    async def test() -> None:
        disk = Sized()
        watch = watch_of(disk)
        task = asyncio.get_running_loop().create_task(watch.run())
        for used, level in (
            (500, "free"),
            (860, "throttled"),
            (960, "refused"),
            (940, "refused"),
            (100, "free"),
        ):
            disk.used = used
            await asyncio.sleep(CHECK_INTERVAL_S)
            assert watch.pressure.level.value == level
            await asyncio.sleep(60)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    caplog.set_level(logging.INFO, "strandline_broker.server.disk_space")
    virtually(test)
    said = [(record.levelname, record.getMessage().partition(":")[0]) for record in caplog.records]
    assert said == [
        ("WARNING", "86.0 % of the disk is used, 140 bytes are free"),
        ("WARNING", "96.0 % of the disk is used, 40 bytes are free"),
        ("INFO", "10.0 % of the disk is used, 900 bytes are free"),
    ]


def test_a_disk_that_cannot_be_measured_changes_nothing(caplog: pytest.LogCaptureFixture) -> None:
    async def test() -> None:
        disk = Sized()
        disk.used = 900
        watch = watch_of(disk)
        await watch.measure()
        disk.broken = True
        await watch.measure()
        await watch.measure()
        assert watch.pressure.level == "throttled"
        disk.broken, disk.used = False, 0
        await watch.measure()
        assert watch.pressure.level.value == "free"

    virtually(test)
    assert sum("cannot measure disk usage" in record.message for record in caplog.records) == 1


def test_marks_are_as_configured() -> None:
    async def test() -> None:
        disk = Sized()
        disk.used = 600
        watch = watch_of(disk, "tiering_disk_throttle_percent=50", "tiering_disk_refuse_percent=60")
        await watch.measure()
        assert watch.pressure.level is Pressure.REFUSED

    virtually(test)


def test_disk_pressure_appears_in_the_storage_report() -> None:
    async def test() -> None:
        disk = Sized()
        watch, health = watch_of(disk), DiskHealth()
        assert storage_report(3, health, watch) == {
            "broker": 3,
            "writable": True,
            "sizeBytes": -1,
            "freeBytes": -1,
            "producers": "free",
            "producersBytesPerSecond": None,
        }
        disk.used = 900
        await watch.measure()
        shown = storage_report(3, health, watch)
        assert (shown["sizeBytes"], shown["freeBytes"], shown["producers"]) == (SIZE, 100, "throttled")
        assert shown["producersBytesPerSecond"] == round(watch.pressure.rate or 0) > 0
        disk.used = 960
        await watch.measure()
        watch.pressure.reject_batch()
        shown, pressure = storage_report(3, health, watch), watch.pressure
        assert (shown["producers"], shown["producersBytesPerSecond"]) == ("refused", None)
        assert (pressure.level, pressure.rate, pressure.refused) == (Pressure.REFUSED, None, 1)

    virtually(test)


def record_deletions(watch: DiskSpace, available_bytes: int = SIZE) -> list[int]:
    """Replace the deletion by one that can free `available_bytes`. Return the list of its requests."""
    wanted: list[int] = []

    async def make_room(wanted_bytes: int, *, skips_check: bool = False) -> int:
        if skips_check:
            return 0  # every segment has been checked
        wanted.append(wanted_bytes)
        return min(wanted_bytes, available_bytes)

    watch.retention.make_room = make_room  # type: ignore[method-assign]
    return wanted


async def measure_for(watch: DiskSpace, seconds: float) -> None:
    task = asyncio.get_running_loop().create_task(watch.run())
    await asyncio.sleep(seconds - CHECK_INTERVAL_S / 2)
    task.cancel()
    await asyncio.gather(task, asyncio.sleep(CHECK_INTERVAL_S / 2), return_exceptions=True)


@pytest.mark.parametrize(("used", "expected"), [(829, []), (831, [21]), (900, [90])])
def test_room_is_made_before_producers_are_slowed_down(used: int, expected: list[int]) -> None:
    async def test() -> None:
        disk = Sized()
        disk.used = used
        watch = watch_of(disk)
        wanted = record_deletions(watch)
        await measure_for(watch, ROOM_INTERVAL_S)
        assert wanted == expected, "what was deleted is not measured at once"
        await measure_for(watch, 2 * CHECK_INTERVAL_S)
        assert wanted == 2 * expected

    virtually(test)


def test_a_deletion_that_frees_too_little_is_repeated_with_each_measurement() -> None:
    async def test() -> None:
        disk = Sized()
        disk.used = 900
        watch = watch_of(disk)
        wanted = record_deletions(watch, available_bytes=10)
        await measure_for(watch, 3 * CHECK_INTERVAL_S)
        assert wanted == [90, 90, 90]

    virtually(test)


def test_a_disk_that_fills_fast_is_freed_earlier_until_the_burst_is_forgotten() -> None:
    async def test() -> None:
        disk = Sized()
        watch = watch_of(disk)
        wanted = record_deletions(watch)
        for used in (400, 450):
            disk.used = used
            await measure_for(watch, CHECK_INTERVAL_S)
        assert wanted == [40], "eight more seconds at this rate would use 850 bytes"
        await measure_for(watch, 60)
        assert wanted == [40]

    virtually(test)


def test_a_burst_does_not_wait_for_the_previous_deletion() -> None:
    async def test() -> None:
        disk = Sized()
        watch = watch_of(disk)
        wanted = record_deletions(watch)
        for used in (831, 841):
            disk.used = used
            await measure_for(watch, CHECK_INTERVAL_S)
        assert wanted == [21, 90]

    virtually(test)


@pytest.mark.parametrize(
    ("usages", "checked_bytes", "expected"),
    [
        ([839], 0, []),
        ([841], 0, [31]),
        ([845], 10, []),
        ([860], 10, [40]),
        ([835, 836], 0, [34]),  # eight more seconds at this rate would use 844 bytes
        ([860, 835], 0, [50, 25]),  # producers stay throttled down to 830 bytes
    ],
)
async def test_the_last_check_is_skipped_only_near_the_threshold(usages, checked_bytes, expected):
    disk = Sized()
    watch = watch_of(disk)
    unchecked = []

    async def make_room(wanted_bytes, *, skips_check=False):
        if skips_check:
            unchecked.append(wanted_bytes)
        return 0 if skips_check else checked_bytes

    watch.retention.make_room = make_room
    for disk.used in usages:
        await measure_for(watch, CHECK_INTERVAL_S)
    assert unchecked == expected


@pytest.mark.parametrize(("usages", "expected"), [([820, 820], []), ([798, 800], [66]), ([300, 340], [])])
async def test_checks_are_requested_before_a_growing_disk_needs_room(usages, expected):
    disk = Sized()
    watch = watch_of(disk)
    deleted, requested = record_deletions(watch), []
    watch.retention.request_checks = requested.append
    for disk.used in usages:
        await measure_for(watch, CHECK_INTERVAL_S)
    assert (deleted, requested) == ([], expected)


def test_no_segments_are_freed_when_the_marks_are_disabled() -> None:
    async def test() -> None:
        disk = Sized()
        disk.used = 999
        watch = watch_of(disk, "tiering_disk_throttle_percent=100", "tiering_disk_refuse_percent=100")
        await watch.measure()
        assert watch.pressure.wanted_bytes == 0

    virtually(test)
