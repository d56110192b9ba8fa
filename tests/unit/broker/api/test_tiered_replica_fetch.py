"""A leader reports a tiered partition's log start offset, uploaded range and starting point to its followers."""

from typing import Any, cast

from tests.harness.api.replica_fetch import Follower, Leader, settled

from strandline_broker.replica.partition import Partition
from strandline_broker.replica.tier import PartitionTier
from strandline_protocol.errors import ErrorCode
from strandline_protocol.fetch_tags import TierUpdate

KEY = "a/segment.seg"


class Remote:
    """A manifest that ends at 10."""

    end_offset = 10


def tiered(leader: Leader) -> tuple[Partition, PartitionTier]:
    partition = leader.partitions[0]
    tier = partition.start_tiering()
    tier.require_leading().remote = cast("Any", Remote())
    for _ in range(5):
        leader.write(0)
    return partition, tier


def give_up_locally(partition: Partition, offset: int) -> None:
    """Let the local log begin at `offset`, as after local retention."""
    partition.log.advance_start(offset)


def test_a_tier_update_is_sent_promptly_and_once() -> None:
    leader = Leader(1)
    _, tier = tiered(leader)
    follower = settled(leader)
    assert follower.waiting is not None
    tier.authorize(3, KEY)
    rows = follower.turn(0.05)
    assert rows is not None
    assert rows[0].tier._replace(ages=()) == TierUpdate(3, 0, KEY)
    follower.settle()
    leader.write(0)
    rows = follower.turn()
    assert rows is not None
    assert (rows[0].tier, len(rows[0].records) > 0) == (None, True)


def test_the_log_start_offset_covers_both_tiers() -> None:
    leader = Leader(1)
    partition, tier = tiered(leader)
    tier.authorize(4, KEY)
    follower = settled(leader)
    partition.raise_log_start(1)
    give_up_locally(partition, 4)
    rows = follower.turn(0.05)
    assert rows is not None
    assert rows[0].log_start_offset == 1


def test_a_follower_that_lacks_offloaded_records_restarts_at_the_bucket_end() -> None:
    leader = Leader(1)
    partition, tier = tiered(leader)
    tier.authorize(4, KEY)
    give_up_locally(partition, 3)
    follower = Follower(leader)
    follower.ends[0] = 2
    follower.fetch()
    assert follower.rows is not None
    row = follower.rows[0]
    assert (row.error_code, row.log_start_offset) == (ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE, 0)
    assert row.tier == TierUpdate(4, 3, KEY)
    assert partition.leadership is not None
    assert not partition.leadership.followers, "what it has does not count"


def test_a_new_replica_starts_at_the_bucket_end_despite_local_records() -> None:
    leader = Leader(1)
    _, tier = tiered(leader)
    tier.authorize(4, KEY)
    new = Follower(leader)
    new.fetch()
    assert new.rows is not None
    assert new.rows[0].error_code == ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE
    behind = Follower(leader)
    behind.ends[0] = 2
    behind.fetch()
    assert behind.rows is not None
    assert (behind.rows[0].error_code, len(behind.rows[0].records) > 0) == (0, True), (
        "it has a log: it copies on"
    )


def test_a_leader_without_its_manifest_serves_its_local_log() -> None:
    leader = Leader(1)
    partition, tier = tiered(leader)
    tier.begin_leading()
    new = Follower(leader)
    new.fetch()
    assert new.rows is not None
    assert len(new.rows[0].records)
    give_up_locally(partition, 3)
    other = Follower(leader)
    other.fetch()
    assert other.rows is not None
    assert other.rows[0].tier == TierUpdate(0, 3, "")
