"""Runs the background work of a broker: tasks on the event loop, and threads for blocking disk I/O.

A plain asyncio task that raises an exception simply ends, and the broker would continue without, say, its retention.
`Tasks` therefore logs and counts every failure, restarts the work where that is wanted, and cancels all tasks when the
broker stops. It offers three ways to start work:

    keep   for a loop that should run as long as the broker; the loop is restarted after an exception
    every  for periodic work; a failed run delays the next one by an additional backoff
    spawn  for work that runs once; a failure is only reported, so any retry is up to the caller

A task is named after its function, such as `IsrKeeper.run`, in the log and in `strandline_background_failures_total`.

One event loop serves all clients, so it must never wait for the disk. `DiskThreads` holds the threads that make the
blocking calls instead.
"""

import asyncio
import logging
import random
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Final

from strandline_broker.log.disk.cold_reads import READ_THREADS
from strandline_broker.log.disk.file_worker import FILE_THREADS
from strandline_broker.log.disk.flusher import SYNC_THREADS
from strandline_broker.seams.disk import is_out_of_space
from strandline_cluster.network.backoff import Backoff

if TYPE_CHECKING:
    from strandline_broker.seams.threads import Threads

logger = logging.getLogger(__name__)

OPENING_THREADS = 8
"""The number of logs that can be opened or closed at the same time."""
type Work = Callable[[], Coroutine[object, object, None]]
"""An async function without arguments. Unlike a coroutine, it can be called again after a failure."""
MAX_FIRST_DELAY_S: Final = 30.0
"""The longest time before periodic work first runs, like Kafka's `log.initial.task.delay.ms`.

If the first run waited for a whole interval, a broker that restarts often would never apply retention.
"""
FIRST_PAUSE_S: Final = 0.2
"""The backoff after a first failure. It grows with each further failure in a row."""
LONGEST_PAUSE_S: Final = 30.0
"""The maximum backoff. The backoff is reset if a task ran for longer than this before it failed."""
_MIN_GROUP_SIZE: Final = 25
_MAX_GROUP_SIZE: Final = 100
_PREFERRED_GROUP_COUNT: Final = 40
"""Beyond this count, `in_groups` makes its groups larger, because each one waits for a pass of a loop that may be busy."""


