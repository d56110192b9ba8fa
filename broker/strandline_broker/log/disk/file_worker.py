"""Connects the file operations of all logs to threads, so that the event loop never waits for the disk.

A log does not create, rename, truncate or delete files on the event loop. It adds such work as a *step* to its own
ordered queue, `Log.changes` (see `changes.py`). `FileWorker` then drives that queue:

1. `request` submits a job for the log to the thread pool.
2. The job runs the log's steps in a thread.
3. Back on the event loop, the results of the steps are applied. If the log has more steps, the cycle begins again.

`SpareSupply` does similar work for *spares*, which are empty files that are created in advance. With a spare, a log can
start a new segment without waiting for the creation of a file (see `spares.py`).
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable
    from concurrent.futures import Executor

    from strandline_broker.log.disk.spares import Spares
    from strandline_broker.log.log import Log

logger = logging.getLogger(__name__)

FILE_THREADS: Final = 4
#: How long `SpareSupply` waits after it has failed to create a spare, for example on a full disk.
_RETRY_S: Final = 5.0


class FileWorker:
    """Schedules `Log.changes`. Each log has at most one job in the executor, so a slow log cannot occupy every thread.

    `on_failed(log)` is called on the event loop when a failed step has taken a log offline.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, executor: Executor, *, on_failed: Callable[[Log], None]
    ) -> None:
        self._loop = loop
        self._executor = executor
        self._on_failed = on_failed
        # The logs that have a job in the executor, as an ordered set.
        self._active: dict[Log, None] = {}
        # Only `awaited` reads this counter, as a sign that the thread pool is making progress.
        self._finished_jobs = 0

    @property
    def pending(self) -> int:
        """The number of unfinished steps of all logs."""
        return sum(log.changes.pending for log in tuple(self._active))

    def awaited(self) -> list[Hashable]:
        """Return values that identify the disk work in progress, so that `StallWatch` can detect a disk that hangs.

        A value that is still in the list at a later call stands for work that has not advanced. There is one value for
        each running step. If jobs are submitted but no step is running, a single value stands for the whole thread pool,
        and it changes whenever a job finishes. The list is empty if there is no work.
        """
        running: list[Hashable] = []
        for log in self._active:
            step_number = log.changes.running
            if step_number:
                running.append((log, step_number))
        if running:
            return running
        if self._active:
            return [(self, self._finished_jobs)]
        return []

    def request(self, log: Log) -> None:
        """Schedule the steps of `log`, unless they are already scheduled."""
        if log not in self._active:
            self._active[log] = None
            self._executor.submit(self._run_in_thread, log)

    def _run_in_thread(self, log: Log) -> None:
        """Run a log's steps, and hand the results to the event loop. This is the only method that runs in a thread."""
        log.changes.run_next()
        try:
            self._loop.call_soon_threadsafe(self._finish, log)
        except RuntimeError:
            logger.warning("the event loop is closed; discarding the file changes of %s", log.directory)

    def _finish(self, log: Log) -> None:
        """Apply the results of a log's job on the event loop, and submit another job if steps remain."""
        self._finished_jobs += 1
        try:
            is_online = log.changes.finish()
            if not is_online:
                self._on_failed(log)
        finally:
            # `request` has ignored the steps that were added while the log was active, so they are scheduled here.
            del self._active[log]
            if log.changes.pending:
                self.request(log)

    async def wait(self) -> None:
        """Wait for the steps that were added so far."""
        for log in tuple(self._active):
            await log.changes.wait()

    async def drain(self) -> None:
        """Wait until no log has an unfinished step. Unlike `wait`, this includes steps that are added meanwhile."""
        while self.pending:
            await self.wait()


class SpareSupply:
    """Refills the spare files whenever a log has taken one or has found none. `executor` must have one thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop, executor: Executor, spares: Spares) -> None:
        self._loop = loop
        self._executor = executor
        self._spares = spares
        # Set while spares may be missing. It starts set, for the first fill, and `Spares` sets it through `request_fill`.
        self._needs_fill = asyncio.Event()
        self._needs_fill.set()
        spares.request_fill = self._needs_fill.set

    async def run(self) -> None:
        """Refill until cancelled."""
        while True:
            await self._needs_fill.wait()
            # Clear the event before the fill, so that a request that arrives during the fill causes another one.
            self._needs_fill.clear()
            is_full = await self._loop.run_in_executor(self._executor, self._spares.fill)
            self._spares.wake()  # logs that found no spare can start their new segment now
            if not is_full:
                await asyncio.sleep(_RETRY_S)
                self._needs_fill.set()

    async def remove_all(self) -> None:
        """Delete the spares after `run` was cancelled. The next start deletes any that remain."""
        try:
            await self._loop.run_in_executor(self._executor, self._spares.remove_all)
        except OSError as error:
            logger.warning("cannot remove the spare segment files: %s", error)
