"""Plans a restore and copies its objects, while the source cluster may still be deleting some of them (design 7.7)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from uuid import UUID

from strandline_broker.tiering.batch_check import BatchCheck
from strandline_cli.restore.objects import tiers
from strandline_cli.restore.source import Source, StalledError
from strandline_cli.restore.target import SourceChangedError, SourceState, check_point, read_source, unusable
from strandline_cluster.internal_topics import partition_for
from strandline_cluster.restore_status import RecoveryTarget
from strandline_tiered.envelope import FormatError
from strandline_tiered.keys import PartitionKeys
from strandline_tiered.object_store import NoSuchObject, ObjectStore
from strandline_tiered.restore import BucketRestore, has_changed, read_partition
from strandline_tiered.restore_plan import (
    Choice,
    FoundPartition,
    FoundTopic,
    OffsetsPlan,
    TopicPlan,
    TopicsPlan,
    plan_offsets,
    plan_topics,
    with_sequence,
)

_MAX_ROUNDS = 20
_MAX_PROBLEMS = 5


class Copy:
    """One attempt to copy `source` into the prefix of `target_id` in `bucket`.

    With `strict`, every name in `choice` must match a topic. `deep` reads every copy back and verifies its batches.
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
    ) -> None:
        self.source = source
        self.bucket = bucket
        self.target_id = target_id
        self.choice = choice
        self.attempt = attempt
        self.started_at_ms = started_at_ms
        self._target = target
        self._strict = strict
        self._writer = BucketRestore(
            bucket,
            log_check=BatchCheck if deep else None,
            source=source.bucket if source.is_elsewhere else None,
        )
        self.state = SourceState()
        self.progress = self._writer.progress
        self.found: list[FoundTopic] = []
        """The source's topics. `topics` and `offsets` are their plan."""
        self.topics = TopicsPlan()
        self.offsets = OffsetsPlan()
        self.source_is_writing = False
        self.leftovers: list[str] = []
        """The keys of earlier attempts that the caller must delete after `run`."""

    async def prepare(self) -> None:
        """Read the source and plan. Writes nothing. Raises StalledError, SourceChangedError, ObjectStoreError."""
        self.state = await read_source(self.source, self._target)
        # A topic without a manifest and without data was created in the source's last moments.
        self.found = [
            topic for topic in self.state.topics if topic.manifest or topic.problem or _has_data(topic)
        ]
        if self._strict and (unknown := self.choice.unknown(self.state.topics)):
            raise StalledError(
                "UnknownTopic",
                f"there is no topic {', '.join(unknown)} in the bucket; `strandline tier ls` shows the names and ids",
            )
        self.choice = self.choice._replace(left_out=self.choice.left_out - {*self.choice.unknown(self.found)})
        self._plan()

    def _plan(self) -> None:
        plan = plan_topics(self.found, target=self.target_id, choice=self.choice, tiers=tiers)
        self.topics = replace(
            plan,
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
        )
        if problems := (*plan.problems, *self.offsets.problems):
            problem = "; ".join(problems[:_MAX_PROBLEMS])
            is_selection = self.choice.topics and not any(topic.damage for topic in self.found)
            raise StalledError("InvalidSelection", problem) if is_selection else self._damaged(problem)

    def _damaged(self, problem: str) -> StalledError:
        error = self.source.damaged(problem)
        if self.state.point is None:
            return error
        return StalledError(error.reason, problem, f"{error.advice}. {unusable(problem).advice}")

    def keep(self, topics: frozenset[str]) -> None:
        """Add the topics that an earlier run restored to the plan. Raises StalledError."""
        self.choice = self.choice._replace(kept=topics)
        self._plan()

    @property
    def _planned(self) -> tuple[TopicPlan, ...]:
        return (*self.topics.topics, *self.topics.deleted)

    async def run(self) -> None:
        """Write all objects. Raises StalledError, SourceChangedError, ObjectStoreError."""
        missing: Mapping[PartitionKeys, NoSuchObject] = {}
        for _ in range(_MAX_ROUNDS):
            partitions = (partition for topic in self._planned for partition in topic.partitions)
            try:
                missing = await self._writer.partitions(
                    [partition for partition in partitions if not missing or partition.keys in missing]
                )
            except FormatError as error:
                raise self._damaged(str(error)) from error
            if not missing:
                break
            if self.state.point is not None:
                await check_point(self.source, self.state.point)
            self.found = [await self._reread(topic, missing) for topic in self.found]
            self._plan()
        else:
            raise SourceChangedError("the source deletes objects faster than they are copied")
        await self._writer.topic_manifests(self._planned)
        await self._writer.offsets(self.offsets)
        self.leftovers = await self._writer.leftovers(self.target_id, self._planned, self.offsets)
        self.source_is_writing = await has_changed(
            self.source.bucket, self.source.cluster_id, self.state.newest
        )

    async def _reread(self, topic: FoundTopic, missing: Mapping[PartitionKeys, NoSuchObject]) -> FoundTopic:
        """Return the topic with the current manifests of the partitions that lost an object.

        A loss that no newer manifest explains becomes a problem, which stalls the restore unless the topic is deleted.
        """
        partitions: list[FoundPartition] = []
        for old in topic.partitions:
            error = missing.get(old.keys._replace(cluster_id=self.target_id))
            is_fixed = error is None or self.state.is_at_point(old.keys)
            new = old if is_fixed else await read_partition(self.source.bucket, old.keys)
            if error is not None and new.manifest is None and not topic.is_deleted:
                raise SourceChangedError(f"the source has purged topic {topic.keys.topic}")
            if error is not None and new.manifest in (None, old.manifest):
                new = replace(old, problem=f"topic {topic.keys.topic} has lost the object {error}")
            partitions.append(new)
        return replace(topic, partitions=tuple(partitions))


def _has_data(topic: FoundTopic) -> bool:
    return bool(topic.object_bytes) or any(
        partition.offsets or partition.problem for partition in topic.partitions
    )
