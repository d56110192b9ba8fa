"""The local replica of one partition: its role, its high watermark and the requests that wait for it.

The replica manager moves a partition between roles:

    idle ──another broker leads──▶ following ──this incarnation is elected──▶ leading ──new epoch──▶ ...

In every role, a partition reports its offsets and serves records below the high watermark. A leader appends produced
batches and advances the high watermark to the lowest log end in the ISR, which `Leadership` tracks. A follower appends
the leader's batches, truncates records that the leader does not have, and adopts the leader's high watermark.

A produced batch passes through three steps:

1. `Partition.stage` validates the batch and assigns its offsets, in memory.
2. `Partition.write_staged` writes all staged batches with one system call.
3. The request waits in `PendingAppends` until `Partition.synced` or `Partition.advance_high_watermark` acknowledges it.

The *synced end* is the offset up to which the log has been flushed to disk. The moment of the acknowledgement depends on
`acks` and on the cluster's `FlushMode` (docs/design/cluster.md#isr-and-high-watermark):

| acks | `flush: Fsync` | `flush: Replicated` |
|------|----------------|---------------------|
| 0 | no response | no response |
| 1 | the leader's synced end passes the record | the record is written |
| all | the high watermark passes the record | the high watermark passes the record |

With `Fsync`, the high watermark follows the *synced* end, so consumers see only synced records. Followers may fetch
unsynced records so that their sync overlaps with the leader's. This is safe because a crashed leader returns in a new
epoch, in which the replicas compare their logs.

In a tiered partition, timestamp lookups search the bucket too. Until a new leader has loaded the manifest, requests that
need it fail with the retriable LEADER_NOT_AVAILABLE (docs/design/tiering.md#claim-then-read-write-then-look).

All code here runs on the event loop's thread and never waits for the disk. Appends go to the page cache, and the flusher
makes them durable. Truncations and new log start offsets complete in threads
(docs/design/log.md#the-event-loop-never-waits-for-the-disk).

`stage`, `write_staged`, `synced`, `advance_high_watermark` and the reads run for every batch or fetch. They repeat short
expressions, such as that of `replicated_end`, to save a call.
"""

import logging
from collections import deque
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, NoReturn, Protocol

from strandline_broker.log.housekeeping.sealing import seal_with_leader
from strandline_broker.log.state.transactions import ALL_SETTLED
from strandline_broker.replica import record_count, timestamps
from strandline_broker.replica.compaction import reset_followers_if_incomplete
from strandline_broker.replica.leadership import Leadership
from strandline_broker.replica.log_start_requests import LogStartRequests
from strandline_broker.replica.misses import Misses
from strandline_broker.replica.remote import OffsetAt, TrailerState
from strandline_broker.replica.tier import PartitionTier
from strandline_broker.replica.write_waits import WriteWaits
from strandline_broker.seams.clock import SystemClock
from strandline_protocol.append_mirrored import MIRRORED_PRODUCER_BIT
from strandline_protocol.batch import HEADER_SIZE, NO_SEQUENCE, read_header
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.produce import ProduceResult

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from strandline_broker.log.config import LogConfig
    from strandline_broker.log.log import Log
    from strandline_broker.log.producers import ProducerEntry, Verification
    from strandline_broker.replica.probe import PartitionProbe
    from strandline_cluster.model import PartitionState, ReplicaRef
    from strandline_protocol.file_range import FileRange

logger = logging.getLogger(__name__)


class FlushMode(Enum):
    """When a write is complete: after fdatasync with `Fsync`, or once in the page cache with `Replicated`, as in Kafka."""

    FSYNC = "Fsync"
    REPLICATED = "Replicated"


class Alignment(Enum):
    """What a new leader must take from the bucket before it serves the partition.

    Normally the leader's log has every committed record. After a restore, or after an election that may have lost records,
    the bucket may have records that the log lacks. The cluster store then marks the partition as `recovering`, and the
    leader must first *align* itself with the bucket (docs/design/cluster.md#epochs and
    docs/design/tiering.md#claim-then-read-write-then-look):

        NONE ◀──finish_alignment── LOG, OFFSETS ◀──elected while `recovering` is set

    The leader clears the flag once all in-sync replicas have the records that the alignment appended.
    """

    NONE = "none"
    """Nothing needs to be aligned, or the alignment is complete."""
    LOG = "log"
    """The leader serves neither clients nor followers until its log agrees with the bucket.

    A manifest of this leader's epoch must also be confirmed in the bucket.
    """
    OFFSETS = "offsets"
    """Groups wait until their committed offsets are loaded from a snapshot in the bucket.

    The log itself is compacted and not tiered, and is served as usual.
    """


def required_alignment(
    state: PartitionState, *, has_bucket: bool, may_have_uploads: bool, has_group_offsets: bool
) -> Alignment:
    """Return the alignment that the leader of `state` must perform first.

    `may_have_uploads` means that the bucket may have records of the partition, even if its uploads are switched off now.
    `has_group_offsets` means that it belongs to `__consumer_offsets` or `__share_group_state`. Other partitions, and
    brokers without a bucket, have nothing to align.
    """
    if not state.recovering or not has_bucket:
        return Alignment.NONE
    if may_have_uploads:
        return Alignment.LOG
    return Alignment.OFFSETS if has_group_offsets else Alignment.NONE


NEW_LEADER_MS: Final = 10_000
"""Grace period in which a sequence gap gets the retriable NOT_LEADER_OR_FOLLOWER instead of OUT_OF_ORDER_SEQUENCE_NUMBER.

Suppose that a producer has batches 5, 6 and 7 in flight, and batch 5 is rejected with a retriable error, for example
because this broker is not the leader yet. Batches 6 and 7 then seem to skip a sequence number. With a retriable error, the
producer simply resends all three in order. After a sequence error, librdkafka would bump its epoch for all partitions and
resend batches that may have been written, which creates duplicates.

The period starts with the first batch of a leader epoch, and again with the first batch after a retriable rejection.
"""
_RETRIED_IN_ORDER: Final = frozenset(
    {ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.REQUEST_TIMED_OUT}
)
"""The retriable errors after which the grace period of `NEW_LEADER_MS` starts again."""
_FOLLOWING: Final = (
    "a mirror copies this topic from another cluster; write to that cluster, or promote the topic"
)
"""The error message for a *following* topic, which a mirror fills from another cluster. This is unrelated to followers."""


