"""Finds and repairs damage in the small files and the producer snapshots of an open log.

The *small files* are the checkpoints next to a log's segments (`small_files.py`). The broker depends on them when it
opens the log, so damage could stay unnoticed until a restart, when the correct values are gone. The scrub therefore calls
`check_small_files` while the log still has those values in memory.

A thread reads each file while the log stays in use. If the log wrote to its files during the read, a difference would
prove nothing, so the result is discarded.

A file is repaired if it is damaged, missing, or valid but old. A file that an earlier version did not write, or wrote
without a checksum, is written too, but is not reported as damaged.
"""

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from strandline_broker.log.names import SNAPSHOT_SUFFIX, file_name
from strandline_broker.log.producers import CorruptSnapshot, decode, snapshot_path
from strandline_broker.log.state.small_files import (
    ABORT_COUNTS,
    COMPACTION,
    EPOCHS,
    GUARDED_RANGES,
    LOCAL_START,
    SMALL_FILES,
    TIER_START,
    TIMES,
    TOPIC_ID,
    FileState,
    Reading,
    SmallFile,
)

if TYPE_CHECKING:
    from collections.abc import Callable
    from concurrent.futures import Executor
    from uuid import UUID

    from strandline_broker.log.log import Log

logger = logging.getLogger(__name__)

_ATTEMPTS: Final = 5
"""The most reads of one file in a scrub. If the log disturbs all of them, the file is left to the next scrub."""


class _Expected(NamedTuple):
    """What an open log knows about one of its files."""

    value: object
    """The value that the file must have, or None if that is unknown."""
    is_needed: bool
    """Whether the file must be written if its value is unknown."""
    rewrite: Callable[[], object]
    """Schedules a write of the file from the log's state in memory."""


async def check_small_files(log: Log, topic_id: UUID, executor: Executor) -> None:
    """Verify the small files and the producer snapshots of a log, and repair them. Raises OSError, KafkaError."""
    for file in SMALL_FILES:
        await _check_file(log, file, topic_id, executor)
    await _check_snapshots(log, executor)


async def _check_file(log: Log, file: SmallFile[Any], topic_id: UUID, executor: Executor) -> None:
    """Read one file and repair it. The read is repeated if the log may have written the file meanwhile."""
    for _ in range(_ATTEMPTS):
        await log.wait_for_changes()
        finished_steps = log.changes.added - log.changes.pending
        before = _expected(log, topic_id)[file]
        reading = await asyncio.get_running_loop().run_in_executor(
            executor, file.read, log.disk, log.directory
        )
        expected = _expected(log, topic_id)[file]
        # The reading is reliable only if no file change was pending or added during the read, and the value stayed the
        # same.
        is_unchanged = log.changes.added == finished_steps and expected.value == before.value
        if is_unchanged and not log.failed:
            _repair(log, file, reading, expected)
            return


def _repair(log: Log, file: SmallFile[Any], reading: Reading[Any], expected: _Expected) -> None:
    """Write a file again if it is damaged, was never written or has no checksum.

    Only damage is reported to the log's watcher. A hint is never reported, because an ordinary crash can damage it.
    """
    differs = expected.value is not None and reading.value != expected.value
    is_damaged = differs or reading.state in (FileState.DAMAGED, FileState.CORRECTED)
    is_unwritten = expected.value is None and expected.is_needed
    # A list without entries never has a checksum.
    lacks_checksum = reading.state is FileState.UNCHECKED and reading.value != []
    if is_damaged or is_unwritten or lacks_checksum:
        expected.rewrite()
    if is_damaged and not file.is_hint:
        log.watcher.repaired(log, f"the file {file.name}")


def _expected(log: Log, topic_id: UUID) -> dict[SmallFile[Any], _Expected]:
    """Return what each small file should contain now, and how to write it again."""

    def warn(error: OSError) -> None:
        logger.warning("%s: cannot write a file again: %s", log.directory, error)

    def step(job: Callable[[], None]) -> Callable[[], object]:
        return partial(log.changes.add, job, failed=warn, background=True)

    def boundary(file: SmallFile[Any], *, is_needed: bool) -> _Expected:
        return _Expected(
            log.boundaries.stored_value(file), is_needed, partial(log.boundaries.store_again, file)
        )

    write_topic_id = partial(TOPIC_ID.write, log.disk, log.directory, topic_id)
    # The cleaner's thread writes the history outside the log's steps.
    history = log.compaction.stored if log.cleaning is None else None
    counts = log.abort_counts
    write_counts = log.record_abort_counts if counts.is_unwritten else counts.store_again
    return {
        TOPIC_ID: _Expected(topic_id, is_needed=True, rewrite=step(write_topic_id)),
        EPOCHS: _Expected(log.stored_epochs, is_needed=False, rewrite=log.store_epochs_again),
        LOCAL_START: boundary(LOCAL_START, is_needed=log.start_offset > 0),
        TIER_START: boundary(TIER_START, is_needed=log.tier is not None),
        GUARDED_RANGES: boundary(GUARDED_RANGES, is_needed=log.tier is not None),
        COMPACTION: _Expected(history, is_needed=False, rewrite=step(log.compaction.store)),
        ABORT_COUNTS: _Expected(counts.stored, is_needed=counts.is_unwritten, rewrite=write_counts),
        TIMES: _Expected(log.append_times.stored, is_needed=False, rewrite=log.append_times.store),
    }


async def _check_snapshots(log: Log, executor: Executor) -> None:
    """Replace the producer snapshots that fail their checksum, unless the log has changed during the check."""
    offsets = list(log.snapshots)
    await log.wait_for_changes()  # a snapshot is not written atomically
    sync_round = log.sync_round
    damaged = await asyncio.get_running_loop().run_in_executor(executor, _damaged_snapshots, log, offsets)
    # A new `sync_round` means that the log was truncated or reopened, so the files that were read may be outdated. With
    # staged batches, the producer state in memory is ahead of the written log.
    if log.failed or log.staged or log.sync_round != sync_round:
        return
    for offset in damaged:
        if log.replace_snapshot(offset):
            log.watcher.repaired(log, f"the file {file_name(offset, SNAPSHOT_SUFFIX)}")


def _damaged_snapshots(log: Log, offsets: list[int]) -> list[int]:
    """Return the offsets of the snapshots that fail their checksum. Blocks."""
    damaged = []
    for offset in offsets:
        try:
            decode(log.disk.read_bytes(snapshot_path(log.directory, offset)))
        except FileNotFoundError:
            pass  # a newer snapshot has displaced it
        except CorruptSnapshot:
            damaged.append(offset)
    return damaged
