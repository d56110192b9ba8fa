"""Queries and aborts transactions (KIP-664), for `strandline transactions`.

An open transaction blocks the `read_committed` consumers of its partitions, so an administrator must be able to find
and end it. A transaction is known in two places. Its coordinator has the state of the transactional id (`Transaction`).
The leader of each partition has the first offset that the transaction wrote there (`OpenWrite`). A write *hangs* if its
leader reports it as open, but no coordinator knows of it, so that nothing will ever complete it.

There are therefore two ways to abort:

- If the coordinator knows the transaction, call `begin_abort` and then `fence`. This ends it in all its partitions.
- If a write hangs, `abort_write` ends it in its one partition.
"""

import random
import time
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click

from strandline_cli.client.admin.protocol_admin import RETRIABLE, BrokerError, ProtocolAdmin, check, error_of
from strandline_cli.client.connection import TIMEOUT_S, Target
from strandline_cli.client.positions import Partition
from strandline_cli.client.results import explain, failed
from strandline_client.kafka.model import KeyType
from strandline_client.kafka.requests.partition_rows import indexes_by_topic, rows_of
from strandline_client.kafka.requests.producing import Identity, init_producer_id
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.reports.wording import did_you_mean
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

OPEN_STATES: Final = ("Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence")
"""The coordinator's states in which a transaction may still be open in its partitions."""
_STATE_TOPIC: Final = "__transaction_state"
"""The internal topic of the coordinators. The leader of each of its partitions coordinates some transactional ids."""
_ABORTED_STATES: Final = ("PrepareAbort", "CompleteAbort")
_IDS_PER_REQUEST: Final = 1000
"""Keeps each request far below its timeout, because a cluster may have hundreds of thousands of ids."""
_MAX_PAUSE_S: Final = 0.5
"""The longest pause before `begin_abort` reads the transaction's state again."""


@dataclass(frozen=True, slots=True)
class Transaction:
    """A transactional id as its coordinator reports it. `start_ms` is None unless a transaction is open."""

    transactional_id: str
    state: str
    producer_id: int
    producer_epoch: int
    coordinator: int
    """The id of the coordinating broker."""
    timeout_ms: int
    start_ms: int | None
    partitions: list[Partition]
    """The partitions that the producer has added to the current transaction."""


@dataclass(frozen=True, slots=True, order=True)
class OpenWrite:
    """An open transaction in one partition, as the partition's leader reports it."""

    partition: Partition
    start_offset: int
    """The offset of the transaction's first record in the partition."""
    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    """The epoch of the coordinator that wrote this producer's last marker to the partition, or -1 if there is none."""
    transactional_id: str | None = None
    """Leaders do not report this, so `open_writes` adds it from the coordinators. If it remains None, the write hangs."""


def list_ids(admin: ProtocolAdmin, producer_ids: Collection[int] = ()) -> list[str]:
    """Return the transactional ids that the user may describe: all, or those of these producers."""

    def attempt() -> list[str]:
        ids: set[str] = set()
        for broker_id in admin.broker_ids():
            response = admin.send_once(
                ApiKey.LIST_TRANSACTIONS, {"producer_id_filters": list(producer_ids)}, broker_id
            )
            check(response)
            ids.update(row.transactional_id for row in response.transaction_states)
        return sorted(ids)

    return admin.retrying(attempt)


def describe_transactions(admin: ProtocolAdmin, ids: Collection[str]) -> list[Transaction]:
    """Return the state of these transactional ids. Raises ClickException if one does not exist."""
    try:
        described = _query_coordinators(admin, ids)
    except BrokerError as error:
        if error.code != ErrorCode.TRANSACTIONAL_ID_NOT_FOUND:
            raise
        # Find out which id is missing, so that the message can name it and suggest a similar one.
        known = list_ids(admin)
        missing = set(ids).difference(known)
        name = min(missing) if missing else min(ids)
        raise click.ClickException(
            f"there is no transactional id {name}{did_you_mean(name, known)}; list them with: strandline transactions"
        ) from None
    return _as_transactions(described)


