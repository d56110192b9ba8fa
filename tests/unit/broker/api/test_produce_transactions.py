"""Transactional Produce: which requests wait for the coordinator, and the errors that clients receive."""

import asyncio
from collections.abc import Mapping, Sequence
from types import SimpleNamespace
from typing import Any

import pytest
from tests.harness.api.produce_support import Bench
from tests.harness.log.support import NOW_MS, make_batch, many_records
from tests.harness.replica.support import lead_alone
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api.handlers import produce
from strandline_broker.net.connection import HOLD
from strandline_broker.replica.disk_pressure import Pressure
from strandline_broker.replica.partition import Marker
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.produce import new_result

pytestmark = run_with(run_with_virtual_threads)


NONE = ErrorCode.NONE
RETRY = ErrorCode.NOT_LEADER_OR_FOLLOWER


class Gate:
    """A coordinator that says `code` of every partition, once `word` is set."""

    def __init__(self, code: ErrorCode = NONE) -> None:
        self.code = code
        self.word = asyncio.Event()
        self.word.set()
        self.asked: list[tuple[str, int, int, list[tuple[str, int]], bool]] = []

    async def admit(
        self,
        transactional_id: str,
        producer_id: int,
        producer_epoch: int,
        partitions: Sequence[tuple[str, int]],
        *,
        add: bool,
    ) -> Mapping[tuple[str, int], ErrorCode]:
        self.asked.append(
            (transactional_id, producer_id, producer_epoch, [one[:2] for one in partitions], add)
        )
        await self.word.wait()
        return dict.fromkeys(partitions, self.code)


def batch(sequence: int = 0, *, epoch: int = 0, producer_id: int = 7, count: int = 1) -> bytearray:
    return make_batch(count, producer=(producer_id, epoch, sequence), transactional=True)


def end(bench: Bench, *, epoch: int = 0, index: int = 0, committed: bool = True, version: int = 1) -> None:
    waiter: Any = SimpleNamespace(acks=-1, waits_below_min_isr=True, partition_done=lambda row: None)
    partition = bench.partitions[index]
    partition.write_marker(waiter, new_result(index), Marker(7, epoch, 0, committed, version), NOW_MS)
    partition.write_staged()


async def outcome(bench: Bench, pending: Any) -> list[tuple[int, int]]:
    return [(row.error_code, row.base_offset) for row in await bench.answer(pending)]


async def test_one_coordinator_request_covers_all_partitions_of_a_transaction() -> None:
    gate = Gate()
    gate.word.clear()
    bench = Bench(gate=gate)
    first = bench.send(batch(), batch(), transactional_id="app")
    assert first is not None
    assert first.mute, "what the client sends next has to wait"
    other = bench.send(make_batch(3))
    assert other is not None
    assert other.done, "other clients go on"
    gate.word.set()
    assert await outcome(bench, first) == [(NONE, 3), (NONE, 0)]
    assert gate.asked == [("app", 7, 0, [("t", 0), ("t", 1)], False)]
    second = bench.send(batch(1), transactional_id="app")
    assert second is not None
    assert second.done, "the transaction is open here"
    assert not second.mute
    assert len(gate.asked) == 1
    assert bench.partitions[0].last_stable_offset == 3


async def test_each_new_transaction_is_verified_again() -> None:
    gate = Gate()
    bench = Bench(gate=gate)
    await bench.answer(bench.send(batch(), transactional_id="app"))
    end(bench)
    assert await outcome(bench, bench.send(batch(1), transactional_id="app")) == [(NONE, 2)]
    assert len(gate.asked) == 2


