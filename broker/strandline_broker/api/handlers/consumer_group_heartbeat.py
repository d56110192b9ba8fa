"""ConsumerGroupHeartbeat (key 68), versions 0-1 (KIP-848).

Differences from Kafka: a large group's target assignment is computed after the heartbeat, so the member receives it with a
later one. A static member may rejoin with epoch 0 under its current member id. Regular expressions are also resolved again
when ACLs change, and never with the permissions of a classic member. If a member changes to an expression that matches
nothing, its partitions move to the other members. A classic group that is upgraded with an unfinished assignment always
gets a new one. As in Kafka, the assignors ignore racks.

Version notes: v1 regular expressions, and member ids that the client generates (KIP-1082).

In the consumer group protocol, this one request replaces JoinGroup, SyncGroup, Heartbeat and LeaveGroup. The member's epoch
tells what it wants: 0 joins the group, a negative epoch leaves it, and a positive one continues the membership. A member
sends most fields only when they change, so None means "as before" and differs from an empty list.

The handler translates the request, checks the permissions and passes it to the group coordinator. The coordinator responds
later through a ticket (`api.groups`).
"""

from collections.abc import Iterable
from functools import partial
from typing import Any

from strandline_broker.api.authorization import DESCRIBE_TOPIC, READ_GROUP
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import PendingGroupRequest, id_of
from strandline_broker.group.consumer.heartbeat import validate
from strandline_broker.group.requests import ConsumerHeartbeatRequest, consumer_heartbeat_error
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import KafkaError

KEY = ApiKey.CONSUMER_GROUP_HEARTBEAT


def handle(broker: BrokerApi, request: Request) -> PendingGroupRequest:
    """Join, stay in or leave a consumer group, and respond with the member's epoch and assignment."""
    body, connection = request.body, request.connection
    topic_names = body.subscribed_topic_names
    heartbeat = ConsumerHeartbeatRequest(
        group_id=body.group_id,
        member_id=body.member_id,
        member_epoch=body.member_epoch,
        instance_id=body.instance_id,
        rack_id=body.rack_id,
        rebalance_timeout_ms=request.milliseconds("rebalance_timeout", -1),
        topic_names=None if topic_names is None else frozenset(topic_names),
        pattern=getattr(body, "subscribed_topic_regex", None),
        assignor=body.server_assignor,
        owned=None if body.topic_partitions is None else _partitions_by_topic_id(body.topic_partitions),
        client_id=request.client_id or "",
        client_host=f"/{connection.peer[0]}",  # Kafka reports a host as Java prints it, with a leading slash
        # Only the coordinator knows which topics a regular expression matches, so it must check those itself.
        may_describe=partial(broker.access.may, connection, DESCRIBE_TOPIC),
        api_version=request.version,
    )
    ticket = PendingGroupRequest(request, consumer_heartbeat_error)
    try:
        broker.access.check(connection, READ_GROUP, heartbeat.group_id)
        for name in topic_names or ():
            broker.access.check(connection, DESCRIBE_TOPIC, name)
        validate(heartbeat)
    except KafkaError as error:
        ticket.respond(consumer_heartbeat_error(error.code, error.message))
        return ticket
    # The coordinator first calls the second function, which reserves memory for a new or growing member and may reject the
    # heartbeat. It then calls the first function on the shard, the part of the coordinator that has this group.
    broker.groups.run(
        heartbeat.group_id,
        ticket,
        lambda shard, now_ms: shard.consumer_heartbeat(ticket, heartbeat, now_ms),
        lambda limits, shard: limits.reserve_consumer(shard, heartbeat),
    )
    return ticket


def _partitions_by_topic_id(topics: Iterable[Any]) -> dict[bytes, frozenset[int]]:
    """Return partitions by topic id. A request may list a topic more than once."""
    partitions_by_topic: dict[bytes, set[int]] = {}
    for topic in topics:
        partitions_by_topic.setdefault(id_of(topic).bytes, set()).update(topic.partitions)
    return {topic_id: frozenset(partitions) for topic_id, partitions in partitions_by_topic.items()}
