"""An in-memory cache for chunks of bucket objects, and a disk cache for the chunks that it evicts.

`ChunkCache` is an LRU cache without I/O or a clock. It never exceeds its limit, because chunks in flight count too. A
fetch first reserves space, and then either fills or releases the reservation. An entry that its reader has finished is
*retired*. Retired entries are evicted first, so a fast reader does not displace what slower ones still need. They keep a
small part of the cache, for readers that follow each other closely.

`DiskCache` stores one file per chunk in a dedicated directory, which it empties at startup. Each file contains the
chunk's name and a CRC-32C. A file that fails either check is dropped, and the chunk is fetched again. A full or broken
disk shrinks the cache but never fails a read. Files are not synced, because a lost file is only a cache miss.

    magic 8 bytes | CRC-32C u32 of all that follows | length of the name u16 | name | start u64 | data
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import struct
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

from crc32c import crc32c

logger = logging.getLogger(__name__)

V = TypeVar("V")

_RETIRED_SHARE = 6
"""Retired entries are evicted first while they fill more than one part in this many of the cache."""

# Files of the disk cache.
MAGIC = b"STRNDCHK"
MAX_PENDING = 2
"""Maximum number of chunks held in memory while they wait to be written. Further chunks are not cached."""
_HEAD = struct.Struct(">8sI")
_NAME = struct.Struct(">H")
_START = struct.Struct(">Q")
_SUFFIX = ".chunk"
_TEMPORARY = ".incoming"


class ChunkName(NamedTuple):
    """Identifies the chunk of an object that begins at `start`."""

    key: str
    start: int


class Evicted(NamedTuple, Generic[V]):
    """An evicted entry.

    `sequential`: it was fetched for a sequential reader. `unused`: it was read ahead and never requested.
    """

    name: ChunkName
    value: V
    sequential: bool
    unused: bool


class _Entry(Generic[V]):
    __slots__ = ("sequential", "size", "unused", "value")

    def __init__(self, value: V, size: int, *, unused: bool, sequential: bool) -> None:
        self.value = value
        self.size = size
        self.unused = unused
        self.sequential = sequential


class ChunkCache(Generic[V]):
    """An LRU cache of at most `limit_bytes`, including reservations."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        """The size of all entries and reservations."""
        # Least recently used first.
        self._entries: OrderedDict[ChunkName, _Entry[V]] = OrderedDict()
        # The retired ones of `_entries`, in the order of their retirement.
        self._retired: OrderedDict[ChunkName, None] = OrderedDict()
        self._retired_bytes = 0
        self._reserved_bytes = 0

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, name: ChunkName) -> bool:
        return name in self._entries

    def get(self, name: ChunkName) -> V | None:
        """Return the cached value and mark it as most recently used, or return None on a miss."""
        entry = self._entries.get(name)
        if entry is None:
            return None
        self._entries.move_to_end(name)
        entry.unused = False
        return entry.value

    def size_of(self, name: ChunkName) -> int:
        """Return the size of an entry, or 0 if it is not cached."""
        entry = self._entries.get(name)
        return 0 if entry is None else entry.size

    def keep(self, name: ChunkName) -> None:
        """Mark an entry, if there is one, as needed soon. It does not count as requested."""
        if name in self._entries:
            self._entries.move_to_end(name)
            self._end_retirement(name)

    def retire(self, name: ChunkName) -> None:
        """Mark an entry, if there is one, as finished."""
        if name in self._entries:
            self._end_retirement(name)
            self._retired[name] = None
            self._retired_bytes += self._entries[name].size

    def can_reserve(self, size: int) -> bool:
        """Whether the other reservations leave room for `size` bytes."""
        return self._reserved_bytes + size <= self.limit_bytes

    def reserve(self, size: int) -> list[Evicted[V]]:
        """Reserve `size` bytes and return the evicted entries. Raises MemoryError unless `can_reserve`."""
        if not self.can_reserve(size):
            raise MemoryError(f"no room for {size} bytes beside {self._reserved_bytes} of {self.limit_bytes}")
        evicted: list[Evicted[V]] = []
        while self.used_bytes + size > self.limit_bytes:
            has_many_retired = self._retired_bytes > self.limit_bytes // _RETIRED_SHARE
            eviction_order = self._retired if has_many_retired else self._entries
            name = next(iter(eviction_order))
            entry = self._entries[name]
            self.discard(name)
            evicted.append(Evicted(name, entry.value, entry.sequential, entry.unused))
        self.used_bytes += size
        self._reserved_bytes += size
        return evicted

    def release(self, size: int) -> None:
        """Release a reservation."""
        self.used_bytes -= size
        self._reserved_bytes -= size
        assert self._reserved_bytes >= 0, "more bytes were released than reserved"

    def fill(self, name: ChunkName, value: V, size: int, *, unused: bool, sequential: bool = False) -> None:
        """Turn a reservation of `size` bytes into an entry. See `Evicted` for the flags."""
        self.discard(name)
        self._entries[name] = _Entry(value, size, unused=unused, sequential=sequential)
        self._reserved_bytes -= size

    def discard(self, name: ChunkName) -> None:
        """Drop an entry, if there is one."""
        if name in self._entries:
            self._end_retirement(name)
            self.used_bytes -= self._entries.pop(name).size

    def discard_objects(self, is_obsolete: Callable[[str], bool]) -> None:
        """Drop all chunks of the objects whose keys are obsolete."""
        for name in [name for name in self._entries if is_obsolete(name.key)]:
            self.discard(name)

    def _end_retirement(self, name: ChunkName) -> None:
        if name in self._retired:
            del self._retired[name]
            self._retired_bytes -= self._entries[name].size


class InThread(Protocol):
    """Runs a blocking call. This is `asyncio.to_thread` in production, and an inline call on virtual time."""

    def __call__(self, work: Callable[..., Any], /, *arguments: Any) -> Awaitable[Any]:
        """Return the result of `work(*arguments)`."""
        ...


class DiskCache:
    """Caches at most `limit_bytes` in `directory`. `failures` counts disk errors, and `damaged` counts corrupt files."""

    def __init__(
        self, directory: str | Path, limit_bytes: int, *, in_thread: InThread = asyncio.to_thread
    ) -> None:
        self._directory = Path(directory)
        self._limit_bytes = limit_bytes
        self._in_thread = in_thread
        # The size of each file, least recently used first.
        self._sizes: OrderedDict[ChunkName, int] = OrderedDict()
        self._tasks: set[asyncio.Task[None]] = set()
        # The number of chunks that wait to be written, or are being written.
        self._writing = 0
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
        """Write a chunk in the background, unless it is already cached, it is too large, or the write queue is full."""
        if name in self._sizes or self._writing >= MAX_PENDING:
            return
        head = _encode_head(name, data)
        size = len(head) + len(data)
        if size > self._limit_bytes:
            return
        while self.used_bytes + size > self._limit_bytes:
            self._forget(next(iter(self._sizes)))
        self._sizes[name] = size
        self.used_bytes += size
        self._writing += 1
        self._start(self._write(name, head, data))

    async def load(self, name: ChunkName) -> bytes | None:
        """Return a chunk, or None if it is not cached or is corrupt."""
        if name not in self._sizes:
            return None
        self._sizes.move_to_end(name)
        try:
            content: bytes = await self._in_thread(self._path(name).read_bytes)
        except FileNotFoundError:  # still being written, or just evicted
            return None
        except OSError as error:
            self._count_failure(error)
            self._forget(name)
            return None
        data = _decode(name, content)
        if data is None:
            self.damaged += 1
            self._forget(name)
        return data

    def discard_objects(self, is_obsolete: Callable[[str], bool]) -> None:
        """Drop all chunks of the objects whose keys are obsolete."""
        for name in [name for name in self._sizes if is_obsolete(name.key)]:
            self._forget(name)

    async def close(self) -> None:
        """Wait for pending file operations."""
        while self._tasks:
            await asyncio.wait(self._tasks)

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _write(self, name: ChunkName, head: bytes, data: bytes) -> None:
        try:
            async with self._file_lock:
                await self._in_thread(self._write_file, self._path(name), head, data)
        except OSError as error:
            self._count_failure(error)
            self._forget(name)
        finally:
            self._writing -= 1

    async def _remove(self, name: ChunkName) -> None:
        try:
            async with self._file_lock:
                await self._in_thread(_unlink, self._path(name))
        except OSError as error:
            self._count_failure(error)

    @staticmethod
    def _write_file(path: Path, head: bytes, data: bytes) -> None:
        temporary = path.with_suffix(_TEMPORARY)
        try:
            with temporary.open("wb") as file:
                file.writelines((head, data))
            temporary.replace(path)
        except OSError:
            with contextlib.suppress(OSError):
                temporary.unlink(missing_ok=True)
            raise

    def _forget(self, name: ChunkName) -> None:
        size = self._sizes.pop(name, None)
        if size is not None:
            self.used_bytes -= size
            self._start(self._remove(name))

    def _count_failure(self, error: OSError) -> None:
        if self.failures == 0:
            logger.warning(
                "cannot use the disk cache in %s: %s (further failures are only counted)",
                self._directory,
                error,
            )
        self.failures += 1

    def _path(self, name: ChunkName) -> Path:
        digest = hashlib.sha256(f"{name.start} {name.key}".encode()).hexdigest()
        return self._directory / f"{digest[:40]}{_SUFFIX}"


def _unlink(path: Path) -> None:
    path.unlink(missing_ok=True)


def _encode_head(name: ChunkName, data: bytes) -> bytes:
    encoded_name = _encode_name(name)
    return _HEAD.pack(MAGIC, crc32c(data, crc32c(encoded_name))) + encoded_name


def _encode_name(name: ChunkName) -> bytes:
    key = name.key.encode()
    return _NAME.pack(len(key)) + key + _START.pack(name.start)


def _decode(name: ChunkName, content: bytes) -> bytes | None:
    if len(content) < _HEAD.size:
        return None
    magic, checksum = _HEAD.unpack_from(content)
    body = memoryview(content)[_HEAD.size :]
    encoded_name = _encode_name(name)
    if magic != MAGIC or crc32c(body) != checksum or body[: len(encoded_name)] != encoded_name:
        return None
    return bytes(body[len(encoded_name) :])
