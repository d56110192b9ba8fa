"""An in-memory cache for objects of the bucket that are expensive to fetch and decode.

`bucket_log.BucketReader` uses it for manifest pages. Many consumers may need the same page at the same moment, so
concurrent requests for one key share a single load. Objects in the bucket are immutable, so a cached value never
becomes stale, and leaves the cache only to make room.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable


class BucketCache[V]:
    """A cache that evicts the least recently used values when their total size exceeds `max_bytes`.

    The newest value always stays, even if it alone is larger. Loads in progress do not count towards the size, so callers
    must limit how many different keys they request at once.
    """

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        # The value and the size for each key. The least recently used key comes first.
        self._entries: OrderedDict[str, tuple[V, int]] = OrderedDict()
        # The loads in progress. The first caller for a key runs the load, and later callers wait for its future.
        self._loading: dict[str, asyncio.Future[V]] = {}
        self.cached_bytes = 0
        self.hits = 0

    async def get(self, key: str, load: Callable[[], Awaitable[tuple[V, int]]]) -> V:
        """Return the value for `key`, from the cache, from another caller's running load, or by calling `load`.

        `load` returns the value and its size in bytes. If it raises an error, every caller that shares the load gets that
        error, and nothing is cached.
        """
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
            # Awaiting the future itself would let a cancellation of this caller cancel it for the other callers too.
            await asyncio.wait([loading])
            if not loading.cancelled():
                return loading.result()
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
