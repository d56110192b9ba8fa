"""The system calls that not every operating system has, each with its fallback.

Features are detected one by one, because sandboxes, old kernels and some builds of Python lack them on Linux too.
"""

from __future__ import annotations

import ctypes
import errno
import mmap
import os
import struct
from contextlib import suppress
from ctypes import c_char_p, c_int, c_int64, c_long, c_size_t, c_void_p
from typing import Any, Final

_libc = ctypes.CDLL(None, use_errno=True)


def _c_function(name: str, result: type, *arguments: type) -> Any:
    """Return a function of the C library, or None if the library lacks it."""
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
_LOWEST_BIT: Final = bytes(value & 1 for value in range(256))
_OPENAT2: Final = 437
_AT_FDCWD: Final = -100
_RESOLVE_CACHED: Final = 0x20


class PageProbe:
    """Reports which parts of an open file are in the page cache, through a mapping that is never accessed.

    A read with `RWF_NOWAIT` is no substitute. It copies the bytes, and its readahead waits while the disk's queue is full.
    """

    __slots__ = ("_address", "_fd", "_mapped_bytes")

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._address = self._mapped_bytes = 0

    def is_cached(self, start: int, end: int) -> bool:
        """Return whether all of `[start, end)` is known to be in memory."""
        if _mincore is None:
            return False
        if end > self._mapped_bytes:
            self.close()
            size = max(2 * end, _MIN_MAPPED_BYTES)
            address = _mmap(None, size, mmap.PROT_READ, mmap.MAP_SHARED, self._fd, 0)
            if address == _MAP_FAILED:
                return False
            self._address, self._mapped_bytes = address, size
        start -= start % mmap.PAGESIZE
        pages = (ctypes.c_char * -((start - end) // mmap.PAGESIZE))()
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
    # Only the system that has `O_PATH` gives the call this number.
    if _syscall is None or not hasattr(os, "O_PATH"):
        return False
    how = struct.pack("3Q", os.O_PATH | os.O_CLOEXEC, 0, _RESOLVE_CACHED)
    fd = _syscall(_OPENAT2, _AT_FDCWD, os.fsencode(path), how, len(how))
    if fd < 0:
        return ctypes.get_errno() == errno.ENOENT
    os.close(fd)
    return True


def advise_read(fd: int, offset: int, length: int) -> None:
    """Request a whole range from the disk at once. Unlike readahead, this leaves no work for the next reader."""
    if hasattr(os, "posix_fadvise") and hasattr(os, "POSIX_FADV_WILLNEED"):
        with suppress(OSError):  # the read that follows reports errors
            os.posix_fadvise(fd, offset, length, os.POSIX_FADV_WILLNEED)
