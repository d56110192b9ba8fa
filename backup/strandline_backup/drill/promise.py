"""Derives the *promise* of a bucket: the records, group offsets and ACLs that a restore must bring back.

The promise must not repeat a mistake of the restore. It therefore takes only the source's decoded objects from the
restore, which tell which point, manifests and tails were current. It selects topics, cuts partitions and limits offsets
with its own code, and never looks at the restore's plan or at the copy.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple
from uuid import UUID

from strandline_backup.drill.digest import Span
from strandline_backup.drill.tail_digest import TailSpan
from strandline_backup.restore.cluster_reader import READS_AT_ONCE
from strandline_backup.restore.plan import (
    CONSUMER_OFFSETS,
    INTERNAL_TOPICS,
    SHARE_GROUP_STATE,
    FoundPartition,
    FoundTopic,
)
from strandline_backup.restore.source import Source
from strandline_client.kafka.model import Key
from strandline_client.reading.source import Abort
from strandline_cluster.access.acl import AclRule
from strandline_cluster.bucket.flush import is_opted_out
from strandline_cluster.settings.mirroring import is_following
from strandline_tiered.formats.keys import PartitionKeys, TopicKeys
from strandline_tiered.formats.manifest import PageRef, empty_manifest
from strandline_tiered.formats.offsets_snapshot import CommittedOffset, OffsetsSnapshot
from strandline_tiered.formats.point_cut import Cut
from strandline_tiered.formats.restore_point import PartitionId, Point
from strandline_tiered.reading.inspection import read_manifest, read_page
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.stores.workers import run_workers

GroupOffsets = dict[str, dict[Key, CommittedOffset]]


class PromisedPartition(NamedTuple):
    """What one partition must contain."""

    offsets: range = range(0)
    """From the log start to the end."""
    spans: tuple[Span | TailSpan, ...] = ()
    """In the order of their offsets. Only the last one can be in the tails."""
    snapshot: OffsetsSnapshot | None = None
    """The group offsets, if the partition belongs to an internal topic."""


class PromisedTopic(NamedTuple):
    """A topic with its partitions, in the order of their indexes."""

    topic_id: UUID
    partitions: Sequence[PromisedPartition]
    is_following: bool = False
    """Whether a mirror fills the topic. A restore then leaves its open transactions for the mirror to end."""


@dataclass(slots=True)
class Promise:
    """What the restored cluster must serve."""

    topics: dict[str, PromisedTopic] = field(default_factory=dict)
    groups: GroupOffsets = field(default_factory=dict)
    share_groups: GroupOffsets = field(default_factory=dict)
    acls: set[AclRule] = field(default_factory=set)
    opted_out: list[str] = field(default_factory=list)
    """The selected topics whose uploads are switched off."""

    def spans(self) -> Iterator[Span]:
        """Yield the spans in the segments of all partitions."""
        return (span for span in self._all_spans() if isinstance(span, Span))

    def tail_spans(self) -> Iterator[TailSpan]:
        """Yield the spans in the tails."""
        return (span for span in self._all_spans() if isinstance(span, TailSpan))

    def _all_spans(self) -> Iterator[Span | TailSpan]:
        for topic in self.topics.values():
            for partition in topic.partitions:
                yield from partition.spans


def select_topics(stored: Sequence[FoundTopic], names: frozenset[str]) -> list[FoundTopic]:
    """Return the named topics, or all live ones, and the internal topics. Of several namesakes, the current one wins."""

    def is_selected(topic: FoundTopic) -> bool:
        if topic.keys.topic in INTERNAL_TOPICS:
            return not topic.is_deleted
        if topic.manifest is None or topic.is_purged:
            return False
        return bool(names & {topic.keys.topic, topic.label}) if names else not topic.is_deleted

    def rank(topic: FoundTopic) -> tuple[bool, bool, int]:
        written_at_ms = topic.manifest.written_at_ms if topic.manifest else 0
        return topic.label in names, not topic.is_deleted, written_at_ms

    by_name = {topic.keys.topic: topic for topic in sorted(filter(is_selected, stored), key=rank)}
    return [by_name[name] for name in sorted(by_name)]


async def read_cut_manifests(
    source: Source, point: Point, cuts: Mapping[PartitionId, Cut], keys_by_id: Mapping[UUID, TopicKeys]
) -> dict[PartitionKeys, FoundPartition]:
    """Return some topics' partitions with the manifests that their cuts name. Raises FormatError, ObjectStoreError."""
    partitions = {}
    remaining = iter(cuts.items())

    async def work() -> None:
        for (topic_id, index), cut in remaining:
            if topic_id in keys_by_id:
                keys = keys_by_id[topic_id].partition(index)
                has_pieces = (topic_id, index) in point.pieces
                partitions[keys] = await _read_cut_manifest(source.bucket, keys, cut, has_pieces=has_pieces)

    await run_workers(READS_AT_ONCE, work)
    return partitions


