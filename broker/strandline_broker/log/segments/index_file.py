"""The storage that all indexes of a segment share: fixed-size entries in a file, followed by a buffer in memory.

The event loop adds index entries, but it must not wait for the disk. A new entry therefore goes into a buffer, and a
thread writes it later, as a *step* in the log's queue of file changes (see `changes.py`):

    entry number:  0 ........... _stored ............ len(index)
                   |  in the file  |  in `_tail`  |

An entry leaves the buffer only after its write has succeeded, so lookups never wait for a write, and a failed write
loses nothing. The subclasses in `indexes.py` and `transactions.py` define the entries and the lookups.
"""

import logging
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, ClassVar

from strandline_broker.log.disk.files import ClosedFile, FileCache, write_end

if TYPE_CHECKING:
    import struct
    from collections.abc import Iterator, Sequence

    from strandline_broker.log.disk.changes import FileChanges
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)


class IndexFile[Entry: tuple[int, ...]]:
    """The first `_stored` entries are in the file, and the others are in `_tail`."""

    __slots__ = (
        "_changes",
        "_cuts",
        "_files",
        "_is_rebuilding",
        "_pending_writes",
        "_stored",
        "_tail",
        "path",
        "write_failed",
    )

    entry_format: ClassVar[struct.Struct]

    def __init__(self, files: FileCache, changes: FileChanges, path: str) -> None:
        self._files = files
        self._changes = changes
        self.path = path
        self._stored = 0
        self._tail: list[Entry] = []
        # The number of unfinished writes.
        self._pending_writes = 0
        # Counts truncations. A write that was queued before a truncation may contain removed entries, so it compares this
        # number when it finishes, and leaves `_stored` alone if the number has changed.
        self._cuts = 0
        # True inside `rebuilding`, where entries must stay in the buffer.
        self._is_rebuilding = False
        self.write_failed = False
        """Whether the last write failed. The writing thread sets it, so that later steps can read it."""

    def __len__(self) -> int:
        return self._stored + len(self._tail)

    @property
    def is_unwritten(self) -> bool:
        """Whether the last write is unfinished or has failed."""
        return self._pending_writes > 0 or self.write_failed

    def _encode(self, entries: Sequence[Entry]) -> bytes:
        pack = self.entry_format.pack
        return b"".join([pack(*entry) for entry in entries])

    def flush(self) -> ClosedFile | None:
        """Queue a write of all buffered entries, and return the file that the caller must sync after that write.

        During recovery and shutdown, the queue is *inline*, which means that the write happens at once. The result is
        None if such a write has failed.
        """
        is_accepted = self._write(len(self._tail))
        return ClosedFile(self._files.disk, self.path) if is_accepted else None

    @contextmanager
    def rebuilding(self) -> Iterator[None]:
        """Buffer the entries that the block adds to an empty index, and then write all of them or none.

        Nothing is written if the block raises an exception.
        """
        assert not len(self), "the index was cleared"
        self._is_rebuilding = True
        try:
            yield
        finally:
            self._is_rebuilding = False
        self._write(len(self._tail), whole=True)

    def _spill(self, count: int) -> None:
        """Write the oldest `count` buffered entries, unless a write or a rebuild is in progress."""
        if not (self._pending_writes or self._is_rebuilding):
            self._write(count)

    def _write(self, count: int, *, whole: bool = False) -> bool:
        """Add a step that writes the oldest `count` buffered entries. Return False if an inline write failed.

        With `whole`, the file must be empty, and a crash leaves all entries or an invalid file.
        """
        disk, path, cuts_before = self._files.disk, self.path, self._cuts
        position = self._stored * self.entry_format.size
        data = self._encode(self._tail[:count])
        stored_after = self._stored + count

        def write() -> None:
            has_failed = True
            try:
                if whole:
                    _write_whole(disk, path, data)
                else:
                    write_end(disk, path, position, data)
                has_failed = False
            except OSError:
                self._mark_incomplete(path)
                raise
            finally:
                self.write_failed = has_failed

        def done() -> None:
            self._pending_writes -= 1
            self._files.evict(path)  # the cached file has the former size
            if cuts_before == self._cuts:
                del self._tail[: stored_after - self._stored]
                self._stored = stored_after

        def failed(error: OSError) -> None:
            self._pending_writes -= 1
            logger.warning(
                "%s: cannot write the index, keeping its entries in memory (%d): %s", path, count, error
            )

        self._pending_writes += 1
        return self._changes.add(write, done, failed, background=True) is None

    def _mark_incomplete(self, path: str) -> None:
        """Make recovery reject the file, because a failed write has left it without some entries. Blocks.

        This default does nothing, which suits an index whose missing entries recovery restores by replaying the log.
        """

    def _cut(self, count: int) -> bool:
        """Keep the first `count` entries, and return whether the file changes. Raises DiskError."""
        changes_file = count < self._stored or self._pending_writes > 0
        del self._tail[max(count - self._stored, 0) :]
        self._stored = min(self._stored, count)
        if changes_file:
            self._truncate_file()
        return changes_file

    def _truncate_file(self) -> None:
        """Remove everything after the stored entries from the file, if the file exists. Raises DiskError."""
        disk, path, length = self._files.disk, self.path, self._stored * self.entry_format.size

        def truncate() -> None:
            try:
                file = disk.open(path)
            except FileNotFoundError:
                return
            try:
                if file.size() > length:
                    file.truncate(length)
            finally:
                file.close()

        self._cuts += 1
        self._changes.add(truncate, lambda: self._files.evict(path))


def _write_whole(disk: Disk, path: str, data: bytes) -> None:
    """Fill an empty file so that a crash cannot leave a valid part of `data`. Blocks. Raises DiskError.

    The file has one extra byte until the data is durable, and an index that ends inside an entry is rejected on loading.
    """
    with closing(disk.open(path, create=True)) as file:
        file.truncate(len(data) + 1)
        file.datasync()
        file.pwrite(data, 0)
        file.datasync()
        file.truncate(len(data))
