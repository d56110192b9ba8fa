"""DeleteShareGroupOffsets (key 92), version 0 (KIP-932).

Differences from Kafka: a deletion that fails halfway is completed in the background.

This request deletes a group's share state, including its start offsets, for whole topics. The group must have
no members.

The handler rejects denied and unknown topics itself. It passes the others to the group coordinator, which runs one change
of a group at a time. The coordinator reports a result for each partition, but the response has only one row for each topic.
"""

from collections.abc import Mapping
from uuid import UUID

from strandline_broker.api.authorization import DELETE_GROUP, READ_TOPIC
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

KEY = ApiKey.DELETE_SHARE_GROUP_OFFSETS


def handle(broker: BrokerApi, request: Request) -> PendingGroupRequest | Body:
    """Delete the state of an empty share group for some topics."""
    group_id = request.body.group_id
    try:
        broker.access.check(request.connection, DELETE_GROUP, group_id)
        check_group_id(group_id)
    except KafkaError as error:
        return share_offsets_error(error.code, error.message)
    rows: list[Row] = []
    names_by_id: dict[bytes, str] = {}
    for name in dict.fromkeys(topic.topic_name for topic in request.body.topics):
        denial = broker.access.denial(request.connection, READ_TOPIC, name)
        if denial is not None:
            rows.append(_row(name, ZERO_UUID, denial.code, denial.message))
            continue
        topic_view = broker.view.topic_by_name(name)
        if topic_view is None:
            rows.append(_row(name, ZERO_UUID, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
        else:
            names_by_id[topic_view.topic_id.bytes] = name
    error_codes = {row["error_code"] for row in rows}
    is_every_topic_denied = not names_by_id and error_codes == {ErrorCode.TOPIC_AUTHORIZATION_FAILED}
    if is_every_topic_denied:
        return {**error_fields(ErrorCode.NONE), "responses": rows}
    lifecycle = broker.groups.share_lifecycle

    async def delete() -> Body:
        """Delete the state and complete the response. The coordinator calls this when it is this request's turn."""
        try:
            outcomes = await lifecycle.delete_offsets(group_id, names_by_id)
        except KafkaError as error:
            return share_offsets_error(error.code, error.message)
        code_by_topic = _first_error_by_topic(outcomes)
        for topic_id, name in names_by_id.items():
            if topic_id in code_by_topic:
                rows.append(_row(name, UUID(bytes=topic_id), code_by_topic[topic_id]))
            else:
                # The topic exists, but the group had no state for any of its partitions.
                unknown = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                rows.append(_row(name, ZERO_UUID, unknown, "There is no offset information to delete."))
        return {**error_fields(ErrorCode.NONE), "responses": rows}

    ticket = PendingGroupRequest(request, share_offsets_error)
    lifecycle.submit(group_id, ticket, delete)
    return ticket


def _first_error_by_topic(outcomes: Mapping[tuple[bytes, int], ErrorCode]) -> dict[bytes, ErrorCode]:
    """Reduce the results of partitions to one for each topic id: the first error, or NONE if all have succeeded."""
    code_by_topic: dict[bytes, ErrorCode] = {}
    for (topic_id, _), code in outcomes.items():
        if code_by_topic.get(topic_id, ErrorCode.NONE) == ErrorCode.NONE:
            code_by_topic[topic_id] = code
    return code_by_topic


def _row(name: str, topic_id: UUID, code: ErrorCode, message: str = "") -> Row:
    return {"topic_name": name, "topic_id": topic_id, **error_fields(code, message)}
