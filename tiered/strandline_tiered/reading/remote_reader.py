"""Reads segment objects from the bucket for consumers, with a cache, read-ahead and a limit on memory.

A request to the bucket is slow and costs money, whereas consumers fetch many small ranges. `RemoteReader` therefore
downloads large ranges, shares them among consumers, and fetches the next range before it is needed. It uses these
terms:

- A *block* is 1 MiB of a segment's log. Each block has a checksum, which the leader computed before the upload.
- A *chunk* is the range that one request fetches. It consists of whole blocks, so all its bytes can be verified.
- The *trailer* of an object follows the log, and holds the block checksums, the indexes and the footer. Its *summary* is a
  smaller copy that suffices to verify chunks.
- A *scan* is a series of reads, each of which begins where the previous one ended. Its *window* is the number of bytes
  that are read ahead for it. `scans` divides the memory among the windows.

The caller gets bytes with `read`, and then reports with `advance` how many of them the consumer has used. `advance`
frees the chunks that the scan has passed, and reads ahead, also into the next segment. Read-ahead uses only idle
request slots. A larger window gets larger chunks, which need fewer requests.

Concurrent readers of a chunk share one request. The request runs in its own task, so it continues if a consumer's fetch
times out, and the consumer finds the chunk in the cache on its next fetch.

With hundreds of scans, a window can be smaller than a block. Such a scan ends its reads at block boundaries (see
`RemoteReader.preferred_bytes`). Between two reads it then needs only the unread end of a block and the summary, so each
block is still fetched only once.

Evicted chunks go to the disk cache, unless they were fetched for a scan. Otherwise a scan would write the whole topic
to the broker's disk, although the next scan can simply read ahead again.

Memory, concurrent requests and queued requests are all limited. When the queue is full, callers get `Unavailable` and
retry. No limit makes an object unreadable, however. Reads that exceed what the concurrent requests can fetch run one at
a time. A huge trailer is counted as only a quarter of the memory, so at most four such trailers are held.
"""

import asyncio
import contextlib
import io
import logging
import re
from collections.abc import AsyncIterator, Callable, Collection, Coroutine
from dataclasses import dataclass
from typing import Any, NamedTuple
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.segment_object import BLOCK_BYTES, Trailer, parse_trailer
from strandline_tiered.reading.chunk_cache import ChunkCache, ChunkName
from strandline_tiered.reading.disk_cache import MAX_PENDING, DiskCache
from strandline_tiered.reading.scans import GROWTH, Scan, Scans
from strandline_tiered.stores.object_store import ObjectStore, Unavailable

logger = logging.getLogger(__name__)

_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}(?=/)")
"""Finds the cluster id and the topic id in an object's key."""


ATTEMPTS = 3
"""Number of fetches that must fail the checksum before the object itself is considered corrupt."""
TRAILER_SLOTS = 8
"""Number of concurrent trailer fetches. Trailers in flight use at most half of the memory, and chunks the other half."""
_MIN_SAVED_BYTES = 32 << 10
"""The unread end of a chunk is copied only if that frees more than this."""
_CHUNKS_PER_WINDOW = 3
"""A scan's chunks are sized so that this many fit into its window. A chunk is never planned smaller than a block."""


class SegmentRef(NamedTuple):
    """A segment object as the manifest describes it. The first `log_bytes` of its `object_bytes` are the log."""

    key: str
    object_bytes: int
    log_bytes: int

    @property
    def trailer_name(self) -> ChunkName:
        """The name of the trailer in the cache."""
        return ChunkName(self.key, self.log_bytes)

    @property
    def summary_name(self) -> ChunkName:
        """The name of the trailer's summary in the cache. Its position is the object's end, where no chunk can begin."""
        return ChunkName(self.key, self.object_bytes)


class _Chunk(NamedTuple):
    name: ChunkName
    size: int

    @property
    def end(self) -> int:
        return self.name.start + self.size


