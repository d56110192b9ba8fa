"""Reads segments from the bucket in cached chunks, with read-ahead.

The log in a segment object is divided into fixed-size chunks. A chunk is a whole number of checksummed blocks, so every
byte returned has been verified against the data that the archiver read.

- *Single flight*: concurrent readers of a chunk share one request. `RemoteReader` owns the request, so a consumer whose
  fetch times out first finds the chunk in the cache on its next fetch.
- *Read-ahead*: the window of a sequential reader doubles up to a limit, and extends into the next segment. Read-ahead
  uses only idle request slots and at most half of the memory. Prefetched chunks stay cached while their reader
  approaches them, and chunks that it has finished are evicted first.
- *Disk*: evicted chunks go to the disk cache, unless they were fetched for a sequential reader. Otherwise a scan would
  write the whole topic to the broker's disk, although the next scan can simply read ahead again.
- *Limits*: memory (including fetches in flight), concurrent requests and queued requests are all limited. When the queue
  is full, callers get `Unavailable` and retry.
- *Large data*: no limit makes an object unreadable. Reads that are longer than the concurrent requests can fetch run one
  at a time. A tail counts as at most a quarter of the memory, so at most four larger tails are held.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import logging
import re
from collections import OrderedDict
from collections.abc import Callable, Collection, Coroutine
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar
from uuid import UUID

from strandline_tiered.chunk_cache import MAX_PENDING, ChunkCache, ChunkName, DiskCache
from strandline_tiered.envelope import FormatError
from strandline_tiered.object_store import ObjectStore, Unavailable
from strandline_tiered.segment_object import BLOCK_BYTES, Tail, parse_tail

logger = logging.getLogger(__name__)

_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}(?=/)")

T = TypeVar("T")

MAX_STREAMS = 1024
"""Number of sequential readers that are tracked. The least recently active one is dropped first."""
ATTEMPTS = 3
"""Number of fetches that must fail the checksum before the object itself is considered corrupt."""
TAIL_SLOTS = 2
"""Number of concurrent tail fetches. Tails in flight use at most half of the memory, and chunks the other half."""


class SegmentRef(NamedTuple):
    """A segment object as the manifest describes it. The first `log_bytes` of its `object_bytes` are the log."""

    key: str
    object_bytes: int
    log_bytes: int


@dataclass(frozen=True, slots=True)
class ReaderConfig:
    """The limits of a `RemoteReader`."""

    memory_bytes: int = 64 << 20
    chunk_bytes: int = 4 << 20
    max_requests: int = 8
    """Maximum number of concurrent chunk fetches."""
    max_waiting: int = 64
    """Maximum number of running and queued fetches of chunks and tails."""
    max_ahead_chunks: int = 4
    """Chunks read ahead for one sequential reader."""

    def __post_init__(self) -> None:
        if self.chunk_bytes <= 0 or self.chunk_bytes % BLOCK_BYTES:
            raise ValueError(f"chunks of {self.chunk_bytes} bytes are not a multiple of {BLOCK_BYTES}")
        if self.max_requests < 1 or self.max_waiting < self.max_requests:
            raise ValueError("max_requests must be at least 1, and must not exceed max_waiting")


class ReaderCounters:
    """Cumulative counters for metrics."""

    def __init__(self) -> None:
        self.requests = 0
        """GETs of chunks and tails."""
        self.bytes_fetched = 0
        self.bytes_read = 0
        """Bytes of logs handed to callers."""
        self.hits = 0
        """Requested chunks that were already in memory or in flight."""
        self.disk_hits = 0
        self.read_ahead = 0
        self.unused = 0
        """Prefetched chunks that were evicted without being requested."""
        self.damaged = 0
        """Responses that failed their checksum."""
        self.failures = 0
        """Fetches that failed after all retries."""


class RemoteReader:
    """Reads chunks and tails of segment objects. Safe for concurrent use by the tasks of one event loop."""

    def __init__(
        self, store: ObjectStore, config: ReaderConfig | None = None, *, disk: DiskCache | None = None
    ) -> None:
        self._store = store
        self._config = config = config or ReaderConfig()
        # Chunks queued for the disk cache also occupy memory.
        limit = config.memory_bytes - (0 if disk is None else MAX_PENDING * config.chunk_bytes)
        if limit < 2 * config.max_requests * config.chunk_bytes:
            raise ValueError(
                "memory_bytes must hold twice the chunks of max_requests, because tails use half of it"
            )
        self._max_tail_bytes = limit // 2 // TAIL_SLOTS
        self._cache: ChunkCache[bytes | Tail] = ChunkCache(limit)
        self._disk = disk
        self._slots = asyncio.Semaphore(config.max_requests)
        self._tail_slots = asyncio.Semaphore(TAIL_SLOTS)
        self._long_read = asyncio.Lock()
        self._fetches: dict[ChunkName, asyncio.Task[Any]] = {}
        # Read-ahead fetches that no caller has requested yet.
        self._ahead: set[ChunkName] = set()
        # Maps the chunk where a sequential reader is expected next to the size of its read-ahead window.
        self._streams: OrderedDict[ChunkName, int] = OrderedDict()
        self.counters = ReaderCounters()

    @property
    def memory_bytes(self) -> int:
        """Bytes cached or in flight, excluding the chunks queued for the disk cache."""
        return self._cache.used_bytes

    async def read(
        self, segment: SegmentRef, position: int, max_bytes: int, *, then: SegmentRef | None = None
    ) -> bytes:
        """Return bytes [position, position + max_bytes) of a segment's log.

        The result is shorter only at the end of the log. `then` is the next segment, for read-ahead. Raises NoSuchObject,
        Rejected, Unavailable (also if the queue is full), and FormatError if the object is corrupt.
        """
        end = min(position + max_bytes, segment.log_bytes)
        if position < 0 or end <= position:
            return b""
        size = self._config.chunk_bytes
        step_bytes = self._config.max_requests * size
        steps = range(position // size * size, end, step_bytes)
        if len(steps) == 1:
            return b"".join(await self._read_chunks(segment, position, end, then))
        async with self._long_read if end - position > step_bytes else contextlib.nullcontext():
            data = io.BytesIO()
            for start in steps:
                step_end = min(start + step_bytes, end)
                data.writelines(await self._read_chunks(segment, max(start, position), step_end, then))
                await asyncio.sleep(0)  # reading cached chunks does not yield
            return data.getvalue()

    async def _read_chunks(
        self, segment: SegmentRef, position: int, end: int, then: SegmentRef | None
    ) -> list[memoryview]:
        """Return the parts of [position, end), whose chunks are fetched concurrently."""
        size = self._config.chunk_bytes
        first = position // size * size
        starts = range(first, end, size)
        sequential = any(ChunkName(segment.key, start) in self._streams for start in (first, first + size))
        wanted = [self._chunk(segment, start, sequential=sequential) for start in starts]
        self._read_ahead(segment, starts, then)
        parts = []
        for start, chunk in zip(starts, wanted, strict=True):
            data = chunk if isinstance(chunk, bytes) else await asyncio.shield(chunk)
            parts.append(memoryview(data)[max(0, position - start) : end - start])
        self.counters.bytes_read += end - position
        return parts

    async def tail(self, segment: SegmentRef) -> Tail:
        """Return the indexes and footer that follow the log. Raises the same errors as `read`."""
        found = self._tail(segment)
        return found if isinstance(found, Tail) else await asyncio.shield(found)

    async def locate(self, segment: SegmentRef, offset: int) -> int:
        """Return a position at or before the batch that holds `offset`. Raises the same errors as `read`."""
        return (await self.tail(segment)).position_of(offset)

    def forget(self, key: str) -> None:
        """Drop the cached data of a deleted object."""
        self._discard(key.__eq__)

    def forget_topics(self, topic_ids: Collection[UUID]) -> None:
        """Drop the cached data of purged topics, which would otherwise stay until other reads fill the cache."""
        texts = frozenset(map(str, topic_ids))
        self._discard(lambda key: not texts.isdisjoint(_UUID.findall(key)))

    def _discard(self, is_obsolete: Callable[[str], bool]) -> None:
        self._cache.discard_objects(is_obsolete)
        for name in [name for name in self._streams if is_obsolete(name.key)]:
            del self._streams[name]
        if self._disk is not None:
            self._disk.discard_objects(is_obsolete)

    async def close(self) -> None:
        """Cancel all fetches. The caller closes the store and the disk cache."""
        tasks = list(self._fetches.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _chunk(self, segment: SegmentRef, start: int, *, sequential: bool) -> bytes | asyncio.Task[bytes]:
        """Return a cached chunk or the task that fetches it. Raises Unavailable if the queue is full."""
        name = ChunkName(segment.key, start)
        cached = self._cache.get(name)
        if isinstance(cached, bytes):
            self.counters.hits += 1
            return cached
        self.counters.hits += name in self._fetches
        self._ahead.discard(name)
        self._check_waiting(name)
        return self._start(name, lambda: self._fetch_chunk(segment, name, sequential=sequential))

    def _tail(self, segment: SegmentRef, *, for_chunk: bool = False) -> Tail | asyncio.Task[Tail]:
        """Return the cached tail or the task that fetches it. A chunk fetch has already passed the queue limit."""
        name = ChunkName(segment.key, segment.log_bytes)
        cached = self._cache.get(name)
        if isinstance(cached, Tail):
            return cached
        if not for_chunk:
            self._check_waiting(name)
        return self._start(name, lambda: self._fetch_tail(segment, name))

    def _check_waiting(self, name: ChunkName) -> None:
        if len(self._fetches) >= self._config.max_waiting and name not in self._fetches:
            raise Unavailable(
                f"get {name.key}: {len(self._fetches)} reads from the bucket are already queued"
            )

    def _start(self, name: ChunkName, fetch: Callable[[], Coroutine[Any, Any, T]]) -> asyncio.Task[T]:
        """Return the running fetch of `name`, or start one."""
        running = self._fetches.get(name)
        if running is None:
            running = self._fetches[name] = asyncio.get_running_loop().create_task(fetch())
            running.add_done_callback(lambda task: self._on_fetch_done(name, task))
        return running

    def _on_fetch_done(self, name: ChunkName, task: asyncio.Task[Any]) -> None:
        del self._fetches[name]
        self._ahead.discard(name)
        # Waiting readers receive the error. A failed read-ahead has no reader, so count and log it here.
        if not task.cancelled() and (error := task.exception()) is not None:
            self.counters.failures += 1
            logger.debug("%s from %d on: %s", name.key, name.start, error)

    def _read_ahead(self, segment: SegmentRef, starts: range, then: SegmentRef | None) -> None:
        """Prefetch the chunks that a sequential reader will need after this read."""
        size = self._config.chunk_bytes
        first, last = starts[0], starts[-1]
        # The next read starts near the end of this one, but may step back to the beginning of a batch.
        windows = (self._streams.pop(ChunkName(segment.key, start), 0) for start in (first, first + size))
        window = max(windows)
        following = segment if last + size < segment.log_bytes or then is None else then
        expected = last if following is segment else 0
        self._streams[ChunkName(segment.key, last)] = min(max(1, 2 * window), self._config.max_ahead_chunks)
        if following is not segment:
            self._streams[ChunkName(following.key, expected)] = min(
                max(1, window), self._config.max_ahead_chunks
            )
        while len(self._streams) > MAX_STREAMS:
            self._streams.popitem(last=False)
        target, start = segment, last + size
        for _ in range(window):
            if start >= target.log_bytes:
                if target is not segment or then is None or then.log_bytes == 0:
                    return
                target, start = then, 0
            self._fetch_ahead(target, start)
            start += size

    def _fetch_ahead(self, segment: SegmentRef, start: int) -> None:
        name, size = ChunkName(segment.key, start), self._config.chunk_bytes
        # Refresh the tail too. The reader needs it to locate the chunk, and it would otherwise be evicted first.
        self._cache.keep(ChunkName(segment.key, segment.log_bytes))
        if self._cache.keep(name) or name in self._fetches or len(self._fetches) >= self._config.max_requests:
            return
        if self._cache.unused_bytes + (len(self._ahead) + 1) * size > self._cache.limit_bytes // 2:
            return
        self.counters.read_ahead += 1
        self._ahead.add(name)
        self._start(name, lambda: self._fetch_chunk(segment, name, sequential=True))

    async def _fetch_tail(self, segment: SegmentRef, name: ChunkName) -> Tail:
        size = min(segment.object_bytes - segment.log_bytes, self._max_tail_bytes)
        async with self._tail_slots:
            self._reserve(size)
            try:
                tail = await self._get_tail(segment)
            except BaseException:
                self._cache.release(size)
                raise
            self._cache.fill(name, tail, size, unused=False)
            return tail

    async def _fetch_chunk(self, segment: SegmentRef, name: ChunkName, *, sequential: bool) -> bytes:
        size = min(self._config.chunk_bytes, segment.log_bytes - name.start)
        async with self._slots:
            self._reserve(size)
            try:
                data = None if self._disk is None else await self._disk.load(name)
                if data is None:
                    data = await self._get_chunk(segment, name.start, name.start + size)
                else:
                    self.counters.disk_hits += 1
            except BaseException:
                self._cache.release(size)
                raise
            # A chunk counts as sequential even if it was requested in flight, because readers often keep pace with the
            # bucket.
            self._cache.fill(name, data, size, unused=name in self._ahead, sequential=sequential)
            return data

    def _reserve(self, size: int) -> None:
        for evicted in self._cache.reserve(size):
            if evicted.unused:
                self.counters.unused += 1
            elif self._disk is not None and not evicted.sequential and isinstance(evicted.value, bytes):
                self._disk.offer(evicted.name, evicted.value)

    async def _get_tail(self, segment: SegmentRef) -> Tail:
        def parse(data: bytes) -> Tail:
            tail = parse_tail(data, segment.object_bytes)
            if tail.footer.log_bytes != segment.log_bytes:
                raise FormatError(
                    f"a log of {tail.footer.log_bytes} bytes, {segment.log_bytes} in the manifest"
                )
            return tail

        data = await self._get(segment.key, segment.log_bytes, segment.object_bytes)
        return await self._validated(segment, segment.log_bytes, segment.object_bytes, data, parse)

    async def _get_chunk(self, segment: SegmentRef, start: int, end: int) -> bytes:
        """Fetch a chunk concurrently with the tail that holds its checksums."""
        found = self._tail(segment, for_chunk=True)
        data = await self._get(segment.key, start, end)
        tail = found if isinstance(found, Tail) else await asyncio.shield(found)

        def checked(data: bytes) -> bytes:
            tail.check(start, data)
            return data

        return await self._validated(segment, start, end, data, checked)

    async def _validated(
        self, segment: SegmentRef, start: int, end: int, data: bytes, validate: Callable[[bytes], T]
    ) -> T:
        """Validate the data, and refetch it on failure in case it was corrupted in transit. Raises FormatError."""
        for attempt in range(ATTEMPTS):
            try:
                return validate(data)
            except FormatError as error:
                self.counters.damaged += 1
                if attempt == ATTEMPTS - 1:
                    raise FormatError(f"{segment.key}: {error}") from error
                data = await self._get(segment.key, start, end)
        raise AssertionError("the last attempt raises")

    async def _get(self, key: str, start: int, end: int) -> bytes:
        self.counters.requests += 1
        data = await self._store.get(key, start, end)
        self.counters.bytes_fetched += len(data)
        if len(data) != end - start:
            raise FormatError(f"{key} ends before {end}")
        return data
