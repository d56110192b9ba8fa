"""Judges how current a backup is. This module does no I/O.

The age of the last upload proves nothing, because an idle cluster uploads no records. Every running cluster rewrites its
cluster record at a fixed interval, however, so the age of that record shows whether the bucket still receives writes.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import StrEnum
from typing import Final, NamedTuple

from strandline_cli.restore.copy import Copy
from strandline_cli.restore.target import matches_flush
from strandline_cli.text import short_age
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.cluster_record import REFRESH_INTERVAL_MS, ClusterRecord
from strandline_tiered.formats.restore_point import Point

MAX_RECORD_AGE_MS: Final = 6 * REFRESH_INTERVAL_MS
"""This allows for two missed rewrites, and for a replica of the bucket that lags by 15 minutes."""


class Basis(StrEnum):
    """The event to which a restore returns."""

    POINT = "restore point"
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


def loss_of(copy: Copy, now_ms: int) -> Loss:
    """Return what the planned restore does not bring back."""
    topics = copy.topics.topics
    partitions = [partition for topic in topics for partition in topic.partitions]
    known_offsets = sum(partition.gap for partition in partitions)
    known_offsets += sum(copy.state.left_behind.get(topic.keys.topic_id, 0) for topic in topics)
    if copy.state.point is not None:
        return Loss(Basis.POINT, copy.state.point.taken_at_ms, now_ms, known_offsets)
    record = copy.source.stored.record
    if record is not None and record.flush is not None and matches_flush(copy.source, copy.found):
        return Loss(Basis.FLUSH, record.flush.requested_at_ms, now_ms, known_offsets)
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
