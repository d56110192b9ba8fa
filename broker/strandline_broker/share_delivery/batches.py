"""Finds the record batches that a share fetch delivers, in the local log or in the bucket.

An ordinary fetch sends a range of bytes without looking at it. A share fetch must know exactly which offsets it sends,
because the leader locks them for the member. The leader therefore reads the header of each batch, but it never decodes
records. `PartitionReader.acquire` connects these steps, each of which pulls batches from the one before as needed:

1. `_scan` walks through the batches and verifies their checksums. A client would reject a damaged batch, and its records
   would be archived before the damage could be repaired.
2. For the local log, `_stop_at_damage` makes sure that no offsets are missing because of damage.
3. `_Cursor` offers the batches to `SharePartition.acquire`, which decides how many the member gets. The cursor notes
   their byte ranges for the response.

Transaction markers, empty batches and, with `read_committed`, aborted batches are *not for consumers*. They are left out
of the response.

`PartitionReader.read_batches` is a second entry point. It copies the batches of given offsets, for dead letters.
"""

import asyncio
import logging
import struct
from bisect import bisect_left
from collections import defaultdict
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.limits import RateLimitedLog
from strandline_broker.log.disk.cold_reads import ColdRead
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.replica.remote import RemoteError
from strandline_broker.seams.disk import is_out_of_descriptors
from strandline_broker.share.letters import SourceBatches
from strandline_protocol.batch import (
    CONTROL_FLAG,
    HEADER_SIZE,
    LOG_OVERHEAD,
    MAGIC,
    TRANSACTIONAL_FLAG,
    crc_ok,
    iter_batches,
)
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.file_range import FileRange

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from strandline_broker.log.log import Log
    from strandline_broker.log.segments.segment import Segment
    from strandline_broker.log.state.transactions import AbortedTransaction
    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.remote_reads import RemoteRead, RemoteReads, RemoteWaiter
    from strandline_broker.share.partition import Demand, SharePartition
    from strandline_protocol.fetch import Part
    from strandline_protocol.share import AcquiredRecords

MAX_BATCHES: Final = 20_000
"""Most batches that one fetch examines in one partition. A read from the bucket has fewer."""
REMOTE_READ_BYTES: Final = 1 << 20
"""The size of one read from the bucket. It also limits how much of the log `PartitionReader.read_batches` scans."""
_REMOTE_TIMEOUT_S: Final = 30.0
_CHUNK_BYTES: Final = 16 << 10
"""The smallest read of a scan, so that small batches do not each need their own read."""
_ABORTED_LOOKAHEAD: Final = 10_000
"""Number of offsets that one lookup of aborted transactions covers."""
# Base offset, length, magic, attributes, last offset delta, producer id and record count.
_unpack_header = struct.Struct(">qi4xb4xhi16xq6xi").unpack_from

_Batch = tuple[int, int, int, int, bool]
"""(base offset, end offset, position, size, whether it has records for consumers)

It is a plain tuple because a fetch creates one for each batch, and a NamedTuple takes longer to create."""


class _Aborted:
    """Tells whether a transactional batch was aborted, while a scan moves forward through the log.

    `lookup` returns the aborted transactions that overlap a range of offsets. It is called for one stretch of
    `_ABORTED_LOOKAHEAD` offsets at a time, and never beyond `end_offset`.
    """

    def __init__(self, lookup: Callable[[int, int], Sequence[AbortedTransaction]], end_offset: int) -> None:
        self._lookup = lookup
        self._end_offset = end_offset
        # `_by_producer` is complete for the offsets below this one.
        self._known_until = 0
        # Each producer's aborted transactions, newest first, so that those which the scan has passed can be popped.
        self._by_producer: dict[int, list[AbortedTransaction]] = {}

    def contains(self, producer_id: int, offset: int) -> bool:
        """Return whether a producer's batch at `offset` was aborted. Offsets must not decrease between calls."""
        if offset >= self._known_until:
            self._known_until = min(offset + _ABORTED_LOOKAHEAD, self._end_offset)
            self._by_producer = defaultdict(list)
            for transaction in reversed(self._lookup(offset, self._known_until)):
                self._by_producer[transaction.producer_id].append(transaction)
        transactions = self._by_producer[producer_id]
        while transactions and transactions[-1].last_offset < offset:
            transactions.pop()
        return bool(transactions) and transactions[-1].first_offset <= offset


