"""Reading records from a bucket by offset and by timestamp, including corrupt and missing objects."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest
from tests.harness.replica.tiered_support import (
    KEYS,
    MEMORY_BYTES,
    MIN_MEMORY_BYTES,
    NOW_MS,
    PER_BATCH,
    append,
    archived,
    in_bucket,
    led,
    sealed,
)
from tests.virtual.async_plugin import run_with
from tests.virtual.faulty_store import Fault, FaultyStore, Kind, ScriptedFaults
from tests.virtual.memory_store import MemoryStore

from strandline_broker.replica.remote import NotRemote, RemoteCorrupt, RemoteGone, RemoteUnavailable
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_broker.tiering.bucket_log import BucketLog, BucketReader
from strandline_protocol.batch import iter_batches, iter_records
from strandline_tiered.formats.manifest import Entry, Spilled, apply
from strandline_tiered.formats.manifest_format import make_page
from strandline_tiered.formats.segment_object import Companions, build, parse_footer
from strandline_tiered.reading.disk_cache import DiskCache
from strandline_tiered.stores.object_store import PartsSource, pieces

pytestmark = run_with(asyncio.run)


def offsets(data: bytes | memoryview) -> list[int]:
    return [
        record.offset
        for position, header in iter_batches(data)
        for record in iter_records(memoryview(data)[position : position + header.size])
    ]


async def read_on(log: BucketLog, offset: int, max_bytes: int) -> list[int]:
    """Read as a consumer does, to the end."""
    found: list[int] = []
    while offset < log.end_offset:
        seen = [one for one in offsets(await log.read(offset, max_bytes)) if one >= offset]
        assert seen[0] == offset, "whole batches from the one that holds the offset on"
        found += seen
        offset = seen[-1] + 1
    return found


@pytest.mark.parametrize("max_bytes", [1, 250, 1000, 1 << 20])
@pytest.mark.parametrize("segment_bytes", [300, 1000, 4000])
async def test_every_offset_is_found(max_bytes: int, segment_bytes: int) -> None:
    partition = led(segment_bytes=segment_bytes)
    log = await in_bucket(partition, MemoryStore())
    assert log.end_offset == partition.log.active.base_offset
    for offset in range(log.end_offset):
        # By a reader that knows nothing, too.
        fresh = BucketLog(BucketReader(log._reader._store, MEMORY_BYTES), KEYS, log.manifest)
        data = await fresh.read(offset, max_bytes)
        found = offsets(data)
        assert found[0] <= offset < found[0] + PER_BATCH
        assert len(data) <= max(max_bytes, 300), "no more than asked for, but at least one batch"
    assert await read_on(log, 0, max_bytes) == list(range(log.end_offset))


async def test_the_bytes_are_those_of_the_log() -> None:
    partition = led()
    log = await in_bucket(partition, MemoryStore())
    first = partition.log.segments[0]
    assert bytes(await log.read(0, 1 << 20)) == first.file.pread(first.size, 0)


async def test_batches_larger_than_the_requested_size_are_returned_whole() -> None:
    partition = led(2, segment_bytes=100_000)
    append(partition, 2, 2, value_bytes=9_000)
    append(partition, 4, 1)
    partition.log.roll(NOW_MS)
    log = await in_bucket(partition, MemoryStore())
    assert log.end_offset == 5 * PER_BATCH
    for offset in range(log.end_offset):
        assert offset in offsets(await log.read(offset, 100))


@pytest.mark.parametrize(("batches", "batch_bytes"), [(6, 900_000), (1, MIN_MEMORY_BYTES)])
async def test_the_smallest_cache_reads_any_batch(tmp_path: Path, batches: int, batch_bytes: int) -> None:
    partition, store = led(1, segment_bytes=1 << 30), MemoryStore()
    partition.log.config = replace(partition.log.config, max_message_bytes=1 << 30)
    append(partition, 1, batches, value_bytes=batch_bytes // PER_BATCH)
    partition.log.roll(NOW_MS)
    manifest = (await in_bucket(partition, store)).manifest
    reader = BucketReader(store, MIN_MEMORY_BYTES, DiskCache(tmp_path, 1))
    log = reader.log_of(KEYS, manifest)
    end = (batches + 1) * PER_BATCH
    assert await read_on(log, 0, 1 << 20) == list(range(end))
    latest = await log.max_timestamp(end)
    assert latest is not None
    assert latest.offset == end - 1
    assert await log.offset_for_timestamp(latest.timestamp, end) == latest
    (entry,) = manifest.parts
    assert isinstance(entry, Entry)
    check = BatchCheck(entry)
    for piece in pieces(PartsSource([store.objects[entry.key(KEYS)][: entry.log_bytes]])):
        check.feed(memoryview(piece))
    check.end()
    await reader.close()


@pytest.mark.parametrize("kept_bytes", [10, 70])
async def test_an_object_that_ends_within_a_batch_is_reported_as_corrupt(kept_bytes: int) -> None:
    store = MemoryStore()
    log = await in_bucket(led(), store)
    entry, *later = log.manifest.parts
    assert isinstance(entry, Entry)
    whole = store.objects[entry.key(KEYS)]
    cut = build(parse_footer(whole, len(whole)).info, PartsSource([whole[:kept_bytes]]), Companions())
    store.objects[entry.key(KEYS)] = b"".join(pieces(cut))
    entry = replace(entry, log_bytes=kept_bytes, object_bytes=cut.size)
    log.manifest = replace(log.manifest, parts=(entry, *later))
    with pytest.raises(RemoteCorrupt, match="has no batch"):
        await log.read(0, 1)
    with pytest.raises(RemoteCorrupt, match="ends within a batch"):
        await log.offset_for_timestamp(0, log.end_offset)


async def test_a_sequential_reader_fetches_each_byte_once() -> None:
    partition = led(60, segment_bytes=4000)
    log = await in_bucket(partition, MemoryStore())
    reader = log._reader
    await read_on(log, 0, 1 << 20)
    objects = sum(part.object_bytes for part in log.manifest.parts if isinstance(part, Entry))
    counters = reader.segments.counters
    assert counters.bytes_fetched == objects, "trailers and logs, and nothing twice"
    assert counters.read_ahead > 0, "into the next segments"
    await reader.close()


async def test_lookups_search_pages_of_old_entries() -> None:
    store = MemoryStore()
    log = await in_bucket(led(60), store)
    entries = tuple(part for part in log.manifest.parts if isinstance(part, Entry))
    page, data = make_page(entries[:5], 1, UUID(int=5))
    store.objects[KEYS.key(page.name)] = data
    log.manifest = apply(log.manifest, Spilled(page))
    assert await read_on(log, 0, 1 << 20) == list(range(log.end_offset))
    for offset in (0, page.end_offset - 1, page.end_offset):
        found = await log.offset_for_timestamp(NOW_MS + 1000 * offset, log.end_offset)
        assert found is not None
        assert found.offset == offset
    latest = await log.max_timestamp(page.end_offset)
    assert latest is not None
    assert latest.offset == page.end_offset - 1
    del store.objects[KEYS.key(page.name)]
    with pytest.raises(RemoteCorrupt):
        await BucketLog(BucketReader(store, MEMORY_BYTES), KEYS, log.manifest).read(0, 100)


class _Changing(MemoryStore):
    """Has `change` done at the next GET of a key, just before it is answered."""

    key = ""

    def __init__(self, change: Callable[[], None]) -> None:
        super().__init__()
        self._change = change

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        if key == self.key:
            self._change()
        return await super().get(key, start, end)


@pytest.mark.parametrize("look_up", ["read", "time", "latest"])
async def test_a_read_uses_the_next_manifest_when_its_page_is_replaced(look_up: str) -> None:
    """Its entries are in the next manifest again, and the page is deleted behind that."""

    def replaced() -> None:
        del store.objects[store.key]
        log.manifest = without_page

    store = _Changing(replaced)
    log = await in_bucket(led(60), store)
    without_page = log.manifest
    entries = tuple(part for part in log.manifest.parts if isinstance(part, Entry))
    page, data = make_page(entries[:5], 1, UUID(int=5))
    store.key = KEYS.key(page.name)
    store.objects[store.key] = data
    log.manifest = apply(log.manifest, Spilled(page))
    if look_up == "read":
        assert offsets(await log.read(1, 1))[0] == 0
    elif look_up == "time":
        found = await log.offset_for_timestamp(NOW_MS + 1000, log.end_offset)
        assert found is not None
        assert found.offset == 1
    else:
        latest = await log.max_timestamp(2)
        assert latest is not None
        assert latest.offset == 1
    assert log.manifest is without_page


async def test_a_clipped_entry_begins_where_the_one_before_ends() -> None:
    partition = led()
    start = sealed(partition)[1].base_offset + PER_BATCH
    log = await in_bucket(partition, MemoryStore(), start=start)
    entry = log.manifest.parts[0]
    assert isinstance(entry, Entry)
    assert (entry.start_offset, entry.start_position) == (start, partition.log.segments[1].size // 3)
    assert await read_on(log, start, 1 << 20) == list(range(start, log.end_offset))
    with pytest.raises(NotRemote):
        await log.read(start - 1, 100)


async def test_times_lead_to_offsets() -> None:
    partition = led()
    log = await in_bucket(partition, MemoryStore())
    end = log.end_offset
    for offset in range(end):
        for late in (0, 1):
            found = await log.offset_for_timestamp(NOW_MS + 1000 * offset - late, end)
            assert found is not None
            assert (found.offset, found.timestamp, found.leader_epoch) == (
                offset,
                NOW_MS + 1000 * offset,
                1,
            )
    assert await log.offset_for_timestamp(NOW_MS + 1000 * end, end) is None
    assert await log.offset_for_timestamp(NOW_MS + 1000 * 50, 50) is None, "only below the end"
    for upper in (1, 2, 50, end):
        latest = await log.max_timestamp(upper)
        assert latest is not None
        assert (latest.offset, latest.timestamp) == (upper - 1, NOW_MS + 1000 * (upper - 1))


async def test_timestamp_lookups_ignore_records_below_the_log_start() -> None:
    log = await in_bucket(led(), MemoryStore())
    log.manifest = replace(log.manifest, log_start=16)
    found = await log.offset_for_timestamp(0, log.end_offset)
    assert found is not None
    assert found.offset == 16
    with pytest.raises(NotRemote):
        await log.read(15, 100)


async def test_a_new_replica_learns_epochs_and_producers() -> None:
    partition = led()
    store = MemoryStore()
    manifest = await archived(partition, store)
    reader = BucketReader(store, MEMORY_BYTES)
    for part in manifest.parts:
        trailer = await reader.trailer_state(part.key(KEYS), part.end_offset)
        (producer,) = trailer.producers
        assert (producer.producer_id, producer.last_offset) == (7, part.end_offset - 1)
        assert producer.last_sequence == part.end_offset - 1
        assert list(trailer.epochs) == [(1, 0)]
    with pytest.raises(RemoteCorrupt):
        await reader.trailer_state(manifest.parts[0].key(KEYS), manifest.end_offset)
    with pytest.raises(RemoteCorrupt):
        await reader.trailer_state(KEYS.prefix + "nothing", 1)


async def test_corrupt_or_missing_objects_are_never_served() -> None:
    store = MemoryStore()
    log = await in_bucket(led(), store)
    first = log.manifest.parts[0]
    assert isinstance(first, Entry)
    key = first.key(KEYS)
    whole = store.objects[key]
    for position in (20, 200, first.log_bytes + 3, first.object_bytes - 5):
        store.objects[key] = whole[:position] + bytes([whole[position] ^ 1]) + whole[position + 1 :]
        fresh = BucketLog(BucketReader(store, MEMORY_BYTES), KEYS, log.manifest)
        with pytest.raises(RemoteCorrupt):
            await fresh.read(0, 1 << 20)
    del store.objects[key]
    with pytest.raises(RemoteGone):
        await BucketLog(BucketReader(store, MEMORY_BYTES), KEYS, log.manifest).read(0, 1 << 20)
    # Retention took it after this reader had found it.
    log.manifest = replace(log.manifest, log_start=first.end_offset)
    with pytest.raises(NotRemote):
        await log.read(0, 1 << 20)


async def test_a_bucket_outage_is_not_reported_as_corruption() -> None:
    store = FaultyStore(MemoryStore())
    log = BucketReader(store, MEMORY_BYTES).log_of(KEYS, await archived(led(), store))
    # Each read requests a chunk and the trailer.
    store.plan = ScriptedFaults([Fault(Kind.UNAVAILABLE)] * 4, operations=("get",))
    for _ in range(2):
        with pytest.raises(RemoteUnavailable):
            await log.read(0, 100)
    assert offsets(await log.read(0, 1))[0] == 0
