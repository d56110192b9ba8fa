"""Run a scenario on virtual time: hours of retries pass at once, and the same way every time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from tests.simulation.loop import VirtualLoop, no_collections, simulate


def virtually(scenario: Callable[[], Coroutine[Any, Any, None]], *, limit_s: float = 100_000.0) -> None:
    with no_collections():
        loop = VirtualLoop(limit_s=limit_s)

        async def main(_: VirtualLoop) -> None:
            await scenario()
            # The loop closes abandoned asynchronous generators, one nesting level in each turn.
            await asyncio.sleep(0.001)

        simulate(main, loop)
        assert not loop.failures, loop.failures
