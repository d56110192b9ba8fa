"""Deep validation of batches does not block the event loop."""

import asyncio
from collections.abc import Awaitable
from typing import Any

import pytest
from tests.harness.log.support import NOW_MS, append, make_batch, many_records
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.batches.inspection import in_thread, pause
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_protocol.batch import set_crc


def turns_during(look: Awaitable[Any]) -> tuple[Any, int]:
    """Return the result, and how often the event loop came round meanwhile."""

    async def count() -> tuple[Any, int]:
        task = asyncio.ensure_future(look)
        turns = 0
        while not task.done():
            await asyncio.sleep(0)
            turns += 1
        return task.result(), turns

    return asyncio.run(count())


def test_a_lookup_in_a_large_batch_does_not_block_the_loop() -> None:
    log = Log.open(SimDisk(), "t-0", LogConfig(), now_ms=NOW_MS, clean=False)
    large = many_records(100_000)
    large[35:43] = (NOW_MS + 5).to_bytes(8, "big")  # a later time than that of any of its records
    set_crc(large)
    log.stage(memoryview(large), 0, NOW_MS, checked=log.config)
    append(log, make_batch(1, timestamp=NOW_MS + 5))
    found, turns = turns_during(log.offset_for_timestamp(NOW_MS + 5, 1 << 40))
    assert found == (NOW_MS + 5, 100_000, 0)
    assert turns > 2  # an inline lookup takes at most two
    found, turns = turns_during(log.max_timestamp(1 << 40))
    assert found == (NOW_MS + 5, 99_999, 0)
    assert turns > 2  # an inline lookup takes at most two


def test_a_scan_of_many_batch_headers_yields_to_the_loop() -> None:
    log = Log.open(SimDisk(), "t-0", LogConfig(), now_ms=NOW_MS, clean=False)
    append(log, make_batch(1, timestamp=NOW_MS + 9))
    for _ in range(20):
        append(log, *(make_batch(1, timestamp=NOW_MS) for _ in range(500)))
    log.advance_start(1)
    found, turns = turns_during(log.offset_for_timestamp(NOW_MS + 5, 1 << 40))
    assert found is None
    assert turns > 4
    found, turns = turns_during(log.max_timestamp(9_000))
    assert found == (NOW_MS, 1, 0)
    assert turns > 4


def test_a_cancelled_lookup_stops_scanning() -> None:
    looked = 0

    def work() -> None:
        nonlocal looked
        for _ in range(100_000_000):
            pause()
            looked += 1

    async def scenario() -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await in_thread(work)
        await in_thread(lambda: None)  # there is one thread: it has ended the other
        assert looked < 100_000_000

    asyncio.run(scenario())
