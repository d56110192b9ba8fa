"""Copies sealed log segments into the bucket, as one object each.

Each tiered partition has an archiver on its leader, which decides what to upload. All archivers of a broker share one
`SegmentUploader`, so that the limits on concurrency and bandwidth apply to the broker as a whole. An upload has these
steps:

1. Wait for a free upload slot.
2. Read the segment once, to compute a checksum of each piece.
3. Verify the segment's batches and indexes.
4. Add what a reader needs besides the batches: indexes, aborted transactions, leader epochs and the producer state.
5. Stream the object to the store, and read it back unless the store confirms its checksum.

Steps 3 and 5 check what they read against the checksums of step 2. Even a failing disk therefore cannot get one set of
bytes verified and another uploaded. The segment is never held in memory as a whole.

The result is an `Entry`, which the archiver adds to the partition's manifest, the list of its objects. Local records are
deleted on the strength of that entry, which is why an upload is this careful. See docs/design/tiering.md#what-is-uploaded.
"""

import asyncio
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from strandline_broker.log.integrity.verify import verify_segment
from strandline_broker.log.segments.record_times import hidden_time_reader
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.log.state.compaction_history import NO_SOURCE
from strandline_broker.log.state.transactions import encode_aborted
from strandline_broker.replica.remote import RemoteUnavailable
from strandline_broker.tiering.past_producers import producers_at
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import history_of
from strandline_tiered.formats.keys import PartitionKeys, SegmentName
from strandline_tiered.formats.manifest import Entry
from strandline_tiered.formats.segment_object import (
    ChecksummedLog,
    Companions,
    SegmentInfo,
    SegmentObject,
    build,
    indexes_of,
)
from strandline_tiered.protocol.messages import Compaction, RangeUploaded, Upload, UploadRange
from strandline_tiered.reading.segment_check import check_deeply
from strandline_tiered.stores.object_store import (
    PIECE_BYTES,
    CorruptResponse,
    ObjectStore,
    ObjectStoreError,
    SourceFailed,
)

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from concurrent.futures import Executor
    from uuid import UUID

    from strandline_broker.log.log import Log
    from strandline_broker.log.segments.segment import Segment
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import File


def compaction_of(log: Log) -> Compaction:
    """Return the offsets below which the cleaner may have removed records from a log."""
    history = log.compaction
    superseded_below = history.superseded_below
    if history.source == NO_SOURCE:
        # This replica compacted the log itself. Its cleaner reads only synced records, so a power failure cannot have lost
        # a record that superseded another. All such records therefore lie below the log end.
        superseded_below = min(superseded_below, log.end_offset)
    return Compaction(superseded_below, history.offsets.removed_below, history.offsets.removals)


def stable_sealed_end(partition: Partition) -> int:
    """Return the end of the last sealed segment that lies completely below the last stable offset."""
    log = partition.log
    return log.segments[log.segment_of(partition.last_stable_offset)].base_offset


SPACING_BYTES_PER_S = 128 << 20
"""Keeps uploads from starting together, which would delay producers.

While upload slots are free, an upload starts when the previous one would have ended at this rate, or after 1 s at most.
"""
# While an upload computes its checksums, it pauses for `PAUSE_S` after every `PAUSE_EVERY_BYTES`, so that its CPU time
# does not come in one burst.
PAUSE_EVERY_BYTES = 1 << 20
PAUSE_S = 0.016
MAX_PAUSES = 128
"""Limits the pauses of one upload to about 2 s in total."""
_MAX_CACHED_PARTITIONS = 10_000
"""The number of partitions whose rebuilt producer states are kept."""


