"""The state of `spec.suspended`, which is an annotation on ClusterState (design 4.3). Pure.

The controller changes it by compare-and-swap. Brokers read only its times, so that a suspension does not age their data.
"""

from __future__ import annotations

from enum import StrEnum
from functools import lru_cache
from typing import Final, NamedTuple

from strandline_cluster.flush import parse_annotation
from strandline_cluster.model import ClusterState

RETENTION_PAUSE_MS: Final = 24 * 3_600_000
"""The longest time for which a restore or a suspension delays retention."""


class SuspensionPhase(StrEnum):
    """The phase of a suspension. `controller.brokers.suspension` has the transitions."""

    AWAKE = ""
    FLUSHING = "Flushing"
    STOPPING = "Stopping"
    SUSPENDED = "Suspended"
    WAKING = "Waking"


class Suspension(NamedTuple):
    """The annotation. Times are Unix milliseconds, and only decide when to act."""

    phase: str = ""
    since_ms: int = 0
    """When the current phase began."""
    brokers: int = 0
    """The highest id of a broker that may hold data, plus one. All of these brokers start at the wake.

    It is 0 unless the brokers were stopped and have not all returned.
    """
    killed: tuple[str, ...] = ()
    """The incarnations that stopped without releasing their Leases. A new operator would take them for alive."""
    earlier_flush: str = ""
    """The id of the last flush before this suspension. Any later flush serves the suspension."""
    blocked_at_ms: int = 0
    """Since when the suspension's flush is blocked without progress."""
    pending: int = 0
    """The number of partitions that were not flushed at `blocked_at_ms`."""
    unflushed: str = ""
    """Why the brokers were stopped without a complete flush."""
    stopped_at_ms: int = 0
    """When the last stop began."""
    woke_at_ms: int = 0
    """When a broker first ran after that stop, or 0 until then."""
    carried_ms: int = 0
    """The delay of retention that was left from the suspension before the last one."""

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

    def retention_delay_ms(self, now_ms: int, retention_ms: int = RETENTION_PAUSE_MS) -> int:
        """Return the time that does not count towards the age of records, so that consumers can read them after a wake.

        Retention is delayed and not stopped, or it would never run in a cluster that is suspended every night.
        """
        if self.woke_at_ms and now_ms >= self.woke_at_ms + min(retention_ms, RETENTION_PAUSE_MS):
            return 0
        return max(self.stopped_ms(now_ms), self.carried_ms)


@lru_cache(maxsize=16)
def _parse(text: str) -> Suspension:
    return parse_annotation(Suspension(), text)


def suspension_of(state: ClusterState | None) -> Suspension:
    """Return the state of a cluster's suspension."""
    return _parse(state.suspension if state is not None else "")
