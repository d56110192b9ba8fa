"""Stores the committed offsets of a shard's groups, and implements their commit, fetch, deletion and expiry.

`GroupShard` owns one `OffsetStore` and calls the functions of this module for each request. An offset that a client commits
is a record in `__consumer_offsets`, and passes through these stages:

1. *In flight.* The record is appended, but not replicated yet. The append may still fail.
2. *In a transaction.* This stage exists only for TxnOffsetCommit. The record is replicated, but the producer's transaction
   may still abort.
3. *Committed.* OffsetFetch returns the offset.

Readers see only the last stage (`OffsetStore.visible`). Deletion and expiry append records after those in flight, so they
must decide by the offset that the log will have by then (`OffsetStore.newest`).

A *simple consumer* assigns its own partitions and commits without joining the group. Admin tools commit in the same way.

Offsets expire after `offsets.retention.minutes`. When that period starts depends on the group:

| group | retention starts |
|---|---|
| empty, but once had members | when the group became empty, or at the commit if an old record lacks that time |
| stable classic group of consumers | at the commit, for topics to which no member subscribes |
| never had members (simple consumers) | at the commit, but never for the progress of a tool (`group.tool_groups`) |
| empty consumer group (KIP-848) | when the group became empty, or at a later commit |
| consumer group with members | at the commit, for topics to which no member subscribes, once all patterns are resolved |
| any other | never |

An offset with its own expiry time (OffsetCommit versions 2-4) uses that instead. A group with neither members nor offsets
is deleted. Kafka counts from the commit for an empty consumer group too, so there the offset of an idle partition can
expire while all members restart. The time for which the cluster was suspended does not count.

Unless `offsets.retention.minutes` is configured, the period is seven days, and an offset in an existing topic does not
expire at its end. It becomes *dormant*, and `coordinator.offset_retention` decides when it expires.

The offsets of a deleted topic are hidden, and do not expire, until the topic is undeleted or purged (`DeletedTopics`).
They also outlast commits in a new topic of the same name (`group.displaced_offsets`).

Committed offsets are also saved in the bucket as snapshots, which are read from a `Cut`. When a partition of
`__consumer_offsets` recovers from a loss of data, `missing_records` converts a snapshot back into records.

Source: Kafka 4.2, `OffsetMetadataManager` (`commitOffset`, `fetchOffsets`, `fetchAllOffsets`, `deleteOffsets`; pending
appends take the place of its timeline snapshots), `ClassicGroup` (`validateOffsetCommit`, `validateOffsetDelete`,
`offsetExpirationCondition`), `GroupCoordinatorShard.cleanupGroupMetadata`; KIP-211.
"""

import weakref
from collections.abc import Collection, Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.changed_groups import ChangedGroups
from strandline_broker.group import displaced_offsets, requests
from strandline_broker.group.classic import protocol as classic_protocol
from strandline_broker.group.classic.group import ClassicGroup, GroupState
from strandline_broker.group.commit_ages import CommitAges, RepeatedCommits
from strandline_broker.group.consumer.group import ConsumerGroup
from strandline_broker.group.join_offsets import JoinOffsets
from strandline_broker.group.losses import LossLedger, is_same_topic
from strandline_broker.group.outbox import Committer, Outbox
from strandline_broker.group.records import (
    MAX_STRING_BYTES,
    OffsetKey,
    OffsetValue,
    encode_offset_key,
    encode_offset_value,
)
from strandline_broker.group.requests import (
    ZERO_UUID,
    CommitRequest,
    DeleteOffsetsRequest,
    FetchOffsetsRequest,
    PartitionCommit,
    TopicCommit,
    TopicPartitions,
)
from strandline_broker.group.share.group import ShareGroup
from strandline_broker.group.tool_groups import is_tool_progress
from strandline_broker.machine import Body, Ticket
from strandline_cluster.partitions.topic_aliases import name_in
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from strandline_broker.group.config import GroupConfig
    from strandline_broker.group.modern.metadata import ClusterMetadata
    from strandline_broker.group.registry import Group
    from strandline_tiered.formats.offsets_snapshot import CommittedOffset, Groups

#: topic -> partition -> (write order, offset)
type _Topics = "dict[str, dict[int, tuple[int, OffsetValue]]]"

#: OffsetCommit returns GROUP_ID_NOT_FOUND from this version on, and ILLEGAL_GENERATION before it.
_FIRST_VERSION_WITH_GROUP_NOT_FOUND = 9
#: What OffsetFetch reports as the offset and the leader epoch of a partition without a committed offset.
_NO_OFFSET = -1
_NO_EPOCH = -1


