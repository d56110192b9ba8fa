"""The state of a log's idempotent producers, which prevents a retried batch from being written twice.

A producer that gets no response sends its batch again. To make that recognizable, it numbers its records with consecutive
*sequences*. Its *epoch* rises when the producer restarts or resets its sequences, which fences its older requests.

The log keeps each producer's epoch and last five batches. A leader validates client batches against this state (Kafka's
`ProducerAppendInfo`). Batches from replication or recovery are recorded without validation.

| known producer | batch | outcome |
|----------------|-------|---------|
| no | any | accepted with any sequence, because the producer may have expired (see `api.first_batches`) |
| yes, same epoch | repeats one of the last five batches | duplicate; the response has the original offsets |
| yes, same epoch | continues the last sequence (2**31-1 is followed by 0) | accepted |
| yes, same epoch | anything else | OUT_OF_ORDER_SEQUENCE_NUMBER |
| yes, older epoch | any | INVALID_PRODUCER_EPOCH |
| yes, newer epoch | sequence 0 | accepted; the earlier batches are dropped from the state |
| yes, newer epoch | other sequence | OUT_OF_ORDER_SEQUENCE_NUMBER |

Entries are immutable, so a failed write can restore the previous ones. Each batch creates a new entry, and compiled code
creates an object of a plain class much faster than a named tuple or a dataclass.

A transaction is *open* in this log from its first batch until its marker. The transaction is *settled* once that marker is
below the high watermark.

A transactional batch is accepted only if its transaction is open, or if the coordinator has just confirmed that
the partition belongs to the transaction. `verify` starts this verification. A marker that arrives before the batch cancels
the verification and the batch is rejected, because the confirmation may refer to the finished transaction (KIP-890).
Markers are validated too:

| marker | outcome |
|--------|---------|
| from an older coordinator epoch than the producer's last marker | TRANSACTION_COORDINATOR_FENCED |
| with an older producer epoch | INVALID_PRODUCER_EPOCH |
| version 2, with the epoch of the open transaction | INVALID_PRODUCER_EPOCH, because it ends the previous transaction |
| any other, even without an open transaction | accepted |

After a restart or a truncation, the state is rebuilt by a *replay*, which reads the log's batches in order. A damaged range
that a replay must skip is a *gap*. A gap is *awaited* while `read_committed` consumers are held back for its repair.
`state/producer_history.py` decides where a replay starts.

Snapshots save recovery from replaying the whole log. `<offset, 20 digits>.snapshot` holds the state below that offset, and
only the batches after the newest snapshot are replayed. The format is Kafka's (`ProducerSnapshot.json`, version 1, not
flexible), big-endian:

| bytes | field |
|-------|-------|
| 2 | version = 1 |
| 4 | CRC-32C of everything after this field |
| 4 | number of entries |
| 46 each | an entry |

An entry: producer id i64, epoch i16, last sequence i32, last offset i64, offset delta i32, timestamp i64, coordinator
epoch i32, first offset of the open transaction i64 (-1: none).

Kafka writes one entry for each producer, with its last batch. After a restart it rejects the retries of the four batches
before that one, which is fatal for librdkafka. This module writes one entry for each batch, oldest first. A reader that
expects one entry keeps the producer's last, so it loads the same state as from Kafka's snapshot.

Source: Kafka `ProducerStateManager.truncateAndReload`, `UnifiedLog.rebuildProducerState`.
"""

import logging
import struct
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from heapq import heapify, heapreplace
from typing import TYPE_CHECKING, Final, NamedTuple, final

from crc32c import crc32c
from mypy_extensions import mypyc_attr

from strandline_broker.limits import note_reached
from strandline_broker.log.config import LONG_MAX
from strandline_broker.log.names import SNAPSHOT_SUFFIX, file_name
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.log.state.transactions import ALL_SETTLED, AbortedTransaction, Transactions
from strandline_broker.seams.preemption import preemptible
from strandline_protocol.batch import (
    CONTROL_FLAG,
    MAX_SEQUENCE,
    NO_PRODUCER_EPOCH,
    NO_SEQUENCE,
    NO_TIMESTAMP,
    TRANSACTIONAL_FLAG,
    BatchHeader,
    HeaderFields,
    crc_ok,
    iter_records,
    read_end_txn_marker,
)
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_broker.log.segments.segment import Segment

logger = logging.getLogger(__name__)
BATCHES_KEPT: Final = 5
"""An idempotent producer has at most five requests in flight, so a retry repeats one of its last five batches."""
DEFAULT_EXPIRATION_MS: Final = 24 * 60 * 60 * 1000
DEFAULT_MAX_PRODUCERS: Final = 100_000
"""Limit for one log. See `ProducerState` for which producers are evicted beyond it."""
MAX_ALL_PRODUCERS: Final = 1_000_000
"""Limit across all logs of a broker. Each producer needs 400 to 1,100 bytes."""
MAX_VERIFICATIONS: Final = 10_000
"""Limit on a log's pending verifications. Beyond it, the oldest is dropped and its batch is rejected."""
_VERIFICATION_IDLE_MS: Final = 60_000
"""A verification expires after this time without a batch, which is far longer than a client waits before a retry."""
SKIP_AFTER_MS: Final = 5_000
"""How long a producer must repeat a batch without an earlier one, before the earlier one counts as a late duplicate."""
NO_OFFSET: Final = -1
_MARKER_LENGTH: Final = 66
"""The length field of a batch with a transaction marker."""
_EVICTION_WARNING: Final = "some are evicted, so their retries may write duplicates"


