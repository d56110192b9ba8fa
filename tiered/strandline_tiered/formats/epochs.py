"""Immutable leader epoch histories, which record the start offset of each epoch in ascending order.

Each manifest carries a history, so that a new leader can find where its local log diverges from the bucket.

Source: KIP-101, KIP-279; Kafka `LeaderEpochFileCache`.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from typing import NamedTuple, TypeAlias

NO_EPOCH = -1


class EpochStart(NamedTuple):
    """Records from `start_offset` on were written in `epoch`, up to the start of the next one."""

    epoch: int
    start_offset: int


History: TypeAlias = tuple[EpochStart, ...]


def history_of(pairs: Iterable[tuple[int, int]]) -> History:
    """Build a history from the (epoch, start offset) pairs of a leader epoch checkpoint.

    Raises ValueError unless epochs and offsets both ascend.
    """
    history = tuple(EpochStart(*pair) for pair in pairs)
    check_history(history)
    return history


def check_history(history: History) -> None:
    """Raise ValueError unless epochs and offsets are non-negative and ascending."""
    before = EpochStart(-1, -1)
    for entry in history:
        if entry.epoch <= before.epoch or entry.start_offset <= before.start_offset:
            raise ValueError(f"epochs do not ascend: {before}, {entry}")
        before = entry


def epoch_at(history: History, offset: int) -> int:
    """Return the epoch in which the record at `offset` was written, -1 if unknown."""
    after = bisect_right(history, offset, key=lambda entry: entry.start_offset)
    return history[after - 1].epoch if after else NO_EPOCH


def extended(history: History, later: History, end_offset: int) -> History:
    """Return `history` plus the newer epochs of `later`, a longer history of the same log, up to `end_offset`."""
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
    """Return `history` without the epochs that precede the one containing `offset`."""
    after = bisect_right(history, offset, key=lambda entry: entry.start_offset)
    return history[max(after - 1, 0) :]


def divergence_offset(first: History, first_end: int, second: History, second_end: int) -> int:
    """Return the offset up to which two logs with these histories and end offsets are identical.

    An epoch has only one leader, so two logs that share a record of an epoch are identical up to that record. The result
    is the smaller end offset of the last common epoch, or 0 if there is no common epoch.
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
