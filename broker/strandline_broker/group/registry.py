"""The groups of one shard by id, including those whose creation or deletion is not committed yet.

An id names one group of one type at a time. Writers see a group from its creation until its deletion is decided. Readers
see it until its tombstone is committed, and a classic group only from its first committed record.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, TypeAlias

from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.group import requests
from strandline_broker.group.classic import protocol as classic_protocol
from strandline_broker.group.classic.group import ClassicGroup, GroupState, Member
from strandline_broker.group.consumer.group import ConsumerGroup
from strandline_broker.group.modern.group import Part, swap
from strandline_broker.group.modern.keys import Key
from strandline_broker.group.modern.metadata import ClusterMetadata
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.records import GroupValue
from strandline_broker.group.share.group import ShareGroup

Group: TypeAlias = ClassicGroup | ConsumerGroup | ShareGroup


class GroupRegistry:
    """Groups of one shard."""

    __slots__ = ("_deleting", "_groups", "cluster")

    def __init__(self, cluster: ClusterMetadata) -> None:
        self.cluster = cluster
        self._groups: dict[str, Group] = {}
        # Groups whose tombstone is not committed yet, oldest first. An id may be deleted and reused several times.
        self._deleting: dict[str, list[Group]] = {}

    def __len__(self) -> int:
        return len(self._groups)

    def get(self, group_id: str) -> Group | None:
        """Return the group as writers see it."""
        return self._groups.get(group_id)

    def share_group(self, group_id: str) -> ShareGroup:
        """Return a share group as writers see it. Raises KafkaError(GROUP_ID_NOT_FOUND)."""
        group = self._groups.get(group_id)
        if not isinstance(group, ShareGroup):
            problem = "not found" if group is None else "is not a share group"
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {group_id} {problem}.")
        return group

    def ids(self) -> list[str]:
        """Return the ids of all groups that writers see."""
        return list(self._groups)

    def all(self) -> Iterator[Group]:
        """Iterate over the groups that writers see."""
        return iter(self._groups.values())

    def get_readable(self, group_id: str) -> Group | None:
        """Return the group as readers see it."""
        group = self._groups.get(group_id)
        if group is not None and group.readable:
            return group
        for deleted_group in self._deleting.get(group_id, ()):
            if deleted_group.readable:
                return deleted_group
        return None

    def all_readable(self) -> Iterator[Group]:
        """Iterate over the groups that readers see."""
        for group_id in dict.fromkeys((*self._groups, *self._deleting)):
            group = self.get_readable(group_id)
            if group is not None:
                yield group

    def record_offset_commit(self, group_id: str) -> None:
        """Record that an offset was committed, which makes its group visible to readers."""
        deleting = self._deleting.get(group_id)
        if deleting:
            deleting[0].readable = True  # any pending tombstone was written after this offset
        elif group_id in self._groups:
            self._groups[group_id].readable = True
        else:
            self._groups[group_id] = ClassicGroup(group_id, readable=True)

    # -- creating ------------------------------------------------------------------------------------------------

    def create(self, group_id: str, now_ms: int) -> ClassicGroup:
        """Create an empty group. The caller appends a record for it, and calls `not_created` if that fails."""
        group = ClassicGroup(group_id, state_timestamp_ms=now_ms)
        self._groups[group_id] = group
        return group

    def create_with_record(self, group_id: str, out: Outbox) -> ClassicGroup:
        """Create an empty group and append its record."""
        group = self.create(group_id, out.now_ms)
        group.write({}, out)
        out.when_failed(lambda error, out: self.not_created(group, error, out))
        return group

    def create_simple(self, group_id: str, out: Outbox) -> ClassicGroup:
        """Create a group without a group record, for the offsets that this input appends."""
        group = self.create(group_id, out.now_ms)
        out.when_failed(lambda error, out: self.not_created(group, error, out))
        return group

    def create_share_group(self, group_id: str, out: Outbox) -> None:
        """Create a share group unless the id is in use. The caller writes the group's first record."""
        if group_id not in self._groups:
            self.replace(ShareGroup(group_id, self.cluster), out)

    def replace(self, group: Group, out: Outbox) -> None:
        """Add a group in place of any other with its id, whose tombstones are appended. The caller writes the new group."""
        previous = swap(self._groups, group.group_id, group)
        if previous is not None:
            previous.write_tombstones(out)

        def undo() -> None:
            swap(self._groups, group.group_id, previous)

        out.on_undo(undo)

    def not_created(self, group: ClassicGroup, error: ErrorCode, out: Outbox) -> None:
        """Drop a group whose first record was not written, unless it has written another one since."""
        if self._groups.get(group.group_id) is not group or group.readable or group.generation:
            return
        for member in list(group.members.values()):
            group.respond_to_join(member, out, requests.join_error("", error))
            out.cancel(classic_protocol.session_key(group, member.member_id))
        for member_id in group.pending_join:
            out.cancel(classic_protocol.session_key(group, member_id))
        out.cancel(classic_protocol.join_key(group))
        group.transition_to(GroupState.DEAD, out.now_ms)
        del self._groups[group.group_id]
        if group.predecessor is not None:
            self._groups[group.group_id] = group.predecessor

    # -- deleting ------------------------------------------------------------------------------------------------

    def delete(self, group: Group, out: Outbox) -> None:
        """Append a tombstone for an empty group. Writers stop seeing the group immediately."""
        assert group.is_empty, group.state_name
        group_id = group.group_id
        if isinstance(group, ClassicGroup):
            for member_id in group.pending_join:
                out.cancel(classic_protocol.session_key(group, member_id))
            group.pending_join.clear()
        group.write_tombstones(out)
        del self._groups[group_id]
        self._deleting.setdefault(group_id, []).append(group)

        def end_deletion(out: Outbox) -> None:
            deleting = self._deleting[group_id]
            deleting.remove(group)
            if not deleting:
                del self._deleting[group_id]

        def restore(error: ErrorCode, out: Outbox) -> None:
            end_deletion(out)
            # A group that is still not readable was never written, so the log has its predecessor.
            survivor = group if group.readable else group.predecessor
            # If the id was reused meanwhile, the survivor returns only if the next group's creation fails too.
            later_deletions = self._deleting.get(group_id)
            successor = later_deletions[0] if later_deletions else self._groups.get(group_id)
            if successor is not None:
                successor.predecessor = survivor
            elif survivor is not None:
                self._groups[group_id] = survivor

        out.when_committed(end_deletion)
        out.when_failed(restore)

    # -- replaying -----------------------------------------------------------------------------------------------

    def replay_modern(
        self, kind: type[ConsumerGroup | ShareGroup], key: Key, value: Any, timestamp_ms: int
    ) -> None:
        """Apply a record of a consumer group or share group from the log.

        Compaction may have removed the tombstone between two groups with the same id. A value therefore replaces a group
        of another type, and a tombstone does not affect such a group.
        """
        group = self._groups.get(key.group_id)
        if not isinstance(group, kind):
            if value is None:
                return
            group = self._groups[key.group_id] = kind(key.group_id, self.cluster)
        if key.part is Part.EPOCH and value is None:
            del self._groups[key.group_id]
            return
        group.apply(key.part, key.name, value)
        if key.part is Part.EPOCH and isinstance(group, ConsumerGroup):
            group.empty_since_ms = timestamp_ms

    def replay(self, group_id: str, value: GroupValue | None) -> None:
        """Apply a classic group's record from the log, by the rules of `replay_modern`."""
        if value is None:
            if isinstance(self._groups.get(group_id), ClassicGroup):
                del self._groups[group_id]
            return
        group = ClassicGroup(
            group_id,
            GroupState.STABLE if value.members else GroupState.EMPTY,
            state_timestamp_ms=value.current_state_timestamp_ms,
            generation=value.generation,
            protocol_type=value.protocol_type or None,
            protocol_name=value.protocol,
            leader_id=value.leader,
            readable=True,
        )
        for member in value.members:
            group.add(Member.from_record(member, value.protocol_type, value.protocol))
        group.subscribed_topics = group.compute_subscribed_topics()
        self._groups[group_id] = group
