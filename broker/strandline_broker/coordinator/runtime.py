"""Runs the shards of one internal topic: loads and unloads them, appends their records, fires timers and responds.

The group, transaction and share coordinators all keep their state in memory and make it durable in an internal topic.
Their rules are state machines that do no I/O. Each coordinator has one `CoordinatorRuntime`, which connects those state
machines to the log, the clock and the waiting requests. A partition of the topic goes through these phases:

    leader of a partition, epoch e ──▶ LOADING ──log end replayed, high watermark there──▶ ACTIVE
              │                │         └──cannot be read──▶ FAILED ──after a while──▶ LOADING
              │                └ a recovering partition first appends the offsets from the bucket
              └── epoch over, or its log failed: unloaded; waiting requests get NOT_COORDINATOR

A *slot* binds a shard to one leader epoch. A shard turns each input into `Effects`: records, responses and timers.

The runtime executes the effects that a shard decides on. The records of one input become one batch, appended in the
shard's epoch, and dependent responses are sent once the high watermark passes it. All methods run on the event loop.
`reconcile` is not told what has changed. It compares the partitions that this broker leads with the slots, and loads or
unloads the difference. Until its next call, a slot whose epoch has ended rejects all input.

Transaction markers for the topic go through `write_marker`, so that a shard sees the end of a transaction in log order.

The timers of all shards are in one `timers.Timers`, and are cancelled with their shard.

Source: Apache Kafka 4.2, `CoordinatorRuntime`.
"""

import asyncio
import logging
import math
from collections import deque
from typing import TYPE_CHECKING, cast

from strandline_broker.coordinator.loading import OffsetAlignments, replay_log
from strandline_broker.coordinator.slot import LoadWait, PendingBatch, Phase, Slot
from strandline_broker.coordinator.timers import Timers
from strandline_broker.limits import RateLimitedLog
from strandline_broker.machine import EXPIRY, Decision, Effects, StateMachine, Ticket
from strandline_broker.problems import Kind, Problems
from strandline_broker.replica.partition import Alignment, Marker, Partition
from strandline_broker.seams.collector import gc_disabled
from strandline_protocol.batch import HEADER_SIZE, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, Record, build_batch
from strandline_protocol.compression import Compression
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.produce import new_result

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Hashable, Iterator

    from strandline_broker.log.config import LogConfig
    from strandline_broker.log.producers import Verification
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)
# How long a sweep is postponed while no other broker has confirmed the time.
_AWAIT_CLOCK_S = 5.0
# Four varints for the lengths and the offset, and one byte each for the attributes, the timestamp and the header count.
_MAX_RECORD_OVERHEAD_BYTES = 4 * 5 + 3

# The delay after a failed load starts at the first value and doubles up to the second.
_FIRST_LOAD_RETRY_S = 1.0
_MAX_LOAD_RETRY_S = 30.0
# The key under which a failed load is reported as a problem of its partition, and cleared after a successful load.
_LOAD_PROBLEM = "coordinator"
# A load is reported after this time, like requests that keep failing. An ordinary load takes less than a second.
_LONG_LOAD_S = 20.0
# A wait for replication is not listed, because PartitionsUnderMinIsr or RequestsFailing names its cause.
_LONG_LOAD_CAUSES = {
    LoadWait.REPLAY: "its coordinator serves no requests, because it is still loading its state from the log",
    LoadWait.ALIGNMENT: "its coordinator serves no requests, because it is still loading its state from the bucket",
}


