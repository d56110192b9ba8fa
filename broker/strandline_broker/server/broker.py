"""One broker from its configuration to its end: what is made, in which order, and how it stops.

Start (each step needs the ones before it):

    identity, logs recovered -> last known cluster state -> Kafka listeners -> Lease `starting`
    -> view of the store, partitions opened and led as it says -> what else the process has to do, if nobody waits
    -> Lease `running`

Stop: Lease `draining` -> the controller moves leaderships where it can, leaders take the broker out of their ISRs ->
listeners closed, open answers sent -> logs synced and closed clean -> Lease let go.

`Broker` makes the parts and joins them. Three of them are only here, because they are about how parts work together:

- `RequestHandlers` answer clients that write and read;
- `Upkeep` does the rounds that nobody asks for: requests whose time is up, retention, checkpoints of offsets;
- `CleaningService` runs the log cleaner, whose work a child process does where the disk is a real one.

Nothing here needs a process of its own, so tests start several brokers in one loop.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.api.authorization import Access
from strandline_broker.api.client_quotas import ClientQuotas
from strandline_broker.api.dispatch import Dispatcher, build_registry
from strandline_broker.api.fetch_sessions import FetchSessionCache
from strandline_broker.api.handlers.fetch import FetchHandler
from strandline_broker.api.handlers.produce import ProduceHandler
from strandline_broker.api.held_requests import HeldRequests
from strandline_broker.authentication.inter_broker import InterBroker, open_inter_broker
from strandline_broker.cluster.model import FORMAT_VERSION, BrokerPhase, ReplicaRef
from strandline_broker.cluster.view import ClusterView
from strandline_broker.config.broker import INT_MAX, RACK_AWARE_REPLICA_SELECTOR
from strandline_broker.coordinator import groups
from strandline_broker.coordinator.orphans import ORPHAN_CHECK_INTERVAL_S
from strandline_broker.coordinator.producer_ids import ProducerIds
from strandline_broker.log.cleaner import CleanerConfig, LogCleaner, RemovalLimit
from strandline_broker.log.cleaner_worker import ChildWorker, InlineWorker, Worker
from strandline_broker.log.flusher import Flusher
from strandline_broker.log.manager import LogManager
from strandline_broker.net.server import Server
from strandline_broker.replica.compaction import removal_limit
from strandline_broker.replica.copying import LOOK_INTERVAL_S
from strandline_broker.replica.transaction_watch import WATCH_INTERVAL_S, TransactionWatch
from strandline_broker.seams.local_disk import LocalDisk
from strandline_broker.server import reports
from strandline_broker.server.coordinators import Coordinators
from strandline_broker.server.disk_health import DiskHealthWatch
from strandline_broker.server.disk_space import DiskSpace
from strandline_broker.server.endpoints import Endpoints
from strandline_broker.server.log_failures import RETRY_INTERVAL_S, LogFailures
from strandline_broker.server.registration import (
    Registration,
    hear_of_cluster,
    hear_of_rules,
    take_lease,
    while_nobody_waits,
)
from strandline_broker.server.replication import Replication
from strandline_broker.server.view_follower import DynamicConfig, ViewFollower
from strandline_broker.server.volume import Volume, write_incarnation
from strandline_broker.tasks import OPENINGS_AT_ONCE, DiskThreads, Tasks
from strandline_broker.tiering.bucket import BucketKeeper, Tiering
from strandline_broker.tiering.bucket_watch import BucketWatch
from strandline_broker.wire.apis import ApiKey

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable, Collection, Sequence

    from strandline_broker.api.context import LogDir, TransactionGate
    from strandline_broker.api.handlers.fetch_replica import ReplicaFetchHandler
    from strandline_broker.cluster.lease_keeper import LeaseThread
    from strandline_broker.cluster.store import ClusterStore
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.coordinator.groups import GroupCoordinator
    from strandline_broker.coordinator.transaction_gate import CoordinatorGate
    from strandline_broker.coordinator.transactions import TransactionCoordinator
    from strandline_broker.log.log import Log
    from strandline_broker.machine import Ticket, TxnPartition
    from strandline_broker.net.peers import Peers
    from strandline_broker.replica.disk_pressure import DiskPressure
    from strandline_broker.replica.isr_keeper import TopicIdPartition
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.replica.partition import Marker, Partition
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk
    from strandline_broker.seams.network import Network
    from strandline_broker.seams.threads import Threads
    from strandline_tiered.object_store import ObjectStore

logger = logging.getLogger(__name__)

EXPIRY_INTERVAL_S: Final = 0.25
"""Time between two looks for requests whose time is up."""
_PRODUCERS_INTERVAL_S: Final = 5.0
_SWEPT_AT_ONCE: Final = 16
_SYNC_PAUSE_S: Final = 0.05


class Broker:
    """Implements `api.context.BrokerApi`. Create, `start`, and in the end `stop`."""

    def __init__(
        self,
        config: BrokerConfig,
        *,
        clock: Clock,
        rng: random.Random,
        disk: Disk,
        network: Network,
        store: ClusterStore,
        threads: Threads,
        boot_id: str,
        on_lost: Callable[[str], None],
        peers: Peers | None = None,
        bucket: ObjectStore | None = None,
        most_connections: int = INT_MAX,
    ) -> None:
        """`boot_id` names this boot of the kernel, empty if unknown.

        `bucket` is where sealed segments go; unset: where the configuration says, if it does.

        `peers` is where connections to other brokers come from; unset: sockets, where the configuration has a listener
        between brokers. Who sets it authenticates brokers in its own way.

        `most_connections` bounds `max.connections`, which clients may change while this runs.

        `on_lost` is called when this process must end: a successor runs under the same broker id, or a log lost what
        others count on.
        """
        self.config = config
        self.clock = clock
        self.rng = rng
        self.store = store
        self.registry = build_registry()
        self._disk = disk
        self._network = network
        self._threads = threads
        self._boot_id = boot_id
        self._on_lost = on_lost
        self._most_connections = most_connections
        self._loop = asyncio.get_running_loop()
        self.disk_threads = DiskThreads(self._loop, threads)
        self.tasks = Tasks(self._loop, rng)
        self.view = ClusterView(store, config.cluster_name, rng=rng)
        self.access = Access(self.view, config.authorization, clock.monotonic)
        self.quotas = ClientQuotas(self.view, clock.monotonic)
        self.logs = LogManager(
            disk,
            clock,
            max_open_files=config.log_open_files_max,
            producer_expiration_ms=config.producer_id_expiration_ms,
            in_background=self.disk_threads.removals.submit,
        )
        self.storage = self._watch_storage()
        self.disk_threads.on_error = self.storage.out_of_space
        self.logs.on_write_failed = self.storage.write_failed
        self.flusher = Flusher(
            self._loop,
            self.disk_threads.syncs,
            on_synced=lambda logs: self.replicas.synced(logs),  # noqa: PLW0108 - made later, of logs that ask for syncs
            on_failed=self._sync_failed,
        )
        self.logs.request_sync = self.flusher.request
        self._producer_ids = ProducerIds(store, config.cluster_name, disk, rng, self.disk_threads.run)
        self._inter_broker: InterBroker | None = None
        self._peers = peers
        self._bucket = bucket
        self.tiering: Tiering | None = None
        self.keeper: BucketKeeper | None = None
        self.cleaning: CleaningService | None = None
        self.ready = False

    def _watch_storage(self) -> DiskHealthWatch:
        return DiskHealthWatch(
            self._disk,
            clock=self.clock,
            run_blocking=self.disk_threads.run,
            announce=self._announce_storage,
            free_space=self._free_space,
        )

    @property
    def cluster_id(self) -> str:
        """Id of the cluster, as clients are told it."""
        return self._volume.identity.cluster_id

    @property
    def groups(self) -> GroupCoordinator:
        """The groups that this broker coordinates."""
        return self.coordinators.groups

    @property
    def transactions(self) -> TransactionCoordinator:
        """The transactional ids that this broker coordinates."""
        return self.coordinators.transactions

    @property
    def gate(self) -> CoordinatorGate:
        """Who knows which partitions a transaction has, whichever broker coordinates it."""
        return self.coordinators.gate

    @property
    def own_ref(self) -> ReplicaRef:
        """This broker as ISRs name it."""
        return ReplicaRef(self.config.broker_id, self._volume.identity.generation)

    # -- start ---------------------------------------------------------------------------------------------------------

    async def start(
        self,
        prepare: Callable[[], asyncio.Future[None]] | None = None,
        lease_thread: LeaseThread | None = None,
    ) -> None:
        """Come up as far as one can without a controller; returns when the Lease says `running`.

        `prepare` begins what this process has to do besides. It is waited for before this broker joins, while it already
        copies, as long as no partition waits for it: leaders that took it into their ISRs would wait for one that is busy.
        Whoever gave it learns by its future how it ended.

        `lease_thread` renews the Lease while this event loop is busy; unset, as on virtual time, nobody does.

        Raises IdentityError, OSError (disk, address in use), StoreError.
        """
        config = self.config
        self._volume = await Volume.open(
            self._disk, config, self.rng, self.store, self.logs, self.disk_threads.run, self._boot_id
        )
        if (path := config.termination_message_file) is not None:
            # Which life this is, where whoever sees the process end can read it.
            await self.disk_threads.run(lambda: write_incarnation(path, self._volume.incarnation))
        await self._open_inter_broker()
        self._make_replication()
        knows_cluster = self._volume.load_view(self.view)
        self._make_handlers()
        dynamic_config = DynamicConfig(
            config,
            self.server,
            self.logs,
            self.replication.throttles,
            self.clock,
            most_connections=self._most_connections,
        )
        self._view_follower = ViewFollower(
            self.view, dynamic_config=dynamic_config, replicas=self.replicas, storage=self.storage
        )
        self.tasks.keep(self.view.run)
        await hear_of_cluster(self.view, knows_cluster=knows_cluster)
        if self.access.enabled:
            await hear_of_rules(self.view)
        await self._listen()
        dynamic_config.apply(self.view.state)
        known = self.view.leases.get(config.broker_id)
        self._registration = Registration(
            config,
            self._volume,
            self._endpoints.advertised(),
            store=self.store,
            clock=self.clock,
            rng=self.rng,
            on_lost=self._on_lost,
            retired=known.retired if known is not None else 0,
            certificate=self._inter_broker.certificate if self._inter_broker is not None else "",
        )
        if lease_thread is not None:
            lease_thread.start(self._registration.keeper)
        await take_lease(self._registration.keeper, self.view, self._take_roles)
        await self.view.wait_fresh()
        self.replicas.stay_retired(self._registration.keeper.lease.retired)
        await self.replicas.reconcile()
        self._start_upkeep()
        self._start_cleaning()
        if prepare is not None and not self.replication.is_awaited():
            await while_nobody_waits(prepare(), self.view, self.replication.is_awaited)
        await self._registration.keeper.set_state(BrokerPhase.RUNNING)
        self.ready = True

    async def _open_inter_broker(self) -> None:
        """Make ready to connect to other brokers, and to know them."""
        if self._peers is not None:
            return
        self._inter_broker = await open_inter_broker(
            self.config,
            view=self.view,
            tasks=self.tasks,
            clock=self.clock,
            rng=self.rng,
            executor=self.disk_threads.executor,
        )
        if self._inter_broker is not None:
            self._peers = self._inter_broker.peers(self._network)

    def _make_replication(self) -> None:
        config, volume = self.config, self._volume
        self.tiering = Tiering.open(
            config,
            self._bucket,
            volume.identity.cluster_id,
            volume.incarnation,
            self.clock,
            self.rng,
            self._threads,
            self._disk,
        )
        self.replication = Replication(
            config,
            volume,
            peers=self._peers,
            bootstrap=self.tiering.reader if self.tiering is not None else None,
            logs=self.logs,
            view=self.view,
            store=self.store,
            disk=self._disk,
            clock=self.clock,
            rng=self.rng,
            run_blocking=self.disk_threads.run,
            open_blocking=self.disk_threads.beside,
        )
        self.replicas = self.replication.replicas
        self.transaction_watch = TransactionWatch(self.clock, self.config.transaction_max_timeout_ms)
        self.disk_watch = DiskSpace(
            config, self._disk, self.logs, self.clock, self.replicas.high_watermark_of, self.disk_threads.run
        )

    def _make_handlers(self) -> None:
        config, volume = self.config, self._volume
        self.coordinators = Coordinators(
            config,
            replicas=self.replicas,
            store=self.store,
            view=self.view,
            connect=self.replication.fetchers.connect,
            allocate_producer_id=self.allocate_producer_id,
            snapshots=self.tiering,
            clock=self.clock,
            rng=self.rng,
            run_blocking=self.disk_threads.run,
        )
        self.handlers = RequestHandlers(
            config,
            replicas=self.replicas,
            view=self.view,
            gate=self.gate,
            of_followers=self.replication.handler,
            pressure=self.disk_watch.pressure,
            access=self.access,
            quotas=self.quotas,
            clock=self.clock,
            rng=self.rng,
        )
        self.log_failures = LogFailures(
            self.replicas,
            before_retry=self.coordinators.reconcile,
            after_retry=self._roles_changed,
            renew_generation=lambda: self.disk_threads.run(lambda: volume.renew_generation(self.rng)),
            end=self._on_lost,
            clock=self.clock,
        )
        self.replicas.on_roles = self._roles_changed
        self.replicas.on_recovered = self.replication.keeper.wake
        self._dispatcher = Dispatcher(self, self.handlers.produce, self.handlers.fetch, self.handlers.held)
        self.server = Server(self._network, self._dispatcher, config.net_limits())

    async def _listen(self) -> None:
        self._endpoints = await Endpoints.open(
            self.config,
            self.server,
            store=self.store,
            view=self.view,
            inter_broker=self._inter_broker,
            objection=self.access.objection,
            tasks=self.tasks,
            clock=self.clock,
            rng=self.rng,
            threads=self._threads,
            run_blocking=self.disk_threads.run,
        )

    async def _take_roles(self) -> None:
        self.replicas.stay_retired(self._registration.keeper.lease.retired)
        await self.replicas.reconcile()
        self.tasks.keep(self._view_follower.run)

    async def _record_bucket(self) -> None:
        assert self.tiering is not None
        await self.tiering.usable.wait()
        await self.disk_threads.run(lambda: self._volume.record_bucket(self.config))

    def _start_upkeep(self) -> None:
        config = self.config
        self.tasks.keep(self._registration.keeper.run)
        self.tasks.keep(self._retire)
        self.tasks.keep(self.storage.run)
        self.tasks.keep(self.replication.keeper.run)
        self.tasks.spawn(self._producer_ids.refill())
        if self.tiering is not None:
            self.tasks.keep(self.tiering.run)
            self.tasks.keep(self._record_bucket)
            self.keeper = BucketKeeper(
                config, self.tiering, view=self.view, groups=self.groups, clock=self.clock, rng=self.rng
            )
            self.keeper.start(self.tasks)
            self.tasks.keep(self.disk_watch.run)
            watch = BucketWatch(
                self.tiering,
                config.tiering_max_unuploaded_age_ms,
                pressure=self.disk_watch.pressure,
                lease_keeper=self._registration.keeper,
                clock=self.clock,
            )
            self.tasks.keep(watch.run)
        upkeep = Upkeep(
            config,
            logs=self.logs,
            replicas=self.replicas,
            expire=self._expire,
            clock=self.clock,
            run_blocking=self.disk_threads.run,
        )
        upkeep.start(self.tasks)
        self.tasks.every(LOOK_INTERVAL_S, self._pace_copying)
        self.tasks.every(WATCH_INTERVAL_S, self._watch_transactions)
        self.tasks.every(ORPHAN_CHECK_INTERVAL_S, self.coordinators.orphans.check)
        self.log_failures.start(self.tasks)
        self.tasks.every(RETRY_INTERVAL_S, self._announce_unopened)
        self.tasks.every(RETRY_INTERVAL_S, self._announce_stuck_transactions)
        self._endpoints.follow(self.tasks, self._registration.announce_endpoints)

    async def _pace_copying(self) -> None:
        produced = self.server.metrics.durations[ApiKey.PRODUCE].counts
        self.replication.copying.look(produced, self.clock.monotonic())

    async def _watch_transactions(self) -> None:
        self.transaction_watch.look(self.replicas)

    def _start_cleaning(self) -> None:
        if self.config.log_cleaner_enable:
            self.cleaning = CleaningService(
                self.config,
                clock=self.clock,
                disk=self._disk,
                threads=self._threads,
                logs=self.logs,
                replicas=self.replicas,
                view=self.view,
            )

    def warm_up(self) -> None:
        """Load what this broker needs when it is handed its first leaderships. Blocks; for a thread."""
        groups.warm_up()
        if self._inter_broker is not None and len(self.view.leases) > 1:
            self._inter_broker.warm_up()

    async def announce_http(self, host: str, port: int) -> None:
        """Publish the address of the HTTP port in the Lease."""
        await self._registration.announce_http(host, port)

    async def _announce_storage(self, writable: bool) -> None:
        if writable:
            self._view_follower.look_again()
            self.tasks.spawn(self.log_failures.retry())
        await self._registration.announce_storage(writable, full=self.storage.health.full)

    async def _free_space(self) -> None:
        """Delete what may go by the newest cluster state, although a full disk cannot keep that state."""
        self.replicas.configure()
        self.storage.release_reserve()
        self.logs.apply_retention(self.clock.now_ms(), self.replicas.high_watermark_of)
        await self.replicas.purge()

    async def _retire(self) -> None:
        await self._registration.retire(self.view, self.replicas)

    async def _announce_stuck_transactions(self) -> None:
        await self._registration.announce_stuck_transactions(self.transactions.stuck_summary())

    async def _announce_unopened(self) -> None:
        await self._registration.announce_unopened(self.replicas.unusable_names())

    # -- the end -------------------------------------------------------------------------------------------------------

    async def stop(self) -> None:
        """Stop gracefully: answer what is open, sync and close the logs, let the Lease go."""
        self.ready = False
        self.replicas.open_no_more()
        if self.keeper is not None:
            # A successor that is the last broker to stop cannot load the offsets, because its ISR is too small.
            await self.keeper.before_stop()
        await self._registration.drain()
        await self.replication.hand_over()
        if self.keeper is not None:
            await self.keeper.before_stop()
        await self.coordinators.close()
        await self.server.close()
        await self._dispatcher.close()
        await self.replication.fetchers.close()
        await self.tasks.cancel()
        if self.cleaning is not None:
            await self.cleaning.stop()
        if self.tiering is not None:
            await self.tiering.close()
        await self._producer_ids.close()
        self._endpoints.close()
        await self.flusher.drain()
        await self.log_failures.before_stop()
        await self.disk_threads.opened()
        clean = await self._close_logs()
        if clean and self.replicas.may_be_resumed:
            await self.disk_threads.run(self._volume.mark_clean_stop)
        await self._registration.release()
        self.disk_threads.shutdown()
        logger.info("broker %d stopped %s", self.config.broker_id, "clean" if clean else "with errors")

    async def _close_logs(self) -> bool:
        high_watermarks = self.replicas.high_watermarks()
        logs = tuple(self.logs)
        shares = (logs[first::OPENINGS_AT_ONCE] for first in range(min(OPENINGS_AT_ONCE, len(logs))))
        closings = (self.disk_threads.beside(partial(self.logs.close_logs, share)) for share in shares)
        closed = all(await asyncio.gather(*closings))
        return bool(await self.disk_threads.run(lambda: self.logs.close(high_watermarks, closed=closed)))

    # -- BrokerApi -----------------------------------------------------------------------------------------------------

    def partition(self, topic: str, index: int, current_leader_epoch: int = -1) -> Partition:
        """Return a partition that this broker leads. Raises KafkaError."""
        partition = self.replicas.partition(topic, index)
        partition.check_leader(current_leader_epoch)
        return partition

    def replica(self, topic: str, index: int) -> Partition:
        """Return a partition that has a replica here, led or not. Raises KafkaError."""
        return self.replicas.partition(topic, index)

    async def describe_log_dirs(self) -> Sequence[LogDir]:
        """Return the one directory that holds logs, with every replica in it."""
        return [
            await reports.describe(self.config.data_dir, self._disk, self.replicas, self.disk_threads.run)
        ]

    async def allocate_producer_id(self) -> int:
        """Return a producer id that nobody was given before. Raises KafkaError."""
        return await self._producer_ids.allocate()

    def write_marker(self, partition: TxnPartition, marker: Marker, ticket: Ticket) -> None:
        """End a transaction in a partition that this broker leads; `ticket` hears when that is committed, or why not."""
        self.coordinators.marker_writer.write(partition, marker, ticket)

    def _expire(self) -> None:
        self.handlers.produce.expire()  # fetches end by timers of their own
        self.coordinators.expire()

    def _roles_changed(self, keys: Collection[TopicIdPartition] | None = None) -> None:
        """Tell everybody that these partitions may have other roles; None: any."""
        self.coordinators.reconcile()
        self.replication.roles_changed(keys)
        self.handlers.held.roles_changed()
        if self.tiering is not None:
            self.tiering.roles_changed(self.replicas, keys)

    def _sync_failed(self, log: Log) -> None:
        self.storage.write_failed(OSError(errno.EIO, log.failed))
        if self.replicas.sync_failed(log):
            self.tasks.spawn(self.log_failures.retry())


class RequestHandlers:
    """The handlers of Produce and Fetch; `Dispatcher` knows those of all other requests."""

    def __init__(
        self,
        config: BrokerConfig,
        *,
        replicas: ReplicaManager,
        view: ClusterView,
        gate: TransactionGate,
        of_followers: ReplicaFetchHandler,
        pressure: DiskPressure,
        access: Access,
        quotas: ClientQuotas,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """`of_followers` answers fetches of other brokers."""
        loop = asyncio.get_running_loop()
        self.held = HeldRequests(replicas, loop)
        self.produce = ProduceHandler(
            replicas,
            view,
            clock,
            config.request_timeout_max_ms,
            pressure,
            self.held,
            access,
            quotas,
            gate,
        )
        self.sessions = FetchSessionCache(rng, slots=config.max_incremental_fetch_session_cache_slots)
        self.fetch = FetchHandler(
            replicas,
            view,
            self.sessions,
            clock,
            loop,
            of_followers,
            self.held,
            access,
            quotas,
            max_bytes=config.fetch_max_bytes,
            max_parked=config.fetch_parked_max,
            rack_aware=config.replica_selector_class == RACK_AWARE_REPLICA_SELECTOR,
        )


class Upkeep:
    """Regular rounds. `expire` answers requests whose time is up; `run_blocking` has a thread that may wait for a disk."""

    def __init__(
        self,
        config: BrokerConfig,
        *,
        logs: LogManager,
        replicas: ReplicaManager,
        expire: Callable[[], None],
        clock: Clock,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    ) -> None:
        self._retention_interval_s = config.log_retention_check_interval_ms / 1000
        self._checkpoint_interval_s = config.replica_high_watermark_checkpoint_interval_ms / 1000
        self._logs = logs
        self._replicas = replicas
        self._expire_requests = expire
        self._clock = clock
        self._run_blocking = run_blocking

    def start(self, tasks: Tasks) -> None:
        """Begin, until `tasks` are cancelled."""
        tasks.every(EXPIRY_INTERVAL_S, self._expire)
        tasks.every(_PRODUCERS_INTERVAL_S, self._bound_producers)
        tasks.every(self._retention_interval_s, self._sweep)
        tasks.every(self._checkpoint_interval_s, self._checkpoint)

    async def _expire(self) -> None:
        self._expire_requests()
        self._logs.follow_clock()

    async def _bound_producers(self) -> None:
        self._logs.bound_producers()

    async def _sweep(self) -> None:
        logs = tuple(self._logs)
        for start in range(0, len(logs), _SWEPT_AT_ONCE):
            some = logs[start : start + _SWEPT_AT_ONCE]
            unsynced = self._logs.sweep(self._clock.now_ms(), self._replicas.high_watermark_of, some)
            for log in unsynced:
                log.sync_soon()
            # Partitions that were made together roll together, and hold their files until they are synced.
            await asyncio.sleep(_SYNC_PAUSE_S if unsynced else 0)

    async def _checkpoint(self) -> None:
        await self._run_blocking(self._logs.checkpoint(self._replicas.high_watermarks()).write)


class CleaningService:
    """A log cleaner that runs from its creation until `stop`."""

    def __init__(
        self,
        config: BrokerConfig,
        *,
        clock: Clock,
        disk: Disk,
        threads: Threads,
        logs: LogManager,
        replicas: ReplicaManager,
        view: ClusterView,
    ) -> None:
        self._clock = clock
        self._view = view
        self._disk = disk
        self._replicas = replicas
        self._executor = threads.pool("log-cleaner")
        self.cleaner = LogCleaner(
            logs,
            clock,
            self._executor,
            config=CleanerConfig(
                dedupe_buffer_bytes=config.log_cleaner_dedupe_buffer_size,
                io_buffer_bytes=config.log_cleaner_io_buffer_size,
                max_bytes_per_second=config.log_cleaner_io_max_bytes_per_second,
                backoff_ms=config.log_cleaner_backoff_ms,
            ),
            make_worker=self._make_worker,
            stable_offset_of=self._stable_offset_of,
            high_watermark_of=replicas.high_watermark_of,
            removal_limit_of=self._removal_limit_of,
        )
        self._task = asyncio.get_running_loop().create_task(self.cleaner.run())

    async def stop(self) -> None:
        """End the running cleaning and wait for it; nothing touches a log afterwards."""
        self.cleaner.stop()
        await self._task
        self._executor.shutdown()

    def _make_worker(self) -> Worker:
        return ChildWorker(self._disk) if isinstance(self._disk, LocalDisk) else InlineWorker(self._disk)

    def _removal_limit_of(self, log: Log) -> RemovalLimit:
        partition = self._replicas.partition_of(log)
        if partition is None:
            return RemovalLimit(0)
        return removal_limit(log, partition.leadership, self._clock.monotonic(), self._format_version_of)

    def _format_version_of(self, broker_id: int) -> int:
        lease = self._view.leases.get(broker_id)
        return lease.format_version if lease is not None else FORMAT_VERSION

    def _stable_offset_of(self, log: Log) -> int:
        partition = self._replicas.partition_of(log)
        return partition.last_stable_offset if partition is not None else log.start_offset
