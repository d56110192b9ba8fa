"""Tells which partitions the members of a classic group or consumer group read, for the measurement of their progress."""

from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple

from strandline_broker.group.classic.group import ClassicGroup, GroupState
from strandline_broker.group.consumer.embedded import decode_assignment
from strandline_broker.group.consumer.group import ConsumerGroup
from strandline_broker.group.modern.metadata import ClusterMetadata
from strandline_broker.group.records import OffsetKey
from strandline_broker.group.registry import Group
from strandline_protocol.errors import DecodeError

REBALANCING: Final = "(rebalancing)"
"""Stands for the owner of a classic group's partitions during a rebalance. Their wait is then measured, but it counts
against no member."""


class AssignedPartition(NamedTuple):
    """An existing partition and its owner."""

    key: OffsetKey
    topic_id: bytes
    member_id: str


def assigned_partitions(group: Group, cluster: ClusterMetadata) -> Iterator[AssignedPartition]:
    """Yield a group's assigned partitions. The group may change during the iteration.

    In a classic group, a client computes the assignment, so it may name partitions that do not exist or that no member
    subscribes to. Those are omitted. During its rebalance, the previous assignment applies.
    """
    for member_id in list(group.members):
        is_rebalancing = isinstance(group, ClassicGroup) and group.state is not GroupState.STABLE
        owner_id = REBALANCING if is_rebalancing else member_id
        for topic_id, indexes in _assignment_of(group, member_id, cluster).items():
            topic = cluster.by_id.get(topic_id)
            if topic is None or not group.is_subscribed_to(topic.name):
                continue
            for index in sorted(indexes):
                if 0 <= index < topic.partition_count:
                    yield AssignedPartition(OffsetKey(group.group_id, topic.name, index), topic_id, owner_id)


def _assignment_of(group: Group, member_id: str, cluster: ClusterMetadata) -> Mapping[bytes, Collection[int]]:
    if isinstance(group, ConsumerGroup):
        return group.current(member_id).assigned
    if not isinstance(group, ClassicGroup) or not group.uses_consumer_protocol:
        return {}
    if member_id not in group.members:
        return {}
    try:
        partitions, _ = decode_assignment(group.members[member_id].assignment, cluster)
    except DecodeError:
        return {}  # Clients may agree on any encoding. The progress of such a group is reported as unknown.
    return partitions


def has_unsubscribed(group: Group, topic: str) -> bool:
    """Return whether a group runs, and is known not to read a topic any more."""
    if group.is_empty or group.is_subscribed_to(topic):
        return False
    if isinstance(group, ClassicGroup):
        return group.state is GroupState.STABLE
    return not (isinstance(group, ConsumerGroup) and group.has_unresolved_pattern)
