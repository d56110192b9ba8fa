"""Adds retries to any object store, with a timeout per attempt and a deadline per operation.

Only `Unavailable` is retried. The backoff is uniformly random up to a limit that doubles with each attempt (AWS's "full
jitter"), and is never shorter than the delay that the store requested.

A retried put sends the same content to the same key, so a duplicate or late write is harmless (invariant 4). A put with
`if_absent` needs more care. If the first attempt stores the object but its response is lost, the second attempt fails
with `ObjectExists`. The store then reads the object back, and reports success if it equals the content of the put.
"""

import asyncio
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass

from strandline_tiered.formats.keys import lists_all_tails
from strandline_tiered.stores.object_store import (
    SLOW_LISTING_S,
    Content,
    NoSuchObject,
    ObjectExists,
    ObjectInfo,
    ObjectStore,
    Source,
    Unavailable,
    as_source,
    read_exactly,
)

WHOLE_BYTES = 8 << 20
"""Size assumed for the timeout when `get()` has no `end`, as for manifests, pages and snapshots.

A larger value also makes readers wait longer for an unresponsive server.
"""
COMPARED_BYTES = 1 << 20
"""Bytes read back at once to compare an object with its source."""


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """Timeouts and backoff. Both timeouts are extended by the transfer time at `slowest_bytes_per_s`."""

    deadline_s: float = 60.0
    """Time limit for one operation, including all its attempts."""
    attempt_timeout_s: float = 30.0
    """Time limit for one attempt, so that a request that hangs leaves time for another."""
    slowest_bytes_per_s: int = 1 << 20
    """The lowest transfer rate that is tolerated. At the default, a 100 MiB object gets 100 additional seconds."""
    first_wait_s: float = 0.1
    """The maximum backoff after the first failure. It doubles with each further failure, up to `longest_wait_s`."""
    longest_wait_s: float = 10.0

    def allowance_s(self, size: int) -> float:
        """Return the extra time allowed for transferring `size` bytes."""
        return size / self.slowest_bytes_per_s

    def longest_wait(self, failures: int) -> float:
        """Return the maximum backoff after this many consecutive failures."""
        # The exponent is limited so that the power cannot overflow after very many failures.
        return min(self.longest_wait_s, self.first_wait_s * 2.0 ** min(failures - 1, 60))


class RetryingStore:
    """See `ObjectStore`. Raises Unavailable only when the deadline leaves no room for another attempt."""

    def __init__(
        self, store: ObjectStore, policy: RetryPolicy | None = None, *, rng: random.Random | None = None
    ) -> None:
        self._store = store
        self._policy = policy or RetryPolicy()
        self._rng = rng or random.Random()  # noqa: S311 - jitter
        self.retries = 0
        """Total number of retries across all operations."""

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`."""
        source = as_source(content)
        # Whether an earlier attempt ended with an unknown outcome, so that the object may be the result of this call.
        may_have_landed = False

        async def attempt() -> bool:
            nonlocal may_have_landed
            try:
                return await self._store.put(key, source, if_absent=if_absent)
            except ObjectExists:
                if may_have_landed and await self._has_content(key, source):
                    return False  # The put succeeded, but the store confirmed no checksum.
                raise
            except Unavailable:
                # Some servers close the connection during the upload instead of reporting that the key exists.
                if if_absent and may_have_landed and await self._exists(key):
                    if await self._has_content(key, source):
                        return False
                    raise ObjectExists(f"{key} already exists") from None
                may_have_landed = True
                raise
            except BaseException:
                # This includes the cancellation by the attempt's timeout.
                may_have_landed = True
                raise

        return await self.retry(f"put {key}", attempt, source.size)

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """See `ObjectStore.get`."""
        size = WHOLE_BYTES if end is None else end - start
        return await self.retry(f"get {key}", lambda: self._store.get(key, start, end), max(0, size))

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`."""
        return await self.retry(f"head {key}", lambda: self._store.head(key))

    async def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`. A retry resumes after the last yielded key, and each key resets the deadline."""
        listing: AsyncIterator[ObjectInfo] | None = None
        extra_s = SLOW_LISTING_S if lists_all_tails(prefix, after) else 0.0

        async def advance() -> ObjectInfo | None:
            nonlocal listing
            if listing is None:
                listing = self._store.list(prefix, after=after)
            try:
                return await anext(listing, None)
            except BaseException:
                listing = None  # a failed iterator cannot be resumed
                raise

        try:
            while True:
                info = await self.retry(f"list {prefix}", advance, extra_s=extra_s)
                if info is None:
                    return
                after = info.key  # `advance` resumes here after a failure.
                yield info
        finally:
            if isinstance(listing, AsyncGenerator):
                await listing.aclose()

    async def folders(self) -> Sequence[str]:
        """See `ObjectStore.folders`."""
        return await self.retry("list the folders", self._store.folders)

    async def copy(self, source: ObjectInfo, key: str) -> None:
        """See `ObjectStore.copy`."""
        await self.retry(f"copy to {key}", lambda: self._store.copy(source, key), source.size)

    async def delete(self, keys: Sequence[str]) -> None:
        """See `ObjectStore.delete`."""
        await self.retry("delete", lambda: self._store.delete(keys))

    async def close(self) -> None:
        """See `ObjectStore.close`."""
        await self._store.close()

    async def _exists(self, key: str) -> bool:
        try:
            await self._store.head(key)
        except NoSuchObject:
            return False
        return True

    async def _has_content(self, key: str, source: Source) -> bool:
        """Whether the object's content equals the source."""
        try:
            if (await self._store.head(key)).size != source.size:
                return False
            for start in range(0, source.size, COMPARED_BYTES):
                length = min(COMPARED_BYTES, source.size - start)
                stored = await self._store.get(key, start, start + length)
                if stored != read_exactly(source, start, length):
                    return False
        except NoSuchObject:
            return False
        return True

    async def retry[T](
        self, what: str, attempt: Callable[[], Awaitable[T]], size: int = 0, *, extra_s: float = 0.0
    ) -> T:
        """Repeat a request that transfers `size` bytes until it succeeds or its deadline, plus `extra_s`, passes."""
        loop = asyncio.get_running_loop()
        allowance_s = self._policy.allowance_s(size) + extra_s
        deadline = loop.time() + self._policy.deadline_s + allowance_s
        failures = 0
        while True:
            remaining_s = deadline - loop.time()
            timeout_s = min(remaining_s, self._policy.attempt_timeout_s + allowance_s)
            try:
                async with asyncio.timeout(timeout_s) as limit:
                    return await attempt()
            except TimeoutError:
                if not limit.expired():
                    raise  # The attempt itself raised this error.
                failure = Unavailable(f"{what}: timed out")
            except Unavailable as error:
                failure = error
            failures += 1
            backoff_s = self._rng.uniform(0, self._policy.longest_wait(failures))
            wait_s = max(backoff_s, failure.retry_after_s or 0.0)
            if loop.time() + wait_s >= deadline:
                raise Unavailable(
                    f"{failure} (attempt {failures}, the last before the deadline)"
                ) from failure
            self.retries += 1
            await asyncio.sleep(wait_s)
