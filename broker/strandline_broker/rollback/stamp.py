"""The volume stamp: a counter that shows whether the volume or the store was restored from a backup.

The broker writes each value to the volume first, and then to its Lease. It writes the next value only after the store has
confirmed the last one. The Lease therefore always has the volume's value or the one before, unless one of them is old.

For example, if the volume has stamp 7, the Lease has 6 or 7. A Lease with 9 shows that the volume is an older copy, and a
Lease with 4 shows that the store is. See docs/design/cluster.md#stamps-show-which-copy-is-old.

The stamp advances with every write of the Lease, and twice more at a clean stop. No renewal waits for the disk, so
renewals repeat the value while the disk fails. A new volume continues from its Lease.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from strandline_cluster.model import BrokerLease

logger = logging.getLogger(__name__)


def is_volume_older(volume_id: str, stamp: int, lease: BrokerLease) -> bool:
    """Return whether a Lease proves that a volume with this stamp is an older copy. A volume without a stamp has 0."""
    return lease.volume_id == volume_id and 0 < stamp < lease.stamp


class VolumeStamp:
    """Advances the stamp of one running broker. `save` writes a value to the volume durably, and raises OSError.

    Each value passes through three steps:

    1. `advance` saves the value on the volume, and makes it the current `value`.
    2. The next renewal writes `value` to the Lease.
    3. `confirm` records that the store has accepted it, and wakes `run`, which starts again with the next value.
    """

    def __init__(self, volume_id: str, value: int, save: Callable[[int], Awaitable[object]]) -> None:
        self.volume_id = volume_id
        self.saved = value
        """The value on the volume."""
        self.value = value
        """The value for the next write of the Lease."""
        self.confirmed = max(0, value - 1)
        """The highest value that the Lease is known to have had."""
        self._save = save
        self._confirmation_arrived = asyncio.Event()
        # Whether the last save has failed. Only the first failure in a row is logged.
        self._is_failing = False

    def continue_from(self, lease: BrokerLease) -> None:
        """Continue the count of the broker's previous volume, so that the stamp in a Lease never falls."""
        self.value = max(self.value, lease.stamp)

    def confirm(self, value: int) -> None:
        """Record that the Lease has this value."""
        self.confirmed = value
        self._confirmation_arrived.set()

    async def run(self) -> None:
        """Advance after each confirmation, until cancelled. No renewal waits for the disk."""
        while True:
            await self._confirmation_arrived.wait()
            self._confirmation_arrived.clear()
            await self.advance()

    async def advance_twice(self, renew: Callable[[], Awaitable[None]]) -> None:
        """Renew the Lease and advance the stamp twice, before a clean stop. Raises the errors of `renew`.

        A difference of one between the volume and the Lease is normal. After two steps, an earlier backup of either one
        differs from the other by enough to be detected.
        """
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
