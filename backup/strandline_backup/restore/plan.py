"""Plans the restore of a lost cluster's topics and offsets into a new cluster.

A restore has three steps. `cluster_reader` describes the old cluster's objects as `FoundTopic`s. `plan_topics` and
`plan_offsets` in this module decide what to write, without any I/O. Finally, `restorer` writes it. The plan depends only
on the bucket's content and the target. An interrupted restore can therefore resume, and never writes different content
under the same key (design invariant 4).

The plan is made of manifests, topic manifests, topic tombstones and snapshots. A *snapshot* holds the committed offsets
of the groups in one partition of an internal topic. The records of a deleted topic stay in the bucket until the topic is
purged.

The plan follows these rules:

- The old prefix is only read. Every referenced segment and page is copied under the same name to the new cluster's
  prefix. Objects that belonged to another partition (an *origin*) become the partition's own.
- Each partition gets one new manifest, with an epoch above every epoch in the old prefix. The leaders of the new cluster
  start above that epoch.
- A deleted topic stays deleted unless it is requested, and can be undeleted later. A purged topic is never restored.
- If a topic has tiering disabled and no uploads, only its configuration and partition count are restored. A compacted
  topic is restored like a tiered one, and its leaders download it.
- A group may have consumed records that were never uploaded. Its offset is clamped to the restored end offset, with the
  leader epoch of the last restored record, so that it does not skip new records. Offsets are dropped if their topic is
  not restored, or was an earlier topic of the same name.
- The state of share groups is clamped in the same way. It is dropped if its topic gets a new id.
- Commit timestamps are advanced to the creation time of the new cluster. Otherwise groups that were inactive for longer
  than `offsets.retention.minutes` would lose their offsets immediately.

See docs/design/tiering.md#claim-then-read-write-then-look.
"""

import base64
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import NamedTuple
from uuid import UUID

from strandline_cluster.partitions.topic_aliases import name_in
from strandline_tiered.formats.epochs import NO_EPOCH, History, epoch_at
from strandline_tiered.formats.keys import (
    ManifestName,
    OffsetsName,
    PageName,
    PartitionKeys,
    SegmentName,
    TopicKeys,
    TopicManifestName,
)
from strandline_tiered.formats.manifest import (
    EntriesRemoved,
    Entry,
    Manifest,
    PageRef,
    Part,
    apply,
    empty_manifest,
)
from strandline_tiered.formats.manifest_format import make_page
from strandline_tiered.formats.offsets_snapshot import CommittedOffset, OffsetsSnapshot, TopicPartition
from strandline_tiered.formats.point_cut import Derivation
from strandline_tiered.formats.share_ranges import cut_ranges
from strandline_tiered.formats.topic_manifest import FINAL, TopicManifest

CONSUMER_OFFSETS = "__consumer_offsets"
SHARE_GROUP_STATE = "__share_group_state"
INTERNAL_TOPICS = frozenset((CONSUMER_OFFSETS, "__transaction_state", SHARE_GROUP_STATE))
"""Topics that a cluster creates itself."""
SNAPSHOT_TOPICS = frozenset((CONSUMER_OFFSETS, SHARE_GROUP_STATE))
"""The internal topics whose offsets are restored."""
TIERING = "remote.storage.enable"
DELETED = "it is deleted"
"""The reason for skipping a topic with a tombstone."""

DEFAULT_PARTITIONS = 50
"""The default partition count of the internal topics, used if one has no topic manifest."""


class Gap(NamedTuple):
    """The offsets [start_offset, end_offset), which a manifest lists and no usable object has.

    `open_transactions` counts the committed transactions that were open at the start of the gap.
    """

    start_offset: int
    end_offset: int
    open_transactions: int


