"""Checks the history of transactional clients.

A `TransactionHistory` is filled from the journals of `transaction_worker` or by a test, and the pure function `check`
reports every violation. Writers write transactions to several partitions of one topic. Copiers read that topic with
`read_committed` and write each record to the same partition of another topic, with their offsets in the same transaction.

- Each record of a committed transaction appears once and in order. No record of an aborted transaction appears. A
  transaction with an unknown outcome appears completely or not at all.
- The copy of a partition equals the original, without missing, duplicated or reordered records.
- A `read_committed` consumer that starts at any offset sees exactly the records that the final read sees.
- A producer commits nothing after its successor is initialized.
- The committed offsets of a group never decrease.
"""

import math
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from tests.checks.history import EXAMPLES_KEPT, Read


@dataclass(slots=True)
class Transaction:
    """One transaction of a writer. Each record's key is the transaction's `name` and its index in `partitions`."""

    name: str
    partitions: Sequence[int]
    commit_asked: bool = False
    confirmed: bool = False
    aborted: bool = False


class Life(NamedTuple):
    """One client process: when its producer was initialized, and the (start, end) times of each confirmed commit."""

    transactional_id: str
    name: str
    ready_at: float
    commits: Sequence[tuple[float, float]]
    init_began_at: float = math.inf
    """When the initialization began. The default is for histories whose `ready_at` follows the order of the epochs."""


class Scan(NamedTuple):
    """What a reader saw of one partition from `start` up to `end`, the offset that it would have read next."""

    partition: int
    start: int
    end: int
    reads: Sequence[Read]


@dataclass(slots=True)
class TransactionHistory:
    """All observations. `written` and `copied` are the final `read_committed` contents of the two topics."""

    transactions: list[Transaction] = field(default_factory=list)
    lives: list[Life] = field(default_factory=list)
    scans: list[Scan] = field(default_factory=list)
    written: list[Read] = field(default_factory=list)
    copied: list[Read] = field(default_factory=list)


@dataclass(slots=True)
class TransactionVerdict:
    """The totals, the number of violations of each rule, and the first examples."""

    confirmed: int = 0
    aborted: int = 0
    unknown: int = 0
    """Transactions with an unknown outcome, mostly of clients that were killed."""
    scanned: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    examples: list[str] = field(default_factory=list)

    @property
    def ok(self) -> bool:
        """Whether no rule was violated."""
        return not self.counts

    def found(self, rule: str, example: str) -> None:
        """Record a violation."""
        self.counts[rule] += 1
        if self.counts[rule] <= EXAMPLES_KEPT:
            self.examples.append(f"{rule}: {example}")


def check(history: TransactionHistory) -> TransactionVerdict:
    """Apply all rules to a finished history."""
    verdict = TransactionVerdict()
    _check_transactions(history, verdict)
    _check_copies(history, verdict)
    written = _by_partition(history.written)
    for scan in history.scans:
        verdict.scanned += len(scan.reads)
        check_scan(scan, written.get(scan.partition, []), verdict)
    _check_fencing(history.lives, verdict)
    return verdict


def _by_partition(reads: Iterable[Read]) -> dict[int, list[Read]]:
    """Return the reads of each partition in the order of their offsets."""
    found: dict[int, list[Read]] = defaultdict(list)
    for read in sorted(reads, key=lambda read: (read.partition, read.offset)):
        found[read.partition].append(read)
    return found


def _check_transactions(history: TransactionHistory, verdict: TransactionVerdict) -> None:
    places: dict[str, list[tuple[int, Read]]] = defaultdict(list)
    for read in history.written:
        if read.key is None:
            verdict.found("never sent", f"{read}")
        else:
            places[read.key.producer].append((read.key.number, read))
    for transaction in history.transactions:
        found = places.pop(transaction.name, [])
        _check_transaction(transaction, found, verdict)
    for name, found in places.items():
        verdict.found("never sent", f"{len(found)} records of {name}")


