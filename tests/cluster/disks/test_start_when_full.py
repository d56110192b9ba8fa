"""A broker starts on a full volume, because only a running broker can delete records."""

import asyncio
import errno

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC, ask, patch_spec
from tests.harness.log.journal_bench import without_unsynced_bytes
from tests.harness.restore.cluster_copies import site
from tests.virtual.memory_store import MemoryStore

from strandline_broker.server.disk_health import RESERVE_FILE, RETENTION_RESERVE_BYTES
from strandline_broker.server.volume import CLEAN_STOP_FILE
from strandline_cluster import model
from strandline_protocol.apis import ApiKey

VALUES = [b"%05d" % number * 1000 for number in range(10)]


def fill(disk):
    disk.capacity -= disk.free_bytes()


async def assert_retention_frees_the_volume(cluster):
    fill(cluster.made.disk(0))
    await patch_spec(cluster.made.store, model.TOPIC, TOPIC, "config", {"retention.ms": "1000"})
    await asyncio.sleep(15)
    assert cluster.partition(0).log.size_bytes == 0
    assert await cluster.produce(b"accepted") == {0}


@pytest.mark.parametrize(
    ("restarts", "is_clean", "has_bucket"),
    [(3, False, False), (3, True, False), (3, False, True)],
)
async def test_a_lower_retention_frees_the_volume_after_a_restart(tmp_path, restarts, is_clean, has_bucket):
    async with site(tmp_path, MemoryStore() if has_bucket else None) as cluster:
        await cluster.create()
        await cluster.produce(*VALUES)
        disk = cluster.made.disk(0)
        for _ in range(restarts):
            fill(disk)
            assert await cluster.produce(b"rejected") != {0}
            await asyncio.sleep(0.5)
            await (cluster.stop(0) if is_clean else cluster.crash(0))
            fill(disk)
            await cluster.start(0)
            await cluster.in_sync(1)
            assert await cluster.values() == VALUES
        await assert_retention_frees_the_volume(cluster)


async def exhaust(cluster):
    """Write `VALUES`, and then use up all space that the broker releases for appends."""
    await cluster.create()
    await cluster.produce(*VALUES)
    disk = cluster.made.disk(0)
    fill(disk)
    assert await cluster.produce(b"rejected") != {0}
    await asyncio.sleep(0.5)
    fill(disk)
    return disk


async def test_a_lower_retention_frees_a_log_that_could_not_sync_its_epochs(tmp_path):
    async with site(tmp_path, None) as cluster:
        await exhaust(cluster)
        cluster.partition(0).log.store_epochs_again()
        await until(lambda: cluster.partition(0).log.failed)
        await assert_retention_frees_the_volume(cluster)


@pytest.mark.parametrize("has_bucket", [False, True])
async def test_a_lower_retention_frees_three_volumes_after_a_restart(tmp_path, has_bucket):
    async with site(tmp_path, MemoryStore() if has_bucket else None, brokers=3) as cluster:
        await cluster.create()
        await cluster.produce(*VALUES)
        for number in range(3):
            await cluster.crash(number)
            cluster.made.disk(number).open(RESERVE_FILE).truncate(RETENTION_RESERVE_BYTES)
            fill(cluster.made.disk(number))
        await asyncio.gather(*map(cluster.start, range(3)))
        await asyncio.sleep(5)
        await patch_spec(cluster.made.store, model.TOPIC, TOPIC, "config", {"retention.ms": "1000"})
        await asyncio.sleep(20)
        assert [cluster.partition(number).log.size_bytes for number in range(3)] == [0, 0, 0]
        assert await cluster.produce(b"accepted") == {0}