class OffsetTable:
    """Offsets by group, topic and partition. One table has the committed offsets, and each open transaction has another.

    Each entry is a pair (order, value). The *order* is a number that grows with each write of the shard, so it tells which
    of two writes is later in the log. That decides which one wins if an offset is written both inside and outside a
    transaction. The pair is a plain tuple, because every commit creates one.
    """

    __slots__ = ("_cuts", "_groups", "changed", "count", "text")

    def __init__(self) -> None:
        self._groups: dict[str, _Topics] = {}
        # The latest cut of each reader, by the reader's name. Every cut must be told before a group changes.
        self._cuts: dict[str, Cut] = {}
        self.count = 0
        """The number of offsets."""
        self.text = 0
        """The total length of the offsets' metadata strings, in characters. The coordinator limits it."""
        self.changed = ChangedGroups()
        """The puts and removals so far."""

    def cut(self, reader: str = "", group_ids: Iterable[str] | None = None) -> Cut:
        """Return a view of the table, or of some groups, as it is now. Later changes do not affect the view.

        `reader` is any name that distinguishes independent users of cuts. The table maintains only one cut per name, so the
        reader must not use its earlier cut any more.
        """
        groups = self._groups
        if group_ids is not None:
            groups = {group_id: groups[group_id] for group_id in group_ids if group_id in groups}
        self._cuts[reader] = Cut(groups)
        return self._cuts[reader]

    def _record_change(self, group_id: str) -> None:
        self.changed.note(group_id, len(self._groups))
        for cut in self._cuts.values():
            cut.about_to_change(group_id)

    def get(self, key: OffsetKey) -> tuple[int, OffsetValue] | None:
        """Return (order, offset) or None."""
        topics = self._groups.get(key.group_id)
        partitions = None if topics is None else topics.get(key.topic)
        return None if partitions is None else partitions.get(key.partition)

    def put(self, key: OffsetKey, order: int, value: OffsetValue) -> OffsetValue | None:
        """Set an offset, and return the one that it replaces."""
        self._record_change(key.group_id)
        partitions = self._groups.setdefault(key.group_id, {}).setdefault(key.topic, {})
        old = partitions.get(key.partition)
        if old is None:
            self.count += 1
        else:
            self.text -= len(old[1].metadata)
        self.text += len(value.metadata)
        partitions[key.partition] = order, value
        return None if old is None else old[1]

    def remove(self, key: OffsetKey) -> None:
        """Remove an offset if it exists, and prune containers that become empty."""
        topics = self._groups.get(key.group_id, {})
        partitions = topics.get(key.topic)
        if partitions is None or key.partition not in partitions:
            return
        self._record_change(key.group_id)
        _, removed = partitions.pop(key.partition)
        self.text -= len(removed.metadata)
        self.count -= 1
        if not partitions:
            del topics[key.topic]
            if not topics:
                del self._groups[key.group_id]

    def of_group(self, group_id: str) -> _Topics:
        """Return {topic: {partition: (order, offset)}}. The caller must not modify it."""
        return self._groups.get(group_id, {})

    def keys_of_deleted(self, deleted: DeletedTopics, topics: Collection[str] | None) -> Iterator[OffsetKey]:
        """Yield the keys of offsets that must go with their topics. `topics` restricts the search unless it is None."""
        for group_id, group_topics in self._groups.items():
            searched_topics = group_topics.keys() if topics is None else group_topics.keys() & topics
            for topic in searched_topics:
                for partition, (_, value) in group_topics[topic].items():
                    if deleted.must_remove(topic, value):
                        yield OffsetKey(group_id, topic, partition)

    def aliases(self) -> set[str]:
        """Return the aliases under which any group has a displaced offset (`group.displaced_offsets`)."""
        topics: set[str] = set()
        for group_topics in self._groups.values():
            topics.update(group_topics)
        return {topic for topic in topics if name_in(topic) != topic}

    def keys_in(self, topics: Collection[str]) -> Iterator[OffsetKey]:
        """Yield the keys of all groups' offsets in these topics."""
        for group_id, group_topics in self._groups.items():
            for topic in sorted(group_topics.keys() & topics):
                yield from (OffsetKey(group_id, topic, partition) for partition in group_topics[topic])

    def groups(self) -> list[str]:
        """Return the ids of groups that have offsets."""
        return list(self._groups)

    def items(self) -> Iterator[tuple[OffsetKey, int, OffsetValue]]:
        """Yield (key, order, offset) for every entry."""
        for group_id, topics in self._groups.items():
            for topic, partitions in topics.items():
                for partition, (order, value) in partitions.items():
                    yield OffsetKey(group_id, topic, partition), order, value


