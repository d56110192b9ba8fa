"""Names the writer's attempts, and makes restore points and tails take their cuts in turn (docs/design/backup.md#tails).

No attempt begins while another of either kind is before its Release, so a higher name has a later cut. The Collect of one
kind can overlap an attempt of the other.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from strandline_tiered.formats.keys import PointName


class AttemptOrder:
    """One broker's counter of names. An attempt with a higher name has a later cut, whatever its kind."""

    def __init__(self) -> None:
        self.sequence = 0
        """The sequence of the last name."""
        self._cutting = asyncio.Lock()
        self.tail_in_progress = asyncio.Lock()
        """Held during the whole attempt of a tail."""

    async def wait_for_tail(self) -> None:
        """Return when the present attempt of a tail has ended, so that no tail below an earlier name can join the chain."""
        async with self.tail_in_progress:
            pass

    def next_name(self, epoch: int) -> PointName:
        """Return a new name, for an object that needs no cut."""
        self.sequence += 1
        return PointName(epoch, self.sequence)

    @asynccontextmanager
    async def turn_to_cut(self, epoch: int) -> AsyncIterator[PointName]:
        """Wait until no other attempt is before Release, and yield the name of the attempt that the block cuts."""
        async with self._cutting:
            yield self.next_name(epoch)
