"""Detects hanging transactions so that they can be reported to administrators.

An open transaction holds back its partition's last stable offset. `read_committed` consumers wait there, and later records
are not uploaded, so a tiered log keeps all of them. Coordinators abort transactions after `transaction.max.timeout.ms` at
the latest. If a transaction stays open longer, its coordinator is unavailable or no longer knows it.

The age is measured from when this leader first saw the transaction, because clients choose the record timestamps.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from strandline_broker.log.transactions import ALL_SETTLED

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock

WATCH_INTERVAL_S: Final = 30.0
GRACE_S: Final = 60.0
"""How long a transaction may exceed the maximum timeout before it is reported."""
MAX_REPORTED: Final = 100


class HangingTransaction(NamedTuple):
    """The oldest open transaction of a partition that is led here."""

    topic: str
    topic_id: UUID
    partition: int
    producer_id: int
    first_offset: int
    high_watermark: int
    open_s: float
    is_mirrored: bool = False
    """Whether the topic is following, so that only the source can end the transaction."""

    @property
    def advice(self) -> str:
        """A description of the problem and its remedy."""
        remedy = (
            "A Mirror copies this topic, and has not copied the transaction's end. Check that the Mirror is running "
            "(strandline mirror status) and that the transaction has ended in the source cluster"
            if self.is_mirrored
            else f"If its application has stopped, abort it: strandline transactions abort --server HOST:9092 "
            f"--topic {self.topic} --partition {self.partition} --start-offset {self.first_offset}"
        )
        return (
            f"the transaction of producer {self.producer_id} is open since offset {self.first_offset} of partition "
            f"{self.partition} and has exceeded transaction.max.timeout.ms. It blocks read_committed consumers, and newer "
            f"records are neither tiered nor deleted. {remedy}"
        )


class TransactionWatch:
    """Tracks the age of open transactions. `hanging` lists the overdue ones, oldest first."""

    def __init__(self, clock: Clock, max_timeout_ms: int) -> None:
        self._clock = clock
        self._after_s = max_timeout_ms / 1000 + GRACE_S
        # By partition: the first offset of the oldest open transaction, and when it was first seen.
        self._since: dict[tuple[bytes, int], tuple[int, float]] = {}
        self.hanging: tuple[HangingTransaction, ...] = ()

    def update(self, partitions: Iterable[Partition]) -> None:
        """Update `hanging` from the currently open transactions."""
        now = self._clock.monotonic()
        former, self._since = self._since, {}
        hanging = []
        for partition in partitions:
            if not partition.is_leader or partition.log.first_unstable_offset == ALL_SETTLED:
                continue
            entry = partition.log.producers.oldest_open_transaction
            if entry is None:
                continue
            key, first = (partition.topic_id, partition.index), entry.txn_first_offset
            known = former.get(key)
            since = known[1] if known is not None and known[0] == first else now
            self._since[key] = first, since
            if now - since > self._after_s:
                hanging.append(
                    HangingTransaction(
                        partition.topic,
                        UUID(bytes=partition.topic_id),
                        partition.index,
                        entry.producer_id,
                        first,
                        partition.high_watermark,
                        now - since,
                        partition.log.config.is_following,
                    )
                )
        hanging.sort(key=lambda transaction: -transaction.open_s)
        self.hanging = tuple(hanging[:MAX_REPORTED])