@dataclass(frozen=True, slots=True)
class ReaderConfig:
    """The limits of a `RemoteReader`."""

    memory_bytes: int = 64 << 20
    chunk_bytes: int = 4 << 20
    """Size of the largest chunks. No chunk crosses a multiple of it."""
    max_requests: int = 16
    """Maximum number of concurrent chunk fetches."""
    max_waiting: int = 128
    """Maximum number of running and queued fetches of chunks and trailers."""

    def __post_init__(self) -> None:
        if self.chunk_bytes <= 0 or self.chunk_bytes % BLOCK_BYTES:
            raise ValueError(f"chunks of {self.chunk_bytes} bytes are not a multiple of {BLOCK_BYTES}")
        if self.max_requests < 1 or self.max_waiting < self.max_requests:
            raise ValueError("max_requests must be at least 1, and must not exceed max_waiting")


class ReaderCounters:
    """Cumulative counters for metrics."""

    def __init__(self) -> None:
        self.requests = 0
        """GETs of chunks and trailers."""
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


class _Slots:
    """Admits requests in order of arrival, within limits on their number and their total size."""

    def __init__(self, count: int, limit_bytes: int) -> None:
        self._free_count = count
        self._free_bytes = limit_bytes
        self._queue = asyncio.Lock()
        self._released = asyncio.Event()

    @contextlib.asynccontextmanager
    async def hold(self, size: int) -> AsyncIterator[None]:
        """Wait for a free slot and `size` free bytes, and occupy them until the block exits.

        Only the request that holds `_queue` waits for `_released`. The others wait for the lock in order of arrival, so
        small requests cannot overtake a large one indefinitely. Each release sets the event, and the first request
        checks again.
        """
        async with self._queue:
            while not self._free_count or size > self._free_bytes:
                self._released.clear()
                await self._released.wait()
            self._free_count -= 1
            self._free_bytes -= size
        try:
            yield
        finally:
            self._free_count += 1
            self._free_bytes += size
            self._released.set()


