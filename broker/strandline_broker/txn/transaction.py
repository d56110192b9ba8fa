"""The state of one transactional id, and the rules by which requests change it.

A transactional producer names itself with a *transactional id*, which outlives its restarts. For each id, the
coordinator (`shard`) keeps a `Transaction`, which says which producer owns the id and how far its current transaction
has come. To end a transaction, the coordinator first stores the outcome. It then writes a marker to every partition of the
transaction.

    (new) ──InitProducerId──▶ Empty ──partitions added──▶ Ongoing ──EndTxn──▶ PrepareCommit ──all markers──▶ CompleteCommit
                                ▲                            │ EndTxn, timeout, or a new producer with the same id
                                │                            └──▶ PrepareAbort ──all markers──▶ CompleteAbort
                                └──InitProducerId── CompleteCommit, CompleteAbort ──partitions added──▶ Ongoing

The outcome is final as soon as PrepareCommit or PrepareAbort is committed. An id that stays unused in Empty or a Complete
state expires, which Kafka calls Dead. PrepareEpochFence is never stored. Kafka uses it only between the two steps of
fencing.

A `Transaction` is immutable. Each transition returns the next state or raises KafkaError, and takes effect when its record
is committed.

*Versions.* The *transaction version* is the variant of the protocol that a client uses. Version 2 is that of KIP-890. The
earlier versions, 0 and 1, behave alike here.

*Epochs.* A producer writes with a producer id and an epoch. Raising the epoch *fences* the producer, because the
coordinator rejects requests with an older epoch. The epoch rises in three cases:

- InitProducerId raises it, so that a new producer instance fences its predecessor.
- The coordinator raises it when it aborts a transaction itself, so that the producer cannot continue that transaction.
- In transaction version 2, every EndTxn raises it, so that a delayed record cannot become part of the next transaction
  (KIP-890).

In the last two cases the markers carry the raised epoch, which fences the old epoch in each partition as well.

*Exhaustion.* An epoch is an int16. Clients get epochs only up to `LAST_CLIENT_EPOCH`, which reserves `MAX_EPOCH` for the
markers that fence the last client epoch. After that, the client gets a new producer id with epoch 0. If an EndTxn of
version 2 exhausts the epochs, the markers must still carry the old producer id, so the new one waits in `next_id` until the
transaction is complete. The client already uses the new id by then, and gets CONCURRENT_TRANSACTIONS, which it retries.

*Retries.* A client whose response was lost retries with its old epoch, and must not be fenced by its own first attempt. The
coordinator recognizes a retried InitProducerId because the epoch equals `last_epoch` (KIP-360). It recognizes a retried
EndTxn of version 2 because the epoch is one below the current one. If the first attempt changed the producer id, the retry
carries `previous_id`.

Source: Apache Kafka 4.2, `TransactionMetadata`, `TransactionCoordinator`.
"""

from enum import IntEnum
from typing import NamedTuple

from strandline_broker.machine import ProducerEpoch
from strandline_broker.txn.written_topics import WrittenTopics
from strandline_broker.txn_partition import TxnPartition
from strandline_protocol.errors import ErrorCode, KafkaError

NO_ID = -1
NO_EPOCH = -1
NO_TIME = -1
MAX_EPOCH = 0x7FFF
"""The largest int16. Only markers carry this epoch; see "Exhaustion" above."""
LAST_CLIENT_EPOCH = MAX_EPOCH - 1
#: From this transaction version on, every transaction has its own epoch.
EPOCH_PER_TRANSACTION = 2


