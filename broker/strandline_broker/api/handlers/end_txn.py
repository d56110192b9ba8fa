"""EndTxn (key 26), versions 0-5.

Differences from Kafka: an abort succeeds if the producer's AddPartitionsToTxn was rejected because its previous commit
was still completing. A v5 commit after the coordinator's abort gets PRODUCER_FENCED, as in Kafka after 4.2.
The response is sent when the outcome is durable; the markers follow. A commit waits while a restore point is cut.

Version notes: v2 PRODUCER_FENCED, v3 flexible, v4 TRANSACTION_ABORTABLE, v5 bumps and returns the producer epoch (both
KIP-890).

A transactional producer sends this request to commit or abort. The coordinator stores the outcome, and then writes a
marker to each partition of the transaction. The shard of this transactional id does the work, and the handler awaits its
ticket.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import WRITE_TRANSACTIONAL_ID
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.transactions import error_for_version
from strandline_broker.coordinator.tickets import AwaitedTicket
from strandline_broker.machine import ProducerEpoch
from strandline_broker.txn.shard import EndRequest, producer_error
from strandline_broker.txn.transaction import EPOCH_PER_TRANSACTION
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.END_TXN

_FIRST_WITH_FENCED = 2
"""The first version whose clients understand PRODUCER_FENCED."""
_FIRST_WITH_EPOCH = 5
"""The first version in which the end of a transaction gives the producer a new epoch."""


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
        # A producer that has run out of epochs needs a new id. The shard cannot wait for one, so the id is allocated now.
        # The result is -1 if no new id is needed.
        new_producer_id = await broker.transactions.new_producer_id(end_request.transactional_id)
    except KafkaError as error:
        return producer_error(error.code)
    if end_request.commit:
        # A restore point records an offset for each partition. Commits wait while those offsets are chosen, so that the
        # point does not contain only a part of a committed transaction.
        await broker.transactions.commit_pause.wait()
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
