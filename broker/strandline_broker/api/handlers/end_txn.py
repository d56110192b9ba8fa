"""EndTxn (key 26), versions 0-5.

Differences from Kafka: an abort succeeds if the producer's AddPartitionsToTxn was rejected because its previous commit
was still completing. A v5 commit after the coordinator's abort gets PRODUCER_FENCED, as in Kafka after 4.2.
The response is sent when the outcome is durable; the markers follow. A commit waits while a restore point is cut.

Version notes: v2 PRODUCER_FENCED, v3 flexible, v4 TRANSACTION_ABORTABLE, v5 bumps and returns the producer epoch (both
KIP-890).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import WRITE_TRANSACTIONAL_ID
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.transactions import error_for_version
from strandline_broker.coordinator.tickets import AwaitedTicket
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.machine import ProducerEpoch
from strandline_broker.txn.shard import EndRequest, producer_error
from strandline_broker.txn.transaction import EPOCH_PER_TRANSACTION
from strandline_broker.wire.apis import ApiKey

KEY = ApiKey.END_TXN

_FIRST_WITH_FENCED = 2
_FIRST_WITH_EPOCH = 5


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Commit or abort a producer's open transaction."""
    body = request.body
    end_request = EndRequest(
        body.transactional_id,
        ProducerEpoch(body.producer_id, body.producer_epoch),
        body.committed,
        EPOCH_PER_TRANSACTION if request.version >= _FIRST_WITH_EPOCH else 0,
    )
    ticket = AwaitedTicket(producer_error)
    try:
        broker.access.check(request.connection, WRITE_TRANSACTIONAL_ID, end_request.transactional_id)
        if not end_request.transactional_id:
            raise KafkaError(ErrorCode.INVALID_REQUEST)
        new_producer_id = await broker.transactions.new_producer_id(end_request.transactional_id)
    except KafkaError as error:
        return producer_error(error.code)
    if end_request.commit:
        # Commits are held while a restore point is cut.
        await broker.transactions.hold.wait()
    broker.transactions.run(
        end_request.transactional_id,
        ticket,
        lambda shard, now_ms: shard.end_transaction(ticket, end_request, new_producer_id, now_ms),
    )
    response = await ticket
    return {
        **response,
        "error_code": error_for_version(response["error_code"], request.version, _FIRST_WITH_FENCED),
    }
