"""Clocks and threads of a simulated process.

Each simulated machine has its own wall clock, which the schedule may set forward and back; all share the loop's time as
their monotonic clock. Blocking work runs on the loop's thread when a virtual disk would have done it.
"""

from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from typing import Any

from tests.virtual.loop import VirtualLoop, run_as_thread

# 2026-01-01T00:00:00Z
EPOCH_MS = 1_767_225_600_000


class SimClock:
    """A clock of one machine; see `seams.clock.Clock`."""

    __slots__ = ("_loop", "fault_ms", "jump_ms", "monotonic")

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self.monotonic = loop.time
        self.jump_ms = 0
        """How far the wall clock is off."""
        self.fault_ms = 0
        """Replaces `jump_ms` while it is not 0."""

    def now_ms(self) -> int:
        """Return the machine's wall clock in milliseconds."""
        return EPOCH_MS + (self.fault_ms or self.jump_ms) + round(self._loop.time() * 1000)

    def earliest_ms(self) -> int:
        """See `Clock.earliest_ms`."""
        return self.now_ms()

    def latest_ms(self) -> int:
        """See `Clock.latest_ms`."""
        return self.now_ms()


class SimThreads:
    """Implements `seams.threads.Threads`; `delay_s` draws how long one job takes."""

    def __init__(self, loop: VirtualLoop, delay_s: Callable[[], float]) -> None:
        self._loop = loop
        self._delay_s = delay_s

    def pause(self, seconds: float) -> None:
        """Do nothing; see `Threads.pause`."""

    def pool(self, name: str, threads: int = 1) -> Executor:
        """Return a pool of virtual threads."""
        return SimPool(self._loop, self._delay_s, threads)

    workers = pool


class _OneThread:
    """A no-op lock for a future that only one thread uses. A real lock would dominate the cost of a job."""

    def __enter__(self) -> None:
        """Do nothing, because there is only one thread."""

    def __exit__(self, *error: object) -> None:
        """Do nothing, because there is only one thread."""

    def notify_all(self) -> None:
        """Do nothing, because no other thread can be waiting."""


_one_thread = _OneThread()


class SimFuture(Future[Any]):
    """The result of a job. It supports only callbacks, because a blocking wait would stop the only thread."""

    def __init__(self) -> None:
        # Initialize as the base class does, except for its lock.
        self._condition = _one_thread  # type: ignore[assignment] # all that is asked of a condition here
        self._state = "PENDING"
        self._result = None
        self._exception = None
        self._waiters = []
        self._done_callbacks: list[object] = []


class SimPool(Executor):
    """Runs each job on the loop's thread after its simulated duration, with at most `threads` jobs at a time.

    A job does not run if its process has died by then.
    """

    def __init__(self, loop: VirtualLoop, delay_s: Callable[[], float], threads: int) -> None:
        self._loop = loop
        self._delay_s = delay_s
        self._free = threads
        self._waiting: deque[Callable[[], None]] = deque()
        self._closed = False

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        """See `Executor.submit`."""
        if self._closed:
            raise RuntimeError("cannot schedule new futures after shutdown")
        future = SimFuture()

        def run() -> None:
            self._free += 1
            if future.set_running_or_notify_cancel():
                try:
                    result = run_as_thread(fn, *args, **kwargs)
                except BaseException as error:  # as a real pool does
                    future.set_exception(error)
                    if not isinstance(error, Exception):
                        raise
                else:
                    future.set_result(result)
            self._start()

        self._waiting.append(run)
        self._start()
        return future

    def _start(self) -> None:
        while self._free and self._waiting:
            self._free -= 1
            self._loop.call_later(self._delay_s(), self._waiting.popleft())

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop accepting jobs. Queued jobs still run unless they are cancelled."""
        self._closed = True
        if cancel_futures:
            self._waiting.clear()
