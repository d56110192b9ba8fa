"""An in-memory cache for *chunks*, which are the byte ranges that `remote_reader` fetches from the bucket.

`ChunkCache` is an LRU cache without I/O or a clock, with two additions.

First, downloads in progress count toward the limit, so that many concurrent readers cannot exceed it. A fetch calls
`reserve` before it starts, and then either `fill` with the data or `release` after a failure. `reserve` returns the
entries that it has evicted, so the caller can pass them to `disk_cache`.

Second, a reader *retires* a chunk that it has read to the end. Plain LRU would keep that chunk, because it was just
used, and would evict a chunk that a slower reader still needs. Retired entries are therefore evicted first. They keep a
small part of the cache, for readers that follow each other closely.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple

_MIN_ENTRIES = 8192
_BYTES_PER_ENTRY = 16 << 10
"""The cache has one entry for this many bytes of its limit, because a tiny entry needs far more memory than its size."""
_RETIRED_SHARE = 6
"""Retired entries are evicted before all others as long as they occupy more than the cache's limit divided by this."""


class ChunkName(NamedTuple):
    """Identifies a chunk by the key of its object and the position of its first byte."""

    key: str
    start: int


class Evicted[V](NamedTuple):
    """An entry that was evicted to make room, with the flags that tell the caller whether to keep it on disk."""

    name: ChunkName
    value: V
    sequential: bool
    """Whether the chunk was fetched for a consumer that reads the log in order, and not for a single lookup."""
    unused: bool
    """Whether the chunk was read ahead, and no `ChunkCache.get` has requested it since."""


class _Entry[V]:
    __slots__ = ("sequential", "size", "unused", "value")

    def __init__(self, value: V, size: int, *, unused: bool, sequential: bool) -> None:
        self.value = value
        self.size = size
        self.unused = unused
        self.sequential = sequential


class ChunkCache[V]:
    """An LRU cache of at most `limit_bytes`, including reservations."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self._max_entries = max(limit_bytes // _BYTES_PER_ENTRY, _MIN_ENTRIES)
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

    def mark_needed(self, name: ChunkName) -> None:
        """Protect an entry that a reader will need soon, by making it the most recently used and no longer retired.

        Unlike `get`, this does not clear the entry's `unused` flag. Nothing happens if the entry is not cached.
        """
        if name in self._entries:
            self._entries.move_to_end(name)
            self._end_retirement(name)

    def retire(self, name: ChunkName) -> None:
        """Note that a reader has finished with an entry, so that it is evicted early. It stays readable until then."""
        if name in self._entries:
            self._end_retirement(name)
            self._retired[name] = None
            self._retired_bytes += self._entries[name].size

    def can_reserve(self, size: int) -> bool:
        """Whether `size` bytes can be reserved. Entries can be evicted to make room, but other reservations cannot."""
        return self._reserved_bytes + size <= self.limit_bytes

    def reserve(self, size: int) -> list[Evicted[V]]:
        """Reserve `size` bytes and return the evicted entries. Raises MemoryError unless `can_reserve`."""
        if not self.can_reserve(size):
            raise MemoryError(f"no room for {size} bytes beside {self._reserved_bytes} of {self.limit_bytes}")
        evicted: list[Evicted[V]] = []
        while self.used_bytes + size > self.limit_bytes or len(self._entries) >= self._max_entries:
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
