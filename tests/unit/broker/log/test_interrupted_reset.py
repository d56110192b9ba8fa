"""A log that starts over has, after any crash, either its complete new history or no leader epochs."""

from __future__ import annotations

import contextlib
import itertools
import random
from uuid import UUID

import pytest
from tests.harness.doubles.sim_disk import PowerLoss, SimDisk
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.harness.manual_clock import ManualClock

from strandline_broker.log.config import LogConfig
from strandline_broker.log.manager import LogManager
from strandline_broker.log.producers import ProducerEntry

PRODUCER = ProducerEntry(7, 3, (), NOW_MS)
EPOCHS = [(0, 0), (4, 60)]
NEW_START = 100


def open_log(disk):
    logs = LogManager(disk, ManualClock(wall_ms=NOW_MS))
    logs.open()
    assert not logs.lost
    return logs.open_or_create("t", 0, UUID(int=1), LogConfig())


def reset_until(step):
    """Return the disk when the reset has reached this operation, and whether the reset was complete by then."""
    log = open_log(disk := SimDisk())
    log.start_tiering()
    append(log, make_batch(3), epoch=0)
    log.take_snapshot()
    log.sync()
    log.keeper.checkpoint().write()
    failing_count = disk.operations + step

    def fail(count, name, path):
        if count == failing_count:
            raise PowerLoss(name)

    disk.on_operation = fail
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
