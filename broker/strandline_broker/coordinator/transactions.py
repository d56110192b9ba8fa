"""Connects the transaction state machines of one broker to its API handlers and to the other brokers.

Each transactional id hashes to one partition of `__transaction_state`, and the leader of that partition is the id's
coordinator. The broker keeps one `TransactionShard` for each such partition that it leads. A `Slot` binds the shard to
its partition, and `CoordinatorRuntime` appends the shard's records. This module passes a transaction between these parts:

1. An API handler calls `TransactionCoordinator.run`, which finds the shard of the id and runs the request on it.
2. To end the transaction, the shard writes PrepareCommit or PrepareAbort. Once that record is committed, the outcome cannot
   change any more. It is then called a *decision*.
3. `MarkerSender` has a commit or abort marker written to every partition of the transaction.
4. The shard learns which partitions have their marker. After the last one, it writes CompleteCommit or CompleteAbort.

`__transaction_state` is created on first use. The first request that needs the topic annotates the ClusterState resource,
which makes the controller create it. Clients get COORDINATOR_NOT_AVAILABLE meanwhile, and retry.

Source: Apache Kafka 4.2, `TransactionCoordinator`.
"""

import asyncio
import logging
from collections import Counter
from typing import TYPE_CHECKING

from strandline_broker.coordinator.additions import SharedAdditions
from strandline_broker.coordinator.commit_pause import CommitPause
from strandline_broker.coordinator.id_limit import IdLimit
from strandline_broker.coordinator.markers import Job, MarkerSender, WriteMarker
from strandline_broker.coordinator.purged import PurgedPartitions
from strandline_broker.coordinator.runtime import CoordinatorRuntime
from strandline_broker.coordinator.slot import Phase, Slot
from strandline_broker.coordinator.tickets import AwaitedTicket
from strandline_broker.seams.clock import Clock, unconfirmed_ms
from strandline_broker.txn.shard import TransactionShard, Unfinished, error_only
from strandline_broker.txn.transaction import EPOCH_PER_TRANSACTION, NO_ID
from strandline_cluster.model import ANNOTATION_USES_TRANSACTIONS, NO_LEADER
from strandline_cluster.partitions.internal_topics import TRANSACTION_STATE, partition_for
from strandline_cluster.reports.clock_skew import MAX_SKEW_MS
from strandline_cluster.stores.patches import annotate_state
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_protocol.errors import ErrorCode, KafkaError, quoted

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence

    from strandline_broker.machine import Body, Decision, Effects, ProducerEpoch, Ticket
    from strandline_broker.net.peers import PeerConnection
    from strandline_broker.problems import Problems
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.txn.config import TransactionConfig
    from strandline_broker.txn_partition import TxnPartition
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)
STUCK_AFTER_MS = 60_000
"""A transaction that is still in a Prepare state after this time is reported as stuck. A failover takes less time."""


