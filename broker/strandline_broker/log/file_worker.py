"""Runs the file changes of all logs, and the creation of spare files, in threads and reports to the event loop."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable
    from concurrent.futures import Executor

    from strandline_broker.log.log import Log
    from strandline_broker.log.spares import Spares

logger = logging.getLogger(__name__)

FILE_THREADS: Final = 4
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
        self._finished_jobs = 0

    @property
    def pending(self) -> int:
        """The number of unfinished steps of all logs."""
        return sum(log.changes.pending for log in tuple(self._active))

    def awaited(self) -> list[Hashable]:
        """Return tokens for the running steps or else for the queue, each of which changes when that work advances."""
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
            self._executor.submit(self._run, log)

    def _run(self, log: Log) -> None:
        log.changes.run_next()
        try:
            self._loop.call_soon_threadsafe(self._finish, log)
        except RuntimeError:
            logger.warning("the event loop is closed; discarding the file changes of %s", log.directory)

    def _finish(self, log: Log) -> None:
        self._finished_jobs += 1
        try:
            is_online = log.changes.finish()
            if not is_online:
                self._on_failed(log)
        finally:
            del self._active[log]
            if log.changes.pending:
                self.request(log)

    async def wait(self) -> None:
        """Wait for the steps that were added so far."""
        for log in tuple(self._active):
            await log.changes.wait()

    async def drain(self) -> None:
        """Wait until no log has an unfinished step."""
        while self.pending:
            await self.wait()


class SpareSupply:
    """Refills the spare files whenever a log has taken one or has found none. `executor` must have one thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop, executor: Executor, spares: Spares) -> None:
        self._loop = loop
        self._executor = executor
        self._spares = spares
        self._wanted = asyncio.Event()
        self._wanted.set()
        spares.request_fill = self._wanted.set

    async def run(self) -> None:
        """Refill until cancelled."""
        while True:
            await self._wanted.wait()
            self._wanted.clear()
            is_full = await self._loop.run_in_executor(self._executor, self._spares.fill)
            self._spares.wake()
            if not is_full:
                await asyncio.sleep(_RETRY_S)
                self._wanted.set()

    async def remove_all(self) -> None:
        """Delete the spares after `run` was cancelled. The next start deletes any that remain."""
        try:
            await self._loop.run_in_executor(self._executor, self._spares.remove_all)
        except OSError as error:
            logger.warning("cannot remove the spare segment files: %s", error)
