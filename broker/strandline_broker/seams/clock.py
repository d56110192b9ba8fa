"""The clock seam. Code that needs the time takes a `Clock`, so that tests and the simulator can control it.

Timers use the running asyncio loop (`loop.call_later`). The simulator provides a loop whose `time()` is the same virtual
time as its clock.
"""

from __future__ import annotations

import time
from typing import Final, Protocol

_monotonic: Final = time.monotonic
_time_ns: Final = time.time_ns


class Clock(Protocol):
    """A monotonic clock for durations and a wall clock for timestamps."""

    def monotonic(self) -> float:
        """Return the seconds since an arbitrary start. The value never decreases."""
        ...

    def now_ms(self) -> int:
        """Return the milliseconds since the Unix epoch. The value may jump in either direction."""
        ...


class SystemClock(Clock):
    """The machine's clocks."""

    __slots__ = ()

    def monotonic(self) -> float:
        """See `Clock.monotonic`."""
        return _monotonic()

    def now_ms(self) -> int:
        """Return the wall clock in milliseconds."""
        return _time_ns() // 1_000_000
