"""Fetches as a Java consumer does: it stays with a follower until a redirect or a failure (KIP-392)."""

from typing import TYPE_CHECKING

from tests.simulation import messages
from tests.simulation.fetch_errors import check_fetch_error
from tests.simulation.frames import ChannelClosed

from strandline_broker.config.broker import RACK_AWARE_REPLICA_SELECTOR
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.frames import FrameChannel
    from tests.simulation.journal import TopicPartition

FOLLOWER_READS = {"replica_selector_class": RACK_AWARE_REPLICA_SELECTOR}
"""With these broker settings, each broker also has a rack."""
_RACK_COUNT = 3
_SOFTWARE = {"client_software_name": "apache-kafka-java", "client_software_version": "4.2.0"}


def rack_of(broker_id: int) -> str:
    """Return a broker's rack. A fourth broker shares that of the first."""
    return f"zone-{broker_id % _RACK_COUNT}"


class RackFetcher:
    """Reads one partition with `read_committed`, and names the rack of the broker `near_id` unless that is None."""

    def __init__(self, client: SimClient, partition: TopicPartition, near_id: int | None) -> None:
        self.client = client
        self.partition = partition
        self._rack = "" if near_id is None else rack_of(near_id)
        self._introduced: dict[int, FrameChannel] = {}
        self.preferred_id: int | None = None
        """The broker that the last redirect has named."""

    async def fetch(self, offset: int) -> messages.Fetched | None:
        """Send one fetch, and check its error. Return None without a response."""
        client, (topic, index) = self.client, self.partition
        leader = client.leader(self.partition)
        if leader is None:
            await self._find_leader()
            return None
        replica = leader if self.preferred_id is None else leader._replace(broker=self.preferred_id)
        wanted = [(topic, [messages.FetchFrom(index, leader.epoch, offset)])]
        try:
            if not self._rack:
                await self._name_software(replica.broker)
            response = await client.ask(
                replica.broker,
                lambda cid, name: messages.fetch(
                    cid, name, wanted, max_wait_ms=500, max_bytes=2_000, committed=True, rack=self._rack
                ),
            )
        except ChannelClosed:
            await self._find_leader()
            return None
        (fetched,) = messages.read_fetched(response)
        if fetched.error:
            check_fetch_error(client.journal, replica, offset, fetched)
            await self._find_leader()
            self._stray_if_elected(replica.broker, former_leader_id=leader.broker)
        elif fetched.preferred_replica >= 0:
            self.preferred_id = fetched.preferred_replica
            if replica != leader:
                client.journal.count("consumers sent back")
        elif replica != leader and len(fetched.records):
            client.journal.count("follower reads" if self._rack else "follower reads by subnet")
        return fetched

    def _stray_if_elected(self, follower_id: int, former_leader_id: int) -> None:
        """Move to the former leader if the follower has become the leader, as a race in librdkafka does."""
        leader = self.client.leader(self.partition)
        if leader is not None and leader.broker == follower_id and follower_id != former_leader_id:
            self.preferred_id = former_leader_id
            self.client.journal.count("consumers at a former leader")

    async def _name_software(self, broker_id: int) -> None:
        """Send ApiVersions once on each connection. Raises ChannelClosed."""
        channel = await self.client.channel(broker_id)
        if self._introduced.get(broker_id) is not channel:
            await self.client.ask(
                broker_id, lambda cid, name: cold.encode_request(ApiKey.API_VERSIONS, 3, cid, name, _SOFTWARE)
            )
            self._introduced[broker_id] = channel

    async def _find_leader(self) -> None:
        self.preferred_id = None
        await self.client.refresh()
