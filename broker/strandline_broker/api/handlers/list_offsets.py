"""ListOffsets (key 2), versions 1-11.

Differences from Kafka: followers do not serve the debugging replica id -2, and only brokers see offsets beyond the high
watermark. A tiered partition may return LEADER_NOT_AVAILABLE (the leader has not loaded the manifest yet),
KAFKA_STORAGE_ERROR (the bucket cannot be read) or REQUEST_TIMED_OUT (the bucket is too slow). Clients retry all three.

Version notes: v2 isolation level, v4 leader epochs (KIP-320), v5 OFFSET_NOT_AVAILABLE (LEADER_NOT_AVAILABLE
before), v7 max timestamp (-3, KIP-734), v8 earliest local (-4, KIP-405), v9 latest tiered (-5, KIP-1005), v10
timeout (KIP-1075), v11 earliest pending upload (-6, KIP-1023).

A client sends this request to translate a time into an offset, for example to find out where to start reading. A negative
timestamp is not a time, but selects a position such as the start or the end of the log. `handle` chooses one of four paths:

| timestamps in the request | result for each partition | function |
|---|---|---|
| only positions, such as `LATEST` | an offset that is known in memory | `_immediate_row` |
| a time, or `MAX_TIMESTAMP` | an offset that is found in the records | `_look_up_in_records` |
| `COUNT_FROM` or lower | a count of records, a miss or a jump | `_count_records` |
| `COPY_SIZE` | the bytes that a new replica must copy | `_measure_copies` |

The last two are Strandline's own, and work only on the inter-broker listener. Group coordinators use the third to count the
records that a consumer has missed. A *miss* is a range of offsets that was deleted before the consumer read it.
`coordinator.offset_queries` defines the encoding, and `replica.copy_sizes` explains the fourth path.

An `OffsetAt` is the result for one partition: a timestamp, an offset and a leader epoch, each -1 if it does not apply.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Mapping
from typing import Any
from uuid import UUID

from strandline_broker.api.authorization import DESCRIBE_TOPIC
from strandline_broker.api.context import BrokerApi, PartitionHandle, Request
from strandline_broker.coordinator.offset_queries import COUNT_FROM, JUMP_AFTER, MISS_FROM
from strandline_broker.log.segments.lookup import OffsetAt
from strandline_broker.replica.copy_sizes import COPY_SIZE
from strandline_broker.replica.record_count import batch_limit
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.LIST_OFFSETS

# Special timestamps, which request a position in the log instead of a time.
LATEST = -1
EARLIEST = -2
MAX_TIMESTAMP = -3
EARLIEST_LOCAL = -4
LATEST_TIERED = -5
EARLIEST_PENDING_UPLOAD = -6

# The first API version that allows each special timestamp.
_MIN_VERSION = {
    LATEST: 1,
    EARLIEST: 1,
    MAX_TIMESTAMP: 7,
    EARLIEST_LOCAL: 8,
    LATEST_TIERED: 9,
    EARLIEST_PENDING_UPLOAD: 11,
}
_NO_VERSION = 1 << 15
"""Higher than any API version, so that an unknown special timestamp is never supported."""
_FIRST_WITH_OFFSET_NOT_AVAILABLE = 5
_CONSUMER = -1
"""The replica id of a client that is not a broker."""
_DEFAULT_TIMEOUT_MS = 30_000
"""Timeout of bucket lookups for requests without one (Kafka's `remote.list.offsets.request.timeout.ms`)."""
_MAX_CONCURRENT_LOOKUPS = 16
"""Most concurrent bucket lookups of one request."""
_READ_COMMITTED = 1
_NOT_FOUND: OffsetAt = (-1, -1, -1)

# How often a request names each topic and partition index. A partition that is named twice gets INVALID_REQUEST.
_Occurrences = Counter[tuple[str, int]]


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any] | Awaitable[Mapping[str, Any]]:
    """Return one offset per partition. The response is immediate unless a lookup has to read records."""
    topics = request.body.topics
    timestamps = [part.timestamp for topic in topics for part in topic.partitions]
    if request.connection.listener.internal:
        if any(timestamp <= COUNT_FROM for timestamp in timestamps):
            return _count_records(broker, request)
        if COPY_SIZE in timestamps:
            return _measure_copies(broker, request)
    occurrences = Counter((topic.name, part.partition_index) for topic in topics for part in topic.partitions)
    if any(_reads_records(timestamp) for timestamp in timestamps):
        return _look_up_in_records(broker, request, occurrences)
    topic_rows = []
    for topic in topics:
        rows = [_immediate_row(broker, request, topic.name, part, occurrences) for part in topic.partitions]
        topic_rows.append({"name": topic.name, "partitions": rows})
    return {"topics": topic_rows}


