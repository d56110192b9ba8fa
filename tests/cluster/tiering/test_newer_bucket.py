"""A clone or a restored backup of a cluster never damages a newer bucket (docs/design/tiering.md#a-newer-bucket)."""

import asyncio
import contextlib
from functools import partial
from uuid import UUID

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC, patch_spec
from tests.harness.restore.cluster_copies import SETTLE_S, site
from tests.harness.restore.older_store import Site as StoreSite
from tests.harness.tiered.tiered_trio import Away
from tests.harness.txn.producer import Producer, few_partitions
from tests.virtual.faulty_store import Fault, FaultyStore, Kind
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.tiering import archiver, foreign_manifests, stamps
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_cluster.model import CLUSTER_STATE
from strandline_protocol.errors import ErrorCode
from strandline_tiered.formats.keys import TopicKeys
from strandline_tiered.protocol.machine import Context
from strandline_tiered.protocol.newest_objects import (
    load_newest_record,
    load_newest_topic_manifest,
    sweep_if_needed,
)
from strandline_tiered.reading.verify import Verifier
from strandline_tiered.stores.object_store import Rejected

OK, REJECTED = {ErrorCode.NONE}, {ErrorCode.KAFKA_STORAGE_ERROR}
OLD = [b"old-0", b"old-1"]
OFFLOADED = {"local.retention.bytes": "1"}
COMPACTED = {"cleanup.policy": "compact"}
both_policies = pytest.mark.parametrize("config", [OFFLOADED, COMPACTED], ids=["offloaded", "compacted"])


async def backup_of(original, config=None):
    """Return a backup whose two records are in the bucket."""
    await original.create(config)
    for value in (b"old-0", b"old-1"):
        assert await original.produce(value) == OK
        assert await original.flush()
    await asyncio.sleep(3)
    assert (original.partition(0).log.start_offset > 0) == (config is OFFLOADED)
    return original.back_up()


def holds(bucket, value):
    return any(value in content for content in bucket.objects.values())


def change_uid(snapshot, state):
    states = snapshot.objects[CLUSTER_STATE]
    states[state.name] = states[state.name].replace(state.uid.encode(), str(UUID(int=5)).encode())


def remove_stamps(bucket):
    """Leave the bucket as a version without stamps does, so that only the logs and manifests can be compared."""
    for key in [key for key in bucket.objects if "/stamps/" in key]:
        del bucket.objects[key]


@pytest.mark.parametrize(("config", "brokers"), [(OFFLOADED, 3), (COMPACTED, 1)])
async def test_an_old_backup_only_reads_until_it_is_accepted_and_then_gains_the_newer_records(
    tmp_path, config, brokers
):
    bucket = MemoryStore()
    async with site(tmp_path, bucket, brokers=brokers) as original:
        backup = await backup_of(original, config)
        await original.restart(0)
        assert await original.produce(b"new") == OK
        assert await original.flush()
    before = dict(bucket.objects)
    async with site(tmp_path, bucket, brokers=brokers, backup=backup) as restored:
        await restored.accept("strandline.io/accept=bucket-00000000")
        await restored.restart(0)
        assert await restored.produce(b"early") == REJECTED
        assert await restored.values() == OLD
        assert bucket.objects == before

        accepting = asyncio.create_task(restored.accept(restored.advice()))
        async with asyncio.timeout(30):
            while await restored.produce(b"retried") != OK:
                await asyncio.sleep(0.002)
        await accepting
        assert await restored.values() == [*OLD, b"new", b"retried"]
        assert await restored.flush()
        assert not restored.advice()


class SlowPartition:
    """A fault plan that delays each request for an object of the topic."""

    def draw(self, operation, key):
        return Fault(Kind.SLOW, 1.0) if f"/{TOPIC}-" in key else None


