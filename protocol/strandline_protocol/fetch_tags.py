"""The optional, numbered tagged fields that only some Fetch requests and responses have.

With Kafka's own fields, a leader tells a client where its log diverges (KIP-595) and which broker is the current leader
(KIP-951).

Between brokers, Strandline adds tagged fields of its own (docs/formats.md). A leader tells its followers which records are
in the bucket (`TierUpdate`) and how far its log is compacted (`CompactionOffsets`). A follower reports where its local log
starts (`LocalStart`), and can ask the leader to close and upload a segment early (`SealRequest`).
"""

import struct
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from strandline_protocol.errors import DecodeError
from strandline_protocol.primitives import (
    Buffer,
    encode_compact_string,
    encode_uvarint,
    read_compact_string,
    read_tagged_fields,
    skip_tagged_fields,
)

TIER_TAG: Final = 10_000
"""The tag of `TierUpdate` in a response, and of `LocalStart` entries in a request. It is far above Kafka's own tags."""
COMPACTION_TAG: Final = 10_001
"""The tag of `CompactionOffsets` in a partition of a response."""
SEAL_TAG: Final = 10_001
"""The tag of `SealRequest` entries in a request. Tags are numbered per structure, so it may equal `COMPACTION_TAG`."""
COMPRESSION_TAG: Final = 10_002
"""The tag of `COMPRESSION_OFFER` in a request, and the tag in the header of a compressed response."""
COMPRESSION_OFFER: Final = encode_uvarint(COMPRESSION_TAG) + b"\x00"
"""The encoded, empty field by which a follower accepts a compressed response (`fetch_compression`)."""
MAX_LOCAL_STARTS: Final = 10_000
"""The most `LocalStart` entries in one request, and also the most `SealRequest` entries. Further ones are dropped."""
LocalStart = tuple[bytes, int, int]
"""(topic id, partition, first offset on the follower's volume).

A follower sends it to show which records it has, during a move and while its leader reports lost objects
(`DeletionGuard.ranges`).
"""
SealRequest = tuple[bytes, int, int]
"""(topic id, partition, offset). A follower wants to delete its copy of the segment with that offset.

The leader seals and uploads the segment, or checks its object if the bucket already has it.
"""

_DEFAULT_PAIR: Final = (-1, -1)  # the default of each tagged field that has two numbers

# Tagged fields of a partition in a response. The structs for Kafka's fields include the tag, the size and a trailing empty
# block of tagged fields.
_DIVERGING_TAG: Final = 0
_LEADER_TAG: Final = 1
_SNAPSHOT_TAG: Final = 2
_ENCODED_TIER_TAG: Final = encode_uvarint(TIER_TAG)
_ENCODED_COMPACTION_TAG: Final = encode_uvarint(COMPACTION_TAG)
_COMPACTION: Final = struct.Struct(">qqq")

"""Pads the five optional values at the end of a partition's tuple. See `fetch.encode_fetch_response`."""
_pack_diverging: Final = struct.Struct(">BBiqB").pack
_pack_leader: Final = struct.Struct(">BBiiB").pack
_pack_snapshot: Final = struct.Struct(">BBqiB").pack
_pack_tier_offsets: Final = struct.Struct(">qq").pack
_unpack_tier_offsets: Final = struct.Struct(">qq").unpack_from
_DIVERGING: Final = struct.Struct(">iq")  # epoch, end offset
_LEADER: Final = struct.Struct(">ii")  # broker id, epoch

# The tagged fields within a `TierUpdate`.
_START_TAG: Final = 0
_AGES_TAG: Final = 1
_GUARD_TAG: Final = 2
_OFFSET: Final = struct.Struct(">q")
_RANGE: Final = struct.Struct(">qq")
_PARTITION_OFFSET: Final = struct.Struct(">16siq")
_AGE: Final = struct.Struct(">qq?")
_START: Final = struct.Struct(">qi")
_START_EPOCH: Final = struct.Struct(">iq")


class TierStart(NamedTuple):
    """The offset at which a new replica of a tiered partition starts, and the log's state at that offset."""

    offset: int
    epochs: tuple[tuple[int, int], ...]
    """The earlier (leader epoch, start offset) pairs, in ascending order."""
    producers: bytes
    """A producer snapshot; empty for no producers."""


