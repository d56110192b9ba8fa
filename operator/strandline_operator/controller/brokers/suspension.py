"""Suspends and wakes a Cluster (docs/design/control-loop.md#suspension). Pure.

Setting `spec.suspended` stops all brokers and keeps their data. Before they stop, the brokers flush their records to the
bucket. Unsetting the field *wakes* the Cluster. The current phase is stored as a `Suspension` in an annotation of the
ClusterState, and `decide_suspension` advances it by at most one step in each pass:

    awake ──spec.suspended──▶ Flushing ──complete, blocked or too slow──▶ Stopping ──no broker is alive──▶ Suspended
      ▲                                                                                                       │
      └──────all brokers run, or the wait has ended────── Waking ◀──────────spec.suspended is unset───────────┘

A Cluster without a bucket or without a running broker skips Flushing. Unsetting the field cancels Flushing at once, but
Stopping finishes first, because brokers that are about to stop look like brokers that have woken.

A deleted volume claim lasts only as long as its pod, so no suspension begins while there is one.

A suspension changes no partition, Lease or `leaving` entry. Until the Cluster is awake again, the controller makes no
scaling decision and holds no unclean election. `scaling.broker_count` starts and stops the brokers.

The status reports a complete flush only if every broker has released its Lease, because a stopping broker first reports
any write since the flush. The StatefulSet has no pods in Stopping and Suspended, even if its template cannot be applied.
A wake starts every broker that has a Lease or a replica, unless it is marked as `removing`.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from strandline_cluster.bucket.flush import (
    ANNOTATION_REQUEST,
    MAX_PROBLEM_LENGTH,
    FlushPhase,
    describe_exceptions,
    flush_of,
    request_of,
    to_annotation,
)
from strandline_cluster.lifecycle.suspension import (
    MAX_EARLIER_STOPS,
    Suspension,
    SuspensionPhase,
    must_wake_for_deletion,
)
from strandline_cluster.model import ANNOTATION_SUSPENSION, CLUSTER, CLUSTER_STATE, Cluster, ClusterState
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import name_brokers
from strandline_cluster.stores.json_patch import pointer
from strandline_operator.controller.actions import Action, Notice, Patch
from strandline_operator.controller.bucket.flush import flush_status
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import World, is_paused

FLUSH_TIMEOUT_MS: Final = 600_000
"""After this time in Flushing, the brokers are stopped although the flush is incomplete."""
FLUSH_BLOCKED_TIMEOUT_MS: Final = 20_000
"""The brokers are stopped earlier if the flush reports problems and makes no progress for this long."""
STOP_TIMEOUT_MS: Final = 120_000
"""After this time, unsetting `spec.suspended` wakes a Cluster although some of its brokers have not stopped."""
KEEP_ROLES_MS: Final = 30_000
"""How long after the first broker has woken the others keep their leaderships and ISR memberships."""
WAKE_TIMEOUT_MS: Final = 600_000
"""How long after the first broker has woken the others count as failed. It also limits the wait for the first broker."""
_POLL_INTERVAL_MS: Final = 2_000
# Stopped brokers cause these problems, so they are expected during a suspension unless a user must act on them.
_EXPECTED: Final = frozenset(
    {
        Reason.CREATING,
        Reason.WAITING_FOR_BROKERS,
        Reason.NOT_ENOUGH_BROKERS,
        Reason.PARTITIONS_OFFLINE,
        Reason.PARTITIONS_UNDER_MIN_ISR,
        Reason.PARTITIONS_UNDER_REPLICATED,
        Reason.PODS_NOT_RUNNING,
        Reason.REASSIGNING,
        Reason.REBALANCING,
        Reason.ROLLING_UPDATE,
        Reason.VOLUMES_GROWING,
    }
)


@dataclass(slots=True)
class SuspensionOutcome:
    """The writes, and the wall-clock time of the next decision if a timeout is running."""

    actions: list[Action] = field(default_factory=list)
    wake_at_ms: int | None = None


def restrict(world: World) -> World:
    """Return the world as all other decisions must see it during a suspension.

    While the brokers are stopped, none counts as live. During a wake they start one by one. The missing brokers then
    count as `awaited` for `KEEP_ROLES_MS`, so that elections do not give all leaderships to the first broker that starts.
    """
    suspension = world.suspension
    if suspension.is_stopped:
        return replace(
            world,
            live=(),
            disconnected=(),
            storage={},
            full_brokers=frozenset(),
            settled=False,
            gathered=False,
        )
    if not suspension.brokers:
        return world
    live = tuple(broker for broker in world.live if broker.incarnation not in suspension.killed)
    world = replace(world, live=live)
    missing = _missing_brokers(world)
    if missing and not _has_passed(world, suspension.woke_at_ms, KEEP_ROLES_MS):
        return replace(world, awaited=world.awaited | missing, settled=False, gathered=False)
    # New partitions wait for as long as brokers keep waking, or they would all be placed on the first ones.
    return replace(world, settled=world.settled and world.gathered)


def decide_suspension(world: World) -> SuspensionOutcome:
    """Take the next step of a suspension or a wake. `world` comes from `restrict`."""
    cluster, state, old = world.cluster, world.state, world.suspension
    if cluster is None or state is None:
        return SuspensionOutcome()
    is_deleted = cluster.meta.deletion_timestamp is not None
    if is_deleted and not must_wake_for_deletion(cluster):
        return SuspensionOutcome()
    new = _advance(world, _is_wanted(cluster), is_cluster_paused=is_paused(cluster.meta))
    is_timed = new.phase not in (SuspensionPhase.AWAKE, SuspensionPhase.SUSPENDED)
    outcome = SuspensionOutcome(wake_at_ms=world.now_ms + _POLL_INTERVAL_MS if is_timed else None)
    if new != old:
        outcome.actions.append(
            _suspension_patch(state, new, _notices(world, new) if new.phase != old.phase else ())
        )
    elif new.phase == SuspensionPhase.FLUSHING:
        outcome.actions += _request_flush(world)
    return outcome


def _is_wanted(cluster: Cluster) -> bool:
    return cluster.suspended and not must_wake_for_deletion(cluster)


def _advance(world: World, is_wanted: bool, *, is_cluster_paused: bool) -> Suspension:
    """Return the next state. `is_wanted` is whether the Cluster should be suspended.

    If `is_cluster_paused`, no broker may be stopped or started.
    """
    old = world.suspension
    if old.phase == SuspensionPhase.STOPPING:
        if not world.alive:
            killed = sorted(lease.incarnation for lease in world.leases.values() if lease.held)
            return _enter(world, SuspensionPhase.SUSPENDED, killed=tuple(killed))
        if not is_wanted and _has_passed(world, old.since_ms, STOP_TIMEOUT_MS):
            return _enter(world, SuspensionPhase.WAKING)
        return old
    if old.phase == SuspensionPhase.SUSPENDED:
        if is_wanted or is_cluster_paused:
            # The controller may learn of a process's end before it sees the release of the Lease.
            held = {lease.incarnation for lease in world.leases.values() if lease.held}
            return old._replace(
                killed=tuple(incarnation for incarnation in old.killed if incarnation in held)
            )
        return _enter(world, SuspensionPhase.WAKING, brokers=_brokers_with_data(world))
    if is_wanted and not is_cluster_paused and not _has_platform_problem(world, Reason.VOLUMES_DELETED):
        return _advance_flush(world)
    # `brokers` is still set, so the cancelled flush had interrupted a wake. That wake resumes.
    if old.phase == SuspensionPhase.FLUSHING and old.brokers:
        return _enter(world, SuspensionPhase.WAKING)
    if not old.phase:
        return old
    return _advance_wake(world)


def _has_platform_problem(world: World, reason: Reason) -> bool:
    return any(problem.reason is reason for problem in world.outside)


def _advance_wake(world: World) -> Suspension:
    """Follow a wake until all brokers run or the wait has ended. A cancelled flush ends at once."""
    old = world.suspension
    woke_at_ms = old.woke_at_ms  # Zero until the first broker has woken.
    if not woke_at_ms and world.live and old.stopped_at_ms:
        woke_at_ms = world.now_ms
    is_over = bool(woke_at_ms) and (
        not _missing_brokers(world) or _has_passed(world, woke_at_ms, WAKE_TIMEOUT_MS)
    )
    if is_over or old.phase != SuspensionPhase.WAKING:
        return Suspension(
            stopped_at_ms=old.stopped_at_ms,
            woke_at_ms=woke_at_ms,
            carried_ms=old.carried_ms,
            earlier_stops=old.earlier_stops,
        )
    return old._replace(woke_at_ms=woke_at_ms)


def _advance_flush(world: World) -> Suspension:
    """Begin the flush or follow it, and stop the brokers when there is nothing more to wait for."""
    assert world.cluster is not None
    old = world.suspension
    if world.live and _has_platform_problem(world, Reason.APPLYING):
        return old  # The claims have not been read since the spec changed or the operator started.
    if not world.cluster.spec.get("tiering"):
        return _enter_stopping(world, "")
    if not world.live:
        # No broker can flush. If none has run since the last stop, no record is new, and the old `unflushed` still
        # applies.
        has_run = bool(old.woke_at_ms or not old.stopped_at_ms)
        return _enter_stopping(world, "no broker was running" if has_run and world.leases else old.unflushed)
    if old.phase != SuspensionPhase.FLUSHING:
        earlier = flush_of(world.state).id
        return _enter(world, SuspensionPhase.FLUSHING, earlier_flush=earlier, blocked_at_ms=0, pending=0)
    slices = (slice_ for sets in world.sets for slice_ in sets.slices)
    status = flush_status(world.cluster, world.state, world.leases, slices)
    if status is not None and status.is_complete and status.flush.id != old.earlier_flush:
        return _enter_stopping(world, "")
    reasons = (
        "; ".join(status.reasons)
        if status and not status.is_complete
        else "no broker has started the flush to the bucket"
    )
    if _has_passed(world, old.since_ms, FLUSH_TIMEOUT_MS):
        return _enter_stopping(world, reasons)
    if status is None or not status.problems:
        return old._replace(blocked_at_ms=0, pending=0)
    # The flush reports problems. It gets more time for as long as each period lowers what is pending.
    if old.blocked_at_ms and not _has_passed(world, old.blocked_at_ms, FLUSH_BLOCKED_TIMEOUT_MS):
        return old
    if old.blocked_at_ms and status.pending >= old.pending:
        return _enter_stopping(world, reasons)
    return old._replace(blocked_at_ms=world.now_ms, pending=status.pending)


def _enter_stopping(world: World, unflushed: str) -> Suspension:
    """Enter Stopping. `unflushed` says why the bucket may lack records, and is empty if there is no such reason."""
    old, now_ms = world.suspension, world.now_ms
    stopped_at_ms, carried_ms, earlier_stops = old.stopped_at_ms, old.carried_ms, old.earlier_stops
    # Retention is delayed by the time for which the brokers were stopped. A new stop restarts that clock, and carries
    # over the unused delay. If no broker has run since the previous stop, that stop simply continues.
    if old.woke_at_ms or not stopped_at_ms or world.live:
        awake_ms = now_ms - (old.woke_at_ms or now_ms)
        stopped_at_ms = now_ms
        carried_ms = max(0, old.retention_delay_ms(now_ms) - awake_ms)
        earlier_stops = old.stops(now_ms)[-MAX_EARLIER_STOPS:]
    return Suspension(
        SuspensionPhase.STOPPING,
        now_ms,
        _brokers_with_data(world),
        unflushed=unflushed[:MAX_PROBLEM_LENGTH],
        stopped_at_ms=stopped_at_ms,
        carried_ms=carried_ms,
        earlier_stops=earlier_stops,
    )


def _enter(world: World, phase: SuspensionPhase, **changes: Any) -> Suspension:
    return world.suspension._replace(phase=phase, since_ms=world.now_ms, **changes)


def _has_passed(world: World, start_ms: int, duration_ms: int) -> bool:
    """Return whether a period is over. A `start_ms` of zero means that it has not begun."""
    return bool(start_ms) and world.now_ms >= start_ms + duration_ms


def _brokers_with_data(world: World) -> int:
    """Return the highest id of a broker with a Lease or a replica, plus one. A restored cluster has no Leases yet."""
    states = (state for sets in world.sets for slice_ in sets.slices for state, _ in slice_.groups)
    replica_ids = (broker_id for state in states for broker_id in state.replicas)
    return 1 + max((0, *world.leases, *replica_ids))


def _missing_brokers(world: World) -> frozenset[int]:
    """Return the brokers that ran before the suspension and have not woken. Removed brokers do not return."""
    leaving = world.state.leaving if world.state is not None else {}
    removed = (broker_id for broker_id, entry in leaving.items() if entry.removing)
    return frozenset(world.leases).difference(removed, world.live_by_id)


def _request_flush(world: World) -> list[Action]:
    """Request a flush, unless one has started since the suspension began or is about to start."""
    assert world.cluster is not None
    meta, flush = world.cluster.meta, flush_of(world.state)
    if flush.id != world.suspension.earlier_flush or request_of(world.cluster) not in ("", flush.request):
        return []
    operation = _annotation_operation(
        ANNOTATION_REQUEST, f"suspension-{world.suspension.since_ms}", bool(meta.annotations)
    )
    return [Patch(CLUSTER, meta.name, meta.uid, _version_tests(meta.resource_version), (operation,))]


def _suspension_patch(state: ClusterState, suspension: Suspension, notices: tuple[Notice, ...]) -> Patch:
    operation = _annotation_operation(ANNOTATION_SUSPENSION, to_annotation(suspension), state.has_annotations)
    tests = _version_tests(state.resource_version)
    return Patch(CLUSTER_STATE, state.name, state.uid, tests, (operation,), notices=notices)


def _version_tests(resource_version: str) -> tuple[tuple[str, str], ...]:
    return (("/metadata/resourceVersion", resource_version),)


def _annotation_operation(name: str, value: str, has_annotations: bool) -> dict[str, Any]:
    """Return the JSON Patch operation that sets an annotation. It creates the map if the object has no annotations."""
    if has_annotations:
        return {"op": "add", "path": pointer("metadata", "annotations", name), "value": value}
    return {"op": "add", "path": pointer("metadata", "annotations"), "value": {name: value}}


# -- statuses and Events -----------------------------------------------------------------------------------------------


def _notices(world: World, new: Suspension) -> tuple[Notice, ...]:
    def notice(reason: str, message: str, *, warning: bool = False) -> tuple[Notice, ...]:
        return (Notice(CLUSTER, world.cluster_name, reason, message, warning),)

    if new.phase == SuspensionPhase.STOPPING and new.unflushed:
        return notice(
            "FlushIncomplete", f"stopping all brokers; {describe_flush(world.state, new)}", warning=True
        )
    if new.phase == SuspensionPhase.SUSPENDED:
        return notice(Reason.SUSPENDED, "all brokers have stopped; their volumes stay")
    if new.phase == SuspensionPhase.WAKING:
        return notice(Reason.WAKING, "starting the brokers")
    if new.phase or world.suspension.phase != SuspensionPhase.WAKING:
        return ()
    missing = sorted(_missing_brokers(world))
    if missing:
        message = f"{name_brokers(missing)} did not wake within {WAKE_TIMEOUT_MS // 60_000} minutes of the first broker"
        return notice("WakeIncomplete", message, warning=True)
    return notice("Awake", "the brokers are running again")


def is_flushed(state: ClusterState | None, suspension: Suspension) -> bool:
    """Return whether the flush before the stop was complete, and every broker has confirmed that no write followed it."""
    flush = flush_of(state)
    is_final = flush.phase == FlushPhase.COMPLETE and flush.quiescent and not flush.written_after
    has_stopped = suspension.phase == SuspensionPhase.SUSPENDED and not suspension.killed
    return is_final and has_stopped and not suspension.unflushed


def describe_flush(state: ClusterState | None, suspension: Suspension) -> str:
    """Describe what the bucket of a stopped cluster holds."""
    flush = flush_of(state)
    if not is_flushed(state, suspension):
        cause = (
            "clients wrote during or after the flush to the bucket"
            if flush.id
            else "no flush to the bucket has run"
        )
        if flush.quiescent and not flush.written_after:
            if suspension.killed:
                cause = "a broker did not stop cleanly"
            elif suspension.phase == SuspensionPhase.STOPPING:
                cause = "the brokers have not stopped yet"
        return f"the newest records may be only on the volumes: {suspension.unflushed or cause}"
    return f"everything that was committed before the suspension is in the bucket{describe_exceptions(flush)}"


def cluster_problems(world: World, problems: Sequence[Problem]) -> list[Problem]:
    """Return a Cluster's problems with the suspension first, and without the problems that it explains."""
    assert world.cluster is not None
    suspension = world.suspension
    if suspension.phase == SuspensionPhase.SUSPENDED and (
        _is_wanted(world.cluster) or is_paused(world.cluster.meta)
    ):
        message = "the brokers are stopped; set spec.suspended to false to wake them"
        if world.cluster.spec.get("tiering") and world.leases:
            message += f"; {describe_flush(world.state, suspension)}"
        return _instead_of_expected(Problem(Reason.SUSPENDED, message), problems)
    if suspension.phase == SuspensionPhase.STOPPING:
        return _instead_of_expected(Problem(Reason.SUSPENDING, "waiting for the brokers to stop"), problems)
    if _is_wanted(world.cluster) and not is_paused(world.cluster.meta):
        message = "the brokers stop after a flush to the bucket; status.flush shows its progress"
        if _has_platform_problem(world, Reason.VOLUMES_DELETED):
            message = (
                "the brokers are not stopped until the deleted volume claims are replaced; see VolumesDeleted"
            )
        return [
            Problem(Reason.SUSPENDING, message, Effect.DEGRADED if world.live else Effect.WAITING),
            *problems,
        ]
    if suspension.phase not in (SuspensionPhase.SUSPENDED, SuspensionPhase.WAKING):
        return list(problems)
    if _is_overdue(world):
        return list(problems)  # This is an outage, and the alerts must fire.
    missing = sorted(_missing_brokers(world))
    message = f"waiting for {name_brokers(missing) if missing else 'the brokers'} to start"
    return [Problem(Reason.WAKING, message), *problems]


