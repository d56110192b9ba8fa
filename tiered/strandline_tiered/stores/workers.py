"""Runs a fixed number of workers over shared work, such as the parts of an upload.

This module avoids TaskGroup, which wraps a failure in an ExceptionGroup. Callers such as `RetryingStore` decide by the
type of the error whether to retry.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any


async def run_workers(count: int, worker: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run `count` workers to completion. The first failure cancels the others and is raised.

    No worker is still running when this function returns or raises, so the caller can then release what the workers use.
    """
    tasks = [asyncio.ensure_future(worker()) for _ in range(count)]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def for_each[T](
    items: AsyncIterator[T], work: Callable[[T], Coroutine[Any, Any, None]], *, at_once: int
) -> None:
    """Run `work` on every item, `at_once` at a time, without reading ahead in `items`.

    The first failure cancels the remaining work and is raised.
    """
    # An asynchronous generator must not be advanced by two tasks at once.
    iterator_lock = asyncio.Lock()

    async def worker() -> None:
        while True:
            async with iterator_lock:
                try:
                    item = await anext(items)
                except StopAsyncIteration:
                    return
            await work(item)

    await run_workers(at_once, worker)
