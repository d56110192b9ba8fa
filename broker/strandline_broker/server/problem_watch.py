"""Keeps the broker's registry of problems (`problems`) up to date.

A *problem* is a condition that an administrator should know about, and that appears in the status of the Kubernetes
resources. A single failed request is normal, for example during a failover, so some problems show only over time.
`ProblemWatch` periodically passes the counts of failures to three watches, which decide whether the failures last:

- `OutcomeWatch` judges the writes and fetches of each partition.
- `ResponseWatch` judges the error responses to other requests.
- `ListenerWatch` judges failed connections and authentication.

`ProblemWatch` itself reports *stranded* partitions, which this broker still leads although its disk has long been
unwritable, and leaders that do not respond to this broker's fetches. It also drops the problems of partitions that have
left the broker.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from strandline_broker.api.outcomes import CHECK_INTERVAL_S, REPORT_AFTER_S, Failures, OutcomeWatch
from strandline_broker.problems import Kind, PartitionId, Problems
from strandline_broker.server.listener_watch import ListenerWatch
from strandline_broker.server.response_watch import ResponseWatch
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.reports.wording import name_brokers

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.api.error_causes import ErrorCounts
    from strandline_broker.api.handlers.fetch import FetchHandler
    from strandline_broker.api.handlers.produce import ProduceHandler
    from strandline_broker.authentication.sasl import Outage
    from strandline_broker.net.server import Server
    from strandline_broker.replica.fetcher import Fetchers
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tasks import Tasks
    from strandline_cluster.model import PartitionState
    from strandline_cluster.views.view import ClusterView

_UNWRITABLE: Final = "unwritable"
_PRUNE_INTERVAL_S: Final = 60.0
"""Pruning the verifications visits every partition, so it runs less often than the check."""


class ProblemWatch:
    """Runs the periodic checks for one broker's problems.

    `errors` returns the running totals of error responses, `outages` returns the current reasons why no client can
    authenticate, and `is_writable` returns whether the disk is writable.
    """

    def __init__(
        self,
        broker_id: int,
        problems: Problems,
        *,
        view: ClusterView,
        replicas: PartitionTable,
        fetchers: Fetchers,
        produce: ProduceHandler,
        fetch: FetchHandler,
        errors: Callable[[], ErrorCounts],
        server: Server,
        outages: Callable[[], list[Outage]],
        is_writable: Callable[[], bool],
        clock: Clock,
    ) -> None:
        self._broker_id = broker_id
        self._problems = problems
        self._view = view
        self._replicas = replicas
        self._fetchers = fetchers
        self._produce = produce
        self._fetch = fetch
        self._is_writable = is_writable
        self._clock = clock
        # The time of the last check that found the disk writable.
        self._writable_at = clock.monotonic()
        # The partitions that `_report_stranded` has reported.
        self._stranded: list[PartitionId] = []
        self._outcomes = OutcomeWatch(problems, self._is_led, clock)
        self._errors = errors
        self._responses = ResponseWatch(problems)
        self._outages = outages
        self._listeners = ListenerWatch(problems, server.outcomes, server.newest_client_at)

    def start(self, tasks: Tasks) -> None:
        """Schedule the work on `tasks`."""
        tasks.every(CHECK_INTERVAL_S, self._check)
        tasks.every(_PRUNE_INTERVAL_S, self._prune_verifications)

    async def _prune_verifications(self) -> None:
        self._problems.prune_verifications(self._is_hosted)

    async def _check(self) -> None:
        self._produce.record_waiting()
        self._outcomes.check(self._produce.failures, self._fetch.failures, self._coordinator_failures())
        now = asyncio.get_running_loop().time()
        # This set changes whenever a broker starts or stops, which tells `ResponseWatch` to expect brief errors.
        brokers = frozenset((broker_id, lease.incarnation) for broker_id, lease in self._view.leases.items())
        self._responses.check(self._errors(), brokers, now)
        self._listeners.check_connections(now)
        self._listeners.check_authentication(self._outages(), now)
        self._report_stranded()
        self._report_unreachable_leaders()
        self._problems.prune(self._is_hosted, self._is_led)

    def _coordinator_failures(self) -> Failures:
        """Return the internal partitions in which a coordinator's records were rejected or are not committed yet.

        Coordinators do not write through the Produce handler, so its counts miss these failures. This call takes the
        recorded errors from each partition, so it returns each error only once.
        """
        failures = Failures()
        for name in sorted(INTERNAL_TOPICS):
            topic = self._replicas.by_key.get(name)
            if topic is None:
                continue
            for partition in topic.partitions.values():
                for code, message in partition.take_coordinator_errors().items():
                    failures.coordinator_failed(partition, code, message)
                if partition.is_leader and partition.high_watermark < partition.log.end_offset:
                    failures.coordinator_waits(partition)
        return failures

    def _report_unreachable_leaders(self) -> None:
        """Report a broken link between brokers. Both keep their Leases, so the operator sees only shrinking ISRs."""
        leader_ids = self._fetchers.unresponsive_leaders(REPORT_AFTER_S)
        if leader_ids:
            cause = f"broker {self._broker_id} cannot fetch from {name_brokers(leader_ids)}"
            self._problems.report(Kind.LEADER_UNREACHABLE, cause)
        else:
            self._problems.clear(Kind.LEADER_UNREACHABLE)

    def _report_stranded(self) -> None:
        """Report the partitions that this broker must lead although its disk has long been unwritable.

        Such a leader may be unable to persist its epoch. Clients then find no leader and send no request that could fail.
        """
        now = self._clock.monotonic()
        if self._is_writable():
            self._writable_at = now
            while self._stranded:
                self._problems.clear(Kind.PARTITION_UNAVAILABLE, self._stranded.pop(), key=_UNWRITABLE)
        elif now - self._writable_at >= REPORT_AFTER_S:
            self._stranded = [
                (topic.topic_id, index)
                for topic in self._view.topics.values()
                for index, state in topic.partitions_on(self._broker_id)
                if state.leader == self._broker_id
            ]
            for partition in self._stranded:
                self._problems.report(
                    Kind.PARTITION_UNAVAILABLE,
                    "the leader cannot write to its disk, and no other replica can take over",
                    partition,
                    key=_UNWRITABLE,
                    next_step="Free or add space if the volume is full; otherwise check the volume and its node.",
                )

    def _state(self, partition: PartitionId) -> PartitionState | None:
        topic_id, index = partition
        topic = self._view.visible_or_hidden(topic_id)
        return topic.partition(index) if topic is not None else None

    def _is_hosted(self, partition: PartitionId) -> bool:
        state = self._state(partition)
        return state is not None and self._broker_id in state.replicas

    def _is_led(self, partition: PartitionId) -> bool:
        state = self._state(partition)
        return state is not None and state.leader == self._broker_id
