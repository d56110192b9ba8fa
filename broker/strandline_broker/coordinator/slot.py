"""Binds a shard to an internal topic partition that this broker leads, and tracks the shard's pending appends.

A shard's state is valid only while this broker leads its partition without interruption, because another leader may append
records. `runtime.CoordinatorRuntime` therefore creates a new `Slot`, with an empty shard, for each leader epoch. A
`PendingBatch` holds the responses that must wait until a batch of the shard is replicated.
"""

from collections import deque
from enum import Enum
from typing import TYPE_CHECKING
from uuid import UUID

from strandline_broker.machine import Body, StateMachine, Ticket
from strandline_protocol.errors import ErrorCode
from strandline_protocol.produce import ProduceResult

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.problems import PartitionId
    from strandline_broker.replica.partition import Partition


class Phase(Enum):
    """How far a slot is from serving requests.

    A slot is LOADING while its shard is rebuilt from the log, and then ACTIVE. If the load fails, the slot is FAILED until
    a new slot replaces it for another attempt. A slot in any phase becomes CLOSED when it is unloaded, and stays so.
    """

    LOADING = "loading"
    ACTIVE = "active"
    FAILED = "failed"
    CLOSED = "closed"


class LoadWait(Enum):
    """What a loading slot waits for, in this order."""

    REPLAY = "replay"
    ALIGNMENT = "alignment"
    REPLICATION = "replication"


class Slot[M: StateMachine]:
    """A shard that is bound to one partition and leader epoch, and never acts in another epoch."""

    __slots__ = (
        "appends",
        "broken",
        "epoch",
        "load_wait",
        "machine",
        "partition",
        "phase",
        "rejected_requests",
        "retry_at",
        "retry_delay_s",
        "started_at",
    )

    def __init__(self, partition: Partition, machine: M, started_at: float = 0.0) -> None:
        self.partition = partition
        self.epoch = partition.leader_epoch
        self.machine = machine
        self.phase = Phase.LOADING
        self.started_at = started_at
        """The loop time at which the load began."""
        self.load_wait = LoadWait.REPLAY
        """What the slot waits for while it is LOADING."""
        self.rejected_requests = 0
        """The requests that have found the slot LOADING. A slot with more of them is loaded earlier."""
        self.appends: deque[PendingBatch[M]] = deque()
        """The batches whose outcome the shard has not received yet, in log order."""
        self.broken = False
        """True if the log failed, so the shard may hold state that the log lacks."""
        self.retry_at = 0.0
        """The loop time at which a failed load is retried."""
        self.retry_delay_s = 0.0
        """The delay after the partition's last failed load, which the slot of the retry inherits."""

    def is_retry_due(self, now_s: float) -> bool:
        """Whether the load has failed and its delay has passed."""
        return self.phase is Phase.FAILED and now_s >= self.retry_at

    @property
    def partition_id(self) -> PartitionId:
        """The topic id and the index of the partition."""
        return UUID(bytes=self.partition.topic_id), self.partition.index

    @property
    def leading(self) -> bool:
        """Whether this broker still leads the partition in the slot's epoch."""
        partition = self.partition
        return partition.is_leader and partition.leader_epoch == self.epoch

    @property
    def settled_through(self) -> int:
        """The offset below which an active slot's state machine has applied every committed record."""
        stable = self.partition.last_stable_offset
        return min(self.appends[0].base_offset, stable) if self.appends else stable


class PendingBatch[M: StateMachine]:
    """An uncommitted batch of a shard, and the `replica.partition.AppendWaiter` of that batch."""

    __slots__ = (
        "_on_settled",
        "acks",
        "base_offset",
        "committed",
        "deadline",
        "error",
        "settled",
        "slot",
        "token",
        "waits_below_min_isr",
    )

    def __init__(
        self,
        slot: Slot[M],
        base_offset: int,
        token: object,
        committed: list[tuple[Ticket, Body]],
        deadline: float,
        on_settled: Callable[[], None],
    ) -> None:
        # The partition reads these two fields. As for a producer with acks=all, the batch waits for all in-sync
        # replicas.
        self.acks = -1
        self.waits_below_min_isr = True
        self.slot = slot
        self.base_offset = base_offset
        self.token = token
        """The shard's `Effects.token`, or the `Marker` if the batch is a transaction marker."""
        self.committed = committed
        """The responses to send when the batch is committed."""
        self.deadline = deadline
        """The loop time at which the waiting requests fail."""
        self.settled = False
        """Whether the outcome is known. It is then in `error`."""
        self.error = ErrorCode.NONE
        self._on_settled = on_settled

    def partition_done(self, row: ProduceResult) -> None:
        """Record the outcome.

        It is handled in a later loop iteration, because the partition is in the middle of a change.
        """
        self.error = ErrorCode(row.error_code)
        self.settled = True
        if row.error_code and self.slot.partition.log.failed:
            self.slot.broken = True
        self._on_settled()
