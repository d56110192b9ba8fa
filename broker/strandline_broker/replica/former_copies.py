"""Decides when to delete a replica that was reassigned to other brokers, and records the deletion.

A reassignment removes this broker from a partition's replicas once the new replicas are in sync. The log that remains on
this broker's disk is a *former copy*. The replica manager deletes it only when the cluster state shows that no other
broker can need it:

    served ──removed from the replicas──▶ closed ──`may_delete`, confirmed──▶ recorded in `given-up.json` ──▶ deleted

The record, which has the leader epoch at the time of the deletion, protects against this sequence:

1. An administrator backs up the PartitionSet, which lists the partition's replicas and its ISR.
2. The partition moves to other brokers, and this broker deletes its log.
3. The backup is restored. It lists this broker as in sync, so this broker could be elected with an empty log.

While the record exists, the broker therefore treats a state that assigns the partition to it as follows. The ELR is the
list of replicas outside the ISR that may still be elected (KIP-966).

| the cluster state | this broker |
|---|---|
| has an older leader epoch than the record | ignores the partition |
| lists this broker in the ISR or ELR | follows but never leads; the leader finds the log too short and shrinks the ISR |
| lists this broker as any other replica | drops the record and starts a new replica |

`may_delete` has four conditions: the cluster state omits this broker, no move is in progress, all replicas are in sync,
and the epoch is not below the old log's.
"""

import logging
from typing import TYPE_CHECKING, Final
from uuid import UUID

import orjson

from strandline_broker.log.state.checksums import verified, with_checksum
from strandline_cluster.model import MALFORMED, NO_LEADER, PartitionState, ReplicaRef
from strandline_cluster.partitions.transitions import is_reassigning

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Mapping

    from strandline_broker.problems import PartitionId
    from strandline_broker.seams.disk import Disk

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
    """Return whether `state` gives a partition back to a broker that deleted its replica in `deleted_epoch`.

    That requires a state that is not older than the deletion, and that does not rely on the deleted records. The broker
    must therefore be in neither the ISR nor the ELR. The caller has checked that the state assigns the partition here.
    """
    return state.leader_epoch >= deleted_epoch and own not in state.isr and own not in state.elr


class FormerCopies:
    """The persistent record of the leader epoch in which each former replica on this volume was deleted."""

    def __init__(self, disk: Disk) -> None:
        """Load the records. A damaged file is logged and treated as empty. Raises DiskError."""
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
        """Return the partitions whose records are no longer needed, because this broker starts a new replica of them.

        `states` are partitions that are assigned to this broker. This method changes nothing; pass its result to `forget`.
        """
        if not self._epochs:
            return []
        return [
            key
            for key, state in states
            if key in self._epochs and is_new_replica(state, own, self._epochs[key])
        ]

    def note(self, given_up: Mapping[PartitionId, int], purged_ids: Container[UUID] = ()) -> bool:
        """Durably record replicas that are about to be deleted. Raises DiskError.

        `given_up` has the current leader epoch of each partition. The same write drops the records of the topics in
        `purged_ids`, which are permanently deleted. Returns False if the file would exceed `MAX_ENTRIES`. Nothing is
        recorded then, so the caller must keep the replicas.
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
    """Return the content of `GIVEN_UP_FILE`: JSON with the epochs by topic id and partition index, and a checksum."""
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
