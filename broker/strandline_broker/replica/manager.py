"""Opens and closes this broker's replicas, and makes each of them a leader or a follower.

The cluster store says which brokers host each partition and which one leads it. `ReplicaManager.reconcile` compares the
view with the open partitions, and gives each of them its *role*: leader, follower (`Fetchers`) or idle. It acts on the
current state and not on events, so it does not matter if it misses intermediate states. The manager never elects a leader
itself. It keeps the open partitions in a `PartitionTable`, where other components look them up.

One *pass* of `reconcile` has these steps:

1. Persist the cluster state, and find the partitions that it assigns to this broker (`replica.assignments`).
2. Close the logs that are no longer assigned, and give each changed partition its role (`replica.roles`).
3. Open the assigned logs that are closed (`replica.opening`). If that fails, the partition returns KAFKA_STORAGE_ERROR. A
   log that may be older than the cluster state assumes must pass the checks of `replica.old_logs`.
4. Delete the logs of purged topics, and note the former replicas for `delete_former_replicas` (`replica.purging`).

Two rules protect the data (docs/design/cluster.md#epochs and docs/design/cluster.md#isr-and-high-watermark):

- A cluster state is written to disk before it is applied, so that a restarted broker never acts on an older one.
- The broker leads only in an epoch that was assigned to its incarnation and its log generation.

A deleted topic can be undeleted until it is purged. In the meantime its partitions are hidden
(docs/design/log.md#hidden-partitions). They have the same roles as visible ones, but no client request reaches them.
"""

import asyncio
import logging
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from strandline_broker.log.directory.startup import AssignedLog
from strandline_broker.log.log import DamageWatcher, Log
from strandline_broker.membership.leaving import is_retired, retirement_round
from strandline_broker.problems import PartitionId, Problems, Tier
from strandline_broker.replica.assignments import (
    AssignedPartition,
    Assignments,
    TopicAssignment,
    newest_state,
)
from strandline_broker.replica.compaction import prepare_follower_reset
from strandline_broker.replica.old_logs import LogPosition, OldLogs, Truncation, judge_truncation
from strandline_broker.replica.opening import LogOpener, OpenResult, UnopenedLogs, next_group, sort_by_urgency
from strandline_broker.replica.partition import Alignment, FlushMode, Partition, required_alignment
from strandline_broker.replica.promotion import Promotions
from strandline_broker.replica.purging import ReplicaPurger
from strandline_broker.replica.roles import Role, RoleFacts, choose_role, is_expected_to_lead
from strandline_broker.replica.table import PartitionTable
from strandline_broker.replica.write_waits import WriteWaits
from strandline_cluster.model import PartitionState, ReplicaRef
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS, SNAPSHOT_TOPICS
from strandline_cluster.partitions.transitions import effective_min_isr
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping

    from strandline_broker.log.config import LogConfig
    from strandline_broker.log.manager import LogManager
    from strandline_broker.replica.fetcher import Fetchers
    from strandline_broker.replica.former_copies import FormerCopies
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.stores.store import ClusterStore
    from strandline_cluster.views.cache import ClusterCache, TopicView
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)
# Deleting and undeleting each increment the topic epoch, so a visible topic with a lower epoch has never been hidden.
_UNDELETED_TOPIC_EPOCH = 2


@dataclass(slots=True)
class _Replica:
    """What the manager remembers about one local replica. Unlike a `Partition`, it survives the closing of the log."""

    overruled_epoch: int = -1
    """The leader epoch in which `ReplicaManager.overrule` cut this log, or -1. The replica has no role until a higher one.
    """
    unfit_epoch: int = -1
    """While the log is closed: the epoch in which this broker must not lead again, or -1."""
    reported_end: int | None = None
    """The log end that other brokers believe this replica to have, kept while the log is closed or has failed.

    When the log is opened again, a lower end shows that records were lost. None while the `Partition` knows the value.
    """
    lacks_reported_records: bool = False
    """Whether the log ends below an end offset that it had reported. It then stays out of service until a restart."""
    has_logged_idle: bool = False
    """Whether the reason for having no role has been logged since the replica last had one."""

    @property
    def restricts_roles(self) -> bool:
        """Whether this record would keep the replica from a role if the partition were assigned here again."""
        return self.overruled_epoch >= 0 or self.unfit_epoch >= 0 or self.lacks_reported_records

    def reported_end_or(self, default: int) -> int:
        """Return `reported_end`, or `default` if none is recorded."""
        return default if self.reported_end is None else self.reported_end


class _Closing(NamedTuple):
    """A log that is being closed."""

    log: Log
    led_epoch: int = -1
    """The epoch in which this broker must not lead again if the closing fails, or -1."""


