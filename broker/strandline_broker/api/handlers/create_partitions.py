"""CreatePartitions (key 37), versions 0-3.

Differences from Kafka: the response is sent when the new partitions have leaders, or when the operator rejects them.
POLICY_VIOLATION is returned for internal topics, for topics that `Cluster.spec.kafkaAdmin` protects, and for exceeding the
cluster's partition limit. A topic that is being reassigned returns REASSIGNMENT_IN_PROGRESS, as in Kafka before KRaft. A
manual assignment is stored as an annotation of the Topic, and must not name brokers that are being removed, cordoned or
drained (INVALID_REPLICA_ASSIGNMENT).

Version notes: v2 flexible, v3 THROTTLING_QUOTA_EXCEEDED (KIP-599).

The broker does not create partitions itself. For each topic, the handler validates the new count and writes it to the Topic
object, the Kubernetes resource with the topic's desired state. It then waits until the operator has created the partitions
(`api.topic_changes`). The topics of a request are handled concurrently, and succeed or fail independently.
"""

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
from strandline_cluster.model import NO_LEADER, Topic
from strandline_cluster.settings.cluster_settings import PartitionCapacity
from strandline_cluster.stores.store import Operation
from strandline_cluster.views.cache import TopicView
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.CREATE_PARTITIONS

MAX_TOPICS = 5_000
"""Most topics that one request may change."""
_MAX_CONCURRENCY = 16
"""Most topics of one request that are changed at the same time, which limits the load on the cluster store."""


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Add partitions to each topic independently."""
    body = request.body
    timeout_s = min(max(request.timeout_ms, 0), broker.config.request_timeout_max_ms) / 1000
    deadline = asyncio.get_running_loop().time() + timeout_s
    occurrences = Counter(requested.name for requested in body.topics)
    if len(body.topics) > MAX_TOPICS:
        excess = KafkaError(
            ErrorCode.POLICY_VIOLATION, f"At most {MAX_TOPICS} topics can be changed with one request."
        )
        return {"results": [_result(name, excess) for name in occurrences]}
    duplicate = KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate topic name.")
    rows = [_result(name, duplicate) for name, times in occurrences.items() if times > 1]
    allowed = []
    for requested in body.topics:
        if occurrences[requested.name] > 1:
            continue  # a duplicate already has its row
        denial = broker.access.denial(request.connection, ALTER_TOPIC, requested.name)
        if denial is None:
            allowed.append(requested)
        else:
            rows.append(_result(requested.name, denial))
    if not allowed:
        return {"results": rows}
    semaphore = asyncio.Semaphore(_MAX_CONCURRENCY)
    # All topics reserve their new partitions from this one capacity, so that together they stay within the cluster's
    # limits. The requested totals include the existing partitions, so their sum is an upper estimate of what is added.
    capacity = await find_capacity(broker, sum(max(requested.count, 0) for requested in allowed))

    async def grow_one(requested: Any) -> dict[str, Any]:
        async with semaphore:
            await asyncio.sleep(0)  # yield to other connections between topics
            try:
                await _add_partitions(broker, request, requested, capacity, deadline)
            except KafkaError as error:
                return _result(requested.name, error)
            return _result(requested.name, KafkaError(ErrorCode.NONE))

    rows += await asyncio.gather(*(grow_one(requested) for requested in allowed))
    return {"results": rows, "throttle_time": broker.quotas.apply_mutation_throttle(request.connection)}


async def _add_partitions(
    broker: BrokerApi, request: Request, requested: Any, capacity: PartitionCapacity, deadline: float
) -> None:
    """Raise the partition count of one topic, and wait until the new partitions have leaders. Raises KafkaError."""
    assignments = None
    if requested.assignments is not None:
        assignments = [tuple(assignment.broker_ids) for assignment in requested.assignments]
    topic = topics.check_partition_count(broker.view, requested.name, requested.count, assignments)
    first_partition = topic.partition(0)
    assert first_partition is not None, "a topic has partitions"
    # Find how many replicas each new partition counts toward the limit per broker. A topic with the default replication
    # factor has its own rule, because the built-in default must not make a request fail.
    default_factor = topic.slices[0].default_factor
    counted_replicas = len(first_partition.replicas)
    if default_factor is not None:
        counted_replicas = default_factor.counted_replicas
    added_count = requested.count - topic.partition_count
    reserve_partitions(capacity, added_count, counted_replicas)

    def decide(topic_object: Topic) -> list[Operation]:
        return topics.partition_count_patch(topic_object, topic, requested.count, assignments)

    if request.body.validate_only:
        await check_topic(broker, topic, decide)
        return
    # Charge the client's quota for partition changes. If the quota is exhausted, a request version that knows
    # THROTTLING_QUOTA_EXCEEDED gets that error (`strict`). An older client proceeds, and is throttled afterwards.
    broker.quotas.record_mutation(
        request.connection, added_count, strict=request.version >= FIRST_STRICT_VERSION[KEY]
    )
    written = await write_topic(broker, topic, decide)
    new_indexes = range(topic.partition_count, requested.count)
    await wait_until_done(
        broker,
        written.topic,
        lambda: _have_leaders(broker.view.topic_by_id(topic.topic_id), new_indexes),
        deadline,
        f"Topic '{requested.name}' is growing: not every partition has a leader yet.",
    )


def _have_leaders(topic: TopicView | None, numbers: range) -> bool:
    """Return whether the partitions with these indexes exist and have leaders. `topic` is None if it was deleted."""
    if topic is None or topic.partition_count < numbers.stop:
        return False
    states = (topic.partition(number) for number in numbers)
    return all(state is not None and state.leader != NO_LEADER for state in states)


def _result(name: str, error: KafkaError) -> dict[str, Any]:
    return {"name": name, "error_code": error.code, "error_message": error.message or None}
