"""Markers of `__consumer_offsets` expire soon after their transaction's records, and no earlier."""

from dataclasses import replace
from functools import partial

import pytest
from tests.harness.log.cleaner_support import COMPACT, batches_of, contents, keyed, prepare, run_inline
from tests.harness.log.support import NOW_MS, append, read_all
from tests.harness.log.transactions import end, visible, write
from tests.harness.mutation.source_mutant import mutate

from strandline_broker.log.compaction import cleaner_worker
from strandline_broker.log.compaction.cleaner_worker import InlineWorker
from strandline_broker.log.compaction.marker_retention import (
    MARKER_RETENTION_MS,
    MIN_MARKERS,
    RUN_MARKERS,
    MarkerRun,
    PendingMarkers,
    add_marker,
)
from strandline_protocol.errors import ErrorCode, KafkaError

DAY_MS = 86_400_000
HOUR_MS = 3_600_000
OFFSETS = replace(COMPACT, segment_bytes=1 << 20, delete_retention_ms=DAY_MS)
PRODUCER_ID = 7
OUTCOMES = pytest.mark.parametrize("committed", [True, False], ids=["commit", "abort"])


def clean(log, after_ms=0, **job_fields):
    """Seal and clean the whole log, as a broker does with `__consumer_offsets` at `after_ms` after the writes."""
    log.producers.settle_transactions(log.end_offset)
    log.roll(NOW_MS)
    cleaning = prepare(log, now_ms=NOW_MS + after_ms)
    cleaning.job = replace(cleaning.job, **{"marker_retention_ms": MARKER_RETENTION_MS, **job_fields})
    return run_inline(cleaning)


def clean_like_an_earlier_version(log, after_ms=0):
    return clean(log, after_ms, marker_retention_ms=None)


def markers(log):
    return [header.base_offset for header, _ in batches_of(log) if header.is_control and header.record_count]


@pytest.fixture
def superseded(open_log):
    """Make a log whose first transaction, with its marker at offset 1, is superseded by a second one."""

    def make(*, committed=True):
        log = open_log(OFFSETS)
        write(log, PRODUCER_ID, 0, b"offset", b"old")
        end(log, PRODUCER_ID, committed=committed)
        write(log, PRODUCER_ID, 1, b"offset", b"new")
        end(log, PRODUCER_ID, committed=True)
        return log

    return make


@OUTCOMES
def test_a_marker_stays_for_five_minutes_after_its_records(superseded, committed):
    log = superseded(committed=committed)
    clean(log, HOUR_MS)
    clean(log, HOUR_MS)
    clean(log, HOUR_MS + MARKER_RETENTION_MS - 1)
    assert markers(log) == [1, 3]
    clean(log, HOUR_MS + MARKER_RETENTION_MS)
    assert markers(log) == [3]
    assert log.compaction.offsets.removed_below == 2
    assert visible(log) == [(2, b"offset", b"new")]


def test_a_marker_stays_while_its_transaction_has_a_record(superseded):
    log = superseded()
    write(log, PRODUCER_ID, 2, b"another", b"1")
    end(log, PRODUCER_ID, committed=True)
    for days in range(4):
        clean(log, days * DAY_MS)
    assert markers(log) == [3, 5]


@pytest.mark.parametrize(
    "hindrance", [{"removable_below": 1}, {"unconfirmed_ms": 1}], ids=["replica", "clock"]
)
def test_an_expired_marker_waits(superseded, hindrance):
    log = superseded()
    clean(log)
    clean(log)
    result = clean(log, MARKER_RETENTION_MS, **hindrance)
    assert markers(log) == [1, 3]
    assert result.marker_runs == [MarkerRun(count=1, end_offset=2, expiry_ms=NOW_MS + MARKER_RETENTION_MS)]


def test_a_tombstone_keeps_the_retention_of_the_topic(open_log):
    log = open_log(OFFSETS)
    append(log, keyed([(b"offset", None)]))
    clean(log)
    clean(log, DAY_MS - MARKER_RETENTION_MS - 1)
    assert len(contents(log)) == 1
    clean(log, DAY_MS)
    assert not contents(log)


