"""Measures how a member advances in a partition, from periodic readings of its committed offset and the partition's end.

A single reading cannot tell a stuck consumer from a busy one, because both have lag. A `PartitionTracker` receives a
reading every few seconds, and condenses them into a `PartitionActivity`: how long records have waited, and how fast they
arrive and are committed. It does not judge these facts. `strandline groups describe` and the console do.

The coordinator keeps a tracker for each assigned partition. A tracker covers one member's ownership, so a new owner is not
blamed for its predecessor. Record timestamps are not used, because producers choose them.
"""

from __future__ import annotations

from typing import Final, NamedTuple

READING_INTERVAL_MS: Final = 5_000
"""The shortest time between two readings."""
_WINDOW_MS: Final = 60_000
"""Rates are measured over one to two times this period, once the tracker is old enough."""
ID_SUFFIX_LENGTH: Final = 36
_BACKLOG_READINGS: Final = 3
"""A record belongs to a backlog if it already existed this many readings before its commit."""


class Reading(NamedTuple):
    """The state of an assigned partition at one moment."""

    member_id: str
    offset: int
    """The committed offset or, before the first commit, the partition's end when the member received it."""
    has_commit: bool
    end: int


class PartitionActivity(NamedTuple):
    """What a tracker has measured up to its last reading."""

    member_id_suffix: str
    """The end of the owner's id. A whole id can be 32 KB long, and its random part comes last."""
    offset: int
    window_ms: int
    """The period that `consumed`, `produced` and `is_backlogged` describe."""
    consumed: int
    """The number of offsets by which commits have advanced."""
    produced: int
    is_backlogged: bool
    """Whether records from before the window are still uncommitted, so that the member never lacked work."""
    waiting_ms: int
    """How long records have waited while the offset did not move."""
    commit_gap_ms: int | None
    """How long records had waited when the offset last moved, or None if it has not moved."""
    backlog_commit_age_ms: int | None
    """The time since the member last committed a part of a backlog, or None if it has not done so."""
    longest_commit_gap_ms: int
    """The highest `commit_gap_ms` of this member, or 0 if the offset has not moved."""


class _Totals(NamedTuple):
    """The values at one reading, from which rates are computed."""

    time_ms: int
    consumed: int
    end: int


class PartitionTracker:
    """One member's progress in one partition."""

    def __init__(self, reading: Reading, now_ms: int) -> None:
        self.reading = reading
        self._totals = self._window_start = self._next_window_start = _Totals(now_ms, 0, reading.end)
        # The ends at the last `_BACKLOG_READINGS` readings, oldest first.
        self._recent_ends = [reading.end]
        self._waiting_since_ms = now_ms if reading.offset < reading.end else None
        self._first_reading_ms = now_ms
        self._commit_gap_ms: int | None = None
        self._longest_commit_gap_ms = 0
        self._backlog_commit_ms: int | None = None
        # What `note_count` has learned about the offsets after the current one.
        self._empty_until = 0
        self._has_counted_records = False

    def add(self, reading: Reading, now_ms: int) -> None:
        """Add the next reading of the same member."""
        previous, self.reading = self.reading, reading
        if reading.offset < previous.offset and not previous.has_commit:
            # The first commit reveals that the member has had a backlog from the start.
            self._waiting_since_ms = self._first_reading_ms
        if reading.offset != previous.offset or reading.has_commit != previous.has_commit:
            self._note_commit(min(previous.offset, reading.offset), now_ms)
        if reading.end <= max(reading.offset, self._empty_until):
            self._waiting_since_ms = None
        elif self._waiting_since_ms is None:
            self._waiting_since_ms = now_ms

        self._recent_ends = [*self._recent_ends, reading.end][-_BACKLOG_READINGS:]
        consumed = self._totals.consumed + max(0, reading.offset - previous.offset)
        self._totals = _Totals(now_ms, consumed, reading.end)
        if reading.offset < previous.offset and previous.has_commit:
            # The member has rewound, so its earlier rate says nothing about this backlog.
            self._window_start = self._next_window_start = self._totals
        elif now_ms - self._next_window_start.time_ms >= _WINDOW_MS:
            self._window_start, self._next_window_start = self._next_window_start, self._totals

    def _note_commit(self, from_offset: int, now_ms: int) -> None:
        self._commit_gap_ms = self._waiting_ms + now_ms - self._totals.time_ms
        self._longest_commit_gap_ms = max(self._longest_commit_gap_ms, self._commit_gap_ms)
        if from_offset < self._recent_ends[0]:
            self._backlog_commit_ms = now_ms
        self._waiting_since_ms = None
        self._empty_until = 0
        self._has_counted_records = False

    @property
    def _waiting_ms(self) -> int:
        return 0 if self._waiting_since_ms is None else self._totals.time_ms - self._waiting_since_ms

    @property
    def count_from(self) -> int | None:
        """The offset from which the leader should count records, or None if no count is needed.

        The offsets that seem to wait may be transaction markers or aborted records, which a consumer need not commit.
        """
        if self._has_counted_records or not self._waiting_ms:
            return None
        return max(self.reading.offset, self._empty_until)

    def note_count(self, records: int, end: int) -> None:
        """Note the number of records between `count_from` and `end`."""
        if records:
            self._has_counted_records = True
        elif end > max(self.reading.offset, self._empty_until):
            self._empty_until = end
            self._waiting_since_ms = None

    def activity(self) -> PartitionActivity:
        """Return the measurements."""
        start, last = self._window_start, self._totals
        backlog_commit_ms = self._backlog_commit_ms
        return PartitionActivity(
            member_id_suffix=self.reading.member_id[-ID_SUFFIX_LENGTH:],
            offset=self.reading.offset,
            window_ms=last.time_ms - start.time_ms,
            consumed=last.consumed - start.consumed,
            produced=max(0, last.end - start.end),
            is_backlogged=max(self.reading.offset, self._empty_until) < start.end,
            waiting_ms=self._waiting_ms,
            commit_gap_ms=self._commit_gap_ms,
            backlog_commit_age_ms=None if backlog_commit_ms is None else last.time_ms - backlog_commit_ms,
            longest_commit_gap_ms=self._longest_commit_gap_ms,
        )


def track(tracker: PartitionTracker | None, reading: Reading, now_ms: int) -> PartitionTracker:
    """Add a reading to a partition's tracker and return it. Return a new tracker if the partition has a new owner."""
    if tracker is None or tracker.reading.member_id != reading.member_id:
        return PartitionTracker(reading, now_ms)
    tracker.add(reading, now_ms)
    return tracker
