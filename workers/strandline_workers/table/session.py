"""The main loop of a Table's writer: it fetches records, writes them to data files, and commits the files.

A *session* begins at the Iceberg table's checkpoint, which records the offsets that the table already has. It ends at a
stop, at a problem, or when another program changes the checkpoint. Records move through three stages, and the session
knows each partition's position in each stage:

    stage       the records are                     their positions are in
    fetched     in the follower's backlog           `Follower.positions`
    written     in uncommitted Parquet files        `_written`
    committed   in the table                        the table's checkpoint

Only the last stage is durable. After any failure, the writer can therefore drop the session and begin another one at
the checkpoint.

The *first end* is the end of the topic as the session first saw it. Reaching it means that the session has caught up.
"""

import collections
import logging
import random
import threading
from collections.abc import Callable
from typing import Final, NamedTuple

import pyarrow as pa

from strandline_broker.seams.clock import Clock
from strandline_client.reading.gaps import MissingRecordsError
from strandline_cluster.model.table import (
    LastErrors,
    NoteReason,
    TableIdentity,
    TableNote,
    TableProblem,
    TableReason,
    TableSpec,
    TableStatus,
)
from strandline_cluster.network.backoff import Backoff
from strandline_workers.export.row_errors import UNKNOWN_FIELD_CAUSE
from strandline_workers.export.rows import convert_excerpts
from strandline_workers.table import data_files, expiry
from strandline_workers.table.backlog import Backlog
from strandline_workers.table.checkpoint import Checkpoint, Position, offsets_of
from strandline_workers.table.column_warnings import find_column_warnings
from strandline_workers.table.commit import Base, Commit, Outcome
from strandline_workers.table.converter import Converter, IncompatibleRowError
from strandline_workers.table.data_files import DataFiles
from strandline_workers.table.empty_columns import EmptyColumns
from strandline_workers.table.errors import ProblemError, SupersededError
from strandline_workers.table.follower import DivergedError
from strandline_workers.table.iceberg_table import IcebergTable
from strandline_workers.table.source import Source
from strandline_workers.table.values import ValueDecoder

logger = logging.getLogger(__name__)

IDLE_PAUSE_S: Final = 0.5
"""The pause after a fetch that left no records behind, and the first pause before a commit is retried."""
REPORT_INTERVAL_S: Final = 2.0
_MAX_RELOAD_INTERVAL_S: Final = 60.0
"""How soon an idle writer notices a rollback, or a catalog that has failed."""
_OFFSETS_INTERVAL_S: Final = 3_600.0
"""The writer commits its offsets to a consumer group too, so that alerts on lag cover the table. An idle writer repeats
them at this interval, so that they do not expire."""
_MAX_COMMIT_PAUSE_S: Final = 15.0
"""The pause between the retries of a commit doubles up to this limit."""
_CHUNK_BYTES: Final = 8 << 20
"""The backlog is converted to rows in chunks of about this size, which limits the memory."""
RECENT_ERRORS_MS: Final = 7_200_000
"""How long a commit with partial or failed rows is reported. This is twice the longest commit interval."""
_MAX_CAUSE_CHARACTERS: Final = 400
_MAX_COLUMN_WARNINGS: Final = 20


class Job(NamedTuple):
    """What all sessions of a writer have in common. See `write_table`."""

    spec: TableSpec
    identity: TableIdentity
    clock: Clock
    stop: threading.Event
    """Set by another thread to make the writer commit its rows and return."""
    report: Callable[[TableStatus], None]
    """Receives each new status."""
    is_once: bool
    """Whether to return at the topic's current end or at the first problem, instead of following the topic."""