async def _count_records(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Count records, or find misses and jumps, for a group coordinator.

    Several groups may have committed different offsets in one partition, so this request may name a partition more than
    once. The result's `timestamp` field carries a count or an offset instead of a time.
    """
    max_batches = batch_limit(sum(len(topic.partitions) for topic in request.body.topics))
    topics = []
    for topic in request.body.topics:
        rows = []
        for part in topic.partitions:
            position, error = _NOT_FOUND, ErrorCode.NONE
            try:
                partition = broker.partition(topic.name, part.partition_index)
                # The timestamp encodes both the query and its offset. For example, `COUNT_FROM - 42` counts the records
                # from offset 42. The lowest range is tested first.
                if part.timestamp <= JUMP_AFTER:
                    result = await partition.count_jump(JUMP_AFTER - part.timestamp, max_batches)
                elif part.timestamp <= MISS_FROM:
                    result = partition.misses.first_from(MISS_FROM - part.timestamp)
                else:
                    result = await partition.count_records(COUNT_FROM - part.timestamp, max_batches)
                position = (*result, partition.leader_epoch)
            except KafkaError as failure:
                error = failure.code
            rows.append(_result_row(request, part, position, error))
            await asyncio.sleep(0)
        topics.append({"name": topic.name, "partitions": rows})
    return {"topics": topics}


async def _measure_copies(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Report to a follower how much its new replicas must copy. Each topic's name is its id in hexadecimal."""
    topics = []
    for topic in request.body.topics:
        rows = []
        for part in topic.partitions:
            position, error = _NOT_FOUND, ErrorCode.NONE
            try:
                byte_count, start_offset = await broker.copy_size(_topic_id(topic.name), part.partition_index)
                # The response's timestamp field carries the size.
                position = (byte_count, start_offset, -1)
            except KafkaError as failure:
                error = failure.code
            rows.append(_result_row(request, part, position, error))
            await asyncio.sleep(0)
        topics.append({"name": topic.name, "partitions": rows})
    return {"topics": topics}


def _topic_id(name: str) -> bytes:
    try:
        return UUID(hex=name).bytes
    except ValueError:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"{name!r} is not a topic id") from None


def latest_offset(partition: PartitionHandle) -> int:
    """Return the high watermark of a partition that this broker leads. Raises KafkaError(OFFSET_NOT_AVAILABLE)."""
    _check_high_watermark(partition)
    return partition.high_watermark


def _reads_records(timestamp: int) -> bool:
    """Return whether a lookup must search the records, on the disk or in the bucket, and may therefore be slow."""
    return timestamp >= 0 or timestamp == MAX_TIMESTAMP


async def _look_up_in_records(
    broker: BrokerApi, request: Request, occurrences: _Occurrences
) -> Mapping[str, Any]:
    """Look up offsets that require reading records, yielding to the event loop between partitions.

    A lookup can take a millisecond, and a request can have thousands. Lookups in the bucket run concurrently.
    """
    timeout_ms = request.milliseconds("timeout", _DEFAULT_TIMEOUT_MS)
    timeout_s = min(max(timeout_ms, 0), broker.config.request_timeout_max_ms) / 1000
    bucket_semaphore = asyncio.Semaphore(_MAX_CONCURRENT_LOOKUPS)
    topics = []
    async with asyncio.TaskGroup() as group:
        for topic in request.body.topics:
            tasks = []
            for part in topic.partitions:
                row = _searched_row(
                    broker, request, topic.name, part, occurrences, bucket_semaphore, timeout_s
                )
                tasks.append(group.create_task(row))
                await asyncio.sleep(0)
            topics.append((topic.name, tasks))
    return {
        "topics": [{"name": name, "partitions": [task.result() for task in tasks]} for name, tasks in topics]
    }


async def _searched_row(
    broker: BrokerApi,
    request: Request,
    topic: str,
    part: Any,
    occurrences: _Occurrences,
    bucket_semaphore: asyncio.Semaphore,
    timeout_s: float,
) -> dict[str, Any]:
    """Return one partition's row, and read records if its timestamp requires that."""
    if not _reads_records(part.timestamp):
        return _immediate_row(broker, request, topic, part, occurrences)
    position, error = _NOT_FOUND, ErrorCode.NONE
    try:
        partition = _validated_partition(broker, request, topic, part, occurrences)
        end = _visible_end(partition, request, part.timestamp)
        async with asyncio.timeout(timeout_s), bucket_semaphore:
            if part.timestamp == MAX_TIMESTAMP:
                match = await partition.max_timestamp(end)
            else:
                match = await partition.offset_for_timestamp(part.timestamp, end)
        if match is None:
            # A matching record may still be hidden by a stale high watermark, so "not found" needs a current one.
            _check_high_watermark(partition)
        else:
            position = match
    except KafkaError as rejection:
        error = rejection.code
    except TimeoutError:
        error = ErrorCode.REQUEST_TIMED_OUT
    return _result_row(request, part, position, error)


