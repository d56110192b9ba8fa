"""Histories of a tiered log that random ones rarely reach, checked against the same replay from offset 0."""

import random

import pytest
from tests.harness.histories.producers import DAY_MS, Compacted, World
from tests.harness.log.cleaner_support import clean
from tests.harness.log.support import NOW_MS

from strandline_broker.log.producers import SNAPSHOTS_KEPT

IDEMPOTENT_ID, TRANSACTIONAL_ID, BUSY_ID = 300, 301, 303


def write_segments(world, producer_ids):
    for producer_id in producer_ids:
        world.stage_next(producer_id)
        world.log.write_staged()
        world.roll()


def backlog_after(*producer_ids):
    """Return a world with a segment for each producer, and then more segments than recent snapshots."""
    world = World(random.Random(0))
    write_segments(world, [*producer_ids, *[BUSY_ID] * (SNAPSHOTS_KEPT + 4)])
    return world


def test_a_transaction_that_loses_its_marker_still_covers_its_offloaded_records():
    world = backlog_after(TRANSACTIONAL_ID)
    world.write_marker(0, commits=True)
    world.offload(1)
    world.truncate_to(2)
    world.write_marker(0, commits=False)
    world.check_aborts()


def test_an_estimate_covers_the_offloaded_records_of_an_abort_in_the_first_segment():
    world = World(random.Random(0))
    write_segments(world, [TRANSACTIONAL_ID])
    world.stage_next(BUSY_ID)
    world.log.write_staged()
    world.log.take_snapshot()
    world.write_marker(0, commits=False)
    world.offload(1)
    world.log.snapshots.remove(1)
    world.lose_index()
    world.check()


def test_a_crash_after_a_repair_in_a_backlog_hides_no_abort():
    world = backlog_after(IDEMPOTENT_ID, TRANSACTIONAL_ID)
    world.offload(1)
    world.repair()
    world.check_aborts()


@pytest.mark.parametrize("next_event", ["none", "truncation", "crash"])
def test_a_repair_does_not_reopen_a_transaction_whose_marker_was_compacted(next_event):
    world = Compacted(random.Random(0))
    write_segments(world, [TRANSACTIONAL_ID])
    world.write_marker(0, commits=True)
    write_segments(world, [BUSY_ID] * 2)
    world.checkpoint()
    world.log.producers.settle_transactions(world.log.end_offset)
    world.log.producers.expire(NOW_MS + DAY_MS)
    for day in range(4):
        clean(world.log, now_ms=NOW_MS + day * DAY_MS)
    world.log.replay_producers(2, world.log.end_offset)
    if next_event == "truncation":
        write_segments(world, [BUSY_ID])
        world.truncate_to(world.log.end_offset - 1)
    elif next_event == "crash":
        world.open(world.disk.kill(), world.recovery_point)
    assert not world.log.producers.open_transactions()


def test_a_transaction_stays_open_in_a_log_that_only_counts_as_compacted():
    world = Compacted(random.Random(0))
    write_segments(world, [TRANSACTIONAL_ID, BUSY_ID, BUSY_ID])
    world.log.compaction.reset(3)
    world.truncate_to(2)
    world.check()


@pytest.mark.parametrize(
    ("position", "mask"),
    [(69, 1), (50, 1), (43, 0x80), (22, 0x20)],
    ids=["outcome", "producer", "sign", "control flag"],
)
def test_a_replay_does_not_trust_a_damaged_marker(position, mask):
    world = World(random.Random(0))
    write_segments(world, [TRANSACTIONAL_ID])
    world.write_marker(0, commits=False)
    file = dict(world.disk.files())[world.log.active.path]
    world.write()
    file.flip(position, mask)
    world.truncate_to(2)
    assert world.log.replay_gaps == [(1, 2, 0)]
    assert world.log.first_unstable_offset == 0
    file.flip(position, mask)
    world.log.replay_producers(1, 2)
    world.check()
