"""Deletes all objects of one cluster from a bucket, in an order that is safe to interrupt.

A half-deleted cluster looks like a cluster with fewer topics, and a restore could take it for whole. A purge therefore
begins with one write, the *purge mark*. The mark is a cluster record that outranks all others (`purge_mark`).

| step | effect |
|---|---|
| write the mark | No restore accepts the cluster, and predecessors are chosen as if it were gone. |
| delete claims and topic manifests | Exports find no topic. Releases that do not know the mark see an unfinished restore. |
| delete the other objects | The space is freed. |
| delete the mark | The cluster is gone. |

A repeated purge resumes an interrupted one. This module does not decide whether a cluster may be deleted, so the caller
must have checked that. See docs/design/backup.md#purging-a-cluster.
"""

from collections.abc import Callable
from uuid import UUID

from strandline_tiered.formats.cluster_record import encode_record, purge_mark
from strandline_tiered.formats.keys import PURGE_MARK, ClaimName, TopicManifestName, parse_key, root_prefix
from strandline_tiered.protocol.newest_objects import MAX_DELETE
from strandline_tiered.reading.cluster_catalog import read_stored_cluster
from strandline_tiered.stores.object_store import ObjectStore, ObjectStoreError, put_verified


class ObjectsRemainError(ObjectStoreError):
    """The cluster still has an object after all listed ones were deleted. The mark stays in the bucket."""


async def purge_cluster(
    store: ObjectStore, cluster_id: UUID, *, on_deleted: Callable[[int], None] = lambda _: None
) -> None:
    """Delete everything under a stopped cluster's id. Raises ObjectsRemainError, Rejected, Unavailable.

    `on_deleted` receives the number of objects that each request has deleted.
    """
    prefix, mark_key = root_prefix(cluster_id), PURGE_MARK.key(cluster_id)
    cluster = await read_stored_cluster(store, cluster_id)
    if not cluster.is_being_purged:
        await put_verified(store, mark_key, (encode_record(purge_mark(cluster_id, cluster.record)),))
    await _delete_matching(store, prefix, _is_claim_or_topic_manifest, on_deleted)
    await _delete_matching(store, prefix, lambda key: key != mark_key, on_deleted)
    # Without the mark, a remaining object would look like a cluster of a release that wrote no records.
    async for info in store.list(prefix):
        if info.key != mark_key:
            raise ObjectsRemainError(f"{info.key} was written during the purge, or was not deleted")
    await store.delete([mark_key])


def _is_claim_or_topic_manifest(key: str) -> bool:
    parsed = parse_key(key)
    return parsed is not None and isinstance(parsed.name, ClaimName | TopicManifestName)


async def _delete_matching(
    store: ObjectStore, prefix: str, matches: Callable[[str], bool], on_deleted: Callable[[int], None]
) -> None:
    """Delete the matching objects under a prefix, with the keys of only one request in memory."""
    batch: list[str] = []
    async for info in store.list(prefix):
        if matches(info.key):
            batch.append(info.key)
        if len(batch) == MAX_DELETE:
            await store.delete(batch)
            on_deleted(len(batch))
            batch = []
    if batch:
        await store.delete(batch)
        on_deleted(len(batch))