@dataclass(frozen=True, slots=True)
class FoundPartition:
    """What the bucket holds of one partition of the old cluster.

    `cluster_reader` fills in the newest state. A restore to a restore point (see `point_restore`), or one that allows
    gaps for damaged segments, then adjusts the manifest and sets the fields that describe the adjustment.
    """

    keys: PartitionKeys
    highest_epoch: int
    """The highest leader epoch in the name of any object. The restored partition starts above it."""
    manifest: Manifest | None = None
    """The manifest to restore, or None if the partition has none."""
    pages: Mapping[PageName, tuple[Entry, ...]] = field(default_factory=dict)
    """The entries in each page that `manifest` references."""
    offsets: OffsetsSnapshot | None = None
    """The snapshot of group offsets. Only partitions of `SNAPSHOT_TOPICS` have one."""
    problem: str = ""
    """A message about an unreadable object, or empty if there is none."""
    derived: Mapping[SegmentName, Derivation] = field(default_factory=dict)
    """The segments in `manifest` that do not exist yet, because a restore to a point creates them from stored segments."""
    lacks_manifest: bool = False
    """Whether the bucket has segments of this partition, but no manifest that lists them."""
    unreadable: frozenset[SegmentName] = frozenset()
    """The stored segments that a restore to a point needed for `derived` and could not read. They also set `problem`."""
    gaps: tuple[Gap, ...] = ()
    """The offset ranges that a restore that allows gaps has given up, because their segments are unusable."""
    fillers: Mapping[SegmentName, bytes] = field(default_factory=dict)
    """The bytes of the new segment objects that take the place of the lost ones in `manifest`."""
    has_older_copy: bool = False
    """Whether a restore that allows gaps falls back on segments that a rewrite of the compacted log had replaced."""

    def entries_of(self, part: Part) -> tuple[Entry, ...]:
        """Return the entries for which a part of `manifest` stands: those of a page, or the entry itself."""
        if isinstance(part, PageRef):
            return self.pages[part.name]
        return (part,)

    def stored_entry(self, entry: Entry) -> Entry:
        """Return the entry of the stored object from which an entry of `manifest` is copied or derived."""
        derivation = self.derived.get(entry.name)
        return derivation.source if derivation is not None else entry


@dataclass(frozen=True, slots=True)
class FoundTopic:
    """A topic found in the bucket, with its newest topic manifest and the partitions that have objects, in order."""

    keys: TopicKeys
    highest_epoch: int
    manifest: TopicManifest | None = None
    partitions: tuple[FoundPartition, ...] = ()
    problem: str = ""

    @property
    def label(self) -> str:
        """`NAME-ID`, which identifies the topic if its name is ambiguous."""
        return f"{self.keys.topic}-{self.keys.topic_id}"

    @property
    def is_deleted(self) -> bool:
        """Whether the topic has a tombstone."""
        return self.manifest is not None and self.manifest.deleted_at_ms is not None

    @property
    def is_purged(self) -> bool:
        """Whether the topic has the final tombstone, after which its objects are swept."""
        return self.manifest is not None and self.manifest.name == FINAL

    @property
    def damage(self) -> list[str]:
        """The problems that prevent the topic's restore."""
        problems = [self.problem, *(partition.problem for partition in self.partitions)]
        if self.manifest is None and not self.problem:
            problems.append(f"{self.label} has no topic manifest: its configuration is unknown")
        return [problem for problem in problems if problem]

    @property
    def object_bytes(self) -> int:
        """The size of the objects that the topic's manifests reference."""
        return sum(
            partition.manifest.object_bytes for partition in self.partitions if partition.manifest is not None
        )


class Tiers(Enum):
    """Whether a topic's configuration enables tiering, and if not, why."""

    YES = "yes"
    SWITCHED_OFF = f"{TIERING} is false"


