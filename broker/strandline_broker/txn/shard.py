"""The transaction coordinator's logic for one partition of `__transaction_state`.

Every transactional id hashes to one partition of that internal topic, and the partition's leader coordinates the id. A
shard holds the state of all ids of one partition. `transaction` defines the states and transitions of a single id.
This module stores those transitions, responds to clients, and runs the timeouts.

The shard uses no clock and no I/O. The coordinator layer, the *runtime*, passes each input in with `now_ms`, and gets
back an `Effects` that lists the records to append, the responses to send and the timers to set. A `Ticket` stands for a
request that awaits its response. For example, a commit takes these calls:

1. `end_transaction` returns a PrepareCommit record. The id's state does not change yet.
2. Once the record is replicated, the runtime responds to the client and calls `append_committed`. That applies the new
   state, and returns a `Decision`, for which the runtime writes a commit marker to each partition of the transaction.
3. `markers_written` reports the markers. After the last one, it returns a CompleteCommit record.
4. `append_committed` applies that record, and the producer can begin its next transaction.

A transition whose record is not replicated yet is *pending*. Each id has at most one. Meanwhile, other requests that
would change the id get CONCURRENT_TRANSACTIONS, which clients retry.

Responses are dicts with Kafka's field names. For APIs that batch several ids, the shard returns one entry of the
response.

Source: Kafka 4.2, `TransactionCoordinator`, `TransactionStateManager`.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, NamedTuple

from strandline_broker.machine import EXPIRY, Body, Decision, Effects, ProducerEpoch, Ticket, TimerKey
from strandline_broker.timer_table import TimerTable
from strandline_broker.txn.config import TransactionConfig
from strandline_broker.txn.records import MAX_STRING_BYTES, decode_key, decode_value, encode_key, encode_value
from strandline_broker.txn.series import NumberedId
from strandline_broker.txn.transaction import EPOCH_PER_TRANSACTION, NO_ID, Transaction, TransactionState
from strandline_broker.txn.written_topics import TopicCounts, WrittenTopics
from strandline_broker.txn_partition import TxnPartition
from strandline_protocol.errors import ErrorCode, KafkaError, quoted

_TIMEOUT = "timeout"
"""With an id, the key of that id's timer. It aborts a transaction that is open for too long, or retries a failed append."""
#: The expiry sweep examines only this many ids at a time, so that it does not delay requests.
IDS_PER_SWEEP_STEP = 500

# The errors of a failed append, grouped by what `response_error` tells the producer.
_RETRY_LATER = frozenset(
    {
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.REQUEST_TIMED_OUT,
    }
)
_RETRY_ELSEWHERE = frozenset({ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.KAFKA_STORAGE_ERROR})
_TOO_LARGE = frozenset({ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE})


class InitRequest(NamedTuple):
    """An InitProducerId request. `expected` is the id and epoch of a client that is recovering from an error (KIP-360)."""

    transactional_id: str
    timeout_ms: int
    expected: ProducerEpoch | None = None


class EndRequest(NamedTuple):
    """An EndTxn request. `client_version` is the transaction version, which is 2 from request version 5 on."""

    transactional_id: str
    producer: ProducerEpoch
    commit: bool
    client_version: int = 0


class Unfinished(NamedTuple):
    """An open or prepared transaction, and its partitions that have no confirmed marker."""

    transactional_id: str
    transaction: Transaction
    partitions: Collection[TxnPartition]


@dataclass(slots=True, eq=False)
class _Entry:
    """The committed state of one transactional id, and its pending transition."""

    transactional_id: str
    current: Transaction
    """The last committed state. A new id has a placeholder with a negative epoch until its first record is committed."""
    pending: _PendingTransition | None = None
    unmarked: set[TxnPartition] | None = None
    """In a Prepare state, the partitions whose markers are not confirmed yet. None in the other states."""
    next_begun_by: ProducerEpoch | None = None
    """The producer that tried to begin its next transaction while the previous one was still ending. See `_after_end`."""

    @property
    def unfinished_partitions(self) -> Collection[TxnPartition]:
        """The partitions of the current transaction that have no confirmed marker."""
        return self.current.partitions if self.unmarked is None else self.unmarked


