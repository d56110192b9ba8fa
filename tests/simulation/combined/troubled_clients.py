"""Topics that are hard to back up, and their clients. A *ledger* commits a transaction each second beside them.

backfill            A topic gets so many records that the chain becomes large.
long transaction    One transaction stays open until the clients stop.
offline topic       A topic gets one record. The caller stops its broker.
eager compaction    A topic keeps its tombstones for 100 ms.
unreplicated topic  A topic needs all its replicas in sync, and its producer waits only for the leader.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from tests.simulation import messages
from tests.simulation.combined.compaction import compacted_config
from tests.simulation.combined.restored_records import NOT_WHOLE
from tests.simulation.excuses import Excuse
from tests.simulation.frames import ChannelClosed
from tests.simulation.transactional_producer import ProducerFenced, TransactionalProducer, TransactionFailed

from strandline_protocol.batch import Record, build_batch

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.combined.checks import Finding
    from tests.simulation.combined.feature import World
    from tests.simulation.combined.restored_cluster import RestoredCluster

BACKFILL, LONG_TRANSACTION, OFFLINE, EAGER = "backfill", "long-transaction", "offline", "eager-compaction"
UNREPLICATED = "unreplicated"
LEDGER = ("debits", "credits")
BACKFILL_VALUE_BYTES = 5_000
_TRANSACTION_TIMEOUT_MS = 600_000
_LONG_DELIVERY_S = 60.0
_CONFIGS = {EAGER: compacted_config(segment_bytes=200), UNREPLICATED: {"min.insync.replicas": "3"}}


class Ack(NamedTuple):
    """A record whose write or commit was confirmed. `at` is the loop's time."""

    at: float
    topic: str
    offset: int


class TroubledClients:
    """The topics and clients of one phase. Their names begin with `prefix`."""

    def __init__(self, world: World, prefix: str = "") -> None:
        self._world = world
        self._prefix = prefix
        self._running_count = 0
        self._is_stopping = False
        self.acks: list[Ack] = []

    async def create_topics(self, troubles: Iterable[str], *, with_one_replica: Iterable[str] = ()) -> None:
        """Create the ledger's topics, and one for each trouble."""
        for name in (*LEDGER, *troubles):
            replicas = 1 if name in with_one_replica else 3
            config = _CONFIGS.get(name, {"min.insync.replicas": str(min(replicas, 2))})
            self._world.topics_without_history.add(self._prefix + name)
            await self._world.cluster.create_topic(self._prefix + name, 1, replicas, config)

    def start(self, troubles: Iterable[str]) -> None:
        """Start the ledger, and the client of each trouble."""
        writers = {
            BACKFILL: self._backfill,
            LONG_TRANSACTION: self._hold_transaction,
            OFFLINE: self._write_once,
            EAGER: self._write_tombstones,
            UNREPLICATED: self._write_to_leader,
        }
        for write in (self._transfer, *(writers[trouble] for trouble in troubles)):
            client = self._world.new_client(f"{self._prefix}troubled{write.__name__}", 0)
            self._running_count += 1
            client.process.spawn(self._run(write, client))

    def stop(self) -> None:
        """Make the clients end their transactions, and stop."""
        self._is_stopping = True

    @property
    def has_stopped(self) -> bool:
        """Whether no client runs."""
        return not self._running_count

    def check_ledger(
        self, restored: RestoredCluster, described: Collection[str] = LEDGER
    ) -> Iterator[Finding]:
        """Check that both of the ledger's topics have the same transactions.

        `described` has the topics for which a topic manifest had been stored. Only the others may be missing.
        """
        topics = [self._prefix + topic for topic in LEDGER]
        logs = (restored.all_records.get((topic, 0), ()) for topic in topics)
        debits, credits = ([record.value for record in log] for log in logs)  # noqa: A001 - the topic's name
        if debits == credits:
            return
        if any((topic, 0) not in restored.all_records and topic not in described for topic in topics):
            self._world.journal.excuse(Excuse.MISSING_TOPIC_MANIFEST)
        else:
            yield NOT_WHOLE, f"{debits[-3:]} and {credits[-3:]}"

    async def _run(self, write: Callable[[SimClient], Awaitable[None]], client: SimClient) -> None:
        while True:
            # A coordinator's wrong clock can end a transaction. The next producer of that id aborts it.
            with contextlib.suppress(ProducerFenced):
                await write(client)
                break
        self._running_count -= 1

    def _rounds(self) -> Iterator[int]:
        return itertools.takewhile(lambda _: not self._is_stopping, itertools.count())

    async def _producer(self, client: SimClient, name: str) -> TransactionalProducer:
        producer = TransactionalProducer(
            client, self._prefix + name, version=2, timeout_ms=_TRANSACTION_TIMEOUT_MS
        )
        await producer.start()
        return producer

    async def _transfer(self, client: SimClient) -> None:
        producer = await self._producer(client, "ledger")
        topics = [self._prefix + topic for topic in LEDGER]
        for number in self._rounds():
            await asyncio.sleep(1)
            records = [Record(value=b"%d" % number)]
            try:
                offsets = {topic: await producer.send_records((topic, 0), records) for topic in topics}
                await producer.end(commit=True)
            except TransactionFailed:
                await producer.end(commit=False)
            else:
                self.acks += [Ack(client.loop.time(), *entry) for entry in offsets.items()]

    async def _hold_transaction(self, client: SimClient) -> None:
        producer, partition = await self._producer(client, "checkpoint"), (self._prefix + LONG_TRANSACTION, 0)
        for _ in self._rounds():
            try:
                await producer.send_records(partition, [Record(value=b"open")], delivery_s=_LONG_DELIVERY_S)
            except TransactionFailed:
                await producer.end(commit=False)
            # The records between the open ones must survive, although no segment of theirs can be uploaded.
            await self._write(client, LONG_TRANSACTION, None, b"plain")
            await asyncio.sleep(2)
        await producer.end(commit=False)

    async def _backfill(self, client: SimClient) -> None:
        for _ in self._rounds():
            await self._write(client, BACKFILL, None, client.rng.randbytes(BACKFILL_VALUE_BYTES))
            await asyncio.sleep(1)

    async def _write_once(self, client: SimClient) -> None:
        while not await self._write(client, OFFLINE, None, b"forgotten"):
            await asyncio.sleep(0.5)

    async def _write_tombstones(self, client: SimClient) -> None:
        for number in self._rounds():
            for key, value in ((b"gone", b"value"), (b"gone", None), (b"%d" % number, b"kept")):
                await self._write(client, EAGER, key, value)
            await asyncio.sleep(2)

    async def _write_to_leader(self, client: SimClient) -> None:
        for _ in self._rounds():
            await self._write(client, UNREPLICATED, None, b"value", acks=1)
            await asyncio.sleep(1)

    async def _write(
        self, client: SimClient, trouble: str, key: bytes | None, value: bytes | None, acks: int = -1
    ) -> bool:
        """Make one attempt, and return whether it was confirmed."""
        topic = self._prefix + trouble
        batch = bytes(build_batch([Record(-1, client.now_ms(), key, value, ())]))
        if (leader := client.leader((topic, 0))) is not None:
            with contextlib.suppress(ChannelClosed):
                response = await client.ask(
                    leader.broker, lambda cid, name: messages.produce(cid, name, topic, 0, batch, acks, 3_000)
                )
                if not (produced := messages.read_produced(response)).error:
                    if key != b"gone":
                        self.acks.append(Ack(client.loop.time(), topic, produced.base_offset))
                    return True
        await client.refresh()
        return False
