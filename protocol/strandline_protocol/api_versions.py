"""The codec for ApiVersions 0 to 4, the request with which a client learns which API versions the broker supports.

It is the first request on a connection. The codec is hand-written, so that a broker that has just started can respond
before the generic codec (`cold`) has loaded its schemas. The broker calls `decode_api_versions`, and then
`build_api_versions_response`.

A client must choose a version of this request before it knows what the broker supports, so the broker responds even to a
version that it does not know. It then sends a version 0 body with UNSUPPORTED_VERSION and the supported ranges, from which
the client picks a version to retry with. For the same reason, the response header always has version 0 (KIP-511).

Source: Apache Kafka, `ApiVersionsRequest`, `ApiVersionsResponse`.
"""

import re
import struct
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from strandline_protocol.apis import ApiRange
from strandline_protocol.errors import DecodeError, EncodeError, ErrorCode
from strandline_protocol.primitives import (
    INT16,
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
"""The first version with compact lengths and tagged fields, which `primitives` explains."""
UNKNOWN_EPOCH: Final = -1
_VALID_SOFTWARE_TEXT: Final = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?")
_pack_prefix = struct.Struct(">iih").pack  # frame length, correlation id, error code
_pack_range = struct.Struct(">hhh").pack  # API key, lowest version, highest version
_pack_levels = struct.Struct(">hhB").pack  # two levels of a feature, number of tagged fields
_SUPPORTED_FEATURES_TAG: Final = 0
_FINALIZED_EPOCH_TAG: Final = 1
_FINALIZED_FEATURES_TAG: Final = 2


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
    return all(_VALID_SOFTWARE_TEXT.fullmatch(text) is not None for text in software)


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
            # The zero byte after each range is its empty block of tagged fields.
            body += b"".join(_pack_range(*entry) + b"\x00" for entry in entries)
            body += INT32.pack(throttle_time_ms) + _encode_features(version, features)
        else:
            body = INT32.pack(len(entries)) + b"".join(_pack_range(*entry) for entry in entries)
            if version in (1, 2):
                body += INT32.pack(throttle_time_ms)
        frame_length = INT32.size + INT16.size + len(body)
        return _pack_prefix(frame_length, correlation_id, error_code) + body
    except struct.error as error:
        raise EncodeError(f"ApiVersions response: {error}") from error


def _encode_features(version: int, features: Features) -> bytes:
    """Encode the tagged fields that end a response. A field that has its default value is omitted."""
    supported = [(name, low, high) for name, low, high in features.supported if version >= 4 or low != 0]
    # The schema has a range of levels for a finalized feature too. Both ends are the level at which the cluster runs.
    finalized = [(name, level, level) for name, level in features.finalized if level != 0]
    fields: list[tuple[int, bytes]] = []
    if supported:
        fields.append((_SUPPORTED_FEATURES_TAG, _encode_feature_array(supported)))
    if features.finalized_epoch != UNKNOWN_EPOCH:
        fields.append((_FINALIZED_EPOCH_TAG, INT64.pack(features.finalized_epoch)))
    if finalized:
        fields.append((_FINALIZED_FEATURES_TAG, _encode_feature_array(finalized)))
    parts = [encode_uvarint(len(fields))]
    for tag, data in fields:
        parts += (encode_uvarint(tag), encode_uvarint(len(data)), data)
    return b"".join(parts)


def _encode_feature_array(features: Sequence[tuple[str, int, int]]) -> bytes:
    """Encode a compact array of features, each with its name and the two ends of its range of levels."""
    parts = [encode_uvarint(len(features) + 1)]
    for name, low, high in features:
        parts += (encode_compact_string(name), _pack_levels(low, high, 0))
    return b"".join(parts)
