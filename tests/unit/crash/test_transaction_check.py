"""Each rule of the transaction checker detects its violation."""

import pytest
from tests.checks.history import Key, Read
from tests.checks.transaction_check import (
    Life,
    Scan,
    Transaction,
    TransactionHistory,
    TransactionVerdict,
    check,
)


def read(offset: int, transaction: str, number: int, partition: int = 0) -> Read:
    return Read(partition, offset, Key(transaction, number))


@pytest.fixture
def history() -> TransactionHistory:
    """Four transactions: one committed, one aborted, one left alone, one whose end nobody heard."""
    written = [read(0, "a", 0), read(1, "a", 1), read(0, "a", 2, 1), read(5, "d", 0)]
    return TransactionHistory(
        transactions=[
            Transaction("a", [0, 0, 1], commit_asked=True, confirmed=True),
            Transaction("b", [0], aborted=True),
            Transaction("c", [0]),
            Transaction("d", [0], commit_asked=True),
        ],
        lives=[Life("w", "w.1", 1.0, [(2.0, 2.1)]), Life("w", "w.2", 3.0, [(4.0, 4.1)])],
        scans=[Scan(0, 0, 6, [written[0], written[1], written[3]]), Scan(0, 1, 2, [written[1]])],
        written=written,
        copied=[read(7, "a", 0), read(8, "a", 1), read(9, "d", 0), read(4, "a", 2, 1)],
    )


def counts(history: TransactionHistory) -> dict[str, int]:
    return dict(check(history).counts)


def test_nothing_is_found_in_a_good_history(history: TransactionHistory) -> None:
    verdict = check(history)
    assert verdict == TransactionVerdict(confirmed=1, aborted=2, unknown=1, scanned=4)
    assert verdict.ok


@pytest.mark.parametrize(("index", "rule"), [(0, "lost"), (3, "")])
def test_a_record_of_a_confirmed_transaction_is_there(
    history: TransactionHistory, index: int, rule: str
) -> None:
    gone = history.written.pop(index)
    history.copied = [read for read in history.copied if read.key != gone.key]
    history.scans = []
    assert counts(history) == ({rule: 1} if rule else {})


@pytest.mark.parametrize("name", ["b", "c"])
def test_a_record_of_an_aborted_transaction_must_be_absent(history: TransactionHistory, name: str) -> None:
    history.written.append(read(6, name, 0))
    history.copied.append(read(10, name, 0))
    assert counts(history) == {"aborted, but there": 1}


def test_torn_transactions_are_found(history: TransactionHistory) -> None:
    history.transactions[3].partitions = [0, 1]
    assert counts(history) == {"torn": 1}


def test_repeated_reordered_and_foreign_records_are_found(history: TransactionHistory) -> None:
    history.scans = []
    history.written = [read(1, "a", 0), read(0, "a", 1), read(0, "a", 2, 1), read(5, "d", 0), read(6, "d", 0)]
    history.written += [read(7, "e", 0), Read(0, 8, None)]
    history.copied = list(history.written)
    assert counts(history) == {"reordered": 1, "duplicated": 1, "never sent": 2}


def test_copies_that_are_missing_repeated_or_elsewhere_are_found(history: TransactionHistory) -> None:
    first, second, *rest = history.copied
    history.copied = [second, *rest]
    assert counts(history) == {"not copied": 1}
    history.copied = [first, second, *rest, read(11, "a", 1)]
    assert counts(history) == {"copied twice": 1}
    history.copied = [first._replace(offset=8), second._replace(offset=7), *rest]
    assert counts(history) == {"copied in another order": 1}


def test_readers_that_see_too_much_or_too_little_are_found(history: TransactionHistory) -> None:
    aborted, there = read(2, "b", 0), history.written[0]
    history.scans = [Scan(0, 2, 4, [aborted])]
    assert counts(history) == {"read, but not committed": 1}
    history.scans = [Scan(0, 0, 2, [there])]
    assert counts(history) == {"passed over": 1}


def test_a_client_that_commits_beside_its_successor_is_found(history: TransactionHistory) -> None:
    history.lives[0] = Life("w", "w.1", 1.0, [(2.9, 3.1)])
    assert counts(history) == {}, "the commit began before"
    history.lives[0] = Life("w", "w.1", 1.0, [(3.1, 3.2)])
    assert counts(history) == {"not fenced": 1}
    history.lives[1] = Life("w", "w.2", 3.0, [], init_began_at=2.0)
    assert counts(history) == {"not fenced": 1}
    history.lives[1] = Life("w", "w.2", 3.0, [], init_began_at=0.5)
    assert counts(history) == {}, "w.2 may have been initialized first, and paused before it was ready"
