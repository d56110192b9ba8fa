"""Simulated producers, with and without idempotence.

An `IdempotentProducer` behaves like librdkafka with `enable.idempotence`. It has up to five batches per partition in
flight, and after a failure it resends all unacknowledged batches in order with their original sequence numbers. It never
gives up, so each of its records must end up in the log exactly once.

A `CarelessProducer` uses acks=1, without sequence numbers or retries. Its acknowledged records may be lost, but never
duplicated.
"""

import asyncio
from collections import deque
from dataclasses import dataclass, field

from tests.checks.history import UNKNOWN_OFFSET, Key
from tests.simulation import messages
from tests.simulation.client import Build, SimClient
from tests.simulation.excuses import Excuse
from tests.simulation.frames import ChannelClosed
from tests.simulation.journal import TopicPartition, value_of

from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode

MAX_IN_FLIGHT = 5
REQUEST_TIMEOUT_MS = 3_000
_BACKOFF_S = (0.05, 0.2)

# The errors that a client retries: Kafka's RetriableException, and a few more that librdkafka retries.
RETRIABLE = frozenset(
    {
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.UNKNOWN_LEADER_EPOCH,
    }
)
_SEQUENCE_GAP = int(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
_DUPLICATE = int(ErrorCode.DUPLICATE_SEQUENCE_NUMBER)


def check_write_error(client: SimClient, partition: TopicPartition, error: int) -> None:
    """Report the error of a Produce response, unless a client would retry it."""
    if error in RETRIABLE:
        client.journal.excuse(Excuse.RETRIABLE_ERROR)
    else:
        client.journal.violation("producer refused", f"{client.name} in {partition}: {ErrorCode(error).name}")


@dataclass(slots=True)
class _Batch:
    keys: list[Key]
    data: bytes
    answer: asyncio.Future[bytes] | None = None
    acked: bool = False


@dataclass(slots=True)
class Lane:
    """One partition of an idempotent producer."""

    partition: TopicPartition
    interval_s: float
    window: int
    next_number: int = 0
    queue: deque[_Batch] = field(default_factory=deque)
    sent_to: int = -1

    @property
    def idle(self) -> bool:
        """Whether everything is acknowledged."""
        return not self.queue


class IdempotentProducer:
    """An idempotent producer. `lanes` holds the partitions to which it writes."""

    def __init__(self, client: SimClient, lanes: list[Lane]) -> None:
        self.client = client
        self.lanes = lanes
        self._producer_id = -1
        self._epoch = -1

    @property
    def stuck(self) -> list[str]:
        """The work that is not acknowledged yet."""
        return [
            f"{self.client.name} {lane.partition}: {len(lane.queue)}" for lane in self.lanes if lane.queue
        ]

    async def run(self) -> None:
        """Produce until the client stops, then finish."""
        await self._initialize()
        async with asyncio.TaskGroup() as tasks:
            for lane in self.lanes:
                tasks.create_task(self._run_lane(lane))

    async def _initialize(self) -> None:
        client = self.client
        while True:
            try:
                error, producer_id, epoch = messages.read_producer_id(
                    await client.ask_any(messages.init_producer_id)
                )
            except ChannelClosed:
                error = int(ErrorCode.NETWORK_EXCEPTION)
            if not error:
                break
            await asyncio.sleep(client.rng.uniform(0.1, 0.5))
        client.journal.event(f"{client.name} has producer id {producer_id}")
        self._producer_id, self._epoch = producer_id, epoch

    async def _run_lane(self, lane: Lane) -> None:
        client = self.client
        due = client.loop.time() + client.rng.uniform(0, lane.interval_s)
        while True:
            now = client.loop.time()
            while not client.stopping and now >= due and len(lane.queue) < lane.window:
                self._add(lane)
                due += lane.interval_s * client.rng.uniform(0.3, 1.7)
            due = max(due, now)  # do not catch up on missed sends with a burst
            if not lane.queue:
                if client.stopping:
                    return
                await asyncio.sleep(due - now)
                continue
            if not await self._send(lane):
                await self._retry(lane)
                continue
            head = lane.queue[0]
            assert head.answer is not None
            if not client.stopping and len(lane.queue) < lane.window and not head.answer.done():
                await asyncio.wait([head.answer], timeout=max(0.0, due - client.loop.time()))
                if not head.answer.done():
                    continue
            await self._settle(lane)

    def _add(self, lane: Lane) -> None:
        client = self.client
        first = lane.next_number
        count = client.rng.choice((1, 1, 1, 2, 3))
        lane.next_number += count
        name = f"{client.name}:{lane.partition[0]}:{lane.partition[1]}"
        keys = [Key(name, number) for number in range(first, first + count)]
        for key in keys:
            client.journal.sent(lane.partition, key)
        now_ms = client.now_ms()
        data = build_batch(
            [Record(timestamp=now_ms, value=value_of(key)) for key in keys],
            producer_id=self._producer_id,
            producer_epoch=self._epoch,
            base_sequence=first,
        )
        lane.queue.append(_Batch(keys, data))

    async def _send(self, lane: Lane) -> bool:
        """Send the batches that are not in flight, and return whether the connection accepted them."""
        client = self.client
        leader = client.leader(lane.partition)
        if leader is None:
            return False
        if lane.sent_to not in (-1, leader.broker):
            return False  # the batches in flight to the previous leader must complete first
        try:
            channel = await client.channel(leader.broker)
            for batch in lane.queue:
                if batch.answer is None and not batch.acked:
                    batch.answer = channel.send(client.frame(_request(lane.partition, batch.data, -1)))
                    lane.sent_to = leader.broker
                    client.journal.count("produce requests")
                    client.loop.call_later(2 * REQUEST_TIMEOUT_MS / 1000, _give_up, batch.answer, channel)
        except ChannelClosed:
            return False
        return True

    async def _settle(self, lane: Lane) -> None:
        """Process the response for the oldest batch."""
        head = lane.queue[0]
        assert head.answer is not None
        try:
            produced = messages.read_produced(await head.answer)
        except ChannelClosed:
            await self._retry(lane)
            return
        if not self._take(lane, head, produced, is_head=True):
            await self._retry(lane)
        while lane.queue and lane.queue[0].acked:
            lane.queue.popleft()

    def _take(self, lane: Lane, batch: _Batch, produced: messages.Produced, *, is_head: bool) -> bool:
        """Record a response, and return whether the batch is acknowledged."""
        client = self.client
        error = produced.error
        if error in (0, _DUPLICATE):
            if not batch.acked:
                batch.acked = True
                unknown = error or produced.base_offset < 0
                for position, key in enumerate(batch.keys):
                    offset = UNKNOWN_OFFSET if unknown else produced.base_offset + position
                    client.journal.acked(lane.partition, key, offset)
                client.journal.count("acked batches")
            return True
        client.journal.count(f"produce error {error}")
        if error == _SEQUENCE_GAP and not is_head:
            return False
        check_write_error(client, lane.partition, error)
        return False

    async def _retry(self, lane: Lane) -> None:
        """Wait for the batches in flight, find the leader, and mark all batches as unsent, in order."""
        client = self.client
        for batch in lane.queue:
            if batch.answer is not None:
                try:
                    produced = messages.read_produced(await batch.answer)
                except ChannelClosed:
                    pass
                else:
                    self._take(lane, batch, produced, is_head=False)
                batch.answer = None
        while lane.queue and lane.queue[0].acked:
            lane.queue.popleft()
        lane.sent_to = -1
        await asyncio.sleep(client.rng.uniform(*_BACKOFF_S))
        await client.refresh()


def _request(partition: TopicPartition, batch: bytes, acks: int) -> Build:
    topic, index = partition
    return lambda cid, name: messages.produce(cid, name, topic, index, batch, acks, REQUEST_TIMEOUT_MS)


def _give_up(answer: asyncio.Future[bytes], channel: object) -> None:
    """Close a connection whose request has timed out."""
    if not answer.done():
        channel.close()  # type: ignore[attr-defined]


class CarelessProducer:
    """A producer with acks=1, without idempotence or retries."""

    def __init__(self, client: SimClient, partitions: list[TopicPartition], interval_s: float) -> None:
        self.client = client
        self._partitions = partitions
        self._interval_s = interval_s
        self._number = 0

    async def run(self) -> None:
        """Produce until the client stops."""
        client = self.client
        await client.refresh()
        while not client.stopping:
            await asyncio.sleep(self._interval_s * client.rng.uniform(0.3, 1.7))
            partition = client.rng.choice(self._partitions)
            leader = client.leader(partition)
            if leader is None:
                await client.refresh()
                continue
            # Each record has its own producer name, because no order is guaranteed here.
            key = Key(f"{client.name}:{self._number}", 0)
            self._number += 1
            client.journal.sent(partition, key)
            data = build_batch([Record(timestamp=client.now_ms(), value=value_of(key))])
            try:
                answer = await client.ask(leader.broker, _request(partition, data, 1))
                client.journal.count("acks=1 requests")
                if error := messages.read_produced(answer).error:
                    check_write_error(client, partition, error)
                    await client.refresh()
            except ChannelClosed:
                await client.refresh()


class UncleanWriter:
    """Writes to a partition that may lose acknowledged records, so it reports no acknowledgements to the checker."""

    def __init__(self, client: SimClient, partition: TopicPartition) -> None:
        self.client = client
        self._partition = partition

    async def run(self) -> None:
        """Produce until the client stops."""
        client = self.client
        number = 0
        while not client.stopping:
            await asyncio.sleep(client.rng.uniform(0.1, 0.5))
            leader = client.leader(self._partition)
            if leader is None:
                await client.refresh()
                continue
            number += 1
            value = value_of(Key(client.name, number))
            data = build_batch([Record(timestamp=client.now_ms(), value=value)])
            client.journal.count("unclean requests")
            try:
                answer = await client.ask(leader.broker, _request(self._partition, data, -1))
                if error := messages.read_produced(answer).error:
                    check_write_error(client, self._partition, error)
                    await client.refresh()
            except ChannelClosed:
                await client.refresh()
