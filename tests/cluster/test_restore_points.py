"""Restore points on three real brokers, and restores to them."""

import asyncio

import pytest
from tests.harness.in_process import eventually, now, run, until
from tests.harness.points.cluster import SMALL_SEGMENTS, source
from tests.harness.points.hazards import HAZARDS, numbers
from tests.harness.txn.cluster import leader_of

from strandline_broker.cluster.model import CLUSTER, PARTITION_SET
from strandline_broker.monitoring.metrics import MetricsRegistry, take_snapshot
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_broker.tiering.points.messages import Request, Step
from strandline_broker.wire.apis import RESTORE_POINT_KEY
from strandline_tiered.keys import PointName
from strandline_tiered.verify import Verifier


@pytest.mark.parametrize("name", HAZARDS)
def test_the_hazard_does_not_occur(name, tmp_path):
    run(HAZARDS[name].scenario(tmp_path))


def metrics(cluster):
    return MetricsRegistry().render(take_snapshot(cluster.three.brokers[0]))


def test_a_large_object_is_cut_in_its_second_block_and_passes_a_deep_verification(tmp_path):
    async def test():
        async with source(tmp_path) as cluster:
            values = [bytes([number]) * 50_000 for number in range(30)]
            await cluster.create("t")
            await cluster.write("t", *values[:25])
            cluster.once_before(Step.COLLECT, lambda: cluster.write("t", *values[25:]))
            await cluster.take_point()
            bucket, findings = cluster.lose(), []
            restored = await cluster.restore(bucket)
            assert restored.values("t") == values[:25]
            assert restored.status["point"]["offsetsLeftBehind"] == 5
            assert f"Keep the prefix {cluster.cluster_id}/" in restored.status["warnings"][0]
            await Verifier(bucket, findings.append, log_check=BatchCheck).run()
            assert [finding for finding in findings if finding.is_damage] == []

    run(test())


def test_points_begin_with_the_first_transaction(tmp_path):
    async def test():
        async with source(tmp_path, interval_s=None) as cluster:

            async def status():
                return (await cluster.store.get(CLUSTER, "test"))["status"].get("restorePoint", {})

            await cluster.create("t", config=SMALL_SEGMENTS)
            await cluster.write("t", *numbers(0, 10))
            await until(lambda: cluster.keys(".seg"))
            first = min(cluster.keys(".seg"))
            await cluster.delete_records("t", 8)
            await until(lambda: first not in cluster.memory.objects)
            assert (cluster.keys("/points/"), await status()) == (set(), {})
            assert b"strandline_restore_point" not in metrics(cluster)
            restored = await cluster.restore()
            assert "point" not in restored.status
            assert any("never stored a restore point" in text for text in restored.status["warnings"])

            await cluster.producer()
            shown = await eventually(status, lambda found: "time" in found)
            assert shown["message"] == f"if everything is lost now, a restore returns to {shown['time']}"
            await asyncio.sleep(3)
            age_s = cluster.state.age_ms(cluster.three.made.machines.clock.now_ms()) / 1000
            assert age_s >= 3
            assert f"strandline_restore_point_age_seconds {age_s}\n".encode() in metrics(cluster)
            assert b"strandline_restore_point_interval_seconds 600.0" in metrics(cluster)
            warnings = (await cluster.restore(target="Newest")).status["warnings"]
            assert any("transactions may be split" in text and shown["time"] in text for text in warnings)

    run(test())


def test_turning_points_off_withdraws_the_last_one(tmp_path):
    async def test():
        async with source(tmp_path) as cluster:
            for broker_id in range(3):
                await cluster.three.stop(broker_id)
                await cluster.three.start(broker_id, tiering_restore_point_interval_ms="0")
            await until(lambda: not cluster.state.protects)
            assert (cluster.state.interval_ms, cluster.state.name) == (0, ())
            await until(lambda: len(cluster.keys("/points/")) == 1)
            assert "turned off" in (await cluster.restore()).status["message"]

    run(test())


def test_a_writer_that_stops_in_the_hold_delays_commits_by_one_second_and_no_other_request(tmp_path):
    async def test():
        async with source(tmp_path) as cluster:
            await cluster.create("t")
            committer, aborter = await cluster.producer("a"), await cluster.producer("b")
            holding = asyncio.Event()

            async def hang():
                holding.set()
                await asyncio.Event().wait()

            cluster.once_before(Step.OFFSETS, hang)
            cluster.writer.points.writer.request()
            await holding.wait()
            began = now()
            await committer.send("t", b"a")
            await aborter.send("t", b"b")
            await aborter.end(commit=False)
            assert now() - began < 0.5
            await committer.end()
            assert 0.9 < now() - began < 1.1
            await cluster.delete_records("t", 1)

    run(test())


def test_a_topic_whose_partition_set_vanishes_is_uncovered_and_not_restored_empty(tmp_path):
    async def test():
        async with source(tmp_path, interval_s=10) as cluster:
            await cluster.create("t")
            await cluster.write("t", b"0")
            await cluster.take_point()
            (part,) = (await leader_of(cluster.three, "t")).view.topics["t"].slices
            await cluster.three.made.stop_controller()
            await cluster.store.delete_if(PARTITION_SET, part.name, uid=part.uid)
            view = cluster.writer.view
            await until(lambda: "PartitionSet is missing" in view.state.restore_point)
            restored = await cluster.restore()
            assert restored.values("t") == [b"0"]
            assert restored.status["point"]["uncovered"] == ["its PartitionSet is missing: t:0"]

    run(test())


@pytest.mark.parametrize("suffix", [".point", ".part"])
def test_a_damaged_point_stalls_the_restore(suffix, tmp_path):
    async def test():
        async with source(tmp_path) as cluster:
            bucket, key = cluster.lose(), max(cluster.keys(suffix))
            bucket.objects[key] = bucket.objects[key][:-1] + b"?"
            status = (await cluster.restore(bucket)).status
            assert status["phase"] == "Stalled"
            assert key in status["message"]
            assert (await cluster.restore(bucket, "Newest")).status["phase"] == "Completed"

    run(test())


def test_clients_cannot_hold_commits(tmp_path):
    async def test():
        async with source(tmp_path) as cluster:
            broker = cluster.three.brokers[0]
            reader, writer = await cluster.three.made.machines.connect(
                *broker.server.address("PLAINTEXT"), None
            )
            frame = RESTORE_POINT_KEY.to_bytes(2) + bytes(8) + Request(Step.PREPARE, PointName(9, 9)).encode()
            writer.write(len(frame).to_bytes(4) + frame)
            assert await reader.read(1) == b""
            await cluster.take_point()

    run(test())
