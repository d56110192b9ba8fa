"""LeaveGroup (key 13), versions 0-5.

Differences from Kafka: none known.

Version notes: v0-2 name one member, v3 several, by id or by group instance id (KIP-345), v4 flexible, v5 reason (KIP-800).

A consumer sends this request when it closes, so that its partitions are reassigned at once. An admin client sends it to
remove static members, which do not leave by themselves.

The handler passes the request to the group's shard, which responds through a ticket.
"""

from strandline_broker.api.authorization import READ_GROUP
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import PendingGroupRequest
from strandline_broker.group import requests
from strandline_broker.group.requests import LeaveRequest, LeavingMember
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.LEAVE_GROUP

_FIRST_WITH_MEMBERS = 3
"""The first version that has a list of members instead of one member id."""


def handle(broker: BrokerApi, request: Request) -> PendingGroupRequest:
    """Remove members from a group without waiting for their session timeouts."""
    body = request.body
    ticket = PendingGroupRequest(request, requests.leave_error)
    members: tuple[LeavingMember, ...]
    if request.version < _FIRST_WITH_MEMBERS:
        members = (LeavingMember(body.member_id),)
    else:
        members = tuple(
            LeavingMember(member.member_id, member.group_instance_id, getattr(member, "reason", None))
            for member in body.members
        )
    leave = LeaveRequest(body.group_id, members, request.version)
    denial = broker.access.denial(request.connection, READ_GROUP, leave.group_id)
    if denial is not None:
        ticket.reject(denial.code)
    elif not leave.group_id:
        ticket.reject(ErrorCode.INVALID_GROUP_ID)
    else:
        broker.groups.run(
            leave.group_id, ticket, lambda shard, now_ms: shard.leave_group(ticket, leave, now_ms)
        )
    return ticket
