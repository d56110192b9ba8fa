"""A broker creates file names for as long as it runs, so it must not intern them as pathlib does."""

import asyncio
import sys

import pytest

from strandline_broker.seams.local_disk import LocalDisk
from strandline_tiered.reading.chunk_cache import ChunkName
from strandline_tiered.reading.disk_cache import DiskCache
from strandline_tiered.stores.directory_store import DirectoryStore


async def use_volume(root, name):
    disk = LocalDisk(root)
    disk.makedirs(name)
    disk.write_atomic(f"{name}/file", b"data")
    disk.rename(f"{name}/file", f"{name}/renamed")
    disk.remove(f"{name}/renamed")


async def use_bucket(root, name):
    store = DirectoryStore(root)
    await store.put(f"{name}/object", [b"data"])
    await store.copy(await store.head(f"{name}/object"), f"{name}/copy")
    assert await store.get(f"{name}/copy") == b"data"
    await store.delete([info.key async for info in store.list(name)])


async def use_cache(root, name):
    cache, chunk = DiskCache(root, 1 << 20), ChunkName(name, 0)
    cache.offer(chunk, b"data")
    await cache.close()
    assert await cache.load(chunk) == b"data"
    cache.discard_objects(lambda _: True)
    await cache.close()


@pytest.mark.parametrize("use", [use_volume, use_bucket, use_cache])
def test_new_file_names_are_not_interned(use, tmp_path, monkeypatch):
    interned, intern = set(), sys.intern

    def record(text):
        interned.add(text)
        return intern(text)

    monkeypatch.setattr(sys, "intern", record)
    asyncio.run(use(tmp_path, "first"))
    known = set(interned)
    asyncio.run(use(tmp_path, "second"))
    assert interned == known
