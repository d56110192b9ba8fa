"""Background work of a broker: tasks on the event loop, and threads for blocking disk I/O.

`Tasks` starts tasks individually, restarts them after failures and cancels them together:

    keep   runs until the broker stops; restarts after an exception, with a backoff of up to `LONGEST_PAUSE_S`
    every  runs periodically, with an additional backoff after a failure
    spawn  runs once, for work that the caller retries

A task is named after its function (`IsrKeeper.run`) in the log and in `strandline_background_failures_total`.

`DiskThreads` runs blocking disk calls off the event loop. Syncs, the logs' file changes, spare files, removals and the
opening of logs each have their own threads, so that slow work of one kind does not delay the others.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Final, TypeAlias, TypeVar

from strandline_broker.log.cold_reads import READ_THREADS
from strandline_broker.log.file_worker import FILE_THREADS
from strandline_broker.log.flusher import MAX_PARALLEL_SYNCS
from strandline_cluster.backoff import Backoff

if TYPE_CHECKING:
    from strandline_broker.seams.threads import Threads

logger = logging.getLogger(__name__)

OPENING_THREADS = 8
Work: TypeAlias = Callable[[], Coroutine[object, object, None]]
MAX_FIRST_DELAY_S: Final = 30.0
"""As Kafka's `log.initial.task.delay.ms`. Otherwise a broker that restarts often would never apply retention."""
FIRST_PAUSE_S: Final = 0.2
LONGEST_PAUSE_S: Final = 30.0
"""The maximum backoff. The backoff is reset if a task ran for longer than this before it failed."""
_ITEMS_PER_STEP: Final = 100
_Item = TypeVar("_Item")


async def in_groups(items: Iterable[_Item]) -> AsyncIterator[list[_Item]]:
    """Yield a copy of the items in small groups, and let other tasks run in between. Use it to visit all partitions."""
    all_items = list(items)
    for start in range(0, len(all_items), _ITEMS_PER_STEP):
        if start:
            await asyncio.sleep(0)
        yield all_items[start : start + _ITEMS_PER_STEP]


class Tasks:
    """The background tasks of one broker."""

    def __init__(self, loop: asyncio.AbstractEventLoop, rng: random.Random | None = None) -> None:
        self._loop = loop
        self._rng = rng if rng is not None else random.Random()  # noqa: S311 - spreads retries
        # An ordered set, so that cancellation order is deterministic in the simulator.
        self._running: dict[asyncio.Task[None], None] = {}
        self.failures: Counter[str] = Counter()
        """Failures by task name. A task is listed from its start, initially with 0."""

    def keep(self, work: Work) -> None:
        """Run `work` until it returns, and restart it whenever it raises."""
        self.spawn(self._keep(work), name_of(work))

    def every(self, interval_s: float, work: Work) -> None:
        """Run `work` with `interval_s` seconds between runs. The first run starts within `MAX_FIRST_DELAY_S`."""
        self.spawn(self._repeat(interval_s, work), name_of(work))

    def spawn(self, work: Coroutine[object, object, None], name: str = "") -> None:
        """Run `work` until it ends or `cancel` is called."""
        task = self._loop.create_task(work, name=name or name_of(work))
        self.failures.setdefault(task.get_name(), 0)
        self._running[task] = None
        task.add_done_callback(self._done)

    async def cancel(self) -> None:
        """Cancel all tasks and wait for them to finish."""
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
        logger.error("%s failed, restarting in %.1f s", name_of(work), pause_s, exc_info=error)
        await asyncio.sleep(pause_s)

    def _done(self, task: asyncio.Task[None]) -> None:
        self._running.pop(task, None)
        if not task.cancelled() and task.exception() is not None:
            self.failures[task.get_name()] += 1
            logger.error("%s failed", task.get_name(), exc_info=task.exception())


def name_of(work: Work | Coroutine[object, object, None]) -> str:
    """Return the qualified name of a function or coroutine, such as `IsrKeeper.run`."""
    qualified_name: str = getattr(work, "__qualname__", type(work).__name__)
    # A nested function is named without the function that contains it.
    return qualified_name.split("<locals>.")[-1]


class DiskThreads:
    """The thread pools for a broker's blocking disk I/O."""

    def __init__(self, loop: asyncio.AbstractEventLoop, threads: Threads) -> None:
        self._loop = loop
        self.syncs = threads.workers("log-sync", MAX_PARALLEL_SYNCS)
        # One thread, because the log manager's blocking calls must not overlap.
        self.executor = threads.pool("disk")
        self.changes = threads.pool("log-files", FILE_THREADS)
        # One thread, so that unlinking large files does not compete with the producers' syncs from several threads.
        self.removals = threads.pool("disk-removals")
        self.spares = threads.pool("log-spares")
        self._openings = threads.pool("log-openings", OPENING_THREADS)
        self.verification = threads.pool("log-verification")
        self.reads = threads.pool("log-reads", READ_THREADS)
        self.trials = threads.pool("disk-trials")
        self._jobs: set[asyncio.Future[object]] = set()
        self._parallel_jobs: set[asyncio.Future[object]] = set()
        self.on_error: Callable[[OSError], None] = _ignore
        """Called on the event loop's thread with each OSError that `run` raises."""

    async def run(self, work: Callable[[], object]) -> object:
        """Run `work` in the disk thread, after all earlier jobs. Returns its result or raises its exception."""
        job = self._loop.run_in_executor(self.executor, work)
        self._jobs.add(job)
        try:
            return await job
        except OSError as error:
            self.on_error(error)
            raise
        finally:
            self._jobs.discard(job)

    def unfinished_jobs(self) -> set[asyncio.Future[object]]:
        """Return the jobs of `run` and `run_parallel` that are queued or running."""
        return self._jobs | self._parallel_jobs

    async def run_parallel(self, work: Callable[[], object]) -> object:
        """Run a job that opens or closes logs. These jobs run in parallel, because file systems batch their syncs."""
        job = self._loop.run_in_executor(self._openings, work)
        self._parallel_jobs.add(job)
        job.add_done_callback(self._parallel_jobs.discard)
        # If the caller is cancelled, the thread continues. The shield keeps its job visible to `wait_for_parallel`.
        return await asyncio.shield(job)

    async def wait_for_parallel(self) -> None:
        """Wait until no log is being opened or closed, including jobs whose callers were cancelled."""
        while self._parallel_jobs:
            await asyncio.wait(self._parallel_jobs)

    def shutdown(self) -> None:
        """Wait for all submitted jobs and stop the threads."""
        self.syncs.shutdown()
        self.executor.shutdown()
        self._openings.shutdown()
        self.changes.shutdown()
        self.spares.shutdown()
        self.removals.shutdown()
        self.verification.shutdown()
        self.reads.shutdown()
        self.trials.shutdown()


def _ignore(error: OSError) -> None:
    pass
