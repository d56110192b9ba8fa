"""In a large cluster each slice stays within a group of brokers, unless racks or nodes need more."""

import random
from collections import Counter, defaultdict

import pytest

from strandline_cluster.model import SLICE_SIZE, BrokerIdentity
from strandline_cluster.partitions.broker_groups import GROUP_SIZE
from strandline_cluster.partitions.placement import Load, assign_replicas, with_factor


def fleet(count, rack=lambda number: f"rack-{number % 3}", node=lambda number: None):
    return [BrokerIdentity(number, 1, "up", rack(number), node=node(number)) for number in range(count)]


def place_topics(brokers, topics, partitions, factor=3, load=None):
    load = load if load is not None else Load()
    placed = []
    for _ in range(topics):
        placed.append(assign_replicas(partitions, factor, brokers, load=load))
        for replicas in placed[-1]:
            load.count(replicas)
    return placed, load


def brokers_of(partitions):
    return {broker_id for replicas in partitions for broker_id in replicas}


def test_a_broker_of_fifty_is_in_few_slices_and_has_few_peers():
    # Twelve partitions fill a group as a hundred do, and cost less.
    slices, load = place_topics(fleet(50), topics=50, partitions=12)
    assert max(len(brokers_of(partitions)) for partitions in slices) == GROUP_SIZE
    listed = Counter(broker_id for partitions in slices for broker_id in brokers_of(partitions))
    assert max(listed.values()) <= 1.25 * GROUP_SIZE / 50 * len(slices)
    peers = defaultdict(set)
    for replicas in (replicas for partitions in slices for replicas in partitions):
        assert len({broker_id % 3 for broker_id in replicas}) == 3
        for broker_id in replicas:
            peers[broker_id].update(replicas)
    assert max(map(len, peers.values())) < 2 * GROUP_SIZE
    for counts, mean in ((load.replicas, 36), (load.leaders, 12)):
        assert all(abs(counts[broker_id] - mean) <= 0.1 * mean for broker_id in range(50))


def test_a_cluster_below_two_groups_uses_all_brokers_for_a_slice():
    assert len(brokers_of(assign_replicas(23, 3, fleet(23)))) == 23
    assert len(brokers_of(assign_replicas(24, 3, fleet(24)))) == GROUP_SIZE


def test_a_restore_without_racks_gives_each_slice_of_a_topic_its_own_group():
    placed = assign_replicas(2 * SLICE_SIZE, 2, fleet(24, rack=lambda _: None))
    assert brokers_of(placed[:SLICE_SIZE]) == set(range(12))
    assert brokers_of(placed[SLICE_SIZE:]) == set(range(12, 24))


def test_added_partitions_and_replicas_stay_in_the_group():
    brokers = fleet(48)
    (first,), load = place_topics(brokers, topics=1, partitions=12, factor=2)
    group = brokers_of(first)
    assert brokers_of(assign_replicas(12, 2, brokers, load=load, near=group)) == group
    for replicas in first:
        grown = with_factor(replicas, 3, brokers, in_sync=replicas, load=load)
        assert min((grown[2] - replicas[0]) % 48, (replicas[0] - grown[2]) % 48) < GROUP_SIZE


@pytest.mark.parametrize(
    "brokers",
    [
        fleet(48, rack=lambda number: f"rack-{number // 16}"),
        fleet(48, rack=lambda _: "only", node=lambda number: f"node-{number // 16}"),
        fleet(48, rack=lambda _: None, node=lambda number: f"node-{number // 16}"),
        fleet(48, rack=lambda number: "small" if number == 40 else f"rack-{number % 2}"),
        fleet(48, rack=lambda _: None, node=lambda number: f"node-{max(number, 45)}"),
        random.Random(1).sample(fleet(60), 30),
    ],
    ids=["racks by id", "nodes by id", "no racks", "a tiny rack", "a huge node", "half are cordoned or gone"],
)
def test_racks_and_nodes_win_over_groups(brokers):
    domain = {broker.broker_id: broker.node or broker.rack for broker in brokers}
    slices, _ = place_topics(brokers, topics=8, partitions=12)
    for replicas in (replicas for partitions in slices for replicas in partitions):
        assert len({domain[broker_id] for broker_id in replicas}) == 3


def test_a_factor_above_the_group_size_uses_all_brokers():
    assert len(set(assign_replicas(1, GROUP_SIZE + 1, fleet(24))[0])) == GROUP_SIZE + 1
