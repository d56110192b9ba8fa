"""The log cleaner, which chooses the next log to compact and replaces its segments with compacted ones.

A compacted log needs to keep only the latest record for each key. A *cleaning* is one pass over a log that removes the
older records. It also removes expired tombstones and expired transaction markers. The part of a log that no cleaning has
covered yet is *dirty*.

`LogCleaner` repeatedly picks the log with the largest dirty fraction and runs a `Cleaning` for it. It sleeps only when
no log needs cleaning. The records themselves are read and written by a `Worker` (see `cleaner_worker.py`). A
`CleaningPolicy` gives a cleaner its logs. A broker has one cleaner for users' topics, and one for the coordinators' logs
(`coordinator_cleaner.py`).

**Cleanable range.** The cleaner divides a log as follows (`Candidate`):

    | clean, compacted before      | dirty, cleanable | dirty, not cleanable yet | active segment |
    start            first dirty offset         upper offset

The upper offset is the base offset of the segment that contains the lowest of:

- the last stable offset, because the outcome of later transactions is unknown;
- the recovery point, because a replacement must not be more durable than the segments that it replaces;
- the start of the active segment;
- the start of the first segment with a record younger than `min.compaction.lag.ms`.

The first dirty offset is stored in `cleaner-offset-checkpoint`. That file is written only after all replacements are
durable, because a tombstone must stay dirty until the records that it deletes are gone.

**Replicas.** A follower that has copied a record but never sees its tombstone would keep the deleted value forever. Expired
tombstones and markers are therefore removed only below the `RemovalLimit`, which is checked when the cleaning begins and
again when each new segment enters the log. `Log.compaction` records every removal beforehand
(docs/design/log.md#compaction-and-replicas).

**Swapping segments.** `Cleaning.steps` runs on the event loop and yields the blocking work (reading and writing records,
syncing, removing files) to a worker thread. The log therefore changes only on the event loop, between two yields. Renames
go through the log's queue of file changes, so they cannot overtake a truncation. `swap.py` lists the steps of a swap.

A swap does not disturb a Fetch response that is still being sent from an old segment, because the response keeps that file
open. Truncating, resetting or closing the log aborts a cleaning, as does stopping the broker. Completed swaps remain, and
the rest is discarded. Retention waits for a running cleaning, as in Kafka.

| outcome of a cleaning | consequence |
|-----------------------|-------------|
| success | the checkpoint advances and retention is applied |
| CleaningAborted | none; the log remains a candidate |
| a malformed batch, or a bug | the log is *uncleanable* until a restart, or a new configuration or log start |
| a failing or full disk, or damage that awaits its repair | the log is retried after a minute |

An uncleanable log, and one that has failed twice in a row, is reported as `CleanerStopped`.

Source: Kafka `LogCleaner`, `LogCleanerManager` (`cleanableOffsets`, `grabFilthiestCompactedLog`), `Cleaner` (`doClean`,
`groupSegmentsBySize`), `LocalLog.replaceSegments`, `LogLoader.load`.
"""

import asyncio
import errno
import logging
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice, pairwise
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from strandline_broker.log.compaction.cleaner_worker import (
    DEFAULT_DEDUPE_BUFFER_BYTES,
    DEFAULT_IO_BUFFER_BYTES,
    Cleaned,
    CleaningAborted,
    Group,
    Job,
    Mapped,
    SourceSegment,
    Worker,
    group_sources,
)
from strandline_broker.log.compaction.swap import SegmentSwap, Work, drive, remove_files
from strandline_broker.log.config import LONG_MAX, LogConfig
from strandline_broker.log.housekeeping.fragmentation import allowance, small_below_bytes, windows_of
from strandline_broker.log.housekeeping.retention import apply_retention
from strandline_broker.log.segments.record_times import is_older, read_hidden_times
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.log.segments.segment import Segment
from strandline_broker.problems import Kind, PartitionId, Problems
from strandline_broker.seams.clock import Clock, unconfirmed_ms
from strandline_broker.seams.disk import DiskError
from strandline_broker.seams.waiting import Pacer, wait_for_event
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from strandline_broker.log.compaction.marker_retention import MarkerRun
    from strandline_broker.log.log import Log
    from strandline_broker.log.manager import LogManager
    from strandline_broker.log.state.transactions import AbortedTransaction

logger = logging.getLogger(__name__)
# How long a log is left alone after a failure that may pass, such as a full disk.
_DISK_RETRY_S = 60.0
# Choosing a log examines every compacted log, so it yields to the event loop after this many.
_LOGS_PER_STEP = 100


