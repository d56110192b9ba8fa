"""Produce (key 0), versions 3-13; 0-2 are advertised but rejected (KAFKA-18659).

Differences from Kafka: a batch that decompresses beyond the broker's limit gets MESSAGE_TOO_LARGE, because nothing is
stored unread. No client may write to internal topics; Kafka allows the client id `__admin_client`.
A request for a partition that this broker is about to lead waits until it does. A topic that follows a mirror's source
is rejected with POLICY_VIOLATION, and a producer id of 2^62 or more, which only mirrors use, with INVALID_RECORD.
`max.decompressed.message.bytes` applies only here, so lowering it cannot stop compaction or lookups. If a producer sets
the LogAppendTime flag, the largest timestamp still comes from the records; Kafka keeps the one in the header.
If a new producer's first batch is rejected, its later batches get NOT_LEADER_OR_FOLLOWER until that one is stored or the
producer has not retried it for 5 s, because its retries would otherwise fail permanently.
- An unreadable batch gets INVALID_RECORD or UNSUPPORTED_COMPRESSION_TYPE where Kafka fails with UNKNOWN_SERVER_ERROR,
  because the fault is the producer's.
- Wrong offset deltas are rejected in every codec, because consumers would skip or repeat records.
- A wrong record size is also rejected in a compressed batch, because consumers cannot read past it.
- A varint with more bits than its type is rejected, because clients would read different numbers.
- Bytes after the batch are rejected, because they may be records. Kafka drops them.
- Recompression accepts negative timestamps and producer ids, as other topics do. Kafka fails with UNKNOWN_SERVER_ERROR.

Version notes: v10 adds the current leader to errors (KIP-951); v11 TRANSACTION_ABORTABLE; from v12 the broker, not the
client, adds partitions to transactions (KIP-890); v13 names topics by id only.

When the disk fills with data that cannot be deleted yet, producers are throttled and then rejected
(`replica.disk_pressure`). Writes to internal topics bypass this handler. Producers over their quota are also throttled
(`api.client_quotas`).

This module appends the batches of producers to the partitions that this broker leads. To save system calls, it writes the
batches of several requests together. A *burst* is the set of requests that one read from a socket delivers.

1. `ProduceHandler.handle` *stages* the batches of each request. It validates them, checks their sequence numbers and
   assigns their offsets in place, but writes nothing yet.
2. `ProduceHandler.end_of_burst` writes the staged batches of each partition with one system call.
3. Each partition reports to the request's `ProduceOperation` when its batch may be acknowledged. That is at once, or after
   a sync or replication if the request needs them. The operation responds after the last report.

Three kinds of batches cannot be staged at once, and are *deferred* to a task:

- a batch whose records must be validated in a thread;
- the remaining batches of a request that has used up its *turn*, the time for which one connection may occupy the event
  loop (`net.turns`);
- the first batch of a transaction in a partition. The coordinator must *verify* that the partition belongs to the
  transaction, because otherwise no marker would ever end the transaction there.

The connection is *muted* until the deferred batches are written. No further request of it is handled meanwhile, which
preserves the order of its batches.

Deferred batches are copies, and `MAX_LATE_BYTES` limits their memory. At that limit, a request that would defer a batch is
*held* before any of its batches is staged. Its bytes stay in the network layer, which passes them to `handle` again when
the connection resumes. A rejection would lose or reorder records instead. Transactions may fill only half of the limit, so
that an unavailable coordinator does not block other producers.

`ProduceHandler.handle` runs for every request and batch, so it inlines the common case instead of calling helpers.
"""

import asyncio
import logging
import struct
from collections import Counter, deque
from functools import partial
from math import ceil, inf
from typing import TYPE_CHECKING, Final
from uuid import UUID

