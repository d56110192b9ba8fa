"""Offloading rebuilds a missing producer snapshot first, but neither a full volume nor damage waits for that."""

import errno

import pytest
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.disk.turns import MAX_TURNS
from strandline_broker.log.housekeeping import start_snapshot
from strandline_broker.log.housekeeping.retention import delete_oldest
from strandline_broker.log.log import Log
from strandline_broker.log.producers import SNAPSHOTS_KEPT, decode
from strandline_broker.log.state import snapshot_files

MAGIC_POSITION = 16


def tiered_log(segment_count):
    """Return a log with two batches in each segment. Each batch's producer id is its offset."""
    log = Log.open(SimDisk(), "t-0", LogConfig(), now_ms=NOW_MS, clean=False)
    log.start_tiering()
    for _ in range(segment_count):
        append(log, *(make_batch(producer=(log.end_offset + number, 0, 0)) for number in range(2)))
        log.roll(NOW_MS)
    log.sync()
    return log


@pytest.fixture
def log(monkeypatch):
    """A log without snapshots, whose steps wait for `run_steps` and replay one batch each."""
    monkeypatch.setattr(start_snapshot, "STEP_BYTES", 1)
    return log_without_snapshots()


def log_without_snapshots():
    log = tiered_log(4)
    log.snapshots.remove_all()
    log.changes.schedule = lambda: None
    return log


def run_steps(log):
    while log.changes.pending:
        log.changes.run(log.changes.added)
        log.changes.finish()
    log.check_producer_history()


def offload(log, count, **options):
    delete_oldest(log, count, **options)
    run_steps(log)
    return log.start_offset


def ids_at_start(log):
    return [entry.producer_id for entry in decode(log.snapshots.read(log.start_offset))]


def test_a_rebuild_takes_short_steps_and_requests_another_sweep(log):
    assert offload(log, 2) == 0
    assert log.changes.added > 4
    assert log.tier.sweep_at_ms == 0
    assert offload(log, 2) == 4
    assert ids_at_start(log) == [0, 1, 2, 3]


def test_a_log_offloads_although_each_sweep_wants_more(log):
    assert [offload(log, count) for count in (1, 2)] == [0, 2]


def test_a_rebuilt_snapshot_omits_the_producers_that_the_log_has_forgotten(log):
    log.producers.evict(1)
    assert [offload(log, 1), offload(log, 1)] == [0, 2]
    assert ids_at_start(log) == [1]


def test_an_urgent_deletion_does_not_wait_for_a_running_rebuild(log):
    delete_oldest(log, 2)
    assert offload(log, 2, is_urgent=True) == 4
    assert log.snapshots.offsets == []


@pytest.mark.parametrize("is_damaged", [False, True], ids=["failed write", "damaged batch"])
def test_a_failed_rebuild_does_not_block_offloading(log, is_damaged):
    if is_damaged:
        dict(log.disk.files())[log.segments[0].path].flip(MAGIC_POSITION)
    else:
        log.disk.fail_next("datasync", errno.ENOSPC, path_part=".snapshot")
    assert [offload(log, 2), offload(log, 2)] == [0, 4]
    assert (log.snapshots.offsets, log.failed) == ([], "")


@pytest.mark.parametrize("failed_count", [0, MAX_TURNS + 1])
def test_the_rebuilds_of_many_logs_take_turns(log, failed_count):
    logs = [log_without_snapshots() for _ in range(10)]
    for other in logs:
        other.turns = log.turns
        delete_oldest(other, 2)
    for other in logs[:failed_count]:
        other.fail("a sync failed")
        other.changes.cancel(OSError())
    while busy_logs := [other for other in logs if other.changes.pending]:
        assert len(busy_logs) <= MAX_TURNS
        run_steps(busy_logs[0])
    assert {offload(other, 2) for other in logs[failed_count:]} == {4}


def test_a_shutdown_waits_for_only_one_step_of_a_rebuild(log):
    delete_oldest(log, 3)
    log.turns.stop()
    run_steps(log)
    assert log.changes.added == 1


def test_a_truncation_cancels_a_rebuild(log):
    delete_oldest(log, 2)
    log.truncate_to(3)
    run_steps(log)
    assert log.snapshots.offsets == []


def test_the_check_finds_a_snapshot_that_is_missing_without_a_cause():
    log = tiered_log(2)
    offload(log, 1)
    log.snapshots.offsets.remove(2)
    with pytest.raises(AssertionError, match="no producer snapshot at offset 2"):
        log.check_producer_history()


def test_large_old_snapshots_take_no_more_space_than_their_segments(monkeypatch):
    monkeypatch.setattr(snapshot_files, "SMALL_SNAPSHOT_BYTES", 0)
    log = tiered_log(60)
    old_offsets = log.snapshots.offsets[:-SNAPSHOTS_KEPT]
    assert 0 < sum(len(log.snapshots.read(offset)) for offset in old_offsets) <= log.size_bytes
    for _ in range(20):
        start_offset = offload(log, 3)
        assert ids_at_start(log) == list(range(start_offset))
