"""One partition as this broker holds it: its role, its high watermark, and who waits for what.

The replica manager moves a partition between roles:

    idle ──the store names a leader elsewhere──▶ following ──elected, this incarnation──▶ leading ──another epoch──▶ ...

Whatever its role, a partition answers questions about its offsets and lets readers see what is below the high watermark.
A leader appends what clients send, and raises the high watermark to what every replica in sync has (`Leadership` knows
how far each of them is). A follower appends what its leader has, cuts what it has not, and takes over its high watermark.

What is acknowledged when (design section 3.4):

| acks | `flush: Fsync` | `flush: Replicated` |
|------|----------------|---------------------|
| 0 | never answered | never answered |
| 1 | the leader's synced end passes the record | the record is written |
| all | the high watermark passes the record | the high watermark passes the record |

With `Fsync` the log end that counts toward the high watermark is the *synced* end, so consumers see only synced bytes.
Followers may fetch unsynced bytes, so that the two syncs overlap: a leader that crashes comes back in another epoch, in
which they compare.

Older records of a tiered partition lie in the bucket, so look-ups by timestamp ask it first. While a leader has not
loaded the manifest, what depends on it is refused with LEADER_NOT_AVAILABLE, which clients retry (design section 7.3).

Everything here runs on the event loop's thread and blocks only to cut a log, or to move its start: appends go to the page
cache, durability is the flusher's business.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from enum import Enum
from typing import TYPE_CHECKING, NamedTuple, NoReturn, Protocol

from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.log.transactions import ALL_SETTLED
from strandline_broker.replica import record_count
from strandline_broker.replica.compaction import adopt_incomplete_log
from strandline_broker.replica.leadership import Leadership
from strandline_broker.replica.remote import OffsetAt, RemoteError
from strandline_broker.replica.tier import PartitionTier
from strandline_broker.wire.batch import NO_SEQUENCE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Container, Iterable

    from strandline_broker.cluster.model import PartitionState, ReplicaRef
    from strandline_broker.log.config import LogConfig
    from strandline_broker.log.log import Log
    from strandline_broker.log.producers import ProducerEntry, Verification
    from strandline_broker.replica.remote import RemoteLog, TailState
    from strandline_broker.seams.disk import FileSlice

logger = logging.getLogger(__name__)


class FlushMode(Enum):
    """When a write counts: `Fsync` after fdatasync, `Replicated` from page cache as Kafka does."""

    FSYNC = "Fsync"
    REPLICATED = "Replicated"


class Recovery(Enum):
    """What a leader has to do before anything else, where an election may have lost records that the bucket holds.

    So it is, too, where all there is lies in the bucket. The cluster store says so with `PartitionState.recovering` (design
    sections 3.3 and 7.3), and the leader, whichever it is, takes it from there:

        NONE ◀──recovered── LOG, OFFSETS ◀──elected while the store says `recovering`

    When all in sync hold what was recovered, the store is told.

    LOG: nothing is served, and nothing taken, before the log agrees with the bucket and a manifest of this epoch is
    confirmed there; neither clients nor followers find a leader. OFFSETS: groups wait until their committed offsets are
    loaded from a snapshot in the bucket; the log itself, which is compacted and in no bucket, is led as usual.
    """

    NONE = "none"
    LOG = "log"
    OFFSETS = "offsets"


def recovery_of(
    state: PartitionState, *, has_bucket: bool, is_tiered: bool, has_group_offsets: bool
) -> Recovery:
    """Return what the leader of `state` has to do first.

    `is_tiered`: the partition has, or should have, a part in the bucket. `has_group_offsets`: it is one of
    `__consumer_offsets`. Where neither holds, or this broker has no bucket, there is nothing that could be recovered.
    """
    if not state.recovering or not has_bucket:
        return Recovery.NONE
    if is_tiered:
        return Recovery.LOG
    return Recovery.OFFSETS if has_group_offsets else Recovery.NONE


NEW_LEADER_MS = 10_000
"""Grace period in which a sequence gap gets the retriable NOT_LEADER_OR_FOLLOWER instead of OUT_OF_ORDER_SEQUENCE_NUMBER.

