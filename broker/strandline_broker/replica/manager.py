"""Reconciles the partitions of this broker with the cluster store.

The manager is level-triggered. `reconcile` compares the view with the open partitions and makes each of them a leader, a
follower (`Fetchers`) or idle. Topics and leadership come only from the view; the manager never elects a leader.

A cluster state is persisted before it is applied, and a partition is led only in an epoch that was assigned to this
incarnation and log generation (design sections 3.3 and 3.4). Data is deleted only when `ClusterState` lists the topic id
as purged, or when a PartitionSet shows that other brokers have taken over the partition (`replica.former_copies`). If a
PartitionSet is merely absent, its logs stay on disk as strays.

Hidden partitions (design section 6.3) have the same roles as visible ones. They are missing from `by_key`, `find`,
`partition` and iteration, so no client request reaches them.

A log that cannot be opened does not affect other logs. Its partition returns KAFKA_STORAGE_ERROR, and `UnopenedLogs`
schedules the retries. A log that may be older than the cluster state assumes must pass the checks of `replica.old_logs`.
"""

from __future__ import annotations

import asyncio
import logging
import operator
from collections import Counter
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias, cast
from uuid import UUID

from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import DamageWatcher
from strandline_broker.log.manager import NewLog
from strandline_broker.log.names import hidden_log_key
from strandline_broker.membership.leaving import is_retired, retirement_round
from strandline_broker.problems import Tier
from strandline_broker.replica.compaction import prepare_adoption
from strandline_broker.replica.former_copies import may_delete
from strandline_broker.replica.old_logs import LogPosition, OldLogs, Truncation, judge_truncation
from strandline_broker.replica.partition import FlushMode, Partition, Recovery, recovery_of
from strandline_broker.replica.promotion import Promotions
from strandline_broker.seams.threads import quick_switches
from strandline_cluster.formats import FORMAT_5
from strandline_cluster.internal_topics import INTERNAL_TOPICS, SNAPSHOT_TOPICS
from strandline_cluster.model import CLUSTER_STATE, ReplicaRef, format_partitions
from strandline_cluster.transitions import effective_min_isr

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping

    from strandline_broker.log.checkpoints import TopicPartition
    from strandline_broker.log.log import Log
    from strandline_broker.log.manager import LogManager
    from strandline_broker.replica.fetcher import Fetchers
    from strandline_broker.replica.former_copies import FormerCopies
    from strandline_broker.replica.isr_keeper import TopicIdPartition
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.cache import ClusterCache, TopicView
    from strandline_cluster.model import PartitionState
    from strandline_cluster.view import ClusterView

logger = logging.getLogger(__name__)
_LOGS_PER_PASS = 64
_INTERNAL_LOGS_PER_PASS = 2
# Deleting and undeleting each increment the topic epoch, so a visible topic with a lower epoch has never been hidden.
_UNDELETED_TOPIC_EPOCH = 2


class TopicReplicas:
    """The local replicas and the configuration of one topic."""

    __slots__ = ("config", "internal", "log_config", "name", "partitions", "topic_id")

    def __init__(self, name: str, topic_id: UUID) -> None:
        self.name = name
        self.internal = name in INTERNAL_TOPICS
        self.topic_id = topic_id
        self.config: dict[str, str] | None = None
        self.log_config = LogConfig()
        self.partitions: dict[int, Partition] = {}


# A topic, a partition index and the partition's state.
_Wanted: TypeAlias = "tuple[TopicView, int, PartitionState]"


