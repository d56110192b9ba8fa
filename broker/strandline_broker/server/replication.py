"""Assembles the components that replicate a broker's partitions, and hands the partitions over at shutdown.

`Broker` creates one `Replication`, which builds and connects these parts:

| attribute | duty |
|---|---|
| `replicas` | finds the open partitions |
| `manager` | opens the replicas, and makes each a leader or a follower as the cluster state requires |
| `fetchers` | fetches from the leaders of the partitions that this broker follows |
| `handler` | serves the fetches of this broker's followers |
| `keeper` | changes the ISRs of the partitions that this broker leads |
| `successor_watch` | learns of elections from other brokers while the cluster store is unavailable |
| `throttles`, `copying` | limit the rate of replicas that catch up, as configured or adaptively |
| `admission` | lets a new replica fetch only if it fits on the volume |

The parts are built from the configuration and from persisted state, such as ISR changes whose outcome was unknown at
the last stop. During shutdown, `hand_over` waits until other brokers have taken over this broker's partitions where
they can.
"""

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from strandline_broker.api.fetch_sessions import FetchSessionCache
from strandline_broker.api.handlers.fetch_replica import ReplicaFetchHandler
from strandline_broker.replica.copying import Copying, CopyLimit, Standing, standing
from strandline_broker.replica.fetcher import Fetchers, FetchSettings
from strandline_broker.replica.former_copies import FormerCopies
from strandline_broker.replica.isr_keeper import ATTEMPTS_FILE, IsrKeeper, decode_attempts, live_brokers
from strandline_broker.replica.manager import ReplicaManager
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_broker.replica.throttle import FOLLOWER_REPLICAS, LEADER_REPLICAS, ReplicationThrottle
from strandline_broker.server.copy_admission import CopyAdmission
from strandline_broker.server.successor_watch import SuccessorWatch
from strandline_cluster.model import BrokerIdentity, PartitionState, ReplicaRef
from strandline_cluster.partitions.demotions import demoted_id
from strandline_cluster.partitions.internal_topics import TRANSACTION_STATE
from strandline_cluster.partitions.transitions import (
    awaits_demoted,
    effective_min_isr,
    is_available_without,
    removable_followers,
)

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.log import Log
    from strandline_broker.log.manager import LogManager
    from strandline_broker.net.peers import Peers
    from strandline_broker.problems import PartitionId, Problems
    from strandline_broker.replica.copy_room import CopyRoom
    from strandline_broker.replica.remote import TierBootstrap
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk
    from strandline_broker.server.volume import Volume
    from strandline_cluster.stores.store import ClusterStore
    from strandline_cluster.views.cache import ClusterCache
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

# Each follower needs one session, and restarts leave a few stale ones.
_REPLICA_SESSIONS = 200
# How long a stopping pod keeps responding after its transaction coordinators have moved.
COORDINATOR_NOTICE_S = 5.0


def is_awaited(view: ClusterCache, own: int) -> bool:
    """Return whether the cluster needs this starting broker urgently, according to the view.

    It does if a partition has no leader or rejects `acks=all` without this broker. A broker without replicas is urgent only
    in a new cluster, whose first replicas wait to be placed. In an existing cluster it would take over partitions from
    other brokers, which should not happen before it is prepared.
    """
    live = live_brokers(view)
    replicas = list(_replicas_on(view, own))
    if not replicas:
        # `spread_over` is unset until the controller first finds usable brokers, so the cluster counts as new until
        # then. So does a cluster that has only been run by an older version, which did not record the field.
        return view.state is None or view.state.spread_over is None
    return not all(
        is_available_without(state, own, live=live, min_isr=min_isr) for state, min_isr in replicas
    )


def _replicas_on(view: ClusterCache, broker_id: int) -> Iterator[tuple[PartitionState, int]]:
    """Yield the state and the configured minimum ISR size of each partition that has a replica on a broker."""
    for topic in view.topics.values():
        for index, state in topic.partitions_on(broker_id):
            partition_set = topic.partition_set(index)
            if partition_set is not None:
                yield state, partition_set.min_insync_replicas


class _PendingHandover(NamedTuple):
    """What a draining broker still waits for."""

    leaderships: int
    """The partitions that it leads, although another broker could lead them."""
    isr_memberships: int
    """The ISRs that contain it, although they could spare it, or could once a demoted broker has rejoined."""


