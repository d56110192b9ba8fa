"""Reads offsets from the leaders of partitions, which the cluster's last metadata names.

A partition's offsets are available in two forms:

- Its *readable range* runs from the earliest to the latest offset of ListOffsets (`list_ranges`).
- Its *extent* adds the log start that a fetch reports (`list_extents`). The log start is normally the earliest offset.
  If it is lower, the records in between were not deleted, but the broker cannot read them (see `reading.gaps`).
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_client.kafka.errors import RequestError, ResponseError, check, result_of
from strandline_client.kafka.model import EpochEnd, Extent, Key
from strandline_client.kafka.requests.partition_rows import by_topic, rows_of
from strandline_client.kafka.requests.records import fetch_rows, position_at
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from strandline_client.kafka.cluster import Cluster

# ListOffsets accepts these two values instead of a time, for the first readable offset and for the end of a partition.
EARLIEST: Final = -2
LATEST: Final = -1
MAX_OFFSET: Final = (1 << 63) - 1
"""The largest offset in the protocol. As the offset for a time, it means "after all existing records"."""
_EXTENTS_PER_FETCH: Final = 500
"""The most partitions in one fetch of `read_extents`."""


class ListedOffset(NamedTuple):
    """An offset, with its record's timestamp if it was searched by time."""

    offset: int
    timestamp_ms: int


async def list_offsets_at(
    cluster: Cluster, broker: int, keys: Collection[Key], which: int, *, committed: bool = False
) -> dict[Key, ListedOffset | RequestError]:
    """Like `list_offsets`, for the partitions of one leader. An error of the whole request is raised."""
    topics = by_topic(
        (key, {"current_leader_epoch": cluster.leader(key).epoch, "timestamp": which}) for key in keys
    )
    body = {"replica_id": -1, "isolation_level": int(committed), "topics": topics}
    response = await cluster.send(ApiKey.LIST_OFFSETS, body, broker)
    no_offset = RequestError(cluster.side, "the leader reports no offset")
    results: dict[Key, ListedOffset | RequestError] = dict.fromkeys(keys, no_offset)
    for key, row in rows_of(response.topics).items():
        if row.error_code:
            results[key] = ResponseError(cluster.side, row)
        elif row.offset >= 0:
            results[key] = ListedOffset(row.offset, row.timestamp)
        elif which >= 0:
            results[key] = ListedOffset(MAX_OFFSET, row.timestamp)  # All records are older than the time.
    return results


async def list_offsets(
    cluster: Cluster, keys: Iterable[Key], which: int, *, committed: bool = False
) -> dict[Key, int | RequestError]:
    """Return an offset or an error for each partition. All leaders are queried at once, and nothing is raised.

    `which` is `EARLIEST`, `LATEST`, or a time in milliseconds since 1970. A time selects the first record that is not
    older, or `MAX_OFFSET` if all records are older. With `committed`, a partition ends before its oldest open
    transaction.
    """
    results: dict[Key, int | RequestError] = {}

    async def request(broker: int, led_keys: list[Key]) -> None:
        try:
            listed = await list_offsets_at(cluster, broker, led_keys, which, committed=committed)
        except RequestError as error:
            listed = dict.fromkeys(led_keys, error)
        for key, result in listed.items():
            results[key] = result if isinstance(result, RequestError) else result.offset

    await asyncio.gather(*(request(broker, led_keys) for broker, led_keys in cluster.by_leader(keys).items()))
    return results


async def list_offset(cluster: Cluster, key: Key, which: int, *, committed: bool = False) -> int:
    """Return the `EARLIEST` or `LATEST` offset of one partition."""
    return result_of((await list_offsets(cluster, [key], which, committed=committed))[key])


async def list_ranges(cluster: Cluster, keys: Collection[Key]) -> dict[Key, range | RequestError]:
    """Return each partition's readable offsets, or its error. This function does not raise."""
    starts = await list_offsets(cluster, keys, EARLIEST)
    ends = await list_offsets(cluster, keys, LATEST)
    ranges: dict[Key, range | RequestError] = {}
    for key in keys:
        start, end = starts[key], ends[key]
        if isinstance(start, RequestError):
            ranges[key] = start
        elif isinstance(end, RequestError):
            ranges[key] = end
        else:
            ranges[key] = range(start, end)
    return ranges


async def read_extents(cluster: Cluster, readable: Mapping[Key, range]) -> dict[Key, Extent | RequestError]:
    """Return an extent or an error for each partition, given its readable range from `list_ranges`. Nothing is raised.

    Only a successful fetch reports the true log start, so this fetches from each partition and needs the permission
    Read.
    """
    extents: dict[Key, Extent | RequestError] = {}

    async def request(broker: int, keys: list[Key]) -> None:
        positions = [position_at(cluster, key, readable[key].stop) for key in keys]
        # Only the log start in the response matters, so the fetch begins at the end and does not wait.
        rows = await fetch_rows(cluster, broker, positions, 1, 0)
        for key in keys:
            row = rows.get(key)
            if row is None:
                # A broker that throttles a fetch because of a quota responds without partitions.
                message = "the broker throttles this client"
                extents[key] = RequestError(cluster.side, message, ErrorCode.THROTTLING_QUOTA_EXCEEDED)
            elif row.error_code:
                extents[key] = ResponseError(cluster.side, row)
            else:
                log_start = row.log_start_offset if row.log_start_offset >= 0 else readable[key].start
                extents[key] = Extent(log_start, readable[key].start, readable[key].stop)

    async def request_all(broker: int, led_keys: list[Key]) -> None:
        for start in range(0, len(led_keys), _EXTENTS_PER_FETCH):
            try:
                await request(broker, led_keys[start : start + _EXTENTS_PER_FETCH])
            except RequestError as error:
                extents.update(dict.fromkeys(led_keys[start:], error))
                return

    await asyncio.gather(
        *(request_all(broker, led_keys) for broker, led_keys in cluster.by_leader(readable).items())
    )
    return extents


async def list_extents(cluster: Cluster, keys: Collection[Key]) -> dict[Key, Extent | RequestError]:
    """Return an extent or an error for each partition. Nothing is raised.

    If a partition is readable from offset 0, its log start must be 0 too. Only the other partitions need a fetch.
    """
    extents: dict[Key, Extent | RequestError] = {}
    needs_fetch: dict[Key, range] = {}
    for key, readable in (await list_ranges(cluster, keys)).items():
        if isinstance(readable, RequestError):
            extents[key] = readable
        elif readable.start == 0:
            extents[key] = Extent(0, 0, readable.stop)
        else:
            needs_fetch[key] = readable
    return extents | await read_extents(cluster, needs_fetch)


async def read_epoch_end(cluster: Cluster, key: Key, epoch: int) -> EpochEnd:
    """Return the partition's newest leader epoch up to `epoch`, and where that epoch ends."""
    topic_name, index = key
    leader = cluster.leader(key)
    query = {
        "partition": index,
        "current_leader_epoch": leader.epoch,
        "leader_epoch": min(epoch, leader.epoch),
    }
    request = {"replica_id": -1, "topics": [{"topic": topic_name, "partitions": [query]}]}
    response = await cluster.send(ApiKey.OFFSET_FOR_LEADER_EPOCH, request, leader.broker)
    for topic in response.topics:
        for partition in topic.partitions:
            check(cluster.side, partition)
            return EpochEnd(partition.leader_epoch, partition.end_offset)
    raise RequestError(cluster.side, "the leader reports no epoch", ErrorCode.UNKNOWN_LEADER_EPOCH)
