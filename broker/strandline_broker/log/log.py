"""One partition's log on this broker: appends, reads, truncation, and how far it is durable.

A log is a sequence of segments, of which only the last, the *active* segment, is written. The log also maintains the leader
epochs and the state of idempotent producers. Replication and clients are handled by the layers above.

These terms are used throughout:

- To *roll* is to *seal* the active segment, which ends its appends, and to start a new one.
- A *step* is a job in `changes`, the queue through which threads change the log's files in order (see `changes.py`).
  During recovery and shutdown the queue is *inline*, which means that each step runs at once in the calling thread.
- A *spare* is an empty file that was created in advance. A roll appends to a spare at once, and a step renames it.
- The *companions* of a segment are its indexes and its producer snapshot. They can be rebuilt from the records.
- The *recovery point* is the offset below which records and companions are durable. Recovery validates the rest.
- A *replay* reads batches to rebuild the producer state. A *replay gap* is a damaged range that it had to skip.

A leader appends in two steps, so that a burst of requests costs one system call. `stage` validates a batch and assigns its
offsets in place, and `write_staged` writes all staged batches. A follower uses `append_follower`, which keeps the leader's
offsets and epochs and checks only integrity. A failed write rolls back the file, the offsets and the producer state.

    ──────────── durable ──────────── synced_end ──── written ──── end_offset ──── staged ────

A sync advances `synced_end` in three steps. `begin_sync` captures the pending changes (written files, sealed indexes,
leader epochs, directory entries), a thread syncs them, and `finish_sync` applies the result. After a failed sync the
contents of the disk are unknown, so the log rejects all operations until `reopen`.

A small sync may instead be *journaled*: a copy of its bytes is made durable in a file that all logs share. That needs a
*token*, which the log must revoke before it changes any stored byte (`journal/tokens.py`).

A truncation lowers the recovery point first, so that recovery after a crash validates everything that the truncation may
have touched. The log rejects appends until the truncation is durable.

The event loop only appends to files and reads them. Every other change to a file is a step of `changes`, which threads run
in order (docs/design/log.md#the-event-loop-never-waits-for-the-disk). `open`, `reopen`, `abandon`, `delete` and
`SyncWork.run` block, so they must run in a thread.

Source: Kafka `UnifiedLog` (`appendAsFollower`, `roll`, `truncateTo`, `truncateFullyAndStartAt`), `LogSegment.shouldRoll`.
"""

import errno
import logging
import struct
import threading
from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Final, NoReturn, Protocol

from crc32c import crc32c
from mypy_extensions import mypyc_attr

from strandline_broker.log.batches.validate import validate_client_batch
from strandline_broker.log.config import LONG_MAX, LogConfig
from strandline_broker.log.disk.changes import ATTEMPTS, FileChanges, attempt
from strandline_broker.log.disk.files import ClosedFile, FileCache
from strandline_broker.log.disk.turns import Turns
from strandline_broker.log.journal.tokens import MAX_ENTRY_BYTES, Group, Journal, Token
from strandline_broker.log.names import (
    LEADER_EPOCH_CHECKPOINT,
    LOG_SUFFIX,
    split_name,
)
from strandline_broker.log.producers import (
    DEFAULT_EXPIRATION_MS,
    ProducerEntry,
    ProducerState,
    ReplayGap,
    Verification,
    note_batch,
    note_control_batch,
)
from strandline_broker.log.producers import encode as encode_snapshot
from strandline_broker.log.recovery import RecoveryReport, load_log
from strandline_broker.log.segments.lookup import OffsetAt, find_first_record, find_latest_record
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.log.segments.segment import (
    MAX_RELATIVE_OFFSET,
    MAX_SHARED_READ_BYTES,
    Batch,
    Segment,
    TornAppend,
)
from strandline_broker.log.state.abort_counts import AbortCounts
from strandline_broker.log.state.append_times import AppendTimes
from strandline_broker.log.state.boundaries import Boundaries, LogTier
from strandline_broker.log.state.checkpoints import encode_epochs
from strandline_broker.log.state.compaction_history import CompactionHistory
from strandline_broker.log.state.evidence import LastRun
from strandline_broker.log.state.producer_history import ProducerHistory, forget_compacted_transactions
from strandline_broker.log.state.small_files import EPOCHS
from strandline_broker.log.state.snapshot_files import SnapshotFiles
from strandline_broker.log.state.transactions import ALL_SETTLED, AbortedTransaction, DamagedIndex
from strandline_broker.seams.disk import Disk, DiskError, File, is_out_of_descriptors
from strandline_protocol.batch import (
    ATTRIBUTES_OFFSET,
    CONTROL_FLAG,
    HEADER_SIZE,
    LOG_OVERHEAD,
    MAGIC,
    TRANSACTIONAL_FLAG,
    build_end_txn_marker,
    read_header,
    read_header_fields,
    set_max_timestamp_and_crc,
)
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError
from strandline_protocol.file_range import FileRange
from strandline_protocol.scanner import BatchScanner

if TYPE_CHECKING:
    from strandline_broker.log.disk.spares import Spares
    from strandline_broker.log.integrity.damage import DamagedRange
    from strandline_broker.log.state.epochs import LeaderEpochs

logger = logging.getLogger(__name__)
_SMALL_CACHE_FILES: Final = 16
"""The size of the private file cache of a log that is opened without a shared one."""
_MAX_STEPS_TO_ROLL: Final = 512
"""A log with more unfinished steps does not roll, which limits its queue while the disk stalls."""
# Values for `Staged.duplicate`, named so that the append path can pass them by position.
_NEW: Final = False
_DUPLICATE: Final = True
# Overwrites the first three fields of a batch: base offset, length and leader epoch. The checksum covers none of them.
_pack_offsets: Final = struct.Struct(">qii").pack_into


class Staged:
    """The offsets assigned to a staged batch. `log_append_time_ms` is -1 with CreateTime.

    If `duplicate` is true, the log already has the batch at these offsets and does not write it again.
    """

    __slots__ = ("base_offset", "duplicate", "last_offset", "log_append_time_ms")

    def __init__(self, base_offset: int, last_offset: int, log_append_time_ms: int, duplicate: bool) -> None:
        self.base_offset = base_offset
        self.last_offset = last_offset
        self.log_append_time_ms = log_append_time_ms
        self.duplicate = duplicate


class RecoveryPointKeeper(Protocol):
    """What a log needs from its owner, normally `LogKeeper`, which has the checkpoint files that all logs share."""

    def store_recovery_point(self, log: Log, offset: int) -> None:
        """Record durably that everything from `offset` on must be checked after a crash. Blocks. Raises DiskError."""
        ...

    def mark_dirty(self, log: Log) -> None:
        """Record durably that the next cleaning must cover the whole log. Blocks. Raises DiskError."""
        ...

    def replay_journal(self, log: Log) -> None:
        """Write a failed log's journal entries into its segments, and delete its token. Blocks. Raises DiskError."""
        ...

    def write_failed(self, error: OSError) -> None:
        """Report that an append failed with a disk error."""
        ...


@mypyc_attr(allow_interpreted_subclasses=True)
class DamageWatcher:
    """Receives a log's reports of damaged files.

    The broker installs a watcher that verifies, repairs and reports the damage. This base class is the default, and
    ignores all reports.
    """

    def damage_suspected(self, log: Log, offset: int) -> None:
        """Verify the segment that contains `offset` soon."""

    def read_again(self, log: Log, offset: int) -> None:
        """Record that a consumer is sent the records from `offset` on, and that they may have been sent before.

        A consumer that cannot decode a batch fetches it again, so repeated reads of one offset are a sign of damage.
        """

    def damage_changed(self, log: Log) -> None:
        """Handle a change of `Segment.damage` in one of the log's segments."""

    def repaired(self, log: Log, what: str) -> None:
        """Record that a file or a range of records has been repaired."""


_NO_WATCHER: Final = DamageWatcher()


class RunningCleaning(Protocol):
    """A compaction of the log that is in progress. The log aborts it before changing the segments that it reads."""

    def abort(self) -> None:
        """Stop the cleaning from changing the log."""
        ...

    def abort_for_change(self) -> None:
        """Abort before a truncation, so that crash recovery cannot complete the cleaning. Raises DiskError."""
        ...


class LogServices:
    """What a log gets from its owner. No argument has a default, so the owner cannot forget one."""

    __slots__ = ("in_background", "keeper", "request_sync", "spares", "turns")

    def __init__(
        self,
        *,
        keeper: RecoveryPointKeeper | None,
        in_background: Callable[[Callable[[], None]], object],
        request_sync: Callable[[Log], object],
        spares: Spares | None,
        turns: Turns,
    ) -> None:
        self.keeper = keeper
        """Stores the recovery point. None for a log outside a data directory, which has no checkpoints."""
        self.in_background = in_background
        """Runs a slow job that the log's steps need not wait for, such as the removal of a large file."""
        self.request_sync = request_sync
        """Schedules a sync, normally `Flusher.request`."""
        self.spares = spares
        """The source of new segment files while the log's file changes are not inline."""
        self.turns = turns
        """Limits how many logs rebuild a producer snapshot at the same moment."""


def _run_now(job: Callable[[], None]) -> None:
    job()


def _skip_sync(_log: Log) -> None:
    """Leave the sync to the log's owner."""


