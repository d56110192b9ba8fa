"""The hand-written codecs for ShareFetch and ShareAcknowledge, versions 1 and 2.

ShareFetch *acquires* records, which locks them for one member of a share group (KIP-932) for a limited time. The
member then *acknowledges* each record, in its next ShareFetch or in a ShareAcknowledge request. The *acknowledge type*
tells the outcome, such as accept, release or reject. A *renewal* extends the lock instead. The broker remembers the
partitions of a member in a *share session*, so a request lists only the changes.

A share consumer makes one of these round trips for every few hundred records. As in Fetch, records are never copied: a
response is a list of parts, some of which are file ranges.

Version 2 adds the acquire mode (KIP-1206), renewals (KIP-1222), and the lock duration in the ShareAcknowledge response.

Source: Apache Kafka 4.2, `ShareFetchRequest.json`, `ShareAcknowledgeRequest.json` and their responses.
"""

import struct
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_protocol.errors import DecodeError, KafkaError
from strandline_protocol.primitives import (
    INT32,
    MALFORMED,
    encode_uvarint,
    read_compact_length,
    read_compact_nullable_string,
    skip_tagged_fields,
)
from strandline_protocol.produce import NodeEndpoint, encode_endpoint_array

if TYPE_CHECKING:
    from strandline_protocol.fetch import Part

FIRST_WITH_RENEWALS: Final = 2
MAX_ELEMENTS: Final = 100_000
"""Most topics, partitions and acknowledgement batches in one request, which limits its size when decoded."""
MAX_ACKNOWLEDGE_TYPES: Final = 4_000_000
"""Most acknowledge types in one request, because checking them blocks the event loop."""

TopicIdPartition = tuple[bytes, int]
"""A topic id in its 16 bytes on the wire, and a partition index. `problems.PartitionId` has the id as a UUID."""
AcknowledgementBatch = tuple[int, int, bytes]
"""(first offset, last offset, acknowledge types). There is one type for all offsets, or one for each."""
AcquiredRecords = tuple[int, int, int]
"""(first offset, last offset, delivery count)"""

# Session epoch, max wait, min bytes, max bytes, max records, batch size.
_FETCH_LIMITS = struct.Struct(">iiiiii")
_TOPIC_ID = struct.Struct("16s")
_OFFSETS = struct.Struct(">qq")
# In the layouts of responses, each x is an empty block of tagged fields.
_PREFIX = struct.Struct(">iixi")  # frame length, correlation id, throttle time
_ACQUIRED = struct.Struct(">qqhx")
_LEADER = struct.Struct(">iix")
_ERROR_CODE = struct.Struct(">h")
_NO_ERROR: Final = b"\x00\x00\x00"  # error code 0 and a null message
_NO_LEADER: Final = _LEADER.pack(-1, -1)
_NO_TAGS: Final = b"\x00"


class ShareRequest(NamedTuple):
    """A ShareFetch or ShareAcknowledge request. The latter has the defaults for the fields that it lacks.

    `partitions` has every partition that the request names, with its acknowledgements.
    """

    group_id: str | None
    member_id: str | None
    session_epoch: int
    """The request's sequence number in the share session. 0 opens a session, and -1 closes it."""
    is_renewal: bool
    """Whether the acknowledgements include renewals."""
    partitions: dict[TopicIdPartition, list[AcknowledgementBatch]]
    forgotten: Sequence[TopicIdPartition] = ()
    """The partitions to remove from the share session."""
    max_wait_ms: int = 0
    min_bytes: int = 0
    max_bytes: int = 0
    max_records: int = 0
    batch_size: int = 0
    acquire_mode: int = 0
    """0 lets the broker exceed `max_records` to complete a batch, and 1 makes the limit strict (KIP-1206)."""


class PartitionResult:
    """The outcome for one partition, which the handler fills in while it serves a request.

    A ShareFetch request both acknowledges and fetches, and each part can fail separately: `acknowledge_error` is for
    the acknowledgements, and `error` for the fetch. `records` holds whole batches, and `acquired` tells which of their
    offsets are locked for the member. `leader` is the (id, epoch) of the current leader, for a client that must switch
    to it (KIP-951).
    """

    __slots__ = ("acknowledge_error", "acquired", "error", "leader", "records")

    def __init__(self) -> None:
        self.error: KafkaError | None = None
        self.acknowledge_error: KafkaError | None = None
        self.leader: tuple[int, int] | None = None
        self.records: Sequence[Part] = ()
        self.acquired: Sequence[AcquiredRecords] = ()


