"""DeleteTopics (key 20), versions 1-6.

Differences from Kafka: the response is sent when the topic is hidden from clients. Its records are purged after the Topic's
`deletionGracePeriod`; until then the topic can be restored. A Topic that the operator rejected has no partitions, but can
be deleted by name. Internal topics, and topics that `Cluster.spec.kafkaAdmin` protects, return POLICY_VIOLATION.

Version notes: v5 error messages and THROTTLING_QUOTA_EXCEEDED (KIP-599), v6 topic ids.

The broker does not delete a topic itself. It deletes the Topic object, the Kubernetes resource with the topic's desired
state, and waits until the operator has hidden the topic (`api.topic_changes`). The topics of a request are handled
concurrently, and succeed or fail independently.

A topic is *unserved* if it has a Topic object but no partitions, for example because the operator has rejected it. Clients
cannot see such a topic, but its object keeps them from creating the topic again, so they must be able to delete it.
"""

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
from strandline_cluster.model import TOPIC
from strandline_cluster.stores.store import StoreError
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_broker.net.connection import Connection

KEY = ApiKey.DELETE_TOPICS

MAX_TOPICS = 5_000
"""Most topics that one request may delete."""
_MAX_CONCURRENCY = 16
"""Most topics of one request that are deleted at the same time, which limits the load on the cluster store."""
_FIRST_WITH_TOPIC_IDS = 6
"""The first version in which a request may name a topic by its id."""


class _TopicRef(NamedTuple):
    """A topic as a request or response names it. A valid request sets exactly one of the two fields."""

    name: str | None
    topic_id: UUID | None


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Delete each topic independently."""
    timeout_s = min(max(request.timeout_ms, 0), broker.config.request_timeout_max_ms) / 1000
    deadline = asyncio.get_running_loop().time() + timeout_s
    requested = _requested_topics(request)
    if len(requested) > MAX_TOPICS:
        excess = KafkaError(
            ErrorCode.POLICY_VIOLATION, f"At most {MAX_TOPICS} topics can be deleted with one request."
        )
        return {"responses": [_result_row(ref, excess) for ref in dict.fromkeys(requested)]}
    refs, rows = _select_deletable(broker, request.connection, requested)
    unserved = await _find_unserved_names(broker, refs)
    semaphore = asyncio.Semaphore(_MAX_CONCURRENCY)

    async def delete_one(ref: _TopicRef) -> dict[str, Any]:
        async with semaphore:
            return await _delete(broker, request, ref, ref.name in unserved, deadline)

    rows += await asyncio.gather(*(delete_one(ref) for ref in refs))
    return {"responses": rows, "throttle_time": broker.quotas.apply_mutation_throttle(request.connection)}


def _requested_topics(request: Request) -> list[_TopicRef]:
    if request.version < _FIRST_WITH_TOPIC_IDS:
        return [_TopicRef(name, None) for name in request.body.topic_names]
    return [_TopicRef(topic.name, topic.topic_id) for topic in request.body.topics]


def _select_deletable(
    broker: BrokerApi, connection: Connection, refs: list[_TopicRef]
) -> tuple[list[_TopicRef], list[dict[str, Any]]]:
    """Split the entries of a request into the topics to delete and the error rows of the rest.

    An entry is rejected if it is malformed, if it is repeated, or if the client may not delete the topic.
    """
    rows: list[dict[str, Any]] = []
    distinct: dict[UUID | str, _TopicRef] = {}
    for ref, count in Counter(refs).items():
        if ref.name is None and ref.topic_id is None:
            rows += [_invalid_row(ref, "Neither topic name nor id were specified.")] * count
            continue
        if ref.name is not None and ref.topic_id is not None:
            rows += [_invalid_row(ref, "You may not specify both topic name and topic id.")] * count
            continue
        if count > 1:
            message = "Duplicate topic name." if ref.name is not None else "Duplicate topic id."
            rows.append(_invalid_row(ref, message))
            continue
        error_row = _denial_row(broker, connection, ref)
        if error_row is not None:
            rows.append(error_row)
            continue
        # Two different entries can still mean the same topic, one by its name and one by its id.
        key = _identity(broker, ref)
        if key in distinct:
            rows.append(_invalid_row(ref, "The provided topic name maps to an ID that was already supplied."))
            continue
        distinct[key] = ref
    return list(distinct.values()), rows


def _identity(broker: BrokerApi, ref: _TopicRef) -> UUID | str:
    """Return the id of the topic that a valid entry names, or the entry's name if no such topic exists."""
    if ref.topic_id is not None:
        return ref.topic_id
    assert ref.name is not None, "a valid entry has an id or a name"
    topic = broker.view.topic_by_name(ref.name)
    return ref.name if topic is None else topic.topic_id


