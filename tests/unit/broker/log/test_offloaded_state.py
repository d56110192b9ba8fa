"""A log that has offloaded its records keeps their producers and their log start, or counts as lost."""

import contextlib
import itertools
from uuid import UUID

import pytest
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import PowerLoss, SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.housekeeping.retention import delete_oldest
from strandline_broker.log.manager import LogManager
from strandline_broker.log.producers import (
    SNAPSHOTS_KEPT,
    ProducerBatch,
    ProducerEntry,
    ProducerState,
    decode,
)
from strandline_broker.log.state.producer_history import entries_below
from strandline_broker.tiering.past_producers import _RECENT_STATES, producers_at

DIRECTORY = "t-0"
PRODUCER = ProducerEntry(7, 3, (), NOW_MS)
LOCAL_START = 10


def open_log(disk):
    logs = LogManager(disk, ManualClock(wall_ms=NOW_MS))
    logs.open()
    return logs, logs.open_or_create("t", 0, UUID(int=1), LogConfig())


def offloaded_log(*, backup_end=3, is_backup_tiered=True):
    """Return the disk of a closed log without local records, and an earlier backup of its directory."""
    logs, log = open_log(disk := SimDisk())
    if is_backup_tiered:
        log.start_tiering()
    append(log, make_batch(backup_end), epoch=0)
    log.sync()
    backup = disk.backup(DIRECTORY)
    log.start_tiering()
    log.reset_to(LOCAL_START, [(0, 0)], [PRODUCER])
    logs.close()
    return disk, backup


def remove_files(disk, is_removed):
    files = disk.backup(DIRECTORY)
    disk.restore({path: data for path, data in files.items() if not is_removed(path)}, DIRECTORY)


@pytest.mark.parametrize("backup_end", [3, LOCAL_START])
@pytest.mark.parametrize("crashes", [False, True])
def test_a_backup_from_before_tiering_keeps_the_log_start(backup_end, crashes):
    disk, backup = offloaded_log(backup_end=backup_end, is_backup_tiered=False)
    disk.restore(backup, DIRECTORY)
    _, log = open_log(disk)
    if crashes:
        _, log = open_log(disk.kill())
    assert log.start_tiering().log_start == 0


def test_a_directory_with_only_its_topic_id_keeps_the_log_start():
    disk, _ = offloaded_log()
    remove_files(disk, lambda path: not path.endswith("partition.metadata"))
    _, log = open_log(disk)
    assert log.start_tiering().log_start == 0


def test_a_log_without_segments_and_snapshots_is_lost_and_uninitialized():
    disk, _ = offloaded_log()
    remove_files(disk, lambda path: path.endswith((".log", ".snapshot")))
    logs, log = open_log(disk)
    assert logs.catalog.losses()
    assert not log.epochs.entries


def test_a_crash_during_recovery_does_not_hide_an_old_copy():
    for step in itertools.count(1):
        disk, backup = offloaded_log()
        disk.restore(backup, DIRECTORY)

        def crash(count, name, path, failing_count=disk.operations + step):
            if count == failing_count:
                raise PowerLoss(name)

        disk.on_operation = crash
        is_complete = False
        with contextlib.suppress(PowerLoss):
            open_log(disk)
            is_complete = True
        logs, _ = open_log(disk.kill())
        assert logs.catalog.losses(), step
        if is_complete:
            break


def test_a_reset_keeps_the_producers_from_a_leader_that_has_lost_its_epochs():
    _, log = open_log(disk := SimDisk())
    log.start_tiering()
    log.reset_to(LOCAL_START, [], [PRODUCER])
    _, log = open_log(disk.kill())
    assert log.producers.get(7) == PRODUCER


@pytest.mark.parametrize("uploaded_segments", [0, 2])
def test_a_backlog_of_uploads_keeps_the_producers_at_its_start(uploaded_segments):
    _, log = open_log(SimDisk())
    log.start_tiering()
    log.reset_to(LOCAL_START, [(0, 0)], [PRODUCER])
    for number in range(2 * SNAPSHOTS_KEPT):
        append(log, make_batch(1), epoch=0)
        log.roll(NOW_MS)
        log.sync()
        if number < uploaded_segments:
            log.append_times.note_uploaded(log.end_offset)
    assert log.snapshots.offsets == [segment.base_offset for segment in log.segments]
    state = producers_at(log, log.segments, list(log.snapshots), LOCAL_START + uploaded_segments)
    assert decode(state) == [PRODUCER]


