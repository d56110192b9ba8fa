"""Reads and changes the settings of topics, groups and brokers."""

import itertools
from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final

from strandline_client.kafka.errors import RequestError, ResponseError, check, result_of
from strandline_client.kafka.model import Setting
from strandline_client.kafka.requests import ADMIN_TIMEOUT_S
from strandline_protocol.apis import ApiKey

if TYPE_CHECKING:
    from strandline_client.kafka.cluster import Cluster

_TOPICS_PER_REQUEST: Final = 200
_SET_ON_TOPIC: Final = 1
"""The `config_source` of a setting that the topic sets itself."""
# The operations of IncrementalAlterConfigs.
_SET: Final = 0
_DELETE: Final = 1
_SUBTRACT: Final = 3


class Resource(IntEnum):
    """What has settings, numbered as in Kafka's protocol."""

    TOPIC = 2
    BROKER = 4
    GROUP = 32


async def _describe(
    cluster: Cluster, resource: Resource, names: Iterable[str], keys: Sequence[str] | None, broker: int | None
) -> Any:
    resources = [
        {"resource_type": resource, "resource_name": name, "configuration_keys": keys} for name in names
    ]
    response = await cluster.send(ApiKey.DESCRIBE_CONFIGS, {"resources": resources}, broker)
    return response.results


async def read_values(
    cluster: Cluster, resource: Resource, names: Iterable[str], keys: Sequence[str], broker: int
) -> dict[str, dict[str, str | None]]:
    """Return the values that one broker reports for some keys, by resource name. A resource that fails is omitted."""
    return {
        result.resource_name: {config.name: config.value for config in result.configs}
        for result in await _describe(cluster, resource, names, keys, broker)
        if not result.error_code
    }


async def read_broker_values(cluster: Cluster, broker: int, keys: Sequence[str]) -> dict[str, str | None]:
    """Return the values that a broker reports about itself. Raises RequestError if the broker rejects the request."""
    (result,) = await _describe(cluster, Resource.BROKER, [str(broker)], keys, broker)
    check(cluster.side, result)
    return {config.name: config.value for config in result.configs}


async def read_group_values(cluster: Cluster, group: str, keys: Sequence[str]) -> dict[str, str | None]:
    """Return the values that any broker reports for some keys of a group."""
    (result,) = await _describe(cluster, Resource.GROUP, [group], keys, None)
    check(cluster.side, result)
    return {config.name: config.value for config in result.configs if config.name in keys}


async def subtract_group_value(cluster: Cluster, group: str, key: str, value: str) -> None:
    """Remove items from a group's config that is a list."""
    configs = [{"name": key, "config_operation": _SUBTRACT, "value": value}]
    body = {"resources": [{"resource_type": Resource.GROUP, "resource_name": group, "configs": configs}]}
    response = await cluster.send(ApiKey.INCREMENTAL_ALTER_CONFIGS, body, None, ADMIN_TIMEOUT_S)
    for result in response.responses:
        check(cluster.side, result)


async def describe_settings(
    cluster: Cluster, names: Iterable[str], keys: Sequence[str] | None = None, broker: int | None = None
) -> dict[str, dict[str, Setting] | RequestError]:
    """Return the effective settings of each topic, or its error. By default, any broker reports all keys."""
    settings_by_topic: dict[str, dict[str, Setting] | RequestError] = {}
    remaining = iter(names)
    while next_names := list(itertools.islice(remaining, _TOPICS_PER_REQUEST)):
        for result in await _describe(cluster, Resource.TOPIC, next_names, keys, broker):
            if result.error_code:
                settings_by_topic[result.resource_name] = ResponseError(cluster.side, result)
                continue
            settings_by_topic[result.resource_name] = {
                config.name: Setting(config.value, is_explicit=config.config_source == _SET_ON_TOPIC)
                for config in result.configs
                if config.value is not None
            }
    return settings_by_topic


async def topic_settings(
    cluster: Cluster, name: str, keys: Sequence[str] | None = None, broker: int | None = None
) -> dict[str, Setting]:
    """Like `describe_settings`, for one topic."""
    return result_of((await describe_settings(cluster, [name], keys, broker))[name])


async def alter_settings(cluster: Cluster, name: str, settings: Mapping[str, str | None]) -> None:
    """Set some settings of a topic. None removes a setting."""
    configs = [
        {"name": key, "config_operation": _DELETE if value is None else _SET, "value": value}
        for key, value in settings.items()
    ]
    body = {"resources": [{"resource_type": Resource.TOPIC, "resource_name": name, "configs": configs}]}
    response = await cluster.send(ApiKey.INCREMENTAL_ALTER_CONFIGS, body, None, ADMIN_TIMEOUT_S)
    for result in response.responses:
        check(cluster.side, result)
