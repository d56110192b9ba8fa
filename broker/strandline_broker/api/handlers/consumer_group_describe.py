"""ConsumerGroupDescribe (key 69), versions 0-1 (KIP-848).

Differences from Kafka: the response may show a change that is not committed yet. A classic group gets GROUP_ID_NOT_FOUND,
as in Kafka, and clients then use DescribeGroups. The client also needs Describe on every topic that is assigned.

Version notes: v1 member type (KIP-1099).
"""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from typing import Any

from strandline_broker.api.answer_rows import encode_limited_rows
from strandline_broker.api.authorization import DESCRIBE_GROUP, DESCRIBE_TOPIC, NOT_REQUESTED
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import check_consumer_protocol
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.group.requests import consumer_describe_error
from strandline_broker.security.acl import ResourceType
from strandline_broker.wire.apis import ApiKey

KEY = ApiKey.CONSUMER_GROUP_DESCRIBE


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any] | Awaitable[Mapping[str, Any]]:
    """Return the epochs, members and assignments of each distinct group."""
    return encode_limited_rows(
        request,
        "groups",
        dict.fromkeys(request.body.group_ids),
        describe=lambda group_id: _describe(broker, request, group_id),
        error_row=consumer_describe_error,
        build_response=lambda rows: {"groups": rows},
    )


def _describe(broker: BrokerApi, request: Request, group_id: str) -> Mapping[str, Any]:
    access, connection = broker.access, request.connection
    try:
        access.check(connection, DESCRIBE_GROUP, group_id)
        if not group_id:
            raise KafkaError(ErrorCode.INVALID_GROUP_ID)
        check_consumer_protocol(broker, group_id)
        group = broker.groups.shard(group_id).describe_consumer_group(group_id)
        for name in _assigned_topics(group):
            access.check(connection, DESCRIBE_TOPIC, name)
    except KafkaError as error:
        return consumer_describe_error(group_id, error)
    wanted = request.body.include_authorized_operations
    allowed = access.operations(connection, ResourceType.GROUP, group_id) if wanted else NOT_REQUESTED
    return {**group, "authorized_operations": allowed}


def _assigned_topics(group: Mapping[str, Any]) -> dict[str, None]:
    return {
        topic["topic_name"]: None
        for member in group["members"]
        for field in ("assignment", "target_assignment")
        for topic in member[field]["topic_partitions"]
    }
