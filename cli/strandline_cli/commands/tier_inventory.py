"""The checks of `strandline tier verify` for objects that should be in the bucket and are not.

The main verification starts from the objects that the bucket lists, and follows their references. It cannot notice an
object that has vanished together with all references to it, such as a whole topic. This module adds three checks for
each cluster, and returns each problem as a `Finding`:

1. Every object that an *inventory* names must exist. Each broker writes such a list of required objects to the bucket.
2. The cluster must have a readable cluster record. That object holds the ACLs. A running cluster rewrites it
   regularly, so its time also shows when the cluster was last alive.
3. A running cluster must keep replacing its restore point. A point that was not replaced in time is *overdue*.
"""

import asyncio
import time
from collections.abc import AsyncIterator
from uuid import UUID

from strandline_backup.restore.missing import find_missing
from strandline_cli.commands.tier_as_of import BucketView
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.cluster_record import REFRESH_INTERVAL_MS, ClusterRecord
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import cluster_prefix, records_prefix, stamps_prefix
from strandline_tiered.formats.restore_point import POINTS_FAILED, load_newest_point
from strandline_tiered.reading.cluster_catalog import read_clusters, read_stored_cluster
from strandline_tiered.reading.lineage import StoredCluster
from strandline_tiered.reading.verify import Finding
from strandline_tiered.stores.object_store import ObjectStore

_MAX_RUNNING_RECORD_AGE_MS = 3 * REFRESH_INTERVAL_MS
"""A cluster counts as running if its record is at most this old. That allows for two missed rewrites."""
_FIRST_RECORD_WAIT_S = 10.0
"""How long a cluster that has topics but no record is given to write one."""


async def cluster_findings(
    view: BucketView, cluster_id: UUID | None, topic: str | None
) -> AsyncIterator[Finding]:
    """Yield the findings of the three checks, for one cluster or, if `cluster_id` is None, for all clusters.

    With a `topic`, only the first check applies, and only to the objects of that topic. If the view shows an earlier
    time, ages are measured from that time. Raises ObjectStoreError.
    """
    store, past = view.store, view.past
    now_ms = past.time_ms if past is not None else time.time_ns() // 1_000_000
    clusters = [await read_stored_cluster(store, cluster_id)] if cluster_id else await read_clusters(store)
    for cluster in clusters:
        if cluster.is_being_purged:
            advice = f"finish it with `strandline tier purge --cluster {cluster.cluster_id} --execute`"
            yield Finding(
                records_prefix(cluster.cluster_id),
                f"a purge of this cluster has begun; {advice}",
                is_damage=cluster_id is not None,
            )
            continue
        check = await find_missing(store, cluster.cluster_id, is_earlier=past is not None, topic=topic)
        for item in check.missing:
            yield Finding(item.key, item.meaning)
        for key, error in check.unreadable:
            yield Finding(key, f"damaged inventory, vanished objects may go unnoticed: {error}")
        if topic is not None:
            continue  # The record and the restore point belong to the whole cluster.
        if any(item.is_record for item in check.missing):
            continue  # The missing record is reported above.
        finding = await _record_finding(store, cluster, now_ms)
        if finding is not None:
            yield finding


async def _record_finding(store: ObjectStore, cluster: StoredCluster, now_ms: int) -> Finding | None:
    """Check a cluster's record and its restore point, and return the problem or None.

    If the record is missing, this can wait `_FIRST_RECORD_WAIT_S` for it to appear.
    """
    prefix = records_prefix(cluster.cluster_id)
    if cluster.damage:
        return Finding(prefix, f"damaged cluster record, the ACLs are unknown: {cluster.damage}")
    if cluster.record is not None:
        return await _overdue_point_finding(store, cluster.record, now_ms)
    # There is no record, which is normal for a cluster of an old release. Stamps, which are empty marker objects, tell
    # the cases apart: every release that writes stamps also writes records.
    if not await _has_objects(store, stamps_prefix(cluster.cluster_id)):
        return None
    if not await _has_objects(store, cluster_prefix(cluster.cluster_id)):
        return Finding(
            prefix,
            "no cluster record and no topic: unless the cluster has just started, the bucket has lost them",
            is_damage=False,
        )
    # The cluster has topics but no record. A new cluster writes its first record and its first topic manifests
    # concurrently, so the record may be about to arrive.
    await asyncio.sleep(_FIRST_RECORD_WAIT_S)
    if await _has_objects(store, prefix, suffix=".cluster"):
        return None
    return Finding(prefix, "no cluster record, so a restore would lack the ACLs")


async def _has_objects(store: ObjectStore, prefix: str, suffix: str = "") -> bool:
    async for info in store.list(prefix):
        if info.key.endswith(suffix):
            return True
    return False


async def _overdue_point_finding(store: ObjectStore, record: ClusterRecord, now_ms: int) -> Finding | None:
    """Return a finding if a running cluster has failed to replace its restore point in time.

    The point's expiry is compared with the time of the cluster record, and not with `now_ms`. Both times then come from
    the cluster, and a point does not become overdue merely because the cluster has stopped.
    """
    is_running = record.deleted_at_ms is None and record.written_at_ms >= now_ms - _MAX_RUNNING_RECORD_AGE_MS
    if not is_running:
        return None
    try:
        point = await load_newest_point(store, record.cluster_id)
    except FormatError:
        return None  # The verifier reports an unreadable point when it reads the point itself.
    if point is None:
        return None
    taken_at = format_time(point.taken_at_ms)
    # `withdrawn` is the reason why the cluster has given up its point, and is empty for a valid point. Only repeated
    # failures are a problem. The user may also have turned restore points off.
    if point.withdrawn.startswith(POINTS_FAILED):
        problem = f"the last one was withdrawn at {taken_at}, because {point.withdrawn}"
    elif not point.withdrawn and record.written_at_ms > point.expires_at_ms:
        problem = f"the last one is from {taken_at}, and the cluster was running at {format_time(record.written_at_ms)}"
    else:
        return None
    meaning = f"the restore point is overdue: {problem}. See the Cluster's status.restorePoint"
    return Finding(point.name.key(record.cluster_id), meaning)
