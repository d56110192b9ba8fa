"""Adds the source's tails and its point's pieces to the promise of its uploads. This module only reads.

It takes from the restore only which tails are readable, and the last one that a restore to the point has applied.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple
from uuid import UUID

from strandline_backup.drill.digest import Span
from strandline_backup.drill.promise import PromisedPartition, promised_partition, read_cut_manifests
from strandline_backup.drill.tail_digest import TailSpan
from strandline_backup.restore.plan import FoundPartition, FoundTopic
from strandline_backup.restore.source import Source
from strandline_backup.restore.tails.listing import load_newest_offsets
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.keys import PartitionKeys, PointName, TopicKeys
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.manifest import LogStartRaised, Manifest, apply, empty_manifest
from strandline_tiered.formats.restore_point import PartitionId, Point, load_parts
from strandline_tiered.tails.chain import load_chain_offsets, load_tail
from strandline_tiered.tails.tail import StoredTail, TailHead, on_point


class TailEnd(NamedTuple):
    """Where a partition ends in a tail, or in a restore point whose manifests may not reach that end."""

    name: PointName
    key: str
    """The key of that tail or point."""
    taken_at_ms: int
    """When the partition had this end."""
    end: LogEnd


def _ends_of(cut: StoredTail | Point, cluster_id: UUID) -> dict[PartitionId, TailEnd]:
    if isinstance(cut, StoredTail):
        name, key, taken_at_ms, ends = (
            cut.head.name,
            cut.head.name.tail_key(cluster_id),
            cut.head.taken_at_ms,
            cut.ends,
        )
    else:
        name, key, taken_at_ms = cut.name, cut.name.key(cluster_id), cut.taken_at_ms
        ends = {
            partition: end
            for partition, end in (cut.ends or {}).items()
            if partition in cut.pieces or partition in cut.lagging
        }
    times_ms = {partition: lag.since_ms for partition, lag in cut.lagging.items()}
    return {
        partition: TailEnd(name, key, times_ms.get(partition, taken_at_ms), end)
        for partition, end in ends.items()
    }


async def read_chain(
    source: Source, point: Point, heads: Sequence[TailHead], topics: Sequence[FoundTopic]
) -> dict[PartitionKeys, PromisedPartition]:
    """Return what a point and these tails of its chain promise for the partitions that both cover.

    Raises FormatError, ObjectStoreError.
    """
    bucket, cluster_id = source.bucket, source.cluster_id
    cuts, snapshots = await load_parts(bucket, cluster_id, point)
    keys_by_id: dict[UUID, TopicKeys] = {topic.keys.topic_id: topic.keys for topic in topics}
    uploads = await read_cut_manifests(source, point, cuts, keys_by_id)
    partitions = {}
    if not heads:
        ends = _ends_of(point, cluster_id)
        for keys, cut in _by_keys(cuts, keys_by_id).items():
            partitions[keys] = promised_partition(uploads[keys], cut)
    else:
        ends = _ends_of(on_point(await load_tail(bucket, cluster_id, heads[-1].name), point), cluster_id)
        snapshots = await load_chain_offsets(bucket, cluster_id, point.name, heads, snapshots)
    for keys, snapshot in _by_keys(snapshots, keys_by_id).items():
        partitions[keys] = PromisedPartition(snapshot=snapshot)
    for keys, last in _by_keys(ends, keys_by_id).items():
        if (keys.topic_id, keys.partition) not in point.uncovered:
            stored = _with_log_start(uploads.get(keys) or FoundPartition(keys, 0), last.end)
            partitions[keys] = _with_tail_span(promised_partition(stored, last.end.cut), stored, last)
    return partitions


async def read_last_ends(
    source: Source,
    point: Point | None,
    heads: Sequence[TailHead],
    topics: Sequence[FoundTopic],
    fixed: Collection[PartitionKeys],
) -> dict[PartitionKeys, TailEnd]:
    """Return each partition's end in the highest cut that has one, except for `fixed`. Raises like `read_chain`."""
    keys_by_id = {topic.keys.topic_id: topic.keys for topic in topics}
    ends: dict[PartitionKeys, TailEnd] = {}
    for head in reversed(heads):
        tail = await load_tail(source.bucket, source.cluster_id, head.name)
        tail = tail if point is None else on_point(tail, point)
        ends = _by_keys(_ends_of(tail, source.cluster_id), keys_by_id) | ends
        if all(keys in ends or keys in fixed for keys in _by_keys(tail.uncovered, keys_by_id)):
            break
    if point is not None:
        for keys, last in _by_keys(_ends_of(point, source.cluster_id), keys_by_id).items():
            if keys not in ends or ends[keys].name < point.name:
                ends[keys] = last
    return {keys: end for keys, end in ends.items() if keys not in fixed}


