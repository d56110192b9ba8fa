"""Keeps a running broker in step with the cluster state, which says what the broker must lead and follow.

When the broker's view of the cluster changes, `ViewFollower` runs a round:

1. `DynamicConfig` applies the broker settings that admin clients can change at runtime
   (`strandline_cluster.settings.broker_config`).
2. The replica manager saves the cluster state on the volume.
3. The replica manager gives each partition its new role as leader or follower.

Rounds never overlap. All changes that arrive during one round are handled together by the next.

If step 2 fails, step 3 is left out, because after a restart the broker would load an older state than the one it had
acted on. The round is repeated when the disk is writable again, or after `RETRY_INTERVAL_S`. One kind of change does not
wait for that: if the view shows a later leader epoch for a partition that this broker leads, the broker steps down.
Giving up a leadership is safe without a record on disk.

Create the `ViewFollower` before the view starts, so that it misses no change, and run it once the first roles are
applied.
"""

import asyncio
import contextlib
import dataclasses
import logging
from typing import TYPE_CHECKING

from strandline_broker.config.broker import INT_MAX, BrokerConfig
from strandline_broker.replica.throttle import FOLLOWER_RATE, LEADER_RATE
from strandline_cluster.settings.broker_config import for_broker

if TYPE_CHECKING:
    from strandline_broker.log.manager import LogManager
    from strandline_broker.net.server import Server
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.server.disk_health import DiskHealthWatch
    from strandline_broker.server.replication import Throttles
    from strandline_cluster.model import ClusterState
    from strandline_cluster.views.cache import Change
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

RETRY_INTERVAL_S = 5.0
"""The longest wait for a writable disk before a failed round is repeated anyway."""
DESCRIPTORS_INTERVAL_S = 1.0
"""The pause before a round is repeated that failed because the process had run out of file descriptors."""


class ViewFollower:
    """The task that runs a round whenever the view has changed or another component requests one."""

    def __init__(
        self,
        view: ClusterView,
        *,
        dynamic_config: DynamicConfig,
        manager: ReplicaManager,
        storage: DiskHealthWatch,
    ) -> None:
        self._view = view
        self._dynamic_config = dynamic_config
        self._manager = manager
        self._storage = storage
        # Set when `run` should wake up: the view has changed, a caller has requested a round, or a retry is due. `run`
        # clears the event before it reads the view, so a change during a round causes another round. After a failed
        # round, `_until_writable` waits on the same event.
        self._changed = asyncio.Event()
        # The event that the next round sets if it succeeds. A round takes this event when it begins and leaves a new one
        # here. A caller of `wait_applied` is thus never released by a round that began before the call.
        self._applied = asyncio.Event()
        view.on_change(self._on_change)
        manager.request_reconcile = self.request_round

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
                await self._manager.reconcile()
                applied.set()
            except OSError as error:
                # The state was not applied. A later round retries it.
                logger.error("cannot save the cluster state: %s", error)
                self._storage.write_failed(error)
                await self._wait_before_retry()
                self._changed.set()

    async def _wait_before_retry(self) -> None:
        """Wait until it is worth repeating a round that could not save the cluster state."""
        if self._storage.health.writable:
            # `write_failed` marks the disk as unwritable after every error except "too many open files", so that was
            # the error. The wait below would return at once, so pause here to let some files be closed.
            self._manager.resign_deposed()
            await asyncio.sleep(DESCRIPTORS_INTERVAL_S)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RETRY_INTERVAL_S):
                await self._until_writable()

    async def _until_writable(self) -> None:
        """Return when the disk is writable. Meanwhile, step down where another leader was elected."""
        while not self._storage.health.writable:
            self._manager.resign_deposed()
            self._changed.clear()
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
        # The values from the broker's configuration, which apply again when a dynamic setting is removed.
        self._configured = {
            "max.connections": config.max_connections,
            "max.connections.per.ip": config.max_connections_per_ip,
            "producer.id.expiration.ms": config.producer_id_expiration_ms,
        }
        self._server = server
        self._logs = logs
        self._clock = clock
        self._throttles = {LEADER_RATE: throttles.leader, FOLLOWER_RATE: throttles.follower}
        # The dynamic settings that are in effect, to detect that a new cluster state leaves them unchanged.
        self._applied: dict[str, str] = {}

    def apply(self, state: ClusterState | None) -> None:
        """Apply the settings in `state`. This is cheap if they are unchanged."""
        overrides = for_broker(state, self._broker_id)
        if overrides == self._applied:
            return
        logger.info("dynamic settings of this broker: %s", overrides or "none")
        self._applied = overrides
        values = self._configured | {name: int(text) for name, text in overrides.items()}
        connections = min(values["max.connections"], self._connection_limit)
        connections_per_address = values["max.connections.per.ip"]
        if "max.connections" in overrides and "max.connections.per.ip" not in overrides:
            # The admin has changed only the total. As at startup, limit one address to half of the total, so that a
            # single client cannot use all connections.
            connections_per_address = min(connections_per_address, max(1, connections // 2))
        self._server.limits = dataclasses.replace(
            self._server.limits,
            max_connections=connections,
            max_connections_per_address=connections_per_address,
        )
        self._logs.set_producer_expiration(values["producer.id.expiration.ms"])
        for name, throttle in self._throttles.items():
            throttle.set_rate(values.get(name), self._clock.monotonic())
