"""The controller's part of a recovery from an older store: it waits for the brokers and names the donors. Pure.

`strandline_cluster.model.recovery` has the phases and the terms, and design section 11.5 the rules. The donors record their
own progress, and the last one starts the hold. Until then, the controller makes no other decision.

A recovery of lost PartitionSets (design section 11.9) has no donor and no hold, because the store is not older.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import replace

from strandline_cluster.formats import FORMAT_7
from strandline_cluster.json_patch import pointer
from strandline_cluster.model import (
    ANNOTATION_RECOVER_FROM,
    CLUSTER,
    CLUSTER_STATE,
    PARTITION_SET,
    WRITTEN_BACK_KINDS,
    ClusterState,
    Donor,
    FrozenView,
    LostPhase,
    Recovery,
    RecoveryPhase,
)
from strandline_cluster.reasons import Effect, Reason
from strandline_cluster.recovery import frozen_views, is_store_older, named_brokers, next_era, recovery_patch
from strandline_cluster.restore_status import ANNOTATION_RESTORE
from strandline_cluster.store import Operation
from strandline_operator.controller.actions import Action, Create, Notice, Patch, StatusWrite
from strandline_operator.controller.bucket import restore
from strandline_operator.controller.rollback.lost_topics import expected_writers
from strandline_operator.controller.status.conditions import Problem, conditions, flipped, name_brokers
from strandline_operator.controller.status.summaries import status_patch
from strandline_operator.controller.world import World

# Frozen views by broker id.
_Views = Mapping[int, FrozenView]


def is_recovering(world: World) -> bool:
    """Return whether the store is older than the brokers' state, or has lost a cluster whose volumes may exist."""
    if (
        world.state is None
        and world.has_volumes
        and world.cluster is not None
        and not world.cluster.status.get("clusterId")
    ):
        return True
    return is_store_older(world.state, world.leases)


def decide_recovery(world: World) -> list[Action]:
    """Return the next write of the recovery, if one is due."""
    cluster, recovery = world.cluster, world.recovery
    if cluster is None or cluster.meta.deletion_timestamp is not None:
        return []
    # A view of a later era may mean that this recovery and its announcements come from a backup themselves.
    if not recovery.is_frozen or _highest_era(world) > recovery.view_era:
        return [begin_recovery(world)]
    views, chosen = _ready_views(world), _chosen_broker(world)
    if chosen is None and _missing_brokers(world):
        return []
    if recovery.lost_phase and not any(view.evidence for view in views.values()):
        return _decide_lost(world, views)
    # A chosen view is written back even without evidence, because its new epochs fence the missing brokers.
    has_donor = (
        bool(views[chosen].versions) if chosen is not None else any(view.evidence for view in views.values())
    )
    if not has_donor:
        return [_end_without_write_back(world, views)]
    planned = _plan(recovery, views, chosen)
    if (planned.donors, planned.witnesses, planned.is_chosen) == (
        recovery.donors,
        recovery.witnesses,
        recovery.is_chosen,
    ):
        return []
    return [_patch(world, planned)]


def _decide_lost(world: World, views: _Views) -> list[Action]:
    """Let the frozen brokers write their copies of lost PartitionSets, and end the recovery when all have done so."""
    recovery = world.recovery
    if recovery.lost_phase is LostPhase.FREEZING:
        return [_patch(world, replace(recovery, lost_phase=LostPhase.WRITING))]
    return [] if _writing_brokers(world) else [_end_without_write_back(world, views)]


def _writing_brokers(world: World) -> list[int]:
    """Return the running brokers that have yet to write their copies of lost PartitionSets."""
    return [
        broker_id
        for broker_id, view in _ready_views(world).items()
        if view.versions and view.wrote_lost_in != world.recovery.incident
    ]


def _highest_era(world: World) -> int:
    return max((view.era for view in frozen_views(world.state, world.leases).values()), default=0)


def begin_recovery(world: World, lost_phase: LostPhase = LostPhase.NONE) -> Action:
    """Return the write that makes all brokers freeze their views."""
    assert world.cluster is not None
    # A restored store repeats UIDs and versions, so the time keeps an annotation in Git from matching a later incident.
    incident = (
        "r"
        + hashlib.sha256(
            f"{world.cluster.uid} {world.now_ms} {world.recovery.incident}".encode()
        ).hexdigest()[:7]
    )
    recovery = Recovery(
        incident, RecoveryPhase.GATHERING, world.recovery.era, _highest_era(world), hold=world.recovery.hold
    )
    recovery = replace(recovery, lost_phase=lost_phase)
    message = f"{_cause(world, recovery)}; recovery {incident} begins"
    notices = (Notice(CLUSTER, world.cluster_name, Reason.STORE_IS_OLDER, message, warning=True),)
    if world.state is not None:
        return replace(_patch(world, recovery), notices=notices)
    state = ClusterState(world.cluster_name, auto_create_topics=world.auto_create_topics, recovery=recovery)
    return Create(CLUSTER_STATE, state.to_object(), notices=notices)


