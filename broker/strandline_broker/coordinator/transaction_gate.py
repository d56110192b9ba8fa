"""Checks with the transaction coordinator that partitions belong to a producer's open transaction (KIP-890).

A transaction's first batch in each partition waits for this check. Checks that queue up while a request to the same
coordinator is in flight are batched into the next request. A local coordinator is called directly. At most `MAX_WAITING`
checks may wait.

Source: Apache Kafka 4.2, `AddPartitionsToTxnManager`, `ReplicaManager.handleProduceAppend`.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from strandline_broker.coordinator.broker_link import BrokerLink
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.limits import note_reached
from strandline_broker.machine import ProducerEpoch, TxnPartition
from strandline_broker.net.peers import PeerError
from strandline_broker.wire.apis import ApiKey

if TYPE_CHECKING:
    from strandline_broker.coordinator.transactions import TransactionCoordinator
    from strandline_broker.net.peers import PeerConnection

logger = logging.getLogger(__name__)

Codes: TypeAlias = Mapping[TxnPartition, ErrorCode]
ANSWER_S: Final = 5.0
MAX_WAITING: Final = 10_000
MAX_ASKED: Final = 1_000
"""Transactions in one request."""
_VERSION = 5


class _Question:
    """The pending check of one Produce or TxnOffsetCommit request."""

    __slots__ = ("add", "answer", "partitions", "producer", "transactional_id")

    def __init__(
        self,
        transactional_id: str,
        producer: ProducerEpoch,
        partitions: Sequence[TxnPartition],
        *,
        add: bool,
        answer: asyncio.Future[Codes],
    ) -> None:
        self.transactional_id = transactional_id
        self.producer = producer
        self.partitions = partitions
        self.add = add
        self.answer = answer

    def settle(self, codes: Codes | ErrorCode) -> None:
        """Complete the check, unless its caller has stopped waiting."""
        if isinstance(codes, ErrorCode):
            codes = dict.fromkeys(self.partitions, codes)
        if not self.answer.done():
            self.answer.set_result(codes)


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
        self._queues: dict[int, deque[_Question]] = {}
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
            return await self._ask(transactional_id, producer, partitions, add=add)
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

    async def _ask(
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
        sent = [self._coordinator.recordable(partition) for partition in partitions]
        try:
            async with asyncio.timeout(ANSWER_S):
                if coordinator == self._own_id:
                    codes = await self._coordinator.admit(transactional_id, producer, sent, add=add)
                else:
                    question = _Question(
                        transactional_id, producer, sent, add=add, answer=self._loop.create_future()
                    )
                    self._queues.setdefault(coordinator, deque()).append(question)
                    if coordinator not in self._tasks:
                        self._tasks[coordinator] = self._loop.create_task(self._ask_broker(coordinator))
                    codes = await question.answer
        except TimeoutError:
            return dict.fromkeys(partitions, ErrorCode.COORDINATOR_NOT_AVAILABLE)
        return {partition: codes[key] for partition, key in zip(partitions, sent, strict=True)}

    async def _ask_broker(self, coordinator: int) -> None:
        """Send a broker's queued checks until the queue is empty."""
        queue = self._queues[coordinator]
        link = self._links.setdefault(coordinator, BrokerLink(coordinator, self._connect))
        asked: list[_Question] = []
        try:
            while queue:
                asked = _take(queue)
                try:
                    answer = await link.ask(ApiKey.ADD_PARTITIONS_TO_TXN, _VERSION, _request(asked))
                except PeerError as error:
                    logger.info("cannot reach a transaction coordinator: %s", error)
                    for question in asked:
                        question.settle(ErrorCode.COORDINATOR_NOT_AVAILABLE)
                    continue
                _settle(asked, answer)
        finally:
            del self._tasks[coordinator], self._queues[coordinator]
            for question in (*asked, *queue):
                question.settle(ErrorCode.COORDINATOR_NOT_AVAILABLE)


def _take(queue: deque[_Question]) -> list[_Question]:
    """Dequeue the checks for one request, at most one per transactional id because the response is keyed by that id."""
    taken: dict[str, _Question] = {}
    left: list[_Question] = []
    while queue and len(taken) < MAX_ASKED:
        question = queue.popleft()
        if question.answer.done():
            continue  # timed out
        if question.transactional_id in taken:
            left.append(question)
        else:
            taken[question.transactional_id] = question
    queue.extendleft(reversed(left))
    return list(taken.values())


def _request(questions: Sequence[_Question]) -> Mapping[str, Any]:
    transactions = []
    for question in questions:
        topics: dict[str, list[int]] = {}
        for partition in question.partitions:
            topics.setdefault(partition.qualified_name, []).append(partition.partition)
        transactions.append(
            {
                "transactional_id": question.transactional_id,
                "producer_id": question.producer.producer_id,
                "producer_epoch": question.producer.epoch,
                "verify_only": not question.add,
                "topics": [{"name": name, "partitions": indexes} for name, indexes in topics.items()],
            }
        )
    return {"transactions": transactions}


def _settle(questions: Sequence[_Question], answer: Any) -> None:
    if answer.error_code is not ErrorCode.NONE:
        for question in questions:
            question.settle(answer.error_code)
        return
    found = {
        result.transactional_id: {
            TxnPartition.parse(topic.name, part.partition_index): part.partition_error_code
            for topic in result.topic_results
            for part in topic.results_by_partition
        }
        for result in answer.results_by_transaction
    }
    for question in questions:
        codes = found.get(question.transactional_id, {})
        question.settle(
            {
                partition: codes.get(partition, ErrorCode.UNKNOWN_SERVER_ERROR)
                for partition in question.partitions
            }
        )
