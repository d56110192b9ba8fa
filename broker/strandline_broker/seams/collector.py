"""When Python's garbage collector runs: its defaults are made for programs that keep few objects."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager

# With Python's 700, the collector goes through thousands of partitions again and again while they are opened or elected.
_OBJECTS_PER_COLLECTION = 10_000


def collect_rarely() -> None:
    """Suit the collector to a process that holds a whole cluster; call it once, at the start."""
    gc.set_threshold(_OBJECTS_PER_COLLECTION)


@contextmanager
def collector_at_rest() -> Iterator[None]:
    """Let the collector do nothing within."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()
