"""The remote reader returns correct bytes under any interleaving, stays within its limits, and never duplicates a request.

All tests run on virtual time.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from hypothesis import Phase, given
from hypothesis import strategies as st
from tests.harness.log.checks import position_of_time
from tests.harness.search import examples
from tests.harness.tiered.segment_objects import companions_of, info_of
from tests.harness.tiered.store_contract import MIB, pattern
from tests.virtual.faulty_store import Fault, FaultyStore, Kind, RandomFaults, ScriptedFaults
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_time import virtually

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.segment_object import build
from strandline_tiered.reading.disk_cache import DiskCache
from strandline_tiered.reading.remote_reader import ATTEMPTS, ReaderConfig, RemoteReader, SegmentRef
from strandline_tiered.stores.object_store import NoSuchObject, PartsSource, Unavailable, pieces

CONFIG = ReaderConfig(memory_bytes=16 * MIB, chunk_bytes=MIB, max_requests=4, max_waiting=16)


async def inline(work: Callable[..., Any], /, *arguments: Any) -> Any:
    return work(*arguments)


class Bucket:
    """Segments in memory; every request takes `delay_s`, and is counted."""

    def __init__(self, *log_bytes: int, delay_s: float = 1.0) -> None:
        self.memory = MemoryStore()
        self.store = FaultyStore(self.memory)
        self.logs: list[bytes] = []
        self.segments: list[SegmentRef] = []
        self.delay_s = delay_s
        self.requests: list[tuple[str, int, int]] = []
        self.at_once = self.most_at_once = 0
        for number, size in enumerate(log_bytes):
            log = pattern(size, number)
            data = b"".join(pieces(build(info_of(100, 40), PartsSource([log]), companions_of(40))))
            self.memory.objects[f"s/{number}"] = data
            self.logs.append(log)
            self.segments.append(SegmentRef(f"s/{number}", len(data), size))

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        assert end is not None
        self.requests.append((key, start, end))
        self.at_once += 1
        self.most_at_once = max(self.most_at_once, self.at_once)
        try:
            await asyncio.sleep(self.delay_s)
            return await self.store.get(key, start, end)
        finally:
            self.at_once -= 1

    def reader(self, config: ReaderConfig = CONFIG, *, disk: DiskCache | None = None) -> RemoteReader:
        return RemoteReader(self, config, disk=disk)  # type: ignore[arg-type]  # only `get` is called


async def consume(reader, segment, position, step, then=None):
    """Read a little more than a step, as a broker does whose read ends within a batch."""
    await reader.read(segment, position, step + 1000)
    reader.advance(segment, position, position + step, then)


def now() -> float:
    return asyncio.get_running_loop().time()


@pytest.mark.parametrize(
    ("position", "length"),
    [
        (0, 10),
        (0, MIB),
        (MIB - 3, 6),
        (MIB, MIB),
        (17, 3 * MIB),
        (3 * MIB, 10**9),
        (3 * MIB + 499, 5),
        (3 * MIB + 500, 5),
        (10**9, 5),
        (5, 0),
    ],
)
def test_reads_return_the_stored_bytes(position: int, length: int) -> None:
    async def scenario() -> None:
        bucket = Bucket(3 * MIB + 500)
        reader = bucket.reader()
        assert await reader.read(bucket.segments[0], position, length) == bucket.logs[0][position:][:length]

    virtually(scenario)


def test_reads_larger_than_the_memory_are_complete_and_run_one_at_a_time() -> None:
    async def scenario() -> None:
        bucket = Bucket(5 * MIB, 5 * MIB)
        reader = bucket.reader(ReaderConfig(memory_bytes=2 * MIB, chunk_bytes=MIB, max_requests=1))
        reads = await asyncio.gather(*(reader.read(segment, 7, 5 * MIB) for segment in bucket.segments))
        assert reads == [log[7:] for log in bucket.logs]
        keys = [key for key, _, _ in bucket.requests]
        assert keys == sorted(keys)

    virtually(scenario)


def test_an_object_whose_trailer_exceeds_the_memory_is_readable() -> None:
    async def scenario() -> None:
        bucket = Bucket()
        companions = companions_of(40)._replace(producers=bytes(3 * MIB))
        data = b"".join(pieces(build(info_of(100, 40), PartsSource([b"records"]), companions)))
        bucket.memory.objects["s"] = data
        reader = bucket.reader(ReaderConfig(memory_bytes=2 * MIB, chunk_bytes=MIB, max_requests=1))
        assert await reader.read(SegmentRef("s", len(data), 7), 0, 100) == b"records"

    virtually(scenario)


def test_a_cold_read_costs_one_round_trip_and_a_warm_one_none() -> None:
    async def scenario() -> None:
        bucket = Bucket(3 * MIB)
        reader = bucket.reader()
        await reader.read(bucket.segments[0], 100, 1000)
        assert now() == pytest.approx(1, abs=0.01)
        assert (
            bucket.requests == [("s/0", 3 * MIB, bucket.segments[0].object_bytes), ("s/0", 0, MIB)]
            or len(bucket.requests) == 2
        )
        await reader.read(bucket.segments[0], 2000, 1000)
        assert await reader.locate(bucket.segments[0], 110) == 8000
        assert now() == pytest.approx(1, abs=0.01)
        assert reader.counters.hits == 1

    virtually(scenario)


def test_concurrent_reads_of_one_chunk_share_a_request() -> None:
    async def scenario() -> None:
        bucket = Bucket(MIB)
        reader = bucket.reader()
        results = await asyncio.gather(*(reader.read(bucket.segments[0], 5, 50) for _ in range(500)))
        assert set(results) == {bucket.logs[0][5:55]}
        assert len(bucket.requests) == 2  # chunk and trailer

    virtually(scenario)


def test_a_fast_scan_does_not_evict_what_a_paused_scan_needs() -> None:
    async def scenario() -> None:
        bucket = Bucket(2 * MIB, 2 * MIB, 24 * MIB)
        reader = bucket.reader()
        here, then, other = bucket.segments
        for position in range(0, 2 * MIB, MIB // 2):
            await consume(reader, here, position, MIB // 2, then)
        for position in range(0, 24 * MIB, MIB):
            await consume(reader, other, position, MIB)
        before = len(bucket.requests)
        await reader.summary(then)
        await reader.read(then, 0, 1000)
        assert len(bucket.requests) == before

    virtually(scenario)


def test_a_timed_out_read_is_cached_for_the_retry() -> None:
    async def scenario() -> None:
        bucket = Bucket(MIB, delay_s=3)
        reader = bucket.reader()
        for _ in range(2):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(1):
                    await reader.read(bucket.segments[0], 0, 10)
        await asyncio.sleep(1.5)
        async with asyncio.timeout(0.1):
            assert await reader.read(bucket.segments[0], 0, 10) == bucket.logs[0][:10]
        assert len(bucket.requests) == 2

    virtually(scenario)


@pytest.mark.parametrize("step", [300_000, MIB, 2 * MIB + 5])
def test_a_sequential_reader_waits_little(step: int) -> None:
    async def scenario() -> None:
        bucket = Bucket(8 * MIB, 8 * MIB, 8 * MIB)
        reader = bucket.reader()
        for number, segment in enumerate(bucket.segments):
            then = bucket.segments[number + 1] if number < 2 else None
            position = 0
            while position < segment.log_bytes:
                data = await reader.read(segment, position, step)
                assert data == bucket.logs[number][position : position + len(data)]
                # A broker gives whole batches only, and comes back to the beginning of the one that was cut.
                used = len(data) if position + len(data) == segment.log_bytes else len(data) * 9 // 10
                reader.advance(segment, position, position + used, then)
                position += used
        chunks = [request for request in bucket.requests if request[1] < 8 * MIB]
        assert len(chunks) == len(set(chunks)) == 24
        assert now() < 24 * 0.5, "read-ahead saves most of the round trips"
        assert reader.counters.unused == 0
        assert bucket.most_at_once <= 4 + 2

    virtually(scenario)


def test_consumed_chunks_do_not_evict_the_read_ahead_of_another_reader() -> None:
    async def scenario() -> None:
        size, step = 12 * MIB, MIB // 4
        bucket = Bucket(size, size, size, size, delay_s=0.05)
        reader = bucket.reader(ReaderConfig(memory_bytes=13 * MIB, chunk_bytes=MIB, max_requests=6))

        for position in range(0, size, step):
            await asyncio.gather(*(consume(reader, segment, position, step) for segment in bucket.segments))
            await asyncio.sleep(0.01)
        assert reader.counters.unused == 0
        # 12 chunks and a trailer of each, and few of them twice: memory is really short.
        assert len(bucket.requests) < 1.25 * 4 * 13

    virtually(scenario)


def test_a_reader_that_jumps_about_reads_nothing_ahead() -> None:
    async def scenario() -> None:
        bucket = Bucket(60 * MIB)
        reader = bucket.reader()
        for chunk in (50, 3, 20, 33, 10, 41):
            await reader.read(bucket.segments[0], chunk * MIB + 5, 1000)
            reader.advance(bucket.segments[0], chunk * MIB + 5, chunk * MIB + 1005)
        assert reader.counters.read_ahead == 0
        assert len(bucket.requests) == 7

    virtually(scenario)


def test_reads_over_the_queue_limit_are_rejected_and_can_be_retried() -> None:
    async def scenario() -> None:
        bucket = Bucket(60 * MIB, delay_s=5)
        reader = bucket.reader()
        reads = [asyncio.create_task(reader.read(bucket.segments[0], n * 2 * MIB, 10)) for n in range(28)]
        done = await asyncio.gather(*reads, return_exceptions=True)
        refused = [n for n, result in enumerate(done) if isinstance(result, Unavailable)]
        assert 10 <= len(refused) <= 13
        assert bucket.most_at_once <= CONFIG.max_requests + 2
        for n in refused[:4]:
            assert (
                await reader.read(bucket.segments[0], n * 2 * MIB, 10) == bucket.logs[0][n * 2 * MIB :][:10]
            )

    virtually(scenario)


def test_a_failure_reaches_all_waiters_and_is_not_cached() -> None:
    async def scenario() -> None:
        bucket = Bucket(MIB)
        bucket.store.plan = ScriptedFaults([Fault(Kind.UNAVAILABLE)] * 2, operations=["get"])
        reader = bucket.reader()
        reads = await asyncio.gather(
            *(reader.read(bucket.segments[0], 0, 10) for _ in range(5)), return_exceptions=True
        )
        assert all(isinstance(result, Unavailable) for result in reads)
        await asyncio.sleep(5)
        assert reader.memory_bytes == 0
        assert await reader.read(bucket.segments[0], 0, 10) == bucket.logs[0][:10]
        assert (
            reader.memory_bytes
            == bucket.segments[0].object_bytes + (await reader.summary(bucket.segments[0])).size
        )

    virtually(scenario)


def test_a_missing_object_is_reported() -> None:
    async def scenario() -> None:
        bucket = Bucket(MIB)
        bucket.memory.objects.clear()
        reader = bucket.reader()
        with pytest.raises(NoSuchObject):
            await reader.read(bucket.segments[0], 0, 10)
        with pytest.raises(NoSuchObject):
            await reader.locate(bucket.segments[0], 0)
        await asyncio.sleep(5)
        assert reader.memory_bytes == 0

    virtually(scenario)


@pytest.mark.parametrize("place", [MIB + 500, 2 * MIB + 150, -10])
def test_damage_on_the_way_is_fetched_again_and_damage_in_the_bucket_is_named(place: int) -> None:
    async def scenario() -> None:
        bucket = Bucket(2 * MIB + 100)
        good = bucket.memory.objects["s/0"]
        bad = bytearray(good)
        bad[place] ^= 1
        for failures in (1, ATTEMPTS):
            reader = bucket.reader()
            bucket.requests.clear()

            async def get(
                key: str, start: int = 0, end: int | None = None, count: list[int] | None = None
            ) -> bytes:
                hit = start <= place % len(good) < (end or 0)
                damaged = hit and sum(request[1] == start for request in bucket.requests) <= failures  # noqa: B023
                return bytes(bad if damaged else good)[start:end]

            bucket.store.get = get  # type: ignore[method-assign]
            reading = reader.read(bucket.segments[0], 0, 3 * MIB)
            if failures == 1:
                assert await reading == bucket.logs[0]
                assert reader.counters.damaged == 1
            else:
                with pytest.raises(FormatError, match="s/0"):
                    await reading
                assert reader.counters.damaged >= ATTEMPTS

    virtually(scenario)


def test_a_manifest_that_is_wrong_about_an_object_is_noticed() -> None:
    async def scenario() -> None:
        bucket = Bucket(2 * MIB)
        segment = bucket.segments[0]
        for wrong in (
            segment._replace(log_bytes=segment.log_bytes - 5),
            segment._replace(object_bytes=segment.object_bytes + 5),
        ):
            with pytest.raises(FormatError):
                await bucket.reader().read(wrong, 0, 10)

    virtually(scenario)


def test_lookups_by_time_and_offset_need_only_the_trailer() -> None:
    async def scenario() -> None:
        bucket = Bucket(2 * MIB)
        reader = bucket.reader()
        assert position_of_time(await reader.trailer(bucket.segments[0]), 1000 + 10 * 9) == 8000
        assert await reader.locate(bucket.segments[0], 113) == 12_000
        assert len(bucket.requests) == 1

    virtually(scenario)


def test_evicted_chunks_come_back_from_the_disk(tmp_path: Path) -> None:
    async def scenario() -> None:
        bucket = Bucket(30 * MIB)
        disk = DiskCache(tmp_path / "cache", 100 * MIB, in_thread=inline)
        disk.open()
        reader = bucket.reader(disk=disk)
        segment, log = bucket.segments[0], bucket.logs[0]
        for _ in range(2):
            for chunk in range(0, 30, 3):
                assert await reader.read(segment, chunk * MIB, 10) == log[chunk * MIB :][:10]
            for chunk in range(1, 30, 3):
                assert await reader.read(segment, chunk * MIB, 10) == log[chunk * MIB :][:10]
        assert reader.counters.disk_hits > 5
        assert len(bucket.requests) < 30
        reader.forget(segment.key)
        await disk.close()
        assert disk.used_bytes == 0
        assert not list((tmp_path / "cache").iterdir())

    virtually(scenario)


def test_only_the_chunks_of_purged_topics_are_dropped() -> None:
    async def scenario() -> None:
        bucket = Bucket(MIB)
        reader, stored = bucket.reader(), bucket.segments[0]
        keys = [f"{UUID(int=9)}/topics/t-{UUID(int=number)}/0/a.seg" for number in (1, 2)]
        for key in keys:
            bucket.memory.objects[key] = bucket.memory.objects[stored.key]
        for uncached in (keys, keys[:1]):
            bucket.requests.clear()
            for key in keys:
                await reader.read(stored._replace(key=key), 0, 10)
            assert {key for key, _, _ in bucket.requests} == set(uncached)
            reader.forget_topics({UUID(int=1)})

    virtually(scenario)


def test_a_sequential_reader_does_not_write_what_it_reads_to_the_disk(tmp_path: Path) -> None:
    async def scenario() -> None:
        bucket = Bucket(60 * MIB)
        disk = DiskCache(tmp_path / "cache", 100 * MIB, in_thread=inline)
        disk.open()
        reader = bucket.reader(disk=disk)
        for position in range(0, 60 * MIB, MIB // 2):
            await consume(reader, bucket.segments[0], position, MIB // 2)
            await asyncio.sleep(1)
        await disk.close()
        # What it had to wait for, in the beginning, was not read ahead.
        assert disk.used_bytes < 3 * MIB
        assert reader.counters.read_ahead > 55

    virtually(scenario)


@pytest.mark.parametrize("readers", [1, 3])
def test_fast_readers_do_not_write_to_the_disk_cache(tmp_path: Path, readers: int) -> None:
    async def scenario() -> None:
        bucket = Bucket(*[30 * MIB] * readers)
        disk = DiskCache(tmp_path / "cache", 100 * MIB, in_thread=inline)
        disk.open()
        reader = bucket.reader(disk=disk)

        async def read(segment: SegmentRef) -> None:
            for position in range(0, 30 * MIB, MIB // 2):
                await consume(reader, segment, position, MIB // 2)

        await asyncio.gather(*map(read, bucket.segments))
        await disk.close()
        # What each began with nobody could know to be the beginning of more.
        assert disk.used_bytes < (2 * readers + 1) * MIB

    virtually(scenario)


def test_a_fetch_that_fails_after_its_reader_has_left_is_no_unhandled_exception() -> None:
    async def scenario() -> None:
        bucket = Bucket(MIB, delay_s=10)
        reader = bucket.reader()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(reader.read(bucket.segments[0]._replace(key="missing"), 0, 10), 1)
        await asyncio.sleep(100)
        assert reader.counters.failures
        await reader.close()

    virtually(scenario)


def test_closing_cancels_reads_in_flight() -> None:
    async def scenario() -> None:
        bucket = Bucket(8 * MIB, delay_s=100)
        reader = bucket.reader()
        reads = [asyncio.create_task(reader.read(bucket.segments[0], n * MIB, 10)) for n in range(6)]
        await asyncio.sleep(1)
        await reader.close()
        assert all(
            isinstance(r, asyncio.CancelledError)
            for r in await asyncio.gather(*reads, return_exceptions=True)
        )
        assert now() < 2
        assert reader.memory_bytes == 0
        assert bucket.at_once == 0

    virtually(scenario)


@pytest.mark.parametrize(
    "options",
    [
        {"chunk_bytes": MIB + 1},
        {"chunk_bytes": 0},
        {"max_requests": 0},
        {"max_waiting": 1},
        {"memory_bytes": 2 * MIB - 1},
    ],
)
def test_a_configuration_that_cannot_keep_its_bounds_is_rejected(options: dict[str, int]) -> None:
    chosen = {"memory_bytes": 16 * MIB, "chunk_bytes": MIB, "max_requests": 4} | options
    with pytest.raises(ValueError, match=r"."):
        RemoteReader(MemoryStore(), ReaderConfig(**chosen))


STEP = st.one_of(
    st.tuples(st.just("read"), st.integers(0, 2), st.integers(0, 9 * MIB), st.integers(0, 3 * MIB)),
    st.tuples(st.just("scan"), st.integers(0, 2), st.integers(0, 9 * MIB), st.integers(200_000, 2 * MIB)),
    st.tuples(st.just("impatient"), st.integers(0, 2), st.integers(0, 9 * MIB), st.integers(0, MIB)),
    st.tuples(st.just("locate"), st.integers(0, 2), st.integers(90, 150), st.just(0)),
    st.tuples(st.just("forget"), st.integers(0, 2), st.just(0), st.just(0)),
)


class Watched(Bucket):
    """Looks at the memory at every request."""

    limit = 0
    watched: RemoteReader | None = None

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        assert self.watched is not None
        assert self.watched.memory_bytes <= self.limit
        return await super().get(key, start, end)


async def act(reader: RemoteReader, bucket: Bucket, step: tuple[str, int, int, int]) -> None:
    kind, number, position, length = step
    segment, log = bucket.segments[number], bucket.logs[number]
    then = bucket.segments[number + 1] if number < 2 else None
    if kind == "read":
        assert await reader.read(segment, position, length) == log[position : position + length]
    elif kind == "scan":
        for _ in range(6):
            data = await reader.read(segment, position, length)
            assert data == log[position : position + length]
            reader.advance(segment, position, position + len(data) * 9 // 10, then)
            position += len(data) * 9 // 10
    elif kind == "impatient":
        try:
            async with asyncio.timeout(0.5):
                assert await reader.read(segment, position, length) == log[position : position + length]
        except TimeoutError:
            pass
    elif kind == "locate":
        record = min(max(0, (position - 100) // 4 * 4), 36)
        assert await reader.locate(segment, position) == min(record * 1000, segment.log_bytes)
    else:
        reader.forget(segment.key)


# Shrinking takes minutes: a failing schedule is short enough to read as it is.
@examples(25, phases=[Phase.explicit, Phase.reuse, Phase.generate])
@given(
    st.lists(st.lists(STEP, min_size=1, max_size=5), min_size=1, max_size=8),
    st.integers(0, 2**32),
    st.sampled_from([0.0, 0.2]),
    st.booleans(),
)
def test_any_interleaving_reads_right_bytes_within_the_bounds(
    tmp_path_factory: pytest.TempPathFactory,
    plans: list[list[tuple[str, int, int, int]]],
    seed: int,
    faults: float,
    with_disk: bool,
) -> None:
    async def scenario() -> None:
        config = ReaderConfig(
            memory_bytes=(14 if with_disk else 10) * MIB,
            chunk_bytes=2 * MIB,
            max_requests=3,
            max_waiting=12,
        )
        bucket = Watched(9 * MIB, 5 * MIB + 5, 1000)
        disk = None
        if with_disk:
            disk = DiskCache(tmp_path_factory.mktemp("cache"), 5 * MIB, in_thread=inline)
            disk.open()
        reader = bucket.watched = bucket.reader(config, disk=disk)
        bucket.limit = 10 * MIB
        rng = random.Random(seed)
        bucket.store.plan = RandomFaults(
            rng, {Kind.SLOW: 0.5, Kind.UNAVAILABLE: faults, Kind.DAMAGED: faults / 2}, longest_delay_s=4
        )

        async def run_plan(plan: Iterable[tuple[str, int, int, int]]) -> None:
            for step in plan:
                try:
                    await act(reader, bucket, step)
                except Unavailable:
                    await asyncio.sleep(rng.random())
                assert reader.memory_bytes <= bucket.limit

        work: list[Awaitable[None]] = [run_plan(plan) for plan in plans]
        await asyncio.gather(*work)
        await reader.close()
        if disk is not None:
            await disk.close()
            assert disk.used_bytes <= 5 * MIB
            assert sum(path.stat().st_size for path in disk._directory.iterdir()) == disk.used_bytes

    virtually(scenario)
