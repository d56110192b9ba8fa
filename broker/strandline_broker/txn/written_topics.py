"""Remembers which topics transactions have written (docs/design/backup.md#lagging-partitions).

A partition that lags in a tail can split only transactions that wrote to its topic. A transaction forgets its partitions
when it completes, and the partition's broker may have been the coordinator too. Each transactional id therefore keeps the
ids of its topics in its stored record.
"""

from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple
from uuid import UUID

from strandline_broker.txn_partition import TxnPartition

MAX_TOPICS = 100
"""An id that would exceed this many topics forgets those of its earlier transactions, which may be purged by now."""


class WrittenTopics(NamedTuple):
    """The topics, except the internal ones, of all transactions that were open after the Unix time `since_ms`."""

    topic_ids: frozenset[UUID] = frozenset()
    since_ms: int = 0
    """It is 0 if nothing was forgotten."""

    def including(self, partitions: Iterable[TxnPartition], now_ms: int) -> WrittenTopics:
        """Return the topics with those of the current transaction."""
        current = frozenset(partition.topic_id for partition in partitions if partition.has_id)
        if current <= self.topic_ids:
            return self
        if len(current | self.topic_ids) > MAX_TOPICS and not current >= self.topic_ids:
            return WrittenTopics(current, now_ms)
        return _shared(WrittenTopics(current | self.topic_ids, self.since_ms))


@lru_cache(maxsize=1024)
def _shared(written: WrittenTopics) -> WrittenTopics:
    """Return an equal object. An application can have many thousands of ids, all with the same topics."""
    return written


def merged(members: Iterable[WrittenTopics]) -> WrittenTopics:
    """Return what several coordinators know together."""
    topic_ids: set[UUID] = set()
    since_ms = 0
    for member in members:
        topic_ids |= member.topic_ids
        since_ms = max(since_ms, member.since_ms)
    return WrittenTopics(frozenset(topic_ids), since_ms)


class TopicCounts:
    """The topics of all ids of one shard, so that a cut needs no scan of the ids."""

    def __init__(self) -> None:
        self._ids_by_topic: Counter[UUID] = Counter()
        self._since_ms = 0

    def add(self, written: WrittenTopics) -> None:
        """Count the topics of an id."""
        self._since_ms = max(self._since_ms, written.since_ms)
        for topic_id in written.topic_ids:
            self._ids_by_topic[topic_id] += 1

    def remove(self, written: WrittenTopics) -> None:
        """Undo `add`, except for the time."""
        for topic_id in written.topic_ids:
            self._ids_by_topic[topic_id] -= 1
            if not self._ids_by_topic[topic_id]:
                del self._ids_by_topic[topic_id]

    def total(self, expired_before_ms: int) -> WrittenTopics:
        """Return the topics of all ids. Ids that were last used before `expired_before_ms` may have expired."""
        return WrittenTopics(frozenset(self._ids_by_topic), max(self._since_ms, expired_before_ms))