def _check_transaction(
    transaction: Transaction, found: list[tuple[int, Read]], verdict: TransactionVerdict
) -> None:
    name, sent = transaction.name, transaction.partitions
    numbers = Counter(number for number, _ in found)
    seen = f"{name}: {len(numbers)} of {len(sent)} records are there"
    if transaction.confirmed:
        verdict.confirmed += 1
        if len(numbers) < len(sent):
            verdict.found("lost", f"{seen}, its commit was confirmed")
    elif transaction.aborted or not transaction.commit_asked:
        verdict.aborted += 1
        if numbers:
            verdict.found("aborted, but there", seen)
    else:
        verdict.unknown += 1
        if 0 < len(numbers) < len(sent):
            verdict.found("torn", seen)
    if repeated := [number for number, count in numbers.items() if count > 1]:
        verdict.found("duplicated", f"{name}: records {repeated}")
    highest: dict[int, int] = {}
    for number, read in sorted(found):
        if number >= len(sent) or sent[number] != read.partition:
            verdict.found("never sent", f"{name}: record {number} in partition {read.partition}")
        if read.offset < highest.get(read.partition, 0):
            verdict.found("reordered", f"{name}: record {number} at {read.partition}/{read.offset}")
        highest[read.partition] = read.offset


def _check_copies(history: TransactionHistory, verdict: TransactionVerdict) -> None:
    written, copied = _by_partition(history.written), _by_partition(history.copied)
    for partition in sorted(written.keys() | copied.keys()):
        originals = [read.key for read in written.get(partition, [])]
        copies = [read.key for read in copied.get(partition, [])]
        if originals == copies:
            continue
        wanted, there = Counter(originals), Counter(copies)
        missing, surplus = (wanted - there).total(), (there - wanted).total()
        for rule, count in (("not copied", missing), ("copied twice", surplus)):
            if count:
                first = next(iter((wanted - there) if rule == "not copied" else (there - wanted)))
                verdict.found(rule, f"partition {partition}: {count} records, the first is {first}")
        if not missing and not surplus:
            verdict.found("copied in another order", f"partition {partition}")


def check_scan(scan: Scan, written: list[Read], verdict: TransactionVerdict) -> None:
    """Compare a consumer's scan with the final log."""
    offsets = [read.offset for read in written]
    expected = written[bisect_left(offsets, scan.start) : bisect_left(offsets, scan.end)]
    if list(scan.reads) == expected:
        return
    where = f"partition {scan.partition} from {scan.start} to {scan.end}"
    there, seen = {read[:2]: read.key for read in expected}, {read[:2]: read.key for read in scan.reads}
    if gone := [place for place in seen if there.get(place) != seen[place] or place not in there]:
        verdict.found(
            "read, but not committed", f"{where}: {len(gone)} records, {seen[gone[0]]} at {gone[0]}"
        )
    if passed := [place for place in there if place not in seen]:
        verdict.found("passed over", f"{where}: {len(passed)} records, {there[passed[0]]} at {passed[0]}")
    if not gone and not passed:
        verdict.found("read in another order", where)


def _check_fencing(lives: Iterable[Life], verdict: TransactionVerdict) -> None:
    """A commit that began after another process with the same transactional id was ready must not be confirmed."""
    by_id: dict[str, list[Life]] = defaultdict(list)
    for life in lives:
        by_id[life.transactional_id].append(life)
    for same in by_id.values():
        same.sort(key=lambda life: life.ready_at)
        for life, successor in pairwise(same):
            if successor.init_began_at < life.ready_at:
                continue  # The initializations overlapped, so either process may have the newer epoch.
            late = [begun for begun, _ in life.commits if begun > successor.ready_at]
            if late:
                after_s = late[0] - successor.ready_at
                verdict.found(
                    "not fenced", f"{life.name} committed {after_s:.3f} s after {successor.name} was ready"
                )
