"""IncrementalAlterConfigs (key 44), versions 0-1 (KIP-339).

Differences from Kafka: the response is sent when the topic's partitions have the new settings, or when the operator rejects
them. Topics that `Cluster.spec.kafkaAdmin` protects return POLICY_VIOLATION, and only the throttles of internal topics can
be changed. Clients can set the replication throttle rates for one broker or for all. With `kafkaAdmin: All`, they can also
set `max.connections`, `max.connections.per.ip` and `producer.id.expiration.ms` for one broker or for all, and the topic
defaults (such as `log.retention.ms`) for all brokers. Unknown broker settings, which Kafka stores, are rejected with
INVALID_REQUEST, and so are loggers and client metrics. `min.insync.replicas` must not exceed the replication factor
(INVALID_CONFIG). A setting that repeats an inherited value is always valid, so tools can write back what DescribeConfigs
reports as writable. If that value is not valid as an override, it is not stored, and the resource keeps inheriting it.
A request with only a SUBTRACT on a group's key `strandline.exhausted.TOPIC-PARTITION` reports a requeue
(`api.exhausted_records`).

Version notes: v1 flexible.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api import exhausted_records
from strandline_broker.api.configs import ConfigChange, ConfigOperation, ResourceType, alter, changes_of
from strandline_broker.api.context import BrokerApi, Request
from strandline_cluster.settings.group_config import EXHAUSTED_PREFIX
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.INCREMENTAL_ALTER_CONFIGS


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Change the configuration of each resource key by key."""
    changes = changes_of(request.body.resources, replace=False)
    if len(changes) == 1 and _reports_requeue(changes[0]):
        return {"responses": [await _remove_exhausted(broker, request, changes[0])]}
    rows = await alter(broker, request.connection, changes, validate_only=request.body.validate_only)
    return {"responses": rows}


def _reports_requeue(change: ConfigChange) -> bool:
    if change.resource_type != ResourceType.GROUP or len(change.steps) != 1:
        return False
    (step,) = change.steps
    return step.operation == ConfigOperation.SUBTRACT and step.name.startswith(EXHAUSTED_PREFIX)


async def _remove_exhausted(broker: BrokerApi, request: Request, change: ConfigChange) -> dict[str, Any]:
    (step,) = change.steps
    group_id, validate_only = change.resource_name, request.body.validate_only
    row = {"resource_type": change.resource_type, "resource_name": group_id}
    try:
        await exhausted_records.remove(
            broker, request.connection, group_id, step.name, step.value or "", validate_only=validate_only
        )
    except KafkaError as error:
        return row | {"error_code": error.code, "error_message": error.message or None}
    return row | {"error_code": ErrorCode.NONE, "error_message": None}