class SegmentUploader:
    """Uploads the segments of all archivers of a broker, with limited concurrency and bandwidth."""

    def __init__(
        self,
        store: ObjectStore,
        *,
        executor: Executor,
        clock: Clock,
        new_id: Callable[[], UUID],
        max_uploads: int,
        bytes_per_second: int,
        pause: Callable[[float], None] = lambda _: None,
    ) -> None:
        """`pause` blocks a worker thread for some seconds (`Threads.pause`). `bytes_per_second` is 0 for no limit."""
        self._pause = pause
        self._clock = clock
        self.store = store
        self.store_checks = False
        """Whether the store confirmed the checksum of the last upload. If so, the scrub need not read such objects in
        full.
        """
        # The rebuilt producer snapshots by offset, for each topic id, partition and leader epoch. The least recently used
        # partition comes first.
        self._producers: dict[tuple[bytes, int, int], dict[int, bytes]] = {}
        self.executor = executor
        self.new_id = new_id
        self._slots = asyncio.Semaphore(max_uploads)
        self.read_slots = asyncio.Semaphore(max_uploads)
        """Limits how many stored objects the scrub reads in full at a time. These reads do not take upload slots."""
        self._max_uploads = max_uploads
        self.pace = Pace(bytes_per_second, clock)
        """The configured bandwidth limit, which merges share."""
        # A much higher rate, which only keeps uploads from starting together.
        self._spacing = Pace(SPACING_BYTES_PER_S, clock)
        # For metrics.
        self.uploads = 0
        self.uploaded_bytes = 0
        self.in_flight = 0

    async def upload(self, partition: Partition, keys: PartitionKeys, effect: Upload) -> Entry:
        """Upload a sealed segment under a new name, and return its entry.

        Raises RemoteUnavailable, or KafkaError(KAFKA_STORAGE_ERROR) if the segment has changed or cannot be read.
        """
        log, wanted = partition.log, effect.segment
        async with self._slot(log, wanted.base_offset):
            segment_index = log.segment_of(wanted.base_offset)
            segment = log.segments[segment_index]
            is_cleaned = log.compaction.superseded_below > effect.start_offset
            if segment is log.active or segment.base_offset != wanted.base_offset or is_cleaned:
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{log.directory}: {wanted} has changed")
            records = range(effect.start_offset, log.segments[segment_index + 1].base_offset)
            return await self._upload(partition, keys, segment_index, records, is_partial=False)

    async def upload_range(
        self, partition: Partition, keys: PartitionKeys, effect: UploadRange
    ) -> RangeUploaded:
        """Upload the part of a compacted log from `effect.start_offset` to the end of that segment.

        The result also says how far the log was compacted when the upload began. Raises as `upload` does.
        """
        log, start = partition.log, effect.start_offset
        async with self._slot(log, start):
            segment_index = log.segment_of(start)
            if not log.segments[0].base_offset <= start < stable_sealed_end(partition):
                raise _not_sealed(log, start)
            compaction = compaction_of(log)
            records = range(start, log.segments[segment_index + 1].base_offset)
            entry = await self._upload(partition, keys, segment_index, records, is_partial=True)
            return RangeUploaded(effect, entry, compaction)

    async def upload_again(self, partition: Partition, keys: PartitionKeys, start: int, end: int) -> Entry:
        """Upload the records from `start` to `end` once more, to replace a missing or damaged object.

        The upload stops at the end of the segment that contains `start`, so the caller must check the entry's range. The
        records must not have been compacted. Raises as `upload` does.
        """
        log = partition.log
        async with self._slot(log, start):
            segment_index = log.segment_of(start)
            uncleaned_from = max(log.start_offset, log.compaction.superseded_below)
            if start < uncleaned_from or log.segments[segment_index] is log.active:
                raise _not_sealed(log, start)
            end = min(end, log.segments[segment_index + 1].base_offset)
            return await self._upload(partition, keys, segment_index, range(start, end), is_partial=True)

    def forget(self, partition: Partition, leader_epoch: int) -> None:
        """Free the rebuilt producer states of an epoch that has ended."""
        self._producers.pop((partition.topic_id, partition.index, leader_epoch), None)

    @asynccontextmanager
    async def _slot(self, log: Log, offset: int) -> AsyncIterator[None]:
        """Hold an upload slot for the segment that contains `offset`.

        Within the block, errors of the local disk become KafkaError, and errors of the bucket become RemoteUnavailable.
        """
        # Rolling the segment queued a write of the producer snapshot. Wait for it, because otherwise a thread would have
        # to rebuild the snapshot from the log, and would compete with the event loop for the GIL.
        await log.changes.wait()
        async with self._slots:
            self.in_flight += 1
            try:
                # Simultaneous uploads delay producers, from the verification on. Space them out unless there is a backlog.
                if self.in_flight < self._max_uploads:
                    size = log.segments[log.segment_of(offset)].size
                    await self._spacing.take(min(size, SPACING_BYTES_PER_S))
                yield
            except (OSError, CorruptBatch, SourceFailed) as error:
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{log.directory}: {error}") from error
            except ObjectStoreError as error:
                raise RemoteUnavailable(str(error)) from error
            finally:
                self.in_flight -= 1

    async def _upload(
        self,
        partition: Partition,
        keys: PartitionKeys,
        segment_index: int,
        records: range,
        *,
        is_partial: bool,
    ) -> Entry:
        """Upload records of the segment at index `segment_index` of the log, and return their entry.

        The object normally holds the whole segment, and its entry points at the first wanted batch. With `is_partial`, the
        object omits the earlier batches.
        """
        log, leader_epoch = partition.log, partition.leader_epoch
        segment, start, end = log.segments[segment_index], records.start, records.stop
        # A clipped upload ends before its segment does. Find that out now, because retention may remove earlier segments
        # during any await, which invalidates `segment_index`.
        is_clipped = end < log.segments[segment_index + 1].base_offset
        if segment.damage:
            await self._verify(log, segment)
        start_position = await self._position_of(log, segment, start)
        end_position = await self._position_of(log, segment, end) if is_clipped else segment.size
        # A damaged segment passes the verification only if the damage lies below the log start. The object must not
        # contain that damage, so it then omits the earlier batches too.
        skipped_bytes = start_position if is_partial or segment.damage else 0
        source = FileSource(segment.file, end_position - skipped_bytes, skipped_bytes)
        # The verification and the upload both enforce these checksums, so they read the same bytes even from a bad disk.
        loop = asyncio.get_running_loop()
        pausing_source = PausingSource(source, self._pause_if_alone)
        content = await loop.run_in_executor(self.executor, ChecksummedLog, pausing_source)
        guarded_file = GuardedFile(segment.file, skipped_bytes, content.reading_from(source))
        await self._verify(log, segment, guarded_file)
        if segment.damage and segment.damage[-1].end > skipped_bytes:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{segment.path} has damaged batches")
        # Capture everything else from the log before the next await, because the log may change or close afterwards.
        base = segment.base_offset
        if skipped_bytes:
            base = min(start, segment.header_at(start_position).base_offset)
        indexes = segment.offset_index.to_bytes(), segment.time_index.to_bytes()
        epochs = history_of(
            (epoch, epoch_start) for epoch, epoch_start in log.epochs.entries if epoch_start < end
        )
        segments = log.segments[: log.segment_of(segment.base_offset) + 1]
        snapshots = list(log.snapshots)
        # All these transactions have completed, because nothing above the last stable offset is uploaded.
        aborted = encode_aborted(log.aborted_transactions(base, end))
        timestamps = segment.load_first_timestamp(), segment.max_timestamp
        info = SegmentInfo(keys.topic_id, keys.partition, leader_epoch, base, end, *timestamps)
        rebuilt_producers = self._recent_producers(partition)
        read_hidden_time = hidden_time_reader(segment, self._clock.latest_ms())
        earliest_ms = self._clock.earliest_ms()

        def prepare() -> tuple[SegmentObject, int]:
            """Return the object, and the newest time that batch headers hide (`log.segments.record_times`). Blocks."""
            own_indexes = indexes
            if skipped_bytes or is_clipped:
                offsets = range(base - segment.base_offset, end - segment.base_offset)
                own_indexes = indexes_of(*indexes, offsets, range(skipped_bytes, end_position))
            producers = producers_at(log, segments, snapshots, end, rebuilt_producers, earliest_ms)
            segment_object = build(info, content, Companions(*own_indexes, aborted, epochs, producers))
            return segment_object, read_hidden_time()

        built, hidden_ms = await loop.run_in_executor(self.executor, prepare)
        newest_ms = max(info.max_timestamp, hidden_ms)
        name = SegmentName(base, leader_epoch, self.new_id()).with_newest_ms(newest_ms)
        position_in_object = start_position - skipped_bytes
        entry = Entry(
            start, end, name, built.size, source.size, position_in_object, *timestamps, bool(aborted)
        )
        await self._put(keys, entry, built)
        return entry

    def _pause_if_alone(self) -> None:
        """Block the calling thread briefly, unless the pause could hold up another upload."""
        if self.in_flight == 1 and self._max_uploads > 1:
            self._pause(PAUSE_S)

    async def _position_of(self, log: Log, segment: Segment, offset: int) -> int:
        """Return the byte position of the batch with `offset` in the segment's file, without blocking on the disk."""

        def locate() -> int:
            if segment not in log.segments:
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{segment.path} has changed")
            segment.require_cached(0, 0)
            return segment.position_of(offset)

        try:
            return await log.when_cached(locate)
        except CorruptBatch:
            await self._verify(log, segment)  # records the damage, which starts its repair
            raise

    async def _verify(self, log: Log, segment: Segment, file: GuardedFile | None = None) -> None:
        """Verify a segment's batches and indexes, reading them through `file` if it is given.

        If damage is found, this also starts the segment's repair. Raises KafkaError, OSError, SourceFailed.
        """
        if not await verify_segment(log, segment, self.executor, file):
            what = "is damaged and waits for its repair" if segment.damage else "has changed"
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{segment.path} {what}")

    def _recent_producers(self, partition: Partition) -> dict[int, bytes]:
        """Return the partition's cache for `producers_at`. This may evict the least recently used partition's cache."""
        key = (partition.topic_id, partition.index, partition.leader_epoch)
        states = self._producers.pop(key, {})
        self._producers[key] = states  # it is now the most recently used
        if len(self._producers) > _MAX_CACHED_PARTITIONS:
            del self._producers[next(iter(self._producers))]
        return states

    async def _put(self, keys: PartitionKeys, entry: Entry, built: SegmentObject) -> None:
        """Store an object, and read it back unless the store has checked it. Raises ObjectStoreError."""
        await self.pace.take(built.size)
        self.store_checks = await self.store.put(entry.key(keys), built)
        if not self.store_checks:
            try:
                await check_deeply(self.store, keys, entry, None)
            except FormatError as error:
                raise CorruptResponse(
                    f"put {entry.key(keys)}: the stored object is damaged: {error}"
                ) from error
        self.uploads += 1
        self.uploaded_bytes += built.size


