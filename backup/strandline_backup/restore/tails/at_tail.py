"""Extends the manifests of a restore point along its chain, so that all partitions end at the cuts of one tail.

The point's own cuts are never applied, because they abort transactions that a tail may commit. A manifest that the point
names is extended to the tail's cut, or is cut there if it already reaches further.

If a tail cannot be used, all partitions end at the newest tail below it that can, or at the point. `unusable` decides
whether the restore accepts that loss. If partitions lag in the cut, `whole_cut` decides whether the restore returns to it.
"""

import contextlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from types import MappingProxyType
from typing import Final, NamedTuple
from uuid import UUID

from strandline_backup.restore.basis import AtPoint
from strandline_backup.restore.plan import INTERNAL_TOPICS, SNAPSHOT_TOPICS, FoundPartition, FoundTopic, Gap
from strandline_backup.restore.point_restore import (
    READS_AT_ONCE,
    Rewound,
    count_offsets_from,
    cut_manifest,
    emptied,
    read_uncut,
)
from strandline_backup.restore.tails.download import UNREADABLE, describe_unreadable
from strandline_backup.restore.tails.extender import (
    Extender,
    Goal,
    id_of,
    read_last_object_end,
    with_partitions,
    with_snapshot,
)
from strandline_backup.restore.tails.listing import snapshots_of
from strandline_backup.restore.tails.whole_cut import (
    Verdict,
    check_step_back,
    find_overruns,
    passes_end,
    undeleted_since,
    verdict_of,
)
from strandline_tiered.formats.keys import PointName, TopicKeys
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot
from strandline_tiered.formats.restore_point import PartitionId, Point, load_parts
from strandline_tiered.stores.workers import run_workers
from strandline_tiered.tails.chain import Chain, load_chain_offsets
from strandline_tiered.tails.tail import StoredTail, TailHead

NOT_IN_TAIL: Final = "no longer in the cluster"
"""The reason for an uncovered partition that the point has and the tail does not name."""


