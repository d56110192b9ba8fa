"""What `strandline scale --wait` prints while only deleted topics are left on a leaving broker."""

from dataclasses import replace

import pytest
from tests.harness.api.support import led, partition_set

from strandline_cli.store.scale_progress import Snapshot
from strandline_cluster.model import CLUSTER, BrokerLease, BrokerPhase, Cluster, new_object

BLOCKED = "emptying broker 1: partitions of deleted topics left to move: 1; waiting for a leader of t-0"


@pytest.mark.parametrize(
    ("reported", "printed"), [("", "moving deleted topics off broker 1"), (BLOCKED, BLOCKED)]
)
def test_the_progress_names_deleted_topics(reported, printed):
    status = {"conditions": [{"type": "Rebalancing", "message": reported}]}
    cluster = Cluster.from_object({**new_object(CLUSTER, "dev", {"replicas": 1}), "status": status})
    leases = {number: BrokerLease(number, "a", 1, {}, state=BrokerPhase.RUNNING) for number in (0, 1)}
    hidden = replace(partition_set("t", [led(1)]), deleting=True)
    assert Snapshot(cluster, None, leases, [], [hidden]).unfinished() == printed
