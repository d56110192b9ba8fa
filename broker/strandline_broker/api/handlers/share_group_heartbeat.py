"""ShareGroupHeartbeat (key 76), version 1 (KIP-932).

Differences from Kafka: the heartbeat interval is short while subscribed partitions are being initialized, so that the
member receives them sooner. Partitions that are added to a topic start at their first record, whatever
`share.auto.offset.reset` is. The assignor balances all topics that have the same subscribers together.

This one request manages the membership of a share group. A member joins with epoch 0, leaves with epoch -1, and otherwise
repeats its current epoch. The coordinator assigns the partitions and returns them in the response.

The handler passes the request to the group's shard, which responds through a ticket.
"""

from strandline_broker.api.authorization import DESCRIBE_TOPIC, READ_GROUP
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import PendingGroupRequest
from strandline_broker.group.requests import ShareHeartbeatRequest, consumer_heartbeat_error
from strandline_broker.group.share.heartbeat import validate
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import KafkaError

KEY = ApiKey.SHARE_GROUP_HEARTBEAT


def handle(broker: BrokerApi, request: Request) -> PendingGroupRequest:
    """Join, stay in or leave a share group, and respond with the member's epoch and assignment."""
    body, connection = request.body, request.connection
    topic_names = body.subscribed_topic_names
    heartbeat = ShareHeartbeatRequest(
        group_id=body.group_id,
        member_id=body.member_id,
        member_epoch=body.member_epoch,
        rack_id=body.rack_id,
        # None means that the subscription has not changed since the last heartbeat.
        topic_names=None if topic_names is None else frozenset(topic_names),
        client_id=request.client_id or "",
        client_host=f"/{connection.peer[0]}",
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
    broker.groups.run(
        heartbeat.group_id,
        ticket,
        lambda shard, now_ms: shard.share_heartbeat(ticket, heartbeat, now_ms),
        lambda limits, shard: limits.reserve_share_member(shard, heartbeat),
    )
    # A share consumer cannot use the id of a consumer group. librdkafka hides that error message, so the broker logs it.
    broker.groups.share_lifecycle.warn_if_consumer_group(heartbeat.group_id, heartbeat.client_host)
    # The heartbeat may have subscribed to partitions that must be initialized. Start the group's background task if so.
    broker.groups.share_lifecycle.resume(heartbeat.group_id)
    return ticket
