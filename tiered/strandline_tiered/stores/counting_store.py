"""Counts the requests sent to a bucket and estimates their cost.

`CountingStore` sits between `RetryingStore` and the real store, so that it counts every attempt, as the provider does.

`monthly_cost` is only an estimate. It ignores minimum storage durations, volume discounts, retrieval from cold storage
classes, taxes and other users of the bucket.
"""

import contextlib
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import NamedTuple

from strandline_tiered.stores.object_store import (
    Content,
    InvalidKey,
    NoSuchObject,
    ObjectExists,
    ObjectInfo,
    ObjectStore,
    ObjectStoreError,
    Rejected,
    SourceFailed,
    as_source,
)
from strandline_tiered.stores.request_forms import SAMPLE_PREFIX

SECONDS_PER_MONTH = 30 * 24 * 3600
GIB = 1 << 30

KEYS_PER_LIST = 1000
"""Keys per page of a listing. Each page is one request."""
KEYS_PER_DELETE = 1000
"""The number of keys that one S3 request can delete."""


class FailingOperation(NamedTuple):
    """The requests of one operation that have failed in a row, and the error of the first."""

    requests: int
    error: ObjectStoreError


@dataclass(slots=True)
class RequestCounts:
    """The requests and bytes that were sent to a bucket since startup, and the bucket's recent health.

    The counters up to `bytes_got` determine the cost. They include failed requests, and `gets` includes HEAD requests.
    The remaining fields tell the owner whether the bucket works.
    """

    puts: int = 0
    gets: int = 0
    lists: int = 0
    deletes: int = 0
    bytes_put: int = 0
    bytes_got: int = 0
    failures: int = 0
    """The requests that raised any exception, even `NoSuchObject` or a cancellation."""
    responses: int = field(default=0, compare=False)
    """The requests that prove that the bucket is usable: successes, `NoSuchObject` and `ObjectExists`."""
    last_failure: str = field(default="", compare=False)
    """The message of the most recent store error other than `NoSuchObject` and `ObjectExists`."""
    failing: dict[str, FailingOperation] = field(default_factory=dict, compare=False)
    """The operations ("put", "get", "list", "delete") that currently fail. The next response removes an operation."""
    on_rejected: Callable[[], None] | None = field(default=None, compare=False)
    """Called when an operation that was not in `failing` fails with `Rejected`."""

    def copy(self) -> RequestCounts:
        """Return a snapshot of the counts."""
        return replace(self)

    def since(self, earlier: RequestCounts) -> RequestCounts:
        """Return the increase since the snapshot `earlier`."""
        counted = [member.name for member in fields(self) if member.type is int]
        return RequestCounts(**{name: getattr(self, name) - getattr(earlier, name) for name in counted})


