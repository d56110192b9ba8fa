"""Requeues the jobs that a share group has dropped without a dead letter, for `strandline groups requeue`.

The brokers list the offsets of these *exhausted* jobs in spans (`strandline_broker.share.exhausted`). A run reads each
span from the queue, appends its jobs, and then removes the span from the list. A run that is killed in between repeats
some jobs, but loses none.

A *mixed* span also covers offsets that did not fail. If these are only transaction markers and aborted records, its jobs
are still known exactly. Otherwise the span stays on the list, unless the user agrees to repeat the finished jobs in it.
"""

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final

from strandline_broker.share import exhausted
from strandline_broker.share.exhausted import Span
from strandline_broker.share.letters import encoded_size
from strandline_cli.requeue.failures import failure
from strandline_cli.requeue.report import Finding, Outcome, Report
from strandline_cli.requeue.writer import JobWriter
from strandline_client.errors import CommandError
from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.connections import Connections
from strandline_client.kafka.errors import RequestError
from strandline_client.kafka.requests.configs import read_group_values, subtract_group_value
from strandline_client.kafka.retry import retry
from strandline_client.reading.committed import committed_batches
from strandline_client.reading.protocol_source import RETRIES
from strandline_client.reading.source import Snapshot, Source
from strandline_cluster.settings.group_config import MAX_EXHAUSTED_KEYS, exhausted_key
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, iter_records
from strandline_protocol.errors import DecodeError, ErrorCode

JOBS_PER_WRITE: Final = 500
"""The run shortens the list after this many jobs, which limits the jobs that are written twice if it is killed."""
_BYTES_PER_WRITE: Final = 512 << 10


class ExhaustedLists:
    """The brokers' lists for one group and one queue."""

    def __init__(self, connections: Connections, group: str, queue: str) -> None:
        apis = {ApiKey.METADATA, ApiKey.DESCRIBE_CONFIGS, ApiKey.INCREMENTAL_ALTER_CONFIGS}
        self._cluster = Cluster(connections, apis)
        self._group = group
        self._queue = queue

    async def read(self, partition_count: int) -> dict[int, list[Span]] | None:
        """Return the lists that are not empty, or None if the brokers keep no such lists. Raises RequestError."""
        lists: dict[int, list[Span]] = {}
        for first in range(0, partition_count, MAX_EXHAUSTED_KEYS):
            partitions = range(first, min(first + MAX_EXHAUSTED_KEYS, partition_count))
            texts = await retry(self._cluster, RETRIES, partial(self._read_texts, partitions))
            if not texts:
                return None
            lists |= {partition: exhausted.from_text(text) for partition, text in texts.items() if text}
        return lists

    async def _read_texts(self, partitions: range) -> dict[int, str]:
        keys = {exhausted_key(self._queue, partition): partition for partition in partitions}
        texts = {}
        for key, text in (await read_group_values(self._cluster, self._group, list(keys))).items():
            if text is None:
                raise RequestError(
                    self._cluster.side,
                    "a share coordinator is unavailable",
                    ErrorCode.COORDINATOR_NOT_AVAILABLE,
                )
            texts[keys[key]] = text
        return texts

    async def remove(self, partition: int, spans: Sequence[Span]) -> None:
        """Remove offsets from a partition's list. Without any, only check the permission. Raises CommandError."""
        key, text = exhausted_key(self._queue, partition), exhausted.to_text(exhausted.encode(spans))
        try:
            await retry(
                self._cluster, RETRIES, partial(subtract_group_value, self._cluster, self._group, key, text)
            )
        except RequestError as error:
            raise failure(f"update the dropped jobs of the group {self._group}", error) from None