def _scan(
    read: Callable[[int, int], bytes | memoryview],
    positions: tuple[int, int],
    end_offset: int,
    aborted: _Aborted | None,
    name: str,
) -> Iterator[_Batch]:
    """Yield the batches that begin below `end_offset`, after verifying each. Raises CorruptBatch.

    `read` takes a length and a byte position, and `positions` are the byte positions at which the scan starts and stops.
    `aborted` is None if aborted batches are delivered too. `name` identifies the data in error messages.
    """
    position, end_position = positions
    # One read usually covers several batches. `chunk` holds the bytes from `chunk_start` to `chunk_end`.
    chunk: bytes | memoryview = b""
    chunk_start = chunk_end = position
    while position < end_position:
        if position + HEADER_SIZE > chunk_end:
            chunk = read(_CHUNK_BYTES, position)
            chunk_start, chunk_end = position, position + len(chunk)
            if len(chunk) < HEADER_SIZE:
                raise CorruptBatch(name, position, "the data ends within a batch header")
        base, length, magic, flags, delta, producer_id, count = _unpack_header(chunk, position - chunk_start)
        size = length + LOG_OVERHEAD
        if magic != MAGIC or delta < 0 or not HEADER_SIZE <= size <= end_position - position:
            raise CorruptBatch(name, position, f"a batch of {size} bytes with magic {magic}")
        if base >= end_offset:
            # An empty batch tells the caller that no record is left below `end_offset`.
            yield end_offset, end_offset, position, 0, False
            return
        if position + size > chunk_end:
            chunk = read(max(size + HEADER_SIZE, _CHUNK_BYTES), position)
            chunk_start, chunk_end = position, position + len(chunk)
        start_in_chunk = position - chunk_start
        if not crc_ok(memoryview(chunk)[start_in_chunk : start_in_chunk + size]):
            raise CorruptBatch(name, position, f"wrong checksum of the batch at offset {base}")
        is_data = count > 0 and not flags & CONTROL_FLAG
        if is_data and aborted is not None and flags & TRANSACTIONAL_FLAG:
            is_data = not aborted.contains(producer_id, base)
        end = base + delta + 1
        yield base, end, position, size, is_data
        if end >= end_offset:
            return
        position += size


def _stop_at_damage(batches: Iterator[_Batch], log: Log, segment: Segment, offset: int) -> Iterator[_Batch]:
    """Pass on the batches of a segment, but raise CorruptBatch at known damage or at offsets that should not be missing.

    A share partition archives the offsets for which it finds no batch. That is right where compaction has removed
    records. Where damage has removed them, it would drop records that were never delivered and can still be repaired.
    `offset` is the first offset that the caller expects.
    """
    gaps_below = log.gaps_below
    for batch in batches:
        base, end, position, _, _ = batch
        # Missing offsets are expected only up to `gaps_below`.
        follows_unexpected_gap = base > offset and base > gaps_below
        if follows_unexpected_gap or any(
            damaged.start <= position < damaged.end for damaged in segment.damage
        ):
            raise CorruptBatch(segment.path, position, f"the batch at offset {offset} is damaged")
        yield batch
        offset = end


def _copy_batches(
    batches: Iterator[_Batch], read: Callable[[int, int], bytes | memoryview], offsets: Sequence[int]
) -> SourceBatches:
    """Copy the batches that contain any of the ascending `offsets`, from about `REMOTE_READ_BYTES` of the log."""
    selected = []
    end = offsets[0]
    scanned_bytes = 0
    for base, end, position, size, is_data in batches:
        has_wanted_offset = bisect_left(offsets, base) < bisect_left(offsets, end)
        if is_data and has_wanted_offset:
            selected.append(bytes(read(size, position)))
        scanned_bytes += size
        if scanned_bytes >= REMOTE_READ_BYTES:
            break
    if end <= offsets[0]:
        raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"no batch was found for offset {offsets[0]}")
    return SourceBatches(selected, end)


