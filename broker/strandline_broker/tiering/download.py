"""Copies a compacted partition from the bucket back to its leader's volume (design 7.5).

The leader appends the bucket's batches as a follower would, which rebuilds the indexes, the producer state and the
aborted transactions. It serves no request meanwhile. Its high watermark stays at the log start, so the cleaner has
nothing to clean. An interrupted download leaves a log that ends below the manifest's end, and the next leader starts again.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from strandline_broker.replica.remote import RemoteCorrupt
from strandline_broker.wire.batch import read_header

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.remote import RemoteLog
    from strandline_tiered.protocol_messages import ResetLocalLog

PIECE_BYTES = 1 << 20
"""Bytes per append. Other requests are served between two appends."""
_SYNC_POLL_S = 0.01


class LeadershipEndedError(Exception):
    """The leadership has ended, so the download must not change the log again."""


class LogDownload:
    """Replaces the log of a recovering leader with all records of its manifest."""

    def __init__(
        self,
        partition: Partition,
        remote: RemoteLog,
        reset: ResetLocalLog,
        *,
        now_ms: Callable[[], int],
    ) -> None:
        self._partition = partition
        self._leadership = partition.leadership
        self._remote = remote
        self._reset = reset
        self._now_ms = now_ms
        self._has_begun = False

    async def run(self) -> None:
        """Download the log. After a RemoteError or KafkaError, the next call resumes. Raises LeadershipEndedError."""
        log, reset = self._partition.log, self._reset
        if not self._has_begun:
            await self._begin()
            self._has_begun = True
        while log.end_offset < reset.start_offset:
            offset = max(log.end_offset, reset.log_start)
            batches = await self._read(offset)
            log.now_ms = self._now_ms()
            if log.append_follower(batches) < offset:
                raise RemoteCorrupt(f"the bucket has no batch at offset {offset}")
            log.sync_soon()
            # A cached read does not yield, and rolls must not pile up in the log's queue.
            await asyncio.sleep(0)
            await log.wait_for_changes()
            self._check_leadership()
        await self._wait_for_disk()
        self._partition.finish_download(reset.log_start, reset.epochs)
        await self._wait_for_disk()

    async def _begin(self) -> None:
        """Discard the old log, but only after the bucket has proved readable."""
        reset = self._reset
        # The log start may lie within the first batch.
        first_batch = read_header(await self._read(reset.log_start), 0)
        self._partition.begin_download(min(reset.log_start, first_batch.base_offset), reset.start_offset)
        await self._wait_for_disk()

    async def _wait_for_disk(self) -> None:
        """Wait until the log has applied its changes and synced its records. Raises KafkaError."""
        log = self._partition.log
        log.sync_soon()
        while True:
            await log.wait_for_changes()
            self._check_leadership()
            if log.synced_end >= log.end_offset:
                return
            await asyncio.sleep(_SYNC_POLL_S)

    async def _read(self, offset: int) -> memoryview:
        batches = await self._remote.read(offset, PIECE_BYTES)
        self._check_leadership()
        return memoryview(batches)

    def _check_leadership(self) -> None:
        if self._partition.leadership is not self._leadership:
            raise LeadershipEndedError
