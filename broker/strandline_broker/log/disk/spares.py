"""Keeps a pool of empty files, so that a log can start a new segment without waiting for the disk.

A log *rolls* to a new segment on the event loop, where creating a file could delay every client. A thread therefore
creates empty files, the *spares*, in advance (docs/design/log.md#the-event-loop-never-waits-for-the-disk). A roll takes
these steps:

1. The log calls `Spares.take`, which also has a thread refill the pool. If the pool is empty, the roll is postponed.
2. The log appends to the spare at once.
3. A thread renames the spare to the name of the segment. Only then can its records be acknowledged.

A file that still has a spare's name after a crash thus has no acknowledged record, and recovery deletes it unread.
Earlier versions ignore such files. All logs share one pool, and a spare is not kept open, so the cost does not depend on
the number of partitions.

While the pool is empty, active segments grow beyond `segment.bytes`. Spares leave the volume's last 8 inodes free, so
that deletions can still create their files. Segment files are never reused.
"""

import errno
import logging
from collections import deque
from typing import TYPE_CHECKING, Final

from strandline_broker.log.names import SPARE_PREFIX, TEMPORARY_SUFFIX

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)

SPARE_FILES: Final = 32
"""The size of the pool, and so the number of logs that can roll before a refill is needed."""
_RESERVED_INODES: Final = 8
"""Spares leave this many inodes free. A roll can wait, but a deletion and the saved cluster state need new files."""


class Spares:
    """The pool of spare files. `fill` and `remove_all` block, and the other methods run on the event loop."""

    def __init__(self, disk: Disk, root: str = "", size: int = SPARE_FILES) -> None:
        self._disk = disk
        self._root = root
        self._size = size
        self._ready: deque[str] = deque()
        """The paths of the spares that exist and have not been taken."""
        self._created = 0
        """The number in the name of the newest spare. It only rises, so no name is used twice."""
        self._waiting: dict[Callable[[], None], None] = {}
        """The `retry` callbacks of the logs that found the pool empty. The dictionary serves as an ordered set."""
        self.request_fill: Callable[[], object] = lambda: None
        """Schedules `fill` on a thread, and `wake` on the event loop afterwards. The pool's owner sets this callback."""
        self.misses = 0
        """Metric: how often a log was due to roll while there was no spare."""

    def take(self, retry: Callable[[], None]) -> str | None:
        """Return the path of a spare. If there is none, return None and call `retry` when there is one."""
        path = self._ready.popleft() if self._ready else None
        if path is None and retry not in self._waiting:
            self.misses += 1
            self._waiting[retry] = None
        self.request_fill()
        return path

    def wake(self) -> None:
        """Let the waiting logs roll, for as long as there are spares."""
        while self._waiting and self._ready:
            retry = next(iter(self._waiting))
            del self._waiting[retry]
            retry()

    def fill(self) -> bool:
        """Create the missing spares, and return False if that fails."""
        for _ in range(self._size - len(self._ready)):
            self._created += 1
            path = self._path(f"{SPARE_PREFIX}{self._created}{TEMPORARY_SUFFIX}")
            try:
                self._create(path)
            except OSError as error:
                logger.warning("cannot create a file for the next segment, so rolls may be late: %s", error)
                return False
            self._ready.append(path)
        return True

    def _create(self, path: str) -> None:
        inodes = self._disk.inodes()
        if inodes is not None and inodes.free <= _RESERVED_INODES:
            raise OSError(errno.ENOSPC, "the last free inodes are reserved for deletions")
        self._disk.open(path, create=True).close()

    def remove_all(self) -> None:
        """Delete all spares, including those of an earlier process, which may hold records. Raises DiskError."""
        self._ready.clear()
        for name in self._disk.listdir(self._root):
            if name.startswith(SPARE_PREFIX) and name.endswith(TEMPORARY_SUFFIX):
                self._disk.remove(self._path(name))

    def _path(self, name: str) -> str:
        return f"{self._root}/{name}" if self._root else name