class Session:
    """Call `run` once. `status` stays valid after it."""

    def __init__(
        self,
        job: Job,
        table: IcebergTable,
        source: Source,
        decoder: ValueDecoder,
        problem: TableProblem | None,
    ) -> None:
        """`problem` ended the previous session. It is reported until this one has shown that it can commit."""
        self._spec = job.spec
        self._identity = job.identity
        self._clock = job.clock
        self._stop = job.stop
        self._report = job.report
        self._is_once = job.is_once
        self._table = table
        self._source = source
        self._follower = source.follower
        self._decoder = decoder
        self._problem = problem
        self._written: dict[int, Position] = {}
        """How far each partition is written to data files. A partition that is absent is still at its start position."""
        self._offsets_warning: str | None = None
        """Why the last commit of the consumer group's offsets failed, or None."""
        self._column_warnings: collections.deque[str] = collections.deque(maxlen=_MAX_COLUMN_WARNINGS)
        """The latest warnings about the columns that this session has committed."""
        self._interval_s = self._spec.commit_interval_ms / 1000
        # These are times on the monotonic clock.
        now = self._clock.monotonic()
        self._commit_due = now + self._interval_s
        self._reload_due = now + min(self._interval_s, _MAX_RELOAD_INTERVAL_S)
        self._offsets_due = self._report_due = now
        self._begin_files()

    def _begin_files(self) -> None:
        """Start empty data files for the next commit, based on the table's current checkpoint and schema."""
        self._base = Base(self._table.checkpoint, self._table.metadata)
        self._converter = Converter(self._spec, self._decoder, self._table.metadata)
        self._files = DataFiles(self._table)
        self._empty_columns = EmptyColumns(self._spec.values.columns)
        self._schema_warnings = find_column_warnings(self._converter.columns)[:_MAX_COLUMN_WARNINGS]

    def status(self) -> TableStatus:
        """Return the current status."""
        checkpoint = self._table.checkpoint
        return TableStatus(
            lag=self._follower.lag_of(self._committed_positions()),
            rows=checkpoint.rows if checkpoint else 0,
            error_rows=checkpoint.error_rows if checkpoint else 0,
            last_commit_ms=checkpoint.committed_ms if checkpoint else None,
            open_transactions=self._follower.open_transactions(),
            problem=self._follower.problem() or self._problem,
            warning=self._offsets_warning or self._table.cleanup_failure,
            notes=self._notes(),
            partial_rows=checkpoint.partial_rows if checkpoint else 0,
            last_errors=checkpoint.last_errors if checkpoint else None,
        )

    def _notes(self) -> tuple[TableNote, ...]:
        table = self._table
        now_ms = self._clock.now_ms()
        notes = [
            expiry.describe_history(table.name, table.metadata, now_ms),
            _describe_recent_errors(table.name, table.checkpoint, now_ms),
        ]
        warnings = dict.fromkeys([*reversed(self._column_warnings), *self._schema_warnings])
        if warnings:
            notes.append(TableNote(NoteReason.COLUMN_WARNING, "; ".join(warnings)))
        return tuple(note for note in notes if note is not None)

    def _committed_positions(self) -> dict[int, Position]:
        checkpoint = self._base.checkpoint
        return dict(checkpoint.positions) if checkpoint else self._follower.start_positions

    def _publish(self) -> None:
        self._report_due = self._clock.monotonic() + REPORT_INTERVAL_S
        self._report(self.status())

    # -- the loop ----------------------------------------------------------------------------------------------------

    def run(self) -> None:
        """Return at a stop, or with `once` at the topic's end. Raises ProblemError and SupersededError."""
        has_caught_up = False
        while not self._stop.is_set():
            has_more = self._poll()
            if self._is_once:
                self._fail_on_source_problem()
            # The first commit does not wait for the interval, so that a writer that is often restarted still advances.
            is_first_end = not has_caught_up and self._follower.has_reached_first_end
            self._write_what_is_due(must_commit=is_first_end)
            if is_first_end:
                has_caught_up = True
            if self._follower.has_started:
                self._do_periodic_work()
            if self._is_once and has_caught_up:
                return
            if self._clock.monotonic() >= self._report_due and self._is_status_known():
                self._publish()
            if not has_more:
                self._stop.wait(IDLE_PAUSE_S)
        self._write_and_commit()

    def _fail_on_source_problem(self) -> None:
        """If the topic cannot be read, commit what was fetched and raise ProblemError."""
        problem = self._follower.problem()
        if problem is not None:
            self._write_and_commit()
            raise ProblemError(*problem)

    def _write_what_is_due(self, *, must_commit: bool) -> None:
        """Commit if it is time to, or else write a full backlog to the data files."""
        # An early commit shows whether the previous session's problem is solved.
        is_recovering = self._problem is not None and self._follower.backlog.is_full
        if must_commit or is_recovering or self._clock.monotonic() >= self._commit_due:
            self._write_and_commit()
            if is_recovering or self._follower.has_reached_first_end:
                self._problem = None
            self._report_due = self._clock.monotonic()
        elif self._follower.backlog.is_full:
            self._write_backlog()

    def _is_status_known(self) -> bool:
        """Return whether the status is worth reporting. At the start of a session, the lag is still unknown."""
        status = self.status()
        return status.lag is not None or status.problem is not None or self._follower.has_reached_first_end

    def _poll(self) -> bool:
        """Fetch once, and return whether more records are ready.

        If the fetch finds lost or replaced records, the earlier records are committed before the error is raised,
        because the topic may no longer have them.
        """
        try:
            return self._source.poll()
        except DivergedError as divergence:
            self._write_and_commit()
            raise self._source.explain(divergence, self._table.metadata) from None
        except ProblemError:
            self._write_and_commit()
            raise

    def _do_periodic_work(self) -> None:
        """Check that the table's checkpoint is unchanged, and repeat the group's offsets, each when it is due."""
        if self._clock.monotonic() >= self._reload_due:
            self._reload_due = self._clock.monotonic() + min(self._interval_s, _MAX_RELOAD_INTERVAL_S)
            self._table.reload()
            if self._table.checkpoint != self._base.checkpoint:
                raise SupersededError
            if self._offsets_warning is not None:
                self._offsets_due = self._clock.monotonic()  # Retries the failed offset commit.
        if self._clock.monotonic() >= self._offsets_due and self._follower.has_reached_first_end:
            self._commit_offsets()

    def _commit_offsets(self) -> None:
        self._offsets_due = self._clock.monotonic() + _OFFSETS_INTERVAL_S
        self._offsets_warning = self._source.commit_offsets(offsets_of(self._committed_positions()))

    # -- rows --------------------------------------------------------------------------------------------------------

    def _write_and_commit(self) -> None:
        if self._follower.has_started:
            self._write_backlog()
            self._commit()

    def _write_backlog(self) -> None:
        """Write all fetched records to the data files, and commit whenever the files are full."""
        backlog = self._follower.take_backlog()
        try:
            for raw_rows in convert_excerpts(self._spec.topic, backlog.excerpts, _CHUNK_BYTES):
                self._write_chunk(raw_rows, backlog)
        except MissingRecordsError as error:
            self._commit()
            raise ProblemError(TableReason.SOURCE_UNAVAILABLE, error.message) from None
        self._written = self._follower.positions

    def _write_chunk(self, raw_rows: pa.RecordBatch, backlog: Backlog) -> None:
        """Convert raw rows and write them to the data files. Commits when they are full, and before a stall."""
        try:
            rows = self._converter.convert(raw_rows)
        except ProblemError as error:
            if isinstance(error, IncompatibleRowError) and error.row > 0:
                # The rows before the incompatible one are committed, so that the writer stalls exactly at that record.
                self._write_chunk(raw_rows[: error.row], backlog)
            self._commit()
            raise
        while len(rows):
            count = data_files.count_writable(rows)
            self._files.write(rows[:count])
            self._empty_columns.add(rows[:count])
            last_partition = rows["partition"][count - 1].as_py()
            last_offset = rows["offset"][count - 1].as_py()
            self._written |= backlog.positions_after(last_partition, last_offset)
            rows = rows[count:]
            if self._files.is_full:
                self._commit()
                self._problem = None
                self._publish()

    # -- commits -----------------------------------------------------------------------------------------------------

    def _commit(self) -> None:
        """Commit the written rows, unless the checkpoint would not change and the table needs no repair."""
        self._commit_due = self._clock.monotonic() + self._interval_s
        positions = self._follower.start_positions | self._written
        base = self._base.checkpoint
        has_advanced = offsets_of(positions) != offsets_of(self._committed_positions())
        # Without a checkpoint, the next writer would begin at a later log start, and would not notice the loss.
        needs_first_checkpoint = base is None and self._follower.has_reached_first_end
        if not (has_advanced or needs_first_checkpoint or self._needs_repair()):
            return
        files = self._files.finish()
        checkpoint = self._next_checkpoint(positions)
        self._commit_with_retries(Commit(self._table, self._base, self._converter.columns, files, checkpoint))
        logger.info(
            "committed %d rows to %s, %d with errors",
            self._files.rows,
            self._table.name,
            self._files.errors.total,
        )
        self._column_warnings.extend(self._converter.warnings)
        self._begin_files()
        self._commit_offsets()

    def _next_checkpoint(self, positions: dict[int, Position]) -> Checkpoint:
        """Return the checkpoint of the table with the written rows."""
        assert self._follower.topic_id is not None, "the topic was fetched, or the table has a checkpoint"
        base = self._base.checkpoint
        errors = self._files.errors
        now_ms = self._clock.now_ms()
        last_errors = base.last_errors if base else None
        if (cause := errors.commonest_cause) is not None:
            if UNKNOWN_FIELD_CAUSE in cause and (empty_columns := self._empty_columns.describe()):
                cause += f"; {empty_columns}"
            last_errors = LastErrors(now_ms, cause[:_MAX_CAUSE_CHARACTERS])
        return Checkpoint(
            self._identity,
            self._spec.topic,
            self._follower.topic_id,
            positions,
            rows=self._files.rows + (base.rows if base else 0),
            error_rows=errors.total + (base.error_rows if base else 0),
            committed_ms=now_ms,
            partial_rows=errors.partial + (base.partial_rows if base else 0),
            last_errors=last_errors,
            cluster_id=self._follower.cluster_id or (base.cluster_id if base else None),
        )

    def _needs_repair(self) -> bool:
        """Return whether the table needs a commit even if the topic is idle."""
        table = self._table
        if table.checkpoint is None:
            return False
        return table.has_outdated_property or expiry.can_repair_gap(table.metadata, self._clock.now_ms())

    def _commit_with_retries(self, commit: Commit) -> None:
        """Repeat a commit until its outcome is known. Raises SupersededError, and ProblemError if the writer gives up."""
        backoff = Backoff(random.SystemRandom(), first_s=IDLE_PAUSE_S, cap_s=_MAX_COMMIT_PAUSE_S)
        failure: ProblemError | None = None
        while True:
            try:
                if failure is not None:
                    self._table.reconnect()  # The credentials may have been revoked.
                outcome = commit.attempt(self._clock.now_ms())
            except ProblemError as error:
                if error.problem.reason.is_stall:
                    raise
                is_first_failure = failure is None
                failure = error
                # A single failure is always retried, and is not reported.
                if not is_first_failure:
                    if self._is_once or self._stop.is_set():
                        raise
                    self._problem = error.problem
                    self._publish()
                self._stop.wait(backoff.next_s())
                continue
            if outcome is Outcome.COMMITTED:
                return
            if outcome is Outcome.ABANDONED:
                failure = commit.last_refusal or failure
                is_table_unchanged = self._table.checkpoint == self._base.checkpoint
                # If the checkpoint is unchanged, no other writer is the cause, so the failure is what a user needs to
                # see.
                if failure is not None and is_table_unchanged:
                    raise failure
                raise SupersededError


def _describe_recent_errors(name: str, checkpoint: Checkpoint | None, now_ms: int) -> TableNote | None:
    """Return a note if a recent commit to the table `name` had partial or failed rows."""
    if checkpoint is None or checkpoint.last_errors is None:
        return None
    if now_ms - checkpoint.last_errors.committed_ms >= RECENT_ERRORS_MS:
        return None
    failed_rows = checkpoint.error_rows - checkpoint.partial_rows
    return TableNote(
        NoteReason.ROW_ERRORS,
        f"{name} has {checkpoint.partial_rows:,} partial and {failed_rows:,} failed rows (see the columns error and "
        f"raw); the commonest recent cause: {checkpoint.last_errors.cause}",
    )