class Cut:
    """A view of an `OffsetTable` at one moment, which is read group by group while the table keeps changing.

    A snapshot must be consistent, but copying a large table at once would block the event loop. The cut therefore shares
    each group's dictionaries with the table, and copies a group only when the table is about to change it or when the
    reader takes it. Each group is copied at most once.
    """

    __slots__ = ("_copied", "_untouched")

    def __init__(self, groups: dict[str, _Topics]) -> None:
        # A group that the reader has not taken yet is in one of these two: still shared with the table, or already copied.
        self._untouched = groups.copy()
        self._copied: dict[str, _Topics] = {}

    def about_to_change(self, group_id: str) -> None:
        """Copy a group before the table modifies it."""
        topics = self._untouched.pop(group_id, None)
        if topics is not None:
            self._copied[group_id] = _copy_topics(topics)

    def take(self) -> tuple[str, _Topics] | None:
        """Return another group with its (order, offset) by topic and partition, or None when all have been returned."""
        if self._copied:
            return self._copied.popitem()
        if not self._untouched:
            return None
        group_id, topics = self._untouched.popitem()
        return group_id, _copy_topics(topics)


def _copy_topics(topics: _Topics) -> _Topics:
    return {topic: partitions.copy() for topic, partitions in topics.items()}


class DeletedTopics(NamedTuple):
    """The ids of topics known to be deleted, and those of their names that no current topic uses.

    An offset belongs to the topic whose id is stored with it. Older records have no id, and are matched by name.
    These are removed at the deletion, because a new topic of the name would inherit them.
    All other offsets stay until the purge, but readers do not see them.
    """

    ids: frozenset[int] = frozenset()
    names: frozenset[str] = frozenset()
    hidden_ids: frozenset[int] = frozenset()
    """Those of `ids` that are not purged, so that their topics can be undeleted."""

    def hides(self, value: OffsetValue) -> bool:
        """Whether an offset has the id of a deleted topic."""
        # Use the id's integer, because hashing a UUID runs Python code and a shard may have a million offsets.
        return value.topic_id.int in self.ids

    def must_remove(self, topic: str, value: OffsetValue) -> bool:
        """Whether an offset belongs to a deleted topic, and cannot be kept for an undelete."""
        topic_id = value.topic_id.int
        if topic_id in self.hidden_ids:
            return False
        return topic_id in self.ids if topic_id else topic in self.names


class DormantOffset(NamedTuple):
    """An offset whose default retention has ended, but from which a consumer may still resume."""

    key: OffsetKey
    value: OffsetValue
    last_used_ms: int


