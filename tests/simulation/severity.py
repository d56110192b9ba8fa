"""Tells failures of safety from those of timing and statuses, so that a reader of many results sees the worst first.

Every violation fails its run. A rule that is not listed here counts as one of safety.
"""

from collections.abc import Iterable
from enum import StrEnum


class Severity(StrEnum):
    """What a violated rule protects."""

    SAFETY = "safety"
    TIMING_OR_STATUS = "timing and statuses"


TIMING_RULES = frozenset(
    {
        "client paused",
        "consumer stays on a stale follower",
        "event loop waits for a read",
        "group does not settle",
        "healthy broker demoted",
        "hung disk keeps its partitions",
        "late upload",
        "live broker declared dead",
        "needless election",
        "not promoted",
        "outage during a store fault",
        "share group stuck",
        "share request hangs",
        "stuck",
        "tails do not resume",
        "tails interrupted",
        "tails not collected",
        "too many store writes",
        "unfinished flush",
    }
)
"""Something happens too late, too often or not at all, and no data is wrong."""
STATUS_RULES = frozenset(
    {
        "false difference",
        "false stall",
        "green while clients fail",
        "healthy part blamed",
        "store fault not named",
        "tails reported as late",
    }
)
"""A report misses an outage, or names a problem that does not exist. A report that hides a loss is a matter of safety."""


def severity_of(rules: Iterable[str]) -> Severity:
    """Return the severity of a run that has violated these rules."""
    return Severity.TIMING_OR_STATUS if set(rules) <= TIMING_RULES | STATUS_RULES else Severity.SAFETY
