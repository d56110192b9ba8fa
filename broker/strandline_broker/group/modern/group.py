"""The state that consumer groups (KIP-848) and share groups (KIP-932) have in common.

Kafka calls both *modern* groups. In a classic group, one of the clients assigns the partitions. In a modern group, the
coordinator computes a *target assignment*, which says what each member should consume, and guides each member there
through its heartbeats. Three epochs track this process:

    group epoch        increases when members, subscriptions or subscribed topics change
    assignment epoch   the group epoch for which the target assignment was computed
    member epoch       the assignment epoch that one member has reached

For example, all three are 4 in a stable group. A new member raises the group epoch to 5. The coordinator computes a new
target, which raises the assignment epoch to 5. Each member then reaches epoch 5 in one of its next heartbeats.

A group is stored as records in `__consumer_offsets`, and a new coordinator must arrive at the same state by replaying
them. All stored state therefore changes in one method, `apply`, both during a replay and when `write` appends a record.
`apply` accepts records in any order, because compaction may have removed any of the earlier ones.

Source: Kafka 4.2, `ModernGroup`.
"""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from enum import Enum, auto
from typing import Any, ClassVar, NamedTuple, Protocol

from strandline_broker.group.config import GroupConfig
from strandline_broker.group.modern.assignors import Assignment, Assignor
from strandline_broker.group.modern.metadata import ClusterMetadata
from strandline_broker.group.outbox import Outbox
from strandline_protocol.errors import ErrorCode

# A heartbeat sends these values in place of a member epoch in order to join or to leave the group.
JOIN_EPOCH = 0
LEAVE_EPOCH = -1


class Part(Enum):
    """A piece of a group's state that is stored in a record of its own.

    The comment on each part gives the name that follows the group id in the record's key, and then the record's value.
    """

    EPOCH = auto()  # no name: `GroupEpoch`
    MEMBER = auto()  # member id: the member's metadata and subscription
    TARGET_EPOCH = auto()  # no name: the assignment epoch
    TARGET = auto()  # member id: `Assignment`
    CURRENT = auto()  # member id: the member's epoch and current assignment
    PATTERN = auto()  # regular expression: the topics that it matches
    STATE_TOPICS = auto()  # no name: the topics for which a share group has state


class GroupEpoch(NamedTuple):
    """The value of a `Part.EPOCH` record."""

    epoch: int = 0
    metadata_hash: int = 0
    """`ClusterMetadata.hash_of` the subscribed topics when the epoch began. A different hash calls for a new epoch."""


class Subscribing(Protocol):
    """The fields of a member that `ModernGroup` uses."""

    @property
    def topic_names(self) -> frozenset[str]:
        """The topics to which the member subscribes by name."""

    @property
    def instance_id(self) -> str | None:
        """The instance id of a static member."""


def recount[K: Hashable](counts: Counter[K], removed: Iterable[K], added: Iterable[K]) -> None:
    """Update reference counts, and drop the keys that reach zero."""
    counts.update(added)
    for key in removed:
        counts[key] -= 1
        if not counts[key]:
            del counts[key]


def swap[V](table: dict[str, V], name: str, value: V | None) -> V | None:
    """Set an entry, or remove it if `value` is None. Return its previous value."""
    if value is None:
        return table.pop(name, None)
    previous = table.get(name)
    table[name] = value
    return previous