def list_transactions(admin: ProtocolAdmin, producer_ids: Collection[int] = ()) -> list[Transaction]:
    """Return the state of the ids that `list_ids` returns, except those that expire before they are described."""
    ids = list_ids(admin, producer_ids)
    transactions = []
    for start in range(0, len(ids), _IDS_PER_REQUEST):
        batch = ids[start : start + _IDS_PER_REQUEST]
        transactions += _as_transactions(_query_coordinators(admin, batch, skip_missing=True))
    return transactions


def _as_transactions(described: Mapping[str, tuple[int, Any]]) -> list[Transaction]:
    """Convert the result of `_query_coordinators`, and sort it by id."""
    return [
        Transaction(
            name,
            row.transaction_state,
            row.producer_id,
            row.producer_epoch,
            coordinator,
            round(row.transaction_timeout.total_seconds() * 1000),
            _start_ms(row) if row.transaction_state in OPEN_STATES else None,
            sorted((topic.topic, number) for topic in row.topics for number in topic.partitions),
        )
        for name, (coordinator, row) in sorted(described.items())
    ]


def _query_coordinators(
    admin: ProtocolAdmin, ids: Collection[str], *, skip_missing: bool = False
) -> dict[str, tuple[int, Any]]:
    """Return the coordinator's id and the row of DescribeTransactions for each transactional id."""

    def attempt() -> dict[str, tuple[int, Any]]:
        described = {}
        by_coordinator, errors = admin.find_coordinators(ids, KeyType.TRANSACTION)
        if errors:
            raise errors[min(errors)]
        for coordinator, names in by_coordinator.items():
            response = admin.send_once(
                ApiKey.DESCRIBE_TRANSACTIONS, {"transactional_ids": names}, coordinator
            )
            for row in response.transaction_states:
                if skip_missing and row.error_code == ErrorCode.TRANSACTIONAL_ID_NOT_FOUND:
                    continue
                check(row)
                described[row.transactional_id] = coordinator, row
        return described

    return admin.retrying(attempt)


def _start_ms(row: Any) -> int | None:
    started = row.transaction_start_time
    return None if started is None else round(started.timestamp() * 1000)


def open_writes(admin: ProtocolAdmin, partitions: Collection[Partition]) -> list[OpenWrite]:
    """Return the open transactions of these partitions, each with the transactional id that will complete it."""
    writes = _query_leaders(admin, partitions)
    if not writes:
        return []
    owners: dict[tuple[int, Partition], str] = {}
    for transaction in list_transactions(admin, {write.producer_id for write in writes}):
        if transaction.state in OPEN_STATES:
            for partition in transaction.partitions:
                owners[transaction.producer_id, partition] = transaction.transactional_id
    # Query the leaders again, because a transaction that completed since the first query would appear to hang.
    still_open = writes & _query_leaders(admin, {write.partition for write in writes})
    return [
        replace(write, transactional_id=owners.get((write.producer_id, write.partition)))
        for write in sorted(still_open)
    ]


def _query_leaders(admin: ProtocolAdmin, partitions: Collection[Partition]) -> set[OpenWrite]:
    """Return the open transactions that the partitions' leaders report, without transactional ids."""

    def attempt() -> set[OpenWrite]:
        writes: set[OpenWrite] = set()
        for leader, keys in admin.by_leader(partitions).items():
            topics = indexes_by_topic(keys, "name", "partition_indexes")
            response = admin.send_once(ApiKey.DESCRIBE_PRODUCERS, {"topics": topics}, leader)
            for (topic, number), row in rows_of(response.topics).items():
                check(row, f"{topic}-{number}")
                writes.update(_writes_of((topic, number), row.active_producers))
        return writes

    return admin.retrying(attempt)


