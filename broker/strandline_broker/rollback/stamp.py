"""The volume stamp: a counter that shows whether the volume or the store was restored from a backup (design section 11.4).

The broker writes each value to the volume first, and then to its Lease. It writes the next value only after the store has
confirmed the last one. The Lease therefore always has the volume's value or the one before, unless one of them is old.

For example, if the volume has stamp 7, the Lease has 6 or 7. A Lease with 9 shows that the volume is an older copy, and a
Lease with 4 shows that the store is.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from strandline_cluster.model import BrokerLease

logger = logging.getLogger(__name__)


def is_volume_older(volume_id: str, stamp: int, lease: BrokerLease) -> bool:
    """Return whether a Lease proves that a volume with this stamp is an older copy. A volume without a stamp has 0."""
    return lease.volume_id == volume_id and 0 < stamp < lease.stamp


class VolumeStamp:
    """The stamp of one running broker. `save` writes a value to the volume durably, and raises OSError."""

    def __init__(self, volume_id: str, value: int, save: Callable[[int], Awaitable[object]]) -> None:
        self.volume_id = volume_id
        self.saved = value
        """The value on the volume."""
        self.value = value
        """The value for the next write of the Lease."""
        self.confirmed = max(0, value - 1)
        """The highest value that the Lease is known to have had."""
        self._save = save
        self._is_confirmed = asyncio.Event()
        self._is_failing = False

    def continue_from(self, lease: BrokerLease) -> None:
        """Continue the count of the broker's previous volume, so that the stamp in a Lease never falls."""
        self.value = max(self.value, lease.stamp)

    def confirm(self, value: int) -> None:
        """Record that the Lease has this value."""
        self.confirmed = value
        self._is_confirmed.set()

    async def run(self) -> None:
        """Advance after each confirmation, until cancelled. No renewal waits for the disk."""
        while True:
            await self._is_confirmed.wait()
            self._is_confirmed.clear()
            await self.advance()

    async def advance_twice(self, renew: Callable[[], Awaitable[None]]) -> None:
        """Move both copies of the stamp beyond every earlier snapshot of the other. Raises the errors of `renew`."""
        for _ in range(2):
            await renew()
            await self.advance()

    async def advance(self) -> None:
        """Write the next value if the Lease has the current one. If the disk fails, renewals repeat the current value."""
        if self.confirmed != self.value:
            return
        value = self.value + 1
        try:
            await self._save(value)
        except OSError as error:
            if not self._is_failing:
                logger.warning("cannot write the volume's stamp: %s", error)
            self._is_failing = True
        else:
            self.saved = value
            self.value = max(value, self.value)  # `continue_from` may have raised it during the write
            self._is_failing = False