async def read_later_offsets(
    source: Source, point: Point | None, head: TailHead, topics: Sequence[FoundTopic]
) -> dict[PartitionKeys, PromisedPartition]:
    """Return the snapshots of a tail that are later than those in `topics`. Raises like `read_chain`."""
    keys_by_id = {topic.keys.topic_id: topic.keys for topic in topics}
    own_snapshots = {partition.keys: partition.offsets for topic in topics for partition in topic.partitions}
    later = {}
    for keys, snapshot in _by_keys(
        await load_newest_offsets(source, head, point, topics), keys_by_id
    ).items():
        own = own_snapshots.get(keys)
        if own is None or (snapshot.name.leader_epoch, snapshot.end_offset) > (
            own.name.leader_epoch,
            own.end_offset,
        ):
            later[keys] = PromisedPartition(snapshot=snapshot)
    return later


def promised_with_tails(stored: FoundPartition, last: TailEnd | None) -> PromisedPartition:
    """Return what a partition's newest manifest and the tails after it promise."""
    if last is None or (stored.manifest is not None and _is_newer(stored.manifest, last)):
        return promised_partition(stored)
    stored = _with_log_start(stored, last.end)
    uploaded = promised_partition(stored)
    last_upload = next((span for span in reversed(uploaded.spans) if isinstance(span, Span)), None)
    return _with_tail_span(uploaded, stored, last, last_upload)


def _by_keys[Value](
    values: Mapping[PartitionId, Value], keys_by_id: Mapping[UUID, TopicKeys]
) -> dict[PartitionKeys, Value]:
    return {
        keys_by_id[topic_id].partition(index): value
        for (topic_id, index), value in values.items()
        if topic_id in keys_by_id
    }


def _is_newer(manifest: Manifest, last: TailEnd) -> bool:
    """Whether a manifest was written after a tail, whose log start may then belong to a lost branch of the log."""
    if last.end.epoch == NO_EPOCH:
        return manifest.written_at_ms > last.taken_at_ms
    return any(start.epoch > last.end.epoch for start in manifest.epochs)


def _with_log_start(stored: FoundPartition, end: LogEnd) -> FoundPartition:
    manifest = stored.manifest or empty_manifest(stored.keys.topic_id, stored.keys.partition, 0)
    return FoundPartition(stored.keys, 0, apply(manifest, LogStartRaised(end.log_start)), stored.pages)


def _with_tail_span(
    uploaded: PromisedPartition,
    stored: FoundPartition,
    last: TailEnd,
    last_upload: Span | None = None,
) -> PromisedPartition:
    assert stored.manifest is not None
    offsets = range(stored.manifest.upload_from, last.end.offset)
    if not offsets:
        return uploaded
    partition = stored.keys.topic_id, stored.keys.partition
    span = TailSpan(last.key, last.name, partition, offsets, last.end.open_transactions, last_upload)
    return PromisedPartition(range(uploaded.offsets.start, offsets.stop), (*uploaded.spans, span))
