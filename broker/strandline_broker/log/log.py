"""One partition's log on this broker: appends, reads, truncation, and how far it is durable.

A log is a row of segments, of which only the last, the *active* one, is written to. With the records it keeps the leader
epochs and the state of idempotent producers. It knows no high watermarks, leaders or clients.

Appending takes two steps, so that a burst of requests costs one system call. `stage` checks one batch, gives it its
offsets and patches them in; `commit` writes all that is staged. A follower appends with `append_follower`: its leader has
judged the batches, so they keep their offsets and epochs, and need only be sound. A failed write takes everything back:
file, offsets, producers.

    ──────────── durable ──────────── synced_end ──── written ──── end_offset ──── staged ────

A sync raises `synced_end` in three steps: `begin_sync` captures what is to be made durable (the files written to, sealed
indexes, leader epochs, new names), a thread runs that, and `finish_sync` draws the conclusion. After a failed sync nobody
knows what the disk holds: the log refuses work until `reopen`.

A truncation is durable when it returns. Before anything is cut the recovery point falls, so that a crash in between finds
everything from there on suspect.

All of this is for the event loop's thread, but for `SyncWork.run`. What waits there for the disk to sync is rare:
opening, closing, truncation, and changes of the log start.

Source: Kafka `UnifiedLog` (`appendAsFollower`, `roll`, `truncateTo`, `truncateFullyAndStartAt`), `LogSegment.shouldRoll`.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import struct
import threading
import time
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final, NoReturn, Protocol

from strandline_broker.errors import DecodeError, ErrorCode, KafkaError
from strandline_broker.log.append_times import AppendTimes
from strandline_broker.log.checkpoints import encode_epochs, encode_single_offset
from strandline_broker.log.compaction_history import CompactionHistory
from strandline_broker.log.config import LONG_MAX
from strandline_broker.log.files import ClosedFile, FileCache
from strandline_broker.log.lookup import BatchAt, OffsetAt, batch_from_time, latest_batch
from strandline_broker.log.names import LEADER_EPOCH_CHECKPOINT, LOG_START_CHECKPOINT
from strandline_broker.log.producers import (
    DEFAULT_EXPIRATION_MS,
    ProducerState,
    load_producers,
    note_control_batch,
    snapshot_path,
    write_snapshot,
)
from strandline_broker.log.recovery import RecoveryReport, load_log
from strandline_broker.log.scan import CorruptBatch, iter_verified
from strandline_broker.log.segment import MAX_RELATIVE_OFFSET, Batch, Segment, TornAppend
from strandline_broker.log.tier import LogTier
from strandline_broker.log.transactions import ALL_SETTLED
from strandline_broker.log.validate import validate_client_batch
from strandline_broker.seams.disk import DiskError, FileSlice, lacks_descriptors
from strandline_broker.wire.batch import (
    LOG_OVERHEAD,
    MAGIC,
    TRANSACTIONAL_FLAG,
    build_end_txn_marker,
    crc_ok,
    iter_batches,
    set_max_timestamp_and_crc,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.log.config import LogConfig
    from strandline_broker.log.epochs import LeaderEpochs
    from strandline_broker.log.producers import ProducerEntry, Verification
    from strandline_broker.log.transactions import AbortedTransaction
    from strandline_broker.seams.disk import Disk, File

logger = logging.getLogger(__name__)
_SMALL_CACHE_FILES = 16
_NEW, _DUPLICATE = False, True
_pack_offsets = struct.Struct(">qii").pack_into


class Staged:
    """Where a staged batch goes. `log_append_time_ms` is -1 with CreateTime.

    `duplicate`: the batch is in the log already, at these offsets, and is not written again.
    """

    __slots__ = ("base_offset", "duplicate", "last_offset", "log_append_time_ms")

    def __init__(self, base_offset: int, last_offset: int, log_append_time_ms: int, duplicate: bool) -> None:
        self.base_offset = base_offset
        self.last_offset = last_offset
        self.log_append_time_ms = log_append_time_ms
        self.duplicate = duplicate


class RecoveryPointKeeper(Protocol):
    """Keeps recovery points on disk: must be told before a log throws away what is below its point.

    It also hears of appends that failed.
    """

    def recovery_point_falls(self, log: Log, offset: int) -> None:
        """Record durably that everything from `offset` on must be checked after a crash. Raises DiskError."""
        ...

    def write_failed(self, error: OSError) -> None:
        """Take note that the disk did not take what was to be appended."""
        ...


class RunningCleaning(Protocol):
    """A cleaning of this log that is under way: it is told before what it reads goes away."""

    def abort(self) -> None:
        """Give up: from now on the cleaning changes nothing of the log."""
        ...

    def abort_for_change(self) -> None:
        """Give up before the log is cut, so that no crash completes the cleaning afterwards. Raises DiskError."""
        ...


class Log:
    """The log of one partition. Offsets are those of records; `start_offset` never falls but by `reset_to`.

    `tier` is there for partitions that are tiered: the log then begins at `tier.log_start`, this part of it at
    `start_offset`. `failed` is the reason why the log is out of service, "" while it serves.
    """

    __slots__ = (
        "_active_dirty",
        "_bases",
        "_careful",
        "_config",
        "_dirty_files",
        "_in_flight",
        "_next_offset",
        "_sealed_bytes",
        "_staged_bytes",
        "active",
        "append_times",
        "cleaning",
        "compaction",
        "directory",
        "dirty_directories",
        "disk",
        "end_offset",
        "epochs",
        "failed",
        "files",
        "in_background",
        "keeper",
        "now_ms",
        "producers",
        "recovery",
        "request_sync",
        "segments",
        "small_files_lock",
        "snapshots",
        "staged",
        "start_offset",
        "sync_round",
        "synced_end",
        "tier",
    )

    # -- opening ---------------------------------------------------------------------------------------------

    def __init__(
        self, files: FileCache, directory: str, config: LogConfig, producer_expiration_ms: int
    ) -> None:
        self.disk = files.disk
        self.directory = directory
        self.keeper: RecoveryPointKeeper | None = None
        self.cleaning: RunningCleaning | None = None
        self.small_files_lock = threading.Lock()
        self.in_background: Callable[[Callable[[], None]], object] = lambda job: job()
        self.request_sync: Callable[[Log], object] = lambda log: None
        """How a log gets its syncs: `Flusher.request`. Without it, they are made by whoever holds the log."""
        self.producers = ProducerState(expiration_ms=producer_expiration_ms)
        self.files = files
        self._config = config
        # Rises with every truncation: what a sync from before it knows of the log end is void.
        self.sync_round = 0
        self._in_flight: list[SyncWork] = []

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
    ) -> Log:
        """Open the log in `directory`, or create it.

        `clean` says that the last use ended with `close`. Otherwise everything from `recovery_point` on is
        checked, cut at the first bad batch, and made durable. `start_offset` is the least log start, from a
        checkpoint. Transactions with a marker from `high_watermark` on are not settled. Raises DiskError.
        """
        if files is None:
            files = FileCache(disk, _SMALL_CACHE_FILES)
        log = cls(files, directory, config, producer_expiration_ms)
        log.producers.committed_end = high_watermark
        try:
            log._load(now_ms, clean=clean, recovery_point=recovery_point, start_offset=start_offset)
        except BaseException:
            files.forget_directory(directory)
            raise
        return log

    def _load(self, now_ms: int, *, clean: bool, recovery_point: int, start_offset: int) -> None:
        loaded = load_log(
            self.files,
            self.directory,
            self._config,
            self.producers,
            now_ms=now_ms,
            clean=clean,
            recovery_point=recovery_point,
            start_offset=start_offset,
        )
        self.compaction = CompactionHistory(self.disk, self.directory, self.small_files_lock)
        self.recovery: RecoveryReport = loaded.report
        self.epochs: LeaderEpochs = loaded.epochs
        self.snapshots: list[int] = loaded.snapshots
        self.start_offset = loaded.start_offset
        self.tier: LogTier | None = loaded.tier
        self.failed = ""
        self.staged: list[Batch] = []
        self._staged_bytes = 0
        self.now_ms = now_ms
        self.set_segments(loaded.segments)
        self.end_offset = self._next_offset = self.active.next_offset
        self.synced_end = self.end_offset
        self.append_times = AppendTimes(self.disk, self.directory, now_ms, has_records=self.size_bytes > 0)
        self._dirty_files: list[File | ClosedFile] = []
        self.dirty_directories: set[str] = {self.directory} if loaded.names_dirty else set()
        self._active_dirty = False
        # Until somebody writes: most partitions of a broker with thousands are quiet.
        self.active.release()

    def set_segments(self, segments: list[Segment]) -> None:
        """Make these the segments, the last one active."""
        self.segments = segments
        self._bases = [segment.base_offset for segment in segments]
        self.active = segments[-1]
        self._sealed_bytes = sum(segment.size for segment in segments[:-1])
        # The next commit asks for each of its batches whether the active segment has to end before it.
        self._careful = True

    def __repr__(self) -> str:
        return f"<Log {self.directory} [{self.start_offset}, {self.end_offset}) synced={self.synced_end}>"

    # -- state -----------------------------------------------------------------------------------------------

    @property
    def last_epoch(self) -> int:
        """The newest leader epoch in this log, -1 for none."""
        return self.epochs.latest_epoch

    @property
    def size_bytes(self) -> int:
        """Bytes of all segments, written ones only."""
        return self._sealed_bytes + self.active.size

    @property
    def config(self) -> LogConfig:
        """The configuration; setting it is a dynamic change and takes effect with the next append."""
        return self._config

    @config.setter
    def config(self, config: LogConfig) -> None:
        self._config = config
        for segment in self.segments:
            segment.config = config
        self.active.watch_time_later()

    def fail(self, reason: str) -> None:
        """Take the log out of service."""
        logger.error("%s is out of service until it is reopened: %s", self.directory, reason)
        self.failed = reason

    def _refuse(self) -> NoReturn:
        """Raise KafkaError(KAFKA_STORAGE_ERROR): the log is out of service."""
        raise self._storage_error(self.failed)

    def _storage_error(self, why: object) -> KafkaError:
        return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{self.directory}: {why}")

    # -- appends ---------------------------------------------------------------------------------------------

    def stage(
        self,
        batch: memoryview,
        epoch: int,
        now_ms: int,
        checked: LogConfig | None = None,
        verification: Verification | None = None,
    ) -> Staged:
        """Take one batch of a client as leader in `epoch`; `commit` writes it. The buffer must stay valid until then.

        Base offset and leader epoch (with LogAppendTime also the timestamp) are patched in place. `checked` is the
        configuration by which its records were checked already. A batch of a transaction needs the `verification` that
        `ProducerState.verify` returned before the coordinator was asked. Raises LongLookError and KafkaError as
        `validate_client_batch`, `ProducerState.judge` and `check_transactional` say, KAFKA_STORAGE_ERROR if failed.
        """
        if self.failed:
            self._refuse()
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
            earlier = producers.judge(producer_id, producer_epoch, sequence, delta)
            if earlier is not None:
                append_time = earlier.timestamp if config.log_append_time else -1
                return Staged(earlier.first_offset, earlier.last_offset, append_time, _DUPLICATE)
            transactional = attributes & TRANSACTIONAL_FLAG != 0
            if transactional:
                assert verification is not None, "validated with one"
                producers.check_transactional(producer_id, producer_epoch, sequence, verification)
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
            self._careful = True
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
        """End a producer's transaction as leader in `epoch`, and return the marker's offset; `commit` writes it.

        Raises KafkaError as `ProducerState.judge_marker` does, KAFKA_STORAGE_ERROR if failed.
        """
        if self.failed:
            self._refuse()
        self.producers.judge_marker(producer_id, producer_epoch, coordinator_epoch, transaction_version)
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
            self._careful = True
        self.now_ms = now_ms
        self.staged.append((batch, offset, offset, now_ms, len(batch)))
        self._staged_bytes += len(batch)
        self._next_offset = offset + 1
        return offset

    def assign_epoch_start(self, epoch: int) -> None:
        """Note that `epoch` begins at the log end: this broker became its leader.

        Raises KafkaError(FENCED_LEADER_EPOCH) for an epoch below the last one of this log (design section
        3.3).
        """
        if epoch < self.epochs.latest_epoch:
            raise KafkaError(
                ErrorCode.FENCED_LEADER_EPOCH,
                f"{self.directory}: epoch {epoch} is below {self.epochs.latest_epoch}, the last one of this log",
            )
        self.epochs.assign(epoch, self._next_offset)

    def append_follower(self, batches: memoryview) -> int:
        """Append batches as they are, with the offsets and epochs that their leader gave; return the last offset.

        An incomplete last batch is left out. Returns -1 if there was no complete batch. Raises KafkaError:
        CORRUPT_MESSAGE, OFFSET_OUT_OF_RANGE (an offset at or below one that the log has),
        KAFKA_STORAGE_ERROR.
        """
        if self.failed:
            self._refuse()
        assert not self.staged, "a leader's batches are staged"
        try:
            self._stage_follower(batches)
        except (DecodeError, KafkaError) as error:
            self._unstage()
            self.epochs.truncate_from_end(self.end_offset)
            if isinstance(error, KafkaError):
                raise
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{self.directory}: {error}") from error
        if not self.staged:
            return -1
        self.commit()
        return self.end_offset - 1

    def _stage_follower(self, batches: memoryview) -> None:
        roll_timestamp = self.active.roll_timestamp
        for position, header in iter_batches(batches):
            size = header.size
            batch = batches[position : position + size]
            if header.magic != MAGIC or header.last_offset_delta < 0 or not crc_ok(batch):
                raise DecodeError(f"corrupt batch at offset {header.base_offset}")
            if header.base_offset < self._next_offset:
                raise KafkaError(
                    ErrorCode.OFFSET_OUT_OF_RANGE,
                    f"{self.directory}: offset {header.base_offset} appended where {self._next_offset} comes next",
                )
            if header.leader_epoch > self.epochs.latest_epoch:
                self.epochs.assign(header.leader_epoch, header.base_offset)
            if header.producer_id >= 0:
                if header.is_control:
                    note_control_batch(self.producers, header, batch)
                else:
                    self.producers.note_header(header)
            last_offset = header.last_offset
            if header.max_timestamp > roll_timestamp:
                self._careful = True
            self.staged.append((batch, header.base_offset, last_offset, header.max_timestamp, size))
            self._staged_bytes += size
            self._next_offset = last_offset + 1

    def commit(self) -> None:
        """Write everything staged, rolling where due.

        Raises KafkaError(KAFKA_STORAGE_ERROR) with everything staged taken back; the next attempt may
        succeed.
        """
        staged = self.staged
        if not staged:
            return
        self.staged = []
        active = self.active
        segments = len(self.segments)
        try:
            if self.failed:
                raise DiskError(errno.EIO, self.failed)
            if (
                self._careful
                or active.size + self._staged_bytes > active.safe_size
                or self._next_offset > active.max_next_offset
            ):
                self._append_rolling(staged)
            else:
                active.append(staged, self._staged_bytes)
        except OSError as error:
            self._undo(error)
        self._staged_bytes = 0
        self._active_dirty = True
        self.end_offset = self.producers.map_end_offset = self._next_offset
        self.producers.settle()
        if self.producers.first_unstable_offset != ALL_SETTLED:
            self._index_aborted()
        if len(self.segments) != segments:
            self.take_snapshot()

    def _index_aborted(self) -> None:
        """Note the transactions whose aborts were just written, each with the segment of its marker."""
        for one in self.producers.take_aborted():
            self.segments[self.segment_of(one.last_offset)].index_for_transactions().add((one,))

    def _undo(self, error: OSError) -> None:
        """Take a failed commit back. Raises KafkaError(KAFKA_STORAGE_ERROR), always."""
        self._unstage()
        if self.keeper is not None and not self.failed:
            self.keeper.write_failed(error)
        self._careful = True
        # The next sync makes it final that the failed batches are gone, before it records a new epoch.
        self._active_dirty = True
        if isinstance(error, TornAppend):
            self.fail(str(error))
        elif max(self.active.next_offset, self.active.base_offset) > self.end_offset:
            # Some of it was written, perhaps in segments of its own: they go for good.
            try:
                self._cut_segments(self.end_offset)
                self.active.unsynced_file.datasync()
                self.disk.sync_dir(self.directory)
            except (OSError, CorruptBatch) as worse:
                self.fail(f"cannot undo a failed append: {worse}")
        raise self._storage_error(error) from error

    def _unstage(self) -> None:
        """Take back everything staged."""
        self.staged = []
        self._staged_bytes = 0
        self._next_offset = self.end_offset
        self.producers.undo()

    # -- from one segment to the next ------------------------------------------------------------------------

    def _append_rolling(self, staged: list[Batch]) -> None:
        """Append batch by batch where a roll may be due; still one write per segment. Raises DiskError."""
        group: list[Batch] = []
        pending = 0
        for batch in staged:
            _, _, last_offset, timestamp, size = batch
            if self.active.should_roll(size, last_offset, timestamp, self.now_ms, pending):
                if group:
                    self._append_timed(group, pending)
                    group = []
                    pending = 0
                self._start_segment(last_offset, batch[1])
            group.append(batch)
            pending += size
        self._append_timed(group, pending)
        self.active.watch_time()
        self._careful = False

    def _append_timed(self, batches: list[Batch], byte_count: int) -> None:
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
        self._careful = True

    def age_ms(self, offset: int, now_ms: int, unknown_ms: int = 0) -> int:
        """Return how long ago the record at `offset` was appended at most; 0 at the log end.

        If that is not known, for example in a log of an earlier version, the record was `unknown_ms` old when first seen.
        """
        return self.append_times.age_ms(offset, now_ms, unknown_ms) if offset < self.end_offset else 0

    def _start_segment(self, last_offset: int, base_offset: int) -> None:
        """Seal the active segment and start the next one, at the log end where offsets allow it.

        Raises DiskError.
        """
        old = self.active
        start = old.next_offset
        if last_offset - start > MAX_RELATIVE_OFFSET:
            start = base_offset
        if start == old.base_offset:
            return
        segment = Segment(self.files, self.directory, start, self._config, self.now_ms)
        segment.create()
        self._dirty_files.extend(map(self.files.to_sync, old.seal()))
        self.dirty_directories.add(self.directory)
        self._active_dirty = False
        self._sealed_bytes += old.size
        self.segments.append(segment)
        self._bases.append(start)
        self.active = segment

    def roll(self, now_ms: int) -> bool:
        """Seal the active segment now unless it is empty; return whether it was. Raises KafkaError."""
        if self.failed or self.staged or self.active.size == 0:
            return False
        self.now_ms = now_ms
        try:
            self._start_segment(self.end_offset, self.end_offset)
        except OSError as error:
            raise self._storage_error(error) from error
        self.take_snapshot()
        return True

    def roll_if_older(self, now_ms: int, age_ms: int) -> bool:
        """Seal the active segment if its first append is older than `age_ms`; return whether it was. Raises KafkaError."""
        return self.age_ms(self.active.base_offset, now_ms) > age_ms and self.roll(now_ms)

    def take_snapshot(self) -> None:
        """Write the producers' state at the log end, for recovery; a full disk costs only a longer recovery."""
        if not self.flush_transactions():
            return  # recovery begins at a snapshot, and finds none of the aborts before it
        if not self.snapshots or self.snapshots[-1] < self.end_offset:
            file = write_snapshot(self.disk, self.directory, self.end_offset, self.producers, self.snapshots)
            if file is not None:
                self._dirty_files.append(self.files.to_sync(file))
                self.dirty_directories.add(self.directory)

    def flush_transactions(self) -> bool:
        """Write what is only in memory of the aborted transactions; return False if the disk does not take it."""
        for segment in self.segments:
            index = segment.transactions
            if index is not None and index.is_dirty:
                file = index.flush()
                if file is None:
                    return False
                self._dirty_files.append(self.files.to_sync(file))
                self.dirty_directories.add(self.directory)
        return True

    # -- reads -----------------------------------------------------------------------------------------------

    def read(
        self, offset: int, max_bytes: int, upper_offset: int, *, min_one_batch: bool
    ) -> FileSlice | None:
        """Return whole batches from the one that holds `offset` on, below `upper_offset`, within `max_bytes`.

        With `min_one_batch` the first batch comes even if it is larger. None: there is nothing (yet), or the
        first batch is larger. Raises KafkaError OFFSET_OUT_OF_RANGE, or CORRUPT_MESSAGE with the file and
        position.
        """
        end_offset = self.end_offset
        if offset < self.start_offset or offset > end_offset:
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
            beyond = upper_offset >= segment.next_offset
            end = segment.size if beyond else segment.position_of(upper_offset)
            length = end - start
            if length > max_bytes:
                length = segment.cut(start, start + max_bytes) - start
                if length <= 0:
                    header = segment.header_at(start)
                    length = header.size
                    if length > max_bytes and not min_one_batch:
                        return None
                    segment.remember(header.next_offset, start + length)
            elif length <= 0:
                return None
            return FileSlice(segment.file_to_send, start, length)
        except CorruptBatch as error:
            raise _corrupt(error) from error
        except OSError as error:
            if lacks_descriptors(error):
                return None  # other readers hold them all; this one comes again
            raise self._storage_error(error) from error

    def _find(self, offset: int) -> tuple[Segment, int]:
        """Return the segment and position of the first batch that ends at or above `offset`."""
        index = bisect_right(self._bases, offset) - 1
        segment = self.segments[index]
        position = segment.position_of(offset)
        # Compaction may have emptied the end of a segment.
        while position >= segment.size and segment is not self.active:
            index += 1
            segment = self.segments[index]
            position = 0
        return segment, position

    def segment_of(self, offset: int) -> int:
        """Return the index in `segments` of the one that holds `offset`."""
        return max(0, bisect_right(self._bases, offset) - 1)

    async def offset_for_timestamp(self, timestamp_ms: int, upper_offset: int) -> OffsetAt | None:
        """Return the first record at or after a time, None if there is none below `upper_offset`.

        Raises KafkaError(CORRUPT_MESSAGE), as `max_timestamp` does.
        """
        floor = 0
        try:
            while True:
                floor = max(floor, self.start_offset)
                segments = self.segments[self.segment_of(floor) :]
                batch, seen_to = batch_from_time(segments, timestamp_ms, floor, upper_offset)
                if batch is not None:
                    found = await batch.first_record(timestamp_ms, floor)
                    if found is not None:
                        return found if found[1] < upper_offset else None
                if seen_to >= upper_offset:
                    return None
                floor = seen_to
                await asyncio.sleep(0)
        except CorruptBatch as error:
            raise _corrupt(error) from error

    async def max_timestamp(self, upper_offset: int) -> OffsetAt | None:
        """Return the first record with the largest timestamp below `upper_offset`, None if none has a timestamp."""
        best: BatchAt | None = None
        floor = self.start_offset
        try:
            while floor < upper_offset:
                segments = self.segments[self.segment_of(floor) :]
                best, floor = latest_batch(segments, best, floor, self.start_offset, upper_offset)
                if floor < upper_offset:
                    await asyncio.sleep(0)
            if best is None or best.header.max_timestamp < 0:
                return None
            header = best.header
            found = await best.first_record(header.max_timestamp, self.start_offset)
        except CorruptBatch as error:
            raise _corrupt(error) from error
        # A batch whose header promises more than its records hold: its end is the honest answer.
        return found or (header.max_timestamp, header.last_offset, header.leader_epoch)

    @property
    def first_unstable_offset(self) -> int:
        """First offset of the oldest transaction without a committed marker; `transactions.ALL_SETTLED` for none."""
        return self.producers.first_unstable_offset

    def has_aborted_transactions(self, offset: int) -> bool:
        """Whether there may be records of an aborted transaction from an offset on."""
        return any(segment.transactions is not None for segment in self.segments[self.segment_of(offset) :])

    def end_of(self, offset: int, records: FileSlice) -> int:
        """Return an offset behind the last record that a `read` from `offset` returned, and not far behind."""
        segment, _ = self._find(offset)
        return segment.offset_behind(records.offset + records.length)

    def aborted_transactions(self, start: int, end: int) -> list[AbortedTransaction]:
        """Return the aborted transactions that overlap `[start, end)`, in the order of their markers.

        Complete for an `end` that is not beyond the last stable offset. Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        found: list[AbortedTransaction] = []
        try:
            for segment in self.segments[self.segment_of(start) :]:
                if segment.transactions is not None:
                    overlapping, complete = segment.transactions.overlapping(start, end)
                    found += overlapping
                    if complete:
                        break
        except OSError as error:
            raise self._storage_error(error) from error
        return found

    def epoch_end_offset(self, epoch: int) -> tuple[int, int]:
        """Return (largest epoch not above `epoch`, its end offset), (-1, -1) if unknown (Kafka's OffsetForLeaderEpoch)."""
        return self.epochs.end_offset(epoch, self.end_offset)

    def verify(self) -> list[CorruptBatch]:
        """Check the checksum and order of every batch; return what is wrong, at most one finding per segment. Slow."""
        findings: list[CorruptBatch] = []
        for segment in self.segments:
            next_offset = segment.base_offset
            try:
                for position, header in iter_verified(segment.file, 0, segment.size):
                    if header.base_offset < next_offset:
                        reason = f"offset {header.base_offset} where {next_offset} was expected"
                        raise CorruptBatch(segment.path, position, reason)
                    next_offset = header.last_offset + 1
            except CorruptBatch as error:
                findings.append(error)
        return findings

    # -- truncation ------------------------------------------------------------------------------------------

    def truncate_to(self, offset: int) -> None:
        """Drop every batch that reaches `offset`.

        Durable when it returns. Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        if self.failed:
            self._refuse()
        assert not self.staged, "batches are staged"
        if offset < self.start_offset:
            self.reset_to(offset)
            return
        self.epochs.truncate_from_end(min(offset, self.end_offset))
        if offset >= self.end_offset:
            return
        try:
            self._lower_recovery_point(self._end_below(offset))
            self._cut_segments(offset)
            self._settle()
        except (OSError, CorruptBatch) as error:
            self.fail(f"truncation to {offset} failed: {error}")
            self._refuse()

    def _end_below(self, offset: int) -> int:
        """Return where a truncation to `offset` really ends.

        That is behind the last batch below it: `offset` may lie within a batch, or in a hole that compaction left.
        """
        segment = self.segments[self.segment_of(offset)]
        position = segment.position_of(offset)
        end = segment.base_offset
        _, start = segment.offset_index.lookup(offset - 1)
        for batch_position, header in segment.headers(start):
            if batch_position >= position:
                break
            end = header.next_offset
        return min(offset, end)

    def _lower_recovery_point(self, offset: int) -> None:
        """Have everything from `offset` on checked after a crash, before any of it changes. Raises DiskError."""
        if self.cleaning is not None:
            self.cleaning.abort_for_change()
        self.sync_round += 1
        if offset < self.synced_end:
            self.synced_end = offset
            if self.keeper is not None:
                self.keeper.recovery_point_falls(self, offset)

    def _cut_segments(self, offset: int) -> None:
        """Remove segments from the newest down, and the end of the one that holds `offset`, which becomes active.

        Not durable yet. Raises DiskError, CorruptBatch.
        """
        segments = self.segments
        while len(segments) > 1 and segments[-1].base_offset >= offset:
            segments.pop().remove()
        active = segments[-1]
        if active.next_offset > offset or active is not self.active:
            active.truncate_to(offset)
            active.watch_time_later()
        self.set_segments(segments)
        self._active_dirty = True
        self.dirty_directories.add(self.directory)

    def _settle(self) -> None:
        """Bring everything else in line with the new end, and make it durable. Raises DiskError."""
        active = self.active
        # The log start may lie within the batch that was dropped.
        active.next_offset = max(active.next_offset, self.start_offset)
        self.end_offset = self._next_offset = end = active.next_offset
        self.synced_end = min(self.synced_end, end)
        disk, directory = self.disk, self.directory
        while self.snapshots and self.snapshots[-1] > end:
            disk.remove(snapshot_path(directory, self.snapshots.pop()))
        self.snapshots = load_producers(
            self.producers,
            self.segments,
            self.snapshots,
            self.start_offset,
            end,
            self.now_ms,
            lambda snapshot: disk.remove(snapshot_path(directory, snapshot)),
        )
        self.producers.take_aborted()  # their indexes were cut with the segments
        self._active_dirty = True
        self.dirty_directories.add(directory)
        self.sync()

    def reset_to(
        self, offset: int, epochs: Iterable[tuple[int, int]] = (), producers: Iterable[ProducerEntry] = ()
    ) -> None:
        """Drop everything and start over at `offset`, which may be anywhere.

        `epochs` (epoch, start offset) and `producers` are what came before `offset`, where that lies in the bucket.
        Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        if self.failed:
            self._refuse()
        assert not self.staged, "batches are staged"
        try:
            self._lower_recovery_point(min(offset, self.start_offset))
            while self.segments:
                self.segments.pop().remove()
            segment = Segment(self.files, self.directory, offset, self._config, self.now_ms)
            segment.create()
            self.set_segments([segment])
            self.start_offset = offset
            self.epochs.clear()
            self._write_start(offset)
            self._settle()
            self.compaction.reset(0)
            self._take_over(offset, list(epochs), list(producers))
        except OSError as error:
            self.fail(f"reset to {offset} failed: {error}")
            self._refuse()

    def _take_over(self, offset: int, epochs: list[tuple[int, int]], producers: list[ProducerEntry]) -> None:
        """Know what came before `offset`, durably: producers first. Raises DiskError.

        A log without epochs is one that knows nothing yet, and starts over again after a crash in between.
        """
        if not epochs:
            return
        while self.snapshots:
            self.disk.remove(snapshot_path(self.directory, self.snapshots.pop()))
        self.producers.load(producers, offset, self.now_ms)
        self.take_snapshot()
        self.sync()
        for epoch, start in epochs:
            if start < offset:
                self.epochs.assign(epoch, start)
        self.epochs.truncate_from_start(self.tier.log_start if self.tier is not None else offset)
        self.sync()
        if self.keeper is not None:
            # Above the recorded recovery point the snapshot would count for nothing.
            self.keeper.recovery_point_falls(self, offset)

    # -- the log start ---------------------------------------------------------------------------------------

    def advance_start(self, offset: int) -> None:
        """Raise the log start (DeleteRecords); durable when it returns. Whole segments below go with the next retention.

        Raises KafkaError OFFSET_OUT_OF_RANGE beyond the log end, KAFKA_STORAGE_ERROR.
        """
        if self.failed:
            self._refuse()
        if offset > self.end_offset:
            raise KafkaError(
                ErrorCode.OFFSET_OUT_OF_RANGE, f"offset {offset} is beyond the log end {self.end_offset}"
            )
        if offset <= self.start_offset:
            return
        try:
            self._write_start(offset)
        except OSError as error:
            raise self._storage_error(error) from error
        self.start_offset = offset
        self.epochs.truncate_from_start(offset if self.tier is None else self.tier.log_start)

    def _write_start(self, offset: int) -> None:
        """Record the log start durably. Raises DiskError."""
        self.disk.write_atomic(f"{self.directory}/{LOG_START_CHECKPOINT}", encode_single_offset(offset))

    def start_tiering(self) -> LogTier:
        """Let the log have a part in the bucket from now on; durable when it returns. Raises KafkaError.

        Does nothing the second time.
        """
        if self.tier is None:
            if self.failed:
                self._refuse()
            try:
                self.tier = LogTier.create(self.disk, self.directory, self.start_offset)
            except OSError as error:
                raise self._storage_error(error) from error
        return self.tier

    # -- durability ------------------------------------------------------------------------------------------

    @property
    def wants_sync(self) -> bool:
        """Whether something waits to be made durable."""
        return self._active_dirty or bool(self._dirty_files or self.dirty_directories) or self.epochs.dirty

    def sync_soon(self) -> None:
        """Ask for a sync of everything that was written so far; `synced_end` tells when it is done."""
        self.request_sync(self)

    def begin_sync(self) -> SyncWork | None:
        """Capture what is to be made durable; None if there is nothing, or if the log failed. Run it in a thread."""
        if self.failed or not self.wants_sync:
            return None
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
        work = SyncWork(self, files, small_files, directories)
        self._in_flight.append(work)
        return work

    def finish_sync(self, work: SyncWork) -> bool:
        """Draw the conclusion of a sync; return False if it failed, and with it this log."""
        self._in_flight.remove(work)
        if work.error is not None:
            self.fail(f"sync failed: {work.error}")
            return False
        # A truncation in between made its own sync, and what this one knew is void.
        if work.round == self.sync_round and work.end_offset > self.synced_end:
            self.synced_end = work.end_offset
        return True

    def sync(self) -> None:
        """Make everything durable, here and now. Raises DiskError."""
        # What another thread is about to sync may take it longer than this does.
        for earlier in self._in_flight:
            self._dirty_files.extend(earlier.files)
            self.dirty_directories.update(earlier.directories)
            self.epochs.dirty = self.epochs.dirty or bool(earlier.small_files)
            earlier.small_files = ()  # older than what is written here
        work = self.begin_sync()
        if work is not None:
            work.run(attempts=1)  # the event loop must not wait
            if not self.finish_sync(work):
                assert work.error is not None
                raise work.error

    # -- the end ---------------------------------------------------------------------------------------------

    def close(self, *, clean: bool = True) -> None:
        """Stop using the log. A clean close makes everything durable, so that the next opening need not check it.

        Raises KafkaError(KAFKA_STORAGE_ERROR) if that fails: then the stop was not clean.
        """
        # A log that never held anything is as a clean close leaves it; most internal logs are.
        if clean and (self.failed or self.wants_sync or self.end_offset > 0):
            if self.failed:
                self._forget_files()
                self._refuse()
            assert not self.staged
            try:
                self.take_snapshot()
                if not self.flush_transactions():
                    raise DiskError(errno.ENOSPC, "no room for the aborted transactions", self.directory)
                self._active_dirty = False
                self._dirty_files.extend(self.active.seal())
                self.dirty_directories.add(self.directory)
                self.sync()
            except OSError as error:
                self.fail(f"close failed: {error}")
                self._forget_files()
                self._refuse()
        self.failed = self.failed or "closed"
        self._forget_files()

    def reopen(self, now_ms: int) -> None:
        """Take a failed log back into service, cut at its synced end: beyond it the disk may hold less than it shows.

        Raises KafkaError(KAFKA_STORAGE_ERROR) if the disk still fails.
        """
        synced_end = self.synced_end
        self._forget_files()
        self.sync_round += 1
        try:
            self._load(now_ms, clean=False, recovery_point=synced_end, start_offset=self.start_offset)
            if self.end_offset > synced_end:
                self.truncate_to(synced_end)
            elif self.end_offset < synced_end and self.keeper is not None:
                self.keeper.recovery_point_falls(self, self.end_offset)
        except OSError as error:
            self.fail(f"reopening failed: {error}")
            self.files.forget_directory(self.directory)
            self._refuse()

    def abandon(self, reason: str) -> None:
        """Let go of all files without writing anything; the log is of no use afterwards."""
        with self.small_files_lock:
            self.failed = reason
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


def _corrupt(error: CorruptBatch) -> KafkaError:
    logger.error("corrupt batch: %s", error)
    return KafkaError(ErrorCode.CORRUPT_MESSAGE, str(error))


_ATTEMPTS: Final = 50
_ATTEMPT_INTERVAL_S: Final = 0.1


class SyncWork:
    """One sync of one log: files and directories to sync, small files to replace, and the log end durable afterwards.

    Captured on the event loop's thread, run on another. Running it changes nothing of the log itself.
    """

    __slots__ = ("directories", "end_offset", "error", "files", "log", "round", "small_files")

    def __init__(
        self,
        log: Log,
        files: list[File | ClosedFile],
        small_files: Sequence[tuple[str, bytes]],
        directories: list[str],
    ) -> None:
        self.log = log
        self.files = files
        self.small_files = small_files
        self.directories = directories
        self.end_offset = log.end_offset
        self.round = log.sync_round
        self.error: OSError | None = None

    def run(self, attempts: int = _ATTEMPTS) -> None:
        """Do it; blocks. A failure is kept in `error`, never raised: the log decides what it means.

        Where no file can be opened because too many are open, nothing has failed yet: it waits, and tries again.
        """
        for left in reversed(range(attempts)):
            try:
                self._sync()
            except OSError as error:
                if left and lacks_descriptors(error):
                    time.sleep(_ATTEMPT_INTERVAL_S)
                    continue
                self.error = error
            except Exception as error:
                # Whoever runs this must hear of its end, or nothing is ever synced again.
                logger.exception("%s: its sync failed in an unexpected way", self.log.directory)
                self.error = OSError(f"{error!r}")
            return

    def _sync(self) -> None:
        for file in self.files:
            file.datasync()
        disk = self.log.disk
        with self.log.small_files_lock:
            # Read only now: an inline sync takes them away, having written newer ones.
            for path, data in self.small_files:
                if self.log.failed:
                    return  # deleted or moved meanwhile: the path may belong to a new log of that name
                disk.write_atomic(path, data)
        for directory in self.directories:
            disk.sync_dir(directory)
