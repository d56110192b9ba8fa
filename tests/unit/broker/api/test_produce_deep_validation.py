"""Produce with deep validation. Large batches are validated on a thread and stay in order."""

import asyncio
import itertools
from types import SimpleNamespace

import pytest
from tests.harness.api.produce_support import Bench
from tests.harness.brokers import raw_client
from tests.harness.brokers.trio import TOPIC, trio
from tests.harness.log.support import make_batch, many_records
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api.handlers import produce
from strandline_broker.log.config import BATCH_RECORDS_MIN, LogConfig
from strandline_broker.net.connection import HOLD
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch, read_header
from strandline_protocol.compression import Compression
from strandline_protocol.errors import ErrorCode


@run_with(run_with_virtual_threads)
async def test_a_large_batch_is_staged_after_validation_on_a_thread() -> None:
    bench = Bench()
    pending = bench.send(many_records(50_000), make_batch(3))
    assert pending is not None
    assert pending.mute, "what the client sends next has to wait"
    assert not pending.done
    assert [bench.partitions[index].log.end_offset for index in (0, 1)] == [0, 3]
    rows = await bench.answer(pending)
    assert [(row.error_code, row.base_offset) for row in rows] == [(0, 0), (0, 0)]
    assert bench.partitions[0].log.end_offset == 50_000
    small = bench.send(make_batch(3))
    assert small is not None
    assert small.done
    assert not small.mute


@run_with(run_with_virtual_threads)
async def test_a_batch_without_keys_is_rejected_after_deep_validation() -> None:
    bench = Bench()
    keyless = many_records(50_000, has_keys=False)
    rows = await bench.answer(bench.send(keyless))
    assert rows[0].error_code == ErrorCode.INVALID_RECORD
    assert bench.partitions[0].log.end_offset == 0
    unanswered = bench.send(keyless, acks=0)
    assert unanswered is not None
    while not unanswered.done:
        await asyncio.sleep(0.001)
    assert unanswered.response is None
    assert "rejected" in bench.connection.closed


@run_with(run_with_virtual_threads)
async def test_too_many_records_are_rejected_at_once() -> None:
    bench = Bench(LogConfig())
    pending = bench.send(many_records(BATCH_RECORDS_MIN + 1, record=b"x"))
    assert pending is not None
    assert pending.done
    assert (await bench.answer(pending))[0].error_code == ErrorCode.MESSAGE_TOO_LARGE


@pytest.mark.parametrize("acks", [0, -1])
async def test_connections_take_turns_when_the_queue_is_full(tmp_path, monkeypatch, acks) -> None:
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=1)
        leader = await three.in_sync(1)
        log, producer_ids = leader.replicas.find(TOPIC, 0).log, []

        async def validate_slowly(job):
            await asyncio.sleep(1)
            batch = job()
            producer_ids.append(read_header(batch).producer_id)
            return batch

        monkeypatch.setattr(produce, "MAX_LATE_BYTES", 1)
        monkeypatch.setattr(produce, "in_thread", validate_slowly)
        async with three.client(leader) as first, three.client(leader) as second:
            for producer_id, client in enumerate((first, second)):
                for sequence in range(3):
                    batch = build_batch(
                        [Record(-1, 1_700_000_000_000, None, bytes(2 << 20), ())],
                        compression=Compression.ZSTD,
                        producer_id=producer_id,
                        producer_epoch=0,
                        base_sequence=sequence,
                    )
                    request = raw_client.produce(TOPIC, {0: batch}, acks=acks)
                    client.send(ApiKey.PRODUCE, raw_client.PRODUCE_V, request)
                await asyncio.sleep(0.1)
            await asyncio.sleep(1.5)
            assert log.end_offset == 1, "only one batch fits into the queue"
            await asyncio.sleep(6)
        assert log.end_offset == 6
        assert producer_ids == [0, 1] * 3


@run_with(run_with_virtual_threads)
async def test_a_request_that_times_out_in_validation_appends_nothing() -> None:
    bench = Bench()
    pending = bench.send(many_records(50_000))
    bench.clock.advance(31)
    assert (await bench.answer(pending))[0].error_code == ErrorCode.REQUEST_TIMED_OUT
    assert bench.partitions[0].log.end_offset == 0


