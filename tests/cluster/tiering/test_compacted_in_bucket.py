"""Compacted topics are copied to the bucket, stay whole on every volume, and come back from the bucket.

See docs/design/tiering.md#compacted-topics.
"""

import asyncio
from dataclasses import replace

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.raw_client import FETCH_V, fetch, row, values
from tests.harness.brokers.trio import TOPIC, ask, patch_spec, states, trio
from tests.harness.tiered.compacted_trio import CONFIG, FILLER, SETTINGS, Table, restored, table
from tests.harness.tiered.tiered_trio import Away
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.log.housekeeping.retention import plan_room
from strandline_broker.monitoring.reports import TierReport
from strandline_broker.problems import Kind
from strandline_broker.tiering import archiver, compacted, download
from strandline_broker.tiering import bucket as tiering_bucket
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_cluster import model
from strandline_cluster.model import CLUSTER
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_operator.controller.bucket.flush import request_flush
from strandline_operator.controller.world import ANNOTATION_UNDELETE
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode
from strandline_tiered.formats.segment_object import build, parse_trailer
from strandline_tiered.protocol import machine as protocol
from strandline_tiered.protocol.rules import RULES
from strandline_tiered.reading.segment_check import check_deeply
from strandline_tiered.stores.object_store import PartsSource

BIG = b"v" * 2_000
OFFLOADING = {"local.retention.bytes": "1", "retention.ms": "-1"}
UPLOADS_OFF = {"remote.storage.enable": "false"}


def assert_restores_to(tmp_path, bucket, expected):
    async def scenario():
        async with restored(tmp_path, bucket) as topic:
            await topic.assert_views(expected)

    run_on_virtual_time(scenario())


def test_a_restore_returns_every_key_on_every_replica(tmp_path):
    bucket = MemoryStore()
    expected = {b"kept": b"2", b"paid": b"yes"}

    async def lost():
        async with table(tmp_path, bucket, CONFIG | OFFLOADING) as topic:
            for key, value in ((b"kept", b"1"), (b"gone", b"1"), (b"kept", b"2"), (b"gone", None)):
                await topic.put(key, value)
                await topic.upload()
            await topic.put(b"paid", b"yes", producer_id=7)
            await topic.put(b"kept", b"aborted", producer_id=8)
            await topic.end_transaction(7, committed=True)
            await topic.end_transaction(8, committed=False)
            await topic.upload()
            await asyncio.sleep(3)
            await topic.assert_views(expected)
            assert [topic.three.partition(n).log.start_offset for n in range(3)] == [0, 0, 0]
            assert not any(CONSUMER_OFFSETS in key and key.endswith(".seg") for key in bucket.objects)

    async def new():
        async with restored(tmp_path, bucket) as topic:
            await topic.assert_views(expected)
            assert topic.three.log_ends() == dict.fromkeys(range(3), 8)
            await until(lambda: not states(topic.three)[0].recovering)
            await topic.put(b"new", b"1")
            await topic.upload()
            return topic.bucket

    run_on_virtual_time(lost())
    run_on_virtual_time(new())


@pytest.mark.parametrize("has_rule", [True, False])
@pytest.mark.parametrize("removed", ["tombstone", "marker"])
def test_a_removal_during_an_outage_does_not_bring_a_key_back(tmp_path, monkeypatch, has_rule, removed):
    """The bucket has a value, and the cleaner removes what deletes or aborts it before that is uploaded."""
    monkeypatch.setattr(archiver, "KEEP_TOMBSTONES_S", 0.0)
    monkeypatch.setattr(archiver.Archiver, "check_rewrite", lambda self: None)
    if not has_rule:
        rules = replace(RULES, has_needed_tombstones=lambda *_: True)
        monkeypatch.setattr(archiver, "Context", lambda *a, **k: protocol.Context(*a, **k, rules=rules))
    bucket = MemoryStore()
    store = FaultyStore(bucket)

    async def lost():
        async with table(tmp_path, bucket, store=store) as topic:
            await topic.put(b"other", b"1")
            await topic.put(b"key", b"1", producer_id=7 if removed == "marker" else None)
            await topic.roll()
            if removed == "marker":
                await topic.end_transaction(7, committed=False)
                await topic.put(b"other", b"1", producer_id=7)
                await topic.end_transaction(7, committed=True)
            await until(lambda: topic.manifest is not None and topic.manifest.end_offset == 2)
            store.plan = Away()
            if removed == "tombstone":
                await topic.put(b"key", None)
            await topic.roll()
            await until(lambda: topic.archiver.failures > 0)
            await topic.clean(rounds=4)
            assert topic.leader.log.compaction.offsets.removed_below > 2
            store.plan = None
            await topic.upload()

    run_on_virtual_time(lost())
    assert_restores_to(tmp_path, bucket, {b"other": b"1"} | ({} if has_rule else {b"key": b"1"}))


