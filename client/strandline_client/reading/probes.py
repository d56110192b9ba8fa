"""Tells a real gap in the offsets from a damaged offset, with small additional fetches (*probes*).

Compaction leaves gaps, but so does a flipped bit. In these examples, the log has the batches 4, 5, 6 and 7, and the offset
of batch 5 is damaged:

| it became | a fetch of 5 returns | the probe | finds |
|---|---|---|---|
| 1 | 6, 7, because the broker skips the batch | fetches 4 | 4, 1, which are out of order |
| 7 | 7, if the response ends there | fetches 7 | another batch, or 7, 6 |

The topic's `cleanup.policy` cannot decide this, because the topic may have been compacted earlier. A log without gaps
needs no probes, unless a reader starts inside the only batch of a response. All coroutines raise RequestError.

If a probe disagrees, the reader fetches its offset again. The same first batch then means damage, and another one means
that compaction or a repair has changed the log. Probes do not cover these cases:

1. An offset can move within a real gap.
2. A broker's search can skip a batch whose offset was lowered. No probe sees that batch if it is the first readable one
   in the log or, in Kafka, the first of its segment.
3. A probe does not see a neighbour that is over 16 MiB larger than the batch.
"""

import contextlib
import itertools
from typing import Final

from strandline_client.kafka.cluster import Cluster, TopicInfo
from strandline_client.kafka.errors import RequestError, check
from strandline_client.kafka.model import FetchPosition, Key
from strandline_client.kafka.requests.records import fetch_rows
from strandline_client.kafka.retry import Retries, RetryPolicy
from strandline_client.reading.batches import checked_headers
from strandline_protocol.batch import MAGIC, BatchHeader, crc_ok, iter_batches
from strandline_protocol.errors import DecodeError, ErrorCode

_WAIT_MS: Final = 1000
_RETRIES: Final = RetryPolicy(timeout_s=60.0, min_attempts=5, rarely_temporary={ErrorCode.NETWORK_EXCEPTION})
"""A throttled probe must outlast the quota's window. If it gave up, the repeated fetch would use up the quota again."""
_UNREADABLE: Final = (ErrorCode.OFFSET_OUT_OF_RANGE, ErrorCode.CORRUPT_MESSAGE, ErrorCode.KAFKA_STORAGE_ERROR)


class GapProber:
    """Examines the batches that a fetch from `position` has returned."""

    def __init__(self, cluster: Cluster, broker: int, position: FetchPosition) -> None:
        self._cluster = cluster
        self._broker = broker
        self._position = position
        self._damaged: set[BatchHeader] = set()
        """The probed batches with a wrong checksum."""

    async def confirms_last(self, last: BatchHeader) -> bool:
        """Return whether a batch is found at its own offset, and ends before its successor.

        A response ends with its segment, so the last batch of a segment has no successor.
        """
        for max_bytes in _size_limits(last):
            headers = await self._headers_from(last.last_offset, max_bytes)
            if last not in headers:
                return False
            successors = headers[headers.index(last) + 1 :]
            if successors:
                return successors[0].base_offset >= last.next_offset
        return True

    async def confirms_first(self, first: BatchHeader, log_start: int) -> bool:
        """Return whether the batches that precede the response's first batch are in order, and end before that batch."""
        try:
            headers = await self._headers_around(first, log_start)
        except RequestError as error:
            if error.code not in _UNREADABLE:
                raise
            headers = []  # Lost records must not block a reader that starts after them.
        offset = self._position.offset
        earlier = list(
            itertools.takewhile(lambda header: header != first and header.next_offset <= offset, headers)
        )
        if any(left.next_offset > right.base_offset for left, right in itertools.pairwise([*earlier, first])):
            return False
        is_after_gap = first.base_offset > offset
        if is_after_gap and earlier and earlier[-1] in self._damaged:
            return False  # The missing offsets may belong to the damaged batch.
        is_adjacent = len(earlier) < len(headers) and headers[len(earlier)] == first
        # Otherwise a segment ends between them, or the broker has just hidden or repaired a batch that it had skipped.
        return is_adjacent or await self.still_begins_with(first)

    async def still_begins_with(self, first: BatchHeader) -> bool:
        """Return whether a second fetch returns the same first batch. Compaction or a repair may have replaced it."""
        return first in await self._headers_from(self._position.offset, 1)

    async def _headers_around(self, first: BatchHeader, log_start: int) -> list[BatchHeader]:
        """Fetch from before a batch, and if possible up to that batch. The result is empty if no batch precedes it."""
        offset = await self._offset_before(first, log_start)
        if offset < log_start:
            return []
        for max_bytes in _size_limits(first):
            headers = await self._headers_from(offset, max_bytes)
            if first in headers:
                break
        return headers

    async def _offset_before(self, first: BatchHeader, log_start: int) -> int:
        """Return the highest offset whose fetch begins with an earlier batch, or an offset below the log start.

        That is the offset before the fetched one, unless the reader has started inside the batch or inside a gap. The
        search doubles its step until it meets an earlier batch, and then bisects.
        """
        before, within, step = log_start - 1, self._position.offset, 1
        while before + 1 < within:
            offset = max(within - step, (before + within) // 2)
            headers = await self._headers_from(offset, 1)
            if headers[:1] != [first]:
                before = offset
            elif offset >= first.base_offset:
                within = first.base_offset
            else:
                within = offset
                step *= 2
        return before

    async def _headers_from(self, offset: int, max_bytes: int) -> list[BatchHeader]:
        records = await _fetch_unverified(
            self._cluster, self._broker, self._position._replace(offset=offset), max_bytes
        )
        headers = []
        with contextlib.suppress(DecodeError):  # A damaged length hides all later batches.
            for start, header in iter_batches(records):
                if not crc_ok(memoryview(records)[start : start + header.size]):
                    self._damaged.add(header)
                if header.magic == MAGIC:
                    headers.append(header)
        return headers


def _size_limits(batch: BatchHeader) -> list[int]:
    """Return the rising size limits with which probes try to get a batch and its neighbour into one response."""
    return [2 * batch.size + extra_bytes for extra_bytes in (64 << 10, 1 << 20, 16 << 20)]


async def read_batch(cluster: Cluster, topic: TopicInfo, key: Key, offset: int) -> bytes | None:
    """Return the first batch that ends after `offset`, for a comparison, or None if it is damaged or not in format v2."""
    leader = cluster.leader(key)
    # A broker returns the first batch even if it exceeds the size limit, so a limit of one byte requests one batch.
    records = await _fetch_unverified(
        cluster, leader.broker, FetchPosition(key, topic.id, leader.epoch, offset), 1
    )
    start = 0
    with contextlib.suppress(DecodeError):
        for header in checked_headers(memoryview(records)):
            if header.next_offset > offset:
                return bytes(records[start : start + header.size])
            start += header.size
    return None


async def _fetch_unverified(cluster: Cluster, broker: int, position: FetchPosition, max_bytes: int) -> bytes:
    """Return records that are known to exist. A response can be empty while the leader reads its bucket, or throttles."""
    retries = Retries(_RETRIES, cluster.connections.rng)
    while True:
        rows = await fetch_rows(cluster, broker, [position], max_bytes, _WAIT_MS)
        for row in rows.values():
            check(cluster.side, row)
            if row.records:
                return bytes(row.records)
        code = ErrorCode.NETWORK_EXCEPTION if rows else ErrorCode.THROTTLING_QUOTA_EXCEEDED
        message = f"the leader returns no records at offset {position.offset}"
        await retries.pause(RequestError(cluster.side, message, code))
