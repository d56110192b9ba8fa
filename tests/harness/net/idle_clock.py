"""An event loop with real sockets whose timers do not depend on how busy the machine is."""

import asyncio
import selectors
import time
from collections.abc import Coroutine
from typing import Any

# Each iteration takes this long, so timers also expire on a loop that never waits.
_ITERATION_S = 1e-5


class _TimedSelector(selectors.DefaultSelector):
    now = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        started = time.monotonic()
        events = super().select(timeout)
        waited_s = time.monotonic() - started
        self.now += _ITERATION_S + (waited_s if timeout is None else min(waited_s, timeout))
        return events


class IdleClockLoop(asyncio.SelectorEventLoop):
    """The clock advances only while the loop waits, and then only as far as the next timer.

    A client that sends every 50 ms on this loop therefore never hits a 300 ms idle timeout, even if the operating
    system suspends the process for a second.
    """

    def __init__(self) -> None:
        self._timed_selector = _TimedSelector()
        super().__init__(self._timed_selector)

    def time(self) -> float:
        return self._timed_selector.now


def run_on_idle_clock[T](main: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`, on an `IdleClockLoop`."""
    with asyncio.Runner(loop_factory=IdleClockLoop) as runner:
        return runner.run(main)
