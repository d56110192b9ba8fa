"""A disk cache for the chunks of bucket objects that the in-memory cache (`chunk_cache`) evicts.

`DiskCache` stores one file per chunk in a dedicated directory, which it empties at startup. Each file contains the
chunk's name and a CRC-32C. A file that fails either check is dropped, and the chunk is fetched again. A full or broken
disk shrinks the cache but never fails a read. Files are not synced, because a lost file is only a cache miss.

    magic 8 bytes | CRC-32C u32 of all that follows | length of the name u16 | name | start u64 | data
"""

import asyncio
import contextlib
import hashlib
import logging
import os
import struct
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any, Protocol

from crc32c import crc32c

from strandline_tiered.reading.chunk_cache import ChunkName

logger = logging.getLogger(__name__)

MAGIC = b"STRNDCHK"
MAX_PENDING = 2
"""Maximum number of chunks held in memory while they wait to be written. Further chunks are not cached."""
_MIN_FILES = 1024
_BYTES_PER_FILE = 64 << 10
"""The cache has one file for this many bytes of its limit, so that tiny chunks cannot use up the volume's inodes."""
_HEAD = struct.Struct(">8sI")
_NAME = struct.Struct(">H")
_START = struct.Struct(">Q")
_SUFFIX = ".chunk"
_TEMPORARY = ".incoming"


class InThread(Protocol):
    """Runs a blocking call. This is `asyncio.to_thread` in production, and an inline call on virtual time."""

    def __call__(self, work: Callable[..., Any], /, *arguments: Any) -> Awaitable[Any]:
        """Return the result of `work(*arguments)`."""
        ...


class DiskCache:
    """Caches at most `limit_bytes` of chunks in `directory`. Call `open` before the first use.

    The index of the cached chunks is in memory and changes at once. The files are written and removed by background
    tasks, so a chunk can be in the index before its file exists. A read of such a chunk is simply a miss.

    `failures` counts disk errors, and `damaged` counts corrupt files.
    """

    def __init__(
        self, directory: str | Path, limit_bytes: int, *, in_thread: InThread = asyncio.to_thread
    ) -> None:
        self._directory = Path(directory)
        self._limit_bytes = limit_bytes
        self._max_files = max(limit_bytes // _BYTES_PER_FILE, _MIN_FILES)
        self._in_thread = in_thread
        # The size of each file, least recently used first.
        self._sizes: OrderedDict[ChunkName, int] = OrderedDict()
        self._tasks: set[asyncio.Task[None]] = set()
        # The number of chunks that wait to be written, or are being written.
        self._pending_writes = 0
        # Serializes file operations, so that they happen in the same order as the changes to the index.
        self._file_lock = asyncio.Lock()
        self.used_bytes = 0
        self.failures = 0
        self.damaged = 0

    def open(self) -> None:
        """Create the directory and remove the files of an earlier process. Blocks. Raises OSError."""
        self._directory.mkdir(parents=True, exist_ok=True)
        for path in self._directory.iterdir():
            if path.suffix in (_SUFFIX, _TEMPORARY):
                path.unlink()

    def __contains__(self, name: ChunkName) -> bool:
        return name in self._sizes

    def offer(self, name: ChunkName, data: bytes) -> None:
        """Cache a chunk if that is possible without waiting, and evict the least recently used chunks to make room.

        The file is written in the background. The chunk is ignored if it is already cached, if it is larger than the
        whole cache, or if `MAX_PENDING` chunks are already waiting to be written.
        """
        if name in self._sizes or self._pending_writes >= MAX_PENDING:
            return
        head = _encode_head(name, data)
        size = len(head) + len(data)
        if size > self._limit_bytes:
            return
        while self.used_bytes + size > self._limit_bytes or len(self._sizes) >= self._max_files:
            self._evict(next(iter(self._sizes)))
        self._sizes[name] = size
        self.used_bytes += size
        self._pending_writes += 1
        self._run_in_background(self._write(name, head, data))

    async def load(self, name: ChunkName) -> bytes | None:
        """Return a chunk, or None if it is not cached or is corrupt."""
        if name not in self._sizes:
            return None
        self._sizes.move_to_end(name)
        try:
            content: bytes = await self._in_thread(_read_file, self._path(name))
        except FileNotFoundError:  # still being written, or just evicted
            return None
        except OSError as error:
            self._count_failure(error)
            self._evict(name)
            return None
        data = _decode(name, content)
        if data is None:
            self.damaged += 1
            self._evict(name)
        return data

    def discard_objects(self, is_obsolete: Callable[[str], bool]) -> None:
        """Drop all chunks of the objects whose keys are obsolete."""
        for name in [name for name in self._sizes if is_obsolete(name.key)]:
            self._evict(name)

    async def close(self) -> None:
        """Wait for pending file operations."""
        while self._tasks:
            await asyncio.wait(self._tasks)

    def _run_in_background(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a file operation in the background, and keep its task so that `close` can wait for it."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _write(self, name: ChunkName, head: bytes, data: bytes) -> None:
        try:
            async with self._file_lock:
                await self._in_thread(self._write_file, self._path(name), head, data)
        except OSError as error:
            self._count_failure(error)
            self._evict(name)
        finally:
            self._pending_writes -= 1

    async def _remove(self, name: ChunkName) -> None:
        try:
            async with self._file_lock:
                await self._in_thread(_unlink, self._path(name))
        except OSError as error:
            self._count_failure(error)

    @staticmethod
    def _write_file(path: str, head: bytes, data: bytes) -> None:
        """Write under a temporary name and then rename the file, so that `load` never sees half of it. Blocks."""
        temporary = path.removesuffix(_SUFFIX) + _TEMPORARY
        try:
            with open(temporary, "wb") as file:
                file.writelines((head, data))
            os.replace(temporary, path)
        except OSError:
            with contextlib.suppress(OSError):
                os.unlink(temporary)
            raise

    def _evict(self, name: ChunkName) -> None:
        """Remove a chunk from the index, if it is there, and delete its file in the background."""
        size = self._sizes.pop(name, None)
        if size is not None:
            self.used_bytes -= size
            self._run_in_background(self._remove(name))

    def _count_failure(self, error: OSError) -> None:
        if self.failures == 0:
            logger.warning(
                "cannot use the disk cache in %s: %s (further failures are only counted)",
                self._directory,
                error,
            )
        self.failures += 1

    def _path(self, name: ChunkName) -> str:
        """Return the path of a chunk's file, which is named after a hash of the chunk's name."""
        digest = hashlib.sha256(f"{name.start} {name.key}".encode()).hexdigest()
        return f"{self._directory}/{digest[:40]}{_SUFFIX}"


def _read_file(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def _unlink(path: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def _encode_head(name: ChunkName, data: bytes) -> bytes:
    encoded_name = _encode_name(name)
    return _HEAD.pack(MAGIC, crc32c(data, crc32c(encoded_name))) + encoded_name


def _encode_name(name: ChunkName) -> bytes:
    key = name.key.encode()
    return _NAME.pack(len(key)) + key + _START.pack(name.start)


def _decode(name: ChunkName, content: bytes) -> bytes | None:
    """Return the data in the `content` of a file, or None if the file is corrupt or belongs to another chunk."""
    if len(content) < _HEAD.size:
        return None
    magic, checksum = _HEAD.unpack_from(content)
    body = memoryview(content)[_HEAD.size :]
    encoded_name = _encode_name(name)
    if magic != MAGIC or crc32c(body) != checksum or body[: len(encoded_name)] != encoded_name:
        return None
    return bytes(body[len(encoded_name) :])
