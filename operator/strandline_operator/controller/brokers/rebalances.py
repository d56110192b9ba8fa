"""Creates, plans and executes Rebalances, the objects that move many partitions between brokers. It does no I/O.

A Rebalance has one of four purposes. In the order of precedence, it empties brokers, spreads partitions over new brokers,
does what a user requested, or relieves overloaded brokers. A Rebalance that the operator has created is *automatic*. Only
one Rebalance runs at a time, in these steps:

    1. `Rebalances.decide` finds that the Rebalance has no plan, and sets `Scaling.unplanned`.
    2. The control loop calls `make_plan` in a thread, and stores the list of moves in the Rebalance's status.
    3. Each later decision puts the next few moves into `Scaling.goals`, and `reassignments` starts them.
    4. When no move is left, the Rebalance ends in the phase Done.

A plan is computed once and never revised, so two controllers that know different partition sizes cannot work against each
other. If a partition is reassigned after the plan was computed, the plan skips it, unless the partition would stay on a
broker that the plan must empty. The plan also skips a move that would now cost its partition a rack, because a broker has
changed its rack since.

Moves delay producers, so a plan is paced in two ways. The moves start at intervals, and each move that copies records
occupies one of a limited number of *slots*.
"""

import logging
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final
from uuid import UUID

from strandline_cluster.model import (
    CLUSTER_STATE,
    LABEL_CLUSTER,
    LABEL_CREATED_BY,
    REBALANCE,
    ClusterState,
    Move,
    PartitionState,
    Rebalance,
    RebalanceMode,
    leaving_object,
    new_object,
)
from strandline_cluster.model.rebalance import CAUSE_OVERLOAD, LABEL_CAUSE
from strandline_cluster.partitions import transitions
from strandline_cluster.reports.reasons import Effect, Listing, Reason
from strandline_cluster.reports.wording import plural
from strandline_cluster.validation.quantity import format_time, parse_time_ms, size
from strandline_operator.controller.actions import Action, Create, Delete, Patch, Priority, StatusWrite
from strandline_operator.controller.brokers import balancing, planner
from strandline_operator.controller.brokers.reassignments import (
    awaited_broker,
    blocker,
    can_begin,
    is_copied,
    max_moving,
)
from strandline_operator.controller.status.conditions import Problem, conditions, internal_error
from strandline_operator.controller.topics import default_replicas
from strandline_operator.controller.world import World

logger = logging.getLogger(__name__)

# The replicas that partitions should move to now, by topic name and partition number.
Goals = Mapping[tuple[str, int], tuple[int, ...]]
CREATED_BY_OPERATOR: Final = "operator"
HISTORY_LIMIT: Final = 10
"""The number of finished automatic Rebalances that are kept."""
COPY_BYTES_PER_S: Final = 50_000_000
"""The assumed replication rate between brokers, for estimates."""
_MOVES_PER_SLOT: Final = 50
"""A plan starts with one slot, and gets another for every this many moves. A plan of 120 moves starts with three."""
_RAMP_UP_MS: Final = 60_000
"""A plan gains one slot after each such period, so that a stuck partition cannot block the others."""
SPREAD_MS: Final = 30_000
"""The starts of a plan's moves are spread over this time, so that few requests notice a leader change (0.1 s each)."""
MAX_MOVE_INTERVAL_MS: Final = 3_000
"""The longest interval between the starts of two moves. A short plan therefore takes less than `SPREAD_MS`."""


@dataclass(slots=True)
class Scaling:
    """The decision about brokers and Rebalances: the writes, the problems of the Cluster, and the moves to start."""

    actions: list[Action] = field(default_factory=list)
    statuses: list[StatusWrite] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    goals: Goals = field(default_factory=dict)
    """The moves that start in this pass."""
    unplanned: Rebalance | None = None
    """A Rebalance for which the control loop must compute a plan."""
    wake_at_ms: int | None = None
    """When the next move may start, if it waits only for its time."""


