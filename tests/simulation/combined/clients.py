"""The clients of a combined schedule. They write keyed records and tombstones to all topics, and read them back."""

import asyncio
import itertools
from collections.abc import Callable
from typing import TYPE_CHECKING

from tests.checks.committed_reads import Seen, read_committed
from tests.simulation import messages
from tests.simulation.combined.history import Ack, History, Outcome, Transaction, Write
from tests.simulation.excuses import Excuse
from tests.simulation.fetch_errors import check_fetch_error
from tests.simulation.frames import ChannelClosed
from tests.simulation.producer import REQUEST_TIMEOUT_MS, check_write_error
from tests.simulation.transactional_producer import ProducerFenced, TransactionalProducer, TransactionFailed

from strandline_protocol.batch import build_batch
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.journal import TopicPartition
    from tests.simulation.transaction_clients import Diary

_KEY_LIFETIME_S = 6.0
_KEYS_IN_USE = 4
_TOMBSTONE_CHANCE = 0.35
_DELIVERY_S = 2.5
_METADATA_MAX_AGE_S = 3.0
_FETCH_BYTES = 2_000
_SIDE_ATTEMPTS = 3


class Recorder:
    """Draws the records of a client and adds them to the history.

    `weights` says how often each topic is written. `label_of` returns the label of the topic that took a record.
    """

    def __init__(
        self,
        client: SimClient,
        history: History,
        weights: dict[str, int],
        label_of: Callable[[Write, int], str],
    ) -> None:
        self.client = client
        self.history = history
        self._weights = weights
        self._label_of = label_of
        self._refresh_at = 0.0

    async def choose_partition(self) -> TopicPartition:
        """Return a partition that exists according to the client's metadata."""
        client = self.client
        while True:
            known = [partition for partition in sorted(client.leaders) if partition[0] in self._weights]
            if known and client.loop.time() < self._refresh_at:
                return client.rng.choices(known, [self._weights[topic] for topic, _ in known])[0]
            await client.refresh()
            self._refresh_at = client.loop.time() + _METADATA_MAX_AGE_S

    def draw(self, transaction: Transaction, partition: TopicPartition) -> list[Write]:
        """Draw one batch.

        Each key is in use for a few seconds only. Otherwise later writes would hide a wrong value before the final check.
        """
        rng = self.client.rng
        oldest_key = int(self.client.loop.time() * _KEYS_IN_USE / _KEY_LIFETIME_S)
        return [
            self.history.add_write(
                transaction,
                partition,
                b"k%d" % (oldest_key + rng.randrange(_KEYS_IN_USE)),
                tombstone=rng.random() < _TOMBSTONE_CHANCE,
            )
            for _ in range(rng.choice((1, 2, 2)))
        ]

    def acknowledge(self, writes: list[Write], base_offset: int) -> None:
        """Record the acknowledgement of a batch."""
        log = (self._label_of(writes[0], base_offset), writes[0].partition[1])
        for offset, write in enumerate(writes, base_offset):
            write.ack = Ack(log, offset, self.client.loop.time())


async def write_transactions(recorder: Recorder, producer: TransactionalProducer, diary: Diary) -> None:
    """Write transactions until the client stops or is fenced. A client that starts after the faults writes one."""
    client = recorder.client
    try:
        await client.refresh()
        await diary.begin(producer)
        number = 0
        while True:
            await _write_transaction(recorder, producer, recorder.history.begin(f"{diary.name}.{number}"))
            number += 1
            if client.stopping:
                return
            await asyncio.sleep(client.rng.uniform(0.3, 1.8))
    except ProducerFenced as fenced:
        diary.end(client, fenced)


async def _write_transaction(
    recorder: Recorder, producer: TransactionalProducer, transaction: Transaction
) -> None:
    client = recorder.client
    try:
        for _ in range(client.rng.choice((2, 3, 3))):
            partition = await recorder.choose_partition()
            writes = recorder.draw(transaction, partition)
            offset = await producer.send_records(partition, [write.record() for write in writes], _DELIVERY_S)
            recorder.acknowledge(writes, offset)
            if not client.stopping and client.rng.random() < 0.4:
                await asyncio.sleep(client.rng.uniform(0.05, 0.8))
        if client.rng.random() < 0.65:
            transaction.outcome = Outcome.UNKNOWN
            await producer.end(commit=True)
            transaction.outcome = Outcome.COMMITTED
            client.journal.event(f"{transaction.name} is committed")
            client.journal.count("transactions committed")
            return
    except TransactionFailed as failed:
        client.journal.event(f"{transaction.name} fails: {failed}")
    await producer.end(commit=False)
    transaction.outcome = Outcome.ABORTED
    client.journal.event(f"{transaction.name} is aborted")
    client.journal.count("transactions aborted")


