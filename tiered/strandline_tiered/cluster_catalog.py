"""Reads the clusters under a bucket's prefix, and registers a restore among them (design 7.7)."""

from __future__ import annotations

from uuid import UUID

from crc32c import crc32c

from strandline_tiered.cluster_record import ClusterRecord, encode_record
from strandline_tiered.envelope import FormatError
from strandline_tiered.keys import (
    MAX_SEQUENCE,
    ClaimName,
    RecordName,
    cluster_prefix,
    parse_key,
    parse_record_key,
)
from strandline_tiered.lineage import StoredCluster
from strandline_tiered.newest_objects import collect_records, load_newest_record
from strandline_tiered.object_store import ObjectStore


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
    is_complete = record is None or record.contents is not None or await _has_claim(store, cluster_id)
    return StoredCluster(cluster_id, record, is_complete)


async def _has_claim(store: ObjectStore, cluster_id: UUID) -> bool:
    """Whether a broker has led a partition. Brokers of older releases write claims, but no record."""
    async for info in store.list(cluster_prefix(cluster_id)):
        if (parsed := parse_key(info.key)) is not None and isinstance(parsed.name, ClaimName):
            return True
    return False


async def register_restore(store: ObjectStore, record: ClusterRecord, attempt: int | None = None) -> None:
    """Write the record that marks a cluster as incomplete. Call it before the first copy. Raises Rejected, Unavailable.

    The record of a later `attempt` replaces those of earlier attempts.
    """
    assert record.contents is None, "only a broker completes a cluster"
    data = encode_record(record)
    # Without an attempt the name depends on the content, so that no key is overwritten with other bytes (invariant 4).
    name = RecordName(0, crc32c(data) & MAX_SEQUENCE if attempt is None else attempt)
    await store.put(name.key(record.cluster_id), (data,))
    await collect_records(store, record.cluster_id, name)
