"""A broker's group coordinator, which routes requests to shards and passes cluster changes to all of them.

Each group belongs to one partition of `__consumer_offsets`, which its id determines. The broker that leads that
partition keeps the partition's groups in a shard. API handlers change a group through `GroupCoordinator.run`, and read it
through `GroupCoordinator.shard`. A change takes a ticket, because the response may have to wait for replication or for
other members.

The group logic is in the `group` package. `GroupMemoryLimits` limits the memory that all groups use together.

Source: Apache Kafka 4.2, `GroupCoordinatorService`.
"""

import asyncio
import importlib
import itertools
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from strandline_broker.coordinator.activity import ActivityWatcher
from strandline_broker.coordinator.leadership_proof import confirm_leadership, send_early_replies
from strandline_broker.coordinator.loading import OffsetAlignments, SnapshotSource
from strandline_broker.coordinator.losses import LossChecker
from strandline_broker.coordinator.offset_queries import OffsetQueries
from strandline_broker.coordinator.offset_retention import OffsetRetention, Size
from strandline_broker.coordinator.runtime import CoordinatorRuntime
from strandline_broker.group.config import SHARE_PARTITION_BYTES, GroupConfig
from strandline_broker.group.modern.metadata import ClusterMetadata
from strandline_broker.limits import LimitReached
from strandline_cluster.lifecycle.suspension import suspension_of
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    CLUSTER_STATE,
    PARTITION_SET,
    ClusterState,
    PartitionSet,
)
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, SHARE_GROUP_STATE, partition_for
from strandline_cluster.settings.mirroring import MIRROR_SOURCE
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    import random

    from strandline_broker.coordinator.share_lifecycle import ShareLifecycle
    from strandline_broker.coordinator.share_recovery import RestoredShareGroups
    from strandline_broker.coordinator.slot import Slot
    from strandline_broker.group.offsets import DeletedTopics
    from strandline_broker.group.requests import (
        CommitRequest,
        ConsumerHeartbeatRequest,
        JoinRequest,
        ShareHeartbeatRequest,
    )
    from strandline_broker.group.shard import GroupShard
    from strandline_broker.log.producers import Verification
    from strandline_broker.machine import Effects, ProducerEpoch, Ticket
    from strandline_broker.net.peers import PeerConnection
    from strandline_broker.problems import Problems
    from strandline_broker.replica.partition import Marker, Partition
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock
    from strandline_broker.share.state import ShareStateStore
    from strandline_cluster.views.cache import Change
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

# How long changes of topics are collected before all share groups are checked for added partitions.
_SHARE_PASS_DELAY_S = 1.0


