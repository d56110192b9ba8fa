"""Repairs a restored data directory that was started with the wrong bucket, which earlier versions allowed.

The leaders found nothing in that bucket and reported that the partitions had recovered. With the right bucket, their empty
logs then contradict the manifests. A partition whose replicas are all empty has nothing to lose, so it returns to the state
in which the restore left it. A partition that received records meanwhile stays as it is, and reports TieringStuck.
"""

from __future__ import annotations

import asyncio

from strandline_broker.log.names import log_directory
from strandline_cli.store.layout import DataDir, LayoutError
from strandline_cluster.model import (
    ANNOTATION_RESTORED_FROM,
    PARTITION_SET,
    PartitionSet,
    PartitionState,
)
from strandline_cluster.patches import patch_partitions
from strandline_cluster.sqlite_store import SqliteStore
from strandline_cluster.store import StoreError
from strandline_cluster.transitions import is_reassigning


def recover_empty_partitions(layout: DataDir) -> None:
    """Let restored partitions without records recover from the bucket again. No broker may run. Raises LayoutError."""

    async def run() -> None:
        store = SqliteStore(layout.store_file)
        try:
            objects, _ = await store.list(PARTITION_SET)
            for obj in objects:
                if ANNOTATION_RESTORED_FROM in (obj["metadata"].get("annotations") or {}):
                    await _recover(store, layout, PartitionSet.from_object(obj))
        finally:
            await store.close()

    try:
        asyncio.run(run())
    except (StoreError, OSError) as error:
        raise LayoutError(f"the restored partitions in {layout.path} cannot be checked: {error}") from error


async def _recover(store: SqliteStore, layout: DataDir, partition_set: PartitionSet) -> None:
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
    return PartitionState(
        replicas=state.replicas,
        isr=(),
        leader_epoch=state.leader_epoch + 1,
        partition_epoch=state.partition_epoch + 1,
        recovering=True,
    )


def _is_empty(layout: DataDir, topic: str, partition: int, state: PartitionState) -> bool:
    """Return whether all replicas' volumes exist and all logs of the partition are empty and start at offset 0."""
    volumes = {broker_id: layout.broker_dir(broker_id) / "data" for broker_id in layout.broker_ids()}
    if not all(broker_id in volumes and volumes[broker_id].is_dir() for broker_id in state.replicas):
        return False
    for volume in volumes.values():
        log = volume / log_directory(topic, partition)
        for segment in log.glob("*.log"):
            base_offset = int(segment.stem)
            if base_offset != 0 or segment.stat().st_size > 0:
                return False
    return True
