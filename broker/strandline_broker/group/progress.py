"""Measures how a member advances in a partition, from periodic readings of its committed offset and the partition's end.

A single reading cannot tell a stuck consumer from a busy one, because both have lag. A `PartitionTracker` receives a
reading every few seconds, and condenses them into a `PartitionActivity`: how long records have waited, and how fast they
arrive and are committed. It does not judge these facts. `strandline groups describe` and the console do.

A member may commit every second or every minute, so the age of committed records says little. What matters is whether a
commit *leaves records behind*, which means that records from well before the commit are still uncommitted. A member that
keeps up leaves nothing behind. A member that advances through such records is working through a backlog, and may ignore its
other partitions meanwhile. The trackers of one member therefore get their readings together (`add_readings`).

The coordinator keeps a tracker for each assigned partition. A tracker covers one member's ownership, so a new owner is not
blamed for its predecessor. Record timestamps are not used, because producers choose them.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

READING_INTERVAL_MS: Final = 5_000
"""The shortest time between two readings."""
_WINDOW_MS: Final = 60_000
"""Rates are measured over one to two times this period, once the tracker is old enough."""
ID_SUFFIX_LENGTH: Final = 36
_BACKLOG_READINGS: Final = 3
"""A commit leaves a record behind if the record already existed this many readings earlier."""


class Reading(NamedTuple):
    """The state of an assigned partition at one moment."""

    member_id: str
    offset: int
    """The committed offset or, before the first commit, the partition's end when the member received it."""
    has_commit: bool
    end: int
    is_impaired: bool = False
    """Whether the cluster may hinder the member, because a replica is out of sync or commits cannot be stored."""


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
    stalled_ms: int
    """The part of `waiting_ms` in which several records have waited, since the last backlog commit or impairment.

    A single record proves nothing, because some clients commit the last processed offset instead of the next one.
    """
    backlog_period_ms: int
    """The time between two commits of the member during its current backlog, or 0. It gives the best rate."""
    backlog_consumed: int
    """The number of offsets by which commits have advanced in `backlog_period_ms`."""
    reading_interval_ms: int = READING_INTERVAL_MS
    """The precision of all times."""


class _Totals(NamedTuple):
    """The values at one reading, from which rates are computed."""

    time_ms: int
    consumed: int
    end: int


class _Window:
    """The first and the last totals of a period that covers one to two times `_WINDOW_MS`, once it is old enough."""

    __slots__ = ("_next_first", "first", "last")

    def __init__(self, totals: _Totals) -> None:
        self.first = self._next_first = self.last = totals

    def extend(self, totals: _Totals) -> None:
        self.last = totals
        if totals.time_ms - self._next_first.time_ms >= _WINDOW_MS:
            self.first, self._next_first = self._next_first, totals

    @property
    def duration_ms(self) -> int:
        return self.last.time_ms - self.first.time_ms

    @property
    def consumed(self) -> int:
        return self.last.consumed - self.first.consumed


