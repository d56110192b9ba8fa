"""Reads and writes the subscriptions and assignments that classic consumers embed in JoinGroup and SyncGroup.

In a classic group, the coordinator passes these bytes between the members, and the group's leader interprets them. In a
consumer group (KIP-848), the coordinator computes the assignment itself. It must therefore understand the subscriptions of
classic members, and give them their assignments in the format that a leader would use.

    subscription: version, topic names, user data, owned partitions (from version 1), generation (2), rack (3)
    assignment:   version, partitions, user data
    partitions:   an array of (topic name, array of int32 partition indexes)

The version is an int16. Later versions only append fields, so an unknown version is read like the newest known one. *User
data* belongs to the client's assignor. These formats name topics, whereas a consumer group uses topic ids, so the functions
translate with the `ClusterMetadata`.

Source: Kafka 4.2, `ConsumerProtocolSubscription.json`, `ConsumerProtocolAssignment.json`.
"""

import struct
from collections.abc import Collection, Mapping
from typing import NamedTuple

from strandline_broker.group.modern.assignors import Assignment
from strandline_broker.group.modern.metadata import ClusterMetadata
from strandline_protocol import primitives as p
from strandline_protocol.errors import DecodeError

# The versions of the subscription that added these fields.
_WITH_OWNED_PARTITIONS = 1
_WITH_RACK = 3
#: The newest version in which an assignment is written.
_MAX_VERSION = 3

_VERSION_BYTES = 2
# The least size of one array element. `read_array_length` rejects a length that the remaining bytes cannot hold.
_MIN_NAME_BYTES = 2
_MIN_TOPIC_BYTES = 6  # an empty name and an empty array
_INDEX_BYTES = 4


class Subscription(NamedTuple):
    """What a classic consumer sends in JoinGroup."""

    topics: frozenset[str]
    owned: Assignment
    """The partitions that the consumer keeps while it rejoins. Only cooperative consumers (KIP-429) keep any."""
    rack_id: str | None


def decode_subscription(data: bytes, cluster: ClusterMetadata) -> Subscription:
    """Decode a subscription. Raises DecodeError."""
    try:
        version = _read_version(data)
        count, position = p.read_array_length(data, _VERSION_BYTES, _MIN_NAME_BYTES)
        topics = []
        for _ in range(count):
            topic, position = p.read_string(data, position)
            topics.append(topic)
        # Skip the user data, whose length is -1 if it is null.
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
    """Return the partitions of an assignment, and whether it has user data. Raises DecodeError.

    The coordinator cannot produce user data, so a group whose assignor relies on it cannot become a consumer group. Empty
    `data` belongs to a member that has not been assigned anything.
    """
    if not data:
        return {}, False
    try:
        _read_version(data)  # raises if the version is invalid
        partitions, position = _read_partitions(data, _VERSION_BYTES, cluster)
        user_data_bytes, _ = p.read_array_length(data, position, 1)
        return partitions, user_data_bytes > 0
    except p.MALFORMED as error:
        raise DecodeError(f"malformed assignment: {error}") from error


def encode_assignment(
    partitions: Mapping[bytes, Collection[int]], subscription: bytes, cluster: ClusterMetadata
) -> bytes:
    """Encode partitions, given by topic id, as an assignment for SyncGroup. Topics that no longer exist are left out.

    `subscription` is the member's encoded subscription. Only its version is used, as one that the member understands.
    """
    subscription_version = int.from_bytes(subscription[:_VERSION_BYTES], signed=True)
    version = min(max(subscription_version, 0), _MAX_VERSION)
    topics = []
    for topic_id, indexes in partitions.items():
        topic = cluster.by_id.get(topic_id)
        if topic is not None:
            array = p.INT32.pack(len(indexes)) + struct.pack(f">{len(indexes)}i", *sorted(indexes))
            topics.append(p.encode_string(topic.name) + array)
    null_user_data = p.INT32.pack(-1)
    return p.INT16.pack(version) + p.INT32.pack(len(topics)) + b"".join(topics) + null_user_data


def _read_version(data: bytes) -> int:
    (version,) = p.INT16.unpack_from(data)
    if version < 0:
        raise DecodeError(f"version {version} of the consumer protocol")
    return int(version)


def _read_partitions(data: bytes, position: int, cluster: ClusterMetadata) -> tuple[Assignment, int]:
    """Read an array of partitions, and return them by topic id with the position after the array.

    Topics that do not exist have no id and are left out. If a topic is listed twice, its partitions are merged.
    """
    by_topic_id: dict[bytes, frozenset[int]] = {}
    topic_count, position = p.read_array_length(data, position, _MIN_TOPIC_BYTES)
    for _ in range(topic_count):
        name, position = p.read_string(data, position)
        count, position = p.read_array_length(data, position, _INDEX_BYTES)
        partitions = struct.unpack_from(f">{max(count, 0)}i", data, position)
        position += _INDEX_BYTES * len(partitions)
        topic = cluster.by_name.get(name)
        if topic is not None and partitions:
            earlier = by_topic_id.get(topic.topic_id, frozenset())
            by_topic_id[topic.topic_id] = earlier.union(partitions)
    return by_topic_id, position