class _Cursor:
    """The `BatchSource` of one fetch. It moves through scanned batches, and collects the byte ranges of those taken.

    A read error is not raised but kept in `error`, and ends the batches. Records of earlier batches may be locked
    already, and the response must still deliver them.
    """

    __slots__ = ("_batch", "_batches", "_is_taken", "_may_exceed", "_room_bytes", "error", "is_done", "spans")

    def __init__(self, batches: Iterator[_Batch], room_bytes: int, *, may_exceed: bool) -> None:
        """`room_bytes` is the space left in the response.

        With `may_exceed`, the first batch is taken even if it is larger, so that a large batch cannot block a consumer
        forever (KIP-74).
        """
        self._batches = islice(batches, MAX_BATCHES)
        self._room_bytes = room_bytes
        self._may_exceed = may_exceed
        self._batch: _Batch = (-1, -1, 0, 0, False)
        """The current batch. At first it is an empty placeholder below every offset."""
        self._is_taken = False
        """Whether `spans` has the current batch. Several acquisitions may take offsets from one batch."""
        self.is_done = False
        self.error: CorruptBatch | OSError | KafkaError | ColdRead | None = None
        self.spans: list[list[int]] = []
        """[start, end] of each byte range to send."""

    def _advance(self) -> bool:
        """Move to the next batch, and return whether there is one."""
        try:
            self._batch = next(self._batches)
        except StopIteration:
            self.is_done = True
        except (CorruptBatch, OSError, KafkaError, ColdRead) as error:
            self.is_done, self.error = True, error
        else:
            self._is_taken = False
        return not self.is_done

    def seek(self, offset: int) -> int:
        """See `BatchSource.seek`."""
        while True:
            base, end, _, _, is_data = self._batch
            if end > offset:
                if is_data:
                    return max(base, offset)
                offset = end
            if not self._advance():
                return offset

    def take(self, offset: int, stop: int) -> int:
        """See `BatchSource.take`."""
        spans = self.spans
        while True:
            base, end, position, size, is_data = self._batch
            if not is_data or not base <= offset < end:
                return offset
            if not self._is_taken:
                if size > self._room_bytes and (spans or not self._may_exceed):
                    return offset  # the response is full
                self._is_taken = True
                self._room_bytes -= size
                if spans and spans[-1][1] == position:
                    spans[-1][1] += size  # the batch adjoins the previous one in the file
                else:
                    spans.append([position, position + size])
            offset = end
            if offset >= stop or not self._advance():
                return offset

    def resume_point(self, acquired: Sequence[AcquiredRecords]) -> tuple[int, int] | None:
        """Return the offset and position at which the next fetch probably starts, or None if unknown."""
        if not acquired:
            return None
        _, last_offset, _ = acquired[-1]
        next_offset = last_offset + 1
        base, end, position, size, _ = self._batch
        if next_offset == end:
            return next_offset, position + size
        if base <= next_offset < end:
            return next_offset, position
        return None


class _RemoteSpan(NamedTuple):
    """Describes the last read from the bucket, which has the offsets `[first, end)`, so that later fetches can reuse it."""

    first: int
    end: int
    read_at: float
    """The read's `ended_at`, which distinguishes it from a later read of the same offset."""
    resume_offset: int = 0
    resume_position: int = 0
    """Where the batch with `resume_offset` starts in the data, so that the next fetch need not scan up to it."""


