"""The production `Disk`, which makes plain system calls under one root directory.

`disk.py` defines the interface and its durability contract. Appends use `pwritev` at the tracked end of the file and
reads use `pread`, so readers and the writer share no file position. Failed reads and writes raise `DiskError`.

A file is closed when its last reference is dropped. Closing a deleted file frees its blocks, which can be slow, so a
background thread closes such files.
"""

import contextlib
import errno
import os
import queue
import shutil
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import cache
from pathlib import Path
from typing import Final

from strandline_broker.seams import system
from strandline_broker.seams.disk import Buffer, DiskError, File, Inodes
from strandline_broker.seams.shrinking import shrink
from strandline_tiered.stores.file_sync import sync_file

_IOV_MAX: Final = 1024
"""The most buffers that one `pwritev` accepts."""
_MODE_FILE: Final = 0o640
_MODE_DIR: Final = 0o750
_MAX_REMOVAL_DELAY_S: Final = 2.0
"""How long after its request a gradual removal may still pause between its steps.

A removal that has waited longer in the queue runs at full speed, so removals keep up with any rate of writes.
"""

# The descriptors of deleted files that wait for the closing thread, each with its disk's set of open descriptors.
# `LocalFile.__del__` can run at any point in any thread, where `SimpleQueue.put` is safe and an executor is not.
_to_close: queue.SimpleQueue[tuple[int, set[int]]] = queue.SimpleQueue()


@cache
def _start_closing_thread() -> None:
    """Start the thread that serves `_to_close`. Because of `cache`, later calls do nothing."""

    def close_forever() -> None:
        while True:
            fd, open_descriptors = _to_close.get()
            open_descriptors.discard(fd)
            with suppress(OSError):  # the file is deleted, so no data depends on the result
                os.close(fd)

    threading.Thread(target=close_forever, name="disk-closes", daemon=True).start()


def _disk_error(error: OSError, path: str) -> DiskError:
    return DiskError(error.errno or errno.EIO, error.strerror or str(error), path)


def _without_prefix(buffers: Sequence[Buffer], prefix_bytes: int) -> list[memoryview]:
    """Return views of what follows the first `prefix_bytes` of the concatenated buffers. No view is empty."""
    views = []
    bytes_to_skip = prefix_bytes
    for buffer in buffers:
        if bytes_to_skip >= len(buffer):
            bytes_to_skip -= len(buffer)
        else:
            views.append(memoryview(buffer)[bytes_to_skip:])
            bytes_to_skip = 0
    return views