@OUTCOMES
def test_the_horizon_of_an_earlier_version_shows_when_the_retention_began(superseded, committed):
    log = superseded(committed=committed)
    clean_like_an_earlier_version(log)
    clean_like_an_earlier_version(log, HOUR_MS)
    clean(log, HOUR_MS + MARKER_RETENTION_MS - 1)
    assert markers(log) == [1, 3]
    clean(log, HOUR_MS + MARKER_RETENTION_MS)
    assert markers(log) == [3]


@pytest.mark.parametrize("delete_retention_ms", [HOUR_MS, 7 * DAY_MS], ids=["lowered", "raised"])
def test_a_distant_horizon_from_another_setting_is_replaced(superseded, delete_retention_ms):
    log = superseded()
    clean_like_an_earlier_version(log)
    clean_like_an_earlier_version(log)
    clean(log, HOUR_MS, delete_retention_ms=delete_retention_ms)
    clean(log, HOUR_MS + MARKER_RETENTION_MS - 1, delete_retention_ms=delete_retention_ms)
    assert markers(log) == [1, 3]
    assert {record.timestamp for record in contents(log)} == {NOW_MS}
    clean(log, HOUR_MS + MARKER_RETENTION_MS, delete_retention_ms=delete_retention_ms)
    assert markers(log) == [3]


def test_an_earlier_version_removes_a_marker_with_a_short_horizon(superseded):
    log = superseded()
    clean(log)
    clean(log)
    clean_like_an_earlier_version(log, MARKER_RETENTION_MS)
    assert markers(log) == [3]


@pytest.mark.parametrize("clean_before", [clean, clean_like_an_earlier_version])
def test_a_producer_without_records_leaves_one_batch(open_log, clean_before):
    log = open_log(OFFSETS)
    for _ in range(20):
        end(log, PRODUCER_ID)
    clean_before(log)
    clean_before(log, DAY_MS)
    clean(log, DAY_MS)
    assert [header.base_offset for header, _ in batches_of(log)] == [19]


def test_a_copy_of_the_log_fences_old_producers_and_coordinators(superseded):
    log = superseded()
    fence = {"producer_epoch": 1, "coordinator_epoch": 2, "committed": False, "transaction_version": 1}
    log.stage_marker(0, NOW_MS, producer_id=PRODUCER_ID, **fence)
    log.write_staged()
    append(log, keyed([(b"offset", b"newest")]))
    for hours in range(4):
        clean(log, hours * HOUR_MS)
    assert markers(log) == [4]

    batches = read_all(log)
    log.reset_to(0)
    log.append_follower(memoryview(batches))
    with pytest.raises(KafkaError) as rejection:
        log.producers.validate_batch(PRODUCER_ID, epoch=0, first_sequence=-1, offset_delta=0)
    assert rejection.value.code is ErrorCode.INVALID_PRODUCER_EPOCH
    with pytest.raises(KafkaError) as rejection:
        log.producers.validate_marker(PRODUCER_ID, epoch=1, coordinator_epoch=1, transaction_version=1)
    assert rejection.value.code is ErrorCode.TRANSACTION_COORDINATOR_FENCED


def test_the_last_marker_of_an_expired_producer_is_removed(superseded):
    log = superseded()
    append(log, keyed([(b"offset", b"newest")]))
    assert log.producers.expire(NOW_MS + DAY_MS) == 1
    another_producer = {PRODUCER_ID + 1: (-1, 0)}
    for hours in range(3):
        clean(log, DAY_MS + hours * HOUR_MS, last_batches=another_producer)
    assert [header.base_offset for header, _ in batches_of(log)] == [4]


def test_a_run_ends_with_its_last_marker_and_expires_with_its_latest():
    runs = []
    for offset in range(RUN_MARKERS + 1):
        add_marker(runs, offset + 1, expiry_ms=900 if offset == 5 else 100)
    assert runs == [MarkerRun(RUN_MARKERS, RUN_MARKERS, 900), MarkerRun(1, RUN_MARKERS + 1, 100)]


def test_only_many_markers_that_a_cleaning_can_advance_are_worth_it():
    runs = [MarkerRun(MIN_MARKERS - 1, end_offset=5_000, expiry_ms=100)]
    pending = PendingMarkers(without_horizon=1, runs=runs, log_records=MIN_MARKERS)
    assert pending.are_worth_cleaning(now_ms=100, removable_below=5_000)
    assert not pending.are_worth_cleaning(now_ms=99, removable_below=5_000)
    assert not pending.are_worth_cleaning(now_ms=100, removable_below=4_999)
    assert not replace(pending, without_horizon=0).are_worth_cleaning(100, 5_000)
    assert not replace(pending, log_records=5 * MIN_MARKERS).are_worth_cleaning(100, 5_000)