async def in_groups[Item](items: Iterable[Item]) -> AsyncIterator[list[Item]]:
    """Yield the items in small lists, and let other tasks run between two lists.

    Use this to visit all partitions, which in one go would keep clients waiting. The items are copied first, so the
    caller's collection may change meanwhile.
    """
    all_items = list(items)
    size = min(max(len(all_items) // _PREFERRED_GROUP_COUNT, _MIN_GROUP_SIZE), _MAX_GROUP_SIZE)
    for start in range(0, len(all_items), size):
        if start:
            await asyncio.sleep(0)
        yield all_items[start : start + size]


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
        task.add_done_callback(self._on_task_done)

    async def cancel(self) -> None:
        """Cancel all tasks and wait for them to finish."""
        running = tuple(self._running)
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)

    async def _keep(self, work: Work) -> None:
        backoff = self._new_backoff()
        while True:
            began = self._loop.time()
            try:
                await work()
            except Exception as error:  # noqa: BLE001 # logged by `_report_and_pause`
                if self._loop.time() - began > LONGEST_PAUSE_S:
                    backoff.reset()
                await self._report_and_pause(work, error, backoff.next_s())
            else:
                return

    async def _repeat(self, interval_s: float, work: Work) -> None:
        backoff = self._new_backoff()
        delay_s = min(interval_s, MAX_FIRST_DELAY_S)
        while True:
            await asyncio.sleep(delay_s)
            delay_s = interval_s
            try:
                await work()
            except Exception as error:  # noqa: BLE001 # logged by `_report_and_pause`
                await self._report_and_pause(work, error, backoff.next_s())
            else:
                backoff.reset()

    def _new_backoff(self) -> Backoff:
        return Backoff(self._rng, first_s=FIRST_PAUSE_S, cap_s=LONGEST_PAUSE_S)

    async def _report_and_pause(self, work: Work, error: Exception, pause_s: float) -> None:
        self._report(name_of(work), error, f"failed, restarting in {pause_s:.1f} s")
        await asyncio.sleep(pause_s)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        """Forget a finished task, and report its exception. Only work that was passed to `spawn` can end with one."""
        self._running.pop(task, None)
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self._report(task.get_name(), error, "failed")

    def _report(self, name: str, error: BaseException, outcome: str) -> None:
        """Count and log a failure. A full disk is not a bug in the task, so it gets no traceback."""
        self.failures[name] += 1
        if is_out_of_space(error):
            logger.error("%s %s: %s; expand the volume or lower the retention", name, outcome, error)
        else:
            logger.error("%s %s", name, outcome, exc_info=error)


def name_of(work: Work | Coroutine[object, object, None]) -> str:
    """Return the qualified name of a function or coroutine, such as `IsrKeeper.run`."""
    # A compiled async method has its qualified name in `__name__`.
    name = getattr(work, "__name__", type(work).__name__)
    qualified_name: str = getattr(work, "__qualname__", name)
    # A nested function is named without the function that contains it.
    return qualified_name.split("<locals>.")[-1]


class DiskThreads:
    """The thread pools for a broker's blocking disk I/O.

    Each kind of work has its own pool, so that slow work of one kind does not delay the others. Deleting a large file, for
    example, must not delay the sync that a producer waits for. Most pools are handed to the component that uses them. Only
    the serial pool and the pool that opens logs have methods here.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, threads: Threads) -> None:
        self._loop = loop
        self.syncs = threads.workers("log-sync", SYNC_THREADS)
        """Syncs appended records to the disk (`log.disk.flusher`)."""
        self.serial_pool = threads.pool("disk")
        """Runs the jobs of `run` in order. It has one thread, because the log manager's blocking calls must not overlap."""
        self.file_change_pool = threads.pool("log-files", FILE_THREADS)
        """Changes the files of logs, for example by renaming a new segment (`log.disk.file_worker`)."""
        self.removals = threads.pool("disk-removals")
        """Deletes files. It has one thread, so that unlinking large files competes little with the producers' syncs."""
        self.spare_file_pool = threads.pool("log-spares")
        """Creates empty files in advance, so that a log can start a new segment without waiting for the disk."""
        # Runs the jobs of `open_or_close_logs`.
        self._openings = threads.pool("log-openings", OPENING_THREADS)
        self.verification = threads.pool("log-verification")
        """Reads logs in order to find and repair damage."""
        self.reads = threads.pool("log-reads", READ_THREADS)
        """Loads the bytes that a fetch needs if they are not in the kernel's cache (`log.disk.cold_reads`)."""
        self.trial_write_pool = threads.pool("disk-trials")
        """Writes the small test file with which `server.stall_watch` checks that the disk still responds."""
        self.latency_trial_pool = threads.pool("disk-latency")
        """Writes the small test file with which `server.slowness` measures the disk."""
        self.peer_login_pool = threads.pool("peer-logins")
        """Reads the inter-broker token and derives its keys. A login that waited for the volume would look like a cut."""
        self.client_history_pool = threads.pool("client-history")
        """Reads and writes the history of clients. A failure there must not mark the disk as unwritable, as in `run`."""
        # The unfinished jobs of `run`, and those of `open_or_close_logs`.
        self._serial_jobs: set[asyncio.Future[object]] = set()
        self._opening_jobs: set[asyncio.Future[object]] = set()
        self.on_error: Callable[[OSError], None] = _ignore
        """Called on the event loop's thread with each OSError that `run` raises."""

    async def run(self, work: Callable[[], object]) -> object:
        """Run `work` in the serial pool, after all earlier jobs. Return its result or raise its exception."""
        job = self._loop.run_in_executor(self.serial_pool, work)
        self._serial_jobs.add(job)
        try:
            return await job
        except OSError as error:
            self.on_error(error)
            raise
        finally:
            self._serial_jobs.discard(job)

    def unfinished_jobs(self) -> set[asyncio.Future[object]]:
        """Return the jobs of `run` and `open_or_close_logs` that are queued or running.

        These jobs can take long even on a healthy disk, which `server.stall_watch` must take into account.
        """
        return self._serial_jobs | self._opening_jobs

    async def open_or_close_logs(self, work: Callable[[], object]) -> object:
        """Run `work`, which opens or closes logs, in a thread. Return its result or raise its exception.

        Unlike the jobs of `run`, several of these run in parallel, because file systems batch their syncs.
        """
        job = self._loop.run_in_executor(self._openings, work)
        self._opening_jobs.add(job)
        job.add_done_callback(self._opening_jobs.discard)
        # A thread cannot be cancelled, so the job continues if the caller is cancelled. The shield keeps the job in
        # `_opening_jobs` until it really ends, so that a stopping broker can wait for it.
        return await asyncio.shield(job)

    async def wait_for_openings_and_closings(self) -> None:
        """Wait until no log is being opened or closed, including jobs whose callers were cancelled."""
        while self._opening_jobs:
            await asyncio.wait(self._opening_jobs)

    def shutdown(self) -> None:
        """Wait for all submitted jobs and stop the threads."""
        self.syncs.shutdown()
        self.serial_pool.shutdown()
        self._openings.shutdown()
        self.file_change_pool.shutdown()
        self.spare_file_pool.shutdown()
        self.removals.shutdown()
        self.verification.shutdown()
        self.reads.shutdown()
        self.trial_write_pool.shutdown()
        self.latency_trial_pool.shutdown()
        self.peer_login_pool.shutdown()
        self.client_history_pool.shutdown()


def _ignore(error: OSError) -> None:
    pass
