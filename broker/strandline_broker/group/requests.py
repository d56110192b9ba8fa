"""The group coordinator's requests and responses as plain values.

API handlers build these requests from decoded messages and pass them to `GroupShard`. The types are independent of the wire
format, but carry `api_version` if Kafka's behavior depends on it. Times are milliseconds, and -1 and "" mean the same as on
the wire. Responses are bodies with the field names of the newest version (see `wire.cold`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias
from uuid import UUID

from strandline_broker.errors import ErrorCode, KafkaError

UNKNOWN_MEMBER_ID = ""
NO_GENERATION = -1
ZERO_UUID = UUID(int=0)


@dataclass(frozen=True, slots=True)
class JoinRequest:
    """One JoinGroup request.

    `protocols` are (name, metadata) pairs in the member's order of preference. A `rebalance_timeout_ms` below 0
    (version 0 has none) means the session timeout. `client_host` is written as Kafka writes it: "/127.0.0.1".
    """

    group_id: str
    member_id: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocol_type: str
    protocols: tuple[tuple[str, bytes], ...]
    group_instance_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    reason: str | None = None
    api_version: int = 9


@dataclass(frozen=True, slots=True)
class SyncRequest:
    """One SyncGroup request; `assignments` are (member id, assignment) pairs and come from the group's leader only."""

    group_id: str
    member_id: str
    generation_id: int
    group_instance_id: str | None = None
    protocol_type: str | None = None
    protocol_name: str | None = None
    assignments: tuple[tuple[str, bytes], ...] = ()
    api_version: int = 5


@dataclass(frozen=True, slots=True)
class HeartbeatRequest:
    """One Heartbeat request."""

    group_id: str
    member_id: str
    generation_id: int
    group_instance_id: str | None = None


@dataclass(frozen=True, slots=True)
class LeavingMember:
    """A member that leaves, identified by member id. Admin clients may send only the group instance id."""

    member_id: str
    group_instance_id: str | None = None
    reason: str | None = None


@dataclass(frozen=True, slots=True)
class LeaveRequest:
    """One LeaveGroup request. Versions 0-2 name one member; its error then becomes the response's error."""

    group_id: str
    members: tuple[LeavingMember, ...]
    api_version: int = 5


@dataclass(frozen=True, slots=True)
class ConsumerHeartbeatRequest:
    """One ConsumerGroupHeartbeat request. None and -1 mean that a field is unchanged since the last heartbeat.

    `owned` has the member's partitions by topic id. `may_describe` tells whether the client may see a topic.
    """

    group_id: str
    member_id: str
    member_epoch: int
    instance_id: str | None = None
    rack_id: str | None = None
    rebalance_timeout_ms: int = -1
    topic_names: frozenset[str] | None = None
    pattern: str | None = None
    assignor: str | None = None
    owned: Mapping[bytes, frozenset[int]] | None = None
    client_id: str = ""
    client_host: str = ""
    may_describe: Callable[[str], bool] = lambda _: True
    api_version: int = 1


@dataclass(frozen=True, slots=True)
class ShareHeartbeatRequest:
    """One ShareGroupHeartbeat request. None means that a field is unchanged since the last heartbeat."""

    group_id: str
    member_id: str
    member_epoch: int
    rack_id: str | None = None
    topic_names: frozenset[str] | None = None
    client_id: str = ""
    client_host: str = ""


@dataclass(frozen=True, slots=True)
class PartitionCommit:
    """The offset a client commits for one partition."""

    partition: int
    offset: int
    leader_epoch: int = -1
    metadata: str | None = ""


@dataclass(frozen=True, slots=True)
class TopicCommit:
    """Offsets of one topic. `topic_id` is stored with the offset and echoed in the response (version 10 on)."""

    name: str
    partitions: tuple[PartitionCommit, ...]
    topic_id: UUID = ZERO_UUID


@dataclass(frozen=True, slots=True)
class CommitRequest:
    """One OffsetCommit request. `retention_time_ms` exists only in versions 2-4, and -1 selects the default."""

    group_id: str
    topics: tuple[TopicCommit, ...]
    member_id: str = ""
    generation_id: int = NO_GENERATION
    group_instance_id: str | None = None
    retention_time_ms: int = -1
    api_version: int = 9


@dataclass(frozen=True, slots=True)
class TopicPartitions:
    """Partitions of one topic, for reading or deleting offsets."""

    name: str
    partitions: tuple[int, ...]
    topic_id: UUID = ZERO_UUID


@dataclass(frozen=True, slots=True)
class FetchOffsetsRequest:
    """One group of an OffsetFetch request; `topics` None means every topic that has an offset."""

    group_id: str
    topics: tuple[TopicPartitions, ...] | None
    member_id: str | None = None
    member_epoch: int = -1
    require_stable: bool = False


@dataclass(frozen=True, slots=True)
class DeleteOffsetsRequest:
    """One OffsetDelete request."""

    group_id: str
    topics: tuple[TopicPartitions, ...]


