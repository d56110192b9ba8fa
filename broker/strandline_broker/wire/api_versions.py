"""The codec for ApiVersions 0 to 4. It is hand-written so that a first request need not wait for the generic codec.

The broker always responds. For an unknown version it sends a version 0 body with UNSUPPORTED_VERSION and the full list,
from which the client picks a version to retry with. The response header is always version 0, because the client does not
yet know which versions the broker supports (KIP-511).

Source: Apache Kafka, `ApiVersionsRequest`, `ApiVersionsResponse`.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from strandline_broker.errors import DecodeError, EncodeError, ErrorCode
from strandline_broker.wire.apis import ApiRange
from strandline_broker.wire.primitives import (
    INT32,
    INT64,
    MALFORMED,
    encode_compact_string,
    encode_uvarint,
    read_compact_string,
    skip_tagged_fields,
)

MAX_VERSION: Final = 4
FIRST_FLEXIBLE: Final = 3
UNKNOWN_EPOCH: Final = -1
_SOFTWARE: Final = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?")
_PREFIX = struct.Struct(">iih").pack
_RANGE = struct.Struct(">hhh").pack
_LEVELS = struct.Struct(">hhB").pack


class Features(NamedTuple):
    """The cluster features that versions 3 and 4 report (KIP-584).

    Clients change their behavior accordingly. For example, the Java client uses transactions v2 if `transaction.version` is
    finalized at 2. List only features that the broker implements.
    """

    supported: Sequence[tuple[str, int, int]] = ()
    """(name, lowest level, highest level) that this broker supports."""
    finalized: Sequence[tuple[str, int]] = ()
    """(name, level) that the cluster runs; level 0 means off and is not sent."""
    finalized_epoch: int = UNKNOWN_EPOCH
    """Increases with every change of `finalized`. Clients ignore `finalized` if it is negative."""


class ClientSoftware(NamedTuple):
    """The client's software name and version. Both are empty for request versions 0 to 2."""

    name: str
    version: str


NO_FEATURES: Final = Features()
UNKNOWN_SOFTWARE: Final = ClientSoftware("", "")


def decode_api_versions(frame: memoryview, body_offset: int, version: int) -> ClientSoftware:
    """Decode the body of a request. Only versions 3 and 4 have fields, so other bodies are ignored.

    Raises DecodeError.
    """
    if not FIRST_FLEXIBLE <= version <= MAX_VERSION:
        return UNKNOWN_SOFTWARE
    try:
        name, pos = read_compact_string(frame, body_offset)
        software_version, pos = read_compact_string(frame, pos)
        skip_tagged_fields(frame, pos)
    except MALFORMED as error:
        raise DecodeError(f"malformed ApiVersions request: {error}") from error
    return ClientSoftware(name, software_version)


def is_valid_software(software: ClientSoftware) -> bool:
    """Return whether the name and version contain only letters, digits, dots and dashes.

    From version 3 on, other values cause INVALID_REQUEST.
    """
    return all(_SOFTWARE.fullmatch(text) is not None for text in software)


def build_api_versions_response(
    version: int,
    correlation_id: int,
    software: ClientSoftware,
    ranges: Iterable[ApiRange],
    features: Features = NO_FEATURES,
) -> bytes:
    """Validate a request of any version as Kafka does, and return the encoded response."""
    if not 0 <= version <= MAX_VERSION:
        return encode_api_versions_response(version, correlation_id, ErrorCode.UNSUPPORTED_VERSION, ranges)
    if version >= FIRST_FLEXIBLE and not is_valid_software(software):
        return encode_api_versions_response(version, correlation_id, ErrorCode.INVALID_REQUEST, ())
    return encode_api_versions_response(version, correlation_id, ErrorCode.NONE, ranges, features)


def encode_api_versions_response(
    version: int,
    correlation_id: int,
    error_code: int,
    ranges: Iterable[ApiRange],
    features: Features = NO_FEATURES,
    throttle_time_ms: int = 0,
) -> bytes:
    """Encode a whole response frame, length prefix and header included.

    Unknown versions are encoded as version 0. Version 3 omits supported features whose lowest level is 0, because older
    clients cannot read them (KAFKA-17492).
    """
    entries = [(entry.key, entry.advertised_min, entry.max_version) for entry in ranges]
    try:
        if FIRST_FLEXIBLE <= version <= MAX_VERSION:
            body = encode_uvarint(len(entries) + 1)
            body += b"".join(_RANGE(*entry) + b"\x00" for entry in entries)
            body += INT32.pack(throttle_time_ms) + _encode_features(version, features)
        else:
            body = INT32.pack(len(entries)) + b"".join(_RANGE(*entry) for entry in entries)
            if version in (1, 2):
                body += INT32.pack(throttle_time_ms)
        return _PREFIX(len(body) + 6, correlation_id, error_code) + body
    except struct.error as error:
        raise EncodeError(f"ApiVersions response: {error}") from error


def _encode_features(version: int, features: Features) -> bytes:
    """Encode the tagged fields: supported features, epoch, finalized features."""
    supported = [entry for entry in features.supported if version >= 4 or entry[1] != 0]
    finalized = [entry for entry in features.finalized if entry[1] != 0]
    fields: list[tuple[int, bytes]] = []
    if supported:
        data = encode_uvarint(len(supported) + 1)
        data += b"".join(encode_compact_string(name) + _LEVELS(low, high, 0) for name, low, high in supported)
        fields.append((0, data))
    if features.finalized_epoch != UNKNOWN_EPOCH:
        fields.append((1, INT64.pack(features.finalized_epoch)))
    if finalized:
        data = encode_uvarint(len(finalized) + 1)
        data += b"".join(encode_compact_string(name) + _LEVELS(level, level, 0) for name, level in finalized)
        fields.append((2, data))
    parts = [encode_uvarint(len(fields))]
    for tag, data in fields:
        parts += (encode_uvarint(tag), encode_uvarint(len(data)), data)
    return b"".join(parts)
