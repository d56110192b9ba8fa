"""The hand-written codec for Metadata, versions 0 to 13, which clients request right after ApiVersions.

A client sends Metadata to learn the addresses of the brokers and the leader of each partition. The handler reads the
request with `decode_metadata`. The response is built from the inside out: `encode_partition`, then `encode_topic`, then
`encode_metadata_response`. Each outer step accepts the inner part either as a named tuple or as bytes that were encoded
earlier. `primitives` explains flexible versions, compact types and tagged fields.

Encoding thousands of partitions takes milliseconds, so callers cache the results. An encoded topic (`encode_topic`) is
valid until the topic changes. A whole frame can be reused for another request with `with_correlation_id`.

Version 0 requests all topics with an empty list, and later versions with null. Version 1 adds the rack, controller and
internal flag, 2 the cluster id, 4 the auto-creation flag, 5 offline replicas, 7 leader epochs and 8 authorized operations.
Version 9 is flexible, 10 adds topic ids, 12 allows requests by id, and 13 adds a top-level error.

Source: Apache Kafka, `MetadataRequest.json`, `MetadataResponse.json`.
"""

import struct
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from strandline_protocol.errors import DecodeError, EncodeError
from strandline_protocol.primitives import (
    INT16,
    INT32,
    MALFORMED,
    NO_UUID,
    encode_compact_nullable_string,
    encode_compact_string,
    encode_nullable_string,
    encode_string,
    encode_uvarint,
    read_array_length,
    read_compact_length,
    read_compact_nullable_string,
    read_compact_string,
    read_string,
    skip_tagged_fields,
)

FIRST_FLEXIBLE: Final = 9
FIRST_WITH_TOPIC_IDS: Final = 10
MAX_TOPICS: Final = 200_000
"""Maximum topics in one request. A frame of tiny entries would otherwise expand many times in memory."""
AUTHORIZED_OPERATIONS_OMITTED: Final = -(1 << 31)
"""The value of the authorized operations if the client did not request them."""
_ID_SIZE: Final = 16
_pack_bool = struct.Struct(">?").pack
_pack_partition_v7 = struct.Struct(">hiii").pack  # error code, index, leader id, leader epoch
_pack_partition_v0 = struct.Struct(">hii").pack  # the same without the leader epoch
_NO_TAGS: Final = b"\x00"
"""An empty block of tagged fields, which ends each structure in flexible versions."""
_Topics = list[tuple[bytes, str | None]]
"""The (topic id, name) of each requested topic; see `MetadataRequest.topics`."""


class MetadataRequest(NamedTuple):
    """A decoded request."""

    topics: list[tuple[bytes, str | None]] | None
    """The (topic id, name) of each requested topic, or None for all topics.

    The id is all zeros unless the client sent one (version 10 and later). The name is None in a request by id.
    """
    allow_auto_topic_creation: bool
    include_cluster_authorized_operations: bool
    """Whether the client wants to know which operations its ACLs allow on the cluster."""
    include_topic_authorized_operations: bool
    """The same for each topic in the response."""


class MetadataBroker(NamedTuple):
    """A broker's endpoint for the listener on which the request arrived."""

    node_id: int
    host: str
    port: int
    rack: str | None = None


class MetadataPartition(NamedTuple):
    """A partition; `leader_id` is -1 while there is no leader."""

    error_code: int
    partition: int
    leader_id: int
    leader_epoch: int
    replicas: Sequence[int]
    isr: Sequence[int]
    offline_replicas: Sequence[int] = ()


class MetadataTopic(NamedTuple):
    """A topic. `name` is None only for an unknown id, and `topic_id` is all zeros only for an unknown name.

    `partitions` may contain results of `encode_partition` for the version of the response.
    """

    error_code: int
    name: str | None
    topic_id: bytes
    is_internal: bool
    partitions: Sequence[MetadataPartition | bytes]
    authorized_operations: int = AUTHORIZED_OPERATIONS_OMITTED


def decode_metadata(frame: memoryview, body_offset: int, version: int) -> MetadataRequest:
    """Decode the body of a Metadata request of version 0 to 13. Raises DecodeError."""
    try:
        if version >= FIRST_FLEXIBLE:
            topics, pos = _read_topics_flexible(frame, body_offset, version)
        else:
            topics, pos = _read_topics_legacy(frame, body_offset, version)
        # A request before version 4 has no flag, and always allows a missing topic to be created.
        allow_auto_creation = True
        if version >= 4:
            allow_auto_creation = frame[pos] != 0
            pos += 1
        cluster_operations = topic_operations = False
        if 8 <= version <= 10:
            cluster_operations = frame[pos] != 0
            pos += 1
        if version >= 8:
            topic_operations = frame[pos] != 0
            pos += 1
        if version >= FIRST_FLEXIBLE:
            skip_tagged_fields(frame, pos)
    except MALFORMED as error:
        raise DecodeError(f"malformed Metadata request: {error}") from error
    return MetadataRequest(topics, allow_auto_creation, cluster_operations, topic_operations)


def _read_topics_flexible(frame: memoryview, pos: int, version: int) -> tuple[_Topics | None, int]:
    """Return the requested topics, or None for all topics, and the position after the array."""
    count, pos = read_compact_length(frame, pos)
    if count < 0:
        return None, pos  # all topics
    if count > MAX_TOPICS:
        raise DecodeError(f"{count} topics in one request")
    topics: _Topics = []
    topic_id = NO_UUID
    name: str | None
    for _ in range(count):
        if version >= FIRST_WITH_TOPIC_IDS:
            topic_id = bytes(frame[pos : pos + _ID_SIZE])
            name, pos = read_compact_nullable_string(frame, pos + _ID_SIZE)
        else:
            name, pos = read_compact_string(frame, pos)
        pos = skip_tagged_fields(frame, pos)
        topics.append((topic_id, name))
    return topics, pos


