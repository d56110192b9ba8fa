"""DeleteRecords waits for a restore point, but not for a long transaction that blocks the point."""

import asyncio

import pytest
from tests.harness.in_process import now, run, until
from tests.harness.points.cluster import Failing, source
from tests.harness.txn.cluster import leader_of

from strandline_broker.tiering.points.cuts import MAX_BLOCKED_DELETION_S


async def start_point(cluster):
    """Return the task that takes a point, and the partition once it is frozen."""
    taking = asyncio.ensure_future(cluster.take_point())
    partition = (await leader_of(cluster.three, "t")).partition("t", 0)
    await until(lambda: partition.tier.frozen_at is not None)
    return taking, partition


@pytest.mark.parametrize(("open_for_s", "is_postponed"), [(10, False), (25, True)])
def test_delete_records_postpones_a_point_only_behind_a_long_transaction(tmp_path, open_for_s, is_postponed):
    async def test():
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

    run(test())


def test_delete_records_does_not_shorten_the_wait_for_a_failing_bucket(tmp_path):
    async def test():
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

    run(test())
