"""DescribeProducers (key 61), version 0 (KIP-664).

Differences from Kafka: none known. Followers respond too, as `kafka-transactions find-hanging --broker-id` requires.

Each replica remembers the idempotent and transactional producers that have written to it, with their last sequence number
and the first offset of any open transaction. Administrators read this state to find a *hanging* transaction, one that is
never completed and so blocks consumers with `read_committed`.

A partition can have many producers, so `encode_limited_rows` limits the size of the response. That function works on a flat
list. The handler therefore flattens the request into partitions, and groups their rows by topic again at the end.
"""

from collections.abc import Awaitable, Mapping
from typing import Any, NamedTuple

from strandline_broker.api.answer_rows import encode_limited_rows
from strandline_broker.api.authorization import READ_TOPIC
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.topics import check_name
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.primitives import EncodedRow

KEY = ApiKey.DESCRIBE_PRODUCERS


class _PartitionName(NamedTuple):
    topic: str
    partition_index: int


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any] | Awaitable[Mapping[str, Any]]:
    """Return the state of each partition's idempotent and transactional producers."""
    requested = dict.fromkeys(
        _PartitionName(topic.name, index)
        for topic in request.body.topics
        for index in topic.partition_indexes
    )

    def group_by_topic(rows: list[EncodedRow]) -> Mapping[str, Any]:
        """Build the response from the encoded rows, which are in the same order as `requested`."""
        topics: dict[str, list[EncodedRow]] = {topic.name: [] for topic in request.body.topics}
        for partition, row in zip(requested, rows, strict=True):
            topics[partition.topic].append(row)
        return {"topics": [{"name": name, "partitions": partitions} for name, partitions in topics.items()]}

    return encode_limited_rows(
        request,
        "topics.partitions",
        requested,
        describe=lambda partition: _describe(broker, request, partition.topic, partition.partition_index),
        error_row=lambda partition, error: _row(partition.partition_index, [], error),
        build_response=group_by_topic,
    )


def _describe(broker: BrokerApi, request: Request, topic: str, index: int) -> dict[str, Any]:
    """Return a partition's row, with the producers that this broker's replica knows, or with an error."""
    try:
        broker.access.check(request.connection, READ_TOPIC, topic)
        check_name(topic)
        producers = [
            {
                "producer_id": producer.producer_id,
                "producer_epoch": producer.epoch,
                "last_sequence": producer.last_sequence,
                "last_timestamp": producer.last_timestamp,
                "coordinator_epoch": producer.coordinator_epoch,
                "current_txn_start_offset": producer.txn_first_offset,
            }
            for producer in broker.replica(topic, index).producers
        ]
    except KafkaError as error:
        return _row(index, [], error)
    return _row(index, producers)


def _row(index: int, producers: list[dict[str, Any]], error: KafkaError | None = None) -> dict[str, Any]:
    code, message = ErrorCode.NONE, None
    if error is not None:
        code, message = error.code, error.message or None
    return {
        "partition_index": index,
        "error_code": code,
        "error_message": message,
        "active_producers": producers,
    }
