"""Strandline's own queries, which clients send as special keys of DescribeConfigs.

Kafka has no API for facts such as the number of records that a group has missed. A broker returns them as if they were
read-only settings, so any admin client can request them. `_QUERIES` lists the keys that replace a resource's settings, and
`_MEASUREMENTS` lists those that are returned beside the settings. A further query needs an API of its own.

A share group's *dropped* records are those on which it gave up at the delivery limit.
"""

import json
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from strandline_broker.api import client_reports, exhausted_records
from strandline_broker.api.authorization import DESCRIBE_GROUP, DESCRIBE_TOPIC
from strandline_broker.api.config_entries import (
    ConfigEntry,
    ConfigSource,
)
from strandline_broker.api.config_rows import Response, Row, describe_each, entry_row, error_row, result_row
from strandline_broker.api.configs import ResourceType, check_broker_name
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.group_activity import broker_obstacles, coordinator_activity, rebalance_waits
from strandline_broker.api.group_counts import (
    consumer_group_counts,
    share_group_counts,
)
from strandline_broker.clients.report import CLIENTS_KEY
from strandline_broker.coordinator.activity_report import (
    MAX_CLIENTS,
    clients_in,
    encode_obstacles,
    encode_report,
)
from strandline_broker.group.awaited import encode_awaited
from strandline_cluster.reports.risks import RISKS_KEY, STATUS_RISKS
from strandline_cluster.settings.group_config import (
    ACTIVITY_KEY,
    DROPPED_PREFIX,
    EXHAUSTED_PREFIX,
    LOST_KEY,
    OBSTACLES_KEY,
    SHARE_LOST_KEY,
)
from strandline_cluster.settings.topic_config import ConfigType
from strandline_protocol.errors import KafkaError

# Captures the topic name and the partition index.
_DROPPED_KEY = re.compile(re.escape(DROPPED_PREFIX) + r"(.{1,249})-([0-9]{1,9})")


def run_query(broker: BrokerApi, request: Request, resources: Sequence[Any]) -> Response | None:
    """Return the response if all resources request the same query, or None if the request is for settings."""
    if not resources:
        return None
    for query in _QUERIES:
        if (query.allows_several or len(resources) == 1) and all(map(query.is_requested_by, resources)):
            return query.respond(broker, request, resources)
    return None


def measurements(broker: BrokerApi, request: Request, resource: Any) -> Iterable[ConfigEntry]:
    """Yield the measurements that a resource names. Tools that request all settings never see any."""
    keys = frozenset(resource.configuration_keys or ())
    for resource_type, measure in _MEASUREMENTS:
        if resource.resource_type == resource_type and resource.resource_name and keys:
            yield from measure(broker, request, resource.resource_name, keys)


def _entry(key: str, value: object, kind: ConfigType) -> ConfigEntry:
    """Return a value in the form of a read-only setting. None becomes a null value."""
    text = None if value is None else str(value)
    return ConfigEntry(key, text, kind, "", ConfigSource.UNKNOWN, read_only=True, synonyms=())


def _text_row(request: Request, key: str, value: str | None) -> Row:
    return entry_row(request, _entry(key, value, ConfigType.STRING))


def _text_rows(request: Request, values: Mapping[str, str | None]) -> list[Row]:
    return [_text_row(request, key, value) for key, value in values.items()]


def _describe_groups(
    broker: BrokerApi, request: Request, resources: Sequence[Any], rows_of: Callable[[Any], Sequence[Row]]
) -> Response:
    """Return the response with `rows_of` each group that the client may describe, and a denial for every other group."""

    def describe(resource: Any) -> Row:
        denial = broker.access.denial(request.connection, DESCRIBE_GROUP, resource.resource_name)
        return result_row(resource, rows_of(resource)) if denial is None else error_row(resource, denial)

    return describe_each(request, resources, describe)


def _topic_filter(broker: BrokerApi, request: Request) -> Callable[[str], bool]:
    """Return the test of whether the client may describe a topic."""
    return partial(broker.access.may, request.connection, DESCRIBE_TOPIC)


async def _losses(
    key: str, broker: BrokerApi, request: Request, resources: Sequence[Any]
) -> Mapping[str, Any]:
    """Return the counts of the records that consumer groups (`LOST_KEY`) or share groups have missed.

    Each kind of count starts with an entry that has the plain key and no value, which confirms that this broker
    supports that kind. The counts follow under keys such as "strandline.lost.orders-3".
    """
    names = [resource.resource_name for resource in resources]
    permitted = [name for name in names if broker.access.may(request.connection, DESCRIBE_GROUP, name)]
    if key == LOST_KEY:
        counts = await consumer_group_counts(broker, permitted)
    else:
        counts = share_group_counts(broker, permitted)
    is_visible = _topic_filter(broker, request)

    def rows_of(resource: Any) -> list[Row]:
        entries = []
        for kind, by_partition in counts.get(resource.resource_name, {}).items():
            entries.append(_entry(kind, None, ConfigType.LONG))
            for (topic, index), count in by_partition.items():
                if is_visible(topic):
                    entries.append(_entry(f"{kind}.{topic}-{index}", count, ConfigType.LONG))
        return [entry_row(request, entry) for entry in entries]

    response = _describe_groups(broker, request, resources, rows_of)
    return response if isinstance(response, Mapping) else await response


