"""The controller's part of `spec.bootstrap`: it requests the restore, waits for it and reports it. Pure.

A new Cluster takes over the topics that an earlier cluster has left in its bucket, unless `fromBucket` is Never.
`strandline_backup.restore` does that work. It communicates with the controller only through the `RestoreStatus` on the
ClusterState:

    1. The controller creates the ClusterState with the phase Pending (`initial_status`), which is the request.
    2. The restore records its progress there. Meanwhile Topics wait (`holds`), and the Cluster is not ready (`problems`).
    3. The restore ends as Completed or Skipped, and Topics are applied as usual.

See docs/design/backup.md#restoring-from-the-manifest.
"""

import json
from collections.abc import Mapping
from typing import Any, Final

from strandline_cluster.bucket.restore_status import (
    ANNOTATION_RESTORE,
    NEVER,
    REQUIRED,
    BootstrapSpec,
    RestorePhase,
    RestoreStatus,
)
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    TOPIC_FINALIZER,
    Cluster,
    ClusterState,
    Topic,
)
from strandline_cluster.reports.reasons import FindingReason, Listing, Reason
from strandline_cluster.stores.json_patch import pointer
from strandline_operator.controller.actions import Action, Notice, Patch
from strandline_operator.controller.status.conditions import Finding, Problem
from strandline_operator.controller.world import World

RESTORED: Final = "Restored"
_EVENTS: Final = {
    RestorePhase.RESTORING: Reason.RESTORING.value,
    RestorePhase.STALLED: Reason.RESTORE_STALLED.value,
    RestorePhase.COMPLETED: RESTORED,
    RestorePhase.SKIPPED: "RestoreSkipped",
}


def initial_status(world: World) -> RestoreStatus | None:
    """Return the restore status with which to create the ClusterState, or None if there is to be no restore.

    A cluster that has run before is never restored, because its own data is newer than the bucket.
    """
    cluster = world.cluster
    if cluster is None or BootstrapSpec.of(cluster.spec).from_bucket == NEVER:
        return None
    if cluster.status.get("clusterId") and "restore" in cluster.status:
        # The ClusterState was deleted, so the Cluster's copy is the only trace of the restore.
        return RestoreStatus(json.dumps(cluster.status["restore"]))
    if cluster.status.get("clusterId") or world.inventory.by_id:
        return None
    if world.is_bucket_empty and not cluster.spec.get("bootstrap"):
        return None
    return RestoreStatus.of(RestorePhase.PENDING, message="looking for a cluster to restore in the bucket")


def is_restoring(world: World) -> bool:
    """Whether topics must wait for the restore."""
    if world.state is not None:
        return world.state.restoring
    status = initial_status(world)
    return status is not None and not status.is_finished


def _current_status(world: World) -> RestoreStatus | None:
    """Return the stored status of the restore, or the status that the ClusterState will be created with."""
    return world.state.restore if world.state is not None else initial_status(world)


def _may_start_empty(world: World) -> bool:
    """Whether the bucket is still being searched, and the Cluster starts empty if nothing is found."""
    status = _current_status(world)
    if world.cluster is None or status is None or status.phase is not RestorePhase.PENDING:
        return False
    return BootstrapSpec.of(world.cluster.spec).from_bucket != REQUIRED


def topic_problem(world: World) -> Problem:
    """Return the problem that a Topic reports while `holds` is true for it."""
    if _may_start_empty(world):
        return Problem(Reason.CREATING, "waiting for the Cluster to check its bucket")
    message = "waiting for the Cluster's restore from the bucket"
    return Problem(Reason.RESTORING, message, listing=Listing.SUMMARY)


def is_restored(state: ClusterState | None) -> bool:
    """Whether the cluster began with a restore that has completed."""
    return state is not None and state.restore is not None and state.restore.phase is RestorePhase.COMPLETED


