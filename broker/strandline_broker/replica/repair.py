"""Repairs the damaged ranges of this broker's replicas, and reports what it cannot repair.

A *damaged range* is a part of a segment file whose batches fail verification. A log tells `Repairs` when it suspects or
finds such damage. `Repairs` then looks for a good copy of the batches in the *sources*, which are the other replicas
and the bucket. Writing that copy over the damaged bytes is a *patch*.

Damage can also affect the producer state, which a log derives by *replaying* its batches. A range that a replay had to
skip is a *replay gap*, so the log is replayed again after the repair. A range passes through these states:

    suspected ──verified──▶ damaged ──repaired, truncated or deleted──▶ intact
                               └──the leader finds no good copy──▶ reported as lost, and still retried

The first of these steps that applies is taken:

| situation | repair |
|---|---|
| only fields outside a batch's checksum are damaged | they are restored from the neighbouring batches and the epochs |
| another replica or the bucket has the same batches | they are fetched, verified and written over the damaged bytes |
| the leader's batch was never committed | the leader steps down and truncates its log |
| the good copy has another size | the replica leaves the ISR and copies the log again |
| the same, in the only in-sync replica of a compacted log | a prefix of the log is replaced from the bucket (`refill.py`) |
| the same, in the only replica of another log | the records up to the end of the segment are left to the bucket |

The first two never shorten a log, so replicas that are damaged in different places repair each other. `gap_wait.py`
decides what waits for a repair. See docs/design/log.md#damage-on-the-volume.

A replica that must copy its log again first verifies the whole log of an ISR member. A follower also waits for a full
ISR, so that one replica is copied at a time. A replica that cannot open its log has not responded, so it delays the
report of a loss.
"""

import asyncio
import logging
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from strandline_broker.log.housekeeping.retention import offload_through
from strandline_broker.log.integrity.damage import MAX_BATCH_BYTES, DamagedRange
from strandline_broker.log.integrity.verify import verify_range, verify_segment
from strandline_broker.log.log import DamageWatcher, Log
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.log.state.transactions import ALL_SETTLED
from strandline_broker.problems import Kind, PartitionId, Problems, Tier
from strandline_broker.replica.gap_wait import GapWaits, describe_wait
from strandline_broker.replica.good_copies import (
    BUCKET,
    Missing,
    Source,
    fitted,
    has_whole_log,
    read_replacement,
    restored_header,
)
from strandline_broker.replica.refill import Refill
from strandline_broker.replica.remote import RemoteCorrupt, RemoteError
from strandline_broker.replica.repeated_reads import RepeatedReads
from strandline_broker.seams.waiting import wait_for_event_until
from strandline_cluster.model import PARTITION_SET, PartitionSet, PartitionState
from strandline_cluster.partitions.transitions import disqualify
from strandline_cluster.stores.patches import patch_partitions
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_protocol.batch import iter_batches
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from concurrent.futures import Executor

    from strandline_broker.log.segments.segment import Segment
    from strandline_broker.net.peers import PeerConnection
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.replica.partition import Partition
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

_LEAVE_ISR_TIMEOUT_S: Final = 10.0
"""No partition changes its role during this write, so the repair gives up on a slow cluster store and retries later."""
RETRY_FIRST_S: Final = 0.5
RETRY_MAX_S: Final = 30.0
"""The delay between two attempts to repair a log starts at `RETRY_FIRST_S`, and doubles up to this limit."""
WAITING_RETRY_MAX_S: Final = 1.0
"""Replaces `RETRY_MAX_S` while clients wait for a copy to appear, because such an attempt reads little."""
ATTEMPTS_UNTIL_LOST: Final = 4
"""A loss is reported after this many attempts in a row, because the other replicas may be repairing their copies."""
RECHECK_S: Final = 10.0
"""A segment is verified on suspicion at most once in this time."""
REFILL_RETRY_S: Final = 600.0
"""The delay after a refill has failed for a lasting reason, because each attempt may download the whole log."""
_MAX_SUSPECTED: Final = 1000
"""The most segments that wait for verification. Further suspicions are ignored while the queue is full."""


