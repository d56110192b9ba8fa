"""Encodes and decodes the Kafka APIs whose speed matters little: the *cold* ones, as opposed to the hot path.

Produce, Fetch, ApiVersions, Metadata and the SASL APIs have hand-written codecs. All other APIs share this one, which is
driven by the message schemas of the kio library. `schema` compiles each schema into a `Struct` that reads and
writes one version of one message.

Decoding returns kio's frozen dataclasses. Encoding takes plain nested dicts and lists, so that handlers need not import
kio or care about the version. The keys are kio's field names, which are in snake_case and have no `_ms` suffix. For
example, this is the body of a Heartbeat response in any version:

    {"error_code": ErrorCode.NONE}

Importing kio takes a tenth of a second, and each message version takes a few milliseconds more. To let a broker start
quickly, the functions here import `schema` only when they are called. The broker calls `warm_up` in a thread after
it has started, so that requests rarely pay for the loading.
"""

import functools
import struct
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from strandline_protocol.apis import ApiRange, request_header_version, response_header_version
from strandline_protocol.errors import DecodeError, EncodeError
from strandline_protocol.primitives import (
    INT32,
    Buffer,
    EncodedRow,
    ErrorNotingBuffer,
    encode_nullable_string,
    skip_tagged_fields,
)

if TYPE_CHECKING:
    from strandline_protocol.schema import Struct

_pack_request_header = struct.Struct(">hhi").pack  # API key, version, correlation id


@functools.cache
def _request(api_key: int, version: int) -> Struct:
    """Return the compiled schema of a request, loading it on first use."""
    from strandline_protocol.schema import struct_of

    return struct_of(api_key, version, is_request=True)


@functools.cache
def _response(api_key: int, version: int) -> Struct:
    """Return the compiled schema of a response, loading it on first use."""
    from strandline_protocol.schema import struct_of

    return struct_of(api_key, version, is_request=False)


def warm_up(ranges: Iterable[ApiRange]) -> None:
    """Load and compile the newest schemas of these APIs.

    This blocks for about a second, so call it in a thread.
    """
    for entry in ranges:
        _request(entry.key, entry.max_version)
        _response(entry.key, entry.max_version)


def decode_request(api_key: int, version: int, frame: memoryview, body_offset: int) -> Any:
    """Decode the body of a request into a kio entity such as `kio.schema.list_offsets.v7.ListOffsetsRequest`.

    Durations become `timedelta`, missing or zero UUIDs become None, and arrays become tuples. Records and bytes are copied.
    Raises DecodeError, and UnsupportedVersion if the message version does not exist.
    """
    from strandline_protocol.schema import Cursor, read_message

    return read_message(_request(api_key, version), Cursor(frame, body_offset))


def _new_buffer(size: int, on_error: Callable[[int], None] | None) -> bytearray:
    """Return an output buffer of `size` zero bytes. With `on_error`, it reports each error code that is encoded into it."""
    if on_error is None:
        return bytearray(size)
    out = ErrorNotingBuffer(size)
    out.on_error = on_error
    return out


def encode_response(
    api_key: int,
    version: int,
    correlation_id: int,
    body: Mapping[str, Any],
    on_error: Callable[[int], None] | None = None,
) -> bytes:
    """Encode a whole response frame, length prefix and header included.

    `body` may use the field names of any version. Fields that this version lacks are dropped, and missing fields get the
    schema's default. Raises EncodeError with the field's path for a field that no version has, an illegal null or a value
    out of range. `on_error` receives every error code in the response, at any depth.
    """
    out = _new_buffer(4, on_error)  # the length prefix is filled in last
    out += INT32.pack(correlation_id)
    if response_header_version(api_key, version) >= 1:
        out.append(0)  # no tagged fields
    _response(api_key, version).write(out, body)
    INT32.pack_into(out, 0, len(out) - 4)
    return bytes(out)


def encode_row(
    api_key: int,
    version: int,
    path: str,
    row: Mapping[str, Any],
    on_error: Callable[[int], None] | None = None,
) -> EncodedRow:
    """Encode one element of an array in a response, ahead of the response itself.

    `path` names the array, such as `topics.partitions`. The caller puts the result into the body of `encode_response`
    where the dict `row` would stand. A large response can thus be encoded piece by piece. Raises EncodeError.
    """
    out = _new_buffer(0, on_error)
    _row_struct(api_key, version, path).write(out, row)
    return EncodedRow(out)


@functools.cache
def _row_struct(api_key: int, version: int, path: str) -> Struct:
    """Return the structure of the array elements at a dotted path, such as `topics.partitions`."""
    current = _response(api_key, version)
    for name in path.split("."):
        nested = current.struct_at(name)
        assert nested is not None, f"{current} has no structure {name}"
        current = nested
    return current


def encode_request(
    api_key: int, version: int, correlation_id: int, client_id: str | None, body: Mapping[str, Any]
) -> bytes:
    """Encode a whole request frame, length prefix and header included; `body` as in `encode_response`."""
    out = bytearray(4)  # the length prefix is filled in last
    try:
        out += _pack_request_header(api_key, version, correlation_id)
    except struct.error as error:
        raise EncodeError(f"request header: {error}") from error
    out += encode_nullable_string(client_id)
    if request_header_version(api_key, version) >= 2:
        out.append(0)  # no tagged fields
    out += encode_request_body(api_key, version, body)
    INT32.pack_into(out, 0, len(out) - 4)
    return bytes(out)


def encode_request_body(api_key: int, version: int, body: Mapping[str, Any]) -> bytes:
    """Encode a request body without the header, as `PeerConnection.request` expects it."""
    out = bytearray()
    _request(api_key, version).write(out, body)
    return bytes(out)


def decode_response_body(api_key: int, version: int, body: Buffer) -> Any:
    """Decode a response body, without the header, into a kio entity. Raises DecodeError."""
    from strandline_protocol.schema import Cursor, read_message

    return read_message(_response(api_key, version), Cursor(body, 0))


def decode_response(api_key: int, version: int, frame: Buffer) -> tuple[int, Any]:
    """Decode a response without its length prefix into (correlation id, kio entity). Raises DecodeError.

    Error codes become `ErrorCode` values. Unknown codes become UNKNOWN_SERVER_ERROR, as in Kafka's clients.
    """
    from strandline_protocol.schema import Cursor, read_message

    message = _response(api_key, version)
    try:
        (correlation_id,) = INT32.unpack_from(frame, 0)
        pos = 4
        if response_header_version(api_key, version) >= 1:
            pos = skip_tagged_fields(frame, pos)
    except (struct.error, IndexError) as error:
        raise DecodeError(f"malformed response header: {error}") from error
    return correlation_id, read_message(message, Cursor(frame, pos))
