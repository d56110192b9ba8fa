"""Tracks which lines of `strandline produce` are written, so that the user can resume after a failure.

A producer has many records in flight, in several partitions, so lines after a failed one may be written too. Also, a
record that got no response may be stored all the same. "It failed at line 3" is therefore not enough. Each record is
*pending* from the moment it is sent, and then gets one of three outcomes:

    written       the broker has acknowledged it
    not written   an error proves that the topic does not have it, so it is safe to send again
    unknown       anything else, such as a timeout; sending it again may store it twice

`Outcomes` keeps this state and words the report, as in "unknown: lines 2 to 4". This module does no I/O.
"""

from collections.abc import Callable
from enum import Enum
from typing import Final, NamedTuple

from strandline_cli.loading.model import Line

_MAX_RANGES: Final = 50
"""The number of ranges of failed lines that a report describes exactly, which limits its length.

One further range covers everything from there to the last failure, and is reported as unknown.
"""
_REJECTIONS: Final = frozenset(
    {
        "CLUSTER_AUTHORIZATION_FAILED",
        "INVALID_MSG",
        "INVALID_RECORD",
        "INVALID_REQUIRED_ACKS",
        "INVALID_TIMESTAMP",
        "MSG_SIZE_TOO_LARGE",
        "POLICY_VIOLATION",
        "RECORD_LIST_TOO_LARGE",
        "TOPIC_AUTHORIZATION_FAILED",
        "TOPIC_EXCEPTION",
        "UNKNOWN_TOPIC_OR_PART",
        "UNSUPPORTED_COMPRESSION_TYPE",
        "UNSUPPORTED_FOR_MESSAGE_FORMAT",
        "_INVALID_DIFFERENT_RECORD",
        "_UNKNOWN_PARTITION",
        "_UNKNOWN_TOPIC",
    }
)
"""librdkafka's names of the errors which prove that the topic does not have a record. All others leave that open."""


class Outcome(Enum):
    """What is known about a record that was not acknowledged."""

    UNKNOWN = "unknown"
    NOT_WRITTEN = "not written"


_Pending = tuple[Callable[[int], Line], int, float]
"""The arguments of `Outcomes.add`. A class, or the record's `Line`, would cost nearly as much as sending the record."""


def _line_of(pending: _Pending) -> Line:
    locate, line_number, _ = pending
    return locate(line_number)


class Failure(NamedTuple):
    """A record that was not acknowledged."""

    line: Line
    outcome: Outcome
    reason: str


class _Range(NamedTuple):
    """Consecutive records with the same outcome."""

    first: Line
    last: Line
    outcome: Outcome

    def __str__(self) -> str:
        first, last = self.first, self.last
        if first == last:
            return str(first)
        if first.file != last.file or first.number is None:
            return f"{first} to {last}"
        lines = f"{first.unit}s {first.number} to {last.number}"
        return f"{first.file}: {lines}" if first.file else lines


def outcome_of(error_name: str) -> Outcome:
    """Return what a delivery error proves."""
    return Outcome.NOT_WRITTEN if error_name in _REJECTIONS else Outcome.UNKNOWN


