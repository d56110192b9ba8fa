"""The newer leaders that a broker has learned from other brokers, while it could not read the cluster store.

Such a *successor* only redirects requests. It is never saved, and the broker takes no role from it, because only the
store's state is protected against rollbacks. An entry has no effect once the view has reached its leader epoch.
"""

from dataclasses import replace
from typing import NamedTuple
from uuid import UUID

from strandline_cluster.model import NO_LEADER, PartitionState


class Successor(NamedTuple):
    """A partition's leader according to another broker."""

    leader: int
    leader_epoch: int


def is_successor(reported: Successor, known: PartitionState, own_id: int) -> bool:
    """Return whether another broker leads a partition in a higher epoch than the `known` one."""
    return reported.leader not in (NO_LEADER, own_id) and reported.leader_epoch > known.leader_epoch


class Successors:
    """At most one successor for each partition that this broker has led, by topic id and partition index."""

    def __init__(self) -> None:
        self._by_partition: dict[tuple[UUID, int], Successor] = {}
        self.version = 0
        """Increases with every change, so that cached responses can be invalidated."""

    def partitions(self) -> list[tuple[UUID, int]]:
        """Return the partitions that have a successor."""
        return list(self._by_partition)

    def record(self, topic_id: UUID, index: int, successor: Successor) -> None:
        """Record a leader for which `is_successor` is true."""
        self._by_partition[topic_id, index] = successor
        self.version += 1

    def clear(self) -> None:
        """Forget all successors."""
        if self._by_partition:
            self._by_partition.clear()
            self.version += 1

    def redirect(self, topic_id: UUID, index: int, state: PartitionState) -> PartitionState:
        """Return a partition's state with the newest known leader. Never base a role or a write on the result."""
        if not self._by_partition:
            return state
        successor = self._by_partition.get((topic_id, index))
        if successor is None or successor.leader_epoch <= state.leader_epoch:
            return state
        return replace(state, leader=successor.leader, leader_epoch=successor.leader_epoch)
