"""Log recovery: turns the files in a log's directory into a consistent log, whatever a crash has left there.

`Log` calls `load_log` whenever it is opened. The *recovery point* is the offset up to which the log was known to be
durable. A batch is *torn* if a crash interrupted its write, which can happen only above that offset. The stages are:

1. Complete or undo an interrupted compaction (`complete_swaps`).
2. Decide at which offset the log starts (`evidence.py`).
3. List the segments, find the log end and remove the torn batches.
4. Load the leader epochs, and make the recovered records durable.
5. Rebuild the producer state and the indexes of aborted transactions.

After a clean shutdown the files are trusted, and sealed segments are not even read. Otherwise every batch is validated,
starting with the segment of the recovery point. The log is truncated at the first batch that a crash has torn.

A crash cannot explain a bad batch that was synced, or one that is wrong in a single bit. Such a batch may have been
acknowledged, so recovery keeps it and all later batches, and lists it in `Segment.damage` for a repair.

Data that is accepted above the recovery point is rewritten before it is synced. If only the process restarted, the data may
have come from the page cache, and a failed sync of the previous process leaves pages there that no later sync writes
(Rebello et al., "Can Applications Recover from fsync Failures?", ATC 2020). The size of the last segment is
rewritten for the same reason.

Unlike in Kafka, an offset gap between two segments above the recovery point also ends the log. It means that the tail of
the older segment was lost at a batch boundary. Kafka's compaction leaves such gaps, but here a cleaned segment keeps its
last batch, even if empty, and therefore its end offset.

A *swap* replaces segments with their compacted version (`cleaner.py` lists the steps). The new files are renamed from
`.cleaned` to `.swap`, and the original files are *retired*, which means renamed to `.deleted`. A `.log.swap`
file was synced before it got that name, and it replaces everything from its base offset to its end, if the names of the
other segments confirm that end. `.cleaned` files, and `.swap` indexes without a log file, are removed.

Recovery reads whole segments. Starting within one would need durable indexes and a producer snapshot there, which costs
the syncs per log that the journal saves.

A batch that is wrong in one bit still counts with its leader epoch, because a repair accepts only a copy with that epoch.
If the synced segment with the log start is gone, recovery keeps the later segments, and puts a file without a valid batch
in its place.

Source: Kafka `LogLoader` (`load`, `removeTempFilesAndCollectSwapFiles`), `LogSegment.recover`,
`UnifiedLog.rebuildProducerState`.
"""

import logging
from bisect import bisect_right
from contextlib import closing
from dataclasses import dataclass, replace
from heapq import merge
from itertools import groupby, pairwise
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.log.config import LONG_MAX, LogConfig
from strandline_broker.log.disk.files import ClosedFile, FileCache
from strandline_broker.log.integrity.damage import DamagedRange, Expected, flipped_batch, scan_segment
from strandline_broker.log.names import (
    CLEANED_SUFFIX,
    DELETED_SUFFIX,
    INDEX_SUFFIX,
    LOG_SUFFIX,
    SEGMENT_SUFFIXES,
    SNAPSHOT_SUFFIX,
    SWAP_SUFFIX,
    TEMPORARY_SUFFIX,
    TXN_INDEX_SUFFIX,
    file_name,
    split_name,
)
from strandline_broker.log.producers import ProducerState, snapshot_path
from strandline_broker.log.segments.scan import CorruptBatch, iter_verified
from strandline_broker.log.segments.segment import MAX_RELATIVE_OFFSET, Segment
from strandline_broker.log.state.abort_counts import first_incomplete
from strandline_broker.log.state.epoch_check import is_contradicted
from strandline_broker.log.state.epochs import LeaderEpochs
from strandline_broker.log.state.evidence import Decision, Evidence, LastRun, decide, read_evidence
from strandline_broker.log.state.small_files import ABORT_COUNTS, EPOCHS, FileState
from strandline_protocol.batch import HEADER_SIZE, BatchHeader, read_header

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline_broker.log.disk.changes import FileChanges
    from strandline_broker.log.state.producer_history import ProducerHistory
    from strandline_broker.log.state.transactions import AbortedTransaction
    from strandline_broker.seams.disk import Disk, File

logger = logging.getLogger(__name__)
_COPY_BYTES = 1 << 20
_MISSING_SEGMENT = b"The segment file with these offsets was missing when the broker opened this log.\n"
"""The contents of the placeholder file that `_replace_missing_start` writes."""


@dataclass(slots=True)
class RecoveryReport:
    """The findings of opening a log. `lost_synced` indicates data loss."""

    clean: bool
    """Whether the last shutdown was clean and the files confirmed it, so that no batch needed validation."""
    recovery_point: int
    end_offset: int = 0
    segments_checked: int = 0
    """The number of segments whose batches were validated."""
    truncated_bytes: int = 0
    removed_segments: int = 0
    reason: str = ""
    """Why recovery has cut the log short, or "" if it has not."""

    @property
    def lost_synced(self) -> bool:
        """Whether the log ends below its recovery point, which means that synced data was lost."""
        return self.end_offset < self.recovery_point

    def note_unknown_loss(self, reason: str) -> None:
        """Record that synced data after the log end may be lost, although it is unknown how much."""
        self.recovery_point = max(self.recovery_point, self.end_offset + 1)
        self.reason = reason


