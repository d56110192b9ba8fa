"""JoinGroup (key 11), versions 0-9.

Differences from Kafka: a consumer group that becomes a classic group always rebalances, even after a failover. Until
that rebalance completes, a member's assignment is what the member owns, and not its target. The response is sent when the
group's next generation is formed.

Version notes: v1 rebalance timeout (KIP-62; v0 uses the session timeout), v4 MEMBER_ID_REQUIRED for members without an id
(KIP-394), v5 static membership (KIP-345), v6 flexible, v7 protocol type in the response (KIP-559), v8 reason (KIP-800), v9
skip assignment (KIP-814).

A rebalance of a classic group has two steps. First, all members send JoinGroup. The coordinator collects them into a
*generation*, the numbered set of current members, and chooses one as the leader. Then the leader distributes the partitions
with SyncGroup.

The handler passes the request to the group's shard, which responds through a ticket.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import READ_GROUP
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import PendingGroupRequest
from strandline_broker.group import requests
from strandline_broker.group.requests import JoinRequest
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.JOIN_GROUP


def handle(broker: BrokerApi, request: Request) -> PendingGroupRequest:
    """Add a member to a group, and respond with the new generation."""
    body = request.body

    def error_response(code: ErrorCode) -> Mapping[str, Any]:
        return requests.for_join_version(requests.join_error(body.member_id, code), request.version)

    ticket = PendingGroupRequest(request, error_response)
    denial = broker.access.denial(request.connection, READ_GROUP, body.group_id)
    if denial is not None:
        ticket.reject(denial.code)
        return ticket
    if not body.group_id:
        ticket.reject(ErrorCode.INVALID_GROUP_ID)
        return ticket
    join = JoinRequest(
        group_id=body.group_id,
        member_id=body.member_id,
        session_timeout_ms=request.milliseconds("session_timeout", -1),
        rebalance_timeout_ms=request.milliseconds("rebalance_timeout", -1),
        protocol_type=body.protocol_type,
        protocols=tuple((protocol.name, protocol.metadata) for protocol in body.protocols),
        group_instance_id=getattr(body, "group_instance_id", None),
        client_id=request.client_id or "",
        # Kafka reports a host with a leading slash, as Java prints an address.
        client_host=f"/{request.connection.peer[0]}",
        reason=getattr(body, "reason", None),
        api_version=request.version,
    )
    # The first function joins the group. The second checks beforehand that the broker's limits leave room for the member.
    broker.groups.run(
        join.group_id,
        ticket,
        lambda shard, now_ms: shard.join_group(ticket, join, now_ms),
        lambda limits, shard: limits.reserve_member(shard, join),
    )
    return ticket