class PartitionReader:
    """Reads one partition for one share group. `waiter` is woken when a read from the bucket or the disk has finished."""

    def __init__(
        self, partition: Partition, remote_reads: RemoteReads, waiter: RemoteWaiter, log: RateLimitedLog
    ) -> None:
        self._partition = partition
        self._remote_reads = remote_reads
        self._waiter = waiter
        self._log = log
        # One read serves many fetches. Its data stays in the limited cache of `RemoteReads`.
        self._span: _RemoteSpan | None = None

    def acquire(
        self, state: SharePartition, offset: int, demand: Demand, room_bytes: int, *, committed: bool
    ) -> tuple[list[AcquiredRecords], list[Part]]:
        """Acquire records from `offset` on, and return them with the batches that contain them. Raises KafkaError.

        This never waits. If the data must first come from the bucket, or from the disk because it is not in the page
        cache, the result is empty, and the reader's waiter is woken when the data has arrived. `room_bytes` is the space
        left in the response, and `committed` stands for the isolation level `read_committed`.
        """
        tier, cold_reads = self._partition.tier, self._partition.log.files.cold_reads
        try:
            if tier is not None and tier.holds(offset):
                return self._acquire_remote(state, offset, demand, room_bytes, committed=committed)
            with cold_reads:
                return self._acquire_local(state, offset, demand, room_bytes, committed=committed)
        except ColdRead as cold:
            # The data is not in the page cache, and a thread is loading it. Wait for the thread, unless it is overdue.
            if cold_reads.is_overdue(cold.load):
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(cold)) from cold
            cold.load.waiters[self._waiter] = lambda: self._waiter.data_arrived(0)
            return [], []
        except CorruptBatch as error:
            if tier is None or not tier.holds(offset):
                self._partition.log.report_damage(offset)
            self._log.log(logging.ERROR, "corrupt", f"corrupt batch: {error}")
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, str(error)) from error
        except OSError as error:
            if is_out_of_descriptors(error):
                return [], []  # other responses hold all descriptors; the client will fetch again
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{self._partition!r}: {error}") from error

    async def read_batches(self, offsets: Sequence[int]) -> SourceBatches:
        """Return copies of the batches that contain the ascending `offsets`, which were delivered before.

        One call may cover only the first few offsets. The result's `end_offset` says how far it got. Raises KafkaError.
        """
        try:
            batches = await self._partition.log.when_cached(lambda: self._read_local_batches(offsets))
        except CorruptBatch as error:
            self._partition.log.report_damage(offsets[0])
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, str(error)) from error
        if batches is None:
            return await self._read_remote_batches(offsets)
        return batches

    def _read_local_batches(self, offsets: Sequence[int]) -> SourceBatches | None:
        """Return None if the first offset is only in the bucket."""
        partition = self._partition
        first = offsets[0]
        end = offsets[-1] + 1
        if first < partition.log_start_offset:
            return SourceBatches((), partition.log_start_offset)
        if partition.tier is not None and partition.tier.holds(first):
            return None
        location = self._locate(first)
        if location is None:
            return SourceBatches((), end)  # compaction has removed the last batches of the log
        segment, position = location
        batches = _scan(segment.pread, (position, segment.size), end, None, segment.path)
        return _copy_batches(_stop_at_damage(batches, partition.log, segment, first), segment.pread, offsets)

    async def _read_remote_batches(self, offsets: Sequence[int]) -> SourceBatches:
        tier = self._partition.tier
        if tier is None or tier.remote is None:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "the bucket's manifest is not loaded")

        def read(length: int, position: int) -> memoryview:
            return data[position : position + length]

        try:
            async with asyncio.timeout(_REMOTE_TIMEOUT_S):
                data = memoryview(await tier.remote.read(offsets[0], REMOTE_READ_BYTES))
            batches = _scan(read, (0, len(data)), offsets[-1] + 1, aborted=None, name="the bucket")
            return _copy_batches(batches, read, offsets)
        except (RemoteError, CorruptBatch, TimeoutError) as error:
            text = f"the bucket does not return offset {offsets[0]}"
            self._log.log(logging.WARNING, "bucket", f"{self._partition!r}: {text}: {error!r}")
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, text) from error

    def _acquire_local(
        self, state: SharePartition, offset: int, demand: Demand, room_bytes: int, *, committed: bool
    ) -> tuple[list[AcquiredRecords], list[Part]]:
        partition = self._partition
        end_offset = partition.last_stable_offset if committed else partition.high_watermark
        location = self._locate(offset)
        if location is None:
            state.skip(offset, end_offset)  # compaction has removed the last batches of the log
            return [], []
        segment, position = location
        file = segment.file_to_send
        aborted = _Aborted(partition.log.aborted_transactions, end_offset) if committed else None
        batches = _scan(segment.pread, (position, segment.size), end_offset, aborted, segment.path)
        batches = _stop_at_damage(batches, partition.log, segment, offset)
        cursor = _Cursor(batches, room_bytes, may_exceed=not demand.has_records)
        acquired = state.acquire(cursor, demand)
        if cursor.error is not None and not acquired:
            raise cursor.error
        resume = cursor.resume_point(acquired)
        if resume is not None:
            segment.remember(*resume)
        return acquired, [FileRange(file, start, end - start) for start, end in cursor.spans]

    def _locate(self, offset: int) -> tuple[Segment, int] | None:
        """Return the segment and position of the first batch that has `offset` or follows it. Raises CorruptBatch."""
        log = self._partition.log
        for index in range(log.segment_of(offset), len(log.segments)):
            segment = log.segments[index]
            position = segment.position_of(offset)
            if position < segment.size:
                return segment, position
            if segment is not log.active and not log.may_end_early(segment):
                raise CorruptBatch(segment.path, position, f"the file ends before offset {offset}")
        return None

    def _acquire_remote(
        self, state: SharePartition, offset: int, demand: Demand, room_bytes: int, *, committed: bool
    ) -> tuple[list[AcquiredRecords], list[Part]]:
        """Acquire records from a finished read of the bucket. Without one, start a read and return no records."""
        read = self._get_or_start_read(offset)
        span = self._span
        if read is None or read.data is None or span is None:
            return [], []
        data = memoryview(read.data)
        position = span.resume_position if offset >= span.resume_offset else 0
        end_offset = span.end
        if committed and self._partition.log.config.mirror_source:
            # A restored mirror has an open transaction in the bucket until the marker is copied again.
            end_offset = min(end_offset, self._partition.last_stable_offset)
        aborted = _Aborted(lambda _first, _end: read.aborted, end_offset) if committed else None
        batches = _scan(
            lambda length, at: data[at : at + length],
            (position, len(data)),
            end_offset,
            aborted,
            "the bucket",
        )
        cursor = _Cursor(batches, room_bytes, may_exceed=not demand.has_records)
        acquired = state.acquire(cursor, demand)
        if cursor.error is not None and not acquired:
            raise cursor.error
        resume = cursor.resume_point(acquired)
        if resume is not None:
            resume_offset, resume_position = resume
            self._span = span._replace(resume_offset=resume_offset, resume_position=resume_position)
        if acquired:
            _, last_offset, _ = acquired[-1]
            # Once the last record of the read is delivered, its data need not occupy the cache any longer.
            if last_offset + 1 >= span.end:
                self._remote_reads.consume(read)
        return acquired, [data[start:end] for start, end in cursor.spans]

    def _get_or_start_read(self, offset: int) -> RemoteRead | None:
        """Return a finished read that has `offset`, and set `_span`. Otherwise start one and return None."""
        partition = self._partition
        reads = self._remote_reads
        span = self._span
        remote = partition.tier.remote if partition.tier is not None else None
        if remote is None:
            return None  # the manifest is not loaded yet
        if span is not None and span.first <= offset < span.end:
            read = reads.get_or_start(partition, remote, span.first, REMOTE_READ_BYTES, may_start=False)
            if read is not None and read.data is not None and read.ended_at == span.read_at:
                return read
        self._span = None
        read = reads.get_or_start(partition, remote, offset, REMOTE_READ_BYTES, may_start=True)
        if read is None:
            return None
        if read.data is None and read.error is None:
            read.waiters[self._waiter] = None
            return None  # the read is still running
        reads.remove_waiter(read, self._waiter)
        if read.error is not None:
            reads.consume(read)
            if offset < partition.log_start_offset:
                return None  # the next attempt skips to the log start
            # A missing or damaged object may be restored. Clients retry this error, and continue with other partitions.
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, read.error.message)
        end = max((header.next_offset for _, header in iter_batches(read.data or b"")), default=offset)
        self._span = _RemoteSpan(offset, end, read.ended_at)
        return read