MutableBody: TypeAlias = dict[str, Any]
#: JoinGroup's protocol name is nullable from this version on.
_JOIN_NULLABLE_PROTOCOL = 7
#: LeaveGroup reports an error per member from this version on.
_LEAVE_MANY = 3
#: DescribeGroups returns GROUP_ID_NOT_FOUND from this version on (KIP-1043).
_DESCRIBE_NOT_FOUND = 6
#: Error messages quote ids that the client chose, and clients reject very long strings.
MAX_MESSAGE_LENGTH = 4_096


def join_error(member_id: str, error: ErrorCode) -> MutableBody:
    """Return a JoinGroup error response."""
    return {
        "error_code": error,
        "generation_id": -1,
        "protocol_type": None,
        "protocol_name": None,
        "leader": "",
        "skip_assignment": False,
        "member_id": member_id,
        "members": [],
    }


def for_join_version(body: MutableBody, api_version: int) -> MutableBody:
    """Replace a null protocol name with "" for versions in which it is not nullable."""
    if api_version < _JOIN_NULLABLE_PROTOCOL and body["protocol_name"] is None:
        body["protocol_name"] = ""
    return body


def sync_error(error: ErrorCode) -> MutableBody:
    """Return a SyncGroup error response."""
    return {"error_code": error, "protocol_type": None, "protocol_name": None, "assignment": b""}


def error_only(error: ErrorCode) -> MutableBody:
    """Return a response with only an error code, as for Heartbeat."""
    return {"error_code": error}


def leave(members: Iterable[tuple[str, str | None, ErrorCode]], api_version: int) -> MutableBody:
    """Return a LeaveGroup response from (member id, group instance id, error). Old versions have only one member."""
    entries = [
        {"member_id": member_id, "group_instance_id": instance_id, "error_code": error}
        for member_id, instance_id, error in members
    ]
    if api_version < _LEAVE_MANY:
        return {"error_code": entries[0]["error_code"] if entries else ErrorCode.NONE}
    return {"error_code": ErrorCode.NONE, "members": entries}


def leave_error(error: ErrorCode) -> MutableBody:
    """Return a LeaveGroup response with a top-level error."""
    return {"error_code": error, "members": []}


def commit_error(request: CommitRequest, error: ErrorCode) -> MutableBody:
    """Return an OffsetCommit response with the same error for every partition."""
    return {
        "topics": [
            {
                "name": topic.name,
                "topic_id": topic.topic_id,
                "partitions": [
                    {"partition_index": partition.partition, "error_code": error}
                    for partition in topic.partitions
                ],
            }
            for topic in request.topics
        ]
    }


def delete_offsets_error(error: ErrorCode) -> MutableBody:
    """Return an OffsetDelete response with a top-level error."""
    return {"error_code": error, "topics": []}


def consumer_heartbeat(
    member_id: str, epoch: int, interval_ms: int, assignment: Mapping[bytes, Iterable[int]] | None
) -> MutableBody:
    """Return a ConsumerGroupHeartbeat or ShareGroupHeartbeat response. An `assignment` of None is unchanged."""
    assignment_body = None
    if assignment is not None:
        topics = [
            {"topic_id": topic_id, "partitions": sorted(partitions)}
            for topic_id, partitions in assignment.items()
        ]
        assignment_body = {"topic_partitions": topics}
    return {
        "error_code": ErrorCode.NONE,
        "error_message": None,
        "member_id": member_id,
        "member_epoch": epoch,
        "heartbeat_interval": interval_ms,
        "assignment": assignment_body,
    }


def consumer_heartbeat_error(error: ErrorCode, message: str = "") -> MutableBody:
    """Return a ConsumerGroupHeartbeat or ShareGroupHeartbeat error response."""
    return {
        "error_code": error,
        "error_message": message[:MAX_MESSAGE_LENGTH] or None,
        "member_id": None,
        "member_epoch": 0,
        "heartbeat_interval": 0,
        "assignment": None,
    }


def consumer_describe_error(group_id: str, error: KafkaError) -> MutableBody:
    """Return the ConsumerGroupDescribe or ShareGroupDescribe entry for a group that cannot be described."""
    return {
        "error_code": error.code,
        "error_message": error.message[:MAX_MESSAGE_LENGTH] or None,
        "group_id": group_id,
        "group_state": "",
        "group_epoch": 0,
        "assignment_epoch": 0,
        "assignor_name": "",
        "members": [],
    }


def describe_missing(group_id: str, api_version: int, problem: str = "not found") -> MutableBody:
    """Return the DescribeGroups entry for a group that does not exist or is not a classic group."""
    reports_error = api_version >= _DESCRIBE_NOT_FOUND
    return {
        "error_code": ErrorCode.GROUP_ID_NOT_FOUND if reports_error else ErrorCode.NONE,
        "error_message": f"Group {group_id} {problem}." if reports_error else None,
        "group_id": group_id,
        "group_state": "Dead",
        "protocol_type": "",
        "protocol_data": "",
        "members": [],
    }
