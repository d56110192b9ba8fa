"""When the copy of a compacted log is uploaded again to remove deleted values."""

from types import SimpleNamespace
from uuid import UUID

from strandline_broker.log.config import LONG_MAX
from strandline_broker.tiering.compacted import RefreshSchedule

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


def count_due(now_ms, *, elected_at_ms=0, lag_ms=LONG_MAX):
    """Return how many of 100 partitions are due, if all were copied at time 0."""
    partitions = [SimpleNamespace(topic_id=UUID(int=1), partition=index) for index in range(100)]
    return sum(RefreshSchedule(keys, 3, elected_at_ms).is_due(lag_ms, 0, now_ms) for keys in partitions)


def test_every_copy_is_due_within_a_week():
    assert (count_due(7 * DAY_MS - HOUR_MS), count_due(7 * DAY_MS)) == (0, 100)


def test_overdue_copies_are_spread_over_the_hour_after_their_election():
    elected_at_ms = 365 * DAY_MS
    assert 10 < count_due(elected_at_ms + HOUR_MS // 4, elected_at_ms=elected_at_ms) < 40
    assert count_due(elected_at_ms + HOUR_MS, elected_at_ms=elected_at_ms) == 100


def test_the_compaction_lag_replaces_the_week():
    assert count_due(8 * DAY_MS, lag_ms=30 * DAY_MS) == 0
    assert (count_due(DAY_MS, lag_ms=1), count_due(DAY_MS + 1, lag_ms=1)) == (0, 100)