class Choice(NamedTuple):
    """The user's selection of topics to restore. Each set holds topic names or labels of the form `NAME-ID`."""

    topics: frozenset[str] = frozenset()
    """The topics to restore. An empty set selects all topics. A deleted topic that is named here is undeleted."""
    left_out: frozenset[str] = frozenset()
    """The topics not to restore, even if `topics` selects them."""
    include_deleted: bool = False
    """Whether to undelete the selected deleted topics without naming each, unless a live topic has the same name."""
    kept: frozenset[str] = frozenset()
    """The topics that an earlier run has restored. They are selected regardless of the other fields."""

    def includes(self, topic: FoundTopic) -> bool:
        """Whether the topic is selected."""
        names = {topic.keys.topic, topic.label}
        if names & self.kept:
            return True
        if names & self.left_out:
            return False
        selects_all = not self.topics
        return selects_all or bool(names & self.topics)

    def unknown(self, topics: Iterable[FoundTopic]) -> list[str]:
        """Return the given names that match no topic."""
        known = {name for topic in topics for name in (topic.keys.topic, topic.label)}
        return sorted((self.topics | self.left_out) - known)


@dataclass(frozen=True, slots=True)
class ObjectCopy:
    """A segment object to copy from the key `source` to the key `target`, or to derive from that source."""

    source: str
    entry: Entry
    target: str
    derivation: Derivation | None = None
    content: bytes | None = None
    """The object itself, if it covers a gap and has no source."""


@dataclass(frozen=True, slots=True)
class PartitionPlan:
    """The plan for one partition: the `manifest` to write, and the content of its `pages` by key.

    `former_high_watermark` comes from the old cluster's last manifest, and is -1 if there was none.
    """

    keys: PartitionKeys
    manifest: Manifest
    copies: tuple[ObjectCopy, ...] = ()
    pages: Mapping[str, bytes] = field(default_factory=dict)
    former_high_watermark: int = -1

    @property
    def leader_epoch(self) -> int:
        """The epoch in which the partition is created. Its leaders use higher epochs."""
        return self.manifest.name.leader_epoch

    @property
    def gap(self) -> int:
        """A lower bound on the number of committed records that the bucket lacks."""
        fillers = [copy.entry for copy in self.copies if copy.content is not None]
        filled = sum(entry.end_offset - entry.start_offset for entry in fillers)
        return filled + max(0, self.former_high_watermark - self.manifest.end_offset)

    @property
    def object_bytes(self) -> int:
        """Bytes to copy."""
        return sum(copy.entry.object_bytes for copy in self.copies)


@dataclass(frozen=True, slots=True)
class TopicPlan:
    """One topic of the new cluster. Without `partitions` only its definition is restored, under a new id."""

    keys: TopicKeys
    manifest: TopicManifest
    partitions: tuple[PartitionPlan, ...] = ()


@dataclass(frozen=True, slots=True)
class TopicsPlan:
    """The result of `plan_topics`."""

    topics: tuple[TopicPlan, ...] = ()
    skipped: tuple[tuple[str, str], ...] = ()
    """The label of each topic that does not become a live topic, with the reason."""
    notes: tuple[str, ...] = ()
    """Remarks for the user that do not prevent the restore."""
    problems: tuple[str, ...] = ()
    """The reasons why the restore cannot proceed. If there are any, `topics` is empty."""
    deleted: tuple[TopicPlan, ...] = ()
    """The skipped topics that are copied with their tombstones, so that they can be undeleted in the new cluster."""


