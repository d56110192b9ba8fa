"""Producer latency during a partition move, on virtual time and with disks whose latency grows with the bytes written."""

import asyncio
import random
from collections.abc import Iterator
from functools import partial

import pytest
from tests.harness import search
from tests.real.clients import requests
from tests.simulation import messages
from tests.simulation.client import SimClient
from tests.simulation.cluster import Cluster
from tests.simulation.journal import Journal
from tests.simulation.node import DiskSpeed, Node
from tests.virtual.loop import Process, VirtualLoop, no_collections, simulate

from strandline_broker.replica.copying import CopyPace
from strandline_cluster.model import PartitionState
from strandline_protocol.batch import Record, build_batch

MIB = 1 << 20
DISK_BYTES_PER_S = 60 * MIB
BATCH_BYTES = 50_000
MOVED_BATCHES = 2000
RATE = 100
"""Produce requests per second, to each of three leaders."""

pytestmark = pytest.mark.skipif(not search.FULL, reason="takes 20 s, so it runs only at full depth")


class BusyDisk(DiskSpeed):
    """Every job waits until what is not on the platter is there."""

    def __init__(self, node: Node) -> None:
        super().__init__(random.Random(node.id), asyncio.get_running_loop().time)
        self._node = node

    def draw(self) -> float:
        return super().draw() + self._node.disk.unsynced()[0] / DISK_BYTES_PER_S


class Unlimited(CopyPace):
    """What copying was before it had a pace."""

    def __init__(self) -> None:
        super().__init__()
        self.rate = 1e12

    def look(self, *_: object) -> None:
        """Learn nothing."""


class World:
    """Three brokers and clients that measure."""

    def __init__(self, loop: VirtualLoop) -> None:
        self.loop = loop
        self.journal = Journal(loop.time)
        self.cluster = Cluster(loop, self.journal, random.Random(7), brokers=3, machines=3)
        self.took: list[float] = []

    def client(self, name: str) -> SimClient:
        process = Process(self.loop, name)
        process.on_end(self.cluster.network)
        return SimClient(
            name,
            process=process,
            network=self.cluster.network.of(name),
            journal=self.journal,
            rng=random.Random(name),
            bootstrap=self.cluster.bootstrap,
        )

    async def start(self) -> None:
        cluster = self.cluster
        # `BusyDisk` would charge every job for the bytes that a journal deliberately leaves in the page cache.
        cluster.broker_settings["journal_bytes"] = "0"
        await cluster.create(3, {"offsets.topic.num.partitions": "1"})
        config = {"min.insync.replicas": "2", "segment.bytes": str(8 * MIB)}
        await cluster.create_topic("steady", 3, 3, config)
        await cluster.create_topic("moved", 1, 2, config | {"min.insync.replicas": "1"})
        for node in cluster.nodes:
            node.speed = BusyDisk(node)
            node.start()
        cluster.controllers[0].start()
        while not (
            all(node.ready for node in cluster.nodes)
            and all(len(state.isr) == len(state.replicas) for state in self.states())
            and len(cluster.partition_sets()) == 3
        ):
            await asyncio.sleep(0.1)

    def states(self) -> Iterator[PartitionState]:
        for part in self.cluster.partition_sets():
            yield from part.partitions

    def moved(self) -> PartitionState:
        (part,) = (part for part in self.cluster.partition_sets() if part.topic_name == "moved")
        return part.partitions[0]

    async def fill(self) -> None:
        client = self.client("filler")
        await client.refresh()
        batch = build_batch([Record(timestamp=client.now_ms(), value=b"x" * BATCH_BYTES)])
        leader = self.moved().leader
        for _ in range(MOVED_BATCHES // 20):
            channel = await client.channel(leader)
            build = partial(produce, "moved", 0, batch)
            for answer in [channel.send(client.frame(build)) for _ in range(20)]:
                assert messages.read_produced(await answer).error == 0

    async def write(self) -> None:
        """Send small records at a steady rate, however long answers take, and remember how long that was."""
        client = self.client("writer")
        await client.refresh()
        loop, batch = self.loop, build_batch([Record(timestamp=client.now_ms(), value=b"y" * 1000)])

        def answered(sent_at: float, answer: asyncio.Future[bytes]) -> None:
            assert messages.read_produced(answer.result()).error == 0
            self.took.append(loop.time() - sent_at)

        while True:
            for (topic, index), leader in client.leaders.items():
                if topic == "steady":
                    channel = await client.channel(leader.broker)
                    sent = channel.send(client.frame(partial(produce, topic, index, batch)))
                    sent.add_done_callback(partial(answered, loop.time()))
            await asyncio.sleep(client.rng.expovariate(RATE))

    async def p99(self, seconds: float) -> float:
        self.took.clear()
        await asyncio.sleep(seconds)
        return p99(self.took)

    async def move(self) -> float:
        """Return the seconds until the new replica is in sync and the old one gone."""
        state, began = self.moved(), self.loop.time()
        (new,) = {0, 1, 2} - set(state.replicas)
        wanted = {state.leader, new}
        answer = await self.client("admin")._channel(self.cluster.bootstrap[0])
        asked = await answer.ask(requests.alter_reassignments(b"moved", {0: [state.leader, new]}, 1), 10.0)
        assert requests.alter_reassignments_error(asked) == 0
        while not set(self.moved().replicas) == set(self.moved().isr_ids) == wanted:
            await asyncio.sleep(0.1)
        return self.loop.time() - began


def produce(topic: str, index: int, batch: bytes, correlation_id: int, client: str) -> bytes:
    return messages.produce(correlation_id, client, topic, index, batch, -1, 60_000)


def p99(took: list[float]) -> float:
    return sorted(took)[int(0.99 * len(took))]


def run(*, limited: bool) -> tuple[float, float, float]:
    """Return the p99 before the move and during it, and the seconds that it took."""

    async def scenario(loop: VirtualLoop) -> tuple[float, float, float]:
        world = World(loop)
        await world.start()
        await world.fill()
        if not limited:
            for node in world.cluster.nodes:
                assert node.broker is not None
                node.broker.replication.copying.pace = Unlimited()
        writing = loop.create_task(world.write())
        await world.p99(10.0)
        before = await world.p99(15.0)
        world.took.clear()
        moved_s = await world.move()
        during = p99(world.took)
        writing.cancel()
        world.cluster.end_all()
        return before, during, moved_s

    with no_collections():
        return simulate(scenario, VirtualLoop(rng=random.Random(3), limit_s=1000.0))


def test_producers_hardly_feel_a_move() -> None:
    before, during, moved_s = run(limited=True)
    assert during < 1.5 * before
    assert moved_s < 3 * MOVED_BATCHES * BATCH_BYTES / DISK_BYTES_PER_S + 5, "and it does not take for ever"


def test_an_unpaced_move_slows_producers_down() -> None:
    before, during, _ = run(limited=False)
    assert during > 2 * before