def topic_problems(world: World, problems: Sequence[Problem]) -> list[Problem]:
    """Return a Topic's problems, with the suspension in place of the problems that it explains."""
    if world.suspension.is_stopped:
        message = f"Cluster {world.cluster_name} is suspended; its brokers apply this Topic when they wake"
        return _instead_of_expected(Problem(Reason.SUSPENDED, message), problems)
    is_unready = any(_is_expected(problem) and problem.effect.is_unready for problem in problems)
    if is_unready and world.suspension.brokers and not world.settled:
        return _instead_of_expected(
            Problem(Reason.WAKING, f"Cluster {world.cluster_name} is waking"), problems
        )
    return list(problems)


def _is_overdue(world: World) -> bool:
    """Return whether a wake has lasted for `WAKE_TIMEOUT_MS` and still no broker is live."""
    suspension = world.suspension
    is_waking = suspension.phase == SuspensionPhase.WAKING
    return is_waking and not world.live and _has_passed(world, suspension.since_ms, WAKE_TIMEOUT_MS)


def _is_expected(problem: Problem) -> bool:
    return problem.reason in _EXPECTED and not problem.effect.is_stalled


def _instead_of_expected(first: Problem, problems: Sequence[Problem]) -> list[Problem]:
    return [first, *(problem for problem in problems if not _is_expected(problem))]
