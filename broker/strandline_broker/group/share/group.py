"""What the group coordinator knows about one share group (KIP-932): its members, assignments and topics.

The members of a share group consume records like workers from a queue, and any number of them may consume one partition.
A member therefore never waits for another member to release a partition, and the group is only ever Empty or Stable. An
empty group never expires.

The share coordinators store the group's share state for each partition, and they must initialize it before a member can
fetch. This class only tracks for which partitions they have done so. A partition is *assignable* once its state is
initialized, and a subscribed partition is *unready* until then.

`heartbeat` changes the members and their assignments, and `lifecycle` changes the list of partitions with state.

Source: Kafka 4.2, `ShareGroup`.
"""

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
        # The topics for which the group has share state, or is initializing or deleting it.
        self.state_topics: StateTopics = {}
        # The partitions whose state is initialized and is not being reset.
        self.assignable: Assignment = {}
        # By member id, the member's epoch and the partitions that it was last told to consume.
        self._current: dict[str, Current] = {}
        # Estimates of the memory for the members and for the partitions in `state_topics`. See `count_members`.
        self._members_bytes = 0
        self._state_bytes = 0
        # The cached result of `unready`. It is reset to None when the members or the state topics change.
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
            self._derive_from_state_topics()
        else:
            previous = super().apply(part, name, value)
            if part is Part.MEMBER:
                self._members_bytes += _estimate_member_bytes(name, value) - _estimate_member_bytes(
                    name, previous
                )
                self._unready = None
                if not self.members:
                    self._waiting_since_ms = None
        return previous

    def _derive_from_state_topics(self) -> None:
        """Recompute everything that is derived from `state_topics`."""
        assignable = {}
        for topic_id, topic in self.state_topics.items():
            # A partition that is being reset or repaired is in both sets, and must not be assigned meanwhile.
            ready = topic.initialized - topic.initializing
            if ready:
                assignable[topic_id] = ready
        self.assignable = assignable
        count = sum(len(topic.initializing | topic.initialized) for topic in self.state_topics.values())
        self._state_bytes = SHARE_PARTITION_BYTES * count
        self._unready = None

    def write_tombstones(self, out: Outbox) -> None:
        """Append a tombstone for every record of the group, in order to delete the group from the log.

        The tombstones are in the order that Kafka requires. They are not applied, so this object stays as it is and can
        be used again if the append fails.
        """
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
        """Return for how many milliseconds the members have been waiting for partitions, or None if they are not waiting.

        Members wait while a subscribed partition is unready or a target assignment is being computed. The first call that
        finds them waiting starts the measurement, and the first call that does not ends it. The caller uses the result to
        shorten the heartbeat interval.
        """
        if not self.unready() and self.target_update is None:
            self._waiting_since_ms = None
            return None
        if self._waiting_since_ms is None:
            self._waiting_since_ms = now_ms
        # The difference is negative if the clock was set back.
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
        """Return whether `state_topics` lists a partition, because its state is initialized or is being initialized."""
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
        return None if member is None else _estimate_member_bytes(member_id, member)

    def count_members(self) -> tuple[int, int]:
        """Return the number of members and the group's estimated size in bytes, for the coordinator's limits.

        The size covers the members' metadata and a fixed amount for each partition that has share state.
        """
        return len(self.members), self._members_bytes + self._state_bytes

    def describe(self) -> MutableBody:
        """Return the group's entry in ShareGroupDescribe.

        `members` is an iterator over a snapshot, so the caller can consume it in steps while the group changes.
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


def _estimate_member_bytes(member_id: str, member: Member | None) -> int:
    """Estimate a member's memory from the lengths of the strings that its client has chosen. An absent member has 0."""
    if member is None:
        return 0
    return sum(map(len, (member_id, member.rack_id or "", member.client_id, *member.topic_names)))
