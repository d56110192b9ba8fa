"""Replica fetches at the leader: the contents and timing of responses, and which partitions are examined."""

from dataclasses import replace

import pytest
from tests.harness.api.replica_fetch import (
    BATCH,
    MAX_WAIT_MS,
    Follower,
    Leader,
    Limit,
    settled,
)
from tests.harness.replica.managers import key_of

from strandline_broker.api.handlers.fetch_replica import (
    FULL_SCAN_INTERVAL_S,
    HIGH_WATERMARK_DELAY_MS,
    JOINING_SCAN_INTERVAL_S,
    MANY_JOINING,
)
from strandline_broker.replica.leadership import JOIN_WITHIN_S
from strandline_protocol.errors import ErrorCode
from strandline_protocol.fetch_client import FetchedPartition


def copied(rows: dict[int, FetchedPartition] | None) -> list[int]:
    """Return the partitions of which an answer holds records."""
    assert rows is not None
    return [index for index, row in rows.items() if len(row.records)]


def test_an_append_is_sent_at_once_without_scanning_other_partitions() -> None:
    leader = Leader(50)
    follower = settled(leader)
    leader.write(7)
    leader.handler.looked_at.clear()
    assert copied(follower.turn()) == [7]
    assert leader.handler.looked_at == [7]
    follower.fetch()
    assert set(leader.handler.looked_at) == {7}
    assert leader.partitions[7].high_watermark == 1
    rows = follower.turn(HIGH_WATERMARK_DELAY_MS / 1000)
    assert rows is not None
    assert {index: row.high_watermark for index, row in rows.items()} == {7: 1}


def test_all_partitions_are_scanned_periodically() -> None:
    leader = Leader(3)
    follower = settled(leader)
    leader.write(0)
    follower.turn(FULL_SCAN_INTERVAL_S)
    follower.fetch()
    assert set(leader.handler.looked_at) == {0, 1, 2}
    leadership = leader.partitions[2].leadership
    assert leadership is not None
    assert leadership.followers[1].caught_up_at == leader.clock.monotonic()


def test_appends_between_fetches_are_not_lost() -> None:
    leader = Leader(3)
    follower = settled(leader)
    leader.write(0)
    follower.turn()
    leader.write(1)
    leader.write(2)
    follower.fetch()
    assert copied(follower.rows) == [1, 2]


def test_partitions_over_the_size_limit_come_with_the_next_response() -> None:
    leader = Leader(3, max_bytes=len(BATCH))
    follower = settled(leader)
    for index in (0, 1, 2):
        leader.write(index)
    seen = copied(follower.turn())
    while len(seen) < 3:
        follower.fetch()
        assert len(copied(follower.rows)) == 1
        seen += copied(follower.rows)
    assert sorted(seen) == [0, 1, 2]


def test_a_role_change_is_reported_immediately() -> None:
    leader = Leader(3)
    follower = settled(leader)
    leader.partitions[1].resign(2, 2)
    rows = follower.turn()
    assert rows is not None
    assert {index: row.error_code for index, row in rows.items()} == {1: ErrorCode.NOT_LEADER_OR_FOLLOWER}


def test_forgotten_partitions_are_not_sent() -> None:
    leader = Leader(2)
    follower = settled(leader)
    leader.write(0)
    follower.turn()
    follower.fetch(forgotten=(1,))
    leader.write(1)
    for _ in range(3):
        rows = follower.turn(MAX_WAIT_MS / 1000)
        assert rows is not None
        assert 1 not in rows
        follower.fetch()


def test_a_reopened_partition_is_watched_once_the_follower_fetches_it() -> None:
    leader = Leader(2)
    follower = settled(leader)
    old = leader.partitions[1]
    leader.replicas.remove(key_of(old))
    old.resign(-1, 1)
    follower.turn()
    new = leader.open(1)
    follower.changed = {1}
    follower.settle()
    assert not old.replica_waiters
    assert new.replica_waiters
    leader.write(1)
    assert copied(follower.turn()) == [1]


def test_each_fetch_counts_while_the_follower_is_outside_the_isr() -> None:
    leader = Leader(2, in_sync=False)
    follower = settled(leader)
    woken = leader.woken
    leader.write(0)
    follower.turn()
    follower.fetch()
    assert leader.woken > woken
    assert set(leader.handler.looked_at) == {0, 1}


def test_very_many_partitions_outside_the_isr_count_now_and_then() -> None:
    count = 4 * MANY_JOINING  # so many that no fetch looks at all of them for another reason
    leader = Leader(count, in_sync=False)
    follower = settled(leader)
    looked_at = []
    for _ in range(4):
        leader.write(0)
        follower.turn(JOINING_SCAN_INTERVAL_S / 4)
        leader.handler.looked_at.clear()
        follower.fetch()
        looked_at.append(len(set(leader.handler.looked_at)))
    assert sorted(looked_at) == [1, 1, 1, count]
    assert JOINING_SCAN_INTERVAL_S + MAX_WAIT_MS / 1000 < JOIN_WITHIN_S


