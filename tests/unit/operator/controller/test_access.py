"""A Cluster with authorization reports brokers that do not enforce it."""

from __future__ import annotations

from typing import Any

import pytest

from strandline_cluster.model import CLUSTER, BrokerLease, Cluster, new_object
from strandline_operator.controller.status.partition_counts import Tally
from strandline_operator.controller.status.summaries import cluster_status
from strandline_operator.controller.world import World


def ready(authorization: Any, *obeying: bool) -> tuple[str, str]:
    """Return the Cluster's condition about rules, empty for none, and what `Ready` says."""
    spec = {"replicas": len(obeying), **({"authorization": authorization} if authorization else {})}
    leases = {
        number: BrokerLease(number, "i", 1, {}, obeys_rules=obeys) for number, obeys in enumerate(obeying)
    }
    world = World(
        "demo",
        0,
        cluster=Cluster.from_object(new_object(CLUSTER, "demo", spec)),
        live=tuple(lease.identity for lease in leases.values()),
        alive=frozenset(leases),
        leases=leases,
    )
    found = {one["type"]: one["message"] for one in cluster_status(world, Tally(), ())["conditions"]}
    return found.get("AccessRulesIgnored", ""), found["Ready"]


@pytest.mark.parametrize(
    ("authorization", "obeying", "named"),
    [
        (None, (False, False), ""),
        ({"type": "simple"}, (True, True), ""),
        ({"type": "simple"}, (True, False), "broker 1"),
        ({"type": "simple"}, (False, False), "brokers 0 and 1"),
    ],
)
def test_brokers_that_ignore_rules_are_named(
    authorization: Any, obeying: tuple[bool, ...], named: str
) -> None:
    condition, message = ready(authorization, *obeying)
    assert condition.startswith(named)
    assert bool(condition) == bool(named)
    assert (condition in message) if named else "but" not in message
