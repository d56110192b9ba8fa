"""The part of a restore's report that describes the partitions that lag. This module does no I/O.

A partition *lags* if the source's last backup keeps it at an earlier end, for example because it was offline. It then
loses more records than the other partitions, and groups that had read those records move back.
"""

from collections.abc import Iterator, Mapping

from strandline_backup.restore.planning import RestorePlan
from strandline_cluster.reports.wording import first_names, plural
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.formats.lags import Lag
from strandline_tiered.formats.offsets_snapshot import TopicPartition

_MAX_CAUSES = 3
_MAX_GROUPS = 50


def lag_warnings(plan: RestorePlan) -> Iterator[str]:
    """Yield warnings for the partitions that lag, for their groups, and for their transactions."""
    lagging = plan.lagging
    if lagging:
        causes = "; ".join(_describe(lagging)[:_MAX_CAUSES])
        yield f"the backup of {plural(len(lagging), 'partition')} lagged, so more of their records are missing: {causes}"
    groups = _groups_moved_back(plan, lagging)
    if groups:
        names = first_names(groups, _MAX_GROUPS)
        yield f"{plural(len(groups), 'group')} moved back in partitions that lagged, and will repeat work: {names}"
    basis = plan.state.at_point
    if basis is None:
        return
    if not basis.verdict.is_whole:
        yield f"transactions that wrote to {basis.verdict.culprits} may be split"
    topic_names = {topic.keys.topic_id: topic.keys.topic for topic in plan.copied_topics}
    deleted_splits = sorted(
        f"{topic_names[topic_id]}-{index}"
        for topic_id, index in basis.verdict.deleted_splits
        if topic_id in topic_names
    )
    if deleted_splits:
        yield f"transactions that wrote to {first_names(deleted_splits)} may be split after an undelete"
    if basis.passed_over is not None:
        time = format_time(basis.passed_over.taken_at_ms)
        yield (
            f"the tail of {time} is newer, but may split transactions that wrote to {basis.passed_over.culprits}; "
            "to use it anyway, restore again and select that time"
        )


def _describe(lagging: Mapping[PartitionKeys, Lag]) -> list[str]:
    """Return a clause for each cause and time, with the longest lag first."""
    names_by_lag: dict[Lag, list[str]] = {}
    for keys, lag in sorted(lagging.items(), key=lambda item: (item[1].since_ms, item[0])):
        names_by_lag.setdefault(lag, []).append(f"{keys.topic}-{keys.partition}")
    clauses = []
    for lag, names in names_by_lag.items():
        since = format_time(lag.since_ms) if lag.since_ms else "an unknown time"
        clauses.append(f"{first_names(names)} since {since} ({lag.reason})")
    return clauses


def _groups_moved_back(plan: RestorePlan, lagging: Mapping[PartitionKeys, Lag]) -> list[str]:
    """Return the consumer groups and share groups whose offsets were after the end of a partition that lags."""
    ends = {}
    for partition in plan.copied_partitions:
        keys = partition.keys._replace(cluster_id=plan.source.cluster_id)
        if keys in lagging:
            # The state of share groups identifies a topic by its id.
            for topic in (keys.topic, str(keys.topic_id)):
                ends[TopicPartition(topic, keys.partition)] = keys.topic_id, partition.manifest.end_offset
    snapshots = [
        partition.offsets for topic in plan.found for partition in topic.partitions if partition.offsets
    ]
    groups = set()
    for snapshot in snapshots:
        for group, offsets in snapshot.groups.items():
            for where in filter(ends.__contains__, offsets):
                topic_id, end_offset = ends[where]
                if offsets[where].topic_id in (None, topic_id) and offsets[where].offset > end_offset:
                    groups.add(group)
    return sorted(groups)
