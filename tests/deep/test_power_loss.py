"""A power failure loses no acknowledged record, and the checker would detect a loss.

`STRANDLINE_SEEDS` overrides the number of seeds at full depth. A failure names its seed, and
`python -m tests.crash.power_loss SEED` repeats it.

The second half of this module breaks one guarantee of the log at a time, and requires the checker to detect it.
"""

import logging
import os
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from unittest import mock

import pytest
from tests.crash.log_model import Violation
from tests.crash.power_loss import run_seed
from tests.harness.search import seeds
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log import manager as manager_module
from strandline_broker.log import recovery
from strandline_broker.log.directory.catalog import Catalog
from strandline_broker.log.directory.checkpoint_files import CheckpointFiles
from strandline_broker.log.disk.changes import FileChanges
from strandline_broker.log.integrity import damage
from strandline_broker.log.log import Log, SyncWork
from strandline_broker.log.manager import LogManager
from strandline_broker.log.producers import ProducerState
from strandline_broker.log.segments.scan import iter_headers
from strandline_broker.log.segments.segment import Segment
from strandline_broker.log.state import producer_history

SEEDS = seeds(int(os.environ.get("STRANDLINE_SEEDS", "300")), in_slice=150)
SEEDS_PER_TEST = 50
SEEDS_PER_MUTANT = 400


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    """Recovery explains itself in the log, thousands of times here."""
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_nothing_acknowledged_is_lost(first: int) -> None:
    counts: Counter[str] = Counter()
    for seed in range(first, min(first + SEEDS_PER_TEST, SEEDS.stop)):
        counts.update(run_seed(seed).counts)
    for what in (
        "append",
        "flush",
        "power",
        "crash",
        "killed",
        "stop",
        "sick",
        "failsync",
        "truncate",
        "delete",
        "changes",
        "blocked",
        "setaside",
    ):
        assert counts[what] > 0, f"no seed came to {what}"


def _found(mutant: ExitStack) -> bool:
    with mutant:
        for seed in range(SEEDS_PER_MUTANT):
            try:
                run_seed(seed)
            except Violation:
                return True
    return False


def _break(owner: object, name: str, replacement: object) -> ExitStack:
    stack = ExitStack()
    stack.enter_context(mock.patch.object(owner, name, replacement))
    return stack


def _nothing(*_: object, **__: object) -> None:
    return None


def _sync_without(part: str, nothing: object = ()) -> ExitStack:
    run = SyncWork.run

    def broken(work: SyncWork, **options: int) -> None:
        setattr(work, part, nothing)
        run(work, **options)

    return _break(SyncWork, "run", broken)


def _forget_new_names() -> ExitStack:
    """The flusher syncs files, but not the directories that name them."""
    return _sync_without("directories")


def _forget_files() -> ExitStack:
    """The flusher acknowledges without fdatasync."""
    return _sync_without("files")


def _forget_epochs() -> ExitStack:
    """The flusher does not write leader epochs."""
    return _sync_without("small_files")


def _sync_before_the_rename() -> ExitStack:
    """The flusher does not wait until a spare file has its name."""
    return _sync_without("after_step", 0)


def _count_records_in_spares() -> ExitStack:
    """Records count as written while their segment is still a spare file."""
    return _break(Log, "written_end", property(lambda log: log.end_offset))


def _trust_unsynced_indexes() -> ExitStack:
    """The recovery point passes a sealed segment before its indexes are durable."""
    return _break(Log, "recovery_point", property(lambda log: log.synced_end))


def _append_during_truncations() -> ExitStack:
    """Appends continue while a truncation is queued."""
    return _break(FileChanges, "block_appends", _nothing)


def _report_unsynced_starts() -> ExitStack:
    """The log start moves before its file is written."""
    advance = Log.advance_start

    def broken(log: Log, offset: int, then: Callable[[], object] | None = None) -> None:
        advance(log, offset, then)
        log.boundaries.local_start = max(log.start_offset, offset)

    return _break(Log, "advance_start", broken)


