"""The controller's part of a recovery from an older store: it waits for the brokers and names the donors. Pure.

After the store was restored from a backup, the brokers may have a newer state than the store. A recovery has these steps:

1. The controller begins an incident. Each broker *freezes* its view, so that the older store cannot overwrite it. The
   broker announces the view in its Lease. A view has *evidence* if its broker has itself seen that the store is older.
2. When all brokers have announced, the controller takes the history of the newest view. The brokers that share this history
   are the *witnesses*. An administrator can instead *choose* a broker, and the controller then waits for no other broker.
3. For each kind of object, the controller names the witness with the newest copies as the donor, which writes them back.
4. The donors record their own progress, and the last one starts the hold (see `hold`).

A restored store issues the same resource versions again, so versions can be compared only within one era.

Until the hold, the controller makes no other decision. `strandline_cluster.model.recovery` defines the records, and
docs/design/cluster.md#the-newest-view-is-written-back has the rules.

A recovery of lost PartitionSets (docs/design/cluster.md#lost-objects) has no donor and no hold, because the store is not
older.

Evidence that a broker finds only after its announcement comes from a second restore. It ranks below other evidence,
because that broker's view may descend from the first restored copy. A view of a later era than any before starts a new
incident, because the backup may contain a recovery and its announcements.

If all volumes are empty, the cluster is new. No write-back runs while the Cluster is absent or being deleted.

On Kubernetes, volumes are the claims with the StatefulSet's names, so the operator creates no StatefulSet before the
ClusterState. It adopts ownerless objects that have its names and labels. Until the write-back ends, it runs every broker
that the newest view names, lets the brokers create PartitionSets and AccessRules, and restarts no serving broker. It
deletes the restored Services of former listeners, because they would expose whichever listener has their port now.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import replace

from strandline_cluster.bucket.restore_status import ANNOTATION_RESTORE
from strandline_cluster.lifecycle.recovery import (
    frozen_views,
    is_store_older,
    named_brokers,
    next_era,
    recovery_patch,
)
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
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import name_brokers
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.store import Operation
from strandline_operator.controller.actions import Action, Create, Notice, Patch, StatusWrite
from strandline_operator.controller.bucket import restore
from strandline_operator.controller.rollback.lost_topics import expected_writers
from strandline_operator.controller.status.conditions import Problem, conditions, flipped
from strandline_operator.controller.status.summaries import status_patch
from strandline_operator.controller.world import World

# Frozen views by broker id.
_Views = Mapping[int, FrozenView]


def is_recovering(world: World) -> bool:
    """Return whether the store is older than the brokers' state, or has lost a cluster whose volumes may exist."""
    cluster = world.cluster
    # A Cluster without a ClusterState and without an id looks new. If brokers' volumes exist nevertheless, the store has
    # lost the cluster, and the controller must not start an empty one on those volumes.
    looks_new = world.state is None and cluster is not None and not cluster.status.get("clusterId")
    if looks_new and world.has_volumes:
        return True
    return is_store_older(world.state, world.leases)


def decide_recovery(world: World) -> list[Action]:
    """Return the next write of the recovery, or an empty list while the controller waits for the brokers."""
    cluster, recovery = world.cluster, world.recovery
    if cluster is None or cluster.meta.deletion_timestamp is not None:
        return []
    # A view of a later era may mean that this recovery and its announcements come from a backup themselves.
    if not recovery.is_frozen or _highest_era(world) > recovery.view_era:
        return [begin_recovery(world)]
    views = _ready_views(world)
    chosen = _chosen_broker(world)
    if chosen is None and _missing_brokers(world):
        return []
    if recovery.lost_phase and not _has_evidence(views):
        return _decide_lost(world, views)
    # A chosen view is written back even without evidence, because its new epochs fence the missing brokers.
    has_donor = _has_evidence(views) if chosen is None else bool(views[chosen].versions)
    if not has_donor:
        return [_end_without_write_back(world, views)]
    planned = _assign_donors(recovery, views, chosen)
    is_already_stored = (
        planned.donors == recovery.donors
        and planned.witnesses == recovery.witnesses
        and planned.is_chosen == recovery.is_chosen
    )
    return [] if is_already_stored else [_state_patch(world, planned)]


def _has_evidence(views: _Views) -> bool:
    """Return whether any of these brokers has itself seen that the store is older."""
    return any(view.evidence for view in views.values())


