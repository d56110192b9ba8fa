"""Decides which cluster a `spec.bootstrap` restores, and explains a choice that only the user can make. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from strandline_broker.cluster.model import Cluster
from strandline_broker.cluster.restore_status import REQUIRED, BootstrapSpec
from strandline_operator.validation.quantity import format_time
from strandline_tiered.lineage import AmbiguousPredecessorError, StoredCluster, predecessor

_MAX_LISTED = 10


class StalledError(Exception):
    """The restore cannot continue until a user acts. The message includes the next step."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


def identity_of(cluster: Cluster) -> tuple[str, str]:
    """Return the namespace and name under which a Cluster appears in the bucket."""
    return cluster.meta.namespace, cluster.name


def choose_source(cluster: Cluster, clusters: Sequence[StoredCluster], pinned: str) -> StoredCluster | None:
    """Return the cluster to restore, or None to start empty. `pinned` is the source of an earlier attempt.

    Raises StalledError.
    """
    spec = BootstrapSpec.of(cluster.spec)
    if pinned and spec.cluster_id not in ("", pinned):
        raise StalledError(
            "SourceChanged",
            f"the restore of cluster {pinned} has begun, but spec.bootstrap.clusterId is {spec.cluster_id}. Revert it, "
            f"or start over: delete the Cluster, then its ClusterState, PartitionSets and AccessRules, and apply it again",
        )
    wanted = pinned or spec.cluster_id
    chosen = _by_id(clusters, wanted) if wanted else _by_name(cluster, spec, clusters)
    if chosen is not None and chosen.damage:
        raise StalledError(
            "Damaged",
            f"the record of cluster {chosen.cluster_id} is unreadable, so its ACLs are unknown: {chosen.damage}. Recover "
            "that object, or delete it to restore the cluster without ACLs",
        )
    if chosen is None and spec.from_bucket == REQUIRED:
        raise StalledError(
            "NotFound",
            f"{nothing_found(cluster, clusters)}. Check the bucket and the prefix, set spec.bootstrap.clusterId, or set "
            "fromBucket to IfPresent to start empty",
        )
    return chosen


def _by_id(clusters: Sequence[StoredCluster], wanted: str) -> StoredCluster:
    chosen = next((one for one in clusters if str(one.cluster_id) == wanted), None)
    if chosen is None or not chosen.is_complete:
        what = "is not in the bucket" if chosen is None else "is an unfinished restore"
        raise StalledError(
            "NotFound",
            f"cluster {wanted} {what}; check spec.bootstrap.clusterId, the bucket and the prefix. "
            f"The bucket has {_listed(clusters) or 'no cluster'}",
        )
    return chosen


def _by_name(
    cluster: Cluster, spec: BootstrapSpec, clusters: Sequence[StoredCluster]
) -> StoredCluster | None:
    try:
        return predecessor(clusters, _wanted_identity(cluster), any_name=_accepts_any_name(spec))
    except AmbiguousPredecessorError as error:
        raise StalledError(
            "Ambiguous",
            f"the bucket does not show which cluster to restore. Set spec.bootstrap.clusterId to one of: "
            f"{_listed(error.candidates)}. `strandline tier ls` shows their topics",
        ) from error


def _accepts_any_name(spec: BootstrapSpec) -> bool:
    return spec.source is not None and "clusterRef" not in spec.source


def _wanted_identity(cluster: Cluster) -> tuple[str, str]:
    named = (BootstrapSpec.of(cluster.spec).source or {}).get("clusterRef") or {}
    return named.get("namespace", cluster.meta.namespace), named.get("name", cluster.name)


def nothing_found(cluster: Cluster, clusters: Sequence[StoredCluster]) -> str:
    """Describe a bucket without a predecessor."""
    others = f"; it has {_listed(clusters)}" if clusters else ""
    return f"the bucket has no cluster {_qualified(_wanted_identity(cluster))} to restore{others}"


def passed_over(
    cluster: Cluster, source: StoredCluster, own_bucket: Sequence[StoredCluster]
) -> Iterator[str]:
    """Yield a warning if `clusterId` or `source` selected another cluster than this Cluster's own predecessor."""
    try:
        own = [one] if (one := predecessor(own_bucket, identity_of(cluster))) else []
    except AmbiguousPredecessorError as error:
        own = list(error.candidates)
    if own and source not in own and not source.is_deleted:
        yield (
            f"spec.bootstrap selected cluster {source.cluster_id}, so the data of {_listed(own)} was not restored. Without "
            "clusterId and source, a Cluster restores its own predecessor"
        )


def _listed(clusters: Sequence[StoredCluster]) -> str:
    more = f" and {len(clusters) - _MAX_LISTED} more" if len(clusters) > _MAX_LISTED else ""
    return ", ".join(map(describe, clusters[:_MAX_LISTED])) + more


def describe(cluster: StoredCluster) -> str:
    """Return a cluster's id, followed by its name, origin and state in parentheses."""
    record = cluster.record
    if record is None:
        return f"{cluster.cluster_id} ({'damaged record' if cluster.damage else 'unnamed, from an older release'})"
    facts = [_qualified((record.namespace, record.name))]
    if record.lineage is not None:
        facts.append(f"restored from {record.lineage.restored_from}")
    if not cluster.is_complete:
        facts.append("unfinished")
    elif record.deleted_at_ms is not None:
        facts.append(f"deleted at {format_time(record.deleted_at_ms)}")
    else:
        facts.append(f"last seen at {format_time(record.written_at_ms)}")
    return f"{cluster.cluster_id} ({', '.join(facts)})"


def _qualified(identity: tuple[str, str]) -> str:
    return "/".join(filter(None, identity))