def holds(world: World, topic: Topic) -> bool:
    """Whether a Topic must wait before it adopts or changes its topic."""
    if topic.deleting:
        return False
    if is_restoring(world):
        return True
    # A topic may have turned tiering off after some of its records were uploaded. The restore creates it with tiering on,
    # and its leaders must find those records in the bucket before the Topic turns tiering off again.
    has_opted_out = topic.config.get("remote.storage.enable", "").lower() == "false"
    if not has_opted_out or not is_restored(world.state):
        return False
    sets = world.live_sets(topic.topic_name)
    has_adopted = TOPIC_FINALIZER in topic.meta.finalizers
    if sets is None or not sets.head.tierable or has_adopted:
        return False
    return any(state.recovering for slice_ in sets.slices for state, _ in slice_.groups)


def cancellation(world: World) -> list[Action]:
    """Return the write that ends a restore which the Cluster no longer requests, unless the copy has begun."""
    cluster, state = world.cluster, world.state
    if cluster is None or state is None or state.restore is None or state.restore.is_finished:
        return []
    bootstrap = BootstrapSpec.of(cluster.spec)
    is_still_requested = bootstrap.from_bucket != NEVER
    has_begun = bool(state.restore.source_cluster_id)
    if is_still_requested or has_begun:
        return []
    path = pointer("metadata", "annotations", ANNOTATION_RESTORE)
    change = (
        "spec.tiering was removed"
        if bootstrap.is_implied
        else "spec.bootstrap.fromBucket was changed to Never"
    )
    skipped = RestoreStatus.of(RestorePhase.SKIPPED, message=f"{change}, so the cluster started empty")
    operation = {"op": "add", "path": path, "value": skipped.text}
    return [Patch(CLUSTER_STATE, state.name, state.uid, ((path, state.restore.text),), (operation,))]


def problems(world: World) -> list[Problem]:
    """Return why the Cluster is not ready while it is being restored."""
    if world.cluster is None or not is_restoring(world):
        return []
    if not world.cluster.spec.get("tiering"):
        message = "spec.bootstrap needs a bucket: add spec.tiering, or set spec.bootstrap.fromBucket to Never"
        return [Problem(Reason.RESTORE_STALLED, message)]
    status = _current_status(world)
    assert status is not None
    message = str(status.fields.get("message", ""))
    if status.phase is RestorePhase.STALLED:
        return [Problem(Reason.RESTORE_STALLED, message)]
    return [Problem(Reason.CREATING if _may_start_empty(world) else Reason.RESTORING, message)]


def findings(world: World) -> list[Finding]:
    """Return the condition that summarizes a completed restore."""
    status = world.state.restore if world.state is not None else None
    if status is None or status.phase is not RestorePhase.COMPLETED:
        return []
    fields = status.fields
    reason = FindingReason.FLUSHED if fields.get("exactlyOnce") else FindingReason.NOT_FLUSHED
    return [Finding(RESTORED, reason, str(fields.get("message", "")), holds=True)]


def notices(cluster: Cluster, status: Mapping[str, Any], *, has_leases: bool = False) -> tuple[Notice, ...]:
    """Return the Events for a new phase, or for a new reason to stall."""
    old = cluster.status.get("restore") or {}
    new = status.get("restore") or {}
    if has_leases and not cluster.status.get("clusterId"):
        return ()  # The Cluster resumes with the state of a deleted one, whose restore is long past.
    phase = new.get("phase")
    is_unchanged = phase == old.get("phase") and new.get("reason") == old.get("reason")
    if phase not in _EVENTS or is_unchanged:
        return ()
    message = str(new.get("message", ""))
    phase_notice = Notice(
        CLUSTER, cluster.name, _EVENTS[phase], message, warning=phase == RestorePhase.STALLED
    )
    warnings = [
        Notice(CLUSTER, cluster.name, "RestoreWarning", text, warning=True)
        for text in new.get("warnings", ())
    ]
    return (phase_notice, *warnings)
