"""Queries the leaders of many partitions for offsets, whether a leader is this broker or another one.

A group's coordinator stores committed offsets, but only a partition's leader knows which records exist. The coordinator
therefore queries the leaders to find out how many records a group has yet to read or has missed. Missed records are in a
jump or a *miss*, which is a range of deleted offsets that a consumer passed after OFFSET_OUT_OF_RANGE.

A query has the form of a row in ListOffsets. Three ranges of timestamps are Strandline's own, for brokers only:

| timestamp | `timestamp` of the result | `offset` of the result |
|---|---|---|
| `COUNT_FROM - offset` | the number of records from that offset (`replica.record_count`) | where the count stopped |
| `MISS_FROM - offset` | the start of the first miss from that offset (`replica.misses`), or -1 | the end of the miss |
| `JUMP_AFTER - offset` | the number of records in the jump after the miss that starts there, or -1 | the end of the jump |

The offset to start from is encoded in the timestamp. For example, `COUNT_FROM - 42` counts the records from offset 42.
"""

import asyncio
import itertools
import logging
from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from strandline_broker.coordinator.broker_link import BrokerLink
from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_broker.replica.record_count import batch_limit
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.table import PartitionTable
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

# Kafka's special timestamps, which request the end and the start of a partition.
LATEST: Final = -1
EARLIEST: Final = -2
# The upper ends of the three ranges in the module's table. Each range extends down to the next one.
COUNT_FROM: Final = -1000
MISS_FROM: Final = -(1 << 62)
JUMP_AFTER: Final = MISS_FROM - (1 << 61)
MAX_QUERIED_OFFSET: Final = MISS_FROM - JUMP_AFTER - 1
"""The highest offset that all ranges can express. Clients can commit higher ones."""
# How long `OffsetQueries.run` waits for one batch of queries before it treats the leader as unavailable.
TIMEOUT_S: Final = 2.0
_HIGH_WATERMARK_TIMEOUT_S: Final = 5.0
_QUERIES_PER_REQUEST: Final = 250
_VERSION: Final = 7


class Query(NamedTuple):
    """A row of a ListOffsets request."""

    topic: str
    partition: int
    timestamp: int


class Result(NamedTuple):
    """A row of a ListOffsets response without an error."""

    timestamp: int
    offset: int


class ResponseRow(NamedTuple):
    """A row of a ListOffsets response. `timestamp` and `offset` are valid only if there is no error."""

    topic: str
    partition: int
    error_code: ErrorCode
    timestamp: int
    offset: int


