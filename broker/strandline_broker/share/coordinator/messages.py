"""Encodes and decodes the requests and responses with which brokers reach a share coordinator.

There are five such APIs (keys 83 to 87). They initialize, read, write, delete and summarize the stored state of share
partitions. Each partition of a request is one `Operation`, and gets one `Result`:

    the sender        `encode_request` ──▶ `decode_request`      the coordinator
                     `decode_response` ◀── `encode_response`

All five APIs have the same *envelope*: a group id in the request, and an array of topics, each with an array of
partitions. Only the fields of a partition differ. Strandline needs some values that Kafka's schemas lack, and sends them
in tagged field 10000 of the partition, the *extension* (docs/formats.md).

The codecs are written by hand because every acknowledgement causes a write, so they must be fast, and because the schemas
of the kio library do not have the extension.

Source: Apache Kafka 4.2, `InitializeShareGroupStateRequest.json` and the other schemas of these APIs.
"""

import functools
import struct
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final
from uuid import UUID

from strandline_broker.share import exhausted
from strandline_broker.share.coordinator.operations import (
    DELETE,
    INITIALIZE,
    NO_ORDER,
    NO_STATE,
    READ,
    SUMMARIZE,
    WRITE,
    Operation,
    Order,
    Stored,
)
from strandline_broker.share.coordinator.records import (
    EXHAUSTED_TAG,
    EXTENSION_TAG,
    decode_epochs,
    encode_batches,
    encode_epochs,
    encode_field,
    read_batches,
)
from strandline_broker.share.state import UNSET, EpochStart, SharePartitionKey, ShareState
from strandline_protocol import primitives as p
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError

type Result = Stored | KafkaError | None
"""The outcome of an operation. Only the responses to reads and summaries carry the state."""
type _ResponseRow = tuple[UUID, int, Result]
"""The topic id, index and result of one partition in a response."""

VERSIONS: Final = {INITIALIZE: 0, READ: 0, WRITE: 1, DELETE: 0, SUMMARIZE: 1}
"""The versions that brokers send."""
MAX_PARTITIONS: Final = 20_000
"""The most partitions in one request or response. A message with more is rejected as malformed."""

# Kafka's fixed-size fields of one partition, first in requests and then in responses.
_INITIALIZE = struct.Struct(">iiq")  # partition, state epoch, start offset
_READ = struct.Struct(">ii")  # partition, leader epoch
_WRITE = struct.Struct(">iiiq")  # partition, state epoch, leader epoch, start offset
_RESULT = struct.Struct(">ih")  # partition, error code
_STATE = struct.Struct(">iq")  # state epoch, start offset
_SUMMARY = struct.Struct(">iiq")  # state epoch, leader epoch, start offset
# The layouts of the extension. In a write request and in a response, the state's earlier epochs follow these fields.
_DELETE_EXTENSION = struct.Struct(">iqq")  # the three fields of an `Order`
_INITIALIZE_EXTENSION = struct.Struct(">iqqi")  # order, record epoch
_WRITE_EXTENSION = struct.Struct(">iqq?")  # record epoch, its start offset, generation, replace
# record epoch, its start offset, generation, delivery complete count
_RESULT_EXTENSION = struct.Struct(">iqqi")

_UUID_BYTES: Final = 16
_NO_TAGS: Final = b"\x00"
_EXTENSION_HEAD: Final = p.encode_uvarint(EXTENSION_TAG)
_REQUEUED_TAG: Final = 10_002
"""The tagged field of a write that removes offsets from the exhausted records."""
_UNINITIALIZED: Final = Stored(NO_STATE._replace(state_epoch=0), leader_epoch=0)
"""The values with which Kafka describes a missing state."""
_ERRORS: Final = {int(code): code for code in ErrorCode}


def encode_request(operations: Sequence[Operation]) -> bytes:
    """Encode a request body for operations of one API and one group, in the version of `VERSIONS`."""
    rows = [(operation.key.topic_id, _encode_operation(operation)) for operation in operations]
    return p.encode_compact_string(operations[0].key.group_id) + _encode_topics(rows)


