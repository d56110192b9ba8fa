"""Calculates the batches that one commit of each application in `workload.py` appends to the logs.

The batches have the keys, flags and sizes of the real ones, which `tests.crash.old_cluster_check` confirms. Every committed
offset is 0, so real applications can continue from this state. A commit's `number` counts from the cluster's creation.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple
from uuid import UUID

from tests.real.old_cluster import workload
from tests.real.old_cluster.workload import ABORTER, STREAMS_GROUP, VALUE

from strandline_broker.group.records import OffsetValue, encode_offset_key, encode_offset_value
from strandline_broker.share.coordinator import records as share_records
from strandline_broker.share.coordinator.operations import Stored
from strandline_broker.share.state import UNSET, SharePartitionKey, ShareState
from strandline_broker.txn import records as txn_records
from strandline_broker.txn.transaction import NO_EPOCH, NO_ID, Transaction, TransactionState
from strandline_broker.txn_partition import NO_TOPIC_ID, TxnPartition
from strandline_cluster.partitions.internal_topics import (
    CONSUMER_OFFSETS,
    SHARE_GROUP_STATE,
    TRANSACTION_STATE,
    partition_for,
    share_partition_for,
)
from strandline_protocol.batch import Record, build_batch, build_end_txn_marker

_EPOCHS_PER_PRODUCER_ID = 32_766
"""Each transaction has its own epoch, and a producer gets a new id when its epochs run out."""
# Brokers hand out producer ids from 2^52 on, so these ranges are free.
_STREAMS_IDS, _ABORTER_IDS, _SINK_IDS, _SCRIPT_IDS = (number << 40 for number in range(1, 5))
_IDS_PER_THREAD = 1 << 32
_STREAMS_PROCESS = UUID(int=1)
_STREAMS_METADATA = "AgAAAaLbYg8j"
"""Streams stores its stream time with each offset."""
_STREAMS_TIMEOUT_MS, _DEFAULT_TIMEOUT_MS = 10_000, 60_000
_TRANSACTION_VERSION = 2


class LogName(NamedTuple):
    """One partition."""

    topic: str
    partition: int


Writes = dict[LogName, list[bytes]]
"""The batches of one commit, in the order in which each log receives them."""


@dataclass(frozen=True, slots=True)
class Layout:
    """The ids and the partition counts of a cluster's topics."""

    topic_ids: Mapping[str, UUID]
    partition_counts: Mapping[str, int]

    def group_log(self, group: str) -> LogName:
        """Return the log of a group's coordinator."""
        return LogName(CONSUMER_OFFSETS, partition_for(group, self.partition_counts[CONSUMER_OFFSETS]))

    def transaction_log(self, transactional_id: str) -> LogName:
        """Return the log of a transactional id's coordinator."""
        count = self.partition_counts[TRANSACTION_STATE]
        return LogName(TRANSACTION_STATE, partition_for(transactional_id, count))


@dataclass(frozen=True, slots=True)
class _Transaction:
    """Builds the batches of one transaction."""

    layout: Layout
    transactional_id: str
    producer_id: int
    epoch: int
    time_ms: int
    timeout_ms: int = _DEFAULT_TIMEOUT_MS
    is_committed: bool = True

    def with_marker(self, records: list[Record], sequence: int = 0) -> list[bytes]:
        """Return a batch with these records, and the marker that ends it."""
        producer = {"producer_id": self.producer_id, "producer_epoch": self.epoch}
        return [
            build_batch(records, base_sequence=sequence, transactional=True, **producer),
            build_end_txn_marker(
                commit=self.is_committed, coordinator_epoch=0, timestamp=self.time_ms, **producer
            ),
        ]

    def state(self, state: TransactionState, logs: Iterable[LogName] = ()) -> bytes:
        """Return a batch for the coordinator's log."""
        is_new = state is TransactionState.EMPTY
        value = Transaction(
            producer_id=self.producer_id,
            epoch=self.epoch,
            last_epoch=NO_EPOCH if is_new else max(self.epoch - 1, 0),
            timeout_ms=self.timeout_ms,
            state=state,
            partitions=frozenset(TxnPartition(*log, self._topic_id(log.topic)) for log in logs),
            started_ms=self.time_ms,
            updated_ms=self.time_ms,
            previous_id=NO_ID if is_new else self.producer_id,
            next_id=NO_ID,
            client_version=0 if is_new else _TRANSACTION_VERSION,
        )
        key = txn_records.encode_key(self.transactional_id)
        return build_batch([Record(timestamp=self.time_ms, key=key, value=txn_records.encode_value(value))])

    def _topic_id(self, topic: str) -> UUID:
        return NO_TOPIC_ID if topic == CONSUMER_OFFSETS else self.layout.topic_ids[topic]

    def all_writes(self, outputs: Writes, offsets: Writes) -> Writes:
        """Add the coordinator's records. It adds the outputs, adds the offsets, decides, and completes."""
        prepared, completed = TransactionState.PREPARE_COMMIT, TransactionState.COMPLETE_COMMIT
        if not self.is_committed:
            prepared, completed = TransactionState.PREPARE_ABORT, TransactionState.COMPLETE_ABORT
        writes = outputs | offsets
        states = [self.state(TransactionState.ONGOING, outputs)]
        if offsets:
            states.append(self.state(TransactionState.ONGOING, writes))
        states += [self.state(prepared, writes), self.state(completed)]
        return writes | {self.layout.transaction_log(self.transactional_id): states}


def _offset_record(layout: Layout, group: str, log: LogName, time_ms: int, metadata: str = "") -> Record:
    value = OffsetValue(0, -1, metadata, time_ms, topic_id=layout.topic_ids[log.topic])
    return Record(timestamp=time_ms, key=encode_offset_key(group, *log), value=encode_offset_value(value))