class GroupCoordinator:
    """All groups whose partition of `__consumer_offsets` this broker leads."""

    def __init__(
        self,
        config: GroupConfig,
        *,
        own_id: int,
        view: ClusterView,
        replicas: PartitionTable,
        problems: Problems,
        clock: Clock,
        rng: random.Random,
        loop: asyncio.AbstractEventLoop,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
        commit_timeout_ms: int,
        connect: Callable[[int], Awaitable[PeerConnection]],
        share_state: Callable[[], ShareStateStore],
        snapshots: SnapshotSource | None = None,
    ) -> None:
        """`snapshots` reads offset snapshots from the bucket, and is None if this broker has no bucket.

        `connect` connects to a broker by id. `share_state` is first called when a share group needs it.
        """
        self.end_offsets = OffsetQueries(own_id, view, replicas, connect)
        """For client requests. The loss checks have their own connections, so that a slow count delays no request."""
        self._share_state = share_state
        self._share_lifecycle: ShareLifecycle | None = None
        self._share_resume_timer: asyncio.TimerHandle | None = None
        """The timer of `_resume_share_groups_soon`."""
        self._loop = loop
        self._view = view
        # The highest partition count seen for `__consumer_offsets`, or 0 until it exists. See `partition_of`.
        self._partition_count = 0
        self._restored_share_groups: RestoredShareGroups | None = None
        self._limits = GroupMemoryLimits()
        self._deleted: DeletedTopics | None = None
        """The cached result of `_deleted_topics`. A change that may affect it resets it to None."""
        self._hidden_names: dict[UUID, str] = {}
        """The names of the hidden topics in the last result of `_deleted_topics`, by id."""
        self._cluster = ClusterMetadata(pattern_version=clock.now_ms())
        self._copy_metadata(view.topics)
        alignments: OffsetAlignments[GroupShard] | None = None
        if snapshots is not None:
            alignments = OffsetAlignments(
                lambda slot: self._missing_records(slot, snapshots), clock=clock, loop=loop, rng=rng
            )
        self._runtime = CoordinatorRuntime(
            CONSUMER_OFFSETS,
            lambda: _new_shard(config, rng, self._cluster),
            replicas=replicas,
            problems=problems,
            clock=clock,
            loop=loop,
            run_blocking=run_blocking,
            commit_timeout_ms=commit_timeout_ms,
            on_active=self._on_active,
            alignments=alignments,
        )
        self.losses = LossChecker(self._runtime, view, OffsetQueries(own_id, view, replicas, connect))
        self.retention = OffsetRetention(
            self._runtime, self.losses, clock, Size(MAX_GROUPS, MAX_OFFSETS, MAX_OFFSET_TEXT)
        )
        self.activity = ActivityWatcher(
            self._runtime, view, OffsetQueries(own_id, view, replicas, connect), clock
        )
        self._stop_listening = view.on_change(self._on_change)

    # -- requests ------------------------------------------------------------------------------------------------------

    def run(
        self,
        group_id: str,
        ticket: Ticket,
        operation: Callable[[GroupShard, int], Effects],
        reserve: Callable[[GroupMemoryLimits, GroupShard], None] | None = None,
        verification: Verification | None = None,
    ) -> None:
        """Run an operation on the group's shard, or fail `ticket` if the shard is unavailable or a limit is reached.

        `reserve` reserves the memory that the operation needs, or raises KafkaError. Transactional writes need the
        `verification` from `verify`.
        """
        try:
            slot = self._slot(group_id)
            if reserve is not None:
                reserve(self._limits, slot.machine)
        except KafkaError as error:
            ticket.reject(error.code)
            return
        self._runtime.run(slot, operation, verification)

    @property
    def share_lifecycle(self) -> ShareLifecycle:
        """Changes the state of share groups. It is created on first use."""
        if self._share_lifecycle is None:
            from strandline_broker.coordinator.share_lifecycle import ShareLifecycle  # as in `_new_shard`

            self._share_lifecycle = ShareLifecycle(self, self._share_state(), self._loop)
        return self._share_lifecycle

    def reserve_share_state(self, group_id: str, partition_count: int) -> None:
        """Reserve memory for a share group's new partitions. Raises KafkaError."""
        self._limits.reserve_share_state(self.shard(group_id), group_id, partition_count)

    def delete_group(self, group_id: str, ticket: Ticket) -> None:
        """Delete an empty group with its offsets or its share state. The ticket gets the entry in DeleteGroups."""
        try:
            is_share_group = self.shard(group_id).is_share_group(group_id)
        except KafkaError as error:
            ticket.reject(error.code)
            return
        if is_share_group:
            self.share_lifecycle.submit(group_id, ticket, lambda: self.share_lifecycle.delete_group(group_id))
        else:
            self.run(group_id, ticket, lambda shard, now_ms: shard.delete_group(ticket, group_id, now_ms))

    def verify(self, group_id: str, producer: ProducerEpoch, *, bumps_epoch: bool) -> Verification:
        """Start verifying that a producer's transaction includes the group's partition (`Partition.verify`).

        Raises KafkaError NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS.
        """
        return self._slot(group_id).partition.verify(*producer, bumps_epoch=bumps_epoch)

    def write_marker(self, index: int, marker: Marker, ticket: Ticket) -> None:
        """Write a marker to a partition of `__consumer_offsets`, which commits or discards the transaction's offsets."""
        self._runtime.write_marker(index, marker, ticket)

    def shard(self, group_id: str) -> GroupShard:
        """Return the shard of a group, for reading. Raises KafkaError NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS."""
        return self._slot(group_id).machine

    async def confirm_leadership(self, group_ids: Iterable[str]) -> set[str]:
        """Wait for the proofs of `leadership_proof`, and return the groups whose shards were not active throughout."""
        unconfirmed: set[str] = set()
        groups_by_slot: dict[Slot[GroupShard], list[str]] = {}
        for group_id in group_ids:
            try:
                groups_by_slot.setdefault(self._slot(group_id), []).append(group_id)
            except KafkaError:
                unconfirmed.add(group_id)
        results = await asyncio.gather(*map(self._confirm_slot, groups_by_slot))
        for groups, is_confirmed in zip(groups_by_slot.values(), results, strict=True):
            if not is_confirmed:
                unconfirmed.update(groups)
        return unconfirmed

    async def _confirm_slot(self, slot: Slot[GroupShard]) -> bool:
        append_record = partial(self._runtime.run, slot, lambda shard, now_ms: shard.write_proof(now_ms))
        return await confirm_leadership(slot, append_record)

    def offsets_partition(self, group_id: str) -> Partition:
        """Return the partition that stores a group's commits. Raises KafkaError like `shard`."""
        return self._slot(group_id).partition

    def shards(self) -> Iterator[GroupShard]:
        """Yield all shards, for reading. Raises KafkaError COORDINATOR_LOAD_IN_PROGRESS on reaching one that is loading."""
        for slot in self._runtime.led_slots():
            yield slot.machine

    def active_slots(self) -> list[Slot[GroupShard]]:
        """Return the active shards, each with its partition and epoch."""
        return self._runtime.active_slots()

    @property
    def member_usage(self) -> MemberUsage:
        """See `GroupMemoryLimits.member_usage`."""
        return self._limits.member_usage

    def partition_of(self, group_id: str) -> int:
        """Return the partition of `__consumer_offsets` that a group belongs to.

        The partition count is fixed when the topic is created. A lower count means that the cluster store lost slices, and
        is ignored so that no group moves. Raises KafkaError(COORDINATOR_NOT_AVAILABLE) until the topic exists.
        """
        topic = self._view.topic_by_name(CONSUMER_OFFSETS)
        if topic is not None and topic.partition_count > self._partition_count:
            self._partition_count = topic.partition_count
        if not self._partition_count:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{CONSUMER_OFFSETS} is being created")
        return partition_for(group_id, self._partition_count)

    def _slot(self, group_id: str) -> Slot[GroupShard]:
        try:
            index = self.partition_of(group_id)
        except KafkaError as error:
            # All clients rediscover the coordinator after NOT_COORDINATOR, but not all do after COORDINATOR_NOT_AVAILABLE.
            raise KafkaError(ErrorCode.NOT_COORDINATOR) from error
        return self._runtime.slot(index)

    # -- all shards ----------------------------------------------------------------------------------------------------

    def reconcile(self) -> None:
        """Load and unload shards to match partition leadership. Call this after every role change."""
        self._runtime.reconcile()

    def expire(self) -> None:
        """Time out requests that wait for a commit, and recount memory use. Call this a few times per second."""
        for slot in self._runtime.active_slots():
            send_early_replies(slot)  # first, because their record may be past its deadline
        self._runtime.expire()
        self._limits.count([slot.machine for slot in self._runtime.active_slots()])

    async def close(self) -> None:
        """Stop, and fail all waiting requests with NOT_COORDINATOR."""
        self._stop_listening()
        if self._share_resume_timer is not None:
            self._share_resume_timer.cancel()
        await self._runtime.close()
        if self._share_lifecycle is not None:
            await self._share_lifecycle.close()
        self.end_offsets.close()
        self.losses.close()
        self.activity.close()

    def _on_active(self, slot: Slot[GroupShard]) -> None:
        slot.machine.losses.start(self.losses.wake)
        slot.machine.report_to(self.activity)
        self._report_deletions(slot)
        self._resume_share_groups(slot)

    def _resume_share_groups(self, slot: Slot[GroupShard]) -> None:
        for group_id in slot.machine.share_group_ids():
            self.share_lifecycle.resume(group_id)

    async def _missing_records(
        self, slot: Slot[GroupShard], snapshots: SnapshotSource
    ) -> Iterable[tuple[bytes, bytes]]:
        """Return the records for the offsets and share groups in the bucket that a shard lacks. Raises RemoteError."""
        partition = slot.partition
        snapshot = await snapshots.newest_offsets(
            partition.topic, UUID(bytes=partition.topic_id), partition.index
        )
        offsets = {} if snapshot is None else snapshot.groups
        records = slot.machine.missing_offset_records(offsets)
        if self._view.topic_by_name(SHARE_GROUP_STATE) is None:
            return records
        if self._restored_share_groups is None:
            from strandline_broker.coordinator.share_recovery import RestoredShareGroups

            self._restored_share_groups = RestoredShareGroups(self._view, snapshots)
        restored_groups = await self._restored_share_groups.read()
        # The snapshots are from different moments, so both may have an id that was reused for another type of group.
        share_groups = {
            group_id: partitions
            for group_id, partitions in restored_groups.items()
            if group_id not in offsets and self.partition_of(group_id) == partition.index
        }
        return itertools.chain(records, slot.machine.missing_share_records(share_groups))

    def _on_change(self, change: Change) -> None:
        if not change.substantial:
            return
        if change.kind in (ACCESS_RULES, CLUSTER):
            self._cluster.permissions_changed()
            self._copy_metadata(())
        elif change.kind in (CLUSTER_STATE, PARTITION_SET):
            version_before = self._cluster.version
            parts = (change.old, change.new)
            self._copy_metadata({part.topic_name for part in parts if isinstance(part, PartitionSet)})
            self._track_deletions(change)
            if self._share_lifecycle is not None and self._cluster.version != version_before:
                self._resume_share_groups_soon()

    def _resume_share_groups_soon(self) -> None:
        """Let the share groups initialize added partitions. One pass covers all changes of topics within a second."""

        def resume() -> None:
            self._share_resume_timer = None
            for slot in self._runtime.active_slots():
                self._resume_share_groups(slot)

        if self._share_resume_timer is None:
            self._share_resume_timer = self._loop.call_later(_SHARE_PASS_DELAY_S, resume)

    def _copy_metadata(self, topic_names: Iterable[str]) -> None:
        """Copy the group configs and the named topics from the view to the shards' metadata."""
        if self._view.state is not None:
            self._cluster.group_configs = self._view.group_configs().by_group
        self._cluster.purged_ids = self._view.purged_ids
        self._cluster.suspension = suspension_of(self._view.state)
        for name in topic_names:
            topic = self._view.topic_by_name(name)
            if topic is None:
                self._cluster.remove_topic(name)
            else:
                is_mirrored = bool(topic.config.get(MIRROR_SOURCE))
                self._cluster.put_topic(
                    name, topic.topic_id.bytes, topic.partition_count, is_mirrored=is_mirrored
                )

    def _track_deletions(self, change: Change) -> None:
        """Tell the shards of deletions, undeletes and purges. A missing PartitionSet does not prove a deletion."""
        if change.kind == CLUSTER_STATE:
            self._track_purges(change.old.purged_topic_ids if isinstance(change.old, ClusterState) else ())
            return
        if change.old is None or change.new is None:
            self._deleted = None
        if not isinstance(change.new, PartitionSet):
            return
        was_deleting = isinstance(change.old, PartitionSet) and change.old.deleting
        is_undeleted = not change.new.deleting and change.new.topic_id in self._hidden_names
        if is_undeleted or was_deleting != change.new.deleting:
            self._deleted = None
            for slot in self._runtime.active_slots():
                self._report_deletions(slot, {change.new.topic_name})

    def _track_purges(self, earlier_ids: Collection[UUID]) -> None:
        self._deleted = None
        new_ids = set(self._view.purged_ids).difference(earlier_ids)
        if not new_ids:
            return
        names = None
        if new_ids <= self._hidden_names.keys():
            names = {self._hidden_names[topic_id] for topic_id in new_ids}
        for slot in self._runtime.active_slots():
            self._report_deletions(slot, names)

    def _report_deletions(self, slot: Slot[GroupShard], names: Collection[str] | None = None) -> None:
        """Tell a shard which topics are deleted. `names` are the topics that have changed, or None if any may have."""
        deleted = self._deleted_topics()
        self._runtime.run(slot, lambda shard, now_ms: shard.topics_deleted(deleted, now_ms, names))

    def _deleted_topics(self) -> DeletedTopics:
        """Return the ids of purged topics and of those marked as deleted, and the marked names that no topic reuses."""
        if self._deleted is not None:
            return self._deleted
        from strandline_broker.group.offsets import DeletedTopics  # as in `_new_shard`

        view = self._view
        marked = {part.topic_id: part.topic_name for part in view.partition_sets() if part.deleting}
        # A topic stays hidden when its slices disappear, because the view may learn of the purge only afterwards.
        self._hidden_names = {
            topic_id: name
            for topic_id, name in (self._hidden_names | marked).items()
            if view.topic_by_id(topic_id) is None and topic_id not in view.purged_ids
        }
        hidden_ids = frozenset(topic_id.int for topic_id in self._hidden_names)
        self._deleted = DeletedTopics(
            ids=hidden_ids.union(topic_id.int for topic_id in view.purged_ids),
            names=frozenset(name for name in marked.values() if view.topic_by_name(name) is None),
            hidden_ids=hidden_ids,
        )
        return self._deleted


