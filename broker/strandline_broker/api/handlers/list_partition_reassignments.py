"""ListPartitionReassignments (key 46), version 0 (KIP-455).

Differences from Kafka: a queued reassignment is listed as if it had started.

A reassignment moves a partition's replicas to other brokers. Admin tools poll this request until the partition is no longer
listed. A *queued* reassignment has been accepted, but its new replicas have not started to copy. It is listed too, because
a tool would otherwise conclude that it has finished.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from strandline_broker.api.authorization import DESCRIBE_CLUSTER
from strandline_broker.api.context import BrokerApi, Request
from strandline_cluster.partitions.transitions import begin_reassignment, is_reassigning
from strandline_cluster.views.cache import TopicView
from strandline_cluster.views.lazy_partitions import may_be_reassigning
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.LIST_PARTITION_REASSIGNMENTS


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """List the ongoing reassignments of the named partitions, or of all partitions."""
    denial = broker.access.denial(request.connection, DESCRIBE_CLUSTER)
    if denial is not None:
        return {"error_code": denial.code, "error_message": denial.message, "topics": []}
    named_topics = request.body.topics
    requested: Iterable[tuple[TopicView | None, Iterable[int]]]
    if named_topics is None:
        topics = sorted(broker.view.topics.values(), key=lambda topic: topic.topic_name)
        requested = ((topic, range(topic.partition_count)) for topic in topics)
    else:
        requested = (
            (broker.view.topic_by_name(topic.name), topic.partition_indexes) for topic in named_topics
        )
    rows = []
    for topic, indexes in requested:
        # A topic's partitions are stored in slices, which are parsed on demand. This cheap test avoids parsing the slices
        # of a topic in which nothing moves.
        if topic is None or not any(map(may_be_reassigning, topic.slices)):
            continue
        partitions = list(_reassignment_rows(topic, indexes))
        if partitions:
            rows.append({"name": topic.topic_name, "partitions": partitions})
    return {"error_code": ErrorCode.NONE, "error_message": None, "topics": rows}


def _reassignment_rows(topic: TopicView, indexes: Iterable[int]) -> Iterator[dict[str, Any]]:
    """Yield a row for each of these partitions that is being reassigned. Unknown and repeated indexes are skipped."""
    for index in dict.fromkeys(indexes):
        state = topic.partition(index)
        if state is not None and is_reassigning(state):
            # Describe a queued reassignment as if it had started. The new state is not stored.
            begun = begin_reassignment(state)
            yield {
                "partition_index": index,
                "replicas": begun.replicas,
                "adding_replicas": begun.adding,
                "removing_replicas": begun.removing,
            }
