"""The ListOffsets and Fetch requests of the copier and of exports. They raise RequestError, and do not retry."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from typing import Any, Final, NamedTuple

from strandline_broker.errors import ErrorCode
from strandline_broker.wire.apis import ApiKey
from strandline_cli.client.protocol.errors import RequestError, check, error_of
from strandline_cli.client.protocol.router import Key, by_topic
from strandline_cli.client.protocol.topic_router import TopicRouter

EARLIEST: Final = -2
LATEST: Final = -1
MAX_OFFSET: Final = (1 << 63) - 1
_FETCH_TIMEOUT_S: Final = 30.0
_LAST_FETCH_BY_NAME: Final = 12


def by_leader(cluster: TopicRouter, keys: Iterable[Key]) -> dict[int, list[Key]]:
    """Group partitions by the id of their leader."""
    found: dict[int, list[Key]] = {}
    for key in keys:
        found.setdefault(cluster.leader(key).broker, []).append(key)
    return found


def rows_of(topics: Iterable[Any]) -> dict[Key, Any]:
    """Return the partitions of a response."""
    return {(topic.name, row.partition_index): row for topic in topics for row in topic.partitions}


async def list_offsets(
    cluster: TopicRouter, keys: Iterable[Key], which: int, *, committed: bool = False
) -> dict[Key, int | RequestError]:
    """Return each partition's offset or error. This function does not raise.

    `which` is `EARLIEST`, `LATEST` or a time. The offset for a time is `MAX_OFFSET` if all records are older.
    """
    found: dict[Key, int | RequestError] = {}

    async def request(entry: tuple[int, list[Key]]) -> None:
        broker, led = entry
        topics = by_topic(
            (key, {"current_leader_epoch": cluster.leader(key).epoch, "timestamp": which}) for key in led
        )
        body = {"replica_id": -1, "isolation_level": int(committed), "topics": topics}
        try:
            rows = rows_of((await cluster.send(ApiKey.LIST_OFFSETS, body, broker)).topics)
        except RequestError as error:
            found.update(dict.fromkeys(led, error))
            return
        for key in led:
            row = rows.get(key)
            if row is not None and row.error_code:
                found[key] = error_of(cluster.side, row)
            elif row is not None and row.offset < 0 <= which:
                found[key] = MAX_OFFSET
            elif row is None or row.offset < 0:
                found[key] = RequestError(cluster.side, "the leader reports no offset")
            else:
                found[key] = row.offset

    await asyncio.gather(*map(request, by_leader(cluster, keys).items()))
    return found


async def list_offset(cluster: TopicRouter, key: Key, which: int, *, committed: bool = False) -> int:
    """Return the `EARLIEST` or `LATEST` offset of one partition."""
    found = (await list_offsets(cluster, [key], which, committed=committed))[key]
    if isinstance(found, RequestError):
        raise found
    return found


async def list_ranges(cluster: TopicRouter, keys: Collection[Key]) -> dict[Key, range | RequestError]:
    """Return each partition's readable offsets, or its error. This function does not raise."""
    starts, ends = await list_offsets(cluster, keys, EARLIEST), await list_offsets(cluster, keys, LATEST)
    ranges: dict[Key, range | RequestError] = {}
    for key in keys:
        start, end = starts[key], ends[key]
        if isinstance(start, RequestError):
            ranges[key] = start
        else:
            ranges[key] = end if isinstance(end, RequestError) else range(start, end)
    return ranges


class Position(NamedTuple):
    """Where to fetch. The leader rejects the fetch unless it has this topic id and epoch."""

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
    """Fetch raw batches. Earlier positions are served first, with at least one batch.

    With `committed`, the batches end at the last stable offset, and each row lists its aborted transactions.
    """
    share = max(max_bytes // len(positions), max_bytes // 4)
    names = {position.topic_id: position.key[0] for position in positions}
    topics: dict[str, dict[str, Any]] = {}
    for (name, index), topic_id, epoch, offset in positions:
        topics.setdefault(name, {"topic": name, "topic_id": topic_id, "partitions": []})["partitions"].append(
            {
                "partition": index,
                "current_leader_epoch": epoch,
                "fetch_offset": offset,
                "partition_max_bytes": max(share, 1),
            }
        )
    body = {
        "replica_id": -1,
        "max_wait": wait_ms,
        "min_bytes": 1,
        "max_bytes": max_bytes,
        "isolation_level": int(committed),
        "session_epoch": -1,
        "topics": list(topics.values()),
    }
    # Kafka offers the versions with topic ids even if its topics have none.
    max_version = None if all(map(any, names)) else _LAST_FETCH_BY_NAME
    response = await cluster.send(ApiKey.FETCH, body, broker, _FETCH_TIMEOUT_S, max_version=max_version)
    check(cluster.side, response)
    found = {}
    for topic in response.responses:
        name = getattr(topic, "topic", None) or names.get(topic.topic_id and topic.topic_id.bytes, "")
        if name not in topics:
            raise RequestError(
                cluster.side, "the leader responds for another topic", ErrorCode.UNKNOWN_TOPIC_ID
            )
        found.update({(name, row.partition_index): row for row in topic.partitions})
    return found
