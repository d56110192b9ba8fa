"""DescribeLogDirs (key 35), versions 1-4.

Differences from Kafka: a broker has a single log directory. Replicas that are pending deletion are omitted.

Version notes: v2 flexible, v3 top-level error code, v4 total and usable bytes (KIP-827).

Tools such as `kafka-log-dirs` use this request to learn how much disk space each replica takes, and how much is left. A
broker describes only its own replicas, so a tool sends the request to every broker.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import DESCRIBE_CLUSTER
from strandline_broker.api.context import BrokerApi, LogDir, Request
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.DESCRIBE_LOG_DIRS


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Describe this broker's log directory with the requested partitions, or with all of them."""
    denial = broker.access.denial(request.connection, DESCRIBE_CLUSTER)
    if denial is not None:
        return {"error_code": denial.code, "results": []}
    topics = request.body.topics
    # A null list of topics selects all replicas, whereas an empty list selects none.
    wanted: set[tuple[str, int]] | None = None
    if topics is not None:
        wanted = {(topic.topic, index) for topic in topics for index in topic.partitions}
    directories = await broker.describe_log_dirs()
    return {
        "error_code": ErrorCode.NONE,
        "results": [_directory_row(directory, wanted) for directory in directories],
    }


def _directory_row(directory: LogDir, wanted: set[tuple[str, int]] | None) -> dict[str, Any]:
    """Describe a directory. `wanted` selects replicas by topic name and partition index, and None selects all."""
    topics: defaultdict[str, list[dict[str, Any]]] = defaultdict(list)
    for replica in directory.replicas:
        if wanted is None or (replica.topic, replica.partition) in wanted:
            topics[replica.topic].append(
                {
                    "partition_index": replica.partition,
                    "partition_size": replica.size_bytes,
                    "offset_lag": replica.offset_lag,
                    # In Kafka, a future replica is a copy that is moving to another directory of the same broker.
                    "is_future_key": False,
                }
            )
    return {
        "error_code": directory.error,
        "log_dir": directory.path,
        "topics": [{"name": name, "partitions": partitions} for name, partitions in topics.items()],
        "total_bytes": directory.total_bytes,
        "usable_bytes": directory.usable_bytes,
    }
