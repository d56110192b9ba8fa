"""Turns a cluster's newest objects into those of a restore point, so that `restore_plan` can plan either (design 7.8).

| partition | restored as |
|---|---|
| covered by the point | its named manifest, up to the cut |
| named as uncovered | its newest manifest |
| unknown to the point, so created after it | empty |
| of an internal topic | the point's snapshot of offsets, or empty |

Topic manifests are always the newest ones.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from typing import NamedTuple
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import SegmentName, TopicKeys
from strandline_tiered.formats.manifest import Manifest, PageRef, Part, empty_manifest
from strandline_tiered.formats.point_cut import Cut, Derivation
from strandline_tiered.formats.restore_point import Point, load_parts
from strandline_tiered.reading.inspection import read_manifest, read_page
from strandline_tiered.restore.plan import FoundPartition, FoundTopic
from strandline_tiered.restore.point_objects import derive, first_changed_offset
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore
from strandline_tiered.stores.workers import for_each

READS_AT_ONCE = 16


class AtPoint(NamedTuple):
    """The topics as of a point. `left_behind` has the number of uploaded offsets after the point, by topic id."""

    topics: list[FoundTopic]
    left_behind: Counter[UUID]


async def at_point(
    store: ObjectStore, cluster_id: UUID, point: Point, newest: Sequence[FoundTopic]
) -> AtPoint:
    """Return the topics as of a point. `newest` must have been read after the point. Only reads.

    Raises FormatError or NoSuchObject for a part, and Rejected, Unavailable. Any other unreadable object becomes the
    `problem` of its partition.
    """
    cuts, offsets = await load_parts(store, cluster_id, point)
    topics = {topic.keys.topic_id: topic for topic in newest}
    found = {(topic.keys.topic_id, one.keys.partition): one for topic in newest for one in topic.partitions}
    # A partition that the point needs must not disappear silently with its objects.
    for topic_id, index in (*offsets, *(key for key, cut in cuts.items() if cut.manifest is not None)):
        if topic_id not in topics and topic_id in point.topics:
            topics[topic_id] = FoundTopic(TopicKeys(cluster_id, point.topics[topic_id].name, topic_id), 0)
        if topic_id in topics and not topics[topic_id].is_purged:
            found.setdefault((topic_id, index), FoundPartition(topics[topic_id].keys.partition(index), 0))
    partitions: dict[UUID, list[FoundPartition]] = {topic_id: [] for topic_id in topics}
    left_behind: Counter[UUID] = Counter()

    async def visit(latest: FoundPartition) -> None:
        key = topic_id, _ = latest.keys.topic_id, latest.keys.partition
        if key in point.uncovered or topics[topic_id].is_purged:
            restored = latest
        elif key in cuts:
            restored = await _cut_partition(store, latest, cuts[key], point.taken_at_ms)
        else:
            restored = FoundPartition(latest.keys, latest.highest_epoch, offsets=offsets.get(key))
        partitions[topic_id].append(restored)
        if latest.manifest is not None and restored is not latest:
            end_offset = max(cuts[key].end_offset if key in cuts else 0, latest.manifest.log_start)
            left_behind[topic_id] += max(0, latest.manifest.end_offset - end_offset)

    async def all_partitions() -> AsyncIterator[FoundPartition]:
        for partition in found.values():
            yield partition

    await for_each(all_partitions(), visit, at_once=READS_AT_ONCE)
    cut_topics = (
        replace(topic, partitions=tuple(sorted(partitions[topic_id], key=lambda one: one.keys.partition)))
        for topic_id, topic in topics.items()
    )
    return AtPoint(sorted(cut_topics, key=lambda topic: topic.keys), left_behind)


async def _cut_partition(
    store: ObjectStore, latest: FoundPartition, cut: Cut, taken_at_ms: int
) -> FoundPartition:
    keys = latest.keys
    if cut.manifest is None:
        empty = replace(
            empty_manifest(keys.topic_id, keys.partition, cut.end_offset), written_at_ms=taken_at_ms
        )
        return FoundPartition(keys, latest.highest_epoch, empty if cut.end_offset else None)
    try:
        if latest.manifest is not None and latest.manifest.name == cut.manifest:
            manifest, pages = latest.manifest, latest.pages
        else:
            manifest = await read_manifest(store, keys, cut.manifest)
            pages = {
                part.name: latest.pages.get(part.name) or await read_page(store, keys, part)
                for part in manifest.parts
                if isinstance(part, PageRef)
            }
        return await _cut_manifest(store, FoundPartition(keys, latest.highest_epoch, manifest, pages), cut)
    except (FormatError, NoSuchObject) as error:
        return FoundPartition(keys, latest.highest_epoch, problem=_problem(keys.key(cut.manifest), error))


def _problem(manifest_key: str, error: Exception) -> str:
    cause = f"{error} is missing" if isinstance(error, NoSuchObject) else error
    return f"the restore point needs {manifest_key} and its objects, but {cause}"


async def _cut_manifest(store: ObjectStore, named: FoundPartition, cut: Cut) -> FoundPartition:
    """Return the partition without the records from the cut on. Raises FormatError, ObjectStoreError."""
    manifest = named.manifest
    assert manifest is not None, "the caller has read it"
    if not manifest.log_start < cut.end_offset <= manifest.end_offset:
        raise FormatError(f"it does not contain the records below offset {cut.end_offset}")
    unchanged_end = max(first_changed_offset(cut), manifest.log_start)
    parts: list[Part] = []
    derived: dict[SegmentName, Derivation] = {}
    for part in manifest.parts:
        if part.end_offset <= unchanged_end:
            parts.append(part)
            continue
        for entry in named.pages[part.name] if isinstance(part, PageRef) else (part,):
            if entry.end_offset <= unchanged_end:
                parts.append(entry)
            elif entry.start_offset < cut.end_offset:
                derivation = Derivation(entry, cut)
                try:
                    new = (await derive(store, entry.key(named.keys), derivation)).entry
                    derived[new.name] = derivation
                except (FormatError, NoSuchObject) as error:
                    new = replace(entry, end_offset=min(entry.end_offset, cut.end_offset))
                    problem = _problem(named.keys.key(manifest.name), error)
                    named = replace(named, problem=problem, unreadable=named.unreadable | {entry.name})
                parts.append(new)
    return replace(named, manifest=_ending_at(manifest, parts, cut.end_offset), derived=derived)


def _ending_at(manifest: Manifest, parts: Sequence[Part], end_offset: int) -> Manifest:
    epochs = tuple(epoch for epoch in manifest.epochs if epoch.start_offset < end_offset)
    return replace(
        manifest, parts=tuple(parts), end_offset=end_offset, high_watermark=end_offset, epochs=epochs
    )


async def write_after_expiry(
    store: ObjectStore, cluster_id: UUID, point: Point, newest: Sequence[FoundTopic]
) -> int | None:
    """Return the time of a manifest that shows that the cluster ran on without replacing the point, or None.

    A manifest's time comes from its leader's clock, which may have been ahead. It therefore counts only if the manifest is
    newer than the one that the point names, and if that one does not show the same error. Raises like `at_point`.
    """
    suspects = [
        (partition.keys, partition.manifest)
        for topic in newest
        for partition in topic.partitions
        if partition.manifest is not None
        and partition.manifest.written_at_ms > point.expires_at_ms
        and not topic.is_deleted
    ]
    if not suspects:
        return None
    cuts = (await load_parts(store, cluster_id, point)).cuts
    for keys, manifest in sorted(suspects, key=lambda suspect: -suspect[1].written_at_ms):
        partition_id = (keys.topic_id, keys.partition)
        cut = cuts.get(partition_id, Cut(0))
        if partition_id in point.uncovered or (
            cut.manifest is None and manifest.upload_from <= cut.end_offset
        ):
            continue
        if cut.manifest is not None:
            if manifest.name <= cut.manifest:
                continue
            with contextlib.suppress(FormatError, NoSuchObject):
                named = await read_manifest(store, keys, cut.manifest)
                if (
                    0
                    <= manifest.written_at_ms - named.written_at_ms
                    <= point.expires_at_ms - point.taken_at_ms
                ):
                    continue
        return manifest.written_at_ms
    return None
