"""DescribeConfigs (key 32), versions 1-4.

Differences from Kafka: settings that Kafka does not have are named `strandline.*`. Broker settings are read-only unless
IncrementalAlterConfigs can change them. Topic defaults are reported as static if `Cluster.spec.config` sets them, and as
dynamic if a Kafka client did. A group's setting is reported as static if a broker setting determines it, as in Kafka since
KAFKA-20289. Loggers return INVALID_REQUEST, and client metrics return an empty result.
A request for a group may name keys `strandline.dropped.TOPIC-PARTITION`. The partition's leader then reports how many
records the share group has dropped since that broker started.
A request for one group that names only keys `strandline.exhausted.TOPIC-PARTITION` returns the offsets of the dropped
records that wait for a requeue (`api.exhausted_records`).
A request for a broker may name `strandline.busy.share` and `strandline.sync.ms`, which report its recent load.
It may also name `strandline.risks`, which has the Cluster's `status.risks` as JSON.
A request for one broker that names `strandline.clients` returns its clients instead of settings (`api.client_reports`).

A request that names only the key `strandline.lost`, or only `strandline.share.lost`, returns the records that the groups
have not processed (`api.group_counts`). Like committed offsets, these need Describe on the group and the topic.
So do `strandline.activity` and `strandline.obstacles`, which explain a group's lag (`coordinator.activity_report`).

Version notes: v1 synonyms, v3 type and documentation, v4 flexible.

A request names *resources*, each of which is a topic, a broker or a group. The response has a result for each resource,
with one *entry* for each of its settings. `api.config_entries` works out the value and the source of each entry. This
module checks the permissions and selects the requested keys. `api.private_queries` has Strandline's special keys.
"""

from collections.abc import Iterable
from functools import partial
from typing import Any

from strandline_broker.api import private_queries, topics
from strandline_broker.api.config_entries import (
    ConfigEntry,
    broker_entries,
    default_broker_entries,
    group_entries,
    inherited_entries,
    own_entries,
    with_default_min_isr,
    with_former_retention,
)
from strandline_broker.api.config_rows import Response, Row, describe_each, entry_row, error_row, result_row
from strandline_broker.api.configs import ResourceType, authorize_config, check_broker_name, unsupported
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.handlers.metadata import is_enabled
from strandline_broker.group.config import DEFAULT_OFFSETS_RETENTION_MINUTES
from strandline_broker.limits import LimitReached
from strandline_cluster.model import ALL_BROKERS
from strandline_cluster.model.partition_set import MIN_ISR
from strandline_cluster.partitions.default_replicas import BUILT_IN_FACTOR, default_factor
from strandline_cluster.settings.cluster_settings import AUTO_CREATE_TOPICS, config_defaults, has_tiering
from strandline_cluster.settings.retention_grace import grace_period_ms
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.DESCRIBE_CONFIGS

MAX_OTHER_RESOURCES = 500
"""Most resources other than topics in one request. Topics are exempt, because tools describe all of them at once."""
_DEFAULT_FACTOR = "default.replication.factor"
_OFFSETS_RETENTION = "offsets.retention.minutes"


def handle(broker: BrokerApi, request: Request) -> Response:
    """Describe each distinct resource."""
    # If a request names a resource twice, its first entry decides which keys are returned.
    resources: dict[tuple[int, str], Any] = {}
    for resource in request.body.resources:
        resources.setdefault((resource.resource_type, resource.resource_name), resource)
    non_topic_count = sum(kind != ResourceType.TOPIC for kind, _ in resources)
    if non_topic_count > MAX_OTHER_RESOURCES:
        excess = LimitReached(
            "described_resources",
            ErrorCode.POLICY_VIOLATION,
            f"One request may describe at most {MAX_OTHER_RESOURCES} resources other than topics, not {non_topic_count}.",
        )
        return {"results": [error_row(resource, excess) for resource in resources.values()]}
    distinct = list(resources.values())
    response = private_queries.run_query(broker, request, distinct)
    if response is not None:
        return response
    return describe_each(request, distinct, _Describer(broker, request).describe)


