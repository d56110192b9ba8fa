"""Rebalance plans: expected moves in small clusters, and invariants in random ones."""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from uuid import UUID

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from tests.harness.search import examples

from strandline_cluster.model import (
    BrokerIdentity,
    Move,
    PartitionSet,
    PartitionState,
    ReplicaRef,
    new_partition_set,
)
from strandline_cluster.partitions.placement import Load, assign_replicas
from strandline_operator.controller.brokers import planner
from strandline_operator.controller.brokers.planner import (
    NO_SIZES,
    Loads,
    Objective,
    PartitionLoad,
    Sizes,
    plan,
)

GIB = 1 << 30


def topic(name: str, *replicas: Sequence[int], **changes: object) -> PartitionSet:
    """Return a topic whose partitions are at rest on these brokers."""
    states = [
        PartitionState(tuple(found), tuple(ReplicaRef(b, 1) for b in found), leader=found[0])
        for found in replicas
    ]
    made = new_partition_set(
        cluster="demo",
        topic_id=UUID(int=sum(name.encode())),
        topic_name=name,
        slice_index=0,
        config={},
        partitions=tuple(states),
    )
    return replace(made, **changes)  # type: ignore[arg-type]


def brokers(*ids: int, on_each: int = 1, racks: int = 0) -> tuple[BrokerIdentity, ...]:
    """Return brokers, so many on each machine; the machines stand in so many racks."""
    return tuple(
        BrokerIdentity(
            b, 1, f"start-{b}", f"r{b // on_each % racks}" if racks else None, node=f"n{b // on_each}"
        )
        for b in ids
    )


def stored(sets: Sequence[PartitionSet], size: int) -> Sizes:
    """Return sizes of which nothing is in a bucket, all alike."""
    sizes = {(s.topic_name, number): size for s in sets for number in range(len(s.partitions))}
    return Sizes(sizes, sizes, {}, {})


def carried_out(sets: Sequence[PartitionSet], moves: Sequence[Move]) -> list[PartitionSet]:
    """Return the topics after these moves."""
    goals = {(move.topic, move.partition): move for move in moves}
    result = []
    for slice_ in sets:
        states = list(slice_.partitions)
        for number in range(len(states)):
            move = goals.get((slice_.topic_name, number))
            if move is not None and not slice_.deleting:
                isr = tuple(ReplicaRef(b, 1) for b in move.after)
                states[number] = PartitionState(move.after, isr, leader=move.after[0])
        result.append(replace(slice_, partitions=tuple(states)))
    return result


def replicas_of(sets: Sequence[PartitionSet]) -> Counter[int]:
    return Counter(b for s in sets for state in s.partitions for b in state.replicas)


def leaders_of(sets: Sequence[PartitionSet]) -> Counter[int]:
    return Counter(state.replicas[0] for s in sets for state in s.partitions)


def test_new_brokers_get_their_share_and_no_more_moves_than_that() -> None:
    sets = [topic("orders", *[(n % 3, (n + 1) % 3, (n + 2) % 3) for n in range(20)])]
    found = plan(sets, Objective(brokers(*range(5))), stored(sets, GIB))
    after = carried_out(sets, found.moves)
    assert set(replicas_of(after).values()) == {12}
    assert set(leaders_of(after).values()) == {4}
    assert found.to_copy == 24 * GIB
    assert (found.spread_before, found.spread_after) == (100, 0)
    again = plan(after, Objective(brokers(*range(5))), stored(sets, GIB))
    assert (again.moves, again.remark) == ((), "0 moves: imbalance is 0 %, limit 10 %")


def test_brokers_that_leave_are_emptied_together_and_nothing_else_moves() -> None:
    sets = [topic("orders", (0, 1, 2), (1, 3, 4), (2, 4, 0), (3, 0, 1), (4, 2, 3))]
    found = plan(sets, Objective(brokers(0, 1, 2), frozenset({3, 4}), spread=False), stored(sets, GIB))
    after = carried_out(sets, found.moves)
    assert replicas_of(after) == {0: 5, 1: 5, 2: 5}
    assert found.to_copy == 6 * GIB
    assert [move.partition for move in found.moves] == [1, 2, 3, 4]
    assert {move.reason for move in found.moves} == {"broker 3 is emptied", "broker 4 is emptied"}
    again = plan(after, Objective(brokers(0, 1, 2), frozenset({3, 4}), spread=False))
    assert again.remark == "0 moves: nothing is on brokers 3 and 4"