@dataclass(slots=True, eq=False)
class _PendingTransition:
    """A transition whose record is not committed yet."""

    entry: _Entry
    next_state: Transaction | None
    """The state that applies once the record is committed, or None if the record deletes the id."""
    ticket: Ticket | None = None
    """The request that waits for the record, or None if the coordinator started the transition itself."""
    error_response: Callable[[ErrorCode], Body] | None = None
    """Builds the response for `ticket` if the append fails."""


def producer_error(code: ErrorCode) -> Body:
    """Return an error response for InitProducerId or EndTxn."""
    return {"error_code": code, "producer_id": -1, "producer_epoch": -1}


def error_only(code: ErrorCode) -> Body:
    """Return a response with only an error code, for AddOffsetsToTxn and for one transaction of AddPartitionsToTxn."""
    return {"error_code": code}


class TransactionShard:
    """Transactional ids of one `__transaction_state` partition."""

    def __init__(
        self, config: TransactionConfig, is_time_unconfirmed: Callable[[], bool] = lambda: False
    ) -> None:
        self._topic_counts = TopicCounts()
        self.config = config
        self._is_time_unconfirmed = is_time_unconfirmed
        self._entries: dict[str, _Entry] = {}
        self.name_characters = 0
        """The total length of all transactional ids, which the coordinator uses to limit their memory."""
        self._timers = TimerTable()
        # The uncommitted transitions of all ids, oldest first.
        self._pending_transitions: dict[_PendingTransition, None] = {}
        # The ids that the running expiry sweep has not examined yet.
        self._to_sweep: deque[str] = deque()
        # The entries in a Prepare state, so that finding them needs no scan of all ids.
        self._prepared: dict[_Entry, None] = {}

    def __len__(self) -> int:
        """Return the number of transactional ids."""
        return len(self._entries)

    # -- loading -------------------------------------------------------------------------------------------------------

    def replay(
        self, key: bytes, value: bytes | None, *, offset: int, timestamp_ms: int, producer_id: int = -1
    ) -> None:
        """Apply one record from the log. Raises ValueError if it is malformed."""
        transactional_id = decode_key(key)
        if transactional_id is None:
            return
        transaction = None if value is None else decode_value(value)
        self._remove_entry(transactional_id)
        if transaction is not None:
            self._add_entry(_Entry(transactional_id, transaction))

    def replay_end_transaction(self, producer_id: int, *, committed: bool) -> None:
        """Do nothing, because this topic is never written transactionally."""

    def loaded(self, now_ms: int) -> Effects:
        """Finish loading: resend the markers of prepared transactions, and start the timeouts of open ones."""
        effects = Effects()
        for entry in self._entries.values():
            if entry.current.is_prepared:
                self._start_markers(entry, now_ms, effects)
            elif entry.current.state is TransactionState.ONGOING:
                # A clock that is ahead would abort at once. Flink would then lose the records of a completed checkpoint.
                started_ms = now_ms if self._is_time_unconfirmed() else entry.current.started_ms
                self._arm((_TIMEOUT, entry.transactional_id), started_ms + entry.current.timeout_ms, effects)
        effects.timers.append((EXPIRY, now_ms + self.config.expiry_check_interval_ms))
        return effects

    def unload(self) -> list[Ticket]:
        """Drop all state after leadership is lost, and return the pending tickets, which get NOT_COORDINATOR."""
        tickets = [
            transition.ticket for transition in self._pending_transitions if transition.ticket is not None
        ]
        self._entries.clear()
        self.name_characters = 0
        self._timers.clear()
        self._pending_transitions.clear()
        self._to_sweep.clear()
        self._prepared.clear()
        self._topic_counts = TopicCounts()
        return tickets

    # -- requests ------------------------------------------------------------------------------------------------------

    def __contains__(self, transactional_id: str) -> bool:
        return transactional_id in self._entries

    def needs_producer_id(self, transactional_id: str) -> bool:
        """Whether the id's next transition may need a new producer id, which the caller must then supply."""
        entry = self._entries.get(transactional_id)
        return entry is None or entry.current.is_exhausted

    def init_producer_id(self, ticket: Ticket, request: InitRequest, new_id: int, now_ms: int) -> Effects:
        """Handle InitProducerId, which gives a producer its id and epoch, and fences the previous producer.

        If a transaction is open, this request only aborts it. The client gets CONCURRENT_TRANSACTIONS, and its retry
        succeeds once the abort is complete. `new_id` is an unused producer id if `needs_producer_id` asked for one, and
        otherwise NO_ID.
        """
        effects = Effects()
        if len(request.transactional_id.encode()) > MAX_STRING_BYTES:
            effects.replies.append((ticket, producer_error(ErrorCode.INVALID_REQUEST)))
            return effects
        if not 0 < request.timeout_ms <= self.config.max_timeout_ms:
            effects.replies.append((ticket, producer_error(ErrorCode.INVALID_TRANSACTION_TIMEOUT)))
            return effects
        entry = self._entries.get(request.transactional_id)
        # The id may have expired since the caller asked `needs_producer_id`. The client's retry then gets a producer id.
        if entry is None and new_id == NO_ID:
            effects.replies.append((ticket, producer_error(ErrorCode.CONCURRENT_TRANSACTIONS)))
            return effects
        if entry is None:
            entry = _Entry(request.transactional_id, Transaction(new_id))
        try:
            self._check_no_pending(entry)
            if entry.current.state is TransactionState.ONGOING:
                entry.current.check_not_superseded(request.expected)
                is_new = request.expected is None
                reason = "a new producer instance is starting" if is_new else "its producer is recovering"
                aborted = entry.current.fenced(now_ms, has_successor=is_new)
                self._abort(entry, aborted, reason, effects, ticket)
                return effects
            next_state = entry.current.initialized(request.timeout_ms, request.expected, new_id, now_ms)
        except KafkaError as error:
            effects.replies.append((ticket, producer_error(error.code)))
            return effects
        if request.transactional_id not in self._entries:
            self._add_entry(entry)
        body = {
            "error_code": ErrorCode.NONE,
            "producer_id": next_state.producer_id,
            "producer_epoch": next_state.epoch,
        }
        self._append_transition(entry, next_state, effects, ticket, body, producer_error)
        return effects

    def add_partitions(
        self,
        ticket: Ticket,
        transactional_id: str,
        producer: ProducerEpoch,
        partitions: Collection[TxnPartition],
        client_version: int,
        now_ms: int,
    ) -> Effects:
        """Handle AddPartitionsToTxn or AddOffsetsToTxn, beginning a transaction if none is open.

        The response has only an error code. It is sent once the record is committed, or at once if nothing is new.
        """
        effects = Effects()
        added = frozenset(partitions)
        try:
            entry = self._require_entry(transactional_id)
            entry.current.check_producer(producer)
            if entry.current.is_prepared:
                entry.next_begun_by = producer
            self._check_no_pending(entry)
            if entry.current.state is TransactionState.ONGOING and added <= entry.current.partitions:
                effects.replies.append((ticket, error_only(ErrorCode.NONE)))
                return effects
            next_state = entry.current.with_partitions(added, client_version, now_ms)
        except KafkaError as error:
            effects.replies.append((ticket, error_only(error.code)))
            return effects
        self._append_transition(entry, next_state, effects, ticket, error_only(ErrorCode.NONE), error_only)
        return effects

    def verify_partitions(
        self, transactional_id: str, producer: ProducerEpoch, partitions: Iterable[TxnPartition]
    ) -> Mapping[TxnPartition, ErrorCode]:
        """Tell a partition leader whether it may append a producer's transactional records (KIP-890).

        The result is NONE for each partition that the open transaction includes. Records in any other partition would
        never get a marker. Partitions are matched by topic name and index; see `missing_ids` for topic ids.
        """
        try:
            current = self._require_entry(transactional_id).current
            current.check_producer(producer)
            if current.is_prepared:
                raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
        except KafkaError as error:
            return dict.fromkeys(partitions, error.code)
        errors = {}
        for partition in partitions:
            # The lookup also compares the topic id. The slower search by name runs only if the lookup fails.
            is_included = partition in current.partitions or _includes_by_name(current, partition)
            errors[partition] = ErrorCode.NONE if is_included else ErrorCode.TRANSACTION_ABORTABLE
        return errors

    def missing_ids(self, transactional_id: str, partitions: Iterable[TxnPartition]) -> list[TxnPartition]:
        """Return the verified partitions that the transaction includes by name, but not with this topic id.

        That happens if a topic was deleted and created again. The caller must add these partitions, because markers are
        addressed by topic id.
        """
        known = self._require_entry(transactional_id).current.partitions
        return [partition for partition in partitions if partition.has_id and partition not in known]

    def end_transaction(self, ticket: Ticket, request: EndRequest, new_id: int, now_ms: int) -> Effects:
        """Handle EndTxn, which commits or aborts the open transaction.

        The response is sent once the record with the outcome is committed, and does not wait for the markers. `new_id`
        is as in `init_producer_id`.
        """
        effects = Effects()
        try:
            entry = self._require_entry(request.transactional_id)
            current = entry.current
            next_state = _after_end(entry, request, new_id, now_ms)
            if next_state is not None:
                self._check_no_pending(entry)
        except KafkaError as error:
            self._reject_end(ticket, request.transactional_id, error.code, effects)
            return effects
        if next_state is None:
            effects.replies.append((ticket, _end_response(current)))
            return effects
        body = _end_response(next_state.completed(now_ms))
        self._append_transition(entry, next_state, effects, ticket, body, producer_error)
        return effects

    def _reject_end(self, ticket: Ticket, transactional_id: str, code: ErrorCode, effects: Effects) -> None:
        """Respond to EndTxn with an error, but first make sure that the error does not come from outdated state.

        In transaction version 2, the partition leaders add the partitions, not the client. The client may therefore
        still talk to a deposed coordinator, which never saw the transaction begin and would reject its end. That error
        is fatal for the client. So if no transaction is open, the unchanged state is written again, and the error is
        sent only when that record is committed. A deposed coordinator cannot commit a record.
        """
        entry = self._entries.get(transactional_id)
        if entry is None or not entry.current.is_idle:
            effects.replies.append((ticket, producer_error(code)))
        elif entry.pending is None:
            self._append_transition(
                entry, entry.current, effects, ticket, producer_error(code), producer_error
            )
        else:
            effects.replies.append((ticket, producer_error(ErrorCode.CONCURRENT_TRANSACTIONS)))

    # -- markers -------------------------------------------------------------------------------------------------------

    def markers_written(self, decision: Decision, partitions: Iterable[TxnPartition], now_ms: int) -> Effects:
        """Note that these partitions need no further marker, because they have theirs or their topic was purged.

        After the last partition, the Complete state is written. A late report about an earlier producer epoch is
        ignored.
        """
        effects = Effects()
        entry = self._entries.get(decision.transactional_id)
        if entry is None or entry.unmarked is None or entry.current.producer != decision.producer:
            return effects
        entry.unmarked.difference_update(partitions)
        self._complete_if_marked(entry, now_ms, effects)
        return effects

    def _start_markers(self, entry: _Entry, now_ms: int, effects: Effects) -> None:
        """Send the markers of a transaction whose outcome is committed."""
        current = entry.current
        self._prepared[entry] = None
        entry.unmarked = set(current.partitions)
        if entry.unmarked:
            effects.decided.append(
                Decision(
                    entry.transactional_id,
                    current.producer,
                    current.state is TransactionState.PREPARE_COMMIT,
                    current.client_version,
                    current.partitions,
                )
            )
        self._complete_if_marked(entry, now_ms, effects)

    def _complete_if_marked(self, entry: _Entry, now_ms: int, effects: Effects) -> None:
        """Write the Complete state if all markers are confirmed and no transition is pending."""
        if not entry.unmarked and entry.pending is None:
            self._append_transition(entry, entry.current.completed(now_ms), effects)

    # -- outcomes of appends -------------------------------------------------------------------------------------------

    def append_committed(self, token: object, now_ms: int) -> Effects:
        """Apply the transitions of the `Effects` with this token, which are now committed."""
        effects = Effects()
        for transition in self._pop_transitions(token):
            entry = transition.entry
            entry.pending = None
            if transition.next_state is None:
                self._remove_entry(entry.transactional_id)
                continue
            self._set_state(entry, transition.next_state)
            entry.unmarked = None
            self._prepared.pop(entry, None)
            if entry.current.is_prepared:
                self._add_timer_update(self._timers.cancel((_TIMEOUT, entry.transactional_id)), effects)
                self._start_markers(entry, now_ms, effects)
            elif entry.current.state is TransactionState.ONGOING:
                entry.next_begun_by = None
                self._arm_timeout(entry, effects)
        return effects

    def append_failed(self, token: object, error: ErrorCode, now_ms: int) -> Effects:
        """Discard the transitions of the `Effects` with this token, which could not be written."""
        effects = Effects()
        code = response_error(error)
        for transition in self._pop_transitions(token):
            entry = transition.entry
            entry.pending = None
            if transition.ticket is not None and transition.error_response is not None:
                effects.replies.append((transition.ticket, transition.error_response(code)))
            if entry.current.epoch < 0:
                self._remove_entry(entry.transactional_id)  # it was never written
            elif entry.current.is_prepared or entry.current.state is TransactionState.ONGOING:
                # Retry on a timer, because no client may ever repeat the request.
                self._arm((_TIMEOUT, entry.transactional_id), now_ms + self.config.retry_interval_ms, effects)
        return effects

    def _pop_transitions(self, token: object) -> list[_PendingTransition]:
        """Remove and return the transitions of an append's token, except those that `unload` has dropped."""
        transitions = token if isinstance(token, list) else []
        pending = [transition for transition in transitions if transition in self._pending_transitions]
        for transition in pending:
            del self._pending_transitions[transition]
        return pending

    # -- time ----------------------------------------------------------------------------------------------------------

    def on_timer(self, key: TimerKey, now_ms: int) -> Effects:
        """Handle a timer. Early and cancelled timers are ignored."""
        effects = Effects()
        if key == EXPIRY:
            self._expire_idle_ids(now_ms, effects)
            return effects
        is_due, timer_update = self._timers.fire(key, now_ms)
        self._add_timer_update(timer_update, effects)
        if not is_due:
            return effects
        entry = self._entries.get(key[1])
        if entry is None or entry.pending is not None:
            return effects  # the pending transition sets its own timer
        if entry.current.is_prepared:
            self._complete_if_marked(entry, now_ms, effects)
        elif entry.current.state is TransactionState.ONGOING:
            if now_ms >= entry.current.started_ms + entry.current.timeout_ms:
                aborted = entry.current.fenced(now_ms, has_successor=False)
                self._abort(entry, aborted, f"open for {entry.current.timeout_ms} ms", effects)
            else:
                self._arm_timeout(entry, effects)
        return effects

    def _abort(
        self, entry: _Entry, aborted: Transaction, reason: str, effects: Effects, ticket: Ticket | None = None
    ) -> None:
        """Store `aborted`, a result of `Transaction.fenced`, and log the reason.

        `ticket` is the InitProducerId request that caused the abort, if any. It is told to retry.
        """
        effects.notes.append(f"the transaction of {quoted(entry.transactional_id)} is aborted: {reason}")
        body = producer_error(ErrorCode.CONCURRENT_TRANSACTIONS)
        self._append_transition(entry, aborted, effects, ticket, body, producer_error)

    def _arm_timeout(self, entry: _Entry, effects: Effects) -> None:
        deadline = entry.current.started_ms + entry.current.timeout_ms
        self._arm((_TIMEOUT, entry.transactional_id), deadline, effects)

    def _expire_idle_ids(self, now_ms: int, effects: Effects) -> None:
        """Run one step of the expiry sweep, which deletes the ids that have been idle for `id_expiration_ms`.

        A sweep begins by queuing all ids. While some remain, the timer is set to fire again at once.
        """
        if not self._to_sweep:
            self._to_sweep.extend(self._entries)
        idle_cutoff_ms = now_ms - self.config.id_expiration_ms
        for _ in range(min(IDS_PER_SWEEP_STEP, len(self._to_sweep))):
            entry = self._entries.get(self._to_sweep.popleft())
            if entry is None or entry.pending is not None:
                continue
            if entry.current.is_idle and entry.current.updated_ms <= idle_cutoff_ms:
                self._append_transition(entry, None, effects)
        delay_ms = 0 if self._to_sweep else self.config.expiry_check_interval_ms
        effects.timers.append((EXPIRY, now_ms + delay_ms))

    def expire_superseded(self, ticket: Ticket, superseded: Iterable[NumberedId], now_ms: int) -> Effects:
        """Delete those of the ids that are unchanged, and that have been idle for `early_expiration_ms`.

        `ticket` gets their `idle_times_ms` once the deletions are committed.
        """
        idle_times_ms: dict[_Entry, int] = {}
        for member in superseded:
            entry = self._entries.get(member.transactional_id)
            if entry is None or entry.pending is not None or entry.current != member.transaction:
                continue
            idle_ms = now_ms - entry.current.updated_ms
            if idle_ms >= self.config.early_expiration_ms:
                idle_times_ms[entry] = idle_ms
        effects = Effects()
        body = {"error_code": ErrorCode.NONE, "idle_times_ms": list(idle_times_ms.values())}
        if not idle_times_ms:
            effects.replies.append((ticket, body))
            return effects
        # All deletions are in one batch, so the outcome of the first also applies to the others.
        first, *others = idle_times_ms
        self._append_transition(first, None, effects, ticket, body, error_only)
        for entry in others:
            self._append_transition(entry, None, effects)
        return effects

    # -- reading -------------------------------------------------------------------------------------------------------

    def transactions(self) -> Iterator[tuple[str, Transaction]]:
        """Yield each stored id with its committed state. The shard may change during the iteration."""
        for entry in list(self._entries.values()):
            if entry.current.epoch >= 0:
                yield entry.transactional_id, entry.current

    def describe(
        self, transactional_id: str, name_of: Callable[[TxnPartition], str | None] = attrgetter("topic")
    ) -> Body:
        """One entry of DescribeTransactions. Raises KafkaError(TRANSACTIONAL_ID_NOT_FOUND).

        `name_of` returns the topic name to show for a partition, or None to omit the partition.
        """
        entry = self._entries.get(transactional_id)
        if entry is None or entry.current.epoch < 0:
            raise KafkaError(ErrorCode.TRANSACTIONAL_ID_NOT_FOUND)
        current = entry.current
        visible_partitions: set[tuple[str, int]] = set()
        for partition in entry.unfinished_partitions:
            name = name_of(partition)
            if name is not None:
                visible_partitions.add((name, partition.partition))
        topics: dict[str, list[int]] = {}
        for topic, index in sorted(visible_partitions):
            topics.setdefault(topic, []).append(index)
        return {
            "error_code": ErrorCode.NONE,
            "transactional_id": transactional_id,
            "transaction_state": current.state.text,
            "transaction_timeout": current.timeout_ms,
            "transaction_start_time": current.started_ms,
            "producer_id": current.producer_id,
            "producer_epoch": current.epoch,
            "topics": [{"topic": topic, "partitions": indexes} for topic, indexes in topics.items()],
        }

    def list_transactions(
        self, states: Collection[str], producer_ids: Collection[int], *, open_for_ms: int, now_ms: int
    ) -> list[dict[str, Any]]:
        """Return the entries of ListTransactions. An empty filter or a negative `open_for_ms` matches everything."""
        listed: list[dict[str, Any]] = []
        for entry in self._entries.values():
            current = entry.current
            if current.epoch < 0:
                continue  # the id's first record is not committed yet
            if states and current.state.text not in states:
                continue
            if producer_ids and current.producer_id not in producer_ids:
                continue
            if open_for_ms >= 0 and not _is_older_than(current, open_for_ms, now_ms):
                continue
            listed.append(
                {
                    "transactional_id": entry.transactional_id,
                    "producer_id": current.producer_id,
                    "transaction_state": current.state.text,
                }
            )
        return listed

    def unfinished(self, *, prepared_only: bool = False) -> Iterator[Unfinished]:
        """Yield the open and the prepared transactions."""
        entries: Iterable[_Entry] = self._prepared if prepared_only else self._entries.values()
        for entry in entries:
            if not entry.current.is_idle:
                yield Unfinished(entry.transactional_id, entry.current, entry.unfinished_partitions)

    def unmarked_commits(self) -> Iterator[Unfinished]:
        """Yield the commits that still lack a marker in some partition. A restore point must wait for them.

        This includes the commits whose PrepareCommit record is pending, because that record may yet be committed.
        """
        for transition in self._pending_transitions:
            if (
                transition.next_state is not None
                and transition.next_state.state is TransactionState.PREPARE_COMMIT
            ):
                yield Unfinished(
                    transition.entry.transactional_id, transition.next_state, transition.next_state.partitions
                )
        for entry in self._prepared:
            if entry.unmarked and entry.current.state is TransactionState.PREPARE_COMMIT:
                yield Unfinished(entry.transactional_id, entry.current, entry.unmarked)

    def written_topics(self, now_ms: int) -> WrittenTopics:
        """Return the topics that the transactions of this shard have written."""
        shortest_expiration_ms = min(self.config.id_expiration_ms, self.config.early_expiration_ms)
        return self._topic_counts.total(now_ms - shortest_expiration_ms)

    @property
    def open_count(self) -> int:
        """Number of transactions in the Ongoing state."""
        return sum(entry.current.state is TransactionState.ONGOING for entry in self._entries.values())

    # -- internals -----------------------------------------------------------------------------------------------------

    def _add_entry(self, entry: _Entry) -> None:
        self._entries[entry.transactional_id] = entry
        self.name_characters += len(entry.transactional_id)
        self._topic_counts.add(entry.current.known_topics)

    def _set_state(self, entry: _Entry, state: Transaction) -> None:
        if state.written is None or state.written is not entry.current.written:
            self._topic_counts.remove(entry.current.known_topics)
            self._topic_counts.add(state.known_topics)
        entry.current = state

    def _remove_entry(self, transactional_id: str) -> None:
        entry = self._entries.pop(transactional_id, None)
        if entry is not None:
            self.name_characters -= len(transactional_id)
            self._topic_counts.remove(entry.current.known_topics)

    def _require_entry(self, transactional_id: str) -> _Entry:
        entry = self._entries.get(transactional_id)
        if entry is None:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        return entry

    @staticmethod
    def _check_no_pending(entry: _Entry) -> None:
        if entry.pending is not None:
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)

    def _append_transition(
        self,
        entry: _Entry,
        next_state: Transaction | None,
        effects: Effects,
        ticket: Ticket | None = None,
        body: Body | None = None,
        error_response: Callable[[ErrorCode], Body] | None = None,
    ) -> None:
        """Add the record for `next_state` to `effects`, and make it the id's pending transition. None deletes the id.

        If a request waits for the transition, its `ticket` receives `body` when the record is committed, or the result
        of `error_response` if the append fails.
        """
        if next_state is not None:
            next_state = self._with_written_topics(entry.current, next_state)
        transition = _PendingTransition(entry, next_state, ticket, error_response)
        entry.pending = transition
        self._pending_transitions[transition] = None
        # The token is the list of this input's transitions. `append_committed` or `append_failed` gets it back.
        transitions = effects.token
        if not isinstance(transitions, list):
            transitions = effects.token = []
        transitions.append(transition)
        value = None if next_state is None else encode_value(next_state)
        effects.records.append((encode_key(entry.transactional_id), value))
        if ticket is not None and body is not None:
            effects.committed.append((ticket, body))

    def _with_written_topics(self, current: Transaction, next_state: Transaction) -> Transaction:
        written = current.known_topics
        if next_state.state is TransactionState.ONGOING:
            written = written.including(next_state.partitions, next_state.updated_ms)
        return next_state if written is next_state.written else next_state._replace(written=written)

    def _arm(self, key: TimerKey, deadline_ms: int, effects: Effects) -> None:
        self._add_timer_update(self._timers.arm(key, deadline_ms), effects)

    @staticmethod
    def _add_timer_update(timer_update: tuple[TimerKey, int | None] | None, effects: Effects) -> None:
        """Pass a change of `TimerTable` on to the runtime. None means that the runtime's timer needs no change."""
        if timer_update is not None:
            effects.timers.append(timer_update)


