"""The checks that run at the end of a schedule, in addition to those of clients and probes during the run.

`tests.checks.history` checks for lost, duplicated, reordered and skipped records, and for reused offsets. This module
checks that committed offsets behave as registers and that replicas agree.
"""

from collections.abc import Iterable

from tests.checks.history import check
from tests.simulation.excuses import Excuse
from tests.simulation.journal import Commit, Committed, Journal, Lookup


def check_history(journal: Journal) -> None:
    """Apply the rules of `tests.checks.history` to what clients saw and what the logs hold in the end."""
    verdict = check(journal.history)
    journal.counts["records sent"] += verdict.sent
    journal.counts["records acked"] += verdict.acked
    journal.counts["records in the logs"] = verdict.read
    for example in verdict.examples:
        rule, _, text = example.partition(": ")
        journal.violation(rule, text)


def check_offsets(journal: Journal) -> None:
    """Check that a group reads the last committed offset of each partition, or that of a concurrent commit.

    A deposed coordinator that cannot know of its successor may return an older offset. An isolated leader serves stale
    reads, as in Kafka, which is the price of invariant 3. Such reads are only counted.
    """
    for partition, reads in sorted(journal.committed.items()):
        commits = journal.commits.get(partition, [])
        for read in reads:
            problem, stale = _explain(read, commits)
            if stale and read.unaware:
                journal.excuse(Excuse.STALE_GROUP_OFFSET)
            elif problem:
                journal.violation("committed offset lost", f"{partition}: {problem}")


def check_lookups(journal: Journal) -> None:
    """Check that each timestamp lookup returned the first record at or after that time.

    A deposed leader may lack the newest records, and then finds none.
    """
    for lookup in journal.lookups:
        problem = _misled(journal, lookup)
        if problem and lookup.stale and lookup.offset < 0:
            journal.excuse(Excuse.STALE_LOOKUP)
        elif problem:
            journal.violation("wrong lookup", f"{lookup.partition} at {lookup.timestamp}: {problem}")


def _misled(journal: Journal, lookup: Lookup) -> str:
    number, log_start = journal.number_of(lookup.partition), lookup.log_start
    if lookup.seen < log_start:
        return ""
    if not 0 <= lookup.offset <= lookup.seen:
        return f"{lookup.offset} was told, {lookup.seen} is right or too high"
    known = journal.times.get((number, lookup.offset), lookup.found_timestamp)
    if known != lookup.found_timestamp or known < lookup.timestamp:
        return f"{lookup.offset} was told with {lookup.found_timestamp}, it has {known}"
    for offset in range(log_start, lookup.offset):
        if journal.times.get((number, offset), -1) >= lookup.timestamp:
            return f"{lookup.offset} was told, {offset} comes before"
    return ""


def _explain(read: Committed, commits: Iterable[Commit]) -> tuple[str, bool]:
    """Return why no order of the commits explains a read (empty if one does), and whether that value was ever committed."""
    # The initial value, before all commits, is "no offset".
    candidates = [c for c in commits if c.offset == read.offset and c.started < read.ended]
    if read.offset < 0:
        candidates = [Commit(read.offset, 0.0, 0.0)]
    if not candidates:
        return f"read {read.offset} at {read.started:.3f}, which nobody committed", False
    newest = ""
    for candidate in candidates:
        overwritten = [
            c
            for c in commits
            if c.ended is not None
            and candidate.ended is not None
            and c.started > candidate.ended
            and c.ended < read.started
        ]
        if not overwritten:
            return "", False
        newest = f"read {read.offset} at {read.started:.3f} after {overwritten[-1].offset} was committed"
    return newest, True
