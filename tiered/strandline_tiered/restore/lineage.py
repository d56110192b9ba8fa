"""Chooses the cluster that a new Cluster restores, from the records under a prefix (design 7.7)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from uuid import UUID

from strandline_tiered.formats.cluster_record import REFRESH_INTERVAL_MS, ClusterRecord

MAX_SUPERSEDED = 1000
_SHUTDOWN_MS = 120_000
"""The brokers of a deleted namespace may write for this long after the restore has begun."""


@dataclass(frozen=True, slots=True)
class StoredCluster:
    """A cluster in a bucket. `record` is None if an older release wrote the cluster, or if the record is unreadable.

    `damage` describes an unreadable record. `is_complete` is false for a restore whose brokers have never run.
    `is_inherited` means that the restore wrote the record, and no broker has replaced it.
    """

    cluster_id: UUID
    record: ClusterRecord | None = None
    is_complete: bool = True
    damage: str = ""
    is_inherited: bool = False

    @property
    def identity(self) -> tuple[str, str] | None:
        """The namespace and the name, if known."""
        return None if self.record is None else (self.record.namespace, self.record.name)

    @property
    def is_deleted(self) -> bool:
        """Whether its Cluster was deleted with `deletionPolicy: Delete`."""
        return self.record is not None and self.record.deleted_at_ms is not None

    @property
    def is_temporary(self) -> bool:
        """Whether it only brings back some topics beside its source, which it must never replace."""
        lineage = self.record.lineage if self.record is not None else None
        return lineage is not None and not lineage.supersedes


class AmbiguousPredecessorError(Exception):
    """Only a user can choose among `candidates`."""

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
    family = _family(complete, identity)
    if any_name and all(cluster.identity != identity for cluster in complete):
        family = complete
    candidates = [
        cluster
        for cluster in family
        if not cluster.is_deleted and not any(_supersedes(other, cluster) for other in family)
    ]
    if len(candidates) > 1 or (candidates and candidates[0].record is None and len(complete) > 1):
        raise AmbiguousPredecessorError(candidates)
    return candidates[0] if candidates else None


def superseded_by_restore(
    clusters: Sequence[StoredCluster], identity: tuple[str, str], source: UUID
) -> tuple[UUID, ...]:
    """Return the clusters that a restore of `source` replaces, including the candidates that were not chosen."""
    others = sorted(
        {cluster.cluster_id for cluster in _family(clusters, identity) if cluster.is_complete} - {source}
    )
    return (source, *others)[:MAX_SUPERSEDED]


def successors(
    clusters: Sequence[StoredCluster], source: UUID, identity: tuple[str, str] | None
) -> list[StoredCluster]:
    """Return the complete clusters of this name that have replaced `source`, directly or through each other."""
    remaining = {
        cluster.cluster_id: (cluster, cluster.record.lineage.supersedes)
        for cluster in clusters
        if cluster.is_complete and cluster.identity == identity and cluster.record and cluster.record.lineage
    }
    line, unvisited = [], [source]
    while unvisited:
        former = unvisited.pop()
        for cluster, superseded in list(remaining.values()):
            if former in superseded:
                del remaining[cluster.cluster_id]
                line.append(cluster)
                unvisited.append(cluster.cluster_id)
    return line


def with_copies(clusters: Sequence[StoredCluster], source: UUID) -> list[StoredCluster]:
    """Return `source` and the complete clusters of any name that descend from it, except temporary ones."""
    related = [cluster for cluster in clusters if cluster.cluster_id == source]
    copies_by_source: dict[UUID, list[StoredCluster]] = {}
    for cluster in clusters:
        if cluster.is_complete and not cluster.is_temporary and cluster.record and cluster.record.lineage:
            copies_by_source.setdefault(cluster.record.lineage.restored_from, []).append(cluster)
    unvisited = [source]
    while unvisited:
        copies = copies_by_source.pop(unvisited.pop(), [])
        related += copies
        unvisited += (copy.cluster_id for copy in copies)
    return related


def last_seen(clusters: Sequence[StoredCluster]) -> StoredCluster:
    """Return the cluster with the most recent record."""
    return max(clusters, key=lambda cluster: cluster.record.written_at_ms if cluster.record else 0)


def access_origin(cluster: StoredCluster, clusters: Sequence[StoredCluster]) -> StoredCluster | None:
    """Return the cluster whose record has the access state of `cluster`, or None if the bucket no longer has it.

    Restores of earlier releases recorded no access state. Until a broker records it, such a cluster has that of its source.
    """
    unvisited = {other.cluster_id: other for other in clusters}
    while (
        cluster.record is not None and cluster.record.contents is None and cluster.record.lineage is not None
    ):
        if cluster.record.lineage.restored_from not in unvisited:
            return None
        cluster = unvisited.pop(cluster.record.lineage.restored_from)
    return cluster


def _family(clusters: Sequence[StoredCluster], identity: tuple[str, str]) -> list[StoredCluster]:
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
    kept_running = old.written_at_ms > new.lineage.restored_at_ms + _SHUTDOWN_MS
    stopped_first = old.written_at_ms + 2 * REFRESH_INTERVAL_MS < new.written_at_ms
    return not kept_running or stopped_first
