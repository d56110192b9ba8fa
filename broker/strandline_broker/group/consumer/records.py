"""Converts the state of a consumer group (KIP-848) to and from records in `__consumer_offsets`, in Kafka's format.

The coordinator appends a record for each change of a group, and a new coordinator rebuilds the group by replaying the
records. Each record holds one `Part` of the group, such as one member's subscription, and replaces the earlier record
with the same key. A key consists of a key type, the group id and, for some types, a name:

| key type | Kafka's name | key after the group id | value |
|---|---|---|---|
| 3 | ConsumerGroupMetadata | | `GroupEpoch` |
| 5 | ConsumerGroupMemberMetadata | member id | `Member` |
| 6 | ConsumerGroupTargetAssignmentMetadata | | assignment epoch |
| 7 | ConsumerGroupTargetAssignmentMember | member id | `Assignment` |
| 8 | ConsumerGroupCurrentMemberAssignment | member id | `Current` |
| 16 | ConsumerGroupRegularExpression | regular expression | `Resolved` |

A member's *target* (type 7) is what the assignor wants the member to own. Its *current* assignment (type 8) is what the
member owns so far. The two differ while partitions move from one member to another.

All values have version 0. For each partition, type 8 also stores the member epoch in which the member received the
partition (KIP-1251). These epochs are in a tagged field, which Kafka 4.2 ignores.
"""

from collections.abc import Mapping
from enum import IntEnum
from types import MappingProxyType
from typing import Any, NamedTuple

from strandline_broker.group.modern import codec
from strandline_broker.group.modern.codec import NO_TAGS, Reader
from strandline_broker.group.modern.group import GroupEpoch, Part
from strandline_broker.group.modern.keys import KeyFormat
from strandline_protocol import primitives as p
from strandline_protocol.errors import DecodeError

#: The partitions that a member owns, as `{topic id: {partition: member epoch in which the member received it}}`. A topic
#: of which the member owns no partition has no entry.
type Owned = Mapping[bytes, Mapping[int, int]]
NOTHING: Owned = MappingProxyType({})

KEYS = KeyFormat(
    {
        Part.EPOCH: 3,
        Part.MEMBER: 5,
        Part.TARGET_EPOCH: 6,
        Part.TARGET: 7,
        Part.CURRENT: 8,
        Part.PATTERN: 16,
    }
)
# The first byte of a nullable structure, which says whether the structure's fields follow.
_NULL, _PRESENT = b"\x00", b"\x01"


class ClassicMetadata(NamedTuple):
    """What a member that still uses the classic protocol sent in its last JoinGroup request."""

    session_timeout_ms: int
    protocols: tuple[tuple[str, bytes], ...]
    """The name and the metadata of each protocol that the member supports."""


class Member(NamedTuple):
    """A member's identity and subscription."""

    instance_id: str | None = None
    """The `group.instance.id` of a static member, or None for a dynamic member."""
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    topic_names: frozenset[str] = frozenset()
    pattern: str = ""
    """The regular expression to which the member subscribes, or empty."""
    rebalance_timeout_ms: int = -1
    """How long the member may take to revoke partitions, or -1 if it has not sent a value."""
    assignor: str | None = None
    """The server-side assignor that the member prefers, or None if it has no preference."""
    classic: ClassicMetadata | None = None
    """None unless the member uses the classic protocol."""


class MemberState(IntEnum):
    """A member's progress towards its target. `reconciliation` has the diagram."""

    STABLE = 0
    """The member has everything that its target contains."""
    UNREVOKED_PARTITIONS = 1
    """The member must give up partitions before it may move to the next epoch."""
    UNRELEASED_PARTITIONS = 2
    """The member waits for partitions of its target that other members still own."""


class Current(NamedTuple):
    """How far a member has come towards its target. The defaults describe a member that is just joining."""

    epoch: int = 0
    previous_epoch: int = -1
    """The member's epoch before `epoch`. A member that has missed a response still sends this one."""
    state: MemberState = MemberState.STABLE
    assigned: Owned = NOTHING
    """The partitions that the member may consume."""
    revoking: Owned = NOTHING
    """The partitions that the member was told to give up. It owns them until it confirms that it has done so."""


class Resolved(NamedTuple):
    """The topics that a regular expression matched, stored so that a heartbeat need not match all topic names again."""

    topics: frozenset[str]
    version: int
    """The cluster's `pattern_version` at the time of the match. A different version means that `topics` may be outdated."""
    timestamp_ms: int
    """When the expression was matched."""