async def _read_cut_manifest(
    store: ObjectStore, keys: PartitionKeys, cut: Cut, *, has_pieces: bool
) -> FoundPartition:
    if cut.manifest is None:
        return FoundPartition(
            keys, 0, empty_manifest(keys.topic_id, keys.partition, 0 if has_pieces else cut.end_offset)
        )
    manifest = await read_manifest(store, keys, cut.manifest)
    references = [part for part in manifest.parts if isinstance(part, PageRef)]
    pages = {page.name: await read_page(store, keys, page) for page in references}
    return FoundPartition(keys, 0, manifest, pages)


def promised_partition(stored: FoundPartition, cut: Cut | None = None) -> PromisedPartition:
    """Return what a partition's manifest promises, up to a cut or else up to its end."""
    manifest = stored.manifest
    if manifest is None:
        return PromisedPartition(snapshot=stored.offsets)
    cut = cut or Cut(manifest.upload_from)
    spans = []
    for part in manifest.parts:
        for entry in stored.entries_of(part):
            offsets = range(
                max(entry.start_offset, manifest.log_start), min(entry.end_offset, cut.end_offset)
            )
            open_transactions = tuple(
                Abort(transaction.first_offset, transaction.producer_id)
                for transaction in cut.open_transactions
                if transaction.first_offset < offsets.stop
            )
            if offsets:
                spans.append(Span(entry.key(stored.keys), entry, offsets, open_transactions))
    return PromisedPartition(range(manifest.log_start, cut.end_offset), tuple(spans))


def promise_of(
    source: Source, topics: Sequence[FoundTopic], partitions: Mapping[PartitionKeys, PromisedPartition]
) -> Promise:
    """Return the promise for the selected `topics`. A partition that is not in `partitions` must be empty."""
    promise = Promise()
    # A new partition may be in a tail before the topic manifest has the new count.
    counts = {keys.topic_id: keys.partition + 1 for keys in sorted(partitions)}
    for topic in topics:
        if topic.keys.topic not in INTERNAL_TOPICS:
            _add_topic(promise, topic, partitions, counts.get(topic.keys.topic_id, 0))
    # Share groups identify a topic by its id, and consumer groups by its name.
    names_by_id = {str(topic.topic_id): name for name, topic in promise.topics.items()}
    for keys, partition in partitions.items():
        if partition.snapshot is not None and keys.topic == CONSUMER_OFFSETS:
            _add_offsets(promise.groups, partition.snapshot, promise.topics, {})
        if partition.snapshot is not None and keys.topic == SHARE_GROUP_STATE:
            _add_offsets(promise.share_groups, partition.snapshot, promise.topics, names_by_id)
    for spec in source.contents.access_rules.values():
        promise.acls.update(map(AclRule.from_object, spec.get("rules", ())))
    return promise


def _add_topic(
    promise: Promise,
    topic: FoundTopic,
    partitions: Mapping[PartitionKeys, PromisedPartition],
    least_count: int,
) -> None:
    assert topic.manifest is not None, "only topics with a manifest are selected"
    # A new partition may upload before the topic manifest has the new count.
    count = max(
        [topic.manifest.partitions, least_count, *(stored.keys.partition + 1 for stored in topic.partitions)]
    )
    promised = [partitions.get(topic.keys.partition(index), PromisedPartition()) for index in range(count)]
    if is_opted_out(topic.manifest.config):
        promise.opted_out.append(topic.keys.topic)
        if not any(partition.spans for partition in promised):
            return
    promise.topics[topic.keys.topic] = PromisedTopic(
        topic.keys.topic_id, promised, is_following(topic.manifest.config)
    )


def _add_offsets(
    groups: GroupOffsets,
    snapshot: OffsetsSnapshot,
    topics: Mapping[str, PromisedTopic],
    names_by_id: Mapping[str, str],
) -> None:
    """Add a snapshot's offsets in the promised topics. No group may resume after the end of a partition."""
    for group, offsets in snapshot.groups.items():
        for (name_or_id, index), committed in offsets.items():
            name = names_by_id.get(name_or_id, name_or_id)
            topic = topics.get(name)
            if topic is None or index >= len(topic.partitions):
                continue
            if committed.topic_id in (None, topic.topic_id):
                offset = min(committed.offset, topic.partitions[index].offsets.stop)
                groups.setdefault(group, {})[name, index] = committed._replace(offset=offset)
