"""A demotion never costs a partition its second copy, its minimum ISR or its leader."""

from itertools import product

import pytest

from strandline_cluster.model import BrokerIdentity, ReplicaRef
from strandline_cluster.partitions import transitions
from strandline_cluster.partitions.placement import new_partition

HEALTHY = {number: BrokerIdentity(number, 1, "first") for number in range(4)}


def demoted(broker_id, *, unreachable=False):
    return HEALTHY | {broker_id: HEALTHY[broker_id]._replace(demoted=True, unreachable=unreachable)}


@pytest.mark.parametrize(("factor", "min_isr"), list(product((1, 2, 3, 4), (1, 2, 3))))
def test_a_demoted_broker_leaves_only_an_isr_that_can_spare_it(factor, min_isr):
    for sick in range(factor):
        options = {"live": demoted(sick), "min_isr": min_isr}
        state = transitions.react(new_partition(range(factor), HEALTHY), **options).state
        leaving = transitions.removable_followers(state, **options)
        state = transitions.shrink_isr(state, out_of_sync=leaving, min_isr=min_isr)
        assert (sick in state.isr_ids) == (factor <= max(2, min_isr))
        assert (state.leader == sick) == (factor == 1)
        assert transitions.elect(state, prefer_first=True, **options).state is state


@pytest.mark.parametrize(
    ("writable", "min_isr", "leaving"), [(True, 1, ()), (False, 1, (1,)), (False, 2, ())]
)
def test_only_a_follower_that_can_write_awaits_the_demoted_one(writable, min_isr, leaving):
    live = demoted(2) | {1: HEALTHY[1]._replace(draining=True, writable=writable)}
    state = transitions.shrink_isr(new_partition(range(3), HEALTHY), out_of_sync=(2,), min_isr=min_isr)
    assert transitions.removable_followers(state, live=live, min_isr=min_isr) == leaving


def test_a_follower_that_cannot_write_leaves_before_one_that_shuts_down():
    live = HEALTHY | {
        1: HEALTHY[1]._replace(draining=True),
        2: HEALTHY[2]._replace(draining=True, writable=False),
    }
    assert transitions.removable_followers(new_partition(range(3), HEALTHY), live=live, min_isr=2) == (2,)


@pytest.mark.parametrize(("unreachable", "leader"), [(False, 0), (True, 1)])
def test_only_an_unreachable_leader_is_replaced_from_the_elr(unreachable, leader):
    alone = transitions.shrink_isr(new_partition(range(3), HEALTHY), out_of_sync=(1, 2), min_isr=2)
    assert (
        transitions.react(alone, live=demoted(0, unreachable=unreachable), min_isr=2).state.leader == leader
    )


def test_a_move_does_not_wait_for_a_demoted_replica_that_stays():
    moving = transitions.start_reassignment(new_partition(range(3), HEALTHY), (0, 3, 2))
    copied = transitions.with_isr(moving, [ReplicaRef(number, 1) for number in (0, 1, 3)], min_isr=2)
    assert not transitions.may_drop_old_replicas(copied, live=HEALTHY, min_isr=2)
    assert transitions.may_drop_old_replicas(copied, live=demoted(2), min_isr=2)


@pytest.mark.parametrize(
    ("replicas", "target"),
    [((0, 2), (1, 2)), ((0, 1, 2), (1, 2)), ((0, 1, 3), (0, 1, 2)), ((0, 1, 2), (0, 1, 3))],
)
def test_a_move_waits_only_for_a_demoted_broker_that_may_join(replicas, target):
    options = {"live": demoted(2), "min_isr": 1}
    moving = transitions.start_reassignment(new_partition(replicas, HEALTHY), target)
    others = [ReplicaRef(number, 1) for number in moving.replicas if number != 2]
    copied = transitions.with_isr(moving, others, min_isr=1)
    assert transitions.is_kept_out(copied, 2, **options) == transitions.may_drop_old_replicas(
        copied, **options
    )