from strandline_broker.api.authorization import WRITE_TOPIC, WRITE_TRANSACTIONAL_ID, Access
from strandline_broker.api.brokers import BrokerAddress, leader_endpoints
from strandline_broker.api.error_causes import ErrorCounts
from strandline_broker.api.first_batches import EarlierBatchPendingError, FirstBatches, PartitionProducer
from strandline_broker.api.outcomes import Failures
from strandline_broker.api.transactions import retry_while_concurrent
from strandline_broker.limits import RateLimitedLog, note_reached
from strandline_broker.log.batches.inspection import in_thread
from strandline_broker.log.batches.validate import (
    DeepValidationRequiredError,
    validate_client_batch,
    validate_records,
)
from strandline_broker.log.producers import IS_OPEN, Verification
from strandline_broker.net.connection import HOLD, Connection, Pending
from strandline_broker.net.metrics import CloseReason
from strandline_broker.net.turns import LONE_TURN_S
from strandline_broker.replica.disk_pressure import DiskPressure, Pressure
from strandline_broker.replica.partition import AppendWaiter, Partition
from strandline_broker.txn_partition import TxnPartition
from strandline_cluster.access.quotas import Limit
from strandline_protocol.apis import ApiKey, RequestHeader
from strandline_protocol.batch import (
    ATTRIBUTES_OFFSET,
    HEADER_SIZE,
    PRODUCER_ID_OFFSET,
    TRANSACTIONAL_FLAG,
)
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.produce import (
    ProduceRequest,
    ProduceResult,
    Rejection,
    decode_produce,
    encode_produce_response,
    new_result,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Mapping, Sequence

    from strandline_broker.api.client_quotas import ClientQuotas
    from strandline_broker.api.context import TransactionGate
    from strandline_broker.api.held_requests import HeldRequests, PartitionName
    from strandline_broker.log.config import LogConfig
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

_NO_ERRORS: Final[Mapping[str | bytes, KafkaError]] = {}
MAX_LATE_BYTES: Final = 64 << 20
"""The limit on the deferred batches of all clients. The last admitted request may exceed it."""
_VALIDATION_GRACE_S: Final = 1.0
"""Validation may exceed the request's timeout by this much, because some clients send 0 unless they use acks=all."""
_INVALID_BATCH_ERRORS: Final = frozenset(
    (ErrorCode.CORRUPT_MESSAGE, ErrorCode.INVALID_RECORD, ErrorCode.INVALID_TIMESTAMP)
)
FIRST_WITH_IMPLICIT_ADD: Final = 12
"""First version in which the broker adds partitions to transactions."""
_FIRST_WITH_ABORTABLE: Final = 11
_INTERNAL_TOPIC_MESSAGE: Final = "only the cluster writes to its internal topics"
_VALID_ACKS: Final = frozenset((-1, 0, 1))
_unpack_producer: Final = struct.Struct(">qhi").unpack_from
"""Reads the producer id, the producer epoch and the base sequence from a batch header."""
_NO_ROW: Final = new_result(-1)
"""A result without an error. It is passed to `partition_done` when a burst or a task ends, which has no row."""
# The coordinator's errors that mean that it cannot verify a transaction yet. See `_transaction_error`.
_RETRIABLE_ERRORS: Final = frozenset(
    (
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
    )
)

invalid_batches = Counter({code.name: 0 for code in sorted(_INVALID_BATCH_ERRORS)})
"""Metric: the batches that this process rejected for their content, by error."""


class ProduceOperation(Pending, AppendWaiter):
    """One produce request, from staging until its response.

    The partitions of a request finish at different times. Each fills in its *row*, its entry in the response, and calls
    `partition_done`. The response is sent when `unsettled` reaches zero.
    """

    __slots__ = (
        "_errors",
        "_waiting",
        "acks",
        "correlation_id",
        "deadline",
        "has_failed",
        "node_endpoints",
        "partitions",
        "throttle_ms",
        "topics",
        "unsettled",
        "version",
        "waits_below_min_isr",
    )

    def __init__(
        self, version: int, correlation_id: int, acks: int, deadline: float, errors: ErrorCounts
    ) -> None:
        super().__init__()
        self._errors = errors
        self._waiting: dict[ProduceOperation, None] | None = None
        self.version = version
        self.correlation_id = correlation_id
        self.acks = acks
        self.waits_below_min_isr = False
        self.deadline = deadline
        """The monotonic time at which the request times out."""
        self.has_failed = False
        """Whether a partition that was passed to `partition_done` had an error."""
        self.throttle_ms = 0
        self.topics: list[tuple[str | bytes, list[ProduceResult]]] = []
        """The name or id of each topic, with its rows in the response."""
        self.node_endpoints: list[BrokerAddress] = []
        """The addresses of the leaders that rejected rows refer the client to (KIP-951)."""
        self.partitions: list[Partition] = []
        """The partitions in which a batch was staged."""
        # The number of calls of `partition_done` that are still due. There is one for each batch, one for the end of the
        # burst, and one for the task if batches are deferred. The last two keep the request from responding while some of
        # its batches have not been staged.
        self.unsettled = 1

    def partition_done(self, row: ProduceResult) -> None:
        """Count a finished partition, and send the response after the last one."""
        if row.error_code:
            self.has_failed = True
        self.unsettled -= 1
        if self.unsettled == 0:
            self._respond()

    def wait_in(self, waiting: dict[ProduceOperation, None]) -> None:
        """Add this request to the handler's set of requests that can time out. It removes itself when it responds."""
        self._waiting = waiting
        waiting[self] = None

    def _respond(self) -> None:
        if self._waiting is not None:
            self._waiting.pop(self, None)
        if self.has_failed:
            self._count_errors()
        if self.acks == 0:
            self.complete(None)  # acks=0 gets here only after a deferred batch
        else:
            self.complete(
                encode_produce_response(
                    self.version, self.correlation_id, self.topics, self.throttle_ms, self.node_endpoints
                )
            )

    def _count_errors(self) -> None:
        """Count the batches that failed after they were staged. The handler counts those that it rejects."""
        for _, rows in self.topics:
            for row in rows:
                if row.error_code and row.rejection is None:
                    self._errors[ApiKey.PRODUCE, ErrorCode(row.error_code)] += 1


class _DeferredBatch:
    """A batch that a task stages after its burst, with the results of the checks that it had to wait for."""

    __slots__ = ("batch", "config", "error", "key", "partition", "row", "validated", "verification")

    def __init__(
        self,
        partition: Partition,
        key: str | bytes,
        row: ProduceResult,
        batch: memoryview,
        config: LogConfig | None,
        verification: Verification | None,
    ) -> None:
        self.partition = partition
        self.key = key
        """The name or id by which the request names the topic."""
        self.row = row
        self.batch = batch
        """A copy of the batch, which outlives the request's frame."""
        self.config = config
        """Set if a thread must validate the records against this topic configuration."""
        self.verification = verification
        """Set if the batch belongs to a transaction, which may be new to this partition."""
        self.validated: memoryview | None = None
        """The batch to store, once the thread has validated it."""
        self.error: KafkaError | None = None
        """The reason for which the thread or the coordinator rejected the batch."""

    @property
    def needs_thread(self) -> bool:
        return self.config is not None and self.validated is None and self.error is None


class ProduceHandler:
    """Handles the produce requests of all connections of one event loop."""

    def __init__(
        self,
        replicas: PartitionTable,
        view: ClusterView,
        clock: Clock,
        max_timeout_ms: int,
        pressure: DiskPressure,
        held: HeldRequests,
        access: Access,
        quotas: ClientQuotas,
        gate: TransactionGate | None = None,
    ) -> None:
        """Without a `gate`, transactions cannot be verified and transactional producers are rejected."""
        self.failures = Failures()
        self.errors: ErrorCounts = Counter()
        self._gate = gate
        self._access = access
        self._quotas = quotas
        self._replicas = replicas
        self._view = view
        self._clock = clock
        self.is_clock_jump_undecided: Callable[[], bool] = lambda: False
        """See `ClockWatch.is_jump_undecided`."""
        self._max_timeout_ms = max_timeout_ms
        self._pressure = pressure
        self._held = held
        # The connection and the size of the current burst. Tracked only under disk pressure or a produce quota.
        self._burst_connection: Connection | None = None
        self._burst_bytes = 0
        # The partitions in which the current burst has staged batches, and the requests of that burst. `end_of_burst`
        # empties both lists.
        self._dirty: list[Partition] = []
        self._burst_operations: list[ProduceOperation] = []
        # An ordered set of the requests that were unfinished at the end of their burst. `expire` times them out.
        self._waiting: dict[ProduceOperation, None] = {}
        self._log = RateLimitedLog(logger, clock.monotonic)
        # The size of all deferred batches, which `MAX_LATE_BYTES` limits.
        self._deferred_bytes = 0
        # The part of `_deferred_bytes` that belongs to transactions.
        self._transactional_bytes = 0
        # The connections whose next request waits for `_deferred_bytes` to drop, in order of arrival.
        self._held_connections: dict[Connection, None] = {}
        self._first_batches = FirstBatches()
        # The unknown producers whose batches the current burst has staged.
        self._new_producers: list[tuple[Partition, PartitionProducer]] = []
        self._deferred_tasks: set[asyncio.Task[None]] = set()

    def handle(self, connection: Connection, header: RequestHeader, frame: memoryview) -> Pending | None:
        """Stage one request for `end_of_burst` to write. Return HOLD to wait for memory, leadership or a quota."""
        request = decode_produce(frame, header.body_offset, header.api_version)
        acks, topic_errors = request.acks, _NO_ERRORS
        timeout_s = min(max(request.timeout_ms, 0), self._max_timeout_ms) / 1000
        transactional = request.transactional_id is not None
        # The usual request has no transaction and writes to topics that were authorized before, so it skips the full check.
        may_write = not self._access.is_on or self._access.has_cached_write_access(connection, request.topics)
        if not may_write or transactional or acks not in _VALID_ACKS:
            topic_errors = self._topic_errors(connection, request)
        not_led = self._partitions_not_led(request.topics, topic_errors)
        # A client can learn of an election before this broker does. If this broker is about to lead, the request waits.
        if not_led and self._held.hold(connection, header.correlation_id, not_led, timeout_s):
            return HOLD
        now, now_ms = self._clock.monotonic(), self._clock.now_ms()
        turn_end = now + connection.turns.turn_s
        if self._deferred_bytes or self._held_connections:
            if self._has_memory_to_defer(request):
                self._held_connections.pop(connection, None)
            elif self._hold_if_deferring(connection, request, header.api_version, topic_errors):
                return HOLD
            else:
                # There is no memory to defer batches, but `_would_defer` has found that the request needs neither a thread
                # nor the coordinator, and is quick. Lift the time limit, so that it cannot cause a deferral either.
                turn_end = inf
        operation = ProduceOperation(
            header.api_version, header.correlation_id, acks, now + timeout_s, self.errors
        )
        deferred: list[_DeferredBatch] = []
        pressure = self._pressure
        if pressure.level is not Pressure.FREE or self._quotas.on_produce:
            if self._quotas.on_produce and self._quotas.holds(connection, Limit.PRODUCE):
                return HOLD
            self._burst_connection = connection
            self._burst_bytes += len(frame)
        for key, parts in request.topics:
            rows: list[ProduceResult] = []
            operation.topics.append((key, rows))
            topic = self._replicas.by_key.get(key)
            topic_error = topic_errors.get(key) if topic_errors else None
            for index, records in parts:
                row = ProduceResult()  # `new_result`, inlined
                row.index, row.error_code, row.rejection = index, 0, None
                row.base_offset = row.append_time_ms = row.log_start_offset = -1
                rows.append(row)
                partition = topic.partitions.get(index) if topic is not None else None
                try:
                    if topic_error is not None:
                        raise topic_error
                    new_producer = _unknown_producer(key, index, partition, records)
                    if new_producer is not None:
                        assert records is not None, "the producer comes from the records"
                        self._admit_first_batch(new_producer, partition, records, now)
                    if partition is None or topic is None:
                        raise self._replicas.absence_error(key, index)
                    if topic.internal:
                        raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, _INTERNAL_TOPIC_MESSAGE)
                    if records is None:
                        raise KafkaError(ErrorCode.INVALID_RECORD, "no records for this partition")
                    connection.note_write(partition.topic_id, len(records))
                    if pressure.is_rejecting:
                        raise pressure.reject_batch()
                    verification = _verify(partition, records, header.api_version) if transactional else None
                    if new_producer is not None and verification is not None:
                        self._first_batches.forget(new_producer)  # the verification keeps the order
                    is_unverified = verification is not None and verification is not IS_OPEN
                    if is_unverified or self._clock.monotonic() > turn_end:
                        self._defer(deferred, partition, key, row, records, None, verification)
                        continue
                    try:
                        is_first_staged = partition.stage(operation, row, records, now_ms, None, verification)
                    except DeepValidationRequiredError as required:
                        self._defer(deferred, partition, key, row, records, required.config, verification)
                        continue
                except KafkaError as error:
                    self._reject(connection, operation, key, row, error, partition)
                    continue
                operation.unsettled += 1
                operation.partitions.append(partition)
                if new_producer is not None:
                    self._new_producers.append((partition, new_producer))
                if is_first_staged:  # the partition's first batch of this burst
                    self._dirty.append(partition)
        return self._finish_staging(connection, operation, deferred, request.transactional_id)

    def _admit_first_batch(
        self, producer: PartitionProducer, partition: Partition | None, records: memoryview, now: float
    ) -> None:
        """Record a batch of an unknown producer. Raises EarlierBatchPendingError, but only in the partition's leader."""
        _, epoch, sequence = _unpack_producer(records, PRODUCER_ID_OFFSET)
        error = self._first_batches.admit(producer, epoch, sequence, int(now * 1000))
        if error is not None and partition is not None and partition.is_leader:
            raise error

    def _forget_if_stored(self, partition: Partition, producer: PartitionProducer) -> None:
        """End the ordering of a new producer's batches, unless the write of its first batch has failed."""
        if partition.log.producers.get(producer.producer_id) is not None:
            self._first_batches.forget(producer)

    def _has_memory_to_defer(self, request: ProduceRequest) -> bool:
        """Return whether there is memory to defer a request's batches."""
        if self._deferred_bytes >= MAX_LATE_BYTES:
            return False
        if request.transactional_id is None:
            return True
        return self._transactional_bytes < MAX_LATE_BYTES / 2

    def _hold_if_deferring(
        self,
        connection: Connection,
        request: ProduceRequest,
        version: int,
        topic_errors: Container[str | bytes],
    ) -> bool:
        """Hold a request that would defer a batch, and return whether it is held."""
        if connection not in self._held_connections and not self._would_defer(request, version, topic_errors):
            return False
        note_reached(
            "batches_to_look_into",
            "some producers are paused, because too many batches await record validation or transaction verification",
        )
        self._held_connections[connection] = None
        return True

    def _would_defer(
        self, request: ProduceRequest, version: int, topic_errors: Container[str | bytes]
    ) -> bool:
        """Return whether staging a request would defer a batch, without staging anything.

        A request can be held only before its first batch is staged, so this trial validates copies of the batches. It is
        needed only while there is no memory for deferred batches.
        """
        turn_end = self._clock.monotonic() + LONE_TURN_S
        transactional = request.transactional_id is not None
        for key, parts in request.topics:
            topic = self._replicas.by_key.get(key)
            if topic is None or topic.internal or key in topic_errors:
                continue
            for index, records in parts:
                partition = topic.partitions.get(index)
                if partition is None or records is None:
                    continue
                try:
                    verification = _verify(partition, records, version) if transactional else None
                    if verification not in (None, IS_OPEN) or self._clock.monotonic() > turn_end:
                        return True
                    copy = memoryview(bytearray(records))  # validation changes timestamps in place
                    validate_client_batch(
                        copy, partition.log.config, self._clock.now_ms(), None, verification
                    )
                except DeepValidationRequiredError:
                    return True
                except KafkaError:
                    continue  # staging reports the error
        return False

    def _release_memory(self, deferred: list[_DeferredBatch]) -> None:
        """Stop counting finished batches, and resume the held connections if there is memory again."""
        for batch in deferred:
            self._deferred_bytes -= len(batch.batch)
            if batch.verification is not None:
                self._transactional_bytes -= len(batch.batch)
        if self._deferred_bytes < MAX_LATE_BYTES:
            for connection in self._held_connections:
                connection.resume()

    def connection_lost(self, connection: Connection) -> None:
        """Forget a closed connection."""
        self._held_connections.pop(connection, None)

    def _topic_errors(
        self, connection: Connection, request: ProduceRequest
    ) -> Mapping[str | bytes, KafkaError]:
        """Return the error for each topic to which the client may not write."""
        keys = [key for key, _ in request.topics]
        error = None
        if request.transactional_id is not None:
            error = self._access.denial(connection, WRITE_TRANSACTIONAL_ID, request.transactional_id)
            if error is None and self._gate is None:
                error = KafkaError(
                    ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT,
                    "transactions are not supported yet; unset transactional.id",
                )
        if error is None and request.acks not in _VALID_ACKS:
            error = KafkaError(ErrorCode.INVALID_REQUIRED_ACKS, f"acks={request.acks}: use -1 (all), 0 or 1")
        if error is not None:
            return dict.fromkeys(keys, error)
        if not self._access.is_on:
            return {}
        return self._access.denied_topics(connection, WRITE_TOPIC, keys)

    def _finish_staging(
        self,
        connection: Connection,
        operation: ProduceOperation,
        deferred: list[_DeferredBatch],
        transactional_id: str | None,
    ) -> Pending | None:
        """Start staging any deferred batches, and return the pending response. With acks=0 there is usually none."""
        if deferred:
            operation.mute = True
            operation.unsettled += len(deferred) + 1  # the task counts too
            task = asyncio.get_running_loop().create_task(
                self._stage_deferred(connection, operation, deferred, transactional_id)
            )
            self._deferred_tasks.add(task)
            task.add_done_callback(self._deferred_tasks.discard)
        elif operation.acks == 0:
            # The producer expects no response, so the operation is not tracked any further.
            operation.unsettled = 0
            return None
        self._burst_operations.append(operation)
        return operation

    def _partitions_not_led(
        self,
        topics: Sequence[tuple[str | bytes, Sequence[tuple[int, object]]]],
        topic_errors: Mapping[str | bytes, KafkaError],
    ) -> list[PartitionName] | None:
        """Return the requested partitions that this broker does not lead, or None. Rejected topics are skipped."""
        by_key = self._replicas.by_key
        not_led: list[PartitionName] | None = None
        for key, parts in topics:
            topic = by_key.get(key)
            for index, _ in parts:
                partition = topic.partitions.get(index) if topic is not None else None
                if (partition is None or not partition.is_leader) and key not in topic_errors:
                    if not_led is None:
                        not_led = []
                    not_led.append((key, index))
        return not_led

    def _defer(
        self,
        deferred: list[_DeferredBatch],
        partition: Partition,
        key: str | bytes,
        row: ProduceResult,
        records: memoryview,
        config: LogConfig | None,
        verification: Verification | None,
    ) -> None:
        """Append a copy of a batch to `deferred`, and count its memory until `_release_memory` is called.

        The copy is needed because `records` points into the request's buffer, which the network layer reuses. `config` and
        `verification` are explained in `_DeferredBatch`.
        """
        self._deferred_bytes += len(records)
        if verification is not None:
            self._transactional_bytes += len(records)
        deferred.append(
            _DeferredBatch(partition, key, row, memoryview(bytearray(records)), config, verification)
        )

    async def _stage_deferred(
        self,
        connection: Connection,
        operation: ProduceOperation,
        deferred: list[_DeferredBatch],
        transactional_id: str | None,
    ) -> None:
        """Verify, stage and write the deferred batches of a request in order."""
        try:
            if transactional_id is not None:
                errors = await self._verify_with_coordinator(operation, deferred, transactional_id)
                for batch in deferred:
                    batch.error = errors.get(batch.partition)
            remaining = deque(deferred)
            while remaining:
                if remaining[0].needs_thread:
                    await self._validate_in_thread(operation, remaining[0])
                await connection.run_in_turn(
                    partial(self._stage_for_one_turn, connection, operation, remaining)
                )
        except Exception:
            # Close the connection on an internal error, so that the client retries instead of waiting forever.
            logger.exception("staging batches for %r failed", deferred[0].partition)
            connection.close("staging a batch failed", CloseReason.HANDLER_ERROR)
        finally:
            # The held connections resume before this one, so that it cannot starve them.
            self._release_memory(deferred)
            operation.unmute()
            operation.partition_done(_NO_ROW)

    async def _verify_with_coordinator(
        self, operation: ProduceOperation, deferred: list[_DeferredBatch], transactional_id: str
    ) -> Mapping[Partition, KafkaError]:
        """Verify new transactional partitions with the coordinator, and return the error for each that fails."""
        unverified = [batch for batch in deferred if batch.verification not in (None, IS_OPEN)]
        if not unverified:
            return {}
        assert self._gate is not None, "transactional requests are rejected without a gate"
        producer_id, epoch, _ = _unpack_producer(unverified[0].batch, PRODUCER_ID_OFFSET)
        partitions: dict[TxnPartition, Partition] = {}
        for batch in unverified:
            partition = batch.partition
            name = TxnPartition(partition.topic, partition.index, UUID(bytes=partition.topic_id))
            partitions[name] = partition
        adds_partitions = operation.version >= FIRST_WITH_IMPLICIT_ADD
        gate = self._gate
        errors: dict[Partition, KafkaError] = {}

        async def verify() -> Mapping[TxnPartition, ErrorCode]:
            for batch in unverified:
                try:
                    batch.verification = _verify(batch.partition, batch.batch, operation.version)
                except KafkaError as error:
                    errors[batch.partition] = error
            return await gate.admit(
                transactional_id, producer_id, epoch, list(partitions), add=adds_partitions
            )

        try:
            async with asyncio.timeout(max(operation.deadline - self._clock.monotonic(), 0)):
                codes = await retry_while_concurrent(verify)
        except TimeoutError:
            codes = {}
        for name, partition in partitions.items():
            code = codes.get(name, ErrorCode.COORDINATOR_NOT_AVAILABLE)
            if code is not ErrorCode.NONE:
                errors[partition] = _transaction_error(code, operation.version)
            if code in (ErrorCode.INVALID_TXN_STATE, ErrorCode.TRANSACTION_ABORTABLE):
                partition.log.producers.cancel_verification(producer_id, epoch)
        for batch in unverified:
            batch_producer_id, batch_epoch, _ = _unpack_producer(batch.batch, PRODUCER_ID_OFFSET)
            if batch_producer_id != producer_id or batch_epoch != epoch:
                errors[batch.partition] = KafkaError(
                    ErrorCode.INVALID_PRODUCER_ID_MAPPING, "the batches of a request have different producers"
                )
        return errors

    def _check_deadline(self, operation: ProduceOperation) -> None:
        # A producer with acks=0 never retries, so a timeout would lose its records.
        if operation.acks and self._clock.monotonic() >= operation.deadline + _VALIDATION_GRACE_S:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, "record validation timed out")

    async def _validate_in_thread(self, operation: ProduceOperation, deferred: _DeferredBatch) -> None:
        assert deferred.config is not None, "the caller has checked `needs_thread`"
        try:
            self._check_deadline(operation)
            validate = partial(validate_records, deferred.batch, deferred.config, self._clock.now_ms())
            deferred.validated = await in_thread(validate)
        except KafkaError as error:
            deferred.error = error

    def _stage_for_one_turn(
        self, connection: Connection, operation: ProduceOperation, remaining: deque[_DeferredBatch]
    ) -> None:
        """Write or reject batches from the start of `remaining`, until the turn ends or a batch needs the thread."""
        turn_end = self._clock.monotonic() + connection.turns.turn_s
        while remaining and not remaining[0].needs_thread:
            batch = remaining[0]
            try:
                self._write_deferred(operation, batch)
            except DeepValidationRequiredError as required:
                # The batch needs the thread after all, or the topic's configuration has changed.
                batch.config = required.config
                return
            except KafkaError as error:
                self._reject(connection, operation, batch.key, batch.row, error, batch.partition)
                operation.partition_done(batch.row)
            finally:
                # Neither a converted batch nor an error's traceback counts towards `MAX_LATE_BYTES`.
                batch.validated = batch.error = None
            remaining.popleft()
            if self._clock.monotonic() > turn_end:
                return

    def _write_deferred(self, operation: ProduceOperation, deferred: _DeferredBatch) -> None:
        """Stage and write one deferred batch. Raises KafkaError or DeepValidationRequiredError."""
        if deferred.error is not None:
            raise deferred.error
        self._check_deadline(operation)
        partition, batch = deferred.partition, deferred.validated or deferred.batch
        new_producer = _unknown_producer(deferred.key, deferred.row.index, partition, batch)
        partition.stage(
            operation, deferred.row, batch, self._clock.now_ms(), deferred.config, deferred.verification
        )
        operation.partitions.append(partition)
        needs_sync = partition.write_staged()
        if needs_sync:
            partition.log.sync_soon()
        if new_producer is not None:
            self._forget_if_stored(partition, new_producer)

    def _reject(
        self,
        connection: Connection,
        operation: ProduceOperation,
        key: str | bytes,
        row: ProduceResult,
        error: KafkaError,
        partition: Partition | None,
    ) -> None:
        """Fill in the row of a rejected batch. All rejections pass through here."""
        if error.code is ErrorCode.INVALID_TIMESTAMP and self.is_clock_jump_undecided():
            # The producer's time may be right, as after a laptop wakes up, so the error must be retriable.
            error = KafkaError(
                ErrorCode.REQUEST_TIMED_OUT,
                "the broker's clock has jumped, and other brokers must confirm it; retry",
            )
        is_out_of_turn = isinstance(
            error, EarlierBatchPendingError
        )  # neither the partition nor the leader is at fault
        if partition is not None and not is_out_of_turn:
            if error.code is ErrorCode.NOT_ENOUGH_REPLICAS and not partition.is_leader:
                # A producer would retry on this broker until its records expire, without refreshing its metadata.
                error = KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
            partition.note_rejected(error.code)
            self.failures.produce_failed(partition, error.code, error.message)
        leader = None
        # franz-go 1.21 follows a hint without any backoff, so a leader that may reject batches for long names no leader.
        is_waiting_leader = is_out_of_turn or (partition is not None and partition.waits_for_bucket)
        if error.code is ErrorCode.NOT_LEADER_OR_FOLLOWER and not is_waiting_leader:
            leader = self._hint_at_leader(connection, operation, key, row.index)
        if operation.acks == 0:
            # As in Kafka, closing the connection is the only way to report an error with acks=0.
            connection.close("an acks=0 produce request was rejected")
        self.errors[ApiKey.PRODUCE, error.code] += 1
        row.fail(error.code)
        row.rejection = Rejection(error.message or None, error.record_errors, leader)
        if partition is not None and error.code in _INVALID_BATCH_ERRORS:
            invalid_batches[error.code.name] += 1
            self._log.log(
                logging.WARNING,
                error.code.name,
                f"rejected a batch for {partition.topic}-{partition.index} from {connection}: {error}",
            )

    def _hint_at_leader(
        self, connection: Connection, operation: ProduceOperation, key: str | bytes, index: int
    ) -> tuple[int, int] | None:
        """Return a partition's current leader and epoch, and add the leader's address to the response (KIP-951)."""
        leader = self._replicas.current_leader(key, index)
        if leader is None:
            return None
        leader_id, _ = leader
        if leader_id < 0:
            return None
        listed_ids = {address.broker_id for address in operation.node_endpoints}
        if leader_id not in listed_ids:
            operation.node_endpoints += leader_endpoints(self._view, connection.listener.name, (leader_id,))
        return leader

    def end_of_burst(self) -> None:
        """Write the staged batches, and respond to the requests that do not have to wait."""
        if self._dirty:
            dirty = self._dirty
            self._dirty = []
            for partition in dirty:
                needs_sync = partition.write_staged()
                if needs_sync:
                    partition.log.sync_soon()
        while self._new_producers:
            partition, producer = self._new_producers.pop()
            self._forget_if_stored(partition, producer)
        throttle_ms = self._throttle() if self._burst_connection is not None else 0
        if self._burst_operations:
            operations = self._burst_operations
            self._burst_operations = []
            for operation in operations:
                operation.throttle_ms = throttle_ms
                operation.partition_done(_NO_ROW)
                if operation.unsettled:
                    operation.wait_in(self._waiting)
                if operation.has_failed:
                    self._record_failures(operation)

    def _record_failures(self, operation: ProduceOperation) -> None:
        """Record the batches that were staged and then failed."""
        for key, rows in operation.topics:
            for row in rows:
                if not row.error_code:
                    continue
                partition = self._replicas.find(key, row.index)
                if partition is not None:
                    self.failures.produce_failed(partition, ErrorCode(row.error_code))

    def record_waiting(self) -> None:
        """Report to `failures` the partitions whose batches are waiting for a sync or for replication.

        A request that hangs may get no error for minutes, so errors alone would reveal a stalled partition too late.
        """
        partitions: dict[Partition, None] = {}
        for operation in self._waiting:
            partitions.update(dict.fromkeys(operation.partitions))
        for partition in partitions:
            if partition.pending_appends.until_synced or partition.pending_appends.until_committed:
                self.failures.produce_waits(partition)

    def _throttle(self) -> int:
        """Throttle the burst's connection for disk pressure or its quota, and return the delay in milliseconds."""
        connection, byte_count = self._burst_connection, self._burst_bytes
        self._burst_connection, self._burst_bytes = None, 0
        assert connection is not None, "called only for a tracked burst"
        pause_s = self._pressure.pause_s(byte_count, self._clock.monotonic())
        if self._quotas.on_produce:
            pause_s = max(pause_s, self._quotas.record_produce(connection, byte_count))
        if pause_s > 0:
            connection.throttle(pause_s)
        return ceil(1000 * pause_s)

    def expire(self) -> None:
        """Fail overdue requests with REQUEST_TIMED_OUT. Called a few times per second while requests may be waiting."""
        now = self._clock.monotonic()
        for operation in list(self._waiting):
            if operation.deadline <= now:
                for partition in operation.partitions:
                    for row in partition.pending_appends.forget(operation):
                        row.fail(ErrorCode.REQUEST_TIMED_OUT)
                        operation.partition_done(row)
                        self.failures.produce_waits(partition)


