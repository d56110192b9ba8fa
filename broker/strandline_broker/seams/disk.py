"""The file operations that a broker needs, and their durability guarantees.

This module is a *seam*: an interface behind which tests can replace the real world. A broker accesses files only
through `Disk` and `File`.

`LocalDisk` is the production implementation. The simulator's `SimDisk` can lose any unsynced write, creation, rename or
deletion in a crash, like a power failure.

The durability contract is the weakest that POSIX allows:

- Written bytes are durable once `datasync` of their file has returned.
- A created, renamed or removed *name* is durable once `sync_dir` of its directory has returned.
- `sync_all` does both for everything on the disk.
- There is no other ordering. A crash may keep any subset of the unsynced changes, and may tear writes.

The event loop may open existing files, read them and append to them. Only threads may create, preallocate, rename,
truncate, sync or delete (docs/design/log.md#the-event-loop-never-waits-for-the-disk). `SimDisk` fails the test in which a
broker's event loop makes such a call. `log.disk.cold_reads` uses `is_cached` and `load`, so that the event loop reads
only what is in memory.
"""

import errno
from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from mypy_extensions import mypyc_attr

from strandline_protocol.file_range import SendableFile

Buffer = bytes | bytearray | memoryview
OUT_OF_SPACE_ERRNOS = (errno.ENOSPC, errno.EDQUOT)


@mypyc_attr(native_class=False)
class DiskError(OSError):
    """A disk operation failed. `errno` gives the cause, such as ENOSPC for a full disk."""


class Inodes(NamedTuple):
    """The inodes of a file system. Each file and each directory needs one."""

    free: int
    used: int
    total: int


def is_out_of_space(error: BaseException) -> bool:
    """Return whether the error reports a full disk or an exhausted disk quota."""
    return isinstance(error, OSError) and error.errno in OUT_OF_SPACE_ERRNOS


def is_out_of_descriptors(error: OSError) -> bool:
    """Return whether the error is a shortage of file descriptors, which is temporary and not a disk failure."""
    return error.errno in (errno.EMFILE, errno.ENFILE)


class File(SendableFile, Protocol):
    """An open file.

    The descriptor is closed when the last reference is dropped, so a response can finish sending from a deleted segment.
    """

    def size(self) -> int:
        """Return the current length in bytes."""
        ...

    def modified_ms(self) -> int:
        """Return the wall-clock time of the last write, or a later time."""
        ...

    def append(self, buffers: Sequence[Buffer]) -> int:
        """Append all `buffers`, with one system call if possible, and return the number of bytes written.

        Raises DiskError, in which case `size()` shows how much was written.
        """
        ...

    def pwrite(self, data: Buffer, offset: int) -> None:
        """Overwrite bytes in place (index files, preallocated headers)."""
        ...

    def pwrite_durably(self, data: bytes, offset: int) -> None:
        """Overwrite existing bytes, and make at least those durable. Blocks. Raises DiskError."""
        ...

    def truncate(self, length: int) -> None:
        """Truncate the file to `length` bytes. The change is durable after `datasync`."""
        ...

    def allocate(self, length: int) -> None:
        """Reserve blocks up to `length` bytes without changing the size; best effort."""
        ...

    def start_writing(self) -> None:
        """Begin to write the changed contents; best effort. This promises nothing, and leaves errors to `datasync`."""
        ...

    def datasync(self) -> None:
        """Make contents and size durable. Blocks; call it from a thread. Raises DiskError."""
        ...

    def close(self) -> None:
        """Close now; using the file afterwards is an error."""
        ...


class Disk(Protocol):
    """A file system under one root. Paths are `/`-separated and relative to the root."""

    @property
    def open_files(self) -> int:
        """Return the number of files that are currently open on this disk."""
        ...

    def open(self, path: str, *, create: bool = False) -> File:
        """Open for reading and appending. Raises FileNotFoundError unless `create`."""
        ...

    def is_cached(self, path: str) -> bool:
        """Return whether opening a file is known not to wait for the disk."""
        ...

    def load(self, path: str, offset: int, length: int) -> None:
        """Bring a file's name and a range of it into the kernel's caches. Blocks. Raises FileNotFoundError, DiskError."""
        ...

    def exists(self, path: str) -> bool:
        """Return whether a file or directory exists at `path`."""
        ...

    def listdir(self, path: str) -> list[str]:
        """Return the sorted names in a directory. Raises FileNotFoundError."""
        ...

    def makedirs(self, path: str) -> None:
        """Create a directory and its parents; not an error if it exists. Durable after `sync_dir` of each parent."""
        ...

    def rename(self, source: str, target: str) -> None:
        """Atomically rename a file or directory, replacing any file at `target`."""
        ...

    def remove(self, path: str) -> None:
        """Remove a file if it exists."""
        ...

    def gradual_removal(self, path: str) -> Callable[[], None]:
        """Return a blocking job that removes a file, for the caller to run in a thread.

        Freeing all blocks of a large file at once can delay the syncs of other files, so the job frees them in steps.
        Files that are open stay readable. The caller must not open the file again, and a crash may leave any prefix of
        it.
        """
        ...

    def remove_tree(self, path: str) -> None:
        """Remove a directory and its contents if it exists."""
        ...

    def sync_dir(self, path: str) -> None:
        """Make the names in a directory durable. Raises DiskError."""
        ...

    def is_system_disk(self) -> bool:
        """Return whether the root is on the root file system, which other programs share, instead of a volume."""
        ...

    def sync_all(self) -> None:
        """Make all contents and names on the file system durable. Raises DiskError."""
        ...

    def read_bytes(self, path: str) -> bytes:
        """Return the contents of a small file. Raises FileNotFoundError."""
        ...

    def write_atomic(self, path: str, data: bytes) -> None:
        """Replace a small file durably: write a temporary file, sync it, rename it, sync the directory."""
        ...

    def free_bytes(self) -> int:
        """Return the available space in bytes."""
        ...

    def total_bytes(self) -> int:
        """Return the size of the file system."""
        ...

    def inodes(self) -> Inodes | None:
        """Return the inodes of the file system, or None if it does not limit the number of files."""
        ...
