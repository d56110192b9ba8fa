"""Turns a writer's status into the report that a Table stores in `status.writer`. This module does no I/O.

A lag is normal, because rows wait for the next commit. A Table is therefore ready unless its writer has a problem, or has
had a lag and no commit for much longer than its commit interval.

A report has the writer's counts and a list of *findings*, each with a reason, a message and a severity. The worst
severity gives the report's phase: "Stalled" if a user must act, "Waiting" if the condition may pass by itself, and
"Writing" if there are only notes.
"""

from collections.abc import Iterator
from typing import Any, Final

from strandline_cluster.model.table import OpenTransaction, TableStatus
from strandline_cluster.reports.wording import plural
from strandline_cluster.reports.workers import NOTE, STALLED, WAITING, finding
from strandline_cluster.validation.quantity import format_time

# A commit is overdue when rows have waited for two commit intervals plus this time.
_COMMIT_GRACE_MS: Final = 60_000
# An open transaction gets a finding after this time. Shorter ones are normal, and would make the Table's conditions
# change with every report.
_LONG_TRANSACTION_MS: Final = 60_000
# The most open transactions that a report lists.
_MAX_TRANSACTIONS: Final = 20


class Reporter:
    """Builds the reports of one run of a writer. It remembers for how long rows and transactions have waited."""

    def __init__(self, generation: int, commit_interval_ms: int) -> None:
        self._generation = generation
        self._overdue_after_ms = 2 * commit_interval_ms + _COMMIT_GRACE_MS
        self._last_commit_ms: int | None = None
        # Since when there has been a lag and no commit.
        self._waiting_since_ms: int | None = None
        # When each open transaction was first seen.
        self._open_since_ms: dict[OpenTransaction, int] = {}

    def observe(self, status: TableStatus, now_ms: int) -> dict[str, Any]:
        """Record the writer's next status, and return the value of `status.writer`."""
        self._track_waits(status, now_ms)
        oldest_first = sorted(self._open_since_ms, key=lambda transaction: self._open_since_ms[transaction])
        fields = {
            "lag": status.lag,
            "rows": status.rows,
            "errorRows": status.error_rows,
            "partialRows": status.partial_rows,
            "failedRows": status.failed_rows,
            "lastCommitTime": None if status.last_commit_ms is None else format_time(status.last_commit_ms),
            "openTransactions": [
                {"partition": transaction.partition, "firstOffset": transaction.first_offset}
                for transaction in oldest_first[:_MAX_TRANSACTIONS]
            ],
        }
        if status.last_errors is not None:
            fields["lastErrorTime"] = format_time(status.last_errors.committed_ms)
            fields["lastErrorCause"] = status.last_errors.cause
        report = _report(self._generation, list(self._findings(status, oldest_first, now_ms)), now_ms)
        return report | {name: value for name, value in fields.items() if value is not None}

    def _track_waits(self, status: TableStatus, now_ms: int) -> None:
        """Update since when rows have waited for a commit, and since when each transaction has been open."""
        has_committed = status.last_commit_ms != self._last_commit_ms
        if not status.lag:
            self._waiting_since_ms = None
        elif self._waiting_since_ms is None or has_committed:
            self._waiting_since_ms = now_ms
        self._last_commit_ms = status.last_commit_ms
        self._open_since_ms = {
            transaction: self._open_since_ms.get(transaction, now_ms)
            for transaction in status.open_transactions
        }

    def _findings(
        self, status: TableStatus, oldest_first: list[OpenTransaction], now_ms: int
    ) -> Iterator[dict[str, str]]:
        """Yield what a user should know about the writer. `oldest_first` has the open transactions."""
        if status.problem is not None:
            reason, message = status.problem
            yield finding(reason, message, STALLED if reason.is_stall else WAITING)
        elif status.lag is None:
            yield finding("Starting", "the writer has not compared the table with the topic yet", WAITING)
        if oldest_first and now_ms - self._open_since_ms[oldest_first[0]] > _LONG_TRANSACTION_MS:
            partition, first_offset = oldest_first[0]
            message = (
                f"a transaction has held partition {partition} back at offset {first_offset} for over a minute; "
                "find its producer with: strandline transactions"
            )
            yield finding("TransactionOpen", message, NOTE)
        waited_ms = 0 if self._waiting_since_ms is None else now_ms - self._waiting_since_ms
        if status.problem is None and waited_ms > self._overdue_after_ms:
            message = (
                f"the table lacks {plural(status.lag or 0, 'offset')}, and a commit is overdue; check for an open "
                "transaction in status.writer, and read the writer's log"
            )
            yield finding("Lagging", message, WAITING)
        if status.warning is not None:
            yield finding("WriterWarning", status.warning, NOTE)
        for note in status.notes:
            yield finding(note.reason, note.message, NOTE)


def report_without_writer(generation: int, reason: str, message: str, now_ms: int) -> dict[str, Any]:
    """Return the report of a pod that cannot start a writer until a user acts."""
    return _report(generation, [finding(reason, message, STALLED)], now_ms)


def _report(generation: int, findings: list[dict[str, str]], now_ms: int) -> dict[str, Any]:
    severities = {entry["severity"] for entry in findings}
    phase = "Writing"
    if STALLED in severities:
        phase = "Stalled"
    elif WAITING in severities:
        phase = "Waiting"
    return {
        "observedGeneration": generation,
        "observedAt": format_time(now_ms),
        "phase": phase,
        "findings": findings,
    }
