"""An index that recovery has rebuilt must be durable before a later start trusts it."""

import random

import pytest
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log

BATCHES = 4


def open_log(disk, recovery_point, *, clean=False):
    config = LogConfig(index_interval_bytes=0)
    return Log.open(disk, "topic-0", config, now_ms=NOW_MS, clean=clean, recovery_point=recovery_point)


@pytest.mark.parametrize("clean", [False, True], ids=["append", "clean stop"])
def test_a_sealed_segment_that_ends_at_the_recovery_point_keeps_its_newest_time(clean):
    for seed in range(300):
        disk = SimDisk()
        log = open_log(disk, 0)
        for number in range(BATCHES):
            append(log, make_batch(timestamp=NOW_MS + number))
        log.roll(NOW_MS)
        log.sync()

        disk = disk.kill()
        log = open_log(disk, BATCHES)
        if clean:
            log.close()
        else:
            append(log, make_batch())
            log.sync()

        recovered = open_log(disk.crash(random.Random(seed)), log.end_offset, clean=clean)
        assert recovered.segments[0].max_timestamp == NOW_MS + BATCHES - 1, f"seed {seed}"