class Partition:
    """A partition that has a replica on this broker.

    `leader_epoch` is -1 until the cluster store assigns a leader. `leadership` is set exactly while this broker leads.

    Attributes are public so that the hot paths can read them directly. Only this class assigns them, except for the byte
    counters.
    """

    __slots__ = (
        "_coordinator_errors",
        "_end_at_role_start",
        "_fsync",
        "_gap_grace_since_ms",
        "_inherited_end",
        "_is_proven",
        "_log_start_requests",
        "_notified_stable_offset",
        "_on_store_update",
        "_on_synced",
        "_size_at_high_watermark",
        "_size_at_stable_offset",
        "_staged",
        "_until_committed",
        "_until_synced",
        "_waits",
        "alignment",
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
        "misses",
        "pending_appends",
        "probe",
        "replica_waiters",
        "replicated_in",
        "replicated_out",
        "stable_waiters",
        "tier",
        "topic",
        "topic_id",
        "transfers",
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
        waits: WriteWaits | None = None,
        probe: PartitionProbe[Partition] | None = None,
    ) -> None:
        """`high_watermark` is the last one known to this broker. `hidden` means that the topic is deleted but not purged.

        `on_store_update` is called when the leader has a change for the cluster store: see `request_store_update`.
        `waits` receives the time that each write waits for its acknowledgement.
        """
        self.hidden = hidden
        self.topic = topic
        self.topic_id = topic_id
        self.index = index
        self.log = log
        self.probe = probe
        """None except in tests (`replica.probe`)."""
        log.on_written = self.synced
        self.tier = PartitionTier(log, self._notify_followers, probe) if log.tier is not None else None
        """The remote tier, or None if the partition is not tiered."""
        self._fsync = flush is FlushMode.FSYNC
        self.high_watermark = max(log.start_offset, min(high_watermark, log.synced_end))
        log.producers.settle_transactions(self.high_watermark)
        # The log's size when the high watermark last advanced. Fetches are told how much it has grown since.
        self._size_at_high_watermark = log.size_bytes

        self.is_leader = False
        self.leader_id = -1
        self.leader_epoch = -1
        # Whether `is_proven` became true in an earlier role. It then stays true for as long as the log is open.
        self._is_proven = False
        self._end_at_role_start = -1  # the log end at the last `resign`
        self.leadership: Leadership | None = None
        self.isr_size = 0
        self.min_isr = 1
        self.alignment = Alignment.NONE
        """The alignment that this leader has yet to perform."""
        # The log end at the last `inherit_transactions`. Open transactions that began below it are inherited.
        self._inherited_end = 0
        self._on_store_update = on_store_update
        self.unfit_epoch = unfit_epoch
        """The leader epoch in which this broker has stepped down and must not lead again, or -1.

        A leader steps down when its log loses records that followers may have copied. If it continued in the same epoch,
        it would write other records at those offsets, and the followers could not detect the difference.
        """
        self.leader_high_watermark = -1
        """On a follower, the last high watermark that the leader reported; -1 before the first response."""
        self._on_synced: Callable[[], None] | None = None

        # The appends that `stage` has accepted and that the next `write_staged` writes.
        self._staged: list[PendingAppend] = []
        self._waits = waits if waits is not None else WriteWaits(SystemClock())
        self.pending_appends = PendingAppends()
        """Appends that are written and wait to be acknowledged."""
        # Aliases that save an attribute lookup for every batch.
        self._until_synced = self.pending_appends.until_synced
        self._until_committed = self.pending_appends.until_committed
        # When the grace period of `NEW_LEADER_MS` began. The value -1 sends the next batch through `_admit_first_batch`,
        # which starts the period. That method also checks `awaits_repair`, so that `stage` need not do so for every
        # batch. The value is therefore also set to -1 when the log begins to await a repair.
        self._gap_grace_since_ms = -1
        self._coordinator_errors: dict[ErrorCode, str] = {}
        self.fetch_waiters: dict[FetchWaiter, None] = {}
        """Fetches that wait for the high watermark to advance. All waiter dicts are used as ordered sets."""
        self.stable_waiters: dict[FetchWaiter, None] = {}
        """`read_committed` fetches that wait for the last stable offset to advance."""
        # The last stable offset and the log size when the first of these fetches began to wait, or was last notified.
        self._notified_stable_offset = self._size_at_stable_offset = 0
        self.replica_waiters: dict[ReplicaWaiter, tuple[str | bytes, int]] = {}
        """Followers' fetches that wait for appends, each with the key under which it knows this partition."""
        self._log_start_requests = LogStartRequests()

        # Bytes since the log was opened, for metrics: from producers, to consumers, and between replicas.
        self.bytes_in = self.bytes_out = self.replicated_in = self.replicated_out = 0
        self.transfers = 0  # the appends and reads that carried those bytes
        self.misses = Misses()
        """The offsets that consumers have passed over after OFFSET_OUT_OF_RANGE (`replica.misses`)."""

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
        alignment: Alignment = Alignment.NONE,
    ) -> None:
        """Become the leader in the epoch of `state`, or apply a change within that epoch. `now` is monotonic seconds.

        `min_isr` is the effective minimum. `attempts` are ISR changes of unknown outcome from before a clean restart, and
        they apply before the high watermark first moves. Within an epoch, `alignment` can only change to NONE.

        Raises KafkaError(FENCED_LEADER_EPOCH) if the log has seen a later epoch, or if this broker has stepped down in
        this epoch (docs/design/cluster.md#epochs).
        """
        epoch = state.leader_epoch
        if epoch < self.leader_epoch or epoch < self.log.last_epoch or epoch <= self.unfit_epoch:
            raise KafkaError(
                ErrorCode.FENCED_LEADER_EPOCH,
                f"{self.topic}-{self.index}: cannot lead in epoch {epoch}; the latest local epoch is "
                f"{max(self.leader_epoch, self.log.last_epoch)}",
            )
        self.isr_size = len(state.isr)
        self.min_isr = min_isr
        if self.leadership is not None and epoch == self.leader_epoch:
            self._continue_epoch(self.leadership, state, alignment)
        else:
            self._begin_epoch(own, state, now, attempts, alignment)

    def _continue_epoch(self, leadership: Leadership, state: PartitionState, alignment: Alignment) -> None:
        """Apply a newer state of the epoch in which this broker already leads."""
        leadership.confirm(state, self.min_isr)
        if leadership.is_below_min_isr:
            self.pending_appends.fail_under_min_isr()
        awaits_new_epoch = self.tier is not None and self.tier.awaits_alignment
        if alignment is Alignment.NONE and not awaits_new_epoch:
            self.finish_alignment()
        self.advance_high_watermark()
        self._log_start_requests.wake()
        if self.probe is not None:
            self.probe.after_lead(self, is_new_epoch=False)

    def _begin_epoch(
        self,
        own: ReplicaRef,
        state: PartitionState,
        now: float,
        attempts: Iterable[PartitionState],
        alignment: Alignment,
    ) -> None:
        """Give up the former role, and lead in the epoch of `state`."""
        epoch = state.leader_epoch
        self._is_proven = self.is_proven
        self.pending_appends.fail(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if self.tier is not None:
            self.tier.begin_leading()
        self.leader_id = own.broker_id
        self.leader_epoch = epoch
        self.is_leader = True
        self.alignment = alignment
        self._gap_grace_since_ms = -1
        self.log.epochs.assign(epoch, self.log.end_offset)
        if self.tier is not None:
            self.log.time_next_append()
        if alignment is not Alignment.LOG:
            reset_followers_if_incomplete(self.log, epoch)
        self.log.producers.settle_transactions(self.high_watermark)  # the log may have been opened again
        self.leadership = Leadership(own, state, self.min_isr, self.log.end_offset, now)
        for attempt in attempts:
            self.leadership.attempt(attempt)
        self._wake_fetches()
        self.advance_high_watermark()
        if self.probe is not None:
            self.probe.after_lead(self, is_new_epoch=True)

    @property
    def waits_for_bucket(self) -> bool:
        """Whether this broker leads, but rejects appends until it has aligned or compared its log with the bucket."""
        awaits_comparison = self.tier is not None and self.tier.awaits_comparison
        return self.is_leader and (self.alignment is Alignment.LOG or awaits_comparison)

    def await_alignment(self) -> None:
        """Stop serving, because this leader has requested an epoch in which the bucket's records replace its log."""
        self.alignment = Alignment.LOG

    def finish_alignment(self) -> None:
        """Start serving, because the alignment of this epoch is complete."""
        leadership = self.leadership
        if leadership is None or self.alignment is Alignment.NONE:
            return
        self.alignment = Alignment.NONE
        leadership.initial_end = self.log.end_offset
        self.advance_high_watermark()

    @property
    def may_end_recovering(self) -> bool:
        """Whether the leader may clear the partition's `recovering` flag in the cluster store."""
        leadership = self.leadership
        return self.alignment is Alignment.NONE and leadership is not None and leadership.may_end_recovering

    @property
    def is_proven(self) -> bool:
        """Whether this log is known to be up to date, so that it cannot be an old one from a backup (`replica.old_logs`).

        A log is unproven when it is opened. A follower proves it by catching up with its leader. A leader proves it when
        every ISR member has fetched from it, and has thereby shown that their logs agree.
        """
        if self._is_proven:
            return True
        if self.leadership is not None:
            # `committed_end` is -1 until all required followers have fetched. Only its sign matters here.
            return self.leadership.committed_end(0) >= 0
        # A new leader's high watermark may be too low, so the log must also have reached the start of the epoch.
        # It has if it ends in that epoch, or if the leader had nothing to send.
        if self.lag != 0:
            return False
        return self.log.last_epoch == self.leader_epoch or self.log.end_offset == self._end_at_role_start

    def note_outside_isr(self) -> None:
        """Treat the log as proven, because this follower must catch up before a leader adds it to the ISR again."""
        self._is_proven = True

    def resign(self, leader_id: int, leader_epoch: int) -> None:
        """Stop leading, fail pending appends and wake fetches. `leader_id` is the new leader, or -1 if there is none."""
        self._is_proven = self.is_proven
        self._end_at_role_start = self.log.end_offset
        self.is_leader = False
        self.leadership = None
        self.alignment = Alignment.NONE
        self.leader_high_watermark = -1
        self.leader_id = leader_id
        self.leader_epoch = max(self.leader_epoch, leader_epoch)
        self.isr_size = 0
        if self.tier is not None:
            self.tier.resign()
        self.pending_appends.fail(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        self._wake_fetches()

    def step_down(self) -> None:
        """Stop leading, and never lead in the current epoch again, not even after a clean restart."""
        self.unfit_epoch = self.leader_epoch
        self.resign(-1, self.leader_epoch)

    def suspend_for_recovery(self) -> None:
        """Give up the current role before the failed log is truncated to its synced end.

        A leader steps down if followers may have copied what is truncated, or if consumers may have read it. Only a new
        epoch tells them that other records have taken the offsets.
        """
        leadership = self.leadership
        has_followers = leadership is not None and len(leadership.state.replicas) > 1
        has_served_unsynced = leadership is not None and self.high_watermark > self.log.synced_end
        if has_followers or has_served_unsynced:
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
        """Wake the `IsrKeeper`, because this partition has a change for the cluster store, such as a new leader epoch."""
        if self._on_store_update is not None:
            self._on_store_update()

    def withdraw_isr_change(self, state: PartitionState) -> None:
        """Stop counting an attempted ISR that the cluster store has rejected."""
        if self.leadership is not None:
            self.leadership.give_up(state)
            self.advance_high_watermark()

    def stop_waiting_for_follower(self) -> None:
        """End the wait that `Leadership.wait_for` has begun, if it still lasts."""
        if self.leadership is not None and self.leadership.awaited is not None:
            self.leadership.wait_for(None)
            self.advance_high_watermark()

    def check_leader(self, current_leader_epoch: int = -1) -> None:
        """Reject a request that was sent to the wrong broker or with another leader epoch (KIP-320).

        A leader that is still aligning its log rejects all requests. Raises KafkaError NOT_LEADER_OR_FOLLOWER,
        FENCED_LEADER_EPOCH or UNKNOWN_LEADER_EPOCH.
        """
        if not self.is_leader or self.alignment is Alignment.LOG:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if current_leader_epoch >= 0 and current_leader_epoch != self.leader_epoch:
            self._reject_epoch(current_leader_epoch)

    def check_reader(self, current_leader_epoch: int = -1) -> None:
        """Reject a consumer that this broker can serve neither as the leader nor as a follower (KIP-392).

        Raises KafkaError as `check_leader` does.
        """
        if not self.is_leader and self.leader_id < 0:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if current_leader_epoch >= 0 and current_leader_epoch != self.leader_epoch:
            self._reject_epoch(current_leader_epoch)

    def _reject_epoch(self, current_leader_epoch: int) -> None:
        if current_leader_epoch < self.leader_epoch:
            raise KafkaError(ErrorCode.FENCED_LEADER_EPOCH)
        raise KafkaError(ErrorCode.UNKNOWN_LEADER_EPOCH)

    # -- leading: appends ----------------------------------------------------------------------------------------------

    def stage(
        self,
        waiter: AppendWaiter,
        row: ProduceResult,
        records: memoryview,
        now_ms: int,
        checked: LogConfig | None = None,
        verification: Verification | None = None,
    ) -> bool:
        """Validate one produced batch and assign its offsets. The next `write_staged` writes it.

        Returns True for the first batch since the last write, so that the caller knows to call `write_staged`. `row`
        is the partition's part of the response. It is filled here, and `waiter` receives it when the batch is acknowledged
        or has failed. See `Log.stage` for `checked`. A transactional batch needs the `verification` that `verify` returned
        before the coordinator was queried.

        Raises KafkaError, DeepValidationRequiredError.
        """
        if self.probe is not None:
            self.probe.before_stage(self)
        if (
            not self.is_leader
            or self.alignment is Alignment.LOG
            or (waiter.acks == -1 and self.isr_size < self.min_isr)
        ):
            self._reject_append()
        if self.log.config.is_following:
            raise KafkaError(ErrorCode.POLICY_VIOLATION, _FOLLOWING)
        if self._gap_grace_since_ms < 0:
            self._admit_first_batch(records, now_ms)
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
        self.transfers += 1
        row.base_offset = staged.base_offset
        row.append_time_ms = staged.log_append_time_ms
        row.log_start_offset = self.log.start_offset if self.tier is None else self.tier.log_start
        self._staged.append((waiter, row, staged.last_offset + 1))
        if self.probe is not None:
            self.probe.after_stage(self, records, row.base_offset)
        return len(self._staged) == 1

    def _admit_first_batch(self, records: memoryview, now_ms: int) -> None:
        """Start the grace period of `NEW_LEADER_MS`, unless the log awaits a repair (`replica.gap_wait`).

        During that wait, duplicates cannot be detected, so a batch with a producer id raises
        KafkaError(KAFKA_STORAGE_ERROR). Other batches pass. The period does not start, so the next batch is checked here
        too. The same holds for a batch that `_check_comparison` rejects.
        """
        self._check_comparison()
        if not self.log.awaits_repair:
            self._gap_grace_since_ms = now_ms
        elif len(records) >= HEADER_SIZE and read_header(records).producer_id >= 0:
            raise KafkaError(
                ErrorCode.KAFKA_STORAGE_ERROR,
                "the leader is repairing batches that it needs to detect duplicates",
            )

    def _check_comparison(self) -> None:
        """Raise KafkaError(NOT_LEADER_OR_FOLLOWER) while an append could take an offset that the bucket already has."""
        if self.tier is not None and self.tier.awaits_comparison:
            raise KafkaError(
                ErrorCode.NOT_LEADER_OR_FOLLOWER,
                "the leader is still comparing this partition with the bucket",
            )

    def append_mirrored(
        self, waiter: AppendWaiter, row: ProduceResult, records: memoryview, now_ms: int
    ) -> None:
        """Write the result of `mirrored.join_batches`. `waiter` is notified when the log end is committed.

        Raises KafkaError NOT_LEADER_OR_FOLLOWER, NOT_ENOUGH_REPLICAS, KAFKA_STORAGE_ERROR.
        """
        if not self.is_leader or self.alignment is Alignment.LOG or self.isr_size < self.min_isr:
            self._reject_append()
        self._check_comparison()
        self.log.now_ms = now_ms
        self.log.append_follower(records, self.leader_epoch, gaps_below=0)
        self.bytes_in += len(records)
        self._staged.append((waiter, row, self.log.end_offset))

    def _reject_append(self) -> NoReturn:
        """Raise the KafkaError for a rejected append: NOT_LEADER_OR_FOLLOWER or NOT_ENOUGH_REPLICAS."""
        if not self.is_leader:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        self._gap_grace_since_ms = -1
        if self.alignment is Alignment.LOG:
            raise KafkaError(
                ErrorCode.NOT_LEADER_OR_FOLLOWER,
                "the leader is still recovering this partition from the bucket",
            )
        raise KafkaError(
            ErrorCode.NOT_ENOUGH_REPLICAS,
            f"{self.isr_size} in-sync replicas, min.insync.replicas is {self.min_isr}",
        )

    def verify(
        self, producer_id: int, producer_epoch: int, sequence: int = NO_SEQUENCE, *, bumps_epoch: bool = False
    ) -> Verification:
        """Start verifying that a producer's transaction includes this partition (KIP-890).

        Before the first batch of a transaction is appended, the transaction's coordinator must confirm that it knows the
        partition. The transaction could end while that query is under way. The caller therefore calls this method *before*
        the query and passes the result to `stage`, which rejects the batch if a marker has arrived in between. The result
        is `IS_OPEN` if no query is needed. See `producers.Verification` for `bumps_epoch`.

        Raises the retriable KafkaError(NOT_ENOUGH_REPLICAS) if the batch would continue an inherited transaction of an
        older producer epoch, and POLICY_VIOLATION if a mirror still fills this topic.
        """
        if self.log.config.mirror_source:
            self._check_mirrored_producer(producer_id)
        if self.log.producers.first_unstable_offset < self._inherited_end:
            self._check_inherited_producer(producer_id, producer_epoch)
        return self.log.producers.verify(producer_id, producer_epoch, sequence, bumps_epoch=bumps_epoch)

    def _check_inherited_producer(self, producer_id: int, producer_epoch: int) -> None:
        """Raise KafkaError if the producer has an inherited transaction from an older producer epoch."""
        for entry in self.inherited_transactions():
            if entry.producer_id == producer_id and entry.epoch < producer_epoch:
                raise KafkaError(
                    ErrorCode.NOT_ENOUGH_REPLICAS,
                    "the producer's previous transaction has not ended here yet",
                )

    def _check_mirrored_producer(self, producer_id: int) -> None:
        """Raise KafkaError unless a producer may begin a transaction in this mirrored topic."""
        if self.log.config.is_following:
            self.check_leader()
            raise KafkaError(ErrorCode.POLICY_VIOLATION, _FOLLOWING)
        # A mirror of this topic gives both producers the same id, so their transactions must not overlap.
        if self._has_open_transaction(producer_id | MIRRORED_PRODUCER_BIT):
            raise KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS, "a copied transaction has not ended here yet")

    def write_marker(self, waiter: AppendWaiter, row: ProduceResult, marker: Marker, now_ms: int) -> bool:
        """Stage a transaction marker. Return whether it is the first batch staged since the last write.

        `write_staged` writes the marker, and `waiter` is notified when it is committed. Markers are exempt from
        disk back-pressure. A duplicate marker is appended again and has no effect. Raises KafkaError
        INVALID_PRODUCER_EPOCH, TRANSACTION_COORDINATOR_FENCED, NOT_LEADER_OR_FOLLOWER, NOT_ENOUGH_REPLICAS,
        KAFKA_STORAGE_ERROR, and POLICY_VIOLATION for a copied transaction of a following topic.
        """
        if not self.is_leader or self.alignment is Alignment.LOG or self.isr_size < self.min_isr:
            self._reject_append()
        self._check_comparison()
        is_mirrored = marker.producer_id >= MIRRORED_PRODUCER_BIT
        if self.log.config.is_following and is_mirrored:
            raise KafkaError(ErrorCode.POLICY_VIOLATION, _FOLLOWING)
        has_ended_here = is_mirrored and not self._has_open_transaction(marker.producer_id)
        if self.log.config.is_following or has_ended_here:
            # There is no transaction to end, and a coordinator would retry a rejected marker forever.
            waiter.partition_done(row)
            return False
        offset = self.log.stage_marker(self.leader_epoch, now_ms, **marker._asdict())
        row.base_offset = offset
        self._staged.append((waiter, row, offset + 1))
        if self.probe is not None:
            self.probe.after_marker(self, offset)
        return len(self._staged) == 1

    def append_own_marker(self, marker: Marker, now_ms: int) -> None:
        """Write a marker without a waiter (`replica.uncoordinated`). Raises KafkaError(KAFKA_STORAGE_ERROR)."""
        self.log.stage_marker(self.leader_epoch, now_ms, **marker._asdict())
        self.log.write_staged()
        self.log.sync_soon()
        self._wake_fetches()
        self.advance_high_watermark()

    def note_rejected(self, code: ErrorCode) -> None:
        """Record that a batch was rejected, for whatever reason. A retriable rejection restarts `NEW_LEADER_MS`."""
        if code in _RETRIED_IN_ORDER:
            self._gap_grace_since_ms = -1

    def note_coordinator_error(self, error: KafkaError) -> None:
        """Record that a coordinator could not append to this internal partition, so that the problem can be reported."""
        self._coordinator_errors.setdefault(error.code, error.message)

    def take_coordinator_errors(self) -> dict[ErrorCode, str]:
        """Return the first message of each error that was recorded since the last call."""
        errors, self._coordinator_errors = self._coordinator_errors, {}
        return errors

    def write_staged(self) -> bool:
        """Write the staged batches with one system call. Return whether the caller must now have the log synced.

        Each append is acknowledged at once if its `acks` allow that, and is queued in `pending_appends` otherwise. Waiting
        followers are notified. If the write fails, every staged append gets the error code, and the log is unchanged.
        """
        staged = self._staged
        self._staged = []
        try:
            self.log.write_staged()
        except KafkaError as error:
            self._gap_grace_since_ms = -1
            settle(staged, error.code)
            return False
        fsync = self._fsync
        # The original of a duplicate batch may already be committed, in which case the duplicate does not wait.
        high_watermark = self.high_watermark
        durable_end = self.log.synced_end if fsync else self.log.written_end
        now = self._waits.clock.monotonic()
        for entry in staged:
            waiter, row, offset = entry
            row.appended_at = now
            if waiter.acks == -1:
                if offset <= high_watermark:
                    waiter.partition_done(row)
                else:
                    self._until_committed.append(entry)
            elif waiter.acks == 0:
                waiter.partition_done(row)
            elif offset <= durable_end:
                self._waits.add(0.0)
                waiter.partition_done(row)
            else:
                self._until_synced.append(entry)
        if self.replica_waiters:
            for follower, key in self.replica_waiters.items():
                follower.data_arrived(key)
        if fsync:
            return self.log.end_offset > durable_end
        if self.leadership is not None and self.leadership.alone:
            self.advance_high_watermark()  # otherwise only a follower's fetch can commit the new records
        return False

    def synced(self) -> None:
        """Acknowledge the appends that are now complete. Called when a thread has advanced `replicated_end`."""
        if self._until_synced:
            self._acknowledge(
                self._until_synced, self.log.synced_end if self._fsync else self.log.written_end
            )
        if self.is_leader:
            self.advance_high_watermark()
        elif self._on_synced is not None:
            self._on_synced()

    def _acknowledge(self, waiters: deque[PendingAppend], end: int) -> None:
        """Complete the appends in a queue up to the offset `end`."""
        waits = self._waits
        now = waits.clock.monotonic()
        while waiters and waiters[0][2] <= end:  # the end offset of the oldest `PendingAppend`
            waiter, row, _ = waiters.popleft()
            waits.add(now - row.appended_at)
            waiter.partition_done(row)

    def sync_failed(self) -> None:
        """Fail all pending appends, because unsynced records must never be acknowledged after a failed fsync."""
        self.pending_appends.fail(ErrorCode.KAFKA_STORAGE_ERROR)
        if self._on_synced is not None:
            self._on_synced()

    # -- leading: open transactions ------------------------------------------------------------------------------------

    def inherit_transactions(self) -> None:
        """Mark the transactions that are open now as *inherited*, which means that their markers may never come.

        Coordinators before format version 5 skipped a partition whose topic was deleted. If the topic is then undeleted,
        a transaction can be open here although it has ended everywhere else. `replica.uncoordinated` ends such
        transactions.
        """
        self._inherited_end = self.log.end_offset

    def inherited_transactions(self) -> list[ProducerEntry]:
        """On a serving leader, return the producers whose transactions have been open since `inherit_transactions`."""
        if not self.is_leader or self.alignment is Alignment.LOG:
            return []
        inherited = self.open_transactions(self._inherited_end)
        return [entry for entry in inherited if entry.producer_id < MIRRORED_PRODUCER_BIT]

    def open_transactions(self, below: int) -> list[ProducerEntry]:
        """Return the producers whose open transactions began before the offset `below`."""
        if self.log.first_unstable_offset >= below:
            return []
        return [entry for entry in self.log.producers if 0 <= entry.txn_first_offset < below]

    def _has_open_transaction(self, producer_id: int) -> bool:
        entry = self.log.producers.get(producer_id)
        return entry is not None and entry.txn_first_offset >= 0

    # -- leading: followers, and the high watermark --------------------------------------------------------------------

    def follower_fetched(
        self, broker_id: int, generation: int, log_end: int, log_start: int, now: float
    ) -> bool:
        """Record a fetch by a follower whose log matches the leader's. Return whether the ISR may need to change.

        `log_end` is the follower's log end, which is synced if the flush mode requires it. Raises KafkaError
        NOT_LEADER_OR_FOLLOWER, or UNKNOWN_LEADER_EPOCH if the broker is not a known replica.
        """
        leadership = self.leadership
        if leadership is None:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if broker_id not in leadership.state.replicas:
            raise KafkaError(
                ErrorCode.UNKNOWN_LEADER_EPOCH, f"broker {broker_id} is not a replica of {self!r}"
            )
        follower = leadership.fetched(broker_id, generation, log_end, log_start, self.log.end_offset, now)
        # Normally only a fetch beyond the high watermark can advance it. But `advance_high_watermark` also notices when
        # all in-sync replicas have reached `initial_end`, and any fetch may complete that.
        if (log_end > self.high_watermark or leadership.initial_end >= 0) and leadership.counts(broker_id):
            slow_before = self._waits.slow_count
            self.advance_high_watermark()
            if self._waits.slow_count != slow_before:
                self._waits.attribute(broker_id, self._waits.slow_count - slow_before)
        if self._log_start_requests.waiting:
            self._log_start_requests.wake()
        return leadership.may_change_isr(follower, self.high_watermark)

    def note_sent(self, broker_id: int, offset: int) -> None:
        """Record that a follower gets the records from `offset` on. If it keeps needing them, they may be damaged here."""
        if self.leadership is None:
            return
        follower = self.leadership.followers.get(broker_id)
        if follower is None:
            return
        suspects_damage = follower.count_send(offset)
        if suspects_damage:
            self.log.report_damage(offset)

    def advance_high_watermark(self) -> None:
        """Advance the high watermark to the lowest log end of the in-sync replicas, and notify the waiting requests.

        This acknowledges `acks=all` appends, and wakes the fetches of consumers and followers. The high watermark stays
        unchanged while the ISR is smaller than `min.insync.replicas`
        (docs/design/cluster.md#log-generations-and-election-eligibility), and while the alignment may still discard this
        log.
        """
        if self.probe is not None and self.probe.holds_high_watermark(self):
            return
        leadership = self.leadership
        if leadership is None or leadership.is_below_min_isr or self.alignment is Alignment.LOG:
            return
        end = self.log.synced_end if self._fsync else self.log.written_end
        if not leadership.alone:
            end = leadership.committed_end(end)
        if 0 <= leadership.initial_end <= end:  # all in-sync replicas now have the leader's initial records
            leadership.initial_end = -1
            self.request_store_update()
        if end <= self.high_watermark:
            return
        self.high_watermark = end
        if self.log.producers.first_unstable_offset != ALL_SETTLED:
            # A transaction is *settled* once its marker is below the high watermark. The last stable offset may pass it
            # then.
            self.log.producers.settle_transactions(end)
        self._acknowledge(self._until_committed, end)
        size = self.log.size_bytes
        arrived = size - self._size_at_high_watermark
        self._size_at_high_watermark = size
        if self.fetch_waiters:
            arrived = max(arrived, 1)
            for reader in tuple(self.fetch_waiters):
                reader.data_arrived(arrived)
        if self.stable_waiters:
            self._wake_stable()
        self._notify_followers()
        if self.probe is not None:
            self.probe.after_advance(self)

    @property
    def leader_epoch_start_offset(self) -> int:
        """The log end when the current epoch began. The high watermark may briefly be lower (KIP-207)."""
        return self.leadership.epoch_start if self.leadership is not None else self.log.end_offset

    # -- following -----------------------------------------------------------------------------------------------------

    def watch_syncs(self, on_synced: Callable[[], None] | None) -> None:
        """Call `on_synced` whenever a sync of this follower's log completes or fails. None removes the callback."""
        self._on_synced = on_synced

    def note_leader_high_watermark(self, high_watermark: int) -> None:
        """Record the leader's high watermark. `learn_from_leader` applies it once the log is durable."""
        assert not self.is_leader, "only followers fetch"
        self.leader_high_watermark = high_watermark

    def append_from_leader(self, records: memoryview, now_ms: int) -> None:
        """Append the leader's batches unchanged. Raises KafkaError as `Log.append_follower` does.

        Compaction leaves gaps between the offsets of batches. The leader has reported how far it has compacted, and a gap
        beyond that offset is an error.
        """
        assert not self.is_leader, "only followers append replicated batches"
        self.log.now_ms = now_ms
        if self.tier is not None and self.log.end_offset <= self.log.append_times.newest_offset:
            seal_with_leader(self.log, now_ms)
        gaps_below = self.log.compaction.offsets.compacted_below
        self.log.append_follower(records, self.leader_epoch, gaps_below)
        self.replicated_in += len(records)
        self.transfers += 1

    def learn_high_watermark(self, high_watermark: int, log_start: int) -> bool:
        """Adopt the leader's high watermark, if the response requires nothing else. Return whether it was adopted.

        This is the fast path for a response without records. It returns False and changes nothing if the log has failed,
        lags, must move its start or awaits a sync. The caller then takes the full path through `learn_from_leader`.
        """
        log = self.log
        if (
            log.failed
            or high_watermark > log.end_offset
            or log_start > log.start_offset
            or (log.tier is not None and log_start > log.tier.log_start)
            or log.end_offset > (log.synced_end if self._fsync else log.written_end)
        ):
            return False
        self.leader_high_watermark = high_watermark
        self._follow_high_watermark(high_watermark)
        return True

    def learn_from_leader(self, high_watermark: int, log_start: int) -> None:
        """Adopt the leader's high watermark and log start offset, capped at the end of this log. Raises KafkaError."""
        end = self.log.synced_end if self._fsync else self.log.written_end
        self._follow_high_watermark(high_watermark if high_watermark < end else end)
        # A log that was restarted at the beginning of a batch may begin below the log start of its tier.
        if log_start > self.log_start_offset or log_start > self.log.start_offset:
            self.raise_log_start(min(log_start, self.log.end_offset))

    def _follow_high_watermark(self, end: int) -> None:
        if self.log.producers.first_unstable_offset != ALL_SETTLED:
            self.log.producers.settle_transactions(max(end, self.high_watermark))
        if end > self.high_watermark:
            self.high_watermark = end
            size = self.log.size_bytes
            arrived = size - self._size_at_high_watermark
            self._size_at_high_watermark = size
            if self.fetch_waiters:
                for reader in tuple(self.fetch_waiters):
                    reader.data_arrived(max(arrived, 1))
            if self.stable_waiters:
                self._wake_stable()

    def truncate_to(self, offset: int) -> None:
        """Truncate the log to `offset`, where it diverges from the leader's. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
        if self.probe is not None:
            self.probe.before_truncate(self, offset)
        if offset < self.high_watermark:
            logger.warning(
                "%r: truncating to %d, below the high watermark %d", self, offset, self.high_watermark
            )
        self.log.producers.settle_transactions(self.high_watermark)  # limits how far truncation looks back
        self.log.truncate_to(offset)
        self.log.report_replay_gaps()
        self.note_truncated()

    def note_truncated(self) -> None:
        """Limit the high watermark to the new log end, and settle the transactions whose markers were replayed."""
        self.high_watermark = min(self.high_watermark, self.log.end_offset)
        self.log.producers.settle_transactions(self.high_watermark)
        self.note_producers_changed()

    @property
    def replicated_end(self) -> int:
        """The log end that this replica may report to its leader: the synced end with `Fsync`.

        See docs/design/cluster.md#isr-and-high-watermark.
        """
        return self.log.synced_end if self._fsync else self.log.written_end

    @property
    def wants_sync(self) -> bool:
        """Whether a follower has to wait for a sync, or the rename of a new segment, before it may fetch again."""
        log = self.log
        return log.end_offset > (log.synced_end if self._fsync else log.written_end)

    @property
    def lag(self) -> int:
        """Number of committed offsets missing here: 0 on a leader, -1 on a follower before its first response."""
        if self.is_leader:
            return 0
        if self.leader_high_watermark < 0:
            return -1
        return max(self.leader_high_watermark - self.log.end_offset, 0)

    # -- reads ---------------------------------------------------------------------------------------------------------

    def read(
        self, offset: int, max_bytes: int, *, min_one_batch: bool, committed: bool = False
    ) -> FileRange | None:
        """Return the records from `offset` on that consumers may see, or None if there are none yet.

        With `committed`, the read stops at the last stable offset. `aborted_transactions` lists the records to skip.

        Beyond the log end, a leader raises KafkaError(OFFSET_OUT_OF_RANGE) and a follower raises NOT_LEADER_OR_FOLLOWER.
        Only the leader knows that the offset does not exist, and a client with stale metadata would reset its position.
        """
        high_watermark = self.high_watermark
        if offset == high_watermark:
            return None
        if offset > high_watermark:
            # Offsets between the high watermark and the log end are valid, but not yet visible.
            if offset > self.log.end_offset:
                raise KafkaError(
                    ErrorCode.OFFSET_OUT_OF_RANGE if self.is_leader else ErrorCode.NOT_LEADER_OR_FOLLOWER
                )
            return None
        end = self.last_stable_offset if committed else high_watermark
        return self.log.read(offset, max_bytes, end, min_one_batch=min_one_batch)

    def aborted_transactions(self, offset: int, records: FileRange) -> list[tuple[int, int]]:
        """Return (producer id, first offset) of each aborted transaction that may overlap `records`."""
        if not self.log.has_aborted_transactions(offset):
            return []
        end = min(self.log.end_of(offset, records), self.last_stable_offset)
        return [
            (entry.producer_id, entry.first_offset) for entry in self.log.aborted_transactions(offset, end)
        ]

    def wait_for_stable(self, waiter: FetchWaiter) -> None:
        """Notify a `read_committed` fetch when the last stable offset advances."""
        if not self.stable_waiters:
            self._notified_stable_offset = self.last_stable_offset
            self._size_at_stable_offset = self.log.size_bytes
        self.stable_waiters[waiter] = None

    def read_for_follower(self, offset: int, max_bytes: int, *, min_one_batch: bool) -> FileRange | None:
        """Return the records from `offset` to the log end, or None if empty. Raises KafkaError(OFFSET_OUT_OF_RANGE)."""
        return self.log.read(offset, max_bytes, self.log.end_offset, min_one_batch=min_one_batch)

    @property
    def last_stable_offset(self) -> int:
        """The first offset that `read_committed` consumers must not see yet.

        This is the first offset of the oldest transaction without a committed marker, but at least the log start offset.
        If there is no such transaction, it is the high watermark. An awaited replay gap counts as a transaction.
        """
        high_watermark = self.high_watermark
        unstable = self.log.producers.first_unstable_offset
        return high_watermark if unstable >= high_watermark else max(unstable, self.log_start_offset)

    def diverging_epoch(self, last_fetched_epoch: int, fetch_offset: int) -> tuple[int, int] | None:
        """Return (epoch, end offset) at which the fetcher's log diverges from this one, or None (KIP-595).

        Raises KafkaError(OFFSET_OUT_OF_RANGE) if the epoch is unknown to this log.
        """
        epoch, end_offset = self.log.epoch_end_offset(last_fetched_epoch)
        if epoch < 0:
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, f"leader epoch {last_fetched_epoch} is not known")
        if epoch < last_fetched_epoch or end_offset < fetch_offset:
            return epoch, end_offset
        return None

    async def offset_for_timestamp(self, timestamp: int, end: int) -> OffsetAt | None:
        """See `timestamps.offset_for_timestamp`."""
        return await timestamps.offset_for_timestamp(self, timestamp, end)

    async def max_timestamp(self, end: int) -> OffsetAt | None:
        """See `timestamps.max_timestamp`."""
        return await timestamps.max_timestamp(self, end)

    async def count_records(self, offset: int, max_batches: int) -> record_count.RecordCount:
        """Count the records that a consumer receives from `offset` on, in at most `max_batches`. Raises KafkaError."""
        start = max(offset, self.earliest_offset)
        return await record_count.count_records(
            self.log, self.tier, start, self.last_stable_offset, max_batches
        )

    async def count_jump(self, miss_start: int, max_batches: int) -> record_count.RecordCount:
        """Count the existing records that a consumer passed over when it reset its position after OFFSET_OUT_OF_RANGE.

        `miss_start` is the offset at which its fetch failed. The jump is the range from the log start to the offset at
        which the consumer resumed (`replica.misses`). The result is the count and that offset, or (-1, -1) if there was no
        jump.
        """
        jump = self.misses.jump_after(miss_start)
        if not jump:
            return record_count.RecordCount(-1, -1)
        records = await record_count.estimate_records(self.log, jump, self.last_stable_offset, max_batches)
        return record_count.RecordCount(records, jump.stop)

    # -- offsets, epochs and producers ---------------------------------------------------------------------------------

    @property
    def log_start_offset(self) -> int:
        """First offset that can be read from either tier."""
        return self.log.start_offset if self.tier is None else self.tier.log_start

    @property
    def local_log_start_offset(self) -> int:
        """First offset on the local disk; the log start as long as nothing is tiered."""
        return self.log.start_offset

    @property
    def earliest_offset(self) -> int:
        """The log start offset for clients, after any records lost in the bucket. Raises LEADER_NOT_AVAILABLE."""
        if self.tier is None:
            return self.log.start_offset
        if not self.tier.is_fully_local:
            self.tier.loaded()  # raises until the manifest is loaded
        return self.tier.readable_from

    @property
    def highest_tiered_offset(self) -> int:
        """Last offset in the bucket, or -1 if there is none. Raises KafkaError(LEADER_NOT_AVAILABLE)."""
        return self.tier.loaded().end_offset - 1 if self.tier is not None else -1

    @property
    def earliest_pending_upload_offset(self) -> int:
        """First offset that is not in the bucket, or -1 if not tiered. Raises KafkaError(LEADER_NOT_AVAILABLE)."""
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
        """The producer state of this partition."""
        return self.log.producers

    @property
    def awaits_repair(self) -> bool:
        """Whether idempotent writes and `read_committed` reads wait at a replay gap (`replica.gap_wait`)."""
        return self.log.awaits_repair

    def note_producers_changed(self) -> None:
        """Handle a change of the replay gaps, which can start or end a wait and move the last stable offset either way."""
        if self.log.awaits_repair:
            self._gap_grace_since_ms = -1
        self._notified_stable_offset = min(self._notified_stable_offset, self.last_stable_offset)
        self._wake_stable()

    # -- the log start offset ------------------------------------------------------------------------------------------

    def start_tiering(self) -> PartitionTier:
        """Enable tiered storage for this partition. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
        if self.tier is None:
            self.tier = PartitionTier(self.log, self._notify_followers, self.probe)
            if self.is_leader:
                self.tier.begin_leading()
        return self.tier

    def raise_log_start(self, offset: int) -> None:
        """Advance the log start offset in both tiers once it is durable, and then notify followers.

        `offset` must not exceed the log end. Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        if self.probe is not None:
            self.probe.before_raise_log_start(self, offset)
        if self.tier is not None:
            self.tier.raise_log_start(offset)
        self.log.advance_start(offset)
        if self.log.is_moving_start:
            self.log.changes.after(self._log_start_moved)
        else:
            self._log_start_moved()

    def request_log_start(self, offset: int) -> None:
        """On the leader, raise the log start offset, in the bucket first. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
        if self.tier is not None:
            self.tier.request_log_start(offset)
        else:
            self.raise_log_start(offset)

    def _log_start_moved(self) -> None:
        self._wake_stable()
        self._notify_followers()

    def start_over(self, offset: int, trailer: TrailerState | None = None) -> None:
        """Discard the log and restart it at `offset`. `trailer` is the state of the earlier records in the bucket.

        A follower gets `offset` from its leader. An aligning leader gets it from the manifest and starts its epoch there.
        The log rejects appends until the change is durable. Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        start, end = self.log.start_offset, self.log.end_offset
        if start == end:
            logger.info("%r: the empty log starts at offset %d", self, offset)
        else:
            logger.warning(
                "%r: discarding the log [%d, %d) and starting over at %d", self, start, end, offset
            )
        self.log.reset_to(offset, *(trailer or ()))
        self.high_watermark = offset
        if self.leadership is not None:
            self.log.epochs.assign(self.leader_epoch, offset)
            self.leadership.begin_at(offset)
        if self.probe is not None:
            self.probe.after_start_over(self, offset)

    def begin_download(self, start_offset: int, end_offset: int) -> None:
        """Discard the log of an aligning leader, which is about to append this range from the bucket.

        The log rejects appends until the change is durable. Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        log = self.log
        self.start_over(start_offset)
        log.epochs.clear()
        # Compaction may have removed tombstones anywhere in the downloaded range. Recording that makes every follower
        # whose log ends below `end_offset` discard its log and copy this one (`replica.compaction`).
        log.changes.add(partial(log.compaction.reset, end_offset))
        log.changes.block_appends()

    def finish_download(self, log_start: int, epochs: Iterable[tuple[int, int]]) -> None:
        """Begin the leader epoch after the downloaded records, which are all committed. Raises KafkaError."""
        assert self.leadership is not None, "only a leader downloads its log"
        log = self.log
        # A log that an earlier version cleaned may lack the first batch of an epoch, so the manifest's epochs apply.
        log.epochs.clear()
        for epoch, start_offset in (*epochs, (self.leader_epoch, log.end_offset)):
            log.epochs.assign(epoch, start_offset)
        log.epochs.truncate_from_start(log_start)
        self.high_watermark = log.end_offset
        self._size_at_high_watermark = log.size_bytes
        log.producers.settle_transactions(log.end_offset)
        self.leadership.begin_at(log.end_offset)
        self.raise_log_start(log_start)
        log.sync_soon()

    async def delete_records(self, before_offset: int) -> int:
        """Raise the log start to `before_offset` (-1: to the high watermark) and return the low watermark.

        Waits until every in-sync replica has reported the new log start offset in a fetch. A tiered partition first
        records it in the bucket (docs/design/log.md). Raises KafkaError OFFSET_OUT_OF_RANGE, POLICY_VIOLATION,
        KAFKA_STORAGE_ERROR, NOT_LEADER_OR_FOLLOWER.
        """
        self.check_leader()
        # As in Kafka, a topic that is only compacted rejects this request. A mirror's topic is exempt, because its source
        # may have deleted records while it had another cleanup policy.
        if self.log.config.only_compact and not self.log.config.is_following:
            raise KafkaError(
                ErrorCode.POLICY_VIOLATION,
                "records cannot be deleted by offset because cleanup.policy is compact",
            )
        offset = self.high_watermark if before_offset == -1 else before_offset
        if not 0 <= offset <= self.high_watermark:
            raise KafkaError(
                ErrorCode.OFFSET_OUT_OF_RANGE,
                f"offset {offset} is beyond the high watermark {self.high_watermark}",
            )
        self.request_log_start(offset)
        if self.tier is None:
            await self.log.changes.wait()
            self.check_leader()
            if self.log.start_offset < offset:
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "the new log start offset cannot be written")
        while self.low_watermark() < offset:
            await self._log_start_requests.wait()
            self.check_leader()
        return self.low_watermark()

    def has_waiting_deletion(self) -> bool:
        """Return whether a DeleteRecords request waits for the low watermark."""
        return bool(self._log_start_requests.waiting)

    def low_watermark(self) -> int:
        """Return the lowest log start offset in the ISR, or -1 on a follower or until all members have reported."""
        leadership = self.leadership
        if leadership is None:
            return -1
        return leadership.low_watermark(self.log_start_offset, leadership.state.isr_ids)

    # -- notifying waiters ---------------------------------------------------------------------------------------------

    def _notify_followers(self) -> None:
        """Notify follower fetches and DeleteRecords requests that an offset has changed."""
        for follower, key in self.replica_waiters.items():
            follower.high_watermark_moved(key)
        if self._log_start_requests.waiting:
            self._log_start_requests.wake()

    def _wake_stable(self) -> None:
        """Notify `read_committed` fetches if the last stable offset has advanced."""
        stable_offset = self.last_stable_offset
        if not self.stable_waiters or stable_offset <= self._notified_stable_offset:
            return
        size = self.log.size_bytes
        arrived = max(size - self._size_at_stable_offset, 1)
        self._notified_stable_offset, self._size_at_stable_offset = stable_offset, size
        for waiter in tuple(self.stable_waiters):
            waiter.data_arrived(arrived)

    def wake_consumers(self) -> None:
        """Make parked fetches and idle fetch sessions read this partition again, although it has no new records."""
        for waiter in (*self.fetch_waiters, *self.stable_waiters):
            waiter.data_arrived(0)

    def _wake_fetches(self) -> None:
        self.wake_consumers()
        for follower, key in self.replica_waiters.items():
            follower.data_arrived(key)
        self._log_start_requests.wake()