@dataclass(frozen=True, slots=True)
class CleanerConfig:
    """Settings of a broker's cleaner (Kafka's `log.cleaner.*`)."""

    dedupe_buffer_bytes: int = DEFAULT_DEDUPE_BUFFER_BYTES
    """The memory for the map from keys to offsets. It limits how many distinct keys one cleaning can cover."""
    io_buffer_bytes: int = DEFAULT_IO_BUFFER_BYTES
    """How much of a segment the worker reads at a time."""
    max_bytes_per_second: int = 0
    """The combined limit for reads and writes, or 0 for no limit."""
    backoff_ms: int = 15_000
    """How long the cleaner sleeps when it has found nothing to clean."""


class RemovalLimit(NamedTuple):
    """The offset below which expired tombstones and markers may be removed."""

    offset: int
    follower_id: int = -1
    """The broker whose replica the leader waits for; -1 if the limit has another cause."""


NO_REMOVAL_LIMIT = RemovalLimit(LONG_MAX)


class _FailedWith(NamedTuple):
    """The state in which a log was uncleanable. A change of either field may remove the cause."""

    config: LogConfig
    start_offset: int


@dataclass(slots=True)
class CleanerMetrics:
    """Totals of all cleaners since the broker started, except for `last_duration_s` and the dirty ratios."""

    cleanings: int = 0
    aborted: int = 0
    failed: int = 0
    removals_deferred: int = 0
    """Cleanings that kept expired tombstones or markers for a follower."""
    bytes_read: int = 0
    bytes_written: int = 0
    bytes_freed: int = 0
    records_read: int = 0
    records_removed: int = 0
    records_without_key: int = 0
    cpu_s: float = 0.0
    last_duration_s: float = 0.0
    dirty_ratios: dict[LogCleaner, float] = field(default_factory=dict)
    """For each cleaner, the ratio of its dirtiest log at its last scan."""

    @property
    def max_dirty_ratio(self) -> float:
        """The ratio of the broker's dirtiest log."""
        return max(self.dirty_ratios.values(), default=0.0)


class CleaningPolicy(Protocol):
    """Selects a cleaner's logs, and may add rules to those of the topics' settings."""

    def refresh_logs(self) -> Iterable[Log]:
        """Return the logs for a scan. No other cleaner may get these logs."""
        ...

    def wants_cleaning(self, entry: Candidate) -> bool:
        """Return whether a log is due, whatever its settings say. Cleanings of an idle log must make this false."""
        ...

    def delete_retention_ms(self, log: Log) -> int:
        """Return how long a log keeps its tombstones and markers."""
        return log.config.delete_retention_ms

    def marker_retention_ms(self, log: Log) -> int | None:
        """Return the `Job.marker_retention_ms` of a log."""
        ...

    def note_cleaned(self, log: Log, outcome: CleaningResult) -> None:
        """Learn the outcome of a completed cleaning."""
        ...


class UserTopicPolicy(CleaningPolicy):
    """Cleans the logs of users' topics by their settings. An uploaded log keeps tombstones for `min_retention_ms`."""

    def __init__(self, logs: LogManager, min_retention_ms: int = 0) -> None:
        self._logs = logs
        self._min_retention_ms = min_retention_ms

    def refresh_logs(self) -> Iterator[Log]:
        """See `CleaningPolicy.refresh_logs`."""
        for log in self._logs:
            record = self._logs.catalog.record_of(log)
            if record is None:
                continue
            topic, _ = record.key
            if topic not in INTERNAL_TOPICS:
                yield log

    def wants_cleaning(self, entry: Candidate) -> bool:
        """See `CleaningPolicy.wants_cleaning`."""
        return False

    def delete_retention_ms(self, log: Log) -> int:
        """See `CleaningPolicy.delete_retention_ms`."""
        return max(log.config.delete_retention_ms, 0 if log.tier is None else self._min_retention_ms)

    def marker_retention_ms(self, log: Log) -> int | None:
        """See `CleaningPolicy.marker_retention_ms`."""
        return None

    def note_cleaned(self, log: Log, outcome: CleaningResult) -> None:
        """See `CleaningPolicy.note_cleaned`."""


