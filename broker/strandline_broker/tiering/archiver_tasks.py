"""Ties the background work of an archiver to one leadership of its partition.

A leadership can end during any `await`, and its tasks are cancelled only a little later. A task must therefore check
`has_ended` before it changes the partition.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from strandline_broker.replica.partition import Partition

logger = logging.getLogger(__name__)


class ArchiverTasks:
    """The running tasks of one archiver, which shares this object with its parts."""

    def __init__(self, partition: Partition, loop: asyncio.AbstractEventLoop) -> None:
        self._partition = partition
        self._leadership = partition.leadership
        self._loop = loop
        self._is_closed = False
        self.running: dict[asyncio.Task[None], None] = {}
        """The tasks in the order of their creation, so that they are cancelled deterministically."""
        self.failures = 0
        """The number of tasks that ended with an unexpected error."""
        self.has_died = False
        """Whether an unexpected error lost an event that the protocol awaits. The archiver must then be replaced."""

    def belongs_to(self, partition: Partition) -> bool:
        """Whether the tasks belong to the partition's current, uninterrupted leadership."""
        return partition is self._partition and partition.leadership is self._leadership

    @property
    def has_ended(self) -> bool:
        """Whether the leadership has ended or the archiver was closed."""
        return self._is_closed or not self.belongs_to(self._partition)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` until it ends or the archiver is closed. An unexpected error makes the archiver restart."""
        task = self._loop.create_task(work)
        self.running[task] = None
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        del self.running[task]
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self.failures += 1
            self.note_fatal_error(error)

    def note_fatal_error(self, error: BaseException) -> None:
        """Log an unexpected error, and mark the archiver for replacement."""
        self.has_died = True
        logger.error("%r: tiering failed and will be restarted", self._partition, exc_info=error)

    async def close(self) -> None:
        """Cancel all tasks, and wait until they have ended."""
        self._is_closed = True
        tasks = list(self.running)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
