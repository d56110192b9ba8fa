"""An index whose write has failed is never trusted later, because retention and lookups would use a wrong timestamp."""

import errno
import itertools
from dataclasses import replace
from uuid import UUID

import pytest
from tests.harness.log.cleaner_support import COMPACT, clean
from tests.harness.log.support import NOW_MS, FailingDisk, OpenLog, append, make_batch
from tests.harness.log.transactions import aborted, end, write
from tests.virtual.manual_clock import ManualClock

from strandline_broker.log.config import LogConfig
from strandline_broker.log.disk.spares import Spares
from strandline_broker.log.log import Log
from strandline_broker.log.manager import LogManager
from strandline_broker.log.names import CLEANED_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX, file_name
from strandline_broker.log.segments import index_file, indexes, segment
from strandline_broker.seams.disk import DiskError
from strandline_protocol.errors import KafkaError

CONFIG = LogConfig(index_interval_bytes=0)
NEWEST_MS = NOW_MS + 20
TIME_INDEX = f"topic-0/{file_name(0, TIME_INDEX_SUFFIX)}"


@pytest.fixture(autouse=True)
def spill_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(indexes, "_SPILL_AT_ENTRIES", 8)


def fill(log: Log) -> Log:
    """Append until the file of the time index has some entries, and the buffer has the newest ones."""
    for timestamp in range(NOW_MS, NEWEST_MS + 1):
        append(log, make_batch(timestamp=timestamp))
    assert log.disk.read_bytes(TIME_INDEX)
    log.sync()
    return log


def run_steps(log: Log) -> None:
    while log.changes.pending:
        log.changes.run(log.changes.added)
        log.changes.finish()


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize("can_mark", [False, True])
def test_a_clean_stop_on_a_full_disk(
    open_log: OpenLog, disk: FailingDisk, is_queued: bool, can_mark: bool
) -> None:
    log = fill(open_log(CONFIG))
    if is_queued:
        log.changes.schedule = lambda: None
    disk.room, disk.fail_truncate = 0, not can_mark
    assert log.roll(NOW_MS)
    log.close()
    run_steps(log)
    assert log.changes.error is None
    disk.room, disk.fail_truncate = None, False
    assert open_log(CONFIG, clean=True).segments[0].max_timestamp == NEWEST_MS


@pytest.mark.parametrize("is_queued", [False, True])
def test_a_snapshot_that_did_not_fit_is_discarded(
    open_log: OpenLog, disk: FailingDisk, is_queued: bool
) -> None:
    log = fill(open_log(CONFIG))
    if is_queued:
        log.changes.schedule = lambda: None
    disk.room = 3
    log.take_snapshot()
    run_steps(log)
    assert log.snapshots.offsets == []
    assert not [name for name in disk.listdir("topic-0") if name.endswith(".snapshot")]


def test_a_crash_after_a_rebuild_on_a_full_disk(open_log: OpenLog, disk: FailingDisk) -> None:
    log = fill(open_log(CONFIG))
    log.roll(NOW_MS)
    append(log, make_batch())
    log.close()
    disk.remove(TIME_INDEX)
    log = open_log(CONFIG, clean=True)
    disk.room = 4 * (8 + 12)  # the first four entries of both indexes
    assert log.segments[0].max_timestamp == NEWEST_MS
    log.abandon("crashed")
    disk.room = None
    assert open_log(CONFIG, recovery_point=log.end_offset).segments[0].max_timestamp == NEWEST_MS


def test_indexes_are_synced_when_the_append_after_their_roll_fails(
    open_log: OpenLog, disk: FailingDisk
) -> None:
    log = fill(open_log(CONFIG))
    log.config = LogConfig(index_interval_bytes=0, segment_bytes=log.size_bytes)
    log.changes.schedule = lambda: None
    log.spares = Spares(disk, size=1)
    log.spares.fill()
    disk.room = 0
    with pytest.raises(KafkaError):
        append(log, make_batch())
    disk.room = None
    run_steps(log)
    append(log, make_batch())
    log.sync()
    run_steps(log)
    assert log.recovery_point > log.active.base_offset > 0
    assert TIME_INDEX in disk.synced


@pytest.mark.parametrize("is_reopened", [False, True])
def test_a_stop_is_unclean_while_a_log_that_failed_to_close_is_not_recovered(
    disk: FailingDisk, is_reopened: bool
) -> None:
    logs = LogManager(disk, ManualClock())
    logs.open()
    append(logs.open_or_create("topic", 0, UUID(int=1), CONFIG), make_batch())
    disk.fail_sync = True
    assert not logs.set_aside((UUID(int=1), 0))
    disk.fail_sync = False
    if is_reopened:
        logs.open_or_create("topic", 0, UUID(int=1), CONFIG, hidden=True)
    assert logs.close() == is_reopened


@pytest.mark.parametrize("suffix", [TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX])
def test_the_cleaner_discards_a_segment_whose_index_cannot_be_written(
    open_log: OpenLog, monkeypatch: pytest.MonkeyPatch, suffix: str
) -> None:
    log = open_log(replace(COMPACT, segment_bytes=1 << 20))
    write(log, 7, 0, b"k", b"aborted")
    end(log, 7)
    log.producers.settle_transactions(log.end_offset)
    log.roll(NOW_MS)
    write_end = index_file.write_end

    def fail_for_suffix(disk: FailingDisk, path: str, position: int, data: bytes) -> None:
        if path.endswith(suffix + CLEANED_SUFFIX):
            raise DiskError(errno.ENOSPC, "the disk is full", path)
        write_end(disk, path, position, data)

    monkeypatch.setattr(index_file, "write_end", fail_for_suffix)
    with pytest.raises(DiskError):
        clean(log)
    assert not log.failed
    assert aborted(log) == [(7, 0, 1)]
    assert not [name for name in log.disk.listdir(log.directory) if name.endswith(CLEANED_SUFFIX)]


@pytest.mark.parametrize("is_restarted", [False, True])
def test_an_interrupted_rebuild_is_repeated(
    open_log: OpenLog, disk: FailingDisk, monkeypatch: pytest.MonkeyPatch, is_restarted: bool
) -> None:
    log = fill(open_log(CONFIG))
    log.roll(NOW_MS)
    append(log, make_batch())
    log.close()
    disk.remove(TIME_INDEX)
    log = open_log(CONFIG, clean=True)
    iter_headers = segment.iter_headers

    def fail_halfway(*arguments):
        yield from itertools.islice(iter_headers(*arguments), 12)
        raise DiskError(errno.EIO, "a read failed")

    with monkeypatch.context() as patch:
        patch.setattr(segment, "iter_headers", fail_halfway)
        with pytest.raises(DiskError):
            _ = log.segments[0].max_timestamp
    if is_restarted:
        log.abandon("crashed")
        log = open_log(CONFIG, recovery_point=log.end_offset)
    assert log.segments[0].max_timestamp == NEWEST_MS


def test_a_rebuilt_time_index_is_invalid_until_it_is_durable(open_log: OpenLog, disk: FailingDisk) -> None:
    log = fill(open_log(CONFIG))
    log.roll(NOW_MS)
    log.close()
    complete = disk.read_bytes(TIME_INDEX)
    disk.remove(TIME_INDEX)
    log = open_log(CONFIG, clean=True)
    synced = []
    disk.before_sync = lambda path: synced.append(disk.read_bytes(path))
    assert log.segments[0].max_timestamp == NEWEST_MS
    assert synced == [bytes(len(complete) + 1), complete + bytes(1)]
    assert disk.read_bytes(TIME_INDEX) == complete
