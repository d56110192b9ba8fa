"""DescribeGroups (key 15), versions 0-6.

Differences from Kafka: none known.

Version notes: v3 authorized operations (KIP-430), v4 static membership, v5 flexible, v6 GROUP_ID_NOT_FOUND with a message
instead of the state Dead (KIP-1043).

This request describes groups of the classic protocol, whose members use JoinGroup and SyncGroup. The group coordinator
builds each description from its memory. The handler adds the permission check and, if the client asks for them, the
operations that the client may perform on the group.

A description includes every member's metadata and assignment, so it can be large. `encode_limited_rows` limits the size of
the response, and lets other clients be served while a long one is built.
"""

from collections.abc import Awaitable, Mapping
from typing import Any

from strandline_broker.api.answer_rows import encode_limited_rows
from strandline_broker.api.authorization import DESCRIBE_GROUP, NOT_REQUESTED
from strandline_broker.api.context import BrokerApi, Request
from strandline_cluster.access.acl import ResourceType
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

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
    """Return a group's row, which has an error if the client is denied or this broker cannot describe the group."""
    access, connection = broker.access, request.connection
    try:
        access.check(connection, DESCRIBE_GROUP, group_id)
        # The shard is the part of the coordinator that has this group. It needs the request's version, because that decides
        # whether an unknown group is an error or has the state Dead.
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
