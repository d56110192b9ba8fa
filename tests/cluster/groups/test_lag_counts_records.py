"""The lag of a group counts the records that its consumers will receive, and no other offsets."""

from pathlib import Path

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC, Trio, trio
from tests.harness.group.group_requests import ask, commit_body, coordinator, rows
from tests.harness.log.cleaner_support import clean
from tests.harness.replica.transactional import end, write
from tests.harness.tiered import tiered_trio
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.api.handlers import list_offsets
from strandline_broker.monitoring import group_lag
from strandline_broker.monitoring.group_lag import GroupLags
from strandline_broker.replica import record_count
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode


async def led_partitions(three: Trio, count: int = 3, config=None):
    """Create the topic with one replica per partition, so that the coordinator leads only one of three."""
    await three.made.create_topic(TOPIC, count, config)
    await until(lambda: all(three.leader(index) for index in range(count)))
    return [three.leader(index).replicas.find(TOPIC, index) for index in range(count)]


async def replicated(three: Trio, *indexes: int) -> None:
    """Wait until the high watermarks include what the test has appended."""
    partitions = [three.leader(index).replicas.find(TOPIC, index) for index in indexes]
    for partition in partitions:
        partition.log.sync_soon()
    await until(lambda: all(one.high_watermark == one.log.end_offset for one in partitions))


async def commit(three: Trio, offsets: dict[int, int]) -> GroupLags:
    await replicated(three, *offsets)
    broker = await coordinator(three)
    async with three.client(broker) as client:
        response = await ask(client, ApiKey.OFFSET_COMMIT, commit_body(offsets))
    assert {code for _, code in rows(response)} == {ErrorCode.NONE}
    return GroupLags(broker)


async def lag(lags: GroupLags) -> int:
    (one,) = (await lags.compute()).shown
    return one.lag


async def test_markers_and_aborted_records_do_not_count(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        partitions = await led_partitions(three)
        for partition in partitions:
            write(partition, [b"0", b"1"], (1, 0, 0))
            write(partition, [b"2 aborted", b"3 aborted"], (2, 0, 0))
            write(partition, [b"4"])
            end(partition, 2, 0, commit=False)
            write(partition, [b"6"], (2, 0, 2))
            end(partition, 1, 0, commit=True)
            end(partition, 2, 0, commit=True)
            write(partition, [b"9 aborted"], (2, 0, 3))
            end(partition, 2, 0, commit=False)
        for offset, expected in enumerate([4, 3, 2, 2, 2, 1, 1, 0, 0, 0, 0, 0]):
            lags = await commit(three, dict.fromkeys(range(3), offset))
            assert await lag(lags) == 3 * expected, offset
        write(partitions[0], [b"open"], (3, 0, 0))
        await replicated(three, 0)
        assert await lag(lags) == 1
        end(partitions[0], 3, 0, commit=False)
        await replicated(three, 0)
        assert await lag(lags) == 0


def test_rounds_of_limited_work_reach_zero_and_then_read_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(record_count, "_MAX_BATCHES", 4)
    monkeypatch.setattr(group_lag, "MAX_COUNTS", 2)

    async def scenario() -> None:
        async with trio(tmp_path) as three:
            for partition in await led_partitions(three):
                for sequence in range(7):
                    write(partition, [b"aborted"], (1, 0, sequence))
                end(partition, 1, 0, commit=False)
            lags = await commit(three, dict.fromkeys(range(3), 0))
            assert [await lag(lags) for _ in range(3)] == [16, 8, 0]
            monkeypatch.delattr(record_count, "count_records")
            assert await lag(lags) == 0

    run_on_virtual_time(scenario())


async def test_a_marker_that_only_the_bucket_has_does_not_count(tmp_path: Path) -> None:
    async with trio(tmp_path, bucket=MemoryStore()) as three:
        (partition,) = await led_partitions(three, 1, tiered_trio.CONFIG)
        write(partition, [b"read"], (1, 0, 0))
        end(partition, 1, 0, commit=True)
        for sequence in range(3):
            write(partition, [b"x" * 3900], (2, 0, sequence))
        end(partition, 2, 0, commit=False)
        await replicated(three, 0)
        await until(lambda: partition.log.start_offset > 2)
        lags = await commit(three, {0: 1})
        assert [await lag(lags) for _ in range(5)][-1] == 0


def test_offsets_that_compaction_removed_do_not_count(tmp_path: Path) -> None:
    config = {
        "cleanup.policy": "compact",
        "internal.segment.bytes": "1000",
    }

    async def scenario() -> None:
        async with trio(tmp_path) as three:
            (partition,) = await led_partitions(three, 1, config)
            for _ in range(20):
                write(partition, [b"x" * 800])
            await replicated(three, 0)
            clean(partition.log)
            assert await lag(await commit(three, {0: 0})) == 2

    run_on_virtual_time(scenario())


async def test_clients_cannot_request_a_count(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        await led_partitions(three, 1)
        wanted = {"partition_index": 0, "current_leader_epoch": -1, "timestamp": list_offsets.COUNT_FROM}
        body = {
            "replica_id": -1,
            "isolation_level": 0,
            "topics": [{"name": TOPIC, "partitions": [wanted]}],
        }
        async with three.client(three.leader()) as client:
            response = await client.ask(ApiKey.LIST_OFFSETS, 7, body)
        assert rows(response) == [(0, ErrorCode.UNSUPPORTED_VERSION)]
