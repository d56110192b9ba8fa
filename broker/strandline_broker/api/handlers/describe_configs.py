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
module checks the permissions, selects the requested keys and builds the rows of the response.

Kafka has no API for the number of records that a group has missed, so these counts are returned as if they were settings of
the group. They cover the group's lost records and its *dropped* records, on which a share group gave up at
the delivery limit.
"""

import json
import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from strandline_broker.api import client_reports, exhausted_records, topics
from strandline_broker.api.answer_rows import encode_limited_rows
from strandline_broker.api.authorization import DESCRIBE_GROUP, DESCRIBE_TOPIC
from strandline_broker.api.config_entries import (
    ConfigEntry,
    ConfigSource,
    broker_entries,
    default_broker_entries,
    group_entries,
    inherited_entries,
    own_entries,
    with_default_min_isr,
    with_former_retention,
)
from strandline_broker.api.configs import ResourceType, authorize_config, check_broker_name, unsupported
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.group_activity import broker_obstacles, coordinator_activity, rebalance_waits
from strandline_broker.api.group_counts import (
    GroupCounts,
    consumer_group_counts,
    share_group_counts,
)
from strandline_broker.api.handlers.metadata import is_enabled
from strandline_broker.clients.report import CLIENTS_KEY
from strandline_broker.coordinator.activity_report import (
    MAX_CLIENTS,
    clients_in,
    encode_obstacles,
    encode_report,
)
from strandline_broker.group.awaited import encode_awaited
from strandline_broker.group.config import DEFAULT_OFFSETS_RETENTION_MINUTES
from strandline_broker.limits import LimitReached
from strandline_broker.share.failures import ExpiredLocks
from strandline_cluster.model import ALL_BROKERS
from strandline_cluster.model.partition_set import MIN_ISR
from strandline_cluster.partitions.default_replicas import BUILT_IN_FACTOR, default_factor
from strandline_cluster.reports.risks import RISKS_KEY, STATUS_RISKS
from strandline_cluster.settings.cluster_settings import AUTO_CREATE_TOPICS, config_defaults, has_tiering
from strandline_cluster.settings.group_config import (
    ACTIVITY_KEY,
    DROPPED_PREFIX,
    EXHAUSTED_PREFIX,
    LOST_KEY,
    OBSTACLES_KEY,
    SHARE_LOST_KEY,
)
from strandline_cluster.settings.retention_grace import grace_period_ms
from strandline_cluster.settings.topic_config import ConfigType
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.primitives import EncodedRow

KEY = ApiKey.DESCRIBE_CONFIGS

MAX_OTHER_RESOURCES = 500
"""Most resources other than topics in one request. Topics are exempt, because tools describe all of them at once."""
_DEFAULT_FACTOR = "default.replication.factor"
_OFFSETS_RETENTION = "offsets.retention.minutes"
# Captures the topic name and the partition index.
_DROPPED_KEY = re.compile(re.escape(DROPPED_PREFIX) + r"(.{1,249})-([0-9]{1,9})")


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any] | Awaitable[Mapping[str, Any]]:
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
        return {"results": [_error_row(resource, excess) for resource in resources.values()]}
    # A request in which every resource is a group with the same special key asks for counts of records instead of settings.
    # The test of `non_topic_count` excludes an empty request, for which `all` would be true.
    for key in (LOST_KEY, SHARE_LOST_KEY):
        if non_topic_count and all(_requests_only_key(resource, key) for resource in resources.values()):
            return _describe_losses(broker, request, resources.values(), key)
    describer = _Describer(broker, request)
    if len(resources) == 1 and all(map(_requests_exhausted, resources.values())):
        return describer.describe_exhausted(*resources.values())
    if len(resources) == 1 and all(map(_requests_clients, resources.values())):
        return _describe_clients(broker, request, *resources.values())
    describe: Callable[[Any], dict[str, Any]] = describer.describe
    if non_topic_count and all(_requests_only_key(resource, ACTIVITY_KEY) for resource in resources.values()):
        describe = partial(describer.describe_activity, broker.expired_locks())
    elif len(resources) == 1 and all(map(_requests_obstacles, resources.values())):
        describe = describer.describe_obstacles
    return encode_limited_rows(
        request,
        "results",
        resources.values(),
        describe=describe,
        error_row=_error_row,
        build_response=lambda rows: {"results": rows},
    )


def _requests_exhausted(resource: Any) -> bool:
    keys = resource.configuration_keys
    if resource.resource_type != ResourceType.GROUP or not keys:
        return False
    return all(key.startswith(EXHAUSTED_PREFIX) for key in keys)


def _requests_clients(resource: Any) -> bool:
    return resource.resource_type == ResourceType.BROKER and CLIENTS_KEY in (
        resource.configuration_keys or ()
    )


async def _describe_clients(broker: BrokerApi, request: Request, resource: Any) -> Mapping[str, Any]:
    """Return the whole response with this broker's clients, as far as the requesting client may see them."""
    try:
        client_reports.authorize(broker, request.connection)
        check_broker_name(resource.resource_name, broker.config.broker_id)
        entry_row = _Describer(broker, request).text_row
        entries = await client_reports.encode_entries(broker, request, resource.configuration_keys, entry_row)
    except KafkaError as error:
        return {"results": [_error_row(resource, error)]}
    return {"results": [_result_row(resource, entries)]}


