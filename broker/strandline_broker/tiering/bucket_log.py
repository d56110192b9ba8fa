"""Reads a partition's records from the bucket, for the fetches and offset lookups that the local log cannot serve.

Each broker has one `BucketReader`, which owns the caches. It creates a `BucketLog` for each tiered partition that the
broker leads. The replica code uses the two through the interfaces `TierBootstrap` and `RemoteLog`.

A segment object has the segment's batches, followed by a *trailer* with its indexes and producer state. A *position* is a
byte offset within a segment object.

Reading an offset takes three steps:

1. Find the entry in the manifest, and load its page if it has one.
2. Look up a nearby position in the object's offset index. A read that continues an earlier one skips this step.
3. Scan the batch headers from that position to the batch that holds the offset.

`strandline_tiered.reading.remote_reader` fetches, verifies and caches the bytes of segment objects, and
`page_cache.BucketCache` caches pages. Callers see only subclasses of RemoteError, as `BucketLog._translate_errors`
describes.
"""

import asyncio
import contextlib
from collections import OrderedDict
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.log.batches.inspection import first_record, latest_record
from strandline_broker.log.producers import CorruptSnapshot
from strandline_broker.log.producers import decode as decode_snapshot
from strandline_broker.log.state.transactions import AbortedTransaction, decode_aborted
from strandline_broker.replica.remote import (
    NotRemote,
    OffsetAt,
    RemoteCorrupt,
    RemoteGone,
    RemoteLost,
    RemoteUnavailable,
    TrailerState,
)
from strandline_broker.tiering.object_times import ObjectTimes
from strandline_broker.tiering.page_cache import BucketCache
from strandline_protocol.batch import HEADER_SIZE, MAGIC, NO_TIMESTAMP, BatchHeader, read_header
from strandline_protocol.errors import DecodeError
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef, find_in
from strandline_tiered.formats.manifest_format import load_page
from strandline_tiered.formats.point_cut import OpenTransaction
from strandline_tiered.formats.point_objects import producer_snapshot
from strandline_tiered.formats.segment_object import FOOTER_BYTES, Trailer, parse_footer, parse_trailer
from strandline_tiered.reading.losses import Loss, readable_from
from strandline_tiered.reading.remote_reader import ReaderConfig, RemoteReader, SegmentRef
from strandline_tiered.reading.scans import MAX_SCANS
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore, ObjectStoreError

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator

    from strandline_tiered.formats.epochs import History
    from strandline_tiered.formats.keys import PartitionKeys
    from strandline_tiered.reading.disk_cache import DiskCache


_PAGE_MEMORY_DIVISOR = 16
"""The cache of manifest pages gets the reader's memory divided by this number."""
_DECODED_PAGE_FACTOR = 8
"""A decoded page is charged to the cache at this multiple of its stored size."""
_SCANNED_BYTES = 256 << 10
"""Number of bytes per read during a timestamp search."""
_MIN_READ_BYTES = 8 << 10
"""The smallest read from an object. The wanted batch may start about one index interval after the indexed position."""


