"""Decides which of the clusters in a bucket is restored. That cluster is the *source*.

A bucket can have many clusters, each under its own id. Each has a cluster record there, which holds its *identity*
(namespace and name) and its *access state* (ACLs, quotas and users). `choose_source` takes the first of these that
applies:

1. The *pinned* cluster, which an earlier attempt of this restore has begun to copy.
2. The cluster that `spec.bootstrap.clusterId` names.
3. The *predecessor*, which is the stored cluster that last had the identity of the new Cluster.

`source_of` then finds the access state that belongs to the chosen cluster. If the choice is unclear or unsafe, these
functions do not guess. They raise `StalledError` with a message that tells the user what to decide. Nothing here does
I/O; the callers pass in the clusters that they have read from the bucket.

A leftover `clusterId` or `source` stalls the restore if the source has a complete successor with this Cluster's name. A
deletion mark on the successor, or its id in `replaces`, lets the restore continue. So does a source that has run for as
long as the successor, unless `pointTime` precedes the successor's restore. A leftover `source` without a cluster stalls
too, if the Cluster has a predecessor in its own bucket.

A copy that an earlier version restored may have no record with an access state, and then has that of its own source. If
that source is gone, the restore stalls, because unknown ACLs are not the same as none.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from uuid import UUID

from strandline_cluster.bucket.restore_status import REQUIRED, BootstrapSpec, RestoreStatus
from strandline_cluster.model import Cluster
from strandline_cluster.reports.wording import first_names
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.cluster_record import ClusterRecord, Contents
from strandline_tiered.reading.lineage import (
    AmbiguousPredecessorError,
    StoredCluster,
    access_origin,
    has_stopped_before,
    last_seen,
    predecessor,
    successors,
)
from strandline_tiered.stores.object_store import ObjectStore

HAS_SUCCESSOR = "HasSuccessor"
"""The reason of a restore that stalls because it would leave out the records of the source's successor."""
SOURCE_ALIVE = "SourceAlive"
"""The reason of a restore that stalls because its source still exists, and the user has not asked to replace it."""
_MAX_LISTED = 10
"""The most clusters that one message describes."""


class StalledError(Exception):
    """The restore cannot continue until a user acts.

    `reason` is a code for the restore status, such as "NotFound", and `problem` explains it. `advice` tells the user
    what to change in `spec.bootstrap`. It is kept separately because `strandline tier restore` has options instead of
    that spec, and so needs other advice. `whole_point_time` is the time of a restore point that could be restored
    instead, if one is known.
    """

    def __init__(self, reason: str, problem: str, advice: str = "", *, whole_point_time: str = "") -> None:
        super().__init__(f"{problem}. {advice}" if advice else problem)
        self.reason, self.problem, self.advice = reason, problem, advice
        self.whole_point_time = whole_point_time


class UnusableObjectsError(StalledError):
    """The restore has stalled at missing or damaged objects, which it could leave out if gaps were allowed."""


class SourceChangedError(Exception):
    """The source changed too much for this attempt. The next attempt keeps the objects that were copied."""


@dataclass(frozen=True, slots=True)
class AsOf:
    """Describes a source that is read as it was at an earlier time, from the old object versions in its bucket."""

    time: str
    """The earlier time, in RFC 3339."""
    present: ObjectStore
    """The source's bucket as it is now."""
    clusters: Sequence[StoredCluster]
    """The clusters of that bucket with their newest records, including deleted records."""
    warnings: Sequence[str]


@dataclass(frozen=True, slots=True)
class Source:
    """The cluster to restore, and the bucket from which it is read."""

    bucket: ObjectStore
    stored: StoredCluster
    access_record: ClusterRecord | None
    """The record with the access state to restore. It is None if a release without cluster records wrote the cluster."""
    is_elsewhere: bool = False
    """Whether `bucket` is another bucket than the new cluster's own."""
    as_of: AsOf | None = None
    """Set if `bucket` shows an earlier time, and None if it shows the present."""
    point_time: str = ""
    """The time of the restore point that the user has selected, in RFC 3339, or an empty string for the newest one."""

    @property
    def cluster_id(self) -> UUID:
        """The cluster's id."""
        return self.stored.cluster_id

    @property
    def contents(self) -> Contents:
        """The access state and the settings that Kafka clients created."""
        return (self.access_record.contents if self.access_record else None) or Contents()

    def damaged(self, problem: str) -> StalledError:
        """Return the error for a topic that cannot be restored."""
        as_of = f" --as-of {self.as_of.time}" if self.as_of else ""
        verify = f"`strandline tier verify --cluster {self.cluster_id}{as_of}` shows all damage"
        advice = f"Recover the objects, or list the topic in spec.bootstrap.skipTopics; {verify}"
        return StalledError("Damaged", problem, advice)


