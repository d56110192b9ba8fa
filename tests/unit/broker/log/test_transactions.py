"""A log tracks open and aborted transactions, and recovers both after restarts and truncations."""

import random
import struct

import pytest
from tests.harness.log.support import NOW_MS, FailingDisk, OpenLog, append, make_batch
from tests.harness.log.transactions import aborted, end
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.housekeeping.retention import apply_retention
from strandline_broker.log.log import Log
from strandline_broker.log.state.transactions import ALL_SETTLED

SMALL = LogConfig(segment_bytes=600, index_interval_bytes=100)


def write(log: Log, producer_id: int, sequence: int = 0) -> None:
    """Append a record of a transaction."""
    verification = log.producers.verify(producer_id, 0, sequence, bumps_epoch=False)
    batch = memoryview(make_batch(producer=(producer_id, 0, sequence), transactional=True))
    log.stage(batch, 0, NOW_MS, None, verification)
    log.write_staged()


def fill(log: Log, count: int = 12) -> list[tuple[int, int, int]]:
    """Write transactions of two producers that overlap each other, over several segments; return the aborted ones."""
    expected: list[tuple[int, int, int]] = []
    first: dict[int, int] = {}
    for number in range(count):
        for producer_id in (7, 8):
            first.setdefault(producer_id, log.end_offset)
            write(log, producer_id, number)
            if number % (3 if producer_id == 7 else 5) == 2:
                committed, began = number % 2 == 1, first.pop(producer_id)
                if not committed:
                    expected.append((producer_id, began, log.end_offset))
                end(log, producer_id, committed=committed)
    log.producers.settle_transactions(log.end_offset)
    return expected


def test_the_index_is_kafkas(open_log: OpenLog, disk: FailingDisk) -> None:
    log = open_log()
    write(log, 7)
    write(log, 8)
    end(log, 7)
    end(log, 8)
    log.close()
    data = disk.read_bytes("topic-0/00000000000000000000.txnindex")
    assert data == struct.pack(">hqqqq", 0, 7, 0, 2, 1) + struct.pack(">hqqqq", 0, 8, 1, 3, 4)


def test_a_log_without_aborted_transactions_has_no_index(open_log: OpenLog, disk: FailingDisk) -> None:
    log = open_log()
    write(log, 7)
    end(log, 7, committed=True)
    append(log, make_batch())
    log.roll(NOW_MS)
    log.close()
    assert not [name for name in disk.listdir("topic-0") if name.endswith(".txnindex")]


def test_overlapping_aborts_are_found_across_segments(open_log: OpenLog) -> None:
    log = open_log(SMALL)
    expected = fill(log, 40)
    assert len(log.segments) > 5
    for start in range(0, log.end_offset, 3):
        for stop in range(start + 1, log.end_offset, 7):
            wanted = [one for one in expected if one[2] >= start and one[1] < stop]
            assert aborted(log, start, stop) == wanted


@pytest.mark.parametrize(
    ("clean", "lost"),
    [
        (True, ()),
        (False, ()),
        (True, (".snapshot",)),
        (False, (".snapshot",)),
        (False, (".txnindex",)),
        (False, (".snapshot", ".txnindex")),
    ],
)
def test_all_is_known_after_a_restart(
    open_log: OpenLog, disk: FailingDisk, *, clean: bool, lost: tuple[str, ...]
) -> None:
    log = open_log(SMALL)
    expected = fill(log)
    unstable = log.first_unstable_offset
    if clean:
        log.close()
    recovery_point = 0 if lost else log.end_offset
    for name in disk.listdir("topic-0"):
        if name.endswith(lost):
            disk.remove(f"topic-0/{name}")
    again = open_log(SMALL, clean=clean, recovery_point=recovery_point)
    again.producers.settle_transactions(again.end_offset)
    assert aborted(again) == expected
    assert again.first_unstable_offset == unstable
    write(again, 9)
    end(again, 9)
    assert aborted(again)[-1][0] == 9


@pytest.mark.parametrize("clean", [False, True])
@pytest.mark.parametrize("removed", [slice(None), slice(1, 2)], ids=["all segments", "one segment"])
@pytest.mark.parametrize("config", [SMALL, LogConfig()], ids=["many segments", "only the active one"])
def test_removing_all_indexes_of_a_segment_exposes_no_aborted_record(config, removed, clean):
    disk = SimDisk()
    log = Log.open(disk, "topic-0", config, now_ms=NOW_MS, clean=False)
    expected = fill(log, 20)
    log.close()
    for segment in log.segments[removed]:
        for path in segment.paths()[:-1]:
            disk.remove(path)
    for _ in range(2):
        log = Log.open(disk, "topic-0", config, now_ms=NOW_MS, clean=clean, recovery_point=log.end_offset)
        assert aborted(log) == expected
        disk = disk.crash(random.Random(0))


