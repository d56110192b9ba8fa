"""Reads the batches that one partition adds to a tail or a point, and verifies them (docs/design/backup.md#taking-a-tail).

The leader keeps no state about tails, so it first checks that its log continues the stored records. It then reads the
records up to the cut as *pieces*. Pieces are small, so the event loop can verify each one without delaying requests, and
no thread competes for the GIL.
"""

import logging
from typing import TYPE_CHECKING

from strandline_broker.backup.cuts.lags import COMPACTED, REPLACED
from strandline_broker.replica.remote import RemoteError
from strandline_protocol.batch import MAGIC, BatchHeader, crc_ok, iter_batches
from strandline_protocol.errors import DecodeError, KafkaError
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.uncovered import Uncovered
from strandline_tiered.tails.batches import Piece

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.replica.partition import Partition
    from strandline_tiered.formats.log_ends import LogEnd
    from strandline_tiered.formats.restore_point import PartitionId

logger = logging.getLogger(__name__)

PIECE_BYTES = 256 << 10
"""The size of one read. Only a single batch makes a piece larger."""


UPLOADS_AT_ONCE = 3
"""How many objects with pieces a broker holds in memory for one attempt."""
UNREADABLE = "its leader cannot read its new records"


class LagError(Exception):
    """One partition cannot be read up to its cut. The text is the reason, which names no partition."""


def obstacle_to_continuing(partition: Partition, previous: LogEnd, end: LogEnd) -> str:
    """Return why a log that is cut at `end` lacks the history that ended at `previous`, or an empty string."""
    if has_replaced(partition, previous, end):
        return REPLACED
    return COMPACTED if _lacks_tombstones(partition, max(previous.offset, end.log_start)) else ""


def has_replaced(partition: Partition, previous: LogEnd, end: LogEnd) -> bool:
    """Return whether a log that is cut at `end` has lost or replaced records below `previous`."""
    if end.offset < previous.offset:
        return True
    # If no earlier record is left, a restore drops all that earlier tails have of this partition.
    return end.log_start < previous.offset and _has_other_epoch(partition, previous)


def _has_other_epoch(partition: Partition, previous: LogEnd) -> bool:
    return partition.log.epochs.epoch_of(previous.offset - 1) != previous.epoch


def _lacks_tombstones(partition: Partition, first_offset: int) -> bool:
    """Return whether a tombstone from `first_offset` on is gone. A manifest or an earlier piece may have its value."""
    return partition.log.compaction.offsets.removed_below > first_offset


class PieceReader:
    """Reads a partition from the previous end or the log start to the cut. Call `obstacle_to_continuing` first."""

    def __init__(
        self,
        key: PartitionId,
        partition: Partition,
        previous: LogEnd,
        end: LogEnd,
        is_serving: Callable[[], bool],
    ) -> None:
        """`is_serving` returns whether this broker still leads the partition."""
        self._is_serving = is_serving
        self._key = key
        self._partition = partition
        self._previous = previous
        self._end = end
        self._first_offset = max(previous.offset, end.log_start)
        # The next offset to read, and the leader epoch of the record before it.
        self._offset = self._first_offset
        self._epoch = previous.epoch if end.log_start < previous.offset else NO_EPOCH
        self.batch_count = 0
        """The number of batches in the last piece."""

    @property
    def is_done(self) -> bool:
        """Whether the pieces have reached the cut."""
        return self._offset >= self._end.offset

    async def read(self) -> Piece:
        """Return the next piece. Raises LagError."""
        log = self._partition.log
        try:
            piece = self._verify(await self._read_batches())
        except (KafkaError, RemoteError, DecodeError, OSError) as error:
            if isinstance(error, DecodeError) and self._offset >= log.start_offset:
                log.report_damage(self._offset)
            logger.info(
                "%r: cannot read from offset %d for the bucket: %s", self._partition, self._offset, error
            )
            raise LagError(UNREADABLE) from error
        # During the read, a follower may have truncated the log, or the cleaner may have finished.
        if not self._is_serving():
            raise LagError(Uncovered.LEADER_CHANGED)
        if _lacks_tombstones(self._partition, self._first_offset):
            raise LagError(COMPACTED)
        return piece

    async def _read_batches(self) -> bytes:
        log, tier = self._partition.log, self._partition.tier
        if tier is not None and self._offset < log.start_offset:
            return bytes(await tier.loaded().read(self._offset, PIECE_BYTES))
        file_range = await log.read_for_task(self._offset, PIECE_BYTES, self._end.offset)
        return file_range.read() if file_range is not None else b""

    def _verify(self, data: bytes) -> Piece:
        """Return the batches below the cut as a piece, and move past them. Raises DecodeError."""
        start_offset, previous_epoch = self._offset, self._epoch
        view = memoryview(data)
        size = self.batch_count = 0
        for position, header in iter_batches(view):
            if self.is_done:
                break
            size = position + header.size
            if header.magic != MAGIC or not crc_ok(view[position:size]):
                raise DecodeError("a batch does not match its checksum")
            self._check_position(header)
            start_offset = min(start_offset, header.base_offset)
            self._offset, self._epoch = header.next_offset, header.leader_epoch
            self.batch_count += 1
        if not size:
            raise DecodeError("no whole batch is there")
        return Piece(self._key, start_offset, self._offset, previous_epoch, data[:size])

    def _check_position(self, header: BatchHeader) -> None:
        """Check the offsets and the leader epoch of the next batch, which its checksum does not cover."""
        log = self._partition.log
        # DeleteRecords can put the log start within a batch. Only compaction leaves gaps, also in offloaded records.
        lowest = self._previous.offset if self._offset == self._end.log_start else self._offset
        highest = max(self._offset, log.compaction.offsets.compacted_below, log.start_offset)
        is_in_place = (
            lowest <= header.base_offset <= highest and self._offset < header.next_offset <= self._end.offset
        )
        if not is_in_place or not self._epoch <= header.leader_epoch <= self._partition.leader_epoch:
            raise DecodeError(
                f"the next batch has the offsets {header.base_offset} to {header.last_offset} "
                f"and the leader epoch {header.leader_epoch}"
            )
