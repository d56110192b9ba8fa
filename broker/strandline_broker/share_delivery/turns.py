"""Limits how many share partitions of a broker write dead letters at a time, and thereby the payloads in memory.

A *turn* is one attempt to read some records and write their letters. It lasts until its timeout if the target or the bucket
hangs. Share partitions whose last turn was slow therefore wait in a separate queue. In each queue, a group has one turn at
a time, so its other partitions cannot occupy the remaining turns.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final
from weakref import WeakValueDictionary

CONCURRENT_TURNS: Final = 4
SLOW_TURN_S: Final = 2.0


class TurnQueue:
    """Gives turns to the groups in rotation."""

    def __init__(self) -> None:
        self._turns = asyncio.Semaphore(CONCURRENT_TURNS)
        self._group_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @contextlib.asynccontextmanager
    async def turn(self, group_id: str) -> AsyncIterator[None]:
        """Wait for a turn, and hold it."""
        group_lock = self._group_locks.setdefault(group_id, asyncio.Lock())
        async with group_lock, self._turns:
            yield


class Turns:
    """The turns of one task of a share partition."""

    def __init__(self, group_id: str, queue: TurnQueue, slow_queue: TurnQueue) -> None:
        self._group_id = group_id
        self._queue, self._slow_queue = queue, slow_queue
        self._was_slow = False

    @contextlib.asynccontextmanager
    async def take(self) -> AsyncIterator[None]:
        """Hold a turn of the queue that suits the duration of the last turn."""
        loop = asyncio.get_running_loop()
        queue = self._slow_queue if self._was_slow else self._queue
        async with queue.turn(self._group_id):
            started_at = loop.time()
            try:
                yield
            finally:
                self._was_slow = loop.time() - started_at > SLOW_TURN_S
