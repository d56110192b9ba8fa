"""Decides whether a broker that is being taken out of service may still receive replicas, lead or follow.

A broker is *leaving* when the Cluster was scaled down below its id. A *drained* broker stays but may have no replicas,
and a *cordoned* broker keeps its replicas but gets no new ones. A leaving broker is *retired* once it has promised to
neither lead nor follow. The functions here only read the cluster's objects, and do no I/O.

A broker leaves in steps that alternate between the controller and the broker (docs/design/control-loop.md#scaling). Each
step is stored before the next begins, so either process can resume after a crash:

    in use ──the controller stores `Leaving`──▶ emptied ──no partition lists it: the broker stores `retired`──▶ retired
    retired ──a later list confirms that: the controller stores `removing`──▶ may be removed
    retired ──a partition lists it again: the controller stores another round──▶ emptied

A *removal round* numbers one attempt to leave, so that a retirement from an earlier attempt does not count for a later one.

A delayed write can place a replica on a leaving broker at any time, because no write can test a PartitionSet and a
ClusterState together. A retired broker therefore neither leads nor follows, even if a partition lists it. That way it
cannot acknowledge a record that its removal would lose.
"""

from typing import TYPE_CHECKING

from strandline_cluster.views.lazy_partitions import may_list

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_cluster.model import (
        BrokerLease,
        Cluster,
        ClusterState,
        PartitionSet,
        PartitionState,
    )


def has_replica_on(state: PartitionState, broker_id: int) -> bool:
    """Whether a broker is among a partition's current or requested replicas."""
    return broker_id in state.replicas or broker_id in state.target


def retirement_round(
    state: ClusterState | None, broker_id: int, partition_sets: Iterable[PartitionSet]
) -> int:
    """Return the round in which a leaving broker may retire, or 0 if it is not leaving or a partition still lists it.

    `partition_sets` must include those of deleted topics, because these can be undeleted with their records.
    """
    entry = state.leaving.get(broker_id) if state is not None else None
    if entry is None:
        return 0
    for part in partition_sets:
        # `may_list` is a cheap test that saves decoding the partitions of a set that cannot mention the broker.
        if not may_list(part, broker_id):
            continue
        if any(has_replica_on(partition, broker_id) for partition in part.partitions):
            return 0
    return entry.round


def is_retired(state: ClusterState | None, broker_id: int, retired: int) -> bool:
    """Whether a broker must neither lead nor follow. `retired` is the round in which it retired, or 0 for never.

    Retirement ends only when the ClusterState shows that the broker is no longer leaving, or that a new round has begun. It
    does not end while the ClusterState is unknown.
    """
    if state is None:
        return retired > 0
    entry = state.leaving.get(broker_id)
    return entry is not None and (entry.removing or entry.round == retired)


def placement_obstacle(
    broker_id: int,
    cluster: Cluster | None,
    state: ClusterState | None,
    lease: BrokerLease | None,
    *,
    holds: bool = False,
) -> str:
    """Return why a broker must not be assigned a replica of a partition, or "" if it may.

    The text continues a sentence that begins with the broker, as in "broker 3 is drained (...)". `lease` is the broker's
    Lease, if it has one. Set `holds` if the broker already has a replica of the partition, because a cordoned broker may
    keep that replica.
    """
    if state is not None and broker_id in state.leaving:
        return "is leaving the Cluster (spec.replicas)"
    if cluster is None:
        return ""
    if broker_id in cluster.drained:
        return "is drained (spec.drainedBrokers of the Cluster)"
    if broker_id in cluster.cordoned and not holds:
        return "is cordoned (spec.cordonedBrokers of the Cluster)"
    if broker_id >= cluster.replicas and (lease is None or not lease.held):
        return f"was removed: the Cluster has {cluster.replicas} brokers"
    return ""
