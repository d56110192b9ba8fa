"""Tracks which partitions this broker must host, and tells the replica manager which of them have changed.

The source is the broker's view. A broker may have thousands of partitions, while most changes of the view affect one topic.
The assignments are therefore kept by topic name, and only the names that have changed are examined.

One name can stand for several topics. A deleted topic stays hidden until it is purged, and its partitions are still
replicated. Meanwhile, a user may create a new, *visible* topic with the same name.

A cluster state must be on the broker's disk before it takes effect, so the replica manager updates in three steps:

1. `Assignments.find_changed` computes the new assignments from the view. It changes nothing.
2. The manager writes the view to disk.
3. `Assignments.replace` adopts each new assignment, and returns the partitions that the manager must close, open or give
   a new role (leader or follower).
"""

import operator
from itertools import chain
from typing import TYPE_CHECKING, NamedTuple

from strandline_cluster.model import CLUSTER_STATE, PartitionState

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from strandline_broker.problems import PartitionId
    from strandline_broker.replica.former_copies import FormerCopies
    from strandline_cluster.views.cache import TopicView
    from strandline_cluster.views.view import ClusterView


class AssignedPartition(NamedTuple):
    """A partition that a cluster state assigns to this broker, with its topic and its state at that time."""

    topic: TopicView
    partition: int
    state: PartitionState


class TopicAssignment(NamedTuple):
    """The visible and hidden topics of one name, and their partitions that a cluster state assigns to this broker."""

    topics: tuple[TopicView, ...]
    partitions: dict[PartitionId, AssignedPartition]

    def changed_since(self, former: TopicAssignment) -> Collection[PartitionId]:
        """Return the partitions that are new or have changed, or all of them if the topic's settings have changed."""
        if _topic_settings(former.topics) != _topic_settings(self.topics):
            return self.partitions
        changed = []
        for key, assigned in self.partitions.items():
            before = former.partitions.get(key)
            # Comparing by identity is cheap, and an unchanged state is nearly always the same object. If an equal copy is
            # reported as changed, the manager merely chooses the same role again.
            if before is None or before.state is not assigned.state:
                changed.append(key)
        return changed

    def has_same_topics(self, topics: tuple[TopicView, ...]) -> bool:
        """Return whether `topics` are the very objects of this assignment, which means that none of them has changed."""
        return len(topics) == len(self.topics) and all(map(operator.is_, topics, self.topics, strict=True))


class AssignmentChange(NamedTuple):
    """How the assignment of one topic name differs from the one that it has replaced."""

    removed: Collection[PartitionId]
    """The partitions that this broker no longer hosts, and must close."""
    changed: Collection[PartitionId]
    """The partitions that are new, or whose roles must be chosen again."""


