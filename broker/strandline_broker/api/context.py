"""The interfaces through which request handlers see the rest of the broker.

Most Kafka APIs are *cold*: they are called rarely enough to be decoded by a generic codec, unlike Produce and Fetch. The
handler of a cold API is a function that returns the response body:

    def handle(broker: BrokerApi, request: Request): ...

`Request` is the decoded request. `BrokerApi` is everything that the handler may use: the cluster state, the coordinators,
and the local partitions, each as a `PartitionHandle`. Handlers never touch sockets, files or the replica manager directly.
These interfaces are protocols, so a test can run a handler against a small fake instead of a whole broker.

Everything here runs on the event loop's thread.
"""

import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from strandline_broker.coordinator.groups import GroupCoordinator
from strandline_broker.log.segments.lookup import OffsetAt
from strandline_broker.replica.misses import Misses
from strandline_broker.seams.clock import Clock
from strandline_broker.share.failures import ExpiredLocks, FailedRecords
from strandline_cluster.reports.headroom import Headroom
from strandline_cluster.stores.store import ClusterStore
from strandline_cluster.views.view import ClusterView
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey, Registry
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from strandline_broker.api.authorization import Access
    from strandline_broker.api.client_quotas import ClientQuotas
    from strandline_broker.api.error_causes import ErrorCounts
    from strandline_broker.audit import AuditLog
    from strandline_broker.clients.recorder import ClientRecorder
    from strandline_broker.coordinator.share import ShareCoordinator
    from strandline_broker.coordinator.transactions import TransactionCoordinator
    from strandline_broker.machine import Ticket
    from strandline_broker.net.connection import Connection
    from strandline_broker.problems import Problems
    from strandline_broker.replica.partition import Marker
    from strandline_broker.share.state import ShareStateStore
    from strandline_broker.txn_partition import TxnPartition
    from strandline_protocol.primitives import EncodedRow

_MILLISECOND = timedelta(milliseconds=1)


class Request:
    """A decoded request, with the means to encode its response.

    `body` is a dataclass from kio, the library that provides Kafka's message schemas. Each version of an API has its own
    class, so a field that the request's version lacks is a missing attribute.
    """

    __slots__ = (
        "api_key",
        "body",
        "client_id",
        "connection",
        "correlation_id",
        "errors",
        "on_end",
        "version",
    )

    def __init__(
        self,
        api_key: ApiKey,
        version: int,
        correlation_id: int,
        client_id: str | None,
        connection: Connection,
        body: Any,
        errors: ErrorCounts | None = None,
    ) -> None:
        self.api_key = api_key
        self.version = version
        self.correlation_id = correlation_id
        self.client_id = client_id
        self.connection = connection
        self.body = body
        self.errors = errors
        """The counters to which the error codes of the response are added. Responses to other brokers are not counted."""
        self.on_end: Callable[[Request, Mapping[str, Any]], None] | None = None
        """Called with this request and its response (see `end`). The dispatcher sets it to write the audit log."""

    def encode_response(self, body: Mapping[str, Any]) -> bytes:
        """Return the response frame, and count its errors. Raises as `cold.encode_response` does."""
        return cold.encode_response(self.api_key, self.version, self.correlation_id, body, self._count_error)

    def encode_row(self, path: str, row: Mapping[str, Any]) -> EncodedRow:
        """Encode one row of the response in advance, and count its errors. See `cold.encode_row`."""
        return cold.encode_row(self.api_key, self.version, path, row, self._count_error)

    def _count_error(self, code: int) -> None:
        if self.errors is not None and not self.connection.listener.internal:
            self.errors[self.api_key, ErrorCode(code)] += 1

    def end(self, response: Mapping[str, Any]) -> None:
        """Report the request's outcome to `on_end`. An empty response means that the result is unknown.

        Only the first call has an effect, so cleanup code can always call this with an empty response.
        """
        on_end, self.on_end = self.on_end, None
        if on_end is not None:
            on_end(self, response)

    @property
    def timeout_ms(self) -> int:
        """The request's `timeout` field in milliseconds."""
        return int(self.body.timeout / _MILLISECOND)

    def milliseconds(self, field: str, missing: int) -> int:
        """Return a duration field in milliseconds, or `missing` if this version lacks the field."""
        value = getattr(self.body, field, None)
        return missing if value is None else int(value / _MILLISECOND)


