"""Derives the partitions of a flush from the view, in short steps of the event loop (design 4.2).

A flush reads the result several times per second, while the Leases in the view change just as often. The table therefore
reads a slice again only if the slice has changed.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from strandline_cluster.flush import join_duties, slice_duties
from strandline_cluster.lazy_partitions import in_steps, may_list

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from strandline_cluster.cache import ClusterCache
    from strandline_cluster.flush import Duties, SliceDuties
    from strandline_cluster.model import PartitionSet

_DIGESTED_PER_STEP: Final = 2_000


class DutyTable:
    """The result of `duties` for a view. With a `broker_id`, only the entry of that broker is complete."""

    def __init__(self, view: ClusterCache, broker_id: int | None = None) -> None:
        self._view = view
        self._broker_id = broker_id
        # The slices of the last result, by name, each with its own duties.
        self._slices: dict[str, tuple[PartitionSet, SliceDuties]] = {}
        self._by_leader: Mapping[int, Duties] = {}

    async def read(self) -> Mapping[int, Duties]:
        """Return the duties by leader, as of the start of this call."""
        purged, own, known = self._view.purged_ids, self._broker_id, self._slices
        parts = {
            part.name: part
            for part in self._view.partition_sets()
            if part.topic_id not in purged and (own is None or may_list(part, own))
        }
        slices = {name: entry for name, entry in known.items() if parts.get(name) is entry[0]}
        if len(slices) == len(known) == len(parts):
            return self._by_leader
        async for part in in_steps([part for name, part in parts.items() if name not in slices]):
            slices[part.name] = part, slice_duties(part)
        by_leader = join_duties(slices.values())
        await _digest(by_leader.values())
        self._slices, self._by_leader = slices, by_leader
        return by_leader

    def clear(self) -> None:
        """Free the memory. Call this when no flush is running."""
        self._slices, self._by_leader = {}, {}


async def _digest(assigned: Iterable[Duties]) -> None:
    """Compute the digests in steps, so that no reader has to compute all of them at once."""
    count = 0
    for own in assigned:
        if count >= _DIGESTED_PER_STEP:
            count = 0
            await asyncio.sleep(0)
        _ = own.coverage
        count += len(own)
