"""Loads a coordinator's state machine from its partition's log without blocking the event loop.

A coordinator keeps its state in memory and records every change in an internal topic. A `Slot` holds one partition of that
topic together with its shard. When a broker becomes the partition's leader, it must rebuild the shard before it serves
requests. It always replays the log. After a restore from the object storage bucket, it also *aligns* the log, which means
that it appends the offsets that only the bucket has.

*Replay.* A worker thread reads the log. Decoding and replay run on the event loop in short steps, because a thread would
hold the GIL for 5 ms at a time. The garbage collector is paused meanwhile, because each full collection would scan
everything loaded so far and take longer than ten steps. After a large load, the loaded objects are frozen. The record
scanner verifies and decodes the ordinary batches. Most markers of an old log end a transaction whose records were compacted
away, and such a marker is verified but not passed to the shard.

*Alignment.* The offsets topic is compacted and not tiered, so the bucket holds only snapshots of committed offsets
(docs/design/tiering.md#objects). A restored partition starts with an empty log, and the newest snapshot is appended as
offset commits before the shard serves requests. Offsets already in the log are newer, because they were committed after
an earlier alignment that the cluster store did not record.

A coordinator replays one log at a time, first the one with the most rejected requests, and otherwise the smallest. After
each megabyte, it lets the logs pass that are smaller than half of the rest. If it loads in unconfirmed time, each open
transaction gets its whole timeout again.

Source: Apache Kafka 4.2, `CoordinatorLoaderImpl`.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Protocol, cast

from strandline_broker.coordinator.slot import Phase, Slot
from strandline_broker.machine import Replayed, StateMachine
from strandline_broker.replica.remote import RemoteError
from strandline_broker.seams.collector import LOAD_FREEZES
from strandline_cluster.network.backoff import Backoff
from strandline_protocol.batch import (
    Record,
    build_batch,
    crc_ok,
    iter_batches,
    iter_records,
    read_end_txn_marker,
    read_header,
)
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError
from strandline_protocol.produce import ProduceResult, new_result
from strandline_protocol.scanner import LogEntry, ReplayScanner

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
    from uuid import UUID

    from strandline_broker.log.log import Log
    from strandline_broker.seams.clock import Clock
    from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot

logger = logging.getLogger(__name__)
# The first and the longest delay before a failed alignment is retried.
FIRST_RETRY_S = 0.2
MAX_RETRY_S = 30.0
CONCURRENCY = 4
"""Snapshots that are read and appended at once."""
# Limits of one batch that an alignment appends. Other tasks run between two batches.
BATCH_RECORDS = 500
BATCH_BYTES = 256 << 10
type KeyValue = tuple[bytes, bytes]
"""Key and value of a record that is not in the log yet."""

# How long replay runs before it lets other tasks use the event loop.
STEP_S = 0.002
# On a busy event loop, a step lasts half as long as the other work since the previous step, up to this limit. With a
# fixed step, the retries of the waiting clients would prolong the replay that they wait for.
MAX_STEP_S = 0.01
# How much of the log the worker thread reads at a time.
CHUNK_BYTES = 1 << 20
# Records between two clock checks.
_STRIDE = 16
# Records that the scanner decodes at a time, which takes well under a step.
_SCAN_RECORDS = 512
# From this many records on, a full garbage collection would cause a noticeable pause.
_MANY_RECORDS = 10_000


class SnapshotSource(Protocol):
    """Snapshots of committed offsets in a bucket."""

    async def newest_offsets(self, topic: str, topic_id: UUID, partition: int) -> OffsetsSnapshot | None:
        """Return the newest snapshot of a partition of an internal topic, or None. Raises RemoteError."""
        ...


async def replay_log(
    log: Log,
    machine: Replayed,
    *,
    run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    is_current: Callable[[], bool],
    between_chunks: Callable[[int], Awaitable[None]] | None = None,
) -> int:
    """Replay the log up to its current end into an empty state machine, and return the number of records.

    `between_chunks` is awaited after each chunk, with an estimate of the bytes that are left. The replay stops early if
    `is_current()` is false after a pause. Raises KafkaError, OSError, and ValueError for a malformed record.
    """
    replay = _Replay(log, machine, is_current)
    end, remaining_bytes = log.end_offset, log.size_bytes
    while replay.offset < end and is_current():
        part = await log.read_for_task(replay.offset, CHUNK_BYTES, end)
        if part is None:
            break  # compaction removed the rest
        data = bytes(cast("bytes", await run_blocking(part.read)))
        await replay.apply_chunk(data)
        remaining_bytes -= len(data)
        if between_chunks is not None:
            await between_chunks(remaining_bytes)
    if replay.records >= _MANY_RECORDS and is_current():
        LOAD_FREEZES.freeze()
    return replay.records


class _Replay:
    """Passes the chunks of a log to a state machine, and yields to the event loop whenever a step's time is used up."""

    def __init__(self, log: Log, machine: Replayed, is_current: Callable[[], bool]) -> None:
        self._log = log
        self._machine = machine
        self._is_current = is_current
        self._loop = asyncio.get_running_loop()
        self._step_end = 0.0
        # The producers with records since their last marker. A marker of any other producer ends nothing.
        self._open_producers: set[int] = set()
        self.offset = log.start_offset
        """The offset after the last batch that was replayed."""
        self.records = 0
        """The number of records so far, including all markers."""

    async def apply_chunk(self, data: bytes) -> None:
        """Replay the whole batches of a chunk that was read at `offset`. Raises like `replay_log`."""
        chunk_offset = self.offset
        scanner = ReplayScanner(data, self.offset, self._open_producers)
        self._step_end = self._loop.time() + STEP_S
        while self._is_current():
            position = scanner.position
            await self._apply(scanner.read_entries(self._log.end_offset, _SCAN_RECORDS))
            if scanner.position == position:
                # The scanner leaves a batch to the general decoder if it is compressed, large, unusual or damaged.
                batch = self._verified_batch(data, position, chunk_offset)
                if batch is None:
                    break
                await self._apply(self._decode(batch))
                scanner.position += len(batch)
                scanner.next_offset = read_header(batch).next_offset
            self.offset = scanner.next_offset
            if self._loop.time() >= self._step_end:
                await self._pause()
        self.records += scanner.record_count
        if self.offset == chunk_offset and self._is_current():
            self._log.report_damage(chunk_offset)
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE, f"{self._log.directory}: no whole batch at {chunk_offset}"
            )
        await self._pause()

    def _verified_batch(self, data: bytes, position: int, chunk_offset: int) -> memoryview | None:
        """Return the batch at `position`, or None if the chunk ends before the batch does. Raises KafkaError for damage."""
        _, header = next(iter_batches(data, position), (position, None))
        if header is None:
            return None
        batch = memoryview(data)[position : position + header.size]
        # The checksum does not cover the base offset, and one that is too high would skip the later batches.
        is_beyond_log = header.next_offset > self._log.end_offset
        overlaps_previous = position > 0 and header.base_offset < self.offset
        is_already_replayed = header.next_offset <= self.offset
        if not crc_ok(batch) or is_beyond_log or overlaps_previous or is_already_replayed:
            self._log.report_damage(chunk_offset)
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE, f"{self._log.directory}: corrupt batch at {header.base_offset}"
            )
        return batch

    def _decode(self, batch: memoryview) -> Iterator[LogEntry]:
        """Yield a batch's transaction marker, or its records from `offset` on."""
        header = read_header(batch)
        producer_id = header.producer_id if header.is_transactional else -1
        for record in iter_records(batch):
            self.records += 1
            if header.is_control:
                marker = read_end_txn_marker(record)
                if marker is not None and header.producer_id in self._open_producers:
                    self._open_producers.remove(header.producer_id)
                    committed, _ = marker
                    yield LogEntry(None, None, record.offset, record.timestamp, header.producer_id, committed)
            elif record.key is None:
                raise DecodeError(f"a record without a key at offset {record.offset}")
            elif record.offset >= self.offset:
                if header.is_transactional:
                    self._open_producers.add(producer_id)
                yield LogEntry(record.key, record.value, record.offset, record.timestamp, producer_id)

    async def _apply(self, entries: Iterable[LogEntry]) -> None:
        replay, end_transaction = self._machine.replay, self._machine.replay_end_transaction
        for number, entry in enumerate(entries, start=1):
            key = entry.key
            if key is None:
                end_transaction(entry.producer_id, committed=entry.is_commit)
            else:
                replay(
                    key,
                    entry.value,
                    offset=entry.offset,
                    timestamp_ms=entry.timestamp_ms,
                    producer_id=entry.producer_id,
                )
            if number % _STRIDE == 0 and self._loop.time() >= self._step_end:
                await self._pause()
                if not self._is_current():
                    return

    async def _pause(self) -> None:
        """Yield to the event loop and start a new step."""
        paused_at = self._loop.time()
        await asyncio.sleep(0)
        now = self._loop.time()
        self._step_end = now + min(max((now - paused_at) / 2, STEP_S), MAX_STEP_S)


