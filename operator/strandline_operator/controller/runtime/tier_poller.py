"""Polls the brokers over HTTP for the sizes of topics and for their load, which statuses show and plans use.

Each round requests one report from every live broker, and runs about once a minute. A topic's *sizes* are its bytes in
the two tiers, which are the brokers' volumes and the bucket. A broker's *load* is the share of its capacity that it uses.
Both change constantly, so brokers do not write them to the store.

A round skips a broker that does not respond in time. Its topics keep their previous sizes, because a partial sum would
look like data loss. The loads of such a round are not used at all.
"""

import asyncio
import logging
import random
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from uuid import UUID

from strandline_cluster.model import BrokerLease, PartitionState, RebalanceMode
from strandline_cluster.partitions.transitions import is_reassigning
from strandline_cluster.settings.cluster_settings import LOAD_WINDOW, setting_or_default
from strandline_operator.controller.brokers.balancing import is_degraded
from strandline_operator.controller.brokers.elections import expected_brokers
from strandline_operator.controller.brokers.load_history import LoadHistory, LoadReport, parse_load_report
from strandline_operator.controller.status.topic_sizes import (
    MAX_PROBLEMS,
    SizeReport,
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
    from strandline_operator.controller.runtime.broker_http import Fetch
    from strandline_operator.controller.runtime.loop import Controller

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 60.0
_FIRST_ROUND_DELAY_S: Final = 5.0
# Loads are averaged over a period, the *window*. A short window shortens the interval, so that it has this many rounds.
_MIN_ROUNDS_PER_WINDOW: Final = 5
_PATH: Final = "/v1/tiers"
# The free space of a broker that reports none, so that no plan is rejected because of it.
_UNLIMITED_BYTES: Final = 1 << 62


@dataclass(frozen=True, slots=True)
class _BrokerReport:
    """One broker's response in a round."""

    sizes: SizeReports
    """The sizes of the partitions that the broker leads, by topic id."""
    free_bytes: int
    """How many bytes of new replicas the broker admits. This includes the uploaded segments that it may delete."""
    load: LoadReport | None
    """None if the broker does not report its load."""

    @classmethod
    def from_json(cls, document: Any) -> _BrokerReport:
        """Parse a response. Raises ValueError if it is malformed."""
        sizes = parse_size_reports(document)
        return cls(
            sizes=sizes,
            free_bytes=int(document.get("copyRoomBytes", _UNLIMITED_BYTES)),
            load=parse_load_report(document),
        )


class _Process(NamedTuple):
    """One run of a broker. A restart changes the incarnation."""

    broker_id: int
    incarnation: str


class _Layout(NamedTuple):
    """Identifies one distribution of work over the brokers. Every restart and every executed Rebalance changes it.

    A load that was measured before such a change says little about the brokers afterwards. Only loads that were measured
    in the same layout are therefore averaged.
    """

    processes: frozenset[_Process]
    rebalance_uids: frozenset[str]


class TierPoller:
    """Polls the brokers of one Cluster, and passes the results to its controller."""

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
        # By broker id, as last reported.
        self._free_bytes: dict[int, int] = {}
        # Brokers whose failure to respond has been logged.
        self._unresponsive: set[int] = set()
        self._history = LoadHistory()
        # The brokers that were live in the last round.
        self._processes: frozenset[_Process] = frozenset()
        # A broker has restarted or was unavailable, and some replicas have not caught up since.
        self._is_recovering = False

    async def run(self) -> None:
        """Poll until cancelled. Never raises because of a broker."""
        await asyncio.sleep(min(_FIRST_ROUND_DELAY_S, self._interval_s))
        while True:
            await self.poll()
            interval_s = min(self._interval_s, self._window_s() / _MIN_ROUNDS_PER_WINDOW)
            await asyncio.sleep(interval_s * self._rng.uniform(0.9, 1.1))

    async def poll(self) -> None:
        """Run one round."""
        leases = self._live_leases()
        reports = await self._request_reports(leases)
        self._publish_sizes(reports)
        self._track_recovery(leases)
        self._publish_loads(reports, polled_count=len(leases))

    def _live_leases(self) -> list[BrokerLease]:
        view = self._controller.view
        if view.cluster is None:
            return []
        return [lease for lease in view.leases.values() if self._controller.holds(lease.broker_id)]

    async def _request_reports(self, leases: Sequence[BrokerLease]) -> dict[int, _BrokerReport]:
        """Return the reports of the brokers that respond, by broker id."""
        reports = await asyncio.gather(*map(self._request_report, leases))
        return {
            lease.broker_id: report
            for lease, report in zip(leases, reports, strict=True)
            if report is not None
        }

    async def _request_report(self, lease: BrokerLease) -> _BrokerReport | None:
        """Return a broker's report, or None if the request fails. Only the first failure in a row is logged."""
        try:
            report = _BrokerReport.from_json(await self._fetch(lease, _PATH))
        except (OSError, ValueError) as error:
            if lease.broker_id not in self._unresponsive:
                self._unresponsive.add(lease.broker_id)
                logger.info("broker %d did not report the sizes of its topics: %r", lease.broker_id, error)
            return None
        self._unresponsive.discard(lease.broker_id)
        return report

    def _publish_sizes(self, reports: Mapping[int, _BrokerReport]) -> None:
        topics = self._served_topics() if self._controller.view.cluster else []
        sizes_by_broker = {broker_id: report.sizes for broker_id, report in reports.items()}
        self._sizes = combine_sizes(self._sizes, sizes_by_broker, topics)
        self._problems = combine_problems(self._problems, sizes_by_broker, topics)
        self._free_bytes |= {broker_id: report.free_bytes for broker_id, report in reports.items()}
        self._controller.reports.set_sizes(self._sizes, self._problems, dict(self._free_bytes))

    def _track_recovery(self, leases: Iterable[BrokerLease]) -> None:
        """Update `_is_recovering`, which suspends the measurement of loads while replicas catch up after a failure.

        A missing or restarted broker starts a recovery, and the recovery ends when all replicas are in sync. Replicas
        that lag without such a failure start none, because the cause may be the very overload that the measurement should
        find.
        """
        view = self._controller.view
        processes = frozenset(_Process(lease.broker_id, lease.incarnation) for lease in leases)
        expected_ids = expected_brokers(view.cluster.replicas if view.cluster else 0, view.leases, view.state)
        if is_degraded(expected_ids, self._controller.live()):
            self._is_recovering = True
        elif self._is_recovering or processes != self._processes:
            states = _partition_states(self._served_topics())
            self._is_recovering = any(len(state.isr) < len(state.replicas) for state in states)
        self._processes = processes

    def _publish_loads(self, reports: Mapping[int, _BrokerReport], *, polled_count: int) -> None:
        loads = {broker_id: report.load for broker_id, report in reports.items() if report.load is not None}
        self._history.add(
            reports=self._without_drained(loads) if len(loads) == polled_count else None,
            layout=self._stable_layout(),
            now=asyncio.get_running_loop().time(),
            window_s=self._window_s(),
        )
        self._controller.reports.set_measurements(self._history.measurements)

    def _without_drained(self, loads: Mapping[int, LoadReport]) -> dict[int, LoadReport]:
        """Omit the brokers that must stay empty, because they would make all others look overloaded."""
        cluster = self._controller.view.cluster
        drained = cluster.drained if cluster is not None else frozenset()
        return {
            broker_id: load for broker_id, load in loads.items() if load.replicas or broker_id not in drained
        }

    def _stable_layout(self) -> _Layout | None:
        """Return the layout, or None while replicas are being copied, which distorts the loads."""
        if self._is_recovering or any(map(is_reassigning, _partition_states(self._controller.topics()))):
            return None
        started_rebalances = [
            rebalance
            for rebalance in self._controller.view.rebalances()
            if rebalance.plan and rebalance.mode is not RebalanceMode.DRY_RUN
        ]
        if not all(rebalance.ended for rebalance in started_rebalances):
            return None
        return _Layout(self._processes, frozenset(rebalance.uid for rebalance in started_rebalances))

    def _served_topics(self) -> list[TopicSets]:
        return [topic for topic in self._controller.topics() if not topic.deleting]

    def _window_s(self) -> int:
        """Return the period over which loads are averaged."""
        cluster = self._controller.view.cluster
        return setting_or_default(cluster.config if cluster is not None else {}, LOAD_WINDOW)


def combine_sizes(
    previous: TopicSizes, sizes_by_broker: Mapping[int, SizeReports], topics: Iterable[TopicSets]
) -> TopicSizes:
    """Return the sizes after a round. A topic keeps its previous sizes if the reports cover only a part of it."""
    sizes: dict[UUID, TopicBytes] = {}
    for topic in topics:
        reports = _reports_on(topic, sizes_by_broker)
        if reports and sum(report.partitions for report in reports) == topic.partition_count:
            sizes[topic.topic_id] = total(report.bytes for report in reports)
        elif topic.topic_id in previous:
            sizes[topic.topic_id] = previous[topic.topic_id]
    return sizes


def combine_problems(
    previous: TopicProblems, sizes_by_broker: Mapping[int, SizeReports], topics: Iterable[TopicSets]
) -> TopicProblems:
    """Return the problems after a round. A topic keeps its previous problems until all its leaders respond."""
    problems_by_topic: dict[UUID, tuple[TierProblem, ...]] = {}
    for topic in topics:
        problems: set[TierProblem] = set()
        for report in _reports_on(topic, sizes_by_broker):
            problems.update(report.problems)
        if not _all_leaders_responded(topic, sizes_by_broker):
            problems.update(previous.get(topic.topic_id, ()))
        if problems:
            problems_by_topic[topic.topic_id] = tuple(sorted(problems)[:MAX_PROBLEMS])
    return problems_by_topic


def _reports_on(topic: TopicSets, sizes_by_broker: Mapping[int, SizeReports]) -> list[SizeReport]:
    return [sizes[topic.topic_id] for sizes in sizes_by_broker.values() if topic.topic_id in sizes]


def _all_leaders_responded(topic: TopicSets, sizes_by_broker: Mapping[int, SizeReports]) -> bool:
    """Return whether every partition has a leader, and that leader has responded."""
    return all(state.leader in sizes_by_broker for state in _partition_states([topic]))


def _partition_states(topics: Iterable[TopicSets]) -> Iterator[PartitionState]:
    """Yield the states of the topics' partitions. A state that several partitions share may appear only once."""
    for topic in topics:
        for partition_set in topic.slices:
            for state, _ in partition_set.groups:
                yield state
