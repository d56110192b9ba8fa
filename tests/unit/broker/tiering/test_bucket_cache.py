"""Callers of the cache of pages share one load, and can leave without disturbing each other."""

import asyncio

import pytest
from tests.virtual.virtual_time import virtually

from strandline_broker.tiering.page_cache import BucketCache
from strandline_tiered.stores.object_store import Unavailable


async def failing_load():
    await asyncio.sleep(10)
    raise Unavailable("the bucket is down")


def test_a_load_that_fails_after_a_caller_has_left_is_no_unhandled_exception():
    async def scenario():
        cache = BucketCache(100)
        loading, waiting, leaving = (asyncio.create_task(cache.get("key", failing_load)) for _ in range(3))
        await asyncio.sleep(1)
        leaving.cancel()
        for caller in (loading, waiting):
            with pytest.raises(Unavailable):
                await caller

    virtually(scenario)


def test_a_caller_loads_the_value_itself_if_the_loading_caller_leaves():
    async def load():
        await asyncio.sleep(10)
        return "value", 1

    async def scenario():
        cache = BucketCache(100)
        loading, waiting = (asyncio.create_task(cache.get("key", load)) for _ in range(2))
        await asyncio.sleep(1)
        loading.cancel()
        assert await waiting == "value"

    virtually(scenario)
