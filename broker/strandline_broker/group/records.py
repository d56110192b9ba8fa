"""Encodes and decodes the `__consumer_offsets` records of committed offsets and classic groups.

The group coordinator stores all its state in this compacted topic. The state machines of this package write the records,
and a new coordinator rebuilds the state from them with `GroupShard.replay`. The format is Kafka's, so that Kafka's tools
can read the topic.

A key is an int16 record type followed by the fields that identify the subject. A value is an int16 version followed by that
version's fields. A tombstone deletes the subject. Version 4 is *flexible* (KIP-482): its lengths are varints, and it ends
with optional tagged fields.

| key type | subject | value versions read | written, as by Kafka 4.2 |
|---|---|---|---|
| 0, 1 | group, topic, partition | 0-4 | 4; 1 if the client set a retention time |
| 2 | group | 0-4 | 3 |
| 10001 | lost records of a group, topic, partition | 0 | 0; Strandline's own, since the cluster's format version 7 |
| 10002 | join offset of a group, topic, partition | as for type 1 | 4; Strandline's own, since format version 9 |

`consumer.records` has the types of consumer groups (KIP-848). All other types are skipped.

Source: Kafka 4.2, `GroupCoordinatorRecordHelpers`, `OffsetCommitKey/Value.json`, `GroupMetadataKey/Value.json`.
"""

import struct
from functools import lru_cache
from typing import NamedTuple
from uuid import UUID

from strandline_broker.group.requests import ZERO_UUID
from strandline_protocol import primitives as p
from strandline_protocol.errors import DecodeError

# The record types, with which every key begins.
_LEGACY_OFFSET_KEY = 0
_OFFSET_KEY = 1
_GROUP_KEY = 2
_LOSS_KEY = 10_001
_JOIN_KEY = 10_002
#: The version in which group records are written.
_GROUP_VALUE_VERSION = 3
_FIRST_FLEXIBLE_VERSION = 4
#: The tagged field of an offset value that has the topic id.
_TOPIC_ID_TAG = 0
#: The end of a flexible value without tagged fields: a count of zero.
_NO_TAGS = b"\x00"
#: What precedes a topic id: the count of tagged fields (1), the tag (`_TOPIC_ID_TAG`) and the field's size (16).
_TOPIC_ID_PREFIX = b"\x01\x00\x10"
#: The size of the smallest possible member. The decoder rejects a member count that the remaining bytes cannot hold.
_MIN_MEMBER_BYTES = 18
#: The longest string of these records, in bytes of UTF-8.
MAX_STRING_BYTES = 0x7FFF

# A replay meets the same keys and topic ids again and again. These two limits keep their caches below 5 MB.
_CACHED_RESULTS = 4096
_MAX_CACHED_KEY_BYTES = 256

_OFFSET_V3_HEAD = struct.Struct(">hqi")  # version, offset, leader epoch; version 4 begins in the same way
_OFFSET_V4_TAIL = struct.Struct(">q3s16s")  # commit timestamp, `_TOPIC_ID_PREFIX`, topic id
_OFFSET_V1_HEAD = struct.Struct(">hq")  # version, offset
_LOSS_VALUE = struct.Struct(">h16sqq")  # version, topic id, lost, settled_until
_SKIPPED_FIELDS = struct.Struct(">qqq")  # the fields of `Skipped`, which may follow `_LOSS_VALUE`
_TWO_INT64 = struct.Struct(">qq")
_TWO_INT32 = struct.Struct(">ii")


class OffsetKey(NamedTuple):
    """The key of an offset record."""

    group_id: str
    topic: str
    partition: int


class GroupKey(NamedTuple):
    """The key of a group record."""

    group_id: str


class OffsetValue(NamedTuple):
    """A committed offset."""

    offset: int
    """The next offset that the group will read."""
    leader_epoch: int
    """The leader epoch of the last record that the group read, or -1 if it is unknown."""
    metadata: str
    """Any text that the client stores with the offset."""
    commit_timestamp_ms: int
    expire_timestamp_ms: int = -1
    """When the offset expires, if the client chose its own retention (OffsetCommit before version 5). Otherwise -1."""
    topic_id: UUID = ZERO_UUID
    """Tells the topic from an earlier or later one of the same name. `ZERO_UUID` if the record has no id."""


class LossKey(NamedTuple):
    """The key of a loss record, which counts what a group never read in one partition. See `LossValue`."""

    offset_key: OffsetKey


class JoinKey(NamedTuple):
    """The key of a join offset (`group.join_offsets`). Its value is an `OffsetValue`."""

    offset_key: OffsetKey


