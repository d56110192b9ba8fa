"""Encodes and decodes Fetch, the request with which consumers and followers read records from a partition's leader.

Fetch is on the hot path, so this codec for versions 4 to 18 is hand-written and trades some clarity for speed. The file
has the struct layouts and shared types first, and then three sections:

| section | entry points |
|---|---|
| the leader decodes requests | `decode_fetch` |
| the leader encodes responses | `encode_fetch_response`, `encode_small_fetch_response` |
| a follower encodes requests and decodes responses | `encode_fetch_request`, `decode_fetch_response` |

A leader serves every version, and a follower uses only versions 15 to 18. Versions from 12 on are *flexible*: they have
varint lengths and optional, numbered *tagged fields*. The earlier ones are called *legacy* here.

Between brokers, Strandline adds tagged fields of its own (docs/formats.md). A leader tells its followers which records are
in the bucket (`TierUpdate`) and how far its log is compacted (`CompactionOffsets`). A follower reports where its local log
starts (`LocalStart`), and can ask the leader to close and upload a segment early (`SealRequest`).

An outgoing response is a list of parts that alternates between encoded fields and records. Records may be any object with
a length, such as a file range for sendfile. Only a small response is one buffer, into which its records are copied.
Received records are slices of the response buffer and share its lifetime and writability.

Some fields matter only to consumers or KRaft: isolation level, aborted transactions, preferred replicas, snapshots and
endpoints. A follower sends the schema's default for them and skips them in responses.

Versions: 5 adds the log start offset, 7 fetch sessions (KIP-227), 9 the leader epoch, 11 the rack (KIP-392), 12 is flexible
and reports divergence (KIP-595), 13 carries topic ids (KIP-516), 15 moves the replica id into a tagged field (KIP-903), 16
names the current leader (KIP-951).

The code inlines the usual cases of `wire.primitives`, which explains varints, compact types and tagged fields. A compact
length is stored plus one, so the flexible decoders subtract one from each count and length. A zero byte at the end of a
structure is an empty block of tagged fields. Partitions are plain tuples, because named ones cost more to create.

Source: Apache Kafka, `FetchRequest.json`, `FetchResponse.json`.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from strandline_broker.errors import DecodeError, EncodeError
from strandline_broker.seams.disk import FileSlice
from strandline_broker.wire.primitives import (
    INT32,
    MALFORMED,
    Buffer,
    encode_compact_string,
    encode_string,
    encode_uvarint,
    read_compact_nullable_string,
    read_compact_string,
    read_string,
    read_tagged_fields,
    read_uvarint,
    skip_tagged_fields,
)
from strandline_broker.wire.produce import MAX_PARTITIONS, NodeEndpoint, TopicKey, encode_node_endpoints

FIRST_FLEXIBLE: Final = 12
FIRST_WITH_TOPIC_IDS: Final = 13
FIRST_WITH_REPLICA_STATE: Final = 15
FIRST_FOLLOWER_VERSION: Final = 15
LAST_FOLLOWER_VERSION: Final = 18
TIER_TAG: Final = 10_000
"""The tag of `TierUpdate` in a response, and of `LocalStart` entries in a request. It is far above Kafka's own tags."""
COMPACTION_TAG: Final = 10_001
"""The tag of `CompactionOffsets` in a partition of a response."""
SEAL_TAG: Final = 10_001
"""The tag of `SealRequest` entries in a request. Tags are numbered per structure, so it may equal `COMPACTION_TAG`."""
MAX_LOCAL_STARTS: Final = 10_000
"""The most `LocalStart` entries in one request, and also the most `SealRequest` entries. Further ones are dropped."""
SMALL_RESPONSE_BYTES: Final = 16_000
"""The most record bytes in a response that is encoded as one buffer. Their length is a varint of at most two bytes."""
FetchPartition = tuple[int, int, int, int, int, int]
"""(index, current leader epoch, fetch offset, last fetched epoch, log start offset, max bytes)"""
LocalStart = tuple[bytes, int, int]
"""(topic id, partition, first offset on the follower's volume).

A follower sends it while its leader reports lost objects (`DeletionGuard.holds`), to show which records it still has.
"""
SealRequest = tuple[bytes, int, int]
"""(topic id, partition, offset). A follower whose volume is filling needs the segment with that offset in the bucket."""
Part = bytes | memoryview | FileSlice
"""A piece of an outgoing response: encoded fields, or records in memory or in a file."""

_TOPIC_ID_BYTES: Final = 16
_DEFAULT_PAIR: Final = (-1, -1)  # the default of each tagged field that has two numbers
_NULL_ARRAY: Final = b"\xff\xff\xff\xff"
_SMALL_VARINTS: Final = (b"\x00", b"\x01", b"\x02", b"\x03", b"\x04", b"\x05")
"""The encoded varints 0 to 5, indexed by their value. A partition has at most five tagged fields."""
_unpack_int32: Final = INT32.unpack_from
_pack_int32: Final = INT32.pack
_new: Final = tuple.__new__  # creates a NamedTuple without the Python call of its constructor

