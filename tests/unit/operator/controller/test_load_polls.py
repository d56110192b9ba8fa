"""Which rounds of polls count towards an overload."""

import asyncio
import random
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.harness.cluster.support import partition_set
from tests.harness.operator.kubernetes.builders import cluster_of

from strandline_cluster.model import BrokerLease, BrokerPhase, PartitionState, ReplicaRef
from strandline_operator.controller.runtime.tier_poller import TierPoller
from strandline_operator.controller.world import group_sets

WINDOW_ROUNDS = 15


class PolledCluster:
    """Stands in for a controller, and for brokers with the given loads. A broker without load has no replicas."""

    def __init__(self, loads, **spec):
        self.loads, self.isr = loads, (0, 1, 2)
        self.leases = {b: BrokerLease(b, "a", 1, {}, state=BrokerPhase.RUNNING) for b in range(len(loads))}
        cluster = cluster_of({"replicas": len(loads), **spec})
        self.view = SimpleNamespace(cluster=cluster, state=None, leases=self.leases, rebalances=tuple)
        self.reports = self
        self._poller = TierPoller(self, self._fetch, rng=random.Random(0))

    def holds(self, broker_id):
        return self.leases[broker_id].held

    def live(self):
        return {broker_id: lease.identity for broker_id, lease in self.leases.items() if lease.held}

    def topics(self):
        state = PartitionState((0, 1, 2), tuple(ReplicaRef(b, 1) for b in self.isr), leader=0)
        return group_sets([partition_set(state)], {})

    def set_sizes(self, *_):
        pass

    def set_measurements(self, measurements):
        self.measurements = measurements

    async def _fetch(self, lease, _path):
        load = self.loads[lease.broker_id]
        body = {"load": load, "replicas": int(load > 0), "sizeBytes": 0, "busiest": [], "largest": []}
        return {"topics": [], "load": body}

    async def overloaded_after(self, rounds):
        for _ in range(rounds):
            await self._poller.poll()
            await asyncio.sleep(61)
        return self.measurements.overloaded


@pytest.mark.parametrize(
    ("failed", "back"),
    [({"incarnation": ""}, {"incarnation": "b"}), ({"writable": False}, {})],
    ids=["down", "hung disk"],
)
async def test_the_load_of_an_outage_and_of_catching_up_is_no_overload(failed, back):
    cluster = PolledCluster([0.9, 0.3, 0.1])
    lease = cluster.leases[2]
    cluster.leases[2], cluster.isr = replace(lease, **failed), (0, 1)
    assert await cluster.overloaded_after(WINDOW_ROUNDS + 2) == set()
    cluster.leases[2] = replace(lease, **back)
    assert await cluster.overloaded_after(WINDOW_ROUNDS + 2) == set()
    cluster.isr = (0, 1, 2)
    assert await cluster.overloaded_after(WINDOW_ROUNDS) == set()
    assert await cluster.overloaded_after(1) == {0}
    cluster.isr = (1, 2)
    assert await cluster.overloaded_after(1) == {0}, "an overloaded broker may fall behind"


async def test_a_drained_broker_does_not_lower_the_average():
    loads = [0.6, 0.6, 0.6, 0.0]
    assert await PolledCluster(loads).overloaded_after(WINDOW_ROUNDS + 1) == {0, 1, 2}
    assert await PolledCluster(loads, drainedBrokers=[3]).overloaded_after(WINDOW_ROUNDS + 1) == set()
