"""Wraps the system calls that not every operating system has, so that callers need no platform checks.

Brokers run on Linux in production, but also on other systems, such as macOS, during development. Where a call is
missing, its wrapper uses a slower method, skips an optimization, or gives the cautious result. For example,
`is_name_cached` then returns False, and the caller opens the file in a thread. Calls that Python does not expose go
through `ctypes`.

Features are detected one by one, because sandboxes, old kernels and some builds of Python lack them on Linux too.
`strandline_tiered.stores.file_sync` has the sync of one file. `make test-portable` runs the fallbacks.
"""

import ctypes
import errno
import fcntl
import mmap
import os
import select
import signal
import socket
import struct
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from ctypes import c_char_p, c_int, c_int64, c_long, c_size_t, c_void_p
from functools import cache
from pathlib import Path
from typing import Any, Final

from strandline_tiered.stores.file_sync import sync_file

_libc = ctypes.CDLL(None, use_errno=True)


def _c_function(name: str, result: type, *arguments: type) -> Any:
    """Return a function of the C library with these C types for its result and arguments, or None if it is missing."""
    function = getattr(_libc, name, None)
    if function is not None:
        function.restype, function.argtypes = result, arguments
    return function


# -- the page cache ------------------------------------------------------------------------------------------

_mmap = _c_function("mmap", c_void_p, c_void_p, c_size_t, c_int, c_int, c_int, c_int64)
_munmap = _c_function("munmap", c_int, c_void_p, c_size_t)
_mincore = _c_function("mincore", c_int, c_void_p, c_size_t, c_char_p)
_syscall = _c_function("syscall", c_long, c_long, c_long, c_char_p, c_char_p, c_size_t)
_MAP_FAILED: Final = c_void_p(-1).value
_MIN_MAPPED_BYTES: Final = 1 << 20
# A table for `bytes.translate`. `mincore` reports a byte per page, whose lowest bit is set if the page is in memory.
_LOWEST_BIT: Final = bytes(value & 1 for value in range(256))
_FADV_WILLNEED: Final = getattr(os, "POSIX_FADV_WILLNEED", 0)
# The number of Linux's system call openat2(2), and constants for its arguments.
_OPENAT2: Final = 437
_AT_FDCWD: Final = -100
_RESOLVE_CACHED: Final = 0x20


class PageProbe:
    """Reports which parts of an open file are in the page cache, so that the event loop can avoid waiting for the disk.

    The system call mincore(2) reports this only for mapped memory. The probe therefore maps the file, but never
    accesses the mapping. A read with `RWF_NOWAIT` is no substitute, because it copies the bytes, and because its
    readahead waits while the disk's queue is full.
    """

    __slots__ = ("_address", "_fd", "_mapped_bytes")

    def __init__(self, fd: int) -> None:
        self._fd = fd
        # The mapping starts at the beginning of the file. There is none while `_mapped_bytes` is 0.
        self._address = 0
        self._mapped_bytes = 0

    def is_cached(self, start: int, end: int) -> bool:
        """Return whether all of `[start, end)` is known to be in memory."""
        if _mincore is None:
            return False
        if end > self._mapped_bytes:
            # Map twice as much as needed, so that a growing file rarely needs a new mapping.
            self.close()
            size = max(2 * end, _MIN_MAPPED_BYTES)
            address = _mmap(None, size, mmap.PROT_READ, mmap.MAP_SHARED, self._fd, 0)
            if address == _MAP_FAILED:
                return False
            self._address, self._mapped_bytes = address, size
        start -= start % mmap.PAGESIZE  # mincore requires an address at the start of a page
        page_count = (end - start - 1) // mmap.PAGESIZE + 1  # rounded up
        pages = (ctypes.c_char * page_count)()
        if _mincore(self._address + start, end - start, pages) != 0:
            return False
        return 0 not in pages.raw.translate(_LOWEST_BIT)

    def close(self) -> None:
        """Remove the mapping, which would keep the file open."""
        size, self._mapped_bytes = self._mapped_bytes, 0
        if size:
            _munmap(self._address, size)