@final
@mypyc_attr(acyclic=True)
class ProducerBatch:
    """A recent batch of a producer. `timestamp` is the batch's largest timestamp, in milliseconds."""

    __slots__ = ("last_offset", "last_sequence", "offset_delta", "timestamp")

    def __init__(self, last_sequence: int, last_offset: int, offset_delta: int, timestamp: int) -> None:
        self.last_sequence: Final = last_sequence
        self.last_offset: Final = last_offset
        self.offset_delta: Final = offset_delta
        self.timestamp: Final = timestamp

    def _fields(self) -> tuple[object, ...]:
        return self.last_sequence, self.last_offset, self.offset_delta, self.timestamp

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ProducerBatch) and self._fields() == other._fields()

    def __hash__(self) -> int:
        return hash(self._fields())

    def __repr__(self) -> str:
        return f"ProducerBatch{self._fields()}"

    @property
    def first_sequence(self) -> int:
        """Sequence of the first record; sequences wrap at 2**31."""
        return (self.last_sequence - self.offset_delta) & MAX_SEQUENCE

    @property
    def first_offset(self) -> int:
        """Offset of the first record."""
        return self.last_offset - self.offset_delta


@final
@mypyc_attr(acyclic=True)
class ProducerEntry:
    """State of one producer. `batches` is oldest first, at most five, all of `epoch`."""

    __slots__ = ("batches", "coordinator_epoch", "epoch", "last_timestamp", "producer_id", "txn_first_offset")

    def __init__(
        self,
        producer_id: int,
        epoch: int = NO_PRODUCER_EPOCH,
        batches: tuple[ProducerBatch, ...] = (),
        last_timestamp: int = NO_TIMESTAMP,
        coordinator_epoch: int = -1,
        txn_first_offset: int = NO_OFFSET,
    ) -> None:
        self.producer_id: Final = producer_id
        self.epoch: Final = epoch
        self.batches: Final = batches
        self.last_timestamp: Final = last_timestamp
        self.coordinator_epoch: Final = coordinator_epoch
        """The coordinator epoch of the producer's last marker, or -1 if it has none."""
        self.txn_first_offset: Final = txn_first_offset
        """The first offset of the producer's open transaction, or `NO_OFFSET` if it has none."""

    def _fields(self) -> tuple[object, ...]:
        return (
            self.producer_id,
            self.epoch,
            self.batches,
            self.last_timestamp,
            self.coordinator_epoch,
            self.txn_first_offset,
        )

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ProducerEntry) and self._fields() == other._fields()

    def __hash__(self) -> int:
        return hash(self._fields())

    def __repr__(self) -> str:
        return f"ProducerEntry{self._fields()}"

    def with_timestamp(self, timestamp: int) -> ProducerEntry:
        """Return a copy with another `last_timestamp`."""
        return ProducerEntry(
            self.producer_id,
            self.epoch,
            self.batches,
            timestamp,
            self.coordinator_epoch,
            self.txn_first_offset,
        )

    def without_transaction(self) -> ProducerEntry:
        """Return a copy that has no open transaction."""
        return ProducerEntry(
            self.producer_id, self.epoch, self.batches, self.last_timestamp, self.coordinator_epoch, NO_OFFSET
        )

    @property
    def last_sequence(self) -> int:
        """Sequence of the last record, -1 if no batch of this epoch is known."""
        return self.batches[-1].last_sequence if self.batches else NO_SEQUENCE

    @property
    def last_offset(self) -> int:
        """Offset of the last record, -1 if no batch of this epoch is known."""
        return self.batches[-1].last_offset if self.batches else NO_OFFSET


class ReplayGap(NamedTuple):
    """The damaged offsets `[first_offset, end_offset)` that a replay has skipped. They may begin or end transactions."""

    first_offset: int
    end_offset: int
    undecided_from: int
    """The first offset of the oldest transaction that was open at the gap, or `first_offset` if there was none."""