def decode_request(api: ApiKey, version: int, frame: p.Buffer, position: int) -> list[Operation]:
    """Decode a request body. Raises DecodeError."""
    try:
        group_id, position = p.read_compact_string(frame, position)
        return _read_topics(frame, position, functools.partial(_read_operation, api, version, group_id))
    except p.MALFORMED as error:
        raise DecodeError(f"malformed {api.display_name} request: {error}") from error


def encode_response(version: int, correlation_id: int, results: Iterable[tuple[Operation, Result]]) -> bytes:
    """Encode a whole response frame, with the partitions in the order of `results`."""
    body = _encode_topics(
        [
            (operation.key.topic_id, _encode_result(operation, version, result))
            for operation, result in results
        ]
    )
    # The frame's length covers the five bytes of the header: the correlation id and an empty list of tagged fields.
    return struct.pack(">iix", len(body) + 5, correlation_id) + body


def decode_response(operations: Sequence[Operation], body: p.Buffer) -> list[Result]:
    """Decode the response to `encode_request(operations)` into a result for each operation. Raises DecodeError."""
    api = operations[0].api
    try:
        rows = _read_topics(body, 0, functools.partial(_read_result, api))
    except p.MALFORMED as error:
        raise DecodeError(f"malformed {api.display_name} response: {error}") from error
    requested = [(operation.key.topic_id, operation.key.partition) for operation in operations]
    if [(topic_id, partition) for topic_id, partition, _ in rows] != requested:
        raise DecodeError(f"the {api.display_name} response does not list the partitions of its request")
    return [result for _, _, result in rows]


# -- the envelope ------------------------------------------------------------------------------------------------------


def _encode_topics(rows: Iterable[tuple[UUID, bytes]]) -> bytes:
    """Encode the rest of a message from its encoded partitions. Only adjacent partitions share a topic entry."""
    topics: list[tuple[UUID, list[bytes]]] = []
    for topic_id, row in rows:
        if topics and topics[-1][0].int == topic_id.int:
            topics[-1][1].append(row)
        else:
            topics.append((topic_id, [row]))
    parts = [p.encode_uvarint(len(topics) + 1)]
    for topic_id, partitions in topics:
        parts += (topic_id.bytes, p.encode_uvarint(len(partitions) + 1), *partitions, _NO_TAGS)
    parts.append(_NO_TAGS)
    return b"".join(parts)


def _read_topics[T](
    data: p.Buffer, position: int, read_partition: Callable[[UUID, p.Buffer, int], tuple[T, int]]
) -> list[T]:
    """Read the array of topics, and return one item for each partition, in the order of the message.

    `read_partition` gets the topic id, the data and a position. It returns the item and the position after it.
    """
    rows: list[T] = []
    topic_count, position = p.read_compact_length(data, position)
    for _ in range(topic_count):
        count, partitions_position = p.read_compact_length(data, position + _UUID_BYTES)
        if max(topic_count, len(rows) + count) > MAX_PARTITIONS:
            raise DecodeError(f"more than {MAX_PARTITIONS} share partitions in one message")
        topic_id = _uuid(bytes(data[position : position + _UUID_BYTES]))
        position = partitions_position
        for _ in range(count):
            row, position = read_partition(topic_id, data, position)
            rows.append(row)
        position = p.skip_tagged_fields(data, position)
    p.skip_tagged_fields(data, position)
    return rows


@functools.lru_cache(maxsize=1024)
def _uuid(data: bytes) -> UUID:
    return UUID(bytes=data)


def _encode_extension(
    layout: struct.Struct, *values: int, epochs: Sequence[EpochStart] = (), later_field: bytes = b""
) -> bytes:
    """Encode a partition's list of tagged fields: `values` and `epochs` as the extension, and perhaps one more field."""
    content = layout.pack(*values) + encode_epochs(epochs)
    field_count = b"\x02" if later_field else b"\x01"
    return field_count + _EXTENSION_HEAD + p.encode_uvarint(len(content)) + content + later_field


