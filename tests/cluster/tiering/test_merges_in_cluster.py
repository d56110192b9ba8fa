"""Merges in a running cluster: the format version, the bucket's other readers, and an old backup.

See docs/design/tiering.md#merges.
"""

import asyncio
import contextlib
from copy import deepcopy
from functools import partial

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.machines import SimulatedMachines
from tests.harness.points.cluster import source
from tests.harness.points.hazards import in_background, numbers
from tests.harness.replica.tiered_support import MEMORY_BYTES
from tests.harness.replica.transactional import committed_in
from tests.harness.restore.cluster_copies import site
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.memory_store import MemoryStore
from tests.virtual.versioned_store import VersionedStore, virtual_now_ms
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_backup.restore.plan import Choice
from strandline_broker.replica.remote import RemoteGone
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_broker.tiering.bucket_log import BucketReader
from strandline_cli.commands import tier_restore
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.reading.verify import Verifier
from strandline_workers.export.bucket_source import BucketSource


async def write_slowly(cluster, values):
    for value in values:
        await cluster.write("t", value)
        await asyncio.sleep(2)


class Overtaken(FaultyStore):
    """A reader's view of the bucket, in which the first request for a segment waits until a merge has deleted it."""

    def __init__(self, memory):
        super().__init__(memory)
        self._objects = memory.objects
        self.overtaken_key = ""

    async def wait_for_merge(self, key):
        if key.endswith(".seg") and not self.overtaken_key:
            self.overtaken_key = key
            await until(lambda: key not in self._objects)

    async def get(self, key, start=0, end=None):
        await self.wait_for_merge(key)
        return await super().get(key, start, end)

    async def copy(self, source, key):
        await self.wait_for_merge(source.key)
        await super().copy(source, key)


def test_readers_of_the_bucket_succeed_when_a_merge_overtakes_them(tmp_path, monkeypatch):
    async def export(cluster, store):
        bucket = BucketSource(store, BucketReader(store, MEMORY_BYTES), cluster.cluster_id)
        slices = bucket.read(await bucket.take_snapshot("t", None), {0: range(15)})
        values = [
            value
            async for slice_ in slices
            for _, value in committed_in(slice_.data, (), slice_.offsets.start)
        ]
        assert values[:15] == numbers(0, 15)

    async def verify(cluster, store):
        totals = await Verifier(store, lambda _: None, log_check=BatchCheck).run(
            cluster_id=cluster.cluster_id
        )
        assert totals.damaged == 0

    async def bootstrap(cluster, store):
        values = (await cluster.restore(store)).values("t")
        assert values == numbers(0, max(len(values), 17))

    async def restore_as_of(time, cluster, store):
        await store.wait_for_merge(min(cluster.keys(".seg")))
        # In the shared bucket, the other restores would replace the source.
        assert (await cluster.restore(deepcopy(cluster.memory), as_of=time)).values("t") == numbers(0, 15)

    async def restore_command(cluster, store):
        monkeypatch.setattr(tier_restore, "opened", lambda _: contextlib.nullcontext(store))
        empty_store = SimulatedMachines(asyncio.get_running_loop()).store
        destination = tier_restore.Destination(empty_store, "new", "the test")
        options = tier_restore.RestoreOptions(
            cluster.cluster_id, Choice(), 3, False, True, RecoveryTarget.POINT
        )
        _, report = await tier_restore.restore(None, lambda: contextlib.nullcontext(destination), options)
        assert report.plan.topics.topics[0].partitions[0].manifest.end_offset >= 17

    async def scenario():
        async with source(tmp_path, interval_s=1, memory=VersionedStore()) as cluster:
            await cluster.create("t")
            await write_slowly(cluster, numbers(0, 15))
            await asyncio.sleep(3)
            as_of = partial(restore_as_of, format_time(virtual_now_ms()))
            await asyncio.sleep(2)
            readers = (export, verify, bootstrap, restore_command, as_of)
            stores = {reader: Overtaken(cluster.memory) for reader in readers}
            async with in_background(write_slowly(cluster, numbers(15, 100))):
                await asyncio.gather(*(reader(cluster, store) for reader, store in stores.items()))
                assert all(store.overtaken_key for store in stores.values())

    run_on_virtual_time(scenario())


def test_an_old_backup_reads_its_offloaded_records_while_the_original_merges_them(tmp_path):
    async def upload(original, values):
        for value in values:
            await original.produce(value)
            assert await original.flush()
        await asyncio.sleep(3)

    async def scenario():
        bucket = MemoryStore()
        async with site(tmp_path, bucket) as original:
            await original.create({"local.retention.bytes": "1"})
            await upload(original, numbers(0, 5))
            backup = original.back_up()
            await upload(original, numbers(5, 6))
            async with site(tmp_path, bucket, backup=backup) as old:
                await upload(original, numbers(6, 20))
                with pytest.raises(RemoteGone):
                    await old.partition(0).tier.remote.read(0, 1)
                await asyncio.sleep(6)
                assert await old.values() == numbers(0, 5)

    run_on_virtual_time(scenario())