class _Usable(NamedTuple):
    """A cut that all partitions can reach. It is the point's if `chain` is empty."""

    chain: Chain
    verdict: Verdict
    tail: StoredTail | None = None
    snapshots: Mapping[PartitionId, OffsetsSnapshot] = MappingProxyType({})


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
        self._leaves_out_topics = any(
            topic.keys.topic_id not in extender.topics
            for topic in newest
            if topic.keys.topic not in INTERNAL_TOPICS and not topic.is_purged
        )
        """If so, a tail that brokers stored as not whole can be whole for this restore, and must be read."""
        self._uncut: dict[PartitionId, FoundPartition] = {}
        """The partitions with the manifests that the point names."""
        self._last_unjoined: PartitionId | None = None
        self._broken: dict[PartitionId, str] = {}
        """Why the point's own pieces do not lead to its end in a partition."""
        self._last_cut: StoredTail | Point = point
        """The highest readable cut. It is loaded only if partitions lag in the point."""

    async def run(
        self, chain: Chain, at_point: Rewound, listed: Sequence[TailHead]
    ) -> tuple[list[FoundTopic], AtPoint]:
        """Return the topics at the chosen cut, given those at the point. Raises StalledError, and like `at_point`.

        `listed` has all tails in ascending order, also those after a selected time.
        """
        if self._point.lagging:
            self._last_cut = await self._load_last_cut(listed)
        offsets = snapshots_of(at_point.topics)
        usable = await self._newest_usable(await self._download(chain), offsets)
        passed_over = None
        if not usable.verdict.is_whole and not self._source.point_time:
            passed_over, newest_cut = usable.verdict, usable.tail or self._point
            # Only the cuts show a topic that was purged since, or that has no object in the bucket yet.
            self._leaves_out_topics |= any(
                topic_id not in self._extender.topics and topic.name not in INTERNAL_TOPICS
                for topic_id, topic in {**self._point.topics, **newest_cut.topics}.items()
            )
            usable = await self._last_whole(usable, offsets)
            undeleted = undeleted_since(usable.verdict, newest_cut, self._extender.topics)
            check_step_back(passed_over, usable.verdict, undeleted)
        if usable.tail is None:
            point, state = self._point, await self._with_pieces(at_point)
        else:
            point = self._moved_point(usable.tail)
            state = await self._state_at(usable.tail, usable.snapshots, at_point)
        return state.topics, AtPoint(
            point, self._point, usable.chain, state.left_behind, usable.verdict, passed_over
        )

    async def _load_last_cut(self, listed: Sequence[TailHead]) -> StoredTail | Point:
        for head in reversed(listed):
            if head.name > self._point.name:
                with contextlib.suppress(*UNREADABLE):  # Such a tail extends no partition.
                    return await self._extender.load_tail(head.name)
        return self._point

    async def _judge(self, tail: StoredTail | None) -> Verdict:
        """Return the verdict for a tail's cut, or for the point's."""
        point, cut = self._point, tail or self._point
        ends = cut.ends or {}
        overruns = find_overruns(point, cut, self._last_cut)
        # These partitions come back with all their uploads, which can be newer than every tail.
        unpinned = point.lagging.keys() | (cut.lagging.keys() - ends.keys())
        remaining = (partition for partition in unpinned if partition[0] in self._extender.topics)

        async def work() -> None:
            for partition in remaining:
                if await self._has_uploaded_transaction(partition, after=ends.get(partition)):
                    overruns.add(partition)

        await run_workers(READS_AT_ONCE, work)
        return verdict_of(point, tail, self._extender.topics, overruns)

    async def _has_uploaded_transaction(self, partition: PartitionId, *, after: LogEnd | None) -> bool:
        """Return whether a partition's uploads may have a transaction's records or marker after an end."""
        latest = self._latest.get(partition)
        if latest is None or latest.manifest is None or not passes_end(latest.manifest, after):
            return False
        object_end = await read_last_object_end(self._source.bucket, latest)
        # An unusable object stalls the restore by itself, unless the user accepts incomplete transactions with the gap.
        return object_end is not None and object_end.has_transactions

    async def _download(self, chain: Chain) -> Chain:
        """Download the pieces of the point and its chain, and return the chain below its first damaged tail."""
        download, point = self._extender.download, self._point
        if not chain.heads and not point.pieces:
            return chain
        await download.fetch_point(point)
        await download.fetch(chain.heads)
        await self._read_manifests()
        for partition in self._covered(point.pieces):
            continuation = await self._extender.join(self._base_of(partition), Goal.of(point, partition))
            if not continuation.is_whole:
                self._broken[partition] = download.lost_pieces.get(
                    partition, "they do not continue its manifest"
                )
        for name, problem in sorted(download.damaged.items(), reverse=True):
            chain = _below(chain, name, problem)
        return chain

    async def _newest_usable(self, chain: Chain, offsets: Mapping[PartitionId, OffsetsSnapshot]) -> _Usable:
        """Return the last cut of a chain that all partitions can reach. `offsets` are the point's."""
        source = self._source
        while chain.heads:
            head = chain.heads[-1]
            try:
                tail = await self._extender.load_tail(head.name)
                snapshots = await load_chain_offsets(
                    source.bucket, source.cluster_id, self._point.name, chain.heads, offsets
                )
            except UNREADABLE as error:
                chain = _below(chain, head.name, describe_unreadable(error, self._key_of(head.name)))
                continue
            unjoined = await self._find_unjoined(tail)
            if unjoined is None:
                return _Usable(chain, await self._judge(tail), tail, snapshots)
            self._last_unjoined = unjoined.partition
            chain = _below(chain, unjoined.tail, self._describe(unjoined))
        return _Usable(chain, await self._judge(None))

    async def _last_whole(self, usable: _Usable, offsets: Mapping[PartitionId, OffsetsSnapshot]) -> _Usable:
        """Return the last whole cut below one that is not whole, or else a cut that is not whole either."""
        while usable.chain.heads and not usable.verdict.is_whole:
            *lower, last = usable.chain.heads
            if await self._is_whole_without_overruns(last):
                break  # A partition overruns this cut, and so every earlier one.
            while lower and not await self._is_whole_without_overruns(lower[-1]):
                lower.pop()
            usable = await self._newest_usable(usable.chain._replace(heads=tuple(lower)), offsets)
        return usable

    async def _is_whole_without_overruns(self, head: TailHead) -> bool:
        """Return whether the verdicts that brokers stored with the point and with a tail leave that tail's cut whole."""
        if not head.is_whole and not self._leaves_out_topics:
            return False
        if head.is_whole and self._point.is_whole:
            return True
        # Splits do not count if the tail shows their topics as deleted, or if the restore leaves them out.
        try:
            tail = await self._extender.load_tail(head.name)
        except UNREADABLE:
            return False
        return verdict_of(self._point, tail, self._extender.topics, overruns=()).is_whole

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
                    self._source.bucket, self._latest_of(partition), cuts[partition], self._point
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

    def _covered(self, partitions: Iterable[PartitionId]) -> list[PartitionId]:
        """Return those of a cut's partitions that are chosen, and that the restore ends exactly at the cut."""
        chosen = (partition for partition in partitions if partition[0] in self._extender.topics)
        return [partition for partition in chosen if partition not in self._point.uncovered]

    async def _find_unjoined(self, tail: StoredTail) -> _Unjoined | None:
        """Return a partition that cannot reach the tail's cut, if there is one."""
        # The partition that ruled out a higher tail is likely to rule out this one too.
        for partition in sorted(self._covered(tail.ends), key=lambda other: other != self._last_unjoined):
            base = self._base_of(partition)
            if base.problem or partition in self._broken:
                continue  # The point itself is damaged, which stalls the restore of this topic.
            continuation = await self._extender.join(base, Goal.of(tail, partition))
            if not continuation.is_whole:
                return _Unjoined(partition, continuation.first_unjoined or tail.head.name)
        return None

    def _moved_point(self, tail: StoredTail) -> Point:
        vanished = {partition: NOT_IN_TAIL for partition in self._uncut if partition not in tail.ends}
        uncovered = {**vanished, **tail.uncovered, **self._point.uncovered}
        return replace(
            self._point,
            taken_at_ms=tail.head.taken_at_ms,
            topics=tail.topics,
            uncovered=uncovered,
            ends=tail.ends,
            lagging=tail.lagging,
        )

    async def _with_pieces(self, at_point: Rewound) -> Rewound:
        """Return the topics at the point, after the partitions with pieces are extended to its cuts."""
        remaining, partitions = iter(self._covered(self._point.pieces)), []

        async def work() -> None:
            for partition in remaining:
                extended = await self._partition_at(self._base_of(partition), Goal.of(self._point, partition))
                partitions.append(extended)

        await run_workers(READS_AT_ONCE, work)
        return at_point._replace(
            topics=with_partitions(self._source.cluster_id, at_point.topics, partitions, None)
        )

    async def _state_at(
        self, tail: StoredTail, snapshots: Mapping[PartitionId, OffsetsSnapshot], at_point: Rewound
    ) -> Rewound:
        """Return the topics at a tail that all partitions can reach. Uncovered partitions get their newest uploads."""
        uncovered = self._moved_point(tail).uncovered
        partitions = [self._latest[partition] for partition in uncovered if partition in self._latest]
        partitions += self._internal_partitions(tail, snapshots, at_point.topics)
        left_behind: Counter[UUID] = Counter()
        remaining = iter(self._covered(tail.ends))

        async def work() -> None:
            for partition in remaining:
                goal = Goal.of(tail, partition)
                partitions.append(await self._partition_at(self._base_of(partition), goal))
                latest = self._latest_of(partition)
                if latest.manifest is not None:
                    left_behind[latest.keys.topic_id] += count_offsets_from(latest.manifest, goal.end.offset)

        await run_workers(READS_AT_ONCE, work)
        return Rewound(
            with_partitions(self._source.cluster_id, at_point.topics, partitions, tail), left_behind
        )

    async def _partition_at(self, base: FoundPartition, goal: Goal) -> FoundPartition:
        if base.problem:
            return base
        extended, is_whole = await self._extender.extend(base, goal, keeps_commits=False)
        if not is_whole:
            # A restore that allows gaps drops the problem, and ends the partition here.
            keys, manifest = base.keys, self._extender.manifest_of(extended)
            cause = self._broken[id_of(keys)]
            problem = f"the restore point needs its pieces of {keys.topic}-{keys.partition}, but {cause}"
            gap = Gap(manifest.upload_from, goal.end.offset, 0)
            return replace(extended, manifest=manifest, problem=problem, gaps=(gap,))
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
