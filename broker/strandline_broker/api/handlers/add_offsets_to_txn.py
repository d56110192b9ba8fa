"""AddOffsetsToTxn (key 25), versions 0-4.

Differences from Kafka: a request waits up to 100 ms for the markers of the previous transaction.

Version notes: v2 PRODUCER_FENCED, v3 flexible, v4 TRANSACTION_ABORTABLE (KIP-890).

A transactional producer can commit a consumer group's offsets as part of its transaction. These offsets are records in one
partition of `__consumer_offsets`, so that partition must join the transaction like any other that the producer writes to.
This request adds the partition. The offsets themselves follow in TxnOffsetCommit.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import READ_GROUP, WRITE_TRANSACTIONAL_ID
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.transactions import add_announced_partitions, error_for_version
from strandline_broker.machine import ProducerEpoch
from strandline_broker.txn.shard import error_only
from strandline_broker.txn_partition import TxnPartition
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.ADD_OFFSETS_TO_TXN

_FIRST_WITH_FENCED = 2
"""The first version whose clients know PRODUCER_FENCED. Older clients get INVALID_PRODUCER_EPOCH instead."""


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Add a group's partition of `__consumer_offsets` to a transaction."""
    body = request.body
    try:
        broker.access.check(request.connection, WRITE_TRANSACTIONAL_ID, body.transactional_id)
        broker.access.check(request.connection, READ_GROUP, body.group_id)
        if not body.transactional_id:
            raise KafkaError(ErrorCode.INVALID_REQUEST)
        if not body.group_id:
            raise KafkaError(ErrorCode.INVALID_GROUP_ID)
        partition = TxnPartition(CONSUMER_OFFSETS, broker.groups.partition_of(body.group_id))
    except KafkaError as error:
        return error_only(error.code)
    producer = ProducerEpoch(body.producer_id, body.producer_epoch)
    code = await add_announced_partitions(broker, body.transactional_id, producer, [partition])
    return error_only(error_for_version(code, request.version, _FIRST_WITH_FENCED))
