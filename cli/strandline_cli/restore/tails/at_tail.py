"""Extends the manifests of a restore point along its chain, so that all partitions end at the cuts of one tail.

The point's own cuts are never applied, because they abort transactions that a tail may commit. A manifest that the point
names is extended to the tail's cut, or is cut there if it already reaches further.

A tail that cannot be used does not stall the restore. All partitions then end at the newest tail below it that can, or at
the point.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple
from uuid import UUID

from strandline_cli.restore.tails.download import UNREADABLE, describe_unreadable
from strandline_cli.restore.tails.extender import Extender, Goal, id_of, with_partitions, with_snapshot
from strandline_cli.restore.tails.listing import load_offsets
from strandline_tiered.formats.keys import PointName, TopicKeys
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot
from strandline_tiered.formats.restore_point import PartitionId, Point, load_parts
from strandline_tiered.restore.plan import SNAPSHOT_TOPICS, FoundPartition, FoundTopic
from strandline_tiered.restore.point_restore import (
    READS_AT_ONCE,
    AtPoint,
    count_offsets_from,
    cut_manifest,
    emptied,
    read_uncut,
)
from strandline_tiered.stores.workers import run_workers
from strandline_tiered.tails.chain import Chain, load_tail
from strandline_tiered.tails.tail import StoredTail

NOT_IN_TAIL: Final = "no longer in the cluster"
"""The reason for an uncovered partition that the point has and the tail does not name."""


class AtTail(NamedTuple):
    """The result of `ChainRestore.run`. Without a usable tail, it describes the point."""

    state: AtPoint
    point: Point
    """The point with the tail's time and topics, and with the partitions that either of them leaves uncovered."""
    chain: Chain
    """The tails that were applied, and why no higher one was."""


class _Unjoined(NamedTuple):
    """Why a partition cannot reach a tail's cut."""

    partition: PartitionId
    tail: PointName
    """The lowest tail that is known to be unusable."""


