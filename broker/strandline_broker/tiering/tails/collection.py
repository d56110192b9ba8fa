"""Deletes the tails that a new restore point has made obsolete (docs/design/tails.md#the-end-of-a-chain)."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.tails.chain import delete_tails_below, list_tails, load_tail_head, stored_names

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket import Tiering
    from strandline_tiered.formats.keys import PointName

KEEP_MS = 24 * 3_600_000
"""How long tails stay that may have the only copy of some records."""


def may_delete_tails(*, is_complete: bool, age_ms: int | None) -> bool:
    """Return whether the tails below a stored point may be deleted.

    `is_complete` means that the point covers all partitions. `age_ms` is the age of the newest of those tails, or None if
    none is readable.
    """
    return is_complete or age_ms is None or age_ms > KEEP_MS


class TailCollector:
    """Deletes tails for one writer."""

    def __init__(self, tiering: Tiering, clock: Clock, *, are_tails_on: bool) -> None:
        self._tiering = tiering
        self._clock = clock
        self._are_tails_on = are_tails_on
        # With tails off, only another writer can have left some, so one empty listing is enough for an epoch.
        self._epoch_without_tails = -1

    async def collect(self, point: PointName, *, is_complete: bool) -> None:
        """Delete the tails below a stored point, unless they must stay. Raises ObjectStoreError."""
        if point.epoch == self._epoch_without_tails:
            return
        sizes = await list_tails(self._tiering.store, self._tiering.cluster_id)
        if not sizes and not self._are_tails_on:
            self._epoch_without_tails = point.epoch
        lower = [name for name in stored_names(sizes) if name < point]
        age_ms = None if is_complete else await self._age_of_newest(lower)
        if may_delete_tails(is_complete=is_complete, age_ms=age_ms):
            await delete_tails_below(self._tiering.store, sizes, point)

    async def _age_of_newest(self, names: Sequence[PointName]) -> int | None:
        for name in reversed(names):
            with contextlib.suppress(FormatError):
                head = await load_tail_head(self._tiering.store, self._tiering.cluster_id, name)
                return self._clock.earliest_ms() - head.taken_at_ms
        return None
