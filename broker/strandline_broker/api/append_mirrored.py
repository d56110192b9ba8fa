"""AppendMirrored (key 10001), version 0: Strandline's own request, which is not advertised.

Every record that a mirror copies must keep the offset that it has in the *source* cluster. Produce cannot do that,
because the leader assigns the offsets. The mirror's copier therefore sends the source's batches with this request. The
local topic is *following* while it accepts these requests and no producers. After the migration it is *promoted*, and the
reverse applies.

The handler takes these steps for each partition of a request:

1. It checks that the client has Write and AlterConfigs on the topic.
2. It checks that the log ends at the offset that the copier expects. A retry or a second copier therefore cannot duplicate
   a batch. If the expected end is `QUERY`, the copier only wants the partition's offsets.
3. It validates and writes the batches, a limited number at a time. Empty batches fill any gaps between the source's
   offsets (`log.batches.mirrored`).
4. It waits until the batches are committed, as Produce does with `acks=all`.
5. After the partition's first batches, it advances the log start offset to that of the source.

Produce quotas apply, and so does the throttling of a broker whose disk is filling up. A task handles each request while
its connection is muted, so the appends of one connection keep their order. See docs/design/tools.md#mirrors.
"""

import asyncio
import logging
from collections import OrderedDict
from functools import partial
from math import ceil
from typing import TYPE_CHECKING, Final
from uuid import UUID

from strandline_broker.api.authorization import ALTER_TOPIC_CONFIGS, WRITE_TOPIC
from strandline_broker.audit import Actor, Change
from strandline_broker.limits import LimitReached
from strandline_broker.log.batches import mirrored
from strandline_broker.log.batches.inspection import in_thread
from strandline_broker.net.connection import HOLD, Connection, Pending
from strandline_broker.net.metrics import CloseReason
from strandline_broker.replica.partition import Alignment, Partition
from strandline_cluster.access.quotas import Limit
from strandline_protocol.append_mirrored import (
    QUERY,
    AppendMirroredResponse,
    MirroredAppend,
    MirroredResult,
    decode_request,
    encode_response,
)
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.produce import ProduceResult, new_result

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.api.context import BrokerApi
    from strandline_broker.api.outcomes import Failures
    from strandline_broker.replica.disk_pressure import DiskPressure
    from strandline_broker.replica.table import PartitionTable
    from strandline_protocol.apis import RequestHeader

logger = logging.getLogger(__name__)

MAX_WAITING_BYTES: Final = 128 << 20
"""Most bytes of unfinished requests, across all clients."""
MAX_AUDITED: Final = 10_000
"""How many pairs of connection and topic are remembered as audited. A forgotten pair only costs another audit line."""
_STEP_S: Final = 0.002
"""Time after which a request yields to the event loop between two partitions."""


class _Append:
    """The progress and the outcome of one partition of a request.

    The object is also the `replica.partition.AppendWaiter` of its batches. The partition reads `acks` and
    `waits_below_min_isr`, and calls `partition_done` when the replication has succeeded or failed.
    """

    def __init__(self, request: MirroredAppend) -> None:
        self.acks = 0
        """0 while more batches follow, so that nothing waits. It becomes -1 (all replicas) for the last batches."""
        self.waits_below_min_isr = False
        self.request = request
        self.partition: Partition | None = None
        """Set once the client is authorized and the local replica is found."""
        self.error: KafkaError | None = None
        self.committed: asyncio.Future[None] | None = None
        """Set once the last batches are written. It completes when they are committed or have failed."""
        self.has_written = False
        """Whether any write has reached the log. The request is then audited, even if a later write fails."""
        self.log_start = 0
        """The source's log start offset if these are the partition's first batches, and otherwise 0, which changes
        nothing.
        """

    def partition_done(self, row: ProduceResult) -> None:
        """Record the outcome of the replication."""
        if row.error_code:
            self.error = KafkaError(ErrorCode(row.error_code))
        if self.committed is not None:
            self.committed.set_result(None)

    def result(self) -> MirroredResult:
        """Return the row of the response."""
        error = self.error or KafkaError(ErrorCode.NONE)
        row = MirroredResult(
            self.request.topic_id, self.request.partition, error.code, error_message=error.message or None
        )
        partition = self.partition
        if partition is None or not partition.is_leader or partition.alignment is Alignment.LOG:
            # Only a leader knows the partition's offsets, and not while it is still recovering its log from the bucket. A
            # row without offsets must have an error, or the copier would take it for a result.
            if self.error is None:
                return row._replace(error_code=ErrorCode.NOT_LEADER_OR_FOLLOWER)
            return row
        return row._replace(
            log_end=partition.log_end_offset,
            high_watermark=partition.high_watermark,
            last_stable_offset=partition.last_stable_offset,
            log_start=partition.log_start_offset,
            leader_epoch=partition.leader_epoch,
        )


