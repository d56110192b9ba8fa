"""Rewinds the topics that were found in a bucket to a restore point (docs/design/backup.md#restore-points).

A restore first reads each partition's newest manifest. `at_point` converts that result into the state at the point. Both
have the same form, so `plan` needs no separate logic for points.

Partitions upload independently, so their newest manifests may contain only a part of a transaction. A restore point
avoids that. For each partition that it covers, it has a *cut*: the offset at which the restored log ends, and the name
of a manifest that reaches this offset.

For example, a manifest lists the segments [0, 100), [100, 200) and [200, 300), and the cut is at 150. The first segment
is restored as it is, and the third is dropped. The second is replaced by a *derived* segment [100, 150).

| partition | restored as |
|---|---|
| covered by the point | the manifest that the cut names, up to the cut |
| covered with pieces | the manifest that the cut names, which `tails.at_tail` then extends to the cut |
| named as uncovered | its newest manifest |
| unknown to the point, so created after it | empty |
| of an internal topic | the point's snapshot of offsets, or empty |

Topic manifests are always the newest ones. `with_unrecorded_deletions` corrects those that contradict the cut.
"""

from collections import Counter
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple
from uuid import UUID

from strandline_backup.restore.plan import FoundPartition, FoundTopic
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import ManifestName, PageName, PartitionKeys, SegmentName, TopicKeys
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef, Part, empty_manifest
from strandline_tiered.formats.point_cut import Cut, Derivation
from strandline_tiered.formats.point_objects import derive, first_changed_offset
from strandline_tiered.formats.restore_point import PartitionId, Point, load_parts
from strandline_tiered.formats.uncovered import OFFLINE
from strandline_tiered.reading.inspection import read_manifest, read_page
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore
from strandline_tiered.stores.workers import for_each

READS_AT_ONCE = 16
_MAX_BUCKET_SKEW_MS = 30_000
"""How far a bucket's correct modification time may be behind a broker's clock."""


class Rewound(NamedTuple):
    """The topics as they were at a restore point."""

    topics: list[FoundTopic]
    left_behind: Counter[UUID]
    """By topic id, the number of offsets that are in the bucket but are not restored, because they come after the point."""


async def at_point(
    store: ObjectStore, cluster_id: UUID, point: Point, newest: Sequence[FoundTopic]
) -> Rewound:
    """Return the topics as they were at `point`. Only reads.

    `newest` is the result of `read_cluster`, and must have been read after the point was read. The point stores its cuts
    and group offsets in separate objects, called its parts. If one of them is unreadable, this function raises
    FormatError or NoSuchObject. Any other unreadable object becomes the `problem` of its partition. Also raises
    Rejected, Unavailable.
    """
    cuts, snapshots = await load_parts(store, cluster_id, point)
    topics = {topic.keys.topic_id: topic for topic in newest}
    newest_partitions: dict[PartitionId, FoundPartition] = {}
    for topic in newest:
        for partition in topic.partitions:
            newest_partitions[topic.keys.topic_id, partition.keys.partition] = partition
    with_records = [partition_id for partition_id, cut in cuts.items() if cut.manifest is not None]
    _add_vanished_partitions(
        cluster_id, point, [*snapshots, *with_records, *point.pieces], topics, newest_partitions
    )

    restored_by_topic: dict[UUID, list[FoundPartition]] = {topic_id: [] for topic_id in topics}
    left_behind: Counter[UUID] = Counter()

    async def rewind(latest: FoundPartition) -> None:
        topic_id = latest.keys.topic_id
        partition_id = (topic_id, latest.keys.partition)
        if partition_id in point.uncovered or topics[topic_id].is_purged:
            restored_by_topic[topic_id].append(latest)
            return
        if partition_id in cuts:
            cut = cuts[partition_id]
            restored = await _cut_partition(store, latest, cut, point)
            end_offset = cut.end_offset
        else:
            # The partition was created after the point, or belongs to an internal topic.
            restored = FoundPartition(latest.keys, latest.highest_epoch, offsets=snapshots.get(partition_id))
            end_offset = 0
        restored_by_topic[topic_id].append(restored)
        if latest.manifest is not None:
            left_behind[topic_id] += count_offsets_from(latest.manifest, end_offset)

    async def all_partitions() -> AsyncIterator[FoundPartition]:
        for partition in newest_partitions.values():
            yield partition

    await for_each(all_partitions(), rewind, at_once=READS_AT_ONCE)
    restored_topics: list[FoundTopic] = []
    for topic_id, topic in topics.items():
        partitions = sorted(restored_by_topic[topic_id], key=lambda partition: partition.keys.partition)
        restored_topics.append(replace(topic, partitions=tuple(partitions)))
    return Rewound(sorted(restored_topics, key=lambda topic: topic.keys), left_behind)