def plan_topics(
    found: Sequence[FoundTopic], *, target: UUID, choice: Choice, tiers: Callable[[Mapping[str, str]], Tiers]
) -> TopicsPlan:
    """Plan the restore of the found topics, except internal ones.

    `target` is the id of the new cluster. `tiers` returns whether a topic configuration enables tiering. A single problem,
    such as a damaged topic or two explicitly selected topics with one name, results in a plan without any topics.
    """
    problems = [f"there is no topic {name} in the bucket" for name in choice.unknown(found)]
    skipped: list[tuple[str, str]] = []
    notes: list[str] = []
    wanted: list[FoundTopic] = []
    deleted: list[TopicPlan] = []
    live_names = {topic.keys.topic for topic in found if not topic.is_deleted and choice.includes(topic)}
    name_owners = _name_owners(found, choice)
    for topic in found:
        if topic.keys.topic in INTERNAL_TOPICS:
            continue
        if topic.is_deleted and not _is_requested(topic, choice, live_names):
            skipped.append((topic.label, DELETED))
            # The topic is copied as a deleted topic, so that it can be undeleted later. Damage to it must not hold up
            # the restore of the others.
            is_recoverable = topic.object_bytes > 0 and not topic.is_purged and not topic.damage
            if choice.includes(topic) and is_recoverable:
                deleted.append(_plan_topic(topic, target, tiers, notes=[]))
        elif not choice.includes(topic):
            skipped.append((topic.label, "it was not selected"))
        elif topic.label in name_owners:
            skipped.append((topic.label, f"{name_owners[topic.label]} has the same name"))
            notes.append(
                f"{topic.keys.topic}: another topic has this name; select {topic.label} to restore that one"
            )
        else:
            wanted.append(topic)
            problems += topic.damage
    problems += _selection_problems(found, wanted, choice)
    problems += _duplicate_name_problems(wanted)
    if problems:
        return TopicsPlan(skipped=tuple(skipped), problems=tuple(problems))
    topics = [_plan_topic(_undeleted(topic, notes), target, tiers, notes) for topic in wanted]
    return TopicsPlan(tuple(topics), tuple(skipped), tuple(notes), deleted=tuple(deleted))


def _duplicate_name_problems(topics: Sequence[FoundTopic]) -> Iterator[str]:
    counts_by_name = Counter(topic.keys.topic for topic in topics)
    for name, count in sorted(counts_by_name.items()):
        if count > 1:
            labels = ", ".join(topic.label for topic in topics if topic.keys.topic == name)
            yield f"{count} topics are called {name}; leave out all but one: {labels}"


def _name_owners(found: Sequence[FoundTopic], choice: Choice) -> dict[str, str]:
    """Resolve names that several live topics share. Map the label of each losing topic to the label of the name's owner.

    A cluster that was rolled back forgets its newer topics without deleting them, and may create them again under new
    ids. It no longer writes the manifests of the forgotten topics, so the topic with the most recent manifest owns the
    name. The user can override this by selecting a topic by its label.
    """
    # By topic name, the rank and the label of each topic. The highest rank owns the name.
    ranked: dict[str, list[tuple[float, str]]] = {}
    labels = choice.topics | choice.kept
    for topic in found:
        if topic.manifest is not None and not topic.is_deleted and choice.includes(topic):
            rank = float("inf") if topic.label in labels else topic.manifest.written_at_ms
            ranked.setdefault(topic.keys.topic, []).append((rank, topic.label))
    successors: dict[str, str] = {}
    for namesakes in ranked.values():
        best_rank, owner = max(namesakes)
        successors |= {label: owner for rank, label in namesakes if rank < best_rank}
    return successors


def _undeleted(topic: FoundTopic, notes: list[str]) -> FoundTopic:
    """Return the topic without its tombstone. If it had one, append a note to `notes`."""
    if topic.manifest is None or not topic.is_deleted:
        return topic
    notes.append(f"{topic.keys.topic}: was deleted in the old cluster, and is restored on request")
    return replace(topic, manifest=replace(topic.manifest, deleted_at_ms=None))


def _is_requested(deleted: FoundTopic, choice: Choice, live_names: set[str]) -> bool:
    """Whether a deleted topic is to be restored. A name without an id means the live topic, if there is one."""
    if deleted.is_purged or not choice.includes(deleted):
        return False
    if deleted.label in choice.topics or deleted.label in choice.kept:
        return True
    name = deleted.keys.topic
    if name in live_names:
        return False
    return name in choice.topics or choice.include_deleted