def warm_up() -> None:
    """Import the shard's modules from a worker thread, so that the first load does not block the event loop for 50 ms."""
    importlib.import_module("strandline_broker.group.shard")


def _new_shard(config: GroupConfig, rng: random.Random, cluster: ClusterMetadata) -> GroupShard:
    # Imported lazily to keep it off the startup path. See `warm_up`.
    from strandline_broker.group.shard import GroupShard

    return GroupShard(config, rng, cluster)


MAX_MEMBER_BYTES = 1 << 20
"""Limit on one member's metadata. The group record, which holds the metadata of all members, cannot be larger either."""
MAX_METADATA_BYTES = 256 << 20
"""Limit on the metadata of all members plus the group ids and the partition lists of share groups."""
# Limits on the members, the groups and the committed offsets of all shards of one broker together.
MAX_MEMBERS = 100_000
MAX_GROUPS = 100_000
MAX_OFFSETS = 2_000_000
MAX_OFFSET_TEXT = 256 << 20
"""Characters of metadata in all committed offsets."""
_DELETE_IDLE_GROUPS = (
    "Idle groups count towards the limit, and share groups never expire. `strandline groups` lists them as empty, and "
    "`strandline groups delete` deletes them."
)


class MemberUsage(NamedTuple):
    """A shard's or a broker's part of `MAX_MEMBERS` and `MAX_METADATA_BYTES`."""

    members: int = 0
    metadata_bytes: int = 0


