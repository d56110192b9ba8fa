"""Checks with the transaction coordinator that partitions belong to a producer's open transaction (KIP-890).

A delayed Produce request can arrive after its transaction has ended. If the leader appended it, the partition would
have an open transaction that no coordinator ever completes, which blocks `read_committed` consumers. The handlers of
Produce and TxnOffsetCommit therefore call `CoordinatorGate.admit` first. It returns an error code for each partition,
and NONE means that the write may proceed.

A transaction's first batch in each partition waits for this check. Checks that queue up while a request to the same
coordinator is in flight are batched into the next request. A local coordinator is called directly. At most `MAX_WAITING`
checks may wait.

Three cases need care:

- A broker that does not lead the partition responds with `NOT_LEADER_OR_FOLLOWER`, even if it cannot reach the
  coordinator. `NOT_ENOUGH_REPLICAS` would make producers retry on the same broker.
- An unknown producer's batch waits for an earlier one that was rejected, with a retriable error. If the producer repeats
  it for 5 s without the earlier one, that one was a late duplicate of an expired producer, and the batch is appended.
  Kafka fails the transaction instead.
- A verification expires at a check of retention if it has had no batch for a minute. Kafka keeps it for
  `producer.id.expiration.ms`.

Source: Apache Kafka 4.2, `AddPartitionsToTxnManager`, `ReplicaManager.handleProduceAppend`.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from strandline_broker.coordinator.broker_link import BrokerLink
from strandline_broker.limits import note_reached
from strandline_broker.machine import ProducerEpoch
from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_broker.txn_partition import TxnPartition
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_broker.coordinator.transactions import TransactionCoordinator

logger = logging.getLogger(__name__)

type Codes = Mapping[TxnPartition, ErrorCode]
REQUEST_TIMEOUT_S: Final = 5.0
# Checks that may wait at once. Further checks fail immediately with COORDINATOR_NOT_AVAILABLE.
MAX_WAITING: Final = 10_000
MAX_CHECKS_PER_REQUEST: Final = 1_000
"""Transactions in one request."""
# The version of the AddPartitionsToTxn requests that carry the checks.
_VERSION = 5


class _Check:
    """The pending check of one Produce or TxnOffsetCommit request."""

    __slots__ = ("add", "partitions", "producer", "response", "transactional_id")

    def __init__(
        self,
        transactional_id: str,
        producer: ProducerEpoch,
        partitions: Sequence[TxnPartition],
        *,
        add: bool,
        response: asyncio.Future[Codes],
    ) -> None:
        self.transactional_id = transactional_id
        self.producer = producer
        self.partitions = partitions
        self.add = add
        """Whether the coordinator adds the partitions to the transaction, instead of only verifying them."""
        self.response = response

    def settle(self, codes: Codes | ErrorCode) -> None:
        """Complete the check, unless its caller has stopped waiting."""
        if isinstance(codes, ErrorCode):
            codes = dict.fromkeys(self.partitions, codes)
        if not self.response.done():
            self.response.set_result(codes)


class CoordinatorGate:
    """Implements `api.context.TransactionGate` for one broker."""

    def __init__(
        self,
        own_id: int,
        coordinator: TransactionCoordinator,
        connect: Callable[[int], Awaitable[PeerConnection]],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._own_id = own_id
        self._coordinator = coordinator
        self._connect = connect
        self._loop = loop
        self._waiting = 0
        # Queues, sending tasks and connections are by the coordinator's broker id. A queue exists only while its task
        # runs.
        self._queues: dict[int, deque[_Check]] = {}
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._links: dict[int, BrokerLink] = {}

    async def admit(
        self,
        transactional_id: str,
        producer_id: int,
        producer_epoch: int,
        partitions: Sequence[TxnPartition],
        *,
        add: bool,
    ) -> Codes:
        """See `api.context.TransactionGate.admit`."""
        if self._waiting >= MAX_WAITING:
            note_reached("transaction_checks", f"{self._waiting} batches wait for transaction coordinators")
            return dict.fromkeys(partitions, ErrorCode.COORDINATOR_NOT_AVAILABLE)
        producer = ProducerEpoch(producer_id, producer_epoch)
        self._waiting += 1
        try:
            return await self._check_partitions(transactional_id, producer, partitions, add=add)
        finally:
            self._waiting -= 1

    async def close(self) -> None:
        """Cancel all pending checks and close the connections."""
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for link in self._links.values():
            link.close()

    async def _check_partitions(
        self,
        transactional_id: str,
        producer: ProducerEpoch,
        partitions: Sequence[TxnPartition],
        *,
        add: bool,
    ) -> Codes:
        try:
            coordinator = self._coordinator.broker_of(transactional_id)
        except KafkaError as error:
            return dict.fromkeys(partitions, error.code)
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                if coordinator == self._own_id:
                    return await self._coordinator.admit(transactional_id, producer, partitions, add=add)
                check = _Check(
                    transactional_id, producer, partitions, add=add, response=self._loop.create_future()
                )
                self._enqueue(coordinator, check)
                return await check.response
        except TimeoutError:
            return dict.fromkeys(partitions, ErrorCode.COORDINATOR_NOT_AVAILABLE)

    def _enqueue(self, coordinator: int, check: _Check) -> None:
        """Queue a check for another broker, and start the task that sends to that broker unless it is running."""
        self._queues.setdefault(coordinator, deque()).append(check)
        if coordinator not in self._tasks:
            self._tasks[coordinator] = self._loop.create_task(self._send_checks(coordinator))

    async def _send_checks(self, coordinator: int) -> None:
        """Send a broker's queued checks until the queue is empty."""
        queue = self._queues[coordinator]
        link = self._links.setdefault(coordinator, BrokerLink(coordinator, self._connect))
        in_flight: list[_Check] = []
        try:
            while in_flight := _dequeue_batch(queue):
                body = _request(in_flight)
                try:
                    # Without the timeout, a dead connection would block all later checks.
                    response = await link.request(
                        ApiKey.ADD_PARTITIONS_TO_TXN, _VERSION, body, REQUEST_TIMEOUT_S
                    )
                except (PeerError, TimeoutError) as error:
                    cause = str(error) or f"broker {coordinator}: no response within {REQUEST_TIMEOUT_S:g} s"
                    logger.info("cannot reach a transaction coordinator: %s", cause)
                    for check in in_flight:
                        check.settle(ErrorCode.COORDINATOR_NOT_AVAILABLE)
                    continue
                _settle_from_response(in_flight, response)
        finally:
            del self._tasks[coordinator], self._queues[coordinator]
            for check in (*in_flight, *queue):
                check.settle(ErrorCode.COORDINATOR_NOT_AVAILABLE)


