"""Keys of topics with very long names, on servers with and without a limit on path components."""

import asyncio
from uuid import UUID

import pytest
from tests.virtual.async_plugin import run_with
from tests.virtual.memory_store import MemoryStore, ShortKeyStore

from strandline_tiered.formats.keys import ClaimName, PartitionKeys
from strandline_tiered.stores.long_keys import LongKeyStore
from strandline_tiered.stores.object_store import NoSuchObject, ObjectInfo


@pytest.mark.parametrize("length", [218, 219, 249])
@pytest.mark.parametrize("server_type", [MemoryStore, ShortKeyStore])
@run_with(asyncio.run)
async def test_every_operation_works_for_every_valid_topic_name(server_type, length):
    server = server_type()
    store, keys = LongKeyStore(server), PartitionKeys(UUID(int=1), "t" * length, UUID(int=2), 0)
    first, second = keys.key(ClaimName(1)), keys.key(ClaimName(2))
    await store.put(first, [b"content"])
    assert (first in server.objects) == (server_type is MemoryStore or length == 218)
    await store.copy(await store.head(first), second)
    assert await store.get(second, 1, 3) == b"on"
    for prefix in ("", keys.prefix):
        assert [info async for info in store.list(prefix)] == [
            ObjectInfo(first, 7),
            ObjectInfo(second, 7),
        ]
        assert [info.key async for info in store.list(prefix, after=first)] == [second]
    await store.delete([first, second])
    assert server.objects == {}
    with pytest.raises(NoSuchObject):
        await store.get(first)