Intent = frozenset[int]
"""The goal for which the operator itself needs a Rebalance.

A set with members names the brokers to empty. The empty set means that partitions must be spread over new brokers. Where
an intent is optional, None means that the operator has neither goal.
"""


def change_state(
    old: ClusterState, new: ClusterState, unless_assigned: frozenset[int] = frozenset()
) -> Patch:
    """Return the patch that stores the `leaving` and `spread_over` fields of `new` in the ClusterState.

    The writer sends the patch only if no stored partition has a replica on a broker in `unless_assigned`.
    """
    operations: list[dict[str, Any]] = []
    if new.leaving != old.leaving:
        operations.append({"op": "add", "path": "/spec/leaving", "value": leaving_object(new.leaving)})
    if new.spread_over != old.spread_over:
        operations.append({"op": "add", "path": "/spec/spreadOver", "value": sorted(new.spread_over or ())})
    # The test is on the version, because the list of leaving brokers can recur in a later round.
    tests = (("/metadata/resourceVersion", old.resource_version),)
    return Patch(CLUSTER_STATE, old.name, old.uid, tests, tuple(operations), unless_assigned=unless_assigned)


class Rebalances:
    """Decides about all Rebalances in one pass, and adds the results to the `decision` that the caller passes in."""

    def __init__(self, world: World, intent: Intent | None, decision: Scaling) -> None:
        self._world = world
        self._intent = intent
        self._decision = decision
        self._rebalances = sorted(
            world.rebalances or (), key=lambda rebalance: (rebalance.meta.creation_timestamp, rebalance.name)
        )

    def decide(self) -> Rebalance | None:
        """Advance every unfinished Rebalance, and create one if the operator needs it. Return the running one, if any."""
        current = None
        unfinished = [
            rebalance
            for rebalance in self._rebalances
            if not rebalance.ended and rebalance.meta.deletion_timestamp is None
        ]
        # The Rebalance for the operator's own goal comes first, and then the oldest.
        for rebalance in sorted(unfinished, key=lambda rebalance: not self._is_intended(rebalance)):
            try:
                current = self._reconcile(rebalance, current)
            except Exception as error:
                logger.exception("cannot reconcile Rebalance %s", rebalance.name)
                self._decision.statuses += _failure_writes(rebalance, error, self._world)
        for rebalance in self._rebalances:
            # `kubectl wait` ignores the conditions of an earlier generation.
            generation = rebalance.meta.generation
            if rebalance.ended and rebalance.status.get("observedGeneration", generation) != generation:
                self._report(rebalance)
        if self._intent is not None and not any(map(self._is_intended, unfinished)):
            self._create(self._intent)
        elif self._intent is None and balancing.needs_relief(self._world):
            self._create(frozenset(), {LABEL_CAUSE: CAUSE_OVERLOAD})
        return current

    def _reconcile(self, rebalance: Rebalance, current: Rebalance | None) -> Rebalance | None:
        """Advance one Rebalance. `current` and the result are the running Rebalance before and after this one."""
        obsolete_because = self._why_obsolete(rebalance)
        if obsolete_because:
            self._end(rebalance, "Cancelled", obsolete_because)
        elif rebalance.mode is RebalanceMode.CANCEL and not self._is_required(rebalance):
            self._cancel(rebalance)
        elif rebalance.plan is None:
            if self._decision.unplanned is None and _can_plan(self._world, rebalance):
                self._decision.unplanned = rebalance
            return rebalance if self._is_intended(rebalance) else current
        elif rebalance.mode is not RebalanceMode.DRY_RUN:
            if current is None:
                self._execute(rebalance)
                return rebalance
            self._report(rebalance, phase="Planned", message=f"waits until {current.name} is done")
        return current

    def _why_obsolete(self, rebalance: Rebalance) -> str:
        """Return why the operator cancels a Rebalance that it has created, or an empty string."""
        if _is_automatic(rebalance) and rebalance.leaving and not self._has_current_brokers(rebalance):
            return "the set of brokers to empty has changed"
        if not rebalance.is_for_overload:
            return ""
        if self._intent is not None:
            return "the set of brokers has changed"
        if not balancing.is_enabled(self._world):
            return "spec.rebalance of the Cluster is no longer Continuous"
        if rebalance.plan is None and not self._world.measurements.other:
            # A new controller has no loads yet, and a plan by counts would undo the balancing by load.
            return "the brokers' loads are no longer known"
        return ""

    def _is_required(self, rebalance: Rebalance) -> bool:
        """Return whether a Rebalance empties brokers for the operator's goal. A user cannot cancel such a Rebalance."""
        return self._is_intended(rebalance) and bool(rebalance.leaving)

    def _is_intended(self, rebalance: Rebalance) -> bool:
        """Return whether a Rebalance serves the operator's present goal (see `Intent`)."""
        if self._intent is None or not _is_automatic(rebalance) or rebalance.is_for_overload:
            return False
        has_brokers_to_empty = bool(self._intent)
        if has_brokers_to_empty:
            return self._has_current_brokers(rebalance)
        return not rebalance.leaving

    def _has_current_brokers(self, rebalance: Rebalance) -> bool:
        """Return whether a Rebalance covers all brokers to empty, and none that is wanted again. Some may be gone."""
        assert self._world.cluster is not None
        if not self._world.emptied <= rebalance.leaving:
            return False
        replicas = self._world.cluster.replicas
        no_longer_emptied = rebalance.leaving - self._world.emptied
        return all(broker_id >= replicas for broker_id in no_longer_emptied)

    def _create(self, intent: Intent, cause: Mapping[str, str] | None = None) -> None:
        """Create an automatic Rebalance and delete the oldest finished ones. `cause` holds additional labels."""
        automatic = [rebalance for rebalance in self._rebalances if _is_automatic(rebalance)]
        suffixes = (rebalance.name.rpartition("-")[2] for rebalance in automatic)
        number = 1 + max((int(suffix) for suffix in suffixes if suffix.isdecimal()), default=0)
        spec: dict[str, Any] = {"clusterRef": {"name": self._world.cluster_name}, "mode": "Run"}
        if intent:
            spec["leavingBrokers"] = sorted(intent)
        labels = {
            LABEL_CLUSTER: self._world.cluster_name,
            LABEL_CREATED_BY: CREATED_BY_OPERATOR,
            **(cause or {}),
        }
        taken = {rebalance.name for rebalance in self._rebalances}  # A user may have chosen the same name.
        while f"{self._world.cluster_name}-{number}" in taken:
            number += 1
        name = f"{self._world.cluster_name}-{number}"
        self._decision.actions.append(Create(REBALANCE, new_object(REBALANCE, name, spec, labels=labels)))
        ended = [rebalance for rebalance in automatic if rebalance.ended]
        kept_count = HISTORY_LIMIT - 1  # The new Rebalance takes the last place.
        for rebalance in ended[:-kept_count]:
            self._decision.actions.append(Delete(REBALANCE, rebalance.name, rebalance.uid))

    def _execute(self, rebalance: Rebalance) -> None:
        """Choose the moves that start now, and report the progress."""
        assert rebalance.plan is not None
        goals: dict[tuple[str, int], tuple[int, ...]] = {}
        # The indexes of the moves that have not started, and of all moves that are not finished.
        unstarted: list[int] = []
        unfinished: list[int] = []
        due_count = self._schedule_moves(rebalance)
        states = self._partition_states(rebalance.plan)
        free_slots = self._slot_limit(rebalance) - self._count_copied(rebalance.plan, states)
        for index, (move, state) in enumerate(zip(rebalance.plan, states, strict=True)):
            if state is None or not self._is_move_applicable(rebalance, move, state):
                continue
            if transitions.target_of(state) != move.after and index >= rebalance.begun:
                # A move that cannot start takes no slot, because it would block all later moves.
                if (
                    len(goals) < free_slots
                    and index < due_count
                    and can_begin(state, move.after, self._world)
                ):
                    goals[move.topic, move.partition] = move.after
                unstarted.append(index)
                unfinished.append(index)
            elif transitions.is_reassigning(state):
                unfinished.append(index)
        self._decision.goals = goals

        # The number of moves at the start of the plan that need not be started again.
        begun = unstarted[0] if unstarted else len(rebalance.plan)
        moved = len(rebalance.plan) - len(unfinished)
        if unfinished:
            message = f"{moved} of {len(rebalance.plan)} partitions are in place"
            message += self._describe_wait(rebalance.plan[unfinished[0]], states[unfinished[0]])
            message += f"; {remaining_work(rebalance, unfinished)}"
            self._report(rebalance, phase="Running", message=message, begun=begun, moved=moved)
        elif self._prepare_to_end(rebalance, is_done=True):
            # An empty plan keeps its message, which explains why nothing had to move.
            message = (
                f"{plural(moved, 'partition')} in place" if rebalance.plan else rebalance.status["message"]
            )
            self._end(rebalance, "Done", message, begun=begun, moved=moved)

    def _describe_wait(self, move: Move, state: PartitionState | None) -> str:
        """Return the part of the status message that says what an unfinished move waits for."""
        sets = self._world.live_sets(move.topic)
        assert sets is not None, "an unfinished move has a topic"
        assert state is not None, "an unfinished move has a partition"
        partition = f"{move.topic}-{move.partition}"
        added = set(move.after).difference(state.replicas)
        absent_ids = [broker.broker_id for broker in self._world.absent if broker.broker_id in added]
        if absent_ids:
            description = awaited_broker(absent_ids[0], partition).description
        else:
            description = blocker(self._world, sets, move.partition, state).description
        return f"; waiting for {description}" if description else ""

    def _count_copied(self, plan: Sequence[Move], states: Sequence[PartitionState | None]) -> int:
        """Return how many moves of a plan occupy a slot. A copy that waits for room occupies none."""
        return sum(
            is_copied(state, self._world) and f"{move.topic}-{move.partition}" not in self._world.without_room
            for move, state in zip(plan, states, strict=True)
            if state is not None
        )

    def _slot_limit(self, rebalance: Rebalance) -> int:
        """Return how many partitions may move at once. A short plan moves few, because each move delays producers."""
        assert rebalance.plan is not None
        minutes = self._elapsed_ms(rebalance) // _RAMP_UP_MS
        return min(max_moving(self._world), 1 + len(rebalance.plan) // _MOVES_PER_SLOT + minutes)

    def _schedule_moves(self, rebalance: Rebalance) -> int:
        """Return how many moves may have started by now, and set `Scaling.wake_at_ms`.

        The next decision is needed when the next move is due or, once all moves are due, when the plan gains a slot.
        """
        assert rebalance.plan is not None
        interval_ms = _move_interval_ms(len(rebalance.plan))
        elapsed_ms = self._elapsed_ms(rebalance)
        due_count = 1 + elapsed_ms // interval_ms
        next_ms = interval_ms if due_count < len(rebalance.plan) else _RAMP_UP_MS
        self._decision.wake_at_ms = self._world.now_ms + next_ms - elapsed_ms % next_ms
        return due_count

    def _elapsed_ms(self, rebalance: Rebalance) -> int:
        return max(0, self._world.now_ms - parse_time_ms(rebalance.status["startTime"]))

    def _is_move_applicable(self, rebalance: Rebalance, move: Move, state: PartitionState) -> bool:
        """Return whether a move is still pending or running, and has not been superseded by another reassignment."""
        goal = transitions.target_of(state)
        if goal == move.after:
            return True
        is_unchanged = goal == move.before and not transitions.is_reassigning(state)
        if not is_unchanged and rebalance.leaving.isdisjoint(goal):
            return False
        return self._targets_accept_replicas(move) and self._keeps_racks(rebalance, move)

    def _keeps_racks(self, rebalance: Rebalance, move: Move) -> bool:
        """Return whether a move leaves its partition enough racks, by the racks that the brokers have now."""
        world = self._world
        open_ids = (broker.broker_id for broker in (*world.usable, *world.absent))
        remaining = (broker_id for broker_id in open_ids if broker_id not in rebalance.leaving)
        required = world.domains.required_racks(move.before, len(move.after), remaining)
        return len(world.domains.racks(move.after)) >= required

    def _targets_accept_replicas(self, move: Move) -> bool:
        """Return whether all new brokers of a move still accept replicas."""
        return self._world.closed.isdisjoint(set(move.after).difference(move.before))

    def _partition_states(self, plan: Sequence[Move]) -> list[PartitionState | None]:
        """Return the partition of each move, or None if it no longer exists."""
        topics = {name: self._world.live_sets(name) for name in {move.topic for move in plan}}
        states = []
        for move in plan:
            sets = topics[move.topic]
            states.append(sets.partition(move.partition) if sets is not None else None)
        return states

    def _prepare_to_end(self, rebalance: Rebalance, *, is_done: bool) -> bool:
        """Return whether a Rebalance may end now. If it may not, request the write that it waits for.

        A broker counts as new until it is in the ClusterState's `spreadOver`. If a Rebalance for new brokers ended before
        they were recorded there, the operator would create another Rebalance for the same brokers.

        A plan leaves the replicas of an absent broker in place, and a new broker in the same rack may get nothing else.
        Once the plan is done, the absent broker therefore counts as new, so that its return starts another Rebalance.
        """
        state = self._world.state
        assert state is not None
        used = frozenset(rebalance.status.get("brokers") or ())
        is_for_new_brokers = (
            _is_automatic(rebalance) and not rebalance.leaving and not rebalance.is_for_overload
        )
        if not is_for_new_brokers or state.spread_over is None:
            return True
        if rebalance.status.get("later"):
            return True  # The brokers stay new, so that another Rebalance makes the remaining moves.
        spread_over = (used if is_done else state.spread_over | used) - self._world.emptied
        if spread_over == state.spread_over:
            return True
        is_state_written = any(
            isinstance(action, Patch) and action.kind == CLUSTER_STATE for action in self._decision.actions
        )
        if not is_state_written:
            self._decision.actions.append(change_state(state, replace(state, spread_over=spread_over)))
        return False

    def _cancel(self, rebalance: Rebalance) -> None:
        """Revert the moves that are still copying, then end the Rebalance."""
        goals = {}
        plan = rebalance.plan or ()
        for move, state in zip(plan, self._partition_states(plan), strict=True):
            if state is None or transitions.target_of(state) != move.after:
                continue
            is_copying = not set(state.adding).issubset(state.isr_ids)
            if is_copying and self._world.closed.isdisjoint(move.before):
                goals[move.topic, move.partition] = move.before
        self._decision.goals = {**self._decision.goals, **goals}
        if not goals and self._prepare_to_end(rebalance, is_done=False):
            self._end(rebalance, "Cancelled", "cancelled; completed moves are not reverted")

    def _report(self, rebalance: Rebalance, **status_fields: Any) -> None:
        self._decision.statuses += _status_writes(rebalance, status_fields, self._world)

    def _end(self, rebalance: Rebalance, phase: str, message: str, **status_fields: Any) -> None:
        self._report(
            rebalance,
            phase=phase,
            message=message,
            completionTime=format_time(self._world.now_ms),
            **status_fields,
        )


def _is_automatic(rebalance: Rebalance) -> bool:
    return rebalance.meta.labels.get(LABEL_CREATED_BY) == CREATED_BY_OPERATOR


def _status_writes(
    rebalance: Rebalance, status_fields: Mapping[str, Any], world: World, failure: Problem | None = None
) -> Iterator[StatusWrite]:
    """Yield a write of the changed status fields only, so that the long plan is not sent again."""
    status_fields = {"observedGeneration": rebalance.meta.generation, **status_fields}
    status_fields = world.crd_gaps.storable_status(REBALANCE, status_fields)
    changed = {key: value for key, value in status_fields.items() if rebalance.status.get(key) != value}
    if not changed:
        return
    is_only_progress = changed.keys() <= {"message", "moved"}
    flips = failure is not None or not is_only_progress
    changed["conditions"] = _rebalance_conditions(
        rebalance, {**rebalance.status, **status_fields}, world.now_ms, failure
    )
    operations: list[dict[str, Any]] = []
    if not rebalance.status:
        operations.append({"op": "add", "path": "/status", "value": {}})
    operations += ({"op": "add", "path": f"/status/{key}", "value": value} for key, value in changed.items())
    tests = (("/metadata/resourceVersion", rebalance.resource_version),)
    patch = Patch(
        REBALANCE, rebalance.name, rebalance.uid, tests, tuple(operations), "status", Priority.STATUS
    )
    yield StatusWrite(patch, flips=flips)


def report_postponement(world: World, message: str) -> Iterator[StatusWrite]:
    """Yield the writes that tell why no Rebalance advances. The message of a finished or rejected plan stays."""
    for rebalance in world.rebalances or ():
        has_work = rebalance.plan is None or len(rebalance.plan) > 0
        is_pending = has_work and not rebalance.ended and rebalance.status.get("phase") != "Refused"
        if is_pending and rebalance.mode is RebalanceMode.RUN and rebalance.meta.deletion_timestamp is None:
            yield from _status_writes(rebalance, {"message": message}, world)


def _failure_writes(rebalance: Rebalance, error: Exception, world: World) -> Iterator[StatusWrite]:
    failure = internal_error(error)
    return _status_writes(rebalance, {"message": failure.message}, world, failure)


def _rebalance_conditions(
    rebalance: Rebalance, status: Mapping[str, Any], now_ms: int, failure: Problem | None
) -> list[dict[str, Any]]:
    """Return the conditions for a new status. A Rebalance is ready when it has ended, and a dry run when it has a plan."""
    phase, message = status.get("phase"), status.get("message", "")
    pending = [failure] if failure is not None else []
    if phase == "Refused":
        pending.append(Problem(Reason.SCALE_DOWN_REFUSED, message, Effect.BLOCKED, Listing.SUMMARY))
    elif "completionTime" not in status and rebalance.mode is not RebalanceMode.DRY_RUN:
        pending.append(Problem(Reason.REBALANCING, message, Effect.WAITING, Listing.SUMMARY))
    return conditions(
        pending,
        ready_message=message,
        generation=rebalance.meta.generation,
        previous=rebalance.status.get("conditions") or (),
        now_ms=now_ms,
    )


def _move_interval_ms(moves: int) -> int:
    """Return the time between the starts of two moves in a plan of this length."""
    return min(MAX_MOVE_INTERVAL_MS, max(1, SPREAD_MS // max(1, moves)))


def _estimate_s(planned_moves: int, moves: int, byte_count: int) -> int:
    """Return how long some moves of a plan take. The pacing of moves determines this unless there is much to copy."""
    return math.ceil(max(byte_count / COPY_BYTES_PER_S, moves * _move_interval_ms(planned_moves) / 1000))


def remaining_work(rebalance: Rebalance, unfinished: Sequence[int]) -> str:
    """Return the bytes and the time that a Rebalance still needs for the moves with these indexes."""
    plan = rebalance.status["plan"]
    # Plans of older operators have no sizes.
    byte_count = sum(plan[index].get("bytes", 0) for index in unfinished)
    duration = f"about {_estimate_s(len(plan), len(unfinished), byte_count)} s left"
    return f"{size(byte_count)} to copy, {duration}" if byte_count else duration


def make_plan(
    world: World, rebalance: Rebalance, factors: Mapping[UUID, int]
) -> tuple[list[StatusWrite], bool]:
    """Return the write of a Rebalance's plan, and whether to plan again. It takes seconds for very many partitions."""
    objective = _objective(world, rebalance)
    served = (slice_ for sets in world.sets if not sets.deleting for slice_ in sets.slices)
    if objective.spread:
        # Partitions below their target are about to grow, so moving them too would copy them twice.
        factors = {**default_replicas.reachable_targets(world), **factors}
    try:
        # Uploaded segments can be deleted from a volume, so they must not cause the rejection of a drain.
        sizes = world.sizes if rebalance.leaving else balancing.measured_sizes(world)
        result = planner.plan(served, objective, sizes, factors, balancing.measured_loads(world))
    except Exception as error:
        logger.exception("cannot plan Rebalance %s", rebalance.name)
        return [*_failure_writes(rebalance, error, world)], True
    if result.rejections:
        status_fields: dict[str, Any] = {"phase": "Refused", "message": "; ".join(result.rejections)}
        return [*_status_writes(rebalance, status_fields, world)], True
    if _is_automatic(rebalance) and rebalance.leaving and not result.moves:
        # An empty plan would end at once, and the operator would create the next Rebalance for the same brokers.
        message = _describe_pending_factor(world, objective.emptied)
        if message is not None:
            return [*_status_writes(rebalance, {"phase": "Planned", "message": message}, world)], True
    status_fields = {
        "phase": "Planned",
        "message": result.remark,
        "moves": len(result.moves),
        "moved": 0,
        "begun": 0,
        "toCopy": size(result.to_copy),
        "inBucket": size(result.in_bucket),
        "estimatedSeconds": _estimate_s(len(result.moves), len(result.moves), result.to_copy),
        "spreadBefore": result.spread_before,
        "spreadAfter": result.spread_after,
        "brokers": sorted(broker.broker_id for broker in objective.brokers),
        "later": result.later,
        "startTime": format_time(world.now_ms),
        "plan": [
            {**move.to_object(), "bytes": byte_count}
            for move, byte_count in zip(result.moves, result.move_bytes, strict=True)
        ],
    }
    if result.load:
        status_fields["load"] = [
            {"broker": broker_id, "before": round(100 * before), "after": round(100 * after)}
            for broker_id, (before, after) in result.load.items()
        ]
    return [*_status_writes(rebalance, status_fields, world)], False


def _describe_pending_factor(world: World, emptied: frozenset[int]) -> str | None:
    """Return what the brokers in `emptied` wait for although their plan has no move, or None if they keep no replica.

    A plan omits the replicas that a lower replication factor removes, but that change needs a leader.
    """
    remaining = [
        (blocker(world, sets, number, state), sets.topic_name)
        for sets in world.sets
        if not sets.deleting and sets.topic_id not in world.purged
        for slice_ in sets.slices
        for number, state in enumerate(slice_.partitions, slice_.first_partition)
        if not emptied.isdisjoint(transitions.target_of(state))
    ]
    if not remaining:
        return None
    most_urgent, topic = min(remaining)
    message = f"the replication factor of topic {topic} must change first"
    return f"{message}; waiting for {most_urgent.description}" if most_urgent.description else message


def _can_plan(world: World, rebalance: Rebalance) -> bool:
    """Return whether enough is known to plan. Balancing needs at least one running broker."""
    if not world.settled:
        return False
    objective = _objective(world, rebalance)
    # A plan that empties brokers needs no target, because it is then rejected with the reason.
    return bool(objective.brokers) or not objective.spread


def _objective(world: World, rebalance: Rebalance) -> planner.Objective:
    emptied = rebalance.leaving | world.emptied
    running = {broker.broker_id for broker in world.live if not broker.draining} - emptied
    open_ids = {broker.broker_id for broker in (*world.usable, *world.absent)}
    return planner.Objective(
        brokers=tuple(broker for broker in world.located.values() if broker.broker_id in running),
        others=tuple(broker for broker in world.located.values() if broker.broker_id not in running),
        emptied=emptied,
        cordoned=frozenset(world.located.keys() - open_ids) - emptied,
        spread=not rebalance.leaving,
        has_new_brokers=has_new_brokers(world),
        max_moves=balancing.MAX_MOVES if rebalance.is_for_overload else None,
        floors=default_replicas.scale_down_floors(world),
    )


def has_new_brokers(world: World) -> bool:
    """Return whether a broker accepts replicas and has not been part of an automatic Rebalance."""
    spread_over = world.state.spread_over if world.state is not None else None
    return spread_over is not None and any(broker.broker_id not in spread_over for broker in world.usable)
