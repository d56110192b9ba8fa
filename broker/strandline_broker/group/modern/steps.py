"""Runs long computations in steps, so that they never block the event loop.

A computation is a generator that yields the work it has done since its last yield. One unit of work takes about a
microsecond. Counting work instead of time keeps the state machine deterministic.
"""

from collections.abc import Generator

type Computation[T] = Generator[int, None, T]

STEP_WORK = 8_000


def compute_step[T](computation: Computation[T]) -> T | None:
    """Continue a computation for one step. Return its result, or None if it needs another step."""
    work = 0
    try:
        while work < STEP_WORK:
            work += next(computation)
    except StopIteration as finished:
        result: T = finished.value
        return result
    return None