class AppendMirroredHandler:
    """Handles the AppendMirrored requests of all connections."""

    def __init__(
        self, broker: BrokerApi, replicas: PartitionTable, pressure: DiskPressure, failures: Failures
    ) -> None:
        self._broker = broker
        self._replicas = replicas
        self._pressure = pressure
        self._failures = failures
        # The unfinished requests, with their sizes in bytes.
        self._tasks: dict[asyncio.Task[None], int] = {}
        self._waiting_bytes = 0
        # The clients and topic ids that already have an audit line, as an ordered set with the oldest first.
        self._audited_writers: OrderedDict[tuple[Actor, bytes], None] = OrderedDict()

    def handle(self, connection: Connection, header: RequestHeader, frame: memoryview) -> bytes | Pending:
        """Start a request, or return HOLD while it must wait for its quota. Raises DecodeError."""
        quotas, size = self._broker.quotas, len(frame)
        # A request is always accepted if no other is waiting, so that even one above the limit can make progress.
        is_full = self._waiting_bytes > 0 and self._waiting_bytes + size > MAX_WAITING_BYTES
        if not is_full:
            # Copy the frame, because the connection reuses its buffer and the batches are patched in place.
            frame = memoryview(bytearray(frame))
        request = decode_request(frame, header.body_offset)
        # A promotion only queries offsets, and must not wait for the throttle of earlier records.
        is_query = all(append.expected_end == QUERY for append in request.appends)
        if quotas.on_produce and not is_query and quotas.holds(connection, Limit.PRODUCE):
            return HOLD
        appends = [_Append(append) for append in request.appends]
        if is_full:
            text = "too many copied batches are waiting for their replicas; try again"
            error = LimitReached("mirrored_bytes", ErrorCode.REQUEST_TIMED_OUT, text)
            for append in appends:
                append.error = error
            return self._respond(connection, header, appends, size)
        timeout_s = min(max(request.timeout_ms, 0), self._broker.config.request_timeout_max_ms) / 1000
        pending = Pending(mute=True)

        async def run() -> None:
            try:
                await self._append_all(connection, header, appends, timeout_s)
                pending.complete(self._respond(connection, header, appends, size))
            except Exception:
                # Close the connection on an internal error, so that the client retries instead of waiting forever.
                logger.exception("AppendMirrored failed")
                connection.close("AppendMirrored failed", CloseReason.HANDLER_ERROR)

        task = asyncio.get_running_loop().create_task(run())
        self._tasks[task] = size
        self._waiting_bytes += size
        task.add_done_callback(self._on_task_done)
        return pending

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._waiting_bytes -= self._tasks.pop(task)

    def close(self) -> None:
        """Cancel the unfinished requests."""
        for task in self._tasks:
            task.cancel()

    def _respond(
        self, connection: Connection, header: RequestHeader, appends: list[_Append], size: int
    ) -> bytes:
        """Throttle the connection for disk pressure or its quota, and return the response."""
        pause_s = self._pressure.pause_s(size, self._broker.clock.monotonic())
        if self._broker.quotas.on_produce:
            pause_s = max(pause_s, self._broker.quotas.record_produce(connection, size))
        if pause_s > 0:
            connection.throttle(pause_s)
        response = AppendMirroredResponse(ceil(1000 * pause_s), [append.result() for append in appends])
        return encode_response(header.correlation_id, response)

    async def _append_all(
        self, connection: Connection, header: RequestHeader, appends: list[_Append], timeout_s: float
    ) -> None:
        """Write the batches of all partitions, and wait for their commits. Each append receives its own error."""
        now = self._broker.clock.monotonic
        deadline, step_end = now() + timeout_s, now() + _STEP_S
        for append in appends:
            try:
                append.partition = self._authorized_partition(connection, append.request)
                await self._append(append, append.partition)
            except KafkaError as error:
                append.error = error
            if append.has_written:
                connection.note_write(append.request.topic_id, len(append.request.records))
                self._audit(connection.actor._replace(client_id=header.client_id), append)
            if now() >= step_end:
                await asyncio.sleep(0)
                step_end = now() + _STEP_S
        commits = [append.committed for append in appends if append.committed is not None]
        unfinished = [commit for commit in commits if not commit.done()]
        if unfinished:
            await asyncio.wait(unfinished, timeout=max(deadline - now(), 0))
        for append in appends:
            if append.partition is not None:
                self._finish(append, append.partition)

    def _authorized_partition(self, connection: Connection, request: MirroredAppend) -> Partition:
        """Return the local replica that an append names. Raises KafkaError."""
        broker = self._broker
        topic = broker.view.topic_by_id(UUID(bytes=request.topic_id))
        if topic is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
        broker.access.check(connection, WRITE_TOPIC, topic.topic_name)
        broker.access.check(connection, ALTER_TOPIC_CONFIGS, topic.topic_name)
        return self._replicas.partition(request.topic_id, request.partition)

    async def _append(self, append: _Append, partition: Partition) -> None:
        """Validate and write the batches of one partition, a limited number at a time. Raises KafkaError."""
        request, log = append.request, partition.log
        _check_may_append(partition, request)
        if request.expected_end == QUERY:
            return  # the copier only wants the partition's offsets
        if request.records and self._pressure.is_rejecting:
            raise self._pressure.reject_batch()
        if mirrored.has_no_copied_batch(log):
            append.log_start = request.source_log_start
        rest = memoryview(request.records)
        while True:
            batches = mirrored.validate_batches(rest, request.expected_end, log.config)
            validated_bytes = sum(header.size for header, _ in batches)
            rest = rest[validated_bytes:]
            # The records of a compacted topic need a further check, which runs in a thread and returns the batches that it
            # has not reached yet. The leader or the log end may change during any await, so the partition is checked again
            # after each one.
            unchecked: Sequence[mirrored.MirroredBatch] = batches if log.config.compact else ()
            while unchecked:
                unchecked = await in_thread(partial(mirrored.validate_records, unchecked, log.config))
                _check_may_append(partition, request)
            self._write(append, partition, batches, is_last=not rest)
            if not rest:
                return
            # The remaining batches must continue the ones that were just written.
            request = request._replace(expected_end=log.end_offset)
            await asyncio.sleep(0)
            _check_may_append(partition, request)

    def _write(
        self, append: _Append, partition: Partition, batches: list[mirrored.MirroredBatch], *, is_last: bool
    ) -> None:
        """Append validated batches. The response waits for the commit of the last ones. Raises KafkaError."""
        log = partition.log
        mirrored.check_open_transactions(log, batches)
        end_offset = batches[-1].header.next_offset if batches else log.end_offset
        if is_last:
            end_offset = max(end_offset, append.log_start)  # the log must reach its future start offset
        records = mirrored.join_batches(batches, log.end_offset, end_offset, partition.leader_epoch)
        partition.append_mirrored(append, new_result(partition.index), records, self._broker.clock.now_ms())
        append.has_written = True
        # One write fills only a limited gap between offsets. After a longer gap, the log ends before `end_offset`. The
        # part that was written is then committed, and the error below tells the copier where to continue.
        is_complete = log.end_offset == end_offset
        if is_last or not is_complete:
            # This is the request's last write to the partition. Its commit implies that of all earlier writes.
            append.acks = -1
            append.committed = asyncio.get_running_loop().create_future()
        if partition.write_staged():
            log.sync_soon()
        if not is_complete:
            text = f"the gap is too long for one append; continue from offset {log.end_offset}"
            raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, text)

    def _finish(self, append: _Append, partition: Partition) -> None:
        """Settle an append after the wait for its commit.

        An append that is still uncommitted has timed out. Timeouts and errors are recorded like those of Produce, so that
        lasting failures are reported to the user. After a successful first append, the log start advances to the source's.
        """
        if append.committed is not None and not append.committed.done():
            partition.pending_appends.forget(append)
            append.error = KafkaError(ErrorCode.REQUEST_TIMED_OUT)
            self._failures.produce_waits(partition)
        elif append.error is not None:
            self._failures.produce_failed(partition, append.error.code, append.error.message)
        elif _may_advance_log_start(partition, append.log_start):
            try:
                partition.request_log_start(append.log_start)
            except KafkaError as error:
                append.error = error

    def _audit(self, actor: Actor, append: _Append) -> None:
        """Write an audit line for a connection's first append to a topic.

        Ordinary writes are not audited. This request is, because its caller can choose offsets and end transactions.
        """
        assert append.partition is not None, "the batches were written"
        key = (actor, append.request.topic_id)
        if key in self._audited_writers:
            return
        self._audited_writers[key] = None
        if len(self._audited_writers) > MAX_AUDITED:
            self._audited_writers.popitem(last=False)
        change = Change("Topic", append.partition.topic, ErrorCode.NONE, {"source": append.request.source})
        self._broker.audit.record_change(actor, "AppendMirrored", change)