def _add_vanished_partitions(
    cluster_id: UUID,
    point: Point,
    needed: Sequence[PartitionId],
    topics: dict[UUID, FoundTopic],
    partitions: dict[PartitionId, FoundPartition],
) -> None:
    """Add placeholders to `topics` and `partitions` for the `needed` partitions that have no objects any more.

    Without a placeholder, the restore would silently omit such a partition instead of reporting the loss.
    """
    for topic_id, index in needed:
        if topic_id not in topics:
            if topic_id not in point.topics:
                continue
            topic_keys = TopicKeys(cluster_id, point.topics[topic_id].name, topic_id)
            topics[topic_id] = FoundTopic(topic_keys, highest_epoch=0)
        topic = topics[topic_id]
        if not topic.is_purged:
            placeholder = FoundPartition(topic.keys.partition(index), highest_epoch=0)
            partitions.setdefault((topic_id, index), placeholder)


def with_unrecorded_deletions(
    point: Point, topics: Sequence[FoundTopic], deleted_splits: Iterable[PartitionId]
) -> list[FoundTopic]:
    """Return the topics with the deletions and undeletes that a cut shows and their topic manifests lack.

    The cut overrules a manifest in two cases:

    - The topic has a partition in `deleted_splits` (see `Verdict`), so it would show a part of a transaction if it were
      live. Its tombstone may not have been stored yet, or the topic may have been undeleted after the cut.
    - Partition 0 is offline, and the manifest is older than the cut. The source ran 0.7.0, or the substitute's write
      failed.
    """
    splitting_ids = {topic_id for topic_id, _ in deleted_splits}
    return [
        _with_state_of_cut(point, topic)
        if topic.keys.topic_id in splitting_ids or _may_be_outdated(point, topic)
        else topic
        for topic in topics
    ]


def _may_be_outdated(point: Point, topic: FoundTopic) -> bool:
    """Return whether partition 0 is offline in the cut, and no broker has written the topic manifest since the cut."""
    lag = point.lagging.get((topic.keys.topic_id, 0))
    if topic.manifest is None or lag is None or lag.reason != OFFLINE:
        return False
    return topic.manifest.written_at_ms <= point.taken_at_ms


def _with_state_of_cut(point: Point, topic: FoundTopic) -> FoundTopic:
    """Return the topic as deleted or live, as the cut shows it. A purged topic stays purged."""
    is_deleted_in_cut = topic.keys.topic_id not in point.topics
    if topic.manifest is None or topic.is_purged or topic.is_deleted == is_deleted_in_cut:
        return topic
    deleted_at_ms = point.taken_at_ms if is_deleted_in_cut else None
    return replace(topic, manifest=replace(topic.manifest, deleted_at_ms=deleted_at_ms))


def count_offsets_from(manifest: Manifest, offset: int) -> int:
    """Return how many of the manifest's retained offsets are at or after `offset`."""
    first_offset = max(offset, manifest.log_start)
    return max(0, manifest.end_offset - first_offset)


async def _cut_partition(
    store: ObjectStore, latest: FoundPartition, cut: Cut, point: Point
) -> FoundPartition:
    """Return the partition as of its cut. If an object is unreadable, the result has a `problem`."""
    uncut = await read_uncut(store, latest, cut, point)
    if cut.manifest is None or uncut.problem or _has_pieces(point, latest):
        return uncut
    try:
        return await cut_manifest(store, uncut, cut)
    except FormatError as error:
        return _with_problem(latest, cut.manifest, error)