@pytest.mark.parametrize("has_bucket", [False, True])
async def test_a_lower_retention_frees_a_follower_that_lags(tmp_path, has_bucket):
    async with site(tmp_path, MemoryStore() if has_bucket else None, brokers=3) as cluster:
        await cluster.create()
        await cluster.produce(*VALUES)
        number = (cluster.leader().config.broker_id + 1) % 3
        await cluster.crash(number)
        await cluster.produce(*VALUES)
        cluster.made.disk(number).open(RESERVE_FILE).truncate(RETENTION_RESERVE_BYTES)
        fill(cluster.made.disk(number))
        await cluster.start(number)
        await asyncio.sleep(5)
        await patch_spec(cluster.made.store, model.TOPIC, TOPIC, "config", {"retention.ms": "1000"})
        await asyncio.sleep(20)
        assert cluster.partition(number).log.size_bytes == 0
        await cluster.in_sync(3)


async def test_a_move_frees_a_full_volume(tmp_path):
    async with site(tmp_path, None, brokers=3) as cluster:
        await cluster.create()
        await cluster.produce(*VALUES)
        leader = cluster.leader().config.broker_id
        full, other = (leader + 1) % 3, (leader + 2) % 3
        disk = cluster.made.disk(full)
        fill(disk)
        await cluster.produce(*VALUES)
        await asyncio.sleep(0.5)
        fill(disk)  # as appends would
        await cluster.produce(*VALUES)
        await asyncio.sleep(3)
        assert cluster.brokers[full].storage.health.full
        partitions = ({"partition_index": 0, "replicas": [leader, other]},)
        body = {"topics": ({"name": TOPIC, "partitions": partitions},), "timeout": 5000}
        await ask(cluster, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, body)
        await until(lambda: cluster.partition(full) is None)
        await asyncio.sleep(0.1)
        fill(disk)  # the saved cluster state may have become smaller
        await until(lambda: not disk.exists(f"{TOPIC}-0"))


async def test_restarts_do_not_use_up_the_reserve(tmp_path):
    async with site(tmp_path, None) as cluster:
        disk = await exhaust(cluster)
        for _ in range(12):
            await cluster.crash(0)
            await cluster.start(0)
            await cluster.in_sync(1)
            await until(lambda: not cluster.partition(0).log.pause_count)
            fill(disk)  # as appends would
            assert len(disk.read_bytes(RESERVE_FILE)) > 0.9 * RETENTION_RESERVE_BYTES
        await assert_retention_frees_the_volume(cluster)


async def test_a_new_topic_does_not_get_the_reserve(tmp_path):
    async with site(tmp_path, None) as cluster:
        disk = await exhaust(cluster)
        await cluster.made.create_topic("new", replicas=1)
        await asyncio.sleep(3)
        assert cluster.brokers[0].logs.catalog.id_in_directory(("new", 0)) is None
        assert disk.exists(RESERVE_FILE)
        await assert_retention_frees_the_volume(cluster)
        await until(lambda: cluster.brokers[0].replicas.find("new", 0))


async def test_a_stop_releases_the_lease_without_room_for_its_mark(tmp_path):
    async with site(tmp_path, None) as cluster:
        cluster.made.disk(0).fail_next("append", errno.ENOSPC, path_part=CLEAN_STOP_FILE)
        await cluster.stop(0)
        await asyncio.sleep(0.5)
        assert not cluster.made.controller.view.leases[0].held


async def test_the_journal_is_replayed_on_a_full_volume(tmp_path):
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


async def test_a_deletion_frees_a_volume_that_fills_again_during_the_start(tmp_path):
    async with site(tmp_path, None) as cluster:
        await cluster.create()
        await cluster.produce(*VALUES)
        disk = cluster.made.disk(0)
        await cluster.crash(0)
        disk.open(RESERVE_FILE).truncate(RETENTION_RESERVE_BYTES)
        fill(disk)
        broker = await cluster.start(0)
        await cluster.in_sync(1)
        await asyncio.sleep(0.5)
        fill(disk)
        cluster.partition(0).log.store_epochs_again()
        await until(lambda: cluster.partition(0).log.failed)
        await ask(cluster, ApiKey.DELETE_TOPICS, 5, {"topic_names": [TOPIC], "timeout": 5000})
        await until(lambda: broker.storage.health.writable)