def is_name_cached(path: str) -> bool:
    """Return whether opening `path` is known to read no directory or inode from the disk."""
    # The call's number is valid only on Linux, which `O_PATH` identifies.
    if _syscall is None or not hasattr(os, "O_PATH"):
        return False
    # `struct open_how` has flags, a mode and resolve flags. With RESOLVE_CACHED, the call fails instead of reading.
    how = struct.pack("3Q", os.O_PATH | os.O_CLOEXEC, 0, _RESOLVE_CACHED)
    fd = _syscall(_OPENAT2, _AT_FDCWD, os.fsencode(path), how, len(how))
    if fd < 0:
        # ENOENT means that the kernel knew from its cache that the file does not exist.
        return ctypes.get_errno() == errno.ENOENT
    os.close(fd)
    return True


def advise_read(fd: int, offset: int, length: int) -> None:
    """Request a whole range from the disk at once. Unlike readahead, this leaves no work for the next reader."""
    if hasattr(os, "posix_fadvise"):
        with suppress(OSError):  # the read that follows reports errors
            os.posix_fadvise(fd, offset, length, _FADV_WILLNEED)


# -- files ---------------------------------------------------------------------------------------------------

_FALLOCATE_TYPES: Final = (c_int, c_int, c_int, c_int64, c_int64)
_fallocate = _c_function("fallocate64", *_FALLOCATE_TYPES) or _c_function("fallocate", *_FALLOCATE_TYPES)
_syncfs = _c_function("syncfs", c_int, c_int)
_sync_file_range = _c_function("sync_file_range", c_int, c_int, c_int64, c_int64, c_int)
_memfd_create = _c_function("memfd_create", c_int, c_char_p, c_int)
_FALLOC_FL_KEEP_SIZE: Final = 1
_SYNC_FILE_RANGE_WRITE: Final = 2
_F_SETSIG: Final = 10
_MFD_CLOEXEC: Final = 1
_OWN_DESCRIPTORS: Final = Path("/proc/self/fd")


def reserve_blocks(fd: int, offset: int, length: int) -> None:
    """Reserve blocks without changing the file's size, if the system can."""
    if _fallocate is not None:
        _fallocate(fd, _FALLOC_FL_KEEP_SIZE, offset, length)


def start_writeback(fd: int) -> None:
    """Submit a file's dirty pages to the disk, if the system can. The file's next sync still reports a failed write."""
    if _sync_file_range is not None:
        _sync_file_range(fd, 0, 0, _SYNC_FILE_RANGE_WRITE)


def occupy_space(path: Path, size: int) -> None:
    """Create a file that uses `size` bytes of its disk. Raises OSError."""
    with path.open("wb") as file:
        if hasattr(os, "posix_fallocate"):
            os.posix_fallocate(file.fileno(), 0, size)
        else:
            file.write(bytes(size))


SYNC_FLUSHES_DRIVE: Final = hasattr(fcntl, "F_FULLFSYNC")
"""Whether every sync empties the drive's whole cache, as on macOS, so that parallel syncs only wait for each other."""
_RWF_DSYNC: Final[int] = getattr(os, "RWF_DSYNC", 0)


def write_synced(fd: int, data: bytes, offset: int) -> bool:
    """Write and sync with one call, which saves a wait for the GIL. Blocks. Raises OSError.

    Returns False if the system cannot do that, or has written only a part. The caller must then write and sync.
    """
    if not _RWF_DSYNC:
        return False
    try:
        return os.pwritev(fd, [data], offset, _RWF_DSYNC) == len(data)
    except OSError as error:
        if error.errno in (errno.ENOSYS, errno.EOPNOTSUPP):
            return False
        raise


