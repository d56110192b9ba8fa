"""Extends the manifest of one partition at a time, and owns the scratch file of an attempt."""

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import NamedTuple
from uuid import UUID

from strandline_backup.restore.filler import ObjectEnd, read_object_end
from strandline_backup.restore.plan import INTERNAL_TOPICS, Choice, FoundPartition, FoundTopic
from strandline_backup.restore.source import Source
from strandline_backup.restore.tails.download import FORMER_POINT, Download
from strandline_backup.restore.tails.piece_store import SCRATCH_BYTES, PieceStore
from strandline_backup.restore.tails.scratch import Extent, ScratchFile
from strandline_backup.restore.tails.segments import SegmentBuilder
from strandline_backup.restore.tails.view import ExtendedStore, ScratchObject
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.keys import PartitionKeys, PointName, TopicKeys
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef, empty_manifest
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot
from strandline_tiered.formats.point_cut import OpenTransaction
from strandline_tiered.formats.restore_point import PartitionId, Point
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore
from strandline_tiered.tails.chain import load_tail
from strandline_tiered.tails.joining import Continuation, join
from strandline_tiered.tails.tail import StoredTail, on_point


class Goal(NamedTuple):
    """The end of a partition in one tail or restore point."""

    end: LogEnd
    tail: PointName
    taken_at_ms: int
    """When the partition had this end. If it lags, that was before the tail."""

    @classmethod
    def of(cls, cut: StoredTail | Point, partition: PartitionId) -> Goal:
        """Return the goal of a partition whose end the cut has."""
        assert cut.ends is not None
        header = cut.head if isinstance(cut, StoredTail) else cut
        lag = cut.lagging.get(partition)
        return cls(cut.ends[partition], header.name, header.taken_at_ms if lag is None else lag.since_ms)


class Extended(NamedTuple):
    """An extended partition, and whether it has reached its goal."""

    partition: FoundPartition
    is_whole: bool


class Inherited(NamedTuple):
    """The transactions that are open at the end of a manifest. They had all ended when its last object was uploaded."""

    transactions: tuple[OpenTransaction, ...] = ()
    """Oldest first."""
    committed: frozenset[OpenTransaction] = frozenset()


