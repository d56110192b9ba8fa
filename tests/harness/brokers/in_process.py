"""Real brokers and the real controller in the test's process.

By default an `async def` test runs on virtual time, with the simulator's network, disk and store: waiting costs nothing,
and every run is the same. `run_on_real_time` uses sockets, threads and files instead. It is for tests of the system tier,
which need TLS, SASL, HTTP or a real client.
"""

import asyncio
import contextlib
import itertools
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping
from pathlib import Path
from typing import Any

from tests.harness.brokers.machines import RealMachines, SimulatedBroker, SimulatedMachines
from tests.harness.brokers.raw_client import TIMEOUT_S, Client
from tests.virtual.loop import VirtualLoop

from strandline_broker.config.broker import load
from strandline_broker.seams.disk import Disk
from strandline_broker.server.broker import Broker
from strandline_cluster.model import CLUSTER, TOPIC, new_object
from strandline_cluster.settings.cluster_settings import OFFSETS_PARTITIONS, TRANSACTIONS_PARTITIONS
from strandline_cluster.stores.store import AlreadyExists, ClusterStore
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller
from strandline_tiered.stores.object_store import ObjectStore

TEST_TIMEOUT_S = 300.0
"""Detects a hang of a test on real time."""
INTERNAL_PARTITIONS = 3
"""Partitions of each internal topic. The default of 50 would cost more than the rest of most tests."""
NO_TAILS = {"tiering_tail_interval_ms": "0"}
"""The setting with which these brokers start. Without transactions, they then take no restore points either.

Tests with a bucket follow single uploads and deletions, which a point would add to or delay.
"""
DEFAULT_TAILS = {"tiering_tail_interval_ms": None}
"""Leaves that setting unset instead."""


def run_on_real_time(test: Coroutine[Any, Any, None]) -> None:
    """Run a test with real sockets, threads and files."""

    async def with_timeout() -> None:
        async with asyncio.timeout(TEST_TIMEOUT_S):
            await test

    asyncio.run(with_timeout())


def now() -> float:
    """Return the event loop's time in seconds, which is virtual under `run_on_virtual_time`."""
    return asyncio.get_running_loop().time()


async def until(condition: Callable[[], bool]) -> None:
    """Return as soon as `condition()` is true."""
    started = now()
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():
            await _pause(started)


async def eventually[T](observe: Callable[[], Awaitable[T]], accept: Callable[[T], bool]) -> T:
    """Return the first result of `observe` that `accept` accepts."""
    started = now()
    async with asyncio.timeout(TIMEOUT_S):
        while not accept(result := await observe()):
            await _pause(started)
    return result


async def _pause(started: float) -> None:
    """Sleep between two polls: briefly at first, and longer as the wait lasts."""
    await asyncio.sleep(min(0.0005 + (now() - started) / 20, 0.02))


