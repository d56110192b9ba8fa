"""ConsumerGroupDescribe (key 69), versions 0-1 (KIP-848).

Differences from Kafka: the response may show a change that is not committed yet. A classic group gets GROUP_ID_NOT_FOUND,
as in Kafka, and clients then use DescribeGroups. The client also needs Describe on every topic that is assigned.

Version notes: v1 member type (KIP-1099).
"""

from collections.abc import Awaitable

from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.group_descriptions import describe_groups
from strandline_broker.machine import Body
from strandline_protocol.apis import ApiKey

KEY = ApiKey.CONSUMER_GROUP_DESCRIBE


def handle(broker: BrokerApi, request: Request) -> Body | Awaitable[Body]:
    """Return the epochs, members and assignments of each distinct group."""

    def look_up(group_id: str) -> Body:
        return broker.groups.shard(group_id).describe_consumer_group(group_id)

    return describe_groups(broker, request, look_up)