class LogCleaner:
    """Schedules cleanings on the event loop, one at a time, and tracks their failures."""

    def __init__(
        self,
        logs: LogManager,
        clock: Clock,
        executor: Executor,
        *,
        config: CleanerConfig,
        problems: Problems,
        retention_delay_ms: Callable[[Log], int],
        make_worker: Callable[[], Worker],
        stable_offset_of: Callable[[Log], int],
        high_watermark_of: Callable[[Log], int],
        removal_limit_of: Callable[[Log], RemovalLimit],
        verify: Callable[[Log, int], Awaitable[bool]] | None = None,
        on_idle: Callable[[], None] = lambda: None,
        policy: CleaningPolicy | None = None,
        metrics: CleanerMetrics | None = None,
    ) -> None:
        """Create a cleaner for the compacted logs among `logs`.

        `executor` runs the blocking work and must run one job at a time. `make_worker` creates the worker for each
        cleaning. A log does not know its state of replication, so three functions supply its last stable offset, its high
        watermark and its `RemovalLimit`. `retention_delay_ms` is the same function as in `LogUpkeep`.

        `verify` is awaited before each cleaning, and returns whether the log is intact below an offset. A cleaning
        decides from offsets and transaction indexes which records to delete. Neither has a checksum, so unnoticed damage
        could make it delete the wrong records.

        `on_idle` is called before each sleep. `policy` defaults to that of users' topics. Cleaners may share `metrics`.
        """
        self._policy = policy or UserTopicPolicy(logs)
        self._on_idle = on_idle
        self._verify = verify
        self._logs = logs
        self._problems = problems
        self._clock = clock
        self._executor = executor
        self.config = config
        self._retention_delay_ms = retention_delay_ms
        self._make_worker = make_worker
        self._stable_offset_of = stable_offset_of
        self._high_watermark_of = high_watermark_of
        self._removal_limit_of = removal_limit_of
        self.metrics = metrics or CleanerMetrics()
        # The logs that are excluded, because another cleaning would fail in the same way.
        self._uncleanable: dict[Log, _FailedWith] = {}
        # The logs that have a `CleanerStopped` problem, with the partition under which it was reported.
        self._reported: dict[Log, PartitionId] = {}
        # For each log whose last cleaning failed but may be retried, the monotonic time of the earliest retry.
        self._retry_at_s: dict[Log, float] = {}
        self._current: Cleaning | None = None
        # Only `stop` sets this event, in order to end the sleep between two scans early.
        self._wake = asyncio.Event()
        self._stopping = False

    @property
    def uncleanable(self) -> list[str]:
        """The directories of the logs that are excluded from cleaning after a failure."""
        return sorted(log.directory for log in set(self._logs).intersection(self._uncleanable))

    # -- scheduling ------------------------------------------------------------------------------------------

    async def run(self, run_round: Callable[[], Awaitable[None]] | None = None) -> None:
        """Alternate between a round of work and a sleep, until `stop` is called.

        By default, a round cleans logs until none is due. The caller may pass another round that uses `clean_once`.
        """
        run_round = run_round or self._clean_due_logs
        while not self._stopping:
            try:
                await run_round()
                if not self._stopping:
                    self._on_idle()
            except Exception:
                # A failed scan must not stop the cleaner.
                logger.exception("the log cleaner failed and will retry after its backoff")
            await self.pause(self.config.backoff_ms / 1000)

    async def _clean_due_logs(self) -> None:
        has_progressed = True
        while has_progressed and not self._stopping:
            has_progressed = await self.clean_once()

    async def pause(self, seconds: float) -> None:
        """Sleep, unless the cleaner is stopped before or meanwhile."""
        if not self._stopping:
            await wait_for_event(self._wake, seconds)

    @property
    def is_stopping(self) -> bool:
        """Whether `stop` was called."""
        return self._stopping

    def stop(self) -> None:
        """Abort the running cleaning and make `run` return soon. The caller awaits `run`."""
        self._stopping = True
        self._wake.set()
        if self._current is not None:
            self._current.abort()

    async def clean_once(self) -> bool:
        """Verify and clean the dirtiest log that is due. Return whether that made progress, so `run` need not sleep."""
        chosen = await self._choose_log()
        if chosen is None or self._stopping:
            return False
        if self._verify is None:
            return await self._clean(chosen)

        log = chosen.log
        # This counter rises when the log is truncated or reset, which would invalidate the candidate's offsets.
        sync_round = log.sync_round
        try:
            is_verified = await self._verify(log, chosen.upper_offset)
            if not is_verified and log.damage:
                # Treat damage like a disk error, so that the log is retried after the damage had time to be repaired.
                _, first_damage = log.damage[0]
                raise DiskError(errno.EBADMSG, f"{first_damage.records} are damaged")
        except OSError as error:
            self._note_failure(log, error)
            return False
        if not is_verified or self._stopping:
            return False
        # The verification yielded to other tasks, which may have truncated or closed the log.
        if log.sync_round != sync_round or not self._may_clean(log):
            return False
        return await self._clean(chosen)

    def _candidate(self, log: Log) -> Candidate | None:
        """Return the cleanable range of a log, or None if the log may no longer be cleaned.

        If this needs data that is not in the page cache, the caller waits for the disk and calls it again. The log can
        change during that wait, so each call checks the log first.
        """
        record = self._logs.catalog.record_of(log)
        if record is None or not self._may_clean(log):
            return None
        # Both are read together, because a vote during the scan can correct and confirm the time.
        now_ms, delay_ms = self._clock.now_ms(), unconfirmed_ms(self._clock)
        entry = candidate(log, record.cleaned_offset, self._stable_offset_of(log), now_ms, delay_ms)
        return replace(entry, is_wanted=True) if self._policy.wants_cleaning(entry) else entry

    async def _choose_log(self) -> Candidate | None:
        """Scan all logs, and return the dirtiest one that is due, or None.

        The scan also updates the metric `max_dirty_ratio`, records the failure of a log that cannot be examined, and
        forgets the failures of logs that no longer need cleaning.
        """
        if self._clock.earliest_ms() == 0:
            return None  # A cleaning sets the time at which tombstones expire, so it needs a second clock.
        self._forget_past_failures()
        entries: list[Candidate] = []
        pacer = Pacer(_LOGS_PER_STEP)
        for log in self._policy.refresh_logs():
            await pacer.advance()
            if not self._may_clean(log):
                continue
            try:
                entry = await log.files.cold_reads.run(partial(self._candidate, log))
            except Exception as error:  # noqa: BLE001 # one bad log must not block the others
                self._note_failure(log, error)
                continue
            if entry is None:
                continue
            entries.append(entry)
            if not entry.is_due:
                self._forget_failure(log)

        self.metrics.dirty_ratios[self] = max((entry.dirty_ratio for entry in entries), default=0.0)
        chosen = dirtiest(entries)
        if chosen is None:
            return None
        # The scan yielded to other tasks, so check again.
        if not self._may_clean(chosen.log):
            return None
        return chosen

    def _forget_past_failures(self) -> None:
        """Forget the failures of logs that are closed or no longer compacted, or whose configuration has changed."""
        failed_logs = [*self._uncleanable, *self._retry_at_s]
        if not failed_logs:
            return
        open_logs = set(self._logs)
        for log in failed_logs:
            failed_with = self._uncleanable.get(log, _FailedWith(log.config, log.start_offset))
            if log not in open_logs or not log.config.compact or failed_with.config != log.config:
                self._forget_failure(log)
            elif failed_with.start_offset != log.start_offset:
                # The log start has moved, so the malformed batch may be gone. Allow a retry at once, but leave the
                # problem reported until the retry has succeeded.
                del self._uncleanable[log]
                self._retry_at_s[log] = 0.0

    def _forget_failure(self, log: Log) -> None:
        """Let a log be cleaned again, and withdraw its `CleanerStopped` problem if one was reported."""
        self._uncleanable.pop(log, None)
        self._retry_at_s.pop(log, None)
        partition_id = self._reported.pop(log, None)
        if partition_id is not None:
            self._problems.clear(Kind.CLEANER_STOPPED, partition_id)

    def _report_stopped(self, log: Log, error: Exception) -> None:
        partition_id = self._logs.catalog.partition_id_of(log)
        if partition_id is None:
            return
        self._reported[log] = partition_id
        self._problems.report(Kind.CLEANER_STOPPED, f"compaction failed: {error}", partition_id)

    def _may_clean(self, log: Log) -> bool:
        """Return whether a log is compacted, is still the partition's open log, and is neither busy nor excluded."""
        return (
            log.config.compact
            and not log.failed
            and not log.staged  # no append is in progress
            and log.cleaning is None
            and self._logs.catalog.record_of(log) is not None
            and log not in self._uncleanable
            and self._retry_at_s.get(log, 0.0) <= self._clock.monotonic()
        )

    # -- one cleaning ----------------------------------------------------------------------------------------

    async def _clean(self, chosen: Candidate) -> bool:
        """Run one cleaning and record its outcome. Return whether it has made progress."""
        log = chosen.log
        worker = self._make_worker()
        started_s = self._clock.monotonic()
        try:
            limit = self._removal_limit_of(log)
            self._current = cleaning = Cleaning(
                log, self._build_job(chosen, limit), worker, self._removal_limit_of
            )
            sync_round = log.sync_round
            outcome = await drive(cleaning.steps(), self._executor)
            await self._run_blocking(
                lambda: self._logs.checkpoints.note_cleaned(log, outcome.end_offset, sync_round)
            )
        except CleaningAborted:
            logger.info("%s: cleaning aborted", log.directory)
            self.metrics.aborted += 1
            return False
        except Exception as error:  # noqa: BLE001 # one bad log must not block the others
            self._note_failure(log, error)
            return False
        finally:
            self._current = None
            self.metrics.cpu_s += getattr(worker, "cpu_s", 0.0)
            await self._run_blocking(worker.close)
        self._forget_failure(log)
        self._note_success(chosen, outcome, self._clock.monotonic() - started_s)
        if outcome.removals_deferred and limit.follower_id >= 0:
            self._note_deferred(log, outcome, limit)
        self._policy.note_cleaned(log, outcome)
        self._resume_retention(log)
        return chosen.is_wanted or outcome.end_offset > chosen.first_dirty_offset

    def _build_job(self, chosen: Candidate, limit: RemovalLimit) -> Job:
        """Copy everything that the worker needs out of the log, because the worker may run in another process."""
        log = chosen.log
        config = log.config
        latest_ms = self._clock.latest_ms()
        marker_retention_ms = self._policy.marker_retention_ms(log)
        # A producer whose last batch is beyond the sources may still have its last marker among them.
        last_batches_below = chosen.upper_offset if marker_retention_ms is None else LONG_MAX
        return Job(
            directory=log.directory,
            sources=tuple(
                replace(source, window=chosen.windows.get(source.base_offset, 0))
                for source in sources_of(log, chosen.upper_offset)
            ),
            first_dirty_offset=chosen.first_dirty_offset,
            now_ms=latest_ms,
            unconfirmed_ms=max(0, latest_ms - self._clock.earliest_ms()),
            segment_bytes=config.segment_bytes,
            segment_index_bytes=config.segment_index_bytes,
            index_interval_bytes=config.index_interval_bytes,
            delete_retention_ms=self._policy.delete_retention_ms(log),
            marker_retention_ms=marker_retention_ms,
            last_batches={
                entry.producer_id: (entry.last_offset, entry.epoch)
                for entry in log.producers
                if entry.last_offset < last_batches_below
            },
            aborted_later=aborted_later(log, chosen.upper_offset),
            epoch_starts=[start for _, start in log.epochs.entries if start > log.start_offset],
            dedupe_buffer_bytes=self.config.dedupe_buffer_bytes,
            io_buffer_bytes=self.config.io_buffer_bytes,
            max_bytes_per_second=self.config.max_bytes_per_second,
            high_watermark=self._high_watermark_of(log),
            removable_below=limit.offset,
            deleted_below=log.start_offset if log.tier is None else log.tier.log_start,
        )

    async def _run_blocking(self, work: Callable[[], object]) -> object:
        return await asyncio.get_running_loop().run_in_executor(self._executor, work)

    # -- outcomes --------------------------------------------------------------------------------------------

    def _note_success(self, chosen: Candidate, outcome: CleaningResult, duration_s: float) -> None:
        metrics = self.metrics
        metrics.cleanings += 1
        metrics.bytes_read += outcome.bytes_read + outcome.map_bytes_read
        metrics.bytes_written += outcome.bytes_written
        metrics.bytes_freed += outcome.bytes_freed
        metrics.records_read += outcome.records_read
        metrics.records_removed += outcome.records_read - outcome.records_kept
        metrics.records_without_key += outcome.records_without_key
        metrics.last_duration_s = duration_s
        logger.info(
            "%s: cleaned [%d, %d) with %d keys in %.1f s: %d of %d records retained, %d bytes freed, "
            "%d segments instead of %d%s",
            chosen.log.directory,
            chosen.first_dirty_offset,
            outcome.end_offset,
            outcome.keys,
            duration_s,
            outcome.records_kept,
            outcome.records_read,
            outcome.bytes_freed,
            outcome.segments_after,
            outcome.segments_before,
            "; the rest does not fit into log.cleaner.dedupe.buffer.size" if outcome.map_full else "",
        )
        if outcome.records_without_key:
            logger.warning(
                "%s: removed records without a key: %d", chosen.log.directory, outcome.records_without_key
            )

    def _note_deferred(self, log: Log, outcome: CleaningResult, limit: RemovalLimit) -> None:
        self.metrics.removals_deferred += 1
        logger.info(
            "%s: kept expired tombstones or transaction markers in %d batches until the replica on broker %d catches up",
            log.directory,
            outcome.removals_deferred,
            limit.follower_id,
        )

    def _note_failure(self, log: Log, error: Exception) -> None:
        """Log a failure, and decide whether the log is retried after a delay or becomes uncleanable."""
        if log.failed:
            # The log is offline. It becomes a candidate again when it is reopened.
            logger.warning("%s: cleaning stopped because the log is offline: %s", log.directory, error)
            self.metrics.aborted += 1
            return
        self.metrics.failed += 1
        # The log was verified before the cleaning, so a corrupt batch is new damage. The verification before the retry
        # will find that damage and have it repaired, so a retry can succeed.
        is_repairable = isinstance(error, CorruptBatch) and self._verify is not None
        if isinstance(error, OSError) or is_repairable:
            logger.warning("%s: cleaning failed, retrying in %.0f s: %s", log.directory, _DISK_RETRY_S, error)
            if log in self._retry_at_s:  # this is at least the second failure in a row
                self._report_stopped(log, error)
            self._retry_at_s[log] = self._clock.monotonic() + _DISK_RETRY_S
            return
        logger.error(
            "%s is not compacted until its configuration or its start offset changes: %s",
            log.directory,
            error,
            exc_info=error,
        )
        self._uncleanable[log] = _FailedWith(log.config, log.start_offset)
        self._report_stopped(log, error)

    def _resume_retention(self, log: Log) -> None:
        """Apply the retention that the cleaning deferred, and request a sync of the renamed files."""
        if log.failed:
            return
        try:
            delay_ms = self._retention_delay_ms(log)
            apply_retention(log, self._clock.now_ms(), self._high_watermark_of(log), delay_ms)
        except KafkaError as error:
            logger.error("retention failed for %s: %s", log.directory, error)
        if log.wants_sync and not log.failed:
            log.sync_soon()


