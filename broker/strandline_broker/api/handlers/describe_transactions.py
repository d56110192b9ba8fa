"""DescribeTransactions (key 65), version 0 (KIP-664).

Differences from Kafka: partitions of deleted topics are omitted, except on the inter-broker listener, where topic names
include the topic id (`TxnPartition`).

The transaction coordinator reports, for each transactional id, the producer that uses it, the state of its transaction, and
the partitions that the transaction includes. The handler checks the permissions, and removes the topics that the client may
not describe. `encode_limited_rows` limits the size of the response.
"""

from collections.abc import Awaitable, Mapping
from functools import partial
from typing import Any

from strandline_broker.api.answer_rows import encode_limited_rows
from strandline_broker.api.authorization import DESCRIBE_TOPIC, DESCRIBE_TRANSACTIONAL_ID
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.txn_partition import TxnPartition
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.DESCRIBE_TRANSACTIONS


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any] | Awaitable[Mapping[str, Any]]:
    """Return the state of each distinct transactional id."""
    return encode_limited_rows(
        request,
        "transaction_states",
        dict.fromkeys(request.body.transactional_ids),
        describe=lambda transactional_id: _describe(broker, request, transactional_id),
        error_row=_error_row,
        build_response=lambda rows: {"transaction_states": rows},
    )


def _describe(broker: BrokerApi, request: Request, transactional_id: str) -> Mapping[str, Any]:
    """Return the row of one transactional id, which has an error if the client is denied or the id cannot be described."""
    access, connection = broker.access, request.connection
    try:
        access.check(connection, DESCRIBE_TRANSACTIONAL_ID, transactional_id)
        if not transactional_id:
            raise KafkaError(ErrorCode.INVALID_REQUEST)
        row = broker.transactions.shard(transactional_id).describe(
            transactional_id, partial(_reported_topic_name, broker, request)
        )
    except KafkaError as error:
        return _error_row(transactional_id, error)
    visible_topics = [
        topic for topic in row["topics"] if access.may(connection, DESCRIBE_TOPIC, topic["topic"])
    ]
    return {**row, "topics": visible_topics}


def _reported_topic_name(broker: BrokerApi, request: Request, partition: TxnPartition) -> str | None:
    """Return the topic name to report for a partition of a transaction, or None to omit the partition.

    A topic can be deleted and created again while a transaction is open. Another broker gets the name with the topic id
    appended, so it can tell the two topics apart. A client would mistake the deleted topic for the new one, so the deleted
    topic is omitted.
    """
    if request.connection.listener.internal:
        return partition.qualified_name
    return None if broker.view.is_deleted(partition.topic_id) else partition.topic


def _error_row(transactional_id: str, error: KafkaError) -> Mapping[str, Any]:
    return {
        "error_code": error.code,
        "transactional_id": transactional_id,
        "transaction_state": "",
        "transaction_timeout": 0,
        "transaction_start_time": -1,
        "producer_id": -1,
        "producer_epoch": -1,
        "topics": [],
    }
