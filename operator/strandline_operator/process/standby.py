"""Watches the brokers' Leases while this process is a standby operator, so that it can take over without losing time.

The operator declares a broker down when it has seen no renewal of the broker's Lease for a full Lease duration. One node
failure can stop both the active operator and a broker. A successor that began to watch only at its takeover would first
wait for the operator's Lease to expire and then for the broker's. The broker's partitions would have no leader for both
periods together.

The standby therefore runs a `LeaseMonitor` for every Cluster, and writes nothing. After the takeover, each Cluster's new
controller calls `hand_over` and continues from what that monitor has seen. The standby also watches the pods, for the
addresses of its probes. Without probes, it would hand over wrong verdicts after an outage of the API server.

At the takeover, the operator drops stale observations, and lists again before its first decision.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable
from typing import Final, NamedTuple

from strandline_cluster.model import CLUSTER, LEASE
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_cluster.stores.store import ClusterStore, Unavailable
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.runtime.broker_probe import http_probe
from strandline_operator.controller.runtime.lease_monitor import LeaseMonitor, Observation
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.pods import PodWatcher
from strandline_operator.process.orphans import ClusterKey

logger = logging.getLogger(__name__)

# The number of Clusters that a standby watches, with two watch requests each. Any further Cluster works too, but its
# failover takes one more Lease duration after a takeover.
MAX_CLUSTERS: Final = 1_000
# The interval at which the standby lists the Clusters to find new and deleted ones.
DISCOVERY_INTERVAL_S: Final = 10.0
# After a takeover, the controllers have this long to claim their monitors. The remaining monitors are then stopped.
HANDOVER_S: Final = 60.0


class _Watched(NamedTuple):
    """The monitor of one Cluster's Leases, and the task that runs it."""

    monitor: LeaseMonitor
    task: asyncio.Task[None]


class Standby:
    """Watches the Clusters of `namespace`, or of all namespaces if it is empty."""

    def __init__(
        self,
        client: KubernetesClient,
        open_store: Callable[[str], ClusterStore],
        namespace: str,
        monotonic: Callable[[], float],
    ) -> None:
        self._client = client
        self._open_store = open_store
        self._namespace = namespace
        self._monotonic = monotonic
        self._watched: dict[ClusterKey, _Watched] = {}

    async def run(self, active: asyncio.Event) -> None:
        """Watch all Clusters until the caller sets `active` at the takeover, and then for another `HANDOVER_S`."""
        try:
            async with asyncio.TaskGroup() as group:
                while not active.is_set():
                    await self._discover(group, active)
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(DISCOVERY_INTERVAL_S):
                            await active.wait()
                await asyncio.sleep(HANDOVER_S)
                for watched in self._watched.values():
                    watched.task.cancel()
        finally:
            self._watched.clear()

    def hand_over(self, namespace: str, name: str) -> Observation | None:
        """Stop watching a Cluster, and return what was seen of its Leases, or None if there is nothing to resume from."""
        watched = self._watched.pop((namespace, name), None)
        if watched is None:
            return None
        watched.task.cancel()
        return watched.monitor.observation()

    async def _discover(self, group: asyncio.TaskGroup, active: asyncio.Event) -> None:
        """Start to watch new Clusters, and stop watching deleted ones."""
        try:
            clusters, _ = await self._client.list(CLUSTER, self._namespace or None)
        except (ApiRejection, Unavailable) as error:
            logger.warning("the standby cannot list Clusters and will retry: %s", error)
            return
        if active.is_set():
            return  # This process took over during the request, and Clusters may have been handed over already.
        keys = {
            (cluster["metadata"]["namespace"], cluster["metadata"]["name"])
            for cluster in clusters[:MAX_CLUSTERS]
        }
        for key in self._watched.keys() - keys:
            self._watched.pop(key).task.cancel()
        for namespace, name in sorted(keys - self._watched.keys()):
            view = ClusterView(self._open_store(namespace), name, kinds=(LEASE,))
            pods = PodWatcher(
                self._client,
                namespace,
                name,
                on_change=lambda: None,
                on_ended=lambda *_: None,
                rng=random.SystemRandom(),
            )
            monitor = LeaseMonitor(view, self._monotonic, probe=http_probe(pods.http_endpoint))
            self._watched[namespace, name] = _Watched(monitor, group.create_task(_watch(monitor, view, pods)))


async def _watch(monitor: LeaseMonitor, view: ClusterView, pods: PodWatcher) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(monitor.run())
        group.create_task(view.run())
        group.create_task(pods.run())
