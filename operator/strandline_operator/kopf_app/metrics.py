"""The operator's Prometheus metrics. The alerts in the chart's `files/alerts.yaml` use them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, ProcessCollector
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from strandline_operator.controller.loop import Controller

# Prometheus reserves `namespace` for the scraped pod, and `cluster` usually names the Kubernetes cluster.
_CLUSTER_LABELS: Final = ("cluster_namespace", "cluster_name")
_LOOP_LABELS: Final = (*_CLUSTER_LABELS, "loop")
# Elections, topics and statuses.
CONTROLLER_LOOP: Final = "controller"
# The StatefulSet, Services and other Kubernetes objects, and rolling restarts.
RESOURCE_LOOP: Final = "resources"
_BUCKETS_S: Final = (0.001, 0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)


class _TenantCollector(Collector):
    """Reads the usage and limits of tenants from the controllers at every scrape."""

    def __init__(self) -> None:
        self.controllers: dict[tuple[str, str], Controller] = {}

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Yield one family for usage and one for limits."""
        labels = (*_CLUSTER_LABELS, "tenant", "resource")
        for field, name, text in (
            ("usage", "strandline_operator_tenant_usage", "Topics and partitions that a tenant has."),
            (
                "limits",
                "strandline_operator_tenant_limit",
                "A tenant's limits, by their names in spec.tenants.",
            ),
        ):
            family = GaugeMetricFamily(name, text, labels=labels)
            for cluster, controller in list(self.controllers.items()):
                for tenant in controller.tenant_statuses:
                    for resource, value in tenant[field].items():
                        family.add_metric((*cluster, tenant["namespace"], resource), value)
            yield family


class OperatorMetrics:
    """The metrics of one process. Only the active operator has series for Clusters."""

    def __init__(self) -> None:
        self.registry = registry = CollectorRegistry()
        ProcessCollector(registry=registry)
        self._tenants = _TenantCollector()
        registry.register(self._tenants)
        self.leader = Gauge(
            "strandline_operator_leader", "1 in the active operator, 0 in a standby.", registry=registry
        )
        self._duration = Histogram(
            "strandline_operator_reconcile_duration_seconds",
            "Duration of a reconciliation, including its requests to the API server.",
            _LOOP_LABELS,
            buckets=_BUCKETS_S,
            registry=registry,
        )
        self._errors = Counter(
            "strandline_operator_reconcile_errors",
            "Reconciliations that failed or had a request rejected. Conflicts with other writers do not count.",
            _LOOP_LABELS,
            registry=registry,
        )
        self._desired_brokers = Gauge(
            "strandline_operator_desired_brokers",
            "The Cluster's spec.replicas.",
            _CLUSTER_LABELS,
            registry=registry,
        )
        self._live_brokers = Gauge(
            "strandline_operator_live_brokers",
            "Brokers that have started and hold their Lease.",
            _CLUSTER_LABELS,
            registry=registry,
        )

    def record_pass(self, namespace: str, name: str, loop: str, duration_s: float, failed: bool) -> None:
        """Record one reconciliation of a Cluster."""
        self._duration.labels(namespace, name, loop).observe(duration_s)
        self._errors.labels(namespace, name, loop).inc(int(failed))

    def track_brokers(self, namespace: str, name: str, controller: Controller) -> None:
        """Read the Cluster's numbers of brokers and its tenants from this controller at every scrape."""
        self._tenants.controllers[namespace, name] = controller
        view = controller.view
        self._desired_brokers.labels(namespace, name).set_function(
            lambda: view.cluster.replicas if view.cluster is not None else 0
        )
        self._live_brokers.labels(namespace, name).set_function(lambda: len(controller.live()))

    def add_cluster(self, namespace: str, name: str) -> None:
        """Create a Cluster's series with the value 0, so that rate() counts their first increase."""
        for metric, labels in self._series(namespace, name):
            metric.labels(*labels)

    def remove_cluster(self, namespace: str, name: str) -> None:
        """Remove a Cluster's series, so that a deleted Cluster raises no alert."""
        self._tenants.controllers.pop((namespace, name), None)
        for metric, labels in self._series(namespace, name):
            metric.remove(*labels)

    def _series(
        self, namespace: str, name: str
    ) -> Iterator[tuple[Counter | Gauge | Histogram, tuple[str, ...]]]:
        yield self._desired_brokers, (namespace, name)
        yield self._live_brokers, (namespace, name)
        for loop in (CONTROLLER_LOOP, RESOURCE_LOOP):
            yield self._duration, (namespace, name, loop)
            yield self._errors, (namespace, name, loop)
