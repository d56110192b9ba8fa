"""Keeps the groups of one shard by id, including those whose creation or deletion is not committed yet.

A group is created or deleted in memory at once, but the record that says so is committed later and may fail. The registry
therefore offers two views:

- *Writers* are requests that change a group, such as JoinGroup. Their records follow the pending ones in the log, so they
  see every change at once (`GroupRegistry.get`).
- *Readers* are ListGroups and the describe APIs, which should not report a change that may yet fail
  (`GroupRegistry.get_readable`).

| moment | writers see the group | readers see the group |
|---|---|---|
| created, but no record is committed yet | yes | only a consumer group or share group |
| a record is committed | yes | yes |
| deleted, but the tombstone is not committed yet | no | yes |
| the tombstone is committed | no | no |

An id names one group of one type at a time, but it can be reused while the deletion of its previous group is pending. If
that deletion fails, the old group cannot simply return. It becomes the *predecessor* of the new group, and returns only if
the new group's creation fails as well.
"""

from collections.abc import Iterator
from typing import Any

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
from strandline_protocol.errors import ErrorCode, KafkaError

type Group = ClassicGroup | ConsumerGroup | ShareGroup


class GroupRegistry:
    """The classic groups, consumer groups and share groups of one shard, which share one namespace of ids."""

    __slots__ = ("_deleting", "_groups", "cluster")

    def __init__(self, cluster: ClusterMetadata) -> None:
        self.cluster = cluster
        # The groups that writers see.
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
        """Note that an offset record of this group is committed, which makes the group visible to readers.

        Clients may commit offsets without ever joining, and such a group has no record of its own. If the id is unknown, as
        during a replay, this method therefore creates an empty classic group.
        """
        deleting = self._deleting.get(group_id)
        if deleting:
            # Records are committed in order, so this offset precedes all pending tombstones. It therefore belongs to the
            # oldest of the deleted groups.
            deleting[0].readable = True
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
        """Create the group for a client that commits offsets without joining.

        The group gets no record of its own. It exists through the offsets that this input appends, and is dropped if they
        are not written.
        """
        group = self.create(group_id, out.now_ms)
        out.when_failed(lambda error, out: self.not_created(group, error, out))
        return group

    def create_share_group(self, group_id: str, out: Outbox) -> None:
        """Create a share group unless the id is in use. The caller writes the group's first record."""
        if group_id not in self._groups:
            self.replace(ShareGroup(group_id, self.cluster), out)

    def replace(self, group: Group, out: Outbox) -> None:
        """Add a group, and append the tombstones of any other group that has its id.

        The caller appends the records of the new group to the same batch. If that batch fails, the other group returns.
        """
        out.note_change(group.group_id)
        previous = swap(self._groups, group.group_id, group)
        if previous is not None:
            previous.write_tombstones(out)

        def undo() -> None:
            swap(self._groups, group.group_id, previous)

        out.on_undo(undo)

    def not_created(self, group: ClassicGroup, error: ErrorCode, out: Outbox) -> None:
        """Drop a new classic group because its first record was not written, and bring back its predecessor.

        Members that have joined meanwhile get `error`. Nothing happens if the group was replaced, or if it has another
        record: a committed one makes it `readable`, and a generation above 0 means that a rebalance has completed.
        """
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
            """Forget the pending deletion, because its outcome is known."""
            deleting = self._deleting[group_id]
            deleting.remove(group)
            if not deleting:
                del self._deleting[group_id]

        def restore(error: ErrorCode, out: Outbox) -> None:
            """Bring back the group that the log still has, because the tombstone was not written."""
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
        self, group_class: type[ConsumerGroup | ShareGroup], key: Key, value: Any, timestamp_ms: int
    ) -> None:
        """Apply a record of a consumer group or share group from the log. A `value` of None is a tombstone.

        An id may have been used by groups of different types, and compaction may have removed the tombstones between them.
        A value therefore replaces a group of another type, because it is newer. A tombstone does not affect such a group,
        because it was written for the earlier one.
        """
        group = self._groups.get(key.group_id)
        if not isinstance(group, group_class):
            if value is None:
                return
            group = self._groups[key.group_id] = group_class(key.group_id, self.cluster)
        # A group consists of many records. The tombstone of its epoch is written last, and ends the group.
        if key.part is Part.EPOCH and value is None:
            del self._groups[key.group_id]
            return
        group.apply(key.part, key.name, value)
        if key.part is Part.EPOCH and isinstance(group, ConsumerGroup):
            # No record says when the group became empty, but every removal of a member writes the epoch.
            group.empty_since_ms = timestamp_ms

    def replay(self, group_id: str, value: GroupValue | None) -> None:
        """Apply a classic group's record from the log. A `value` of None is a tombstone.

        The record has the whole group, so it replaces any group with this id. A tombstone deletes only a classic group, for
        the reason that `replay_modern` gives.
        """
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
            must_rebalance_on_load=value.needs_rebalance,
        )
        for member in value.members:
            group.add(Member.from_record(member, value.protocol_type, value.protocol))
        group.subscribed_topics = group.compute_subscribed_topics()
        self._groups[group_id] = group
