"""No automatic move takes a partition below the least of its racks, its replication factor and the racks that remain.

The checks use the racks in which the brokers really are. The controller sees only the Leases and the ClusterState.
"""

from dataclasses import dataclass, replace
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.harness.search import examples

from strandline_cluster.model import (
    CLUSTER,
    REBALANCE,
    BrokerLease,
    Cluster,
    ClusterState,
    PartitionState,
    Rebalance,
    ReplicaRef,
    new_object,
    new_partition_set,
)
from strandline_cluster.model.cluster_state import format_racks
from strandline_cluster.partitions.transitions import target_of
from strandline_operator.controller.brokers import planner
from strandline_operator.controller.brokers.rack_record import record_racks
from strandline_operator.controller.brokers.reassignments import Reassigner, blocker
from strandline_operator.controller.brokers.rebalances import Rebalances, Scaling, _objective
from strandline_operator.controller.topics.slices import Placer
from strandline_operator.controller.world import World, group_sets

GIB = 1 << 30
TOPIC_ID = UUID(int=1)
LIVE = ("running", "restarting", "running without its rack")
PHASES = (*LIVE, "running", "running", "down", "down without a Lease")


@dataclass(frozen=True)
class Scene:
    """The true rack and the phase of each broker, and the replicas of one topic's partitions."""

    racks: str
    phases: tuple
    placements: tuple = ()
    drained: frozenset = frozenset()

    def world(self, *, is_deleted=False):
        leases = {
            broker_id: BrokerLease(broker_id, "up", 1, {}, rack=None if "its rack" in phase else rack)
            for broker_id, (rack, phase) in enumerate(zip(self.racks, self.phases, strict=True))
            if phase != "down without a Lease"
        }
        live = {
            broker_id: leases[broker_id].identity._replace(draining=phase == "restarting")
            for broker_id, phase in enumerate(self.phases)
            if phase in LIVE
        }
        states = []
        for replicas in self.placements:
            in_sync = [broker_id for broker_id in replicas if broker_id in live]
            isr = tuple(ReplicaRef(broker_id, 1) for broker_id in in_sync)
            states.append(PartitionState(replicas, isr, leader=in_sync[0] if in_sync else -1))
        slice_ = new_partition_set(
            cluster="demo",
            topic_id=TOPIC_ID,
            topic_name="t",
            slice_index=0,
            config={},
            partitions=tuple(states),
        )
        spec = {"replicas": len(self.racks), "drainedBrokers": sorted(self.drained)}
        return World(
            "demo",
            0,
            Cluster.from_object(new_object(CLUSTER, "demo", spec, uid="cluster")),
            sets=group_sets([replace(slice_, deleting=is_deleted)], {}),
            state=ClusterState("demo", racks=format_racks(dict(enumerate(self.racks))), has_annotations=True),
            live=tuple(live.values()),
            leases=leases,
        )

    def rack_count(self, broker_ids):
        return len({self.racks[broker_id] for broker_id in broker_ids})

    @property
    def remaining_rack_count(self):
        return self.rack_count(set(range(len(self.racks))) - self.drained)

    def assert_keeps_racks(self, before, after, factor):
        required = min(self.rack_count(before), factor, self.remaining_rack_count)
        assert self.rack_count(after) >= required, f"{before} to {after}"


@st.composite
def scenes(draw):
    racks = draw(st.text("abc", min_size=3, max_size=7))
    broker_ids = range(len(racks))
    phases = [draw(st.sampled_from(PHASES)) for _ in broker_ids]
    phases[draw(st.sampled_from(broker_ids))] = "running"
    old_count = draw(st.integers(2, len(racks)))
    factor = draw(st.integers(2, min(4, old_count)))
    replicas = st.permutations(range(old_count)).map(lambda order: tuple(order[:factor]))
    placements = draw(st.lists(replicas, min_size=1, max_size=12))
    drained = draw(st.frozensets(st.sampled_from(broker_ids), max_size=2))
    return Scene(racks, tuple(phases), tuple(placements), drained)


def plan(scene, world, sizes=planner.NO_SIZES, factors=None, loads=planner.NO_LOADS):
    """Return a plan for the scene, and check that the controller would execute each of its moves."""
    spec = {"clusterRef": {"name": "demo"}, "mode": "Run", "leavingBrokers": sorted(scene.drained)}
    rebalance = Rebalance.from_object(new_object(REBALANCE, "demo-1", spec, uid="rebalance"))
    objective = replace(_objective(world, rebalance), floors={TOPIC_ID: 1})
    result = planner.plan(world.sets[0].slices, objective, sizes, factors, loads)
    executor = Rebalances(world, None, Scaling())
    for move in result.moves:
        assert executor._is_move_applicable(rebalance, move, world.sets[0].partition(move.partition))
    return result


