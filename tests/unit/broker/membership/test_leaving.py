"""Which brokers may receive replicas, and when a leaving broker may retire."""

import dataclasses

import pytest
from tests.harness.cluster.support import partition, partition_set

from strandline_broker.membership.leaving import is_retired, placement_obstacle, retirement_round
from strandline_cluster.model import (
    CLUSTER,
    BrokerLease,
    Cluster,
    ClusterState,
    Leaving,
    PartitionState,
    new_object,
)


def state(**leaving: Leaving) -> ClusterState:
    """Return the state of a cluster that some brokers leave, `b4=Leaving(1)`."""
    return ClusterState("dev", leaving={int(name[1:]): entry for name, entry in leaving.items()})


@pytest.mark.parametrize(
    ("named", "may"),
    [
        (partition(0, 1), True),
        (partition(0, 4), False),
        (partition(0, 1, target=(1, 4)), False),
        (partition(0, 1, 4, removing=(4,)), False),
    ],
    ids=["elsewhere", "a replica", "to be one", "on its way out"],
)
@pytest.mark.parametrize("deleted", [False, True])
def test_a_broker_retires_when_nothing_names_it(named: PartitionState, *, may: bool, deleted: bool) -> None:
    sets = [partition_set(partition(0)), partition_set(partition(1), named)]
    sets = [dataclasses.replace(part, deleting=deleted) for part in sets]
    assert retirement_round(state(b4=Leaving(7)), 4, sets) == (7 if may else 0)


def test_a_broker_that_stays_never_retires() -> None:
    assert retirement_round(state(b4=Leaving(7)), 3, []) == 0
    assert retirement_round(None, 3, []) == 0


@pytest.mark.parametrize(
    ("known", "retired", "idle"),
    [
        (state(b4=Leaving(2)), 2, True),
        (state(b4=Leaving(3)), 2, False),
        (state(b4=Leaving(2)), 0, False),
        (state(b3=Leaving(2)), 2, False),
        (state(b4=Leaving(2, removing=True)), 0, True),
        (None, 2, True),
        (None, 0, False),
    ],
    ids=[
        "this round",
        "another",
        "never",
        "stays after all",
        "its Lease was lost",
        "not known",
        "not known, never",
    ],
)
def test_how_long_a_retired_broker_takes_no_role(
    known: ClusterState | None, retired: int, *, idle: bool
) -> None:
    assert is_retired(known, 4, retired) is idle


@pytest.mark.parametrize(
    ("broker_id", "runs", "holds", "why"),
    [
        (0, True, False, ""),
        (0, False, False, ""),
        (1, True, False, "is cordoned (spec.cordonedBrokers of the Cluster)"),
        (1, True, True, ""),
        (2, True, True, "is drained (spec.drainedBrokers of the Cluster)"),
        (4, True, False, ""),
        (4, False, False, "was removed: the Cluster has 4 brokers"),
        (5, True, True, "is leaving the Cluster (spec.replicas)"),
    ],
)
def test_the_reasons_why_a_broker_cannot_receive_replicas(
    broker_id: int, *, runs: bool, holds: bool, why: str
) -> None:
    spec = {"replicas": 4, "cordonedBrokers": [1], "drainedBrokers": [2]}
    cluster = Cluster.from_object(new_object(CLUSTER, "dev", spec))
    lease = BrokerLease(broker_id, "i" if runs else "", 1, {})
    assert placement_obstacle(broker_id, cluster, state(b5=Leaving(1)), lease, holds=holds) == why
    assert placement_obstacle(broker_id, None, None, lease) == "", (
        "nothing is known that speaks against anybody"
    )
