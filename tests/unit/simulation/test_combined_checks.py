"""Each check of the combined mode accepts a correct history and rejects a wrong one."""

import inspect

import pytest
from tests.checks.committed_reads import Seen, read_committed
from tests.simulation.combined import checks
from tests.simulation.combined.checks import UPLOAD_SLACK_S, ReplicaOffsets, UploadState
from tests.simulation.combined.history import Ack, History, Outcome, Replay
from tests.simulation.excuses import Excuse

from strandline_protocol.batch import Record, build_batch

COMPACTED, PLAIN, RECREATED = ("c", 0), ("t", 0), ("d#2", 0)


class Scenario:
    """Builds a history one write at a time."""

    def __init__(self):
        self.history = History()
        self.excuses = []

    def begin(self, outcome=Outcome.COMMITTED):
        transaction = self.history.begin(f"txn-{len(self.history.transactions)}")
        transaction.outcome = outcome
        return transaction

    def write(self, log, offset, *, key=b"k", tombstone=False, transaction=None, acknowledged=True, at=0.0):
        """Add a write, by default in a committed transaction of its own, and return it as a reader would see it."""
        partition = (log[0].partition("#")[0], log[1])
        write = self.history.add_write(transaction or self.begin(), partition, key, tombstone=tombstone)
        write.ack = Ack(log, offset, at) if acknowledged else None
        return Seen(offset, write.id, key, write.value)

    def replay(self, log, *records, deleted_below=0):
        replica = f"broker-{len(self.history.replays)}"
        self.history.replays.append(Replay(log, replica, log == COMPACTED, list(records), deleted_below))

    def rules(self, check, *arguments):
        if "excuse" in inspect.signature(check).parameters:
            arguments = (*arguments, self.excuses.append)
        return [rule for rule, _ in check(self.history, *arguments)]


@pytest.fixture
def run():
    return Scenario()


def test_replicas_may_be_compacted_to_different_degrees(run):
    old, new = run.write(COMPACTED, 0), run.write(COMPACTED, 1)
    deleted, tombstone = run.write(COMPACTED, 2, key=b"x"), run.write(COMPACTED, 3, key=b"x", tombstone=True)
    run.replay(COMPACTED, old, new, deleted, tombstone)
    run.replay(COMPACTED, new, tombstone)
    assert run.rules(checks.check_transactions_whole) == []
    assert run.excuses == [Excuse.INDEPENDENT_COMPACTION] * 2
    run.replay(COMPACTED, new)
    assert run.rules(checks.check_keys) == []
    assert run.rules(checks.check_transactions_whole) == []


def test_a_deleted_key_that_one_replica_returns_is_found(run):
    value = run.write(COMPACTED, 0)
    run.write(COMPACTED, 1, tombstone=True)
    run.replay(COMPACTED)
    run.replay(COMPACTED, value)
    assert run.rules(checks.check_keys) == ["wrong value", "replicas disagree"]


def test_an_old_value_is_found_although_all_replicas_agree(run):
    old = run.write(COMPACTED, 0)
    run.write(COMPACTED, 1)
    run.replay(COMPACTED, old)
    run.replay(COMPACTED, old)
    assert run.rules(checks.check_keys) == ["wrong value", "wrong value"]


def test_an_aborted_tombstone_deletes_nothing(run):
    run.write(COMPACTED, 0)
    run.write(COMPACTED, 1, tombstone=True, transaction=run.begin(Outcome.ABORTED))
    run.replay(COMPACTED)
    assert run.rules(checks.check_keys) == ["wrong value"]


def test_an_unconfirmed_tombstone_may_apply_but_on_all_replicas_or_none(run):
    value = run.write(COMPACTED, 0)
    run.write(COMPACTED, 1, tombstone=True, transaction=run.begin(Outcome.UNKNOWN))
    run.replay(COMPACTED)
    assert run.rules(checks.check_keys) == []
    assert run.excuses == [Excuse.UNKNOWN_OUTCOME]
    run.replay(COMPACTED, value)
    assert run.rules(checks.check_keys) == ["replicas disagree"]


