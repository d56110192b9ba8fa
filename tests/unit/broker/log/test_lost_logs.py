"""The evidence of a lost log survives every crash, and an interrupted rename is no such evidence."""

from __future__ import annotations

import contextlib
import itertools
import random
from collections.abc import Callable, Iterator
from uuid import UUID

import pytest
from tests.harness.doubles.sim_disk import PowerLoss, SimDisk
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.harness.manual_clock import ManualClock

from strandline_broker.log.config import LogConfig
from strandline_broker.log.manager import LogManager

KEY = ("t", 0)
TOPIC_ID, NEXT_TOPIC_ID = UUID(int=1), UUID(int=2)


def start(disk: SimDisk, assigned: UUID | None = TOPIC_ID) -> LogManager:
    logs = LogManager(disk, ManualClock(wall_ms=NOW_MS))
    logs.open()
    logs.recreate_missing({KEY: assigned} if assigned else {})
    return logs


def disk_with_records() -> SimDisk:
    logs = start(disk := SimDisk())
    append(logs.open_or_create(*KEY, TOPIC_ID, LogConfig()), make_batch(3))
    assert logs.close({KEY: 3})
    return disk


def crashes_during(work: Callable[[LogManager], object], *, is_removed: bool = False) -> Iterator[SimDisk]:
    """Yield the disk after a power failure at each step of a start and `work`, and after their end."""
    for step in itertools.count(1):
        disk, is_finished = disk_with_records().kill(), False
        if is_removed:
            disk.restore({}, "t-0")

        def fail(count: int, name: str, path: str, step: int = step) -> None:
            if count == step:
                raise PowerLoss(name)

        disk.on_operation = fail
        with contextlib.suppress(PowerLoss):
            work(start(disk))
            is_finished = True
        yield disk.crash(random.Random(step))
        if is_finished:
            return


def test_a_removed_directory_stays_lost_until_the_loss_is_forgotten():
    def use(logs: LogManager) -> None:
        logs.open_or_create(*KEY, TOPIC_ID, LogConfig())
        logs.close()

    for disk in crashes_during(use, is_removed=True):
        logs = start(disk)
        assert logs.lost == {KEY: 3}
        logs.forget_losses([KEY])
        assert start(disk.crash(random.Random(0))).lost == {}


def test_a_removed_directory_that_is_not_assigned_is_forgotten():
    disk = disk_with_records()
    disk.restore({}, "t-0")
    assert start(disk, None).lost == {}
    assert start(disk.kill(), NEXT_TOPIC_ID).lost == {}


def test_a_new_topic_does_not_inherit_the_loss_of_an_earlier_one():
    disk = disk_with_records()
    disk.restore({}, "t-0")
    logs = start(disk)
    logs.open_or_create(*KEY, NEXT_TOPIC_ID, LogConfig())
    assert KEY not in logs.lost
    assert len(logs.lost) == 1


@pytest.mark.parametrize(("topic_id", "hidden"), [(TOPIC_ID, True), (NEXT_TOPIC_ID, False)])
def test_an_interrupted_rename_is_no_loss(topic_id, hidden):
    for disk in crashes_during(lambda logs: logs.open_or_create(*KEY, topic_id, LogConfig(), hidden)):
        assert start(disk, topic_id).lost == {}


def test_a_diverged_log_is_either_in_place_or_lost_and_is_purged_with_its_topic():
    for disk in crashes_during(lambda logs: logs.move_diverged(TOPIC_ID, 0)):
        logs = start(disk)
        is_moved = any(name.endswith("-diverged") for name in disk.listdir(""))
        assert logs.open_or_create(*KEY, TOPIC_ID, LogConfig()).end_offset == (0 if is_moved else 3)
        assert (KEY in logs.lost) == is_moved
        assert logs.purge(TOPIC_ID)
        assert not [name for name in disk.listdir("") if name.startswith("t-0")]


@pytest.mark.parametrize("has_grown", [True, False])
def test_a_directory_from_before_a_cleaning_is_cleaned_again(has_grown):
    disk = disk_with_records()
    backup = disk.backup("t-0")
    logs = start(disk)
    log = logs.logs[KEY]
    if has_grown:
        append(log, make_batch(1))
    log.compaction.prepare_cleaning(3, 0, lambda: False)
    logs.note_cleaned(KEY, log, 3, log.sync_round)
    assert logs.close()
    assert start(disk).cleaned[KEY] == 3
    disk.restore(backup, "t-0")
    assert start(disk).cleaned[KEY] == 0