def _skip_the_shared_sync() -> ExitStack:
    """Logs that are closed or opened together get no sync of the file system."""
    return _break(SimDisk, "sync_all", _nothing)


def _acknowledge_what_is_written() -> ExitStack:
    """What was appended while a sync ran counts as synced, too."""
    finish = Log.finish_sync

    def broken(log: Log, work: SyncWork) -> bool:
        work.end_offset = log.end_offset
        return finish(log, work)

    return _break(Log, "finish_sync", broken)


def _trust_failed_syncs() -> ExitStack:
    """A failed fdatasync is ignored: the next one will do."""
    finish = Log.finish_sync

    def broken(log: Log, work: SyncWork) -> bool:
        work.error = None
        return finish(log, work)

    return _break(Log, "finish_sync", broken)


def _skip_checksums() -> ExitStack:
    """Recovery looks at headers only."""
    return _break(damage, "iter_verified", iter_headers)


def _trust_the_page_cache() -> ExitStack:
    """Recovery claims what it finds to be durable without a sync."""
    return _break(recovery._Loader, "_sync", _nothing)


def _overlook_gaps() -> ExitStack:
    """Recovery goes on behind a lost end of a segment."""
    return _break(recovery._Loader, "_continues", lambda *_: True)


def _keep_the_clean_mark() -> ExitStack:
    """The mark of a clean stop survives the next start."""

    def broken(manager: LogManager) -> bool:
        return manager._disk.exists(manager._path(manager_module.CLEAN_SHUTDOWN))

    return _break(LogManager, "_consume_clean_shutdown_marker", broken)


def _mark_before_closing() -> ExitStack:
    """The stop is marked as clean although nothing was synced."""
    return _break(Log, "sync", _nothing)


def _record_unsynced_points() -> ExitStack:
    """Recovery points are the log ends, synced or not."""

    def broken(catalog: Catalog) -> dict[tuple[str, int], int]:
        ends = {record.key: record.log.end_offset for record in catalog if record.log is not None}
        return recovery_points(catalog) | ends

    recovery_points = Catalog.recovery_points
    return _break(Catalog, "recovery_points", broken)


def _write_start_carelessly() -> ExitStack:
    """The log start is written in place, without a sync."""

    def broken(disk: SimDisk, path: str, data: bytes) -> None:
        file = disk.open(path, create=True)
        file.truncate(0)
        file.append([data])

    return _break(SimDisk, "write_atomic", broken)


def _forget_to_truncate_failed_appends() -> ExitStack:
    """A failed append leaves its first part in the file."""
    return _break(Segment, "_restore", _nothing)


def _keep_producers_of_failed_appends() -> ExitStack:
    """A failed append counts for its producer."""
    return _break(ProducerState, "undo", _nothing)


def _forget_producers() -> ExitStack:
    """Recovery does not replay what no snapshot covers."""
    return _break(producer_history, "replay_segment", _nothing)


def _inherit_checkpoints() -> ExitStack:
    """A new topic finds the offsets of a deleted one of its name."""
    return _break(CheckpointFiles, "remove_logs", _nothing)


@pytest.mark.parametrize(
    "mutant",
    [
        _forget_new_names,
        _forget_files,
        _forget_epochs,
        _sync_before_the_rename,
        _count_records_in_spares,
        _trust_unsynced_indexes,
        _append_during_truncations,
        _report_unsynced_starts,
        _skip_the_shared_sync,
        _acknowledge_what_is_written,
        _trust_failed_syncs,
        _skip_checksums,
        _trust_the_page_cache,
        _overlook_gaps,
        _keep_the_clean_mark,
        _mark_before_closing,
        _record_unsynced_points,
        _write_start_carelessly,
        _forget_to_truncate_failed_appends,
        _keep_producers_of_failed_appends,
        _forget_producers,
        _inherit_checkpoints,
    ],
)
@pytest.mark.hot_mutant
def test_a_broken_log_is_found_out(mutant: Callable[[], ExitStack]) -> None:
    assert _found(mutant()), f"{SEEDS_PER_MUTANT} seeds did not notice: {mutant.__doc__}"