async def read_uncut(store: ObjectStore, latest: FoundPartition, cut: Cut, point: Point) -> FoundPartition:
    """Return the partition with the whole manifest that a cut names. If that is unreadable, the result has a `problem`."""
    if cut.manifest is None:
        return emptied(latest, 0 if _has_pieces(point, latest) else cut.end_offset, point.taken_at_ms)
    try:
        return await _read_with_manifest(store, latest, cut.manifest)
    except (FormatError, NoSuchObject) as error:
        return _with_problem(latest, cut.manifest, error)


def _has_pieces(point: Point, partition: FoundPartition) -> bool:
    return (partition.keys.topic_id, partition.keys.partition) in point.pieces


def emptied(partition: FoundPartition, end_offset: int, taken_at_ms: int) -> FoundPartition:
    """Return a partition in which no record is left below a cut. An empty manifest preserves the end offset."""
    keys = partition.keys
    if end_offset == 0:
        return FoundPartition(keys, partition.highest_epoch)
    empty = empty_manifest(keys.topic_id, keys.partition, end_offset)
    return FoundPartition(keys, partition.highest_epoch, replace(empty, written_at_ms=taken_at_ms))


def _with_problem(latest: FoundPartition, name: ManifestName, error: Exception) -> FoundPartition:
    return FoundPartition(latest.keys, latest.highest_epoch, problem=_problem(latest.keys.key(name), error))


async def _read_with_manifest(
    store: ObjectStore, latest: FoundPartition, name: ManifestName
) -> FoundPartition:
    """Return the partition as the manifest `name` describes it. Reads only the objects that `latest` lacks."""
    keys = latest.keys
    if latest.manifest is not None and latest.manifest.name == name:
        return FoundPartition(keys, latest.highest_epoch, latest.manifest, latest.pages)
    manifest = await read_manifest(store, keys, name)
    pages: dict[PageName, tuple[Entry, ...]] = {}
    for part in manifest.parts:
        if isinstance(part, PageRef):
            entries = latest.pages.get(part.name)
            if not entries:
                entries = await read_page(store, keys, part)
            pages[part.name] = entries
    return FoundPartition(keys, latest.highest_epoch, manifest, pages)


def _problem(manifest_key: str, error: Exception) -> str:
    cause = f"{error} is missing" if isinstance(error, NoSuchObject) else error
    return f"the restore point needs {manifest_key} and its objects, but {cause}"


async def cut_manifest(store: ObjectStore, partition: FoundPartition, cut: Cut) -> FoundPartition:
    """Return the partition without the records from the cut on. Raises FormatError, ObjectStoreError."""
    manifest = partition.manifest
    assert manifest is not None, "the caller has read it"
    if not manifest.log_start < cut.end_offset <= manifest.end_offset:
        raise FormatError(f"it does not contain the records below offset {cut.end_offset}")
    # Segments that end at or before `unchanged_end` are restored as they are. A later segment contains the cut, or may
    # overlap a transaction that is open at the cut and must be aborted, so a new object is derived from it.
    unchanged_end = max(first_changed_offset(cut), manifest.log_start)
    parts: list[Part] = []
    derived: dict[SegmentName, Derivation] = dict(partition.derived)
    for part in manifest.parts:
        if part.end_offset <= unchanged_end:
            parts.append(part)
            continue
        for entry in partition.entries_of(part):
            if entry.end_offset <= unchanged_end:
                parts.append(entry)
                continue
            if entry.start_offset >= cut.end_offset:
                continue  # All of its records came after the point.
            derivation = Derivation(entry, cut)
            try:
                derived_object = await derive(store, entry.key(partition.keys), derivation)
            except (FormatError, NoSuchObject) as error:
                # The entry stays in the manifest, so that a restore that allows gaps can replace it.
                parts.append(replace(entry, end_offset=min(entry.end_offset, cut.end_offset)))
                problem = _problem(partition.keys.key(manifest.name), error)
                partition = replace(
                    partition, problem=problem, unreadable=partition.unreadable | {entry.name}
                )
            else:
                parts.append(derived_object.entry)
                derived[derived_object.entry.name] = derivation
    return replace(partition, manifest=_ending_at(manifest, parts, cut.end_offset), derived=derived)


