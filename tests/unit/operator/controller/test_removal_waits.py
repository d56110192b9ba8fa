"""A reassignment that only removes replicas keeps them while they may have the last good copy of a record."""

from dataclasses import replace
from unittest.mock import Mock
from uuid import UUID

import pytest

from strandline_cluster.model import BrokerIdentity, PartitionState, ReplicaRef
from strandline_operator.controller.brokers.elections import Elections
from strandline_operator.controller.brokers.reassignments import blocker
from strandline_operator.controller.status.health import Health, MovingState, Report, Reported
from strandline_operator.controller.world import World

SETS = Mock(topic_name="orders", topic_id=UUID(int=1))
LIVE = (BrokerIdentity(0, 1, "a"), BrokerIdentity(1, 1, "b"))
SHRINKING = PartitionState(
    replicas=(0, 1),
    leader=0,
    leader_incarnation="a",
    leader_epoch=1,
    partition_epoch=7,
    isr=(ReplicaRef(0, 1), ReplicaRef(1, 1)),
    removing=(1,),
)
POLLED = Health(is_polled=True)


def with_damage(*broker_ids):
    problems = [
        Reported(0, broker_id, "ReplicaDamaged", SETS.topic_id, (0,), "", "") for broker_id in broker_ids
    ]
    return Health.of([Report(tuple(problems))])


def confirmed(partition_epoch):
    return replace(POLLED, move_waits={MovingState(SETS.topic_id, 0, partition_epoch): None})


def advance(world, state=SHRINKING):
    elections = Elections(world, Mock(advance=lambda sets, number, state: state))
    return elections._advance(SETS, Mock(min_insync_replicas=1), 0, state)


@pytest.mark.parametrize(
    ("health", "awaited"),
    [
        (with_damage(0), "the repair of orders-0 on broker 0"),
        (POLLED, "broker 0 to confirm that orders-0 can drop replicas"),
        (confirmed(6), "broker 0 to confirm that orders-0 can drop replicas"),
    ],
    ids=["damaged remaining copy", "no report yet", "report on an earlier state"],
)
def test_the_removal_waits_and_names_its_reason(health, awaited):
    world = World("demo", 0, live=LIVE, health=health)
    assert advance(world).replicas == (0, 1)
    assert blocker(world, SETS, 0, SHRINKING).description == awaited


@pytest.mark.parametrize(
    "health",
    [
        confirmed(7),
        with_damage(1),
        with_damage(0, 1),
        replace(POLLED, silent=frozenset({0})),
    ],
    ids=["confirmed", "damaged dropped copy", "no good copy", "silent leader"],
)
def test_the_removal_proceeds(health):
    assert advance(World("demo", 0, live=LIVE, health=health)).replicas == (0,)


def test_a_replica_outside_the_isr_is_dropped_without_a_report():
    state = replace(SHRINKING, isr=SHRINKING.isr[:1])
    assert advance(World("demo", 0, live=LIVE[:1], health=POLLED), state).replicas == (0,)
