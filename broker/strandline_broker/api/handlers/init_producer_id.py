"""InitProducerId (key 22), versions 0-5.

Differences from Kafka: a request with an older epoch gets PRODUCER_FENCED while a transaction is open; Kafka aborts that
transaction. In transaction version 1, a producer cannot recover once a new instance has aborted its transaction.

Version notes: v3 sends the previous producer id and epoch (KIP-360), either both or neither. As in Kafka, an idempotent
producer always gets a new id with epoch 0, because it bumps its own epoch. v4 PRODUCER_FENCED, v5 TRANSACTION_ABORTABLE.

A producer sends this request before its first write, to get the id and epoch with which it labels its batches. There are
two cases:

- An idempotent producer has no transactional id. Any broker gives it a new producer id.
- A transactional producer asks its coordinator. The new epoch *fences* earlier instances with the same transactional id,
  which means that their requests are rejected from then on.

In the second case, the shard of this transactional id does the work, and the handler awaits its ticket. A request that
aborts an open transaction gets CONCURRENT_TRANSACTIONS, and the handler must not retry it. A success erases how the
transaction ended, which `strandline transactions abort` reads between its requests.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import IDEMPOTENT_WRITE, WRITE_TOPIC, WRITE_TRANSACTIONAL_ID
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.transactions import error_for_version
from strandline_broker.coordinator.tickets import AwaitedTicket
from strandline_broker.machine import ProducerEpoch
from strandline_broker.txn.shard import InitRequest, producer_error
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.INIT_PRODUCER_ID

_UNSET = -1
"""The producer id and epoch that a producer sends if it has none yet."""
_FIRST_WITH_FENCED = 4
"""The first version whose clients understand PRODUCER_FENCED."""


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Allocate a producer id. A known transactional id keeps its producer id and gets the next epoch."""
    try:
        _authorize(broker, request)
        previous = _previous_producer(request.body)
        if request.body.transactional_id is not None:
            return await _init_transactional(broker, request, previous)
        producer_id = await broker.allocate_producer_id()
    except KafkaError as error:
        return producer_error(error.code)
    return {"error_code": ErrorCode.NONE, "producer_id": producer_id, "producer_epoch": 0}


def _authorize(broker: BrokerApi, request: Request) -> None:
    """Authorize the request. As in Kafka, Write on any topic implies IdempotentWrite (KIP-679)."""
    access, connection = broker.access, request.connection
    transactional_id = request.body.transactional_id
    if transactional_id is not None:
        access.check(connection, WRITE_TRANSACTIONAL_ID, transactional_id)
        return
    permissions = access.permissions(connection)
    # `permissions` is None for a client that no ACLs restrict.
    if permissions is not None and not permissions.may_any(WRITE_TOPIC):
        access.check(connection, IDEMPOTENT_WRITE)


def _previous_producer(body: Any) -> ProducerEpoch | None:
    """Return the producer's previous id and epoch, or None for a new producer."""
    old_id, old_epoch = getattr(body, "producer_id", _UNSET), getattr(body, "producer_epoch", _UNSET)
    has_id, has_epoch = old_id != _UNSET, old_epoch != _UNSET
    if has_id != has_epoch:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "producer id and epoch must both be set or both be -1")
    return ProducerEpoch(old_id, old_epoch) if has_id else None


async def _init_transactional(
    broker: BrokerApi, request: Request, previous: ProducerEpoch | None
) -> Mapping[str, Any]:
    """Get the producer id and epoch of a transactional id from its coordinator. Raises KafkaError."""
    transactional_id = request.body.transactional_id
    if not transactional_id:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "the transactional id is empty")
    init = InitRequest(transactional_id, request.milliseconds("transaction_timeout", 0), previous)
    # The shard cannot wait for a producer id, so one is allocated now if the shard may need it. `may_begin` allows a
    # transactional id that the coordinator does not know yet.
    new_id = await broker.transactions.new_producer_id(transactional_id, may_begin=True)
    ticket = AwaitedTicket(producer_error)
    broker.transactions.run(
        transactional_id, ticket, lambda shard, now_ms: shard.init_producer_id(ticket, init, new_id, now_ms)
    )
    response = await ticket
    return {
        **response,
        "error_code": error_for_version(response["error_code"], request.version, _FIRST_WITH_FENCED),
    }
