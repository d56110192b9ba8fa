"""Reads tiered records from the bucket for consumers.

A read from the bucket can take longer than a Fetch request may wait. Each read therefore runs as a task of its own,
which outlives the fetch that started it. Fetches for the same records share one read, and its result is cached briefly:

    requested ──▶ queued ──▶ reading ──finished──▶ cached ──fetched or evicted──▶ dropped
                                └──failed──▶ dropped; the next fetch retries

A fetch never waits longer than its client allows (docs/design/tiering.md#reading-limits-faults). The response omits
records that are still being read, the read continues, and the next fetch picks up the result. While the bucket is
unavailable, partitions return no records. After `FAILURE_TIMEOUT_S` of uninterrupted failures, each wait ends with
KAFKA_STORAGE_ERROR, which makes clients refresh their metadata, retry and possibly log the cause.

Records are permanently lost if their objects were deleted externally. Apache Kafka then returns UNKNOWN_SERVER_ERROR
forever, which consumers retry silently. Strandline returns an error that ends the wait without silently skipping records:

- OFFSET_OUT_OF_RANGE if the oldest records are lost, as if they had expired. The earliest offset is after the gap.
- CORRUPT_MESSAGE if there are records before the gap. Clients report the error and the offset to the application, which can
  seek past it. A reset to the earliest offset would read the same records in an endless loop.

At most `CONCURRENCY` reads run and `MAX_WAITING` are queued; further partitions return no records. Results are cached up to
`MAX_CACHED_BYTES` and for `CACHE_TTL_S`, but one result may have any size. A fetch starts more than one read only while the
cache has room for all results, because slow consumers would otherwise evict each other's records before they fetch them.
"""

import asyncio
import logging
from collections import OrderedDict
from typing import TYPE_CHECKING, NamedTuple, Protocol

from strandline_broker.limits import RateLimitedLog
from strandline_broker.replica.remote import (
    NotRemote,
    RemoteCorrupt,
    RemoteError,
    RemoteGone,
    RemoteLog,
    RemoteLost,
)
from strandline_protocol.batch import iter_batches
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_broker.log.state.transactions import AbortedTransaction
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)

CONCURRENCY = 32
MAX_WAITING = 1000
MAX_PER_FETCH = 16
"""Most reads that one fetch, and therefore one connection, may start."""
MAX_READ_BYTES = 4 << 20
"""The most bytes that one read requests, even if the fetch allows more."""
MAX_CACHED_BYTES = 32 << 20
CACHE_TTL_S = 10.0
FAILURE_TIMEOUT_S = 30.0
"""How long reads must fail without interruption before clients get an error instead of an empty response."""


class _Key(NamedTuple):
    """Identifies a read. Fetches with the same key share the read and its result."""

    partition: Partition
    offset: int
    max_bytes: int


class RemoteWaiter(Protocol):
    """A fetch that waits for reads from the bucket."""

    def data_arrived(self, byte_count: int) -> None:
        """Wake the fetch. A `byte_count` of 0 completes it immediately, regardless of its `min_bytes`."""
        ...


class RemoteRead:
    """One read from the bucket. When it has finished, either `data` or `error` is set.

    `aborted` lists the aborted transactions that overlap `data`.
    """

    __slots__ = ("aborted", "data", "ended_at", "error", "key", "started", "task", "waiters")

    def __init__(self, key: _Key) -> None:
        self.key = key
        self.started = False
        """Whether the read has left the queue."""
        self.data: bytes | memoryview | None = None
        self.aborted: list[AbortedTransaction] = []
        self.error: KafkaError | None = None
        self.ended_at = 0.0
        """The monotonic time at which the result was cached."""
        self.task: asyncio.Task[None] | None = None
        self.waiters: dict[RemoteWaiter, None] = {}
        """An ordered set of the fetches to wake when the read has finished."""


