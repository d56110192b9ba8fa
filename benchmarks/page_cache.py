"""Fills the page cache before every measurement, so that it resembles that of a long-running machine.

If the host of a virtual machine reclaims free memory, the first access to a free page faults into the hypervisor. That can
cost 3 CPU seconds per GB, which are charged to whichever broker writes next. With a full cache, the kernel reuses clean
pages instead, equally for every system.
"""

from __future__ import annotations

import os
from pathlib import Path

_STEP_BYTES = 4 << 20
_STEPS = 32
_STEADY_ROUNDS = 4
_FILE_BYTES = 4 << 40  # reading the holes of a sparse file fills the page cache but uses no disk


class PageCacheFiller:
    """Reads holes of a sparse file until (nearly) no memory is free."""

    def __init__(self, directory: Path, *, limit_bytes: int) -> None:
        self._path = directory / "page-cache-filler"
        self._limit_bytes = limit_bytes
        self._at = 0
        self._file = os.open(self._path, os.O_CREAT | os.O_RDWR, 0o600)
        os.truncate(self._file, _FILE_BYTES)
        self._buffer = bytearray(_STEP_BYTES)

    def fill(self) -> int:
        """Write back dirty pages, fill the free memory, and return the number of bytes read."""
        os.sync()
        began = self._at
        free, steady = free_bytes(), 0
        while self._at - began < self._limit_bytes:
            # Always read new holes, because a page that is read twice would be harder to evict than the brokers' data.
            for _ in range(_STEPS):
                self._at += os.preadv(self._file, [self._buffer], self._at % _FILE_BYTES)
            left = free_bytes()
            # The cache is full when the kernel evicts as much as we read. A single such sample could also result from
            # another process freeing memory.
            steady = steady + 1 if free - left < _STEPS * _STEP_BYTES // 2 else 0
            if steady == _STEADY_ROUNDS:
                break
            free = left
        return self._at - began

    def close(self) -> None:
        """Release the memory."""
        os.close(self._file)
        self._path.unlink(missing_ok=True)


def free_bytes() -> int:
    """Return the memory that is unused, even by the page cache."""
    with Path("/proc/meminfo").open() as lines:
        for line in lines:
            if line.startswith("MemFree:"):
                return int(line.split()[1]) * 1024
    return 0