class OffsetStore:
    """All offsets of one shard, in each of the three stages that the module's docstring describes.

    `write` puts a change in flight. The shard later reports the outcome of the append with `committed_changes` or
    `failed_changes`, and the end of a transaction with `end_transaction`.
    """

    __slots__ = (
        "__weakref__",
        "_in_flight",
        "_order",
        "_repeats",
        "_transaction_counts",
        "_transactions",
        "committed",
        "deleted_topics",
        "join_offsets",
        "losses",
    )

    def __init__(self) -> None:
        self.committed = OffsetTable()
        self.deleted_topics = DeletedTopics()
        self._repeats = RepeatedCommits()
        self.join_offsets = JoinOffsets()
        # A cycle would keep all offsets after the shard is dropped, because a large load freezes its objects. So no caller
        # may keep the ledger across an `await`.
        self.losses = LossLedger(weakref.proxy(self))
        # By group id and key, the changes in flight as (order, value), oldest first. A value of None is a removal.
        self._in_flight: dict[str, dict[OffsetKey, list[tuple[int, OffsetValue | None]]]] = {}
        # producer id -> offsets that its open transaction holds.
        self._transactions: dict[int, OffsetTable] = {}
        # The number of open transactions with an offset for each key. OffsetFetch checks this for every partition.
        self._transaction_counts: dict[OffsetKey, int] = {}
        # The order of the latest write. See `OffsetTable`.
        self._order = 0

    # -- reading -------------------------------------------------------------------------------------------------

    def is_unstable(self, key: OffsetKey) -> bool:
        """Whether a pending append or an open transaction may change the committed offset."""
        return key in self._in_flight.get(key.group_id, ()) or self.in_transaction(key)

    def in_transaction(self, key: OffsetKey) -> bool:
        """Whether an open transaction holds an offset of this partition."""
        return key in self._transaction_counts

    @property
    def count(self) -> int:
        """Number of offsets, those in open transactions included."""
        return self.committed.count + sum(table.count for table in self._transactions.values())

    @property
    def text(self) -> int:
        """Total length of the metadata of all offsets."""
        return self.committed.text + sum(table.text for table in self._transactions.values())

    def newest(self, key: OffsetKey) -> OffsetValue | None:
        """Return the offset as it will be once all pending appends are committed."""
        changes = self._in_flight.get(key.group_id, {}).get(key)
        return changes[-1][1] if changes else self.current(key)

    def current(self, key: OffsetKey) -> OffsetValue | None:
        """Return the committed offset, even if its topic is deleted."""
        entry = self.committed.get(key)
        return None if entry is None else entry[1]

    def visible(self, key: OffsetKey) -> OffsetValue | None:
        """Return the offset that readers see."""
        value = self.current(key)
        return None if value is None or self.deleted_topics.hides(value) else value

    def visible_of_group(self, group_id: str) -> Iterator[tuple[str, int, OffsetValue]]:
        """Yield the topic, partition and value of each offset that readers see in a group."""
        for topic, partitions in self.committed.of_group(group_id).items():
            if name_in(topic) != topic:
                continue  # the offsets are displaced
            for index, (_, value) in partitions.items():
                if not self.deleted_topics.hides(value):
                    yield topic, index, value

    def position(self, key: OffsetKey) -> OffsetValue | None:
        """Return the committed offset or, before the first commit, the join offset."""
        return self.visible(key) or self.join_offsets.get(key)

    def newest_position(self, key: OffsetKey) -> OffsetValue | None:
        """Return the position as it will be once all pending appends are committed."""
        return self.newest(key) or self.join_offsets.get(key)

    def commit_ages(self, group_id: str, now_ms: int) -> dict[tuple[str, int], CommitAges]:
        """Return the ages of a group's committed offsets, by topic and partition."""
        return {
            (topic, index): self._repeats.ages(OffsetKey(group_id, topic, index), value, now_ms)
            for topic, index, value in self.visible_of_group(group_id)
        }

    def keys_of_group(self, group_id: str) -> list[OffsetKey]:
        """Return the keys of a group's offsets, taking pending appends and open transactions into account."""
        keys = dict.fromkeys(
            OffsetKey(group_id, topic, partition)
            for topic, partitions in self.committed.of_group(group_id).items()
            for partition in partitions
        )
        keys |= dict.fromkeys(self._in_flight.get(group_id, ()))
        for table in self._transactions.values():
            for topic, partitions in table.of_group(group_id).items():
                keys |= dict.fromkeys(OffsetKey(group_id, topic, partition) for partition in partitions)
        return [key for key in keys if self.newest(key) is not None or self.in_transaction(key)]

    def keys_of_deleted(self, topics: Collection[str] | None = None) -> list[OffsetKey]:
        """Return the keys that need a tombstone because their topic is deleted.

        `topics` restricts the search unless it is None.
        """
        candidates: dict[OffsetKey, None] = {}
        for changes in self._in_flight.values():
            candidates |= dict.fromkeys(key for key in changes if topics is None or key.topic in topics)
        for table in (self.committed, *self._transactions.values()):
            candidates |= dict.fromkeys(table.keys_of_deleted(self.deleted_topics, topics))
        return [key for key in candidates if self.must_remove(key)]

    def unobstructed_displaced_keys(self) -> list[OffsetKey]:
        """Return the keys of the displaced offsets whose move back would overwrite no visible offset.

        A visible offset may belong to a newer topic of the name, which this broker's view does not show yet.
        """
        aliases = self.committed.aliases()
        keys = self.committed.keys_in(aliases) if aliases else ()
        return [key for key in keys if self.visible(key._replace(topic=name_in(key.topic))) is None]

    def must_remove(self, key: OffsetKey) -> bool:
        """Whether a key needs a tombstone because its topic is deleted.

        A tombstone also removes the offsets of open transactions, so none of these may belong to a new topic of the name.
        """
        newest = self.newest(key)
        values = [] if newest is None else [newest]
        if self.in_transaction(key):
            entries = (table.get(key) for table in self._transactions.values())
            values += [value for _, value in filter(None, entries)]
        return bool(values) and all(self.deleted_topics.must_remove(key.topic, value) for value in values)

    def must_displace(self, value: OffsetValue) -> bool:
        """Whether an offset's topic is deleted but not purged."""
        return value.topic_id.int in self.deleted_topics.hidden_ids

    def set_deleted_topics(self, deleted: DeletedTopics) -> None:
        """Hide the offsets of these topics, and show all others."""
        self.deleted_topics = deleted

    # -- writing -------------------------------------------------------------------------------------------------

    def write(self, key: OffsetKey, value: OffsetValue | None, out: Outbox) -> None:
        """Append the record of an offset, or a tombstone if `value` is None. Readers see the change once it is committed.

        A tombstone also deletes the offset's count of lost records.
        """
        self._order += 1
        change = self._order, value
        self._in_flight.setdefault(key.group_id, {}).setdefault(key, []).append(change)
        out.record(encode_offset_key(*key), None if value is None else encode_offset_value(value))
        out.append.offsets.append((key, change))
        if value is None:
            self.losses.write_tombstone(key, out)

    def committed_changes(
        self,
        changes: Iterable[tuple[OffsetKey, tuple[int, OffsetValue | None]]],
        producer_id: int = -1,
        committer: Committer = Committer.MEMBER,
    ) -> None:
        """Apply the changes of an append that is now committed.

        `producer_id` is -1 unless the append belongs to a transaction, whose offsets stay pending until it ends.
        `committer` lets the count of lost records tell a consumer's progress from a reset.
        """
        for key, change in changes:
            self._remove_in_flight(key, change)
            order, value = change
            self._apply_record(key, value, order, producer_id, committer)

    def failed_changes(self, changes: Iterable[tuple[OffsetKey, tuple[int, OffsetValue | None]]]) -> None:
        """Forget the changes of an append that was not written."""
        for key, change in changes:
            self._remove_in_flight(key, change)

    def drop_join_offset(self, key: OffsetKey) -> None:
        """Remove a join offset, if it exists, with the records that were counted as lost from there."""
        if self.join_offsets.pop(key) is not None and self.visible(key) is None:
            self.losses.forget_join_offset(key)

    def _put_committed(self, key: OffsetKey, order: int, value: OffsetValue, committer: Committer) -> None:
        """Make an offset visible. The first commit in a partition replaces its join offset."""
        replaced = self.committed.put(key, order, value)
        if replaced is not None and self.deleted_topics.hides(replaced):
            replaced = None
        self._repeats.note_commit(key, replaced, value)
        join_offset = self.join_offsets.pop(key)
        if replaced is None and join_offset is not None:
            if join_offset.offset <= value.offset and is_same_topic(join_offset.topic_id, value.topic_id):
                replaced = join_offset
            elif (
                self.losses.is_started
            ):  # During a replay, the count may belong to commits that were compacted.
                self.losses.forget_join_offset(key)
        self.losses.note_commit(key, replaced, value, committer)

    def _remove_in_flight(self, key: OffsetKey, change: tuple[int, OffsetValue | None]) -> None:
        group = self._in_flight[key.group_id]
        changes = group[key]
        changes.remove(change)
        if not changes:
            del group[key]
            if not group:
                del self._in_flight[key.group_id]

    def _remove_everywhere(self, key: OffsetKey) -> None:
        """Remove an offset, also from open transactions, whose commit would otherwise bring it back."""
        self.committed.remove(key)
        self._repeats.forget(key)
        self.join_offsets.pop(key)
        self.losses.forget(key)
        transaction_count = self._transaction_counts.pop(key, 0)
        if transaction_count:
            for producer_id, table in list(self._transactions.items()):
                table.remove(key)
                if not table.count:
                    del self._transactions[producer_id]

    # -- replaying -----------------------------------------------------------------------------------------------

    def replay(self, key: OffsetKey, value: OffsetValue | None, order: int, producer_id: int) -> None:
        """Apply a record from the log. `order` is the record's log offset."""
        self._order = max(self._order, order)
        self._apply_record(key, value, order, producer_id, Committer.UNKNOWN)

    def _apply_record(
        self, key: OffsetKey, value: OffsetValue | None, order: int, producer_id: int, committer: Committer
    ) -> None:
        """Apply a committed record: a tombstone, a plain offset, or an offset in the transaction of `producer_id`."""
        if value is None:
            self._remove_everywhere(key)
        elif producer_id < 0:
            self._put_committed(key, order, value, committer)
        else:
            table = self._transactions.get(producer_id)
            if table is None:
                table = self._transactions[producer_id] = OffsetTable()
            if table.put(key, order, value) is None:
                self._transaction_counts[key] = self._transaction_counts.get(key, 0) + 1

    def end_transaction(self, producer_id: int, *, committed: bool) -> None:
        """Commit or abort a transaction's offsets. If an offset was also written outside it, the later write wins."""
        table = self._transactions.pop(producer_id, None)
        if table is None:
            return
        for key, order, value in table.items():
            self._transaction_counts[key] -= 1
            if not self._transaction_counts[key]:
                del self._transaction_counts[key]
            current = self.committed.get(key)
            if committed and (current is None or order > current[0]):
                self._put_committed(key, order, value, Committer.MEMBER)


