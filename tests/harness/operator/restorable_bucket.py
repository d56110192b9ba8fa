"""A bucket with topics and offsets of a lost cluster."""

import asyncio
from pathlib import Path
from uuid import UUID

from tests.harness.tiered.bucket_support import (
    OFFSETS,
    OLD,
    ORDERS,
    put_offsets,
    put_partition,
    put_topic,
)

from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_tiered.formats.keys import TopicKeys
from strandline_tiered.stores.directory_store import DirectoryStore

KEYS = ORDERS.partition(0)


def fill_bucket(tmp_path: Path) -> Path:
    async def fill() -> None:
        store = DirectoryStore(tmp_path / "bucket")
        await put_partition(store, KEYS, (0, 20, 60), high_watermark=71, claims=(4, 5))
        await put_topic(store, ORDERS, 2, config={"retention.ms": "-1"})
        await put_topic(
            store, TopicKeys(OLD, "table", UUID(int=5)), 1, config={"remote.storage.enable": "false"}
        )
        await put_topic(store, TopicKeys(OLD, "gone", UUID(int=6)), 1, deleted_at_ms=7)
        await put_offsets(store, 3, {"readers": {("orders", 0): 65, ("orders", 1): 0, ("gone", 0): 1}})
        await put_topic(store, OFFSETS, 50)

    asyncio.run(fill())
    return tmp_path / "bucket"


def stored_objects(data_dir: Path, kind: str) -> list[dict]:
    """Return the objects that a restore has created in a data directory."""

    async def read() -> list[dict]:
        store = SqliteStore(data_dir / "cluster.db")
        try:
            return (await store.list(kind))[0]
        finally:
            await store.close()

    return asyncio.run(read())
