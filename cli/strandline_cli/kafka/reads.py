"""Reads offsets and record batches from the leaders of partitions, for mirrors and exports.

The functions send ListOffsets and Fetch requests through a `TopicRouter`, whose metadata tells where the leaders are.
They do not retry, so after an error the caller refreshes the metadata and calls again. A function that queries many
leaders returns a RequestError in place of the result of each partition that failed, so that one unavailable broker does
not hold up the other partitions. `result_of` raises such an error.

A partition's offsets are available in two forms:

- Its *readable range* runs from the earliest to the latest offset of ListOffsets (`list_ranges`).
- Its *extent* adds the log start that a fetch reports (`list_extents`). The log start is normally the earliest offset.
  If it is lower, the records in between were not deleted, but the broker cannot read them (see `reading.gaps`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple, TypeVar

from strandline_broker.errors import ErrorCode
from strandline_broker.wire.apis import ApiKey
from strandline_cli.kafka.errors import RequestError, check, error_of
from strandline_cli.kafka.model import Extent, Key
from strandline_cli.kafka.router import by_topic
from strandline_cli.kafka.topic_router import TopicRouter

T = TypeVar("T")
# ListOffsets accepts these two values instead of a time, for the first readable offset and for the end of a partition.
EARLIEST: Final = -2
LATEST: Final = -1
MAX_OFFSET: Final = (1 << 63) - 1
"""The largest offset in the protocol. As the offset for a time, it means "after all existing records"."""
_FETCH_TIMEOUT_S: Final = 30.0
_LAST_FETCH_BY_NAME: Final = 12
"""The last version of Fetch that identifies topics by name. Later versions use topic ids."""
_EXTENTS_PER_FETCH: Final = 500
"""The most partitions in one fetch of `read_extents`."""


def by_leader(cluster: TopicRouter, keys: Iterable[Key]) -> dict[int, list[Key]]:
    """Group partitions by the id of their leader."""
    keys_by_leader: dict[int, list[Key]] = {}
    for key in keys:
        keys_by_leader.setdefault(cluster.leader(key).broker, []).append(key)
    return keys_by_leader


def rows_of(topics: Iterable[Any]) -> dict[Key, Any]:
    """Return the entries of a response by topic name and partition index, given the response's list of topics."""
    return {(topic.name, row.partition_index): row for topic in topics for row in topic.partitions}


async def list_offsets(
    cluster: TopicRouter, keys: Iterable[Key], which: int, *, committed: bool = False
) -> dict[Key, int | RequestError]:
    """Return an offset or an error for each partition. All leaders are queried at once, and nothing is raised.

    `which` is `EARLIEST`, `LATEST`, or a time in milliseconds since 1970. A time selects the first record that is not
    older, or `MAX_OFFSET` if all records are older. With `committed`, a partition ends before its oldest open
    transaction.
    """
    results: dict[Key, int | RequestError] = {}

    async def request(broker: int, led_keys: list[Key]) -> None:
        topics = by_topic(
            (key, {"current_leader_epoch": cluster.leader(key).epoch, "timestamp": which}) for key in led_keys
        )
        body = {"replica_id": -1, "isolation_level": int(committed), "topics": topics}
        try:
            response = await cluster.send(ApiKey.LIST_OFFSETS, body, broker)
        except RequestError as error:
            results.update(dict.fromkeys(led_keys, error))
            return
        rows = rows_of(response.topics)
        for key in led_keys:
            results[key] = _offset_of(cluster.side, rows.get(key), is_time_query=which >= 0)

    await asyncio.gather(
        *(request(broker, led_keys) for broker, led_keys in by_leader(cluster, keys).items())
    )
    return results


def _offset_of(side: str, row: Any, *, is_time_query: bool) -> int | RequestError:
    """Interpret a partition of a ListOffsets response. `row` is None if the response lacks the partition."""
    if row is None:
        return RequestError(side, "the leader reports no offset")
    if row.error_code:
        return error_of(side, row)
    offset: int = row.offset
    if offset >= 0:
        return offset
    if is_time_query:
        return MAX_OFFSET  # All records are older than the time.
    return RequestError(side, "the leader reports no offset")


async def list_offset(cluster: TopicRouter, key: Key, which: int, *, committed: bool = False) -> int:
    """Return the `EARLIEST` or `LATEST` offset of one partition."""
    return result_of((await list_offsets(cluster, [key], which, committed=committed))[key])


async def list_ranges(cluster: TopicRouter, keys: Collection[Key]) -> dict[Key, range | RequestError]:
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