@pytest.mark.parametrize(("offset", "rules"), [(6, []), (4, ["wrong value"])])
def test_an_unacknowledged_value_wins_only_if_it_came_last(run, offset, rules):
    run.write(COMPACTED, 5)
    run.replay(
        COMPACTED, run.write(COMPACTED, offset, transaction=run.begin(Outcome.UNKNOWN), acknowledged=False)
    )
    assert run.rules(checks.check_keys) == rules


def test_an_aborted_record_is_found_although_its_key_was_overwritten(run):
    aborted = run.write(PLAIN, 0, transaction=run.begin(Outcome.ABORTED))
    run.replay(PLAIN, aborted, run.write(PLAIN, 2))
    assert run.rules(checks.check_keys) == []
    assert run.rules(checks.check_no_aborted_records) == ["aborted record"]


def test_records_that_consumers_received_are_checked_too(run):
    aborted = run.write(PLAIN, 0, transaction=run.begin(Outcome.ABORTED))
    run.history.delivered = {aborted.id: "a consumer", b"foreign": "a consumer"}
    assert run.rules(checks.check_no_aborted_records) == ["aborted record", "never sent"]


@pytest.mark.parametrize("outcome", [Outcome.COMMITTED, Outcome.UNKNOWN])
@pytest.mark.parametrize("other", [RECREATED, COMPACTED])
def test_half_of_a_transaction_is_found(run, outcome, other):
    transaction = run.begin(outcome)
    run.replay(PLAIN, run.write(PLAIN, 0, transaction=transaction))
    run.write(other, 0, transaction=transaction)
    run.replay(other)
    assert run.rules(checks.check_transactions_whole) == ["transaction not whole"]


def test_an_unconfirmed_transaction_may_be_missing_completely(run):
    transaction = run.begin(Outcome.UNKNOWN)
    for log in (PLAIN, RECREATED):
        run.write(log, 0, transaction=transaction)
        run.replay(log)
    assert run.rules(checks.check_transactions_whole) == []


def test_a_recreated_topic_need_not_hold_the_records_of_a_purged_one(run):
    run.write(("d#1", 0), 0)
    run.replay(RECREATED)
    assert run.rules(checks.check_transactions_whole) == []
    assert run.rules(checks.check_keys) == []


@pytest.mark.parametrize(("deleted_below", "rules"), [(4, []), (3, ["transaction not whole"])])
def test_only_records_below_a_requested_log_start_may_be_missing(run, deleted_below, rules):
    run.write(PLAIN, 3)
    run.replay(PLAIN, deleted_below=deleted_below)
    assert run.rules(checks.check_transactions_whole) == rules


def test_a_record_that_appears_twice_is_found(run):
    record = run.write(PLAIN, 0)
    run.replay(PLAIN, record, record._replace(offset=1))
    assert run.rules(checks.check_transactions_whole) == ["duplicated", "moved"]


@pytest.mark.parametrize(
    ("state", "stable_offset", "blocked", "findings"),
    [
        ("CompleteCommit", 9, [], 0),
        ("Empty", 9, [], 0),
        ("Ongoing", 9, [], 1),
        ("PrepareCommit", 9, [], 1),
        ("PrepareAbort", 9, [], 1),
        ("CompleteAbort", 8, [], 1),
        ("CompleteAbort", 9, ["writer-0 is blocked"], 1),
    ],
)
def test_unfinished_transactions_are_found(state, stable_offset, blocked, findings):
    replicas = [ReplicaOffsets("leader", 9, 9), ReplicaOffsets("follower", stable_offset, 9)]
    found = checks.check_transactions_finished({"writer-0": state}, replicas, blocked)
    assert [rule for rule, _ in found] == ["unfinished transaction"] * findings


