"""Measures how long ready work waits for the event loop, which every request of the broker shares."""

from __future__ import annotations

import asyncio
from typing import Final

from strandline_broker.net.metrics import Durations

SAMPLE_INTERVAL_S: Final = 0.05


class LoopDelay:
    """A histogram of how late a timer fires. Timers have a resolution of 1 ms, so smaller values mean no delay."""

    def __init__(self) -> None:
        self.delays = Durations()

    async def run(self) -> None:
        """Sample until cancelled."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        # A callback needs one loop iteration per sample, and `asyncio.sleep` would need two.
        def sample() -> None:
            nonlocal timer
            self.delays.add(max(loop.time() - timer.when(), 0.0))
            timer = loop.call_later(SAMPLE_INTERVAL_S, sample)

        timer = loop.call_later(SAMPLE_INTERVAL_S, sample)
        try:
            await loop.create_future()
        finally:
            timer.cancel()