@pytest.mark.parametrize(
    ("code", "version", "told"),
    [
        (ErrorCode.INVALID_TXN_STATE, 9, ErrorCode.INVALID_TXN_STATE),
        (ErrorCode.TRANSACTION_ABORTABLE, 9, ErrorCode.INVALID_TXN_STATE),
        (ErrorCode.TRANSACTION_ABORTABLE, 12, ErrorCode.TRANSACTION_ABORTABLE),
        (ErrorCode.PRODUCER_FENCED, 9, ErrorCode.INVALID_PRODUCER_EPOCH),
        (ErrorCode.NOT_COORDINATOR, 9, ErrorCode.NOT_ENOUGH_REPLICAS),
        (ErrorCode.COORDINATOR_NOT_AVAILABLE, 12, ErrorCode.NOT_ENOUGH_REPLICAS),
        (ErrorCode.CONCURRENT_TRANSACTIONS, 12, ErrorCode.NOT_ENOUGH_REPLICAS),
        (ErrorCode.INVALID_PRODUCER_ID_MAPPING, 12, ErrorCode.INVALID_PRODUCER_ID_MAPPING),
    ],
)
async def test_coordinator_errors_are_translated_for_the_client(
    code: ErrorCode, version: int, told: ErrorCode
) -> None:
    gate = Gate(code)
    bench = Bench(gate=gate)
    assert await outcome(bench, bench.send(batch(), version=version, transactional_id="app")) == [(told, -1)]
    assert gate.asked[0][-1] is (version >= 12)
    assert bench.partitions[0].log.end_offset == 0


async def test_a_marker_between_the_question_and_the_append_is_noticed() -> None:
    gate = Gate()
    gate.word.clear()
    bench = Bench(gate=gate)
    assert await outcome(bench, bench.send(make_batch())) == [(NONE, 0)]
    bench.clock.advance(60)
    pending = bench.send(batch(), transactional_id="app")
    while not gate.asked:
        await asyncio.sleep(0)
    end(bench, committed=False)  # it timed out, and this is the outcome of the transaction that was asked for
    gate.word.set()
    assert await outcome(bench, pending) == [(ErrorCode.NOT_ENOUGH_REPLICAS, -1)]
    assert bench.partitions[0].last_stable_offset == 2
    late = await outcome(bench, bench.send(batch(1), transactional_id="app"))
    assert late == [(ErrorCode.NOT_LEADER_OR_FOLLOWER, -1)], "to be sent again, behind that one"
    assert await outcome(bench, bench.send(batch(), transactional_id="app")) == [(NONE, 2)]


async def test_the_next_transaction_waits_for_the_markers_of_the_previous_one() -> None:
    gate = Gate(ErrorCode.CONCURRENT_TRANSACTIONS)
    bench = Bench(gate=gate)
    pending = bench.send(batch(), version=12, transactional_id="app")
    while not gate.asked:
        await asyncio.sleep(0)
    end(bench)
    gate.code = NONE
    assert await outcome(bench, pending) == [(NONE, 1)]


async def test_a_batch_after_a_rejected_one_must_be_retried_in_order() -> None:
    gate = Gate(ErrorCode.NOT_COORDINATOR)
    bench = Bench(gate=gate)
    bench.clock.advance(60)
    await bench.answer(bench.send(batch(), transactional_id="app"))
    gate.code = NONE
    late = await outcome(bench, bench.send(batch(1), transactional_id="app"))
    assert late == [(ErrorCode.NOT_LEADER_OR_FOLLOWER, -1)], "to be sent again, in order"
    assert await outcome(bench, bench.send(batch(), transactional_id="app")) == [(NONE, 0)]
    assert await outcome(bench, bench.send(batch(1), transactional_id="app")) == [(NONE, 1)]


