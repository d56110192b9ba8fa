"""Repairs a restored data directory that was once started with the wrong bucket.

A restore creates each partition in the state *recovering*, in which the partition's leader looks in the bucket to find
where its log continues. Versions of `strandline dev` that did not check the bucket could start with the wrong one. The
leaders then found nothing, began empty logs at offset 0, and reported that they had recovered. Once the right bucket is
used, these empty logs contradict the records in the bucket.

`choose_bucket` therefore calls `recover_empty_partitions` when the bucket changes. If all replicas of a restored
partition are empty, nothing can be lost, so the partition is set to recovering again. A partition that has received
records meanwhile is left as it is, and reports the condition TieringStuck.
"""

import asyncio

from strandline_broker.log.names import log_directory
from strandline_cli.store.layout import DataDir, LayoutError
from strandline_cluster.model import (
    ANNOTATION_RESTORED_FROM,
    PARTITION_SET,
    PartitionSet,
    PartitionState,
)
from strandline_cluster.partitions.transitions import is_reassigning
from strandline_cluster.stores.patches import patch_partitions
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import StoreError


def recover_empty_partitions(layout: DataDir) -> None:
    """Let restored partitions without records recover from the bucket again. No broker may run. Raises LayoutError."""

    async def run() -> None:
        store = SqliteStore(layout.store_file)
        try:
            objects, _ = await store.list(PARTITION_SET)
            for obj in objects:
                if ANNOTATION_RESTORED_FROM in (obj["metadata"].get("annotations") or {}):
                    await _reset_empty_partitions(store, layout, PartitionSet.from_object(obj))
        finally:
            await store.close()

    try:
        asyncio.run(run())
    except (StoreError, OSError) as error:
        raise LayoutError(f"the restored partitions in {layout.path} cannot be checked: {error}") from error


async def _reset_empty_partitions(store: SqliteStore, layout: DataDir, partition_set: PartitionSet) -> None:
    """Set the empty partitions of one PartitionSet to recovering, unless they are so already or are being moved."""
    changes = {}
    for number, state in enumerate(partition_set.partitions, partition_set.first_partition):
        if state.recovering or is_reassigning(state):
            continue
        if _is_empty(layout, partition_set.topic_name, number, state):
            changes[number] = _as_restored(state)
    if changes:
        tests, operations = patch_partitions(partition_set, changes)
        await store.patch_if(
            PARTITION_SET, partition_set.name, uid=partition_set.uid, tests=tests, operations=operations
        )


def _as_restored(state: PartitionState) -> PartitionState:
    """Return the state that a restore leaves: the same replicas, no leader and no ISR. Both epochs are increased."""
    return PartitionState(
        replicas=state.replicas,
        isr=(),
        leader_epoch=state.leader_epoch + 1,
        partition_epoch=state.partition_epoch + 1,
        recovering=True,
    )


def _is_empty(layout: DataDir, topic: str, partition: int, state: PartitionState) -> bool:
    """Return whether it is certain that no broker has, or ever had, a record of the partition.

    A replica whose data directory is missing may have had records. So did a log that starts after offset 0, even if it
    is empty now. The result is False in both cases.
    """
    volumes = {broker_id: layout.broker_dir(broker_id) / "data" for broker_id in layout.broker_ids()}
    if not all(broker_id in volumes and volumes[broker_id].is_dir() for broker_id in state.replicas):
        return False
    for volume in volumes.values():
        log = volume / log_directory(topic, partition)
        for segment in log.glob("*.log"):
            base_offset = int(segment.stem)  # A segment's file is named after its first offset.
            if base_offset != 0 or segment.stat().st_size > 0:
                return False
    return True
