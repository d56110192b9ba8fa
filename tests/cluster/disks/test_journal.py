"""When brokers create, replace and delete their journal, and what a power failure leaves of journaled records."""

import asyncio
import errno

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC, trio
from tests.harness.log.journal_bench import rings_on, tokens_on, without_unsynced_bytes

from strandline_broker.problems import Kind
from strandline_broker.server.journal_keeper import SLOW_SYNCS_FOR_RING

TINY_RING = {"journal_bytes": "131072"}
VALUES = [b"%d" % number for number in range(8)]


async def write_journaled(three):
    await three.made.create_topic(TOPIC, replicas=3, config={"min.insync.replicas": "2"})
    await three.in_sync(3)
    await until(lambda: all(broker.flusher.journal for broker in three.brokers.values()))
    assert await three.write(*VALUES) == [0] * len(VALUES)
    assert all(broker.flusher.journaled_syncs for broker in three.brokers.values())


async def cut_power(three, broker_id):
    await three.crash(broker_id)
    disks = three.made.machines.disks
    disks[broker_id] = without_unsynced_bytes(disks[broker_id])
    return disks[broker_id]


@pytest.mark.parametrize("settings", [{}, {"flush": "Replicated"}, {"journal_bytes": "0"}], ids=str)
async def test_records_survive_a_power_failure_of_all_brokers_whatever_their_next_settings(
    tmp_path, settings
):
    async with trio(tmp_path, **TINY_RING) as three:
        await write_journaled(three)
        disks = [await cut_power(three, broker_id) for broker_id in range(3)]
        (old_ring,) = rings_on(disks[0])
        await asyncio.gather(*(three.start(broker_id, **settings) for broker_id in range(3)))
        leader = await three.in_sync(3)
        await asyncio.sleep(3)
        assert await three.read(leader) == VALUES
        assert old_ring not in rings_on(disks[0])
        assert bool(rings_on(disks[0])) == (not settings)


async def test_a_replica_without_its_ring_copies_the_records_again(tmp_path):
    async with trio(tmp_path, **TINY_RING) as three:
        await write_journaled(three)
        own_ref = three.leader().own_ref
        disk = await cut_power(three, own_ref.broker_id)
        disk.remove(rings_on(disk)[0])
        broker = await three.start(own_ref.broker_id)
        await until(lambda: set(three.log_ends().values()) == {len(VALUES)})
        assert await three.read(await three.in_sync(3)) == VALUES
        assert broker.own_ref == own_ref


async def test_a_clean_stop_leaves_no_ring(tmp_path):
    async with trio(tmp_path, **TINY_RING) as three:
        await write_journaled(three)
        await three.stop(0)
        disk = three.made.disk(0)
        assert (rings_on(disk), tokens_on(disk)) == ([], [])


async def test_only_slow_syncs_cause_a_ring_and_a_lack_of_space_is_reported(tmp_path):
    async with trio(tmp_path) as three:
        broker, disk = three.brokers[0], three.made.disk(0)
        await asyncio.sleep(3)
        assert not rings_on(disk)
        disk.capacity = int(1.05 * (disk.capacity - disk.free_bytes()))
        for _ in range(2 * SLOW_SYNCS_FOR_RING):
            broker.flusher.group_latency.record(0.001)
        await asyncio.sleep(75)
        (problem,) = broker.problems
        assert problem.kind is Kind.JOURNAL_UNAVAILABLE
        assert "free bytes" in problem.cause

        disk.capacity = 50 << 20
        await asyncio.sleep(25)
        assert [disk.open(name).size() for name in rings_on(disk)] == [1 << 20]
        assert not list(broker.problems)


async def test_a_large_ring_is_filled_slowly_while_writes_continue(tmp_path):
    async with trio(tmp_path, journal_bytes=str(16 << 20)) as three:
        await three.made.create_topic(TOPIC, replicas=3)
        await three.in_sync(3)
        flusher, disk = three.brokers[0].flusher, three.made.disk(0)
        disk.capacity = 1 << 30
        for _ in range(2 * SLOW_SYNCS_FOR_RING):
            flusher.group_latency.record(0.001)
        await until(lambda: rings_on(disk))
        await asyncio.sleep(0.5)
        assert await three.write(*VALUES) == [0] * len(VALUES)
        assert disk.open(rings_on(disk)[0]).size() < 8 << 20
        await until(lambda: flusher.journal)


async def test_a_ring_that_keeps_filling_up_is_reported(tmp_path):
    async with trio(tmp_path, journal_bytes="16384") as three:
        await write_journaled(three)
        for _ in range(15):
            assert await three.write(bytes(20_000)) == [0]
            await asyncio.sleep(5)
        (problem,) = three.leader().problems
        assert "keeps filling up" in problem.cause


async def test_a_failed_write_replaces_the_ring_and_fails_no_client(tmp_path):
    async with trio(tmp_path, **TINY_RING) as three:
        await write_journaled(three)
        disk = three.made.disk(0)
        (old_ring,) = rings_on(disk)
        disk.fail_next("pwrite", errno.EIO, path_part=old_ring)
        assert await three.write(b"a", b"b") == [0, 0]
        await asyncio.sleep(3)
        (new_ring,) = rings_on(disk)
        assert new_ring != old_ring
