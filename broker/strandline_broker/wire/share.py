"""The hand-written codecs for ShareFetch and ShareAcknowledge, versions 1 and 2.

A share consumer makes one of these round trips for every few hundred records. As in Fetch, records are never copied: a
response is a list of parts, some of which are file ranges.

Version 2 adds the acquire mode (KIP-1206), renewals (KIP-1222), and the lock duration in the ShareAcknowledge response.

Source: Apache Kafka 4.2, `ShareFetchRequest.json`, `ShareAcknowledgeRequest.json` and their responses.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.errors import DecodeError, KafkaError
from strandline_broker.wire.primitives import (
    INT32,
    MALFORMED,
    encode_uvarint,
    read_compact_length,
    read_compact_nullable_string,
    skip_tagged_fields,
)
from strandline_broker.wire.produce import NodeEndpoint, encode_endpoint_array

if TYPE_CHECKING:
    from strandline_broker.wire.fetch import Part

FIRST_WITH_RENEWALS: Final = 2
MAX_ELEMENTS: Final = 100_000
"""Most topics, partitions and acknowledgement batches in one request, which limits its size when decoded."""
MAX_ACKNOWLEDGE_TYPES: Final = 4_000_000
"""Most acknowledge types in one request, because checking them blocks the event loop."""

TopicIdPartition = tuple[bytes, int]
AcknowledgementBatch = tuple[int, int, bytes]
"""(first offset, last offset, acknowledge types). There is one type for all offsets, or one for each."""
AcquiredRecords = tuple[int, int, int]
"""(first offset, last offset, delivery count)"""

_FETCH_LIMITS = struct.Struct(">iiiiii")
_TOPIC_ID = struct.Struct("16s")
_OFFSETS = struct.Struct(">qq")
_PREFIX = struct.Struct(">iixi")
_ACQUIRED = struct.Struct(">qqhx")
_LEADER = struct.Struct(">iix")
_ERROR_CODE = struct.Struct(">h")
_NO_ERROR: Final = b"\x00\x00\x00"
_NO_LEADER: Final = _LEADER.pack(-1, -1)
_NO_TAGS: Final = b"\x00"


class ShareRequest(NamedTuple):
    """A ShareFetch or ShareAcknowledge request. The latter has the defaults for the fields that it lacks.

    `partitions` has every partition that the request names, with its acknowledgements.
    """

    group_id: str | None
    member_id: str | None
    session_epoch: int
    is_renewal: bool
    partitions: dict[TopicIdPartition, list[AcknowledgementBatch]]
    forgotten: Sequence[TopicIdPartition] = ()
    max_wait_ms: int = 0
    min_bytes: int = 0
    max_bytes: int = 0
    max_records: int = 0
    batch_size: int = 0
    acquire_mode: int = 0


class PartitionResult:
    """One partition of a response. `leader` is the (id, epoch) hint of KIP-951."""

    __slots__ = ("acknowledge_error", "acquired", "error", "leader", "records")

    def __init__(self) -> None:
        self.error: KafkaError | None = None
        self.acknowledge_error: KafkaError | None = None
        self.leader: tuple[int, int] | None = None
        self.records: Sequence[Part] = ()
        self.acquired: Sequence[AcquiredRecords] = ()


class _Reader:
    """Reads the fields of one request in order."""

    __slots__ = ("_elements_left", "_frame", "_position", "_types_left")

    def __init__(self, frame: memoryview, position: int) -> None:
        self._frame = frame
        self._position = position
        self._elements_left = MAX_ELEMENTS
        self._types_left = MAX_ACKNOWLEDGE_TYPES

    def fixed(self, layout: struct.Struct) -> tuple[int, ...]:
        values = layout.unpack_from(self._frame, self._position)
        self._position += layout.size
        return values

    def byte(self) -> int:
        self._position += 1
        return self._frame[self._position - 1]

    def string(self) -> str | None:
        value, self._position = read_compact_nullable_string(self._frame, self._position)
        return value

    def topic_id(self) -> bytes:
        value: bytes = _TOPIC_ID.unpack_from(self._frame, self._position)[0]
        self._position += _TOPIC_ID.size
        return value

    def _length(self) -> int:
        length, self._position = read_compact_length(self._frame, self._position)
        if length < 0:
            raise DecodeError("null in a non-nullable array")
        return length

    def elements(self) -> range:
        count = self._length()
        self._elements_left -= count
        if self._elements_left < 0:
            raise DecodeError(f"more than {MAX_ELEMENTS} topics, partitions and acknowledgement batches")
        return range(count)

    def _types(self) -> bytes:
        length = self._length()
        self._types_left -= length
        if self._types_left < 0:
            raise DecodeError(f"more than {MAX_ACKNOWLEDGE_TYPES} acknowledge types")
        self._position += length
        return bytes(self._frame[self._position - length : self._position])

    def skip_tags(self) -> None:
        if self._frame[self._position]:
            self._position = skip_tagged_fields(self._frame, self._position)
        else:
            self._position += 1

    def partitions(self) -> dict[TopicIdPartition, list[AcknowledgementBatch]]:
        partitions: dict[TopicIdPartition, list[AcknowledgementBatch]] = {}
        for _ in self.elements():
            topic_id = self.topic_id()
            for _ in self.elements():
                batches = partitions.setdefault((topic_id, self.fixed(INT32)[0]), [])
                for _ in self.elements():
                    first, last = self.fixed(_OFFSETS)
                    batches.append((first, last, self._types()))
                    self.skip_tags()
                self.skip_tags()
            self.skip_tags()
        return partitions

    def forgotten(self) -> list[TopicIdPartition]:
        forgotten: list[TopicIdPartition] = []
        for _ in self.elements():
            topic_id = self.topic_id()
            forgotten += [(topic_id, self.fixed(INT32)[0]) for _ in self.elements()]
            self.skip_tags()
        return forgotten


def decode_share_fetch(frame: memoryview, position: int, version: int) -> ShareRequest:
    """Decode the body of a ShareFetch request. Raises DecodeError."""
    reader = _Reader(frame, position)
    try:
        group_id, member_id = reader.string(), reader.string()
        epoch, max_wait_ms, min_bytes, max_bytes, max_records, batch_size = reader.fixed(_FETCH_LIMITS)
        mode, is_renewal = (reader.byte(), reader.byte()) if version >= FIRST_WITH_RENEWALS else (0, 0)
        partitions, forgotten = reader.partitions(), reader.forgotten()
        reader.skip_tags()
    except MALFORMED as error:
        raise DecodeError(f"malformed ShareFetch request: {error}") from error
    return ShareRequest(
        group_id, member_id, epoch, bool(is_renewal), partitions, forgotten,
        max_wait_ms, min_bytes, max_bytes, max_records, batch_size, mode,
    )  # fmt: skip


def decode_share_acknowledge(frame: memoryview, position: int, version: int) -> ShareRequest:
    """Decode the body of a ShareAcknowledge request. Raises DecodeError."""
    reader = _Reader(frame, position)
    try:
        group_id, member_id, (epoch,) = reader.string(), reader.string(), reader.fixed(INT32)
        is_renewal = version >= FIRST_WITH_RENEWALS and reader.byte() != 0
        partitions = reader.partitions()
        reader.skip_tags()
    except MALFORMED as error:
        raise DecodeError(f"malformed ShareAcknowledge request: {error}") from error
    return ShareRequest(group_id, member_id, epoch, is_renewal, partitions)


class ShareResponse(NamedTuple):
    """The body of a ShareFetch or ShareAcknowledge response."""

    partitions: Mapping[TopicIdPartition, PartitionResult]
    lock_duration_ms: int = 0
    throttle_time_ms: int = 0
    endpoints: Sequence[NodeEndpoint] = ()
    error: KafkaError | None = None


def encode_share_fetch_response(_version: int, correlation_id: int, response: ShareResponse) -> list[Part]:
    """Encode a whole ShareFetch response frame as parts in sending order."""
    topics = _by_topic(response.partitions)
    fields = [_error(response.error), INT32.pack(response.lock_duration_ms), encode_uvarint(len(topics) + 1)]
    # The encoded fields between two partitions' records form one part.
    head = fields
    runs: list[tuple[Sequence[Part], list[bytes]]] = []
    for topic_id, rows in topics.items():
        fields += (topic_id, encode_uvarint(len(rows) + 1))
        for index, row in rows:
            fields += (INT32.pack(index), _error(row.error), _error(row.acknowledge_error), _leader(row))
            fields.append(encode_uvarint(sum(map(len, row.records)) + 1))
            if row.records:
                fields = []
                runs.append((row.records, fields))
            fields.append(encode_uvarint(len(row.acquired) + 1))
            fields += [_ACQUIRED.pack(*acquired) for acquired in row.acquired]
            fields.append(_NO_TAGS)
        fields.append(_NO_TAGS)
    fields += (encode_endpoint_array(response.endpoints), _NO_TAGS)
    parts: list[Part] = []
    for records, following in runs:
        parts += (*records, b"".join(following))
    return [_framed(correlation_id, response, b"".join(head), sum(map(len, parts))), *parts]


def encode_share_acknowledge_response(version: int, correlation_id: int, response: ShareResponse) -> bytes:
    """Encode a whole ShareAcknowledge response frame."""
    topics = _by_topic(response.partitions)
    fields = [_error(response.error)]
    if version >= FIRST_WITH_RENEWALS:
        fields.append(INT32.pack(response.lock_duration_ms))
    fields.append(encode_uvarint(len(topics) + 1))
    for topic_id, rows in topics.items():
        fields += (topic_id, encode_uvarint(len(rows) + 1))
        for index, row in rows:
            fields += (INT32.pack(index), _error(row.acknowledge_error), _leader(row), _NO_TAGS)
        fields.append(_NO_TAGS)
    fields += (encode_endpoint_array(response.endpoints), _NO_TAGS)
    return _framed(correlation_id, response, b"".join(fields), 0)


def _framed(correlation_id: int, response: ShareResponse, head: bytes, following_bytes: int) -> bytes:
    size = _PREFIX.size - INT32.size + len(head) + following_bytes
    return _PREFIX.pack(size, correlation_id, response.throttle_time_ms) + head


def _by_topic(
    partitions: Mapping[TopicIdPartition, PartitionResult],
) -> dict[bytes, list[tuple[int, PartitionResult]]]:
    topics: dict[bytes, list[tuple[int, PartitionResult]]] = {}
    for (topic_id, index), row in partitions.items():
        topics.setdefault(topic_id, []).append((index, row))
    return topics


def _error(error: KafkaError | None) -> bytes:
    if error is None:
        return _NO_ERROR
    message = error.message.encode()
    return _ERROR_CODE.pack(error.code) + encode_uvarint(len(message) + 1 if message else 0) + message


def _leader(row: PartitionResult) -> bytes:
    return _NO_LEADER if row.leader is None else _LEADER.pack(*row.leader)
