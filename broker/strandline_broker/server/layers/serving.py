"""The parts of a broker that handle requests: the coordinators, the backup, the handlers and the network server."""

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from strandline_broker.api.append_mirrored import AppendMirroredHandler
from strandline_broker.api.context import BrokerApi
from strandline_broker.api.dispatch import Dispatcher
from strandline_broker.net.server import Server
from strandline_broker.seams.usage import Usage
from strandline_broker.server.bucket_services import BucketServices
from strandline_broker.server.clocks.watch import ClockWatch
from strandline_broker.server.coordinators import Coordinators
from strandline_broker.server.replication import Replication
from strandline_broker.server.request_handlers import RequestHandlers
from strandline_broker.server.slowness.vitals import VolumeTimer, WorkMeter
from strandline_broker.server.slowness.watch import SlownessWatch

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.api.share_delivery.service import ShareDelivery
    from strandline_broker.rollback.guard import StoreGuard
    from strandline_broker.seams.loop_time import LoopTime
    from strandline_broker.server.layers.base import Base
    from strandline_broker.server.layers.replicas import Replicas
    from strandline_broker.server.layers.storage import Storage
    from strandline_broker.server.loop_delay import LoopDelay
    from strandline_cluster.model.slow_peers import SlowPeer


class ServingBroker(BrokerApi, Protocol):
    """What this layer needs from the broker, beyond what its handlers need."""

    guard: StoreGuard
    loop_delay: LoopDelay
    loop_time: Callable[[], LoopTime]

    def is_behind_bucket(self) -> bool:
        """Return whether the logs may lack records that the bucket has."""
        ...

    def open_share_delivery(self) -> ShareDelivery:
        """Return the handler of share consumers."""
        ...


@dataclass(frozen=True, slots=True)
class Serving:
    """The highest layer. Its server has no listeners until `Endpoints` opens them."""

    coordinators: Coordinators
    handlers: RequestHandlers
    dispatcher: Dispatcher
    server: Server
    clock_watch: ClockWatch
    slowness: SlownessWatch
    """With `clock_watch`, it responds to the probes of other brokers."""
    bucket: BucketServices | None
    """None without a bucket."""


def create_serving(
    broker: ServingBroker,
    base: Base,
    storage: Storage,
    replicas: Replicas,
    *,
    has_peers: bool,
    usage: Callable[[], Usage],
    view_applied: Callable[[], Awaitable[None]],
    announce_slow_peers: Callable[[tuple[SlowPeer, ...]], None],
) -> Serving:
    """Create the layer. The handlers receive `broker` as their `BrokerApi`."""
    replication = replicas.replication
    coordinators = _create_coordinators(broker, base, replicas)
    handlers = RequestHandlers(
        base.config,
        manager=replication.manager,
        view=base.view,
        gate=coordinators.gate,
        replica_handler=replication.handler,
        fetchers=replication.fetchers,
        pressure=replicas.disk_watch.pressure,
        access=broker.access,
        quotas=broker.quotas,
        clock=base.clock,
        rng=base.rng,
    )
    dispatcher = Dispatcher(
        broker, handlers.produce, handlers.fetch, handlers.held, broker.open_share_delivery
    )
    dispatcher.mirrored = AppendMirroredHandler(
        broker, replication.replicas, replicas.disk_watch.pressure, handlers.produce.failures
    )
    server = Server(
        base.network,
        dispatcher,
        base.config.net_limits(),
        audit=broker.audit,
        reload=storage.logs.cold_reads.reload,
        zones=handlers.zones,
    )

    connect = replication.fetchers.connect if has_peers else None
    clock_watch = ClockWatch(
        base.config.broker_id, base.clock, view=base.view, problems=base.problems, connect=connect
    )
    handlers.produce.is_clock_jump_undecided = clock_watch.is_jump_undecided
    meter = WorkMeter(usage, server.metrics, asyncio.get_running_loop().time())
    slowness = _create_slowness_watch(broker, base, storage, replication, meter, announce_slow_peers)
    dispatcher.on_probe = lambda header, frame: slowness.handle_probe(
        header, frame, clock_watch.encode_clocks()
    )

    bucket = _create_bucket_services(base, replicas, coordinators, view_applied)
    if bucket is not None:
        broker.guard.startup_check = bucket.stamps.check_at_start
        dispatcher.on_cut_request = bucket.cuts.handle
    return Serving(coordinators, handlers, dispatcher, server, clock_watch, slowness, bucket)


def _create_coordinators(broker: ServingBroker, base: Base, replicas: Replicas) -> Coordinators:
    return Coordinators(
        base.config,
        manager=replicas.replication.manager,
        store=base.store,
        view=base.view,
        connect=replicas.replication.fetchers.connect,
        allocate_producer_id=broker.allocate_producer_id,
        snapshots=replicas.tiering,
        is_behind_bucket=broker.is_behind_bucket,
        clock=base.clock,
        rng=base.rng,
        run_blocking=base.disk_threads.run,
    )


def _create_slowness_watch(
    broker: ServingBroker,
    base: Base,
    storage: Storage,
    replication: Replication,
    meter: WorkMeter,
    announce: Callable[[tuple[SlowPeer, ...]], None],
) -> SlownessWatch:
    return SlownessWatch(
        base.config.broker_id,
        view=base.view,
        manager=replication.manager,
        clock=base.clock,
        flusher=storage.flusher,
        loop_delay=broker.loop_delay,
        loop_time=broker.loop_time,
        meter=meter,
        timer=VolumeTimer(base.disk, base.disk_threads.latency_trial_pool),
        may_time_volume=lambda: base.config.flush == "Fsync" and storage.watch.health.writable,
        connect=replication.fetchers.connect,
        take_responding_ids=replication.fetchers.counters.take_responding_ids,
        take_fetching_ids=replication.handler.take_fetching_ids,
        announce=announce,
    )


def _create_bucket_services(
    base: Base, replicas: Replicas, coordinators: Coordinators, view_applied: Callable[[], Awaitable[None]]
) -> BucketServices | None:
    if replicas.tiering is None:
        return None
    return BucketServices(
        base.config,
        replicas.tiering,
        view=base.view,
        store=base.store,
        coordinators=coordinators,
        replication=replicas.replication,
        disk_space=replicas.disk_watch,
        view_applied=view_applied,
        tasks=base.tasks,
        clock=base.clock,
        rng=base.rng,
    )
