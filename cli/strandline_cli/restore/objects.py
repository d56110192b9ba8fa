"""Creates the PartitionSets and Topics of a restored cluster, beside the Topics that its manifests have already applied."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Sequence

from strandline_broker.cluster.model import (
    ANNOTATION_RESTORED_FROM,
    CREATED_BY_KAFKA_ADMIN,
    LABEL_CLUSTER,
    LABEL_CREATED_BY,
    NO_LEADER,
    PARTITION_SET,
    TOPIC,
    Object,
    PartitionSet,
    Topic,
    topic_object_name,
)
from strandline_broker.cluster.store import AlreadyExists, ClusterStore
from strandline_cli.restore.source import StalledError


async def unstarted_partition_sets(store: ClusterStore, cluster: str) -> list[Object]:
    """Return the PartitionSets of earlier attempts. Raises StalledError if the cluster has any others, or has run."""
    objects, _ = await store.list(PARTITION_SET, (LABEL_CLUSTER, cluster))
    for obj in objects:
        part = PartitionSet.from_object(obj)
        has_run = any(one.leader != NO_LEADER or one.isr or not one.recovering for one in part.partitions)
        if has_run or not _is_restored(obj):
            raise StalledError(
                "NotEmpty",
                f"topic {part.topic_name} already has partitions in this cluster, and a restore never replaces data. "
                "Restore into a Cluster of another name, with spec.bootstrap.clusterId",
            )
    return objects


async def replace_partition_sets(store: ClusterStore, cluster: str, wanted: Sequence[Object]) -> None:
    """Replace the PartitionSets of earlier attempts. Raises StalledError, StoreError."""
    for obj in await unstarted_partition_sets(store, cluster):
        metadata = obj["metadata"]
        unchanged = [("/metadata/resourceVersion", metadata["resourceVersion"])]
        await store.delete_if(PARTITION_SET, metadata["name"], uid=metadata["uid"], tests=unchanged)
    for obj in wanted:
        await store.create(PARTITION_SET, obj)


async def create_missing_topics(
    store: ClusterStore, cluster: str, wanted: Sequence[Object], client_topics: Collection[str]
) -> None:
    """Create a Topic for each restored topic that has none. The existing Topics adopt theirs. Raises StoreError."""
    restored = {Topic.from_object(obj).topic_name: obj for obj in wanted}
    existing = [(obj, Topic.from_object(obj)) for obj in (await store.list(TOPIC))[0]]
    taken = {topic.name for _, topic in existing}
    declared = {topic.topic_name for _, topic in existing if topic.cluster == cluster}
    for obj, topic in existing:
        is_leftover = topic.cluster == cluster and _is_restored(obj) and topic.topic_name not in restored
        if is_leftover and topic.meta.generation <= 1:
            # Only an earlier attempt wanted it, and it would become an empty topic.
            await store.delete_if(TOPIC, topic.name, uid=topic.uid)
    for name in sorted(restored.keys() - declared):
        metadata, spec = dict(restored[name]["metadata"]), dict(restored[name]["spec"])
        if name in client_topics:
            metadata["labels"] = {LABEL_CREATED_BY: CREATED_BY_KAFKA_ADMIN}
        if metadata["name"] in taken:
            # A copy may share its namespace with the source, whose Topics have the obvious names.
            metadata["name"], spec["topicName"] = topic_object_name(f"{cluster}.{name}"), name
        with contextlib.suppress(AlreadyExists):  # A manifest declared it in the meantime.
            await store.create(TOPIC, {**restored[name], "metadata": metadata, "spec": spec})


def _is_restored(obj: Object) -> bool:
    return ANNOTATION_RESTORED_FROM in (obj["metadata"].get("annotations") or {})
