"""A leaving broker retires once nothing references it, and stays retired whatever happens to it."""

from pathlib import Path
from typing import Any

from tests.harness.brokers.in_process import Cluster, cluster, eventually, running, until

from strandline_broker.server.broker import Broker
from strandline_cluster.model import (
    CLUSTER_STATE,
    LEASE,
    PARTITION_SET,
    BrokerLease,
    PartitionState,
    derive_topic_id,
    lease_name,
    new_partition_set,
)


async def leave(made: Cluster, leaving_round: int) -> None:
    """Let broker 0 leave the cluster in that round."""
    state = await made.store.get(CLUSTER_STATE, "test")
    operations: Any = [{"op": "add", "path": "/spec/leaving", "value": {"0": {"round": leaving_round}}}]
    await made.store.patch_if(
        CLUSTER_STATE, "test", uid=state["metadata"]["uid"], tests=[], operations=operations
    )


async def lease(made: Cluster) -> BrokerLease:
    return BrokerLease.from_object(await made.store.get(LEASE, lease_name("test", 0)))


async def place(made: Cluster, broker: Broker, topic: str) -> None:
    """Let a late writer place a topic on the broker, and wait until it has heard of it."""
    own = broker.own_ref
    state = PartitionState((0,), (own,), 0, 1, (await lease(made)).incarnation)
    part = new_partition_set(
        cluster="test",
        topic_id=derive_topic_id("u", topic),
        topic_name=topic,
        slice_index=0,
        config={},
        partitions=(state,),
    )
    await made.store.create(PARTITION_SET, part.to_object())
    await until(lambda: broker.view.topic_by_name(topic) is not None)
    await broker.replica_manager.reconcile()


async def test_a_retired_broker_stays_so_until_its_round_is_over(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made:
        await until(lambda: made.controller.view.state is not None)
        await made.stop_controller()
        async with running(made) as broker:
            await leave(made, 1)
            await eventually(lambda: lease(made), lambda found: found.retired == 1)
            await place(made, broker, "late")
            assert broker.replicas.find("late", 0) is None

        del made.machines.disks[0]
        async with running(made) as broker:
            assert (await lease(made)).retired == 1, "an empty volume changes nothing"
            await place(made, broker, "later")
            assert list(broker.replicas) == []
            await leave(made, 2)
            await until(lambda: broker.replicas.find("later", 0) is not None)
            partition = broker.replicas.partition("later", 0)
            assert partition.is_leader, "it has to be emptied again"
