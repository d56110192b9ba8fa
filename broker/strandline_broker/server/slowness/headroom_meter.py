"""Turns the totals of two metrics, the event loop's busy time and the duration of syncs, into recent averages."""

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_cluster.reports.headroom import UNKNOWN_HEADROOM, WINDOW_S, Headroom

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.net.metrics import Durations
    from strandline_broker.seams.loop_time import LoopTime

_MIN_WINDOW_S: Final = 1.0
"""An average over a shorter time would mostly measure the request that reads it."""


class _Totals(NamedTuple):
    loop: LoopTime
    sync_count: int
    sync_s: float


class HeadroomMeter:
    """Compares the current totals with those of `WINDOW_S` ago. Call `tick` once a second."""

    def __init__(self, loop_time: Callable[[], LoopTime], sync_durations: Durations) -> None:
        self._loop_time = loop_time
        self._sync_durations = sync_durations
        self._history: deque[_Totals] = deque(maxlen=WINDOW_S)

    def tick(self) -> None:
        """Remember the current totals, and forget the oldest."""
        self._history.append(self._totals())

    def read(self) -> Headroom:
        """Return the averages. They are unknown directly after the start."""
        if not self._history:
            return UNKNOWN_HEADROOM
        oldest, now = self._history[0], self._totals()
        elapsed_s = now.loop.elapsed_s - oldest.loop.elapsed_s
        if elapsed_s < _MIN_WINDOW_S:
            return UNKNOWN_HEADROOM
        sync_count = now.sync_count - oldest.sync_count
        return Headroom(
            busy_share=round((now.loop.busy_s - oldest.loop.busy_s) / elapsed_s, 4),
            sync_ms=round(1000 * (now.sync_s - oldest.sync_s) / sync_count, 3) if sync_count else None,
        )

    def _totals(self) -> _Totals:
        return _Totals(self._loop_time(), sum(self._sync_durations.counts), self._sync_durations.total_s)
