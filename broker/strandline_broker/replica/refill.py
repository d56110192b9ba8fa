"""Repairs a compacted log from its copy in the bucket (docs/design/log.md#damage-on-the-volume).

`replica.repair` uses this when the leader is the only in-sync replica, and the bucket's batches do not fit over the
damaged bytes. That happens because the cleaner has compacted the two copies at different times.

Replacing only the damaged batches would be unsafe. For example, the bucket may still have a key's value, while this log
has already removed the later tombstone of that key. The deleted key would then reappear. Conversely, the bucket may
lack a tombstone whose value this log still has.

A *refill* therefore replaces a whole prefix of the log. The prefix includes the damage, and extends at least to
`removed_below`, the offset below which the cleaner may have removed tombstones and transaction markers. The part that
is kept thus still has all of its tombstones and markers:

    log start              damage      removed below
        |--------- from the bucket ---------|---- kept ----|

The partition keeps serving during a refill. All new segments are written first, and then swapped in together, even if
the broker crashes in between. A mix of old and new segments could have a value without its tombstone, or aborted
records without their marker. Afterwards, the cleaner treats the whole log as not yet compacted.
"""

import asyncio
import errno
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.log.compaction.cleaner_records import empty_batch
from strandline_broker.log.compaction.cleaner_worker import CleaningAborted
from strandline_broker.log.compaction.swap import SegmentSwap, drive, remove_files
from strandline_broker.log.disk.files import FileCache
from strandline_broker.log.names import CLEANED_SUFFIX
from strandline_broker.log.segments.scan import iter_verified
from strandline_broker.log.segments.segment import Segment
from strandline_broker.replica.good_copies import Missing, Source
from strandline_broker.replica.remote import RemoteCorrupt, RemoteLog, RemoteUnavailable
from strandline_broker.seams.disk import DiskError
from strandline_broker.seams.threads import sharing_gil
from strandline_protocol.batch import TRANSACTIONAL_FLAG, build_batch, read_header

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from concurrent.futures import Executor

    from strandline_broker.log.log import Log
    from strandline_broker.log.state.transactions import AbortedTransaction
    from strandline_protocol.file_range import ReadableFile


_MAX_SEGMENT_BYTES: Final = (1 << 31) - 1
"""The size limit of a new segment. The bucket's copy may be less compacted, and thus larger, than the old segment."""
_WRITER_FILES: Final = 16
"""The capacity of the file cache that each `_SegmentWriter` has for itself."""


