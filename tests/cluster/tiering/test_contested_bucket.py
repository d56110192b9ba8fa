"""A fresh clone removes nothing that its running original needs, and a cluster without a clone only waits.

See docs/design/tiering.md#a-newer-bucket.
"""

import asyncio

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.restore.cluster_copies import SETTLE_S, site
from tests.virtual.memory_store import MemoryStore

from strandline_broker.problems import Kind
from strandline_broker.tiering.removals import WAIT_S
from strandline_broker.tiering.stamps import POLL_INTERVAL_S
from strandline_protocol.errors import ErrorCode
from strandline_tiered.formats.keys import TopicKeys
from strandline_tiered.protocol.newest_objects import sweep_if_needed
from strandline_tiered.reading.verify import Verifier

OLD = [b"old-0", b"old-1"]


def leading(cluster):
    return cluster.partition(cluster.leader().config.broker_id)


async def offload(cluster):
    """Write two records. The bucket has the only copy of the first."""
    await cluster.create({"local.retention.bytes": "1"})
    for value in OLD:
        await cluster.produce(value)
        assert await cluster.flush()
    await until(lambda: leading(cluster).log.start_offset > 0)


async def delete_records(cluster):
    assert await leading(cluster).delete_records(len(OLD)) == len(OLD)


def holds(bucket, value):
    return any(value in content for content in bucket.objects.values())


def contests(bucket):
    return [key for key in bucket.objects if "/stamps/contested-" in key]


def contest_advice(cluster):
    problems = (problem for broker in cluster.brokers.values() for problem in broker.problems)
    return next((problem.next_step for problem in problems if problem.kind is Kind.BUCKET_CONTESTED), "")


@pytest.mark.parametrize("brokers", [1, 2])
async def test_the_original_keeps_the_records_that_a_clone_deletes_and_takes_them_back(tmp_path, brokers):
    bucket = MemoryStore()
    async with site(tmp_path, bucket, brokers=brokers) as original:
        await offload(original)
        await until(lambda: all(lease.has_waited for lease in original.brokers[0].view.leases.values()))
        before = {key for key in bucket.objects if "/stamps/" not in key}
        settings = {"brokers": brokers, "tiering_scrub_interval_ms": "20000"}
        async with site(tmp_path, bucket, backup=original.back_up(), **settings) as clone:
            await delete_records(clone)
            for number in range(9):  # the clone's manifests bury the original's
                await clone.produce(b"test-%d" % number)
                assert await clone.flush()
            await asyncio.sleep(180)
            assert "strandline.io/accept=contest-" in contest_advice(clone)
            assert not contest_advice(original)
        assert before <= bucket.objects.keys()
        assert await original.produce(b"new") == {ErrorCode.NONE}
        assert await original.values() == [*OLD, b"new"]
        for number in range(brokers):
            await original.restart(number)
        assert await original.values() == [*OLD, b"new"]

        await original.accept(original.advice())
        assert await original.flush()
        await until(lambda: not contests(bucket))
        assert await original.values() == [*OLD, b"new"]
        assert not original.advice() + contest_advice(original)
    findings = []
    await Verifier(bucket, findings.append).run()
    assert [finding for finding in findings if finding.is_damage] == []


async def test_a_dismissed_contest_does_not_return_and_the_deferred_removals_follow(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as original:
        await offload(original)
        async with site(tmp_path, bucket, backup=original.back_up()) as clone:
            await delete_records(clone)
            await asyncio.sleep(WAIT_S + SETTLE_S)
            assert holds(bucket, OLD[0])
            assert sum(key.endswith(".cluster") for key in bucket.objects) > 1

            await clone.accept(contest_advice(clone))
            assert not holds(bucket, OLD[0])
            assert sum(key.endswith(".cluster") for key in bucket.objects) == 1
            await original.restart(0)
            assert not contests(bucket)
            assert not contest_advice(clone)


async def test_a_clone_that_purges_a_topic_and_keeps_running_through_the_takeover_removes_nothing(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as original:
        await offload(original)
        async with site(tmp_path, bucket, backup=original.back_up()) as clone:
            tiering = clone.brokers[0].tiering
            (keys,) = (archiver.keys for archiver in tiering if archiver.partition is clone.partition(0))
            assert await sweep_if_needed(tiering.store, TopicKeys(*keys[:3]))
            await asyncio.sleep(WAIT_S + SETTLE_S)
            await original.accept(original.advice())
            await asyncio.sleep(2 * POLL_INTERVAL_S)
            assert clone.advice()
        assert holds(bucket, OLD[0])
        assert await original.values() == OLD


async def test_removals_wait_after_all_brokers_were_down_but_the_log_start_does_not(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as cluster:
        await offload(cluster)
        await cluster.restart(0)
        await delete_records(cluster)
        assert await cluster.flush()
        await asyncio.sleep(WAIT_S - 2 * SETTLE_S)
        assert holds(bucket, OLD[0])
        await asyncio.sleep(2 * SETTLE_S)
        assert not holds(bucket, OLD[0])
        assert not list(cluster.brokers[0].problems)


async def test_neither_a_new_cluster_nor_a_rolling_restart_waits(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket, brokers=2) as cluster:
        await offload(cluster)
        for number in (0, 1):
            await cluster.restart(number)
        await delete_records(cluster)
        await asyncio.sleep(2)
        assert not holds(bucket, OLD[0])
