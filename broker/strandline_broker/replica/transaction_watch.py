"""Detects hanging transactions so that they can be reported to administrators.

An open transaction holds back its partition's last stable offset. `read_committed` consumers wait there, and later records
are not uploaded, so a tiered log keeps all of them. Coordinators abort transactions after `transaction.max.timeout.ms` at
the latest. If a transaction stays open longer, its coordinator is unavailable or no longer knows it.

The age is measured from when this leader first saw the transaction, because clients choose the record timestamps.
"""

from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from strandline_broker.log.state.transactions import ALL_SETTLED

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock

WATCH_INTERVAL_S: Final = 30.0
"""How often the owner of a `TransactionWatch` calls `update`."""
GRACE_S: Final = 60.0
"""How long a transaction may exceed the maximum timeout before it is reported."""
MAX_REPORTED: Final = 100
"""The most hanging transactions that one broker reports. The oldest ones are kept."""


class HangingTransaction(NamedTuple):
    """The oldest open transaction of a partition that is led here."""

    topic: str
    topic_id: UUID
    partition: int
    producer_id: int
    first_offset: int
    high_watermark: int
    open_s: float
    """How long this leader has seen the transaction open."""
    is_mirrored: bool = False
    """Whether a mirror still copies the topic from another cluster, so that only that cluster can end the transaction."""

    @property
    def advice(self) -> str:
        """A description of the problem and its remedy."""
        if self.is_mirrored:
            remedy = (
                "A Mirror copies this topic, and has not copied the transaction's end. Check that the Mirror is running "
                "(strandline mirror status) and that the transaction has ended in the source cluster"
            )
        else:
            remedy = (
                "If its application has stopped, abort it: strandline transactions abort --server HOST:9092 "
                f"--topic {self.topic} --partition {self.partition} --start-offset {self.first_offset}"
            )
        return (
            f"the transaction of producer {self.producer_id} is open since offset {self.first_offset} of partition "
            f"{self.partition} and has exceeded transaction.max.timeout.ms. It blocks read_committed consumers, and newer "
            f"records are neither tiered nor deleted. {remedy}"
        )


class _Sighting(NamedTuple):
    """The oldest open transaction of a partition, and the monotonic time at which it was first seen."""

    first_offset: int
    seen_at: float


class TransactionWatch:
    """Tracks the age of open transactions. `hanging` lists the overdue ones, oldest first."""

    def __init__(self, clock: Clock, max_timeout_ms: int) -> None:
        self._clock = clock
        self._hanging_after_s = max_timeout_ms / 1000 + GRACE_S
        self._sightings: dict[tuple[bytes, int], _Sighting] = {}  # by topic id and partition
        self.hanging: tuple[HangingTransaction, ...] = ()

    def update(self, partitions: Iterable[Partition]) -> None:
        """Replace `hanging` with the overdue transactions of those `partitions` that this broker leads.

        Only the oldest open transaction of each partition is tracked, because that one holds back the last stable
        offset. Its age counts from the first call that saw it as the oldest.
        """
        now = self._clock.monotonic()
        # Start with an empty dictionary, so that ended transactions and partitions with another leader are forgotten.
        former_sightings, self._sightings = self._sightings, {}
        hanging = []
        for partition in partitions:
            if not partition.is_leader or partition.log.first_unstable_offset == ALL_SETTLED:
                continue
            entry = partition.log.producers.oldest_open_transaction
            if entry is None:
                continue
            key = (partition.topic_id, partition.index)
            sighting = former_sightings.get(key)
            if sighting is None or sighting.first_offset != entry.txn_first_offset:
                sighting = _Sighting(entry.txn_first_offset, now)
            self._sightings[key] = sighting
            open_s = now - sighting.seen_at
            if open_s > self._hanging_after_s:
                hanging.append(
                    HangingTransaction(
                        topic=partition.topic,
                        topic_id=UUID(bytes=partition.topic_id),
                        partition=partition.index,
                        producer_id=entry.producer_id,
                        first_offset=entry.txn_first_offset,
                        high_watermark=partition.high_watermark,
                        open_s=open_s,
                        is_mirrored=partition.log.config.is_following,
                    )
                )
        hanging.sort(key=lambda transaction: -transaction.open_s)
        self.hanging = tuple(hanging[:MAX_REPORTED])
