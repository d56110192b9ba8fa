"""The object store interface on which tiered storage is built.

`DirectoryStore` is the default of `strandline dev`, and `S3Store` supports S3-compatible servers. `CloudStore`
supports Azure Blob Storage and Google Cloud Storage. `RetryingStore` and `CountingStore` wrap any store.
`tests/harness/tiered/store_contract.py` tests every store, including the fakes.

A store guarantees only the following:

- An object becomes visible atomically.
- A read or a listing sees every put that returned before it began.
- A put or delete with an unknown outcome (`Unavailable`, cancellation) may still take effect at any later time.
- `if_absent` is an additional safeguard where the store supports it. Callers must not rely on it.

Callers ensure that each key is written by only one process and with only one content (design invariant 4). A put that
is repeated or takes effect late therefore cannot overwrite an object with different data.

A segment can be larger than a broker's memory, so `put` accepts a `Source`, which the store reads in pieces.
"""

import base64
import hashlib
from bisect import bisect_right
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from itertools import accumulate
from typing import NamedTuple, Protocol

from crc32c import crc32c

MAX_KEY_BYTES = 1024
"""S3's limit on the length of a key in UTF-8."""

PIECE_BYTES = 256 << 10
"""Size of one read from a source. It is large enough to amortize the call and small compared with a broker's memory."""

SLOW_LISTING_S = 300.0
"""The time that one page of a listing may take if the server must pass the delete markers of all past tails."""
_LAST_CHARACTER = "\U0010fffd"
"""It sorts after every character of a key, and XML permits it."""


class ObjectStoreError(Exception):
    """Base class of all expected object store errors."""


class NoSuchObject(ObjectStoreError):  # noqa: N818 - S3's name for it
    """No object has this key."""


class ObjectExists(ObjectStoreError):  # noqa: N818 - names what was found
    """A `put` with `if_absent` found an existing object. Nothing was written."""


class InvalidKey(ObjectStoreError, ValueError):  # noqa: N818 - names what was found
    """The key cannot be stored: empty, too long, or with empty, `.` or `..` parts."""


class Unavailable(ObjectStoreError):  # noqa: N818 - names what was found
    """The store is unreachable or overloaded, and the outcome of a write is unknown. Retry with jitter.

    `retry_after_s` is the delay that the store requested, if any.
    """

    def __init__(self, message: str, *, retry_after_s: float | None = None) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class CorruptResponse(Unavailable):
    """The response is truncated, fails its checksum or does not match the request. A retry may succeed."""


class Rejected(ObjectStoreError):  # noqa: N818 - names what was found
    """The store rejected the request because of permissions, credentials, the bucket, the region or the clock.

    Nothing was written. An administrator must fix the cause, so long-running callers retry only occasionally. `reason`
    is a single word for the status conditions of a Kubernetes resource, such as `AccessDenied` or `NoSuchBucket`.
    """

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class SourceFailed(ObjectStoreError):  # noqa: N818 - names what happened
    """The content of a `put` was unreadable or shorter than its declared size. Nothing was written."""


class ObjectInfo(NamedTuple):
    """Key and size in bytes of one object."""

    key: str
    size: int
    modified_ms: int | None = None
    """When the object was written, by the store's clock and perhaps rounded down to a second. Only `head` reports it."""


def check_key(key: str) -> None:
    """Raise InvalidKey if any store would reject the key or confuse it with another."""
    if not key or len(key.encode()) > MAX_KEY_BYTES or "\\" in key or "\0" in key:
        raise InvalidKey(f"{key!r} is not a valid object key")
    if any(part in ("", ".", "..") for part in key.split("/")):
        raise InvalidKey(f"{key!r} has a component that is empty, '.' or '..'")


class Source(Protocol):
    """Object content that is read in pieces, because it may not fit in memory.

    A store reads it repeatedly for checksums and retries, concurrently and from threads. It must always return the same
    bytes.
    """

    @property
    def size(self) -> int:
        """Length in bytes."""
        ...

    def read(self, start: int, length: int) -> bytes | memoryview:
        """Return exactly `length` bytes from `start` on; blocks. Raises OSError."""
        ...


Content = Sequence[bytes | memoryview] | Source
"""The content of a `put`: a sequence of in-memory buffers, or a source."""


