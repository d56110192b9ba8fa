"""A restore point spreads the rolls of its logs over time."""

import asyncio
from itertools import pairwise

import pytest
from tests.harness.brokers.in_process import now, until
from tests.harness.log.managers import logs_by_key
from tests.harness.points.cluster import source
from tests.harness.txn.cluster import leader_of
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.backup.cuts.messages import Step
from strandline_broker.backup.points import partitions as point_partitions
from strandline_operator.controller.bucket.flush import request_flush


async def write_to_all(cluster, partitions):
    """Create a topic with a record in each partition, and return the logs of the broker that leads the last one."""
    await cluster.create("t", partitions=partitions, replicas=1)
    await asyncio.gather(*(cluster.write("t", b"value", index=index) for index in range(partitions)))
    leader = await leader_of(cluster.three, "t", partitions - 1)
    return [log for (topic, _), log in sorted(logs_by_key(leader.logs).items()) if topic == "t"]


def delay_turns(monkeypatch, delay_s):
    queue_rolls = point_partitions.PointPartitions._queue_rolls

    def queue_after_a_gap(self, *arguments):
        self._tiering.pacer.add(self, "first", lambda: None, delay_s)
        queue_rolls(self, *arguments)

    monkeypatch.setattr(point_partitions.PointPartitions, "_queue_rolls", queue_after_a_gap)


def roll_times_ms(logs):
    assert all(len(log.segments) == 2 for log in logs)
    return [log.active.created_ms for log in logs]


async def test_a_point_spreads_its_rolls_over_30_s_keeps_neighbours_apart_and_covers_all(tmp_path):
    async with source(tmp_path) as cluster:
        logs = await write_to_all(cluster, 200)
        assert not (await cluster.take_point()).uncovered
        times_ms = roll_times_ms(logs)
        # Neighbours are often equally busy, so they must not roll one after the other.
        assert min(abs(right - left) for left, right in pairwise(times_ms)) >= 2_000
        times_ms.sort()
        assert 29_000 <= times_ms[-1] - times_ms[0] <= 30_000
        assert min(later - earlier for earlier, later in pairwise(times_ms)) >= 400


async def test_every_point_rolls_in_the_same_order(tmp_path):
    async with source(tmp_path) as cluster:
        logs = await write_to_all(cluster, 18)
        await cluster.take_point()
        logs.sort(key=lambda log: log.active.created_ms)
        await asyncio.gather(*(cluster.write("t", b"value", index=index) for index in range(18)))
        await cluster.take_point()
        assert all(log.active.base_offset == 2 for log in logs)
        assert all(left.active.created_ms < right.active.created_ms for left, right in pairwise(logs))


@pytest.mark.parametrize(("is_flush", "shortest_ms", "longest_ms"), [(False, 1000, 2000), (True, 0, 100)])
async def test_a_short_interval_raises_the_pace_and_a_flush_has_none(
    tmp_path, is_flush, shortest_ms, longest_ms
):

    async with source(tmp_path, interval_s=8) as cluster:
        logs = await write_to_all(cluster, 45)
        if is_flush:
            await until(lambda: cluster.writer.cuts.writer.flush_problem("flush") is None)
        else:
            await cluster.take_point()
        times_ms = roll_times_ms(logs)
        assert shortest_ms <= max(times_ms) - min(times_ms) <= longest_ms


def test_a_flush_does_not_wait_for_the_turns_of_a_running_point(tmp_path, monkeypatch):
    delay_turns(monkeypatch, 100)

    async def test():
        async with source(tmp_path) as cluster:
            await write_to_all(cluster, 3)
            taking = asyncio.ensure_future(cluster.take_point())
            await asyncio.sleep(5)
            assert not taking.done()
            async with asyncio.timeout(15):
                assert (await request_flush(cluster.store, "test", "flush")).is_complete
            assert not (await taking).uncovered

    run_on_virtual_time(test())


def test_delete_records_does_not_wait_for_its_turn_but_retention_does(tmp_path, monkeypatch):
    delay_turns(monkeypatch, 40)

    async def test():
        async with source(tmp_path) as cluster:
            await write_to_all(cluster, 2)
            deleted = (await leader_of(cluster.three, "t", 0)).partition("t", 0)
            expired = (await leader_of(cluster.three, "t", 1)).partition("t", 1)
            taking = asyncio.ensure_future(cluster.take_point())
            await asyncio.sleep(5)
            expired.request_log_start(1)
            async with asyncio.timeout(5):
                assert await deleted.delete_records(1) == 1
            assert len(expired.log.segments) == 1
            assert not (await taking).uncovered

    run_on_virtual_time(test())


def test_a_transaction_that_a_late_roll_includes_gets_the_whole_wait(tmp_path, monkeypatch):
    monkeypatch.setattr(point_partitions, "MAX_BLOCKED_S", 1.0)

    async def test():
        async with source(tmp_path) as cluster:
            producer = await cluster.producer()
            logs = await write_to_all(cluster, 30)
            cluster.once_before(Step.COLLECT, lambda: producer.send("t", b"after the cut", index=29))
            began = now()
            taking = asyncio.ensure_future(cluster.take_point())
            await until(lambda: len(logs[-1].segments) == 2)
            await asyncio.sleep(0.5)
            await producer.end()
            assert not (await taking).uncovered
            assert now() - began < 10, "the first attempt has failed"

    run_on_virtual_time(test())