async def test_the_cleaner_keeps_a_tombstone_until_it_is_uploaded(tmp_path):
    bucket = MemoryStore()
    async with table(tmp_path, bucket, store=(store := FaultyStore(bucket))) as topic:
        await topic.put(b"key", b"1")
        await topic.upload()
        store.plan = Away()
        await topic.put(b"key", None)
        await topic.clean()
        assert topic.has_tombstone()
        store.plan = None
        await topic.upload()
        await topic.clean()
        assert not topic.has_tombstone()


def test_a_restored_partition_serves_and_cleans_only_with_its_whole_log(tmp_path, monkeypatch):
    """The bucket has a value in an old object, and its expired tombstone in a newer one."""
    monkeypatch.setattr(archiver.Archiver, "check_rewrite", lambda self: None)
    monkeypatch.setattr(download, "PIECE_BYTES", 1)
    bucket = MemoryStore()

    async def lost():
        async with table(tmp_path, bucket, store=(store := FaultyStore(bucket))) as topic:
            await topic.put(b"key", b"1")
            await topic.put(b"other", b"1")
            await topic.upload()
            store.plan = Away()
            await topic.put(b"key", None)
            await topic.clean()
            store.plan = None
            await topic.upload()

    async def new():
        read, proceed = download.LogDownload._read, asyncio.Event()

        async def stalled_read(self, offset):
            if offset == 2:
                await proceed.wait()
            return await read(self, offset)

        monkeypatch.setattr(download.LogDownload, "_read", stalled_read)
        async with restored(tmp_path, bucket) as topic:
            await until(lambda: topic.three.leader() is not None and topic.leader.log.end_offset == 2)
            assert await topic.three.write(b"early") == [ErrorCode.NOT_LEADER_OR_FOLLOWER]
            async with topic.three.client(topic.three.leader()) as client:
                for offset in (0, 4):
                    early = row(
                        await client.ask(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: offset}, max_wait_ms=1))
                    )
                    assert early.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
            assert not await topic.three.leader().cleaning.cleaner.clean_once()
            interrupted = topic.leader_id
            await topic.three.crash(interrupted)
            proceed.set()
            await topic.three.start(interrupted)
            await topic.assert_views({b"other": b"1"})
            assert topic.has_tombstone()
            await topic.upload()
            await asyncio.sleep(3)  # this cluster's virtual clock began at the same time as the lost one's
            await topic.clean(rounds=1)
            assert not topic.has_tombstone()
            await topic.assert_views({b"other": b"1"})

    run_on_virtual_time(lost())
    run_on_virtual_time(new())


@pytest.mark.parametrize("committed", [True, False])
def test_a_transaction_that_is_open_at_the_end_of_the_bucket_gets_its_outcome(tmp_path, committed):
    bucket = MemoryStore()

    async def lost():
        async with table(tmp_path, bucket) as topic:
            await topic.put(b"a", b"old")
            await topic.put(b"a", b"new", producer_id=7)
            await topic.roll()
            await topic.put(b"b", b"new", producer_id=7)
            await topic.roll()
            await topic.end_transaction(7, committed=committed)
            await topic.three.leader().cleaning.cleaner.clean_once()
            await until(lambda: topic.manifest is not None and topic.manifest.end_offset == 3)

    run_on_virtual_time(lost())
    assert_restores_to(tmp_path, bucket, {b"a": b"new", b"b": b"new"} if committed else {b"a": b"old"})