def _may_advance_log_start(partition: Partition, offset: int) -> bool:
    return partition.is_leader and partition.log_start_offset < offset <= partition.high_watermark


def _check_may_append(partition: Partition, request: MirroredAppend) -> None:
    """Raise KafkaError unless this broker leads the partition, the topic follows this source, and the offsets fit."""
    partition.check_leader()
    log, config = partition.log, partition.log.config
    if not config.is_following:
        state = "is promoted" if config.mirror_source else "was not created with mirror.source"
        raise KafkaError(ErrorCode.POLICY_VIOLATION, f"the topic {state}, so only producers write to it")
    if request.source != config.mirror_source:
        raise KafkaError(ErrorCode.INCONSISTENT_TOPIC_ID, f"the topic follows {config.mirror_source}")
    if request.expected_end == QUERY:
        return
    if request.expected_end != log.end_offset:
        raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, f"the log ends at offset {log.end_offset}")
    if not 0 <= request.source_log_start <= log.end_offset + mirrored.MAX_GAP:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"the source cannot start at {request.source_log_start}")
    # A new copy may begin wherever the source begins. Once batches are copied, a source that begins after this log's end
    # has deleted records that the copy lacks, and they must not be skipped silently.
    if request.source_log_start > log.end_offset and not mirrored.has_no_copied_batch(log):
        raise KafkaError(
            ErrorCode.OFFSET_OUT_OF_RANGE,
            f"the source has deleted offsets {log.end_offset} to {request.source_log_start - 1} before they were copied",
        )
