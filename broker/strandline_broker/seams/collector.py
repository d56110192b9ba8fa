"""Tuning of Python's garbage collector, whose defaults suit programs with few long-lived objects."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

# With the default of 700, the collector repeatedly scans thousands of partitions while they are opened or elected.
_OBJECTS_PER_COLLECTION = 10_000
# The middle generation is collected after about 7,500 new objects instead of 120,000. Full collections stay as rare.
# The incremental collector of Python 3.14.0 to 3.14.4 takes the 1 as its fastest scan, and ignores the last value.
_THRESHOLDS_WHILE_SERVING = (2_500, 1, 175)


class LoadFreezes:
    """Freezes the objects that a coordinator has loaded, and counts that for `server.reclaimer`."""

    def __init__(self) -> None:
        self.count = 0

    def freeze(self) -> None:
        """Hide all objects of the process from later collections, which would otherwise scan the loaded ones."""
        self.count += 1
        gc.freeze()


LOAD_FREEZES = LoadFreezes()
"""The process has one garbage collector, so it has one count."""


def raise_gc_threshold() -> None:
    """Raise the collection threshold for a process that holds a whole cluster's state. Call it once, at startup."""
    gc.set_threshold(_OBJECTS_PER_COLLECTION)


def shorten_gc_pauses() -> None:
    """Collect young objects in small portions, because clients wait for each collection. Call it after startup."""
    gc.set_threshold(*_THRESHOLDS_WHILE_SERVING)


@contextmanager
def gc_disabled() -> Iterator[None]:
    """Disable the garbage collector inside the block."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()
