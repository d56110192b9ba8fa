"""Queries and aborts transactions (KIP-664)."""

from __future__ import annotations

import time
from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

import click

from strandline_cli.client.admin.python_client import BrokerError, PythonAdmin, error_of
from strandline_cli.client.connection import TIMEOUT_S, Target, explain, failed
from strandline_cli.client.positions import Partition

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

OPEN_STATES: Final = ("Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence")
_STATE_TOPIC: Final = "__transaction_state"
_ABORTED_STATES: Final = ("PrepareAbort", "CompleteAbort")
_RETRY_S: Final = 0.05


@dataclass(frozen=True, slots=True)
class Transaction:
    """A transactional id as its coordinator reports it. `start_ms` is None unless a transaction is open."""

    transactional_id: str
    state: str
    producer_id: int
    producer_epoch: int
    coordinator: int
    timeout_ms: int
    start_ms: int | None
    partitions: list[Partition]


@dataclass(frozen=True, slots=True, order=True)
class OpenWrite:
    """An open transaction as a partition's leader reports it. It hangs if `transactional_id` is None."""

    partition: Partition
    start_offset: int
    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    transactional_id: str | None = None


def list_ids(admin: PythonAdmin, producer_ids: Collection[int] = ()) -> list[str]:
    """Return the transactional ids that the user may describe: all, or those of these producers."""
    listed = admin.call(lambda client: client.list_transactions(producer_id_filters=producer_ids))
    return sorted({listing.transactional_id for listings in listed.values() for listing in listings})


def describe_transactions(admin: PythonAdmin, ids: Collection[str]) -> list[Transaction]:
    """Return the state of these transactional ids. Raises ClickException if one does not exist."""
    try:
        found = admin.call(lambda client: client.describe_transactions(ids))
    except BrokerError as error:
        if error.name != "TRANSACTIONAL_ID_NOT_FOUND":
            raise
        from strandline_cluster.validation.schema import did_you_mean

        known = list_ids(admin)
        name = min(set(ids).difference(known) or ids)
        raise click.ClickException(
            f"there is no transactional id {name}{did_you_mean(name, known)}; list them with: strandline transactions"
        ) from None
    return [
        Transaction(
            name,
            transaction.state.value,
            transaction.producer_id,
            transaction.producer_epoch,
            transaction.coordinator_id,
            transaction.transaction_timeout_ms,
            transaction.transaction_start_time_ms if transaction.state.value in OPEN_STATES else None,
            sorted((part.topic, part.partition) for part in transaction.topic_partitions),
        )
        for name, transaction in sorted(found.items())
    ]


def open_writes(admin: PythonAdmin, partitions: Collection[Partition]) -> list[OpenWrite]:
    """Return the open transactions of these partitions, each with the transactional id that will complete it."""
    before = _open_writes(admin, partitions)
    if not before:
        return []
    owners = {
        (transaction.producer_id, partition): transaction.transactional_id
        for transaction in describe_transactions(
            admin, list_ids(admin, {open_.producer_id for open_ in before})
        )
        if transaction.state in OPEN_STATES
        for partition in transaction.partitions
    }
    # Query the leaders again, because a transaction that completed since the first query would appear to hang.
    return [
        replace(write, transactional_id=owners.get((write.producer_id, write.partition)))
        for write in sorted(before & _open_writes(admin, {open_.partition for open_ in before}))
    ]


def _open_writes(admin: PythonAdmin, partitions: Collection[Partition]) -> set[OpenWrite]:
    from kafka import TopicPartition

    found = admin.call(
        lambda client: client.describe_producers([TopicPartition(*partition) for partition in partitions])
    )
    return {
        OpenWrite(
            (partition.topic, partition.partition),
            producer.current_transaction_start_offset,
            producer.producer_id,
            producer.producer_epoch,
            producer.coordinator_epoch,
        )
        for partition, state in found.items()
        for producer in state.active_producers
        if producer.current_transaction_start_offset >= 0
    }


def has_offline_coordinator(admin: AdminClient) -> bool:
    """Return whether some transactional ids have no coordinator, so that listings omit them."""
    topic = admin.list_topics(timeout=TIMEOUT_S).topics.get(_STATE_TOPIC)
    return topic is not None and any(partition.leader < 0 for partition in topic.partitions.values())


def begin_abort(admin: PythonAdmin, transaction: Transaction) -> bool:
    """Make the coordinator abort a transaction. Return False if the transaction may have been committed instead.

    The first InitProducerId aborts an open transaction, and the next one erases the outcome. A producer sends both, so
    this function sends only the first, and then reads the outcome. Raises ClickException.
    """
    from kafka import errors
    from kafka.protocol.producer.transaction import InitProducerIdRequest

    name, deadline = transaction.transactional_id, time.monotonic() + TIMEOUT_S
    error_code = 0
    while True:
        current = admin.call(lambda client: client.describe_transactions([name]))[name]
        if current.transaction_start_time_ms != transaction.start_ms:
            return False
        if current.state.value != "Ongoing":
            return current.state.value in _ABORTED_STATES
        if error_code and (not errors.for_code(error_code).retriable or time.monotonic() >= deadline):
            raise error_of(error_code, None, name)
        request = InitProducerIdRequest(
            transactional_id=name, transaction_timeout_ms=transaction.timeout_ms, max_version=2
        )
        error_code = admin.send(request, current.coordinator_id).error_code
        time.sleep(_RETRY_S)


def fence(target: Target, transaction: Transaction) -> None:
    """Wait until an aborted transaction has ended in all partitions, and fence its producer permanently."""
    from confluent_kafka import KafkaException

    producer = target.transactional_producer(transaction.transactional_id, transaction.timeout_ms)
    try:
        producer.init_transactions(TIMEOUT_S)
    except KafkaException as error:
        raise failed(explain(error.args[0]), error.args[0]) from None


def abort_write(admin: PythonAdmin, write: OpenWrite) -> None:
    """Write an abort marker to one partition, without the coordinator."""
    from kafka import TopicPartition
    from kafka.admin import AbortTransactionSpec

    spec = AbortTransactionSpec(
        TopicPartition(*write.partition),
        write.producer_id,
        write.producer_epoch,
        max(write.coordinator_epoch, 0),
    )
    admin.call(lambda client: client.abort_transaction(spec))
