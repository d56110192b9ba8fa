"""Finds the failures that last, from counters that only failures increment (design 4.1).

A *streak* is a series of checks at which one counter has grown. Successes record nothing, so a streak ends when its
counter has not grown for a while.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from dataclasses import dataclass
from typing import Generic, TypeVar

from strandline_broker.api.outcomes import MIN_FAILED_CHECKS, REPORT_AFTER_S

_Key = TypeVar("_Key", bound=Hashable)


@dataclass(slots=True)
class Streak:
    """The first and the last check that found new failures, in seconds, and the number of such checks."""

    first_at: float
    last_at: float
    failed_checks: int = 0

    @property
    def is_lasting(self) -> bool:
        """Whether the streak is long enough to be reported."""
        return self.last_at - self.first_at >= REPORT_AFTER_S and self.failed_checks >= MIN_FAILED_CHECKS


class Streaks(Generic[_Key]):
    """At most one streak for each counter. A streak ends after `quiet_s` without a failure."""

    def __init__(self, quiet_s: float) -> None:
        self._quiet_s = quiet_s
        self._counts: dict[_Key, int] = {}
        self.current: dict[_Key, Streak] = {}

    def update(self, counts: Mapping[_Key, int], now: float) -> None:
        """Compare the counters with those of the previous check."""
        self.current = {
            key: streak for key, streak in self.current.items() if now - streak.last_at < self._quiet_s
        }
        for key, count in counts.items():
            if count > self._counts.get(key, 0):
                streak = self.current.setdefault(key, Streak(now, now))
                streak.last_at = now
                streak.failed_checks += 1
        self._counts = dict(counts)

    def end(self, key: _Key) -> None:
        """End a streak, so that the next failure begins a new one."""
        del self.current[key]

    def lasting(self) -> list[_Key]:
        """Return the counters whose streaks are long enough to be reported."""
        return [key for key, streak in self.current.items() if streak.is_lasting]