def source_of(
    bucket: ObjectStore,
    chosen: StoredCluster,
    clusters: Sequence[StoredCluster],
    *,
    is_elsewhere: bool = False,
) -> Source:
    """Return the chosen cluster as a `Source`, together with its access state.

    A cluster that was itself restored may never have recorded an access state. It then has that of its own source,
    which must be among `clusters`. Raises StalledError if the access state is lost, because a restore without the ACLs
    could leave topics unprotected.
    """
    origin = access_origin(chosen, clusters)
    if origin is None:
        raise StalledError(
            "Damaged",
            f"the ACLs of cluster {describe(chosen)} are unknown, because it never recorded them and its source is not in "
            f"this bucket. Restore that source, or delete {chosen.cluster_id}/cluster/ to restore the cluster without ACLs",
        )
    if origin.damage:
        raise StalledError(
            "Damaged",
            f"the record of cluster {origin.cluster_id} is unreadable, so the ACLs are unknown: {origin.damage}. Recover "
            f"that object, or delete {origin.cluster_id}/cluster/ to restore the cluster without ACLs",
        )
    return Source(bucket, chosen, origin.record, is_elsewhere)


def identity_of(cluster: Cluster) -> tuple[str, str]:
    """Return the namespace and name under which a Cluster appears in the bucket."""
    return cluster.meta.namespace, cluster.name


def check_pinned(spec: BootstrapSpec, status: RestoreStatus) -> None:
    """Raise StalledError if the spec names another source or time than the copy that has begun."""
    pinned = status.source_cluster_id
    if not pinned:
        return
    if spec.cluster_id not in ("", pinned):
        change = f"clusterId is {spec.cluster_id}"
    elif spec.as_of != status.as_of:
        change = f"asOf is {spec.as_of or 'unset'} instead of {status.as_of or 'unset'}"
    else:
        return
    raise StalledError(
        "SourceChanged",
        f"the restore of cluster {pinned} has begun, but spec.bootstrap.{change}. Revert it, or start over: delete the "
        "Cluster, then its ClusterState, PartitionSets and AccessRules, and apply it again",
    )


def choose_source(
    cluster: Cluster, clusters: Sequence[StoredCluster], pinned: str, own_bucket: Sequence[StoredCluster] = ()
) -> StoredCluster | None:
    """Return the cluster to restore, or None if the Cluster may start empty.

    `pinned` is the id of the cluster that an earlier attempt has begun to copy, or an empty string. Raises StalledError
    if several clusters could be meant, or if the spec requires a source and there is none. `own_bucket` has the clusters
    in the new cluster's bucket.
    """
    spec = BootstrapSpec.of(cluster.spec)
    wanted = pinned or spec.cluster_id
    chosen = find_by_id(clusters, wanted) if wanted else _find_predecessor(cluster, spec, clusters)
    if chosen is None and spec.as_of:
        raise StalledError(
            "NotFound",
            f"as of {spec.as_of}, {nothing_found(cluster, clusters)}. Check the time, the bucket and the prefix, or set "
            "spec.bootstrap.clusterId",
        )
    if chosen is None and spec.source is not None:
        _check_no_own_predecessor(cluster, own_bucket)
    if chosen is None and spec.from_bucket == REQUIRED:
        raise StalledError(
            "NotFound",
            f"{nothing_found(cluster, clusters)}. Check the bucket and the prefix, set spec.bootstrap.clusterId, or set "
            "fromBucket to IfPresent to start empty",
        )
    return chosen


