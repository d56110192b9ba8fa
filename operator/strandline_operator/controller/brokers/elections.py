"""Changes to partitions: elections, reassignment steps, and the return of leaderships to preferred replicas. Pure.

`Elections` combines them, so each PartitionSet is written once per pass. When a broker dies, thousands of partitions need
a leader. `decide_urgent` elects them in batches, the most urgent first, and nothing else is decided until they are done.

Kafka checks leader imbalance every five minutes and then moves all leaderships at once. `LeaderBalance` instead waits for
`leader.imbalance.check.interval.seconds` (10) in which every expected broker ran and none drained or restarted. Then
`preferred_batch_size` leaderships return each second, until all have returned (ADR 6).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from operator import itemgetter

from strandline_cluster import transitions
from strandline_cluster.internal_topics import CONSUMER_OFFSETS, INTERNAL_TOPICS, SHARE_GROUP_STATE
from strandline_cluster.model import (
    NO_LEADER,
    PARTITION_SET,
    BrokerIdentity,
    ClusterState,
    PartitionSet,
    PartitionState,
)
from strandline_cluster.patches import patch_partitions
from strandline_cluster.recovery import is_accepted
from strandline_operator.controller.actions import Notice, Patch, Priority
from strandline_operator.controller.brokers.reassignments import Reassigner
from strandline_operator.controller.rollback.lost_replicas import has_lost_all, loss_incident
from strandline_operator.controller.runtime.work_queue import Key
from strandline_operator.controller.topics.default_replicas import reduction_notices
from strandline_operator.controller.world import TopicSets, World

# The number of election writes in one pass. An API server handles a few hundred per second.
ELECTION_BATCH_SIZE = 256
# The number of leaderships that return at once: at least, and for each broker. A pause follows each batch.
PREFERRED_BATCH_SIZE = 20
PREFERRED_PER_BROKER = 2
PAUSE_S = 1.0
# A notice gives a range instead of more consecutive partition numbers than this.
_MAX_LISTED = 10


class Elections:
    """The changes to all partitions in one pass. `returned` counts the leaderships returned to preferred replicas."""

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
            changed: dict[int, PartitionState] = {}
            elections: dict[int, transitions.Election] = {}
            for number, state in enumerate(slice_.partitions, slice_.first_partition):
                new = state
                if not _needs_no_election(live, state):
                    election = _elect(self._world, slice_, state)
                    new = election.state
                    if new is not state:
                        elections[number] = election
                if new is state and state.leader in live:
                    new = self._advance(sets, slice_, number, state)
                if new is not state:
                    changed[number] = new
            if changed:
                patch = _patch(slice_, changed, elections)
                reduced = reduction_notices(self._world, sets, changed.values())
                yield replace(patch, notices=(*patch.notices, *reduced))

    def is_idle(self, sets: TopicSets) -> bool:
        """Return whether a topic needs nothing until an input changes. Preferred leaders are not considered."""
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
        """Take the next step of a reassignment, or return the leadership, for a partition whose leader is alive."""
        live = self._world.live_by_id
        minimum = slice_.min_insync_replicas
        new = state
        if transitions.is_moving(state):
            new = transitions.advance_reassignment(state, live=live, min_isr=minimum)
        if new is state:
            new = self._reassigner.advance(sets, number, state)
        if new is not state:
            return new

        may_return = state.leader != state.replicas[0] and self.returned < self._world.returning
        if may_return and not transitions.is_moving(state):
            new = transitions.elect(state, live=live, min_isr=minimum, prefer_first=True).state
            if new is not state:
                self.returned += 1
        return new


def decide_urgent(world: World, examined: Iterable[TopicSets]) -> list[Patch]:
    """Return the first batch of elections for partitions that lost their leader or an in-sync replica.

    Internal topics come first, because groups wait for them, then partitions without a leader. Hidden partitions come last.
    A write that the store has rejected does not block the others.
    """
    live = world.live_by_id
    patches: list[Patch] = []
    # Thousands of partitions share a few states and configs, so each distinct election is computed once.
    decided: dict[object, dict[PartitionState, transitions.Election | None]] = {}
    for slice_ in _urgent_slices(world, examined):
        slice_inputs = (frozenset(slice_.config.items()), loss_incident(slice_, live))
        election_by_state = decided.setdefault(slice_inputs, {})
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
    """Return whether the leader and all in-sync replicas are alive and unchanged."""
    leader = live.get(state.leader)
    if leader is None or leader.incarnation != state.leader_incarnation or leader.draining or state.elr:
        return False
    for broker_id, generation in state.isr:
        member = live.get(broker_id)
        if member is None or member.generation != generation:
            return False
    return True


def _elect(world: World, slice_: PartitionSet, state: PartitionState) -> transitions.Election:
    """Elect among the live brokers, but take no role from a broker that is still awaited."""
    live = world.live_by_id
    awaited = world.awaited.intersection(ref.broker_id for ref in (*state.isr, *state.elr))
    if state.leader in world.awaited:
        return transitions.Election(state, transitions.ElectionResult.UNCHANGED)
    if awaited and not any(transitions.RULES.generation_matches(ref, live) for ref in state.isr):
        # No in-sync replica is alive, but an awaited broker may still bring the records back.
        return transitions.Election(state, transitions.ElectionResult.UNCHANGED)
    # After a suspension, a missing in-sync replica is more likely slow than lost.
    is_unclean_configured = slice_.unclean_leader_election and not world.suspension.brokers
    decide = transitions.elect if awaited else transitions.react
    return decide(
        state,
        live=live,
        min_isr=slice_.min_insync_replicas,
        unclean_allowed=is_unclean_configured or _is_loss_accepted(world, slice_, state),
        flush_replicated=world.cluster is not None and world.cluster.flush_replicated,
        # This applies even if the Cluster shows no bucket. A broker without one reports at once that it has nothing to
        # restore. Share groups cannot continue without their state, so lost start offsets come from the bucket too.
        # A topic whose uploads are switched off may have earlier ones.
        tierable=slice_.topic_name == SHARE_GROUP_STATE or slice_.topic_name not in INTERNAL_TOPICS,
    )


def _is_loss_accepted(world: World, slice_: PartitionSet, state: PartitionState) -> bool:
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
                f"broker {leader} leads {subject} with a log that may have lost acknowledged records (flush Replicated, "
                "min.insync.replicas 1)"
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
    """Return the brokers to wait for: those below `replicas` that have a Lease (`known`) and are not leaving.

    A broker that has never run may wait days for a node, and a leaving broker need not return.
    """
    leaving = state.leaving if state is not None else {}
    return frozenset(range(replicas)).intersection(known).difference(leaving)


def preferred_batch_size(brokers: int) -> int:
    """Return how many leaderships return at once. Each may need a write, so the size of an election batch is the limit."""
    return min(max(PREFERRED_BATCH_SIZE, PREFERRED_PER_BROKER * brokers), ELECTION_BATCH_SIZE)


class LeaderBalance:
    """Tracks how long the set of brokers has been stable. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._brokers: tuple[BrokerIdentity, ...] = ()
        # None while a broker is missing or draining.
        self._stable_since: float | None = None
        self._next_at = 0.0

    def observe(self, live: Iterable[BrokerIdentity], expected: Collection[int], now: float) -> None:
        """Record the live brokers. Only those in `expected` matter (see `expected_brokers`)."""
        brokers = tuple(broker for broker in live if broker.broker_id in expected)
        if len(brokers) < len(expected) or any(broker.draining for broker in brokers):
            self._stable_since = None
        elif self._stable_since is None or brokers != self._brokers:
            self._stable_since = now
        self._brokers = brokers

    def wait_s(self, now: float, stable_s: float) -> float | None:
        """Return the seconds until leaderships may return, or None while a broker is missing or draining."""
        if self._stable_since is None:
            return None
        return max(0.0, self._stable_since + stable_s - now, self._next_at - now)

    def returned(self, now: float) -> None:
        """Start the pause after a batch of returned leaderships."""
        self._next_at = now + PAUSE_S
