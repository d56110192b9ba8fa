"""Copies a compacted partition from the bucket back to its leader's volume (docs/design/tiering.md#compacted-topics).

A replica that is elected after a loss of records may have less than the bucket. For an ordinary topic it restarts its log
at the end of the bucket's records, and serves the earlier ones from there. Every replica of a compacted topic must have the
whole log on its volume, so the archiver of such a leader runs a `LogDownload` instead.

The leader appends the bucket's batches as a follower would, which rebuilds the indexes, the producer state and the
aborted transactions. It serves no request meanwhile. Its high watermark stays at the log start, so the cleaner has
nothing to clean. An interrupted download leaves a log that ends below the manifest's end, and the next leader starts again.

A compacted log without some of its records may return old or deleted values, so damage stops the download. Only the
user can accept that loss. An empty batch then takes the place of the unreadable records.
"""

import asyncio
from typing import TYPE_CHECKING

from crc32c import crc32c

from strandline_broker.replica.remote import RemoteCorrupt
from strandline_protocol.batch import (
    ATTRIBUTES_OFFSET,
    HEADER,
    HEADER_SIZE,
    LOG_OVERHEAD,
    MAGIC,
    crc_ok,
    read_header,
)
from strandline_tiered.formats.epochs import epoch_at

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.replica.partition import Partition
    from strandline_broker.tiering.bucket_log import BucketLog
    from strandline_tiered.protocol.messages import ResetLocalLog

PIECE_BYTES = 1 << 20
"""Bytes per append. Other requests are served between two appends."""
_SYNC_POLL_S = 0.01


class LeadershipEndedError(Exception):
    """The leadership has ended, so the download must not change the log again."""


class LogDownload:
    """Replaces a new leader's log with all records of its manifest, when the leader aligns its log with the bucket."""

    def __init__(
        self,
        partition: Partition,
        remote: BucketLog,
        reset: ResetLocalLog,
        *,
        now_ms: Callable[[], int],
        may_skip: Callable[[], bool] = lambda: False,
        skipped: Callable[[range, str], None] = lambda _records, _problem: None,
    ) -> None:
        """Prepare the download of the offsets from `reset.log_start` up to `reset.start_offset`, where the manifest ends.

        When records are unreadable, `may_skip` returns whether the user has accepted their loss. If so, `skipped` is
        called with the offsets that are left out, and the cause.
        """
        self._may_skip = may_skip
        self._skipped = skipped
        self._partition = partition
        self._leadership = partition.leadership
        self._remote = remote
        self._reset = reset
        self._now_ms = now_ms
        self._has_discarded_old_log = False
        # The start of the last range that was reported as skipped, so that a retry does not report the range again.
        self._last_skipped_start = -1

    async def run(self) -> None:
        """Download the log. After a RemoteError or KafkaError, the next call resumes. Raises LeadershipEndedError."""
        log, reset = self._partition.log, self._reset
        if not self._has_discarded_old_log:
            await self._discard_old_log()
            self._has_discarded_old_log = True
        while log.end_offset < reset.start_offset:
            offset = max(log.end_offset, reset.log_start)
            batches = await self._read(offset)
            log.now_ms = self._now_ms()
            if log.append_follower(batches) < offset:
                raise RemoteCorrupt(f"the bucket has no batch at offset {offset}")
            log.sync_soon()
            # A read from the cache does not yield to the event loop, so yield here. Then wait for the log's background
            # work, so that a fast download cannot queue segment rolls faster than the disk completes them.
            await asyncio.sleep(0)
            await log.wait_for_changes()
            self._check_leadership()
        await self._wait_for_disk()
        self._partition.finish_download(reset.log_start, reset.epochs)
        await self._wait_for_disk()

    async def _discard_old_log(self) -> None:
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
        """Return the next batches to append, from `offset` on.

        They end before the first damaged batch. If the damage is at `offset` itself, the result is an empty batch that
        covers the unreadable offsets. Raises RemoteCorrupt instead if the user has not accepted that loss.
        """
        try:
            batches = memoryview(await self._remote.read(offset, PIECE_BYTES))
        except RemoteCorrupt as error:
            self._check_leadership()
            if not self._may_skip():
                raise
            end = await self._remote.end_of_object(offset)
            self._check_leadership()
            return self._skip(range(offset, end), str(error))
        self._check_leadership()
        intact_bytes = _intact_bytes(batches)
        if intact_bytes:
            return batches[:intact_bytes]
        return await self._skip_first_batch(batches, offset)

    async def _skip_first_batch(self, batches: memoryview, offset: int) -> memoryview:
        """Return the replacement of a batch that fails its checksum. Raises RemoteCorrupt if it may not be skipped."""
        header = read_header(batches, 0)
        problem = f"the batch at offset {header.base_offset} in the bucket fails its checksum"
        if not self._may_skip():
            raise RemoteCorrupt(problem)
        # The damage may be in the batch's own offsets, so the next batch or the object's end limits the range.
        end = await self._remote.end_of_object(offset)
        self._check_leadership()
        if header.size < len(batches):
            end = min(end, read_header(batches, header.size).base_offset)
        end = min(end, header.next_offset)
        # Skip at least one offset, so that the download advances.
        return self._skip(range(offset, max(end, offset + 1)), problem)

    def _skip(self, records: range, problem: str) -> memoryview:
        """Report records as lost, and return the empty batch that takes their place."""
        if records.start > self._last_skipped_start:
            self._last_skipped_start = records.start
            self._skipped(records, problem)
        epoch = max(epoch_at(self._reset.epochs, records.start), 0)
        return memoryview(_empty_batch(records, epoch))

    def _check_leadership(self) -> None:
        """Raise LeadershipEndedError if the leadership has changed. Call this between a wait and any change to the log."""
        if self._partition.leadership is not self._leadership:
            raise LeadershipEndedError


def _intact_bytes(batches: memoryview) -> int:
    """Return the size of the batches before the first one that fails its checksum."""
    position = 0
    while position < len(batches):
        end = position + read_header(batches, position).size
        if not crc_ok(batches[position:end]):
            break
        position = end
    return position


def _empty_batch(offsets: range, leader_epoch: int) -> bytes:
    """Return a batch that covers these offsets without a record, a producer or a timestamp."""

    def pack(crc: int) -> bytes:
        return HEADER.pack(
            offsets.start,
            HEADER_SIZE - LOG_OVERHEAD,  # length
            leader_epoch,
            MAGIC,
            crc,
            0,  # attributes
            len(offsets) - 1,  # last offset delta
            -1,  # base timestamp
            -1,  # max timestamp
            -1,  # producer id
            -1,  # producer epoch
            -1,  # base sequence
            0,  # record count
        )

    checksummed = pack(crc=0)[ATTRIBUTES_OFFSET:]
    return pack(crc32c(checksummed))
