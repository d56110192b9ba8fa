"""Work beside the connections: background tasks on the event loop, and threads that wait for the disk.

`Tasks` are begun piece by piece, begun again after a failure, and ended together:

    keep   runs until the broker stops; after an exception it begins again, later each time up to `LONGEST_PAUSE_S`
    every  one round after the other, later after rounds that fail
    spawn  one attempt, for work that something else repeats

Work is named after its function (`IsrKeeper.run`), in the log and in `strandline_background_failures_total`.

`DiskThreads` wait for the disk, so that the event loop does not; whatever blocks is handed to `run`. Syncs and removals
of big files may take long: they have threads of their own.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import Counter
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Final, TypeAlias

from strandline_broker.cluster.backoff import Backoff
from strandline_broker.log.flusher import SYNCS_AT_ONCE

if TYPE_CHECKING:
    from strandline_broker.seams.threads import Threads

logger = logging.getLogger(__name__)

OPENINGS_AT_ONCE = 8
Work: TypeAlias = Callable[[], Coroutine[object, object, None]]
MAX_FIRST_DELAY_S: Final = 30.0
"""As Kafka's `log.initial.task.delay.ms`. Otherwise a broker that restarts often would never apply retention."""
FIRST_PAUSE_S: Final = 0.2
LONGEST_PAUSE_S: Final = 30.0
"""Work that ran for longer than this before it failed begins again after the first pause."""


class Tasks:
    """The background tasks of one broker."""

    def __init__(self, loop: asyncio.AbstractEventLoop, rng: random.Random | None = None) -> None:
        self._loop = loop
        self._rng = rng if rng is not None else random.Random()  # noqa: S311 - spreads retries
        # In the order of their beginning: runs of the simulator must not differ in the order of their ends.
        self._running: dict[asyncio.Task[None], None] = {}
        self.failures: Counter[str] = Counter()
        """How often work failed, by its name; work that was begun is in it from its beginning."""

    def keep(self, work: Work) -> None:
        """Run `work`, which never ends by itself unless nothing is left to do, and begin it again whenever it fails."""
        self.spawn(self._keep(work), name_of(work))

    def every(self, interval_s: float, work: Work) -> None:
        """Run `work` repeatedly, `interval_s` seconds after its last end; the first time within `MAX_FIRST_DELAY_S`."""
        self.spawn(self._repeat(interval_s, work), name_of(work))

    def spawn(self, work: Coroutine[object, object, None], name: str = "") -> None:
        """Run `work` until it ends or `cancel` is called."""
        task = self._loop.create_task(work, name=name or name_of(work))
        self.failures[task.get_name()] += 0
        self._running[task] = None
        task.add_done_callback(self._done)

    async def cancel(self) -> None:
        """End everything, and wait until it has ended."""
        running = tuple(self._running)
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)

    async def _keep(self, work: Work) -> None:
        backoff = self._backoff()
        while True:
            began = self._loop.time()
            try:
                await work()
            except Exception as error:  # noqa: BLE001 # logged by `_pause`
                if self._loop.time() - began > LONGEST_PAUSE_S:
                    backoff.reset()
                await self._pause(work, error, backoff.next_s())
            else:
                return

    async def _repeat(self, interval_s: float, work: Work) -> None:
        backoff = self._backoff()
        delay_s = min(interval_s, MAX_FIRST_DELAY_S)
        while True:
            await asyncio.sleep(delay_s)
            delay_s = interval_s
            try:
                await work()
            except Exception as error:  # noqa: BLE001 # logged by `_pause`
                await self._pause(work, error, backoff.next_s())
            else:
                backoff.reset()

    def _backoff(self) -> Backoff:
        return Backoff(self._rng, first_s=FIRST_PAUSE_S, cap_s=LONGEST_PAUSE_S)

    async def _pause(self, work: Work, error: Exception, pause_s: float) -> None:
        self.failures[name_of(work)] += 1
        logger.error("%s failed, it begins again in %.1f s", name_of(work), pause_s, exc_info=error)
        await asyncio.sleep(pause_s)

    def _done(self, task: asyncio.Task[None]) -> None:
        self._running.pop(task, None)
        if not task.cancelled() and task.exception() is not None:
            self.failures[task.get_name()] += 1
            logger.error("%s failed", task.get_name(), exc_info=task.exception())


def name_of(work: Work | Coroutine[object, object, None]) -> str:
    """Return the name of a function, or of its coroutine, with that of its class: `IsrKeeper.run`."""
    return getattr(work, "__qualname__", type(work).__name__).rpartition("<locals>.")[2]


class DiskThreads:
    """The threads in which a broker waits for its disk."""

    def __init__(self, loop: asyncio.AbstractEventLoop, threads: Threads) -> None:
        self._loop = loop
        self.syncs = threads.pool("log-sync", SYNCS_AT_ONCE)
        # One thread: the log manager wants its blocking calls one at a time.
        self.executor = threads.pool("disk")
        self.removals = threads.pool("disk-removals")
        self._openings = threads.pool("log-openings", OPENINGS_AT_ONCE)
        self._under_way: set[asyncio.Future[object]] = set()
        self.on_error: Callable[[OSError], None] = _nothing
        """Called on the loop's thread with what `run` raises."""

    async def run(self, work: Callable[[], object]) -> object:
        """Return what `work` returns, when all that was handed in before it is done. Raises what it raises."""
        try:
            return await self._loop.run_in_executor(self.executor, work)
        except OSError as error:
            self.on_error(error)
            raise

    async def beside(self, work: Callable[[], object]) -> object:
        """Do the same beside a few others, for opening and closing logs: file systems sync many at the price of one."""
        opening = self._loop.run_in_executor(self._openings, work)
        self._under_way.add(opening)
        opening.add_done_callback(self._under_way.discard)
        return await asyncio.shield(opening)

    async def opened(self) -> None:
        """Wait until no log is being opened, also for somebody who no longer waits for it."""
        while self._under_way:
            await asyncio.wait(self._under_way)

    def shutdown(self) -> None:
        """Wait for what was handed in, and end the threads."""
        self.syncs.shutdown()
        self.executor.shutdown()
        self._openings.shutdown()
        self.removals.shutdown()


def _nothing(error: OSError) -> None:
    pass
