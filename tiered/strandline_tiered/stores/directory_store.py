"""An object store that keeps its objects as files in a directory. It is the default of `strandline dev`.

A key is a path under the root. A key component that is too long for a file name is split across nested directories. All
file I/O runs in threads, so that it does not block the event loop.

An object must appear completely or not at all, even across a power failure. A put therefore has three steps:

1. Write the content to a temporary file, and sync the file.
2. Rename the file to its key. With `if_absent`, `os.link` is used instead, because it fails if the name exists.
3. Sync the directories that lead to the file, so that the name is durable too.
"""

import asyncio
import contextlib
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from itertools import islice, takewhile
from pathlib import Path
from stat import S_ISREG
from uuid import uuid4

from strandline_tiered.stores.file_sync import sync_file
from strandline_tiered.stores.object_store import (
    Content,
    NoSuchObject,
    ObjectExists,
    ObjectInfo,
    Source,
    Unavailable,
    as_source,
    check_key,
    folders_by_listing,
    pieces,
)

_TEMPORARY = ".incoming"
"""The subdirectory of the root that holds files while they are written."""
_NOT_LISTED = (f"{_TEMPORARY}/", "lost+found/")
"""Subdirectories of the root that hold no objects. Only the superuser can read a volume's `lost+found`."""
_PIECES_PER_SYNC = 8
"""A put syncs its file after this many pieces of content, which is every 2 MiB."""
_MAX_NAME_BYTES = 255
"""Maximum length of a file name in bytes. A key component may be longer."""
_CONTINUATION = "\\"
"""Suffix of a directory that holds the first piece of a split component. Keys cannot contain this character."""
_MAX_SYNCED_DIRECTORIES = 1000
"""Maximum number of directories remembered as synced."""
_NAME_ATTEMPTS = 20
"""How often a write creates its directory, because a concurrent deletion removes directories that are empty."""
_OBJECTS_PER_PAGE = 100
"""A listing reads this many objects at a time, because many callers need only the first few."""


