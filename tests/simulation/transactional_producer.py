"""A transactional producer that sends the same requests and handles errors in the same way as Java's.

    start ──▶ send, send_offsets ──▶ end(commit=True) ──▶ the next transaction
                │ TransactionFailed ──▶ end(commit=False) ──▶ the next transaction
                └ ProducerFenced: another producer has the id, or the transaction timed out

It retries for as long as its process lives, so a request that never succeeds is detected as a hang.

In transaction version 2, brokers add partitions implicitly and each transaction has its own epoch. In version 1, a delayed
request can affect the next transaction of the same epoch, and no broker can detect that (`tests/model/transactions.py`). In
version 1, this producer therefore bumps its epoch whenever a response is lost (KIP-360).

Source: Apache Kafka 4.2, `TransactionManager`, `Sender`.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import Any

from tests.simulation import messages
from tests.simulation.client import SimClient
from tests.simulation.excuses import Excuse
from tests.simulation.frames import ChannelClosed
from tests.simulation.journal import TopicPartition
from tests.simulation.producer import REQUEST_TIMEOUT_MS, RETRIABLE

from strandline_protocol import cold
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode

DELIVERY_S = 8.0
"""The time after which an unacknowledged batch fails its transaction."""
_BACKOFF_S = (0.02, 0.15)
_ELSEWHERE = frozenset({ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE})
_AGAIN = RETRIABLE | {ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.CONCURRENT_TRANSACTIONS}
_FENCED = frozenset({ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.PRODUCER_FENCED})
_FAILED = frozenset(
    {
        ErrorCode.INVALID_PRODUCER_ID_MAPPING,
        ErrorCode.UNKNOWN_PRODUCER_ID,
        ErrorCode.TRANSACTION_ABORTABLE,
        ErrorCode.ILLEGAL_GENERATION,
        ErrorCode.UNKNOWN_MEMBER_ID,
    }
)
_REFUSED_BATCH = _FENCED | _FAILED | {ErrorCode.INVALID_TXN_STATE, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER}
_TRANSACTION, _GROUP = True, False
Errors = Callable[[Any], Sequence[ErrorCode]]


class ProducerFenced(Exception):  # noqa: N818 - it names what happened
    """The producer is no longer usable. `open_s` is the age of its transaction, in case a timeout was the cause."""

    def __init__(self, text: str, open_s: float = math.inf) -> None:
        super().__init__(text)
        self.open_s = open_s


class TransactionFailed(Exception):  # noqa: N818 - it names what happened
    """This transaction has to be aborted."""


class TransactionalProducer:
    """A transactional producer. `version` is the transaction version, 1 or 2."""

    def __init__(self, client: SimClient, transactional_id: str, *, version: int, timeout_ms: int) -> None:
        self.client = client
        self.transactional_id = transactional_id
        self.version = version
        self.timeout_ms = timeout_ms
        self.producer_id = -1
        self.epoch = -1
        self._began_at = 0.0
        self.on_end: Callable[[], None] | None = None
        """Called once, before the end of a transaction is sent."""
        self._sequences: dict[TopicPartition, int] = defaultdict(int)
        self._coordinators: dict[tuple[bool, str], int] = {}
        self._added: set[TopicPartition | str] = set()
        self.written: set[TopicPartition] = set()
        """The partitions in which this transaction has an acknowledged batch."""
        self._answer_lost = False

    @property
    def in_transaction(self) -> bool:
        """Whether a coordinator may know of an open transaction."""
        return bool(self._added)

    async def start(self) -> None:
        """Acquire the transactional id, and fence its previous owner. Raises ProducerFenced."""
        while self.version > 1 and not await self._is_version_2():
            await self._pause()
        await self._take_epoch()

    async def _is_version_2(self) -> bool:
        body = {"client_software_name": "simulator", "client_software_version": "1"}
        try:
            data = await self.client.ask_any(
                lambda cid, name: cold.encode_request(ApiKey.API_VERSIONS, 3, cid, name, body)
            )
        except ChannelClosed:
            return False
        features = cold.decode_response(ApiKey.API_VERSIONS, 3, data)[1].finalized_features
        return any(one.name == "transaction.version" and one.max_version_level >= 2 for one in features)

    async def _take_epoch(self) -> None:
        """Request a new epoch. A producer that already has one sends it, and is rejected if it has been fenced."""
        answer = await self._ask(
            ApiKey.INIT_PRODUCER_ID,
            4,
            {
                "transactional_id": self.transactional_id,
                "transaction_timeout": timedelta(milliseconds=self.timeout_ms),
                "producer_id": self.producer_id,
                "producer_epoch": self.epoch,
            },
            lambda answer: (answer.error_code,),
        )
        self._goes_on_as(answer.producer_id, answer.producer_epoch)
        self._answer_lost = False

    def _goes_on_as(self, producer_id: int, epoch: int) -> None:
        self.client.journal.event(
            f"{self.client.process.name} is {self.transactional_id}: producer {producer_id}, epoch {epoch}"
        )
        self.producer_id, self.epoch = producer_id, epoch
        self._sequences.clear()

    # -- in a transaction ----------------------------------------------------------------------------------------------

    def _begin(self) -> None:
        if not self._added:
            self._began_at = self.client.loop.time()

    async def send(self, partition: TopicPartition, values: Sequence[bytes]) -> None:
        """Write values without keys; see `send_records`."""
        await self.send_records(partition, [Record(value=value) for value in values])

    async def send_records(
        self, partition: TopicPartition, records: Sequence[Record], delivery_s: float = DELIVERY_S
    ) -> int:
        """Write one batch and return its acknowledged base offset. Raises TransactionFailed, ProducerFenced."""
        self._begin()
        if self.version == 1 and partition not in self._added:
            await self._add(partition)
        self._added.add(partition)
        client = self.client
        sequence = self._sequences[partition]
        now_ms = client.now_ms()
        data = build_batch(
            [record._replace(timestamp=now_ms) for record in records],
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            base_sequence=sequence,
            transactional=True,
        )
        deadline = client.loop.time() + delivery_s
        while True:
            error, base_offset = await self._produce(partition, data)
            if error in (ErrorCode.NONE, ErrorCode.DUPLICATE_SEQUENCE_NUMBER):
                self._sequences[partition] = sequence + len(records)
                self.written.add(partition)
                client.journal.count("acked batches")
                return base_offset
            client.journal.count(f"produce error {int(error)}")
            if error not in _AGAIN or client.loop.time() >= deadline:
                if error not in _AGAIN and error not in _REFUSED_BATCH:
                    client.journal.violation("producer refused", f"{client.process.name}: {error.name}")
                self._answer_lost = True
                raise TransactionFailed(error.name)
            await self._pause()
            await client.refresh()

    async def _add(self, partition: TopicPartition) -> None:
        await self._ask(
            ApiKey.ADD_PARTITIONS_TO_TXN,
            3,
            {
                "v3_and_below_transactional_id": self.transactional_id,
                "v3_and_below_producer_id": self.producer_id,
                "v3_and_below_producer_epoch": self.epoch,
                "v3_and_below_topics": [{"name": partition[0], "partitions": [partition[1]]}],
            },
            lambda answer: [
                row.partition_error_code
                for topic in answer.results_by_topic_v3_and_below
                for row in topic.results_by_partition
            ],
            may_be_deleted=partition[0] in self.client.journal.deletable,
        )

    async def _produce(self, partition: TopicPartition, data: bytes) -> tuple[ErrorCode, int]:
        client = self.client
        leader = client.leader(partition)
        if leader is None:
            return ErrorCode.LEADER_NOT_AVAILABLE, -1
        client.journal.count("produce requests")
        try:
            answer = await client.ask(
                leader.broker,
                lambda cid, name: messages.produce_in_transaction(
                    cid,
                    name,
                    self.transactional_id,
                    *partition,
                    data,
                    REQUEST_TIMEOUT_MS,
                    version=11 if self.version == 1 else 12,
                ),
                2 * REQUEST_TIMEOUT_MS / 1000,
            )
        except ChannelClosed:
            self._answer_lost = True
            return ErrorCode.NETWORK_EXCEPTION, -1
        produced = messages.read_produced_in_transaction(answer)
        if produced.error in _AGAIN:
            client.journal.excuse(Excuse.RETRIABLE_ERROR)
        return ErrorCode(produced.error), produced.base_offset

    async def send_offsets(
        self, group: str, generation: int, member: str, topic: str, offsets: Mapping[int, int]
    ) -> None:
        """Commit offsets of a group with this transaction. Raises TransactionFailed, ProducerFenced."""
        self._begin()
        producer = {
            "transactional_id": self.transactional_id,
            "producer_id": self.producer_id,
            "producer_epoch": self.epoch,
            "group_id": group,
        }
        if self.version == 1 and group not in self._added:
            await self._ask(ApiKey.ADD_OFFSETS_TO_TXN, 3, producer, lambda answer: (answer.error_code,))
        self._added.add(group)
        rows = [
            {"partition_index": index, "committed_offset": offset, "committed_metadata": ""}
            for index, offset in offsets.items()
        ]
        await self._ask(
            ApiKey.TXN_OFFSET_COMMIT,
            4 if self.version == 1 else 5,
            {
                **producer,
                "generation_id_or_member_epoch": generation,
                "member_id": member,
                "topics": [{"name": topic, "partitions": rows}],
            },
            lambda answer: [row.error_code for topic in answer.topics for row in topic.partitions],
            group=group,
        )

    async def end(self, *, commit: bool) -> None:
        """End the transaction. Raises ProducerFenced, or TransactionFailed if it cannot be committed."""
        if self._added:
            on_end, self.on_end = self.on_end, None
            if on_end is not None:
                on_end()
            answer = await self._ask(
                ApiKey.END_TXN,
                4 if self.version == 1 else 5,
                {
                    "transactional_id": self.transactional_id,
                    "producer_id": self.producer_id,
                    "producer_epoch": self.epoch,
                    "committed": commit,
                },
                lambda answer: (answer.error_code,),
            )
            self._added.clear()
            self.written.clear()
            if self.version > 1:
                self._goes_on_as(answer.producer_id, answer.producer_epoch)
        if self.version == 1 and self._answer_lost:
            await self._take_epoch()

    # -- coordinators --------------------------------------------------------------------------------------------------

    async def _ask(
        self,
        key: ApiKey,
        version: int,
        body: Mapping[str, Any],
        errors: Errors,
        *,
        group: str = "",
        may_be_deleted: bool = False,
    ) -> Any:
        """Send a request to the coordinator of the transaction or of a group, and retry until it responds.

        `may_be_deleted` means that the request names a topic that the schedule deletes, so an unknown partition is not
        retried.
        """
        client = self.client
        place = (_GROUP, group) if group else (_TRANSACTION, self.transactional_id)
        while True:
            coordinator = await self._find(*place)
            try:
                channel = await client.channel(coordinator)
            except ChannelClosed:
                self._coordinators.pop(place, None)
                await self._pause()
                await client.refresh()
                continue
            try:
                data = await channel.ask(
                    client.frame(lambda cid, name: cold.encode_request(key, version, cid, name, body)), 4.0
                )
            except ChannelClosed:
                self._answer_lost = True
                self._coordinators.pop(place, None)
                await self._pause()
                continue
            answer = cold.decode_response(key, version, data)[1]
            error = next((error for error in errors(answer) if error), ErrorCode.NONE)
            if not error:
                return answer
            client.journal.count(f"{key.name} error {int(error)}")
            if error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION and may_be_deleted:
                raise TransactionFailed(error.name)
            self._judge(key, error)
            if error in _ELSEWHERE or error not in _AGAIN:
                self._coordinators.pop(place, None)
            await self._pause()

    def _judge(self, key: ApiKey, error: ErrorCode) -> None:
        """Raise for an error that ends the transaction or the producer. Return if the error is retriable."""
        if error in _ELSEWHERE or error in _AGAIN:
            return
        name = f"{self.client.process.name}: {key.name} {error.name}"
        self.client.journal.event(name)
        open_s = self.client.loop.time() - self._began_at
        if error in _FENCED:
            raise ProducerFenced(name, open_s)
        if error in _FAILED:
            self._answer_lost = True
            raise TransactionFailed(name)
        if error is ErrorCode.INVALID_TXN_STATE and key is ApiKey.END_TXN and self.version > 1:
            raise ProducerFenced(name, open_s)  # the transaction timed out, and the coordinator aborted it
        self.client.journal.violation("producer refused", name)
        raise ProducerFenced(name)

    async def _find(self, transactions: bool, key: str) -> int:
        client = self.client
        while (transactions, key) not in self._coordinators:
            try:
                error, broker = messages.read_coordinator(
                    await client.ask_any(
                        lambda cid, name: messages.find_coordinator(cid, name, key, transactions=transactions)
                    )
                )
            except ChannelClosed:
                error = int(ErrorCode.NETWORK_EXCEPTION)
            if not error:
                self._coordinators[transactions, key] = broker
            elif (
                ErrorCode(error) is not ErrorCode.COORDINATOR_NOT_AVAILABLE and ErrorCode(error) not in _AGAIN
            ):
                client.journal.violation("no coordinator", f"{client.name}: {ErrorCode(error).name}")
                raise ProducerFenced(ErrorCode(error).name)
            else:
                await self._pause()
        return self._coordinators[transactions, key]

    async def _pause(self) -> None:
        await asyncio.sleep(self.client.rng.uniform(*_BACKOFF_S))
