"""Whatever happens in whatever order, the invariants of a partition hold (docs/design/cluster.md).

Hypothesis drives a partition through random sequences of broker deaths, restarts, wipes, ISR changes,
elections, reassignments and changes of `min.insync.replicas`, checking every single step.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from itertools import combinations
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.harness.cluster.support import broker, partition_set
from tests.harness.search import examples

from strandline_cluster.model import NO_LEADER, BrokerIdentity, PartitionState
from strandline_cluster.partitions.placement import Domains, Load, assign, assign_replicas, with_factor
from strandline_cluster.partitions.transitions import (
    Election,
    ElectionResult,
    FollowerProgress,
    advance_reassignment,
    begin_reassignment,
    cancel_reassignment,
    change_config,
    effective_min_isr,
    elect,
    fence,
    grow_isr,
    is_moving,
    is_reassigning,
    react,
    recovered,
    renew_epoch,
    request_reassignment,
    shrink_isr,
    start_reassignment,
    target_of,
)

BROKERS = range(5)


class World:
    """A partition, the brokers, and what the test knows besides: which start of a broker is which."""

    def __init__(self, replicas: int, min_isr: int, *, unclean: bool, flush_replicated: bool) -> None:
        self.min_isr = min_isr
        self.unclean = unclean
        self.flush_replicated = flush_replicated
        self.starts: Counter[int] = Counter()
        self.generations: Counter[int] = Counter(dict.fromkeys(BROKERS, 1))
        self.live: dict[int, BrokerIdentity] = {}
        for broker_id in BROKERS:
            self.start(broker_id)
        self.state = assign(1, replicas, list(self.live.values()), first_leader_epoch=5)[0]
        self.check(None, self.state)

    def start(self, broker_id: int, *, wiped: bool = False, draining: bool = False) -> None:
        self.starts[broker_id] += 1
        self.generations[broker_id] += wiped
        incarnation = f"{broker_id}.{self.starts[broker_id]}"
        self.live[broker_id] = broker(broker_id, self.generations[broker_id], incarnation, draining=draining)

    def become(self, new: PartitionState, *, renewed: bool = False) -> None:
        self.check(self.state, new, renewed=renewed)
        self.state = new

    def check(self, old: PartitionState | None, new: PartitionState, *, renewed: bool = False) -> None:
        isr, elr = set(new.isr_ids), {ref.broker_id for ref in new.elr}
        assert isr, "the ISR never loses its last member"
        assert len(isr) == len(new.isr)
        assert isr | elr <= set(new.replicas)
        assert not isr & elr
        assert set(new.adding) | set(new.removing) <= set(new.replicas)
        assert not set(new.adding) & set(new.removing)
        assert not new.target or not is_moving(new), "what waits for its turn has not begun"
        assert is_reassigning(new) == (set(target_of(new)) != set(new.replicas) or bool(new.adding))
        assert len(set(new.replicas)) == len(new.replicas)
        assert not elr or len(isr) < effective_min_isr(self.min_isr, new), "an ELR only below the minimum"
        assert new.leader == NO_LEADER or new.leader in isr
        assert (new.leader == NO_LEADER) == (new.leader_incarnation == "")
        if old is None:
            return
        assert new.leader_epoch >= old.leader_epoch
        assert (new == old) == (new.partition_epoch == old.partition_epoch)
        assert new.partition_epoch >= old.partition_epoch
        led_by_another = (new.leader, new.leader_incarnation) != (old.leader, old.leader_incarnation)
        assert (led_by_another or renewed) == (new.leader_epoch > old.leader_epoch)
        assert PartitionState.from_object(new.to_object()) == new

    def check_election(self, old: PartitionState, election: Election) -> None:
        new = election.state
        assert old.partition_epoch <= new.partition_epoch <= old.partition_epoch + 1
        if election.outcome in (ElectionResult.UNCHANGED, ElectionResult.OFFLINE):
            return
        leader = self.live[new.leader]
        ref = next(ref for ref in new.isr if ref.broker_id == new.leader)
        assert ref.generation == leader.generation, "who leads has the log it was named with"
        assert new.leader_incarnation == leader.incarnation
        if election.outcome is ElectionResult.IN_SYNC:
            assert ref in old.isr
        elif election.outcome is ElectionResult.ELIGIBLE:
            assert ref in old.elr
            assert new.isr == (ref,)
        elif election.outcome is ElectionResult.POSSIBLE_LOSS:
            assert self.flush_replicated
            assert effective_min_isr(self.min_isr, old) == 1
            assert {named.broker_id for named in fence(old, live=self.live, min_isr=self.min_isr).isr} == {
                leader.broker_id
            }
        else:
            assert election.outcome is ElectionResult.UNCLEAN
            assert self.unclean
        if election.outcome is not ElectionResult.IN_SYNC:
            assert not [
                named
                for named in old.isr
                if named.broker_id in self.live and self.live[named.broker_id].generation == named.generation
            ], "nobody outside the ISR leads while a member with its log lives"


def take_step(world: World, draw: Any) -> None:
    broker_id = draw(st.sampled_from(BROKERS))
    state, live, min_isr = world.state, world.live, world.min_isr
    action = draw(st.sampled_from(sorted(ACTIONS)))
    if action == "die":
        world.live.pop(broker_id, None)
    elif action in ("start", "start wiped", "start draining"):
        world.start(broker_id, wiped=action == "start wiped", draining=action == "start draining")
    elif action in ("elect", "elect preferred", "react"):
        decide: Any = react if action == "react" else elect
        options = {"prefer_first": True} if action == "elect preferred" else {}
        election = decide(
            state,
            live=live,
            min_isr=min_isr,
            unclean_allowed=world.unclean,
            flush_replicated=world.flush_replicated,
            tierable=True,
            **options,
        )
        world.check_election(state, election)
        may_lose = election.outcome in (ElectionResult.POSSIBLE_LOSS, ElectionResult.UNCLEAN)
        assert election.state.recovering == (state.recovering or may_lose)
        world.become(election.state)
    elif action == "shrink":
        gone = draw(st.sets(st.sampled_from(BROKERS)))
        new = shrink_isr(state, out_of_sync=gone, min_isr=min_isr)
        assert state.leader not in state.isr_ids or state.leader in new.isr_ids
        world.become(new)
    elif action == "grow":
        follower = FollowerProgress(
            broker_id,
            draw(st.integers(1, world.generations[broker_id])),
            draw(st.integers(state.leader_epoch - 1, state.leader_epoch)),
            draw(st.integers(0, 20)),
        )
        new = grow_isr(state, follower, live=live, high_watermark=10, epoch_start=12, min_isr=min_isr)
        if set(new.isr) - set(state.isr):
            assert follower.fetched_epoch == state.leader_epoch
            assert live[broker_id].generation == follower.generation
            assert follower.log_end >= 12
            assert broker_id in state.replicas
        world.become(new)
    elif action in ("reassign", "request"):
        target = draw(st.lists(st.sampled_from(BROKERS), min_size=1, max_size=4, unique=True))
        new = (start_reassignment if action == "reassign" else request_reassignment)(state, target)
        assert set(new.isr) == set(state.isr)
        assert target_of(new) == tuple(target)
        assert not new.target or new.replicas == state.replicas
        world.become(new)
    elif action == "begin":
        new = begin_reassignment(state)
        assert (new is state) == (not state.target)
        assert target_of(new) == target_of(state)
        world.become(new)
    elif action == "cancel":
        if any(b not in state.adding for b in state.replicas):
            world.become(cancel_reassignment(state))
    elif action == "advance":
        new = advance_reassignment(state, live=live, min_isr=min_isr)
        if new.replicas != state.replicas:
            assert set(state.adding) <= set(new.isr_ids)
            assert len(new.isr) >= effective_min_isr(min_isr, new)
        world.become(new)
    elif action == "recover":
        epoch = draw(st.integers(state.leader_epoch - 1, state.leader_epoch))
        new = recovered(state, broker_id=broker_id, leader_epoch=epoch)
        if new is not state:
            assert (state.leader, state.leader_epoch, state.recovering) == (broker_id, epoch, True)
            assert new == replace(state, recovering=False, partition_epoch=state.partition_epoch + 1)
        world.become(new)
    elif action == "renew":
        epoch = draw(st.integers(state.leader_epoch - 1, state.leader_epoch))
        above, recovering = draw(st.integers(0, state.leader_epoch + 3)), draw(st.booleans())
        new = renew_epoch(state, broker_id=broker_id, leader_epoch=epoch, above=above, recovering=recovering)
        if new is not state:
            assert (state.leader, state.leader_epoch) == (broker_id, epoch)
            assert new.leader_epoch > max(epoch, above)
            assert (new.isr, new.elr, new.leader_incarnation) == (
                state.isr,
                state.elr,
                state.leader_incarnation,
            )
        world.become(new, renewed=new is not state)
    else:
        assert action == "configure"
        world.min_isr = draw(st.integers(1, 4))
        part = partition_set(state, config={"min.insync.replicas": str(min_isr)})
        changed = change_config(part, {"min.insync.replicas": str(world.min_isr)})
        assert changed.topic_epoch == part.topic_epoch + (world.min_isr != min_isr)
        new = changed.partitions[0]
        assert set(new.elr) <= set(state.elr), "a setting makes nobody eligible"
        world.become(new)
    if action not in ("elect", "elect preferred", "react", "recover", "renew"):
        assert world.state.recovering == state.recovering


ACTIONS = (
    "die", "start", "start wiped", "start draining", "elect", "elect preferred", "react", "shrink",
    "grow", "reassign", "request", "begin", "cancel", "advance", "configure", "recover",
    "renew",
)  # fmt: skip


@examples(300)
@given(st.data(), st.integers(1, 4), st.integers(1, 4), st.booleans(), st.booleans())
def test_invariants_hold_at_every_step(
    data: st.DataObject, replicas: int, min_isr: int, unclean: bool, flush_replicated: bool
) -> None:
    world = World(replicas, min_isr, unclean=unclean, flush_replicated=flush_replicated)
    for _ in range(data.draw(st.integers(1, 30))):
        take_step(world, data.draw)


@examples(200)
@given(st.data(), st.integers(1, 4), st.integers(1, 4))
def test_transitions_are_idempotent(data: st.DataObject, replicas: int, min_isr: int) -> None:
    world = World(replicas, min_isr, unclean=False, flush_replicated=False)
    for _ in range(data.draw(st.integers(1, 10))):
        take_step(world, data.draw)
    once = react(world.state, live=world.live, min_isr=world.min_isr).state
    again = react(once, live=world.live, min_isr=world.min_isr)
    assert again == Election(once, ElectionResult.UNCHANGED)


@st.composite
def clusters(draw: st.DrawFn) -> tuple[list[BrokerIdentity], int]:
    """Brokers in up to three racks, and on machines of their own or several on each; a factor that fits."""
    count = draw(st.integers(1, 12))
    racks = draw(st.sampled_from([1, 2, 3, count, None]))
    on_each = draw(st.sampled_from([None, 1, 2, 5]))
    brokers = []
    for broker_id in range(count):
        rack = None if racks is None else f"r{broker_id % racks}"
        node = None if on_each is None else f"n{broker_id // (on_each * (racks or 1))}-{rack}"
        brokers.append(broker(broker_id, rack=rack, node=node))
    return brokers, draw(st.integers(1, min(count, 5)))


def domains_of(brokers: list[BrokerIdentity]) -> tuple[dict[int, object], dict[int, object]]:
    """Return the machine and the rack of each broker; where it knows none, something that it shares with nobody else."""
    nodes = {b.broker_id: b.node or b.broker_id for b in brokers}
    return nodes, {b.broker_id: b.rack or nodes[b.broker_id] for b in brokers}


def check_domains(replicas: Sequence[int], brokers: list[BrokerIdentity]) -> None:
    """Copies share a machine or a rack only when there is no other."""
    for domain in domains_of(brokers):
        assert len({domain[b] for b in replicas}) == min(len(replicas), len(set(domain.values())))


@examples(200)
@given(clusters(), st.integers(1, 40))
def test_assignment_spreads_over_racks_brokers_and_leaders(
    cluster: tuple[list[BrokerIdentity], int], partitions: int
) -> None:
    brokers, factor = cluster
    placed = assign_replicas(partitions, factor, brokers)
    assert len(placed) == partitions
    for replicas in placed:
        assert len(set(replicas)) == factor
        check_domains(replicas, brokers)
    counts = Counter({b.broker_id: 0 for b in brokers})
    leaders = counts.copy()
    counts.update(b for replicas in placed for b in replicas)
    leaders.update(replicas[0] for replicas in placed)
    if all(len(set(domain.values())) in (1, len(brokers)) for domain in domains_of(brokers)):
        assert max(counts.values()) - min(counts.values()) <= 1
        assert max(leaders.values()) - min(leaders.values()) <= 1
    shuffled = list(reversed(brokers))
    assert assign_replicas(partitions, factor, shuffled) == placed, "the order of the input does not matter"


@examples(100)
@given(st.integers(2, 8), st.integers(1, 3), st.lists(st.integers(1, 6), min_size=1, max_size=12))
def test_many_small_topics_spread_as_one_large_one_would(count: int, factor: int, topics: list[int]) -> None:
    brokers = [broker(broker_id) for broker_id in range(count)]
    load = Load()
    for partitions in topics:
        placed = assign_replicas(partitions, min(factor, count), brokers, load=load)
        states = assign(partitions, min(factor, count), brokers, load=load)
        assert [state.replicas for state in states] == placed
        load.replace((), [partition_set(*states)])
    for counter, slack in ((load.replicas, 1), (load.leaders, 2)):
        values = [counter[broker_id] for broker_id in range(count)]
        assert max(values) - min(values) <= slack


@pytest.mark.parametrize("partitions", [1, 3, 10, 120])
@pytest.mark.parametrize(("count", "factor"), [(3, 2), (3, 3), (4, 3), (5, 2), (5, 3), (6, 3), (9, 3)])
def test_leaderships_of_a_dead_broker_are_spread_evenly(count: int, factor: int, partitions: int) -> None:
    brokers = {broker_id: broker(broker_id) for broker_id in range(count)}
    load, states = Load(), []
    while len(states) < 10 * count * (count - 1):
        states += assign(partitions, factor, list(brokers.values()), load=load)
        for state in states[-partitions:]:
            load.count(state.replicas)
    for dead in brokers:
        live = {broker_id: one for broker_id, one in brokers.items() if broker_id != dead}
        taken = Counter(
            elect(state, live=live, min_isr=1).state.leader for state in states if state.leader == dead
        )
        fair = taken.total() / len(live)
        assert all(abs(taken[broker_id] - fair) <= 0.3 * fair for broker_id in live), taken


@examples(200)
@given(clusters(), st.integers(1, 20), st.integers(1, 5), st.sets(st.integers(0, 11)))
def test_another_factor_keeps_racks_and_brokers_even(
    cluster: tuple[list[BrokerIdentity], int], partitions: int, wanted: int, in_sync: set[int]
) -> None:
    brokers, factor = cluster
    wanted = min(wanted, len(brokers))
    placed = assign_replicas(partitions, factor, brokers)
    load = Load(Counter(b for replicas in placed for b in replicas), Counter(r[0] for r in placed))
    for before in placed:
        after = with_factor(before, wanted, brokers, in_sync=in_sync, load=load)
        assert len(set(after)) == wanted
        assert set(after) <= set(before) or set(before) <= set(after)
        if wanted >= factor:
            check_domains(after, brokers)
        else:
            # The racks come first. Among the choices that keep them, the most in-sync replicas stay.
            domains = Domains(brokers)
            rack_count = min(wanted, len(domains.racks(before)))
            choices = [
                kept for kept in combinations(before, wanted) if len(domains.racks(kept)) == rack_count
            ]
            assert len(domains.racks(after)) == rack_count
            assert len(in_sync.intersection(after)) == max(
                len(in_sync.intersection(kept)) for kept in choices
            )
            assert before[0] not in in_sync or after[0] == before[0]
        if wanted == factor:
            assert after == before
        load.replicas.subtract(before)
        load.replicas.update(after)
        load.leaders.subtract(before[:1])
        load.leaders.update(after[:1])
        assert with_factor(after, wanted, brokers[::-1], in_sync=in_sync, load=load) == after
    counts = [load.replicas[b.broker_id] for b in brokers]
    is_plain = all(len(set(domain.values())) in (1, len(brokers)) for domain in domains_of(brokers))
    if is_plain and wanted >= factor:
        assert max(counts) - min(counts) <= 2


@given(st.integers(0, 3))
def test_the_partition_epoch_is_part_of_state_equality(extra: int) -> None:
    # The checks above rely on equality; a field that equality ignored would blind them.
    world = World(3, 1, unclean=False, flush_replicated=False)
    assert (replace(world.state, partition_epoch=world.state.partition_epoch + extra) == world.state) == (
        extra == 0
    )
