"""A producer snapshot that survives a power loss must not hide the aborted transactions before it."""

import random

import pytest
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.harness.log.transactions import aborted, end
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log


def open_log(disk, recovery_point):
    return Log.open(disk, "topic-0", LogConfig(), now_ms=NOW_MS, clean=False, recovery_point=recovery_point)


@pytest.mark.parametrize("restart_first", [False, True], ids=["power loss", "kill, append, power loss"])
@pytest.mark.parametrize("seal", [False, True], ids=["active segment", "sealed segment"])
def test_aborts_survive_with_an_unsynced_snapshot_at_the_recovery_point(seal, restart_first):
    for seed in range(200):
        disk = SimDisk()
        log = open_log(disk, 0)
        batch = memoryview(make_batch(producer=(7, 0, 0), transactional=True))
        log.stage(batch, 0, NOW_MS, None, log.producers.verify(7, 0, 0, bumps_epoch=False))
        log.write_staged()
        end(log, 7)
        log.sync()
        if seal:
            log.roll(NOW_MS)
        else:
            log.take_snapshot()
        if restart_first:
            disk = disk.kill()
            log = open_log(disk, log.synced_end)
            append(log, make_batch())
            log.sync()
        recovered = open_log(disk.crash(random.Random(seed)), log.synced_end)
        assert aborted(recovered, 0, 2) == [(7, 0, 1)], f"seed {seed}"
