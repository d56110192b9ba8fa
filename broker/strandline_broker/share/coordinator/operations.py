"""The rules by which a share coordinator changes the stored state of one share partition.

The main functions take what is stored and a request, and return what must be stored next, or raise KafkaError. They do no
I/O. `ShareShard` calls them and writes the results to the log.

The group coordinator *initializes* and *deletes* a state. The partition's leader *reads* it and then *writes* to it. A
write is normally a *merge*, which adds progress. It is a *replace* if the leader's log has lost records, so that the
progress must move back. An initialization that discards the progress begins a new *generation* (`ShareState.generation`).

The difficulty is that a request may arrive twice, or long after its sender has given up. These rules make that harmless:

    merge                 takes the maximum of every value, so the order of merges does not matter
    merge, replace        need the current generation, and a leader epoch that is not below the stored one
    replace               is accepted only as the first write of its leader epoch, so it cannot undo later merges
    exhausted records     are listed only by the merge that archives them, so a repeated merge cannot undo a requeue
    initialize, delete    take effect in the order in which the group coordinator issued them (`Order`)

Source: Apache Kafka 4.2, `ShareCoordinatorShard`, `PersisterStateBatchCombiner`.
"""

import bisect
import heapq
import operator
import random
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from strandline_broker.limits import LimitReached
from strandline_broker.share import exhausted
from strandline_broker.share.exhausted import Span
from strandline_broker.share.lineage import MAX_EPOCHS
from strandline_broker.share.state import (
    COMPLETE_STATES,
    UNSET,
    DeliveryState,
    SharePartitionKey,
    ShareState,
    ShareSummary,
    StateBatch,
)
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

INITIALIZE: Final = ApiKey.INITIALIZE_SHARE_GROUP_STATE
READ: Final = ApiKey.READ_SHARE_GROUP_STATE
WRITE: Final = ApiKey.WRITE_SHARE_GROUP_STATE
DELETE: Final = ApiKey.DELETE_SHARE_GROUP_STATE
SUMMARIZE: Final = ApiKey.READ_SHARE_GROUP_STATE_SUMMARY

MAX_BATCHES: Final = 30_000
"""The most state batches of one share partition. The whole state is stored as one record, which must fit into a batch."""
_MAX_INT32: Final = (1 << 31) - 1
_MAX_DELIVERY_COUNT: Final = (1 << 15) - 1
_MAX_GROUP_ID_BYTES: Final = (1 << 15) - 1
_FIRST_OFFSET, _LAST_OFFSET = operator.itemgetter(0), operator.itemgetter(1)
_STORED_STATES: Final = frozenset(DeliveryState) - {DeliveryState.ACQUIRED}


class Order(NamedTuple):
    """Says when the group coordinator issued a request, so that a late request can be recognized. Later is greater.

    The first two fields are the leader epoch and the log end offset of the group's partition of `__consumer_offsets`.
    They keep rising when the group moves to another coordinator or is recreated. `sequence` is a counter that orders the
    requests for which both are equal.
    """

    leader_epoch: int
    end_offset: int
    sequence: int


NO_ORDER: Final = Order(UNSET, UNSET, UNSET)
"""Stands for a request that carries no order. It sorts before every real order."""
NO_STATE: Final = ShareState(UNSET, UNSET, UNSET, UNSET, ())


class Operation(NamedTuple):
    """What a request asks for one share partition. Fields that its API does not use keep their defaults."""

    api: ApiKey
    key: SharePartitionKey
    leader_epoch: int = UNSET
    state: ShareState = NO_STATE
    """The update of a write, or the epochs and the start offset of an initialization."""
    replace: bool = False
    """Whether a write replaces the state instead of being merged into it."""
    order: Order = NO_ORDER
    """When an initialization or a deletion was issued."""
    requeued: Sequence[Span] = ()
    """Offsets that a write removes from the exhausted records. Such a write comes from no leader, and has no update."""