# -- mutants -----------------------------------------------------------------------------------------------------------

FIVE_MINUTES = partial(test_a_marker_stays_for_five_minutes_after_its_records, committed=False)
EARLIER_HORIZON = partial(
    test_the_horizon_of_an_earlier_version_shows_when_the_retention_began, committed=False
)
# The test that must fail, and the arguments of `mutate`.
MUTANTS = {
    "removed before its records": (
        test_a_marker_stays_while_its_transaction_has_a_record,
        (InlineWorker, "_clean_marker", "had_batches or ", ""),
    ),
    "retention counts from the marker's time": (
        FIVE_MINUTES,
        (InlineWorker, "_clean_marker", "self._job.marker_horizon_ms", "header.max_timestamp + 300_000"),
    ),
    "removed before it expires": (
        FIVE_MINUTES,
        (InlineWorker, "_claim_removal", "not self._is_expired(header) or ", ""),
    ),
    "removal not recorded": (
        FIVE_MINUTES,
        (InlineWorker, "_claim_removal", "result.removed_below = header.next_offset", "pass"),
    ),
    "removed above the removal limit": (
        partial(test_an_expired_marker_waits, hindrance={"removable_below": 1}),
        (InlineWorker, "_claim_removal", "self._job.removable_below", "LONG_MAX"),
    ),
    "removed by a doubtful clock": (
        partial(test_an_expired_marker_waits, hindrance={"unconfirmed_ms": 1}),
        (InlineWorker, "_is_expired", "self._job.unconfirmed_ms", "0"),
    ),
    "earlier horizon expires at once": (
        EARLIER_HORIZON,
        (cleaner_worker, "marker_expiry_ms", "set_at_ms + marker_retention_ms", "set_at_ms"),
    ),
    "earlier horizon is obeyed": (
        EARLIER_HORIZON,
        (cleaner_worker, "marker_expiry_ms", "horizon_ms <= now_ms + marker_retention_ms", "True"),
    ),
    "horizon set before its marker": (
        partial(test_a_distant_horizon_from_another_setting_is_replaced, delete_retention_ms=7 * DAY_MS),
        (cleaner_worker, "marker_expiry_ms", "marker.max_timestamp <= ", ""),
    ),
    "horizon set in the future": (
        partial(test_a_distant_horizon_from_another_setting_is_replaced, delete_retention_ms=HOUR_MS),
        (cleaner_worker, "marker_expiry_ms", "set_at_ms <= now_ms", "set_at_ms"),
    ),
    "last marker of a producer removed": (
        test_a_copy_of_the_log_fences_old_producers_and_coordinators,
        (InlineWorker, "_clean_marker", "self._is_last_marker(header)", "False"),
    ),
    "last marker of an expired producer kept": (
        test_the_last_marker_of_an_expired_producer_is_removed,
        (
            InlineWorker,
            "_find_last_markers",
            "job.last_batches, last_markers",
            "range(1 << 62), last_markers",
        ),
    ),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_a_test_fails_without_its_rule(name, superseded, monkeypatch):
    test, mutation = MUTANTS[name]
    mutate(monkeypatch, *mutation)
    if name == "removed before its records":
        # The scanner has this rule too, and test_routine_cleaning.py compares it with the general code.
        call = "scanner.copy_routine(used_bytes, transactions.next_abort_offset)"
        mutate(monkeypatch, InlineWorker, "_copy_chunk", call, "pass")
    with pytest.raises(AssertionError):
        test(superseded)


def test_a_tombstone_expires_early_if_it_counts_as_a_marker(open_log, monkeypatch):
    mutate(monkeypatch, InlineWorker, "_expiry_ms", " or not header.is_control", "")
    with pytest.raises(AssertionError):
        test_a_tombstone_keeps_the_retention_of_the_topic(open_log)


def test_empty_batches_accumulate_if_each_records_the_epoch(open_log, monkeypatch):
    mutate(monkeypatch, InlineWorker, "_is_last_of_producer", " and not has_last_marker", "")
    with pytest.raises(AssertionError):
        test_a_producer_without_records_leaves_one_batch(open_log, clean)
