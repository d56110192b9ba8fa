"""Checks the objects that were uploaded after the restore point. This module only reads.

A drill restores the point by default, but a Cluster's default is to restore all uploads. That restore also needs the newest
manifests, snapshots and segments.
"""

from collections.abc import Iterator, Sequence

from strandline_backup.drill.digest import Span, digest_span
from strandline_backup.drill.promise import Promise, promised_partition
from strandline_backup.restore.plan import FoundPartition, FoundTopic
from strandline_backup.restore.source import Source
from strandline_backup.restore.target import check_point
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.restore_point import Point
from strandline_tiered.stores.object_slots import OBJECTS_AT_ONCE, ObjectSlots
from strandline_tiered.stores.object_store import NoSuchObject
from strandline_tiered.stores.workers import run_workers


async def find_damage_after_point(
    source: Source, point: Point, topics: Sequence[FoundTopic], promise: Promise, slots: ObjectSlots
) -> list[str]:
    """Describe each unusable object that `promise` does not need. Raises SourceChangedError, ObjectStoreError."""
    partitions = [partition for topic in topics for partition in topic.partitions]
    damage = [partition.problem for partition in partitions if partition.problem]
    missing: list[str] = []
    remaining = _unpromised_spans(partitions, promise)

    async def work() -> None:
        for span in remaining:
            try:
                async with slots.slot(span.entry.object_bytes):
                    await digest_span(source.bucket, span)
            except FormatError as error:
                damage.append(str(error))
            except NoSuchObject:
                missing.append(f"{span.key} is missing")

    await run_workers(OBJECTS_AT_ONCE, work)
    if missing:
        # A running source may delete these segments, but only after it has stored its next point.
        await check_point(source, point)
    return sorted(damage + missing)


def _unpromised_spans(partitions: Sequence[FoundPartition], promise: Promise) -> Iterator[Span]:
    promised_keys = {span.key for span in promise.spans()}
    for partition in partitions:
        spans = promised_partition(partition).spans
        yield from (span for span in spans if isinstance(span, Span) and span.key not in promised_keys)