class Stored(NamedTuple):
    """Everything that is stored for a share partition: its state, and the values that expose late requests."""

    state: ShareState
    leader_epoch: int = UNSET
    """The highest leader epoch that has read or written the state. Requests of earlier epochs are rejected."""
    writer_epoch: int = UNSET
    """The highest leader epoch that has written this generation. A write of a higher epoch is that leader's first."""
    order: Order = NO_ORDER
    """When the last initialization was issued."""


def result_of(operation: Operation, stored: Stored | None) -> ShareState | ShareSummary | None:
    """Return what a `ShareStateStore` returns for an operation that left this state."""
    if stored is None or operation.api not in (READ, SUMMARIZE):
        return None
    state = stored.state
    if operation.api is READ:
        return state
    return ShareSummary(
        state.state_epoch,
        stored.leader_epoch,
        state.start_offset,
        state.delivery_complete_count,
        state.generation,
        state.exhausted,
    )


def _empty_state(wanted: ShareState, rng: random.Random) -> ShareState:
    """Return the state of a new generation with the epochs and the start offset of `wanted`, and without batches."""
    complete_count = UNSET if wanted.start_offset == UNSET else 0
    return wanted._replace(delivery_complete_count=complete_count, batches=(), generation=rng.getrandbits(63))


def recover(saved: ShareState, rng: random.Random) -> Stored:
    """Return a new generation with the progress that was saved in the bucket."""
    batches = merge((), saved.batches, saved.start_offset)
    state = _empty_state(saved, rng)._replace(
        state_epoch=0, delivery_complete_count=_count_complete(batches), batches=batches
    )
    return Stored(state)


def check_key(key: SharePartitionKey) -> None:
    """Raise KafkaError(INVALID_REQUEST) unless a record can have this key."""
    is_group_id_valid = 0 < len(key.group_id.encode()) <= _MAX_GROUP_ID_BYTES
    if not is_group_id_valid or key.topic_id.int == 0 or key.partition < 0:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "the group id, the topic id or the partition is invalid")


def initialize(stored: Stored | None, operation: Operation, rng: random.Random) -> Stored:
    """Return the state after an initialization. Raises KafkaError.

    With a start offset, the initialization discards all progress and begins a new generation there. With an UNSET start
    offset, an existing state keeps its progress and only gets the new state epoch. Exhausted records stay listed, unless
    the group will get them again.
    """
    state_epoch, start_offset = operation.state.state_epoch, operation.state.start_offset
    order = operation.order
    if start_offset < UNSET:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "the start offset is negative")
    if stored is None:
        return Stored(_empty_state(operation.state, rng), order=order)
    if order == NO_ORDER:
        # Without an order, only the state epoch can reveal a late request.
        _check_state_epoch(stored, state_epoch)
        order = stored.order
    elif order == stored.order:
        return stored  # the request has arrived twice
    elif order < stored.order and start_offset == UNSET:
        return stored  # the request is late, but it would have kept the progress anyway
    else:
        check_order(order, stored.order)
    if start_offset == UNSET:
        return stored._replace(state=stored.state._replace(state_epoch=state_epoch), order=order)
    state = _empty_state(operation.state, rng)._replace(
        exhausted=_exhausted_below(stored.state, start_offset)
    )
    return Stored(state, stored.leader_epoch, writer_epoch=UNSET, order=order)


def check_order(order: Order, latest: Order) -> None:
    """Raise KafkaError(FENCED_STATE_EPOCH) if the group coordinator issued a request before the one at `latest`."""
    has_order = order > NO_ORDER
    if has_order and order < latest:
        raise KafkaError(ErrorCode.FENCED_STATE_EPOCH, "a later request has changed the share partition")


def read(stored: Stored | None, leader_epoch: int) -> Stored:
    """Return the state after a read, which fences earlier leader epochs. Raises KafkaError."""
    stored = _check_leader(stored, leader_epoch)
    return stored._replace(leader_epoch=leader_epoch) if leader_epoch > stored.leader_epoch else stored


