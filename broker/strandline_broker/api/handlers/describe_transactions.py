"""DescribeTransactions (key 65), version 0 (KIP-664).

Differences from Kafka: partitions of deleted topics are omitted, except on the inter-broker listener, where topic names
include the topic id (`TxnPartition`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from functools import partial
from typing import Any

from strandline_broker.api.answer_rows import encode_limited_rows
from strandline_broker.api.authorization import DESCRIBE_TOPIC, DESCRIBE_TRANSACTIONAL_ID
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.machine import TxnPartition
from strandline_broker.wire.apis import ApiKey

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
    access, connection = broker.access, request.connection
    try:
        access.check(connection, DESCRIBE_TRANSACTIONAL_ID, transactional_id)
        if not transactional_id:
            raise KafkaError(ErrorCode.INVALID_REQUEST)
        row = broker.transactions.shard(transactional_id).describe(
            transactional_id, partial(_name_of, broker, request)
        )
    except KafkaError as error:
        return _error_row(transactional_id, error)
    visible_topics = [
        topic for topic in row["topics"] if access.may(connection, DESCRIBE_TOPIC, topic["topic"])
    ]
    return {**row, "topics": visible_topics}


def _name_of(broker: BrokerApi, request: Request, partition: TxnPartition) -> str | None:
    """Return the topic name to report for a partition, or None to omit the partition."""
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