def _selection_problems(
    found: Sequence[FoundTopic], wanted: Sequence[FoundTopic], choice: Choice
) -> Iterator[str]:
    """Yield why a named topic would not be restored."""
    restored = set(SNAPSHOT_TOPICS)
    for topic in wanted:
        restored.update((topic.keys.topic, topic.label))
    for name in sorted(choice.topics - restored):
        matches = [topic for topic in found if name in (topic.keys.topic, topic.label)]
        if not matches:
            continue  # `Choice.unknown` reports this name.
        if matches[0].keys.topic in SNAPSHOT_TOPICS:
            continue  # `plan_offsets` restores this topic.
        if matches[0].keys.topic in INTERNAL_TOPICS:
            yield f"topic {name} is internal and cannot be restored"
        elif all(topic.is_purged for topic in matches):
            yield f"topic {name} was deleted and purged, so its records are no longer in the bucket"
        else:
            yield f"topic {name} is both named and left out"


def _plan_topic(
    topic: FoundTopic, target: UUID, tiers: Callable[[Mapping[str, str]], Tiers], notes: list[str]
) -> TopicPlan:
    """Plan one topic, and append the remarks for the user to `notes`."""
    old = topic.manifest
    assert old is not None, "topics without a manifest are a problem"
    keys = TopicKeys(target, topic.keys.topic, topic.keys.topic_id)
    config = dict(old.config)
    tiered = tiers(config)
    if tiered is Tiers.SWITCHED_OFF and topic.object_bytes:
        # The restored replicas start empty, so the records are readable only with tiering enabled.
        notes.append(f"{topic.keys.topic}: {TIERING}=false is left out, so that its records can be read")
        del config[TIERING]
        tiered = Tiers.YES
    if tiered is not Tiers.YES:
        notes.append(f"{topic.keys.topic}: restored empty, {tiered.value}")
        return TopicPlan(keys, replace(old, config=config))
    is_compacted = "compact" in config.get("cleanup.policy", "")
    has_uploads = any(partition.manifest is not None for partition in topic.partitions)
    if is_compacted and not has_uploads:
        notes.append(f"{topic.keys.topic}: restored empty, the bucket has no records of this compacted topic")
    found_by_number = {partition.keys.partition: partition for partition in topic.partitions}
    count = max(old.partitions, *(number + 1 for number in found_by_number), 1)
    partitions = tuple(
        _plan_partition(topic, keys.partition(number), found_by_number.get(number)) for number in range(count)
    )
    manifest = replace(
        old,
        name=TopicManifestName(partitions[0].leader_epoch, 1),
        topic_epoch=0,
        partitions=count,
        config=config,
    )
    return TopicPlan(keys, manifest, partitions)


def _plan_partition(topic: FoundTopic, keys: PartitionKeys, found: FoundPartition | None) -> PartitionPlan:
    # The topic manifest is named after the epoch of partition 0, so that epoch must also exceed the old topic manifests.
    epochs = [topic.highest_epoch] if keys.partition == 0 else []
    if found is not None:
        epochs.append(found.highest_epoch)
    name = ManifestName(max(epochs, default=0) + 1, 1)
    if found is None or found.manifest is None:
        return PartitionPlan(keys, replace(empty_manifest(keys.topic_id, keys.partition, 0), name=name))
    old = without_expired_parts(found.manifest)
    parts: list[Part] = []
    pages: dict[str, bytes] = {}
    copies: dict[str, ObjectCopy] = {}
    for part in old.parts:
        entries = found.entries_of(part)
        for entry in entries:
            target = keys.key(entry.name)
            source = found.stored_entry(entry).key(found.keys)
            copies[target] = ObjectCopy(
                source, entry, target, found.derived.get(entry.name), found.fillers.get(entry.name)
            )
        if isinstance(part, Entry):
            parts.append(replace(part, origin=""))
        else:
            own_entries = tuple(replace(entry, origin="") for entry in entries)
            page, data = make_page(own_entries, part.name.leader_epoch, part.name.object_id)
            parts.append(page)
            pages[keys.key(page.name)] = data
    # Keep the old manifest's timestamp, so that the plan is deterministic.
    manifest = replace(old, name=name, high_watermark=old.end_offset, parts=tuple(parts))
    return PartitionPlan(keys, manifest, tuple(copies.values()), pages, found.manifest.high_watermark)


