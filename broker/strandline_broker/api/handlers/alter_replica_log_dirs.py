"""AlterReplicaLogDirs (key 34), versions 1-2.

Differences from Kafka: a broker has a single log directory, so replicas never move. Naming the current directory succeeds,
and any other returns LOG_DIR_NOT_FOUND. A replica that does not exist yet returns REPLICA_NOT_AVAILABLE, as in Kafka, but
the directory is not remembered.

Version notes: v2 flexible.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import ALTER_CLUSTER
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.errors import ErrorCode
from strandline_broker.wire.apis import ApiKey

KEY = ApiKey.ALTER_REPLICA_LOG_DIRS


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Return a result for each named replica. If a replica is named twice, the later directory determines it."""
    denial = broker.access.denial(request.connection, ALTER_CLUSTER)
    directories = {directory.path: directory for directory in await broker.describe_log_dirs()}
    results: defaultdict[str, dict[int, ErrorCode]] = defaultdict(dict)
    for wanted in request.body.dirs:
        directory = directories.get(wanted.path)
        error = ErrorCode.LOG_DIR_NOT_FOUND if directory is None else directory.error
        replicas = (
            {(replica.topic, replica.partition) for replica in directory.replicas} if directory else set()
        )
        for topic in wanted.topics:
            for index in topic.partitions:
                here = error is not ErrorCode.NONE or (topic.name, index) in replicas
                found = error if here else ErrorCode.REPLICA_NOT_AVAILABLE
                results[topic.name][index] = found if denial is None else denial.code
    return {"results": [_row(name, partitions) for name, partitions in results.items()]}


def _row(name: str, partitions: Mapping[int, ErrorCode]) -> dict[str, Any]:
    rows = [{"partition_index": index, "error_code": error} for index, error in partitions.items()]
    return {"topic_name": name, "partitions": rows}
