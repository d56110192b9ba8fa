"""CreateTopics (key 19), versions 2-7.

Differences from Kafka: the response is sent when the partitions have leaders, or when the operator rejects the Topic. The
replication factor must not exceed the number of live brokers. POLICY_VIOLATION is returned under
`Cluster.spec.kafkaAdmin: None`, and for exceeding the cluster's partition limit. A manual assignment is stored as an
annotation of the Topic, and must not name brokers that are being removed, cordoned or drained (INVALID_REPLICA_ASSIGNMENT).
The default replication factor is 3. While brokers are missing, such a topic starts with fewer replicas, but with at least
`min.insync.replicas`, and grows later. If that setting is unset, a topic with a target of three replicas waits for two
brokers, and REQUEST_TIMED_OUT is returned meanwhile.
- `min.insync.replicas` must not exceed the replication factor, because `acks=all` would get fewer copies than it states.
- Times and sizes may have units, such as `retention.ms=7d`, as they may in a Topic.
- Values are returned in their canonical form, such as `false` for `FALSE`, because that is what brokers apply.
- `remote.storage.enable=true` needs no broker setting, because a Cluster with a bucket always supports tiering.
- `errors.deadletterqueue.group.enable` is returned only if the topic sets it, because it has no cluster-wide default.

Version notes: v4 default partition count and replication factor (-1), v5 returns the configuration, v6
THROTTLING_QUOTA_EXCEEDED (KIP-599), v7 returns the topic id.

The broker does not create a topic itself. The topics of a request go through these steps concurrently, and succeed or fail
independently:

1. The handler validates the topic and fills in the defaults. The result is the topic's *plan* (`api.topics`).
2. It reserves the partitions, so that the topics of the request together stay within the cluster's limits.
3. It writes a Topic object, the Kubernetes resource with the topic's desired state, and waits until the operator has
   created the partitions (`api.topic_changes`). A request that only validates skips this step.
"""

import asyncio
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from strandline_broker.api.authorization import (
    CREATE_ON_CLUSTER,
    CREATE_TOPIC,
    DESCRIBE_TOPIC,
    DESCRIBE_TOPIC_CONFIGS,
)
from strandline_broker.api.client_quotas import FIRST_STRICT_VERSION
from strandline_broker.api.config_entries import topic_entries
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.topic_changes import create_topic, find_capacity
from strandline_broker.api.topics import NewTopic, current_factor, plan_topic, reserve_partitions
from strandline_cluster.model.partition_set import MIN_ISR
from strandline_cluster.partitions.transitions import default_min_isr
from strandline_cluster.settings.cluster_settings import PartitionCapacity, config_defaults, has_tiering
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.CREATE_TOPICS

