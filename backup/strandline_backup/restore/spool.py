"""Temporary files for objects that a restore copies through this process, with a limit on their total size."""

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator
from typing import IO, Final

# The operator requests this much ephemeral storage for a restore pod. A segment is at most 2 GiB.
SPOOL_BYTES: Final = 4 << 30


class Spool:
    """Hands out temporary files in the order of the requests. A file that exceeds the limit alone gets all of it."""

    def __init__(self, limit_bytes: int = SPOOL_BYTES) -> None:
        self._limit_bytes = limit_bytes
        self._used_bytes = 0
        self._queue = asyncio.Lock()
        self._freed = asyncio.Event()

    @contextlib.asynccontextmanager
    async def file(self, size_bytes: int) -> AsyncIterator[IO[bytes]]:
        """Wait until a file of this size fits, and yield an empty one."""
        async with self._queue:
            while self._used_bytes and self._used_bytes + size_bytes > self._limit_bytes:
                self._freed.clear()
                await self._freed.wait()
            self._used_bytes += size_bytes
        try:
            with tempfile.TemporaryFile() as file:
                yield file
        finally:
            self._used_bytes -= size_bytes
            self._freed.set()