def check_commit(group: Group | None, request: CommitRequest) -> ErrorCode:
    """Return the error for an OffsetCommit, or NONE. Simple consumers may commit to a group that does not exist yet."""
    is_simple_consumer = request.generation_id < 0
    if group is None:
        if is_simple_consumer:
            return ErrorCode.NONE
        if request.api_version >= _FIRST_VERSION_WITH_GROUP_NOT_FOUND:
            return ErrorCode.GROUP_ID_NOT_FOUND
        return ErrorCode.ILLEGAL_GENERATION
    if isinstance(group, ShareGroup):
        return ErrorCode.GROUP_ID_NOT_FOUND
    if isinstance(group, ConsumerGroup):
        return group.check_commit(request, transactional=False)
    if is_simple_consumer and group.state is GroupState.EMPTY:
        return ErrorCode.NONE
    if is_simple_consumer and not request.member_id and request.group_instance_id is None:
        # The group has members, and a client outside the group must not overwrite their offsets.
        return ErrorCode.UNKNOWN_MEMBER_ID
    error = group.validate_member(request.member_id, request.group_instance_id)
    if error is not ErrorCode.NONE:
        return error
    if request.generation_id != group.generation:
        return ErrorCode.ILLEGAL_GENERATION
    if group.state is GroupState.COMPLETING_REBALANCE:
        # The member knows the new generation but not its assignment, so it has nothing valid to commit.
        return ErrorCode.REBALANCE_IN_PROGRESS
    return ErrorCode.NONE


