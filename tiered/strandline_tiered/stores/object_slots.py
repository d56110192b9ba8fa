"""Limits how many objects a restore or a verification handles at once.

The time for a small object is the latency of its requests, so many must be in progress. A large object needs memory,
bandwidth or several connections, so large objects have a second, lower limit.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final

OBJECTS_AT_ONCE: Final = 48
"""The size of the S3 client's connection pool."""
_LARGE_BYTES: Final = 1 << 20


class ObjectSlots:
    """Admits `at_once` objects, of which at most `large_at_once` are large."""

    def __init__(self, at_once: int, large_at_once: int) -> None:
        self._all = asyncio.Semaphore(at_once)
        self._large = asyncio.Semaphore(large_at_once)

    @contextlib.asynccontextmanager
    async def slot(self, transferred_bytes: int) -> AsyncIterator[None]:
        """Wait until work that reads or copies this many bytes may begin."""
        # A large object waits for its own limit first, so that it keeps no slot from the small ones.
        size_limit = self._large if transferred_bytes > _LARGE_BYTES else contextlib.nullcontext()
        async with size_limit, self._all:
            yield