@final
class Verification:
    """A pending check with the coordinator that this partition belongs to a transaction, made before its first batch.

    `lowest_sequence` is the lowest sequence among the waiting batches, and that batch must be appended first. `bumps_epoch`
    means that the client bumps its epoch for each transaction (version 2), so an unknown producer must start at sequence 0.
    """

    __slots__ = ("bumps_epoch", "epoch", "held_sequence", "held_since_ms", "idle_since_ms", "lowest_sequence")

    def __init__(self, epoch: int, lowest_sequence: int, *, bumps_epoch: bool) -> None:
        self.epoch = epoch
        self.lowest_sequence = lowest_sequence
        self.bumps_epoch = bumps_epoch
        self.idle_since_ms = -1
        """The time of the first check for expiry after the last batch, or -1 until that check."""
        self.held_sequence = NO_SEQUENCE
        """The lowest sequence that waits for `lowest_sequence`, or `NO_SEQUENCE` if an earlier batch has arrived since."""
        self.held_since_ms = 0
        """When `held_sequence` was first rejected."""

    def note_batch(self, sequence: int) -> None:
        """Record that another batch of the same epoch has arrived."""
        self.lowest_sequence = min(self.lowest_sequence, sequence)
        self.idle_since_ms = -1
        if sequence < self.held_sequence:
            self.held_sequence = NO_SEQUENCE

    def hold_back(self, sequence: int, now_ms: int) -> bool:
        """Record an attempt to append a batch before `lowest_sequence`, and return whether the batch must wait.

        A producer retries its batches in order. If it keeps repeating only a later one, it does not wait for the lowest.
        """
        if self.held_sequence == NO_SEQUENCE:
            self.held_sequence, self.held_since_ms = sequence, now_ms
        return sequence != self.held_sequence or now_ms - self.held_since_ms < SKIP_AFTER_MS


IS_OPEN: Final = Verification(NO_PRODUCER_EPOCH, NO_SEQUENCE, bumps_epoch=False)
"""The transaction is already open in this partition and needs no verification."""


