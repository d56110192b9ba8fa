"""An object store in memory, for tests and the simulator."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence

from strandline_tiered.stores.object_store import (
    Content,
    InvalidKey,
    NoSuchObject,
    ObjectExists,
    ObjectInfo,
    as_source,
    check_key,
    folders_by_listing,
    pieces,
)


class MemoryStore:
    """See `ObjectStore`. Tests may inspect and modify `objects`."""

    def __init__(self, *, checks_checksums: bool = True) -> None:
        self.checks_checksums = checks_checksums
        self.objects: dict[str, bytes] = {}

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`."""
        check_key(key)
        if if_absent and key in self.objects:
            raise ObjectExists(key)
        self.objects[key] = b"".join(pieces(as_source(content)))
        return self.checks_checksums

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """See `ObjectStore.get`."""
        return self._find(key)[start:end]

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`."""
        return ObjectInfo(key, len(self._find(key)))

    async def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`."""
        for key in sorted(self.objects, key=str.encode):
            data = self.objects.get(key)
            if data is not None and key.startswith(prefix) and key.encode() > after.encode():
                yield ObjectInfo(key, len(data))

    async def folders(self) -> Sequence[str]:
        """See `ObjectStore.folders`."""
        return await folders_by_listing(self)

    async def copy(self, source: ObjectInfo, key: str) -> None:
        """See `ObjectStore.copy`."""
        check_key(key)
        self.objects[key] = self._find(source.key)

    async def delete(self, keys: Sequence[str]) -> None:
        """See `ObjectStore.delete`."""
        for key in keys:
            self.objects.pop(key, None)

    async def close(self) -> None:
        """See `ObjectStore.close`."""

    def _find(self, key: str) -> bytes:
        try:
            return self.objects[key]
        except KeyError:
            raise NoSuchObject(key) from None


class ShortKeyStore(MemoryStore):
    """Rejects keys with a path component of more than 255 bytes, as MinIO does."""

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`."""
        if max(map(len, key.split("/"))) > 255:
            raise InvalidKey(key)
        return await super().put(key, content, if_absent=if_absent)


class DatedStore(MemoryStore):
    """Reports when each object was stored, by its own clock and rounded down to a second, as S3 does."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        super().__init__()
        self._now_ms = now_ms
        self._modified_ms: dict[str, int] = {}

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`."""
        is_verified = await super().put(key, content, if_absent=if_absent)
        self._modified_ms[key] = self._now_ms() // 1000 * 1000
        return is_verified

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`."""
        return ObjectInfo(key, len(self._find(key)), self._modified_ms.get(key))


class DatedCopy(MemoryStore):
    """A copy of a bucket, which reports the time of the copy as the modification time of every object."""

    def __init__(self, objects: Mapping[str, bytes], copied_at_ms: int) -> None:
        super().__init__()
        self.objects.update(objects)
        self._copied_at_ms = copied_at_ms
        self.modified_ms: dict[str, int] = {}
        """The objects that have another time, by key."""

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`."""
        return ObjectInfo(key, len(self._find(key)), self.modified_ms.get(key, self._copied_at_ms))