class Marker(NamedTuple):
    """A coordinator's decision to commit or abort a producer's transaction.

    With `transaction_version` 2, each transaction bumps the producer epoch, so a marker has a higher epoch than the
    transaction's records (KIP-890).
    """

    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    committed: bool
    transaction_version: int


class AppendWaiter(Protocol):
    """A produce request that waits for one of its partitions.

    With `waits_below_min_isr`, the waiter does not fail with NOT_ENOUGH_REPLICAS_AFTER_APPEND when the ISR shrinks below
    its minimum. It waits until the record is committed or the leader changes. Coordinators need this, because their state
    already reflects their writes.
    """

    acks: int
    waits_below_min_isr: bool

    def partition_done(self, row: ProduceResult) -> None:
        """Handle the completion of one partition. `row` contains its result."""
        ...


PendingAppend = tuple[AppendWaiter, ProduceResult, int]
"""(waiter, result, end offset that must be reached before the acknowledgement)

This is a plain tuple, because one is built for every produced batch."""


class PendingAppends:
    """The written but unacknowledged appends of one partition, in offset order.

    Their number is limited by the in-flight produce requests of each connection and by the coordinators' batches.

    `until_synced` waits for the leader's synced end and `until_committed` for the high watermark. The queues are never
    replaced, so the hot path may keep references to them.
    """

    __slots__ = ("until_committed", "until_synced")

    def __init__(self) -> None:
        self.until_synced: deque[PendingAppend] = deque()
        self.until_committed: deque[PendingAppend] = deque()

    def fail(self, code: ErrorCode) -> None:
        """Fail all pending appends with `code`."""
        entries = [*self.until_synced, *self.until_committed]
        self.until_synced.clear()
        self.until_committed.clear()
        settle(entries, code)

    def fail_under_min_isr(self) -> None:
        """Fail producers' appends because the ISR has shrunk below its minimum. The records may still be committed."""
        failed = _remove(self.until_committed, lambda waiter: not waiter.waits_below_min_isr)
        settle(failed, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)

    def forget(self, waiter: AppendWaiter) -> list[ProduceResult]:
        """Remove a waiter that has timed out and return its incomplete rows."""
        rows: list[ProduceResult] = []
        for queue in (self.until_synced, self.until_committed):
            removed = _remove(queue, lambda other: other is waiter)
            rows.extend(row for _, row, _ in removed)
        return rows


