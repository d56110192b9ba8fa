"""Removes brokers safely, and decides when the operator needs a Rebalance. It does no I/O.

When the Cluster's `spec.replicas` falls, the brokers with the highest ids must hand over their replicas before they stop:

    runs ──spec.replicas falls──▶ leaving ──empty and retired──▶ removing ──process is gone──▶ forgotten
      ▲                             │
      └────spec.replicas rises──────┘

A *leaving* broker gets no new replicas, and a Rebalance moves its replicas away. It has an entry in
`ClusterState.leaving`, which all controllers and brokers read.

An empty broker is not yet safe to remove. A writer with a stale view could still assign a partition to it, and Kubernetes
cannot make a change of the StatefulSet conditional on the PartitionSets. The broker therefore *retires*: it promises in
its Lease to serve nothing, even if a partition is assigned to it. Each attempt to remove a broker has a new number, the
*removal round*. A promise names its round, so it does not count for a later attempt.

**Only `may_remove` decides whether a broker's process, pod or volume may be removed.** A suspension stops all brokers and
removes none. `stops.reason_to_wait` decides when a broker gets the mark that `may_remove` requires.

When brokers are added, a Rebalance spreads partitions over them. `ClusterState.spreadOver` lists the brokers for which
that is no longer needed. It distinguishes new brokers from existing ones, so an upgrade of the operator moves nothing.

Some orders of events need rules of their own:

- If not all expected brokers run, partitions spread once none has started for 30 s. A broker that this plan has missed
  counts as new when it returns.
- A broker that has restored replicas and has never run is started, so that it can be drained.
- A broker's next incarnation inherits its retirement, even with an empty volume. The controller retires a broker that is
  down by a compare-and-swap on its Lease.
- A late write from another operator fails. The operator reads the StatefulSet before ClusterState, and its write names
  that resource version.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property

from strandline_cluster.lifecycle.recovery import is_store_older, named_brokers, recovery_of
from strandline_cluster.lifecycle.suspension import suspension_of
from strandline_cluster.model import (
    ANNOTATION_RETIRED,
    LEASE,
    BrokerLease,
    ClusterState,
    Leaving,
    PartitionState,
    Rebalance,
)
from strandline_cluster.partitions import transitions
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import name_brokers
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.actions import Action, Create, Delete, Patch
from strandline_operator.controller.brokers.balancing import hot_partitions
from strandline_operator.controller.brokers.reassignments import Urgency, blocker
from strandline_operator.controller.brokers.rebalances import (
    Intent,
    Rebalances,
    Scaling,
    change_state,
    has_new_brokers,
    report_postponement,
)
from strandline_operator.controller.brokers.shared_machines import shared_machines
from strandline_operator.controller.brokers.stops import Facts, Stop, reason_to_wait
from strandline_operator.controller.bucket.restore import is_restored, is_restoring
from strandline_operator.controller.rollback.hold import newest_cluster
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import World, is_paused


def may_remove(state: ClusterState | None, broker_id: int) -> bool:
    """Return whether a broker is empty and stays empty, so that it may be removed. Only purging a Cluster skips this."""
    entry = state.leaving.get(broker_id) if state is not None else None
    return entry is not None and entry.removing and not recovery_of(state).is_frozen


def broker_count(
    state: ClusterState | None, wanted: int, running: int, leases: Mapping[int, BrokerLease] = {}
) -> int:
    """Return the number of brokers that the platform must run now.

    `wanted` is the Cluster's `spec.replicas`. The brokers with ids below `running` already have a process or a
    StatefulSet ordinal. The result exceeds `wanted` while brokers are being emptied, and is 0 while a suspension stops
    them.
    """
    # After the store was restored from a backup, `wanted` may be outdated. The recovery needs every known broker.
    if is_store_older(state, leases):
        return max(wanted, running, *(broker_id + 1 for broker_id in named_brokers(state, leases)))
    return 0 if suspension_of(state).is_stopped else member_count(state, wanted, running)


def member_count(state: ClusterState | None, wanted: int, running: int) -> int:
    """Return the number of brokers that belong to the cluster, even if a suspension has stopped them.

    Brokers are removed from the highest id down, as far as `may_remove` allows. A broker that is being removed does not
    return before it is gone. A leaving broker that is not running is started, so that it can be emptied.
    """
    if (newest := newest_cluster(recovery_of(state).hold)) is not None:
        wanted = max(wanted, newest.replicas)
    running = max(running, suspension_of(state).brokers)
    brokers = {*range(running), *(state.leaving if state is not None else ())}
    staying_ids = [broker_id for broker_id in brokers if not may_remove(state, broker_id)]
    needed = max(staying_ids, default=-1) + 1
    # The brokers from `needed` on are being removed. The cluster may grow only up to the first of them.
    removed_ids = [broker_id for broker_id in brokers if broker_id >= needed]
    allowed = min([wanted, *removed_ids])
    return max(needed, allowed)


_REBALANCES_AWAITED = Problem(Reason.REBALANCING, "the operator is listing the Rebalances", Effect.CHANGING)
_REBALANCE_DUE = Problem(Reason.REBALANCING, "the operator is creating a Rebalance")
_NO_REBALANCES = Problem(
    Reason.REBALANCING,
    "the API server has no Rebalances: kubectl apply --server-side -f crds/",
    Effect.CHANGE_BLOCKED,
)


def decide_scaling(world: World, *, has_lost_partitions: bool = False) -> Scaling:
    """Decide which brokers leave, which Rebalance is planned or runs, and which moves start now.

    While partitions are lost, no broker is removed, because one that looks empty may have their records.
    """
    cluster, state = world.cluster, world.state
    if cluster is None or state is None or cluster.meta.deletion_timestamp is not None:
        return Scaling()
    decision = Scaling()
    # In these three cases, running moves continue, and an empty broker is not removed.
    if world.recovery.is_held:
        return decision
    is_asleep = cluster.suspended or bool(world.suspension.phase)
    if is_paused(cluster.meta) or is_asleep:
        awaited = "no longer paused" if is_paused(cluster.meta) else "awake"
        decision.statuses += report_postponement(world, f"waits until Cluster {cluster.name} is {awaited}")
        return decision
    assigned = _Assignments(world)
    facts = _removal_facts(world, state, assigned, has_lost_partitions=has_lost_partitions)
    decision.actions += _decide_leaving(world, state, facts, _known_brokers(world, state, assigned))
    if world.rebalances is None:
        if world.emptied and world.emptied & assigned.after_moves:
            decision.problems.append(_REBALANCES_AWAITED if world.awaits_rebalances else _NO_REBALANCES)
        elif world.awaits_rebalances and _intent(world, assigned) is not None:
            decision.problems.append(_REBALANCES_AWAITED)
        return decision
    intent = _intent(world, assigned)
    current = Rebalances(world, intent, decision).decide()
    if (
        intent is not None
        and current is None
        and any(isinstance(action, Create) for action in decision.actions)
    ):
        decision.problems.append(_REBALANCE_DUE)  # `Reconciling` must stay True until the Rebalance exists.
    decision.problems += shared_machines(world, rebalancing=current is not None)
    decision.problems += hot_partitions(world)
    decision.problems += _leaving_problems(world, assigned, current, facts)
    return decision


class _Assignments:
    """The brokers that PartitionSets refer to. Each set is computed on first use."""

    def __init__(self, world: World) -> None:
        self._world = world

    @cached_property
    def after_moves(self) -> frozenset[int]:
        """The brokers with replicas of visible topics after all running reassignments."""
        return frozenset(
            broker_id for state in self._states(deleting=False) for broker_id in transitions.target_of(state)
        )

    @cached_property
    def of_visible_topics(self) -> frozenset[int]:
        """The brokers with current or target replicas of visible topics."""
        return frozenset(
            broker_id
            for state in self._states(deleting=False)
            for broker_id in (*state.replicas, *state.target)
        )

    @cached_property
    def of_deleted_topics(self) -> frozenset[int]:
        """The brokers with replicas of deleted topics that can still be undeleted."""
        return frozenset(
            broker_id
            for state in self._states(deleting=True)
            for broker_id in (*state.replicas, *state.target)
        )

    def __contains__(self, broker_id: int) -> bool:
        return broker_id in self.of_visible_topics or broker_id in self.of_deleted_topics

    def _states(self, *, deleting: bool) -> Iterator[PartitionState]:
        candidates = self._world.inventory.deleted.values() if deleting else self._world.sets
        for sets in candidates:
            if sets.deleting is deleting and sets.topic_id not in self._world.purged:
                for slice_ in sets.slices:
                    yield from (state for state, _ in slice_.groups)


def _removal_facts(
    world: World, state: ClusterState, assigned: _Assignments, *, has_lost_partitions: bool
) -> Facts:
    waiting = {broker_id: entry for broker_id, entry in state.leaving.items() if not entry.removing}
    return Facts(
        has_lost_partitions=has_lost_partitions,
        assigned_ids={broker_id for broker_id in waiting if broker_id in assigned},
        unretired_ids={
            broker_id for broker_id, entry in waiting.items() if not _serves_nothing(world, broker_id, entry)
        },
    )


def _known_brokers(world: World, state: ClusterState, assigned: _Assignments) -> set[int]:
    """Return the brokers that must be emptied before they are forgotten.

    A restore places replicas on brokers that have never run, and `spec.replicas` can fall before they start.
    """
    known = world.leases.keys() | (world.present or set())
    is_first_start = state.spread_over is None
    if is_first_start and not is_restoring(world):
        # The totals avoid a scan of every topic in each pass until the brokers have started.
        known |= {broker_id for broker_id, count in world.inventory.load.replicas.items() if count}
        known |= assigned.of_deleted_topics
    return known


def _decide_leaving(world: World, state: ClusterState, facts: Facts, known: set[int]) -> Iterator[Action]:
    """Yield the writes that take each surplus broker one step further in the module's diagram, and update `spreadOver`."""
    assert world.cluster is not None
    wanted = world.cluster.replicas
    # The generation only grows, so no earlier round had this number.
    new_round = Leaving(state.generation + 1)
    leaving = {broker_id: new_round for broker_id in known if broker_id >= wanted} | state.leaving
    removable: set[int] = set()
    # A StatefulSet removes its pods from the highest ordinal down.
    higher_are_removable = True
    for broker_id, entry in sorted(leaving.items(), reverse=True):
        if broker_id not in state.leaving:
            # The broker starts to leave with this write.
            higher_are_removable = False
        elif entry.removing:
            # Once the broker's process is gone, its Lease is deleted, and after that its entry.
            is_gone = world.present is not None and broker_id not in world.present | world.alive
            if is_gone and broker_id in world.leases:
                lease = world.leases[broker_id]
                yield Delete(LEASE, lease.name, lease.uid)
            elif is_gone:
                del leaving[broker_id]
        elif broker_id < wanted:
            del leaving[broker_id]  # `spec.replicas` has risen again.
        else:
            if broker_id not in facts.assigned_ids and _is_down(world, broker_id):
                yield from _retire(world, broker_id, entry)
            higher_are_removable &= reason_to_wait(Stop.REMOVAL, broker_id, facts) is None
            if higher_are_removable:
                leaving[broker_id] = entry._replace(removing=True)
                removable.add(broker_id)
            elif broker_id in facts.assigned_ids and _has_retired(world, broker_id, entry):
                leaving[broker_id] = new_round  # A writer with a stale view assigned a replica to the broker.
    spread_over = state.spread_over
    if spread_over is not None:
        spread_over = spread_over.difference(leaving, world.cluster.drained)
    elif world.gathered and world.usable:
        spread_over = _initially_spread_over(world)
    if (leaving, spread_over) != (state.leaving, state.spread_over):
        new = replace(state, leaving=leaving, spread_over=spread_over)
        yield change_state(state, new, unless_assigned=frozenset(removable))


