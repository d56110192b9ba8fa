"""AlterShareGroupOffsets (key 91), version 0 (KIP-932).

Differences from Kafka: a negative start offset gets INVALID_REQUEST. As in Kafka, the group must be empty, and is created
if it does not exist.

An administrator sets a share group's start offsets to replay or skip records.

The handler builds the whole response first, with one row for each partition. A partition that is denied, unknown or invalid
has its error from the start. The others are passed to the group coordinator, which runs one change of a group at a time,
and their rows are then updated with its results.
"""

from typing import Any

from strandline_broker.api.authorization import READ_GROUP, READ_TOPIC
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import (
    ZERO_UUID,
    PendingGroupRequest,
    Row,
    check_group_id,
    error_fields,
    share_offsets_error,
)
from strandline_broker.machine import Body
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.ALTER_SHARE_GROUP_OFFSETS


def handle(broker: BrokerApi, request: Request) -> PendingGroupRequest | Body:
    """Set the start offsets of a share group, and discard its acknowledgements and delivery counts."""
    group_id = request.body.group_id
    try:
        broker.access.check(request.connection, READ_GROUP, group_id)
        check_group_id(group_id)
    except KafkaError as error:
        return share_offsets_error(error.code, error.message)
    start_offsets: dict[tuple[bytes, int], int] = {}
    topics = [_collect_start_offsets(broker, request, topic, start_offsets) for topic in request.body.topics]
    codes = {row["error_code"] for topic in topics for row in topic["partitions"]}
    # Resetting offsets creates a group that does not exist. A client that may read none of the topics must not cause that,
    # so its request ends here.
    if codes == {ErrorCode.TOPIC_AUTHORIZATION_FAILED}:
        return {**error_fields(ErrorCode.NONE), "responses": topics}
    leader_epochs = _leader_epochs(broker, topics)
    lifecycle = broker.groups.share_lifecycle

    async def reset() -> Body:
        """Reset the offsets and complete the rows. The coordinator calls this when it is this request's turn."""
        try:
            outcomes = await lifecycle.reset_offsets(group_id, start_offsets, leader_epochs)
        except KafkaError as error:
            return share_offsets_error(error.code, error.message)
        for topic in topics:
            for row in topic["partitions"]:
                if not row["error_code"]:
                    key = topic["topic_id"].bytes, row["partition_index"]
                    # A partition has no outcome if its topic was deleted in the meantime. `|=` updates the row in `topics`.
                    row |= error_fields(outcomes.get(key, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
        return {**error_fields(ErrorCode.NONE), "responses": topics}

    ticket = PendingGroupRequest(request, share_offsets_error)
    lifecycle.submit(group_id, ticket, reset)
    return ticket


def _leader_epochs(broker: BrokerApi, topics: list[Row]) -> dict[tuple[bytes, int], int]:
    """Return the current leader epoch of each accepted partition, by topic id and partition index.

    The coordinator initializes each partition's new state with this epoch. `topics` are the entries of the response, in
    which an accepted partition has no error.
    """
    epochs: dict[tuple[bytes, int], int] = {}
    for topic in topics:
        for row in topic["partitions"]:
            if row["error_code"]:
                continue
            index = row["partition_index"]
            state = broker.view.partition(topic["topic_name"], index)
            if state:
                epochs[topic["topic_id"].bytes, index] = state.leader_epoch
    return epochs


def _collect_start_offsets(
    broker: BrokerApi, request: Request, topic: Any, start_offsets: dict[tuple[bytes, int], int]
) -> Row:
    """Return a topic's entry in the response, and add its valid partitions to `start_offsets`."""
    denial = broker.access.denial(request.connection, READ_TOPIC, topic.topic_name)
    topic_view = None if denial else broker.view.topic_by_name(topic.topic_name)
    rows = []
    for partition in topic.partitions:
        if denial is not None:
            fields = error_fields(denial.code, denial.message)
        elif topic_view is None or not 0 <= partition.partition_index < topic_view.partition_count:
            fields = error_fields(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        elif partition.start_offset < 0:
            fields = error_fields(
                ErrorCode.INVALID_REQUEST,
                "A start offset cannot be negative. To return to share.auto.offset.reset, delete the group's offsets.",
            )
        else:
            fields = error_fields(ErrorCode.NONE)
            start_offsets[topic_view.topic_id.bytes, partition.partition_index] = partition.start_offset
        rows.append({"partition_index": partition.partition_index, **fields})
    topic_id = ZERO_UUID if topic_view is None else topic_view.topic_id
    return {"topic_name": topic.topic_name, "topic_id": topic_id, "partitions": rows}
