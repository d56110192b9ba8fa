"""The transactions of a log whose recovery has skipped a damaged batch, before and after the repair."""

from unittest.mock import Mock

import pytest
from tests.harness.log.support import NOW_MS
from tests.virtual.sim_disk import SimDisk

from strandline_broker.backup.cuts.messages import Request, Step
from strandline_broker.backup.points.partitions import PointPartitions
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.log.state.transactions import ALL_SETTLED
from strandline_protocol.batch import Record, build_batch, iter_batches
from strandline_protocol.errors import KafkaError
from strandline_tiered.formats.keys import PointName


def damaged_log(offset, *outcomes):
    """Write transactions of one record, damage `offset` and recover. Return the log and a function that repairs it.

    With the outcome None, the transaction stays open.
    """
    disk = SimDisk()
    log = Log.open(disk, "t-0", LogConfig(), now_ms=NOW_MS, clean=False)
    producer = {"producer_id": 7, "producer_epoch": 0}
    for sequence, committed in enumerate(outcomes):
        batch = build_batch(
            [Record(-1, NOW_MS, None, b"value", ())], base_sequence=sequence, transactional=True, **producer
        )
        verification = log.producers.verify(7, 0, sequence, bumps_epoch=False)
        log.stage(memoryview(bytearray(batch)), 0, NOW_MS, None, verification)
        if committed is not None:
            log.stage_marker(
                0, NOW_MS, coordinator_epoch=0, committed=committed, transaction_version=1, **producer
            )
        log.write_staged()
    log.sync()
    inode = dict(disk.files())[log.active.path]
    intact = bytes(inode.data)
    position, header = list(iter_batches(intact))[offset]
    inode.flip(position + header.size - 2)
    log = Log.open(disk, "t-0", LogConfig(), now_ms=NOW_MS, clean=False, recovery_point=log.end_offset)

    def repair(*, replay=True):
        ((segment, damaged),) = log.damage
        segment.patch(damaged, intact[damaged.start : damaged.end])
        if replay:
            log.replay_producers(offset, log.end_offset)

    return log, repair


@pytest.mark.parametrize("committed", [True, False])
def test_a_transaction_does_not_take_the_outcome_of_the_next_one(committed):
    log, _ = damaged_log(3, True, committed, not committed)
    assert log.aborted_transactions(0, 2) == []
    assert log.has_aborted_transactions(2)
    with pytest.raises(KafkaError, match="until offset 3 is repaired"):
        log.aborted_transactions(2, 3)


@pytest.mark.parametrize("offset", range(4))
def test_the_index_is_correct_as_soon_as_the_producers_are_replayed(offset):
    log, repair = damaged_log(offset, True, False)
    repair()
    assert log.aborted_transactions(0, 4) == [(7, 2, 3, 4)]


def test_the_damaged_start_of_an_open_transaction_holds_back_the_stable_offset():
    log, repair = damaged_log(2, True, None)
    log.producers.settle_transactions(log.end_offset)
    assert (log.awaits_repair, log.first_unstable_offset) == (True, 2)
    repair()
    assert (log.awaits_repair, log.first_unstable_offset) == (False, 2)


def test_a_deleted_gap_is_not_awaited():
    log, _ = damaged_log(0, True)
    log.advance_start(1)
    log.report_replay_gaps()
    assert (log.awaits_repair, log.first_unstable_offset) == (False, ALL_SETTLED)


def test_a_batch_that_is_repaired_after_the_wait_stays_hidden_until_its_replay():
    log, repair = damaged_log(2, True, False)
    log.producers.settle_transactions(log.end_offset)
    log.producers.give_up_gaps()
    assert log.first_unstable_offset == ALL_SETTLED
    assert log.aborted_transactions(0, 4) == []
    repair(replay=False)
    with pytest.raises(KafkaError, match="until offset 2 is repaired"):
        log.aborted_transactions(0, 4)


def test_an_incomplete_state_gets_no_snapshot():
    log, repair = damaged_log(1, True)
    log.take_snapshot()
    assert log.snapshots.offsets == []
    repair()
    log.take_snapshot()
    assert log.snapshots.offsets == [2]


@pytest.mark.parametrize("offset", [0, 1], ids=["record", "marker"])
def test_a_restore_point_cuts_the_partition_only_after_the_repair(offset):
    log, repair = damaged_log(offset, True)
    archiver = Mock(leader_epoch=0, partition=Mock(log=log))

    def is_cut():
        cuts = PointPartitions(
            Mock(archiver=lambda _: archiver), Mock(), Request(Step.PREPARE, PointName(1, 1))
        )
        cuts.freeze(("t", 0), 0)
        cuts.cut()
        return not cuts.uncovered

    assert not is_cut()
    repair()
    assert is_cut()