class LocalFile(File):
    """An open file; see `disk.File`. Only one object at a time may append to a path."""

    __slots__ = ("_fd", "_open_descriptors", "_probe", "_size", "path")

    def __init__(self, fd: int, path: str, open_descriptors: set[int]) -> None:
        """Take ownership of `fd`.

        `open_descriptors` is the set with which the disk counts its open files, and has `fd` until the file is closed.
        Updates of a set are atomic, so any thread may close a file.
        """
        self._fd = fd  # -1 once the file is closed
        # Reports which pages are in the page cache. The first `is_cached` creates it.
        self._probe: system.PageProbe | None = None
        self._open_descriptors = open_descriptors
        open_descriptors.add(fd)
        self._size = os.fstat(fd).st_size
        self.path = path

    def __del__(self) -> None:
        # The last close of a deleted file frees its blocks, which can be slow. The last reference is often dropped by a
        # response on the event loop, so a thread closes such a file.
        if self._fd >= 0 and self._is_deleted():
            self._close_probe()
            _to_close.put((self._fd, self._open_descriptors))
        else:
            self.close()

    def _is_deleted(self) -> bool:
        try:
            return os.fstat(self._fd).st_nlink == 0
        except OSError:
            return True  # network file systems report a deleted file as an error

    def fileno(self) -> int:
        """Return the descriptor."""
        return self._fd

    def size(self) -> int:
        """Return the current length in bytes."""
        return self._size

    def modified_ms(self) -> int:
        """Return the wall-clock time of the last write."""
        try:
            return os.fstat(self._fd).st_mtime_ns // 1_000_000
        except OSError as error:
            raise _disk_error(error, self.path) from error

    def append(self, buffers: Sequence[Buffer]) -> int:
        """Write `buffers` at the end; see `disk.File.append`."""
        start = self._size
        try:
            if len(buffers) <= _IOV_MAX:
                written = os.pwritev(self._fd, buffers, start)
                self._size = start + written
            else:
                written = 0  # too many buffers for one call, so `_append_rest` writes all of them
            total = 0
            for buffer in buffers:
                total += len(buffer)
            if written != total:
                self._append_rest(buffers, written)
        except OSError as error:
            raise _disk_error(error, self.path) from error
        return total

    def _append_rest(self, buffers: Sequence[Buffer], written: int) -> None:
        """Write the remainder after a short write, or when there are more buffers than one system call accepts."""
        rest = _without_prefix(buffers, written)
        while rest:
            count = os.pwritev(self._fd, rest[:_IOV_MAX], self._size)
            if count == 0:
                raise OSError(errno.EIO, "a write made no progress")
            self._size += count
            # Remove the views that were written completely, and shorten the next one.
            while rest and count >= len(rest[0]):
                count -= len(rest[0])
                del rest[0]
            if count:
                rest[0] = rest[0][count:]

    def pread(self, length: int, offset: int) -> bytes:
        """Read up to `length` bytes."""
        try:
            data = os.pread(self._fd, length, offset)
            if len(data) < length and data:
                return self._pread_rest(data, length, offset)
        except OSError as error:
            raise _disk_error(error, self.path) from error
        return data

    def _pread_rest(self, data: bytes, length: int, offset: int) -> bytes:
        """Continue a short read that returned `data`, up to `length` bytes in total or the end of the file."""
        parts = [data]
        count = len(data)
        while count < length:
            data = os.pread(self._fd, length - count, offset + count)
            if not data:
                break
            parts.append(data)
            count += len(data)
        return b"".join(parts)

    def pread_into(self, buffer: bytearray | memoryview, offset: int) -> int:
        """Read into `buffer`; return the number of bytes."""
        try:
            return os.preadv(self._fd, [buffer], offset)
        except OSError as error:
            raise _disk_error(error, self.path) from error

    def is_cached(self, offset: int, length: int) -> bool:
        """See `disk.File.is_cached`."""
        if self._probe is None:
            self._probe = system.PageProbe(self._fd)
        return self._probe.is_cached(offset, offset + length)

    def _close_probe(self) -> None:
        probe, self._probe = self._probe, None
        if probe is not None:
            probe.close()

    def pwrite(self, data: Buffer, offset: int) -> None:
        """Overwrite bytes in place."""
        view = memoryview(data)
        try:
            while view:
                count = os.pwrite(self._fd, view, offset)
                offset += count
                view = view[count:]
        except OSError as error:
            raise _disk_error(error, self.path) from error
        finally:
            self._size = max(self._size, offset)

    def pwrite_durably(self, data: bytes, offset: int) -> None:
        """See `disk.File.pwrite_durably`."""
        try:
            is_done = system.write_synced(self._fd, data, offset)
        except OSError as error:
            raise _disk_error(error, self.path) from error
        if not is_done:
            self.pwrite(data, offset)
            self.datasync()

    def truncate(self, length: int) -> None:
        """Truncate to `length` bytes, which also frees preallocated blocks beyond that length."""
        try:
            os.ftruncate(self._fd, length)
        except OSError as error:
            raise _disk_error(error, self.path) from error
        self._size = length

    def allocate(self, length: int) -> None:
        """Preallocate blocks up to `length` without changing the size, if the file system supports it."""
        if length > self._size:
            system.reserve_blocks(self._fd, self._size, length - self._size)

    def start_writing(self) -> None:
        """Begin to write the changed contents."""
        system.start_writeback(self._fd)

    def datasync(self) -> None:
        """Make contents and size durable."""
        try:
            sync_file(self._fd, data_only=True)
        except OSError as error:
            raise _disk_error(error, self.path) from error

    def close(self) -> None:
        """Close now; closing twice is allowed."""
        fd = self._fd
        if fd >= 0:
            self._fd = -1
            self._close_probe()
            self._open_descriptors.discard(fd)
            os.close(fd)


