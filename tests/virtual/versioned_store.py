"""A bucket with versioning in memory, whose clock has whole seconds like S3's."""

import asyncio

from tests.virtual.memory_store import MemoryStore
from tests.virtual.seams import EPOCH_MS

from strandline_tiered.stores.history import Version


def virtual_now_ms():
    return EPOCH_MS + round(asyncio.get_running_loop().time() * 1000)


class MemoryHistory:
    """See `History`. `entries` has each key's (time, content) pairs, where None is a delete marker."""

    def __init__(self, store):
        self._store = store
        self.entries = {}
        self.enabled, self.days, self.archive_days = True, None, None
        self.location = "s3://records/"

    def record(self, key, data, now_ms):
        self.entries.setdefault(key, []).append((now_ms - now_ms % 1000, data))

    def expire(self, key, *, keeps_marker):
        markers = [entry for entry in self.entries.pop(key) if entry[1] is None]
        if keeps_marker and markers:
            self.entries[key] = markers

    async def is_enabled(self):
        return self.enabled

    async def kept_days(self, prefix):
        return self.days

    async def readable_days(self, prefix):
        return self.archive_days

    async def versions(self, prefix, *, after=""):
        for key in sorted(key for key in self.entries if key.startswith(prefix) and key > after):
            yield [
                Version(key, str(index), time_ms, len(data or b""), data is None)
                for index, (time_ms, data) in enumerate(self.entries[key])
            ]

    async def read(self, version, start, end):
        return self.entries[version.key][int(version.version_id)][1][start:end]

    async def copy(self, version, key):
        await self._store.put(key, (await self.read(version, 0, None),))


class VersionedStore(MemoryStore):
    """See `ObjectStore` and `HasHistory`."""

    def __init__(self):
        super().__init__()
        self.history = MemoryHistory(self)

    async def put(self, key, content, *, if_absent=False):
        is_verified = await super().put(key, content, if_absent=if_absent)
        self.history.record(key, self.objects[key], virtual_now_ms())
        return is_verified

    async def copy(self, source, key):
        await self.put(key, (await self.get(source.key),))

    async def delete(self, keys):
        await super().delete(keys)
        for key in keys:
            self.history.record(key, None, virtual_now_ms())
