"""The state of a group whose coordinator computes the assignment: its epochs, members and target assignment.

    group epoch        increases when members, subscriptions or subscribed topics change
    assignment epoch   the group epoch for which the target assignment was computed
    member epoch       the assignment epoch that one member has reached

The group's records determine its state. `apply` is the only way to change it, both while the log is replayed and
when `write` appends a record. It accepts records in any order, because compaction removes any of the earlier ones.

Source: Kafka 4.2, `ModernGroup`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from enum import Enum, auto
from typing import Any, ClassVar, Generic, NamedTuple, Protocol, TypeVar

from strandline_broker.errors import ErrorCode
from strandline_broker.group.config import GroupConfig
from strandline_broker.group.modern.assignors import Assignment, Assignor
from strandline_broker.group.modern.metadata import ClusterMetadata
from strandline_broker.group.outbox import Outbox

JOIN_EPOCH = 0
LEAVE_EPOCH = -1


class Part(Enum):
    """A type of record. The comments give the name in its key, and its value."""

    EPOCH = auto()  # no name: `GroupEpoch`
    MEMBER = auto()  # member id: the member's metadata and subscription
    TARGET_EPOCH = auto()  # no name: the assignment epoch
    TARGET = auto()  # member id: `Assignment`
    CURRENT = auto()  # member id: the member's epoch and current assignment
    PATTERN = auto()  # regular expression: the topics that it matches
    STATE_TOPICS = auto()  # no name: the topics for which a share group has state


class GroupEpoch(NamedTuple):
    """The group epoch, and the hash of the subscribed topics at the time."""

    epoch: int = 0
    metadata_hash: int = 0


class Subscribing(Protocol):
    """The fields of a member that `ModernGroup` uses."""

    @property
    def topic_names(self) -> frozenset[str]:
        """The topics to which the member subscribes by name."""

    @property
    def instance_id(self) -> str | None:
        """The instance id of a static member."""


M = TypeVar("M", bound=Subscribing)
K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


def recount(counts: Counter[K], removed: Iterable[K], added: Iterable[K]) -> None:
    """Update reference counts, and drop the keys that reach zero."""
    counts.update(added)
    for key in removed:
        counts[key] -= 1
        if not counts[key]:
            del counts[key]


def swap(table: dict[str, V], name: str, value: V | None) -> V | None:
    """Set an entry, or remove it if `value` is None. Return its previous value."""
    if value is None:
        return table.pop(name, None)
    previous = table.get(name)
    table[name] = value
    return previous


class ModernGroup(ABC, Generic[M]):
    """A group with members of type `M`. Subclasses define the record formats and the members' current assignments.

    `readable` and `predecessor` belong to `GroupRegistry`.
    """

    #: The type that ListGroups shows, which is also the prefix of the group's configs.
    group_type: ClassVar[str]

    def __init__(self, group_id: str, cluster: ClusterMetadata) -> None:
        self.group_id = group_id
        self.cluster = cluster
        self.readable = True
        self.predecessor: Any = None  # a group of any type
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
        # Runs the next slice of the computation of a target, and returns whether it was the last. See `target`.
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
        interval_ms = self.cluster.milliseconds(
            self.group_id, f"{self.group_type}.heartbeat.interval.ms", default
        )
        # One of the two values may come from the group and the other from the broker, so they were not validated together.
        timeout_ms = self.session_timeout_ms(config)
        return interval_ms if interval_ms < timeout_ms else max(timeout_ms // 3, 1)

    def matched_topics(self, member: M) -> frozenset[str]:
        """Return the topics to which a member subscribes other than by name."""
        return frozenset()

    @property
    def is_empty(self) -> bool:
        """Whether the group has no members."""
        return not self.members

    def is_subscribed_to(self, topic: str) -> bool:
        """Whether a member subscribes to `topic`."""
        return topic in self.subscribed_topics

    def apply(self, part: Part, name: str, value: Any) -> Any:
        """Apply one record, and return the value that undoes it."""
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
        old_names = old.topic_names if old is not None else ()
        new_names = new.topic_names if new is not None else ()
        if old_names is not new_names:
            recount(self.subscribed_topics, old_names, new_names)
        if old is not None and old.instance_id and self.static_members.get(old.instance_id) == member_id:
            del self.static_members[old.instance_id]
        if new is not None and new.instance_id:
            self.static_members[new.instance_id] = member_id

    def write(self, part: Part, name: str, value: Any, out: Outbox) -> None:
        """Append a record and apply it. The change is undone if the record is not written."""
        out.record(*self.encode(part, name, value))
        previous = self.apply(part, name, value)

        def undo() -> None:
            self.apply(part, name, previous)
            self.target_update = None
            self._checked_version = -1

        out.on_undo(undo)

    def update_epoch(self, out: Outbox, *, bump: bool) -> None:
        """Increase the group epoch if `bump` is set or a subscribed topic has changed."""
        if not bump and self._checked_version == self.cluster.version:
            return
        self._checked_version = self.cluster.version
        metadata_hash = self.cluster.hash_of(self.subscribed_topics)
        if bump or metadata_hash != self.metadata_hash:
            self.write(Part.EPOCH, "", GroupEpoch(self.epoch + 1, metadata_hash), out)

    def rewrite_epoch(self, out: Outbox) -> None:
        """Append a record that changes nothing."""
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
