"""Keeps the batches of a producer in order until the partition knows the producer.

A partition accepts any sequence from an unknown producer, because the producer may have expired (`log.producers`). Suppose
that a new producer has two batches in flight, and that the first is rejected: it is too large, its topic is missing, or
the ISR is too small. If the second were stored, every retry of the first would be out of order, and its records lost.

`FirstBatches` therefore remembers the lowest sequence that an unknown producer has sent, and lets higher ones wait for it.
A producer retries its batches in order. If it repeats only a later batch for `SKIP_AFTER_MS`, it has given up the lowest.

The table belongs to the broker, because the partition may not exist yet. An entry goes when its producer's batch is stored.
"""

from collections import OrderedDict
from dataclasses import dataclass
from typing import Final, NamedTuple

from strandline_broker.limits import note_reached
from strandline_broker.log.producers import SKIP_AFTER_MS
from strandline_protocol.errors import ErrorCode, KafkaError

MAX_PRODUCERS: Final = 10_000
"""The most entries. Beyond that, the longest idle entry is forgotten."""
_MAX_IDLE_MS: Final = 15 * 60_000
"""An entry that is idle for this long is forgotten. The longest throttle between two requests is shorter."""


class PartitionProducer(NamedTuple):
    """A producer of one partition."""

    topic_hash: int
    """The hash of the name or id by which requests name the topic. An unknown topic's name can be very long."""
    partition: int
    producer_id: int


class EarlierBatchPendingError(KafkaError):
    """A batch must wait for an earlier one. Producers retry this code without changing their sequences."""

    def __init__(self, lowest_sequence: int) -> None:
        message = f"retry the batch with sequence {lowest_sequence} first, which was not stored"
        super().__init__(ErrorCode.NOT_LEADER_OR_FOLLOWER, message)


@dataclass(slots=True)
class _Waiting:
    """The lowest batch that has had to wait since the first batch last arrived."""

    sequence: int
    since_ms: int
    last_seen_ms: int


@dataclass(slots=True)
class _FirstBatch:
    """The batch that a producer must store first."""

    epoch: int
    sequence: int
    last_used_ms: int
    waiting: _Waiting | None = None

    def admit(self, sequence: int, now_ms: int) -> bool:
        """Record the arrival of a batch of this epoch, and return whether it is now the first batch."""
        self.last_used_ms = now_ms
        if sequence <= self.sequence or self._wait(sequence, now_ms) >= SKIP_AFTER_MS:
            self.sequence, self.waiting = sequence, None
        return sequence == self.sequence

    def _wait(self, sequence: int, now_ms: int) -> int:
        """Record a later batch, and return for how many milliseconds it has been the producer's lowest."""
        waiting = self.waiting
        if waiting is not None and sequence == waiting.sequence:
            waiting.last_seen_ms = now_ms
            return now_ms - waiting.since_ms
        if waiting is None or sequence < waiting.sequence or now_ms - waiting.last_seen_ms >= SKIP_AFTER_MS:
            self.waiting = _Waiting(sequence, since_ms=now_ms, last_seen_ms=now_ms)
        return 0


class FirstBatches:
    """The unknown producers that have sent a batch which is not stored."""

    def __init__(self) -> None:
        self._entries: OrderedDict[PartitionProducer, _FirstBatch] = OrderedDict()  # the longest idle first

    def __len__(self) -> int:
        return len(self._entries)

    def admit(
        self, producer: PartitionProducer, epoch: int, sequence: int, now_ms: int
    ) -> EarlierBatchPendingError | None:
        """Record a batch of an unknown producer. Return an error if it must wait. `now_ms` is on the monotonic clock."""
        self._forget_idle(now_ms)
        first = self._entries.get(producer)
        if first is None or epoch > first.epoch:
            first = self._entries[producer] = _FirstBatch(epoch, sequence, now_ms)
        elif epoch < first.epoch:
            return None  # a late batch, whose sequence cannot be compared
        self._entries.move_to_end(producer)
        if len(self._entries) > MAX_PRODUCERS:
            note_reached("first_batches", "too many new producers have a first batch that was rejected")
            self._entries.popitem(last=False)
        return None if first.admit(sequence, now_ms) else EarlierBatchPendingError(first.sequence)

    def forget(self, producer: PartitionProducer) -> None:
        """Stop ordering a producer's batches, because its partition now does."""
        self._entries.pop(producer, None)

    def _forget_idle(self, now_ms: int) -> None:
        while self._entries and now_ms - next(iter(self._entries.values())).last_used_ms >= _MAX_IDLE_MS:
            self._entries.popitem(last=False)
