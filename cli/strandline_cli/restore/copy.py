"""Plans a restore and copies its objects, while the source cluster may still be deleting some of them (design 7.7)."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from uuid import UUID

from strandline_broker.cluster.internal_topics import partition_for
from strandline_cli.commands.tier_restore import tiers
from strandline_cli.restore.source import StalledError
from strandline_tiered.keys import PartitionKeys
from strandline_tiered.object_store import NoSuchObject, ObjectStore
from strandline_tiered.restore import BucketRestore, has_changed, read_cluster, read_partition
from strandline_tiered.restore_plan import (
    Choice,
    FoundPartition,
    FoundTopic,
    OffsetsPlan,
    TopicsPlan,
    plan_offsets,
    plan_topics,
    with_sequence,
)

_MAX_ROUNDS = 20
_MAX_PROBLEMS = 5


class SourceChangedError(Exception):
    """The source changed too much for this attempt. The next attempt keeps the objects that were copied."""


class Copy:
    """One attempt to copy the cluster `source_id` into the prefix of `target_id`.

    `found` has the source's live topics, and `topics` and `offsets` are their plan. `run` sets `source_is_writing`.
    """

    def __init__(
        self,
        bucket: ObjectStore,
        source: ObjectStore,
        *,
        source_id: UUID,
        target_id: UUID,
        attempt: int,
        started_at_ms: int,
    ) -> None:
        self._source = source
        self._source_id = source_id
        self._target_id = target_id
        self._attempt = attempt
        self._started_at_ms = started_at_ms
        self._writer = BucketRestore(bucket, source=None if source is bucket else source)
        self._choice = Choice()
        self.progress = self._writer.progress
        self.found: list[FoundTopic] = []
        self.deleted: list[FoundTopic] = []
        self._listed: list[FoundTopic] = []
        self.topics = TopicsPlan()
        self.offsets = OffsetsPlan()
        self.source_is_writing = False
        self.leftovers: list[str] = []
        """The keys of earlier attempts that the caller must delete after `run`."""

    async def prepare(self, skip_topics: Collection[str]) -> None:
        """Read the source and plan. Writes nothing. Raises StalledError, ObjectStoreError."""
        found = await read_cluster(self._source, self._source_id)
        self.deleted = [topic for topic in found if topic.is_deleted]
        # A topic without a manifest and without data was created in the source's last moments.
        self.found = [
            one for one in found if not one.is_deleted and (one.manifest or one.problem or _has_data(one))
        ]
        self._listed = found
        # The manifest stays in Git, so it may skip a topic that a later source no longer has.
        names = {name for topic in self.found for name in (topic.keys.topic, topic.label)}
        self._choice = Choice(left_out=frozenset(names.intersection(skip_topics)))
        self._plan()

    def _plan(self) -> None:
        plan = plan_topics(self.found, target=self._target_id, choice=self._choice, tiers=tiers)
        self.topics = replace(plan, topics=tuple(with_sequence(one, self._attempt) for one in plan.topics))
        self.offsets = plan_offsets(
            self.found,
            self.topics.topics,
            target=self._target_id,
            choice=self._choice,
            partition_of=partition_for,
            restored_at_ms=self._started_at_ms,
            sequence=self._attempt,
        )
        if problems := (*plan.problems, *self.offsets.problems):
            raise self.damaged("; ".join(problems[:_MAX_PROBLEMS]))

    def damaged(self, problem: str) -> StalledError:
        """Return the error for a source that cannot be restored completely."""
        return StalledError(
            "Damaged",
            f"{problem}. Recover the objects, or list the topic in spec.bootstrap.skipTopics; `strandline tier verify "
            f"--cluster {self._source_id}` shows all damage",
        )

    async def run(self) -> None:
        """Write all objects. Raises StalledError, SourceChangedError, FormatError, ObjectStoreError."""
        missing: Mapping[PartitionKeys, NoSuchObject] | None = None
        for _ in range(_MAX_ROUNDS):
            partitions = [one for topic in self.topics.topics for one in topic.partitions]
            missing = await self._writer.partitions(
                [one for one in partitions if not missing or one.keys in missing]
            )
            if not missing:
                break
            self.found = [await self._reread(topic, missing) for topic in self.found]
            self.source_is_writing = True
            self._plan()
        else:
            raise SourceChangedError("the source deletes objects faster than they are copied")
        await self._writer.topic_manifests(self.topics.topics)
        await self._writer.offsets(self.offsets)
        self.leftovers = await self._writer.leftovers(self._target_id, self.topics.topics, self.offsets)
        self.source_is_writing |= await has_changed(self._source, self._source_id, self._listed)

    async def _reread(self, topic: FoundTopic, missing: Mapping[PartitionKeys, NoSuchObject]) -> FoundTopic:
        """Return the topic with the current manifests of the partitions that lost an object."""
        partitions: list[FoundPartition] = []
        for old in topic.partitions:
            error = missing.get(old.keys._replace(cluster_id=self._target_id))
            new = old if error is None else await read_partition(self._source, old.keys)
            if error is not None and new.manifest == old.manifest:
                raise self.damaged(f"topic {topic.keys.topic} has lost the object {error}")
            if error is not None and new.manifest is None:
                raise SourceChangedError(f"the source has purged topic {topic.keys.topic}")
            partitions.append(new)
        return replace(topic, partitions=tuple(partitions))


def _has_data(topic: FoundTopic) -> bool:
    return bool(topic.object_bytes) or any(one.offsets or one.problem for one in topic.partitions)