class RemoteReads:
    """The queued, running and cached bucket reads of one broker."""

    def __init__(
        self,
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        *,
        concurrency: int = CONCURRENCY,
        max_waiting: int = MAX_WAITING,
        max_cached_bytes: int = MAX_CACHED_BYTES,
    ) -> None:
        self._clock = clock
        self._loop = loop
        self._slots = asyncio.Semaphore(concurrency)
        self._max_open = concurrency + max_waiting
        self._max_cached_bytes = max_cached_bytes
        # The *open* reads, which are queued or running, and the sum of their `max_bytes`.
        self._open: dict[_Key, RemoteRead] = {}
        self._open_bytes = 0
        # The finished reads, oldest first.
        self._cached: OrderedDict[_Key, RemoteRead] = OrderedDict()
        self._cached_bytes = 0
        # The time of the first failure since the bucket last responded.
        self._failing_since: float | None = None
        # Consumers retry constantly, so limit the log rate.
        self._log = RateLimitedLog(logger, clock.monotonic, burst=3, lines_per_s=1 / 60)
        # For metrics.
        self.reads = 0
        self.read_bytes = 0
        self.failures = 0

    @property
    def is_failing(self) -> bool:
        """Whether reads have been failing for long enough that clients should receive an error."""
        if self._failing_since is None:
            return False
        return self._clock.monotonic() - self._failing_since > FAILURE_TIMEOUT_S

    def has_room(self, max_bytes: int) -> bool:
        """Return whether one more result of `max_bytes` fits beside the cached results and those of the open reads.

        A fetch may always start its first read, and checks this before it starts further ones. Only three quarters of
        the cache count as room here, so that the rest remains for the first reads of other fetches.
        """
        expected_bytes = self._cached_bytes + self._open_bytes + min(max_bytes, MAX_READ_BYTES)
        excess_bytes = expected_bytes - self._max_cached_bytes * 3 // 4
        # Expired results are evicted only when a new result arrives. If they counted as used space, they could prevent
        # the very reads that would evict them, so their size is subtracted. The oldest results come first.
        for read in self._cached.values():
            if excess_bytes <= 0 or self._clock.monotonic() - read.ended_at <= CACHE_TTL_S:
                break
            excess_bytes -= self._counted_bytes(read)
        return excess_bytes <= 0

    def get_or_start(
        self, partition: Partition, remote: RemoteLog, offset: int, max_bytes: int, *, may_start: bool
    ) -> RemoteRead | None:
        """Return the cached or running read for these records, or start one. Return None if none can be started now."""
        key = _Key(partition, offset, max(0, min(max_bytes, MAX_READ_BYTES)))
        if key in self._cached:
            return self._cached[key]
        if key in self._open:
            return self._open[key]
        if not may_start or len(self._open) >= self._max_open:
            return None
        read = RemoteRead(key)
        self._open[key] = read
        self._open_bytes += key.max_bytes
        read.task = self._loop.create_task(self._run(read, remote))
        read.task.add_done_callback(_log_task_failure)
        return read

    def consume(self, read: RemoteRead) -> None:
        """Drop the result of a read from the cache, unless another fetch is waiting for it."""
        if not read.waiters:
            self._drop(read)

    def remove_waiter(self, read: RemoteRead, waiter: RemoteWaiter, *, lost: bool = False) -> None:
        """Remove a waiter. If its connection was `lost`, cancel a queued read that has no other waiters."""
        read.waiters.pop(waiter, None)
        if lost and not read.waiters and not read.started and read.task is not None:
            read.task.cancel()
            self._finish(read)

    async def _run(self, read: RemoteRead, remote: RemoteLog) -> None:
        """Perform one read, cache its result and wake the waiting fetches.

        An error that clients must see is cached like records. After any other failure, such as an unreachable bucket,
        the read is dropped, so that the next fetch starts a new one.
        """
        partition, offset, max_bytes = read.key
        try:
            async with self._slots:
                read.started = True
                self.reads += 1
                data, aborted = await remote.read_with_aborts(offset, max_bytes)
        except NotRemote as error:
            self._failing_since = None  # an absent offset is no failure of the bucket
            read.error = self._error_for_absent_offset(read.key, remote, error)
        except RemoteLost as error:
            # The archiver has already logged the loss.
            code = ErrorCode.OFFSET_OUT_OF_RANGE if error.is_first else ErrorCode.CORRUPT_MESSAGE
            read.error = KafkaError(code, str(error))
        except RemoteGone as error:
            # Return a retriable error until the loss is confirmed. The retry may reach a new leader.
            self._log.log(logging.ERROR, "gone", f"{partition!r}: {error}")
            read.error = KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(error))
        except RemoteCorrupt as error:
            self._log.log(logging.ERROR, "corrupt", f"{partition!r}: {error}")
            read.error = KafkaError(ErrorCode.CORRUPT_MESSAGE, str(error))
        except RemoteError as error:
            self._drop_failed(read, error)
            return
        except Exception as error:
            # Remove the failed read, or the next fetch for these records would wait for it forever.
            logger.exception("%r: reading offset %d from the bucket failed", partition, offset)
            self._drop_failed(read, error)
            return
        else:
            self._failing_since = None
            self.read_bytes += len(data)
            read.data = data
            if aborted:
                end = max(header.next_offset for _, header in iter_batches(data))
                read.aborted = [txn for txn in aborted if txn.first_offset < end]
        self._finish(read)
        self._cache(read)
        for waiter in list(read.waiters):
            waiter.data_arrived(0)

    def _error_for_absent_offset(self, key: _Key, remote: RemoteLog, error: NotRemote) -> KafkaError:
        """Return the error for an offset that is not in the manifest. Log it if the bucket should have that offset."""
        partition, offset = key.partition, key.offset
        # The manifest's log start rises before the local one, which waits for the manifest's confirmation.
        is_expired = offset < remote.log_start
        if is_expired or partition.tier is None or not partition.tier.holds(offset):
            return KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, str(error))
        text = f"{partition!r}: offset {offset} is neither on the local disk nor in the bucket: {error}"
        self._log.log(logging.ERROR, "nowhere", text)
        return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(error))

    def _finish(self, read: RemoteRead) -> None:
        """Stop counting a read as queued or running."""
        if self._open.pop(read.key, None) is not None:
            self._open_bytes -= read.key.max_bytes

    def _drop_failed(self, read: RemoteRead, error: Exception) -> None:
        """Drop a failed read without waking its waiters. They wait until their timeout, and the next fetch retries."""
        self.failures += 1
        self._finish(read)
        if self._failing_since is None:
            self._failing_since = self._clock.monotonic()
            logger.warning(
                "%r: cannot read offset %d from the bucket: %s", read.key.partition, read.key.offset, error
            )

    def _cache(self, read: RemoteRead) -> None:
        """Cache a result, and evict older ones that have expired or no longer fit. The newest result always stays."""
        now = self._clock.monotonic()
        read.ended_at = now
        self._cached[read.key] = read
        self._cached_bytes += self._counted_bytes(read)
        while len(self._cached) > 1:
            oldest = next(iter(self._cached.values()))
            if self._cached_bytes <= self._max_cached_bytes and now - oldest.ended_at <= CACHE_TTL_S:
                break
            self._drop(oldest)

    def _counted_bytes(self, read: RemoteRead) -> int:
        """Return the size with which a result counts against the cache's limit.

        A single batch can be larger than the whole cache. At its real size, the next small result would always evict
        it, possibly before its consumer has fetched it. A result therefore counts as at most three quarters of the
        cache.
        """
        return min(len(read.data or b""), self._max_cached_bytes * 3 // 4)

    def _drop(self, read: RemoteRead) -> None:
        if self._cached.pop(read.key, None) is not None:
            self._cached_bytes -= self._counted_bytes(read)

    async def close(self) -> None:
        """Cancel all reads and clear the cache."""
        tasks = [read.task for read in self._open.values() if read.task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._open.clear()
        self._cached.clear()
        self._cached_bytes = self._open_bytes = 0


def _log_task_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and task.exception() is not None:
        logger.critical("a read from the bucket failed unexpectedly", exc_info=task.exception())