class LocalDisk:
    """A `Disk` on a directory of the local file system."""

    __slots__ = ("_open_descriptors", "_root")

    def __init__(self, root: str | Path) -> None:
        self._root = str(Path(root).absolute())
        self._open_descriptors: set[int] = set()
        if not Path(self._root).is_dir():
            Path(self._root).mkdir(mode=_MODE_DIR, parents=True, exist_ok=True)
        _start_closing_thread()

    @property
    def root(self) -> str:
        """Absolute path of the root, for messages and for tools that read the files."""
        return self._root

    @property
    def open_files(self) -> int:
        """Return how many files are open now."""
        return len(self._open_descriptors)

    def _path(self, path: str) -> str:
        return f"{self._root}/{path}" if path else self._root

    def open(self, path: str, *, create: bool = False) -> LocalFile:
        """Open for reading and appending. Raises FileNotFoundError unless `create`."""
        flags = os.O_RDWR | os.O_CLOEXEC
        if create:
            flags |= os.O_CREAT
        try:
            return LocalFile(os.open(self._path(path), flags, _MODE_FILE), path, self._open_descriptors)
        except FileNotFoundError:
            raise
        except OSError as error:
            raise _disk_error(error, path) from error

    def is_cached(self, path: str) -> bool:
        """See `disk.Disk.is_cached`."""
        return system.is_name_cached(self._path(path))

    def load(self, path: str, offset: int, length: int) -> None:
        """See `disk.Disk.load`."""
        with closing(self.open(path)) as file:
            if length:
                system.advise_read(file.fileno(), offset, length)
                file.pread(length, offset)

    def exists(self, path: str) -> bool:
        """Return whether a file or directory exists at `path`."""
        return os.path.lexists(self._path(path))

    def listdir(self, path: str) -> list[str]:
        """Return the sorted names in a directory. Raises FileNotFoundError."""
        try:
            return sorted(os.listdir(self._path(path)))
        except FileNotFoundError:
            raise
        except OSError as error:
            raise _disk_error(error, path) from error

    def makedirs(self, path: str) -> None:
        """Create a directory and its parents."""
        try:
            os.makedirs(self._path(path), mode=_MODE_DIR, exist_ok=True)
        except OSError as error:
            raise _disk_error(error, path) from error

    def rename(self, source: str, target: str) -> None:
        """Atomically rename a file or directory."""
        try:
            os.rename(self._path(source), self._path(target))
        except FileNotFoundError:
            raise
        except OSError as error:
            raise _disk_error(error, source) from error

    def remove(self, path: str) -> None:
        """Remove a file if it exists."""
        try:
            os.unlink(self._path(path))
        except FileNotFoundError:
            pass
        except OSError as error:
            raise _disk_error(error, path) from error

    def gradual_removal(self, path: str) -> Callable[[], None]:
        """See `disk.Disk.gradual_removal`."""
        pause_until_s = time.monotonic() + _MAX_REMOVAL_DELAY_S

        def remove() -> None:
            shrink(self._path(path), pause_until_s)
            self.remove(path)

        return remove

    def remove_tree(self, path: str) -> None:
        """Remove a directory and its contents if it exists."""
        try:
            shutil.rmtree(self._path(path))
        except FileNotFoundError:
            pass
        except OSError as error:
            raise _disk_error(error, path) from error

    def sync_dir(self, path: str) -> None:
        """Make the names in a directory durable."""
        try:
            fd = os.open(self._path(path), os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                sync_file(fd)
            finally:
                os.close(fd)
        except OSError as error:
            raise _disk_error(error, path) from error

    def is_system_disk(self) -> bool:
        """See `disk.Disk.is_system_disk`."""
        try:
            return Path(self._root).stat().st_dev == Path("/").stat().st_dev
        except OSError as error:
            raise _disk_error(error, self._root) from error

    def sync_all(self) -> None:
        """Make all contents and names on the file system durable."""
        try:
            fd = os.open(self._root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                system.sync_file_system(fd)
            finally:
                os.close(fd)
        except OSError as error:
            raise _disk_error(error, self._root) from error

    def read_bytes(self, path: str) -> bytes:
        """Return the contents of a small file. Raises FileNotFoundError."""
        try:
            with open(self._path(path), "rb") as file:
                return file.read()
        except FileNotFoundError:
            raise
        except OSError as error:
            raise _disk_error(error, path) from error

    def write_atomic(self, path: str, data: bytes) -> None:
        """Replace a small file durably."""
        temporary = f"{path}.tmp"
        file = self.open(temporary, create=True)
        try:
            file.truncate(0)
            file.append([data])
            file.datasync()
        except OSError:
            with contextlib.suppress(OSError):  # a partial file would keep the last free space
                self.remove(temporary)
            raise
        finally:
            file.close()
        self.rename(temporary, path)
        directory, _, _ = path.rpartition("/")
        self.sync_dir(directory)

    def free_bytes(self) -> int:
        """Return the available space in bytes."""
        status = os.statvfs(self._root)
        return status.f_bavail * status.f_frsize

    def total_bytes(self) -> int:
        """Return the size of the file system."""
        status = os.statvfs(self._root)
        return status.f_blocks * status.f_frsize

    def inodes(self) -> Inodes | None:
        """See `disk.Disk.inodes`."""
        status = os.statvfs(self._root)
        free, total = status.f_ffree, status.f_files
        # A file system without a limit reports a total of 0, or an impossible number of free inodes.
        if total <= 0 or not 0 <= free <= total:
            return None
        return Inodes(free, total - free, total)
