"""Recognizes the transactional ids that an application has left behind, so that a full broker can expire them early.

By default, Flink's Kafka sink takes a new id for each subtask and checkpoint: `sink-0-41`, `sink-0-42` and so on. Ids that
differ only in their final number form a *series*. An id is *superseded* if its transaction is finished, and many ids with
higher numbers have since committed, in the order of their numbers. Each condition protects ids that are still needed:

| condition | protects |
|---|---|
| many successors | the last checkpoints of a stopped job, which commits their ids again and fails if one is unknown |
| that have committed | the last checkpoint of a failing job, which takes further ids without committing them |
| later than the id | a job that has started again at a low number, below the ids of its former run |
| in order | an idle member of a numbered pool, such as a task of Kafka Connect, whose other members commit in any order |

A subtask without records initializes its ids and never uses them, so no checkpoint refers to them. Such an *unused* id is
also superseded by unused ids that follow it in order. It needs far more of them, because an idle pool may start in order.

A broker sees only the ids that hash to its shards, so it underestimates the number of successors.

Source: flink-connector-kafka 4.0, `TransactionalIdFactory`, `TransactionAbortStrategyImpl`, `KafkaCommitter`.
"""

import math
import string
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from operator import attrgetter
from typing import NamedTuple

from strandline_broker.txn.transaction import Transaction, TransactionState

MIN_SUCCESSORS = 100
"""The number of committed ids that must follow a superseded id."""
MIN_UNUSED_SUCCESSORS = 1000
"""The number of unused ids that supersede an unused id."""
_MAX_DIGITS = 19
"""The length of the largest int64. A longer number is not a counter."""


class NumberedId(NamedTuple):
    """A transactional id that ends with a number, and its state when it was examined."""

    transactional_id: str
    series: str
    """The text before the number."""
    number: int
    transaction: Transaction


def parse_id(transactional_id: str, transaction: Transaction) -> NumberedId | None:
    """Split an id into its series and its number, or return None if it does not end with a number."""
    series = transactional_id.rstrip(string.digits)
    digits = transactional_id[len(series) :]
    if not 0 < len(digits) <= _MAX_DIGITS:
        return None
    return NumberedId(transactional_id, series, int(digits), transaction)


@dataclass(slots=True)
class _Successors:
    """Counts ids with higher numbers that were last used in the order of their numbers."""

    needed: int
    count: int = 0
    earliest_ms: float = math.inf
    """When the lowest of these ids was last used."""

    def supersede(self, transaction: Transaction) -> bool:
        """Return whether enough successors were used after this transaction."""
        return transaction.updated_ms <= self.earliest_ms and self.count >= self.needed

    def add(self, transaction: Transaction) -> None:
        """Add the next lower id. The count starts again if the id is out of order."""
        is_in_order = transaction.updated_ms <= self.earliest_ms
        self.count = self.count + 1 if is_in_order else 1
        self.earliest_ms = transaction.updated_ms


def superseded_ids(series: Iterable[NumberedId]) -> Iterator[NumberedId]:
    """Yield the superseded ids of one series, from the highest number to the lowest."""
    committed, unused = _Successors(MIN_SUCCESSORS), _Successors(MIN_UNUSED_SUCCESSORS)
    for member in sorted(series, key=attrgetter("number"), reverse=True):
        transaction = member.transaction
        is_superseded = transaction.is_idle and committed.supersede(transaction)
        if transaction.state is TransactionState.COMPLETE_COMMIT:
            committed.add(transaction)
        elif transaction.state is TransactionState.EMPTY:
            is_superseded = is_superseded or unused.supersede(transaction)
            unused.add(transaction)
        if is_superseded:
            yield member
