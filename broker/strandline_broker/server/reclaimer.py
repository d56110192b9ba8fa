"""Keeps the pauses of Python's garbage collector short, and frees the memory that purged topics and failovers leave behind.

A *reclamation* clears the broker's caches and runs a full garbage collection that includes frozen objects (see below). It
happens after many purges, or after many failovers.

Only the module `run` uses this, because it affects the whole process.

A closed replica is a reference cycle of about 150 objects. Python frees an old cycle only in a full collection, which is
hours away at the broker's collection threshold. The caches that are keyed by names and ids are sized for a large cluster,
so in a small one they keep the entries of deleted topics and groups for as long.

A full collection would scan all open replicas, which blocks the event loop for too long if there are thousands. They are
therefore *frozen* with `gc.freeze`, which hides them from collections, whenever their number reaches a new high. A frozen
cycle is not freed until the next reclamation, so freezing only at a new high limits that memory.

A coordinator's large load also freezes all objects, including the archivers of the partitions that the broker leads. Each
archiver is a cycle, so such a failover leaves them behind when those leaderships end.
"""

import gc
from typing import TYPE_CHECKING, Final

from strandline_broker.seams.collector import LOAD_FREEZES
from strandline_cluster.partitions import internal_topics
from strandline_cluster.stores import json_patch
from strandline_protocol import primitives

if TYPE_CHECKING:
    from collections.abc import Callable
    from uuid import UUID

    from strandline_cluster.views.view import ClusterView

CHECK_INTERVAL_S: Final = 10.0
# The fewest purged topics that are worth the pause of a reclamation.
MIN_PURGED_TOPICS: Final = 32
_PARTITIONS_PER_PURGED_TOPIC: Final = 4
"""A full collection pauses the broker in proportion to its partitions, so a larger cluster waits for more purges."""
# How far the number of replicas may grow beyond that of the last freeze before they are frozen again.
MAX_UNFROZEN_REPLICAS: Final = 50
MAX_FREEZING_FAILOVERS: Final = 16
"""A reclamation follows this many failovers with a large load. The loads between two checks count as one failover."""


class Reclaimer:
    """Clears the caches and runs a full collection after enough purges or failovers."""

    def __init__(self, view: ClusterView, count_replicas: Callable[[], int]) -> None:
        self._view = view
        self._count_replicas = count_replicas
        self._frozen_replicas = 0
        """The number of replicas at the last freeze."""
        self._reclaimed_ids: frozenset[UUID] = view.purged_ids
        """The topics that were already purged at the last collection."""
        self._seen_load_freezes = LOAD_FREEZES.count
        self._freezing_failovers = 0
        """The failovers since the last collection in which a load has frozen the objects."""

    async def reclaim_memory(self) -> None:
        """Reclaim memory if that is worth the pause, and freeze new replicas. Call this every `CHECK_INTERVAL_S`."""
        if self._seen_load_freezes != LOAD_FREEZES.count:
            # Clients may still wait for further loads, so a collection comes at the next check at the earliest.
            self._seen_load_freezes = LOAD_FREEZES.count
            self._freezing_failovers += 1
        elif self._freezing_failovers >= MAX_FREEZING_FAILOVERS or self._has_enough_purges():
            self._reclaim()
        if self._count_replicas() > self._frozen_replicas + MAX_UNFROZEN_REPLICAS:
            self._freeze()

    def _freeze(self) -> None:
        self._frozen_replicas = self._count_replicas()
        gc.freeze()

    def _has_enough_purges(self) -> bool:
        """Return whether enough topics have been purged since the last reclamation to justify the pause of another."""
        purged_count = len(self._view.purged_ids - self._reclaimed_ids)
        if purged_count < MIN_PURGED_TOPICS:
            return False
        partition_count = sum(len(part.partitions) for part in self._view.partition_sets())
        return purged_count * _PARTITIONS_PER_PURGED_TOPIC >= partition_count

    def _reclaim(self) -> None:
        self._reclaimed_ids = self._view.purged_ids
        primitives.clear_cached_strings()
        internal_topics.partition_for.cache_clear()
        internal_topics.share_partition_for.cache_clear()
        json_patch.parse.cache_clear()
        if self._frozen_replicas or self._freezing_failovers:
            # The cycles may be among the frozen objects, which a collection would skip.
            gc.unfreeze()
            gc.collect()
            self._freeze()
        else:
            gc.collect()
        self._freezing_failovers = 0