@contextlib.asynccontextmanager
async def interrupted_takeover(directory, brokers):
    """Yield a restored cluster and its bucket. The leader has crashed after the takeover, and before its comparison."""
    bucket = MemoryStore()
    async with site(directory, bucket, brokers=brokers) as original:
        backup = await backup_of(original)
        assert await original.produce(b"new") == OK
        assert await original.flush()
    faulty = FaultyStore(bucket, None)
    async with site(directory, faulty, brokers=brokers, backup=backup) as restored:
        leader = restored.leader()
        faulty.plan = SlowPartition()
        accepting = asyncio.create_task(restored.accept(restored.advice()))
        followers = [broker for broker in restored.brokers.values() if broker is not leader]
        await until(lambda: not restored.advice() and not any(map(is_rejecting, followers)))
        await asyncio.sleep(0.5)
        assert restored.partition(leader.config.broker_id).log.end_offset == len(OLD)
        accepting.cancel()
        await restored.crash(leader.config.broker_id)
        if not followers:
            await restored.start(leader.config.broker_id)
        yield restored, faulty


def is_rejecting(broker):
    return broker.disk_watch.pressure.is_rejecting


@pytest.mark.parametrize("brokers", [1, 3])
async def test_a_leader_that_is_elected_during_a_takeover_keeps_the_newer_records(tmp_path, brokers):
    async with interrupted_takeover(tmp_path, brokers) as (restored, _):
        async with asyncio.timeout(60):
            while await restored.produce(b"retried") != OK:
                await asyncio.sleep(0.2)
        await asyncio.sleep(SETTLE_S)
        assert await restored.values() == [*OLD, b"new", b"retried"]


async def test_a_leader_after_a_takeover_does_not_wait_long_for_an_unavailable_bucket(tmp_path):
    async with interrupted_takeover(tmp_path, 1) as (restored, faulty):
        faulty.plan = Away()
        assert await restored.produce(b"early") == {ErrorCode.NOT_LEADER_OR_FOLLOWER}
        await asyncio.sleep(foreign_manifests.MAX_COMPARISON_WAIT_S + 1)
        assert await restored.produce(b"first") == OK
        await restored.crash(0)
        await restored.start(0)
        assert await restored.produce(b"second") == OK, (
            "a log with a record of its own has nothing to wait for"
        )


@pytest.mark.parametrize("brokers", [1, 3])
async def test_an_idle_partition_that_was_compared_no_longer_waits_for_the_bucket(tmp_path, brokers):
    async with interrupted_takeover(tmp_path, brokers) as (restored, faulty):
        faulty.plan = None
        await asyncio.sleep(150)
        epoch = restored.partition(restored.leader().config.broker_id).leader_epoch
        await asyncio.sleep(150)
        leader_id = restored.leader().config.broker_id
        assert restored.partition(leader_id).leader_epoch == epoch, "the comparison is recorded only once"
        faulty.plan = Away()
        await restored.restart(leader_id)
        assert await restored.produce(b"first") == OK
        faulty.plan = None
        await asyncio.sleep(SETTLE_S)
        assert await restored.values() == [*OLD, b"new", b"first"]


async def test_a_comparison_that_the_bucket_prevented_is_not_recorded(tmp_path):
    async with interrupted_takeover(tmp_path, 1) as (restored, faulty):
        faulty.plan = Away()
        await asyncio.sleep(150)
        await restored.restart(0)
        assert await restored.produce(b"early") == {ErrorCode.NOT_LEADER_OR_FOLLOWER}