def _activity(broker: BrokerApi, request: Request, resources: Sequence[Any]) -> Response:
    """Return the groups' activity in the topics that the client may describe."""
    locks = broker.expired_locks()

    def rows_of(resource: Any) -> list[Row]:
        name = resource.resource_name
        report = replace(coordinator_activity(broker, name), locks=locks.get(name, {}))
        values = encode_report(report, _topic_filter(broker, request))
        return _text_rows(request, values | encode_awaited(rebalance_waits(broker, name)))

    return _describe_groups(broker, request, resources, rows_of)


def _obstacles(broker: BrokerApi, request: Request, resources: Sequence[Any]) -> Response:
    """Return how this broker delays the consumers that the keys name."""

    def rows_of(resource: Any) -> list[Row]:
        clients = clients_in(resource.configuration_keys[: MAX_CLIENTS + 1])
        obstacles = broker_obstacles(broker, request.connection, clients)
        return _text_rows(request, encode_obstacles(obstacles, _topic_filter(broker, request)))

    return _describe_groups(broker, request, resources, rows_of)


async def _exhausted(broker: BrokerApi, request: Request, resources: Sequence[Any]) -> Mapping[str, Any]:
    """Return a share group's lists of exhausted records."""
    (resource,) = resources
    group_id, keys = resource.resource_name, resource.configuration_keys
    try:
        lists = await exhausted_records.describe(broker, request.connection, group_id, keys)
    except KafkaError as error:
        return {"results": [error_row(resource, error)]}
    return {"results": [result_row(resource, _text_rows(request, lists))]}


async def _clients(broker: BrokerApi, request: Request, resources: Sequence[Any]) -> Mapping[str, Any]:
    """Return this broker's clients, as far as the requesting client may see them."""
    (resource,) = resources
    try:
        client_reports.authorize(broker, request.connection)
        check_broker_name(resource.resource_name, broker.config.broker_id)
        text_row = partial(_text_row, request)
        rows = await client_reports.encode_entries(broker, request, resource.configuration_keys, text_row)
    except KafkaError as error:
        return {"results": [error_row(resource, error)]}
    return {"results": [result_row(resource, rows)]}


def _dropped(
    broker: BrokerApi, request: Request, group_id: str, keys: Collection[str]
) -> Iterable[ConfigEntry]:
    """Yield the count for each key `strandline.dropped.TOPIC-PARTITION` that the client may see."""
    is_visible = _topic_filter(broker, request)
    for key in sorted(keys):
        match = _DROPPED_KEY.fullmatch(key)
        if match is None or not is_visible(match[1]):
            continue
        count = broker.dropped_records(group_id, match[1], int(match[2]))
        if count is not None:
            yield _entry(key, count, ConfigType.LONG)


def _headroom(
    broker: BrokerApi, _request: Request, _name: str, keys: Collection[str]
) -> Iterable[ConfigEntry]:
    """Yield the named measurements of the broker's recent load."""
    for key, value in broker.headroom().to_configs().items():
        if key in keys:
            yield _entry(key, value, ConfigType.DOUBLE)


def _risks(broker: BrokerApi, _request: Request, _name: str, keys: Collection[str]) -> Iterable[ConfigEntry]:
    """Yield the Cluster's `status.risks`, if the operator has reported it."""
    cluster = broker.view.cluster
    if RISKS_KEY in keys and cluster is not None and STATUS_RISKS in cluster.status:
        yield _entry(RISKS_KEY, json.dumps(cluster.status[STATUS_RISKS]), ConfigType.STRING)


class _Query(NamedTuple):
    """A query whose response replaces the settings."""

    resource_type: ResourceType
    is_selected_by: Callable[[tuple[str, ...]], bool]
    """Receives the keys that a resource names, of which there is at least one."""
    respond: Callable[[BrokerApi, Request, Sequence[Any]], Response]
    allows_several: bool = False
    """Whether one request may name several resources."""

    def is_requested_by(self, resource: Any) -> bool:
        """Return whether a resource of a request selects this query."""
        keys = tuple(resource.configuration_keys or ())
        return resource.resource_type == self.resource_type and bool(keys) and self.is_selected_by(keys)


_GROUP: Final = ResourceType.GROUP
_BROKER: Final = ResourceType.BROKER
_QUERIES: Final = (
    _Query(_GROUP, lambda keys: keys == (LOST_KEY,), partial(_losses, LOST_KEY), allows_several=True),
    _Query(
        _GROUP, lambda keys: keys == (SHARE_LOST_KEY,), partial(_losses, SHARE_LOST_KEY), allows_several=True
    ),
    _Query(_GROUP, lambda keys: keys == (ACTIVITY_KEY,), _activity, allows_several=True),
    _Query(_GROUP, lambda keys: OBSTACLES_KEY in keys, _obstacles),
    _Query(_GROUP, lambda keys: all(key.startswith(EXHAUSTED_PREFIX) for key in keys), _exhausted),
    _Query(_BROKER, lambda keys: CLIENTS_KEY in keys, _clients),
)
_MEASUREMENTS: Final = ((_GROUP, _dropped), (_BROKER, _headroom), (_BROKER, _risks))
