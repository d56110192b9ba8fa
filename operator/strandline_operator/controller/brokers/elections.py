"""Decides the changes of partitions' leaders and replicas, and turns them into writes of PartitionSets.

A partition can change in three ways:

1. An *election* replaces a leader that has died, restarted or begun to *drain* (hand over its work before it stops). It
   also removes dead brokers from the in-sync replicas (ISR).
2. A reassignment takes its next step.
3. The leadership *returns* to the preferred replica, the first in the partition's list, which had lost it.

`transitions` has the rules for a single partition. This module applies them to many, and performs no I/O. In each pass of
the control loop, the controller calls `decide_urgent` first. When a broker dies, thousands of partitions need a leader, so
that function makes only elections, in batches, and nothing else is decided until they are done. Otherwise the controller
uses `Elections`, which combines all three kinds of change into one write per slice.

`LeaderBalance` says when leaderships may return. Kafka checks every five minutes and then moves them all at once.
Strandline instead waits until all expected brokers have run for `leader.imbalance.check.interval.seconds` (10 by default)
without draining or restarting. That time begins once clients and peers can reach every broker
(docs/design/control-loop.md#new-addresses). It then returns a small batch each second until all are back (ADR 6).

Among the elections, internal topics go first, then partitions without a leader, and then ISRs with dead members.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from operator import itemgetter

from strandline_cluster.lifecycle.recovery import is_accepted
from strandline_cluster.model import (
    NO_LEADER,
    PARTITION_SET,
    BrokerIdentity,
    ClusterState,
    PartitionSet,
    PartitionState,
)
from strandline_cluster.partitions import transitions
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, INTERNAL_TOPICS, SHARE_GROUP_STATE
from strandline_cluster.stores.patches import patch_partitions
from strandline_operator.controller.actions import Notice, Patch, Priority
from strandline_operator.controller.brokers.reassignments import Reassigner, wait_before_drop
from strandline_operator.controller.rollback.lost_replicas import has_lost_all, loss_incident
from strandline_operator.controller.runtime.work_queue import Key
from strandline_operator.controller.topics.default_replicas import reduction_notices
from strandline_operator.controller.world import TopicSets, World

# The number of election writes in one pass. An API server handles a few hundred per second.
ELECTION_BATCH_SIZE = 256
# A batch of returning leaderships has `PREFERRED_PER_BROKER` for each broker, but at least `PREFERRED_BATCH_SIZE`.
PREFERRED_BATCH_SIZE = 20
PREFERRED_PER_BROKER = 2
# The pause after each such batch.
PAUSE_S = 1.0
# If a notice concerns more consecutive partitions than this, it says "0 to 99" instead of listing them.
_MAX_LISTED = 10


class Elections:
    """Decides the changes to all partitions in one pass. Create one instance per pass, and call `decide` for each topic.

    Only `World.returning` leaderships may return in one pass. The attribute `returned` counts them across all topics.
    """

    def __init__(self, world: World, reassigner: Reassigner) -> None:
        self._world = world
        self._reassigner = reassigner
        self.returned = 0

    def decide(self, sets: TopicSets) -> Iterator[Patch]:
        """Yield one write for each slice of a topic that must change."""
        live = self._world.live_by_id
        for slice_ in sets.slices:
            if self._is_slice_idle(sets, slice_):
                continue
            # By partition number: every new state, and the elections among those changes. The transitions return the same
            # object if they change nothing, so `is` detects a change.
            changed: dict[int, PartitionState] = {}
            elections: dict[int, transitions.Election] = {}
            for number, state in enumerate(slice_.partitions, slice_.first_partition):
                new = state
                if not _needs_no_election(live, state):
                    election = _elect(self._world, slice_, state)
                    new = election.state
                    if new is not state:
                        elections[number] = election
                # Brokers might not learn of a voluntary change while the store is impaired.
                if new is state and state.leader in live and not self._world.is_store_impaired:
                    new = self._advance(sets, slice_, number, state)
                if new is not state:
                    changed[number] = new
            if changed:
                patch = _patch(slice_, changed, elections)
                reduced = reduction_notices(self._world, sets, changed.values())
                yield replace(patch, notices=(*patch.notices, *reduced))

    def is_idle(self, sets: TopicSets) -> bool:
        """Return whether a topic needs no election or reassignment, so that it can be skipped until an input changes.

        A leadership that has yet to return does not count. The caller tracks those with `has_non_preferred_leader`.
        """
        live = self._world.live_by_id
        return all(
            _needs_no_election(live, state) and self._reassigner.is_idle(sets, state)
            for slice_ in sets.slices
            for state, _ in slice_.groups
        )

    def _is_slice_idle(self, sets: TopicSets, slice_: PartitionSet) -> bool:
        """Return whether no partition of a slice needs a change. This is the fast path for the usual case."""
        live = self._world.live_by_id
        may_return = self.returned < self._world.returning
        return all(
            _needs_no_election(live, state)
            and self._reassigner.is_idle(sets, state)
            and not (may_return and state.leader != state.replicas[0])
            for state, _ in slice_.groups
        )

    def _advance(
        self, sets: TopicSets, slice_: PartitionSet, number: int, state: PartitionState
    ) -> PartitionState:
        """Return the next state of a partition that has a live leader and no election, or `state` if nothing changes.

        The first of three changes that applies is made: the next step of a running reassignment, a change that the
        `Reassigner` wants, or the return of the leadership. A return increases `returned`.
        """
        live = self._world.live_by_id
        min_isr = slice_.min_insync_replicas
        new = state
        if transitions.is_moving(state) and wait_before_drop(self._world, sets, number, state) is None:
            new = transitions.advance_reassignment(state, live=live, min_isr=min_isr)
            if new.leader != state.leader and live[new.leader].has_new_address:
                new = state  # The old leader serves until clients can reach the new one.
        if new is state:
            new = self._reassigner.advance(sets, number, state)
        if new is not state:
            return new

        may_return = state.leader != state.replicas[0] and self.returned < self._world.returning
        if may_return and not transitions.is_moving(state):
            new = transitions.elect(state, live=live, min_isr=min_isr, prefer_first=True).state
            if new is not state:
                self.returned += 1
        return new


def decide_urgent(world: World, examined: Iterable[TopicSets]) -> list[Patch]:
    """Return the next batch of elections for partitions that lost their leader or an in-sync replica.

    The batch has one write per slice, and at most `ELECTION_BATCH_SIZE`. Internal topics come first, because consumer
    groups wait for them. Partitions without a leader come before those that only lost a follower, and deleted topics come
    last.

    A slice whose last write the store rejected is left out. The caller decides nothing else while this function returns
    writes, so such a slice would otherwise block the controller.
    """
    live = world.live_by_id
    patches: list[Patch] = []
    # Thousands of partitions share a few states and configs, so each distinct election is computed once. The outer key
    # holds the inputs that come from the slice, and the inner key is the partition's state. None means that nothing
    # changes.
    elections_by_inputs: dict[object, dict[PartitionState, transitions.Election | None]] = {}
    for slice_ in _urgent_slices(world, examined):
        slice_inputs = (frozenset(slice_.stored_config.items()), loss_incident(slice_, live))
        election_by_state = elections_by_inputs.setdefault(slice_inputs, {})
        elections = {}
        for number, state in enumerate(slice_.partitions, slice_.first_partition):
            if state not in election_by_state:
                election_by_state[state] = _changing_election(world, slice_, state)
            election = election_by_state[state]
            if election is not None:
                elections[number] = election
        if elections:
            changed = {number: election.state for number, election in elections.items()}
            patches.append(_patch(slice_, changed, elections))
            if len(patches) == ELECTION_BATCH_SIZE:
                break
    return patches


def _urgent_slices(world: World, examined: Iterable[TopicSets]) -> list[PartitionSet]:
    """Return the slices that may need an election, in the order that `decide_urgent` describes."""
    live = world.live_by_id
    ranked = []
    for sets in examined:
        for slice_ in sets.slices:
            if Key(PARTITION_SET, "", slice_.name) in world.rejected_writes:
                continue
            affected = [state for state, _ in slice_.groups if not _needs_no_election(live, state)]
            if affected:
                is_user_topic = sets.topic_name not in INTERNAL_TOPICS
                has_leaders = all(state.leader in live for state in affected)
                # False sorts before True, so each of the first three facts makes a slice less urgent.
                rank = (sets.deleting, is_user_topic, has_leaders, sets.topic_name, slice_.slice_index)
                ranked.append((rank, slice_))
    return [slice_ for _, slice_ in sorted(ranked, key=itemgetter(0))]


def _changing_election(
    world: World, slice_: PartitionSet, state: PartitionState
) -> transitions.Election | None:
    """Return a partition's election, or None if the partition stays as it is."""
    if _needs_no_election(world.live_by_id, state):
        return None
    election = _elect(world, slice_, state)
    return election if election.state is not state else None


