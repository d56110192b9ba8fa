"""The store's clients cope with an API server that is slow or throttles them. The tests run on virtual time."""

import asyncio
import contextlib
import random
from unittest.mock import AsyncMock, Mock

import pytest
from tests.virtual.async_plugin import run_with
from tests.virtual.store import MemoryStore
from tests.virtual.store_server import StoreServer
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import CLUSTER, new_object
from strandline_cluster.stores.kubernetes_api import KubernetesApi
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.views.view import ClusterView

pytestmark = run_with(run_with_virtual_threads)


class DelayingApi(KubernetesApi):
    """A client without a server. The path of a request is the number of seconds that it takes."""

    @contextlib.asynccontextmanager
    async def _send(self, method, path, *_):
        await asyncio.sleep(float(path))
        yield None

    async def _read(self, response):
        return b"{}"


async def test_writes_get_more_time_after_a_timeout_until_they_are_fast_again():
    api = DelayingApi(Mock())
    with pytest.raises(Unavailable, match="timed out"):
        await api.request("PATCH", "10")
    await api.request("PATCH", "0")  # The webhook does not match this kind.
    await api.request("POST", "30")
    with pytest.raises(Unavailable, match="timed out"):
        await api.request("GET", "10")
    await asyncio.sleep(60)
    await api.request("PATCH", "0")
    with pytest.raises(Unavailable, match="timed out"):
        await api.request("PATCH", "10")


async def test_slow_writes_delay_no_read():
    api = DelayingApi(Mock())
    writes = asyncio.gather(*(api.request("PATCH", "4") for _ in range(32)))
    await asyncio.sleep(0.1)
    await asyncio.wait_for(api.request("GET", "0"), 0.1)
    await writes


async def test_a_throttled_check_delays_an_event_and_keeps_the_watch():
    store = MemoryStore(StoreServer(random.Random(1), now_ms=lambda: 0))
    view = ClusterView(store, "demo", kinds=(CLUSTER,), rng=random.Random(2))
    guard = Mock(check=AsyncMock())
    view.guard_with(guard)
    running = asyncio.create_task(view.run())
    await view.wait_fresh()
    store.list = AsyncMock(side_effect=Unavailable("429", retry_after_s=1.0))
    guard.check.side_effect = Unavailable("429", retry_after_s=1.0)
    await store.create(CLUSTER, new_object(CLUSTER, "demo", {"replicas": 3}))
    await asyncio.sleep(20)
    assert view.cluster is None, "the store may have been restored from a backup"
    guard.check.side_effect = None
    await view.wait_until(lambda view: view.cluster is not None, 60)
    running.cancel()
    await asyncio.wait([running])
