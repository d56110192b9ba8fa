"""The codec for AppendMirrored, Strandline's own request for copying batches into a topic with their offsets unchanged.

A mirror's copier fetches batches from the *source* cluster, and sends them to the leaders of the *target* topic in
this cluster. Produce cannot do that job, because it assigns new offsets.

Each append states where the copier believes that the target's log ends, and the leader appends only if that is true. A
repeated request therefore cannot duplicate records. The response reports the partition's offsets, from which the copier
continues. To learn them without appending, the copier sends `QUERY`.

The broker uses `decode_request` and `encode_response`, and the copier uses the other two functions. ApiVersions does not
advertise the request. It has version 0, request header version 1 and response header version 0. Its layout and error
codes are in docs/formats.md, and its rules are in docs/design/tools.md#mirrors.
"""

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from strandline_protocol.errors import DecodeError, EncodeError, ErrorCode
from strandline_protocol.primitives import (
    INT32,
    MALFORMED,
    Buffer,
    encode_nullable_string,
    encode_string,
    read_array_length,
    read_nullable_string,
    read_string,
)

APPEND_MIRRORED_KEY: Final = 10_001
VERSION: Final = 0
MAX_PARTITIONS: Final = 2_000
"""Most partitions in one request."""
QUERY: Final = -1
"""A value of `MirroredAppend.expected_end` that appends nothing, and only asks for the partition's offsets."""
MIRRORED_PRODUCER_BIT: Final = 1 << 62
"""The leader sets this bit in every copied producer id, so that it cannot collide with an id of this cluster."""
FILLER_OFFSETS: Final = 1 << 30
"""The most offsets that one filler batch spans.

The source's offsets may have gaps, which the leader fills with empty batches. A batch stores its span as an int32, so a
large gap needs several. If the source's first offset is far ahead, the target's log ends at a multiple of this number
until the gap is closed.
"""

_TWO_INT32: Final = struct.Struct(">ii")
# Topic id, partition, expected end, source log start, size of the records.
_APPEND: Final = struct.Struct(">16siqqi")
# The fields of `MirroredResult` in their order, except for the error message.
_RESULT: Final = struct.Struct(">16sihqqqqi")
_MAX_MESSAGE_CHARACTERS: Final = 1_000
"""Error messages are cut to this length, so that they always fit into a string with an int16 length."""


class MirroredAppend(NamedTuple):
    """The batches for one partition."""

    topic_id: bytes
    """The id of the target topic, as 16 bytes."""
    partition: int
    source: str
    """The `mirror.source` that the target topic must have."""
    expected_end: int
    """The log end offset that the target partition must have, or `QUERY`."""
    source_log_start: int
    """The source's log start offset. A target log that has no copied batches yet starts at this offset."""
    records: Buffer = b""
    """Whole batches as the source stores them, in offset order, from `expected_end` on. There may be gaps."""


class AppendMirroredRequest(NamedTuple):
    """A request. The leader waits up to `timeout_ms` for the in-sync replicas."""

    timeout_ms: int
    appends: Sequence[MirroredAppend]


class MirroredResult(NamedTuple):
    """The outcome for one partition, with the target partition's offsets.

    The offsets and the epoch are -1 if the request did not reach a leader that is serving the partition.
    """

    topic_id: bytes
    partition: int
    error_code: ErrorCode
    log_end: int = -1
    high_watermark: int = -1
    last_stable_offset: int = -1
    log_start: int = -1
    leader_epoch: int = -1
    error_message: str | None = None


class AppendMirroredResponse(NamedTuple):
    """A response, with one result for each append of the request, in the same order."""

    throttle_time_ms: int
    results: Sequence[MirroredResult]


def encode_request_body(request: AppendMirroredRequest) -> bytes:
    """Encode a request without its header. Raises EncodeError."""
    try:
        parts: list[Buffer] = [_TWO_INT32.pack(request.timeout_ms, len(request.appends))]
        for topic_id, partition, source, expected_end, source_log_start, records in request.appends:
            fixed = _APPEND.pack(topic_id, partition, expected_end, source_log_start, len(records))
            parts += (fixed, encode_string(source), records)
    except struct.error as error:
        raise EncodeError(f"AppendMirrored request: {error}") from error
    return b"".join(parts)


def decode_request(frame: memoryview, body_offset: int) -> AppendMirroredRequest:
    """Decode the body of a request. The records are views into `frame`. Raises DecodeError."""
    appends = []
    try:
        (timeout_ms,) = INT32.unpack_from(frame, body_offset)
        count, pos = read_array_length(frame, body_offset + INT32.size, _APPEND.size)
        if not 0 <= count <= MAX_PARTITIONS:
            raise DecodeError(f"AppendMirrored names {count} partitions; the limit is {MAX_PARTITIONS}")
        for _ in range(count):
            topic_id, partition, expected_end, source_log_start, size = _APPEND.unpack_from(frame, pos)
            source, pos = read_string(frame, pos + _APPEND.size)
            if not 0 <= size <= len(frame) - pos:
                raise DecodeError(f"{size} bytes of records where {len(frame) - pos} are left")
            records = frame[pos : pos + size]
            pos += size
            appends.append(
                MirroredAppend(topic_id, partition, source, expected_end, source_log_start, records)
            )
    except MALFORMED as error:
        raise DecodeError(f"malformed AppendMirrored request: {error}") from error
    return AppendMirroredRequest(timeout_ms, appends)


def encode_response(correlation_id: int, response: AppendMirroredResponse) -> bytes:
    """Encode a whole response frame, length prefix and header included."""
    parts = [_TWO_INT32.pack(response.throttle_time_ms, len(response.results))]
    for result in response.results:
        *fixed_fields, _ = result
        message = result.error_message
        if message is not None:
            message = message[:_MAX_MESSAGE_CHARACTERS]
        parts += (_RESULT.pack(*fixed_fields), encode_nullable_string(message))
    body = b"".join(parts)
    return _TWO_INT32.pack(len(body) + INT32.size, correlation_id) + body


def decode_response_body(body: Buffer) -> AppendMirroredResponse:
    """Decode a response without its length prefix and correlation id. Raises DecodeError."""
    results = []
    try:
        (throttle_time_ms,) = INT32.unpack_from(body, 0)
        count, pos = read_array_length(body, INT32.size, _RESULT.size)
        for _ in range(count):
            topic_id, partition, code, log_end, high_watermark, last_stable, log_start, epoch = (
                _RESULT.unpack_from(body, pos)
            )
            message, pos = read_nullable_string(body, pos + _RESULT.size)
            results.append(
                MirroredResult(
                    topic_id,
                    partition,
                    _error_code(code),
                    log_end,
                    high_watermark,
                    last_stable,
                    log_start,
                    epoch,
                    message,
                )
            )
    except MALFORMED as error:
        raise DecodeError(f"malformed AppendMirrored response: {error}") from error
    return AppendMirroredResponse(throttle_time_ms, results)


def _error_code(number: int) -> ErrorCode:
    """Convert a number to an `ErrorCode`. A code that this version does not know becomes UNKNOWN_SERVER_ERROR."""
    try:
        return ErrorCode(number)
    except ValueError:
        return ErrorCode.UNKNOWN_SERVER_ERROR
