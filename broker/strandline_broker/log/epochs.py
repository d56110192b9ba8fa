"""The start offset of each leader epoch, used for truncation and OffsetForLeaderEpoch. This module does no I/O.

Epochs and start offsets both increase strictly. The log writes them to `leader-epoch-checkpoint` before it counts a record
of a new epoch as synced.

Source: Kafka `LeaderEpochFileCache`, KIP-101, KIP-279.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

UNDEFINED_EPOCH = -1
UNDEFINED_OFFSET = -1


class LeaderEpochs:
    """Sorted (epoch, start offset) pairs. `dirty` is true if they differ from the checkpoint file."""

    __slots__ = ("_entries", "dirty", "latest_epoch")

    def __init__(self, entries: Iterable[tuple[int, int]] = ()) -> None:
        self._entries: list[tuple[int, int]] = []
        self.latest_epoch = UNDEFINED_EPOCH
        for epoch, start in entries:
            self.assign(epoch, start)
        self.dirty = False

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def entries(self) -> list[tuple[int, int]]:
        """A copy of all (epoch, start offset) pairs."""
        return list(self._entries)

    def _changed(self) -> None:
        self.dirty = True
        self.latest_epoch = self._entries[-1][0] if self._entries else UNDEFINED_EPOCH

    def assign(self, epoch: int, start_offset: int) -> None:
        """Record that `epoch` begins at `start_offset`, and drop the entries that conflict with it."""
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
        self._changed()

    def end_offset(self, epoch: int, log_end_offset: int) -> tuple[int, int]:
        """Return (largest known epoch not above `epoch`, its end offset), or (-1, -1) if that is unknown."""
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
        """Return the (epoch, start offset) that contains `offset`, the first one for an earlier offset, or (-1, -1)."""
        if not self._entries:
            return UNDEFINED_EPOCH, UNDEFINED_OFFSET
        return self._entries[max(self._count_begun(offset) - 1, 0)]

    def truncate_from_end(self, end_offset: int) -> None:
        """Drop epochs that start at or above `end_offset`."""
        if self._entries and self._entries[-1][1] >= end_offset:
            while self._entries and self._entries[-1][1] >= end_offset:
                self._entries.pop()
            self._changed()

    def truncate_from_start(self, start_offset: int) -> None:
        """Drop the epochs that end before `start_offset`, and make the first remaining epoch begin there."""
        begun = self._count_begun(start_offset)
        if begun == 0:
            return
        epoch, epoch_start = self._entries[begun - 1]
        if begun == 1 and epoch_start == start_offset:
            return
        self._entries[:begun] = [(epoch, start_offset)]
        self._changed()

    def clear(self) -> None:
        """Remove all entries."""
        if self._entries:
            self._entries.clear()
            self._changed()
