"""A replay that fails or skips batches is reported and repeated, and its result never passes for the complete state."""

import asyncio
import errno
import re

import pytest
from tests.harness.brokers.damage import damage_reports, flip_in, losses, repairs, segment_with
from tests.harness.brokers.in_process import until
from tests.harness.brokers.raw_client import PRODUCE_V, batch, produce, row
from tests.harness.brokers.trio import TOPIC, trio
from tests.harness.tiered.tiered_trio import Away
from tests.harness.txn.cluster import FIRST, SECOND, Producer, create, read_committed
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.problems import Kind
from strandline_broker.replica.repair import Repairs
from strandline_cluster.model import ANNOTATION_ACCEPT, CLUSTER
from strandline_cluster.stores.patches import swap_annotation
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode

MAGIC_POSITION = 16


async def send(three, value, sequence):
    record = Record(timestamp=three.made.machines.clock.now_ms(), value=value)
    records = build_batch([record], producer_id=7, producer_epoch=0, base_sequence=sequence)
    async with three.client(three.leader()) as client:
        return row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {0: records})))


def test_a_failed_replay_after_a_repair_forgets_no_open_transaction(tmp_path, monkeypatch):
    replay = Repairs._replay

    def replay_without_reads(watcher, log, offset):
        log.disk.fail_next("pread", errno.EMFILE, path_part=".log", times=1000)
        try:
            replay(watcher, log, offset)
        finally:
            log.disk.clear_faults()

    async def scenario():
        async with trio(tmp_path) as three:
            await create(three, TOPIC)
            broker_id = (await three.in_sync(3)).config.broker_id
            producer = await Producer(three).init()
            await producer.send(TOPIC, FIRST)
            await three.crash(broker_id)
            broker = await three.start(broker_id)
            await three.in_sync(3)
            flip_in(three, broker_id, FIRST)
            with monkeypatch.context() as patch:
                patch.setattr(Repairs, "_replay", replay_without_reads)
                await broker.scrub.scrub()
                await until(lambda: repairs(broker))
                await producer.end(commit=False)
                await producer.completed()
                reports = damage_reports(broker)
            await until(lambda: not damage_reports(broker))
            for other in set(three.brokers) - {broker_id}:
                await three.stop(other)
            assert await read_committed(three, TOPIC) == []
            assert reports
            assert not three.partition(broker_id).log.replay_gaps

    run_on_virtual_time(scenario())


async def test_a_replay_that_stops_at_a_corrupt_header_is_completed(tmp_path):
    async with trio(tmp_path) as three:
        await create(three, TOPIC)
        follower_id = ((await three.in_sync(3)).config.broker_id + 1) % 3
        await send(three, b"intact", 0)
        await three.write(b"<damaged>", bytes(5000), bytes(5000))
        await (await Producer(three).init()).send(TOPIC, FIRST)
        await three.write(b"truncated")
        segment_with(three, follower_id, b"<damaged>").flip(len(batch(b"intact")) + MAGIC_POSITION)
        partition = three.partition(follower_id)
        partition.truncate_to(5)
        await asyncio.sleep(3)
        assert partition.log.first_unstable_offset == 4
        assert not partition.log.replay_gaps


async def test_a_damaged_marker_that_is_deleted_leaves_no_open_transaction(tmp_path):
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=1, config={"retention.ms": "-1"})
        broker_id = (await three.in_sync(1)).config.broker_id
        producer = await Producer(three).init()
        await producer.send(TOPIC, FIRST)
        await producer.end(commit=True)
        await producer.completed()
        marker_end = three.partition(broker_id).log.size_bytes
        await three.write(SECOND)
        await asyncio.sleep(6)  # for the checkpoint of the recovery point
        await three.crash(broker_id)
        segment_with(three, broker_id, FIRST).flip(marker_end - 2)
        broker = await three.start(broker_id)
        await three.in_sync(1)
        await until(lambda: damage_reports(broker))
        assert three.partition(broker_id).last_stable_offset == 0
        topics = [{"name": TOPIC, "partitions": [{"partition_index": 0, "offset": 2}]}]
        async with three.client(broker) as client:
            await client.ask(ApiKey.DELETE_RECORDS, 2, {"topics": topics, "timeout": 5000})
        await until(lambda: not damage_reports(broker))
        assert three.partition(broker_id).last_stable_offset == 3


@pytest.mark.parametrize("is_repaired", [True, False])
async def test_the_only_copy_gives_up_within_seconds_unless_it_is_repaired(tmp_path, is_repaired):
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=1, config={"retention.ms": "-1"})
        broker_id = (await three.in_sync(1)).config.broker_id
        await send(three, FIRST, 0)
        await asyncio.sleep(6)  # for the checkpoint of the recovery point
        await three.crash(broker_id)
        inode = segment_with(three, broker_id, FIRST)
        position = inode.data.index(FIRST)
        inode.flip(position)
        broker = await three.start(broker_id)
        await three.in_sync(1)
        assert await three.write(b"not idempotent") == [ErrorCode.NONE]
        assert (await send(three, FIRST, 0)).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        if is_repaired:
            inode.flip(position)
            await broker.scrub.scrub()
            await until(lambda: not damage_reports(broker))
            assert (await send(three, FIRST, 0)).base_offset == 0
        else:
            await asyncio.sleep(5)
            assert losses(three) == ["records 0 to 0"]
            assert not waits(broker)
            # The retry of the first batch was rejected, so the second waits until the producer has given that up.
            assert (await send(three, SECOND, 1)).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
            await asyncio.sleep(5.1)
        assert (await send(three, SECOND, 1)).base_offset == 2


