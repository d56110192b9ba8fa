"""Small objects are restored and verified many at a time, and do not swamp the caches."""

import asyncio

import pytest
from tests.harness.tiered.bucket_support import NEW, OLD, ORDERS, put_partition, put_topic
from tests.harness.tiered.restore_support import tiers
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_time import virtually

from strandline_backup.restore.cluster_reader import read_cluster
from strandline_backup.restore.plan import Choice, plan_topics
from strandline_backup.restore.restorer import BucketRestore
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_tiered.reading.chunk_cache import ChunkCache, ChunkName
from strandline_tiered.reading.disk_cache import DiskCache
from strandline_tiered.reading.verify import Verifier
from strandline_tiered.stores import object_slots


class SlowStore(MemoryStore):
    reads = most_reads = 0

    async def get(self, key, *byte_range):
        if key.endswith(".seg"):
            self.reads += 1
            self.most_reads = max(self.most_reads, self.reads)
            await asyncio.sleep(0.06)
            self.reads -= 1
        return await super().get(key, *byte_range)


@pytest.mark.parametrize(("large_bytes", "copies", "reads"), [(1 << 20, 48, 48), (100, 8, 16)])
def test_only_large_objects_have_a_low_limit(monkeypatch, large_bytes, copies, reads):
    monkeypatch.setattr(object_slots, "_LARGE_BYTES", large_bytes)

    async def test():
        store = SlowStore()
        await put_topic(store, ORDERS, 2)
        for index in range(2):
            await put_partition(store, ORDERS.partition(index), range(40))
        await Verifier(store, pytest.fail, log_check=BatchCheck).run()
        assert store.most_reads == reads
        plan = plan_topics(await read_cluster(store, OLD), target=NEW, choice=Choice(), tiers=tiers)
        store.most_reads = 0
        await BucketRestore(store).topics(plan.topics)
        assert store.most_reads == copies

    virtually(test)


def test_the_memory_cache_limits_its_entries():
    cache = ChunkCache(64 << 20)
    for number in range(9000):
        cache.reserve(1)
        cache.fill(ChunkName("key", number), b"x", 1, unused=False)
    assert len(cache) == 8192


def test_the_disk_cache_limits_its_files(tmp_path):
    async def inline(work, *arguments):
        return work(*arguments)

    async def test():
        cache = DiskCache(tmp_path, 64 << 20, in_thread=inline)
        for number in range(1100):
            cache.offer(ChunkName("key", number), b"x")
            await cache.close()
        assert len(list(tmp_path.iterdir())) == 1024

    virtually(test)