class PartitionTracker:
    """One member's progress in one partition."""

    def __init__(self, reading: Reading, now_ms: int) -> None:
        self.reading = reading
        self._window = _Window(_Totals(now_ms, 0, reading.end))
        # Starts and ends at commits of the member. None unless its last commit was part of a backlog.
        self._backlog_window: _Window | None = None
        # The ends at this reading and at the `_BACKLOG_READINGS` before it, oldest first.
        self._recent_ends = [reading.end]
        self._waiting_since_ms: int | None = None
        self._stalled_since_ms: int | None = None
        self._first_reading_ms = now_ms
        self._reading_interval_ms = READING_INTERVAL_MS
        self._commit_gap_ms: int | None = None
        self._longest_commit_gap_ms = 0
        self._backlog_commit_ms: int | None = None
        # Whether the member's last commit left records of this partition behind. None before that commit.
        self._was_left_behind: bool | None = None
        # What `note_count` has learned: there is no record before the first offset, and only one before the second.
        self._empty_until = 0
        self._single_record_until = 0
        self._has_counted_records = False
        self._update_waits()

    def add(self, reading: Reading, now_ms: int) -> bool:
        """Add the next reading of the same member, and return whether the member has committed another offset."""
        previous, self.reading = self.reading, reading
        self._reading_interval_ms = now_ms - self._now_ms
        self._recent_ends = [*self._recent_ends[-_BACKLOG_READINGS:], reading.end]
        consumed = self._window.last.consumed + max(0, reading.offset - previous.offset)
        self._window.extend(_Totals(now_ms, consumed, reading.end))
        if reading.offset < previous.offset and previous.has_commit:
            # The member has rewound, so its earlier rate says nothing about this backlog.
            self._window, self._backlog_window = _Window(self._window.last), None
        elif reading.offset < previous.offset:
            # The first commit reveals that the member has had a backlog from the start.
            self._waiting_since_ms = self._first_reading_ms
        if previous.is_impaired and not reading.is_impaired:
            self._stalled_since_ms = None

        has_moved = reading.offset != previous.offset or reading.has_commit != previous.has_commit
        if has_moved:
            self._note_commit()
        self._update_waits()
        return has_moved

    def _note_commit(self) -> None:
        self._commit_gap_ms = max(self._time_since(self._waiting_since_ms), self._reading_interval_ms)
        self._longest_commit_gap_ms = max(self._longest_commit_gap_ms, self._commit_gap_ms)
        self._waiting_since_ms = self._stalled_since_ms = None
        self._empty_until = self._single_record_until = 0
        self._has_counted_records = False
        if self._was_left_behind or self._has_old_records:
            self._backlog_commit_ms = self._now_ms

    def note_member_commit(self, *, is_part_of_backlog: bool) -> None:
        """Note that the last readings show a commit of the member, in this partition or in another one."""
        # Without a commit, the member may have any number of older records to read.
        self._was_left_behind = self._has_old_records or not self.reading.has_commit
        if not is_part_of_backlog:
            self._backlog_window = None
            return
        self._stalled_since_ms = None
        self._update_waits()
        if self._backlog_window is None:
            self._backlog_window = _Window(self._window.last)
        else:
            self._backlog_window.extend(self._window.last)

    def _update_waits(self) -> None:
        if self.reading.end <= self._next_offset:
            self._waiting_since_ms = None
        elif self._waiting_since_ms is None:
            self._waiting_since_ms = self._now_ms
        if self.reading.end <= self._second_offset:
            self._stalled_since_ms = None
        elif self._stalled_since_ms is None:
            self._stalled_since_ms = self._now_ms

    @property
    def _now_ms(self) -> int:
        return self._window.last.time_ms

    def _time_since(self, time_ms: int | None) -> int:
        return 0 if time_ms is None else self._now_ms - time_ms

    @property
    def _next_offset(self) -> int:
        """The lowest offset that the first uncommitted record can have."""
        return max(self.reading.offset, self._empty_until)

    @property
    def _second_offset(self) -> int:
        """The lowest offset that the second uncommitted record can have."""
        return max(self._next_offset + 1, self._single_record_until)

    @property
    def _has_old_records(self) -> bool:
        return self._second_offset < self._recent_ends[0]

    @property
    def has_advanced_in_backlog(self) -> bool:
        """Whether the last reading shows the commit of a part of a backlog."""
        return self._backlog_commit_ms == self._now_ms

    @property
    def stalled_ms(self) -> int:
        """See `PartitionActivity.stalled_ms`."""
        return self._time_since(self._stalled_since_ms)

    @property
    def count_from(self) -> int | None:
        """The offset from which the leader should count records, or None if no count is needed.

        The offsets that seem to wait may be transaction markers or aborted records, which a consumer need not commit.
        """
        if self._has_counted_records or not self._time_since(self._waiting_since_ms):
            return None
        return None if self.reading.end <= self._single_record_until else self._next_offset

    def note_count(self, records: int, end: int) -> None:
        """Note the number of records between `count_from` and `end`."""
        if records > 1:
            self._has_counted_records = True
        elif records == 1:
            self._single_record_until = end
            self._update_waits()
        elif end > self._next_offset:
            self._empty_until = end
            self._waiting_since_ms = self._stalled_since_ms = None

    def activity(self) -> PartitionActivity:
        """Return the measurements."""
        window, backlog, backlog_commit_ms = self._window, self._backlog_window, self._backlog_commit_ms
        return PartitionActivity(
            member_id_suffix=self.reading.member_id[-ID_SUFFIX_LENGTH:],
            offset=self.reading.offset,
            window_ms=window.duration_ms,
            consumed=window.consumed,
            produced=max(0, window.last.end - window.first.end),
            is_backlogged=self._was_left_behind is not False and self._second_offset < window.first.end,
            waiting_ms=self._time_since(self._waiting_since_ms),
            commit_gap_ms=self._commit_gap_ms,
            backlog_commit_age_ms=None if backlog_commit_ms is None else self._time_since(backlog_commit_ms),
            longest_commit_gap_ms=self._longest_commit_gap_ms,
            stalled_ms=self.stalled_ms,
            backlog_period_ms=backlog.duration_ms if backlog else 0,
            backlog_consumed=backlog.consumed if backlog else 0,
            reading_interval_ms=self._reading_interval_ms,
        )


def add_readings(readings: Sequence[tuple[PartitionTracker, Reading]], now_ms: int) -> Iterator[None]:
    """Add a reading to each tracker of one member. This yields after each step, so that the caller can run other tasks."""
    has_committed = is_part_of_backlog = False
    for tracker, reading in readings:
        has_committed |= tracker.add(reading, now_ms)
        is_part_of_backlog |= tracker.has_advanced_in_backlog
        yield
    if has_committed:
        for tracker, _ in readings:
            tracker.note_member_commit(is_part_of_backlog=is_part_of_backlog)
            yield
