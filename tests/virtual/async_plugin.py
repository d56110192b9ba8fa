"""Lets pytest run `async def` tests, by default on virtual time.

A *runner* is a function that takes a coroutine and runs it to its end, as `asyncio.run` does. `run_with` selects another
runner for a test, a class or a module. Fixtures are set up before the runner starts, so they cannot use its event loop.
Under every runner, a test fails if one of its tasks ends with an exception that nothing retrieves.
"""

import asyncio
import gc
import inspect
from collections.abc import Callable, Coroutine, Generator
from typing import Any

import pytest
from tests.virtual.virtual_run import run_on_virtual_time

Runner = Callable[[Coroutine[Any, Any, Any]], object]


def run_with(runner: Runner) -> pytest.MarkDecorator:
    """Return the marker that selects a runner. The marker closest to a test applies, and plain `def` tests ignore it."""
    # Without `with_args`, pytest would take the runner for the function to be marked.
    return pytest.mark.run_with.with_args(runner)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "run_with(runner): the function that runs an `async def` test")


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return (yield)

    marker = pyfuncitem.get_closest_marker("run_with")

    def run_test(**arguments: object) -> None:
        if marker is None:
            run_on_virtual_time(test(**arguments))  # this runner has a check of its own for leaked exceptions
        else:
            _run_checked(marker.args[0], lambda: test(**arguments))

    pyfuncitem.obj = run_test
    try:
        return (yield)
    finally:
        pyfuncitem.obj = test  # pytest starts a failure's traceback at this function


def _run_checked(runner: Runner, test: Callable[[], Coroutine[Any, Any, Any]]) -> None:
    """Run a test, and fail it if the runner has not finished it, or if a task has leaked an exception."""
    leaks: list[BaseException] = []

    async def run_watched() -> None:
        _record_leaks(asyncio.get_running_loop(), leaks)
        await test()

    coroutine = run_watched()
    runner(coroutine)
    if inspect.getcoroutinestate(coroutine) != inspect.CORO_CLOSED:
        coroutine.close()
        pytest.fail(
            f"{runner!r} did not run the test to its end; pass `run_with` a function like `asyncio.run`"
        )
    gc.collect()  # A task reports its exception only when it is freed.
    if leaks:
        raise AssertionError(f"nothing retrieved these exceptions: {leaks}") from leaks[0]


def _record_leaks(loop: asyncio.AbstractEventLoop, leaks: list[BaseException]) -> None:
    """Add the exceptions of abandoned tasks to `leaks`. The loop's own handler still sees every error."""
    previous_handler = loop.get_exception_handler()

    def handle(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        if isinstance(context.get("future"), asyncio.Task) and "exception" in context:
            leaks.append(context["exception"])
        if previous_handler is None:
            loop.default_exception_handler(context)
        else:
            previous_handler(loop, context)

    loop.set_exception_handler(handle)
