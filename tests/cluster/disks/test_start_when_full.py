"""A broker starts on a full volume, because only a running broker can delete records."""

import asyncio

import pytest
from tests.harness.cluster_copies import site
from tests.harness.in_process import run, until
from tests.harness.log.journal_bench import without_unsynced_bytes
from tests.harness.trio import TOPIC, ask, patch_spec

from strandline_broker.server.disk_health import RESERVE_FILE, RETENTION_RESERVE_BYTES
from strandline_broker.wire.apis import ApiKey
from strandline_cluster import model

VALUES = [b"%05d" % number * 1000 for number in range(10)]


def fill(disk):
    disk.capacity -= disk.free_bytes()


@pytest.mark.parametrize("restarts", [1, 3])
def test_a_lower_retention_frees_the_volume_after_a_restart(tmp_path, restarts):
    async def scenario():
        async with site(tmp_path, None) as cluster:
            await cluster.create()
            await cluster.produce(*VALUES)
            disk = cluster.made.disk(0)
            for _ in range(restarts):
                fill(disk)
                assert await cluster.produce(b"rejected") != {0}
                await asyncio.sleep(0.5)
                await cluster.crash(0)
                fill(disk)
                await cluster.start(0)
                await cluster.in_sync(1)
                await asyncio.sleep(1)  # until the new leader epochs are synced
                assert await cluster.values() == VALUES
            fill(disk)
            await patch_spec(cluster.made.store, model.TOPIC, TOPIC, "config", {"retention.ms": "1000"})
            await asyncio.sleep(10)
            assert cluster.partition(0).log.size_bytes == 0
            assert await cluster.produce(b"accepted") == {0}

    run(scenario())


def test_the_journal_is_replayed_on_a_full_volume(tmp_path):
    async def scenario():
        async with site(tmp_path, None, journal_bytes="1048576") as cluster:
            await cluster.create()
            await asyncio.sleep(2)
            await cluster.produce(*VALUES)
            assert cluster.brokers[0].flusher.journaled_syncs
            await cluster.crash(0)
            disk = without_unsynced_bytes(cluster.made.disk(0))
            fill(disk)
            await cluster.start(0, disk=disk)
            await cluster.in_sync(1)
            assert await cluster.values() == VALUES

    run(scenario())


def test_a_deletion_frees_a_volume_that_fills_again_during_the_start(tmp_path):
    async def scenario():
        async with site(tmp_path, None) as cluster:
            await cluster.create()
            await cluster.produce(*VALUES)
            disk = cluster.made.disk(0)
            await cluster.crash(0)
            disk.open(RESERVE_FILE).truncate(RETENTION_RESERVE_BYTES)
            fill(disk)
            broker = await cluster.start(0)
            await cluster.in_sync(1)
            fill(disk)
            await until(lambda: cluster.partition(0).log.failed)
            await ask(cluster, ApiKey.DELETE_TOPICS, 5, {"topic_names": [TOPIC], "timeout": 5000})
            await until(lambda: broker.storage.health.writable)

    run(scenario())
