"""A cluster gets its restore points and flushes while topics are created and deleted, and while leaders change."""

import asyncio
import itertools
from dataclasses import replace

import pytest
from tests.harness.brokers.in_process import now, until
from tests.harness.points.cluster import Failing, source
from tests.harness.points.hazards import in_background
from tests.harness.txn.cluster import create, delete, undelete

from strandline_broker.backup.cuts.messages import Step
from strandline_broker.backup.points.partitions import PIECES_AFTER_S, PointPartitions
from strandline_cluster.bucket.flush import report_of
from strandline_cluster.model import PARTITION_SET
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.stores.patches import patch_partitions
from strandline_operator.controller.bucket.flush import request_flush


async def write_to_all(cluster, topic, partitions):
    await asyncio.gather(*(cluster.write(topic, b"value", index=index) for index in range(partitions)))


async def move_leader(cluster, topic, index):
    """Elect the next replica. A partition with one replica only gets a new leader epoch."""
    view = cluster.three.made.controller.view
    (part,) = view.topics[topic].slices
    old = part.partitions[index]
    leader = old.replicas[(old.replicas.index(old.leader) + 1) % len(old.replicas)]
    new = replace(
        old,
        leader=leader,
        leader_incarnation=cluster.three.brokers[leader].tiering.incarnation,
        leader_epoch=old.leader_epoch + 1,
        partition_epoch=old.partition_epoch + 1,
    )
    tests, operations = patch_partitions(part, {index: new})
    await cluster.store.patch_if(PARTITION_SET, part.name, uid=part.uid, tests=tests, operations=operations)


def slow_down_uploads(monkeypatch, *, only_paced=False):
    """Let each attempt upload for longer than a flush may be blocked, as with many partitions."""
    upload = PointPartitions.upload

    async def slow_upload(self, interval_s, *, is_paced, **options):
        if is_paced or not only_paced:
            await asyncio.sleep(20)
        await upload(self, interval_s, is_paced=is_paced, **options)

    monkeypatch.setattr(PointPartitions, "upload", slow_upload)


@pytest.mark.parametrize("grace", ["0s", "1h"])
async def test_a_topic_that_is_deleted_before_its_turn_does_not_postpone_the_point(tmp_path, grace):
    async with source(tmp_path) as cluster:
        await cluster.create("kept")
        await create(cluster.three, "t", partitions=3, grace=grace)
        before = await cluster.take_point()
        await cluster.write("kept", b"value")
        await write_to_all(cluster, "t", 3)
        cluster.once_before(Step.COLLECT, lambda: delete(cluster.three, "t"))
        assert (await cluster.take_point()).name.sequence == before.name.sequence + 1
        assert (cluster.state.uncovered, cluster.state.uncovered_count) == ((), 0)
        restored = await cluster.restore()
        assert restored.values("kept") == [b"value"]
        assert "1 topic that did not come back" in restored.status["message"]
        if grace != "0s":
            await undelete(cluster.three, "t", partitions=3)
            await asyncio.sleep(3)
            assert (await cluster.restore()).status["point"]["uncoveredCount"] == 3


async def test_a_flush_outlasts_a_leader_change_during_its_point(tmp_path, monkeypatch):
    async with source(tmp_path) as cluster:
        await cluster.create("t")
        slow_down_uploads(monkeypatch)
        cluster.once_before(Step.CUT, lambda: move_leader(cluster, "t", 0))
        status = await request_flush(cluster.store, "test", "flush")
        assert status.is_complete, status.reasons
        assert not cluster.state.uncovered


@pytest.mark.parametrize("has_new_writer", [False, True])
async def test_a_flush_does_not_report_past_failures_while_its_point_uploads(
    tmp_path, monkeypatch, has_new_writer
):
    async with source(tmp_path) as cluster:
        await cluster.create("t", partitions=3)  # only the reports of leaders count
        cluster.faulty.plan = Failing(".part")
        flushing = asyncio.ensure_future(request_flush(cluster.store, "test", "flush"))
        view = cluster.writer.view
        await until(lambda: any(report_of(lease).problems for lease in view.leases.values()))
        cluster.faulty.plan = None
        slow_down_uploads(monkeypatch)
        if has_new_writer:
            await move_leader(cluster, CONSUMER_OFFSETS, 0)
        status = await flushing
        assert status.is_complete, status.reasons


async def test_a_flush_replaces_a_paced_attempt_that_it_has_not_uploaded(tmp_path, monkeypatch):
    async with source(tmp_path) as cluster:
        slow_down_uploads(monkeypatch, only_paced=True)
        cluster.writer.cuts.writer.request()
        assert (await request_flush(cluster.store, "test", "flush", timeout_s=8)).is_complete


@pytest.mark.parametrize(("topic", "index"), [("t", 44), (CONSUMER_OFFSETS, 0)])
async def test_a_complete_point_fits_between_leader_changes(tmp_path, topic, index):
    async with source(tmp_path, interval_s=40) as cluster:
        await cluster.create("t", partitions=45, replicas=1)
        before = await cluster.take_point()
        await write_to_all(cluster, "t", 45)
        await asyncio.sleep(35)

        async def keep_moving():
            while True:
                await write_to_all(cluster, "t", 45)
                await move_leader(cluster, topic, index)
                await asyncio.sleep(4)

        async with in_background(keep_moving()), asyncio.timeout(20):
            await until(lambda: cluster.state.name > before.name)
        assert not cluster.state.uncovered


async def test_points_and_flushes_succeed_while_topics_and_leaders_keep_changing(tmp_path):
    async with source(tmp_path) as cluster:
        await cluster.create("t", partitions=6)

        async def keep_changing():
            for number in itertools.count():
                name = f"brief-{number}"
                await create(cluster.three, name, partitions=3, grace="0s")
                await write_to_all(cluster, name, 3)
                await write_to_all(cluster, "t", 6)
                await asyncio.sleep(1)
                await move_leader(cluster, "t", number % 6)
                await asyncio.sleep(1)
                await delete(cluster.three, name)

        async with in_background(keep_changing()):
            for number in range(4):
                cluster.writer.cuts.writer.request()
                began, before = now(), cluster.state.name
                status = await request_flush(cluster.store, "test", f"flush-{number}")
                assert status.is_complete, status.reasons
                assert now() - began < 15
                assert cluster.state.name > before
                assert not cluster.state.uncovered


@pytest.mark.parametrize("failure_s", [3, 60], ids=["waits", "stores pieces"])
async def test_a_point_does_not_name_a_rebuilt_manifest_before_it_is_stored(tmp_path, failure_s):
    async with source(tmp_path, tiering_tail_interval_ms="2000") as cluster:
        await cluster.create("t")
        await cluster.write("t", b"value")
        await cluster.take_point()
        newest_manifest = max(key for key in cluster.keys("/topics/t-") if key.endswith(".manifest"))
        cluster.memory.objects[newest_manifest] = b"damaged"
        cluster.faulty.plan = Failing(".manifest")
        await move_leader(cluster, "t", 0)
        await asyncio.sleep(1)
        taking = asyncio.ensure_future(cluster.take_point())
        await asyncio.sleep(failure_s)
        cluster.faulty.plan = None
        point = await taking
        assert (await cluster.restore()).values("t") == [b"value"]
        assert not point.uncovered
        assert bool(point.pieces) == (failure_s > PIECES_AFTER_S)