@final
class ProducerState:
    """The producers of one log.

    The log records a batch here before it writes the batch. It then calls `settle` if the write has succeeded, or `undo` if
    it has failed. `settle` is unrelated to `settle_transactions`, which follows the high watermark.

    `expiration_ms` is `producer.id.expiration.ms`. Beyond `max_producers`, producers are evicted as if they had expired.
    Producers with a single batch are evicted first, the oldest first, so a flood of fake producer ids does not evict the
    active producers.
    """

    __slots__ = (
        "_awaited_from",
        "_entries",
        "_transactions",
        "_undo",
        "_verifying",
        "committed_end",
        "expiration_ms",
        "first_unstable_offset",
        "map_end_offset",
        "max_producers",
        "replay_gaps",
    )

    def __init__(
        self, *, expiration_ms: int = DEFAULT_EXPIRATION_MS, max_producers: int = DEFAULT_MAX_PRODUCERS
    ) -> None:
        self._entries: dict[int, ProducerEntry] = {}
        # The entry that each changed producer had at the last `settle`, or None if the producer was unknown.
        self._undo: dict[int, ProducerEntry | None] = {}
        self.expiration_ms = expiration_ms
        self.max_producers = max_producers
        self.map_end_offset = 0
        """The offset up to which this state reflects the log, for snapshots."""
        self.first_unstable_offset = ALL_SETTLED
        """First offset of the oldest unsettled transaction or awaited gap; `ALL_SETTLED` if there is neither."""
        self.committed_end = LONG_MAX
        """The last high watermark reported to the log. The actual high watermark may be higher."""
        self.replay_gaps: tuple[ReplayGap, ...] = ()
        """The ranges whose batches this state lacks, in order."""
        # The first offset of the oldest gap whose repair is awaited, or `ALL_SETTLED`. A transaction may begin there.
        self._awaited_from = ALL_SETTLED
        # Created with the first transaction, because most logs never have one.
        self._transactions: Transactions | None = None
        # The pending verification of each producer id, oldest first.
        self._verifying: OrderedDict[int, Verification] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[ProducerEntry]:
        return iter(self._entries.values())

    def get(self, producer_id: int) -> ProducerEntry | None:
        """Return the state of a producer, or None if it is unknown."""
        return self._entries.get(producer_id)

    def validate_batch(
        self, producer_id: int, epoch: int, first_sequence: int, offset_delta: int
    ) -> ProducerBatch | None:
        """Validate a batch. Return the earlier batch that it duplicates, or None if it may be appended.

        Batches from coordinators have an epoch but no sequence (-1). Raises KafkaError with INVALID_PRODUCER_EPOCH or
        OUT_OF_ORDER_SEQUENCE_NUMBER.
        """
        entry = self._entries.get(producer_id)
        if entry is None:
            return None
        known_epoch = entry.epoch
        if epoch == known_epoch:
            batches = entry.batches
            expected = (batches[-1].last_sequence + 1) & MAX_SEQUENCE if batches else 0
            if first_sequence == expected or first_sequence < 0:
                return None
            last_sequence = (first_sequence + offset_delta) & MAX_SEQUENCE
            for batch in batches:
                if batch.last_sequence == last_sequence and batch.first_sequence == first_sequence:
                    return batch
            raise KafkaError(
                ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
                f"producer {producer_id}: sequence {first_sequence} where {expected} was expected",
            )
        if epoch < known_epoch:
            raise KafkaError(
                ErrorCode.INVALID_PRODUCER_EPOCH,
                f"producer {producer_id}: epoch {epoch} is older than {known_epoch}, the last seen",
            )
        if first_sequence > 0 and known_epoch != NO_PRODUCER_EPOCH:
            raise KafkaError(
                ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
                f"producer {producer_id}: epoch {epoch} must start with sequence 0, not {first_sequence}",
            )
        return None

    # -- transactions ------------------------------------------------------------------------------------------

    def verify(self, producer_id: int, epoch: int, sequence: int, *, bumps_epoch: bool) -> Verification:
        """Start verifying that a transaction includes this partition, or return `IS_OPEN` if that is already known.

        The caller passes the result to `Log.stage` with the batch.
        """
        entry = self._entries.get(producer_id)
        if entry is not None and entry.txn_first_offset != NO_OFFSET and entry.epoch == epoch:
            return IS_OPEN
        if entry is not None and entry.epoch == epoch and 0 <= sequence <= entry.last_sequence:
            # This is a late duplicate. Its verification may outlive the entry, and must still admit the next batch.
            sequence = (entry.last_sequence + 1) & MAX_SEQUENCE
        verification = self._verifying.get(producer_id)
        if verification is None or verification.epoch < epoch:
            verification = self._verifying[producer_id] = Verification(
                epoch, sequence, bumps_epoch=bumps_epoch
            )
            if len(self._verifying) > MAX_VERIFICATIONS:
                note_reached(
                    "partition_verifications", "a partition has too many transactions awaiting verification"
                )
                self._verifying.popitem(last=False)
        elif verification.epoch == epoch:
            verification.note_batch(sequence)
            verification.bumps_epoch = bumps_epoch
        return verification

    def cancel_verification(self, producer_id: int, epoch: int) -> None:
        """Drop the verification of an unknown producer, because its coordinator has no such transaction.

        The batch may be a late duplicate from an expired producer, whose next batch must not wait for it.
        """
        verification = self._verifying.get(producer_id)
        if verification is not None and verification.epoch == epoch and producer_id not in self._entries:
            del self._verifying[producer_id]

    def check_transactional(
        self, producer_id: int, epoch: int, sequence: int, verification: Verification, now_ms: int
    ) -> None:
        """Check that a batch's transaction is open in this log, or was verified and has had no marker since.

        An intervening marker may belong to the previous transaction, which the coordinator completed before it responded.
        The producer must then retry the batch, which is verified again. Raises KafkaError with NOT_ENOUGH_REPLICAS or
        NOT_LEADER_OR_FOLLOWER, which producers retry, or OUT_OF_ORDER_SEQUENCE_NUMBER.
        """
        entry = self._entries.get(producer_id)
        if entry is not None and entry.txn_first_offset != NO_OFFSET and entry.epoch == epoch:
            return
        # A marker removes the producer's verification, so a different object or none means that this one is obsolete.
        if self._verifying.get(producer_id) is not verification or verification.epoch != epoch:
            raise KafkaError(
                ErrorCode.NOT_ENOUGH_REPLICAS,
                f"a transaction of producer {producer_id} ended while the next one was being verified; retry",
            )
        if (
            entry is not None
            and entry.epoch == epoch
            and sequence == (entry.last_sequence + 1) & MAX_SEQUENCE
        ):
            return  # This batch is the next one, so a lower `lowest_sequence` comes from a late duplicate.
        expected = 0 if entry is None and verification.bumps_epoch else verification.lowest_sequence
        if sequence <= expected:
            return
        message = (
            f"producer {producer_id}: the transaction must start with sequence {expected}, not {sequence}"
        )
        if entry is not None or verification.bumps_epoch:
            raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, message)
        # The producer may have expired, and only its retries show whether the expected batch is a late duplicate.
        if verification.hold_back(sequence, now_ms):
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, message)

    def check_not_transactional(self, producer_id: int) -> None:
        """Reject a non-transactional batch during its producer's transaction. Raises KafkaError(INVALID_TXN_STATE)."""
        entry = self._entries.get(producer_id)
        if entry is not None and entry.txn_first_offset != NO_OFFSET:
            raise KafkaError(
                ErrorCode.INVALID_TXN_STATE,
                f"producer {producer_id} has an open transaction, to which this batch does not belong",
            )

    def validate_marker(
        self, producer_id: int, epoch: int, coordinator_epoch: int, transaction_version: int
    ) -> None:
        """Validate the producer epoch and the coordinator epoch of a transaction marker.

        Raises KafkaError INVALID_PRODUCER_EPOCH, TRANSACTION_COORDINATOR_FENCED.
        """
        entry = self._entries.get(producer_id)
        if entry is None:
            return
        if coordinator_epoch < entry.coordinator_epoch:
            raise KafkaError(
                ErrorCode.TRANSACTION_COORDINATOR_FENCED,
                f"producer {producer_id}: coordinator epoch {coordinator_epoch} is older than "
                f"{entry.coordinator_epoch}, the last seen",
            )
        # In version 2, the coordinator bumps the epoch for each marker. A marker with the epoch of the open transaction
        # therefore belongs to the previous transaction. A retried marker also has the current epoch, but it is accepted,
        # because it finds no open transaction.
        is_late = transaction_version >= 2 and epoch == entry.epoch and entry.txn_first_offset != NO_OFFSET
        if epoch < entry.epoch or is_late:
            raise KafkaError(
                ErrorCode.INVALID_PRODUCER_EPOCH,
                f"producer {producer_id}: a marker of epoch {epoch} cannot end a transaction of epoch {entry.epoch}",
            )

    def _begin(self, producer_id: int, first_offset: int) -> None:
        """Record that a producer's transaction begins at `first_offset`, which holds back `read_committed` consumers."""
        if self._transactions is None:
            self._transactions = Transactions()
        self._transactions.begin(producer_id, first_offset)
        self.first_unstable_offset = min(self.first_unstable_offset, first_offset)

    def settle_transactions(self, high_watermark: int) -> None:
        """Settle the transactions whose markers are below the high watermark."""
        self.committed_end = high_watermark
        if self._transactions is not None:
            self._transactions.settle(high_watermark)
            # Like `_update_unstable_offset`, without the cost of a call for each new high watermark.
            unstable = self._transactions.first_unstable_offset
            self.first_unstable_offset = unstable if unstable < self._awaited_from else self._awaited_from

    def _update_unstable_offset(self) -> None:
        unstable = self._transactions.first_unstable_offset if self._transactions is not None else ALL_SETTLED
        self.first_unstable_offset = min(unstable, self._awaited_from)

    def take_aborted(self) -> list[AbortedTransaction]:
        """Return the transactions that were aborted since the last call."""
        transactions = self._transactions
        if transactions is None or not transactions.aborted:
            return []
        aborted, transactions.aborted = transactions.aborted, []
        return aborted

    def open_transactions(self) -> list[ProducerEntry]:
        """Return the producers whose transactions have no marker, oldest transaction first."""
        producer_ids = self._transactions.open_producer_ids() if self._transactions is not None else ()
        return [self._entries[producer_id] for producer_id in producer_ids]

    @property
    def oldest_open_transaction(self) -> ProducerEntry | None:
        """The producer whose transaction has been without a marker for the longest time."""
        oldest = self._transactions.oldest_open if self._transactions is not None else None
        if oldest is None:
            return None
        _, producer_id = oldest
        return self._entries.get(producer_id)

    # -- recording batches -----------------------------------------------------------------------------------

    def note(
        self,
        producer_id: int,
        epoch: int,
        first_sequence: int,
        offset_delta: int,
        last_offset: int,
        timestamp: int,
        *,
        transactional: bool = False,
    ) -> None:
        """Record an appended or staged data batch."""
        entry = self._entries.get(producer_id)
        if producer_id not in self._undo:
            self._undo[producer_id] = entry
        last_sequence = (first_sequence + offset_delta) & MAX_SEQUENCE if first_sequence >= 0 else NO_SEQUENCE
        batch = ProducerBatch(last_sequence, last_offset, offset_delta, timestamp)
        if entry is None:
            txn_first_offset = NO_OFFSET
            if transactional:
                txn_first_offset = last_offset - offset_delta
                self._begin(producer_id, txn_first_offset)
            self._entries[producer_id] = ProducerEntry(
                producer_id, epoch, (batch,), timestamp, -1, txn_first_offset
            )
            if len(self._entries) > self.max_producers:
                note_reached(
                    "partition_producers",
                    f"a partition has {len(self._entries)} idempotent producers; {_EVICTION_WARNING}",
                )
                # Evict an eighth at once, because each eviction sorts all producers.
                self.evict(max(1, self.max_producers // 8))
            return
        txn_first_offset = entry.txn_first_offset
        if transactional and txn_first_offset == NO_OFFSET:
            txn_first_offset = last_offset - offset_delta
            self._begin(producer_id, txn_first_offset)
        batches: tuple[ProducerBatch, ...] = (batch,)
        if entry.epoch == epoch:
            batches = entry.batches[1 - BATCHES_KEPT :] + batches
        self._entries[producer_id] = ProducerEntry(
            producer_id, epoch, batches, timestamp, entry.coordinator_epoch, txn_first_offset
        )

    def note_header(self, header: HeaderFields) -> None:
        """Record a data batch from replication or recovery. Use `note_marker` for control batches."""
        base_offset, _, _, _, _, attributes, delta, _, timestamp, producer_id, epoch, sequence, _ = header
        if producer_id >= 0 and not attributes & CONTROL_FLAG:
            transactional = attributes & TRANSACTIONAL_FLAG != 0
            self.note(
                producer_id,
                epoch,
                sequence,
                delta,
                base_offset + delta,
                timestamp,
                transactional=transactional,
            )

    def note_marker(
        self,
        producer_id: int,
        epoch: int,
        coordinator_epoch: int,
        timestamp: int,
        offset: int,
        *,
        committed: bool,
    ) -> None:
        """Record a marker at `offset`, which ends the producer's open transaction, if any."""
        entry = self._entries.get(producer_id)
        if producer_id not in self._undo:
            self._undo[producer_id] = entry
        self._verifying.pop(producer_id, None)
        if entry is not None and entry.txn_first_offset != NO_OFFSET:
            assert self._transactions is not None
            self._transactions.end(producer_id, entry.txn_first_offset, offset, committed=committed)
        batches = entry.batches if entry is not None and entry.epoch == epoch else ()
        self._entries[producer_id] = ProducerEntry(
            producer_id, epoch, batches, timestamp, coordinator_epoch, NO_OFFSET
        )

    def add_earlier_gaps(self, gaps: Iterable[ReplayGap]) -> None:
        """Record the gaps of another replay of the same log, which began at an earlier snapshot."""
        by_offset = {gap.first_offset: gap for gap in (*self.replay_gaps, *gaps)}
        for gap in by_offset.values():
            self.note_gap(gap.first_offset, gap.end_offset)
        # Only the replay that met a gap knows which transactions were open there.
        self.replay_gaps = tuple(sorted(by_offset.values()))

    def note_gap(self, first_offset: int, end_offset: int) -> None:
        """Record that a replay skips the damaged offsets `[first_offset, end_offset)`."""
        oldest = self.oldest_open_transaction
        undecided_from = oldest.txn_first_offset if oldest is not None else first_offset
        self.replay_gaps += (ReplayGap(first_offset, end_offset, undecided_from),)
        self._awaited_from = min(self._awaited_from, first_offset)
        self._update_unstable_offset()

    @property
    def awaits_gaps(self) -> bool:
        """Whether the state waits for the repair of a gap, which holds back `first_unstable_offset`."""
        return self._awaited_from != ALL_SETTLED

    def give_up_gaps(self) -> None:
        """Stop holding back `read_committed` consumers for the repair of the current gaps.

        The gaps stay in `replay_gaps`, because the state still lacks their batches.
        """
        self._awaited_from = ALL_SETTLED
        self._update_unstable_offset()

    def end_deleted_gaps(self, start_offset: int) -> None:
        """Stop waiting for the gaps below the log start, and forget the transactions whose markers may have been there.

        No repair will find such a marker, so the transaction would hold back the last stable offset forever. Its outcome
        does not matter to this log, which has none of its records.
        """
        for gap in self.replay_gaps:
            if gap.end_offset > start_offset or self._transactions is None:
                continue
            for entry in self.open_transactions():
                # The marker may have been in the gap only if the producer's last batch precedes the gap.
                if entry.batches and entry.last_offset < gap.first_offset:
                    self.forget_transaction(entry)
        if self.awaits_gaps:
            remaining = [gap.first_offset for gap in self.replay_gaps if gap.end_offset > start_offset]
            self._awaited_from = min(remaining, default=ALL_SETTLED)
        self._update_unstable_offset()

    def forget_transaction(self, entry: ProducerEntry) -> None:
        """Drop a producer's open transaction, because its marker is no longer in the log."""
        assert self._transactions is not None
        self._transactions.forget(entry.txn_first_offset)
        self._entries[entry.producer_id] = entry.without_transaction()
        self._update_unstable_offset()

    def settled_entries(self) -> list[ProducerEntry]:
        """Return the entries as they were at the last `settle`, without the effects of batches that are still staged."""
        return [entry for entry in (self._entries | self._undo).values() if entry is not None]

    def settle(self) -> None:
        """Make all changes final after the batches have been written."""
        if self._undo:
            if self._transactions is not None:
                self._transactions.keep()
                for producer_id in self._undo:
                    self._verifying.pop(producer_id, None)
            self._undo.clear()

    def undo(self) -> None:
        """Roll back all changes since the last `settle`, because the batches were not written."""
        for producer_id, entry in self._undo.items():
            if entry is None:
                self._entries.pop(producer_id, None)
            else:
                self._entries[producer_id] = entry
        self._undo.clear()
        if self._transactions is not None:
            self._transactions.undo()
            self._update_unstable_offset()

    def expire(self, now_ms: int, unconfirmed_ms: int = 0) -> int:
        """Remove producers that were idle for `expiration_ms` and have no open transaction. Return their number.

        `now_ms` may be ahead of the true time by `unconfirmed_ms`.
        """
        cutoff_ms = now_ms - unconfirmed_ms - self.expiration_ms
        without_timestamp = [entry for entry in self._entries.values() if entry.last_timestamp < 0]
        for entry in without_timestamp:
            # The last batch has no timestamp, so the idle time counts from this check.
            self._entries[entry.producer_id] = entry.with_timestamp(now_ms)
        expired = [
            entry.producer_id
            for entry in self._entries.values()
            if entry.last_timestamp <= cutoff_ms and entry.txn_first_offset == NO_OFFSET
        ]
        for producer_id in expired:
            if producer_id not in self._undo:
                del self._entries[producer_id]
        self._expire_verifications(now_ms)
        return len(expired)

    def _expire_verifications(self, now_ms: int) -> None:
        """Drop the verifications whose batches are no longer retried."""
        for producer_id, verification in list(self._verifying.items()):
            if verification.idle_since_ms < 0:
                verification.idle_since_ms = now_ms
            elif now_ms - verification.idle_since_ms >= _VERIFICATION_IDLE_MS:
                del self._verifying[producer_id]

    def evict(self, count: int) -> int:
        """Evict up to `count` producers without an open transaction, and return their number."""
        # Sort by offset, because clients control the timestamps.
        idle = sorted(
            (entry for entry in self._entries.values() if entry.txn_first_offset == NO_OFFSET),
            key=lambda entry: (len(entry.batches) > 1, entry.last_offset),
        )
        evicted = [entry.producer_id for entry in idle[:count] if entry.producer_id not in self._undo]
        for producer_id in evicted:
            del self._entries[producer_id]
        return len(evicted)

    def load(self, entries: Iterable[ProducerEntry], map_end_offset: int) -> None:
        """Replace the state with a snapshot's entries. None expires here, because the clock may be unconfirmed."""
        self._undo.clear()
        self._verifying.clear()
        self.replay_gaps = ()
        self._entries = {entry.producer_id: entry for entry in entries}
        self.map_end_offset = map_end_offset
        self._transactions = None
        self.first_unstable_offset = self._awaited_from = ALL_SETTLED
        open_here = [entry for entry in self._entries.values() if entry.txn_first_offset != NO_OFFSET]
        for entry in sorted(open_here, key=lambda entry: entry.txn_first_offset):
            self._begin(entry.producer_id, entry.txn_first_offset)
        self.settle()

    def load_keeping_ended(self, entries: Iterable[ProducerEntry], map_end_offset: int) -> None:
        """Like `load`, but keep the unsettled transactions that have a marker, because a snapshot does not list them."""
        replayed = self._transactions
        self.load(entries, map_end_offset)
        if replayed is None:
            return
        if self._transactions is None:
            self._transactions = Transactions()
        self._transactions.copy_ended(replayed)
        self._update_unstable_offset()


def evict_excess_producers(states: Iterable[ProducerState], max_producers: int) -> None:
    """Evict producers, from the largest states first, until all states together have at most `max_producers`."""
    all_states = tuple(states)
    total = sum(map(len, all_states))
    if total <= max_producers:
        return
    note_reached("producers", f"a broker's logs have {total} idempotent producers; {_EVICTION_WARNING}")
    # A heap returns its smallest item, so the sizes are negated. The number breaks ties.
    largest = [(-len(state), number, state) for number, state in enumerate(all_states)]
    heapify(largest)
    while total > max_producers:
        negated_size, number, state = largest[0]
        # Evict up to half of a log's producers at once, because each eviction sorts all of them.
        half = (-negated_size + 1) // 2
        evicted = state.evict(min(total - max_producers, half))
        if not evicted:
            return  # the remaining producers have open transactions
        total -= evicted
        heapreplace(largest, (negated_size + evicted, number, state))


SNAPSHOTS_KEPT: Final = 16
"""The number of recent snapshots that every log keeps. A tiered log also keeps those of its older segments."""


def snapshot_path(directory: str, offset: int) -> str:
    """Return the path of the snapshot at an offset."""
    return f"{directory}/{file_name(offset, SNAPSHOT_SUFFIX)}"


def replay_segment(
    producers: ProducerState,
    segment: Segment,
    headers: Iterable[tuple[int, BatchHeader]],
    start_offset: int,
    end_offset: int,
    at_high_watermark: Callable[[ProducerState, Segment, int], None] | None = None,
) -> None:
    """Replay the batches that begin in `[start_offset, end_offset)`. `headers` yields their positions and headers.

    After a corrupt header, the rest of the segment is a gap. If a batch begins at the high watermark, `at_high_watermark`
    gets the state before it, its segment and its position.
    """
    # The damaged offsets within the replayed range, as (first offset, end offset).
    gaps = [
        (damaged.first_offset, damaged.end_offset)
        for damaged in segment.damage
        if damaged.end_offset > max(start_offset, damaged.first_offset) and damaged.first_offset < end_offset
    ]
    replayed_end = max(start_offset, segment.base_offset)
    # Once the range has begun, a lower offset is damaged, and its batch still belongs to the range.
    has_begun = start_offset <= segment.base_offset
    try:
        for position, header in headers:
            if header.base_offset >= end_offset:
                break
            if not has_begun and header.base_offset < start_offset:
                continue
            has_begun = True
            # Record each gap in offset order, because `note_gap` notes which transactions are open there.
            while gaps and gaps[0][0] < header.base_offset:
                producers.note_gap(*gaps.pop(0))
            if at_high_watermark is not None and header.base_offset == producers.committed_end:
                at_high_watermark(producers, segment, position)
            _note_stored_batch(producers, segment, position, header)
            replayed_end = header.next_offset
    except CorruptBatch as error:
        logger.warning("cannot recover the producer state after a corrupt batch: %s", error)
        unread_from = min(replayed_end, segment.next_offset - 1)
        gaps = sorted([*gaps, (unread_from, segment.next_offset)])
    for gap in gaps:
        producers.note_gap(*gap)
    producers.settle()


def _note_stored_batch(
    producers: ProducerState, segment: Segment, position: int, header: BatchHeader
) -> None:
    """Record one batch. A marker with a wrong checksum is a gap, because one bit turns an abort into a commit."""
    # The control flag itself may be damaged, so a transactional batch of a marker's length is verified too.
    resembles_marker = header.attributes & TRANSACTIONAL_FLAG != 0 and header.length == _MARKER_LENGTH
    if header.attributes & CONTROL_FLAG or (resembles_marker and header.base_sequence == NO_SEQUENCE):
        batch = memoryview(segment.file.pread(header.size, position))
        if len(batch) == header.size and crc_ok(batch):
            note_batch(producers, header, batch)
        else:
            logger.warning(
                "%s: the marker at offset %d has a wrong checksum", segment.path, header.base_offset
            )
            producers.note_gap(header.base_offset, header.base_offset + 1)
    elif header.producer_id >= 0:
        producers.note_header(header)


def note_batch(producers: ProducerState, header: BatchHeader, batch: memoryview) -> None:
    """Record an intact batch of any kind."""
    if header.producer_id < 0:
        return
    if header.is_control:
        note_control_batch(producers, header, batch)
    else:
        producers.note_header(header)


def note_control_batch(producers: ProducerState, header: BatchHeader, batch: bytes | memoryview) -> None:
    """Record the transaction marker in a control batch. Other control records are ignored."""
    try:
        record = next(iter_records(batch), None)
        marker = read_end_txn_marker(record) if record is not None else None
    except DecodeError as error:
        logger.warning("control batch at offset %d: %s", header.base_offset, error)
        return
    if record is not None and marker is not None:
        committed, coordinator_epoch = marker
        producers.note_marker(
            header.producer_id,
            header.producer_epoch,
            coordinator_epoch,
            record.timestamp,
            header.base_offset,
            committed=committed,
        )


VERSION: Final = 1
_HEADER: Final = struct.Struct(">hIi")
_ENTRY: Final = struct.Struct(">qhiqiqiq")
_ENTRIES_OFFSET: Final = 6
"""The position after the version and the checksum, where the checksummed bytes of a snapshot begin."""
_COUNT: Final = struct.Struct(">i")
MAX_PRODUCERS_WITH_ALL_BATCHES: Final = 1_000
"""A snapshot has all batches of this many producers, those that wrote last. It has only the last batch of the others."""
_NO_BATCH: Final = ProducerBatch(NO_SEQUENCE, NO_OFFSET, 0, NO_TIMESTAMP)
"""The values that a snapshot stores for a producer without a batch in its current epoch."""


@mypyc_attr(native_class=False)
class CorruptSnapshot(ValueError):  # noqa: N818 # named after Kafka's exception
    """The data is not a producer snapshot, or its checksum is wrong."""


def encode(entries: Iterable[ProducerEntry]) -> bytes:
    """Return the bytes of a snapshot."""
    entries = list(entries)
    # Select the producers that get a row for each batch. The last offset identifies a producer, and shows who wrote last.
    last_offsets = sorted(entry.last_offset for entry in entries if len(entry.batches) > 1)
    offsets_of_recent_writers = set(last_offsets[-MAX_PRODUCERS_WITH_ALL_BATCHES:])
    body = bytearray()
    for entry in preemptible(entries):
        last_batch = entry.batches[-1] if entry.batches else _NO_BATCH
        if last_batch.last_offset in offsets_of_recent_writers:
            for batch in entry.batches[:-1]:
                body += _encode_row(entry, batch, batch.timestamp)
        body += _encode_row(entry, last_batch, entry.last_timestamp)
    content = _COUNT.pack(len(body) // _ENTRY.size) + body
    return struct.pack(">hI", VERSION, crc32c(content)) + content


def _encode_row(entry: ProducerEntry, batch: ProducerBatch, timestamp: int) -> bytes:
    return _ENTRY.pack(
        entry.producer_id,
        entry.epoch,
        batch.last_sequence,
        batch.last_offset,
        batch.offset_delta,
        timestamp,
        entry.coordinator_epoch,
        entry.txn_first_offset,
    )


def decode(data: bytes) -> list[ProducerEntry]:
    """Return the state of each producer in a snapshot. Raises CorruptSnapshot."""
    if len(data) < _HEADER.size:
        raise CorruptSnapshot(f"{len(data)} bytes are too short for a producer snapshot")
    version, checksum, count = _HEADER.unpack_from(data)
    if version != VERSION:
        raise CorruptSnapshot(f"unknown version {version}")
    if checksum != crc32c(memoryview(data)[_ENTRIES_OFFSET:]):
        raise CorruptSnapshot("wrong checksum")
    if count < 0 or len(data) != _HEADER.size + count * _ENTRY.size:
        raise CorruptSnapshot(f"{count} entries in {len(data)} bytes")
    entries: list[ProducerEntry] = []
    for row in preemptible(_ENTRY.iter_unpack(memoryview(data)[_HEADER.size :])):
        producer_id, epoch, sequence, offset, delta, timestamp, coordinator_epoch, txn_first_offset = row
        # Consecutive rows of one producer are its batches, oldest first. Each row replaces the entry built so far.
        earlier_batches: tuple[ProducerBatch, ...] = ()
        if entries and entries[-1].producer_id == producer_id:
            earlier = entries.pop()
            if earlier.epoch == epoch:
                earlier_batches = earlier.batches[1 - BATCHES_KEPT :]
        batches: tuple[ProducerBatch, ...] = ()
        if offset >= 0:
            batches = (*earlier_batches, ProducerBatch(sequence, offset, delta, timestamp))
        entries.append(
            ProducerEntry(producer_id, epoch, batches, timestamp, coordinator_epoch, txn_first_offset)
        )
    return entries
