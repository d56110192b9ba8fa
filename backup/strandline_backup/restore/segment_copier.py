"""Copies one segment object from a lost cluster to a new cluster during a restore, and verifies the copy.

A segment object consists of the *log*, which is the record batches, and the *trailer*, which has the indexes and a checksum
for each block of the log. There are three ways to create the copy:

- Within one bucket, the server copies the object, so no data passes through this process.
- Between buckets, or if the server cannot copy, the object is downloaded to a temporary file and uploaded again. The
  download verifies the checksum of every block.
- A restore to a restore point may need only the beginning of a segment, or a different trailer. The new object is then
  *derived*: the needed part of the log is downloaded, and is uploaded with a new trailer (see `point_objects`).
"""

import asyncio
import errno
import os
from typing import IO

from strandline_backup.restore.spool import Spool
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.formats.manifest import Entry
from strandline_tiered.formats.point_cut import Derivation
from strandline_tiered.formats.point_objects import derive
from strandline_tiered.formats.segment_object import Trailer, build, parse_trailer
from strandline_tiered.reading.segment_check import READ_BYTES, MakeLogCheck, check_deeply, check_segment
from strandline_tiered.stores.object_store import ObjectInfo, ObjectStore, Rejected, read_exactly

_CANNOT_COPY = ("NotImplemented", "MethodNotAllowed")
"""The error codes of a server that does not support server-side copies."""
NOT_ON_SERVER = "NotOnServer"
"""The reason with which a view of a bucket rejects the copy of an object that only the view has."""


class SegmentCopier:
    """Copies segments within `store`, or into it from `source`. With `log_check`, it verifies each copy in full."""

    def __init__(
        self,
        store: ObjectStore,
        log_check: MakeLogCheck | None = None,
        source: ObjectStore | None = None,
        *,
        is_same_bucket: bool = False,
    ) -> None:
        """`is_same_bucket` means that `source` is a view of `store`, so that its server can copy between them."""
        self._store = store
        self._source = store if source is None else source
        self._log_check = log_check
        self._server_copies = source is None or is_same_bucket
        """Whether to try a server-side copy. It becomes false when the server reports that it cannot copy."""
        self._spool = Spool()

    async def copy(
        self,
        keys: PartitionKeys,
        entry: Entry,
        source: str,
        target: str,
        derivation: Derivation | None = None,
    ) -> None:
        """Copy or derive the object of an entry of `keys`, and check the result.

        Raises FormatError if the source or the copy is corrupt. Also raises NoSuchObject, Rejected, Unavailable.
        """
        try:
            if derivation is not None:
                await self._derive(derivation, source, target)
            else:
                await self._copy_unchanged(entry, source, target)
        except FormatError as error:
            raise type(error)(f"{source}: {error}") from error
        if not await self.is_intact(keys, entry, target):
            # No manifest references the copy yet. Delete it, or a later run with a shallower check might accept it.
            await self._store.delete([target])
            raise FormatError(f"{target}: the copy of {source} does not match the partition manifest")

    async def is_intact(self, keys: PartitionKeys, entry: Entry, key: str) -> bool:
        """Whether the object at `key` matches the entry. Raises NoSuchObject, Rejected, Unavailable."""
        try:
            if self._log_check is None:
                await check_segment(self._store, keys, entry, key=key)
            else:
                await check_deeply(self._store, keys, entry, self._log_check, key=key)
        except FormatError:
            return False
        return True

    async def _copy_unchanged(self, entry: Entry, source: str, target: str) -> None:
        if self._server_copies:
            try:
                await self._source.copy(ObjectInfo(source, entry.object_bytes), target)
            except Rejected as rejected:
                if rejected.reason in _CANNOT_COPY:
                    # This copy and all later ones go through a temporary file.
                    self._server_copies = False
                elif rejected.reason != NOT_ON_SERVER:
                    raise
            else:
                return
        async with self._spool.file(entry.object_bytes) as file:
            await self._download_object(entry, source, file)
            await self._store.put(target, _FileSource(file, entry.object_bytes))

    async def _derive(self, derivation: Derivation, source: str, target: str) -> None:
        """Upload the object that `derivation` describes: all or the beginning of the source's log, with a new trailer."""
        derived = await derive(self._source, source, derivation)
        async with self._spool.file(derivation.source.log_bytes) as file:
            await self._download_log(source, derived.source_trailer, derived.entry.log_bytes, file)
            await asyncio.to_thread(file.flush)
            log = _CheckedLog(file, derived.entry.log_bytes, derived.source_trailer)
            await self._store.put(
                target, await asyncio.to_thread(build, derived.info, log, derived.companions)
            )

    async def _download_log(
        self, source: str, trailer: Trailer, at_least_bytes: int, file: IO[bytes]
    ) -> None:
        """Download whole blocks from the start of an object's log, and verify their checksums. Raises FormatError."""
        step = max(1, READ_BYTES // trailer.footer.block_bytes) * trailer.footer.block_bytes
        for start in range(0, at_least_bytes, step):
            piece = await self._source.get(source, start, min(start + step, trailer.footer.log_bytes))
            trailer.check(start, piece)
            await asyncio.to_thread(file.write, piece)

    async def _download_object(self, entry: Entry, source: str, file: IO[bytes]) -> None:
        """Download an object to a file and verify its checksums. Raises FormatError."""
        trailer_bytes = await self._source.get(source, entry.log_bytes, entry.object_bytes)
        await self._download_log(
            source, parse_trailer(trailer_bytes, entry.object_bytes), entry.log_bytes, file
        )
        await asyncio.to_thread(file.write, trailer_bytes)
        await asyncio.to_thread(file.flush)


class _FileSource:
    """See `Source`: a temporary file."""

    def __init__(self, file: IO[bytes], size: int) -> None:
        self._descriptor = file.fileno()
        self.size = size

    def read(self, start: int, length: int) -> bytes:
        """See `Source.read`."""
        return os.pread(self._descriptor, length, start)


class _CheckedLog:
    """See `Source`: the first `size` bytes of a log, from a temporary file that has its whole blocks.

    A derived object gets new checksums, which would hide damage to the temporary file. Each read is therefore verified
    against the checksums of the source.
    """

    def __init__(self, file: IO[bytes], size: int, trailer: Trailer) -> None:
        self._file = _FileSource(file, trailer.footer.log_bytes)
        self._trailer = trailer
        self.size = size

    def read(self, start: int, length: int) -> bytes | memoryview:
        """See `Source.read`."""
        block_bytes = self._trailer.footer.block_bytes
        end = start + length
        # Checksums cover whole blocks, so the range is widened to block boundaries.
        blocks_start = start - start % block_bytes
        padding_bytes = -end % block_bytes
        blocks_end = min(end + padding_bytes, self._file.size)
        blocks = read_exactly(self._file, blocks_start, blocks_end - blocks_start)
        try:
            self._trailer.check(blocks_start, blocks)
        except FormatError as error:
            raise OSError(errno.EIO, f"a temporary file is damaged: {error}") from error
        return blocks[start - blocks_start : end - blocks_start]