@dataclass(frozen=True, slots=True)
class Candidate:
    """How a log divides into a clean and a cleanable part at one moment. The module's diagram shows the two offsets."""

    log: Log
    first_dirty_offset: int
    upper_offset: int
    clean_bytes: int
    """Bytes of the segments before the one that contains the first dirty offset."""
    dirty_bytes: int
    """Bytes of the segments from the first dirty offset up to the upper offset."""
    overdue: bool
    """Whether `max.compaction.lag.ms` has passed for some dirty segment."""
    is_fragmented: bool = False
    """Whether the small segments among the cleanable dirty ones exceed the log's allowance. A cleaning joins them."""
    windows: Mapping[int, int] = field(default_factory=dict)
    """`SourceSegment.window` by base offset. Empty unless a cleaning is due and the log's records expire."""
    is_wanted: bool = False
    """Whether the cleaner's `CleaningPolicy` asks for a cleaning."""

    @property
    def dirty_ratio(self) -> float:
        """The dirty bytes as a fraction of all bytes that a cleaning would read."""
        total = self.clean_bytes + self.dirty_bytes
        return self.dirty_bytes / total if total else 0.0

    @property
    def is_due(self) -> bool:
        """Whether the log should be cleaned now."""
        if self.is_wanted:
            return True
        if (self.overdue or self.is_fragmented) and self.dirty_bytes > 0:
            return True
        return self.dirty_ratio > self.log.config.min_cleanable_dirty_ratio