async def test_the_records_of_an_old_backup_do_not_expire_before_the_acceptance(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as original:
        backup = await backup_of(original, {"remote.storage.enable": "false", "retention.ms": "60000"})
        assert await original.flush()
    await asyncio.sleep(600)
    async with site(tmp_path, bucket, backup=backup) as restored:
        assert await restored.values() == OLD
        await restored.accept(restored.advice())
        assert restored.partition(0).log_start_offset == len(OLD)


async def test_a_clone_from_before_the_last_minute_of_uploads_leaves_the_original_alone(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket, tiering_max_unuploaded_age_ms="60000") as original:
        backup = await backup_of(original)
        await original.produce(b"new")
        await asyncio.sleep(62)
        async with site(tmp_path, bucket, backup=backup) as clone:
            assert await clone.produce(b"test") == REJECTED
            assert await original.flush()
            assert not original.advice()


@both_policies
async def test_an_original_keeps_serving_when_a_fresh_clone_takes_the_bucket_and_can_take_it_back(
    tmp_path, config
):
    bucket = MemoryStore()
    async with site(tmp_path, bucket, tiering_scrub_interval_ms="2000") as original:
        backup = await backup_of(original, config)
        await original.produce(b"new")
        async with site(tmp_path, bucket, backup=backup) as clone:
            assert await clone.produce(b"test-0", b"test-1") == OK
            assert await clone.flush()
        assert not await original.flush(5)
        await original.restart(0)
        assert await original.produce(b"later") == OK
        assert await original.values() == [*OLD, b"new", b"later"]

        await original.accept(original.advice())
        assert await original.flush()
        await asyncio.sleep(SETTLE_S)
        assert await original.values() == [*OLD, b"new", b"later"]
        assert b"new" in bytes(await original.partition(0).tier.remote.read(2, 1))
        assert holds(bucket, b"test-1"), "the other cluster's records stay in the bucket"


async def test_a_broker_that_restarts_in_a_displaced_original_accepts_writes(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket, brokers=2) as original:
        await original.create()
        await asyncio.sleep(12)
        await bucket.put(f"{original.state.cluster_id}/stamps/0000000099-aa", ())
        await original.restart(0)
        await original.restart(1)
        assert original.advice()
        assert await original.produce(b"new") == OK


async def test_a_takeover_brings_back_a_topic_that_only_the_other_cluster_has_purged(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as original:
        backup = await backup_of(original)
        assert await original.flush()
        keys = TopicKeys(UUID(original.state.cluster_id), TOPIC, UUID(bytes=original.partition(0).topic_id))
    await sweep_if_needed(bucket, keys)
    async with site(tmp_path, bucket, backup=backup) as restored:
        await restored.accept(restored.advice())
        assert await restored.flush()
        assert (await load_newest_topic_manifest(bucket, keys)).deleted_at_ms is None
        assert holds(bucket, b"old-0")


@both_policies
async def test_without_stamps_a_shorter_log_recovers_and_all_writers_outrank_the_bucket(tmp_path, config):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as original:
        backup = await backup_of(original, config)
        for _ in range(3):
            await original.restart(0)
        await original.produce(b"new")
        assert await original.flush()
    remove_stamps(bucket)
    async with site(tmp_path, bucket, backup=backup) as restored:
        assert await restored.values() == [*OLD, b"new"]
        record = await load_newest_record(bucket, UUID(restored.state.cluster_id))
        assert record.written_at_ms == restored.brokers[0].keeper.record.stored.written_at_ms


@both_policies
async def test_different_records_of_one_epoch_both_stay_until_the_log_is_accepted(tmp_path, config):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as original:
        backup = await backup_of(original, config)
        await original.crash(0)
        await original.start(0)
        await original.produce(b"new-0", b"new-1")
        assert await original.flush()
        epoch = original.partition(0).leader_epoch
    remove_stamps(bucket)
    faulty = FaultyStore(bucket, Away())
    async with site(tmp_path, faulty, backup=backup) as restored:
        assert await restored.produce(b"other") == OK
        assert restored.partition(0).leader_epoch == epoch
        faulty.plan = None
        await asyncio.sleep(35)
        (stuck,) = restored.brokers[0].tiering.stats(restored.partition(0)).problems
        assert await restored.values() == [*OLD, b"other"]
        assert not holds(bucket, b"other")

        await restored.accept(stuck.message)
        assert await restored.flush()
        assert await restored.values() == [*OLD, b"other"]
        assert holds(bucket, b"other")
        assert holds(bucket, b"new-1")


async def test_a_fresh_clone_with_new_uids_leaves_the_bucket_alone_until_its_hold_is_accepted(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as original:
        snapshot, disks = await backup_of(original, OFFLOADED)
        change_uid(snapshot, original.state)
    before = dict(bucket.objects)
    async with site(tmp_path, bucket, backup=(snapshot, disks)) as clone:
        await clone.restart(0)
        assert await clone.produce(b"test") == OK
        assert await clone.values() == [*OLD, b"test"]
        assert not await clone.flush(5)
        assert bucket.objects == before
        await clone.accept(f"strandline.io/accept={clone.state.recovery.incident}")
        assert await clone.flush()


async def test_after_a_rollback_of_only_the_store_uploads_resume_but_deletions_wait_for_the_hold(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as cluster:
        snapshot, _ = await backup_of(cluster)
        config = {"retention.ms": "30000"}
        await patch_spec(cluster.made.store, "Topic", TOPIC, "config", config)
        assert await cluster.flush()
        await cluster.restore_store(snapshot)
        await asyncio.sleep(60)
        assert cluster.state.recovery.is_held
        assert await cluster.produce(b"new") == OK
        assert await cluster.flush()
        assert not cluster.state.bucket_conflict
        assert holds(bucket, b"old-0")
        await patch_spec(cluster.made.store, "Topic", TOPIC, "config", config)
        await until(lambda: not holds(bucket, b"old-0"))


async def test_the_bucket_stops_a_broker_that_has_been_down_since_the_backup_from_leading_alone(tmp_path):
    async with site(tmp_path, MemoryStore(), brokers=2) as cluster:
        snapshot, _ = await backup_of(cluster, {"min.insync.replicas": "1"})
        await cluster.crash(0)
        await cluster.in_sync(1)
        assert await cluster.produce(b"new") == OK
        assert await cluster.flush()
        await cluster.crash(1)
        await cluster.restore_store(snapshot)
        stale = asyncio.create_task(cluster.start(0))
        await asyncio.sleep(20)
        assert cluster.state.recovery.is_frozen
        await asyncio.gather(cluster.start(1), stale)
        await cluster.in_sync(2)
        assert await cluster.produce(b"later") == OK
        assert await cluster.values() == [*OLD, b"new", b"later"]
        assert not cluster.state.bucket_conflict


@both_policies
async def test_a_transaction_that_is_open_in_an_old_backup_does_not_cost_the_newer_records(tmp_path, config):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as original:
        await few_partitions(original)
        await original.create(config)
        producer = Producer(original)
        await producer.begin()
        await producer.send(b"committed", 0)
        backup = original.back_up()
        await producer.end()
        assert await original.produce(b"new") == OK
        assert await original.flush()
        expected = await original.values()
    await asyncio.sleep(600)
    async with site(tmp_path, bucket, backup=backup) as restored:
        await asyncio.sleep(75)
        await restored.accept(restored.advice())
        assert (await restored.values())[: len(expected)] == expected
        async with asyncio.timeout(30):
            await Producer(restored).begin()
        assert restored.partition(0).last_stable_offset == restored.partition(0).log.end_offset


async def test_an_old_backup_rejects_producers_while_its_objects_are_recovered(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as original:
        await backup_of(original)
        await original.stop(0)
        backup = original.back_up()
        change_uid(backup[0], original.state)
        await original.start(0)
        assert await original.produce(b"new") == OK
        assert await original.flush()
    async with site(tmp_path, bucket, backup=backup, starts=False) as restored:
        StoreSite(restored).launch(0)
        await until(lambda: restored.brokers[0].view.is_frozen)
        for _ in range(100):
            assert await restored.produce(b"early") != OK
            await asyncio.sleep(0.05)
        await restored.accept(f"strandline.io/accept={restored.state.recovery.incident}")
        await restored.accept(restored.advice())
        assert await restored.produce(b"later") == OK
        assert await restored.values() == [*OLD, b"new", b"later"]


async def test_an_original_that_restarts_before_it_has_noticed_a_clone_accepts_writes(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as original:
        async with site(tmp_path, bucket, backup=await backup_of(original)):
            pass
        await original.restart(0)
        assert original.advice()
        assert await original.produce(b"new") == OK


async def test_a_backup_from_just_before_a_clean_stop_is_recognized(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as original:
        backup = await backup_of(original)
        await original.stop(0)
        async with site(tmp_path, bucket, backup=backup) as clone:
            assert await clone.produce(b"test") == REJECTED


async def test_a_takeover_exceeds_the_epochs_that_the_bucket_does_not_show(tmp_path):
    bucket = FaultyStore(MemoryStore())
    async with site(tmp_path, bucket) as original:
        backup = await backup_of(original)
        assert await original.flush()
        bucket.plan = Away()
        for _ in range(8):
            await original.crash(0)
            await original.start(0)
            await original.in_sync(1)
        known_to_clients = original.partition(0).leader_epoch
    bucket.plan = None
    async with site(tmp_path, bucket, backup=backup) as restored:
        await restored.accept(restored.advice())
        assert restored.partition(0).leader_epoch > known_to_clients


async def test_a_broker_with_an_earlier_stamp_accepts_writes_after_the_objects_were_created_again(tmp_path):
    async with site(tmp_path, MemoryStore(), brokers=2) as cluster:
        snapshot, _ = await backup_of(cluster, {"min.insync.replicas": "1"})
        change_uid(snapshot, cluster.state)
        await cluster.crash(0)
        await cluster.in_sync(1)
        assert await cluster.flush()
        await cluster.crash(1)
        await cluster.restore_store(snapshot)
        await asyncio.gather(cluster.start(0), cluster.start(1))
        await cluster.in_sync(2)
        await cluster.stop(1)
        assert await cluster.produce(b"new") == OK


@pytest.mark.parametrize("diverges", [False, True])
def test_a_failed_takeover_is_reported_and_continues_after_a_crash(tmp_path, monkeypatch, diverges):
    class FailingDeletions:
        def draw(self, operation, key):
            return Fault(Kind.UNAVAILABLE) if operation == "delete" else None

    monkeypatch.setattr(archiver, "Context", partial(Context, tail_entries=3, page_entries=3))
    newer = [b"new-%d" % number for number in range(6)]

    async def scenario():
        memory = MemoryStore()
        bucket = FaultyStore(memory)
        async with site(tmp_path, bucket) as original:
            await few_partitions(original)
            await Producer(original).begin()  # turns restore points on
            backup = await backup_of(original, OFFLOADED)
            for value in newer:
                assert await original.produce(value) == OK
                assert await original.flush()
        assert any("/pages/" in key for key in memory.objects)
        points = {key for key in memory.objects if "/points/" in key}
        bucket.plan = Away()
        async with site(tmp_path, bucket, backup=backup, tiering_scrub_interval_ms="5000") as restored:
            if diverges:
                assert await restored.produce(b"other") == OK
            bucket.plan = FailingDeletions()
            await until(restored.advice)
            await restored.accept(restored.advice())
            assert "takeover failed" in restored.advice()
            await restored.crash(0)
            bucket.plan = None
            await restored.start(0)
            await asyncio.sleep(SETTLE_S)
            assert await restored.produce(b"last") == OK
            assert await restored.flush()
            await asyncio.sleep(SETTLE_S)
            assert await restored.values() == [*OLD, *([b"other"] if diverges else newer), b"last"]
        assert max(key for key in memory.objects if "/points/" in key) > max(points)
        assert holds(memory, newer[-1])
        findings = []
        await Verifier(memory, findings.append, log_check=BatchCheck).run()
        assert [finding for finding in findings if finding.is_damage] == []

    run_on_virtual_time(scenario())


class UndeletableStamps(MemoryStore):
    is_denied, longest_listing = True, 0

    async def list(self, prefix, *, after=""):
        listed = [info async for info in super().list(prefix, after=after)]
        if prefix.endswith("/stamps/"):
            self.longest_listing = max(self.longest_listing, len(listed))
        for info in listed:
            yield info

    async def delete(self, keys):
        if self.is_denied and "/stamps/" in keys[0]:
            raise Rejected("AccessDenied")
        await super().delete(keys)


def test_stamps_that_cannot_be_deleted_do_not_slow_the_checks(tmp_path, monkeypatch):
    monkeypatch.setattr(stamps, "_RECENT_STAMPS", 2)

    async def scenario():
        bucket = UndeletableStamps()
        async with site(tmp_path, bucket) as original:
            await original.create()
            for _ in range(4):
                await original.restart(0)
                await asyncio.sleep(1)
            assert bucket.longest_listing <= 4 < sum("/stamps/" in key for key in bucket.objects)
            bucket.is_denied = False
            await until(lambda: sum("/stamps/" in key for key in bucket.objects) == 1)

    run_on_virtual_time(scenario())