It starts with the first batch of a leader epoch, and with the first batch after a retriable rejection. The batches that a
client had in flight behind a rejected one have a gap, and the client retries them in order. On a sequence error librdkafka
would bump its epoch for all partitions and resend batches that may have been written, which creates duplicates."""
_RETRIED_IN_ORDER = frozenset(
    {ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.REQUEST_TIMED_OUT}
)


class Partition:
    """A partition that has a replica on this broker.

    `leader_epoch` is -1 until the cluster store names a leader. `leadership` is there exactly while this broker leads.

    Attributes are public so that the hot paths can read them directly. Only this class assigns them, except for the byte
    counters.
    """

    __slots__ = (
        "_deletions",
        "_fsync",
        "_gap_grace_since_ms",
        "_inherited_end",
        "_on_store_update",
        "_on_synced",
        "_size_at_high_watermark",
        "_size_at_stable_offset",
        "_stable_offset_told",
        "_staged",
        "_until_committed",
        "_until_synced",
        "bytes_in",
        "bytes_out",
        "fetch_waiters",
        "hidden",
        "high_watermark",
        "index",
        "is_leader",
        "isr_size",
        "leader_epoch",
        "leader_high_watermark",
        "leader_id",
        "leadership",
        "log",
        "min_isr",
        "pending_appends",
        "recovery",
        "replica_waiters",
        "replicated_in",
        "replicated_out",
        "stable_waiters",
        "tier",
        "topic",
        "topic_id",
        "unfit_epoch",
    )

    def __init__(
        self,
        topic: str,
        topic_id: bytes,
        index: int,
        log: Log,
        flush: FlushMode,
        high_watermark: int,
        *,
        hidden: bool = False,
        unfit_epoch: int = -1,
        on_store_update: Callable[[], None] | None = None,
    ) -> None:
        """`high_watermark` is the last one that this broker knew. `hidden`: the topic is deleted but not yet purged.

        `on_store_update` is called when the leader has a change for the cluster store: see `request_store_update`.
        """
        self.hidden = hidden
        self.topic = topic
        self.topic_id = topic_id
        self.index = index
        self.log = log
        self.tier = PartitionTier(log, self._tell_followers) if log.tier is not None else None
        """The part in the bucket; None for a partition that is not tiered."""
        # With `Fsync` only what is synced counts.
        self._fsync = flush is FlushMode.FSYNC
        self.high_watermark = max(log.start_offset, min(high_watermark, log.synced_end))
        log.producers.settle_transactions(self.high_watermark)
        self._size_at_high_watermark = log.size_bytes

        self.is_leader = False
        self.leader_id = self.leader_epoch = -1
        self.leadership: Leadership | None = None
        self.isr_size = 0
        self.min_isr = 1
        self.recovery = Recovery.NONE
        """What this leader has to do before its partition has recovered."""
        # Transactions that are open below this offset may be unknown to their coordinators.
        self._inherited_end = 0
        self._on_store_update = on_store_update
        self.unfit_epoch = unfit_epoch
        """Leader epoch in which this broker must not lead (again): its log lost bytes that followers may have."""
        self.leader_high_watermark = -1
        """While following: what the leader said last of its high watermark; -1 before it said anything."""
        self._on_synced: Callable[[], None] | None = None

        # Appends of the current read burst, which `commit` writes.
        self._staged: list[PendingAppend] = []
        self.pending_appends = PendingAppends()
        """Appends that are written and wait to be acknowledged."""
        # Its queues, without the way through it: they are in the path of every batch.
        self._until_synced = self.pending_appends.until_synced
        self._until_committed = self.pending_appends.until_committed
        # See `NEW_LEADER_MS`; -1 while the time has not begun.
        self._gap_grace_since_ms = -1
        # In the order of their coming.
        self.fetch_waiters: dict[FetchWaiter, None] = {}
        """Who waits for the high watermark."""
        self.stable_waiters: dict[FetchWaiter, None] = {}
        """Who reads only what is committed, and waits for the last stable offset."""
        # As of the time when the first of them came, or all were told.
        self._stable_offset_told = self._size_at_stable_offset = 0
        self.replica_waiters: dict[ReplicaWaiter, tuple[str | bytes, int]] = {}
        # Requests that delete records and wait for the low watermark; bounded by the connections that sent them.
        self._deletions: dict[asyncio.Future[None], None] = {}

        # Bytes of batches since the log was opened, for metrics: from producers, to consumers, and between replicas.
        self.bytes_in = self.bytes_out = 0
        self.replicated_in = self.replicated_out = 0

    def __repr__(self) -> str:
        return f"<Partition {self.topic}-{self.index} epoch={self.leader_epoch} leader={self.leader_id}>"

    # -- roles ---------------------------------------------------------------------------------------------------------

    def lead(
        self,
        own: ReplicaRef,
        state: PartitionState,
        min_isr: int,
        now: float,
        attempts: Iterable[PartitionState] = (),
        recovery: Recovery = Recovery.NONE,
    ) -> None:
        """Lead from now on as `state` says, or take over what changed within the epoch. `now` is monotonic seconds.

        `min_isr` is the effective minimum. `attempts` are ISR changes of unknown outcome from before a clean restart: they
        count from the beginning, before the high watermark moves for the first time. `recovery` is what is to be done
        before that; within an epoch it only ends. Raises
        KafkaError(FENCED_LEADER_EPOCH) for an epoch below one that this log has seen, or one that it must not lead any
        more (design section 3.3).
        """
        epoch = state.leader_epoch
        if epoch < self.leader_epoch or epoch < self.log.last_epoch or epoch <= self.unfit_epoch:
            raise KafkaError(
                ErrorCode.FENCED_LEADER_EPOCH,
                f"{self.topic}-{self.index}: asked to lead in epoch {epoch}, the log has seen "
                f"{max(self.leader_epoch, self.log.last_epoch)}",
            )
        self.isr_size = len(state.isr)
        self.min_isr = min_isr
        if self.leadership is not None and epoch == self.leader_epoch:
            self.leadership.confirm(state, min_isr)
            if self.leadership.frozen:
                self.pending_appends.fail_impatient()
            if recovery is Recovery.NONE:
                self.recovered()
            self.advance_high_watermark()
            self._wake_deletions()
            return
        self.pending_appends.fail(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if self.tier is not None:
            self.tier.forget_role()
        self.leader_id = own.broker_id
        self.leader_epoch = epoch
        self.is_leader = True
        self.recovery = recovery
        self._gap_grace_since_ms = -1
        self.log.epochs.assign(epoch, self.log.end_offset)
        if self.tier is not None:
            self.log.time_next_append()
        if recovery is not Recovery.LOG:
            adopt_incomplete_log(self.log, epoch)
        self.log.producers.settle_transactions(self.high_watermark)  # the log may have been opened again
        self.leadership = Leadership(own, state, min_isr, self.log.end_offset, now)
        for attempt in attempts:
            self.leadership.attempt(attempt)
        self._wake_fetches(0)
        self.advance_high_watermark()

    def recovered(self) -> None:
        """Serve from now on: what was to be recovered in this epoch is."""
        leadership = self.leadership
        if leadership is None or self.recovery is Recovery.NONE:
            return
        self.recovery = Recovery.NONE
        leadership.recovered_end = self.log.end_offset
        self.advance_high_watermark()

    def end_transactions(self, below: int, aborted: Container[tuple[int, int]] | None, now_ms: int) -> None:
        """Write the markers of transactions that begin below an offset, and that no coordinator ends any more.

        `aborted` has producer id and first offset of those that were aborted; None for all. The markers stand before
        anything that is taken in this epoch, and the partition has not recovered before all in sync hold them. Raises
        KafkaError(KAFKA_STORAGE_ERROR).
        """
        for entry in self._open_transactions(below):
            committed = aborted is not None and (entry.producer_id, entry.txn_first_offset) not in aborted
            self._end_without_coordinator(entry, now_ms, committed=committed)

    def inherit_transactions(self) -> None:
        """Note that the coordinators of the currently open transactions may have skipped this partition."""
        self._inherited_end = self.log.end_offset

    def inherited_transactions(self) -> list[ProducerEntry]:
        """On a serving leader, return the producers whose transactions have been open since `inherit_transactions`."""
        if not self.is_leader or self.recovery is Recovery.LOG:
            return []
        return self._open_transactions(self._inherited_end)

    def abort_orphan(self, entry: ProducerEntry, now_ms: int) -> None:
        """Abort an inherited transaction that no coordinator knows, unless its producer's state has changed since `entry`.

        Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        if entry in self.inherited_transactions():
            self._end_without_coordinator(entry, now_ms, committed=False)

    def _open_transactions(self, below: int) -> list[ProducerEntry]:
        if self.log.first_unstable_offset >= below:
            return []
        return [entry for entry in self.log.producers if 0 <= entry.txn_first_offset < below]

    def _end_without_coordinator(self, entry: ProducerEntry, now_ms: int, *, committed: bool) -> None:
        """Write the marker of a producer's open transaction. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
        logger.warning("%r: the transaction of producer %d that is open since offset %d is %s", self,
                       entry.producer_id, entry.txn_first_offset, "committed" if committed else "aborted")  # fmt: skip
        self.log.stage_marker(
            self.leader_epoch,
            now_ms,
            producer_id=entry.producer_id,
            # Both epochs stay unchanged, so that a later marker from the coordinator is accepted and has no effect.
            producer_epoch=entry.epoch,
            coordinator_epoch=entry.coordinator_epoch,
            committed=committed,
            transaction_version=1,
        )
        self.log.commit()
        self.log.sync_soon()
        self._wake_fetches(0)
        self.advance_high_watermark()

    @property
    def has_recovered(self) -> bool:
        """Whether the store, which has this partition as recovering, may be told that it has recovered."""
        leadership = self.leadership
        return self.recovery is Recovery.NONE and leadership is not None and leadership.may_end_recovering

    def resign(self, leader_id: int, leader_epoch: int) -> None:
        """Stop leading; whoever waits is told to look for the new leader (-1: there is none)."""
        self.is_leader = False
        self.leadership = None
        self.recovery = Recovery.NONE
        self.leader_high_watermark = -1
        self.leader_id = leader_id
        self.leader_epoch = max(self.leader_epoch, leader_epoch)
        self.isr_size = 0
        if self.tier is not None:
            self.tier.forget_role()
        self.pending_appends.fail(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        self._wake_fetches(0)

    def step_down(self) -> None:
        """Stop leading, and never lead in the current epoch again, not even after a clean restart."""
        self.unfit_epoch = self.leader_epoch
        self.resign(-1, self.leader_epoch)

    def suspend_for_recovery(self) -> None:
        """Give up the current role before the failed log is truncated to its synced end.

        Followers may have copied what is truncated, so a leader with followers steps down.
        """
        if self.leadership is not None and len(self.leadership.state.replicas) > 1:
            self.step_down()
        else:
            self.resign(-1, self.leader_epoch)

    def may_lead_in(self, leader_epoch: int) -> bool:
        """Whether this broker has not stepped down in this epoch or a later one."""
        return leader_epoch > self.unfit_epoch

    @property
    def has_stepped_down(self) -> bool:
        """Whether this broker has stepped down and has not seen a later epoch since."""
        return self.unfit_epoch >= max(self.leader_epoch, 0)

    def request_store_update(self) -> None:
        """Wake the ISR keeper, because the partition has recovered or its leader needs a new epoch."""
        if self._on_store_update is not None:
            self._on_store_update()

    def withdraw_isr_change(self, state: PartitionState) -> None:
        """Stop counting an attempted ISR that the cluster store has rejected."""
        if self.leadership is not None:
            self.leadership.give_up(state)
            self.advance_high_watermark()

    def check_leader(self, current_leader_epoch: int = -1) -> None:
        """Refuse a client that asks the wrong broker, or with another epoch in mind (KIP-320).

        A leader whose log has to be recovered first leads nobody yet. Raises KafkaError NOT_LEADER_OR_FOLLOWER,
        FENCED_LEADER_EPOCH or UNKNOWN_LEADER_EPOCH.
        """
        if not self.is_leader or self.recovery is Recovery.LOG:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if current_leader_epoch >= 0 and current_leader_epoch != self.leader_epoch:
            self._refuse_epoch(current_leader_epoch)

    def check_reader(self, current_leader_epoch: int = -1) -> None:
        """Refuse a consumer that this broker can serve neither as the leader nor as a follower (KIP-392).

        Raises KafkaError as `check_leader` does.
        """
        if not self.is_leader and self.leader_id < 0:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if current_leader_epoch >= 0 and current_leader_epoch != self.leader_epoch:
            self._refuse_epoch(current_leader_epoch)

    def _refuse_epoch(self, current_leader_epoch: int) -> None:
        if current_leader_epoch < self.leader_epoch:
            raise KafkaError(ErrorCode.FENCED_LEADER_EPOCH)
        raise KafkaError(ErrorCode.UNKNOWN_LEADER_EPOCH)

    # -- leading: appends ----------------------------------------------------------------------------------------------

    def stage(
        self,
        waiter: AppendWaiter,
        row: list[object],
        records: memoryview,
        now_ms: int,
        checked: LogConfig | None = None,
        verification: Verification | None = None,
    ) -> bool:
        """Validate one batch and give it its offsets; return whether it is the first staged since the last commit.

        Fills `row` but for errors that only the write can bring. `checked`: see `Log.stage`. A batch of a transaction needs
        the `verification` that `verify` returned before its coordinator was asked. Raises KafkaError, LongLookError.
        """
        if (
            not self.is_leader
            or self.recovery is Recovery.LOG
            or (waiter.acks == -1 and self.isr_size < self.min_isr)
        ):
            self._refuse_append()
        if self._gap_grace_since_ms < 0:
            self._gap_grace_since_ms = now_ms
        try:
            staged = self.log.stage(records, self.leader_epoch, now_ms, checked, verification)
        except KafkaError as error:
            if (
                error.code is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
                and now_ms - self._gap_grace_since_ms < NEW_LEADER_MS
            ):
                raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER) from error
            self.note_rejected(error.code)
            raise
        self.bytes_in += len(records)
        row[ROW_BASE_OFFSET] = staged.base_offset
        row[ROW_APPEND_TIME] = staged.log_append_time_ms
        row[ROW_START_OFFSET] = self.log.start_offset if self.tier is None else self.tier.log_start
        self._staged.append((waiter, row, staged.last_offset + 1))
        return len(self._staged) == 1

    def _refuse_append(self) -> NoReturn:
        """Say why nothing is taken now. Raises KafkaError NOT_LEADER_OR_FOLLOWER, NOT_ENOUGH_REPLICAS."""
        if not self.is_leader:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        self._gap_grace_since_ms = -1
        if self.recovery is Recovery.LOG:
            raise KafkaError(
                ErrorCode.NOT_LEADER_OR_FOLLOWER,
                "its log is not in line with the bucket yet: see design section 7.3",
            )
        raise KafkaError(
            ErrorCode.NOT_ENOUGH_REPLICAS,
            f"{self.isr_size} in-sync replicas, min.insync.replicas is {self.min_isr}",
        )

    def verify(
        self, producer_id: int, producer_epoch: int, sequence: int = NO_SEQUENCE, *, bumps_epoch: bool = False
    ) -> Verification:
        """Begin to ask a coordinator whether a transaction has this partition; `IS_OPEN` where nothing is to be asked.

        `stage` takes the first batch of a transaction only with what this returned *before* the question. If a marker came
        meanwhile, it refuses. `bumps_epoch`: see `producers.Verification`. Raises KafkaError(NOT_ENOUGH_REPLICAS), which
        producers retry, if the batch would continue an inherited transaction of an older producer epoch.
        """
        if self.log.producers.first_unstable_offset < self._inherited_end and any(
            entry.producer_id == producer_id and entry.epoch < producer_epoch
            for entry in self.inherited_transactions()
        ):
            raise KafkaError(
                ErrorCode.NOT_ENOUGH_REPLICAS, "the producer's previous transaction has not ended here yet"
            )
        return self.log.producers.verify(producer_id, producer_epoch, sequence, bumps_epoch=bumps_epoch)

    def write_marker(self, waiter: AppendWaiter, row: list[object], marker: Marker, now_ms: int) -> bool:
        """End a producer's transaction in this partition; return whether it is the first staged since the last commit.

        As with `stage`, `commit` writes it, and `waiter` hears when it is committed. Markers pass where a full disk keeps
        producers out. One that is sent again is taken again, and does nothing. Raises KafkaError
        INVALID_PRODUCER_EPOCH, TRANSACTION_COORDINATOR_FENCED, NOT_LEADER_OR_FOLLOWER, NOT_ENOUGH_REPLICAS,
        KAFKA_STORAGE_ERROR.
        """
        if not self.is_leader or self.recovery is Recovery.LOG or self.isr_size < self.min_isr:
            self._refuse_append()
        offset = self.log.stage_marker(self.leader_epoch, now_ms, **marker._asdict())
        row[ROW_BASE_OFFSET] = offset
        self._staged.append((waiter, row, offset + 1))
        return len(self._staged) == 1

    def note_rejected(self, code: ErrorCode) -> None:
        """Record that a batch was rejected, for whatever reason. A retriable rejection restarts `NEW_LEADER_MS`."""
        if code in _RETRIED_IN_ORDER:
            self._gap_grace_since_ms = -1

    def commit(self) -> bool:
        """Write what was staged with one system call; return whether the log now wants a sync.

        A failed write settles every waiter of this burst with its error code and leaves the log as it was.
        """
        staged = self._staged
        self._staged = []
        try:
            self.log.commit()
        except KafkaError as error:
            self._gap_grace_since_ms = -1
            settle(staged, error.code)
            return False
        fsync = self._fsync
        # A duplicate's original may be committed already: then nothing is left to wait for.
        high_watermark = self.high_watermark
        durable_end = self.log.synced_end if fsync else self.log.end_offset
        for entry in staged:
            waiter, row, offset = entry
            if waiter.acks == -1:
                if offset <= high_watermark:
                    waiter.partition_done(row)
                else:
                    self._until_committed.append(entry)
            elif waiter.acks == 0 or offset <= durable_end:
                waiter.partition_done(row)
            else:
                self._until_synced.append(entry)
        if self.replica_waiters:
            for follower, key in tuple(self.replica_waiters.items()):
                follower.data_arrived(key)
        if fsync:
            return self.log.end_offset > durable_end
        self.advance_high_watermark()
        return False

    def synced(self) -> None:
        """Take note that the log's synced end moved."""
        waiters = self._until_synced
        synced_end = self.log.synced_end
        while waiters and waiters[0][2] <= synced_end:
            waiter, row, _ = waiters.popleft()
            waiter.partition_done(row)
        if self.is_leader:
            self.advance_high_watermark()
        elif self._on_synced is not None:
            self._on_synced()

    def sync_failed(self) -> None:
        """Settle everybody who waits: after a failed fsync nothing unsynced may ever be acknowledged."""
        self.pending_appends.fail(ErrorCode.KAFKA_STORAGE_ERROR)
        if self._on_synced is not None:
            self._on_synced()

    # -- leading: followers, and the high watermark --------------------------------------------------------------------

    def follower_fetched(
        self, broker_id: int, generation: int, log_end: int, log_start: int, now: float
    ) -> bool:
        """Take note of a follower's fetch whose log agrees with ours; return whether the ISR may change by it.

        `log_end` is the end of its log, durable where `flush` asks for it. Raises KafkaError: NOT_LEADER_OR_FOLLOWER, or
        UNKNOWN_LEADER_EPOCH for a broker that is no replica as far as is known here.
        """
        leadership = self.leadership
        if leadership is None:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if broker_id not in leadership.state.replicas:
            raise KafkaError(ErrorCode.UNKNOWN_LEADER_EPOCH, f"broker {broker_id} is no replica of {self!r}")
        follower = leadership.fetched(broker_id, generation, log_end, log_start, self.log.end_offset, now)
        if (log_end > self.high_watermark or leadership.recovered_end >= 0) and leadership.counts(broker_id):
            self.advance_high_watermark()
        if self._deletions:
            self._wake_deletions()
        return leadership.may_change_isr(follower, self.high_watermark)

    def advance_high_watermark(self) -> None:
        """Raise the high watermark to what every in-sync replica has; never lower it.

        It stands still while the in-sync replicas are fewer than `min.insync.replicas` (design section 3.2), and while this
        log may have to be dropped.
        """
        leadership = self.leadership
        if leadership is None or leadership.frozen or self.recovery is Recovery.LOG:
            return
        end = self.log.synced_end if self._fsync else self.log.end_offset
        if not leadership.alone:
            end = leadership.committed_end(end)
        if 0 <= leadership.recovered_end <= end:
            leadership.recovered_end = -1
            self.request_store_update()
        if end <= self.high_watermark:
            return
        self.high_watermark = end
        if self.log.producers.first_unstable_offset != ALL_SETTLED:
            self.log.producers.settle_transactions(end)
        waiters = self._until_committed
        while waiters and waiters[0][2] <= end:
            waiter, row, _ = waiters.popleft()
            waiter.partition_done(row)
        size = self.log.size_bytes
        arrived = size - self._size_at_high_watermark
        self._size_at_high_watermark = size
        if self.fetch_waiters:
            for reader in tuple(self.fetch_waiters):
                reader.data_arrived(max(arrived, 1))
        if self.stable_waiters:
            self._wake_stable()
        self._tell_followers()

    @property
    def leader_epoch_start_offset(self) -> int:
        """Log end when the current epoch began; the high watermark may lag it for a moment (KIP-207)."""
        return self.leadership.epoch_start if self.leadership is not None else self.log.end_offset

    # -- following -----------------------------------------------------------------------------------------------------

    def watch_syncs(self, on_synced: Callable[[], None] | None) -> None:
        """Call `on_synced` whenever a sync of this follower's log completes or fails. None removes the callback."""
        self._on_synced = on_synced

    def note_leader_high_watermark(self, high_watermark: int) -> None:
        """Record what the leader reported. It applies here only through `learn_from_leader`, once the log is durable."""
        assert not self.is_leader, "only followers fetch"
        self.leader_high_watermark = high_watermark

    def append_from_leader(self, records: memoryview, now_ms: int) -> None:
        """Append what the leader sent, as it is. Raises KafkaError as `Log.append_follower` does."""
        assert not self.is_leader, "only followers copy"
        self.log.now_ms = now_ms
        self.log.append_follower(records)
        self.replicated_in += len(records)

    def learn_from_leader(self, high_watermark: int, log_start: int) -> None:
        """Take over the leader's high watermark and log start, as far as they lie within this log. Raises KafkaError."""
        end = min(high_watermark, self.replicated_end)
        if self.log.producers.first_unstable_offset != ALL_SETTLED:
            self.log.producers.settle_transactions(max(end, self.high_watermark))
        if end > self.high_watermark:
            self.high_watermark = end
            size = self.log.size_bytes
            arrived = size - self._size_at_high_watermark
            self._size_at_high_watermark = size
            for reader in tuple(self.fetch_waiters):
                reader.data_arrived(max(arrived, 1))
            self._wake_stable()
        if log_start > self.log_start_offset:
            self.raise_log_start(min(log_start, self.log.end_offset))

    def cut(self, offset: int) -> None:
        """Drop everything from `offset` on that the leader does not have. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
        if offset < self.high_watermark:
            logger.warning("%r: cut at %d, below its high watermark %d", self, offset, self.high_watermark)
        self.log.producers.settle_transactions(self.high_watermark)  # so that it need not look further back
        self.log.truncate_to(offset)
        self.high_watermark = min(self.high_watermark, self.log.end_offset)
        self.log.producers.settle_transactions(self.high_watermark)

    @property
    def replicated_end(self) -> int:
        """The end of what this replica may vouch for to its leader: the synced end with `Fsync` (design section 3.4)."""
        return self.log.synced_end if self._fsync else self.log.end_offset

    @property
    def wants_sync(self) -> bool:
        """Whether a follower has to wait for a sync before it may fetch again."""
        return self._fsync and self.log.end_offset > self.log.synced_end

    @property
    def lag(self) -> int:
        """Committed records that are not here: 0 for a leader, -1 while a follower has not heard of its leader."""
        if self.is_leader:
            return 0
        return (
            max(self.leader_high_watermark - self.log.end_offset, 0)
            if self.leader_high_watermark >= 0
            else -1
        )

    # -- reads ---------------------------------------------------------------------------------------------------------

    def read(
        self, offset: int, max_bytes: int, *, min_one_batch: bool, committed: bool = False
    ) -> FileSlice | None:
        """Return what consumers may see from `offset` on, or None if there is nothing yet.

        `committed`: only below the last stable offset; `aborted_transactions` says what of it to leave out.

        Raises KafkaError OFFSET_OUT_OF_RANGE, and NOT_LEADER_OR_FOLLOWER beyond what a follower has: only the leader knows
        whether there is something. A client with old metadata would take a former leader's word for it, and begin anew.
        """
        high_watermark = self.high_watermark
        if offset == high_watermark:
            return None
        if offset > high_watermark:
            # Between the high watermark and the log end there is nothing to see yet; beyond the end never was anything.
            if offset > self.log.end_offset:
                raise KafkaError(
                    ErrorCode.OFFSET_OUT_OF_RANGE if self.is_leader else ErrorCode.NOT_LEADER_OR_FOLLOWER
                )
            return None
        end = self.last_stable_offset if committed else high_watermark
        return self.log.read(offset, max_bytes, end, min_one_batch=min_one_batch)

    def aborted_transactions(self, offset: int, records: FileSlice) -> list[tuple[int, int]]:
        """Return (producer id, first offset) of each aborted transaction of which there may be records in what was read."""
        if not self.log.has_aborted_transactions(offset):
            return []
        end = min(self.log.end_of(offset, records), self.last_stable_offset)
        return [(one.producer_id, one.first_offset) for one in self.log.aborted_transactions(offset, end)]

    def wait_for_stable(self, waiter: FetchWaiter) -> None:
        """Have a reader of committed records told when the last stable offset moves."""
        if not self.stable_waiters:
            self._stable_offset_told = self.last_stable_offset
            self._size_at_stable_offset = self.log.size_bytes
        self.stable_waiters[waiter] = None

    def read_for_follower(self, offset: int, max_bytes: int, *, min_one_batch: bool) -> FileSlice | None:
        """Return what a follower lacks from `offset` on, or None for nothing. Raises KafkaError(OFFSET_OUT_OF_RANGE)."""
        return self.log.read(offset, max_bytes, self.log.end_offset, min_one_batch=min_one_batch)

    @property
    def last_stable_offset(self) -> int:
        """Return the first offset that readers of committed records must not see yet.

        It is that of the oldest transaction without a committed marker, but never below the log start. Without such a
        transaction it is the high watermark.
        """
        high_watermark = self.high_watermark
        unstable = self.log.producers.first_unstable_offset
        return high_watermark if unstable >= high_watermark else max(unstable, self.log_start_offset)

    def diverging_epoch(self, last_fetched_epoch: int, fetch_offset: int) -> tuple[int, int] | None:
        """Return (epoch, end offset) where a reader's log parts from this one, or None if it does not (KIP-595).

        Raises KafkaError(OFFSET_OUT_OF_RANGE) for an epoch that this log knows nothing of.
        """
        epoch, end_offset = self.log.epoch_end_offset(last_fetched_epoch)
        if epoch < 0:
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, f"leader epoch {last_fetched_epoch} is not known")
        if epoch < last_fetched_epoch or end_offset < fetch_offset:
            return epoch, end_offset
        return None

    async def offset_for_timestamp(self, timestamp: int, end: int) -> OffsetAt | None:
        """Return the first record below `end` whose timestamp (ms) is not below `timestamp`, in whatever tier.

        Raises KafkaError LEADER_NOT_AVAILABLE, KAFKA_STORAGE_ERROR where the bucket has to be read and cannot be.
        """
        remote = await self._ask_bucket(
            end, lambda bucket, upper: bucket.offset_for_timestamp(timestamp, upper)
        )
        if remote is not None:
            return remote
        found = await self.log.offset_for_timestamp(timestamp, end)
        return OffsetAt(*found) if found is not None else None

    async def max_timestamp(self, end: int) -> OffsetAt | None:
        """Return the first record with the highest timestamp among those below `end`, None if none has one.

        Raises KafkaError as `offset_for_timestamp` does.
        """
        remote = await self._ask_bucket(end, lambda bucket, upper: bucket.max_timestamp(upper))
        found = await self.log.max_timestamp(end)
        if remote is not None and (found is None or remote.timestamp >= found[0]):
            return remote
        return OffsetAt(*found) if found is not None else None

    async def count_records(self, offset: int, max_batches: int) -> record_count.RecordCount:
        """Count the records that a consumer receives from `offset` on, in at most `max_batches`. Raises KafkaError."""
        start = max(offset, self.earliest_offset)
        return await record_count.count_records(
            self.log, self.tier, start, self.last_stable_offset, max_batches
        )

    async def _ask_bucket(
        self, end: int, ask: Callable[[RemoteLog, int], Awaitable[OffsetAt | None]]
    ) -> OffsetAt | None:
        """Return what is found below `end` among the records that only the bucket holds. Raises KafkaError."""
        if self.tier is None or self.tier.is_whole_here:
            return None
        while True:
            local_start = self.log.start_offset
            try:
                found = await ask(self.tier.loaded(), min(end, local_start))
            except RemoteError as error:
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(error)) from error
            if found is not None or self.log.start_offset == local_start:
                return found
            # Segments went meanwhile: what was here is in the bucket only.

    # -- offsets, epochs and producers ---------------------------------------------------------------------------------

    @property
    def log_start_offset(self) -> int:
        """First offset that can be read, in whatever tier."""
        return self.log.start_offset if self.tier is None else self.tier.log_start

    @property
    def local_log_start_offset(self) -> int:
        """First offset on the local disk; the log start as long as nothing is tiered."""
        return self.log.start_offset

    @property
    def earliest_offset(self) -> int:
        """The log start as clients may be told, behind what the bucket lost. Raises KafkaError(LEADER_NOT_AVAILABLE)."""
        if self.tier is None:
            return self.log.start_offset
        if not self.tier.is_whole_here:
            self.tier.loaded()
        return self.tier.readable_from

    @property
    def highest_tiered_offset(self) -> int:
        """Last offset in the bucket; -1 as long as nothing is. Raises KafkaError(LEADER_NOT_AVAILABLE)."""
        return self.tier.loaded().end_offset - 1 if self.tier is not None else -1

    @property
    def earliest_pending_upload_offset(self) -> int:
        """First offset that is not in the bucket; -1 where there is none. Raises KafkaError(LEADER_NOT_AVAILABLE)."""
        return max(self.tier.loaded().end_offset, self.tier.log_start) if self.tier is not None else -1

    @property
    def log_end_offset(self) -> int:
        """Offset of the next record."""
        return self.log.end_offset

    def epoch_at(self, offset: int) -> int:
        """Return the leader epoch in which the record at `offset` was written, or -1."""
        return self.log.epochs.epoch_of(offset)

    def epoch_end_offset(self, epoch: int) -> tuple[int, int]:
        """Return (largest epoch not above `epoch`, its end offset), or (-1, -1)."""
        return self.log.epoch_end_offset(epoch)

    @property
    def producers(self) -> Iterable[ProducerEntry]:
        """What is remembered of the producers of this partition."""
        return self.log.producers

    # -- where the log begins ------------------------------------------------------------------------------------------

    def start_tiering(self) -> PartitionTier:
        """Let a part of this partition lie in the bucket from now on. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
        if self.tier is None:
            self.tier = PartitionTier(self.log, self._tell_followers)
        return self.tier

    def raise_log_start(self, offset: int) -> None:
        """Let the log begin at `offset`, no later than its end, in all its tiers; followers learn of it.

        Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        if self.tier is not None:
            self.tier.raise_log_start(offset)
        self.log.advance_start(offset)
        self._wake_stable()
        self._tell_followers()

    def start_over(self, offset: int, tail: TailState | None = None) -> None:
        """Drop everything and begin at `offset`; `tail` is what came before, in the bucket.

        As its leader says, or, for one that leads, as the manifest does from which it recovers: its epoch begins there.
        Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        logger.warning("%r: its log [%d, %d) is not what counts; starting over at %d", self,
                       self.log.start_offset, self.log.end_offset, offset)  # fmt: skip
        self.log.reset_to(offset, *(tail or ()))
        self.high_watermark = offset
        if self.leadership is not None:
            self.log.epochs.assign(self.leader_epoch, offset)
            self.leadership.begin_at(offset)

    async def delete_records(self, before_offset: int) -> int:
        """Raise the log start to `before_offset` (-1: to the high watermark) and return the low watermark.

        Waits until everybody who counts has the new log start: every replica in sync, as it says in its fetches, and for a
        tiered partition the bucket first (design section 6). Raises KafkaError OFFSET_OUT_OF_RANGE, POLICY_VIOLATION,
        KAFKA_STORAGE_ERROR, NOT_LEADER_OR_FOLLOWER.
        """
        self.check_leader()
        if self.log.config.only_compact:
            raise KafkaError(
                ErrorCode.POLICY_VIOLATION, "cleanup.policy is compact: records go by their keys"
            )
        offset = self.high_watermark if before_offset == -1 else before_offset
        if not 0 <= offset <= self.high_watermark:
            raise KafkaError(
                ErrorCode.OFFSET_OUT_OF_RANGE,
                f"offset {offset} is beyond the high watermark {self.high_watermark}",
            )
        if self.tier is not None:
            self.tier.ask_log_start(offset)
        else:
            self.raise_log_start(offset)
        while (low := self.low_watermark()) < offset:
            moved = asyncio.get_running_loop().create_future()
            self._deletions[moved] = None
            try:
                await moved
            finally:
                del self._deletions[moved]
            self.check_leader()
        return low

    def low_watermark(self) -> int:
        """Return the lowest log start of the replicas in sync, -1 while one has not said; only the leader knows it."""
        leadership = self.leadership
        if leadership is None:
            return -1
        return leadership.low_watermark(self.log_start_offset, leadership.state.isr_ids)

    # -- telling those who wait ----------------------------------------------------------------------------------------

    def _tell_followers(self) -> None:
        """Tell followers, and let DeleteRecords look again."""
        for follower, key in tuple(self.replica_waiters.items()):
            follower.high_watermark_moved(key)
        self._wake_deletions()

    def _wake_stable(self) -> None:
        """Tell readers of committed records, if the last stable offset moved."""
        stable_offset = self.last_stable_offset
        if not self.stable_waiters or stable_offset <= self._stable_offset_told:
            return
        size = self.log.size_bytes
        arrived = max(size - self._size_at_stable_offset, 1)
        self._stable_offset_told, self._size_at_stable_offset = stable_offset, size
        for waiter in tuple(self.stable_waiters):
            waiter.data_arrived(arrived)

    def _wake_fetches(self, byte_count: int) -> None:
        for waiter in (*self.fetch_waiters, *self.stable_waiters):
            waiter.data_arrived(byte_count)
        for follower, key in tuple(self.replica_waiters.items()):
            follower.data_arrived(key)
        self._wake_deletions()

    def _wake_deletions(self) -> None:
        """Let requests that delete records look at the low watermark again."""
        for moved in self._deletions:
            if not moved.done():
                moved.set_result(None)


