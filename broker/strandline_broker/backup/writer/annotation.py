"""Changes the annotations on ClusterState through which the writer announces restore points and tails."""

from typing import Any

from strandline_broker.backup.cuts.messages import AttemptError
from strandline_cluster.bucket.flush import to_annotation
from strandline_cluster.bucket.restore_points import PointState, points_of
from strandline_cluster.model import (
    ANNOTATION_RESTORE_POINT,
    ANNOTATION_TAIL_REQUEST,
    CLUSTER_STATE,
    ClusterState,
    cluster_state_name,
)
from strandline_cluster.stores.patches import patch_annotation, swap_annotation
from strandline_cluster.stores.store import ClusterStore, retry_on_conflict


async def annotate(
    store: ClusterStore, cluster: str, epoch: int, *, if_name: tuple[int, ...] | None = None, **changes: Any
) -> PointState:
    """Change fields of the annotation, and return it. Raises StoreError, or AttemptError if a successor has written it.

    With `if_name`, nothing changes unless that point is still the announced one.
    """

    async def attempt() -> PointState:
        obj = await store.get(CLUSTER_STATE, cluster_state_name(cluster))
        former = points_of(ClusterState.from_object(obj))
        if former.epoch > epoch:
            raise AttemptError("another broker takes the points now")
        points = former._replace(epoch=epoch, **changes)
        is_expected_point = if_name is None or if_name == former.name
        if points != former and is_expected_point:
            await swap_annotation(store, CLUSTER_STATE, obj, ANNOTATION_RESTORE_POINT, to_annotation(points))
        return points

    return await retry_on_conflict(attempt)


async def remove_tail_request(store: ClusterStore, cluster: str, request: str) -> None:
    """Remove a request for a tail, unless a newer request has replaced it. Raises StoreError."""
    state = ClusterState.from_object(await store.get(CLUSTER_STATE, cluster_state_name(cluster)))
    if state.tail_request == request:
        tests, operations = patch_annotation(ANNOTATION_TAIL_REQUEST, request, "", has_annotations=True)
        await store.patch_if(CLUSTER_STATE, state.name, uid=state.uid, tests=tests, operations=operations)
