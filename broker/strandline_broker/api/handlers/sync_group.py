"""SyncGroup (key 14), versions 0-5.

Differences from Kafka: none known. The response is sent when the leader's assignment is committed.

Version notes: v3 static membership (KIP-345), v4 flexible, v5 requires the protocol type and name (KIP-559).

This is the second step of a classic group's rebalance, after JoinGroup. Every member sends the request, but only the member
that was chosen as the leader includes the assignments. The others wait for them.

The handler passes the request to the group's shard, which responds through a ticket.
"""

from strandline_broker.api.authorization import READ_GROUP
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import PendingGroupRequest
from strandline_broker.group import requests
from strandline_broker.group.requests import SyncRequest
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.SYNC_GROUP

_FIRST_WITH_PROTOCOL = 5


def handle(broker: BrokerApi, request: Request) -> PendingGroupRequest:
    """Store the group leader's assignments, and respond to each member with its own assignment."""
    body = request.body
    ticket = PendingGroupRequest(request, requests.sync_error)
    sync = SyncRequest(
        group_id=body.group_id,
        member_id=body.member_id,
        generation_id=body.generation_id,
        group_instance_id=getattr(body, "group_instance_id", None),
        protocol_type=getattr(body, "protocol_type", None),
        protocol_name=getattr(body, "protocol_name", None),
        assignments=tuple((entry.member_id, entry.assignment) for entry in body.assignments),
        api_version=request.version,
    )
    denial = broker.access.denial(request.connection, READ_GROUP, sync.group_id)
    if denial is not None:
        ticket.reject(denial.code)
    elif not sync.group_id:
        ticket.reject(ErrorCode.INVALID_GROUP_ID)
    elif request.version >= _FIRST_WITH_PROTOCOL and None in (sync.protocol_type, sync.protocol_name):
        ticket.reject(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    else:
        broker.groups.run(sync.group_id, ticket, lambda shard, now_ms: shard.sync_group(ticket, sync, now_ms))
    return ticket
