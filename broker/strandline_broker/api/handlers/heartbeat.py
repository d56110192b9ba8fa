"""Heartbeat (key 12), versions 0-4.

Differences from Kafka: none known. While the group is loading, the response is NONE, so that members stay in the group.

Version notes: v3 static membership (KIP-345), v4 flexible.

Each member of a classic group sends heartbeats to show that it is alive. The error code REBALANCE_IN_PROGRESS tells the
member to join again.

The handler passes the request to the group's shard, which responds through a ticket.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import READ_GROUP
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import PendingGroupRequest
from strandline_broker.group import requests
from strandline_broker.group.requests import HeartbeatRequest
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.HEARTBEAT


def handle(broker: BrokerApi, request: Request) -> PendingGroupRequest:
    """Keep a member's session alive, and notify the member of a rebalance."""
    body = request.body
    ticket = PendingGroupRequest(request, _error_response)
    denial = broker.access.denial(request.connection, READ_GROUP, body.group_id)
    if denial is not None:
        ticket.reject(denial.code)
        return ticket
    if not body.group_id:
        ticket.reject(ErrorCode.INVALID_GROUP_ID)
        return ticket
    heartbeat = HeartbeatRequest(
        group_id=body.group_id,
        member_id=body.member_id,
        generation_id=body.generation_id,
        group_instance_id=getattr(body, "group_instance_id", None),
    )
    broker.groups.run(
        heartbeat.group_id, ticket, lambda shard, now_ms: shard.heartbeat(ticket, heartbeat, now_ms)
    )
    return ticket


def _error_response(code: ErrorCode) -> Mapping[str, Any]:
    """Build the response for an error. A coordinator that is still loading reports success, so that the member stays."""
    return requests.error_only(ErrorCode.NONE if code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS else code)
