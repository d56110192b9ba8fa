"""A bounded cache of open files, which lets thousands of partitions share a few hundred file descriptors.

Every segment has a log file and several indexes, so a broker has far more files than it may keep open. Logs therefore
refer to their files by path, and get an open file from a `FileCache` when they need one.

Two kinds of files count against `max_open_files`:

- Files that are read or rarely written (sealed segments, indexes, idle partitions). The least recently used one is evicted.
- Files that active segments hold for appends (`add_writer`). When there are too many, a segment that has not grown since
  the last check releases its file and reopens it for its next append.

The second kind, the *writers*, may use fifteen sixteenths of the limit. They get so much because a shortage of even one
descriptor makes every append reopen its file when partitions are written round-robin.

Most sealed segments are read once, for their upload. `mark_idle` and `evict_idle` drop the files that are no longer used,
because the cache would otherwise fill up within hours, and then treat every roll as a shortage of descriptors.

Files are never closed explicitly, because a response may still be sending from an evicted file (see `disk.File`). While
responses hold too many files, `open_to_send` fails, so that descriptors remain for writes.

The cache has a lock because threads use it when they open logs. The lock is not held while a file is opened, so the event
loop never waits for such a thread. Only the event loop may call `add_writer`, because a segment must not be writing when it
is told to release its file.

A file whose rename is still queued is known by its new path. `expect_rename` makes the cache find it in the meantime.
"""

import errno
import sys
import threading
from collections import OrderedDict
from contextlib import suppress
from typing import Final, Protocol

from strandline_broker.log.disk.cold_reads import ColdReads
from strandline_broker.seams.disk import Disk, DiskError, File, is_out_of_descriptors

DEFAULT_MAX_OPEN_FILES: Final = 256
# Allowance for files that are open briefly: sealed segments until their sync, and small files during replacement.
_UNSYNCED_FILES: Final = 64


class Writer(Protocol):
    """An active segment that keeps its file open; `size` grows with every append."""

    size: int

    def release(self) -> None:
        """Release the file."""
        ...


