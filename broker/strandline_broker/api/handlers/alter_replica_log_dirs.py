"""AlterReplicaLogDirs (key 34), versions 1-2.

Differences from Kafka: a broker has a single log directory, so replicas never move. Naming the current directory succeeds,
and any other returns LOG_DIR_NOT_FOUND. A replica that does not exist yet returns REPLICA_NOT_AVAILABLE, as in Kafka, but
the directory is not remembered.

Version notes: v2 flexible.

In Kafka, this request moves replicas between the disks of one broker. Here it changes nothing, and only reports whether
each replica is already in the requested directory. A reassignment plan that names the current directories therefore works.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import ALTER_CLUSTER
from strandline_broker.api.context import BrokerApi, LogDir, Request
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.ALTER_REPLICA_LOG_DIRS


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Return a result for each named replica. If a replica is named twice, the later directory determines it."""
    # The response has no top-level error code, so a denial is reported for each partition below.
    denial = broker.access.denial(request.connection, ALTER_CLUSTER)
    directories = {directory.path: directory for directory in await broker.describe_log_dirs()}
    results: defaultdict[str, dict[int, ErrorCode]] = defaultdict(dict)
    for requested in request.body.dirs:
        directory = directories.get(requested.path)
        directory_error = ErrorCode.LOG_DIR_NOT_FOUND if directory is None else directory.error
        replicas = _replicas_in(directory)
        for topic in requested.topics:
            for index in topic.partitions:
                if denial is not None:
                    code = denial.code
                elif directory_error is not ErrorCode.NONE:
                    code = directory_error
                elif (topic.name, index) not in replicas:
                    code = ErrorCode.REPLICA_NOT_AVAILABLE
                else:
                    code = ErrorCode.NONE
                results[topic.name][index] = code
    return {"results": [_topic_row(name, partitions) for name, partitions in results.items()]}


def _replicas_in(directory: LogDir | None) -> set[tuple[str, int]]:
    """Return the topic name and partition index of each replica in a directory."""
    if directory is None:
        return set()
    return {(replica.topic, replica.partition) for replica in directory.replicas}


def _topic_row(name: str, partitions: Mapping[int, ErrorCode]) -> dict[str, Any]:
    rows = [{"partition_index": index, "error_code": error} for index, error in partitions.items()]
    return {"topic_name": name, "partitions": rows}
