"""Keeps recent copies of a log's producer state in memory, so that a truncation replays only a few seconds of batches.

After an election, a follower often has a few batches that the new leader lacks. It truncates them, and rebuilds its
producer state from a snapshot and the batches after it. That replay blocks the event loop, while the leader waits for this
follower. A log writes snapshot files only when it rolls, so the replay would cover the whole active segment: up to millions
of batches.

More files would displace those at the segments' ends, which uploads need. A copy in memory costs only a list, because the
entries are immutable. A log has at most two copies, and none until its active segment has grown by `INTERVAL_BYTES`.

A copy is usable only at or below the high watermark, because it shows a transaction as finished as soon as its marker is
appended. So a new copy is *pending*, and replaces the previous one when the high watermark has reached it.

A leader that was killed must usually truncate right after its start. Recovery therefore takes the first copy, when its own
replay passes the recorded high watermark.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from strandline_broker.log.producers import ProducerEntry, ProducerState
    from strandline_broker.log.segments.segment import Segment

INTERVAL_BYTES: Final = 1 << 20
"""The growth of a log between two copies. That is at most 15,000 batches."""


class MemorySnapshot(NamedTuple):
    """The producer state below `offset`, at which `segment` ended when it had `segment_bytes`."""

    offset: int
    entries: list[ProducerEntry]
    segment: Segment
    segment_bytes: int


class MemorySnapshots:
    """The copies of one log. They apply only while their segment is the active one, which no cleaning changes."""

    __slots__ = ("_committed", "_pending")

    def __init__(self) -> None:
        self._committed: MemorySnapshot | None = None
        self._pending: MemorySnapshot | None = None

    def refresh(self, producers: ProducerState, active: Segment, high_watermark: int) -> None:
        """Take a copy if the log has grown enough or has lost producers. The log must have no staged batches."""
        self._settle(active, high_watermark)
        if self._pending is not None or producers.replay_gaps:
            return
        previous = self._committed
        copied_bytes = previous.segment_bytes if previous is not None else 0
        # The old copy would keep expired and evicted producers in memory, beyond the broker's limit.
        has_lost_producers = previous is not None and len(producers) < len(previous.entries)
        if has_lost_producers or active.size - copied_bytes >= INTERVAL_BYTES:
            self._pending = MemorySnapshot(active.next_offset, list(producers), active, active.size)

    def copy_at_high_watermark(self, producers: ProducerState, segment: Segment, position: int) -> None:
        """Take a copy during a replay that has reached `producers.committed_end`, at `position` of `segment`."""
        if position >= INTERVAL_BYTES and not producers.replay_gaps:
            self._committed = MemorySnapshot(producers.committed_end, list(producers), segment, position)

    def truncate(self, active: Segment, high_watermark: int) -> MemorySnapshot | None:
        """Drop the copies that a truncation has invalidated, and return the newest usable one."""
        usable_end = min(active.next_offset, high_watermark)
        self._settle(active, usable_end)
        self._pending = None
        if self._committed is not None and self._committed.offset > usable_end:
            self._committed = None
        return self._committed

    def clear(self) -> None:
        """Drop the copies, because the state that they came from may have been wrong."""
        self._committed = self._pending = None

    def _settle(self, active: Segment, high_watermark: int) -> None:
        newest = self._pending or self._committed
        if newest is not None and newest.segment is not active:
            self.clear()
        elif self._pending is not None and self._pending.offset <= high_watermark:
            self._committed, self._pending = self._pending, None