class LogDirReplica(NamedTuple):
    """A replica in a log directory. `offset_lag` is its distance from the high watermark, or -1 if unknown."""

    topic: str
    partition: int
    size_bytes: int
    offset_lag: int


class LogDir(NamedTuple):
    """A log directory. If it is unusable, `error` is KAFKA_STORAGE_ERROR and both sizes are -1."""

    path: str
    error: ErrorCode
    total_bytes: int
    usable_bytes: int
    replicas: Sequence[LogDirReplica]


class Producer(Protocol):
    """The state that a partition keeps for one producer. Absent values are -1."""

    @property
    def producer_id(self) -> int:
        """The producer id."""
        ...

    @property
    def epoch(self) -> int:
        """The epoch of its last batch."""
        ...

    @property
    def last_sequence(self) -> int:
        """Sequence of its last record."""
        ...

    @property
    def last_timestamp(self) -> int:
        """Largest timestamp of its last batch, in milliseconds."""
        ...

    @property
    def coordinator_epoch(self) -> int:
        """Epoch of the transaction coordinator that wrote its last marker."""
        ...

    @property
    def txn_first_offset(self) -> int:
        """First offset of its open transaction."""
        ...


class PartitionHandle(Protocol):
    """A partition on this broker, as handlers see it. It is the leader, unless it came from `BrokerApi.replica`.

    With tiered storage, older records are moved to the bucket. The log then starts at an earlier offset than its local part
    does.
    """

    @property
    def leader_epoch(self) -> int:
        """Epoch in which this broker leads it."""
        ...

    @property
    def leader_epoch_start_offset(self) -> int:
        """Log end offset at the start of the current epoch. A high watermark below it may be stale."""
        ...

    @property
    def log_start_offset(self) -> int:
        """First readable offset in any tier."""
        ...

    @property
    def earliest_offset(self) -> int:
        """The log start offset to report to clients, which passes over records that are lost in the bucket.

        Raises KafkaError(LEADER_NOT_AVAILABLE) while it is unknown.
        """
        ...

    @property
    def local_log_start_offset(self) -> int:
        """First offset on the local disk. Equals the log start offset without tiering."""
        ...

    @property
    def highest_tiered_offset(self) -> int:
        """Last offset in the bucket, or -1. Raises KafkaError(LEADER_NOT_AVAILABLE) while that is not known."""
        ...

    @property
    def earliest_pending_upload_offset(self) -> int:
        """First offset that awaits upload to the bucket, or -1. Raises KafkaError(LEADER_NOT_AVAILABLE)."""
        ...

    @property
    def high_watermark(self) -> int:
        """First offset that consumers do not see yet."""
        ...

    @property
    def last_stable_offset(self) -> int:
        """First offset that read-committed consumers do not see yet."""
        ...

    @property
    def awaits_repair(self) -> bool:
        """Whether the true last stable offset is unknown until damaged batches are repaired."""
        ...

    @property
    def log_end_offset(self) -> int:
        """Offset of the next record."""
        ...

    @property
    def producers(self) -> Iterable[Producer]:
        """The producers that the partition tracks for sequence checks and open transactions."""
        ...

    def epoch_at(self, offset: int) -> int:
        """Return the leader epoch in which the record at `offset` was written, or -1."""
        ...

    async def offset_for_timestamp(self, timestamp: int, end: int) -> OffsetAt | None:
        """Return the first record below offset `end` whose timestamp is at least `timestamp` (ms), or None.

        Raises KafkaError: LEADER_NOT_AVAILABLE, or KAFKA_STORAGE_ERROR if a required read from the bucket fails.
        """
        ...

    async def max_timestamp(self, end: int) -> OffsetAt | None:
        """Return the first record with the highest timestamp among those below `end`, or None. Raises as above."""
        ...

    @property
    def misses(self) -> Misses:
        """The deleted offsets that consumers have tried to fetch."""
        ...

    async def count_records(self, offset: int, max_batches: int) -> tuple[int, int]:
        """Return how many records a consumer receives from `offset` on, and the offset at which the count stopped.

        The difference of two offsets would be too high, because of compaction and transaction markers. `max_batches`
        limits the work.
        """
        ...

    async def count_jump(self, miss_start: int, max_batches: int) -> tuple[int, int]:
        """Return how many existing records a consumer passed over in an offset reset, and the offset where it resumed.

        `miss_start` is the deleted offset whose fetch caused the reset. A consumer that then resumes after the log start,
        for example at the log end, jumps over records that still exist (`replica.misses`). Both values are -1 if there
        was no jump.
        """
        ...

    def epoch_end_offset(self, epoch: int) -> tuple[int, int]:
        """Return (largest epoch not above `epoch`, its end offset), or (-1, -1) (OffsetForLeaderEpoch)."""
        ...

    async def delete_records(self, before_offset: int) -> int:
        """Advance the log start offset to `before_offset`, and return the low watermark once all live replicas have it.

        Raises KafkaError: OFFSET_OUT_OF_RANGE above the high watermark, POLICY_VIOLATION if `cleanup.policy` does not
        contain `delete`, NOT_LEADER_OR_FOLLOWER or KAFKA_STORAGE_ERROR.
        """
        ...


