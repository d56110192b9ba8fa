"""Canary clients whose work needs a coordinator: one commits offsets, one runs transactions, and one reads a share group.

Each canary repeats one unit of work and retries as Kafka's clients do. `Status` watches when a unit last succeeded. The
canaries use a topic and groups of their own, so the checks of the other features do not see them.
"""

import asyncio
import contextlib
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, ClassVar

from tests.harness.share import share_client
from tests.harness.share.share_client import Ack, ShareMember
from tests.simulation import messages
from tests.simulation.combined.share_workers import Connection, find_coordinator
from tests.simulation.frames import ChannelClosed
from tests.simulation.transactional_producer import ProducerFenced, TransactionalProducer, TransactionFailed

from strandline_cluster.partitions.internal_topics import (
    CONSUMER_OFFSETS,
    SHARE_GROUP_STATE,
    TRANSACTION_STATE,
)
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from tests.simulation.client import SimClient

CANARY = "canary"
"""The name of the canaries' topic, host, transactional id and consumer group."""
SHARE_GROUP = "canary-queue"
INTERVAL_S = 2.0
_TRANSACTION_TIMEOUT_MS = 8_000
_FENCED = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.GROUP_ID_NOT_FOUND)


class Canary(ABC):
    """Repeats one unit of work."""

    work: ClassVar[str]
    """What fails if this canary fails, for messages."""
    topics: ClassVar[tuple[str, ...]]
    """The topics that the work needs. A status may name a partition of any of them as the cause."""

    def __init__(self, client: SimClient) -> None:
        self.client = client
        self.succeeded_at: float | None = None
        """When the last successful unit ended."""
        self.stop_after: float | None = None
        """The canary stops when a unit succeeds that began after this time."""
        self.has_stopped = False

    async def run(self) -> None:
        """Work until `stop_after` applies."""
        loop = self.client.loop
        while not self.has_stopped:
            began_at = loop.time()
            with contextlib.suppress(ChannelClosed):
                if await self._attempt():
                    self.succeeded_at = loop.time()
                    if self.stop_after is not None and began_at > self.stop_after:
                        await self._close()
                        self.has_stopped = True
            await asyncio.sleep(INTERVAL_S)

    @abstractmethod
    async def _attempt(self) -> bool:
        """Do one unit of work, and return whether it succeeded. Raises ChannelClosed."""

    async def _close(self) -> None:  # noqa: B027 - most canaries hold nothing
        """Release what brokers hold for this client. Raises ChannelClosed."""


class CommitCanary(Canary):
    """Commits an offset."""

    work = "OffsetCommit"
    topics = (CONSUMER_OFFSETS,)

    async def _attempt(self) -> bool:
        coordinator = await find_coordinator(self.client, CANARY)
        response = await self.client.ask(
            coordinator.broker,
            lambda cid, name: messages.offset_commit(cid, name, CANARY, -1, "", CANARY, {0: 0}),
        )
        return not messages.read_committed(response)[0]


class _SlowProducer(TransactionalProducer):
    """Retries rarely, which keeps a long outage cheap."""

    async def _pause(self) -> None:
        await asyncio.sleep(INTERVAL_S / 2)


class TransactionCanary(Canary):
    """Commits a transaction with one record."""

    work = "a transaction"
    topics = (TRANSACTION_STATE, CANARY)
    _producer: TransactionalProducer | None = None

    async def _attempt(self) -> bool:
        # After a failure, a new producer takes the id, which aborts the open transaction.
        producer, self._producer = self._producer, None
        await self.client.refresh()
        try:
            if producer is None:
                producer = _SlowProducer(self.client, CANARY, version=2, timeout_ms=_TRANSACTION_TIMEOUT_MS)
                await producer.start()
            await producer.send((CANARY, 0), [b"canary"])
            await producer.end(commit=True)
        except ProducerFenced, TransactionFailed:
            return False
        self._producer = producer
        return True


class ShareCanary(Canary):
    """Receives and accepts the records that the other canaries write. An empty response is no success."""

    work = "a share fetch"
    topics = (CONSUMER_OFFSETS, SHARE_GROUP_STATE, CANARY)

    def __init__(self, client: SimClient) -> None:
        super().__init__(client)
        self._member = ShareMember(CANARY, group=SHARE_GROUP, topics=[CANARY])
        self._connection: Connection | None = None

    async def _attempt(self) -> bool:
        coordinator = await find_coordinator(self.client, SHARE_GROUP)
        if (await self._member.heartbeat(coordinator)).error_code in _FENCED:
            self._member.epoch, self._member.partitions = 0, []
        leader = self.client.leader((CANARY, 0))
        if leader is None or not self._member.partitions:
            return False
        if self._connection is not None and self._connection.broker != leader.broker:
            self._disconnect()
        connection = self._connection = self._connection or Connection(self.client, leader.broker)
        try:
            return await self._consume(connection)
        except ChannelClosed:
            self._disconnect()
            raise

    async def _consume(self, connection: Connection) -> bool:
        fetched = await self._member.fetch(connection, max_wait=1_000)
        if fetched.error_code or not (ranges := share_client.acquired(fetched)):
            return False
        (partition,) = share_client.rows(fetched)
        acks = {partition: [Ack(first, last) for first, last, _ in ranges]}
        response = await self._member.acknowledge(connection, acks)
        errors = [response.error_code, *(row.error_code for row in share_client.rows(response).values())]
        return not any(errors)

    def _disconnect(self) -> None:
        """Close the connection, which ends its share session."""
        if self._connection is not None:
            with contextlib.suppress(KeyError):  # the client has never learned the broker's address
                self.client.disconnect(self._connection.broker)
            self._connection = None

    async def _close(self) -> None:
        self._disconnect()
        await self._member.leave(await find_coordinator(self.client, SHARE_GROUP))


CANARIES = (CommitCanary, TransactionCanary, ShareCanary)