class BucketReader:
    """The caches shared by a broker's remote reads. Chunks evicted from `memory_bytes` may spill to `disk`."""

    def __init__(self, store: ObjectStore, memory_bytes: int, disk: DiskCache | None = None) -> None:
        self._store = store
        self._disk = disk
        page_bytes = memory_bytes // _PAGE_MEMORY_DIVISOR
        self.segments = RemoteReader(store, ReaderConfig(memory_bytes - page_bytes), disk=disk)
        self._pages: BucketCache[tuple[Entry, ...]] = BucketCache(page_bytes)
        # Maps the object and offset at which a recent read ended to the position of the next batch.
        self._read_ends: OrderedDict[tuple[SegmentRef, int], int] = OrderedDict()

    @property
    def cached_bytes(self) -> int:
        """The memory used by the caches, in bytes."""
        return self.segments.memory_bytes + self._pages.cached_bytes

    async def close(self) -> None:
        """Cancel all fetches and wait for pending writes to the disk cache."""
        await self.segments.close()
        if self._disk is not None:
            await self._disk.close()

    def log_of(self, keys: PartitionKeys, manifest: Manifest) -> BucketLog:
        """Return the remote log that the manifest describes."""
        return BucketLog(self, keys, manifest)

    def note_read_end(self, segment: SegmentRef, offset: int, position: int) -> None:
        """Remember that the records from `offset` on begin at `position`.

        A consumer's next fetch usually starts at exactly that offset, and then needs no index lookup. Only the most
        recent `MAX_SCANS` positions are kept.
        """
        self._read_ends[segment, offset] = position
        if len(self._read_ends) > MAX_SCANS:
            self._read_ends.popitem(last=False)

    def take_read_end(self, segment: SegmentRef, offset: int) -> int | None:
        """Remove and return the position that `note_read_end` remembered, if there is one."""
        return self._read_ends.pop((segment, offset), None)

    async def modified_ms(self, key: str) -> int | None:
        """Return `ObjectInfo.modified_ms` of an object. Raises ObjectStoreError."""
        return (await self._store.head(key)).modified_ms

    async def page(self, key: str, page: PageRef) -> tuple[Entry, ...]:
        """Return the entries of a page. Raises ObjectStoreError, FormatError."""

        async def load() -> tuple[tuple[Entry, ...], int]:
            data = await self._store.get(key)
            return load_page(page, data), _DECODED_PAGE_FACTOR * len(data)

        return await self._pages.get(key, load)

    async def state_at(
        self, keys: PartitionKeys, last: Entry | PageRef | None, epochs: History
    ) -> TrailerState:
        """Return the epochs and producer state at the end of a manifest, given its last part and epoch history.

        Raises RemoteUnavailable, RemoteCorrupt.
        """
        if isinstance(last, PageRef):
            try:
                entries = await self.page(last.key(keys), last)
            except (NoSuchObject, FormatError) as error:
                raise RemoteCorrupt(f"{last.name}: {error}") from error
            except ObjectStoreError as error:
                raise RemoteUnavailable(f"{last.name}: {error}") from error
            last = entries[-1]
        epoch_starts = [(start.epoch, start.start_offset) for start in epochs]
        if last is None:
            return TrailerState(epoch_starts, [])
        trailer = await self.trailer_state(last.key(keys), last.end_offset)
        return TrailerState(epoch_starts, trailer.producers)

    async def trailer_state(self, segment_key: str, offset: int) -> TrailerState:
        """See `TierBootstrap.trailer_state`. The offset lies within the object if a takeover has cut its entry."""
        try:
            size = (await self._store.head(segment_key)).size
            footer_data = await self._store.get(segment_key, max(size - FOOTER_BYTES, 0), size)
            footer = parse_footer(footer_data, size)
            trailer_data = await self._store.get(segment_key, footer.log_bytes, size)
            trailer = parse_trailer(trailer_data, size)
            companions = trailer.companions
            if footer.info.base_offset < offset < footer.info.end_offset:
                companions = companions._replace(
                    epochs=tuple(epoch for epoch in companions.epochs if epoch.start_offset < offset),
                    producers=_snapshot_within(segment_key, trailer, offset),
                )
            elif footer.info.end_offset != offset:
                raise RemoteCorrupt(f"{segment_key} ends at {footer.info.end_offset}, not at {offset}")
            producers = decode_snapshot(companions.producers) if companions.producers else []
        except (NoSuchObject, FormatError, CorruptSnapshot) as error:
            raise RemoteCorrupt(f"{segment_key}: {error}") from error
        except ObjectStoreError as error:
            raise RemoteUnavailable(f"{segment_key}: {error}") from error
        return TrailerState(list(companions.epochs), producers)