@dataclass(slots=True)
class LoadedLog:
    """A log as found on disk, ready to be served."""

    segments: list[Segment]
    epochs: LeaderEpochs
    evidence: Evidence
    """What the log's small files contained, such as its start offset and its leader epochs."""
    decision: Decision
    """Where the log starts, as `decide` has concluded from `evidence`."""
    report: RecoveryReport
    names_dirty: bool
    """Whether the directory may have unsynced entries. The first sync makes them durable."""
    unsynced_indexes: list[ClosedFile]
    """The rebuilt indexes of sealed segments. The first sync makes them durable, and until then recovery rebuilds them."""


class _UnprovenRange(NamedTuple):
    """The bytes `[start, end)` of the file at `path`."""

    path: str
    start: int
    end: int


def load_log(
    files: FileCache,
    changes: FileChanges,
    directory: str,
    config: LogConfig,
    producers: ProducerState,
    *,
    history: ProducerHistory,
    now_ms: int,
    last_run: LastRun,
    names_synced: bool,
) -> LoadedLog:
    """Open or create the log in `directory`, and load its producer state into `producers`.

    `changes` must be inline. `names_synced` means that the directory's entries are known to be durable. All recovered
    records are durable on return. Raises DiskError.
    """
    assert changes.is_inline, "recovery needs its file changes to complete immediately"
    disk = files.disk
    if not disk.exists(directory):
        disk.makedirs(directory)
    elif not (last_run.clean or names_synced):
        # A killed process may have left unsynced directory entries, and recovery relies on them being durable.
        disk.sync_dir(directory)
    has_swapped = complete_swaps(files, directory)
    evidence = read_evidence(disk, directory, last_run)
    decision = decide(evidence)
    for warning in decision.warnings:
        logger.warning("%s: %s", directory, warning)
    loader = _Loader(
        files, changes, directory, config, now_ms, history=history, evidence=evidence, decision=decision
    )
    return loader.load(producers, names_changed=has_swapped, names_synced=names_synced)


