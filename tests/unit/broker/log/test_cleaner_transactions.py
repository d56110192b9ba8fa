"""Compaction removes aborted records, applies committed ones, and keeps markers longer than their transactions' records."""

import random
from dataclasses import replace

import pytest
from tests.harness.log.cleaner_support import COMPACT, Held, batches_of, clean, contents, keyed
from tests.harness.log.support import NOW_MS, OpenLog, append
from tests.harness.log.transactions import aborted, end, visible, write

from strandline_broker.log.housekeeping.retention import delete_oldest
from strandline_broker.log.log import Log
from strandline_broker.log.producers import SNAPSHOTS_KEPT

DAY_MS = 24 * 3_600_000
ROOMY = replace(COMPACT, segment_bytes=1 << 20)


def seal(log: Log) -> None:
    log.producers.settle_transactions(log.end_offset)
    log.roll(NOW_MS)


def test_a_deleted_key_does_not_come_back(open_log: OpenLog) -> None:
    log = open_log(ROOMY)
    write(log, 7, 0, b"k", b"old")
    end(log, 7, committed=True)
    append(log, keyed([(b"k", None)]))
    seal(log)
    cleaned, now_ms = 0, NOW_MS
    for _ in range(3):
        cleaned = clean(log, cleaned=cleaned, now_ms=now_ms).end_offset
        append(log, keyed([(b"other", b"1")], timestamp=now_ms), now_ms=now_ms)
        log.roll(now_ms)
        now_ms += DAY_MS
    assert {key for _, key, _ in visible(log)} == {b"other"}


def test_an_aborted_value_is_removed_and_supersedes_nothing(open_log: OpenLog) -> None:
    log = open_log(ROOMY)
    append(log, keyed([(b"k", b"good")]))
    write(log, 7, 0, b"k", b"aborted")
    end(log, 7)
    seal(log)
    clean(log)
    assert visible(log) == [(0, b"k", b"good")]
    assert [record.value for record in contents(log) if record.value in (b"good", b"aborted")] == [b"good"]


def test_a_removed_index_never_lets_an_aborted_value_supersede_another(open_log: OpenLog) -> None:
    log = open_log(ROOMY)
    append(log, keyed([(b"k", b"good")]))
    write(log, 7, 0, b"k", b"aborted")
    end(log, 7)
    seal(log)
    # The log keeps the file open, so its own reads and verifications still succeed.
    assert aborted(log) == [(7, 1, 2)]
    log.disk.remove("topic-0/00000000000000000000.txnindex")
    with pytest.raises(FileNotFoundError):
        clean(log)
    assert visible(log) == [(0, b"k", b"good")]


def test_a_transaction_whose_marker_is_after_the_cleaned_range(open_log: OpenLog) -> None:
    log = open_log(ROOMY)
    append(log, keyed([(b"k", b"good")]))
    write(log, 7, 0, b"k", b"aborted")
    log.roll(NOW_MS)
    end(log, 7)
    log.producers.settle_transactions(log.end_offset)
    clean(log)
    assert visible(log) == [(0, b"k", b"good")]
    assert aborted(log) == [(7, 1, 2)]


@pytest.mark.parametrize("committed", [True, False])
def test_a_marker_outlives_its_transaction_for_the_retention(open_log: OpenLog, *, committed: bool) -> None:
    log = open_log(ROOMY)
    write(log, 7, 0, b"k", b"1")
    end(log, 7, committed=committed)
    append(log, keyed([(b"k", b"2")]))
    seal(log)
    log.producers.load((), log.end_offset)  # producers that are active keep their last batches
    markers = []
    for now_ms in (NOW_MS, NOW_MS + 1, NOW_MS + 2, NOW_MS + 60_001, NOW_MS + 60_002):
        clean(log, cleaned=0, now_ms=now_ms)
        (marker,) = [header for header, _ in batches_of(log) if header.is_control] or [None]
        markers.append(None if marker is None else marker.base_timestamp if marker.has_delete_horizon else 0)
    # Its records go at the first pass; the second sees none, and gives the marker a horizon.
    assert markers == [0, NOW_MS + 60_001, NOW_MS + 60_001, None, None]
    assert aborted(log) == []
    assert visible(log) == [(2, b"k", b"2")]


