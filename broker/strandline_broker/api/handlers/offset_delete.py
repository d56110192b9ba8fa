"""OffsetDelete (key 47), version 0 (KIP-496).

Differences from Kafka: none known.

An admin client sends this request to remove the offsets of topics that a group no longer reads. The handler rejects the
partitions that do not exist or that the client may not read, and passes the rest to the group coordinator. The rejected
partitions are then merged into the coordinator's response, so the client gets a result for each.

The coordinator responds through a ticket.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api import groups
from strandline_broker.api.authorization import DELETE_GROUP, READ_TOPIC
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import PendingGroupRequest
from strandline_broker.group import requests
from strandline_broker.group.requests import DeleteOffsetsRequest, TopicPartitions
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.OFFSET_DELETE


def handle(broker: BrokerApi, request: Request) -> PendingGroupRequest:
    """Delete a group's offsets, except for topics that its members subscribe to."""
    connection = request.connection
    group_denial = broker.access.denial(connection, DELETE_GROUP, request.body.group_id)
    if group_denial is not None:
        ticket = PendingGroupRequest(request, requests.delete_offsets_error)
        ticket.reject(group_denial.code)
        return ticket
    accepted: list[TopicPartitions] = []
    rejected: list[groups.Row] = []
    for topic in request.body.topics:
        denial = broker.access.denial(connection, READ_TOPIC, topic.name)
        if denial is not None:
            rows = [
                groups.error_row(partition.partition_index, denial.code) for partition in topic.partitions
            ]
            rejected.append(groups.rejected_topic(topic, topic.name, rows))
            continue
        indexes = [partition.partition_index for partition in topic.partitions]
        known = [index for index in indexes if groups.has_partition(broker.view, topic.name, index)]
        missing = [index for index in indexes if not groups.has_partition(broker.view, topic.name, index)]
        if known:
            accepted.append(TopicPartitions(topic.name, tuple(known)))
        if missing:
            rows = [groups.error_row(index, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION) for index in missing]
            rejected.append(groups.rejected_topic(topic, topic.name, rows))
    add_rejected = groups.merge_topics(rejected)

    def complete_response(body: Mapping[str, Any]) -> Mapping[str, Any]:
        # As in Kafka, a response with a top-level error has no partition errors.
        has_group_error = body["error_code"] is not ErrorCode.NONE
        merged = body
        if add_rejected is not None and not has_group_error:
            merged = add_rejected(body)
        # The merged entries may have a topic id, for which this response has no field.
        topics = [{"name": topic["name"], "partitions": topic["partitions"]} for topic in merged["topics"]]
        return {**merged, "topics": topics}

    ticket = PendingGroupRequest(request, requests.delete_offsets_error, complete_response)
    if rejected and not accepted:
        # Nothing is left to delete. The ticket adds the rejected partitions to this empty response.
        ticket.respond({"error_code": ErrorCode.NONE, "topics": []})
        return ticket
    delete = DeleteOffsetsRequest(request.body.group_id, tuple(accepted))
    broker.groups.run(
        delete.group_id, ticket, lambda shard, now_ms: shard.delete_offsets(ticket, delete, now_ms)
    )
    return ticket