class TransactionGate(Protocol):
    """Verifies with a transaction coordinator that partitions belong to an open transaction (KIP-890)."""

    async def admit(
        self,
        transactional_id: str,
        producer_id: int,
        producer_epoch: int,
        partitions: Sequence[TxnPartition],
        *,
        add: bool,
    ) -> Mapping[TxnPartition, ErrorCode]:
        """Return NONE for each partition that belongs to the producer's open transaction.

        If `add` is set, the partitions are added first, as Produce v12 and later require. Errors come unchanged from the
        coordinator, such as INVALID_TXN_STATE, CONCURRENT_TRANSACTIONS, INVALID_PRODUCER_EPOCH or NOT_COORDINATOR; Produce
        translates them for clients. The call never raises or hangs. An unresponsive coordinator yields
        COORDINATOR_NOT_AVAILABLE.
        """
        ...


class BrokerSettings(Protocol):
    """The part of the broker's configuration that handlers use (`config.broker.BrokerConfig`)."""

    @property
    def broker_id(self) -> int:
        """This broker's id."""
        ...

    @property
    def auto_create_topics_enable(self) -> bool:
        """Whether a Metadata request for an unknown topic creates the topic."""
        ...

    @property
    def num_partitions(self) -> int:
        """Default partition count of a new topic."""
        ...

    @property
    def default_replication_factor(self) -> int | None:
        """Default replication factor of a new topic, or None for the built-in one."""
        ...

    @property
    def request_timeout_max_ms(self) -> int:
        """Longest time that a request may wait."""
        ...

    @property
    def share_lock_range_ms(self) -> tuple[int, int]:
        """Lowest and highest lock duration that a share group may set."""
        ...

    def kafka_configs(self) -> Mapping[str, tuple[str | None, str, str, str | None]]:
        """Return {name: (value, type name, documentation, default)} for DescribeConfigs."""
        ...