def find_by_id(clusters: Sequence[StoredCluster], wanted: str) -> StoredCluster:
    """Return the cluster with this id, unless it is an unfinished copy or partly purged. Raises StalledError."""
    chosen = next((cluster for cluster in clusters if str(cluster.cluster_id) == wanted), None)
    if chosen is not None and chosen.is_being_purged:
        raise purged(chosen.cluster_id)
    # A restored cluster is complete only once one of its brokers has run. But a restore records the access state after it
    # has copied all data, so a record with contents shows that the copy is usable too.
    if chosen is None or not (chosen.is_complete or (chosen.record and chosen.record.contents)):
        what = "is not in the bucket" if chosen is None else "is an unfinished restore"
        raise StalledError(
            "NotFound",
            f"cluster {wanted} {what}. The bucket has {_describe_all(clusters) or 'no cluster'}",
            "Check spec.bootstrap.clusterId, the bucket and the prefix",
        )
    return chosen


def purged(cluster_id: UUID) -> StalledError:
    """Return the error for a source whose purge has begun."""
    return StalledError(
        "NotFound",
        f"cluster {cluster_id} cannot be restored, because `strandline tier purge` has begun to delete it. Restore another "
        "cluster or, from a versioned bucket, a time before the purge",
    )


def still_alive(source: Source, evidence: str) -> StalledError:
    """Return the error for a source that a restore must not replace unasked. The subject of `evidence` is the source."""
    return StalledError(
        SOURCE_ALIVE,
        f"cluster {describe(source.stored)} {evidence}, so it is not restored",
        "For a separate cluster, use another spec.tiering.prefix. To replace that cluster, stop it and set "
        "spec.bootstrap.fromBucket to Required, which never waits",
    )


def _find_predecessor(
    cluster: Cluster, spec: BootstrapSpec, clusters: Sequence[StoredCluster]
) -> StoredCluster | None:
    try:
        return predecessor(clusters, _wanted_identity(cluster), any_name=_accepts_any_name(spec))
    except AmbiguousPredecessorError as error:
        raise StalledError(
            "Ambiguous",
            f"the bucket does not show which cluster to restore. Set spec.bootstrap.clusterId to one of: "
            f"{_describe_all(error.candidates)}. `strandline tier ls` shows their topics",
        ) from error


def _accepts_any_name(spec: BootstrapSpec) -> bool:
    """Return whether the spec names a source bucket but no cluster in it, so that the cluster's name does not matter."""
    return spec.source is not None and "clusterRef" not in spec.source


def _wanted_identity(cluster: Cluster) -> tuple[str, str]:
    """Return the namespace and name to look for: those in the source's `clusterRef`, or else the Cluster's own."""
    reference = (BootstrapSpec.of(cluster.spec).source or {}).get("clusterRef") or {}
    return reference.get("namespace", cluster.meta.namespace), reference.get("name", cluster.name)


def nothing_found(cluster: Cluster, clusters: Sequence[StoredCluster]) -> str:
    """Describe a bucket without a predecessor."""
    others = f"; it has {_describe_all(clusters)}" if clusters else ""
    return f"the bucket has no cluster {_qualified(_wanted_identity(cluster))} to restore{others}"


def check_not_replaced(cluster: Cluster, source: Source, clusters: Sequence[StoredCluster]) -> None:
    """Raise StalledError if `clusterId` or `source` may be left over in the manifest from an earlier restore.

    Suppose that a cluster was restored with `clusterId`, ran for a month, and is then lost. The same manifest would
    restore the old cluster again, and drop that month. A copy that is refreshed on purpose differs from that case,
    because its source has kept running, or because the previous copy is marked as deleted.

    `clusters` has the clusters in the source's bucket and in the new cluster's.
    """
    spec, identity = BootstrapSpec.of(cluster.spec), identity_of(cluster)
    selectors = {
        "clusterId": spec.cluster_id,
        "source": spec.source is not None,
        "pointTime": spec.point_time,
    }
    fields = [name for name, value in selectors.items() if value]
    replacements = successors(clusters, source.cluster_id, identity)
    if not fields or not replacements:
        return
    successor = last_seen(replacements)
    if successor.is_deleted or str(successor.cluster_id) == spec.replaces:
        return
    is_same_place = source.stored.identity == identity and not source.is_elsewhere
    has_stopped = has_stopped_before(source.stored, successor, is_same_place=is_same_place)
    if has_stopped or _selects_point_before(spec, successor):
        raise StalledError(
            HAS_SUCCESSOR,
            f"cluster {describe(successor)} has already replaced cluster {describe(source.stored)}, and restoring the "
            "older one would leave out the newer one's records",
            f"To restore the newer one, remove {' and '.join(fields)} from spec.bootstrap. To go back anyway, set "
            f"spec.bootstrap.replaces to {successor.cluster_id}",
        )