class BucketLog:
    """A `RemoteLog` over the objects in the leader's manifest."""

    def __init__(self, reader: BucketReader, keys: PartitionKeys, manifest: Manifest) -> None:
        self._reader = reader
        self._keys = keys
        self.manifest = manifest
        """The leader's newest manifest. The archiver replaces it after each write."""
        self.times = ObjectTimes(manifest)
        self.losses: tuple[Loss, ...] = ()
        """The known lost ranges. The archiver sets them."""
        self.on_gone: Callable[[], None] | None = None
        """Called when an object that the manifest references is missing."""
        self.on_corrupt: Callable[[int], None] | None = None
        """Called with an offset whose object or page fails its checksum."""

    @property
    def log_start(self) -> int:
        """See `RemoteLog.log_start`."""
        return self.manifest.log_start

    @property
    def end_offset(self) -> int:
        """See `RemoteLog.end_offset`."""
        return self.manifest.end_offset

    # -- records -------------------------------------------------------------------------------------------------------

    async def read(self, offset: int, max_bytes: int) -> bytes | memoryview:
        """See `RemoteLog.read`."""

        async def read() -> memoryview:
            self._check_lost(offset)
            with self._translate_errors(offset):
                return await self._read(await self._entry(offset), offset, max_bytes)

        return await self._retry_on_new_manifest(read)

    async def read_with_aborts(
        self, offset: int, max_bytes: int
    ) -> tuple[memoryview, list[AbortedTransaction]]:
        """See `RemoteLog.read_with_aborts`."""

        async def read() -> tuple[memoryview, list[AbortedTransaction]]:
            self._check_lost(offset)
            with self._translate_errors(offset):
                entry = await self._entry(offset)
                return await self._read(entry, offset, max_bytes), await self._aborted_in(entry, offset)

        return await self._retry_on_new_manifest(read)

    def is_lost(self, offset: int) -> bool:
        """Return whether it is certain that no replica can repair the object that holds `offset`."""
        return any(loss.start_offset <= offset < loss.end_offset for loss in self.losses)

    def _check_lost(self, offset: int) -> None:
        """Raise RemoteLost if `offset` is in an object that is missing and that no replica can replace."""
        for loss in self.losses:
            # A loss with a `problem` is an object that exists but is damaged. Its intact blocks stay readable, so the
            # read is attempted.
            if loss.start_offset <= offset < loss.end_offset and not loss.problem:
                is_first = offset < self._readable_from
                raise RemoteLost(
                    f"records {loss.start_offset} to {loss.end_offset - 1} are lost: {loss.key} is gone from the bucket",
                    is_first=is_first,
                )

    @property
    def _readable_from(self) -> int:
        """The log start offset, or the end of the lost records if the log begins with some."""
        return readable_from(self.losses, self.manifest.log_start)

    async def _retry_on_new_manifest[T](self, lookup: Callable[[], Awaitable[T]]) -> T:
        """Run a lookup, and retry it if it fails because the manifest was replaced while it ran."""
        while True:
            manifest = self.manifest
            try:
                return await lookup()
            except NotRemote, RemoteGone:
                if self.manifest is manifest:
                    raise

    async def _read(self, entry: Entry, offset: int, max_bytes: int) -> memoryview:
        """Return complete batches of one entry, starting with the batch that holds `offset`."""
        segment, reader = self._segment_ref(entry), self._reader.segments
        next_segment = await self._next_segment(entry)
        position = self._reader.take_read_end(segment, offset)
        if position is None:
            position = entry.start_position
            if offset > entry.start_offset:
                position = max(position, await self._position_of(entry, offset))
        wanted = reader.preferred_bytes(segment, position, max(max_bytes, _MIN_READ_BYTES))
        while position < segment.log_bytes:
            data = memoryview(await reader.read(segment, position, wanted))
            batch_range = _find_complete_batches(
                segment.key, position, data, range(offset, entry.end_offset), max_bytes
            )
            if batch_range.end > batch_range.start:
                self._reader.note_read_end(segment, batch_range.next_offset, position + batch_range.end)
                reader.advance(
                    segment, position + batch_range.start, position + batch_range.end, next_segment
                )
                return data[batch_range.start : batch_range.end]
            # The data holds no complete batch at or after `offset`, so read more. The loop ends, because each iteration
            # either advances the position or reads more bytes than the one before.
            position += batch_range.start
            if position + batch_range.needed_bytes > segment.log_bytes:
                break
            wanted = max(batch_range.needed_bytes, max_bytes, _MIN_READ_BYTES)
            await asyncio.sleep(0)  # a cached read does not yield
        raise RemoteCorrupt(f"{segment.key} has no batch that holds offset {offset}")

    async def _next_segment(self, entry: Entry) -> SegmentRef | None:
        """Return the next object, for read-ahead, unless that needs another page of the manifest."""
        part = self.manifest.first_from(entry.end_offset)
        if isinstance(part, PageRef) and part.start_offset < entry.end_offset:
            part = find_in(await self._reader.page(part.key(self._keys), part), entry.end_offset)
        return self._segment_ref(part) if isinstance(part, Entry) else None

    async def aborted_transactions(self, offset: int) -> list[AbortedTransaction]:
        """See `RemoteLog.aborted_transactions`."""
        return await self._retry_on_new_manifest(lambda: self._aborted_transactions(offset))

    async def _aborted_transactions(self, offset: int) -> list[AbortedTransaction]:
        with self._translate_errors(offset):
            return await self._aborted_in(await self._entry(offset), offset)

    async def _aborted_in(self, entry: Entry, offset: int) -> list[AbortedTransaction]:
        """Return the aborted transactions that overlap an entry from `offset` on."""
        if not entry.has_aborted_transactions:
            return []
        trailer = await self._reader.segments.summary(self._segment_ref(entry))
        return _aborted_between(entry.key(self._keys), trailer, offset, entry.end_offset)

    async def end_of_object(self, offset: int) -> int:
        """Return the end of the entry that holds `offset`, or of its page if that is unreadable. Raises RemoteError."""
        part = self.manifest.find(offset)
        with contextlib.suppress(RemoteCorrupt), self._translate_errors(offset):
            part = await self._entry(offset)
        assert part is not None, "`_entry` raises NotRemote otherwise"
        return part.end_offset

    def _segment_ref(self, entry: Entry) -> SegmentRef:
        return SegmentRef(entry.key(self._keys), entry.object_bytes, entry.log_bytes)

    async def _entry(self, offset: int) -> Entry:
        """Return the entry that holds `offset`, loading its page if necessary. Raises NotRemote if there is none."""
        part = self.manifest.find(offset)
        if isinstance(part, PageRef):
            part = find_in(await self._reader.page(part.key(self._keys), part), offset)
        if part is None:
            raise NotRemote(f"offset {offset} is not in [{self.manifest.log_start}, {self.end_offset})")
        return part

    @contextlib.contextmanager
    def _translate_errors(self, offset: int) -> Iterator[None]:
        """Translate errors from reading the object that holds `offset` into RemoteError, and report damage for repair.

        | failure                                                | error             | callback     |
        |--------------------------------------------------------|-------------------|--------------|
        | the object is missing, and retention has passed it     | NotRemote         |              |
        | the object is missing, and the manifest still needs it | RemoteGone        | `on_gone`    |
        | the object is damaged, and a repair may be possible    | RemoteGone        | `on_corrupt` |
        | the object is damaged, and no repair is possible       | RemoteCorrupt     |              |
        | the request failed                                     | RemoteUnavailable |              |
        """
        try:
            yield
        except NoSuchObject as error:
            # Either retention deleted the object during the read, or it is lost.
            if offset < self.manifest.log_start:
                raise NotRemote(
                    f"offset {offset} is below the log start {self.manifest.log_start}"
                ) from error
            if self.on_gone is not None:
                self.on_gone()
            raise RemoteGone(f"{error} is gone from the bucket") from error
        except FormatError as error:
            if self.is_lost(offset) or self.on_corrupt is None:
                raise RemoteCorrupt(str(error)) from error
            # Clients retry until the object is repaired, or until it is certain that no replica has a copy.
            self.on_corrupt(offset)
            raise RemoteGone(str(error)) from error
        except ObjectStoreError as error:
            raise RemoteUnavailable(str(error)) from error

    # -- times ---------------------------------------------------------------------------------------------------------

    async def offset_for_timestamp(self, timestamp: int, end: int) -> OffsetAt | None:
        """See `RemoteLog.offset_for_timestamp`."""
        return await self._retry_on_new_manifest(lambda: self._offset_for_timestamp(timestamp, end))

    async def _offset_for_timestamp(self, timestamp: int, end: int) -> OffsetAt | None:
        """Search the parts in the order of their offsets. The records below `floor` are lost or already searched."""
        floor = self._readable_from
        while True:
            part = self.manifest.find_timestamp(timestamp, floor)
            if part is None or part.start_offset >= end:
                return None
            for entry in await self.entries_of(part):
                if entry.end_offset <= floor or entry.max_timestamp < timestamp:
                    continue
                record = await self._first_record_since(entry, timestamp, floor)
                if record is not None:
                    return record if record.offset < end else None
            floor = part.end_offset

    async def max_timestamp(self, end: int) -> OffsetAt | None:
        """See `RemoteLog.max_timestamp`."""
        return await self._retry_on_new_manifest(lambda: self._max_timestamp(end))

    async def _max_timestamp(self, end: int) -> OffsetAt | None:
        """Search the parts with the highest timestamps first, so that the others usually need not be read."""
        floor = self._readable_from
        best: OffsetAt | None = None
        parts = [part for part in self.manifest.parts if _overlaps(part, floor, end)]
        parts.sort(key=lambda part: (-part.max_timestamp, part.start_offset))
        for part in parts:
            if part.max_timestamp < 0 or not _beats(part.max_timestamp, part.start_offset, best):
                break  # the remaining parts sort after this one, so they cannot have a better record either
            for entry in await self.entries_of(part):
                may_be_better = _beats(entry.max_timestamp, entry.start_offset, best)
                if not may_be_better or not _overlaps(entry, floor, end):
                    continue
                latest = await self._latest_record_in(entry, floor, end)
                if latest is not None and _beats(latest.timestamp, latest.offset, best):
                    best = latest
        return best

    async def batches_of(self, entry: Entry) -> AsyncGenerator[tuple[BatchHeader, memoryview]]:
        """Yield the batches of an entry with their headers. Raises RemoteError."""
        with self._translate_errors(entry.end_offset - 1):
            async for batch in self._batches(entry, entry.start_position):
                yield batch

    async def modified_ms(self, part: Entry | PageRef) -> int | None:
        """Return when an object or page was written, or None if the store does not report it. Raises RemoteError."""
        with self._translate_errors(part.end_offset - 1):
            return await self._reader.modified_ms(part.key(self._keys))

    async def entries_of(self, part: Entry | PageRef) -> tuple[Entry, ...]:
        """Return the entries of a page, or the entry itself. Raises RemoteError."""
        if isinstance(part, Entry):
            return (part,)
        with self._translate_errors(part.end_offset - 1):
            return await self._reader.page(part.key(self._keys), part)

    async def _first_record_since(self, entry: Entry, timestamp: int, floor: int) -> OffsetAt | None:
        """Return the entry's first record at or after offset `floor` whose timestamp is at least `timestamp`."""
        floor = max(floor, entry.start_offset)
        with self._translate_errors(entry.end_offset - 1):
            older_until = await self._older_until(entry, timestamp)
            position = await self._position_of(entry, max(floor, older_until))
            async for header, batch in self._batches(entry, position):
                if header.max_timestamp < timestamp or header.last_offset < floor:
                    continue
                with _decode_errors(entry, header):
                    record = await first_record(header, partial(_identity, batch), timestamp, floor)
                if record is not None:
                    return OffsetAt(*record, header.leader_epoch)
        return None

    async def _position_of(self, entry: Entry, offset: int) -> int:
        """Return the position of a batch at or before the one that holds `offset`. A wrong index entry is ignored."""
        segment, reader = self._segment_ref(entry), self._reader.segments
        trailer = await reader.trailer(segment)
        index_entry = trailer.offset_entry(offset)
        if index_entry is None:
            return 0
        last_offset, position = index_entry
        header_data = await reader.read(segment, position, HEADER_SIZE)
        return position if _is_indexed_batch(header_data, last_offset) else 0

    async def _older_until(self, entry: Entry, timestamp: int) -> int:
        """Return an offset below which all records are older than `timestamp`. A wrong index entry is ignored."""
        trailer = await self._reader.segments.trailer(self._segment_ref(entry))
        index_entry = trailer.time_entry(timestamp)
        if index_entry is None:
            return 0
        indexed_timestamp, indexed_offset = index_entry
        position = await self._position_of(entry, indexed_offset)
        async with contextlib.aclosing(self._batches(entry, position)) as batches:
            async for header, _ in batches:
                if header.last_offset >= indexed_offset:
                    is_correct = (
                        header.last_offset == indexed_offset and header.max_timestamp == indexed_timestamp
                    )
                    return indexed_offset if is_correct else 0
        return 0

    async def _latest_record_in(self, entry: Entry, floor: int, end: int) -> OffsetAt | None:
        """Return the entry's first record with the highest timestamp in [floor, end)."""
        floor = max(floor, entry.start_offset)
        best: OffsetAt | None = None
        with self._translate_errors(entry.end_offset - 1):
            position = await self._position_of(entry, floor)
            async for header, batch in self._batches(entry, position):
                if header.base_offset >= end:
                    break
                best_timestamp = best.timestamp if best is not None else NO_TIMESTAMP
                if header.max_timestamp <= best_timestamp:
                    continue
                with _decode_errors(entry, header):
                    record = await latest_record(header, partial(_identity, batch), floor, end)
                if record is not None:
                    latest = OffsetAt(*record, header.leader_epoch)
                    if latest.timestamp > best_timestamp:
                        best = latest
                if best is not None and best.timestamp >= entry.max_timestamp:
                    break  # no record of the object has a higher timestamp
        return best

    async def _batches(self, entry: Entry, position: int) -> AsyncGenerator[tuple[BatchHeader, memoryview]]:
        """Yield the batches of an object from a position to the end of the entry."""
        segment = self._segment_ref(entry)
        wanted_bytes = _SCANNED_BYTES
        while position < entry.log_bytes:
            data = memoryview(await self._reader.segments.read(segment, position, wanted_bytes))
            # `at` is the start of the next batch in `data`. That batch needs its header, and then its full size.
            at, needed_bytes = 0, HEADER_SIZE
            while at + HEADER_SIZE <= len(data):
                header = _checked_header(segment.key, position + at, data, at)
                if header.base_offset >= entry.end_offset:
                    return
                if at + header.size > len(data):
                    needed_bytes = header.size
                    break
                yield header, data[at : at + header.size]
                at += header.size
            next_position = position + at
            if next_position < entry.log_bytes and next_position + needed_bytes > entry.log_bytes:
                raise RemoteCorrupt(f"{segment.key} ends within a batch")
            self._reader.segments.advance(segment, position, next_position)
            position = next_position
            wanted_bytes = max(_SCANNED_BYTES, needed_bytes)
            await asyncio.sleep(0)  # a cached read does not yield