def _initially_spread_over(world: World) -> frozenset[int]:
    """Return the brokers that need no Rebalance when the cluster first runs.

    A restore places replicas before any broker has reported its rack. If some brokers share a rack and others do not,
    all brokers count as new, so that the operator's Rebalance separates the replicas.
    """
    racks = {broker.rack for broker in world.usable}
    some_share_a_rack = len(racks) < len(world.usable)
    if is_restored(world.state) and len(racks) > 1 and some_share_a_rack:
        return frozenset()
    return frozenset(broker.broker_id for broker in world.usable)


def _serves_nothing(world: World, broker_id: int, entry: Leaving) -> bool:
    """Return whether a broker will serve nothing: it has retired, or it never had a Lease and is not running."""
    if _has_retired(world, broker_id, entry):
        return True
    return broker_id not in world.leases and _is_down(world, broker_id)


def _is_down(world: World, broker_id: int) -> bool:
    """Return whether a broker is not running, and the controller has watched long enough to be sure of that."""
    return broker_id not in world.alive | world.awaited


def _retire(world: World, broker_id: int, entry: Leaving) -> Iterator[Action]:
    """Write the retirement into the Lease of a broker that is down.

    The broker could start before `removing` is stored, and lead a partition that a late writer assigns to it. If it takes
    its Lease first, this write fails. Otherwise it finds the round in the Lease and accepts no role.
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


def _intent(world: World, assigned: _Assignments) -> Intent | None:
    """Return the goal for which the operator needs a Rebalance, or None if it needs none."""
    assert world.cluster is not None
    if world.emptied and world.emptied & assigned.after_moves:
        return world.emptied
    is_due = world.cluster.rebalance_automatic and world.gathered and has_new_brokers(world)
    return frozenset() if is_due else None


def _leaving_problems(
    world: World, assigned: _Assignments, current: Rebalance | None, facts: Facts
) -> Iterator[Problem]:
    """Report the progress of scaling and what it waits for."""
    assert world.state is not None
    leaving = sorted(world.state.leaving)
    if current is not None:
        yield _progress(current)
        return
    waits = (reason_to_wait(Stop.REMOVAL, broker_id, facts) for broker_id in reversed(leaving))
    wait = next(filter(None, waits), None)
    if world.emptied and world.emptied & assigned.of_deleted_topics:
        yield _hidden_progress(world, sorted(world.emptied & assigned.of_deleted_topics))
    elif wait is not None:
        yield Problem(Reason.REBALANCING, wait.message)
    elif leaving:
        yield Problem(Reason.REBALANCING, f"waiting for {name_brokers(leaving)} to stop")


def _hidden_progress(world: World, brokers: Sequence[int]) -> Problem:
    """Report the partitions of deleted topics that are still on brokers that are being emptied, and what blocks them."""
    remaining = [
        (sets, number, state)
        for sets in world.sets
        if sets.deleting and sets.topic_id not in world.purged
        for slice_ in sets.slices
        for number, state in enumerate(slice_.partitions, slice_.first_partition)
        if not world.emptied.isdisjoint((*state.replicas, *state.target))
    ]
    until = format_time(max(sets.purge_at_ms for sets, _, _ in remaining))
    message = f"emptying {name_brokers(brokers)}: partitions of deleted topics left to move: {len(remaining)}"
    most_urgent = min(blocker(world, sets, number, state) for sets, number, state in remaining)
    if most_urgent.description:
        message += f"; waiting for {most_urgent.description}"
        if most_urgent.urgency is Urgency.NEEDS_ATTENTION:
            message += f", at most until the purge at {until}"
    return Problem(Reason.REBALANCING, message)


def _progress(current: Rebalance) -> Problem:
    status = current.status
    emptied = sorted(current.leaving)
    what = f"emptying {name_brokers(emptied)}" if emptied else "spreading partitions over all brokers"
    if status.get("phase") == "Refused":
        message = f"{what} is not possible: {status['message']}"
        return Problem(Reason.SCALE_DOWN_REFUSED, message)
    if current.plan is None and status.get("phase") != "Planned":
        return Problem(Reason.REBALANCING, f"{what}: a plan is being computed")
    message = f"{what}: {status.get('message', '')}"
    if status.get("phase") == "Planned" and status.get("estimatedSeconds"):
        message += f"; {status['toCopy']} to copy, about {status['estimatedSeconds']} s"
    return Problem(Reason.REBALANCING, f"{message} (Rebalance {current.name})")
