"""Measures how long ready work waits for the event loop, which every request of the broker shares."""

import asyncio
from typing import Final

from strandline_broker.net.metrics import Durations

SAMPLE_INTERVAL_S: Final = 0.05


class LoopDelay:
    """A histogram of how late a timer fires. Timers have a resolution of 1 ms, so smaller values mean no delay."""

    def __init__(self) -> None:
        self.delays = Durations()
        self._longest_s = 0.0
        # The loop time of the next sample.
        self._due_at = float("inf")

    def longest_s(self, now: float) -> float:
        """Return the longest delay since `take_longest_s`, including that of a sample that is overdue now."""
        return max(self._longest_s, now - self._due_at)

    def take_longest_s(self) -> float:
        """Return the longest delay that was sampled since the last call."""
        longest_s, self._longest_s = self._longest_s, 0.0
        return longest_s

    async def run(self) -> None:
        """Sample until cancelled."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        # A callback needs one loop iteration per sample, and `asyncio.sleep` would need two.
        def sample() -> None:
            nonlocal timer
            delay_s = max(loop.time() - timer.when(), 0.0)
            self.delays.add(delay_s)
            self._longest_s = max(self._longest_s, delay_s)
            timer = loop.call_later(SAMPLE_INTERVAL_S, sample)
            self._due_at = timer.when()

        timer = loop.call_later(SAMPLE_INTERVAL_S, sample)
        try:
            await loop.create_future()
        finally:
            timer.cancel()
