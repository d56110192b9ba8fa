"""Helpers for replica tests: partitions on simulated disks, partition states, and single-replica leaders."""

from strandline_broker.replica.partition import Partition
from strandline_cluster.model import PartitionState, ReplicaRef


def state_of(
    *isr: tuple[int, int],
    leader: int = 0,
    epoch: int = 1,
    partition_epoch: int = 0,
    replicas: tuple[int, ...] = (),
    recovering: bool = False,
) -> PartitionState:
    """Return a partition state with the ISR `isr`, given as (broker, generation) pairs."""
    members = tuple(ReplicaRef(*member) for member in isr)
    return PartitionState(
        replicas=replicas or tuple(ref.broker_id for ref in members),
        isr=members,
        leader=leader,
        leader_epoch=epoch,
        leader_incarnation="i",
        partition_epoch=partition_epoch,
        recovering=recovering,
    )


def lead_alone(partition: Partition, epoch: int, broker_id: int = 0) -> None:
    """Make this broker the leader and only replica of the partition."""
    partition.lead(ReplicaRef(broker_id, 1), state_of((broker_id, 1), leader=broker_id, epoch=epoch), 1, 0.0)
