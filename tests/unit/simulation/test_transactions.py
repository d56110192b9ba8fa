"""The simulator's transactional clients read and write correctly, and its checks detect violations."""

import pytest
from tests.checks.history import Key, Read
from tests.simulation import messages
from tests.simulation.consumer import Position
from tests.simulation.journal import Journal, value_of
from tests.simulation.messages import Fetched
from tests.simulation.transaction_clients import Diary
from tests.simulation.transaction_reader import Run, StableOffsets, Told, TransactionFollower
from tests.simulation.transaction_schedule import (
    MAX_SEATS,
    TRANSACTION_FAULTS,
    TRANSACTION_SEEDS,
    draw_transactions,
)
from tests.simulation.transactions import ends_of, fenced_for_nothing, lives_of, sort_records

from strandline_protocol.batch import Record, build_batch, build_end_txn_marker
from strandline_protocol.produce import decode_produce, encode_produce_response, new_result

PARTITION = ("a", 0)


def journal() -> Journal:
    return Journal(lambda: 1.0)


def rules(found: Journal) -> list[str]:
    return [violation.rule for violation in found.violations]


def data(offset: int, producer: int, name: str, *, transactional: bool = True) -> bytes:
    """Return a batch of two records."""
    records = [Record(timestamp=0, value=value_of(Key(name, number))) for number in range(2)]
    return build_batch(
        records,
        base_offset=offset,
        producer_id=producer,
        producer_epoch=0,
        base_sequence=0,
        transactional=transactional,
    )


def marker(offset: int, producer: int, *, commit: bool) -> bytes:
    return build_end_txn_marker(
        commit=commit,
        producer_id=producer,
        producer_epoch=0,
        coordinator_epoch=0,
        timestamp=0,
        base_offset=offset,
    )


def reads(offset: int, name: str) -> list[Read]:
    return [Read(0, offset + number, Key(name, number)) for number in range(2)]


# Producer 1 aborts [0, 2), and commits [5, 7); producer 2 commits [2, 4); producer 3 leaves [9, 11) open.
LOG = [
    data(0, 1, "aborted"),
    data(2, 2, "committed"),
    marker(4, 1, commit=False),
    data(5, 1, "later"),
    marker(7, 2, commit=True),
    marker(8, 1, commit=True),
    data(9, 3, "open"),
    data(11, 4, "plain", transactional=False),
]


def test_a_log_is_sorted_by_its_markers() -> None:
    committed, everything = sort_records(0, LOG)
    assert committed == reads(2, "committed") + reads(5, "later") + reads(11, "plain")
    assert [read.offset for read in everything] == [0, 1, 2, 3, 5, 6, 9, 10, 11, 12]


class _Client:
    """As much of a client as a follower needs here."""

    name = "reader"

    def __init__(self, found: Journal) -> None:
        self.journal = found


def read_log(found: Journal, start: int, fetched: Fetched, *, committed: bool) -> Run:
    """Return what a reader makes of an answer."""
    runs: list[Run] = []
    client = _Client(found)
    follower = TransactionFollower(client, StableOffsets(found), runs, committed=committed)  # type: ignore[arg-type]
    position = Position(PARTITION, "")
    follower.seek(position, start)
    follower._take(position, start, fetched)
    (run,) = runs
    return run


def answer(first: int, end: int, stable: int, aborted: list[tuple[int, int]]) -> Fetched:
    records = memoryview(b"".join(LOG[first:end]))
    return Fetched(*PARTITION, 0, 13, 0, records, stable, aborted)


def test_a_reader_of_committed_records_leaves_out_aborted_ones() -> None:
    found = journal()
    run = read_log(found, 0, answer(0, 6, 9, [(1, 0)]), committed=True)
    assert run.reads == reads(2, "committed") + reads(5, "later")
    assert run.end == 9
    assert rules(found) == []


def test_a_reader_that_begins_within_a_batch_gets_the_rest_of_it() -> None:
    run = read_log(journal(), 3, answer(1, 6, 9, [(1, 0)]), committed=True)
    # Its transaction began before: without the list, [0, 2) of producer 1 would not be known to be aborted.
    assert run.reads == [*reads(2, "committed")[1:], *reads(5, "later")]


def test_a_reader_of_everything_sees_aborted_records_too() -> None:
    run = read_log(journal(), 0, answer(0, 8, 9, []), committed=False)
    assert run.reads == sort_records(0, LOG)[1]


def test_records_above_the_stable_offset_are_too_early() -> None:
    found = journal()
    read_log(found, 5, answer(3, 7, 9, []), committed=True)
    assert rules(found) == ["read too early"]


