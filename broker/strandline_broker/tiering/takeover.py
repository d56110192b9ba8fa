"""The steps by which a cluster takes over a bucket that another copy of the same cluster has written to.

A clone or a restored backup has the same cluster id and bucket as its original, so it may find objects that the other
copy wrote. The name of an object contains the leader epoch of its writer, and readers trust the object with the highest
epoch. To take over the bucket, this cluster must therefore write with higher epochs than the other copy ever did. The
`stamps` module detects the conflict, and runs these steps for a takeover:

1. `first_unused_epoch` chooses an epoch above those of both copies.
2. `raise_all_epochs` moves every partition to that epoch.
3. `remove_foreign_tombstones` deletes the objects that no epoch can outrank.

Every step is safe to repeat, also concurrently, so any broker can finish a takeover that another began. See
docs/design/tiering.md#a-newer-bucket.

Each broker opens its gate once its leaders are in the new epoch. A log that is a prefix of its manifest is then aligned,
and a diverging log is uploaded from its local start. A broker that rejected producers admits them after all its leaders
have made this comparison. Scrubs keep unreferenced objects from before the takeover, so the other cluster's diverging
records stay until their topic is purged. With tails, the writer takes a restore point at once, because a restore would
return the other cluster's records until then.
"""

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from strandline_cluster.model import LABEL_CLUSTER, PARTITION_SET, PartitionSet
from strandline_cluster.stores.patches import patch_partitions
from strandline_tiered.formats.keys import (
    TopicKeys,
    parse_key,
    parse_point_key,
    parse_record_key,
    parse_tail_key,
)
from strandline_tiered.formats.topic_manifest import FINAL
from strandline_tiered.protocol.newest_objects import delete_all

if TYPE_CHECKING:
    from collections.abc import Iterable
    from uuid import UUID

    from strandline_cluster.stores.store import ClusterStore
    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.stores.object_store import ObjectStore

_EPOCH_GAP: Final = 1000
"""The margin above the highest epoch that can be found.

The other copy may have reached later epochs without storing an object. Clients and transaction markers may still carry
those epochs.
"""


async def first_unused_epoch(bucket: ObjectStore, cluster_id: UUID, view: ClusterView) -> int:
    """Return a leader epoch well above those of both copies. Raises ObjectStoreError.

    The other copy's epochs come from a listing of all objects of the cluster, and this copy's come from `view`.
    """
    highest = 0
    async for info in bucket.list(f"{cluster_id}/"):
        highest = max(highest, _epoch_of(info.key))
    for partition_set in view.partition_sets():
        highest = max([highest, *(state.leader_epoch for state in partition_set.partitions)])
    return highest + _EPOCH_GAP


def _epoch_of(key: str) -> int:
    """Return the epoch in an object's key, or 0 if the key has none."""
    # The key may belong to an object of a topic, a cluster record, a restore point or a tail. Each has its own format.
    parsed = parse_key(key)
    if parsed is not None:
        return 0 if parsed.name == FINAL else parsed.name.leader_epoch
    record = parse_record_key(key)
    if record is not None:
        _, record_name = record
        return record_name.epoch
    point = parse_point_key(key) or parse_tail_key(key)
    return point.epoch if point is not None else 0


async def raise_all_epochs(store: ClusterStore, cluster: str, epoch: int) -> None:
    """Bring every partition of a cluster to at least this leader epoch. Raises StoreError."""
    objects, _ = await store.list(PARTITION_SET, (LABEL_CLUSTER, cluster))
    for partition_set in map(PartitionSet.from_object, objects):
        indexes = range(
            partition_set.first_partition, partition_set.first_partition + len(partition_set.partitions)
        )
        await raise_epochs(store, partition_set, indexes, epoch)


async def raise_epochs(
    store: ClusterStore, partition_set: PartitionSet, indexes: Iterable[int], epoch: int
) -> None:
    """Raise the leader epoch of these partitions to `epoch`, unless it is already that high. The leaders stay the same.

    The patch is conditional, so it does not overwrite a partition that has changed since `partition_set` was read.
    Raises StoreError.
    """
    raised = {}
    for index in indexes:
        state = partition_set.partition(index)
        if state.leader_epoch < epoch:
            raised[index] = replace(state, leader_epoch=epoch, partition_epoch=state.partition_epoch + 1)
    if raised:
        patch = patch_partitions(partition_set, raised)
        await store.patch_if(
            PARTITION_SET,
            partition_set.name,
            uid=partition_set.uid,
            tests=patch.tests,
            operations=patch.operations,
        )


async def remove_foreign_tombstones(bucket: ObjectStore, cluster_id: UUID, view: ClusterView) -> None:
    """Delete the final tombstones of the topics that still exist in this cluster. Raises ObjectStoreError.

    A final tombstone is the object that marks a topic as permanently deleted. If the topic exists here, the other copy
    must have written it. No epoch outranks a final tombstone, so every restore would omit the topic.
    """
    keys = [TopicKeys(cluster_id, name, topic.topic_id).key(FINAL) for name, topic in view.topics.items()]
    await delete_all(bucket, keys)
