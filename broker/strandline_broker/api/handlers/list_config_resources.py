"""ListConfigResources (key 74), versions 0-1 (KIP-1142; version 0 was ListClientMetricsResources).

Differences from Kafka: there are no loggers and no client metrics to list.

Version notes: v0 lists client metrics only, v1 the requested resource types or all of them.

An admin client sends this request to learn which names it can pass to DescribeConfigs. The response lists all topics, the
live brokers, and the groups that have a configuration of their own.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from strandline_broker.api.authorization import DESCRIBE_CLUSTER_CONFIGS
from strandline_broker.api.brokers import live_brokers
from strandline_broker.api.configs import ResourceType
from strandline_broker.api.context import BrokerApi, Request
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.LIST_CONFIG_RESOURCES


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """List the configurable resources by type."""
    denial = broker.access.denial(request.connection, DESCRIBE_CLUSTER_CONFIGS)
    if denial is not None:
        return {"error_code": denial.code, "config_resources": []}
    supported_types: set[int] = {ResourceType.CLIENT_METRICS} if request.version == 0 else set(ResourceType)
    # An empty list requests every type that this version supports.
    requested_types = set(getattr(request.body, "resource_types", ())) or supported_types
    if not requested_types <= supported_types:
        return {"error_code": ErrorCode.UNSUPPORTED_VERSION, "config_resources": []}
    listener = request.connection.listener.name
    return {
        "error_code": ErrorCode.NONE,
        "config_resources": [
            {"resource_name": name, "resource_type": int(kind)}
            for kind in sorted(requested_types)
            for name in _resource_names(broker, ResourceType(kind), listener)
        ],
    }


def _resource_names(broker: BrokerApi, kind: ResourceType, listener: str) -> Iterator[str]:
    """Yield the names of the resources of one type. Loggers and client metrics have none."""
    view = broker.view
    if kind is ResourceType.TOPIC:
        yield from sorted(view.topics)
    elif kind is ResourceType.BROKER:
        yield from (str(address.broker_id) for address in live_brokers(view, listener))
    elif kind is ResourceType.GROUP:
        yield from sorted(view.group_configs().by_group)
