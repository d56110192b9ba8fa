"""The thread seam. Code with blocking work takes a `Threads`, so that the simulator controls when the work completes.

`SystemThreads` creates real thread pools. The simulator runs the same jobs on the event loop after a virtual delay, so jobs
must not wait for each other.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Protocol

_QUICK_SWITCH_S = 0.0005
_quick: list[float] = []
"""The original switch interval, repeated for each active `quick_switches` block."""


@contextmanager
def quick_switches() -> Iterator[None]:
    """Lower the GIL switch interval from 5 ms to 0.5 ms while CPU-bound threads run beside the event loop.

    The event loop releases the GIL on every system call and may then wait one interval for each competing thread. Use this
    only on the event loop's thread.
    """
    _quick.append(_quick[0] if _quick else sys.getswitchinterval())
    sys.setswitchinterval(_QUICK_SWITCH_S)
    try:
        yield
    finally:
        usual_s = _quick.pop()
        if not _quick:
            sys.setswitchinterval(usual_s)


class Threads(Protocol):
    """A factory of thread pools for blocking work."""

    def pool(self, name: str, threads: int = 1) -> Executor:
        """Return a new pool of at most `threads` threads. With one thread, jobs run in submission order.

        The caller must shut the pool down.
        """
        ...


class SystemThreads:
    """Threads of this process."""

    __slots__ = ()

    def pool(self, name: str, threads: int = 1) -> Executor:
        """See `Threads.pool`."""
        return ThreadPoolExecutor(threads, name)
