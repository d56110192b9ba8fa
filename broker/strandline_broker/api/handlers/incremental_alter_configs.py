"""IncrementalAlterConfigs (key 44), versions 0-1 (KIP-339).

Differences from Kafka: the response is sent when the topic's partitions have the new settings, or when the operator rejects
them. Topics that `Cluster.spec.kafkaAdmin` protects return POLICY_VIOLATION, and only the throttles of internal topics can
be changed. Clients can set the replication throttle rates for one broker or for all. With `kafkaAdmin: All`, they can also
set `max.connections`, `max.connections.per.ip` and `producer.id.expiration.ms` for one broker or for all, and the topic
defaults (such as `log.retention.ms`) for all brokers. Unknown broker settings, which Kafka stores, are rejected with
INVALID_REQUEST, and so are loggers and client metrics. `min.insync.replicas` must not exceed the replication factor
(INVALID_CONFIG). A setting that repeats an inherited value is always valid, so tools can write back what DescribeConfigs
reports as writable. If that value is not valid as an override, it is not stored, and the resource keeps inheriting it.

Version notes: v1 flexible.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.configs import alter, changes_of
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.wire.apis import ApiKey

KEY = ApiKey.INCREMENTAL_ALTER_CONFIGS


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Change the configuration of each resource key by key."""
    changes = changes_of(request.body.resources, replace=False)
    rows = await alter(broker, request.connection, changes, validate_only=request.body.validate_only)
    return {"responses": rows}
