"""Limits the number of small segments on a broker's volume (docs/design/log.md#costs-do-not-grow-with-age).

Each upload deadline leaves a small segment in every active partition. A segment costs three files, some memory and time at
each start, however few bytes it has. Above `MAX_SMALL_SEGMENTS`, the broker therefore *offloads* the oldest ones, which
means that it deletes the local copies of segments that are in the bucket.

`log.housekeeping.fragmentation` defines *small* and a log's *allowance*. The *surplus* of a log is the number of its small
segments that exceed the allowance and may be offloaded. The logs with the largest surplus give up segments first.

This module only sets `LogTier.offload_below`. Local retention deletes the segments, after the usual check of their objects.

Logs with an explicit `local.retention.*` are included only if the others cannot suffice. The number falls by about 25
segments a second, which limits the requests of those checks. Compacted logs are left to the cleaner, which is also due
when their small dirty segments exceed the allowance.
"""

from bisect import bisect_right
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.log.housekeeping.fragmentation import allowance, small_below_bytes
from strandline_broker.seams.waiting import Pacer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from strandline_broker.log.log import Log

MAX_SMALL_SEGMENTS = 50_000
CHECK_INTERVAL_S = 5.0
REDUCTION_PER_CHECK: Final = 125
"""How far one check lowers the number of segments. Each segment costs up to two requests to the bucket."""
_REDUCTION_PER_LOG: Final = 32
"""Segments leave a log together, because each deletion costs two syncs."""
_SEGMENTS_PER_STEP: Final = 4000
"""Counting yields to the event loop after this many segments."""


class _Count(NamedTuple):
    """The small sealed segments of one log."""

    log: Log
    staying: int
    """The segments that no earlier check has chosen."""
    new: int = 0
    """The segments that were sealed since the previous check."""
    surplus: int = 0


class SmallSegmentLimit:
    """Chooses the small segments to offload. The owner calls `check` every `CHECK_INTERVAL_S`.

    `request_check` asks a log's leader to check the objects up to the record at an offset. A former leader needs that,
    because its successor has few segments and thus no reason of its own to check anything.
    """

    def __init__(self, logs: Iterable[Log], request_check: Callable[[Log, int], None]) -> None:
        self._logs = logs
        self._request_check = request_check
        # Where each log's active segment began at the previous check.
        self._active_bases: dict[Log, int] = {}

    async def check(self) -> None:
        """Start offloading segments if the broker has too many small ones."""
        logs = [log for log in self._logs if not log.failed]
        if sum(len(log.segments) - 1 for log in logs) <= MAX_SMALL_SEGMENTS:
            self._active_bases = {}
            return
        counts = []
        pacer = Pacer(_SEGMENTS_PER_STEP)
        for log in logs:
            await pacer.advance(len(log.segments))
            if not log.failed:
                counts.append(self._count(log))
        self._active_bases = {log: log.active.base_offset for log in logs}
        _choose_segments(counts)
        for log in filter(_is_offloading, logs):
            assert log.tier is not None
            self._request_check(log, log.tier.offload_below - 1)

    def _count(self, log: Log) -> _Count:
        ends, tier = _small_segment_ends(log), log.tier
        if tier is None or log.config.compact:
            return _Count(log, len(ends))
        chosen = bisect_right(ends, tier.offload_below)
        released = bisect_right(ends, tier.deletable_end)
        known = bisect_right(ends, self._active_bases.get(log, log.end_offset))
        surplus = min(len(ends) - allowance(log.size_bytes), released) - chosen
        return _Count(log, staying=len(ends) - chosen, new=len(ends) - known, surplus=max(surplus, 0))


def _choose_segments(counts: list[_Count]) -> None:
    """Mark the next segments for offloading, at a pace that exceeds the rate at which new ones are sealed."""
    excess = sum(count.staying for count in counts) - MAX_SMALL_SEGMENTS
    wanted = min(excess, REDUCTION_PER_CHECK + sum(count.new for count in counts))
    for count in sorted(_candidates(counts, excess), key=lambda count: count.surplus, reverse=True):
        if wanted <= 0:
            return
        segment_count = min(count.surplus, _REDUCTION_PER_LOG + count.new)
        _offload(count.log, segment_count)
        wanted -= segment_count


def _candidates(counts: list[_Count], excess: int) -> list[_Count]:
    """Return the logs that can give up segments now.

    A user who has set a local retention expects those records on the volume. Such logs are therefore included only if
    the whole surplus of the other logs is less than `excess`.
    """
    ready = [count for count in counts if count.surplus and not _is_offloading(count.log)]
    if sum(count.surplus for count in counts if not count.log.config.has_local_retention) < excess:
        return ready
    return [count for count in ready if not count.log.config.has_local_retention]


def _offload(log: Log, segment_count: int) -> None:
    """Mark a log's oldest small segments. The log may have changed since it was counted."""
    ends = _small_segment_ends(log)[:segment_count]
    if ends and log.tier is not None:
        log.tier.request_offload(ends[-1])


def _is_offloading(log: Log) -> bool:
    return log.tier is not None and log.tier.offload_below > log.start_offset


def _small_segment_ends(log: Log) -> list[int]:
    limit_bytes = small_below_bytes(log.config)
    return [segment.next_offset for segment in log.segments[:-1] if segment.size < limit_bytes]