# Requests. The limits are the replica id (up to version 14), max wait, min bytes, max bytes and isolation level, followed
# from version 7 on by the session id and session epoch.
_unpack_limits_v4: Final = struct.Struct(">iiiib").unpack_from
_unpack_limits_v7: Final = struct.Struct(">iiiibii").unpack_from
_unpack_limits_v15: Final = struct.Struct(">iiibii").unpack_from
_PARTITION_V4: Final = struct.Struct(">iqi")
_PARTITION_V5: Final = struct.Struct(">iqqi")
_PARTITION_V9: Final = struct.Struct(">iiqqi")
_unpack_partition_v12: Final = struct.Struct(">iiqiqi").unpack_from
_REPLICA_STATE_TAG: Final = 1
_ONLY_REPLICA_STATE: Final = bytes((1, _REPLICA_STATE_TAG, 13))
"""How a follower's tagged fields begin: their count, then the tag and the size of the only field."""
# A request of version 15 or later that names one partition: the limits, the number of topics, the topic id, the number of
# partitions, and the five bytes after the partition. Those are two empty blocks of tagged fields, no forgotten topics, no
# rack, and the number of the request's tagged fields.
_ONE_PARTITION: Final = struct.Struct(">iiibiiB16sB32x5s")
_ONE_PARTITION_AT: Final = 39  # the position of the partition's 32 bytes, which the layout skips
_CONSUMER_END: Final = b"\x00\x00\x01\x01\x00"
_FOLLOWER_END: Final = b"\x00\x00\x01\x01\x01"
_REPLICA_STATE: Final = struct.Struct(">2siqB")
_ONE_PARTITION_SIZES: Final = (_ONE_PARTITION.size, _ONE_PARTITION.size + _REPLICA_STATE.size)
_REPLICA_STATE_HEAD: Final = _ONLY_REPLICA_STATE[1:]
_unpack_replica_state: Final = struct.Struct(">iq").unpack_from
# Requests from a follower. Each partition ends with an empty block of tagged fields. The replica state is tagged field 1
# and has 13 bytes: replica id, replica epoch and an empty block of tagged fields.
_pack_limits: Final = struct.Struct(">iiiBii").pack
_pack_one_partition: Final = struct.Struct(">iiixiiB16sBiiqiqi5s2siqx").pack
_pack_partition: Final = struct.Struct(">iiqiqiB").pack
_pack_replica_state: Final = struct.Struct(">BBBiqB").pack

# Responses. The records are preceded by the index, error, high watermark, last stable offset, log start offset, aborted
# transactions, preferred replica and records length. In flexible versions both lengths are varints, and there is one struct
# for each varint size of the records length.
_pack_offsets_v5: Final = struct.Struct(">ihqqq").pack
_pack_with_1_byte_length: Final = struct.Struct(">ihqqqBiB").pack
_pack_without_records: Final = struct.Struct(">ihqqqBiBx").pack
_pack_with_2_byte_length: Final = struct.Struct(">ihqqqBiBB").pack
_pack_with_3_byte_length: Final = struct.Struct(">ihqqqBiBBB").pack
_pack_offsets_v4: Final = struct.Struct(">ihqq").pack
_pack_aborted_flexible: Final = struct.Struct(">qqB").pack
_pack_aborted_legacy: Final = struct.Struct(">qq").pack
# Frame length, correlation id, the header's tagged fields (flexible only), throttle time, then error and session id (v7).
_pack_prefix_flexible: Final = struct.Struct(">iiBihi").pack
_pack_prefix_v7: Final = struct.Struct(">iiihi").pack
_pack_prefix_v4: Final = struct.Struct(">iii").pack
# Responses to a follower: throttle time, error and session id, then a partition up to the first byte of its records length.
_unpack_response: Final = struct.Struct(">ihi").unpack_from
_unpack_fetched: Final = struct.Struct(">ihqqqBiB").unpack_from
_PREFERRED_BYTES: Final = 4

# Tagged fields of a partition in a response. The structs for Kafka's fields include the tag, the size and a trailing empty
# block of tagged fields.
_DIVERGING_TAG: Final = 0
_LEADER_TAG: Final = 1
_SNAPSHOT_TAG: Final = 2
_ENCODED_TIER_TAG: Final = encode_uvarint(TIER_TAG)
_ENCODED_COMPACTION_TAG: Final = encode_uvarint(COMPACTION_TAG)
_COMPACTION: Final = struct.Struct(">qqq")
_NO_DETAILS: Final[tuple[Any, ...]] = (None, None, None, None, None)
"""Pads the five optional values at the end of a partition's tuple. See `encode_fetch_response`."""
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
_HOLD: Final = struct.Struct(">qq")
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
    """Tells a follower which local records it must keep although they have been uploaded (design section 7.9).

    An object in the bucket can be lost or damaged, and the replicas' local copies are then the only means to repair it.
    """

    checked_through: int = (1 << 63) - 1
    """The leader has checked the objects below this offset again since their upload. Local retention stops here."""
    holds: tuple[tuple[int, int], ...] = ()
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
    """The progress of compaction in a log. A leader sends it to its followers (design section 6.2)."""

    compacted_below: int
    """Compaction may have removed records that a later record or marker below this offset superseded."""
    removed_below: int
    """Tombstones and transaction markers below this offset may be missing."""
    removals: int
    """A counter that rises whenever compaction removes tombstones or markers, so a follower can tell that it did."""


NEVER_COMPACTED: Final = CompactionOffsets(0, 0, 0)


