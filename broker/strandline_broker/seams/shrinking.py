"""Frees the blocks of a large file in small steps before the file is removed.

A plain removal frees all blocks at once. If the file system discards freed blocks, the device may then serve no sync until
it has finished, which takes time in proportion to the file's size.

Unlike a removal, a truncation is visible to whatever still uses the file. So a file is shrunk only if it has no other name
and no other descriptor in any process. One user cannot be detected that way: after `sendfile`, a socket may still refer to
the file's cached pages without any descriptor. The size of the steps, `STEP_BYTES`, is chosen to keep those pages intact.
See docs/design/log.md#the-event-loop-never-waits-for-the-disk.
"""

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
"""The length of each pause, as a fraction of the time that is left until `pause_until_s`.

A removal that has waited behind others has less time left. A backlog thus shortens the pauses until removals keep up.
"""
_MIN_FREE_SHARE: Final = 0.1
"""If less than this fraction of the file system is free, space is urgent, and the file is shrunk without pauses."""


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
