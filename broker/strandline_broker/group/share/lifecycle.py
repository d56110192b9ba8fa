"""Decides when the share state of a group is initialized and deleted, and records the progress of that work.

The share coordinators store a group's share state, often on other brokers than the group's coordinator. The group only
keeps a list, its `StateTopics`, of the stage that each partition is in:

    (no state) ──subscribed──▶ initializing ──▶ initialized ──offsets or group deleted──▶ deleting ──▶ (no state)
                                     ▲───reset or lost───┘

The list and the share state cannot change atomically, so every change has three steps:

1. A function whose name starts with `begin` marks partitions as initializing or deleting, and returns a `StateChange`.
2. When that record is committed, `coordinator.share_lifecycle` sends the requests to the share coordinators.
3. `finish` records which requests have succeeded.

After a failure or a failover, the marks from step 1 are still there, and `resume_initializations` and `resume_deletions`
repeat the change. The caller runs one change per group at a time.

A deleted topic keeps its entry in the list, because an administrator may undelete it. The entry is dropped when the topic
is purged.

Source: Kafka 4.2, `GroupMetadataManager`, `GroupCoordinatorService`.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from strandline_broker.group.modern.group import GroupEpoch, Part
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.registry import GroupRegistry
from strandline_broker.group.share.group import ShareGroup
from strandline_broker.group.share.records import StateTopic, StateTopics
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_protocol.share import TopicIdPartition

#: A topic name, a topic id and a partition.
type NamedPartition = tuple[str, UUID, int]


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
    """Return the partitions whose share state still has to be initialized.

    There are three kinds of them:

    - partitions to which a member subscribes, and which have no state yet;
    - partitions whose initialization began but did not finish;
    - partitions that were added to a topic for which the group already has state.

    The last kind is initialized even if the group has no members, so that the lag and the snapshots of a stopped group
    include the new partitions. A topic whose state is being deleted is left out until the deletion has finished.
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
    """Begin a change that initializes all `pending_initializations`. The entries of purged topics are dropped first."""
    group = groups.share_group(group_id)
    forget_purged(group, out)
    return _begin_initializing(group, pending_initializations(group), {}, out)


def resume_deletions(group_id: str, groups: GroupRegistry, out: Outbox) -> StateChange:
    """Begin a change that repeats all `pending_deletions`. The entries of purged topics are dropped first."""
    group = groups.share_group(group_id)
    forget_purged(group, out)
    return _begin_deleting(group, pending_deletions(group), out)


def begin_repair(
    group_id: str, lost: Collection[TopicIdPartition], groups: GroupRegistry, out: Outbox
) -> StateChange:
    """Begin to initialize the `lost` partitions again, because their share coordinator has no state for them.

    A partition that is not assignable is ignored, because the group does not expect it to have usable state.
    """
    group = groups.share_group(group_id)
    listed = [(topic_id, index) for topic_id, index in lost if index in group.assignable.get(topic_id, ())]
    return _begin_initializing(group, listed, {}, out)


def begin_reset(
    group_id: str, start_offsets: Mapping[TopicIdPartition, int], groups: GroupRegistry, out: Outbox
) -> StateChange:
    """Begin to move a group to the start offsets that an administrator has chosen. A missing group is created.

    Raises KafkaError if the group has members, or if its state for one of the topics is still being deleted.
    """
    topic_ids = {topic_id for topic_id, _ in start_offsets}
    has_existing_topic = any(topic_id in groups.cluster.by_id for topic_id in topic_ids)
    if groups.get(group_id) is None and not has_existing_topic:
        # None of the topics exists, so there is nothing to reset and the group is not created. A `StateChange` needs a
        # group, so this empty change gets one that is not registered anywhere.
        return StateChange(
            ShareGroup(group_id, groups.cluster), 0, (), deletes=False, start_offsets={}, added=()
        )
    groups.create_share_group(group_id, out)
    group = _require_empty_group(group_id, groups)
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
    group = _require_empty_group(group_id, groups)
    forget_purged(group, out)
    listed = [topic_id for topic_id in group.state_topics if topic_ids is None or topic_id in topic_ids]
    return _begin_deleting(group, listed, out)


def _require_empty_group(group_id: str, groups: GroupRegistry) -> ShareGroup:
    """Return the share group with this id. Raises KafkaError if there is no such group, or if it has members."""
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
        _write_state_topics(group, topics, out)
    # `StateTopic.partition_count` is the count when the group first used the topic, so higher partitions came later.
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
        _write_state_topics(group, topics, out)
    partitions = [(key, index) for key in topic_ids for index in range(topics[key].partition_count)]
    return StateChange(group, group.epoch, partitions, deletes=True, start_offsets={}, added=())


def finish(change: StateChange, done: Iterable[TopicIdPartition], groups: GroupRegistry, out: Outbox) -> None:
    """Record that the share coordinators have initialized or deleted the partitions in `done`.

    The other partitions of the change keep their marks, so a later change repeats them. Raises
    KafkaError(NOT_COORDINATOR) if the coordinator has loaded its groups again since the change began, because the change
    then refers to an outdated group object.
    """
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
        _write_state_topics(group, topics, out)
        if group.members and not change.deletes:
            # More partitions are assignable now, and a new group epoch makes the next heartbeat assign them.
            group.update_epoch(out, bump=True)


def forget_purged(group: ShareGroup, out: Outbox) -> None:
    """Drop the entries of purged topics. The share coordinators delete their state without a request."""
    purged = group.cluster.purged_ids
    topics = {key: topic for key, topic in group.state_topics.items() if UUID(bytes=key) not in purged}
    if len(topics) < len(group.state_topics):
        _write_state_topics(group, topics, out)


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
        # Partitions from `StateTopic.partition_count` on count as added. With the first partition that has no state as
        # the count, this applies to every partition without state.
        first_missing = 0
        while first_missing in indexes:
            first_missing += 1
        topics[key] = StateTopic(name, first_missing, initialized=frozenset(indexes))
    for part, value in ((Part.EPOCH, GroupEpoch()), (Part.STATE_TOPICS, topics)):
        record_key, data = group.encode(part, "", value)
        assert data is not None
        yield record_key, data


def _write_state_topics(group: ShareGroup, topics: StateTopics, out: Outbox) -> None:
    """Store the group's list of topics.

    Callers write the list even if it is unchanged. The share coordinators order requests by the position in the group's
    partition of `__consumer_offsets`, so each change has to advance that position.
    """
    group.write(Part.STATE_TOPICS, "", topics, out)


def _by_topic(partitions: Iterable[TopicIdPartition]) -> dict[bytes, set[int]]:
    indexes_by_topic: dict[bytes, set[int]] = {}
    for topic_id, index in partitions:
        indexes_by_topic.setdefault(topic_id, set()).add(index)
    return indexes_by_topic
