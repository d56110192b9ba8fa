"""The subscriptions and assignments that classic consumers exchange as opaque bytes in JoinGroup and SyncGroup.

The coordinator reads and writes them for the classic members of a consumer group. Later versions only append fields.

Source: Kafka 4.2, `ConsumerProtocolSubscription.json`, `ConsumerProtocolAssignment.json`.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Mapping
from typing import NamedTuple

from strandline_broker.errors import DecodeError
from strandline_broker.group.modern.assignors import Assignment
from strandline_broker.group.modern.metadata import ClusterMetadata
from strandline_broker.wire import primitives as p

# The versions of the subscription that added these fields.
_WITH_OWNED_PARTITIONS = 1
_WITH_RACK = 3
_MAX_VERSION = 3


class Subscription(NamedTuple):
    """A classic consumer's subscription. Only cooperative consumers keep `owned` partitions while they rejoin."""

    topics: frozenset[str]
    owned: Assignment
    rack_id: str | None


def decode_subscription(data: bytes, cluster: ClusterMetadata) -> Subscription:
    """Decode a subscription. Raises DecodeError."""
    try:
        version = _version(data)
        count, position = p.read_array_length(data, 2, 2)
        topics = []
        for _ in range(count):
            topic, position = p.read_string(data, position)
            topics.append(topic)
        user_data_bytes, position = p.read_array_length(data, position, 1)
        position += max(user_data_bytes, 0)
        owned: Assignment = {}
        if version >= _WITH_OWNED_PARTITIONS:
            owned, position = _read_partitions(data, position, cluster)
        rack_id = None
        if version >= _WITH_RACK:
            position += p.INT32.size  # skips the generation
            rack_id, _ = p.read_nullable_string(data, position)
    except p.MALFORMED as error:
        raise DecodeError(f"malformed subscription: {error}") from error
    return Subscription(frozenset(topics), owned, rack_id or None)


def decode_assignment(data: bytes, cluster: ClusterMetadata) -> tuple[Assignment, bool]:
    """Return the partitions of an assignment, and whether it has user data. Raises DecodeError."""
    if not data:
        return {}, False
    try:
        _version(data)  # raises if the version is invalid
        partitions, position = _read_partitions(data, 2, cluster)
        user_data_bytes, _ = p.read_array_length(data, position, 1)
        return partitions, user_data_bytes > 0
    except p.MALFORMED as error:
        raise DecodeError(f"malformed assignment: {error}") from error


def encode_assignment(
    partitions: Mapping[bytes, Collection[int]], subscription: bytes, cluster: ClusterMetadata
) -> bytes:
    """Encode an assignment in the version of the member's subscription."""
    subscription_version = int.from_bytes(subscription[:2], signed=True)
    version = min(max(subscription_version, 0), _MAX_VERSION)
    topics = []
    for topic_id, indexes in partitions.items():
        topic = cluster.by_id.get(topic_id)
        if topic is not None:
            array = p.INT32.pack(len(indexes)) + struct.pack(f">{len(indexes)}i", *sorted(indexes))
            topics.append(p.encode_string(topic.name) + array)
    null_user_data = p.INT32.pack(-1)
    return p.INT16.pack(version) + p.INT32.pack(len(topics)) + b"".join(topics) + null_user_data


def _version(data: bytes) -> int:
    (version,) = p.INT16.unpack_from(data)
    if version < 0:
        raise DecodeError(f"version {version} of the consumer protocol")
    return int(version)


def _read_partitions(data: bytes, position: int, cluster: ClusterMetadata) -> tuple[Assignment, int]:
    """Read partitions by topic name, and omit topics that do not exist."""
    by_topic_id: dict[bytes, frozenset[int]] = {}
    topic_count, position = p.read_array_length(data, position, 6)
    for _ in range(topic_count):
        name, position = p.read_string(data, position)
        count, position = p.read_array_length(data, position, 4)
        partitions = struct.unpack_from(f">{max(count, 0)}i", data, position)
        position += 4 * len(partitions)
        topic = cluster.by_name.get(name)
        if topic is not None and partitions:
            earlier = by_topic_id.get(topic.topic_id, frozenset())
            by_topic_id[topic.topic_id] = earlier.union(partitions)
    return by_topic_id, position
