"""DeleteTopics (key 20), versions 1-6.

Differences from Kafka: the response is sent when the topic is hidden from clients. Its records are purged after the Topic's
`deletionGracePeriod`; until then the topic can be restored. A Topic that the operator rejected has no partitions, but can
be deleted by name. Internal topics, and topics that `Cluster.spec.kafkaAdmin` protects, return POLICY_VIOLATION.

Version notes: v5 error messages and THROTTLING_QUOTA_EXCEEDED (KIP-599), v6 topic ids.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from strandline_broker.api.authorization import DELETE_ON_CLUSTER, DELETE_TOPIC, DESCRIBE_TOPIC
from strandline_broker.api.client_quotas import FIRST_STRICT_VERSION
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.topic_changes import delete_topic, delete_unserved_topic
from strandline_broker.api.topics import read_topic
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.wire.apis import ApiKey
from strandline_cluster.model import TOPIC
from strandline_cluster.store import StoreError

if TYPE_CHECKING:
    from strandline_broker.net.connection import Connection

KEY = ApiKey.DELETE_TOPICS

MAX_TOPICS = 5_000
"""Most topics that one request may delete."""
_MAX_CONCURRENCY = 16


class _TopicRef(NamedTuple):
    name: str | None
    topic_id: UUID | None


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Delete each topic independently."""
    timeout_s = min(max(request.timeout_ms, 0), broker.config.request_timeout_max_ms) / 1000
    deadline = asyncio.get_running_loop().time() + timeout_s
    gate = asyncio.Semaphore(_MAX_CONCURRENCY)

    async def delete_one(item: _TopicRef) -> dict[str, Any]:
        async with gate:
            return await _delete(broker, request, item, item.name in unserved, deadline)

    rows: list[dict[str, Any]] = []
    requested = _requested_topics(request)
    if len(requested) > MAX_TOPICS:
        excess = KafkaError(
            ErrorCode.POLICY_VIOLATION, f"At most {MAX_TOPICS} topics can be deleted with one request."
        )
        return {"responses": [_error_row(item, excess) for item in dict.fromkeys(requested)]}
    items = _without_duplicates(broker, request.connection, requested, rows)
    unserved = await _unserved(broker, items)
    rows += await asyncio.gather(*(delete_one(item) for item in items))
    return {"responses": rows, "throttle_time": broker.quotas.apply_mutation_throttle(request.connection)}


def _requested_topics(request: Request) -> list[_TopicRef]:
    if request.version < 6:
        return [_TopicRef(name, None) for name in request.body.topic_names]
    return [_TopicRef(topic.name, topic.topic_id) for topic in request.body.topics]


def _without_duplicates(
    broker: BrokerApi, connection: Connection, items: list[_TopicRef], rows: list[dict[str, Any]]
) -> list[_TopicRef]:
    """Return the distinct, valid and authorized topics, and append error rows for the others to `rows`."""
    times = Counter(items)
    distinct: dict[UUID | str, _TopicRef] = {}
    for item, count in times.items():
        if (item.name is None) == (item.topic_id is None):
            why = (
                "Neither topic name nor id were specified."
                if item.name is None
                else "You may not specify both topic name and topic id."
            )
            rows += [_error_row(item, KafkaError(ErrorCode.INVALID_REQUEST, why))] * count
            continue
        if count > 1:
            why = "Duplicate topic name." if item.name is not None else "Duplicate topic id."
            rows.append(_error_row(item, KafkaError(ErrorCode.INVALID_REQUEST, why)))
            continue
        error_row = _unauthorized(broker, connection, item)
        if error_row is not None:
            rows.append(error_row)
            continue
        topic = broker.view.topic_by_name(item.name) if item.name is not None else None
        key: UUID | str = item.topic_id or (topic.topic_id if topic is not None else item.name or "")
        if key in distinct:
            why = "The provided topic name maps to an ID that was already supplied."
            rows.append(_error_row(item, KafkaError(ErrorCode.INVALID_REQUEST, why)))
            continue
        distinct[key] = item
    return list(distinct.values())


def _unauthorized(broker: BrokerApi, connection: Connection, item: _TopicRef) -> dict[str, Any] | None:
    """Return the error row if the client may not delete the topic. Return None if it may, or if the id is unknown."""
    access, view = broker.access, broker.view
    topic = view.topic_by_id(item.topic_id) if item.topic_id is not None else None
    name = topic.topic_name if topic is not None else item.name
    if name is None or access.may(connection, DELETE_ON_CLUSTER):
        return None
    error = access.denial(connection, DELETE_TOPIC, name)
    if error is None:
        return None
    if not access.may(connection, DESCRIBE_TOPIC, name):
        return _error_row(
            item, error
        )  # echo the request, to reveal neither the topic's name nor its existence
    if view.topic_by_name(name) is None:
        error = _not_hosted(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    return _error_row(_TopicRef(name, item.topic_id), error)


def _not_hosted(code: ErrorCode) -> KafkaError:
    return KafkaError(code, "This server does not host this topic.")


async def _unserved(broker: BrokerApi, items: list[_TopicRef]) -> set[str]:
    """Return the names that have a Topic object but no partitions. Lists the Topic objects at most once."""
    unknown = {item.name for item in items if item.name and broker.view.topic_by_name(item.name) is None}
    if not unknown:
        return set()
    try:
        objects, _ = await broker.store.list(TOPIC)
    except StoreError:
        return set()
    return unknown & {topic.topic_name for topic in map(read_topic, objects) if topic is not None}


async def _delete(
    broker: BrokerApi, request: Request, item: _TopicRef, is_unserved: bool, deadline: float
) -> dict[str, Any]:
    if item.topic_id is not None:
        topic = broker.view.topic_by_id(item.topic_id)
        unknown = ErrorCode.UNKNOWN_TOPIC_ID
    else:
        topic = broker.view.topic_by_name(item.name or "")
        unknown = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if topic is None:
        if not is_unserved or item.name is None:
            return _error_row(item, _not_hosted(unknown))
        try:
            await delete_unserved_topic(broker, item.name)
        except KafkaError as error:
            return _error_row(item, error)
        return _error_row(item, KafkaError(ErrorCode.NONE))
    found = _TopicRef(topic.topic_name, topic.topic_id)
    try:
        broker.quotas.record_mutation(
            request.connection, topic.partition_count, strict=request.version >= FIRST_STRICT_VERSION[KEY]
        )
        await delete_topic(broker, topic, deadline)
    except KafkaError as error:
        was_deleted = error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        return _error_row(found, _not_hosted(unknown) if was_deleted else error)
    return _error_row(found, KafkaError(ErrorCode.NONE))


def _error_row(item: _TopicRef, error: KafkaError) -> dict[str, Any]:
    return {
        "name": item.name,
        "topic_id": item.topic_id,
        "error_code": error.code,
        "error_message": error.message or None,
    }
