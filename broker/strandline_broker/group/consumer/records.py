"""The records of a consumer group in `__consumer_offsets`, in Kafka's format.

| key type | Kafka's name | key after the group id | value |
|---|---|---|---|
| 3 | ConsumerGroupMetadata | | `GroupEpoch` |
| 5 | ConsumerGroupMemberMetadata | member id | `Member` |
| 6 | ConsumerGroupTargetAssignmentMetadata | | assignment epoch |
| 7 | ConsumerGroupTargetAssignmentMember | member id | `Assignment` |
| 8 | ConsumerGroupCurrentMemberAssignment | member id | `Current` |
| 16 | ConsumerGroupRegularExpression | regular expression | `Resolved` |

All values have version 0. Type 8 has the assignment epochs of KIP-1251 in a tagged field, which Kafka 4.2 ignores.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from types import MappingProxyType
from typing import Any, NamedTuple, TypeAlias

from strandline_broker.errors import DecodeError
from strandline_broker.group.modern import codec
from strandline_broker.group.modern.codec import NO_TAGS, Reader
from strandline_broker.group.modern.group import GroupEpoch, Part
from strandline_broker.group.modern.keys import KeyFormat
from strandline_broker.wire import primitives as p

#: By topic id and partition, the member epoch in which the member received the partition. No topic is empty.
Owned: TypeAlias = Mapping[bytes, Mapping[int, int]]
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
_NULL, _PRESENT = b"\x00", b"\x01"


class ClassicMetadata(NamedTuple):
    """The session timeout and protocols from a classic member's last JoinGroup."""

    session_timeout_ms: int
    protocols: tuple[tuple[str, bytes], ...]


class Member(NamedTuple):
    """A member's identity and subscription."""

    instance_id: str | None = None
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    topic_names: frozenset[str] = frozenset()
    pattern: str = ""
    """The regular expression to which the member subscribes, or empty."""
    rebalance_timeout_ms: int = -1
    assignor: str | None = None
    """The server-side assignor that the member prefers."""
    classic: ClassicMetadata | None = None
    """None unless the member uses the classic protocol."""


class MemberState(IntEnum):
    """A member's progress towards its target. `reconciliation` has the diagram."""

    STABLE = 0
    UNREVOKED_PARTITIONS = 1
    UNRELEASED_PARTITIONS = 2


class Current(NamedTuple):
    """A member's epoch, the partitions that it may consume, and those that it was told to revoke but still owns."""

    epoch: int = 0
    previous_epoch: int = -1
    state: MemberState = MemberState.STABLE
    assigned: Owned = NOTHING
    revoking: Owned = NOTHING


class Resolved(NamedTuple):
    """The topics that a regular expression matched at `timestamp_ms`, in the cluster's `pattern_version`."""

    topics: frozenset[str]
    version: int
    timestamp_ms: int


def encode_value(part: Part, value: Any) -> bytes:
    """Encode a record value."""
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
    """Decode a record value. Raises ValueError."""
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
    # Kafka reads a missing tag as empty classic metadata, not as null.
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