# --- the leader decodes requests ---


class FetchRequest:
    """A decoded Fetch request. Fields that a version lacks have the defaults of the schema.

    - `replica_id` and `replica_epoch` identify a follower. A consumer has -1 for both.
    - The leader waits up to `max_wait_ms` for `min_bytes` of records, and limits the response to `max_bytes`.
    - `isolation_level` is 1 if the consumer reads only committed transactions, and otherwise 0.
    - `session_id` and `session_epoch` name a *fetch session*, in which the leader remembers the client's partitions. An
      incremental request lists only new or changed partitions in `topics`, and those to drop in `forgotten` (KIP-227).
    - `rack_id` is the consumer's rack, by which the leader can refer it to a nearby replica.
    - `local_starts` and `seals` are Strandline's own fields, which only followers send.
    """

    __slots__ = (
        "forgotten",
        "isolation_level",
        "local_starts",
        "max_bytes",
        "max_wait_ms",
        "min_bytes",
        "rack_id",
        "replica_epoch",
        "replica_id",
        "seals",
        "session_epoch",
        "session_id",
        "topics",
    )

    def __init__(
        self,
        replica_id: int,
        replica_epoch: int,
        max_wait_ms: int,
        min_bytes: int,
        max_bytes: int,
        isolation_level: int,
        session_id: int,
        session_epoch: int,
        topics: list[tuple[TopicKey, list[FetchPartition]]],
        forgotten: list[tuple[TopicKey, list[int]]],
        rack_id: str,
        local_starts: Sequence[LocalStart] = (),
        seals: Sequence[SealRequest] = (),
    ) -> None:
        self.local_starts = local_starts
        self.seals = seals
        self.replica_id = replica_id
        self.replica_epoch = replica_epoch
        self.max_wait_ms = max_wait_ms
        self.min_bytes = min_bytes
        self.max_bytes = max_bytes
        self.isolation_level = isolation_level
        self.session_id = session_id
        self.session_epoch = session_epoch
        self.topics = topics
        self.forgotten = forgotten
        self.rack_id = rack_id


def decode_fetch(frame: memoryview, body_offset: int, version: int) -> FetchRequest:
    """Decode the body of a Fetch request of version 4 to 18. Raises DecodeError."""
    try:
        if version >= FIRST_WITH_REPLICA_STATE and len(frame) - body_offset in _ONE_PARTITION_SIZES:
            request = _decode_one_partition(frame, body_offset)
            if request is not None:
                return request
        if version >= FIRST_FLEXIBLE:
            return _decode_flexible_request(frame, body_offset, version)
        return _decode_legacy_request(frame, body_offset, version)
    except MALFORMED as error:
        raise DecodeError(f"malformed Fetch request: {error}") from error


def _decode_one_partition(frame: memoryview, pos: int) -> FetchRequest | None:
    """Decode the most common request, which names exactly one partition, with a single fixed layout.

    This is only a shortcut. It returns None if the bytes do not match the layout, and the general decoder then runs.
    """
    (
        max_wait_ms,
        min_bytes,
        max_bytes,
        isolation,
        session_id,
        epoch,
        topic_count,
        topic_id,
        partition_count,
        end,
    ) = _ONE_PARTITION.unpack_from(frame, pos)
    if topic_count != 2 or partition_count != 2:  # a compact array stores its length plus one
        return None
    if end == _CONSUMER_END:
        replica_id = replica_epoch = -1
    elif end == _FOLLOWER_END and len(frame) - pos > _ONE_PARTITION.size:
        head, replica_id, replica_epoch, tags = _REPLICA_STATE.unpack_from(frame, pos + _ONE_PARTITION.size)
        if head != _REPLICA_STATE_HEAD or tags:
            return None
    else:
        return None
    return FetchRequest(
        replica_id, replica_epoch, max_wait_ms, min_bytes, max_bytes, isolation, session_id, epoch,
        [(topic_id, [_unpack_partition_v12(frame, pos + _ONE_PARTITION_AT)])], [], "",
    )  # fmt: skip


