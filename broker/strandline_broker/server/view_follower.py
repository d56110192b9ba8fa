"""Applies each change of the cluster state to the broker's dynamic settings and partition roles.

Create the `ViewFollower` before the view starts, so that it misses no change, and run it once the first roles are applied.

A cluster state that cannot be persisted is not applied, because a restart would load an older state than the broker has
acted on. Until the disk is writable or a retry is due, the broker only gives up partitions that have a later leader epoch.

`DynamicConfig` applies the settings that admin clients can change at runtime (`strandline_cluster.broker_config`).
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
from typing import TYPE_CHECKING

from strandline_broker.config.broker import INT_MAX
from strandline_broker.replica.throttle import FOLLOWER_RATE, LEADER_RATE
from strandline_cluster.broker_config import for_broker

if TYPE_CHECKING:
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.manager import LogManager
    from strandline_broker.net.server import Server
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.server.disk_health import DiskHealthWatch
    from strandline_broker.server.replication import Throttles
    from strandline_cluster.cache import Change
    from strandline_cluster.model import ClusterState
    from strandline_cluster.view import ClusterView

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
        # Set when the next round has succeeded. Each round replaces the event, so that later waiters need a later round.
        self._applied = asyncio.Event()
        view.on_change(self._on_change)
        replicas.request_reconcile = self.request_round

    def request_round(self) -> None:
        """Trigger a round even if the view is unchanged. Call this when the disk becomes writable again."""
        self._changed.set()

    async def wait_applied(self) -> None:
        """Return once a round has saved and applied the view as it is now. If that round fails, this never returns."""
        self._changed.set()
        await self._applied.wait()

    async def run(self) -> None:
        """Follow the view until cancelled."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            self._dynamic_config.apply(self._view.state)
            applied = self._applied
            self._applied = asyncio.Event()
            try:
                await self._replicas.reconcile()
                applied.set()
            except OSError as error:
                # The state was not applied. A later round retries it.
                logger.error("cannot save the cluster state: %s", error)
                self._storage.write_failed(error)
                await self._wait_before_retry()
                self._changed.set()

    async def _wait_before_retry(self) -> None:
        if self._storage.health.writable:
            # Too many files are open. This is transient, so the retry does not wait for the disk to recover.
            self._replicas.resign_deposed()
            await asyncio.sleep(DESCRIPTORS_INTERVAL_S)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RETRY_INTERVAL_S):
                await self._until_writable()

    async def _until_writable(self) -> None:
        """Wait for a writable disk. After each change of the view, give up lost leaderships and try to free space."""
        while not self._storage.health.writable:
            self._replicas.resign_deposed()
            self._changed.clear()
            await self._storage.free_space()
            await self._changed.wait()

    def _on_change(self, change: Change) -> None:
        # Ignore Lease renewals, which are frequent and never change a role.
        if change.substantial:
            self._changed.set()


class DynamicConfig:
    """Applies `ClusterState.brokerConfigs` to one broker. Settings that are absent keep their configured values."""

    def __init__(
        self,
        config: BrokerConfig,
        server: Server,
        logs: LogManager,
        throttles: Throttles,
        clock: Clock,
        *,
        connection_limit: int = INT_MAX,
    ) -> None:
        """`connection_limit` is the process's upper limit for `max.connections`."""
        self._connection_limit = connection_limit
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
        """Apply the settings in `state`. This is cheap if they are unchanged."""
        wanted = for_broker(state, self._broker_id)
        if wanted == self._applied:
            return
        logger.info("dynamic settings of this broker: %s", wanted or "none")
        self._applied = wanted
        values = self._configured | {name: int(text) for name, text in wanted.items()}
        connections = min(values["max.connections"], self._connection_limit)
        connections_per_address = values["max.connections.per.ip"]
        if "max.connections" in wanted and "max.connections.per.ip" not in wanted:
            # As at startup, one address must not be able to use all connections.
            connections_per_address = min(connections_per_address, max(1, connections // 2))
        self._server.limits = dataclasses.replace(
            self._server.limits,
            max_connections=connections,
            max_connections_per_address=connections_per_address,
        )
        self._logs.set_producer_expiration(values["producer.id.expiration.ms"])
        for name, throttle in self._throttles.items():
            throttle.set_rate(values.get(name), self._clock.monotonic())
