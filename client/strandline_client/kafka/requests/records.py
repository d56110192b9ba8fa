"""The Fetch request. Its batches are unverified, so features read through `reading.fetch` instead."""

from collections.abc import Collection
from typing import TYPE_CHECKING, Any, Final

from strandline_client.kafka.errors import RequestError, check
from strandline_client.kafka.model import FetchPosition, Key
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from strandline_client.kafka.cluster import Cluster

_FETCH_TIMEOUT_S: Final = 30.0
_VERSIONS_BY_NAME: Final = range(13)
"""The versions of Fetch that identify topics by name. Later versions use topic ids."""


def position_at(cluster: Cluster, key: Key, offset: int) -> FetchPosition:
    """Return a position with the topic id and the leader epoch of the cluster's last metadata."""
    return FetchPosition(key, cluster.require_topic(key[0]).id, cluster.leader(key).epoch, offset)


async def fetch_rows(
    cluster: Cluster,
    broker: int,
    positions: Collection[FetchPosition],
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
    versions = None if all_have_ids else _VERSIONS_BY_NAME
    response = await cluster.send(ApiKey.FETCH, body, broker, _FETCH_TIMEOUT_S, versions=versions)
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