def candidate(
    log: Log, cleaned_offset: int | None, stable_offset: int, now_ms: int, delay_ms: int = 0
) -> Candidate:
    """Compute the cleanable range of a log. Raises DiskError, CorruptBatch.

    `delay_ms` extends `min.compaction.lag.ms`, because `now_ms` may be that far ahead.

    `cleaned_offset` is the log's entry in `cleaner-offset-checkpoint`, or None if it has no entry. `stable_offset` is its
    last stable offset.

    `min.compaction.lag.ms` needs the time of each segment's newest record, which some batch headers lack. In that case,
    this function starts to read the times from the records, and the segment counts as too young until they are known.
    """
    config = log.config
    first_dirty = first_dirty_offset(log, cleaned_offset)
    limit = min(stable_offset, log.recovery_point, log.active.base_offset)
    first_index = log.segment_of(first_dirty)
    dirty = log.segments[first_index:-1]
    if config.min_compaction_lag_ms > 0:
        lag_cutoff_ms = now_ms - delay_ms - config.min_compaction_lag_ms + 1
        read_hidden_times(log, dirty, lag_cutoff_ms, now_ms)
        for segment in dirty:
            if not is_older(segment, lag_cutoff_ms):
                limit = min(limit, segment.base_offset)
                break
    upper_offset = log.segments[log.segment_of(limit)].base_offset
    cleanable_sizes = [segment.size for segment in dirty if segment.base_offset < upper_offset]
    small_bytes = small_below_bytes(config)
    entry = Candidate(
        log,
        first_dirty_offset=first_dirty,
        upper_offset=upper_offset,
        clean_bytes=sum(segment.size for segment in log.segments[:first_index]),
        dirty_bytes=sum(cleanable_sizes),
        overdue=_overdue(dirty, config, now_ms),
        is_fragmented=sum(size < small_bytes for size in cleanable_sizes) > allowance(log.size_bytes),
    )
    if entry.is_due and config.delete and config.retention_ms >= 0:
        return replace(entry, windows=_segment_windows(log))
    return entry


