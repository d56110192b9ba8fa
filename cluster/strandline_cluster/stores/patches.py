"""Builds the conditional patches for PartitionSets, and sets annotations on the ClusterState.

Brokers and the operator write to the same objects without locks. Each write is therefore a JSON patch with *tests*: the
store applies the operations only if the tested fields still have the values that the writer saw. Otherwise the store
raises Conflict, and the writer reads the object and decides again.

A PartitionSet has two kinds of counters for these tests. Each partition's `partitionEpoch` rises when that partition
changes, and `topicEpoch` rises when the config, the deletion state or the number of partitions changes.

Every PartitionSet patch is built here, so that each write tests the state on which it was decided. Pass the result to
`ClusterStore.patch_if(PARTITION_SET, ps.name, uid=ps.uid, tests=..., operations=...)`. The store tests the UID itself.
"""

from collections.abc import Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from strandline_cluster.model import (
    CLUSTER_STATE,
    Object,
    PartitionSet,
    PartitionState,
    cluster_state_name,
)
from strandline_cluster.model.partition_set import ANNOTATION_DEFAULT_MIN_ISR
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.store import ClusterStore, Operation, Test, retry_on_conflict


class Patch(NamedTuple):
    """Arguments for `ClusterStore.patch_if`."""

    tests: list[Test]
    operations: list[Operation]


# When a broker dies, thousands of partitions get one of a few states, so the conversion to JSON values is cached.
# Patches can share the cached values because stores never modify a patch.
_stored_form = lru_cache(maxsize=256)(PartitionState.to_object)


def patch_partitions(ps: PartitionSet, new_states: Mapping[int, PartitionState]) -> Patch:
    """Return the patch that replaces the given partitions of `ps`, keyed by partition number.

    The patch tests the `partitionEpoch` of each replaced partition, so writers of different partitions never conflict.
    It also tests `topicEpoch`, because a partition's eligible leader replicas (ELR) are computed from
    `min.insync.replicas`, and must not be stored after that setting has changed. Raises ValueError if a new state does
    not have a higher partition epoch.
    """
    tests: list[Test] = [("/spec/topicEpoch", ps.topic_epoch)]
    operations: list[Operation] = []
    for index, state in sorted(new_states.items()):
        position = ps.position_of(index)
        old = ps.partitions[position]
        if state.partition_epoch <= old.partition_epoch:
            raise ValueError(f"partition {index} of {ps.topic_name} changed without a new partition epoch")
        path = f"/spec/partitions/{position}"
        tests.append((f"{path}/partitionEpoch", old.partition_epoch))
        operations.append({"op": "replace", "path": path, "value": _stored_form(state)})
    return Patch(tests, operations)


def patch_topic_epoch(old: PartitionSet, new: PartitionSet) -> Patch:
    """Return the patch from `old` to `new` for a change of the config, `deleting` or the number of partitions.

    The patch tests `topicEpoch`, and the `partitionEpoch` of every partition that also changed (see
    `transitions.change_config`). Partitions can only be appended. Raises ValueError if `new` lacks the next topic epoch or
    has fewer partitions.
    """
    if new.topic_epoch != old.topic_epoch + 1:
        raise ValueError(f"{old.name} changed without the next topic epoch")
    if len(new.partitions) < len(old.partitions):
        raise ValueError(f"{old.name} lost partitions")
    changed = {}
    for position, old_state in enumerate(old.partitions):
        new_state = new.partitions[position]
        if new_state != old_state:
            changed[old.first_partition + position] = new_state
    tests, operations = patch_partitions(old, changed)
    operations.append({"op": "replace", "path": "/spec/topicEpoch", "value": new.topic_epoch})
    before_spec, after_spec = old.spec_object(), new.spec_object()
    for key in ("config", "deleting", "deletingSince"):
        if before_spec.get(key) == after_spec.get(key):
            continue
        if key in after_spec:
            operations.append({"op": "add", "path": pointer("spec", key), "value": after_spec[key]})
        else:
            operations.append({"op": "remove", "path": pointer("spec", key)})
    if new.default_min_isr != old.default_min_isr:
        mark = _patch_default_min_isr(old, new)
        tests += mark.tests
        operations += mark.operations
    operations += [
        {"op": "add", "path": "/spec/partitions/-", "value": state.to_object()}
        for state in new.partitions[len(old.partitions) :]
    ]
    return Patch(tests, operations)


def _patch_default_min_isr(old: PartitionSet, new: PartitionSet) -> Patch:
    """Return the change of the annotation that marks `min.insync.replicas` as a default."""
    value = new.default_annotations.get(ANNOTATION_DEFAULT_MIN_ISR, "")
    if not old.has_annotations:
        return patch_annotation(ANNOTATION_DEFAULT_MIN_ISR, "", value, has_annotations=False)
    # The annotation is not tested, because it remains if another writer, such as a recovery, replaces only the spec.
    path = pointer("metadata", "annotations", ANNOTATION_DEFAULT_MIN_ISR)
    return Patch(
        [], [{"op": "add", "path": path, "value": value} if value else {"op": "remove", "path": path}]
    )


def patch_annotation(annotation: str, old: str, new: str, *, has_annotations: bool) -> Patch:
    """Return the patch that changes one annotation if it still has the value `old`. An empty value means no annotation.

    `has_annotations` is whether the object has `metadata.annotations`. Without a change, the patch only tests the value.
    """
    operations: list[Operation] = []
    if not has_annotations:
        # The API server fails a test whose parent is missing.
        path = pointer("metadata", "annotations")
        if new:
            operations.append({"op": "add", "path": path, "value": {annotation: new}})
        return Patch([(path, None)], operations)
    path = pointer("metadata", "annotations", annotation)
    if new != old:
        operations.append(
            {"op": "add", "path": path, "value": new} if new else {"op": "remove", "path": path}
        )
    return Patch([(path, old or None)], operations)


async def annotate_state(store: ClusterStore, cluster: str, annotation: str, value: str) -> None:
    """Set one annotation on a cluster's ClusterState without changing the others. Raises StoreError."""
    name = cluster_state_name(cluster)

    async def attempt() -> None:
        stored = await store.get(CLUSTER_STATE, name)
        metadata = stored["metadata"]
        tests, operations = _set_annotation(metadata, annotation, value)
        if metadata.get("annotations"):
            tests = []  # the former value does not matter, and the operation touches no other annotation
        await store.patch_if(CLUSTER_STATE, name, uid=metadata["uid"], tests=tests, operations=operations)

    await retry_on_conflict(attempt)


async def swap_annotation(store: ClusterStore, kind: str, obj: Object, annotation: str, value: str) -> None:
    """Set one annotation if it still has the value that it has in `obj`. Raises Conflict, or another StoreError."""
    metadata = obj["metadata"]
    tests, operations = _set_annotation(metadata, annotation, value)
    await store.patch_if(kind, metadata["name"], uid=metadata["uid"], tests=tests, operations=operations)


def _set_annotation(metadata: Mapping[str, Any], annotation: str, value: str) -> Patch:
    """Return the patch that sets one annotation, and that tests the value which it overwrites."""
    annotations = metadata.get("annotations")
    if annotations:
        path = pointer("metadata", "annotations", annotation)
        return Patch([(path, annotations.get(annotation))], [{"op": "add", "path": path, "value": value}])
    # The mapping is missing or empty, so the patch writes all of it.
    path = pointer("metadata", "annotations")
    return Patch([(path, annotations)], [{"op": "add", "path": path, "value": {annotation: value}}])
