"""Opening a log never cuts or skips records because of one flipped bit."""

import pytest
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.housekeeping.retention import obsolete_segments
from strandline_broker.log.log import Log
from strandline_protocol.batch import LEADER_EPOCH_OFFSET, MAGIC_OFFSET

CONFIG = LogConfig(index_interval_bytes=100, retention_ms=1000)
SIZE = len(make_batch(2))
END = 10


def written(*, close):
    disk = SimDisk()
    log = Log.open(disk, "t-0", CONFIG, now_ms=NOW_MS, clean=True)
    for number in range(END // 2):
        log.stage(memoryview(make_batch(2, timestamp=NOW_MS + 10 * number)), 3, NOW_MS)
    log.write_staged()
    log.sync()
    if close:
        log.close()
    return disk


@pytest.mark.parametrize(("clean", "recovery_point"), [(False, 0), (False, END), (True, END)])
@pytest.mark.parametrize("number", [0, 2, 4])
def test_the_log_keeps_its_end_and_its_epochs(clean, recovery_point, number):
    for position in range(SIZE):
        if number == 4 and not recovery_point and LEADER_EPOCH_OFFSET <= position < MAGIC_OFFSET:
            continue  # an unsynced last batch may begin a new epoch
        disk = written(close=clean)
        dict(disk.files())[f"t-0/{0:020d}.log"].flip(number * SIZE + position, 1 << position % 8)
        log = Log.open(disk, "t-0", CONFIG, now_ms=NOW_MS, clean=clean, recovery_point=recovery_point)
        assert (log.end_offset, log.size_bytes, log.epochs.entries) == (END, 5 * SIZE, [(3, 0)]), position
        if not (clean or LEADER_EPOCH_OFFSET <= position < MAGIC_OFFSET):
            ((_, damaged),) = log.damage
            assert damaged.first_offset <= 2 * number < damaged.end_offset, position


@pytest.mark.parametrize("has_epoch_file", [False, True])
@pytest.mark.parametrize("batches_after", [0, 1])
def test_a_damaged_first_batch_of_an_unsynced_epoch_keeps_its_epoch(has_epoch_file, batches_after):
    """A repair accepts only a copy with the epoch that the log has for the offset."""
    for position in range(SIZE):
        if LEADER_EPOCH_OFFSET <= position < MAGIC_OFFSET:
            continue
        disk = SimDisk()
        log = Log.open(disk, "t-0", CONFIG, now_ms=NOW_MS, clean=True)
        append(log, make_batch(2), epoch=3)
        if has_epoch_file:
            log.sync()
        append(log, *(make_batch(2) for _ in range(1 + batches_after)), epoch=5)
        dict(disk.files())[f"t-0/{0:020d}.log"].flip(SIZE + position, 1 << position % 8)
        log = Log.open(disk, "t-0", CONFIG, now_ms=NOW_MS, clean=False, recovery_point=2 * has_epoch_file)
        assert (len(log.damage), log.epochs.entries) == (1, [(3, 0), (5, 2)]), position


def test_a_wrong_time_index_does_not_make_retention_delete_a_segment():
    disk = written(close=False)
    log = Log.open(disk, "t-0", CONFIG, now_ms=NOW_MS, clean=False)
    log.roll(NOW_MS)
    log.close()
    index = dict(disk.files())[f"t-0/{0:020d}.timeindex"]
    del index.data[:-12]
    index.flip(2)  # 35 years earlier
    log = Log.open(disk, "t-0", CONFIG, now_ms=NOW_MS, clean=True)
    assert obsolete_segments(log, NOW_MS + 500, END) == 0


EPOCHS = [(1, 0), (3, 12), (6, 24)]


def with_old_epoch_file():
    """Return a closed log of 36 records whose `leader-epoch-checkpoint` has no checksum, and that file."""
    disk = SimDisk()
    log = Log.open(disk, "t-0", CONFIG, now_ms=NOW_MS, clean=True)
    for epoch, _ in EPOCHS:
        append(log, *(make_batch(1) for _ in range(12)), epoch=epoch)
        log.roll(NOW_MS)
    log.sync()
    log.close()
    disk.write_atomic("t-0/leader-epoch-checkpoint", b"0\n3\n1 0\n3 12\n6 24\n")
    return disk, dict(disk.files())["t-0/leader-epoch-checkpoint"]


@pytest.mark.parametrize("clean", [False, True])
def test_the_batches_correct_an_epoch_file_without_a_checksum(clean):
    for position in range(len(with_old_epoch_file()[1].data)):
        for mask in (1, 2, 4, 8):
            disk, file = with_old_epoch_file()
            file.flip(position, mask)
            log = Log.open(disk, "t-0", CONFIG, now_ms=NOW_MS, clean=clean, recovery_point=36)
            # A boundary that has moved by one batch cannot be told from damage to that batch.
            wrong = [offset for offset in range(36) if log.epochs.epoch_of(offset) != EPOCHS[offset // 12][0]]
            assert wrong in ([], [0], [11], [12], [23], [24]), (position, mask)


@pytest.mark.parametrize("number", [0, 11])
@pytest.mark.parametrize("mask", [1, 8])
def test_one_damaged_batch_does_not_overrule_an_epoch_file_without_a_checksum(number, mask):
    disk, _ = with_old_epoch_file()
    dict(disk.files())[f"t-0/{12:020d}.log"].flip(number * len(make_batch(1)) + MAGIC_OFFSET - 1, mask)
    log = Log.open(disk, "t-0", CONFIG, now_ms=NOW_MS, clean=True, recovery_point=36)
    assert log.epochs.entries == EPOCHS


def test_a_gap_that_looks_like_a_flipped_bit_is_confirmed_by_the_next_segment():
    """A follower of an earlier version's leader copies gaps without a compaction history."""
    disk = SimDisk()
    log = Log.open(disk, "t-0", CONFIG, now_ms=NOW_MS, clean=True)
    for base_offset in (0, 6):
        log.append_follower(memoryview(make_batch(2, base_offset=base_offset)))
    log.roll(NOW_MS)
    log.append_follower(memoryview(make_batch(2, base_offset=8)))
    log.sync()
    log = Log.open(disk, "t-0", CONFIG, now_ms=NOW_MS, clean=False)
    assert (log.end_offset, list(log.damage)) == (10, [])