def _decode_flexible_request(frame: memoryview, pos: int, version: int) -> FetchRequest:
    replica_id = replica_epoch = -1
    local_starts: Sequence[LocalStart] = ()
    seals: Sequence[SealRequest] = ()
    limits: tuple[int, int, int, int, int, int]
    if version >= FIRST_WITH_REPLICA_STATE:
        limits = _unpack_limits_v15(frame, pos)
        pos += 21  # the size of the limits
    else:
        (replica_id,) = _unpack_int32(frame, pos)
        limits = _unpack_limits_v15(frame, pos + 4)
        pos += 25  # the size of the replica id and the limits
    # Each count is the number of entries plus one, and 0 would be a null array. All topics share one budget of partitions,
    # so that a request cannot make the broker allocate without limit.
    topic_count, pos = read_uvarint(frame, pos)
    partitions_left = MAX_PARTITIONS
    if not 0 < topic_count <= partitions_left:
        raise _bad_count(topic_count - 1)
    topics: list[tuple[TopicKey, list[FetchPartition]]] = []
    for _ in range(topic_count - 1):
        key, pos = _read_topic_key(frame, pos, version)
        count, pos = read_uvarint(frame, pos)
        if not 0 < count <= partitions_left:
            raise _bad_count(count - 1)
        partitions_left -= count
        partitions: list[FetchPartition] = []
        for _ in range(count - 1):
            partitions.append(_unpack_partition_v12(frame, pos))
            pos += 32  # the size of a partition's fixed fields
            # From version 17 on, a partition may carry a directory id and a high watermark, which only KRaft uses.
            pos = pos + 1 if frame[pos] == 0 else skip_tagged_fields(frame, pos)
        topics.append((key, partitions))
        pos = pos + 1 if frame[pos] == 0 else skip_tagged_fields(frame, pos)
    forgotten, pos = _read_forgotten_flexible(frame, pos, version, partitions_left)
    if frame[pos] == 1:  # an empty string
        rack_id = ""
        pos += 1
    else:
        rack_id, pos = read_compact_string(frame, pos)
    if (
        version >= FIRST_WITH_REPLICA_STATE
        and len(frame) - pos == 16
        and frame[pos : pos + 3] == _ONLY_REPLICA_STATE
        and frame[-1] == 0
    ):
        # The usual request of a follower, whose only tagged field is the replica state. The 16 bytes are the count, tag
        # and size (3), the replica id and epoch (12), and the field's own empty block of tagged fields (1).
        replica_id, replica_epoch = _unpack_replica_state(frame, pos + 3)
    elif frame[pos] != 0:
        tags, pos = read_tagged_fields(frame, pos)
        if 0 in tags:
            read_compact_nullable_string(tags[0], 0)  # the cluster id, which only KRaft uses
        if version >= FIRST_WITH_REPLICA_STATE and _REPLICA_STATE_TAG in tags:
            replica_id, replica_epoch = _unpack_replica_state(tags[_REPLICA_STATE_TAG])
            skip_tagged_fields(tags[_REPLICA_STATE_TAG], 12)
            local_starts = _read_partition_offsets(tags.get(TIER_TAG, b""))
            seals = _read_partition_offsets(tags.get(SEAL_TAG, b""))
    return FetchRequest(replica_id, replica_epoch, *limits, topics, forgotten, rack_id, local_starts, seals)


def _read_partition_offsets(field: Buffer) -> tuple[tuple[bytes, int, int], ...]:
    """Decode a tagged field that has a topic id, a partition and an offset for each entry."""
    return tuple(_PARTITION_OFFSET.iter_unpack(field[: MAX_LOCAL_STARTS * _PARTITION_OFFSET.size]))


