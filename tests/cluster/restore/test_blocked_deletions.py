"""DeleteRecords waits for a restore point, and postpones it once if a long transaction blocks the point."""

import asyncio

import pytest
from tests.harness.brokers.in_process import now, until
from tests.harness.points.cluster import Failing, source
from tests.harness.txn.cluster import leader_of

from strandline_broker.backup.cuts.frozen import MAX_BLOCKED_DELETION_S


async def start_point(cluster):
    """Return the task that takes a point, and the partition once it is frozen."""
    taking = asyncio.ensure_future(cluster.take_point())
    partition = (await leader_of(cluster.three, "t")).partition("t", 0)
    await until(lambda: partition.tier.frozen_at is not None)
    return taking, partition


@pytest.mark.parametrize(("open_for_s", "is_postponed"), [(10, False), (25, True)])
async def test_delete_records_postpones_a_point_only_behind_a_long_transaction(
    tmp_path, open_for_s, is_postponed
):
    async with source(tmp_path) as cluster:
        await cluster.create("t")
        await cluster.write("t", b"deleted", b"kept")
        producer = await cluster.producer()
        await producer.send("t", b"open")
        began = now()
        taking, _ = await start_point(cluster)
        deleting = asyncio.ensure_future(cluster.delete_records("t", 1))
        await asyncio.sleep(open_for_s)
        assert deleting.done() == is_postponed
        await producer.end()
        await deleting
        assert not (await taking).uncovered
        assert (now() - began > open_for_s + 5) == is_postponed


async def delete_behind_transaction(partition, producer, offset):
    """Delete records during the next attempt, and return whether that succeeded before the open transaction ended."""
    await until(lambda: partition.tier.frozen_at is not None)
    deleting = asyncio.ensure_future(partition.delete_records(offset))
    await asyncio.sleep(MAX_BLOCKED_DELETION_S + 5)
    has_succeeded = deleting.done()
    await producer.end()
    await producer.completed()
    assert await deleting == offset
    return has_succeeded


# The topic's leader is the writer in one of these cases, and responds over the network in the others.
@pytest.mark.parametrize("index", range(3))
async def test_repeated_deletions_postpone_each_point_once_and_leave_it_complete(tmp_path, index):
    async with source(tmp_path) as cluster:
        await cluster.create("t", partitions=3)
        await cluster.write("t", b"a", b"b", b"c", b"d", index=index)
        partition = (await leader_of(cluster.three, "t", index)).partition("t", index)
        producer = await cluster.producer()
        for offset in (1, 3):
            await producer.send("t", b"first", index=index)
            previous = cluster.state.name
            cluster.writer.cuts.writer.request()
            assert await delete_behind_transaction(partition, producer, offset)
            await producer.send("t", b"second", index=index)
            assert not await delete_behind_transaction(partition, producer, offset + 1)
            await until(lambda previous=previous: cluster.state.name != previous)
            assert not cluster.state.uncovered
        # The deletion of `d` came after the last point.
        assert (await cluster.restore()).values("t", index) == [b"d", b"first", b"second", b"first"]


async def test_delete_records_does_not_shorten_the_wait_for_a_failing_bucket(tmp_path):
    async with source(tmp_path) as cluster:
        await cluster.create("t")
        await cluster.write("t", b"deleted", b"kept")
        cluster.faulty.plan = Failing(".seg")
        taking, partition = await start_point(cluster)
        deleting = asyncio.ensure_future(partition.delete_records(1))
        for _ in range(2 * int(MAX_BLOCKED_DELETION_S)):
            await asyncio.sleep(1)
            assert partition.tier.frozen_at is not None
        cluster.faulty.plan = None
        assert await deleting == 1
        assert not (await taking).uncovered