class ChainRestore:
    """One restore of a point and its chain. `newest` is the result of `read_cluster`."""

    def __init__(self, extender: Extender, point: Point, newest: Sequence[FoundTopic]) -> None:
        self._extender = extender
        self._source = extender.source
        self._point = point
        self._newest = newest
        self._latest = {
            id_of(partition.keys): partition for topic in newest for partition in topic.partitions
        }
        self._uncut: dict[PartitionId, FoundPartition] = {}
        """The partitions with the manifests that the point names."""
        self._last_unjoined: PartitionId | None = None

    async def run(self, chain: Chain, at_point: AtPoint) -> AtTail:
        """Return the topics at the newest usable tail, given those at the point. Raises like `at_point`."""
        if chain.heads:
            await self._extender.download.fetch(chain.heads)
            await self._read_manifests()
        for name, problem in sorted(self._extender.download.damaged.items(), reverse=True):
            chain = _below(chain, name, problem)
        while chain.heads:
            head = chain.heads[-1]
            try:
                tail = await load_tail(self._source.bucket, self._source.cluster_id, head.name)
                snapshots = await load_offsets(self._source, head)
            except UNREADABLE as error:
                chain = _below(chain, head.name, describe_unreadable(error, self._key_of(head.name)))
                continue
            unjoined = await asyncio.to_thread(self._find_unjoined, tail)
            if unjoined is None:
                state = await self._state_at(tail, snapshots, at_point)
                return AtTail(state, self._moved_point(tail), chain)
            self._last_unjoined = unjoined.partition
            chain = _below(chain, unjoined.tail, self._describe(unjoined))
        return AtTail(at_point, self._point, chain)

    def _key_of(self, tail: PointName) -> str:
        return tail.tail_key(self._source.cluster_id)

    def _describe(self, unjoined: _Unjoined) -> str:
        keys = self._base_of(unjoined.partition).keys
        return f"{self._key_of(unjoined.tail)} does not continue the records of {keys.topic}-{keys.partition}"

    async def _read_manifests(self) -> None:
        cuts, _ = await load_parts(
            self._source.bucket, self._source.cluster_id, self._point, with_offsets=False
        )
        remaining = (partition for partition in cuts if partition[0] in self._extender.topics)

        async def work() -> None:
            for partition in remaining:
                self._uncut[partition] = await read_uncut(
                    self._source.bucket, self._latest_of(partition), cuts[partition], self._point.taken_at_ms
                )

        await run_workers(READS_AT_ONCE, work)

    def _latest_of(self, partition: PartitionId) -> FoundPartition:
        topic_id, index = partition
        keys = self._extender.topics[topic_id].keys.partition(index)
        return self._latest.get(partition) or FoundPartition(keys, highest_epoch=0)

    def _base_of(self, partition: PartitionId) -> FoundPartition:
        """Return what the tails extend. A partition that was created after the point starts empty."""
        if partition in self._uncut:
            return self._uncut[partition]
        latest = self._latest_of(partition)
        return FoundPartition(latest.keys, latest.highest_epoch)

    def _covered(self, tail: StoredTail) -> list[PartitionId]:
        """Return the chosen partitions that end at the tail's cuts."""
        chosen = (partition for partition in tail.ends if partition[0] in self._extender.topics)
        return [partition for partition in chosen if partition not in self._point.uncovered]

    def _find_unjoined(self, tail: StoredTail) -> _Unjoined | None:
        """Return a partition that cannot reach the tail's cut, if there is one. Blocks."""
        # The partition that ruled out a higher tail is likely to rule out this one too.
        for partition in sorted(self._covered(tail), key=lambda other: other != self._last_unjoined):
            base = self._base_of(partition)
            if base.problem:
                continue  # The point itself is damaged, which stalls the restore of this topic.
            continuation = self._extender.join(base, Goal.of(tail, partition))
            if not continuation.is_whole:
                return _Unjoined(partition, continuation.first_unjoined or tail.head.name)
        return None

    def _moved_point(self, tail: StoredTail) -> Point:
        vanished = {partition: NOT_IN_TAIL for partition in self._uncut if partition not in tail.ends}
        uncovered = {**vanished, **tail.uncovered, **self._point.uncovered}
        return replace(
            self._point, taken_at_ms=tail.head.taken_at_ms, topics=tail.topics, uncovered=uncovered
        )

    async def _state_at(
        self, tail: StoredTail, snapshots: Mapping[PartitionId, OffsetsSnapshot], at_point: AtPoint
    ) -> AtPoint:
        """Return the topics at a tail that all partitions can reach. Uncovered partitions get their newest uploads."""
        uncovered = self._moved_point(tail).uncovered
        partitions = [self._latest[partition] for partition in uncovered if partition in self._latest]
        partitions += self._internal_partitions(tail, snapshots, at_point.topics)
        left_behind: Counter[UUID] = Counter()
        remaining = iter(self._covered(tail))

        async def work() -> None:
            for partition in remaining:
                goal = Goal.of(tail, partition)
                partitions.append(await self._partition_at(self._base_of(partition), goal))
                latest = self._latest_of(partition)
                if latest.manifest is not None:
                    left_behind[latest.keys.topic_id] += count_offsets_from(latest.manifest, goal.end.offset)

        await run_workers(READS_AT_ONCE, work)
        return AtPoint(
            with_partitions(self._source.cluster_id, at_point.topics, partitions, tail), left_behind
        )

    async def _partition_at(self, base: FoundPartition, goal: Goal) -> FoundPartition:
        if base.problem:
            return base
        extended, _ = await self._extender.extend(base, goal, keeps_commits=False)
        if extended.manifest is None or extended.manifest.log_start >= goal.end.offset:
            return emptied(extended, goal.end.offset, goal.taken_at_ms)
        return await cut_manifest(self._extender.bucket, extended, goal.end.cut)

    def _internal_partitions(
        self, tail: StoredTail, snapshots: Mapping[PartitionId, OffsetsSnapshot], topics: Sequence[FoundTopic]
    ) -> list[FoundPartition]:
        """Return the covered partitions of the internal topics, with the tail's snapshots instead of the point's."""
        partitions = {
            id_of(partition.keys): replace(partition, offsets=None)
            for topic in topics
            if topic.keys.topic in SNAPSHOT_TOPICS
            for partition in topic.partitions
        }
        for (topic_id, index), snapshot in snapshots.items():
            if topic_id in tail.topics:
                keys = TopicKeys(self._source.cluster_id, tail.topics[topic_id].name, topic_id).partition(
                    index
                )
                partition = partitions.get((topic_id, index)) or FoundPartition(keys, highest_epoch=0)
                partitions[topic_id, index] = with_snapshot(partition, snapshot, tail)
        uncovered = self._moved_point(tail).uncovered
        return [partition for key, partition in partitions.items() if key not in uncovered]


def _below(chain: Chain, name: PointName, problem: str) -> Chain:
    return Chain(tuple(head for head in chain.heads if head.name < name), problem)
