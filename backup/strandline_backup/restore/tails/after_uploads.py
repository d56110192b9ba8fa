"""Extends the newest manifests with all stored tails that continue them. This needs no restore point.

It serves the recovery target `Newest`, and the partitions that a point leaves uncovered. Each partition has a *goal*,
which is its end in the highest tail that has one, or else in the point. A partition goes as far toward its goal as its
pieces join, regardless of the other partitions. A partition of an internal topic gets the highest tail's snapshot of
offsets, unless its own snapshot is later.
"""

import contextlib
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from strandline_backup.restore.plan import FoundPartition, FoundTopic
from strandline_backup.restore.tails.download import UNREADABLE, describe_unreadable
from strandline_backup.restore.tails.extender import Extender, Goal, id_of, with_partitions, with_snapshot
from strandline_backup.restore.tails.listing import (
    TailListing,
    load_newest_offsets,
    newer_snapshots,
    snapshots_of,
)
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.keys import PartitionKeys, PointName
from strandline_tiered.formats.manifest import Manifest
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot
from strandline_tiered.formats.restore_point import PartitionId
from strandline_tiered.stores.workers import run_workers
from strandline_tiered.tails.tail import StoredTail, TailHead

_READS_AT_ONCE: Final = 16


class _Search(NamedTuple):
    """The partitions for which lower tails must still be read."""

    without_goal: set[PartitionId]
    needed_from: dict[PartitionId, int]
    """For each partition with a goal, the first offset that its manifest lacks and its log start permits."""