def _has_announced(world: World, broker_id: int) -> bool:
    frozen = world.leases[broker_id].frozen if broker_id in world.alive else None
    return frozen is not None and frozen.incident == world.recovery.incident != ""


def _ready_views(world: World) -> _Views:
    """Return the views of the running brokers that have compared themselves with the store."""
    views = frozen_views(world.state, world.leases)
    return {broker_id: view for broker_id, view in views.items() if _has_announced(world, broker_id)}


def _missing_brokers(world: World) -> list[int]:
    """Return the brokers that may have a newer view, or may still act on the older store."""
    assert world.cluster is not None
    views = frozen_views(world.state, world.leases)
    expected = set(world.alive).union(
        named_brokers(world.state, world.leases) or range(world.cluster.replicas)
    )
    if not any(view.evidence for view in views.values()):
        if world.recovery.lost_phase:
            expected = expected_writers(world) | world.alive
        # Brokers of an earlier version never announce a view.
        expected -= {
            broker_id for broker_id in world.alive if world.leases[broker_id].format_version < FORMAT_7
        }
    return sorted(broker_id for broker_id in expected if not _has_announced(world, broker_id))


def _requested_choice(world: World) -> str:
    assert world.cluster is not None
    return world.cluster.meta.annotations.get(ANNOTATION_RECOVER_FROM, "").strip().lower()


def _chosen_broker(world: World) -> int | None:
    """Return the broker that `recover-from` names for this incident, if that broker can be a donor."""
    views = _ready_views(world)
    needs_donor = any(view.evidence for view in views.values())
    for broker_id, view in views.items():
        if _requested_choice(world) == f"{world.recovery.incident}/{broker_id}" and (
            view.versions or not needs_donor
        ):
            return broker_id
    return None


def _newest(views: _Views, kind: str = PARTITION_SET) -> int:
    return max(views, key=lambda broker_id: views[broker_id].rank(kind))


def _donor_of_slices(witnesses: _Views) -> int:
    """Return the witness that has the newest PartitionSets, and also the newest copies of lost ones.

    A broker that was down during an election and a loss has caught up with the store, but not with the lost slice. Its copy
    may list replicas in the ISR that lack acknowledged records.
    """
    newest = _newest(witnesses)
    digest = witnesses[newest].slices_digest
    equals = [broker_id for broker_id, view in witnesses.items() if view.slices_digest == digest]
    return max(equals, key=lambda broker_id: (witnesses[broker_id].lost_epochs, broker_id == newest))


def _plan(recovery: Recovery, views: _Views, chosen: int | None) -> Recovery:
    """Name the witnesses of the newest or the chosen history, and the donors among them."""
    leading = views[chosen if chosen is not None else _newest(views)]
    history = leading.era, leading.evidence, leading.cluster_id
    witnesses = {
        broker_id: view
        for broker_id, view in views.items()
        if (view.era, view.evidence, view.cluster_id) == history
    }
    donors = {}
    for kind in WRITTEN_BACK_KINDS:
        donor = _donor_of_slices(witnesses) if kind == PARTITION_SET else _newest(witnesses, kind)
        donors[kind] = Donor(donor, leading.era, witnesses[donor].versions[kind])
    planned = replace(
        recovery,
        donors=donors,
        witnesses=tuple(witnesses),
        written=(),
        is_chosen=chosen is not None,
        lost_phase=LostPhase.NONE,
    )
    if chosen is None and any(view.cluster_id not in ("", leading.cluster_id) for view in views.values()):
        return replace(planned, phase=RecoveryPhase.DIVERGED, divergence="served a cluster with another id")
    return replace(planned, phase=RecoveryPhase.WRITING, divergence="")


def _end_without_write_back(world: World, views: _Views) -> Patch:
    """Let the brokers follow the store, because none knows more. If all volumes are empty, the cluster is new."""
    assert world.cluster is not None
    assert world.state is not None
    recovery = world.recovery
    phase = RecoveryPhase.HELD if recovery.hold is not None else RecoveryPhase.DONE
    era = next_era(world.state, world.leases, world.now_ms)
    operations: list[Operation] = []
    if not world.state.cluster_id:
        on_volumes = next((view.cluster_id for view in views.values() if view.cluster_id), "")
        cluster_id = on_volumes or world.cluster.status.get("clusterId") or world.cluster.uid
        operations.append({"op": "add", "path": "/spec/clusterId", "value": cluster_id})
        if not on_volumes and (status := restore.initial_status(world)) is not None:
            path = pointer("metadata", "annotations", ANNOTATION_RESTORE)
            operations.append({"op": "add", "path": path, "value": status.text})
    return _patch(
        world,
        Recovery(recovery.incident, phase, era, witnesses=tuple(views), hold=recovery.hold),
        *operations,
    )


