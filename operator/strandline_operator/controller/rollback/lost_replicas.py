"""Partitions whose eligible replicas have all lost their logs, and the acceptance of that loss. Pure.

A user's topic continues with `unclean.leader.election.enable`. An internal topic has no Topic on which to set that, so the
status names an incident, which an administrator accepts on the Cluster. See
docs/design/cluster.md#a-loss-belongs-to-one-log.
"""

import zlib

from strandline_cluster.model import NO_LEADER, PartitionSet, PartitionState
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.partitions.transitions import Live, replaced_logs


def has_lost_all(state: PartitionState, live: Live) -> bool:
    """Return whether every member of the ISR and the ELR is alive without its log, so that waiting cannot help."""
    eligible_count = len(state.isr) + len(state.elr)
    return eligible_count > 0 and len(replaced_logs(state, live)) == eligible_count


def loss_incident(slice_: PartitionSet, live: Live) -> str | None:
    """Return the name of the loss in a slice of an internal topic, if there is one. A later loss has another name."""
    if slice_.topic_name not in INTERNAL_TOPICS:
        return None
    epochs = [
        (number, state.leader_epoch)
        for number, state in enumerate(slice_.partitions, slice_.first_partition)
        if state.leader == NO_LEADER and has_lost_all(state, live)
    ]
    if not epochs:
        return None
    checksum = zlib.crc32(f"{slice_.topic_id}{epochs}".encode())
    return f"loss-{checksum:08x}"