IDLE_PRODUCER = ProducerEntry(8, 0, (ProducerBatch(0, 5, 0, NOW_MS),), NOW_MS, coordinator_epoch=1)


def log_with_backlog():
    """Return a log whose producer 9 writes in a few segments, and the exact producer state at each segment."""
    _, log = open_log(SimDisk())
    log.start_tiering()
    log.reset_to(LOCAL_START, [(0, 0)], [IDLE_PRODUCER])
    states = {}
    for number in range(2 * SNAPSHOTS_KEPT):
        states[log.end_offset] = set(log.producers)
        producer = (9, 0, number // 8) if number % 8 == 0 else None
        append(log, make_batch(1, producer=producer), epoch=0)
        log.roll(NOW_MS)
        log.sync()
    return log, states


def test_the_producers_stay_known_while_a_backlog_is_offloaded():
    log, states = log_with_backlog()
    for first, last in itertools.combinations_with_replacement(range(len(states)), 2):
        segments = log.segments[first : last + 1]
        offset = segments[-1].base_offset
        assert (
            set(decode(producers_at(log, segments, log.snapshots.offsets[-SNAPSHOTS_KEPT:], offset)))
            == states[offset]
        )


def test_two_uploads_can_evict_the_same_cached_state():
    class ContendedCache(dict):
        """Another thread evicts the oldest state right after each listing."""

        def __iter__(self):
            offsets = list(self.keys())
            if len(offsets) > _RECENT_STATES:
                del self[offsets[0]]
            return iter(offsets)

    log, states = log_with_backlog()
    cache = ContendedCache()
    for offset, expected in states.items():
        segments = log.segments[: log.segment_of(offset) + 1]
        assert (
            set(decode(producers_at(log, segments, log.snapshots.offsets[-SNAPSHOTS_KEPT:], offset, cache)))
            == expected
        )
    assert len(cache) == _RECENT_STATES


def test_a_replay_from_below_all_snapshots_keeps_the_producers_of_offloaded_batches():
    log, _ = log_with_backlog()
    segments = log.segments[1:]
    producers = ProducerState()
    producers.committed_end = segments[0].base_offset
    log.history.recover(producers, segments, log.snapshots.offsets[-2:])
    assert set(producers) == set(log.producers)


@pytest.mark.parametrize("is_repair", [False, True], ids=["truncation", "repair"])
def test_the_producers_of_offloaded_batches_outlast_the_removal_of_the_recent_snapshots(is_repair):
    log, states = log_with_backlog()
    delete_oldest(log, 1)
    offset = log.snapshots.offsets[-SNAPSHOTS_KEPT] - 1
    expected = set(log.producers) if is_repair else states[offset]
    if is_repair:
        log.replay_producers(offset, log.end_offset)
    else:
        log.truncate_to(offset)
    assert set(log.producers) == expected
    log.sync()
    log.keeper.store_recovery_point(log, log.end_offset)
    _, log = open_log(log.disk.kill())
    assert set(log.producers) == expected


def test_a_reset_forgets_the_producers_of_offloaded_batches():
    log, _ = log_with_backlog()
    log.reset_to(log.end_offset + 1)
    assert not set(log.producers)


@pytest.mark.parametrize(("txn_first_offset", "expected"), [(5, 5), (12, -1), (-1, -1)])
def test_a_later_snapshot_opens_no_later_transaction(txn_first_offset, expected):
    batches = (ProducerBatch(0, 5, 0, NOW_MS), ProducerBatch(1, 12, 0, NOW_MS))
    later = ProducerEntry(8, 0, batches, NOW_MS, 1, txn_first_offset)
    assert entries_below([later], LOCAL_START) == [ProducerEntry(8, 0, batches[:1], NOW_MS, 1, expected)]
