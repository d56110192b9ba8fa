"""The facts about the cluster that consumer groups and share groups depend on: its topics and the groups' configs.

A group needs a new assignment when a subscribed topic is created, is deleted or gets more partitions. The broker does not
notify the groups of such a change. Instead, `coordinator.groups` updates one `ClusterMetadata`, which all groups of the
broker share, and each group checks it during a heartbeat:

1. If `version` is the same as at the last check, no topic has changed.
2. Otherwise the group computes `hash_of` its subscribed topics. If the hash differs too, the change concerns this group.

A change therefore costs nothing for a group until one of its members sends a request.
"""

import hashlib
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from strandline_protocol.primitives import INT32

if TYPE_CHECKING:
    from strandline_cluster.lifecycle.suspension import Suspension

_HALF_INT64 = 1 << 63
_MAX_INT32 = (1 << 31) - 1


class Topic(NamedTuple):
    """A topic that clients can see. The id is 16 bytes, because hashing a `UUID` runs Python code."""

    name: str
    topic_id: bytes
    partition_count: int
    digest: int
    """A hash of the id and the partition count, for `ClusterMetadata.hash_of`."""
    is_mirrored: bool = False
    """Whether the topic was created with `mirror.source`. That never changes."""


class ClusterMetadata:
    """The current topics and group configs, with counters from which a group can tell that they have changed."""

    def __init__(self, pattern_version: int = 0) -> None:
        """Start without topics. Each process should pass a different `pattern_version`, such as the current time.

        Groups store that version in their records. If two processes counted from the same value, a version that one of
        them had stored could pass for a current one in the other.
        """
        self.by_name: dict[str, Topic] = {}
        self.by_id: dict[bytes, Topic] = {}
        self.group_configs: Mapping[str, Mapping[str, str]] = {}
        """By group id, the configs that are set for that group, such as `consumer.session.timeout.ms`."""
        self.purged_ids: Collection[UUID] = ()
        """The topics that were recently purged. Unlike a topic that is only deleted, these cannot be undeleted."""
        self.suspension: Suspension | None = None
        """Tells when the cluster was suspended. Offsets do not age meanwhile. None until the coordinator sets it."""
        self.version = 0
        """Increases with every change of a topic."""
        self.pattern_version = pattern_version
        """Increases when groups must match their regular expressions again, because of a new topic or changed ACLs."""

    def put_topic(
        self, name: str, topic_id: bytes, partition_count: int, *, is_mirrored: bool = False
    ) -> None:
        """Add or update a topic."""
        old = self.by_name.get(name)
        if old is not None and (old.topic_id, old.partition_count) == (topic_id, partition_count):
            return
        self.remove_topic(name)
        digest = hashlib.blake2b(topic_id + INT32.pack(partition_count), digest_size=8).digest()
        topic = Topic(name, topic_id, partition_count, int.from_bytes(digest), is_mirrored)
        self.by_name[name] = topic
        self.by_id[topic_id] = topic
        self.version += 1
        if old is None or old.topic_id != topic_id:
            # The topic is new, or was deleted and created again. More partitions alone would not change any match.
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
        """Return the duration that a group has set for the config with the name `config`.

        Return `default` if the group has not set it, or if the value is not a positive 32-bit integer.
        """
        text = self.group_configs.get(group_id, {}).get(config, "")
        if not text.isdecimal():
            return default
        value = int(text)
        return value if 0 < value <= _MAX_INT32 else default
