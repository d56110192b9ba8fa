"""DescribeTopicPartitions (key 75), version 0 (KIP-966).

Differences from Kafka: eligible leader replicas are always tracked, regardless of the feature
`eligible.leader.replicas.version`. The list of last known ELR is always empty, because a partition waits for its eligible
replicas.

Responses are paginated, with topics in alphabetical order, at most `MAX_PARTITIONS` partitions, and a cursor for the next
page.

The *cursor* is the topic name and partition index at which a page starts. The client copies it from one response into its
next request, so the broker keeps no state between pages. A page can end in the middle of a topic.

The *eligible leader replicas* (ELR) of a partition have left the ISR but still have all committed records, so they can be
elected without losing any.

A partition of a lost slice is listed without a leader, so that clients do not take it for deleted (`api.lost_partitions`).
"""

from collections.abc import Iterator, Mapping
from typing import Any

from strandline_broker.api import topics
from strandline_broker.api.authorization import DESCRIBE_TOPIC
from strandline_broker.api.brokers import live_brokers, offline_replicas
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.lost_partitions import UNKNOWN_EPOCH, omitted_partitions
from strandline_cluster.access.acl import ResourceType
from strandline_cluster.model import NO_LEADER, PartitionState
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.DESCRIBE_TOPIC_PARTITIONS

MAX_PARTITIONS = 2_000
"""Most partitions in one response (Kafka's max.request.partition.size.limit)."""


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Return one page of the named topics. A request without names selects all topics that the client may describe."""
    body = request.body
    cursor = body.cursor
    requested_names = {topic.name for topic in body.topics}
    first_topic, first_partition = "", 0
    if cursor is not None:
        first_topic, first_partition = cursor.topic_name, cursor.partition_index
        is_outside_request = bool(requested_names) and first_topic not in requested_names
        if first_partition < 0 or is_outside_request:
            # This API has no top-level error code, so each topic gets the error, as in Kafka.
            return {
                "topics": [_error_row(name, ErrorCode.INVALID_REQUEST) for name in sorted(requested_names)]
            }
    reachable_ids = {
        address.broker_id for address in live_brokers(broker.view, request.connection.listener.name)
    }
    stale_ids = broker.view.stale_brokers()
    # A page has at least one partition, because the cursor would otherwise never advance.
    remaining_partitions = max(min(MAX_PARTITIONS, body.response_partition_limit), 1)

    rows: list[dict[str, Any]] = []
    access, connection = broker.access, request.connection
    names = requested_names
    if not requested_names:
        names = {name for name in broker.view.topics if access.may(connection, DESCRIBE_TOPIC, name)}
    for name in sorted(name for name in names if name >= first_topic):
        if remaining_partitions == 0:
            return {"topics": rows, "next_cursor": {"topic_name": name, "partition_index": 0}}
        denial = access.denial(connection, DESCRIBE_TOPIC, name)
        if denial is not None:
            rows.append(_error_row(name, denial.code))
            continue
        topic = broker.view.topic_by_name(name)
        if topic is None:
            if requested_names:
                rows.append(_error_row(name, _unknown_topic_error(broker, name)))
            continue
        start = first_partition if name == first_topic else 0
        partition_count = topic.partition_count + len(omitted_partitions(broker.view, topic))
        end = min(start + remaining_partitions, partition_count)
        states = ((number, broker.view.routed_partition(name, number)) for number in range(start, end))
        rows.append(
            {
                "error_code": ErrorCode.NONE,
                "name": name,
                "topic_id": topic.topic_id,
                "is_internal": topics.is_internal(name),
                "partitions": list(_partition_rows(states, reachable_ids, stale_ids)),
                "topic_authorized_operations": access.operations(connection, ResourceType.TOPIC, name),
            }
        )
        if end < partition_count:
            return {"topics": rows, "next_cursor": {"topic_name": name, "partition_index": end}}
        # `start` comes from the client's cursor, so it can lie beyond the end of the topic.
        remaining_partitions -= max(end - start, 0)
    return {"topics": rows, "next_cursor": None}


def _partition_rows(
    states: Iterator[tuple[int, PartitionState | None]], reachable_ids: set[int], stale_ids: frozenset[int]
) -> Iterator[dict[str, Any]]:
    """Yield the row of each partition in `states`, which has pairs of an index and a state, or None if it is lost.

    `reachable_ids` are the live brokers that have the client's listener. Any other leader is reported as no leader, because
    the client has no address for it. `stale_ids` are the brokers that have stopped renewing their Lease in the cluster
    store.
    """
    for number, state in states:
        if state is None:
            yield _lost_partition_row(number)
            continue
        yield {
            "error_code": ErrorCode.NONE,
            "partition_index": number,
            "leader_id": state.leader if state.leader in reachable_ids else NO_LEADER,
            "leader_epoch": state.leader_epoch,
            "replica_nodes": state.replicas,
            "isr_nodes": state.isr_ids,
            "eligible_leader_replicas": [ref.broker_id for ref in state.elr],
            "last_known_elr": [],
            "offline_replicas": offline_replicas(state, reachable_ids, stale_ids),
        }


def _lost_partition_row(number: int) -> dict[str, Any]:
    return {
        "error_code": ErrorCode.NONE,
        "partition_index": number,
        "leader_id": NO_LEADER,
        "leader_epoch": UNKNOWN_EPOCH,
        "replica_nodes": [],
        "isr_nodes": [],
        "eligible_leader_replicas": [],
        "last_known_elr": [],
        "offline_replicas": [],
    }


def _unknown_topic_error(broker: BrokerApi, name: str) -> ErrorCode:
    """Return the error for a name that this broker does not serve. A lost topic is unavailable instead of unknown."""
    if broker.view.is_lost(name):
        return ErrorCode.LEADER_NOT_AVAILABLE
    if topics.is_valid(name):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return ErrorCode.INVALID_TOPIC_EXCEPTION


def _error_row(name: str, error: ErrorCode) -> dict[str, Any]:
    return {
        "error_code": error,
        "name": name,
        "topic_id": None,
        "is_internal": topics.is_internal(name),
        "partitions": [],
    }