class Throttles(NamedTuple):
    """The configured replication throttles of both directions. `server.view_follower` sets their rates."""

    leader: ReplicationThrottle
    follower: ReplicationThrottle

    @classmethod
    def make(cls, broker_id: int, view: ClusterCache) -> Throttles:
        """Return unlimited throttles that read the lists of throttled replicas from the view."""

        def topic_setting(name: str, topic_name: str) -> str:
            topic = view.topic_by_name(topic_name)
            return topic.config.get(name, "") if topic is not None else ""

        return cls(
            ReplicationThrottle(broker_id, partial(topic_setting, LEADER_REPLICAS)),
            ReplicationThrottle(broker_id, partial(topic_setting, FOLLOWER_REPLICAS)),
        )


def make_copying(throttles: Throttles, view: ClusterCache) -> Copying:
    """Return the adaptive limits for replicas that have no configured throttle."""

    def standing_in(state: PartitionState, min_isr: int, broker_id: int) -> Standing:
        usual = standing(state, min_isr, broker_id)
        if usual is Standing.LAGGING and broker_id == demoted_id(view.state, view.leases):
            return Standing.AWAITED
        return usual

    def follower_standing(partition: Partition, broker_id: int) -> Standing:
        leadership = partition.leadership
        if leadership is None:
            return Standing.IN_SYNC  # this broker has just stopped leading
        return standing_in(leadership.state, partition.min_isr, broker_id)

    def own_standing(partition: Partition, broker_id: int) -> Standing:
        topic = view.topic_by_name(partition.topic)
        part = topic.partition_set(partition.index) if topic is not None else None
        state = topic.partition(partition.index) if topic is not None else None
        if part is None or state is None:
            return Standing.IN_SYNC  # the topic is gone
        return standing_in(state, effective_min_isr(part.min_insync_replicas, state), broker_id)

    return Copying(
        CopyLimit(throttles.leader, follower_standing), CopyLimit(throttles.follower, own_standing)
    )


def _make_fetchers(
    config: BrokerConfig,
    own: ReplicaRef,
    *,
    limit: CopyLimit,
    room: CopyRoom,
    peers: Peers | None,
    view: ClusterView,
    clock: Clock,
    rng: random.Random,
    bootstrap: TierBootstrap | None,
) -> Fetchers:
    """Return this broker's fetchers. They need `peers` to fetch at all, and `bootstrap` to read from the bucket."""
    listener = next((entry.name for entry in config.resolve_listeners() if entry.internal), None)
    if config.replica_fetch_min_bytes > 1:
        logger.warning(
            "replica_fetch_min_bytes has no effect and can be removed; followers always fetch without delay"
        )
    settings = FetchSettings(
        partition_max_bytes=config.replica_fetch_max_bytes,
        response_max_bytes=config.replica_fetch_response_max_bytes,
        wait_max_ms=config.replica_fetch_wait_max_ms,
        backoff_s=config.replica_fetch_backoff_ms / 1000,
    )
    compression = None
    if config.replica_compression:
        from strandline_broker.replica.compression import CompressionOffers

        compression = CompressionOffers(config.broker_id, view, clock)
    return Fetchers(
        own,
        peers=peers,
        listener=listener,
        view=view,
        settings=settings,
        clock=clock,
        loop=asyncio.get_running_loop(),
        rng=rng,
        limit=limit,
        room=room,
        bootstrap=bootstrap,
        compression=compression,
    )


def _load_attempts(disk: Disk) -> Mapping[PartitionId, list[PartitionState]] | None:
    """Return the ISR changes that were pending at the last stop, or None if the file is corrupt. Raises DiskError."""
    try:
        return decode_attempts(disk.read_bytes(ATTEMPTS_FILE))
    except FileNotFoundError:
        return {}
    except ValueError as error:
        logger.warning("leader epochs will not be resumed: %s", error)
        return None


def _make_manager(
    config: BrokerConfig,
    volume: Volume,
    attempts: Mapping[PartitionId, list[PartitionState]] | None,
    former_copies: FormerCopies,
    *,
    fetchers: Fetchers,
    logs: LogManager,
    problems: Problems,
    view: ClusterView,
    clock: Clock,
    run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    open_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    has_bucket: bool,
) -> ReplicaManager:
    """Return the replica manager, and let it guard the truncations that the fetchers make.

    `attempts` holds the ISR changes that were pending at the last stop. None means that their file is corrupt. The
    broker then does not know which changes may have taken effect, so it resumes none of its former leader epochs.
    """
    manager = ReplicaManager(
        broker_id=config.broker_id,
        incarnation=volume.incarnation,
        resumable_incarnation=volume.resumable_incarnation if attempts is not None else None,
        generation=volume.identity.generation,
        view=view,
        logs=logs,
        problems=problems,
        fetchers=fetchers,
        clock=clock,
        flush=FlushMode(config.flush),
        attempts=attempts or {},
        former_copies=former_copies,
        run_blocking=run_blocking,
        open_blocking=open_blocking,
        persist_view=volume.save_view,
        has_bucket=has_bucket,
    )
    fetchers.may_truncate = manager.guard_truncation
    return manager