class Extender:
    """Extends the partitions of the chosen topics among `stored`. The caller must `close` it after the copy.

    `point` is the source's restore point, if it has a usable one.
    """

    def __init__(
        self, source: Source, point: Point | None, stored: Iterable[FoundTopic], choice: Choice
    ) -> None:
        self.source = source
        self.point = point
        self.topics: Mapping[UUID, FoundTopic] = {
            topic.keys.topic_id: topic for topic in stored if _needs_records(topic, choice)
        }
        """The topics whose pieces are kept."""
        self._scratch = ScratchFile()
        self._pieces = PieceStore(source.bucket, self._scratch, SCRATCH_BYTES)
        self._building = asyncio.Lock()
        self.download = Download(source.bucket, source.cluster_id, self._pieces, self.is_wanted)
        self.bucket = ExtendedStore(source.bucket, self._pieces)
        """The source's bucket with the built segments."""

    def close(self) -> None:
        """Free the scratch file. The built segments are unreadable afterwards."""
        self._scratch.close()

    def is_wanted(self, partition: PartitionId, tail: PointName) -> bool:
        """Whether a tail, or the point itself, may have records of a partition that the restore needs."""
        topic_id, _ = partition
        if topic_id not in self.topics:
            return False
        point = self.point
        if point is None or tail >= point.name:
            return True
        return partition in point.uncovered and partition not in (point.ends or {})

    async def load_tail(self, name: PointName) -> StoredTail:
        """Read a tail as it applies to the point. Raises one of `UNREADABLE`, or Unavailable."""
        tail = await load_tail(self.source.bucket, self.source.cluster_id, name)
        return tail if self.point is None else on_point(tail, self.point)

    async def join(self, stored: FoundPartition, goal: Goal) -> Continuation[Extent]:
        """Select the downloaded pieces that continue a partition toward a goal. Raises like `PieceStore`.

        If the point has no end for the partition, the pieces of a former point may have the records below the tails. They
        may also be of another branch, so they are used only if they lead to the goal.
        """
        continuation = await self._join_from(None if self.point is None else self.point.name, stored, goal)
        if continuation.is_whole or not self.is_wanted(id_of(stored.keys), FORMER_POINT):
            return continuation
        await self.download.fetch_former_points()
        with_former = await self._join_from(FORMER_POINT, stored, goal)
        return with_former if with_former.is_whole else continuation

    async def _join_from(
        self, point: PointName | None, stored: FoundPartition, goal: Goal
    ) -> Continuation[Extent]:
        downloaded = await asyncio.to_thread(self.download.pieces_of, id_of(stored.keys))
        pieces = [
            piece for piece in downloaded if piece.tail == point or FORMER_POINT < piece.tail <= goal.tail
        ]
        return await join(self.manifest_of(stored), pieces, goal.end, self._pieces.read_one, point)

    async def extend(self, stored: FoundPartition, goal: Goal, *, keeps_commits: bool) -> Extended:
        """Return a partition with the goal's log start, and with new segments up to the goal. Raises ObjectStoreError.

        The new segments list the transactions that are open at their end as aborted. `keeps_commits` exempts those that
        the stored segments show to have committed later.
        """
        continuation = await self.join(stored, goal)
        original = self.manifest_of(stored)
        manifest = replace(original, log_start=continuation.log_start)
        if continuation.pieces:
            inherited = Inherited()
            if manifest.end_offset > manifest.log_start:
                inherited = await read_inherited(self.source.bucket, stored)
            else:
                manifest = replace(manifest, parts=(), epochs=())
            if not keeps_commits:
                inherited = inherited._replace(committed=frozenset())
            manifest = await self._with_segments(stored.keys, manifest, continuation, inherited, goal.end)
            stored = replace(stored, lacks_manifest=False)
        if manifest != original:
            manifest = replace(
                manifest,
                high_watermark=max(manifest.high_watermark, goal.end.offset),
                written_at_ms=max(manifest.written_at_ms, goal.taken_at_ms),
            )
            stored = replace(stored, manifest=manifest)
        return Extended(with_highest_epoch(stored, goal.end), continuation.is_whole)

    def manifest_of(self, stored: FoundPartition) -> Manifest:
        """Return a partition's manifest, or an empty one."""
        if stored.manifest is not None:
            return stored.manifest
        topic_manifest = self.topics[stored.keys.topic_id].manifest
        assert topic_manifest is not None, "only topics with a manifest are extended"
        is_compacted = "compact" in topic_manifest.config.get("cleanup.policy", "")
        return replace(empty_manifest(*id_of(stored.keys), 0), compacted=is_compacted)

    async def _with_segments(
        self,
        keys: PartitionKeys,
        manifest: Manifest,
        continuation: Continuation[Extent],
        inherited: Inherited,
        end: LogEnd,
    ) -> Manifest:
        objects: dict[Entry, ScratchObject] = {}
        builder = SegmentBuilder(self._pieces, keys, continuation, manifest.epochs, inherited.transactions)
        async with self._building:  # Only one segment is in memory at a time.
            await builder.walk()
            walked = builder.open_transactions
            still_open = end.open_transactions if continuation.is_whole else tuple(walked.values())
            to_commit = tuple(
                transaction
                for transaction in still_open
                if walked.get(transaction.producer_id) in inherited.committed
            )
            to_abort = tuple(transaction for transaction in still_open if transaction not in to_commit)
            async for entry, extents in builder.build(to_abort, to_commit):
                objects[entry] = await asyncio.to_thread(ScratchObject.write, self._scratch, extents)
        for entry, built in objects.items():
            self.bucket.add(entry.key(keys), built)
        end_offset = continuation.pieces[-1].end_offset
        return replace(
            manifest, parts=(*manifest.parts, *objects), end_offset=end_offset, epochs=builder.epochs
        )


def id_of(keys: PartitionKeys) -> PartitionId:
    """Return the form in which points and tails name a partition."""
    return keys.topic_id, keys.partition