def has_non_preferred_leader(sets: TopicSets) -> bool:
    """Return whether a partition of a topic is not led by its first replica."""
    return any(state.leader != state.replicas[0] for slice_ in sets.slices for state, _ in slice_.groups)


def _patch(
    slice_: PartitionSet,
    changed: Mapping[int, PartitionState],
    elections: Mapping[int, transitions.Election],
) -> Patch:
    """Return the write that stores the `changed` partitions of a slice, with notices for the `elections` among them."""
    tests, operations = patch_partitions(slice_, changed)
    return Patch(
        PARTITION_SET,
        slice_.name,
        slice_.uid,
        tuple(tests),
        tuple(operations),
        priority=Priority.ELECTION if elections else Priority.CHANGE,
        notices=tuple(_notices(slice_, elections)),
    )


def _needs_no_election(live: transitions.Live, state: PartitionState) -> bool:
    """Return whether a partition is healthy enough that an election can be skipped.

    The leader must be the same process that was elected, and neither draining nor demoted. Every in-sync replica must be
    alive with the log generation that the ISR lists, because a new generation means that the broker may have lost records.
    A partition with eligible leader replicas (`elr`) has recently lost in-sync replicas, so it always gets the full check.
    """
    leader = live.get(state.leader)
    if leader is None or leader.incarnation != state.leader_incarnation or leader.election_rank or state.elr:
        return False
    for broker_id, generation in state.isr:
        member = live.get(broker_id)
        if member is None or member.generation != generation:
            return False
    return True


