"""Runs blocking work in threads, and keeps those threads from slowing down the event loop.

Code with blocking work gets its pools from a `Threads` object, so that the simulator can control when the work
completes.

`SystemThreads` creates real thread pools. The simulator runs the same jobs on the event loop after a virtual delay, so jobs
must not wait for each other.

A thread that runs Python code competes with the event loop for the GIL. The loop gives up the GIL in every system call, and
may then wait a whole *switch interval* to get it back. `quick_switches` and `sharing_gil` shorten that wait.
"""

import logging
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final, Protocol

logger = logging.getLogger(__name__)

_QUICK_SWITCH_S: Final = 0.0005
_ITEMS_PER_GIL_RELEASE: Final = 32
_saved_intervals_s: list[float] = []
"""The original switch interval, repeated for each active `quick_switches` block."""


@contextmanager
def quick_switches() -> Iterator[None]:
    """Lower the GIL switch interval from 5 ms to 0.5 ms while CPU-bound threads run beside the event loop.

    The event loop releases the GIL on every system call and may then wait one interval for each competing thread. Use this
    only on the event loop's thread.
    """
    original_s = _saved_intervals_s[0] if _saved_intervals_s else sys.getswitchinterval()
    _saved_intervals_s.append(original_s)
    sys.setswitchinterval(_QUICK_SWITCH_S)
    try:
        yield
    finally:
        _saved_intervals_s.pop()
        # Blocks may overlap, and only the last one to end restores the interval.
        if not _saved_intervals_s:
            sys.setswitchinterval(original_s)


def sharing_gil[T](items: Iterable[T]) -> Iterator[T]:
    """Yield `items`, and release the GIL after every few. For a thread that spends microseconds on each of many items.

    The event loop needs the GIL again after each system call, so a request would otherwise wait for many switch intervals.
    """
    for number, item in enumerate(items, 1):
        yield item
        if number % _ITEMS_PER_GIL_RELEASE == 0:
            time.sleep(0)


class Workers(Protocol):
    """A pool for jobs that report their own results. Every `Executor` is such a pool."""

    def submit(self, job: Callable[[], None], /) -> object:
        """Run `job` in a thread. Raises RuntimeError after `shutdown`."""
        ...

    def shutdown(self) -> None:
        """Wait for all submitted jobs and stop the threads."""
        ...


class Threads(Protocol):
    """A factory of thread pools for blocking work."""

    def pool(self, name: str, threads: int = 1) -> Executor:
        """Return a new pool of at most `threads` threads. With one thread, jobs run in submission order.

        The caller must shut the pool down.
        """
        ...

    def workers(self, name: str, threads: int) -> Workers:
        """Like `pool`, for jobs that are so frequent that a future for each would be a large part of their cost."""
        ...

    def pause(self, seconds: float) -> None:
        """Make the calling job leave the CPU to other work. Simulated jobs use no CPU time, so they do not pause."""
        ...


class SystemThreads:
    """Threads of this process."""

    __slots__ = ()

    def pool(self, name: str, threads: int = 1) -> Executor:
        """See `Threads.pool`."""
        return ThreadPoolExecutor(threads, name)

    def workers(self, name: str, threads: int) -> Workers:
        """See `Threads.workers`."""
        return SystemWorkers(name, threads)

    def pause(self, seconds: float) -> None:
        """See `Threads.pause`."""
        time.sleep(seconds)


class SystemWorkers(Workers):
    """A thread pool that creates no futures.

    Threads are started on demand, up to `max_threads`. A new job wakes exactly one thread, the one that became idle
    last. The queue has no limit, so the caller must limit the number of jobs that it submits.
    """

    def __init__(self, name: str, max_threads: int) -> None:
        self._name = name
        self._max_threads = max_threads
        # Guards the fields below.
        self._mutex = threading.Lock()
        self._jobs: deque[Callable[[], None]] = deque()
        self._threads: list[threading.Thread] = []
        # For each idle thread, the lock that it waits for.
        self._idle_wakeups: list[threading.Lock] = []
        self._is_shut_down = False

    def submit(self, job: Callable[[], None], /) -> None:
        """See `Workers.submit`."""
        with self._mutex:
            if self._is_shut_down:
                raise RuntimeError(f"the {self._name} threads are shut down")
            self._jobs.append(job)
            if self._idle_wakeups:
                wakeup = self._idle_wakeups.pop()
                wakeup.release()
            elif len(self._threads) < self._max_threads:
                name = f"{self._name}_{len(self._threads)}"
                thread = threading.Thread(target=self._work, name=name, daemon=True)
                thread.start()
                self._threads.append(thread)

    def _work(self) -> None:
        """Run jobs until the pool is shut down and the queue is empty."""
        # The lock serves as a signal. The thread keeps it locked, so acquiring it again waits for another thread's release.
        wakeup = threading.Lock()
        wakeup.acquire()
        while True:
            with self._mutex:
                if self._jobs:
                    job = self._jobs.popleft()
                elif self._is_shut_down:
                    return
                else:
                    job = None
                    self._idle_wakeups.append(wakeup)
            if job is None:
                wakeup.acquire()
                continue
            try:
                job()
            except Exception:
                logger.exception("a job of the %s threads failed", self._name)

    def shutdown(self) -> None:
        """See `Workers.shutdown`."""
        with self._mutex:
            self._is_shut_down = True
            while self._idle_wakeups:
                self._idle_wakeups.pop().release()
        for thread in self._threads:
            thread.join()
