"""Lets tails replace the upload deadline (docs/design/backup.md#the-next-point).

Every record from before the announced tail is in the bucket, so no record has been at risk for longer than that tail's
age. If tails stop, this age grows, and the upload deadline applies again without any further signal.

This does not apply to `segment.ms`, to mirrored or deleted topics, to topics with a lagging partition, to a partition
with one in-sync replica, or if the announced time is in the future.
"""

from typing import TYPE_CHECKING
from uuid import UUID

from strandline_cluster.bucket.restore_points import points_of

if TYPE_CHECKING:
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView


class AgeLimit:
    """The age of the announced tail, as a limit for the age of records that are not uploaded."""

    def __init__(self, view: ClusterView, clock: Clock) -> None:
        self._view = view
        self._clock = clock

    def apply(self, partition: Partition, age_ms: int) -> int:
        """Return the age with which a record of a led partition counts."""
        points = points_of(self._view.state)
        if not points.tail_at_ms or not points.taken_at_ms:
            return age_ms
        tail_age_ms = self._clock.now_ms() - points.tail_at_ms
        if tail_age_ms < 0 or not may_rely_on_tails(partition):
            return age_ms
        if points.lagging_count and points.may_lag(UUID(bytes=partition.topic_id)):
            return age_ms
        return min(age_ms, tail_age_ms)


def may_rely_on_tails(partition: Partition) -> bool:
    """Return whether tails have a partition's records, and the loss of one volume would not need its manifest.

    A leader that has lost the only copy continues from the manifest, because no election reads a tail.
    """
    leadership = partition.leadership
    if leadership is None or partition.hidden or partition.log.config.is_following:
        return False
    return len(leadership.state.isr) > 1
