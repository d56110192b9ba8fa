"""The record of what compaction removed: it is durable first, limits removal, and covers logs of earlier versions."""

from dataclasses import replace
from types import SimpleNamespace
from uuid import UUID

import pytest
from tests.harness.log.cleaner_support import clean, contents, keyed, prepare, run_inline
from tests.harness.log.support import NOW_MS

from strandline_broker.log.compaction.cleaner import RemovalLimit
from strandline_broker.log.compaction.cleaner_worker import CleaningAborted
from strandline_broker.log.config import LogConfig
from strandline_broker.log.manager import LogManager
from strandline_broker.log.names import COMPACTION_HISTORY
from strandline_broker.log.state.checkpoints import CLEANER_OFFSETS, encode_offsets
from strandline_broker.replica import compaction
from strandline_broker.replica.leadership import Follower
from strandline_broker.seams.local_disk import LocalDisk

CONFIG = LogConfig(cleanup_policy=frozenset({"compact"}), delete_retention_ms=0)


def open_log(path):
    logs = LogManager(LocalDisk(path), SimpleNamespace(now_ms=lambda: NOW_MS, monotonic=lambda: 0.0))
    logs.open(lambda _: CONFIG)
    return logs.open_or_create("t", 0, UUID(int=1), CONFIG)


@pytest.fixture
def log(tmp_path):
    """A log with expired tombstones at offsets 0 and 1, and a value at offset 2."""
    log = open_log(tmp_path)
    for pair in [(b"a", None), (b"b", None), (b"c", b"value")]:
        log.stage(memoryview(keyed([pair])), 0, NOW_MS)
    log.write_staged()
    log.roll(NOW_MS)
    clean(log)
    return log


def offsets(log):
    return [record.offset for record in contents(log)]


def test_tombstones_are_removed_only_below_the_limit(log):
    cleaning = prepare(log)
    cleaning.job = replace(cleaning.job, removable_below=1)
    assert run_inline(cleaning).removals_deferred == 1
    assert (offsets(log), log.compaction.offsets) == ([1, 2], (3, 1, 1))


def test_a_limit_that_falls_during_a_cleaning_aborts_it(log, tmp_path):
    cleaning = prepare(log)
    cleaning.removal_limit_of = lambda _: RemovalLimit(0)
    with pytest.raises(CleaningAborted):
        run_inline(cleaning)
    assert (offsets(log), log.compaction.offsets.removals) == ([0, 1, 2], 0)
    assert offsets(open_log(tmp_path)) == [0, 1, 2]


@pytest.mark.parametrize("steps_done", range(1, 5))
def test_a_crash_during_a_cleaning_never_hides_a_removal(log, tmp_path, steps_done):
    steps, result = prepare(log).steps(), None
    for _ in range(steps_done):
        result = steps.send(result)()
    reopened = open_log(tmp_path)
    assert offsets(reopened) == ([2] if steps_done >= 3 else [0, 1, 2])
    assert reopened.compaction.offsets.removed_below == (2 if steps_done >= 2 else 0)
    assert reopened.compaction.offsets.removals > 0, "a follower may have seen count 0 with the tombstones"
    log.abandon("crashed")


def test_a_log_that_an_earlier_version_cleaned_may_lack_anything_below_the_checkpoint(log, tmp_path):
    log.close()
    (tmp_path / "t-0" / COMPACTION_HISTORY).unlink()
    (tmp_path / CLEANER_OFFSETS).write_bytes(encode_offsets({("t", 0): 3}))
    assert open_log(tmp_path).compaction.offsets[:2] == (3, 3)
    (tmp_path / CLEANER_OFFSETS).unlink()
    assert open_log(tmp_path).compaction.offsets[:2] == (3, 3)


def leader_of(log, *, follower_end):
    """Return a leader whose follower, broker 1, is out of the ISR and last fetched at time 0."""
    follower = Follower(1, 1)
    follower.fetched(follower_end, 0, log.end_offset, 0.0)
    state = SimpleNamespace(replicas=(0, 1), isr_ids=(0,))
    leadership = SimpleNamespace(state=state, followers={1: follower}, catching_up={}, began_at=0.0)
    return SimpleNamespace(log=log, leadership=leadership)


def waits(leader, now):
    return compaction.removal_limit(leader.log, leader.leadership, now).follower_id == 1


def test_the_leader_stops_waiting_for_an_offline_follower(log):
    leader = leader_of(log, follower_end=1)
    assert waits(leader, 29)
    assert not waits(leader, 31)


def test_a_follower_that_started_over_gets_twice_the_time(log):
    leader = leader_of(log, follower_end=1)
    compaction.note_catching_up(leader.leadership, 1, 1, 0.0)
    compaction.note_catching_up(leader.leadership, 1, 1, 500.0)
    assert waits(leader, 599)
    assert not waits(leader, 601), "a fetch without progress does not extend the wait"
    leader.leadership.followers[1].fetched(0, 0, log.end_offset, 1000.0)
    compaction.note_catching_up(leader.leadership, 1, 0, 1000.0)
    assert waits(leader, 2199)
    assert not waits(leader, 2201)


def test_nothing_is_removed_while_a_coordinator_loads(log):
    leader = leader_of(log, follower_end=3)
    with log.compaction.replaying():
        assert compaction.removal_limit(leader.log, leader.leadership, 100).offset == 0
    assert compaction.removal_limit(leader.log, leader.leadership, 100).offset > log.end_offset