def test_a_damaged_index_is_rebuilt(open_log: OpenLog, disk: FailingDisk) -> None:
    log = open_log(SMALL)
    expected = fill(log)
    log.close()
    names = [name for name in disk.listdir("topic-0") if name.endswith(".txnindex")]
    assert len(names) > 1
    disk.open(f"topic-0/{names[0]}").append([b"x"])
    disk.open(f"topic-0/{names[-1]}").pwrite(b"\xff" * 30, 0)
    again = open_log(SMALL, clean=True)
    assert aborted(again) == expected


def test_truncation_rolls_back_the_transaction_state(open_log: OpenLog) -> None:
    log = open_log(SMALL)
    expected = fill(log)
    (producer_id, first, marker) = expected[-1]
    log.truncate_to(marker)
    assert aborted(log) == expected[:-1]
    entry = log.producers.get(producer_id)
    assert entry is not None
    assert entry.txn_first_offset == first
    assert log.first_unstable_offset <= first
    end(log, producer_id)
    assert aborted(log) == expected
    log.reset_to(1000)
    assert (aborted(log), log.first_unstable_offset) == ([], ALL_SETTLED)


def test_a_reset_to_the_offset_of_a_snapshot_forgets_open_transactions(open_log: OpenLog) -> None:
    """A follower that had missed the marker kept the transaction open, so it discarded its log forever."""
    log = open_log(SMALL)
    write(log, 7)
    log.roll(NOW_MS)
    assert log.snapshots.offsets == [log.end_offset]
    log.reset_to(log.end_offset)
    assert log.first_unstable_offset == ALL_SETTLED
    log.close()
    assert open_log(SMALL, clean=True).first_unstable_offset == ALL_SETTLED


def test_a_marker_above_the_high_watermark_settles_nothing_after_a_restart(open_log: OpenLog) -> None:
    log = open_log(SMALL)
    append(log, make_batch())
    write(log, 7)
    log.roll(NOW_MS)
    end(log, 7, committed=True)
    log.close()
    again = open_log(SMALL, clean=True, high_watermark=2)
    assert again.first_unstable_offset == 1, "a new leader may not have the marker"
    again.producers.settle_transactions(3)
    assert again.first_unstable_offset == ALL_SETTLED
    again.close()
    assert open_log(SMALL, clean=True, high_watermark=3).first_unstable_offset == ALL_SETTLED


def test_segments_that_go_take_their_index_with_them(open_log: OpenLog, disk: FailingDisk) -> None:
    log = open_log(LogConfig(segment_bytes=600, retention_bytes=0))
    fill(log)
    log.sync()
    before = [name for name in disk.listdir("topic-0") if name.endswith(".txnindex")]
    apply_retention(log, NOW_MS, log.end_offset)
    log.take_snapshot()
    assert before
    assert not [name for name in disk.listdir("topic-0") if name.endswith(".txnindex")]


def test_a_full_disk_keeps_entries_in_memory(open_log: OpenLog, disk: FailingDisk) -> None:
    log = open_log()
    write(log, 7)
    end(log, 7)
    snapshots = list(log.snapshots)
    disk.room = 0
    log.take_snapshot()
    assert log.snapshots.offsets == snapshots, "recovery begins at a snapshot and would not find the abort"
    disk.room = None
    assert aborted(log) == [(7, 0, 1)]
    log.close()
    assert aborted(open_log(clean=True)) == [(7, 0, 1)]


def test_an_open_transaction_outlives_the_expiry_of_its_producer(open_log: OpenLog) -> None:
    log = open_log(producer_expiration_ms=1000)
    write(log, 7)
    log.close()
    again = open_log(clean=True, now_ms=NOW_MS + 10_000, producer_expiration_ms=1000)
    assert again.first_unstable_offset == 0
    end(again, 7)
    assert aborted(again) == [(7, 0, 1)]


@pytest.mark.parametrize("seed", range(8))
def test_a_power_cut_loses_no_abort_and_brings_none_back(seed: int) -> None:
    rng = random.Random(seed)
    disk = SimDisk()

    def open_log(disk: SimDisk, recovery_point: int) -> Log:
        config = LogConfig(segment_bytes=60_000)
        return Log.open(disk, "topic-0", config, now_ms=NOW_MS, clean=False, recovery_point=recovery_point)

    log = open_log(disk, 0)
    for number in range(700):  # more than stay in memory
        write(log, 7, number)
        end(log, 7)
    log.sync()
    log.truncate_to(1201)  # the transaction that began at 1200 is open again
    end(log, 7, committed=True)
    log.roll(NOW_MS)
    for number in range(601, 650):
        write(log, 7, number)
        end(log, 7, committed=number % 2 == 0)
    log.sync()
    synced_end, expected = log.synced_end, aborted(log)
    write(log, 7, 650)
    end(log, 7)
    again = open_log(disk.crash(rng, torn=True), synced_end)
    assert [one for one in aborted(again) if one[2] < synced_end] == expected, f"seed {seed}"
