"""Ends open transactions that no coordinator will end.

A transaction normally ends when its coordinator sends a marker to the partition's leader. Without a marker it stays open,
and `read_committed` consumers wait at its first record forever. The leader writes the marker itself in three cases:

| the transaction | why no marker comes | function |
|---|---|---|
| was open in records that the leader took from the bucket | the election has lost the marker | `end_transactions` |
| was open while its topic was hidden | its coordinator may have skipped this partition | `abort_orphan` |
| was copied by a mirror, and the topic is promoted | its coordinator is in another cluster | `end_mirrored_transaction` |

Until its promotion, a mirrored topic *follows* the mirror and gets its markers from the source cluster.

The functions that write a marker raise KafkaError(KAFKA_STORAGE_ERROR).
"""

import logging
from typing import TYPE_CHECKING

from strandline_broker.replica.partition import Marker, Partition
from strandline_protocol.append_mirrored import MIRRORED_PRODUCER_BIT

if TYPE_CHECKING:
    from collections.abc import Container

    from strandline_broker.log.producers import ProducerEntry

logger = logging.getLogger(__name__)


def end_transactions(
    partition: Partition, below: int, aborted: Container[tuple[int, int]] | None, now_ms: int
) -> None:
    """End the open transactions that began before the offset `below`, unless the topic follows a mirror.

    A new leader calls this after it has taken records from the bucket. `aborted` has the producer id and first offset
    of each transaction to abort, and all other transactions are committed. If `aborted` is None, every transaction is
    aborted.

    The markers precede all records produced in this epoch, and the partition stays marked as `recovering` until all
    in-sync replicas have them.
    """
    if partition.log.config.is_following:
        return
    for entry in partition.open_transactions(below):
        committed = aborted is not None and (entry.producer_id, entry.txn_first_offset) not in aborted
        _write_marker(partition, entry, now_ms, committed=committed)


def abort_orphan(partition: Partition, entry: ProducerEntry, now_ms: int) -> None:
    """Abort a transaction that this leader found open in its log, and that no coordinator knows.

    `entry` is the producer's state from before the caller consulted the coordinators. If that state has changed since,
    the caller's finding is outdated, and nothing is written.
    """
    if entry in partition.inherited_transactions():
        _write_marker(partition, entry, now_ms, committed=False)


def mirrored_transactions(partition: Partition) -> list[ProducerEntry]:
    """Return the producers of the open transactions that a mirror has copied, oldest transaction first."""
    entries = partition.log.producers.open_transactions()
    return [entry for entry in entries if entry.producer_id >= MIRRORED_PRODUCER_BIT]


def end_mirrored_transaction(
    partition: Partition, entry: ProducerEntry, now_ms: int, *, committed: bool
) -> None:
    """End one of the `mirrored_transactions`, unless the topic follows a mirror."""
    if not partition.log.config.is_following:
        _write_marker(partition, entry, now_ms, committed=committed)


def _write_marker(partition: Partition, entry: ProducerEntry, now_ms: int, *, committed: bool) -> None:
    logger.warning(
        "%r: the transaction of producer %d that is open since offset %d is %s",
        partition,
        entry.producer_id,
        entry.txn_first_offset,
        "committed" if committed else "aborted",
    )
    marker = Marker(
        producer_id=entry.producer_id,
        # Both epochs stay unchanged, so that a later marker from the coordinator is accepted and has no effect.
        producer_epoch=entry.epoch,
        coordinator_epoch=entry.coordinator_epoch,
        committed=committed,
        transaction_version=1,
    )
    partition.append_own_marker(marker, now_ms)
