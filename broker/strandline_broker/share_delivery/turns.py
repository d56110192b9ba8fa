"""Limits how many share partitions of a broker work on dead letters at a time.

A dead letter can include a copy of its record, so writing letters takes memory. A share partition must therefore wait for
a *turn*, which is the permission for one attempt to read some records and write their letters.

If the dead-letter topic or the bucket hangs, an attempt keeps its turn until it times out. Two rules keep such attempts
from delaying healthy groups:

- There are two queues, each with its own turns. A task whose last turn was slow waits in the second queue.
- In each queue, a group has at most one turn at a time, so its other partitions cannot occupy the remaining turns.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final
from weakref import WeakValueDictionary

CONCURRENT_TURNS: Final = 4
"""How many turns each queue gives out at a time."""
SLOW_TURN_S: Final = 2.0
"""A turn that lasts longer than this is slow."""


class TurnQueue:
    """Gives turns to the groups in rotation."""

    def __init__(self) -> None:
        self._turns = asyncio.Semaphore(CONCURRENT_TURNS)
        # The references are weak, so a group's lock disappears when no task holds it or waits for it.
        self._group_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @contextlib.asynccontextmanager
    async def turn(self, group_id: str) -> AsyncIterator[None]:
        """Wait for a turn, and hold it."""
        group_lock = self._group_locks.setdefault(group_id, asyncio.Lock())
        # The group's lock comes first. Each group thus has only one task in line for the semaphore, and its next task
        # joins the end of that line, which makes the groups rotate.
        async with group_lock, self._turns:
            yield


class Turns:
    """One task's access to the two queues. It remembers whether the task's last turn was slow."""

    def __init__(self, group_id: str, queue: TurnQueue, slow_queue: TurnQueue) -> None:
        self._group_id = group_id
        self._queue, self._slow_queue = queue, slow_queue
        self._was_slow = False

    @contextlib.asynccontextmanager
    async def take(self) -> AsyncIterator[None]:
        """Wait for a turn and hold it for the `async with` block. The time spent waiting does not make a turn slow."""
        loop = asyncio.get_running_loop()
        queue = self._slow_queue if self._was_slow else self._queue
        async with queue.turn(self._group_id):
            started_at = loop.time()
            try:
                yield
            finally:
                self._was_slow = loop.time() - started_at > SLOW_TURN_S
