"""Exports a metric that announces when a shorter retention will begin to delete records.

A mistake in a topic's retention can permanently delete records. A Cluster can therefore have a *grace period*
(`spec.retentionGracePeriod`), for which the operator delays every change that shortens a retention. Shortening the grace
period itself is delayed in the same way.

The metric has one series for each delayed change. Its value is the time at which the change takes effect, and its labels
name the topic and the change, so that an alert can tell a user what to revert.
"""

import heapq
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from strandline_cluster.settings.retention_grace import RecordedPeriod
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.topics.pending_retention import Delay
from strandline_operator.controller.topics.retention_period import describe_period

# The limit of topics for each Cluster. A change of a Cluster's default can affect thousands of topics, and each series
# becomes an alert, so only the changes that take effect first are exported.
MAX_TOPICS: Final = 100


class RetentionCollector(Collector):
    """Reads the delayed changes from the Clusters' controllers at every scrape.

    `controllers` is keyed by each Cluster's namespace and name, and `cluster_labels` names the labels for those two
    values.
    """

    def __init__(
        self, controllers: Mapping[tuple[str, str], Controller], cluster_labels: Sequence[str]
    ) -> None:
        self._controllers = controllers
        self._cluster_labels = cluster_labels

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Yield the metric, with the series of all Clusters."""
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
