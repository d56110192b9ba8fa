"""The recorded state of a suspension, and the delay of retention that follows from it. This module does no I/O.

A user *suspends* a Cluster with `spec.suspended`. The controller then flushes the cluster, which uploads its records to
the bucket, and stops all brokers. The volumes stay. When the user unsets the field, the cluster *wakes*:

    awake ──▶ Flushing ──▶ Stopping ──▶ Suspended ──▶ Waking ──▶ awake

The controller stores its progress as a `Suspension` in an annotation of the ClusterState, so that a restarted operator can
continue. `controller.brokers.suspension` has the transitions (docs/design/control-loop.md#suspension).

Brokers use only the recorded times. Suppose that a topic keeps records for one day, and the cluster is suspended over a
weekend. All records would expire at the wake, before any consumer could read them. For a while after the wake, brokers
therefore subtract the length of the suspension from the age of each record (`Suspension.retention_delay_ms`).
Committed offsets take little room, so suspensions never count towards their age (`Suspension.total_stopped_ms`).
"""

from enum import StrEnum
from functools import lru_cache
from typing import Final, NamedTuple

from strandline_cluster.bucket.flush import is_being_purged, parse_annotation
from strandline_cluster.model import MALFORMED, Cluster, ClusterState

RETENTION_PAUSE_MS: Final = 24 * 3_600_000
"""After a restore or a wake, retention returns to normal after this time at the latest."""
MAX_EARLIER_STOPS: Final = 50
"""Enough for the default retention of offsets, seven days, in a cluster that runs for four hours at a time."""


class SuspensionPhase(StrEnum):
    """The phase of a suspension. `controller.brokers.suspension` has the transitions."""

    AWAKE = ""
    FLUSHING = "Flushing"
    STOPPING = "Stopping"
    SUSPENDED = "Suspended"
    WAKING = "Waking"


class Suspension(NamedTuple):
    """The content of the annotation. The defaults describe a cluster that has never been suspended.

    Times are Unix milliseconds. The last four fields outlast the suspension, because they still delay retention.
    """

    phase: str = ""
    """A value of `SuspensionPhase`."""
    since_ms: int = 0
    """When the current phase began."""
    brokers: int = 0
    """How many brokers to start at the wake: the highest id of a broker that may hold data, plus one.

    It is set when the brokers are stopped, and returns to 0 when the cluster is awake again.
    """
    killed: tuple[str, ...] = ()
    """The incarnations (single runs of a broker process) that stopped without releasing their Leases.

    Their Leases still look held, so without this list a restarted operator would consider these brokers alive.
    """
    earlier_flush: str = ""
    """The id of the last flush before this suspension began.

    That flush may lack recent records, so the suspension waits for a complete flush with any other id.
    """
    blocked_at_ms: int = 0
    """When the flush was found to be blocked, or 0 if it is not blocked. Progress of the flush restarts this time."""
    pending: int = 0
    """The number of partitions that were not flushed at `blocked_at_ms`. A lower number later shows progress."""
    unflushed: str = ""
    """Why the brokers were stopped without a complete flush, or empty if there is no such reason."""
    stopped_at_ms: int = 0
    """When the controller last began to stop the brokers, or 0 if it never has."""
    woke_at_ms: int = 0
    """When a broker first ran after that stop, or 0 until then."""
    carried_ms: int = 0
    """The part of the previous suspension's retention delay that was left when the brokers were stopped again.

    Without it, a short suspension right after a long one would replace the long delay with a short one.
    """
    earlier_stops: tuple[tuple[int, int], ...] = ()
    """The `stopped_at_ms` and `woke_at_ms` of the suspensions before the last one, oldest first."""

    @property
    def is_stopped(self) -> bool:
        """Whether no broker may run."""
        return self.phase in (SuspensionPhase.STOPPING, SuspensionPhase.SUSPENDED)

    def stopped_ms(self, now_ms: int, *, after_ms: int = 0) -> int:
        """Return how long no broker ran in the last suspension. Time before `after_ms` does not count."""
        if not self.stopped_at_ms:
            return 0
        start_ms = max(self.stopped_at_ms, after_ms)
        end_ms = self.woke_at_ms or now_ms
        return max(0, end_ms - start_ms)

    def stops(self, now_ms: int) -> tuple[tuple[int, int], ...]:
        """Return the start and end of each recorded period in which no broker ran, oldest first."""
        if not self.stopped_at_ms:
            return ()
        return (*self.earlier_stops, (self.stopped_at_ms, self.woke_at_ms or now_ms))

    def total_stopped_ms(self, now_ms: int, *, after_ms: int) -> int:
        """Like `stopped_ms`, for all recorded suspensions together."""
        return sum(max(0, end_ms - max(start_ms, after_ms)) for start_ms, end_ms in self.stops(now_ms))

    def retention_delay_ms(self, now_ms: int, retention_ms: int = RETENTION_PAUSE_MS) -> int:
        """Return the time to subtract from a record's age before comparing that age with `retention_ms`.

        The delay is the length of the last suspension, or `carried_ms` if that is longer. It ends once the cluster has been
        awake for `retention_ms`, or for `RETENTION_PAUSE_MS` if that is shorter.

        Retention keeps running meanwhile. If it paused for a day after each wake, as it does after a restore, it would
        never run in a cluster that is suspended every night.
        """
        if self.woke_at_ms and now_ms >= self.woke_at_ms + min(retention_ms, RETENTION_PAUSE_MS):
            return 0
        return max(self.stopped_ms(now_ms), self.carried_ms)


@lru_cache(maxsize=16)
def _parse(text: str) -> Suspension:
    suspension = parse_annotation(Suspension(), text)
    try:
        stops = tuple((int(start_ms), int(end_ms)) for start_ms, end_ms in suspension.earlier_stops)
    except MALFORMED:
        stops = ()
    return suspension._replace(earlier_stops=stops)


def suspension_of(state: ClusterState | None) -> Suspension:
    """Return the suspension that a ClusterState records. Without a state or an annotation, the cluster is awake."""
    return _parse(state.suspension if state is not None else "")


def must_wake_for_deletion(cluster: Cluster) -> bool:
    """Return whether brokers must run despite `spec.suspended`, because only they can mark a deletion in the bucket."""
    return is_being_purged(cluster) and bool(cluster.spec.get("tiering"))
