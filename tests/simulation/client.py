"""The base of all simulated clients: a process, connections to brokers, and metadata that never goes back in time."""

import asyncio
import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from tests.simulation import messages
from tests.simulation.frames import ChannelClosed, FrameChannel
from tests.simulation.journal import Journal, TopicPartition
from tests.simulation.messages import Leader
from tests.virtual.seams import EPOCH_MS

if TYPE_CHECKING:
    from tests.virtual.loop import Process
    from tests.virtual.network import HostNetwork

REQUEST_TIMEOUT_S = 4.0
Build = Callable[[int, str], bytes]


class SimClient:
    """One client. `bootstrap` holds the addresses of all brokers, including those that are down."""

    def __init__(
        self,
        name: str,
        *,
        process: Process,
        network: HostNetwork,
        journal: Journal,
        rng: random.Random,
        bootstrap: list[tuple[str, int]],
    ) -> None:
        self.name = name
        self.process = process
        self.journal = journal
        self.rng = rng
        self.loop = asyncio.get_running_loop()
        self.leaders: dict[TopicPartition, Leader] = {}
        self.stopping = False
        """Whether the client must finish its current work and start no more."""
        self._network = network
        self._bootstrap = bootstrap
        self._brokers: dict[int, tuple[str, int]] = {}
        self._channels: dict[tuple[str, int], FrameChannel] = {}
        self._correlation_id = 0
        self._refreshing: asyncio.Task[None] | None = None
        self.has_refresh_failed = False

    def now_ms(self) -> int:
        """Return this client's wall clock."""
        return EPOCH_MS + round(self.loop.time() * 1000)

    async def channel(self, broker: int) -> FrameChannel:
        """Return the connection to a broker. Raises ChannelClosed."""
        address = self._brokers.get(broker)
        if address is None:
            raise ChannelClosed(f"broker {broker} is not known")
        return await self._channel(address)

    async def _channel(self, address: tuple[str, int]) -> FrameChannel:
        channel = self._channels.get(address)
        if channel is not None and not channel.closed:
            return channel
        opened = await FrameChannel.connect(self._network, *address)
        other = self._channels.get(address)
        if other is not None and not other.closed:
            opened.close()  # another task connected first
            return other
        self._channels[address] = opened
        return opened

    def disconnect(self, broker: int) -> None:
        """Close the connection to a known broker, if there is one."""
        if (channel := self._channels.get(self._brokers[broker])) is not None:
            channel.close()

    def frame(self, build: Build) -> bytes:
        """Return a request frame with a new correlation id."""
        self._correlation_id += 1
        return build(self._correlation_id, self.name)

    async def ask(self, broker: int, build: Build, timeout_s: float = REQUEST_TIMEOUT_S) -> bytes:
        """Send one request and return its response. Raises ChannelClosed."""
        channel = await self.channel(broker)
        return await channel.ask(self.frame(build), timeout_s)

    async def ask_any(self, build: Build, timeout_s: float = REQUEST_TIMEOUT_S) -> bytes:
        """Send one request to some broker. Raises ChannelClosed."""
        # A real client prefers an open connection, or uses the bootstrap Service, whose address never changes.
        resolved = [(host, port) for host, port in self._bootstrap if not self._network.is_stale(host)]
        channel = await self._channel(self.rng.choice(resolved or self._bootstrap))
        return await channel.ask(self.frame(build), timeout_s)

    async def refresh(self) -> None:
        """Request metadata once. Concurrent callers share the request, and a failure leaves the metadata unchanged."""
        task = self._refreshing
        if task is None or task.done():
            task = self._refreshing = self.loop.create_task(self._refresh())
        await asyncio.shield(task)

    async def _refresh(self) -> None:
        await asyncio.sleep(self.rng.uniform(0.02, 0.1))
        try:
            found = messages.read_metadata(await self.ask_any(messages.metadata, 2.0))
        except ChannelClosed:
            self.has_refresh_failed = True
            return
        self.has_refresh_failed = False
        self._brokers.update(found.brokers)
        # Leader epochs restart when a topic is recreated, so the newest response wins for a deletable topic.
        for partition in [known for known in self.leaders if known[0] in self.journal.deletable]:
            del self.leaders[partition]
        for partition, leader in found.leaders.items():
            known = self.leaders.get(partition)
            if known is None or leader.epoch >= known.epoch:
                self.leaders[partition] = leader

    def leader(self, partition: TopicPartition) -> Leader | None:
        """Return the leader with the highest epoch that any broker has reported, or None."""
        found = self.leaders.get(partition)
        return found if found is not None and found.broker >= 0 else None
