"""Describes the restore of one topic to the user of `strandline topics copy`. This module does no I/O.

The report of a whole restore also speaks of other topics, ACLs and users, none of which a copy brings along.
"""

from collections.abc import Collection, Iterator

from strandline_backup.restore.basis import AtPoint, Flushed, Uploads
from strandline_backup.restore.gap_report import GapReport
from strandline_backup.restore.lag_report import lag_warnings
from strandline_backup.restore.missing import missing_warnings
from strandline_backup.restore.planning import RestorePlan
from strandline_backup.restore.report import lost_manifest_warnings
from strandline_backup.restore.source import StalledError, UnusableObjectsError
from strandline_backup.restore.tail_report import tail_warnings
from strandline_backup.restore.tails.unusable import TAILS_UNUSABLE
from strandline_backup.restore.tails.whole_cut import TRANSACTIONS_SPLIT
from strandline_backup.restore.target import POINT_UNUSABLE
from strandline_backup.single_topic.restore import NO_RECORDS, STATE_GONE, Selection
from strandline_client.text import format_table
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_cluster.reports.wording import first_names
from strandline_cluster.validation.quantity import format_time, size


def plan_lines(plan: RestorePlan, groups: Collection[str]) -> Iterator[str]:
    """Yield the restored time, the offsets of each partition, and the committed offsets of `groups`."""
    (topic,) = plan.topics.topics
    yield f"cluster {plan.source.cluster_id} has {topic.keys.topic} as of {_describe_time(plan)}"
    partition_rows = [
        (part.keys.partition, part.manifest.log_start, part.manifest.end_offset, size(part.object_bytes))
        for part in topic.partitions
    ]
    yield format_table(
        ("PARTITION", "START", "END", "BYTES"), [list(map(str, row)) for row in partition_rows]
    )
    group_rows = [
        [group, str(partition), str(offset)]
        for group in groups
        for partition, offset in sorted(_offsets_of(plan, group).items())
    ]
    if group_rows:
        yield format_table(("GROUP", "PARTITION", "COMMITTED"), group_rows)


def _describe_time(plan: RestorePlan) -> str:
    basis = plan.basis
    assert basis.restored_at_ms is not None, "only a plan without records has no time"
    time = format_time(basis.restored_at_ms)
    if isinstance(basis, AtPoint):
        return f"{time}, the time of a {'tail' if basis.chain.heads else 'restore point'}"
    return f"{time}, the time of {'a flush' if isinstance(basis, Flushed) else 'its last upload'}"


def _offsets_of(plan: RestorePlan, group: str) -> dict[int, int]:
    """Return a consumer group's committed offsets or a share group's start offsets, by partition."""
    (topic,) = plan.topics.topics
    names = (
        topic.keys.topic,
        str(topic.keys.topic_id),
    )  # The state of share groups has the id instead of the name.
    offsets = {}
    for _, snapshot in plan.offsets.objects():
        for where, committed in snapshot.groups.get(group, {}).items():
            if where.topic in names:
                offsets[where.partition] = committed.offset
    return offsets


def groups_without_offsets(plan: RestorePlan, groups: Collection[str]) -> list[str]:
    """Return those of `groups` that had no offsets in the topic at the restored time."""
    return [group for group in groups if not _offsets_of(plan, group)]


def plan_warnings(plan: RestorePlan, groups: Collection[str]) -> Iterator[str]:
    """Yield what the restored topic lacks or may lack."""
    (topic,) = plan.topics.topics
    sources = [found for found in plan.found if found.keys.topic_id == topic.keys.topic_id]
    gaps = GapReport(sources, ())
    yield from _namesake_warnings(plan)
    yield from lost_manifest_warnings(sources)
    yield from missing_warnings(plan.missing, plan.state.inventory)
    yield from map(str, gaps.ranges)
    yield from gaps.warnings()
    yield from lag_warnings(plan)
    yield from tail_warnings(plan.state)
    if plan.state.warning:
        yield plan.state.warning
    if isinstance(plan.basis, Uploads):
        yield "each partition ends with its own last upload, so later records are missing, and transactions may be split"
    uncovered = [
        f"{topic.keys.topic}-{part.keys.partition}"
        for part in topic.partitions
        if plan.state.point is not None and not plan.state.is_at_point(part.keys)
    ]
    if uncovered:
        yield f"the restore point does not cover {first_names(uncovered)}, so transactions may be split there"
    for group in groups_without_offsets(plan, groups):
        yield f"group {group} had no offsets in {topic.keys.topic} at that time"


def _namesake_warnings(plan: RestorePlan) -> Iterator[str]:
    """Name the other topics that the user may have meant, as when Argo CD has created a deleted topic again."""
    (topic,) = plan.topics.topics
    name = topic.keys.topic
    labels = [
        found.label
        for found in plan.found
        if found.keys.topic == name and found.keys.topic_id != topic.keys.topic_id and not found.is_purged
    ]
    if labels and name in plan.request.choice.topics:
        yield f"other topics were called {name} too; to copy one of them, give it as the source: {first_names(labels)}"


def explain_stall(error: StalledError, selection: Selection, name: str) -> str:
    """Return the problem of a restore, with the next step for the user who copies to the topic `name`."""
    return ". ".join((error.problem, *_next_steps(error, selection, name)))


def _next_steps(error: StalledError, selection: Selection, name: str) -> Iterator[str]:
    if error.reason == STATE_GONE:
        yield f"Choose another name, or start over after: strandline topics delete {name}"
    elif error.reason in (NO_RECORDS, "InvalidSelection"):
        yield "`strandline tier ls` shows what the bucket has, and --as-of reads an earlier time"
    elif error.reason == TRANSACTIONS_SPLIT:
        yield "Pass the time that you choose as --point-time"
    elif error.reason == TAILS_UNUSABLE:
        yield "Recover the object or allow access to it"
    if error.whole_point_time:
        yield f"--point-time {error.whole_point_time} leaves out all later records"
    if isinstance(error, UnusableObjectsError):
        yield "--allow-gaps leaves out only the records of unusable objects, and reports each gap"
    if error.reason == POINT_UNUSABLE and selection.target is RecoveryTarget.POINT:
        yield "--recovery-target newest copies all uploads, which may split transactions"
