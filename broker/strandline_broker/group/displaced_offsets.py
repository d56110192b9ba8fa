"""Keeps a deleted topic's committed offsets while groups commit in a new topic of the same name.

Kafka's records have one offset for each group, topic name and partition. A commit in the new topic would overwrite the
hidden offset that an undelete needs. That offset is therefore *displaced*: the same append stores it under the topic's
*alias*, `<name>+<topic id>`, which no topic can be named.

    before the commit        orders-0 = 40 (old id, hidden)
    after a commit of 0      orders-0 = 0 (new id)            orders+<old id>-0 = 40 (hidden)
    after the undelete       orders-0 = 40 (old id)           orders+<new id>-0 = 0 (hidden)

A displaced offset is an ordinary entry of the `OffsetStore`, so snapshots, limits, purges and the deletion of its group
treat it like any hidden offset.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING, Protocol

from strandline_cluster.partitions.topic_aliases import alias_of, name_in

if TYPE_CHECKING:
    from strandline_broker.group.modern.metadata import ClusterMetadata
    from strandline_broker.group.outbox import Outbox
    from strandline_broker.group.records import OffsetKey, OffsetValue


class _Offsets(Protocol):
    """The part of `OffsetStore` that this module uses. That class explains the methods."""

    def current(self, key: OffsetKey) -> OffsetValue | None: ...
    def newest(self, key: OffsetKey) -> OffsetValue | None: ...
    def visible(self, key: OffsetKey) -> OffsetValue | None: ...
    def in_transaction(self, key: OffsetKey) -> bool: ...
    def must_displace(self, value: OffsetValue) -> bool: ...
    def write(self, key: OffsetKey, value: OffsetValue | None, out: Outbox) -> None: ...


def displace_hidden(offsets: _Offsets, key: OffsetKey, out: Outbox) -> None:
    """Store the offset of `key` under its alias if its topic can be undeleted. Call this before overwriting it."""
    newest = offsets.newest(key)
    if newest is None:
        return
    # An append in flight may have displaced the committed offset already, but that append can still fail or abort.
    for value in (newest, offsets.current(key)):
        if value is not None and offsets.must_displace(value):
            offsets.write(key._replace(topic=alias_of(key.topic, value.topic_id.bytes)), value, out)
            return


def find_displaced(offsets: _Offsets, key: OffsetKey, cluster: ClusterMetadata) -> OffsetValue | None:
    """Return the offset of an undeleted topic that `bring_back` has not moved yet."""
    topic = cluster.by_name.get(key.topic)
    return None if topic is None else offsets.visible(key._replace(topic=alias_of(key.topic, topic.topic_id)))


def current_aliases(names: Collection[str], cluster: ClusterMetadata) -> set[str]:
    """Return the aliases of the topics that have these names now."""
    return {alias_of(name, cluster.by_name[name].topic_id) for name in names if name in cluster.by_name}


def bring_back(offsets: _Offsets, key: OffsetKey, cluster: ClusterMetadata, out: Outbox) -> bool:
    """Move an offset back to its topic's name. Return False unless it is displaced and that topic exists."""
    value, name = offsets.newest(key), name_in(key.topic)
    topic = cluster.by_name.get(name)
    if name == key.topic or value is None or topic is None or topic.topic_id != value.topic_id.bytes:
        return False
    named_key = key._replace(topic=name)
    if offsets.in_transaction(named_key) or offsets.in_transaction(key):
        return True  # a write would override the transaction's offset, so a later sweep moves this one
    newest = offsets.newest(named_key)
    has_newer_commit = newest is not None and newest.topic_id == value.topic_id
    if not has_newer_commit:
        displace_hidden(offsets, named_key, out)
        offsets.write(named_key, value, out)
    offsets.write(key, None, out)
    return True
