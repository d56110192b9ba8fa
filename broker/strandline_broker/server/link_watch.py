"""Reports a broker that this broker cannot connect to for transactions and share groups.

A partition's leader calls the transaction and share coordinators, and a transaction coordinator sends markers to the
leaders. If the network between two running brokers fails, those calls fail permanently. No election helps, because both
brokers keep their Leases, and every partition can keep enough in-sync replicas.

A failed call closes its connection, so it is enough to watch the attempts to connect. `Coordinators` makes
those attempts through `LinkWatch.connect`. A *streak* is a series of failed attempts to reach one broker. It is reported
as a problem once it spans `REPORT_AFTER_S` and has `MIN_FAILED_CHECKS` attempts, and a single success ends it. See
docs/design/control-loop.md#status-from-outcomes.
"""

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from strandline_broker.api.outcomes import MIN_FAILED_CHECKS, PRODUCE_QUIET_S, REPORT_AFTER_S
from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_broker.problems import Kind, Problems

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView

_NEXT_STEP: Final = (
    "Check the network and the network policies between these brokers, and the log of the first one."
)


@dataclass(slots=True)
class _Streak:
    """The failed attempts to connect to one broker since the last success. Times are monotonic seconds."""

    incarnation: str
    """Identifies the process of that broker.

    A restart begins a new streak, so that the brief failures of a rolling update do not add up to a report.
    """
    first_at: float
    last_at: float
    attempts: int = 0


class LinkWatch:
    """Wraps the function that connects to a broker by id. It keeps at most one streak for each broker."""

    def __init__(
        self,
        connect: Callable[[int], Awaitable[PeerConnection]],
        *,
        problems: Problems,
        view: ClusterView,
        clock: Clock,
    ) -> None:
        self._connect = connect
        self._problems = problems
        self._view = view
        self._clock = clock
        self._streaks: dict[int, _Streak] = {}

    async def connect(self, broker_id: int) -> PeerConnection:
        """Connect to a broker, and record the outcome. Raises PeerError."""
        try:
            connection = await self._connect(broker_id)
        except PeerError, asyncio.CancelledError:  # the caller's timeout cancels an attempt that hangs
            self._extend_streak(broker_id)
            raise
        self._end_streak(broker_id)
        return connection

    def expire(self) -> None:
        """End the streaks of brokers that have stopped or restarted, or that are no longer called."""
        now = self._clock.monotonic()
        for broker_id, streak in list(self._streaks.items()):
            has_process_ended = streak.incarnation != self._incarnation(broker_id)
            is_idle = now - streak.last_at >= PRODUCE_QUIET_S
            if has_process_ended or is_idle:
                self._end_streak(broker_id)

    def _incarnation(self, broker_id: int) -> str:
        """Return the id of the process that holds a broker's Lease, or an empty string if the broker is down."""
        if broker_id in self._view.fenced_brokers():
            return ""  # A dead broker never releases its Lease.
        lease = self._view.leases.get(broker_id)
        return lease.incarnation if lease is not None else ""

    def _extend_streak(self, broker_id: int) -> None:
        """Record a failed attempt, and report the broker once the streak is long enough."""
        incarnation = self._incarnation(broker_id)
        now = self._clock.monotonic()
        if not incarnation:
            return  # the controller reports a broker that has stopped
        streak = self._streaks.setdefault(broker_id, _Streak(incarnation, now, now))
        streak.last_at = now
        streak.attempts += 1
        if now - streak.first_at >= REPORT_AFTER_S and streak.attempts >= MIN_FAILED_CHECKS:
            cause = (
                f"transactions or share fetches fail, because broker {broker_id} cannot be reached from there"
            )
            self._problems.report(Kind.REQUESTS_FAILING, cause, key=_key(broker_id), next_step=_NEXT_STEP)

    def _end_streak(self, broker_id: int) -> None:
        if self._streaks.pop(broker_id, None) is not None:
            self._problems.clear(Kind.REQUESTS_FAILING, key=_key(broker_id))


def _key(broker_id: int) -> str:
    return f"link to {broker_id}"
