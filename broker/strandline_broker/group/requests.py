"""The requests that a group shard accepts, and functions that build its responses.

Each API has many versions on the wire. An API handler converts whichever version it received into one of the dataclasses
here and passes that to `GroupShard`, so the group logic never deals with wire formats. A request carries `api_version` only
if Kafka's behavior depends on it. The special values -1 and "" mean the same as on the wire.

A response is a *body*: a dictionary with the field names of the API's newest version. `strandline_protocol.cold` encodes
it in the version that the client used.

JoinGroup, SyncGroup, Heartbeat and LeaveGroup make up the classic protocol. Consumer groups (KIP-848) and share groups
(KIP-932) each have a single heartbeat request instead.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from strandline_protocol.errors import ErrorCode, KafkaError

#: The member id of a client that has not been given one yet.
UNKNOWN_MEMBER_ID = ""
#: The generation that a client sends if it commits offsets without being a member.
NO_GENERATION = -1
#: Stands for a topic id that is not known.
ZERO_UUID = UUID(int=0)


@dataclass(frozen=True, slots=True)
class JoinRequest:
    """One JoinGroup request, with which a client enters a classic group or takes part in its next rebalance."""

    group_id: str
    member_id: str
    """`UNKNOWN_MEMBER_ID` in a client's first request."""
    session_timeout_ms: int
    rebalance_timeout_ms: int
    """How long a rebalance waits for this member. A negative value, as for version 0, selects the session timeout."""
    protocol_type: str
    """The kind of client, such as "consumer". All members of a group must agree on it."""
    protocols: tuple[tuple[str, bytes], ...]
    """The assignment protocols that the member supports, as (name, metadata) pairs in its order of preference."""
    group_instance_id: str | None = None
    """The configured name of a static member, which stays the same across restarts (KIP-345). None for other members."""
    client_id: str = ""
    client_host: str = ""
    """The client's address as Kafka writes it: "/127.0.0.1"."""
    reason: str | None = None
    """The client's explanation of why it joins, which is only logged (KIP-800)."""
    api_version: int = 9


@dataclass(frozen=True, slots=True)
class SyncRequest:
    """One SyncGroup request, with which a member fetches its assignment after a join."""

    group_id: str
    member_id: str
    generation_id: int
    group_instance_id: str | None = None
    protocol_type: str | None = None
    protocol_name: str | None = None
    """This and `protocol_type` must match the group's. Old versions send None, which is not checked."""
    assignments: tuple[tuple[str, bytes], ...] = ()
    """The (member id, assignment) pairs for the whole group. Only the group's leader sends them."""
    api_version: int = 5


@dataclass(frozen=True, slots=True)
class HeartbeatRequest:
    """One Heartbeat request, which keeps the session of a classic member alive."""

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
    """One ConsumerGroupHeartbeat request.

    A client sends only what has changed since its last heartbeat. In the fields from `instance_id` to `owned`, None or -1
    therefore means unchanged.
    """

    group_id: str
    member_id: str
    member_epoch: int
    """The epoch that the member last received. 0 joins, -1 leaves, and -2 announces that a static member will return."""
    instance_id: str | None = None
    rack_id: str | None = None
    rebalance_timeout_ms: int = -1
    topic_names: frozenset[str] | None = None
    pattern: str | None = None
    """A regular expression for the topics to subscribe to. An empty string removes the previous one."""
    assignor: str | None = None
    """The name of the server-side assignor that the member prefers."""
    owned: Mapping[bytes, frozenset[int]] | None = None
    """The partitions that the member has now, by topic id."""
    client_id: str = ""
    client_host: str = ""
    may_describe: Callable[[str], bool] = lambda _: True
    """Tells whether ACLs let the client see the topic with this name. Patterns match only such topics."""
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
    """One OffsetCommit or TxnOffsetCommit request."""

    group_id: str
    topics: tuple[TopicCommit, ...]
    member_id: str = ""
    generation_id: int = NO_GENERATION
    """The generation in a classic group, and the member epoch in a consumer group. Negative if the sender is no member."""
    group_instance_id: str | None = None
    retention_time_ms: int = -1
    """How long to keep these offsets. Only versions 2-4 have this field, and -1 selects the broker's setting."""
    api_version: int = 9


