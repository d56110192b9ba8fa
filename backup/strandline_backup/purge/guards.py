"""Decides whether a cluster may be purged from a bucket. `deletion` then deletes its objects.

`plan_purge` reads the bucket and lists the *obstacles*, which are the reasons to keep the cluster. A plan without obstacles
may be executed. `lineage` explains predecessors and superseded clusters. See docs/design/backup.md#purging-a-cluster.

The guards compare only two states: the bucket with the cluster, and the bucket without it. A purge also meets these
hazards:

- If the caller's clock is ahead, a running cluster looks idle. The bucket's clock must therefore confirm the age of the
  last write.
- An object may land during the purge, so the mark stays unless a last listing shows nothing else.
- A restore into another bucket may have chosen the cluster before the mark, so it checks its source again after the copy.
- If the cluster starts again after an interrupted purge, it reports `UploadsFailing` while the mark exists.
- The mark would hide the last ACLs from a restore of an earlier time, so the search for the newest access state ignores
  marks.
"""

import contextlib
from collections import deque
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple
from uuid import UUID

from strandline_tiered.formats.cluster_record import REFRESH_INTERVAL_MS
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import (
    PURGE_MARK,
    TAIL_SUFFIX,
    PointName,
    SegmentName,
    TopicKeys,
    clock_probe_key,
    parse_key,
    parse_tail_key,
    root_prefix,
)
from strandline_tiered.formats.restore_point import Point, load_newest_point
from strandline_tiered.formats.topic_manifest import FINAL
from strandline_tiered.reading.cluster_catalog import read_clusters
from strandline_tiered.reading.lineage import (
    AmbiguousPredecessorError,
    StoredCluster,
    access_origin,
    is_superseded,
    predecessor,
)
from strandline_tiered.stores.object_slots import OBJECTS_AT_ONCE
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore
from strandline_tiered.stores.workers import for_each, run_workers
from strandline_tiered.tails.chain import MAX_CHAIN_TAILS, load_tail
from strandline_tiered.tails.tail import StoredTail

MIN_IDLE_MS = 3 * REFRESH_INTERVAL_MS
"""A cluster has stopped if it has written nothing for this long. That allows for two missed rewrites of its record."""
UNUSED_NAME = ("", "")
"""Stands for every identity that no record has. A cluster without a record can be the predecessor of any of them."""


class State(StrEnum):
    """What the bucket shows about the need for a cluster."""

    PARTLY_PURGED = "partly purged"
    DELETED = "deleted"
    TEMPORARY = "temporary"
    SUPERSEDED = "superseded"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class StillWriting:
    """The cluster wrote an object less than `MIN_IDLE_MS` ago."""

    written_at_ms: int


@dataclass(frozen=True, slots=True)
class ChangesPredecessor:
    """A new Cluster with `identity` would start differently. It would choose from `after` instead of `before`."""

    identity: tuple[str, str]
    before: tuple[StoredCluster, ...]
    after: tuple[StoredCluster, ...]


@dataclass(frozen=True, slots=True)
class HoldsAccessState:
    """`dependent` has recorded no ACLs of its own, and finds them through the cluster."""

    dependent: StoredCluster


@dataclass(frozen=True, slots=True)
class MayBeNeeded:
    """The cluster's state is unknown, and the user has not declared it abandoned."""


type Obstacle = StillWriting | ChangesPredecessor | HoldsAccessState | MayBeNeeded


@dataclass(slots=True)
class Usage:
    """A number of objects, and their total size."""

    objects: int = 0
    bytes: int = 0

    def add(self, size: int) -> None:
        """Count one object."""
        self.objects += 1
        self.bytes += size


@dataclass(slots=True)
class Footprint:
    """The objects under a cluster's id."""

    total: Usage = field(default_factory=Usage)
    topics: dict[str, Usage] = field(default_factory=dict)
    """By topic name. Records, points and inventories count only in `total`."""
    topics_with_segments: set[TopicKeys] = field(default_factory=set)
    tails: deque[PointName] = field(default_factory=lambda: deque(maxlen=MAX_CHAIN_TAILS))
    """The highest tails, as far as a restore reads back."""
    written_at_ms: int | None = None
    """The time of the last write by the bucket's clock, or None if only a purge's own objects remain."""


