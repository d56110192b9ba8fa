"""A timer for deadlines that are set thousands of times per second and almost never reached."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable


class Deadline:
    """Calls `expired` once when the loop's time reaches `at`.

    Scheduling and cancelling an asyncio timer costs about twenty Python calls. This class instead leaves its timer running
    when the deadline is postponed or cleared. A timer that fires early schedules itself again for the current deadline.
    """

    __slots__ = ("_expired", "_loop", "_timer", "_timer_at", "at")

    def __init__(self, loop: asyncio.AbstractEventLoop, expired: Callable[[], None]) -> None:
        self._loop = loop
        self._expired = expired
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = inf
        self.at = inf
        """The deadline in loop time, or infinity if there is none."""

    def set(self, at: float) -> None:
        """Replace the deadline with an earlier or a later one."""
        self.at = at
        if at < self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_at(at, self._on_timer)
            self._timer_at = at

    def clear(self) -> None:
        """Remove the deadline."""
        self.at = inf

    def close(self) -> None:
        """Remove the deadline and the timer, so that the loop no longer references `expired`."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._timer_at = inf
        self.at = inf

    def _on_timer(self) -> None:
        # Compare with the timer's own time, because the loop may run a timer slightly before its clock reaches that time.
        is_due = self.at <= self._timer_at
        self._timer, self._timer_at = None, inf
        if is_due:
            self.at = inf
            self._expired()
        else:
            self.set(self.at)