def _elect(world: World, slice_: PartitionSet, state: PartitionState) -> transitions.Election:
    """Run the election for one partition. The result has the unchanged `state` if there is nothing to do yet.

    A broker in `World.awaited` is not alive, but the controller has not watched it long enough to declare it down. Such a
    broker may be about to start, so it keeps its leadership and its place in the ISR.
    """
    live = world.live_by_id
    awaited_replicas = world.awaited.intersection(ref.broker_id for ref in (*state.isr, *state.elr))
    if state.leader in world.awaited:
        return transitions.Election(state, transitions.ElectionResult.UNCHANGED)
    if awaited_replicas and not any(transitions.RULES.generation_matches(ref, live) for ref in state.isr):
        # No in-sync replica is alive, but an awaited broker may still bring the records back.
        return transitions.Election(state, transitions.ElectionResult.UNCHANGED)
    if world.disconnected:
        kept = transitions.keep_disconnected(
            state,
            live=live,
            serving=world.serving_by_id,
            min_isr=slice_.min_insync_replicas,
            keep_all_followers=world.is_store_impaired,
        )
        if kept is not None:
            return transitions.Election(
                state if awaited_replicas else kept, transitions.ElectionResult.UNCHANGED
            )
    # While a suspended cluster starts again, a missing in-sync replica is more likely slow than lost. An unclean election
    # would lose records needlessly, so the topic's setting is ignored during that time.
    is_unclean_configured = slice_.unclean_leader_election and not world.suspension.brokers
    # `react` removes the brokers that are not live from the ISR before it elects. `elect` skips that first step.
    transition = transitions.elect if awaited_replicas else transitions.react
    return transition(
        state,
        live=live,
        min_isr=slice_.min_insync_replicas,
        unclean_allowed=is_unclean_configured or _is_loss_accepted(world, slice_, state),
        flush_replicated=world.cluster is not None and world.cluster.flush_replicated,
        # `tierable` makes a leader that may lack records look for them in the bucket. It is set even if the Cluster shows
        # no bucket, because a broker without one reports at once that it has nothing to restore. It is also set if the
        # topic's uploads are switched off, because earlier uploads may exist. The only internal topic that gets it is the
        # state of share groups, which cannot continue without their start offsets.
        tierable=slice_.topic_name == SHARE_GROUP_STATE or slice_.topic_name not in INTERNAL_TOPICS,
    )


def _is_loss_accepted(world: World, slice_: PartitionSet, state: PartitionState) -> bool:
    """Return whether an administrator has allowed an unclean election for a partition that has lost all its logs.

    An internal topic has no Topic on which to enable unclean elections. The Cluster's status names the loss as an
    incident instead, and the administrator accepts that name in an annotation.
    """
    if state.leader != NO_LEADER or not has_lost_all(state, world.live_by_id):
        return False
    incident = loss_incident(slice_, world.live_by_id)
    return incident is not None and is_accepted(world.cluster, incident)