def _ending_at(manifest: Manifest, parts: Sequence[Part], end_offset: int) -> Manifest:
    epochs = tuple(epoch for epoch in manifest.epochs if epoch.start_offset < end_offset)
    return replace(
        manifest, parts=tuple(parts), end_offset=end_offset, high_watermark=end_offset, epochs=epochs
    )


class _LateManifest(NamedTuple):
    """The newest manifest of a partition, whose timestamp is after the expiry of the point."""

    keys: PartitionKeys
    manifest: Manifest


async def write_after_expiry(
    store: ObjectStore, cluster_id: UUID, point: Point, newest: Sequence[FoundTopic]
) -> int | None:
    """Return the time of a manifest that the cluster wrote after the point expired, or None. Raises like `at_point`.

    A running cluster replaces or withdraws its point before the point expires. A later write therefore means that the
    point is outdated.
    """
    late_manifests: list[_LateManifest] = []
    for topic in newest:
        if topic.is_deleted:
            continue
        for partition in topic.partitions:
            manifest = partition.manifest
            if manifest is not None and manifest.written_at_ms > point.expires_at_ms:
                late_manifests.append(_LateManifest(partition.keys, manifest))
    if not late_manifests:
        return None
    cuts = (await load_parts(store, cluster_id, point, with_offsets=False)).cuts
    late_manifests.sort(key=lambda late: late.manifest.written_at_ms, reverse=True)
    for late in late_manifests:
        if not await _proves_late_write(store, point, cuts, late):
            continue
        if not await _arrived_in_time(store, cluster_id, point, late):
            return late.manifest.written_at_ms
    return None


async def _arrived_in_time(store: ObjectStore, cluster_id: UUID, point: Point, late: _LateManifest) -> bool:
    """Whether the bucket's own clock shows that the manifest was written during the point's lifetime.

    A broker that has just started uses its machine's clock until it has read another one. The point's own object must
    date from that lifetime too, or the bucket's clock is wrong. A copy of the bucket only has later times, so it cannot
    make an outdated point look current.
    """
    earliest_ms = point.taken_at_ms - _MAX_BUCKET_SKEW_MS
    for key in (late.keys.key(late.manifest.name), point.name.key(cluster_id)):
        try:
            modified_ms = (await store.head(key)).modified_ms
        except NoSuchObject:
            return False
        if modified_ms is None or not earliest_ms <= modified_ms <= point.expires_at_ms:
            return False
    return True


async def _proves_late_write(
    store: ObjectStore, point: Point, cuts: Mapping[PartitionId, Cut], late: _LateManifest
) -> bool:
    """Whether a late timestamp is credible. It comes from the partition leader's clock, which may have been ahead."""
    keys, manifest = late
    partition_id = (keys.topic_id, keys.partition)
    if partition_id in point.uncovered:
        return False  # The point has no cut with which to compare the manifest.
    cut = cuts.get(partition_id, Cut(end_offset=0))
    if cut.manifest is None:
        # Only an offset after the cut shows that the manifest is newer than the point.
        return manifest.upload_from > cut.end_offset
    if manifest.name <= cut.manifest:
        return False  # The manifest already existed when the point was stored.
    try:
        manifest_at_cut = await read_manifest(store, keys, cut.manifest)
    except FormatError, NoSuchObject:
        return True  # Nothing contradicts the timestamp.
    # A clock that is ahead shifts both timestamps alike, so their difference is still correct.
    elapsed_ms = manifest.written_at_ms - manifest_at_cut.written_at_ms
    lifetime_ms = point.expires_at_ms - point.taken_at_ms
    is_within_lifetime = 0 <= elapsed_ms <= lifetime_ms
    return not is_within_lifetime
