"""The hand-written codec for Produce, versions 3 to 13, which is on the hottest path.

A producer sends Produce to append record batches to partitions. The handler reads the request with `decode_produce`,
fills in one `ProduceResult` for each partition, and passes the results to `encode_produce_response`. The messages nest
as follows:

    request:   transactional id, acks, timeout, [topic, [partition index, records]]
    response:  [topic, [partition index, error code, offsets, error details]], throttle time

Records are never copied. The decoded request holds writable slices of the frame, so the log can patch offsets in place. The
slices are valid as long as the frame is.

Version 5 adds the log start offset to responses, and 8 adds record errors and an error message. Version 9 is flexible, 10
reports the current leader (KIP-951), and 13 replaces topic names with ids (KIP-516).

The decoders inline the usual cases of `wire.primitives`, which explains varints, compact types and tagged fields. A compact
length is stored plus one, so the flexible decoder subtracts one from each count and length. A zero byte at the end of a
structure is an empty block of tagged fields.

Source: Apache Kafka, `ProduceRequest.json`, `ProduceResponse.json`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from strandline_broker.errors import DecodeError, EncodeError
from strandline_broker.wire.primitives import (
    INT32,
    MALFORMED,
    encode_compact_nullable_string,
    encode_compact_string,
    encode_nullable_string,
    encode_string,
    encode_uvarint,
    read_compact_nullable_string,
    read_nullable_string,
    read_uvarint,
    skip_tagged_fields,
)

FIRST_FLEXIBLE: Final = 9
FIRST_WITH_TOPIC_IDS: Final = 13
MAX_PARTITIONS: Final = 200_000
"""Maximum partitions in one request. A frame of tiny entries would otherwise expand twentyfold in memory."""
TopicKey = str | bytes
"""A topic name, or from version 13 on a topic id of 16 bytes."""
ProducePartition = tuple[int, memoryview | None]
"""(partition index, records or None for null)"""
NodeEndpoint = tuple[int, str, int, str | None]
"""(node id, host, port, rack or None)"""
_NO_LEADER: Final = (-1, -1)

# Requests.
_unpack_acks_and_timeout: Final = struct.Struct(">hi").unpack_from
_unpack_index_and_three_bytes: Final = struct.Struct(">iBBB").unpack_from
_unpack_int16: Final = struct.Struct(">h").unpack_from
_unpack_int32: Final = INT32.unpack_from

# Responses. A partition has its index, error code, base offset, append time and, from version 5 on, log start offset.
_pack_partition_v3: Final = struct.Struct(">ihqq").pack
_pack_partition_v5: Final = struct.Struct(">ihqqq").pack
_NOT_REJECTED: Final = b"\x01\x00\x00"
"""No record errors, a null message and no tagged fields, in flexible versions."""
_pack_prefix: Final = struct.Struct(">ii").pack  # frame length, correlation id
_pack_flexible_prefix: Final = struct.Struct(">iiB").pack  # the same, and the number of tagged fields
# A block with one tagged field: the count, the tag and the size, then the leader's id, epoch and own tagged fields.
_pack_leader_tag: Final = struct.Struct(">BBBiiB").pack
_pack_int32: Final = INT32.pack


class ProduceRequest:
    """A decoded Produce request. `timeout_ms` is how long the leader may wait for the in-sync replicas."""

    __slots__ = ("acks", "timeout_ms", "topics", "transactional_id")

    def __init__(
        self,
        transactional_id: str | None,
        acks: int,
        timeout_ms: int,
        topics: list[tuple[TopicKey, list[ProducePartition]]],
    ) -> None:
        self.transactional_id = transactional_id
        self.acks = acks
        self.timeout_ms = timeout_ms
        self.topics = topics


class Rejection(NamedTuple):
    """The error details of a rejected batch."""

    message: str | None = None
    record_errors: Sequence[tuple[int, str | None]] = ()
    """The (index in the batch, message) of each invalid record."""
    leader: tuple[int, int] | None = None
    """The (broker id, epoch) of the current leader."""


_NO_DETAILS: Final = Rejection()


class ProduceResult:
    """The outcome of an append to one partition. Offsets and times that do not apply are -1.

    Use `new_result` to create one. The class has no `__init__`, so that the produce handler can save that call.
    """

    __slots__ = ("append_time_ms", "base_offset", "error_code", "index", "log_start_offset", "rejection")

    index: int
    error_code: int
    base_offset: int
    """The offset that the log assigned to the first record of the batch."""
    append_time_ms: int
    """The broker's timestamp for the records, if the topic uses LogAppendTime."""
    log_start_offset: int
    rejection: Rejection | None
    """The details that accompany `error_code`, or None if there are none."""

    def fail(self, error_code: int) -> None:
        """Report an error instead of the batch's offset and append time."""
        self.error_code = error_code
        self.base_offset = self.append_time_ms = -1