class PurgePlan(NamedTuple):
    """What a purge would delete, and why it must not."""

    cluster: StoredCluster
    state: State
    footprint: Footprint
    obstacles: Sequence[Obstacle]


async def plan_purge(store: ObjectStore, cluster_id: UUID, *, now_ms: int, is_abandoned: bool) -> PurgePlan:
    """Check a purge without writing anything. Raises Rejected, Unavailable."""
    footprint = await _measure(store, cluster_id, now_ms)
    # The listing above can take minutes, so the records are read after it.
    clusters = await read_clusters(store)
    by_id = {cluster.cluster_id: cluster for cluster in clusters}
    cluster = by_id.get(cluster_id, StoredCluster(cluster_id, is_complete=False))
    remaining = [other for other in clusters if other is not cluster]
    state = _state_of(cluster, clusters)
    obstacles: list[Obstacle] = []
    if footprint.written_at_ms is not None and now_ms - footprint.written_at_ms < MIN_IDLE_MS:
        obstacles.append(StillWriting(footprint.written_at_ms))
    obstacles += _changed_predecessors(clusters, remaining)
    obstacles += _lost_access_states(clusters, remaining)
    if state is State.UNKNOWN and not is_abandoned:
        obstacles.append(MayBeNeeded())
    return PurgePlan(cluster, state, footprint, obstacles)


async def find_uncopied_topics(store: ObjectStore, plan: PurgePlan) -> list[str]:
    """Return the topics with records that no other cluster has, such as those that a restore has skipped."""
    others = [other for other in await read_clusters(store) if other.cluster_id != plan.cluster.cluster_id]
    topics = plan.footprint.topics_with_segments | await _topics_in_tails(store, plan)
    return sorted({topic.topic for topic in topics if not await _has_copy(store, topic, others)})


async def _topics_in_tails(store: ObjectStore, plan: PurgePlan) -> set[TopicKeys]:
    """Return the unpurged topics that have records at a tail or at the restore point, which need not be in a segment."""
    cluster_id, remaining = plan.cluster.cluster_id, iter(plan.footprint.tails)
    names: dict[UUID, str] = {}

    def add(cut: Point | StoredTail) -> None:
        for (topic_id, _), end in (cut.ends or {}).items():
            if end.offset > end.log_start and topic_id in cut.topics:
                names[topic_id] = cut.topics[topic_id].name

    async def work() -> None:
        for name in remaining:
            with contextlib.suppress(FormatError):  # No restore can use that tail either.
                add(await load_tail(store, cluster_id, name))

    await run_workers(OBJECTS_AT_ONCE, work)
    with contextlib.suppress(FormatError):
        if point := await load_newest_point(store, cluster_id):
            add(point)
    topics = {TopicKeys(cluster_id, name, topic_id) for topic_id, name in names.items()}
    return {
        topic for topic in topics - plan.footprint.topics_with_segments if not await _is_purged(store, topic)
    }


async def _is_purged(store: ObjectStore, topic: TopicKeys) -> bool:
    try:
        await store.head(topic.key(FINAL))
    except NoSuchObject:
        return False
    return True


async def _has_copy(store: ObjectStore, topic: TopicKeys, clusters: Sequence[StoredCluster]) -> bool:
    """Whether one of the complete `clusters` has the topic. A restore keeps a topic's name and id."""
    for cluster in clusters:
        if cluster.is_complete:
            async for _ in store.list(topic._replace(cluster_id=cluster.cluster_id).prefix):
                return True
    return False


async def read_bucket_clock(store: ObjectStore, cluster_id: UUID) -> int | None:
    """Write and delete an empty object, and return the time that the bucket gave it. Raises ObjectStoreError.

    Credentials that may write but not delete fail here, before the purge mark makes the cluster unusable.
    """
    key = clock_probe_key(cluster_id)
    await store.put(key, ())
    info = await store.head(key)
    await store.delete([key])
    return info.modified_ms


