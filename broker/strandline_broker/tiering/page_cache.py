"""A cache for decoded objects of the bucket. Concurrent requests for the same key share one load."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

V = TypeVar("V")


class BucketCache(Generic[V]):
    """An LRU cache with one load per key. Callers must limit the number of concurrent loads."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        # The value and the size for each key. The least recently used key comes first.
        self._entries: OrderedDict[str, tuple[V, int]] = OrderedDict()
        self._loading: dict[str, asyncio.Future[V]] = {}
        self.cached_bytes = 0
        self.hits = 0

    async def get(self, key: str, load: Callable[[], Awaitable[tuple[V, int]]]) -> V:
        """Return the cached value, or call `load` for the value and its size. Errors from `load` propagate."""
        while True:
            entry = self._entries.get(key)
            if entry is not None:
                self._entries.move_to_end(key)
                self.hits += 1
                value, _ = entry
                return value
            loading = self._loading.get(key)
            if loading is None:
                return await self._load(key, load)
            try:
                return await asyncio.shield(loading)
            except asyncio.CancelledError:
                if not loading.cancelled():
                    raise
                # The loading task was cancelled but this one was not, so retry the load here.

    async def _load(self, key: str, load: Callable[[], Awaitable[tuple[V, int]]]) -> V:
        future: asyncio.Future[V] = asyncio.get_running_loop().create_future()
        self._loading[key] = future
        try:
            value, size = await load()
        except asyncio.CancelledError:
            future.cancel()
            raise
        except Exception as error:
            future.set_exception(error)
            future.exception()  # mark it as retrieved, in case there is no other waiter
            raise
        else:
            future.set_result(value)
            self._insert(key, value, size)
            return value
        finally:
            del self._loading[key]

    def _insert(self, key: str, value: V, size: int) -> None:
        self._entries[key] = value, size
        self.cached_bytes += size
        while self.cached_bytes > self._max_bytes and len(self._entries) > 1:
            _, evicted_bytes = self._entries.pop(next(iter(self._entries)))
            self.cached_bytes -= evicted_bytes
