"""Keeps the computation of consumer lag from delaying a scrape or the overview beyond its client's timeout.

The computation visits every committed offset, and waits for other brokers. With hundreds of thousands of offsets, it can
outlast a scrape, which would then lose all metrics of the broker. It therefore runs in a task of its own. A caller waits
only briefly for that task, and then uses the previous result.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.monitoring.group_lag import Lags

logger = logging.getLogger(__name__)

MAX_AGE_S: Final = 300.0
"""An older result is never used, so the lag is then unknown."""


class RecentLags:
    """Runs one computation at a time, on demand, and reuses its result for `ttl_s`. Call `close` at shutdown."""

    def __init__(
        self, compute: Callable[[], Awaitable[Lags]], now: Callable[[], float], ttl_s: float
    ) -> None:
        self._compute = compute
        self._now = now
        self._ttl_s = ttl_s
        self._lags: Lags | None = None
        """The result of the last computation, or None if that has failed or none has finished."""
        self._computed_at = float("-inf")
        self._task: asyncio.Task[None] | None = None

    async def get(self, wait_s: float | None) -> Lags | None:
        """Return the newest lags after waiting up to `wait_s` for a due computation, or None if they are unknown."""
        if self._lags is None or self._now() >= self._computed_at + self._ttl_s:
            if self._task is None or self._task.done():
                self._task = asyncio.get_running_loop().create_task(self._refresh())
            await asyncio.wait([self._task], timeout=wait_s)
        return self._lags if self._now() <= self._computed_at + MAX_AGE_S else None

    async def _refresh(self) -> None:
        try:
            self._lags = await self._compute()
        except Exception:
            # The other metrics are needed most when something is wrong, so no caller gets this error.
            logger.exception("cannot compute consumer lag")
            self._lags = None
        self._computed_at = self._now()

    async def close(self) -> None:
        """Cancel a running computation."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