def check_transactional_commit(group: Group | None, request: CommitRequest) -> ErrorCode:
    """Return the error for a TxnOffsetCommit, or NONE (KIP-447).

    Unlike `check_commit`, this allows commits during a rebalance. The member may finish its work, because the next owner of
    its partitions waits for the transaction to end (UNSTABLE_OFFSET_COMMIT).
    """
    is_simple_consumer = request.generation_id < 0
    if group is None:
        return ErrorCode.NONE if is_simple_consumer else ErrorCode.ILLEGAL_GENERATION
    if isinstance(group, ShareGroup):
        return ErrorCode.GROUP_ID_NOT_FOUND
    if isinstance(group, ConsumerGroup):
        return group.check_commit(request, transactional=True)
    # A producer from before KIP-447 does not name its consumer, so there is no membership to check.
    is_anonymous = not request.member_id and request.group_instance_id is None
    if is_simple_consumer and (group.state is GroupState.EMPTY or is_anonymous):
        return ErrorCode.NONE
    error = group.validate_member(request.member_id, request.group_instance_id)
    if error is ErrorCode.NONE and request.generation_id != group.generation:
        return ErrorCode.ILLEGAL_GENERATION
    return error


def commit(
    group: Group | None, offsets: OffsetStore, ticket: Ticket, request: CommitRequest, out: Outbox
) -> None:
    """Write the offsets of a validated request. A non-transactional commit also renews the session in a classic group."""
    if isinstance(group, ClassicGroup) and request.member_id in group.members and out.append.transaction < 0:
        classic_protocol.renew_session(group, group.members[request.member_id], out)
    if request.generation_id < 0:
        # The sender is not a member. If the group once had members, the sender is presumably a tool that resets offsets.
        had_members = group is not None and bool(group.protocol_type)
        out.append.committer = Committer.TOOL if had_members else Committer.UNKNOWN
    topics = []
    for topic in request.topics:
        partitions = []
        for partition in topic.partitions:
            error_code = _commit_one(offsets, request, topic, partition, out)
            partitions.append({"partition_index": partition.partition, "error_code": error_code})
        topics.append({"name": topic.name, "topic_id": topic.topic_id, "partitions": partitions})
    out.reply_when_committed(ticket, {"topics": topics}, lambda error: requests.commit_error(request, error))


def _commit_one(
    offsets: OffsetStore, request: CommitRequest, topic: TopicCommit, partition: PartitionCommit, out: Outbox
) -> ErrorCode:
    """Write the offset of one partition and return NONE, or return why the offset cannot be stored."""
    metadata = partition.metadata or ""
    if _utf16_length(metadata) > out.config.offset_metadata_max_bytes:
        return ErrorCode.OFFSET_METADATA_TOO_LARGE
    if len(topic.name.encode()) > MAX_STRING_BYTES:
        return ErrorCode.INVALID_TOPIC_EXCEPTION
    retention_ms = request.retention_time_ms
    value = OffsetValue(
        partition.offset,
        partition.leader_epoch,
        metadata,
        out.now_ms,
        -1 if retention_ms == -1 else out.now_ms + retention_ms,
        topic.topic_id,
    )
    key = OffsetKey(request.group_id, topic.name, partition.partition)
    if offsets.deleted_topics.hidden_ids:
        displaced_offsets.displace_hidden(offsets, key, out)
    offsets.write(key, value, out)
    return ErrorCode.NONE


def _utf16_length(text: str) -> int:
    """Return the length in UTF-16 code units, because Kafka applies the limit on metadata to Java's string length."""
    return len(text) if text.isascii() else len(text.encode("utf-16-le")) // 2


def fetch(offsets: OffsetStore, request: FetchOffsetsRequest, cluster: ClusterMetadata) -> Body:
    """Return one group's entry in an OffsetFetch response.

    A partition gets the offset -1 if it has none. The same applies if its offset was committed for a deleted topic of the
    same name, because that offset means nothing in the new topic (KAFKA-19154).
    """
    topics = request.topics
    if topics is None:
        topics = _partitions_with_offsets(offsets, request.group_id)
    return {
        "group_id": request.group_id,
        "error_code": ErrorCode.NONE,
        "topics": [
            {
                "name": topic.name,
                "topic_id": topic.topic_id,
                "partitions": [
                    _fetch_one(offsets, request, topic, partition, cluster) for partition in topic.partitions
                ],
            }
            for topic in topics
        ],
    }


