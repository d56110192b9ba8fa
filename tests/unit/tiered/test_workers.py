"""Workers share a queue. The first failure stops all of them and is not mistaken for a cancellation."""

import asyncio

import pytest
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_tiered.stores.workers import run_workers


def test_workers_share_the_work() -> None:
    waiting, done = iter(range(20)), []

    async def worker() -> None:
        for number in waiting:
            await asyncio.sleep(0)
            done.append(number)

    run_with_virtual_threads(run_workers(3, worker))
    assert sorted(done) == list(range(20))


def test_the_first_failure_stops_the_others_and_passes_through_a_timeout() -> None:
    ended: list[str] = []

    async def test() -> None:
        names = iter(("fails", "waits"))

        async def worker() -> None:
            name = next(names)
            try:
                if name == "fails":
                    await asyncio.sleep(0)
                    raise OSError("no")
                await asyncio.Event().wait()
            finally:
                ended.append(name)

        with pytest.raises(OSError, match="no"):
            async with asyncio.timeout(10):
                await run_workers(2, worker)
        async with asyncio.timeout(10):
            await asyncio.sleep(0)

    run_with_virtual_threads(test())
    assert ended == ["fails", "waits"]