def _not_sealed(log: Log, offset: int) -> KafkaError:
    return KafkaError(
        ErrorCode.KAFKA_STORAGE_ERROR, f"{log.directory}: offset {offset} is not in a sealed segment"
    )


class FileSource:
    """See `strandline_tiered.stores.object_store.Source`: `size` bytes of a sealed segment's file, from `position` on."""

    __slots__ = ("_file", "_position", "size")

    def __init__(self, file: File, size: int, position: int = 0) -> None:
        self._file = file
        self._position = position
        self.size = size

    def read(self, start: int, length: int) -> bytes:
        """See `Source.read`."""
        return self._file.pread(length, self._position + start)


class GuardedFile:
    """A `ReadableFile` through which the verification reads exactly the bytes that will be uploaded.

    The uploaded range begins at `position`. Reads within it go through `content`, which fails if the disk returns other
    bytes than those that it checksummed. Reads before and after that range go directly to `file`.
    """

    __slots__ = ("_content", "_file", "_pieces", "_pieces_start", "_position", "path")

    def __init__(self, file: File, position: int, content: ChecksummedLog) -> None:
        self.path = file.path
        self._file = file
        self._position = position
        self._content = content
        # A checksum covers a whole piece. The last pieces are kept, because a scan reads headers and markers twice.
        self._pieces = memoryview(b"")
        self._pieces_start = 0

    def pread(self, length: int, offset: int) -> bytes:
        """See `ReadableFile.pread`. Raises OSError, SourceFailed."""
        start = max(offset, self._position)
        end = min(offset + length, self._position + self._content.size)
        if start >= end:
            return self._file.pread(length, offset)
        before = self._file.pread(start - offset, offset) if offset < start else b""
        after = self._file.pread(offset + length - end, end) if end < offset + length else b""
        return b"".join((before, self._read_content(start - self._position, end - self._position), after))

    def _read_content(self, start: int, end: int) -> memoryview:
        if start < self._pieces_start or end > self._pieces_start + len(self._pieces):
            # Round the range outwards to whole pieces.
            pieces_start = start - start % PIECE_BYTES
            pieces_end = min(end + -end % PIECE_BYTES, self._content.size)
            self._pieces = memoryview(self._content.read(pieces_start, pieces_end - pieces_start))
            self._pieces_start = pieces_start
        return self._pieces[start - self._pieces_start : end - self._pieces_start]


