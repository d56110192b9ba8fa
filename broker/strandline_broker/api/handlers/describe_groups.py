"""DescribeGroups (key 15), versions 0-6.

Differences from Kafka: none known.

Version notes: v3 authorized operations (KIP-430), v4 static membership, v5 flexible, v6 GROUP_ID_NOT_FOUND with a message
instead of the state Dead (KIP-1043).
"""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from typing import Any

from strandline_broker.api.answer_rows import encode_limited_rows
from strandline_broker.api.authorization import DESCRIBE_GROUP, NOT_REQUESTED
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.wire.apis import ApiKey
from strandline_cluster.acl import ResourceType

KEY = ApiKey.DESCRIBE_GROUPS


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any] | Awaitable[Mapping[str, Any]]:
    """Return the state and members of each distinct group."""
    show_operations = getattr(request.body, "include_authorized_operations", False)
    return encode_limited_rows(
        request,
        "groups",
        dict.fromkeys(request.body.groups),
        describe=lambda group_id: _describe(broker, request, group_id, show_operations=show_operations),
        error_row=_error_row,
        build_response=lambda rows: {"groups": rows},
    )


def _describe(
    broker: BrokerApi, request: Request, group_id: str, *, show_operations: bool
) -> Mapping[str, Any]:
    access, connection = broker.access, request.connection
    try:
        access.check(connection, DESCRIBE_GROUP, group_id)
        group = broker.groups.shard(group_id).describe_group(group_id, request.version)
    except KafkaError as error:
        return _error_row(group_id, error)
    if group["error_code"] is not ErrorCode.NONE:
        return group
    operations = NOT_REQUESTED
    if show_operations:
        operations = access.operations(connection, ResourceType.GROUP, group_id)
    return {**group, "authorized_operations": operations}


def _error_row(group_id: str, error: KafkaError) -> Mapping[str, Any]:
    return {
        "error_code": error.code,
        "error_message": error.message or None,
        "group_id": group_id,
        "group_state": "",
        "protocol_type": "",
        "protocol_data": "",
        "members": [],
    }