def without_expired_parts(manifest: Manifest) -> Manifest:
    """Return the manifest without the entries and pages that end at or below its log start.

    If no part remains, the end offset is raised to the log start, so that offsets are never reused.
    """
    while True:
        manifest = apply(manifest, EntriesRemoved())
        first = manifest.parts[0] if manifest.parts else None
        if first is None or first.end_offset > manifest.log_start:
            break
        manifest = replace(manifest, parts=manifest.parts[1:])
    if not manifest.parts and manifest.log_start > manifest.end_offset:
        high_watermark = max(manifest.high_watermark, manifest.log_start)
        return replace(manifest, end_offset=manifest.log_start, high_watermark=high_watermark)
    return manifest


class RestoredEnd(NamedTuple):
    """The end of a restored partition. `topic_id` is None if the topic gets a new id."""

    end_offset: int
    epochs: History
    topic_id: UUID | None


@dataclass(frozen=True, slots=True)
class GroupReport:
    """How many of a group's offsets were restored, how many of those were clamped, and how many were dropped."""

    group: str
    restored: int
    clamped: int
    left_out: int


@dataclass(frozen=True, slots=True)
class OffsetsPlan:
    """The plan for `__consumer_offsets`. `keys` is None if the bucket has no objects of that topic.

    `snapshots` has one snapshot per partition, in the epoch in which the partitions are created. `share` is the same plan
    for `__share_group_state`. `problems` covers both topics.
    """

    keys: TopicKeys | None = None
    leader_epoch: int = 0
    snapshots: tuple[OffsetsSnapshot, ...] = ()
    groups: tuple[GroupReport, ...] = ()
    problems: tuple[str, ...] = ()
    share: OffsetsPlan | None = None

    @property
    def share_groups(self) -> tuple[GroupReport, ...]:
        """The reports of the share groups."""
        return self.share.groups if self.share is not None else ()

    def objects(self) -> Iterator[tuple[str, OffsetsSnapshot]]:
        """Yield the snapshots of both topics, each with its key."""
        if self.keys is not None:
            for snapshot in self.snapshots:
                yield self.keys.partition(snapshot.partition).key(snapshot.name), snapshot
        if self.share is not None:
            yield from self.share.objects()


@dataclass(slots=True)
class _RestoredOffsets:
    """The restored offsets of one group, with the counts for its `GroupReport`."""

    restored: int = 0
    clamped: int = 0
    left_out: int = 0
    offsets: dict[TopicPartition, CommittedOffset] = field(default_factory=dict)


