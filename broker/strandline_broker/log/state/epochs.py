"""Tracks the offset at which each leader epoch begins in a log, so that replicas can find where their logs diverge.

A partition's *leader epoch* increases with each election. After an election, a follower may have records from the old
leader that the new leader never received. The follower therefore asks the new leader where the follower's last epoch
ends, and truncates its log there.

For example, the entries (3, 0) and (5, 120) say that offsets 0 to 119 were written in epoch 3, and all later ones in
epoch 5. A follower whose records of epoch 3 reach up to offset 130 learns that this epoch ends at 120, and discards the
rest.

This module does no I/O. The log writes the entries to `leader-epoch-checkpoint` before it counts a record of a new epoch
as synced.

Source: Kafka `LeaderEpochFileCache`, KIP-101, KIP-279.
"""

from bisect import bisect_right
from collections.abc import Iterable
from typing import Final

UNDEFINED_EPOCH: Final = -1
UNDEFINED_OFFSET: Final = -1


class LeaderEpochs:
    """The (epoch, start offset) entries of one log. Both values increase strictly from each entry to the next."""

    __slots__ = ("_entries", "dirty", "latest_epoch")

    def __init__(self, entries: Iterable[tuple[int, int]] = ()) -> None:
        self._entries: list[tuple[int, int]] = []
        self.latest_epoch = UNDEFINED_EPOCH
        """The epoch of the last entry, or -1 if there are no entries."""
        for epoch, start in entries:
            self.assign(epoch, start)
        self.dirty = False
        """Whether the entries have changed since the log last took them for the checkpoint file. The log resets this."""

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def entries(self) -> list[tuple[int, int]]:
        """A copy of all (epoch, start offset) pairs."""
        return list(self._entries)

    def _note_change(self) -> None:
        self.dirty = True
        self.latest_epoch = self._entries[-1][0] if self._entries else UNDEFINED_EPOCH

    def assign(self, epoch: int, start_offset: int) -> None:
        """Record that `epoch` begins at `start_offset`, unless it is the latest epoch and has already begun.

        Entries with the same or a higher epoch or start offset are dropped, so that both values keep increasing. For
        example, an epoch in which no record was written is replaced by the next one. A negative value means "unknown" and
        is ignored.
        """
        if epoch < 0 or start_offset < 0:
            return
        entries = self._entries
        if entries:
            last_epoch, last_start = entries[-1]
            if last_epoch == epoch and last_start <= start_offset:
                return  # the epoch has already begun
        while entries:
            last_epoch, last_start = entries[-1]
            if last_epoch < epoch and last_start < start_offset:
                break
            entries.pop()
        entries.append((epoch, start_offset))
        self._note_change()

    def end_offset(self, epoch: int, log_end_offset: int) -> tuple[int, int]:
        """Return the epoch and the end offset with which a leader answers the question where `epoch` ends.

        An epoch ends where the next one begins, and the latest one ends at `log_end_offset`. If this log has no entry for
        `epoch`, the result describes the closest earlier epoch. With the entries (3, 0) and (5, 120):

        | `epoch` | result |
        |---|---|
        | 2 | (2, 0), because all records here are newer |
        | 3 or 4 | (3, 120) |
        | 5 | (5, `log_end_offset`) |
        | 6 or -1 | (-1, -1), which means unknown |
        """
        entries = self._entries
        if epoch == UNDEFINED_EPOCH or not entries:
            return UNDEFINED_EPOCH, UNDEFINED_OFFSET
        if epoch == self.latest_epoch:
            return epoch, log_end_offset
        next_index = bisect_right(entries, epoch, key=lambda entry: entry[0])
        if next_index == len(entries):
            return UNDEFINED_EPOCH, UNDEFINED_OFFSET  # `epoch` is newer than all known epochs
        _, next_start = entries[next_index]
        if next_index == 0:
            return epoch, next_start  # `epoch` is older than all known epochs
        known_epoch, _ = entries[next_index - 1]
        return known_epoch, next_start

    def _count_begun(self, offset: int) -> int:
        """Return the number of epochs that start at or below `offset`."""
        return bisect_right(self._entries, offset, key=lambda entry: entry[1])

    def epoch_of(self, offset: int) -> int:
        """Return the epoch in which the record at `offset` was written, -1 if unknown."""
        begun = self._count_begun(offset)
        if begun == 0:
            return UNDEFINED_EPOCH
        epoch, _ = self._entries[begun - 1]
        return epoch

    def entry_of(self, offset: int) -> tuple[int, int]:
        """Return the (epoch, start offset) of the epoch that contains `offset`.

        For an offset before all entries, this is the first entry. If there are no entries, it is (-1, -1).
        """
        if not self._entries:
            return UNDEFINED_EPOCH, UNDEFINED_OFFSET
        return self._entries[max(self._count_begun(offset) - 1, 0)]

    def truncate_from_end(self, end_offset: int) -> None:
        """Drop the epochs that start at or above `end_offset`, because the log was truncated to that offset."""
        if self._entries and self._entries[-1][1] >= end_offset:
            while self._entries and self._entries[-1][1] >= end_offset:
                self._entries.pop()
            self._note_change()

    def truncate_from_start(self, start_offset: int) -> None:
        """Drop the epochs that end before `start_offset`, and make the first remaining epoch begin there."""
        begun = self._count_begun(start_offset)
        if begun == 0:
            return
        epoch, epoch_start = self._entries[begun - 1]
        if begun == 1 and epoch_start == start_offset:
            return  # nothing would change, so the checkpoint file need not be written again
        self._entries[:begun] = [(epoch, start_offset)]
        self._note_change()

    def clear(self) -> None:
        """Remove all entries."""
        if self._entries:
            self._entries.clear()
            self._note_change()