class BrokerApi(Protocol):
    """One broker, as its handlers see it."""

    @property
    def config(self) -> BrokerSettings:
        """This broker's configuration."""
        ...

    @property
    def cluster_id(self) -> str:
        """The cluster id that clients see."""
        ...

    @property
    def clock(self) -> Clock:
        """The broker's clock."""
        ...

    @property
    def rng(self) -> random.Random:
        """The broker's random number generator."""
        ...

    @property
    def store(self) -> ClusterStore:
        """The cluster store, to which admin requests write the desired state."""
        ...

    @property
    def view(self) -> ClusterView:
        """This broker's cached copy of the cluster store. It can lag behind the store."""
        ...

    @property
    def access(self) -> Access:
        """The authorizer."""
        ...

    @property
    def audit(self) -> AuditLog:
        """The audit log."""
        ...

    @property
    def quotas(self) -> ClientQuotas:
        """The client quotas."""
        ...

    @property
    def clients(self) -> ClientRecorder:
        """The history of the clients that this broker has served."""
        ...

    @property
    def problems(self) -> Problems:
        """What is wrong with this broker now."""
        ...

    @property
    def registry(self) -> Registry:
        """The APIs that this broker serves."""
        ...

    @property
    def groups(self) -> GroupCoordinator:
        """The groups that this broker coordinates."""
        ...

    @property
    def transactions(self) -> TransactionCoordinator:
        """The transactional ids that this broker coordinates."""
        ...

    @property
    def share_coordinator(self) -> ShareCoordinator:
        """The share partitions whose state this broker stores."""
        ...

    @property
    def share_state(self) -> ShareStateStore:
        """Accesses the state of a share partition through its coordinator, which may be another broker."""
        ...

    @property
    def gate(self) -> TransactionGate:
        """Verifies transactions with their coordinator, which may be another broker."""
        ...

    def write_marker(self, partition: TxnPartition, marker: Marker, ticket: Ticket) -> None:
        """Append a transaction marker to a partition that this broker leads. `ticket` gets the commit or the error."""
        ...

    def partition(self, topic: str, index: int, current_leader_epoch: int = -1) -> PartitionHandle:
        """Return a partition that this broker leads.

        Raises KafkaError: UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER or KAFKA_STORAGE_ERROR. A non-negative
        `current_leader_epoch` raises FENCED_LEADER_EPOCH if it is older than the leader's epoch, and UNKNOWN_LEADER_EPOCH
        if it is newer (KIP-320).
        """
        ...

    def share_losses(self) -> dict[str, dict[tuple[str, int], int]] | None:
        """Return how many offsets were deleted before each share group read them, by group and partition.

        The counts cover only what this broker saw as the leader of those partitions. None means that they are unknown.
        """
        ...

    def expired_locks(self) -> dict[str, dict[tuple[str, int], ExpiredLocks]]:
        """Return the locks that have expired on this broker, by share group and then by topic and partition."""
        ...

    def share_failures(self) -> dict[str, dict[tuple[str, int], FailedRecords]] | None:
        """Return how many records each share group failed to process, by group and then by topic and partition.

        As for `share_losses`, the counts cover only this broker, and None means that they are unknown.
        """
        ...

    def headroom(self) -> Headroom:
        """Return how busy this broker has been recently."""
        ...

    def dropped_records(self, group_id: str, topic: str, index: int) -> int | None:
        """Return how many records of one partition a share group gave up on at the delivery limit.

        Return None if the count is unknown, or if another broker leads the partition.
        """
        ...

    def replica(self, topic: str, index: int) -> PartitionHandle:
        """Return a local replica, whether leader or follower. Raises KafkaError as `partition` does."""
        ...

    async def copy_size(self, topic_id: bytes, index: int) -> tuple[int, int]:
        """Return how many bytes a new replica would copy, and the offset at which it would start.

        This broker must lead the partition. Raises KafkaError.
        """
        ...

    async def describe_log_dirs(self) -> Sequence[LogDir]:
        """Return the log directories with their replicas."""
        ...

    async def allocate_producer_id(self) -> int:
        """Return a producer id that has never been issued.

        Raises the retriable KafkaError(COORDINATOR_LOAD_IN_PROGRESS) while no id is available.
        """
        ...