def test_a_factor_above_the_remaining_brokers_is_rejected_before_anything_moves() -> None:
    sets = [topic("orders", (0, 1, 2)), topic("users", (2,)), topic("__consumer_offsets", (1, 2, 0))]
    wish = Objective(brokers(0, 1), frozenset({2}), spread=False)
    found = plan(sets, wish)
    assert found.moves == ()
    assert found.rejections == (
        "topic orders has 3 replicas, but only 2 brokers remain: set spec.replicas of the Topic to 2, or keep more brokers",
    )
    # With two replicas, which are made first, it can be done; __consumer_offsets gets as many as there are.
    found = plan(sets, wish, NO_SIZES, {sets[0].topic_id: 2})
    assert found.rejections == ()
    assert [(m.topic, m.after) for m in found.moves] == [("__consumer_offsets", (1, 0)), ("users", (0,))]


def test_a_plan_that_overfills_a_volume_is_rejected_with_the_shortfall() -> None:
    sets = [topic("orders", (2,), (2,), (2,))]
    sizes = replace(stored(sets, 2 * GIB), free={0: 3 * GIB, 1: GIB})
    found = plan(sets, Objective(brokers(0, 1), frozenset({2}), spread=False), sizes)
    assert found.moves == ()
    assert len(found.rejections) == 1
    assert "broker 0 lacks" in found.rejections[0] or "broker 1 lacks" in found.rejections[0]
    enough = replace(sizes, free={0: 4 * GIB, 1: 2 * GIB})
    assert plan(sets, Objective(brokers(0, 1), frozenset({2}), spread=False), enough).rejections == ()


def test_copies_leave_a_shared_machine_as_soon_as_there_is_another() -> None:
    sets = [topic("orders", (0, 1), (1, 0))]
    shared = plan(sets, Objective(brokers(0, 1, on_each=2)))
    assert (shared.moves, shared.shared_nodes) == ((), 2)
    found = plan(sets, Objective(brokers(0, 1, 2, on_each=2)))
    assert found.shared_nodes == 0
    assert {move.reason for move in found.moves} == {"two copies on machine n0"}


def test_a_plan_leaves_out_what_moves_already_and_deleted_topics() -> None:
    moving = PartitionState((3, 0), (ReplicaRef(0, 1),), leader=0, adding=(3,), removing=(0,))
    sets = [
        topic("moving", (0,), partitions=(moving,)),
        topic("deleted", (4,), deleting=True),
        topic(
            "waiting", (0,), partitions=(PartitionState((0,), (ReplicaRef(0, 1),), leader=0, target=(4,)),)
        ),
    ]
    found = plan(sets, Objective(brokers(0, 1, 2, 3), frozenset({4}), spread=False), stored(sets, GIB))
    assert [(m.topic, m.before, m.after) for m in found.moves] == [("waiting", (4,), (0,))]
    assert found.to_copy == 0, "where its records are"


