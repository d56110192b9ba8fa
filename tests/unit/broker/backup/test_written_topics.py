"""The topics that transactions have written, and the groups that have changed, both of which tails rely on."""

from uuid import UUID

import pytest

from strandline_broker.backup.cuts.lags import Start, find_splits
from strandline_broker.changed_groups import SPARE_GROUPS, ChangedGroups
from strandline_broker.txn.config import TransactionConfig
from strandline_broker.txn.records import decode_value, encode_key, encode_value
from strandline_broker.txn.shard import TransactionShard
from strandline_broker.txn.transaction import Transaction, TransactionState
from strandline_broker.txn.written_topics import MAX_TOPICS, WrittenTopics
from strandline_broker.txn_partition import TxnPartition
from strandline_tiered.formats.keys import PointName

ORDERS, OTHER = UUID(int=1), UUID(int=2)
DAY_MS = 86_400_000
WRITTEN = WrittenTopics(frozenset([ORDERS, OTHER]), 7)
IDLE = Transaction(1, 0, 3, state=TransactionState.COMPLETE_COMMIT, updated_ms=500, written=WRITTEN)
OPEN = IDLE._replace(
    state=TransactionState.ONGOING, partitions=frozenset([TxnPartition("orders", 0, ORDERS)])
)


def shard_with(*values):
    shard = TransactionShard(TransactionConfig())
    for value in values:
        shard.replay(encode_key("app"), value and encode_value(value), offset=0, timestamp_ms=0)
    return shard


@pytest.mark.parametrize(
    "value", [IDLE, OPEN, IDLE._replace(written=WrittenTopics()), IDLE._replace(written=None)]
)
def test_a_record_keeps_the_topics(value):
    assert decode_value(encode_value(value)) == value


@pytest.mark.parametrize(
    ("values", "now_ms", "expected"),
    [
        ([IDLE], 1000, WRITTEN),
        ([IDLE, None], 2 * DAY_MS, WrittenTopics(since_ms=DAY_MS)),
        ([IDLE._replace(written=None)], 1000, WrittenTopics(since_ms=500)),
        ([OPEN._replace(written=None)], 1000, WrittenTopics(frozenset([ORDERS]), 500)),
    ],
)
def test_a_shard_says_since_when_it_knows_the_topics(values, now_ms, expected):
    assert shard_with(*values).written_topics(now_ms) == expected


def test_an_id_with_too_many_topics_forgets_the_earlier_ones_and_says_when():
    full = WrittenTopics(frozenset(UUID(int=10 + number) for number in range(MAX_TOPICS)))
    assert full.including(OPEN.partitions, 900) == WrittenTopics(frozenset([ORDERS]), 900)


@pytest.mark.parametrize(
    ("previous_cut_ms", "known_since_ms", "is_split"),
    [(DAY_MS, 1000, False), (DAY_MS, DAY_MS - 1000, True), (DAY_MS, 0, False), (None, 1000, False)],
)
def test_a_lag_splits_if_the_coordinators_do_not_know_the_time_since_the_previous_cut(
    previous_cut_ms, known_since_ms, is_split
):
    start = previous_cut_ms and Start(PointName(1, 1), previous_cut_ms, {}, {}, {})
    assert bool(find_splits(start, [(ORDERS, 0)], WrittenTopics(since_ms=known_since_ms))) is is_split


def test_a_partition_without_an_end_splits_only_if_a_known_transaction_has_written_its_topic():
    start = Start(PointName(1, 1), DAY_MS, {}, {(ORDERS, 0): "offline"}, {})
    assert not find_splits(start, [(ORDERS, 0)], WrittenTopics(since_ms=DAY_MS))
    assert find_splits(start, [(ORDERS, 0)], WrittenTopics(frozenset([ORDERS]), DAY_MS))


def test_changed_groups_are_limited_and_never_incomplete():
    changed = ChangedGroups()
    for group_id in ("a", "b", "a"):
        changed.note(group_id, 2)
    assert (changed.since(0), changed.since(2), changed.since(3)) == (["a", "b"], ["a"], [])
    for number in range(SPARE_GROUPS):
        changed.note(f"deleted-{number}", 0)
    assert changed.since(2) is None
    assert len(changed.since(3)) == SPARE_GROUPS
