"""Restore points on three real brokers, and restores to them."""

import asyncio

import pytest
from tests.harness.brokers.in_process import eventually, now, until
from tests.harness.brokers.trio import patch_spec
from tests.harness.points.cluster import KEEP, SMALL_SEGMENTS, Failing, source
from tests.harness.points.hazards import HAZARDS, numbers
from tests.harness.txn.cluster import delete, leader_of
from tests.virtual.faulty_store import Kind
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.backup.cuts.messages import Request, Step
from strandline_broker.backup.points.deletions import PinKeeper
from strandline_broker.backup.writer.terms import Terms
from strandline_broker.monitoring.metrics import MetricsRegistry, take_snapshot
from strandline_broker.problems import Tier
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_broker.tiering.removals import WAIT_S
from strandline_cluster.bucket import restore_points
from strandline_cluster.model import CLUSTER, PARTITION_SET, TOPIC
from strandline_operator.clusters.deletion import flush_before_deletion
from strandline_operator.controller.bucket.flush import request_flush
from strandline_protocol.apis import CUT_KEY
from strandline_tiered.formats.keys import PointName
from strandline_tiered.reading.verify import Verifier


@pytest.mark.parametrize("name", HAZARDS)
def test_the_hazard_does_not_occur(name, tmp_path):
    run_on_virtual_time(HAZARDS[name].scenario(tmp_path))


def metrics(cluster):
    return MetricsRegistry().render(take_snapshot(cluster.three.brokers[0]))


async def test_a_large_object_is_cut_in_its_second_block_and_passes_a_deep_verification(tmp_path):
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
        assert restored.status["message"].startswith(
            f"Records written after {restored.status['point']['time']} are missing"
        )
        assert f"Keep the prefix {cluster.cluster_id}/" in restored.status["warnings"][0]
        await Verifier(bucket, findings.append, log_check=BatchCheck).run()
        assert [finding for finding in findings if finding.is_damage] == []


async def test_points_begin_with_the_first_transaction(tmp_path):
    async with source(tmp_path, interval_s=None) as cluster:
        await cluster.create("t", config=SMALL_SEGMENTS)
        await cluster.write("t", *numbers(0, 10))
        await until(lambda: cluster.keys(".seg"))
        first = min(cluster.keys(".seg"))
        await cluster.delete_records("t", 8)
        await until(lambda: first not in cluster.memory.objects)
        assert (cluster.keys("/points/"), await cluster.status()) == (set(), {})
        assert b"strandline_restore_point" not in metrics(cluster)
        restored = await cluster.restore()
        assert "point" not in restored.status
        assert any("has no restore point" in text for text in restored.status["warnings"])

        await cluster.producer()
        shown = await eventually(cluster.status, lambda found: "time" in found)
        assert shown["message"] == f"if everything is lost now, a restore returns to {shown['time']}"
        await asyncio.sleep(3)
        age_s = cluster.state.age_ms(cluster.three.made.machines.clock.now_ms()) / 1000
        assert age_s >= 3
        assert f"strandline_restore_point_age_seconds {age_s}\n".encode() in metrics(cluster)
        assert b"strandline_restore_point_interval_seconds 600.0" in metrics(cluster)
        warnings = (await cluster.restore(target="Newest")).status["warnings"]
        assert any("transactions may be split" in text and shown["time"] in text for text in warnings)


async def test_turning_points_off_withdraws_the_last_one(tmp_path):
    async with source(tmp_path) as cluster:
        await cluster.create("t")
        producer = await cluster.producer()  # Without transactions, a restore needs no point.
        await producer.send("t", b"a")
        await producer.end()
        for broker_id in range(3):
            await cluster.three.stop(broker_id)
            await cluster.three.start(broker_id, tiering_restore_point_interval_ms="0")
        await until(lambda: not cluster.state.protects)
        assert (cluster.state.interval_ms, cluster.state.name) == (0, ())
        await asyncio.sleep(WAIT_S)  # the restarts were too quick for any broker to skip the wait
        await until(lambda: len(cluster.keys("/points/")) == 1)
        assert "turned off" in (await cluster.restore()).status["message"]


async def test_a_writer_that_stops_in_the_hold_delays_commits_by_one_second_and_no_other_request(tmp_path):
    async with source(tmp_path) as cluster:
        await cluster.create("t")
        committer, aborter = await cluster.producer("a"), await cluster.producer("b")
        holding = asyncio.Event()

        async def hang():
            holding.set()
            await asyncio.Event().wait()

        cluster.once_before(Step.OFFSETS, hang)
        cluster.writer.cuts.writer.request()
        await holding.wait()
        began = now()
        await committer.send("t", b"a")
        await aborter.send("t", b"b")
        await aborter.end(commit=False)
        assert now() - began < 0.5
        await committer.end()
        assert 0.9 < now() - began < 1.1
        await cluster.delete_records("t", 1)


async def test_a_topic_whose_partition_set_vanishes_is_uncovered_and_not_restored_empty(tmp_path):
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