def _segment_windows(log: Log) -> dict[int, int]:
    """Return the window of each sealed segment's newest record, by base offset. Raises DiskError, CorruptBatch."""
    # Compacted topics often have a short `segment.ms`, which must not keep the cleaner from joining their segments.
    windows = windows_of(replace(log.config, segment_ms=LONG_MAX), log.directory)
    numbers = {}
    for segment in log.segments[:-1]:
        time_ms = segment.max_timestamp if segment.max_timestamp >= 0 else _first_record_ms(segment)
        numbers[segment.base_offset] = windows.number_of(time_ms)
    return numbers


def first_dirty_offset(log: Log, cleaned_offset: int | None) -> int:
    """Return the checkpointed first dirty offset, or the log start if the checkpoint is missing or out of range."""
    if cleaned_offset is None or not log.start_offset <= cleaned_offset <= log.end_offset:
        return log.start_offset
    return cleaned_offset


def _overdue(dirty: Sequence[Segment], config: LogConfig, now_ms: int) -> bool:
    """Return whether the first record of some dirty segment has waited longer than `max.compaction.lag.ms`."""
    if config.max_compaction_lag_ms == LONG_MAX:
        return False
    cutoff_ms = now_ms - config.max_compaction_lag_ms
    return any(0 < _first_record_ms(segment) < cutoff_ms for segment in dirty)


