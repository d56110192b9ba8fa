"""The progress of a share group as it is stored, and the interface through which brokers read and change it.

A share group hands out single records, so one committed offset cannot describe its progress. It needs a state for each
share partition. For example:

    start offset 100           the group is done with all records below 100
    100-104 AVAILABLE, 1       delivered once and released, so they will be delivered again
    105-109 ACKNOWLEDGED, 1    done, but the start offset cannot pass 100-104 yet

Three parties use this state. The *share coordinator* stores it in the topic `__share_group_state`. The group coordinator
initializes and deletes it. The partition's leader reads it once, and then updates it as consumers acknowledge records.
The last two reach the share coordinator through a `ShareStateStore`.

Source: Apache Kafka 4.2, `Persister`, `PersisterStateBatch`, `RecordState`.
"""

from collections.abc import Awaitable, Sequence
from enum import IntEnum
from typing import Final, NamedTuple, Protocol
from uuid import UUID

from strandline_broker.share.exhausted import Span

UNSET: Final = -1
"""An offset, epoch or count that is not known. The leader resolves an unset start offset with `share.auto.offset.reset`."""

EpochStart = tuple[int, int]
"""A leader epoch and its first offset."""


class SharePartitionKey(NamedTuple):
    """The identity of a share partition."""

    group_id: str
    topic_id: UUID
    partition: int


class DeliveryState(IntEnum):
    """The state of a record, with Kafka's numbers. ACQUIRED is never stored."""

    AVAILABLE = 0
    ACQUIRED = 1
    ACKNOWLEDGED = 2
    ARCHIVING = 3
    """The record is never delivered again, but its dead letter may not be written yet. Since format 7."""
    ARCHIVED = 4
    """The record is never delivered again, although no consumer accepted it: it failed, or is not for consumers."""


COMPLETE_STATES: Final = frozenset({DeliveryState.ACKNOWLEDGED, DeliveryState.ARCHIVED})
"""The states that the start offset may pass."""


class StateBatch(NamedTuple):
    """A range of offsets that have the same state and delivery count. `last_offset` is inclusive."""

    first_offset: int
    last_offset: int
    state: DeliveryState
    delivery_count: int


class ShareState(NamedTuple):
    """The stored state of a share partition. An update has the same form, with only the batches that have changed."""

    state_epoch: int
    """Rises whenever the group coordinator initializes the state again."""
    start_offset: int
    """The group is done with all records below this offset."""
    record_epoch: int
    """The leader epoch of the highest record that the state describes.

    A new leader compares this epoch and `earlier_epochs` with its log, to detect a truncation (`share.lineage`).
    """
    delivery_complete_count: int
    """The number of acknowledged and archived offsets from `start_offset` on."""
    batches: Sequence[StateBatch]
    """Sorted and disjoint. An offset that is in no batch is available, with a delivery count of 0."""
    generation: int = UNSET
    """A random number that changes whenever the progress is discarded, for example by a reset of the group's offsets.

    An update repeats the generation that its leader read, so that the coordinator can reject an update of discarded
    progress. `state_epoch` cannot do that, because it starts again when a group is recreated or restored.
    """
    record_epoch_start: int = UNSET
    """The first offset of `record_epoch`. If this is UNSET, `record_epoch` is only an upper limit, or is UNSET too."""
    earlier_epochs: Sequence[EpochStart] = ()
    """The last leader epochs before `record_epoch`, oldest first."""
    exhausted: bytes = b""
    """The encoded list of dropped records (`share.exhausted`). An update has only those that it archives."""
    log_start_offset: int = UNSET
    """Only in an update with `exhausted`: the partition's log start, below which the list needs no detail."""

    @property
    def epochs(self) -> tuple[EpochStart, ...]:
        """The last epochs of the described records. Empty if their start offsets are unknown."""
        if self.record_epoch_start == UNSET:
            return ()
        return (*self.earlier_epochs, (self.record_epoch, self.record_epoch_start))


class ShareSummary(NamedTuple):
    """The stored state without its batches. `leader_epoch` is the epoch of the last leader that read or wrote it."""

    state_epoch: int
    leader_epoch: int
    start_offset: int
    delivery_complete_count: int
    generation: int = UNSET
    exhausted: bytes = b""


class ShareStateStore(Protocol):
    """Sends requests to the share coordinator of a key, which may be this broker.

    A call starts immediately and returns an asyncio future. Concurrent calls for one coordinator share requests. A change
    completes when it is committed, and a result reflects every change that completed before the call. Every call retries
    while the coordinator moves or loads, and finishes within a few seconds. It fails with a KafkaError. After
    COORDINATOR_NOT_AVAILABLE the outcome of a change is unknown, and it may still take effect later.
    """

    def initialize(
        self, key: SharePartitionKey, state_epoch: int, start_offset: int, record_epoch: int = UNSET
    ) -> Awaitable[None]:
        """Replace the state with an empty one. With an UNSET `start_offset`, existing progress is kept.

        `record_epoch` is the partition's current leader epoch. Records of later epochs are delivered even if a truncation
        gives them offsets below `start_offset`.

        Raises FENCED_STATE_EPOCH if a later call has overtaken this one, and UNKNOWN_TOPIC_OR_PARTITION for a purged topic.
        """
        ...

    def read(self, key: SharePartitionKey, leader_epoch: int) -> Awaitable[ShareState]:
        """Return the state, and fence the writes of earlier leader epochs.

        Raises FENCED_LEADER_EPOCH, or UNKNOWN_TOPIC_OR_PARTITION if the state is not initialized.
        """
        ...

    def write(
        self, key: SharePartitionKey, leader_epoch: int, update: ShareState, *, replace: bool = False
    ) -> Awaitable[None]:
        """Merge an update into the state. The caller keeps at most one write per key in flight.

        A merge never lowers the start offset or a delivery count, and never reopens an acknowledged or archived record,
        so a late or repeated write is harmless. With `replace`, the update becomes the whole state, which may move the
        start offset back. Raises FENCED_LEADER_EPOCH, FENCED_STATE_EPOCH, or UNKNOWN_TOPIC_OR_PARTITION as `read` does.
        """
        ...

    def remove_exhausted(self, key: SharePartitionKey, spans: Sequence[Span]) -> Awaitable[None]:
        """Remove offsets from the list of exhausted records. Raises UNKNOWN_TOPIC_OR_PARTITION as `read` does."""
        ...

    def summarize(self, key: SharePartitionKey) -> Awaitable[ShareSummary | None]:
        """Return a summary of the committed state, or None if the state is not initialized."""
        ...

    def delete(self, key: SharePartitionKey) -> Awaitable[None]:
        """Delete the state, if there is any."""
        ...