@pytest.mark.parametrize("has_point", [False, True])
async def test_turning_points_off_ends_the_wait_for_a_bucket_that_denies_them(has_point, tmp_path):
    async with source(tmp_path, interval_s=600 if has_point else None) as cluster:
        cluster.faulty.plan = Failing("/points/", Kind.REFUSED)
        await cluster.producer()
        await until(lambda: cluster.state.protects)
        await cluster.create("t")
        await cluster.write("t", b"0")
        status = await request_flush(cluster.store, "test", "denied", blocked_timeout_s=6)
        assert "no restore point can be taken" in status.problems[0]
        await cluster.delete_records("t", 1)
        await asyncio.sleep(3)
        assert cluster.keys(".seg")

        await restart(cluster, tiering_restore_point_interval_ms="0", tiering_scrub_interval_ms="2000")
        await asyncio.sleep(WAIT_S)  # all brokers were down
        assert (await request_flush(cluster.store, "test", "off")).is_complete
        await until(lambda: not cluster.keys(".seg"))
        assert cluster.keys("/points/") == set()


async def test_parts_without_a_point_stall_the_restore_only_if_a_point_was_stored(tmp_path):
    async with source(tmp_path, interval_s=None) as cluster:
        cluster.faulty.plan = Failing(".point")
        await cluster.producer()
        await until(lambda: cluster.keys(".part"))
        assert await damage_in(cluster.memory) == []

        cluster.faulty.plan = None
        await until(lambda: cluster.state.name)
        for _ in ("the first point", "a later point"):
            await asyncio.sleep(1)
            bucket, (key,) = cluster.lose(), cluster.keys(".point")
            del bucket.objects[key]
            status = (await cluster.restore(bucket)).status
            assert status["phase"] == "Stalled"
            assert "the .point object is missing" in status["message"]
            await cluster.take_point()


async def test_a_partition_whose_manifest_has_vanished_is_not_restored_empty_in_silence(tmp_path):
    async with source(tmp_path) as cluster:
        await cluster.create("t", partitions=2)
        await cluster.write("t", b"0", index=1)
        await cluster.take_point()
        bucket = cluster.lose()
        for key in cluster.keys(".manifest"):
            del bucket.objects[key]
        assert (await cluster.restore(bucket)).status["phase"] == "Stalled"
        warnings = (await cluster.restore(bucket, "Newest")).status["warnings"]
        assert any("segments but no partition manifest" in text and "(t-1)" in text for text in warnings)


@pytest.mark.parametrize("suffix", [".point", ".part"])
async def test_a_damaged_point_stalls_the_restore(suffix, tmp_path):
    async with source(tmp_path) as cluster:
        bucket, key = cluster.lose(), min(cluster.keys(suffix))
        bucket.objects[key] = bucket.objects[key][:-1] + b"?"
        status = (await cluster.restore(bucket)).status
        assert status["phase"] == "Stalled"
        assert key in status["message"]
        assert (await cluster.restore(bucket, "Newest")).status["phase"] == "Completed"


async def damage_in(bucket):
    findings = []
    await Verifier(bucket, findings.append).run()
    return [finding for finding in findings if finding.is_damage]


async def restart(cluster, **settings):
    """Restart the brokers one at a time."""
    for broker_id in range(3):
        await cluster.three.stop(broker_id)
        await cluster.three.start(broker_id, **settings)


@pytest.mark.parametrize(
    ("suffix", "is_missing"),
    [
        (".point", False),
        (".point", True),
        (".part", False),
        (".part", True),
        (".manifest", False),
        (".seg", True),
    ],
)
async def test_the_scrub_retracts_and_replaces_an_unusable_point(suffix, is_missing, tmp_path):
    async with source(tmp_path, tiering_scrub_interval_ms="2000") as cluster:
        await cluster.create("t")
        await cluster.write("t", b"0")
        await cluster.take_point()
        key = max(cluster.keys(suffix))
        # From now on, only the point needs the partition's objects.
        await cluster.delete_records("t", 1)
        await asyncio.sleep(3)
        await eventually(cluster.status, lambda found: "time" in found)

        cluster.faulty.plan = Failing(".part")
        intact = cluster.memory.objects.pop(key)
        if not is_missing:
            cluster.memory.objects[key] = intact[:-1] + b"?"
        (finding,) = await damage_in(cluster.memory)
        assert "restore point" in finding.meaning
        shown = await eventually(cluster.status, lambda found: "time" not in found)
        assert shown["message"].startswith("there is no restore point")

        cluster.faulty.plan = None
        await eventually(cluster.status, lambda found: "time" in found)
        assert cluster.writer.tiering.problems.repairs[Tier.BUCKET] == 1
        assert "point" in (await cluster.restore()).status