class UploadExtension:
    """Extends the chosen partitions for which `applies` is true. Its methods raise ObjectStoreError."""

    def __init__(
        self, extender: Extender, listing: TailListing, applies: Callable[[PartitionId], bool]
    ) -> None:
        self._extender = extender
        self._listing = listing
        self._applies = applies
        self._damaged = extender.download.damaged
        self._stored = {
            id_of(partition.keys): partition
            for topic in extender.topics.values()
            for partition in topic.partitions
        }
        self.goals: dict[PartitionId, Goal] = {}
        self.highest: StoredTail | None = None
        """The highest usable tail."""
        self.incomplete: set[PartitionKeys] = set()
        """The partitions that did not reach their goals."""

    @property
    def problem(self) -> str:
        """Why a tail that the restore needs cannot be used, or an empty string."""
        problems = {**self._listing.unusable, **self._damaged}
        if self.highest is not None and not self.incomplete:
            problems = {name: problem for name, problem in problems.items() if name > self.highest.head.name}
        lost_pieces = self._extender.download.lost_pieces
        lost = [lost_pieces[id_of(keys)] for keys in self.incomplete if id_of(keys) in lost_pieces]
        return self._listing.denial or (problems[min(problems)] if problems else min(lost, default=""))

    async def run(self, topics: Sequence[FoundTopic]) -> list[FoundTopic]:
        """Download the tails that add to the newest manifests, and return the topics with the extended partitions."""
        # A damaged tail sets no goals, so the choice is repeated until no further damage shows.
        while True:
            needed = await self._choose_goals()
            damaged_count = len(self._damaged)
            await self._extender.download.fetch(needed)
            snapshots = await self._load_offsets(topics)
            if len(self._damaged) == damaged_count:
                break
        await self._add_goals_of_point()
        extended = list(self._with_newer_offsets(topics, snapshots))
        remaining = iter(self.goals)

        async def work() -> None:
            for partition in remaining:
                result = await self.extend(self._stored_of(partition))
                extended.append(result)

        await run_workers(_READS_AT_ONCE, work)
        return with_partitions(self._listing.cluster_id, topics, extended, self.highest)

    async def extend(self, stored: FoundPartition) -> FoundPartition:
        """Extend a partition. After `run`, the caller may repeat this with a newer manifest."""
        goal = self.goals.get(id_of(stored.keys))
        self.incomplete.discard(stored.keys)
        if goal is None or stored.problem or (stored.manifest and _supersedes(stored.manifest, goal)):
            return stored
        extended, is_whole = await self._extender.extend(stored, goal, keeps_commits=True)
        if not is_whole:
            self.incomplete.add(stored.keys)
        return extended

    async def _add_goals_of_point(self) -> None:
        """Download the point's pieces, and aim at the point's end for the partitions that no tail has."""
        point = self._extender.point
        if point is None:
            return
        await self._extender.download.fetch_point(point)
        # The manifests of all other partitions reach the point's ends.
        unreached = {*point.pieces, *point.lagging}.intersection(point.ends or ())
        for partition in sorted(unreached - self.goals.keys()):
            if self._applies(partition) and self._extender.is_wanted(partition, point.name):
                self.goals[partition] = Goal.of(point, partition)

    async def _load_offsets(self, topics: Sequence[FoundTopic]) -> dict[PartitionId, OffsetsSnapshot]:
        """Return the snapshots of the highest tail, or note that tail as damaged."""
        if self.highest is None:
            return {}
        head, source = self.highest.head, self._extender.source
        try:
            return await load_newest_offsets(source, head, self._extender.point, topics)
        except UNREADABLE as error:
            self._damaged[head.name] = describe_unreadable(error, head.name.tail_key(source.cluster_id))
            return {}

    def _with_newer_offsets(
        self, topics: Sequence[FoundTopic], snapshots: Mapping[PartitionId, OffsetsSnapshot]
    ) -> Iterator[FoundPartition]:
        """Yield the partitions of the internal topics for which the highest tail has the newest snapshot."""
        stored = {id_of(partition.keys): partition for topic in topics for partition in topic.partitions}
        for partition, snapshot in newer_snapshots(snapshots_of(topics), snapshots).items():
            assert self.highest is not None, "the snapshots come from it"
            keys = self._internal_keys(self.highest, partition, topics)
            if keys is not None and self._applies(partition):
                yield with_snapshot(stored.get(partition) or FoundPartition(keys, 0), snapshot, self.highest)

    def _internal_keys(
        self, tail: StoredTail, partition: PartitionId, topics: Sequence[FoundTopic]
    ) -> PartitionKeys | None:
        """Return the keys of a tail's partition, or None if another topic has taken its topic's name since."""
        topic_id, index = partition
        if topic_id not in tail.topics:
            return None
        name = tail.topics[topic_id].name
        live_ids = {
            topic.keys.topic_id for topic in topics if topic.keys.topic == name and not topic.is_deleted
        }
        is_replaced = bool(live_ids) and topic_id not in live_ids
        return None if is_replaced else PartitionKeys(self._listing.cluster_id, name, topic_id, index)

    def _stored_of(self, partition: PartitionId) -> FoundPartition:
        topic_id, index = partition
        keys = self._extender.topics[topic_id].keys.partition(index)
        return self._stored.get(partition) or FoundPartition(keys, highest_epoch=0)

    async def _choose_goals(self) -> list[TailHead]:
        """Set `goals` and `highest`, and return the tails to download. Reads back only until the manifests are reached."""
        self.goals, self.highest = {}, None
        search = _Search(set(), {})
        needed = []
        async with contextlib.aclosing(self._tails_from_highest()) as tails:
            async for tail in tails:
                if self.highest is None:
                    self.highest = tail
                    search.without_goal.update(self._partitions_known_at(tail))
                self._set_goals(search, tail)
                has_needed_records = self._follow_back(search, tail)
                if has_needed_records:
                    needed.append(tail.head)
                if not search.without_goal and not search.needed_from:
                    break
        return needed

    def _set_goals(self, search: _Search, tail: StoredTail) -> None:
        """Set the goal of each partition for which this is the highest tail that covers it."""
        for partition in sorted(search.without_goal):
            if not self._extender.is_wanted(partition, tail.head.name):
                search.without_goal.remove(partition)
            elif partition in tail.ends:
                search.without_goal.remove(partition)
                goal = self.goals[partition] = Goal.of(tail, partition)
                manifest = self._stored_of(partition).manifest
                search.needed_from[partition] = max(
                    manifest.upload_from if manifest else 0, goal.end.log_start
                )

    def _follow_back(self, search: _Search, tail: StoredTail) -> bool:
        """End the search for the partitions that need no tail from this one down. Return whether any needs this one."""
        is_needed = False
        for partition, needed_from in list(search.needed_from.items()):
            end = tail.ends.get(partition)
            if end is None and partition in tail.uncovered:
                continue
            if (
                end is not None
                and end.offset > needed_from
                and self._extender.is_wanted(partition, tail.head.name)
            ):
                is_needed = True
            else:
                del search.needed_from[partition]
        return is_needed

    def _partitions_known_at(self, tail: StoredTail) -> set[PartitionId]:
        known = {*tail.ends, *tail.uncovered}
        for topic_id, topic in self._extender.topics.items():
            count = topic.manifest.partitions if topic.manifest is not None else 0
            known.update((topic_id, index) for index in range(count))
        return set(filter(self._applies, known))

    async def _tails_from_highest(self) -> AsyncGenerator[StoredTail]:
        names = [name for name in reversed(list(self._listing.whole)) if name not in self._damaged]
        for first in range(0, len(names), _READS_AT_ONCE):
            for tail in await self._load(names[first : first + _READS_AT_ONCE]):
                yield tail

    async def _load(self, names: Sequence[PointName]) -> list[StoredTail]:
        """Return the readable tails in the order of `names`, and note the others as damaged."""
        source, remaining = self._extender.source, iter(names)
        tails: dict[PointName, StoredTail] = {}

        async def work() -> None:
            for name in remaining:
                try:
                    tails[name] = await self._extender.load_tail(name)
                except UNREADABLE as error:
                    self._damaged[name] = describe_unreadable(error, name.tail_key(source.cluster_id))

        await run_workers(len(names), work)
        return [tails[name] for name in names if name in tails]


def _supersedes(manifest: Manifest, goal: Goal) -> bool:
    """Whether a manifest is later than the goal's tail. It may be of another branch, to which that tail does not apply."""
    if goal.end.epoch == NO_EPOCH:
        return manifest.written_at_ms > goal.taken_at_ms
    return bool(manifest.epochs) and manifest.epochs[-1].epoch > goal.end.epoch
