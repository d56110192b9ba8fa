"""Judges how current a backup is. This module does no I/O.

The age of the last upload proves nothing, because an idle cluster uploads no records. Every running cluster rewrites its
cluster record at a fixed interval, however, so the age of that record shows whether the bucket still receives writes.
If only some partitions cannot upload, the restore point names them.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import StrEnum
from typing import Final, NamedTuple

from strandline_broker.tiering.flush_progress import OPEN_TRANSACTION
from strandline_broker.tiering.points.attempt import FOLLOWING, JUST_CREATED
from strandline_broker.tiering.points.frozen import LEADER_CHANGED, NOT_SERVING
from strandline_broker.tiering.tails.attempt import DELETED
from strandline_cli.restore.copy import Copy
from strandline_cli.restore.tails.extender import id_of
from strandline_cli.restore.target import matches_flush
from strandline_cli.text import short_age
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.cluster_record import REFRESH_INTERVAL_MS, ClusterRecord
from strandline_tiered.formats.restore_point import OPTED_OUT, Point

MAX_RECORD_AGE_MS: Final = 6 * REFRESH_INTERVAL_MS
"""This allows for two missed rewrites, and for a replica of the bucket that lags by 15 minutes."""
MAX_BLOCKED_MS: Final = 1_800_000
"""A blocked partition's last upload may precede the restore point by this much, which allows for a short outage."""
_ROUTINE_REASONS: Final = frozenset(
    (OPTED_OUT, FOLLOWING, JUST_CREATED, LEADER_CHANGED, NOT_SERVING, DELETED)
)
"""The reasons for which a restore point leaves out partitions of a healthy cluster."""


class Basis(StrEnum):
    """The event to which a restore returns."""

    POINT = "restore point"
    TAIL = "last tail"
    FLUSH = "flush"
    UPLOAD = "last upload"


class Loss(NamedTuple):
    """What a disaster would have lost at the moment when the drill read the bucket."""

    basis: Basis
    since_ms: int | None
    """The time of `basis`, after which all records are lost. None if nothing was uploaded."""
    judged_at_ms: int
    known_offsets: int
    """The lost offsets that the bucket knows of. It cannot know of later writes."""


class _BlockedPartition(NamedTuple):
    """A partition that the restore point leaves out because it is offline or cannot upload."""

    name: str
    reason: str
    uploaded_at_ms: int
    """The time of its newest manifest, or of its topic's manifest if it has uploaded nothing."""


def _blocked_partitions(copy: Copy) -> Iterator[_BlockedPartition]:
    reasons = copy.state.point.uncovered if copy.state.point else {}
    for topic in copy.topics.topics:
        for partition in topic.partitions:
            keys = partition.keys
            reason = reasons.get((keys.topic_id, keys.partition))
            if reason is not None and reason not in _ROUTINE_REASONS:
                uploaded_at_ms = partition.manifest.written_at_ms or topic.manifest.written_at_ms
                yield _BlockedPartition(f"{keys.topic}-{keys.partition}", reason, uploaded_at_ms)


def blocked_upload_problems(copy: Copy) -> Iterator[str]:
    """Yield a problem for each partition whose uploads have stopped, although the cluster still takes restore points."""
    point = copy.state.point
    if point is None:
        return
    for partition in _blocked_partitions(copy):
        if partition.reason.startswith(OPEN_TRANSACTION):
            continue  # The partition may have been idle until that transaction, which its timeout will end.
        if point.taken_at_ms - partition.uploaded_at_ms > MAX_BLOCKED_MS:
            yield (
                f"uploads of {partition.name} have stopped ({partition.reason}), and the bucket has nothing after "
                f"{format_time(partition.uploaded_at_ms)}. See the Cluster's status.restorePoint"
            )


def loss_of(copy: Copy, now_ms: int) -> Loss:
    """Return what the planned restore does not bring back."""
    topics = copy.topics.topics
    partitions = [partition for topic in topics for partition in topic.partitions]
    known_offsets = sum(partition.gap for partition in partitions)
    known_offsets += sum(copy.state.left_behind.get(topic.keys.topic_id, 0) for topic in topics)
    if copy.state.point is not None:
        taken_at_ms = copy.state.point.taken_at_ms
        since_ms = min([taken_at_ms, *(blocked.uploaded_at_ms for blocked in _blocked_partitions(copy))])
        basis = Basis.TAIL if copy.state.tail_count else Basis.POINT
        return Loss(basis if since_ms == taken_at_ms else Basis.UPLOAD, since_ms, now_ms, known_offsets)
    record = copy.source.stored.record
    if record is not None and record.flush is not None and matches_flush(copy.source, copy.found):
        return Loss(Basis.FLUSH, record.flush.requested_at_ms, now_ms, known_offsets)
    tail = copy.state.tails.complete_tail if copy.state.tails is not None else None
    if tail is not None and not any(id_of(partition.keys) in tail.uncovered for partition in partitions):
        return Loss(Basis.TAIL, tail.head.taken_at_ms, now_ms, known_offsets)
    times_ms = [partition.manifest.written_at_ms for partition in partitions if partition.manifest.end_offset]
    return Loss(Basis.UPLOAD, max(times_ms, default=None), now_ms, known_offsets)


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