class _Reader:
    """Reads the fields of one request in order.

    The reader also counts what it reads, and raises DecodeError once the request as a whole exceeds `MAX_ELEMENTS` or
    `MAX_ACKNOWLEDGE_TYPES`.
    """

    __slots__ = ("_elements_left", "_frame", "_position", "_types_left")

    def __init__(self, frame: memoryview, position: int) -> None:
        self._frame = frame
        self._position = position
        self._elements_left = MAX_ELEMENTS
        self._types_left = MAX_ACKNOWLEDGE_TYPES

    def read_fixed(self, layout: struct.Struct) -> tuple[int, ...]:
        values = layout.unpack_from(self._frame, self._position)
        self._position += layout.size
        return values

    def read_byte(self) -> int:
        value = self._frame[self._position]
        self._position += 1
        return value

    def read_string(self) -> str | None:
        value, self._position = read_compact_nullable_string(self._frame, self._position)
        return value

    def read_topic_id(self) -> bytes:
        value: bytes = _TOPIC_ID.unpack_from(self._frame, self._position)[0]
        self._position += _TOPIC_ID.size
        return value

    def _read_length(self) -> int:
        length, self._position = read_compact_length(self._frame, self._position)
        if length < 0:
            raise DecodeError("null in a non-nullable array")
        return length

    def read_array_range(self) -> range:
        """Read the length of an array, and return a range with which to loop over its elements."""
        count = self._read_length()
        self._elements_left -= count
        if self._elements_left < 0:
            raise DecodeError(f"more than {MAX_ELEMENTS} topics, partitions and acknowledgement batches")
        return range(count)

    def _read_acknowledge_types(self) -> bytes:
        length = self._read_length()
        self._types_left -= length
        if self._types_left < 0:
            raise DecodeError(f"more than {MAX_ACKNOWLEDGE_TYPES} acknowledge types")
        start = self._position
        self._position += length
        return bytes(self._frame[start : self._position])

    def skip_tags(self) -> None:
        if self._frame[self._position]:
            self._position = skip_tagged_fields(self._frame, self._position)
        else:
            self._position += 1

    def read_partitions(self) -> dict[TopicIdPartition, list[AcknowledgementBatch]]:
        partitions: dict[TopicIdPartition, list[AcknowledgementBatch]] = {}
        for _ in self.read_array_range():
            topic_id = self.read_topic_id()
            for _ in self.read_array_range():
                (index,) = self.read_fixed(INT32)
                batches = partitions.setdefault((topic_id, index), [])
                for _ in self.read_array_range():
                    first, last = self.read_fixed(_OFFSETS)
                    batches.append((first, last, self._read_acknowledge_types()))
                    self.skip_tags()
                self.skip_tags()
            self.skip_tags()
        return partitions

    def read_forgotten(self) -> list[TopicIdPartition]:
        forgotten: list[TopicIdPartition] = []
        for _ in self.read_array_range():
            topic_id = self.read_topic_id()
            for _ in self.read_array_range():
                (index,) = self.read_fixed(INT32)
                forgotten.append((topic_id, index))
            self.skip_tags()
        return forgotten


def decode_share_fetch(frame: memoryview, position: int, version: int) -> ShareRequest:
    """Decode the body of a ShareFetch request. Raises DecodeError."""
    reader = _Reader(frame, position)
    try:
        group_id = reader.read_string()
        member_id = reader.read_string()
        epoch, max_wait_ms, min_bytes, max_bytes, max_records, batch_size = reader.read_fixed(_FETCH_LIMITS)
        acquire_mode = 0
        is_renewal = False
        if version >= FIRST_WITH_RENEWALS:
            acquire_mode = reader.read_byte()
            is_renewal = reader.read_byte() != 0
        partitions = reader.read_partitions()
        forgotten = reader.read_forgotten()
        reader.skip_tags()
    except MALFORMED as error:
        raise DecodeError(f"malformed ShareFetch request: {error}") from error
    return ShareRequest(
        group_id, member_id, epoch, is_renewal, partitions, forgotten,
        max_wait_ms, min_bytes, max_bytes, max_records, batch_size, acquire_mode,
    )  # fmt: skip


