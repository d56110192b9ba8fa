"""Clients that write transactions, and clients that copy those records exactly once.

They record a history for `tests.checks.transaction_check`.
"""

import asyncio
import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from tests.checks.history import Key
from tests.checks.transaction_check import Transaction
from tests.simulation import messages
from tests.simulation.client import SimClient
from tests.simulation.frames import ChannelClosed
from tests.simulation.group import GroupMember, Rejoin
from tests.simulation.journal import Commit, Committed, TopicPartition, value_of
from tests.simulation.producer import REQUEST_TIMEOUT_MS
from tests.simulation.transactional_producer import ProducerFenced, TransactionalProducer, TransactionFailed

from strandline_protocol import cold
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.simulation.transaction_reader import TransactionFollower

_UNSTABLE = ErrorCode.UNSTABLE_OFFSET_COMMIT


@dataclass(slots=True)
class Diary:
    """One client's record: when it requested a producer id, its first (id, epoch), and each confirmed commit."""

    transactional_id: str
    name: str
    asked_at: float = math.inf
    producer: tuple[int, int] = (-1, -1)
    ready_at: float = -1.0
    commits: list[tuple[float, float]] = field(default_factory=list)
    fenced_at: float = math.inf
    open_s: float = math.inf
    """The age of the client's transaction when it was fenced."""

    async def begin(self, producer: TransactionalProducer) -> None:
        """Start the producer."""
        loop = producer.client.loop
        self.asked_at = loop.time()
        await producer.start()
        self.producer = (producer.producer_id, producer.epoch)
        self.ready_at = loop.time()

    def end(self, client: SimClient, fenced: ProducerFenced) -> None:
        """Record that the producer is no longer usable."""
        self.fenced_at, self.open_s = client.loop.time(), fenced.open_s
        client.journal.count("producers fenced")
        client.journal.event(f"{self.name} ends: {fenced}")


class Writer:
    """Writes transactions to some partitions until it stops or is fenced.

    It begins only transactions that it can finish, and writes at least one even if it is stopped immediately.
    """

    def __init__(
        self,
        producer: TransactionalProducer,
        partitions: list[TopicPartition],
        transactions: list[Transaction],
        diary: Diary,
    ) -> None:
        self.client = producer.client
        self.producer = producer
        self.diary = diary
        self._partitions = partitions
        self._transactions = transactions

    async def run(self) -> None:
        """Write until the client stops."""
        client = self.client
        try:
            await client.refresh()
            await self.diary.begin(self.producer)
            number = 0
            while True:
                await self._write(f"{self.diary.name}.{number}")
                number += 1
                if client.stopping:
                    return
                await asyncio.sleep(client.rng.uniform(0.3, 2))
        except ProducerFenced as fenced:
            self.diary.end(client, fenced)

    async def _write(self, name: str) -> None:
        client, producer = self.client, self.producer
        sent: list[int] = []
        transaction = Transaction(name, sent)
        self._transactions.append(transaction)
        commit = client.rng.random() < 0.7
        try:
            for _ in range(client.rng.choice((1, 2, 2, 3))):
                partition = client.rng.choice(self._partitions)
                numbers = range(len(sent), len(sent) + client.rng.choice((1, 1, 2)))
                sent += [partition[1]] * len(numbers)
                await producer.send(partition, [value_of(Key(name, number)) for number in numbers])
                if not client.stopping and client.rng.random() < 0.3:
                    await asyncio.sleep(client.rng.uniform(0.05, 1))
            if commit:
                transaction.commit_asked = True
                begun = client.loop.time()
                await producer.end(commit=True)
                transaction.confirmed = True
                self.diary.commits.append((begun, client.loop.time()))
                client.journal.count("transactions committed")
                return
        except TransactionFailed as failed:
            client.journal.event(f"{name} fails: {failed}")
        await producer.end(commit=False)
        transaction.aborted = True
        client.journal.count("transactions aborted")


class PlainWriter:
    """Writes single non-transactional records between the transactions, without retries."""

    def __init__(
        self, client: SimClient, partitions: list[TopicPartition], transactions: list[Transaction]
    ) -> None:
        self.client = client
        self._partitions = partitions
        self._transactions = transactions

    async def run(self) -> None:
        """Write until the client stops."""
        client = self.client
        number = 0
        await client.refresh()
        while not client.stopping:
            await asyncio.sleep(client.rng.uniform(0.5, 3))
            partition = client.rng.choice(self._partitions)
            leader = client.leader(partition)
            if leader is None:
                await client.refresh()
                continue
            record = Transaction(f"{client.name}.{number}", [partition[1]], commit_asked=True)
            number += 1
            self._transactions.append(record)
            value = value_of(Key(record.name, 0))
            data = build_batch([Record(timestamp=client.now_ms(), value=value)])
            client.journal.count("produce requests")
            try:
                answer = await client.ask(
                    leader.broker,
                    lambda cid, name, place=partition, data=data: messages.produce(  # type: ignore[misc]
                        cid, name, *place, data, -1, REQUEST_TIMEOUT_MS
                    ),
                )
                record.confirmed = not messages.read_produced(answer).error
            except ChannelClosed:
                pass
            if not record.confirmed:
                await client.refresh()


