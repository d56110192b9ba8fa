"""The part of a restore's report that describes the source's tails. This module does no I/O."""

from collections.abc import Collection, Iterator
from uuid import UUID

from strandline_backup.restore.target import SourceState
from strandline_cluster.reports.wording import first_names, plural
from strandline_cluster.validation.quantity import format_time


def tail_time_ms(state: SourceState) -> int | None:
    """Return the time of the last tail that is restored completely, or None if there is none."""
    if state.at_point is not None:
        return state.at_point.restored_at_ms if state.at_point.chain.heads else None
    tail = state.tails.complete_tail
    return tail.head.taken_at_ms if tail is not None else None


def loss_after_tail(state: SourceState, restored: Collection[UUID]) -> str:
    """Return a sentence on what a restore of the newest uploads lacks, or an empty string if no tail tells that."""
    tail = state.tails.complete_tail
    if tail is None:
        return ""
    loss = f"Records written after {format_time(tail.head.taken_at_ms)} may be missing"
    if any(topic_id in restored for topic_id, _ in (*tail.uncovered, *tail.lagging)):
        return f"{loss}, and so may earlier ones of the topics that tails do not cover."
    return f"{loss}, and their number is unknown."


def tail_warnings(state: SourceState) -> Iterator[str]:
    """Yield a warning for the tails that could not be used, and one for the partitions that they did not continue."""
    tails = state.tails
    if tails.problem:
        effect = "the newest records may be missing"
        if state.at_point is not None and state.at_point.chain.problem:
            effect = f"the restore ends at {format_time(state.at_point.restored_at_ms)}"
        yield (
            f"{effect}, because a tail cannot be used: {tails.problem}. "
            "To get its records, correct that and restore again"
        )
    if tails.incomplete:
        names = [f"{keys.topic}-{keys.partition}" for keys in tails.incomplete]
        yield (
            f"the tails have later records of {plural(len(names), 'partition')} ({first_names(names)}), which do not "
            "continue the restored ones and were left out; `strandline tier verify --deep` shows missing objects"
        )