def test_a_rewrite_replaces_superseded_records_and_deletes_their_objects(tmp_path):
    bucket = MemoryStore()

    async def lost():
        async with table(tmp_path, bucket) as topic:
            for number in range(4):
                await topic.put(b"key", BIG + bytes([number]))
                await topic.upload()
            old = topic.segment_keys()
            await topic.clean(rounds=1)
            await until(lambda: not set(old) & set(topic.segment_keys()))
            assert topic.manifest.size == topic.leader.log.size_bytes < 2 * len(BIG)
            # The object begins with a gap, which `tier verify --deep` must accept.
            await check_deeply(bucket, topic.archiver.keys, topic.manifest.entries[0], BatchCheck)
            report = TierReport(topic.leader_id, topic.three.leader().tiering)
            report.add([topic.leader])
            (shown,) = report.body()["topics"]
            assert (shown["sizeBytes"], shown["unprotectedBytes"]) == (topic.manifest.size, 0)

    run_on_virtual_time(lost())
    assert_restores_to(tmp_path, bucket, {b"key": BIG + bytes([3])})


async def test_only_the_new_part_of_a_merged_segment_is_uploaded(tmp_path):
    bucket = MemoryStore()
    config = CONFIG | {"index.interval.bytes": "1"}
    async with table(tmp_path, bucket, config, store=(store := FaultyStore(bucket))) as topic:
        await topic.put(b"big", BIG)
        await topic.upload()
        store.plan = Away()
        await topic.put(b"small", b"1")
        await topic.put(b"tiny", b"1")
        await topic.clean(rounds=1)
        assert len(topic.leader.log.segments) == 2
        store.plan = None
        await topic.upload()
        first, second = topic.manifest.entries
        assert second.log_bytes < len(BIG) < first.log_bytes
        await check_deeply(bucket, topic.archiver.keys, second, BatchCheck)
        assert (await topic.leader.tier.remote.read(2, 1))[:8] == (2).to_bytes(8, "big")


def test_max_compaction_lag_also_removes_records_from_the_bucket(tmp_path, monkeypatch):
    monkeypatch.setattr(compacted, "MIN_REFRESH_MS", 12_000)

    async def scenario():
        async with table(tmp_path, MemoryStore(), CONFIG | {"max.compaction.lag.ms": "1000"}) as topic:
            await topic.put(b"big", BIG)
            await topic.put(b"person", b"secret")
            await topic.upload()
            await topic.put(b"person", None)
            await topic.clean(rounds=1)
            await asyncio.sleep(7)
            assert any(b"secret" in data for data in topic.bucket.objects.values())
            await until(lambda: not any(b"secret" in data for data in topic.bucket.objects.values()))

    run_on_virtual_time(scenario())


@pytest.mark.parametrize(
    ("lag_ms", "is_deleted", "is_erased"),
    [("1000", False, True), ("1000", True, False), (None, False, False)],
)
async def test_a_flush_removes_erased_values_that_have_a_deadline(tmp_path, lag_ms, is_deleted, is_erased):
    async with table(
        tmp_path, MemoryStore(), CONFIG | ({"max.compaction.lag.ms": lag_ms} if lag_ms else {})
    ) as topic:
        store = topic.three.made.store
        await topic.put(b"big", BIG)
        await topic.put(b"person", b"secret")
        await topic.upload()
        await topic.put(b"person", None)
        await topic.clean(rounds=1)
        if is_deleted:
            uid = (await store.get(CLUSTER, "test"))["metadata"]["uid"]
            finalizer = {"op": "add", "path": "/metadata/finalizers", "value": ["test/wait"]}
            await store.patch_if(CLUSTER, "test", uid=uid, tests=[], operations=[finalizer])
            await store.delete_if(CLUSTER, "test", uid=uid)
        assert (await request_flush(store, "test", "first")).is_complete
        await asyncio.sleep(7)
        assert any(b"secret" in data for data in topic.bucket.objects.values()) != is_erased
        keys = topic.segment_keys()
        assert (await request_flush(store, "test", "second")).is_complete
        assert topic.segment_keys() == keys, "an unchanged log is not uploaded again"


