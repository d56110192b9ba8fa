"""Adds the source's tails to the promise of its uploads. This module only reads.

It takes from the restore only which tails are readable, and the last one that a restore to the point has applied.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple, TypeVar
from uuid import UUID

from strandline_cli.drill.digest import Span
from strandline_cli.drill.promise import PromisedPartition, promised_partition, read_cut_manifests
from strandline_cli.drill.tail_digest import TailSpan
from strandline_cli.restore.source import Source
from strandline_cli.restore.tails.listing import load_offsets
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.keys import PartitionKeys, TopicKeys
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.manifest import LogStartRaised, Manifest, apply, empty_manifest
from strandline_tiered.formats.restore_point import PartitionId, Point, load_parts
from strandline_tiered.restore.plan import FoundPartition, FoundTopic
from strandline_tiered.tails.chain import load_tail
from strandline_tiered.tails.tail import TailHead

_Value = TypeVar("_Value")


class TailEnd(NamedTuple):
    """Where a partition ends in the tail `head`."""

    head: TailHead
    end: LogEnd


async def read_chain(
    source: Source, point: Point, head: TailHead, topics: Sequence[FoundTopic]
) -> dict[PartitionKeys, PromisedPartition]:
    """Return what a point and its chain up to `head` promise for the partitions that both cover.

    Raises FormatError, ObjectStoreError.
    """
    tail = await load_tail(source.bucket, source.cluster_id, head.name)
    cuts, _ = await load_parts(source.bucket, source.cluster_id, point, with_offsets=False)
    keys_by_id: dict[UUID, TopicKeys] = {topic.keys.topic_id: topic.keys for topic in topics}
    partitions = {
        keys_by_id[topic_id].partition(index): PromisedPartition(snapshot=snapshot)
        for (topic_id, index), snapshot in (await load_offsets(source, head)).items()
        if topic_id in keys_by_id
    }
    uploads = await read_cut_manifests(source, cuts, keys_by_id)
    for (topic_id, index), end in tail.ends.items():
        if topic_id in keys_by_id and (topic_id, index) not in point.uncovered:
            keys = keys_by_id[topic_id].partition(index)
            stored = _with_log_start(uploads.get(keys) or FoundPartition(keys, 0), end)
            partitions[keys] = _with_tail_span(
                promised_partition(stored, end.cut), stored, TailEnd(head, end)
            )
    return partitions


async def read_last_ends(
    source: Source, heads: Sequence[TailHead], topics: Sequence[FoundTopic], fixed: Collection[PartitionKeys]
) -> dict[PartitionKeys, TailEnd]:
    """Return each partition's end in the highest tail that has one, except for `fixed`. Raises like `read_chain`."""
    keys_by_id = {topic.keys.topic_id: topic.keys for topic in topics}
    ends: dict[PartitionKeys, TailEnd] = {}
    for head in reversed(heads):
        tail = await load_tail(source.bucket, source.cluster_id, head.name)
        for keys, end in _by_keys(tail.ends, keys_by_id).items():
            ends.setdefault(keys, TailEnd(head, end))
        if all(keys in ends or keys in fixed for keys in _by_keys(tail.uncovered, keys_by_id)):
            break
    return {keys: end for keys, end in ends.items() if keys not in fixed}


async def read_later_offsets(
    source: Source, head: TailHead, topics: Sequence[FoundTopic]
) -> dict[PartitionKeys, PromisedPartition]:
    """Return the snapshots of a tail that are later than those in `topics`. Raises like `read_chain`."""
    keys_by_id = {topic.keys.topic_id: topic.keys for topic in topics}
    own_snapshots = {partition.keys: partition.offsets for topic in topics for partition in topic.partitions}
    later = {}
    for keys, snapshot in _by_keys(await load_offsets(source, head), keys_by_id).items():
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


def _by_keys(
    values: Mapping[PartitionId, _Value], keys_by_id: Mapping[UUID, TopicKeys]
) -> dict[PartitionKeys, _Value]:
    return {
        keys_by_id[topic_id].partition(index): value
        for (topic_id, index), value in values.items()
        if topic_id in keys_by_id
    }


def _is_newer(manifest: Manifest, last: TailEnd) -> bool:
    """Whether a manifest was written after a tail, whose log start may then belong to a lost branch of the log."""
    if last.end.epoch == NO_EPOCH:
        return manifest.written_at_ms > last.head.taken_at_ms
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
    keys, name = stored.keys, last.head.name
    partition = keys.topic_id, keys.partition
    span = TailSpan(
        name.tail_key(keys.cluster_id), name, partition, offsets, last.end.open_transactions, last_upload
    )
    return PromisedPartition(range(uploaded.offsets.start, offsets.stop), (*uploaded.spans, span))
