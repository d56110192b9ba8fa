"""Brings a broker in line with the cluster state, again and again: its dynamic settings, the roles of its partitions.

A `ViewFollower` is made before the view is fed, so that no change is missed, and run once the first roles are taken.

A cluster state that cannot be kept on this disk is not used, or a restart would know less than this broker has acted on. It
then only leads no more what others lead, until the disk is writable or so much time has gone that it is worth another try.

`DynamicConfig` has the settings that a running broker takes over when a Kafka client changes them; `cluster.broker_config`
lists them.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
from typing import TYPE_CHECKING

from strandline_broker.cluster.broker_config import for_broker
from strandline_broker.config.broker import INT_MAX
from strandline_broker.replica.throttle import FOLLOWER_RATE, LEADER_RATE

if TYPE_CHECKING:
    from strandline_broker.cluster.model import ClusterState
    from strandline_broker.cluster.view import Change, ClusterView
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.manager import LogManager
    from strandline_broker.net.server import Server
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.server.disk_health import DiskHealthWatch
    from strandline_broker.server.replication import Throttles

logger = logging.getLogger(__name__)

RETRY_INTERVAL_S = 5.0
DESCRIPTORS_INTERVAL_S = 1.0


class ViewFollower:
    """Follows the view, one round at a time."""

    def __init__(
        self,
        view: ClusterView,
        *,
        dynamic_config: DynamicConfig,
        replicas: ReplicaManager,
        storage: DiskHealthWatch,
    ) -> None:
        self._view = view
        self._dynamic_config = dynamic_config
        self._replicas = replicas
        self._storage = storage
        self._changed = asyncio.Event()
        view.on_change(self._on_change)

    def look_again(self) -> None:
        """Have the view looked at although nothing may have changed in it; call it when the disk is writable again."""
        self._changed.set()

    async def run(self) -> None:
        """Follow the view until cancelled."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            self._dynamic_config.apply(self._view.state)
            try:
                await self._replicas.reconcile()
            except OSError as error:
                # The state is not used then; a disk that works again takes it with the next round.
                logger.error("the cluster state cannot be kept on disk: %s", error)
                self._storage.write_failed(error)
                if self._storage.health.writable:
                    # Too many files are open. That passes, and no disk has to recover before the next attempt.
                    self._replicas.resign_deposed()
                    await asyncio.sleep(DESCRIPTORS_INTERVAL_S)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_INTERVAL_S):
                        await self._until_writable()
                self._changed.set()

    async def _until_writable(self) -> None:
        while not self._storage.health.writable:
            self._replicas.resign_deposed()
            self._changed.clear()
            await self._storage.free_space()
            await self._changed.wait()

    def _on_change(self, change: Change) -> None:
        # Not for renewals of Leases, of which every broker sees those of all others: they change no role.
        if change.substantial:
            self._changed.set()


class DynamicConfig:
    """Applies what `ClusterState.brokerConfigs` says to the parts of one broker; what is not set is as configured."""

    def __init__(
        self,
        config: BrokerConfig,
        server: Server,
        logs: LogManager,
        throttles: Throttles,
        clock: Clock,
        *,
        most_connections: int = INT_MAX,
    ) -> None:
        """`most_connections` is what the process can bear, whatever clients set."""
        self._most_connections = most_connections
        self._broker_id = config.broker_id
        self._configured = {
            "max.connections": config.max_connections,
            "max.connections.per.ip": config.max_connections_per_ip,
            "producer.id.expiration.ms": config.producer_id_expiration_ms,
        }
        self._server = server
        self._logs = logs
        self._clock = clock
        self._throttles = {LEADER_RATE: throttles.leader, FOLLOWER_RATE: throttles.follower}
        self._applied: dict[str, str] = {}

    def apply(self, state: ClusterState | None) -> None:
        """Bring the broker in line with `state`; cheap when nothing changed."""
        wanted = for_broker(state, self._broker_id)
        if wanted == self._applied:
            return
        logger.info("dynamic settings of this broker: %s", wanted or "none")
        self._applied = wanted
        values = self._configured | {name: int(text) for name, text in wanted.items()}
        connections = min(values["max.connections"], self._most_connections)
        from_one_address = values["max.connections.per.ip"]
        if "max.connections" in wanted and "max.connections.per.ip" not in wanted:
            # As at the start of a broker: fewer connections must not all go to one client.
            from_one_address = min(from_one_address, max(1, connections // 2))
        self._server.limits = dataclasses.replace(
            self._server.limits,
            max_connections=connections,
            max_connections_per_address=from_one_address,
        )
        self._logs.set_producer_expiration(values["producer.id.expiration.ms"])
        for name, throttle in self._throttles.items():
            throttle.set_rate(values.get(name), self._clock.monotonic())