def _first_record_ms(segment: Segment) -> int:
    """Return the timestamp of a segment's first batch, or -1 if it has none.

    That is normally the batch's largest timestamp. If the header lacks it, the timestamp of the first record is used.
    """
    timestamp = segment.load_first_timestamp()
    if timestamp >= 0:
        return timestamp
    # A mirror's segment may begin with an empty batch, which has no time.
    for _, header in islice(segment.intact_headers(), 2):
        if header.record_count:
            return header.base_timestamp
    return timestamp


def dirtiest(candidates: Iterable[Candidate]) -> Candidate | None:
    """Return the due candidate with the highest dirty ratio."""
    due = [entry for entry in candidates if entry.is_due]
    return max(due, key=lambda entry: entry.dirty_ratio, default=None)


def aborted_later(log: Log, upper_offset: int) -> tuple[AbortedTransaction, ...]:
    """Return the aborted transactions that begin below `upper_offset` and have their marker at or above it.

    The worker learns of aborted transactions from the index files of the segments that it cleans. A transaction is
    indexed in the segment of its marker, so the worker would miss these. For all others, this function flushes the index
    files. Raises DiskError, KafkaError.
    """
    log.flush_transactions()
    return tuple(log.aborted_transactions(upper_offset, upper_offset))


def sources_of(log: Log, upper_offset: int) -> list[SourceSegment]:
    """Return the sealed segments below `upper_offset`, which is the base of a segment."""
    sources = []
    for segment, next_segment in pairwise(log.segments):
        if segment.base_offset >= upper_offset:
            continue
        # Damaged batches below the log start are deleted and will never be repaired. The worker could not parse them, so
        # it begins to read after them.
        deleted_damage = [damaged for damaged in segment.damage if damaged.end_offset <= log.start_offset]
        source = SourceSegment(
            segment.path,
            segment.base_offset,
            next_segment.base_offset,
            segment.size,
            start_position=max((damaged.end for damaged in deleted_damage), default=0),
            aborted_count=len(segment.transactions) if segment.transactions is not None else 0,
        )
        sources.append(source)
    return sources


#: A cleaning as a generator. It yields blocking functions, and its driver sends back the result of each one.
Steps = Generator[Work, Any, "CleaningResult"]