class _Loader:
    """Opens one log. `load` runs the stages in order, and the fields carry their findings to the later stages."""

    def __init__(
        self,
        files: FileCache,
        changes: FileChanges,
        directory: str,
        config: LogConfig,
        now_ms: int,
        *,
        history: ProducerHistory,
        evidence: Evidence,
        decision: Decision,
    ) -> None:
        self.changes = changes
        self.files = files
        self.disk = files.disk
        self.directory = directory
        self.config = config
        self.now_ms = now_ms
        self.history = history
        self.evidence = evidence
        self.decision = decision
        self.report = RecoveryReport(evidence.last_run.clean, evidence.last_run.recovery_point)
        self.segments: list[Segment] = []
        self.snapshots: list[int] = []
        self.names_changed = False
        """Whether the directory has changed since its last sync."""
        self.synced = False
        """Whether this loader has synced the directory."""
        self.dirty: list[ClosedFile] = []
        """The files of the validated segments, which may need a sync."""
        self.unsynced_indexes: list[ClosedFile] = []
        """The rebuilt indexes of sealed segments, which are also in `dirty`."""
        self.unproven: list[_UnprovenRange] = []
        """The byte ranges that were accepted above the recovery point.

        Nothing proves that they have reached the disk, so `_sync` writes them again.
        """
        self.epoch_changes: list[tuple[int, int]] = []
        """The leader epoch and the base offset of each validated batch that begins an epoch."""
        self.newest_batch = (-1, -1)
        """The leader epoch and the base offset of the batch that was validated last."""
        self.flipped_headers: list[BatchHeader] = []
        """The true headers of the batches that are wrong in one bit. Such a batch may be the first of its epoch."""
        self.start_offset = decision.bounds.local_start
        self.checked_from = LONG_MAX
        """Base offset of the first validated segment. Earlier segments are known to be synced."""
        self.transaction_indexes: set[int] = set()
        """Base offsets of the segments that have a transaction index."""
        self.first_unindexed = LONG_MAX
        """Base offset of the first segment that lacks its offset index, or entries of its transaction index."""

    def load(self, producers: ProducerState, *, names_changed: bool, names_synced: bool) -> LoadedLog:
        """Open the segments, and then load the leader epochs, the producers and the aborted transactions."""
        self.names_changed = names_changed
        start_offset = self.start_offset
        self._list_files(start_offset)
        is_new = not self.segments
        self._open_segments()
        end_offset = self.segments[-1].next_offset
        self.report.end_offset = end_offset
        epochs = self._load_epochs(end_offset)
        self._sync()
        if epochs.dirty:
            # The recovered records count as synced, so a later recovery may not scan their epochs again.
            EPOCHS.write(self.disk, self.directory, epochs.entries)
            epochs.dirty = False
        # A snapshot above the recovery point may describe other batches than the recovered ones.
        known_end = end_offset if self.report.clean else min(end_offset, self.report.recovery_point)
        # One at the first segment describes only earlier batches, so no replay could replace it. The recorded recovery
        # point can lag behind that offset after a reset. A reset stores its start only after removing the old snapshots.
        stored_start = self.evidence.local_start.value or 0
        self._drop_snapshots_above(max(known_end, min(stored_start, self.segments[0].base_offset)))
        self._load_producers(producers, is_volume_synced=names_synced)
        self._load_transactions(producers)
        if is_new or self.names_changed:
            self._sync_names()
        if self.report.lost_synced:
            logger.error(
                "%s ends at %d although it was durable up to %d: %s",
                self.directory,
                end_offset,
                self.report.recovery_point,
                self.report.reason or "segments are missing",
            )
        names_dirty = not (self.report.clean or self.synced or names_synced)
        return LoadedLog(
            self.segments,
            epochs,
            self.evidence,
            self.decision,
            self.report,
            names_dirty,
            self.unsynced_indexes,
        )

    def _load_producers(self, producers: ProducerState, *, is_volume_synced: bool) -> None:
        """Hand the snapshots over to the log's history, which loads `producers` and removes the unusable files."""
        self.history.recover(producers, self.segments, self.snapshots)
        producers.end_deleted_gaps(self.start_offset)
        if self.snapshots != self.history.snapshots.offsets:
            self.snapshots = list(self.history.snapshots)
            self.names_changed = True
        recovery_point = self.report.recovery_point
        if recovery_point in self.snapshots and not (self.report.clean or is_volume_synced):
            # A killed process may not have synced this snapshot, on which a later offloading relies.
            ClosedFile(self.disk, snapshot_path(self.directory, recovery_point)).datasync()

    def _open_segments(self) -> None:
        """Find the end of the listed segments, and make them begin at the log start. At least one segment remains."""
        start_offset, lacks_start = self.start_offset, self.decision.lacks_first_segment
        if lacks_start and self.report.recovery_point <= start_offset:
            # The segment with the log start is missing, so neither it nor any later segment was ever synced.
            self.report.reason = f"no segment contains the log start offset {start_offset}"
            logger.warning("%s: %s; resetting the log to that offset", self.directory, self.report.reason)
            self._remove_segments(0)
        if self.segments:
            self._find_end()
            if lacks_start:
                self._replace_missing_start(start_offset)
        if self.segments and self.segments[-1].next_offset < start_offset:
            self._skip_to_start()
        elif self._has_offloaded and start_offset not in self.snapshots:
            self._handle_missing_snapshot()
        self._ensure_segment(start_offset)

    def _skip_to_start(self) -> None:
        """Remove the segments of a log that ends below its local start, such as an older copy of the directory."""
        start_offset, end_offset = self.start_offset, self.segments[-1].next_offset
        logger.warning(
            "%s ends at %d, below its start %d; resetting the log to its start offset",
            self.directory,
            end_offset,
            start_offset,
        )
        if start_offset not in self.snapshots:
            # The epochs go first, because only the segments would show the skip after a crash.
            self._drop_epochs()
            if self._has_offloaded and end_offset < self.report.recovery_point:
                self._note_lost_producers(f"its segments end at {end_offset}")
        self._remove_segments(0)

    def _handle_missing_snapshot(self) -> None:
        """Handle a log that has offloaded records, but no producer snapshot at its local start."""
        last_run = self.evidence.last_run
        if not self.segments:
            self._drop_epochs()
            if last_run.clean:  # otherwise a crash may have interrupted a reset
                self._note_lost_producers("its segments and its producer snapshot are missing")
        is_empty = not any(segment.size for segment in self.segments)
        if is_empty and self.decision.is_outdated and not self.evidence.epochs.value:
            # A crash has followed `_skip_to_start`, possibly before the checkpoint recorded the loss.
            self._note_lost_producers("it has skipped records that are in the bucket")

    @property
    def _has_offloaded(self) -> bool:
        tier_start = self.decision.bounds.tier_start
        return tier_start is not None and tier_start < self.start_offset

    def _drop_epochs(self) -> None:
        """Make the log count as uninitialized, so that a leader sends the producers of the earlier records."""
        EPOCHS.write(self.disk, self.directory, [])
        self.evidence = replace(self.evidence, epochs=EPOCHS.read(self.disk, self.directory))
        self.epoch_changes.clear()

    def _note_lost_producers(self, reason: str) -> None:
        """Make an empty log count as lost. It must not lead without its producers, even if the bucket has all records."""
        self.report.end_offset = self.start_offset
        self.report.note_unknown_loss(reason)

    def _segment(self, base_offset: int) -> Segment:
        return Segment(
            self.files, self.directory, base_offset, self.config, self.now_ms, changes=self.changes
        )

    def _ensure_segment(self, start_offset: int) -> None:
        """Create an empty segment at `start_offset` if the log has none, because a log always has an active segment."""
        if not self.segments:
            segment = self._segment(start_offset)
            segment.create()
            segment.update_roll_limits()
            self.segments.append(segment)

    def _replace_missing_start(self, start_offset: int) -> None:
        """Put a damaged segment in place of the oldest ones, which were synced and then removed from the volume.

        A higher log start would also delete the good copies on the other replicas. The file is not empty, because an empty
        one would pass for a gap in a compacted log.
        """
        segment, end_offset = self._segment(start_offset), self.segments[0].base_offset
        logger.error(
            "%s: no segment file has the offsets %d to %d", self.directory, start_offset, end_offset - 1
        )
        self.disk.write_atomic(segment.path, _MISSING_SEGMENT)
        segment.size, segment.next_offset = len(_MISSING_SEGMENT), end_offset
        segment.damage = (DamagedRange(0, segment.size, start_offset, end_offset, "their file is missing"),)
        self.segments.insert(0, segment)

    # -- files -----------------------------------------------------------------------------------------------

    def _list_files(self, start_offset: int) -> None:
        """List the segments and the snapshots, and remove the files that belong to no segment of the log."""
        bases: list[int] = []
        indexes: list[tuple[int, str]] = []
        for name in self.disk.listdir(self.directory):
            offset, suffix = split_name(name)
            if suffix == LOG_SUFFIX:
                bases.append(offset)
            elif suffix == SNAPSHOT_SUFFIX:
                self.snapshots.append(offset)
            elif suffix in SEGMENT_SUFFIXES:
                indexes.append((offset, name))
            elif name.endswith((DELETED_SUFFIX, CLEANED_SUFFIX, TEMPORARY_SUFFIX)):
                self._remove(f"{self.directory}/{name}")
        bases.sort()
        self.snapshots.sort()
        # Remove segments that retention or DeleteRecords deleted and that a crash brought back.
        while len(bases) > 1 and bases[1] <= start_offset:
            self._segment(bases.pop(0)).remove()
            self.names_changed = True
        segment_bases = set(bases)
        for offset, name in indexes:
            if offset not in segment_bases:
                self._remove(f"{self.directory}/{name}")
            elif name.endswith(TXN_INDEX_SUFFIX):
                self.transaction_indexes.add(offset)
        # A missing offset index suggests that an administrator has removed a segment's indexes (see
        # `_replay_unproven_aborts`). After a crash, however, the last of several segments may not have written its index
        # yet.
        must_have_index = bases if self.report.clean or len(bases) == 1 else bases[:-1]
        indexed = {offset for offset, name in indexes if name.endswith(INDEX_SUFFIX)}
        self.first_unindexed = min(set(must_have_index) - indexed, default=LONG_MAX)
        for base in bases:
            segment = self._segment(base)
            segment.size = segment.file.size()
            if self.segments:
                self.segments[-1].next_offset = base
            self.segments.append(segment)

    def _remove(self, path: str) -> None:
        self.files.forget(path)
        self.disk.remove(path)
        self.names_changed = True

    def _remove_snapshot(self, offset: int) -> None:
        self._remove(f"{self.directory}/{offset:020d}{SNAPSHOT_SUFFIX}")

    def _drop_snapshots_above(self, end_offset: int) -> None:
        while self.snapshots and self.snapshots[-1] > end_offset:
            self._remove_snapshot(self.snapshots.pop())

    def _remove_segments(self, first: int) -> None:
        """Remove the segments from index `first` on, newest first, so that a crash in between leaves no gap."""
        while len(self.segments) > first:
            self.segments.pop().remove()
            self.report.removed_segments += 1
            self.names_changed = True

    # -- aborted transactions --------------------------------------------------------------------------------

    def _load_transactions(self, producers: ProducerState) -> None:
        """Load the indexes of aborted transactions, and add the entries that they lack. Raises DiskError.

        An index entry is known to be complete if it is below the newest producer snapshot or in a segment that needed no
        validation. Later entries may describe batches that recovery has removed, so they are discarded. They are
        replaced with the aborts that `producers` collected when it replayed the batches after that snapshot.

        If earlier entries may be missing too, for example because `abort-counts` records more entries than an index has,
        a second replay finds those.
        """
        newest_snapshot = self.snapshots[-1] if self.snapshots else 0
        complete_below = max(newest_snapshot, self.checked_from)
        for segment_index, segment in enumerate(self.segments):
            if segment.base_offset not in self.transaction_indexes:
                continue
            is_valid = segment.load_transactions()
            if not is_valid:
                self._rebuild_transactions(segment_index)
        has_lost_entries = self._find_lost_entries()
        for segment in self.segments:
            # A segment that now ends exactly there may have lost its later markers, but not their entries.
            is_unproven = segment.base_offset >= self.checked_from and segment.next_offset >= complete_below
            if segment.transactions is not None and is_unproven:
                segment.transactions.truncate_to(complete_below)
        earlier_state = self._replay_unproven_aborts()
        unproven, replayed = earlier_state.take_aborted(), producers.take_aborted()
        if has_lost_entries:
            # A damaged batch may be the marker of a lost entry, so consumers must wait for its repair.
            producers.add_earlier_gaps(earlier_state.replay_gaps)
            producers.end_deleted_gaps(self.start_offset)
        self._index_aborted(unproven + replayed)
        self._sync_transactions(first_unproven=unproven[0].last_offset if unproven else LONG_MAX)

    def _index_aborted(self, transactions: list[AbortedTransaction]) -> None:
        """Add each transaction to the index of the segment that contains its marker, unless it is there already."""
        bases = [segment.base_offset for segment in self.segments]

        def segment_number(transaction: AbortedTransaction) -> int:
            return bisect_right(bases, transaction.last_offset) - 1

        by_marker = {transaction.last_offset: transaction for transaction in transactions}
        in_order = [by_marker[offset] for offset in sorted(by_marker)]
        for segment_index, in_segment in groupby(in_order, segment_number):
            self.segments[segment_index].index_for_transactions().merge(list(in_segment))

    def _sync_transactions(self, first_unproven: int) -> None:
        """Write and sync the changed indexes of sealed segments, and all indexes from the marker `first_unproven` on."""
        for segment in self.segments:
            index = segment.transactions
            if index is None:
                continue
            is_sealed = segment is not self.segments[-1]
            if segment.next_offset > first_unproven or (is_sealed and index.is_dirty):
                file = index.flush()
                if file is not None:
                    file.datasync()
                self.names_changed = True

    def _find_lost_entries(self) -> bool:
        """Return whether `abort-counts` shows that an index is incomplete, and extend the replay to its segment."""
        recorded = self.evidence.abort_counts
        segment = first_incomplete(self.segments, recorded)
        if segment is None:
            return False
        if recorded.value is None:
            logger.warning("%s: %s", self.directory, ABORT_COUNTS.describe_loss(recorded))
        else:
            logger.warning("%s: the transaction index is missing or incomplete, rebuilding it", segment.path)
        self.first_unindexed = min(self.first_unindexed, segment.base_offset)
        return True

    def _replay_unproven_aborts(self) -> ProducerState:
        """Replay the batches before the last snapshot whose aborts the indexes may lack, and return the resulting state.

        A snapshot and the index entries before it are synced together. Only a recovery point above the snapshot proves that
        sync. Without it, a power loss may have kept the snapshot and lost the entries since the previous one.

        The log of an earlier version has no `abort-counts`. If an offset index is missing, an administrator has probably
        removed all indexes of that segment to have them rebuilt, so the segment is replayed too.
        """
        producers = ProducerState()
        if not self.snapshots:
            return producers
        is_synced = self.report.clean or self.snapshots[-1] < self.report.recovery_point
        if is_synced and self.first_unindexed >= self.snapshots[-1]:
            return producers
        base = self.history.base_at(self.segments, min(self.first_unindexed, self.snapshots[-1] - 1))
        return self.history.state_at(self.segments, self.snapshots[-1], base)

    def _rebuild_transactions(self, segment_index: int) -> None:
        """Rebuild the corrupt transaction index of a segment by replaying its batches."""
        segment = self.segments[segment_index]
        logger.warning("%s: the transaction index is corrupt, rebuilding it", segment.path)
        base = self.history.base_at(self.segments, segment.base_offset)
        producers = self.history.state_at(self.segments, segment.next_offset, base)
        aborted = [
            transaction
            for transaction in producers.take_aborted()
            if transaction.last_offset >= segment.base_offset
        ]
        index = segment.index_for_transactions()
        index.add(aborted)
        index.flush()

    # -- the end of the log ----------------------------------------------------------------------------------

    def _find_end(self) -> None:
        """Find the log end, and validate the batches unless the shutdown was clean and the files confirm that."""
        recovery_point = self.report.recovery_point
        if not self.report.clean:
            self._recover(recovery_point)
            return
        active = self.segments[-1]
        try:
            active.find_end()
            # No checksum was read, but a clean shutdown records the log end as the recovery point.
            end_offset = max(active.next_offset, self.start_offset)
            if recovery_point > 0 and recovery_point != end_offset:
                raise CorruptBatch(active.path, active.size, f"it ends at offset {active.next_offset}")
        except CorruptBatch as error:
            logger.warning("%s: corrupt despite a clean shutdown (%s), recovering", self.directory, error)
            self.report.clean = False
            self._recover(active.base_offset)

    def _recover(self, recovery_point: int) -> None:
        """Validate the segments from `recovery_point` on, and remove all that follow a torn batch or a gap."""
        first_index = 0
        for index, segment in enumerate(self.segments):
            # Also validate a segment that ends exactly at the recovery point. Its last batch may be followed by the remains
            # of a failed append, if the crash undid their removal.
            if segment.base_offset < recovery_point:
                first_index = index
        self.checked_from = self.segments[first_index].base_offset
        index = first_index
        while index < len(self.segments):
            segment = self.segments[index]
            if index > first_index and not self._continues(self.segments[index - 1], segment, recovery_point):
                self._remove_segments(index)
                break
            is_last = index + 1 == len(self.segments)
            sealed_end = None if is_last else self.segments[index + 1].base_offset
            is_whole = self._recover_segment(segment, sealed_end)
            self.report.segments_checked += 1
            index += 1
            if not is_whole:
                self._remove_segments(index)
        for segment, next_segment in pairwise(self.segments[first_index:]):
            # The segment extends to the next one, so that a verification finds the records of a missing file.
            segment.next_offset = next_segment.base_offset
            log_file, *indexes = (ClosedFile(self.disk, file.path) for file in segment.seal())
            self.dirty += [log_file, *indexes]
            self.unsynced_indexes += indexes
        self.dirty.append(ClosedFile(self.disk, self.segments[-1].path))

    def _continues(self, before: Segment, segment: Segment, recovery_point: int) -> bool:
        """Return whether `segment` validly follows the segment before it. If not, record and log the reason."""
        end, base = before.next_offset, segment.base_offset
        if end == base:
            return True
        # A crash cannot cause a gap below the recovery point, and a roll leaves one if relative offsets would overflow.
        is_gap_explained = base <= recovery_point or base - before.base_offset > MAX_RELATIVE_OFFSET
        if end < base and is_gap_explained:
            return True
        self.report.reason = f"{segment.path} does not continue the segment before it, which ends at {end}"
        logger.warning("%s; the log ends there", self.report.reason)
        return False

    def _recover_segment(self, segment: Segment, sealed_end: int | None) -> bool:
        """Validate a segment, truncate it at the first torn batch and rebuild its indexes. Return whether it was whole.

        `sealed_end` is the base offset of the next segment, if there is one.
        """
        file = segment.hold()
        file_bytes = segment.size
        kept_bytes = synced_bytes = 0
        next_offset = segment.base_offset
        segment.start_indexing()
        for item in self._scan(segment, sealed_end):
            if isinstance(item, DamagedRange):
                logger.error(
                    "%s at byte %d: %s; keeping it for a repair", segment.path, item.start, item.reason
                )
                segment.damage += (item,)
                kept_bytes, next_offset = item.end, item.end_offset
            else:
                position, header = item
                self._note_epoch(header)
                segment.index_batch(position, header.last_offset, header.max_timestamp, header.size)
                kept_bytes, next_offset = position + header.size, header.next_offset
            if next_offset <= self.report.recovery_point:
                synced_bytes = kept_bytes
        segment.next_offset = next_offset
        segment.size = kept_bytes
        segment.first_timestamp = None
        if kept_bytes < file_bytes:
            logger.warning("%s; truncating %d bytes from there", self.report.reason, file_bytes - kept_bytes)
            self.report.truncated_bytes += file_bytes - kept_bytes
            file.truncate(kept_bytes)
        if synced_bytes < kept_bytes:
            self.unproven.append(_UnprovenRange(segment.path, synced_bytes, kept_bytes))
        segment.release()  # recovery may open thousands of segments
        return kept_bytes == file_bytes

    def _scan(
        self, segment: Segment, sealed_end: int | None
    ) -> Iterator[tuple[int, BatchHeader] | DamagedRange]:
        """Yield the batches and the damaged ranges of a segment, up to the first range that a crash can explain."""
        file, size, recovery_point = segment.file, segment.size, self.report.recovery_point
        is_synced = sealed_end is not None and sealed_end <= recovery_point
        end_offset = sealed_end if sealed_end is not None and is_synced else segment.max_next_offset
        # The next segment's name confirms the offset of the last batch, as a following batch would.
        expected = Expected(
            end_offset,
            lambda offset, batch: batch.next_offset == sealed_end or self._allows_gap(offset, batch),
        )
        position, next_offset = 0, segment.base_offset
        while position < size:
            for item in scan_segment(file, position, size, next_offset, expected):
                if isinstance(item, DamagedRange):
                    break
                yield item
            else:
                return
            # `item` is a damaged range. The scan continues after it, unless a crash may have caused it.
            header = flipped_batch(file, item.start, size, item.first_offset)
            if header is not None:
                item = item._replace(end=item.start + header.size, end_offset=header.next_offset)
                self.flipped_headers.append(header)
                self._note_epoch(header)
            elif _may_be_torn(file, size, item, recovery_point):
                self.report.reason = f"{segment.path} at byte {item.start}: {item.reason}"
                return
            yield item
            position, next_offset = item.end, item.end_offset

    def _allows_gap(self, next_offset: int, header: BatchHeader) -> bool:
        """Return whether a batch that begins above the expected `next_offset` should be believed.

        The base offset has no checksum, so a flipped bit in it looks like a gap. The gap is rejected only if the two
        offsets differ in a single bit, the batch ends above the recovery point, and neither compaction nor the log start
        explains it.
        """
        differing_bits = (header.base_offset ^ next_offset).bit_count()
        if differing_bits > 1 or header.next_offset <= self.report.recovery_point:
            return True
        history = self.evidence.compaction
        if history.state is FileState.DAMAGED:
            return True  # the whole log counts as compacted
        compacted_below = history.value.offsets.compacted_below if history.value is not None else 0
        return header.base_offset <= max(compacted_below, self.start_offset)

    def _note_epoch(self, header: BatchHeader) -> None:
        """Add a validated batch to `epoch_changes` if it begins an epoch."""
        changes, epoch = self.epoch_changes, header.leader_epoch
        previous_epoch, _ = self.newest_batch
        if changes and changes[-1] == self.newest_batch and epoch < previous_epoch:
            changes.pop()  # epochs never decrease, so the previous batch had a damaged one
        if not changes or epoch > changes[-1][0]:
            changes.append((epoch, header.base_offset))
        self.newest_batch = (epoch, header.base_offset)

    def _load_epochs(self, end_offset: int) -> LeaderEpochs:
        """Return the leader epochs from their file and the validated batches, or from all batches if the file is lost."""
        stored = self.evidence.epochs
        epochs = LeaderEpochs(stored.value or ())
        if stored.value is not None:
            # The file has the epochs of all synced records. It is more reliable than the batches, whose epochs have no
            # checksum, so the batches are used only from the recovery point on. If the file is empty, all validated
            # batches are used.
            known_end = self.report.recovery_point if epochs else 0
            changes = [(epoch, offset) for epoch, offset in self.epoch_changes if offset >= known_end]
        else:
            # The first sync of a log creates this file, so it may legitimately be missing before then.
            if stored.exists or self.report.recovery_point > self.segments[0].base_offset:
                logger.warning("%s: %s", self.directory, EPOCHS.describe_loss(stored))
            changes = self._scan_epochs()
        epochs.truncate_from_end(end_offset)
        _add_epochs(epochs, changes)
        if stored.state is FileState.UNCHECKED and is_contradicted(epochs, self.segments, self.start_offset):
            logger.warning("%s: rebuilding the leader epochs, which contradict the batches", self.directory)
            changes = self._scan_epochs()
            # The epochs of offloaded records stay, as far as they precede those on the volume.
            epochs.truncate_from_end(self.segments[0].base_offset)
            if changes:
                epochs.assign(*changes[0])
            _add_epochs(epochs, changes)
        epochs.truncate_from_start(self.decision.epochs_start)
        return epochs

    def _scan_epochs(self) -> list[tuple[int, int]]:
        """Return (leader epoch, first offset) of each epoch in the log, by reading all batch headers."""
        changes: list[tuple[int, int]] = []
        for header in merge(self._intact_headers(), self.flipped_headers, key=attrgetter("base_offset")):
            if not changes or header.leader_epoch > changes[-1][0]:
                changes.append((header.leader_epoch, header.base_offset))
        return changes

    def _intact_headers(self) -> Iterator[BatchHeader]:
        for segment in self.segments:
            try:
                for _, header in segment.intact_headers():
                    yield header
            except CorruptBatch as error:
                logger.warning("cannot recover the leader epochs after a corrupt batch: %s", error)

    def _sync(self) -> None:
        """Sync the recovered data, unless it is already known to be durable."""
        report = self.report
        # The next recovery trusts the indexes of the sealed segments, unless one of them ends at the recovery point.
        needs_indexes = self.unsynced_indexes and self.segments[-1].base_offset < report.recovery_point
        has_failed = self.evidence.last_run.in_memory is not None
        has_changes = report.truncated_bytes or report.end_offset > report.recovery_point
        if self.dirty and (needs_indexes or has_failed or has_changes):
            # If a crash left the extra byte after a damaged batch, that batch would look torn.
            if not self.segments[-1].damage:
                _rewrite_size(self.disk, self.segments[-1].path)
            for path, start, end in self.unproven:
                _rewrite_range(self.disk, path, start, end)
            for file in self.dirty:
                file.datasync()
            self.unsynced_indexes = []
            self._sync_names()

    def _sync_names(self) -> None:
        """Sync the log's directory and its parent, so that both the files and the directory itself survive a power loss."""
        self.disk.sync_dir(self.directory)
        self.disk.sync_dir(self.directory.rpartition("/")[0])
        self.names_changed = False
        self.synced = True


