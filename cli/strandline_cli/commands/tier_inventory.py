"""The findings of `strandline tier verify` that no listed object leads to: vanished objects and overdue restore points.

Verification starts from the objects that the bucket lists, so it cannot notice an object that has disappeared together with
all references to it. This module therefore compares the bucket with the *inventories*, in which brokers name the objects
that must exist. It also checks the *cluster record*, which holds the ACLs and which a running cluster rewrites regularly.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from uuid import UUID

from strandline_cli.commands.tier_as_of import BucketView
from strandline_cli.restore.missing import find_missing
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.cluster_record import REFRESH_INTERVAL_MS, ClusterRecord
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import cluster_prefix, records_prefix, stamps_prefix
from strandline_tiered.formats.restore_point import POINTS_FAILED, load_newest_point
from strandline_tiered.reading.verify import Finding
from strandline_tiered.restore.cluster_catalog import read_clusters, read_stored_cluster
from strandline_tiered.restore.lineage import StoredCluster
from strandline_tiered.stores.object_store import ObjectStore

_RUNNING_MS = 3 * REFRESH_INTERVAL_MS
"""A cluster counts as running if its record is at most this old."""
_FIRST_RECORD_WAIT_S = 10.0
"""How long a cluster that has topics but no record is given to write one."""


async def cluster_findings(
    view: BucketView, cluster_id: UUID | None, topic: str | None
) -> AsyncIterator[Finding]:
    """Yield the findings of one cluster or all, optionally only for a topic. Raises ObjectStoreError."""
    store, past = view.store, view.past
    now_ms = past.time_ms if past is not None else time.time_ns() // 1_000_000
    clusters = [await read_stored_cluster(store, cluster_id)] if cluster_id else await read_clusters(store)
    for cluster in clusters:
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
    """Return what the cluster record shows, or why there is none."""
    prefix = records_prefix(cluster.cluster_id)
    if cluster.damage:
        return Finding(prefix, f"damaged cluster record, the ACLs are unknown: {cluster.damage}")
    if cluster.record is not None:
        return await _overdue_point(store, cluster.record, now_ms)
    # Every release that writes stamps also writes records.
    if not await _has_objects(store, stamps_prefix(cluster.cluster_id)):
        return None
    if not await _has_objects(store, cluster_prefix(cluster.cluster_id)):
        return Finding(
            prefix,
            "no cluster record and no topic: unless the cluster has just started, the bucket has lost them",
            is_damage=False,
        )
    # A new cluster writes its first record and its first topic manifests concurrently.
    await asyncio.sleep(_FIRST_RECORD_WAIT_S)
    if await _has_objects(store, prefix, suffix=".cluster"):
        return None
    return Finding(prefix, "no cluster record, so a restore would lack the ACLs")


async def _has_objects(store: ObjectStore, prefix: str, suffix: str = "") -> bool:
    async for info in store.list(prefix):
        if info.key.endswith(suffix):
            return True
    return False


async def _overdue_point(store: ObjectStore, record: ClusterRecord, now_ms: int) -> Finding | None:
    """Return a finding if a running cluster has failed to replace its point in time, by the cluster's own clock."""
    is_running = record.deleted_at_ms is None and record.written_at_ms >= now_ms - _RUNNING_MS
    if not is_running:
        return None
    try:
        point = await load_newest_point(store, record.cluster_id)
    except FormatError:
        return None  # The verifier reports an unreadable point when it reads the point itself.
    if point is None:
        return None
    taken_at = format_time(point.taken_at_ms)
    if point.withdrawn.startswith(POINTS_FAILED):
        problem = f"the last one was withdrawn at {taken_at}, because {point.withdrawn}"
    elif not point.withdrawn and record.written_at_ms > point.expires_at_ms:
        problem = f"the last one is from {taken_at}, and the cluster was running at {format_time(record.written_at_ms)}"
    else:
        return None
    meaning = f"the restore point is overdue: {problem}. See the Cluster's status.restorePoint"
    return Finding(point.name.key(record.cluster_id), meaning)
