"""Runs `strandline groups requeue`, which gives the failed records of a share group another attempt.

A run first handles the jobs that were dropped without a letter (`requeue.exhausted`). If the group has a dead-letter
topic, it then handles each partition of that topic in order:

1. It reads the letters after the offset that the last run committed.
2. It takes each job from its letter, or from the queue if the letter has no complete copy.
3. It appends the jobs to the queue.
4. It commits the offset after these letters, once the queue has acknowledged their jobs.

A run that is killed between the last two steps repeats some jobs, but loses none. If a job is permanently gone, the run
reports that and continues. If a later run may still be able to write the job, the letter *blocks* its partition, and
the committed offset stays before it.

A run handles only the letters that exist at its start, so a job that fails again meanwhile waits for the next run.
"""

import asyncio
import itertools
from collections.abc import Iterator
from contextlib import aclosing
from typing import Final, NamedTuple

from strandline_broker.seams.clock import Clock
from strandline_broker.share.letters import encoded_size
from strandline_cli.requeue.exhausted import ExhaustedLists, ExhaustedRun
from strandline_cli.requeue.failures import failure
from strandline_cli.requeue.jobs import FETCH_BYTES, JobGoneError, JobReader
from strandline_cli.requeue.letters import Letter, MalformedLetterError, parse_letter
from strandline_cli.requeue.progress import Progress, progress_group
from strandline_cli.requeue.report import Finding, Outcome, Report
from strandline_cli.requeue.writer import JobWriter
from strandline_client.errors import CommandError
from strandline_client.kafka.connections import Connections
from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.errors import RequestError
from strandline_client.reading import gaps
from strandline_client.reading.committed import committed_batches
from strandline_client.reading.gaps import Cause, MissingRecordsError
from strandline_client.reading.protocol_source import ProtocolSource
from strandline_client.reading.source import Excerpt, Snapshot
from strandline_client.text import note
from strandline_protocol.batch import NO_PRODUCER_ID, Record, iter_records
from strandline_protocol.errors import DecodeError

LETTERS_PER_COMMIT: Final = 500
"""The run commits after this many letters, which limits the jobs that are written twice if it is killed."""
_BYTES_PER_COMMIT: Final = 512 << 10
"""The run also writes and commits as soon as the collected jobs have this size."""
_MAX_NAME_CHARACTERS: Final = 300
"""Names from a letter's headers are cut to this length in messages, because any producer can forge a letter."""


class Request(NamedTuple):
    """What to requeue."""

    group: str
    """The share group whose letters are handled."""
    queue: str
    letter_topic: str
    """Empty if the group has no dead-letter topic."""
    is_dry_run: bool = False
    """Whether to only count and report, without writing jobs or committing offsets."""
    repeats_finished: bool = False
    """Whether to write all jobs of a range in which the brokers cannot tell dropped from finished jobs."""


class _BlockedError(Exception):
    """The next letter cannot be handled now. The text is the cause and the next step."""


class _Job(NamedTuple):
    """A job that is not written yet."""

    letter_offset: int
    partition: int
    """The partition of the queue that gets the job."""
    record: Record
    warning: str = ""
    """Why the job lacks its headers, if it does."""


class _Clients(NamedTuple):
    """What the partitions of a run share."""

    letters: ProtocolSource
    """Reads the dead-letter topic."""
    snapshot: Snapshot
    """The dead-letter topic's offsets at the start of the run. Later letters are not handled."""
    jobs: JobReader
    writer: JobWriter
    progress: Progress


async def requeue(
    request: Request, connections: Connections, endpoint: Endpoint, clock: Clock, report: Report
) -> None:
    """Write the group's failed jobs to the queue, and record the outcome in `report`. Raises CommandError.

    If the run is cancelled, it first finishes its current write and commit.
    """
    letters, writer = ProtocolSource(connections, endpoint), JobWriter(connections, request.queue, clock)
    # The snapshot comes first, so that a job which fails again during this run is not handled twice.
    snapshot = await letters.take_snapshot(request.letter_topic, None) if request.letter_topic else None
    await writer.open()
    queue = ProtocolSource(connections, endpoint, FETCH_BYTES)
    await _requeue_exhausted(request, connections, queue, writer, report)
    if snapshot is None:
        return
    group_name = progress_group(request.group, request.queue)
    progress = Progress(connections, group_name, snapshot)
    clients = _Clients(letters, snapshot, JobReader(queue, request.queue), writer, progress)
    await _requeue_letters(request, clients, report)