async def test_the_producer_of_a_lost_batch_learns_of_the_loss(tmp_path):
    """The next batch is rejected, because a transaction could otherwise commit without its lost records."""
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=1, config={"retention.ms": "-1"})
        broker_id = (await three.in_sync(1)).config.broker_id
        await send(three, FIRST, 0)
        await send(three, SECOND, 1)
        await asyncio.sleep(6)  # for the checkpoint of the recovery point
        await three.crash(broker_id)
        flip_in(three, broker_id, SECOND)
        await three.start(broker_id)
        await until(lambda: losses(three))
        for code in (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER):
            await asyncio.sleep(11)  # the first attempt begins a new leader's grace period
            assert (await send(three, b"third", 2)).error_code == code
        assert (await send(three, SECOND, 1)).base_offset == 2, "a retry replaces the lost batch"


def waits(broker):
    return [problem for problem in broker.problems if problem.kind is Kind.PARTITION_UNAVAILABLE]


async def restart_damaged_and_alone(three, write):
    """Let a leader recover with damage in the record FIRST, while its follower is down. Return it and the follower's id."""
    await three.made.create_topic(TOPIC, replicas=2, config={"retention.ms": "-1"})
    leader_id = (await three.in_sync(2)).config.broker_id
    (follower_id,) = set(three.isr()) - {leader_id}
    await write()
    await three.stop(follower_id)
    await asyncio.sleep(6)  # for the checkpoint of the recovery point
    await three.crash(leader_id)
    flip_in(three, leader_id, FIRST)
    leader = await three.start(leader_id)
    await until(lambda: waits(leader))
    return leader, follower_id


async def committed_end(three):
    """Return the error code and the offset with which ListOffsets responds to a `read_committed` consumer."""
    partitions = [{"partition_index": 0, "current_leader_epoch": -1, "timestamp": -1}]
    request = {"replica_id": -1, "isolation_level": 1, "topics": [{"name": TOPIC, "partitions": partitions}]}
    async with three.client(three.leader()) as client:
        result = (await client.ask(ApiKey.LIST_OFFSETS, 7, request)).topics[0].partitions[0]
    return result.error_code, result.offset


async def test_a_retry_of_a_damaged_batch_waits_for_a_replica_that_is_down(tmp_path):
    async with trio(tmp_path) as three:
        leader, follower_id = await restart_damaged_and_alone(three, lambda: send(three, FIRST, 0))
        for _ in range(3):
            assert (await send(three, FIRST, 0)).error_code == ErrorCode.KAFKA_STORAGE_ERROR
            await asyncio.sleep(11)
        assert await three.write(b"not idempotent") == [ErrorCode.NONE]
        assert await committed_end(three) == (ErrorCode.OFFSET_NOT_AVAILABLE, -1)
        (wait,) = waits(leader)
        assert f"because broker {follower_id} may have a good copy" in wait.cause
        await three.start(follower_id)
        await until(lambda: not waits(leader))
        await three.in_sync(2)
        assert (await send(three, FIRST, 0)).base_offset == 0
        assert await committed_end(three) == (ErrorCode.NONE, 2)
        assert not losses(three)


async def test_an_administrator_ends_the_wait(tmp_path):
    async with trio(tmp_path) as three:
        leader, _ = await restart_damaged_and_alone(three, lambda: send(three, FIRST, 0))
        incident = re.search(rf"{ANNOTATION_ACCEPT}=([\w-]+)", waits(leader)[0].next_step)[1]
        for name, code in (("gap-other", ErrorCode.KAFKA_STORAGE_ERROR), (incident, ErrorCode.NONE)):
            cluster = await three.made.store.get(CLUSTER, "test")
            await swap_annotation(three.made.store, CLUSTER, cluster, ANNOTATION_ACCEPT, name)
            await asyncio.sleep(15)  # an attempt waits for the follower's response
            assert (await send(three, SECOND, 1)).error_code == code
        assert not waits(leader)
        assert "continue without the producer state" in damage_reports(leader)[0]
        assert await committed_end(three) == (ErrorCode.NONE, 2)


async def test_the_only_replica_waits_until_the_bucket_has_responded(tmp_path):
    store = FaultyStore(MemoryStore())
    async with trio(tmp_path, bucket=store) as three:
        await three.made.create_topic(TOPIC, replicas=1, config={"retention.ms": "-1"})
        broker_id = (await three.in_sync(1)).config.broker_id
        await send(three, FIRST, 0)
        await asyncio.sleep(6)  # for the checkpoint of the recovery point
        await three.crash(broker_id)
        flip_in(three, broker_id, FIRST)
        store.plan = Away()
        broker = await three.start(broker_id)
        await asyncio.sleep(15)
        assert any("because the bucket may have a good copy" in wait.cause for wait in waits(broker))
        assert not losses(three)
        store.plan = None
        await until(lambda: losses(three) and not waits(broker))
        assert (await send(three, SECOND, 1)).base_offset == 1
