"""Defines the operator's Prometheus metrics, which the alerts in the chart's `files/alerts.yaml` use.

The process has one `OperatorMetrics`, and `http` serves its registry. Values get there in two ways:

- Durations and errors are *recorded*. Each Cluster has two loops, and each loop calls `record_pass` after every *pass*,
  which is one reconciliation.
- Everything that describes an object, such as its conditions or its lag, is *read at every scrape* from the caches of
  the controllers. Methods such as `track_users` register those sources. Such a series disappears with its object, so a
  deleted Topic cannot keep an alert firing.

In Prometheus' terms, a *family* is one metric with all its series, and a *collector* produces families at each scrape.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, ProcessCollector
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from strandline_cluster.model import CLUSTER, REBALANCE, TOPIC, USER, ObjectMeta
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.users.controller import UserController
from strandline_operator.monitoring.retention_metrics import RetentionCollector

# Prometheus reserves `namespace` for the scraped pod, and `cluster` usually names the Kubernetes cluster.
_CLUSTER_LABELS: Final = ("cluster_namespace", "cluster_name")
_LOOP_LABELS: Final = (*_CLUSTER_LABELS, "loop")
# The two values of the label `loop`. The controller handles elections, topics and statuses.
CONTROLLER_LOOP: Final = "controller"
# The resource loop handles the StatefulSet, Services and other Kubernetes objects, and rolling restarts.
RESOURCE_LOOP: Final = "resources"
# The upper bounds of the histogram buckets for the duration of a pass.
_BUCKETS_S: Final = (0.001, 0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)


_ClusterKey = tuple[str, str]
"""A Cluster's namespace and name, which are the values of `_CLUSTER_LABELS`."""


class Observed(NamedTuple):
    """One of Strandline's objects as a controller last saw it, reduced to what the metrics need."""

    kind: str
    meta: ObjectMeta
    status: Mapping[str, Any]


ObservedByCluster = Iterable[tuple[_ClusterKey, Iterable[Observed]]]
"""The objects that refer to each Cluster, by its namespace and name."""


class _StatusGauge(NamedTuple):
    """A gauge that shows one field of a status."""

    name: str
    """The metric's name after `strandline_operator_`."""
    field: str
    """The field of the status that has the value."""
    text: str
    """The metric's help text."""
    convert: Callable[[Any], float] = float
    """Turns the field's value into the metric's value."""
    label_fields: Mapping[str, str] = {}
    """Further labels, each with the field of the status that has its value."""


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
    _StatusGauge("table_error_rows", "errorRows", "Committed rows that are partial or failed."),
    _StatusGauge(
        "table_partial_rows", "partialRows", "Committed rows that have only a part of their record."
    ),
    _StatusGauge("table_failed_rows", "failedRows", "Committed rows whose value could not be decoded."),
    _StatusGauge(
        "table_last_error_timestamp_seconds",
        "lastErrorTime",
        "Time of a Table's last commit with partial or failed rows, if any, with their commonest cause.",
        lambda text: parse_time_ms(text) / 1000,
        {"cause": "lastErrorCause"},
    ),
    _StatusGauge(
        "table_last_commit_timestamp_seconds",
        "lastCommitTime",
        "Time of a Table's last commit. An idle topic causes no commits.",
        lambda text: parse_time_ms(text) / 1000,
    ),
)


def _no_objects() -> ObservedByCluster:
    """Stand in for the reader of a kind that is not tracked."""
    return ()


class _ObjectCollector(Collector):
    """Knows which controllers are running, and reads their objects at every scrape."""

    def __init__(self) -> None:
        self._controllers: dict[_ClusterKey, Controller] = {}
        self._user_controllers: dict[_ClusterKey, UserController] = {}
        self._read_orphans: Callable[[], ObservedByCluster] = _no_objects
        self._read_mirrors: Callable[[], ObservedByCluster] = _no_objects
        self._read_tables: Callable[[], ObservedByCluster] = _no_objects

    def track_cluster(self, cluster: _ClusterKey, controller: Controller) -> None:
        self._controllers[cluster] = controller

    def track_users(self, cluster: _ClusterKey, controller: UserController) -> None:
        self._user_controllers[cluster] = controller

    def forget_cluster(self, cluster: _ClusterKey) -> None:
        self._controllers.pop(cluster, None)
        self._user_controllers.pop(cluster, None)

    def track_orphans(self, read: Callable[[], ObservedByCluster]) -> None:
        self._read_orphans = read

    def track_mirrors(self, read: Callable[[], ObservedByCluster]) -> None:
        self._read_mirrors = read

    def track_tables(self, read: Callable[[], ObservedByCluster]) -> None:
        self._read_tables = read

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Yield the families of all metrics that describe objects."""
        yield self._tenant_family(
            "usage", "strandline_operator_tenant_usage", "Topics and partitions that a tenant has."
        )
        yield self._tenant_family(
            "limits", "strandline_operator_tenant_limit", "A tenant's limits, by their names in spec.tenants."
        )
        yield _condition_family(self._all_objects())
        yield from RetentionCollector(self._controllers, _CLUSTER_LABELS).collect()
        for gauge in _MIRROR_GAUGES:
            yield _status_family(gauge, self._read_mirrors())
        for gauge in _TABLE_GAUGES:
            yield _status_family(gauge, self._read_tables())

    def _tenant_family(self, field: str, name: str, text: str) -> GaugeMetricFamily:
        """Return the metric `name`, with the help text `text` and a series for each tenant and resource.

        `field` selects the mapping in a tenant's status that has the amount of each resource, such as its partitions.
        """
        family = GaugeMetricFamily(name, text, labels=(*_CLUSTER_LABELS, "tenant", "resource"))
        for cluster, controller in list(self._controllers.items()):
            for tenant in controller.tenant_statuses:
                for resource, value in tenant[field].items():
                    family.add_metric((*cluster, tenant["namespace"], resource), value)
        return family

    def _all_objects(self) -> ObservedByCluster:
        """Return every object that has conditions, from the Clusters' controllers and from the other tracked sources."""
        managed = [(cluster, self._objects_of(cluster)) for cluster in self._controllers]
        return [*managed, *self._read_orphans(), *self._read_mirrors(), *self._read_tables()]

    def _objects_of(self, cluster: _ClusterKey) -> Iterator[Observed]:
        """Yield the Cluster itself, and its Topics, Rebalances and Users."""
        controller = self._controllers[cluster]
        user_controller = self._user_controllers.get(cluster)
        cluster_object = controller.view.cluster
        if cluster_object is not None:
            yield Observed(CLUSTER, cluster_object.meta, cluster_object.status)
        for topic in controller.topic_objects():
            yield Observed(TOPIC, topic.meta, topic.status)
        for rebalance in controller.view.rebalances():
            yield Observed(REBALANCE, rebalance.meta, rebalance.status)
        if user_controller is not None:
            for user in user_controller.objects():
                yield Observed(USER, user.meta, user.status)


