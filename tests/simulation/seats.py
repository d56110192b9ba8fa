"""The clients that hold transactional ids, and the faults of these clients and their coordinators.

Each transactional id is a *seat*. Its client may die, stall for longer than the transaction timeout, or be replaced. When a
client exits, a new client takes the seat. The last writer of each seat starts after all faults, which shows that the
transactional id is still usable.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from tests.simulation.transaction_clients import Diary
from tests.simulation.transactional_producer import TransactionalProducer

from strandline_cluster.partitions.internal_topics import TRANSACTION_STATE, partition_for

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.cluster import Cluster
    from tests.simulation.node import Node

STATE_PARTITIONS = 2
_LOOK_S = 0.005
_LOOKS = 600
_PATIENCE_S = 12.0


@dataclass(slots=True, eq=False)
class Seat:
    """One transactional id and the client that has it now."""

    name: str
    version: int
    copies: bool
    lives: int = 0
    client: SimClient | None = None
    producer: TransactionalProducer | None = None
    task: asyncio.Task[None] | None = None
    again_at: float = 0.0
    """The earliest time at which a new client takes the seat."""

    @property
    def free(self) -> bool:
        """Whether the seat has no client."""
        return self.client is None or not self.client.process.alive or self.task is None or self.task.done()


class Seats:
    """Keeps one client on each seat.

    `work` returns the main coroutine of a new client. The fault `late-markers` delays the markers for `topic`.
    """

    def __init__(
        self,
        cluster: Cluster,
        seats: Sequence[Seat],
        *,
        timeout_ms: int,
        topic: str,
        new_client: Callable[[str, int], SimClient],
        work: Callable[[Seat, TransactionalProducer, Diary], Coroutine[Any, Any, None]],
    ) -> None:
        self.cluster = cluster
        self.diaries: list[Diary] = []
        self.actions = {
            "client-dies": self._client_dies,
            "client-stalls": self._client_stalls,
            "client-replaced": self._client_replaced,
            "coordinator": self._coordinator,
            "late-markers": self._late_markers,
        }
        self._seats = seats
        self._timeout_ms = timeout_ms
        self._topic = topic
        self._new_client = new_client
        self._work = work
        self._writing: list[tuple[SimClient, asyncio.Task[None]]] = []
        self._clients: list[SimClient] = []
        self._last: dict[Seat, None] = {}
        self._stopping = False

    def __iter__(self) -> Iterator[Seat]:
        return iter(self._seats)

    def start(self) -> None:
        """Start a client on each seat."""
        for seat in self._seats:
            self._start_client(seat)
        self._keeper = self.cluster.loop.create_task(self._keep_seats(), context=self.cluster.context)

    async def _keep_seats(self) -> None:
        while True:
            now = self.cluster.loop.time()
            for seat in self._seats:
                if seat.free and now >= seat.again_at and seat not in self._last:
                    self._start_client(seat)
            await asyncio.sleep(0.25)

    def _start_client(self, seat: Seat) -> None:
        """Give a seat to a new client, even if the previous client is alive."""
        seat.lives += 1
        seat.client = client = self._new_client(seat.name, seat.lives)
        self._clients.append(client)
        client.stopping = self._stopping
        if self._stopping and not seat.copies:
            self._last[seat] = None
        seat.producer = TransactionalProducer(
            client, seat.name, version=seat.version, timeout_ms=self._timeout_ms
        )
        diary = Diary(seat.name, f"{seat.name}.{seat.lives}")
        self.diaries.append(diary)
        seat.task = client.process.spawn(self._work(seat, seat.producer, diary))
        if not seat.copies:
            self._writing.append((client, seat.task))
        self.cluster.journal.count("clients with a transactional id")

    def stop(self) -> None:
        """Resume stalled clients. When a writer has finished, the last writer takes its seat."""
        self._stopping = True
        for client in self._clients:
            client.process.resume()

    def unfinished(self) -> list[str]:
        """Describe each writer that has not finished."""
        unfinished = [
            f"{seat.name} has not written its last transaction"
            for seat in self._seats
            if not seat.copies and not (seat in self._last and seat.free)
        ]
        return unfinished + [
            f"{client.process.name} is blocked"
            for client, task in self._writing
            if client.process.alive and not task.done()
        ]

    # -- faults --------------------------------------------------------------------------------------------------------

    def seat(self, number: int) -> Seat:
        """Return the seat that a step names. Any number is valid."""
        return self._seats[number % len(self._seats)]

    async def _in_the_middle(self, seat: Seat, *, open_: bool = True) -> None:
        """Wait briefly until the seat's client has an open transaction, or has none."""
        for _ in range(_LOOKS):
            if seat.producer is not None and seat.producer.in_transaction is open_:
                return
            await asyncio.sleep(_LOOK_S)

    async def _client_dies(self, details: dict[str, Any]) -> None:
        seat = self.seat(details["seat"])
        await self._in_the_middle(seat)
        seat.again_at = self.cluster.loop.time() + details["down"]
        if seat.client is not None:
            seat.client.process.kill()

    async def _client_stalls(self, details: dict[str, Any]) -> None:
        seat = self.seat(details["seat"])
        await self._in_the_middle(seat)
        client = seat.client
        if client is not None:
            client.process.pause()
            await asyncio.sleep(details["lasts"])
            client.process.resume()

    async def _client_replaced(self, details: dict[str, Any]) -> None:
        """Give a seat to a new client while its current client is running or paused."""
        seat = self.seat(details["seat"])
        await self._in_the_middle(seat)
        former = seat.client
        if former is None:
            return
        if details["lasts"]:
            former.process.pause()
        self._start_client(seat)
        await asyncio.sleep(details["lasts"])
        former.process.resume()

    async def _coordinator(self, details: dict[str, Any]) -> None:
        """Kill or pause a coordinator soon after a decision, so that its markers may arrive after its successor's."""
        seat = self.seat(details["seat"])
        node = self.coordinator(seat.name)
        if node is None:
            return
        slow = self.cluster.network.links.slow
        others = [other.host for other in self.cluster.nodes if other is not node]
        for host in others:
            slow[node.host, host] = details["extra"]
        await self._in_the_middle(seat)
        await self._in_the_middle(seat, open_=False)
        await asyncio.sleep(details["after"])
        process = node.process
        if details["how"] == "kill":
            node.kill()
        elif process is not None:
            process.pause()
        await asyncio.sleep(details["lasts"])
        for host in others:
            slow.pop((node.host, host), None)
        if process is not None:
            process.resume()
        node.start()

    async def _late_markers(self, details: dict[str, Any]) -> None:
        """Hold back a coordinator's markers until it has a successor and its client has begun another transaction."""
        seat = self.seat(details["seat"])
        partition = (self._topic, details["partition"])
        node, target = self.coordinator(seat.name), self._leader(*partition)
        if node is None or target is None or node is target:
            return
        network, process, producer = self.cluster.network, node.process, seat.producer
        ends = asyncio.Event()
        if process is None or producer is None:
            return
        producer.on_end = ends.set
        try:
            async with asyncio.timeout(_PATIENCE_S):
                await ends.wait()
                network.cut_requests(node.host, target.host)
                while producer.in_transaction:
                    await asyncio.sleep(_LOOK_S)
                process.pause()
                while partition not in producer.written:
                    await asyncio.sleep(_LOOK_S)
        except TimeoutError:
            pass
        finally:
            network.heal_requests(node.host, target.host)
        await asyncio.sleep(details["lasts"])
        process.resume()

    def coordinator(self, transactional_id: str) -> Node | None:
        """Return the coordinator of a transactional id, according to the store."""
        return self._leader(TRANSACTION_STATE, partition_for(transactional_id, STATE_PARTITIONS))

    def _leader(self, topic: str, index: int) -> Node | None:
        for slice_ in self.cluster.partition_sets():
            if slice_.topic_name == topic and slice_.partitions[index].leader >= 0:
                return self.cluster.node(slice_.partitions[index].leader)
        return None
