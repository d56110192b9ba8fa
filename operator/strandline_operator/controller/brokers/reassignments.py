"""Starts the reassignments that move partitions between brokers, and reports their progress. It does no I/O.

A partition moves for one of these reasons:

    - The plan of a Rebalance moves it (see `rebalances`).
    - A Kafka client has requested new replicas, which are stored as the partition's `target`.
    - Its number of replicas differs from the Topic's `spec.replicas`.
    - It must grow to the default replication factor (see `default_replicas`).

Copying a partition loads the brokers, so at most `reassignment.max.partitions` partitions of a Cluster are copied at
once. Each copy occupies one *slot*. A reassignment that only drops replicas copies nothing, and needs no slot.

A client may reassign a partition to another number of replicas than `spec.replicas`. This *override* stays until
`spec.replicas` changes.

A new topic may take the name of a hidden one. Plans identify partitions by topic name, so they cannot refer to a hidden
topic. Hidden partitions therefore move without a plan, and only to leave a broker that is being emptied.

A move that would cost its partition a rack waits for the broker that can keep the rack. A move that could drop the
last good copy of a record waits for its check or its repair (`wait_before_drop`).

A move that cannot start, or that waits for a dead broker, does not block the others.
"""

from collections.abc import Collection, Mapping
from enum import IntEnum
from functools import cached_property
from typing import NamedTuple
from uuid import UUID

from strandline_cluster.model import NO_LEADER, PartitionState
from strandline_cluster.partitions import placement, transitions
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.settings.cluster_settings import REASSIGNMENT_MAX_PARTITIONS, setting_or_default
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.status.health import MovingState
from strandline_operator.controller.topics.default_replicas import grown_factor
from strandline_operator.controller.topics.slices import Placer, in_sync_brokers, replicas_for_factor
from strandline_operator.controller.world import TopicSets, World


class Urgency(IntEnum):
    """Ranks the reasons for which partitions wait. A status has room for one reason, and shows the lowest value."""

    NEEDS_ATTENTION = 0
    """A broker is down or lacks room."""
    COPYING = 1
    """The move has started, and waits for replicas to catch up."""
    AWAITS_SLOT = 2
    """The move has not started yet."""


class Blocker(NamedTuple):
    """What a partition waits for. The `description` is empty if it only waits for a free slot."""

    urgency: Urgency
    description: str


class Reassigner:
    """Starts the reassignments of one pass of the controller, within the limit of slots.

    `factors` holds the desired replication factors by topic id. `goals` holds the new replicas of the partitions that a
    plan moves now, by topic name and partition number. The occupied slots are counted in the topics of `examined`, so it
    must include every topic with a moving partition.
    """

    def __init__(
        self,
        world: World,
        placer: Placer,
        factors: Mapping[UUID, int],
        goals: Mapping[tuple[str, int], tuple[int, ...]],
        examined: Collection[TopicSets],
    ) -> None:
        self._world = world
        self._placer = placer
        self._factors = factors
        self._goals = goals
        self._examined = examined
        self._planned_topics = frozenset(topic for topic, _ in goals)

    def is_idle(self, sets: TopicSets, state: PartitionState) -> bool:
        """Return whether `advance` has nothing to do for any partition of the topic that has this state.

        The result does not depend on the partition's number or epochs, so one call covers all partitions that share a
        state.
        """
        if sets.deleting:
            return self._world.emptied.isdisjoint(state.replicas) and not transitions.is_reassigning(state)
        return sets.topic_name not in self._planned_topics and self._is_in_place(sets, state)

    def _is_in_place(self, sets: TopicSets, state: PartitionState) -> bool:
        """Return whether a partition is not being reassigned, and has the number of replicas that it should have."""
        factor = self._factors.get(sets.topic_id)
        if transitions.is_reassigning(state) or _has_stale_override(state, factor):
            return False
        return self._required_factor(sets, state) in (None, len(state.replicas))

    def _required_factor(self, sets: TopicSets, state: PartitionState) -> int | None:
        """Return the number of replicas that a partition should have now, or None if it may keep its own."""
        factor = self._factors.get(sets.topic_id)
        if factor is None:
            return grown_factor(self._world, sets, state)
        return transitions.required_factor(state, factor)

    def advance(self, sets: TopicSets, number: int, state: PartitionState) -> PartitionState:
        """Return the state with its reassignment started or redirected, or the same object if that must wait."""
        if sets.deleting:
            return self._advance_hidden(state)
        planned = self._goals.get((sets.topic_name, number))
        if planned is not None:
            return self._start(state, planned)
        if self._is_in_place(sets, state):
            return state
        if _has_stale_override(state, self._factors.get(sets.topic_id)):
            # Remove the override, so that `spec.replicas` applies to this partition again.
            return transitions.override_factor(state, 0)
        goal = transitions.target_of(state)
        factor = self._required_factor(sets, state) or len(goal)
        if factor == len(goal):
            return self._start(state, goal) if state.target else state
        if state.leader == NO_LEADER or (factor > len(goal) and self._free_slots <= 0):
            return state
        if _awaited_for_shrinking(self._world, state, factor) is not None:
            return state
        try:
            return self._start(state, self._placer.change_factor(sets, state, factor))
        except placement.NotEnoughBrokers:
            return state  # The Topic's status reports this.

    def _advance_hidden(self, state: PartitionState) -> PartitionState:
        """Replace the replicas on brokers that are being emptied, with fewer replicas if too few brokers remain."""
        world, goal = self._world, transitions.target_of(state)
        kept = tuple(broker_id for broker_id in goal if broker_id not in world.emptied)
        if len(kept) == len(goal):
            return self._start(state, goal) if state.target else state
        factor = min(len(goal), len({*kept, *(broker.broker_id for broker in world.usable)}))
        if factor == 0 or not world.settled or (factor > len(kept) and self._free_slots <= 0):
            return state
        if _awaited_for_emptying(world, state) is not None:
            return state
        return self._start(state, self._placer.add_replicas(kept, factor))

    def _start(self, state: PartitionState, target: tuple[int, ...]) -> PartitionState:
        """Start a reassignment if a slot is free and the target brokers accept replicas."""
        added = set(target).difference(state.replicas)
        if not can_begin(state, target, self._world) or (added and self._free_slots <= 0):
            return state
        if added:
            self._free_slots -= 1
        return transitions.start_reassignment(state, target)

    @cached_property
    def _free_slots(self) -> int:
        """The number of copies that may still start in this pass. `_start` counts it down."""
        groups = (group for sets in self._examined for slice_ in sets.slices for group in slice_.groups)
        copied = sum(count for state, count in groups if is_copied(state, self._world))
        # A copy that waits for room occupies no slot, because it would block the moves to other brokers.
        waiting = sum(
            is_copied(shortage.state, self._world) for shortage in self._world.without_room.values()
        )
        return max_moving(self._world) - copied + waiting


