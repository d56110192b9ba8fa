"""Creates and connects the three coordinators of one broker.

The group coordinator manages groups and their offsets, the transaction coordinator manages transactional ids, and the
share coordinator stores the state of share groups. Each keeps its state in an internal topic, and is responsible for
the partitions of that topic which this broker leads. The broker drives all three through `Coordinators`.

A transaction's markers also go to the `__consumer_offsets` partitions that contain its offsets, so the transaction
coordinator writes these markers through the group coordinator. Conversely, transactional offsets are accepted only after a
check with the transaction's coordinator, which may run on another broker.

The share coordinator is imported and created on first use, so that a cluster without share groups does not pay for it.
"""

import asyncio
from typing import TYPE_CHECKING

from strandline_broker.coordinator.groups import GroupCoordinator
from strandline_broker.coordinator.markers import MarkerWriter
from strandline_broker.coordinator.orphans import OrphanAborter
from strandline_broker.coordinator.transaction_gate import CoordinatorGate
from strandline_broker.coordinator.transactions import TransactionCoordinator
from strandline_broker.server.link_watch import LinkWatch
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, SHARE_GROUP_STATE
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.coordinator.loading import SnapshotSource
    from strandline_broker.coordinator.share import ShareCoordinator
    from strandline_broker.coordinator.share_client import ShareStateClient
    from strandline_broker.coordinator.slot import Slot
    from strandline_broker.group.shard import GroupShard
    from strandline_broker.net.peers import PeerConnection
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.share.coordinator.shard import ShareShard
    from strandline_cluster.stores.store import ClusterStore
    from strandline_cluster.views.view import ClusterView


class Coordinators:
    """The coordinators of one broker, and three helpers for transactions.

    `gate` verifies with the responsible coordinator that a transaction includes a partition. `marker_writer` writes the
    commit and abort markers to the partitions that this broker leads. `orphans` aborts the transactions that are open
    in a partition but that no coordinator will end.
    """

    def __init__(
        self,
        config: BrokerConfig,
        *,
        manager: ReplicaManager,
        store: ClusterStore,
        view: ClusterView,
        connect: Callable[[int], Awaitable[PeerConnection]],
        allocate_producer_id: Callable[[], Awaitable[int]],
        snapshots: SnapshotSource | None,
        is_behind_bucket: Callable[[], bool],
        clock: Clock,
        rng: random.Random,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    ) -> None:
        """Create the group and transaction coordinators.

        `connect` connects to a broker by id. `snapshots` provides committed offsets from the bucket, and is None
        without a bucket. `is_behind_bucket` returns whether the logs may lack records that the bucket has.
        """
        loop = asyncio.get_running_loop()
        replicas, problems = manager.table, manager.problems
        self._own_id = config.broker_id
        self._replicas = replicas
        self._rng = rng
        # Reports failed connections. It is used only for the calls that transactions and share fetches wait for.
        self._links = LinkWatch(connect, problems=problems, view=view, clock=clock)
        self._share_coordinator: ShareCoordinator | None = None
        self._share_state: ShareStateClient | None = None

        def create_share_coordinator() -> ShareCoordinator:
            from strandline_broker.coordinator.share import ShareCoordinator

            return ShareCoordinator(
                store=store,
                view=view,
                replicas=replicas,
                problems=problems,
                clock=clock,
                rng=rng,
                loop=loop,
                run_blocking=run_blocking,
                commit_timeout_ms=config.offsets_commit_timeout_ms,
                snapshots=snapshots,
            )

        self._create_share_coordinator = create_share_coordinator
        self.groups = GroupCoordinator(
            config.group_config(),
            own_id=config.broker_id,
            view=view,
            replicas=replicas,
            problems=problems,
            clock=clock,
            rng=rng,
            loop=loop,
            run_blocking=run_blocking,
            commit_timeout_ms=config.offsets_commit_timeout_ms,
            connect=connect,
            share_state=lambda: self.share_state,
            snapshots=snapshots,
        )
        self.marker_writer = MarkerWriter(replicas, self.groups, clock, is_behind_bucket)
        self.transactions = TransactionCoordinator(
            config.transaction_config(),
            own_id=config.broker_id,
            store=store,
            view=view,
            replicas=replicas,
            problems=problems,
            clock=clock,
            loop=loop,
            run_blocking=run_blocking,
            commit_timeout_ms=config.offsets_commit_timeout_ms,
            allocate_producer_id=allocate_producer_id,
            write_marker=self.marker_writer.write,
            connect=self._links.connect,
        )
        self.gate = CoordinatorGate(config.broker_id, self.transactions, self._links.connect, loop)
        self.orphans = OrphanAborter(config.broker_id, view, manager, self.transactions, connect, clock)

    @property
    def has_share_coordinator(self) -> bool:
        """Whether `share_coordinator` has been created."""
        return self._share_coordinator is not None

    @property
    def share_coordinator(self) -> ShareCoordinator:
        """The share partitions whose state this broker stores."""
        if self._share_coordinator is None:
            self._share_coordinator = self._create_share_coordinator()
        return self._share_coordinator

    @property
    def share_state(self) -> ShareStateClient:
        """Accesses the state of any share partition."""
        if self._share_state is None:
            from strandline_broker.coordinator.share_client import ShareStateClient

            self._share_state = ShareStateClient(
                self._own_id,
                self.share_coordinator,
                connect=self._links.connect,
                group_position=self._group_position,
                rng=self._rng,
                loop=asyncio.get_running_loop(),
            )
        return self._share_state

    def slots_with_offsets(self) -> list[Slot[GroupShard] | Slot[ShareShard]]:
        """Return the active slots of the group and share coordinators, whose offsets are saved to the bucket.

        A `Slot` holds a coordinator's state for one partition of its internal topic.
        """
        share = self._share_coordinator.active_slots() if self._share_coordinator is not None else ()
        return [*self.groups.active_slots(), *share]

    def _group_position(self, group_id: str) -> tuple[int, int] | None:
        """Return the leader epoch and end offset of a group's offsets partition, or None if it is not led here."""
        try:
            partition = self._replicas.partition(CONSUMER_OFFSETS, self.groups.partition_of(group_id))
        except KafkaError:
            return None
        return (partition.leader_epoch, partition.log.end_offset) if partition.is_leader else None

    def reconcile(self) -> None:
        """Load the partitions that this broker now leads and unload the others. Call this after every role change."""
        self.groups.reconcile()
        self.transactions.reconcile()
        # Reading the property `share_coordinator` creates that coordinator. This must happen only once this broker has
        # a replica of the share state topic.
        if self._share_coordinator is not None or SHARE_GROUP_STATE in self._replicas.by_key:
            self.share_coordinator.reconcile()

    def expire(self) -> None:
        """Fail the requests whose commit has timed out. Call this several times per second."""
        self.groups.expire()
        self.transactions.expire()
        self._links.expire()
        for part in (self._share_coordinator, self._share_state):
            if part is not None:
                part.expire()

    async def close(self) -> None:
        """Stop the coordinators. Waiting clients get an error that makes them rediscover their coordinator."""
        await self.gate.close()
        await self.transactions.close()
        await self.groups.close()
        for part in (self._share_state, self._share_coordinator):
            if part is not None:
                await part.close()