class AppendAge(NamedTuple):
    """The age of records that are not in the bucket yet, which lets a new leader keep their upload deadline.

    The leader appended the records from `offset` on at most `age_ms` ago. If `is_known` is false, they may be older.
    """

    offset: int
    age_ms: int
    is_known: bool


class DeletionGuard(NamedTuple):
    """Tells a follower which local records it must keep although they have been uploaded.

    An object in the bucket can be lost or damaged, and the replicas' local copies are then the only means to repair it.
    See docs/design/tiering.md#damage-and-repair.
    """

    checked_through: int = (1 << 63) - 1
    """The leader has checked the objects below this offset again since their upload. Local retention stops here."""
    ranges: tuple[tuple[int, int], ...] = ()
    """The ranges [start, end) whose objects are missing or damaged. No replica deletes its copy of them."""


NO_GUARD: Final = DeletionGuard()


class TierUpdate(NamedTuple):
    """The tiering state that a leader sends to its followers, in a Strandline-specific tagged field (docs/formats.md)."""

    tiered_through: int
    """Below this offset local segments may be deleted; a new replica begins here."""
    local_log_start: int
    """First offset that the leader has on its disk."""
    segment_key: str
    """The segment object that ends at `tiered_through`; empty for none."""
    start: TierStart | None = None
    """The starting state for a follower that must reset its log, so that it need not read the bucket."""
    ages: tuple[AppendAge, ...] = ()
    """The ages of the records that are not in the bucket, ascending by offset."""
    guard: DeletionGuard = NO_GUARD


class CompactionOffsets(NamedTuple):
    """The progress of compaction in a log. A leader sends it to its followers.

    See docs/design/log.md#compaction-and-replicas.
    """

    compacted_below: int
    """Compaction may have removed records that a later record or marker below this offset superseded."""
    removed_below: int
    """Tombstones and transaction markers below this offset may be missing."""
    removals: int
    """A counter that rises whenever compaction removes tombstones or markers, so a follower can tell that it did."""


NEVER_COMPACTED: Final = CompactionOffsets(0, 0, 0)


def encode_partition_offsets(tag: int, entries: Sequence[tuple[bytes, int, int]]) -> bytes:
    """Encode `LocalStart` or `SealRequest` entries as a tagged field, with its tag and size."""
    body = b"".join(_PARTITION_OFFSET.pack(*entry) for entry in entries[:MAX_LOCAL_STARTS])
    return encode_uvarint(tag) + encode_uvarint(len(body)) + body


def read_partition_offsets(field: Buffer) -> tuple[tuple[bytes, int, int], ...]:
    """Decode a tagged field that has a topic id, a partition and an offset for each entry."""
    return tuple(_PARTITION_OFFSET.iter_unpack(field[: MAX_LOCAL_STARTS * _PARTITION_OFFSET.size]))


class RowTags(NamedTuple):
    """The tagged fields of a partition in a response. Only followers receive the last two, which are Strandline's own."""

    diverging: tuple[int, int] | None = None
    """The epoch and end offset at which the client's log diverges from the leader's."""
    leader: tuple[int, int] | None = None
    """The id and epoch of the current leader, with an error."""
    snapshot: tuple[int, int] | None = None
    """The end offset and epoch of a snapshot, which only KRaft sends."""
    tier: TierUpdate | None = None
    compaction: CompactionOffsets | None = None


def encode_partition_tags(tags: RowTags) -> bytes:
    """Encode the tagged fields of a partition, omitting those that equal the schema's default."""
    diverging, leader, snapshot, tier, compaction = tags
    parts = []
    # 13 and 9 are the sizes of the fields. Each includes the final 0, which is the field's own empty block of tagged
    # fields.
    if diverging is not None and diverging != _DEFAULT_PAIR:
        parts.append(_pack_diverging(_DIVERGING_TAG, 13, *diverging, 0))
    if leader is not None and leader != _DEFAULT_PAIR:
        parts.append(_pack_leader(_LEADER_TAG, 9, *leader, 0))
    if snapshot is not None and snapshot != _DEFAULT_PAIR:
        parts.append(_pack_snapshot(_SNAPSHOT_TAG, 13, *snapshot, 0))
    if tier is not None:
        body = _pack_tier_offsets(tier.tiered_through, tier.local_log_start)
        body += encode_compact_string(tier.segment_key) + _encode_tier_tags(tier)
        parts.append(_ENCODED_TIER_TAG + encode_uvarint(len(body)) + body)
    if compaction is not None:
        body = _COMPACTION.pack(*compaction) + b"\x00"
        parts.append(_ENCODED_COMPACTION_TAG + encode_uvarint(len(body)) + body)
    return encode_uvarint(len(parts)) + b"".join(parts)


