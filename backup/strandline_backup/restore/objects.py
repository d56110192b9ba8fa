"""Builds and creates the Kubernetes objects through which a new cluster learns of its restored topics.

A restore first copies the records within the bucket. The topics then need two kinds of objects:

- *PartitionSets* have the topic's id and the replicas, leader and ISR of its partitions. A topic with more than
  `SLICE_SIZE` partitions has several, which are called its slices.
- A *Topic* is the resource that users edit. Users may already have applied their own Topics from Git, and those stay.

`make_objects` computes the objects without I/O. `remove_outdated_topics`, `replace_partition_sets` and
`create_missing_topics` then write them. These steps can be repeated after an interruption. They recognize the objects
of earlier attempts by the annotation `ANNOTATION_RESTORED_FROM`.

Restored partitions have no leader and an empty ISR, because their records are only in the bucket. They are
*recovering*: the first leader starts at the end offset of the partition's manifest in the bucket, and accepts records
only after it has written its own manifest.
"""

import contextlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import NamedTuple
from uuid import UUID

from strandline_backup.restore.plan import TIERING, OffsetsPlan, Tiers, TopicPlan
from strandline_backup.restore.source import StalledError
from strandline_cluster.model import (
    ANNOTATION_RESTORED_FROM,
    API_VERSION,
    CREATED_BY_KAFKA_ADMIN,
    LABEL_CLUSTER,
    LABEL_CREATED_BY,
    MALFORMED,
    NO_LEADER,
    PARTITION_SET,
    SLICE_SIZE,
    TOPIC,
    TOPIC_FINALIZER,
    BrokerIdentity,
    Object,
    PartitionSet,
    PartitionState,
    Topic,
    TopicOwner,
    new_object,
    new_partition_set,
    topic_object_name,
)
from strandline_cluster.model.partition_set import ANNOTATION_GRACE_PERIOD, DEFAULT_GRACE_PERIOD_MS
from strandline_cluster.partitions import internal_topics, placement, transitions
from strandline_cluster.stores.store import AlreadyExists, ClusterStore, Conflict, NotFound, retry_on_conflict
from strandline_cluster.validation.manifests import validate
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.keys import TopicManifestName
from strandline_tiered.formats.topic_manifest import TopicManifest

_MIN_ISR = "min.insync.replicas"


@dataclass(frozen=True, slots=True)
class RestoredObjects:
    """The objects to create. PartitionSets come first, so that they exist before the Topics that refer to them."""

    partition_sets: tuple[Object, ...]
    topics: tuple[Object, ...]


class _TopicDefinition(NamedTuple):
    """A topic that gets PartitionSets."""

    manifest: TopicManifest
    leader_epochs: list[int]
    """The first leader epoch of each partition."""


def tiers(config: Mapping[str, str]) -> Tiers:
    """Return whether a topic with this configuration is tiered in a cluster that has a bucket.

    See docs/design/tiering.md#what-is-uploaded.
    """
    return Tiers.SWITCHED_OFF if config.get(TIERING) == "false" else Tiers.YES


def make_objects(
    topics: Sequence[TopicPlan],
    offsets: OffsetsPlan,
    *,
    source: UUID,
    cluster: str,
    brokers: int,
    cluster_config: Mapping[str, str] | None = None,
    client_topics: Collection[str] = (),
    now_ms: int = 0,
) -> RestoredObjects:
    """Return the PartitionSets and Topics for a new cluster with `brokers` brokers, which are numbered from 0.

    `source` is the id of the old cluster, and `cluster` is the name of the new one. `client_topics` names the topics
    that Kafka clients had created, whose Topics are labelled accordingly. A deleted topic gets PartitionSets, so that
    it can be undeleted, but no Topic.

    Raises ManifestError or InvalidTopicConfig for an invalid topic configuration.
    """
    definitions = _internal_definitions(offsets, cluster_config or {}, brokers)
    topic_objects: list[Object] = []
    for topic in topics:
        manifest = _fitted_to_brokers(topic.manifest, brokers)
        if topic.partitions:
            definitions.append(
                _TopicDefinition(manifest, [partition.leader_epoch for partition in topic.partitions])
            )
        if manifest.deleted_at_ms is None:
            topic_objects.append(
                _topic_object(manifest, cluster, is_created_by_client=manifest.topic in client_topics)
            )
    partition_sets = _partition_sets(definitions, cluster, brokers, now_ms)
    for obj in (*partition_sets, *topic_objects):
        obj["metadata"].setdefault("annotations", {})[ANNOTATION_RESTORED_FROM] = str(source)
    return RestoredObjects(tuple(partition_sets), tuple(topic_objects))


