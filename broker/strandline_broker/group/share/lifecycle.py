"""Decides which share state a group initializes and deletes, and records the progress in its `StateTopics`.

    (no state) ──subscribed──▶ initializing ──▶ initialized ──offsets or group deleted──▶ deleting ──▶ (no state)
                                     ▲───reset or lost───┘

Every change has three steps. A `begin` function writes the intent and returns a `StateChange`. Once that record is
committed, `coordinator.share_lifecycle` calls the share coordinators. `finish` then records the calls that succeeded. After
a failure or a failover, the `resume` functions continue from the intent. The caller runs one change per group at a time.

A deleted topic keeps its entry, because it may be undeleted. The entry is dropped when the topic is purged.

Source: Kafka 4.2, `GroupMetadataManager`, `GroupCoordinatorService`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, NamedTuple, TypeAlias
from uuid import UUID

from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.group.modern.group import GroupEpoch, Part
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.registry import GroupRegistry
from strandline_broker.group.share.group import ShareGroup
from strandline_broker.group.share.records import StateTopic, StateTopics

if TYPE_CHECKING:
    from strandline_broker.wire.share import TopicIdPartition

#: A topic name, a topic id and a partition.
NamedPartition: TypeAlias = tuple[str, UUID, int]


class StateChange(NamedTuple):
    """The calls to the share coordinators that one change of a group needs."""

    group: ShareGroup
    state_epoch: int
    """The group epoch when the change began."""
    partitions: Collection[TopicIdPartition]
    deletes: bool
    """Whether all `partitions` are deleted. Otherwise all are initialized."""
    start_offsets: Mapping[TopicIdPartition, int]
    """The partitions that an administrator resets. The other partitions keep any progress that they have."""
    added: Collection[TopicIdPartition]
    """The partitions that were added to their topic after the group first used it.

    Without progress, these start at offset 0, and the other partitions start at `share.auto.offset.reset`.
    """
    leader_epochs: Mapping[TopicIdPartition, int] = MappingProxyType({})
    """The current leader epochs of the partitions in `start_offsets`."""


def has_pending(group: ShareGroup) -> bool:
    """Whether the group has unfinished initializations or deletions."""
    return bool(pending_initializations(group) or pending_deletions(group))


def pending_initializations(group: ShareGroup) -> set[TopicIdPartition]:
    """Return the partitions that are subscribed, were added to a topic with state, or were left unfinished.

    Added partitions need no member, so the lag and the snapshots of a stopped group include them.
    """
    wanted = dict(group.unready())
    for topic_id, topic in group.state_topics.items():
        if topic.deleting:
            wanted.pop(topic_id, None)
            continue
        current = group.cluster.by_id.get(topic_id)
        if current is None:
            continue  # the topic is deleted
        if topic.initializing or len(topic.initialized) < current.partition_count:
            added = set(range(topic.partition_count, current.partition_count)) - topic.initialized
            wanted[topic_id] = topic.initializing.union(added, wanted.get(topic_id, ()))
    return {(topic_id, index) for topic_id, indexes in wanted.items() for index in indexes}


def pending_deletions(group: ShareGroup) -> list[bytes]:
    """Return the ids of the topics whose state is being deleted."""
    return [topic_id for topic_id, topic in group.state_topics.items() if topic.deleting]


def resume_initializations(group_id: str, groups: GroupRegistry, out: Outbox) -> StateChange:
    """Initialize the pending partitions."""
    group = groups.share_group(group_id)
    forget_purged(group, out)
    return _begin_initializing(group, pending_initializations(group), {}, out)


def resume_deletions(group_id: str, groups: GroupRegistry, out: Outbox) -> StateChange:
    """Continue the unfinished deletions."""
    group = groups.share_group(group_id)
    forget_purged(group, out)
    return _begin_deleting(group, pending_deletions(group), out)


def begin_repair(
    group_id: str, lost: Collection[TopicIdPartition], groups: GroupRegistry, out: Outbox
) -> StateChange:
    """Initialize partitions again, because their share coordinator has no state for them."""
    group = groups.share_group(group_id)
    listed = [(topic_id, index) for topic_id, index in lost if index in group.assignable.get(topic_id, ())]
    return _begin_initializing(group, listed, {}, out)


def begin_reset(
    group_id: str, start_offsets: Mapping[TopicIdPartition, int], groups: GroupRegistry, out: Outbox
) -> StateChange:
    """Set the start offsets of an empty group, which is created if necessary. Raises KafkaError."""
    topic_ids = {topic_id for topic_id, _ in start_offsets}
    has_existing_topic = any(topic_id in groups.cluster.by_id for topic_id in topic_ids)
    if groups.get(group_id) is None and not has_existing_topic:
        # There is nothing to reset, so the group is not created. The change gets a placeholder.
        return StateChange(
            ShareGroup(group_id, groups.cluster), 0, (), deletes=False, start_offsets={}, added=()
        )
    groups.create_share_group(group_id, out)
    group = _empty_group(group_id, groups)
    if not topic_ids.isdisjoint(pending_deletions(group)):
        raise KafkaError(
            ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
            "The group's previous offsets are still being deleted. Retry.",
        )
    return _begin_initializing(group, start_offsets, start_offsets, out)


def begin_deletion(
    group_id: str, topic_ids: Collection[bytes] | None, groups: GroupRegistry, out: Outbox
) -> StateChange:
    """Delete the state of an empty group for some topics, or for all if `topic_ids` is None. Raises KafkaError."""
    group = _empty_group(group_id, groups)
    forget_purged(group, out)
    listed = [topic_id for topic_id in group.state_topics if topic_ids is None or topic_id in topic_ids]
    return _begin_deleting(group, listed, out)


def _empty_group(group_id: str, groups: GroupRegistry) -> ShareGroup:
    group = groups.share_group(group_id)
    if not group.is_empty:
        raise KafkaError(ErrorCode.NON_EMPTY_GROUP, "The group is not empty.")
    return group


def _begin_initializing(
    group: ShareGroup,
    partitions: Iterable[TopicIdPartition],
    start_offsets: Mapping[TopicIdPartition, int],
    out: Outbox,
) -> StateChange:
    """Mark the partitions as initializing, except those of deleted topics, and return the calls to make."""
    visible = sorted((topic_id, index) for topic_id, index in partitions if topic_id in group.cluster.by_id)
    topics = dict(group.state_topics)
    for topic_id, indexes in _by_topic(visible).items():
        current = group.cluster.by_id[topic_id]
        topic = topics.get(topic_id) or StateTopic(current.name, current.partition_count)
        topics[topic_id] = topic._replace(initializing=topic.initializing | indexes)
    if visible:
        _write(group, topics, out)
    added = {(topic_id, index) for topic_id, index in visible if index >= topics[topic_id].partition_count}
    return StateChange(group, group.epoch, visible, deletes=False, start_offsets=start_offsets, added=added)


def _begin_deleting(group: ShareGroup, topic_ids: Collection[bytes], out: Outbox) -> StateChange:
    """Mark the topics as deleting, and return the calls to make."""
    topics = dict(group.state_topics)
    for topic_id in topic_ids:
        topic = topics[topic_id]
        current = group.cluster.by_id.get(topic_id)
        # Include the partitions that the group does not list, because a restore may have left state for them.
        count = max(
            topic.partition_count,
            max(topic.initializing | topic.initialized, default=0) + 1,
            0 if current is None else current.partition_count,
        )
        topics[topic_id] = StateTopic(topic.name, count, deleting=True)
    if topic_ids:
        _write(group, topics, out)
    partitions = [(key, index) for key in topic_ids for index in range(topics[key].partition_count)]
    return StateChange(group, group.epoch, partitions, deletes=True, start_offsets={}, added=())


def finish(change: StateChange, done: Iterable[TopicIdPartition], groups: GroupRegistry, out: Outbox) -> None:
    """Record the calls that succeeded. Raises KafkaError(NOT_COORDINATOR) if the shard was loaded again meanwhile."""
    group = change.group
    if groups.get(group.group_id) is not group:
        raise KafkaError(ErrorCode.NOT_COORDINATOR)
    topics = dict(group.state_topics)
    for topic_id, indexes in _by_topic(done).items():
        topic = topics.get(topic_id)
        if topic is None:
            continue  # purged meanwhile
        if not change.deletes:
            topics[topic_id] = topic._replace(
                initializing=topic.initializing - indexes, initialized=topic.initialized | indexes
            )
        elif len(indexes) == topic.partition_count:
            # A topic stays marked as deleting until one change has deleted all of its partitions.
            del topics[topic_id]
    if topics != group.state_topics:
        _write(group, topics, out)
        if group.members and not change.deletes:
            group.update_epoch(out, bump=True)


def forget_purged(group: ShareGroup, out: Outbox) -> None:
    """Drop the entries of purged topics. The share coordinators delete their state without a request."""
    purged = group.cluster.purged_ids
    topics = {key: topic for key, topic in group.state_topics.items() if UUID(bytes=key) not in purged}
    if len(topics) < len(group.state_topics):
        _write(group, topics, out)


def initialized_partitions(group: ShareGroup) -> list[NamedPartition]:
    """Return the partitions of visible topics for which the group has state."""
    partitions: list[NamedPartition] = []
    for id_bytes, topic in group.state_topics.items():
        if id_bytes in group.cluster.by_id:
            topic_id = UUID(bytes=id_bytes)
            partitions += ((topic.name, topic_id, index) for index in sorted(topic.initialized))
    return partitions


def restored_records(
    group: ShareGroup, partitions: Iterable[NamedPartition]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records of an empty group whose state for `partitions` is restored from the bucket.

    The bucket does not say which of the other partitions were added later. All of them count as added and start at offset
    0, because `share.auto.offset.reset` could skip records that were waiting.
    """
    by_topic: dict[tuple[bytes, str], set[int]] = {}
    for name, topic_id, index in partitions:
        by_topic.setdefault((topic_id.bytes, name), set()).add(index)
    topics = {}
    for (key, name), indexes in by_topic.items():
        first_missing = 0
        while first_missing in indexes:
            first_missing += 1
        topics[key] = StateTopic(name, first_missing, initialized=frozenset(indexes))
    for part, value in ((Part.EPOCH, GroupEpoch()), (Part.STATE_TOPICS, topics)):
        record_key, data = group.encode(part, "", value)
        assert data is not None
        yield record_key, data


def _write(group: ShareGroup, topics: StateTopics, out: Outbox) -> None:
    # Written even if nothing has changed, because the share coordinators order calls by this partition's log position.
    group.write(Part.STATE_TOPICS, "", topics, out)


def _by_topic(partitions: Iterable[TopicIdPartition]) -> dict[bytes, set[int]]:
    indexes_by_topic: dict[bytes, set[int]] = {}
    for topic_id, index in partitions:
        indexes_by_topic.setdefault(topic_id, set()).add(index)
    return indexes_by_topic
