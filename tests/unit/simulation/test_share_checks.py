"""Each check of share groups accepts a correct history and rejects a wrong one."""

import math

import pytest
from tests.checks.committed_reads import Seen
from tests.harness.share.share_client import ACCEPT, GAP, REJECT, RELEASE
from tests.simulation.combined.history import Ack, History, Outcome
from tests.simulation.combined.share_history import (
    DELIVERY_LIMIT,
    LOCK_S,
    Delivery,
    Election,
    Required,
    Reset,
    Session,
    ShareHistory,
    check_restored_start_offsets,
    divergence,
    required_records,
)

LOG = ("t", 0)
RECORD = Required(LOG, 5, b"a")
REDELIVERED, SKIPPED = ["delivered after acknowledgement"], ["record skipped"]


def delivery(at, *, count=1, epoch=1, record=b"a", **fields):
    return Delivery(LOG, RECORD.offset, f"member-{at}", count, epoch, at, record, **fields)


def confirmed(at, ack_type=ACCEPT, **fields):
    return delivery(at, ack_type=ack_type, ack_sent_at=at + 0.1, confirmed_at=at + 0.2, **fields)


def history(*deliveries, read_committed=False):
    result = ShareHistory(lambda excuse: None, read_committed=read_committed)
    result.deliveries += deliveries
    return result


def rules(findings):
    return [rule for rule, _ in findings]


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (confirmed(1), delivery(2), REDELIVERED),
        (confirmed(1, REJECT), delivery(2, epoch=2), REDELIVERED),
        (delivery(1, ack_type=ACCEPT, ack_sent_at=1.1), delivery(2), []),
        (confirmed(1, RELEASE), delivery(2, count=2), []),
        (confirmed(1, RELEASE), delivery(2, epoch=2), ["wrong delivery count"]),
        (confirmed(1, epoch=2), delivery(2, requested_at=1.3), REDELIVERED),
        (confirmed(1, epoch=2), delivery(2, requested_at=1.1), []),
    ],
)
def test_only_a_confirmed_acknowledgement_is_binding(first, second, expected):
    assert rules(history(first, second).check_confirmations()) == expected


@pytest.mark.parametrize(
    ("reset", "expected"),
    [(Reset(5, 2, 3), []), (Reset(6, 2, 3), REDELIVERED), (Reset(5, 0, 0.5), REDELIVERED)],
)
def test_a_reset_reopens_the_records_from_its_offset(reset, expected):
    found = history(confirmed(1), delivery(4))
    found.resets[LOG] = reset
    assert rules(found.check_confirmations()) == expected


@pytest.mark.parametrize(("end_offset", "expected"), [(5, []), (6, REDELIVERED)])
def test_an_election_reopens_only_the_offsets_that_the_new_leader_lacks(end_offset, expected):
    found = history(confirmed(1), delivery(4, epoch=2))
    found.elections[Election(LOG, 2)] = end_offset
    assert rules(found.check_confirmations()) == expected


@pytest.mark.parametrize(
    ("fields", "second", "expected"),
    [
        ({}, delivery(LOCK_S - 0.1), ["two locks"]),
        ({}, delivery(LOCK_S), []),
        ({}, delivery(1, epoch=2), []),
        ({"renewed_at": 1}, delivery(LOCK_S), ["two locks"]),
        ({"ack_sent_at": 0.5}, delivery(1), []),
        ({"session": Session(0.5)}, delivery(1), []),
    ],
)
def test_a_lock_lasts_until_it_expires_or_its_member_gives_it_up(fields, second, expected):
    first = delivery(0, **{"session": Session(math.inf), **fields})
    assert rules(history(first, second).check_locks()) == expected


@pytest.mark.parametrize(
    ("last", "expected"),
    [
        (delivery(1, ack_type=ACCEPT), []),
        (delivery(1, count=DELIVERY_LIMIT, record=b""), []),
        (confirmed(1, RELEASE), SKIPPED),
        (delivery(1, ack_type=ACCEPT, is_ack_rejected=True), SKIPPED),
        (confirmed(1, record=b"truncated"), SKIPPED),
        (confirmed(1, GAP, count=DELIVERY_LIMIT, record=b""), SKIPPED),
    ],
)
def test_every_record_is_finished(last, expected):
    assert rules(history(last).check_finished([RECORD])) == expected


@pytest.mark.parametrize(("offset", "expected"), [(5, SKIPPED), (6, [])])
def test_a_record_is_finished_again_after_a_reset(offset, expected):
    found = history(confirmed(1))
    found.resets[LOG] = Reset(offset, 2, 3)
    assert rules(found.check_finished([RECORD])) == expected


@pytest.mark.parametrize(
    ("outcome", "offset", "read_committed", "expected"),
    [
        (Outcome.COMMITTED, 5, True, []),
        (Outcome.COMMITTED, 6, True, ["moved"]),
        (Outcome.ABORTED, 5, True, ["aborted record"]),
        (Outcome.ABORTED, 5, False, []),
    ],
)
def test_records_are_compared_with_their_writes(outcome, offset, read_committed, expected):
    writes = History()
    write = writes.add_write(writes.begin("txn"), LOG, b"k")
    write.transaction.outcome, write.ack = outcome, Ack(LOG, offset, 0)
    found = history(delivery(1, record=write.id), read_committed=read_committed)
    assert rules(found.check_records(writes)) == expected


def test_a_compacted_log_requires_the_last_value_of_each_key():
    records = [Seen(0, b"a", b"k", b"a"), Seen(1, b"b", b"k", b"b"), Seen(2, b"c", b"gone", None)]
    assert required_records(LOG, records, compacted=True) == [Required(LOG, 1, b"b")]
    assert len(required_records(LOG, records, compacted=False)) == 3


@pytest.mark.parametrize(
    ("restored", "snapshot", "flushed", "expected"),
    [
        (7, 7, 7, []),
        (10, 12, 12, []),
        (None, None, None, []),
        (10, 7, None, ["wrong restored offset"]),
        (None, 7, None, ["wrong restored offset"]),
        (7, 7, 8, ["stale restored offset"]),
        (None, None, 0, ["stale restored offset"]),
    ],
)
def test_a_restored_start_offset_comes_from_the_snapshot(restored, snapshot, flushed, expected):
    offsets = ({} if offset is None else {("g", LOG): offset} for offset in (restored, snapshot, flushed))
    assert rules(check_restored_start_offsets(*offsets, {LOG: 10})) == expected


@pytest.mark.parametrize(
    ("restored", "expected"), [(0, []), (-1, ["wrong restored offset"]), (4, ["wrong restored offset"])]
)
def test_a_partition_that_a_restored_topic_lacks_starts_at_zero(restored, expected):
    snapshot, added = {("g", LOG): 7}, ("t", 1)
    ends = {LOG: 10, added: 4, ("unused", 0): 3}
    found = check_restored_start_offsets(snapshot | {("g", added): restored}, snapshot, {}, ends)
    assert rules(found) == expected


def test_a_returning_leader_diverges_below_its_log_end():
    assert divergence([(0, 0), (1, 14)], [(0, 0), (2, 23)]) == 14
    assert divergence([(0, 0)], [(0, 0), (1, 23)]) == 23


@pytest.mark.parametrize(
    ("second", "expected"),
    [
        (delivery(2, count=2), []),
        (delivery(2), ["delivery not counted"]),
        (delivery(2, share_partition="loaded again"), []),
    ],
)
def test_every_delivery_of_a_loaded_share_partition_counts(second, expected):
    assert rules(history(delivery(1), second).check_counts()) == expected
