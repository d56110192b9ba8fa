"""Finds the tails that a restore may need, and answers the questions that need no records.

An attempt lists the tails once. It therefore restores one fixed state, even if the source keeps adding tails.
"""

import contextlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final, NamedTuple
from uuid import UUID

from strandline_backup.restore.plan import FoundTopic
from strandline_backup.restore.source import Source
from strandline_backup.restore.tails.download import UNREADABLE, describe_unreadable
from strandline_tiered.formats.keys import PointName, tails_prefix
from strandline_tiered.formats.log_ends import LogEnd, LogEnds
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot
from strandline_tiered.formats.restore_point import PartitionId, Point, load_parts
from strandline_tiered.formats.uncovered import Uncovered
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore, Rejected
from strandline_tiered.tails.chain import (
    MAX_CHAIN_TAILS,
    Chain,
    FoundTails,
    chain_of,
    find_tails,
    list_tails,
    load_chain,
    load_chain_offsets,
    load_tail,
    load_tail_offsets,
    stored_names,
)
from strandline_tiered.tails.tail import FULL_VERSION, TailHead

NEVER_IN_TAILS: Final = frozenset((Uncovered.OPTED_OUT, Uncovered.FOLLOWING))
"""If a point leaves out a partition for one of these reasons, the tails around that point leave it out too."""
_LOWEST_NAME: Final = PointName(0, 0)


@dataclass(frozen=True, slots=True)
class TailListing:
    """The tails of a cluster at one moment."""

    cluster_id: UUID
    whole: Mapping[PointName, TailHead] = field(default_factory=dict)
    """In ascending order."""
    unusable: Mapping[PointName, str] = field(default_factory=dict)
    denial: str = ""
    """Why the tails cannot be listed or read at all, or an empty string."""

    @property
    def highest_name(self) -> PointName | None:
        """The name of the highest tail, even if it is unusable."""
        return max([*self.whole, *self.unusable], default=None)

    @property
    def problem(self) -> str:
        """Why the highest tail cannot be used, or an empty string."""
        return self.denial or self.unusable.get(self.highest_name or _LOWEST_NAME, "")

    def chain_of(self, point: Point) -> Chain:
        """Return a point's chain. A replica of a bucket can continue an old point for longer than a restore can follow."""
        heads, problem = chain_of(FoundTails(self.whole, self.unusable), self.cluster_id, point.name)
        if len(heads) > MAX_CHAIN_TAILS:
            key = heads[MAX_CHAIN_TAILS].name.tail_key(self.cluster_id)
            return Chain(heads[:MAX_CHAIN_TAILS], f"{key} exceeds the limits of a chain")
        return Chain(heads, self.denial or problem)


def has_unexpected_holes(point: Point) -> bool:
    """Whether a point leaves out a partition whose newest records may be in lower tails."""
    ends = point.ends or {}
    return any(
        reason not in NEVER_IN_TAILS and partition not in ends
        for partition, reason in point.uncovered.items()
    )


async def find_source_tails(source: Source, point: Point | None) -> TailListing:
    """Return the tails above a point, and the lower ones too if it cannot replace them. Raises Unavailable."""
    store, cluster_id = source.bucket, source.cluster_id
    try:
        above = point.name if point is not None else None
        if point is None or has_unexpected_holes(point):
            # A replica of a bucket may keep every tail that was ever stored, so only the highest ones are read.
            names = stored_names(await list_tails(store, cluster_id))
            if not names:
                return TailListing(cluster_id)
            skipped = max(names[:-MAX_CHAIN_TAILS], default=_LOWEST_NAME)
            above = skipped if above is None else min(above, skipped)
        return TailListing(cluster_id, *await find_tails(store, cluster_id, above or _LOWEST_NAME))
    except Rejected as error:
        return TailListing(cluster_id, denial=describe_unreadable(error, tails_prefix(cluster_id)))


