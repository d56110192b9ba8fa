"""The codecs for SaslHandshake and SaslAuthenticate. A broker is a server to its clients and a client to its peers.

Authentication has two steps. In SaslHandshake, the client names a mechanism, such as SCRAM-SHA-256. The two sides then
exchange *tokens* in one or more SaslAuthenticate requests. A token is a message of the mechanism, and this module
treats it as opaque bytes.

The server side supports SaslHandshake 0-1 and SaslAuthenticate 0-2, and encodes whole frames. The client side sends
SaslHandshake 1 and SaslAuthenticate 2. It handles only bodies, because `net.peers` adds the headers.

The peer is not yet authenticated, so the codec is small and checks every length. Errors never quote the input, because it
could contain a password.

Source: Apache Kafka, `SaslHandshake*.json`, `SaslAuthenticate*.json`; KIP-43, KIP-152, KIP-368.
"""

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from strandline_protocol.errors import DecodeError
from strandline_protocol.primitives import (
    INT16,
    INT32,
    INT64,
    MALFORMED,
    encode_compact_nullable_string,
    encode_nullable_string,
    encode_string,
    encode_uvarint,
    read_array_length,
    read_compact_length,
    read_compact_nullable_string,
    read_string,
    skip_tagged_fields,
)

# The versions that a broker sends when it authenticates to a peer.
HANDSHAKE_VERSION: Final = 1
AUTHENTICATE_VERSION: Final = 2
# The first versions of SaslAuthenticate with compact types, and with a session lifetime in the response (KIP-368).
_FIRST_FLEXIBLE: Final = 2
_FIRST_WITH_LIFETIME: Final = 1
_pack_prefix = struct.Struct(">ii").pack  # frame length, correlation id
_NO_TAGS: Final = b"\0"
"""An empty block of tagged fields."""


def decode_sasl_handshake(frame: memoryview, body_offset: int) -> str:
    """Return the mechanism that the client requests, for any version. Raises DecodeError."""
    try:
        return read_string(frame, body_offset)[0]
    except struct.error, IndexError:
        raise DecodeError("malformed SaslHandshake request") from None


def encode_sasl_handshake_response(correlation_id: int, error_code: int, mechanisms: Sequence[str]) -> bytes:
    """Encode a whole response frame of any version."""
    body = INT16.pack(error_code) + INT32.pack(len(mechanisms)) + b"".join(map(encode_string, mechanisms))
    return _pack_prefix(len(body) + 4, correlation_id) + body


def decode_sasl_authenticate(frame: memoryview, body_offset: int, version: int) -> bytes:
    """Return a copy of the token in a SaslAuthenticate request. Raises DecodeError."""
    try:
        if version >= _FIRST_FLEXIBLE:
            length, start = read_compact_length(frame, body_offset)
        else:
            (length,) = INT32.unpack_from(frame, body_offset)
            start = body_offset + 4
        if not 0 <= length <= len(frame) - start:
            raise DecodeError(f"a token of {length} bytes in a request of {len(frame)}")
        token = bytes(frame[start : start + length])
        if version >= _FIRST_FLEXIBLE:
            skip_tagged_fields(frame, start + length)
    except struct.error, IndexError:
        raise DecodeError("malformed SaslAuthenticate request") from None
    return token


def encode_sasl_authenticate_response(
    version: int,
    correlation_id: int,
    error_code: int,
    message: str | None,
    token: bytes,
    session_lifetime_ms: int,
) -> bytes:
    """Encode a whole response frame, length prefix and header included."""
    if version >= _FIRST_FLEXIBLE:
        body = _NO_TAGS  # the end of the header
        body += INT16.pack(error_code) + encode_compact_nullable_string(message)
        body += encode_uvarint(len(token) + 1) + token + INT64.pack(session_lifetime_ms) + _NO_TAGS
    else:
        body = INT16.pack(error_code) + encode_nullable_string(message) + INT32.pack(len(token)) + token
        if version >= _FIRST_WITH_LIFETIME:
            body += INT64.pack(session_lifetime_ms)
    return _pack_prefix(len(body) + 4, correlation_id) + body


class AuthenticateResponse(NamedTuple):
    """A decoded SaslAuthenticate response. `token` is a copy and may be a secret."""

    error_code: int
    error_message: str | None
    token: bytes
    session_lifetime_ms: int = 0
    """0 means that the session does not expire."""


def encode_sasl_handshake_request(mechanism: str) -> bytes:
    """Return the body of a SaslHandshake request."""
    return encode_string(mechanism)


def decode_sasl_handshake_response(body: memoryview) -> tuple[int, list[str]]:
    """Return (error code, the server's enabled mechanisms). Raises DecodeError."""
    try:
        (error_code,) = INT16.unpack_from(body, 0)
        count, pos = read_array_length(body, INT16.size, element_size=2)
        mechanisms = []
        for _ in range(count):
            mechanism, pos = read_string(body, pos)
            mechanisms.append(mechanism)
    except MALFORMED as error:
        raise DecodeError(f"malformed SaslHandshake response: {error}") from error
    return error_code, mechanisms


def encode_sasl_authenticate_request(token: bytes) -> bytes:
    """Return the body of a SaslAuthenticate request."""
    return encode_uvarint(len(token) + 1) + token + _NO_TAGS


def decode_sasl_authenticate_response(body: memoryview) -> AuthenticateResponse:
    """Decode a SaslAuthenticate response. Raises DecodeError."""
    try:
        (error_code,) = INT16.unpack_from(body, 0)
        message, pos = read_compact_nullable_string(body, 2)
        length, pos = read_compact_length(body, pos)
        if length < 0:
            raise DecodeError("null instead of a token")
        token = bytes(body[pos : pos + length])
        (lifetime_ms,) = INT64.unpack_from(body, pos + length)
        skip_tagged_fields(body, pos + length + INT64.size)
    except MALFORMED:
        # The error's own text could quote the token.
        raise DecodeError("malformed SaslAuthenticate response") from None
    return AuthenticateResponse(error_code, message, token, lifetime_ms)