def _has_stale_override(state: PartitionState, factor: int | None) -> bool:
    """Return whether `spec.replicas` has changed since a client chose the partition's number of replicas."""
    return factor is not None and state.overrides_factor not in (0, factor)


def _awaited_for_shrinking(world: World, state: PartitionState, factor: int) -> int | None:
    """Return the broker that must be in sync before a partition can shrink to `factor` replicas, if there is one.

    Its replica stays because of its rack. Shrinking now would delete a complete copy, and keep an incomplete one.
    """
    replicas, in_sync = transitions.target_of(state), in_sync_brokers(world, state)
    if factor >= len(replicas) or in_sync.issuperset(replicas):
        return None
    kept = replicas_for_factor(world, state, factor, placement.Load())
    if in_sync.isdisjoint(set(replicas).difference(kept)):
        return None
    return next((broker_id for broker_id in kept if broker_id not in in_sync), None)


def _awaited_for_emptying(world: World, state: PartitionState) -> int | None:
    """Return the absent broker without which a partition would lose a rack as it leaves the emptied brokers."""
    replicas, domains = transitions.target_of(state), world.domains
    kept = (broker_id for broker_id in replicas if broker_id not in world.emptied)
    reachable = domains.racks((*kept, *(broker.broker_id for broker in world.usable)))
    if len(reachable) >= len(domains.racks(replicas)):
        return None
    absent = (broker.broker_id for broker in world.absent)
    return next((broker_id for broker_id in absent if domains.rack(broker_id) not in reachable), None)


def wait_before_drop(world: World, sets: TopicSets, number: int, state: PartitionState) -> Blocker | None:
    """Return what a running reassignment waits for because its old replicas may have the last good copy of a record.

    The leader delays a move by keeping the added replicas out of the ISR. A move that adds none needs the leader's report.
    """
    dropped_ids = set(state.isr_ids).intersection(state.removing)
    if not dropped_ids:
        return None
    partition, health = f"{sets.topic_name}-{number}", world.health
    remaining_ids = set(state.isr_ids) - dropped_ids
    damaged_ids = _damaged_replicas(world, sets, number)
    if remaining_ids and remaining_ids <= damaged_ids and not dropped_ids <= damaged_ids:
        return Blocker(Urgency.NEEDS_ATTENTION, f"the repair of {partition} on broker {min(remaining_ids)}")
    if state.adding or not health.expects_move_waits(state.leader):
        return None
    if MovingState(sets.topic_id, number, state.partition_epoch) not in health.move_waits:
        return Blocker(
            Urgency.COPYING, f"broker {state.leader} to confirm that {partition} can drop replicas"
        )
    return _wait_of_leader(world, sets, number, state)


def _wait_of_leader(world: World, sets: TopicSets, number: int, state: PartitionState) -> Blocker | None:
    awaited = world.health.move_waits.get(MovingState(sets.topic_id, number, state.partition_epoch))
    if awaited is None:
        return None
    description = f"{awaited}, because {sets.topic_name}-{number} drops the last local copy of their records"
    return Blocker(Urgency.COPYING, description)


def _damaged_replicas(world: World, sets: TopicSets, number: int) -> set[int]:
    """Return the brokers that report damage in their copy of a partition."""
    reported = world.health.topics.get(sets.topic_id)
    return {
        problem.broker
        for problem in (reported.problems if reported is not None else ())
        if problem.reason == Reason.REPLICA_DAMAGED and number in problem.partitions
    }