def test_moves_beyond_the_plan_limit_come_in_the_next_plan(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(planner, "MOVES_MAX", 7)
    sets = [topic("orders", *[(n % 2,) for n in range(60)])]
    wish, count = Objective(brokers(*range(4))), 0
    first = plan(sets, wish)
    assert (len(first.moves), first.later) == (7, 23)
    assert first.remark == "the first 7 of 30 moves; the next plan has more of them"
    while (found := plan(sets, wish)).moves:
        sets = carried_out(sets, found.moves)
        count += len(found.moves)
    assert count <= 30
    assert found.spread_after <= planner.LIMIT_PERCENT


@st.composite
def worlds(draw: st.DrawFn) -> tuple[list[PartitionSet], Sizes, Objective]:
    """Topics of any sizes on some brokers; some of those leave, others are new, several share a machine or a rack."""
    count = draw(st.integers(1, 8))
    everybody = brokers(
        *range(count), on_each=draw(st.integers(1, 3)), racks=draw(st.sampled_from([0, 0, 2, 3]))
    )
    old = draw(st.integers(1, count))
    emptied = frozenset(draw(st.sets(st.integers(0, count - 1), max_size=2)))
    cordoned = frozenset(draw(st.sets(st.integers(0, count - 1), max_size=1)))
    sets = []
    sizes: dict[tuple[str, int], int] = {}
    for index in range(draw(st.integers(1, 4))):
        factor = draw(st.integers(1, min(3, old)))
        placed = draw(
            st.lists(
                st.permutations(range(old)).map(lambda p, f=factor: tuple(p[:f])), min_size=1, max_size=12
            )
        )
        sets.append(topic(f"t{index}", *placed))
        for number in range(len(placed)):
            sizes[f"t{index}", number] = draw(st.integers(0, 20)) * GIB
    known = draw(st.booleans())
    wish = Objective(
        tuple(b for b in everybody if b.broker_id not in emptied), emptied, cordoned, draw(st.booleans())
    )
    return sets, Sizes(sizes, sizes, {}, {}) if known else NO_SIZES, wish


def together(replicas: Sequence[int], known: Mapping[int, BrokerIdentity]) -> tuple[int, int]:
    """Return how many pairs of copies share a machine, and how many a rack."""
    pairs = [(known.get(a), known.get(b)) for a in replicas for b in replicas if a < b]
    alive = [(a, b) for a, b in pairs if a is not None and b is not None]
    return sum(a.node == b.node for a, b in alive), sum(
        (a.rack or a.node) == (b.rack or b.node) for a, b in alive
    )


@examples(200)
@given(worlds())
def test_rules_of_every_plan(world: tuple[list[PartitionSet], Sizes, Objective]) -> None:
    sets, sizes, wish = world
    found = plan(sets, wish, sizes)
    assert plan(sets[::-1], replace(wish, brokers=wish.brokers[::-1]), sizes) == found, (
        "the same for everybody"
    )
    if found.rejections:
        assert found.moves == ()
        return
    after = carried_out(sets, found.moves)
    assert wish.emptied.isdisjoint(+replicas_of(after))
    known = {b.broker_id: b for b in wish.brokers}
    takers = known.keys() - wish.cordoned
    added = 0
    for old, new in zip(sets, after, strict=True):
        for before, now in zip(old.partitions, new.partitions, strict=True):
            new_ones = set(now.replicas) - set(before.replicas)
            added += len(new_ones)
            assert len(set(now.replicas)) == len(before.replicas)
            assert takers >= new_ones
            for replica in now.replicas if wish.spread else new_ones:
                others = [b for b in now.replicas if b != replica]
                best = min((together([*others, b], known) for b in takers - set(others)), default=(9, 9))
                assert together(now.replicas, known) <= best, (
                    "no other broker shares less with the other copies"
                )
    if not wish.spread:
        assert added == sum(replicas_of(sets)[b] for b in wish.emptied), "nothing else is copied"
    again = plan(after, wish, sizes)
    assert again.moves == (), "a plan that was carried out leaves nothing to do"


@examples(60)
@given(worlds(), st.integers(1, 5))
def test_plans_that_follow_one_another_come_to_an_end(
    world: tuple[list[PartitionSet], Sizes, Objective], most: int
) -> None:
    sets, sizes, wish = world
    with pytest.MonkeyPatch.context() as patch:
        whole = plan(sets, wish, sizes)
        patch.setattr(planner, "MOVES_MAX", most)
        moves = 0
        while (found := plan(sets, wish, sizes)).moves:
            sets = carried_out(sets, found.moves)
            moves += len(found.moves)
            assert moves <= 3 * len(whole.moves) + 10, "they go round in circles"
    assert found.rejections == whole.rejections
    assert found.later == 0


@examples(60)
@example(2, 2, 2, [1, 1, 13, 40])
@example(6, 3, 3, [12, 12, 20, 38])  # The new brokers share 26 partitions, so one of them leads only 8.
@given(
    st.integers(1, 6),
    st.integers(1, 6),
    st.integers(1, 3),
    st.lists(st.integers(1, 40), min_size=1, max_size=4),
)
def test_alike_partitions_spread_evenly_with_as_few_copies_as_can_be(
    old: int, new: int, factor: int, topics: list[int]
) -> None:
    factor = min(factor, old)
    load, sets = Load(), []
    for index, count in enumerate(topics):
        placed = assign_replicas(count, factor, brokers(*range(old)), load=load)
        for replicas in placed:
            load.count(replicas)
        sets.append(topic(f"t{index}", *placed))
    wish = Objective(brokers(*range(old + new)))
    found = plan(sets, wish, stored(sets, 3 * GIB))
    after = carried_out(sets, found.moves)
    held, leaders = replicas_of(after), leaders_of(after)
    average = held.total() / (old + new)
    for broker in wish.brokers:
        assert abs(held[broker.broker_id] - average) < max(1, average * 0.105) + 1e-9
        if factor > 1:  # with one replica, who has it leads
            average_led = leaders.total() / (old + new)
            assert (
                math.floor(0.895 * average_led) <= leaders[broker.broker_id] <= math.ceil(1.105 * average_led)
            )
    least = sum(max(0, replicas_of(sets)[b] - math.floor(average)) for b in range(old))
    assert found.to_copy <= least * 3 * GIB


def test_after_a_plan_no_broker_has_one_successor_for_all_that_it_leads() -> None:
    sets = [topic("t", *assign_replicas(100, 3, brokers(0, 1, 2)))]
    after = Load.of(carried_out(sets, plan(sets, Objective(brokers(*range(5))), stored(sets, GIB)).moves))
    for leader in range(5):
        successions = [after.successions[leader, other] for other in range(5) if other != leader]
        assert max(successions) <= 0.55 * sum(successions), successions


# -- load --


def loaded(
    name: str, count: int, leader: float, follower: float, other: Mapping[int, float] | None = None
) -> Loads:
    """Return the same load for the first `count` partitions of a topic."""
    return Loads(
        {(name, number): PartitionLoad(leader, follower) for number in range(count)}, other or {0: 0.0}
    )


def percent(found: planner.Plan) -> dict[int, tuple[int, ...]]:
    return {b: tuple(round(100 * load) for load in loads) for b, loads in found.load.items()}


def test_busy_leaders_spread_without_copies_and_leader_counts_do_not_undo_it() -> None:
    sets = [topic("hot", *[(0, 1, 2)] * 6), topic("quiet", *[(1, 2, 0), (2, 0, 1)] * 6)]
    objective, loads = Objective(brokers(0, 1, 2)), loaded("hot", 6, 0.15, 0.05)
    assert plan(sets, objective).moves == (), "the counts are even"
    found = plan(sets, objective, stored(sets, GIB), loads=loads)
    assert percent(found) == {0: (90, 50), 1: (30, 50), 2: (30, 50)}
    assert [move.reason for move in found.moves if move.topic == "hot"] == ["spread load"] * 4
    assert found.to_copy == 0
    assert plan(carried_out(sets, found.moves), objective, stored(sets, GIB), loads=loads).moves == ()


def test_replicas_move_when_leaders_cannot_and_quiet_ones_keep_the_counts_even() -> None:
    sets = [topic("hot", *[(0,)] * 6), topic("quiet", *[(1,), (2,)] * 6)]
    found = plan(sets, Objective(brokers(0, 1, 2)), loads=loaded("hot", 6, 0.15, 0))
    assert percent(found) == {0: (90, 30), 1: (0, 30), 2: (0, 30)}
    assert set(replicas_of(carried_out(sets, found.moves)).values()) == {6}


def test_a_limited_plan_starts_with_the_moves_for_load() -> None:
    sets = [topic("a-quiet", *[(1,)] * 30), topic("hot", *[(0,)] * 6)]
    found = plan(sets, Objective(brokers(0, 1, 2), max_moves=4), loads=loaded("hot", 6, 0.15, 0))
    assert [move.topic for move in found.moves] == ["hot"] * 4
    assert found.later > 0
    assert percent(found)[0] == (90, 30)


def test_a_hot_partition_stays_and_its_neighbours_leave() -> None:
    sets = [topic("t", (0, 1), (0, 1), (1, 2), (2, 1))]
    loads = Loads({("t", 0): PartitionLoad(0.8, 0.2), ("t", 1): PartitionLoad(0.15, 0.0)}, {0: 0.0})
    found = plan(sets, Objective(brokers(*range(6)), has_new_brokers=True), loads=loads)
    assert 0 not in {move.partition for move in found.moves}
    assert percent(found)[0] == (95, 80)


@pytest.mark.parametrize(
    ("name", "replicas", "load", "size", "moves"),
    [
        ("t", (0,), 0.04, GIB, True),
        ("t", (0,), 0.04, 100 * GIB, False),
        ("t", (0, 1), 0.04, 100 * GIB, True),
        ("__consumer_offsets", (0, 1), 0.04, 0, False),
        ("__consumer_offsets", (0, 1), 0.2, 0, True),
    ],
)
def test_a_move_must_be_worth_its_copy_and_the_pause_of_a_coordinator(
    name: str, replicas: tuple[int, ...], load: float, size: int, moves: bool
) -> None:
    sets = [topic(name, replicas), topic("quiet", replicas[::-1] if len(replicas) > 1 else (1,))]
    found = plan(sets, Objective(brokers(0, 1)), stored(sets, size), loads=loaded(name, 1, load, 0, {0: 0.6}))
    assert any(move.topic == name for move in found.moves) is moves


def test_a_hidden_partition_does_not_move_for_load() -> None:
    sets = [topic("t", *[(0, 1)] * 4, deleting=True)]
    assert plan(sets, Objective(brokers(0, 1)), loads=loaded("t", 4, 0.2, 0)).moves == ()


def test_new_brokers_get_their_share_of_both_replicas_and_load() -> None:
    sets = [topic("t", *[(n % 3, (n + 1) % 3, (n + 2) % 3) for n in range(20)])]
    objective, loads = Objective(brokers(*range(5)), has_new_brokers=True), loaded("t", 20, 0.09, 0.02)
    found = plan(sets, objective, stored(sets, GIB), loads=loads)
    assert set(replicas_of(carried_out(sets, found.moves)).values()) == {12}
    assert {after for _, after in percent(found).values()} == {52}


def test_a_drain_spreads_the_load_that_it_moves() -> None:
    sets = [topic("t", *[(3, 0)] * 6)]
    objective = Objective(brokers(0, 1, 2), frozenset({3}), spread=False)
    found = plan(sets, objective, loads=loaded("t", 6, 0.1, 0, {3: 0.0}))
    assert percent(found) == {0: (0, 20), 1: (0, 20), 2: (0, 20), 3: (60, 0)}


@examples(400)
@given(worlds(), st.data())
def test_rules_of_every_plan_with_load(
    world: tuple[list[PartitionSet], Sizes, Objective], data: st.DataObject
) -> None:
    sets, sizes, objective = world
    keys = [(s.topic_name, number) for s in sets for number in range(len(s.partitions))]
    skewed = st.sampled_from([0.002, 0.01, 0.03, 0.1, 0.25, 0.7])
    measured = st.builds(lambda load, part: PartitionLoad(load, load * part), skewed, st.floats(0, 1.2))
    other = {b.broker_id: data.draw(st.sampled_from([0.0, 0.02, 0.4])) for b in objective.brokers}
    loads = Loads(data.draw(st.dictionaries(st.sampled_from(keys), measured, min_size=len(keys) // 3)), other)
    first = replace(objective, has_new_brokers=data.draw(st.booleans()))
    found = plan(sets, first, sizes, loads=loads)
    assert plan(sets[::-1], replace(first, brokers=first.brokers[::-1]), sizes, loads=loads) == found
    if found.rejections:
        return
    after = carried_out(sets, found.moves)
    again = plan(after, objective, sizes, loads=loads)
    assert again.moves == (), "a second plan on the same load is empty"
    assert all(again.load[b][0] == found.load[b][1] for b in again.load), "the preview is what happens"
    assert objective.emptied.isdisjoint(+replicas_of(after))
    known = {b.broker_id: b for b in objective.brokers}
    takers = known.keys() - objective.cordoned
    for move in found.moves:
        assert len(set(move.after)) == len(move.before)
        assert takers >= set(move.after) - set(move.before)
        if loads.partitions.get((move.topic, move.partition), PartitionLoad()).leader >= planner.HOT_LOAD:
            assert not move.reason.startswith("spread"), "only a drain or a shared rack moves a hot partition"
        for replica in move.after if objective.spread else ():
            others = [b for b in move.after if b != replica]
            best = min((together([*others, b], known) for b in takers - set(others)), default=(9, 9))
            assert together(move.after, known) <= best, "load never costs the separation of racks or machines"
