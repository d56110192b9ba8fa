"""Runs long computations in slices, so that they never block the event loop.

A computation is a generator that yields the work it has done since its last yield. One unit of work takes about a
microsecond. Counting work instead of time keeps the state machine deterministic.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeAlias, TypeVar

T = TypeVar("T")
Computation: TypeAlias = Generator[int, None, T]

SLICE_WORK = 8_000


def run_slice(computation: Computation[T]) -> T | None:
    """Continue a computation for one slice. Return its result, or None if it needs another slice."""
    work = 0
    try:
        while work < SLICE_WORK:
            work += next(computation)
    except StopIteration as finished:
        result: T = finished.value
        return result
    return None
