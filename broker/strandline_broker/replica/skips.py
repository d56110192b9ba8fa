"""Remembers the deleted offsets that consumers have tried to fetch from a partition.

A *skip* is the range from a fetch offset that was out of range up to the log start at that time. It proves that a consumer
had not received these offsets. Group coordinators need that proof to count lost records (`group.losses`).
"""

from __future__ import annotations

from typing import Final

MAX_SKIPS: Final = 64
"""Skips kept per partition. Coordinators request them within seconds of a commit, so the oldest are dropped."""


class Skips:
    """The newest skips of one partition. They are not stored."""

    __slots__ = ("_ends",)

    def __init__(self) -> None:
        self._ends: dict[int, int] = {}

    def add(self, fetch_offset: int, log_start: int) -> None:
        """Note a fetch that was out of range, unless it was beyond the log end."""
        if 0 <= fetch_offset < log_start:
            self._ends.pop(fetch_offset, None)
            self._ends[fetch_offset] = log_start
            if len(self._ends) > MAX_SKIPS:
                del self._ends[next(iter(self._ends))]

    def first_from(self, offset: int) -> tuple[int, int]:
        """Return the start and the end of the first skip that starts at or after `offset`, or (-1, -1)."""
        return min((skip for skip in self._ends.items() if skip[0] >= offset), default=(-1, -1))