class CoordinatorRuntime[M: StateMachine]:
    """The shards of the partitions of `topic` that this broker leads."""

    def __init__(
        self,
        topic: str,
        create_shard: Callable[[], M],
        *,
        replicas: PartitionTable,
        problems: Problems,
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
        commit_timeout_ms: int,
        on_active: Callable[[Slot[M]], None] = lambda _: None,
        on_decided: Callable[[Slot[M], Decision], None] = lambda *_: None,
        on_unloaded: Callable[[Slot[M]], None] = lambda _: None,
        alignments: OffsetAlignments[M] | None = None,
    ) -> None:
        """`create_shard` returns an empty shard. `on_active` and `on_unloaded` run when a shard starts and stops serving.

        `on_decided` receives the transactions whose markers must be written. `alignments` fills `recovering` partitions
        from the bucket, and is None if this broker has no bucket.
        """
        self._alignments = alignments
        self._topic = topic
        self._create_shard = create_shard
        self._replicas = replicas
        self._problems = problems
        self._clock = clock
        self._loop = loop
        self._run_blocking = run_blocking
        self._commit_timeout_s = commit_timeout_ms / 1000
        self._on_active = on_active
        self._on_decided = on_decided
        self._on_unloaded = on_unloaded
        # Rate-limited, because a client that keeps joining and leaving could flood the log.
        self._notes = RateLimitedLog(logger, loop.time, burst=1_000, lines_per_s=10)
        self._slots: dict[int, Slot[M]] = {}
        self._timers = Timers(loop, self._on_timer)
        self._is_settle_scheduled = False
        self._slots_to_settle: dict[Slot[M], None] = {}
        """An ordered set of the slots with an append whose outcome their shard has not received yet."""
        # The slots whose logs wait to be replayed, and the one task that replays them. The task exists only while it
        # has work.
        self._to_load: list[Slot[M]] = []
        self._loader: asyncio.Task[None] | None = None
        self._closed = False

    # -- lookups -------------------------------------------------------------------------------------------------------

    def slot(self, index: int) -> Slot[M]:
        """Return a partition's active slot. Raises KafkaError NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS.

        The second error also moves the slot ahead among those that wait to be loaded.
        """
        slot = self._slots.get(index)
        if slot is None or not slot.leading or slot.phase is Phase.FAILED or slot.broken:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        if slot.phase is Phase.LOADING:
            slot.rejected_requests += 1
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        return slot

    def led_slots(self) -> Iterator[Slot[M]]:
        """Yield the slots that this broker leads. Raises KafkaError COORDINATOR_LOAD_IN_PROGRESS at one that is loading."""
        for index in sorted(self._slots):
            try:
                yield self.slot(index)
            except KafkaError as error:
                if error.code is not ErrorCode.NOT_COORDINATOR:
                    raise

    def active_slots(self) -> list[Slot[M]]:
        """Return the active slots. The others are passed to `on_active` when they become active."""
        return [slot for slot in self._slots.values() if slot.phase is Phase.ACTIVE and slot.leading]

    # -- inputs --------------------------------------------------------------------------------------------------------

    def run(
        self,
        slot: Slot[M],
        operation: Callable[[M, int], Effects],
        verification: Verification | None = None,
    ) -> None:
        """Pass one input to a shard and execute its effects.

        A transactional write needs the `verification` that the partition issued before the request to the transaction
        coordinator.
        """
        self._execute(slot, operation(slot.machine, self._clock.now_ms()), verification)

    def _on_timer(self, owner: Hashable, key: Hashable, deadline_ms: int) -> None:
        slot = cast("Slot[M]", owner)
        if slot.phase is not Phase.ACTIVE or not slot.leading:
            return
        if key == EXPIRY:
            now_ms = self._clock.earliest_ms()
            if now_ms == 0:
                self._timers.set(slot, key, self._loop.time() + _AWAIT_CLOCK_S, deadline_ms)
                return
        else:
            # Timers run on the monotonic clock; a wall clock that was set back must not make one fire too early.
            now_ms = max(self._clock.now_ms(), deadline_ms)
        self._execute(slot, slot.machine.on_timer(key, now_ms), fired_at_ms=now_ms)

    def _execute(
        self,
        slot: Slot[M],
        effects: Effects,
        verification: Verification | None = None,
        *,
        fired_at_ms: int | None = None,
    ) -> None:
        """Append a shard's records, send its immediate responses, update its timers and pass on decided transactions.

        If the append fails immediately, the shard handles the failure, and the resulting effects are executed next.
        `fired_at_ms` is the time that a timer has passed to the shard. The new deadlines count from that time.
        """
        waiting = deque((effects,))
        while waiting:
            effects = waiting.popleft()
            if effects.records:
                failure_effects = self._append(slot, effects, verification)
                if failure_effects is not None:
                    waiting.append(failure_effects)
            for note in effects.notes:
                self._notes.log(logging.INFO, "note", f"{self._topic}-{slot.partition.index}: {note}")
            for ticket, body in effects.replies:
                ticket.respond(body)
            if effects.timers:
                now_s = self._loop.time()
                now_ms = self._clock.now_ms() if fired_at_ms is None else fired_at_ms
                for key, deadline_ms in effects.timers:
                    if deadline_ms is None:
                        self._timers.cancel(slot, key)
                    else:
                        at = now_s + max(0, deadline_ms - now_ms) / 1000
                        self._timers.set(slot, key, at, deadline_ms)
            for decision in effects.decided:
                self._on_decided(slot, decision)
            fired_at_ms = None  # The shard has handled a failure at the current time.

    # -- appends -------------------------------------------------------------------------------------------------------

    def _append(self, slot: Slot[M], effects: Effects, verification: Verification | None) -> Effects | None:
        """Append the records. If they are rejected immediately, return the shard's effects for that failure."""
        partition = slot.partition
        append = PendingBatch(
            slot,
            partition.log.end_offset,
            effects.token,
            effects.committed,
            self._loop.time() + self._commit_timeout_s,
            lambda: self._settle_soon(slot),
        )
        now_ms = self._clock.now_ms()
        batch = batch_of(effects, partition.log.config, now_ms)
        row = new_result(partition.index)
        try:
            if not slot.leading:
                raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
            partition.stage(append, row, memoryview(batch), now_ms, partition.log.config, verification)
        except KafkaError as error:
            logger.warning(
                "%r: cannot append %d coordinator records: %s", partition, len(effects.records), error
            )
            partition.note_coordinator_error(error)
            return slot.machine.append_failed(effects.token, error.code, now_ms)
        self._write(append)
        if append.error is not ErrorCode.NONE and not slot.broken:
            # The write failed, as on a full disk. The shard must roll back before another input builds on the records.
            slot.appends.pop()
            partition.note_coordinator_error(KafkaError(append.error))
            return slot.machine.append_failed(effects.token, append.error, now_ms)
        return None

    def write_marker(self, index: int, marker: Marker, ticket: Ticket) -> None:
        """Write a marker to a partition of this topic, and complete `ticket` when it is committed.

        The ticket also fails with NOT_LEADER_OR_FOLLOWER while the shard is not active.
        """
        row = new_result(index)
        try:
            slot = self.slot(index)
            append = PendingBatch(
                slot,
                slot.partition.log.end_offset,
                marker,
                [(ticket, {})],
                self._loop.time() + self._commit_timeout_s,
                lambda: self._settle_soon(slot),
            )
            slot.partition.write_marker(append, row, marker, self._clock.now_ms())
        except KafkaError as error:
            is_shard_inactive = error.code in (
                ErrorCode.NOT_COORDINATOR,
                ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
            )
            ticket.reject(ErrorCode.NOT_LEADER_OR_FOLLOWER if is_shard_inactive else error.code)
            return
        self._write(append)

    def _write(self, append: PendingBatch[M]) -> None:
        append.slot.appends.append(append)
        partition = append.slot.partition
        # Commit now, because the partition's role may change after this loop iteration.
        if partition.write_staged():
            partition.log.sync_soon()

    def _settle_soon(self, slot: Slot[M]) -> None:
        self._slots_to_settle[slot] = None
        if not self._is_settle_scheduled:
            self._is_settle_scheduled = True
            self._loop.call_soon(self._settle)

    def _settle(self) -> None:
        """Report the outcomes of appends to their shards, in order."""
        self._is_settle_scheduled = False
        slots, self._slots_to_settle = self._slots_to_settle, {}
        for slot in slots:
            if slot.phase is not Phase.ACTIVE:
                continue
            if not slot.leading or slot.broken:
                self._unload(slot)  # its state may no longer match the log
                continue
            try:
                self._settle_slot(slot)
            except Exception:
                logger.exception("%r: its coordinator failed and will be reloaded", slot.partition)
                self._unload(slot)
                self.reconcile()

    def _settle_slot(self, slot: Slot[M]) -> None:
        appends = slot.appends
        while appends and appends[0].settled and slot.phase is Phase.ACTIVE:
            append = appends.popleft()
            now_ms = self._clock.now_ms()
            if isinstance(append.token, Marker):
                self._settle_marker(slot, append, append.token)
            elif append.error is ErrorCode.NONE:
                for ticket, body in append.committed:
                    ticket.respond(body)
                self._execute(slot, slot.machine.append_committed(append.token, now_ms))
            else:
                self._execute(slot, slot.machine.append_failed(append.token, append.error, now_ms))

    @staticmethod
    def _settle_marker(slot: Slot[M], append: PendingBatch[M], marker: Marker) -> None:
        if append.error is ErrorCode.NONE:
            slot.machine.replay_end_transaction(marker.producer_id, committed=marker.committed)
        for ticket, body in append.committed:
            if append.error is ErrorCode.NONE:
                ticket.respond(body)
            else:
                ticket.reject(append.error)

    def expire(self) -> None:
        """Fail the requests whose records were not committed in time, retry failed loads, and report long ones.

        Call this a few times per second. A request's outcome is unknown to its client, which rediscovers the coordinator.
        """
        now = self._loop.time()
        if any(slot.is_retry_due(now) for slot in self._slots.values()):
            self.reconcile()
        for slot in self._slots.values():
            if slot.phase is Phase.LOADING and now - slot.started_at >= _LONG_LOAD_S:
                self._report_long_load(slot)
            for append in slot.appends:
                if append.deadline > now:
                    break
                for ticket, _ in append.committed:
                    ticket.reject(ErrorCode.COORDINATOR_NOT_AVAILABLE)

    # -- loading and unloading -----------------------------------------------------------------------------------------

    def reconcile(self) -> None:
        """Load and unload shards to match partition leadership. Call this after every role change."""
        if self._closed:
            return
        served = self._replicas.by_key.get(self._topic)
        partitions = served.partitions if served is not None else {}
        retry_delays_s: dict[int, float] = {}
        for index, slot in list(self._slots.items()):
            is_usable = slot.leading and not slot.broken and not slot.partition.log.failed
            is_retry_due = slot.is_retry_due(self._loop.time())
            if is_retry_due:
                retry_delays_s[index] = slot.retry_delay_s
            is_replaced = partitions.get(index) is not slot.partition
            if is_replaced or not is_usable or is_retry_due:
                self._unload(slot)
        for index, partition in partitions.items():
            if partition.is_leader and not partition.log.failed and index not in self._slots:
                self._begin_load(partition, retry_delays_s.get(index, 0.0))

    def _begin_load(self, partition: Partition, retry_delay_s: float) -> None:
        slot = Slot(partition, self._create_shard(), self._loop.time())
        slot.retry_delay_s = retry_delay_s
        self._slots[partition.index] = slot
        log = partition.log
        if log.start_offset == log.end_offset:
            self._align_if_needed(slot, log.end_offset)
            return
        self._to_load.append(slot)
        if self._loader is None:
            self._loader = self._loop.create_task(self._load_all())

    async def _load_all(self) -> None:
        await self._load_smaller_than(math.inf)
        self._loader = None

    async def _load_smaller_than(self, limit_bytes: float) -> None:
        """Load the waiting shards with logs below a size, one at a time.

        The shard with the most waiting clients is first, because many logs have only idle groups or ids. Among equals the
        smallest log is first, so that most shards serve quickly.
        """
        while candidates := [slot for slot in self._to_load if slot.partition.log.size_bytes < limit_bytes]:
            slot = min(candidates, key=lambda slot: (-slot.rejected_requests, slot.partition.log.size_bytes))
            self._to_load.remove(slot)
            if slot.phase is not Phase.LOADING:
                continue  # it was unloaded while it waited
            try:
                with gc_disabled():
                    await self._load(slot)
            except (KafkaError, OSError, ValueError) as error:
                self._fail_load(slot, error)
            except Exception as error:
                logger.exception("%r: loading failed", slot.partition)
                self._fail_load(slot, error)

    async def _let_small_logs_pass(self, remaining_bytes: int) -> None:
        """Interrupt a replay for the logs that have arrived meanwhile and are much smaller than its rest.

        Their replays can be interrupted in turn. The size halves each time, which limits the depth.
        """
        await self._load_smaller_than(remaining_bytes / 2)

    async def _load(self, slot: Slot[M]) -> None:
        partition = slot.partition
        started = self._loop.time()

        def is_current() -> bool:
            return slot.phase is Phase.LOADING and slot.leading

        end = partition.log.end_offset
        with partition.log.compaction.replaying():
            records = await replay_log(
                partition.log,
                slot.machine,
                run_blocking=self._run_blocking,
                is_current=is_current,
                between_chunks=self._let_small_logs_pass,
            )
        if is_current():
            elapsed_ms = (self._loop.time() - started) * 1000
            logger.info("%r: %d records replayed in %.0f ms", partition, records, elapsed_ms)
            self._align_if_needed(slot, end)

    def _align_if_needed(self, slot: Slot[M], end: int) -> None:
        """Continue after the replay, first appending the offsets from the bucket if the partition needs that."""
        partition = slot.partition
        if partition.alignment is not Alignment.OFFSETS or self._alignments is None:
            self._try_activate(slot, end)
            return
        slot.load_wait = LoadWait.ALIGNMENT
        self._alignments.begin(
            slot,
            lambda: self._try_activate(slot, partition.log.end_offset),
            lambda error: self._fail_load(slot, error),
        )

    def _try_activate(self, slot: Slot[M], end: int) -> None:
        """Serve as soon as everything that was replayed is committed."""
        if slot.phase is not Phase.LOADING or not slot.leading:
            return
        slot.load_wait = LoadWait.REPLICATION
        self._clear_long_load(slot)
        if slot.partition.high_watermark < end:
            # The waiter registers itself with the partition.
            _HighWatermarkWaiter(
                slot.partition, end, lambda: self._loop.call_soon(self._try_activate, slot, end)
            )
            return
        if slot.partition.alignment is Alignment.OFFSETS:
            slot.partition.finish_alignment()
        slot.phase = Phase.ACTIVE
        try:
            self.run(slot, lambda machine, now_ms: machine.loaded(now_ms))
            self._on_active(slot)
            self._problems.clear(Kind.PARTITION_UNAVAILABLE, slot.partition_id, key=_LOAD_PROBLEM)
        except Exception as error:
            logger.exception("%r: cannot activate its coordinator", slot.partition)
            self._fail_load(slot, error)

    def _report_long_load(self, slot: Slot[M]) -> None:
        cause = _LONG_LOAD_CAUSES.get(slot.load_wait)
        if cause is not None:
            self._problems.report(Kind.COORDINATOR_LOADING, cause, slot.partition_id)

    def _clear_long_load(self, slot: Slot[M]) -> None:
        self._problems.clear(Kind.COORDINATOR_LOADING, slot.partition_id)

    def _fail_load(self, slot: Slot[M], error: Exception) -> None:
        # The first retries are quick, because a damaged batch is usually repaired from another replica at once.
        doubled_delay_s = max(2 * slot.retry_delay_s, _FIRST_LOAD_RETRY_S)
        slot.retry_delay_s = min(doubled_delay_s, _MAX_LOAD_RETRY_S)
        logger.error("%r: cannot be loaded, retrying in %d s: %s", slot.partition, slot.retry_delay_s, error)
        if slot.phase is not Phase.CLOSED:
            slot.phase = Phase.FAILED
            self._clear_long_load(slot)
            slot.retry_at = self._loop.time() + slot.retry_delay_s
            cause = f"its coordinator cannot be loaded: {error}"
            self._problems.report(Kind.PARTITION_UNAVAILABLE, cause, slot.partition_id, key=_LOAD_PROBLEM)

    def _unload(self, slot: Slot[M]) -> None:
        was_active = slot.phase is Phase.ACTIVE
        slot.phase = Phase.CLOSED
        if self._slots.get(slot.partition.index) is slot:
            del self._slots[slot.partition.index]
            self._clear_long_load(slot)
        self._timers.drop(slot)
        if self._alignments is not None:
            self._alignments.cancel(slot)
        if was_active:
            for ticket in slot.machine.unload():
                ticket.reject(ErrorCode.NOT_COORDINATOR)
            self._on_unloaded(slot)
        for append in slot.appends:
            if isinstance(append.token, Marker):
                for ticket, _ in append.committed:
                    ticket.reject(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        slot.appends.clear()

    async def close(self) -> None:
        """Stop, and fail all waiting requests so that clients rediscover the coordinator."""
        self._closed = True
        loader = self._loader
        if loader is not None:
            loader.cancel()
            await asyncio.gather(loader, return_exceptions=True)
        if self._alignments is not None:
            await self._alignments.close()
        for slot in list(self._slots.values()):
            self._unload(slot)
        self._timers.close()


def batch_of(effects: Effects, config: LogConfig, now_ms: int) -> bytearray:
    """Return the records of one input as one batch, so that a crash leaves all of them or none.

    The batch is compressed if the log would reject it otherwise. The records of a large group repeat the same names, so
    they shrink to a small fraction. Records beyond `max_coordinator_batch_bytes` stay uncompressed, and are rejected.
    """
    size_bytes = HEADER_SIZE + sum(
        _MAX_RECORD_OVERHEAD_BYTES + len(key) + len(value or b"") for key, value in effects.records
    )
    limit_bytes = min(config.max_message_bytes, config.segment_bytes)
    is_compressed = limit_bytes < size_bytes <= config.max_coordinator_batch_bytes
    producer_id, epoch = effects.producer or (NO_PRODUCER_ID, NO_PRODUCER_EPOCH)
    return bytearray(
        build_batch(
            [Record(timestamp=now_ms, key=key, value=value) for key, value in effects.records],
            compression=Compression.ZSTD if is_compressed else Compression.NONE,
            producer_id=producer_id,
            producer_epoch=epoch,
            transactional=effects.producer is not None,
        )
    )


class _HighWatermarkWaiter:
    """Waits, as a fetch would, until the high watermark reaches an offset or the partition changes its role."""

    def __init__(self, partition: Partition, offset: int, reached: Callable[[], object]) -> None:
        self._partition = partition
        self._offset = offset
        self._reached = reached
        partition.fetch_waiters[self] = None

    def data_arrived(self, byte_count: int) -> None:
        """See `replica.partition.FetchWaiter`."""
        if self._partition.high_watermark >= self._offset or not self._partition.is_leader:
            self._partition.fetch_waiters.pop(self, None)
            self._reached()