@dataclass(frozen=True, slots=True)
class TopicPartitions:
    """Partitions of one topic, for reading or deleting offsets."""

    name: str
    partitions: tuple[int, ...]
    topic_id: UUID = ZERO_UUID


@dataclass(frozen=True, slots=True)
class FetchOffsetsRequest:
    """The part of an OffsetFetch request that concerns one group."""

    group_id: str
    topics: tuple[TopicPartitions, ...] | None
    """None requests every partition in which the group has an offset."""
    member_id: str | None = None
    """Only members of the consumer protocol send their id and epoch, which the group then checks."""
    member_epoch: int = -1
    require_stable: bool = False
    """Whether a partition with a pending commit should get UNSTABLE_OFFSET_COMMIT instead of its older offset (KIP-447)."""


@dataclass(frozen=True, slots=True)
class DeleteOffsetsRequest:
    """One OffsetDelete request."""

    group_id: str
    topics: tuple[TopicPartitions, ...]


#: A response body that its receiver may still modify.
type MutableBody = dict[str, Any]
#: JoinGroup's protocol name is nullable from this version on.
_FIRST_JOIN_WITH_NULL_PROTOCOL = 7
#: LeaveGroup reports an error per member from this version on.
_FIRST_LEAVE_WITH_MEMBER_LIST = 3
#: DescribeGroups returns GROUP_ID_NOT_FOUND from this version on (KIP-1043).
_FIRST_DESCRIBE_WITH_NOT_FOUND = 6
#: Error messages are cut to this length, because they quote ids that the client chose, and clients reject very long
#: strings.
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
    """Adapt a JoinGroup response to the client's version, in place, and return it.

    Old versions cannot encode a null protocol name, so they get an empty one.
    """
    if api_version < _FIRST_JOIN_WITH_NULL_PROTOCOL and body["protocol_name"] is None:
        body["protocol_name"] = ""
    return body


def sync_error(error: ErrorCode) -> MutableBody:
    """Return a SyncGroup error response."""
    return {"error_code": error, "protocol_type": None, "protocol_name": None, "assignment": b""}


def error_only(error: ErrorCode) -> MutableBody:
    """Return a response with only an error code, as for Heartbeat."""
    return {"error_code": error}


def leave(members: Iterable[tuple[str, str | None, ErrorCode]], api_version: int) -> MutableBody:
    """Return a LeaveGroup response from the (member id, group instance id, error) of each leaving member.

    Old versions name only one member and have no list of results, so that member's error becomes the response's error.
    """
    entries = [
        {"member_id": member_id, "group_instance_id": instance_id, "error_code": error}
        for member_id, instance_id, error in members
    ]
    if api_version < _FIRST_LEAVE_WITH_MEMBER_LIST:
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
    """Return a successful ConsumerGroupHeartbeat or ShareGroupHeartbeat response.

    `assignment` has the member's partitions by topic id. None tells the member to keep the assignment that it has.
    """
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
    """Return the DescribeGroups entry for a group that does not exist or is not a classic group.

    Clients of old versions expect no error here, and recognize a missing group by the state "Dead".
    """
    reports_error = api_version >= _FIRST_DESCRIBE_WITH_NOT_FOUND
    return {
        "error_code": ErrorCode.GROUP_ID_NOT_FOUND if reports_error else ErrorCode.NONE,
        "error_message": f"Group {group_id} {problem}." if reports_error else None,
        "group_id": group_id,
        "group_state": "Dead",
        "protocol_type": "",
        "protocol_data": "",
        "members": [],
    }
