"""Works out which partitions each broker must flush, without blocking the event loop in a large cluster.

A *duty* is a partition that its leader must bring into the bucket during a flush. Each broker needs its own duties, and
the broker that ends the phases of the flush needs all of them, to check that the reports cover all partitions.

The duties follow from the slices in the broker's view. A flush needs the duties several times per second, and the view
changes just as often, because it includes the Leases. `DutyTable` therefore remembers the duties of each slice, and
computes them again only if that slice has changed. See docs/design/control-loop.md#scale.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from strandline_cluster.bucket.flush import Duties, SliceDuties, join_duties, slice_duties
from strandline_cluster.views.lazy_partitions import in_steps, may_list

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from strandline_cluster.model import PartitionSet
    from strandline_cluster.views.cache import ClusterCache

_DIGESTED_PER_STEP: Final = 2_000
"""After digesting about this many duties, the table lets other tasks run."""


class DutyTable:
    """A cache of the duties of each leader.

    With a `broker_id`, the table skips the slices that are known not to involve that broker. That is cheaper, but only
    that broker's duties are then complete.
    """

    def __init__(self, view: ClusterCache, broker_id: int | None = None) -> None:
        self._view = view
        self._broker_id = broker_id
        # The slices of the last result, by name, each with its own duties.
        self._slices: dict[str, tuple[PartitionSet, SliceDuties]] = {}
        self._by_leader: Mapping[int, Duties] = {}

    async def read(self) -> Mapping[int, Duties]:
        """Return the duties by leader, as of the start of this call."""
        purged_ids, broker_id = self._view.purged_ids, self._broker_id
        current = {
            part.name: part
            for part in self._view.partition_sets()
            if part.topic_id not in purged_ids and (broker_id is None or may_list(part, broker_id))
        }
        # Slices are immutable, so the same object has the same duties.
        slices = {
            name: (part, duties) for name, (part, duties) in self._slices.items() if current.get(name) is part
        }
        is_unchanged = len(slices) == len(self._slices) and len(slices) == len(current)
        if is_unchanged:
            return self._by_leader
        changed = [part for name, part in current.items() if name not in slices]
        async for part in in_steps(changed):
            slices[part.name] = part, slice_duties(part)
        by_leader = join_duties(slices.values())
        await _precompute_coverage(by_leader.values())
        self._slices, self._by_leader = slices, by_leader
        return by_leader

    def clear(self) -> None:
        """Free the memory. Call this when no flush is running."""
        self._slices, self._by_leader = {}, {}


async def _precompute_coverage(assigned: Iterable[Duties]) -> None:
    """Compute each leader's `coverage`, the digest that identifies its partitions, and let other tasks run in between.

    Otherwise the first caller that compares the reports with the duties would compute all digests without a pause.
    """
    digested_count = 0
    for duties in assigned:
        if digested_count >= _DIGESTED_PER_STEP:
            digested_count = 0
            await asyncio.sleep(0)
        _ = duties.coverage  # the property caches its result
        digested_count += len(duties)
