"""A deterministic replacement for `asyncio.run`, for unit tests of code that uses timers or thread pools."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar
from unittest import mock

from tests.simulation.loop import VirtualLoop

T = TypeVar("T")


def run(main: Coroutine[Any, Any, T], *, timeout_s: float = 600.0) -> T:
    """Run a coroutine on virtual time, and cancel the tasks that it leaves behind.

    Thread pool jobs run as callbacks of the loop and take no time, so a job must not wait for the loop. Sockets do not
    work. A hang raises TimeoutError at the line where the coroutine waits.
    """
    loop = VirtualLoop(limit_s=2 * timeout_s)

    def submit(_: ThreadPoolExecutor, job: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future: Future[T] = Future()
        loop.call_soon(_complete, future, lambda: job(*args, **kwargs))
        return future

    async def limited() -> T:
        async with asyncio.timeout(timeout_s):
            return await main

    with (
        mock.patch.object(ThreadPoolExecutor, "submit", submit),
        asyncio.Runner(loop_factory=lambda: loop) as runner,
    ):
        result = runner.run(limited())
    assert not loop.failures, loop.failures
    return result


def _complete(future: Future[T], job: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(job())
        except Exception as error:  # noqa: BLE001 - the caller gets it from the future
            future.set_exception(error)