def sync_file_system(fd: int) -> None:
    """Make everything on the file system of `fd` durable. Blocks. Raises OSError."""
    if _syncfs is None:
        os.sync()
        sync_file(fd)  # empties the drive's cache
    elif _syncfs(fd) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def is_only_descriptor(fd: int) -> bool:
    """Return whether `fd` is known to be the only open descriptor of its file, in any process.

    Linux grants a write lease (see fcntl(2)) only in that case. This function therefore takes such a lease and releases
    it at once. On other systems it returns False.
    """
    if not hasattr(fcntl, "F_SETLEASE"):
        return False
    try:
        # If the file is opened during the lease, the kernel signals this process. The default signal, SIGIO, would end
        # the process, so choose SIGURG, which is ignored by default.
        fcntl.fcntl(fd, _F_SETSIG, signal.SIGURG)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    except OSError:
        return False
    fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    return True


@contextmanager
def private_file(content: bytes) -> Iterator[str]:
    """Yield the path of a temporary file that only this user can read. It is in memory if possible. Raises OSError."""
    fd = _create_memory_file()
    if fd is None:
        with tempfile.NamedTemporaryFile() as disk_file:
            disk_file.write(content)
            disk_file.flush()
            yield disk_file.name
    else:
        with open(fd, "wb") as memory_file:
            memory_file.write(content)
            memory_file.flush()
            yield f"{_OWN_DESCRIPTORS}/{fd}"


def _create_memory_file() -> int | None:
    """Return the descriptor of a new file in memory, or None if the system cannot create one and give it a path."""
    if _memfd_create is None or not _OWN_DESCRIPTORS.is_dir():
        return None
    fd: int = _memfd_create(b"private", _MFD_CLOEXEC)
    return fd if fd >= 0 else None


# -- processes and sockets -----------------------------------------------------------------------------------

_prctl = _c_function("prctl", c_int, c_int, c_long, c_long, c_long, c_long)
_sysctlbyname = _c_function("sysctlbyname", c_int, c_char_p, c_char_p, c_void_p, c_void_p, c_size_t)
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_PR_SET_PDEATHSIG: Final = 1
_PARENT_POLL_S: Final = 0.2

# Each is None if the system lacks it. Brokers then use asyncio's own event loop.
epoll: Final[Any] = getattr(select, "epoll", None)
eventfd: Final[Any] = getattr(os, "eventfd", None)


def read_boot_id() -> str:
    """Return the id of the current kernel boot, or an empty string if it is unavailable."""
    with suppress(OSError):
        return _BOOT_ID.read_text(encoding="ascii").strip()
    # macOS has no /proc, and reports the id through sysctl.
    if _sysctlbyname is None:
        return ""
    text = ctypes.create_string_buffer(64)
    size = c_size_t(len(text))
    status = _sysctlbyname(b"kern.bootsessionuuid", text, ctypes.byref(size), None, 0)
    if status != 0:
        return ""
    return text.value.decode("ascii")


def terminate_with_parent(parent_pid: int) -> None:
    """Have this process receive SIGTERM when its parent exits. The caller then checks that the parent still runs."""
    if _prctl is not None:
        status = _prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
        if status == 0:
            return

    def watch() -> None:
        while os.getppid() == parent_pid:
            time.sleep(_PARENT_POLL_S)
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=watch, name="parent-watch", daemon=True).start()


def command_line(pid: int) -> bytes:
    """Return a process's arguments, or no bytes if it has exited. Raises OSError if `ps` is needed and missing."""
    if not _OWN_DESCRIPTORS.is_dir():
        command = ["/bin/ps", "-ww", "-o", "args=", "-p", str(pid)]
        return subprocess.run(command, capture_output=True, check=False).stdout  # noqa: S603 # a fixed program
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""


@cache
def can_reserve_ports() -> bool:
    """Return whether a server can listen on an address that an idle socket keeps bound. BSD sockets do not allow that."""
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            reservation.bind(("127.0.0.1", 0))
            socket.create_server(reservation.getsockname()).close()
        except OSError:
            return False
    return True
