"""Copies the objects of a `RestorePlan` from the old cluster (the *source*) to the new cluster's prefix of the bucket.

The source may still be running, so it may delete an object between the plan and the copy. `copy_plan` therefore works in
rounds:

1. It copies the pending partitions, which at first are all of them.
2. It reads the manifests of the failed partitions again, and derives a new plan.
3. If such a manifest has changed, the source has only moved on, and the partition is pending in the next round.
4. Otherwise an object is really lost or damaged. The restore then *stalls* (raises StalledError), unless the user has
   allowed *gaps*, which are ranges of offsets that the restore leaves out (`gaps.py`).

See docs/design/backup.md#restoring-from-the-manifest.
"""

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from strandline_backup.restore.cluster_reader import has_changed, read_cluster, read_partition
from strandline_backup.restore.plan import (
    FoundPartition,
    FoundTopic,
)
from strandline_backup.restore.planning import RestorePlan, replanned, without_unusable
from strandline_backup.restore.restorer import BucketRestore, Progress
from strandline_backup.restore.source import SourceChangedError
from strandline_backup.restore.target import check_point
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.stores.object_store import ObjectStore

_MAX_ROUNDS = 20
"""After this many rounds, the attempt gives up on a source that keeps deleting objects."""


@dataclass(frozen=True, slots=True)
class Copied:
    """The result of `copy_plan`."""

    plan: RestorePlan
    """The plan of the last round, which describes what was written."""
    progress: Progress
    leftovers: Sequence[str]
    """The keys that earlier attempts wrote and this one does not use. The caller deletes them."""
    source_is_writing: bool
    """Whether the source's objects changed during the copy."""


async def copy_plan(
    plan: RestorePlan, bucket: ObjectStore, progress: Progress, *, deep: bool = False
) -> Copied:
    """Write all objects into `bucket`, and close the plan. Raises StalledError, SourceChangedError, ObjectStoreError.

    `progress` is updated meanwhile. `deep` reads every copied object back and verifies its batches.
    """
    source, tails = plan.source, plan.state.tails
    writer = BucketRestore(
        bucket,
        log_check=BatchCheck if deep else None,
        source=tails.bucket,
        is_same_bucket=not source.is_elsewhere,
        progress=progress,
    )
    # To tell whether the source is still running, its objects are compared before and after the copy. A view of an
    # earlier time cannot show that.
    present = source.bucket if source.as_of is None else source.as_of.present
    with contextlib.closing(plan):
        before = plan.state.newest if source.as_of is None else await read_cluster(present, source.cluster_id)
        tails_before = await tails.listed_mark()
        if source.as_of is not None or source.point_time:
            # The plan for an earlier time has not looked at the later tails.
            tails_before = await tails_before.advanced(present, source.cluster_id)
        plan = await _copy_partitions(plan, writer)
    await writer.topic_manifests(plan.copied_topics)
    await writer.offsets(plan.offsets)
    leftovers = await writer.leftovers(plan.request.target_id, plan.copied_topics, plan.offsets)
    # A tail changes no manifest, so the tails need a comparison of their own.
    tails_after = await tails_before.advanced(present, source.cluster_id)
    has_new_uploads = await has_changed(present, source.cluster_id, before)
    return Copied(plan, progress, leftovers, has_new_uploads or tails_after.has_records_after(tails_before))


async def _copy_partitions(plan: RestorePlan, writer: BucketRestore) -> RestorePlan:
    """Copy all planned partitions, and then those that have failed. Return the plan of the last round."""
    pending = plan.copied_partitions
    for _ in range(_MAX_ROUNDS):
        failed = await writer.partitions(pending)
        if not failed:
            return plan
        if plan.state.point is not None:
            await check_point(plan.source, plan.state.point)
        plan = await _plan_again(plan, failed)
        pending = [partition for partition in plan.copied_partitions if partition.keys in failed]
    raise SourceChangedError("the source deletes objects faster than they are copied")


async def _plan_again(plan: RestorePlan, failed: Mapping[PartitionKeys, Exception]) -> RestorePlan:
    """Return a plan with new descriptions of the failed partitions. `failed` has the keys of the new cluster."""
    replacements, reread = {}, {}
    for topic in plan.found:
        for old in topic.partitions:
            error = failed.get(old.keys._replace(cluster_id=plan.request.target_id))
            if error is None:
                continue
            if plan.state.is_at_point(old.keys):
                # A restore point fixes the partition's manifest, so a newer one must not be used.
                (at_point,) = (other for other in plan.state.topics if other.keys == topic.keys)
                (current,) = (partition for partition in at_point.partitions if partition.keys == old.keys)
            else:
                current = reread[old.keys] = await read_partition(plan.source.bucket, old.keys)
            replacements[old.keys] = await _replacement(plan, topic, old, current, error)
    return replanned(plan, replacements, reread)


async def _replacement(
    plan: RestorePlan, topic: FoundTopic, old: FoundPartition, new: FoundPartition, error: Exception
) -> FoundPartition:
    """Return what to copy instead of `old`, whose copy has failed with `error`. `new` has the current manifest.

    The result lacks unusable objects if gaps are allowed. If it equals the manifest that has just failed, another round
    cannot succeed. The result then has a `problem`, which makes the next plan stall unless the topic is deleted.
    """
    if new.manifest is None and not (new.problem or topic.is_deleted):
        raise SourceChangedError(f"the source has purged topic {topic.keys.topic}")
    if not plan.state.is_at_point(old.keys):
        new = await plan.state.tails.extend_again(new)
    is_damage = isinstance(error, FormatError)
    if plan.request.allows_gaps:
        usable = await without_unusable(plan.source, plan.state, [new], deep=is_damage)
        new = usable[new.keys]
    if new.manifest is not None and new.manifest != old.manifest:
        return new
    problem = str(error) if is_damage else f"topic {topic.keys.topic} has lost the object {error}"
    return replace(old, problem=problem)