class Assignments:
    """The partitions that the persisted cluster state assigns to this broker, by (topic id, partition index)."""

    def __init__(self, broker_id: int, view: ClusterView, former_copies: FormerCopies) -> None:
        self._broker_id = broker_id
        self._view = view
        self._former_copies = former_copies
        self._by_name: dict[str, TopicAssignment] = {}
        # An index of the partitions in `_by_name`.
        self._by_key: dict[PartitionId, AssignedPartition] = {}

    def __contains__(self, key: PartitionId) -> bool:
        return key in self._by_key

    def __getitem__(self, key: PartitionId) -> AssignedPartition:
        return self._by_key[key]

    def __iter__(self) -> Iterator[PartitionId]:
        return iter(self._by_key)

    def __len__(self) -> int:
        return len(self._by_key)

    def find_changed(self, since_version: int | None, *, has_retired: bool) -> dict[str, TopicAssignment]:
        """Return the new assignment of each topic name that may have changed after version `since_version` of the view.

        Pass None to examine all names, as is necessary for the first update and after `has_retired` has changed. The result
        has no effect until it is passed to `replace`.
        """
        return {name: self._find_assignment(name, has_retired) for name in self._changed_names(since_version)}

    def replace(self, name: str, assignment: TopicAssignment, *, reevaluate_all: bool) -> AssignmentChange:
        """Adopt an assignment from `find_changed` after the view has been persisted, and return what has changed.

        Normally, only the partitions whose states differ are reported as changed. With `reevaluate_all`, any difference
        in this name reports all of its partitions. The manager uses that when the broker becomes a replica again of a
        partition whose copy it had deleted.
        """
        former = self._by_name.pop(name, None)
        if assignment.partitions:
            self._by_name[name] = assignment
        if former is None:
            self._by_key.update(assignment.partitions)
            return AssignmentChange(removed=(), changed=assignment.partitions)
        if former.has_same_topics(assignment.topics) and former.partitions == assignment.partitions:
            return AssignmentChange(removed=(), changed=())

        removed = [key for key in former.partitions if key not in assignment.partitions]
        for key in removed:
            self._by_key.pop(key, None)
        self._by_key.update(assignment.partitions)
        changed = assignment.partitions if reevaluate_all else assignment.changed_since(former)
        return AssignmentChange(removed, changed)

    def _changed_names(self, since_version: int | None) -> Iterable[str]:
        """Return each name that may have changed once. Their logs are opened in this order."""
        view = self._view
        changes = view.changed_since(since_version) if since_version is not None else None
        # If the caller wants all names, or the view no longer remembers changes that old, list every name. That includes
        # the names assigned so far, because their topics may have disappeared from the view.
        if changes is None:
            hidden_names = [topic.topic_name for topic in view.hidden_topics.values()]
            return dict.fromkeys((*view.topics, *self._by_name, *hidden_names))

        names: list[str] = []
        for change in reversed(changes):  # the oldest change first
            names.extend(change.topics)
        # A purge is recorded in the ClusterState object, so it need not appear as a change of the topic itself.
        if any(change.kind == CLUSTER_STATE for change in changes):
            names.extend(self._purged_names())
        return dict.fromkeys(names)

    def _purged_names(self) -> Iterator[str]:
        """Yield the names of the topics that the ClusterState lists as purged, but that are still in the view."""
        view = self._view
        for topic_id, hidden in view.hidden_topics.items():
            if topic_id in view.purged_ids:
                yield hidden.topic_name
        for topic_id in view.purged_ids:
            visible = view.topic_by_id(topic_id)
            if visible is not None:
                yield visible.topic_name

    def _find_assignment(self, name: str, has_retired: bool) -> TopicAssignment:
        """Return the partitions of all topics with this name that the newest cluster state assigns to this broker."""
        if has_retired:
            return TopicAssignment((), {})
        topics = self._served_topics(name)
        former = self._by_name.get(name)
        # Unchanged topics give the same result as before, unless the filter for deleted replicas below may apply.
        if former is not None and former.has_same_topics(topics) and not self._former_copies:
            return former
        partitions = {}
        for topic in topics:
            for index, state in topic.partitions_on(self._broker_id):
                key = (topic.topic_id, index)
                # If this broker has deleted its replica in a later leader epoch, the state is stale (for example,
                # restored from a backup). Acting on it could make the broker a leader with an empty log.
                if not self._former_copies.is_older(key, state):
                    partitions[key] = AssignedPartition(topic, index, state)
        return TopicAssignment(topics, partitions)

    def _served_topics(self, name: str) -> tuple[TopicView, ...]:
        """Return the visible topic with this name, if there is one, and then the hidden ones."""
        visible = self._view.topic_by_name(name)
        hidden = self._view.hidden_named(name)
        # The ClusterState records a purge, but the topic's partitions are in PartitionSet objects, whose watch may lag
        # behind. A purged topic can thus still look visible. It must not be served, because a partition that stayed open
        # while its log is deleted would look like a log that has failed and lost records.
        if visible is None or visible.topic_id in self._view.purged_ids:
            return tuple(hidden)
        return (visible, *hidden)


def newest_state(view: ClusterView, key: PartitionId) -> PartitionState | None:
    """Return the state of a visible or hidden partition in the view, which may not be persisted yet."""
    topic_id, index = key
    topic = view.visible_or_hidden(topic_id)
    return topic.partition(index) if topic is not None else None


def _topic_settings(topics: Iterable[TopicView]) -> list[object]:
    """Return a value that differs if anything but the partitions' states has changed in these topics."""
    # A slice is one PartitionSet object. It holds a range of the topic's partitions and a copy of the topic's settings.
    slices = chain.from_iterable(topic.slices for topic in topics)
    return [(slice_.uid, slice_.topic_epoch, slice_.deleting, slice_.config) for slice_ in slices]