class RemoteReader:
    """Reads chunks and trailers of segment objects. Safe for concurrent use by the tasks of one event loop."""

    def __init__(
        self, store: ObjectStore, config: ReaderConfig | None = None, *, disk: DiskCache | None = None
    ) -> None:
        self._store = store
        self._config = config = config or ReaderConfig()
        # Chunks queued for the disk cache also occupy memory.
        limit = config.memory_bytes - (0 if disk is None else MAX_PENDING * config.chunk_bytes)
        if limit < 2 * config.chunk_bytes:
            raise ValueError("memory_bytes must hold two chunks, because trailers use half of it")
        self._max_trailer_bytes = limit // 4
        self._max_flight_bytes = min(limit // 2, config.max_requests * config.chunk_bytes)
        self._cache: ChunkCache[bytes | Trailer] = ChunkCache(limit)
        self._disk = disk
        self._chunk_slots = _Slots(config.max_requests, self._max_flight_bytes)
        self._trailer_slots = _Slots(TRAILER_SLOTS, limit // 2)
        self._long_read_lock = asyncio.Lock()
        # The running and queued fetches of chunks and trailers.
        self._fetches: dict[ChunkName, asyncio.Task[Any]] = {}
        # Read-ahead fetches that no caller has requested yet.
        self._unrequested: set[ChunkName] = set()
        # The sizes of the chunks in `_fetches`.
        self._fetch_sizes: dict[ChunkName, int] = {}
        # A lone scan's window covers the chunk that it is reading, and all that may be in flight.
        self._scans = Scans(limit // 2 + config.chunk_bytes)
        self._max_window_bytes = self._max_flight_bytes + config.chunk_bytes
        self.counters = ReaderCounters()

    @property
    def memory_bytes(self) -> int:
        """Bytes cached or in flight, excluding the chunks queued for the disk cache."""
        return self._cache.used_bytes

    def preferred_bytes(self, segment: SegmentRef, position: int, max_bytes: int) -> int:
        """Return how many bytes the caller should read at `position`, which is at most `max_bytes`.

        If a read ends inside a block, the rest of the block must stay cached until the next read, or be fetched again.
        A scan whose window is smaller than a block has no room for that, so its read is shortened to a block boundary.
        """
        end = position + max_bytes
        boundary = _round_down(end, BLOCK_BYTES)
        has_room = self._scans.at(segment.key, position).window_bytes >= BLOCK_BYTES
        if has_room or boundary <= position or end >= segment.log_bytes:
            return max_bytes
        return boundary - position

    async def read(self, segment: SegmentRef, position: int, max_bytes: int) -> bytes:
        """Return bytes [position, position + max_bytes) of a segment's log.

        The result is shorter only at the end of the log. Raises NoSuchObject, Rejected, Unavailable (also if the queue is
        full), and FormatError if the object is corrupt.
        """
        end = min(position + max_bytes, segment.log_bytes)
        if position < 0 or end <= position:
            return b""
        scan = self._scans.at(segment.key, position)
        # Read in steps, each of which is as large as the concurrent requests can fetch together.
        step_bytes = _round_down(self._max_flight_bytes, BLOCK_BYTES)
        steps = range(_round_down(position, BLOCK_BYTES), end, step_bytes)
        if len(steps) == 1:
            return b"".join(await self._read_chunks(segment, position, end, scan))
        # Only one read at a time may be longer than the concurrent requests can fetch.
        is_long = end - position > step_bytes
        guard: contextlib.AbstractAsyncContextManager[object] = (
            self._long_read_lock if is_long else contextlib.nullcontext()
        )
        async with guard:
            data = io.BytesIO()
            for start in steps:
                step_end = min(start + step_bytes, end)
                data.writelines(await self._read_chunks(segment, max(start, position), step_end, scan))
                await asyncio.sleep(0)  # reading cached chunks does not yield
            return data.getvalue()

    async def _read_chunks(
        self, segment: SegmentRef, position: int, end: int, scan: Scan
    ) -> list[memoryview]:
        """Return the parts of [position, end), whose chunks are fetched concurrently."""
        # All fetches are started before the first is awaited. A source is a cached chunk or the task that fetches it.
        sources = []
        start = position
        while start < end:
            chunk = self._find_chunk(segment, start, scan)
            if chunk is None:
                chunk = self._plan_chunk(segment, start, end, scan)
            wanted = slice(start - chunk.name.start, end - chunk.name.start)
            sources.append((self._chunk_or_fetch(segment, chunk, sequential=not scan.is_new), wanted))
            start = chunk.end
        parts = []
        for source, wanted in sources:
            # Other readers may share the task, so a cancelled caller must not cancel it.
            data = source if isinstance(source, bytes) else await _wait_for_fetch(source)
            parts.append(memoryview(data)[wanted])
        self.counters.bytes_read += end - position
        return parts

    def advance(self, segment: SegmentRef, start: int, end: int, then: SegmentRef | None = None) -> None:
        """Report that a scan has consumed the bytes [start, end) of a segment, and prepare for its next read.

        The consumed chunks are retired, which means that they are evicted early. The scan's window grows, and fetches
        start in the background to fill it. `then` is the segment that follows, or None if there is none or it is
        unknown.
        """
        scan = self._scans.consume(segment.key, start, end)
        position = start
        # Retire the chunks that the scan has consumed completely.
        while True:
            chunk = self._find_chunk(segment, position, scan)
            if chunk is None or chunk.end > end:
                break
            self._cache.retire(chunk.name)
            position = chunk.end
        # The grown window is only stored for the next read, and the read-ahead below still uses the old one. By the next
        # read, the bytes that other scans have consumed will have shrunk the grown window to this scan's fair share.
        grown_window_bytes = scan.window_bytes + GROWTH * (end - start)
        if end >= segment.log_bytes:
            self._cache.retire(segment.summary_name)
            if then is None:
                return
            # The scan continues at the start of the next segment, whose successor is unknown.
            segment = then
            end = 0
            then = None
            scan = Scan(scan.window_bytes)
        next_chunk = self._keep_unread(segment, end, scan)
        self._scans.expect(segment.key, end, Scan(grown_window_bytes, next_chunk))
        window_end = end + min(scan.window_bytes, self._max_window_bytes)
        self._read_ahead(segment, end, window_end, Scan(scan.window_bytes, next_chunk))
        if then is not None and window_end > segment.log_bytes:
            self._read_ahead(then, 0, window_end - segment.log_bytes, Scan(scan.window_bytes))

    async def summary(self, segment: SegmentRef) -> Trailer:
        """Return an object's block checksums and aborted transactions. Raises the same errors as `read`.

        The result is the cached summary, or else the whole trailer. Prefer this to `trailer` if the indexes are not needed,
        because a summary stays cached longer.
        """
        return self._cached_summary(segment) or await self.trailer(segment)

    async def trailer(self, segment: SegmentRef) -> Trailer:
        """Return the indexes and footer that follow the log. Raises the same errors as `read`."""
        trailer_or_fetch = self._trailer_or_fetch(segment)
        return (
            trailer_or_fetch
            if isinstance(trailer_or_fetch, Trailer)
            else await _wait_for_fetch(trailer_or_fetch)
        )

    async def locate(self, segment: SegmentRef, offset: int) -> int:
        """Return a position at or before the batch that holds `offset`. Raises the same errors as `read`."""
        return (await self.trailer(segment)).position_of(offset)

    def forget(self, *keys: str) -> None:
        """Drop the cached data of deleted objects, in one pass over the caches."""
        if keys:
            self._discard(frozenset(keys).__contains__)

    def forget_topics(self, topic_ids: Collection[UUID]) -> None:
        """Drop the cached data of purged topics, which would otherwise stay until other reads fill the cache."""
        texts = frozenset(map(str, topic_ids))
        self._discard(lambda key: not texts.isdisjoint(_UUID.findall(key)))

    def _discard(self, is_obsolete: Callable[[str], bool]) -> None:
        self._cache.discard_objects(is_obsolete)
        self._scans.discard_objects(is_obsolete)
        if self._disk is not None:
            self._disk.discard_objects(is_obsolete)

    async def close(self) -> None:
        """Cancel all fetches. The caller closes the store and the disk cache."""
        tasks = list(self._fetches.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _find_chunk(self, segment: SegmentRef, position: int, scan: Scan) -> _Chunk | None:
        """Return a chunk that holds `position` and is cached or in flight."""
        if position >= segment.log_bytes:
            return None
        # A chunk begins at a block boundary, except for the copied unread end of one, which only `scan.chunk` names.
        starts = range(_round_down(position, self._config.chunk_bytes), position + 1, BLOCK_BYTES)
        for name in (scan.chunk, *(ChunkName(segment.key, start) for start in starts)):
            if name is not None:
                size = self._cache.size_of(name) or self._fetch_sizes.get(name, 0)
                if name.start <= position < name.start + size:
                    return _Chunk(name, size)
        return None

    def _plan_chunk(self, segment: SegmentRef, position: int, needed_end: int, scan: Scan) -> _Chunk:
        """Choose the range of a new chunk that contains `position`.

        The chunk should reach `needed_end`, or further if the scan has a large window. It ends earlier at a multiple of
        the largest chunk size, at the end of the log, or where another chunk is already cached or in flight.
        """
        start, largest = _round_down(position, BLOCK_BYTES), self._config.chunk_bytes
        wanted_end = max(
            needed_end, start + _round_down(scan.window_bytes // _CHUNKS_PER_WINDOW, BLOCK_BYTES)
        )
        wanted_end = min(wanted_end, _round_down(start, largest) + largest)
        end = start + BLOCK_BYTES
        while end < wanted_end and self._find_chunk(segment, end, scan) is None:
            end += BLOCK_BYTES
        return _Chunk(ChunkName(segment.key, start), min(end, segment.log_bytes) - start)

    def _chunk_or_fetch(
        self, segment: SegmentRef, chunk: _Chunk, *, sequential: bool
    ) -> bytes | asyncio.Task[bytes]:
        """Return a cached chunk or the task that fetches it. Raises Unavailable if the queue is full."""
        name = chunk.name
        cached = self._cache.get(name)
        if isinstance(cached, bytes):
            self.counters.hits += 1
            return cached
        self.counters.hits += name in self._fetches
        self._unrequested.discard(name)
        self._reject_if_queue_full(name)
        return self._start_chunk(segment, chunk, sequential=sequential)

    def _start_chunk(self, segment: SegmentRef, chunk: _Chunk, *, sequential: bool) -> asyncio.Task[bytes]:
        self._fetch_sizes[chunk.name] = chunk.size
        return self._join_or_start_fetch(
            chunk.name, lambda: self._fetch_chunk(segment, chunk, sequential=sequential)
        )

    def _cached_summary(self, segment: SegmentRef) -> Trailer | None:
        summary = self._cache.get(segment.summary_name)
        return summary if isinstance(summary, Trailer) else None

    def _trailer_or_fetch(
        self, segment: SegmentRef, *, for_chunk: bool = False
    ) -> Trailer | asyncio.Task[Trailer]:
        """Return the cached trailer or the task that fetches it. Raises Unavailable if the queue is full.

        `for_chunk` skips that limit. The fetch of a chunk was already admitted, and cannot finish without the
        checksums.
        """
        name = segment.trailer_name
        cached = self._cache.get(name)
        if isinstance(cached, Trailer):
            return cached
        if not for_chunk:
            self._reject_if_queue_full(name)
        return self._join_or_start_fetch(name, lambda: self._fetch_trailer(segment, name))

    def _reject_if_queue_full(self, name: ChunkName) -> None:
        """Raise Unavailable if `name` needs a new fetch and the queue is full. A running fetch can always be shared."""
        if len(self._fetches) >= self._config.max_waiting and name not in self._fetches:
            raise Unavailable(
                f"get {name.key}: {len(self._fetches)} reads from the bucket are already queued"
            )

    def _join_or_start_fetch[T](
        self, name: ChunkName, fetch: Callable[[], Coroutine[Any, Any, T]]
    ) -> asyncio.Task[T]:
        """Return the running fetch of `name`, or start one."""
        running = self._fetches.get(name)
        if running is None:
            running = self._fetches[name] = asyncio.get_running_loop().create_task(fetch())
            running.add_done_callback(lambda task: self._on_fetch_done(name, task))
        return running

    def _on_fetch_done(self, name: ChunkName, task: asyncio.Task[Any]) -> None:
        del self._fetches[name]
        self._fetch_sizes.pop(name, None)
        self._unrequested.discard(name)
        if task.cancelled():
            return
        # Waiting readers receive the error. A failed read-ahead has no reader, so count and log it here.
        error = task.exception()
        if error is not None:
            self.counters.failures += 1
            logger.debug("%s from %d on: %s", name.key, name.start, error)

    def _keep_unread(self, segment: SegmentRef, position: int, scan: Scan) -> ChunkName | None:
        """Keep what a scan needs for its next read at `position`, and return the chunk in which that read begins."""
        chunk = self._find_chunk(segment, position, scan)
        if chunk is None:
            return None
        self._cache.mark_needed(chunk.name)
        consumed_bytes = position - chunk.name.start
        # Each copy at least halves the chunk, so small reads do not copy the same bytes again and again.
        if consumed_bytes <= max(chunk.size // 2, scan.window_bytes, _MIN_SAVED_BYTES):
            return chunk.name
        # Most of the chunk is consumed. Cache a copy of its unread end, so that the chunk itself can be evicted.
        data = self._cache.get(chunk.name)
        unread = ChunkName(segment.key, position)
        if not isinstance(data, bytes) or unread in self._fetches:
            return chunk.name
        self._cache.retire(chunk.name)
        self._cache_copy(unread, data[consumed_bytes:], chunk.end - position)
        return unread

    def _read_ahead(self, segment: SegmentRef, position: int, window_end: int, scan: Scan) -> None:
        """Prefetch the chunks of which at least half lies in [position, window_end)."""
        self._cache.mark_needed(segment.summary_name)
        while position < min(window_end, segment.log_bytes):
            chunk = self._find_chunk(segment, position, scan)
            if chunk is None:
                chunk = self._plan_chunk(segment, position, position + 1, scan)
                middle = chunk.end - chunk.size // 2
                if middle > window_end or not self._has_idle_slot(chunk.size):
                    return
                self.counters.read_ahead += 1
                self._unrequested.add(chunk.name)
                self._start_chunk(segment, chunk, sequential=True)
            self._cache.mark_needed(chunk.name)
            position = chunk.end

    def _has_idle_slot(self, size: int) -> bool:
        sizes = self._fetch_sizes.values()
        return len(sizes) < self._config.max_requests and sum(sizes) + size <= self._max_flight_bytes

    async def _fetch_trailer(self, segment: SegmentRef, name: ChunkName) -> Trailer:
        """Download a trailer, and cache both the trailer and its summary."""
        size = min(segment.object_bytes - segment.log_bytes, self._max_trailer_bytes)
        async with self._trailer_slots.hold(size):
            self._reserve(size)
            try:
                trailer = await self._get_trailer(segment)
            except BaseException:
                self._cache.release(size)
                raise
            self._cache.fill(name, trailer, size, unused=False)
            # Later chunks need only the summary, so the full trailer may be evicted early.
            self._cache.retire(name)
            summary = trailer.summary()
            self._cache_copy(segment.summary_name, summary, min(summary.size, self._max_trailer_bytes))
            return trailer

    async def _fetch_chunk(self, segment: SegmentRef, chunk: _Chunk, *, sequential: bool) -> bytes:
        """Load a chunk from the disk cache or else from the bucket, and add it to the memory cache."""
        name, size = chunk
        async with self._chunk_slots.hold(size):
            self._reserve(size)
            try:
                data = None if self._disk is None else await self._disk.load(name)
                # Chunk sizes vary, so the disk may have a shorter or a longer chunk that begins at this position.
                if data is None or len(data) < size:
                    data = await self._get_chunk(segment, name.start, chunk.end)
                else:
                    data = data[:size]
                    self.counters.disk_hits += 1
            except BaseException:
                self._cache.release(size)
                raise
            # A chunk that was read ahead stays `sequential` even if a caller requested it while it was in flight. Consumers
            # often keep pace with the bucket, and their chunks would otherwise all be written to the disk cache.
            self._cache.fill(name, data, size, unused=name in self._unrequested, sequential=sequential)
            return data

    def _cache_copy(self, name: ChunkName, value: bytes | Trailer, size: int) -> None:
        """Cache a copy of a part of another entry, namely a summary or the unread end of a chunk.

        The copy is only an optimization, so it is dropped if the fetches in flight leave no room.
        """
        if self._cache.can_reserve(size):
            self._reserve(size)
            self._cache.fill(name, value, size, unused=False, sequential=True)

    def _reserve(self, size: int) -> None:
        """Reserve memory in the cache, and offer the evicted chunks of single lookups to the disk cache."""
        for evicted in self._cache.reserve(size):
            if evicted.unused:
                self.counters.unused += 1
            elif self._disk is not None and not evicted.sequential and isinstance(evicted.value, bytes):
                self._disk.offer(evicted.name, evicted.value)

    async def _get_trailer(self, segment: SegmentRef) -> Trailer:
        def parse(data: bytes) -> Trailer:
            trailer = parse_trailer(data, segment.object_bytes)
            if trailer.footer.log_bytes != segment.log_bytes:
                raise FormatError(
                    f"a log of {trailer.footer.log_bytes} bytes, {segment.log_bytes} in the partition manifest"
                )
            return trailer

        data = await self._get(segment.key, segment.log_bytes, segment.object_bytes)
        return await self._validate_or_refetch(segment, segment.log_bytes, segment.object_bytes, data, parse)

    async def _get_chunk(self, segment: SegmentRef, start: int, end: int) -> bytes:
        """Fetch a chunk concurrently with the trailer that holds its checksums."""
        trailer_or_fetch = self._cached_summary(segment) or self._trailer_or_fetch(segment, for_chunk=True)
        data = await self._get(segment.key, start, end)
        trailer = (
            trailer_or_fetch
            if isinstance(trailer_or_fetch, Trailer)
            else await _wait_for_fetch(trailer_or_fetch)
        )

        def checked(data: bytes) -> bytes:
            trailer.check(start, data)
            return data

        return await self._validate_or_refetch(segment, start, end, data, checked)

    async def _validate_or_refetch[T](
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


def _round_down(value: int, unit: int) -> int:
    return value - value % unit


async def _wait_for_fetch[T](fetch: asyncio.Task[T]) -> T:
    """Return the result of a fetch that other readers may share. The fetch continues if the caller is cancelled.

    `asyncio.shield` would report a later failure of the fetch as an unhandled exception, but `_on_fetch_done` handles it.
    """
    if not fetch.done():
        await asyncio.wait([fetch])
    return fetch.result()
