"""Shows the source's bucket as if the segments that a restore has built from tails had been uploaded."""

import struct
from bisect import bisect_left, insort
from collections.abc import AsyncIterator, Sequence
from typing import Final, NamedTuple

from strandline_backup.restore.segment_copier import NOT_ON_SERVER
from strandline_backup.restore.tails.piece_store import PieceStore
from strandline_backup.restore.tails.scratch import Extent, ScratchFile
from strandline_tiered.stores.object_store import Content, ObjectInfo, ObjectStore, Rejected

_RANGE: Final = struct.Struct(">qqi")
"""The position, the size and the location of an extent."""


class ScratchObject(NamedTuple):
    """An object that consists of extents. It may have thousands, so their list is in the scratch file."""

    size: int
    ranges: Extent

    @classmethod
    def write(cls, scratch: ScratchFile, extents: Sequence[Extent]) -> ScratchObject:
        """Return the object that consists of these extents. Blocks. Raises SourceFailed."""
        ranges = b"".join(_RANGE.pack(extent.position, extent.size, extent.location) for extent in extents)
        return cls(sum(extent.size for extent in extents), scratch.append(ranges))

    async def read(self, pieces: PieceStore, start: int, end: int) -> bytes:
        """Return the bytes [start, end), which a segment's own checksums verify. Raises like `PieceStore`."""
        ranges = await pieces.read_one(self.ranges)
        extents = []
        extent_start = 0
        for position, size, location in _RANGE.iter_unpack(ranges):
            first, last = max(start - extent_start, 0), min(end - extent_start, size)
            if first < last:
                extents.append(Extent(position + first, last - first, 0, location))
            extent_start += size
        return b"".join(await pieces.read(extents, verifies=False))


class ExtendedStore:
    """See `ObjectStore`: a read-only view of `store`, plus the objects that `add` has received."""

    def __init__(self, store: ObjectStore, pieces: PieceStore) -> None:
        self._store = store
        self._pieces = pieces
        self._objects: dict[str, ScratchObject] = {}
        self._sorted_keys: list[str] = []

    def add(self, key: str, built: ScratchObject) -> None:
        """Show an object under a key."""
        if key not in self._objects:
            insort(self._sorted_keys, key)
        self._objects[key] = built

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """See `ObjectStore.get`. Also raises like `PieceStore`."""
        built = self._objects.get(key)
        if built is None:
            return await self._store.get(key, start, end)
        return await built.read(self._pieces, start, built.size if end is None else end)

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`."""
        if key in self._objects:
            return ObjectInfo(key, self._objects[key].size)
        return await self._store.head(key)

    async def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`."""
        sizes = {info.key: info.size async for info in self._store.list(prefix, after=after)}
        for index in range(bisect_left(self._sorted_keys, prefix), len(self._sorted_keys)):
            key = self._sorted_keys[index]
            if not key.startswith(prefix):
                break
            if key > after:
                sizes[key] = self._objects[key].size
        for key in sorted(sizes):
            yield ObjectInfo(key, sizes[key])

    async def folders(self) -> Sequence[str]:
        """See `ObjectStore.folders`."""
        return await self._store.folders()

    async def copy(self, source: ObjectInfo, key: str) -> None:
        """See `ObjectStore.copy`. For an added object, the reason of Rejected is `NOT_ON_SERVER`."""
        if source.key in self._objects:
            raise Rejected(NOT_ON_SERVER, f"copy {source.key}: only this process has the object")
        await self._store.copy(source, key)

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """Raise Rejected."""
        raise Rejected("ReadOnly", f"put {key}: the source of a restore is read-only")

    async def delete(self, keys: Sequence[str]) -> None:
        """Raise Rejected."""
        raise Rejected("ReadOnly", "delete: the source of a restore is read-only")

    async def close(self) -> None:
        """Do nothing, because the connections and the scratch file have other owners."""