def _partitions_with_offsets(offsets: OffsetStore, group_id: str) -> tuple[TopicPartitions, ...]:
    """Return the partitions in which a group has a committed offset, without those of deleted topics."""
    by_topic: dict[str, list[int]] = {}
    for name, index, _ in offsets.visible_of_group(group_id):
        by_topic.setdefault(name, []).append(index)
    return tuple(TopicPartitions(name, tuple(indexes)) for name, indexes in by_topic.items())


def _fetch_one(
    offsets: OffsetStore,
    request: FetchOffsetsRequest,
    topic: TopicPartitions,
    partition: int,
    cluster: ClusterMetadata,
) -> requests.MutableBody:
    key = OffsetKey(request.group_id, topic.name, partition)
    error = ErrorCode.NONE
    offset, epoch, metadata = _NO_OFFSET, _NO_EPOCH, ""
    if request.require_stable and offsets.is_unstable(key):
        error = ErrorCode.UNSTABLE_OFFSET_COMMIT
    else:
        value = offsets.visible(key) or displaced_offsets.find_displaced(offsets, key, cluster)
        if value is not None and is_same_topic(value.topic_id, topic.topic_id):
            offset, epoch, metadata = value.offset, value.leader_epoch, value.metadata
    return {
        "partition_index": key.partition,
        "committed_offset": offset,
        "committed_leader_epoch": epoch,
        "metadata": metadata,
        "error_code": error,
    }


def check_delete(group: Group | None) -> ErrorCode:
    """Return why no offsets of this group may be deleted, or NONE."""
    if group is None or isinstance(group, ShareGroup):
        return ErrorCode.GROUP_ID_NOT_FOUND
    # The subscriptions of other protocol types, such as Kafka Connect's, cannot be read, so any offset may be in use.
    if isinstance(group, ClassicGroup) and not group.is_empty and not group.uses_consumer_protocol:
        return ErrorCode.NON_EMPTY_GROUP
    return ErrorCode.NONE


def delete(
    group: Group, offsets: OffsetStore, ticket: Ticket, request: DeleteOffsetsRequest, out: Outbox
) -> None:
    """Delete offsets of a group that passed `check_delete`, except for topics to which a member subscribes."""
    join_keys: dict[str, list[OffsetKey]] = {}
    for key in offsets.join_offsets.of_group(request.group_id):
        join_keys.setdefault(key.topic, []).append(key)
    topics = []
    for topic in request.topics:
        error = ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC if group.is_subscribed_to(topic.name) else ErrorCode.NONE
        partitions = tuple(dict.fromkeys(topic.partitions))
        if error is ErrorCode.NONE:
            # Tools name only the partitions with a commit, because they cannot see join offsets.
            for key in join_keys.pop(topic.name, ()):
                offsets.drop_join_offset(key)
            for partition in partitions:
                key = OffsetKey(request.group_id, topic.name, partition)
                if offsets.newest(key) is not None or offsets.in_transaction(key):
                    offsets.write(key, None, out)
        topics.append(
            {
                "name": topic.name,
                "partitions": [
                    {"partition_index": partition, "error_code": error} for partition in partitions
                ],
            }
        )
    body = {"error_code": ErrorCode.NONE, "topics": topics}
    out.reply_when_committed(ticket, body, requests.delete_offsets_error)


def _retention_start_ms(group: Group, value: OffsetValue) -> int | None:
    """Return when the offset's retention period began, or None if the offset must not expire now.

    This implements the table in the module's docstring. The caller has checked that no member subscribes to the topic.
    """
    if isinstance(group, ConsumerGroup):
        if group.is_empty:
            return max(value.commit_timestamp_ms, group.empty_since_ms)
        return None if group.has_unresolved_pattern else value.commit_timestamp_ms
    if not isinstance(group, ClassicGroup) or group.protocol_type is None:
        return value.commit_timestamp_ms
    if group.state is GroupState.EMPTY:
        return value.commit_timestamp_ms if group.state_timestamp_ms == -1 else group.state_timestamp_ms
    if group.state is GroupState.STABLE and group.subscribed_topics is not None:
        return value.commit_timestamp_ms
    return None


def _is_expired(group: Group, value: OffsetValue, cluster: ClusterMetadata, out: Outbox) -> bool:
    start_ms = _retention_start_ms(group, value)
    if start_ms is None:
        return False
    deadline_ms = start_ms + out.config.offsets_retention_ms
    if value.expire_timestamp_ms != -1:
        start_ms, deadline_ms = value.commit_timestamp_ms, value.expire_timestamp_ms
    return _has_passed(start_ms, deadline_ms, cluster, out.now_ms)