def test_a_marker_that_holds_the_epoch_of_an_active_producer_stays(open_log: OpenLog) -> None:
    log = open_log(ROOMY)
    log.stage_marker(
        0,
        NOW_MS,
        producer_id=7,
        producer_epoch=3,
        coordinator_epoch=0,
        committed=False,
        transaction_version=2,
    )
    log.write_staged()
    append(log, keyed([(b"k", b"2")]))
    seal(log)
    for now_ms in (NOW_MS, NOW_MS + DAY_MS, NOW_MS + 2 * DAY_MS):
        clean(log, cleaned=0, now_ms=now_ms)
    assert [(header.is_control, header.record_count) for header, _ in batches_of(log)] == [
        (True, 0),
        (False, 1),
    ]


@pytest.mark.parametrize("seed", range(15))
def test_readers_of_committed_records_find_the_latest_values(open_log: OpenLog, seed: int) -> None:
    rng = random.Random(seed)
    log = open_log(COMPACT)
    sequences = dict.fromkeys(range(4), 0)
    pending: dict[int, list[Held]] = {}
    latest: dict[bytes, tuple[int, bytes]] = {}
    for number in range(150):
        producer_id = rng.randrange(4)
        if producer_id in pending and rng.random() < 0.4:
            committed = rng.random() < 0.6
            end(log, producer_id, committed=committed)
            records = pending.pop(producer_id)
            for record in records if committed else ():
                assert record.key is not None
                assert record.value is not None
                latest[record.key] = max(latest.get(record.key, (-1, b"")), (record.offset, record.value))
        else:
            key, value = b"k%d" % rng.randrange(6), b"%d" % number
            pending.setdefault(producer_id, []).append(Held(log.end_offset, NOW_MS, key, value))
            write(log, producer_id, sequences[producer_id], key, value)
            sequences[producer_id] += 1
    log.producers.settle_transactions(log.end_offset)
    stable = min(log.first_unstable_offset, log.end_offset)
    cleaned = None
    for number in range(3):
        cleaned = clean(
            log, cleaned=cleaned, stable_offset=stable, now_ms=NOW_MS + number * 61_000
        ).end_offset
        found = {}
        for offset, key, value in visible(log):
            if not any(offset == record.offset for records in pending.values() for record in records):
                assert key is not None
                found[key] = (offset, value)
        assert found == latest, f"seed {seed}"
    before = (contents(log), visible(log))
    again = open_log(COMPACT)
    assert (contents(again), visible(again)) == before


def write_segments(log: Log, count: int) -> None:
    for _ in range(count):
        append(log, keyed([(b"k", b"later")]))
        seal(log)


@pytest.mark.parametrize("is_start_deleted", [False, True])
@pytest.mark.parametrize("next_transaction", [None, "before the last snapshot", "after the last snapshot"])
def test_a_replay_does_not_reopen_a_transaction_whose_marker_is_removed(
    open_log: OpenLog, is_start_deleted: bool, next_transaction: str | None
) -> None:
    log = open_log(ROOMY)
    write(log, 7, 0, b"k", b"first")
    end(log, 7, committed=True)
    write(log, 7, 1, b"k", b"spans two rolls")
    seal(log)
    write_segments(log, 1)
    end(log, 7, committed=True)
    write_segments(log, 3 if is_start_deleted else SNAPSHOTS_KEPT - 2)
    if is_start_deleted:
        delete_oldest(log, 1)
        log.snapshots.remove(log.start_offset)
    log.producers.expire(NOW_MS + 2 * DAY_MS)
    for day in range(4):
        clean(log, now_ms=NOW_MS + day * DAY_MS)
    end(log, 8)  # Only a snapshot that follows a marker makes recovery start earlier.
    if next_transaction == "before the last snapshot":
        write(log, 7, 2, b"k", b"open")
    seal(log)
    if next_transaction == "after the last snapshot":
        write(log, 7, 2, b"k", b"open")
    expected = [(entry.producer_id, entry.txn_first_offset) for entry in log.producers.open_transactions()]
    assert len(expected) == (next_transaction is not None)
    log.sync()

    log = open_log(ROOMY, recovery_point=log.end_offset, high_watermark=0)

    reopened = [(entry.producer_id, entry.txn_first_offset) for entry in log.producers.open_transactions()]
    assert reopened == expected


def test_a_replay_keeps_a_transaction_that_is_open_in_all_snapshots(open_log: OpenLog) -> None:
    log = open_log(ROOMY)
    end(log, 8)
    write(log, 7, 0, b"k", b"open")
    write_segments(log, SNAPSHOTS_KEPT)
    log.sync()
    log = open_log(ROOMY, recovery_point=log.end_offset, high_watermark=0)
    assert log.first_unstable_offset == 1
