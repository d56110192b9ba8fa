"""A simulated cluster with the product's default timeouts, and a producer for each partition that times its writes."""

import asyncio
import contextlib
import logging
import random
from typing import NamedTuple

from tests.simulation import messages
from tests.simulation.client import SimClient
from tests.simulation.cluster import Cluster
from tests.simulation.frames import ChannelClosed
from tests.simulation.journal import Journal
from tests.virtual.loop import Process, VirtualLoop, no_collections, simulate

from strandline_broker.problems import Kind
from strandline_cluster.model import CLUSTER
from strandline_protocol.batch import Record, build_batch

TOPIC = "orders"
_WARM_UP_S = 12.0


class Write(NamedTuple):
    """An acknowledged write. The latency includes its retries."""

    partition: int
    began_at: float
    latency_s: float


class TimedCluster:
    """Every broker leads one partition of `TOPIC` and one of the group offsets, and follows others."""

    def __init__(self, loop, brokers, interval_s):
        self.loop = loop
        self.cluster = Cluster(
            loop, Journal(loop.time, None, None), random.Random(1), machines=brokers, brokers=brokers
        )
        self.cluster.broker_settings = {"log_cleaner_enable": "false"}
        self.nodes = self.cluster.nodes
        self.interval_s = interval_s
        self.writes = []

    async def start(self, min_isr, config):
        count = len(self.nodes)
        await self.cluster.create(count, {"offsets.topic.num.partitions": str(count), **config})
        await self.cluster.create_topic(TOPIC, count, min(count, 3), {"min.insync.replicas": str(min_isr)})
        self.cluster.controllers[0].start()
        for node in self.nodes:
            node.start()
        await asyncio.sleep(_WARM_UP_S)
        for index in range(count):
            client = self.new_client(f"producer-{index}")
            client.process.spawn(self._produce(client, index))
        await asyncio.sleep(1.0)

    def new_client(self, name):
        cluster = self.cluster
        return SimClient(
            name,
            process=Process(self.loop, name),
            network=cluster.network.of(name),
            journal=cluster.journal,
            rng=random.Random(name),
            bootstrap=cluster.bootstrap,
        )

    async def _produce(self, client, index):
        while True:
            began_at = self.loop.time()
            while not await self._try_write(client, index):
                await client.refresh()
            self.writes.append(Write(index, began_at, self.loop.time() - began_at))
            await asyncio.sleep(self.interval_s)

    async def _try_write(self, client, index):
        leader = client.leader((TOPIC, index))
        if leader is None:
            return False
        batch = bytes(build_batch([Record(-1, client.now_ms(), None, bytes(200), ())]))
        with contextlib.suppress(ChannelClosed):
            response = await client.ask(
                leader.broker,
                lambda cid, name: messages.produce(cid, name, TOPIC, index, batch, -1, 30_000),
                30.0,
            )
            return not messages.read_produced(response).error
        return False

    async def slowest_write_s(self, seconds):
        """Wait, and return the highest latency of the writes that began meanwhile. Every partition must complete one."""
        since = self.loop.time()
        await asyncio.sleep(seconds)
        writes = [write for write in self.writes if write.began_at >= since]
        assert len({write.partition for write in writes}) == len(self.nodes), "a partition accepts no writes"
        return max(write.latency_s for write in writes)

    def states(self):
        """Return the stored state of every partition."""
        return [state for slice_ in self.cluster.partition_sets() for state in slice_.partitions]

    def condition(self, kind):
        """Return a condition of the Cluster, or an empty mapping."""
        (obj,), _ = self.cluster.server.list_objects(CLUSTER)
        return next((entry for entry in obj["status"]["conditions"] if entry["type"] == kind), {})

    async def until(self, condition, timeout_s, what):
        """Wait until `condition` returns true."""
        deadline = self.loop.time() + timeout_s
        while not condition():
            assert self.loop.time() < deadline, f"timed out waiting for {what}"
            await asyncio.sleep(0.25)

    def slow_acknowledgements(self):
        """Return the cause that each running broker reports, by its id."""
        return {
            node.id: problem.cause.partition("because ")[2]
            for node in self.nodes
            if node.ready
            for problem in node.broker.problems
            if problem.kind is Kind.SLOW_ACKNOWLEDGEMENTS
        }


def run_timed(scenario, *, brokers=3, min_isr=2, interval_s=0.5, config=None, prepare=None):
    """Run `scenario` with a `TimedCluster` whose producers pause for `interval_s` between writes.

    `prepare` gets the simulated cluster before any process starts.
    """

    async def main(loop):
        timed = TimedCluster(loop, brokers, interval_s)
        if prepare is not None:
            prepare(timed.cluster)
        await timed.start(min_isr, config or {})
        try:
            await scenario(timed)
            assert not timed.cluster.journal.violations
            assert not loop.failures
            assert not any(node.broker.tasks.failures.total() for node in timed.nodes if node.ready)
        except AssertionError as error:
            # The traceback would keep the cluster's coroutines alive beyond `no_collections`.
            return f"at {loop.time():.1f} s: {error}"
        return None

    disabled_level = logging.root.manager.disable
    logging.disable()  # pytest keeps log records, whose exceptions refer to those coroutines too.
    try:
        with no_collections():
            failure = simulate(main, VirtualLoop())
    finally:
        logging.disable(disabled_level)
    assert failure is None, failure