def _remove(queue: deque[PendingAppend], matches: Callable[[AppendWaiter], bool]) -> list[PendingAppend]:
    """Remove the appends of the matching waiters from a queue, in place, and return them."""
    removed: list[PendingAppend] = []
    kept: list[PendingAppend] = []
    for entry in queue:
        waiter, _, _ = entry
        if matches(waiter):
            removed.append(entry)
        else:
            kept.append(entry)
    if removed:
        queue.clear()
        queue.extend(kept)
    return removed


def settle(entries: Iterable[PendingAppend], code: ErrorCode) -> None:
    """Fail appends with an error code. Their outcome is unknown to the clients, which may retry."""
    for waiter, row, _ in entries:
        row.fail(code)
        waiter.partition_done(row)


class FetchWaiter(Protocol):
    """A consumer's fetch request that waits for data."""

    def data_arrived(self, byte_count: int) -> None:
        """Handle about `byte_count` newly visible bytes, or a change of the partition's role."""
        ...


class ReplicaWaiter(Protocol):
    """A follower's fetch that waits for data. It registers with each partition under a `key`.

    The partition calls these methods while it iterates over its waiters, so they must not add or remove one.
    """

    def data_arrived(self, key: tuple[str | bytes, int]) -> None:
        """Handle an append to the partition, or a change of its role."""
        ...

    def high_watermark_moved(self, key: tuple[str | bytes, int]) -> None:
        """Handle a new high watermark or log start offset, which the follower needs even without new records."""
        ...