class ObjectStore(Protocol):
    """A bucket, or a prefix of one. Keys are relative, `/`-separated. Safe to use from many tasks of one loop."""

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """Store an object, and return whether the store confirmed that it matches a checksum of the content.

        A store that cannot tell returns False. Brokers then read the object back before they rely on it.
        Raises InvalidKey, ObjectExists (only with `if_absent`, and only where conditional writes are supported),
        SourceFailed, Rejected, Unavailable.
        """
        ...

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """Return bytes [start, end) of an object, or fewer if the object ends earlier.

        A truncated response raises CorruptResponse. Also raises NoSuchObject, Rejected, Unavailable.
        """
        ...

    async def head(self, key: str) -> ObjectInfo:
        """Return the size and the modification time of an object. Raises NoSuchObject, Rejected, Unavailable."""
        ...

    def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """Yield the objects whose key begins with `prefix` and is greater than `after`, in the order of UTF-8 bytes.

        Raises Rejected or Unavailable. The objects yielded before the error remain valid.
        """
        ...

    async def folders(self) -> Sequence[str]:
        """Return the first components of the keys that have several, in any order. Raises Rejected or Unavailable.

        The result may include folders whose objects are all deleted. Unlike a listing, the request does not pass the keys
        within the folders, among which a versioned bucket can have millions of delete markers.
        """
        ...

    async def copy(self, source: ObjectInfo, key: str) -> None:
        """Copy the object `source` to `key` on the server. The caller must verify the copy.

        Raises InvalidKey, NoSuchObject, Rejected, Unavailable. If the server cannot copy, the reason of Rejected is
        `NotImplemented`, and the caller must download and upload the object instead.
        """
        ...

    async def delete(self, keys: Sequence[str]) -> None:
        """Delete objects. A missing object is not an error.

        Raises Rejected or Unavailable, after which any of the objects may remain.
        """
        ...

    async def close(self) -> None:
        """Release connections and threads."""
        ...


class PartsSource:
    """See `Source`: the concatenation of buffers that are in memory."""

    __slots__ = ("_ends", "_parts", "size")

    def __init__(self, parts: Sequence[bytes | memoryview]) -> None:
        self._parts = [memoryview(part).cast("B") for part in parts if len(part)]
        self._ends = list(accumulate(map(len, self._parts)))
        """For each buffer, the position in the whole content at which it ends. `read` searches here for its first
        buffer.
        """
        self.size = self._ends[-1] if self._ends else 0

    def read(self, start: int, length: int) -> bytes | memoryview:
        """See `Source.read`."""
        assert 0 <= start <= start + length <= self.size, f"[{start}, {start + length}) of {self.size} bytes"
        pieces: list[memoryview] = []
        number = bisect_right(self._ends, start)
        while length > 0:
            part = self._parts[number]
            offset = start - (self._ends[number] - len(part))
            piece = part[offset : offset + length]
            pieces.append(piece)
            start += len(piece)
            length -= len(piece)
            number += 1
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)


class MultipartSample(PartsSource):
    """Small content that a store sends as a multipart upload of one part, so that a probe can test such uploads."""

    __slots__ = ()


def as_source(content: Content) -> Source:
    """Return `content` as a source."""
    return PartsSource(content) if isinstance(content, Sequence) else content


def read_exactly(source: Source, start: int, length: int) -> bytes | memoryview:
    """Read from a source and verify the length of the result. Blocks. Raises SourceFailed."""
    try:
        piece = source.read(start, length)
    except OSError as error:
        raise SourceFailed(f"cannot read {length} bytes at position {start}: {error}") from error
    if len(piece) != length:
        raise SourceFailed(f"the source returned {len(piece)} bytes at position {start} instead of {length}")
    return piece


def pieces(source: Source, start: int = 0, length: int | None = None) -> Iterator[bytes | memoryview]:
    """Read a range of a source (to its end by default) piece by piece; blocks. Raises SourceFailed."""
    end = source.size if length is None else start + length
    while start < end:
        piece = read_exactly(source, start, min(PIECE_BYTES, end - start))
        yield piece
        start += len(piece)


def checksums(source: Source, start: int, length: int, *, md5: bool) -> tuple[str, str | None]:
    """Return the CRC-32C and optionally the MD5 of a range, in base64 for HTTP headers.

    Blocks. Raises SourceFailed.
    """
    crc = 0
    digest = hashlib.md5(usedforsecurity=False)
    for piece in pieces(source, start, length):
        crc = crc32c(piece, crc)
        if md5:
            digest.update(piece)
    return (
        base64.b64encode(crc.to_bytes(4, "big")).decode(),
        base64.b64encode(digest.digest()).decode() if md5 else None,
    )


def folders_of(paths: Iterable[str]) -> set[str]:
    """Return the folders of a listing's common prefixes and keys.

    The keys count too, because a server that ignores the delimiter must not make a bucket look empty.
    """
    return {path.partition("/")[0] for path in paths if "/" in path}


async def folders_by_listing(store: ObjectStore) -> list[str]:
    """Implement `ObjectStore.folders` for a store whose listings start quickly at any key."""
    folders: list[str] = []
    after = ""
    while True:
        async for info in store.list("", after=after):
            folder, slash, _ = info.key.partition("/")
            if slash:
                folders.append(folder)
                after = f"{folder}/{_LAST_CHARACTER}"
                break
        else:
            return folders


async def put_verified(store: ObjectStore, key: str, content: Sequence[bytes]) -> None:
    """Store a small object, and read it back unless the store has checked it. Raises ObjectStoreError."""
    is_verified = await store.put(key, content)
    if is_verified:
        return
    stored = await store.get(key)
    if stored != b"".join(content):
        raise CorruptResponse(f"put {key}: the stored object differs from the upload")