@pytest.mark.parametrize(("tail_interval_ms", "is_kept"), [("0", False), ("5000", True)])
async def test_tails_keep_tombstones_for_six_intervals(tmp_path, tail_interval_ms, is_kept):
    config = CONFIG | {"delete.retention.ms": "100"}
    async with table(tmp_path, MemoryStore(), config, tiering_tail_interval_ms=tail_interval_ms) as topic:
        await topic.put(b"person", None)
        await topic.upload()
        await topic.clean(rounds=1)
        await asyncio.sleep(25)
        await topic.clean()
        assert topic.has_tombstone() == is_kept
        await asyncio.sleep(6)
        await topic.clean()
        assert not topic.has_tombstone()


@pytest.mark.parametrize("neighbours", [0, 100])
async def test_an_erased_value_leaves_the_bucket_without_a_compaction_lag(tmp_path, monkeypatch, neighbours):
    """The cleaner's delete horizon enlarges the records beside a tombstone, so an erasure can make the log grow."""
    monkeypatch.setattr(compacted, "DEFAULT_REFRESH_MS", 20_000)
    monkeypatch.setattr(compacted, "REFRESH_SPREAD_MS", 1_000)
    async with table(tmp_path, MemoryStore(), CONFIG | {"delete.retention.ms": "86400000"}) as topic:
        await topic.put(b"big", BIG)
        await topic.put(b"person", b"secret")
        await topic.put_batch(*(b"%d" % number for number in range(neighbours)), deleted=[b"person"])
        await topic.upload()
        await topic.clean(rounds=1)
        await asyncio.sleep(7)
        assert any(b"secret" in data for data in topic.bucket.objects.values())
        await asyncio.sleep(20)
        assert not any(b"secret" in data for data in topic.bucket.objects.values())
        keys = topic.segment_keys()
        await asyncio.sleep(30)
        assert topic.segment_keys() == keys, "an unchanged log is not uploaded again"


async def test_weekly_refreshes_that_are_due_together_take_turns(tmp_path, monkeypatch):
    monkeypatch.setattr(compacted, "REFRESH_SPREAD_MS", 1)
    bucket = MemoryStore()
    async with trio(tmp_path, bucket=bucket, tiering_upload_max_bytes_per_second="2000", **SETTINGS) as three:
        await three.made.create_topic(TOPIC, config=CONFIG, partitions=9, replicas=1)
        for index in range(9):
            await three.in_sync(1, index)
            partition = Table(three, bucket, index)
            for key, value in ((b"big", BIG), (b"person", b"secret"), (b"person", b"erased")):
                await partition.put(key, value)
            await partition.upload()
            await partition.clean(rounds=1)
        assert sum(b"secret" in data for data in bucket.objects.values()) == 9
        monkeypatch.setattr(compacted, "DEFAULT_REFRESH_MS", 1)
        for _ in range(120):
            await asyncio.sleep(0.25)
            for broker in three.brokers.values():
                assert sum(led.state.rewrite is not None for led in broker.tiering) <= 1
        assert not any(b"secret" in data for data in bucket.objects.values())


async def test_the_deadline_seals_and_uploads_an_idle_topic(tmp_path):
    async with table(tmp_path, MemoryStore(), tiering_max_unuploaded_age_ms="2000") as topic:
        await topic.put(b"key", b"1")
        await asyncio.sleep(1)
        stats = topic.three.leader().tiering.stats(topic.leader)
        assert stats.unprotected_bytes == topic.leader.log.size_bytes > 0
        assert stats.unprotected_age_ms >= 1000
        await asyncio.sleep(2)
        assert topic.manifest.end_offset == 1


async def test_a_topic_that_opts_out_is_not_uploaded(tmp_path):
    async with table(tmp_path, MemoryStore(), CONFIG | {"remote.storage.enable": "false"}) as topic:
        await topic.put(b"key", b"1")
        await topic.roll()
        await asyncio.sleep(2)
        assert (topic.leader.tier, topic.segment_keys()) == (None, [])