class Outcomes:
    """The outcomes of all records that one command sends.

    A record's *number* counts the records before it, starting at 0. It differs from the line number, because the input
    can have blank lines and several files. The first outcome of a record is final, so a late delivery report is
    ignored.

    Written records are only counted. The caller stops sending at the first failure, so the pending and the failed
    records are never more than the producer's queue holds, however long the input is.
    """

    def __init__(self) -> None:
        self.failures: dict[int, Failure] = {}
        """The records that were not acknowledged, by their number."""
        self._pending: dict[int, _Pending] = {}
        """The records that wait for their outcome, by their number, with the oldest first."""
        self._sent_count = 0
        self._last_sent: _Pending | None = None

    @property
    def last_line(self) -> Line | None:
        """The line that was sent last."""
        return None if self._last_sent is None else _line_of(self._last_sent)

    @property
    def written_count(self) -> int:
        """The number of acknowledged records."""
        return self._sent_count - len(self._pending) - len(self.failures)

    @property
    def has_pending(self) -> bool:
        """Whether a record is waiting for its outcome."""
        return bool(self._pending)

    def add(self, locate: Callable[[int], Line], line_number: int, now: float) -> int:
        """Register a record as pending, and return its number for `acknowledge` or `fail`. `now` is the monotonic time."""
        number = self._sent_count
        self._pending[number] = self._last_sent = (locate, line_number, now)
        self._sent_count += 1
        return number

    def acknowledge(self, number: int) -> None:
        """Note that a record is written, unless it has an outcome already."""
        self._pending.pop(number, None)

    def fail(self, number: int, outcome: Outcome, reason: str) -> None:
        """Note a failure, unless the record has an outcome already."""
        pending = self._pending.get(number)
        if pending is not None:
            # In this order, Ctrl-C cannot leave a record that is neither pending nor failed, and so counts as written.
            self.failures[number] = Failure(_line_of(pending), outcome, reason)
            del self._pending[number]

    def abandon(self, reason: str) -> None:
        """Stop waiting for the pending records, whose outcome is then unknown."""
        for number in list(self._pending):
            self.fail(number, Outcome.UNKNOWN, reason)

    def longest_wait_s(self, now: float) -> float:
        """Return how long the oldest pending record has waited, or 0 if none is pending."""
        if not self._pending:
            return 0.0
        _, _, sent_at = next(iter(self._pending.values()))
        return now - sent_at

    def headline(self) -> str:
        """Describe the failure that comes first in the input. There must be one."""
        line, outcome, reason = self.failures[min(self.failures)]
        verb = "may have been written" if outcome is Outcome.UNKNOWN else "was not written"
        return f"{line} {verb}: {reason}"

    def details(self) -> list[str]:
        """Return the lines of the report that follow `headline`: the outcome of all input, and how to resume.

        The result is empty if nothing has failed. It is also empty if only the last record failed and is known not to
        be written, because the user can then simply resume at the line in the headline.
        """
        ranges = self._ranges()
        has_only_last_failed = list(self.failures) == [self._sent_count - 1]
        if not ranges or (has_only_last_failed and ranges[0].outcome is Outcome.NOT_WRITTEN):
            return []
        unknown = [str(lines) for lines in ranges if lines.outcome is Outcome.UNKNOWN]
        not_written = [str(lines) for lines in ranges if lines.outcome is Outcome.NOT_WRITTEN]
        not_written.append(f"everything after {self.last_line}")
        # All records before the first failure are written, and that failure's number is their count. Any further
        # written record must therefore come after it.
        is_written_after_failure = self.written_count > min(self.failures)
        report = []
        if is_written_after_failure:
            report.append("written: everything else")
        elif self.written_count:
            report.append(f"written: everything before {ranges[0].first}")
        if unknown:
            report.append(f"unknown: {', '.join(unknown)}")
        report.append(f"not written: {', '.join(not_written)}")
        step = "to resume, send what is not written"
        if unknown:
            step += (
                "; look for the unknown records in the topic first, or accept that they may be stored twice"
            )
        return [*report, step]

    def _ranges(self) -> list[_Range]:
        """Return the failures in the order of the input, with consecutive records of the same outcome merged."""
        ranges: list[_Range] = []
        for number, failure in sorted(self.failures.items()):
            line, outcome = failure.line, failure.outcome
            follows_failure = number - 1 in self.failures
            if len(ranges) > _MAX_RANGES:
                # The report is long enough, so the last range absorbs all further failures. It may then span written
                # records too, and unknown is the only outcome that is safe for all of them.
                ranges[-1] = _Range(ranges[-1].first, line, Outcome.UNKNOWN)
            elif follows_failure and ranges[-1].outcome is outcome:
                ranges[-1] = ranges[-1]._replace(last=line)
            else:
                ranges.append(_Range(line, line, outcome))
        return ranges