def write(stored: Stored | None, operation: Operation) -> Stored:
    """Return the state after a leader's merge or replace. Raises KafkaError if the write is late, invalid or too large."""
    leader_epoch = operation.leader_epoch
    update = operation.state
    stored = _check_leader(stored, leader_epoch)
    old = stored.state
    if operation.requeued:
        remaining = exhausted.without(exhausted.decode(old.exhausted), operation.requeued)
        return stored._replace(state=old._replace(exhausted=exhausted.encode(remaining)))
    if update.generation == UNSET:
        _check_state_epoch(stored, update.state_epoch)
    elif update.generation != old.generation:
        raise KafkaError(ErrorCode.FENCED_STATE_EPOCH, "the share partition was initialized again")
    _check_update(update)
    is_first_write = leader_epoch > stored.writer_epoch
    if not operation.replace:
        start_offset = max(old.start_offset, update.start_offset)
        # A late merge must not bring back older record epochs, so a lower epoch is normally ignored. A leader's first
        # write is the exception, because it cannot be late. Its exact epochs replace the upper limit that an
        # initialization has stored, even if they are lower.
        has_outdated_epochs = not is_first_write and old.record_epoch > update.record_epoch
        epoch_source = old if has_outdated_epochs else update
        batches = merge(old.batches, update.batches, start_offset)
        exhausted_records = _merge_exhausted(old, update) if update.exhausted else old.exhausted
    elif is_first_write:
        start_offset = update.start_offset
        epoch_source = update
        batches = merge((), update.batches, start_offset)
        exhausted_records = _exhausted_below(old, batches[-1].last_offset + 1 if batches else start_offset)
    else:
        raise KafkaError(ErrorCode.FENCED_STATE_EPOCH, "this leader epoch has already written the state")
    if len(batches) > MAX_BATCHES:
        raise LimitReached(
            "share_state_batches",
            ErrorCode.MESSAGE_TOO_LARGE,
            f"a share partition has more than {MAX_BATCHES} ranges of records in different states",
        )
    complete_count = UNSET if start_offset == UNSET else _count_complete(batches)
    state = ShareState(
        state_epoch=old.state_epoch,
        start_offset=start_offset,
        record_epoch=epoch_source.record_epoch,
        delivery_complete_count=complete_count,
        batches=batches,
        generation=old.generation,
        record_epoch_start=epoch_source.record_epoch_start,
        earlier_epochs=epoch_source.earlier_epochs,
        exhausted=exhausted_records,
    )
    return Stored(
        state,
        leader_epoch=max(stored.leader_epoch, leader_epoch),
        writer_epoch=max(stored.writer_epoch, leader_epoch),
        order=stored.order,
    )


def _merge_exhausted(old: ShareState, update: ShareState) -> bytes:
    """Return the stored list with those exhausted records of an update that no earlier write has archived."""
    # One write archives a whole span, so its first offset stands for all.
    added = [span for span in exhausted.decode(update.exhausted) if not _is_complete(old, span.first)]
    return exhausted.encode(
        exhausted.with_added(exhausted.decode(old.exhausted), added, update.log_start_offset)
    )


def _is_complete(state: ShareState, offset: int) -> bool:
    if offset < state.start_offset:
        return True
    index = bisect.bisect_left(state.batches, offset, key=_LAST_OFFSET)
    if index == len(state.batches):
        return False
    batch = state.batches[index]
    return batch.first_offset <= offset and batch.state in COMPLETE_STATES


def _exhausted_below(state: ShareState, end: int) -> bytes:
    return exhausted.encode(exhausted.below(exhausted.decode(state.exhausted), end))


