"""Polls the brokers over HTTP for the sizes of topics and for their load, which statuses show and plans use.

Both change constantly, so brokers do not write them to the store. The poller runs about once a minute and needs no
Kubernetes permission. It skips a broker that does not respond in time.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Hashable, Iterable, Mapping
from typing import TYPE_CHECKING, Final
from uuid import UUID

from strandline_cluster.cluster_settings import LOAD_WINDOW, setting_or_default
from strandline_cluster.model import NO_LEADER, BrokerLease, RebalanceMode
from strandline_cluster.transitions import is_reassigning
from strandline_operator.controller.balancing import is_degraded
from strandline_operator.controller.elections import expected_brokers
from strandline_operator.controller.load_history import LoadHistory, LoadReport, parse_load_report
from strandline_operator.controller.topic_sizes import (
    MAX_PROBLEMS,
    SizeReports,
    TierProblem,
    TopicBytes,
    TopicProblems,
    TopicSizes,
    parse_size_reports,
    total,
)
from strandline_operator.controller.world import TopicSets

if TYPE_CHECKING:
    from strandline_operator.controller.health_poller import Fetch
    from strandline_operator.controller.loop import Controller

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 60.0
FIRST_S: Final = 5.0
"""The delay before the first round."""
_MIN_ROUNDS_PER_WINDOW: Final = 5
_PATH: Final = "/v1/tiers"
# The free space of a broker that reports none, so that no plan is rejected because of it.
_UNLIMITED_BYTES: Final = 1 << 62


class TierPoller:
    """Polls one Cluster."""

    def __init__(
        self,
        controller: Controller,
        fetch: Fetch,
        *,
        interval_s: float = INTERVAL_S,
        rng: random.Random,
    ) -> None:
        self._controller = controller
        self._fetch = fetch
        self._interval_s = interval_s
        self._rng = rng
        self._sizes: TopicSizes = {}
        self._problems: TopicProblems = {}
        # The bytes that each broker's volume accepts before producers are throttled, as last reported.
        self._room: dict[int, int] = {}
        # Brokers whose failure to respond has been logged.
        self._unresponsive: set[int] = set()
        self._history = LoadHistory()
        # The brokers' ids and incarnations in the last round.
        self._processes: frozenset[tuple[int, str]] = frozenset()
        # A broker has restarted or was unavailable, and some replicas have not caught up since.
        self._is_recovering = False

    async def run(self) -> None:
        """Poll until cancelled. Never raises because of a broker."""
        await asyncio.sleep(min(FIRST_S, self._interval_s))
        while True:
            await self.poll()
            interval_s = min(self._interval_s, self._window_s() / _MIN_ROUNDS_PER_WINDOW)
            await asyncio.sleep(interval_s * self._rng.uniform(0.9, 1.1))

    async def poll(self) -> None:
        """Poll every live broker once, and pass the result to the controller."""
        view = self._controller.view
        leases = [
            lease
            for lease in view.leases.values()
            if view.cluster and self._controller.holds(lease.broker_id)
        ]
        loads: dict[int, LoadReport] = {}
        polled = await asyncio.gather(*(self._poll_broker(lease, loads) for lease in leases))
        responses = {
            lease.broker_id: one for lease, one in zip(leases, polled, strict=True) if one is not None
        }
        topics = [sets for sets in self._controller.topics() if view.cluster and not sets.deleting]
        self._sizes = combine(self._sizes, responses, topics)
        self._problems = combine_problems(self._problems, responses, topics)
        self._controller.report_sizes(self._sizes, self._problems, dict(self._room))
        self._follow_recovery(leases)
        complete = self._without_drained(loads) if len(loads) == len(leases) else None
        self._history.add(complete, self._layout(), asyncio.get_running_loop().time(), self._window_s())
        self._controller.report_measurements(self._history.measurements)

    def _window_s(self) -> int:
        cluster = self._controller.view.cluster
        return setting_or_default(cluster.config if cluster is not None else {}, LOAD_WINDOW)

    def _without_drained(self, loads: Mapping[int, LoadReport]) -> dict[int, LoadReport]:
        """Omit the brokers that must stay empty, because they would make all others look overloaded."""
        cluster = self._controller.view.cluster
        drained = cluster.drained if cluster is not None else frozenset()
        return {b: report for b, report in loads.items() if report.replicas or b not in drained}

    def _follow_recovery(self, leases: Iterable[BrokerLease]) -> None:
        """Update `_is_recovering`. Lag without a failure does not set it, because overload can cause lag."""
        view = self._controller.view
        former, self._processes = (
            self._processes,
            frozenset((one.broker_id, one.incarnation) for one in leases),
        )
        expected = expected_brokers(view.cluster.replicas if view.cluster else 0, view.leases, view.state)
        if is_degraded(expected, self._controller.live()):
            self._is_recovering = True
        elif self._is_recovering or self._processes != former:
            slices = (
                slice_ for sets in self._controller.topics() if not sets.deleting for slice_ in sets.slices
            )
            self._is_recovering = any(
                len(state.isr) < len(state.replicas) for slice_ in slices for state, _ in slice_.groups
            )

    def _layout(self) -> Hashable:
        """Return a value that changes with every restart and Rebalance, or None while the loads are not the usual ones."""
        if self._is_recovering:
            return None
        view = self._controller.view
        executed = [
            rebalance for rebalance in view.rebalances() if rebalance.mode is not RebalanceMode.DRY_RUN
        ]
        slices = (slice_ for sets in self._controller.topics() for slice_ in sets.slices)
        if any(rebalance.plan and not rebalance.ended for rebalance in executed) or any(
            is_reassigning(state) for slice_ in slices for state, _ in slice_.groups
        ):
            return None
        return self._processes, frozenset(rebalance.uid for rebalance in executed if rebalance.plan)

    async def _poll_broker(self, lease: BrokerLease, loads: dict[int, LoadReport]) -> SizeReports | None:
        """Return a broker's sizes, and add its load to `loads` if it reports one."""
        try:
            document = await self._fetch(lease, _PATH)
            reports = parse_size_reports(document)
            self._room[lease.broker_id] = int(document.get("roomBytes", _UNLIMITED_BYTES))
            if (load := parse_load_report(document)) is not None:
                loads[lease.broker_id] = load
        except (OSError, ValueError) as error:
            if lease.broker_id not in self._unresponsive:
                self._unresponsive.add(lease.broker_id)
                logger.info("broker %d did not report the sizes of its topics: %r", lease.broker_id, error)
            return None
        self._unresponsive.discard(lease.broker_id)
        return reports