def awaited_broker(broker_id: int, partition: str) -> Blocker:
    """Return the blocker of a move that cannot start until a broker has recovered."""
    description = (
        f"broker {broker_id} to recover, because {partition} needs a replica there; if it is lost, add it to "
        "spec.drainedBrokers"
    )
    return Blocker(Urgency.NEEDS_ATTENTION, description)


def max_moving(world: World) -> int:
    """Return how many partitions are copied at once."""
    config = world.cluster.config if world.cluster is not None else {}
    return setting_or_default(config, REASSIGNMENT_MAX_PARTITIONS)


def can_begin(state: PartitionState, target: Collection[int], world: World) -> bool:
    """Return whether a partition has a leader and all its new brokers accept replicas."""
    added = set(target).difference(state.replicas)
    return state.leader != NO_LEADER and added.issubset(broker.broker_id for broker in world.usable)


def is_copied(state: PartitionState, world: World) -> bool:
    """Return whether a partition occupies a slot.

    A move that waits for a dead broker occupies none, because such moves could otherwise block all others.
    """
    if not state.adding or state.leader == NO_LEADER:
        return False
    missing = set(state.adding).difference(state.isr_ids)
    return bool(missing) and missing.issubset(world.live_by_id)


def progress(world: World, sets: TopicSets, factor: int | None) -> Problem:
    """Report how many partitions of a topic move or wait, and what blocks them. `factor` is the target, if any."""
    moving = waiting = 0
    has_factor = True
    blockers = []
    for slice_ in sets.slices:
        for number, state in enumerate(slice_.partitions, slice_.first_partition):
            required = transitions.required_factor(state, factor)
            has_factor &= required in (None, len(state.replicas) - len(state.adding))
            if state.adding or state.removing:
                moving += 1
            elif state.target or required not in (None, len(state.replicas)):
                waiting += 1
            else:
                continue
            blockers.append(blocker(world, sets, number, state, required))
    message = f"moving {moving} of {sets.partition_count} partitions"
    if waiting:
        message += f", {waiting} wait for their turn (at most {max_moving(world)} at once)"
    most_urgent = min(blockers, key=lambda candidate: candidate.urgency, default=None)
    if most_urgent is not None and most_urgent.description:
        message += f"; waiting for {most_urgent.description}"
    return Problem(Reason.REASSIGNING, message, Effect.CHANGING if has_factor else Effect.WAITING)


def factor_overrides(sets: TopicSets, factor: int) -> list[Problem]:
    """Return a note if Kafka clients have given some partitions another number of replicas than `spec.replicas`."""
    count = sum(
        partition_count
        for slice_ in sets.slices
        for state, partition_count in slice_.groups
        if state.overrides_factor == factor
    )
    if not count:
        return []
    message = (
        f"a Kafka client has reassigned {count} of {sets.partition_count} partitions to another number of replicas than "
        f"spec.replicas ({factor}); they keep it until they are reassigned again or spec.replicas changes"
    )
    return [Problem(Reason.REPLICAS_OVERRIDDEN, message)]


def blocker(
    world: World, sets: TopicSets, number: int, state: PartitionState, factor: int | None = None
) -> Blocker:
    """Return what the reassignment of a partition waits for.

    `factor` is the number of replicas that it should have, if that is known.
    """
    partition = f"{sets.topic_name}-{number}"
    if state.leader not in world.live_by_id:
        return Blocker(Urgency.NEEDS_ATTENTION, f"a leader of {partition}")
    missing = [broker_id for broker_id in state.adding if broker_id not in state.isr_ids]
    missing += [broker_id for broker_id in state.target if broker_id not in state.replicas]
    for broker_id in missing:
        if broker_id not in world.live_by_id:
            return Blocker(Urgency.NEEDS_ATTENTION, f"broker {broker_id}, which is down, on {partition}")
    shortage = world.without_room.get(partition)
    if shortage is not None:
        return Blocker(Urgency.NEEDS_ATTENTION, f"room for {partition}, because {shortage.cause}")
    if not transitions.is_moving(state):
        awaited_id = _awaited_for_emptying(world, state)
        if awaited_id is None and factor is not None:
            awaited_id = _awaited_for_shrinking(world, state, factor)
        return (
            Blocker(Urgency.AWAITS_SLOT, "") if awaited_id is None else awaited_broker(awaited_id, partition)
        )
    protective_wait = wait_before_drop(world, sets, number, state) or _wait_of_leader(
        world, sets, number, state
    )
    if protective_wait is not None:
        return protective_wait
    if missing:
        return Blocker(Urgency.COPYING, f"broker {missing[0]} on {partition}")
    for broker in world.live:
        if (
            broker.has_new_address
            and broker.broker_id in transitions.target_of(state)
            and state.leader in state.removing
        ):
            return Blocker(
                Urgency.COPYING, f"clients to resolve the new address of broker {broker.broker_id}"
            )
    return Blocker(Urgency.COPYING, f"enough in-sync replicas of {partition}")
