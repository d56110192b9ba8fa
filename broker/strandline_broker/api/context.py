"""What handlers get: the request, and the broker as far as they may see it.

Handlers of cold APIs see nothing else of the broker: no sockets, no files, no replica manager. So tests put fakes behind
these protocols. Everything runs on the event loop's thread.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from strandline_broker.cluster.store import ClusterStore
from strandline_broker.cluster.view import ClusterView
from strandline_broker.coordinator.groups import GroupCoordinator
from strandline_broker.errors import ErrorCode
from strandline_broker.log.lookup import OffsetAt
from strandline_broker.seams.clock import Clock
from strandline_broker.wire.apis import Registry

if TYPE_CHECKING:
    from strandline_broker.api.authorization import Access
    from strandline_broker.api.client_quotas import ClientQuotas
    from strandline_broker.coordinator.transactions import TransactionCoordinator
    from strandline_broker.machine import Ticket, TxnPartition
    from strandline_broker.net.connection import Connection
    from strandline_broker.replica.partition import Marker
    from strandline_broker.wire.apis import ApiKey

_MILLISECOND = timedelta(milliseconds=1)


class Request:
    """A decoded request.

    `body` is the kio entity of its version: fields that this version lacks are not there.
    """

    __slots__ = ("api_key", "body", "client_id", "connection", "correlation_id", "version")

    def __init__(
        self,
        api_key: ApiKey,
        version: int,
        correlation_id: int,
        client_id: str | None,
        connection: Connection,
        body: Any,
    ) -> None:
        self.api_key = api_key
        self.version = version
        self.correlation_id = correlation_id
        self.client_id = client_id
        self.connection = connection
        self.body = body

    @property
    def timeout_ms(self) -> int:
        """The request's `timeout` field in milliseconds."""
        return int(self.body.timeout / _MILLISECOND)

    def milliseconds(self, field: str, missing: int) -> int:
        """Return a duration of the body in milliseconds, `missing` where this version has no such field."""
        value = getattr(self.body, field, None)
        return missing if value is None else int(value / _MILLISECOND)


class LogDirReplica(NamedTuple):
    """A partition's log in a directory; `offset_lag` is what it lacks of the high watermark, -1 if unknown."""

    topic: str
    partition: int
    size_bytes: int
    offset_lag: int


class LogDir(NamedTuple):
    """A directory with logs. `error` is KAFKA_STORAGE_ERROR when it cannot be used; bytes are -1 then."""

    path: str
    error: ErrorCode
    total_bytes: int
    usable_bytes: int
    replicas: Sequence[LogDirReplica]


class Producer(Protocol):
    """What a partition remembers of one producer; numbers are -1 where there are none."""

    @property
    def producer_id(self) -> int:
        """Its id."""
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
    """A partition that this broker leads."""

    @property
    def leader_epoch(self) -> int:
        """Epoch in which this broker leads it."""
        ...

    @property
    def leader_epoch_start_offset(self) -> int:
        """Log end when the current epoch began; below it the high watermark may not be known yet."""
        ...

    @property
    def log_start_offset(self) -> int:
        """First offset that can be read, in whatever tier."""
        ...

    @property
    def earliest_offset(self) -> int:
        """The log start as clients may be told. Raises KafkaError(LEADER_NOT_AVAILABLE) while it is not known."""
        ...

    @property
    def local_log_start_offset(self) -> int:
        """First offset on a local disk; the log start without tiering."""
        ...

    @property
    def highest_tiered_offset(self) -> int:
        """Last offset in the bucket, or -1. Raises KafkaError(LEADER_NOT_AVAILABLE) while that is not known."""
        ...

    @property
    def earliest_pending_upload_offset(self) -> int:
        """First offset that is to go to the bucket, or -1. Raises KafkaError(LEADER_NOT_AVAILABLE)."""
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
    def log_end_offset(self) -> int:
        """Offset of the next record."""
        ...

    @property
    def producers(self) -> Iterable[Producer]:
        """The producers that are remembered for checking sequences and for open transactions."""
        ...

    def epoch_at(self, offset: int) -> int:
        """Return the leader epoch in which the record at `offset` was written, or -1."""
        ...

    async def offset_for_timestamp(self, timestamp: int, end: int) -> OffsetAt | None:
        """Return the first record whose timestamp is not below `timestamp` (ms), if its offset is below `end`.

        Raises KafkaError LEADER_NOT_AVAILABLE, KAFKA_STORAGE_ERROR where the bucket has to be read and cannot be.
        """
        ...

    async def max_timestamp(self, end: int) -> OffsetAt | None:
        """Return the first record with the highest timestamp among those below `end`, or None. Raises as above."""
        ...

    async def count_records(self, offset: int, max_batches: int) -> tuple[int, int]:
        """Return how many records a consumer receives from `offset` on, and the offset at which the count stopped."""
        ...

    def epoch_end_offset(self, epoch: int) -> tuple[int, int]:
        """Return (largest epoch not above `epoch`, its end offset), or (-1, -1) (OffsetForLeaderEpoch)."""
        ...

    async def delete_records(self, before_offset: int) -> int:
        """Raise the log start to `before_offset` and return the low watermark once all live replicas have it.

        Raises KafkaError OFFSET_OUT_OF_RANGE beyond the high watermark, POLICY_VIOLATION where
        `cleanup.policy` does not contain `delete`, NOT_LEADER_OR_FOLLOWER, KAFKA_STORAGE_ERROR.
        """
        ...


