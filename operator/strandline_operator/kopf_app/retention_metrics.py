"""The metric of shorter retentions that wait for the grace period. Its labels let an alert name each change."""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from strandline_cluster.retention_grace import RecordedPeriod
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.topics.pending_retention import Delay
from strandline_operator.controller.topics.retention_period import describe_period

# A default of the Cluster can affect thousands of topics, and each series becomes an alert.
MAX_TOPICS: Final = 100


class RetentionCollector(Collector):
    """Reads the pending changes from the controllers at every scrape. `controllers` is keyed by namespace and name."""

    def __init__(
        self, controllers: Mapping[tuple[str, str], Controller], cluster_labels: Sequence[str]
    ) -> None:
        self._controllers = controllers
        self._cluster_labels = cluster_labels

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Yield one family."""
        family = GaugeMetricFamily(
            "strandline_operator_retention_pending_timestamp_seconds",
            f"When a shorter retention takes effect, for the next {MAX_TOPICS} topics of a Cluster. The topic is empty for "
            "a shorter grace period.",
            labels=(*self._cluster_labels, "topic", "change"),
        )
        for cluster, controller in list(self._controllers.items()):
            for topic, delay in _delays_of(controller):
                family.add_metric((*cluster, topic, delay.description), delay.until_ms // 1000)
        yield family


def _delays_of(controller: Controller) -> Iterator[tuple[str, Delay]]:
    """Yield the delays that end first, with their topics. A shorter grace period has the empty topic name."""

    def by_end_and_topic(entry: tuple[str, Delay]) -> tuple[int, str]:
        topic, delay = entry
        return delay.until_ms, topic

    yield from heapq.nsmallest(MAX_TOPICS, controller.retention_delays().items(), key=by_end_and_topic)
    state = controller.view.state
    period = RecordedPeriod.parse(state.retention_period if state is not None else "")
    if period.until_ms is not None:
        yield "", Delay(describe_period(period), period.until_ms)
