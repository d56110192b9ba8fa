"""Measures how much of its time an event loop has work. That fraction, from 0 to 1, is a broker's load.

An event loop is idle only while it waits in its selector. `TimedSelector` therefore times these waits, and counts the
remaining time as busy. It also provides the `Poller` that `seams.event_loop` needs.

Unlike CPU time, busy time includes the waits for a processor that a CPU limit or a busy node causes.
`python -m benchmarks.load_signals` compares both.
"""

import io
import os
import selectors
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from strandline_broker.seams import system
from strandline_broker.seams.poller import Poller

_THREAD_SCHEDSTAT = "/proc/thread-self/schedstat"
"""Where Linux reports how long a thread has run and has waited for a processor. The sum is its *runnable time*."""


class LoopTime(NamedTuple):
    """The seconds since an event loop was created, and those in which it had work."""

    elapsed_s: float = 0.0
    busy_s: float = 0.0


class TimedSelector(selectors.DefaultSelector):
    """The selector of an event loop, which counts the time that the loop waits. Create it in the loop's thread."""

    def __init__(
        self, monotonic: Callable[[], float] = time.monotonic, schedstat: str = _THREAD_SCHEDSTAT
    ) -> None:
        super().__init__()
        self._monotonic = monotonic
        self._created_at = monotonic()
        self._totals = LoopTime()
        self._waited_s = 0.0
        """The time in waits since `_totals` was updated."""
        # The file stays open, so that a broker without free descriptors still reports its load.
        self._schedstat: io.FileIO | None = None
        with suppress(OSError):  # only Linux has the file
            self._schedstat = io.FileIO(schedstat)
        # The thread's runnable time when `_totals` was updated.
        self._runnable_s = self._read_runnable_s(default=0.0)
        self.poller = Poller(self.fileno(), monotonic) if system.epoll else None
        """A faster way to wait than `select`, if the system has epoll. Its waits are counted too."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Wait for events. The loop passes a timeout of zero if it has other work, which is not idle time."""
        if timeout == 0:
            return super().select(0)
        started_at = self._monotonic()
        events = super().select(timeout)
        self._waited_s += self._monotonic() - started_at
        return events

    def close(self) -> None:
        """Release the descriptors."""
        if self.poller is not None:
            self.poller.close()
        if self._schedstat is not None:
            self._schedstat.close()
        super().close()

    def measure(self) -> LoopTime:
        """Update and return the totals. Call this on the loop's thread, because a wait is counted only when it ends.

        There are two estimates of the busy time. Each can only be too low, so the larger one applies:

        - The time outside of waits misses the time in which an event has woken the thread, but no processor is free
          yet.
        - The runnable time, which the kernel reports, misses the time in which the thread is blocked on the GIL.
        """
        elapsed_s = self._monotonic() - self._created_at
        runnable_s = self._read_runnable_s(default=self._runnable_s)
        if self.poller is not None:
            self._waited_s += self.poller.take_waited_s()
        interval_s = elapsed_s - self._totals.elapsed_s
        outside_waits_s = interval_s - self._waited_s
        runnable_in_interval_s = min(runnable_s - self._runnable_s, interval_s)
        busy_s = max(outside_waits_s, runnable_in_interval_s)
        self._totals = LoopTime(elapsed_s, self._totals.busy_s + busy_s)
        self._waited_s = 0.0
        self._runnable_s = runnable_s
        return self._totals

    def _read_runnable_s(self, *, default: float) -> float:
        """Return how long the loop's thread has run or waited for a processor, or `default` if that is not reported."""
        if self._schedstat is None:
            return default
        try:
            running_ns, queued_ns, *_ = os.pread(self._schedstat.fileno(), 256, 0).split()
            return (int(running_ns) + int(queued_ns)) / 1e9
        except OSError, ValueError:  # a sandbox can mask the file
            return default
