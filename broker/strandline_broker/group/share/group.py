"""The state of a share group: its members, their assignments, and the topics for which it has share state.

The group is Empty or Stable. Members never wait for each other, because any number of them may consume one partition. An
empty group never expires.

Source: Kafka 4.2, `ShareGroup`.
"""

from __future__ import annotations

from functools import partial
from typing import Any, NamedTuple

from strandline_broker.group.config import SHARE_PARTITION_BYTES, GroupConfig
from strandline_broker.group.modern.assignors import Assignment, Assignor
from strandline_broker.group.modern.group import ModernGroup, Part, swap
from strandline_broker.group.modern.metadata import ClusterMetadata
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.requests import MutableBody
from strandline_broker.group.share import assignor, records
from strandline_broker.group.share.records import Current, Member, StateTopics

#: The state of a member that has no assignment record yet.
_JOINING = Current()


class _Unready(NamedTuple):
    """A cached result of `ShareGroup.unready`, which is valid until the cluster's version changes."""

    cluster_version: int
    partitions: Assignment


class ShareGroup(ModernGroup[Member]):
    """One share group. `lifecycle` changes `state_topics`."""

    group_type = "share"
    protocol_type = "share"

    def __init__(self, group_id: str, cluster: ClusterMetadata) -> None:
        super().__init__(group_id, cluster)
        self.state_topics: StateTopics = {}
        # The partitions whose state is initialized and is not being reset.
        self.assignable: Assignment = {}
        self._current: dict[str, Current] = {}
        self._members_bytes = 0
        self._state_bytes = 0
        # Reset to None when the members or the state topics change.
        self._unready: _Unready | None = None
        # When the members began to wait for state or for a target. See `track_wait`.
        self._waiting_since_ms: int | None = None

    # -- records -------------------------------------------------------------------------------------------------

    def encode(self, part: Part, name: str, value: Any) -> tuple[bytes, bytes | None]:
        """See `ModernGroup.encode`."""
        key = records.KEYS.encode(self.group_id, part, name)
        return key, None if value is None else records.encode_value(part, value)

    def apply(self, part: Part, name: str, value: Any) -> Any:
        """See `ModernGroup.apply`."""
        previous: Any
        if part is Part.CURRENT:
            previous = swap(self._current, name, value)
        elif part is Part.STATE_TOPICS:
            previous = self.state_topics
            self.state_topics = value or {}
            self._index_state()
        else:
            previous = super().apply(part, name, value)
            if part is Part.MEMBER:
                self._members_bytes += _size_of(name, value) - _size_of(name, previous)
                self._unready = None
                if not self.members:
                    self._waiting_since_ms = None
        return previous

    def _index_state(self) -> None:
        assignable = {}
        for topic_id, topic in self.state_topics.items():
            ready = topic.initialized - topic.initializing
            if ready:
                assignable[topic_id] = ready
        self.assignable = assignable
        count = sum(len(topic.initializing | topic.initialized) for topic in self.state_topics.values())
        self._state_bytes = SHARE_PARTITION_BYTES * count
        self._unready = None

    def write_tombstones(self, out: Outbox) -> None:
        """Append a tombstone for every record of the group, in the order that Kafka requires. The state is unchanged."""
        for part, names in (
            (Part.CURRENT, self._current),
            (Part.TARGET, self.targets),
            (Part.TARGET_EPOCH, ("",)),
            (Part.MEMBER, self.members),
            (Part.STATE_TOPICS, ("",)),
            (Part.EPOCH, ("",)),
        ):
            for key in records.KEYS.encode_all(self.group_id, part, names):
                out.record(key, None)

    def track_wait(self, now_ms: int) -> int | None:
        """Return for how many milliseconds members have waited for state or for a target, or None if they do not wait."""
        if not self.unready() and self.target_update is None:
            self._waiting_since_ms = None
            return None
        if self._waiting_since_ms is None:
            self._waiting_since_ms = now_ms
        return abs(now_ms - self._waiting_since_ms)

    # -- queries -------------------------------------------------------------------------------------------------

    def current(self, member_id: str) -> Current:
        """Return a member's epoch and current assignment."""
        return self._current.get(member_id, _JOINING)

    def default_times_ms(self, config: GroupConfig) -> tuple[int, int]:
        """See `ModernGroup.default_times_ms`."""
        return config.share_session_timeout_ms, config.share_heartbeat_interval_ms

    def assignor(self) -> Assignor:
        """See `ModernGroup.assignor`."""
        return partial(assignor.assign, self.assignable)

    def lists(self, topic_id: bytes, partition: int) -> bool:
        """Whether a partition's state is initialized or being initialized."""
        topic = self.state_topics.get(topic_id)
        return topic is not None and (partition in topic.initialized or partition in topic.initializing)

    def unready(self) -> Assignment:
        """Return the partitions of subscribed topics that are not assignable yet."""
        if self._unready is None or self._unready.cluster_version != self.cluster.version:
            self._unready = _Unready(self.cluster.version, self._find_unready())
        return self._unready.partitions

    def _find_unready(self) -> Assignment:
        unready = {}
        for name in self.subscribed_topics:
            topic = self.cluster.by_name.get(name)
            if topic is None:
                continue
            ready = self.assignable.get(topic.topic_id, frozenset())
            if not ready.issuperset(range(topic.partition_count)):
                unready[topic.topic_id] = frozenset(range(topic.partition_count)) - ready
        return unready

    @property
    def state_name(self) -> str:
        """The state that ListGroups and ShareGroupDescribe show."""
        return "Stable" if self.members else "Empty"

    def member_bytes(self, member_id: str) -> int | None:
        """Return the size of a member's metadata, or None if there is no such member."""
        member = self.members.get(member_id)
        return None if member is None else _size_of(member_id, member)

    def count_members(self) -> tuple[int, int]:
        """Return the number of members, and the size of their metadata and of the list of partitions."""
        return len(self.members), self._members_bytes + self._state_bytes

    def describe(self) -> MutableBody:
        """Return the group's entry in ShareGroupDescribe.

        `members` is an iterator over a snapshot, so the caller can consume it in slices while the group changes.
        """
        snapshot = [
            (member_id, member, self.current(member_id)) for member_id, member in self.members.items()
        ]
        return self.describe_epochs(self.state_name, assignor.NAME) | {
            "members": (
                {
                    "member_id": member_id,
                    "rack_id": member.rack_id,
                    "member_epoch": current.epoch,
                    "client_id": member.client_id,
                    "client_host": member.client_host,
                    "subscribed_topic_names": sorted(member.topic_names),
                    "assignment": self.describe_assignment(current.assigned),
                }
                for member_id, member, current in snapshot
            )
        }


def _size_of(member_id: str, member: Member | None) -> int:
    if member is None:
        return 0
    return sum(map(len, (member_id, member.rack_id or "", member.client_id, *member.topic_names)))