@dataclass(slots=True)
class CleaningResult:
    """The statistics of a cleaning. The log is now clean below `end_offset`."""

    end_offset: int
    map_full: bool = False
    """Whether the cleaning stopped early, because the map had no room for more keys."""
    keys: int = 0
    """The number of distinct keys in the map."""
    map_bytes_read: int = 0
    """The bytes that were read to build the map. `bytes_read` counts those that were read to copy the records."""
    bytes_read: int = 0
    bytes_written: int = 0
    bytes_freed: int = 0
    records_read: int = 0
    records_kept: int = 0
    records_without_key: int = 0
    removals_deferred: int = 0
    segments_before: int = 0
    segments_after: int = 0
    transactional_batches_removed: int = 0
    marker_runs: list[MarkerRun] = field(default_factory=list)
    """See `Cleaned.marker_runs`."""

    def add(self, group: Group, cleaned: Cleaned) -> None:
        """Add the statistics of one group."""
        self.bytes_read += cleaned.bytes_read
        self.records_read += cleaned.records_read
        self.records_kept += cleaned.records_kept
        self.records_without_key += cleaned.records_without_key
        self.removals_deferred += cleaned.removals_deferred
        self.transactional_batches_removed += cleaned.transactional_batches_removed
        self.marker_runs += cleaned.marker_runs
        self.segments_before += len(group.sources)
        if cleaned.changed:
            self.segments_after += 1
            self.bytes_written += cleaned.size
            self.bytes_freed += sum(source.size for source in group.sources) - cleaned.size
        else:
            self.segments_after += len(group.sources)


@dataclass(eq=False)
class Cleaning(SegmentSwap):
    """A cleaning in progress. `Log.cleaning` refers to it while it runs."""

    job: Job
    worker: Worker
    removal_limit_of: Callable[[Log], RemovalLimit] = lambda _: NO_REMOVAL_LIMIT

    def abort(self) -> None:
        """See `SegmentSwap.abort`."""
        super().abort()
        self.worker.cancel()

    def _build_offset_map(self) -> Mapped:
        """Have the worker map each key to its latest offset, and record how far the log will be compacted. Blocks."""
        mapped = self.worker.build(self.job)
        # A record can also be removed because of an abort marker after the mapped range. Such markers lie below the high
        # watermark, so the recorded offset must reach that far.
        compacted_below = max(mapped.end_offset, self.job.high_watermark)
        self.log.compaction.prepare_cleaning(compacted_below, removed_below=0, is_aborted=self._is_aborted)
        return mapped

    def _write_replacement(self, group: Group) -> Cleaned:
        """Have the worker write the segment that replaces a group. Blocks.

        If the new segment lacks tombstones or markers, that is recorded durably before the segment can enter the log.
        """
        log = self.log
        cleaned = self.worker.write(group)
        if cleaned.changed and cleaned.removed_below:
            try:
                log.compaction.prepare_cleaning(
                    compacted_below=0, removed_below=cleaned.removed_below, is_aborted=self._is_aborted
                )
            except OSError:
                remove_files(log, self._replacement(group.base_offset).paths())
                raise
        return cleaned

    def steps(self) -> Steps:
        """Clean each group, yielding the blocking work. Raises CleaningAborted and any exception of that work."""
        log = self.log
        with self._running():
            # The worker reads the transaction indexes from their files, so first wait for the log's queued writes and
            # check that they have succeeded.
            mapped: Mapped = yield self._after_changes(log.transaction_check(), self._build_offset_map)
            self._raise_if_aborted()
            log.compaction.note_mapped(mapped.end_offset)
            outcome = CleaningResult(mapped.end_offset, mapped.full, mapped.keys, mapped.bytes_read)
            for group in group_sources(self.job.sources, mapped.end_offset, log.config):
                self._raise_if_aborted()
                cleaned: Cleaned = yield partial(self._write_replacement, group)
                outcome.add(group, cleaned)
                if cleaned.changed:
                    yield from self._swap_group(group, cleaned)
            self._raise_if_aborted()
            return outcome

    def _swap_group(self, group: Group, cleaned: Cleaned) -> Generator[Work, Any]:
        """Replace the segments of a group with the new one. If they have changed meanwhile, discard it and abort."""
        log = self.log
        old = [
            segment
            for segment in log.segments
            if group.base_offset <= segment.base_offset < group.next_offset
        ]
        new = self._replacement(group.base_offset)
        new.size = cleaned.size
        new.next_offset = group.next_offset
        sources_changed = [segment.path for segment in old] != [source.path for source in group.sources]
        if self.aborted or log.failed or sources_changed:
            yield lambda: remove_files(log, new.paths())
            raise CleaningAborted
        yield from self._swap(old, [new], partial(self._confirm_removal, cleaned))

    def _confirm_removal(self, cleaned: Cleaned) -> None:
        """Check the `RemovalLimit` once more just before a new segment enters the log, and count the removal.

        Raises CleaningAborted if the segment lacks tombstones or markers that must now be kept.
        """
        if cleaned.removed_below:
            # The limit may have dropped since the job was created, because a follower has begun to copy the log or a
            # coordinator has begun to load it.
            if cleaned.removed_below > self.removal_limit_of(self.log).offset:
                raise CleaningAborted
            self.log.compaction.count_removal()