def _check_no_own_predecessor(cluster: Cluster, own_bucket: Sequence[StoredCluster]) -> None:
    """Raise StalledError if `source` has nothing to restore, but the Cluster's own bucket has its predecessor.

    The cluster in `source` may have been deleted after a move. The leftover field must not lead to an empty start.
    """
    spec, candidates = BootstrapSpec.of(cluster.spec), _own_candidates(cluster, own_bucket)
    if not candidates:
        return
    newest = last_seen(candidates)
    if str(newest.cluster_id) != spec.replaces:
        raise StalledError(
            HAS_SUCCESSOR,
            f"spec.bootstrap.source has no cluster to restore, but spec.tiering has cluster {describe(newest)}",
            "To restore that cluster, remove source from spec.bootstrap. Otherwise check the source's bucket and prefix. "
            f"To start empty, set spec.bootstrap.replaces to {newest.cluster_id} and fromBucket to IfPresent",
        )


def _own_candidates(cluster: Cluster, own_bucket: Sequence[StoredCluster]) -> list[StoredCluster]:
    """Return the candidates for a restore without `clusterId` and `source`."""
    try:
        own_predecessor = predecessor(own_bucket, identity_of(cluster))
    except AmbiguousPredecessorError as error:
        return list(error.candidates)
    return [own_predecessor] if own_predecessor else []


def _selects_point_before(spec: BootstrapSpec, successor: StoredCluster) -> bool:
    """Whether `pointTime` precedes the successor's restore. The source's later writes then do not come back either."""
    if not spec.point_time or successor.lineage is None:
        return False
    # Both times are in UTC and have the same form, so their texts have the same order.
    return spec.point_time <= format_time(successor.lineage.restored_at_ms)


def passed_over(
    cluster: Cluster, source: StoredCluster, own_bucket: Sequence[StoredCluster]
) -> Iterator[str]:
    """Yield a warning if `clusterId` or `source` selected another cluster than this Cluster's own predecessor.

    The user may have left such a setting in the manifest after an earlier restore, and would then miss the newer data.
    `own_bucket` has the clusters in the new cluster's bucket.
    """
    candidates = _own_candidates(cluster, own_bucket)
    if candidates and source not in candidates and not source.is_deleted:
        yield (
            f"spec.bootstrap selected cluster {source.cluster_id}, so the data of {_describe_all(candidates)} was not "
            "restored. Without clusterId and source, a Cluster restores its own predecessor"
        )


def _describe_all(clusters: Sequence[StoredCluster]) -> str:
    return first_names([describe(cluster) for cluster in clusters], _MAX_LISTED)


def describe(cluster: StoredCluster) -> str:
    """Return a cluster's id, followed by its name, origin and state in parentheses."""
    record = cluster.record
    if cluster.is_being_purged:
        return f"{cluster.cluster_id} (partly purged)"
    if record is None:
        cause = "damaged record" if cluster.damage else "unnamed, from an older release"
        return f"{cluster.cluster_id} ({cause})"
    facts = [_qualified((record.namespace, record.name))]
    if record.lineage is not None:
        facts.append(f"restored from {record.lineage.restored_from}")
    if cluster.is_temporary:
        facts.append("temporary")
    if not cluster.is_complete:
        facts.append("never started" if record.contents else "unfinished")
    elif record.deleted_at_ms is not None:
        facts.append(f"deleted at {format_time(record.deleted_at_ms)}")
    else:
        facts.append(f"last seen at {format_time(record.written_at_ms)}")
    return f"{cluster.cluster_id} ({', '.join(facts)})"


def _qualified(identity: tuple[str, str]) -> str:
    return "/".join(filter(None, identity))
