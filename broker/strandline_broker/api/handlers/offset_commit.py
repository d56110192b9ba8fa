"""OffsetCommit (key 8), versions 2-10.

Differences from Kafka: a member of a consumer group may commit with an older epoch for partitions that it has owned since
that epoch (KIP-1251). The response is sent when the offsets are durable. In a mirrored topic, the groups
`cut-over.state` and `<topic>.mirror` also need AlterConfigs on the topic.

Version notes: v2-4 retention time, v5 without it (KIP-211), v6 leader epochs (KIP-320), v7 static membership, v8 flexible,
v9 GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH (KIP-848), v10 topic ids instead of names.

A consumer sends this request to store how far it has read, so that its group can resume there. The handler rejects the
partitions that do not exist or that the client may not read, and passes the rest to the group coordinator. The rejected
partitions are then merged into the coordinator's response, so the client gets a result for each.

The handler passes the request to the group's shard, which responds through a ticket.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api import groups
from strandline_broker.api.authorization import READ_GROUP
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import PendingGroupRequest
from strandline_broker.group import requests
from strandline_broker.group.requests import CommitRequest, PartitionCommit, TopicCommit
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.OFFSET_COMMIT


def handle(broker: BrokerApi, request: Request) -> PendingGroupRequest:
    """Commit the offsets of existing partitions, and return an error code for each partition."""
    body = request.body
    group_denial = broker.access.denial(request.connection, READ_GROUP, body.group_id)
    if group_denial is not None:
        return _reject_all(request, group_denial.code)
    topics, rejected = _split_topics(broker, request)
    commit = CommitRequest(
        group_id=body.group_id,
        topics=topics,
        member_id=body.member_id,
        generation_id=body.generation_id_or_member_epoch,
        group_instance_id=getattr(body, "group_instance_id", None),
        retention_time_ms=request.milliseconds("retention_time", -1),
        api_version=request.version,
    )

    def error_response(code: ErrorCode) -> Mapping[str, Any]:
        return requests.commit_error(commit, code)

    ticket = PendingGroupRequest(request, error_response, groups.merge_topics(rejected))
    if not topics:
        # Nothing is left to commit. The ticket adds the rejected partitions to this empty response.
        ticket.respond({"topics": []})
    else:
        broker.groups.run(
            commit.group_id,
            ticket,
            lambda shard, now_ms: shard.commit_offsets(ticket, commit, now_ms),
            lambda limits, shard: limits.reserve_offsets(shard, commit),
        )
    return ticket


def _reject_all(request: Request, code: ErrorCode) -> PendingGroupRequest:
    """Return `code` for every requested partition, whether or not it exists."""
    rows = []
    for topic in request.body.topics:
        partitions = [groups.error_row(partition.partition_index, code) for partition in topic.partitions]
        rows.append(groups.rejected_topic(topic, getattr(topic, "name", ""), partitions))
    ticket = PendingGroupRequest(request, lambda _: {"topics": rows})
    ticket.reject(code)
    return ticket


def _split_topics(broker: BrokerApi, request: Request) -> tuple[tuple[TopicCommit, ...], list[groups.Row]]:
    """Return the topics to commit, and the error entries of unknown or unauthorized partitions."""
    view = broker.view
    accepted: list[TopicCommit] = []
    rejected: list[groups.Row] = []
    for topic in request.body.topics:
        # From v10 on, a request names topics by id. The name is None if no topic has that id.
        name = groups.name_of(view, topic)
        topic_view = view.topic_by_name(name) if name is not None else None
        # Store the topic id in every request version, so that a recreated topic does not inherit the offset.
        topic_id = topic_view.topic_id if topic_view is not None else groups.id_of(topic)
        denial = groups.commit_denial(broker, request, name) if name is not None else None
        if denial is not None:
            rows = [
                groups.error_row(partition.partition_index, denial.code) for partition in topic.partitions
            ]
            rejected.append(groups.rejected_topic(topic, getattr(topic, "name", ""), rows))
            continue
        error_rows: list[groups.Row] = []
        commits: list[PartitionCommit] = []
        for partition in topic.partitions:
            index = partition.partition_index
            if name is None:
                error_rows.append(groups.error_row(index, ErrorCode.UNKNOWN_TOPIC_ID))
            elif not groups.has_partition(view, name, index):
                error_rows.append(groups.error_row(index, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
            else:
                epoch = getattr(partition, "committed_leader_epoch", -1)
                commits.append(
                    PartitionCommit(index, partition.committed_offset, epoch, partition.committed_metadata)
                )
        if error_rows:
            rejected.append({"name": name or "", "topic_id": topic_id, "partitions": error_rows})
        if commits:
            assert name is not None, "only known topics have partitions"
            accepted.append(TopicCommit(name, tuple(commits), topic_id))
    return tuple(accepted), rejected
