"""A log without the snapshot at its first segment estimates the producers there, and must not preserve a wrong state."""

from dataclasses import replace

import pytest
from tests.harness.log.cleaner_support import COMPACT, clean, keyed
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.harness.log.transactions import aborted, end, write
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.housekeeping.retention import delete_oldest
from strandline_broker.log.log import Log
from strandline_broker.log.producers import NO_OFFSET, decode, snapshot_path
from strandline_broker.tiering.past_producers import producers_at

CONFIG = replace(COMPACT, segment_bytes=1 << 20)
IDLE_PRODUCER_ID = 20
# Positions in a batch header.
MAGIC_POSITION = 16
PRODUCER_ID_POSITION = 50


def open_log(disk, recovery_point=0):
    log = Log.open(disk, "t-0", CONFIG, now_ms=NOW_MS, clean=False, recovery_point=recovery_point)
    log.start_tiering()
    return log


def restart(log):
    log.sync()
    return open_log(log.disk.kill(), log.end_offset)


def log_with_idle_producer():
    """Return a log whose active segment is empty and begins at offset 1."""
    log = open_log(SimDisk())
    append(log, make_batch(producer=(IDLE_PRODUCER_ID, 0, 0)))
    log.roll(NOW_MS)
    return log


def offload(log, segment_count):
    """Delete the oldest segments, and leave no snapshot at the new start, as after an upgrade."""
    log.sync()
    delete_oldest(log, segment_count)
    if log.start_offset in log.snapshots:
        log.snapshots.remove(log.start_offset)


def flip(log, segment, position):
    dict(log.disk.files())[segment.path].flip(position)


def replay_with_flipped_bit(log, position):
    """Damage the active segment, seal it, and return the log after a recovery that has replayed the segment."""
    damaged = log.active
    log.roll(NOW_MS)
    append(log, make_batch())
    log.snapshots.remove_above(damaged.base_offset)
    flip(log, damaged, position)
    return restart(log)


def log_with_misread_transaction():
    """Return a log whose state has producer 6 for producer 7's transaction at offset 1. The batch is intact again."""
    log = log_with_idle_producer()
    write(log, 7, 0, b"k", b"misread")
    log = replay_with_flipped_bit(log, PRODUCER_ID_POSITION)
    offload(log, 1)
    flip(log, log.segments[0], PRODUCER_ID_POSITION)
    return log


@pytest.mark.parametrize("has_second_batch", [False, True], ids=["missing entry", "wrong entry"])
@pytest.mark.parametrize("is_truncated", [False, True])
def test_a_crash_between_a_repair_and_its_verification_hides_no_abort(has_second_batch, is_truncated):
    log = log_with_misread_transaction()
    if has_second_batch:
        write(log, 7, 1, b"k", b"second")
    marker_offset = log.end_offset
    end(log, 7)
    append(log, make_batch())
    log.replay_producers(1, log.end_offset)
    if is_truncated:
        log.truncate_to(marker_offset + 1)
    append(log, make_batch())
    assert aborted(restart(log)) == [(7, 1, marker_offset)]


@pytest.mark.parametrize("local_batches", [1, 5])
def test_estimated_producers_and_aborts_survive_a_restart(local_batches):
    log = log_with_idle_producer()
    write(log, 7, 0, b"k", b"offloaded")
    log.roll(NOW_MS)
    for sequence in range(1, local_batches + 1):
        write(log, 7, sequence, b"k", b"local")
    end(log, 7)
    offload(log, 2)
    log.replay_producers(2, log.end_offset)
    log = restart(log)
    assert log.producers.get(IDLE_PRODUCER_ID) is not None
    assert aborted(log) == [(7, 1, 2 + local_batches)]


def test_a_truncation_does_not_load_the_snapshot_that_a_repair_is_replacing():
    log = log_with_misread_transaction()
    end(log, 7, committed=True)
    log.roll(NOW_MS)
    end_offset = log.end_offset
    log.changes.schedule = lambda: None
    log.replay_producers(1, end_offset)
    append(log, make_batch())
    log.truncate_to(end_offset)
    assert not log.producers.open_transactions()
    assert log.producers.get(IDLE_PRODUCER_ID) is not None


