"""Chooses which of the clusters in a bucket to restore when a user creates a Cluster resource again.

Each cluster describes itself in an object called its *record*, and `cluster_catalog` reads these records. The functions
here only compare them, and do no I/O.

Every restore creates a cluster with a new id, so a bucket may hold several clusters with the same *identity*, which is a
namespace and a name. The record of a restored cluster has a *lineage*: the cluster that it was restored from, and the
clusters that it *supersedes*. If B was restored from A, and C from B, then only C is not superseded. C is therefore the
*predecessor* of the next Cluster with that identity.

The candidates are the clusters with the same identity or without a record. Exactly one must remain after these rules:

- A restored cluster is *incomplete* until one of its brokers has written a record or a claim. An incomplete cluster is no
  candidate, and its `clusterId` selects it only if its copy has finished.
- A complete cluster *supersedes* the candidates that existed when it was restored. A superseded cluster becomes a
  candidate again if it kept running after that restore, unless its last record is ten minutes older than its successor's.
  A late record shows that it kept running, and so do records in its points and tails (`later_records`).
  Timestamps decide only whether the user must choose, never which cluster wins.
- A cluster with a deletion mark is no candidate, and still supersedes others.
- A cluster without a record is chosen only if it is the only cluster under the prefix.

See docs/design/backup.md#restoring-from-the-manifest.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from uuid import UUID

from strandline_tiered.formats.cluster_record import REFRESH_INTERVAL_MS, ClusterRecord, Lineage

MAX_SUPERSEDED = 1000
"""The maximum number of replaced clusters that one record lists."""
_SHUTDOWN_MS = 120_000
"""The brokers of a deleted namespace may write for this long after the restore has begun."""


@dataclass(frozen=True, slots=True)
class StoredCluster:
    """What a bucket reveals about one cluster that has data in it."""

    cluster_id: UUID
    record: ClusterRecord | None = None
    """The newest record. None if it is unreadable, or if the cluster ran a release that wrote no records."""
    is_complete: bool = True
    """False if a restore created the cluster and its brokers have never run, or if a purge has begun.

    Such a cluster is never a predecessor.
    """
    damage: str = ""
    """Why the record is unreadable, or empty if it is not damaged."""
    is_inherited: bool = False
    """Whether the record is still the one that the restore wrote, because no broker has replaced it."""
    has_later_records: bool = False
    """Whether the cluster stored records after the restore of its `close_successor`. Only `read_clusters` sets it."""

    @property
    def identity(self) -> tuple[str, str] | None:
        """The namespace and the name, if known."""
        return None if self.record is None else (self.record.namespace, self.record.name)

    @property
    def is_deleted(self) -> bool:
        """Whether its Cluster was deleted with `deletionPolicy: Delete`."""
        return self.record is not None and self.record.deleted_at_ms is not None

    @property
    def is_being_purged(self) -> bool:
        """Whether a purge has begun, so that any of the cluster's objects may be gone."""
        return self.record is not None and self.record.is_purge_mark

    @property
    def is_temporary(self) -> bool:
        """Whether the cluster was restored only to recover some topics while its source keeps running.

        Such a cluster supersedes nothing, and must never be chosen in place of its source.
        """
        return self.lineage is not None and not self.lineage.supersedes

    @property
    def lineage(self) -> Lineage | None:
        """Where the cluster was restored from. None if it was not restored, or has no readable record."""
        return None if self.record is None else self.record.lineage


class AmbiguousPredecessorError(Exception):
    """The records do not show which cluster is the predecessor, so the user must choose among `candidates`."""

    def __init__(self, candidates: Sequence[StoredCluster]) -> None:
        super().__init__(candidates)
        self.candidates = tuple(candidates)


def predecessor(
    clusters: Sequence[StoredCluster], identity: tuple[str, str], *, any_name: bool = False
) -> StoredCluster | None:
    """Return the cluster that last had this namespace and name, or None. Raises AmbiguousPredecessorError.

    With `any_name`, clusters of all names are candidates if none has this name.
    """
    complete = [cluster for cluster in clusters if cluster.is_complete and not cluster.is_temporary]
    family = _possible_namesakes(complete, identity)
    if any_name and all(cluster.identity != identity for cluster in complete):
        family = complete
    candidates: list[StoredCluster] = []
    for cluster in family:
        if cluster.is_deleted:
            continue
        if not any(_supersedes(other, cluster) for other in family):
            candidates.append(cluster)
    if not candidates:
        return None
    if len(candidates) > 1:
        raise AmbiguousPredecessorError(candidates)
    candidate = candidates[0]
    if candidate.record is None and len(complete) > 1:
        # The candidate's name is unknown, and other clusters share the prefix.
        raise AmbiguousPredecessorError(candidates)
    return candidate


def is_superseded(cluster: StoredCluster, clusters: Sequence[StoredCluster]) -> bool:
    """Return whether a complete cluster has replaced `cluster`, so that it is no candidate for a predecessor."""
    return any(other.is_complete and _supersedes(other, cluster) for other in clusters)


