"""Reads from the bucket the state that a follower needs to start its log in the middle of a tiered partition.

The old records of a tiered partition are in the bucket (object storage), and a follower does not copy them. If it
requests them, for example because it is new, the leader responds with OFFSET_MOVED_TO_TIERED_STORAGE (KIP-405). The
follower then starts an empty log at a later offset. It still needs what it would have learned from the skipped records:
the leader epochs and the state of the producers. Obtaining that state is called a *bootstrap*
(docs/design/tiering.md#claim-then-read-write-then-look).

Normally the leader includes the state in its response, and this module is not involved. If the state is large, the
response only names the uploaded segment that ends at the new start offset. The same
state is stored at the end (the *trailer*) of that segment's object.

The fetcher, which copies partitions from one leader, then stops fetching the partition and calls `Bootstraps.begin`. The
read runs in a task of its own, so the other partitions do not wait for the bucket.
"""

import asyncio
import logging
from typing import TYPE_CHECKING

from strandline_broker.replica.remote import RemoteError, RemoteUnavailable, TierBootstrap, TrailerState

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from strandline_protocol.fetch_tags import TierUpdate

logger = logging.getLogger(__name__)

CONCURRENCY = 4
"""The most reads that one fetcher runs at a time. Further reads wait, and there is at most one for each partition."""


class Bootstraps:
    """The running and waiting reads of one fetcher.

    `source` reads from the bucket. It is None if this broker has no bucket configured, in which case every read fails.
    """

    def __init__(self, source: TierBootstrap | None, loop: asyncio.AbstractEventLoop) -> None:
        self._source = source
        self._loop = loop
        self._read_slots = asyncio.Semaphore(CONCURRENCY)
        # The unfinished read of each partition.
        self._tasks: dict[Hashable, asyncio.Task[None]] = {}

    def begin(
        self,
        key: Hashable,
        update: TierUpdate,
        done: Callable[[TrailerState], None],
        failed: Callable[[], None],
    ) -> None:
        """Start to read the state at offset `update.tiered_through` for the partition that `key` identifies.

        On success, `done` is called with the state. On failure, the error is logged and `failed` is called, and the
        caller is responsible for the retry. An unfinished read for the same partition is cancelled first.
        """
        self.cancel(key)
        task = self._loop.create_task(self._read(key, update, done, failed))
        self._tasks[key] = task
        task.add_done_callback(_log_bootstrap_failure)

    async def _read(
        self,
        key: Hashable,
        update: TierUpdate,
        done: Callable[[TrailerState], None],
        failed: Callable[[], None],
    ) -> None:
        """Read the state and report the outcome.

        The task removes itself from `_tasks` before it calls back. A callback that cancels or begins a read for the same
        partition would otherwise cancel the task that it runs in.
        """
        try:
            if self._source is None:
                raise RemoteUnavailable("this broker has no bucket: see tiering_bucket")
            async with self._read_slots:
                trailer = await self._source.trailer_state(update.segment_key, update.tiered_through)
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
            done(trailer)

    def cancel(self, key: Hashable) -> None:
        """Cancel the read for `key`, if there is one. Neither of its callbacks is called."""
        task = self._tasks.pop(key, None)
        if task is not None:
            task.cancel()

    def close(self) -> None:
        """Cancel all reads, because the fetcher is stopping."""
        for key in list(self._tasks):
            self.cancel(key)


def _log_bootstrap_failure(task: asyncio.Task[None]) -> None:
    """Log an exception that a `done` or `failed` callback has raised. No caller awaits the task, so none would see it."""
    if not task.cancelled() and task.exception() is not None:
        logger.critical("the bootstrap of a replica failed", exc_info=task.exception())
