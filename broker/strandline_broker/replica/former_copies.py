"""Decides when to delete a replica that was reassigned to other brokers, and records the deletion.

A reassignment removes a replica once its successors are in sync. The log stays on disk until the cluster state shows that
it is no longer needed:

    served ──removed from the replicas──▶ closed ──`may_delete`──▶ recorded in `given-up.json` ──▶ deleted

The record protects against a PartitionSet that is restored from a backup. Such a state may list this broker as in sync
with its current log generation, and the broker could then be elected with an empty log. While the record exists:

| the cluster state | this broker |
|---|---|
| has an older leader epoch than the record | ignores the partition |
| lists this broker in the ISR or ELR | follows but never leads; the leader finds the log too short and shrinks the ISR |
| lists this broker as any other replica | drops the record and starts a new replica |
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final
from uuid import UUID

import orjson

from strandline_broker.log.checksums import verified, with_checksum
from strandline_cluster.model import MALFORMED, NO_LEADER
from strandline_cluster.transitions import is_reassigning

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Mapping

    from strandline_broker.problems import PartitionId
    from strandline_broker.seams.disk import Disk
    from strandline_cluster.model import PartitionState, ReplicaRef

logger = logging.getLogger(__name__)
GIVEN_UP_FILE: Final = "given-up.json"
VERSION: Final = 1
MAX_ENTRIES: Final = 20_000
"""Maximum number of recorded partitions (about 200 KB). Beyond it, former replicas stay on disk."""


def may_delete(state: PartitionState, broker_id: int, log_epoch: int) -> bool:
    """Return whether a broker may delete its former replica, whose last leader epoch is `log_epoch`.

    Other brokers must have all records, so the partition must be stable without this broker and fully in sync. A state
    with an older epoch than the log is not trusted, because the log may have records that the other replicas lack.
    """
    return (
        broker_id not in state.replicas
        and not is_reassigning(state)
        and not state.recovering
        and state.leader != NO_LEADER
        and set(state.isr_ids) == set(state.replicas)
        and state.leader_epoch >= log_epoch
    )


def is_new_replica(state: PartitionState, own: ReplicaRef, deleted_epoch: int) -> bool:
    """Return whether a broker that deleted its replica in that epoch is now a new replica, outside the ISR and ELR."""
    return state.leader_epoch >= deleted_epoch and own not in state.isr and own not in state.elr


class FormerCopies:
    """The persistent record of the leader epoch in which each former replica on this volume was deleted."""

    def __init__(self, disk: Disk) -> None:
        """Load the records. Raises DiskError."""
        self._disk = disk
        self._is_full = False  # so that a full file is logged only once
        self._epochs: dict[PartitionId, int] = {}
        try:
            self._epochs = decode(disk.read_bytes(GIVEN_UP_FILE))
        except FileNotFoundError:
            pass
        except ValueError as error:
            logger.error(
                "%s; a PartitionSet from an old backup may rely on replicas that were deleted", error
            )

    def __contains__(self, key: PartitionId) -> bool:
        return key in self._epochs

    def __len__(self) -> int:
        return len(self._epochs)

    def is_older(self, key: PartitionId, state: PartitionState) -> bool:
        """Return whether `state` predates the deletion of this partition's replica."""
        deleted_epoch = self._epochs.get(key)
        return deleted_epoch is not None and state.leader_epoch < deleted_epoch

    def ended(
        self, states: Iterable[tuple[PartitionId, PartitionState]], own: ReplicaRef
    ) -> list[PartitionId]:
        """Return the recorded partitions in `states` for which this broker starts a new replica."""
        if not self._epochs:
            return []
        return [
            key
            for key, state in states
            if key in self._epochs and is_new_replica(state, own, self._epochs[key])
        ]

    def note(self, given_up: Mapping[PartitionId, int], purged_ids: Container[UUID] = ()) -> bool:
        """Record replicas before they are deleted, and drop the records of purged topics.

        Returns False if the file is full. Raises DiskError.
        """
        epochs = {key: epoch for key, epoch in self._epochs.items() if key[0] not in purged_ids}
        epochs.update(given_up)
        if len(epochs) > MAX_ENTRIES:
            if not self._is_full:
                logger.error(
                    "former replicas are no longer deleted, because %s is full (%d entries)",
                    GIVEN_UP_FILE,
                    len(self),
                )
            self._is_full = True
            return False
        self._save(epochs)
        return True

    def forget(self, keys: Iterable[PartitionId]) -> None:
        """Drop the records of partitions before their new replicas start. Raises DiskError."""
        dropped = self._epochs.keys() & set(keys)
        if dropped:
            self._save({key: epoch for key, epoch in self._epochs.items() if key not in dropped})

    def _save(self, epochs: dict[PartitionId, int]) -> None:
        self._disk.write_atomic(GIVEN_UP_FILE, encode(epochs))
        self._epochs = epochs
        self._is_full = False


def encode(epochs: Mapping[PartitionId, int]) -> bytes:
    """Return the content of the file."""
    topics: dict[str, dict[str, int]] = {}
    for (topic_id, index), epoch in epochs.items():
        topics.setdefault(str(topic_id), {})[str(index)] = epoch
    return with_checksum(orjson.dumps({"version": VERSION, "topics": topics}))


def decode(data: bytes) -> dict[PartitionId, int]:
    """Return the epochs by partition. Raises ValueError when the file cannot be read."""
    try:
        saved = orjson.loads(verified(data))
        if saved["version"] != VERSION:
            raise ValueError(f"it has version {saved['version']}, but this broker supports {VERSION}")
        epochs = {}
        for topic_id, partitions in saved["topics"].items():
            for index, epoch in partitions.items():
                epochs[UUID(topic_id), int(index)] = int(epoch)
    except MALFORMED as error:
        raise ValueError(f"{GIVEN_UP_FILE} cannot be read: {error!r}") from error
    return epochs