def test_a_batch_that_is_left_out_is_noticed() -> None:
    found = journal()
    read_log(found, 2, answer(2, 6, 9, []), committed=False)
    assert rules(found) == ["skipped"]


@pytest.mark.parametrize(
    ("told", "right"),
    [
        (Told(7, 12, 3), True),
        (Told(5, 12, 3), False),  # the leader that said 7 takes it back
        (Told(5, 11, 4), True),  # a new leader does not know yet of a marker at 11
        (Told(5, 12, 4), False),  # it knows, but a transaction that was over is open again
        (Told(5, 12, 2), True),  # a former leader does not know how that ended
        (Told(13, 12, 3), False),
    ],
)
def test_the_stable_offset_never_falls(told: Told, right: bool) -> None:
    found = journal()
    stable = StableOffsets(found)
    stable.tell(PARTITION, Told(7, 12, 3), None)
    stable.tell(PARTITION, told, stable.known()[PARTITION])
    assert bool(rules(found)) is not right


@pytest.mark.parametrize(
    ("told", "right"), [(Told(2, 4, 1), False), (Told(2, 5, 1), True), (Told(0, 3, 1), True)]
)
def test_readers_are_let_past_a_transaction_when_its_marker_is_committed(told: Told, right: bool) -> None:
    assert ends_of(LOG) == [(0, 4), (2, 7), (5, 8)]
    found = journal()
    stable = StableOffsets(found)
    stable.tell(PARTITION, told, None)
    stable.check(PARTITION, ends_of(LOG))
    assert rules(found) == ([] if right else ["marker not awaited"])


def test_a_delayed_response_may_have_an_older_stable_offset() -> None:
    found = journal()
    stable = StableOffsets(found)
    before = stable.known()
    stable.tell(PARTITION, Told(7, 12, 3), None)
    stable.tell(PARTITION, Told(5, 12, 3), before.get(PARTITION))
    assert rules(found) == []


def test_a_client_with_a_delayed_init_response_may_already_be_fenced() -> None:
    first = Diary("w", "w.1", producer=(5, 0), ready_at=9.0)
    second = Diary("w", "w.2", producer=(5, 1), ready_at=3.0, commits=[(10.0, 11.0)])
    never = Diary("w", "w.3")
    assert [(life.name, life.ready_at) for life in lives_of([second, never, first])] == [
        ("w.1", 3.0),
        ("w.2", 3.0),
    ]


@pytest.mark.parametrize(
    ("open_s", "asked_at", "right"),
    [
        (1.0, 20.0, False),  # the other one came later
        (1.0, 9.0, True),
        (2.5, 20.0, True),  # it took too long
    ],
)
def test_a_producer_is_fenced_for_a_reason(open_s: float, asked_at: float, right: bool) -> None:
    fenced = Diary("w", "w.1", asked_at=1.0, producer=(5, 3), fenced_at=10.0, open_s=open_s)
    former = Diary("w", "w.0", asked_at=0.0, producer=(5, 0))
    other = Diary("w", "w.2", asked_at=asked_at, producer=(5, 4))
    elsewhere = Diary("v", "v.1", asked_at=0.0, producer=(6, 0))
    assert fenced_for_nothing([former, fenced, other, elsewhere], 2.0) == ([] if right else [fenced])


@pytest.mark.parametrize("version", [11, 12])
def test_batches_of_transactions_are_sent_as_kafka_has_it(version: int) -> None:
    batch = data(0, 1, "x" * 200)
    frame = messages.produce_in_transaction(7, "c", "id", "a", 1, batch, 500, version=version)
    request = decode_produce(memoryview(bytearray(frame[4:])), 4 + 4 + 2 + 1 + 1, version)
    assert (request.transactional_id, request.acks, request.timeout_ms) == ("id", -1, 500)
    ((topic, ((index, records),)),) = request.topics
    assert (topic, index, bytes(records or b"")) == ("a", 1, batch)
    result = new_result(1)
    result.fail(47)
    response = encode_produce_response(version, 7, [("a", [result])], 0, [])
    assert messages.read_produced_in_transaction(response[4:]) == (47, -1)


def test_schedules_with_transactions_have_their_own_faults() -> None:
    kinds: set[str] = set()
    versions: set[int] = set()
    for seed in range(TRANSACTION_SEEDS, TRANSACTION_SEEDS + 100):
        schedule = draw_transactions(seed)
        assert schedule == draw_transactions(seed)
        plan = schedule.transactions
        assert plan is not None
        assert len(plan.writers) + len(plan.copiers) == MAX_SEATS
        versions.update(plan.writers, plan.copiers)
        kinds.update(step.kind for step in schedule.steps)
    assert versions == {1, 2}
    assert kinds > set(TRANSACTION_FAULTS)
