"""Decides what a restore brings back from the old cluster (the *source*). This module only reads.

`plan_restore` turns a `RestoreRequest` into a frozen `RestorePlan`. The copy (`copy.py`) writes the plan's objects, and
the report and the drill describe it. A plan never changes. If the source deletes an object during the copy, the copy
derives another plan with `replanned`. See docs/design/backup.md#restoring-from-the-manifest.

If an object is lost or damaged, planning *stalls* (raises StalledError), unless the user has allowed *gaps*, which are
ranges of offsets that the restore leaves out (`gaps.py`).
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from uuid import UUID

from strandline_backup.restore.basis import Basis, Flushed, Uploads
from strandline_backup.restore.cluster_reader import READS_AT_ONCE
from strandline_backup.restore.gaps import without_unusable_objects
from strandline_backup.restore.objects import tiers
from strandline_backup.restore.plan import (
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
from strandline_backup.restore.source import Source, StalledError, UnusableObjectsError
from strandline_backup.restore.target import SourceState, check_point, matches_flush, read_source, unusable
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_cluster.partitions.internal_topics import partition_for
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.formats.lags import Lag
from strandline_tiered.reading.inventory_check import MissingObject
from strandline_tiered.stores.workers import run_workers

_MAX_PROBLEMS = 5
"""The number of problems that an error message lists."""


@dataclass(frozen=True, slots=True)
class RestoreRequest:
    """What one attempt is to restore into the cluster `target_id`."""

    source: Source
    target_id: UUID
    choice: Choice
    """The topics that the user has selected or left out."""
    attempt: int
    """The number of this attempt. It is part of the keys of new manifests, so no key is used twice."""
    started_at_ms: int
    target: RecoveryTarget = RecoveryTarget.POINT
    strict: bool = False
    """Whether each name in `choice` must match a topic."""
    allows_gaps: bool = False
    """Whether to leave out the records of missing and damaged objects instead of stalling."""


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """What a restore writes, and where it comes from. The owner must `close` it."""

    request: RestoreRequest
    """Its `choice` also leaves out the topics that cannot be restored."""
    state: SourceState
    """What was read from the source's part of the bucket."""
    found: Sequence[FoundTopic]
    """The source's topics, with the objects from which each partition is restored."""
    undescribed: Sequence[str]
    """The topics that are left out because they have no topic manifest."""
    topics: TopicsPlan
    """The topics to restore, and those that are skipped."""
    offsets: OffsetsPlan
    reread: Mapping[PartitionKeys, FoundPartition] = field(default_factory=dict)
    """The partitions whose newest manifests the copy has read again, as they are stored."""

    @property
    def source(self) -> Source:
        """The cluster that is restored."""
        return self.request.source

    @property
    def basis(self) -> Basis:
        """The state to which the cluster returns."""
        if self.state.at_point is not None:
            return self.state.at_point
        record = self.source.stored.record
        if record is not None and record.flush is not None and matches_flush(self.source, self.found):
            return Flushed(record.flush.requested_at_ms)
        manifests = [partition.manifest for topic in self.topics.topics for partition in topic.partitions]
        times_ms = [manifest.written_at_ms for manifest in manifests if manifest.end_offset]
        return Uploads(max(times_ms, default=None), self.state.tails.complete_tail)

    @property
    def copied_topics(self) -> tuple[TopicPlan, ...]:
        """The live topics, and the deleted ones that the new cluster can undelete."""
        return (*self.topics.topics, *self.topics.deleted)

    @property
    def copied_partitions(self) -> list[PartitionPlan]:
        """The partitions of `copied_topics`."""
        return [partition for topic in self.copied_topics for partition in topic.partitions]

    @property
    def lagging(self) -> dict[PartitionKeys, Lag]:
        """The restored partitions that lag in the source's last backup, by their keys in the source."""
        point = self.state.point
        lags = self.state.tails.lagging if point is None else point.lagging
        names = {topic.keys.topic_id: topic.keys.topic for topic in self.topics.topics}
        return {
            PartitionKeys(self.source.cluster_id, names[topic_id], topic_id, index): lag
            for (topic_id, index), lag in lags.items()
            if topic_id in names
        }

    @property
    def missing(self) -> list[MissingObject]:
        """The lost objects that this restore would have used. Empty unless gaps are allowed.

        Brokers write *inventories* of the objects that must exist, which is how a loss is known (`missing.py`).
        """
        if not self.request.allows_gaps:
            return []
        return [item for item in self.state.inventory.missing if self._would_use(item)]

    def _would_use(self, item: MissingObject) -> bool:
        parsed, choice = item.parsed, self.request.choice
        if parsed is None:
            return item.is_record  # The object belongs to no topic.
        if parsed.partition is not None and self.state.is_at_point(parsed.topic.partition(parsed.partition)):
            return False  # The restore point describes this partition.
        topic = FoundTopic(parsed.topic, 0)
        if parsed.topic.topic in INTERNAL_TOPICS:
            return not {parsed.topic.topic, topic.label} & choice.left_out
        return choice.includes(topic) or topic.label in self.undescribed

    def close(self) -> None:
        """Free the scratch space of the tails. The plan cannot be copied afterwards."""
        self.state.tails.close()


