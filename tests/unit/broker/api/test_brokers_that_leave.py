"""A client cannot assign a replica to a broker that is leaving, cordoned, drained or removed."""

from typing import Any

import pytest
from tests.harness.api.support import CLUSTER_NAME, add_topic, broker, lease, led, partition_set
from tests.harness.api.topic_requests import assignments, create, grow, make, reassign, topic, wish
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import CLUSTER_STATE, LEASE, ClusterState
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(run_with_virtual_threads)


SPEC = {"replicas": 4, "cordonedBrokers": [1], "drainedBrokers": [2]}
REFUSED = ErrorCode.INVALID_REPLICA_ASSIGNMENT


async def leave(fake: Any, broker_id: int) -> None:
    """Let the cluster state say that a broker leaves."""
    state = ClusterState.from_object(await fake.store.get(CLUSTER_STATE, CLUSTER_NAME))
    operations = [{"op": "add", "path": "/spec/leaving", "value": {str(broker_id): {"round": 1}}}]
    await fake.store.patch_if(CLUSTER_STATE, CLUSTER_NAME, uid=state.uid, tests=[], operations=operations)
    await fake.view.wait_until(lambda view: view.state.leaving, 10)


@pytest.mark.parametrize(
    ("broker_id", "why"),
    [
        (1, "broker 1, which is cordoned (spec.cordonedBrokers of the Cluster)."),
        (2, "broker 2, which is drained (spec.drainedBrokers of the Cluster)."),
        (3, "broker 3, which is leaving the Cluster (spec.replicas)."),
        (4, "broker 4, which was removed: the Cluster has 4 brokers."),
    ],
)
async def test_every_kind_of_assignment_is_rejected(broker_id: int, why: str) -> None:
    async with broker(brokers=4, cluster=SPEC) as fake:
        await fake.store.create(LEASE, lease(4, held=False))
        await make(fake, "t")
        await leave(fake, 3)
        (created,) = await create(fake, topic("new", -1, -1, assignments=assignments((broker_id,))))
        assert (created.error_code, created.error_message.endswith(why)) == (REFUSED, True)
        grown = (await grow(fake, wish("t", 3, (broker_id,))))["t"]
        assert (grown.error_code, grown.error_message.endswith(why)) == (REFUSED, True)
        code, message = (await reassign(fake, {("t", 0): (broker_id,)}))["t", 0]
        assert (code, str(message).endswith(why)) == (REFUSED, True)


async def test_a_cordoned_broker_may_keep_what_it_has() -> None:
    async with broker(brokers=4, cluster=SPEC) as fake:
        await add_topic(fake, partition_set("t", [led(1, 0)]))
        results = await reassign(fake, {("t", 0): (3, 1)})
        assert results["t", 0] == (ErrorCode.NONE, None)
