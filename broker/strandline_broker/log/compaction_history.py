"""What compaction has removed from a log, kept in the file `compaction-history` (design section 6.2).

The file is durable before the log changes, so after a crash it may overstate what is missing but never understates it.
The cleaner's thread and the log's steps both write it. `replica.compaction` makes the decisions that depend on it.
"""

from __future__ import annotations

import logging
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.log.checkpoints import decode_numbers, encode_numbers
from strandline_broker.log.names import COMPACTION_HISTORY
from strandline_broker.wire.fetch import NEVER_COMPACTED, CompactionOffsets

if TYPE_CHECKING:
    import threading
    from collections.abc import Callable, Iterator

    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)
NO_SOURCE = (-1, -1)
"""The `source` of a log that has not copied compacted records from a leader."""


class StoredHistory(NamedTuple):
    """The content of the file. `CompactionHistory` explains the fields."""

    offsets: CompactionOffsets
    source: tuple[int, int]


def encode_history(history: StoredHistory) -> bytes:
    """Encode a `compaction-history` file."""
    return encode_numbers((*history.offsets, *history.source))


def decode_history(data: bytes) -> StoredHistory:
    """Decode a `compaction-history` file. Raises CorruptCheckpoint."""
    *offsets, source_epoch, source_removals = decode_numbers(data, 5)
    return StoredHistory(CompactionOffsets(*offsets), (source_epoch, source_removals))


class CompactionHistory:
    """The compaction offsets of one log, and the leader's log that it was last copied from."""

    __slots__ = (
        "_disk",
        "_lock",
        "_path",
        "leader_removed_below",
        "offsets",
        "replays",
        "source",
        "stored",
        "superseded_below",
    )

    def __init__(
        self,
        disk: Disk,
        directory: str,
        lock: threading.Lock,
        stored: StoredHistory | None,
        unknown_below: int,
    ) -> None:
        """`lock` orders writes with the log's deletion. If the file is damaged, `unknown_below` is the log end."""
        self._disk = disk
        self._path = f"{directory}/{COMPACTION_HISTORY}"
        self._lock = lock
        self.offsets = NEVER_COMPACTED
        self.source = NO_SOURCE
        """The leader epoch and that leader's removal count when compacted records were last copied."""
        self.leader_removed_below = 0
        """The `removed_below` that a leader last sent. It is not stored."""
        self.replays = 0
        """The number of running replays, which must not miss a tombstone or marker."""
        self.stored = stored
        """What the file should contain, or None if there is no valid file."""
        if stored is not None:
            self.offsets, self.source = stored
        elif unknown_below:
            self.offsets = CompactionOffsets(unknown_below, unknown_below, unknown_below)
        self.superseded_below = self.offsets.compacted_below
        """Like `compacted_below`, but exact for this replica's own cleanings. Uploads use it. It is not stored."""

    @contextmanager
    def replaying(self) -> Iterator[None]:
        """Keep all tombstones and markers while the caller reads the log from its start."""
        self.replays += 1
        try:
            yield
        finally:
            self.replays -= 1

    def prepare_cleaning(
        self, compacted_below: int, removed_below: int, is_aborted: Callable[[], bool]
    ) -> None:
        """Record what a cleaning is about to remove, unless it was aborted. Blocks. Raises DiskError."""
        with self._lock:
            if not is_aborted():
                self._store(self._raised(compacted_below, removed_below), self.source)

    def note_mapped(self, end_offset: int) -> None:
        """Record that a cleaning is about to remove the records that others below `end_offset` supersede."""
        self.superseded_below = max(self.superseded_below, end_offset)

    def count_removal(self) -> None:
        """Raise the removal count, at the moment when a segment loses tombstones or markers."""
        self.offsets = self.offsets._replace(removals=self.offsets.removals + 1)

    def cover_untracked_cleaning(self, cleaned_offset: int) -> None:
        """Assume that anything below an offset may be missing, because an earlier version cleaned or copied it. Blocks."""
        with self._lock:
            self.offsets = self._raised(cleaned_offset, cleaned_offset)
            self.note_mapped(cleaned_offset)
            try:
                self._store(self.offsets, self.source)
            except OSError as error:
                logger.warning("%s cannot be written; the next start will retry: %s", self._path, error)

    def must_learn(self, leader: CompactionOffsets, leader_epoch: int, log_end: int) -> bool:
        """Return whether `learn` must record the leader's offsets before its records are appended at `log_end`."""
        if log_end >= leader.compacted_below:
            return False
        offsets = self._raised(leader.compacted_below, leader.removed_below)
        return offsets != self.offsets or (leader_epoch, leader.removals) != self.source

    def learn(self, leader: CompactionOffsets, leader_epoch: int) -> None:
        """Record the leader's offsets, with the leader as their source. Blocks. Raises DiskError."""
        with self._lock:
            offsets = self._raised(leader.compacted_below, leader.removed_below)
            self._store(offsets, (leader_epoch, leader.removals))
        self.note_mapped(leader.compacted_below)

    def was_reset_to(self, offset: int) -> bool:
        """Return whether the history is as `reset(offset)` leaves it."""
        offsets = self.offsets
        return (
            offsets.compacted_below == offset and offsets.removed_below == offset and self.source == NO_SOURCE
        )

    def reset(self, offset: int) -> None:
        """Set both offsets, also to a lower value, and forget the source. Blocks. Raises DiskError."""
        with self._lock:
            if offset or self.offsets.compacted_below:
                self._store(CompactionOffsets(offset, offset, self.offsets.removals + 1), NO_SOURCE)
        self.leader_removed_below = 0
        self.superseded_below = offset

    def store(self) -> None:
        """Write the file again from memory. Blocks. Raises DiskError."""
        with self._lock:
            self._store(self.offsets, self.source)

    def _raised(self, compacted_below: int, removed_below: int) -> CompactionOffsets:
        """Return this log's offsets, each raised to at least the given value."""
        own = self.offsets
        return CompactionOffsets(
            max(own.compacted_below, compacted_below), max(own.removed_below, removed_below), own.removals
        )

    def _store(self, offsets: CompactionOffsets, source: tuple[int, int]) -> None:
        # The stored count is one ahead, so `count_removal` needs no write and a restart never reuses a count.
        stored = StoredHistory(offsets._replace(removals=offsets.removals + 1), source)
        self._disk.write_atomic(self._path, encode_history(stored))
        self.offsets, self.source, self.stored = offsets, source, stored
