"""Fetches batches that a reader can trust. Every feature that reads records from brokers uses these functions.

Each partition gets one of four results: `Batches`, `Empty`, `Damaged` or `Failed`. A failed fetch is not retried, because
each reader has its own policy for that.
"""

import asyncio
from collections.abc import Collection, Container, Mapping, Sequence
from typing import Any, Final, NamedTuple

from strandline_client.kafka.cluster import Cluster, for_each
from strandline_client.kafka.errors import RequestError, check
from strandline_client.kafka.model import FetchPosition, Key
from strandline_client.kafka.requests.records import fetch_rows, position_at
from strandline_client.reading.batches import IntactBatches, LogOffsets, intact_batches
from strandline_client.reading.probes import GapProber
from strandline_client.reading.source import Abort
from strandline_protocol.errors import DecodeError, ErrorCode
from strandline_protocol.primitives import Buffer

ROUND_BYTES: Final = 8 << 20
"""The bytes that one round requests. They are divided evenly among its leaders."""
_LEADERS_PER_ROUND: Final = 8
_PARTITIONS_PER_FETCH: Final = 256
_BACKLOG_WAIT_MS: Final = 500
"""How long a fetch waits for records that are known to exist. The leader may have to read them from its bucket."""


class Batches(NamedTuple):
    """Whole batches with correct checksums and confirmed offsets, including markers and aborted batches."""

    data: memoryview
    offsets: range
    """From the fetched offset to the end of the last batch. The first batch may begin earlier, or after a gap."""
    aborts: Sequence[Abort]
    log: LogOffsets


class Empty(NamedTuple):
    """The response has no batch. That never means that the offsets have no records."""

    log: LogOffsets | None
    """None if the response omits the partition, as when a quota throttles the client."""


class Damaged(NamedTuple):
    """The next batch is unusable. The reader must keep fetching its offset, so that the broker repairs it."""

    error: RequestError
    cause: DecodeError
    log: LogOffsets


class Failed(NamedTuple):
    """The request has failed, as a whole or for this partition."""

    error: RequestError


Fetched = Batches | Empty | Damaged | Failed


async def fetch_from(
    cluster: Cluster,
    broker: int,
    positions: Collection[FetchPosition],
    max_bytes: int,
    *,
    has_backlog: bool,
    committed: bool = False,
) -> dict[Key, Fetched]:
    """Fetch from one leader, and return a result for each position, in their order. Nothing is raised.

    `has_backlog` means that records are known to exist, so the leader may take time to load them. With `committed`, the
    batches end at the last stable offset, and come with their aborted transactions.
    """
    wait_ms = _BACKLOG_WAIT_MS if has_backlog else 0
    try:
        rows = await fetch_rows(cluster, broker, positions, max_bytes, wait_ms, committed=committed)
    except RequestError as error:
        return {position.key: Failed(error) for position in positions}
    results: dict[Key, Fetched] = {position.key: Empty(None) for position in positions}

    async def examine(position: FetchPosition) -> None:
        try:
            results[position.key] = await _examine(cluster, broker, position, rows[position.key])
        except RequestError as error:
            results[position.key] = Failed(error)

    await for_each((position for position in positions if position.key in rows), examine)
    return results


async def fetch_one(
    cluster: Cluster, key: Key, offset: int, max_bytes: int, *, has_backlog: bool = True
) -> Fetched:
    """Like `fetch_from`, for one partition. Raises RequestError if the cluster's last metadata lacks the topic."""
    positions = [position_at(cluster, key, offset)]
    results = await fetch_from(
        cluster, cluster.leader(key).broker, positions, max_bytes, has_backlog=has_backlog
    )
    return results[key]


async def fetch_round(
    cluster: Cluster,
    topic: str,
    offsets: Mapping[int, int],
    lagging: Container[int],
    round_bytes: int = ROUND_BYTES,
) -> list[dict[int, Fetched]]:
    """Fetch committed batches from several leaders at once, and return each leader's results by partition.

    `lagging` has the partitions with a backlog. The first partitions of `offsets` are served first, and those beyond the
    limits of a round get no result. The caller therefore moves a partition to the end when it has been served.
    """
    keys_by_leader = cluster.by_leader((topic, number) for number in offsets)
    leaders = list(keys_by_leader)[:_LEADERS_PER_ROUND]

    async def fetch_leader(broker: int) -> dict[int, Fetched]:
        numbers = [number for _, number in keys_by_leader[broker][:_PARTITIONS_PER_FETCH]]
        positions = [position_at(cluster, (topic, number), offsets[number]) for number in numbers]
        has_backlog = any(number in lagging for number in numbers)
        results = await fetch_from(
            cluster, broker, positions, round_bytes // len(leaders), has_backlog=has_backlog, committed=True
        )
        return {number: result for (_, number), result in results.items()}

    return await asyncio.gather(*map(fetch_leader, leaders))


async def _examine(cluster: Cluster, broker: int, position: FetchPosition, row: Any) -> Fetched:
    """Return the result for a partition's entry in a Fetch response. Raises RequestError."""
    check(cluster.side, row)
    offset = position.offset
    log = LogOffsets(row.log_start_offset, row.last_stable_offset, row.high_watermark)
    try:
        batches = await _confirmed_batches(
            GapProber(cluster, broker, position), row.records or b"", offset, log
        )
    except DecodeError as cause:
        message = f"the batch at offset {offset} is unreadable ({cause})"
        return Damaged(RequestError(cluster.side, message, ErrorCode.CORRUPT_MESSAGE), cause, log)
    if batches is None or batches.last.next_offset <= offset:
        return Empty(log)
    if offset < min(batches.first.base_offset, log.log_start):
        raise RequestError(cluster.side, f"offset {offset} was deleted", ErrorCode.OFFSET_OUT_OF_RANGE)
    aborts = [Abort(abort.first_offset, abort.producer_id) for abort in row.aborted_transactions or ()]
    return Batches(batches.data, range(offset, batches.last.next_offset), aborts, log)


async def _confirmed_batches(
    prober: GapProber, records: Buffer, offset: int, log: LogOffsets
) -> IntactBatches | None:
    """Return the intact batches whose offsets fit their neighbours. Raises DecodeError and RequestError."""
    batches = intact_batches(records, offset, log)
    if batches is None:
        return None
    first, last = batches.first, batches.last
    is_first_confirmed = batches.surely_begin_at(offset) or await prober.confirms_first(first, log.log_start)
    if is_first_confirmed:
        if not batches.is_last_in_doubt or await prober.confirms_last(last):
            return batches
        if last != first:
            # The next fetch begins with the last batch, and reports it.
            return intact_batches(batches.data[: -last.size], offset, log)
    if await prober.still_begins_with(first):
        raise DecodeError("its offset does not fit the neighbouring batches")
    return None
