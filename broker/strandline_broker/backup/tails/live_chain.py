"""The chain that the writer extends, and when it needs a point or ends (docs/design/backup.md#the-next-point). No I/O.

A chain ends only if a restore could not use another tail: its point has expired or is retracted or withdrawn, the cluster
has taken over the bucket, or it has 10,000 tails. The next point is due:

- at once, if tails were just turned on, or the cluster has taken over the bucket;
- a minute after the last attempt, or one interval if that is shorter, if there is no chain, a partition lags until the
  next point or has returned after it lagged in the point, or the chain has 3 GB or 7,000 tails;
- twice as late each time, up to one interval, if the last points have failed to cover the only partitions that need one;
- otherwise one interval after the last point, or after `tiering_tail_span_ms` if that is longer.
"""

from typing import TYPE_CHECKING

from strandline_broker.backup.cuts.lags import Start
from strandline_broker.backup.cuts.messages import ChainEndedError
from strandline_tiered.tails.chain import MAX_CHAIN_TAILS

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from uuid import UUID

    from strandline_tiered.formats.keys import PointName
    from strandline_tiered.formats.restore_point import PartitionId, Point
    from strandline_tiered.tails.tail import StoredTail, TailHead

LARGE_CHAIN_BYTES = 3_000_000_000
"""A chain of this size needs a point, because a restore reads a chain more slowly than segments."""
LONG_CHAIN_TAILS = 7 * MAX_CHAIN_TAILS // 10


class LiveChain:
    """A point, and the tails that continue it. The times are monotonic seconds."""

    def __init__(
        self, point: Point, heads: Sequence[TailHead], last: StoredTail | None, advanced_at: float
    ) -> None:
        """`last` is the tail of the last head."""
        self.point = point
        self.heads = list(heads)
        """The stored tails above the point, oldest first."""
        self._last = last
        self.start = self._find_start()
        self.size = sum(head.size for head in heads)
        self.advanced_at = advanced_at
        """When the last tail was taken, or when the chain began if it has had none."""
        self.has_had_tail = bool(heads)
        """Whether a tail was stored, possibly before the present point."""
        # The partitions that needed the present point and lag in it, and how many points in a row have had any.
        self._missed: set[PartitionId] = set()
        self._missing_points = 0

    def _find_start(self) -> Start:
        return (
            Start.at_tail(self._last, self.point) if self._last and self.heads else Start.at_point(self.point)
        )

    def add(self, tail: StoredTail, taken_at: float) -> None:
        """Continue after a tail that was stored."""
        self.advanced_at, self.has_had_tail = taken_at, True
        if tail.head.name > self.point.name:  # Otherwise a point has overtaken the tail.
            self.heads.append(tail.head)
            self.size += tail.head.size
            self._last = tail
            self.start = self._find_start()

    def move_to(self, point: Point) -> None:
        """Continue on a newer point that has ends. The tails that were taken during its upload stay in the chain."""
        self._missed = self._needing_point() & point.lagging.keys()
        self._missing_points = self._missing_points + 1 if self._missed else 0
        self.point = point
        self.heads = [head for head in self.heads if head.name > point.name]
        self.size = sum(head.size for head in self.heads)
        self.start = self._find_start()

    @property
    def has_purged_topic(self) -> bool:
        """Whether the chain may have records of a purged topic, which only a new point removes."""
        return self.start.last_purge > self.point.name

    @property
    def is_long(self) -> bool:
        """Whether the chain nears the number of tails at which it ends."""
        return len(self.heads) >= LONG_CHAIN_TAILS

    def _needing_point(self) -> set[PartitionId]:
        """Return the partitions that lag until the next point, and those that lag in the point and have returned."""
        start = self.start
        returned = {key for key in self.point.lagging if key in start.ends and key not in start.lagging}
        return start.waiting_for_point() | returned

    @property
    def has_waiting_partition(self) -> bool:
        """Whether a partition lags until the next point, unless the present point has already failed to cover it."""
        return not self.start.waiting_for_point() <= self._missed

    @property
    def futile_points(self) -> int:
        """How many points in a row have failed to cover a partition that still needs one."""
        return self._missing_points if self._needing_point() else 0

    def needs_point(self) -> bool:
        """Return whether a point would shorten a restore much, or give a restore more of some partition."""
        return bool(self._needing_point() - self._missed) or self.size >= LARGE_CHAIN_BYTES or self.is_long

    def is_before_takeover(self, takeover_epoch: int) -> bool:
        """Return whether the cluster has taken over the bucket since the point, which may then be another cluster's."""
        return self.point.name.epoch < takeover_epoch

    def check_usable(self, now_ms: int, takeover_epoch: int) -> None:
        """Raise ChainEndedError if a restore may be unable to use another tail."""
        if self.is_before_takeover(takeover_epoch):
            raise ChainEndedError("the cluster has taken over the bucket since the last restore point")
        if now_ms > self.point.expires_at_ms:
            raise ChainEndedError("the restore point has expired")
        if len(self.heads) >= MAX_CHAIN_TAILS:
            raise ChainEndedError(f"the restore point has {MAX_CHAIN_TAILS:,} tails")

    def is_listed_in(self, sizes: Mapping[str, int], cluster_id: UUID, *, through: PointName) -> bool:
        """Return whether a listing, which began after the tail `through` was stored, has all objects up to that tail."""
        return all(
            head.name.tail_key(cluster_id) in sizes
            and all(sizes.get(head.key_of(cluster_id, ref)) == ref.size for ref in head.objects)
            for head in self.heads
            if head.name <= through
        )
