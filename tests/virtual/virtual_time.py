"""Runs a scenario on virtual time, so that hours of retries pass instantly and deterministically."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from tests.virtual.loop import VirtualLoop
from tests.virtual.virtual_run import run_with_processes


def virtually(scenario: Callable[[], Coroutine[Any, Any, None]], *, limit_s: float = 100_000.0) -> None:
    async def main(_: VirtualLoop) -> None:
        await scenario()
        # The loop closes abandoned asynchronous generators, one nesting level in each turn.
        await asyncio.sleep(0.001)

    run_with_processes(main, VirtualLoop(limit_s=limit_s))
