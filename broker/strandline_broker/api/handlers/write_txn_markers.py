"""WriteTxnMarkers (key 27), versions 1-2.

Differences from Kafka: `Cluster.spec.kafkaAdmin: None` rejects client requests with POLICY_VIOLATION. The response is sent
when the markers are durable. On the inter-broker listener, a topic name may include the topic id (`TxnPartition`).

Version notes: v2 transaction version, which determines how a marker's epoch is validated (KIP-1228).

Transaction coordinators send this request to partition leaders. Administrators also send it to abort a hanging transaction
(`kafka-transactions abort`).

Consumers with read committed cannot read past the start of a transaction until its marker is written.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import ALTER_CLUSTER, CLUSTER_ACTION
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.topics import check_admin
from strandline_broker.api.transactions import partition_named
from strandline_broker.coordinator.tickets import AwaitedTicket
from strandline_broker.replica.partition import Marker
from strandline_broker.txn.shard import error_only
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.WRITE_TXN_MARKERS


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """End transactions in partitions that this broker leads.

    The first loop starts every write and builds the response with a row for each partition. Each write reports its outcome
    through a ticket. The second loop awaits the tickets and fills in the rows.
    """
    error = _request_error(broker, request)
    rows = []
    pending_writes = []
    for entry in request.body.markers:
        marker = Marker(
            entry.producer_id,
            entry.producer_epoch,
            entry.coordinator_epoch,
            entry.transaction_result,
            getattr(entry, "transaction_version", 0),
        )
        topics = []
        for topic in entry.topics:
            partitions = []
            for index in topic.partition_indexes:
                row = {"partition_index": index, "error_code": ErrorCode.NONE}
                partitions.append(row)
                if error is not None:
                    row["error_code"] = error.code
                    continue
                ticket = AwaitedTicket(error_only)
                broker.write_marker(partition_named(request, topic.name, index), marker, ticket)
                pending_writes.append((row, ticket))
            topics.append({"name": topic.name, "partitions": partitions})
        rows.append({"producer_id": entry.producer_id, "topics": topics})
    # All writes have started, so the markers become durable concurrently.
    for row, ticket in pending_writes:
        outcome = await ticket
        row["error_code"] = outcome.get("error_code", ErrorCode.NONE)
    return {"markers": rows}


def _request_error(broker: BrokerApi, request: Request) -> KafkaError | None:
    """Return the error that rejects every partition of the request, or None if the markers may be written.

    Brokers on the inter-broker listener are always allowed. A client needs Alter or ClusterAction on the cluster, and the
    cluster must allow administration through the Kafka protocol.
    """
    access, connection = broker.access, request.connection
    if connection.listener.internal:
        return None
    if not access.may(connection, ALTER_CLUSTER):
        denial = access.denial(connection, CLUSTER_ACTION)
        if denial is not None:
            return denial
    try:
        check_admin(broker.view, "abort transactions")
    except KafkaError as error:
        return error
    return None
