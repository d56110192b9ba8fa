"""Deterministic replacements for `asyncio.run`, for tests of code that uses timers or thread pools."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any
from unittest import mock

from tests.virtual.loop import VirtualLoop, simulate

_MAX_CLOSES = 100


def run_on_virtual_time(test: Coroutine[Any, Any, None]) -> None:
    """Run a test on virtual time. An exception that no task or callback handles fails the test."""
    run_with_processes(lambda _: test, VirtualLoop())


def run_with_virtual_threads[T](main: Coroutine[Any, Any, T], *, timeout_s: float = 600.0) -> T:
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


def run_with_processes[T](main: Callable[[VirtualLoop], Coroutine[Any, Any, T]], loop: VirtualLoop) -> T:
    """Run a scenario that may kill simulated processes. An exception that no task or callback handles fails it.

    The tasks of a killed process cannot be cancelled, so the coroutines of all unfinished tasks are closed at the end.
    Otherwise the garbage collector would run their `finally` blocks in the middle of a later test.
    """
    tasks: list[asyncio.Task[Any]] = []

    def create_task(loop: Any, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        tasks.append(asyncio.Task(coroutine, loop=loop, **options))
        return tasks[-1]

    async def run_and_close(_: VirtualLoop) -> T:
        loop.set_task_factory(create_task)
        try:
            result = await main(loop)
            assert not loop.failures, loop.failures
            assert not [task for task in tasks if task._log_traceback], "nothing retrieved these exceptions"
            return result
        finally:
            # Closing every finished coroutine too would take minutes in the compiled form.
            for task in tasks:
                if not task.done():
                    _close(task.get_coro())

    return simulate(run_and_close, loop)


def _close(coroutine: Any) -> None:
    # A coroutine that awaits in a `finally` block survives `close`, so repeat it.
    for _ in range(_MAX_CLOSES):
        with contextlib.suppress(BaseException):
            coroutine.close()
            return


def _complete[T](future: Future[T], job: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(job())
        except Exception as error:  # noqa: BLE001 - the caller gets it from the future
            future.set_exception(error)