@dataclass(slots=True)
class _Attempts:
    """The failed attempts to repair one log."""

    retry_at: float = 0.0
    """The loop time of the next attempt."""
    delay_s: float = RETRY_FIRST_S
    """The delay after the next attempt. It doubles each time."""
    without_copy: dict[DamagedRange, int] = field(default_factory=dict)
    """The number of consecutive attempts in which no source had a good copy."""
    partition_id: PartitionId | None = None
    """The partition for which a problem was reported."""
    refill_at: float = 0.0
    """The earliest time of the next refill."""
    refill_problem: str = ""
    """Why the last refill has failed, or empty."""
    has_found_copy: bool = False
    """Whether the last attempt has found a good copy. It may then have read the whole log."""

    @property
    def lost(self) -> list[DamagedRange]:
        """The ranges of which no good copy exists."""
        return [damaged for damaged, count in self.without_copy.items() if count >= ATTEMPTS_UNTIL_LOST]


class _StoredState(NamedTuple):
    """A partition's state, and the PartitionSet to which it belongs."""

    partition_set: PartitionSet
    state: PartitionState


class Repairs(DamageWatcher):
    """The task that repairs the logs of one broker, one at a time. `executor` reads the files."""

    def __init__(
        self,
        broker_id: int,
        *,
        manager: ReplicaManager,
        view: ClusterView,
        store: ClusterStore,
        problems: Problems,
        connect: Callable[[int], Awaitable[PeerConnection]],
        executor: Executor,
    ) -> None:
        self._broker_id = broker_id
        self._manager = manager
        self._view = view
        self._store = store
        self._problems = problems
        self._connect = connect
        self._executor = executor
        self._loop = asyncio.get_running_loop()
        # Set whenever new work arrives. Only `run` clears it, before it looks for work, so no wake-up is lost.
        self._wake = asyncio.Event()
        # Segments by their log and base offset, with the earliest time of their next verification.
        self._suspected: dict[tuple[Log, int], float] = {}
        # The segments that were verified within the last `RECHECK_S`, with the time of that verification.
        self._verified_at: dict[tuple[Log, int], float] = {}
        # The logs that need a repair. A log stays here until it is intact or no longer belongs to a partition.
        self._damaged: dict[Log, _Attempts] = {}
        self._repeated_reads = RepeatedReads(executor, self._wake.set)
        # Decides whether a partition waits for the repair of its replay gaps, or continues with incomplete producer
        # state.
        self._gap_waits = GapWaits(view, problems)

    def read_again(self, log: Log, offset: int) -> None:
        """See `DamageWatcher`."""
        self._repeated_reads.note(log, offset)

    def damage_suspected(self, log: Log, offset: int) -> None:
        """See `DamageWatcher`."""
        key = (log, log.segments[log.segment_of(offset)].base_offset)
        if key in self._suspected or len(self._suspected) >= _MAX_SUSPECTED:
            return
        verified_at = self._verified_at.get(key)
        self._suspected[key] = 0.0 if verified_at is None else verified_at + RECHECK_S
        self._wake.set()

    def damage_changed(self, log: Log) -> None:
        """See `DamageWatcher`."""
        self._damaged.setdefault(log, _Attempts())
        self._wake.set()

    def repaired(self, log: Log, what: str) -> None:
        """See `DamageWatcher`."""
        logger.warning("%s: repaired %s", log.directory, what)
        partition = self._manager.table.partition_of(log)
        if partition is not None:
            self._problems.record_repair(
                _id_of(partition), Tier.VOLUME, f"{what} on broker {self._broker_id}"
            )

    async def run(self) -> None:
        """Verify suspected segments and repair damaged logs until cancelled."""
        while True:
            self._wake.clear()
            await self._repeated_reads.check_if_due()
            await self._verify_due_segments()
            await self._repair_due_logs()
            await wait_for_event_until(self._wake, self._next_work_at())

    async def _verify_due_segments(self) -> None:
        now = self._loop.time()
        self._verified_at = {key: at for key, at in self._verified_at.items() if now < at + RECHECK_S}
        due = [key for key, due_at in self._suspected.items() if due_at <= now]
        for log, base_offset in due:
            del self._suspected[log, base_offset]
            await self._verify(log, base_offset)
            self._verified_at[log, base_offset] = self._loop.time()

    async def _repair_due_logs(self) -> None:
        for log, attempts in list(self._damaged.items()):
            if attempts.retry_at <= self._loop.time():
                attempts.retry_at = self._loop.time() + attempts.delay_s
                attempts.delay_s = min(2 * attempts.delay_s, RETRY_MAX_S)
                await self._repair_log(log, attempts)

    def _next_work_at(self) -> float | None:
        """Return a loop time just after the next verification, repair or check is due, or None if none is pending."""
        times = list(self._suspected.values())
        times.extend(attempts.retry_at for attempts in self._damaged.values())
        check_at = self._repeated_reads.due_at
        if check_at is not None:
            times.append(check_at)
        return min(times) + 0.001 if times else None

    async def _verify(self, log: Log, offset: int) -> None:
        if not log.failed:
            try:
                await verify_segment(log, log.segments[log.segment_of(offset)], self._executor)
            except OSError as error:
                logger.error("%s: cannot verify the segment of offset %d: %s", log.directory, offset, error)

    async def _repair_log(self, log: Log, attempts: _Attempts) -> None:
        """Try once to repair a log, and report what remains. Stop tracking a log that is intact or closed."""
        partition = self._manager.table.partition_of(log)
        if partition is None:
            self._stop_tracking(log, attempts)
            return
        unavailable: list[str] = []
        if not log.failed:
            unavailable = await self._attempt(partition, attempts)
        self._gap_waits.update(partition, attempts.lost, unavailable)
        partition.note_producers_changed()
        if log.damage:
            if log.awaits_repair and not attempts.has_found_copy:
                attempts.retry_at = min(attempts.retry_at, self._loop.time() + WAITING_RETRY_MAX_S)
            self._report(partition, attempts, unavailable)
        elif log.replay_gaps and not log.failed:
            attempts.partition_id = _id_of(partition)
            cause = "the producer state is incomplete, because the log cannot be replayed"
            self._problems.report(Kind.REPLICA_DAMAGED, cause, attempts.partition_id)
        else:
            self._stop_tracking(log, attempts)

    def _stop_tracking(self, log: Log, attempts: _Attempts) -> None:
        del self._damaged[log]
        if attempts.partition_id is not None:
            self._problems.clear(Kind.REPLICA_DAMAGED, attempts.partition_id)

    async def _attempt(self, partition: Partition, attempts: _Attempts) -> list[str]:
        """Try once to repair all damage and replay gaps. Return the names of the sources that have not responded."""
        log, sources = partition.log, self._sources(partition)
        attempts.has_found_copy = False
        try:
            for segment, damaged in log.damage:
                if _is_current(log, segment, damaged):
                    await self._repair_range(partition, segment, damaged, sources, attempts)
            # Damage can also end without a patch, for example if a second read returns the correct bytes.
            if not log.failed and any(not log.damage_in(gap) for gap in log.replay_gaps):
                self._replay(log, log.replay_gaps[0].first_offset)
                log.report_replay_gaps()
        except (OSError, KafkaError) as error:
            logger.error("%r: the repair failed and will be retried: %s", partition, error)
        finally:
            for source in sources:
                source.close()
        if not log.failed:
            log.producers.end_deleted_gaps(log.start_offset)
        return [source.name for source in sources if source.is_unavailable]

    def _sources(self, partition: Partition) -> list[Source]:
        """Return the sources of a good copy in the order in which to try them.

        In-sync replicas come first, and the other replicas follow. On a leader, the bucket comes last. A follower does
        not list the bucket, because it reaches the bucket through its leader.
        """
        broker_ids: list[int] = []
        stored = self._state_of(partition)
        if stored is not None:
            isr_ids = stored.state.isr_ids
            broker_ids = sorted(stored.state.replicas, key=lambda broker_id: broker_id not in isr_ids)
        if partition.is_leader and partition.tier is not None:
            broker_ids.append(BUCKET)
        return [
            Source(partition, broker_id, self._connect)
            for broker_id in broker_ids
            if broker_id != self._broker_id
        ]

    def _state_of(self, partition: Partition) -> _StoredState | None:
        topic = self._view.visible_or_hidden(UUID(bytes=partition.topic_id))
        partition_set = topic.partition_set(partition.index) if topic is not None else None
        if partition_set is None:
            return None
        return _StoredState(partition_set, partition_set.partition(partition.index))

    async def _repair_range(
        self,
        partition: Partition,
        segment: Segment,
        damaged: DamagedRange,
        sources: list[Source],
        attempts: _Attempts,
    ) -> None:
        """Take the first step of the module's table that applies. Raises OSError, KafkaError."""
        log, size = partition.log, damaged.end - damaged.start
        # Only consecutive failures count, so the count is removed here and stored again if this attempt finds no copy
        # either.
        failures = attempts.without_copy.pop(damaged, 0)
        data = b""  # no batches fit a range that is empty or too large for memory
        if 0 < size <= MAX_BATCH_BYTES:
            data = await self._loop.run_in_executor(self._executor, segment.file.pread, size, damaged.start)
        batch = restored_header(log, damaged, data)
        if batch is not None:
            await self._patch(log, segment, damaged, batch, "its own records")
            return
        # If the log start lies inside a batch, a source returns that batch only for an offset from the log start on.
        first_offset = max(damaged.first_offset, min(log.start_offset, damaged.end_offset - 1))
        wanted = damaged._replace(first_offset=first_offset)
        replacement = await read_replacement(wanted, sources)
        tried_sources = 0
        while not isinstance(replacement, Missing) and tried_sources < len(sources):
            attempts.has_found_copy = True
            tried_sources += 1
            batches = fitted(replacement.batches, data)
            if batches is not None:
                await self._patch(log, segment, damaged, batches, replacement.sources)
                return
            if tried_sources == len(sources):
                await self._repair_without_patch(partition, segment, damaged, sources, attempts)
                return
            # Compaction has changed this copy, but another may still match. Read again, with the next source first.
            replacement = await read_replacement(wanted, sources[tried_sources:] + sources[:tried_sources])

        # No source has returned a copy.
        if _is_current(log, segment, damaged) and _is_uncommitted(partition, damaged):
            self._drop_uncommitted(partition, damaged)
        elif replacement is Missing.NO_COPY and partition.is_leader:
            attempts.without_copy[damaged] = failures + 1
            if failures + 1 == ATTEMPTS_UNTIL_LOST:
                logger.error("%r: %s are damaged, and no good copy exists", partition, damaged.records)
                self._problems.record_loss(_id_of(partition), Tier.VOLUME, damaged.records)

    async def _repair_without_patch(
        self,
        partition: Partition,
        segment: Segment,
        damaged: DamagedRange,
        sources: list[Source],
        attempts: _Attempts,
    ) -> None:
        """Repair a range whose good copies all have another size: the last three rows of the module's table."""
        last_source = sources[-1]
        if partition.log.config.compact and last_source.is_bucket and partition.isr_size == 1:
            await self._refill(partition, damaged, last_source, attempts)
        elif any(not source.is_bucket for source in sources):
            await self._copy_again(partition, damaged, sources)
        else:
            await self._leave_to_bucket(partition, segment, damaged)

    async def _patch(
        self, log: Log, segment: Segment, damaged: DamagedRange, batches: bytes, source: str
    ) -> None:
        """Write good batches over a damaged range, and update what was derived from the damaged bytes."""
        if not _is_current(log, segment, damaged):
            return
        log.patch(segment, damaged, batches)
        await log.wait_for_changes()
        self.repaired(log, f"{damaged.records} from {source}")
        # A replay may have skipped the range or read its damaged header, and the indexes may lack its batches.
        has_producers = any(header.producer_id >= 0 for _, header in iter_batches(batches))
        may_affect_producers = (
            has_producers or bool(log.replay_gaps) or log.first_unstable_offset != ALL_SETTLED
        )
        if segment.was_replayed and not log.staged and may_affect_producers:
            self._replay(log, damaged.first_offset)
        verify_from = 0 if has_producers else segment.base_offset
        await verify_range(log, verify_from, segment.next_offset, self._executor)

    def _replay(self, log: Log, offset: int) -> None:
        """Derive the producer state again from `offset` on. Raises DiskError, which leaves a replay gap."""
        try:
            log.replay_producers(offset, self._manager.table.high_watermark_of(log))
        finally:
            partition = self._manager.table.partition_of(log)
            if partition is not None:
                partition.note_producers_changed()

    def _drop_uncommitted(self, partition: Partition, damaged: DamagedRange) -> None:
        """Step down and truncate, as after a failed sync. Producers with `acks=all` send the records again."""
        logger.error(
            "%r: %s were damaged before they were committed; stepping down", partition, damaged.records
        )
        self._manager.step_down_and_truncate(partition, damaged.first_offset)
        self.repaired(partition.log, f"uncommitted {damaged.records} by a truncation")

    async def _leave_to_bucket(self, partition: Partition, segment: Segment, damaged: DamagedRange) -> None:
        """Offload a damaged segment early, as local retention would. Raises KafkaError."""
        log = partition.log
        if not _is_current(log, segment, damaged):
            return
        is_offloading = offload_through(log, segment, partition.high_watermark)
        if is_offloading:
            await log.wait_for_changes()
            if log.start_offset >= damaged.end_offset:
                self.repaired(log, f"{damaged.records} by leaving them to the bucket")

    async def _refill(
        self, partition: Partition, damaged: DamagedRange, bucket: Source, attempts: _Attempts
    ) -> None:
        """Replace the beginning of a compacted log with the bucket's copy. Raises OSError, KafkaError."""
        log = partition.log
        remote = partition.tier.remote if partition.tier is not None else None
        if remote is None or log.failed or self._loop.time() < attempts.refill_at:
            return
        # Collect these offsets now, because a successful refill clears the damage. The producer state is replayed from
        # there.
        replayed_offsets = [other.first_offset for segment, other in log.damage if segment.was_replayed]
        try:
            is_repaired = await Refill(log, remote, bucket, self._executor).run()
        except (RemoteError, CorruptBatch, OSError) as error:
            logger.warning("%r: cannot repair the log from the bucket: %s", partition, error)
            attempts.refill_problem = str(error)
            if isinstance(error, RemoteCorrupt | CorruptBatch | OSError):
                attempts.refill_at = self._loop.time() + REFILL_RETRY_S
            return
        if is_repaired:
            attempts.refill_problem = ""
            self.repaired(log, f"{damaged.records} from {bucket.name}")
            if replayed_offsets and not log.staged and not log.failed:
                self._replay(log, min(replayed_offsets))

    async def _copy_again(self, partition: Partition, damaged: DamagedRange, sources: list[Source]) -> None:
        """Discard this replica's log, so that replication copies it again from the leader.

        Discarding also removes the intact records. It therefore happens only after an in-sync replica has proved to
        have a good copy of the whole log, and after this replica has left the ISR.
        """
        log = partition.log
        for source in sources:
            if self._state_without_own_replica(partition, source.broker_id) is None:
                continue  # the source is not in sync, or this replica must keep its log for now
            end_offset = max(partition.high_watermark, damaged.end_offset)
            is_complete = await has_whole_log(source, log.start_offset, end_offset)
            if not is_complete:
                continue
            leave_isr = partial(self._leave_isr, partition, source.broker_id)
            is_discarded = await self._manager.discard(partition, leave_isr)
            if is_discarded:
                self.repaired(log, f"{damaged.records} by copying the partition again")
            return

    def _state_without_own_replica(self, partition: Partition, source_id: int) -> _StoredState | None:
        """Return the state to store before this replica discards its log, or None if it must keep the log for now.

        In the returned state, this replica is in neither the ISR nor the ELR (eligible leader replicas), so it cannot
        be elected with an empty log. The state's new epoch fences delayed fetches that still report the old log.

        The log is kept if the partition has no leader, or if `source_id`, the broker with the good copy, is not in
        sync. An in-sync follower also waits until all replicas are in the ISR, so that only one replica is copied at a
        time.
        """
        stored = self._state_of(partition)
        if stored is None:
            return None
        partition_set, state = stored
        if source_id not in state.isr_ids or state.leader < 0:
            return None
        is_in_sync_follower = state.leader != self._broker_id and self._broker_id in state.isr_ids
        if is_in_sync_follower and len(state.isr) != len(state.replicas):
            return None
        return _StoredState(
            partition_set, disqualify(state, self._broker_id, min_isr=partition_set.min_insync_replicas)
        )

    async def _leave_isr(self, partition: Partition, source_id: int) -> bool:
        """Remove this replica from the ISR and the ELR. Return whether the cluster store has confirmed that."""
        change = self._state_without_own_replica(partition, source_id)
        if change is None:
            return False
        partition_set, state = change
        patch = patch_partitions(partition_set, {partition.index: state})
        try:
            async with asyncio.timeout(_LEAVE_ISR_TIMEOUT_S):
                await self._store.patch_if(
                    PARTITION_SET,
                    partition_set.name,
                    uid=partition_set.uid,
                    tests=patch.tests,
                    operations=patch.operations,
                )
        except (StoreError, TimeoutError) as error:
            logger.warning("%r: cannot leave the ISR for a repair: %r", partition, error)
            return False
        return True

    def _report(self, partition: Partition, attempts: _Attempts, unavailable: list[str]) -> None:
        """Report the remaining damage as a problem, and drop the counts of the ranges that are no longer damaged."""
        ranges = [damaged for _, damaged in partition.log.damage]
        attempts.without_copy = {key: count for key, count in attempts.without_copy.items() if key in ranges}
        lost = attempts.lost
        first = lost[0] if lost else ranges[0]
        cause, next_step = f"{first.records} are damaged ({first.reason})", ""
        if lost:
            cause += ", and no good copy exists"
            next_step = (
                f"Move consumers to offset {first.end_offset}. Uploads, compaction and new replicas wait until the "
                "records below that offset are deleted with `strandline topics delete-records`"
            )
            if partition.log.config.only_compact:
                next_step += (
                    ", which needs cleanup.policy=compact,delete and also deletes the intact keys there"
                )
        elif attempts.refill_problem:
            cause += f", and the repair from the bucket has failed: {attempts.refill_problem}"
        if partition.awaits_repair and not partition.is_leader:  # a leader's wait is a problem of its own
            wait, next_step = describe_wait(partition, unavailable)
            cause += f"; {wait}"
        elif partition.log.replay_gaps and not partition.awaits_repair:
            cause += "; producers and consumers continue without the producer state of the damaged batches"
        if attempts.partition_id is None:
            logger.error("%r: %s", partition, cause)
        attempts.partition_id = _id_of(partition)
        self._problems.report(Kind.REPLICA_DAMAGED, cause, attempts.partition_id, next_step=next_step)


def _id_of(partition: Partition) -> PartitionId:
    return UUID(bytes=partition.topic_id), partition.index


def _is_current(log: Log, segment: Segment, damaged: DamagedRange) -> bool:
    """Return whether the range is still damaged and part of the log, which may have changed during a wait."""
    return not log.failed and damaged in segment.damage and segment in log.segments


def _is_uncommitted(partition: Partition, damaged: DamagedRange) -> bool:
    """Return whether a leader knows that the range was never committed, because an in-sync follower lacks it."""
    leadership = partition.leadership
    if leadership is None or damaged.first_offset < partition.high_watermark:
        return False
    for follower in leadership.followers.values():
        is_in_sync = (follower.broker_id, follower.generation) in leadership.state.isr
        if is_in_sync and follower.log_end <= damaged.first_offset:
            return True
    return False
