"""Assembles the services that a broker runs only if it has a bucket, which is the object store for tiered storage.

Besides uploading segments, these services save what is needed to restore the cluster from the bucket, report the state
of the bucket, and keep an outdated copy of the cluster from changing it. `Broker` owns one `BucketServices`.

The services are created in two steps. The constructor creates those that must exist before the broker reads the cluster
state or serves a request. `start` creates the others, once the broker holds its Lease and has opened its partitions.

The order of shutdown is in `Broker.stop`, because these services stop between the steps of other components.
"""

from typing import TYPE_CHECKING

from strandline_broker.backup import superseded_watch
from strandline_broker.backup.cut_service import CutService
from strandline_broker.backup.flush import FlushService
from strandline_broker.backup.keeper import BucketKeeper
from strandline_broker.tiering.bucket_watch import BucketWatch
from strandline_broker.tiering.stamps import BucketStamps

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.membership.lease_keeper import LeaseKeeper
    from strandline_broker.problems import Problems
    from strandline_broker.seams.clock import Clock
    from strandline_broker.server.coordinators import Coordinators
    from strandline_broker.server.disk_space import DiskSpace
    from strandline_broker.server.registration import Registration
    from strandline_broker.server.replication import Replication
    from strandline_broker.server.volume import Volume
    from strandline_broker.tasks import DiskThreads, Tasks
    from strandline_broker.tiering.bucket import Tiering
    from strandline_cluster.stores.store import ClusterStore
    from strandline_cluster.views.view import ClusterView


class BucketServices:
    """The bucket's services on one broker.

    `view_applied` is `ViewFollower.wait_applied`, which waits until the broker has applied the cluster state that it
    sees.
    """

    def __init__(
        self,
        config: BrokerConfig,
        tiering: Tiering,
        *,
        view: ClusterView,
        store: ClusterStore,
        coordinators: Coordinators,
        replication: Replication,
        disk_space: DiskSpace,
        view_applied: Callable[[], Awaitable[None]],
        tasks: Tasks,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._config = config
        self._tiering = tiering
        self._view = view
        self._store = store
        self._coordinators = coordinators
        self._replicas = replication.replicas
        self._disk_space = disk_space
        self._tasks = tasks
        self._clock = clock
        self._rng = rng

        self.keeper: BucketKeeper | None = None
        """Writes the metadata that a restore needs, such as topics and group offsets. None before `start`."""
        self.watch: BucketWatch | None = None
        """Reports the state of the bucket in the Lease. None before `start`."""
        self._flushes: FlushService | None = None

        self.stamps = BucketStamps(
            tiering,
            view=view,
            store=store,
            view_applied=view_applied,
            reject_producers=disk_space.pressure.reject_because,
            clock=clock,
            rng=rng,
        )
        """Keeps an older copy of the cluster from changing the bucket."""
        tiering.store.guard_with(self.stamps)
        self.cuts = CutService(
            config,
            tiering,
            view=view,
            store=store,
            transactions=coordinators.transactions,
            offset_slots=coordinators.slots_with_offsets,
            writer_epoch=lambda: self.keeper.record.epoch if self.keeper is not None else None,
            connect=replication.fetchers.connect,
            tasks=tasks,
            clock=clock,
            rng=rng,
        )
        """This broker's part in taking restore points and tails."""

    def start(self, registration: Registration, volume: Volume, disk_threads: DiskThreads) -> None:
        """Start the background tasks. They run until the broker cancels its tasks."""

        async def record_bucket() -> None:
            """Record the bucket on the volume only once it works, so that a mistyped bucket can still be corrected."""
            await self._tiering.usable.wait()
            await disk_threads.run(lambda: volume.record_bucket(self._config))

        self.stamps.start(self._tasks, registration.announce_wait_over)
        self._tasks.keep(self._tiering.run)
        self._tasks.keep(record_bucket)
        keeper = self._start_keeper()
        self.cuts.start()
        self._tasks.keep(self._disk_space.run)
        self._start_watch(registration.keeper)
        self._start_flushes(keeper, registration.keeper)

    def _start_keeper(self) -> BucketKeeper:
        self.keeper = BucketKeeper(
            self._config,
            self._tiering,
            view=self._view,
            store=self._store,
            slots=self._coordinators.slots_with_offsets,
            clock=self._clock,
            rng=self._rng,
        )
        self.keeper.start(self._tasks)
        return self.keeper

    def _start_watch(self, lease_keeper: LeaseKeeper) -> None:
        self.watch = BucketWatch(
            self._tiering,
            self._config.tiering_max_unuploaded_age_ms,
            pressure=self._disk_space.pressure,
            filled_by=lambda: self._disk_space.filled_by,
            lease_keeper=lease_keeper,
            clock=self._clock,
        )
        self._tasks.keep(self.watch.run)

    def _start_flushes(self, keeper: BucketKeeper, lease_keeper: LeaseKeeper) -> None:
        self._flushes = FlushService(
            self._tiering,
            keeper,
            self.cuts.writer,
            replicas=self._replicas,
            view=self._view,
            store=self._store,
            lease_keeper=lease_keeper,
            clock=self._clock,
            rng=self._rng,
        )
        self._tasks.keep(self._flushes.run)

    def watch_for_successor(self, problems: Problems) -> None:
        """Start to poll for a cluster that was restored from this bucket. Call this after `start`."""
        assert self.keeper is not None
        watch = superseded_watch.SupersededWatch(
            self._tiering.store, self.keeper.record, problems, self._clock
        )
        self._tasks.every(superseded_watch.POLL_INTERVAL_S, watch.poll)

    async def save_offsets(self) -> None:
        """Save the offsets of the groups that this broker coordinates. Does nothing before `start`."""
        if self.keeper is not None:
            await self.keeper.before_stop()

    async def flush_before_stop(self) -> None:
        """See `FlushService.before_stop`. Does nothing before `start`."""
        if self._flushes is not None:
            await self._flushes.before_stop()
