"""The number of open files with thousands of partitions, and running out of file descriptors."""

import errno
from pathlib import Path
from uuid import UUID

import pytest
from tests.harness.log.support import NOW_MS, make_batch
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.disk import changes
from strandline_broker.log.disk.files import FileCache
from strandline_broker.log.log import Log
from strandline_broker.log.manager import LogManager
from strandline_broker.seams.local_disk import LocalDisk, LocalFile

TOPIC = UUID(int=1)
MOST = 20


def many_logs(disk: LocalDisk | SimDisk, count: int) -> tuple[LogManager, list[Log]]:
    logs = LogManager(disk, ManualClock(), max_open_files=MOST)
    logs.open()
    return logs, [logs.open_or_create("t", index, TOPIC, LogConfig()) for index in range(count)]


def append(log: Log, size: int = 10) -> None:
    log.stage(memoryview(make_batch(size=size)), 0, NOW_MS)
    log.write_staged()


def whole(log: Log) -> bytes:
    found = log.read(log.start_offset, 1 << 20, log.end_offset, min_one_batch=True)
    assert found is not None
    return found.read()


def test_idle_partitions_stay_within_the_open_file_limit(tmp_path: Path) -> None:
    disk = LocalDisk(tmp_path)
    _, opened = many_logs(disk, 3 * MOST)
    assert len(opened) == 3 * MOST
    assert disk.open_files <= MOST


def test_active_partitions_stay_within_the_open_file_limit(tmp_path: Path) -> None:
    disk = LocalDisk(tmp_path)
    logs, opened = many_logs(disk, 3 * MOST)
    for size in (10, 20, 30):
        for log in opened:
            append(log, size)
            assert disk.open_files <= MOST
    for log in opened:
        work = log.begin_sync()
        assert work is not None
        work.run()
        assert log.finish_sync(work)
        assert log.synced_end == 3
    assert disk.open_files <= MOST
    contents = [whole(log) for log in opened]
    assert logs.close()
    _, again = many_logs(disk, 3 * MOST)
    assert [whole(log) for log in again] == contents


def test_a_busy_partition_keeps_its_file(tmp_path: Path) -> None:
    _, (busy, *others) = many_logs(LocalDisk(tmp_path), 3 * MOST)
    append(busy)
    file = busy.active._file
    for log in others:
        append(busy)
        append(log)
    assert busy.active._file is file


def test_partitions_that_are_written_in_turn_keep_their_files_while_nearly_all_fit(tmp_path: Path) -> None:
    _, opened = many_logs(LocalDisk(tmp_path), MOST * 9 // 10)
    for log in opened:
        append(log)
    assert all(log.active._file is not None for log in opened)


def test_writes_to_an_evicted_file_are_synced() -> None:
    disk = SimDisk()
    _, (first, *others) = many_logs(disk, 2 * MOST)
    append(first)
    for log in others:
        append(log)
    assert first.active._file is None
    first.sync()
    unsynced = [path for path, inode in disk.files() if path.startswith("t-0/") and inode.pending_bytes()]
    assert unsynced == ["t-0/append-times"], "only this file may be lost"


def test_slow_readers_leave_files_to_writers(tmp_path: Path) -> None:
    _, opened = many_logs(LocalDisk(tmp_path), 12 * MOST)
    for log in opened:
        append(log)
    answers = [log.read(0, 1 << 20, 1, min_one_batch=True) for log in opened]
    held = [answer for answer in answers if answer is not None]
    assert MOST < len(held) < len(opened), "the others come again"
    for log in opened:
        append(log)
    del answers, held
    assert all(whole(log) for log in opened)


def cache_with_files(folder: Path, count: int) -> FileCache:
    cache = FileCache(LocalDisk(folder), count, whole_disk=True)
    for number in range(count):
        (folder / str(number)).write_bytes(b"content")
        cache.open(str(number))
    return cache


def test_only_idle_files_are_closed_and_a_response_keeps_its_file(tmp_path: Path) -> None:
    cache = cache_with_files(tmp_path, 5)
    sending = cache.open_to_send("4")
    cache.mark_idle()
    used = cache.open("0")
    assert cache.evict_idle(3)
    assert not cache.evict_idle(3)
    assert len(cache) == 1
    assert cache.disk.open_files == 2
    assert cache.open("0") is used
    assert sending.pread(7, 0) == cache.read("1", 7, 0) == b"content"


def test_a_small_shortage_does_not_empty_a_full_cache(tmp_path: Path) -> None:
    cache = cache_with_files(tmp_path, MOST)
    held = [cache.disk.open("new", create=True) for _ in range(66)]
    cache.open_to_send("new")
    assert len(cache) == cache.disk.open_files - len(held) == MOST - 1


def test_a_sync_waits_for_a_descriptor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changes, "_ATTEMPT_INTERVAL_S", 0.0)
    disk = SimDisk()
    _, (log,) = many_logs(disk, 1)
    append(log)
    log.active.release()
    disk.fail_next("open", errno.EMFILE, path_part="t-0/", times=3)
    work = log.begin_sync()
    assert work is not None
    work.run()
    assert log.finish_sync(work)
    assert log.synced_end == 1


def test_logs_may_be_opened_while_all_logs_are_iterated() -> None:
    logs, _ = many_logs(SimDisk(), 3)
    seen = 0
    for _ in logs:
        logs.open_or_create("late", seen, TOPIC, LogConfig())
        seen += 1
    assert seen == 3


class Counting(LocalDisk):
    """A disk that knows how many files were open at once."""

    __slots__ = ("most",)

    def open(self, path: str, *, create: bool = False) -> LocalFile:
        file = super().open(path, create=create)
        self.most = max(getattr(self, "most", 0), self.open_files)
        return file


def test_a_log_of_many_segments_is_recovered_with_a_few_files(tmp_path: Path) -> None:
    config = LogConfig(segment_bytes=200)
    _, (log,) = many_logs(LocalDisk(tmp_path), 1)
    log.config = config
    for _ in range(4 * MOST):
        append(log, 100)
        log.sync()
    assert len(log.segments) == 4 * MOST
    disk = Counting(tmp_path)
    logs = LogManager(disk, ManualClock(), max_open_files=MOST)
    logs.open(lambda _: config)
    (again,) = logs
    assert again.end_offset == 4 * MOST
    assert disk.most <= MOST + 5


def test_a_lack_of_descriptors_means_to_close_some_files() -> None:
    disk = SimDisk()
    _, opened = many_logs(disk, 3)
    for log in opened:
        disk.fail_next("open", errno.EMFILE, path_part=log.directory)
        append(log)
        assert log.end_offset == 1


def test_logs_that_roll_together_do_not_hold_their_files(tmp_path: Path) -> None:
    disk = Counting(tmp_path)
    _, opened = many_logs(disk, 4 * MOST)
    for log in opened:
        append(log)
    for log in opened:
        assert log.roll(NOW_MS)
    assert disk.most <= MOST + 10
    for log in opened:
        log.sync()
        assert log.synced_end == 1
