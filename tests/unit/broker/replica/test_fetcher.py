"""A follower's fetcher against a scripted leader: appending, waiting for syncs, truncating, backing off."""

import asyncio
import itertools
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
from tests.harness.replica.fetcher_bench import (
    NOW_MS,
    TOPIC_ID,
    Bench,
    entry,
    records,
)
from tests.virtual.sim_disk import SimDisk
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.replica.fetcher import truncation_offset
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode


def scenario(
    test: Callable[[Bench], Coroutine[Any, Any, None]], flush: FlushMode = FlushMode.REPLICATED
) -> None:
    async def main() -> None:
        bench = Bench(flush)
        task = asyncio.create_task(bench.fetcher.run())
        try:
            async with asyncio.timeout(10):
                await test(bench)
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    run_with_virtual_threads(main())


def test_a_follower_fetches_from_its_log_end_with_its_replica_id_and_epoch() -> None:
    async def test(bench: Bench) -> None:
        bench.follow(3)
        first = await bench.leader.asked(1)
        assert (first.replica_id, first.replica_epoch) == (2, 99)
        assert entry(first) == (3, 0, -1)
        bench.leader.answer(bench.row(records(0, 3, b"a", b"b"), high_watermark=1))
        second = await bench.leader.asked(2)
        assert (second.session_id, second.session_epoch) == (77, 1)
        assert entry(second) == (3, 2, 3)
        assert bench.partition.high_watermark == 1
        bench.leader.answer()
        assert (await bench.leader.asked(3)).topics == [], "nothing changed, nothing is sent"

    scenario(test)


def test_with_fsync_the_next_fetch_waits_until_the_log_is_synced() -> None:
    async def test(bench: Bench) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        bench.leader.answer(bench.row(records(0, 3, b"a"), high_watermark=1))
        while not bench.sync_requests:
            await asyncio.sleep(0)
        for _ in range(20):
            await asyncio.sleep(0)
        assert len(bench.leader.requests) == 1, "an offset that is not durable must not be reported"
        assert bench.partition.high_watermark == 0
        bench.sync()
        assert entry(await bench.leader.asked(2)) == (3, 1, 3)
        assert bench.partition.high_watermark == 1

    scenario(test, FlushMode.FSYNC)


def test_others_are_copied_on_while_the_disk_is_slow() -> None:
    async def test(bench: Bench) -> None:
        log = Log.open(bench.disk, "t-1", LogConfig(), now_ms=NOW_MS, clean=False)
        other = Partition("t", TOPIC_ID, 1, log, FlushMode.FSYNC, 0)
        other.resign(1, 3)
        bench.fetcher.follow(other, 3)
        bench.follow(3)
        await bench.leader.asked(1)
        bench.leader.answer(bench.row(records(0, 3, b"a"), high_watermark=1))
        meanwhile = await bench.leader.asked(2)
        assert meanwhile.forgotten == [(TOPIC_ID, [0])], "an offset that is not durable must not be reported"
        assert meanwhile.max_wait_ms <= 50, "it may be durable at any moment"
        assert bench.partition.high_watermark == 0
        bench.sync()
        bench.leader.answer()
        assert entry(await bench.leader.asked(3)) == (3, 1, 3)
        assert bench.partition.high_watermark == 1

    scenario(test, FlushMode.FSYNC)


def test_a_diverging_log_is_cut_where_the_two_part() -> None:
    async def test(bench: Bench) -> None:
        bench.log.append_follower(memoryview(bytearray(records(0, 1, b"a", b"b") + records(2, 2, b"x"))))
        bench.follow(3)
        assert entry(await bench.leader.asked(1)) == (3, 3, 2)
        bench.leader.answer(bench.row(diverging=(1, 1)))
        second = await bench.leader.asked(2)
        # A batch is never split: all of it goes, the leader sends it again.
        assert entry(second) == (3, 0, 1)

    scenario(test)


