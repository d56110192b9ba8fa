"""Reads the clusters under a bucket's prefix, and registers a restore among them (design 7.7)."""

from __future__ import annotations

from uuid import UUID

from strandline_tiered.formats.cluster_record import ClusterRecord, encode_record
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import (
    ClaimName,
    RecordName,
    cluster_prefix,
    parse_key,
    parse_record_key,
    records_prefix,
)
from strandline_tiered.protocol.newest_objects import collect_records, load_newest_record
from strandline_tiered.restore.lineage import StoredCluster
from strandline_tiered.stores.object_store import ObjectStore

_FIRST_OF_BROKERS = RecordName(1, 0)


async def read_clusters(store: ObjectStore) -> list[StoredCluster]:
    """Return every cluster that has a record or topics, in the order of their ids. Raises Rejected, Unavailable."""
    found: list[StoredCluster] = []
    after = ""
    while (cluster_id := await _next_cluster(store, after)) is not None:
        found.append(await read_stored_cluster(store, cluster_id))
        # "~" sorts after every character that is legal in a topic name.
        after = f"{cluster_prefix(cluster_id)}~"
    return found


async def _next_cluster(store: ObjectStore, after: str) -> UUID | None:
    async for info in store.list("", after=after):
        if (record := parse_record_key(info.key)) is not None:
            return record[0]
        if (parsed := parse_key(info.key)) is not None:
            return parsed.topic.cluster_id
    return None


async def read_stored_cluster(store: ObjectStore, cluster_id: UUID) -> StoredCluster:
    """Return a cluster's newest record, and whether the cluster is complete. Raises Rejected, Unavailable."""
    try:
        record = await load_newest_record(store, cluster_id)
    except FormatError as error:
        return StoredCluster(cluster_id, damage=str(error))
    is_inherited = record is not None and (
        record.contents is None or await _newest_name(store, cluster_id) < _FIRST_OF_BROKERS
    )
    is_complete = not is_inherited or await _has_claim(store, cluster_id)
    return StoredCluster(cluster_id, record, is_complete, is_inherited=is_inherited)


async def _newest_name(store: ObjectStore, cluster_id: UUID) -> RecordName:
    parsed = [parse_record_key(info.key) async for info in store.list(records_prefix(cluster_id))]
    return max((name for _, name in filter(None, parsed)), default=RecordName(0, 0))


async def _has_claim(store: ObjectStore, cluster_id: UUID) -> bool:
    """Whether a broker has led a partition. Brokers of older releases write claims, but no record."""
    async for info in store.list(cluster_prefix(cluster_id)):
        if (parsed := parse_key(info.key)) is not None and isinstance(parsed.name, ClaimName):
            return True
    return False


async def next_attempt(store: ObjectStore, cluster_id: UUID) -> int:
    """Return a number above that of every attempt that has registered. Raises Rejected, Unavailable."""
    return (await _newest_name(store, cluster_id)).sequence // 2 + 1


async def register_restore(store: ObjectStore, record: ClusterRecord, attempt: int) -> None:
    """Write a record of a restore, which replaces those of earlier attempts. Raises Rejected, Unavailable.

    An attempt writes one record without contents before its first copy, and one with contents after its last.
    """
    name = RecordName(0, 2 * attempt + (record.contents is not None))
    await store.put(name.key(record.cluster_id), (encode_record(record),))
    await collect_records(store, record.cluster_id, name)