def decode_share_acknowledge(frame: memoryview, position: int, version: int) -> ShareRequest:
    """Decode the body of a ShareAcknowledge request. Raises DecodeError."""
    reader = _Reader(frame, position)
    try:
        group_id = reader.read_string()
        member_id = reader.read_string()
        (epoch,) = reader.read_fixed(INT32)
        is_renewal = False
        if version >= FIRST_WITH_RENEWALS:
            is_renewal = reader.read_byte() != 0
        partitions = reader.read_partitions()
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
    topics = _group_by_topic(response.partitions)
    fields = [
        _encode_error(response.error),
        INT32.pack(response.lock_duration_ms),
        encode_uvarint(len(topics) + 1),
    ]
    # The encoded fields between two partitions' records form one part, which `fields` collects.
    parts: list[Part] = []
    for topic_id, rows in topics.items():
        fields += (topic_id, encode_uvarint(len(rows) + 1))
        for index, row in rows:
            fields += (
                INT32.pack(index),
                _encode_error(row.error),
                _encode_error(row.acknowledge_error),
                _encode_leader(row),
            )
            fields.append(encode_uvarint(sum(map(len, row.records)) + 1))
            if row.records:
                parts += (b"".join(fields), *row.records)
                fields = []
            fields.append(encode_uvarint(len(row.acquired) + 1))
            fields += [_ACQUIRED.pack(*acquired) for acquired in row.acquired]
            fields.append(_NO_TAGS)
        fields.append(_NO_TAGS)
    fields += (encode_endpoint_array(response.endpoints), _NO_TAGS)
    parts.append(b"".join(fields))
    # The prefix contains the length of the frame, so it is encoded last. The first part is always bytes.
    parts[0] = _encode_prefix(correlation_id, response, sum(map(len, parts))) + parts[0]  # type: ignore[operator]  # bytes
    return parts


def encode_share_acknowledge_response(version: int, correlation_id: int, response: ShareResponse) -> bytes:
    """Encode a whole ShareAcknowledge response frame."""
    topics = _group_by_topic(response.partitions)
    fields = [_encode_error(response.error)]
    if version >= FIRST_WITH_RENEWALS:
        fields.append(INT32.pack(response.lock_duration_ms))
    fields.append(encode_uvarint(len(topics) + 1))
    for topic_id, rows in topics.items():
        fields += (topic_id, encode_uvarint(len(rows) + 1))
        for index, row in rows:
            fields += (INT32.pack(index), _encode_error(row.acknowledge_error), _encode_leader(row), _NO_TAGS)
        fields.append(_NO_TAGS)
    fields += (encode_endpoint_array(response.endpoints), _NO_TAGS)
    body = b"".join(fields)
    return _encode_prefix(correlation_id, response, len(body)) + body


def _encode_prefix(correlation_id: int, response: ShareResponse, body_bytes: int) -> bytes:
    """Encode the length prefix, the header and the throttle time of a response that has `body_bytes` after them."""
    frame_length = _PREFIX.size - INT32.size + body_bytes
    return _PREFIX.pack(frame_length, correlation_id, response.throttle_time_ms)


def _group_by_topic(
    partitions: Mapping[TopicIdPartition, PartitionResult],
) -> dict[bytes, list[tuple[int, PartitionResult]]]:
    topics: dict[bytes, list[tuple[int, PartitionResult]]] = {}
    for (topic_id, index), row in partitions.items():
        topics.setdefault(topic_id, []).append((index, row))
    return topics


def _encode_error(error: KafkaError | None) -> bytes:
    if error is None:
        return _NO_ERROR
    message = error.message.encode()
    compact_length = len(message) + 1 if message else 0  # an empty message is sent as null
    return _ERROR_CODE.pack(error.code) + encode_uvarint(compact_length) + message


def _encode_leader(row: PartitionResult) -> bytes:
    return _NO_LEADER if row.leader is None else _LEADER.pack(*row.leader)
