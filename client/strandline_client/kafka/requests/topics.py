"""Creates topics, deletes their oldest records, and reads their sizes."""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from strandline_client.kafka.errors import ResponseError, check
from strandline_client.kafka.model import Key
from strandline_client.kafka.requests import ADMIN_TIMEOUT_MS, ADMIN_TIMEOUT_S
from strandline_client.kafka.requests.partition_rows import by_topic, indexes_by_topic, rows_of
from strandline_protocol.apis import ApiKey

if TYPE_CHECKING:
    from strandline_client.kafka.cluster import Cluster


async def create_topic(
    cluster: Cluster,
    name: str,
    partitions: int,
    settings: Mapping[str, str],
    *,
    validate_only: bool = False,
) -> None:
    """Create a topic with the cluster's default replication factor."""
    topic = {
        "name": name,
        "num_partitions": partitions,
        "replication_factor": -1,
        "configs": [{"name": key, "value": value} for key, value in settings.items()],
    }
    body = {"topics": [topic], "timeout": ADMIN_TIMEOUT_MS, "validate_only": validate_only}
    response = await cluster.send(ApiKey.CREATE_TOPICS, body, None, ADMIN_TIMEOUT_S)
    for result in response.topics:
        check(cluster.side, result)


async def delete_records(
    cluster: Cluster, leader: int, offsets: Mapping[Key, int], timeout_ms: int
) -> dict[Key, int | ResponseError]:
    """Delete the records below an offset in some partitions of one leader. Return each new log start, or the error."""
    topics = by_topic((key, {"offset": offset}) for key, offset in offsets.items())
    response = await cluster.send(ApiKey.DELETE_RECORDS, {"topics": topics, "timeout": timeout_ms}, leader)
    return {
        key: ResponseError(cluster.side, row) if row.error_code else row.low_watermark
        for key, row in rows_of(response.topics).items()
    }


async def read_sizes(cluster: Cluster, broker: int, keys: Iterable[Key]) -> dict[Key, int]:
    """Return the bytes of partitions on a broker's volume. That needs the permission Describe on the cluster."""
    topics = indexes_by_topic(keys, "topic", "partitions")
    response = await cluster.send(ApiKey.DESCRIBE_LOG_DIRS, {"topics": topics}, broker)
    sizes: dict[Key, int] = {}
    for directory in response.results:
        sizes |= {key: row.partition_size for key, row in rows_of(directory.topics).items()}
    return sizes