class Copier(GroupMember):
    """Copies one topic to another as a member of a group: records and offsets in one transaction."""

    def __init__(
        self,
        producer: TransactionalProducer,
        follower: TransactionFollower,
        group: str,
        partitions: list[TopicPartition],
        target: str,
        diary: Diary,
        unaware: Callable[[int], bool],
    ) -> None:
        """`unaware` is passed to `GroupMember`."""
        super().__init__(producer.client, group, partitions, unaware)
        self.producer = producer
        self.diary = diary
        self._follower: TransactionFollower = follower
        self._target = target
        self._taken: dict[int, int] = {}
        """The number of records in each partition's current run that are copied or left to another member."""

    async def run(self) -> None:
        """Copy until the client's process ends or the producer is fenced."""
        client = self.client
        try:
            await client.refresh()
            await self.diary.begin(self.producer)
            await super().run()
        except ProducerFenced as fenced:
            self.diary.end(client, fenced)

    async def _take_over(self, indexes: list[int]) -> None:
        """Resume at the offsets of the group's last transaction, and wait for it if it is still open."""
        client = self.client
        body = {
            "group_id": self.group,
            "topics": [{"name": self.topic, "partition_indexes": indexes}],
            "require_stable": True,
        }
        while indexes:
            started, unaware = client.loop.time(), self._unaware(self._coordinator)
            answer = await self._ask(
                lambda cid, name: cold.encode_request(ApiKey.OFFSET_FETCH, 7, cid, name, body)
            )
            found = cold.decode_response(ApiKey.OFFSET_FETCH, 7, answer)[1]
            rows = [row for topic in found.topics for row in topic.partitions]
            error = found.error_code or next((row.error_code for row in rows if row.error_code), 0)
            if error != _UNSTABLE:
                self._check(int(error))
                for row in rows:
                    read = Committed(row.committed_offset, started, client.loop.time(), unaware)
                    client.journal.committed[self.topic, row.partition_index].append(read)
                self._committed = {row.partition_index: max(0, row.committed_offset) for row in rows}
                break
            client.journal.count("unstable offsets")
            await asyncio.sleep(client.rng.uniform(0.1, 0.4))
            self._check(await self._beat())
        self._begin_at_committed(indexes)

    def _begin_at_committed(self, indexes: list[int]) -> None:
        self._follower.assign({(self.topic, index): self._committed[index] for index in indexes})
        self._taken = dict.fromkeys(indexes, 0)

    async def _consume(self) -> None:
        client = self.client
        next_beat = client.loop.time()
        while True:
            await self._follower.poll()
            await self._copy()
            await asyncio.sleep(client.rng.uniform(0.2, 1.2))
            if client.loop.time() >= next_beat:
                self._check(await self._beat())
                next_beat = client.loop.time() + client.rng.uniform(0.5, 1.5)

    async def _copy(self) -> None:
        """Copy the records that were read, if any."""
        client, producer = self.client, self.producer
        ends = {
            partition[1]: run.end
            for partition, run in self._follower.runs.items()
            if partition[1] in self._taken and run.end > self._committed[partition[1]]
        }
        if not ends:
            return
        commit = client.stopping or client.rng.random() < 0.9
        try:
            for index in ends:
                reads = self._follower.runs[self.topic, index].reads[self._taken[index] :]
                if reads:
                    values = [value_of(read.key) if read.key is not None else b"?" for read in reads]
                    await producer.send((self._target, index), values)
            await producer.send_offsets(self.group, self._generation, self._member, self.topic, ends)
            if commit:
                await self._commit_copy(ends)
                return
        except TransactionFailed as failed:
            client.journal.event(f"{self.diary.name}: a copy fails: {failed}")
            await producer.end(commit=False)
            raise Rejoin from None
        await producer.end(commit=False)
        client.journal.count("copies aborted")
        self._begin_at_committed(list(self._taken))

    async def _commit_copy(self, ends: dict[int, int]) -> None:
        client, commits = self.client, self.client.journal.commits
        begun = client.loop.time()
        asked = {index: Commit(offset, begun) for index, offset in ends.items()}
        for index, commit in asked.items():
            commits[self.topic, index].append(commit)
        try:
            await self.producer.end(commit=True)
        except TransactionFailed:
            for index, commit in asked.items():
                commits[self.topic, index].remove(commit)  # it will be aborted
            raise
        for commit in asked.values():
            commit.ended = client.loop.time()
        self.diary.commits.append((begun, client.loop.time()))
        client.journal.count("copies committed")
        client.journal.count("commits")
        self._committed |= ends
        for index in ends:
            self._taken[index] = len(self._follower.runs[self.topic, index].reads)
