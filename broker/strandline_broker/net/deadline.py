"""A timer for deadlines that are set thousands of times per second and almost never reached.

A typical use is the timeout of a request to another broker, which is set before each request and cleared after its
response. Scheduling and cancelling an asyncio timer each time would cost about twenty Python calls.

A `Deadline` instead leaves its timer running when the deadline is postponed or cleared, which then costs only an
assignment. The timer may therefore fire too early, and checks what to do:

    time 0    set(30)   a timer is scheduled for 30
    time 1    clear()   the timer keeps running
    time 2    set(32)   the timer keeps running, because it fires before 32
    time 30             the timer fires, finds that the deadline is 32, and schedules itself for 32
    time 32             the timer fires and calls `expired`
"""

from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable


class Deadline:
    """Calls `expired` once when the loop's time reaches `at`. It can be set again afterwards. Call `close` when done."""

    __slots__ = ("_expired", "_loop", "_timer", "_timer_at", "at")

    def __init__(self, loop: asyncio.AbstractEventLoop, expired: Callable[[], None]) -> None:
        self._loop = loop
        self._expired = expired
        # The running timer and the time at which it fires, which is never after `at`. Without a timer, that is infinity.
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = inf
        self.at = inf
        """The deadline in loop time, or infinity if there is none."""

    def set(self, at: float) -> None:
        """Set the deadline to the loop time `at`. The timer is replaced only if it would fire too late."""
        self.at = at
        if at < self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_at(at, self._on_timer)
            self._timer_at = at

    def clear(self) -> None:
        """Remove the deadline. The timer keeps running, so that the next `set` can use it."""
        self.at = inf

    def close(self) -> None:
        """Remove the deadline and the timer, so that the loop no longer references `expired`."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._timer_at = inf
        self.at = inf

    def discard(self) -> None:
        """Close the deadline permanently and release `expired`, so that its owner needs no garbage collection."""
        self.close()
        self._expired = _do_nothing

    def _on_timer(self) -> None:
        # Compare with the timer's own time, because the loop may run a timer slightly before its clock reaches that time.
        is_due = self.at <= self._timer_at
        self._timer, self._timer_at = None, inf
        if is_due:
            self.at = inf
            self._expired()
        else:
            self.set(self.at)  # if the deadline was cleared, `at` is infinite and no timer is scheduled


def _do_nothing() -> None:
    pass
