"""Shows without the cluster store that no leader was replaced during a tail's attempt.

A deposed leader may not know of its successor, and would cut a log that lacks the newest records. But the successor is one
of the replicas, and serves only after its own view has shown the election. If the views of all replicas still agree with
the writer's after the cut, no successor has accepted a record. The brokers compare digests instead of whole views.

The same holds for a new topic, whose leader can be any broker. A digest therefore includes the brokers that hold a Lease,
and all of them must send one.

The writer lists the store after all if a broker has not responded, a view is frozen, a digest differs, or a commit lacks
its marker in a topic that the writer does not know. The digests cannot show a broker that has registered while the views
of all others lag. A tail then omits the topics that are only on that broker, but it splits no transaction, because a
coordinator can send a marker only to a leader that its view has.

See docs/design/backup.md#taking-a-tail.
"""

import hashlib
from typing import TYPE_CHECKING

from strandline_cluster.views.lazy_partitions import in_steps

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from strandline_cluster.model import PartitionSet
    from strandline_cluster.views.view import ClusterView


def may_skip_list(expected: str, digests: Mapping[int, str], needed_brokers: Collection[int]) -> bool:
    """Return whether the digests rule out a new leader.

    `expected` is the writer's digest from the start of the attempt. `digests` has those from Release, by broker id.
    """
    has_every_broker = all(broker_id in digests for broker_id in needed_brokers)
    return bool(expected) and has_every_broker and all(digest == expected for digest in digests.values())


def registered_brokers(view: ClusterView) -> frozenset[int]:
    """Return the brokers that hold their Leases, and so may be running."""
    return frozenset(broker_id for broker_id, lease in view.leases.items() if lease.held)


class LeaderDigests:
    """Calculates the digests for one view. It reads only the slices that have changed since the last time."""

    def __init__(self, view: ClusterView) -> None:
        self._view = view
        # The slices of the last calculation by name, each with its digest.
        self._known: dict[str, tuple[PartitionSet, int]] = {}

    async def of_view(self) -> str:
        """Return the digest of the view as it is now, or an empty string if the view is frozen."""
        view = self._view
        if view.is_frozen:
            return ""
        slices = (part for part in view.partition_sets() if part.topic_id not in view.purged_ids)
        return await self.of(slices, registered_brokers(view))

    async def of(self, slices: Iterable[PartitionSet], broker_ids: frozenset[int]) -> str:
        """Return the digest of these slices and registered brokers, whatever their order."""
        current: dict[str, tuple[PartitionSet, int]] = {}
        changed = []
        for part in slices:
            known = self._known.get(part.name)
            if known is not None and known[0] is part:
                current[part.name] = known
            else:
                changed.append(part)
        async for part in in_steps(changed):
            current[part.name] = part, _digest_of(part)
        self._known = current
        return f"{sum(digest for _, digest in current.values()):x}/{sorted(broker_ids)}"


def _digest_of(part: PartitionSet) -> int:
    """Return a number that changes with the topic's settings and with each leader, but not with an ISR."""
    roles = [(state.leader, state.leader_epoch, state.replicas) for state in part.partitions]
    facts = repr((part.name, part.uid, part.topic_epoch, roles))
    return int.from_bytes(hashlib.blake2b(facts.encode(), digest_size=16).digest())
