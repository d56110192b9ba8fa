"""What a coordinator knows of one transactional id, and every step from there to the next.

    (new) ──InitProducerId──▶ Empty ──partitions added──▶ Ongoing ──EndTxn──▶ PrepareCommit ──all markers──▶ CompleteCommit
                                ▲                            │ EndTxn, time-out, or a new producer of the same name
                                │                            └──▶ PrepareAbort ──all markers──▶ CompleteAbort
                                └──InitProducerId── CompleteCommit, CompleteAbort ──partitions added──▶ Ongoing

The outcome is decided as soon as PrepareCommit or PrepareAbort is committed; nothing can change it then. Empty and Complete
ids that nobody uses expire: Dead. PrepareEpochFence never stands in a record; Kafka has it, too, between its two steps of
fencing.

A `Transaction` is immutable. A step takes the present one and returns the next, or refuses: KafkaError. It takes effect
when its record is committed.

*Epochs.* A producer writes with an id and an epoch, and whatever is older is refused: it is *fenced*. The epoch rises with
each InitProducerId; when the coordinator aborts by itself; and for clients of transaction version 2 with each EndTxn, so
that no record of the last transaction can slip into the next (KIP-890). The markers have the newer epoch then. Behind the
last epoch that clients get, `LAST_CLIENT_EPOCH`, there is one more, to fence; then comes a new producer id.

*Retries.* A client whose answer was lost asks again, with the epoch that it had. It is known by `last_epoch` (KIP-360), by
an epoch one below ours (version 2), or by `previous_id`.

Source: Apache Kafka 4.2, `TransactionMetadata`, `TransactionCoordinator`.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.machine import ProducerEpoch, TxnPartition

NO_ID = -1
NO_EPOCH = -1
NO_TIME = -1
MAX_EPOCH = 0x7FFF
LAST_CLIENT_EPOCH = MAX_EPOCH - 1
#: From this version of transactions on, each one has an epoch of its own.
EPOCH_PER_TRANSACTION = 2


class TransactionState(IntEnum):
    """States as records have them."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5
    DEAD = 6
    PREPARE_EPOCH_FENCE = 7

    @property
    def text(self) -> str:
        """The name that Kafka's tools show."""
        return "".join(word.capitalize() for word in self.name.split("_"))


_COMPLETE = (TransactionState.COMPLETE_COMMIT, TransactionState.COMPLETE_ABORT)
_ABORTED = (TransactionState.PREPARE_ABORT, TransactionState.COMPLETE_ABORT)
_PREPARED = (TransactionState.PREPARE_COMMIT, TransactionState.PREPARE_ABORT)