class Refill(SegmentSwap):
    """One attempt to refill a leader's log. `source` reads and verifies the batches of `remote`."""

    def __init__(self, log: Log, remote: RemoteLog, source: Source, executor: Executor) -> None:
        super().__init__(log)
        self._remote = remote
        self._source = source
        self._executor = executor
        self._bucket_end = remote.end_offset
        # The aborted transactions whose marker is not copied yet, by the marker's offset. The index entry of an abort is
        # written with its marker, but the bucket object with the marker may not list the transaction. The writers of all
        # segments therefore share this dictionary.
        self._pending_aborts: dict[int, AbortedTransaction] = {}

    async def run(self) -> bool:
        """Replace all damage that the bucket covers. Return False if the log is busy, so that the caller must retry.

        Raises RemoteCorrupt if the bucket has no usable copy, and other RemoteErrors, CorruptBatch and OSError.
        """
        log = self.log
        damage_ends = [
            damaged.end_offset for _, damaged in log.damage if damaged.end_offset <= self._bucket_end
        ]
        end_offset = max([log.compaction.offsets.removed_below, *damage_ends])
        if end_offset > self._bucket_end:
            raise RemoteCorrupt("the cleaner has removed tombstones that were never uploaded")
        if end_offset > log.active.base_offset:
            # The prefix reaches into the active segment, and only sealed segments can be replaced.
            has_rolled = log.roll(log.now_ms)
            if has_rolled:
                log.sync_soon()
        first, last = log.segment_of(log.start_offset), log.segment_of(end_offset - 1)
        segments = log.segments[first : last + 1]
        if not damage_ends:
            return False  # the bucket covers none of the damage yet
        if log.cleaning is not None or segments[-1] is log.active:
            return False  # the cleaner or the appends are using the segments
        if segments[-1].next_offset > log.recovery_point:
            return False  # a replacement must not be more durable than the segment that it replaces
        try:
            with self._running():
                await self._replace(segments)
        except CleaningAborted:
            return False
        return True

    async def _replace(self, segments: list[Segment]) -> None:
        """Write a replacement for each segment, and swap them all in. Replacements that stay unused are removed."""
        log = self.log
        replacements: list[Segment] = []
        try:
            for old in segments:
                new = self._replacement(old.base_offset)
                replacements.append(new)
                new.size = await self._write(old)
                new.next_offset = old.next_offset
            replaced_end = min(segments[-1].next_offset, self._bucket_end)
            await self._in_thread(partial(self._reset_compaction_state, replaced_end))
            self._raise_if_aborted()
            await drive(self._swap(segments, replacements, log.compaction.count_removal), self._executor)
            log.sync_soon()
        finally:
            # `_running` withdraws the replacements of a swap that has begun.
            if not log.failed and not self._pending:
                unused = [new for new in replacements if new.suffix == CLEANED_SUFFIX]
                paths = [path for new in unused for path in new.paths()]
                log.changes.add(partial(remove_files, log, paths), background=True)

    async def _in_thread[T](self, job: Callable[[], T]) -> T:
        """Run a blocking job in the executor. Raises CleaningAborted instead if the refill was aborted."""
        self._raise_if_aborted()
        return await asyncio.get_running_loop().run_in_executor(self._executor, job)

    def _reset_compaction_state(self, end_offset: int) -> None:
        """Record that the prefix may have been cleaned in any way, as after a download. Blocks. Raises DiskError."""
        log, bucket_end = self.log, self._remote.end_offset
        log.compaction.prepare_cleaning(bucket_end, end_offset, self._is_aborted)
        log.compaction.note_mapped(bucket_end)
        if log.keeper is not None:
            log.keeper.mark_dirty(log)

    async def _write(self, old: Segment) -> int:
        """Write and sync the replacement of a segment, and return its size."""
        log = self.log
        await log.changes.wait()  # an earlier attempt may still be removing its files
        writer = await self._in_thread(partial(_SegmentWriter, log, old.base_offset, self._pending_aborts))
        offset = max(old.base_offset, log.start_offset)
        end_offset = min(old.next_offset, self._bucket_end)
        while offset < end_offset:
            offset = await self._copy_from_bucket(writer, offset, end_offset)
        self._raise_if_aborted()
        if end_offset < old.next_offset:
            # The cleaner has merged the segment with records that are not uploaded yet.
            await self._copy_from_segment(writer, old, end_offset)
        last_epoch = log.epochs.epoch_of(old.next_offset - 1)
        return await self._in_thread(partial(writer.finish, old.next_offset, last_epoch))

    async def _copy_from_bucket(self, writer: _SegmentWriter, offset: int, end_offset: int) -> int:
        """Copy one read's batches from `offset` on, but none from `end_offset` on. Return the offset after that read."""
        aborted = await self._remote.aborted_transactions(offset)
        batches = await self._source.read(offset)
        if isinstance(batches, Missing):
            error_type = RemoteCorrupt if batches is Missing.NO_COPY else RemoteUnavailable
            raise error_type(f"offset {offset} cannot be read from the bucket")
        # The batches and the list of aborts must come from the same object, which may have been replaced between the
        # reads.
        aborted_afterwards = await self._remote.aborted_transactions(offset)
        if aborted != aborted_afterwards:
            raise RemoteUnavailable(f"the object of offset {offset} was replaced during the repair")
        await self._in_thread(partial(writer.add_from_bucket, batches, aborted, end_offset))
        return read_header(batches[-1]).next_offset

    async def _copy_from_segment(self, writer: _SegmentWriter, old: Segment, offset: int) -> None:
        """Copy the old segment's own batches from `offset` on."""
        overlapping = self.log.aborted_transactions(offset, old.next_offset)
        aborted = [entry for entry in overlapping if entry.last_offset < old.next_offset]
        positions = range(old.position_of(offset), old.size)
        await self._in_thread(partial(writer.add_from_file, old.file, positions, aborted))
        if writer.end_offset < old.next_offset:
            raise RemoteCorrupt(f"the records from offset {offset} on were never uploaded")