def _state_of(cluster: StoredCluster, clusters: Sequence[StoredCluster]) -> State:
    if cluster.is_being_purged:
        return State.PARTLY_PURGED
    if cluster.is_deleted:
        return State.DELETED
    if cluster.is_temporary:
        return State.TEMPORARY
    # A restore supersedes every cluster without a readable record, although it may belong to another name.
    if cluster.record is not None and is_superseded(cluster, clusters):
        return State.SUPERSEDED
    return State.UNKNOWN


class _Choice(NamedTuple):
    """The clusters that a new Cluster could restore. Unless the choice is ambiguous, there is at most one."""

    candidates: tuple[StoredCluster, ...]
    is_ambiguous: bool = False

    def includes(self, identity: tuple[str, str]) -> bool:
        """Whether a candidate is known to have this identity. One without a record may belong to any name."""
        return any(candidate.identity == identity for candidate in self.candidates)


def _choose(clusters: Sequence[StoredCluster], identity: tuple[str, str]) -> _Choice:
    try:
        chosen = predecessor(clusters, identity)
    except AmbiguousPredecessorError as error:
        if identity == UNUSED_NAME:
            return _Choice(())  # Otherwise no cluster without a record could ever be purged.
        return _Choice(error.candidates, is_ambiguous=True)
    return _Choice(() if chosen is None else (chosen,))


def _changed_predecessors(
    clusters: Sequence[StoredCluster], remaining: Sequence[StoredCluster]
) -> Iterator[ChangesPredecessor]:
    identities = {cluster.identity or UNUSED_NAME for cluster in clusters}
    for identity in sorted(identities):
        before, after = _choose(clusters, identity), _choose(remaining, identity)
        loses_last_backup = before.includes(identity) and not after.includes(identity)
        stays_ambiguous = before.is_ambiguous and after.is_ambiguous and not loses_last_backup
        if before != after and not stays_ambiguous:
            yield ChangesPredecessor(identity, before.candidates, after.candidates)


def _lost_access_states(
    clusters: Sequence[StoredCluster], remaining: Sequence[StoredCluster]
) -> Iterator[HoldsAccessState]:
    for other in remaining:
        if access_origin(other, clusters) != access_origin(other, remaining):
            yield HoldsAccessState(other)


async def _measure(store: ObjectStore, cluster_id: UUID, now_ms: int) -> Footprint:
    """List a cluster's objects, and find the time of its last write.

    The record alone would miss a running restore, and brokers that upload while the record's writer is down. A listing has
    no times, so this requests the time of the highest key of each kind in each directory.
    """
    footprint = Footprint()
    own_keys = (PURGE_MARK.key(cluster_id), clock_probe_key(cluster_id))
    highest_keys: dict[tuple[str, str], str] = {}
    async for info in store.list(root_prefix(cluster_id)):
        footprint.total.add(info.size)
        parsed = parse_key(info.key)
        if parsed is not None:
            footprint.topics.setdefault(parsed.topic.topic, Usage()).add(info.size)
            if isinstance(parsed.name, SegmentName):
                footprint.topics_with_segments.add(parsed.topic)
        elif info.key.endswith(TAIL_SUFFIX) and (tail := parse_tail_key(info.key)):
            footprint.tails.append(tail)
        if info.key not in own_keys:
            directory, _, name = info.key.rpartition("/")
            _, _, suffix = name.partition(".")
            highest_keys[directory, suffix] = info.key

    async def keys() -> AsyncIterator[str]:
        for key in highest_keys.values():
            yield key

    async def note_time(key: str) -> None:
        written_at_ms = await _written_at_ms(store, key, now_ms)
        footprint.written_at_ms = max(written_at_ms, footprint.written_at_ms or written_at_ms)

    await for_each(keys(), note_time, at_once=OBJECTS_AT_ONCE)
    return footprint


async def _written_at_ms(store: ObjectStore, key: str, now_ms: int) -> int:
    """Return when a listed object was written. An unknown time is taken for the present."""
    try:
        info = await store.head(key)
    except NoSuchObject:
        return now_ms  # A broker has replaced the object since the listing.
    return now_ms if info.modified_ms is None else info.modified_ms