class ReplicaManager:
    """Gives each local replica the role that the persisted cluster state assigns to it."""

    request_reconcile: Callable[[], None] | None = None
    """Schedules a call of `reconcile` although the view is unchanged."""
    on_created: Callable[[PartitionId], None] | None = None
    """Called when a replica starts with a new log, before it gets its role."""

    def __init__(
        self,
        *,
        broker_id: int,
        incarnation: str,
        resumable_incarnation: str | None,
        generation: int,
        view: ClusterView,
        logs: LogManager,
        problems: Problems,
        fetchers: Fetchers,
        clock: Clock,
        flush: FlushMode,
        attempts: Mapping[PartitionId, list[PartitionState]],
        former_copies: FormerCopies,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
        persist_view: Callable[[ClusterCache], Callable[[], None]],
        open_blocking: Callable[[Callable[[], object]], Awaitable[object]] | None = None,
        has_bucket: bool = False,
    ) -> None:
        """Create a manager without open partitions.

        `resumable_incarnation` is the previous incarnation if this process may continue to lead in its epochs, which
        requires a clean stop. Otherwise it is None. `attempts` are the ISR changes that the previous incarnation had
        sent to the store without learning their outcome (`replica.isr_keeper`).

        `run_blocking` runs disk jobs one at a time. `open_blocking` runs the jobs that open logs, and may run several at
        once. `persist_view` returns a job that writes the current cluster state to disk. With `has_bucket`, logs are
        tiered if their topic allows it.
        """
        self._broker_id = broker_id
        self._own_ref = ReplicaRef(broker_id, generation)
        self._incarnation = incarnation
        # After a clean stop, the last incarnation's leaderships may be resumed in the same epoch (ADR 0001).
        self._resumable_incarnation = resumable_incarnation
        self._has_bucket = has_bucket
        self._view, self._logs, self._fetchers = view, logs, fetchers
        self._clock, self._flush = clock, flush
        self._attempts, self._former_copies = attempts, former_copies
        self._run_blocking, self._persist_view = run_blocking, persist_view
        self._opener = LogOpener(logs, open_blocking or run_blocking, self._needs_tier)
        self._purger = ReplicaPurger(broker_id, view, logs, former_copies, run_blocking)
        self.problems = problems
        self.old_logs = OldLogs(self._own_ref, self.reconcile_soon)
        self.damage_watcher = DamageWatcher()
        self.promotions = Promotions(clock)
        self.write_waits = WriteWaits(clock)
        self.on_roles: Callable[[Collection[PartitionId]], None] = _ignore
        """Called with the partitions whose roles may have changed, so that coordinators can load or unload them."""
        self.on_store_update: Callable[[Collection[PartitionId]], None] = _ignore
        """Called when a partition has a change for the store. Set it before partitions are opened."""

        # Held during a pass, and by the other coroutines that close, truncate or reopen logs. No pass can therefore give a
        # partition a role while such a coroutine waits for the disk.
        self._reconciling = asyncio.Lock()
        self._opens_logs = True  # False during shutdown
        # The attempt to leave the cluster in which this broker has retired, or 0. See `retirement_round`.
        self._retired_round = 0
        # The assignments were derived from this version of the view (-1 before the first pass) and this `has_retired`.
        self._persisted_version = -1
        self._was_retired = False
        self._assignments = Assignments(broker_id, view, former_copies)
        # Every assigned partition has a record. `_forget_unassigned` drops the records of the others.
        self._replicas: dict[PartitionId, _Replica] = {}

        # Pending work, so that a pass need not scan all partitions. The dicts without values are ordered sets.
        self._closed: dict[PartitionId, None] = {}  # assigned, but not open
        self._unopened = UnopenedLogs()  # closed, because opening has failed
        self._due: dict[PartitionId, None] = {}  # "due": the role must be chosen again
        self._awaiting_disk: dict[PartitionId, Log] = {}  # leads once its file changes are done
        self._closing: dict[PartitionId, _Closing] = {}
        self._to_set_aside: dict[PartitionId, None] = {}  # moves to a `-diverged` directory
        self._inheriting: dict[PartitionId, None] = {}  # see `take_inheriting`

        self.table = PartitionTable(view, self._unopened)
        """The open partitions. A component that only looks up partitions gets the table instead of the manager."""

    # -- queries -------------------------------------------------------------------------------------------------------

    def take_inheriting(self) -> list[Partition]:
        """Return the led partitions that may have open transactions which no coordinator will end.

        Coordinators before format version 5 skipped a hidden partition when they ended a transaction, so the transaction
        stayed open there. A new leader of a topic that may have been hidden therefore *inherits* the open transactions
        (`Partition.inherited_transactions`), and the caller must resolve them. Partitions that have none left are dropped,
        and later calls do not return them.
        """
        # A leader reports no inherited transactions until it serves its log, so it must be checked again later.
        inheriting = {
            key: partition
            for key, partition in self.table.led(self._inheriting)
            if partition.alignment is Alignment.LOG or partition.inherited_transactions()
        }
        self._inheriting = dict.fromkeys(inheriting)
        return list(inheriting.values())

    def unusable(self) -> Iterator[PartitionId]:
        """Yield the partitions that this broker should lead, but whose logs it cannot open or has deleted."""
        keys = list(self._unopened)
        if self._former_copies:
            keys += [key for key in self._assignments if key in self._former_copies]
        for key in keys:
            state = newest_state(self._view, key)
            if state is not None and state.leader == self._broker_id:
                yield key

    def unusable_names(self) -> Iterator[tuple[str, int]]:
        """Yield the topic name and index of each `unusable` partition."""
        for topic_id, index in self.unusable():
            topic = self._view.topic_by_id(topic_id)
            if topic is not None:
                yield topic.topic_name, index

    @property
    def may_be_resumed(self) -> bool:
        """Whether the next incarnation may continue to lead in the current leader epochs after a clean stop.

        It may not if this broker has stepped down in a current epoch or has retired. The next incarnation would not know
        about that, and would lead a partition that it must not lead.
        """
        stepped_down = (
            any(replica.unfit_epoch >= 0 for replica in self._replicas.values())
            or any(closing.log.changes.error is not None for closing in self._closing.values())
            or any(partition.has_stepped_down for partition in self.table.open.values())
        )
        return not self.has_retired and not stepped_down

    def high_watermarks(self) -> dict[PartitionId, int]:
        """Return the high watermark of every open partition."""
        return {key: partition.high_watermark for key, partition in self.table.open.items()}

    def is_about_to_lead(self, key: str | bytes, index: int) -> bool:
        """Return whether the view names this broker as a partition's leader, and only the next pass is missing.

        A client may learn of an election before this broker has applied it. Its request can then be held briefly instead
        of being rejected. The result is False if the broker already leads, or if something keeps it from leading.
        """
        topic = self.table.topic_view(key)
        if topic is None:
            return False
        state = topic.partition(index)
        if state is None or state.leader != self._broker_id or self.has_retired:
            return False
        replica_key = (topic.topic_id, index)
        partition = self.table.open.get(replica_key)
        if partition is None:
            return self._opens_logs and replica_key not in self._unopened
        if partition.is_leader or partition.log.failed:
            return False
        return is_expected_to_lead(self._role_facts(replica_key, partition, state))

    # -- leaving the cluster -------------------------------------------------------------------------------------------

    @property
    def has_retired(self) -> bool:
        """Whether this broker accepts no more roles because it is leaving the cluster (`membership.leaving`)."""
        return is_retired(self._view.state, self._broker_id, self._retired_round)

    def stay_retired(self, leaving_round: int) -> None:
        """Restore the round in which the previous incarnation retired, or 0 if it did not."""
        if leaving_round != self._retired_round:
            self._retired_round = leaving_round
            # Forgetting the version makes the next pass derive all assignments again.
            self._persisted_version = -1

    def retirement_round(self) -> int:
        """Return the round in which this broker may retire, or 0 unless it is leaving and has no partitions left.

        A broker *retires* before it is removed from the cluster: it promises to accept no more roles. A *removal round*
        numbers one attempt to leave, so that a retirement from an earlier attempt does not count for a later one.
        """
        state = self._view.state
        if state is None or self._broker_id not in state.leaving or self.table.open or self.has_retired:
            return 0  # fast path for the common case
        return retirement_round(state, self._broker_id, self._view.partition_sets())

    async def retire(self) -> int:
        """Stop accepting roles if this broker may retire. Return the round, or 0 if it may not."""
        async with self._reconciling:
            leaving_round = self.retirement_round()
            if leaving_round:
                self._retired_round = leaving_round
            return leaving_round

    # -- old logs ------------------------------------------------------------------------------------------------------

    async def recreate_missing_logs(self) -> None:
        """Recreate the assigned logs whose directories have disappeared, so that they count as lost. Raises OSError.

        At startup, call this while the view still has the state that was saved on disk. Checkpoints from before format
        version 9 have only a topic's name, and in a newer state that name may belong to another topic.
        """
        if not self._logs.catalog.missing():
            return
        assigned = [
            AssignedLog(topic.topic_name, index, topic.topic_id)
            for topic in (*self._view.topics.values(), *self._view.hidden_topics.values())
            for index, _ in topic.partitions_on(self._broker_id)
        ]
        await self._run_blocking(partial(self._logs.directories.recreate_missing, assigned))

    async def _resume_lost_logs(self) -> None:
        """Let the replicas that have lost records take a role again, once that is safe. Raises OSError.

        It is safe when this broker has persisted a leader epoch in which the replica cannot be elected
        (`replica.old_logs`).
        """
        keys = [
            key
            for key, epoch in self.old_logs.disqualified().items()
            if self._assignments[key].state.leader_epoch >= epoch
        ]
        if not keys:
            return
        await self._run_blocking(partial(self._logs.checkpoints.forget_losses, keys))
        for key in keys:
            self.old_logs.forget(key)
            self._due[key] = None
        await self._apply_all_roles()

    def _check_candidate(self, key: PartitionId, partition: Partition, state: PartitionState) -> bool:
        """Return whether an elected replica may lead now. An unproven log is first compared with those of the ISR."""
        if partition.is_proven:
            return True
        if partition.is_leader and partition.leader_epoch == state.leader_epoch:
            return True  # it already leads in this epoch
        if state.leader_epoch == 0:
            return True  # no earlier leader has written anything
        if state.leader_incarnation != self._incarnation:
            return True  # a resumed epoch must not wait, because the store may be unavailable
        position = LogPosition(partition.log.last_epoch, partition.log.end_offset)
        return self.old_logs.check_candidate(key, state, position, self._clock.monotonic())

    def note_follower_log(
        self, partition: Partition, leader_epoch: int, follower: ReplicaRef, position: LogPosition
    ) -> None:
        """Record the end of a follower's log, from a fetch for a partition that this broker does not lead yet.

        An elected replica may be waiting to compare its log with those of the ISR (`replica.old_logs`). When the last
        member has reported, a pass is scheduled to decide whether the replica leads.
        """
        key = _key_of(partition)
        state = self._assignments[key].state
        if leader_epoch != state.leader_epoch:
            return
        can_decide = self.old_logs.note_position(key, state, follower, position)
        if can_decide:
            self._due[key] = None
            self.reconcile_soon()

    def guard_truncation(self, partition: Partition, offset: int, leader_high_watermark: int) -> bool:
        """Return whether a follower may truncate its log to `offset`, although that removes committed records.

        If it may not, this method also starts to resolve the conflict, as `judge_truncation` decides. Either the leader is
        disqualified, or the next pass moves this replica's log aside so that it can copy the leader's.
        """
        key = _key_of(partition)
        topic, index, state = self._assignments[key]
        slice_ = topic.partition_set(index)
        if slice_ is None or state.leader_epoch != partition.leader_epoch:
            return False  # the partition is about to get another role
        # Two settings permit an election that loses committed records. One is unclean leader election. The other is a
        # minimum ISR of one without fsync, where a sole member is elected even if a crash has cost it records.
        allows_loss = slice_.unclean_leader_election or (
            self._flush is FlushMode.REPLICATED and effective_min_isr(slice_.min_insync_replicas, state) == 1
        )
        verdict = judge_truncation(
            state, self._own_ref, allows_loss=allows_loss, leader_has_committed=leader_high_watermark > offset
        )
        if verdict is Truncation.ALLOW:
            return True
        logger.error(
            "%r: the leader lacks the committed offsets %d to %d",
            partition,
            offset,
            partition.high_watermark - 1,
        )
        if verdict is Truncation.DISQUALIFY_LEADER:
            self.old_logs.note_old_leader(key, state.leader_epoch)
            partition.request_store_update()
        else:
            self._to_set_aside[key] = None
            self.reconcile_soon()
        return False

    async def overrule(
        self, *, truncate: Collection[PartitionId], set_aside: Collection[PartitionId]
    ) -> None:
        """Give up the records that the repair of a rollback has rejected. Raises OSError, KafkaError.

        After the cluster state has been rolled back to an earlier version, a partition can have two histories. The repair
        chooses one, and passes the replicas that have records of the other to this method.

        The logs in `truncate` are durably cut at their high watermarks. Those in `set_aside` move to `-diverged`
        directories, and count as lost. All these replicas have no role until a higher leader epoch.
        """
        async with self._reconciling:
            partitions = {key: self.table.open[key] for key in truncate if key in self.table.open}
            for key, partition in partitions.items():
                self._replicas[key].overruled_epoch = self._assignments[key].state.leader_epoch
                self._fetchers.unfollow(partition)
                partition.step_down()
            self._notify_roles(partitions)
            for partition in partitions.values():
                partition.truncate_to(partition.high_watermark)
            for partition in partitions.values():
                await partition.log.changes.wait()
                if partition.log.failed:
                    raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, partition.log.failed)
            self._to_set_aside.update(dict.fromkeys(set_aside))
            await self._move_diverged_logs()
        self.reconcile_soon()

    async def _move_diverged_logs(self) -> None:
        """Close the logs in `_to_set_aside`, move each to a `-diverged` directory, and report the loss of its records."""
        keys = list(self._to_set_aside)
        self._close([key for key in keys if key in self.table.open])
        self._notify_roles(keys)
        await self._finish_closing()
        for key in keys:
            replica = self._replicas.get(key)
            if replica is not None:
                # The log now counts as lost, so the replica leaves the ISR before it gets a role. It no longer needs
                # `reported_end` and `unfit_epoch` to keep it from leading. `unfit_epoch` could even do harm, because it
                # may be an epoch of the rejected history.
                replica.reported_end = None
                replica.unfit_epoch = -1
            directory = await self._run_blocking(partial(self._logs.directories.move_diverged, *key))
            del self._to_set_aside[key]
            if directory is not None:
                what = f"records that the leader lacks; broker {self._broker_id} keeps them in {directory}"
                logger.error("lost %s", what)
                self.problems.record_loss(key, Tier.VOLUME, what)

    # -- reconciliation ------------------------------------------------------------------------------------------------

    async def reconcile(self) -> None:
        """Give every partition its role in the newest cluster state. Call this after every change of the view.

        Raises OSError if the cluster state cannot be persisted, in which case it is not applied.
        """
        async with self._reconciling:
            has_newer_state = True
            while has_newer_state:
                has_newer_state = await self._reconcile_once()

    @property
    def has_unsaved_state(self) -> bool:
        """Whether the view has changes that `reconcile` has not persisted."""
        return self._view.version != self._persisted_version

    @property
    def has_failed_deletions(self) -> bool:
        """Whether the last purge could not delete a log, or could not record that deletion."""
        return self._purger.needs_retry

    def reconcile_soon(self) -> None:
        """Schedule a call of `reconcile`."""
        if self.request_reconcile is not None:
            self.request_reconcile()

    def stop_opening_logs(self) -> None:
        """Stop opening logs before shutdown. Other brokers take over the partitions that are not open yet."""
        self._opens_logs = False

    def resign_deposed(self) -> None:
        """Stop leading partitions that have a later epoch, in a state that is not persisted or at another broker.

        Giving up leadership is safe without a record on disk. All other changes wait until the state is persisted.
        """
        deposed = []
        for key, partition in self.table.open.items():
            state = newest_state(self._view, key)
            if (
                partition.leadership is not None
                and state is not None
                and self._view.successors.redirect(*key, state).leader_epoch > partition.leader_epoch
            ):
                partition.step_down()  # `resign` alone would forget the ISR changes attempted in this epoch
                logger.info(
                    "%r stopped leading because epoch %d has ended", partition, partition.leader_epoch
                )
                deposed.append(key)
        self._notify_roles(deposed)

    def configure(self) -> None:
        """Apply the newest topic configurations to the logs, even if the cluster state cannot be persisted.

        The configurations determine what retention may delete, and the next start would apply the same values.
        """
        for topic in self._view.topics.values():
            served = self.table.by_key.get(topic.topic_id.bytes)
            if served is not None:
                served.configure(topic.config)

    async def purge(self) -> None:
        """Delete the logs that the newest cluster state no longer needs, even if that state cannot be persisted.

        A former replica is only closed until the store has confirmed its removal (`delete_former_replicas`).

        The next start may load an older state that still assigns a deleted replica here. `FormerCopies` covers that case.
        """
        async with self._reconciling:
            gone = self._purger.unneeded(self.table.open)
            if gone:
                self._close(gone)
                self._notify_roles(gone)
            await self._finish_closing()
            self._forget_unassigned()
            await self._purger.purge(self.table.open)

    async def delete_former_replicas(self, store: ClusterStore) -> None:
        """Delete the closed replicas whose removal the store confirms. No pass waits while the store is read."""
        if await self._purger.confirm_removals(store):
            await self.purge()

    async def _reconcile_once(self) -> bool:
        """Apply one cluster state. Return whether a newer state has arrived and needs another pass."""
        if self.has_unsaved_state:
            await self._persist_state()
        if self._to_set_aside:
            await self._move_diverged_logs()
        await self._apply_all_roles()
        await self._finish_closing()
        await self._resume_lost_logs()
        await self.recreate_missing_logs()
        queue = self._logs_to_open()
        while queue and self._opens_logs:
            group = next_group(queue)
            for result in await self._opener.open(group):
                self._handle_open_result(result)
            del queue[: len(group)]
            await self._apply_all_roles()
            if self.has_unsaved_state:
                return True  # each pass opens some logs, so frequent changes cannot starve them
        if self.has_unsaved_state:
            return True
        self._forget_unassigned()
        await self._purger.purge(self.table.open)
        return False

    async def _persist_state(self) -> None:
        """Persist the newest cluster state and derive this broker's assignments from it.

        Logs that are no longer assigned are closed, and changed partitions become due for a role change. If this broker
        starts a new replica of a partition that it once gave up, the record of the former copy is dropped first.
        """
        version = self._view.version
        has_retired = self.has_retired
        is_incremental = self._persisted_version >= 0 and has_retired == self._was_retired
        since_version = self._persisted_version if is_incremental else None
        by_name = self._assignments.find_changed(since_version, has_retired=has_retired)
        new_replicas = self._former_copies.ended(_partition_states(by_name.values()), self._own_ref)
        save = self._persist_view(self._view)

        def persist() -> None:
            save()
            self._former_copies.forget(new_replicas)

        await self._run_blocking(persist)
        # Apply the persisted state even if the view has changed, because frequent changes would otherwise prevent progress.
        self._persisted_version, self._was_retired = version, has_retired
        to_close: list[PartitionId] = []
        for name, assignment in by_name.items():
            change = self._assignments.replace(name, assignment, reevaluate_all=bool(new_replicas))
            to_close.extend(change.removed)
            for key in change.changed:
                if key not in self._replicas:
                    self._replicas[key] = _Replica()
                self._due[key] = None
                if key not in self.table.open:
                    self._closed[key] = None
                elif self.table.open[key].hidden != assignment.partitions[key].topic.deleting:
                    to_close.append(key)  # a deletion or undeletion moves the log to another directory
        self._close(to_close)
        self._due.update(dict.fromkeys(to_close))

    def _logs_to_open(self) -> list[AssignedPartition]:
        """Return the partitions whose logs are to be opened now, the most urgent ones first."""
        now = self._clock.monotonic()
        closed = [self._assignments[key] for key in self._closed if not self._unopened.waits(key, now)]
        return sort_by_urgency(closed, self._broker_id)

    async def _apply_all_roles(self) -> None:
        """Apply the roles that are due, including those that must first wait for their log's file changes."""
        self._apply_due_roles()
        while self._awaiting_disk:
            key, log = next(iter(self._awaiting_disk.items()))
            await log.changes.wait()
            del self._awaiting_disk[key]
            self._due[key] = None
            self._apply_due_roles()

    def _apply_due_roles(self) -> None:
        """Give each partition in `_due` its role from the persisted cluster state, and notify `on_roles`."""
        due, self._due = self._due, {}
        for key in due:
            partition = self.table.open.get(key)
            if partition is None or key not in self._assignments:
                continue  # `_add_partition` marks it as due again
            topic, index, state = self._assignments[key]
            if self._has_epoch_ended(topic, index, state):
                self._due[key] = None  # the next pass applies the newer epoch
            else:
                self._apply(partition, topic, index, state)
        self._notify_roles(due)

    def _has_epoch_ended(self, topic: TopicView, index: int, state: PartitionState) -> bool:
        """Return whether the view already has a later leader epoch than this persisted state."""
        newest_topic = self._view.visible_or_hidden(topic.topic_id)
        if newest_topic is None or newest_topic is topic:
            return False
        newest_state = newest_topic.partition(index)
        return newest_state is not None and newest_state.leader_epoch > state.leader_epoch

    def _notify_roles(self, keys: Collection[PartitionId]) -> None:
        self.table.count_followers(keys)
        self.on_roles(keys)

    def _handle_open_result(self, result: OpenResult) -> None:
        """Add the partition of a log that was opened, or schedule a retry."""
        topic, index = result.topic, result.partition
        key = (topic.topic_id, index)
        if isinstance(result.outcome, Exception):
            error = result.outcome
            delay_s = self._unopened.record_failure(key, str(error), self._clock.monotonic())
            logger.error(
                "cannot open the log of %s-%d, retrying in %d s: %s", topic.topic_name, index, delay_s, error
            )
            return
        log = result.outcome
        if key in self._unopened or result.was_offline:
            logger.info("opened %s after a retry; it ends at %d", log.directory, log.end_offset)
        self._unopened.discard(key)
        # The log of a hidden partition is created when it is opened.
        is_new = result.was_created or (topic.deleting and log.end_offset == 0)
        if is_new and self.on_created is not None:
            self.on_created(key)
        self._add_partition(topic, index, log)

    def _add_partition(self, topic: TopicView, index: int, log: Log) -> None:
        """Create the partition of an opened log, check the log for lost records, and mark the partition as due."""
        key = (topic.topic_id, index)
        replica = self._replicas[key]
        high_watermark = self._logs.catalog.high_watermark(key)
        partition = Partition(
            topic.topic_name,
            topic.topic_id.bytes,
            index,
            log,
            self._flush,
            high_watermark,
            hidden=topic.deleting,
            unfit_epoch=replica.unfit_epoch,
            on_store_update=partial(self.on_store_update, (key,)),
            waits=self.write_waits,
        )
        reported_end = replica.reported_end_or(0)
        # The open partition tracks both values from now on.
        replica.unfit_epoch = -1
        replica.reported_end = None
        if self._logs.catalog.is_lost(key):
            self.old_logs.note_lost(key)
        elif log.end_offset < reported_end and self._is_shared(key):
            replica.lacks_reported_records = True
            log.fail(f"ends at {log.end_offset}, below {reported_end}")
        self.table.add(key, partition)
        self._watch_damage(log)
        self._closed.pop(key, None)
        self._due[key] = None

    def _watch_damage(self, log: Log) -> None:
        """Connect an opened log to the watcher that repairs damage, and report the damage that is already known."""
        log.watcher = self.damage_watcher
        if log.damage:
            log.watcher.damage_changed(log)  # recovery has found it
        else:
            log.report_replay_gaps()

    def _apply(self, partition: Partition, topic: TopicView, index: int, state: PartitionState) -> None:
        """Make an open partition reachable, configure it, and give it its role in `state`."""
        served = self.table.publish(partition)
        served.configure(topic.config)
        config = served.log_config
        if partition.log.config is not config:
            partition.log.config = config
        if partition.tier is None and self._needs_tier(topic.topic_name, config):
            _start_tiering(partition)

        key = (topic.topic_id, index)
        role = choose_role(self._role_facts(key, partition, state))
        if role is Role.OVERRULED:
            return
        self._replicas[key].overruled_epoch = -1
        match role:
            case Role.STALE_STATE:
                reason = f"the cluster state is older than its log: epoch {state.leader_epoch}"
                self._log_idle_once(key, partition, reason)
            case Role.OUT_OF_SERVICE:
                partition.resign(state.leader, state.leader_epoch)
            case Role.LOST_LOG:
                self._log_idle_once(
                    key, partition, "its log has lost records, so it must first leave the ISR"
                )
            case Role.DELETED_REPLICA:
                self._fetchers.unfollow(partition)
                partition.resign(-1, partition.leader_epoch)
                reason = "the cluster state relies on a deleted replica and may come from an old backup"
                self._log_idle_once(key, partition, reason)
            case Role.FOLLOWER:
                self.old_logs.forget(key)
                self._follow(key, partition, state)
            case Role.LEADER:
                self._lead_if_proven(partition, topic, index, state)

    def _role_facts(self, key: PartitionId, partition: Partition, state: PartitionState) -> RoleFacts:
        replica = self._replicas[key]
        return RoleFacts(
            state_epoch=state.leader_epoch,
            local_epoch=max(partition.leader_epoch, partition.log.last_epoch),
            overruled_epoch=replica.overruled_epoch,
            lacks_reported_records=replica.lacks_reported_records,
            is_log_lost=self.old_logs.is_lost(key),
            is_named_leader=state.leader == self._broker_id,
            was_deleted=key in self._former_copies,
            is_elected=self._may_lead(state),
            has_stepped_down=not partition.may_lead_in(state.leader_epoch),
        )

    def _lead_if_proven(
        self, partition: Partition, topic: TopicView, index: int, state: PartitionState
    ) -> None:
        """Let an elected replica lead, or leave it idle while its log is compared with those of the ISR."""
        key = (topic.topic_id, index)
        has_passed = self._check_candidate(key, partition, state)
        if has_passed:
            self.old_logs.forget(key)
            self._lead(partition, topic, index, state)
        else:
            self._fetchers.unfollow(partition)
            partition.resign(-1, state.leader_epoch)

    def _needs_tier(self, topic: str, config: LogConfig) -> bool:
        """Return whether a log must be connected to the bucket."""
        return self._has_bucket and config.tierable and topic not in INTERNAL_TOPICS

    def _lead(self, partition: Partition, topic: TopicView, index: int, state: PartitionState) -> None:
        """Make a replica the leader in the epoch of `state`, or apply a newer state of the epoch in which it leads.

        A new leader may have to append at once, which is impossible while a thread is changing the log's files. The
        partition then stays idle in `_awaiting_disk`, and `_apply_all_roles` tries again when the change is complete.
        """
        slice_ = topic.partition_set(index)
        assert slice_ is not None, "the state came from this topic"
        self._fetchers.unfollow(partition)
        key = (topic.topic_id, index)
        self._replicas[key].has_logged_idle = False
        is_new_epoch = not partition.is_leader or partition.leader_epoch != state.leader_epoch
        alignment = required_alignment(
            state,
            has_bucket=self._has_bucket,
            may_have_uploads=partition.tier is not None or topic.topic_name not in INTERNAL_TOPICS,
            has_group_offsets=topic.topic_name in SNAPSHOT_TOPICS,
        )
        if is_new_epoch and alignment is not Alignment.LOG and not partition.log.changes.blocks_appends:
            prepare_follower_reset(partition.log)
        if is_new_epoch and partition.log.changes.blocks_appends:
            partition.resign(-1, partition.leader_epoch)
            self._awaiting_disk[key] = partition.log
            return
        # Attempts from before a clean restart may have been stored since, so they apply until they are superseded.
        attempts = [
            attempt
            for attempt in self._attempts.get(key, ())
            if attempt.leader_epoch == state.leader_epoch and attempt.partition_epoch > state.partition_epoch
        ]
        min_isr = effective_min_isr(slice_.min_insync_replicas, state)
        partition.lead(self._own_ref, state, min_isr, self._clock.monotonic(), attempts, alignment)
        if is_new_epoch and _may_have_been_hidden(topic):
            partition.inherit_transactions()
            self._inheriting[key] = None
        if partition.log.config.mirror_promoted:
            self.promotions.note_leader(partition)

    def _follow(self, key: PartitionId, partition: Partition, state: PartitionState) -> None:
        """Follow the partition's leader, or leave the partition idle if no other broker leads it."""
        # A leader that waits for a new epoch neither leads nor follows, so it must not serve consumers.
        leader_id = state.leader if state.leader != self._broker_id else -1
        has_changed = leader_id != partition.leader_id or state.leader_epoch != partition.leader_epoch
        if partition.is_leader or has_changed:
            partition.resign(leader_id, state.leader_epoch)
        if leader_id == -1:
            self._fetchers.unfollow(partition)
            if state.leader == self._broker_id:
                self._log_idle_once(
                    key,
                    partition,
                    f"waiting for a new leader epoch, because this incarnation may not lead in {state.leader_epoch}",
                )
            return
        self._replicas[key].has_logged_idle = False
        # A replica outside the ISR must catch up before it can be elected, so its log needs no other check. Only a view
        # from the store shows that reliably. A view that was loaded from disk may come from the same backup as the log.
        if self._own_ref not in state.isr and self._view.fresh_since is not None:
            partition.note_outside_isr()
            partition.wake_consumers()  # they must return to the leader
        self._fetchers.follow(partition, state.leader, state.leader_epoch)
        self._fetchers.set_moving(partition, is_moving=bool(state.removing))

    def _log_idle_once(self, key: PartitionId, partition: Partition, reason: str) -> None:
        replica = self._replicas[key]
        if not replica.has_logged_idle:
            replica.has_logged_idle = True
            logger.info("%r is neither leading nor following: %s", partition, reason)

    def _may_lead(self, state: PartitionState) -> bool:
        """Return whether `state` elects this very process, with the log generation that its volume has now."""
        return (
            state.leader == self._broker_id
            and state.leader_incarnation in (self._incarnation, self._resumable_incarnation)
            and self._own_ref in state.isr
        )

    def _close(self, keys: Iterable[PartitionId]) -> None:
        """Stop serving partitions and start closing their logs, which stay on disk. Assigned ones are reopened later."""
        for key in keys:
            self._unopened.discard(key)
            self.old_logs.forget(key)
            self._closed.pop(key, None)
            replica = self._replicas[key]
            replica.unfit_epoch = -1
            partition = self.table.open.get(key)
            if partition is None:
                replica.reported_end = None
            else:
                self._close_partition(key, replica, partition)

    def _close_partition(self, key: PartitionId, replica: _Replica, partition: Partition) -> None:
        """Start closing one log. If it is still assigned, record what its next `Partition` must know."""
        leadership = partition.leadership
        reported_end = replica.reported_end_or(partition.replicated_end)
        replica.reported_end = None
        self._fetchers.unfollow(partition)
        partition.resign(-1, partition.leader_epoch)
        self.table.remove(key)
        is_clean = self._logs.set_aside(key, partition.high_watermark)
        self._closing[key] = _Closing(partition.log)
        if key not in self._assignments:
            return
        self._closed[key] = None
        replica.reported_end = reported_end
        # Decide whether the reopened partition may lead in the same epoch. It must not if ISR changes are in flight,
        # because it would forget them, or if the log has failed, because it may lack records that followers have copied.
        # If closing can still fail, `_finish_closing` decides.
        if leadership is not None and (leadership.attempts or not is_clean):
            replica.unfit_epoch = leadership.epoch
        elif partition.has_stepped_down:
            replica.unfit_epoch = partition.unfit_epoch
        elif leadership is not None:
            self._closing[key] = _Closing(partition.log, leadership.epoch)

    async def _finish_closing(self) -> None:
        """Wait until the closed logs are synced, so that their directories may be reopened, renamed or deleted."""
        for key, (log, led_epoch) in tuple(self._closing.items()):
            while log.changes.pending:
                await log.changes.wait()
            del self._closing[key]
            if log.changes.error is not None and led_epoch >= 0:
                self._replicas[key].unfit_epoch = led_epoch

    async def open_unopened(self) -> None:
        """Retry opening the logs that are due, and retry failed deletions. Raises OSError as `reconcile` does."""
        if self._unopened.any_due(self._clock.monotonic()) or self.has_failed_deletions:
            await self.reconcile()

    def lost(self) -> Partition | None:
        """Return a visible or hidden partition for which `has_lost` holds, if there is one."""
        return next(filter(self.has_lost, self.table.failed()), None)

    async def revive(self, partition: Partition, now_ms: int) -> bool:
        """Try to return a partition to service after a disk error, by truncating its log to the part that was synced.

        A leader steps down (`IsrKeeper`) if followers or consumers may have the truncated records. They then detect the
        truncation in the next epoch.

        Returns False if other brokers rely on the truncated records. The log then stays out of service until the broker
        restarts with a new log generation. True means only that no restart is needed. If the disk still fails, the log
        remains failed, and the caller may try again.
        """
        # The lock prevents role changes. Records appended in a new role would be truncated even if acknowledged.
        async with self._reconciling:
            if self.table.partition_of(partition.log) is not partition:
                return True  # closed while this waited
            may_serve = await self._reopen(partition, now_ms)
        if not partition.log.failed:
            await self.reconcile()
        return may_serve

    async def _reopen(self, partition: Partition, now_ms: int) -> bool:
        """Reopen a failed log. Return False if it lacks reported records, and True if it works or may be retried."""
        key = _key_of(partition)
        replica = self._replicas[key]
        self._due[key] = None
        self._fetchers.unfollow(partition)
        partition.suspend_for_recovery()
        # Keep the offset from before the first attempt, because each attempt may shorten the log.
        reported_end = replica.reported_end_or(partition.replicated_end)
        replica.reported_end = reported_end
        if replica.lacks_reported_records or self.has_lost(partition):
            replica.lacks_reported_records = True
            return False
        try:
            await self._run_blocking(lambda: partition.log.reopen(now_ms))
        except KafkaError as error:
            logger.warning("%r stays out of service: %s", partition, error)
            return True
        if partition.log.end_offset < reported_end and self._is_shared(key):
            replica.lacks_reported_records = True
            partition.log.fail(f"ends at {partition.log.end_offset}, below {reported_end}")
            return False
        replica.reported_end = None
        partition.note_truncated()
        self._watch_damage(partition.log)
        logger.info("%r is back in service, its log ends at %d", partition, partition.log.end_offset)
        return True

    def step_down_and_truncate(self, partition: Partition, offset: int) -> None:
        """Give up a leadership and the uncommitted records from `offset` on. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
        partition.step_down()
        self._notify_roles([_key_of(partition)])
        partition.truncate_to(offset)

    async def discard(self, partition: Partition, leave_isr: Callable[[], Awaitable[bool]]) -> bool:
        """Empty a replica's log so that it is copied again, and return whether that happened. Raises KafkaError, OSError.

        `replica.repair` uses this for damage that cannot be repaired in place. `leave_isr` must first remove the replica
        from the ISR, because other brokers rely on its records until then. If that returns False, the log is kept.
        """
        key = _key_of(partition)
        # The lock keeps the replica from following in the new epoch, and from rejoining the ISR, with its old log.
        async with self._reconciling:
            if self.table.open.get(key) is not partition:
                return False
            has_left_isr = await leave_isr()
            if not has_left_isr:
                return False
            self._fetchers.unfollow(partition)
            if partition.is_leader:
                partition.step_down()
            self._due[key] = None
            self._notify_roles([key])
            partition.start_over(partition.log_start_offset)
        await self.reconcile()
        return True

    def sync_failed(self, log: Log) -> bool:
        """Fail the pending appends of a log whose sync failed. Return whether other brokers rely on the lost records."""
        partition = self.table.partition_of(log)
        if partition is None:
            return False
        partition.sync_failed()
        return self.has_lost(partition)

    def has_lost(self, partition: Partition) -> bool:
        """Return whether reopening a failed log would truncate records that this broker has reported to other brokers."""
        key = _key_of(partition)
        if not partition.log.failed:
            return False
        reported_end = partition.replicated_end
        replica = self._replicas.get(key)
        if replica is not None and replica.reported_end is not None:
            reported_end = replica.reported_end
        return partition.log.synced_end < reported_end and self._is_shared(key)

    def _is_shared(self, key: PartitionId) -> bool:
        """Return whether the newest known state has other replicas of this partition."""
        state = newest_state(self._view, key)
        return state is not None and len(state.replicas) > 1

    def _forget_unassigned(self) -> None:
        """Drop the records of partitions that are no longer assigned here.

        A record that restricts the replica's roles stays until its topic is purged. The PartitionSet may only be absent
        for a while, and return with the same leader epoch.
        """
        if len(self._replicas) == len(self._assignments):
            return
        for key, replica in tuple(self._replicas.items()):
            if key in self._assignments:
                continue
            topic_id, _ = key
            if topic_id in self._view.purged_ids or not replica.restricts_roles:
                del self._replicas[key]
                self._inheriting.pop(key, None)


def _partition_states(
    assignments: Iterable[TopicAssignment],
) -> Iterator[tuple[PartitionId, PartitionState]]:
    for assignment in assignments:
        for key, assigned in assignment.partitions.items():
            yield key, assigned.state


def _may_have_been_hidden(topic: TopicView) -> bool:
    """Return whether a topic is hidden now, or has changed often enough to have been deleted and undeleted."""
    if topic.topic_name in INTERNAL_TOPICS:
        return False
    return topic.deleting or topic.slices[0].topic_epoch >= _UNDELETED_TOPIC_EPOCH


def _key_of(partition: Partition) -> PartitionId:
    return UUID(bytes=partition.topic_id), partition.index


def _start_tiering(partition: Partition) -> None:
    try:
        partition.start_tiering()
    except KafkaError as error:
        # The log has failed. Tiering is retried when the log returns to service.
        logger.error("%r is not tiered yet: %s", partition, error)


def _ignore(_: object) -> None:
    """Do nothing. This is the default callback."""