def test_a_log_that_the_leader_no_longer_has_is_started_over() -> None:
    async def test(bench: Bench) -> None:
        bench.log.append_follower(memoryview(bytearray(records(0, 1, b"a"))))
        bench.follow(3)
        await bench.leader.asked(1)
        bench.leader.answer(bench.row(code=ErrorCode.OFFSET_OUT_OF_RANGE, log_start=50))
        assert entry(await bench.leader.asked(2))[1] == 50
        assert (bench.log.start_offset, bench.log.end_offset) == (50, 50)

    scenario(test)


@pytest.mark.parametrize(
    "code", [ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.UNKNOWN_LEADER_EPOCH, ErrorCode.CORRUPT_MESSAGE]
)
def test_a_partition_is_dropped_after_an_error_and_then_retried(code: ErrorCode) -> None:
    async def test(bench: Bench) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        bench.leader.answer(bench.row(code=code))
        again = await bench.leader.asked(2)
        assert (again.session_id, again.forgotten) == (77, [])
        assert entry(again) == (3, 0, -1), "the leader would not read it again before its next full scan"
        bench.leader.answer(bench.row(records(0, 3, b"a")))
        assert entry(await bench.leader.asked(3)) == (3, 1, 3)

    scenario(test)


def test_a_response_for_an_earlier_role_is_ignored() -> None:
    async def test(bench: Bench) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        bench.follow(4)
        bench.leader.answer(bench.row(records(0, 3, b"a")))
        assert entry(await bench.leader.asked(2)) == (4, 0, -1)
        assert bench.log.end_offset == 0

    scenario(test)


@pytest.mark.parametrize(
    "code", [ErrorCode.FETCH_SESSION_ID_NOT_FOUND, ErrorCode.INVALID_FETCH_SESSION_EPOCH]
)
def test_a_lost_session_restarts_on_the_same_connection(code: ErrorCode) -> None:
    async def test(bench: Bench) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        bench.leader.answer(bench.row(records(0, 3, b"a")))
        await bench.leader.asked(2)
        bench.leader.refuse(code)
        third = await bench.leader.asked(3)
        assert (third.session_epoch, entry(third)) == (0, (3, 1, 3))
        assert bench.leader.connections == 1

    scenario(test)


def test_a_broken_connection_is_reopened() -> None:
    async def test(bench: Bench) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        bench.leader.breaks()
        assert entry(await bench.leader.asked(2)) == (3, 0, -1)
        assert (bench.leader.connections, bench.leader.closed) == (2, 1)

    scenario(test)


def test_a_bug_ends_neither_the_copying_nor_that_of_other_partitions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test(bench: Bench) -> None:
        bench.follow(3)
        append, calls = Partition.append_from_leader, itertools.count()

        def fail_first(*arguments: Any, **keywords: Any) -> None:
            if next(calls) == 0:
                raise RuntimeError("a bug")
            append(*arguments, **keywords)

        monkeypatch.setattr(Partition, "append_from_leader", fail_first)
        await bench.leader.asked(1)
        bench.leader.answer(bench.row(records(0, 3, b"a")))
        assert entry(await bench.leader.asked(2)) == (3, 0, -1)
        bench.leader.answer(bench.row(records(0, 3, b"a")))
        await bench.leader.asked(3)
        assert bench.log.end_offset == 1
        assert bench.leader.connections == 1

    scenario(test)


def test_corrupt_records_are_not_appended() -> None:
    async def test(bench: Bench) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        damaged = bytearray(records(0, 3, b"abcdef"))
        damaged[-2] ^= 1
        bench.leader.answer(bench.row(bytes(damaged)))
        assert entry(await bench.leader.asked(2)) == (3, 0, -1)
        assert bench.log.end_offset == 0

    scenario(test)


def test_the_high_watermark_never_passes_the_own_log_and_never_falls() -> None:
    async def test(bench: Bench) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        bench.leader.answer(bench.row(records(0, 3, b"a", b"b"), high_watermark=9))
        await bench.leader.asked(2)
        assert bench.partition.high_watermark == 2
        bench.leader.answer(bench.row(high_watermark=1))
        await bench.leader.asked(3)
        assert bench.partition.high_watermark == 2

    scenario(test)