class FileCache:
    """Opens files by path and keeps at most `max_open_files` of them open."""

    __slots__ = (
        "_evictions",
        "_files",
        "_former_paths",
        "_idle_paths",
        "_lock",
        "_newest_writer",
        "_pinned",
        "_send_limit",
        "_writers",
        "cold_reads",
        "disk",
        "max_open_files",
    )

    def __init__(
        self, disk: Disk, max_open_files: int = DEFAULT_MAX_OPEN_FILES, *, whole_disk: bool = False
    ) -> None:
        """Set `whole_disk` if this is the disk's only cache. Only then can it count the files that responses hold."""
        assert max_open_files >= 1
        # While the disk has more open files than this, `open_to_send` opens no further file.
        self._send_limit = max_open_files + _UNSYNCED_FILES if whole_disk else sys.maxsize
        self.disk = disk
        self.cold_reads = ColdReads(disk)
        self.max_open_files = max_open_files
        # The cached files by path, least recently used first.
        self._files: OrderedDict[str, File] = OrderedDict()
        # The paths that were cached at the last `mark_idle`, and have not been opened since.
        self._idle_paths: set[str] = set()
        # Maps writers to their size at the last check, least recently checked first. A plain dict would be slow,
        # because finding its first entry scans all the slots that were deleted from the front.
        self._writers: OrderedDict[Writer, int] = OrderedDict()
        # A writer is added just before it appends. That first append must not count as a sign that the writer is still in
        # use, so `_take_idle_writer` records the size of the most recently added writer again.
        self._newest_writer: Writer | None = None
        # The writers that must not be told to release their files.
        self._pinned: set[Writer] = set()
        self._lock = threading.Lock()
        # Lets `open` notice an eviction that happened while it did not hold the lock.
        self._evictions = 0
        # Maps the target of each queued rename to the path that the file may still have.
        self._former_paths: dict[str, str] = {}

    def __len__(self) -> int:
        return len(self._files) + len(self._writers)

    def open(self, path: str) -> File:
        """Return the cached file, opening it if necessary. Raises FileNotFoundError, DiskError."""
        with self._lock:
            self._idle_paths.discard(path)
            file = self._files.get(path)
            if file is not None:
                self._files.move_to_end(path)
                return file
            evictions = self._evictions
        file = self._open(path)
        with self._lock:
            if evictions == self._evictions:  # otherwise the path may belong to another file by now
                self._files[path] = file
                self._evict_down_to(self.max_open_files - len(self._writers))
        return file

    def require_name(self, path: str) -> None:
        """Check that opening `path` will not block the event loop.

        Opening a file waits for the disk if the kernel has not cached its directory entry. In that case, a caller inside
        `with cold_reads:` gets ColdRead and retries later (see `cold_reads.py`). Raises DiskError.
        """
        if path not in self._files and self.cold_reads.must_not_wait:
            former = self._former_paths.get(path)
            if former is not None:
                self.cold_reads.require_name(former)
            self.cold_reads.require_name(path)

    def read(self, path: str, length: int, offset: int) -> bytes:
        """Read up to `length` bytes of a file. Raises ColdRead, FileNotFoundError, DiskError."""
        self.require_name(path)
        file = self.open(path)
        if self.cold_reads.must_not_wait:
            self.cold_reads.require_range(file, offset, length)
        return file.pread(length, offset)

    def _open(self, path: str) -> File:
        """Open a file. If the process has run out of descriptors, empty the cache and try once more."""
        try:
            return self._open_by_either_path(path)
        except DiskError as error:
            if not is_out_of_descriptors(error):
                raise
            with self._lock:
                self._files.clear()  # they are reopened on demand
            return self._open_by_either_path(path)

    def _open_by_either_path(self, path: str) -> File:
        # Try the former path first, because the rename may happen between the two attempts.
        former = self._former_paths.get(path)
        if former is not None:
            with suppress(FileNotFoundError):
                file = self.disk.open(former)
                file.path = path
                return file
        return self.disk.open(path)

    def open_uncached(self, path: str) -> File:
        """Open a file that its segment will hold, and evict the cached one. Raises FileNotFoundError, DiskError."""
        self.evict(path)
        return self._open(path)

    def expect_rename(self, source: str, target: str) -> None:
        """Make a file available under the path `target` although a thread has yet to rename it from `source`.

        `open(target)` tries both paths until the caller calls `end_rename` or `forget`.
        """
        self._former_paths[target] = source
        self.forget(source)
        self.evict(target)

    def end_rename(self, source: str, target: str) -> None:
        """Record that an expected rename has happened."""
        if self._former_paths.get(target) == source:
            del self._former_paths[target]

    def open_to_send(self, path: str) -> File:
        """Like `open`, for a response that holds the file until it is sent.

        Raises DiskError(EMFILE) while responses hold too many files.
        """
        if self.disk.open_files > self._send_limit and path not in self._files:
            with self._lock:
                while self.disk.open_files > self._send_limit and len(self._files) > 1:
                    self._files.popitem(last=False)
            if self.disk.open_files > self._send_limit:
                raise DiskError(errno.EMFILE, "responses to slow consumers hold too many open files", path)
        return self.open(path)

    def to_sync(self, file: File | ClosedFile) -> File | ClosedFile:
        """Return the object that the caller should keep in order to sync `file` later.

        Normally that is `file` itself, which then stays open until the sync. Many logs may roll at once, however, so if
        too many files are open, the result is a `ClosedFile`, which needs no descriptor while it waits.
        """
        return ClosedFile(self.disk, file.path) if self.disk.open_files > self.max_open_files else file

    def evict(self, path: str) -> None:
        """Drop the cached file, so that the next `open` opens it again."""
        with self._lock:
            self._evictions += 1
            self._files.pop(path, None)

    def mark_idle(self) -> None:
        """Regard each cached file as idle until it is opened again."""
        with self._lock:
            self._idle_paths = set(self._files)

    def evict_idle(self, max_count: int) -> bool:
        """Drop up to `max_count` idle files, and return whether more may remain."""
        with self._lock:
            for _ in range(max_count):
                least_recent = next(iter(self._files), "")
                if least_recent not in self._idle_paths:
                    return False
                del self._files[least_recent]
        return True

    def forget(self, path: str) -> None:
        """Drop a file that is removed or renamed."""
        self._former_paths.pop(path, None)
        self.evict(path)

    def forget_directory(self, directory: str) -> None:
        """Drop all files of a directory, so that a later log with the same path does not get them."""
        prefix = f"{directory}/"
        with self._lock:
            for path in [path for path in self._files if path.startswith(prefix)]:
                del self._files[path]

    @property
    def _max_writers(self) -> int:
        return max(1, self.max_open_files * 15 // 16)

    def pin(self, writer: Writer) -> bool:
        """Let a writer keep its file until `unpin`. Return False if that would leave too few files for other writers."""
        if len(self._pinned) >= self._max_writers * 3 // 4:
            return False
        self._pinned.add(writer)
        return True

    def unpin(self, writer: Writer) -> None:
        """End the effect of `pin`."""
        self._pinned.discard(writer)

    def add_writer(self, writer: Writer) -> None:
        """Register a writer that is about to hold its file. If there are too many, idle writers release theirs."""
        while True:
            idle = self._take_idle_writer(self._max_writers)
            if idle is None:
                break
            idle.release()
        with self._lock:
            self._writers[writer] = writer.size
            self._newest_writer = writer
            self._evict_down_to(self.max_open_files - len(self._writers))

    def _take_idle_writer(self, max_writers: int) -> Writer | None:
        """Remove and return an idle writer, or return None if there are fewer than `max_writers` writers.

        A writer is idle if its size has not changed since the last check. The loop ends even if all writers are busy,
        because it records each new size, no writer appends while the loop runs, and some writers are not pinned.
        """
        with self._lock:
            writers = self._writers
            if self._newest_writer is not None and self._newest_writer in writers:
                writers[self._newest_writer] = self._newest_writer.size
            while len(writers) >= max_writers:
                writer, checked_size = writers.popitem(last=False)
                if writer.size == checked_size and writer not in self._pinned:
                    return writer
                writers[writer] = writer.size  # still in use, so move it to the end of the queue
        return None

    def remove_writer(self, writer: Writer) -> None:
        """Unregister a writer that no longer holds its file."""
        with self._lock:
            self._writers.pop(writer, None)

    def _evict_down_to(self, count: int) -> None:
        """Evict the least recently used files until `count` remain, but keep at least one. Hold the lock."""
        while len(self._files) > max(1, count):
            self._files.popitem(last=False)


def write_file(disk: Disk, path: str, data: bytes) -> None:
    """Create or overwrite a file, without a sync. Blocks. Raises DiskError."""
    file = disk.open(path, create=True)
    try:
        if file.size():
            file.truncate(0)
        if data:
            file.append([data])
    finally:
        file.close()


def write_end(disk: Disk, path: str, position: int, data: bytes) -> None:
    """Make a file end with `data` at `position`. Blocks. Raises DiskError."""
    file = disk.open(path, create=True)
    try:
        if file.size() != position:
            # Overwrite before truncating, because readers may be using the earlier bytes, and the file keeps its blocks.
            file.pwrite(data, position)
            file.truncate(position + len(data))
        elif data:
            file.append([data])
    finally:
        file.close()


class ClosedFile:
    """A closed file with unsynced writes. It is reopened only for the duration of its sync."""

    __slots__ = ("_disk", "path")

    def __init__(self, disk: Disk, path: str) -> None:
        self._disk = disk
        self.path = path

    def datasync(self) -> None:
        """Make contents and size durable. Blocks. Raises DiskError.

        A writeback error that occurred after the file was closed is reported here, because Linux keeps it for the next
        descriptor. A missing file was removed by its log and needs no sync.
        """
        try:
            file = self._disk.open(self.path)
        except FileNotFoundError:
            return
        try:
            file.datasync()
        finally:
            file.close()
