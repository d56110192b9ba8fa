"""Frees the blocks of a large file in small steps before the file is removed (design section 6.5).

A plain removal frees all blocks at once. If the file system discards freed blocks, the device may then serve no sync until
it has finished, which takes time in proportion to the file's size.

Unlike a removal, a truncation is visible to whatever still uses the file. So a file is shrunk only if it has no other name
and no other descriptor in any process. Responses in a socket's buffer need no descriptor; see `STEP_BYTES`.
"""

from __future__ import annotations

import mmap
import os
import time
from contextlib import suppress
from typing import Final

from strandline_broker.seams.system import is_only_descriptor

STEP_BYTES: Final = mmap.PAGESIZE * (mmap.PAGESIZE // 8)
"""The size of a huge page, usually 2 MiB. Linux caches a file in aligned units (folios) of at most this size.

A truncation inside a unit zeroes the rest of it, even while `sendfile` has lent it to a socket. A truncation at a multiple
of this size only detaches whole units, as a removal does.
"""
PAUSE_SHARE: Final = 1 / 32
"""A pause takes this share of the time that is left, so a backlog shortens the pauses until removals keep up."""
_MIN_FREE_SHARE: Final = 0.1
"""A file system with less free space gets its blocks back without pauses."""


def shrink(path: str, pause_until_s: float) -> None:
    """Empty a file of more than `STEP_BYTES`, if that is safe. Blocks. Errors are left for the removal to report.

    Until `time.monotonic()` reaches `pause_until_s`, each truncation is followed by a pause.
    """
    with suppress(OSError):
        fd = os.open(path, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
        try:
            status = os.fstat(fd)
            is_large = status.st_size > STEP_BYTES
            has_one_name = status.st_nlink == 1
            if is_large and has_one_name and is_only_descriptor(fd):
                _truncate_in_steps(fd, status.st_size, pause_until_s)
        finally:
            os.close(fd)


def _truncate_in_steps(fd: int, size_bytes: int, pause_until_s: float) -> None:
    space = os.fstatvfs(fd)
    has_room = space.f_bavail >= _MIN_FREE_SHARE * space.f_blocks
    for new_size in reversed(range(0, size_bytes, STEP_BYTES)):
        os.ftruncate(fd, new_size)
        if not has_room:
            continue
        remaining_s = pause_until_s - time.monotonic()
        if remaining_s > 0:
            time.sleep(remaining_s * PAUSE_SHARE)