def _log(*batches: bytes) -> Log:
    log = Log.open(SimDisk(), "t-0", LogConfig(), now_ms=NOW_MS, clean=False)
    for batch in batches:
        log.append_follower(memoryview(bytearray(batch)))
    return log


@pytest.mark.parametrize(
    ("leader_epoch", "leader_end", "offset"),
    [
        (1, 1, 1),  # the leader has less of the epoch
        (1, 5, 2),  # it has more of it: ours ends where the next one began
        (3, 9, 4),  # ours is shorter than what the leader has of the last epoch
        (2, 2, 2),  # an epoch that we do not know: cut at the end of the largest one below
        (0, 0, 0),  # below everything that we know
    ],
)
def test_where_to_cut(leader_epoch: int, leader_end: int, offset: int) -> None:
    log = _log(records(0, 1, b"a", b"b"), records(2, 3, b"c", b"d"))
    assert truncation_offset(log, leader_epoch, leader_end) == offset


def test_only_a_high_watermark_within_a_healthy_log_leaves_the_fetch_entry_unchanged() -> None:
    async def test(bench: Bench) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        bench.leader.answer(bench.row(records(0, 3, b"a", b"b"), high_watermark=0))
        await bench.leader.asked(2)
        bench.leader.answer(bench.row(high_watermark=1))
        assert (await bench.leader.asked(3)).topics == []
        assert (bench.partition.high_watermark, bench.partition.leader_high_watermark) == (1, 1)
        assert not bench.partition.learn_high_watermark(2, 1), "the log start must be written and reported"
        assert not bench.partition.learn_high_watermark(3, 0), "this replica lags, so it may be throttled"
        bench.partition.append_from_leader(memoryview(records(2, 3, b"c")), NOW_MS)
        bench.partition.log.fail("a test")
        assert not bench.partition.learn_high_watermark(2, 0)
        assert bench.partition.high_watermark == 1

    scenario(test)


@pytest.mark.parametrize("epoch", [3, 4])
@pytest.mark.parametrize("rounds", [1, 2, 3])
def test_a_partition_that_is_followed_again_gets_a_new_session(rounds: int, epoch: int) -> None:
    async def test(bench: Bench) -> None:
        bench.follow(3)
        for count in range(1, rounds):
            await bench.leader.asked(count)
            bench.leader.answer()
        await bench.leader.asked(rounds)
        if epoch == 3:
            bench.fetcher.unfollow((TOPIC_ID, 0))
        bench.follow(epoch)
        bench.leader.answer(bench.row(records(0, 3, b"a")))
        again = await bench.leader.asked(rounds + 1)
        assert (again.session_id, again.session_epoch) == (77, 0), "the leader would not repeat its last row"
        assert entry(again) == (epoch, 0, -1)
        bench.leader.answer()
        assert (await bench.leader.asked(rounds + 2)).session_epoch == 1

    scenario(test)


@pytest.mark.parametrize(("committed_end", "stays_open"), [(1, False), (2, True)])
def test_a_transaction_is_forgotten_if_the_leader_has_deleted_what_may_be_its_marker(
    committed_end: int, *, stays_open: bool
) -> None:
    """The leader of epoch 4 may have written a marker at offset 1, unless that offset was committed before."""

    async def test(bench: Bench) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        begin = build_batch(
            [Record(value=b"a")],
            leader_epoch=3,
            producer_id=7,
            producer_epoch=0,
            base_sequence=0,
            transactional=True,
        )
        bench.leader.answer(bench.row(begin + records(1, 3, b"b"), high_watermark=committed_end))
        await bench.leader.asked(2)
        bench.follow(4)
        bench.leader.answer()
        for count in itertools.count(3):
            await bench.leader.asked(count)
            if bench.log.end_offset == 3:
                break
            bench.leader.answer(bench.row(records(2, 4, b"c"), high_watermark=3, log_start=2))
        assert bench.partition.last_stable_offset == (2 if stays_open else 3)

    scenario(test)
