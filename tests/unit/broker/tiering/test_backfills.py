"""Consumers that read many partitions from the bucket fetch each byte about once, within the cache's memory."""

import asyncio
import random
from dataclasses import replace

import pytest
from tests.harness.replica.tiered_support import (
    KEYS,
    MIN_MEMORY_BYTES,
    NOW_MS,
    PER_BATCH,
    append,
    archived,
    led,
)
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_time import virtually

from strandline_broker.replica.remote_reads import MAX_PER_FETCH
from strandline_broker.tiering.bucket_log import BucketReader
from strandline_protocol.batch import iter_batches
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.formats.segment_object import build, parse_trailer
from strandline_tiered.stores.object_store import PartsSource, pieces

MIB = 1 << 20


def segment(log_bytes, batch_bytes):
    """Return a manifest and its only object, whose trailer is as large as that of a full segment."""
    partition, store = led(0, segment_bytes=1 << 30), MemoryStore()
    append(partition, 0, log_bytes // batch_bytes, value_bytes=batch_bytes // PER_BATCH)
    partition.log.roll(NOW_MS)
    manifest = asyncio.run(archived(partition, store))
    (entry,), (data,) = manifest.parts, store.objects.values()
    trailer = parse_trailer(data, len(data))
    companions = trailer.companions._replace(producers=bytes(300_000))
    data = b"".join(pieces(build(trailer.footer.info, PartsSource([data[: entry.log_bytes]]), companions)))
    return replace(manifest, parts=(replace(entry, object_bytes=len(data)),)), data


class SlowBucket:
    """Serves the same object under every key, after 30 to 50 ms."""

    def __init__(self, data):
        self._data, self._rng = data, random.Random(1)

    async def get(self, key, start, end):
        await asyncio.sleep(self._rng.uniform(0.03, 0.05))
        return self._data[start:end]


def backfill(manifest, data, partitions, max_bytes, memory_bytes):
    """Read all partitions in turns, compare every byte, and return the counters and the virtual duration."""

    async def scenario():
        reader, turns = BucketReader(SlowBucket(data), memory_bytes), asyncio.Semaphore(MAX_PER_FETCH)

        async def consume(index):
            log = reader.log_of(PartitionKeys(KEYS.cluster_id, "t", KEYS.topic_id, index), manifest)
            offset = position = 0
            while offset < log.end_offset:
                async with turns:
                    batches = await log.read(offset, max_bytes)
                assert data.startswith(batches, position)
                assert reader.cached_bytes <= memory_bytes
                position += len(batches)
                offset = max(header.next_offset for _, header in iter_batches(batches))

        await asyncio.gather(*map(consume, range(partitions)))
        results.extend((reader.segments.counters, asyncio.get_running_loop().time()))

    results = []
    virtually(scenario)
    return results


@pytest.mark.parametrize(
    ("partitions", "max_bytes"), [(3, MIB), (12, MIB), (40, MIB), (30, 4 * MIB), (8, 100_000)]
)
def test_many_partitions_do_not_thrash_the_smallest_cache(partitions, max_bytes):
    manifest, data = segment(8 * MIB, 70_000)
    counters, _ = backfill(manifest, data, partitions, max_bytes, MIN_MEMORY_BYTES)
    assert counters.bytes_fetched <= 1.1 * partitions * len(data)


def test_a_lone_reader_gets_large_concurrent_requests():
    manifest, data = segment(64 * MIB, 70_000)
    counters, duration_s = backfill(manifest, data, 1, MIB, 64 * MIB)
    assert counters.bytes_fetched == len(data)
    assert counters.requests < 32
    assert duration_s < 12 * 0.04
