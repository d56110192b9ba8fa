"""Checks the small files of an open log, and writes damaged ones again from the log's state in memory.

A file of an earlier version is written again too, which gives it a checksum. It is not reported as damaged.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.log.checkpoints import encode_epochs, encode_partition_metadata
from strandline_broker.log.checksums import has_checksum, is_intact
from strandline_broker.log.names import (
    COMPACTION_HISTORY,
    LEADER_EPOCH_CHECKPOINT,
    LOG_START_CHECKPOINT,
    PARTITION_METADATA,
    SNAPSHOT_SUFFIX,
    TIER_HOLDS,
    TIER_LOG_START,
    file_name,
)
from strandline_broker.log.producers import CorruptSnapshot, decode

if TYPE_CHECKING:
    from concurrent.futures import Executor
    from uuid import UUID

    from strandline_broker.log.log import Log

logger = logging.getLogger(__name__)

_TEXT_FILES: Final = (
    PARTITION_METADATA,
    LEADER_EPOCH_CHECKPOINT,
    LOG_START_CHECKPOINT,
    TIER_LOG_START,
    TIER_HOLDS,
    COMPACTION_HISTORY,
)


async def check_small_files(log: Log, topic_id: UUID, executor: Executor) -> None:
    """Verify the text files and the producer snapshots of a log, and repair them. Raises OSError, KafkaError."""
    snapshots = {file_name(offset, SNAPSHOT_SUFFIX): offset for offset in log.snapshots}
    await log.wait_for_changes()  # a snapshot is not written atomically
    sync_round = log.sync_round
    found = await asyncio.get_running_loop().run_in_executor(
        executor, _find_unverified, log, [*_TEXT_FILES, *snapshots]
    )
    if log.failed or log.staged or log.sync_round != sync_round:
        return
    for name, is_damaged in found.items():
        if name not in snapshots:
            _rewrite(log, name, topic_id)
        elif not log.replace_snapshot(snapshots[name]):
            continue
        if is_damaged:
            log.watcher.repaired(log, f"the file {name}")


def _find_unverified(log: Log, names: list[str]) -> dict[str, bool]:
    """Return the files that match no checksum, and whether each is damaged or merely has none. Blocks."""
    found = {}
    for name in names:
        try:
            data = log.disk.read_bytes(f"{log.directory}/{name}")
            if name.endswith(SNAPSHOT_SUFFIX):
                decode(data)
            elif not is_intact(data) and data != encode_epochs(()):
                found[name] = has_checksum(data)
        except FileNotFoundError:
            pass
        except CorruptSnapshot:
            found[name] = True
    return found


def _rewrite(log: Log, name: str, topic_id: UUID) -> None:
    def warn(error: OSError) -> None:
        logger.warning("%s: cannot write %s again: %s", log.directory, name, error)

    if name == LEADER_EPOCH_CHECKPOINT:
        log.epochs.dirty = True
        log.sync_soon()
    elif name == COMPACTION_HISTORY:
        log.changes.add(log.compaction.store, failed=warn, background=True)
    elif name == PARTITION_METADATA:
        write = partial(log.disk.write_atomic, f"{log.directory}/{name}", encode_partition_metadata(topic_id))
        log.changes.add(write, failed=warn, background=True)
    elif name == TIER_LOG_START and log.tier is not None:
        log.changes.add(log.tier.store_again, failed=warn, background=True)
    elif name == TIER_HOLDS and log.tier is not None:
        log.changes.add(log.tier.store_holds, failed=warn, background=True)
    elif name == LOG_START_CHECKPOINT:
        log.store_start_again()
