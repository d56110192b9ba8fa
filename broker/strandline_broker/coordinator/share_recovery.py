"""Recovers share groups from the bucket's snapshots of `__share_group_state` (docs/design/tiering.md#objects).

The internal topics are not copied to the object storage bucket record by record. The bucket holds *snapshots* of their
state instead, and a restored cluster rebuilds its share groups from them. A share partition's *batches* are ranges of
offsets with their delivery state and delivery count.

A snapshot has the format of group offsets. It holds each share partition's start offset, leader epochs and batches, under
the topic id instead of the topic name. After a restore, the share coordinator recreates the state from its own partition's
snapshot. The group coordinator recreates the groups, and needs the snapshots of all partitions for that.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from strandline_broker.share import exhausted
from strandline_broker.share.lineage import with_epochs
from strandline_broker.share.state import UNSET, DeliveryState, SharePartitionKey, ShareState, StateBatch
from strandline_cluster.partitions.internal_topics import SHARE_GROUP_STATE
from strandline_tiered.formats.share_ranges import decode_ranges, split_exhausted

if TYPE_CHECKING:
    from collections.abc import Iterator
    from uuid import UUID

    from strandline_broker.coordinator.loading import SnapshotSource
    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.formats.offsets_snapshot import CommittedOffset, OffsetsSnapshot

type Groups = "dict[str, list[tuple[str, UUID, int]]]"
"""The (topic name, topic id, partition) of each share group."""
# How many snapshots are read from the bucket concurrently.
_READS_AT_ONCE: Final = 8
_CACHE_DURATION_S: Final = 30.0
"""How long the groups that were read stay in memory for other shards."""


def saved_states(snapshot: OffsetsSnapshot | None) -> Iterator[tuple[SharePartitionKey, ShareState]]:
    """Yield the start offset, epochs and batches of each share partition in a snapshot. Raises FormatError."""
    for key, saved in _entries(snapshot):
        ranges, epochs = decode_ranges(saved.metadata)
        ranges, spans = split_exhausted(ranges)
        batches = [
            StateBatch(first, last, DeliveryState(state), count) for first, last, state, count in ranges
        ]
        exhausted_records = exhausted.encode(map(exhausted.Span._make, spans))
        state = ShareState(
            UNSET, saved.offset, saved.leader_epoch, UNSET, batches, exhausted=exhausted_records
        )
        if epochs:
            state = with_epochs(state, epochs)
        yield key, state


def _entries(snapshot: OffsetsSnapshot | None) -> Iterator[tuple[SharePartitionKey, CommittedOffset]]:
    if snapshot is None:
        return
    for group_id, offsets in snapshot.groups.items():
        for topic_partition, saved in offsets.items():
            if saved.topic_id is not None:
                yield SharePartitionKey(group_id, saved.topic_id, topic_partition.partition), saved


class RestoredShareGroups:
    """Reads the share groups in the bucket. The group shards that recover at about the same time share one result."""

    def __init__(self, view: ClusterView, snapshots: SnapshotSource) -> None:
        self._view = view
        self._snapshots = snapshots
        self._lock = asyncio.Lock()
        # The cached result, or None if there is none. The lock makes concurrent callers wait for one read.
        self._groups: Groups | None = None

    async def read(self) -> Groups:
        """Return the groups that have start offsets in existing topics. Raises RemoteError."""
        async with self._lock:
            if self._groups is None:
                self._groups = await self._read_all()
                asyncio.get_running_loop().call_later(_CACHE_DURATION_S, self._forget)
            return self._groups

    def _forget(self) -> None:
        self._groups = None

    async def _read_all(self) -> Groups:
        groups: Groups = {}
        state_topic = self._view.topic_by_name(SHARE_GROUP_STATE)
        if state_topic is None:
            return groups
        indexes = range(state_topic.partition_count)
        for first in indexes[::_READS_AT_ONCE]:
            reads = (
                self._snapshots.newest_offsets(SHARE_GROUP_STATE, state_topic.topic_id, index)
                for index in indexes[first : first + _READS_AT_ONCE]
            )
            for snapshot in await asyncio.gather(*reads):
                self._add_partitions(groups, snapshot)
        return groups

    def _add_partitions(self, groups: Groups, snapshot: OffsetsSnapshot | None) -> None:
        """Add a snapshot's share partitions to `groups`, without those whose topic no longer exists."""
        for key, _ in _entries(snapshot):
            topic = self._view.topic_by_id(key.topic_id)
            if topic is not None:
                groups.setdefault(key.group_id, []).append((topic.topic_name, key.topic_id, key.partition))