class Skipped(NamedTuple):
    """Records that still existed when a group's consumers jumped over them, as after `auto.offset.reset=latest`.

    One value sums up all jumps of the group in a partition, and `Skipped()` means none. `group.losses` has the rules.
    """

    records: int = 0
    start: int = 0
    """The first offset of the first jump. A reset to this offset recovers the records that still exist."""
    end: int = 0
    """The offset after the last jump. The group may have read records between two jumps."""


class LossValue(NamedTuple):
    """What a group never read in one partition. `group.losses` computes it."""

    topic_id: UUID
    lost: int
    """The number of offsets that were deleted before the group read them."""
    settled_until: int
    """The offset below which a deletion adds nothing to `lost`.

    Those offsets are counted already, have no readable records, or were deleted before the group was placed there.
    """
    skipped: Skipped = Skipped()


class MemberValue(NamedTuple):
    """One member in the record of a classic group."""

    member_id: str
    group_instance_id: str | None
    """None unless the member is static (KIP-345)."""
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    """-1 in records of version 0, which lack this field."""
    session_timeout_ms: int
    subscription: bytes
    """The member's JoinGroup metadata for the protocol that the group selected."""
    assignment: bytes
    """What the group's leader assigned to the member, in the clients' own encoding."""


class GroupValue(NamedTuple):
    """A classic group after a completed rebalance, or after its conversion from a consumer group."""

    protocol_type: str
    """The kind of members, such as "consumer". Empty if the group never had members."""
    generation: int
    protocol: str | None
    """The selected assignment protocol, such as "range". None if the group is empty."""
    leader: str | None
    """The id of the member that computes assignments. None if the group is empty or `needs_rebalance`."""
    current_state_timestamp_ms: int
    """When the group entered its state. -1 in records of versions 0 and 1, which lack this field."""
    members: tuple[MemberValue, ...]

    @property
    def needs_rebalance(self) -> bool:
        """Whether the assignment is unfinished. Kafka's format has no field for that, so such a record names no leader."""
        return bool(self.members) and self.leader is None


def encode_offset_key(group_id: str, topic: str, partition: int) -> bytes:
    """Encode an OffsetCommitKey."""
    return (
        p.INT16.pack(_OFFSET_KEY)
        + p.encode_uncached_string(group_id)
        + p.encode_uncached_string(topic)
        + p.INT32.pack(partition)
    )


def encode_offset_value(value: OffsetValue) -> bytes:
    """Encode an OffsetCommitValue, normally in version 4.

    Only version 1 has a field for an expiry time, so an offset with its own expiry time is written in that version. It then
    loses its leader epoch. Its topic id follows the last field, where Kafka's reader ignores it.
    """
    if value.expire_timestamp_ms != -1:
        head = _OFFSET_V1_HEAD.pack(1, value.offset)
        return (
            head
            + p.encode_uncached_string(value.metadata)
            + _TWO_INT64.pack(value.commit_timestamp_ms, value.expire_timestamp_ms)
            + (b"" if value.topic_id == ZERO_UUID else value.topic_id.bytes)
        )
    head = _OFFSET_V3_HEAD.pack(_FIRST_FLEXIBLE_VERSION, value.offset, value.leader_epoch)
    metadata = value.metadata.encode()
    tags = _NO_TAGS if value.topic_id == ZERO_UUID else _TOPIC_ID_PREFIX + value.topic_id.bytes
    return (
        head + p.encode_uvarint(len(metadata) + 1) + metadata + p.INT64.pack(value.commit_timestamp_ms) + tags
    )


def encode_join_key(key: OffsetKey) -> bytes:
    """Encode the key of a join offset, which has the fields of an OffsetCommitKey."""
    return p.INT16.pack(_JOIN_KEY) + encode_offset_key(*key)[p.INT16.size :]


def encode_loss_key(key: OffsetKey) -> bytes:
    """Encode the key of a loss record, which has the fields of an OffsetCommitKey."""
    return p.INT16.pack(_LOSS_KEY) + encode_offset_key(*key)[p.INT16.size :]


def encode_loss_value(value: LossValue) -> bytes:
    """Encode the value of a loss record.

    The fields for skipped records are appended only if there are any, which happens from format version 8 on.
    """
    data = _LOSS_VALUE.pack(0, value.topic_id.bytes, value.lost, value.settled_until)
    if value.skipped.records:
        data += _SKIPPED_FIELDS.pack(*value.skipped)
    return data


