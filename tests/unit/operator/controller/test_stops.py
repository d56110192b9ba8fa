"""The rules of `reason_to_wait` that the scenarios in tests/cluster/scaling do not reach."""

import pytest

from strandline_cluster.model import BrokerIdentity
from strandline_operator.controller.brokers.stops import Cause, Facts, Stop, reason_to_wait

LIVE = {broker_id: BrokerIdentity(broker_id, 1, "a") for broker_id in range(3)}
DELAYS = [
    {"unschedulable_ids": [3]},
    {"unscheduled_since_ms": {3: 0}},
    {"leaseless_since_ms": {3: 0}},
    {"dns_failing_since_ms": 0},
    {"cordoned_since_ms": {"node-1": 0}},
]


def cause(stop, broker_id, **facts):
    wait = reason_to_wait(stop, broker_id, Facts(live=LIVE, **facts))
    return wait.cause if wait is not None else None


@pytest.mark.parametrize("facts", DELAYS, ids=lambda facts: next(iter(facts)))
def test_only_the_restart_of_a_serving_broker_waits(facts):
    assert cause(Stop.RESTART, 0, **facts) is not None
    assert cause(Stop.RESTART, 0, idle_ids=[0], **facts) is None
    assert cause(Stop.REMOVAL, 0, **facts) is None


@pytest.mark.parametrize(
    ("facts", "limit_ms"),
    [(DELAYS[1], 60_000), (DELAYS[2], 300_000), (DELAYS[3], 300_000), (DELAYS[4], 180_000)],
)
def test_a_limited_wait_ends_at_its_limit(facts, limit_ms):
    assert cause(Stop.RESTART, 0, now_ms=limit_ms - 1, **facts) is not None
    assert cause(Stop.RESTART, 0, now_ms=limit_ms, **facts) is None


def test_the_repair_of_an_unready_broker_does_not_yield_to_the_drain_that_waits_for_it():
    facts = {"unready_ids": [0], "may_restart_unready": True, "cordoned_since_ms": {"node-1": 0}}
    assert cause(Stop.RESTART, 0, **facts) is None
    assert cause(Stop.RESTART, 1, **facts) is Cause.UNREADY_BROKER


def test_a_new_address_closes_the_budget_even_beside_an_idle_pod():
    assert cause(Stop.EVICTION, None, idle_ids=[3], leaseless_since_ms={4: 0}) is None
    assert cause(Stop.EVICTION, None, idle_ids=[3], new_address_ids=[1]) is Cause.NEW_ADDRESS


def test_a_removal_names_lost_partitions_before_the_brokers_own_progress():
    assert cause(Stop.REMOVAL, 2, unretired_ids=[2], has_lost_partitions=True) is Cause.LOST_PARTITIONS
    assert cause(Stop.REMOVAL, 2, unretired_ids=[2], assigned_ids=[2]) is Cause.ASSIGNED_REPLICAS
    assert cause(Stop.REMOVAL, 2, unretired_ids=[2]) is Cause.RETIREMENT
    assert cause(Stop.REMOVAL, 2, unretired_ids=[1], assigned_ids=[1]) is None
