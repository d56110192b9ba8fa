"""Lets the event loop serve clients between background requests to the bucket.

Urgent work bypasses the `BucketPacer`. After a failover, for example, every new leader claims its partition at once.
These requests start as soon as possible, but only a few in each pass of the event loop. To the tiering protocol, that
delay is part of the request's latency.
"""

import asyncio
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from strandline_tiered.stores.object_store import Content, ObjectInfo, ObjectStore

MAX_REQUESTS_PER_PASS: Final = 4


class YieldingStore:
    """An `ObjectStore` that starts at most `MAX_REQUESTS_PER_PASS` requests in a pass, in the order of their calls."""

    def __init__(self, bucket: ObjectStore) -> None:
        self._bucket = bucket
        self._starts = asyncio.Semaphore(MAX_REQUESTS_PER_PASS)

    async def _wait_for_start(self) -> None:
        await self._starts.acquire()
        asyncio.get_running_loop().call_soon(self._starts.release)

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`."""
        await self._wait_for_start()
        return await self._bucket.put(key, content, if_absent=if_absent)

    async def copy(self, source: ObjectInfo, key: str) -> None:
        """See `ObjectStore.copy`."""
        await self._wait_for_start()
        await self._bucket.copy(source, key)

    async def delete(self, keys: Sequence[str]) -> None:
        """See `ObjectStore.delete`."""
        await self._wait_for_start()
        await self._bucket.delete(keys)

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """See `ObjectStore.get`."""
        await self._wait_for_start()
        return await self._bucket.get(key, start, end)

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`."""
        await self._wait_for_start()
        return await self._bucket.head(key)

    async def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`."""
        await self._wait_for_start()
        async for info in self._bucket.list(prefix, after=after):
            yield info

    async def folders(self) -> Sequence[str]:
        """See `ObjectStore.folders`."""
        await self._wait_for_start()
        return await self._bucket.folders()

    async def close(self) -> None:
        """See `ObjectStore.close`."""
        await self._bucket.close()