async def _requeue_exhausted(
    request: Request, connections: Connections, queue: ProtocolSource, writer: JobWriter, report: Report
) -> None:
    lists = ExhaustedLists(connections, request.group, request.queue)
    try:
        spans = await lists.read(writer.partition_count)
    except RequestError as error:
        raise failure(f"list the dropped jobs of the group {request.group}", error) from None
    if spans is None and not request.letter_topic:
        raise CommandError(
            f"the group {request.group} has no dead-letter topic, and these brokers do not list dropped jobs; "
            "to repeat all jobs since some time, see: strandline groups reset --help"
        )
    run = ExhaustedRun(
        lists, queue, writer, report, is_dry_run=request.is_dry_run, repeats_finished=request.repeats_finished
    )
    await run.run(request.queue, spans or {})


async def _requeue_letters(request: Request, clients: _Clients, report: Report) -> None:
    group_name = progress_group(request.group, request.queue)
    committed_offsets = await clients.progress.load()
    if not committed_offsets:
        note(f"the group {group_name} has no offsets, so this run starts with the oldest letter")
    starts = {
        number: state.extent.log_start for number, state in clients.snapshot.partitions.items()
    } | committed_offsets
    if not request.is_dry_run:
        # This finds a missing permission before any job is written, and renews the offsets on brokers that expire them.
        for partition, start in starts.items():
            await clients.progress.commit(partition, start)
    for partition, start in starts.items():
        await _PartitionRun(request, clients, report, partition, start).run()