class TransactionCoordinator:
    """All transactional ids whose partition of `__transaction_state` this broker leads."""

    def __init__(
        self,
        config: TransactionConfig,
        *,
        own_id: int,
        store: ClusterStore,
        view: ClusterView,
        replicas: PartitionTable,
        problems: Problems,
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
        commit_timeout_ms: int,
        allocate_producer_id: Callable[[], Awaitable[int]],
        write_marker: WriteMarker,
        connect: Callable[[int], Awaitable[PeerConnection]],
    ) -> None:
        """Create a coordinator without shards. `reconcile` loads them.

        `write_marker` appends a marker to a partition that this broker leads. `connect` opens a connection to the broker
        with the given id, for the markers of all other partitions.
        """
        self._view = view
        self._store = store
        self._clock = clock
        self._replicas = replicas
        self._loop = loop
        self._allocate_producer_id = allocate_producer_id
        # The highest partition count of `__transaction_state` seen so far, or 0 until the topic exists.
        self._partition_count = 0
        # The latest attempt to have that topic created. Only one attempt runs at a time.
        self._topic_request: asyncio.Task[None] | None = None
        self.outcomes = Counter({"commit": 0, "abort": 0})
        """A metric: the decisions whose markers this broker began to send, even if a former coordinator made them."""
        self.commit_pause = CommitPause(loop)
        """Delays commit requests while a restore point is taken."""
        self._additions = SharedAdditions(self._submit_addition)
        self.markers = MarkerSender(
            own_id,
            view=view,
            purged=PurgedPartitions(view, store, loop),
            write=write_marker,
            connect=connect,
            confirmed=self._report_markers_to_shard,
            loop=loop,
        )
        self._runtime = CoordinatorRuntime(
            TRANSACTION_STATE,
            lambda: TransactionShard(config, is_time_unconfirmed=lambda: unconfirmed_ms(clock) > MAX_SKEW_MS),
            replicas=replicas,
            problems=problems,
            clock=clock,
            loop=loop,
            run_blocking=run_blocking,
            commit_timeout_ms=commit_timeout_ms,
            on_decided=self._send_markers,
            on_active=lambda _: self.id_limit.end_pause(),
            on_unloaded=self.markers.forget,
        )
        self.id_limit: IdLimit = IdLimit(config, self._runtime, loop, clock.earliest_ms)

    # -- requests ------------------------------------------------------------------------------------------------------

    def run(
        self, transactional_id: str, ticket: Ticket, operation: Callable[[TransactionShard, int], Effects]
    ) -> None:
        """Run an operation on the id's shard, or fail `ticket` if the shard is unavailable.

        `ticket` is the request that waits for a response. `operation` receives the shard and the current time in
        milliseconds, and must pass the ticket to the shard, which responds to it.
        """
        try:
            slot = self._runtime.slot(self.partition_of(transactional_id))
        except KafkaError as error:
            ticket.reject(error.code)
            return
        self._runtime.run(slot, operation)

    async def add_partitions(
        self,
        transactional_id: str,
        producer: ProducerEpoch,
        partitions: Iterable[TxnPartition],
        client_version: int,
    ) -> ErrorCode:
        """Add partitions to a producer's transaction, and return the error code once that is committed.

        `client_version` is the version of the transaction protocol that the producer uses.
        """
        response = await self._submit_addition(transactional_id, producer, partitions, client_version)
        return ErrorCode(response["error_code"])

    def _submit_addition(
        self,
        transactional_id: str,
        producer: ProducerEpoch,
        partitions: Iterable[TxnPartition],
        client_version: int = EPOCH_PER_TRANSACTION,
    ) -> asyncio.Future[Body]:
        ticket = AwaitedTicket(error_only)
        added = list(partitions)
        self.run(
            transactional_id,
            ticket,
            lambda shard, now_ms: shard.add_partitions(
                ticket, transactional_id, producer, added, client_version, now_ms
            ),
        )
        return ticket.response

    async def admit(
        self, transactional_id: str, producer: ProducerEpoch, partitions: Sequence[TxnPartition], *, add: bool
    ) -> Mapping[TxnPartition, ErrorCode]:
        """Tell a partition leader whether it may append a producer's transactional records (KIP-890).

        The result has an error code for each partition, and NONE allows the append. Producers of transaction version 2 rely
        on the leader to add the partition to their transaction, so the leader sets `add`. Older producers send
        AddPartitionsToTxn themselves, and without `add` this method verifies that they did.
        """
        if add:
            code = await self._additions.add(transactional_id, producer, partitions)
            return dict.fromkeys(partitions, code)
        try:
            shard = self.shard(transactional_id)
        except KafkaError as error:
            return dict.fromkeys(partitions, error.code)
        codes = shard.verify_partitions(transactional_id, producer, partitions)
        verified = [partition for partition, code in codes.items() if code is ErrorCode.NONE]
        if not verified:
            return codes
        # The producer added its partitions by name. If a topic was recreated since, the leader writes to a topic id that
        # the transaction lacks. Markers are addressed by topic id, so that id must be added too.
        missing = shard.missing_ids(transactional_id, verified)
        if not missing:
            return codes
        code = await self.add_partitions(transactional_id, producer, missing, client_version=0)
        return {**codes, **dict.fromkeys(missing, code)}

    async def new_producer_id(self, transactional_id: str, *, may_begin: bool = False) -> int:
        """Allocate a producer id in advance if the next request for this transactional id may need one, or return -1.

        A shard cannot wait for an allocation, so the handler calls this first and passes the result to the shard. A new
        producer id is needed if the transactional id is unknown, or if its current producer id has run out of epochs. Only
        InitProducerId may introduce an unknown or expired transactional id, and says so with `may_begin`.

        Raises KafkaError as `shard` and `IdLimit.admit_new_id` do, and COORDINATOR_LOAD_IN_PROGRESS if no producer id is
        available.
        """
        shard = self.shard(transactional_id)
        if not shard.needs_producer_id(transactional_id):
            return NO_ID
        if transactional_id not in shard:
            if not may_begin:
                return NO_ID
            self.id_limit.admit_new_id()
        return await self._allocate_producer_id()

    def shard(self, transactional_id: str) -> TransactionShard:
        """Return the shard of an id, for reading.

        Raises KafkaError COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS.
        """
        return self._runtime.slot(self.partition_of(transactional_id)).machine

    def shards(self) -> Iterator[TransactionShard]:
        """Yield the active shards, for reading."""
        for slot in self._runtime.active_slots():
            yield slot.machine

    def active_slots(self) -> list[Slot[TransactionShard]]:
        """Return the slots of the active shards."""
        return self._runtime.active_slots()

    def unmarked_commits(self) -> Iterator[Unfinished]:
        """Yield the transactions that are being committed, and whose marker some partition has not confirmed yet."""
        for shard in self.shards():
            yield from shard.unmarked_commits()

    @property
    def is_loading(self) -> bool:
        """Whether this broker leads a partition of `__transaction_state` whose shard is not active.

        While this is true, `shards` omits some of the transactions that the broker is responsible for.
        """
        topic = self._replicas.by_key.get(TRANSACTION_STATE)
        if topic is None:
            return False
        led_count = sum(partition.is_leader for partition in topic.partitions.values())
        return len(self._runtime.active_slots()) < led_count

    def partition_of(self, transactional_id: str) -> int:
        """Return the partition of `__transaction_state` that an id belongs to.

        If the topic does not exist, this requests its creation and raises KafkaError(COORDINATOR_NOT_AVAILABLE).
        """
        topic = self._view.topic_by_name(TRANSACTION_STATE)
        # The partition count is fixed when the topic is created. A lower count can only mean that the cluster store has
        # lost data. It is ignored, because it would hash ids to partitions that do not have their state.
        if topic is not None and topic.partition_count > self._partition_count:
            self._partition_count = topic.partition_count
        if not self._partition_count:
            self._request_topic()
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{TRANSACTION_STATE} is being created")
        return partition_for(transactional_id, self._partition_count)

    def broker_of(self, transactional_id: str) -> int:
        """Return the broker that coordinates an id. Raises KafkaError(COORDINATOR_NOT_AVAILABLE)."""
        state = self._view.routed_partition(TRANSACTION_STATE, self.partition_of(transactional_id))
        if state is None or state.leader == NO_LEADER:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "the coordinator's partition has no leader")
        return state.leader

    def _request_topic(self) -> None:
        if self._topic_request is None or self._topic_request.done():
            self._topic_request = self._loop.create_task(self._annotate_cluster_state())

    async def _annotate_cluster_state(self) -> None:
        """Ask the controller to create `__transaction_state`. After a failure, a client's next retry asks again."""
        if self._view.state is not None and self._view.state.uses_transactions:
            return  # already requested
        try:
            await annotate_state(self._store, self._view.cluster_name, ANNOTATION_USES_TRANSACTIONS, "true")
        except StoreError as error:
            logger.info("cannot request the creation of %s yet: %s", TRANSACTION_STATE, error)

    # -- decisions -----------------------------------------------------------------------------------------------------

    def _send_markers(self, slot: Slot[TransactionShard], decision: Decision) -> None:
        """Start to deliver the markers of a decision. They carry the slot's epoch, which fences earlier coordinators."""
        self.outcomes["commit" if decision.committed else "abort"] += 1
        self.markers.send(slot, slot.epoch, decision)

    def _report_markers_to_shard(self, job: Job, partitions: Iterable[TxnPartition]) -> None:
        """Tell the shard that made a decision which partitions need no marker any more."""
        slot = job.owner
        assert isinstance(slot, Slot)
        # This broker may have lost the shard while the markers were in flight. The next coordinator then sends them again.
        if slot.phase is Phase.ACTIVE and slot.leading:
            self._runtime.run(
                slot, lambda shard, now_ms: shard.markers_written(job.decision, partitions, now_ms)
            )

    # -- upkeep --------------------------------------------------------------------------------------------------------

    def stuck(self) -> list[Unfinished]:
        """Return the transactions that have been in a Prepare state for `STUCK_AFTER_MS` or longer."""
        latest_ms = self._clock.now_ms() - STUCK_AFTER_MS
        prepared = (entry for shard in self.shards() for entry in shard.unfinished(prepared_only=True))
        return [entry for entry in prepared if entry.transaction.updated_ms <= latest_ms]

    def stuck_summary(self) -> str:
        """Describe the oldest stuck transaction and count the others; empty if there is none."""
        stuck = self.stuck()
        if not stuck:
            return ""
        oldest = min(stuck, key=lambda entry: (entry.transaction.updated_ms, entry.transactional_id))
        # If no partition lacks its marker, the transaction waits only for the commit of its own Complete record.
        blocker = self._describe_partition(min(oldest.partitions)) if oldest.partitions else TRANSACTION_STATE
        others = f" ({len(stuck) - 1} more are stuck)" if len(stuck) > 1 else ""
        state = oldest.transaction.state.text
        return f"transaction {quoted(oldest.transactional_id)} is in {state} and waits for {blocker}{others}"

    def _describe_partition(self, partition: TxnPartition) -> str:
        """Name a partition for the operator, and mention if its topic is deleted or unknown."""
        view = self._view
        name = f"{partition.topic}-{partition.partition}"
        if partition.topic_id in view.hidden_topics:
            return f"{name} of the deleted topic {partition.topic_id}"
        if partition.has_id and view.topic_by_id(partition.topic_id) is None:
            return f"{name}, whose PartitionSet is missing"
        return name

    def reconcile(self) -> None:
        """Load and unload shards to match partition leadership. Call this after every role change."""
        self._runtime.reconcile()

    def expire(self) -> None:
        """Time out requests that wait for a commit. Call this a few times per second."""
        self._runtime.expire()

    async def close(self) -> None:
        """Stop, and fail all waiting requests so that clients rediscover the coordinator."""
        if self._topic_request is not None:
            self._topic_request.cancel()
            await asyncio.gather(self._topic_request, return_exceptions=True)
        await self.id_limit.close()
        await self._runtime.close()
        await self.markers.close()