class TransactionState(IntEnum):
    """Transaction states, numbered as in the stored records."""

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
    """The state of one transactional id. Times are Unix milliseconds."""

    producer_id: int
    epoch: int = NO_EPOCH
    """NO_EPOCH until the id's first InitProducerId has taken effect."""
    last_epoch: int = NO_EPOCH
    """The epoch before the last increase if the client may still retry with it, and NO_EPOCH otherwise."""
    timeout_ms: int = 0
    """How long a transaction may stay open before the coordinator aborts it. The client sets it in InitProducerId."""
    state: TransactionState = TransactionState.EMPTY
    partitions: frozenset[TxnPartition] = frozenset()
    """The partitions of the open or prepared transaction, each of which needs a marker."""
    started_ms: int = NO_TIME
    """When the latest transaction began, or NO_TIME before the producer's first transaction."""
    updated_ms: int = NO_TIME
    """The time of the last transition, from which an unused id expires."""
    previous_id: int = NO_ID
    """The producer id before the last transition, by which a retry is recognized after the producer id has changed."""
    next_id: int = NO_ID
    """The producer id that the client continues with if this transaction exhausted the epochs of `producer_id`."""
    client_version: int = 0
    """The transaction version that the client uses."""
    written: WrittenTopics | None = None
    """The topics of this transaction and of earlier ones. None in a record from before format 11."""

    @property
    def known_topics(self) -> WrittenTopics:
        """The written topics. Without `written`, those from before the last transition are unknown."""
        if self.written is not None:
            return self.written
        unknown = WrittenTopics(since_ms=max(self.updated_ms, 0))
        return unknown.including(self.partitions, self.updated_ms) if self.partitions else unknown

    @property
    def is_prepared(self) -> bool:
        """Whether the outcome is decided and the markers are being written."""
        return self.state in _PREPARED

    @property
    def is_idle(self) -> bool:
        """Whether no transaction is open or prepared."""
        return self.state is TransactionState.EMPTY or self.state in _COMPLETE

    @property
    def is_exhausted(self) -> bool:
        """Whether the next epoch would be too high to give to a client."""
        return self.epoch >= LAST_CLIENT_EPOCH

    @property
    def producer(self) -> ProducerEpoch:
        """The producer id and epoch that batches or markers carry."""
        return ProducerEpoch(self.producer_id, self.epoch)

    # -- InitProducerId ------------------------------------------------------------------------------------------------

    def initialized(
        self, timeout_ms: int, expected: ProducerEpoch | None, new_id: int, now_ms: int
    ) -> Transaction:
        """Return the state after InitProducerId, in which the client has a new epoch and no transaction.

        `expected` is the producer id and epoch that the client has had so far. A new producer instance sends none. A
        producer that recovers from an error sends its own (KIP-360).

        | `expected` | the client | result |
        |---|---|---|
        | None | is a new instance | the epoch rises; `last_epoch` is cleared, so the predecessor cannot pose as a retry |
        | the current epoch | is recovering | the epoch rises, and the old one is saved in `last_epoch` |
        | `last_epoch` | repeats its request | the epoch has already risen for this client, and stays |
        | any other epoch | was fenced | PRODUCER_FENCED |

        If the epoch must rise but is exhausted, the client gets the producer id `new_id` with epoch 0 instead. `new_id`
        is NO_ID if the caller saw no need for one.

        Raises KafkaError PRODUCER_FENCED, CONCURRENT_TRANSACTIONS.
        """
        if expected is not None:
            self._check_not_next_id(expected)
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
        # These are the epochs that the id's latest producer may have. No client is ever given MAX_EPOCH, so if the epoch
        # has reached it, that producer still has `last_epoch`.
        latest_epochs = (self.epoch, self.last_epoch) if self.epoch == MAX_EPOCH else (self.epoch,)
        if self.is_exhausted and (expected is None or expected.epoch in latest_epochs):
            if new_id == NO_ID:
                # The epochs ran out after the caller decided that no new id was needed. The client's retry gets one.
                raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
            last_epoch = NO_EPOCH if expected is None else expected.epoch
            return fresh._replace(producer_id=new_id, epoch=0, last_epoch=last_epoch)
        if expected is None:
            return fresh._replace(epoch=self.epoch + 1, last_epoch=NO_EPOCH)
        if self.epoch in (NO_EPOCH, expected.epoch):
            return fresh._replace(epoch=self.epoch + 1, last_epoch=self.epoch)
        if expected.epoch == self.last_epoch:
            return fresh._replace(previous_id=self.previous_id)  # a retry, with no other producer in between
        raise KafkaError(ErrorCode.PRODUCER_FENCED)

    def check_expected(self, expected: ProducerEpoch | None) -> None:
        """Raise KafkaError(PRODUCER_FENCED) if the client's producer id is no longer that of this transactional id.

        The previous producer id is accepted with an exhausted epoch, because the client may have missed the response with
        the new id.
        """
        if expected is None or self.epoch == NO_EPOCH or expected.producer_id == self.producer_id:
            return
        has_missed_new_id = expected.producer_id == self.previous_id and expected.epoch >= LAST_CLIENT_EPOCH
        if not has_missed_new_id:
            raise KafkaError(ErrorCode.PRODUCER_FENCED)

    def check_not_superseded(self, expected: ProducerEpoch | None) -> None:
        """Raise KafkaError(PRODUCER_FENCED) if a client with an old epoch would abort its successor's open transaction.

        Kafka differs here: it aborts that transaction and fences both producers.
        """
        self.check_expected(expected)
        if expected is not None and expected.producer_id == self.producer_id and expected.epoch < self.epoch:
            raise KafkaError(ErrorCode.PRODUCER_FENCED)

    # -- adding partitions ---------------------------------------------------------------------------------------------

    def check_producer(self, producer: ProducerEpoch) -> None:
        """Raise KafkaError unless `producer` has the current producer id and epoch.

        Another producer id gets INVALID_PRODUCER_ID_MAPPING, and an older epoch gets PRODUCER_FENCED. A newer epoch gets
        NOT_COORDINATOR, because only another coordinator can have issued it, so this one must have been deposed.
        `next_id` gets CONCURRENT_TRANSACTIONS.
        """
        self._check_not_next_id(producer)
        if producer.producer_id != self.producer_id:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        if producer.epoch > self.epoch:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        if producer.epoch != self.epoch or producer.epoch == MAX_EPOCH:
            raise KafkaError(ErrorCode.PRODUCER_FENCED)

    def _check_not_next_id(self, producer: ProducerEpoch) -> None:
        """Raise KafkaError(CONCURRENT_TRANSACTIONS) if the client's new producer id has not taken effect yet."""
        if self.next_id != NO_ID and producer.producer_id == self.next_id:
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)

    def with_partitions(
        self, partitions: frozenset[TxnPartition], client_version: int, now_ms: int
    ) -> Transaction:
        """Add partitions, starting a transaction if none is open. Raises KafkaError(CONCURRENT_TRANSACTIONS)."""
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
        """Handle EndTxn: return the Prepare state, or None if the request is a retry for a completed transaction.

        Before transaction version 2, the epoch stays the same. From version 2 on it is raised, and a client may also abort
        a transaction that has no partitions. `new_id` replaces the producer id if the epochs are exhausted.

        Raises KafkaError INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED, NOT_COORDINATOR, INVALID_TXN_STATE,
        CONCURRENT_TRANSACTIONS.
        """
        raises_epoch = client_version >= EPOCH_PER_TRANSACTION
        if raises_epoch:
            is_retry = self._check_end_and_detect_retry(producer)
        else:
            self.check_producer(producer)
            is_retry = self.state in _COMPLETE

        complete_state = TransactionState.COMPLETE_COMMIT if commit else TransactionState.COMPLETE_ABORT
        prepare_state = TransactionState.PREPARE_COMMIT if commit else TransactionState.PREPARE_ABORT
        if self.state is prepare_state:
            # The same outcome is already decided. The client retries until its markers are written.
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
        if self.state is complete_state and is_retry:
            return None
        if commit and is_retry and raises_epoch and self.state in _ABORTED:
            # This only looks like a retry. The client is one epoch behind because the coordinator aborted the transaction,
            # for example after a timeout. Clients can recover from this error (KAFKA-20785).
            raise KafkaError(ErrorCode.PRODUCER_FENCED)
        aborts_empty_transaction = raises_epoch and not commit and self.is_idle and not is_retry
        if self.state is not TransactionState.ONGOING and not aborts_empty_transaction:
            raise KafkaError(ErrorCode.INVALID_TXN_STATE)

        if not raises_epoch:
            return self._prepared(prepare_state, self.epoch, self.last_epoch, client_version, now_ms)
        if self.is_exhausted and new_id == NO_ID:
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)  # the epochs ran out after the caller checked
        prepared = self._prepared(prepare_state, self.epoch + 1, self.epoch, client_version, now_ms)
        return prepared._replace(next_id=new_id) if self.is_exhausted else prepared

    def _check_end_and_detect_retry(self, producer: ProducerEpoch) -> bool:
        """Return whether an EndTxn of version 2 is a retry.

        The first attempt raised the epoch, so a retry is one epoch behind. If the first attempt exhausted the epochs, the
        retry has the previous producer id and `LAST_CLIENT_EPOCH` instead. Raises KafkaError as `check_producer` does, and
        CONCURRENT_TRANSACTIONS.
        """
        self._check_not_next_id(producer)
        is_retry_with_previous_id = (
            self.previous_id == producer.producer_id
            and producer.epoch == LAST_CLIENT_EPOCH
            and self.epoch == 0
            and self.state in _COMPLETE
        )
        if producer.producer_id != self.producer_id and not is_retry_with_previous_id:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        # The response to a retry contains the current epoch, and no client may receive MAX_EPOCH, which is reserved for
        # fencing.
        may_reveal_epoch = self.state in _COMPLETE and self.epoch != MAX_EPOCH
        is_one_epoch_behind = producer.epoch == self.epoch - 1
        if is_retry_with_previous_id:
            return True
        if is_one_epoch_behind and (self.is_prepared or may_reveal_epoch):
            return True
        self.check_producer(producer)
        if self.is_prepared:
            # The client is already ending its next transaction, which has no partitions yet. It can retry when the markers
            # are written. Kafka 4.2 fences the producer here.
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
        return False

    def aborted_empty(self, producer: ProducerEpoch, now_ms: int) -> Transaction:
        """Return the PrepareAbort state for a transaction that has no partitions yet, for a client before version 2.

        `ended` rejects such an abort, because the coordinator has not seen the transaction begin. The shard calls this
        method if it knows that the client tried to begin one.

        Raises KafkaError as `check_producer` does, and CONCURRENT_TRANSACTIONS until the previous transaction is
        complete.
        """
        self.check_producer(producer)
        if not self.is_idle:
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
        return self._prepared(TransactionState.PREPARE_ABORT, self.epoch, self.last_epoch, 0, now_ms)

    def fenced(self, now_ms: int, *, has_successor: bool) -> Transaction:
        """Return the state in which the coordinator aborts the open transaction and raises the epoch.

        That happens when the transaction times out, or when a producer sends InitProducerId. `has_successor` says that
        the sender is a new producer instance.

        The old epoch is normally saved in `last_epoch`, so that the aborted client can recover with InitProducerId. It
        is not saved if the client has a successor and uses a transaction version before 2.
        """
        assert self.state is TransactionState.ONGOING, self.state
        epoch = min(self.epoch + 1, MAX_EPOCH)
        last_epoch = NO_EPOCH if has_successor and self.client_version < EPOCH_PER_TRANSACTION else self.epoch
        return self._prepared(TransactionState.PREPARE_ABORT, epoch, last_epoch, self.client_version, now_ms)

    def _prepared(
        self, state: TransactionState, epoch: int, last_epoch: int, client_version: int, now_ms: int
    ) -> Transaction:
        """Return a Prepare state. If no transaction is open, the state describes an empty one that began just now."""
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
        """Complete the transaction once all markers are written, and switch to `next_id` if it is set."""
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