class _SegmentWriter:
    """Writes the `.cleaned` files of one segment. All methods block, and raise DiskError."""

    def __init__(self, log: Log, base_offset: int, pending_aborts: dict[int, AbortedTransaction]) -> None:
        self._pending_aborts = pending_aborts
        files = FileCache(log.disk, _WRITER_FILES)
        self._segment = Segment(
            files, log.directory, base_offset, log.config, log.now_ms, suffix=CLEANED_SUFFIX
        )
        self._segment.remove()
        self._segment.create()

    @property
    def end_offset(self) -> int:
        """The offset after the last appended batch."""
        return self._segment.next_offset

    def add_from_bucket(
        self, batches: Iterable[bytes], aborted: Sequence[AbortedTransaction], end_offset: int
    ) -> None:
        """Append the batches below `end_offset`. Raises RemoteCorrupt if a batch reaches beyond the segment.

        Aborted batches are emptied, because the cleaner may have dropped their entry from a later segment's index.
        """
        aborted_ranges: dict[int, list[range]] = {}
        for entry in aborted:
            if entry.last_offset >= self.end_offset:
                self._pending_aborts[entry.last_offset] = entry
            aborted_ranges.setdefault(entry.producer_id, []).append(
                range(entry.first_offset, entry.last_offset)
            )
        for batch in sharing_gil(iter(batches)):
            header = read_header(batch)
            if header.base_offset >= end_offset:
                return
            if header.base_offset < self._segment.next_offset or header.next_offset > end_offset:
                raise RemoteCorrupt(
                    f"the batch at offset {header.base_offset} does not fit the local segments"
                )
            is_in_transaction = header.attributes & TRANSACTIONAL_FLAG and not header.is_control
            ranges = aborted_ranges.get(header.producer_id, []) if is_in_transaction else []
            is_aborted = any(header.base_offset in offsets for offsets in ranges)
            self._append(empty_batch(header) if is_aborted else batch)
            # The transaction's index entry belongs to the segment with its marker, unless that marker was emptied.
            ended = self._pending_aborts.pop(header.base_offset, None)
            if ended is not None and header.is_control and header.record_count:
                self._segment.index_for_transactions().add([ended])

    def add_from_file(
        self, file: ReadableFile, positions: range, aborted: Sequence[AbortedTransaction]
    ) -> None:
        """Append batches of the old segment, and the aborts whose markers are among them. Raises CorruptBatch."""
        for position, header in sharing_gil(iter_verified(file, positions.start, positions.stop)):
            self._append(file.pread(header.size, position))
        if aborted:
            self._segment.index_for_transactions().add(aborted)

    def _append(self, batch: bytes | bytearray) -> None:
        segment, header = self._segment, read_header(batch)
        if segment.size + header.size > _MAX_SEGMENT_BYTES:
            raise DiskError(errno.EFBIG, "the copy in the bucket is too large for one segment", segment.path)
        segment.append(
            [(batch, header.base_offset, header.last_offset, header.max_timestamp, header.size)], header.size
        )

    def finish(self, end_offset: int, leader_epoch: int) -> int:
        """Make the segment end at `end_offset`, as a swap requires. Sync it and return its size."""
        segment = self._segment
        if segment.next_offset < end_offset:
            last_offset = end_offset - 1
            self._append(
                build_batch((), base_offset=last_offset, last_offset=last_offset, leader_epoch=leader_epoch)
            )
        for file in segment.seal():
            file.datasync()
        lacks_transaction_index = segment.transactions is not None and segment.transactions.write_failed
        if segment.has_unwritten_index or lacks_transaction_index:
            raise DiskError(errno.ENOSPC, "cannot write the indexes", segment.path)
        return segment.size
