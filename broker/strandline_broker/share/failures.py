"""Counts the records that a share group has failed to process, or to acknowledge in time."""

from typing import NamedTuple


class FailedRecords(NamedTuple):
    """What one broker has counted since it started, or a sum of such counts. These records leave the lag."""

    dropped: int = 0
    """Records that reached the delivery limit, and have no dead letter."""
    dead_letters: int = 0
    rejected: int = 0
    """Records that a member rejected, and that have no dead letter."""

    def plus(self, other: FailedRecords) -> FailedRecords:
        """Return the sum of two counts."""
        return FailedRecords(
            self.dropped + other.dropped,
            self.dead_letters + other.dead_letters,
            self.rejected + other.rejected,
        )


class ExpiredLocks(NamedTuple):
    """The records of a partition whose locks have expired on one broker since it started."""

    records: int
    last_records: int
    """How many locks expired together the last time."""
    age_ms: int
    """The time since then."""
    lock_duration_ms: int