def _internal_definitions(
    offsets: OffsetsPlan, cluster_config: Mapping[str, str], brokers: int
) -> list[_TopicDefinition]:
    """Return the internal topics that get the restored offsets of consumer groups and of share groups."""
    definitions = []
    for plan, layout_of in (
        (offsets, internal_topics.consumer_offsets),
        (offsets.share, internal_topics.share_group_state),
    ):
        if plan is None or plan.keys is None:
            continue
        layout = layout_of(cluster_config, brokers=brokers)
        partitions = len(plan.snapshots)
        replicas = min(layout.replication_factor, brokers)
        name = TopicManifestName(plan.leader_epoch, 0)
        manifest = TopicManifest(
            layout.name, plan.keys.topic_id, name, 0, partitions, replicas, layout.config
        )
        definitions.append(_TopicDefinition(manifest, [plan.leader_epoch] * partitions))
    return definitions


def _partition_sets(
    definitions: Sequence[_TopicDefinition], cluster: str, brokers: int, now_ms: int
) -> list[Object]:
    """Spread the replicas of all topics over the brokers, and return the PartitionSets."""
    load = placement.Load()
    identities = [BrokerIdentity(number, 0, "") for number in range(brokers)]
    partition_sets: list[Object] = []
    for manifest, epochs in definitions:
        states = []
        assigned = placement.assign_replicas(len(epochs), manifest.replicas, identities, load=load)
        for replicas, epoch in zip(assigned, epochs, strict=True):
            load.count(replicas)
            states.append(PartitionState(replicas=replicas, isr=(), leader_epoch=epoch, recovering=True))
        partition_sets += _topic_partition_sets(manifest, states, cluster, now_ms)
    return partition_sets


def _fitted_to_brokers(manifest: TopicManifest, brokers: int) -> TopicManifest:
    """Cap the replication factor at the number of brokers, and `min.insync.replicas` at the factor."""
    replicas, config = min(manifest.replicas, brokers), dict(manifest.config)
    if int(config.get(_MIN_ISR, "1")) > replicas:
        config[_MIN_ISR] = str(replicas)
    return replace(manifest, replicas=replicas, config=config)


def _topic_partition_sets(
    manifest: TopicManifest, states: Sequence[PartitionState], cluster: str, now_ms: int
) -> Iterator[Object]:
    """Yield a topic's PartitionSets. Slice 0 makes the topic visible, so it comes last."""
    for first in reversed(range(0, len(states), SLICE_SIZE)):
        partition_set = new_partition_set(
            cluster=cluster,
            topic_id=manifest.topic_id,
            topic_name=manifest.topic,
            slice_index=first // SLICE_SIZE,
            config=dict(manifest.config),
            partitions=tuple(states[first : first + SLICE_SIZE]),
            owner=TopicOwner(manifest.owner) if manifest.owner else None,
            default_min_isr=transitions.default_min_isr(manifest.replicas),
        )
        if manifest.deleted_at_ms is None:
            yield partition_set.to_object()
            continue
        # The bucket does not have the topic's grace period, so the default period starts again at the restore.
        obj = transitions.mark_deleting(partition_set, format_time(manifest.deleted_at_ms)).to_object()
        # The grace period counts from the deletion, so the time that has passed since then is added to it.
        grace = timedelta(milliseconds=max(0, now_ms - manifest.deleted_at_ms) + DEFAULT_GRACE_PERIOD_MS)
        grace_period = {ANNOTATION_GRACE_PERIOD: f"{grace.days}d{grace.seconds}s"}
        obj["metadata"]["annotations"] = partition_set.default_annotations | grace_period
        yield obj