def decode_loss_value(data: bytes) -> LossValue:
    """Decode the value of a loss record. Later versions may append fields. Raises DecodeError (a ValueError)."""
    try:
        _, topic_id, lost, settled_until = _LOSS_VALUE.unpack_from(data)
        has_skipped = len(data) > _LOSS_VALUE.size
        skipped = Skipped(*_SKIPPED_FIELDS.unpack_from(data, _LOSS_VALUE.size)) if has_skipped else Skipped()
    except p.MALFORMED as error:
        raise DecodeError(f"malformed loss in the offsets topic: {error}") from error
    return LossValue(UUID(bytes=topic_id), lost, settled_until, skipped)


def encode_group_key(group_id: str) -> bytes:
    """Encode a GroupMetadataKey."""
    return p.INT16.pack(_GROUP_KEY) + p.encode_uncached_string(group_id)


def encode_group_value(value: GroupValue) -> bytes:
    """Encode a GroupMetadataValue, version 3."""
    parts = [
        p.INT16.pack(_GROUP_VALUE_VERSION),
        p.encode_uncached_string(value.protocol_type),
        p.INT32.pack(value.generation),
        _encode_nullable_string(value.protocol),
        _encode_nullable_string(value.leader),
        p.INT64.pack(value.current_state_timestamp_ms),
        p.INT32.pack(len(value.members)),
    ]
    for member in value.members:
        parts += (
            p.encode_uncached_string(member.member_id),
            _encode_nullable_string(member.group_instance_id),
            p.encode_uncached_string(member.client_id),
            p.encode_uncached_string(member.client_host),
            _TWO_INT32.pack(member.rebalance_timeout_ms, member.session_timeout_ms),
            p.INT32.pack(len(member.subscription)),
            member.subscription,
            p.INT32.pack(len(member.assignment)),
            member.assignment,
        )
    return b"".join(parts)


def decode_key(key: bytes) -> OffsetKey | GroupKey | LossKey | JoinKey | None:
    """Decode a record key, or return None for other record types. Raises DecodeError (a ValueError)."""
    return _decode_short_key(key) if len(key) <= _MAX_CACHED_KEY_BYTES else _decode_key(key)


def _decode_key(key: bytes) -> OffsetKey | GroupKey | LossKey | JoinKey | None:
    try:
        (kind,) = p.INT16.unpack_from(key)
        if kind in (_LEGACY_OFFSET_KEY, _OFFSET_KEY, _LOSS_KEY, _JOIN_KEY):
            group_id, pos = p.read_string(key, 2)  # after the int16 record type
            topic, pos = p.read_string(key, pos)
            (partition,) = p.INT32.unpack_from(key, pos)
            offset_key = OffsetKey(group_id, topic, partition)
            if kind == _JOIN_KEY:
                return JoinKey(offset_key)
            return LossKey(offset_key) if kind == _LOSS_KEY else offset_key
        if kind == _GROUP_KEY:
            return GroupKey(p.read_string(key, 2)[0])
    except p.MALFORMED as error:
        raise DecodeError(f"malformed key in the offsets topic: {error}") from error
    return None


_decode_short_key = lru_cache(_CACHED_RESULTS)(_decode_key)


@lru_cache(_CACHED_RESULTS)
def _decode_topic_id(data: bytes) -> UUID:
    return UUID(bytes=data)


def decode_offset_value(data: bytes) -> OffsetValue:
    """Decode an OffsetCommitValue of versions 0-4. Raises DecodeError (a ValueError)."""
    return _decode_usual_offset_value(data) or _decode_any_offset_value(data)


def _decode_usual_offset_value(data: bytes) -> OffsetValue | None:
    """Decode a value of version 4 that has a topic id and short ASCII metadata, or return None. This is the fast path."""
    metadata_start, metadata_end = _OFFSET_V3_HEAD.size + 1, len(data) - _OFFSET_V4_TAIL.size
    length_field = metadata_end - metadata_start + 1
    if not 0 < length_field < 0x80 or data[metadata_start - 1] != length_field:
        return None
    version, offset, leader_epoch = _OFFSET_V3_HEAD.unpack_from(data)
    commit_timestamp_ms, tags, topic_id = _OFFSET_V4_TAIL.unpack_from(data, metadata_end)
    metadata = data[metadata_start:metadata_end]
    if version != _FIRST_FLEXIBLE_VERSION or tags != _TOPIC_ID_PREFIX or not metadata.isascii():
        return None
    return OffsetValue(
        offset, leader_epoch, metadata.decode(), commit_timestamp_ms, -1, _decode_topic_id(topic_id)
    )