def _patch(world: World, recovery: Recovery, *more: Operation) -> Patch:
    assert world.state is not None
    tests, operations = recovery_patch(world.state, recovery)
    return Patch(CLUSTER_STATE, world.state.name, world.state.uid, tuple(tests), (*operations, *more))


# -- status --


def recovery_statuses(world: World) -> list[StatusWrite]:
    """Return the write of the Cluster's conditions. The other fields stay, because the older store cannot confirm them."""
    cluster = world.cluster
    if cluster is None:
        return []
    status = {**cluster.status, "observedGeneration": cluster.meta.generation}
    status["conditions"] = conditions(
        [_problem(world), *world.outside],
        ready_message="",
        generation=cluster.meta.generation,
        previous=cluster.status.get("conditions") or (),
        now_ms=world.now_ms,
    )
    if status == cluster.status:
        return []
    return [StatusWrite(status_patch(CLUSTER, cluster.meta, status), flipped(cluster.status, status))]


def _cause(world: World, recovery: Recovery) -> str:
    views = frozen_views(world.state, world.leases)
    if not any(view.evidence for view in views.values()):
        if recovery.lost_phase:
            return "the brokers write lost PartitionSets back"
        return "the brokers' volumes may have a newer state than the cluster's objects"
    return f"the cluster's objects are older than the brokers' state ({views[_newest(views)].reason})"


def _problem(world: World) -> Problem:
    recovery, views = world.recovery, _ready_views(world)
    choice = f"{ANNOTATION_RECOVER_FROM}={recovery.incident}/"
    ignored = ""
    if (requested := _requested_choice(world)) and _chosen_broker(world) is None:
        ignored = f'. The current value "{requested[:40]}" does not name this recovery and a broker that takes part in it'
    if recovery.phase is RecoveryPhase.DIVERGED:
        return Problem(Reason.HISTORIES_DIVERGED, _divergence_message(recovery, views, choice) + ignored)
    message = f"{_cause(world, recovery)}, so failovers and changes have stopped"
    if _chosen_broker(world) is None and (missing := _missing_brokers(world)):
        message += f". The recovery waits for {name_brokers(missing)}"
        will_announce = any(
            world.leases[broker_id].format_version >= FORMAT_7
            for broker_id in world.alive.intersection(missing)
        )
        if views and not will_announce:
            message += (
                f". Start every missing broker with its volume. If that is impossible, annotate the Cluster with "
                f"{choice}{_newest(views)}, which gives up the changes and records that only missing brokers have"
            )
            return Problem(
                Reason.STORE_IS_OLDER, message + ignored, Effect.BLOCKED if world.gathered else None
            )
    elif recovery.lost_phase is LostPhase.WRITING and (writing := _writing_brokers(world)):
        message += f". The recovery waits for the copies of {name_brokers(writing)}"
    elif recovery.phase is RecoveryPhase.WRITING:
        message += f". Broker {recovery.donors[recovery.due_kind].broker_id} writes the {recovery.due_kind} objects back"
    for broker_id, view in frozen_views(world.state, world.leases).items():
        if view.error:
            return Problem(
                Reason.STORE_IS_OLDER, f"{message}. Broker {broker_id} retries after an error: {view.error}"
            )
    return Problem(Reason.STORE_IS_OLDER, message)


def _divergence_message(recovery: Recovery, views: _Views, choice: str) -> str:
    others = {
        broker_id: view
        for broker_id, view in views.items()
        if broker_id not in recovery.witnesses and view.versions
    }
    overruled = name_brokers(others) if others else "other brokers"
    witnesses = name_brokers(recovery.witnesses)
    message = (
        f"the cluster's objects are older than the state of {witnesses}, but {overruled} "
        f"may have {recovery.divergence} with these objects. Failovers and changes have stopped. Annotate the Cluster with "
        f"{choice}{recovery.donors[PARTITION_SET].broker_id} to keep the history of {witnesses}"
    )
    if others:
        message += f", or with {choice}{_newest(others)} to keep the other history"
    return f"{message}. Logs that contradict the chosen history stay on the volumes, in directories that end in -diverged"