def _immediate_row(
    broker: BrokerApi, request: Request, topic: str, part: Any, occurrences: _Occurrences
) -> dict[str, Any]:
    """Return the row of a partition whose timestamp requires no records to be read."""
    position, error = _NOT_FOUND, ErrorCode.NONE
    try:
        partition = _validated_partition(broker, request, topic, part, occurrences)
        position = _resolve_position(
            partition, part.timestamp, _visible_end(partition, request, part.timestamp)
        )
    except KafkaError as rejection:
        error = rejection.code
    return _result_row(request, part, position, error)


def _validated_partition(
    broker: BrokerApi, request: Request, topic: str, part: Any, occurrences: _Occurrences
) -> PartitionHandle:
    """Authorize and validate one partition of the request, and return its handle. Raises KafkaError."""
    broker.access.check(request.connection, DESCRIBE_TOPIC, topic)
    if occurrences[topic, part.partition_index] > 1:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "the request names a partition twice")
    if part.timestamp < 0 and _MIN_VERSION.get(part.timestamp, _NO_VERSION) > request.version:
        raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"timestamp {part.timestamp} in v{request.version}")
    return broker.partition(topic, part.partition_index, getattr(part, "current_leader_epoch", -1))


def _result_row(request: Request, part: Any, position: OffsetAt, error: ErrorCode) -> dict[str, Any]:
    if error is ErrorCode.OFFSET_NOT_AVAILABLE and request.version < _FIRST_WITH_OFFSET_NOT_AVAILABLE:
        error = ErrorCode.LEADER_NOT_AVAILABLE
    timestamp, offset, leader_epoch = position
    return {
        "partition_index": part.partition_index,
        "error_code": error,
        "timestamp": timestamp,
        "offset": offset,
        "leader_epoch": leader_epoch,
    }


def _visible_end(partition: PartitionHandle, request: Request, timestamp: int) -> int:
    """Return the first offset that is hidden from the requester. Raises KafkaError(OFFSET_NOT_AVAILABLE).

    A broker sees the whole log. A consumer sees the records below the high watermark, or with read committed only those
    below the last stable offset, where the oldest open transaction begins.
    """
    if request.body.replica_id != _CONSUMER and request.connection.listener.internal:
        return partition.log_end_offset
    if getattr(request.body, "isolation_level", 0) == _READ_COMMITTED:
        # During a repair, a client would mistake the offset of the damage for the end of the partition.
        if partition.awaits_repair and (timestamp == LATEST or _reads_records(timestamp)):
            raise KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, "the leader is repairing damaged batches")
        return partition.last_stable_offset
    return partition.high_watermark


def _resolve_position(partition: PartitionHandle, timestamp: int, end: int) -> OffsetAt:
    """Resolve a special timestamp without reading records. `end` is the first offset that the requester may not see."""
    if timestamp == LATEST:
        _check_high_watermark(partition)
        return (-1, end, partition.leader_epoch)
    if timestamp == EARLIEST:
        offset = partition.earliest_offset
    elif timestamp == EARLIEST_LOCAL:
        offset = partition.local_log_start_offset
    elif timestamp == LATEST_TIERED:
        offset = partition.highest_tiered_offset
    else:
        assert timestamp == EARLIEST_PENDING_UPLOAD, "all other lookups read records"
        offset = partition.earliest_pending_upload_offset
    return (-1, offset, partition.epoch_at(offset)) if offset >= 0 else _NOT_FOUND


def _check_high_watermark(partition: PartitionHandle) -> None:
    """Raise OFFSET_NOT_AVAILABLE while a new leader's high watermark may be below what consumers have seen (KIP-207).

    A follower learns the high watermark with a delay. After its election, it could therefore report an end offset below one
    that the previous leader has reported. The risk ends when the high watermark reaches the start of the new leader's
    epoch.
    """
    if partition.leader_epoch_start_offset > partition.high_watermark:
        raise KafkaError(
            ErrorCode.OFFSET_NOT_AVAILABLE, "the high watermark lags the start of the leader's epoch"
        )