def _has_passed(start_ms: int, deadline_ms: int, cluster: ClusterMetadata, now_ms: int) -> bool:
    """Return whether a period has ended, if the suspensions since its start do not count."""
    overdue_ms = now_ms - deadline_ms
    if overdue_ms < 0 or cluster.suspension is None:
        return overdue_ms >= 0
    return overdue_ms >= cluster.suspension.total_stopped_ms(now_ms, after_ms=start_ms)


def _may_become_dormant(
    key: OffsetKey, value: OffsetValue, cluster: ClusterMetadata, config: GroupConfig
) -> bool:
    """Return whether an offset is in an existing partition, and neither the broker nor the client has set a retention."""
    if config.offsets_retention_minutes is not None or value.expire_timestamp_ms != -1:
        return False
    topic = cluster.by_name.get(key.topic)
    if topic is None or not 0 <= key.partition < topic.partition_count:
        return False
    return not value.topic_id.int or value.topic_id.bytes == topic.topic_id


def as_dormant(
    group: Group,
    offsets: OffsetStore,
    key: OffsetKey,
    cluster: ClusterMetadata,
    config: GroupConfig,
    now_ms: int,
) -> DormantOffset | None:
    """Return an offset if it is dormant now."""
    value = offsets.current(key)
    if value is None or now_ms < value.commit_timestamp_ms + config.offsets_retention_ms:
        return None
    if offsets.is_unstable(key) or _is_needed(group, key, cluster):
        return None
    start_ms = _retention_start_ms(group, value)
    if start_ms is None or not _may_become_dormant(key, value, cluster, config):
        return None
    # A consumer that assigns its own partitions can commit long after the group became empty.
    last_used_ms = max(start_ms, value.commit_timestamp_ms)
    if not _has_passed(last_used_ms, last_used_ms + config.offsets_retention_ms, cluster, now_ms):
        return None
    return DormantOffset(key, value, last_used_ms)


def _is_needed(group: Group, key: OffsetKey, cluster: ClusterMetadata) -> bool:
    """Return whether a member subscribes to an offset's topic, or the offset is the progress of a tool."""
    if not group.protocol_type and is_tool_progress(key.group_id, key.topic, cluster):
        return True
    return group.is_subscribed_to(key.topic)


def expire_group(
    group: Group, offsets: OffsetStore, cluster: ClusterMetadata, limit: int, out: Outbox
) -> bool:
    """Delete a group's expired offsets and join offsets, and return whether the group has no offsets left.

    `limit` keeps the batch small: deletion stops when `out` has that many records. The caller must then call again.
    """
    for key, value in list(offsets.join_offsets.of_group(group.group_id).items()):
        if not group.is_subscribed_to(key.topic) and _is_expired(group, value, cluster, out):
            offsets.drop_join_offset(key)
    has_deleted_all = True
    for key in offsets.keys_of_group(group.group_id):
        if len(out.effects.records) >= limit or displaced_offsets.bring_back(offsets, key, cluster, out):
            has_deleted_all = False
        elif _should_expire(group, offsets, key, cluster, out):
            offsets.write(key, None, out)
        else:
            has_deleted_all = False
    return has_deleted_all


def _should_expire(
    group: Group, offsets: OffsetStore, key: OffsetKey, cluster: ClusterMetadata, out: Outbox
) -> bool:
    value = offsets.newest(key)
    if value is None or offsets.in_transaction(key):
        return False
    if offsets.deleted_topics.hides(value):
        # The tombstone at the purge may have failed, or an open transaction may have prevented it.
        return offsets.must_remove(key)
    if _is_needed(group, key, cluster) or _may_become_dormant(key, value, cluster, out.config):
        return False
    return _is_expired(group, value, cluster, out)


def missing_records(offsets: OffsetStore, groups: Groups) -> Iterator[tuple[bytes, bytes]]:
    """Yield the record key and value of every offset in a snapshot that `offsets` lacks.

    An existing offset is newer than the snapshot and is kept. Raises EncodeError if a name is too long for a record.
    """
    for group_id, committed in groups.items():
        for (topic, partition), offset in committed.items():
            if offsets.newest(OffsetKey(group_id, topic, partition)) is None:
                value = _from_snapshot(offset)
                yield encode_offset_key(group_id, topic, partition), encode_offset_value(value)


def _from_snapshot(offset: CommittedOffset) -> OffsetValue:
    return OffsetValue(
        offset.offset,
        offset.leader_epoch,
        offset.metadata,
        offset.committed_at_ms,
        offset.expires_at_ms,
        offset.topic_id or ZERO_UUID,
    )
