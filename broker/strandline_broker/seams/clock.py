"""The clock seam. Code that needs the time takes a `Clock`, so that tests and the simulator can control it.

Timers use the running asyncio loop (`loop.call_later`). The simulator provides a loop whose `time()` is the same virtual
time as its clock.
"""

from __future__ import annotations

import time
from typing import Protocol


class Clock(Protocol):
    """A monotonic clock for durations and a wall clock for timestamps."""

    def monotonic(self) -> float:
        """Return the seconds since an arbitrary start. The value never decreases."""
        ...

    def now_ms(self) -> int:
        """Return the milliseconds since the Unix epoch. The value may jump in either direction."""
        ...


class SystemClock:
    """The machine's clocks."""

    __slots__ = ()

    monotonic = staticmethod(time.monotonic)

    def now_ms(self) -> int:
        """Return the wall clock in milliseconds."""
        return time.time_ns() // 1_000_000


class ManualClock:
    """A clock that moves only when a test advances it."""

    __slots__ = ("_monotonic", "_wall_ms")

    def __init__(self, *, wall_ms: int = 1_700_000_000_000) -> None:
        self._monotonic = 0.0
        self._wall_ms = wall_ms

    def monotonic(self) -> float:
        """Return the virtual seconds advanced so far."""
        return self._monotonic

    def now_ms(self) -> int:
        """Return the virtual wall clock in milliseconds."""
        return self._wall_ms

    def advance(self, seconds: float) -> None:
        """Advance both clocks by `seconds`."""
        assert seconds >= 0, "time does not go back; use jump_wall for clock jumps"
        self._monotonic += seconds
        self._wall_ms += round(seconds * 1000)

    def jump_wall(self, delta_ms: int) -> None:
        """Step the wall clock forward or back, leaving the monotonic clock unchanged."""
        self._wall_ms += delta_ms
