"""The operator's Prometheus metrics. The alerts in the chart's `files/alerts.yaml` use them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, ProcessCollector
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from strandline_cluster.model import CLUSTER, REBALANCE, TOPIC, USER, ObjectMeta
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.users.controller import UserController
from strandline_operator.kopf_app.retention_metrics import RetentionCollector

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


class Observed(NamedTuple):
    """An object with a status."""

    kind: str
    meta: ObjectMeta
    status: Mapping[str, Any]


ObservedByCluster = Iterable[tuple[tuple[str, str], Iterable[Observed]]]
"""The objects that refer to each Cluster, by its namespace and name."""


class _ConditionCollector(Collector):
    """Reads the conditions of all objects from the controllers' caches at every scrape."""

    def __init__(self, controllers: Mapping[tuple[str, str], Controller]) -> None:
        self._controllers = controllers
        self.users: dict[tuple[str, str], UserController] = {}
        self.orphans: Callable[[], ObservedByCluster] = tuple
        self.mirrors: Callable[[], ObservedByCluster] = tuple
        self.tables: Callable[[], ObservedByCluster] = tuple

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Yield one family. It has no series for the statuses that a condition does not have."""
        family = GaugeMetricFamily(
            "strandline_operator_condition",
            "1 for each condition of each Cluster, Topic, User, Rebalance, Mirror and Table, with its status and reason.",
            labels=(*_CLUSTER_LABELS, "kind", "object_namespace", "name", "type", "status", "reason"),
        )
        managed = ((cluster, self._objects_of(cluster)) for cluster in self._controllers)
        seen = set()
        for cluster, objects in (*managed, *self.orphans(), *self.mirrors(), *self.tables()):
            for kind, meta, status in objects:
                identity = (kind, meta.namespace or cluster[0], meta.name)
                # An orphan that a controller has just adopted is in both lists.
                for condition in status.get("conditions") or () if identity not in seen else ():
                    values = (str(condition.get(key, "")) for key in ("type", "status", "reason"))
                    family.add_metric((*cluster, *identity, *values), 1)
                seen.add(identity)
        yield family

    def _objects_of(self, cluster: tuple[str, str]) -> Iterator[Observed]:
        controller, users = self._controllers[cluster], self.users.get(cluster)
        if (own := controller.view.cluster) is not None:
            yield Observed(CLUSTER, own.meta, own.status)
        yield from (Observed(TOPIC, topic.meta, topic.status) for topic in controller.topic_objects())
        yield from (Observed(REBALANCE, plan.meta, plan.status) for plan in controller.view.rebalances())
        yield from (Observed(USER, user.meta, user.status) for user in (users.objects() if users else ()))


class _StatusGauge(NamedTuple):
    """A gauge that shows one field of a status."""

    name: str
    field: str
    text: str
    convert: Callable[[Any], float] = float


_MIRROR_GAUGES: Final = (
    _StatusGauge("mirror_lag_offsets", "lag", "Offsets that a Mirror has not copied yet."),
    _StatusGauge(
        "mirror_lag_seconds",
        "lagSeconds",
        "A Mirror has copied every record that its source had this long ago.",
    ),
)
_TABLE_GAUGES: Final = (
    _StatusGauge("table_lag_offsets", "lag", "Offsets that a Table has not committed yet."),
    _StatusGauge("table_rows", "rows", "Rows that a Table has committed."),
    _StatusGauge("table_error_rows", "errorRows", "Committed rows whose record could not be decoded."),
    _StatusGauge(
        "table_last_commit_timestamp_seconds",
        "lastCommitTime",
        "Time of a Table's last commit. An idle topic causes no commits.",
        lambda text: parse_time_ms(text) / 1000,
    ),
)


class _StatusCollector(Collector):
    """Reads the statuses of one kind at every scrape. An unknown value has no series."""

    def __init__(self, gauges: Iterable[_StatusGauge]) -> None:
        self._gauges = gauges
        self.read: Callable[[], ObservedByCluster] = tuple

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Yield one family for each gauge."""
        for gauge in self._gauges:
            name, text = f"strandline_operator_{gauge.name}", f"{gauge.text} Absent while unknown."
            family = GaugeMetricFamily(name, text, labels=(*_CLUSTER_LABELS, "name"))
            for cluster, objects in self.read():
                for _, meta, status in objects:
                    if gauge.field in status:
                        family.add_metric((*cluster, meta.name), gauge.convert(status[gauge.field]))
            yield family


class OperatorMetrics:
    """The metrics of one process. Only the active operator has series for Clusters."""

    def __init__(self) -> None:
        self.registry = registry = CollectorRegistry()
        ProcessCollector(registry=registry)
        self._tenants = _TenantCollector()
        registry.register(self._tenants)
        self._conditions = _ConditionCollector(self._tenants.controllers)
        registry.register(self._conditions)
        registry.register(RetentionCollector(self._tenants.controllers, _CLUSTER_LABELS))
        self._mirrors = _StatusCollector(_MIRROR_GAUGES)
        registry.register(self._mirrors)
        self._tables = _StatusCollector(_TABLE_GAUGES)
        registry.register(self._tables)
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
        """Read the Cluster's numbers of brokers, its tenants and its conditions from this controller at every scrape."""
        self._tenants.controllers[namespace, name] = controller
        view = controller.view
        self._desired_brokers.labels(namespace, name).set_function(
            lambda: view.cluster.replicas if view.cluster is not None else 0
        )
        self._live_brokers.labels(namespace, name).set_function(lambda: len(controller.live()))

    def track_users(self, namespace: str, name: str, users: UserController) -> None:
        """Read the conditions of the Cluster's Users from this controller at every scrape."""
        self._conditions.users[namespace, name] = users

    def track_orphans(self, read: Callable[[], ObservedByCluster]) -> None:
        """Read the conditions of the objects that no Cluster's controller watches at every scrape."""
        self._conditions.orphans = read

    def track_mirrors(self, read: Callable[[], ObservedByCluster]) -> None:
        """Read the conditions and the lag of Mirrors at every scrape."""
        self._conditions.mirrors = self._mirrors.read = read

    def track_tables(self, read: Callable[[], ObservedByCluster]) -> None:
        """Read the conditions and the progress of Tables at every scrape."""
        self._conditions.tables = self._tables.read = read

    def add_cluster(self, namespace: str, name: str) -> None:
        """Create a Cluster's series with the value 0, so that rate() counts their first increase."""
        for metric, labels in self._series(namespace, name):
            metric.labels(*labels)

    def remove_cluster(self, namespace: str, name: str) -> None:
        """Remove a Cluster's series, so that a deleted Cluster raises no alert."""
        self._tenants.controllers.pop((namespace, name), None)
        self._conditions.users.pop((namespace, name), None)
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