def combine(
    former: TopicSizes, responses: Mapping[int, SizeReports], topics: Iterable[TopicSets]
) -> TopicSizes:
    """Return the sizes after a round. `responses` are by broker id."""
    found: dict[UUID, TopicBytes] = {}
    for sets in topics:
        states = [state for slice_ in sets.slices for state in slice_.partitions]
        leaders = {state.leader for state in states}
        reports = [response[sets.topic_id] for response in responses.values() if sets.topic_id in response]
        all_responded = NO_LEADER not in leaders and leaders <= responses.keys()
        if reports and sum(report.partitions for report in reports) == len(states):
            found[sets.topic_id] = total(report.bytes for report in reports)
        elif all_responded and not reports:
            found[sets.topic_id] = TopicBytes()
        elif sets.topic_id in former:
            found[sets.topic_id] = former[sets.topic_id]
    return found


def combine_problems(
    former: TopicProblems, responses: Mapping[int, SizeReports], topics: Iterable[TopicSets]
) -> TopicProblems:
    """Return the problems after a round. A topic keeps its former problems if one of its leaders did not respond."""
    found: dict[UUID, tuple[TierProblem, ...]] = {}
    for sets in topics:
        reports = [response[sets.topic_id] for response in responses.values() if sets.topic_id in response]
        problems = {problem for report in reports for problem in report.problems}
        leaders = {state.leader for slice_ in sets.slices for state in slice_.partitions}
        if not leaders <= responses.keys():
            problems |= set(former.get(sets.topic_id, ()))
        if problems:
            found[sets.topic_id] = tuple(sorted(problems)[:MAX_PROBLEMS])
    return found