async def test_a_new_replica_copies_the_whole_log(tmp_path):
    config = CONFIG | OFFLOADING | {"cleanup.policy": "compact,delete"}
    async with table(tmp_path, MemoryStore(), config, replicas=2) as topic:
        for key in (b"a", b"b"):
            await topic.put(key, b"1")
            await topic.upload()
        target = {"partition_index": 0, "replicas": [0, 1, 2]}
        body = {"topics": ({"name": TOPIC, "partitions": (target,)},), "timeout": 5000}
        await ask(topic.three, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, body)
        await asyncio.sleep(3)
        assert not plan_room([topic.leader.log], 1 << 30, lambda log: log.end_offset)
        await topic.assert_views({b"a": b"1", b"b": b"1"})


async def test_an_unclean_leader_gets_the_records_that_the_bucket_has(tmp_path):
    async with table(tmp_path, MemoryStore(), replicas=2) as topic:
        former = topic.leader_id
        (behind,) = set(topic.three.isr()) - {former}
        await topic.put(b"gone", b"1")
        await topic.three.crash(behind)
        await topic.three.in_sync(1)
        await topic.put(b"gone", None)
        await topic.put(b"uploaded", b"1")
        await topic.upload()
        await topic.put(b"lost", b"1")
        await topic.three.crash(former)
        await topic.three.start(behind)
        await topic.assert_views({b"uploaded": b"1"}, in_sync=1)
        await topic.put(b"new", b"1")
        await topic.three.start(former)
        await topic.assert_views({b"uploaded": b"1", b"new": b"1"}, in_sync=2)


def test_retention_and_delete_records_apply_to_the_volumes_and_the_bucket(tmp_path):
    bucket = MemoryStore()
    config = CONFIG | {"cleanup.policy": "compact,delete", "retention.bytes": str(3 * len(BIG))}

    async def lost():
        async with table(tmp_path, bucket, config) as topic:
            for key in (b"a", b"b", b"c"):
                await topic.put(key, BIG)
                await topic.upload()
            await topic.put(b"d", BIG)
            await topic.put(b"e", BIG)
            await topic.upload()
            await until(lambda: len(topic.segment_keys()) == 2)
            await topic.assert_views(dict.fromkeys((b"c", b"d", b"e"), BIG))
            assert await topic.leader.delete_records(4) == 4
            await topic.assert_views({b"e": BIG})

    run_on_virtual_time(lost())
    assert_restores_to(tmp_path, bucket, {b"e": BIG})


def test_a_lost_object_is_uploaded_again(tmp_path):
    bucket = MemoryStore()

    async def lost():
        async with table(tmp_path, bucket) as topic:
            for key in (b"a", b"b"):
                await topic.put(key, b"1")
                await topic.upload()
            await bucket.delete(topic.segment_keys()[:1])
            topic.archiver.scrub()
            await until(lambda: topic.archiver.problems.repairs)
            assert not topic.archiver.problems.losses

    run_on_virtual_time(lost())
    assert_restores_to(tmp_path, bucket, {b"a": b"1", b"b": b"1"})


@pytest.mark.parametrize("has_valid_blocks", [True, False])
def test_damage_stops_a_download_until_the_user_accepts_the_loss(tmp_path, has_valid_blocks):
    """Valid block checksums are those of an earlier version, which uploaded a damaged batch."""
    bucket = MemoryStore()

    async def lost():
        async with table(tmp_path, bucket, CONFIG | {"unclean.leader.election.enable": "false"}) as topic:
            for key in (b"a", b"b", b"c"):
                await topic.put(key, key * 9)
                await topic.upload()
            key = topic.segment_keys()[1]
            data = bucket.objects[key]
            trailer, damaged = parse_trailer(data, len(data)), data.replace(b"b" * 9, b"bbbbcbbbb")
            log = PartsSource([damaged[: trailer.footer.log_bytes]])
            await bucket.put(
                key, build(trailer.footer.info, log, trailer.companions) if has_valid_blocks else [damaged]
            )

    async def new():
        async with restored(tmp_path, bucket) as topic:
            await until(lambda: topic.three.leader() is not None)
            problems = topic.three.leader().problems
            await until(lambda: Kind.PARTITION_UNAVAILABLE in {problem.kind for problem in problems})
            await topic.configure(CONFIG | {"unclean.leader.election.enable": "true", "retention.ms": "-1"})
            await topic.assert_views({b"a": b"a" * 9, b"c": b"c" * 9})
            assert [incident.what[:14] for incident in problems.incidents if incident.lost] == [
                "records 1 to 1"
            ]
            await until(lambda: problems.repairs and not list(problems))

    run_on_virtual_time(lost())
    run_on_virtual_time(new())


