"""Assembles a broker from its layers and defines the order of startup and shutdown.

A broker keeps its logs on a *volume*, and may upload them to a bucket. It learns its topics and their leaders from its view
of the cluster store. The broker announces itself with a Lease in the store, whose state is `starting`, `running` or
`draining`. A replica's *role* is leader or follower.

Startup, in which each step depends on the earlier ones:

    check identity, recover logs -> load the saved cluster state -> open listeners -> Lease `starting`
    -> sync with the store, open partitions and apply roles -> deferred preparation, unless a partition needs this broker
    -> Lease `running`

Shutdown:

    Lease `draining` -> the controller moves leadership, and leaders remove the broker from their ISRs
    -> close listeners and send outstanding responses -> sync and close logs -> release the Lease

The package `layers` creates the parts. This module passes events from lower layers to higher ones.

A `Broker` does not need its own process, so tests run several in one event loop.
"""

import asyncio
import errno
import logging
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.api.authorization import Access
from strandline_broker.api.client_quotas import ClientQuotas
from strandline_broker.api.dispatch import build_registry
from strandline_broker.audit import AuditLog
from strandline_broker.authentication.inter_broker import InterBroker, open_inter_broker
from strandline_broker.clients.history import Role
from strandline_broker.clients.recorder import FOLD_INTERVAL_S, ClientRecorder
from strandline_broker.config.broker import INT_MAX, BrokerConfig
from strandline_broker.coordinator import groups
from strandline_broker.coordinator.orphans import ORPHAN_CHECK_INTERVAL_S
from strandline_broker.coordinator.producer_ids import producer_ids
from strandline_broker.log.housekeeping import small_segments
from strandline_broker.log.housekeeping.retention import clock_delay_ms
from strandline_broker.replica.copy_sizes import CopySize, copy_size
from strandline_broker.replica.copying import UPDATE_INTERVAL_S
from strandline_broker.replica.purging import CONFIRMATION_INTERVAL_S
from strandline_broker.replica.transaction_watch import WATCH_INTERVAL_S, TransactionWatch
from strandline_broker.rollback.participant import Participant
from strandline_broker.seams.disk import Disk, is_out_of_space
from strandline_broker.seams.loop_time import LoopTime
from strandline_broker.seams.usage import Usage
from strandline_broker.server import log_dirs
from strandline_broker.server.bucket_services import BucketServices
from strandline_broker.server.cleaning import CleaningService
from strandline_broker.server.endpoints import Endpoints, PlacementFile
from strandline_broker.server.full_disk import free_full_disk
from strandline_broker.server.layers import watches
from strandline_broker.server.layers.base import create_base
from strandline_broker.server.layers.replicas import create_replicas
from strandline_broker.server.layers.serving import create_serving
from strandline_broker.server.layers.storage import (
    close_logs,
    create_guard,
    create_storage,
    start_journal_keeper,
)
from strandline_broker.server.log_failures import RETRY_INTERVAL_S, LogFailures
from strandline_broker.server.loop_delay import LoopDelay
from strandline_broker.server.outdated_brokers import reject_outdated_brokers
from strandline_broker.server.registration import (
    Registration,
    take_lease,
    wait_for_acls,
    wait_for_cluster_state,
    wait_unless_needed,
)
from strandline_broker.server.sasl_startup import start_sasl
from strandline_broker.server.shared_limits.catalogue import measure_limits
from strandline_broker.server.shared_limits.watch import LimitWatch
from strandline_broker.server.upkeep import Upkeep
from strandline_broker.server.view_follower import DynamicConfig, ViewFollower
from strandline_broker.server.volume import Volume, load_saved_leases, write_incarnation
from strandline_broker.tiering.bucket import Tiering
from strandline_cluster.lifecycle.suspension import suspension_of
from strandline_cluster.model import BrokerPhase, ReplicaRef
from strandline_cluster.reports.headroom import Headroom
from strandline_protocol.apis import ApiKey

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Collection, Sequence

    from strandline_broker.api.context import LogDir
    from strandline_broker.api.error_causes import ErrorCounts
    from strandline_broker.api.share_delivery.service import ShareDelivery
    from strandline_broker.backup.cut_service import CutService
    from strandline_broker.backup.keeper import BucketKeeper
    from strandline_broker.coordinator.groups import GroupCoordinator
    from strandline_broker.coordinator.share import ShareCoordinator
    from strandline_broker.coordinator.transaction_gate import CoordinatorGate
    from strandline_broker.coordinator.transactions import TransactionCoordinator
    from strandline_broker.log.log import Log
    from strandline_broker.machine import Ticket
    from strandline_broker.membership.lease_keeper import LeaseThread
    from strandline_broker.net.peers import Peers
    from strandline_broker.problems import PartitionId
    from strandline_broker.replica.partition import Marker, Partition
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.network import Network
    from strandline_broker.seams.threads import Threads
    from strandline_broker.share.failures import ExpiredLocks, FailedRecords
    from strandline_broker.share.state import ShareStateStore
    from strandline_broker.tiering.bucket_watch import BucketWatch
    from strandline_broker.txn_partition import TxnPartition
    from strandline_cluster.stores.store import ClusterStore
    from strandline_tiered.stores.object_store import ObjectStore