def new_result(index: int) -> ProduceResult:
    """Return the result for a partition to which nothing has been appended yet."""
    result = ProduceResult()
    result.index = index
    result.error_code = 0
    result.rejection = None
    result.base_offset = result.append_time_ms = result.log_start_offset = -1
    return result


def decode_produce(frame: memoryview, body_offset: int, version: int) -> ProduceRequest:
    """Decode the body of a Produce request of version 3 to 13. Raises DecodeError."""
    try:
        if version >= FIRST_FLEXIBLE:
            return _decode_flexible(frame, body_offset, version)
        return _decode_legacy(frame, body_offset)
    except MALFORMED as error:
        raise DecodeError(f"malformed Produce request: {error}") from error


def _decode_flexible(frame: memoryview, pos: int, version: int) -> ProduceRequest:
    """Decode a request of version 9 or later.

    `topic_count`, `count` and `length` hold compact lengths as they are on the wire: 0 means null, and any other value
    is the real number plus one. `partitions_left` is what remains of `MAX_PARTITIONS`, which all topics share.
    """
    frame_size = len(frame)
    if frame[pos] == 0:
        transactional_id = None
        pos += 1
    else:
        transactional_id, pos = read_compact_nullable_string(frame, pos)
    acks, timeout_ms = _unpack_acks_and_timeout(frame, pos)
    topic_count, pos = read_uvarint(frame, pos + 6)
    partitions_left = MAX_PARTITIONS
    if not 0 < topic_count <= partitions_left:
        raise _bad_count(topic_count - 1)
    topics: list[tuple[TopicKey, list[ProducePartition]]] = []
    key: TopicKey
    for _ in range(topic_count - 1):
        if version >= FIRST_WITH_TOPIC_IDS:
            end = pos + 16
            key = bytes(frame[pos:end])
        else:
            length = frame[pos]
            pos += 1
            if length > 0x7F:  # the varint has more than one byte
                length, pos = read_uvarint(frame, pos - 1)
            if length == 0:
                raise DecodeError("null topic name")
            end = pos + length - 1
            key = str(frame[pos:end], "utf-8")
        if end > frame_size:
            raise DecodeError("topic exceeds the request")
        count = frame[end]
        pos = end + 1
        if count > 0x7F:
            count, pos = read_uvarint(frame, end)
        if not 0 < count <= partitions_left:
            raise _bad_count(count - 1)
        partitions_left -= count
        partitions: list[ProducePartition] = []
        for _ in range(count - 1):
            # One call reads the index and the first three bytes of the varint with the length of the records.
            index, low, middle, high = _unpack_index_and_three_bytes(frame, pos)
            if low > 0x7F and middle > 0x7F and high <= 0x7F:  # a three-byte varint: 16 KB to 2 MB
                length = low & 0x7F | (middle & 0x7F) << 7 | high << 14
                pos += 7
            else:
                length, pos = read_uvarint(frame, pos + 4)
            if length == 0:
                partitions.append((index, None))
                end = pos
            else:
                end = pos + length - 1
                if end > frame_size:
                    raise DecodeError("records exceed the request")
                partitions.append((index, frame[pos:end]))
            pos = end + 1 if frame[end] == 0 else skip_tagged_fields(frame, end)
        topics.append((key, partitions))
        pos = pos + 1 if frame[pos] == 0 else skip_tagged_fields(frame, pos)
    if frame[pos] != 0:
        skip_tagged_fields(frame, pos)
    return ProduceRequest(transactional_id, acks, timeout_ms, topics)