@pytest.mark.parametrize("version", [9, 12])
async def test_a_follower_redirects_the_producer_without_the_coordinator(version: int) -> None:
    gate = Gate(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    bench = Bench(gate=gate)
    bench.partitions[0].resign(1, 2)
    assert await outcome(bench, bench.send(batch(), version=version, transactional_id="app")) == [
        (ErrorCode.NOT_LEADER_OR_FOLLOWER, -1)
    ]
    assert not gate.asked


@pytest.mark.parametrize("code", [ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.CONCURRENT_TRANSACTIONS])
async def test_a_leader_that_resigns_during_the_verification_redirects_the_producer(code: ErrorCode) -> None:
    gate = Gate(code)
    gate.word.clear()
    bench = Bench(gate=gate)
    pending = bench.send(batch(), batch(), transactional_id="app")
    while not gate.asked:
        await asyncio.sleep(0)
    bench.partitions[0].resign(1, 2)
    gate.word.set()
    assert await outcome(bench, pending) == [
        (ErrorCode.NOT_LEADER_OR_FOLLOWER, -1),
        (ErrorCode.NOT_ENOUGH_REPLICAS, -1),
    ]
    assert not bench.connection.closed


async def test_a_batch_cannot_overtake_one_that_was_rejected_before_the_election() -> None:
    bench = Bench(gate=Gate())
    bench.partitions[0].resign(1, 2)
    await bench.answer(bench.send(batch(), transactional_id="app"))
    lead_alone(bench.partitions[0], 3)
    late = await outcome(bench, bench.send(batch(1), transactional_id="app"))
    assert late == [(ErrorCode.NOT_LEADER_OR_FOLLOWER, -1)]
    assert await outcome(bench, bench.send(batch(), transactional_id="app")) == [(NONE, 0)]


@pytest.mark.parametrize("code", [NONE, ErrorCode.INVALID_TXN_STATE])
async def test_a_late_duplicate_does_not_block_the_next_transaction(code: ErrorCode) -> None:
    gate = Gate()
    bench = Bench(gate=gate)
    await bench.answer(bench.send(batch(), transactional_id="app"))
    end(bench)
    gate.code = code
    await bench.answer(bench.send(batch(), transactional_id="app"))
    gate.code = NONE
    assert await outcome(bench, bench.send(batch(1), transactional_id="app")) == [(NONE, 2)]


@pytest.mark.parametrize(
    ("code", "expires_first"),
    [(NONE, False), (ErrorCode.INVALID_TXN_STATE, False), (ErrorCode.INVALID_TXN_STATE, True)],
)
async def test_a_late_duplicate_does_not_block_an_expired_producer(
    code: ErrorCode, expires_first: bool
) -> None:
    gate = Gate()
    bench = Bench(gate=gate)
    producers = bench.partitions[0].log.producers
    await bench.answer(bench.send(batch(), transactional_id="app"))
    end(bench)
    if expires_first:
        producers.expire(2 * NOW_MS)
    gate.code = code
    await bench.answer(bench.send(batch(), transactional_id="app"))
    producers.expire(2 * NOW_MS)
    assert len(producers) == 0
    gate.code = NONE
    assert await outcome(bench, bench.send(batch(1), transactional_id="app")) == [(NONE, 2)]


@pytest.mark.parametrize("is_retried", [False, True])
async def test_an_unverified_batch_holds_back_later_ones_only_while_it_is_retried(is_retried: bool) -> None:
    gate = Gate()
    bench = Bench(gate=gate)
    producers = bench.partitions[0].log.producers
    gate.code = ErrorCode.COORDINATOR_NOT_AVAILABLE
    await bench.answer(bench.send(batch(), transactional_id="app"))
    producers.expire(NOW_MS)
    if is_retried:
        await bench.answer(bench.send(batch(), transactional_id="app"))
    producers.expire(NOW_MS + 300_000)
    gate.code = NONE
    ((code, _),) = await outcome(bench, bench.send(batch(1), transactional_id="app"))
    assert (code == NONE) is not is_retried


async def after_rejected_batch(sequence: int) -> Bench:
    """Return a bench whose unknown producer has sent a batch while its coordinator was unavailable."""
    gate = Gate(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    bench = Bench(gate=gate)
    await bench.answer(bench.send(batch(sequence), transactional_id="app"))
    gate.code = NONE
    return bench


async def code_at(bench: Bench, time_ms: int, sequence: int) -> int:
    bench.clock.jump_wall(NOW_MS + time_ms - bench.clock.now_ms())
    ((code, _),) = await outcome(bench, bench.send(batch(sequence), transactional_id="app"))
    return code


async def test_a_late_duplicate_of_an_expired_producer_only_delays_its_next_batch() -> None:
    bench = await after_rejected_batch(4)
    for time_ms in (20_000, 22_000, 24_999):
        assert await code_at(bench, time_ms, 5) == RETRY
    assert await code_at(bench, 25_000, 6) == RETRY, "it must not overtake batch 5"
    assert [await code_at(bench, 25_000, sequence) for sequence in (5, 6)] == [NONE, NONE]


async def test_no_batch_overtakes_one_that_its_producer_still_retries() -> None:
    bench = await after_rejected_batch(4)
    for time_ms in (0, 60_000, 120_000):
        for sequence in (5, 6):
            assert await code_at(bench, time_ms, sequence) == RETRY
        bench.partitions[0].verify(7, 0, 4)  # like a retry that the coordinator does not confirm
    assert [await code_at(bench, 120_000, sequence) for sequence in (4, 5, 6)] == [NONE] * 3


async def test_with_version_2_an_unknown_producer_begins_at_zero() -> None:
    bench = Bench(gate=Gate())
    bench.partitions[0].stage(
        SimpleNamespace(acks=1, waits_below_min_isr=False, partition_done=lambda row: None),  # type: ignore[arg-type]
        new_result(0), memoryview(make_batch()), NOW_MS - 60_000
    )  # fmt: skip
    bench.partitions[0].write_staged()
    pending = bench.send(batch(5), version=12, transactional_id="app")
    assert await outcome(bench, pending) == [(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, -1)]
    assert await outcome(bench, bench.send(batch(5), version=11, transactional_id="app")) == [(NONE, 1)]


async def test_an_unresponsive_coordinator_fails_only_the_request() -> None:
    gate = Gate()
    gate.word.clear()
    bench = Bench(gate=gate)
    pending = bench.send(batch(), transactional_id="app")
    bench.clock.advance(31)
    assert await outcome(bench, pending) == [(ErrorCode.NOT_ENOUGH_REPLICAS, -1)]


async def test_invalid_transactional_batches_are_rejected() -> None:
    bench = Bench(gate=Gate())
    two = bench.send(batch(), batch(producer_id=8), transactional_id="app")
    assert await outcome(bench, two) == [(NONE, 0), (ErrorCode.INVALID_PRODUCER_ID_MAPPING, -1)]
    unnamed = bench.send(batch(1))
    assert await outcome(bench, unnamed) == [(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, -1)]
    outside = bench.send(make_batch(producer=(7, 0, 1)), transactional_id="app")
    assert await outcome(bench, outside) == [(ErrorCode.INVALID_TXN_STATE, -1)]
    unsequenced = bench.send(batch(-1), transactional_id="app")
    assert await outcome(bench, unsequenced) == [(ErrorCode.INVALID_RECORD, -1)]
    assert bench.partitions[0].log.end_offset == 1


async def test_transactional_produce_needs_a_gate_and_the_permission() -> None:
    bench = Bench()
    refused = bench.send(batch(), transactional_id="app")
    assert await outcome(bench, refused) == [(ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT, -1)]
    code = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    access = SimpleNamespace(
        is_on=True,
        has_cached_write_access=lambda connection, topics: True,
        denial=lambda connection, right, name: KafkaError(code, name),
    )
    bench = Bench(gate=Gate(), access=access)
    assert await outcome(bench, bench.send(batch(), transactional_id="app")) == [(code, -1)]


async def test_markers_pass_where_a_filling_disk_rejects_producers() -> None:
    bench = Bench(gate=Gate())
    await bench.answer(bench.send(batch(), transactional_id="app"))
    refusal = KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "the disk is full")
    pressure: Any = SimpleNamespace(
        level=Pressure.REFUSED,
        is_rejecting=True,
        reject_batch=lambda: refusal,
        pause_s=lambda size, now: 0.0,
    )
    bench.handler._pressure = pressure
    refused = bench.send(batch(1), transactional_id="app")
    assert await outcome(bench, refused) == [(ErrorCode.KAFKA_STORAGE_ERROR, -1)]
    end(bench)
    assert bench.partitions[0].last_stable_offset == 2


async def test_an_unavailable_coordinator_holds_only_new_transactions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(produce, "MAX_LATE_BYTES", 2 * len(batch()))
    gate = Gate()
    bench = Bench(gate=gate)
    await bench.answer(bench.send(batch(), transactional_id="open"))
    gate.word.clear()
    waiting = bench.send(batch(producer_id=8), transactional_id="waiting")
    assert await outcome(bench, bench.send(batch(1), transactional_id="open")) == [(NONE, 1)]
    assert await outcome(bench, bench.send(many_records(50_000))) == [(NONE, 2)]
    assert bench.send(batch(producer_id=9), transactional_id="held") is HOLD
    gate.word.set()
    await bench.answer(waiting)
    assert await outcome(bench, bench.send(batch(producer_id=9), transactional_id="held")) == [(NONE, 50_003)]
