"""AddPartitionsToTxn (key 24), versions 0-5.

Differences from Kafka: on the inter-broker listener, a topic name may include the topic id (`TxnPartition`). A topic that
follows a mirror's source is rejected with POLICY_VIOLATION. A request waits up to 100 ms for the markers of the previous
transaction.

Version notes: clients send v0-3 for one transaction, and either all partitions are added or none. Brokers send v4 and later
for several transactions, to add partitions or only to verify them (KIP-890). v2 PRODUCER_FENCED, v3 flexible, v5
TRANSACTION_ABORTABLE.

The transaction coordinator must know every partition that a transaction writes to, because it has to commit or abort the
transaction on each of them. This API has two kinds of senders:

- A producer announces partitions before it first writes to them (`_add_for_client`).
- A partition's leader has received transactional records, and asks whether it may append them (`_admit_for_broker`). For a
  producer that announces its partitions, the coordinator only verifies that it has done so. Newer producers skip the
  announcement, so the coordinator adds the partition on their behalf.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from strandline_broker.api.authorization import CLUSTER_ACTION, WRITE_TOPIC, WRITE_TRANSACTIONAL_ID
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import has_partition
from strandline_broker.api.topics import is_internal
from strandline_broker.api.transactions import add_announced_partitions, error_for_version, partition_named
from strandline_broker.machine import ProducerEpoch
from strandline_broker.txn.shard import error_only
from strandline_broker.txn_partition import TxnPartition
from strandline_cluster.settings.mirroring import is_following
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.ADD_PARTITIONS_TO_TXN

_FIRST_INTER_BROKER_VERSION = 4
"""From this version on, the request has another layout and is meant for brokers, so it needs ClusterAction."""
_FIRST_WITH_FENCED = 2
"""The first version whose clients know PRODUCER_FENCED. Older clients get INVALID_PRODUCER_EPOCH instead."""
_CodeOf = Callable[[str, int], ErrorCode]
"""Returns the error code for a topic name and a partition index."""


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Add partitions to open transactions, or verify that they were added."""
    if request.version < _FIRST_INTER_BROKER_VERSION:
        return await _add_for_client(broker, request)
    try:
        broker.access.check(request.connection, CLUSTER_ACTION)
    except KafkaError as error:
        return error_only(error.code)
    results = await asyncio.gather(
        *(_admit_for_broker(broker, request, transaction) for transaction in request.body.transactions)
    )
    return {"error_code": ErrorCode.NONE, "results_by_transaction": results}


async def _add_for_client(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Add all partitions of a request to its transaction, or none if any partition is rejected."""
    body = request.body
    transactional_id = body.v3_and_below_transactional_id
    topics = body.v3_and_below_topics

    def response(code_of: _CodeOf) -> Mapping[str, Any]:
        return {"results_by_topic_v3_and_below": _topic_rows(topics, code_of)}

    error = broker.access.denial(request.connection, WRITE_TRANSACTIONAL_ID, transactional_id)
    if error is None and not transactional_id:
        error = KafkaError(ErrorCode.INVALID_REQUEST)
    if error is not None:
        code = error.code
        return response(lambda *_: code)
    rejected = _rejected_partitions(broker, request, topics)
    if rejected:
        # Nothing is added. The partitions that were acceptable get a code which says that they were not the cause.
        return response(lambda name, index: rejected.get((name, index), ErrorCode.OPERATION_NOT_ATTEMPTED))
    producer = ProducerEpoch(body.v3_and_below_producer_id, body.v3_and_below_producer_epoch)
    partitions = [
        TxnPartition(topic.name, index, broker.view.topics[topic.name].topic_id)
        for topic in topics
        for index in topic.partitions
    ]
    coordinator_code = await add_announced_partitions(broker, transactional_id, producer, partitions)
    client_code = error_for_version(coordinator_code, request.version, _FIRST_WITH_FENCED)
    return response(lambda *_: client_code)


def _rejected_partitions(
    broker: BrokerApi, request: Request, topics: Iterable[Any]
) -> dict[tuple[str, int], ErrorCode]:
    """Return the error code of each partition to which the client may not write, by topic name and index."""
    rejected: dict[tuple[str, int], ErrorCode] = {}
    for topic in topics:
        denial = broker.access.denial(request.connection, WRITE_TOPIC, topic.name)
        for index in topic.partitions:
            if denial is not None or is_internal(topic.name):
                rejected[topic.name, index] = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            elif not has_partition(broker.view, topic.name, index):
                rejected[topic.name, index] = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            elif is_following(broker.view.topics[topic.name].config):
                # The topic is a mirror, which takes its records only from a topic in another cluster.
                rejected[topic.name, index] = ErrorCode.POLICY_VIOLATION
    return rejected


async def _admit_for_broker(broker: BrokerApi, request: Request, transaction: Any) -> Mapping[str, Any]:
    """Add or verify the partitions of one transaction in a broker's request."""
    partitions = {
        (topic.name, index): partition_named(request, topic.name, index)
        for topic in transaction.topics
        for index in topic.partitions
    }
    codes = await broker.transactions.admit(
        transaction.transactional_id,
        ProducerEpoch(transaction.producer_id, transaction.producer_epoch),
        list(partitions.values()),
        add=not transaction.verify_only,
    )
    rows = _topic_rows(transaction.topics, lambda name, index: codes[partitions[name, index]])
    return {"transactional_id": transaction.transactional_id, "topic_results": rows}


def _topic_rows(topics: Iterable[Any], code_of: _CodeOf) -> list[Mapping[str, Any]]:
    return [
        {
            "name": topic.name,
            "results_by_partition": [
                {"partition_index": index, "partition_error_code": code_of(topic.name, index)}
                for index in topic.partitions
            ],
        }
        for topic in topics
    ]