def _decode_legacy(frame: memoryview, pos: int) -> ProduceRequest:
    """Decode a request before version 9, in which lengths have a fixed size and -1 means null."""
    frame_size = len(frame)
    transactional_id, pos = read_nullable_string(frame, pos)
    acks, timeout_ms = _unpack_acks_and_timeout(frame, pos)
    (topic_count,) = _unpack_int32(frame, pos + 6)
    pos += 10
    partitions_left = MAX_PARTITIONS
    if not 0 <= topic_count <= partitions_left:
        raise _bad_count(topic_count)
    topics: list[tuple[TopicKey, list[ProducePartition]]] = []
    for _ in range(topic_count):
        (length,) = _unpack_int16(frame, pos)
        pos += 2
        end = pos + length
        if length < 0 or end > frame_size:
            raise DecodeError(f"topic name of {length} bytes")
        name = str(frame[pos:end], "utf-8")
        (count,) = _unpack_int32(frame, end)
        pos = end + 4
        if not 0 <= count <= partitions_left:
            raise _bad_count(count)
        partitions_left -= count
        partitions: list[ProducePartition] = []
        for _ in range(count):
            (index,) = _unpack_int32(frame, pos)
            (length,) = _unpack_int32(frame, pos + 4)
            pos += 8
            if length == -1:
                partitions.append((index, None))
                continue
            end = pos + length
            if length < 0 or end > frame_size:
                raise DecodeError(f"records of {length} bytes where {frame_size - pos} are left")
            partitions.append((index, frame[pos:end]))
            pos = end
        topics.append((name, partitions))
    return ProduceRequest(transactional_id, acks, timeout_ms, topics)


def _bad_count(count: int) -> DecodeError:
    """Return the error for an array whose number of elements is negative or exceeds `MAX_PARTITIONS`."""
    if count < 0:
        return DecodeError("null or negative array")
    return DecodeError(f"more than {MAX_PARTITIONS} partitions in one request")


def encode_produce_response(
    version: int,
    correlation_id: int,
    topics: Sequence[tuple[TopicKey, Sequence[ProduceResult]]],
    throttle_time_ms: int = 0,
    node_endpoints: Sequence[NodeEndpoint] = (),
) -> bytes:
    """Encode a whole response frame, length prefix and header included.

    Fields that the version lacks are omitted. `topics` has names up to version 12 and 16-byte ids from version 13 on.
    """
    try:
        if version >= FIRST_FLEXIBLE:
            return _encode_flexible(version, correlation_id, topics, throttle_time_ms, node_endpoints)
        return _encode_legacy(version, correlation_id, topics, throttle_time_ms)
    except (struct.error, IndexError, TypeError, AttributeError) as error:
        raise EncodeError(f"Produce response, version {version}: {error}") from error


def _encode_flexible(
    version: int,
    correlation_id: int,
    topics: Sequence[tuple[TopicKey, Sequence[ProduceResult]]],
    throttle_time_ms: int,
    node_endpoints: Sequence[NodeEndpoint],
) -> bytes:
    if len(topics) == 1 and not node_endpoints:
        key, results = topics[0]
        if len(results) == 1 and results[0].rejection is None:
            result = results[0]
            pack, size, topic = _single_partition_layout(version, key)
            return pack(
                size, correlation_id, topic, result.index, result.error_code, result.base_offset, result.append_time_ms,
                result.log_start_offset, _NOT_REJECTED, throttle_time_ms,
            )  # fmt: skip
    parts = [encode_uvarint(len(topics) + 1)]
    append = parts.append
    for key, results in topics:
        append(_encode_key(version, key))
        append(encode_uvarint(len(results) + 1))
        for result in results:
            append(
                _pack_partition_v5(
                    result.index,
                    result.error_code,
                    result.base_offset,
                    result.append_time_ms,
                    result.log_start_offset,
                )
            )
            append(
                _NOT_REJECTED if result.rejection is None else _encode_rejection(version, result.rejection)
            )
        append(b"\x00")
    append(_pack_int32(throttle_time_ms))
    if node_endpoints and version >= 10:
        append(encode_node_endpoints(node_endpoints))
    else:
        append(b"\x00")
    body = b"".join(parts)
    # The frame length includes the header: four bytes of correlation id and one byte for its empty tagged fields.
    return _pack_flexible_prefix(len(body) + 5, correlation_id, 0) + body


