"""Reads the start offsets of a log. A start offset that is too high deletes records, so none is used unchecked.

A file with a checksum is trusted. A file of an earlier version is compared with the other files that repeat its offset. If
a file is damaged or contradicted, the offset errs low: deleted records may reappear until the leader or the manifest
raises the offset again, but no record is lost.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from strandline_broker.log.checkpoints import CorruptCheckpoint, read_epochs, read_single_offset
from strandline_broker.log.checksums import has_checksum
from strandline_broker.log.names import (
    LEADER_EPOCH_CHECKPOINT,
    LOG_START_CHECKPOINT,
    TIER_LOG_START,
    split_name,
)
from strandline_broker.log.tier import LogTier

if TYPE_CHECKING:
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)


def read_local_start(disk: Disk, directory: str, checkpointed: int, *, clean: bool) -> int | None:
    """Return the offset in `log-start-offset`, or None if it is missing or unreliable. Raises DiskError.

    `checkpointed` is the offset in the broker's shared checkpoint, which may lag unless the last stop was `clean`.
    """
    path = f"{directory}/{LOG_START_CHECKPOINT}"
    try:
        offset = read_single_offset(disk, path)
    except CorruptCheckpoint as error:
        logger.warning("ignoring a corrupt log start checkpoint: %s", error)
        return None
    if offset is None or offset <= checkpointed or has_checksum(disk.read_bytes(path)):
        return offset
    is_segment_start = any(split_name(name)[0] == offset for name in disk.listdir(directory))
    if is_segment_start or offset == _first_epoch_start(disk, directory):
        return offset
    if clean or _differ_in_one_bit(offset, checkpointed):
        logger.warning("ignoring %s, because no other file confirms the offset %d", path, offset)
        return None
    return offset


def read_tier(disk: Disk, directory: str, local_start: int) -> LogTier | None:
    """Return the tiering state of a partition, or None if it is not tiered. Raises DiskError."""
    tier = _read_tier_start(disk, directory, local_start)
    if tier is not None:
        tier.load_holds(local_start)
    return tier


def _read_tier_start(disk: Disk, directory: str, local_start: int) -> LogTier | None:
    path = f"{directory}/{TIER_LOG_START}"
    try:
        offset = read_single_offset(disk, path)
    except CorruptCheckpoint as error:
        logger.error("%s; the log start will come from the leader or the manifest", error)
        return LogTier(disk, directory, 0, is_stored=False)
    if offset is None:
        return None
    if offset and not has_checksum(disk.read_bytes(path)):
        # The leader epochs are truncated to this offset, and the local log never begins below it.
        epoch_start = _first_epoch_start(disk, directory)
        confirmed = min(offset, epoch_start if epoch_start is not None else local_start)
        if confirmed < offset:
            logger.info("%s: using the offset %d, because no other file confirms %d", path, confirmed, offset)
            return LogTier(disk, directory, confirmed, is_stored=False)
    return LogTier(disk, directory, offset, is_stored=True)


def _first_epoch_start(disk: Disk, directory: str) -> int | None:
    try:
        epochs = read_epochs(disk, f"{directory}/{LEADER_EPOCH_CHECKPOINT}")
    except (FileNotFoundError, CorruptCheckpoint):
        return None
    return epochs[0][1] if epochs else None


def _differ_in_one_bit(first: int, second: int) -> bool:
    return (int.from_bytes(b"%d" % first) ^ int.from_bytes(b"%d" % second)).bit_count() == 1