logger = logging.getLogger(__name__)


class _StartOptions(NamedTuple):
    """The arguments of a `Broker` that only `start` uses."""

    boot_id: str
    peers: Peers | None
    bucket: ObjectStore | None
    connection_limit: int
    usage: Callable[[], Usage]


class Broker:
    """One broker, which implements `api.context.BrokerApi`. Call `start` after construction and `stop` at the end."""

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
        connection_limit: int = INT_MAX,
        loop_time: Callable[[], LoopTime] = LoopTime,
        usage: Callable[[], Usage] = Usage,
    ) -> None:
        """`boot_id` identifies the current kernel boot, and is empty if unknown.

        `bucket` overrides the configured object store for sealed segments.
        `peers` overrides the socket connections to other brokers. A caller that sets it must authenticate brokers itself.

        `connection_limit` caps `max.connections`, which admin clients can change at runtime.

        `loop_time` measures the event loop, and `usage` the process. Without them, the broker reports no load.

        `on_lost` is called when the process must exit, because another process runs with the same broker id or because a
        log has lost records that other brokers rely on.
        """
        base = self._base = create_base(
            config,
            clock=clock,
            rng=rng,
            disk=disk,
            network=network,
            store=store,
            threads=threads,
            stop_process=on_lost,
        )
        self.config, self.clock, self.rng = config, base.clock, rng
        self.view, self.store, self.problems, self.tasks = base.view, base.store, base.problems, base.tasks
        self.registry = build_registry()
        self.audit = AuditLog(self.clock, config.broker_id)
        self.access = Access(self.view, config.authorization, self.clock.monotonic, self.audit)
        self.quotas = ClientQuotas(self.view, self.clock.monotonic)

        storage = self._storage = create_storage(
            base,
            retention_delay_ms=self._retention_delay_ms,
            announce=self._announce_storage,
            free_space=self._free_space,
            on_synced=lambda logs: self.replicas.synced(logs),  # noqa: PLW0108 - `replicas` is created in `start`
            on_sync_failed=self._sync_failed,
        )
        self.logs, self.storage = storage.logs, storage.watch
        self.flusher, self.file_worker = storage.flusher, storage.file_worker

        self._options = _StartOptions(boot_id, peers, bucket, connection_limit, usage)
        self.loop_delay = LoopDelay()
        self.loop_time = loop_time
        self.transaction_watch = TransactionWatch(self.clock, config.transaction_max_timeout_ms)
        self._producer_ids = producer_ids(rng)

        # `start` creates these parts if the configuration enables them.
        self._inter_broker: InterBroker | None = None
        self.tiering: Tiering | None = None
        self._bucket_services: BucketServices | None = None
        self.cleaning: CleaningService | None = None

        self.share_delivery: ShareDelivery | None = None
        """None until a share consumer has sent a request to this broker."""
        self.ready = False
        """True from the end of `start` until the beginning of `stop`."""

    @property
    def cluster_id(self) -> str:
        """The cluster id that is reported to clients."""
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
    def share_coordinator(self) -> ShareCoordinator:
        """The share partitions whose state this broker stores."""
        return self.coordinators.share_coordinator

    @property
    def share_state(self) -> ShareStateStore:
        """Accesses the state of a share partition through its coordinator, which may be another broker."""
        return self.coordinators.share_state

    @property
    def gate(self) -> CoordinatorGate:
        """Checks with the responsible coordinator, on any broker, that a transaction includes a partition."""
        return self.coordinators.gate

    @property
    def keeper(self) -> BucketKeeper | None:
        """See `BucketServices.keeper`. None without a bucket."""
        return self._bucket_services.keeper if self._bucket_services is not None else None

    @property
    def bucket_watch(self) -> BucketWatch | None:
        """See `BucketServices.watch`. None without a bucket."""
        return self._bucket_services.watch if self._bucket_services is not None else None

    @property
    def cuts(self) -> CutService | None:
        """See `BucketServices.cuts`. None without a bucket."""
        return self._bucket_services.cuts if self._bucket_services is not None else None

    @property
    def incarnation(self) -> str:
        """The id of this run of the process, which holds the broker's Lease."""
        return self._volume.incarnation

    @property
    def own_ref(self) -> ReplicaRef:
        """This broker's id and log generation, as they appear in ISRs."""
        return ReplicaRef(self.config.broker_id, self._volume.identity.generation)

    # -- start ---------------------------------------------------------------------------------------------------------

    async def start(
        self,
        prepare: Callable[[], asyncio.Future[None]] | None = None,
        lease_thread: LeaseThread | None = None,
    ) -> None:
        """Start the broker as far as is possible without a controller. Returns once the Lease is `running`.

        `prepare` starts the process's remaining startup work. The broker already replicates during that work, but delays
        `running` so that leaders do not add a busy broker to their ISRs. It does not delay if a partition needs it. The
        caller gets the outcome of the work from the future.

        `lease_thread` renews the Lease while the event loop is busy. Tests on virtual time omit it.

        Raises IdentityError, OutdatedBrokersError, OSError (disk, address in use), StoreError.
        """
        config, base = self.config, self._base
        self._volume = await self._open_volume()
        self.tasks.keep(self._storage.spare_supply.run)
        self._journal_keeper = start_journal_keeper(base, self._storage)
        peers = self._options.peers
        if peers is None:
            peers = await self._open_inter_broker()
        self._create_replicas(peers)
        has_saved_state = self._volume.load_view(self.view)
        if has_saved_state:
            await self.replica_manager.recreate_missing_logs()
        self.guard = create_guard(base, self._storage, self._volume)
        self._create_serving(has_peers=peers is not None)
        dynamic_config = DynamicConfig(
            config,
            self.server,
            self.logs,
            self.replication.throttles,
            self.clock,
            connection_limit=self._options.connection_limit,
        )
        self._view_follower = ViewFollower(
            self.view, dynamic_config=dynamic_config, manager=self.replica_manager, storage=self.storage
        )

        self.tasks.keep(self.view.run)
        await wait_for_cluster_state(self.view, has_saved_state=has_saved_state)
        self.tasks.keep(self._serving.clock_watch.run)
        if self.view.is_frozen:
            await self.guard.check_startup()
        if self.access.enabled:
            await wait_for_acls(self.view)
        await self._start_client_recorder()
        await self._listen()
        dynamic_config.apply(self.view.state)

        self._registration = self._create_registration()
        if lease_thread is not None:
            lease_thread.start(self._registration.keeper)
        await take_lease(self._registration.keeper, self.view, self._apply_roles)
        self._keep_lease()

        # So far, the roles may have come from the saved cluster state. Apply them again from the current state.
        await self.view.wait_fresh()
        await self._reconcile_at_start()
        self._start_upkeep()
        self._start_cleaning()
        self._watch_problems()
        if prepare is not None and not self.replication.is_awaited():
            await wait_unless_needed(prepare(), self.view, self.replication.is_awaited)
        await self._registration.keeper.set_state(BrokerPhase.RUNNING)
        self.ready = True

    async def _open_volume(self) -> Volume:
        """Check the volume's identity and recover its logs, unless a broker that is too old is running."""
        config, base = self.config, self._base
        saved_leases = partial(load_saved_leases, base.disk, config.cluster_name)
        await reject_outdated_brokers(self.store, config.cluster_name, config.broker_id, saved_leases)
        run_blocking = base.disk_threads.run
        volume = await Volume.open(
            base.disk,
            config,
            self.rng,
            self.store,
            self.logs,
            run_blocking,
            self._options.boot_id,
            self.clock,
        )
        path = config.termination_message_file
        if path is not None:
            # Lets the supervisor identify which incarnation has exited.
            await run_blocking(lambda: write_incarnation(path, volume.incarnation))
        return volume

    def _create_registration(self) -> Registration:
        config = self.config
        own_lease = self.view.leases.get(config.broker_id)
        return Registration(
            config,
            self._volume,
            self._endpoints.advertised(),
            store=self.store,
            clock=self.clock,
            rng=self.rng,
            on_lost=self._base.stop_process,
            retired=own_lease.retired if own_lease is not None else 0,
            certificate=self._inter_broker.certificate if self._inter_broker is not None else "",
            guard=self.guard,
        )

    def _keep_lease(self) -> None:
        """Start the renewals. After a rollback of the store, the view cannot become fresh without them."""
        participant = Participant(
            cluster_id=self.cluster_id,
            store=self._base.unguarded_store,
            view=self.view,
            guard=self.guard,
            keeper=self._registration.keeper,
            manager=self.replica_manager,
            clock=self.clock,
            stop_process=self._base.stop_process,
        )
        self.tasks.keep(self._registration.keeper.run)
        self.tasks.keep(self.guard.stamp.run)
        self.tasks.keep(participant.run)

    async def _open_inter_broker(self) -> Peers | None:
        """Set up authentication for inter-broker connections. Return None if the broker has no listener for them."""
        self._inter_broker = await open_inter_broker(
            self.config,
            problems=self.problems,
            view=self.view,
            tasks=self.tasks,
            clock=self.clock,
            rng=self.rng,
            executor=self._base.disk_threads.peer_login_pool,
        )
        return self._inter_broker.peers(self._base.network) if self._inter_broker is not None else None

    def _create_replicas(self, peers: Peers | None) -> None:
        layer = self._replicas = create_replicas(
            self._base, self.logs, self._volume, peers=peers, bucket=self._options.bucket
        )
        self.tiering, self.disk_watch, self.inode_watch = layer.tiering, layer.disk_watch, layer.inode_watch
        self.replication = layer.replication
        self.replicas, self.replica_manager = layer.replication.replicas, layer.replication.manager

    def _create_serving(self, *, has_peers: bool) -> None:
        """Create the highest layer, and pass the changes of roles on to it."""
        layer = self._serving = create_serving(
            self,
            self._base,
            self._storage,
            self._replicas,
            has_peers=has_peers,
            usage=self._options.usage,
            view_applied=lambda: self._view_follower.wait_applied(),  # noqa: PLW0108 - it is created later
            announce_slow_peers=lambda peers: self._registration.set_slow_peers(peers),  # noqa: PLW0108 - likewise
        )
        self.coordinators, self.handlers = layer.coordinators, layer.handlers
        self.server, self.slowness, self._bucket_services = layer.server, layer.slowness, layer.bucket
        self.log_failures = LogFailures(
            self.replica_manager,
            before_retry=self.coordinators.reconcile,
            after_retry=self._roles_changed,
            renew_generation=lambda: self._base.disk_threads.run(
                partial(self._volume.renew_generation, self.rng)
            ),
            stop_process=self._base.stop_process,
            clock=self.clock,
        )
        self.replica_manager.on_roles = self._roles_changed
        self.replica_manager.on_store_update = self.replication.keeper.wake

    async def _start_client_recorder(self) -> None:
        self.clients: ClientRecorder = ClientRecorder(
            self.own_ref,
            view=self.view,
            clock=self.clock,
            disk=self._base.disk,
            executor=self._base.disk_threads.client_history_pool,
            connections=self.server.connections_by_age,
            is_admitted=self.access.has_admitted,
            is_writable=lambda: self.storage.health.writable and not self._is_starting_full,
        )
        await self.clients.load()
        self.server.observe(
            on_write=partial(self.clients.note_topic, Role.WRITE),
            on_read=partial(self.clients.note_topic, Role.READ),
            on_closed=self.clients.fold_connection,
        )
        self.tasks.every(FOLD_INTERVAL_S, self.clients.fold)
        self.tasks.keep(self.clients.save_continuously)

    @property
    def _is_starting_full(self) -> bool:
        """Whether the start is using the space reserve of a full volume."""
        return self._volume.was_full_at_start and not self.ready

    def open_share_delivery(self) -> ShareDelivery:
        """Return the handler of share consumers. Its code is loaded on first use."""
        if self.share_delivery is None:
            from strandline_broker.api.share_delivery.service import ShareDelivery
            from strandline_broker.share_delivery.producer import BrokerProducer

            producer = BrokerProducer(
                self.replicas, self.disk_watch.pressure, self.replication.fetchers.connect, self.clock
            )
            remote_reads = self.handlers.fetch.remote_reads
            self.share_delivery = ShareDelivery(self, self.config, self.replicas, remote_reads, producer)
        return self.share_delivery

    def headroom(self) -> Headroom:
        """See `BrokerApi.headroom`."""
        return self.slowness.headroom.read()

    def dropped_records(self, group_id: str, topic: str, index: int) -> int | None:
        """See `BrokerApi.dropped_records`."""
        partition = self.replicas.find(topic, index)
        if partition is None or not partition.is_leader:
            return None
        if self.share_delivery is None:
            return 0
        return self.share_delivery.partitions.deliveries(group_id, (partition.topic_id, index))[1]

    def share_losses(self) -> dict[str, dict[tuple[str, int], int]] | None:
        """See `BrokerApi.share_losses`."""
        return {} if self.share_delivery is None else self.share_delivery.partitions.losses()

    def share_failures(self) -> dict[str, dict[tuple[str, int], FailedRecords]] | None:
        """See `BrokerApi.share_failures`."""
        return {} if self.share_delivery is None else self.share_delivery.partitions.failures()

    def expired_locks(self) -> dict[str, dict[tuple[str, int], ExpiredLocks]]:
        """See `BrokerApi.expired_locks`."""
        return {} if self.share_delivery is None else self.share_delivery.partitions.expired_locks()

    async def _listen(self) -> None:
        placement = PlacementFile(self.config.placement_file, self._base.disk_threads.run)
        await placement.wait(self.config.placement_wait_ms / 1000)
        sasl = await start_sasl(
            self.config,
            self.server,
            store=self.store,
            view=self.view,
            access=self.access,
            tasks=self.tasks,
            clock=self.clock,
            rng=self.rng,
            threads=self._base.threads,
        )
        endpoints = Endpoints(self.config, self.server, placement, sasl)
        await endpoints.open(self._inter_broker)
        self._endpoints = endpoints

    async def _apply_roles(self) -> None:
        """Lead and follow partitions as the view requires, and keep doing so when the view changes."""
        async with self._storage.reserve.lent() if self._volume.was_full_at_start else nullcontext():
            await self._reconcile_at_start()
        self.tasks.keep(self._view_follower.run)
        self.tasks.keep(self.replication.admit_copies)
        # The start waits for a current view, and a frozen view stays frozen until its overruled logs work again.
        self.log_failures.start(self.tasks)
        self.tasks.every(
            CONFIRMATION_INTERVAL_S, partial(self.replica_manager.delete_former_replicas, self.store)
        )

    async def _reconcile_at_start(self) -> None:
        """Apply the view. A full disk does not end the start, because only a running broker can free space."""
        self.replica_manager.stay_retired(self._registration.keeper.lease.retired)
        try:
            await self.replica_manager.reconcile()
        except OSError as error:
            if not is_out_of_space(error):
                raise
            self.storage.write_failed(error)

    def _start_upkeep(self) -> None:
        """Start the background tasks of a running broker. They run until `stop` cancels them."""
        config = self.config
        self.tasks.keep(self._retire)
        self.scrub = watches.start_disk_checks(self._base, self._storage, self._replicas, self._volume)
        self.tasks.keep(self.replication.keeper.run)
        self.tasks.keep(self.replication.successor_watch.run)
        if self._bucket_services is not None:
            self._bucket_services.start(self._registration, self._volume, self._base.disk_threads)
            limit = small_segments.SmallSegmentLimit(self.logs, self.replication.request_check)
            self.tasks.every(small_segments.CHECK_INTERVAL_S, limit.check)
        upkeep = Upkeep(
            config,
            logs=self.logs,
            log_upkeep=self._storage.upkeep,
            manager=self.replica_manager,
            expire=self._expire,
            clock=self.clock,
            run_blocking=self._base.disk_threads.run,
        )
        upkeep.start(self.tasks)
        self.tasks.every(UPDATE_INTERVAL_S, self._pace_copying)
        self.tasks.every(WATCH_INTERVAL_S, self._watch_transactions)
        self.tasks.every(ORPHAN_CHECK_INTERVAL_S, self._end_orphaned_transactions)
        self.tasks.every(RETRY_INTERVAL_S, self._announce_unopened)
        self.tasks.keep(self.groups.losses.check_continuously)
        self.tasks.every(self.config.offsets_retention_check_interval_ms / 1000, self.groups.retention.expire)
        self.tasks.keep(self.groups.activity.watch_continuously)
        self.tasks.every(RETRY_INTERVAL_S, self._announce_stuck_transactions)
        self._endpoints.follow(self.tasks, self._registration.announce_endpoints)

    async def _end_orphaned_transactions(self) -> None:
        await self.coordinators.orphans.check()
        await self.replica_manager.promotions.retry()

    def error_counts(self) -> ErrorCounts:
        """Return how often clients have received each error from each API."""
        counts = self.handlers.produce.errors + self.handlers.fetch.errors + self._serving.dispatcher.errors
        return counts if self.share_delivery is None else counts + self.share_delivery.errors

    def _watch_problems(self) -> None:
        base, endpoints = self._base, self._endpoints
        watches.start_request_checks(
            base, self._storage, self._replicas, self._serving, endpoints, self.error_counts
        )
        self.limit_watch = LimitWatch(
            lambda: measure_limits(
                self.view, self.coordinators, self.share_delivery, endpoints.bytes_by_user()
            ),
            self.problems,
            self.clock.monotonic,
        )
        self.tasks.keep(self.limit_watch.run)
        self.tasks.keep(self._registration.announce_slow_peers)
        self.certificates = watches.start_certificate_check(base, self.server, endpoints)
        watches.start_rack_check(base)
        if self._bucket_services is not None:
            self._bucket_services.watch_for_successor(self.problems)

    async def _pace_copying(self) -> None:
        """Adapt the rate of replicas that catch up to the recent durations of Produce requests."""
        produce_duration_counts = self.server.metrics.durations[ApiKey.PRODUCE].counts
        self.replication.copying.update(produce_duration_counts, self.clock.monotonic())

    async def _watch_transactions(self) -> None:
        self.transaction_watch.update(self.replicas)

    def _start_cleaning(self) -> None:
        if self.config.log_cleaner_enable:
            self.cleaning = CleaningService(
                self.config,
                clock=self.clock,
                disk=self._base.disk,
                threads=self._base.threads,
                logs=self.logs,
                problems=self.problems,
                replicas=self.replicas,
                view=self.view,
                retention_delay_ms=self._retention_delay_ms,
            )

    def warm_up(self) -> None:
        """Load the code that the broker needs once it becomes a leader. This blocks, so run it in a thread."""
        groups.warm_up()
        if self._inter_broker is not None and len(self.view.leases) > 1:
            self._inter_broker.warm_up()

    async def announce_http(self, host: str, port: int) -> None:
        """Publish the address of the HTTP port in the Lease."""
        await self._registration.announce_http(host, port)

    async def _announce_storage(self, writable: bool) -> None:
        """Publish in the Lease whether the disk is writable. After a recovery, also retry the work that had failed."""
        if writable:
            self._view_follower.request_round()
            self.tasks.spawn(self.log_failures.retry())
        await self._registration.announce_storage(writable, full=self.storage.health.full)

    async def _free_space(self) -> None:
        await free_full_disk(
            self._storage.reserve,
            upkeep=self._storage.upkeep,
            manager=self.replica_manager,
            isr_keeper=self.replication.keeper,
            log_failures=self.log_failures,
            tiering=self.tiering,
            clock=self.clock,
        )

    def is_behind_bucket(self) -> bool:
        """Return whether the logs may lack records that the bucket has."""
        return self._bucket_services is not None and self._bucket_services.stamps.rejects_writes

    def _retention_delay_ms(self, log: Log) -> int:
        """Return by how long the time-based retention of a log is postponed.

        Retention is postponed after the cluster was suspended, and while the time is unconfirmed. A tiered log needs no
        such delay, because its local segments are only copies of those in the bucket.
        """
        if self.is_behind_bucket():
            # This cluster is an old backup, whose records must not expire before they are copied out. A delay as long
            # as the time since the epoch keeps every record.
            return self.clock.now_ms()
        if log.tier is not None:
            return 0
        suspension = suspension_of(self.view.state)
        suspended_ms = suspension.retention_delay_ms(self.clock.earliest_ms(), log.config.retention_ms)
        return suspended_ms + clock_delay_ms(log, self.clock)

    async def _retire(self) -> None:
        await self._registration.retire(self.view, self.replica_manager)

    async def _announce_stuck_transactions(self) -> None:
        await self._registration.announce_stuck_transactions(self.transactions.stuck_summary())

    async def _announce_unopened(self) -> None:
        await self._registration.announce_unopened(self.replica_manager.unusable_names())

    # -- shutdown ------------------------------------------------------------------------------------------------------

    async def stop(self) -> None:
        """Stop gracefully: hand over leadership, send outstanding responses, close the logs and release the Lease."""
        bucket = self._bucket_services
        self.ready = False
        self.replica_manager.stop_opening_logs()

        # Hand over to the other brokers.
        if bucket is not None:
            # Save the group offsets to the bucket before the hand-over too. If the next coordinator is the last broker to
            # stop, its ISR is too small to load them.
            await bucket.save_offsets()
        had_transactions = self.replication.coordinates_transactions()
        await self._registration.drain()
        self.handlers.follower_service.begin_stop()
        await self.replication.hand_over()
        if had_transactions:
            await self.replication.redirect_transactional_producers()
        await self.handlers.follower_service.wait_for_consumers()
        if bucket is not None:
            await bucket.save_offsets()
            await bucket.stamps.check_at_stop()

        # Stop serving requests.
        await self.coordinators.close()
        await self.server.close()
        await self._serving.dispatcher.close()
        if bucket is not None:
            await bucket.flush_before_stop()
        self.audit.report_dropped()

        # Stop the background work.
        self.logs.turns.stop()
        await self.replication.fetchers.close()
        await self.tasks.cancel()
        if bucket is not None:
            bucket.cuts.participant.end_attempts()
        if self.cleaning is not None:
            await self.cleaning.stop()
        if self.tiering is not None:
            await self.tiering.close()
        self._endpoints.close()
        await self.clients.close()

        # Close the logs, and then release the Lease.
        await self.flusher.drain()
        await self.file_worker.drain()
        await self._storage.spare_supply.remove_all()
        await self.log_failures.before_stop()
        await self._base.disk_threads.wait_for_openings_and_closings()
        clean = await close_logs(self._base, self.logs, self.replica_manager)
        await self._journal_keeper.stop()
        if clean and self.replica_manager.may_be_resumed:
            try:
                await self._base.disk_threads.run(self._volume.mark_clean_stop)
            except OSError as error:
                logger.warning(
                    "cannot record the clean stop, so the next start needs new leader epochs: %s", error
                )
        await self._registration.release(self.guard.stamp)
        self.logs.cold_reads.stop()
        self._base.disk_threads.shutdown()
        logger.info("broker %d stopped %s", self.config.broker_id, "cleanly" if clean else "with errors")

    # -- BrokerApi -----------------------------------------------------------------------------------------------------

    def partition(self, topic: str, index: int, current_leader_epoch: int = -1) -> Partition:
        """Return a partition that this broker leads. Raises KafkaError."""
        partition = self.replicas.partition(topic, index)
        partition.check_leader(current_leader_epoch)
        return partition

    def replica(self, topic: str, index: int) -> Partition:
        """Return a partition that has a replica here, led or not. Raises KafkaError."""
        return self.replicas.partition(topic, index)

    async def copy_size(self, topic_id: bytes, index: int) -> CopySize:
        """See `BrokerApi.copy_size`."""
        partition = self.replicas.find_for_broker(topic_id, index)
        if partition is None:
            raise self.replicas.absence_error(topic_id, index)
        partition.check_leader()
        return await copy_size(partition.log)

    async def describe_log_dirs(self) -> Sequence[LogDir]:
        """Return the one directory that holds logs, with every replica in it."""
        return [
            await log_dirs.describe(
                self.config.data_dir, self._base.disk, self.replicas, self._base.disk_threads.run
            )
        ]

    async def allocate_producer_id(self) -> int:
        """Return a producer id that has never been used."""
        return next(self._producer_ids)

    def write_marker(self, partition: TxnPartition, marker: Marker, ticket: Ticket) -> None:
        """Write a transaction marker to a partition that this broker leads. `ticket` receives the outcome."""
        self.coordinators.marker_writer.write(partition, marker, ticket)

    def _expire(self) -> None:
        self.handlers.produce.expire()  # fetches have their own timers
        self.coordinators.expire()

    def _roles_changed(self, keys: Collection[PartitionId] | None = None) -> None:
        """Notify all components that the roles of these partitions, or of any if None, may have changed."""
        self.coordinators.reconcile()
        self.replication.roles_changed(keys)
        self.handlers.held.roles_changed()
        if self.share_delivery is not None:
            self.share_delivery.partitions.roles_changed()
        if self.tiering is not None:
            self.tiering.roles_changed(self.replicas, keys)

    def _sync_failed(self, log: Log) -> None:
        """Mark the disk as unwritable, because a sync or a file change of a log has failed.

        If other brokers rely on records that the log has lost, `LogFailures` handles that at once instead of at its
        next retry.
        """
        self.storage.write_failed(OSError(errno.EIO, log.failed))
        if self.replica_manager.sync_failed(log):
            self.tasks.spawn(self.log_failures.retry())
