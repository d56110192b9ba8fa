"""A broker's share coordinator, which collects operations for its shards and deletes the state of purged topics.

A share partition's delivery progress must survive a change of leader, so it is stored in `__share_group_state`. Each
partition of that topic has a shard on the broker that leads it. `ShareCoordinator.submit` queues an operation for a shard.
The queued operations run together in the next iteration of the event loop, so that they can share an append.

The rules are in the `share.coordinator` package. `__share_group_state` is created on first use: this module requests it
from the controller, and callers retry until it exists.

Source: Apache Kafka 4.2, `ShareCoordinatorService`.
"""

import asyncio
import logging
from collections import deque
from typing import TYPE_CHECKING, Final
from uuid import UUID

from strandline_broker.coordinator.loading import OffsetAlignments, SnapshotSource
from strandline_broker.coordinator.runtime import CoordinatorRuntime
from strandline_broker.coordinator.share_recovery import saved_states
from strandline_broker.share.coordinator.operations import DELETE, Operation, check_key
from strandline_broker.share.coordinator.shard import Call, Environment, ShareShard
from strandline_cluster.model import ANNOTATION_USES_SHARE_GROUPS, NO_LEADER
from strandline_cluster.partitions.internal_topics import SHARE_GROUP_STATE, share_partition_for
from strandline_cluster.stores.patches import annotate_state
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable, Iterable

    from strandline_broker.coordinator.slot import Slot
    from strandline_broker.machine import Body, Ticket
    from strandline_broker.problems import Problems
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock
    from strandline_broker.share.coordinator.messages import Result
    from strandline_broker.share.state import SharePartitionKey
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)
# The shortest time between two requests to create `__share_group_state`.
_REQUEST_TOPIC_EVERY_S: Final = 1.0


