"""What in-process brokers run on: the simulator's loop, network and disk, or this host's sockets, threads and files.

`in_process.cluster` picks the implementation that fits the running event loop.
"""

import asyncio
import random
from collections.abc import Callable
from concurrent.futures import Executor
from pathlib import Path
from typing import Any

from tests.virtual.loop import Process, VirtualLoop
from tests.virtual.network import SimNetwork, SimStream
from tests.virtual.peers import SimPeers
from tests.virtual.seams import SimClock, SimPool
from tests.virtual.sim_disk import SimDisk
from tests.virtual.store import MemoryStore
from tests.virtual.store_server import StoreServer

from strandline_broker.config.broker import BrokerConfig
from strandline_broker.seams.clock import SystemClock
from strandline_broker.seams.disk import Disk
from strandline_broker.seams.local_disk import LocalDisk
from strandline_broker.seams.local_network import LocalNetwork
from strandline_broker.seams.threads import SystemThreads
from strandline_broker.server.broker import Broker
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import ClusterStore

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]

_JOB_S = 0.0005
"""Virtual time that one blocking job takes."""


class RealMachines:
    """Loopback sockets, real threads, files below `directory`, and a SQLite store in memory."""

    # The default. A shorter Lease could expire while a busy host stalls the test.
    lease_duration_ms = 10_000

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.clock = SystemClock()
        self.store: ClusterStore = SqliteStore(":memory:")

    def host(self, broker_id: int) -> str:
        """Return the address that a broker listens on."""
        return "127.0.0.1"

    def disk(self, broker_id: int) -> Disk:
        """Return a broker's volume."""
        return LocalDisk(self._directory / f"broker-{broker_id}")

    def broker(self, config: BrokerConfig, **parts: Any) -> Broker:
        """Return a broker that is not started."""
        return Broker(config, clock=self.clock, network=LocalNetwork(), threads=SystemThreads(), **parts)

    async def connect(self, host: str, port: int, source: str | None = None) -> Streams:
        """Open a client connection from the address `source`."""
        return await asyncio.open_connection(host, port, local_addr=(source, 0) if source else None)


class SimulatedMachines:
    """One simulated host for each broker. Its volume outlives the broker's process, as a real volume does."""

    lease_duration_ms = 3000

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self.clock = SimClock(loop)
        self.own_clocks: dict[int, SimClock] = {}
        """The clocks of brokers that do not share `clock`, by broker id."""
        self.network = SimNetwork(loop, random.Random(0))
        self.server = StoreServer(random.Random(0), now_ms=self.clock.now_ms, time=loop.time)
        self.store: ClusterStore = MemoryStore(self.server)
        self.disks: dict[int, SimDisk] = {}
        """Volumes by broker id. Remove an entry to wipe that volume."""

    def host(self, broker_id: int) -> str:
        """Return the address that a broker listens on."""
        return f"broker-{broker_id}"

    def disk(self, broker_id: int) -> SimDisk:
        """Return a broker's volume."""
        return self.disks.setdefault(broker_id, SimDisk())

    def broker(self, config: BrokerConfig, **parts: Any) -> Broker:
        """Return a broker that is not started, in a simulated process of its own."""
        host = self.host(config.broker_id)
        process = Process(self._loop, host)
        process.on_end(self.network)
        network = self.network.of(host)
        peers = SimPeers(network, host) if config.inter_broker_listener_name else None
        clock = self.own_clocks.get(config.broker_id, self.clock)
        return process.context.run(
            SimulatedBroker, process, config, clock=clock, network=network, peers=peers, **parts
        )

    async def connect(self, host: str, port: int, source: str | None = None) -> Streams:
        """Open a client connection from the address `source`."""
        stream = await self.network.of(source or "127.0.0.1").connect(host, port)
        reader = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(reader)
        transport = _SimulatedTransport(self.network, stream, protocol)
        return reader, asyncio.StreamWriter(transport, protocol, reader, self._loop)


class SimulatedBroker(Broker):
    """A broker whose tasks belong to a simulated process, so that `process.kill()` ends them as `kill -9` does."""

    def __init__(self, process: Process, config: BrokerConfig, **parts: Any) -> None:
        self.process = process
        self.pools = _Pools(process.loop)
        super().__init__(config, threads=self.pools, **parts)

    async def start(self, *arguments: Any) -> None:
        await self.process.spawn(super().start(*arguments))

    async def stop(self) -> None:
        await self.process.spawn(super().stop())


class StallingPool(SimPool):
    """A virtual thread pool that a test can stall, as a disk that hangs does."""

    stalled = False

    @property
    def waiting(self) -> int:
        """Number of jobs that have not started."""
        return len(self._waiting)

    def resume(self) -> None:
        """End the stall and start the jobs that wait."""
        self.stalled = False
        self._start()

    def _start(self) -> None:
        if not self.stalled:
            super()._start()


class _Pools(dict[str, StallingPool]):
    """Implements `seams.threads.Threads`, and keeps a broker's pools by name."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop

    def pause(self, seconds: float) -> None:
        """Do nothing; see `Threads.pause`."""

    def pool(self, name: str, threads: int = 1) -> Executor:
        self[name] = StallingPool(self._loop, lambda: _JOB_S, threads)
        return self[name]

    workers = pool


class _SimulatedTransport(asyncio.Transport):
    """Lets asyncio's streams use a connection of the simulated network."""

    def __init__(self, network: SimNetwork, stream: SimStream, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self._network = network
        self._stream = stream
        self._protocol = protocol
        self._closing = False
        protocol.connection_made(self)
        stream.set_reader(self._receive)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        try:
            self._stream.send([data])
        except OSError as error:
            self._end(self._stream.close, error)

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        self._end(self._stream.close, None)

    def abort(self) -> None:
        self._network.lose_later(self._stream.other, self._stream)
        self._stream.set_reader(None)
        self._end(self._stream.break_off, None)

    def pause_reading(self) -> None:
        self._stream.set_reader(None)

    def resume_reading(self) -> None:
        self._stream.set_reader(self._receive)

    def _receive(self) -> None:
        try:
            data = self._stream.take()
        except OSError as error:
            self._end(self._stream.close, error)
            return
        if data is None:
            self.close()
        else:
            self._protocol.data_received(data)

    def _end(self, close_stream: Callable[[], None], error: OSError | None) -> None:
        if not self._closing:
            self._closing = True
            close_stream()
            self._protocol.connection_lost(error)