class Cluster:
    """A store, the controller, and brokers that can be started, stopped and crashed."""

    def __init__(self, machines: RealMachines | SimulatedMachines, directory: Path) -> None:
        self.machines = machines
        self.store = machines.store
        self.directory = directory
        self.controller = Controller(
            self.store,
            "test",
            monotonic=machines.clock.monotonic,
            now_ms=machines.clock.now_ms,
            hooks=Hooks(notify=lambda notice: None),
            rng=random.Random(0),
            placement_wait_s=0.05,
        )
        self.lost: list[str] = []
        self.bucket: ObjectStore | None = None
        self._clients: list[Client] = []
        # Two starts of a broker must not draw the same incarnation.
        self._seeds = itertools.count(1)
        self._task: asyncio.Task[None] | None = None

    async def start_controller(self, brokers: int = 1, config: Mapping[str, str] | None = None) -> None:
        """Create the Cluster object unless it exists, and run the controller."""
        small = dict.fromkeys((OFFSETS_PARTITIONS, TRANSACTIONS_PARTITIONS), str(INTERNAL_PARTITIONS))
        spec: dict[str, Any] = {"replicas": brokers, "config": {**small, **(config or {})}}
        spec["retentionGracePeriod"] = "0s"  # Many scenarios shorten a retention to delete records.
        with contextlib.suppress(AlreadyExists):
            await self.store.create(CLUSTER, new_object(CLUSTER, "test", spec))
        self._task = asyncio.create_task(self.controller.run())

    async def stop_controller(self) -> None:
        """Make the control plane unavailable."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
            self._task = None

    def disk(self, broker_id: int = 0) -> Any:
        """Return a broker's volume: a `SimDisk` on virtual time, otherwise a `LocalDisk`."""
        return self.machines.disk(broker_id)

    def broker(
        self,
        broker_id: int = 0,
        *,
        disk: Disk | None = None,
        store: ClusterStore | None = None,
        **keys: str | None,
    ) -> Broker:
        """Return a broker that is not started yet. `keys` are its settings, and None leaves one unset."""
        settings = {
            "broker_id": str(broker_id),
            "cluster_name": "test",
            "data_dir": str(self.directory / f"broker-{broker_id}"),
            "store": "sqlite::memory:",
            "listeners": f"PLAINTEXT://{self.machines.host(broker_id)}:0",
            **NO_TAILS,
            **keys,
        }
        return self.machines.broker(
            load(None, [f"{key}={value}" for key, value in settings.items() if value is not None], {}),
            rng=random.Random(next(self._seeds)),
            disk=disk if disk is not None else self.disk(broker_id),
            store=store if store is not None else self.store,
            boot_id="this boot",
            on_lost=self.lost.append,
            bucket=self.bucket,
        )

    async def connect(self, broker: Broker, listener: str = "PLAINTEXT", source: str | None = None) -> Client:
        """Open a connection to a broker from the address `source`. It is closed with the cluster at the latest."""
        client = Client(*await self.machines.connect(*broker.server.address(listener), source))
        self._clients.append(client)
        return client

    async def disconnect(self) -> None:
        """Close the connections that `connect` opened."""
        for client in self._clients:
            await client.close()

    async def create_topic(
        self, name: str, partitions: int = 1, config: Mapping[str, str] | None = None, *, replicas: int = 1
    ) -> None:
        """Apply a Topic, as a user does."""
        spec: dict[str, Any] = {
            "clusterRef": {"name": "test"},
            "partitions": partitions,
            "replicas": replicas,
        }
        if config:
            spec["config"] = dict(config)
        await self.store.create(TOPIC, new_object(TOPIC, name, spec))


@contextlib.asynccontextmanager
async def cluster(
    directory: Path, brokers: int = 1, config: Mapping[str, str] | None = None
) -> AsyncIterator[Cluster]:
    """A running controller for a Cluster of `brokers` brokers. The test starts and stops the brokers."""
    loop = asyncio.get_running_loop()
    machines = SimulatedMachines(loop) if isinstance(loop, VirtualLoop) else RealMachines(directory)
    made = Cluster(machines, directory)
    await made.start_controller(brokers, config)
    try:
        yield made
    finally:
        await made.disconnect()
        await made.stop_controller()
        await made.store.close()


@contextlib.asynccontextmanager
async def running(made: Cluster, **arguments: Any) -> AsyncIterator[Broker]:
    """A started broker that is stopped gracefully."""
    broker = made.broker(**arguments)
    await broker.start()
    try:
        yield broker
    finally:
        await broker.stop()


async def crash(broker: Broker) -> None:
    """Kill a broker as `kill -9` does, so that it writes and sends nothing more."""
    if isinstance(broker, SimulatedBroker):
        broker.process.kill()
        return
    await broker.tasks.cancel()
    await broker.replication.fetchers.close()
    if broker.tiering is not None:
        await broker.tiering.close()
    await broker.server.close(0)
    await broker.flusher.drain()
    await broker.file_worker.drain()
    broker._base.disk_threads.shutdown()  # a thread may be opening a log
    for log in broker.logs:
        log._forget_files()


async def leads(broker: Broker, topic: str, count: int = 1) -> None:
    """Wait until a broker leads that many partitions of a topic."""

    def led() -> int:
        found = broker.replicas.by_key.get(topic)
        return sum(partition.is_leader for partition in found.partitions.values()) if found is not None else 0

    await until(lambda: led() >= count)