def _read_extension(
    layout: struct.Struct, tags: Mapping[int, p.Buffer]
) -> tuple[tuple[Any, ...] | None, tuple[EpochStart, ...]]:
    """Return the values and the epochs of the extension among a partition's tagged fields.

    The values are None if the extension is absent, as in a message that follows only Kafka's schema.
    """
    content = tags.get(EXTENSION_TAG)
    if content is None:
        return None, ()
    return layout.unpack_from(content), decode_epochs(content[layout.size :])


# -- partitions of requests --------------------------------------------------------------------------------------------


def _encode_operation(operation: Operation) -> bytes:
    api, key, leader_epoch, state, replace, order, _ = operation
    partition = key.partition
    if api is WRITE:
        return (
            _WRITE.pack(partition, state.state_epoch, leader_epoch, state.start_offset)
            + p.INT32.pack(UNSET)  # the coordinator counts the completed deliveries
            + encode_batches(state.batches)
            + _encode_extension(
                _WRITE_EXTENSION,
                state.record_epoch,
                state.record_epoch_start,
                state.generation,
                replace,
                epochs=state.earlier_epochs,
                later_field=_encode_exhausted_change(operation),
            )
        )
    if api is INITIALIZE:
        fields = _INITIALIZE.pack(partition, state.state_epoch, state.start_offset)
        return fields + _encode_extension(_INITIALIZE_EXTENSION, *order, state.record_epoch)
    if api is DELETE:
        return p.INT32.pack(partition) + _encode_extension(_DELETE_EXTENSION, *order)
    return _READ.pack(partition, leader_epoch) + _NO_TAGS


def _encode_exhausted_change(write: Operation) -> bytes:
    """Encode the tagged field with which a write adds or removes exhausted records, if it does."""
    if write.requeued:
        return encode_field(_REQUEUED_TAG, exhausted.encode(write.requeued))
    if write.state.exhausted:
        return encode_field(EXHAUSTED_TAG, p.INT64.pack(write.state.log_start_offset) + write.state.exhausted)
    return b""


def _with_exhausted_change(write: Operation, tags: Mapping[int, p.Buffer]) -> Operation:
    """Return a write with the content of the field of `_encode_exhausted_change`."""
    if _REQUEUED_TAG in tags:
        return write._replace(requeued=exhausted.decode(bytes(tags[_REQUEUED_TAG])))
    if EXHAUSTED_TAG in tags:
        (log_start_offset,) = p.INT64.unpack_from(tags[EXHAUSTED_TAG])
        added = bytes(tags[EXHAUSTED_TAG][p.INT64.size :])
        exhausted.decode(added)  # a malformed list must not reach the shard
        return write._replace(state=write.state._replace(exhausted=added, log_start_offset=log_start_offset))
    return write