def _read_forgotten_flexible(
    frame: memoryview, pos: int, version: int, partitions_left: int
) -> tuple[list[tuple[TopicKey, list[int]]], int]:
    """Decode the partitions that the client drops from its fetch session. Return them and the position after them."""
    forgotten: list[tuple[TopicKey, list[int]]] = []
    if frame[pos] == 1:  # an empty array
        return forgotten, pos + 1
    topic_count, pos = read_uvarint(frame, pos)
    _check_count(topic_count - 1, partitions_left)
    for _ in range(topic_count - 1):
        key, pos = _read_topic_key(frame, pos, version)
        count, pos = read_uvarint(frame, pos)
        _check_count(count - 1, min(partitions_left, (len(frame) - pos) // 4))
        partitions_left -= count
        forgotten.append((key, list(struct.unpack_from(f">{count - 1}i", frame, pos))))
        pos = skip_tagged_fields(frame, pos + 4 * (count - 1))
    return forgotten, pos


def _read_topic_key(frame: memoryview, pos: int, version: int) -> tuple[TopicKey, int]:
    """Return a topic's id, or its name before version 13, and the position after it."""
    if version >= FIRST_WITH_TOPIC_IDS:
        end = pos + 16
        if end > len(frame):
            raise DecodeError("topic id exceeds the request")
        return bytes(frame[pos:end]), end
    return read_compact_string(frame, pos)


def _decode_legacy_request(frame: memoryview, pos: int, version: int) -> FetchRequest:
    session_id, session_epoch = 0, -1
    if version >= 7:
        (
            replica_id, max_wait_ms, min_bytes, max_bytes, isolation_level, session_id, session_epoch
        ) = _unpack_limits_v7(frame, pos)  # fmt: skip
        pos += 25
    else:
        replica_id, max_wait_ms, min_bytes, max_bytes, isolation_level = _unpack_limits_v4(frame, pos)
        pos += 17
    (topic_count,) = _unpack_int32(frame, pos)
    pos += 4
    partitions_left = MAX_PARTITIONS
    _check_count(topic_count, partitions_left)
    topics: list[tuple[TopicKey, list[FetchPartition]]] = []
    for _ in range(topic_count):
        name, pos = read_string(frame, pos)
        (count,) = _unpack_int32(frame, pos)
        _check_count(count, partitions_left)
        partitions_left -= count
        partitions, pos = _read_partitions_legacy(frame, pos + 4, version, count)
        topics.append((name, partitions))
    forgotten: list[tuple[TopicKey, list[int]]] = []
    if version >= 7:
        (topic_count,) = _unpack_int32(frame, pos)
        pos += 4
        _check_count(topic_count, partitions_left)
        for _ in range(topic_count):
            name, pos = read_string(frame, pos)
            (count,) = _unpack_int32(frame, pos)
            pos += 4
            _check_count(count, min(partitions_left, (len(frame) - pos) // 4))
            partitions_left -= count
            forgotten.append((name, list(struct.unpack_from(f">{count}i", frame, pos))))
            pos += 4 * count
    rack_id = ""
    if version >= 11:
        rack_id, pos = read_string(frame, pos)
    return FetchRequest(
        replica_id,
        -1,
        max_wait_ms,
        min_bytes,
        max_bytes,
        isolation_level,
        session_id,
        session_epoch,
        topics,
        forgotten,
        rack_id,
    )


def _read_partitions_legacy(
    frame: memoryview, pos: int, version: int, count: int
) -> tuple[list[FetchPartition], int]:
    partitions: list[FetchPartition] = []
    if version >= 9:
        layout = _PARTITION_V9
    elif version >= 5:
        layout = _PARTITION_V5
    else:
        layout = _PARTITION_V4
    step = layout.size
    unpack = layout.unpack_from
    epoch = log_start = -1
    for _ in range(count):
        if version >= 9:
            index, epoch, offset, log_start, max_bytes = unpack(frame, pos)
        elif version >= 5:
            index, offset, log_start, max_bytes = unpack(frame, pos)
        else:
            index, offset, max_bytes = unpack(frame, pos)
        partitions.append((index, epoch, offset, -1, log_start, max_bytes))
        pos += step
    return partitions, pos


def _check_count(count: int, partitions_left: int) -> None:
    if not 0 <= count <= partitions_left:
        raise _bad_count(count)


def _bad_count(count: int) -> DecodeError:
    if count < 0:
        return DecodeError("null or negative array")
    return DecodeError(f"{count} entries are more than the message holds or {MAX_PARTITIONS}")


# --- the leader encodes responses ---


def encode_fetch_response(
    version: int,
    correlation_id: int,
    error_code: int,
    session_id: int,
    topics: Sequence[tuple[TopicKey, Sequence[tuple[Any, ...]]]],
    throttle_time_ms: int = 0,
    node_endpoints: Sequence[NodeEndpoint] = (),
) -> list[Part]:
    """Encode a whole response frame as parts in sending order. The first part begins with the length prefix.

    `topics` pairs each topic with its partitions. A partition is a tuple of eight values, which up to five more may
    follow. The optional values become tagged fields, and each may be None.

    | position | value |
    |---|---|
    | 0, 1 | partition index, error code |
    | 2, 3, 4 | high watermark, last stable offset, log start offset |
    | 5 | the aborted transactions as (producer id, first offset) pairs, or None |
    | 6 | the preferred read replica, or -1 |
    | 7 | the records, or None |
    | 8 | the (epoch, end offset) at which the follower's log diverges |
    | 9 | the current (leader id, leader epoch) |
    | 10 | a snapshot's (end offset, epoch) |
    | 11, 12 | `TierUpdate`, `CompactionOffsets` |

    As in Kafka, records that are None are sent as empty, never as null. Empty records get no part of their own.
    """
    try:
        # The encoders return the size of the records. The other parts are at the even positions of the list.
        # The numbers 15, 14 and 8 are the sizes of the prefixes, without the length field itself.
        if version >= FIRST_FLEXIBLE:
            parts, size = _encode_flexible_response(version, topics, node_endpoints)
            size += sum(map(len, parts[::2])) + 15
            prefix = _pack_prefix_flexible(size, correlation_id, 0, throttle_time_ms, error_code, session_id)
        else:
            parts, size = _encode_legacy_response(version, topics)
            size += sum(map(len, parts[::2]))
            if version >= 7:
                prefix = _pack_prefix_v7(size + 14, correlation_id, throttle_time_ms, error_code, session_id)
            else:
                prefix = _pack_prefix_v4(size + 8, correlation_id, throttle_time_ms)
    except (struct.error, IndexError, TypeError, ValueError, AttributeError) as error:
        raise EncodeError(f"Fetch response, version {version}: {error}") from error
    parts[0] = prefix + parts[0]  # type: ignore[operator]
    return parts


def encode_small_fetch_response(
    correlation_id: int, session_id: int, topics: Mapping[TopicKey, Sequence[tuple[Any, ...]]]
) -> bytes | None:
    """Encode a small, successful response of version 13 or later as one buffer, which can be sent with a single write.

    The bytes are the same as those of `encode_fetch_response`. The caller must ensure that all records together have at
    most `SMALL_RESPONSE_BYTES`.

    Returns None if a partition has tagged fields or aborted transactions, or if its records are not a readable file
    range. The caller then falls back to `encode_fetch_response`.
    """
    parts = [encode_uvarint(len(topics) + 1)]
    for topic_id, rows in topics.items():
        parts += (topic_id, encode_uvarint(len(rows) + 1))  # type: ignore[arg-type]  # these versions use ids
        for row in rows:
            if len(row) != 8:
                return None  # the partition has tagged fields
            index, error, high, last_stable, start, aborted, preferred, records = row
            if aborted:
                return None
            if type(records) is FileSlice:
                data = records.data or records.try_read()
                if data is None:
                    return None
                compact_length = records.length + 1
                aborted_length = aborted is not None  # packed as 0 for a null array, or 1 for an empty one
                if compact_length < 0x80:
                    fixed = _pack_with_1_byte_length(
                        index, error, high, last_stable, start, aborted_length, preferred, compact_length
                    )
                else:
                    fixed = _pack_with_2_byte_length(
                        index,
                        error,
                        high,
                        last_stable,
                        start,
                        aborted_length,
                        preferred,
                        compact_length & 0x7F | 0x80,
                        compact_length >> 7,
                    )
                parts += (fixed, data, b"\x00")
            elif records:
                return None
            else:
                parts.append(
                    _pack_without_records(
                        index, error, high, last_stable, start, aborted is not None, preferred, 1
                    )
                )
        parts.append(b"\x00")
    body = b"".join(parts)
    # The frame has 16 bytes besides the body: 15 in the prefix after its length field, and the final empty tagged fields.
    return _pack_prefix_flexible(len(body) + 16, correlation_id, 0, 0, 0, session_id) + body + b"\x00"


def _encode_flexible_response(
    version: int,
    topics: Sequence[tuple[TopicKey, Sequence[tuple[Any, ...]]]],
    node_endpoints: Sequence[NodeEndpoint],
) -> tuple[list[Part], int]:
    """Return the parts, alternating between bytes and records, and the total length of the records."""
    parts: list[Part] = []
    records_size = 0
    # All fields between two partitions' records must become one part. Those encoded so far are the items of `pending`,
    # followed by `tail`. A partition without records goes into `pending`, because appending thousands of them to `tail`
    # would copy the bytes again each time.
    pending: list[bytes] = []
    tail = encode_uvarint(len(topics) + 1)
    for key, partitions in topics:
        if version < FIRST_WITH_TOPIC_IDS:
            name = encode_compact_string(key)  # type: ignore[arg-type]  # these versions use names
        elif type(key) is bytes and len(key) == 16:
            name = key
        else:
            raise EncodeError(f"version {version} carries topic ids of 16 bytes, not {key!r}")
        tail += name + encode_uvarint(len(partitions) + 1)
        for partition in partitions:
            if len(partition) == 8:
                index, error, high, last_stable, start, aborted, preferred, records = partition
                tags = b"\x00"
            else:
                index, error, high, last_stable, start, aborted, preferred, records = partition[:8]
                tags = _encode_partition_tags(partition)
            compact_length = 1 + (records.length if type(records) is FileSlice else len(records or b""))
            if aborted:
                fixed = _pack_offsets_v5(index, error, high, last_stable, start)
                fixed += _encode_aborted_flexible(aborted)
                fixed += _pack_int32(preferred) + encode_uvarint(compact_length)
            else:
                aborted_length = 0 if aborted is None else 1  # a null array or an empty one
                if compact_length < 0x80:
                    fixed = _pack_with_1_byte_length(
                        index, error, high, last_stable, start, aborted_length, preferred, compact_length
                    )
                elif compact_length < 0x200000:
                    # A varint of two or three bytes, inlined.
                    low = compact_length & 0x7F | 0x80
                    middle = compact_length >> 7 & 0x7F
                    top = compact_length >> 14
                    if top:
                        middle |= 0x80
                        fixed = _pack_with_3_byte_length(
                            index,
                            error,
                            high,
                            last_stable,
                            start,
                            aborted_length,
                            preferred,
                            low,
                            middle,
                            top,
                        )
                    else:
                        fixed = _pack_with_2_byte_length(
                            index, error, high, last_stable, start, aborted_length, preferred, low, middle
                        )
                else:
                    fixed = _pack_offsets_v5(index, error, high, last_stable, start)
                    fixed += (
                        _SMALL_VARINTS[aborted_length]
                        + _pack_int32(preferred)
                        + encode_uvarint(compact_length)
                    )
            if compact_length == 1:  # no records
                pending.append(tail + fixed)
            else:
                if pending:
                    pending.append(tail)
                    tail = b"".join(pending)
                    pending.clear()
                parts.append(tail + fixed)
                parts.append(records)
                records_size += compact_length - 1
            tail = tags
        tail += b"\x00"
    pending.append(tail)
    pending.append(encode_node_endpoints(node_endpoints) if node_endpoints and version >= 16 else b"\x00")
    parts.append(b"".join(pending))
    return parts, records_size


def _encode_aborted_flexible(aborted: Sequence[tuple[int, int]]) -> bytes:
    parts = [encode_uvarint(len(aborted) + 1)]
    for producer_id, first_offset in aborted:
        parts.append(_pack_aborted_flexible(producer_id, first_offset, 0))
    return b"".join(parts)


def _encode_partition_tags(partition: tuple[Any, ...]) -> bytes:
    """Encode the tagged fields of a partition, omitting those that equal the schema's default."""
    details = partition[8:]
    diverging, leader, snapshot, tier, compaction = details + _NO_DETAILS[len(details) :]  # pad with None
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
    return _SMALL_VARINTS[len(parts)] + b"".join(parts)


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
        holds = b"".join(_HOLD.pack(*hold) for hold in guard.holds)
        fields[_GUARD_TAG] = _OFFSET.pack(guard.checked_through) + holds
    encoded = (encode_uvarint(tag) + encode_uvarint(len(body)) + body for tag, body in fields.items())
    return _SMALL_VARINTS[len(fields)] + b"".join(encoded)


def _encode_legacy_response(
    version: int, topics: Sequence[tuple[TopicKey, Sequence[tuple[Any, ...]]]]
) -> tuple[list[Part], int]:
    """Return the parts and the total length of the records, as `_encode_flexible_response` does, for versions before 12."""
    parts: list[Part] = []
    records_size = 0
    pending = [_pack_int32(len(topics))]
    append = pending.append
    for key, partitions in topics:
        append(encode_string(key))  # type: ignore[arg-type]  # these versions use names
        append(_pack_int32(len(partitions)))
        for partition in partitions:
            index, error, high, last_stable, start, aborted, preferred, records = partition[:8]
            size = 0 if records is None else len(records)
            if version >= 5:
                append(_pack_offsets_v5(index, error, high, last_stable, start))
            else:
                append(_pack_offsets_v4(index, error, high, last_stable))
            if aborted is None:
                append(_NULL_ARRAY)
            else:
                append(_pack_int32(len(aborted)))
                for entry in aborted:
                    append(_pack_aborted_legacy(*entry))
            if version >= 11:
                append(_pack_int32(preferred))
            append(_pack_int32(size))
            if size:
                parts.append(b"".join(pending))
                parts.append(records)
                pending.clear()
                records_size += size
    if pending:
        parts.append(b"".join(pending))
    return parts, records_size


# --- a follower encodes requests and decodes responses ---


class FetchedPartition(NamedTuple):
    """One partition of a Fetch response, as a follower sees it."""

    index: int  # type: ignore[assignment]  # shadows tuple.index, which is unused
    error_code: int
    high_watermark: int
    log_start_offset: int
    diverging: tuple[int, int] | None
    """If the logs diverge, the (epoch, end offset) of the last epoch that the leader and the follower may share."""
    leader: tuple[int, int] | None
    """The (broker id, epoch) of the current leader, if the responding broker is not the leader."""
    records: memoryview
    """Whole batches, possibly followed by a partial one. Empty if there are no records."""
    tier: TierUpdate | None = None
    """The tiering state of a tiered partition, if the leader has an update for this follower."""
    compaction: CompactionOffsets | None = None
    """Present if the leader's offsets changed, and always with records from the compacted part of its log."""


class FetchResponse(NamedTuple):
    """A decoded Fetch response: topics in the leader's order, each with its id of 16 bytes."""

    error_code: int
    session_id: int
    topics: list[tuple[bytes, list[FetchedPartition]]]


def encode_fetch_request(
    version: int,
    *,
    replica_id: int,
    replica_epoch: int,
    max_wait_ms: int,
    min_bytes: int,
    max_bytes: int,
    session_id: int,
    session_epoch: int,
    topics: Sequence[tuple[bytes, Sequence[FetchPartition]]],
    forgotten: Sequence[tuple[bytes, Sequence[int]]],
    rack_id: str = "",
    local_starts: Sequence[LocalStart] = (),
    seals: Sequence[SealRequest] = (),
) -> bytes:
    """Return the body of a Fetch request, of version 15 to 18; topics are named by their ids of 16 bytes.

    Raises EncodeError.
    """
    _check_follower_version(version, EncodeError)
    try:
        if (
            len(topics) == 1
            and len(topics[0][1]) == 1
            and replica_id >= 0
            and not (forgotten or rack_id or local_starts or seals)
        ):
            # Most incremental fetches name one partition, and one call packs them. Each 2 is a compact length of one.
            topic_id, (partition,) = topics[0]
            return _pack_one_partition(
                max_wait_ms, min_bytes, max_bytes, session_id, session_epoch, 2, _checked_id(topic_id), 2, *partition,
                _FOLLOWER_END, _REPLICA_STATE_HEAD, replica_id, replica_epoch,
            )  # fmt: skip
        parts = [
            _pack_limits(max_wait_ms, min_bytes, max_bytes, 0, session_id, session_epoch),
            encode_uvarint(len(topics) + 1),
        ]
        append = parts.append
        for topic_id, partitions in topics:
            append(_checked_id(topic_id))
            append(encode_uvarint(len(partitions) + 1))
            for index, epoch, offset, last_epoch, log_start, partition_max_bytes in partitions:
                append(_pack_partition(index, epoch, offset, last_epoch, log_start, partition_max_bytes, 0))
            append(b"\x00")
        append(encode_uvarint(len(forgotten) + 1))
        for topic_id, indexes in forgotten:
            append(_checked_id(topic_id))
            append(encode_uvarint(len(indexes) + 1))
            append(struct.pack(f">{len(indexes)}iB", *indexes, 0))
        append(encode_compact_string(rack_id))
        if (replica_id, replica_epoch) == _DEFAULT_PAIR:
            append(b"\x00")
        elif local_starts or seals:
            extra_fields = []
            if local_starts:
                extra_fields.append(_encode_partition_offsets(TIER_TAG, local_starts))
            if seals:
                extra_fields.append(_encode_partition_offsets(SEAL_TAG, seals))
            append(
                _pack_replica_state(
                    1 + len(extra_fields), _REPLICA_STATE_TAG, 13, replica_id, replica_epoch, 0
                )
            )
            parts += extra_fields
        else:
            append(_pack_replica_state(1, _REPLICA_STATE_TAG, 13, replica_id, replica_epoch, 0))
    except (struct.error, TypeError, ValueError) as error:
        raise EncodeError(f"Fetch request, version {version}: {error}") from error
    return b"".join(parts)


def _encode_partition_offsets(tag: int, entries: Sequence[tuple[bytes, int, int]]) -> bytes:
    body = b"".join(_PARTITION_OFFSET.pack(*entry) for entry in entries[:MAX_LOCAL_STARTS])
    return encode_uvarint(tag) + encode_uvarint(len(body)) + body


def _checked_id(topic_id: bytes) -> bytes:
    if type(topic_id) is not bytes or len(topic_id) != _TOPIC_ID_BYTES:
        raise EncodeError(f"a topic id has 16 bytes, not {topic_id!r}")
    return topic_id


def _check_follower_version(version: int, error: type[EncodeError] | type[DecodeError]) -> None:
    if not FIRST_FOLLOWER_VERSION <= version <= LAST_FOLLOWER_VERSION:
        raise error(
            f"followers fetch with versions {FIRST_FOLLOWER_VERSION} to {LAST_FOLLOWER_VERSION}, not {version}"
        )


def decode_fetch_response(body: memoryview, version: int) -> FetchResponse:
    """Decode the body of a Fetch response of version 15 to 18. Raises DecodeError, also for trailing bytes."""
    _check_follower_version(version, DecodeError)
    try:
        return _decode_response(body)
    except MALFORMED as error:
        raise DecodeError(f"malformed Fetch response: {error}") from error


def _decode_response(body: memoryview) -> FetchResponse:
    size = len(body)
    _, error_code, session_id = _unpack_response(body, 0)
    topic_count, pos = read_uvarint(body, 10)  # after the throttle time, error code and session id
    partitions_left = MAX_PARTITIONS
    if not 0 < topic_count <= partitions_left:
        raise _bad_count(topic_count - 1)
    topics: list[tuple[bytes, list[FetchedPartition]]] = []
    for _ in range(topic_count - 1):
        end = pos + _TOPIC_ID_BYTES
        if end > size:
            raise DecodeError("topic id exceeds the response")
        topic_id = bytes(body[pos:end])
        count, pos = read_uvarint(body, end)
        if not 0 < count <= partitions_left:
            raise _bad_count(count - 1)
        partitions_left -= count
        partitions: list[FetchedPartition] = []
        for _ in range(count - 1):
            # The layout assumes no aborted transactions and a length of one byte. The branches below correct that.
            index, error, high, _, start, aborted, _, length = _unpack_fetched(body, pos)
            pos += 36  # the size of that layout
            if aborted > 1:
                # Go back over the array's count (1 byte), the preferred replica (4) and the length (1).
                length, pos = _skip_aborted(body, pos - 6)
            elif length > 0x7F:
                if body[pos] <= 0x7F:  # a varint of two bytes
                    length = length & 0x7F | body[pos] << 7
                    pos += 1
                else:
                    length, pos = read_uvarint(body, pos - 1)
            end = pos + length - 1 if length else pos  # treat null records as empty
            if end > size:
                raise DecodeError(f"records of {length - 1} bytes where {size - pos} are left")
            records = body[pos:end]
            if body[end] == 0:
                diverging = leader = tier = compaction = None
                pos = end + 1
            else:
                diverging, leader, tier, compaction, pos = _read_partition_tags(body, end)
            partitions.append(
                _new(
                    FetchedPartition,
                    (index, error, high, start, diverging, leader, records, tier, compaction),
                )
            )
        topics.append((topic_id, partitions))
        pos = pos + 1 if body[pos] == 0 else skip_tagged_fields(body, pos)
    pos = pos + 1 if body[pos] == 0 else skip_tagged_fields(body, pos)
    if pos != size:
        raise DecodeError(f"{size - pos} unexpected bytes after the Fetch response")
    return _new(FetchResponse, (error_code, session_id, topics))


def _skip_aborted(body: memoryview, pos: int) -> tuple[int, int]:
    """Skip the aborted transactions and the preferred replica; return the records' length and where they begin."""
    count, pos = read_uvarint(body, pos)
    for _ in range(count - 1):
        pos = skip_tagged_fields(body, pos + 16)  # producer id, first offset
    return read_uvarint(body, pos + _PREFERRED_BYTES)


def _read_partition_tags(
    body: memoryview, pos: int
) -> tuple[tuple[int, int] | None, tuple[int, int] | None, TierUpdate | None, CompactionOffsets | None, int]:
    """Return (diverging, leader, tier, compaction, position after the tagged fields). Default pairs become None."""
    tags, pos = read_tagged_fields(body, pos)
    diverging = _read_pair(tags, _DIVERGING_TAG, _DIVERGING) if _DIVERGING_TAG in tags else None
    leader = _read_pair(tags, _LEADER_TAG, _LEADER) if _LEADER_TAG in tags else None
    tier = _read_tier(tags[TIER_TAG]) if TIER_TAG in tags else None
    compaction = _read_compaction(tags[COMPACTION_TAG]) if COMPACTION_TAG in tags else None
    return diverging, leader, tier, compaction, pos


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
        holds = tuple(_HOLD.iter_unpack(guard_field[_OFFSET.size :]))
        guard = DeletionGuard(checked_through, holds)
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