def _decode_any_offset_value(data: bytes) -> OffsetValue:
    try:
        version = _read_version(data)
        (offset,) = p.INT64.unpack_from(data, 2)
        pos = 10  # after the int16 version and the int64 offset
        leader_epoch = expire_timestamp_ms = -1
        if version >= 3:
            (leader_epoch,) = p.INT32.unpack_from(data, pos)
            pos += 4
        read_string = p.read_compact_string if version >= _FIRST_FLEXIBLE_VERSION else p.read_string
        metadata, pos = read_string(data, pos)
        (commit_timestamp_ms,) = p.INT64.unpack_from(data, pos)
        topic_id = ZERO_UUID
        if version == 1:
            (expire_timestamp_ms,) = p.INT64.unpack_from(data, pos + 8)
            appended = data[pos + _TWO_INT64.size :]
            if len(appended) == 16:
                topic_id = UUID(bytes=bytes(appended))
        if version >= _FIRST_FLEXIBLE_VERSION:
            tags, _ = p.read_tagged_fields(data, pos + 8)
            tag = tags.get(_TOPIC_ID_TAG)
            if tag is not None:
                if len(tag) != 16:
                    raise DecodeError(f"topic id of {len(tag)} bytes")
                topic_id = UUID(bytes=bytes(tag))
    except p.MALFORMED as error:
        raise DecodeError(f"malformed offset in the offsets topic: {error}") from error
    return OffsetValue(offset, leader_epoch, metadata, commit_timestamp_ms, expire_timestamp_ms, topic_id)


def decode_group_value(data: bytes) -> GroupValue:
    """Decode a GroupMetadataValue of versions 0-4. Raises DecodeError (a ValueError)."""
    try:
        version = _read_version(data)
        flexible = version >= _FIRST_FLEXIBLE_VERSION
        read_string = p.read_compact_string if flexible else p.read_string
        read_nullable = p.read_compact_nullable_string if flexible else p.read_nullable_string
        protocol_type, pos = read_string(data, 2)
        (generation,) = p.INT32.unpack_from(data, pos)
        protocol, pos = read_nullable(data, pos + 4)
        leader, pos = read_nullable(data, pos)
        timestamp_ms = -1
        if version >= 2:
            (timestamp_ms,) = p.INT64.unpack_from(data, pos)
            pos += 8
        if flexible:
            count, pos = p.read_compact_length(data, pos)
        else:
            count, pos = p.read_array_length(data, pos, _MIN_MEMBER_BYTES)
        members = []
        for _ in range(count):
            member, pos = _decode_member(data, pos, version)
            members.append(member)
    except p.MALFORMED as error:
        raise DecodeError(f"malformed group in the offsets topic: {error}") from error
    return GroupValue(protocol_type, generation, protocol, leader, timestamp_ms, tuple(members))


def _decode_member(data: bytes, pos: int, version: int) -> tuple[MemberValue, int]:
    """Decode the member at `pos`, and return it with the position after it."""
    flexible = version >= _FIRST_FLEXIBLE_VERSION
    read_string = p.read_compact_string if flexible else p.read_string
    read_nullable = p.read_compact_nullable_string if flexible else p.read_nullable_string
    member_id, pos = read_string(data, pos)
    instance_id = None
    if version >= 3:
        instance_id, pos = read_nullable(data, pos)
    client_id, pos = read_string(data, pos)
    client_host, pos = read_string(data, pos)
    rebalance_timeout_ms = -1
    if version >= 1:
        (rebalance_timeout_ms,) = p.INT32.unpack_from(data, pos)
        pos += 4
    (session_timeout_ms,) = p.INT32.unpack_from(data, pos)
    subscription, pos = _read_bytes(data, pos + 4, flexible=flexible)
    assignment, pos = _read_bytes(data, pos, flexible=flexible)
    if flexible:
        pos = p.skip_tagged_fields(data, pos)
    member = MemberValue(
        member_id,
        instance_id,
        client_id,
        client_host,
        rebalance_timeout_ms,
        session_timeout_ms,
        subscription,
        assignment,
    )
    return member, pos


def _read_bytes(data: bytes, pos: int, *, flexible: bool) -> tuple[bytes, int]:
    """Read a byte string that must not be null, and return it with the position after it."""
    length, pos = p.read_compact_length(data, pos) if flexible else p.read_array_length(data, pos, 1)
    if length < 0:
        raise DecodeError("null where bytes must be")
    return bytes(data[pos : pos + length]), pos + length


def _read_version(data: bytes) -> int:
    (version,) = p.INT16.unpack_from(data)
    if not 0 <= version <= 4:
        raise DecodeError(f"value of unknown version {version} in the offsets topic")
    return int(version)


def _encode_nullable_string(value: str | None) -> bytes:
    return b"\xff\xff" if value is None else p.encode_uncached_string(value)