def _topic_object(manifest: TopicManifest, cluster: str, *, is_created_by_client: bool) -> Object:
    """Return a validated Topic. It needs `topicName` only if the topic's name is not a valid Kubernetes name."""
    name = topic_object_name(manifest.topic)
    spec = {
        "clusterRef": {"name": cluster},
        **({} if name == manifest.topic else {"topicName": manifest.topic}),
        "partitions": manifest.partitions,
        "replicas": manifest.replicas,
        "config": manifest.config,
    }
    labels = {LABEL_CREATED_BY: CREATED_BY_KAFKA_ADMIN} if is_created_by_client else None
    return validate(new_object(TOPIC, name, spec, labels=labels))


async def unstarted_partition_sets(store: ClusterStore, cluster: str) -> list[Object]:
    """Check that the cluster has never run, and return the PartitionSets that earlier attempts have created.

    Raises StalledError if a PartitionSet does not come from a restore, is unreadable, or has a partition that has had a
    leader. The cluster may then have records of its own, which a restore must not replace.
    """
    objects, _ = await store.list(PARTITION_SET, (LABEL_CLUSTER, cluster))
    for obj in objects:
        try:
            states = PartitionSet.from_object(obj).partitions
            has_run = any(state.leader != NO_LEADER or state.isr or not state.recovering for state in states)
        except MALFORMED:
            has_run = True
        if has_run or not is_restored(obj):
            raise StalledError(
                "NotEmpty",
                f"the cluster has run (see PartitionSet {obj['metadata']['name']}), and a restore never replaces data",
                "Restore into a Cluster of another name, with spec.bootstrap.clusterId",
            )
    return objects


async def replace_partition_sets(store: ClusterStore, cluster: str, wanted: Sequence[Object]) -> None:
    """Create the PartitionSets, and replace those of earlier attempts that differ. Raises StalledError, StoreError."""
    missing = {obj["metadata"]["name"]: obj for obj in wanted}
    for obj in await unstarted_partition_sets(store, cluster):
        metadata = obj["metadata"]
        if metadata["name"] in missing and missing[metadata["name"]]["spec"] == obj["spec"]:
            del missing[metadata["name"]]
        else:
            # The deletion fails if the object has changed since the check, because a broker may have become its leader.
            unchanged = [("/metadata/resourceVersion", metadata["resourceVersion"])]
            await store.delete_if(PARTITION_SET, metadata["name"], uid=metadata["uid"], tests=unchanged)
    for obj in missing.values():
        await store.create(PARTITION_SET, obj)


def is_left_by_restore(topic: Topic) -> bool:
    """Whether a restore created the Topic, and no manifest has been applied to it since."""
    return ANNOTATION_RESTORED_FROM in topic.meta.annotations and topic.manifest is None


async def remove_outdated_topics(store: ClusterStore, cluster: str, wanted: Sequence[Object]) -> None:
    """Delete the Topics of earlier restores and attempts that are not among `wanted`.

    Topics outlive their Cluster. Such a Topic would override the restored settings, or become an empty topic. Raises
    StalledError if the cluster has run, and StoreError.
    """
    planned = {topic.topic_name: topic for topic in map(Topic.from_object, wanted)}

    async def attempt() -> None:
        objects, _ = await store.list(TOPIC)
        # The cluster may have started during a repeated run, and its users may have changed these Topics since.
        await unstarted_partition_sets(store, cluster)
        for obj in objects:
            topic = Topic.from_object(obj)
            if topic.cluster != cluster or not is_left_by_restore(topic):
                continue
            if topic.topic_name not in planned or not _is_as_planned(topic, planned[topic.topic_name]):
                await _delete_without_policy(store, topic)

    await retry_on_conflict(attempt, changed=(Conflict, NotFound))


