"""Lets a background task scan all of a coordinator's ids or groups without delaying requests."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import Final

_ITEMS_PER_STEP: Final = 500


async def paced[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, and let other tasks run in between. `items` must tolerate the changes that those tasks make."""
    for count, item in enumerate(items, start=1):
        yield item
        if count % _ITEMS_PER_STEP == 0:
            await asyncio.sleep(0)
