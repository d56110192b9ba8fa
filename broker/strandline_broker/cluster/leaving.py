"""Brokers that a Cluster is to lose, or that are to hold less: who takes no new replicas, and who takes no role. Pure.

A broker leaves in steps that controller and broker take in turn (design section 4, "Scaling"). Each step is stored before
the next one begins, so that whoever dies in between goes on where it was:

    in use ──the controller stores `Leaving`──▶ emptied ──nothing names it: the broker stores `retired`──▶ retired
    retired ──a later list names it nowhere: the controller stores `removing`──▶ may be removed
    retired ──something names it after all: the controller stores another round──▶ emptied

A late writer can place a replica on a leaving broker at any time, because no write can test a PartitionSet and a
ClusterState together. So a retired broker leads and copies nothing, whatever names it: it cannot acknowledge a record that
its removal would lose.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_broker.cluster.model import (
        BrokerLease,
        Cluster,
        ClusterState,
        PartitionSet,
        PartitionState,
    )


def names(state: PartitionState, broker_id: int) -> bool:
    """Whether a partition has a replica on a broker, or is to have one."""
    return broker_id in state.replicas or broker_id in state.target


def retirement_round(
    state: ClusterState | None, broker_id: int, partition_sets: Iterable[PartitionSet]
) -> int:
    """Return the round in which a broker that serves nothing may retire: it leaves, and nothing names it. 0 for none.

    `partition_sets` are all that there are, also of deleted topics: these may be brought back with their records.
    """
    entry = state.leaving.get(broker_id) if state is not None else None
    if entry is None or any(names(one, broker_id) for part in partition_sets for one in part.partitions):
        return 0
    return entry.round


def is_retired(state: ClusterState | None, broker_id: int, retired: int) -> bool:
    """Whether a broker that retired in the round `retired` (0: never) leads and copies nothing now, whatever names it.

    Its retirement ends when the store says so: the broker leaves no more, or has to come back for another round. A
    ClusterState that is not known ends nothing.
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
    """Return why a broker must not stand in an assignment, as the end of a sentence; empty where it may.

    `lease` is the broker's. `holds`: it has a replica of the partition already, which a cordoned broker may keep.
    """
    if state is not None and broker_id in state.leaving:
        return "is leaving the Cluster (spec.replicas)"
    if cluster is None:
        return ""
    if broker_id in cluster.drained:
        return "is to hold no replicas (spec.drainedBrokers of the Cluster)"
    if broker_id in cluster.cordoned and not holds:
        return "takes no new replicas (spec.cordonedBrokers of the Cluster)"
    if broker_id >= cluster.replicas and (lease is None or not lease.held):
        return f"is gone: the Cluster has {cluster.replicas} brokers"
    return ""
