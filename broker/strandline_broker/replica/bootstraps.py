"""Loads the state that a replica needs to start its log after the records in the bucket (design section 7.3).

A leader returns OFFSET_MOVED_TO_TIERED_STORAGE (KIP-405) to a follower that is new or that needs records which exist only
in the bucket. The response normally includes the leader epochs and the producer state at the start offset. If that state is
large, or the leader runs an older version, the response only names the segment object that ends at `tieredThrough`. The
follower then reads the same state from the tail of that object.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING

from strandline_broker.replica.remote import RemoteError, RemoteUnavailable

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from strandline_broker.replica.remote import TailState, TierBootstrap
    from strandline_broker.wire.fetch import TierUpdate

logger = logging.getLogger(__name__)

CONCURRENCY = 4
"""Concurrent segment tail reads per leader. At most one read per followed partition waits."""


class Bootstraps:
    """The reads of one fetcher. `source` is None if this broker has no bucket, in which case every read fails."""

    def __init__(self, source: TierBootstrap | None, loop: asyncio.AbstractEventLoop) -> None:
        self._source = source
        self._loop = loop
        self._limit = asyncio.Semaphore(CONCURRENCY)
        self._tasks: dict[Hashable, asyncio.Task[None]] = {}

    def begin(
        self, key: Hashable, update: TierUpdate, done: Callable[[TailState], None], failed: Callable[[], None]
    ) -> None:
        """Read the state at `update.tiered_through`, then call `done` or `failed`. Cancels an earlier read for `key`."""
        self.cancel(key)
        task = self._loop.create_task(self._read(key, update, done, failed))
        self._tasks[key] = task
        task.add_done_callback(_log_bootstrap_failure)

    async def _read(
        self, key: Hashable, update: TierUpdate, done: Callable[[TailState], None], failed: Callable[[], None]
    ) -> None:
        try:
            if self._source is None:
                raise RemoteUnavailable("this broker has no bucket: see tiering_bucket")
            async with self._limit:
                tail = await self._source.tail_state(update.segment_key, update.tiered_through)
        except RemoteError as error:
            logger.warning(
                "cannot read a new replica's state at offset %d from %s, retrying: %s",
                update.tiered_through,
                update.segment_key,
                error,
            )
            self._tasks.pop(key, None)
            failed()
        except Exception:
            logger.exception("cannot start a replica at offset %d, retrying", update.tiered_through)
            self._tasks.pop(key, None)
            failed()
        else:
            self._tasks.pop(key, None)
            done(tail)

    def cancel(self, key: Hashable) -> None:
        """Cancel the read for `key`, if there is one."""
        task = self._tasks.pop(key, None)
        if task is not None:
            task.cancel()

    def close(self) -> None:
        """Cancel everything."""
        for key in list(self._tasks):
            self.cancel(key)


def _log_bootstrap_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and task.exception() is not None:
        logger.critical("the bootstrap of a replica failed", exc_info=task.exception())