async def consume(topic):
    """Return the values that a consumer reads from the leader, across both tiers."""
    found, offset = [], 0
    async with topic.three.client(topic.three.leader()) as client:
        while offset < topic.leader.high_watermark:
            seen = values(row(await client.ask(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: offset}))))
            found += [value for at, value in seen if at >= offset]
            offset = max([offset, *(at + 1 for at, _ in seen)])
    return [value for value in found if value != b"x"]


def test_a_topic_that_becomes_compacted_keeps_the_tombstones_of_its_offloaded_records(tmp_path):
    bucket = MemoryStore()

    async def lost():
        async with table(tmp_path, bucket, CONFIG | OFFLOADING | {"cleanup.policy": "delete"}) as topic:
            await topic.put(b"key", b"1")
            await topic.put(b"other", b"2")
            await topic.upload()
            await topic.put(FILLER, b"x")
            await until(lambda: topic.leader.log.start_offset == 2)
            await topic.configure(CONFIG | OFFLOADING)
            await topic.put(b"key", None)
            for _ in range(3):
                await topic.upload()
                await topic.clean(rounds=1)
            await topic.upload()
            assert topic.manifest.compacted
            assert topic.leader.log.start_offset == 2
            assert await consume(topic) == [b"1", b"2", None]

    run_on_virtual_time(lost())
    assert_restores_to(tmp_path, bucket, {b"other": b"2"})


async def test_removed_records_in_an_outdated_copy_do_not_count_for_retention(tmp_path):
    async with table(tmp_path, MemoryStore()) as topic:
        for key in (b"oldest", b"a", b"b", b"c"):
            await topic.put(key, BIG)
            await topic.upload()
        await topic.configure(CONFIG | UPLOADS_OFF)
        for key in (b"a", b"b", b"c"):
            await topic.put(key, b"small")
        await topic.clean(rounds=1)
        limit = 2 * len(BIG)
        assert topic.leader.log.size_bytes < limit < topic.manifest.size
        by_size = {"cleanup.policy": "delete", "retention.bytes": str(limit), "retention.ms": "-1"}
        await topic.configure(CONFIG | UPLOADS_OFF | by_size)
        await asyncio.sleep(15)
        assert topic.leader.log_start_offset == 0


async def test_the_repair_of_a_copy_is_reported_until_uploads_are_switched_on(tmp_path):
    async with table(tmp_path, bucket := MemoryStore()) as topic:
        await topic.put(b"key", b"1")
        await topic.upload()
        await topic.configure(CONFIG | UPLOADS_OFF)
        await bucket.delete(topic.segment_keys())
        topic.archiver.scrub()
        await asyncio.sleep(15)
        problems = topic.archiver.problems
        assert [problem.kind for problem in problems] == [Kind.OBJECT_DAMAGED]
        await topic.configure(CONFIG)
        await until(lambda: problems.repairs and not list(problems))


async def test_a_topic_that_is_no_longer_compacted_is_offloaded(tmp_path):
    async with table(tmp_path, MemoryStore()) as topic:
        await topic.put(b"key", b"1")
        await topic.put(b"key", b"2")
        await topic.clean(rounds=1)
        await topic.upload()
        await topic.configure(CONFIG | OFFLOADING | {"cleanup.policy": "delete"})
        await topic.put(b"key", b"3")
        await until(lambda: topic.leader.log.start_offset == 3)
        await topic.upload()
        assert not topic.manifest.compacted
        assert (await consume(topic))[-2:] == [b"2", b"3"]


