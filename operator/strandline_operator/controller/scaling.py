"""Brokers that come and go, and the moves that follow from it. Pure.

    runs ──spec.replicas falls──▶ leaving ──empty and retired──▶ removing ──process is gone──▶ forgotten
      ▲                             │
      └────spec.replicas rises──────┘

A broker that leaves takes nothing new: `World.usable` lacks it from the first decision on. `ClusterState.leaving` makes
every controller and every broker know, and holds the round of its retirement (`Leaving`). No write can test a PartitionSet
and a StatefulSet together, so the broker itself has the last word: once its Lease says that it has retired, it serves
nothing in this round, whatever names it. **Only `may_remove` says whether its process, pod or volume may go.**

Partitions move by the plan of a Rebalance object (`planner`). One is made for each wish: brokers to be emptied, new
brokers to be used, or what a person asks for; in this order, and one is carried out at a time. Its plan is made once and
never again while it runs, so that two controllers that know different sizes do not fight. A plan for evenness passes over
partitions that somebody else moved meanwhile; one that empties a broker goes through with it.

`ClusterState.spreadOver` tells a new broker from one that was always there: an upgrade of the operator moves nothing.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, Final, NamedTuple
from uuid import UUID

from strandline_broker.cluster import transitions
from strandline_broker.cluster.json_patch import pointer
from strandline_broker.cluster.model import (
    ANNOTATION_RETIRED,
    CLUSTER_STATE,
    HIDDEN_PARTITIONS_VERSION,
    LABEL_CLUSTER,
    LABEL_CREATED_BY,
    LEASE,
    REBALANCE,
    ClusterState,
    Leaving,
    Move,
    PartitionState,
    Rebalance,
    RebalanceMode,
    leaving_object,
    new_object,
)
from strandline_operator.controller import planner
from strandline_operator.controller.actions import Action, Create, Delete, Patch, Priority, StatusWrite
from strandline_operator.controller.conditions import Reason, Trouble, conditions
from strandline_operator.controller.reassignments import blocker, can_begin, is_copied, max_moving
from strandline_operator.controller.shared_machines import shared_machines
from strandline_operator.controller.slices import patch_slice
from strandline_operator.controller.world import TopicSets, World, is_paused
from strandline_operator.validation.quantity import format_time, parse_time_ms, size

CREATED_BY_OPERATOR: Final = "operator"
KEPT: Final = 10
"""Rebalances of the operator that are kept when they have ended."""
COPY_BYTES_PER_S: Final = 50_000_000
"""What brokers copy from each other in a second when nothing else holds them up; for estimates."""
_MOVES_FOR_EACH_MORE: Final = 50
"""A plan moves one partition at a time, and one more for each so many moves."""
_PATIENCE_MS: Final = 60_000
"""After each minute it moves one more at a time: a partition that cannot finish must not hold up all others."""
SPREAD_MS: Final = 30_000
LONGEST_REST_MS: Final = 3_000
"""The moves of a plan begin over half a minute, and no two of a short one further apart than this. Producers wait a tenth
of a second where the leader changes, and brokers work for each move: spread out, few requests notice it."""


def may_remove(state: ClusterState | None, broker_id: int) -> bool:
    """Whether a broker's process may end for good, and its pod or volume go: nothing is on it, and nothing can come.

    Erasing a whole Cluster is the one exception.
    """
    entry = state.leaving.get(broker_id) if state is not None else None
    return entry is not None and entry.removing


def broker_count(state: ClusterState | None, wanted: int, running: int) -> int:
    """Return how many brokers there should be now, where the first `running` have a process or a place for one.

    Brokers have the numbers from 0, so they go from the highest on, and only as far as `may_remove` lets them. One that is
    being removed does not come back before it was gone. One that leaves and does not run has to, to be emptied.
    """
    brokers = {*range(running), *(state.leaving if state is not None else ())}
    needed = max((broker_id for broker_id in brokers if not may_remove(state, broker_id)), default=-1) + 1
    return max(needed, min([wanted, *(broker_id for broker_id in brokers if broker_id >= needed)]))


@dataclass(slots=True)
class Scaling:
    """What is to be done. `goals`: where partitions should go now, by topic name and number. `unplanned` needs a plan."""

    actions: list[Action] = field(default_factory=list)
    statuses: list[StatusWrite] = field(default_factory=list)
    troubles: list[Trouble] = field(default_factory=list)
    goals: Mapping[tuple[str, int], tuple[int, ...]] = field(default_factory=dict)
    unplanned: Rebalance | None = None
    wake_at_ms: int | None = None
    """When the next move may begin, where it only waits for its time."""


def decide_scaling(world: World) -> Scaling:
    """Decide who leaves, which plan is made or carried out, and what of it begins now."""
    cluster, state = world.cluster, world.state
    if cluster is None or state is None or cluster.meta.deletion_timestamp is not None:
        return Scaling()
    if is_paused(cluster.meta):
        return Scaling()  # what moves already goes on; a broker that is empty waits
    decision = Scaling()
    named = _Named(world)
    decision.actions += _decide_leaving(world, state, named)
    decision.actions += _empty_trash(world)
    if world.rebalances is None:
        if world.emptied and world.emptied & named.by_goals:
            message = "the API server has no Rebalances: kubectl apply --server-side -f crds/"
            decision.troubles.append(Trouble(Reason.REBALANCING, message, stalled=True, ready=True))
        return decision
    wish = _wish(world, named)
    current = _Rebalances(world, wish, decision).decide()
    decision.troubles += shared_machines(world, rebalancing=current is not None)
    decision.troubles += _leaving_troubles(world, named, current)
    return decision


class _Named:
    """Which brokers PartitionSets name. Counted only when somebody wants to know."""

    def __init__(self, world: World) -> None:
        self._world = world

    @cached_property
    def by_goals(self) -> frozenset[int]:
        """Those that topics in use want to keep replicas on, when all that moves has moved."""
        return frozenset(
            broker_id for state in self._states(deleting=False) for broker_id in transitions.target_of(state)
        )

    @cached_property
    def by_topics(self) -> frozenset[int]:
        """Those that topics in use have replicas on, or want to."""
        return self._of(deleting=False)

    @cached_property
    def by_trash(self) -> frozenset[int]:
        """Those that deleted topics name, which may still be brought back."""
        return self._of(deleting=True)

    def __contains__(self, broker_id: int) -> bool:
        return broker_id in self.by_topics or broker_id in self.by_trash

    def _of(self, *, deleting: bool) -> frozenset[int]:
        found: set[int] = set()
        for state in self._states(deleting=deleting):
            found.update(state.replicas, state.target)
        return frozenset(found)

    def _states(self, *, deleting: bool) -> Iterator[PartitionState]:
        for sets in self._world.sets:
            if sets.deleting is deleting and sets.topic_id not in self._world.purged:
                for slice_ in sets.slices:
                    yield from (state for state, _ in slice_.groups)


# -- who leaves -------------------------------------------------------------------------------------------------------


def _decide_leaving(world: World, state: ClusterState, named: _Named) -> Iterator[Action]:
    """Bring `ClusterState` in line with the number of brokers that the Cluster should have."""
    assert world.cluster is not None
    wanted = world.cluster.replicas
    # No round of this cluster ever had the number.
    new_round = Leaving(state.generation + 1)
    known = world.leases.keys() | (world.present or set())
    leaving = {broker_id: new_round for broker_id in known if broker_id >= wanted} | state.leaving
    removable: set[int] = set()
    higher_go = True  # a StatefulSet loses its pods from the highest number on
    for broker_id, entry in sorted(leaving.items(), reverse=True):
        if broker_id not in state.leaving:
            higher_go = False
        elif entry.removing:
            if world.present is not None and broker_id not in world.present | world.alive:
                if broker_id in world.leases:
                    lease = world.leases[broker_id]
                    yield Delete(LEASE, lease.name, lease.uid)
                else:
                    del leaving[broker_id]
        elif broker_id < wanted:
            del leaving[broker_id]
        else:
            if broker_id not in named and _is_down(world, broker_id):
                yield from _retire(world, broker_id, entry)
            higher_go &= _may_go(world, broker_id, entry) and broker_id not in named
            if higher_go:
                leaving[broker_id] = entry._replace(removing=True)
                removable.add(broker_id)
            elif broker_id in named and _has_retired(world, broker_id, entry):
                leaving[broker_id] = new_round  # somebody who did not know yet has placed something on it
    spread_over = state.spread_over
    if spread_over is not None:
        spread_over = spread_over.difference(leaving, world.cluster.drained)
    elif world.gathered and world.usable:
        spread_over = frozenset(broker.broker_id for broker in world.usable)
    if (leaving, spread_over) != (state.leaving, state.spread_over):
        new = replace(state, leaving=leaving, spread_over=spread_over)
        yield _change_state(state, new, unless_named=frozenset(removable))


def _may_go(world: World, broker_id: int, entry: Leaving) -> bool:
    """Whether a broker will serve nothing any more: its Lease says so, or it never had one and does not run."""
    return _has_retired(world, broker_id, entry) or (
        broker_id not in world.leases and _is_down(world, broker_id)
    )


def _is_down(world: World, broker_id: int) -> bool:
    return broker_id not in world.alive | world.awaited


def _retire(world: World, broker_id: int, entry: Leaving) -> Iterator[Action]:
    """Let the Lease of a broker that is down say that it has retired.

    It may start at any moment, and lead what a late writer places on it, before `removing` is stored. Then it has taken its
    Lease, and this write is refused; or it finds the round in there, and takes no role.
    """
    lease = world.leases.get(broker_id)
    if lease is not None and lease.retired != entry.round:
        path = pointer("metadata", "annotations", ANNOTATION_RETIRED)
        operation = {"op": "add", "path": path, "value": str(entry.round)}
        tests = (("/metadata/resourceVersion", lease.resource_version),)
        yield Patch(LEASE, lease.name, lease.uid, tests, (operation,))


def _has_retired(world: World, broker_id: int, entry: Leaving) -> bool:
    lease = world.leases.get(broker_id)
    return lease is not None and lease.retired == entry.round


def _change_state(old: ClusterState, new: ClusterState, unless_named: frozenset[int] = frozenset()) -> Patch:
    operations: list[dict[str, Any]] = []
    if new.leaving != old.leaving:
        operations.append({"op": "add", "path": "/spec/leaving", "value": leaving_object(new.leaving)})
    if new.spread_over != old.spread_over:
        operations.append({"op": "add", "path": "/spec/spreadOver", "value": sorted(new.spread_over or ())})
    # The version, not the fields: a list of leaving brokers can become what it was, in another round.
    tests = (("/metadata/resourceVersion", old.resource_version),)
    return Patch(CLUSTER_STATE, old.name, old.uid, tests, tuple(operations), unless_named=unless_named)


def _empty_trash(world: World) -> Iterator[Action]:
    """Drop the replicas of deleted topics from leaving brokers while older brokers keep such topics from moving."""
    leaving = world.state.leaving.keys() if world.state is not None else ()
    if not leaving or world.format_version >= HIDDEN_PARTITIONS_VERSION:
        return
    for sets in world.sets:
        if not sets.deleting or sets.topic_id in world.purged:
            continue
        for slice_ in sets.slices:
            minimum = slice_.min_insync_replicas
            states = tuple(
                transitions.drop_leaving_replicas(state, leaving, min_isr=minimum)
                for state in slice_.partitions
            )
            if states != slice_.partitions:
                new = replace(slice_, partitions=states, topic_epoch=slice_.topic_epoch + 1)
                yield patch_slice(slice_, new)


# -- what is wished ---------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Wish:
    """What the operator wants by itself: to empty `leaving`, or, if that is empty, to use brokers that are new."""

    leaving: frozenset[int]


def _wish(world: World, named: _Named) -> _Wish | None:
    assert world.cluster is not None
    assert world.state is not None
    if world.emptied and world.emptied & named.by_goals:
        return _Wish(world.emptied)
    spread_over = world.state.spread_over
    usable = {broker.broker_id for broker in world.usable}
    if (
        spread_over is None
        or not world.cluster.rebalance_automatic
        or not world.gathered
        or usable <= spread_over
    ):
        return None
    return _Wish(frozenset())


class _Rebalances:
    """Decides about all Rebalances in one pass."""

    def __init__(self, world: World, wish: _Wish | None, decision: Scaling) -> None:
        self._world = world
        self._wish = wish
        self._decision = decision
        self._all = sorted(world.rebalances or (), key=lambda one: (one.meta.creation_timestamp, one.name))

    def decide(self) -> Rebalance | None:
        """Return the one that is carried out now, if there is one."""
        current = None
        open_ones = [one for one in self._all if not one.ended and one.meta.deletion_timestamp is None]
        for one in sorted(open_ones, key=lambda one: not self._is_wished(one)):
            if _is_automatic(one) and one.leaving and not self._empties_the_right_ones(one):
                self._end(one, "Cancelled", "these brokers are no longer to be emptied, or others are, too")
            elif one.mode is RebalanceMode.CANCEL and not (self._is_wished(one) and one.leaving):
                self._cancel(one)
            elif one.plan is None:
                if self._decision.unplanned is None and self._world.settled:
                    self._decision.unplanned = one
                if self._is_wished(one):
                    current = one
            elif one.mode is not RebalanceMode.DRY_RUN and current is None:
                current = one
                self._carry_out(one)
            elif one.mode is not RebalanceMode.DRY_RUN:
                self._say(
                    one, phase="Planned", message=f"waits until {current.name if current else ''} is done"
                )
        for one in self._all:
            # `kubectl wait` ignores the conditions of an earlier generation.
            if one.ended and one.status.get("observedGeneration", one.meta.generation) != one.meta.generation:
                self._say(one)
        if self._wish is not None and not any(map(self._is_wished, open_ones)):
            self._create(self._wish)
        return current

    def _is_wished(self, one: Rebalance) -> bool:
        if self._wish is None or not _is_automatic(one):
            return False
        return self._empties_the_right_ones(one) if self._wish.leaving else not one.leaving

    def _empties_the_right_ones(self, one: Rebalance) -> bool:
        """Whether no other broker is to be emptied, and none of its own is wanted again; some may be gone already."""
        assert self._world.cluster is not None
        done = one.leaving - self._world.emptied
        return self._world.emptied <= one.leaving and all(b >= self._world.cluster.replicas for b in done)

    def _create(self, wish: _Wish) -> None:
        ours = [one for one in self._all if _is_automatic(one)]
        number = 1 + max((int(one.name.rpartition("-")[2]) for one in ours), default=0)
        spec: dict[str, Any] = {"clusterRef": {"name": self._world.cluster_name}, "mode": "Run"}
        if wish.leaving:
            spec["leavingBrokers"] = sorted(wish.leaving)
        labels = {LABEL_CLUSTER: self._world.cluster_name, LABEL_CREATED_BY: CREATED_BY_OPERATOR}
        name = f"{self._world.cluster_name}-{number}"
        self._decision.actions.append(Create(REBALANCE, new_object(REBALANCE, name, spec, labels=labels)))
        ended = [one for one in ours if one.ended]
        self._decision.actions += (Delete(REBALANCE, one.name, one.uid) for one in ended[: 1 - KEPT])

    def _carry_out(self, one: Rebalance) -> None:
        """Say which moves begin now, and how far all are."""
        assert one.plan is not None
        goals: dict[tuple[str, int], tuple[int, ...]] = {}
        begun, waiting = one.begun, None
        unfinished: list[int] = []
        all_begun = True
        due = self._due(one)
        states = self._states(one.plan)
        room = self._pace(one) - sum(is_copied(state, self._world) for state in states if state is not None)
        for index, (move, state) in enumerate(zip(one.plan, states, strict=True)):
            if state is None or not self._concerns(one, move, state):
                begun = index + 1 if all_begun else begun
                continue
            if transitions.target_of(state) != move.after and index >= one.begun:
                # One that cannot begin takes no place: it would hold up all behind it.
                if len(goals) < room and index < due and can_begin(state, move.after, self._world):
                    goals[move.topic, move.partition] = move.after
                waiting = waiting or (move, state)
                unfinished.append(index)
                all_begun = False
            elif transitions.is_reassigning(state):
                waiting = waiting or (move, state)
                unfinished.append(index)
            if all_begun:
                begun = index + 1
        self._decision.goals = goals
        moved = len(one.plan) - len(unfinished)
        if unfinished:
            message = f"{moved} of {len(one.plan)} partitions are where they should be"
            if waiting is not None:
                _, what = blocker(self._world, f"{waiting[0].topic}-{waiting[0].partition}", waiting[1])
                message += f"; waiting for {what}" if what else ""
            message += f"; {remaining_work(one, unfinished)}"
            self._say(one, phase="Running", message=message, begun=begun, moved=moved)
        elif self._may_end(one):
            # Why nothing had to move is worth more than that nothing did.
            message = f"{moved} partitions are where they should be" if one.plan else one.status["message"]
            self._end(one, "Done", message, begun=begun, moved=moved)

    def _pace(self, one: Rebalance) -> int:
        """Return how many partitions move at once: few of a short plan, because producers feel each of them."""
        assert one.plan is not None
        minutes = self._elapsed_ms(one) // _PATIENCE_MS
        return min(max_moving(self._world), 1 + len(one.plan) // _MOVES_FOR_EACH_MORE + minutes)

    def _due(self, one: Rebalance) -> int:
        """Return how many moves may have begun by now, and see to it that somebody asks again when more may."""
        assert one.plan is not None
        rest_ms = _move_interval_ms(len(one.plan))
        elapsed_ms = self._elapsed_ms(one)
        due = 1 + elapsed_ms // rest_ms
        next_ms = rest_ms if due < len(one.plan) else _PATIENCE_MS
        self._decision.wake_at_ms = self._world.now_ms + next_ms - elapsed_ms % next_ms
        return due

    def _elapsed_ms(self, one: Rebalance) -> int:
        return max(0, self._world.now_ms - parse_time_ms(one.status["startTime"]))

    def _concerns(self, one: Rebalance, move: Move, state: PartitionState) -> bool:
        """Whether a move is still to be made, or on its way: nobody else has moved the partition since the plan."""
        goal = transitions.target_of(state)
        if goal == move.after:
            return True
        if not one.leaving.isdisjoint(goal):
            return self._can_take(move)
        return goal == move.before and not transitions.is_reassigning(state) and self._can_take(move)

    def _can_take(self, move: Move) -> bool:
        """Whether no broker that a partition was to get has left since, or is about to."""
        return self._world.closed.isdisjoint(set(move.after).difference(move.before))

    def _states(self, plan: Sequence[Move]) -> list[PartitionState | None]:
        """Return the partition of each move; None for one that is gone."""
        topics = {name: self._world.live_sets(name) for name in {move.topic for move in plan}}
        return [
            partition_of(sets, move.partition) if (sets := topics[move.topic]) is not None else None
            for move in plan
        ]

    def _may_end(self, one: Rebalance) -> bool:
        """Note which brokers are used now, before the Rebalance ends: later nobody would know."""
        state = self._world.state
        assert state is not None
        used = frozenset(one.status.get("brokers") or ())
        if not _is_automatic(one) or one.leaving or one.status.get("later") or state.spread_over is None:
            return True
        spread_over = (state.spread_over | used) - self._world.emptied
        if spread_over == state.spread_over:
            return True
        if not any(
            isinstance(action, Patch) and action.kind == CLUSTER_STATE for action in self._decision.actions
        ):
            self._decision.actions.append(_change_state(state, replace(state, spread_over=spread_over)))
        return False

    def _cancel(self, one: Rebalance) -> None:
        """Take back what is being copied, then end."""
        goals = {}
        plan = one.plan or ()
        for move, state in zip(plan, self._states(plan), strict=True):
            if (
                state is not None
                and transitions.target_of(state) == move.after
                and not set(state.adding).issubset(state.isr_ids)
                and self._world.closed.isdisjoint(move.before)
            ):
                goals[move.topic, move.partition] = move.before
        self._decision.goals = {**self._decision.goals, **goals}
        if not goals and self._may_end(one):
            self._end(one, "Cancelled", "cancelled; what had been copied stays where it is")

    def _say(self, one: Rebalance, **columns: Any) -> None:
        self._decision.statuses += _status_writes(one, columns, self._world.now_ms)

    def _end(self, one: Rebalance, phase: str, message: str, **columns: Any) -> None:
        time = format_time(self._world.now_ms)
        self._decision.statuses += _status_writes(
            one, {"phase": phase, "message": message, "completionTime": time, **columns}, self._world.now_ms
        )


def _is_automatic(one: Rebalance) -> bool:
    return one.meta.labels.get(LABEL_CREATED_BY) == CREATED_BY_OPERATOR


def _status_writes(one: Rebalance, columns: Mapping[str, Any], now_ms: int) -> Iterator[StatusWrite]:
    """Yield the write of what differs; the plan, which is long, is not sent again."""
    columns = {"observedGeneration": one.meta.generation, **columns}
    changed = {key: value for key, value in columns.items() if one.status.get(key) != value}
    if not changed:
        return
    flips = not changed.keys() <= {"message", "moved"}
    changed["conditions"] = _rebalance_conditions(one, {**one.status, **columns}, now_ms)
    operations: list[dict[str, Any]] = (
        [{"op": "add", "path": "/status", "value": {}}] if not one.status else []
    )
    operations += ({"op": "add", "path": f"/status/{key}", "value": value} for key, value in changed.items())
    tests = (("/metadata/resourceVersion", one.resource_version),)
    patch = Patch(REBALANCE, one.name, one.uid, tests, tuple(operations), "status", Priority.STATUS)
    yield StatusWrite(patch, flips=flips)


def _rebalance_conditions(one: Rebalance, status: Mapping[str, Any], now_ms: int) -> list[dict[str, Any]]:
    """Return the conditions for a new status. A Rebalance is ready when it has ended, and a dry run when it has a plan."""
    phase, message = status.get("phase"), status.get("message", "")
    pending = []
    if phase == "Refused":
        pending.append(Trouble(Reason.SCALE_DOWN_REFUSED, message, stalled=True, own_condition=False))
    elif "completionTime" not in status and one.mode is not RebalanceMode.DRY_RUN:
        pending.append(Trouble(Reason.REBALANCING, message, own_condition=False))
    return conditions(
        pending,
        ready_message=message,
        generation=one.meta.generation,
        previous=one.status.get("conditions") or (),
        now_ms=now_ms,
    )


def _move_interval_ms(moves: int) -> int:
    """Return the time between the starts of two moves in a plan of this length."""
    return min(LONGEST_REST_MS, max(1, SPREAD_MS // max(1, moves)))


def _estimate_s(planned_moves: int, moves: int, byte_count: int) -> int:
    """Return how long some moves of a plan take. The pacing of moves determines this unless there is much to copy."""
    return math.ceil(max(byte_count / COPY_BYTES_PER_S, moves * _move_interval_ms(planned_moves) / 1000))


def remaining_work(one: Rebalance, unfinished: Sequence[int]) -> str:
    """Return the bytes and the time that a Rebalance still needs for the moves with these indexes."""
    plan = one.status["plan"]
    # Plans of older operators have no sizes.
    byte_count = sum(plan[index].get("bytes", 0) for index in unfinished)
    duration = f"about {_estimate_s(len(plan), len(unfinished), byte_count)} s left"
    return f"{size(byte_count)} to copy, {duration}" if byte_count else duration


def partition_of(sets: TopicSets, number: int) -> PartitionState | None:
    """Return one partition of a topic, if it is there."""
    for slice_ in sets.slices:
        if 0 <= number - slice_.first_partition < len(slice_.partitions):
            return slice_.partition(number)
    return None


# -- plans ------------------------------------------------------------------------------------------------------------


class Planned(NamedTuple):
    """The status that says the plan, or why there is none; None where it says so already."""

    status: StatusWrite | None
    refused: bool


def make_plan(world: World, one: Rebalance, factors: Mapping[UUID, int]) -> Planned:
    """Plan a Rebalance. It takes seconds for very many partitions."""
    emptied = one.leaving | world.emptied
    brokers = tuple(b for b in world.live if not b.draining and b.broker_id not in emptied)
    cordoned = world.closed - emptied
    wish = planner.Wish(brokers, emptied, cordoned, spread=not one.leaving)
    served = (slice_ for sets in world.sets if not sets.deleting for slice_ in sets.slices)
    made = planner.plan(served, wish, world.sizes, factors)
    if made.refusals:
        columns: dict[str, Any] = {"phase": "Refused", "message": "; ".join(made.refusals)}
        return Planned(next(_status_writes(one, columns, world.now_ms), None), refused=True)
    columns = {
        "phase": "Planned",
        "message": made.remark,
        "moves": len(made.moves),
        "moved": 0,
        "begun": 0,
        "toCopy": size(made.to_copy),
        "inBucket": size(made.in_bucket),
        "estimatedSeconds": _estimate_s(len(made.moves), len(made.moves), made.to_copy),
        "spreadBefore": made.spread_before,
        "spreadAfter": made.spread_after,
        "brokers": sorted(broker.broker_id for broker in brokers),
        "later": made.later,
        "startTime": format_time(world.now_ms),
        "plan": [
            {**move.to_object(), "bytes": byte_count}
            for move, byte_count in zip(made.moves, made.move_bytes, strict=True)
        ],
    }
    return Planned(next(_status_writes(one, columns, world.now_ms), None), refused=False)


# -- what people see --------------------------------------------------------------------------------------------------


def _leaving_troubles(world: World, named: _Named, current: Rebalance | None) -> Iterator[Trouble]:
    """Say what happens to the brokers of the Cluster, and what it waits for."""
    assert world.state is not None
    leaving = sorted(world.state.leaving)
    if current is not None:
        yield _progress(current)
        return
    waiting = [b for b in leaving if not may_remove(world.state, b)]
    if world.emptied and world.emptied & named.by_trash:
        yield _hidden_progress(world, sorted(world.emptied & named.by_trash))
    elif waiting:
        message = f"nothing is left on {_brokers(waiting)}; waiting for the brokers to confirm it"
        yield Trouble(Reason.REBALANCING, message, ready=True)
    elif leaving:
        yield Trouble(Reason.REBALANCING, f"waiting for the end of {_brokers(leaving)}", ready=True)


def _hidden_progress(world: World, brokers: Sequence[int]) -> Trouble:
    """Report the partitions of deleted topics that are still on brokers that are being emptied, and what blocks them."""
    left = [
        (sets, f"{sets.topic_name}-{number}", state)
        for sets in world.sets
        if sets.deleting and sets.topic_id not in world.purged
        for slice_ in sets.slices
        for number, state in enumerate(slice_.partitions, slice_.first_partition)
        if not world.emptied.isdisjoint((*state.replicas, *state.target))
    ]
    until = format_time(max(sets.purge_at_ms for sets, _, _ in left))
    if world.format_version < HIDDEN_PARTITIONS_VERSION:
        message = (
            f"the last copies of deleted topics are on {_brokers(brokers)} until {until}; they move when every broker has "
            "been upgraded, or when they are undeleted (strandline.io/undelete)"
        )
        return Trouble(Reason.REBALANCING, message, ready=True)
    message = f"emptying {_brokers(brokers)}: partitions of deleted topics left to move: {len(left)}"
    rank, cause = min(blocker(world, name, state) for _, name, state in left)
    if cause:
        message += f"; waiting for {cause}" + (f", at most until the purge at {until}" if rank == 0 else "")
    return Trouble(Reason.REBALANCING, message, ready=True)


def _progress(current: Rebalance) -> Trouble:
    status = current.status
    what = (
        f"emptying {_brokers(sorted(current.leaving))}"
        if current.leaving
        else "spreading partitions over all brokers"
    )
    if status.get("phase") == "Refused":
        return Trouble(
            Reason.SCALE_DOWN_REFUSED,
            f"{what} is not possible: {status['message']}",
            stalled=True,
            ready=True,
            told=True,
        )
    if current.plan is None:
        return Trouble(Reason.REBALANCING, f"{what}: a plan is being made", ready=True)
    message = f"{what}: {status.get('message', '')}"
    if status.get("phase") == "Planned" and status.get("estimatedSeconds"):
        message += f"; {status['toCopy']} to copy, about {status['estimatedSeconds']} s"
    return Trouble(Reason.REBALANCING, f"{message} (Rebalance {current.name})", ready=True)


def _brokers(ids: Sequence[int]) -> str:
    names = list(map(str, ids))
    if len(names) == 1:
        return f"broker {names[0]}"
    return f"brokers {', '.join(names[:-1])} and {names[-1]}"