class Transaction(NamedTuple):
    """One transactional id. Times are milliseconds since the epoch, `started_ms` is -1 while nothing has begun.

    `previous_id`: the producer id before the last step. `next_id`: what the client goes on with, where this end used up the
    epochs of `producer_id`. `client_version`: the version of transactions by which the client works.
    """

    producer_id: int
    epoch: int = NO_EPOCH
    last_epoch: int = NO_EPOCH
    timeout_ms: int = 0
    state: TransactionState = TransactionState.EMPTY
    partitions: frozenset[TxnPartition] = frozenset()
    started_ms: int = NO_TIME
    updated_ms: int = NO_TIME
    previous_id: int = NO_ID
    next_id: int = NO_ID
    client_version: int = 0

    @property
    def is_prepared(self) -> bool:
        """Whether the outcome is decided and markers are under way."""
        return self.state in _PREPARED

    @property
    def is_idle(self) -> bool:
        """Whether nothing would be lost with it."""
        return self.state is TransactionState.EMPTY or self.state in _COMPLETE

    @property
    def is_exhausted(self) -> bool:
        """Whether no further epoch of this producer id may go to a client."""
        return self.epoch >= LAST_CLIENT_EPOCH

    @property
    def producer(self) -> ProducerEpoch:
        """The producer as its batches, or its markers, name it."""
        return ProducerEpoch(self.producer_id, self.epoch)

    # -- InitProducerId ------------------------------------------------------------------------------------------------

    def initialised(
        self, timeout_ms: int, expected: ProducerEpoch | None, new_id: int, now_ms: int
    ) -> Transaction:
        """Give the producer a new epoch, or `new_id` if there is none left. `expected` is what a client had (KIP-360).

        Raises KafkaError PRODUCER_FENCED, CONCURRENT_TRANSACTIONS.
        """
        self.check_expected(expected)
        if not self.is_idle:
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
        fresh = self._replace(
            state=TransactionState.EMPTY,
            timeout_ms=timeout_ms,
            partitions=frozenset(),
            started_ms=NO_TIME,
            updated_ms=now_ms,
            previous_id=self.producer_id if self.epoch != NO_EPOCH else NO_ID,
            next_id=NO_ID,
        )
        known = (self.epoch, self.last_epoch) if self.epoch == MAX_EPOCH else (self.epoch,)
        if self.is_exhausted and (expected is None or expected.epoch in known):
            if new_id == NO_ID:
                raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)  # it had epochs a moment ago
            last_epoch = NO_EPOCH if expected is None else self.epoch
            return fresh._replace(producer_id=new_id, epoch=0, last_epoch=last_epoch)
        if expected is None:
            return fresh._replace(epoch=self.epoch + 1, last_epoch=NO_EPOCH)
        if self.epoch in (NO_EPOCH, expected.epoch):
            return fresh._replace(epoch=self.epoch + 1, last_epoch=self.epoch)
        if expected.epoch == self.last_epoch:
            return fresh._replace(previous_id=self.previous_id)  # again: nobody else has come in between
        raise KafkaError(ErrorCode.PRODUCER_FENCED)

    def check_expected(self, expected: ProducerEpoch | None) -> None:
        """Refuse a client that goes on with a producer id which is not its own any more. Raises KafkaError."""
        if (
            expected is not None
            and self.epoch != NO_EPOCH
            and expected.producer_id != self.producer_id
            and not (expected.producer_id == self.previous_id and expected.epoch >= LAST_CLIENT_EPOCH)
        ):
            raise KafkaError(ErrorCode.PRODUCER_FENCED)

    def check_newest(self, expected: ProducerEpoch | None) -> None:
        """Refuse a client that goes on with an old epoch while its successor has an open transaction. Raises KafkaError.

        Kafka aborts that transaction, and fences both.
        """
        self.check_expected(expected)
        if expected is not None and expected.producer_id == self.producer_id and expected.epoch < self.epoch:
            raise KafkaError(ErrorCode.PRODUCER_FENCED)

    # -- adding partitions ---------------------------------------------------------------------------------------------

    def check_producer(self, producer: ProducerEpoch) -> None:
        """Refuse who does not write for this id now.

        Raises KafkaError INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED; and NOT_COORDINATOR for an epoch that is still to
        come: somebody else has given it out, so this coordinator has a successor and does not know it yet.
        """
        if producer.producer_id != self.producer_id:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        if producer.epoch > self.epoch:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        if producer.epoch != self.epoch:
            raise KafkaError(ErrorCode.PRODUCER_FENCED)

    def with_partitions(
        self, partitions: frozenset[TxnPartition], client_version: int, now_ms: int
    ) -> Transaction:
        """Add partitions; the first ones begin a transaction. Raises KafkaError(CONCURRENT_TRANSACTIONS)."""
        if self.is_prepared:
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
        begins = self.state is not TransactionState.ONGOING
        return self._replace(
            state=TransactionState.ONGOING,
            partitions=partitions if begins else self.partitions | partitions,
            started_ms=now_ms if begins else self.started_ms,
            updated_ms=now_ms,
            previous_id=self.producer_id,
            client_version=client_version,
        )

    # -- the end -------------------------------------------------------------------------------------------------------

    def ended(
        self, producer: ProducerEpoch, *, commit: bool, client_version: int, new_id: int, now_ms: int
    ) -> Transaction | None:
        """Decide as the client says; None if that is done already, and the client asks again.

        `new_id` is for a producer whose epochs are used up. Raises KafkaError INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED,
        INVALID_TXN_STATE, CONCURRENT_TRANSACTIONS.
        """
        if client_version < EPOCH_PER_TRANSACTION:
            self.check_producer(producer)
            is_retry = self.state in _COMPLETE
        else:
            is_retry = self._check_end(producer)
        done = TransactionState.COMPLETE_COMMIT if commit else TransactionState.COMPLETE_ABORT
        under_way = TransactionState.PREPARE_COMMIT if commit else TransactionState.PREPARE_ABORT
        if self.state is under_way:
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
        if self.state is done and is_retry:
            return None
        if commit and is_retry and client_version >= EPOCH_PER_TRANSACTION and self.state in _ABORTED:
            # The coordinator aborted the transaction and raised the epoch. Clients recover from this error (KAFKA-20785).
            raise KafkaError(ErrorCode.PRODUCER_FENCED)
        may_be_empty = (
            client_version >= EPOCH_PER_TRANSACTION and not commit and self.is_idle and not is_retry
        )
        if self.state is not TransactionState.ONGOING and not may_be_empty:
            raise KafkaError(ErrorCode.INVALID_TXN_STATE)
        if client_version < EPOCH_PER_TRANSACTION:
            return self._prepared(under_way, self.epoch, self.last_epoch, client_version, now_ms)
        if self.is_exhausted and new_id == NO_ID:
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)  # it had epochs a moment ago
        prepared = self._prepared(under_way, self.epoch + 1, self.epoch, client_version, now_ms)
        return prepared._replace(next_id=new_id) if self.is_exhausted else prepared

    def _check_end(self, producer: ProducerEpoch) -> bool:
        """Return whether a client of version 2 asks again. Raises KafkaError as `check_producer` does."""
        is_rotated = (
            self.previous_id == producer.producer_id
            and producer.epoch == LAST_CLIENT_EPOCH
            and self.epoch == 0
            and self.state in _COMPLETE
        )
        if producer.producer_id != self.producer_id and not is_rotated:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        # The last epoch of all is for fencing: no client may learn it.
        may_learn = self.state in _COMPLETE and self.epoch != MAX_EPOCH
        is_retry = is_rotated or (producer.epoch == self.epoch - 1 and (self.is_prepared or may_learn))
        if not is_retry:
            self.check_producer(producer)
        if not is_retry and self.is_prepared:
            # The end of its next transaction, which no partition has seen yet. Kafka 4.2 fences the producer here.
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
        return is_retry

    def aborted_empty(self, producer: ProducerEpoch, now_ms: int) -> Transaction:
        """Abort a transaction of a version 1 client that has no partitions yet.

        Raises KafkaError as `check_producer` does, and CONCURRENT_TRANSACTIONS until the previous transaction is complete.
        """
        self.check_producer(producer)
        if not self.is_idle:
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
        return self._prepared(TransactionState.PREPARE_ABORT, self.epoch, self.last_epoch, 0, now_ms)

    def fenced(self, now_ms: int) -> Transaction:
        """Abort without the client, whose epoch is over by that: it was too slow, or another one took its name."""
        assert self.state is TransactionState.ONGOING, self.state
        epoch = min(self.epoch + 1, MAX_EPOCH)
        last_epoch = self.epoch if self.client_version >= EPOCH_PER_TRANSACTION else NO_EPOCH
        return self._prepared(TransactionState.PREPARE_ABORT, epoch, last_epoch, self.client_version, now_ms)

    def _prepared(
        self, state: TransactionState, epoch: int, last_epoch: int, client_version: int, now_ms: int
    ) -> Transaction:
        is_ongoing = self.state is TransactionState.ONGOING
        return self._replace(
            state=state,
            epoch=epoch,
            last_epoch=last_epoch,
            partitions=self.partitions if is_ongoing else frozenset(),
            started_ms=self.started_ms if is_ongoing else now_ms,
            updated_ms=now_ms,
            previous_id=self.producer_id,
            client_version=client_version,
        )

    def completed(self, now_ms: int) -> Transaction:
        """End it: all partitions have their markers."""
        assert self.is_prepared, self.state
        is_commit = self.state is TransactionState.PREPARE_COMMIT
        done = self._replace(
            state=TransactionState.COMPLETE_COMMIT if is_commit else TransactionState.COMPLETE_ABORT,
            partitions=frozenset(),
            updated_ms=now_ms,
            previous_id=self.producer_id,
            next_id=NO_ID,
        )
        return done if self.next_id == NO_ID else done._replace(producer_id=self.next_id, epoch=0)