def test_an_estimate_survives_the_next_offloading_and_a_crash():
    log = log_with_misread_transaction()
    log.roll(NOW_MS)
    log.replay_producers(1, log.end_offset)
    assert delete_oldest(log, 1)
    assert restart(log).producers.get(IDLE_PRODUCER_ID) is not None


def test_an_estimate_is_not_stored_while_a_later_snapshot_remains():
    log = log_with_offloaded_transaction()
    log.snapshots.remove(2)
    append(log, make_batch())
    log.truncate_to(4)
    assert restart(log).snapshots.offsets == [4]


def test_a_sequence_from_before_an_offloaded_gap_is_not_carried_over():
    log = log_with_idle_producer()
    append(log, make_batch(producer=(IDLE_PRODUCER_ID, 0, 1)))
    log = replay_with_flipped_bit(log, MAGIC_POSITION)
    assert log.replay_gaps
    offload(log, 2)
    log.truncate_to(2)
    assert log.producers.validate_batch(IDLE_PRODUCER_ID, 0, 2, 0) is None


def test_a_transaction_whose_marker_is_in_an_offloaded_gap_is_not_carried_over():
    log = open_log(SimDisk())
    write(log, 7, 0, b"k", b"committed")
    log.roll(NOW_MS)
    end(log, 7, committed=True)
    log = replay_with_flipped_bit(log, MAGIC_POSITION)
    assert log.replay_gaps
    offload(log, 2)
    log.replay_producers(2, log.end_offset)
    assert not log.producers.open_transactions()


def test_a_sequence_from_before_a_compacted_batch_is_not_carried_over():
    log = log_with_idle_producer()
    append(log, keyed([(b"k", b"replaced")], producer=(IDLE_PRODUCER_ID, 0, 1)))
    append(log, keyed([(b"k", b"latest")]))
    log.roll(NOW_MS)
    append(log, keyed([(b"k", b"truncated")], producer=(IDLE_PRODUCER_ID, 0, 2)))
    offload(log, 1)
    clean(log)
    log.snapshots.remove_all()
    log.truncate_to(3)
    assert log.producers.validate_batch(IDLE_PRODUCER_ID, 0, 2, 0) is None


def log_with_offloaded_transaction():
    """Return a log that starts at offset 2, and has snapshots at 2 and 4. A transaction is open since offset 1."""
    log = log_with_idle_producer()
    write(log, 7, 0, b"k", b"offloaded")
    log.roll(NOW_MS)
    append(log, make_batch(), make_batch())
    log.roll(NOW_MS)
    log.sync()
    delete_oldest(log, 2)
    return log


@pytest.mark.parametrize("is_damaged", [False, True], ids=["missing", "damaged"])
@pytest.mark.parametrize("is_repair", [False, True], ids=["truncation", "repair"])
def test_a_crash_after_the_removal_of_all_snapshots_forgets_no_offloaded_batch(is_repair, is_damaged):
    log = log_with_offloaded_transaction()
    if is_damaged:
        dict(log.disk.files())[snapshot_path(log.directory, 2)].flip(20)
    else:
        log.snapshots.remove(2)
    if is_repair:
        log.replay_producers(3, log.end_offset)
    else:
        log.truncate_to(3)
    assert decode(producers_at(log, log.segments, list(log.snapshots), 2)) == list(log.producers)
    log = restart(log)
    end(log, 7)
    assert aborted(log) == [(7, 1, log.end_offset - 1)]
    assert log.producers.get(IDLE_PRODUCER_ID) is not None


def test_a_new_replica_gets_no_transaction_whose_damaged_marker_was_deleted():
    log = open_log(SimDisk())
    write(log, 7, 0, b"k", b"committed")
    log.roll(NOW_MS)
    end(log, 7, committed=True)
    append(log, make_batch())
    flip(log, log.active, PRODUCER_ID_POSITION)
    log.advance_start(2)
    (entry,) = decode(producers_at(log, log.segments, list(log.snapshots), 2))
    assert entry.txn_first_offset == NO_OFFSET