MAX_TOPICS = 5_000
"""Most topics that one request may create. Kafka's limit of 10,000 metadata records allows about as many."""
_MAX_CONCURRENCY = 16
"""Most topics of one request that are validated or access the cluster store at the same time."""


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Create each topic independently."""
    timeout_s = min(max(request.timeout_ms, 0), broker.config.request_timeout_max_ms) / 1000
    deadline = asyncio.get_running_loop().time() + timeout_s
    if len(request.body.topics) > MAX_TOPICS:
        excess = KafkaError(
            ErrorCode.POLICY_VIOLATION, f"At most {MAX_TOPICS} topics can be created with one request."
        )
        names = {topic.name for topic in request.body.topics}
        return {"topics": [_error_row(name, excess) for name in names]}
    occurrences = Counter(topic.name for topic in request.body.topics)
    rows = [
        _error_row(name, KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate topic name."))
        for name, times in occurrences.items()
        if times > 1
    ]
    access, connection = broker.access, request.connection
    # As in Kafka, Create on the cluster allows every topic. Without it, the client needs Create on each topic's name.
    may_create_any = access.may(connection, CREATE_ON_CLUSTER)
    allowed = []
    for requested in request.body.topics:
        if occurrences[requested.name] > 1:
            continue  # a duplicate already has its row
        denial = None if may_create_any else access.denial(connection, CREATE_TOPIC, requested.name)
        if denial is None:
            allowed.append(requested)
        else:
            rows.append(_error_row(requested.name, denial))
    if allowed:
        semaphore = asyncio.Semaphore(_MAX_CONCURRENCY)
        # An estimate is enough here. `num_partitions` is -1 both with a manual assignment and for the default count.
        partition_counts = (
            max(requested.num_partitions, len(requested.assignments), 1) for requested in allowed
        )
        capacity = await find_capacity(broker, sum(partition_counts))
        planned: list[NewTopic] = []
        rows += await asyncio.gather(
            *(
                _create(broker, request, requested, capacity, planned, semaphore, deadline)
                for requested in allowed
            )
        )
    return {"topics": rows, "throttle_time": broker.quotas.apply_mutation_throttle(request.connection)}


async def _create(
    broker: BrokerApi,
    request: Request,
    requested: Any,
    capacity: PartitionCapacity,
    planned: list[NewTopic],
    semaphore: asyncio.Semaphore,
    deadline: float,
) -> dict[str, Any]:
    """Create one topic, and return its row in the response.

    The topics of a request share `capacity` and `planned`. A valid topic reserves its partitions in the first and adds
    itself to the second, so that the later topics are checked against it.
    """
    try:
        async with semaphore:
            await asyncio.sleep(0)  # yield to other connections between topics
            plan = _plan_requested_topic(broker, request, requested, planned)
            reserve_partitions(capacity, plan.partitions, plan.counted_replicas)
            planned.append(plan)
        topic_id, replicas = None, plan.replicas
        if not request.body.validate_only:
            # Charge the client's quota for partition changes. If the quota is exhausted, a request version that knows
            # THROTTLING_QUOTA_EXCEEDED gets that error (`strict`). An older client proceeds, and is throttled afterwards.
            broker.quotas.record_mutation(
                request.connection, plan.partitions, strict=request.version >= FIRST_STRICT_VERSION[KEY]
            )
            topic = await create_topic(broker, plan, deadline, semaphore)
            topic_id = topic.topic_id
            if plan.default is not None:
                # The client left the replication factor to the operator, so report what the operator has chosen.
                replicas = current_factor(topic)
    except KafkaError as error:
        return _error_row(requested.name, error)
    created = {"name": plan.name, "topic_id": topic_id, "error_code": ErrorCode.NONE, "error_message": None}
    if not broker.access.may(request.connection, DESCRIBE_TOPIC_CONFIGS, plan.name):
        # The creation has succeeded, but the permission to create a topic does not include reading its settings.
        return {**created, "topic_config_error_code": ErrorCode.TOPIC_AUTHORIZATION_FAILED, "configs": []}
    return {
        **created,
        "num_partitions": plan.partitions,
        "replication_factor": replicas,
        "configs": _config_rows(broker, plan, replicas),
    }


def _config_rows(broker: BrokerApi, plan: NewTopic, replicas: int) -> list[dict[str, Any]]:
    """Return all settings of the new topic for the response, including those that it inherits."""
    defaults = replace(config_defaults(broker.view), built_in={MIN_ISR: str(default_min_isr(replicas))})
    entries = topic_entries(plan.config, defaults, tiering=has_tiering(broker.view))
    return [
        {
            "name": entry.name,
            "value": entry.value,
            "read_only": entry.read_only,
            "config_source": entry.source,
            "is_sensitive": False,
        }
        for entry in entries
    ]


def _plan_requested_topic(
    broker: BrokerApi, request: Request, requested: Any, planned: list[NewTopic]
) -> NewTopic:
    """Validate one topic of the request, and apply the defaults. Raises KafkaError."""
    assignments: dict[int, tuple[int, ...]] = {}
    for assignment in requested.assignments:
        if assignment.partition_index in assignments:
            raise KafkaError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                f"Found multiple manual partition assignments for partition {assignment.partition_index}",
            )
        assignments[assignment.partition_index] = tuple(assignment.broker_ids)
    return plan_topic(
        broker.view,
        broker.config,
        requested.name,
        partitions=requested.num_partitions,
        replicas=requested.replication_factor,
        configs=((config.name, config.value) for config in requested.configs),
        assignments=assignments,
        is_shown=lambda name: broker.access.may(request.connection, DESCRIBE_TOPIC, name),
        planned=planned,
    )


def _error_row(name: str, error: KafkaError) -> dict[str, Any]:
    return {
        "name": name,
        "topic_id": None,
        "error_code": error.code,
        "error_message": error.message or None,
        "configs": [],
    }
