"""Decides whether a cluster may be purged from a bucket. `purge` then deletes its objects.

`plan_purge` reads the bucket and lists the *obstacles*, which are the reasons to keep the cluster. A plan without obstacles
may be executed. `lineage` explains predecessors and superseded clusters. See docs/design/restore.md#purging-a-cluster.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple, TypeAlias
from uuid import UUID

from strandline_tiered.formats.cluster_record import REFRESH_INTERVAL_MS
from strandline_tiered.formats.keys import (
    PURGE_MARK,
    SegmentName,
    TopicKeys,
    clock_probe_key,
    parse_key,
    root_prefix,
)
from strandline_tiered.restore.cluster_catalog import read_clusters
from strandline_tiered.restore.lineage import (
    AmbiguousPredecessorError,
    StoredCluster,
    access_origin,
    is_superseded,
    predecessor,
)
from strandline_tiered.stores.object_slots import OBJECTS_AT_ONCE
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore
from strandline_tiered.stores.workers import for_each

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


Obstacle: TypeAlias = StillWriting | ChangesPredecessor | HoldsAccessState | MayBeNeeded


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
    topics_with_records: set[TopicKeys] = field(default_factory=set)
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
    topics = plan.footprint.topics_with_records
    return sorted({topic.topic for topic in topics if not await _has_copy(store, topic, others)})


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
                footprint.topics_with_records.add(parsed.topic)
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
