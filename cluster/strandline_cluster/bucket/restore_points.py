"""The state of a cluster's restore points, which is an annotation on the ClusterState. Does no I/O.

One broker, the *writer*, takes a restore point at a fixed interval, and updates the annotation by compare-and-swap. The
controller copies the state to `Cluster.status.restorePoint`.

Deletions in the bucket wait while the newest point may need the data, and brokers read the annotation to find out
whether they must wait. So that deletions do not wait forever, a point that is not replaced within `lifetime_ms` is
*withdrawn*, and then protects nothing.

See docs/design/backup.md#restore-points.
"""

from functools import lru_cache
from typing import Final, NamedTuple
from uuid import UUID

from strandline_cluster.bucket.flush import parse_annotation
from strandline_cluster.model import ClusterState

MAX_UNCOVERED_TEXTS: Final = 10
"""The maximum number of descriptions in `PointState.uncovered` and in `PointState.lagging`."""
MAX_LAGGING_TOPICS: Final = 50
# A point is withdrawn after this many intervals without a newer point, but never before `MIN_LIFETIME_MS`.
LIFETIME_INTERVALS: Final = 3
MIN_LIFETIME_MS: Final = 3_600_000
LATE_AFTER_S: Final = 20
"""Tails are late when the backup has been older than `age_limit_ms` for this long."""
_LIMIT_INTERVALS: Final = 3
_MIN_AGE_LIMIT_MS: Final = 30_000
_MAX_ANNOUNCEMENT_DELAY_MS: Final = 120_000
"""The writer announces a tail once a minute. This allows for one missed announcement."""


def lifetime_ms(interval_ms: int) -> int:
    """Return how long a point may remain the newest before it is withdrawn."""
    return max(LIFETIME_INTERVALS * interval_ms, MIN_LIFETIME_MS)


def age_limit_ms(tail_interval_ms: int) -> int:
    """Return how old the backup of a healthy cluster with tails may become."""
    return max(_LIMIT_INTERVALS * tail_interval_ms, _MIN_AGE_LIMIT_MS)


class PointState(NamedTuple):
    """The content of the annotation. Times are Unix milliseconds."""

    epoch: int = 0
    """The epoch of the last writer. A writer of a lower epoch must not change the annotation."""
    protects: bool = False
    """Whether deletions wait for a point. It is false if there is no point, or only a withdrawn one."""
    interval_ms: int = 0
    """The interval of the newest point, or 0 if points are off."""
    since_ms: int = 0
    """When points were turned on."""
    name: tuple[int, ...] = ()
    """The name of the newest point. It is empty if there is none, or if that point is withdrawn or damaged."""
    taken_at_ms: int = 0
    """When the newest point was taken, or 0 if `name` is empty."""
    uncovered_count: int = 0
    """The partitions that the point does not cover, except those that opted out or follow a mirror's source."""
    uncovered: tuple[str, ...] = ()
    """Descriptions of those partitions, and also of the partitions that follow a mirror's source."""
    problem: str = ""
    """Why the last attempts have failed."""
    tail_interval_ms: int = 0
    """The interval between tails, or 0 if they are off."""
    tail_at_ms: int = 0
    """When the last announced tail was taken, or 0 if a restore could use none. It is renewed once a minute."""
    tail_problem: str = ""
    """Why tails have stopped or keep failing, as a clause."""
    lagging_count: int = 0
    """The partitions that lack records from before `tail_at_ms`, except those that are left out on purpose."""
    lagging: tuple[str, ...] = ()
    """Descriptions of those partitions."""
    lagging_topic_ids: tuple[str, ...] = ()
    """The ids of their topics. It is empty if there are more than `MAX_LAGGING_TOPICS`."""
    split_count: int = 0
    """The partitions whose transactions a restore to the newest cut may split."""
    are_tails_late: bool = False
    """The writer's verdict on the age of the backup. Only the writer knows that age to the second."""

    def may_lag(self, topic_id: UUID) -> bool:
        """Return whether a partition of a topic may be among the lagging ones."""
        return bool(self.lagging_count) and (
            not self.lagging_topic_ids or str(topic_id) in self.lagging_topic_ids
        )

    @property
    def restorable_at_ms(self) -> int:
        """The time to which a restore returns at least, or 0 if there is no point."""
        return max(self.taken_at_ms, self.tail_at_ms) if self.taken_at_ms else 0

    def overdue_at_ms(self, woke_at_ms: int) -> int:
        """Return when a newer tail should have been announced. `woke_at_ms` is the end of the last suspension, or 0."""
        newest_ms = max(self.restorable_at_ms or self.since_ms, woke_at_ms)
        return newest_ms + age_limit_ms(self.tail_interval_ms) + _MAX_ANNOUNCEMENT_DELAY_MS

    def age_ms(self, now_ms: int) -> int:
        """Return the age of the newest point, or how long points have been on if there is none."""
        return max(0, now_ms - (self.taken_at_ms or self.since_ms))

    def is_expired(self, now_ms: int) -> bool:
        """Whether the newest point should have been replaced or withdrawn by now."""
        return self.age_ms(now_ms) > lifetime_ms(self.interval_ms)


@lru_cache(maxsize=16)
def _parse(text: str) -> PointState:
    if not text:
        return PointState()
    # If the annotation is malformed, a point may exist that it no longer shows. To be safe, deletions then wait until
    # the writer has replaced the annotation.
    return parse_annotation(PointState(), text, malformed=PointState(protects=True))


def points_of(state: ClusterState | None) -> PointState:
    """Return the state of a cluster's restore points."""
    return _parse(state.restore_point if state is not None else "")