def _decide_lost(world: World, views: _Views) -> list[Action]:
    """Let the frozen brokers write their copies of lost PartitionSets, and end the recovery when all have done so."""
    recovery = world.recovery
    if recovery.lost_phase is LostPhase.FREEZING:
        return [_state_patch(world, replace(recovery, lost_phase=LostPhase.WRITING))]
    if _writing_brokers(world):
        return []
    return [_end_without_write_back(world, views)]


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
    """Return the write that begins a new incident, which makes all brokers freeze their views.

    The caller passes a `lost_phase` to recover lost PartitionSets. The default begins a recovery from an older store.
    """
    assert world.cluster is not None
    # A restored store repeats UIDs and versions, so the time keeps an annotation in Git from matching a later incident.
    seed = f"{world.cluster.uid} {world.now_ms} {world.recovery.incident}"
    incident = "r" + hashlib.sha256(seed.encode()).hexdigest()[:7]
    recovery = Recovery(
        incident,
        RecoveryPhase.GATHERING,
        world.recovery.era,
        # Brokers that freeze later announce the store's era, which must not start another incident.
        max(_highest_era(world), world.recovery.era),
        hold=world.recovery.hold,
        lost_phase=lost_phase,
    )
    message = f"{_cause(world, recovery)}; recovery {incident} begins"
    notices = (Notice(CLUSTER, world.cluster_name, Reason.STORE_IS_OLDER, message, warning=True),)
    if world.state is not None:
        return replace(_state_patch(world, recovery), notices=notices)
    state = ClusterState(world.cluster_name, auto_create_topics=world.auto_create_topics, recovery=recovery)
    return Create(CLUSTER_STATE, state.to_object(), notices=notices)


def _has_announced(world: World, broker_id: int) -> bool:
    """Return whether a running broker has announced a frozen view for the current incident."""
    incident = world.recovery.incident
    if not incident or broker_id not in world.alive:
        return False
    view = world.leases[broker_id].frozen
    return view is not None and view.incident == incident


def _ready_views(world: World) -> _Views:
    """Return the views of the running brokers that have compared themselves with the store."""
    views = frozen_views(world.state, world.leases)
    return {broker_id: view for broker_id, view in views.items() if _has_announced(world, broker_id)}


def _missing_brokers(world: World) -> list[int]:
    """Return the brokers whose announcements the recovery still waits for.

    Such a broker may have a newer view than all others, or may still act on the older store.
    """
    assert world.cluster is not None
    views = frozen_views(world.state, world.leases)
    named = named_brokers(world.state, world.leases)
    expected = set(world.alive)
    expected.update(named if named else range(world.cluster.replicas))
    if not _has_evidence(views) and world.recovery.lost_phase:
        expected = expected_writers(world) | world.alive
    return sorted(broker_id for broker_id in expected if not _has_announced(world, broker_id))


def _requested_choice(world: World) -> str:
    """Return the `recover-from` annotation, which should have the form `<incident>/<broker id>`."""
    assert world.cluster is not None
    return world.cluster.meta.annotations.get(ANNOTATION_RECOVER_FROM, "").strip().lower()


def _chosen_broker(world: World) -> int | None:
    """Return the broker that `recover-from` names for this incident, if that broker can be a donor."""
    views = _ready_views(world)
    needs_donor = _has_evidence(views)
    for broker_id, view in views.items():
        is_requested = _requested_choice(world) == f"{world.recovery.incident}/{broker_id}"
        # A broker without a view has nothing to write back.
        can_donate = bool(view.versions)
        if is_requested and (can_donate or not needs_donor):
            return broker_id
    return None


def _broker_with_newest(views: _Views, kind: str = PARTITION_SET) -> int:
    """Return the broker whose view has the newest objects of a kind."""
    return max(views, key=lambda broker_id: views[broker_id].rank(kind))


def _donor_of_slices(witnesses: _Views) -> int:
    """Return the witness that has the newest PartitionSets, and also the newest copies of lost ones.

    The highest resource version is not enough. Suppose that a broker was down while a leader was elected and the
    PartitionSet was then lost. The broker has since caught up with the store, but its copy of the lost PartitionSet is
    from before the election. That copy may list replicas in the ISR that lack acknowledged records.
    """
    newest = _broker_with_newest(witnesses)
    digest = witnesses[newest].slices_digest
    up_to_date = [broker_id for broker_id, view in witnesses.items() if view.slices_digest == digest]
    # The newest copies of lost slices decide, and `newest` wins a tie.
    return max(up_to_date, key=lambda broker_id: (witnesses[broker_id].lost_epochs, broker_id == newest))


def _assign_donors(recovery: Recovery, views: _Views, chosen: int | None) -> Recovery:
    """Return the recovery with its witnesses and donors. `chosen` is the broker that an administrator has chosen, if any.

    The phase becomes Writing, which lets the donors begin. If the brokers have served clusters with different ids and no
    broker is chosen, the phase becomes Diverged, and an administrator must choose.
    """
    leading = views[chosen if chosen is not None else _broker_with_newest(views)]
    witnesses = {broker_id: view for broker_id, view in views.items() if _has_same_history(view, leading)}
    donors = {}
    for kind in WRITTEN_BACK_KINDS:
        donor = _donor_of_slices(witnesses) if kind == PARTITION_SET else _broker_with_newest(witnesses, kind)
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


def _has_same_history(view: FrozenView, other: FrozenView) -> bool:
    return view.era == other.era and view.evidence == other.evidence and view.cluster_id == other.cluster_id