def _needs_records(topic: FoundTopic, choice: Choice) -> bool:
    # Without a topic manifest, the topic's configuration is unknown, so it cannot be restored.
    is_restorable = topic.manifest is not None and not topic.is_purged
    return is_restorable and topic.keys.topic not in INTERNAL_TOPICS and choice.includes(topic)


def with_highest_epoch(partition: FoundPartition, end: LogEnd) -> FoundPartition:
    """Return the partition with a `highest_epoch` that also covers the tails.

    A leader's records can be in a tail although no object of the partition has that leader's epoch in its name.
    """
    epochs = partition.manifest.epochs if partition.manifest is not None else ()
    last_epoch = epochs[-1].epoch if epochs else NO_EPOCH
    return replace(partition, highest_epoch=max(partition.highest_epoch, last_epoch, end.epoch))


async def read_last_object_end(store: ObjectStore, partition: FoundPartition) -> ObjectEnd | None:
    """Return the state after a partition's last segment, or None if that is unusable. Raises Rejected, Unavailable."""
    assert partition.manifest is not None
    last_part = partition.manifest.parts[-1]
    if isinstance(last_part, PageRef) and not partition.pages.get(last_part.name):
        return None
    try:
        return await read_object_end(store, partition, partition.entries_of(last_part)[-1])
    except FormatError, NoSuchObject:
        return None


async def read_inherited(store: ObjectStore, partition: FoundPartition) -> Inherited:
    """Return the open transactions at the end of a manifest with records. Raises Rejected, Unavailable.

    If the last object is unusable, the result is empty, and the copy deals with that object. The new segments still
    list each aborted transaction from its first batch in them.
    """
    assert partition.manifest is not None
    end_offset, object_end = partition.manifest.end_offset, await read_last_object_end(store, partition)
    if object_end is None:
        return Inherited()
    aborted = {
        abort.producer_id: OpenTransaction(abort.producer_id, 0, abort.first_offset)
        for abort in object_end.aborted
        if abort.first_offset < end_offset <= abort.last_offset
    }
    # If a repair has ended the entry before its object, the object's producers describe another offset.
    producers = object_end.open_transactions if object_end.end_offset == end_offset else ()
    listed = {
        producer.producer_id: OpenTransaction(producer.producer_id, producer.epoch, producer.txn_first_offset)
        for producer in producers
    }
    transactions = sorted((aborted | listed).values(), key=lambda transaction: transaction.first_offset)
    committed = (transaction for transaction in transactions if transaction.producer_id not in aborted)
    return Inherited(tuple(transactions), frozenset(committed))


def with_snapshot(partition: FoundPartition, snapshot: OffsetsSnapshot, tail: StoredTail) -> FoundPartition:
    """Return a partition of an internal topic with a tail's snapshot of offsets."""
    # A snapshot that has not changed keeps the time at which it was first encoded.
    return replace(partition, offsets=replace(snapshot, written_at_ms=tail.head.taken_at_ms))


def with_partitions(
    cluster_id: UUID,
    topics: Iterable[FoundTopic],
    partitions: Iterable[FoundPartition],
    tail: StoredTail | None,
) -> list[FoundTopic]:
    """Return the topics with replaced or added partitions.

    A topic that only the tail names is added without a manifest, so that the report says that it did not come back.
    """
    by_id = {topic.keys.topic_id: topic for topic in topics}
    for topic_id, (name, _) in tail.topics.items() if tail is not None else ():
        by_id.setdefault(topic_id, FoundTopic(TopicKeys(cluster_id, name, topic_id), highest_epoch=0))
    by_index = {
        topic_id: {partition.keys.partition: partition for partition in topic.partitions}
        for topic_id, topic in by_id.items()
    }
    for partition in partitions:
        by_index[partition.keys.topic_id][partition.keys.partition] = partition
    updated = [
        replace(by_id[topic_id], partitions=tuple(members[index] for index in sorted(members)))
        for topic_id, members in by_index.items()
    ]
    return sorted(updated, key=lambda topic: topic.keys)