def _dequeue_batch(queue: deque[_Check]) -> list[_Check]:
    """Dequeue the checks for one request, at most one per transactional id because the response is keyed by that id."""
    batch: dict[str, _Check] = {}
    deferred: list[_Check] = []
    while queue and len(batch) < MAX_CHECKS_PER_REQUEST:
        check = queue.popleft()
        if check.response.done():
            continue  # timed out
        if check.transactional_id in batch:
            deferred.append(check)
        else:
            batch[check.transactional_id] = check
    queue.extendleft(reversed(deferred))
    return list(batch.values())


def _request(checks: Sequence[_Check]) -> Mapping[str, Any]:
    transactions = []
    for check in checks:
        topics: dict[str, list[int]] = {}
        for partition in check.partitions:
            topics.setdefault(partition.qualified_name, []).append(partition.partition)
        transactions.append(
            {
                "transactional_id": check.transactional_id,
                "producer_id": check.producer.producer_id,
                "producer_epoch": check.producer.epoch,
                "verify_only": not check.add,
                "topics": [{"name": name, "partitions": indexes} for name, indexes in topics.items()],
            }
        )
    return {"transactions": transactions}


def _settle_from_response(checks: Sequence[_Check], response: Any) -> None:
    if response.error_code is not ErrorCode.NONE:
        for check in checks:
            check.settle(response.error_code)
        return
    codes_by_id = {result.transactional_id: _codes_of(result) for result in response.results_by_transaction}
    for check in checks:
        codes = codes_by_id.get(check.transactional_id, {})
        check.settle(
            {
                partition: codes.get(partition, ErrorCode.UNKNOWN_SERVER_ERROR)
                for partition in check.partitions
            }
        )


def _codes_of(result: Any) -> Codes:
    """Return the error codes of one transaction in an AddPartitionsToTxn response."""
    return {
        TxnPartition.parse(topic.name, row.partition_index): row.partition_error_code
        for topic in result.topic_results
        for row in topic.results_by_partition
    }