async def plan_restore(request: RestoreRequest) -> RestorePlan:
    """Read the source, and plan. Raises StalledError, SourceChangedError, ObjectStoreError."""
    state = await read_source(
        request.source, request.target, allows_gaps=request.allows_gaps, choice=request.choice
    )
    with state.tails.closing_on_error():
        if request.strict:
            _check_names(request.choice, state.topics)
        found, undescribed = _split_undescribed(state, request.choice)
        left_out = request.choice.left_out.difference(request.choice.unknown(found))
        choice = request.choice._replace(left_out=left_out)
        # A topic that the user has named must not be left out as a whole.
        if request.allows_gaps and not choice.topics:
            selected = _selected_topics(found, choice)
            labels = [topic.label for topic in selected if not (topic.manifest or topic.problem)]
            undescribed += labels
            choice = choice._replace(left_out=left_out.union(labels))
        if request.allows_gaps:
            partitions = [
                partition for topic in _selected_topics(found, choice) for partition in topic.partitions
            ]
            found = _with_partitions(found, await without_unusable(request.source, state, partitions))
        return _plan_of(replace(request, choice=choice), state, found, undescribed)


def replanned(
    plan: RestorePlan,
    replacements: Mapping[PartitionKeys, FoundPartition],
    reread: Mapping[PartitionKeys, FoundPartition],
) -> RestorePlan:
    """Return the plan with other objects for some partitions. See `RestorePlan.reread`. Raises StalledError."""
    found = _with_partitions(plan.found, replacements)
    updated = _plan_of(plan.request, plan.state, found, plan.undescribed)
    return replace(updated, reread={**plan.reread, **reread})


async def check_objects(plan: RestorePlan) -> None:
    """Raise StalledError if objects are missing and gaps are not allowed. Also raises like `plan_restore`.

    A dry run copies nothing, so it calls this function to find the losses at which the copy would stall.
    """
    if plan.request.allows_gaps:
        return
    planned = {topic.keys.topic_id for topic in plan.topics.topics}
    topics = [topic for topic in plan.found if topic.keys.topic_id in planned]
    partitions = [partition for topic in topics for partition in topic.partitions]
    usable = await without_unusable(plan.source, plan.state, partitions)
    for keys, partition in sorted(usable.items()):
        if partition.gaps or partition.has_older_copy:
            problem = f"topic {keys.topic} has lost objects under {keys.prefix}"
            raise _damage_error(plan.request, plan.state, problem)


async def without_unusable(
    source: Source, state: SourceState, partitions: Sequence[FoundPartition], *, deep: bool = False
) -> dict[PartitionKeys, FoundPartition]:
    """Return the partitions without their unusable objects. Raises SourceChangedError, ObjectStoreError."""
    remaining, usable = iter(partitions), {}

    async def work() -> None:
        for partition in remaining:
            usable[partition.keys] = await without_unusable_objects(
                state.tails.bucket,
                partition,
                is_at_point=state.is_at_point(partition.keys),
                deep=deep,
                extend=state.tails.extend_again,
            )

    # The workers share one iterator, so each partition is searched once.
    await run_workers(READS_AT_ONCE, work)
    # A running source deletes the objects of a restore point once it has a newer point. That is no loss, so the point
    # must still be current before the gaps are believed.
    if state.point is not None and any(partition.gaps for partition in usable.values()):
        await check_point(source, state.point)
    return usable


