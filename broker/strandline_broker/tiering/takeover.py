"""The steps by which a cluster's objects come to outrank those of another copy of the cluster (design 11.7).

In the bucket, the object of the highest leader epoch is authoritative. Every step is safe to repeat, also concurrently.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from strandline_cluster.model import LABEL_CLUSTER, PARTITION_SET, PartitionSet
from strandline_cluster.patches import patch_partitions
from strandline_tiered.formats.keys import TopicKeys, parse_key, parse_point_key, parse_record_key
from strandline_tiered.formats.topic_manifest import FINAL
from strandline_tiered.protocol.newest_objects import delete_all

if TYPE_CHECKING:
    from collections.abc import Iterable
    from uuid import UUID

    from strandline_cluster.store import ClusterStore
    from strandline_cluster.view import ClusterView
    from strandline_tiered.stores.object_store import ObjectStore

_EPOCH_GAP: Final = 1000
"""Clients and transaction markers may have later epochs of the other cluster, which left no object in the bucket."""


async def first_unused_epoch(bucket: ObjectStore, cluster_id: UUID, view: ClusterView) -> int:
    """Return a leader epoch above all epochs in the bucket and in the view. Raises ObjectStoreError."""
    highest = 0
    async for info in bucket.list(f"{cluster_id}/"):
        highest = max(highest, _epoch_of(info.key))
    for part in view.partition_sets():
        highest = max([highest, *(state.leader_epoch for state in part.partitions)])
    return highest + _EPOCH_GAP


def _epoch_of(key: str) -> int:
    """Return the epoch in an object's key, or 0 if the key has none."""
    parsed = parse_key(key)
    if parsed is not None:
        return 0 if parsed.name == FINAL else parsed.name.leader_epoch
    record = parse_record_key(key)
    if record is not None:
        _, record_name = record
        return record_name.epoch
    point = parse_point_key(key)
    return point.epoch if point is not None else 0


async def raise_all_epochs(store: ClusterStore, cluster: str, epoch: int) -> None:
    """Bring every partition of a cluster to at least this leader epoch. Raises StoreError."""
    objects, _ = await store.list(PARTITION_SET, (LABEL_CLUSTER, cluster))
    for part in map(PartitionSet.from_object, objects):
        indexes = range(part.first_partition, part.first_partition + len(part.partitions))
        await raise_epochs(store, part, indexes, epoch)


async def raise_epochs(store: ClusterStore, part: PartitionSet, indexes: Iterable[int], epoch: int) -> None:
    """Bring these partitions to at least this leader epoch, with their current leaders. Raises StoreError."""
    raised = {}
    for index in indexes:
        state = part.partition(index)
        if state.leader_epoch < epoch:
            raised[index] = replace(state, leader_epoch=epoch, partition_epoch=state.partition_epoch + 1)
    if raised:
        patch = patch_partitions(part, raised)
        await store.patch_if(
            PARTITION_SET, part.name, uid=part.uid, tests=patch.tests, operations=patch.operations
        )


async def remove_foreign_tombstones(bucket: ObjectStore, cluster_id: UUID, view: ClusterView) -> None:
    """Delete the final tombstones of topics that only the other cluster has purged. Raises ObjectStoreError.

    No epoch outranks such a tombstone, so every restore would omit its topic.
    """
    keys = [TopicKeys(cluster_id, name, topic.topic_id).key(FINAL) for name, topic in view.topics.items()]
    await delete_all(bucket, keys)