def test_an_erased_value_does_not_return_when_the_log_is_offloaded(tmp_path, monkeypatch):
    monkeypatch.setattr(archiver.Archiver, "check_rewrite", lambda self: None)

    async def scenario():
        async with table(tmp_path, MemoryStore()) as topic:
            for key, value in ((b"key", b"secret"), (b"other", b"1"), (b"key", None)):
                await topic.put(key, value)
                await topic.upload()
            for _ in range(3):
                await topic.clean(rounds=1)
                await topic.upload()
            assert await consume(topic) == [b"1"]
            await topic.configure(CONFIG | OFFLOADING | {"cleanup.policy": "delete"})
            await topic.put(FILLER, b"x")
            await until(lambda: topic.leader.log.start_offset >= 3)
            assert await consume(topic) == [b"1"]

    run_on_virtual_time(scenario())


def test_a_deleted_topic_keeps_uploading_and_is_restored_after_an_undelete(tmp_path):
    bucket = MemoryStore()

    async def lost():
        async with table(tmp_path, bucket, tiering_max_unuploaded_age_ms="1000") as topic:
            store = topic.three.made.store
            await topic.put(b"key", b"1")
            await patch_spec(store, model.TOPIC, TOPIC, "deletionPolicy", "Delete")
            await asyncio.sleep(0.1)
            deleted = await store.get(model.TOPIC, TOPIC)
            await store.delete_if(model.TOPIC, TOPIC, uid=deleted["metadata"]["uid"])
            await until(lambda: topic.three.leader() is None)
            await until(lambda: topic.manifest is not None and topic.manifest.end_offset == 1)
            annotations = {ANNOTATION_UNDELETE: "true"}
            await store.create(
                model.TOPIC, model.new_object(model.TOPIC, TOPIC, deleted["spec"], annotations=annotations)
            )
            await topic.serving()
            await topic.put(b"other", b"1")
            await topic.upload()

    run_on_virtual_time(lost())
    assert_restores_to(tmp_path, bucket, {b"key": b"1", b"other": b"1"})


def test_constantly_rewritten_keys_are_uploaded_less_than_three_times(tmp_path, monkeypatch):
    monkeypatch.setattr(tiering_bucket, "RETENTION_EVERY", 1)

    async def scenario():
        async with table(tmp_path, MemoryStore(), replicas=1) as topic:
            written = 0
            for number in range(24):
                await topic.put(b"%d" % (number % 4), value := 20 * BIG)
                written += len(value)
                await topic.upload()
                await topic.three.leader().cleaning.cleaner.clean_once()
            assert 1.5 * written < topic.three.leader().tiering.counts.bytes_put < 2.1 * written
            assert topic.manifest.size < 2.5 * topic.leader.log.size_bytes

    run_on_virtual_time(scenario())


@pytest.mark.parametrize("is_uploaded", [True, False])
def test_a_log_that_starts_inside_a_batch_is_copied_and_restored(tmp_path, is_uploaded):
    bucket = MemoryStore()
    config = CONFIG | {"cleanup.policy": "compact,delete"}

    async def lost():
        opt_out = {} if is_uploaded else {"remote.storage.enable": "false"}
        async with table(tmp_path, bucket, config | opt_out, replicas=2) as topic:
            await topic.put_batch(b"a", b"b")
            await topic.leader.delete_records(1)
            target = {"partition_index": 0, "replicas": [0, 1, 2]}
            body = {"topics": ({"name": TOPIC, "partitions": (target,)},), "timeout": 5000}
            await ask(topic.three, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, body)
            await topic.assert_views({b"b": b"1"})
            if is_uploaded:
                await topic.upload()

    run_on_virtual_time(lost())
    if is_uploaded:
        assert_restores_to(tmp_path, bucket, {b"b": b"1"})


async def test_a_lost_object_names_the_setting_that_delays_its_repair(tmp_path):
    bucket = MemoryStore()
    async with table(tmp_path, bucket, replicas=1) as topic:

        def reports():
            problems = topic.three.leader().tiering.problems
            return [problem for problem in problems if problem.kind is Kind.OBJECT_DAMAGED]

        await topic.put(b"key", b"1")
        await topic.upload()
        await topic.configure(CONFIG | UPLOADS_OFF)
        await bucket.delete(topic.segment_keys())
        topic.archiver.scrub()
        await until(reports)
        assert reports()[0].next_step.startswith("switch the topic's uploads on")
        await topic.configure(CONFIG)
        await until(lambda: not reports())
        assert topic.segment_keys()