class Marker(NamedTuple):
    """The end of a producer's transaction, as its coordinator decided.

    `transaction_version` 2 raises the producer's epoch with each transaction, so its markers carry a newer one than the
    records (KIP-890).
    """

    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    committed: bool
    transaction_version: int


class AppendWaiter(Protocol):
    """A produce request that waits for one of its partitions.

    `patient`: it is not told when the ISR falls below its minimum after the write (NOT_ENOUGH_REPLICAS_AFTER_APPEND), it
    waits until the record is committed or its leader is another one. Coordinators are: what they wrote, they believe.
    """

    acks: int
    patient: bool

    def partition_done(self, row: list[object]) -> None:
        """Take note that the partition behind `row` is settled; `row` holds its answer."""
        ...


# Positions in the row that a produce response encodes: (partition, error, base offset, append time, log start[, message,
# record errors, leader]).
ROW_ERROR = 1
ROW_BASE_OFFSET = 2
ROW_APPEND_TIME = 3
ROW_START_OFFSET = 4
ROW_LEADER = 7
PendingAppend = tuple[AppendWaiter, list[object], int]
"""(waiter, its row, the offset that must be passed before it is acknowledged)"""


class PendingAppends:
    """Appends of one partition that are written and not acknowledged, in the order of their offsets.

    They are bounded by the produce requests under way, which each connection limits, and by the batches of coordinators.

    Each of them is in one queue: `until_synced` is for the leader's synced end, `until_committed` for the high watermark.
    A queue stays the same object for good, so that whoever handles every request may hold on to it.
    """

    __slots__ = ("until_committed", "until_synced")

    def __init__(self) -> None:
        self.until_synced: deque[PendingAppend] = deque()
        self.until_committed: deque[PendingAppend] = deque()

    def fail(self, code: ErrorCode) -> None:
        """Answer all of them with `code`."""
        entries = [*self.until_synced, *self.until_committed]
        self.until_synced.clear()
        self.until_committed.clear()
        settle(entries, code)

    def fail_impatient(self) -> None:
        """Tell producers that the ISR fell below its minimum after their records were written; these may survive."""
        queue = self.until_committed
        entries = [entry for entry in queue if not entry[0].patient]
        if entries:
            _keep(queue, [entry for entry in queue if entry[0].patient])
            settle(entries, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)

    def forget(self, waiter: AppendWaiter) -> list[list[object]]:
        """Drop a waiter whose time is up and return the rows that were not settled."""
        rows: list[list[object]] = []
        for queue in (self.until_synced, self.until_committed):
            rows.extend(entry[1] for entry in queue if entry[0] is waiter)
            _keep(queue, [entry for entry in queue if entry[0] is not waiter])
        return rows


def _keep(queue: deque[PendingAppend], kept: list[PendingAppend]) -> None:
    queue.clear()
    queue.extend(kept)


def settle(entries: Iterable[PendingAppend], code: ErrorCode) -> None:
    """Answer waiting appends with an error code: the outcome is unknown to them, and they may retry."""
    for waiter, row, _ in entries:
        row[ROW_ERROR] = code
        row[ROW_BASE_OFFSET] = -1
        row[ROW_APPEND_TIME] = -1
        waiter.partition_done(row)


class FetchWaiter(Protocol):
    """A consumer's fetch request that waits for data."""

    def data_arrived(self, byte_count: int) -> None:
        """Take note that about `byte_count` more bytes became visible, or that the partition changed its role."""
        ...


class ReplicaWaiter(Protocol):
    """Somebody who copies partitions from here; it gave each of them a `key` to be told with."""

    def data_arrived(self, key: tuple[str | bytes, int]) -> None:
        """Take note that something was written to the partition, or that it changed its role."""
        ...

    def high_watermark_moved(self, key: tuple[str | bytes, int]) -> None:
        """Take note that followers have something to learn, of this or the log start, although there is nothing to copy."""
        ...
