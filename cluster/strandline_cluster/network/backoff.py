"""Exponential backoff with a cap and with jitter, so that many processes do not retry at the same moment.

The module is pure: the caller supplies the random number generator.
"""

import random


class Backoff:
    """Delays that double from `first_s` to `cap_s` seconds. Jitter shortens each delay by up to half."""

    def __init__(self, rng: random.Random, *, first_s: float = 0.05, cap_s: float = 5.0) -> None:
        self._rng = rng
        self._first_s = first_s
        self._cap_s = cap_s
        self._next_s = first_s

    def next_s(self) -> float:
        """Return the next delay."""
        delay = self._next_s
        self._next_s = min(self._cap_s, 2 * delay)
        return delay * self._rng.uniform(0.5, 1.0)

    def reset(self) -> None:
        """Return to the first delay. Call this after a success."""
        self._next_s = self._first_s