def _encode_tier_tags(tier: TierUpdate) -> bytes:
    """Encode the tagged fields of `TierUpdate`."""
    fields: dict[int, bytes] = {}
    start = tier.start
    if start is not None:
        epochs = b"".join(_START_EPOCH.pack(*entry) for entry in start.epochs)
        fields[_START_TAG] = _START.pack(start.offset, len(start.epochs)) + epochs + start.producers
    if tier.ages:
        fields[_AGES_TAG] = b"".join(_AGE.pack(*age) for age in tier.ages)
    guard = tier.guard
    if guard != NO_GUARD:
        ranges = b"".join(_RANGE.pack(*offsets) for offsets in guard.ranges)
        fields[_GUARD_TAG] = _OFFSET.pack(guard.checked_through) + ranges
    encoded = (encode_uvarint(tag) + encode_uvarint(len(body)) + body for tag, body in fields.items())
    return encode_uvarint(len(fields)) + b"".join(encoded)


def read_partition_tags(
    tags: Mapping[int, Buffer],
) -> tuple[tuple[int, int] | None, tuple[int, int] | None, TierUpdate | None, CompactionOffsets | None]:
    """Return (diverging, leader, tier, compaction). A field that is absent or has the schema's default is None."""
    diverging = _read_pair(tags, _DIVERGING_TAG, _DIVERGING) if _DIVERGING_TAG in tags else None
    leader = _read_pair(tags, _LEADER_TAG, _LEADER) if _LEADER_TAG in tags else None
    tier = _read_tier(tags[TIER_TAG]) if TIER_TAG in tags else None
    compaction = _read_compaction(tags[COMPACTION_TAG]) if COMPACTION_TAG in tags else None
    return diverging, leader, tier, compaction


def _read_pair(tags: Mapping[int, Buffer], tag: int, layout: struct.Struct) -> tuple[int, int] | None:
    """Decode a tagged field that has two numbers. Return None if they are the schema's default."""
    field = tags[tag]
    pair: tuple[int, int] = layout.unpack_from(field)
    if skip_tagged_fields(field, layout.size) != len(field):
        raise DecodeError(f"bytes are left in tagged field {tag} of a partition")
    return None if pair == _DEFAULT_PAIR else pair


def _read_compaction(field: Buffer) -> CompactionOffsets:
    offsets = CompactionOffsets(*_COMPACTION.unpack_from(field))
    if skip_tagged_fields(field, _COMPACTION.size) != len(field):
        raise DecodeError(f"bytes are left in tagged field {COMPACTION_TAG} of a partition")
    return offsets


def _read_tier(field: Buffer) -> TierUpdate:
    tiered_through, local_log_start = _unpack_tier_offsets(field)
    segment_key, end = read_compact_string(field, 16)
    tags, end = read_tagged_fields(memoryview(field), end)
    if end != len(field):
        raise DecodeError(f"bytes are left in tagged field {TIER_TAG} of a partition")
    start = _read_tier_start(tags[_START_TAG]) if _START_TAG in tags else None
    ages = tuple(AppendAge(*fields) for fields in _AGE.iter_unpack(tags.get(_AGES_TAG, b"")))
    guard = NO_GUARD
    if _GUARD_TAG in tags:
        guard_field = tags[_GUARD_TAG]
        (checked_through,) = _OFFSET.unpack_from(guard_field)
        ranges = tuple(_RANGE.iter_unpack(guard_field[_OFFSET.size :]))
        guard = DeletionGuard(checked_through, ranges)
    return TierUpdate(tiered_through, local_log_start, segment_key, start, ages, guard)


def _read_tier_start(field: Buffer) -> TierStart:
    try:
        offset, count = _START.unpack_from(field)
        end = _START.size + count * _START_EPOCH.size
        if count < 0 or end > len(field):
            raise DecodeError(f"{count} leader epochs in {len(field)} bytes")
        epochs = tuple(_START_EPOCH.iter_unpack(field[_START.size : end]))
    except struct.error as error:
        raise DecodeError(f"malformed start state of a tiered partition: {error}") from error
    return TierStart(offset, epochs, bytes(field[end:]))