class CountingStore:
    """See `ObjectStore`. A put larger than `part_bytes` counts as one request per part plus two, as in `S3Store`."""

    def __init__(self, store: ObjectStore, *, part_bytes: int | None = None) -> None:
        self._store = store
        self._part_bytes = part_bytes
        self.counts = RequestCounts()

    @contextlib.contextmanager
    def _counting_outcome(self, operation: str, key: str) -> Iterator[None]:
        """Count the outcome of a request."""
        try:
            yield
        except BaseException as error:
            self._count_failure(operation, key, error)
            raise
        self._count_response(operation)

    def _count_response(self, operation: str) -> None:
        self.counts.responses += 1
        self.counts.failing.pop(operation, None)

    def _count_failure(self, operation: str, key: str, error: BaseException) -> None:
        counts = self.counts
        counts.failures += 1
        # These errors are correct responses about one key, so they show that the bucket works.
        if isinstance(error, NoSuchObject | ObjectExists):
            self._count_response(operation)
            return
        if not isinstance(error, ObjectStoreError):
            return  # A cancellation, for example, says nothing about the bucket.
        counts.last_failure = str(error)
        if isinstance(error, SourceFailed | InvalidKey):
            return  # The cause lies in the request, not in the bucket.
        if key.startswith(SAMPLE_PREFIX):
            return  # The cluster may never need the form of request that was tried.
        failing = counts.failing.get(operation)
        if failing is not None:
            counts.failing[operation] = FailingOperation(failing.requests + 1, failing.error)
            return
        counts.failing[operation] = FailingOperation(1, error)
        if isinstance(error, Rejected) and counts.on_rejected is not None:
            counts.on_rejected()

    def _put_requests(self, size: int) -> int:
        """Return the number of requests that upload or copy an object of this size."""
        if self._part_bytes is None or size <= self._part_bytes:
            return 1
        parts = -(-size // self._part_bytes)
        return parts + 2  # One request starts a multipart upload, and one completes it.

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`."""
        source = as_source(content)
        self.counts.puts += self._put_requests(source.size)
        self.counts.bytes_put += source.size
        with self._counting_outcome("put", key):
            return await self._store.put(key, source, if_absent=if_absent)

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """See `ObjectStore.get`."""
        self.counts.gets += 1
        with self._counting_outcome("get", key):
            data = await self._store.get(key, start, end)
        self.counts.bytes_got += len(data)
        return data

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`. It is billed as a GET."""
        self.counts.gets += 1
        with self._counting_outcome("get", key):
            return await self._store.head(key)

    async def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`."""
        key_count = 0
        try:
            async for info in self._store.list(prefix, after=after):
                if key_count % KEYS_PER_LIST == 0:
                    self.counts.lists += 1  # This key begins a new page.
                key_count += 1
                yield info
        except GeneratorExit:
            raise  # The caller stopped early, which is not a failure.
        except BaseException as error:
            self._count_failure("list", prefix, error)
            raise
        else:
            self._count_response("list")
        finally:
            if key_count == 0:
                self.counts.lists += 1  # An empty or failed listing also took a request.

    async def folders(self) -> Sequence[str]:
        """See `ObjectStore.folders`."""
        self.counts.lists += 1
        with self._counting_outcome("list", ""):
            return await self._store.folders()

    async def copy(self, source: ObjectInfo, key: str) -> None:
        """See `ObjectStore.copy`. It is billed like a put, but causes no traffic."""
        self.counts.puts += self._put_requests(source.size)
        with self._counting_outcome("put", key):
            await self._store.copy(source, key)

    async def delete(self, keys: Sequence[str]) -> None:
        """See `ObjectStore.delete`."""
        self.counts.deletes += -(-len(keys) // KEYS_PER_DELETE)
        with self._counting_outcome("delete", keys[0] if keys else ""):
            await self._store.delete(keys)

    async def close(self) -> None:
        """See `ObjectStore.close`."""
        await self._store.close()


@dataclass(frozen=True, slots=True)
class Prices:
    """Prices in any single currency. The defaults are US dollars for S3 Standard within us-east-1 in 2025."""

    per_gib_month: float = 0.023
    per_1000_puts: float = 0.005
    per_1000_gets: float = 0.0004
    per_1000_lists: float = 0.005
    per_1000_deletes: float = 0.0
    per_gib_put: float = 0.0
    per_gib_got: float = 0.0
    """Price of egress: 0 within a region, about 0.09 to the internet."""

    def __post_init__(self) -> None:
        for member in fields(self):
            if not 0 <= getattr(self, member.name) < float("inf"):
                raise ValueError(f"{member.name} is not a valid price: {getattr(self, member.name)}")

    @classmethod
    def parse(cls, text: str) -> Prices:
        """Parse `name=number,...`. Omitted prices keep their defaults. Raises ValueError."""
        known = {member.name for member in fields(cls)}
        chosen: dict[str, float] = {}
        for part in text.split(","):
            item = part.strip()
            if not item:
                continue
            name, equals, number = item.partition("=")
            if not equals or name.strip() not in known:
                raise ValueError(f"{item!r}: prices are {', '.join(sorted(known))}")
            chosen[name.strip()] = float(number)
        return cls(**chosen)


@dataclass(frozen=True, slots=True)
class MonthlyCost:
    """The cost of 30 days, in the currency of the prices."""

    storage: float
    requests: float
    traffic: float

    @property
    def total(self) -> float:
        """The sum of all costs."""
        return self.storage + self.requests + self.traffic


def monthly_cost(stored_bytes: int, counts: RequestCounts, seconds: float, prices: Prices) -> MonthlyCost:
    """Estimate the monthly cost from the stored bytes and from `counts`, which cover the last `seconds`."""
    months = seconds / SECONDS_PER_MONTH
    per_month = 1 / months if months > 0 else 0.0
    requests = (
        counts.puts * prices.per_1000_puts
        + counts.gets * prices.per_1000_gets
        + counts.lists * prices.per_1000_lists
        + counts.deletes * prices.per_1000_deletes
    ) / 1000
    traffic = (counts.bytes_put * prices.per_gib_put + counts.bytes_got * prices.per_gib_got) / GIB
    return MonthlyCost(
        storage=stored_bytes / GIB * prices.per_gib_month,
        requests=requests * per_month,
        traffic=traffic * per_month,
    )
