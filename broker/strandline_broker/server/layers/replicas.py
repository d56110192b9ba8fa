"""A broker's replicas: their replication, their uploads, their repair, and the space that they may use."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from strandline_broker.log.manager import LogManager
from strandline_broker.replica.repair import Repairs
from strandline_broker.server.disk_space import DiskSpace
from strandline_broker.server.inodes import InodeWatch
from strandline_broker.server.replication import Replication
from strandline_broker.server.volume import Volume
from strandline_broker.tiering.bucket import Tiering

if TYPE_CHECKING:
    from strandline_broker.net.peers import Peers
    from strandline_broker.server.layers.base import Base
    from strandline_tiered.stores.object_store import ObjectStore


@dataclass(frozen=True, slots=True)
class Replicas:
    """The layer that leads and follows partitions, but handles no client's request."""

    tiering: Tiering | None
    """None without a bucket."""
    replication: Replication
    repairs: Repairs
    disk_watch: DiskSpace
    inode_watch: InodeWatch


def create_replicas(
    base: Base, logs: LogManager, volume: Volume, *, peers: Peers | None, bucket: ObjectStore | None
) -> Replicas:
    """Create the layer without applying a role. `bucket` overrides the configured object store."""
    config, clock, threads = base.config, base.clock, base.disk_threads
    tiering = Tiering.open(
        config,
        bucket,
        volume.identity.cluster_id,
        volume.incarnation,
        clock,
        base.rng,
        base.threads,
        base.disk,
        base.view,
        base.problems,
    )
    replication = Replication(
        config,
        volume,
        peers=peers,
        bootstrap=tiering.reader if tiering is not None else None,
        logs=logs,
        problems=base.problems,
        view=base.view,
        store=base.store,
        disk=base.disk,
        clock=clock,
        rng=base.rng,
        run_blocking=threads.run,
        open_blocking=threads.open_or_close_logs,
    )
    repairs = Repairs(
        config.broker_id,
        manager=replication.manager,
        view=base.view,
        store=base.store,
        problems=base.problems,
        connect=replication.fetchers.connect,
        executor=threads.verification,
    )
    replication.manager.damage_watcher = repairs
    disk_watch = DiskSpace(
        config,
        base.disk,
        logs,
        clock,
        replication.replicas.high_watermark_of,
        threads.run,
        replication.request_seal,
        replication.request_check,
    )
    inode_watch = InodeWatch(base.disk, logs, base.problems, disk_watch, clock, threads.run)
    return Replicas(tiering, replication, repairs, disk_watch, inode_watch)
