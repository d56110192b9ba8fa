"""Lets a leader that has lost the cluster store learn from other brokers that it was replaced.

The controller replaces a leader that cannot renew its Lease, but that leader cannot read the election. Its clients would
keep sending it records that no follower fetches, and would keep finding it in its own Metadata responses.

Such a leader therefore sends a Metadata request to the followers that have stopped fetching. If a response names another
leader in a higher epoch, this broker steps down and redirects clients (`strandline_cluster.views.successors`). A missing
response changes nothing, so the broker keeps serving while the store is unavailable to all brokers. See
docs/design/cluster.md#epochs.

The broker neither saves that successor nor follows it. A broker whose view is frozen seeks no successor.
"""

import asyncio
import logging
from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final

from strandline_broker.coordinator.broker_link import BrokerLink
from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_cluster.views.successors import Successor, is_successor
from strandline_protocol.apis import ApiKey

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from uuid import UUID

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.problems import PartitionId
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 1.0
"""The pause between two checks."""
# A follower that lacks records counts as absent after this time without a fetch.
_ABSENT_AFTER_S: Final = 2.0
# A successor can be replaced too, so every fifth check asks about the known ones again.
_REFRESH_EVERY: Final = 5
_REQUEST_TIMEOUT_S: Final = 3.0
# Decoding a response blocks the event loop, so a request ends with the topic that reaches this number of partitions.
_PARTITIONS_PER_REQUEST: Final = 250
# The first version that finds topics by id. A topic that was created again under the same name has unrelated epochs.
_METADATA_VERSION: Final = 12


class SuccessorWatch:
    """The task that looks for successors. `connect` connects to a broker by id."""

    def __init__(
        self,
        config: BrokerConfig,
        view: ClusterView,
        manager: ReplicaManager,
        connect: Callable[[int], Awaitable[PeerConnection]],
        clock: Clock,
    ) -> None:
        self._config = config
        self._view = view
        self._manager = manager
        self._connect = connect
        self._clock = clock

    async def run(self) -> None:
        """Run until cancelled. No request is sent while the broker has the store."""
        checks = 0
        while True:
            await asyncio.sleep(INTERVAL_S)
            if not self._has_lost_store():
                self._view.successors.clear()
                continue
            checks += 1
            partitions_by_peer = self._partitions_to_check(with_known=checks % _REFRESH_EVERY == 0)
            async with asyncio.TaskGroup() as group:
                for peer_id, partitions in partitions_by_peer.items():
                    group.create_task(self._query(peer_id, partitions))

    def _has_lost_store(self) -> bool:
        view = self._view
        if view.is_frozen:
            return False  # After a rollback, the epochs of another broker may belong to another history.
        return view.fresh_since is None or self._config.broker_id in view.stale_brokers()

    def _partitions_to_check(self, *, with_known: bool) -> dict[int, set[PartitionId]]:
        """Return the partitions about which to query each broker. `with_known` adds those that have a successor."""
        behind_since = self._clock.monotonic() - _ABSENT_AFTER_S
        # A fetch session records the fetches of an idle partition only four times within the permitted lag.
        idle_since = behind_since - self._config.replica_lag_time_max_ms / 4000
        partitions_by_peer: dict[int, set[PartitionId]] = defaultdict(set)
        for key, partition in self._manager.table.led():
            if partition.leadership is None:
                continue
            for peer_id in partition.leadership.absent_followers(
                partition.log.end_offset, behind_since=behind_since, idle_since=idle_since
            ):
                partitions_by_peer[peer_id].add(key)
        if with_known:
            for key in self._view.successors.partitions():
                for peer_id in self._other_replicas(*key):
                    partitions_by_peer[peer_id].add(key)
        return partitions_by_peer

    def _other_replicas(self, topic_id: UUID, index: int) -> list[int]:
        topic = self._view.topic_by_id(topic_id)
        state = topic.partition(index) if topic is not None else None
        if state is None:
            return []
        return [broker_id for broker_id in state.replicas if broker_id != self._config.broker_id]

    async def _query(self, peer_id: int, partitions: set[PartitionId]) -> None:
        """Request the leaders of these partitions from one broker, and step down where they are successors."""
        link = BrokerLink(peer_id, self._connect)
        try:
            for topic_ids in self._topic_batches(partitions):
                topics = [{"topic_id": topic_id, "name": None} for topic_id in topic_ids]
                body = {"topics": topics, "allow_auto_topic_creation": False}
                async with asyncio.timeout(_REQUEST_TIMEOUT_S):
                    response = await link.request(ApiKey.METADATA, _METADATA_VERSION, body)
                if self._has_lost_store():
                    self._apply(response, partitions)
        except (PeerError, TimeoutError) as error:
            logger.debug("broker %d did not report the current leaders: %r", peer_id, error)
        finally:
            link.close()

    def _topic_batches(self, partitions: set[PartitionId]) -> Iterator[list[UUID]]:
        """Yield the topic ids of each request. Deleted topics have no clients, and are left out."""
        batch: list[UUID] = []
        partition_count = 0
        for topic_id in sorted({topic_id for topic_id, _ in partitions}):
            topic = self._view.topic_by_id(topic_id)
            if topic is None:
                continue
            batch.append(topic_id)
            partition_count += topic.partition_count
            if partition_count >= _PARTITIONS_PER_REQUEST:
                yield batch
                batch, partition_count = [], 0
        if batch:
            yield batch

    def _apply(self, response: Any, partitions: set[PartitionId]) -> None:
        """Record the successors that a Metadata response names for these partitions, and step down."""
        successors = self._view.successors
        version_before = successors.version
        for reported_topic in response.topics:
            topic = self._view.topic_by_id(reported_topic.topic_id)
            if topic is None:
                continue
            for row in reported_topic.partitions:
                index = int(row.partition_index)
                if (topic.topic_id, index) not in partitions:
                    continue
                known = self._view.routed_partition(topic.topic_name, index)
                reported = Successor(int(row.leader_id), int(row.leader_epoch))
                if known is not None and is_successor(reported, known, self._config.broker_id):
                    successors.record(topic.topic_id, index, reported)
        if successors.version != version_before:
            self._manager.resign_deposed()