def _add_epochs(epochs: LeaderEpochs, changes: list[tuple[int, int]]) -> None:
    for epoch, offset in changes:
        if epoch > epochs.latest_epoch:
            epochs.assign(epoch, offset)


def _may_be_torn(file: File, size: int, damaged: DamagedRange, recovery_point: int) -> bool:
    """Return whether a damaged range was never synced, or is the end of a file that was cut short."""
    if damaged.end_offset > recovery_point:
        return True
    return damaged.end == size and not _is_whole_batch(file, damaged)


def _is_whole_batch(file: File, damaged: DamagedRange) -> bool:
    """Return whether a damaged range is as long as its first header says, so that the file has not lost its end."""
    data = file.pread(HEADER_SIZE, damaged.start)
    return len(data) == HEADER_SIZE and read_header(data).size == damaged.end - damaged.start


def _rewrite_range(disk: Disk, path: str, start: int, end: int) -> None:
    """Rewrite and sync the bytes [start, end) of a file, in case an earlier sync of them failed."""
    try:
        file = disk.open(path)
    except FileNotFoundError:
        return  # removed because an earlier segment was truncated
    try:
        while start < end:
            data = file.pread(min(_COPY_BYTES, end - start), start)
            file.pwrite(data, start)
            start += len(data)
        file.datasync()
    finally:
        file.close()