def _check_leader(stored: Stored | None, leader_epoch: int) -> Stored:
    """Return `stored`, or raise KafkaError if there is no state or a later leader has already used it."""
    if stored is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "the share partition is not initialized")
    if leader_epoch != UNSET and leader_epoch < stored.leader_epoch:
        raise KafkaError(ErrorCode.FENCED_LEADER_EPOCH, f"leader epoch {stored.leader_epoch} has begun")
    return stored


def _check_state_epoch(stored: Stored, state_epoch: int) -> None:
    if state_epoch != UNSET and state_epoch < stored.state.state_epoch:
        raise KafkaError(ErrorCode.FENCED_STATE_EPOCH, f"the state epoch is {stored.state.state_epoch}")


def _check_update(update: ShareState) -> None:
    if update.start_offset < UNSET or update.record_epoch < UNSET:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "the start offset or the record epoch is negative")
    if len(update.earlier_epochs) >= MAX_EPOCHS:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"the state has more than {MAX_EPOCHS} leader epochs")
    previous_last = -1
    for first, last, state, count in sorted(update.batches):
        is_ascending = previous_last < first <= last
        has_valid_count = 0 <= count <= _MAX_DELIVERY_COUNT
        if not (is_ascending and has_valid_count and state in _STORED_STATES):
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"the state batch {first}-{last} is invalid or overlaps another"
            )
        previous_last = last


def _count_complete(batches: Sequence[StateBatch]) -> int:
    sizes = [last - first + 1 for first, last, state, _ in batches if state in COMPLETE_STATES]
    return min(sum(sizes), _MAX_INT32)


def merge(
    stored: Sequence[StateBatch], update: Sequence[StateBatch], start_offset: int
) -> tuple[StateBatch, ...]:
    """Return the fewest sorted, disjoint batches that describe the offsets from `start_offset` on.

    `stored` is an earlier result. Where batches overlap, an offset gets the highest state and the highest delivery count.
    Unlike in Kafka, a higher delivery count does not reopen a record that was acknowledged or archived.
    """
    merged = list(stored)
    if update:
        # Only the stored batches that overlap or adjoin the update can change.
        low = bisect.bisect_left(merged, min(update).first_offset - 1, key=_LAST_OFFSET)
        high = bisect.bisect_right(merged, max(map(_LAST_OFFSET, update)) + 1, key=_FIRST_OFFSET)
        merged[low:high] = _combine([*merged[low:high], *update])
    # Drop the offsets below the start offset.
    first_kept = bisect.bisect_left(merged, start_offset, key=_LAST_OFFSET)
    del merged[:first_kept]
    if merged and merged[0].first_offset < start_offset:
        merged[0] = merged[0]._replace(first_offset=start_offset)
    return tuple(merged)


def _combine(batches: Iterable[StateBatch]) -> list[StateBatch]:
    """Return sorted, disjoint batches for batches that may overlap. A common part gets the higher state and count.

    The batches are placed from the lowest offset up. When a batch overlaps the previous one, whatever extends beyond
    their common part returns to the heap, because it may overlap further batches.
    """
    heap = sorted(batches)
    combined: list[StateBatch] = []
    while heap:
        first, last, state, count = heapq.heappop(heap)
        if not state and not count:
            continue  # the default of every offset
        if combined and combined[-1].last_offset >= first:
            # Split the overlapping batches into the part before, the common part, and the part after.
            other = combined.pop()
            if other.first_offset < first:
                combined.append(other._replace(last_offset=first - 1))
            if other.last_offset > last:
                heapq.heappush(heap, other._replace(first_offset=last + 1))
            elif last > other.last_offset:
                heapq.heappush(heap, StateBatch(other.last_offset + 1, last, state, count))
                last = other.last_offset
            state, count = max(state, other.state), max(count, other.delivery_count)
        if combined and combined[-1][1:] == (first - 1, state, count):
            # The previous batch adjoins this one and has the same state and count, so they become one.
            first = combined.pop().first_offset
        combined.append(StateBatch(first, last, state, count))
    return combined
