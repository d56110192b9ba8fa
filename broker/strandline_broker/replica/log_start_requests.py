"""Parks the DeleteRecords requests of one partition until its in-sync replicas have the new log start offset.

The partition wakes all requests whenever a log start offset, the ISR or its role may have changed. Each request then
checks its own offset, and waits again if necessary.
"""

import asyncio


class LogStartRequests:
    """The parked DeleteRecords requests of one partition. The connection limits cap their number."""

    __slots__ = ("waiting",)

    def __init__(self) -> None:
        self.waiting: dict[asyncio.Future[None], None] = {}
        """An ordered set, which only this class changes. The hot paths test it to save the call of `wake`."""

    async def wait(self) -> None:
        """Return after the next `wake`. A request that is cancelled leaves nothing behind."""
        woken = asyncio.get_running_loop().create_future()
        self.waiting[woken] = None
        try:
            await woken
        finally:
            del self.waiting[woken]

    def wake(self) -> None:
        """Resume all parked requests."""
        for woken in self.waiting:
            if not woken.done():
                woken.set_result(None)