def _rewrite_size(disk: Disk, path: str) -> None:
    """Make the next sync of a file store its size, in case the sync of an earlier truncation failed.

    Otherwise a crash could bring back the truncated batches after the ones that replace them. The file grows first,
    because a file system may ignore a truncation to the current size.
    """
    with closing(disk.open(path)) as file:
        size = file.size()
        file.truncate(size + 1)
        file.truncate(size)


def complete_swaps(files: FileCache, directory: str) -> bool:
    """Complete all pending segment swaps, and return whether the directory needs a sync. Raises DiskError.

    Each `.log.swap` file replaces the segments that it covers, unless `_replaced_end` prefers the originals.
    This is safe to repeat after a crash at any point.
    """
    disk = files.disk
    names = disk.listdir(directory)
    swaps = [name for name in names if name.endswith(SWAP_SUFFIX)]
    if not swaps:
        return False
    swapped_bases: list[int] = []
    obsolete: list[str] = []
    # The end offset of the last accepted replacement. A `.swap` file that begins below it is discarded.
    end = -1
    for name in swaps:
        base, kind = split_name(name)
        if kind != LOG_SUFFIX + SWAP_SUFFIX or base < end:
            continue
        if _is_undecided(base, names):
            logger.info("%s/%s belongs to an unfinished swap; keeping the original segments", directory, name)
            continue
        replaced_end = _replaced_end(files, f"{directory}/{name}", base, names)
        if replaced_end is None:
            logger.warning("%s/%s may be corrupt; keeping the original segments", directory, name)
            continue
        end = replaced_end
        logger.info("%s/%s replaces the segments that start in [%d, %d)", directory, name, base, end)
        swapped_bases.append(base)
        obsolete += _segment_files_in(names, base, end)
    kept = {f"{file_name(base, kind)}{SWAP_SUFFIX}" for base in swapped_bases for kind in SEGMENT_SUFFIXES}
    obsolete += [name for name in swaps if name not in kept]
    for name in obsolete:
        files.forget(f"{directory}/{name}")
        disk.remove(f"{directory}/{name}")
    # Sync the removals before the renames, because only the `.swap` suffix shows that the old segments are obsolete.
    disk.sync_dir(directory)
    # Rename the log files last. If a crash interrupts this loop, the remaining `.log.swap` makes the next start resume.
    log_files_last = sorted(
        kept.intersection(swaps), key=lambda name: name.endswith(LOG_SUFFIX + SWAP_SUFFIX)
    )
    for name in log_files_last:
        source = f"{directory}/{name}"
        target = source.removesuffix(SWAP_SUFFIX)
        files.forget(source)
        files.forget(target)
        disk.rename(source, target)
    return bool(swapped_bases)


