"""The rules for a broker that runs although its Lease has expired. Broker 0 leads in all these tests."""

from itertools import combinations, product
from uuid import UUID

import pytest

from strandline_cluster.model import BrokerIdentity, PartitionState, ReplicaRef
from strandline_cluster.partitions.transitions import FollowerProgress, keep_disconnected, may_join_isr, react
from strandline_cluster.views.successors import Successor, Successors, is_successor

BROKERS = (0, 1, 2)


def partition(isr, elr=()):
    return PartitionState(
        replicas=BROKERS,
        leader=0,
        leader_incarnation="a",
        leader_epoch=4,
        partition_epoch=9,
        isr=tuple(ReplicaRef(broker_id, 1) for broker_id in isr),
        elr=tuple(ReplicaRef(broker_id, 1) for broker_id in elr),
    )


def brokers(broker_ids):
    return {broker_id: BrokerIdentity(broker_id, 1, "a") for broker_id in broker_ids}


def subsets(items):
    return [subset for size in range(len(items) + 1) for subset in combinations(items, size)]


def decide(state, live, disconnected, min_isr):
    serving = brokers([*live, *disconnected])
    kept = keep_disconnected(state, live=brokers(live), serving=serving, min_isr=min_isr)
    return kept or react(state, live=brokers(live), min_isr=min_isr, unclean_allowed=True).state


@pytest.mark.parametrize(
    ("state", "live", "disconnected", "leader", "isr"),
    [
        pytest.param(partition([0, 1, 2]), [0, 1], [2], 0, (0, 1), id="a spare follower leaves"),
        pytest.param(partition([0, 1, 2]), [0], [2], 0, (0, 2), id="a needed follower stays"),
        pytest.param(partition([0, 1, 2]), [1, 2], [0], 1, (1, 2), id="a spare leader is replaced"),
        pytest.param(partition([0, 1]), [1, 2], [0], 0, (0, 1), id="a needed leader stays"),
        pytest.param(partition([0, 1, 2]), [1], [0], 1, (1,), id="a blocked leader is replaced"),
        pytest.param(partition([0], elr=[1]), [1], [0], 1, (1,), id="an eligible replica succeeds"),
        pytest.param(partition([0]), [1, 2], [0], 0, (0,), id="an unclean candidate is no successor"),
        pytest.param(partition([0, 1, 2]), [2], [1], 2, (2,), id="a disconnected broker is not elected"),
    ],
)
def test_a_disconnected_broker_keeps_the_roles_that_others_cannot_take(
    state, live, disconnected, leader, isr
):
    decided = decide(state, live, disconnected, min_isr=2)
    assert (decided.leader, tuple(decided.isr_ids)) == (leader, isr)


@pytest.mark.parametrize("min_isr", [1, 2, 3])
def test_a_leader_adds_a_disconnected_follower_exactly_if_the_controller_keeps_it(min_isr):
    for isr in ([0], [0, 1]):
        joins = may_join_isr(
            partition(isr),
            FollowerProgress(2, 1, fetched_epoch=4, log_end=0),
            live=brokers(BROKERS),
            high_watermark=0,
            epoch_start=0,
            min_isr=min_isr,
            disconnected=[2],
        )
        assert joins == (2 in decide(partition([*isr, 2]), [0, 1], [2], min_isr).isr_ids)


def serving_brokers():
    """Yield every combination of brokers that are dead, unchanged, draining, restarted or have a new log."""
    variants = [
        (
            None,
            broker,
            broker._replace(draining=True),
            broker._replace(incarnation="b"),
            broker._replace(generation=2),
        )
        for broker in brokers(BROKERS).values()
    ]
    for choice in product(*variants):
        yield {broker.broker_id: broker for broker in choice if broker is not None}


@pytest.mark.parametrize("min_isr", [1, 2, 3])
def test_the_model_checker_covers_every_decision_about_disconnected_brokers(min_isr):
    """The model checker applies `react` to every set of live brokers, each of which may or may not be draining."""
    states = [
        partition([0, *isr], elr) for isr in subsets([1, 2]) for elr in subsets(sorted({1, 2} - {*isr}))
    ]
    for state, serving in product(states, serving_brokers()):
        views = [{broker_id: serving[broker_id] for broker_id in subset} for subset in subsets(serving)]
        explored = {state}
        for view in views:
            staying = {broker_id: broker._replace(draining=False) for broker_id, broker in view.items()}
            explored.add(react(state, live=staying, min_isr=min_isr).state)
        for live, keep_all in product(views, (False, True)):
            kept = keep_disconnected(
                state, live=live, serving=serving, min_isr=min_isr, keep_all_followers=keep_all
            )
            assert kept is None or kept in explored


@pytest.mark.parametrize(
    ("leader", "epoch", "expected"),
    [(1, 5, True), (1, 4, False), (1, 3, False), (-1, 5, False), (0, 5, False)],
)
def test_a_successor_is_another_leader_in_a_higher_epoch(leader, epoch, expected):
    assert is_successor(Successor(leader, epoch), partition([0, 1]), own_id=0) == expected


def test_a_successor_applies_only_to_its_topic_id_and_to_older_epochs():
    successors, state = Successors(), partition([0, 1])
    successors.record(UUID(int=1), 0, Successor(1, 5))
    successors.record(UUID(int=1), 1, Successor(1, 4))
    assert successors.redirect(UUID(int=1), 0, state).leader == 1
    assert successors.redirect(UUID(int=1), 1, state) is state
    assert successors.redirect(UUID(int=2), 0, state) is state