class _PartitionRun:
    """Handles the letters of one partition of the dead-letter topic.

    Two offsets describe the progress. The letters below `_committed` are finished. Those from `_committed` to
    `_position` have been read, and their jobs wait in `_pending`. `_flush` writes these jobs and advances `_committed`.
    If a write fails, `_position` moves back to the first letter whose job was not written, and `_stop_reason` ends the
    run there.
    """

    def __init__(
        self, request: Request, clients: _Clients, report: Report, partition: int, start: int
    ) -> None:
        self._request = request
        self._clients = clients
        self._report = report
        self._partition = partition
        self._committed = start
        self._position = start
        """Every letter below this offset is finished, or has its job in `_pending`."""
        self._pending: list[_Job] = []
        self._pending_bytes = 0
        self._stop_reason = ""
        """Why the letter at `_position` blocks the run, or an empty string while the run can continue."""

    async def run(self) -> None:
        """Handle the letters up to the end of the snapshot, or to the first that is blocked. Raises CommandError."""
        try:
            await self._read_letters()
        except _BlockedError as error:
            self._stop_reason = str(error)
        await self._flush()
        if self._stop_reason:
            self._add_finding(Outcome.BLOCKED, self._position, self._stop_reason)

    async def _read_letters(self) -> None:
        """Handle the unread letters. Raises _BlockedError, and CommandError if a commit fails."""
        state = self._clients.snapshot.partitions[self._partition]
        while not self._stop_reason and self._position < state.stable_end:
            excerpt = await self._fetch(range(self._position, state.stable_end))
            if excerpt is not None:
                await self._handle_excerpt(excerpt)
        if not self._stop_reason and self._position < state.extent.end:
            raise _BlockedError("an open transaction hides it; see: strandline transactions")

    async def _fetch(self, unread: range) -> Excerpt | None:
        """Return the next letters, or None after passing letters that were deleted. Raises _BlockedError."""
        snapshot = self._clients.snapshot
        try:
            gap = gaps.first_gap(unread, snapshot.partitions[self._partition].extent)
            if gap is not None:
                raise MissingRecordsError(snapshot.topic, self._partition, gap, "see: strandline status")
            async with aclosing(self._clients.letters.read(snapshot, {self._partition: unread})) as excerpts:
                return await anext(excerpts)
        except CommandError as error:
            if not isinstance(error, MissingRecordsError) or error.gap.cause is not Cause.DELETED:
                raise _BlockedError(error.message) from None
            self._skip_lost_letters(error.gap.offsets, "deleted by retention or DeleteRecords")
            return None

    async def _handle_excerpt(self, excerpt: Excerpt) -> None:
        for record in self._records_in(excerpt):
            # Transaction markers and aborted records may lie between the last letter and this one. The position skips
            # them first, so that it names this letter if the letter blocks the run.
            self._position = record.offset
            await self._handle_record(record)
            self._position = record.offset + 1
            uncommitted_letters = self._position - self._committed
            if uncommitted_letters >= LETTERS_PER_COMMIT or self._pending_bytes >= _BYTES_PER_COMMIT:
                await self._flush()
            if self._stop_reason:
                return
        self._position = excerpt.offsets.stop

    def _records_in(self, excerpt: Excerpt) -> Iterator[Record]:
        """Yield the committed records of an excerpt. Raises _BlockedError.

        A restore or a mirror replaces records that it lacks with an empty batch that has no producer. The letters in
        such a batch are lost, so this method reports them and moves the position past them.
        """
        try:
            for header, batch in committed_batches(excerpt):
                if header.record_count == 0 and header.producer_id == NO_PRODUCER_ID:
                    offsets = range(max(header.base_offset, self._position), header.next_offset)
                    self._skip_lost_letters(offsets, "left out by a restore or a mirror")
                yield from (record for record in iter_records(batch) if record.offset in excerpt.offsets)
        except DecodeError as error:
            raise _BlockedError(f"it cannot be decoded: {error}") from None

    async def _handle_record(self, record: Record) -> None:
        """Add a letter's job to the pending ones, or report why there is none. Raises _BlockedError."""
        try:
            letter = parse_letter(record)
        except MalformedLetterError as error:
            self._add_finding(Outcome.SKIPPED, record.offset, f"it is not a dead letter, because {error}")
            return
        if (letter.group, letter.topic) != (self._request.group, self._request.queue):
            group, topic = letter.group[:_MAX_NAME_CHARACTERS], letter.topic[:_MAX_NAME_CHARACTERS]
            self._add_finding(
                Outcome.SKIPPED, record.offset, f"it names the group {group} and the topic {topic}"
            )
            return
        job = await self._find_job(letter, record.offset)
        if job is not None:
            self._pending.append(job)
            self._pending_bytes += encoded_size(job.record)

    async def _find_job(self, letter: Letter, letter_offset: int) -> _Job | None:
        """Return the job of a letter, from the letter itself or from the queue. Raises _BlockedError.

        If the queue no longer has the job, the letter's key and value are used without the headers. If the letter lacks
        those too, this method reports the job as gone and returns None.
        """
        partition_count = self._clients.writer.partition_count
        # A queue that was created again may have fewer partitions.
        partition = letter.partition % partition_count
        if letter.is_complete:
            return _Job(letter_offset, partition, letter.payload)
        try:
            record = await self._clients.jobs.read(letter, partition_count)
            return _Job(letter_offset, partition, record)
        except CommandError as error:
            raise _BlockedError(f"it is incomplete, and its job cannot be read: {error.message}") from None
        except JobGoneError as error:
            place = f"offset {letter.offset} of {letter.topic}-{letter.partition}"
            message = f"the queue lacks the job at {place}, because {error}"
        if letter.lacks_only_headers:
            return _Job(letter_offset, partition, letter.payload, message)
        self._add_finding(Outcome.GONE, letter_offset, message)
        return None

    async def _flush(self) -> None:
        """Write the pending jobs, and commit the offset after their letters.

        A cancellation waits for both. Otherwise Ctrl-C could come between them, and the next run would repeat the jobs.
        """
        step = asyncio.create_task(self._write_and_commit())
        try:
            await asyncio.shield(step)
        except asyncio.CancelledError:
            await step
            raise

    async def _write_and_commit(self) -> None:
        try:
            while self._pending:
                await self._write_next_jobs()
        except CommandError as error:
            # The run stops at the first letter whose job was not written.
            self._stop_reason = error.message
            self._position = self._pending[0].letter_offset
        self._pending, self._pending_bytes = [], 0
        if self._position != self._committed and not self._request.is_dry_run:
            await self._clients.progress.commit(self._partition, self._position)
        self._committed = self._position

    async def _write_next_jobs(self) -> None:
        """Write the first pending jobs that go to one partition of the queue.

        Jobs are written in the order of their letters, so a single offset separates the written jobs from the others.
        """
        partition = self._pending[0].partition
        jobs = list(itertools.takewhile(lambda job: job.partition == partition, self._pending))
        if self._request.is_dry_run:
            self._finish_jobs(len(jobs))
        else:
            await self._clients.writer.write(partition, [job.record for job in jobs], self._finish_jobs)

    def _finish_jobs(self, count: int) -> None:
        """Count the first `count` pending jobs as written."""
        for job in self._pending[:count]:
            if job.warning:
                self._add_finding(Outcome.WITHOUT_HEADERS, job.letter_offset, job.warning)
        del self._pending[:count]
        self._report.requeued += count

    def _skip_lost_letters(self, offsets: range, cause: str) -> None:
        """Report letters that no longer exist, and move the position past them."""
        message = f"{cause} before any run could read the jobs"
        self._report.add(Finding(Outcome.GONE, self._partition, offsets, message))
        self._position = offsets.stop

    def _add_finding(self, outcome: Outcome, offset: int, message: str) -> None:
        self._report.add(Finding(outcome, self._partition, range(offset, offset + 1), message))