def _segment_files_in(names: list[str], start_offset: int, end_offset: int) -> list[str]:
    """Return the names of the log files and indexes of the segments that start in `[start_offset, end_offset)`."""
    selected = []
    for name in names:
        offset, kind = split_name(name)
        if kind in SEGMENT_SUFFIXES and start_offset <= offset < end_offset:
            selected.append(name)
    return selected


def _is_undecided(base_offset: int, names: list[str]) -> bool:
    """Return whether a `.swap` file must be discarded because the swap that it belongs to never took effect.

    A swap of several segments takes effect when its oldest new file is renamed from `.cleaned` to `.swap`. A `.cleaned`
    file at a lower offset therefore suggests that the crash came before that. Such a file could also be left from a
    failed cleaning, or from an earlier version that swapped one segment at a time. The `.swap` file is therefore
    discarded only if the original segments are still complete, which means that none of their files has been retired.
    The indexes are checked too, because they are retired before the log file.
    """
    offsets_and_suffixes = [split_name(name) for name in names]
    follows_cleaned = any(
        offset < base_offset and kind == LOG_SUFFIX + CLEANED_SUFFIX for offset, kind in offsets_and_suffixes
    )
    has_retired_file = any(
        (base_offset, suffix + DELETED_SUFFIX) in offsets_and_suffixes for suffix in SEGMENT_SUFFIXES
    )
    is_first_complete = (base_offset, LOG_SUFFIX) in offsets_and_suffixes and not has_retired_file
    return follows_cleaned and is_first_complete and not _is_retiring(base_offset, offsets_and_suffixes)