@run_with(run_with_virtual_threads)
async def test_connections_take_turns_in_the_thread() -> None:
    bench = Bench(LogConfig())
    large = make_batch(1, size=2 << 20, compression=Compression.ZSTD)
    greedy, modest = bench.send(large, large), bench.send(make_batch(1), large)
    assert (await bench.answer(modest))[1].base_offset == 0
    assert (await bench.answer(greedy))[1].base_offset == 1


@run_with(run_with_virtual_threads)
async def test_a_request_that_has_used_up_its_turn_continues_later(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench()
    readings = itertools.count(1, 0.03)
    monkeypatch.setattr(type(bench.clock), "monotonic", lambda _: next(readings))
    pending = bench.send(make_batch(3), make_batch(3))
    assert [bench.partitions[index].log.end_offset for index in (0, 1)] == [3, 0]
    assert [row.error_code for row in await bench.answer(pending)] == [0, 0]
    assert bench.partitions[1].log.end_offset == 3


@run_with(run_with_virtual_threads)
async def test_a_malformed_batch_is_logged_and_counted_but_not_stored(
    caplog: pytest.LogCaptureFixture,
) -> None:
    bench, before = Bench(LogConfig()), produce.invalid_batches["INVALID_RECORD"]
    rows = await bench.answer(bench.send(many_records(1, record=b"noise"), make_batch(3)))
    assert [row.error_code for row in rows] == [ErrorCode.INVALID_RECORD, 0]
    assert bench.partitions[0].log.size_bytes == 0
    assert produce.invalid_batches["INVALID_RECORD"] == before + 1
    assert "malformed records" in caplog.text


@run_with(run_with_virtual_threads)
async def test_a_batch_without_acknowledgement_does_not_time_out_in_validation() -> None:
    bench = Bench(LogConfig())
    large = make_batch(1, size=2 << 20, compression=Compression.ZSTD)
    pending = bench.send(large, make_batch(3), acks=0)
    assert pending is not None
    bench.clock.advance(31)
    while not pending.done:
        await asyncio.sleep(0.001)
    assert [bench.partitions[index].log.end_offset for index in (0, 1)] == [1, 3]
    assert not bench.connection.closed


@run_with(run_with_virtual_threads)
async def test_a_held_request_does_not_use_up_the_time_of_the_next_burst(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bench = Bench()
    with monkeypatch.context() as patch:
        patch.setattr(bench.handler, "_quotas", SimpleNamespace(on_produce=True, holds=lambda *_: True))
        patch.setattr(bench.handler, "end_of_burst", lambda: None)  # a connection skips it after HOLD
        assert bench.send(make_batch(3)) is HOLD
    bench.clock.advance(1)
    bench.send(make_batch(3))
    assert bench.partitions[0].log.end_offset == 3


@pytest.mark.parametrize("timestamp_type", ["CreateTime", "LogAppendTime"])
@run_with(run_with_virtual_threads)
async def test_a_full_queue_holds_only_requests_that_need_it(
    monkeypatch: pytest.MonkeyPatch, timestamp_type: str
) -> None:
    monkeypatch.setattr(produce, "MAX_LATE_BYTES", 1)
    bench = Bench(LogConfig(message_timestamp_type=timestamp_type))
    large = make_batch(1, size=2 << 20, compression=Compression.ZSTD)
    queued = bench.send(large)
    assert bench.send(make_batch(3)).done
    assert bench.send(make_batch(3), large) is HOLD
    assert bench.partitions[0].log.end_offset == 3, "no batch of the held request is staged"
    await bench.answer(queued)
    assert [row.base_offset for row in await bench.answer(bench.send(make_batch(3), large))] == [4, 0]


@run_with(run_with_virtual_threads)
async def test_a_deferred_batch_does_not_mute_its_connection_until_it_is_acknowledged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bench = Bench()
    monkeypatch.setattr(type(bench.partitions[0]), "write_staged", lambda _: False)  # nothing is acknowledged
    pending = bench.send(many_records(50_000))
    assert pending.mute
    await asyncio.sleep(1)
    assert (pending.mute, pending.done) == (False, False)
