"""Judges how current a backup is. This module does no I/O.

The age of the last upload proves nothing, because an idle cluster uploads no records. Every running cluster rewrites its
cluster record at a fixed interval, however, so the age of that record shows whether the bucket still receives writes.
If only some partitions cannot upload, the restore point names them.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import Final, NamedTuple

from strandline_backup.restore.basis import AtPoint, Flushed
from strandline_backup.restore.planning import RestorePlan
from strandline_backup.restore.tails.extender import id_of
from strandline_broker.backup.flush_progress import OPEN_TRANSACTION
from strandline_client.text import short_age
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.cluster_record import REFRESH_INTERVAL_MS, ClusterRecord
from strandline_tiered.formats.restore_point import Point
from strandline_tiered.formats.uncovered import Uncovered

MAX_RECORD_AGE_MS: Final = 6 * REFRESH_INTERVAL_MS
"""This allows for two missed rewrites, and for a replica of the bucket that lags by 15 minutes."""
MAX_BLOCKED_MS: Final = 1_800_000
"""A blocked partition's last upload may precede the restore point by this much, which allows for a short outage."""
MAX_TAIL_AGE_MS: Final = 60_000
"""The last tail may precede the cluster record by this much, or by three intervals between tails if that is longer."""
_ROUTINE_REASONS: Final = frozenset(Uncovered)
"""The reasons for which a restore point leaves out partitions of a healthy cluster."""


class LastBackup(StrEnum):
    """The event to which a restore returns."""

    POINT = "restore point"
    TAIL = "last tail"
    FLUSH = "flush"
    UPLOAD = "last upload"


class Loss(NamedTuple):
    """What a disaster would have lost at the moment when the drill read the bucket."""

    basis: LastBackup
    since_ms: int | None
    """The time of `basis`, after which all records are lost. None if nothing was uploaded."""
    judged_at_ms: int
    known_offsets: int
    """The lost offsets that the bucket knows of. It cannot know of later writes."""


class _BlockedPartition(NamedTuple):
    """A partition that lags, or that the restore point leaves out because it is offline or cannot upload."""

    name: str
    reason: str
    uploaded_at_ms: int
    """Since when it lags, or else the time of its newest manifest, or else that of its topic's manifest."""


def _blocked_partitions(plan: RestorePlan) -> Iterator[_BlockedPartition]:
    point, lagging = plan.state.point, plan.lagging
    uncovered = point.uncovered if point else {}
    ends = (point.ends if point else None) or {}
    for topic in plan.topics.topics:
        for partition in topic.partitions:
            keys = partition.keys._replace(cluster_id=plan.source.cluster_id)
            name, uploaded_at_ms = f"{keys.topic}-{keys.partition}", partition.manifest.written_at_ms
            lag, reason = lagging.get(keys), uncovered.get(id_of(keys))
            if lag is not None and lag.since_ms:
                yield _BlockedPartition(name, lag.reason, lag.since_ms)
            elif reason is not None and reason not in _ROUTINE_REASONS and id_of(keys) not in ends:
                yield _BlockedPartition(name, reason, uploaded_at_ms or topic.manifest.written_at_ms)


def blocked_upload_problems(plan: RestorePlan) -> Iterator[str]:
    """Yield a problem for each partition whose uploads have stopped, although the cluster still takes restore points."""
    point = plan.state.point
    if point is None:
        return
    for partition in _blocked_partitions(plan):
        if partition.reason.startswith(OPEN_TRANSACTION):
            continue  # The partition may have been idle until that transaction, which its timeout will end.
        if point.taken_at_ms - partition.uploaded_at_ms > MAX_BLOCKED_MS:
            yield (
                f"uploads of {partition.name} have stopped ({partition.reason}), and the bucket has nothing after "
                f"{format_time(partition.uploaded_at_ms)}. See the Cluster's status.restorePoint"
            )


def stopped_tail_problems(plan: RestorePlan) -> Iterator[str]:
    """Yield a problem if the cluster record shows that the cluster kept running after its tails had stopped."""
    point, record = plan.state.tails.point, plan.source.stored.record
    if point is None or record is None or not point.tail_interval_ms or isinstance(plan.basis, Flushed):
        return
    last_ms = max([point.taken_at_ms, *(head.taken_at_ms for head in plan.state.tails.readable)])
    if record.written_at_ms - last_ms > max(MAX_TAIL_AGE_MS, 3 * point.tail_interval_ms):
        yield (
            f"the tails stopped at {format_time(last_ms)}, although the cluster was running at "
            f"{format_time(record.written_at_ms)}. See the Cluster's status.restorePoint"
        )


def loss_of(plan: RestorePlan, now_ms: int) -> Loss:
    """Return what the planned restore does not bring back."""
    topics, basis = plan.topics.topics, plan.basis
    partitions = [partition for topic in topics for partition in topic.partitions]
    known_offsets = sum(partition.gap for partition in partitions)
    if isinstance(basis, AtPoint):
        known_offsets += sum(basis.left_behind.get(topic.keys.topic_id, 0) for topic in topics)
        since_ms = min(
            [basis.restored_at_ms, *(blocked.uploaded_at_ms for blocked in _blocked_partitions(plan))]
        )
        event = LastBackup.TAIL if basis.chain.heads else LastBackup.POINT
        return Loss(
            event if since_ms == basis.restored_at_ms else LastBackup.UPLOAD, since_ms, now_ms, known_offsets
        )
    if isinstance(basis, Flushed):
        return Loss(LastBackup.FLUSH, basis.restored_at_ms, now_ms, known_offsets)
    tail = basis.tail
    if tail is not None and not any(id_of(partition.keys) in tail.uncovered for partition in partitions):
        since_ms = min(
            [tail.head.taken_at_ms, *(lag.since_ms for lag in plan.lagging.values() if lag.since_ms)]
        )
        return Loss(LastBackup.TAIL, since_ms, now_ms, known_offsets)
    return Loss(LastBackup.UPLOAD, basis.restored_at_ms, now_ms, known_offsets)


def staleness_problems(record: ClusterRecord | None, point: Point | None, now_ms: int) -> Iterator[str]:
    """Yield the signs that the backup no longer follows its cluster. `point` is the one that is restored, if any."""
    if record is None:
        yield "the bucket has no cluster record, so the ACLs and the backup's age are unknown; upgrade the brokers"
        return
    age_ms = now_ms - record.written_at_ms
    if age_ms > MAX_RECORD_AGE_MS:
        yield (
            f"uploads stopped {short_age(age_ms)} ago: the cluster record is from {format_time(record.written_at_ms)}, "
            f"and a running cluster rewrites it every {short_age(REFRESH_INTERVAL_MS)}. Check that the cluster runs "
            "and can write to its bucket, and that a replica of the bucket still receives objects"
        )
    if point is not None and record.written_at_ms > point.expires_at_ms:
        yield (
            f"the restore point of {format_time(point.taken_at_ms)} is overdue, because the cluster was running at "
            f"{format_time(record.written_at_ms)}. See the Cluster's status.restorePoint"
        )