def _is_retiring(base_offset: int, offsets_and_suffixes: list[tuple[int, str]]) -> bool:
    """Return whether the log file of any segment from `base_offset` on has been renamed to `.deleted`."""
    return any(
        offset >= base_offset and kind == LOG_SUFFIX + DELETED_SUFFIX for offset, kind in offsets_and_suffixes
    )


def _replaced_end(files: FileCache, path: str, base_offset: int, names: list[str]) -> int | None:
    """Return the offset below which a `.swap` file replaces segments, or None if the file must be discarded.

    The offset of the last batch has no checksum. It is checked against the file names, because a replacement ends where
    the next segment begins. If one flipped bit could explain that match too, the state of the original segments decides.
    """
    offsets_and_suffixes = [split_name(name) for name in names]
    has_first_original = (base_offset, LOG_SUFFIX) in offsets_and_suffixes
    is_retiring = _is_retiring(base_offset, offsets_and_suffixes)
    previous_end, last = _last_batch(files, path, base_offset)
    if last is None:
        # The replacement is empty or corrupt, so prefer the original segments if they still exist.
        return None if has_first_original else previous_end
    bases = {
        offset for offset, kind in offsets_and_suffixes if kind in (LOG_SUFFIX, LOG_SUFFIX + SWAP_SUFFIX)
    }
    offset_count = last.next_offset - last.base_offset
    # The last batch begins where its header says, or lower if one bit of that offset has flipped from 0 to 1.
    possible_starts = {last.base_offset}
    possible_starts.update(last.base_offset & ~(1 << bit) for bit in range(63))
    possible_ends = {start + offset_count for start in possible_starts if start >= previous_end}
    confirmed_ends = possible_ends & bases
    if last.next_offset in confirmed_ends and (len(confirmed_ends) == 1 or is_retiring):
        return last.next_offset
    # The originals are removed only after all of them have durably been renamed to `.deleted`.
    if has_first_original and not is_retiring:
        return None
    return min(confirmed_ends, default=previous_end + offset_count)


def _last_batch(files: FileCache, path: str, base_offset: int) -> tuple[int, BatchHeader | None]:
    """Scan a segment file. Return its last batch and the offset after the batch before that one.

    If the file is empty or corrupt, return None and the highest offset that a later batch confirms.
    """
    file = files.disk.open(path)
    previous_end, last = base_offset, None
    try:
        for position, header in iter_verified(file, 0, file.size()):
            if last is not None:
                if header.base_offset < last.next_offset:
                    raise CorruptBatch(path, position, f"offset {header.base_offset} is out of order")
                previous_end = last.next_offset
            last = header
    except CorruptBatch as error:
        logger.warning("%s", error)
        return previous_end, None
    finally:
        file.close()
    return previous_end, last
