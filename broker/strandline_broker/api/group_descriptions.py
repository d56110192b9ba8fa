"""Builds the responses of ConsumerGroupDescribe and ShareGroupDescribe, which have the same structure.

Each response has one entry, or *row*, for each group, and the row lists the group's members with their assignments. A
group can have thousands of members, and encoding them all at once would keep the event loop from serving other clients. A
row is therefore built by a generator, which encodes one member at a time and yields after about 3 ms of work. At each
yield, `api.answer_rows` lets the event loop run.

The generator reads no clock. It estimates the time from the numbers of members, topics and partitions.
"""

from collections.abc import Awaitable, Callable, Generator, Iterator

from strandline_broker.api.answer_rows import encode_limited_rows
from strandline_broker.api.authorization import DESCRIBE_GROUP, DESCRIBE_TOPIC, NOT_REQUESTED
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.group.requests import consumer_describe_error
from strandline_broker.machine import Body
from strandline_cluster.access.acl import ResourceType
from strandline_protocol.cold import encode_row
from strandline_protocol.errors import ErrorCode, KafkaError

_STEP_WORK = 3_000
"""The estimated microseconds of work after which the generator yields."""
_MEMBER_WORK_US = 12
"""The estimated cost of encoding one member. Every four topics that it subscribes to add a microsecond."""
_TOPIC_WORK_US = 3
"""The estimated cost of one topic in a member's assignments. Every eight partitions add a microsecond."""


def describe_groups(
    broker: BrokerApi, request: Request, look_up: Callable[[str], Body]
) -> Body | Awaitable[Body]:
    """Return a row for each distinct group. `look_up` returns a group's description, or raises KafkaError."""
    return encode_limited_rows(
        request,
        "groups",
        dict.fromkeys(request.body.group_ids),
        describe=lambda group_id: _describe_group(broker, request, group_id, look_up),
        error_row=consumer_describe_error,
        build_response=lambda rows: {"groups": rows},
    )


def _describe_group(
    broker: BrokerApi, request: Request, group_id: str, look_up: Callable[[str], Body]
) -> Generator[None, None, Body]:
    """Build a group's row, yield whenever a pause is due, and return the row.

    The row reveals the names of the assigned topics, so the client needs Describe on each of them as well as on the group.
    If it lacks one of these permissions, the whole group gets an error row.
    """
    access, connection = broker.access, request.connection
    try:
        access.check(connection, DESCRIBE_GROUP, group_id)
        if not group_id:
            raise KafkaError(ErrorCode.INVALID_GROUP_ID)
        group = look_up(group_id)
        members, work_us = [], 0
        authorized_topics: set[str] = set()
        for member in group["members"]:
            if work_us >= _STEP_WORK:
                work_us = 0
                yield
            for topic in _assigned_topics(member):
                if topic["topic_name"] not in authorized_topics:
                    access.check(connection, DESCRIBE_TOPIC, topic["topic_name"])
                    authorized_topics.add(topic["topic_name"])
                work_us += _TOPIC_WORK_US + len(topic["partitions"]) // 8
            members.append(encode_row(request.api_key, request.version, "groups.members", member))
            work_us += _MEMBER_WORK_US + len(member["subscribed_topic_names"]) // 4
    except KafkaError as error:
        return consumer_describe_error(group_id, error)
    allowed: int = NOT_REQUESTED
    if request.body.include_authorized_operations:
        allowed = access.operations(connection, ResourceType.GROUP, group_id)
    return {**group, "members": members, "authorized_operations": allowed}


def _assigned_topics(member: Body) -> Iterator[Body]:
    """Yield the topics of a member's current assignment, and then those of its target assignment, if it has one."""
    for assignment in (member["assignment"], member.get("target_assignment")):
        if assignment:
            yield from assignment["topic_partitions"]