class GroupMemoryLimits:
    """Limits the memory that all group shards of this broker use together.

    Members stay in memory while they are in a group, and committed offsets stay for days. Usage is recounted periodically,
    and admissions are added in between, so the limits are approximate. Existing members and offsets can always be renewed,
    so running groups keep working at the limit.
    """

    def __init__(self) -> None:
        self._members: dict[GroupShard, MemberUsage] = {}
        """The usage of each shard at its last count, plus later admissions."""
        self._shards_to_recount: deque[GroupShard] = deque()
        """The shards whose members the next calls of `count` recount, one per call."""
        self._groups = 0
        self._offsets = 0
        self._text = 0
        """Characters of metadata in all committed offsets."""

    @property
    def member_usage(self) -> MemberUsage:
        """The members of all shards and their metadata, as last counted."""
        return MemberUsage(sum(usage.members for usage in self._members.values()), self._metadata_bytes())

    def count(self, shards: Collection[GroupShard]) -> None:
        """Recount the groups and offsets of all shards, and the members of one. Call this a few times per second."""
        self._groups = sum(shard.group_count for shard in shards)
        self._offsets = sum(shard.offset_count for shard in shards)
        self._text = sum(shard.offset_text for shard in shards)
        if not self._shards_to_recount:
            self._shards_to_recount.extend(shards)
            self._members = {shard: size for shard, size in self._members.items() if shard in shards}
        if self._shards_to_recount:
            shard = self._shards_to_recount.popleft()
            self._members[shard] = MemberUsage(*shard.count_members())

    def reserve_member(self, shard: GroupShard, join: JoinRequest) -> None:
        """Reserve memory for a joining member. Raises KafkaError MESSAGE_TOO_LARGE, GROUP_MAX_SIZE_REACHED."""
        size = sum(len(name) + len(metadata) for name, metadata in join.protocols)
        self._reserve(shard, join.group_id, join.member_id, size)

    def reserve_consumer(self, shard: GroupShard, request: ConsumerHeartbeatRequest) -> None:
        """Reserve memory for a heartbeat that adds a member or may enlarge it. Raises KafkaError like `reserve_member`."""
        if request.member_epoch < 0:
            return  # the member leaves
        if request.member_epoch > 0:
            may_grow = request.topic_names or request.rack_id or request.pattern
            if not may_grow:
                return
            if shard.member_bytes(request.group_id, request.member_id) is None:
                return  # the shard rejects an unknown member
        texts = (request.member_id, request.client_id, request.instance_id, request.rack_id, request.pattern)
        size = sum(len(text or "") for text in texts) + sum(map(len, request.topic_names or ()))
        self._reserve(shard, request.group_id, request.member_id, size)

    def reserve_share_member(self, shard: GroupShard, request: ShareHeartbeatRequest) -> None:
        """Reserve memory for a heartbeat that adds a member or may enlarge it. Raises KafkaError like `reserve_member`."""
        if request.member_epoch < 0:
            return  # the member leaves
        may_grow = request.topic_names or request.rack_id
        if not may_grow:
            return
        if request.member_epoch > 0 and shard.member_bytes(request.group_id, request.member_id) is None:
            return  # the shard rejects an unknown member
        texts = (request.member_id, request.client_id, request.rack_id or "", *(request.topic_names or ()))
        self._reserve(shard, request.group_id, request.member_id, sum(map(len, texts)))

    def reserve_share_state(self, shard: GroupShard, group_id: str, partition_count: int) -> None:
        """Reserve memory for a share group's new partitions. Raises KafkaError(GROUP_MAX_SIZE_REACHED)."""
        self._reserve_bytes(shard, group_id, partition_count * SHARE_PARTITION_BYTES, new_members=0)

    def _reserve(self, shard: GroupShard, group_id: str, member_id: str, size: int) -> None:
        if size > MAX_MEMBER_BYTES:
            raise LimitReached(
                "member_metadata",
                ErrorCode.MESSAGE_TOO_LARGE,
                f"a member's metadata has {size} bytes, and the limit is {MAX_MEMBER_BYTES}",
            )
        current_size = shard.member_bytes(group_id, member_id)
        if current_size is not None and size <= current_size:
            return
        self._reserve_bytes(shard, group_id, size, new_members=int(current_size is None))

    def _reserve_bytes(self, shard: GroupShard, group_id: str, size: int, *, new_members: int) -> None:
        all_members = sum(usage.members for usage in self._members.values())
        is_new = not shard.has_group(group_id)
        if new_members and all_members >= MAX_MEMBERS:
            raise _limit_error(
                "group_members", f"this broker has reached its limit of {MAX_MEMBERS} group members"
            )
        if self._metadata_bytes() + size > MAX_METADATA_BYTES:
            raise _limit_error(
                "group_metadata",
                f"this broker has reached its limit of {MAX_METADATA_BYTES} bytes of member metadata",
            )
        if is_new and self._groups >= MAX_GROUPS:
            raise _limit_error("groups", f"this broker has reached its limit of {MAX_GROUPS} groups")
        self._groups += is_new
        self._add_usage(shard, members=new_members, metadata_bytes=size + len(group_id))

    def _add_usage(self, shard: GroupShard, *, members: int, metadata_bytes: int) -> None:
        usage = self._members.get(shard, MemberUsage())
        self._members[shard] = MemberUsage(usage.members + members, usage.metadata_bytes + metadata_bytes)

    def _metadata_bytes(self) -> int:
        return sum(usage.metadata_bytes for usage in self._members.values())

    def reserve_offsets(self, shard: GroupShard, commit: CommitRequest) -> None:
        """Reserve memory for a commit. Raises KafkaError(INVALID_COMMIT_OFFSET_SIZE), which clients do not retry."""
        count = sum(len(topic.partitions) for topic in commit.topics)
        text = sum(len(part.metadata or "") for topic in commit.topics for part in topic.partitions)
        is_new = not shard.has_group(commit.group_id)
        if self._offsets + count > MAX_OFFSETS or self._text + text > MAX_OFFSET_TEXT:
            count, text = shard.growth_by(commit)  # most commits only overwrite existing offsets
        exceeds_offsets = count > 0 and self._offsets + count > MAX_OFFSETS
        exceeds_text = text > 0 and self._text + text > MAX_OFFSET_TEXT
        if exceeds_offsets or exceeds_text or (is_new and not self._has_room_for_group(commit.group_id)):
            raise LimitReached(
                "committed_offsets",
                ErrorCode.INVALID_COMMIT_OFFSET_SIZE,
                f"{self._groups} groups with {self._offsets} offsets and {self._text} characters of metadata are the limit "
                f"for one broker. {_DELETE_IDLE_GROUPS}",
            )
        if is_new:
            self._add_usage(shard, members=0, metadata_bytes=len(commit.group_id))
        self._groups += is_new
        self._offsets += count
        self._text += text

    def _has_room_for_group(self, group_id: str) -> bool:
        return self._groups < MAX_GROUPS and self._metadata_bytes() + len(group_id) <= MAX_METADATA_BYTES


def _limit_error(limit: str, message: str) -> KafkaError:
    return LimitReached(limit, ErrorCode.GROUP_MAX_SIZE_REACHED, f"{message}. {_DELETE_IDLE_GROUPS}")
