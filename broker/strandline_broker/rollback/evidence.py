"""Compares an object that a broker has known with a version that the store returned later (design section 11.4). Pure.

Each function returns a clause that says why the stored version cannot be a successor of the known one, or an empty string.
"""

from __future__ import annotations

from strandline_cluster.lazy_partitions import LazyPartitions
from strandline_cluster.model import BrokerLease, ClusterState, PartitionSet


def against_state(known: ClusterState | None, stored: ClusterState | None) -> str:
    """Compare two versions of the ClusterState. None means that the object does not exist."""
    if known is None:
        return ""
    if stored is None:
        return "the ClusterState is missing"
    if stored.uid != known.uid:
        return "the ClusterState was created again"
    if stored.recovery.era < known.recovery.era:
        return "the ClusterState predates the last recovery"
    if stored.bucket_stamp < known.bucket_stamp:
        return "the ClusterState has an earlier bucket stamp"
    return ""


def against_lease(known: BrokerLease | None, stored: BrokerLease) -> str:
    """Compare two versions of any broker's Lease."""
    if known is None or stored.uid != known.uid:
        return ""
    if stored.transitions > known.transitions:
        # The Lease has a later holder, which counts its stamps from zero if it follows a downgrade.
        return ""
    if stored.stamp < known.stamp:
        return f"the Lease of broker {stored.broker_id} has an earlier stamp"
    return ""


def against_slice(known: PartitionSet | None, stored: PartitionSet) -> str:
    """Compare two versions of a PartitionSet. Only the brokers that have replicas in it compare its partitions."""
    if known is None or known is stored:
        return ""
    if stored.topic_epoch < known.topic_epoch:
        return f"topic {stored.topic_name} has an earlier topic epoch"
    if isinstance(known.partitions, LazyPartitions) and isinstance(stored.partitions, LazyPartitions):
        return ""  # this broker has no replica in either version
    pairs = zip(known.partitions, stored.partitions, strict=False)
    for index, (before, after) in enumerate(pairs, known.first_partition):
        if after.leader_epoch < before.leader_epoch or after.partition_epoch < before.partition_epoch:
            return f"partition {stored.topic_name}-{index} has an earlier epoch"
        if after.partition_epoch == before.partition_epoch and after is not before and after != before:
            return f"partition {stored.topic_name}-{index} has another state in the same epoch"
    return ""
