"""Tiered partitions on three real brokers that share a bucket: uploads, reads across both tiers, leaders that change."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.raw_client import FETCH_V, fetch, row, values
from tests.harness.brokers.trio import TOPIC, Trio, trio
from tests.harness.replica.archiver_world import Always
from tests.harness.tiered.tiered_trio import (
    CONFIG,
    FIRST_MS,
    Away,
    local_starts,
    read_all,
    started,
    texts,
    tier,
    tiered,
    write,
)
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.server import upkeep
from strandline_broker.server.broker import Broker
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode
from strandline_tiered.formats.keys import SegmentName, parse_key

LIST_OFFSETS_V = 9
DELETE_RECORDS_V = 2


def segments(bucket: MemoryStore) -> list[SegmentName]:
    parsed = [parse_key(key) for key in bucket.objects]
    return [one.name for one in parsed if one is not None and isinstance(one.name, SegmentName)]


async def test_offloaded_records_are_read_transparently(tmp_path: Path) -> None:
    bucket = MemoryStore()
    async with trio(tmp_path, bucket=bucket) as three:
        await started(three)
        await write(three, 0, 100)
        leader = await tiered(three, 80)
        assert await read_all(three, leader) == texts(0, 100)
        assert await read_all(three, leader, 41) == texts(41, 100)
        assert {
            len(log.segments) <= 3 for b in three.brokers.values() for log in b.logs if "t-0" in log.directory
        } == {True}
        assert leader.tiering is not None
        assert leader.tiering.reader.segments.counters.bytes_read > 0
        await write(three, 100, 130)
        assert await read_all(three, leader) == texts(0, 130)


def test_the_files_of_uploaded_segments_do_not_stay_open(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(upkeep, "_MIN_FILE_IDLE_S", 10.0)

    async def scenario() -> None:
        bucket = MemoryStore()
        async with trio(tmp_path, bucket=bucket, log_retention_check_interval_ms="1000") as three:
            config = {name: value for name, value in CONFIG.items() if not name.startswith("local.")}
            await three.made.create_topic(TOPIC, replicas=3, config=config)
            await three.in_sync(3)
            await write(three, 0, 100)
            await until(lambda: len(segments(bucket)) > 3)
            leader = three.leader()
            assert len(leader.logs.files) > 3
            await asyncio.sleep(25)
            assert len(leader.logs.files) == 1
            assert await read_all(three, leader) == texts(0, 100)

    run_on_virtual_time(scenario())


async def test_leaders_change_while_segments_are_uploaded(tmp_path: Path) -> None:
    bucket = MemoryStore()
    async with trio(tmp_path, bucket=bucket, log_retention_check_interval_ms="100") as three:
        await started(three)
        count = 0
        for _ in range(3):
            await write(three, count, count + 40)
            count += 40
            leader = three.leader()
            assert leader is not None
            await three.crash(leader.config.broker_id)
            await until(lambda: three.leader() is not None)
            await three.start(leader.config.broker_id)
            await three.in_sync(3)
        await write(three, count, count + 40)
        count += 40
        leader = await tiered(three, count - 30)
        assert await read_all(three, leader) == texts(0, count)
        # Whoever leads next has all of it, too.
        await three.crash(leader.config.broker_id)
        await until(lambda: three.leader() is not None)
        successor = three.leader()
        assert successor is not None
        await until(lambda: tier(three, successor.config.broker_id).remote is not None)
        assert await read_all(three, successor) == texts(0, count)


async def move(three: Trio, leader: Broker, replicas: list[int]) -> None:
    """Put the partition on other brokers, and wait until they are in sync."""
    wish = {"partition_index": 0, "replicas": replicas}
    body = {"topics": ({"name": TOPIC, "partitions": (wish,)},), "timeout": 5000}
    async with three.client(leader) as client:
        await client.ask(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, body)
    await until(lambda: set(three.isr()) == set(replicas))


async def test_a_new_replica_copies_only_what_is_not_in_the_bucket(tmp_path: Path) -> None:
    bucket = MemoryStore()
    async with trio(tmp_path, bucket=bucket, log_retention_check_interval_ms="100") as three:
        await three.made.create_topic(TOPIC, replicas=2, config=CONFIG)
        await three.in_sync(2)
        await write(three, 0, 100)
        await until(lambda: min(local_starts(three)) >= 80)
        leader = three.leader()
        assert leader is not None
        (new,) = [n for n in three.brokers if three.partition(n) is None]
        await move(three, leader, [leader.config.broker_id, new])
        await until(lambda: set(three.isr()) == {leader.config.broker_id, new})
        copied = three.partition(new)
        assert copied is not None
        assert copied.log.start_offset >= 80
        assert copied.replicated_in < 30 * 400
        await three.crash(leader.config.broker_id)
        await until(lambda: three.leader() is three.brokers[new])
        await until(lambda: tier(three, new).remote is not None)
        assert await read_all(three, three.brokers[new]) == texts(0, 100)


def test_a_new_replica_waits_until_the_open_segment_is_in_the_bucket(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline_broker.tiering.archiver.MIN_SEAL_BYTES", 1)

    async def scenario() -> None:
        async with trio(tmp_path, bucket=MemoryStore()) as three:
            await three.made.create_topic(TOPIC, replicas=2, config={"retention.ms": "-1"})
            leader = await three.in_sync(2)
            await write(three, 0, 100)
            (new,) = [n for n in three.brokers if three.partition(n) is None]
            await move(three, leader, [leader.config.broker_id, new])
            copied = three.partition(new)
            assert copied is not None
            assert (copied.log.start_offset, copied.replicated_in) == (100, 0)
            assert await read_all(three, leader) == texts(0, 100)

    run_on_virtual_time(scenario())


async def test_a_long_offline_follower_restarts_at_the_bucket_end(tmp_path: Path) -> None:
    config = {"internal.segment.bytes": "4000", "retention.ms": "-1"}
    async with trio(tmp_path, bucket=MemoryStore()) as three:
        await three.made.create_topic(TOPIC, replicas=3, config=config)
        leader = await three.in_sync(3)
        await write(three, 0, 20)
        away = next(n for n in three.brokers if n != leader.config.broker_id)
        await three.crash(away)
        await write(three, 20, 200)
        await until(lambda: tier(three, leader.config.broker_id).tiered_through >= 180)
        assert min(local_starts(three)) == 0, "its leader has everything"
        await three.start(away)
        await three.in_sync(3)
        back = three.partition(away)
        assert back is not None
        assert back.log.start_offset >= 180
        assert back.replicated_in < 30 * 400


async def test_a_partition_moves_during_a_bucket_outage(tmp_path: Path) -> None:
    bucket = FaultyStore(MemoryStore())
    async with trio(tmp_path, bucket=bucket, log_retention_check_interval_ms="100") as three:
        await three.made.create_topic(TOPIC, replicas=2, config=CONFIG)
        leader = await three.in_sync(2)
        await write(three, 0, 100)
        await until(lambda: min(local_starts(three)) >= 80)
        bucket.plan = Away()
        await write(three, 100, 120)
        (new,) = [n for n in three.brokers if three.partition(n) is None]
        await move(three, leader, [new])
        bucket.plan = None
        await until(lambda: three.leader() is three.brokers[new])
        await until(lambda: tier(three, new).remote is not None)
        assert await read_all(three, three.brokers[new]) == texts(0, 120)


async def test_records_are_deleted_in_both_tiers(tmp_path: Path) -> None:
    bucket = MemoryStore()
    async with trio(tmp_path, bucket=bucket, log_retention_check_interval_ms="100") as three:
        await started(three)
        await write(three, 0, 100)
        leader = await tiered(three, 80)
        before = segments(bucket)
        body = {
            "topics": ({"name": TOPIC, "partitions": ({"partition_index": 0, "offset": 55},)},),
            "timeout": 9000,
        }
        async with three.client(leader) as client:
            answer = await client.ask(ApiKey.DELETE_RECORDS, DELETE_RECORDS_V, body)
        assert [(p.error_code, p.low_watermark) for t in answer.topics for p in t.partitions] == [(0, 55)]
        assert await read_all(three, leader, 55) == texts(55, 100)
        async with three.client(leader) as client:
            gone = row(await client.ask(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: 54})))
        assert gone.error_code == ErrorCode.OFFSET_OUT_OF_RANGE
        await until(lambda: len(segments(bucket)) < len(before) - 3)
        assert min(segments(bucket)).base_offset > 30


async def test_records_are_out_of_range_while_their_deletion_awaits_its_confirmation(tmp_path: Path) -> None:
    bucket = FaultyStore(MemoryStore())
    async with trio(tmp_path, bucket=bucket) as three:
        await started(three)
        await write(three, 0, 40)
        leader = await tiered(three, 20)
        leader_tier = tier(three, leader.config.broker_id)
        bucket.plan = Always("list")
        leader_tier.request_log_start(15)
        await until(lambda: leader_tier.loaded().log_start == 15)
        async with three.client(leader) as client:
            response = row(await client.ask(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: 3}, max_wait_ms=200)))
        assert (response.error_code, leader_tier.log_start) == (ErrorCode.OFFSET_OUT_OF_RANGE, 0)


async def test_retention_counts_both_tiers(tmp_path: Path) -> None:
    bucket = MemoryStore()
    async with trio(tmp_path, bucket=bucket, log_retention_check_interval_ms="100") as three:
        await started(three, **{"retention.bytes": "20000"})
        await write(three, 0, 200)
        broker = three.leader()
        assert broker is not None
        partition = three.partition(broker.config.broker_id)
        assert partition is not None
        await until(lambda: partition.log_start_offset > 130)
        start = partition.log_start_offset
        assert await read_all(three, broker, start) == texts(start, 200)
        await until(lambda: all(tier(three, n).log_start == start for n in three.brokers))


async def timestamps(three: Trio, broker: Broker, timestamp: int) -> tuple[int, int]:
    body: dict[str, Any] = {
        "replica_id": -1,
        "isolation_level": 0,
        "topics": (
            {
                "name": TOPIC,
                "partitions": ({"partition_index": 0, "current_leader_epoch": -1, "timestamp": timestamp},),
            },
        ),
    }
    async with three.client(broker) as client:
        answer = await client.ask(ApiKey.LIST_OFFSETS, LIST_OFFSETS_V, body)
    found = answer.topics[0].partitions[0]
    return found.error_code, found.offset


async def test_list_offsets_covers_both_tiers(tmp_path: Path) -> None:
    async with trio(tmp_path, bucket=MemoryStore(), log_retention_check_interval_ms="100") as three:
        await started(three)
        await write(three, 0, 100)
        leader = await tiered(three, 80)
        partition = three.partition(leader.config.broker_id)
        assert partition is not None
        assert await timestamps(three, leader, -2) == (0, 0)
        assert await timestamps(three, leader, -4) == (0, partition.log.start_offset)
        sealed = partition.log.segments[-1].base_offset
        await until(lambda: partition.tier is not None and partition.tier.loaded().end_offset == sealed)
        assert await timestamps(three, leader, -5) == (0, sealed - 1)
        assert await timestamps(three, leader, -3) == (0, 99)
        for wanted in (0, 1, 17, sealed - 1, sealed, 99):
            assert await timestamps(three, leader, FIRST_MS + wanted) == (0, wanted)
        assert await timestamps(three, leader, FIRST_MS + 100) == (0, -1)


async def test_a_bucket_outage_affects_only_remote_reads(tmp_path: Path) -> None:
    bucket = FaultyStore(MemoryStore())
    async with trio(tmp_path, bucket=bucket, log_retention_check_interval_ms="100") as three:
        await started(three)
        await write(three, 0, 100)
        leader = await tiered(three, 80)
        bucket.plan = Away()
        await write(three, 100, 200)
        start = min(local_starts(three))
        assert start < 105, "what is not in the bucket stays"
        assert await read_all(three, leader, start) == texts(start, 200)
        async with three.client(leader) as client:
            empty = row(await client.ask(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: 0}, max_wait_ms=50)))
        assert (empty.error_code, values(empty)) == (ErrorCode.NONE, [])
        bucket.plan = None
        await tiered(three, 180)
        assert await read_all(three, leader) == texts(0, 200)