class ReplicaManager:
    """Opens, promotes, demotes and purges the partitions that have a replica here."""

    request_reconcile: Callable[[], None] | None = None
    """Schedules a call of `reconcile` although the view is unchanged."""
    on_created: Callable[[TopicIdPartition], None] | None = None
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
        fetchers: Fetchers,
        clock: Clock,
        flush: FlushMode,
        attempts: Mapping[TopicIdPartition, list[PartitionState]],
        former_copies: FormerCopies,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
        persist_view: Callable[[ClusterCache], Callable[[], None]],
        open_blocking: Callable[[Callable[[], object]], Awaitable[object]] | None = None,
        has_bucket: bool = False,
    ) -> None:
        """Create a manager without open partitions. `attempts` are the ISR changes persisted before the last stop.

        `run_blocking` runs jobs one at a time, and `open_blocking` may run several at once. `persist_view` returns a job
        that persists the current cluster state. With `has_bucket`, logs are tiered if their topic allows it.
        """
        self._broker_id, self._has_bucket = broker_id, has_bucket
        # After a clean stop, the last incarnation's leaderships may be resumed in the same epoch (ADR 0001).
        self._incarnation, self._resumable_incarnation = incarnation, resumable_incarnation
        self._own_ref = ReplicaRef(broker_id, generation)
        self._view, self._logs, self.problems = view, logs, logs.problems
        self._fetchers, self._clock, self._flush = fetchers, clock, flush
        self._attempts, self._former_copies = attempts, former_copies
        self.old_logs = OldLogs(self._own_ref, self.reconcile_soon)
        self._to_set_aside: dict[TopicIdPartition, None] = {}
        self._overruled_epochs: dict[TopicIdPartition, int] = {}
        self._run_blocking, self._open_blocking = run_blocking, open_blocking or run_blocking
        self._persist_view = persist_view
        self._persisted_version = -1
        # The partitions that the persisted cluster state assigns to this broker, and those of them that are not open.
        self._wanted: dict[TopicIdPartition, _Wanted] = {}
        self._closed: dict[TopicIdPartition, None] = {}
        self.by_key: dict[str | bytes, TopicReplicas] = {}
        self._hidden: dict[str | bytes, TopicReplicas] = {}
        self.on_roles: Callable[[Collection[TopicIdPartition]], None] = _ignore
        """Called with the partitions whose roles may have changed, so that coordinators can load or unload them."""
        self.on_recovered: Callable[[Collection[TopicIdPartition]], None] = _ignore
        """Called when a partition has a change for the store. Set it before partitions are opened."""
        self.damage_watcher, self.promotions = DamageWatcher(), Promotions(clock)
        self._partition_of: dict[Log, Partition] = {}
        # How many partitions each broker replicates from this one, and the replica lists included in that count.
        self._followed_by: Counter[int] = Counter()
        self._counted: dict[TopicIdPartition, tuple[int, ...]] = {}
        self._waiting: set[tuple[bytes, int]] = set()
        self._open: dict[tuple[UUID, int], Partition] = {}
        # The assigned partitions by topic name, and the partitions whose roles must be re-evaluated.
        self._assignments: dict[str, _Assignment] = {}
        self._due: dict[TopicIdPartition, None] = {}
        self._opens_logs = True
        self._unopened = UnopenedLogs()
        # For failed logs: the end offset that this broker had reported, and the logs that now end below it.
        self._reported_ends: dict[TopicIdPartition, int] = {}
        self._lost: set[TopicIdPartition] = set()
        self._reconciling = asyncio.Lock()
        self._has_purged = True
        self._retired = 0
        self._scope = _Scope(has_retired=False, serves_hidden=False)
        # For partitions that are closed only to rename their logs: the epoch in which this broker must not lead again.
        self._unfit_epochs: dict[TopicIdPartition, int] = {}
        self._inheriting: dict[TopicIdPartition, None] = {}
        self._closing: dict[TopicIdPartition, _Closing] = {}
        self._awaiting_disk: dict[TopicIdPartition, Log] = {}

    # -- lookups -------------------------------------------------------------------------------------------------------

    def __iter__(self) -> Iterator[Partition]:
        for key, topic in self.by_key.items():
            if isinstance(key, str):
                yield from topic.partitions.values()

    def partition(self, key: str | bytes, index: int) -> Partition:
        """Return a partition that has a replica here. Raises the KafkaError from `absence_error`."""
        topic = self.by_key.get(key)
        partition = topic.partitions.get(index) if topic is not None else None
        if partition is None:
            raise self.absence_error(key, index)
        return partition

    def find(self, key: str | bytes, index: int) -> Partition | None:
        """Return a partition that is open here, by the topic's name or id."""
        topic = self.by_key.get(key)
        return topic.partitions.get(index) if topic is not None else None

    def find_for_broker(self, key: str | bytes, index: int) -> Partition | None:
        """Return a partition for another broker's request: like `find`, but a topic id also finds hidden partitions."""
        topic = self.by_key.get(key) or self._hidden.get(key)
        return topic.partitions.get(index) if topic is not None else None

    @property
    def hidden_count(self) -> int:
        """Number of hidden partitions that are open here."""
        return sum(len(topic.partitions) for topic in self._hidden.values())

    def take_inheriting(self) -> list[Partition]:
        """Return the partitions that may have `Partition.inherited_transactions`, and stop tracking those without any."""
        found = {
            key: partition
            for key, partition in self.led(self._inheriting)
            if partition.recovery is Recovery.LOG or partition.inherited_transactions()
        }
        self._inheriting = dict.fromkeys(found)
        return list(found.values())

    def led(
        self, keys: Iterable[TopicIdPartition] | None = None
    ) -> Iterator[tuple[TopicIdPartition, Partition]]:
        """Yield the partitions that this broker leads or must step down from, optionally restricted to `keys`."""
        for key in self._open if keys is None else keys:
            partition = self._open.get(key)
            if partition is not None and (partition.leadership is not None or partition.unfit_epoch >= 0):
                yield key, partition

    def unusable(self) -> Iterator[TopicIdPartition]:
        """Yield the partitions that this broker should lead, but whose logs it cannot open or has deleted."""
        given_up = [key for key in self._wanted if key in self._former_copies] if self._former_copies else ()
        for key in (*self._unopened, *given_up):
            state = self._newest_state(key)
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
        """Whether the next incarnation may resume the current leader epochs after a clean stop.

        It may not if this broker has stepped down in a current epoch or has retired, because it would not remember that.
        """
        stepped_down = (
            self._unfit_epochs
            or any(log.changes.error is not None for log, _ in self._closing.values())
            or any(partition.has_stepped_down for partition in self._open.values())
        )
        return not self.has_retired and not stepped_down

    def followed_by(self, broker_id: int) -> int:
        """Return how many partitions `broker_id` replicates from this broker."""
        return self._followed_by[broker_id]

    def _count_followers(self, keys: Iterable[TopicIdPartition]) -> None:
        """Update the `followed_by` counts for these partitions."""
        for key in keys:
            partition = self._open.get(key)
            leadership = partition.leadership if partition is not None else None
            replicas = leadership.state.replicas if leadership is not None else ()
            if replicas == self._counted.get(key, ()):
                continue
            for broker_id in self._counted.pop(key, ()):
                self._followed_by[broker_id] -= 1
            for broker_id in replicas:
                self._followed_by[broker_id] += 1
            if replicas:
                self._counted[key] = replicas

    def partition_of(self, log: Log) -> Partition | None:
        """Return the partition that owns `log`."""
        return self._partition_of.get(log)

    def high_watermark_of(self, log: Log) -> int:
        """Return the high watermark of the partition that owns `log`, or the log start offset if there is none."""
        partition = self._partition_of.get(log)
        return partition.high_watermark if partition is not None else log.start_offset

    def high_watermarks(self) -> dict[tuple[str, int], int]:
        """Return the high watermark of every open partition, keyed as in the checkpoint file."""
        return {_log_key(partition): partition.high_watermark for partition in self._open.values()}

    def absence_error(self, key: str | bytes, index: int) -> KafkaError:
        """Return the error for a partition that is not open here: unknown, elsewhere, or not usable."""
        topic = self._topic_view(key)
        if topic is None:
            by_name = isinstance(key, str)
            return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if by_name else ErrorCode.UNKNOWN_TOPIC_ID)
        if topic.partition(index) is None:
            return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        if (topic.topic_id, index) in self._unopened:
            return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "the log of this partition could not be opened")
        return KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)

    def is_about_to_lead(self, key: str | bytes, index: int) -> bool:
        """Return whether this broker is about to lead a partition according to the newest cluster state."""
        topic = self._topic_view(key)
        state = topic.partition(index) if topic is not None else None
        if topic is None or state is None or state.leader != self._broker_id or self.has_retired:
            return False
        partition = self._open.get((topic.topic_id, index))
        if partition is None:
            return self._opens_logs and (topic.topic_id, index) not in self._unopened
        return not (
            partition.is_leader
            or partition.log.failed
            or not partition.may_lead_in(state.leader_epoch)
            or (topic.topic_id, index) in self._lost
            or self.old_logs.is_lost((topic.topic_id, index))
            or (topic.topic_id, index) in self._former_copies
        )

    def may_be_new(self, key: str | bytes, index: int) -> bool:
        """Return whether a partition may be so new that other brokers know it before this one does.

        A topic name can be reused at any time, but a topic id cannot.
        """
        topic = self._topic_view(key)
        if topic is not None:
            return index >= topic.partition_count
        return isinstance(key, str) or not self._view.is_deleted(UUID(bytes=key))

    def current_leader(self, key: str | bytes, index: int) -> tuple[int, int] | None:
        """Return (leader id, leader epoch) from the cluster state, for the leader hint of KIP-951."""
        topic = self._topic_view(key)
        state = topic.partition(index) if topic is not None else None
        return (state.leader, state.leader_epoch) if state is not None else None

    def _topic_view(self, key: str | bytes) -> TopicView | None:
        return (
            self._view.topic_by_name(key) if isinstance(key, str) else self._view.topic_by_id(UUID(bytes=key))
        )

    def _newest_state(self, key: TopicIdPartition) -> PartitionState | None:
        topic = self._view.visible_or_hidden(key[0])
        return topic.partition(key[1]) if topic is not None else None

    # -- leaving the cluster -------------------------------------------------------------------------------------------

    @property
    def has_retired(self) -> bool:
        """Whether this broker accepts no more roles because it is leaving the cluster (`membership.leaving`)."""
        return is_retired(self._view.state, self._broker_id, self._retired)

    def stay_retired(self, leaving_round: int) -> None:
        """Restore the round in which the previous incarnation retired, or 0 if it did not."""
        if leaving_round != self._retired:
            self._retired = leaving_round
            self._persisted_version = -1  # forces a full re-evaluation

    def retirement_round(self) -> int:
        """Return the round in which this broker may retire, or 0 unless it is leaving and has no partitions left."""
        state = self._view.state
        if state is None or self._broker_id not in state.leaving or self._open or self.has_retired:
            return 0  # fast path for the common case
        return retirement_round(state, self._broker_id, self._view.partition_sets())

    async def retire(self) -> int:
        """Stop accepting roles if this broker may retire. Return the round, or 0 if it may not."""
        async with self._reconciling:
            if leaving_round := self.retirement_round():
                self._retired = leaving_round
            return leaving_round

    # -- old logs ------------------------------------------------------------------------------------------------------

    async def recreate_missing_logs(self) -> None:
        """Treat the missing logs that the view assigns to this broker as lost. Raises OSError.

        Call it while the view has the saved state, because a missing log is known only by its name, which may be reused.
        """
        if not self._logs.missing:
            return
        topic_ids = {
            _assigned_log_key(topic, index): topic.topic_id
            for topic in (*self._view.topics.values(), *self._view.hidden_topics.values())
            for index, _ in topic.partitions_on(self._broker_id)
        }
        await self._run_blocking(partial(self._logs.recreate_missing, topic_ids))

    async def _resume_lost_logs(self) -> None:
        """Give a role to each lost log on which the persisted cluster state no longer relies. Raises OSError."""
        keys = [
            key
            for key, epoch in self.old_logs.disqualified().items()
            if self._wanted[key][2].leader_epoch >= epoch
        ]
        if not keys:
            return
        await self._run_blocking(
            partial(self._logs.forget_losses, [_log_key(self._open[key]) for key in keys])
        )
        for key in keys:
            self.old_logs.forget(key)
            self._due[key] = None
        await self._apply_all_roles()

    def _check_candidate(self, key: TopicIdPartition, partition: Partition, state: PartitionState) -> bool:
        """Return whether an elected replica may lead now. An unproven log is first compared with those of the ISR."""
        if (
            partition.is_proven
            or (partition.is_leader and partition.leader_epoch == state.leader_epoch)
            or state.leader_epoch == 0  # no earlier leader has written anything
            # A resumed epoch must not wait, because the store may be unavailable.
            or state.leader_incarnation != self._incarnation
        ):
            return True
        position = LogPosition(partition.log.last_epoch, partition.log.end_offset)
        return self.old_logs.check_candidate(key, state, position, self._clock.monotonic())

    def note_follower_log(
        self, partition: Partition, leader_epoch: int, follower: ReplicaRef, position: LogPosition
    ) -> None:
        """Record a fetch for a partition that this broker does not lead, because the replica may be a candidate."""
        key = (UUID(bytes=partition.topic_id), partition.index)
        _, _, state = self._wanted[key]
        if leader_epoch == state.leader_epoch and self.old_logs.note_position(key, state, follower, position):
            self._due[key] = None
            self.reconcile_soon()

    def guard_truncation(self, partition: Partition, offset: int, leader_high_watermark: int) -> bool:
        """Return whether a follower may truncate committed records. If it may not, begin to resolve the conflict."""
        key = (UUID(bytes=partition.topic_id), partition.index)
        topic, index, state = self._wanted[key]
        slice_ = topic.partition_set(index)
        if slice_ is None or state.leader_epoch != partition.leader_epoch:
            return False  # the partition is about to get another role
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
        self, *, truncate: Collection[TopicIdPartition], set_aside: Collection[TopicIdPartition]
    ) -> None:
        """Give up the records of a history that a recovery has rejected. Raises OSError, KafkaError.

        The logs in `truncate` are durably cut at their high watermarks. Those in `set_aside` move to `-diverged`
        directories, and count as lost. All these replicas have no role until a higher leader epoch.
        """
        async with self._reconciling:
            partitions = {key: self._open[key] for key in truncate if key in self._open}
            for key, partition in partitions.items():
                self._overruled_epochs[key] = self._wanted[key][2].leader_epoch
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
        keys = list(self._to_set_aside)
        self._close([key for key in keys if key in self._open])
        self._notify_roles(keys)
        await self._finish_closing()
        for key in keys:
            # The disqualification replaces both protections, and the epoch may belong to the other history.
            self._reported_ends.pop(key, None)
            self._unfit_epochs.pop(key, None)
            directory = await self._run_blocking(partial(self._logs.move_diverged, *key))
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
            while await self._reconcile_once():
                pass

    def reconcile_soon(self) -> None:
        """Schedule a call of `reconcile`."""
        if self.request_reconcile is not None:
            self.request_reconcile()

    def stop_opening_logs(self) -> None:
        """Stop opening logs before shutdown. Other brokers take over the partitions that are not open yet."""
        self._opens_logs = False

    def resign_deposed(self) -> None:
        """Stop leading partitions that have a later epoch in a cluster state that cannot be persisted.

        Giving up leadership is safe without a record on disk. All other changes wait until the state is persisted.
        """
        deposed = []
        for key, partition in self._open.items():
            state = self._newest_state(key)
            if (
                partition.leadership is not None
                and state is not None
                and state.leader_epoch > partition.leader_epoch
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
            served = self.by_key.get(topic.topic_id.bytes)
            if served is not None and served.config != topic.config:
                self._configure(served, topic, next(iter(served.partitions.values())))

    async def purge(self) -> None:
        """Delete the logs that the newest cluster state no longer needs, even if that state cannot be persisted.

        The next start may load an older state that still assigns a deleted replica here. `FormerCopies` covers that case.
        """
        async with self._reconciling:
            purged = self._view.purged_ids
            taken_over = {key for key, _, _ in self._taken_over()}
            gone = [key for key in self._open if key[0] in purged or key in taken_over]
            if gone:
                self._close(gone)
                self._notify_roles(gone)
            await self._finish_closing()
            await self._purge()

    async def _reconcile_once(self) -> bool:
        """Apply one cluster state. Return whether a newer state has arrived and needs another pass."""
        if self._view.version != self._persisted_version:
            await self._persist_state()
        if self._to_set_aside:
            await self._move_diverged_logs()
        await self._apply_all_roles()
        await self._finish_closing()
        await self._resume_lost_logs()
        await self.recreate_missing_logs()
        missing = self._missing()
        while missing and self._opens_logs:
            # Internal topics are opened last and in small groups, so that clients do not wait for their many unused logs.
            users = list(
                takewhile(lambda entry: entry[0].topic_name not in INTERNAL_TOPICS, missing[:_LOGS_PER_PASS])
            )
            next_logs = users or missing[:_INTERNAL_LOGS_PER_PASS]
            await self._open_logs(next_logs)
            del missing[: len(next_logs)]
            await self._apply_all_roles()
            if self._view.version != self._persisted_version:
                return True  # each pass opens some logs, so frequent changes cannot starve them
        if self._view.version != self._persisted_version:
            return True
        await self._purge()
        return False

    async def _persist_state(self) -> None:
        """Persist the newest cluster state and derive this broker's assignments from it.

        Logs that are no longer assigned are closed, and changed partitions become due for a role change. If this broker
        starts a new replica of a partition that it once gave up, the record of the former copy is dropped first.
        """
        version = self._view.version
        serves_hidden = self._view.format_version >= FORMAT_5
        scope = _Scope(self.has_retired, serves_hidden, self.protects_compacted)
        found = {name: self._find_assignment(name, scope) for name in self._changed_names(scope)}
        new_replicas = self._former_copies.ended(
            (
                (key, entry[2])
                for assignment in found.values()
                for key, entry in assignment.partitions.items()
            ),
            self._own_ref,
        )
        save = self._persist_view(self._view)

        def persist() -> None:
            save()
            self._former_copies.forget(new_replicas)

        await self._run_blocking(persist)
        # Apply the persisted state even if the view has changed, because frequent changes would otherwise prevent progress.
        self._persisted_version, self._scope = version, scope
        to_close: list[TopicIdPartition] = []
        for name, assignment in found.items():
            former = self._assignments.pop(name, None)
            if assignment.partitions:
                self._assignments[name] = assignment
            if (
                former is not None
                and former.has_same_topics(assignment.topics)
                and former.partitions == assignment.partitions
            ):
                continue
            for key in former.partitions if former is not None else ():
                if key not in assignment.partitions:
                    self._wanted.pop(key, None)
                    to_close.append(key)
            self._wanted.update(assignment.partitions)
            changed = assignment.partitions if new_replicas else assignment.changed_since(former)
            self._due.update(dict.fromkeys(changed))
            for key in changed:
                if key not in self._open:
                    self._closed[key] = None
                elif self._open[key].hidden != assignment.partitions[key][0].deleting:
                    to_close.append(key)  # a deletion or undeletion moves the log to another directory
        self._close(to_close)
        self._due.update(dict.fromkeys(to_close))

    def _changed_names(self, scope: _Scope) -> Iterable[str]:
        """Return the names of the topics that may differ from the persisted state."""
        changes = self._view.changed_since(self._persisted_version) if self._persisted_version >= 0 else None
        hidden = self._view.hidden_topics
        if changes is None or scope != self._scope:
            return dict.fromkeys(
                (*self._view.topics, *self._assignments, *(entry.topic_name for entry in hidden.values()))
            )
        # Topics are opened in the order in which they changed.
        names = [name for change in reversed(changes) for name in change.topics]
        if any(change.kind == CLUSTER_STATE for change in changes):
            names += (
                topic.topic_name for topic_id, topic in hidden.items() if topic_id in self._view.purged_ids
            )
            names += (
                topic.topic_name for topic in map(self._view.topic_by_id, self._view.purged_ids) if topic
            )
        return dict.fromkeys(names)

    def _find_assignment(self, name: str, scope: _Scope) -> _Assignment:
        """Return the partitions of all topics with this name that the newest cluster state assigns to this broker."""
        if scope.has_retired:
            return _Assignment((), {})
        visible = self._view.topic_by_name(name)
        if visible is not None and visible.topic_id in self._view.purged_ids:
            # The watch of PartitionSets lags behind the ClusterState. A partition that stayed open while `_purge` deletes
            # its log would look like a log that has failed and lost records.
            visible = None
        hidden = self._view.hidden_named(name) if scope.serves_hidden else []
        topics = tuple(hidden) if visible is None else (visible, *hidden)
        former = self._assignments.get(name)
        if former is not None and former.has_same_topics(topics) and not self._former_copies:
            return former
        is_older = self._former_copies.is_older
        partitions = {
            (topic.topic_id, index): (topic, index, state)
            for topic in topics
            for index, state in topic.partitions_on(self._broker_id)
            if not is_older((topic.topic_id, index), state)
        }
        return _Assignment(topics, partitions)

    def _missing(self) -> list[_Wanted]:
        """Return the partitions whose logs are to be opened now, the most urgent ones first."""
        now = self._clock.monotonic()
        missing = [self._wanted[key] for key in self._closed if not self._unopened.waits(key, now)]
        counts = Counter(topic.topic_id for topic, _, _ in missing)

        def urgency(entry: _Wanted) -> tuple[bool, bool, int, bool]:
            # Small topics are opened first, so that they do not wait for a topic with a thousand partitions.
            # Among equals, the logs that this broker leads go first, because no other replica serves their clients.
            topic, _, state = entry
            return (
                topic.deleting,
                topic.topic_name in INTERNAL_TOPICS,
                counts[topic.topic_id],
                state.leader != self._broker_id,
            )

        missing.sort(key=urgency)
        return missing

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
        """Apply the roles of the partitions that are due, and notify `on_roles`."""
        due, self._due = self._due, {}
        for key in due:
            partition, entry = self._open.get(key), self._wanted.get(key)
            if partition is None or entry is None:
                continue  # `_add_partition` marks it as due again
            topic, index, state = entry
            newest = self._view.visible_or_hidden(topic.topic_id)
            if newest is not None and newest is not topic:
                successor = newest.partition(index)
                if successor is not None and successor.leader_epoch > state.leader_epoch:
                    self._due[key] = None
                    continue  # this epoch has already ended; the next pass applies the newer one
            self._apply(partition, topic, index, state)
        self._notify_roles(due)

    def _notify_roles(self, keys: Collection[TopicIdPartition]) -> None:
        self._count_followers(keys)
        self.on_roles(keys)

    async def _open_logs(self, missing: list[_Wanted]) -> None:
        def open_one(topic: TopicView, index: int) -> _Opened:
            name = topic.topic_name
            late = not self._logs.offline.keys().isdisjoint(
                [(name, index), hidden_log_key(name, index, topic.topic_id)]
            )
            try:
                config = LogConfig.from_topic_config(topic.config)
                log = self._logs.open_or_create(name, index, topic.topic_id, config, topic.deleting)
            except (OSError, KafkaError, ValueError) as error:
                return _Opened(topic, index, late, error)
            if self._is_uploaded(name, config):
                # After a failure, `_apply` retries and logs the error.
                with suppress(KafkaError), log.changes.inline():
                    log.start_tiering()
            return _Opened(topic, index, late, log)

        def create_and_open() -> list[_Opened]:
            new = {}
            for topic, index, _ in missing:
                if topic.deleting:
                    continue
                # Configuration and disk errors are reported when each log is opened.
                with suppress(ValueError):
                    config = LogConfig.from_topic_config(topic.config)
                    tiered = self._is_uploaded(topic.topic_name, config)
                    new[NewLog(topic.topic_name, index, topic.topic_id, tiered)] = topic
            with suppress(OSError):
                return [open_one(new[log], log.partition) for log in self._logs.create(new)]
            return []

        with quick_switches():
            # New logs open without waiting for the disk, so more threads would only compete with the event loop.
            results = cast("list[_Opened]", await self._open_blocking(create_and_open))
            created = {(entry.topic.topic_id, entry.partition) for entry in results}
            results += cast(
                "list[_Opened]",
                await asyncio.gather(
                    *(
                        self._open_blocking(partial(open_one, topic, index))
                        for topic, index, _ in missing
                        if (topic.topic_id, index) not in created
                    )
                ),
            )
        for topic, index, late, log in results:
            if isinstance(log, Exception):
                # One bad log must not affect the others. Its partition returns KAFKA_STORAGE_ERROR.
                delay_s = self._unopened.failed((topic.topic_id, index), str(log), self._clock.monotonic())
                logger.error(
                    "cannot open the log of %s-%d, retrying in %d s: %s",
                    topic.topic_name,
                    index,
                    delay_s,
                    log,
                )
                continue
            if self._unopened.opened((topic.topic_id, index)) or late:
                logger.info("opened %s after a retry; it ends at %d", log.directory, log.end_offset)
            # The log of a hidden partition is created when it is opened.
            is_new = (topic.topic_id, index) in created or (topic.deleting and log.end_offset == 0)
            if is_new and self.on_created is not None:
                self.on_created((topic.topic_id, index))
            self._add_partition(topic, index, log)

    def _add_partition(self, topic: TopicView, index: int, log: Log) -> None:
        key, name = (topic.topic_id, index), topic.topic_name
        log_key = _assigned_log_key(topic, index)
        high_watermark = self._logs.high_watermark(*log_key)
        partition = Partition(
            name,
            topic.topic_id.bytes,
            index,
            log,
            self._flush,
            high_watermark,
            hidden=topic.deleting,
            unfit_epoch=self._unfit_epochs.pop(key, -1),
            on_store_update=partial(self.on_recovered, (key,)),
        )
        reported_end = self._reported_ends.pop(key, 0)
        if log_key in self._logs.lost:
            self.old_logs.note_lost(key)
        elif log.end_offset < reported_end and self._is_shared(key):
            self._lost.add(key)
            log.fail(f"ends at {log.end_offset}, below {reported_end}")
        self._partition_of[log] = partition
        self._watch_damage(log)
        self._open[key] = partition
        self._closed.pop(key, None)
        self._due[key] = None

    def _watch_damage(self, log: Log) -> None:
        log.watcher = self.damage_watcher
        if log.damage:
            log.watcher.damage_changed(log)  # recovery has found it
        else:
            log.report_replay_gaps()

    def _apply(self, partition: Partition, topic: TopicView, index: int, state: PartitionState) -> None:
        topics = self._hidden if partition.hidden else self.by_key
        served = topics.get(partition.topic_id)
        if served is None:
            served = topics[partition.topic_id] = TopicReplicas(topic.topic_name, topic.topic_id)
        if not partition.hidden:
            topics[topic.topic_name] = served
        served.partitions[index] = partition
        self._configure(served, topic, partition)
        if partition.tier is None and self._is_uploaded(
            topic.topic_name, partition.log.config, recovering=state.recovering
        ):
            _start_tiering(partition)
        key = (topic.topic_id, index)
        if state.leader_epoch <= self._overruled_epochs.get(key, -1):
            return
        self._overruled_epochs.pop(key, None)
        if state.leader_epoch < max(partition.leader_epoch, partition.log.last_epoch):
            # A state older than the log is ignored (design section 3.3). The partition keeps its current role.
            self._log_idle_once(
                partition, f"the cluster state is older than its log: epoch {state.leader_epoch}"
            )
        elif key in self._lost:
            partition.resign(state.leader, state.leader_epoch)
        elif self.old_logs.is_lost(key):
            self._log_idle_once(partition, "its log has lost records, so it must first leave the ISR")
        elif state.leader == self._broker_id and key in self._former_copies:
            self._fetchers.unfollow(partition)
            partition.resign(-1, partition.leader_epoch)
            self._log_idle_once(
                partition, "the cluster state relies on a deleted replica and may come from an old backup"
            )
        elif not (self._may_lead(state) and partition.may_lead_in(state.leader_epoch)):
            self.old_logs.forget(key)
            self._follow(partition, state)
        elif self._check_candidate(key, partition, state):
            self.old_logs.forget(key)
            self._lead(partition, topic, index, state)
        else:
            self._fetchers.unfollow(partition)
            partition.resign(-1, state.leader_epoch)

    @property
    def protects_compacted(self) -> bool:
        """Whether all brokers keep the local records of a compacted partition that has a manifest."""
        return self._view.format_version >= FORMAT_5

    def _is_uploaded(self, topic: str, config: LogConfig, *, recovering: bool = False) -> bool:
        """Whether a log needs a tier. A recovering partition must be compared with the bucket in any format version."""
        if not self._has_bucket or not config.tierable or topic in INTERNAL_TOPICS:
            return False
        return not config.compact or recovering or self.protects_compacted

    def _lead(self, partition: Partition, topic: TopicView, index: int, state: PartitionState) -> None:
        part = topic.partition_set(index)
        assert part is not None, "the state came from this topic"
        self._fetchers.unfollow(partition)
        self._waiting.discard((partition.topic_id, index))
        begins = not partition.is_leader or partition.leader_epoch != state.leader_epoch
        recovery = recovery_of(
            state,
            has_bucket=self._has_bucket,
            may_have_uploads=partition.tier is not None or topic.topic_name not in INTERNAL_TOPICS,
            has_group_offsets=topic.topic_name in SNAPSHOT_TOPICS,
        )
        if begins and recovery is not Recovery.LOG and not partition.log.changes.blocks_appends:
            prepare_adoption(partition.log)
        if begins and partition.log.changes.blocks_appends:
            partition.resign(-1, partition.leader_epoch)
            self._awaiting_disk[topic.topic_id, index] = partition.log
            return
        partition.lead(
            self._own_ref,
            state,
            effective_min_isr(part.min_insync_replicas, state),
            self._clock.monotonic(),
            # Attempts from before a clean restart may have been stored since, so they apply until they are superseded.
            [
                attempt
                for attempt in self._attempts.get((topic.topic_id, index), ())
                if attempt.leader_epoch == state.leader_epoch
                and attempt.partition_epoch > state.partition_epoch
            ],
            recovery,
        )
        if begins and _may_have_been_hidden(topic):
            partition.inherit_transactions()
            self._inheriting[topic.topic_id, index] = None
        if partition.log.config.mirror_promoted:
            self.promotions.note_leader(partition)

    def _follow(self, partition: Partition, state: PartitionState) -> None:
        """Follow the partition's leader, or leave the partition idle if no other broker leads it."""
        # A leader that waits for a new epoch neither leads nor follows, so it must not serve consumers.
        leader_id = state.leader if state.leader != self._broker_id else -1
        if partition.is_leader or (leader_id, state.leader_epoch) != (
            partition.leader_id,
            partition.leader_epoch,
        ):
            partition.resign(leader_id, state.leader_epoch)
        if state.leader in (-1, self._broker_id):
            self._fetchers.unfollow(partition)
            if state.leader == self._broker_id:
                self._log_idle_once(
                    partition,
                    f"waiting for a new leader epoch, because this incarnation may not lead in {state.leader_epoch}",
                )
            return
        self._waiting.discard((partition.topic_id, partition.index))
        # A saved view proves nothing, because it may be as old as the log.
        if self._own_ref not in state.isr and self._view.fresh_since is not None:
            partition.note_outside_isr()
        self._fetchers.follow(partition, state.leader, state.leader_epoch)

    def _log_idle_once(self, partition: Partition, reason: str) -> None:
        key = (partition.topic_id, partition.index)
        if key not in self._waiting:
            self._waiting.add(key)
            logger.info("%r is neither leading nor following: %s", partition, reason)

    def _may_lead(self, state: PartitionState) -> bool:
        return (
            state.leader == self._broker_id
            and state.leader_incarnation in (self._incarnation, self._resumable_incarnation)
            and self._own_ref in state.isr
        )

    def _configure(self, served: TopicReplicas, topic: TopicView, partition: Partition) -> None:
        """Apply the topic's configuration to a partition, or to all local partitions if it has changed."""
        if served.config == topic.config:
            if partition.log.config is not served.log_config:
                partition.log.config = served.log_config
            return
        try:
            served.log_config = LogConfig.from_topic_config(topic.config)
        except (KafkaError, ValueError) as error:
            logger.error("ignoring the invalid new configuration of topic %s: %s", topic.topic_name, error)
        served.config = dict(topic.config)
        for other in served.partitions.values():
            other.log.config = served.log_config

    def _close(self, keys: Iterable[TopicIdPartition]) -> None:
        """Stop serving partitions and start closing their logs, which stay on disk. Wanted ones are reopened later."""
        for key in keys:
            self._unopened.opened(key)
            self.old_logs.forget(key)
            self._closed.pop(key, None)
            self._unfit_epochs.pop(key, None)
            partition = self._open.pop(key, None)
            if partition is None:
                self._reported_ends.pop(key, None)
                continue
            leadership = partition.leadership
            reported_end = self._reported_ends.pop(key, partition.replicated_end)
            self._fetchers.unfollow(partition)
            partition.resign(-1, partition.leader_epoch)
            self._unlist(partition)
            clean = self._logs.set_aside(*_log_key(partition), partition.high_watermark)
            self._closing[key] = _Closing(partition.log, -1)
            if key not in self._wanted:
                continue
            self._closed[key] = None
            self._reported_ends[key] = reported_end
            # The reopened partition would forget ISR changes in flight, and a failed log may lack what followers copied.
            if leadership is not None and (leadership.attempts or not clean):
                self._unfit_epochs[key] = leadership.epoch
            elif partition.has_stepped_down:
                self._unfit_epochs[key] = partition.unfit_epoch
            elif leadership is not None:
                self._closing[key] = _Closing(partition.log, leadership.epoch)

    async def _finish_closing(self) -> None:
        """Wait until the closed logs are synced, so that their directories may be reopened, renamed or deleted."""
        for key, (log, led_epoch) in tuple(self._closing.items()):
            while log.changes.pending:
                await log.changes.wait()
            del self._closing[key]
            if log.changes.error is not None and led_epoch >= 0:
                self._unfit_epochs[key] = led_epoch

    def _unlist(self, partition: Partition) -> None:
        self._partition_of.pop(partition.log, None)
        topics = self._hidden if partition.hidden else self.by_key
        served = topics.get(partition.topic_id)
        if served is None:
            return
        served.partitions.pop(partition.index, None)
        if not served.partitions:
            del topics[partition.topic_id]
            if topics.get(partition.topic) is served:
                del topics[partition.topic]

    async def open_unopened(self) -> None:
        """Retry opening the logs that are due, and retry failed deletions. Raises OSError as `reconcile` does."""
        if self._unopened.any_due(self._clock.monotonic()) or not self._has_purged:
            await self.reconcile()

    def failed(self) -> list[Partition]:
        """Return the open partitions whose logs are out of service."""
        return [partition for partition in self._open.values() if partition.log.failed]

    def lost(self) -> Partition | None:
        """Return a visible or hidden partition for which `has_lost` holds, if there is one."""
        return next(filter(self.has_lost, self.failed()), None)

    def unopened(self) -> Iterator[tuple[str, int, str]]:
        """Yield (topic, partition, reason) for each assigned log that could not be opened."""
        for key in self._unopened:
            topic = self._view.topic_by_id(key[0])
            if topic is not None:
                yield topic.topic_name, key[1], self._unopened.reason(key)

    async def revive(self, partition: Partition, now_ms: int) -> bool:
        """Truncate a failed log to its synced end and return its partition to service.

        A leader steps down (`IsrKeeper`) if followers or consumers may have the truncated records. They then detect the
        truncation in the next epoch.

        Returns False if other brokers rely on the truncated records. The log then stays out of service until the broker
        restarts with a new log generation.
        """
        # The lock prevents role changes. Records appended in a new role would be truncated even if acknowledged.
        async with self._reconciling:
            if self._partition_of.get(partition.log) is not partition:
                return True  # closed while this waited
            may_serve = await self._reopen(partition, now_ms)
        if not partition.log.failed:
            await self.reconcile()
        return may_serve

    async def _reopen(self, partition: Partition, now_ms: int) -> bool:
        key = (UUID(bytes=partition.topic_id), partition.index)
        self._due[key] = None
        self._fetchers.unfollow(partition)
        partition.suspend_for_recovery()
        # Keep the offset from before the first attempt, because each attempt may shorten the log.
        reported_end = self._reported_ends.setdefault(key, partition.replicated_end)
        if key in self._lost or self.has_lost(partition):
            self._lost.add(key)
            return False
        try:
            await self._run_blocking(lambda: partition.log.reopen(now_ms))
        except KafkaError as error:
            logger.warning("%r stays out of service: %s", partition, error)
            return True
        if partition.log.end_offset < reported_end and self._is_shared(key):
            self._lost.add(key)
            partition.log.fail(f"ends at {partition.log.end_offset}, below {reported_end}")
            return False
        del self._reported_ends[key]
        partition.note_truncated()
        self._watch_damage(partition.log)
        logger.info("%r is back in service, its log ends at %d", partition, partition.log.end_offset)
        return True

    def step_down_and_truncate(self, partition: Partition, offset: int) -> None:
        """Give up a leadership and the uncommitted records from `offset` on. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
        partition.step_down()
        self._notify_roles([(UUID(bytes=partition.topic_id), partition.index)])
        partition.truncate_to(offset)

    async def discard(self, partition: Partition, leave_isr: Callable[[], Awaitable[bool]]) -> bool:
        """Empty a replica's log if `leave_isr` succeeds, and return whether it did. Raises KafkaError, OSError."""
        key = (UUID(bytes=partition.topic_id), partition.index)
        # The lock keeps the replica from following in the new epoch, and from rejoining the ISR, with its old log.
        async with self._reconciling:
            if self._open.get(key) is not partition or not await leave_isr():
                return False
            self._fetchers.unfollow(partition)
            if partition.is_leader:
                partition.step_down()
            self._due[key] = None
            self._notify_roles([key])
            partition.start_over(partition.log_start_offset)
        await self.reconcile()
        return True

    def synced(self, logs: Iterable[Log]) -> None:
        """Notify partitions that the synced ends of their logs have advanced."""
        for log in logs:
            partition = self._partition_of.get(log)
            if partition is not None:
                partition.synced()

    def sync_failed(self, log: Log) -> bool:
        """Fail the pending appends of a log whose sync failed. Return whether other brokers rely on the lost records."""
        partition = self._partition_of.get(log)
        if partition is None:
            return False
        partition.sync_failed()
        return self.has_lost(partition)

    def has_lost(self, partition: Partition) -> bool:
        """Return whether reopening a failed log would truncate records that this broker has reported to other brokers."""
        key = (UUID(bytes=partition.topic_id), partition.index)
        reported_end = self._reported_ends.get(key, partition.replicated_end)
        return bool(partition.log.failed) and partition.log.synced_end < reported_end and self._is_shared(key)

    def _is_shared(self, key: TopicIdPartition) -> bool:
        """Return whether the newest known state has other replicas of this partition."""
        state = self._newest_state(key)
        return state is not None and len(state.replicas) > 1

    async def _purge(self) -> None:
        """Delete only purged topics and replicas that other brokers have taken over (invariant 5)."""
        state = self._view.state
        purged_ids = state.purged_topic_ids if state is not None else ()
        purged = self._logs.held(purged_ids) if purged_ids else []
        # Skip the scan in the common case that every log on disk is open.
        taken_over = list(self._taken_over()) if self._logs.copy_count > len(self._open) else []
        if not (purged or taken_over):
            self._has_purged = True
            return

        def purge_all() -> bool:
            left = [topic_id for topic_id in purged if not self._logs.purge(topic_id)]
            return self._delete_former_replicas(taken_over) and not left

        # A failed deletion does not affect the open partitions and is retried later.
        self._has_purged = bool(await self._run_blocking(purge_all))

    def _taken_over(self) -> Iterator[tuple[TopicIdPartition, TopicPartition, int]]:
        """Yield the key, log name and current leader epoch of each replica that other brokers have taken over."""
        for name, topic_id, log_epoch in self._logs.copies():
            state = self._newest_state((topic_id, name[1]))
            if state is not None and may_delete(state, self._broker_id, log_epoch):
                yield (topic_id, name[1]), name, state.leader_epoch

    def _delete_former_replicas(self, taken_over: list[tuple[TopicIdPartition, TopicPartition, int]]) -> bool:
        """Record the replicas in `FormerCopies`, then delete them. Return False if a retry is needed. Blocks."""
        names = [name for _, name, _ in taken_over]
        epochs = {key: epoch for key, _, epoch in taken_over}
        try:
            if not names or not self._former_copies.note(epochs, self._view.purged_ids):
                return True
        except OSError as error:
            logger.error("keeping former replicas because their deletion cannot be recorded: %s", error)
            return False
        logger.info("deleting replicas that other brokers have taken over: %s", format_partitions(names))
        return self._logs.delete(names)


class _Assignment(NamedTuple):
    """The visible and hidden topics of one name, and their partitions that a cluster state assigns to this broker."""

    topics: tuple[TopicView, ...]
    partitions: dict[TopicIdPartition, _Wanted]

    def changed_since(self, former: _Assignment | None) -> Collection[TopicIdPartition]:
        """Return the partitions that are new or have changed, or all of them if the topic's settings have changed."""
        if former is None or _settings(former.topics) != _settings(self.topics):
            return self.partitions
        # Equal states are nearly always the same object. Otherwise the partition is merely re-evaluated once more.
        return [
            key
            for key, (_, _, state) in self.partitions.items()
            if (before := former.partitions.get(key)) is None or before[2] is not state
        ]

    def has_same_topics(self, topics: tuple[TopicView, ...]) -> bool:
        """Whether none of these topics has changed in the view."""
        return len(topics) == len(self.topics) and all(map(operator.is_, topics, self.topics))


def _settings(topics: Iterable[TopicView]) -> list[tuple[str, int, bool, dict[str, str]]]:
    return [
        (part.uid, part.topic_epoch, part.deleting, part.config) for topic in topics for part in topic.slices
    ]


class _Scope(NamedTuple):
    """Which kinds of partitions this broker serves. All topics are re-evaluated when it changes."""

    has_retired: bool
    serves_hidden: bool
    protects_compacted: bool = False


def _may_have_been_hidden(topic: TopicView) -> bool:
    if topic.topic_name in INTERNAL_TOPICS:
        return False
    return topic.deleting or topic.slices[0].topic_epoch >= _UNDELETED_TOPIC_EPOCH


def _assigned_log_key(topic: TopicView, index: int) -> TopicPartition:
    """Return the key in the `LogManager` that a partition's log should have."""
    name = topic.topic_name
    return hidden_log_key(name, index, topic.topic_id) if topic.deleting else (name, index)


def _log_key(partition: Partition) -> TopicPartition:
    """Return the key of a partition's log in the `LogManager`."""
    if partition.hidden:
        return hidden_log_key(partition.topic, partition.index, UUID(bytes=partition.topic_id))
    return partition.topic, partition.index


class _Closing(NamedTuple):
    """A log that is being closed, and the epoch in which this broker must not lead again if that fails, or -1."""

    log: Log
    led_epoch: int


class _Opened(NamedTuple):
    """The result of opening one log. `late` means that it could not be opened at startup."""

    topic: TopicView
    partition: int
    late: bool
    log: Log | Exception


def _start_tiering(partition: Partition) -> None:
    try:
        partition.start_tiering()
    except KafkaError as error:
        # The log has failed. Tiering is retried when the log returns to service.
        logger.error("%r is not tiered yet: %s", partition, error)


def _ignore(_: object) -> None:
    """Do nothing. This is the default callback."""


RETRY_FIRST_S: Final = 5.0
RETRY_MAX_S: Final = 60.0


class UnopenedLogs:
    """The retry schedule of logs that could not be opened, with at most one entry per replica.

    `now` is in seconds of a monotonic clock.
    """

    __slots__ = ("_logs",)

    def __init__(self) -> None:
        self._logs: dict[TopicIdPartition, _Unopened] = {}

    def __contains__(self, key: TopicIdPartition) -> bool:
        return key in self._logs

    def __iter__(self) -> Iterator[TopicIdPartition]:
        return iter(tuple(self._logs))

    def reason(self, key: TopicIdPartition) -> str:
        """Return why the last attempt failed. Raises KeyError."""
        return self._logs[key].reason

    def failed(self, key: TopicIdPartition, reason: str, now: float) -> float:
        """Record a failed attempt and return the delay in seconds until the next. The delay doubles each time."""
        earlier = self._logs.get(key)
        delay_s = RETRY_FIRST_S if earlier is None else min(2 * earlier.delay_s, RETRY_MAX_S)
        self._logs[key] = _Unopened(reason, now + delay_s, delay_s)
        return delay_s

    def waits(self, key: TopicIdPartition, now: float) -> bool:
        """Return whether the log's retry delay is still running."""
        found = self._logs.get(key)
        return found is not None and now < found.retry_at

    def any_due(self, now: float) -> bool:
        """Return whether any log is due for a retry."""
        return any(now >= entry.retry_at for entry in self._logs.values())

    def opened(self, key: TopicIdPartition) -> bool:
        """Remove a log from the schedule. Return whether an earlier attempt had failed."""
        return self._logs.pop(key, None) is not None


class _Unopened(NamedTuple):
    reason: str
    retry_at: float
    delay_s: float
