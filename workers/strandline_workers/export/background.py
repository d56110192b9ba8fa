"""Lets blocking code use asynchronous code, even in a thread whose event loop is running, as in Jupyter.

The sources of records are asynchronous, but an export offers ordinary functions and iterators. `asyncio.run` cannot
connect the two, because it fails in a thread that already runs an event loop. `iterate` and `run` therefore start a
separate thread with its own loop, and the caller blocks until that thread delivers a result.
"""

import asyncio
import contextlib
import queue
import sys
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from concurrent.futures import Future
from typing import Final

_STOP_TIMEOUT_S: Final = 5.0
"""Limits the wait for a producer's thread. The garbage collector may close an iterator in any thread, including one that
the producer is itself waiting for, so an unlimited wait could deadlock."""


def iterate[T](items: AsyncGenerator[T]) -> Generator[T]:
    """Yield the items of a generator that runs in a thread of its own, one item ahead of the caller.

    Nothing runs before the first item is requested. Any thread may request an item. Closing the iterator stops the thread.
    """
    producer = _Producer(items)
    try:
        while True:
            try:
                yield producer.take()
            except StopAsyncIteration:
                return
    finally:
        producer.stop()


def run[T](start: Callable[[], Awaitable[T]]) -> T:
    """Run a coroutine function in a thread of its own, and return its result."""

    async def result() -> AsyncGenerator[T]:
        yield await start()

    with contextlib.closing(iterate(result())) as results:
        return next(results)


def call_outside_loop[T](function: Callable[[], T]) -> T:
    """Call a function that uses `asyncio.run`, in another thread if this thread has a running event loop."""
    if not _has_running_loop():
        return function()
    outcome: Future[T] = Future()

    def call() -> None:
        try:
            outcome.set_result(function())
        except BaseException as error:  # noqa: BLE001 - the caller's thread raises it
            outcome.set_exception(error)

    threading.Thread(target=call, name="strandline-call", daemon=True).start()
    return outcome.result()


def _has_running_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


class _Producer[T]:
    """A thread with an event loop, which produces the next item whenever the previous one was taken."""

    def __init__(self, items: AsyncGenerator[T]) -> None:
        self._outcomes: queue.SimpleQueue[T | BaseException] = queue.SimpleQueue()
        """The produced items, followed by the exception that has ended the generator."""
        self._demand = asyncio.Semaphore(0)
        """Released each time the consumer takes an item."""
        self._loop = asyncio.new_event_loop()
        self._task = self._loop.create_task(self._produce(items))
        # A daemon, because a query engine may never finish or release a stream.
        self._thread = threading.Thread(target=self._run_loop, name="strandline-read", daemon=True)
        self._thread.start()

    def take(self) -> T:
        """Return the next item. Raises the generator's exception, or StopAsyncIteration at its end."""
        outcome = self._outcomes.get()
        if isinstance(outcome, BaseException):
            raise outcome
        self._call_in_loop(self._demand.release)
        return outcome

    def stop(self) -> None:
        """Cancel the generator, and wait until it has closed its connections."""
        if sys.is_finalizing():
            return  # Daemon threads no longer run.
        self._call_in_loop(self._task.cancel)
        if threading.current_thread() is not self._thread:
            self._thread.join(_STOP_TIMEOUT_S)

    def _call_in_loop(self, callback: Callable[[], object]) -> None:
        with contextlib.suppress(RuntimeError):  # The generator has ended, and the loop is closed.
            self._loop.call_soon_threadsafe(callback)

    async def _produce(self, items: AsyncGenerator[T]) -> None:
        async with contextlib.aclosing(items):
            async for item in items:
                self._outcomes.put(item)
                await self._demand.acquire()

    def _run_loop(self) -> None:
        end: BaseException = StopAsyncIteration()
        try:
            # On exit, the Runner cancels the remaining tasks and closes the loop.
            with asyncio.Runner(loop_factory=lambda: self._loop):
                self._loop.run_until_complete(self._task)
        except BaseException as error:  # noqa: BLE001 - `take` raises it
            end = error
        self._outcomes.put(end)