def _condition_family(objects_by_cluster: ObservedByCluster) -> GaugeMetricFamily:
    """Return a series with the value 1 for each condition of each object.

    The condition's status is a label. A Topic that is ready thus has a series with status="True", and no series at all
    with status="False".
    """
    family = GaugeMetricFamily(
        "strandline_operator_condition",
        "1 for each condition of each Cluster, Topic, User, Rebalance, Mirror and Table, with its status and reason.",
        labels=(*_CLUSTER_LABELS, "kind", "object_namespace", "name", "type", "status", "reason"),
    )
    reported = set()
    for cluster, objects in objects_by_cluster:
        cluster_namespace, _ = cluster
        for kind, meta, status in objects:
            identity = (kind, meta.namespace or cluster_namespace, meta.name)
            if identity in reported:
                # An object whose Cluster has just appeared is listed both as an orphan and by the Cluster's controller.
                continue
            reported.add(identity)
            for condition in status.get("conditions") or ():
                values = [str(condition.get(key, "")) for key in ("type", "status", "reason")]
                family.add_metric((*cluster, *identity, *values), 1)
    return family


def _status_family(gauge: _StatusGauge, objects_by_cluster: ObservedByCluster) -> GaugeMetricFamily:
    """Return one series for each object whose status has the gauge's field."""
    family = GaugeMetricFamily(
        f"strandline_operator_{gauge.name}",
        f"{gauge.text} Absent while unknown.",
        labels=(*_CLUSTER_LABELS, "name", *gauge.label_fields),
    )
    for cluster, objects in objects_by_cluster:
        for _, meta, status in objects:
            if gauge.field in status:
                labels = [status.get(field, "") for field in gauge.label_fields.values()]
                family.add_metric((*cluster, meta.name, *labels), gauge.convert(status[gauge.field]))
    return family


class OperatorMetrics:
    """The metrics of one process. Only the active operator has series for Clusters."""

    def __init__(self) -> None:
        self.registry = registry = CollectorRegistry()
        ProcessCollector(registry=registry)
        self._objects = _ObjectCollector()
        registry.register(self._objects)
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
        self._objects.track_cluster((namespace, name), controller)
        view = controller.view
        self._desired_brokers.labels(namespace, name).set_function(
            lambda: view.cluster.replicas if view.cluster is not None else 0
        )
        self._live_brokers.labels(namespace, name).set_function(lambda: len(controller.live()))

    def track_users(self, namespace: str, name: str, users: UserController) -> None:
        """Read the conditions of the Cluster's Users from this controller at every scrape."""
        self._objects.track_users((namespace, name), users)

    def track_orphans(self, read: Callable[[], ObservedByCluster]) -> None:
        """Read the conditions of the objects that no Cluster's controller watches at every scrape."""
        self._objects.track_orphans(read)

    def track_mirrors(self, read: Callable[[], ObservedByCluster]) -> None:
        """Read the conditions and the lag of Mirrors at every scrape."""
        self._objects.track_mirrors(read)

    def track_tables(self, read: Callable[[], ObservedByCluster]) -> None:
        """Read the conditions and the progress of Tables at every scrape."""
        self._objects.track_tables(read)

    def add_cluster(self, namespace: str, name: str) -> None:
        """Create a Cluster's series with the value 0, so that rate() counts their first increase."""
        for metric, labels in self._series(namespace, name):
            metric.labels(*labels)

    def remove_cluster(self, namespace: str, name: str) -> None:
        """Remove a Cluster's series, so that a deleted Cluster raises no alert."""
        self._objects.forget_cluster((namespace, name))
        for metric, labels in self._series(namespace, name):
            metric.remove(*labels)

    def _series(
        self, namespace: str, name: str
    ) -> Iterator[tuple[Counter | Gauge | Histogram, tuple[str, ...]]]:
        """Yield each metric that keeps a series for the Cluster, with the label values of that series."""
        yield self._desired_brokers, (namespace, name)
        yield self._live_brokers, (namespace, name)
        for loop in (CONTROLLER_LOOP, RESOURCE_LOOP):
            yield self._duration, (namespace, name, loop)
            yield self._errors, (namespace, name, loop)
