"""The age of the backup, and the verdict whether tails are late (docs/design/backup.md#the-next-point). No I/O.

The *age* is how many seconds of records a restore would lose in the partitions that have a leader. The metric, the alert,
the status message and the condition `TieringProtected` all follow from it, whatever has stopped the tails. An offline
partition does not count, because it has a condition of its own and gets no new records.

The verdict follows these rules:

- The writer decides whether tails are late, and announces a change at once. Others cannot, because the announced time is
  up to a minute old. Renewing it with each tail would wake every broker and the controller.
- The age must exceed its limit for 20 s, so that a failover or one slow tail changes no condition.
- The verdict ends only when the age has been within the limit for twice that limit, because each point resets the age
  even while all tails fail.
- If an announcement is two minutes overdue, the controller reports Unknown, because tails continue while only the API
  server is unavailable.
- If the writer's partition has no leader, every broker reports the announced age as its metric. The alert would otherwise
  have no series.
"""

from typing import TYPE_CHECKING

from strandline_cluster.bucket.restore_points import LATE_AFTER_S, age_limit_ms

if TYPE_CHECKING:
    from strandline_broker.backup.tails.live_chain import LiveChain
    from strandline_cluster.views.view import ClusterView


def lag_age_s(chain: LiveChain | None, view: ClusterView, now_ms: int) -> float:
    """Return the age of the oldest end among the lagging partitions that have a leader, or 0 if there is none."""
    if chain is None:
        return 0.0
    oldest_ms = now_ms
    for (topic_id, index), lag in chain.start.lagging.items():
        topic = chain.start.topics.get(topic_id)
        if topic is not None and has_leader(view, topic.name, index):
            # A partition without a known end has been missing at least since the point.
            oldest_ms = min(oldest_ms, lag.since_ms or chain.point.taken_at_ms)
    return (now_ms - oldest_ms) / 1000


def has_leader(view: ClusterView, topic: str, index: int) -> bool:
    """Return whether a partition exists and is not offline."""
    state = view.partition(topic, index)
    return state is not None and state.leader >= 0


class Lateness:
    """Turns the age into a verdict that does not flap.

    Tails become late when the age has been above its limit for `LATE_AFTER_S`, which a failover or one slow tail does not
    cause. They are on time again when the age has been within the limit for twice that limit. A restore point resets the
    age, and that alone must not end the verdict while all tails fail. A new writer inherits the verdict, but not the time
    since which the age has been within the limit, so it waits for that whole period itself.
    """

    def __init__(self, *, is_late: bool) -> None:
        self.is_late = is_late
        # Since when the age has contradicted `is_late` without interruption, in monotonic seconds.
        self._contradicted_since: float | None = None

    def observe(self, age_s: float, tail_interval_ms: int, now: float) -> None:
        """Update `is_late`."""
        limit_s = age_limit_ms(tail_interval_ms) / 1000
        if (age_s > limit_s) == self.is_late:
            self._contradicted_since = None
        elif self._contradicted_since is None:
            self._contradicted_since = now
        elif now - self._contradicted_since >= (2 * limit_s if self.is_late else LATE_AFTER_S):
            self.is_late, self._contradicted_since = not self.is_late, None