async def load_newest_offsets(
    source: Source, head: TailHead, point: Point | None, topics: Iterable[FoundTopic]
) -> dict[PartitionId, OffsetsSnapshot]:
    """Return the snapshots at a tail, for a restore of the newest uploads. Raises one of `UNREADABLE`, or Unavailable.

    A tail may have only the changes since its point. They are applied to the later of the point's snapshots and those in
    `topics`. Without a readable point, a group that the tail lacks keeps older offsets, and repeats work.
    """
    base = snapshots_of(topics)
    if point is not None and head.version != FULL_VERSION:
        with contextlib.suppress(*UNREADABLE, NoSuchObject):
            at_point = (await load_parts(source.bucket, source.cluster_id, point)).offsets
            base |= newer_snapshots(base, at_point)
            if head.offsets_since > point.name:
                base |= newer_snapshots(base, await _load_offsets_before(source, head, point, at_point))
            if head.name < point.name:
                return base
    return await load_tail_offsets(source.bucket, source.cluster_id, head, base)


async def _load_offsets_before(
    source: Source, head: TailHead, point: Point, at_point: Mapping[PartitionId, OffsetsSnapshot]
) -> dict[PartitionId, OffsetsSnapshot]:
    """Return the last snapshots before a tail's own point, which a replica of the bucket lacks. Raises like `load_tail`."""
    chain = await load_chain(source.bucket, source.cluster_id, point.name)
    earlier = [other for other in chain.heads if other.offsets_since < head.offsets_since]
    return await load_chain_offsets(source.bucket, source.cluster_id, point.name, earlier, at_point)


def snapshots_of(topics: Iterable[FoundTopic]) -> dict[PartitionId, OffsetsSnapshot]:
    """Return the snapshots of the internal topics' partitions."""
    return {
        (topic.keys.topic_id, partition.keys.partition): partition.offsets
        for topic in topics
        for partition in topic.partitions
        if partition.offsets is not None
    }


def passes_uploads(ends: LogEnds, topics: Iterable[FoundTopic]) -> bool:
    """Whether a tail or a point with these ends has records or log starts that the newest manifests lack."""
    manifests = {
        (topic.keys.topic_id, partition.keys.partition): partition.manifest
        for topic in topics
        for partition in topic.partitions
    }
    for partition, end in ends.items():
        manifest = manifests.get(partition)
        log_start, uploaded_end = (manifest.log_start, manifest.upload_from) if manifest else (0, 0)
        if end.offset > uploaded_end or end.log_start > log_start:
            return True
    return False


def newer_snapshots(
    earlier: Mapping[PartitionId, OffsetsSnapshot], snapshots: Mapping[PartitionId, OffsetsSnapshot]
) -> dict[PartitionId, OffsetsSnapshot]:
    """Return those of `snapshots` that were taken later than the same partition's snapshot in `earlier`."""
    return {
        partition: snapshot
        for partition, snapshot in snapshots.items()
        if partition not in earlier or _position_of(snapshot) > _position_of(earlier[partition])
    }


def _position_of(snapshot: OffsetsSnapshot) -> tuple[int, int]:
    # The sequences of the two kinds of snapshot come from different counters, and the times from different clocks.
    return snapshot.name.leader_epoch, snapshot.end_offset


class TailMark(NamedTuple):
    """How far a source has got, by which a restore notices that it still stores records in tails."""

    name: PointName | None = None
    """The highest known tail or point."""
    ends: LogEnds = MappingProxyType({})

    def has_records_after(self, earlier: TailMark) -> bool:
        """Whether any partition has grown since an earlier mark."""
        return any(
            end.offset > earlier.ends.get(partition, LogEnd()).offset for partition, end in self.ends.items()
        )

    async def moved_to(self, store: ObjectStore, cluster_id: UUID, name: PointName) -> TailMark:
        """Return the mark of a tail, which keeps these ends if the tail is unreadable. Raises Unavailable."""
        try:
            return TailMark(name, (await load_tail(store, cluster_id, name)).ends)
        except UNREADABLE:
            return TailMark(name, self.ends)

    async def advanced(self, store: ObjectStore, cluster_id: UUID) -> TailMark:
        """Return the mark of the highest tail. Lists only the tails above this mark. Raises Unavailable."""
        try:
            names = stored_names(await list_tails(store, cluster_id, self.name))
        except Rejected:
            return self
        return await self.moved_to(store, cluster_id, names[-1]) if names else self