class OffsetAlignments[M: StateMachine]:
    """Aligns the slots of one runtime with the bucket. Each alignment is a task that yields after every batch.

    `read_missing` reads a slot's snapshot and returns the records that the shard lacks, which may be computed lazily.
    It raises RemoteError.
    """

    def __init__(
        self,
        read_missing: Callable[[Slot[M]], Awaitable[Iterable[KeyValue]]],
        *,
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        rng: random.Random,
    ) -> None:
        self._read_missing = read_missing
        self._clock = clock
        self._loop = loop
        self._rng = rng
        self._limit = asyncio.Semaphore(CONCURRENCY)
        self._tasks: dict[Slot[M], asyncio.Task[None]] = {}

    def begin(self, slot: Slot[M], done: Callable[[], None], failed: Callable[[Exception], None]) -> None:
        """Append the records that a slot's log lacks, then call `done` or `failed`, unless the alignment is cancelled.

        Bucket and append errors are retried for as long as the slot is loading.
        """
        self._tasks[slot] = self._loop.create_task(self._align(slot, done, failed))

    def cancel(self, slot: Slot[M]) -> None:
        """Cancel a slot's alignment."""
        task = self._tasks.pop(slot, None)
        if task is not None:
            task.cancel()

    async def close(self) -> None:
        """Cancel everything."""
        tasks = list(self._tasks.values())
        self._tasks.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _align(
        self, slot: Slot[M], done: Callable[[], None], failed: Callable[[Exception], None]
    ) -> None:
        backoff = Backoff(self._rng, first_s=FIRST_RETRY_S, cap_s=MAX_RETRY_S)
        try:
            while slot.phase is Phase.LOADING and slot.leading:
                try:
                    async with self._limit:
                        await self._append_missing(slot)
                    break
                except (RemoteError, KafkaError) as error:
                    logger.warning("%r: its offsets are not recovered yet: %s", slot.partition, error)
                await asyncio.sleep(backoff.next_s())
        except Exception as error:
            logger.exception("%r: recovering its offsets failed", slot.partition)
            self._tasks.pop(slot, None)
            failed(error)
        else:
            self._tasks.pop(slot, None)
            done()

    async def _append_missing(self, slot: Slot[M]) -> None:
        """Append the missing records. Raises RemoteError or KafkaError, and a retry then skips those already appended."""
        partition = slot.partition
        count = 0
        missing_records = await self._read_missing(slot)
        for records in batches(missing_records):
            if slot.phase is not Phase.LOADING or not slot.leading:
                return
            needs_sync = append_and_replay(slot, records, self._clock.now_ms())
            if needs_sync:
                partition.log.sync_soon()
            count += len(records)
            await asyncio.sleep(0)
        logger.info("%r: %d offsets recovered from the bucket", partition, count)