def _is_as_planned(topic: Topic, planned: Topic) -> bool:
    """Return whether a Topic of an earlier restore equals the one that this restore would create."""
    if topic.deleting:
        return False
    source_id = topic.meta.annotations[ANNOTATION_RESTORED_FROM]
    return (
        source_id == planned.meta.annotations[ANNOTATION_RESTORED_FROM]
        and topic.created_by_kafka_admin == planned.created_by_kafka_admin
        and topic.partitions == planned.partitions
        and topic.replicas == planned.replicas
        and topic.config == planned.config
    )


async def _delete_without_policy(store: ClusterStore, topic: Topic) -> None:
    """Delete a Topic after removing its finalizer, so that its `deletionPolicy` cannot apply to the restored topic."""
    path, version = "/metadata/resourceVersion", topic.resource_version
    if TOPIC_FINALIZER in topic.meta.finalizers:
        others = [name for name in topic.meta.finalizers if name != TOPIC_FINALIZER]
        removal = {"op": "replace", "path": "/metadata/finalizers", "value": others}
        released = await store.patch_if(
            TOPIC, topic.name, uid=topic.uid, tests=[(path, version)], operations=[removal]
        )
        version = released["metadata"]["resourceVersion"]
    if not topic.deleting:
        await store.delete_if(TOPIC, topic.name, uid=topic.uid, tests=[(path, version)])


async def create_missing_topics(store: ClusterStore, cluster: str, wanted: Sequence[Object]) -> None:
    """Create a Topic for each restored topic that has none. The existing Topics adopt theirs. Raises StoreError."""
    missing = {Topic.from_object(obj).topic_name: obj for obj in wanted}
    taken_names = set()
    existing, _ = await store.list(TOPIC)
    for obj in existing:
        topic = Topic.from_object(obj)
        taken_names.add(topic.name)
        if topic.cluster != cluster:
            continue
        missing.pop(topic.topic_name, None)
        # An earlier attempt may have been interrupted between creating this Topic and releasing its fields. A generation
        # above 1 means that the spec has been edited since.
        if is_left_by_restore(topic) and topic.meta.generation <= 1:
            await _release_field_ownership(store, obj)
    for name, obj in sorted(missing.items()):
        metadata, spec = dict(obj["metadata"]), dict(obj["spec"])
        if metadata["name"] in taken_names:
            # A copy may share its namespace with the source, whose Topics have the obvious names.
            metadata["name"] = topic_object_name(f"{cluster}.{name}")
            spec["topicName"] = name
        with contextlib.suppress(AlreadyExists):  # A manifest declared it in the meantime.
            created = await store.create(TOPIC, {**obj, "metadata": metadata, "spec": spec})
            await _release_field_ownership(store, created)


async def _release_field_ownership(store: ClusterStore, topic: Object) -> None:
    """Give up the ownership of a restored Topic's fields, so that the user's manifest can change them later.

    Kubernetes records which manager has set each field, and server-side apply reports a conflict if another manager
    changes it. This function replaces that record with one in which the restore owns only its annotation.
    """
    # One entry must remain. Otherwise the first apply would assign all fields to the manager `before-first-apply`.
    entry = {
        "manager": "strandline-restore",
        "operation": "Update",
        "apiVersion": API_VERSION,
        "fieldsType": "FieldsV1",
        "fieldsV1": {"f:metadata": {"f:annotations": {f"f:{ANNOTATION_RESTORED_FROM}": {}}}},
    }
    path, metadata = "/metadata/managedFields", topic["metadata"]
    # Kubernetes sorts entries of the operation Apply before those of Update. The test of the first entry therefore fails
    # if a manifest was applied, or if the store records no ownership. In both cases the record must stay as it is.
    with contextlib.suppress(Conflict):
        await store.patch_if(
            TOPIC,
            metadata["name"],
            uid=metadata["uid"],
            tests=[(f"{path}/0/operation", "Update")],
            operations=[{"op": "replace", "path": path, "value": [entry]}],
        )


def is_restored(obj: Object) -> bool:
    """Whether a restore created the object."""
    return ANNOTATION_RESTORED_FROM in (obj["metadata"].get("annotations") or {})
