"""The open files of all logs of one manager, bounded: thousands of partitions share a few hundred descriptors.

Two kinds count together against `max_open_files`:

- files that are read, or written once in a while (sealed segments, indexes, partitions where nobody writes): the longest
  unused one is dropped;
- active segments that keep their file for appends (`lend`). When there are too many of them, one that got nothing since it
  was last looked at lets go of its file, and opens it again for its next append. Only a sixteenth of all is always left
  for the first kind: partitions that are written in turn all miss their files as soon as there is one too few.

A file that is dropped while a response still sends from it stays open until that response lets go (see `disk.File`), so
nothing is closed explicitly. While such responses hold too many, others get no further files (`open_to_send`): what is
left belongs to writes.

Files are opened by threads, too, while they open more logs (hence the lock). `lend` is for the event loop's thread only:
whoever is asked to let go must not be writing at that moment.
"""

from __future__ import annotations

import errno
import logging
import sys
import threading
from collections import OrderedDict
from typing import TYPE_CHECKING, Protocol

from strandline_broker.seams.disk import DiskError, lacks_descriptors

if TYPE_CHECKING:
    from strandline_broker.seams.disk import Disk, File

logger = logging.getLogger(__name__)

DEFAULT_MAX_OPEN_FILES = 256
# Some more are open for moments: sealed ones until they are synced, small ones that are replaced.
_UNSYNCED_FILES = 64


class Writer(Protocol):
    """An active segment that keeps its file open; `size` grows with every append."""

    size: int

    def release(self) -> None:
        """Let go of the file."""
        ...


class FileCache:
    """Opens files by their paths, and keeps no more of them open than `max_open_files`."""

    __slots__ = ("_files", "_lock", "_most_open", "_newest", "_writers", "disk", "max_open_files")

    def __init__(
        self, disk: Disk, max_open_files: int = DEFAULT_MAX_OPEN_FILES, *, whole_disk: bool = False
    ) -> None:
        """`whole_disk`: there is no other cache of this disk. Only then it is known how many files answers hold."""
        assert max_open_files >= 1
        self._most_open = max_open_files + _UNSYNCED_FILES if whole_disk else sys.maxsize
        self.disk = disk
        self.max_open_files = max_open_files
        self._files: OrderedDict[str, File] = OrderedDict()
        # Oldest look first, with the size that was seen. The newest is looked at again once it wrote what it came for.
        # Not a dict, which looks through all that was taken from its front to find its first entry.
        self._writers: OrderedDict[Writer, int] = OrderedDict()
        self._newest: Writer | None = None
        self._lock = threading.Lock()

    def __len__(self) -> int:
        return len(self._files) + len(self._writers)

    def open(self, path: str, *, create: bool = False) -> File:
        """Return the open file, opening it if need be. Raises FileNotFoundError, DiskError."""
        with self._lock:
            file = self._files.get(path)
            if file is not None:
                self._files.move_to_end(path)
                return file
            file = self._open(path, create=create)
            self._files[path] = file
            self._shrink(self.max_open_files - len(self._writers))
            return file

    def _open(self, path: str, *, create: bool = False) -> File:
        try:
            return self.disk.open(path, create=create)
        except DiskError as error:
            if not lacks_descriptors(error):
                raise
            self._files.clear()  # whoever needs them opens them again
            return self.disk.open(path, create=create)

    def open_apart(self, path: str) -> File:
        """Open a file for a segment that keeps it, in place of the one here. Raises FileNotFoundError, DiskError."""
        with self._lock:
            self._files.pop(path, None)
            return self._open(path)

    def open_to_send(self, path: str) -> File:
        """As `open`, for an answer that holds the file until it is sent.

        Raises DiskError(EMFILE) while answers hold as many files as logs may have.
        """
        if self.disk.open_files > self._most_open and path not in self._files:
            with self._lock:
                self._shrink(0)
            if self.disk.open_files > self._most_open:
                raise DiskError(errno.EMFILE, "slow readers hold as many files as logs may have", path)
        return self.open(path)

    def to_sync(self, file: File) -> File | ClosedFile:
        """Return what syncs `file` later: itself, or its name while many are open. Thousands of logs may roll at once."""
        return ClosedFile(self.disk, file.path) if self.disk.open_files > self.max_open_files else file

    def forget(self, path: str) -> None:
        """Drop a file that was removed, renamed, or is now held by its segment."""
        with self._lock:
            self._files.pop(path, None)

    def forget_directory(self, directory: str) -> None:
        """Drop all files of a directory, so that a later log with the same path does not get them."""
        prefix = f"{directory}/"
        with self._lock:
            for path in [path for path in self._files if path.startswith(prefix)]:
                del self._files[path]

    def lend(self, writer: Writer) -> None:
        """Take note that `writer` is about to keep its file open. If there are too many, others let go of theirs."""
        most = max(1, self.max_open_files * 15 // 16)
        while (idle := self._take_idle_writer(most)) is not None:
            try:
                idle.release()
            except OSError as error:
                logger.warning("blocks reserved for %r are not given back: %s", idle, error)
        with self._lock:
            self._writers[writer] = writer.size
            self._newest = writer
            self._shrink(self.max_open_files - len(self._writers))

    def _take_idle_writer(self, most: int) -> Writer | None:
        """Return who is to let go of its file before one more keeps its own; None while there are fewer than `most`."""
        with self._lock:
            writers = self._writers
            if self._newest is not None and self._newest in writers:
                writers[self._newest] = self._newest.size
            while len(writers) >= most:
                writer, seen = writers.popitem(last=False)
                if writer.size == seen:
                    return writer
                writers[writer] = writer.size  # it was used: asked again when all others have been
        return None

    def returned(self, writer: Writer) -> None:
        """Take note that `writer` keeps its file no more."""
        with self._lock:
            self._writers.pop(writer, None)

    def _shrink(self, count: int) -> None:
        while len(self._files) > max(1, count):
            self._files.popitem(last=False)


class ClosedFile:
    """A file that was written to and is not open any more; it is opened for as long as its sync takes."""

    __slots__ = ("_disk", "path")

    def __init__(self, disk: Disk, path: str) -> None:
        self._disk = disk
        self.path = path

    def datasync(self) -> None:
        """Make contents and size durable. Blocks. Raises DiskError.

        A write that the kernel failed since the file was closed is reported here: Linux keeps it for whoever opens the file
        next. A file that is gone was removed by its log, which needs it no more.
        """
        try:
            file = self._disk.open(self.path)
        except FileNotFoundError:
            return
        try:
            file.datasync()
        finally:
            file.close()
