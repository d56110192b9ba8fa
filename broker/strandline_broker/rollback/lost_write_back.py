"""Restores lost PartitionSets from the copies that brokers have in their views (docs/design/cluster.md#lost-objects).

A lost slice has disappeared from the cluster store although its topic was not purged. An administrator can then
approve a recovery by naming its incident. All brokers freeze their views, and each calls `write_lost_slices`. No other
object changes.

After a rollback of the whole store, the broker with the newest view writes everything. That would be wrong here,
because the newest view can have an outdated copy of a lost slice. For example, a broker that was down during an
election and during the loss has missed the election, but has current versions of all other objects.

Every broker therefore writes its copies, and marks them with the incident. A copy replaces only an older copy with the
same mark, so the newest one remains in the end. No broker acts on an intermediate copy, because all views are frozen.
"""

import asyncio
import itertools
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final
from uuid import UUID

import orjson

from strandline_broker.rollback.histories import recovered_slice
from strandline_broker.rollback.reads import read_state
from strandline_cluster.model import (
    LABEL_CLUSTER,
    MALFORMED,
    PARTITION_SET,
    ClusterState,
    Object,
    PartitionSet,
    new_object,
)
from strandline_cluster.model.lost_slices import ANNOTATION_WRITTEN_BACK
from strandline_cluster.stores.store import AlreadyExists, ClusterStore, Conflict, Unavailable
from strandline_cluster.views.view_provenance import has_never_run

if TYPE_CHECKING:
    from strandline_cluster.views.view import ClusterView

_CONCURRENT_WRITES: Final = 4
# The attempts to write one slice. An attempt fails only if another broker has written its copy in the meantime.
_MAX_ATTEMPTS: Final = 8


async def write_lost_slices(store: ClusterStore, view: ClusterView, incident: str) -> bool:
    """Write the view's copies of missing slices. Return False if the incident has ended. Raises StoreError.

    The incident is confirmed after the list, and each write tests what was listed, so a late write changes nothing.
    """
    objects, _ = await store.list(PARTITION_SET, (LABEL_CLUSTER, view.cluster_name))
    state = await read_state(store, view.cluster_name)
    if state is None or not _is_in_progress(state, incident):
        return False
    stored = {obj["metadata"]["name"]: obj for obj in objects}
    copies = _copies_to_write(view, state, stored)

    async def write_remaining() -> None:
        for copy in copies:
            await _write_if_newer(store, copy, stored.get(copy["metadata"]["name"]), incident)

    # The writers share the iterator `copies`, so each copy is written once.
    writers = [write_remaining() for _ in range(_CONCURRENT_WRITES)]
    errors = await asyncio.gather(*writers, return_exceptions=True)
    for error in errors:
        if error is not None:
            raise error
    return True


def _is_in_progress(state: ClusterState, incident: str) -> bool:
    return state.recovery.incident == incident and state.recovery.is_frozen


def _copies_to_write(view: ClusterView, state: ClusterState, stored: dict[str, Object]) -> Iterator[Object]:
    """Yield the copies of lost slices, except those that would bring back a deleted or replaced topic."""
    incident = state.recovery.incident
    # The specs of the slices that were never lost, by name.
    survivors = {name: obj["spec"] for name, obj in stored.items() if not _is_written_back(obj, incident)}
    purged_or_abandoned_ids = {*state.purged_topic_ids, *state.abandoned_topic_ids}
    deleted_ids = {spec["topicId"] for spec in survivors.values() if spec.get("deleting")}
    ids_by_name = {
        spec["topicName"]: spec["topicId"] for spec in survivors.values() if not spec.get("deleting")
    }
    # The view's regular objects are candidates too, because a view whose watch lags has not yet noticed the loss.
    lost = map(orjson.loads, reversed(view.provenance.lost(PARTITION_SET)))
    for copy in itertools.chain(view.saved_objects(PARTITION_SET), lost):
        spec = copy["spec"]
        topic_id = spec["topicId"]
        if copy["metadata"]["name"] in survivors:
            continue  # the slice was not lost
        if UUID(topic_id) in purged_or_abandoned_ids:
            continue  # the topic was purged or abandoned
        if has_never_run(spec):
            continue  # a restore from the bucket created the slice, and a later attempt may have deleted it
        if not spec.get("deleting"):
            if topic_id in deleted_ids:
                continue  # a surviving slice shows that the topic was deleted since
            if ids_by_name.get(spec["topicName"], topic_id) != topic_id:
                continue  # another topic has the name now
            ids_by_name[spec["topicName"]] = topic_id
        yield copy


async def _write_if_newer(store: ClusterStore, copy: Object, stored: Object | None, incident: str) -> None:
    """Store a copy in epochs that fence all earlier writes, unless the store has the same or a newer copy."""
    known = PartitionSet.from_object(copy)
    metadata = copy["metadata"]
    # There is no second history to reconcile, so the slice is compared with itself, which only raises its epochs.
    recovered = recovered_slice(known, known, witnesses=())
    annotations = {**(metadata.get("annotations") or {}), ANNOTATION_WRITTEN_BACK: incident}
    wanted = new_object(
        PARTITION_SET,
        known.name,
        recovered.spec_object(),
        labels=metadata.get("labels"),
        annotations=annotations,
    )
    for _ in range(_MAX_ATTEMPTS):
        try:
            if stored is None:
                await store.create(PARTITION_SET, wanted)
            elif _is_written_back(stored, incident) and _is_older(stored, recovered):
                await _replace(store, stored, wanted)
        except AlreadyExists, Conflict:
            # Another broker was faster. Compare with its copy, unless the incident has ended meanwhile.
            stored = await store.get(PARTITION_SET, known.name)
            state = await read_state(store, known.cluster)
            if state is None or not _is_in_progress(state, incident):
                return
        else:
            return
    raise Unavailable(f"PartitionSet {known.name} keeps changing")


async def _replace(store: ClusterStore, stored: Object, wanted: Object) -> None:
    metadata = stored["metadata"]
    await store.patch_if(
        PARTITION_SET,
        metadata["name"],
        uid=metadata["uid"],
        tests=[("/metadata/resourceVersion", metadata["resourceVersion"])],
        operations=[
            {"op": "add", "path": "/spec", "value": wanted["spec"]},
            {"op": "add", "path": "/metadata/annotations", "value": wanted["metadata"]["annotations"]},
        ],
    )


def _is_written_back(stored: Object, incident: str) -> bool:
    """Return whether a broker has written this object back in this incident."""
    annotations = stored["metadata"].get("annotations") or {}
    return bool(annotations.get(ANNOTATION_WRITTEN_BACK) == incident)


def _is_older(stored: Object, copy: PartitionSet) -> bool:
    try:
        return progress_of(PartitionSet.from_object(stored)) < progress_of(copy)
    except MALFORMED:
        return True


def progress_of(part: PartitionSet) -> tuple[int, int, int]:
    """Return a value that rises with every change of a slice's spec, so that the newer of two copies compares higher."""
    return part.topic_epoch, len(part.partitions), sum(state.partition_epoch for state in part.partitions)
