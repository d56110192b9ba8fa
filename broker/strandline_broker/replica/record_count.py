"""Counts the records that a consumer has yet to receive, for the lag of consumer groups.

The distance between two offsets overstates that number. It includes transaction markers, aborted records and offsets
that compaction has removed. For example, if offsets 0 to 2 are a committed transaction and offset 3 is its marker, a
consumer that has read everything may commit offset 3. The log ends at 4, so the consumer would seem to lag forever.

The partition's leader therefore adds up the record counts in the batch headers, without decoding any record. A count
reads a limited number of headers, so its result also says at which offset it stopped.
"""

from collections import defaultdict
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.log.disk.cold_reads import ColdRead
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.replica.remote import RemoteError, RemoteLog
from strandline_protocol.batch import BatchHeader, iter_batches
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from strandline_broker.log.log import Log
    from strandline_broker.log.state.transactions import AbortedTransaction
    from strandline_broker.replica.tier import PartitionTier

_SHARED_BATCH_BUDGET: Final = 20_000
"""The number of batch headers that the counts for one request or one lag measurement share. See `batch_limit`."""
_MAX_BATCHES: Final = 2_000
"""The most batch headers that a single count reads."""
_MAX_PLAIN_BATCHES: Final = 16
"""After this many batches in a row without a transaction, the rest of an uncompacted log is assumed to have none."""
_MAX_REMOTE_OFFSETS: Final = 1_000
"""The bucket is read only for a consumer that is at most this far before the local log."""
_REMOTE_BYTES: Final = 256 << 10
"""The size of the single read with which a count examines records in the bucket."""
_COLD_BYTES: Final = 1 << 20
"""Once a count has covered this many bytes, it stops at a batch outside the page cache instead of waiting for the disk."""


class RecordCount(NamedTuple):
    """A consumer receives `records` records between its offset and `end`. Offsets from `end` on were not examined."""

    records: int
    end: int


def batch_limit(count: int) -> int:
    """Return the batch limit for each of `count` calls of `count_records`, which share a fixed amount of work."""
    return min(max(_SHARED_BATCH_BUDGET // max(count, 1), 2), _MAX_BATCHES)


async def count_records(
    log: Log, tier: PartitionTier | None, start: int, stable_offset: int, max_batches: int
) -> RecordCount:
    """Count the records that a `read_committed` consumer receives from `start` on, up to the last stable offset.

    The count may stop early, at the latest after `max_batches` batches, so the caller must check `RecordCount.end`.
    `tier` gives access to records that are only in the bucket. With None, only the local log is read. Raises
    KafkaError.
    """
    try:
        if tier is not None and tier.holds(start):
            if log.start_offset - start > _MAX_REMOTE_OFFSETS:
                return RecordCount(0, start)  # no offset was examined
            return await _count_remote(tier.loaded(), start, max_batches)
        return await log.when_cached(lambda: _count_local(log, start, stable_offset, max_batches))
    except (CorruptBatch, DecodeError, OSError, RemoteError) as error:
        raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(error)) from error


async def estimate_records(log: Log, offsets: range, stable_offset: int, max_batches: int) -> int:
    """Return an upper limit for the records at these offsets. An offset that is not examined counts as a record.

    This reads only the volume, and does not fail.
    """
    start, stop = max(offsets.start, log.start_offset), min(offsets.stop, stable_offset)
    try:
        count = await count_records(log, None, start, stop, max_batches)
    except KafkaError:
        return len(offsets)
    examined = len(range(start, min(count.end, stop)))
    unexamined = len(offsets) - examined
    return unexamined + min(count.records, examined)


async def _count_remote(remote: RemoteLog, start: int, max_batches: int) -> RecordCount:
    data, aborted = await remote.read_with_aborts(start, _REMOTE_BYTES)
    headers = [header for _, header in islice(iter_batches(data), max_batches)]
    records = _visible_records(headers, start, aborted)
    return RecordCount(records, headers[-1].next_offset if headers else start)


def _count_local(log: Log, start: int, stable_offset: int, max_batches: int) -> RecordCount:
    """Count in the local log. Raises ColdRead if the caller must first load headers from the disk."""
    if start >= stable_offset:
        return RecordCount(0, start)
    headers: list[BatchHeader] = []
    end = stable_offset
    plain_in_a_row = 0  # see `_MAX_PLAIN_BATCHES`
    try:
        for header in _headers(log, start):
            if header.base_offset >= stable_offset:
                break
            headers.append(header)
            is_plain = not header.is_transactional and not log.config.compact
            plain_in_a_row = plain_in_a_row + 1 if is_plain else 0
            if len(headers) >= max_batches or plain_in_a_row >= _MAX_PLAIN_BATCHES:
                end = header.next_offset
                break
    except ColdRead:
        if sum(header.size for header in headers) < _COLD_BYTES:
            raise  # `Log.when_cached` loads the pages and starts the count again
        end = headers[-1].next_offset
    has_transactions = any(header.is_transactional for header in headers)
    aborted = log.aborted_transactions(start, end) if has_transactions else ()
    return RecordCount(_visible_records(headers, start, aborted), end)


def _headers(log: Log, start: int) -> Iterator[BatchHeader]:
    for segment in islice(log.segments, log.segment_of(start), None):
        for _, header in segment.headers(segment.position_of(start)):
            yield header


def _visible_records(
    headers: Iterable[BatchHeader], start: int, aborted: Sequence[AbortedTransaction]
) -> int:
    """Count the records from `start` on in these batches, except for markers and aborted records."""
    # Each producer's aborted transactions, with the oldest last, so that the loop can pop those that it has passed.
    aborts_by_producer: dict[int, list[AbortedTransaction]] = defaultdict(list)
    for transaction in reversed(aborted):
        aborts_by_producer[transaction.producer_id].append(transaction)
    records = 0
    for header in headers:
        aborts = aborts_by_producer[header.producer_id]
        while aborts and aborts[-1].last_offset < header.base_offset:
            aborts.pop()  # that transaction ended before this batch
        if header.is_control:
            continue
        if header.is_transactional and aborts and aborts[-1].first_offset <= header.base_offset:
            continue  # the batch belongs to an aborted transaction
        # `start` may lie inside the first batch.
        records += max(0, min(header.record_count, header.next_offset - start))
    return records
