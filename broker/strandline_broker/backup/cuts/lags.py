"""Decides where a lagging partition ends in a cut, and whether the cut is whole (docs/design/backup.md#lagging-partitions).

A point or a tail cannot always get a partition's newest records. The partition then *lags*: it keeps the end of the
previous cut, so that it delays no other partition. A cut at 12:00:20 may have these ends:

    orders-0       its end of 12:00:20
    forgotten-0    its end of 11:40:00, when its only broker was last available

That cut is *whole* unless a transaction may have written to `forgotten` since 11:40:00. This module does no I/O.

A partition that is offline, unreadable, unreplicated or lacks a commit marker lags until a tail can cover it. It lags
until the next point if its log cannot continue its end, or if its broker cannot store its backlog in time.

A cut lists a lagging partition under `splits` if any of these holds:

- A transactional id has written to its topic.
- The previous cut has an end for the partition, and the written topics are unknown for some of the time since then. An id
  may have expired, its record may be from format 10, or it may have exceeded 100 topics. This comparison allows for 30 s
  of clock skew.
- The previous cut lists it. The verdict thus stays until the partition returns.

A partition that lags in the point is judged in every tail of the chain, because a restore takes it from its newest
uploads. Partitions of deleted topics do not count.
"""

from types import MappingProxyType
from typing import TYPE_CHECKING, NamedTuple

from strandline_cluster.reports.clock_skew import MAX_SKEW_MS
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.lags import Lag, Lags
from strandline_tiered.formats.log_ends import LogEnd, LogEnds
from strandline_tiered.tails.tail import StoredTail, on_point

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from uuid import UUID

    from strandline_broker.txn.written_topics import WrittenTopics
    from strandline_tiered.formats.restore_point import PartitionId, Point, PointTopic

REPLACED = "an unclean election has replaced records of the last tail"
COMPACTED = "compaction has removed a tombstone or marker before a tail had it"
BACKLOG = "its new records do not fit into the interval between tails"
LEFT_OUT = "the restore point or a tail has left it out"
UNTIL_NEXT_POINT = frozenset((REPLACED, COMPACTED, BACKLOG, LEFT_OUT))
"""No tail can continue a partition that lags for one of these reasons. Each tail retries the others."""
LONG_LAG_MS = 60_000
"""A point waits this long for a lagging partition to return, and a restore steps back this far to a whole cut."""
_CAUGHT_UP = "a restore point has caught up with it"
_NEW_PARTITION = LogEnd()


class Start(NamedTuple):
    """The point or tail at whose ends the next cut starts. The fields are those of `TailHead` and `StoredTail`."""

    name: PointName
    taken_at_ms: int
    topics: Mapping[UUID, PointTopic]
    uncovered: Mapping[PartitionId, str]
    ends: LogEnds
    lagging: Lags = MappingProxyType({})
    splits: frozenset[PartitionId] = frozenset()
    last_purge: PointName = PointName(0, 0)

    @classmethod
    def at_point(cls, point: Point) -> Start:
        """Return the start after a point that has ends."""
        assert point.ends is not None, "no chain starts on this point"
        return cls(
            point.name,
            point.taken_at_ms,
            point.topics,
            point.uncovered,
            point.ends,
            point.lagging,
            point.splits,
        )

    @classmethod
    def at_tail(cls, stored: StoredTail, point: Point) -> Start:
        """Return the start after a tail in the chain of `point`."""
        tail, head = on_point(stored, point), stored.head
        lagging = {
            key: lag if lag == stored.lagging[key] else lag._replace(reason=_CAUGHT_UP)
            for key, lag in tail.lagging.items()
        }
        return cls(
            head.name,
            head.taken_at_ms,
            tail.topics,
            tail.uncovered,
            tail.ends,
            lagging,
            tail.splits,
            head.last_purge,
        )

    def end_of(self, key: PartitionId) -> LogEnd | None:
        """Return a partition's end, or None if it was left out. A partition that did not exist was empty."""
        return self.ends.get(key, None if key in self.uncovered else _NEW_PARTITION)

    def waiting_for_point(self) -> set[PartitionId]:
        """Return the lagging partitions that no tail can continue."""
        return {key for key, lag in self.lagging.items() if lag.reason in UNTIL_NEXT_POINT}

    def long_unavailable(self) -> set[PartitionId]:
        """Return the partitions that tails have retried in vain for `LONG_LAG_MS`."""
        long_lags = {
            key for key, lag in self.lagging.items() if self.taken_at_ms - lag.since_ms >= LONG_LAG_MS
        }
        return long_lags - self.waiting_for_point()


class Carried(NamedTuple):
    """The lagging partitions of a cut, and the ends of those that have one."""

    lagging: dict[PartitionId, Lag]
    ends: dict[PartitionId, LogEnd]


def carry_forward(start: Start | None, reasons: Mapping[PartitionId, str]) -> Carried:
    """Keep the partitions that a cut lacks at their previous ends. `start` is None if no earlier cut is known."""
    carried = Carried({}, {})
    for key, reason in reasons.items():
        end = start.end_of(key) if start is not None else None
        if start is None or end is None:
            carried.lagging[key] = Lag(reason)
            continue
        lag = start.lagging.get(key, Lag(reason, start.name, start.taken_at_ms))
        carried.lagging[key], carried.ends[key] = lag._replace(reason=reason), end
    return carried


def find_splits(
    start: Start | None, lagging: Iterable[PartitionId], written: WrittenTopics
) -> frozenset[PartitionId]:
    """Return the lagging partitions whose transactions may be split. `written` is from after the cut.

    The previous cut has judged the time before it. Its verdict stays, because coordinators forget expired ids. They cannot
    know all that preceded a partition's first end, so a restore judges that time by the partition's uploads.
    """
    known_since_ms = written.since_ms
    splits = set()
    for key in lagging:
        topic_id, _ = key
        was_split = is_unknown = False
        if start is not None:
            was_split = key in start.splits
            has_forgotten = known_since_ms > 0 and known_since_ms + MAX_SKEW_MS >= start.taken_at_ms
            is_unknown = has_forgotten and start.end_of(key) is not None
        if topic_id in written.topic_ids or was_split or is_unknown:
            splits.add(key)
    return frozenset(splits)
