"""Tells from the durations of small syncs whether they keep producers waiting.

The flusher asks this twice. If single syncs are slow, as on a network volume, they gain from running in parallel. If their
groups are slow, which a dozen quick syncs in a row are too, they gain from the journal. Otherwise both would only cost CPU.

A measured duration includes the thread's wait for the GIL, so a busy broker sees a few long syncs on any disk. The share
of slow syncs therefore decides, and not their average duration.
"""

from typing import Final

_SLOW_S: Final = 0.0005
_WEIGHT: Final = 1 / 16
"""The weight of the newest sync in the moving share."""
_HIGH_SHARE: Final = 0.75


class SyncLatency:
    """The verdict on the recent small syncs."""

    def __init__(self) -> None:
        self.is_high = False
        self.high_streak = 0
        """The number of syncs for which the latency has been high without interruption."""
        self._slow_share = 0.0

    def record(self, duration_s: float) -> None:
        """Add the duration of a small sync, or of its group."""
        sample = 1.0 if duration_s > _SLOW_S else 0.0
        self._slow_share += _WEIGHT * (sample - self._slow_share)
        self.is_high = self._slow_share > _HIGH_SHARE
        self.high_streak = self.high_streak + 1 if self.is_high else 0

    def restart_streak(self) -> None:
        """Count `high_streak` from 0 again."""
        self.high_streak = 0