def _requests_obstacles(resource: Any) -> bool:
    return resource.resource_type == ResourceType.GROUP and OBSTACLES_KEY in (
        resource.configuration_keys or ()
    )


def _requests_only_key(resource: Any, key: str) -> bool:
    """Return whether the resource is a group for which the request names `key` and no other key."""
    return resource.resource_type == ResourceType.GROUP and tuple(resource.configuration_keys or ()) == (key,)


async def _describe_losses(
    broker: BrokerApi, request: Request, resources: Collection[Any], key: str
) -> Mapping[str, Any]:
    """Return the counts of the records that some groups have missed, in place of their settings.

    `key` is `LOST_KEY` for consumer groups, or `SHARE_LOST_KEY` for share groups. Counts are collected only for the groups
    that the client may describe. The other groups get their error from `_Describer.describe_losses`.
    """
    names = [resource.resource_name for resource in resources]
    permitted = [name for name in names if broker.access.may(request.connection, DESCRIBE_GROUP, name)]
    if key == LOST_KEY:
        counts = await consumer_group_counts(broker, permitted)
    else:
        counts = share_group_counts(broker, permitted)
    describer = _Describer(broker, request)
    response = encode_limited_rows(
        request,
        "results",
        resources,
        describe=lambda resource: describer.describe_losses(resource, counts.get(resource.resource_name, {})),
        error_row=_error_row,
        build_response=lambda rows: {"results": rows},
    )
    return response if isinstance(response, Mapping) else await response


def _count_entry(key: str, count: int | None) -> ConfigEntry:
    """Return a count in the form of a read-only setting. A count of None becomes a null value."""
    value = None if count is None else str(count)
    return ConfigEntry(key, value, ConfigType.LONG, "", ConfigSource.UNKNOWN, read_only=True, synonyms=())


def _result_row(resource: Any, configs: Sequence[dict[str, Any] | EncodedRow]) -> dict[str, Any]:
    return {
        "error_code": ErrorCode.NONE,
        "error_message": None,
        "resource_type": resource.resource_type,
        "resource_name": resource.resource_name,
        "configs": configs,
    }


def _error_row(resource: Any, error: KafkaError) -> dict[str, Any]:
    return {
        "error_code": error.code,
        "error_message": error.message or None,
        "resource_type": resource.resource_type,
        "resource_name": resource.resource_name,
        "configs": [],
    }