class PausingSource:
    """A `Source` that calls `pause` after every `PAUSE_EVERY_BYTES` that were read, up to `MAX_PAUSES` times."""

    __slots__ = ("_pause", "_read_bytes", "_source", "size")

    def __init__(self, source: FileSource, pause: Callable[[], None]) -> None:
        self._source = source
        self._pause = pause
        # Concurrent reads may lose an update, which only moves a pause.
        self._read_bytes = 0
        self.size = source.size

    def read(self, start: int, length: int) -> bytes:
        """See `Source.read`."""
        before = self._read_bytes
        self._read_bytes = before + length
        pauses_so_far = before // PAUSE_EVERY_BYTES
        pauses_due = min((before + length) // PAUSE_EVERY_BYTES, MAX_PAUSES)
        if pauses_due > pauses_so_far:
            self._pause()
        return self._source.read(start, length)


class Pace:
    """Limits the average byte rate. An upload waits until the earlier ones would have finished at that rate."""

    def __init__(self, bytes_per_second: int, clock: Clock) -> None:
        """`bytes_per_second` is 0 for no limit."""
        self._rate = bytes_per_second
        self._clock = clock
        self._free_at = 0.0

    async def take(self, byte_count: int) -> None:
        """Reserve time for `byte_count` bytes, and wait until that time begins."""
        if self._rate > 0:
            now = self._clock.monotonic()
            turn = max(now, self._free_at)
            self._free_at = turn + byte_count / self._rate
            if turn > now:
                await asyncio.sleep(turn - now)
