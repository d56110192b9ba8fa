"""The chain that the writer is extending, and the rules for its end (docs/design/tails.md#the-end-of-a-chain). No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.tiering.points.messages import ChainEndedError, ChainTooLargeError
from strandline_tiered.formats.keys import PointName
from strandline_tiered.tails.chain import MAX_CHAIN_BYTES, MAX_CHAIN_TAILS

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from uuid import UUID

    from strandline_tiered.formats.log_ends import LogEnds
    from strandline_tiered.formats.restore_point import PartitionId, Point, PointTopic
    from strandline_tiered.tails.tail import StoredTail, TailHead

LARGE_SHARE = 0.7
"""From this share of a limit on, the chain no longer postpones the next point. For the bytes, that is 3 GB."""
TOO_LARGE = f"the tails since the last restore point would exceed {MAX_CHAIN_BYTES >> 30} GiB"


class Start(NamedTuple):
    """The point or tail at whose ends the next tail starts."""

    name: PointName
    topics: Mapping[UUID, PointTopic]
    uncovered: Mapping[PartitionId, str]
    ends: LogEnds
    last_purge: PointName = PointName(0, 0)
    """See `TailHead`."""

    @classmethod
    def at_point(cls, point: Point) -> Start:
        """Return the start after a point that has ends."""
        assert point.ends is not None, "no chain starts on this point"
        return cls(point.name, point.topics, point.uncovered, point.ends)

    @classmethod
    def at_tail(cls, tail: StoredTail) -> Start:
        """Return the start after a tail."""
        return cls(tail.head.name, tail.topics, tail.uncovered, tail.ends, tail.head.last_purge)


class LiveChain:
    """A point, and the tails that continue it. The times are monotonic seconds."""

    def __init__(self, point: Point, start: Start, heads: Sequence[TailHead], advanced_at: float) -> None:
        self.point = point
        self.start = start
        self.heads = list(heads)
        """The stored tails above the point, oldest first."""
        self.size = sum(head.size for head in heads)
        self.advanced_at = advanced_at
        """When the last tail was taken, or when the chain began if it has had none."""
        self.has_had_tail = bool(heads)
        """Whether a tail was stored, possibly before the present point."""

    def add(self, tail: StoredTail, taken_at: float) -> None:
        """Continue after a tail that was stored."""
        self.advanced_at, self.has_had_tail = taken_at, True
        if tail.head.name > self.point.name:  # Otherwise a point has overtaken the tail.
            self.start = Start.at_tail(tail)
            self.heads.append(tail.head)
            self.size += tail.head.size

    def move_to(self, point: Point) -> None:
        """Continue on a newer point that has ends. The tails that were taken during its upload stay in the chain."""
        self.point = point
        self.heads = [head for head in self.heads if head.name > point.name]
        self.size = sum(head.size for head in self.heads)
        if not self.heads:
            self.start = Start.at_point(point)

    @property
    def needs_point(self) -> bool:
        """Whether the chain is large, or has records of a purged topic, which only a new point removes."""
        is_large = max(self.size / MAX_CHAIN_BYTES, len(self.heads) / MAX_CHAIN_TAILS) >= LARGE_SHARE
        return is_large or self.start.last_purge > self.point.name

    @property
    def room_bytes(self) -> int:
        """The size that further tails may have."""
        return MAX_CHAIN_BYTES - self.size

    def check_room(self, tail_bytes: int) -> None:
        """Raise ChainEndedError unless the chain can take another tail of this size."""
        if tail_bytes > self.room_bytes:
            raise ChainTooLargeError(TOO_LARGE)
        if len(self.heads) >= MAX_CHAIN_TAILS:
            raise ChainEndedError(
                f"the restore point has {MAX_CHAIN_TAILS:,} tails; lower tiering_restore_point_interval_ms"
            )

    def is_before_takeover(self, takeover_epoch: int) -> bool:
        """Return whether the cluster has taken over the bucket since the point, which may then be another cluster's."""
        return self.point.name.epoch < takeover_epoch

    def check_point(self, now_ms: int, takeover_epoch: int) -> None:
        """Raise ChainEndedError if a restore may be unable to use the point."""
        if self.is_before_takeover(takeover_epoch):
            raise ChainEndedError("the cluster has taken over the bucket since the last restore point")
        if now_ms > self.point.expires_at_ms:
            raise ChainEndedError("the restore point has expired")

    def is_listed_in(self, sizes: Mapping[str, int], cluster_id: UUID) -> bool:
        """Return whether a listing, which began after the last tail was stored, has all objects of the tails."""
        return all(
            head.name.tail_key(cluster_id) in sizes
            and all(sizes.get(head.key_of(cluster_id, ref)) == ref.size for ref in head.objects)
            for head in self.heads
        )