class ExhaustedRun:
    """Writes the exhausted jobs of one queue again, and records the outcome in a report."""

    def __init__(
        self,
        lists: ExhaustedLists,
        source: Source,
        writer: JobWriter,
        report: Report,
        *,
        is_dry_run: bool,
        repeats_finished: bool,
    ) -> None:
        self._lists = lists
        self._source = source
        self._writer = writer
        self._report = report
        self._is_dry_run = is_dry_run
        self._repeats_finished = repeats_finished

    async def run(self, queue: str, spans_by_partition: Mapping[int, Sequence[Span]]) -> None:
        """Handle all spans. A span that cannot be read or written stays on the list, and ends its partition's turn."""
        for partition, spans in spans_by_partition.items():
            span = spans[0]
            try:
                if not self._is_dry_run:
                    # This finds a missing permission before any job is written.
                    await self._lists.remove(partition, ())
                snapshot = await self._source.take_snapshot(queue, [partition])
                for span in spans:
                    await self._requeue_span(snapshot, partition, span)
            except (CommandError, DecodeError) as error:
                self._add_finding(Outcome.BLOCKED, partition, span, str(error))

    async def _requeue_span(self, snapshot: Snapshot, partition: int, span: Span) -> None:
        state = snapshot.partitions[partition]
        offsets = range(max(span.first, state.extent.log_start), span.last + 1)
        if offsets.stop > state.extent.end:
            # After a truncation, the leader removes these offsets from the list when it next serves the group.
            raise CommandError("the queue ends before them; start a worker, and run the command again")
        if offsets and offsets.stop > state.stable_end:
            raise CommandError("an open transaction hides them; see: strandline transactions")
        if span.is_mixed and offsets and not self._repeats_finished:
            is_whole = len(offsets) == span.size and not await self._source.is_compacted(snapshot)
            if not is_whole or await self._has_more_jobs(snapshot, partition, offsets, span.records):
                message = (
                    f"only {span.records} of these jobs have failed, and the brokers no longer know which; "
                    "to write the finished ones again too, add --repeat-finished"
                )
                self._add_finding(Outcome.BLOCKED, partition, span, message)
                return
        job_count = 0
        async with aclosing(self._read_jobs(snapshot, partition, offsets)) as chunks:
            async for jobs in chunks:
                await self._finish_uninterrupted(partition, jobs)
                job_count += len(jobs)
        if job_count < span.records:
            lost = span._replace(records=span.records - job_count)
            message = f"the queue lacks {lost.records} of the jobs, which were deleted, compacted, truncated or aborted"
            self._add_finding(Outcome.GONE, partition, lost, message)
        if job_count < span.size and not self._is_dry_run:
            await self._lists.remove(partition, [span])

    async def _has_more_jobs(self, snapshot: Snapshot, partition: int, offsets: range, limit: int) -> bool:
        job_count = 0
        async with aclosing(self._read_jobs(snapshot, partition, offsets)) as chunks:
            async for jobs in chunks:
                job_count += len(jobs)
                if job_count > limit:
                    return True
        return False

    async def _read_jobs(
        self, snapshot: Snapshot, partition: int, offsets: range
    ) -> AsyncGenerator[list[Record]]:
        """Yield the committed records at these offsets, as many at a time as one write takes."""
        if not offsets:
            return
        jobs: list[Record] = []
        size_bytes = 0
        async with aclosing(self._source.read(snapshot, {partition: offsets})) as excerpts:
            async for excerpt in excerpts:
                records = (
                    record for _, batch in committed_batches(excerpt) for record in iter_records(batch)
                )
                for record in records:
                    if record.offset not in excerpt.offsets:
                        continue
                    jobs.append(record)
                    size_bytes += encoded_size(record)
                    if len(jobs) == JOBS_PER_WRITE or size_bytes >= _BYTES_PER_WRITE:
                        yield jobs
                        jobs, size_bytes = [], 0
        if jobs:
            yield jobs

    async def _finish_uninterrupted(self, partition: int, jobs: Sequence[Record]) -> None:
        """Run `_finish`. A cancellation waits for it, because the next run would otherwise repeat the jobs."""
        step = asyncio.create_task(self._finish(partition, jobs))
        try:
            await asyncio.shield(step)
        except asyncio.CancelledError:
            await step
            raise

    async def _finish(self, partition: int, jobs: Sequence[Record]) -> None:
        """Append jobs to the queue, and remove those that were written from the list, even if a later one fails."""
        if self._is_dry_run:
            self._report.requeued += len(jobs)
            return
        batch_sizes: list[int] = []
        try:
            await self._writer.write(partition, jobs, batch_sizes.append)
        finally:
            written = sum(batch_sizes)
            self._report.requeued += written
            if written:
                await self._lists.remove(partition, [Span(jobs[0].offset, jobs[written - 1].offset, written)])

    def _add_finding(self, outcome: Outcome, partition: int, span: Span, message: str) -> None:
        offsets = range(span.first, span.last + 1)
        self._report.add(Finding(outcome, partition, offsets, message, exhausted_jobs=span.records))