async def test_a_topic_that_is_purged_after_the_point_is_no_damage_but_limits_the_verdict(tmp_path):
    async with source(tmp_path) as cluster:
        await cluster.create("kept", "t")
        await patch_spec(cluster.store, TOPIC, "t", "deletionPolicy", "Delete")
        await patch_spec(cluster.store, TOPIC, "t", "deletionGracePeriod", "0s")
        await cluster.write("t", b"0")
        await cluster.take_point()
        await delete(cluster.three, "t")
        await until(lambda: not cluster.keys(".seg"))
        assert await damage_in(cluster.memory) == []
        assert "except in 1 topic that did not come back" in (await cluster.restore()).status["message"]


@pytest.mark.parametrize("interval_ms", [1, 7 * 24 * 3_600_000])
async def test_a_changed_interval_applies_at_once_and_works_at_its_limits(interval_ms, tmp_path):
    async with source(tmp_path) as cluster:
        await cluster.create("t")
        await restart(cluster, tiering_restore_point_interval_ms=str(interval_ms))
        await until(lambda: cluster.state.interval_ms == max(interval_ms, 1000))
        producer = await cluster.producer()
        await producer.send("t", b"0")
        await producer.end()
        point = await cluster.take_point()
        assert point.expires_at_ms > point.taken_at_ms + 2 * interval_ms
        assert (await cluster.restore()).values("t") == [b"0"]


async def test_deletions_continue_if_attempts_follow_each_other_faster_than_the_watch(tmp_path, monkeypatch):
    async with source(tmp_path, interval_s=1) as cluster:
        monkeypatch.setattr(PinKeeper, "_update", lambda _: asyncio.sleep(0))
        await cluster.create("t")
        await cluster.write("t", b"0")
        await cluster.take_point()
        await cluster.delete_records("t", 1)
        await until(lambda: not cluster.keys(".seg"))


async def test_deletions_continue_on_a_broker_that_leads_only_a_topic_that_opted_out(tmp_path):
    async with source(tmp_path) as cluster:
        await cluster.create("t", replicas=1)
        await cluster.write("t", b"0")
        await cluster.take_point()
        await patch_spec(cluster.store, TOPIC, "t", "config", KEEP | {"remote.log.copy.disable": "true"})
        # The restart moves all other leaderships away.
        broker_id = (await leader_of(cluster.three, "t")).config.broker_id
        await cluster.three.stop(broker_id)
        await cluster.three.start(broker_id)
        await cluster.delete_records("t", 1)
        await asyncio.sleep(1)
        assert cluster.keys(".seg")
        await cluster.take_point()
        await until(lambda: not cluster.keys(".seg"))


def test_the_status_promises_no_point_that_no_broker_keeps(tmp_path, monkeypatch):
    async def shows(cluster, text):
        return await eventually(cluster.status, lambda found: text in found.get("message", ""))

    async def test():
        async with source(tmp_path, interval_s=2) as cluster:
            await patch_spec(cluster.store, CLUSTER, "test", "bootstrap", {"recoveryTarget": "Newest"})
            await shows(cluster, "only if you set spec.bootstrap.recoveryTarget to Point")

            # From now on no broker acts as the writer.
            monkeypatch.setattr(Terms, "current", lambda _: None)
            monkeypatch.setattr(restore_points, "MIN_LIFETIME_MS", 0)
            assert "time" not in await shows(cluster, "has expired")

    run_on_virtual_time(test())


async def test_the_flush_of_a_deleted_cluster_stores_a_point(tmp_path):
    async with source(tmp_path) as cluster:
        await cluster.create("t", "deleted")
        producer = await cluster.producer()
        await producer.send("t", b"0")
        await producer.send("deleted", b"0")
        await producer.end()
        await patch_spec(cluster.store, TOPIC, "deleted", "deletionPolicy", "Delete")
        await delete(cluster.three, "deleted")
        before, began = max(cluster.keys(".point")), now()
        uid = (await cluster.store.get(CLUSTER, "test"))["metadata"]["uid"]
        finalizer = {"op": "add", "path": "/metadata/finalizers", "value": ["strandline.io/cluster"]}
        await cluster.store.patch_if(CLUSTER, "test", uid=uid, tests=[], operations=[finalizer])
        await cluster.three.made.stop_controller()
        await cluster.store.delete_if(CLUSTER, "test", uid=uid)
        assert (await flush_before_deletion(cluster.store, "test")).reason == "Flushed"
        assert now() - began < 10
        assert max(cluster.keys(".point")) > before
        assert (await cluster.restore()).values("t") == [b"0"]


async def test_clients_cannot_hold_commits(tmp_path):
    async with source(tmp_path) as cluster:
        broker = cluster.three.brokers[0]
        reader, writer = await cluster.three.made.machines.connect(*broker.server.address("PLAINTEXT"), None)
        frame = CUT_KEY.to_bytes(2) + bytes(8) + Request(Step.PREPARE, PointName(9, 9)).encode()
        writer.write(len(frame).to_bytes(4) + frame)
        assert await reader.read(1) == b""
        await cluster.take_point()