def _end_without_write_back(world: World, views: _Views) -> Patch:
    """Let the brokers follow the store, because none knows more. If all volumes are empty, the cluster is new."""
    assert world.state is not None
    recovery = world.recovery
    phase = RecoveryPhase.HELD if recovery.hold is not None else RecoveryPhase.DONE
    era = next_era(world.state, world.leases, world.now_ms)
    ended = Recovery(recovery.incident, phase, era, witnesses=tuple(views), hold=recovery.hold)
    if world.state.cluster_id:
        return _state_patch(world, ended)
    return _state_patch(world, ended, *_initialize_state(world, views))


def _initialize_state(world: World, views: _Views) -> list[Operation]:
    """Complete a ClusterState that this recovery has created. A cluster id on the brokers' volumes takes precedence."""
    assert world.cluster is not None
    id_on_volumes = next((view.cluster_id for view in views.values() if view.cluster_id), "")
    cluster_id = id_on_volumes or world.cluster.status.get("clusterId") or world.cluster.uid
    operations: list[Operation] = [{"op": "add", "path": "/spec/clusterId", "value": cluster_id}]
    if id_on_volumes:
        return operations
    # All volumes are empty, so the Cluster may still be restored from its bucket.
    restore_status = restore.initial_status(world)
    if restore_status is not None:
        path = pointer("metadata", "annotations", ANNOTATION_RESTORE)
        operations.append({"op": "add", "path": path, "value": restore_status.text})
    return operations


def _state_patch(world: World, recovery: Recovery, *extra_operations: Operation) -> Patch:
    assert world.state is not None
    tests, operations = recovery_patch(world.state, recovery)
    return Patch(
        CLUSTER_STATE, world.state.name, world.state.uid, tuple(tests), (*operations, *extra_operations)
    )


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
    if not _has_evidence(views):
        if recovery.lost_phase:
            return "the brokers write lost PartitionSets back"
        return "the brokers' volumes may have a newer state than the cluster's objects"
    return f"the cluster's objects are older than the brokers' state ({views[_broker_with_newest(views)].reason})"


def _problem(world: World) -> Problem:
    """Return the Cluster's problem, which says what the recovery waits for."""
    recovery, views = world.recovery, _ready_views(world)
    if recovery.phase is RecoveryPhase.DIVERGED:
        return Problem(
            Reason.HISTORIES_DIVERGED, _divergence_message(recovery, views) + _invalid_choice_note(world)
        )

    message = f"{_cause(world, recovery)}, so failovers and changes have stopped"
    missing = _missing_brokers(world) if _chosen_broker(world) is None else []
    if missing:
        message += f". The recovery waits for {name_brokers(missing)}"
        if views and world.alive.isdisjoint(missing):
            message += (
                f". Start every missing broker with its volume. If that is impossible, annotate the Cluster with "
                f"{_choice_of(recovery, _broker_with_newest(views))}, which gives up the changes and records that only "
                "missing brokers have"
            )
            effect = Effect.BLOCKED if world.gathered else None
            return Problem(Reason.STORE_IS_OLDER, message + _invalid_choice_note(world), effect)
    else:
        message += _write_back_note(world)
    for broker_id, view in frozen_views(world.state, world.leases).items():
        if view.error:
            message += f". Broker {broker_id} retries after an error: {view.error}"
            break
    return Problem(Reason.STORE_IS_OLDER, message)


def _write_back_note(world: World) -> str:
    """Return the sentence that names the brokers that are writing objects back, or an empty string."""
    recovery = world.recovery
    if recovery.lost_phase is LostPhase.WRITING:
        writing = _writing_brokers(world)
        if writing:
            return f". The recovery waits for the copies of {name_brokers(writing)}"
    if recovery.phase is RecoveryPhase.WRITING:
        donor = recovery.donors[recovery.due_kind]
        return f". Broker {donor.broker_id} writes the {recovery.due_kind} objects back"
    return ""


def _invalid_choice_note(world: World) -> str:
    """Return the sentence that explains why a `recover-from` annotation is ignored, or an empty string."""
    requested = _requested_choice(world)
    if not requested or _chosen_broker(world) is not None:
        return ""
    return f'. The current value "{requested[:40]}" does not name this recovery and a broker that takes part in it'


def _choice_of(recovery: Recovery, broker_id: int) -> str:
    """Return the annotation with which an administrator chooses a broker's history."""
    return f"{ANNOTATION_RECOVER_FROM}={recovery.incident}/{broker_id}"


def _divergence_message(recovery: Recovery, views: _Views) -> str:
    """Describe two histories that contradict each other, and how to choose one."""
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
        f"{_choice_of(recovery, recovery.donors[PARTITION_SET].broker_id)} to keep the history of {witnesses}"
    )
    if others:
        message += f", or with {_choice_of(recovery, _broker_with_newest(others))} to keep the other history"
    return f"{message}. Logs that contradict the chosen history stay on the volumes, in directories that end in -diverged"
