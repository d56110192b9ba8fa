"""The share coordinator's state machine for one partition of `__share_group_state`.

Every share partition hashes to one partition of that topic. The leader of that partition keeps the states of all those
share partitions in a shard. The shard does no I/O. It returns `Effects`, which tell its caller what to append and which
responses to send:

1. `ShareShard.execute` applies the waiting operations, and returns their changes as one record batch, an *append*.
2. The caller writes the batch to the log. Meanwhile, later operations already build on the uncommitted changes.
3. `ShareShard.append_committed` moves the changes into the committed state, and the responses are sent. After
   `ShareShard.append_failed`, the changes are simply dropped, because they were kept apart from the committed state.

**Every response waits for the commit of an append**, even the response to a read or a rejection. A response therefore
never reflects uncommitted state. A coordinator that was replaced without knowing it cannot commit, so it cannot respond
with outdated state either. If the operations changed nothing, the append has one record without any effect.

Source: Apache Kafka 4.2, `ShareCoordinatorShard`.
"""

import random
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final
from uuid import UUID

from strandline_broker.changed_groups import ChangedGroups
from strandline_broker.limits import LimitReached
from strandline_broker.machine import Body, Effects, Ticket
from strandline_broker.share.coordinator import operations, records
from strandline_broker.share.coordinator.operations import (
    DELETE,
    INITIALIZE,
    NO_ORDER,
    READ,
    WRITE,
    Operation,
    Order,
    Stored,
)
from strandline_broker.share.state import SharePartitionKey, ShareState
from strandline_protocol.errors import ErrorCode, KafkaError

type Call = tuple[Operation, Ticket]
"""An operation and the ticket for its result. The body has "stored" (a `Stored` or None) or "error" (a KafkaError)."""

MAX_STATE_BYTES: Final = 256 << 20
"""Estimated memory of all shards of a broker. New share partitions get only half, so that existing ones can still grow."""
_PARTITION_BYTES: Final = 700
"""The estimated memory of a share partition, without its group id and its state batches."""
_BATCH_BYTES: Final = 140
"""The estimated memory of one state batch or one stored epoch."""
_APPEND_BYTES: Final = 1 << 20
"""An append ends when its states reach this estimated memory. Their records are several times smaller."""
_REMEMBERED_DELETIONS: Final = 1_000
"""How many deletions a shard remembers in order to reject initializations that were issued before them."""


@dataclass(slots=True)
class Environment:
    """What all shards of a broker share. `used_bytes` is the estimated memory of their states."""

    rng: random.Random
    purged_ids: Collection[UUID] = ()
    """The ids of the topics that were permanently deleted. Their share partitions cannot be initialized."""
    used_bytes: int = 0


@dataclass(slots=True, eq=False)
class _Append:
    """An uncommitted batch: the states that it writes, with None for a deletion, and the responses that wait for it."""

    changes: dict[SharePartitionKey, Stored | None] = field(default_factory=dict)
    responses: list[tuple[Ticket, Body]] = field(default_factory=list)


