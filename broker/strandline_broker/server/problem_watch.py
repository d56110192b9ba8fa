"""Keeps the broker's problems current: it adds those that follow from outcomes, and drops those of former partitions."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from strandline_broker.api.outcomes import CHECK_INTERVAL_S, OutcomeWatch

if TYPE_CHECKING:
    from strandline_broker.api.handlers.fetch import FetchHandler
    from strandline_broker.api.handlers.produce import ProduceHandler
    from strandline_broker.cluster.model import PartitionState
    from strandline_broker.cluster.view import ClusterView
    from strandline_broker.problems import PartitionId, Problems
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tasks import Tasks

_PRUNE_INTERVAL_S: Final = 60.0
"""Pruning the verifications visits every partition, so it runs less often than the check."""


class ProblemWatch:
    """The periodic work on one broker's problems."""

    def __init__(
        self,
        broker_id: int,
        problems: Problems,
        *,
        view: ClusterView,
        produce: ProduceHandler,
        fetch: FetchHandler,
        clock: Clock,
    ) -> None:
        self._broker_id = broker_id
        self._problems = problems
        self._view = view
        self._produce = produce
        self._fetch = fetch
        self._outcomes = OutcomeWatch(problems, self._is_led, clock)

    def start(self, tasks: Tasks) -> None:
        """Schedule the work on `tasks`."""
        tasks.every(CHECK_INTERVAL_S, self._check)
        tasks.every(_PRUNE_INTERVAL_S, self._prune_verifications)

    async def _prune_verifications(self) -> None:
        self._problems.prune_verifications(self._is_hosted)

    async def _check(self) -> None:
        self._produce.record_waiting()
        self._outcomes.check(self._produce.failures, self._fetch.failures)
        self._problems.prune(self._is_hosted, self._is_led)

    def _state(self, partition: PartitionId) -> PartitionState | None:
        topic = self._view.visible_or_hidden(partition[0])
        return topic.partition(partition[1]) if topic is not None else None

    def _is_hosted(self, partition: PartitionId) -> bool:
        state = self._state(partition)
        return state is not None and self._broker_id in state.replicas

    def _is_led(self, partition: PartitionId) -> bool:
        state = self._state(partition)
        return state is not None and state.leader == self._broker_id
