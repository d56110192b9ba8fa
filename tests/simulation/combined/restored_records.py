"""Compares the records of a restored cluster with the clients' history."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, NamedTuple

from tests.simulation.combined.history import History, Outcome, Promise, Transaction, Write
from tests.simulation.excuses import Excuse

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding
    from tests.simulation.combined.restored_cluster import RestoredLog
    from tests.simulation.journal import Journal, TopicPartition

NOT_WHOLE = "transaction not whole at the point"

type Logs = Mapping[TopicPartition, RestoredLog]


class MissingRecord(NamedTuple):
    """An acknowledged record that a restored log lacks."""

    log: TopicPartition
    write_id: bytes
    offset: int

    def __str__(self) -> str:
        return f"{self.log} lacks {self.write_id!r} at {self.offset}"


def visible_transactions(history: History, logs: Logs) -> frozenset[Transaction]:
    """Return the transactions of which the logs show a record."""
    return frozenset(history.writes[record.id].transaction for log in logs.values() for record in log.records)


def check_point(journal: Journal, history: History, promise: Promise, logs: Logs) -> Iterator[Finding]:
    """Check that no aborted record is restored, and that every promised or visible transaction is whole."""
    visible = visible_transactions(history, logs)
    for transaction in history.transactions:
        if transaction in visible and transaction.outcome is Outcome.ABORTED:
            yield "aborted record at the point", transaction.name
    promise = promise._replace(committed=promise.committed | visible)
    for record in missing_records(journal, history, promise, logs):
        yield NOT_WHOLE, str(record)


def check_whole(journal: Journal, history: History, logs: Logs) -> Iterator[Finding]:
    """Check that a transaction which one of the logs shows is committed, and complete in all of them."""
    return check_point(journal, history, Promise(0.0, frozenset(), journal.delete_requests), logs)


def missing_records(
    journal: Journal, history: History, promise: Promise, logs: Logs
) -> Iterator[MissingRecord]:
    """Yield the promised records that the logs lack, unless a deletion or compaction explains that."""
    for name, log in logs.items():
        seen = {record.id for record in log.records}
        acknowledged = history.acknowledged(name)
        # Compaction may have removed a record before a restored one, or before a tombstone that it has removed too.
        last_offsets = {record.key: record.offset for record in log.records}
        for ack, write in acknowledged:
            if _may_delete(write) and ack.offset < log.end_offset:
                last_offsets[write.key] = max(ack.offset + 1, last_offsets.get(write.key, 0))
        for ack, write in acknowledged:
            is_due = write.transaction in promise.committed
            if not is_due or write.id in seen or ack.offset < promise.deleted_below.get(name, 0):
                continue
            may_be_cleaned = log.is_compacted and ack.offset < log.end_offset
            if may_be_cleaned and ack.offset < last_offsets.get(write.key, 0):
                continue
            if may_be_cleaned and ack.offset < _last_unacknowledged_tombstone(history, name, log, write.key):
                journal.excuse(Excuse.UNACKNOWLEDGED_TOMBSTONE)
            else:
                yield MissingRecord(name, write.id, ack.offset)


def _may_delete(write: Write) -> bool:
    return write.tombstone and write.transaction.outcome is not Outcome.ABORTED


def _last_unacknowledged_tombstone(
    history: History, name: TopicPartition, log: RestoredLog, key: bytes
) -> int:
    """Return the highest offset of a restored log at which such a tombstone may have been, or -1."""
    taken = {record.offset for record in log.records} | {ack.offset for ack, _ in history.acknowledged(name)}
    offsets = (
        offset
        for write in history.writes.values()
        if write.key == key and write.ack is None and _may_delete(write)
        for appended_to, offset in write.appended_at
        if appended_to == name and offset < log.end_offset and offset not in taken
    )
    return max(offsets, default=-1)
