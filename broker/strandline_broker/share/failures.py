"""Counts the records that a share group has finished without processing them. They leave its lag like accepted ones."""

from __future__ import annotations

from typing import NamedTuple


class FailedRecords(NamedTuple):
    """What one broker has counted since it started, or a sum of such counts."""

    dropped: int = 0
    """Records that reached the delivery limit, and have no dead letter."""
    dead_letters: int = 0

    def plus(self, other: FailedRecords) -> FailedRecords:
        """Return the sum of two counts."""
        return FailedRecords(self.dropped + other.dropped, self.dead_letters + other.dead_letters)