def plan_offsets(
    found: Sequence[FoundTopic],
    topics: Sequence[TopicPlan],
    *,
    target: UUID,
    choice: Choice,
    partition_of: Callable[[str, int], int],
    restored_at_ms: int,
    sequence: int = 1,
    deleted: Sequence[TopicPlan] = (),
) -> OffsetsPlan:
    """Plan the offsets snapshots of the new cluster, for the restored `topics`.

    Consumer groups also keep their offsets in the `deleted` topics, for an undelete in the new cluster.

    `partition_of(key, count)` returns the partition of a coordinator key. `restored_at_ms` is the creation time of the new
    cluster, and must be the same on every run with this `sequence`. If an old internal topic is ambiguous or damaged, the
    plan contains only problems.
    """
    sources = {name: _internal_topics(found, name, choice) for name in sorted(SNAPSHOT_TOPICS)}
    problems: list[str] = []
    for candidates in sources.values():
        problems += _offsets_problems(candidates)
    if problems:
        return OffsetsPlan(problems=tuple(problems))

    def consumer_partition(group: str, _where: TopicPartition, count: int) -> int:
        return partition_of(group, count)

    def share_partition(group: str, where: TopicPartition, count: int) -> int:
        return partition_of(_share_key(group, where), count)

    ends = _restored_ends(topics)
    deleted_ends = {topic.keys.topic_id: _restored_ends([topic]) for topic in deleted if topic.partitions}
    plan = OffsetsPlan()
    # Without problems, each name has at most one topic.
    if sources[CONSUMER_OFFSETS]:
        topic = sources[CONSUMER_OFFSETS][0]
        groups = _clamp_group_offsets(topic, ends, deleted_ends, restored_at_ms)
        plan = _distribute_offsets(topic, groups, target, sequence, consumer_partition)
    if sources[SHARE_GROUP_STATE]:
        topic = sources[SHARE_GROUP_STATE][0]
        # The state of share groups identifies topics by id instead of by name, so the ends need the same keys.
        ends_by_id = {
            where._replace(topic=str(end.topic_id)): end for where, end in ends.items() if end.topic_id
        }
        groups = _clamp_group_offsets(topic, ends_by_id, {}, restored_at_ms)
        share = _distribute_offsets(topic, groups, target, sequence, share_partition)
        if not any(report.restored for report in share.groups):
            # Only the reports are needed. Without start offsets, the new cluster creates the topic on first use.
            share = OffsetsPlan(groups=share.groups)
        plan = replace(plan, share=share)
    return plan


def _internal_topics(found: Sequence[FoundTopic], name: str, choice: Choice) -> list[FoundTopic]:
    return [
        topic
        for topic in found
        if topic.keys.topic == name and not topic.is_deleted and not {name, topic.label} & choice.left_out
    ]


def _offsets_problems(candidates: Sequence[FoundTopic]) -> Iterator[str]:
    if len(candidates) > 1:
        labels = ", ".join(topic.label for topic in candidates)
        yield f"{len(candidates)} topics are called {candidates[0].keys.topic}; leave out all but one: {labels}"
    elif candidates:
        topic = candidates[0]
        if topic.problem:
            yield topic.problem
        for partition in topic.partitions:
            if partition.problem:
                yield partition.problem


def _share_key(group: str, where: TopicPartition) -> str:
    """Return the coordinator key of a share partition, which has the topic id in Kafka's notation."""
    topic_id = base64.urlsafe_b64encode(UUID(where.topic).bytes).rstrip(b"=").decode()
    return f"{group}:{topic_id}:{where.partition}"


def _distribute_offsets(
    topic: FoundTopic,
    groups: Mapping[str, _RestoredOffsets],
    target: UUID,
    sequence: int,
    partition_of: Callable[[str, TopicPartition, int], int],
) -> OffsetsPlan:
    """Distribute the restored offsets over the partitions of an internal topic."""
    declared = topic.manifest.partitions if topic.manifest is not None else DEFAULT_PARTITIONS
    count = max(declared, *(partition.keys.partition + 1 for partition in topic.partitions), 1)
    epoch = 1 + max((topic.highest_epoch, *(partition.highest_epoch for partition in topic.partitions)))
    written_at_ms = max((snapshot.written_at_ms for snapshot in _snapshots_of(topic)), default=0)
    # For each partition of the internal topic, the offsets by group.
    placed: list[dict[str, dict[TopicPartition, CommittedOffset]]] = [{} for _ in range(count)]
    for group, group_offsets in groups.items():
        for where, committed in group_offsets.offsets.items():
            placed[partition_of(group, where, count)].setdefault(group, {})[where] = committed
    return OffsetsPlan(
        topic.keys._replace(cluster_id=target),
        epoch,
        tuple(
            OffsetsSnapshot(number, OffsetsName(epoch, sequence), 0, offsets, written_at_ms)
            for number, offsets in enumerate(placed)
        ),
        tuple(
            GroupReport(group, group_offsets.restored, group_offsets.clamped, group_offsets.left_out)
            for group, group_offsets in sorted(groups.items())
        ),
    )


