"""Measures the progress of a group's members in the console, if the brokers do not measure it, as Kafka's do not.

An open group page polls the group's offsets. The console passes them to the trackers that a Strandline coordinator would
use, so the same rules find stuck partitions and slow members. The measurement covers only the time that the page was open.
"""

import threading
from collections.abc import Sequence
from typing import Final, NamedTuple

from strandline_broker.group.progress import (
    READING_INTERVAL_MS,
    PartitionActivity,
    PartitionTracker,
    Reading,
    add_readings,
)
from strandline_cli.client.admin.groups import PartitionLag
from strandline_cli.client.positions import Partition

_MAX_GROUPS: Final = 20
_MAX_GAP_MS: Final = 30_000
"""After a longer time without a reading, the measurement starts again."""


class _Observation(NamedTuple):
    """A group's trackers, and the time of their last reading."""

    time_ms: int
    trackers: dict[Partition, PartitionTracker]


class ObservedProgress:
    """The trackers of the groups that were displayed last. It is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._groups: dict[str, _Observation] = {}

    def observe(
        self, name: str, rows: Sequence[PartitionLag], now_ms: int
    ) -> dict[Partition, PartitionActivity]:
        """Add a group's current offsets, and return the activity in its assigned partitions."""
        with self._lock:
            last = self._groups.pop(name, None)
            if last is None or now_ms - last.time_ms > _MAX_GAP_MS:
                last = _take_readings({}, rows, now_ms)
            elif now_ms - last.time_ms >= READING_INTERVAL_MS:
                last = _take_readings(last.trackers, rows, now_ms)
            self._groups[name] = last
            if len(self._groups) > _MAX_GROUPS:
                del self._groups[next(iter(self._groups))]
            return {partition: tracker.activity() for partition, tracker in last.trackers.items()}


def _take_readings(
    previous: dict[Partition, PartitionTracker], rows: Sequence[PartitionLag], now_ms: int
) -> _Observation:
    trackers = {}
    readings_by_member: dict[str, list[tuple[PartitionTracker, Reading]]] = {}
    for row in rows:
        if not row.members or row.end is None:
            continue
        tracker, offset = previous.get(row.key), row.committed
        if offset is None:
            offset = row.end if tracker is None else tracker.reading.offset
        reading = Reading(row.members[0].member_id, offset, row.committed is not None, row.end)
        if tracker is not None and tracker.reading.member_id == reading.member_id:
            trackers[row.key] = tracker
            readings_by_member.setdefault(reading.member_id, []).append((tracker, reading))
        else:
            trackers[row.key] = PartitionTracker(reading, now_ms)
    for readings in readings_by_member.values():
        for _ in add_readings(readings, now_ms):
            pass
    for row in rows:
        if row.key in trackers and row.lag is not None and row.end is not None:
            trackers[row.key].note_count(row.lag, row.end)
    return _Observation(now_ms, trackers)
