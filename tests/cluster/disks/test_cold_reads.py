"""Reads of records that are not in the page cache wait in threads, whatever happens to the log meanwhile."""

import asyncio
import contextlib
import errno
from unittest.mock import Mock

import pytest
from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, fetch, produce, row, values
from tests.harness.brokers.trio import TOPIC, trio
from tests.virtual.sim_disk import SimDisk, SimFile
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.coordinator.loading import replay_log
from strandline_broker.problems import Kind
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode, KafkaError

TEXTS = [bytes([number]) * 50_000 for number in range(6)]


@contextlib.asynccontextmanager
async def cold_leader(directory):
    """Yield the cluster, the leader and its log, whose only sealed segment has `TEXTS` and is in no cache."""
    async with trio(directory) as three:
        await three.made.create_topic(TOPIC, replicas=3, config={"retention.ms": "-1"})
        leader = await three.in_sync(3)
        await three.write(*TEXTS)
        log = leader.replicas.find(TOPIC, 0).log
        assert log.roll(log.now_ms)
        await asyncio.sleep(2.5)
        log.segments[0].forget_files()
        log.disk.evict()
        yield three, leader, log


async def read(three, broker, offset):
    async with three.client(broker) as client:
        return row(await client.ask(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: offset})))


async def parked_read(three, leader, offset):
    leader.pools["log-reads"].stalled = True
    reading = asyncio.create_task(read(three, leader, offset))
    await until(lambda: leader.logs.cold_reads.pending)
    return reading


@pytest.mark.parametrize("kernel", ["usual", "reports nothing", "evicts at once"])
async def test_a_fetch_without_a_wait_receives_cold_records(tmp_path, monkeypatch, kernel):
    async with cold_leader(tmp_path) as (three, leader, log):
        if kernel == "reports nothing":
            monkeypatch.setattr(SimFile, "is_cached", lambda *_: False)
            monkeypatch.setattr(SimDisk, "is_cached", lambda *_: False)
        elif kernel == "evicts at once":
            monkeypatch.setattr(SimDisk, "load", lambda *_: None)
        assert values(await read(three, leader, 3)) == list(enumerate(TEXTS))[3:]
        assert bool(log.disk.cold_on_loop) == (kernel == "evicts at once")


async def test_lookups_by_time_and_an_empty_follower_leave_the_event_loop_free(tmp_path):
    async with cold_leader(tmp_path) as (three, leader, log):
        assert (await leader.process.spawn(log.offset_for_timestamp(1, 6)))[1] == 0
        assert (await leader.process.spawn(log.max_timestamp(6)))[1] == 0
        follower_id = (leader.config.broker_id + 1) % 3
        await three.crash(follower_id)
        await three.start(follower_id, disk=SimDisk())
        await until(lambda: three.log_ends().get(follower_id) == 6)
        assert log.disk.cold_on_loop == []


async def test_a_parked_fetch_delays_no_other_and_sees_a_deletion(tmp_path):
    async with cold_leader(tmp_path) as (three, leader, log):
        reading = await parked_read(three, leader, 0)
        assert await three.write(b"new") == [0]
        assert values(await read(three, leader, 6)) == [(6, b"new")]
        request = {
            "topics": [{"name": TOPIC, "partitions": [{"partition_index": 0, "offset": 6}]}],
            "timeout": 1000,
        }
        async with three.client(leader) as client:
            await client.ask(ApiKey.DELETE_RECORDS, 2, request)
        assert (log.start_offset, reading.done()) == (6, False)
        leader.pools["log-reads"].resume()
        assert (await reading).error_code == ErrorCode.OFFSET_OUT_OF_RANGE


async def test_a_read_error_reaches_the_client_and_is_retried(tmp_path):
    async with cold_leader(tmp_path) as (three, leader, log):
        log.disk.fail_next("pread", errno.EIO, path_part=log.segments[0].path, skip=1)
        assert (await read(three, leader, 0)).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        await asyncio.sleep(3)
        assert await three.read(leader) == TEXTS
        assert log.disk.cold_on_loop == []


async def test_a_read_that_hangs_fails_its_fetch_and_moves_the_leadership(tmp_path):
    async with cold_leader(tmp_path) as (three, leader, _):
        began = now()
        reading = await parked_read(three, leader, 0)
        assert (await reading).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        await until(lambda: three.leader() not in (leader, None))
        assert now() - began < 8
        (stall,) = [problem for problem in leader.problems if problem.kind is Kind.DISK_STALLED]
        assert "a read" in str(stall)
        assert await three.read(three.leader()) == TEXTS
        leader.pools["log-reads"].resume()
        await three.in_sync(3)


@pytest.mark.parametrize("shortage", ["responses", "process"])
def test_a_shortage_of_descriptors_never_shortens_a_coordinators_replay(tmp_path, monkeypatch, shortage):
    async def run_blocking(job):
        return job()

    async def scenario():
        async with trio(tmp_path) as three:
            await three.made.create_topic(TOPIC, replicas=3, config={"retention.ms": "-1"})
            leader = await three.in_sync(3)
            log, machine = leader.replicas.find(TOPIC, 0).log, Mock()
            commit = bytes(build_batch([Record(0, 1, b"group", b"offset")]))
            async with three.client(leader) as client:
                await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {0: commit}))
            assert log.roll(log.now_ms)
            await asyncio.sleep(2.5)
            log.segments[0].forget_files()
            replay = replay_log(log, machine, run_blocking=run_blocking, is_current=lambda: True)
            if shortage == "responses":
                monkeypatch.setattr(SimDisk, "open_files", 1 << 30)
                assert await leader.process.spawn(replay) == machine.replay.call_count == 1
            else:
                log.disk.fail_next("open", errno.EMFILE, path_part=log.segments[0].path, times=2)
                with pytest.raises(KafkaError):
                    await replay

    run_on_virtual_time(scenario())