@examples(400)
@given(scenes(), st.none() | st.integers(1, 4), st.randoms(use_true_random=False))
def test_no_plan_gives_up_a_rack(scene, new_factor, random):
    keys = [("t", number) for number in range(len(scene.placements))]
    stored = {key: random.randint(0, 5) * GIB for key in keys}
    free = {broker_id: random.choice((0, 100, 100)) * GIB for broker_id in range(len(scene.racks))}
    busy = {key: planner.PartitionLoad(0.3, 0.1) for key in keys if random.random() < 0.4}
    factors = {TOPIC_ID: new_factor} if new_factor else {}
    result = plan(
        scene, scene.world(), planner.Sizes(stored, stored, {}, free), factors, planner.Loads(busy, {})
    )
    for move in result.moves:
        scene.assert_keeps_racks(move.before, move.after, new_factor or len(move.before))


@examples(300)
@given(scenes(), st.integers(1, 4), st.booleans())
def test_no_new_factor_and_no_move_of_a_deleted_topic_gives_up_a_rack(scene, factor, is_deleted):
    world = scene.world(is_deleted=is_deleted)
    (sets,) = world.sets
    for number, state in enumerate(sets.head.partitions):
        reassigner = Reassigner(world, Placer(world), {TOPIC_ID: factor}, {}, [sets])
        after = target_of(reassigner.advance(sets, number, state))
        scene.assert_keeps_racks(state.replicas, after, len(state.replicas) if is_deleted else factor)
        if not is_deleted and not set(after).issuperset(state.isr_ids):
            assert set(after).issubset(state.isr_ids), "a complete copy made way for an incomplete one"


@examples(200)
@given(scenes(), st.integers(1, 4), st.integers(1, 3))
def test_new_partitions_span_the_racks_of_absent_brokers_and_accept_writes(scene, factor, min_isr):
    world = scene.world()
    usable_ids = [broker.broker_id for broker in world.usable]
    if len(usable_ids) < factor:
        return
    min_isr = min(min_isr, factor)
    for state in Placer(world).place(5, factor, {"min.insync.replicas": str(min_isr)}):
        assert set(state.isr_ids) == set(state.replicas).intersection(usable_ids)
        assert len(state.isr) >= min_isr
        reachable = scene.rack_count(usable_ids) + factor - min_isr
        assert scene.rack_count(state.replicas) == min(factor, scene.remaining_rack_count, reachable)


def test_a_broker_whose_rack_was_never_recorded_could_be_in_any_rack():
    scene = Scene("abca", ("down without a Lease", *["running"] * 3), ((0, 1, 2),) * 6)
    world = replace(scene.world(), state=ClusterState("demo"))
    assert all(3 not in move.after for move in plan(scene, world).moves)


def test_a_drain_is_rejected_if_only_another_rack_has_room():
    scene = Scene("abcba", ("running",) * 5, ((4, 1, 2),), frozenset({4}))
    sizes = planner.Sizes({}, {("t", 0): GIB}, {}, {0: 0})
    (rejection,) = plan(scene, scene.world(), sizes).rejections
    assert "broker 0 lacks 1" in rejection


def test_a_deleted_topic_names_the_broker_that_it_waits_for():
    scene = Scene("abcba", ("down", *["running"] * 4), ((4, 1, 2),), frozenset({4}))
    world = scene.world(is_deleted=True)
    assert blocker(world, world.sets[0], 0, world.sets[0].partition(0)).description.startswith(
        "broker 0 to recover"
    )


@pytest.mark.parametrize(
    ("stored", "phases", "written"),
    [
        ('{"0":"a","1":"b"}', ("running", "running"), []),
        ('{"0":"a","1":"b"}', ("down without a Lease", "running"), []),
        ('{"0":"a","1":"b"}', ("running without its rack", "running"), []),
        ('{"0":"a","1":"b"}', ("running without its rack",) * 2, [None]),
        ('{"0":"z","1":"b"}', ("running", "running"), ['{"0":"a","1":"b"}']),
        ('{"0":"a","1":"b","2":"c"}', ("running", "running"), ['{"0":"a","1":"b"}']),
        ("[", ("running", "running"), ['{"0":"a","1":"b"}']),
    ],
    ids=["current", "lost Lease", "no operator", "racks removed", "moved", "scaled down", "malformed"],
)
def test_the_record_follows_the_leases(stored, phases, written):
    world = Scene("ab", phases).world()
    patches = record_racks(replace(world, state=replace(world.state, racks=stored)))
    assert [patch.operations[0].get("value") for patch in patches] == written
