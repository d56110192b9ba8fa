"""Stored batches whose headers lack their largest timestamp expire by their records, and never while that is unknown."""

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.harness.log.batch_shapes import batch_at, raw_batch, set_base_offset
from tests.harness.log.support import NOW_MS, OpenLog, append, make_batch

from strandline_broker.log.compaction.cleaner import candidate
from strandline_broker.log.config import LogConfig
from strandline_broker.log.housekeeping.retention import apply_retention
from strandline_broker.log.log import Log
from strandline_broker.log.segments import record_times
from strandline_protocol.batch import set_leader_epoch
from strandline_protocol.compression import Compression

DAY_MS = 86_400_000
OLD_MS = NOW_MS - 10 * DAY_MS
CONFIG = LogConfig(retention_ms=DAY_MS, segment_ms=100 * DAY_MS)


def replicate_segment(log: Log, *batches: bytearray) -> None:
    for batch in batches:
        set_base_offset(batch, log.end_offset)
        set_leader_epoch(batch, 0)
        log.append_follower(memoryview(batch))
    assert log.active.file.pread(1 << 20, 0) == b"".join(batches), "a follower stores what it gets"
    log.roll(NOW_MS)
    log.sync()


def start_after_retention(log: Log, now_ms: int) -> int:
    apply_retention(log, now_ms, log.end_offset)
    return log.start_offset


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    "new_batch",
    [
        batch_at(OLD_MS, NOW_MS),
        batch_at(NOW_MS, codec=Compression.ZSTD),
        batch_at(NOW_MS, OLD_MS, max_timestamp=OLD_MS),
    ],
    ids=["missing", "compressed", "last record's time"],
)
def test_only_overdue_records_expire(open_log: OpenLog, new_batch: bytearray, *, restarts: bool) -> None:
    log = open_log(CONFIG)
    replicate_segment(log, batch_at(OLD_MS))
    replicate_segment(log, batch_at(OLD_MS, max_timestamp=OLD_MS), new_batch)
    if restarts:
        log = open_log(CONFIG)
    assert start_after_retention(log, NOW_MS + DAY_MS) == 1
    assert start_after_retention(log, NOW_MS + DAY_MS + 1) == log.end_offset


@pytest.mark.parametrize(
    "batch", [batch_at(-1), raw_batch(b"noise", 1, OLD_MS, max_timestamp=-1)], ids=["no time", "malformed"]
)
def test_other_records_age_from_the_files_last_write(
    open_log: OpenLog, tmp_path: Path, batch: bytearray
) -> None:
    log = open_log(CONFIG)
    replicate_segment(log, batch)
    os.utime(tmp_path / log.segments[0].path, (NOW_MS // 1000, NOW_MS // 1000))
    for now_ms, start in ((NOW_MS + DAY_MS - 1000, 0), (NOW_MS + DAY_MS + 1, 1)):
        assert start_after_retention(open_log(CONFIG, now_ms=now_ms, recovery_point=1), now_ms) == start


def test_nothing_expires_while_a_thread_reads_in_steps(
    open_log: OpenLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(record_times, "_STEP_BYTES", 1)
    log, jobs = open_log(CONFIG), list[Callable[[], None]]()
    replicate_segment(log, batch_at(OLD_MS), batch_at(OLD_MS, max_timestamp=OLD_MS))
    log.in_background = jobs.append
    for _ in range(3):
        assert start_after_retention(log, NOW_MS) == 0
        assert len(jobs) == 1
        jobs.pop()()
    assert start_after_retention(log, NOW_MS) == 2


def test_validated_batches_need_no_reading(open_log: OpenLog) -> None:
    log = open_log(CONFIG)
    append(log, batch_at(OLD_MS, OLD_MS + 5, OLD_MS - 5))
    assert log.active.newest_timestamp == OLD_MS + 5


def test_the_compaction_lag_protects_new_records(open_log: OpenLog) -> None:
    log = open_log(LogConfig(cleanup_policy=frozenset({"compact"}), min_compaction_lag_ms=DAY_MS))
    replicate_segment(log, batch_at(OLD_MS))
    replicate_segment(log, batch_at(NOW_MS))
    assert candidate(log, None, log.end_offset, NOW_MS).upper_offset == 1
    assert candidate(log, None, log.end_offset, NOW_MS + DAY_MS).upper_offset == 2


def test_a_producer_without_timestamps_is_not_idle_at_once(open_log: OpenLog) -> None:
    log = open_log(CONFIG)
    append(log, make_batch(1, timestamp=-1, producer=(7, 0, 0)))
    assert log.producers.expire(NOW_MS) == 0
    assert log.producers.expire(NOW_MS + log.producers.expiration_ms) == 1


def test_the_maximum_compaction_lag_applies(open_log: OpenLog) -> None:
    log = open_log(LogConfig(cleanup_policy=frozenset({"compact"}), max_compaction_lag_ms=DAY_MS))
    replicate_segment(log, batch_at(NOW_MS))
    assert not candidate(log, None, log.end_offset, NOW_MS + DAY_MS).overdue
    assert candidate(log, None, log.end_offset, NOW_MS + DAY_MS + 1).overdue


def test_a_malformed_batch_does_not_fail_lookups_by_time(open_log: OpenLog) -> None:
    log = open_log(CONFIG)
    replicate_segment(log, batch_at(OLD_MS, max_timestamp=OLD_MS), raw_batch(b"noise", 2, NOW_MS))
    assert asyncio.run(log.offset_for_timestamp(OLD_MS + 1, log.end_offset)) == (NOW_MS, 1, 0)
    assert asyncio.run(log.max_timestamp(log.end_offset)) == (NOW_MS, 1, 0)
