"""ConsumerGroupDescribe (key 69), versions 0-1 (KIP-848).

Differences from Kafka: the response may show a change that is not committed yet. A classic group gets GROUP_ID_NOT_FOUND,
as in Kafka, and clients then use DescribeGroups. The client also needs Describe on every topic that is assigned.

Version notes: v1 member type (KIP-1099).
"""

from __future__ import annotations

from collections.abc import Awaitable, Generator, Mapping
from typing import Any

from strandline_broker.api.answer_rows import encode_limited_rows
from strandline_broker.api.authorization import DESCRIBE_GROUP, DESCRIBE_TOPIC, NOT_REQUESTED
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import check_consumer_protocol
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.group.requests import consumer_describe_error
from strandline_broker.security.acl import ResourceType
from strandline_broker.wire.apis import ApiKey
from strandline_broker.wire.cold import encode_row

KEY = ApiKey.CONSUMER_GROUP_DESCRIBE

# Approximate microseconds of work between two pauses, for one member, and for each topic in its assignments.
_SLICE_WORK = 3_000
_MEMBER_WORK = 12
_TOPIC_WORK = 3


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


def _describe(broker: BrokerApi, request: Request, group_id: str) -> Generator[None, None, Mapping[str, Any]]:
    """Build a group's row, with pauses between slices of its members."""
    access, connection = broker.access, request.connection
    try:
        access.check(connection, DESCRIBE_GROUP, group_id)
        if not group_id:
            raise KafkaError(ErrorCode.INVALID_GROUP_ID)
        check_consumer_protocol(broker, group_id)
        group = broker.groups.shard(group_id).describe_consumer_group(group_id)
        members, work = [], 0
        authorized: set[str] = set()
        for member in group["members"]:
            if work >= _SLICE_WORK:
                work = 0
                yield
            topics = (
                member["assignment"]["topic_partitions"] + member["target_assignment"]["topic_partitions"]
            )
            for topic in topics:
                if topic["topic_name"] not in authorized:
                    access.check(connection, DESCRIBE_TOPIC, topic["topic_name"])
                    authorized.add(topic["topic_name"])
                work += _TOPIC_WORK + len(topic["partitions"]) // 8
            members.append(encode_row(KEY, request.version, "groups.members", member))
            work += _MEMBER_WORK + len(member["subscribed_topic_names"]) // 4
    except KafkaError as error:
        return consumer_describe_error(group_id, error)
    wanted = request.body.include_authorized_operations
    allowed = access.operations(connection, ResourceType.GROUP, group_id) if wanted else NOT_REQUESTED
    return {**group, "members": members, "authorized_operations": allowed}