def streams_id(thread: int) -> str:
    """Return the transactional id of a Streams thread."""
    return f"{STREAMS_GROUP}-{_STREAMS_PROCESS}-{thread + 1}"


def streams_commit(layout: Layout, thread: int, number: int, time_ms: int) -> Writes:
    """A thread writes one account's total to its output and its changelog, and commits its input's offset."""
    ids_used, epoch = divmod(number, _EPOCHS_PER_PRODUCER_ID)
    producer_id = _STREAMS_IDS + thread * _IDS_PER_THREAD + ids_used
    transaction = _Transaction(layout, streams_id(thread), producer_id, epoch, time_ms, _STREAMS_TIMEOUT_MS)
    # The real application numbers its accounts from 0, so it never meets these.
    account = f"account-{thread}-{9000 + time_ms // workload.MINUTE_MS % 1000}".encode()
    total = Record(timestamp=time_ms, key=account, value=number.to_bytes(8, "big"))
    outputs = {
        LogName(topic.name, thread): transaction.with_marker([total])
        for topic in (workload.TOTALS, workload.CHANGELOG)
    }
    source = LogName(workload.PAYMENTS.name, thread)
    offset = _offset_record(layout, STREAMS_GROUP, source, time_ms, _STREAMS_METADATA)
    offsets = {layout.group_log(STREAMS_GROUP): transaction.with_marker([offset], sequence=-1)}
    return transaction.all_writes(outputs, offsets)


def aborter_commit(layout: Layout, number: int, time_ms: int) -> Writes:
    """The aborter writes a record and an offset. The transactions with odd numbers abort."""
    ids_used, epoch = divmod(number, _EPOCHS_PER_PRODUCER_ID)
    is_committed = number % 2 == 0
    transaction = _Transaction(
        layout, ABORTER, _ABORTER_IDS + ids_used, epoch, time_ms, is_committed=is_committed
    )
    attempt = Record(timestamp=time_ms, value=VALUE)
    offset = _offset_record(layout, ABORTER, LogName(workload.ORDERS.name, 0), time_ms)
    return transaction.all_writes(
        {LogName(workload.ATTEMPTS.name, 0): transaction.with_marker([attempt])},
        {layout.group_log(ABORTER): transaction.with_marker([offset], sequence=-1)},
    )


def sink_id(number: int) -> str:
    """Return the transactional id of a commit of the sink. The subtasks take turns."""
    checkpoint, subtask = divmod(number, workload.SINK_SUBTASKS)
    return f"sink-{subtask}-{checkpoint}"


def _sink_transaction(layout: Layout, number: int, time_ms: int) -> _Transaction:
    return _Transaction(layout, sink_id(number), _SINK_IDS + number, 0, time_ms)


def sink_output(layout: Layout, number: int, time_ms: int) -> list[bytes]:
    """Return the batches that a commit of the sink writes to its topic."""
    return _sink_transaction(layout, number, time_ms).with_marker([Record(timestamp=time_ms, value=VALUE)])


def sink_commit(layout: Layout, number: int, time_ms: int) -> Writes:
    """A subtask initializes a new transactional id, and commits one record with it."""
    transaction = _sink_transaction(layout, number, time_ms)
    writes = transaction.all_writes(
        {LogName(workload.SINK.name, 0): sink_output(layout, number, time_ms)}, {}
    )
    coordinator_log = layout.transaction_log(transaction.transactional_id)
    writes[coordinator_log].insert(0, transaction.state(TransactionState.EMPTY))
    return writes


def sink_remains(layout: Layout, number: int, time_ms: int) -> bytes:
    """Return the one batch that compaction leaves of a sink's commit in the coordinator's log."""
    return _sink_transaction(layout, number, time_ms).state(TransactionState.COMPLETE_COMMIT)


def sink_tombstone(number: int, time_ms: int, delete_horizon_ms: int) -> bytes:
    """Return the cleaned batch that has deleted an expired id of the sink."""
    tombstone = Record(timestamp=time_ms, key=txn_records.encode_key(sink_id(number)), value=None)
    return build_batch([tombstone], delete_horizon_ms=delete_horizon_ms)


def group_commit(layout: Layout, group: str, time_ms: int) -> Writes:
    """A group commits every partition of its topic."""
    sources = [LogName(workload.ORDERS.name, partition) for partition in range(workload.ORDERS.partitions)]
    records = [_offset_record(layout, group, source, time_ms) for source in sources]
    return {layout.group_log(group): [build_batch(records)]}


def share_commit(layout: Layout, group: str, partition: int, time_ms: int) -> Writes:
    """A share group acknowledges the records that it has received from one partition."""
    key = SharePartitionKey(group, layout.topic_ids[workload.JOBS.name], partition)
    stored = Stored(ShareState(0, 0, UNSET, 0, (), generation=1))
    value = share_records.encode_value(stored, time_ms)
    batch = build_batch([Record(timestamp=time_ms, key=share_records.encode_key(key), value=value)])
    index = share_partition_for(*key, layout.partition_counts[SHARE_GROUP_STATE])
    return {LogName(SHARE_GROUP_STATE, index): [batch]}


def script_commit(number: int, time_ms: int) -> Writes:
    """A new producer writes its only record."""
    record = Record(timestamp=time_ms, value=VALUE)
    batch = build_batch([record], producer_id=_SCRIPT_IDS + number, producer_epoch=0, base_sequence=0)
    return {LogName(workload.EVENTS.name, 0): [batch]}
