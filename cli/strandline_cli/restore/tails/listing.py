"""Finds the tails that a restore may need, and answers the questions that need no records.

An attempt lists the tails once. It therefore restores one fixed state, even if the source keeps adding tails.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final, NamedTuple
from uuid import UUID

from strandline_broker.tiering.points.attempt import FOLLOWING
from strandline_cli.restore.source import Source
from strandline_cli.restore.tails.download import UNREADABLE, describe_unreadable
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PointName, tails_prefix
from strandline_tiered.formats.log_ends import LogEnd, LogEnds
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot
from strandline_tiered.formats.restore_point import OPTED_OUT, PartitionId, Point
from strandline_tiered.restore.plan import FoundTopic
from strandline_tiered.stores.object_store import ObjectStore, Rejected
from strandline_tiered.tails.chain import (
    MAX_CHAIN_BYTES,
    MAX_CHAIN_TAILS,
    Chain,
    FoundTails,
    chain_of,
    find_tails,
    list_tails,
    load_batches,
    load_tail,
    stored_names,
)
from strandline_tiered.tails.tail import StoredTail, TailHead

NEVER_IN_TAILS: Final = frozenset((OPTED_OUT, FOLLOWING))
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
        total_bytes = 0
        for count, head in enumerate(heads):
            total_bytes += head.size
            if total_bytes > MAX_CHAIN_BYTES or count == MAX_CHAIN_TAILS:
                return Chain(
                    heads[:count], f"{head.name.tail_key(self.cluster_id)} exceeds the limits of a chain"
                )
        return Chain(heads, self.denial or problem)


def has_unexpected_holes(point: Point) -> bool:
    """Whether a point leaves out a partition whose newest records may be in lower tails."""
    return not NEVER_IN_TAILS.issuperset(point.uncovered.values())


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


async def load_offsets(source: Source, head: TailHead) -> dict[PartitionId, OffsetsSnapshot]:
    """Return the snapshots of a tail. Raises one of `UNREADABLE`, or Unavailable."""
    last_objects = {ref.broker_id: ref for ref in head.objects}
    snapshots: dict[PartitionId, OffsetsSnapshot] = {}
    for ref in last_objects.values():
        batches = await load_batches(source.bucket, source.cluster_id, head, ref)
        try:
            snapshots |= batches.decode_offsets()
        except FormatError as error:
            raise FormatError(f"{head.key_of(source.cluster_id, ref)} is unreadable: {error}") from error
    return snapshots


def passes_uploads(tail: StoredTail, topics: Iterable[FoundTopic]) -> bool:
    """Whether a tail has records or log starts that the newest manifests lack."""
    manifests = {
        (topic.keys.topic_id, partition.keys.partition): partition.manifest
        for topic in topics
        for partition in topic.partitions
    }
    for partition, end in tail.ends.items():
        manifest = manifests.get(partition)
        log_start, uploaded_end = (manifest.log_start, manifest.upload_from) if manifest else (0, 0)
        if end.offset > uploaded_end or end.log_start > log_start:
            return True
    return False


def newer_snapshots(
    topics: Iterable[FoundTopic], snapshots: Mapping[PartitionId, OffsetsSnapshot]
) -> dict[PartitionId, OffsetsSnapshot]:
    """Return those of a tail's snapshots that were taken later than the partition's own snapshot in `topics`."""
    positions = {
        (topic.keys.topic_id, partition.keys.partition): _position_of(partition.offsets)
        for topic in topics
        for partition in topic.partitions
        if partition.offsets is not None
    }
    return {
        partition: snapshot
        for partition, snapshot in snapshots.items()
        if partition not in positions or _position_of(snapshot) > positions[partition]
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
