"""After a takeover of the bucket, a restore soon returns this cluster's records instead of the other cluster's tails."""

import asyncio
from uuid import UUID

from tests.harness.brokers.trio import TOPIC
from tests.harness.points.cluster import restore
from tests.harness.restore.cluster_copies import site
from tests.virtual.memory_store import MemoryStore

SETTINGS = {"tiering_tail_interval_ms": "2000", "tiering_restore_point_interval_ms": "300000"}


async def test_a_takeover_starts_a_new_chain_at_once(tmp_path):
    bucket = MemoryStore()
    async with site(tmp_path, bucket, **SETTINGS) as original:
        await original.create()
        await original.produce(b"old")
        assert await original.flush()
        backup, cluster_id = original.back_up(), UUID(original.state.cluster_id)
        await original.restart(0)
        await original.produce(b"given up")
        await asyncio.sleep(3)
    async with site(tmp_path, bucket, backup=backup, **SETTINGS) as successor:
        await asyncio.sleep(10)
        await successor.accept(successor.advice())
        await successor.produce(b"new")
        await asyncio.sleep(3)
    assert (await restore(tmp_path, bucket, cluster_id)).values(TOPIC) == [b"old", b"new"]