def _writes_of(partition: Partition, producers: Iterable[Any]) -> list[OpenWrite]:
    """Return a write for each producer of a DescribeProducers response that has an open transaction."""
    return [
        OpenWrite(
            partition,
            producer.current_txn_start_offset,
            producer.producer_id,
            producer.producer_epoch,
            producer.coordinator_epoch,
        )
        for producer in producers
        if producer.current_txn_start_offset >= 0
    ]


def has_offline_coordinator(admin: AdminClient) -> bool:
    """Return whether some transactional ids have no coordinator at the moment.

    Listings omit these ids, so their transactions would wrongly appear to hang.
    """
    topic = admin.list_topics(timeout=TIMEOUT_S).topics.get(_STATE_TOPIC)
    return topic is not None and any(partition.leader < 0 for partition in topic.partitions.values())


def begin_abort(admin: ProtocolAdmin, transaction: Transaction) -> bool:
    """Make the coordinator abort a transaction. Return False if the transaction may have been committed instead.

    Kafka has no request with which an administrator aborts a transaction. But the coordinator aborts an open
    transaction when it receives InitProducerId for the same transactional id, as if the producer had restarted.

    An ordinary producer repeats that request until it succeeds, and the success erases the record of how the
    transaction ended. The caller could then not tell whether the real producer had committed just in time. This
    function therefore reads the state before each request, and stops as soon as the transaction is no longer ongoing.
    Raises ClickException.
    """
    name = transaction.transactional_id
    deadline = time.monotonic() + TIMEOUT_S
    backoff = Backoff(random.SystemRandom(), cap_s=_MAX_PAUSE_S)
    # The error of the previous InitProducerId. It matters only if the transaction is still open after that request.
    error_code = ErrorCode.NONE
    while True:
        coordinator, current = _query_coordinators(admin, [name])[name]
        if _start_ms(current) != transaction.start_ms:
            return False  # The coordinator no longer has this transaction, so its outcome is unknown.
        if current.transaction_state != "Ongoing":
            return current.transaction_state in _ABORTED_STATES
        if error_code and (error_code not in RETRIABLE or time.monotonic() >= deadline):
            raise error_of(error_code, None, name)
        request = partial(
            init_producer_id,
            broker=coordinator,
            transactional_id=name,
            transaction_timeout_ms=transaction.timeout_ms,
        )
        result = admin.call(request, coordinator)
        error_code = ErrorCode.NONE if isinstance(result, Identity) else result.code
        time.sleep(backoff.next_s())


def fence(target: Target, transaction: Transaction) -> None:
    """Wait until an aborted transaction has ended in all partitions, and fence its producer permanently.

    Starting a new producer with the same transactional id does both. The new producer gets a later epoch, so brokers
    reject all further requests of the old one.
    """
    from confluent_kafka import KafkaException

    producer = target.transactional_producer(transaction.transactional_id, transaction.timeout_ms)
    try:
        producer.init_transactions(TIMEOUT_S)
    except KafkaException as error:
        raise failed(explain(error.args[0]), error.args[0]) from None


def abort_write(admin: ProtocolAdmin, write: OpenWrite) -> None:
    """End a hanging write by sending the partition's leader the abort marker that a coordinator would normally send."""
    topic, number = write.partition
    marker = {
        "producer_id": write.producer_id,
        "producer_epoch": write.producer_epoch,
        "transaction_result": False,  # True would commit.
        "topics": [{"name": topic, "partition_indexes": [number]}],
        # The leader rejects an epoch below that of the producer's last marker. Without such a marker, use the first
        # epoch.
        "coordinator_epoch": max(write.coordinator_epoch, 0),
    }

    def attempt() -> None:
        (leader,) = admin.by_leader([write.partition])
        response = admin.send_once(ApiKey.WRITE_TXN_MARKERS, {"markers": [marker]}, leader)
        check(response.markers[0].topics[0].partitions[0], f"{topic}-{number}")

    admin.retrying(attempt)