def _check_names(choice: Choice, topics: Sequence[FoundTopic]) -> None:
    """Raise StalledError if a name that the user has given matches no topic."""
    unknown = choice.unknown(topics)
    if unknown:
        raise StalledError(
            "UnknownTopic",
            f"there is no topic {', '.join(unknown)} in the bucket; `strandline tier ls` shows the names and ids",
        )


def _split_undescribed(state: SourceState, choice: Choice) -> tuple[list[FoundTopic], list[str]]:
    """Return the topics to plan, and the labels of the selected ones that are left out for lack of a topic manifest."""
    found, undescribed = [], []
    for topic in state.topics:
        is_named = bool({topic.keys.topic, topic.label} & choice.topics)
        is_internal = topic.keys.topic in INTERNAL_TOPICS
        # A topic without a manifest is still planned if the user has named it, or if it has data and may have lost the
        # manifest. The plan then stalls, so that the topic is not dropped unnoticed.
        must_keep_data = _has_data(topic) and (is_internal or not _is_new(topic, state))
        if topic.manifest or topic.problem or must_keep_data or (is_named and not is_internal):
            found.append(topic)
        elif choice.includes(topic) and not is_internal:
            # The topic was created in the source's last moments, or none of its manifests was replicated.
            undescribed.append(topic.label)
    return found, undescribed


def _is_new(topic: FoundTopic, state: SourceState) -> bool:
    """Return whether a topic without a manifest is newer than the restore point, or than the inventories if there is none.

    If an inventory names the manifest, the topic has a `problem`.
    """
    point = state.tails.point
    return state.inventory.has_inventory if point is None else topic.keys.topic_id not in point.topics


def _has_data(topic: FoundTopic) -> bool:
    return bool(topic.object_bytes) or any(
        partition.offsets or partition.problem for partition in topic.partitions
    )


def _selected_topics(found: Sequence[FoundTopic], choice: Choice) -> list[FoundTopic]:
    """Return the topics whose records may be copied."""
    topics = [topic for topic in found if topic.keys.topic not in INTERNAL_TOPICS and not topic.is_purged]
    return [topic for topic in topics if choice.includes(topic)]


def _with_partitions(
    topics: Sequence[FoundTopic], replacements: Mapping[PartitionKeys, FoundPartition]
) -> list[FoundTopic]:
    return [
        replace(topic, partitions=tuple(replacements.get(old.keys, old) for old in topic.partitions))
        for topic in topics
    ]


def _plan_of(
    request: RestoreRequest, state: SourceState, found: Sequence[FoundTopic], undescribed: Sequence[str]
) -> RestorePlan:
    """Derive the new cluster's topics and offsets from `found`. Raises StalledError if they have problems."""
    topics = plan_topics(found, target=request.target_id, choice=request.choice, tiers=tiers)
    skipped = dict(topics.skipped) | dict.fromkeys(undescribed, "it has no topic manifest")
    topics = replace(
        topics,
        skipped=tuple(skipped.items()),
        topics=tuple(with_sequence(topic, request.attempt) for topic in topics.topics),
        deleted=tuple(with_sequence(topic, request.attempt) for topic in topics.deleted),
    )
    offsets = plan_offsets(
        found,
        topics.topics,
        target=request.target_id,
        choice=request.choice,
        partition_of=partition_for,
        restored_at_ms=request.started_at_ms,
        sequence=request.attempt,
        deleted=topics.deleted,
    )
    problems = (*topics.problems, *offsets.problems)
    if not problems:
        return RestorePlan(request, state, found, undescribed, topics, offsets)
    problem = "; ".join(problems[:_MAX_PROBLEMS])
    if request.choice.topics and not any(topic.damage for topic in found):
        raise StalledError("InvalidSelection", problem)
    raise _damage_error(request, state, problem)


def _damage_error(request: RestoreRequest, state: SourceState, problem: str) -> StalledError:
    """Return the error for a damaged source, with every option that the user has left."""
    error = request.source.damaged(problem)
    advice = error.advice if state.point is None else f"{error.advice}. {unusable(problem).advice}"
    if request.allows_gaps:
        return StalledError(error.reason, problem, advice)
    advice += ". With spec.bootstrap.allowGaps, the restore leaves out only the records of unusable objects"
    return UnusableObjectsError(error.reason, problem, advice)