class _Describer:
    """Builds the results of one request.

    A tool may describe thousands of topics at once, and most settings of a topic are inherited from the cluster's defaults.
    The rows of those settings are therefore built once for the request, and shared between the topics.
    """

    def __init__(self, broker: BrokerApi, request: Request) -> None:
        body = request.body
        self._broker = broker
        self._connection = request.connection
        self._include_synonyms: bool = body.include_synonyms
        self._include_documentation: bool = getattr(body, "include_documentation", False)
        self._defaults = config_defaults(broker.view)
        self._has_grace_period = grace_period_ms(broker.view) > 0
        # The shared rows by setting name. There are two sets, because the defaults differ between topics that upload their
        # records to the cluster's bucket (True) and topics that do not (False).
        self._inherited_rows: dict[tuple[bool, str], dict[str, dict[str, Any]]] = {}

    def describe(self, resource: Any) -> dict[str, Any]:
        """Return the result for one resource."""
        try:
            kind, name = resource.resource_type, resource.resource_name
            authorize_config(self._broker, self._connection, kind, name, alter=False)
            # As in Kafka, an empty list of keys also selects all keys.
            keys = frozenset(resource.configuration_keys or ())
            rows = self._resource_rows(kind, name)
            configs = [row for row in rows if not keys or row["name"] in keys]
            if kind == ResourceType.GROUP:
                configs += map(self._entry_row, self._dropped_entries(name, sorted(keys)))
            if kind == ResourceType.BROKER and name and keys:
                configs += map(self._entry_row, self._headroom_entries(keys))
                configs += map(self._entry_row, self._risk_entries(keys))
        except KafkaError as error:
            return _error_row(resource, error)
        return _result_row(resource, configs)

    def describe_losses(self, resource: Any, counts: GroupCounts) -> dict[str, Any]:
        """Return the result for one group, with its counts for the topics that the client may describe.

        Each kind of count starts with an entry that has the plain key and no value, which confirms that this broker
        supports that kind. The counts follow under keys such as "strandline.lost.orders-3".
        """
        access = self._broker.access
        denial = access.denial(self._connection, DESCRIBE_GROUP, resource.resource_name)
        if denial is not None:
            return _error_row(resource, denial)
        entries = []
        for key, by_partition in counts.items():
            entries.append(_count_entry(key, None))
            for (topic, index), count in by_partition.items():
                if access.may(self._connection, DESCRIBE_TOPIC, topic):
                    entries.append(_count_entry(f"{key}.{topic}-{index}", count))
        return _result_row(resource, [self._entry_row(entry) for entry in entries])

    def describe_activity(
        self, locks: Mapping[str, dict[tuple[str, int], ExpiredLocks]], resource: Any
    ) -> dict[str, Any]:
        """Return the result for one group, with its activity in the topics that the client may describe."""
        access, name = self._broker.access, resource.resource_name
        denial = access.denial(self._connection, DESCRIBE_GROUP, name)
        if denial is not None:
            return _error_row(resource, denial)
        report = replace(coordinator_activity(self._broker, name), locks=locks.get(name, {}))
        values = encode_report(report, partial(access.may, self._connection, DESCRIBE_TOPIC))
        values |= encode_awaited(rebalance_waits(self._broker, name))
        return self._report_row(resource, values)

    def describe_obstacles(self, resource: Any) -> dict[str, Any]:
        """Return how this broker holds up consumers, for a client that may describe the named group."""
        access = self._broker.access
        denial = access.denial(self._connection, DESCRIBE_GROUP, resource.resource_name)
        if denial is not None:
            return _error_row(resource, denial)
        clients = clients_in(resource.configuration_keys[: MAX_CLIENTS + 1])
        obstacles = broker_obstacles(self._broker, self._connection, clients)
        values = encode_obstacles(obstacles, partial(access.may, self._connection, DESCRIBE_TOPIC))
        return self._report_row(resource, values)

    async def describe_exhausted(self, resource: Any) -> Mapping[str, Any]:
        """Return the whole response with a share group's lists of exhausted records."""
        group_id, keys = resource.resource_name, resource.configuration_keys
        try:
            lists = await exhausted_records.describe(self._broker, self._connection, group_id, keys)
        except KafkaError as error:
            return {"results": [_error_row(resource, error)]}
        return {"results": [self._report_row(resource, lists)]}

    def _report_row(self, resource: Any, values: Mapping[str, str | None]) -> dict[str, Any]:
        return _result_row(resource, [self.text_row(key, value) for key, value in values.items()])

    def text_row(self, key: str, value: str | None) -> dict[str, Any]:
        """Return a text in the form of a read-only setting."""
        return self._entry_row(
            ConfigEntry(key, value, ConfigType.STRING, "", ConfigSource.UNKNOWN, read_only=True, synonyms=())
        )

    def _dropped_entries(self, group_id: str, keys: Iterable[str]) -> Iterable[ConfigEntry]:
        """Yield the count for each key `strandline.dropped.TOPIC-PARTITION` that the client may see."""
        for key in keys:
            match = _DROPPED_KEY.fullmatch(key)
            if match is None:
                continue
            topic, index = match[1], int(match[2])
            if not self._broker.access.may(self._connection, DESCRIBE_TOPIC, topic):
                continue
            count = self._broker.dropped_records(group_id, topic, index)
            if count is not None:
                yield _count_entry(key, count)

    def _headroom_entries(self, keys: Collection[str]) -> Iterable[ConfigEntry]:
        """Yield only the measurements that the request names, so that tools which compare settings never see them."""
        for key, value in self._broker.headroom().to_configs().items():
            if key in keys:
                yield ConfigEntry(
                    key, value, ConfigType.DOUBLE, "", ConfigSource.UNKNOWN, read_only=True, synonyms=()
                )

    def _risk_entries(self, keys: Collection[str]) -> Iterable[ConfigEntry]:
        """Yield the Cluster's `status.risks` if the request names its key, and if the operator has reported it."""
        cluster = self._broker.view.cluster
        if RISKS_KEY in keys and cluster is not None and STATUS_RISKS in cluster.status:
            value = json.dumps(cluster.status[STATUS_RISKS])
            yield ConfigEntry(
                RISKS_KEY, value, ConfigType.STRING, "", ConfigSource.UNKNOWN, read_only=True, synonyms=()
            )

    def _resource_rows(self, resource_type: int, name: str) -> Iterable[dict[str, Any]]:
        if resource_type == ResourceType.TOPIC:
            return self._topic_rows(name)
        return (self._entry_row(entry) for entry in self._non_topic_entries(resource_type, name))

    def _topic_rows(self, name: str) -> Iterable[dict[str, Any]]:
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

    def _entry_row(self, entry: ConfigEntry) -> dict[str, Any]:
        synonyms = [
            {"name": synonym.name, "value": synonym.value, "source": synonym.source}
            for synonym in entry.synonyms
        ]
        return {
            "name": entry.name,
            "value": entry.value,
            "read_only": entry.read_only,
            "config_source": entry.source,
            "is_sensitive": False,
            "synonyms": synonyms if self._include_synonyms else [],
            "config_type": entry.type,
            "documentation": entry.documentation if self._include_documentation else None,
        }
