"""A follower of a tiered partition: what it may delete, and where it begins."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
from tests.harness.replica.fetcher_bench import NOW_MS, Bench, Row, entry, records
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.log.producers import ProducerEntry
from strandline_broker.log.producers import encode as encode_producers
from strandline_broker.replica.bootstraps import Bootstraps
from strandline_broker.replica.remote import RemoteUnavailable, TrailerState
from strandline_protocol.errors import ErrorCode
from strandline_protocol.fetch_tags import AppendAge, TierStart, TierUpdate

MOVED = ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE
TRAILER = TrailerState(((1, 0), (2, 40)), (ProducerEntry(7, 3, (), NOW_MS),))
KEY = "a/segment.seg"


class Bucket:
    """Answers when the test says so."""

    def __init__(self) -> None:
        self.asked: asyncio.Queue[tuple[str, int]] = asyncio.Queue()
        self.answers: asyncio.Queue[TrailerState | RemoteUnavailable] = asyncio.Queue()

    async def trailer_state(self, segment_key: str, offset: int) -> TrailerState:
        self.asked.put_nowait((segment_key, offset))
        answer = await self.answers.get()
        if isinstance(answer, RemoteUnavailable):
            raise answer
        return answer


def scenario(test: Callable[[Bench, Bucket], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        bench, bucket = Bench(), Bucket()
        bench.fetcher._bootstraps = Bootstraps(bucket, asyncio.get_running_loop())
        task = asyncio.create_task(bench.fetcher.run())
        try:
            async with asyncio.timeout(10):
                await test(bench, bucket)
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    run_with_virtual_threads(main())


def with_news(row: Row, news: TierUpdate) -> Row:
    return (*row, news)


def test_a_follower_learns_the_uploaded_range_and_the_log_start() -> None:
    async def test(bench: Bench, bucket: Bucket) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        assert bench.partition.tier is None
        data = bench.row(records(0, 3, b"a", b"b"), high_watermark=2)
        bench.leader.answer(with_news(data, TierUpdate(1, 0, KEY)))
        await bench.leader.asked(2)
        assert bench.log.tier is not None
        assert bench.log.tier.tiered_through == 1
        bench.leader.answer(bench.row(high_watermark=2, log_start=1))
        third = await bench.leader.asked(3)
        assert (bench.partition.log_start_offset, bench.log.start_offset) == (1, 1)
        assert third.topics[0][1][0][4] == 1, "the leader waits for it"

    scenario(test)


def test_a_delayed_response_does_not_make_records_look_younger() -> None:
    async def test(bench: Bench, bucket: Bucket) -> None:
        clock = bench.fetcher._clock
        bench.follow(3)
        await bench.leader.asked(1)
        clock.advance(4.0)
        news = TierUpdate(0, 0, "", ages=(AppendAge(0, 1_000, True),))
        bench.leader.answer(with_news(bench.row(records(0, 3, b"a")), news))
        await bench.leader.asked(2)
        assert bench.log.age_ms(0, clock.now_ms()) == 5_000

    scenario(test)


def test_a_tier_update_from_another_epoch_is_ignored() -> None:
    async def test(bench: Bench, bucket: Bucket) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        bench.follow(4)
        bench.leader.answer(with_news(bench.row(), TierUpdate(9, 0, KEY)))
        await bench.leader.asked(2)
        assert bench.log.tier is None

    scenario(test)


def test_a_follower_restarts_at_the_bucket_end_with_epochs_and_producers() -> None:
    async def test(bench: Bench, bucket: Bucket) -> None:
        bench.log.append_follower(memoryview(bytearray(records(0, 1, b"old"))))
        bench.follow(3)
        await bench.leader.asked(1)
        bench.leader.answer(with_news(bench.row(code=MOVED, log_start=10), TierUpdate(100, 70, KEY)))
        assert await bucket.asked.get() == (KEY, 100)
        await bench.leader.asked(1)
        bucket.answers.put_nowait(TRAILER)
        assert entry(await bench.leader.asked(2)) == (3, 100, 2)
        assert (bench.log.start_offset, bench.partition.log_start_offset) == (100, 10)
        assert bench.partition.high_watermark == 100
        assert bench.log.epochs.entries == [(1, 10), (2, 40)]
        assert bench.log.producers.get(7) == TRAILER.producers[0]

    scenario(test)


def test_a_follower_uses_the_start_from_its_leader_without_the_bucket() -> None:
    async def test(bench: Bench, bucket: Bucket) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        damaged = TierStart(90, ((1, 0), (2, 40)), b"no snapshot")
        news = TierUpdate(100, 70, KEY, damaged)
        bench.leader.answer(with_news(bench.row(code=MOVED, log_start=10), news))
        again = await bench.leader.asked(2)
        assert bench.log.end_offset == 0
        if not again.topics:
            bench.leader.answer()
            await bench.leader.asked(3)
        start = damaged._replace(producers=encode_producers(TRAILER.producers))
        bench.leader.answer(with_news(bench.row(code=MOVED, log_start=10), news._replace(start=start)))
        while bench.log.end_offset != 90:
            await asyncio.sleep(0)
        assert bench.log.epochs.entries == [(1, 10), (2, 40)]
        assert bench.log.producers.get(7) == TRAILER.producers[0]
        assert bucket.asked.qsize() == 0

    scenario(test)


def test_a_follower_retries_during_a_bucket_outage() -> None:
    async def test(bench: Bench, bucket: Bucket) -> None:
        bench.follow(3)
        moved = with_news(bench.row(code=MOVED), TierUpdate(100, 70, KEY))
        await bench.leader.asked(1)
        bench.leader.answer(moved)
        bucket.answers.put_nowait(RemoteUnavailable("broken by the test"))
        again = await bench.leader.asked(2)
        assert bench.log.end_offset == 0
        if not again.topics:  # its session still names the partition
            bench.leader.answer()
            again = await bench.leader.asked(3)
        bench.leader.answer(moved)
        bucket.answers.put_nowait(TRAILER)
        while bench.log.end_offset != 100:
            await asyncio.sleep(0)

    scenario(test)


@pytest.mark.parametrize(
    ("news", "log_start", "end"),
    [
        (TierUpdate(0, 70, ""), 10, 0),  # the leader has not looked yet
        (TierUpdate(50, 70, KEY), 10, 0),  # nor uploaded what it lacks
        (TierUpdate(70, 70, ""), 70, 70),  # nothing in the bucket counts
    ],
)
def test_a_follower_without_a_starting_point(news: TierUpdate, log_start: int, end: int) -> None:
    async def test(bench: Bench, bucket: Bucket) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        bench.leader.answer(with_news(bench.row(code=MOVED, log_start=log_start), news))
        await bench.leader.asked(2)
        assert (bench.log.end_offset, bucket.asked.qsize()) == (end, 0)

    scenario(test)


def test_a_follower_that_becomes_leader_meanwhile_keeps_its_log() -> None:
    async def test(bench: Bench, bucket: Bucket) -> None:
        bench.follow(3)
        await bench.leader.asked(1)
        bench.leader.answer(with_news(bench.row(code=MOVED), TierUpdate(100, 70, KEY)))
        await bucket.asked.get()
        bench.fetcher.unfollow((bench.partition.topic_id, 0))
        bucket.answers.put_nowait(TRAILER)
        for _ in range(20):
            await asyncio.sleep(0)
        assert bench.log.end_offset == 0

    scenario(test)