def _aborted_between(key: str, trailer: Trailer, start: int, end: int) -> list[AbortedTransaction]:
    """Return an object's aborted transactions that begin below `end`, and whose markers are at or after `start`."""
    try:
        aborted = decode_aborted(trailer.aborted_transactions)
    except DecodeError as error:
        raise RemoteCorrupt(f"{key}: {error}") from error
    return [
        transaction
        for transaction in aborted
        if transaction.first_offset < end and transaction.last_offset >= start
    ]


def _snapshot_within(key: str, trailer: Trailer, offset: int) -> bytes:
    """Return a producer snapshot for an offset within an object, whose own snapshot describes its end.

    The result has only the open transactions that were aborted later, because the leader must write their markers again.
    Their producer epoch is unknown. Epoch 0 fences no producer.
    """
    transactions = [
        OpenTransaction(aborted.producer_id, 0, aborted.first_offset)
        for aborted in _aborted_between(key, trailer, offset, offset)
    ]
    return producer_snapshot(transactions, trailer.footer.info.max_timestamp)


def _overlaps(part: Entry | PageRef, start: int, end: int) -> bool:
    return part.end_offset > start and part.start_offset < end


def _beats(timestamp: int, offset: int, best: OffsetAt | None) -> bool:
    """Whether a record has a higher timestamp than `best`, or the same timestamp at a lower offset."""
    if best is None:
        return True
    if timestamp != best.timestamp:
        return timestamp > best.timestamp
    return offset < best.offset