class Position(NamedTuple):
    """The offset from which to fetch a partition.

    The leader rejects the fetch if the topic id or the leader epoch is not its own. The caller thereby notices that the
    topic was created again, or that the leader has changed.
    """

    key: Key
    topic_id: bytes
    leader_epoch: int
    offset: int


async def fetch(
    cluster: TopicRouter,
    broker: int,
    positions: Collection[Position],
    max_bytes: int,
    wait_ms: int,
    *,
    committed: bool = False,
) -> dict[Key, Any]:
    """Send one Fetch request to a broker, and return the response's entry for each partition, with undecoded batches.

    The broker fills the response in the order of `positions`, up to `max_bytes`, but returns at least one batch even if
    that is larger. If no partition has records, it waits up to `wait_ms` for some. With `committed`, the batches end at
    the last stable offset, and each entry lists its aborted transactions.

    An error of the whole request raises RequestError. The caller checks the error code of each entry.
    """
    # Each partition may fill an equal share of the response, and at least a quarter of it.
    partition_max_bytes = max(max_bytes // len(positions), max_bytes // 4, 1)
    names_by_id = {position.topic_id: position.key[0] for position in positions}
    topics: dict[str, dict[str, Any]] = {}
    for (name, index), topic_id, epoch, offset in positions:
        if name not in topics:
            topics[name] = {"topic": name, "topic_id": topic_id, "partitions": []}
        topics[name]["partitions"].append(
            {
                "partition": index,
                "current_leader_epoch": epoch,
                "fetch_offset": offset,
                "partition_max_bytes": partition_max_bytes,
            }
        )
    body = {
        "replica_id": -1,  # The sender is a consumer, and not a follower.
        "max_wait": wait_ms,
        "min_bytes": 1,
        "max_bytes": max_bytes,
        "isolation_level": int(committed),
        "session_epoch": -1,  # No fetch session is used, so each request lists all its partitions.
        "topics": list(topics.values()),
    }
    # Kafka offers the versions with topic ids even if its topics have none. It then reports ids that consist of zero
    # bytes, and such a topic can be fetched only by name.
    all_have_ids = all(any(topic_id) for topic_id in names_by_id)
    max_version = None if all_have_ids else _LAST_FETCH_BY_NAME
    response = await cluster.send(ApiKey.FETCH, body, broker, _FETCH_TIMEOUT_S, max_version=max_version)
    check(cluster.side, response)
    rows = {}
    for topic in response.responses:
        # Depending on its version, the response has the topic's name or its id.
        name = getattr(topic, "topic", None) or names_by_id.get(topic.topic_id and topic.topic_id.bytes, "")
        if name not in topics:
            raise RequestError(
                cluster.side, "the leader responds for another topic", ErrorCode.UNKNOWN_TOPIC_ID
            )
        rows.update({(name, row.partition_index): row for row in topic.partitions})
    return rows


async def read_extents(
    cluster: TopicRouter, readable: Mapping[Key, range]
) -> dict[Key, Extent | RequestError]:
    """Return an extent or an error for each partition, given its readable range from `list_ranges`. Nothing is raised.

    Only a successful fetch reports the true log start, so this fetches from each partition and needs the permission
    Read.
    """
    extents: dict[Key, Extent | RequestError] = {}

    async def request(broker: int, keys: list[Key]) -> None:
        positions = []
        for key in keys:
            topic = cluster.topics.get(key[0])
            if topic is None:
                raise RequestError(
                    cluster.side, "the topic was deleted", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                )
            positions.append(Position(key, topic.id, cluster.leader(key).epoch, readable[key].stop))
        # Only the log start in the response matters, so the fetch begins at the end and does not wait.
        rows = await fetch(cluster, broker, positions, 1, 0)
        for key in keys:
            row = rows.get(key)
            if row is None:
                # A broker that throttles a fetch because of a quota responds without partitions.
                message = "the broker throttles this client"
                extents[key] = RequestError(cluster.side, message, ErrorCode.THROTTLING_QUOTA_EXCEEDED)
            elif row.error_code:
                extents[key] = error_of(cluster.side, row)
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
        *(request_all(broker, led_keys) for broker, led_keys in by_leader(cluster, readable).items())
    )
    return extents


async def list_extents(cluster: TopicRouter, keys: Collection[Key]) -> dict[Key, Extent | RequestError]:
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


def result_of(result: T | RequestError) -> T:
    """Return one partition's result, or raise its error."""
    if isinstance(result, RequestError):
        raise result
    return result