def _invalid_row(ref: _TopicRef, message: str) -> dict[str, Any]:
    return _result_row(ref, KafkaError(ErrorCode.INVALID_REQUEST, message))


def _denial_row(broker: BrokerApi, connection: Connection, ref: _TopicRef) -> dict[str, Any] | None:
    """Return the error row if the client may not delete a topic, or None if the deletion may proceed.

    ACLs apply to names, so an unknown id cannot be checked. It passes here, and `_delete` reports it as unknown. A denied
    client learns a topic's name, or whether the topic exists, only if it may describe that topic.
    """
    access, view = broker.access, broker.view
    topic = view.topic_by_id(ref.topic_id) if ref.topic_id is not None else None
    name = topic.topic_name if topic is not None else ref.name
    if name is None or access.may(connection, DELETE_ON_CLUSTER):
        return None
    error = access.denial(connection, DELETE_TOPIC, name)
    if error is None:
        return None
    if not access.may(connection, DESCRIBE_TOPIC, name):
        # Echo the request, to reveal neither the topic's name nor its existence.
        return _result_row(ref, error)
    if view.topic_by_name(name) is None:
        error = _not_hosted(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    return _result_row(_TopicRef(name, ref.topic_id), error)


def _not_hosted(code: ErrorCode) -> KafkaError:
    return KafkaError(code, "This server does not host this topic.")


async def _find_unserved_names(broker: BrokerApi, refs: list[_TopicRef]) -> set[str]:
    """Return the requested names that belong to unserved topics.

    Brokers do not cache Topic objects, so this lists them in the cluster store, once for the whole request. If that fails,
    the result is empty and the topics are reported as unknown.
    """
    unknown = {ref.name for ref in refs if ref.name and broker.view.topic_by_name(ref.name) is None}
    if not unknown:
        return set()
    try:
        objects, _ = await broker.store.list(TOPIC)
    except StoreError:
        return set()
    return unknown & {topic.topic_name for topic in map(read_topic, objects) if topic is not None}


async def _delete(
    broker: BrokerApi, request: Request, ref: _TopicRef, is_unserved: bool, deadline: float
) -> dict[str, Any]:
    """Delete one topic, and return its row. An unserved topic has a Topic object but no partitions."""
    if ref.topic_id is not None:
        topic = broker.view.topic_by_id(ref.topic_id)
        unknown_code = ErrorCode.UNKNOWN_TOPIC_ID
    else:
        topic = broker.view.topic_by_name(ref.name or "")
        unknown_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if topic is None:
        if not is_unserved or ref.name is None:
            return _result_row(ref, _not_hosted(unknown_code))
        try:
            await delete_unserved_topic(broker, ref.name)
        except KafkaError as error:
            return _result_row(ref, error)
        return _result_row(ref, KafkaError(ErrorCode.NONE))
    resolved = _TopicRef(topic.topic_name, topic.topic_id)
    try:
        # Charge the client's quota for partition changes. If the quota is exhausted, a request version that knows
        # THROTTLING_QUOTA_EXCEEDED gets that error (`strict`). An older client proceeds, and is throttled afterwards.
        broker.quotas.record_mutation(
            request.connection, topic.partition_count, strict=request.version >= FIRST_STRICT_VERSION[KEY]
        )
        await delete_topic(broker, topic, deadline)
    except KafkaError as error:
        # Another request may have deleted the topic first. The error must then match the way this request named the topic,
        # by id or by name.
        is_already_deleted = error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        return _result_row(resolved, _not_hosted(unknown_code) if is_already_deleted else error)
    return _result_row(resolved, KafkaError(ErrorCode.NONE))


def _result_row(ref: _TopicRef, error: KafkaError) -> dict[str, Any]:
    return {
        "name": ref.name,
        "topic_id": ref.topic_id,
        "error_code": error.code,
        "error_message": error.message or None,
    }
