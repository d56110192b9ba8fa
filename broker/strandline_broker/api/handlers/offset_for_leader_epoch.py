"""OffsetForLeaderEpoch (key 23), versions 2-4.

Differences from Kafka: a leader returns UNKNOWN_LEADER_EPOCH for an epoch above its own, because it must have been replaced
without noticing. Kafka returns an undefined epoch, which makes a consumer that has read from the new leader assume
truncation. Followers do not use this API; they detect divergence through Fetch.

Version notes: v3 replica id (ignored), v4 flexible.

A consumer sends this request after a change of leader, to check that the records it has read still exist. It names the
leader epoch of its last record, and the leader returns the offset at which that epoch ends in its own log. If the consumer
has read up to offset 120 and the epoch ends at 100, the log was truncated and the consumer must go back.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import CLUSTER_ACTION, DESCRIBE_TOPIC
from strandline_broker.api.context import BrokerApi, Request
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.OFFSET_FOR_LEADER_EPOCH


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Return the end offset of each requested epoch."""
    topics = []
    for topic in request.body.topics:
        rows = [_row(broker, request, topic.topic, requested) for requested in topic.partitions]
        topics.append({"topic": topic.topic, "partitions": rows})
    return {"topics": topics}


def _row(broker: BrokerApi, request: Request, topic: str, requested: Any) -> dict[str, Any]:
    """Return the result for one partition.

    The request has two epochs. `current_leader_epoch` is the epoch in which the client believes this broker to lead, and
    `leader_epoch` is the epoch whose end the client wants to know.
    """
    epoch, end_offset, error = -1, -1, ErrorCode.NONE
    try:
        # As in Kafka, ClusterAction on the cluster replaces Describe on each topic.
        if not broker.access.may(request.connection, CLUSTER_ACTION):
            broker.access.check(request.connection, DESCRIBE_TOPIC, topic)
        partition = broker.partition(topic, requested.partition, requested.current_leader_epoch)
        if requested.leader_epoch > partition.leader_epoch:
            # The client has read records of a later leader, so this broker has been replaced without noticing.
            raise KafkaError(ErrorCode.UNKNOWN_LEADER_EPOCH)
        epoch, end_offset = partition.epoch_end_offset(requested.leader_epoch)
    except KafkaError as rejection:
        error = rejection.code
    return {
        "partition": requested.partition,
        "error_code": error,
        "leader_epoch": epoch,
        "end_offset": end_offset,
    }