class _Describer:
    """Builds the results of one request.

    A tool may describe thousands of topics at once, and most settings of a topic are inherited from the cluster's defaults.
    The rows of those settings are therefore built once for the request, and shared between the topics.
    """

    def __init__(self, broker: BrokerApi, request: Request) -> None:
        self._broker = broker
        self._request = request
        self._entry_row = partial(entry_row, request)
        self._defaults = config_defaults(broker.view)
        self._has_grace_period = grace_period_ms(broker.view) > 0
        # The shared rows by setting name. There are two sets, because the defaults differ between topics that upload their
        # records to the cluster's bucket (True) and topics that do not (False).
        self._inherited_rows: dict[tuple[bool, str], dict[str, Row]] = {}

    def describe(self, resource: Any) -> Row:
        """Return the result for one resource."""
        try:
            kind, name = resource.resource_type, resource.resource_name
            authorize_config(self._broker, self._request.connection, kind, name, alter=False)
            # As in Kafka, an empty list of keys also selects all keys.
            keys = frozenset(resource.configuration_keys or ())
            rows = self._resource_rows(kind, name)
            configs = [row for row in rows if not keys or row["name"] in keys]
            measured = private_queries.measurements(self._broker, self._request, resource)
            configs += map(self._entry_row, measured)
        except KafkaError as error:
            return error_row(resource, error)
        return result_row(resource, configs)

    def _resource_rows(self, resource_type: int, name: str) -> Iterable[Row]:
        if resource_type == ResourceType.TOPIC:
            return self._topic_rows(name)
        return (self._entry_row(entry) for entry in self._non_topic_entries(resource_type, name))

    def _topic_rows(self, name: str) -> Iterable[Row]:
        """Return the rows of the inherited settings, overridden by the topic's own. Raises KafkaError."""
        topics.check_name(name)
        topic = self._broker.view.topic_by_name(name)
        if topic is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        is_tiered = has_tiering(self._broker.view) and not topics.is_internal(name)
        defaults = with_default_min_isr(self._defaults, topic.slices[0])
        kind = (is_tiered, defaults.built_in[MIN_ISR])
        if kind not in self._inherited_rows:
            entries = inherited_entries(defaults, tiering=is_tiered)
            self._inherited_rows[kind] = {key: self._entry_row(entry) for key, entry in entries.items()}
        # The operator delays a shorter default retention for a grace period. During that time the topic does not inherit
        # the new default yet, so the response must show the retention that still applies.
        is_delayable = self._has_grace_period and not topics.is_internal(name)
        config = with_former_retention(topic.config, self._defaults) if is_delayable else topic.config
        own = own_entries(config, defaults)
        own_rows = {key: self._entry_row(entry) for key, entry in own.items()}
        return (self._inherited_rows[kind] | own_rows).values()

    def _non_topic_entries(self, resource_type: int, name: str) -> Iterable[ConfigEntry]:
        """Return the settings of a resource that is not a topic. Raises KafkaError."""
        if resource_type == ResourceType.GROUP:
            if not name:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "Group name must not be empty")
            own = self._broker.view.group_configs().of(name, self._broker.config.share_lock_range_ms)
            return group_entries(own, self._broker.config.kafka_configs())
        if resource_type == ResourceType.CLIENT_METRICS:
            if not name:
                raise KafkaError(
                    ErrorCode.INVALID_REQUEST, "Client metrics subscription name must not be empty"
                )
            return ()
        if resource_type != ResourceType.BROKER:
            raise unsupported(resource_type)
        return self._broker_entries(name)

    def _broker_entries(self, name: str) -> Iterable[ConfigEntry]:
        """Return this broker's settings, or for an empty name those that are set for all brokers. Raises KafkaError."""
        config, state = self._broker.config, self._broker.view.state
        check_broker_name(name, config.broker_id)
        dynamic = state.broker_configs if state is not None else {}
        cluster_wide = dynamic.get(ALL_BROKERS, {})
        if not name:
            return default_broker_entries(cluster_wide)
        own = dynamic.get(str(config.broker_id), {})
        return broker_entries(self._static_settings(), self._defaults, own, cluster_wide)

    def _static_settings(self) -> dict[str, tuple[str | None, str, str, str | None]]:
        """Return the settings that this broker was started with, each as its value, type, documentation and default.

        The Cluster resource may override two of them. For those, the result has the values that are in effect.
        """
        config = self._broker.config
        static = dict(config.kafka_configs())
        _, kind, documentation, default = static[AUTO_CREATE_TOPICS]
        static[AUTO_CREATE_TOPICS] = (str(is_enabled(self._broker)).lower(), kind, documentation, default)
        _, kind, documentation, _ = static[_DEFAULT_FACTOR]
        factor = default_factor(self._broker.view.cluster, config.default_replication_factor)
        static[_DEFAULT_FACTOR] = (str(factor.replicas), kind, documentation, str(BUILT_IN_FACTOR))
        # Tools expect a number here, so an unset retention shows the time for which offsets are certainly kept.
        minutes, kind, documentation, _ = static[_OFFSETS_RETENTION]
        default_minutes = str(DEFAULT_OFFSETS_RETENTION_MINUTES)
        static[_OFFSETS_RETENTION] = (minutes or default_minutes, kind, documentation, default_minutes)
        return static