@lru_cache(maxsize=1024)
def _single_partition_layout(version: int, key: TopicKey) -> tuple[Callable[..., bytes], int, bytes]:
    """Prepare the encoding of a flexible response that has one partition and no `Rejection`.

    librdkafka sends each batch in its own request, so most responses have this shape. For a given topic, such a
    response has a fixed size, so one `struct` call can encode it. The result is that function, the value of the frame's
    length prefix, and the encoded bytes that name the topic.
    """
    topic = b"\x02" + _encode_key(version, key) + b"\x02"  # compact arrays of one topic and one partition
    layout = struct.Struct(f">iix{len(topic)}sihqqq3sxix")  # each x is an empty block of tagged fields
    return layout.pack, layout.size - INT32.size, topic


def clear_cached_layouts() -> None:
    """Empty the cache of response layouts, which has an entry for each topic."""
    _single_partition_layout.cache_clear()


def _encode_rejection(version: int, rejection: Rejection) -> bytes:
    """Encode record errors, message and leader of a partition for flexible versions."""
    message, errors, leader = rejection
    parts = [encode_uvarint(len(errors) + 1)]
    for batch_index, text in errors:
        parts += (_pack_int32(batch_index), encode_compact_nullable_string(text), b"\x00")
    parts.append(encode_compact_nullable_string(message))
    if version >= 10 and leader is not None and leader != _NO_LEADER:
        parts.append(_pack_leader_tag(1, 0, 9, *leader, 0))  # one field, with tag 0 and 9 bytes
    else:
        parts.append(b"\x00")
    return b"".join(parts)


def encode_node_endpoints(node_endpoints: Sequence[NodeEndpoint]) -> bytes:
    """Encode a block of tagged fields with the brokers that a response names as leaders (KIP-951; tag 0)."""
    field = encode_endpoint_array(node_endpoints)
    return b"\x01\x00" + encode_uvarint(len(field)) + field


def encode_endpoint_array(node_endpoints: Sequence[NodeEndpoint]) -> bytes:
    """Encode a compact array of broker addresses."""
    parts = [encode_uvarint(len(node_endpoints) + 1)]
    for node_id, host, port, rack in node_endpoints:
        parts += (_pack_int32(node_id), encode_compact_string(host), _pack_int32(port))
        parts += (encode_compact_nullable_string(rack), b"\x00")
    return b"".join(parts)


def _encode_key(version: int, key: TopicKey) -> bytes:
    if version >= FIRST_WITH_TOPIC_IDS:
        if type(key) is not bytes or len(key) != 16:
            raise EncodeError(f"version {version} carries topic ids of 16 bytes, not {key!r}")
        return key
    if type(key) is not str:
        raise EncodeError(f"version {version} carries topic names, not {key!r}")
    return encode_compact_string(key)


def _encode_legacy(
    version: int,
    correlation_id: int,
    topics: Sequence[tuple[TopicKey, Sequence[ProduceResult]]],
    throttle_time_ms: int,
) -> bytes:
    parts = [_pack_int32(len(topics))]
    append = parts.append
    for key, results in topics:
        if type(key) is not str:
            raise EncodeError(f"version {version} carries topic names, not {key!r}")
        append(encode_string(key))
        append(_pack_int32(len(results)))
        for result in results:
            fields = (result.index, result.error_code, result.base_offset, result.append_time_ms)
            if version >= 5:
                append(_pack_partition_v5(*fields, result.log_start_offset))
            else:
                append(_pack_partition_v3(*fields))
            if version < 8:
                continue  # older versions have neither record errors nor a message
            message, errors, _ = result.rejection or _NO_DETAILS
            append(_pack_int32(len(errors)))
            for batch_index, text in errors:
                parts += (_pack_int32(batch_index), encode_nullable_string(text))
            append(encode_nullable_string(message))
    append(_pack_int32(throttle_time_ms))
    body = b"".join(parts)
    return _pack_prefix(len(body) + 4, correlation_id) + body
