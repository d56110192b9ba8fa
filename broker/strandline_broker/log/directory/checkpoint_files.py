"""Keeps the catalog's offsets in the four checkpoint files of a data directory.

Recovery points and high watermarks are checkpointed with topic ids, so a start finds their logs
after a rename (`startup.py`). All other entries identify a log only by its key. A key is *stale* while the files may have
entries under it for a log that was deleted or renamed. A new log that inherited those entries would start at a wrong
offset, so the files are rewritten before a stale key is used again.

The event loop may call only `capture`, which takes no lock. The other methods run in threads,
and raise DiskError if a write fails. `log/state/checkpoints.py` has the format of the files.
"""

import logging
import threading
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from strandline_broker.log.names import log_directory
from strandline_broker.log.state.checkpoints import (
    CLEANER_OFFSETS,
    HIGH_WATERMARKS,
    LOG_STARTS,
    RECOVERY_POINTS,
    CorruptCheckpoint,
    OffsetEntries,
    TopicPartition,
    encode_offsets,
    read_offset_entries,
)
from strandline_broker.log.state.checksums import has_checksum
from strandline_broker.log.state.small_files import LOCAL_START

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping
    from uuid import UUID

    from strandline_broker.log.directory.catalog import Catalog, LogRecord
    from strandline_broker.log.log import Log
    from strandline_broker.problems import PartitionId
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)
CHECKPOINT_FILES = (RECOVERY_POINTS, LOG_STARTS, HIGH_WATERMARKS, CLEANER_OFFSETS)


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The offsets of all logs at one moment, with the two counters that show whether they may still be written."""

    files: CheckpointFiles
    names_round: int
    truncation_round: int
    recovery_points: Mapping[TopicPartition, int]
    log_starts: Mapping[TopicPartition, int]
    high_watermarks: Mapping[TopicPartition, int]

    def write(self) -> None:
        """Write the three files. Blocks. Raises DiskError."""
        self.files.write(self)


class CheckpointFiles:
    """The only writer of new checkpoints."""

    def __init__(self, disk: Disk, root: str, catalog: Catalog) -> None:
        self._disk = disk
        self._root = root
        self._catalog = catalog
        self.lock = threading.Lock()
        """Serializes the writes of the files with each other, and with renames. The event loop must never take it."""
        # The known content of each checkpoint file, by its name.
        self._written: dict[str, OffsetEntries] = {}
        self._stale_keys: set[TopicPartition] = set()
        # Counts the calls of `store_recovery_point`. The recovery points of an earlier `Checkpoint` may be too high.
        self._truncation_round = 0
        # Counts renames, deletions and forgotten losses. The keys of an earlier `Checkpoint` may belong to other logs. The
        # number rises after the catalog's change, so that it also invalidates a capture from during that change.
        self._names_round = 0

    def _path(self, name: str) -> str:
        return f"{self._root}/{name}" if self._root else name

    # -- start -----------------------------------------------------------------------------------------------

    def load(self) -> dict[str, OffsetEntries]:
        """Return the entries of each file."""
        return {name: self._read_checkpoint(name) for name in CHECKPOINT_FILES}

    def _read_checkpoint(self, name: str) -> OffsetEntries:
        """Return the entries of a checkpoint file, or no entries if the file is corrupt."""
        try:
            entries = read_offset_entries(self._disk, self._path(name))
            if name == LOG_STARTS:
                return OffsetEntries(self._limit_unchecked_starts(dict(entries.offsets)), {})
            return entries
        except CorruptCheckpoint as error:
            logger.warning("ignoring a corrupt checkpoint file: %s", error)
            return OffsetEntries({}, {})

    def _limit_unchecked_starts(self, starts: dict[TopicPartition, int]) -> dict[TopicPartition, int]:
        """Return the checkpointed log starts, lowered where they cannot be trusted.

        A checkpoint without a checksum may be damaged unnoticed, and a log start that is too high deletes records. Each
        log writes its start to its own file before the checkpoint gets it, so that file gives an upper limit. A log
        whose file cannot be read is omitted.
        """
        if not starts or has_checksum(self._disk.read_bytes(self._path(LOG_STARTS))):
            return starts
        checked = {}
        for key, offset in starts.items():
            with suppress(OSError):
                own = LOCAL_START.read(self._disk, self._path(log_directory(*key)))
                checked[key] = min(offset, own.value or 0)
        return checked

    def rewrite_outdated(self, stored: Mapping[str, OffsetEntries]) -> None:
        """Rewrite the files whose `stored` entries differ from the catalog's. Call this before any log is opened."""
        catalog = self._catalog
        # The order matters after a crash. Only the last two files show which keys of the first two are outdated, and a
        # loss must be in the recovery points before it leaves the high watermarks.
        for name, offsets in (
            (LOG_STARTS, catalog.log_starts()),
            (CLEANER_OFFSETS, catalog.cleaned_offsets()),
            (RECOVERY_POINTS, catalog.recovery_points() | catalog.losses()),
            (HIGH_WATERMARKS, catalog.high_watermarks()),
        ):
            if offsets != stored[name].offsets:
                self._write_file(name, offsets)

    # -- regular checkpoints ---------------------------------------------------------------------------------

    def capture(self, high_watermarks: Mapping[PartitionId, int] | None = None) -> Checkpoint:
        """Enter these high watermarks in the catalog, and return the offsets of all logs for a thread to write."""
        catalog = self._catalog
        if high_watermarks is not None:
            for partition_id, offset in high_watermarks.items():
                record = catalog.find(partition_id)
                if record is not None:
                    catalog.set_high_watermark(record, offset)
        # The counters are read before the offsets, which a thread may be changing.
        return Checkpoint(
            self,
            self._names_round,
            self._truncation_round,
            catalog.recovery_points(),
            catalog.log_starts(),
            catalog.high_watermarks(),
        )

    def write(self, checkpoint: Checkpoint) -> None:
        """Write those offsets of a checkpoint that no later change has invalidated."""
        with self.lock:
            self._write_checkpoint(checkpoint)

    def _write_checkpoint(self, checkpoint: Checkpoint) -> None:
        if checkpoint.names_round != self._names_round:
            return  # a new log with a reused name must not inherit these offsets
        # Do not overwrite the lower recovery points that a later truncation has written.
        if checkpoint.truncation_round == self._truncation_round:
            self._write_file(RECOVERY_POINTS, checkpoint.recovery_points)
        self._write_file(LOG_STARTS, checkpoint.log_starts)
        self._write_file(HIGH_WATERMARKS, checkpoint.high_watermarks)

    def _write_file(self, name: str, offsets: Mapping[TopicPartition, int]) -> None:
        """Write a checkpoint file unless its contents are unchanged. Raises DiskError.

        Offset 0 is the default and is omitted, so creating and deleting empty logs causes no writes.
        """
        if name == RECOVERY_POINTS:
            offsets = {**offsets, **self._catalog.losses()}
        offsets = {key: offset for key, offset in offsets.items() if offset or name == CLEANER_OFFSETS}
        entries = OffsetEntries(offsets, self._topic_ids_to_store(name, offsets))
        # The cached copy is removed during the write, because the file's contents are unknown after a failure.
        written_entries = self._written.pop(name, None)
        if written_entries != entries:
            self._disk.write_atomic(self._path(name), encode_offsets(offsets, entries.topic_ids))
        self._written[name] = entries

    def _topic_ids_to_store(self, name: str, keys: Iterable[TopicPartition]) -> dict[TopicPartition, UUID]:
        """Return the topic ids for a checkpoint's entries. Only the files that can show a loss have them."""
        if name not in (RECOVERY_POINTS, HIGH_WATERMARKS):
            return {}
        known = self._catalog.topic_ids()
        return {key: known[key] for key in keys if key in known}

    def forget_written(self, name: str) -> None:
        """Make the next checkpoint write a file even if its offsets are unchanged. Hold `lock`."""
        self._written.pop(name, None)

    # -- truncation and compaction ---------------------------------------------------------------------------

    def store_recovery_point(self, log: Log, offset: int) -> None:
        """Lower the recorded recovery point before a truncation (see `log.RecoveryPointKeeper`)."""
        with self.lock:
            self._truncation_round += 1
            record = self._catalog.record_of(log)
            points = self._catalog.recovery_points()
            if record is not None:
                points[record.key] = offset
            self._write_file(RECOVERY_POINTS, points)
            # Records that are appended after the truncation will be dirty.
            if record is not None and offset < (record.cleaned_offset or 0):
                self._write_cleaned_offset(record, offset)

    def note_cleaned(self, log: Log, offset: int, sync_round: int) -> None:
        """Checkpoint `offset` as cleaned, unless `log` was closed or truncated since `sync_round`. Raises DiskError.

        `sync_round` is the value of `Log.sync_round` when the compaction began. A truncation changes that value, and the
        records below `offset` may then be new ones that were never compacted.
        """
        with self.lock:
            record = self._catalog.record_of(log)
            if record is not None and not log.failed and log.sync_round == sync_round:
                self._write_cleaned_offset(record, offset)

    def mark_dirty(self, log: Log) -> None:
        """Move the cleaner's checkpoint back to the log start (see `log.RecoveryPointKeeper`)."""
        with self.lock:
            record = self._catalog.record_of(log)
            if record is not None and record.cleaned_offset is not None:
                self._write_cleaned_offset(record, log.start_offset)

    def reconcile_cleaned_offset(self, record: LogRecord, log: Log) -> None:
        """Make a newly opened log count as dirty if it does not match the cleaner's checkpoint. Raises DiskError."""
        cleaned_offset = record.cleaned_offset or 0
        if cleaned_offset > max(log.compaction.offsets.compacted_below, log.start_offset):
            # The log's compaction history does not know of this cleaning.
            log.compaction.cover_untracked_cleaning(cleaned_offset)
            # The directory may also be a backup from before that cleaning.
            self._catalog.set_cleaned_offset(record, log.start_offset)
        if log.end_offset < cleaned_offset or (cleaned_offset and log.recovery.lost_synced):
            # Otherwise a tombstone could expire while an older value of its key remains.
            logger.warning(
                "%s may be older than its cleaner checkpoint, so the whole log counts as dirty", log.directory
            )
            with self.lock:
                self._write_cleaned_offset(record, log.start_offset)

    def _write_cleaned_offset(self, record: LogRecord, offset: int) -> None:
        self._catalog.set_cleaned_offset(record, offset)
        self._write_file(CLEANER_OFFSETS, self._catalog.cleaned_offsets())

    # -- losses ----------------------------------------------------------------------------------------------

    def store_losses(self) -> None:
        """Write the recovery points, so that the next start finds every loss in the catalog."""
        with self.lock:
            self._write_file(RECOVERY_POINTS, self._catalog.recovery_points())

    def forget_losses(self, partition_ids: Iterable[PartitionId]) -> None:
        """Durably accept that the lost logs of these partitions end where they do now."""
        records = map(self._catalog.find, partition_ids)
        self._forget_losses([record for record in records if record is not None])

    def forget_missing(self) -> None:
        """Durably accept that the missing logs are gone."""
        records = self._catalog.missing()
        self._forget_losses(records)
        for record in records:
            self._catalog.dismiss_missing(record)

    def _forget_losses(self, records: Iterable[LogRecord]) -> None:
        with self.lock:
            losses = {record: record.lost_at for record in records if record.lost_at is not None}
            for record in losses:
                self._catalog.forget_loss(record)
            self._names_round += 1  # an earlier capture may have the former offsets
            try:
                self._write_checkpoint(self.capture())
            except OSError:
                for record, lost_at in losses.items():
                    self._catalog.note_lost(record, lost_at)
                raise

    # -- renamed and deleted logs ----------------------------------------------------------------------------

    @contextmanager
    def renaming(self, record: LogRecord, new_key: TopicPartition) -> Iterator[None]:
        """Let the block rename a directory and its record, so that a crash at any point keeps the evidence of a loss."""
        old_key = record.key
        with self.lock:
            if record.may_be_lost:
                # A start finds the entry under either key by its topic id, which an old checkpoint may still lack.
                self._stale_keys.update((old_key, new_key))
                self._write_file(RECOVERY_POINTS, self._catalog.recovery_points())
            yield
            self._stale_keys.add(old_key)
            self._names_round += 1

    def remove_logs(self, records: Collection[LogRecord]) -> None:
        """Remove logs whose directories are gone from the catalog and from all checkpoints.

        A failed write is only logged, because deleting logs must work on a full disk. A new log must not inherit the stale
        entries, so no log is created until the write has succeeded.
        """
        if not records:
            return
        with self.lock:
            for record in records:
                self._catalog.note_removed(record)
                self._stale_keys.add(record.key)
            self._names_round += 1
        try:
            self.rewrite_stale()
        except OSError as error:
            logger.warning("cannot remove deleted logs from the checkpoints: %s", error)

    def mark_stale(self, keys: Iterable[TopicPartition]) -> None:
        """Record that the entries under these keys no longer match the catalog."""
        with self.lock:
            self._stale_keys.update(keys)

    def is_stale(self, key: TopicPartition) -> bool:
        """Return whether the files may have another log's entries under this key."""
        return key in self._stale_keys

    def rewrite_stale(self) -> None:
        """Rewrite the files if any key is stale."""
        if not self._stale_keys:
            return
        with self.lock:
            self._write_file(CLEANER_OFFSETS, self._catalog.cleaned_offsets())
            self._write_checkpoint(self.capture())
            self._stale_keys.clear()
