"""Leader epoch histories, which tell which leader wrote each record of a partition.

A partition's leader epoch rises whenever it gets a new leader. A *history* lists the offset at which each epoch began,
in ascending order. For example, the history (0, 0), (3, 100) says that offsets 0 to 99 were written in epoch 0, and all
later ones in epoch 3.

After a change of leader, two copies of a log can have different records at the same offset. Comparing their histories
finds the first such offset without reading any record. A partition's manifest in the bucket therefore carries a
history, so that a new leader can find where its local log diverges from the bucket (`divergence_offset`).

Histories are immutable, and the functions return new ones.

Source: KIP-101, KIP-279; Kafka `LeaderEpochFileCache`.
"""

from bisect import bisect_right
from collections.abc import Iterable
from typing import NamedTuple

NO_EPOCH = -1


class EpochStart(NamedTuple):
    """Records from `start_offset` on were written in `epoch`, up to the start of the next one."""

    epoch: int
    start_offset: int


type History = tuple[EpochStart, ...]


def history_of(pairs: Iterable[tuple[int, int]]) -> History:
    """Build a history from the (epoch, start offset) pairs of a leader epoch checkpoint.

    Raises ValueError unless epochs and offsets both ascend.
    """
    history = tuple(EpochStart(*pair) for pair in pairs)
    check_history(history)
    return history


def check_history(history: History) -> None:
    """Raise ValueError unless epochs and offsets are non-negative and ascending."""
    previous = EpochStart(-1, -1)
    for entry in history:
        if entry.epoch <= previous.epoch or entry.start_offset <= previous.start_offset:
            raise ValueError(f"epochs do not ascend: {previous}, {entry}")
        previous = entry


def epoch_at(history: History, offset: int) -> int:
    """Return the epoch in which the record at `offset` was written, or `NO_EPOCH` if the history begins after it."""
    started_count = bisect_right(history, offset, key=lambda entry: entry.start_offset)
    return history[started_count - 1].epoch if started_count else NO_EPOCH


def extended(history: History, later: History, end_offset: int) -> History:
    """Return `history` followed by the epochs of `later` that are newer and that begin before `end_offset`.

    `later` is a more recent history of the same log. A manifest uses this when it grows to `end_offset`, so that it
    lists no epoch whose records it does not have. With an empty `history`, the result is `later` cut off at
    `end_offset`.
    """
    if not history:
        kept = [entry for entry in later if entry.start_offset < end_offset]
        return tuple(kept)
    last = history[-1]
    return history + tuple(
        entry
        for entry in later
        if entry.epoch > last.epoch and last.start_offset < entry.start_offset < end_offset
    )


def without_before(history: History, offset: int) -> History:
    """Return the history of a log that now starts at `offset`. The epoch that contains `offset` keeps its start offset."""
    started_count = bisect_right(history, offset, key=lambda entry: entry.start_offset)
    return history[max(started_count - 1, 0) :]


def divergence_offset(first: History, first_end: int, second: History, second_end: int) -> int:
    """Return the offset up to which two logs with these histories and end offsets are identical.

    An epoch has only one leader, so two logs that share a record of an epoch are identical up to that record. The result
    is the smaller end offset of the last common epoch, or 0 if there is no common epoch.

    For example, if epoch 3 is the last one in both logs, and it ends at offset 150 in one and at 170 in the other, the
    result is 150.
    """
    second_epochs = {entry.epoch for entry in second}
    for entry in reversed(first):
        if entry.epoch in second_epochs:
            return min(_epoch_end(first, first_end, entry.epoch), _epoch_end(second, second_end, entry.epoch))
    return 0


def _epoch_end(history: History, end_offset: int, epoch: int) -> int:
    """Return the offset at which an epoch ends in a log that ends at `end_offset`."""
    for entry in history:
        if entry.epoch > epoch:
            return min(end_offset, entry.start_offset)
    return end_offset
