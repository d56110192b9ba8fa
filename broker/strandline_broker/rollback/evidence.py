"""Detects that the cluster store has returned an older object than a broker already knows.

Epochs and stamps only ever rise in the store. If a broker knows a partition in leader epoch 8 and the store later
returns epoch 5, the store must have been restored from a backup. Such a finding is *evidence* of a rollback, and
`rollback.guard` acts on it.

Each function compares `known`, the broker's copy of an object, with `stored`, a version that the store returned later.
The result describes the evidence for log lines and status messages. An empty string means that there is no evidence,
which is always so if the broker has no copy. The functions do no I/O. See
docs/design/cluster.md#stamps-show-which-copy-is-old.
"""

from strandline_cluster.model import BrokerLease, ClusterState, PartitionSet
from strandline_cluster.views.lazy_partitions import LazyPartitions


def against_state(known: ClusterState | None, stored: ClusterState | None) -> str:
    """Return the evidence in the ClusterState, or an empty string. None means that the object does not exist.

    The era rises with each recovery from a rollback. The *bucket stamp*, with which brokers compare the age of the
    store and the bucket, also only rises.
    """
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
    """Return the evidence in any broker's Lease, or an empty string. `rollback.stamp` explains the stamp."""
    if known is None or stored.uid != known.uid:
        return ""
    if stored.transitions > known.transitions:
        # The Lease has a later holder, which counts its stamps from zero if it follows a downgrade.
        return ""
    if stored.stamp < known.stamp:
        return f"the Lease of broker {stored.broker_id} has an earlier stamp"
    return ""


def against_slice(known: PartitionSet | None, stored: PartitionSet) -> str:
    """Return the evidence in a PartitionSet, which is also called a slice of its topic, or an empty string.

    A broker decodes the partitions of a slice only if it has a replica there, and otherwise keeps them as
    `LazyPartitions`. It then compares only the topic epoch, and leaves the partitions to the brokers that host them.
    """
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
        # Every change raises the partition epoch, so two states in one epoch come from different histories. The identity
        # test only avoids a slower comparison.
        if after.partition_epoch == before.partition_epoch and after is not before and after != before:
            return f"partition {stored.topic_name}-{index} has another state in the same epoch"
    return ""