def _is_indexed_batch(data: bytes | memoryview, last_offset: int) -> bool:
    """Whether `data` begins with the batch that an index entry names.

    Earlier versions uploaded indexes without verifying them, and a wrong entry would make a read skip records.
    """
    if len(data) < HEADER_SIZE:
        return False
    header = read_header(data)
    return header.magic == MAGIC and header.last_offset == last_offset


def _checked_header(key: str, position: int, data: memoryview, at: int) -> BatchHeader:
    header = read_header(data, at)
    if header.magic != MAGIC or header.size < HEADER_SIZE or header.last_offset_delta < 0:
        raise RemoteCorrupt(f"{key}: there is no batch at {position}")
    return header


class _BatchRange(NamedTuple):
    """A range of complete batches in a buffer. It is empty if the first wanted batch is incomplete."""

    start: int
    end: int
    next_offset: int
    """The offset after the range."""
    needed_bytes: int
    """For an empty range, the number of bytes from `start` on that are known to be required."""


def _find_complete_batches(
    key: str, position: int, data: memoryview, offsets: range, max_bytes: int
) -> _BatchRange:
    """Find the complete batches in `data` that overlap `offsets`.

    The first batch may exceed `max_bytes`. `key` and `position` locate `data` in the bucket, for error messages.
    """
    next_offset = offset = offsets.start
    start = end = -1  # until the first wanted batch is reached
    at = 0
    while at + HEADER_SIZE <= len(data):
        header = _checked_header(key, position + at, data, at)
        after = at + header.size
        if header.base_offset >= offsets.stop:
            if start < 0:
                raise RemoteCorrupt(f"{key} has no batch that holds offset {offset}")
            break
        if header.last_offset >= offset:
            if start < 0:
                start = end = at
            if after > len(data):
                return _BatchRange(start, end, next_offset, header.size)  # this batch is incomplete
            if after - start > max_bytes and end > start:
                break
            end, next_offset = after, header.next_offset
        elif after > len(data):
            # Skip a large batch that precedes the requested one.
            return _BatchRange(after, after, offset, HEADER_SIZE)
        at = after
    if start < 0:
        return _BatchRange(at, at, offset, HEADER_SIZE)  # all batches in `data` precede `offset`
    return _BatchRange(start, end, next_offset, 0)


def _identity(batch: memoryview) -> memoryview:
    """Return `batch`. The record searches take a function that loads a batch, but here the batch is already in memory."""
    return batch


@contextlib.contextmanager
def _decode_errors(entry: Entry, header: BatchHeader) -> Iterator[None]:
    """Translate DecodeError into a RemoteCorrupt that identifies the batch."""
    try:
        yield
    except DecodeError as error:
        raise RemoteCorrupt(f"{entry.name}: the batch at offset {header.base_offset}: {error}") from error
