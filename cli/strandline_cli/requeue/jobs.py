"""Reads a failed record from its original topic, so that `strandline groups requeue` can write it there again.

A complete letter has a copy of the job. Other letters give little more than the job's partition and offset, and
`JobReader` fetches the job from there.

That offset may have another record by now, because the queue was created again or its log was truncated. A record
therefore counts as the job only if it agrees with the evidence in the letter.
"""

from bisect import bisect_right
from contextlib import aclosing
from typing import Final, NamedTuple

from strandline_broker.share.letters import own_headers, topic_id_text
from strandline_cli.requeue.letters import Letter
from strandline_client.errors import CommandError
from strandline_client.reading import gaps
from strandline_client.reading.committed import committed_batches
from strandline_client.reading.gaps import Cause, MissingRecordsError
from strandline_client.reading.source import Excerpt, Snapshot, Source
from strandline_protocol.batch import BatchHeader, Record, iter_batches, iter_records
from strandline_protocol.errors import DecodeError

FETCH_BYTES: Final = 256 << 10
"""The size of a read from the queue. Failed jobs may be far apart, so larger reads would mostly be wasted."""
_MAX_CACHED_BYTES: Final = 32 << 20
"""The cached reads of all partitions are dropped when they exceed this size together."""
_GONE_REASONS: Final = {
    Cause.DELETED: "it was deleted by retention or DeleteRecords",
    Cause.COMPACTED: "it was compacted, or left out by a restore or a mirror",
    Cause.TRUNCATED: "the log was truncated by an unclean election or a restore",
}
"""Why a job is gone, by the cause of the gap at its offset. Each text follows the word "because" in a message."""


class JobGoneError(Exception):
    """The queue will never return the job. The text is the reason."""


class _DecodedBatch(NamedTuple):
    """A decoded batch of the queue."""

    partition: int
    header: BatchHeader
    records: dict[int, Record]
    """The batch's records, by offset."""


class _Fetched(NamedTuple):
    """The result of one read from a partition of the queue."""

    excerpt: Excerpt
    batches: list[tuple[BatchHeader, memoryview]]
    """The committed batches of the excerpt, in order."""


class JobReader:
    """Reads single jobs. It keeps the last read of each partition, because consecutive letters often name nearby jobs.

    It first accesses a partition when a letter needs it, so complete letters need no permission to read the queue.
    """

    def __init__(self, source: Source, queue: str) -> None:
        self._source = source
        self._queue = queue
        self._snapshots: dict[int, Snapshot] = {}
        """The topic id and the offsets of each partition, as of the first letter that needed the partition."""
        self._fetched: dict[int, _Fetched] = {}
        """The last read from each partition."""
        self._last_batch: _DecodedBatch | None = None
        """The batch that was decoded last. The next job is often in the same batch."""

    async def read(self, letter: Letter, partition_count: int) -> Record:
        """Return the job that a letter names. `partition_count` is the queue's current number of partitions.

        Raises JobGoneError if the job is permanently lost, so that the caller can continue with the next letter. Raises
        CommandError if a later attempt may succeed, so that the caller stops at this letter.
        """
        if letter.partition >= partition_count:
            raise JobGoneError("the queue has no such partition")
        if letter.partition not in self._snapshots:
            self._snapshots[letter.partition] = await self._source.take_snapshot(
                self._queue, [letter.partition]
            )
        snapshot = self._snapshots[letter.partition]
        if letter.origin is not None and letter.origin.topic_id != topic_id_text(snapshot.topic_id):
            raise JobGoneError("it was in another topic of this name")
        try:
            fetched = await self._fetch_or_reuse(snapshot, letter)
            batch = self._decode_batch_at(fetched, letter.offset)
        except DecodeError as error:
            raise CommandError(f"{self._queue}-{letter.partition}: {error}; see: strandline status") from None
        except MissingRecordsError as error:
            # Unavailable records may return, and a gap at other offsets proves nothing about this job.
            if error.gap.cause is Cause.UNAVAILABLE or letter.offset not in error.gap.offsets:
                raise
            raise JobGoneError(_GONE_REASONS[error.gap.cause]) from None
        job = batch.records.get(letter.offset)
        if job is None:
            raise JobGoneError(_GONE_REASONS[Cause.COMPACTED])
        _check_identity(letter, batch.header, job)
        return job._replace(headers=own_headers(job.headers))

    async def _fetch_or_reuse(self, snapshot: Snapshot, letter: Letter) -> _Fetched:
        """Return batches that cover the letter's offset. Raises CommandError and DecodeError."""
        partition, offset = letter.partition, letter.offset
        cached = self._fetched.get(partition)
        if cached is not None and offset in cached.excerpt.offsets:
            return cached
        state = snapshot.partitions[partition]
        gap = gaps.first_gap(range(offset, offset + 1), state.extent)
        if gap is not None:
            raise MissingRecordsError(self._queue, partition, gap, "find the cause with: strandline status")
        if offset >= state.stable_end:
            raise CommandError(
                f"an open transaction hides offset {offset} of {self._queue}-{partition}; "
                "see: strandline transactions"
            )
        async with aclosing(
            self._source.read(snapshot, {partition: range(offset, state.stable_end)})
        ) as excerpts:
            excerpt = await anext(excerpts)
        cached_bytes = sum(len(fetched.excerpt.data) for fetched in self._fetched.values())
        if cached_bytes > _MAX_CACHED_BYTES:
            self._fetched.clear()
        self._fetched[partition] = _Fetched(excerpt, list(committed_batches(excerpt)))
        return self._fetched[partition]

    def _decode_batch_at(self, fetched: _Fetched, offset: int) -> _DecodedBatch:
        """Return the committed batch that spans an offset. Raises JobGoneError and DecodeError."""
        last, partition = self._last_batch, fetched.excerpt.partition
        if last is not None and last.partition == partition and _spans(last.header, offset):
            return last
        index = bisect_right(fetched.batches, offset, key=lambda batch: batch[0].next_offset)
        if index < len(fetched.batches):
            header, data = fetched.batches[index]
            if _spans(header, offset):
                self._last_batch = _DecodedBatch(
                    partition, header, {record.offset: record for record in iter_records(data)}
                )
                return self._last_batch
        # No committed batch has the offset. The other batches of the excerpt show why.
        if any(_spans(header, offset) for _, header in iter_batches(fetched.excerpt.data)):
            raise JobGoneError("its offset has an aborted record or a transaction marker")
        raise JobGoneError(_GONE_REASONS[Cause.COMPACTED])


def _spans(header: BatchHeader, offset: int) -> bool:
    return header.base_offset <= offset < header.next_offset


def _check_identity(letter: Letter, header: BatchHeader, job: Record) -> None:
    """Raise JobGoneError if the record at the letter's offset may be another one than the job that failed.

    The check uses the best evidence that the letter has:

    1. A leader epoch. A batch of a later epoch was written after the job failed, so it has replaced the job.
    2. The job's key and value, which must be equal.
    3. Otherwise only the letter's timestamp. A job is not expected to be newer than the letter that reports its failure.
    """
    if letter.origin is not None:
        if header.leader_epoch > letter.origin.leader_epoch:
            raise JobGoneError(_GONE_REASONS[Cause.TRUNCATED])
    elif letter.lacks_only_headers:
        if (job.key, job.value) != (letter.payload.key, letter.payload.value):
            raise JobGoneError("its offset now has another record")
    elif job.timestamp > letter.payload.timestamp:
        raise JobGoneError("the record at its offset is newer than the letter")