@pytest.mark.parametrize(
    ("uploaded_end", "stable_offset", "able_since", "now", "rules"),
    [
        pytest.param(5, 6, 0, 29.9, [], id="within the deadline"),
        pytest.param(5, 6, 0, 30.1, ["late upload"], id="after the deadline"),
        pytest.param(5, 6, 28, 30.1, ["late upload"], id="a restart does not extend the deadline"),
        pytest.param(5, 6, 40, 39.9, [], id="due during a fault"),
        pytest.param(5, 6, 40, 40.1, ["late upload"], id="not uploaded after the fault"),
        pytest.param(6, 6, 0, 99, [], id="uploaded"),
        pytest.param(5, 5, 0, 99, [], id="not stable"),
    ],
)
def test_the_upload_deadline_counts_from_the_write(run, uploaded_end, stable_offset, able_since, now, rules):
    run.write(PLAIN, 5, at=20.0)
    state = UploadState(PLAIN, uploaded_end, stable_offset, able_since)
    assert run.rules(checks.check_upload_deadline, state, 10.0, now + UPLOAD_SLACK_S) == rules


def test_a_reader_skips_an_aborted_transaction_up_to_its_marker():
    def batch(offset, record, **options):
        return build_batch(
            [record], base_offset=offset, producer_id=7, producer_epoch=0, transactional=True, **options
        )

    abort_marker = Record(key=bytes(4), value=bytes(6))
    data = (
        batch(0, Record(value=b"aborted"))
        + batch(1, abort_marker, control=True)
        + batch(5, Record(value=b"next"))
    )
    records, next_offset = read_committed(data, [(7, 0)], 0)
    assert ([record.value for record in records], next_offset) == ([b"next"], 6)


@pytest.mark.parametrize(
    ("restored", "end", "flushed_before", "rules"),
    [
        pytest.param({"g": 20}, 99, 4.5, [], id="flushed"),
        pytest.param({"g": 30}, 99, 4.5, [], id="not acknowledged"),
        pytest.param({"g": 15}, 15, 4.5, [], id="clamped"),
        pytest.param({"g": 10}, 99, 3.5, [], id="replaced only after the flush request"),
        pytest.param({}, 99, 1.5, [], id="never flushed"),
        pytest.param({"g": 20}, 15, 4.5, ["wrong restored offset"], id="not clamped"),
        pytest.param({"g": 21}, 99, 4.5, ["wrong restored offset"], id="never committed"),
        pytest.param({"g": 20, "h": 20}, 99, 4.5, ["wrong restored offset"], id="another group"),
        pytest.param({"g": 10}, 99, 4.5, ["stale restored offset"], id="older than the flush"),
        pytest.param({}, 99, 4.5, ["stale restored offset"], id="missing"),
    ],
)
def test_restored_offsets_are_compared_with_the_commits(run, restored, end, flushed_before, rules):
    run.history.add_commit("g", PLAIN, 10, 1.0).acknowledged_at = 2.0
    run.history.add_commit("g", PLAIN, 20, 3.0).acknowledged_at = 4.0
    run.history.add_commit("g", PLAIN, 30, 5.0)
    offsets = {(group, PLAIN): offset for group, offset in restored.items()}
    assert run.rules(checks.check_restored_offsets, offsets, {PLAIN: end}, flushed_before) == rules


@pytest.mark.parametrize(("offset", "excuses"), [(20, []), (10, [Excuse.UNFLUSHED_OFFSET])])
def test_only_an_older_restored_offset_needs_an_excuse(run, offset, excuses):
    run.history.add_commit("g", PLAIN, 10, 1.0).acknowledged_at = 2.0
    run.history.add_commit("g", PLAIN, 20, 3.0).acknowledged_at = 4.0
    assert run.rules(checks.check_restored_offsets, {("g", PLAIN): offset}, {PLAIN: 99}, 2.5) == []
    assert run.excuses == excuses


@pytest.mark.parametrize(
    ("appended_at", "rules"),
    [([(COMPACTED, 6)], []), ([(COMPACTED, 4)], ["wrong value"]), ([], ["wrong value"])],
)
def test_an_unacknowledged_tombstone_deletes_only_an_earlier_value(run, appended_at, rules):
    run.write(COMPACTED, 5)
    tombstone = run.write(
        COMPACTED, 0, tombstone=True, transaction=run.begin(Outcome.UNKNOWN), acknowledged=False
    )
    run.history.writes[tombstone.id].appended_at = appended_at
    run.replay(COMPACTED)
    assert run.rules(checks.check_keys) == rules
