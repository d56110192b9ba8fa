"""Reads the batches of verified pieces again, from the scratch file or from the objects that have them.

A restore reads each batch three more times: to follow the transactions, to build a segment, and to copy that segment. It
therefore keeps the pieces in the scratch file. If they do not all fit, it keeps only the small ones, which would cost the
most requests. It reads the others from the source's bucket by range, so the size of a chain is not limited.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from crc32c import crc32c

from strandline_backup.restore.source import SourceChangedError
from strandline_backup.restore.tails.scratch import IN_SCRATCH, Extent, ScratchFile
from strandline_tiered.stores.object_store import CorruptResponse, NoSuchObject, ObjectStore
from strandline_tiered.stores.workers import run_workers

SCRATCH_BYTES: Final = 4 << 30
"""The limit of the batches in the scratch file. The operator requests this much more storage for a restore pod."""
_SMALL_PIECE_BYTES: Final = 256 << 10
_READS_AT_ONCE: Final = 16


class PieceStore:
    """The batches of one attempt. Its methods raise SourceChangedError and ObjectStoreError."""

    def __init__(self, bucket: ObjectStore, scratch: ScratchFile, room_bytes: int) -> None:
        self.scratch = scratch
        self._bucket = bucket
        self._room_bytes = room_bytes
        """What is left of the limit of the batches in the scratch file."""
        self._keeps_large_pieces = True
        self._keys: list[str] = []
        """The objects by `Extent.location`."""

    def expect(self, size_bytes: int) -> None:
        """Announce the total size of the objects whose pieces are added next."""
        self._keeps_large_pieces = size_bytes <= self._room_bytes

    def add(self, data: bytes | memoryview, key: str, position: int) -> Extent:
        """Return the extent of the batches that the object `key` has at `position`. Blocks."""
        is_worth_keeping = self._keeps_large_pieces or len(data) < _SMALL_PIECE_BYTES
        if not data or (is_worth_keeping and len(data) <= self._room_bytes):
            self._room_bytes -= len(data)
            return self.scratch.append(data)
        if key not in self._keys[-1:]:
            self._keys.append(key)
        return Extent(position, len(data), crc32c(data), len(self._keys) - 1)

    async def read(self, extents: Sequence[Extent], *, verifies: bool = True) -> list[bytes]:
        """Return the bytes of each extent. Without `verifies`, the caller must verify them by other means."""
        read_local = self.scratch.read if verifies else self.scratch.read_unverified
        local = [extent for extent in extents if extent.location == IN_SCRATCH]
        results = await asyncio.to_thread(lambda: {extent: read_local(extent) for extent in local})
        remote = [extent for extent in extents if extent.location != IN_SCRATCH]
        remaining = iter(remote)

        async def work() -> None:
            for extent in remaining:
                results[extent] = await self._read_remote(extent, verifies=verifies)

        await run_workers(min(len(remote), _READS_AT_ONCE), work)
        return [results[extent] for extent in extents]

    async def read_one(self, extent: Extent) -> bytes:
        """Return the verified bytes of an extent."""
        (data,) = await self.read([extent])
        return data

    async def _read_remote(self, extent: Extent, *, verifies: bool) -> bytes:
        key = self._keys[extent.location]
        try:
            data = await self._bucket.get(key, extent.position, extent.position + extent.size)
        except NoSuchObject as error:
            raise SourceChangedError(f"the source has deleted {key}") from error
        if verifies and crc32c(data) != extent.checksum:
            raise CorruptResponse(f"get {key}: the bytes differ from those of an earlier request")
        return data
