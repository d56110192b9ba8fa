"""DeleteRecords (key 21), versions 0-2.

Differences from Kafka: the response is sent when the new log start offset is durable on every live replica and, for a
tiered partition, in the bucket. The request times out while the bucket is unavailable. The broker waits for at least one
second, even if the client's timeout is shorter. Topics that `Cluster.spec.kafkaAdmin` protects return POLICY_VIOLATION.
A mirrored topic accepts the request until its promotion, even if its `cleanup.policy` is only `compact`.

Version notes: v2 flexible.

For each partition, the client names an offset, and the leader deletes the records before it by advancing the log start
offset. The response has the partition's *low watermark*, which is the lowest log start offset among its live replicas. All
partitions of a request are handled concurrently, and succeed or fail independently.
"""

import asyncio
from collections.abc import Mapping
from typing import Any

from strandline_broker.api import topics
from strandline_broker.api.authorization import DELETE_TOPIC
from strandline_broker.api.changes import unreachable
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.topics import find_topic, is_internal
from strandline_cluster.stores.store import Unavailable
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.DELETE_RECORDS

_HIGH_WATERMARK = -1
"""The offset with which a client deletes all records below the high watermark."""
_NO_LOW_WATERMARK = -1
"""The low watermark in the row of a partition that has an error."""
_MIN_TIMEOUT_MS = 1000
_MAX_CONCURRENCY = 16
"""Most policy checks of one request that run at the same time, because each may read the cluster store."""


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Advance log start offsets and return the low watermarks."""
    timeout_ms = min(request.timeout_ms, broker.config.request_timeout_max_ms)
    timeout_s = max(timeout_ms, _MIN_TIMEOUT_MS) / 1000
    semaphore = asyncio.Semaphore(_MAX_CONCURRENCY)

    async def delete_from(topic: Any, row: dict[str, Any]) -> None:
        """Delete the records of one topic's partitions, and put their results into the topic's `row` of the response."""
        async with semaphore:
            error = await _policy_error(broker, topic.name)
        deletions = (
            _delete(broker, topic.name, requested, timeout_s, error) for requested in topic.partitions
        )
        row["partitions"] = await asyncio.gather(*deletions)

    rows, allowed = [], []
    for topic in request.body.topics:
        row = {"name": topic.name}
        rows.append(row)
        denial = broker.access.denial(request.connection, DELETE_TOPIC, topic.name)
        if denial is None:
            allowed.append((topic, row))
        else:
            row["partitions"] = [
                _row(requested, _NO_LOW_WATERMARK, denial.code) for requested in topic.partitions
            ]
    # The topics are handled concurrently. If one topic waited for another, `_HIGH_WATERMARK` would also delete the
    # records that were produced during that wait.
    await asyncio.gather(*(delete_from(topic, row) for topic, row in allowed))
    return {"topics": rows}


async def _policy_error(broker: BrokerApi, topic: str) -> KafkaError | None:
    """Return the error if the policy `kafkaAdmin` does not let clients delete records of this topic, or None.

    The policy can depend on who created the topic, which only the Topic object in the cluster store tells. That read is
    skipped if clients may change every topic. It is also skipped for an unknown topic, which gets its error later.
    """
    view = broker.view
    if topics.may_change_all(view) or view.topic_by_name(topic) is None:
        return None
    try:
        topics.check_change(view, await find_topic(broker.store, view.cluster_name, topic))
    except Unavailable as error:
        return unreachable(error)
    except KafkaError as rejection:
        return rejection
    return None


async def _delete(
    broker: BrokerApi, topic: str, requested: Any, timeout_s: float, rejection: KafkaError | None
) -> dict[str, Any]:
    """Delete the records of one partition, and return its row. `rejection` is the `_policy_error` of its topic."""
    try:
        if is_internal(topic):
            raise KafkaError(
                ErrorCode.INVALID_TOPIC_EXCEPTION, f"cannot delete records of internal topic {topic}"
            )
        partition = broker.partition(topic, requested.partition_index)
        # The policy's error is raised only now, so that an internal topic, an unknown partition or a wrong leader is
        # reported first.
        if rejection is not None:
            raise rejection
        offset = partition.high_watermark if requested.offset == _HIGH_WATERMARK else requested.offset
        if offset < 0:
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, f"offset {offset} is not valid")
        async with asyncio.timeout(timeout_s):
            low_watermark = await partition.delete_records(offset)
    except KafkaError as error:
        return _row(requested, _NO_LOW_WATERMARK, error.code)
    except TimeoutError:
        return _row(requested, _NO_LOW_WATERMARK, ErrorCode.REQUEST_TIMED_OUT)
    return _row(requested, low_watermark, ErrorCode.NONE)


def _row(requested: Any, low_watermark: int, error: ErrorCode) -> dict[str, Any]:
    return {"partition_index": requested.partition_index, "low_watermark": low_watermark, "error_code": error}
