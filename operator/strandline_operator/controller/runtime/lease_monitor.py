"""Tells the controller which brokers are alive, by following the Leases that the brokers renew.

A `LivenessTracker` makes the decisions but does no I/O. The monitor passes it every change of a Lease. A watch can lag,
so a missing renewal alone proves nothing. When a Lease seems to have expired, the tracker therefore asks for a fresh list
of the Leases, which the monitor requests from the store.

A broker is dead when this process has seen no renewal of its Lease for the Lease's duration. If the process was paused or
the store was unavailable, the process could not have seen a renewal. Such time is *discounted*: it does not count towards
any broker's deadline.

While a Lease is overdue, the monitor also probes its broker (`broker_probe`), and passes the results to the tracker.

Every controller has a monitor. A standby operator runs a monitor without a controller, and hands its `Observation` to the
new controller when it takes over. If a broker and the active operator fail together, their Leases therefore expire at the
same time instead of one after the other (docs/design/control-loop.md).
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from strandline_cluster.model import LEASE, BrokerLease
from strandline_cluster.views.cache import Change
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.brokers.liveness import LivenessTracker
from strandline_operator.controller.runtime.broker_probe import Probe

logger = logging.getLogger(__name__)

# A gap of more than twice this interval means that the process was paused (SIGSTOP, CPU starvation). It could not have
# seen renewals, so the gap does not count against any broker.
CLOCK_INTERVAL_S: Final = 0.5
# A longer pause is logged as a warning. Shorter ones are normal: a decision about very many partitions takes a second.
LONG_PAUSE_S: Final = 5.0
# The time limit of a probe, and the pause before the next probe of that broker, as fractions of the lease duration.
_PROBE_TIMEOUT_FRACTION: Final = 0.3
_PROBE_PAUSE_FRACTION: Final = 0.075


@dataclass(frozen=True, slots=True)
class Observation:
    """The state of a monitor that watched the Leases from `started_at` to `ended_at`, in monotonic seconds."""

    liveness: LivenessTracker
    started_at: float
    ended_at: float


class LeaseMonitor:
    """Keeps `liveness` current while `run` and the view's `run` are running.

    `on_change` is called when the tracker's verdicts change. `previous` must come from the same monotonic clock. Without
    `probe`, only the Leases decide.
    """

    def __init__(
        self,
        view: ClusterView,
        monotonic: Callable[[], float],
        on_change: Callable[[], None] = lambda: None,
        previous: Observation | None = None,
        probe: Probe | None = None,
    ) -> None:
        self.liveness = previous.liveness if previous is not None else LivenessTracker()
        # The previous monitor may have been stopped during a list.
        self.liveness.list_failed()
        # When this process first listed the Leases.
        self.started_at = previous.started_at if previous is not None else None
        # When the previous monitor stopped watching. None once that gap has been discounted.
        self._resume_from = previous.ended_at if previous is not None else None
        self._view = view
        self._monotonic = monotonic
        self._on_change = on_change
        self._probe = probe
        # The brokers with a probe in flight, or in the pause after one.
        self._probed: set[int] = set()
        # The verdicts at the last call of `on_change`.
        self._reported = self.liveness.verdicts(monotonic())
        # Makes `_list_when_due` compute the time of the next list again. A changed Lease and `wake` set the event, and
        # `_list_when_due` clears it before each computation.
        self._wake = asyncio.Event()
        # The view's `fresh_since` at the last check. It changes when the store was unavailable.
        self._fresh_since: float | None = None
        # The loop time of the last `check_clock`.
        self._clock_checked_at: float | None = None

    async def run(self) -> None:
        """Run until cancelled. Start it before the view, or it misses changes."""
        stop_listening = self._view.on_change(self._observe_change)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._list_when_due(), name="lease-monitor-lists")
                group.create_task(self._watch_clock(), name="lease-monitor-clock")
                if self._probe is not None:
                    group.create_task(self._probe_overdue(self._probe, group), name="lease-monitor-probes")
        finally:
            stop_listening()

    def observation(self) -> Observation | None:
        """Return the state for another monitor to resume from, or None while the store is unavailable."""
        if self._view.fresh_since is None or self._view.fresh_since != self._fresh_since:
            return None
        assert self.started_at is not None
        self.check_clock()
        return Observation(self.liveness, self.started_at, self.liveness.observed_until(self._monotonic()))

    async def wait_fresh(self) -> None:
        """Wait until the view is fresh, and discount the time in which renewals could not be seen."""
        await self._view.wait_fresh()
        if self._view.fresh_since == self._fresh_since:
            return  # The view has been fresh without interruption since the last call.
        self._fresh_since = self._view.fresh_since
        now = self._monotonic()
        self.liveness.observe(self._view.leases.values(), now)
        # After a start or an outage of the store, every broker gets a whole Lease duration. After a takeover, the
        # standby's deadlines continue, and only the gap between the two monitors is discounted.
        if self._resume_from is None:
            self.liveness.reset_deadlines(now)
        else:
            self.liveness.discount_gap(now - self._resume_from, now)
            self._resume_from = None
        if self.started_at is None:
            self.started_at = now

    def check_clock(self) -> None:
        """Discount the time since the last call if the process was paused."""
        now = asyncio.get_running_loop().time()
        gap_s = 0.0 if self._clock_checked_at is None else now - self._clock_checked_at
        self._clock_checked_at = now
        if gap_s > 2 * CLOCK_INTERVAL_S:
            level = logging.WARNING if gap_s > LONG_PAUSE_S else logging.INFO
            logger.log(level, "the controller was paused for %.1f s", gap_s)
            self.liveness.discount_gap(gap_s, self._monotonic())

    def wake(self) -> None:
        """Check again whether a list is due."""
        self._wake.set()

    def withdraw_verdicts(self) -> None:
        """Give the disconnected brokers a new duration, because an election could not be written."""
        self.liveness.withdraw_verdicts(self._monotonic())
        self._wake.set()
        self._report_changes()

    def _report_changes(self) -> None:
        verdicts = self.liveness.verdicts(self._monotonic())
        if verdicts != self._reported:
            self._reported = verdicts
            self._on_change()

    async def _probe_overdue(self, probe: Probe, group: asyncio.TaskGroup) -> None:
        while True:
            await self.wait_fresh()  # Without the store, every Lease would look overdue.
            self.check_clock()
            for lease in self.liveness.overdue(self._monotonic()):
                if lease.broker_id not in self._probed:
                    self._probed.add(lease.broker_id)
                    group.create_task(self._probe_broker(probe, lease))
            self._report_changes()  # Time alone ends an impairment of the store.
            await asyncio.sleep(CLOCK_INTERVAL_S)

    async def _probe_broker(self, probe: Probe, lease: BrokerLease) -> None:
        duration_s = lease.lease_duration_ms / 1000
        started_at = self._monotonic()
        try:
            responds = False
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_PROBE_TIMEOUT_FRACTION * duration_s):
                    responds = await probe(lease)
            if responds:
                self.liveness.probe_succeeded(lease, self._monotonic())
            else:
                self.liveness.probe_failed(lease, started_at, self._monotonic())
            self._wake.set()
            self._report_changes()
            await asyncio.sleep(_PROBE_PAUSE_FRACTION * duration_s)
        finally:
            self._probed.discard(lease.broker_id)

    async def _watch_clock(self) -> None:
        while True:
            self.check_clock()
            await asyncio.sleep(CLOCK_INTERVAL_S)

    async def _list_when_due(self) -> None:
        while True:
            await self.wait_fresh()
            self.check_clock()
            self._wake.clear()
            due_s = self.liveness.list_due_s(self._monotonic())
            if due_s == 0.0:
                await self._list()
                continue
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(due_s):
                    await self._wake.wait()

    async def _list(self) -> None:
        self.liveness.list_started(self._monotonic())
        has_listed = await self._view.refresh(LEASE)
        if not has_listed:
            self.liveness.list_failed()
            return
        now = self._monotonic()
        self.liveness.observe(self._view.leases.values(), now)
        self.liveness.list_succeeded(now)
        self._report_changes()

    def _observe_change(self, change: Change) -> None:
        if change.kind != LEASE:
            return
        self.liveness.observe(self._view.leases.values(), self._monotonic())
        self._wake.set()
        # A late renewal revives a broker whose Lease had expired.
        self._report_changes()