def _unknown_producer(
    key: str | bytes, index: int, partition: Partition | None, records: memoryview | None
) -> PartitionProducer | None:
    """Return a batch's producer if it is idempotent, and if the partition is missing or does not know it."""
    if records is None or len(records) < HEADER_SIZE:
        return None
    producer_id, _, sequence = _unpack_producer(records, PRODUCER_ID_OFFSET)
    if producer_id < 0 or sequence < 0:
        return None
    if partition is not None and partition.log.producers.get(producer_id) is not None:
        return None
    return PartitionProducer(hash(key), index, producer_id)


def _verify(partition: Partition, records: memoryview, version: int) -> Verification | None:
    """Check a batch against the partition's own state of its transaction. Raises KafkaError.

    The result is None if the batch is not transactional, and `IS_OPEN` if its transaction is already open in this
    partition. Any other result means that the coordinator must confirm the transaction before the batch is staged.
    A follower rejects a transactional batch here, so that the producer does not wait for the coordinator.
    """
    if len(records) < HEADER_SIZE:
        return None  # validation rejects the batch
    attributes_low_byte = records[ATTRIBUTES_OFFSET + 1]
    if not attributes_low_byte & TRANSACTIONAL_FLAG:
        return None
    producer_id, epoch, sequence = _unpack_producer(records, PRODUCER_ID_OFFSET)
    if producer_id < 0 or sequence < 0:
        raise KafkaError(
            ErrorCode.INVALID_RECORD, f"sequence {sequence} from producer {producer_id} in a transaction"
        )
    # A follower notes the sequence too, so that a later batch cannot overtake this one if the follower is elected.
    bumps_epoch = version >= FIRST_WITH_IMPLICIT_ADD
    verification = partition.verify(producer_id, epoch, sequence, bumps_epoch=bumps_epoch)
    if not partition.is_leader:
        raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    return verification


def _transaction_error(code: ErrorCode, version: int) -> KafkaError:
    """Translate a coordinator's error code for a producer, as Kafka's `handleProduceAppend` does."""
    if code in _RETRIABLE_ERRORS:
        # Producers retry this error without refreshing their metadata.
        return KafkaError(
            ErrorCode.NOT_ENOUGH_REPLICAS,
            f"the transaction coordinator cannot verify the partition yet: {code.name}",
        )
    if code is ErrorCode.PRODUCER_FENCED:
        code = ErrorCode.INVALID_PRODUCER_EPOCH
    elif code is ErrorCode.TRANSACTION_ABORTABLE and version < _FIRST_WITH_ABORTABLE:
        code = ErrorCode.INVALID_TXN_STATE
    return KafkaError(code, "the partition does not belong to an open transaction of this producer")