def encode_value(part: Part, value: Any) -> bytes:
    """Return the bytes of a record's value. The module's table gives the type that `value` has for each `part`."""
    if part is Part.EPOCH:
        metadata_hash = p.INT64.pack(value.metadata_hash) if value.metadata_hash else None
        body = p.INT32.pack(value.epoch) + codec.first_tag(metadata_hash)
    elif part is Part.MEMBER:
        body = _encode_member(value)
    elif part is Part.TARGET_EPOCH:
        body = p.INT32.pack(value) + NO_TAGS
    elif part is Part.TARGET:
        body = codec.assignment(value) + NO_TAGS
    elif part is Part.CURRENT:
        head = p.INT32.pack(value.epoch) + p.INT32.pack(value.previous_epoch) + bytes((value.state,))
        body = head + _encode_owned(value.assigned) + _encode_owned(value.revoking) + NO_TAGS
    else:
        body = (
            codec.strings(value.topics)
            + p.INT64.pack(value.version)
            + p.INT64.pack(value.timestamp_ms)
            + NO_TAGS
        )
    return codec.VERSION_0 + body


def decode_value(part: Part, data: bytes) -> Any:
    """Return the value that `encode_value` has encoded. Raises DecodeError if it is malformed or has an unknown version."""
    reader = Reader(data)
    try:
        version = reader.integer(2)
        if version != 0:
            raise DecodeError(f"consumer group record of unknown version {version} in the offsets topic")
        if part is Part.EPOCH:
            epoch, tag = reader.integer(4), reader.first_tag()
            return GroupEpoch(epoch, 0 if tag is None else tag.integer(8))
        if part is Part.MEMBER:
            return _decode_member(reader)
        if part is Part.TARGET_EPOCH:
            return reader.integer(4)
        if part is Part.TARGET:
            return reader.assignment()
        if part is Part.CURRENT:
            return _decode_current(reader)
        return Resolved(topics=reader.strings(), version=reader.integer(8), timestamp_ms=reader.integer(8))
    except p.MALFORMED as error:
        raise DecodeError(f"malformed consumer group record in the offsets topic: {error}") from error


def _encode_member(member: Member) -> bytes:
    # The classic metadata is a tagged field. Kafka would read a missing tag as empty metadata, and take the member for a
    # classic one. The tag is therefore always written, with an explicit null for other members.
    classic = _NULL
    if member.classic is not None:
        timeout_ms, protocols = member.classic
        entries = b"".join(
            codec.string(name) + codec.blob(metadata) + NO_TAGS for name, metadata in protocols
        )
        classic = _PRESENT + p.INT32.pack(timeout_ms) + codec.length(len(protocols)) + entries + NO_TAGS
    return b"".join(
        (
            *map(codec.string, (member.instance_id, member.rack_id, member.client_id, member.client_host)),
            codec.strings(member.topic_names),
            codec.string(member.pattern),
            p.INT32.pack(member.rebalance_timeout_ms),
            codec.string(member.assignor),
            codec.first_tag(classic),
        )
    )


def _decode_member(reader: Reader) -> Member:
    member = Member(
        instance_id=reader.nullable_string(),
        rack_id=reader.nullable_string(),
        client_id=reader.string(),
        client_host=reader.string(),
        topic_names=reader.strings(),
        pattern=reader.nullable_string() or "",
        rebalance_timeout_ms=reader.integer(4),
        assignor=reader.nullable_string(),
    )
    tag = reader.first_tag()
    if tag is None:
        return member
    has_classic_metadata = tag.integer(1) > 0
    if not has_classic_metadata:
        return member
    timeout_ms = tag.integer(4)
    protocols = []
    for _ in range(tag.length()):
        protocols.append((tag.string(), tag.blob()))
        tag.first_tag()  # skips the tagged fields
    return member._replace(classic=ClassicMetadata(timeout_ms, tuple(protocols)))


def _decode_current(reader: Reader) -> Current:
    epoch = reader.integer(4)
    previous_epoch = reader.integer(4)
    state = MemberState(reader.integer(1))
    assigned = _decode_owned(reader, epoch)
    revoking = _decode_owned(reader, epoch)
    return Current(epoch, previous_epoch, state, assigned, revoking)


def _encode_owned(owned: Owned) -> bytes:
    """Encode each topic as its id and its partitions, with the partitions' epochs as a parallel array in tag 0."""
    topics = (
        topic_id + codec.int32s(epochs.keys()) + codec.first_tag(codec.int32s(epochs.values()))
        for topic_id, epochs in owned.items()
    )
    return codec.length(len(owned)) + b"".join(topics)


def _decode_owned(reader: Reader, member_epoch: int) -> Owned:
    owned = {}
    for _ in range(reader.length()):
        topic_id = reader.uuid()
        partitions = reader.int32s()
        tag = reader.first_tag()
        epochs: tuple[int, ...] = () if tag is None else tag.int32s()
        if not epochs:
            # The record has no assignment epochs (KIP-1251), so the partitions count as received in the member's epoch.
            epochs = (max(member_epoch, 0),) * len(partitions)
        if partitions:
            owned[topic_id] = dict(zip(partitions, epochs, strict=True))
    return owned
