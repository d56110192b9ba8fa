"""The topics and group configs of the cluster, as all group shards of a broker see them.

The coordinator layer keeps one `ClusterMetadata` current. Groups compare its version counters on each heartbeat, so a
change costs nothing for a group until one of its members sends a request.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple
from uuid import UUID

from strandline_broker.wire.primitives import INT32

_HALF_INT64 = 1 << 63
_MAX_INT32 = (1 << 31) - 1


class Topic(NamedTuple):
    """A topic that clients can see. The id is 16 bytes, because hashing a `UUID` runs Python code."""

    name: str
    topic_id: bytes
    partition_count: int
    digest: int
    """A hash of the id and the partition count, for `ClusterMetadata.hash_of`."""


class ClusterMetadata:
    """Topics by name and id, the ids of recently purged topics, and group configs by group id.

    `version` changes with every change of a topic. `pattern_version` changes when a regular expression may match more
    topics than before. It is stored in records, so each process should start it at a different value.
    """

    def __init__(self, pattern_version: int = 0) -> None:
        self.by_name: dict[str, Topic] = {}
        self.by_id: dict[bytes, Topic] = {}
        self.group_configs: Mapping[str, Mapping[str, str]] = {}
        self.purged_ids: Collection[UUID] = ()
        self.version = 0
        self.pattern_version = pattern_version

    def put_topic(self, name: str, topic_id: bytes, partition_count: int) -> None:
        """Add or update a topic."""
        old = self.by_name.get(name)
        if old is not None and (old.topic_id, old.partition_count) == (topic_id, partition_count):
            return
        self.remove_topic(name)
        digest = hashlib.blake2b(topic_id + INT32.pack(partition_count), digest_size=8).digest()
        topic = Topic(name, topic_id, partition_count, int.from_bytes(digest))
        self.by_name[name] = topic
        self.by_id[topic_id] = topic
        self.version += 1
        if old is None or old.topic_id != topic_id:
            self.pattern_version += 1

    def remove_topic(self, name: str) -> None:
        """Remove a topic if it exists."""
        old = self.by_name.pop(name, None)
        if old is not None:
            self.by_id.pop(old.topic_id, None)
            self.version += 1

    def permissions_changed(self) -> None:
        """Make groups resolve their regular expressions again, because the result depends on the ACLs."""
        self.pattern_version += 1

    def hash_of(self, names: Iterable[str]) -> int:
        """Return an int64 that changes when one of these topics is created, deleted or gets more partitions."""
        total = sum(topic.digest for topic in map(self.by_name.get, names) if topic is not None)
        # A sum does not depend on the order of the names. It is wrapped into the range of a signed 64-bit integer.
        return (total + _HALF_INT64) % (2 * _HALF_INT64) - _HALF_INT64

    def milliseconds(self, group_id: str, config: str, default: int) -> int:
        """Return the value of a group config, or `default` if the group has no valid value."""
        text = self.group_configs.get(group_id, {}).get(config, "")
        if not text.isdecimal():
            return default
        value = int(text)
        return value if 0 < value <= _MAX_INT32 else default
