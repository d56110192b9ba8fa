"""A log that starts over has, after any crash, either its complete new history or no leader epochs."""

import contextlib
import errno
import itertools
import random
from functools import partial
from uuid import UUID

import pytest
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import PowerLoss, SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.manager import LogManager
from strandline_broker.log.names import SNAPSHOT_SUFFIX
from strandline_broker.log.producers import ProducerEntry
from strandline_broker.seams.disk import DiskError
from strandline_protocol.errors import KafkaError

PRODUCER = ProducerEntry(7, 3, (), NOW_MS)
EPOCHS = [(0, 0), (4, 60)]
NEW_START = 100


def open_log(disk):
    logs = LogManager(disk, ManualClock(wall_ms=NOW_MS))
    logs.open()
    assert not logs.catalog.losses()
    return logs.open_or_create("t", 0, UUID(int=1), LogConfig())


def stop_at(disk, step):
    failing_count = disk.operations + step

    def fail(count, name, path):
        if count == failing_count:
            raise PowerLoss(name)

    disk.on_operation = fail


def reset_until(step):
    """Return the disk when the reset has reached this operation, and whether the reset was complete by then."""
    log = open_log(disk := SimDisk())
    log.start_tiering()
    append(log, make_batch(3), epoch=0)
    log.take_snapshot()
    log.sync()
    log.keeper._checkpoints.capture().write()
    stop_at(disk, step)
    with contextlib.suppress(PowerLoss):
        log.reset_to(NEW_START, EPOCHS, [PRODUCER])
        return disk, True
    return disk, False


@pytest.mark.parametrize("power_loss_seed", [None, 1, 2, 3])
def test_leader_epochs_at_the_new_start_imply_the_producer_state(power_loss_seed):
    for step in itertools.count(1):
        disk, is_complete = reset_until(step)
        log = open_log(disk.kill() if power_loss_seed is None else disk.crash(random.Random(power_loss_seed)))
        assert log.end_offset in (0, 3, NEW_START)
        if log.end_offset == 3:
            assert log.epochs.entries == [(0, 0)], step
        if is_complete or (log.end_offset == NEW_START and log.epochs.entries):
            assert (log.epochs.entries, log.producers.get(7)) == (EPOCHS, PRODUCER), step
        if is_complete:
            break


def test_the_producer_state_survives_the_simultaneous_reset_of_another_log():
    logs = LogManager(disk := SimDisk(), ManualClock(wall_ms=NOW_MS))
    logs.open()
    log, other_log = (logs.open_or_create("t", index, UUID(int=1), LogConfig()) for index in range(2))
    for resetting in (log, other_log):
        resetting.start_tiering()
        resetting.changes.schedule = lambda: None
        resetting.reset_to(NEW_START, EPOCHS, [PRODUCER])
        # The event loop has not seen the first log's sync when the second log records the recovery points of both.
        resetting.changes.run_next()
    assert log.changes.finish()
    append(log, make_batch(3), epoch=4)

    log = open_log(disk.kill())
    assert (log.end_offset, log.epochs.entries, log.producers.get(7)) == (NEW_START + 3, EPOCHS, PRODUCER)


@pytest.mark.parametrize("is_queued", [False, True])
def test_a_reset_without_room_for_the_snapshot_installs_no_epochs(is_queued):
    def reject_snapshots(count, name, path):
        if SNAPSHOT_SUFFIX in path:
            disk.on_operation = None
            raise DiskError(errno.ENOSPC, "no space", path)

    log = open_log(disk := SimDisk())
    log.start_tiering()
    disk.on_operation = reject_snapshots
    if is_queued:
        log.changes.schedule = lambda: None
    with contextlib.suppress(KafkaError):
        log.reset_to(NEW_START, EPOCHS, [PRODUCER])
    log.changes.run_next()
    log.changes.finish()
    assert log.failed

    log.reopen(NOW_MS)
    assert log.epochs.entries == []
    with log.changes.inline():
        log.reset_to(NEW_START, EPOCHS, [PRODUCER])
    assert open_log(disk.kill()).producers.get(7) == PRODUCER


@pytest.mark.parametrize("power_loss_seed", [None, 1, 2, 3])
def test_leader_epochs_at_the_old_start_imply_the_producer_state(power_loss_seed):
    for step in itertools.count(1):
        log = open_log(disk := SimDisk())
        log.start_tiering()
        log.reset_to(NEW_START, EPOCHS, [PRODUCER])
        append(log, make_batch(3), epoch=4)
        log.sync()
        stop_at(disk, step)
        with contextlib.suppress(PowerLoss):
            log.reset_to(0)
            break
        log = open_log(disk.kill() if power_loss_seed is None else disk.crash(random.Random(power_loss_seed)))
        if log.epochs.entries:
            assert log.producers.get(7) == PRODUCER, step


def restarts_after_full_disk(reset, *, is_tiered=True):
    """Yield a log with an open transaction after the disk became full at each step of `reset`, and the broker restarted."""
    for step in itertools.count(1):
        log = open_log(disk := SimDisk())
        if is_tiered:
            log.start_tiering()
        log.append_follower(memoryview(make_batch(6, producer=(9, 0, 0), epoch=0, transactional=True)))
        log.take_snapshot()
        log.sync()
        log.keeper._checkpoints.capture().write()
        disk.on_operation = partial(reject_writes_from, disk.operations + step)
        log.changes.schedule = lambda: None
        reset(log)
        log.changes.run(log.changes.added)
        log.changes.finish()
        if not log.failed:
            assert step > 1
            return
        with contextlib.suppress(KafkaError):
            log.reopen(NOW_MS)
        yield open_log(disk.kill())


def reject_writes_from(first_count, count, name, path):
    if count >= first_count and name in ("append", "write"):
        raise DiskError(errno.ENOSPC, "no space", path)


def test_a_failed_reset_leaves_no_transaction_without_its_records():
    for log in restarts_after_full_disk(lambda log: log.reset_to(6), is_tiered=False):
        assert log.size_bytes > 0 or log.producers.get(9) is None


def test_a_failed_reset_leaves_no_old_epochs_at_the_new_start():
    for log in restarts_after_full_disk(lambda log: log.reset_to(NEW_START, EPOCHS, [PRODUCER])):
        if log.end_offset == NEW_START and log.epochs.entries:
            assert log.producers.get(7) == PRODUCER