class TransactionGate(Protocol):
    """Asks the coordinator of a transactional id which partitions belong to its open transaction (KIP-890)."""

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

        `add`: add them first, for clients that leave that to the broker (Produce from version 12 on). The errors are the
        coordinator's own, such as INVALID_TXN_STATE, CONCURRENT_TRANSACTIONS, INVALID_PRODUCER_EPOCH or NOT_COORDINATOR;
        Produce translates them for its clients. It never raises, and ends in time: a coordinator that does not answer is
        COORDINATOR_NOT_AVAILABLE.
        """
        ...


class BrokerSettings(Protocol):
    """The part of the broker's configuration that handlers use (`config.broker.BrokerConfig`)."""

    @property
    def broker_id(self) -> int:
        """Number of this broker."""
        ...

    @property
    def auto_create_topics_enable(self) -> bool:
        """Whether unknown topics are created when a client asks for them."""
        ...

    @property
    def num_partitions(self) -> int:
        """Partitions of a topic created without a number."""
        ...

    @property
    def default_replication_factor(self) -> int:
        """Replicas of a topic created without a number."""
        ...

    @property
    def request_timeout_max_ms(self) -> int:
        """Longest time that a request may wait."""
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
        """Id of the cluster, as clients are told it."""
        ...

    @property
    def clock(self) -> Clock:
        """Time."""
        ...

    @property
    def rng(self) -> random.Random:
        """Randomness."""
        ...

    @property
    def store(self) -> ClusterStore:
        """Where admin requests are written as intent."""
        ...

    @property
    def view(self) -> ClusterView:
        """The newest known cluster state."""
        ...

    @property
    def access(self) -> Access:
        """Who may do what."""
        ...

    @property
    def quotas(self) -> ClientQuotas:
        """Who may use how much of this broker."""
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
    def gate(self) -> TransactionGate:
        """Who knows which partitions a transaction has, whichever broker coordinates it."""
        ...

    def write_marker(self, partition: TxnPartition, marker: Marker, ticket: Ticket) -> None:
        """End a transaction in a partition that this broker leads; `ticket` hears when that is committed, or why not."""
        ...

    def partition(self, topic: str, index: int, current_leader_epoch: int = -1) -> PartitionHandle:
        """Return a partition that this broker leads.

        Raises KafkaError UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER, KAFKA_STORAGE_ERROR; and, with a
        `current_leader_epoch` of 0 or more that is not the leader's, FENCED_LEADER_EPOCH (older) or
        UNKNOWN_LEADER_EPOCH (newer), KIP-320.
        """
        ...

    def replica(self, topic: str, index: int) -> PartitionHandle:
        """Return a partition that has a replica here, led or not. Raises KafkaError as `partition` does."""
        ...

    async def describe_log_dirs(self) -> Sequence[LogDir]:
        """Return the directories that hold logs, with every replica in them."""
        ...

    async def allocate_producer_id(self) -> int:
        """Return a producer id that nobody was given before.

        Raises KafkaError COORDINATOR_LOAD_IN_PROGRESS (retriable) while none can be had.
        """
        ...