async def write_plain(recorder: Recorder) -> None:
    """Write batches outside transactions with `acks=all`, without retries, until the client stops."""
    client = recorder.client
    number = 0
    while not client.stopping:
        await asyncio.sleep(client.rng.uniform(0.1, 0.7))
        partition = await recorder.choose_partition()
        leader = client.leader(partition)
        if leader is None:
            await client.refresh()
            continue
        transaction = recorder.history.begin(f"{client.name}.{number}")
        transaction.outcome = Outcome.UNKNOWN
        number += 1
        writes = recorder.draw(transaction, partition)
        produced = await _produce(client, leader.broker, writes)
        if produced.error:
            await client.refresh()
        else:
            recorder.acknowledge(writes, produced.base_offset)
            transaction.outcome = Outcome.COMMITTED


async def write_side_topic(
    client: SimClient, history: History, topic: str, interval_s: float = 0.8, *, may_be_denied: bool = False
) -> None:
    """Write to a topic that only share groups read, until the client stops.

    A new leader may get a large batch first, which takes all offsets that an unclean election has freed.
    """
    partition, epoch = (topic, 0), 0
    for number in itertools.count():
        await asyncio.sleep(client.rng.uniform(0.5, 1.5) * interval_s)
        if client.stopping:
            return
        transaction = history.begin(f"{client.name}.{number}")
        transaction.outcome = Outcome.UNKNOWN
        for _ in range(_SIDE_ATTEMPTS):
            if (leader := client.leader(partition)) is not None:
                size = client.rng.choice((1, 2) if leader.epoch == epoch else (1, 20))
                writes = [history.add_write(transaction, partition, b"k") for _ in range(size)]
                if not (await _produce(client, leader.broker, writes, may_be_denied=may_be_denied)).error:
                    epoch = leader.epoch
                    break
            await client.refresh()


async def _produce(
    client: SimClient, broker: int, writes: list[Write], *, may_be_denied: bool = False
) -> messages.Produced:
    batch = build_batch([write.record()._replace(timestamp=client.now_ms()) for write in writes])
    topic, index = writes[0].partition
    client.journal.count("produce requests")
    try:
        response = await client.ask(
            broker,
            lambda cid, name: messages.produce(cid, name, topic, index, batch, -1, REQUEST_TIMEOUT_MS),
            _DELIVERY_S,
        )
    except ChannelClosed:
        return messages.Produced(ErrorCode.NETWORK_EXCEPTION, -1)
    produced = messages.read_produced(response)
    if produced.error == ErrorCode.TOPIC_AUTHORIZATION_FAILED and may_be_denied:
        client.journal.excuse(Excuse.REQUEST_DENIED)
    elif produced.error:
        check_write_error(client, (topic, index), produced.error)
    return produced


class Reader:
    """A consumer with `read_committed`. It adds every record that it receives to the history."""

    def __init__(self, client: SimClient, history: History) -> None:
        self.client = client
        self._history = history

    async def run(self, partitions: list[TopicPartition]) -> None:
        """Follow the partitions until the client stops, and seek to an older offset now and then."""
        client = self.client
        offsets = dict.fromkeys(partitions, 0)
        while not client.stopping:
            await asyncio.sleep(client.rng.uniform(0.2, 0.8))
            partition = client.rng.choice(partitions)
            if client.rng.random() < 0.2:
                offsets[partition] = client.rng.randint(0, offsets[partition])
            _, offsets[partition] = await self.fetch(partition, offsets[partition])

    async def fetch(self, partition: TopicPartition, offset: int) -> tuple[list[Seen], int]:
        """Fetch once from the leader. Return the records and the next offset, which is the log start if out of range."""
        client = self.client
        leader = client.leader(partition)
        if leader is None:
            await client.refresh()
            return [], offset
        wanted = [(partition[0], [messages.FetchFrom(partition[1], leader.epoch, offset)])]
        client.journal.count("fetch requests")
        try:
            response = await client.ask(
                leader.broker,
                lambda cid, name: messages.fetch(
                    cid, name, wanted, max_wait_ms=200, max_bytes=_FETCH_BYTES, committed=True
                ),
            )
        except ChannelClosed:
            await client.refresh()
            return [], offset
        (fetched,) = messages.read_fetched(response)
        if fetched.error:
            check_fetch_error(client.journal, leader, offset, fetched)
            if fetched.error == ErrorCode.OFFSET_OUT_OF_RANGE:
                return [], max(fetched.log_start, 0)
            await client.refresh()
            return [], offset
        records, next_offset = read_committed(fetched.records, fetched.aborted, offset)
        for seen in records:
            self._history.delivered.setdefault(seen.id, f"a consumer of {partition} at {seen.offset}")
        return records, next_offset
