"""A replay that fails or skips batches is reported and repeated, and its result never passes for the complete state."""

import asyncio
import errno

import pytest
from tests.harness.damage import damage_reports, flip_in, repairs, segment_with
from tests.harness.in_process import run, until
from tests.harness.raw_client import PRODUCE_V, batch, produce, row
from tests.harness.trio import TOPIC, trio
from tests.harness.txn.cluster import FIRST, SECOND, Producer, create, read_committed

from strandline_broker.errors import ErrorCode
from strandline_broker.log import producers
from strandline_broker.wire.apis import ApiKey
from strandline_broker.wire.batch import Record, build_batch

MAGIC_POSITION = 16


async def send(three, value, sequence):
    record = Record(timestamp=three.made.machines.clock.now_ms(), value=value)
    records = build_batch([record], producer_id=7, producer_epoch=0, base_sequence=sequence)
    async with three.client(three.leader()) as client:
        return row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {0: records})))


def test_a_failed_replay_after_a_repair_forgets_no_open_transaction(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.EMFILE, "Too many open files")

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
                patch.setattr(producers, "note_batch", fail)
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

    run(scenario())


def test_a_replay_that_stops_at_a_corrupt_header_is_completed(tmp_path):
    async def scenario():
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

    run(scenario())


def test_a_damaged_marker_that_is_deleted_leaves_no_open_transaction(tmp_path):
    async def scenario():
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

    run(scenario())


@pytest.mark.parametrize("is_repaired", [True, False])
def test_idempotent_producers_wait_briefly_for_the_repair(tmp_path, is_repaired):
    async def scenario():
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
                await asyncio.sleep(11)
            assert (await send(three, SECOND, 1)).base_offset == 2

    run(scenario())
