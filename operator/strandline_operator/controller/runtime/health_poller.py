"""Polls the brokers over HTTP for their problems, repairs and scrubs (docs/design/control-loop.md#status-from-outcomes).

A broker knows things that are not in the cluster store: its current problems, the replicas that it repairs, and when it
last *scrubbed* each topic, that is, verified the stored data. The poller passes these reports to the controller, which
shows them in the statuses of the Cluster and its Topics. A report also says whether reassignments may drop replicas.

Each round requests one report from every live broker. A broker that does not respond keeps its last report. After
`SILENT_AFTER_S` without a response the broker is *silent*, and the statuses say that its problems are unknown.

A new operator keeps the stored problems until it has heard from every broker.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from strandline_cluster.model import BrokerLease, PartitionSet
from strandline_operator.controller.runtime.broker_http import Fetch
from strandline_operator.controller.status.health import Health, Report, parse_report

if TYPE_CHECKING:
    from strandline_cluster.views.cache import Change
    from strandline_operator.controller.runtime.loop import Controller

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 10.0
"""The usual time between two rounds."""
MIN_INTERVAL_S: Final = 0.5
"""The shortest time between two rounds. A Lease that announces a failing bucket operation starts a round early."""
REMOVAL_INTERVAL_S: Final = 1.0
REMOVAL_ROUNDS: Final = 5
"""A reassignment that only removes replicas waits for a report, so this many rounds follow its start at that interval."""
SILENT_AFTER_S: Final = 30.0
"""How long requests may fail before a broker counts as silent. A broker that starts needs time to open its HTTP port."""
VERIFIED_EVERY: Final = 6
"""Only every sixth round requests the times of the last scrubs, because they add a row for each topic to the response."""


@dataclass(slots=True)
class _Polled:
    """What is known about one incarnation of a broker, which is one run of its process. A restart discards this state."""

    incarnation: str
    report: Report | None = None
    """The last report, or None if the broker has never responded."""
    failing_since: float | None = None
    """The monotonic time of the first failed request since the last response."""

    def is_silent(self, now: float) -> bool:
        return self.failing_since is not None and now - self.failing_since >= SILENT_AFTER_S


class HealthPoller:
    """Polls one Cluster."""

    def __init__(self, controller: Controller, fetch: Fetch, monotonic: Callable[[], float]) -> None:
        self._controller = controller
        self._fetch = fetch
        self._monotonic = monotonic
        self._brokers: dict[int, _Polled] = {}
        self._rounds = 0
        self._is_round_requested = asyncio.Event()
        # How many more rounds follow at `REMOVAL_INTERVAL_S`.
        self._early_rounds = 0
        # Whether there has been a round after which every broker had responded or was silent.
        self._has_complete_round = False

    async def run(self) -> None:
        """Poll until cancelled. Never raises because of a broker."""
        reports = self._controller.reports
        reports.set_health(replace(reports.health, is_polled=True))
        stop_listening = self._controller.view.on_change(self._on_change)
        try:
            while True:
                await self._wait_for_round()
                await self.poll()
        finally:
            stop_listening()

    def _on_change(self, change: Change) -> None:
        old, new = change.old, change.new
        if isinstance(old, BrokerLease) and isinstance(new, BrokerLease):
            if old.storage.failing != new.storage.failing:
                self._is_round_requested.set()
        elif isinstance(new, PartitionSet) and change.substantial and _only_removes_replicas(new):
            self._early_rounds = REMOVAL_ROUNDS
            self._is_round_requested.set()

    async def _wait_for_round(self) -> None:
        interval_s = REMOVAL_INTERVAL_S if self._early_rounds else INTERVAL_S
        self._early_rounds = max(0, self._early_rounds - 1)
        await asyncio.sleep(MIN_INTERVAL_S)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(interval_s - MIN_INTERVAL_S):
                await self._is_round_requested.wait()
        self._is_round_requested.clear()

    async def poll(self) -> None:
        """Poll every live broker once, and pass the result to the controller."""
        view = self._controller.view
        leases = [view.leases[broker_id] for broker_id in self._controller.live() if broker_id in view.leases]
        self._brokers = {lease.broker_id: self._state_of(lease) for lease in leases}
        path = "/v1/problems?verified" if self._rounds % VERIFIED_EVERY == 0 else "/v1/problems"
        self._rounds += 1
        await asyncio.gather(*(self._poll_broker(lease, path) for lease in leases))

        now = self._monotonic()
        silent = frozenset(broker_id for broker_id, polled in self._brokers.items() if polled.is_silent(now))
        # Until every broker is accounted for, the statuses keep the problems that the previous operator wrote.
        are_all_accounted_for = all(
            polled.report is not None or polled.is_silent(now) for polled in self._brokers.values()
        )
        if view.fresh_since is not None and are_all_accounted_for:
            self._has_complete_round = True
        if self._has_complete_round:
            self._controller.reports.set_health(self._combine_reports(silent))

    def _combine_reports(self, silent: frozenset[int]) -> Health:
        reports = [polled.report for polled in self._brokers.values() if polled.report is not None]
        return replace(Health.of(reports, silent), is_polled=self._controller.reports.health.is_polled)

    def _state_of(self, lease: BrokerLease) -> _Polled:
        """Return what is known about a broker's current process. Nothing is known after a restart."""
        polled = self._brokers.get(lease.broker_id)
        if polled is not None and polled.incarnation == lease.incarnation:
            return polled
        return _Polled(lease.incarnation)

    async def _poll_broker(self, lease: BrokerLease, path: str) -> None:
        polled, began_at = self._brokers[lease.broker_id], self._monotonic()
        try:
            report = parse_report(lease.broker_id, await self._fetch(lease, path))
        except (OSError, ValueError) as error:
            if polled.failing_since is None:
                polled.failing_since = began_at
                logger.info("broker %d did not report its problems: %r", lease.broker_id, error)
            return
        if report.verified is None and polled.report is not None:
            # This round has not requested the times of scrubs, so the previous times stay.
            report = report._replace(verified=polled.report.verified)
        polled.report, polled.failing_since = report, None


def _only_removes_replicas(slice_: PartitionSet) -> bool:
    """Return whether a partition of the slice has a reassignment that adds no replica."""
    return any(state.removing and not state.adding for state, _ in slice_.groups)