def _notices(slice_: PartitionSet, elections: Mapping[int, transitions.Election]) -> Iterator[Notice]:
    """Yield notices for partitions without a leader and for elections from outside the ISR.

    One notice covers all partitions of a slice with the same outcome, because a broker may lead thousands.
    """
    groups: dict[tuple[transitions.ElectionResult, int], list[int]] = {}
    for number, election in elections.items():
        groups.setdefault((election.outcome, election.state.leader), []).append(number)
    for (outcome, leader), numbers in groups.items():
        subject = f"{slice_.topic_name}-{numbers[0]}"
        if len(numbers) > 1:
            subject = f"partitions {_list_numbers(numbers)} of {slice_.topic_name}"
        text = {
            transitions.ElectionResult.OFFLINE: f"no leader for {subject}: no in-sync replica is alive",
            transitions.ElectionResult.ELIGIBLE: f"broker {leader} leads {subject}: an eligible former in-sync replica",
            transitions.ElectionResult.POSSIBLE_LOSS: (
                f"broker {leader} leads {subject} with a log that may have lost acknowledged records "
                "(sync mode Replicated, min.insync.replicas 1)"
            ),
            transitions.ElectionResult.UNCLEAN: (
                f"broker {leader} leads {subject} without having been in sync: acknowledged records may be lost "
                "(unclean.leader.election.enable)"
            ),
            transitions.ElectionResult.RESTORED: f"broker {leader} leads {subject}, whose records are in the bucket",
        }.get(outcome)
        if text is None:
            continue
        may_lose_records = outcome in (
            transitions.ElectionResult.POSSIBLE_LOSS,
            transitions.ElectionResult.UNCLEAN,
        )
        if may_lose_records and slice_.topic_name == CONSUMER_OFFSETS:
            text += ". Lost group offsets are not loaded from the bucket; check them with: strandline groups"
        warning = may_lose_records or outcome == transitions.ElectionResult.OFFLINE
        yield Notice(PARTITION_SET, slice_.name, f"Election{outcome}", text, warning=warning)


def _list_numbers(numbers: list[int]) -> str:
    """Return distinct partition numbers as text, with a long consecutive sequence as a range."""
    if len(numbers) > _MAX_LISTED and max(numbers) - min(numbers) == len(numbers) - 1:
        return f"{min(numbers)} to {max(numbers)}"
    return ", ".join(map(str, numbers))


def expected_brokers(replicas: int, known: Collection[int], state: ClusterState | None) -> frozenset[int]:
    """Return the ids of the brokers that should be running, and whose absence is therefore worth waiting for.

    `replicas` is the Cluster's number of brokers, and `known` has the ids of the brokers with a Lease. A broker without a
    Lease has never run and may wait days for a node, so it is not expected. Neither is a broker that a scale-down removes.
    """
    leaving = state.leaving if state is not None else {}
    return frozenset(range(replicas)).intersection(known).difference(leaving)


def preferred_batch_size(brokers: int) -> int:
    """Return how many leaderships return at once. Each may need a write, so the size of an election batch is the limit."""
    return min(max(PREFERRED_BATCH_SIZE, PREFERRED_PER_BROKER * brokers), ELECTION_BATCH_SIZE)


class LeaderBalance:
    """Tells the control loop when the next batch of leaderships may return to their preferred replicas.

    The loop reports the live brokers to `observe`, asks `wait_s`, and calls `returned` after each batch. The wait starts
    again whenever an expected broker is missing, drains or restarts. Leaderships thus do not move back and forth during a
    rolling restart. Times are monotonic seconds.
    """

    def __init__(self) -> None:
        self._brokers: tuple[BrokerIdentity, ...] = ()
        # Since when the same processes have run as the expected brokers. None while one of them is missing or draining.
        self._stable_since: float | None = None
        self._next_batch_at = 0.0

    def observe(self, live: Iterable[BrokerIdentity], expected: Collection[int], now: float) -> None:
        """Record the live brokers. Only those in `expected` matter (see `expected_brokers`)."""
        brokers = tuple(broker for broker in live if broker.broker_id in expected)
        if len(brokers) < len(expected) or any(broker.draining for broker in brokers):
            self._stable_since = None
        elif self._stable_since is None or brokers != self._brokers:
            self._stable_since = now
        self._brokers = brokers

    def interrupt(self) -> None:
        """Treat the brokers as unstable, so that the wait starts again at the next `observe`."""
        self._stable_since = None

    def wait_s(self, now: float, stable_s: float) -> float | None:
        """Return the seconds until the next batch may return, or None while a broker is missing or draining.

        `stable_s` is how long the brokers must have been stable. A result of 0 means that the batch may return now.
        """
        if self._stable_since is None:
            return None
        return max(0.0, self._stable_since + stable_s - now, self._next_batch_at - now)

    def returned(self, now: float) -> None:
        """Start the pause after a batch of returned leaderships."""
        self._next_batch_at = now + PAUSE_S