class ShareShard:
    """Share partitions of one `__share_group_state` partition."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._committed: dict[SharePartitionKey, Stored] = {}
        # The uncommitted appends, oldest first.
        self._appends: deque[_Append] = deque()
        # For each key with an uncommitted change, the newest append that writes it. That append has the key's latest
        # state.
        self._pending: dict[SharePartitionKey, _Append] = {}
        # The orders of recent deletions, oldest first. They keep a late initialization from recreating the state.
        self._deletions: dict[SharePartitionKey, Order] = {}
        self.size_bytes = 0
        """The estimated memory of the committed state."""
        self._changed = ChangedGroups()

    @property
    def offset_changes(self) -> int:
        """A counter that rises whenever a group's committed progress changes, and so needs a new snapshot."""
        return self._changed.count

    def groups_changed_since(self, offset_changes: int) -> list[str] | None:
        """Return the groups that have changed since `offset_changes` had this value, or None if that is unknown."""
        return self._changed.since(offset_changes)

    @property
    def committed(self) -> Mapping[SharePartitionKey, Stored]:
        """The committed state."""
        return self._committed

    def state_sizes(self) -> Iterator[tuple[str, int]]:
        """Yield the group id and the estimated memory of each share partition of this moment."""
        for key, stored in self.copy_committed().items():
            yield key.group_id, _size_of(key, stored)

    def copy_committed(self) -> Mapping[SharePartitionKey, Stored]:
        """Return the committed state of this moment."""
        return self._committed.copy()

    # -- requests ------------------------------------------------------------------------------------------------------

    def execute(self, calls: deque[Call], now_ms: int) -> Effects:
        """Execute as many calls from the queue as fit into one record batch, and return that batch.

        The responses are in the result's `committed` list, so they are sent only after the commit. Calls that did not fit
        stay in the queue.
        """
        append = _Append()
        size = 0
        while calls and size < _APPEND_BYTES:
            operation, ticket = calls.popleft()
            key = operation.key
            old = new = self._latest(key)
            try:
                new = self._apply(operation, old)
                append.responses.append((ticket, {"stored": new}))
            except KafkaError as error:
                append.responses.append((ticket, {"error": error.with_traceback(None)}))
            # An uncommitted state is written again, because this response must hold even if the earlier append fails.
            if new is not old or key in self._pending:
                append.changes[key] = new
                self._pending[key] = append
                size += _size_of_key(key) if new is None else _size_of(key, new)
        self._appends.append(append)
        encoded = [
            (records.encode_key(key), None if stored is None else records.encode_value(stored, now_ms))
            for key, stored in append.changes.items()
        ]
        if not encoded:
            encoded = [records.BARRIER]  # the responses must still wait for a commit
        return Effects(records=encoded, committed=append.responses, token=append)

    def _latest(self, key: SharePartitionKey) -> Stored | None:
        """Return a key's state with the uncommitted changes."""
        append = self._pending.get(key)
        return self._committed.get(key) if append is None else append.changes[key]

    def _apply(self, operation: Operation, old: Stored | None) -> Stored | None:
        """Return a key's state after an operation, or None if it then has none. Raises KafkaError for a rejection."""
        api = operation.api
        if api is WRITE:
            new = operations.write(old, operation)
            if old is not None and len(new.state.batches) > len(old.state.batches):
                self._check_memory(MAX_STATE_BYTES)
            return new
        if api is READ:
            return operations.read(old, operation.leader_epoch)
        if api is INITIALIZE:
            return self._initialize(operation, old)
        if api is DELETE:
            self._check_and_remember_deletion(operation, old)
            return None
        return old

    def _initialize(self, operation: Operation, old: Stored | None) -> Stored:
        if operation.key.topic_id in self._environment.purged_ids:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "the topic was deleted")
        if old is None:
            operations.check_order(operation.order, self._deletions.get(operation.key, NO_ORDER))
            self._check_memory(MAX_STATE_BYTES // 2)
        return operations.initialize(old, operation, self._environment.rng)

    def _check_and_remember_deletion(self, operation: Operation, old: Stored | None) -> None:
        """Reject a deletion that was issued before the last initialization. Otherwise remember when it was issued."""
        if old is not None:
            operations.check_order(operation.order, old.order)
        if operation.order > self._deletions.get(operation.key, NO_ORDER):
            self._deletions[operation.key] = operation.order
            if len(self._deletions) > _REMEMBERED_DELETIONS:
                oldest_key = next(iter(self._deletions))
                del self._deletions[oldest_key]

    def _check_memory(self, limit: int) -> None:
        if self._environment.used_bytes >= limit:
            raise LimitReached(
                "share_state",
                ErrorCode.POLICY_VIOLATION,
                f"share partitions use {limit} bytes, the limit for one broker: delete unused share groups",
            )

    def purged_keys(self) -> list[SharePartitionKey]:
        """Return the share partitions of purged topics that still have a state."""
        purged = self._environment.purged_ids
        if not purged:
            return []
        keys = (*self._committed, *self._pending)
        return [key for key in keys if key.topic_id in purged and self._latest(key) is not None]

    # -- appends -------------------------------------------------------------------------------------------------------

    def append_committed(self, token: object, now_ms: int) -> Effects:
        """See `machine.StateMachine`."""
        append = self._appends.popleft()
        assert append is token, "appends commit in order"
        for key, stored in append.changes.items():
            self._store(key, stored)
            if self._pending[key] is append:
                del self._pending[key]
        return Effects()

    def append_failed(self, token: object, error: ErrorCode, now_ms: int) -> Effects:
        """See `machine.StateMachine`. A later append may include the changes, so their outcome is reported as unknown."""
        assert isinstance(token, _Append)
        self._appends.remove(token)
        self._pending = {key: append for append in self._appends for key in append.changes}
        failure = {"error": KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"cannot append: {error.name}")}
        return Effects(replies=[(ticket, failure) for ticket, _ in token.responses])

    def _store(self, key: SharePartitionKey, stored: Stored | None) -> None:
        """Set or, with None, delete a key's committed state, and update the memory estimates and `offset_changes`."""
        old = self._committed.get(key)
        if stored is None:
            self._committed.pop(key, None)
        else:
            self._committed[key] = stored
        growth = _size_of(key, stored) - _size_of(key, old)
        self.size_bytes += growth
        self._environment.used_bytes += growth
        if _progress_of(old) != _progress_of(stored):
            self._changed.note(key.group_id, len(self._committed))

    # -- loading -------------------------------------------------------------------------------------------------------

    def replay(
        self, key: bytes, value: bytes | None, *, offset: int, timestamp_ms: int, producer_id: int = -1
    ) -> None:
        """See `machine.Replayed`."""
        decoded = records.decode_key(key)
        if decoded is not None:
            self._store(decoded, None if value is None else records.decode_value(value))

    def replay_end_transaction(self, producer_id: int, *, committed: bool) -> None:
        """See `machine.Replayed`. The topic has no transactions."""

    def missing_records(
        self, saved: Iterable[tuple[SharePartitionKey, ShareState]], now_ms: int
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records that bring back share partitions from a snapshot in the bucket.

        This follows a restore, or an election that may have lost records. A share partition that still has a state keeps
        it, and gets no record.
        """
        for key, state in saved:
            if key not in self._committed:
                stored = operations.recover(state, self._environment.rng)
                yield records.encode_key(key), records.encode_value(stored, now_ms)

    def loaded(self, now_ms: int) -> Effects:
        """See `machine.StateMachine`."""
        return Effects()

    def on_timer(self, key: Any, now_ms: int) -> Effects:
        """See `machine.StateMachine`. The shard sets no timers."""
        return Effects()

    def unload(self) -> Sequence[Ticket]:
        """See `machine.StateMachine`."""
        tickets = [ticket for append in self._appends for ticket, _ in append.responses]
        self._committed, self._pending = {}, {}
        self._appends.clear()
        return tickets


def _progress_of(stored: Stored | None) -> object:
    """Return the parts of a state whose changes `ShareShard.offset_changes` counts."""
    if stored is None:
        return None
    return stored.state.start_offset, stored.state.record_epoch, stored.state.batches, stored.state.exhausted


def _size_of_key(key: SharePartitionKey) -> int:
    """Return the estimated memory of a share partition without batches and epochs."""
    return _PARTITION_BYTES + 4 * len(key.group_id)


def _size_of(key: SharePartitionKey, stored: Stored | None) -> int:
    if stored is None:
        return 0
    entry_count = len(stored.state.batches) + len(stored.state.earlier_epochs)
    return _size_of_key(key) + _BATCH_BYTES * entry_count + len(stored.state.exhausted)