def _includes_by_name(transaction: Transaction, partition: TxnPartition) -> bool:
    """Whether the transaction has a partition with this topic name and index, whatever its topic id is."""
    return any(
        added.topic == partition.topic and added.partition == partition.partition
        for added in transaction.partitions
    )


def _is_older_than(transaction: Transaction, age_ms: int, now_ms: int) -> bool:
    """Whether the id's latest transaction started more than `age_ms` ago. False if it has had none."""
    return transaction.started_ms >= 0 and now_ms - transaction.started_ms > age_ms


def _after_end(entry: _Entry, request: EndRequest, new_id: int, now_ms: int) -> Transaction | None:
    """Return the state that follows EndTxn, or None for a retry. Raises KafkaError as `Transaction.ended` does.

    An abort that follows a commit in the same epoch is normally invalid. The exception is a producer whose
    AddPartitionsToTxn was rejected because the commit was still completing (`next_begun_by`). librdkafka aborts without
    retrying that request, so the abort applies to the next transaction, which is empty.
    """
    current = entry.current
    if (
        not request.commit
        and request.client_version < EPOCH_PER_TRANSACTION
        and entry.next_begun_by == request.producer
        and current.state in (TransactionState.PREPARE_COMMIT, TransactionState.COMPLETE_COMMIT)
    ):
        return current.aborted_empty(request.producer, now_ms)
    return current.ended(
        request.producer,
        commit=request.commit,
        client_version=request.client_version,
        new_id=new_id,
        now_ms=now_ms,
    )


def _end_response(completed: Transaction) -> Body:
    """Return the EndTxn response, with the producer id and epoch for the client's next transaction."""
    return {
        "error_code": ErrorCode.NONE,
        "producer_id": completed.producer_id,
        "producer_epoch": completed.epoch,
    }


def response_error(error: ErrorCode) -> ErrorCode:
    """Map the error of a failed append to the error for the producer.

    Source: Kafka 4.2, `TransactionStateManager.appendTransactionToLog`.
    """
    if error in _RETRY_LATER:
        return ErrorCode.COORDINATOR_NOT_AVAILABLE
    if error in _RETRY_ELSEWHERE:
        return ErrorCode.NOT_COORDINATOR
    if error in _TOO_LARGE:
        return ErrorCode.UNKNOWN_SERVER_ERROR
    return error