class ShareCoordinator:
    """All share partitions whose partition of `__share_group_state` this broker leads."""

    def __init__(
        self,
        *,
        store: ClusterStore,
        view: ClusterView,
        replicas: PartitionTable,
        problems: Problems,
        clock: Clock,
        rng: random.Random,
        loop: asyncio.AbstractEventLoop,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
        commit_timeout_ms: int,
        snapshots: SnapshotSource | None,
    ) -> None:
        """`snapshots` reads start offsets from the bucket, and is None if this broker has no bucket."""
        self._store = store
        self._view = view
        self._loop = loop
        self._environment = Environment(rng, view.purged_ids)
        # The highest partition count seen for the topic, or 0 until it exists. It never falls, so that no key moves.
        self._partition_count = 0
        self._topic_request: asyncio.Task[None] | None = None
        # The calls of this loop iteration, by partition.
        self._queues: dict[int, deque[Call]] = {}
        self._purge_failed = False
        """Whether deleting the state of a purged topic has failed, so that `expire` must retry."""
        alignments: OffsetAlignments[ShareShard] | None = None
        if snapshots is not None:
            alignments = OffsetAlignments(
                lambda slot: _missing_records(slot, snapshots, clock), clock=clock, loop=loop, rng=rng
            )
        self._runtime = CoordinatorRuntime(
            SHARE_GROUP_STATE,
            lambda: ShareShard(self._environment),
            replicas=replicas,
            problems=problems,
            clock=clock,
            loop=loop,
            run_blocking=run_blocking,
            commit_timeout_ms=commit_timeout_ms,
            on_active=self._delete_purged,
            alignments=alignments,
        )

    # -- requests ------------------------------------------------------------------------------------------------------

    def submit(self, index: int, operation: Operation, ticket: Ticket) -> None:
        """Execute an operation in the partition `partition_of(operation.key)`, together with others of this loop iteration.

        `ticket` gets the result (see `shard.Call`), or is rejected within the commit timeout.
        """
        if not self._queues:
            self._loop.call_soon(self._execute)
        self._queues.setdefault(index, deque()).append((operation, ticket))

    def _execute(self) -> None:
        queues, self._queues = self._queues, {}
        for index, calls in queues.items():
            try:
                self._execute_in(self._runtime.slot(index), calls)
            except KafkaError as error:
                for _, ticket in calls:
                    ticket.reject(error.code)

    def _execute_in(self, slot: Slot[ShareShard], calls: deque[Call]) -> None:
        if slot.appends and slot.appends[0].deadline <= self._loop.time():
            # The partition does not commit, so retries must not pile up more appends.
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        # The shard removes the calls that it executes from the queue, and may leave some for another batch.
        while calls:
            self._runtime.run(slot, lambda shard, now_ms: shard.execute(calls, now_ms))

    def active_slots(self) -> list[Slot[ShareShard]]:
        """Return the active shards, each with its partition and epoch."""
        return self._runtime.active_slots()

    def partition_of(self, key: SharePartitionKey) -> int:
        """Return the partition of `__share_group_state` that a key belongs to, as `GroupCoordinator.partition_of` does.

        If the topic does not exist, this requests its creation and raises KafkaError(COORDINATOR_NOT_AVAILABLE). An
        invalid key raises INVALID_REQUEST.
        """
        check_key(key)
        topic = self._view.topic_by_name(SHARE_GROUP_STATE)
        if topic is not None and topic.partition_count > self._partition_count:
            self._partition_count = topic.partition_count
        if self._partition_count:
            return share_partition_for(*key, self._partition_count)
        if self._topic_request is None or self._topic_request.done():
            self._topic_request = self._loop.create_task(self._request_topic())
        raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{SHARE_GROUP_STATE} is being created")

    def leader_of(self, index: int) -> int:
        """Return the broker that leads a partition of the topic. Raises KafkaError(COORDINATOR_NOT_AVAILABLE)."""
        state = self._view.routed_partition(SHARE_GROUP_STATE, index)
        if state is None or state.leader == NO_LEADER:
            raise KafkaError(
                ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{SHARE_GROUP_STATE}-{index} has no leader"
            )
        return state.leader

    async def _request_topic(self) -> None:
        if self._view.state is None or not self._view.state.uses_share_groups:
            try:
                await annotate_state(
                    self._store, self._view.cluster_name, ANNOTATION_USES_SHARE_GROUPS, "true"
                )
            except StoreError as error:
                logger.info("cannot request the creation of %s yet: %s", SHARE_GROUP_STATE, error)
        # `partition_of` starts no other request while this task runs.
        await asyncio.sleep(_REQUEST_TOPIC_EVERY_S)

    # -- upkeep --------------------------------------------------------------------------------------------------------

    def _delete_purged(self, slot: Slot[ShareShard]) -> None:
        for key in slot.machine.purged_keys():
            self.submit(
                slot.partition.index, Operation(DELETE, key), ResultTicket(self._note_deletion_result)
            )

    def _note_deletion_result(self, result: Result) -> None:
        if isinstance(result, KafkaError):
            self._purge_failed = True

    def reconcile(self) -> None:
        """Load and unload shards to match partition leadership. Call this after every role change."""
        self._runtime.reconcile()

    def expire(self) -> None:
        """Time out requests, recount memory use and delete the state of purged topics. Call this a few times per second."""
        self._runtime.expire()
        slots = self._runtime.active_slots()
        self._environment.used_bytes = sum(slot.machine.size_bytes for slot in slots)
        former_ids = self._environment.purged_ids
        purged_ids = self._view.purged_ids
        self._environment.purged_ids = purged_ids
        # The identity test avoids comparing the ids on most calls.
        have_ids_changed = former_ids is not purged_ids and former_ids != purged_ids
        if self._purge_failed or have_ids_changed:
            self._purge_failed = False
            for slot in slots:
                self._delete_purged(slot)

    async def close(self) -> None:
        """Stop, and fail all waiting requests with NOT_COORDINATOR."""
        if self._topic_request is not None:
            self._topic_request.cancel()
            await asyncio.gather(self._topic_request, return_exceptions=True)
        await self._runtime.close()


async def _missing_records(
    slot: Slot[ShareShard], snapshots: SnapshotSource, clock: Clock
) -> Iterable[tuple[bytes, bytes]]:
    partition = slot.partition
    snapshot = await snapshots.newest_offsets(
        partition.topic, UUID(bytes=partition.topic_id), partition.index
    )
    return slot.machine.missing_records(saved_states(snapshot), clock.now_ms())


class ResultTicket:
    """A `machine.Ticket` that passes the first result of an operation to a function."""

    __slots__ = ("_done",)

    def __init__(self, done: Callable[[Result], None]) -> None:
        self._done: Callable[[Result], None] | None = done

    def respond(self, body: Body) -> None:
        """See `machine.Ticket`."""
        done, self._done = self._done, None
        if done is not None:
            done(body.get("error") or body["stored"])

    def reject(self, code: ErrorCode) -> None:
        """See `machine.Ticket`."""
        if self._done is not None:
            self.respond({"error": KafkaError(code)})