class Log:
    """The log of one partition. `start_offset` never decreases, except through `reset_to`.

    A tiered partition has a `tier`. Its log then begins at `tier.log_start`, and the local part begins at `start_offset`.
    `failed` is the reason why the log is offline, or "" while it is online.
    """

    __slots__ = (
        "_active_dirty",
        "_bases",
        "_companions",
        "_config",
        "_dirty_files",
        "_furthest_consumed",
        "_furthest_consumed_tick",
        "_in_flight",
        "_late_roll",
        "_needs_roll_check",
        "_next_offset",
        "_reopening_thread",
        "_sealed_bytes",
        "_sealing",
        "_staged_bytes",
        "_token",
        "_unnamed_bases",
        "_unsynced_bytes",
        "_unsynced_rolls",
        "abort_counts",
        "active",
        "append_times",
        "boundaries",
        "changes",
        "cleaning",
        "compaction",
        "directory",
        "dirty_directories",
        "disk",
        "end_offset",
        "epochs",
        "failed",
        "files",
        "history",
        "in_background",
        "keeper",
        "now_ms",
        "on_written",
        "pause_count",
        "producers",
        "recovery",
        "request_sync",
        "segments",
        "small_files_lock",
        "spares",
        "staged",
        "sync_round",
        "synced_end",
        "turns",
        "watcher",
    )

    # -- opening ---------------------------------------------------------------------------------------------

    def __init__(
        self,
        files: FileCache,
        directory: str,
        config: LogConfig,
        producer_expiration_ms: int,
        services: LogServices,
    ) -> None:
        self.disk = files.disk
        self.directory = directory
        self.keeper: RecoveryPointKeeper | None = services.keeper
        self.watcher = _NO_WATCHER
        # The highest offset from which a consumer was sent records, and the tick at which that first happened.
        self._furthest_consumed = self._furthest_consumed_tick = -1
        self.cleaning: RunningCleaning | None = None
        self.small_files_lock = threading.Lock()
        """Orders the writes of the leader epochs and the compaction history with each other and with `abandon`."""
        self.in_background: Callable[[Callable[[], None]], object] = services.in_background
        self.request_sync: Callable[[Log], object] = services.request_sync
        self.changes = FileChanges(lambda error: self.fail(f"a file change failed: {error}"))
        self.history = ProducerHistory(
            SnapshotFiles(self.disk, self.changes, directory, lambda: bool(self.failed))
        )
        self.spares: Spares | None = services.spares
        self.turns: Turns = services.turns
        self.on_written: Callable[[], object] = lambda: None
        """Called when a step has advanced `written_end`."""
        self.pause_count = 0
        """The number of active `LogManager.appends_paused` blocks.

        Appends are rejected while it is above 0, so that a deletion can use the last free space of a full disk.
        """
        self.producers = ProducerState(expiration_ms=producer_expiration_ms)
        self.files = files
        self._config = config
        # A *sync round* is the time between two truncations or reopenings, each of which increments this number. A sync
        # that began in an earlier round captured an end offset that may now refer to other records, so it must not advance
        # `synced_end`.
        self.sync_round = 0
        # The syncs between `begin_sync` and `finish_sync`.
        self._in_flight: list[SyncWork] = []
        self._token: Token | None = None
        self.failed = ""
        # The thread that runs `reopen`, or 0. Another failure resets it, so that the log stays offline.
        self._reopening_thread = 0

    @classmethod
    def open(
        cls,
        disk: Disk,
        directory: str,
        config: LogConfig,
        *,
        now_ms: int,
        clean: bool,
        recovery_point: int = 0,
        start_offset: int = 0,
        files: FileCache | None = None,
        producer_expiration_ms: int = DEFAULT_EXPIRATION_MS,
        high_watermark: int = LONG_MAX,
        names_synced: bool = False,
        services: LogServices | None = None,
    ) -> Log:
        """Open the log in `directory`, or create it.

        `clean` means that the log was last shut down with `close`. Otherwise the log is validated from `recovery_point` on,
        truncated at the first invalid batch, and synced. `start_offset` is the log start in the broker's checkpoint.

        A transaction whose marker is at or above `high_watermark` still holds back the last stable offset, because the
        marker may not be replicated yet. `names_synced` means that the caller has already made the directory's entries
        durable, which saves a sync. Raises DiskError.

        Without `services`, as in a benchmark, the caller must sync the log and remember its recovery point.
        """
        if files is None:
            files = FileCache(disk, _SMALL_CACHE_FILES)
        if services is None:
            services = LogServices(
                keeper=None, in_background=_run_now, request_sync=_skip_sync, spares=None, turns=Turns()
            )
        log = cls(files, directory, config, producer_expiration_ms, services)
        log.producers.committed_end = high_watermark
        try:
            log._load(now_ms, LastRun(clean, recovery_point, start_offset), names_synced=names_synced)
        except BaseException:
            files.forget_directory(directory)
            raise
        return log

    def _load(self, now_ms: int, last_run: LastRun, *, names_synced: bool) -> None:
        """Read the log from the disk, and set all the fields that depend on its contents. `reopen` runs this again."""
        loaded = load_log(
            self.files,
            self.changes,
            self.directory,
            self._config,
            self.producers,
            history=self.history,
            now_ms=now_ms,
            last_run=last_run,
            names_synced=names_synced,
        )
        history = loaded.evidence.compaction
        self.compaction = CompactionHistory(
            self.disk,
            self.directory,
            self.small_files_lock,
            history.value,
            unknown_below=loaded.report.end_offset if history.exists else 0,
        )
        self.recovery: RecoveryReport = loaded.report
        self.epochs: LeaderEpochs = loaded.epochs
        self.boundaries = Boundaries(
            self.disk,
            self.changes,
            self.directory,
            epochs=self.epochs,
            evidence=loaded.evidence,
            decision=loaded.decision,
        )
        self.staged: list[Batch] = []
        """The batches that have their offsets but are not written yet."""
        self._staged_bytes = 0
        self.now_ms = now_ms
        """The time that a caller passed most recently. The log has no clock of its own."""
        self.set_segments(loaded.segments)
        self._forget_removed_transactions()
        # `end_offset` follows the last written batch, and `_next_offset` follows the last staged one.
        self.end_offset = self._next_offset = self.active.next_offset
        self.synced_end = self.end_offset
        self.append_times = AppendTimes(
            self.disk,
            self.changes,
            self.directory,
            now_ms,
            stored=loaded.evidence.times.value,
            has_records=self.size_bytes > 0,
        )
        # The files that the next sync covers, apart from the active segment (`_active_dirty`).
        self._dirty_files: list[File | ClosedFile] = [*loaded.unsynced_indexes]
        # Indexes and snapshots that are written, and whose sync `_sync_companions` has yet to schedule.
        self._companions: list[File | ClosedFile] = []
        # The offsets of the rolls whose companions are being synced. The recovery point does not pass them.
        self._unsynced_rolls: list[int] = []
        # The first offsets of the segments that are still in spare files, oldest first. Recovery deletes spare files, so
        # `written_end` does not pass these offsets.
        self._unnamed_bases: list[int] = []
        # Sealed segments whose indexes may not be written yet, for example because the disk is full.
        self._sealing: list[Segment] = []
        # The segment that was due to roll when no spare was available. `_roll_late` rolls it when one arrives.
        self._late_roll: Segment | None = None
        self.dirty_directories: set[str] = {self.directory} if loaded.names_dirty else set()
        # Whether the active segment's file has changed since the last `begin_sync`.
        self._active_dirty = False
        # The bytes of all appends since then, including failed ones, which may have left bytes in the file.
        self._unsynced_bytes = 0
        self.abort_counts = AbortCounts(self.disk, self.changes, self.directory, loaded.evidence.abort_counts)
        self.record_abort_counts()
        # Hold no file until the first append, because most partitions of a large broker are idle.
        self.active.release()

    def set_segments(self, segments: list[Segment]) -> None:
        """Replace the list of segments. The last one becomes the active segment."""
        self.segments = segments
        self._bases = [segment.base_offset for segment in segments]
        self.active = segments[-1]
        self._sealed_bytes = sum(segment.size for segment in segments[:-1])
        # Make the next write check before each batch whether the active segment must roll.
        self._needs_roll_check = True

    def __repr__(self) -> str:
        return f"<Log {self.directory} [{self.start_offset}, {self.end_offset}) synced={self.synced_end}>"

    # -- state -----------------------------------------------------------------------------------------------

    @property
    def start_offset(self) -> int:
        """The first offset on this broker."""
        return self.boundaries.local_start

    @property
    def tier(self) -> LogTier | None:
        """The state of a tiered log, or None."""
        return self.boundaries.tier

    @property
    def snapshots(self) -> SnapshotFiles:
        """The producer snapshots on the disk."""
        return self.history.snapshots

    def check_producer_history(self) -> None:
        """Assert that a tiered log has the producer state at its first segment (see `ProducerHistory.check`)."""
        if self.tier is not None:
            self.history.check(self.segments[0].base_offset, self.tier.log_start)

    @property
    def last_epoch(self) -> int:
        """The newest leader epoch in this log, -1 for none."""
        return self.epochs.latest_epoch

    @property
    def written_end(self) -> int:
        """The end of the records that survive a crash of the process. Records in a spare file do not survive."""
        if self._unnamed_bases:
            return min(self.end_offset, *self._unnamed_bases)
        return self.end_offset

    @property
    def recovery_point(self) -> int:
        """The offset below which the records, the indexes of sealed segments and the snapshots are durable."""
        if not (self._unsynced_rolls or self._sealing):
            return self.synced_end
        unwritten = [segment.next_offset for segment in self._sealing if segment.has_unwritten_index]
        return min([self.synced_end, *self._unsynced_rolls, *unwritten])

    @property
    def is_moving_start(self) -> bool:
        """Whether a new log start is waiting to become durable."""
        return self.boundaries.is_moving

    @property
    def size_bytes(self) -> int:
        """Total size of the segments, excluding staged batches."""
        return self._sealed_bytes + self.active.size

    @property
    def config(self) -> LogConfig:
        """The configuration. A new value takes effect with the next append."""
        return self._config

    @config.setter
    def config(self, config: LogConfig) -> None:
        self._config = config
        for segment in self.segments:
            segment.config = config
        self.active.force_roll_check()
        if config.compact and self.tier is not None:
            self.tier.withdraw_release()

    @property
    def gaps_below(self) -> int:
        """The offset up to which a gap between two batches is legitimate, and not a sign of damage.

        Compaction leaves gaps, and offsets below the log start no longer matter. A compacted topic may have gaps
        anywhere, because its log may come from a version that did not record how far it had compacted.
        """
        if self._config.compact:
            return LONG_MAX
        return max(self.compaction.offsets.compacted_below, self.boundaries.wanted_start)

    def may_end_early(self, segment: Segment) -> bool:
        """Return whether the batches of a sealed segment may end below the next segment without a loss.

        Compaction keeps the last batch of a segment, and a new segment begins at the log end unless its relative offsets
        would overflow. Any other gap between two segments means that a file is missing or has lost its end.
        """
        is_overflow = segment.next_offset >= segment.max_next_offset
        return segment.next_offset <= (self.gaps_below if is_overflow else self.boundaries.wanted_start)

    @property
    def damage(self) -> list[tuple[Segment, DamagedRange]]:
        """The known damaged ranges that end above the log start."""
        return [
            (segment, damaged)
            for segment in self.segments
            for damaged in segment.damage
            if damaged.end_offset > self.start_offset
        ]

    @property
    def replay_gaps(self) -> list[ReplayGap]:
        """The damaged ranges above the log start whose batches are missing from the producer state.

        A range stays in this list after its repair, until `replay_producers` has read its batches.
        """
        return [gap for gap in self.producers.replay_gaps if gap.end_offset > self.start_offset]

    @property
    def awaits_repair(self) -> bool:
        """Whether idempotent writes and `read_committed` reads must wait for the repair of `replay_gaps`."""
        return self.producers.awaits_gaps and bool(self.replay_gaps)

    def damage_in(self, gap: ReplayGap) -> list[DamagedRange]:
        """Return the known damaged ranges that overlap a replay gap.

        The result is empty both before a verification has located the damage and after the damage has been repaired.
        """
        return [
            damaged
            for _, damaged in self.damage
            if damaged.first_offset < gap.end_offset and gap.first_offset < damaged.end_offset
        ]

    def report_damage(self, offset: int) -> None:
        """Have the segment that contains `offset` verified and repaired, because a reader has found it corrupt."""
        self.active.forget_shared_read()
        self.watcher.damage_suspected(self, offset)

    def patch(self, segment: Segment, damaged: DamagedRange, batches: bytes) -> None:
        """Repair a damaged range (see `Segment.patch`). Raises DiskError."""
        self.revoke_token()
        segment.patch(damaged, batches)

    def report_replay_gaps(self) -> None:
        """Have the ranges that a replay has skipped verified, repaired and replayed."""
        self.producers.end_deleted_gaps(self.start_offset)
        for gap in self.replay_gaps:
            self.report_damage(gap.first_offset)
            self.watcher.damage_changed(self)

    def note_consumed(self, offset: int) -> None:
        """Record that a consumer is sent the records from `offset` on.

        A consumer that receives a damaged batch fetches the same offset again. The watcher is therefore told of every
        read that does not begin after all earlier ones. The exception is a repeat of the newest read within its tick
        (`log.disk.cold_reads`), which every further consumer group at the log end causes.
        """
        tick = self.files.cold_reads.tick
        if offset > self._furthest_consumed:
            self._furthest_consumed, self._furthest_consumed_tick = offset, tick
        elif offset < self._furthest_consumed or tick != self._furthest_consumed_tick:
            self.watcher.read_again(self, offset)

    def fail(self, reason: str) -> None:
        """Take the log offline."""
        logger.error("%s is offline until it is reopened: %s", self.directory, reason)
        self._reopening_thread = 0
        self.failed = reason

    @property
    def is_offline_for_caller(self) -> bool:
        """Whether the log has failed and the calling thread is not the one that is reopening it."""
        return bool(self.failed) and self._reopening_thread != threading.get_ident()

    async def wait_for_changes(self) -> None:
        """Wait for the current steps. Raises KafkaError(KAFKA_STORAGE_ERROR) if the log is offline afterwards."""
        await self.changes.wait()
        if self.failed:
            self._raise_offline()

    def _raise_offline(self) -> NoReturn:
        """Raise KafkaError(KAFKA_STORAGE_ERROR) because the log is offline."""
        raise self._storage_error(self.failed)

    def _storage_error(self, reason: object) -> KafkaError:
        return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{self.directory}: {reason}")

    # -- appends ---------------------------------------------------------------------------------------------

    def stage(
        self,
        batch: memoryview,
        epoch: int,
        now_ms: int,
        checked: LogConfig | None = None,
        verification: Verification | None = None,
    ) -> Staged:
        """Validate a client's batch as the leader of `epoch`, and stage it. Keep the buffer valid until `write_staged`.

        The base offset, the leader epoch and, with LogAppendTime, the timestamp are patched in place. `checked` is the
        configuration against which the records have already been validated, if any. A transactional batch needs the
        `verification` that `ProducerState.verify` returned before the request to the coordinator.

        Raises DeepValidationRequiredError and KafkaError like `validate_client_batch`, `ProducerState.validate_batch` and
        `check_transactional`, and KAFKA_STORAGE_ERROR if the log is offline.
        """
        if self.failed:
            self._raise_offline()
        config = self._config
        batch, header = validate_client_batch(batch, config, now_ms, checked, verification)
        (_, length, _, _, _, attributes, delta, _, timestamp, producer_id, producer_epoch, sequence, _) = (
            header
        )
        if epoch != self.epochs.latest_epoch:
            self.assign_epoch_start(epoch)
        base_offset = self._next_offset
        last_offset = base_offset + delta
        if producer_id >= 0:
            producers = self.producers
            duplicate_of = producers.validate_batch(producer_id, producer_epoch, sequence, delta)
            if duplicate_of is not None:
                append_time = duplicate_of.timestamp if config.log_append_time else -1
                return Staged(duplicate_of.first_offset, duplicate_of.last_offset, append_time, _DUPLICATE)
            transactional = attributes & TRANSACTIONAL_FLAG != 0
            if transactional:
                assert verification is not None, "a transactional batch has a verification"
                producers.check_transactional(producer_id, producer_epoch, sequence, verification, now_ms)
            elif producers.first_unstable_offset != ALL_SETTLED:
                producers.check_not_transactional(producer_id)
            producers.note(
                producer_id,
                producer_epoch,
                sequence,
                delta,
                last_offset,
                timestamp,
                transactional=transactional,
            )
        _pack_offsets(batch, 0, base_offset, length, epoch)
        if timestamp > self.active.roll_timestamp:
            self._needs_roll_check = True
        self.now_ms = now_ms
        size = length + LOG_OVERHEAD
        self.staged.append((batch, base_offset, last_offset, timestamp, size))
        self._staged_bytes += size
        self._next_offset = last_offset + 1
        return Staged(base_offset, last_offset, now_ms if config.log_append_time else -1, _NEW)

    def stage_marker(
        self,
        epoch: int,
        now_ms: int,
        *,
        producer_id: int,
        producer_epoch: int,
        coordinator_epoch: int,
        committed: bool,
        transaction_version: int,
    ) -> int:
        """Stage a transaction marker as the leader of `epoch`, and return its offset. `write_staged` writes it.

        Raises KafkaError like `ProducerState.validate_marker`, and KAFKA_STORAGE_ERROR if the log is offline.
        """
        if self.failed:
            self._raise_offline()
        self.producers.validate_marker(producer_id, producer_epoch, coordinator_epoch, transaction_version)
        if epoch != self.epochs.latest_epoch:
            self.assign_epoch_start(epoch)
        offset = self._next_offset
        batch = bytearray(
            build_end_txn_marker(
                commit=committed,
                producer_id=producer_id,
                producer_epoch=producer_epoch,
                coordinator_epoch=coordinator_epoch,
                timestamp=now_ms,
                base_offset=offset,
                leader_epoch=epoch,
            )
        )
        if self._config.log_append_time:
            set_max_timestamp_and_crc(batch, now_ms)
        self.producers.note_marker(
            producer_id, producer_epoch, coordinator_epoch, now_ms, offset, committed=committed
        )
        if now_ms > self.active.roll_timestamp:
            self._needs_roll_check = True
        self.now_ms = now_ms
        self.staged.append((batch, offset, offset, now_ms, len(batch)))
        self._staged_bytes += len(batch)
        self._next_offset = offset + 1
        return offset

    def assign_epoch_start(self, epoch: int) -> None:
        """Record that `epoch` begins at the log end, because this broker has become the leader.

        Raises KafkaError(FENCED_LEADER_EPOCH) if the log already has a later epoch (docs/design/cluster.md#epochs).
        """
        if epoch < self.epochs.latest_epoch:
            raise KafkaError(
                ErrorCode.FENCED_LEADER_EPOCH,
                f"{self.directory}: epoch {epoch} is below {self.epochs.latest_epoch}, the latest epoch of this log",
            )
        self.epochs.assign(epoch, self._next_offset)

    def append_follower(self, batches: memoryview, leader_epoch: int = -1, gaps_below: int = LONG_MAX) -> int:
        """Append batches with the offsets and epochs that the leader assigned, and return the last offset.

        A batch's checksum covers neither its offset nor its epoch, so both are checked for plausibility. The epoch must not
        decrease or exceed `leader_epoch`, the leader's current epoch; -1 disables this check. A batch may skip offsets only
        if it begins at or below `gaps_below`, which by default allows all gaps.

        An incomplete last batch is ignored. Returns -1 if there was no complete batch. Raises KafkaError with
        CORRUPT_MESSAGE, OFFSET_OUT_OF_RANGE (a batch starts below the log end) or KAFKA_STORAGE_ERROR.
        """
        if self.failed:
            self._raise_offline()
        assert not self.staged, "a leader's batches are staged"
        try:
            self._stage_follower(batches, leader_epoch, gaps_below)
            if not self.staged:
                return -1
            self.write_staged()
        except (DecodeError, KafkaError) as error:
            self._unstage()
            # Staging has recorded the batches' epochs, which the next fetch must not report.
            self.epochs.truncate_from_end(self.end_offset)
            if isinstance(error, KafkaError):
                raise
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{self.directory}: {error}") from error
        return self.end_offset - 1

    def _stage_follower(self, batches: memoryview, leader_epoch: int, gaps_below: int) -> None:
        """Check and stage a leader's batches, and record their epochs and producers. The caller rolls back on an error."""
        roll_timestamp = self.active.roll_timestamp
        position, end = 0, len(batches)
        while position + HEADER_SIZE <= end:
            header = read_header_fields(batches, position)
            base_offset, length, epoch, magic, crc, attributes, delta, _, timestamp, producer_id, _, _, _ = (
                header
            )
            size = length + LOG_OVERHEAD
            if size < HEADER_SIZE:
                raise DecodeError(f"record batch at {position} has length {length}")
            if position + size > end:
                return
            batch = batches if size == end else batches[position : position + size]
            position += size
            if magic != MAGIC or delta < 0 or crc != crc32c(batch[ATTRIBUTES_OFFSET:]):
                raise DecodeError(f"corrupt batch at offset {base_offset}")
            if base_offset < self._next_offset:
                raise KafkaError(
                    ErrorCode.OFFSET_OUT_OF_RANGE,
                    f"{self.directory}: cannot append offset {base_offset} below the log end {self._next_offset}",
                )
            if base_offset > self._next_offset and base_offset > gaps_below:
                raise DecodeError(f"batch with offset {base_offset} where {self._next_offset} was expected")
            if epoch != self.epochs.latest_epoch:
                is_possible = self.epochs.latest_epoch < epoch <= leader_epoch
                if leader_epoch >= 0 and not is_possible:
                    raise DecodeError(
                        f"batch at offset {base_offset} with the impossible leader epoch {epoch}"
                    )
                if epoch > self.epochs.latest_epoch:
                    self.epochs.assign(epoch, base_offset)
            if producer_id >= 0:
                if attributes & CONTROL_FLAG:
                    note_control_batch(self.producers, read_header(batch), batch)
                else:
                    self.producers.note_header(header)
            if timestamp > roll_timestamp:
                self._needs_roll_check = True
            self.staged.append((batch, base_offset, base_offset + delta, timestamp, size))
            self._staged_bytes += size
            self._next_offset = base_offset + delta + 1

    def write_staged(self) -> None:
        """Write all staged batches, rolling the active segment when necessary.

        Raises KafkaError(KAFKA_STORAGE_ERROR) after rolling back all staged batches. A retry may succeed.
        """
        staged = self.staged
        if not staged:
            return
        if self.changes.blocks_appends or self.pause_count:
            self._unstage()
            raise self._storage_error("the log is waiting for the disk")
        self.staged = []
        active = self.active
        segment_count = len(self.segments)
        self._unsynced_bytes += self._staged_bytes
        try:
            if self.failed:
                raise DiskError(errno.EIO, self.failed)
            if (
                self._needs_roll_check
                or active.size + self._staged_bytes > active.safe_size
                or self._next_offset > active.max_next_offset
            ):
                self._append_rolling(staged)
            else:
                active.append(staged, self._staged_bytes)
        except OSError as error:
            self._undo(error)
        except CorruptBatch as corruption:
            self.report_damage(active.base_offset)
            self._undo(DiskError(errno.EBADMSG, str(corruption)))
        if self._token is not None and self._unsynced_bytes <= MAX_ENTRY_BYTES:
            self._token.copy(staged, self._staged_bytes)
        self._staged_bytes = 0
        self._active_dirty = True
        snapshots_at_rolls: dict[int, bytes] | None = None
        if self.active is not active:
            snapshots_at_rolls = self._encode_states_at(self._bases[segment_count:], staged)
        self.end_offset = self.producers.map_end_offset = self._next_offset
        self.producers.settle()
        if self.producers.first_unstable_offset != ALL_SETTLED:
            self._index_aborted()
        if len(self.segments) != segment_count:
            self.take_snapshot(self.segments[segment_count].base_offset, snapshots_at_rolls)

    def _encode_states_at(self, offsets: list[int], staged: list[Batch]) -> dict[int, bytes]:
        """Return the producer snapshot at each of the ascending `offsets`, at which the unsettled batches have rolled.

        The upload and the offloading of a sealed segment need the state at its end, and would otherwise replay it.
        """
        entries = self.producers.settled_entries()
        if offsets == [self.end_offset]:
            return {self.end_offset: encode_snapshot(entries)}
        producers = ProducerState(max_producers=self.producers.max_producers)
        producers.load(entries, self.end_offset)
        snapshots: dict[int, bytes] = {}
        for batch, base_offset, _, _, _ in staged:
            next_roll = offsets[len(snapshots)]
            if base_offset >= next_roll:
                snapshots[next_roll] = encode_snapshot(producers)
                if len(snapshots) == len(offsets):
                    break
            view = memoryview(batch)
            note_batch(producers, read_header(view), view)
        return snapshots

    def _index_aborted(self) -> None:
        """Add each newly aborted transaction to the index of the segment that holds its marker."""
        for transaction in self.producers.take_aborted():
            self.segments[self.segment_of(transaction.last_offset)].index_for_transactions().add(
                (transaction,)
            )

    def _undo(self, error: OSError) -> None:
        """Roll back a failed write. Always raises KafkaError(KAFKA_STORAGE_ERROR)."""
        self._unstage()
        # `write_staged` uses EBADMSG for a corrupt batch, which does not mean that the disk is failing or full.
        if self.keeper is not None and not self.failed and error.errno != errno.EBADMSG:
            self.keeper.write_failed(error)
        self._needs_roll_check = True
        # The next sync must make the removal of the failed batches durable before it records a new epoch.
        self._active_dirty = True
        if isinstance(error, TornAppend):
            self.fail(str(error))
        elif max(self.active.next_offset, self.active.base_offset) > self.end_offset:
            # Some batches were written, possibly to new segments. Remove them durably.
            try:
                self._cut_segments(self.end_offset)
                self.changes.add(partial(self.changes.sync_segment, self.active.unsynced_file))
                self.changes.add(partial(self.disk.sync_dir, self.directory))
                self.changes.block_appends()
            except (OSError, CorruptBatch) as undo_error:
                self.fail(f"cannot undo a failed append: {undo_error}")
        if not self.failed:
            self._sync_companions(self.end_offset)  # a roll may have succeeded before the append failed
        raise self._storage_error(error) from error

    def _unstage(self) -> None:
        """Discard all staged batches."""
        self.staged = []
        self._staged_bytes = 0
        self._next_offset = self.end_offset
        self.producers.undo()

    # -- rolling ---------------------------------------------------------------------------------------------

    def _append_rolling(self, staged: list[Batch]) -> None:
        """Append with a roll check before each batch, still using one write per segment. Raises DiskError."""
        group: list[Batch] = []
        group_bytes = 0
        is_roll_late = False
        for batch in staged:
            _, base_offset, last_offset, timestamp, size = batch
            if not is_roll_late and self.active.should_roll(
                size, last_offset, timestamp, self.now_ms, group_bytes
            ):
                if group:
                    self._append_and_record_time(group, group_bytes)
                    group = []
                    group_bytes = 0
                # Without a spare file the roll must wait, and the remaining batches go to the active segment.
                is_roll_late = not self._start_segment(last_offset, base_offset)
            group.append(batch)
            group_bytes += size
        if is_roll_late:
            _, _, group_last_offset, _, _ = group[-1]
            if not self.active.can_hold(group_last_offset, group_bytes):
                raise DiskError(errno.EAGAIN, "there is no file for the next segment yet", self.directory)
        self._append_and_record_time(group, group_bytes)
        self.active.update_roll_limits()
        self._needs_roll_check = is_roll_late

    def _append_and_record_time(self, batches: list[Batch], byte_count: int) -> None:
        """Append to the active segment and record the time if it is needed. Raises DiskError."""
        active = self.active
        was_empty = active.size == 0
        active.append(batches, byte_count)
        self.append_times.note_append(
            batches[0][1], self.now_ms, active.base_offset, begins_segment=was_empty
        )

    def time_next_append(self) -> None:
        """Record the time of the next append, because a new leader's uploads may begin there."""
        self.append_times.mark_next_append()
        self._needs_roll_check = True

    def age_ms(self, offset: int, now_ms: int, unknown_ms: int = 0) -> int:
        """Return an upper bound for the time since the record at `offset` was appended, or 0 at the log end.

        The append time may be unknown, for example in a log that an earlier version wrote. The record is then assumed to
        have been `unknown_ms` old when it was first seen.
        """
        return self.append_times.age_ms(offset, now_ms, unknown_ms) if offset < self.end_offset else 0

    def _start_segment(self, last_offset: int, base_offset: int) -> bool:
        """Seal the active segment and start a new one. Return False if the roll must wait. Raises DiskError.

        The new segment starts at the log end, unless the next batch's relative offsets would then overflow.
        """
        old = self.active
        start = old.next_offset
        if last_offset - start > MAX_RELATIVE_OFFSET:
            start = base_offset
        # The active segment already begins at that offset, so it is empty and can take the batch.
        if start == old.base_offset:
            return True
        segment = self._new_segment(start)
        if self.spares is None or self.changes.is_inline:
            segment.create()
        else:
            spare = None
            if self.changes.pending < _MAX_STEPS_TO_ROLL:
                spare = self.spares.take(self._roll_late)
            if spare is None:
                self._late_roll = old
                return False
            segment.begin_in(spare)
            self._unnamed_bases.append(old.next_offset)
            self.changes.after(partial(self._on_spare_renamed, self._unnamed_bases))
        segment.follow(old)
        log_file, *indexes = old.seal()
        self._dirty_files.append(self.files.to_sync(log_file))
        self._companions += indexes
        self._sealing.append(old)
        self.dirty_directories.add(self.directory)
        self._active_dirty = False
        self._sealed_bytes += old.size
        self.segments.append(segment)
        self._bases.append(start)
        self.active = segment
        if self._token is not None:
            self._token.settle()  # the journal would otherwise keep the sealed file open
        return True

    def _new_segment(self, base_offset: int) -> Segment:
        return Segment(
            self.files, self.directory, base_offset, self._config, self.now_ms, changes=self.changes
        )

    def _on_spare_renamed(self, bases: list[int]) -> None:
        """Advance `written_end`, because the oldest spare in use has got its segment's name."""
        # After `reopen`, which replaces the list, an earlier rename no longer applies.
        if self.changes.error is None and bases is self._unnamed_bases:
            del self._unnamed_bases[0]
            self.on_written()

    def _roll_late(self) -> None:
        """Perform the roll that had to wait for a spare, unless the segment has rolled since."""
        segment, self._late_roll = self._late_roll, None
        if segment is self.active:
            try:
                self.roll(self.now_ms)
            except KafkaError as error:
                logger.error("cannot roll: %s", error)

    def roll(self, now_ms: int) -> bool:
        """Roll the active segment unless it is empty, and return whether it was rolled. Raises KafkaError.

        If there is no spare file, the result is False and the roll follows when there is one.
        """
        if self.failed or self.staged or self.active.size == 0:
            return False
        self.now_ms = now_ms
        try:
            if not self._start_segment(self.end_offset, self.end_offset):
                return False
        except OSError as error:
            raise self._storage_error(error) from error
        self.take_snapshot()
        return True

    def seal(self, now_ms: int) -> None:
        """Roll the active segment as `roll` does, and schedule the sync of the sealed one. Raises KafkaError."""
        if self.roll(now_ms):
            self.sync_soon()

    def roll_if_older(self, now_ms: int, age_ms: int) -> bool:
        """Roll if the active segment's first append is older than `age_ms`, and return the result. Raises KafkaError."""
        if self.age_ms(self.active.base_offset, now_ms) <= age_ms:
            return False
        return self.roll(now_ms)

    def take_snapshot(self, roll_offset: int = LONG_MAX, earlier: dict[int, bytes] | None = None) -> None:
        """Write a producer snapshot at the log end. If the disk is full, the only cost is a longer recovery.

        This also retries failed index writes and schedules the sync of the written files. Until that sync completes, the
        recovery point stays at or below `roll_offset`, the end of the oldest segment that the caller has just sealed.
        `earlier` has the snapshots, by ascending offset, to write instead of the one at the log end.
        """
        self._sealing = [
            segment for segment in self._sealing if segment.has_unwritten_index and segment in self.segments
        ]
        for segment in self._sealing:
            files = segment.retry_indexes()
            if files:
                self._companions += files
                roll_offset = min(roll_offset, segment.next_offset)
        self._flush_transactions()
        self.producers.end_deleted_gaps(self.start_offset)
        offsets = [self.end_offset] if earlier is None else list(earlier)
        for offset in offsets:
            # After a restart, a snapshot of an incomplete state would pass for a complete one.
            if self.replay_gaps or not self.snapshots.are_all_below(offset):
                continue
            data = encode_snapshot(self.producers) if earlier is None else earlier[offset]
            snapshot_file = self.snapshots.write(
                offset, data, self.transaction_check(), self._tiered_segments
            )
            if snapshot_file is not None:
                self._companions.append(snapshot_file)
        self._sync_companions(min(roll_offset, self.end_offset))

    def _tiered_segments(self) -> list[Segment]:
        return [] if self.tier is None else self.segments

    def sync_indexes(self, segment: Segment) -> None:
        """Schedule a sync of the offset index and the time index of a segment, which were rebuilt."""
        self._companions += [
            ClosedFile(self.disk, index.path) for index in (segment.offset_index, segment.time_index)
        ]
        self._sync_companions(self.end_offset)

    def replace_snapshot(self, offset: int) -> bool:
        """Delete a damaged producer snapshot, and write one at the log end unless there is one.

        Returns False if the log has already discarded that snapshot.
        """
        if offset not in self.snapshots.offsets:
            return False
        self.snapshots.remove(offset)
        self.take_snapshot()
        return True

    def replay_producers(self, offset: int, high_watermark: int) -> None:
        """Derive the producer state again, because a replay has met damaged batches at `offset`.

        Raises DiskError. The previous state then stays in use, and `replay_gaps` shows that the caller must retry.
        """
        assert not self.staged, "batches are staged"
        previous, gaps = self.producers, self.replay_gaps
        offset = min([offset, *(gap.first_offset for gap in gaps)])
        try:
            self.producers = self.history.repair(
                previous,
                self.segments,
                offset,
                high_watermark=high_watermark,
                compacted_below=self.compaction.offsets.compacted_below,
                is_tiered=self.tier is not None,
            )
            self._forget_removed_transactions()
            replayed_aborts = self.producers.take_aborted()
            if gaps:
                aborted = [entry for entry in replayed_aborts if entry.last_offset >= offset]
                # Consumers may read these transactions from now on, so the indexes cannot wait for a verification.
                for number, entries in groupby(aborted, lambda entry: self.segment_of(entry.last_offset)):
                    self.segments[number].index_for_transactions().correct(entries)
                self.flush_transactions()
        except OSError:
            self.producers = previous
            if not gaps:
                previous.note_gap(offset, self.end_offset)
            raise
        self.producers.settle_transactions(high_watermark)

    def _forget_removed_transactions(self) -> None:
        """After a replay, forget the transactions whose markers were deleted or compacted. Raises DiskError."""
        self.producers.end_deleted_gaps(self.start_offset)
        forget_compacted_transactions(self.producers, self.segments, self.compaction.offsets.removed_below)

    def flush_transactions(self) -> None:
        """Write the buffered entries of the transaction indexes. `transaction_check` detects a failure."""
        self._flush_transactions()
        self._sync_companions(self.end_offset)

    def _flush_transactions(self) -> None:
        for segment in self.segments:
            index = segment.transactions
            if index is None or not index.is_dirty:
                continue
            file = index.flush()
            if file is not None:
                self._companions.append(file)
        self.record_abort_counts()

    def record_abort_counts(self) -> None:
        """Record the sizes of the transaction indexes, unless a replay gap may hide entries that the file still counts.

        Recovery compares the indexes with these sizes to detect lost entries. While there is a replay gap, the indexes
        may be incomplete, and recording their sizes would erase that evidence.
        """
        if not (self.is_offline_for_caller or self.replay_gaps):
            self.abort_counts.update(self.segments)

    def transaction_check(self) -> Callable[[], None]:
        """Return a job that raises DiskError if an earlier step has failed to write a transaction index.

        Recovery trusts these indexes below a snapshot and after a clean close. The job runs before either is completed,
        so that an index with missing entries is not trusted.
        """
        indexes = [segment.transactions for segment in self.segments if segment.transactions is not None]

        def check() -> None:
            if any(index.write_failed for index in indexes):
                raise DiskError(errno.ENOSPC, "cannot write the transaction index", self.directory)

        return check

    def _sync_companions(self, offset: int) -> None:
        """Schedule a sync of the written indexes and snapshots. Until then the recovery point is at most `offset`.

        Recovery rebuilds these files from the recovery point on, so acknowledgements need not wait for them.
        """
        files, self._companions = self._companions, []
        if not files:
            return
        if self.changes.is_inline:
            self._dirty_files += files
            self.dirty_directories.add(self.directory)
            return

        def sync() -> None:
            for file in files:
                file.datasync()
            self.disk.sync_dir(self.directory)

        self._unsynced_rolls.append(offset)
        self.changes.add(sync, partial(self._unsynced_rolls.remove, offset), background=True)

    # -- reads -----------------------------------------------------------------------------------------------

    def read(
        self, offset: int, max_bytes: int, upper_offset: int, *, min_one_batch: bool, to_send: bool = True
    ) -> FileRange | None:
        """Return up to `max_bytes` of whole batches, from the batch that contains `offset` to below `upper_offset`.

        With `min_one_batch`, the first batch is returned even if it exceeds `max_bytes`. Returns None if no records are
        available or the first batch does not fit. Raises KafkaError with OFFSET_OUT_OF_RANGE, or with CORRUPT_MESSAGE and
        the file position. Inside `with cold_reads:`, the range is in the page cache, or ColdRead is raised.

        `to_send` means that the result goes into a response, which holds the file open until it is sent. Such a read also
        returns None while file descriptors are short, which is harmless because the client fetches again.
        """
        # Readers at the log end request the same offsets, so they can share the newest small read. Its tuple is indexed
        # for speed: [0] first offset, [1] upper offset, [2] result, [3] tick, which is the time of the read in units of
        # about a second (see `cold_reads.py`). A result that has not read its bytes yet is shared only within its tick,
        # because the page cache may have dropped them since.
        shared = self.active.shared_read
        if (
            shared is not None
            and shared[0] == offset
            and offset >= self.boundaries.local_start
            and shared[1] == upper_offset
            and shared[2].length <= max_bytes
            and (shared[2].data is not None or shared[3] == self.files.cold_reads.tick)
            and not self.active.damage
        ):
            return shared[2]
        end_offset = self.end_offset
        if offset < self.boundaries.local_start or offset > end_offset:
            raise KafkaError(
                ErrorCode.OFFSET_OUT_OF_RANGE,
                f"offset {offset} is not in [{self.start_offset}, {end_offset}]",
            )
        if upper_offset > end_offset:
            upper_offset = end_offset
        if offset >= upper_offset:
            return None
        segment = self.active
        try:
            if offset >= segment.base_offset:
                start = segment.position_of(offset)
            else:
                segment, start = self._find(offset)
            reads_to_segment_end = upper_offset >= segment.next_offset
            end = segment.size if reads_to_segment_end else segment.position_of(upper_offset)
            if segment.damage:
                end = self._end_before_damage(segment, start, end)
            length = end - start
            if length > max_bytes:
                length = segment.cut(start, start + max_bytes) - start
                if length <= 0:
                    # The index has no batch boundary within `max_bytes`, so return only the first batch.
                    header = segment.header_at(start)
                    length = header.size
                    if length > max_bytes and not min_one_batch:
                        return None
                    segment.remember(header.next_offset, start + length)
            elif length <= 0:
                return None
            elif length <= MAX_SHARED_READ_BYTES and segment is self.active and to_send:
                return segment.share_read(offset, upper_offset, start, length)
            file = segment.file_to_send if to_send else None
            segment.require_cached(start, length)
            return FileRange(file or segment.file, start, length)
        except CorruptBatch as corruption:
            raise self._corrupt(corruption) from corruption
        except OSError as error:
            if to_send and is_out_of_descriptors(error):
                return None
            if error.errno == errno.EIO:
                self.report_damage(offset)
            raise self._storage_error(error) from error

    async def read_for_task(self, offset: int, max_bytes: int, upper_offset: int) -> FileRange | None:
        """Like `read`, for the broker's own use. It waits for the disk, and returns None only if there are no records."""
        return await self.when_cached(
            partial(self.read, offset, max_bytes, upper_offset, min_one_batch=True, to_send=False)
        )

    def verify_read(self, offset: int, records: FileRange) -> bytes:
        """Return the bytes that a `read` from `offset` has found, up to the first damaged batch, and have that repaired.

        Raises KafkaError(KAFKA_STORAGE_ERROR) if the first batch is damaged, because clients retry that code.
        """
        data = records.data or records.try_read() or b""
        scanner = BatchScanner(data)
        scanner.skip_intact_batches(offset, self.end_offset, self.gaps_below)
        intact_bytes = scanner.position
        if intact_bytes == records.length:
            return data
        self._report_damaged_file(records.file.path)
        if not intact_bytes:
            raise self._storage_error(f"the batch at offset {offset} is damaged and not repaired yet")
        return data[:intact_bytes]

    def _end_before_damage(self, segment: Segment, start: int, end: int) -> int:
        """Return where a read of `[start, end)` must stop. Raises KafkaError if its first batch is damaged."""
        for damaged in segment.damage:
            if damaged.start <= start < damaged.end:
                # Clients retry this code, whereas the Java consumer fails on CORRUPT_MESSAGE.
                raise self._storage_error(f"{damaged.records} are damaged and not repaired yet")
            if start < damaged.start:
                return min(end, damaged.start)
        return end

    def _corrupt(self, error: CorruptBatch) -> KafkaError:
        """Report a corrupt batch for a repair, and return the error for the client."""
        logger.error("corrupt batch: %s", error)
        self._report_damaged_file(error.path)
        return KafkaError(ErrorCode.CORRUPT_MESSAGE, str(error))

    def _report_damaged_file(self, path: str) -> None:
        base_offset, _ = split_name(path.rpartition("/")[2])
        self.report_damage(base_offset)

    def _find(self, offset: int) -> tuple[Segment, int]:
        """Return the segment and position of the first batch that ends at or above `offset`."""
        index = bisect_right(self._bases, offset) - 1
        segment = self.segments[index]
        position = segment.position_of(offset)
        while position >= segment.size and segment is not self.active:
            if not self.may_end_early(segment):
                raise CorruptBatch(segment.path, position, f"the file ends before offset {offset}")
            index += 1
            segment = self.segments[index]
            position = 0
        return segment, position

    def segment_of(self, offset: int) -> int:
        """Return the index in `segments` of the segment that contains `offset`."""
        return max(0, bisect_right(self._bases, offset) - 1)

    async def when_cached[Result](self, read: Callable[[], Result]) -> Result:
        """Return the result of `read`, which is repeated until it needs nothing from the disk (`log.disk.cold_reads`).

        Raises KafkaError(KAFKA_STORAGE_ERROR) if the disk fails, or if the log closes or fails during the wait.
        """
        failed_before = self.failed

        def read_if_online() -> Result:
            if self.failed and not failed_before:
                raise self._storage_error(self.failed)  # its paths may belong to another log by now
            return read()

        try:
            return await self.files.cold_reads.run(read_if_online)
        except OSError as error:
            raise self._storage_error(error) from error

    async def offset_for_timestamp(self, timestamp_ms: int, upper_offset: int) -> OffsetAt | None:
        """Return the first record at or after `timestamp_ms`, or None if there is none below `upper_offset`.

        Raises KafkaError(CORRUPT_MESSAGE), as does `max_timestamp`.
        """
        try:
            return await find_first_record(self, timestamp_ms, upper_offset)
        except CorruptBatch as error:
            raise self._corrupt(error) from error

    async def max_timestamp(self, upper_offset: int) -> OffsetAt | None:
        """Return the first record with the largest timestamp below `upper_offset`, None if none has a timestamp."""
        try:
            return await find_latest_record(self, upper_offset)
        except CorruptBatch as error:
            raise self._corrupt(error) from error

    @property
    def first_unstable_offset(self) -> int:
        """The offset at which `read_committed` consumers must stop, or `ALL_SETTLED` if no transaction holds them back.

        It is the start of the oldest transaction that has no marker below the high watermark. A replay gap that awaits
        repair counts too, because a transaction may begin in it.
        """
        return self.producers.first_unstable_offset

    def has_aborted_transactions(self, offset: int) -> bool:
        """Return whether the log may contain aborted records at or after `offset`."""
        if self.producers.replay_gaps:
            return True  # a gap may hide an abort marker
        return any(segment.transactions is not None for segment in self.segments[self.segment_of(offset) :])

    def end_of(self, offset: int, records: FileRange) -> int:
        """Return a close upper bound for the offsets of the `records` that a `read` from `offset` returned."""
        try:
            segment, _ = self._find(offset)
            return segment.offset_upper_bound(records.offset + records.length)
        except OSError as error:
            raise self._storage_error(error) from error

    def aborted_transactions(self, start: int, end: int) -> list[AbortedTransaction]:
        """Return the aborted transactions that overlap `[start, end)`, in the order of their markers.

        Complete for an `end` that is not beyond the last stable offset. Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        for gap in self.replay_gaps:
            # A transaction that was open at the gap may have its marker in the gap, so its outcome is unknown. Once the
            # gap is repaired, its own batches become readable too, but their outcome is unknown until they are replayed.
            undecided_end = gap.first_offset if self.damage_in(gap) else gap.end_offset
            if max(start, gap.undecided_from) < min(end, undecided_end):
                raise self._storage_error(
                    f"the outcome of a transaction is unknown until offset {gap.first_offset} is repaired"
                )
        aborted: list[AbortedTransaction] = []
        try:
            for segment in self.segments[self.segment_of(start) :]:
                if segment.transactions is not None:
                    overlapping, is_complete = segment.transactions.overlapping(start, end)
                    aborted += overlapping
                    if is_complete:
                        break
        except OSError as error:
            if isinstance(error, DamagedIndex):
                self.report_damage(segment.base_offset)  # the verification rebuilds the index
            raise self._storage_error(error) from error
        return aborted

    def epoch_end_offset(self, epoch: int) -> tuple[int, int]:
        """Return (largest epoch not above `epoch`, its end offset), (-1, -1) if unknown (Kafka's OffsetForLeaderEpoch)."""
        return self.epochs.end_offset(epoch, self.end_offset)

    # -- truncation ------------------------------------------------------------------------------------------

    def truncate_to(self, offset: int) -> None:
        """Remove every batch that contains an offset at or above `offset`.

        The change is durable when `changes` no longer blocks appends. Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        if self.is_offline_for_caller:
            self._raise_offline()
        assert not self.staged, "batches are staged"
        if offset < self.boundaries.wanted_start:
            self.reset_to(offset)
            return
        self.epochs.truncate_from_end(min(offset, self.end_offset))
        if offset >= self.end_offset:
            return
        try:
            self.boundaries.require_wanted_start()  # the new log end depends on it
            self._lower_recovery_point(self._end_after_truncation(offset))
            self._cut_segments(offset)
            self._finish_truncation()
            self.changes.block_appends()
        except (OSError, CorruptBatch) as error:
            self.fail(f"truncation to {offset} failed: {error}")
            self._raise_offline()

    def _end_after_truncation(self, offset: int) -> int:
        """Return the log end offset that a truncation to `offset` will produce.

        This is the end of the last retained batch. It is lower than `offset` if `offset` lies inside a batch or in a gap
        that compaction left.
        """
        segment = self.segments[self.segment_of(offset)]
        position = segment.position_of(offset)
        end = segment.base_offset
        _, start = segment.offset_index.lookup(offset - 1)
        for batch_position, header in segment.intact_headers(start):
            if batch_position >= position:
                break
            end = header.next_offset
        for damaged in segment.damage:
            if damaged.end <= position:
                end = max(end, damaged.end_offset)  # a damaged range before the cut is retained too
        return min(offset, end)

    def _lower_recovery_point(self, offset: int) -> None:
        """Lower the recovery point to `offset` before the records from there on change. Raises DiskError."""
        self.revoke_token()
        if self.cleaning is not None:
            self.cleaning.abort_for_change()
        self.sync_round += 1
        if offset < self.synced_end:
            self.synced_end = offset
            if self.keeper is not None:
                self.changes.add(partial(self.keeper.store_recovery_point, self, offset))

    def _cut_segments(self, offset: int) -> None:
        """Remove the segments above `offset`, newest first, and truncate the last remaining one, which becomes active.

        The change is not yet durable. Raises DiskError, CorruptBatch.
        """
        segments = self.segments
        while len(segments) > 1 and segments[-1].base_offset >= offset:
            segments.pop().remove()
        active = segments[-1]
        if active.next_offset > offset or active is not self.active:
            active.truncate_to(offset)
            active.force_roll_check()
        self.set_segments(segments)
        self._active_dirty = True
        self.dirty_directories.add(self.directory)

    def _finish_truncation(self) -> None:
        """Reset the offsets, snapshots and producer state to the new log end, and sync. Raises DiskError."""
        active = self.active
        # The log start may lie within the batch that was dropped.
        active.next_offset = max(active.next_offset, self.boundaries.wanted_start)
        self.end_offset = self._next_offset = end = active.next_offset
        self.synced_end = min(self.synced_end, end)
        self.history.truncate(
            self.producers,
            self.segments,
            self.compaction.offsets.compacted_below,
            is_tiered=self.tier is not None,
        )
        self._forget_removed_transactions()
        self.producers.take_aborted()  # The indexes have them already.
        self.record_abort_counts()
        self._active_dirty = True
        self.dirty_directories.add(self.directory)
        self.sync()

    def reset_to(
        self, offset: int, epochs: Iterable[tuple[int, int]] = (), producers: Iterable[ProducerEntry] = ()
    ) -> None:
        """Delete all records and restart the log at any `offset`.

        If the earlier records are in the bucket, `epochs` (epoch, start offset) and `producers` give the state at `offset`.
        The change is durable when `changes` no longer blocks appends. Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        if self.is_offline_for_caller:
            self._raise_offline()
        assert not self.staged, "batches are staged"
        try:
            self._lower_recovery_point(min(offset, self.start_offset))
            while self.segments:
                self.segments.pop().remove()
            self._sealing = []
            self._erase_history()
            segment = self._new_segment(offset)
            segment.create()
            self.set_segments([segment])
            self.boundaries.reset_local_start(offset)
            self.producers.load((), offset)  # unlike a truncation, a reset carries no producer over
            self._finish_truncation()
            self.changes.add(partial(self.compaction.reset, 0))
            self._install_state(offset, list(epochs), list(producers))
            self.changes.block_appends()
        except OSError as error:
            self.fail(f"reset to {offset} failed: {error}")
            self._raise_offline()

    def _erase_history(self) -> None:
        """Durably remove the leader epochs and the snapshots of a log without segments. Raises DiskError.

        This precedes the new segment. After a crash, the old epochs would otherwise make that segment look initialized.
        The epochs go first, because they would also hide the loss of the snapshot at the old start.
        """
        self._take_over_epoch_writes()
        if self.epochs or self.epochs.dirty:
            self.changes.add(self._write_empty_epochs)
        self.epochs.clear()
        if self.snapshots.offsets:
            # A snapshot at the new start would keep transactions open whose markers the leader may have removed.
            self.snapshots.remove_all()
            self.changes.add(partial(self.disk.sync_dir, self.directory))

    def _write_empty_epochs(self) -> None:
        self.disk.sync_dir(self.directory)  # The removed segments must not return without their epochs.
        with self.small_files_lock:
            EPOCHS.write(self.disk, self.directory, [])

    def _install_state(
        self, offset: int, epochs: list[tuple[int, int]], producers: list[ProducerEntry]
    ) -> None:
        """Durably install the producer state and the leader epochs that precede `offset`. Raises DiskError.

        The producer state goes first. A crash in between leaves a log without epochs, which counts as uninitialized and is
        reset again.
        """
        if not epochs and not producers:
            self.snapshots.note_lost(offset)
            return
        self.producers.load(producers, offset)
        self.snapshots.write_required(offset, encode_snapshot(self.producers))
        if self.keeper is not None:
            # After a downgrade, recovery would ignore this snapshot above the recorded recovery point.
            self.changes.add(partial(self.keeper.store_recovery_point, self, offset))
        for epoch, start in epochs:
            if start < offset:
                self.epochs.assign(epoch, start)
        self.epochs.truncate_from_start(self.tier.wanted_start if self.tier is not None else offset)
        self.sync()

    # -- the log start ---------------------------------------------------------------------------------------

    def advance_start(self, offset: int, then: Callable[[], object] | None = None) -> None:
        """Advance the log start as soon as it is durable, and call `then`. Retention deletes the segments below it.

        If the write fails, the log start is unchanged. Raises KafkaError OFFSET_OUT_OF_RANGE beyond the log end,
        KAFKA_STORAGE_ERROR.
        """
        if self.failed:
            self._raise_offline()
        if offset > self.end_offset:
            raise KafkaError(
                ErrorCode.OFFSET_OUT_OF_RANGE, f"offset {offset} is beyond the log end {self.end_offset}"
            )
        if offset > self.boundaries.wanted_start:
            self.boundaries.advance_local_start(offset, then)
        elif then is not None:
            self.changes.after(then)

    def advance_tier_start(self, offset: int) -> None:
        """Advance the log start of both tiers as soon as it is durable. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
        self.boundaries.advance_tier_start(offset)

    def start_tiering(self) -> LogTier:
        """Mark the log as tiered, unless it already is. The mark is durable before any deletion. Raises KafkaError."""
        if self.tier is not None:
            return self.tier
        if self.failed:
            self._raise_offline()
        return self.boundaries.start_tiering()

    # -- durability ------------------------------------------------------------------------------------------

    @property
    def wants_sync(self) -> bool:
        """Whether the log has unsynced changes."""
        return self._active_dirty or bool(self._dirty_files or self.dirty_directories) or self.epochs.dirty

    @property
    def stored_epochs(self) -> list[tuple[int, int]] | None:
        """What `leader-epoch-checkpoint` should contain, or None if there are no epochs or a sync has yet to write them."""
        is_unwritten = self.epochs.dirty or any(work.small_files for work in self._in_flight)
        return None if is_unwritten or not self.epochs else self.epochs.entries

    def store_epochs_again(self) -> None:
        """Request a sync that writes the leader epochs, even if they are unchanged."""
        self.epochs.dirty = True
        self.sync_soon()

    def sync_soon(self) -> None:
        """Request a sync of everything written so far. `synced_end` advances when it completes."""
        self.request_sync(self)

    def begin_sync(self) -> SyncWork | None:
        """Capture the unsynced changes for a thread to sync. Return None if there are none or the log is offline."""
        if self.is_offline_for_caller or not self.wants_sync:
            return None
        is_small = self._has_only_small_appends
        files = self._dirty_files
        if self._active_dirty:
            files.append(self.active.unsynced_file)
        small_files: list[tuple[str, bytes]] = []
        if self.epochs.dirty:
            small_files.append(
                (f"{self.directory}/{LEADER_EPOCH_CHECKPOINT}", encode_epochs(self.epochs.entries))
            )
            self.epochs.dirty = False
        directories = sorted(self.dirty_directories)
        self._dirty_files = []
        self.dirty_directories = set()
        self._active_dirty = False
        self._unsynced_bytes = 0
        if self._token is not None:
            self._token.drop_copies()
        work = SyncWork(self, files, small_files, directories, is_small)
        self._in_flight.append(work)
        return work

    def finish_sync(self, work: SyncWork) -> bool:
        """Apply the result of a sync. If it failed, take the log offline and return False."""
        self._in_flight.remove(work)
        if work.error is not None:
            self.fail(f"sync failed: {work.error}")
            return False
        # A truncation since `begin_sync` ran its own sync and invalidated the captured end offset.
        if work.round == self.sync_round and work.end_offset > self.synced_end:
            self.synced_end = work.end_offset
        return True

    def sync(self) -> None:
        """Make all changes durable, in order with the log's other file changes, instead of through the flusher.

        Normally this only queues a step. If `changes` is inline, the sync runs now, and a failure raises DiskError.
        """
        work = self._begin_full_sync()
        if work is None:
            return
        if self.changes.is_inline:
            work.run(attempts=1)
            if not self.finish_sync(work):
                assert work.error is not None
                raise work.error
        else:
            work.is_step = True
            self.changes.add(work.perform, partial(self.finish_sync, work))

    def _begin_full_sync(self) -> SyncWork | None:
        """Like `begin_sync`, but include the work of the flusher's syncs in flight, because they may finish later."""
        for earlier in self._in_flight:
            if not earlier.is_step:
                self._dirty_files.extend(earlier.files)
                self.dirty_directories.update(earlier.directories)
                # This matches no `sync_round`, so the earlier sync does not advance `synced_end`.
                earlier.round = -1
        self._take_over_epoch_writes()
        return self.begin_sync()

    def _take_over_epoch_writes(self) -> None:
        """Keep the flusher's syncs in flight from overwriting newer epochs. The caller must write the epochs instead."""
        for earlier in self._in_flight:
            if earlier.small_files and not earlier.is_step:
                earlier.small_files = ()
                self.epochs.dirty = True

    # -- the journal -----------------------------------------------------------------------------------------

    @property
    def _has_only_small_appends(self) -> bool:
        """Whether the next sync covers a few bytes of the active segment, and nothing else."""
        if self._dirty_files or self.dirty_directories or self.epochs.dirty or self.changes.delays_sync:
            return False
        return 0 < self._unsynced_bytes <= MAX_ENTRY_BYTES

    @property
    def can_journal(self) -> bool:
        """Whether one entry of the journal could replace the next sync."""
        token = self._token
        if token is None or not token.is_usable or self.failed:
            return False
        if self._in_flight:
            return False  # the entry could become durable before the bytes that precede it
        if self.active.suffix:
            return False  # a truncation has made a `.swap` file active, which a replay would not find
        return token.copied_bytes == self._unsynced_bytes and self._has_only_small_appends

    def begin_journaled_sync(self, group: Group) -> SyncWork | None:
        """Like `begin_sync`, but add the bytes to `group`. Return None if the log needs a direct sync, or none at all.

        Once the group is durable, the result goes to `finish_sync` without being run. If the group fails, it must be run.
        """
        token = self._token
        if token is not None and self.can_journal and token.add_entry(group, self.active):
            return self.begin_sync()
        return None

    def request_token(self, journal: Journal) -> None:
        """Prepare the log for journaled syncs, unless it still has a token."""
        has_token = self._token is not None and not self._token.is_released
        if not has_token and not self.failed:
            self._token = journal.grant(self.directory, self.changes, self._is_offline)

    def _is_offline(self) -> bool:
        return bool(self.failed)

    def revoke_token(self) -> None:
        """Add the steps after which no replay overwrites the log's segments. Raises DiskError."""
        if self._token is not None:
            self._token.revoke()

    # -- closing ---------------------------------------------------------------------------------------------

    def close(self, *, clean: bool = True) -> None:
        """Close the log. A clean close syncs everything, so that the next open can skip recovery.

        The close is complete when its steps have finished, and it is clean unless `changes.error` is set. Raises
        KafkaError(KAFKA_STORAGE_ERROR) if the log has failed or an inline sync fails.
        """
        try:
            if clean and self._write_for_close():
                self.sync()
            if clean:
                self.revoke_token()
        except OSError as error:
            self.fail(f"close failed: {error}")
            self._raise_offline()
        finally:
            self.failed = self.failed or "closed"
            self._forget_files()

    def begin_close(self) -> SyncWork | None:
        """Write the files of a clean close, and return the sync that must precede `revoke_token` and `close(clean=False)`.

        `changes` must be inline. Raises DiskError, KafkaError(KAFKA_STORAGE_ERROR).
        """
        return self._begin_full_sync() if self._write_for_close() else None

    def _write_for_close(self) -> bool:
        """Write the snapshot and the indexes, and return whether a sync is needed. Raises DiskError, KafkaError."""
        if self.failed:
            self._raise_offline()
        # A log that never held a record needs no work. This is true of most internal partitions.
        if not self.wants_sync and self.end_offset == 0:
            return False
        assert not self.staged
        self.take_snapshot()
        self.changes.add(self.transaction_check())
        self._active_dirty = False
        self._dirty_files.extend(map(self.files.to_sync, self.active.seal()))
        for segment in self.segments:
            segment.remove_failed_indexes()
        self.dirty_directories.add(self.directory)
        return True

    def reopen(self, now_ms: int) -> None:
        """Bring a failed log back online, truncated to its synced end because later data may exist only in the page cache.

        `failed` stays set until the end, because it keeps retention and the cleaner away from the half-loaded log.

        Blocks. Raises KafkaError(KAFKA_STORAGE_ERROR) if the disk still fails.
        """
        with self.changes.inline():
            self.changes.clear_errors()
            self._in_flight = [work for work in self._in_flight if not work.is_step]
            synced_end = self.synced_end
            # A failed reset has moved the start in memory, although the old epochs and snapshots may remain.
            bounds = self.boundaries.current._replace(local_start=min(self.start_offset, synced_end))
            last_run = LastRun(
                clean=False,
                recovery_point=self.recovery_point,
                checkpointed_start=0,
                in_memory=bounds,
            )
            self._forget_files()
            self.sync_round += 1
            self._reopening_thread = threading.get_ident()
            try:
                if self.keeper is not None:
                    self.keeper.replay_journal(self)
                self._load(now_ms, last_run, names_synced=False)
                if self.end_offset > synced_end:
                    self.truncate_to(synced_end)
                elif self.keeper is not None:
                    # A skipped step may have been about to lower the recorded recovery point.
                    self.keeper.store_recovery_point(self, self.end_offset)
            except OSError as error:
                self.fail(f"reopening failed: {error}")
                self.files.forget_directory(self.directory)
                self._raise_offline()
            else:
                if self.is_offline_for_caller:
                    self._raise_offline()
                self.failed = ""
            finally:
                self._reopening_thread = 0

    def abandon(self, reason: str) -> None:
        """Release all files without writing anything more. The log is unusable afterwards. Blocks."""
        with self.small_files_lock:
            self._reopening_thread = 0
            self.failed = reason
        self.changes.cancel(DiskError(errno.ECANCELED, reason, self.directory))
        self._forget_files()

    def delete(self) -> None:
        """Remove the directory and everything in it. Raises DiskError."""
        self.abandon("deleted")
        self.disk.remove_tree(self.directory)
        self.disk.sync_dir(self.directory.rpartition("/")[0])

    def _forget_files(self) -> None:
        if self.cleaning is not None:
            self.cleaning.abort()
        for segment in self.segments:
            segment.forget_files()


class SyncWork:
    """One sync of one log: the files and directories to sync, the small files to replace and the resulting synced end.

    It is captured on the event loop and run in another thread. Running it does not modify the `Log` object.
    """

    __slots__ = (
        "after_step",
        "directories",
        "duration_s",
        "end_offset",
        "error",
        "files",
        "is_small",
        "is_step",
        "log",
        "round",
        "small_files",
    )

    def __init__(
        self,
        log: Log,
        files: list[File | ClosedFile],
        small_files: Sequence[tuple[str, bytes]],
        directories: list[str],
        is_small: bool,
    ) -> None:
        self.log = log
        self.is_small = is_small
        """Whether the sync covers only a few appended bytes, so that the journal could serve syncs like it."""
        self.duration_s = 0.0
        """How long the flusher's thread needed for this sync alone."""
        self.files = files
        self.small_files = small_files
        """The path and the new contents of each file that is replaced as a whole. Only the leader epochs are stored so."""
        self.directories = directories
        self.end_offset = log.end_offset
        self.round = log.sync_round
        """The log's `sync_round` at the capture. If a truncation changes that, `end_offset` is obsolete and is ignored."""
        self.after_step = log.changes.needed_for_sync
        """The step of `Log.changes` that must run before this sync, such as the rename of a spare."""
        self.is_step = False
        """Whether the sync is itself a step of the log, instead of a job of the flusher."""
        self.error: OSError | None = None

    def start_writing(self) -> None:
        """Let the disk begin with the files' new bytes, so that `run` waits less. Blocks briefly."""
        for file in self.files:
            if not isinstance(file, ClosedFile):
                file.start_writing()

    def run(self, attempts: int = ATTEMPTS) -> None:
        """Perform the sync. Blocks. A failure is stored in `error` for `finish_sync`, never raised."""
        changes = self.log.changes
        changes.run(self.after_step)
        self.error = changes.error or attempt(self.perform, attempts)

    def perform(self) -> None:
        """Make the disk calls. Blocks. Raises DiskError."""
        for file in self.files:
            self.log.changes.sync_segment(file)
        disk = self.log.disk
        if self.small_files:
            self.for_small_files(disk.write_atomic)
        for directory in self.directories:
            disk.sync_dir(directory)

    def for_small_files(self, action: Callable[[str, bytes], None]) -> None:
        """Call `action` with the path and the contents of each small file that this sync must still write."""
        # Read `small_files` under the lock, because a later sync clears it and writes newer contents.
        with self.log.small_files_lock:
            # A failed log may have been deleted or moved, and its paths may belong to a new log of that name.
            if self.is_step or not self.log.is_offline_for_caller:
                for path, data in self.small_files:
                    action(path, data)

    def sync_records(self) -> None:
        """Sync only the segment files, if they have new records. Blocks. Raises DiskError."""
        if self.end_offset > self.log.synced_end:
            for file in self.files:
                if file.path.endswith(LOG_SUFFIX):
                    self.log.changes.sync_segment(file)
