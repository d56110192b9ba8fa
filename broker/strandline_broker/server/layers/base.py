"""What every part of a broker may use: its settings, the seams, background tasks and the cluster state."""

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING

from strandline_broker.problems import Problems
from strandline_broker.rollback.guarded_store import GuardedStore
from strandline_broker.seams.clock import AgreedClock, Clock
from strandline_broker.tasks import DiskThreads, Tasks
from strandline_cluster.views.view import ClusterView

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.seams.disk import Disk
    from strandline_broker.seams.network import Network
    from strandline_broker.seams.threads import Threads
    from strandline_cluster.stores.store import ClusterStore


@dataclass(frozen=True, slots=True)
class Base:
    """The lowest layer. Creating it does no I/O."""

    config: BrokerConfig
    clock: AgreedClock
    rng: random.Random
    disk: Disk
    network: Network
    threads: Threads
    disk_threads: DiskThreads
    tasks: Tasks
    problems: Problems
    view: ClusterView
    store: ClusterStore
    """Rejects writes while the store may be an older copy."""
    unguarded_store: ClusterStore
    """Only for the parts that detect and repair such a rollback."""
    stop_process: Callable[[str], None]
    """Makes the process exit with this reason."""


def create_base(
    config: BrokerConfig,
    *,
    clock: Clock,
    rng: random.Random,
    disk: Disk,
    network: Network,
    store: ClusterStore,
    threads: Threads,
    stop_process: Callable[[str], None],
) -> Base:
    """Create the layer on the running event loop."""
    loop = asyncio.get_running_loop()
    agreed_clock = AgreedClock(clock)
    view = ClusterView(store, config.cluster_name, rng=rng, broker_id=config.broker_id)
    return Base(
        config=config,
        clock=agreed_clock,
        rng=rng,
        disk=disk,
        network=network,
        threads=threads,
        disk_threads=DiskThreads(loop, threads),
        tasks=Tasks(loop, rng),
        problems=Problems(agreed_clock.now_ms),
        view=view,
        store=GuardedStore(store, view),
        unguarded_store=store,
        stop_process=stop_process,
    )
