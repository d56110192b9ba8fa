"""CreatePartitions (key 37), versions 0-3.

Differences from Kafka: the response is sent when the new partitions have leaders, or when the operator rejects them.
POLICY_VIOLATION is returned for internal topics, for topics that `Cluster.spec.kafkaAdmin` protects, and for exceeding the
cluster's partition limit. A topic that is being reassigned returns REASSIGNMENT_IN_PROGRESS, as in Kafka before KRaft. A
manual assignment is stored as an annotation of the Topic, and must not name brokers that are being removed, cordoned or
drained (INVALID_REPLICA_ASSIGNMENT).

Version notes: v2 flexible, v3 THROTTLING_QUOTA_EXCEEDED (KIP-599).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping
from typing import Any

from strandline_broker.api import topics
from strandline_broker.api.authorization import ALTER_TOPIC
from strandline_broker.api.client_quotas import FIRST_STRICT_VERSION
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.topic_changes import check_topic, find_capacity, wait_until_done, write_topic
from strandline_broker.api.topics import reserve_partitions
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.wire.apis import ApiKey
from strandline_cluster.cache import TopicView
from strandline_cluster.cluster_settings import PartitionCapacity
from strandline_cluster.model import NO_LEADER, Topic
from strandline_cluster.store import Operation

KEY = ApiKey.CREATE_PARTITIONS

MAX_TOPICS = 5_000
"""Most topics that one request may change."""
_MAX_CONCURRENCY = 16


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Add partitions to each topic independently."""
    body = request.body
    timeout_s = min(max(request.timeout_ms, 0), broker.config.request_timeout_max_ms) / 1000
    deadline = asyncio.get_running_loop().time() + timeout_s
    occurrences = Counter(item.name for item in body.topics)
    if len(body.topics) > MAX_TOPICS:
        excess = KafkaError(
            ErrorCode.POLICY_VIOLATION, f"At most {MAX_TOPICS} topics can be changed with one request."
        )
        return {"results": [_result(name, excess) for name in occurrences]}
    duplicate = KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate topic name.")
    rows = [_result(name, duplicate) for name, times in occurrences.items() if times > 1]
    allowed = []
    for item in body.topics:
        if occurrences[item.name] == 1:
            error = broker.access.denial(request.connection, ALTER_TOPIC, item.name)
            if error is None:
                allowed.append(item)
            else:
                rows.append(_result(item.name, error))
    if not allowed:
        return {"results": rows}
    gate = asyncio.Semaphore(_MAX_CONCURRENCY)
    capacity = await find_capacity(broker, sum(max(item.count, 0) for item in allowed))

    async def grow_one(item: Any) -> dict[str, Any]:
        async with gate:
            await asyncio.sleep(0)  # yield to other connections between topics
            try:
                await _grow(broker, request, item, capacity, deadline)
            except KafkaError as error:
                return _result(item.name, error)
            return _result(item.name, KafkaError(ErrorCode.NONE))

    rows += await asyncio.gather(*(grow_one(item) for item in allowed))
    return {"results": rows, "throttle_time": broker.quotas.apply_mutation_throttle(request.connection)}


async def _grow(
    broker: BrokerApi, request: Request, item: Any, capacity: PartitionCapacity, deadline: float
) -> None:
    assignments = None
    if item.assignments is not None:
        assignments = [tuple(assignment.broker_ids) for assignment in item.assignments]
    topic = topics.check_partition_count(broker.view, item.name, item.count, assignments)
    first = topic.partition(0)
    assert first is not None, "a topic has partitions"
    default = topic.slices[0].default_factor
    counted = default.counted_replicas if default is not None else len(first.replicas)
    reserve_partitions(capacity, item.count - topic.partition_count, counted)

    def decide(found: Topic) -> list[Operation]:
        return topics.partition_count_patch(found, topic, item.count, assignments)

    if request.body.validate_only:
        await check_topic(broker, topic, decide)
        return
    added = item.count - topic.partition_count
    broker.quotas.record_mutation(
        request.connection, added, strict=request.version >= FIRST_STRICT_VERSION[KEY]
    )
    written = await write_topic(broker, topic, decide)
    await wait_until_done(
        broker,
        written.topic,
        lambda: _are_led(broker.view.topic_by_id(topic.topic_id), range(topic.partition_count, item.count)),
        deadline,
        f"Topic '{item.name}' is growing: not every partition has a leader yet.",
    )


def _are_led(topic: TopicView | None, numbers: range) -> bool:
    if topic is None or topic.partition_count < numbers.stop:
        return False
    states = (topic.partition(number) for number in numbers)
    return all(state is not None and state.leader != NO_LEADER for state in states)


def _result(name: str, error: KafkaError) -> dict[str, Any]:
    return {"name": name, "error_code": error.code, "error_message": error.message or None}