def test_a_fetch_returns_early_when_the_follower_has_more_to_request() -> None:
    """The follower has heard of a new leadership here, and cannot ask for it before its last fetch is answered."""
    leader = Leader(2)
    follower = settled(leader)
    leader.handler.roles_changed()
    assert follower.turn(HIGH_WATERMARK_DELAY_MS / 1000) is None, "nothing is new"
    leader.open(2)
    leader.handler.roles_changed()
    assert follower.turn(HIGH_WATERMARK_DELAY_MS / 1000) == {}


def test_a_new_log_start_offset_is_reported_promptly() -> None:
    leader = Leader(1)
    follower = settled(leader)
    leader.write(0)
    follower.settle()
    partition = leader.partitions[0]
    deletion = partition.delete_records(1)
    with pytest.raises(RuntimeError):
        deletion.send(None)  # waits for the follower; there is no loop to wait in
    rows = follower.turn(HIGH_WATERMARK_DELAY_MS / 1000)
    assert rows is not None
    assert rows[0].log_start_offset == 1


def test_a_follower_without_a_session_is_served_as_well() -> None:
    leader = Leader(3, slots=0)
    follower = Follower(leader)
    follower.fetch()
    follower.turn(HIGH_WATERMARK_DELAY_MS / 1000)
    assert follower.session == (0, 0)
    follower.fetch()
    leader.write(2)
    assert copied(follower.turn()) == [2]


def test_throttled_records_do_not_complete_a_fetch_early() -> None:
    limit = Limit()
    leader = Leader(2, in_sync=False, limit=limit)
    follower = settled(leader)
    limit.waits_s = 0.2
    leader.write(0)
    assert copied(follower.turn()) == []
    follower.settle()
    leader.write(0)
    assert follower.turn() is None, "held back already"
    limit.waits_s = 0.0
    assert copied(follower.turn(0.2)) == [0]


def test_nothing_is_left_of_a_connection_that_is_gone() -> None:
    leader = Leader(3)
    follower = settled(leader)
    leader.handler.connection_lost(follower.connection)
    assert all(not partition.replica_waiters for partition in leader.partitions.values())
    leader.write(0)
    assert follower.turn(MAX_WAIT_MS / 1000) is None


def test_the_high_watermark_of_a_caught_up_partition_is_added_without_a_scan() -> None:
    leader = Leader(2)
    follower = settled(leader)
    leader.write(0)
    follower.turn()
    follower.fetch()
    leader.write(1)
    leader.handler.looked_at.clear()
    rows = follower.turn()
    assert rows is not None
    assert (copied(rows), rows[0].high_watermark, leader.handler.looked_at) == ([1], 1, [1])


def test_a_diverging_follower_gets_no_high_watermark_without_the_divergence() -> None:
    leader = Leader(1)
    follower = settled(leader)
    leader.write(0)
    follower.settle()
    follower.turn(MAX_WAIT_MS / 1000)
    follower.ends[0], follower.changed = 2, {0}
    follower.fetch()
    assert follower.rows is not None
    assert follower.rows[0].diverging == (1, 1)
    follower.changed.clear()
    follower.fetch()
    leader.partitions[0].raise_log_start(1)
    rows = follower.turn(HIGH_WATERMARK_DELAY_MS / 1000)
    assert rows is not None
    assert rows[0].diverging == (1, 1)


def test_a_follower_gets_the_high_watermark_after_it_has_truncated() -> None:
    leader = Leader(1, in_sync=False)
    leader.write(0)
    follower = Follower(leader)
    follower.ends[0] = 3
    follower.fetch()
    assert follower.rows[0].diverging == (1, 1)
    follower.ends[0] = 1
    follower.fetch()
    rows = follower.turn(MAX_WAIT_MS / 1000)
    assert {index: row.high_watermark for index, row in rows.items()} == {0: 1}


@pytest.mark.parametrize("has_deleted_its_log", [True, False])
def test_a_fetch_from_before_two_moves_does_not_add_the_follower_to_the_isr(has_deleted_its_log):
    leader = Leader(1)
    leader.write(0)
    follower = settled(leader)
    assert follower.turn(MAX_WAIT_MS / 1000) is not None
    partition = leader.partitions[0]
    leadership = partition.leadership
    assert partition.high_watermark > 0

    def may_join():
        progress = leadership.followers[1]
        return progress.may_be_offered(leader.clock.monotonic()) and progress.log_end > 0

    # The next fetch is on its way while one move removes the follower, and another move adds it again.
    state = leadership.state
    leadership.confirm(
        replace(state, isr=state.isr[:1], adding=(1,), partition_epoch=state.partition_epoch + 2), 1
    )
    follower.changed = {0}
    follower.fetch()
    assert not may_join()
    assert follower.turn(MAX_WAIT_MS / 1000) is not None
    if has_deleted_its_log:
        follower.ends[0], follower.changed = 0, {0}
    follower.fetch()
    assert may_join() != has_deleted_its_log


def test_a_fetch_on_an_older_connection_does_not_count() -> None:
    """It was delayed while one move deleted the follower's log, and another move added the follower again."""
    leader = Leader(1)
    older, newer = Follower(leader), Follower(leader)
    leader.write(0)
    newer.fetch()
    older.ends[0] = 1
    with pytest.raises(AssertionError, match="STALE_BROKER_EPOCH"):
        older.fetch()
    assert leader.partitions[0].high_watermark == 0