def _read_topics_legacy(frame: memoryview, pos: int, version: int) -> tuple[_Topics | None, int]:
    """Read the topics of a request before version 9, with the same result as `_read_topics_flexible`.

    Version 0 requests all topics with an empty array and forbids null. Later versions request all topics with null, and
    an empty array then means no topics.
    """
    count, pos = read_array_length(frame, pos, element_size=2)
    if count < 0 and version == 0:
        raise DecodeError("null array")
    if count < 0 or (count == 0 and version == 0):
        return None, pos  # all topics
    if count > MAX_TOPICS:
        raise DecodeError(f"{count} topics in one request")
    topics: _Topics = []
    for _ in range(count):
        name, pos = read_string(frame, pos)
        topics.append((NO_UUID, name))
    return topics, pos


def encode_metadata_response(
    version: int,
    correlation_id: int,
    brokers: Iterable[MetadataBroker],
    cluster_id: str | None,
    controller_id: int,
    topics: Iterable[MetadataTopic | bytes],
    *,
    cluster_authorized_operations: int = AUTHORIZED_OPERATIONS_OMITTED,
    error_code: int = 0,
    throttle_time_ms: int = 0,
) -> bytes:
    """Encode a whole response frame, length prefix and header included.

    `topics` may contain results of `encode_topic` for the same version. Raises EncodeError.
    """
    try:
        encoded_brokers = [_encode_broker(version, broker) for broker in brokers]
        encoded_topics = [
            topic if isinstance(topic, bytes) else encode_topic(version, topic) for topic in topics
        ]
        flexible = version >= FIRST_FLEXIBLE
        parts = [INT32.pack(correlation_id)]
        if flexible:
            parts.append(_NO_TAGS)
        if version >= 3:
            parts.append(INT32.pack(throttle_time_ms))
        parts.append(_encode_array_length(version, len(encoded_brokers)))
        parts += encoded_brokers
        if version >= 2:
            parts.append(
                encode_compact_nullable_string(cluster_id) if flexible else encode_nullable_string(cluster_id)
            )
        if version >= 1:
            parts.append(INT32.pack(controller_id))
        parts.append(_encode_array_length(version, len(encoded_topics)))
        parts += encoded_topics
        if 8 <= version <= 10:
            parts.append(INT32.pack(cluster_authorized_operations))
        if version >= 13:
            parts.append(INT16.pack(error_code))
        if flexible:
            parts.append(_NO_TAGS)
        return INT32.pack(sum(map(len, parts))) + b"".join(parts)
    except struct.error as error:
        raise EncodeError(f"Metadata response, version {version}: {error}") from error


def encode_topic(version: int, topic: MetadataTopic) -> bytes:
    """Encode one topic for responses of one version, to be cached. Raises EncodeError."""
    try:
        flexible = version >= FIRST_FLEXIBLE
        parts = [INT16.pack(topic.error_code)]
        if version >= 12:
            parts.append(encode_compact_nullable_string(topic.name))
        else:
            # Before version 12, the name cannot be null and clients cannot request a topic by id.
            name = topic.name or ""
            parts.append(encode_compact_string(name) if flexible else encode_string(name))
        if version >= FIRST_WITH_TOPIC_IDS:
            if len(topic.topic_id) != _ID_SIZE:
                raise EncodeError(f"topic id of {len(topic.topic_id)} bytes")
            parts.append(topic.topic_id)
        if version >= 1:
            parts.append(_pack_bool(topic.is_internal))
        parts.append(_encode_array_length(version, len(topic.partitions)))
        parts += [
            row if isinstance(row, bytes) else encode_partition(version, row) for row in topic.partitions
        ]
        if version >= 8:
            parts.append(INT32.pack(topic.authorized_operations))
        if flexible:
            parts.append(_NO_TAGS)
        return b"".join(parts)
    except struct.error as error:
        raise EncodeError(f"Metadata topic, version {version}: {error}") from error


def _encode_broker(version: int, broker: MetadataBroker) -> bytes:
    node_id, host, port, rack = broker
    if version >= FIRST_FLEXIBLE:
        data = INT32.pack(node_id) + encode_compact_string(host) + INT32.pack(port)
        return data + encode_compact_nullable_string(rack) + _NO_TAGS
    data = INT32.pack(node_id) + encode_string(host) + INT32.pack(port)
    if version >= 1:
        data += encode_nullable_string(rack)
    return data


def encode_partition(version: int, partition: MetadataPartition) -> bytes:
    """Encode one partition for `encode_topic`."""
    error_code, index, leader_id, leader_epoch, replicas, isr, offline = partition
    if version >= 7:
        head = _pack_partition_v7(error_code, index, leader_id, leader_epoch)
    else:
        head = _pack_partition_v0(error_code, index, leader_id)
    return head + _encode_nodes(version, tuple(replicas), tuple(isr), tuple(offline))


@lru_cache(maxsize=1_024)  # most partitions have one of a few replica lists
def _encode_nodes(
    version: int, replicas: tuple[int, ...], isr: tuple[int, ...], offline: tuple[int, ...]
) -> bytes:
    """Encode the end of a partition: its lists of broker ids and its tagged fields."""
    node_lists = (replicas, isr, offline) if version >= 5 else (replicas, isr)
    data = b""
    for nodes in node_lists:
        data += _encode_array_length(version, len(nodes))
        data += struct.pack(f">{len(nodes)}i", *nodes)
    if version >= FIRST_FLEXIBLE:
        data += _NO_TAGS
    return data


def _encode_array_length(version: int, count: int) -> bytes:
    return encode_uvarint(count + 1) if version >= FIRST_FLEXIBLE else INT32.pack(count)
