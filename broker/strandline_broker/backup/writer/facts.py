"""The input and the pause that the schedules of points and tails share."""

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from strandline_cluster.bucket.restore_points import PointState


class Facts(NamedTuple):
    """The time and the cluster at one call of a schedule."""

    now: float
    """Monotonic seconds, like all times of a schedule that have no unit in their names."""
    now_ms: int
    """The Unix time."""
    earliest_ms: int
    """The earliest Unix time that may be right, which decides whether a point is withdrawn."""
    point_interval_ms: int
    """The interval between points, or 0 if they should be off."""
    announced: PointState
    is_terminating: bool = False
    """Whether the Cluster is being deleted. Its PartitionSets and brokers then vanish one by one."""


class Wait(NamedTuple):
    """Nothing is due before `until`, unless an outcome, a request or the facts change that."""

    until: float
    reason: str
