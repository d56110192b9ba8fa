"""What a restore with tails must return in addition to the records, as pure functions."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from tests.simulation.combined.history import GroupPartition, History, Promise, partition_of

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding
    from tests.simulation.combined.share_workers import ShareGroup
    from tests.simulation.journal import TopicPartition


def commits_until(history: History, cut_at: float) -> History:
    """Return a history with only the offsets that were sent before a cut, because a tail has no later ones.

    A tail pauses commits, so an offset in a transaction is due as soon as its transaction is confirmed.
    """
    earlier = History()
    for key, commits in history.commits.items():
        for commit in commits:
            if commit.sent_at <= cut_at:
                due_at = min(commit.acknowledged_at, commit.transaction_confirmed_at)
                earlier.commits[key].append(replace(commit, acknowledged_at=due_at))
    return earlier


def check_share_offsets(
    groups: Iterable[ShareGroup],
    promise: Promise,
    restored: Mapping[GroupPartition, int],
    ends: Mapping[TopicPartition, int],
) -> Iterator[Finding]:
    """Check that each start offset lies between the promised one and the log end. A reset during the cut may lower it."""
    for group in groups:
        for log, end in ends.items():
            least = min(promise.share_offsets.get((group.name, log), -1), end)
            reset = group.history.resets.get(log)
            if reset is not None and reset.began_at <= promise.cut_at and reset.ended_at >= promise.at:
                least = min(least, reset.offset)
            offset = restored.get((group.name, partition_of(log)), -1)
            text = f"share group {group.name} starts at {offset} in {log}"
            if offset < least:
                yield "stale restored offset", f"{text}, but was at {least} before the cut"
            elif offset > end:
                yield "wrong restored offset", f"{text}, which ends at {end}"