class Replication:
    """The replication components of one broker. Create it after the volume is open and `peers` is known."""

    def __init__(
        self,
        config: BrokerConfig,
        volume: Volume,
        *,
        peers: Peers | None,
        bootstrap: TierBootstrap | None,
        logs: LogManager,
        problems: Problems,
        view: ClusterView,
        store: ClusterStore,
        disk: Disk,
        clock: Clock,
        rng: random.Random,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
        open_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    ) -> None:
        """`peers` is None without an inter-broker listener, and `bootstrap` is None without a bucket. Raises DiskError."""
        self._config = config
        self._view = view
        # Wakes `hand_over`, which clears the event before each wait. `roles_changed` sets it.
        self._roles_changed = asyncio.Event()
        # The live brokers at the last role change. If they differ, all ISRs are checked.
        self._live: Mapping[int, BrokerIdentity] = {}
        # The last result of `is_awaited`, and the view's version at that time.
        self._is_awaited = False
        self._awaited_version: int | None = None
        self.throttles = Throttles.make(config.broker_id, view)
        self.copying = make_copying(self.throttles, view)
        own = ReplicaRef(config.broker_id, volume.identity.generation)
        has_bucket = bootstrap is not None
        self.admission = CopyAdmission(
            config, own, view, logs, problems, disk, clock, run_blocking, has_bucket=has_bucket
        )
        self.fetchers = _make_fetchers(
            config,
            own,
            limit=self.copying.follower,
            room=self.admission.room,
            peers=peers,
            view=view,
            clock=clock,
            rng=rng,
            bootstrap=bootstrap,
        )
        self.manager = _make_manager(
            config,
            volume,
            _load_attempts(disk),
            FormerCopies(disk),
            fetchers=self.fetchers,
            logs=logs,
            problems=problems,
            view=view,
            clock=clock,
            run_blocking=run_blocking,
            open_blocking=open_blocking,
            has_bucket=has_bucket,
        )
        self.replicas = self.manager.table
        self.manager.on_created = self.admission.note_created
        self.keeper = self._make_isr_keeper(store, disk, clock, rng, run_blocking)
        self.handler = self._make_handler(clock, rng)
        self.successor_watch = SuccessorWatch(config, view, self.manager, self.fetchers.connect, clock)

    def _make_isr_keeper(
        self,
        store: ClusterStore,
        disk: Disk,
        clock: Clock,
        rng: random.Random,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    ) -> IsrKeeper:
        config, view = self._config, self._view
        return IsrKeeper(
            store=store,
            view=view,
            clock=clock,
            rng=rng,
            lag_max_s=lambda: config.replica_lag_time_max_ms / 1000,
            led=self.replicas.led,
            unusable=self.manager.unusable,
            old_logs=self.manager.old_logs,
            persist=lambda image: disk.write_atomic(ATTEMPTS_FILE, image),
            run_blocking=run_blocking,
        )

    def _make_handler(self, clock: Clock, rng: random.Random) -> ReplicaFetchHandler:
        config = self._config
        compression = None
        if config.replica_compression:
            from strandline_broker.replica.compression import LeaderCompression

            compression = LeaderCompression(clock.monotonic())
        return ReplicaFetchHandler(
            self.replicas,
            self._view,
            FetchSessionCache(rng, slots=_REPLICA_SESSIONS),
            clock,
            asyncio.get_running_loop(),
            max_bytes=config.replica_fetch_response_max_bytes,
            may_join=self._may_join,
            note_follower_log=self.manager.note_follower_log,
            limit=self.copying.leader,
            # A quarter of the permitted lag, converted to seconds.
            full_scan_interval_max_s=config.replica_lag_time_max_ms / 4000,
            compression=compression,
        )

    async def admit_copies(self) -> None:
        """Decide which new replicas have room on the volume, until cancelled."""
        await self.admission.run(self.fetchers.connect)

    def roles_changed(self, keys: Collection[PartitionId] | None = None) -> None:
        """Handle a possible role change of these partitions, or of any if None."""
        self._roles_changed.set()
        live = live_brokers(self._view)
        # A broker that has started or stopped can affect any ISR, so None makes the keeper check them all.
        self.keeper.wake(keys if live == self._live else None)
        self._live = live
        self.handler.roles_changed()

    def request_seal(self, log: Log, offset: int) -> None:
        """Ask the leader of a log, which may be this broker, to close its active segment so that it can be uploaded.

        `offset` is passed to `PartitionTier.request_seal`. A log that is not tiered is ignored.
        """
        partition = self.replicas.partition_of(log)
        if partition is None or partition.tier is None:
            return
        if partition.is_leader:
            partition.tier.request_seal(offset)
        else:
            self.fetchers.request_seal(partition, offset)

    def request_check(self, log: Log, offset: int) -> None:
        """On a follower, ask the leader to check the objects up to `offset`. See `PartitionTier.request_check`."""
        partition = self.replicas.partition_of(log)
        if partition is not None and not partition.is_leader:
            self.fetchers.request_check(partition, offset)

    def _may_join(self, keys: Iterable[tuple[str | bytes, int]]) -> None:
        """Wake the ISR keeper for the partitions in which a follower may now be added to the ISR."""
        partition_ids = []
        for topic, index in keys:
            replica = self.replicas.find_for_broker(topic, index)
            if replica is not None:
                partition_ids.append((UUID(bytes=replica.topic_id), replica.index))
        self.keeper.wake(partition_ids)

    def is_awaited(self) -> bool:
        """Return whether the cluster needs this starting broker urgently."""
        # Every Lease renewal causes a call, so the partitions are scanned only after a change.
        if self._awaited_version != self._view.version:
            self._is_awaited = is_awaited(self._view, self._config.broker_id)
            self._awaited_version = self._view.version
        return self._is_awaited

    async def hand_over(self) -> None:
        """Wait, for at most `shutdown_timeout_ms`, until other brokers have taken over from this draining broker.

        Leadership must have moved where possible, and leaders must have removed this broker from the ISRs that can spare
        it. The broker keeps replicating until then, so that no `acks=all` request waits for a stopped broker. It does not
        wait while the store is unavailable, because neither change can happen.
        """
        try:
            async with asyncio.timeout(self._config.shutdown_timeout_ms / 1000):
                while True:
                    pending = self._pending_handover()
                    is_complete = pending.leaderships == 0 and pending.isr_memberships == 0
                    if is_complete or not self._view.store_responds:
                        return
                    logger.info("waiting for handover (leaderships: %d, ISR memberships: %d)", *pending)
                    self._roles_changed.clear()
                    await self._roles_changed.wait()
        except TimeoutError:
            logger.warning(
                "stopping before the handover is complete (leaderships: %d, ISR memberships: %d)",
                *self._pending_handover(),
            )

    def coordinates_transactions(self) -> bool:
        """Return whether this broker leads a partition of the transactions topic that has records."""
        led = (partition for _, partition in self.replicas.led() if partition.topic == TRANSACTION_STATE)
        return any(partition.log.end_offset > 0 for partition in led)

    async def redirect_transactional_producers(self) -> None:
        """Keep responding with NOT_COORDINATOR for a while after a pod's handover.

        A Java producer keeps its coordinator until a request to it fails. The address of a deleted pod does not reject
        connections, so the producer would wait for its connection timeout of 10 s.
        """
        if self._config.pod_address and not self.coordinates_transactions():
            await asyncio.sleep(COORDINATOR_NOTICE_S)

    def _pending_handover(self) -> _PendingHandover:
        own_id = self._config.broker_id
        live = live_brokers(self._view)
        successors = {
            broker_id for broker_id, broker in live.items() if broker_id != own_id and not broker.draining
        }
        leaderships = 0
        for _, partition in self.replicas.led():
            if partition.hidden or partition.leadership is None:
                continue
            if not successors.isdisjoint(partition.leadership.state.isr_ids):
                leaderships += 1
        isr_memberships = 0
        for state, min_isr in _replicas_on(self._view, own_id):
            awaits_replacement = own_id in state.isr_ids and awaits_demoted(state, live=live, min_isr=min_isr)
            if awaits_replacement or own_id in removable_followers(state, live=live, min_isr=min_isr):
                isr_memberships += 1
        return _PendingHandover(leaderships, isr_memberships)