class DirectoryStore:
    """See `ObjectStore`. Several processes may use one directory."""

    def __init__(self, root: str | Path) -> None:
        self._root = str(Path(root).absolute())
        self._synced_inodes: dict[str, int] = {}
        """Directories whose own entries are synced. The inode reveals whether another process has recreated one."""

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`."""
        check_key(key)
        await self._in_thread(self._put, key, as_source(content), if_absent)
        return False

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """See `ObjectStore.get`."""
        return await self._in_thread(self._get, key, start, end)

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`."""
        return await self._in_thread(self._head, key)

    async def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`."""
        # Only the directory that the prefix names is walked.
        folder_key = prefix[: prefix.rfind("/") + 1]
        objects = _walk(f"{self._root}/{_to_path(folder_key)}", folder_key, prefix, after)
        while True:
            page = await self._in_thread(self._next_page, objects)
            for info in page:
                yield info
            if len(page) < _OBJECTS_PER_PAGE:
                return

    async def folders(self) -> Sequence[str]:
        """See `ObjectStore.folders`."""
        return await folders_by_listing(self)

    async def copy(self, source: ObjectInfo, key: str) -> None:
        """See `ObjectStore.copy`. Uses a hard link if possible, which is safe because objects are immutable."""
        await self._in_thread(self._copy, source.key, self._path(key))

    async def delete(self, keys: Sequence[str]) -> None:
        """See `ObjectStore.delete`."""
        await self._in_thread(self._delete, keys)

    async def close(self) -> None:
        """See `ObjectStore.close`."""

    async def _in_thread[**P, T](self, work: Callable[P, T], *arguments: P.args, **keywords: P.kwargs) -> T:
        try:
            return await asyncio.to_thread(work, *arguments, **keywords)
        except OSError as error:
            raise Unavailable(f"{self._root}: {error}") from error

    def _path(self, key: str) -> str:
        check_key(key)
        return os.path.join(self._root, _to_path(key))

    def _create_incoming(self) -> str:
        """Create the directory for temporary files unless it exists, and return its path."""
        incoming = os.path.join(self._root, _TEMPORARY)
        os.makedirs(incoming, exist_ok=True)
        return incoming

    def _put(self, key: str, source: Source, if_absent: bool) -> None:
        path = self._path(key)
        handle, temporary = tempfile.mkstemp(dir=self._create_incoming())
        try:
            with os.fdopen(handle, "wb") as file:
                for number, piece in enumerate(pieces(source), 1):
                    file.write(piece)
                    # The directory often shares a disk with the broker's logs. One large sync at the end would delay the
                    # syncs of those logs, so the file is synced in small steps.
                    if number % _PIECES_PER_SYNC == 0:
                        file.flush()
                        sync_file(file.fileno())
                file.flush()
                sync_file(file.fileno())
            try:
                self._publish(temporary, path, os.link if if_absent else os.replace)
            except FileExistsError:
                raise ObjectExists(key) from None
        finally:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(temporary)

    def _copy(self, source_key: str, path: str) -> None:
        source = self._path(source_key)
        if _stat_file(source) is None:
            raise NoSuchObject(source_key)
        temporary = f"{self._create_incoming()}/copy-{uuid4()}"
        try:
            try:
                os.link(source, temporary)
            except FileNotFoundError:
                raise NoSuchObject(source_key) from None
            except OSError:  # hard links are unsupported, or this file has too many
                shutil.copyfile(source, temporary)
                with open(temporary, "rb") as file:
                    sync_file(file.fileno())
            self._publish(temporary, path, os.replace)
        finally:
            # If both names refer to the same file, `replace` does nothing and leaves the temporary name behind.
            with contextlib.suppress(FileNotFoundError):
                os.unlink(temporary)

    def _publish(self, temporary: str, path: str, move: Callable[[str, str], None]) -> None:
        """Give a complete file its durable name."""
        for _ in range(_NAME_ATTEMPTS):
            try:
                move(temporary, path)
            except FileNotFoundError:
                # The directory does not exist yet, or a concurrent deletion has removed it.
                for folder in takewhile(lambda parent: not os.path.exists(parent), _parents(path)):
                    # A new directory may reuse the inode of a removed one.
                    self._synced_inodes.pop(folder, None)
                with contextlib.suppress(FileNotFoundError, FileExistsError):
                    os.makedirs(os.path.dirname(path))
            else:
                self._sync_names(path)
                return
        raise FileNotFoundError(f"cannot create {path}")

    def _sync_names(self, path: str) -> None:
        """Make the name of a new file durable by syncing its directory and the ancestors, which may also be new.

        The walk upwards ends at the root, or at a directory whose own name an earlier call has made durable.
        """
        inodes: dict[str, int] = {}
        for folder in _parents(path):
            descriptor = os.open(folder, os.O_RDONLY)
            try:
                sync_file(descriptor)
                inodes[folder] = os.fstat(descriptor).st_ino
            finally:
                os.close(descriptor)
            if folder == self._root or self._synced_inodes.get(folder) == inodes[folder]:
                break
        if len(self._synced_inodes) + len(inodes) > _MAX_SYNCED_DIRECTORIES:
            self._synced_inodes.clear()
        self._synced_inodes.update(inodes)

    def _get(self, key: str, start: int, end: int | None) -> bytes:
        try:
            with open(self._path(key), "rb") as file:
                file.seek(start)
                return file.read(-1 if end is None else max(0, end - start))
        except FileNotFoundError, IsADirectoryError, NotADirectoryError:
            self._check_root()
            raise NoSuchObject(key) from None

    def _head(self, key: str) -> ObjectInfo:
        stat = _stat_file(self._path(key))
        if stat is None:
            self._check_root()
            raise NoSuchObject(key)
        return ObjectInfo(key, stat.st_size, stat.st_mtime_ns // 1_000_000)

    def _next_page(self, objects: Iterator[ObjectInfo]) -> Sequence[ObjectInfo]:
        page = tuple(islice(objects, _OBJECTS_PER_PAGE))
        self._check_root()
        return page

    def _check_root(self) -> None:
        """Distinguish an unavailable bucket from a missing object. Raises OSError.

        A root that does not exist yet is a new, empty bucket. A dangling link or a file in its place is an error.
        """
        if os.path.lexists(self._root) and not os.path.isdir(self._root):
            raise NotADirectoryError("the path is not a directory")

    def _delete(self, keys: Sequence[str]) -> None:
        self._check_root()
        for key in keys:
            with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                os.unlink(self._path(key))
        for folder in {os.path.dirname(self._path(key)) for key in keys}:
            with contextlib.suppress(OSError):  # the first directory that is not empty ends the loop
                for empty in takewhile(lambda parent: parent != self._root, (folder, *_parents(folder))):
                    os.rmdir(empty)


def _parents(path: str) -> Iterator[str]:
    """Yield the directories above an absolute path, nearest first."""
    while (parent := os.path.dirname(path)) != path:
        yield parent
        path = parent


def _stat_file(path: str) -> os.stat_result | None:
    """Return the status of a regular file, or None if there is none. Raises OSError if that is unknown."""
    try:
        stat = os.stat(path)
    except FileNotFoundError, NotADirectoryError:
        return None
    return stat if S_ISREG(stat.st_mode) else None


def _walk(folder: str, folder_key: str, prefix: str, after: str) -> Iterator[ObjectInfo]:
    """Yield the objects of a listing in key order. A directory is read only when the walk reaches it. Raises OSError.

    All keys in `folder` begin with `folder_key`. Python orders strings by code point, which is the order of UTF-8 bytes.
    """
    for key, path in sorted(_entries(folder, folder_key)):
        if not key.startswith(prefix) or key in _NOT_LISTED:
            continue
        if key.endswith("/"):
            has_later_keys = key > after or after.startswith(key)
            if has_later_keys:
                yield from _walk(path, key, prefix, after)
        elif key > after:
            # Skip a file that is deleted during the walk.
            with contextlib.suppress(FileNotFoundError):
                yield ObjectInfo(key, os.stat(path).st_size)


def _entries(folder: str, folder_key: str) -> Iterator[tuple[str, str]]:
    """Yield the key and the path of each entry of a directory. The key of a subdirectory ends with a slash.

    A missing directory is empty. An unreadable directory raises OSError, so that the bucket does not appear to be empty.
    Links to directories are not followed.
    """
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), os.scandir(folder) as entries:
        for entry in entries:
            key = folder_key + entry.name
            if not entry.is_dir():
                yield key, entry.path
            elif entry.is_symlink():
                continue
            elif key.endswith(_CONTINUATION):
                yield from _entries(entry.path, key.removesuffix(_CONTINUATION))
            else:
                yield f"{key}/", entry.path


def _to_path(key: str) -> str:
    """Return the relative path of a key. Components that are too long are split into several directories."""
    # A character has at most four bytes in UTF-8.
    if len(key) <= _MAX_NAME_BYTES // 4:
        return key
    return "/".join(_split(part) for part in key.split("/"))


def _split(part: str) -> str:
    directories = []
    while len(part.encode()) > _MAX_NAME_BYTES:
        beginning = part.encode()[: _MAX_NAME_BYTES - 1].decode(errors="ignore")
        directories.append(f"{beginning}{_CONTINUATION}/")
        part = part[len(beginning) :]
    return "".join((*directories, part))