def _snapshots_of(topic: FoundTopic) -> list[OffsetsSnapshot]:
    return [partition.offsets for partition in topic.partitions if partition.offsets is not None]


def _restored_ends(topics: Sequence[TopicPlan]) -> dict[TopicPartition, RestoredEnd]:
    ends: dict[TopicPartition, RestoredEnd] = {}
    for topic in topics:
        for partition in topic.partitions:
            manifest = partition.manifest
            ends[TopicPartition(topic.keys.topic, partition.keys.partition)] = RestoredEnd(
                manifest.end_offset, manifest.epochs, topic.keys.topic_id
            )
        if not topic.partitions:
            for number in range(topic.manifest.partitions):
                ends[TopicPartition(topic.keys.topic, number)] = RestoredEnd(0, (), None)
    return ends


def _clamp_group_offsets(
    topic: FoundTopic,
    ends: Mapping[TopicPartition, RestoredEnd],
    deleted_ends: Mapping[UUID, Mapping[TopicPartition, RestoredEnd]],
    restored_at_ms: int,
) -> dict[str, _RestoredOffsets]:
    """Return the offsets in an internal topic by group, limited to the `ends` of the restored partitions."""
    groups: dict[str, _RestoredOffsets] = {}
    for snapshot in _snapshots_of(topic):
        for group, offsets in snapshot.groups.items():
            result = groups.setdefault(group, _RestoredOffsets())
            for where, committed in offsets.items():
                end = ends.get(where)
                if committed.topic_id is not None:
                    named = where._replace(topic=name_in(where.topic))  # a displaced offset has an alias
                    end = deleted_ends.get(committed.topic_id, ends).get(named)
                if end is None or not _is_same_topic(committed, end):
                    result.left_out += 1
                    continue
                restored = clamped(committed, end)
                if topic.keys.topic == SHARE_GROUP_STATE:
                    restored = restored._replace(metadata=cut_ranges(restored.metadata, end.end_offset))
                result.restored += 1
                if restored.offset != committed.offset:
                    result.clamped += 1
                committed_at_ms = max(restored.committed_at_ms, restored_at_ms)
                result.offsets[where] = restored._replace(committed_at_ms=committed_at_ms)
    return groups


def _is_same_topic(committed: CommittedOffset, end: RestoredEnd) -> bool:
    """Whether an offset was committed for the restored topic. An unknown topic id matches any topic."""
    return None in (committed.topic_id, end.topic_id) or committed.topic_id == end.topic_id


def clamped(committed: CommittedOffset, end: RestoredEnd) -> CommittedOffset:
    """Return the committed offset, clamped to the restored end offset and the last restored leader epoch."""
    if committed.topic_id is not None:
        committed = committed._replace(topic_id=end.topic_id)
    epoch = epoch_at(end.epochs, end.end_offset - 1) if end.end_offset else NO_EPOCH
    if committed.offset > end.end_offset:
        return committed._replace(offset=end.end_offset, leader_epoch=epoch)
    # A consumer waits for metadata with at least the committed epoch, which the new cluster may never reach.
    return committed._replace(leader_epoch=min(committed.leader_epoch, epoch))


def with_sequence(topic: TopicPlan, sequence: int) -> TopicPlan:
    """Return the plan with this sequence number in all manifest names, so that it outranks earlier attempts."""
    partitions = tuple(
        replace(
            partition,
            manifest=replace(partition.manifest, name=ManifestName(partition.leader_epoch, sequence)),
        )
        for partition in topic.partitions
    )
    name = topic.manifest.name._replace(sequence=sequence)
    return TopicPlan(topic.keys, replace(topic.manifest, name=name), partitions)