class _Waiter:
    """The `AppendWaiter` of one batch. It records only write errors, because the runtime awaits the high watermark."""

    acks = -1
    waits_below_min_isr = True

    def __init__(self) -> None:
        self.error = ErrorCode.NONE

    def partition_done(self, row: ProduceResult) -> None:
        """See `replica.partition.AppendWaiter`."""
        self.error = ErrorCode(row.error_code)


def batches(records: Iterable[KeyValue]) -> Iterator[Sequence[KeyValue]]:
    """Split records into batches of at most BATCH_RECORDS records and about BATCH_BYTES bytes."""
    batch: list[KeyValue] = []
    batch_bytes = 0
    for key, value in records:
        record_bytes = len(key) + len(value)
        is_full = len(batch) == BATCH_RECORDS or batch_bytes + record_bytes > BATCH_BYTES
        if batch and is_full:
            yield batch
            batch = []
            batch_bytes = 0
        batch.append((key, value))
        batch_bytes += record_bytes
    if batch:
        yield batch


def append_and_replay[M: StateMachine](slot: Slot[M], records: Sequence[KeyValue], now_ms: int) -> bool:
    """Append one batch in the slot's epoch and replay it into the shard. Return whether the log needs a sync.

    Raises KafkaError if the batch was not appended.
    """
    batch = bytearray(build_batch([Record(timestamp=now_ms, key=key, value=value) for key, value in records]))
    waiter = _Waiter()
    row = new_result(slot.partition.index)
    slot.partition.stage(waiter, row, memoryview(batch), now_ms, slot.partition.log.config)
    wants_sync = slot.partition.write_staged()
    if waiter.error is not ErrorCode.NONE:
        raise KafkaError(waiter.error)
    for number, (key, value) in enumerate(records):
        slot.machine.replay(key, value, offset=row.base_offset + number, timestamp_ms=now_ms)
    return wants_sync