def close_successor(cluster: StoredCluster, clusters: Sequence[StoredCluster]) -> ClusterRecord | None:
    """Return the record of the last cluster that has replaced `cluster`, if later records would undo that.

    Return None if `cluster` is not superseded, or if it has clearly stopped before one of its successors.
    """
    if cluster.record is None or cluster.is_deleted:
        return None
    latest, latest_restored_at_ms = None, 0
    for other in clusters:
        if not other.is_complete or not _supersedes(other, cluster):
            continue
        assert other.record is not None
        assert other.lineage is not None
        if _has_stopped_first(cluster.record, other.record):
            return None
        if latest is None or other.lineage.restored_at_ms > latest_restored_at_ms:
            latest, latest_restored_at_ms = other.record, other.lineage.restored_at_ms
    return latest


def superseded_by_restore(
    clusters: Sequence[StoredCluster], identity: tuple[str, str], source: UUID
) -> tuple[UUID, ...]:
    """Return the clusters that a restore of `source` replaces, including the candidates that were not chosen."""
    complete_ids = {
        cluster.cluster_id for cluster in _possible_namesakes(clusters, identity) if cluster.is_complete
    }
    other_ids = sorted(complete_ids - {source})
    return (source, *other_ids)[:MAX_SUPERSEDED]


def successors(
    clusters: Sequence[StoredCluster], source: UUID, identity: tuple[str, str] | None
) -> list[StoredCluster]:
    """Return the complete clusters of this name that have replaced `source`, directly or through each other."""
    remaining = {
        cluster.cluster_id: cluster
        for cluster in clusters
        if cluster.is_complete and cluster.identity == identity
    }
    replacements: list[StoredCluster] = []
    unvisited = [source]
    while unvisited:
        former_id = unvisited.pop()
        for cluster in list(remaining.values()):
            if cluster.lineage is not None and former_id in cluster.lineage.supersedes:
                del remaining[cluster.cluster_id]
                replacements.append(cluster)
                unvisited.append(cluster.cluster_id)
    return replacements


def with_copies(clusters: Sequence[StoredCluster], source: UUID) -> list[StoredCluster]:
    """Return `source` and the complete clusters of any name that descend from it, except temporary ones."""
    related = [cluster for cluster in clusters if cluster.cluster_id == source]
    copies_by_source: dict[UUID, list[StoredCluster]] = {}
    for cluster in clusters:
        if cluster.is_complete and not cluster.is_temporary and cluster.lineage is not None:
            copies_by_source.setdefault(cluster.lineage.restored_from, []).append(cluster)
    unvisited = [source]
    while unvisited:
        copies = copies_by_source.pop(unvisited.pop(), [])
        related += copies
        unvisited += (copy.cluster_id for copy in copies)
    return related


def last_seen(clusters: Sequence[StoredCluster]) -> StoredCluster:
    """Return the cluster with the most recent record."""
    return max(clusters, key=lambda cluster: cluster.record.written_at_ms if cluster.record else 0)


def has_stopped_before(source: StoredCluster, copy: StoredCluster, *, is_same_place: bool) -> bool:
    """Return whether the records show that `source` stopped before `copy` was restored, or while `copy` still ran.

    `is_same_place` means that the copy took over the source's name and bucket. The source's brokers may then still have
    been shutting down, so their last writes do not count.
    """
    if source.record is None or copy.record is None or copy.lineage is None:
        return False
    if _has_stopped_first(source.record, copy.record):
        return True
    shutdown_ms = _SHUTDOWN_MS if is_same_place else 0
    return source.record.written_at_ms <= copy.lineage.restored_at_ms + shutdown_ms


def access_origin(cluster: StoredCluster, clusters: Sequence[StoredCluster]) -> StoredCluster | None:
    """Return the cluster whose record holds the access state, such as the ACLs, that applies to `cluster`.

    This is usually `cluster` itself. A restore by an earlier release recorded no access state, however. Until a broker
    records it, such a cluster has the access state of its source, so the search follows the sources backwards. Returns
    None if a source is no longer in the bucket.
    """
    unvisited = {other.cluster_id: other for other in clusters}
    while True:
        record = cluster.record
        if record is None or record.contents is not None or record.lineage is None:
            return cluster
        source_id = record.lineage.restored_from
        if source_id not in unvisited:
            return None
        cluster = unvisited.pop(source_id)


def _possible_namesakes(clusters: Sequence[StoredCluster], identity: tuple[str, str]) -> list[StoredCluster]:
    """Return the clusters that have this identity, and those whose identity is unknown."""
    return [cluster for cluster in clusters if cluster.identity in (identity, None)]


def _supersedes(successor: StoredCluster, former: StoredCluster) -> bool:
    """Whether `successor` has replaced `former`, so that `former` is no longer a candidate.

    If `former` kept running after the restore, either cluster may have the newer data. It is then replaced only if its
    last record is clearly older than the successor's.
    """
    new, old = successor.record, former.record
    if new is None or new.lineage is None or former.cluster_id not in new.lineage.supersedes:
        return False
    if old is None:
        return True
    if former.identity != successor.identity:
        return False  # A copy under another name replaces nothing.
    kept_running = former.has_later_records or old.written_at_ms > new.lineage.restored_at_ms + _SHUTDOWN_MS
    return not kept_running or _has_stopped_first(old, new)


def _has_stopped_first(former: ClusterRecord, successor: ClusterRecord) -> bool:
    """Whether the former cluster stopped while the successor still ran. A running cluster keeps rewriting its record."""
    return former.written_at_ms + 2 * REFRESH_INTERVAL_MS < successor.written_at_ms