def _read_operation(
    api: ApiKey, version: int, group_id: str, topic_id: UUID, data: p.Buffer, position: int
) -> tuple[Operation, int]:
    """Read one partition of a request, and return it with the position after it."""
    key = SharePartitionKey(group_id, topic_id, p.INT32.unpack_from(data, position)[0])
    if api is WRITE:
        _, state_epoch, leader_epoch, start_offset = _WRITE.unpack_from(data, position)
        position += _WRITE.size
        if version:
            position += p.INT32.size  # the delivery complete count, which the coordinator computes itself
        batches, position = read_batches(data, position)
        tags, position = p.read_tagged_fields(data, position)
        values, epochs = _read_extension(_WRITE_EXTENSION, tags)
        record_epoch, epoch_start, generation, replace = values or (UNSET, UNSET, UNSET, False)
        update = ShareState(
            state_epoch, start_offset, record_epoch, UNSET, batches, generation, epoch_start, epochs
        )
        return _with_exhausted_change(Operation(api, key, leader_epoch, update, replace), tags), position
    if api is READ or api is SUMMARIZE:
        _, leader_epoch = _READ.unpack_from(data, position)
        return Operation(api, key, leader_epoch), p.skip_tagged_fields(data, position + _READ.size)
    if api is INITIALIZE:
        _, state_epoch, start_offset = _INITIALIZE.unpack_from(data, position)
        tags, position = p.read_tagged_fields(data, position + _INITIALIZE.size)
        values, _ = _read_extension(_INITIALIZE_EXTENSION, tags)
        *order, record_epoch = values or (*NO_ORDER, UNSET)
        state = ShareState(state_epoch, start_offset, record_epoch, UNSET, ())
        return Operation(api, key, state=state, order=Order(*order)), position
    tags, position = p.read_tagged_fields(data, position + p.INT32.size)
    values, _ = _read_extension(_DELETE_EXTENSION, tags)
    deletion_order = NO_ORDER if values is None else Order(*values)
    return Operation(api, key, order=deletion_order), position


# -- partitions of responses -------------------------------------------------------------------------------------------


def _encode_result(operation: Operation, version: int, result: Result) -> bytes:
    """Encode one partition of a response.

    A response to a read or a summary always has the fields of a state. After an error, or if no state exists, they get
    placeholder values and the extension is left out.
    """
    code = ErrorCode.NONE
    message = None
    if isinstance(result, KafkaError):
        code = result.code
        message = result.message or None
    row = _RESULT.pack(operation.key.partition, code) + p.encode_compact_nullable_string(message)
    if operation.api is not READ and operation.api is not SUMMARIZE:
        return row + _NO_TAGS
    stored = result if isinstance(result, Stored) else _UNINITIALIZED
    state = stored.state
    if operation.api is READ:
        row += _STATE.pack(state.state_epoch, state.start_offset) + encode_batches(state.batches)
    else:
        row += _SUMMARY.pack(state.state_epoch, stored.leader_epoch, state.start_offset)
        if version:
            row += p.INT32.pack(state.delivery_complete_count)
    if stored is _UNINITIALIZED:
        return row + _NO_TAGS
    return row + _encode_extension(
        _RESULT_EXTENSION,
        state.record_epoch,
        state.record_epoch_start,
        state.generation,
        state.delivery_complete_count,
        epochs=state.earlier_epochs,
        later_field=encode_field(EXHAUSTED_TAG, state.exhausted) if state.exhausted else b"",
    )


def _read_result(api: ApiKey, topic_id: UUID, data: p.Buffer, position: int) -> tuple[_ResponseRow, int]:
    partition, code = _RESULT.unpack_from(data, position)
    message, position = p.read_compact_nullable_string(data, position + _RESULT.size)
    state_epoch = leader_epoch = start_offset = UNSET
    batches = NO_STATE.batches
    if api is READ:
        state_epoch, start_offset = _STATE.unpack_from(data, position)
        batches, position = read_batches(data, position + _STATE.size)
    elif api is SUMMARIZE:
        state_epoch, leader_epoch, start_offset = _SUMMARY.unpack_from(data, position)
        position += _SUMMARY.size + p.INT32.size  # our tagged field repeats the delivery complete count
    tags, position = p.read_tagged_fields(data, position)
    values, epochs = _read_extension(_RESULT_EXTENSION, tags)
    result: Result = None
    if code:
        result = KafkaError(_ERRORS.get(code, ErrorCode.UNKNOWN_SERVER_ERROR), message or "")
    elif values is not None:
        # Only a real state comes with the extension. Without it, the fields above are placeholders.
        record_epoch, epoch_start, generation, complete_count = values
        state = ShareState(
            state_epoch, start_offset, record_epoch, complete_count, batches, generation, epoch_start, epochs
        )
        result = Stored(state._replace(exhausted=bytes(tags.get(EXHAUSTED_TAG, b""))), leader_epoch)
    return (topic_id, partition, result), position
