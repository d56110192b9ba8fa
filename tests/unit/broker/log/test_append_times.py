"""The stored append times: limits, damage, and `segment.ms` across restarts."""

import pytest
from tests.harness.log.cleaner_support import keyed
from tests.harness.log.support import NOW_MS

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.log.names import APPEND_TIMES
from strandline_broker.log.state.append_times import MAX_MARKS
from strandline_broker.seams.local_disk import LocalDisk, LocalFile

UNKNOWN_MS = 10**6


def open_log(path, now_ms):
    return Log.open(LocalDisk(path), "t-0", LogConfig(), now_ms=now_ms, clean=False)


def append(log, now_ms):
    log.stage(memoryview(keyed([(b"key", b"value")])), 0, now_ms)
    log.write_staged()


def test_segment_ms_counts_across_restarts(tmp_path):
    log = open_log(tmp_path, NOW_MS)
    append(log, NOW_MS)
    for elapsed_ms in (400, 800, 1200):
        log.close()
        log = open_log(tmp_path, NOW_MS + elapsed_ms)
        append(log, NOW_MS + elapsed_ms)
        assert log.roll_if_older(NOW_MS + elapsed_ms, 1000) == (elapsed_ms > 1000)
    log.close()


@pytest.mark.parametrize("damage", ["missing", "empty", "torn", "clock set back"])
def test_an_unknown_age_counts_from_when_the_record_was_first_seen(tmp_path, damage):
    log = open_log(tmp_path, NOW_MS)
    append(log, NOW_MS + (10**9 if damage == "clock set back" else 0))
    log.close()
    file = tmp_path / "t-0" / APPEND_TIMES
    if damage == "missing":
        file.unlink()
    elif damage != "clock set back":
        file.write_bytes(b"" if damage == "empty" else file.read_bytes()[:-1])
    for elapsed_ms in (0, 300):
        log = open_log(tmp_path, NOW_MS + 100 + elapsed_ms)
        assert log.age_ms(0, NOW_MS + 100 + elapsed_ms, UNKNOWN_MS) == UNKNOWN_MS + elapsed_ms
        log.close()


def test_a_long_backlog_has_few_marks_and_no_record_looks_younger(tmp_path):
    log = open_log(tmp_path, NOW_MS)
    count = 3 * MAX_MARKS
    for number in range(count):
        log.roll(NOW_MS + number)
        append(log, NOW_MS + number)
    now_ms = NOW_MS + count
    ages = [log.age_ms(offset, now_ms, UNKNOWN_MS) for offset in range(count)]
    assert len(log.append_times.ages(now_ms)) == MAX_MARKS
    assert (ages[0], ages[-1]) == (count, 1)
    assert all(count - offset <= age <= count for offset, age in enumerate(ages))
    log.close()


def test_only_the_first_append_to_a_segment_writes_the_file(tmp_path):
    log = open_log(tmp_path, NOW_MS)
    append(log, NOW_MS)
    (tmp_path / "t-0" / APPEND_TIMES).unlink()
    append(log, NOW_MS + 1)
    assert not (tmp_path / "t-0" / APPEND_TIMES).exists()
    log.close()


def test_the_file_is_overwritten_without_freeing_its_block(tmp_path, monkeypatch):
    log = open_log(tmp_path, NOW_MS)
    append(log, NOW_MS)
    truncated, truncate = [], LocalFile.truncate

    def recorded(file, length):
        truncated.append((file.path, length))
        truncate(file, length)

    monkeypatch.setattr(LocalFile, "truncate", recorded)
    for number in (1, 2):
        log.roll(NOW_MS + number)
        append(log, NOW_MS + number)
        log.append_times.note_uploaded(2 * (number - 1))
    log.roll(NOW_MS + 3)
    append(log, NOW_MS + 3)  # drops two marks, so the file becomes shorter
    log.close()
    assert (f"t-0/{APPEND_TIMES}", 0) not in truncated
    log = open_log(tmp_path, NOW_MS + 10)
    assert log.append_times.ages(NOW_MS + 10) == ((2, 8, True), (3, 7, True))
    log.close()
