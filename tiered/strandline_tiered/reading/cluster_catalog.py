"""Finds the clusters that have data in a bucket, and adds the cluster that a restore creates.

Several clusters can share a bucket. To choose which one to restore (see `lineage`), the caller needs to know them all.
Each cluster therefore describes itself in an object called its *record*. The name of a record is an epoch and a sequence
number, and the record with the highest name is current.

A restore may take several attempts, which are numbered from 1. The names ensure that each writer replaces the previous
one:

| writer | epoch | sequence | has `contents` (the access state, such as ACLs) |
|---|---|---|---|
| attempt N, before its first copy | 0 | 2N | no |
| attempt N, after its last copy | 0 | 2N + 1 | yes |
| a broker of the running cluster | 1 or higher | any | yes |
| a purge, before its first deletion | the highest | the highest | no |

A cluster is *complete* once its brokers have run. The evidence is a record from a broker, or a *claim*, which is an
object that a broker writes as the leader of a partition. See docs/design/backup.md#restoring-from-the-manifest.
"""

from collections.abc import Sequence
from dataclasses import replace
from uuid import UUID

from strandline_tiered.formats.cluster_record import ClusterRecord, encode_record
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import (
    ClaimName,
    RecordName,
    cluster_prefix,
    parse_cluster_id,
    parse_key,
    parse_record_key,
    records_prefix,
    suspension_key,
)
from strandline_tiered.protocol.newest_objects import collect_records, load_newest_record
from strandline_tiered.reading.later_records import has_later_records
from strandline_tiered.reading.lineage import StoredCluster, close_successor
from strandline_tiered.stores.object_store import ObjectStore

_FIRST_BROKER_RECORD = RecordName(1, 0)


async def read_clusters(store: ObjectStore) -> list[StoredCluster]:
    """Return every cluster that has a record or topics, in the order of their ids. Raises Rejected, Unavailable."""
    clusters = []
    for cluster_id in await cluster_ids(store):
        cluster = await read_stored_cluster(store, cluster_id)
        if cluster.record is not None or cluster.damage or await has_topics(store, cluster_id):
            clusters.append(cluster)
    return [await _with_later_records(store, cluster, clusters) for cluster in clusters]


async def _with_later_records(
    store: ObjectStore, cluster: StoredCluster, clusters: Sequence[StoredCluster]
) -> StoredCluster:
    """Return the cluster with `has_later_records`. This sends no request for a cluster that was replaced long ago."""
    successor = close_successor(cluster, clusters)
    if successor is None or cluster.record is None:
        return cluster
    return replace(cluster, has_later_records=await has_later_records(store, cluster.record, successor))


async def cluster_ids(store: ObjectStore) -> list[UUID]:
    """Return the ids under which the bucket may have objects, in order. Raises Rejected, Unavailable."""
    return sorted(filter(None, map(parse_cluster_id, await store.folders())))


async def read_stored_cluster(store: ObjectStore, cluster_id: UUID) -> StoredCluster:
    """Return a cluster's newest record, and whether the cluster is complete. Raises Rejected, Unavailable."""
    try:
        record = await load_newest_record(store, cluster_id)
    except FormatError as error:
        return StoredCluster(cluster_id, damage=str(error))
    if record is None:
        return StoredCluster(cluster_id)
    if record.is_purge_mark:
        return StoredCluster(cluster_id, record, is_complete=False)
    if record.contents is not None:
        newest_name = await _newest_record_name(store, cluster_id)
        if newest_name >= _FIRST_BROKER_RECORD:
            return StoredCluster(cluster_id, record)
    # A restore wrote the record, so only a claim can show that the cluster's brokers have run.
    is_complete = await _has_claim(store, cluster_id)
    return StoredCluster(cluster_id, record, is_complete, is_inherited=True)


async def has_topics(store: ObjectStore, cluster_id: UUID) -> bool:
    """Whether the bucket has any object of a cluster's topics. Raises Rejected, Unavailable."""
    async for info in store.list(cluster_prefix(cluster_id)):
        if parse_key(info.key) is not None:
            return True
    return False


async def is_suspended(store: ObjectStore, cluster_id: UUID) -> bool:
    """Whether a cluster has marked its suspension. Raises Rejected, Unavailable."""
    return bool([info async for info in store.list(suspension_key(cluster_id))])


async def _newest_record_name(store: ObjectStore, cluster_id: UUID) -> RecordName:
    """Return the highest name of a cluster's records, or (0, 0) if it has none."""
    newest = RecordName(0, 0)
    async for info in store.list(records_prefix(cluster_id)):
        record_key = parse_record_key(info.key)
        if record_key is not None:
            _, name = record_key
            newest = max(newest, name)
    return newest


async def _has_claim(store: ObjectStore, cluster_id: UUID) -> bool:
    """Whether a broker has led a partition. Brokers of older releases write claims, but no record."""
    async for info in store.list(cluster_prefix(cluster_id)):
        parsed = parse_key(info.key)
        if parsed is not None and isinstance(parsed.name, ClaimName):
            return True
    return False


async def next_attempt(store: ObjectStore, cluster_id: UUID) -> int:
    """Return a number above that of every attempt that has registered. Raises Rejected, Unavailable."""
    newest_name = await _newest_record_name(store, cluster_id)
    # Attempt N writes the sequence numbers 2N and 2N + 1.
    last_attempt = newest_name.sequence // 2
    return last_attempt + 1


async def register_restore(store: ObjectStore, record: ClusterRecord, attempt: int) -> None:
    """Write a record of a restore, which replaces those of earlier attempts. Raises Rejected, Unavailable.

    An attempt writes one record without contents before its first copy, and one with contents after its last.
    """
    sequence = 2 * attempt if record.contents is None else 2 * attempt + 1
    name = RecordName(0, sequence)
    await store.put(name.key(record.cluster_id), (encode_record(record),))
    await collect_records(store, record.cluster_id, name)