class OffsetQueries:
    """Sends queries over one connection to each leader."""

    def __init__(
        self,
        own_id: int,
        view: ClusterView,
        replicas: PartitionTable,
        connect: Callable[[int], Awaitable[PeerConnection]],
    ) -> None:
        self._own_id = own_id
        self._view = view
        self._replicas = replicas
        self._connect = connect
        self._links: dict[int, BrokerLink] = {}

    async def run(self, queries: Iterable[Query], unavailable: set[int]) -> dict[Query, Result]:
        """Return the results of queries of one kind. Failed queries are omitted.

        Leaders in `unavailable` are not queried, and leaders that do not respond are added to it.
        """
        by_leader: dict[int, list[Query]] = defaultdict(list)
        for query in sorted(set(queries)):
            state = self._view.partition(query.topic, query.partition)
            if state is not None and state.leader >= 0 and state.leader not in unavailable:
                by_leader[state.leader].append(query)
        results: dict[Query, Result] = {}

        async def run_at(leader: int) -> None:
            try:
                await self._run_in_batches(leader, by_leader[leader], results)
            except (PeerError, TimeoutError) as error:
                unavailable.add(leader)
                logger.debug("broker %d did not list its offsets: %r", leader, error)

        await asyncio.gather(*map(run_at, by_leader))
        return results

    async def _run_in_batches(
        self, leader: int, queries: Sequence[Query], results: dict[Query, Result]
    ) -> None:
        """Add the results of one leader to `results`. Those of earlier batches remain if a later batch fails."""
        for start in range(0, len(queries), _QUERIES_PER_REQUEST):
            batch = queries[start : start + _QUERIES_PER_REQUEST]
            async with asyncio.timeout(TIMEOUT_S):
                if leader == self._own_id:
                    results.update(await self._run_here(batch))
                else:
                    results.update(await self._send(leader, batch))
            await asyncio.sleep(0)

    async def high_watermarks(
        self, leader: int, partitions: Mapping[str, Sequence[int]]
    ) -> dict[tuple[str, int], tuple[ErrorCode, int]]:
        """Query another broker, and return an error code and the high watermark by topic name and partition.

        The partitions must be distinct. If the broker does not respond, each gets LEADER_NOT_AVAILABLE.
        """
        queries = []
        for topic, indexes in partitions.items():
            queries += [Query(topic, index, LATEST) for index in indexes]
        try:
            async with asyncio.timeout(_HIGH_WATERMARK_TIMEOUT_S):
                rows = await list_offsets(self._link_to(leader), queries)
        except PeerError, TimeoutError:
            return {(query.topic, query.partition): (ErrorCode.LEADER_NOT_AVAILABLE, -1) for query in queries}
        return {(row.topic, row.partition): (row.error_code, row.offset) for row in rows}

    def _link_to(self, leader: int) -> BrokerLink:
        return self._links.setdefault(leader, BrokerLink(leader, self._connect))

    async def _send(self, leader: int, queries: Sequence[Query]) -> dict[Query, Result]:
        rows = await list_offsets(self._link_to(leader), queries)
        return {
            query: Result(row.timestamp, row.offset)
            for query, row in zip(queries, rows, strict=False)
            if not row.error_code
        }

    async def _run_here(self, queries: Sequence[Query]) -> dict[Query, Result]:
        results = {}
        for query in queries:
            try:
                partition = self._replicas.partition(query.topic, query.partition)
                partition.check_leader()
                results[query] = await _look_up(partition, query.timestamp, batch_limit(len(queries)))
            except KafkaError as error:
                logger.debug("cannot list the offsets of %s-%d: %r", query.topic, query.partition, error)
        return results

    def close(self) -> None:
        """Close the connections."""
        for link in self._links.values():
            link.close()


async def _look_up(partition: Partition, timestamp: int, max_batches: int) -> Result:
    """Run one query in a partition that this broker leads. The ranges of timestamps are tested from the lowest up."""
    if timestamp <= JUMP_AFTER:
        return Result(*await partition.count_jump(JUMP_AFTER - timestamp, max_batches))
    if timestamp <= MISS_FROM:
        return Result(*partition.misses.first_from(MISS_FROM - timestamp))
    if timestamp <= COUNT_FROM:
        count = await partition.count_records(COUNT_FROM - timestamp, max_batches)
        await asyncio.sleep(0)
        return Result(*count)
    return Result(-1, partition.earliest_offset if timestamp == EARLIEST else partition.high_watermark)


async def list_offsets(link: BrokerLink, queries: Iterable[Query]) -> list[ResponseRow]:
    """Send one request, and return the rows of its response. The caller sets the timeout. Raises PeerError."""
    response = await link.request(ApiKey.LIST_OFFSETS, _VERSION, request_body(queries))
    return [
        ResponseRow(topic.name, row.partition_index, ErrorCode(row.error_code), row.timestamp, row.offset)
        for topic in response.topics
        for row in topic.partitions
    ]


def request_body(queries: Iterable[tuple[str, int, int]]) -> dict[str, Any]:
    """Return a ListOffsets request that has the queries in their order."""
    topics = []
    for topic, rows in itertools.groupby(queries, key=lambda query: query[0]):
        partitions = [
            {"partition_index": index, "current_leader_epoch": -1, "timestamp": timestamp}
            for _, index, timestamp in rows
        ]
        topics.append({"name": topic, "partitions": partitions})
    return {"replica_id": -1, "isolation_level": 0, "topics": topics}