class ModernGroup[M: Subscribing](ABC):
    """A group with members of type `M`. Subclasses define the record formats and the members' current assignments.

    A method that takes an `Outbox` does no I/O itself. It adds records to the outbox, and the coordinator appends them to
    the log afterwards.
    """

    #: The type that ListGroups shows, which is also the prefix of the group's configs.
    group_type: ClassVar[str]

    def __init__(self, group_id: str, cluster: ClusterMetadata) -> None:
        self.group_id = group_id
        self.cluster = cluster
        # `GroupRegistry` sets the next two fields. `readable` says whether ListGroups and the describe APIs may show the
        # group, which they must not do while its creation can still fail.
        self.readable = True
        # A deleted group of any type that had the same id. It returns if both its deletion and this group's creation fail.
        self.predecessor: Any = None
        # The two fields of the latest `GroupEpoch`.
        self.epoch = 0
        self.metadata_hash = 0
        self.assignment_epoch = 0
        self.members: dict[str, M] = {}
        # The member id for each instance id.
        self.static_members: dict[str, str] = {}
        # The target assignment for each member id.
        self.targets: dict[str, Assignment] = {}
        # For each topic name, the number of members and of regular expressions that subscribe to it.
        self.subscribed_topics: Counter[str] = Counter()
        # None unless a target assignment is being computed. A large computation runs in short steps, and this function
        # runs the next step and returns whether that was the last one. See `target`.
        self.target_update: Callable[[Outbox], bool] | None = None
        # The cluster's version when `metadata_hash` was last compared with it. -1 forces the next comparison.
        self._checked_version = -1

    @abstractmethod
    def encode(self, part: Part, name: str, value: Any) -> tuple[bytes, bytes | None]:
        """Return the key and value of a record. A `value` of None is a tombstone."""

    @abstractmethod
    def assignor(self) -> Assignor:
        """Return the assignor for the next target assignment."""

    @abstractmethod
    def default_times_ms(self, config: GroupConfig) -> tuple[int, int]:
        """Return the broker's session timeout and heartbeat interval for this type of group."""

    def session_timeout_ms(self, config: GroupConfig) -> int:
        """Return the members' session timeout. A classic member has its own."""
        default, _ = self.default_times_ms(config)
        return self.cluster.milliseconds(self.group_id, f"{self.group_type}.session.timeout.ms", default)

    def heartbeat_interval_ms(self, config: GroupConfig) -> int:
        """Return the members' heartbeat interval."""
        _, default = self.default_times_ms(config)
        # A config of the group overrides the broker's default.
        interval_ms = self.cluster.milliseconds(
            self.group_id, f"{self.group_type}.heartbeat.interval.ms", default
        )
        # The interval may come from the group's config and the timeout from the broker's, or the reverse, so nothing has
        # checked that they fit. If the session would expire between two heartbeats, use a third of the timeout instead.
        timeout_ms = self.session_timeout_ms(config)
        return interval_ms if interval_ms < timeout_ms else max(timeout_ms // 3, 1)

    def matched_topics(self, member: M) -> frozenset[str]:
        """Return the topics that a member's regular expression matches. Only consumer groups have such subscriptions."""
        return frozenset()

    @property
    def is_empty(self) -> bool:
        """Whether the group has no members."""
        return not self.members

    def is_subscribed_to(self, topic: str) -> bool:
        """Whether a member subscribes to `topic`."""
        return topic in self.subscribed_topics

    def apply(self, part: Part, name: str, value: Any) -> Any:
        """Change the state in memory as one record says. A `value` of None is a tombstone, which removes the part.

        Return the part's previous value. Applying that value undoes the change.
        """
        previous: Any
        if part is Part.EPOCH:
            previous = GroupEpoch(self.epoch, self.metadata_hash)
            self.epoch, self.metadata_hash = value or GroupEpoch()
        elif part is Part.TARGET_EPOCH:
            previous = self.assignment_epoch
            self.assignment_epoch = value or 0
        elif part is Part.TARGET:
            previous = swap(self.targets, name, value)
        else:
            assert part is Part.MEMBER, f"a subclass applies {part}"
            previous = swap(self.members, name, value)
            self._index_member(name, previous, value)
        return previous

    def _index_member(self, member_id: str, old: M | None, new: M | None) -> None:
        """Update `subscribed_topics` and `static_members` after a member was added (no `old`), changed or removed."""
        old_names = old.topic_names if old is not None else ()
        new_names = new.topic_names if new is not None else ()
        if old_names is not new_names:
            recount(self.subscribed_topics, old_names, new_names)
        # A static member that restarts gets a new member id. If its instance id already points to the new id, the removal
        # of the old member must leave that entry alone.
        if old is not None and old.instance_id and self.static_members.get(old.instance_id) == member_id:
            del self.static_members[old.instance_id]
        if new is not None and new.instance_id:
            self.static_members[new.instance_id] = member_id

    def write(self, part: Part, name: str, value: Any, out: Outbox) -> None:
        """Add a record to `out`, and apply it at once. If the append fails later, the change is undone."""
        out.record(*self.encode(part, name, value))
        out.note_change(self.group_id)
        previous = self.apply(part, name, value)

        def undo() -> None:
            self.apply(part, name, previous)
            # A running computation and the last comparison of the hash may both rest on the undone change.
            self.target_update = None
            self._checked_version = -1

        out.on_undo(undo)

    def update_epoch(self, out: Outbox, *, bump: bool) -> None:
        """Increase the group epoch if the group needs a new target assignment.

        The caller sets `bump` if it has made such a change itself, for example by removing a member. Otherwise the epoch
        increases only if a subscribed topic was created, was deleted or has more partitions. Every heartbeat checks this,
        so the topics are hashed only if the cluster's version has changed.
        """
        if not bump and self._checked_version == self.cluster.version:
            return
        self._checked_version = self.cluster.version
        metadata_hash = self.cluster.hash_of(self.subscribed_topics)
        if bump or metadata_hash != self.metadata_hash:
            self.write(Part.EPOCH, "", GroupEpoch(self.epoch + 1, metadata_hash), out)

    def rewrite_epoch(self, out: Outbox) -> None:
        """Append the current epoch again, which changes nothing in the group.

        The coordinator uses this record to confirm that it still leads its partition of `__consumer_offsets`. If another
        broker has replaced it, the record never commits.
        """
        out.record(*self.encode(Part.EPOCH, "", GroupEpoch(self.epoch, self.metadata_hash)))

    def describe_epochs(self, state_name: str, assignor_name: str) -> dict[str, Any]:
        """Return the group's entry in the describe APIs, without its members."""
        return {
            "error_code": ErrorCode.NONE,
            "error_message": None,
            "group_id": self.group_id,
            "group_state": state_name,
            "group_epoch": self.epoch,
            "assignment_epoch": self.assignment_epoch,
            "assignor_name": assignor_name,
        }

    def describe_assignment(self, assignment: Mapping[bytes, Iterable[int]]) -> dict[str, Any]:
        """Return an assignment as the describe APIs show it, without topics that no longer exist."""
        topics = self.cluster.by_id
        return {
            "topic_partitions": [
                {"topic_id": topic_id, "topic_name": topics[topic_id].name, "partitions": sorted(partitions)}
                for topic_id, partitions in assignment.items()
                if topic_id in topics
            ]
        }
