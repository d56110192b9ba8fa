"""Plans a restore, and copies the objects of the old cluster (the *source*) to the new cluster's prefix of the bucket.

`Copy.prepare` reads the manifests of the topics and partitions, and decides what to restore. `Copy.run` writes the
objects. See docs/design/restore.md#restoring-from-the-manifest.

The source may still be running, so it may delete an object between the plan and the copy. `Copy.run` therefore works in
rounds:

1. It copies the pending partitions, which at first are all of them.
2. It reads the manifests of the failed partitions again, and updates the plan.
3. If such a manifest has changed, the source has only moved on, and the partition is pending in the next round.
4. Otherwise an object is really lost or damaged. The restore then *stalls* (raises StalledError), unless the user has
   allowed *gaps*, which are ranges of offsets that the restore leaves out (`gaps.py`).
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from uuid import UUID

from strandline_broker.tiering.batch_check import BatchCheck
from strandline_cli.restore.gaps import without_unusable_objects
from strandline_cli.restore.objects import tiers
from strandline_cli.restore.source import Source, StalledError, UnusableObjectsError
from strandline_cli.restore.tails.listing import TailMark
from strandline_cli.restore.target import SourceChangedError, SourceState, check_point, read_source, unusable
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_cluster.partitions.internal_topics import partition_for
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PartitionKeys, TopicKeys
from strandline_tiered.reading.inventory_check import MissingObject
from strandline_tiered.restore.cluster_reader import READS_AT_ONCE, has_changed, read_cluster, read_partition
from strandline_tiered.restore.plan import (
    INTERNAL_TOPICS,
    Choice,
    FoundPartition,
    FoundTopic,
    OffsetsPlan,
    PartitionPlan,
    TopicPlan,
    TopicsPlan,
    plan_offsets,
    plan_topics,
    with_sequence,
)
from strandline_tiered.restore.restorer import BucketRestore, Progress
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.stores.workers import run_workers

_MAX_ROUNDS = 20
"""After this many rounds, the attempt gives up on a source that keeps deleting objects."""
_MAX_PROBLEMS = 5
"""The number of problems that an error message lists."""


class Copy:
    """One attempt to copy `source` into the prefix of the cluster `target_id` in `bucket`. Call `prepare`, then `run`.

    - `choice` has the topics that the user has selected or left out. With `strict`, each of its names must match a topic.
    - `attempt` numbers the attempts of this restore. It is part of the keys of new manifests, so no key is used twice.
    - `target` selects the state to restore: the newest uploads, or the restore point, at which transactions are whole.
    - `deep` reads every copied object back and verifies its batches.
    - `allows_gaps` leaves out the records of missing and damaged objects instead of stalling.
    """

    def __init__(
        self,
        source: Source,
        bucket: ObjectStore,
        target_id: UUID,
        *,
        choice: Choice,
        attempt: int,
        started_at_ms: int,
        target: RecoveryTarget = RecoveryTarget.NEWEST,
        strict: bool = False,
        deep: bool = False,
        allows_gaps: bool = False,
    ) -> None:
        self.source = source
        self.bucket = bucket
        self.target_id = target_id
        self.choice = choice
        self.attempt = attempt
        self.started_at_ms = started_at_ms
        self._target = target
        self._strict = strict
        self._allows_gaps = allows_gaps
        self._searched: set[TopicKeys] = set()
        """The topics that were already searched for unusable objects."""
        self.undescribed: list[str] = []
        """The topics that are left out because they have no topic manifest."""
        self._deep = deep
        self.state = SourceState()
        """What `prepare` has read from the source's part of the bucket."""
        self.reread: dict[PartitionKeys, FoundPartition] = {}
        """The partitions whose newest manifests `run` has read again, as they are stored."""
        self._writer = self._new_writer()
        self.found: list[FoundTopic] = []
        """The source's topics as the bucket has them. `_plan` derives `topics` and `offsets` from this list."""
        self.topics = TopicsPlan()
        """The topics to restore, and those that are skipped."""
        self.offsets = OffsetsPlan()
        """The group offsets to restore."""
        self.source_is_writing = False
        """Whether the source's objects changed during `run`."""
        self.leftovers: list[str] = []
        """The keys that earlier attempts wrote and this one does not use. The caller deletes them after `run`."""

    @property
    def progress(self) -> Progress:
        """The progress of `run`."""
        return self._writer.progress

    @property
    def _source_bucket(self) -> ObjectStore:
        """The source's bucket, with the segments that were built from its tails."""
        return self.source.bucket if self.state.tails is None else self.state.tails.bucket

    @property
    def _present_bucket(self) -> ObjectStore:
        """The source's bucket as it is now. A view of an earlier time cannot show whether the source still runs."""
        return self.source.bucket if self.source.as_of is None else self.source.as_of.present

    def _new_writer(self) -> BucketRestore:
        return BucketRestore(
            self.bucket,
            log_check=BatchCheck if self._deep else None,
            source=self._source_bucket,
            is_same_bucket=not self.source.is_elsewhere,
        )

    def close(self) -> None:
        """Free the scratch space of the tails. `run` does this too, and cannot be called afterwards."""
        if self.state.tails is not None:
            self.state.tails.close()

    async def prepare(self) -> None:
        """Read the source and plan. Writes nothing. Raises StalledError, SourceChangedError, ObjectStoreError."""
        self.close()
        self.state = await read_source(
            self.source, self._target, allows_gaps=self._allows_gaps, choice=self.choice
        )
        self._writer = self._new_writer()
        self.found, self.undescribed, self._searched = [], [], set()
        for topic in self.state.topics:
            is_named = bool({topic.keys.topic, topic.label} & self.choice.topics)
            is_internal = topic.keys.topic in INTERNAL_TOPICS
            # A topic without a manifest still goes to the planner if it has data or the user has named it, so that it is
            # not dropped unnoticed.
            if topic.manifest or topic.problem or _has_data(topic) or (is_named and not is_internal):
                self.found.append(topic)
            elif self.choice.includes(topic) and not is_internal:
                # The topic was created in the source's last moments, or none of its manifests was replicated.
                self.undescribed.append(topic.label)
        if self._strict:
            self._check_names()
        unmatched = set(self.choice.unknown(self.found))
        self.choice = self.choice._replace(left_out=self.choice.left_out - unmatched)
        await self._leave_out_unusable()
        self._plan()

    def _check_names(self) -> None:
        """Raise StalledError if a name that the user has given matches no topic."""
        unknown = self.choice.unknown(self.state.topics)
        if unknown:
            raise StalledError(
                "UnknownTopic",
                f"there is no topic {', '.join(unknown)} in the bucket; `strandline tier ls` shows the names and ids",
            )

    @property
    def _selected_topics(self) -> list[FoundTopic]:
        """The topics whose records may be copied."""
        topics = [
            topic for topic in self.found if topic.keys.topic not in INTERNAL_TOPICS and not topic.is_purged
        ]
        return [topic for topic in topics if self.choice.includes(topic)]

    @property
    def missing(self) -> list[MissingObject]:
        """The lost objects that this restore would have used. Empty unless gaps are allowed.

        Brokers write *inventories* of the objects that must exist, which is how a loss is known (`missing.py`).
        """
        if not self._allows_gaps:
            return []
        return [item for item in self.state.inventory.missing if self._would_use(item)]

    def _would_use(self, item: MissingObject) -> bool:
        """Return whether this restore would have used a missing object."""
        parsed = item.parsed
        if parsed is None:
            return item.is_record  # The object belongs to no topic.
        if parsed.partition is not None and self.state.is_at_point(parsed.topic.partition(parsed.partition)):
            return False  # The restore point describes this partition.
        topic = FoundTopic(parsed.topic, 0)
        if parsed.topic.topic in INTERNAL_TOPICS:
            return not {parsed.topic.topic, topic.label} & self.choice.left_out
        return self.choice.includes(topic) or topic.label in self.undescribed

    async def _leave_out_unusable(self) -> None:
        """If gaps are allowed, remove the missing and damaged objects from the selected topics in `found`.

        Topics without a topic manifest are left out entirely, and are added to `undescribed`.
        """
        if not self._allows_gaps:
            return
        # A topic that the user has named must not be left out as a whole.
        if not self.choice.topics:
            labels = [topic.label for topic in self._selected_topics if not (topic.manifest or topic.problem)]
            self.undescribed += labels
            self.choice = self.choice._replace(left_out=self.choice.left_out.union(labels))
        topics = [topic for topic in self._selected_topics if topic.keys not in self._searched]
        self._searched.update(topic.keys for topic in topics)
        usable = await self._without_unusable(
            [partition for topic in topics for partition in topic.partitions]
        )
        self.found = [_with_partitions(topic, usable) for topic in self.found]

    async def _without_unusable(
        self, partitions: Sequence[FoundPartition], *, deep: bool = False
    ) -> dict[PartitionKeys, FoundPartition]:
        """Return the partitions without their unusable objects. Raises SourceChangedError, ObjectStoreError."""
        remaining, usable = iter(partitions), {}

        async def work() -> None:
            for partition in remaining:
                usable[partition.keys] = await without_unusable_objects(
                    self._source_bucket,
                    partition,
                    is_at_point=self.state.is_at_point(partition.keys),
                    deep=deep,
                    extend=self._extend,
                )

        # The workers share one iterator, so each partition is searched once.
        await run_workers(READS_AT_ONCE, work)
        # A running source deletes the objects of a restore point once it has a newer point. That is no loss, so the point
        # must still be current before the gaps are believed.
        if self.state.point is not None and any(partition.gaps for partition in usable.values()):
            await check_point(self.source, self.state.point)
        return usable

    async def _extend(self, stored: FoundPartition) -> FoundPartition:
        """Add the tails to a partition whose newest manifest was read again."""
        return stored if self.state.tails is None else await self.state.tails.extend_again(stored)

    async def check_objects(self) -> None:
        """Raise StalledError if objects are missing and gaps are not allowed.

        A dry run copies nothing, so it calls this method to find the losses at which `run` would stall.
        """
        if self._allows_gaps:
            return
        planned = {topic.keys.topic_id for topic in self.topics.topics}
        partitions = [
            partition
            for topic in self.found
            if topic.keys.topic_id in planned
            for partition in topic.partitions
        ]
        usable = await self._without_unusable(partitions)
        for keys, partition in sorted(usable.items()):
            if partition.gaps or partition.has_older_copy:
                raise self._damage_error(f"topic {keys.topic} has lost objects under {keys.prefix}")

    def _plan(self) -> None:
        """Compute `topics` and `offsets` from `found`. Raises StalledError if the plan has problems."""
        plan = plan_topics(self.found, target=self.target_id, choice=self.choice, tiers=tiers)
        skipped = dict(plan.skipped) | dict.fromkeys(self.undescribed, "it has no topic manifest")
        self.topics = replace(
            plan,
            skipped=tuple(skipped.items()),
            topics=tuple(with_sequence(topic, self.attempt) for topic in plan.topics),
            deleted=tuple(with_sequence(topic, self.attempt) for topic in plan.deleted),
        )
        self.offsets = plan_offsets(
            self.found,
            self.topics.topics,
            target=self.target_id,
            choice=self.choice,
            partition_of=partition_for,
            restored_at_ms=self.started_at_ms,
            sequence=self.attempt,
            deleted=self.topics.deleted,
        )
        problems = (*plan.problems, *self.offsets.problems)
        if not problems:
            return
        problem = "; ".join(problems[:_MAX_PROBLEMS])
        if self.choice.topics and not any(topic.damage for topic in self.found):
            raise StalledError("InvalidSelection", problem)
        raise self._damage_error(problem)

    def _damage_error(self, problem: str) -> StalledError:
        """Return the error for a damaged source, with every option that the user has left."""
        error = self.source.damaged(problem)
        advice = error.advice if self.state.point is None else f"{error.advice}. {unusable(problem).advice}"
        if self._allows_gaps:
            return StalledError(error.reason, problem, advice)
        advice += (
            ". With spec.bootstrap.allowGaps, the restore leaves out only the records of unusable objects"
        )
        return UnusableObjectsError(error.reason, problem, advice)

    async def keep(self, topics: frozenset[str]) -> None:
        """Plan again so that the restore includes `topics`, which an earlier run has restored. Raises StalledError."""
        selected = {topic.keys for topic in self._selected_topics}
        self.choice = self.choice._replace(kept=topics)
        added = [topic for topic in self._selected_topics if topic.keys not in selected]
        if self.state.tails is not None and any(map(self.state.tails.has_skipped, added)):
            await self.prepare()  # The tails were applied only to the topics that were selected then.
            return
        await self._leave_out_unusable()
        self._plan()

    @property
    def _planned_topics(self) -> tuple[TopicPlan, ...]:
        return (*self.topics.topics, *self.topics.deleted)

    async def run(self) -> None:
        """Write all objects. Raises StalledError, SourceChangedError, ObjectStoreError."""
        # To tell whether the source is still running, its objects are compared before and after the copy.
        present, before = self._present_bucket, self.state.newest
        with contextlib.closing(self):
            if self.source.as_of is not None:
                before = await read_cluster(present, self.source.cluster_id)
            tails_before = await self._mark_tails()
            await self._copy_partitions()
        await self._writer.topic_manifests(self._planned_topics)
        await self._writer.offsets(self.offsets)
        self.leftovers = await self._writer.leftovers(self.target_id, self._planned_topics, self.offsets)
        # A tail changes no manifest, so the tails need a comparison of their own.
        tails_after = await tails_before.advanced(present, self.source.cluster_id)
        has_new_uploads = await has_changed(present, self.source.cluster_id, before)
        self.source_is_writing = has_new_uploads or tails_after.has_records_after(tails_before)

    async def _mark_tails(self) -> TailMark:
        """Return how far the source's tails had got before the copy."""
        mark = TailMark() if self.state.tails is None else await self.state.tails.listed_mark()
        if self.source.as_of is None and not self.source.point_time:
            return mark
        # The plan for an earlier time has not looked at the later tails.
        return await mark.advanced(self._present_bucket, self.source.cluster_id)

    async def _copy_partitions(self) -> None:
        """Copy all planned partitions, and then those that have failed, with a new plan for each round."""
        pending = self._planned_partitions()
        for _ in range(_MAX_ROUNDS):
            failed = await self._writer.partitions(pending)
            if not failed:
                return
            if self.state.point is not None:
                await check_point(self.source, self.state.point)
            self.found = [await self._reread(topic, failed) for topic in self.found]
            self._plan()
            pending = [partition for partition in self._planned_partitions() if partition.keys in failed]
        raise SourceChangedError("the source deletes objects faster than they are copied")

    def _planned_partitions(self) -> list[PartitionPlan]:
        return [partition for topic in self._planned_topics for partition in topic.partitions]

    async def _reread(self, topic: FoundTopic, failed: Mapping[PartitionKeys, Exception]) -> FoundTopic:
        """Return the topic with new descriptions of the partitions whose copy has failed."""
        partitions: list[FoundPartition] = []
        for old in topic.partitions:
            # `failed` is keyed by the partitions of the new cluster.
            error = failed.get(old.keys._replace(cluster_id=self.target_id))
            if error is None:
                partitions.append(old)
            else:
                partitions.append(await self._reread_partition(topic, old, error))
        return replace(topic, partitions=tuple(partitions))

    async def _reread_partition(
        self, topic: FoundTopic, old: FoundPartition, error: Exception
    ) -> FoundPartition:
        """Describe a partition again after its copy has failed with `error`.

        The result has the current manifest, without unusable objects if gaps are allowed. If that equals the manifest
        that has just failed, another round cannot succeed. The result then has a `problem`, which makes the next plan
        stall the restore unless the topic is deleted.
        """
        is_at_point = self.state.is_at_point(old.keys)
        if is_at_point:
            # A restore point fixes the partition's manifest, so a newer one must not be used.
            (at_point,) = (other for other in self.state.topics if other.keys == topic.keys)
            (new,) = (partition for partition in at_point.partitions if partition.keys == old.keys)
        else:
            new = self.reread[old.keys] = await read_partition(self.source.bucket, old.keys)
        if new.manifest is None and not (new.problem or topic.is_deleted):
            raise SourceChangedError(f"the source has purged topic {topic.keys.topic}")
        if not is_at_point:
            new = await self._extend(new)
        is_damage = isinstance(error, FormatError)
        if self._allows_gaps:
            usable = await self._without_unusable([new], deep=is_damage)
            new = usable[new.keys]
        if new.manifest is not None and new.manifest != old.manifest:
            return new
        problem = str(error) if is_damage else f"topic {topic.keys.topic} has lost the object {error}"
        return replace(old, problem=problem)


def _with_partitions(topic: FoundTopic, replacements: Mapping[PartitionKeys, FoundPartition]) -> FoundTopic:
    partitions = tuple(replacements.get(partition.keys, partition) for partition in topic.partitions)
    return replace(topic, partitions=partitions)


def _has_data(topic: FoundTopic) -> bool:
    return bool(topic.object_bytes) or any(
        partition.offsets or partition.problem for partition in topic.partitions
    )
