"""Collects the result of `strandline groups requeue`, for the command to print.

A job that is written in full is only counted. Every other case becomes a *finding*, which tells the user which letters
were affected and why.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple

MAX_LISTED: Final = 1000
"""The most findings of each outcome that a report keeps."""


class Outcome(StrEnum):
    """What happened to a letter or a dropped job. Every outcome except SKIPPED makes the result incomplete."""

    SKIPPED = "skipped"
    """The record is not a letter of this group and queue."""
    GONE = "gone"
    """Neither the letter nor the queue has the job, or the letter itself is lost."""
    WITHOUT_HEADERS = "withoutHeaders"
    """The job is written with the key and the value of its letter, because the queue no longer has its headers."""
    BLOCKED = "blocked"
    """The run stopped at this letter in its partition. The next run starts with it."""


class Finding(NamedTuple):
    """An outcome for consecutive `offsets` in a partition of the dead-letter topic, or of the queue."""

    outcome: Outcome
    partition: int
    offsets: range
    message: str
    exhausted_jobs: int = 0
    """How many of the offsets are jobs that were dropped without a letter. It is 0 if the offsets are those of letters."""


@dataclass(slots=True)
class Report:
    """The result of one run. The run updates it as it proceeds, so it is also correct after an interruption."""

    on_finding: Callable[[Finding], None]
    """Called with every finding, even beyond `MAX_LISTED`. The call comes before the letter's offset is committed, so
    the user learns of each letter that later runs will not see again.
    """
    requeued: int = 0
    """The jobs that the queue has acknowledged, or that a dry run would write."""
    counts: Counter[Outcome] = field(default_factory=Counter)
    """The number of letters and dropped jobs with each outcome."""
    findings: list[Finding] = field(default_factory=list)
    """The first findings of each outcome, in the order in which they occurred."""

    def add(self, finding: Finding) -> None:
        """Count a finding and pass it to `on_finding`.

        The report keeps the finding only if it has counted fewer than `MAX_LISTED` letters with that outcome.
        """
        if self.counts[finding.outcome] < MAX_LISTED:
            self.findings.append(finding)
        self.counts[finding.outcome] += finding.exhausted_jobs or len(finding.offsets)
        self.on_finding(finding)

    @property
    def is_complete(self) -> bool:
        """Whether every letter of the group and the queue has returned its whole job."""
        return self.counts.keys() <= {Outcome.SKIPPED}
