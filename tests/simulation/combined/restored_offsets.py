"""Compares restored group offsets with the commits, also where several topics have had the same name.

A commit and OffsetFetch name a topic, but an offset belongs to one topic id. After `d#1` was deleted and `d#2` created, a
restore of `d#2` must have the offsets that were committed in `d#2`, and none from `d#1`.
After an undelete of `d#1`, the opposite holds.
"""

import math
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from tests.simulation.combined import checks
from tests.simulation.combined.history import GroupPartition, History, partition_of
from tests.simulation.excuses import Excuse

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding
    from tests.simulation.journal import Journal, TopicPartition


def check_group_offsets(
    journal: Journal,
    history: History,
    restored: Mapping[GroupPartition, int],
    log_ends: Mapping[TopicPartition, int],
    due_before: float,
) -> list[Finding]:
    """Check the offsets in the logs of `log_ends`. No commit that was acknowledged before `due_before` may be lost."""
    labels = {partition_of(log): log[0] for log in log_ends}
    ends = {partition_of(log): end for log, end in log_ends.items()}
    possible, certain = History(), History()
    for (group, partition), commits in history.commits.items():
        for commit in commits:
            if partition in labels and commit.topic_label not in ("", labels[partition]):
                continue
            possible.commits[group, partition].append(commit)
            is_ambiguous = not commit.topic_label and journal.is_recreated(partition[0])
            certain.commits[group, partition].append(
                replace(commit, acknowledged_at=math.inf) if is_ambiguous else commit
            )
    findings = list(checks.check_restored_offsets(certain, restored, ends, due_before, journal.excuse))
    if not findings and any(
        checks.check_restored_offsets(possible, restored, ends, due_before, lambda _: None)
    ):
        journal.excuse(Excuse.RECREATED_TOPIC_OFFSETS)
    return findings
