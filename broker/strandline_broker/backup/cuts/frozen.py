"""Freezes a broker's partitions for one attempt, and notes where each ends (docs/design/backup.md#restore-points).

A partition's *cut* is its log end offset and its open transactions at the moment of a restore point or tail. Before the
cut, the partition is *frozen*: producers continue, but retention and compaction remove nothing that the attempt may need.
Subclasses bring the records below the cuts to the bucket, and unfreeze each partition as soon as they are done with it.
"""

from typing import TYPE_CHECKING

from strandline_broker.replica.partition import Alignment, Partition
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.point_cut import Cut, OpenTransaction
from strandline_tiered.formats.uncovered import Uncovered

if TYPE_CHECKING:
    from strandline_broker.tiering.archiver import Archiver
    from strandline_broker.tiering.bucket import Tiering
    from strandline_tiered.formats.restore_point import PartitionId

MAX_BLOCKED_DELETION_S = 15.0
"""A DeleteRecords request that has waited this long for a blocked upload is reported to the writer.

It is above the transaction timeout of Kafka Streams (10 s), and below the request timeout of admin clients (20 to 60 s).
"""
AWAITS_REPAIR = "the open transactions are unknown until damaged records are repaired"


class FrozenPartitions:
    """The partitions of one broker in one attempt. Those of which it gets no consistent state are in `uncovered`."""

    def __init__(self, tiering: Tiering) -> None:
        self._tiering = tiering
        self._frozen: dict[PartitionId, Archiver] = {}
        self._cuts: dict[PartitionId, Cut] = {}
        self.uncovered: dict[PartitionId, str] = {}
        self.ends: dict[PartitionId, LogEnd] = {}
        """Where the next tail starts in each partition that is done."""

    def freeze(self, key: PartitionId, leader_epoch: int) -> None:
        """Freeze a partition, or leave it uncovered unless this broker serves it in `leader_epoch`."""
        archiver = self._tiering.archiver(key)
        if archiver is None or archiver.leader_epoch != leader_epoch or not self._is_serving(key, archiver):
            self.uncovered[key] = Uncovered.NOT_SERVING
            return
        partition = archiver.partition
        if partition.log.replay_gaps:
            self.uncovered[key] = AWAITS_REPAIR
            return
        assert partition.tier is not None, "only tiered partitions are archived"
        partition.tier.freeze(self, partition.last_stable_offset)
        self._frozen[key] = archiver

    def _is_serving(self, key: PartitionId, archiver: Archiver) -> bool:
        partition = archiver.partition
        return (
            self._tiering.archiver(key) is archiver
            and archiver.belongs_to(partition)
            and partition.alignment is not Alignment.LOG
            and not partition.log.failed
        )

    def cut(self) -> None:
        """Note where each partition ends. Commits are held meanwhile, so this touches neither the disk nor the bucket."""
        for key, archiver in list(self._frozen.items()):
            if archiver.partition.log.replay_gaps:
                self._leave_uncovered(key, AWAITS_REPAIR)
            else:
                self._cuts[key] = _cut_of(archiver.partition)

    def _leave_uncovered(self, key: PartitionId, reason: str) -> None:
        self.uncovered[key] = reason
        self._unfreeze(key)

    def _unfreeze(self, key: PartitionId) -> None:
        tier = self._frozen.pop(key).partition.tier
        assert tier is not None, "only tiered partitions are archived"
        tier.unfreeze(self)

    def close(self) -> None:
        """Unfreeze the remaining partitions. No other method may run afterwards."""
        for key in list(self._frozen):
            self._unfreeze(key)


def _cut_of(partition: Partition) -> Cut:
    """Return the cut at the log end, because a new leader's high watermark may lag behind acknowledged records."""
    log = partition.log
    assert not log.staged, "batches are staged and written in one iteration of the event loop"
    transactions = [
        OpenTransaction(producer.producer_id, producer.epoch, producer.txn_first_offset)
        for producer in log.producers.open_transactions()
    ]
    return Cut(log.end_offset, None, tuple(transactions))


def log_start_of(archiver: Archiver) -> int:
    """Return a partition's log start offset. The manifest has a new one before the log does."""
    manifest = archiver.state.published
    return max(archiver.partition.log_start_offset, manifest.log_start if manifest else 0)


def end_at(partition: Partition, cut: Cut, log_start: int) -> LogEnd:
    """Describe the end of the records below a cut."""
    offset = cut.end_offset
    if log_start >= offset:
        return LogEnd(offset, NO_EPOCH, offset, cut.open_transactions)
    return LogEnd(offset, partition.log.epochs.epoch_of(offset - 1), log_start, cut.open_transactions)
